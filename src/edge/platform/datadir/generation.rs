//! Detects that a copy of a member was unpacked over newer data, or over another copy that had been started.
//!
//! Unpacking overwrites files with equal names and leaves the others. So the generation number is stored twice: in
//! the file `generation` and in the name of the file `generation-NUMBER`, which lists the earlier numbers. It
//! increases at every start and stop. A separate WAL directory has the file `generation`, too.
//!
//! Always true: the number becomes durable first in the WAL directory, then in the file, and then in the name. So
//! one of these lags behind the next only if it comes from an older copy.

use std::collections::BTreeSet;
use std::fs;
use std::io;

use crate::disk::{sync_directory, write_file};
use etchd_sequencer::boot::{Generations, MirrorNote, Survey};

/// The name of the file with the number.
pub const FILE: &str = "generation";

/// A name that is ahead of every generation. It stops 0.7.0, which takes it for the sign of an older copy.
pub(super) const LOCKOUT: &str = "generation-18446744073709551615";

/// How many earlier generations are listed. They fit into one block.
const ANCESTORS_MAX: usize = 256;

/// The numbers in a `generation-NUMBER` file. It is not synced, so its last line may be incomplete.
pub(super) fn parse_ancestors(text: &str) -> Vec<u64> {
    text.split_inclusive('\n').map_while(|line| line.strip_suffix('\n')?.parse().ok()).collect()
}

/// The number in a name of the form `generation-NUMBER`.
pub(super) fn number_in_name(name: &str) -> Option<u64> {
    name.strip_prefix("generation-").filter(|_| name != LOCKOUT)?.parse().ok()
}

/// Increases the surveyed generation. The caller holds the lock. The number follows the clock where it can, so that data
/// replaced by a restore or a snapshot also counts as older. Does nothing while the directory has the note of a
/// release up to 0.6.0, beside which a generation proves an older copy.
///
/// # Errors
/// The disk is full or has failed. The directory is valid anyway.
pub fn advance_generation(survey: &Survey, unix_millis: u64) -> io::Result<()> {
    let (paths, Generations { stored, named, ancestors, .. }) = (&survey.paths, &survey.generations);
    if survey.mirror_note == MirrorNote::Legacy {
        return Ok(());
    }

    let earlier: BTreeSet<u64> =
        named.iter().map(|(number, _)| number).chain(stored).chain(ancestors).copied().collect();
    let next = earlier.last().unwrap_or(&0).saturating_add(1).max(unix_millis);
    let list: String = earlier.iter().rev().take(ANCESTORS_MAX).map(|number| format!("{number}\n")).collect();

    for directory in paths.has_separate_wal.then_some(&paths.wal).into_iter().chain([&paths.own]) {
        write_file(&directory.join(FILE), format!("{next}\n"))?;
    }
    fs::write(paths.own.join(format!("{FILE}-{next}")), list)?;
    named.iter().filter(|(number, _)| *number != next).try_for_each(|(_, path)| fs::remove_file(path))?;
    sync_directory(&paths.own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    use crate::datadir::{DataDirLayout, survey};
    use crate::disk::ScratchDir;
    use crate::disk::paths::entries;
    use etchd_sequencer::boot::{Conflict, classify};

    #[test]
    fn only_an_older_copy_or_another_history_is_noticed_even_if_the_clock_goes_back() {
        let scratch = ScratchDir::new("generation");
        let (data_dir, own) = (&scratch.0, scratch.0.join("member/etchd"));
        fs::create_dir_all(&own).expect("creates");
        let layout = DataDirLayout::resolve(data_dir, None);
        let proof = || match classify(&survey(&layout)) {
            Err(Conflict::OlderCopy { proof, .. }) => Some(proof),
            _ => None,
        };
        let run_and_pack = |unix_millis| {
            advance_generation(&survey(&layout), unix_millis).expect("writes");
            assert_eq!((proof(), survey(&layout).generations.named.len()), (None, 1));
            let files = entries(&own, |_| true).into_iter();
            files.map(|path| (fs::read(&path).expect("reads"), path)).collect::<Vec<_>>()
        };
        let unpack = |files: &[(Vec<u8>, PathBuf)]| {
            files.iter().try_for_each(|(content, path)| fs::write(path, content)).expect("writes");
            proof()
        };
        let (older, newer) = (run_and_pack(1_000), run_and_pack(5));
        assert_eq!(unpack(&older), Some(own.join("generation-1001")));
        assert_eq!(unpack(&newer), None);
        run_and_pack(2_000);

        // The original moves on while a copy of it is idle, and then while that copy runs.
        let (first, last) = (run_and_pack(3_000), run_and_pack(5_000));
        for is_tried in [false, true] {
            entries(&own, |_| true).iter().try_for_each(fs::remove_file).expect("removes");
            unpack(&first);
            is_tried.then(|| run_and_pack(4_000));
            unpack(&last);
            assert_eq!(matches!(classify(&survey(&layout)), Err(Conflict::TwoHistories { .. })), is_tried);
        }

        fs::write(data_dir.join("member/etchd-mirror"), "No data of etcd is in this folder").expect("writes");
        assert_eq!(proof(), Some(own.join("generation-5000")));
    }
}
