//! Files that are read again when they have changed. Each handshake checks them, and reads them only after a
//! change.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use crate::net::reason;

/// The properties that show whether a file has changed: its device, inode, size, and time of change.
type Stamp = (u64, u64, u64, i64, i64);

/// Makes a value from the contents of the files.
type Make<T> = dyn Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync;

/// A value that is made from some files, as they are at the moment.
pub(super) struct Files<T> {
    paths: Vec<PathBuf>,
    make: Box<Make<T>>,
    last: Mutex<Last<T>>,
}

struct Last<T> {
    stamps: Vec<Option<Stamp>>,
    made: Result<Arc<T>, String>,
}

impl<T> Files<T> {
    /// Reads the files for the first time.
    pub(super) fn new(
        paths: Vec<PathBuf>,
        make: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Files<T> {
        let stamps = paths.iter().map(|path| stamp(path)).collect();
        let made = read(&paths, &make).map(Arc::new);
        Files { paths, make: Box::new(make), last: Mutex::new(Last { stamps, made }) }
    }

    /// The value for the present contents, and whether the files have changed since the last call.
    ///
    /// # Errors
    /// The reason why there is no value, with Go's text if it has one.
    pub(super) fn get(&self) -> (Result<Arc<T>, String>, bool) {
        // The properties are read first, so that the next call notices a file that changes during the read.
        let stamps: Vec<_> = self.paths.iter().map(|path| stamp(path)).collect();
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let is_news = last.stamps != stamps;
        if is_news {
            *last = Last { stamps, made: read(&self.paths, &*self.make).map(Arc::new) };
        }
        (last.made.clone(), is_news)
    }
}

fn read<T>(paths: &[PathBuf], make: &Make<T>) -> Result<T, String> {
    let read = |path: &PathBuf| fs::read(path).map_err(|error| open_error(path, &error));
    make(&paths.iter().map(read).collect::<Result<Vec<_>, String>>()?)
}

/// The text with which Go reports that a file can't be opened.
pub(super) fn open_error(path: &Path, error: &io::Error) -> String {
    format!("open {}: {}", path.display(), reason(error))
}

fn stamp(path: &Path) -> Option<Stamp> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.dev(), metadata.ino(), metadata.size(), metadata.ctime(), metadata.ctime_nsec()))
}
