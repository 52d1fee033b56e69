//! Why a file or directory cannot be used, with advice for the operator.

use std::error::Error;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use crate::io::FileError;
use etchd_stdx::limits::log::LOCK_RETRY_MILLISECONDS;

/// Why a file or directory can't be used.
#[derive(Debug)]
pub enum DiskError {
    /// Another process holds the lock.
    Locked {
        /// The lock file.
        path: PathBuf,
        /// The text that the other process has written into it.
        holder: String,
    },
    /// An operation on a file or directory has failed.
    Failed {
        /// The operation, as a verb phrase.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

impl fmt::Display for DiskError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskError::Locked { path, holder } => write!(
                formatter,
                "data directory is in use: {holder} holds the lock {path:?} (waited {LOCK_RETRY_MILLISECONDS} ms). \
                 Stop that process, or choose another --data-dir"
            ),
            DiskError::Failed { action, path, error } => {
                write!(formatter, "failed to {action} {path:?}: {error}")?;
                match advice_on(error) {
                    "" => Ok(()),
                    advice => write!(formatter, ". {advice}"),
                }
            }
        }
    }
}

impl DiskError {
    /// Returns a `map_err` closure that reports a failure to do `action` on `path`.
    pub(crate) fn on(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskError {
        let path = path.to_owned();
        move |error| DiskError::Failed { action, path, error }
    }

    /// Returns true if there was no space on the disk.
    pub fn is_full(&self) -> bool {
        let DiskError::Failed { error, .. } = self else { return false };
        matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT))
    }

    /// True if a file is missing or truncated, or if the disk or the file system failed to read it.
    pub fn is_unreadable(&self) -> bool {
        matches!(self, DiskError::Failed { error, .. } if is_unreadable(error))
    }
}

/// True if a file is missing or truncated, or could not be read from the disk. ext4 and XFS report a failed
/// checksum as `EBADMSG` or `EUCLEAN`.
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
        || matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN))
}

impl Error for DiskError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            DiskError::Failed { error, .. } => Some(error),
            DiskError::Locked { .. } => None,
        }
    }
}

/// Returns advice for the operator about a file error, or an empty string if there is none.
pub fn advice_on(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(libc::ENOSPC | libc::EDQUOT) => "Free space on that file system, then start again",
        Some(libc::EACCES | libc::EPERM) => "Give the server's user access to it",
        Some(libc::EROFS) => "Mount the file system read-write",
        Some(libc::EMFILE | libc::ENFILE) => "Raise the open file limit",
        _ => "",
    }
}

/// Distinguishes a full disk from any other failure.
pub(super) fn classify_file_error(error: io::Error) -> FileError {
    match error.raw_os_error() {
        Some(libc::ENOSPC | libc::EDQUOT) => FileError::NoSpace,
        _ => FileError::Failed(error),
    }
}

/// Ignores the result of cleanup after a failure, because the original failure is reported.
pub(crate) fn ignore_failed_cleanup(_result: io::Result<()>) {}
