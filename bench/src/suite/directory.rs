//! Temporary directories.

use std::fs::{DirBuilder, Metadata};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// A temporary directory, removed recursively on drop.
pub struct TempDirectory(PathBuf);

impl TempDirectory {
    /// Creates one in `parent`, accessible only to this user.
    ///
    /// # Errors
    /// Fails if it can't be created.
    pub fn new(parent: &Path) -> Result<TempDirectory, String> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let name = format!("etchd-bench-{}-{}", std::process::id(), MADE.fetch_add(1, Ordering::Relaxed));
        let made = std::path::absolute(parent.join(name))
            .and_then(|path| DirBuilder::new().mode(0o700).create(&path).map(|()| TempDirectory(path)));
        made.map_err(|error| format!("cannot create a directory in {}: {error}", parent.display()))
    }

    /// Its absolute path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// All files in it, recursively. Files deleted during the walk are skipped.
    pub fn files(&self) -> Vec<(PathBuf, Metadata)> {
        let (mut files, mut directories) = (Vec::new(), vec![self.0.clone()]);
        while let Some(directory) = directories.pop() {
            for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
                match entry.metadata() {
                    Ok(about) if about.is_dir() => directories.push(entry.path()),
                    Ok(about) => files.push((entry.path(), about)),
                    Err(_) => {}
                }
            }
        }
        files
    }
}

impl Drop for TempDirectory {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            eprintln!("etchd-bench: cannot remove {}: {error}", self.0.display());
        }
    }
}
