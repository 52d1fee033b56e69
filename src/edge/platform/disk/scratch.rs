//! Temporary directories for tests.

use std::fs;
use std::path::{Path, PathBuf};

use super::directory::DataDirectory;
use super::durable::SyncPolicy;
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

    /// Creates and locks a member's directories inside this one.
    pub fn open(&self) -> DataDirectory {
        DataDirectory::create(&self.0, None, SyncPolicy::On).expect("opens the scratch directory")
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).expect("removes the scratch directory");
    }
}
