//! Temporary directories for tests.

use std::fs;
use std::path::{Path, PathBuf};

use super::{DiskOptions, Syncs};
use crate::os::clock::Clock;

/// A directory that is removed with its content when it is dropped.
pub struct Scratch(pub PathBuf);

impl Scratch {
    /// Creates one in the system's temporary directory.
    pub fn new(name: &str) -> Scratch {
        Scratch::below(&std::env::temp_dir(), name)
    }

    /// Creates one in `directory`.
    pub fn below(directory: &Path, name: &str) -> Scratch {
        let path = directory.join(format!("etchd-test-{name}-{:016x}", Clock.entropy_u64()));
        fs::create_dir(&path).expect("makes a scratch directory");
        Scratch(path)
    }

    /// The options for a data directory in it.
    pub fn options(&self) -> DiskOptions {
        DiskOptions { data_dir: self.0.join("data"), wal_dir: None, syncs: Syncs::On }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).expect("removes the scratch directory");
    }
}
