//! Makes files and their names durable.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// Whether writes wait until the data is on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncPolicy {
    /// Writes wait for the disk.
    On,
    /// Writes do not wait for the disk. A crash of the machine loses acknowledged data.
    Off,
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Makes the name of a file or directory durable by syncing the directory that contains it.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_directory(parent.unwrap_or(Path::new(".")))
}

/// Writes a file atomically and durably. After a crash it has either the whole new content or the old one.
///
/// # Errors
/// The disk is full or has failed.
pub fn write_file(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    let unfinished = path.with_extension("tmp");
    let mut file = File::create(&unfinished)?;
    file.write_all(content.as_ref())?;
    file.sync_all()?;
    fs::rename(&unfinished, path)?;
    sync_parent(path)
}
