//! Notices that something else has deleted, truncated or replaced a running member's files.
//!
//! A *stamp* is a file's metadata when the member last wrote or found it. Comparing stamps reads no data. Content is read
//! only if a stamp has changed in a way that may be harmless, as after `touch`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use super::directory::DataDirectory;
use super::error::{DiskError, is_unreadable};
use super::names::LOCK;
use super::throttle::JobThrottle;
use super::verify::verify;
use etchd_store::files::StoredFile;

#[derive(Clone, Copy, Debug)]
struct Stamp {
    inode: u64,
    bytes: u64,
    blocks: u64,
    modified: SystemTime,
}

impl Stamp {
    fn of(data: &DataDirectory, file: StoredFile) -> io::Result<Stamp> {
        let found = data.directory_of(file).metadata(&file.to_string())?;
        Ok(Stamp {
            inode: found.ino(),
            bytes: found.len(),
            blocks: found.blocks(),
            modified: found.modified()?,
        })
    }
}

/// What a stamp says about a file.
enum Change {
    None,
    /// Only its content can tell.
    Possible,
    Lost,
}

/// The stamps of all WAL segments and checkpoint files. The event loop and the file I/O threads share them, and hold the
/// lock for no I/O.
#[derive(Debug)]
pub(super) struct FileStamps {
    data: DataDirectory,
    known: Mutex<KnownStamps>,
}

#[derive(Debug, Default)]
struct KnownStamps {
    files: BTreeMap<StoredFile, Stamp>,
    /// The member never writes to its lock again, so another ctime suggests that a copy was made over the directory.
    lock_changed: Option<(i64, i64)>,
}

impl FileStamps {
    /// Takes the stamps of all files that exist.
    pub(super) fn new(data: &DataDirectory) -> FileStamps {
        let stamps = FileStamps { data: data.share(), known: Mutex::default() };
        stamps.known().lock_changed = stamps.lock_changed();
        stamps.record_all();
        stamps
    }

    fn known(&self) -> MutexGuard<'_, KnownStamps> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_changed(&self) -> Option<(i64, i64)> {
        self.data
            .files()
            .path()
            .with_file_name(LOCK)
            .metadata()
            .map(|lock| (lock.ctime(), lock.ctime_nsec()))
            .ok()
    }

    /// Takes the stamp of a file that the member has just written, or forgets one that it has removed.
    pub(super) fn record(&self, file: StoredFile) {
        match Stamp::of(&self.data, file) {
            Ok(stamp) => self.known().files.insert(file, stamp),
            Err(_) => self.known().files.remove(&file),
        };
    }

    /// Like [`FileStamps::record`] for all files, after they were replaced at once. Those that cannot be listed get their
    /// stamps at the next check.
    pub(super) fn record_all(&self) {
        let mut files: BTreeSet<StoredFile> = self.known().files.keys().copied().collect();
        files.extend(self.data.files().names().into_iter().flatten().map(StoredFile::Checkpoint));
        files.extend(
            self.data.log().segments().into_iter().flatten().map(|(number, _)| StoredFile::Wal(number)),
        );
        files.into_iter().for_each(|file| self.record(file));
    }

    fn change_of(&self, file: StoredFile) -> Change {
        let known = self.known().files.get(&file).copied();
        let (found, known) = match (Stamp::of(&self.data, file), known) {
            (Ok(found), Some(known)) => (found, known),
            (Ok(_), None) => return Change::Possible,
            (Err(error), _) if error.kind() == io::ErrorKind::NotFound => return Change::Lost,
            // A lack of descriptors or permission says nothing about the file.
            (Err(_), _) => return Change::None,
        };

        match file {
            _ if found.bytes != known.bytes => Change::Lost,
            // Writes go to the old inode. A truncated segment regains its size if they reach its end, but not its blocks.
            StoredFile::Wal(_) if found.inode != known.inode => Change::Lost,
            StoredFile::Wal(_) if found.blocks < known.blocks => Change::Possible,
            StoredFile::Checkpoint(_) if (found.inode, found.modified) != (known.inode, known.modified) => {
                Change::Possible
            }
            StoredFile::Wal(_) | StoredFile::Checkpoint(_) => Change::None,
        }
    }

    /// The `files` that no longer hold what was written. Each WAL segment comes with its durable bytes.
    pub(super) fn find_lost(
        &self,
        files: BTreeMap<StoredFile, Option<u64>>,
        throttle: &JobThrottle,
    ) -> BTreeSet<StoredFile> {
        let changed = self.lock_changed();
        let is_overwritten = std::mem::replace(&mut self.known().lock_changed, changed) != changed;

        let is_lost = |(file, bytes): &(StoredFile, Option<u64>)| match self.change_of(*file) {
            Change::Lost => true,
            Change::None if !is_overwritten || matches!(file, StoredFile::Checkpoint(_)) => false,
            Change::None | Change::Possible => match verify(&self.data, *file, *bytes, throttle) {
                Ok(()) => {
                    self.record(*file);
                    false
                }
                Err(error) => error.kind() == io::ErrorKind::InvalidData || is_unreadable(&error),
            },
        };
        files.into_iter().filter(is_lost).map(|(file, _)| file).collect()
    }

    /// True if a WAL segment that holds nothing is still fit for use.
    pub(super) fn is_usable(&self, number: u64) -> bool {
        !matches!(self.change_of(StoredFile::Wal(number)), Change::Lost)
    }

    /// Creates a prepared WAL segment again if it was lost while it waited for its first write.
    pub(super) fn restore_prepared(&self, number: u64) -> Result<(), DiskError> {
        let (file, log) = (StoredFile::Wal(number), self.data.log());
        let known = self.known().files.get(&file).copied();
        let Some(known) = known.filter(|_| !self.is_usable(number) && self.data.replaced_file().is_none())
        else {
            return Ok(());
        };

        tracing::warn!(%file, "the next WAL segment was deleted or truncated, and is created again");
        log.directory.recreate().map_err(DiskError::on("create", log.path()))?;
        log.remove_segment(number)
            .map_err(|error| DiskError::on("remove", &log.segment_path(number))(error.into()))?;
        log.create_segment(number, known.bytes)?;
        self.record(file);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::path::Path;

    use super::*;
    use crate::disk::ScratchDir;
    use etchd_state::checkpoint::ReplicatedState;
    use etchd_store::files::FileName;

    const SEGMENT_BYTES: u64 = 1 << 16;
    const FILES: [StoredFile; 2] = [StoredFile::Checkpoint(FileName::State(1)), StoredFile::Wal(1)];

    fn set_len(path: &Path, bytes: u64) -> io::Result<()> {
        File::options().write(true).open(path)?.set_len(bytes)
    }

    /// Applies `change` to a state file and to a segment without a header, and returns whether each counts as lost.
    fn lost_after(change: impl Fn(&Path) -> io::Result<()>) -> [bool; 2] {
        let scratch = ScratchDir::new("stamps");
        let data = scratch.open();
        let path_of = |file: StoredFile| data.directory_of(file).path().join(file.to_string());
        fs::write(path_of(FILES[0]), ReplicatedState::default().encode()).expect("writes");
        data.log().create_segment(1, SEGMENT_BYTES).expect("creates");

        let stamps = FileStamps::new(&data);
        FILES.into_iter().try_for_each(|file| change(&path_of(file))).expect("changes");
        let lost = stamps.find_lost(FILES.map(|file| (file, None)).into(), &JobThrottle::default());
        FILES.map(|file| lost.contains(&file))
    }

    #[test]
    fn only_a_change_that_loses_data_counts() {
        let copy_back = |path: &Path| {
            let copy = path.with_extension("copy");
            fs::copy(path, &copy).and_then(|_| fs::rename(&copy, path))
        };
        let hollow = |path: &Path| {
            let bytes = path.metadata()?.len();
            set_len(path, 0).and_then(|()| set_len(path, bytes))?;
            File::open(path)?.set_modified(SystemTime::UNIX_EPOCH)
        };

        assert_eq!(lost_after(|path| File::open(path)?.set_modified(SystemTime::UNIX_EPOCH)), [false, false]);
        assert_eq!(lost_after(copy_back), [false, true]);
        assert_eq!(lost_after(|path| fs::remove_file(path)), [true, true]);
        assert_eq!(lost_after(|path| set_len(path, 8)), [true, true]);
        assert_eq!(lost_after(hollow), [true, true]);
    }

    #[test]
    fn a_prepared_segment_is_created_again() {
        let scratch = ScratchDir::new("stamps");
        let data = scratch.open();
        data.log().create_segment(2, SEGMENT_BYTES).expect("creates");
        let (stamps, path) = (FileStamps::new(&data), data.log().segment_path(2));

        for is_deleted in [true, false] {
            if is_deleted { fs::remove_file(&path) } else { set_len(&path, 0) }.expect("changes");
            stamps.restore_prepared(2).expect("creates");
            assert_eq!(data.log().segments().expect("lists"), [(2, SEGMENT_BYTES)]);
        }
    }
}
