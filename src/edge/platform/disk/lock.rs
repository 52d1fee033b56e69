//! The lock that gives one process exclusive use of a data directory.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use super::DiskError;
use super::layout::{MEMBER, own_directory};
use crate::os::system;

/// How long read-only tools retry the lock before they report that a server is using the directory.
const SHARED_LOCK_RETRY_MILLISECONDS: u64 = 500;

/// Name of the file that a server locks.
pub(super) const LOCK: &str = "LOCK";

/// Returns true if etchd or etcd is running with this data directory.
pub fn is_in_use(data_dir: &Path) -> bool {
    let is_locked = |path: PathBuf| {
        let lock = File::open(path);
        lock.is_ok_and(|lock| take_shared_lock(&lock).is_ok_and(|is_free| !is_free))
    };
    is_locked(own_directory(data_dir).join(LOCK)) || is_locked(data_dir.join("member/snap/db"))
}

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

/// Locks the directory `member` against conversions from and to etcd, which move the usual lock file. Returns `None` if
/// the directory does not exist, or if its file system cannot lock directories.
pub(super) fn lock_member(data_dir: &Path, timeout: Duration) -> Result<Option<File>, DiskError> {
    let path = data_dir.join(MEMBER);
    let Ok(member) = File::open(&path) else { return Ok(None) };
    match retry(timeout, || system::try_lock(member.as_fd())) {
        Ok(true) => Ok(Some(member)),
        Ok(false) => Err(DiskError::Locked { path, holder: "another etchd process".to_owned() }),
        Err(_) => Ok(None),
    }
}

/// Creates and exclusively locks the file, waiting up to `timeout`, and writes this process's id into it. If the
/// lock stays taken, the error names its holder.
pub(super) fn take_lock(path: &Path, timeout: Duration) -> Result<File, DiskError> {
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
