//! The lock that gives one process exclusive use of a data directory.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use super::error::DiskError;
use crate::os::system;
use etchd_stdx::limits::log::LOCK_RETRY_MILLISECONDS;

/// How long a lock is retried, because a killed process may still hold it.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_millis(LOCK_RETRY_MILLISECONDS);

/// How long read-only tools retry the lock before they report that a server is using the directory.
const SHARED_LOCK_RETRY_MILLISECONDS: u64 = 500;

/// Takes a shared lock, or returns false if a server holds the lock. Retries briefly, because the lock of a server that
/// has just exited is released a moment later.
pub fn take_shared_lock(lock: &File) -> io::Result<bool> {
    retry(Duration::from_millis(SHARED_LOCK_RETRY_MILLISECONDS), || system::try_lock_shared(lock.as_fd()))
}

/// Returns true as soon as `attempt` does, or false after `timeout`.
fn retry(timeout: Duration, attempt: impl Fn() -> io::Result<bool>) -> io::Result<bool> {
    const PAUSE: Duration = Duration::from_millis(2);
    let mut waited = Duration::ZERO;
    while !attempt()? {
        if waited >= timeout {
            return Ok(false);
        }
        sleep(PAUSE);
        waited += PAUSE;
    }
    Ok(true)
}

/// Locks a directory itself. Returns `None` if it does not exist, or if its file system cannot lock directories.
pub(crate) fn lock_directory(path: PathBuf, timeout: Duration) -> Result<Option<File>, DiskError> {
    let Ok(directory) = File::open(&path) else { return Ok(None) };
    match retry(timeout, || system::try_lock(directory.as_fd())) {
        Ok(true) => Ok(Some(directory)),
        Ok(false) => Err(DiskError::Locked { path, holder: "another etchd process".to_owned() }),
        Err(_) => Ok(None),
    }
}

/// Creates and exclusively locks the file, waiting up to `timeout`, and writes this process's id into it. If the
/// lock stays taken, the error names its holder.
pub(crate) fn take_lock(path: &Path, timeout: Duration) -> Result<File, DiskError> {
    const PROCESS_ID_BYTES_MAX: u64 = 16;
    let failed = |error| DiskError::Failed { action: "lock", path: path.to_owned(), error };
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let lock = options.open(path).map_err(failed)?;
    if !retry(timeout, || system::try_lock(lock.as_fd())).map_err(failed)? {
        let mut holder = String::new();
        let read = (&lock).take(PROCESS_ID_BYTES_MAX).read_to_string(&mut holder);
        let id = read.ok().and_then(|_| holder.trim().parse::<u32>().ok());
        let holder = id.map_or("another process".into(), |id| format!("process {id}"));
        return Err(DiskError::Locked { path: path.to_owned(), holder });
    }
    match write_process_id(&lock) {
        // The process id is only for an error message. A server has to start on a full disk, so that clients
        // can delete keys.
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) => {}
        named => named.map_err(failed)?,
    }
    Ok(lock)
}

/// Writes our process id into the lock file. It appears in the error message of a process that finds the file
/// locked.
fn write_process_id(lock: &File) -> io::Result<()> {
    let name = format!("{}\n", std::process::id());
    lock.write_all_at(name.as_bytes(), 0)?;
    lock.set_len(name.len() as u64)
}
