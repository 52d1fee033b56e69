//! The data directory: opening and validation, its note files, and errors with advice for the operator.

use std::error::Error;
use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::incoming::{ReceiveRunner, SnapshotInstall};
use super::layout::{
    CHECKPOINTS, DataDirLayout, OWN, UNFINISHED_IMPORT, UNFINISHED_TAKEOVER, home, own_directory,
};
use super::lock::{LOCK, lock_member, take_lock};
use super::paths::{is_there, remove_if_there};
use super::placeholder;
use super::relocate::remove_leftovers;
use super::rollback::{discard_staged, is_rolling_back};
use super::segments::LogFiles;
use super::{
    CorruptionEvidence, DataFiles, NoteFile, NoteKind, ReceivedFiles, WalMirror, has_data_of_etcd,
    has_placeholder, imported_log,
};
use crate::io::FileError;
use etchd_stdx::limits::log::LOCK_RETRY_MILLISECONDS;
use etchd_store::files::FileName;

/// Where the data is, and how it is written.
#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// The data directory, `--data-dir`.
    pub data_dir: PathBuf,
    /// The WAL directory, if it is not `<data>/member/etchd/log`: [`DataDirLayout::wal_dir`].
    pub wal_dir: Option<PathBuf>,
    /// `Off` with `--unsafe-no-fsync`.
    pub syncs: SyncPolicy,
}

/// Whether writes wait until the data is on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncPolicy {
    /// Writes wait for the disk.
    On,
    /// Writes do not wait for the disk. A crash of the machine loses acknowledged data.
    Off,
}

/// The file that [`DataDirectory::recorded_wal_path`] reads.
const LOG_NOTE: &str = "log-path";
/// The file that records where an import wrote the WAL, if that is a separate directory.
const IMPORTED_LOG_NOTE: &str = "imported-log-path";
/// The file that [`DataDirectory::has_checked_members`] tests for.
const MEMBERS_NOTE: &str = "members-checked";
/// Name of [`DataDirectory::restored_note`].
const RESTORED_NOTE: &str = "restored";

/// An opened and locked data directory.
#[derive(Debug)]
pub struct DataDirectory {
    /// The locks of the data directory and of a separate WAL directory.
    locks: Vec<File>,
    log: LogFiles,
    files: DataFiles,
    received: ReceivedFiles,
    installer: Option<Arc<dyn SnapshotInstall>>,
    pub(super) verdict: NoteFile,
    /// The file that records the WAL's path, once there is a WAL.
    log_note: PathBuf,
    mirror: Option<WalMirror>,
    warnings: Vec<String>,
}

/// Why the data directory can't be used.
#[derive(Debug)]
pub enum DiskError {
    /// The directory holds etcd's own data. Nothing was changed.
    ForeignData(PathBuf),
    /// An import into the directory is not complete.
    UnfinishedImport(PathBuf),
    /// A rollback to etcd was interrupted after it had retired etchd's data.
    UnfinishedRollback(PathBuf),
    /// `member/etchd` and `etchd` hold conflicting data. Nothing was changed.
    TwoStates(PathBuf),
    /// This `--wal-dir` holds a WAL that predates the imported data. Nothing was changed.
    OutdatedLog(PathBuf),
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
            DiskError::ForeignData(path) => write!(
                formatter,
                "data directory {path:?} contains etcd data, which etchd does not read directly; it was left \
                 unchanged. Convert it with `etchd import {} --data-dir NEW`",
                path.display()
            ),
            DiskError::UnfinishedImport(path) => write!(
                formatter,
                "an import into {path:?} did not finish, so the data is incomplete. Run `etchd import` again to resume \
                 it, or remove {UNFINISHED_IMPORT} from that directory to start an empty cluster"
            ),
            DiskError::UnfinishedRollback(path) => write!(
                formatter,
                "a rollback of {path:?} to etcd did not finish. Run `etchd rollback` again with the same flags"
            ),
            DiskError::TwoStates(path) => write!(
                formatter,
                "data directory {path:?} has conflicting etchd data in member/etchd and in etchd; it was left \
                 unchanged. Move the copy that you do not want elsewhere"
            ),
            DiskError::OutdatedLog(path) => write!(
                formatter,
                "--wal-dir {path:?} contains a WAL from earlier data, whose writes must not be applied to the imported \
                 data; both were left unchanged"
            ),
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
            DiskError::ForeignData(_)
            | DiskError::UnfinishedImport(_)
            | DiskError::UnfinishedRollback(_)
            | DiskError::TwoStates(_)
            | DiskError::OutdatedLog(_)
            | DiskError::Locked { .. } => None,
        }
    }
}

/// True if a server has run with this directory, and `member/snap/db` (etchd's placeholder, which stops etcd from
/// starting) was deleted since. The operator may have meant to delete the data, as deleting `snap` and `wal` does with
/// etcd.
pub fn is_placeholder_deleted_after_serving(data_dir: &Path) -> bool {
    placeholder::was_placeholder_deleted(data_dir) && is_there(&own_directory(data_dir).join(LOG_NOTE))
}

/// Returns true if the directory has etcd or etchd data, or cannot be read. A failed join leaves no data.
pub fn may_have_data(data_dir: &Path) -> bool {
    let data = DataDirectory::unlocked(data_dir, None);
    has_data_of_etcd(data_dir)
        || has_placeholder(data_dir) && !own_directory(data_dir).exists()
        || data.has_checked_members()
        || !matches!(data.recorded_wal_path(), Ok(None))
        || imported_log::has_segments(&data.log)
        || data.evidence().has_marker()
}

impl DataDirectory {
    /// Creates missing directories and takes the lock. It retries for a while, because a killed process may still
    /// hold the lock.
    pub fn open(options: &DiskOptions) -> Result<DataDirectory, DiskError> {
        DataDirectory::open_within(options, Duration::from_millis(LOCK_RETRY_MILLISECONDS))
    }

    /// Opens the directory, waiting up to `timeout` for each lock. Rejects etcd's data, an unfinished import or
    /// rollback, and an outdated WAL. Then moves an imported WAL to `--wal-dir`, and removes what finished
    /// operations have left.
    fn open_within(options: &DiskOptions, timeout: Duration) -> Result<DataDirectory, DiskError> {
        // Without this lock, a rollback could move the data after these checks, and the member would start empty.
        let _member = lock_member(&options.data_dir, timeout)?;
        if is_rolling_back(&options.data_dir) {
            return Err(DiskError::UnfinishedRollback(options.data_dir.clone()));
        }
        let (data_dir, home) = (&options.data_dir, home(&options.data_dir));
        let mut data = DataDirectory::at(&home, options);
        let is_ours = data.log.segments().is_ok_and(|segments| !segments.is_empty());
        if !is_ours && has_data_of_etcd(data_dir) {
            return Err(DiskError::ForeignData(data_dir.clone()));
        }
        let places = [data_dir, &home];
        if let Some(place) = places.iter().find(|place| place.join(UNFINISHED_IMPORT).exists())
            && !home.join(OWN).exists()
        {
            return Err(DiskError::UnfinishedImport((*place).clone()));
        }
        make_private_directory(data_dir, &mut data.warnings)?;
        // The permissions of `member` do not matter, because its parent and its subdirectories are checked.
        make_private_directory(&home, &mut Vec::new())?;
        data.create_and_lock(&home, options, timeout)?;
        data.reject_outdated_log()?;
        if let Some(imported) = data.imported_log() {
            let moved = imported_log::move_segments(&imported, &data.log);
            moved.map_err(|error| DiskError::Failed {
                action: "move the WAL to --wal-dir from",
                path: imported.path,
                error,
            })?;
        }
        let imports = places.map(|place| place.join(UNFINISHED_IMPORT));
        for unfinished in imports.into_iter().chain([home.join(UNFINISHED_TAKEOVER)]) {
            if unfinished.exists() {
                // The import is complete: the data has its final name, and etcd's own data was moved away.
                let removed = remove_if_there(&unfinished).and_then(|()| sync_parent(&unfinished));
                removed.map_err(|error| DiskError::Failed { action: "remove", path: unfinished, error })?;
            }
        }
        if home != *data_dir {
            let tidied = remove_leftovers(data_dir)
                .and_then(|()| discard_staged(data_dir, options.wal_dir.as_deref()));
            tidied.map_err(|error| DiskError::Failed {
                action: "clean up",
                path: data_dir.clone(),
                error,
            })?;
        }
        Ok(data)
    }

    /// Opens the staging directory of an import, which `options` names as the data directory.
    pub fn open_unfinished(options: &DiskOptions) -> Result<DataDirectory, DiskError> {
        let mut data = DataDirectory::at(&options.data_dir, options);
        make_private_directory(&options.data_dir, &mut data.warnings)?;
        data.create_and_lock(&options.data_dir, options, Duration::from_millis(LOCK_RETRY_MILLISECONDS))?;
        Ok(data)
    }

    /// Returns a directory for reading only. It is neither created nor locked.
    pub fn unlocked(data_dir: &Path, wal_dir: Option<&Path>) -> DataDirectory {
        let DataDirLayout { data_dir, wal_dir, .. } = DataDirLayout::resolve(data_dir, wal_dir);
        let options = DiskOptions { data_dir, wal_dir, syncs: SyncPolicy::On };
        let mut data = DataDirectory::at(&home(&options.data_dir), &options);
        if let Some(imported) = data.imported_log() {
            data.log = imported;
        }
        data
    }

    /// The WAL's default location, or `None` once a server has run with this directory and recorded its WAL path.
    fn default_log_if_never_served(&self) -> Option<LogFiles> {
        let inner = LogFiles { path: self.log_note.with_file_name("log"), ..self.log.clone() };
        (!is_there(&self.log_note)).then_some(inner)
    }

    /// True if an import has written the data, and no server has run with it.
    fn is_fresh_import(&self) -> bool {
        // 0.1 served a directory without writing `LOG_NOTE`, but it did not write `MEMBERS_NOTE` either.
        self.has_checked_members() && self.default_log_if_never_served().is_some()
    }

    /// The WAL that an import left in the default location, if startup has yet to move it to `--wal-dir`.
    fn imported_log(&self) -> Option<LogFiles> {
        self.default_log_if_never_served().filter(|inner| imported_log::needs_move(inner, &self.log))
    }

    /// Fails if the data was just imported, but the WAL directory holds a WAL that the import did not write.
    ///
    /// # Errors
    /// [`DiskError::OutdatedLog`].
    pub fn reject_outdated_log(&self) -> Result<(), DiskError> {
        let Some(mut imported) = self.default_log_if_never_served().filter(|_| self.is_fresh_import()) else {
            return Ok(());
        };
        if let Some(path) = read_path(&self.log_note.with_file_name(IMPORTED_LOG_NOTE))? {
            imported.path = path;
        }
        if imported_log::are_distinct_wals(&imported, &self.log)
            && !imported_log::needs_move(&imported, &self.log)
        {
            return Err(DiskError::OutdatedLog(self.log.path.clone()));
        }
        Ok(())
    }

    /// Durably records the path of the WAL that an import has written, for [`DataDirectory::reject_outdated_log`].
    ///
    /// # Errors
    /// The disk is full or has failed.
    pub fn record_imported_wal_path(&self) -> Result<(), DiskError> {
        self.write_log_path(&self.log_note.with_file_name(IMPORTED_LOG_NOTE))
    }

    /// Durably writes the WAL's absolute path to the file `note`, unless the file already has that path.
    fn write_log_path(&self, note: &Path) -> Result<(), DiskError> {
        let path = std::path::absolute(self.log.path()).unwrap_or_else(|_| self.log.path().to_owned());
        if read_path(note)?.as_ref() == Some(&path) {
            return Ok(());
        }
        let failed = |error| DiskError::Failed { action: "write", path: note.to_owned(), error };
        write_file(note, format!("{}\n", path.display())).map_err(failed)
    }

    /// Builds the value without creating or locking anything. `home` is the parent of the `etchd` directory.
    fn at(home: &Path, options: &DiskOptions) -> DataDirectory {
        let own = home.join(OWN);
        let path = options.wal_dir.clone().unwrap_or_else(|| own.join("log"));
        DataDirectory {
            locks: Vec::new(),
            log: LogFiles { path, syncs: options.syncs, rejects_direct: false, assumed_kind: None },
            files: DataFiles::new(own.join(CHECKPOINTS), options.syncs),
            received: ReceivedFiles::new(&options.data_dir),
            installer: None,
            verdict: NoteKind::Verdict.file(&options.data_dir),
            log_note: own.join(LOG_NOTE),
            mirror: None,
            warnings: Vec::new(),
        }
    }

    /// Creates and locks etchd's directory and the WAL directory, and removes unfinished WAL segments.
    fn create_and_lock(
        &mut self,
        home: &Path,
        options: &DiskOptions,
        timeout: Duration,
    ) -> Result<(), DiskError> {
        let own = home.join(OWN);
        for path in [&own, self.log.path(), self.files.path()] {
            make_private_directory(path, &mut self.warnings)?;
        }
        self.locks.push(take_lock(&own.join(LOCK), timeout)?);
        if options.wal_dir.is_some() {
            self.locks.push(take_lock(&self.log.path.join(LOCK), timeout)?);
        }
        self.log.remove_unfinished()
    }

    /// Returns warnings about the directory that the operator should see once.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The WAL directory that the last server recorded, or `None` if none has run here. The data is incomplete
    /// without that WAL, and before the first checkpoint nothing else would reveal that it is missing.
    pub fn recorded_wal_path(&self) -> Result<Option<PathBuf>, DiskError> {
        read_path(&self.log_note)
    }

    /// Returns the previous WAL directory, if it differs from the current one and still holds a WAL.
    pub fn conflicting_wal_path(&self) -> Result<Option<PathBuf>, DiskError> {
        let inner = self.log_note.with_file_name("log");
        // The default location moves with the data directory.
        let path = self.recorded_wal_path()?.filter(|path| !path.ends_with("etchd/log")).unwrap_or(inner);
        let former = LogFiles { path, ..self.log.clone() };
        Ok(imported_log::are_distinct_wals(&former, &self.log).then_some(former.path))
    }

    /// Durably records the WAL's path, so that later starts can detect that the WAL is missing.
    pub fn record_wal_path(&self) -> Result<(), DiskError> {
        self.write_log_path(&self.log_note)
    }

    /// Returns true if this data's member list is known to have the correct voters.
    pub fn has_checked_members(&self) -> bool {
        self.log_note.with_file_name(MEMBERS_NOTE).exists()
    }

    /// Durably records that the member list has the correct voters.
    pub fn note_checked_members(&self) -> Result<(), DiskError> {
        let path = self.log_note.with_file_name(MEMBERS_NOTE);
        write_file(&path, "").map_err(|error| DiskError::Failed { action: "write", path, error })
    }

    /// Durably undoes [`DataDirectory::note_checked_members`].
    pub fn forget_checked_members(&self) -> Result<(), DiskError> {
        let path = self.log_note.with_file_name(MEMBERS_NOTE);
        let removed = remove_if_there(&path).and_then(|()| sync_parent(&path));
        removed.map_err(|error| DiskError::Failed { action: "remove", path, error })
    }

    /// The marker file that exists if this data comes from a restore, a recovery or a forced start, and has had a
    /// single voter since. It is inside etchd's own directory, so it moves with the data.
    pub fn restored_note(&self) -> NoteFile {
        NoteFile(self.log_note.with_file_name(RESTORED_NOTE))
    }

    /// Creates the marker file [`DataDirectory::restored_note`]: this data comes from a restore, a recovery or a forced
    /// start.
    pub fn mark_restored(&self) -> Result<(), DiskError> {
        let NoteFile(path) = self.restored_note();
        write_file(&path, "").map_err(|error| DiskError::Failed { action: "write", path, error })
    }

    /// Returns the WAL files.
    pub fn log(&self) -> &LogFiles {
        &self.log
    }

    /// Returns the checkpoint files.
    pub fn files(&self) -> &DataFiles {
        &self.files
    }

    /// Returns a handle to the corrupt files that are preserved for the operator, and to the marker file of a repair.
    pub fn evidence(&self) -> CorruptionEvidence {
        let home = self.log_note.ancestors().nth(2).expect("it is in etchd's own directory");
        CorruptionEvidence::new(home, self.files.path(), self.log.path())
    }

    /// The directory that stores a snapshot received from a peer.
    pub fn received(&self) -> &ReceivedFiles {
        &self.received
    }

    /// Returns a handle to the same directory for another thread, without the locks, the installer and the WAL mirror.
    pub fn share(&self) -> DataDirectory {
        DataDirectory {
            locks: Vec::new(),
            log: self.log.clone(),
            files: self.files.clone(),
            received: self.received.clone(),
            installer: None,
            verdict: self.verdict.clone(),
            log_note: self.log_note.clone(),
            mirror: None,
            warnings: Vec::new(),
        }
    }

    /// Lets the file I/O threads install snapshots from peers.
    pub fn set_installer(&mut self, installer: Arc<dyn SnapshotInstall>) {
        self.installer = Some(installer);
    }

    /// A new runner for the jobs that store a peer's snapshot, or `None` if no installer is set.
    pub(super) fn receive_runner(&self) -> Option<ReceiveRunner> {
        Some(ReceiveRunner::new(self, self.installer.clone()?))
    }

    /// Returns a `map_err` closure that reports a failure to do `action` on the checkpoint file `name`.
    pub fn wrap_file_error<E: Into<io::Error>>(
        &self,
        action: &'static str,
        name: FileName,
    ) -> impl FnOnce(E) -> DiskError {
        let path = self.files.path_of(name);
        move |error| DiskError::Failed { action, path, error: error.into() }
    }

    /// Sets the [`WalMirror`] that receives all later WAL writes.
    pub fn set_mirror(&mut self, mirror: WalMirror) {
        self.mirror = Some(mirror);
    }

    /// Writes a WAL batch to the mirror (a second copy of the WAL), if one is set. Call it before the WAL write.
    pub(super) fn write_to_mirror(&mut self, batch: &[u8]) -> io::Result<()> {
        self.mirror.as_mut().map_or(Ok(()), |mirror| mirror.write(batch))
    }

    /// Simulates a file system that rejects O_DIRECT, for tests and benchmarks.
    #[cfg(any(test, feature = "internals"))]
    pub fn simulate_no_direct_io(&mut self) {
        self.log.rejects_direct = true;
    }

    /// Simulates a WAL file system of this type.
    #[cfg(test)]
    pub(super) fn assume_file_system(&mut self, kind: i64) {
        self.log.assumed_kind = Some(kind);
    }

    /// The descriptors of the lock files, to register with io_uring. If the process is killed, the ring then holds
    /// the locks until its last write has reached the disk. Otherwise the kernel would release them at once.
    pub(crate) fn lock_descriptors(&self) -> Vec<RawFd> {
        self.locks.iter().map(AsRawFd::as_raw_fd).collect()
    }
}

/// Creates a directory with mode 0700, or adds a warning if it exists with other permissions.
fn make_private_directory(path: &Path, warnings: &mut Vec<String>) -> Result<(), DiskError> {
    let failed = |action, error| DiskError::Failed { action, path: path.to_owned(), error };
    match fs::metadata(path) {
        Ok(metadata) if !metadata.is_dir() => {
            return Err(failed("use as a directory", io::ErrorKind::NotADirectory.into()));
        }
        Ok(metadata) => {
            let mode = metadata.permissions().mode() & 0o777;
            if mode != 0o700 {
                warnings.push(format!(
                    "directory {path:?} exist, but the permission is {:?}. The recommended permission is \
                     \"-rwx------\" to prevent possible unprivileged access to the data",
                    mode_text(mode)
                ));
            }
            return Ok(());
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed("stat", error)),
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(|error| failed("create directory", error))?;
    // Nothing in the directory is durable until its own name is.
    sync_parent(path).map_err(|error| failed("sync the parent directory of", error))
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

/// Reads the path that is stored in the file `note`, or returns `None` if that file does not exist.
fn read_path(note: &Path) -> Result<Option<PathBuf>, DiskError> {
    let text = read_text_if_exists(note).map_err(|error| DiskError::Failed {
        action: "read",
        path: note.to_owned(),
        error,
    })?;
    Ok(text.map(|text| PathBuf::from(text.trim_end())))
}

/// Reads a text file, or returns `None` if it does not exist.
pub(super) fn read_text_if_exists(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(None)
        }
        text => text.map(Some),
    }
}

/// Formats the permissions of a directory as Go does.
fn mode_text(mode: u32) -> String {
    let bits = (0..9).rev().zip("rwxrwxrwx".chars());
    let letters = bits.map(|(bit, letter)| if mode >> bit & 1 == 1 { letter } else { '-' });
    std::iter::once('d').chain(letters).collect()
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
pub(super) fn ignore_failed_cleanup(_result: io::Result<()>) {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{ScratchDir, is_in_use};
    use std::thread::sleep;

    fn mode_of(path: &Path) -> u32 {
        fs::metadata(path).expect("exists").permissions().mode() & 0o777
    }

    #[test]
    fn a_fresh_directory_is_private_and_locked() {
        let scratch = ScratchDir::new("fresh");
        let options = scratch.options();
        let data = DataDirectory::open(&options).expect("opens");
        assert!(data.warnings().is_empty());
        for (path, mode) in
            [("", 0o700), ("member", 0o700), ("member/etchd/log", 0o700), ("member/etchd/LOCK", 0o600)]
        {
            assert_eq!(mode_of(&options.data_dir.join(path)), mode, "{path}");
        }

        let error = DataDirectory::open_within(&options, Duration::from_millis(30)).expect_err("is locked");
        let text = error.to_string();
        assert!(text.contains(&format!("process {}", std::process::id())), "{text}");
        assert!(text.contains("LOCK") && text.contains("--data-dir"), "{text}");
        assert!(is_in_use(&options.data_dir));
        let ending = std::thread::spawn(move || {
            sleep(Duration::from_millis(10));
            drop(data);
        });
        assert!(!is_in_use(&options.data_dir), "a server that is ending is waited for");
        ending.join().expect("does not panic");
        DataDirectory::open_within(&options, Duration::ZERO).expect("the lock is free");
    }

    /// A server has to start on a full disk, so that clients can delete keys.
    #[test]
    fn a_lock_without_space_for_a_name_is_taken() {
        let scratch = ScratchDir::new("full");
        let options = scratch.options();
        drop(DataDirectory::open(&options).expect("opens"));
        let lock = options.data_dir.join("member/etchd/LOCK");
        fs::remove_file(&lock).expect("is there");
        // Every write to `/dev/full` fails with `ENOSPC`.
        std::os::unix::fs::symlink("/dev/full", &lock).expect("makes a link");
        let data = DataDirectory::open(&options).expect("needs no room");
        DataDirectory::open_within(&options, Duration::ZERO).expect_err("is locked all the same");
        drop(data);
    }

    #[test]
    fn a_lock_that_is_let_go_in_time_is_taken() {
        let scratch = ScratchDir::new("lock");
        let options = scratch.options();
        let data = DataDirectory::open(&options).expect("opens");
        let holder = std::thread::spawn(move || {
            sleep(Duration::from_millis(60));
            drop(data);
        });
        DataDirectory::open(&options).expect("waits for the lock");
        holder.join().expect("lets go");
    }

    #[test]
    fn another_process_meets_the_lock() {
        const CHILD: &str = "ETCHD_TEST_LOCK_CHILD";
        if let Some(path) = std::env::var_os(CHILD) {
            let options = DiskOptions { data_dir: path.into(), wal_dir: None, syncs: SyncPolicy::On };
            let error =
                DataDirectory::open_within(&options, Duration::from_millis(20)).expect_err("is locked");
            println!("child: {error}");
            return;
        }
        let scratch = ScratchDir::new("process");
        let data = DataDirectory::open(&scratch.options()).expect("opens");
        let child = std::process::Command::new(std::env::current_exe().expect("this test"))
            .args(["another_process_meets_the_lock", "--nocapture"])
            .env(CHILD, scratch.options().data_dir)
            .output()
            .expect("starts itself");
        let output = String::from_utf8_lossy(&child.stdout).into_owned();
        assert!(child.status.success(), "{output}");
        assert!(output.contains("child: data directory is in use: process"), "{output}");
        drop(data);
    }

    #[test]
    fn the_data_of_etcd_is_rejected_and_left_alone() {
        for (name, file) in [("snap", "db"), ("wal", "0.wal")] {
            let scratch = ScratchDir::new("foreign");
            let options = scratch.options();
            let directory = options.data_dir.join("member").join(name);
            fs::create_dir_all(&directory).expect("makes etcd's directories");
            assert!(!has_data_of_etcd(&options.data_dir), "an empty folder is no data");
            fs::write(directory.join(file), "").expect("writes a file");
            let error = DataDirectory::open(&options).expect_err("is etcd's").to_string();
            assert!(error.contains("etchd import") && error.contains("unchanged"), "{error}");
            let entries = fs::read_dir(&options.data_dir).expect("lists").count();
            assert_eq!(entries, 1, "nothing was added");
        }
    }

    #[test]
    fn a_wider_mode_is_warned_about() {
        let scratch = ScratchDir::new("mode");
        let options = scratch.options();
        fs::create_dir(&options.data_dir).expect("makes the directory");
        fs::set_permissions(&options.data_dir, fs::Permissions::from_mode(0o755)).expect("opens it up");
        let data = DataDirectory::open(&options).expect("opens");
        let [warning] = data.warnings() else { panic!("{:?}", data.warnings()) };
        assert!(warning.contains("\"drwxr-xr-x\""), "{warning}");
    }

    #[test]
    fn a_file_in_the_way_is_named() {
        let scratch = ScratchDir::new("file");
        let options = scratch.options();
        fs::write(&options.data_dir, "").expect("writes a file");
        let error = DataDirectory::open(&options).expect_err("is a file").to_string();
        assert!(error.contains("as a directory") && error.contains("data"), "{error}");
    }

    #[test]
    fn segments_are_made_listed_and_read() {
        let scratch = ScratchDir::new("segments");
        let mut options = scratch.options();
        options.wal_dir = Some(scratch.0.join("elsewhere"));
        let data = DataDirectory::open(&options).expect("opens");
        let log = data.log();
        assert_eq!(log.segments().expect("lists"), []);
        log.create_segment(11, 5 << 20).expect("creates");
        log.create_segment(2, 8192).expect("creates");
        fs::write(log.path().join("0000000000000003.tmp"), "half").expect("leaves a half segment");
        fs::write(log.path().join("3.log"), "not ours").expect("writes a stranger");
        assert_eq!(log.segments().expect("lists"), [(2, 8192), (11, 5 << 20)]);
        assert_eq!(log.bytes().expect("adds"), (5 << 20) + 8192);
        log.write_synced(2, 4096, b"abc").expect("writes");
        let content = log.read_segment(2).expect("reads");
        assert_eq!((content.len(), &content[4096..4100]), (8192, &b"abc\0"[..]));
        let error = log.create_segment(2, 8192).expect_err("exists").to_string();
        assert!(error.contains("0000000000000002.log"), "{error}");
        assert_eq!(&log.read_segment(2).expect("reads")[4096..4099], b"abc", "the old one is untouched");
        assert!(scratch.0.join("elsewhere").join("0000000000000002.log").exists());

        let other = DiskOptions { data_dir: scratch.0.join("other"), ..options.clone() };
        let error = DataDirectory::open_within(&other, Duration::ZERO).expect_err("the log is in use");
        assert!(matches!(error, DiskError::Locked { .. }), "{error}");
        drop(data);
        let data = DataDirectory::open(&options).expect("opens again");
        assert!(!data.log().path().join("0000000000000003.tmp").exists(), "half segments are removed");
        assert!(data.log().path().join("3.log").exists(), "strangers are left alone");
    }

    #[test]
    fn no_space_is_distinguished_and_leaves_nothing() {
        let scratch = ScratchDir::new("room");
        let data = DataDirectory::open(&scratch.options()).expect("opens");
        let result = data.log().create_segment_throttled(1, 8 << 40, &Default::default());
        assert!(matches!(result, Err(FileError::NoSpace)), "{result:?}");
        let error = data.log().create_segment(1, 8 << 40).expect_err("8 TiB").to_string();
        assert!(error.contains("Free space on that file system"), "{error}");
        assert_eq!(fs::read_dir(data.log().path()).expect("lists").count(), 0);
    }

    #[test]
    fn a_segment_opens_direct_unless_syncs_are_off() {
        let scratch = ScratchDir::new("direct");
        let data = DataDirectory::open(&scratch.options()).expect("opens");
        data.log().create_segment(1, 8192).expect("creates");
        let opened = data.log().open_segment(1).expect("opens");
        println!("direct on this file system: {}", opened.direct);
        let log = LogFiles { syncs: SyncPolicy::Off, ..data.log().clone() };
        assert!(!log.open_segment(1).expect("opens").direct);
    }

    #[test]
    fn where_direct_is_rejected_a_segment_opens_buffered() {
        let scratch = ScratchDir::new("refused");
        let mut data = DataDirectory::open(&scratch.options()).expect("opens");
        assert_eq!(data.log().opens_direct(), None);
        data.log().create_segment(1, 8192).expect("creates");
        data.simulate_no_direct_io();
        assert!(!data.log().open_segment(1).expect("opens").direct);
        assert_eq!(data.log().opens_direct(), Some(false));
    }
}
