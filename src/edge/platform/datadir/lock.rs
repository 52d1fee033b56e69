//! The locks of a whole data directory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::layout::{own_directory, snap_dir};
use crate::disk::lock::lock_directory;
use crate::disk::names::{DATABASE, LOCK, MEMBER};
use crate::disk::{DiskError, take_shared_lock};

/// Returns true if etchd or etcd is running with this data directory.
pub fn is_in_use(data_dir: &Path) -> bool {
    let is_locked = |path: PathBuf| {
        let lock = File::open(path);
        lock.is_ok_and(|lock| take_shared_lock(&lock).is_ok_and(|is_free| !is_free))
    };
    is_locked(own_directory(data_dir).join(LOCK)) || is_locked(snap_dir(data_dir).join(DATABASE))
}

/// Locks the directory `member` against conversions from and to etcd, which move the usual lock file. Returns `None` if
/// the directory does not exist, or if its file system cannot lock directories.
pub(super) fn lock_member(data_dir: &Path, timeout: Duration) -> Result<Option<File>, DiskError> {
    lock_directory(data_dir.join(MEMBER), timeout)
}

/// Like [`lock_member`], but waits as long as another process converts the directory.
pub fn lock_for_take_over(data_dir: &Path) -> Option<File> {
    lock_member(data_dir, Duration::MAX).ok()?
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsFd;
    use std::thread;

    use super::*;
    use crate::disk::{DataDirectory, ScratchDir, SyncPolicy};
    use crate::os::system;

    #[test]
    fn one_process_at_a_time_takes_over() {
        let scratch = ScratchDir::new("take-over");
        fs::create_dir(scratch.0.join(MEMBER)).expect("creates");
        let other = File::open(scratch.0.join(MEMBER)).expect("opens");
        let lock = lock_for_take_over(&scratch.0);
        assert!(lock.is_some() && !system::try_lock(other.as_fd()).expect("can be locked"));
    }

    #[test]
    fn a_server_that_is_ending_is_waited_for() {
        let scratch = ScratchDir::new("in-use");
        let data = DataDirectory::create(&scratch.0.join(MEMBER), None, SyncPolicy::On).expect("opens");
        assert!(is_in_use(&scratch.0));

        let ending = thread::spawn(move || {
            thread::sleep(Duration::from_millis(10));
            drop(data);
        });
        assert!(!is_in_use(&scratch.0));
        ending.join().expect("does not panic");
    }
}
