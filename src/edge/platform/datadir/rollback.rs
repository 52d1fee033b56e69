//! Replaces etchd's files in a data directory with etcd's (decision 0034).
//!
//! ```text
//! step                                                 etchd      etcd       a second run
//! etcd's files are staged in unfinished-rollback/      starts     fails      starts over
//! member/etchd/ => member/rolled-back/                 fails      fails      continues
//! the WAL and the Raft snapshot are installed          fails      fails      continues
//! the database replaces the placeholder snap/db        imports    starts     has nothing to do
//! ```
//!
//! Always true: each step is durable before the next. Files are staged inside their final directory, which may
//! be a mount point. No data is deleted.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use super::generation;
use super::layout::{DataDirLayout, default_wal_dir, home_candidates, is_legacy_etchd_symlink, snap_dir};
use super::lock::lock_member;
use super::placeholder::{PlaceholderKind, write_placeholder};
use super::survey::survey;
use crate::disk::error::ignore_failed_cleanup;
use crate::disk::lock::LOCK_TIMEOUT;
use crate::disk::names::{
    DATABASE, DISCARDED, LOCK, MEMBER, MIRROR_NOTE, OWN, RECEIVED, ROLLED_BACK, UNFINISHED_IMPORT,
    UNFINISHED_ROLLBACK, UNFINISHED_TAKEOVER,
};
use crate::disk::paths::{
    is_there, move_directory, remove_durably, remove_if_there, rename_to_numbered, replace,
};
use crate::disk::segments::segment_number;
use crate::disk::{DiskError, NoteKind, sync_directory, sync_parent};
use crate::os::system;
use etchd_sequencer::boot::Survey;
use etchd_sequencer::etcd::wal::SegmentName;

/// The space that etcd needs to start: one 64 MB WAL file, and the next one, which it preallocates.
const WAL_SPACE_BYTES: u64 = 128 << 20;
/// bbolt grows its file in steps of this size.
const DATABASE_SPACE_BYTES: u64 = 16 << 20;

/// Removes the files that a rollback has staged for etcd. They are outdated once etchd has run again.
pub(super) fn discard_staged(data_dir: &Path, wal_dir: Option<&Path>) -> io::Result<()> {
    let [snap, wal] = [snap_dir(data_dir), default_wal_dir(data_dir)];
    [&*snap, &*wal]
        .into_iter()
        .chain(wal_dir)
        .try_for_each(|parent| remove_durably(&parent.join(UNFINISHED_ROLLBACK)))
}

/// The contents of etcd's files.
pub struct EtcdFiles<'a> {
    /// The size of the database.
    pub database_bytes: u64,
    /// Writes the database.
    pub write_database: &'a mut dyn FnMut(&mut File) -> io::Result<()>,
    /// The name and contents of the Raft snapshot.
    pub snap: (String, Vec<u8>),
    /// The only WAL file.
    pub wal: Vec<u8>,
}

/// A data directory that no etchd server and no other rollback can open.
pub struct RollbackDirectory {
    layout: DataDirLayout,
    member: PathBuf,
    snap: PathBuf,
    wal: PathBuf,
    _lock: Option<File>,
}

impl RollbackDirectory {
    /// Locks a directory without changing it.
    ///
    /// # Errors
    /// Another process is converting or opening the directory.
    pub fn lock(layout: &DataDirLayout) -> Result<RollbackDirectory, DiskError> {
        let data_dir = &layout.data_dir;
        Ok(RollbackDirectory {
            _lock: lock_member(data_dir, LOCK_TIMEOUT)?,
            layout: layout.clone(),
            member: data_dir.join(MEMBER),
            snap: snap_dir(data_dir),
            wal: layout.etcd_wal_dir.clone(),
        })
    }

    /// The existing `rolled-back` directories, which keep the files that a rollback replaced.
    pub fn backups(&self) -> Vec<PathBuf> {
        [&self.member, &self.snap, &self.wal]
            .into_iter()
            .map(|parent| parent.join(ROLLED_BACK))
            .filter(|path| is_there(path))
            .collect()
    }

    /// Stages etcd's files, and moves etchd's data to `rolled-back`. [`RollbackDirectory::finish`] has to follow.
    ///
    /// # Errors
    /// Space is short or the disk has failed. etchd can still start, unless [`Survey::is_rolling_back`] is true.
    pub fn prepare(&self, found: &Survey, files: EtcdFiles<'_>) -> Result<(), DiskError> {
        self.clean_up()?;
        self.check_space(&files).map_err(DiskError::on("write etcd's files to", &self.layout.data_dir))?;
        let staged =
            self.stage(found, files).map_err(DiskError::on("write etcd's files to", &self.layout.data_dir));
        let done = staged.and_then(|()| move_to_rolled_back(&found.paths.home));
        if done.is_err() && !survey(&self.layout).is_rolling_back {
            ignore_failed_cleanup(discard_staged(&self.layout.data_dir, Some(&self.wal)));
        }
        done
    }

    /// Fails unless there is space for the files, and for etcd to start with them.
    fn check_space(&self, files: &EtcdFiles<'_>) -> io::Result<()> {
        let [snap, wal] = [&self.snap, &self.wal].map(|path| if path.is_dir() { path } else { &self.member });
        let for_snap = files.database_bytes + files.snap.1.len() as u64 + DATABASE_SPACE_BYTES;
        let mut for_wal = files.wal.len() as u64 + WAL_SPACE_BYTES;
        if snap.metadata()?.dev() == wal.metadata()?.dev() {
            for_wal += for_snap;
        }
        for (path, needed) in [(wal, for_wal), (snap, for_snap)] {
            let free = system::available_bytes(File::open(path)?.as_fd())?;
            if free < needed {
                let (needed, free) = (needed.div_ceil(1 << 20), free >> 20);
                let text = format!(
                    "the file system of {path:?} needs {needed} MiB of free space, but has {free} MiB"
                );
                return Err(io::Error::new(ErrorKind::StorageFull, text));
            }
        }
        Ok(())
    }

    /// Durably writes etcd's files to the staging directories, the database last. Before that, it renames earlier
    /// `rolled-back` directories, and makes sure that the placeholder `snap/db` stops etcd from starting.
    fn stage(&self, found: &Survey, files: EtcdFiles<'_>) -> io::Result<()> {
        // Next to an earlier backup, a partly staged database would look like a complete one.
        for earlier in self.backups() {
            rename_to_numbered(&earlier)?;
        }
        sync_directory(&found.paths.home)?;
        let owner = FileOwner::of(&found.paths.own)?;
        let [snap, wal] = [&self.snap, &self.wal].map(|parent| parent.join(UNFINISHED_ROLLBACK));
        [&self.snap, &self.wal, &snap, &wal].into_iter().try_for_each(|path| owner.create_directory(path))?;
        if !found.placeholder.is_present() {
            write_placeholder(&self.layout.data_dir, PlaceholderKind::Directory)?;
        }
        owner.create_file(&wal.join(SegmentName::FIRST.to_string()), |file| file.write_all(&files.wal))?;
        owner.create_file(&snap.join(&files.snap.0), |file| file.write_all(&files.snap.1))?;
        owner.create_file(&snap.join(DATABASE), files.write_database)
    }

    /// True if the WAL was staged in this WAL directory, as [`RollbackDirectory::finish`] requires.
    pub fn has_staged_wal(&self) -> bool {
        self.wal.join(UNFINISHED_ROLLBACK).is_dir()
    }

    /// Installs the staged files. This can be repeated as long as [`Survey::is_rolling_back`] is true.
    ///
    /// # Errors
    /// The disk has failed.
    pub fn finish(&self) -> Result<(), DiskError> {
        for home in home_candidates(&self.layout.data_dir) {
            move_to_rolled_back(&home)?;
            sync_directory(&home).map_err(DiskError::on("sync", &home))?;
        }
        self.install_wal().map_err(DiskError::on("install the WAL in", &self.wal))?;
        self.remove_markers().map_err(DiskError::on("clean up", &self.layout.data_dir))?;
        self.install_database().map_err(DiskError::on("install the database in", &self.snap))?;
        self.clean_up()
    }

    /// Removes the staging directories.
    ///
    /// # Errors
    /// The disk has failed.
    pub fn clean_up(&self) -> Result<(), DiskError> {
        discard_staged(&self.layout.data_dir, Some(&self.wal))
            .map_err(DiskError::on("clean up", &self.layout.data_dir))
    }

    /// Moves the old WAL files to the backup directory, and the staged WAL into their place. It can be repeated.
    fn install_wal(&self) -> io::Result<()> {
        let (staged, backup) = (self.wal.join(UNFINISHED_ROLLBACK), self.wal.join(ROLLED_BACK));
        // A separate directory has etchd's WAL, and etcd's from before the takeover.
        let is_old = |name: &str| {
            [LOCK, generation::FILE, etchd_consensus::wal::END_MARK_FILE].contains(&name)
                || segment_number(name).is_some()
                || name.ends_with(".wal")
        };
        if !names(&staged, |_| true)?.is_empty() && !names(&self.wal, is_old)?.is_empty() {
            FileOwner::of(&staged)?.create_directory(&backup)?;
            move_files(&self.wal, &backup, is_old)?;
        }
        move_files(&staged, &self.wal, |_| true)
    }

    /// Removes etchd's small state files, temporary directories and symlink from the data directory.
    fn remove_markers(&self) -> io::Result<()> {
        let mut paths = vec![self.member.join(MIRROR_NOTE), self.layout.data_dir.join(UNFINISHED_IMPORT)];
        for home in home_candidates(&self.layout.data_dir) {
            let directories = [RECEIVED, UNFINISHED_IMPORT, UNFINISHED_TAKEOVER, DISCARDED];
            paths.extend(directories.map(|name| home.join(name)));
            paths.extend(NoteKind::BESIDE_DATA.map(|kind| kind.file(&home).path().to_owned()));
        }
        paths.extend(Some(self.layout.data_dir.join(OWN)).filter(|link| is_legacy_etchd_symlink(link)));
        paths.iter().try_for_each(|path| remove_if_there(path))?;
        sync_directory(&self.member)?;
        sync_directory(&self.layout.data_dir)
    }

    /// Moves the Raft snapshot into place, and then replaces the placeholder with the database.
    fn install_database(&self) -> io::Result<()> {
        let staged = self.snap.join(UNFINISHED_ROLLBACK);
        move_files(&staged, &self.snap, |name| name != DATABASE)?;
        replace(&staged.join(DATABASE), &self.snap.join(DATABASE))
    }
}

/// Moves `etchd` to `rolled-back` inside `home`, where no server finds it, or finishes such a move.
fn move_to_rolled_back(home: &Path) -> Result<(), DiskError> {
    let own = home.join(OWN);
    move_directory(&own, &home.join(ROLLED_BACK)).map_err(DiskError::on("move", &own))
}

/// The server's user, group and directory mode. New files get them even if root runs the rollback.
struct FileOwner(Metadata);

impl FileOwner {
    /// Reads the owner and mode of a directory that the server has created.
    fn of(directory: &Path) -> io::Result<FileOwner> {
        directory.metadata().map(FileOwner)
    }

    /// Gives a file the server's group permissions and, if root has created it, the server's user and group.
    fn apply_to(&self, file: &File) -> io::Result<()> {
        let (wanted, found) = (&self.0, file.metadata()?);
        // Only root can change a file's owner.
        if found.uid() == 0 && (wanted.uid(), wanted.gid()) != (0, found.gid()) {
            fchown(file, Some(wanted.uid()), Some(wanted.gid()))?;
        }
        // The server may have access only through its group, as with Kubernetes' `fsGroup`.
        match wanted.mode() & !found.mode() & if found.is_dir() { 0o070 } else { 0o060 } {
            0 => Ok(()),
            missing => file.set_permissions(Permissions::from_mode(found.mode() | missing)),
        }
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        if !path.is_dir() {
            DirBuilder::new().mode(0o700).create(path)?;
            self.apply_to(
                &OpenOptions::new()
                    .read(true)
                    .custom_flags(libc::O_NOFOLLOW | libc::O_DIRECTORY)
                    .open(path)?,
            )?;
        }
        sync_parent(path)
    }

    fn create_file(&self, path: &Path, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        self.apply_to(&file)?;
        write(&mut file)?;
        file.sync_all()?;
        sync_parent(path)
    }
}

fn names(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    let names = entries.into_iter().filter_map(|entry| entry.file_name().into_string().ok());
    Ok(names.filter(|name| is_wanted(name)).collect())
}

/// Durably moves the wanted files. Syncs even if nothing is left to move, because an earlier run may have been
/// killed before its sync.
fn move_files(from: &Path, to: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<()> {
    names(from, is_wanted)?.iter().try_for_each(|name| fs::rename(from.join(name), to.join(name)))?;
    sync_directory(to)?;
    sync_directory(from)
}
