//! Detects that an older copy of a member was unpacked over its newer data.
//!
//! Unpacking overwrites files with equal names and leaves the others. So the generation number is stored twice: in
//! the file `generation` and in the name of the empty file `generation-NUMBER`. It increases at every start and
//! stop. A separate WAL directory has the file, too.
//!
//! Always true: the number becomes durable first in the WAL directory, then in the file, and then in the name. So
//! one of these lags behind the next only if it comes from an older copy.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::layout::{DataDirLayout, own_directory};
use super::placeholder::has_legacy_marker;
use crate::disk::paths::entries;
use crate::disk::{sync_directory, write_file};

pub(super) const FILE: &str = "generation";

/// The number in a name of the form `generation-NUMBER`.
pub(super) fn number_in_name(name: &str) -> Option<u64> {
    name.strip_prefix("generation-")?.parse().ok()
}

/// The `generation-NUMBER` files in `own` (etchd's own directory), each with its number.
fn numbered_files(own: &Path) -> Vec<(u64, PathBuf)> {
    let number = |path: &Path| number_in_name(path.file_name()?.to_str()?);
    entries(own, |_| true).into_iter().filter_map(|path| Some((number(&path)?, path))).collect()
}

/// The number in the directory's `generation` file, unless that is missing or invalid.
fn read_generation(own: &Path) -> Option<u64> {
    fs::read_to_string(own.join(FILE)).ok()?.trim_end().parse().ok()
}

/// Detects that an older copy was unpacked over the data. If so, returns the `generation-NUMBER` file that remains
/// of the newer data.
pub fn overwritten_by_older_copy(data_dir: &Path) -> Option<PathBuf> {
    let own = own_directory(data_dir);
    // The names are read first, because a running server may raise the number meanwhile.
    let (newest, proof) = numbered_files(&own).into_iter().max()?;
    // A copy from a release without generations is recognizable only by its marker.
    (has_legacy_marker(data_dir) || read_generation(&own).is_some_and(|number| number < newest))
        .then_some(proof)
}

/// Detects that the separate WAL directory is older than the rest of the data. If so, returns its `generation` file.
pub fn outdated_wal(layout: &DataDirLayout) -> Option<PathBuf> {
    let wal_dir = layout.wal_dir.as_ref()?;
    // A running server may raise the number between these two reads.
    let of_data = read_generation(&own_directory(&layout.data_dir))?;
    (read_generation(wal_dir)? < of_data).then(|| wal_dir.join(FILE))
}

/// True if the data has a `generation` file, which only releases after 0.6.0 write.
pub fn has_generation(data_dir: &Path) -> bool {
    read_generation(&own_directory(data_dir)).is_some()
}

/// Increases the generation. The caller holds the lock. The number follows the clock where it can, so that data
/// replaced by a restore or a snapshot also counts as older. Does nothing while the directory has the marker of a
/// release up to 0.6.0.
///
/// # Errors
/// The disk is full or has failed. The directory is valid anyway.
pub fn advance_generation(
    DataDirLayout { data_dir, wal_dir, .. }: &DataDirLayout,
    unix_millis: u64,
) -> io::Result<()> {
    if has_legacy_marker(data_dir) {
        return Ok(());
    }
    let own = own_directory(data_dir);
    let old = numbered_files(&own);
    let last = old.iter().map(|(number, _)| *number).chain(read_generation(&own)).max().unwrap_or(0);
    let next = last.saturating_add(1).max(unix_millis);
    for directory in wal_dir.iter().chain([&own]) {
        write_file(&directory.join(FILE), format!("{next}\n"))?;
    }
    File::create(own.join(format!("{FILE}-{next}")))?;
    old.iter().filter(|(number, _)| *number != next).try_for_each(|(_, path)| fs::remove_file(path))?;
    sync_directory(&own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::ScratchDir;

    #[test]
    fn only_an_older_copy_is_noticed_even_if_the_clock_goes_back() {
        let scratch = ScratchDir::new("generation");
        let (data_dir, own) = (&scratch.0, own_directory(&scratch.0));
        fs::create_dir_all(&own).expect("creates");
        let layout = DataDirLayout::resolve(data_dir, None);
        let run_and_pack = |unix_millis| {
            advance_generation(&layout, unix_millis).expect("writes");
            assert_eq!((overwritten_by_older_copy(data_dir), numbered_files(&own).len()), (None, 1));
            let files = entries(&own, |_| true).into_iter();
            files.map(|path| (fs::read(&path).expect("reads"), path)).collect::<Vec<_>>()
        };
        let unpack = |files: &[(Vec<u8>, PathBuf)]| {
            files.iter().try_for_each(|(content, path)| fs::write(path, content)).expect("writes");
            overwritten_by_older_copy(data_dir)
        };
        let (older, newer) = (run_and_pack(1_000), run_and_pack(5));
        assert_eq!(unpack(&older), Some(own.join("generation-1001")));
        assert_eq!(unpack(&newer), None);
        run_and_pack(2_000);
        fs::write(data_dir.join("member/etchd-mirror"), "No data of etcd is in this folder").expect("writes");
        assert_eq!(overwritten_by_older_copy(data_dir), Some(own.join("generation-2000")));
    }
}
