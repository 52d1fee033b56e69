//! Files that are read again when they have changed. Each handshake checks them, and reads them only after a
//! change or a failed read.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use crate::net::reason;

/// The metadata that shows whether a file has changed: its device, inode, size and ctime.
type FileStamp = (u64, u64, u64, i64, i64);

/// Builds a value from the contents of the files.
type ValueBuilder<T> = dyn Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync;

/// Reads a whole file. Tests inject errors here.
type FileReader = fn(&Path) -> io::Result<Vec<u8>>;

/// A value that is built from the current contents of some files.
pub(super) struct ReloadedFiles<T> {
    paths: Vec<PathBuf>,
    make: Box<ValueBuilder<T>>,
    last: Mutex<LastLoad<T>>,
}

struct LastLoad<T> {
    stamps: Vec<Option<FileStamp>>,
    made: Result<Arc<T>, String>,
    /// False if a read failed. Errors such as EMFILE or EIO can go away while the file stays the same.
    was_read: bool,
}

impl<T> ReloadedFiles<T> {
    /// Reads the files for the first time. `make` builds the value from their contents, now and after each change.
    pub(super) fn new(
        paths: Vec<PathBuf>,
        make: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync + 'static,
    ) -> ReloadedFiles<T> {
        let stamps = paths.iter().map(|path| stamp(path)).collect();
        let last = Mutex::new(load(&paths, stamps, &make, |path| fs::read(path)));
        ReloadedFiles { paths, make: Box::new(make), last }
    }

    /// Reloads the files if needed. Returns the value built from them, and whether they have changed or become
    /// readable since the last call.
    ///
    /// # Errors
    /// The reason why there is no value, with Go's text if it has one.
    pub(super) fn get(&self) -> (Result<Arc<T>, String>, bool) {
        self.get_with(|path| fs::read(path))
    }

    /// Like `get`, but tests can replace `read`. The `bool` is true if the files have changed or become readable since
    /// the last call.
    fn get_with(&self, read: FileReader) -> (Result<Arc<T>, String>, bool) {
        // Read the metadata first, so that the next call notices a file that changes during the read.
        let stamps: Vec<_> = self.paths.iter().map(|path| stamp(path)).collect();
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let mut has_changed = last.stamps != stamps;
        if has_changed || !last.was_read {
            *last = load(&self.paths, stamps, &*self.make, read);
            has_changed |= last.was_read;
        }
        (last.made.clone(), has_changed)
    }
}

/// Reads all files and builds the value with `make`. The result records `stamps`, which were taken before the read.
fn load<T>(
    paths: &[PathBuf],
    stamps: Vec<Option<FileStamp>>,
    make: &ValueBuilder<T>,
    read: FileReader,
) -> LastLoad<T> {
    let read = |path: &PathBuf| read(path).map_err(|error| open_error(path, &error));
    let contents: Result<Vec<_>, String> = paths.iter().map(read).collect();
    LastLoad {
        stamps,
        was_read: contents.is_ok(),
        made: contents.and_then(|contents| make(&contents)).map(Arc::new),
    }
}

/// The text with which Go reports that a file can't be opened.
pub(super) fn open_error(path: &Path, error: &io::Error) -> String {
    format!("open {}: {}", path.display(), reason(error))
}

/// The file's device, inode, size and ctime, for detecting changes. `None` if `stat` fails.
fn stamp(path: &Path) -> Option<FileStamp> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.dev(), metadata.ino(), metadata.size(), metadata.ctime(), metadata.ctime_nsec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::ScratchDir;

    #[test]
    fn a_read_error_is_reported_once_and_not_cached() {
        let scratch = ScratchDir::new("tls-read-error");
        let path = scratch.0.join("crl");
        let files = ReloadedFiles::new(vec![path.clone()], |contents| Ok(contents[0].len()));
        fs::write(&path, "new").expect("writes");
        let failing: FileReader = |_| Err(io::Error::from_raw_os_error(libc::EMFILE));
        assert!(matches!(files.get_with(failing), (Err(_), true)));
        assert!(matches!(files.get_with(failing), (Err(_), false)));
        assert_eq!(files.get(), (Ok(Arc::new(3)), true));
        assert_eq!(files.get_with(failing), (Ok(Arc::new(3)), false), "a success is cached");
    }
}
