//! A handle to a member's WAL, checkpoints and notes.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::time::Duration;

use super::durable::SyncPolicy;
use super::error::DiskError;
use super::evidence::CorruptionEvidence;
use super::files::DataFiles;
use super::held::HeldDirectory;
use super::incoming::{ReceiveRunner, SnapshotInstall};
use super::lock::{LOCK_TIMEOUT, take_lock};
use super::mirror::WalMirror;
use super::names::{CHECKPOINTS, LOCK, OWN};
use super::notes::{NoteFile, NoteKind};
use super::paths::{is_absence, make_private_directory};
use super::received::ReceivedFiles;
use super::segments::{LogFiles, wal_dir_in};
use etchd_store::files::{FileName, StoredFile};

/// The files of one member. Only a handle from [`DataDirectory::create`] holds the locks.
#[derive(Debug)]
pub struct DataDirectory {
    /// The locks of etchd's directory and of a separate WAL directory.
    locks: Vec<File>,
    /// The path, the device and the inode of each lock, also in a handle that does not hold them.
    lock_identities: Vec<(PathBuf, (u64, u64))>,
    /// See [`DataDirectory::watch_text_of`].
    watched: Option<(PathBuf, String)>,
    /// The parent of etchd's directory.
    home: PathBuf,
    log: LogFiles,
    files: DataFiles,
    received: ReceivedFiles,
    installer: Option<Arc<dyn SnapshotInstall>>,
    mirror: Option<WalMirror>,
    warnings: Vec<String>,
}

impl DataDirectory {
    /// Returns a handle without creating or locking anything. `home` is the parent of etchd's directory, and `wal_dir`
    /// is the WAL directory if that is separate.
    pub fn at(home: &Path, wal_dir: Option<&Path>, syncs: SyncPolicy) -> DataDirectory {
        let own = home.join(OWN);
        DataDirectory {
            locks: Vec::new(),
            lock_identities: Vec::new(),
            watched: None,
            home: home.to_owned(),
            log: LogFiles::new(wal_dir.map_or_else(|| wal_dir_in(&own), Path::to_owned), syncs),
            files: DataFiles::new(own.join(CHECKPOINTS), syncs),
            received: ReceivedFiles::new(home),
            installer: None,
            mirror: None,
            warnings: Vec::new(),
        }
    }

    /// Creates missing directories, locks them, and removes unfinished WAL segments. It does not check what the
    /// directories hold, so servers open their data through `datadir`.
    pub fn create(
        home: &Path,
        wal_dir: Option<&Path>,
        syncs: SyncPolicy,
    ) -> Result<DataDirectory, DiskError> {
        DataDirectory::create_within(home, wal_dir, syncs, LOCK_TIMEOUT)
    }

    fn create_within(
        home: &Path,
        wal_dir: Option<&Path>,
        syncs: SyncPolicy,
        timeout: Duration,
    ) -> Result<DataDirectory, DiskError> {
        let (mut data, own) = (DataDirectory::at(home, wal_dir, syncs), home.join(OWN));
        // The permissions of `member` do not matter, because its parent and its subdirectories are checked.
        make_private_directory(home)?;
        for path in [&own, data.log.path(), data.files.path()] {
            data.warnings.extend(make_private_directory(path)?);
        }

        for directory in [&*own].into_iter().chain(wal_dir) {
            let path = directory.join(LOCK);
            let lock = take_lock(&path, timeout)?;
            let found = lock.metadata().map_err(DiskError::on("stat", &path))?;
            data.locks.push(lock);
            data.lock_identities.push((path, (found.dev(), found.ino())));
        }

        for directory in [&mut data.log.directory, &mut data.files.directory] {
            directory.hold(&own).map_err(DiskError::on("open", directory.path()))?;
        }
        data.log.remove_unfinished()?;
        Ok(data)
    }

    /// Makes the WAL leave out the files that have the names of releases up to 0.7.0.
    pub(crate) fn ignore_former_wal_names(&mut self) {
        self.log.ignores_former = true;
    }

    /// Follows the WAL directory inside etchd's own to its current name.
    pub(crate) fn follow_renamed_wal(&mut self) -> Result<(), DiskError> {
        let own = self.home.join(OWN);
        self.log.directory = HeldDirectory::at(wal_dir_in(&own));
        self.log.directory.hold(&own).map_err(DiskError::on("open", &own))
    }

    /// Remembers the text of a file that differs between the runs of a member. A copy that is made in place keeps the locks'
    /// inodes, but overwrites that text.
    pub fn watch_text_of(&mut self, path: PathBuf) {
        self.watched = fs::read_to_string(&path).ok().map(|text| (path, text));
    }

    /// A file which shows that the directory was deleted or replaced since it was opened. Whatever is there now belongs to
    /// the operator, and nothing more may be written.
    pub fn replaced_file(&self) -> Option<&Path> {
        let is_lost = |(path, identity): &&(PathBuf, (u64, u64))| match fs::metadata(path) {
            Ok(found) => (found.dev(), found.ino()) != *identity,
            Err(error) => is_absence(&error),
        };
        let is_overwritten = |(path, text): &&(PathBuf, String)| {
            fs::read_to_string(path).is_ok_and(|found| !found.is_empty() && found != *text)
        };

        let lock = self.lock_identities.iter().find(is_lost).map(|(path, _)| &**path);
        lock.or_else(|| self.watched.as_ref().filter(is_overwritten).map(|(path, _)| &**path))
    }

    /// The directory that has this file.
    pub(super) fn directory_of(&self, file: StoredFile) -> &HeldDirectory {
        match file {
            StoredFile::Checkpoint(_) => &self.files.directory,
            StoredFile::Wal(_) => &self.log.directory,
        }
    }

    /// Returns warnings about the directory that the operator should see once.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Adds to [`DataDirectory::warnings`].
    pub(crate) fn warn(&mut self, warning: Option<String>) {
        self.warnings.splice(..0, warning);
    }

    /// The file of a note. It need not exist.
    pub fn note(&self, kind: NoteKind) -> NoteFile {
        kind.file(&self.home)
    }

    /// Durably writes a note.
    pub fn write_note(&self, kind: NoteKind, text: &str) -> Result<(), DiskError> {
        let note = self.note(kind);
        note.write(text).map_err(DiskError::on("write", note.path()))
    }

    /// Like [`DataDirectory::write_note`], but needs no disk space if the note already has this text.
    pub fn update_note(&self, kind: NoteKind, text: &str) -> Result<(), DiskError> {
        let note = self.note(kind);
        let found = note.read().map_err(DiskError::on("read", note.path()))?;
        if found.as_deref() == Some(text) { Ok(()) } else { self.write_note(kind, text) }
    }

    /// Durably removes a note, if it exists.
    pub fn remove_note(&self, kind: NoteKind) -> Result<(), DiskError> {
        let note = self.note(kind);
        note.remove().map_err(DiskError::on("remove", note.path()))
    }

    /// Records the WAL's absolute path in a note.
    pub fn record_wal_path(&self, kind: NoteKind) -> Result<(), DiskError> {
        let path = absolute(self.log.path()).unwrap_or_else(|_| self.log.path().to_owned());
        self.update_note(kind, &format!("{}\n", path.display()))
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
        CorruptionEvidence::new(&self.home, self.files.path(), self.log.clone())
    }

    /// The directory that stores a snapshot received from a peer.
    pub fn received(&self) -> &ReceivedFiles {
        &self.received
    }

    /// Returns a handle to the same directory for another thread, without the locks, the installer and the WAL mirror.
    pub fn share(&self) -> DataDirectory {
        DataDirectory {
            locks: Vec::new(),
            lock_identities: self.lock_identities.clone(),
            watched: self.watched.clone(),
            log: self.log.clone(),
            files: self.files.clone(),
            received: self.received.clone(),
            installer: None,
            home: self.home.clone(),
            mirror: None,
            warnings: Vec::new(),
        }
    }

    /// Lets the file I/O threads install snapshots from peers.
    pub fn set_installer(&mut self, installer: Arc<dyn SnapshotInstall>) {
        self.installer = Some(installer);
    }

    /// A new runner for the jobs that store a peer's snapshot, or `None` if no installer is set.
    pub fn receive_runner(&self) -> Option<ReceiveRunner> {
        Some(ReceiveRunner::new(self.received.clone(), self.evidence(), self.installer.clone()?))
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

#[cfg(test)]
mod tests {
    use std::thread::sleep;

    use super::*;
    use crate::disk::ScratchDir;
    use crate::io::FileError;

    fn create_within(home: &Path, milliseconds: u64) -> Result<DataDirectory, DiskError> {
        DataDirectory::create_within(home, None, SyncPolicy::On, Duration::from_millis(milliseconds))
    }

    /// A server has to start on a full disk, so that clients can delete keys.
    #[test]
    fn a_lock_without_space_for_a_name_is_taken() {
        let scratch = ScratchDir::new("full");
        drop(scratch.open());
        let lock = scratch.0.join("etchd/LOCK");
        fs::remove_file(&lock).expect("is there");
        // Every write to `/dev/full` fails with `ENOSPC`.
        std::os::unix::fs::symlink("/dev/full", &lock).expect("makes a link");
        let data = scratch.open();
        create_within(&scratch.0, 0).expect_err("is locked all the same");
        drop(data);
    }

    #[test]
    fn a_lock_that_is_let_go_in_time_is_taken() {
        let scratch = ScratchDir::new("lock");
        let data = scratch.open();
        let text = create_within(&scratch.0, 30).expect_err("is locked").to_string();
        assert!(text.contains(&format!("process {}", std::process::id())), "{text}");
        assert!(text.contains("LOCK") && text.contains("--data-dir"), "{text}");

        let holder = std::thread::spawn(move || {
            sleep(Duration::from_millis(60));
            drop(data);
        });
        scratch.open();
        holder.join().expect("lets go");
    }

    #[test]
    fn another_process_meets_the_lock() {
        const CHILD: &str = "ETCHD_TEST_LOCK_CHILD";
        if let Some(path) = std::env::var_os(CHILD) {
            println!("child: {}", create_within(path.as_ref(), 20).expect_err("is locked"));
            return;
        }
        let scratch = ScratchDir::new("process");
        let data = scratch.open();
        let child = std::process::Command::new(std::env::current_exe().expect("this test"))
            .args(["another_process_meets_the_lock", "--nocapture"])
            .env(CHILD, &scratch.0)
            .output()
            .expect("starts itself");
        let output = String::from_utf8_lossy(&child.stdout).into_owned();
        assert!(child.status.success(), "{output}");
        assert!(output.contains("child: data directory is in use: process"), "{output}");
        drop(data);
    }

    #[test]
    fn segments_are_made_listed_and_read() {
        let scratch = ScratchDir::new("segments");
        let wal_dir = scratch.0.join("elsewhere");
        let open = |home: &str| {
            DataDirectory::create_within(
                &scratch.0.join(home),
                Some(&wal_dir),
                SyncPolicy::On,
                Duration::ZERO,
            )
        };
        let data = open("data").expect("opens");
        let log = data.log();
        assert_eq!(log.segments().expect("lists"), []);
        log.create_segment(11, 5 << 20).expect("creates");
        log.create_segment(2, 8192).expect("creates");
        fs::write(log.path().join("0000000000000003.tmp"), "half").expect("leaves a half segment");
        fs::write(log.path().join("3.entries"), "not ours").expect("writes a stranger");
        assert_eq!(log.segments().expect("lists"), [(2, 8192), (11, 5 << 20)]);
        assert_eq!(log.bytes().expect("adds"), (5 << 20) + 8192);
        log.write_synced(2, 4096, b"abc").expect("writes");
        let content = log.read_segment(2).expect("reads");
        assert_eq!((content.len(), &content[4096..4100]), (8192, &b"abc\0"[..]));
        let error = log.create_segment(2, 8192).expect_err("exists").to_string();
        assert!(error.contains("0000000000000002.entries"), "{error}");
        assert_eq!(&log.read_segment(2).expect("reads")[4096..4099], b"abc", "the old one is untouched");
        assert!(scratch.0.join("elsewhere").join("0000000000000002.entries").exists());

        let error = open("other").expect_err("the log is in use");
        assert!(matches!(error, DiskError::Locked { .. }), "{error}");
        drop(data);
        let data = DataDirectory::create(&scratch.0.join("data"), Some(&wal_dir), SyncPolicy::On)
            .expect("opens again");
        assert!(!data.log().path().join("0000000000000003.tmp").exists(), "half segments are removed");
        assert!(data.log().path().join("3.entries").exists(), "strangers are left alone");
    }

    #[test]
    fn no_space_is_distinguished_and_leaves_nothing() {
        let scratch = ScratchDir::new("room");
        let data = scratch.open();
        let result = data.log().create_segment_throttled(1, 8 << 40, &Default::default());
        assert!(matches!(result, Err(FileError::NoSpace)), "{result:?}");
        let error = data.log().create_segment(1, 8 << 40).expect_err("8 TiB").to_string();
        assert!(error.contains("Free space on that file system"), "{error}");
        assert_eq!(fs::read_dir(data.log().path()).expect("lists").count(), 0);
    }

    #[test]
    fn a_segment_opens_direct_unless_syncs_are_off() {
        let scratch = ScratchDir::new("direct");
        let data = scratch.open();
        data.log().create_segment(1, 8192).expect("creates");
        let opened = data.log().open_segment(1).expect("opens");
        println!("direct on this file system: {}", opened.direct);
        let log = LogFiles { syncs: SyncPolicy::Off, ..data.log().clone() };
        assert!(!log.open_segment(1).expect("opens").direct);
    }

    #[test]
    fn where_direct_is_rejected_a_segment_opens_buffered() {
        let scratch = ScratchDir::new("refused");
        let mut data = scratch.open();
        assert_eq!(data.log().opens_direct(), None);
        data.log().create_segment(1, 8192).expect("creates");
        data.simulate_no_direct_io();
        assert!(!data.log().open_segment(1).expect("opens").direct);
        assert_eq!(data.log().opens_direct(), Some(false));
    }
}
