//! Temporary directories for tests.

use std::fs;
use std::path::{Path, PathBuf};

use super::{DiskOptions, SyncPolicy};
use crate::os::clock::Clock;

/// A directory that is removed with its content when it is dropped.
pub struct ScratchDir(pub PathBuf);

impl ScratchDir {
    /// Creates a directory with `name` in its file name, in the system's temporary directory.
    pub fn new(name: &str) -> ScratchDir {
        ScratchDir::below(&std::env::temp_dir(), name)
    }

    /// Like `new`, but inside `directory`.
    pub fn below(directory: &Path, name: &str) -> ScratchDir {
        let path = directory.join(format!("etchd-test-{name}-{:016x}", Clock.entropy_u64()));
        fs::create_dir(&path).expect("makes a scratch directory");
        ScratchDir(path)
    }

    /// The options for a data directory called `data` inside this directory.
    pub fn options(&self) -> DiskOptions {
        DiskOptions { data_dir: self.0.join("data"), wal_dir: None, syncs: SyncPolicy::On }
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).expect("removes the scratch directory");
    }
}
