//! The new data directory, which is built in a staging directory next to its final location.
//!
//! ```text
//! unfinished-import/source         identifies the state of the source
//! unfinished-import/etchd/data/    record segments, and a manifest that lists the durable ones
//! etchd/                           the complete data, after it was renamed into place
//! ```
//!
//! A killed import leaves the first two, and the next import of the same source resumes after the segments in the
//! manifest. These paths are relative to `datadir::home`, or for a takeover to `unfinished-takeover` below it.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use super::steps::{self, StepError};
use super::writer::{ImportWriter, SegmentPolicy, copy};
use super::{ImportFailure, disk_failed, failed, rejected};
use etchd_consensus::wal;
use etchd_platform::datadir::{DataDirLayout, is_legacy_etchd_symlink, survey, use_current_wal_names};
use etchd_platform::disk::{
    DataDirectory, DiskError, IMPORT_SOURCE, IMPORTED, MEMBER, NoteKind, OWN, SyncPolicy, UNFINISHED_IMPORT,
    UNFINISHED_TAKEOVER, create_directory, is_inside, is_there, move_directory, sync_directory, sync_parent,
};
use etchd_platform::os::clock::Clock;
use etchd_platform::os::system;
use etchd_sequencer::boot::{Conflict, DataDirState, Survey, classify};
use etchd_sequencer::etcd::import::{EtcdImport, ImportedState};
use etchd_stdx::limits::import::FREE_SPACE_BYTES;

/// A directory that may become a data directory.
pub(super) struct ImportTarget {
    /// The directory to show in messages.
    shown: PathBuf,
    /// The directory that gets the complete data.
    path: PathBuf,
    /// The staging directory, from which the data is moved when it is complete.
    unfinished: PathBuf,
    /// The WAL directory, if it is separate.
    wal_dir: Option<PathBuf>,
    /// True if that directory already has a WAL of etchd.
    has_wal: bool,
    /// `path` and its ancestors, as far as they did not exist before, innermost first.
    missing: Vec<PathBuf>,
}

/// The source of the import.
#[derive(Clone, Copy)]
pub(super) struct ImportOrigin<'a> {
    pub path: &'a Path,
    /// Identifies the source's state, because two states must not be mixed.
    pub state: &'a str,
    /// Size of the source's database in bytes.
    pub bytes: u64,
}

impl ImportTarget {
    /// A target that receives the data in `path`, inside the surveyed directory. Nothing is created yet.
    pub(super) fn new(Survey { paths, wal, .. }: &Survey, path: PathBuf) -> ImportTarget {
        let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !is_there(path);
        let missing = path.ancestors().take_while(is_missing).map(Path::to_owned).collect();
        ImportTarget {
            shown: paths.data_dir.clone(),
            unfinished: path.join(UNFINISHED_IMPORT),
            path,
            wal_dir: paths.has_separate_wal.then(|| paths.wal.clone()),
            has_wal: wal.has_segments || wal.has_repair_marker,
            missing,
        }
    }

    /// Returns the target for `etchd import`. Fails if the directory is already in use.
    pub(crate) fn prepare(layout: &DataDirLayout) -> Result<ImportTarget, ImportFailure> {
        let not_empty = |content: &Path| {
            let what =
                format!("{} is not empty: it contains {}", layout.data_dir.display(), content.display());
            ImportFailure::new(what, "Choose another --data-dir, or empty this directory.")
        };
        if let Some(found) = used_entry(&layout.data_dir, layout.wal_dir.as_deref())? {
            return Err(not_empty(&found));
        }

        // A WAL may be that of the import which this one resumes, so `fill` decides about it.
        let survey = survey(layout);
        match classify(&survey) {
            Ok(DataDirState::Empty)
            | Err(Conflict::UnfinishedImport(_) | Conflict::WalWithoutData { .. }) => {
                Ok(ImportTarget::new(&survey, survey.paths.home.clone()))
            }
            Ok(_) => Err(not_empty(survey.etcd.files.first().unwrap_or(&survey.paths.member))),
            Err(conflict) => Err(conflict.into()),
        }
    }

    /// Returns the target for an import into the directory of the source itself.
    pub(crate) fn in_place(survey: &Survey) -> ImportTarget {
        ImportTarget::new(survey, survey.paths.home.join(UNFINISHED_TAKEOVER))
    }

    /// The state of the source that an earlier import has begun to copy here.
    fn earlier_source(&self) -> Option<String> {
        fs::read_to_string(self.unfinished.join(IMPORT_SOURCE)).ok()
    }

    /// Imports into the staging directory, renames the data into place, and returns a description of what was done.
    /// After a failure, it removes what it has created.
    pub(crate) fn fill(
        &self,
        import: EtcdImport<'_>,
        origin: ImportOrigin<'_>,
    ) -> Result<String, ImportFailure> {
        if let Some(wal_dir) = self.wal_dir.as_ref()
            && self.has_wal
            && self.earlier_source().is_none()
        {
            let what = format!("{} contains the WAL of another etchd data directory", wal_dir.display());
            return Err(ImportFailure::new(
                what,
                "Move its WAL files elsewhere, or choose another --wal-dir",
            ));
        }
        create_directory(&self.path).map_err(failed("create", &self.path))?;
        // Another import may be running there. Its files are not touched.
        let data = DataDirectory::create(&self.unfinished, self.wal_dir.as_deref(), SyncPolicy::On)
            .map_err(disk_failed)?;
        let filled = self.fill_locked(import, origin, &data);
        if filled.is_err() && !self.path.join(OWN).exists() {
            // Only the first error is reported. The next import removes what can't be removed now.
            drop(steps::remove_log(&data));
            drop(fs::remove_dir_all(&self.unfinished));
            self.missing.iter().for_each(|directory| drop(fs::remove_dir(directory)));
        }
        filled
    }

    /// Writes the records, the WAL, the checkpoint and the marker files to `data`, the locked staging directory, and
    /// renames the data into place. Returns a description of the result.
    fn fill_locked(
        &self,
        import: EtcdImport<'_>,
        origin: ImportOrigin<'_>,
        data: &DataDirectory,
    ) -> Result<String, ImportFailure> {
        let is_restore = import.is_restore();
        let imported = self.copy(import, origin, data)?;
        if is_restore {
            data.write_note(NoteKind::Restored, "").map_err(disk_failed)?;
        }
        let filled = steps::create_log(wal::WalConfig::standard(), &imported, data, Clock.entropy_u64());
        let filled = filled.map_err(disk_failed)?;
        steps::write_checkpoint(&ImportWriter::unthrottled(data), &imported).map_err(disk_failed)?;
        if self.wal_dir.is_some() {
            data.record_wal_path(NoteKind::ImportedWalPath).map_err(disk_failed)?;
        }
        data.write_note(NoteKind::CheckedMembers, "").map_err(disk_failed)?;
        use_current_wal_names(&self.unfinished.join(OWN), self.wal_dir.as_deref()).map_err(disk_failed)?;
        self.rename_into_place()?;
        Ok(format!("{} is {filled}", self.shown.display()))
    }

    /// Copies all records, except for those that an earlier import of the same source has written. Fails first if
    /// the disk lacks the space.
    fn copy(
        &self,
        mut import: EtcdImport<'_>,
        origin: ImportOrigin<'_>,
        data: &DataDirectory,
    ) -> Result<ImportedState, ImportFailure> {
        let kept = self.resume(&mut import, origin, data)?;
        self.check_space(origin.bytes.saturating_sub(kept) + FREE_SPACE_BYTES)?;
        copy(
            import,
            origin.path,
            &ImportWriter::unthrottled(data),
            SegmentPolicy::Resumable,
            |_| Ok(()),
            |it, _| it.finish(),
        )
    }

    /// Resumes an earlier import of the same source, or restarts. Returns the bytes that are already written.
    fn resume(
        &self,
        import: &mut EtcdImport<'_>,
        origin: ImportOrigin<'_>,
        data: &DataDirectory,
    ) -> Result<u64, ImportFailure> {
        let mark = self.unfinished.join(IMPORT_SOURCE);
        let began = self.earlier_source();
        let is_same = began.as_deref() == Some(origin.state);
        // This is logged before the files of the other state are removed, which may take a while.
        let begins_again = || tracing::info!(target: etchd_platform::log::ROUTINE, "importing from scratch: no partial import matches the current state of the source");
        if began.is_some() && !is_same {
            begins_again();
        }
        let written = steps::resume(import, data, is_same).map_err(step_failed(origin.path))?;
        if let Some(bytes) = written {
            let (revision, mib) = (import.manifest().marks.revision, bytes >> 20);
            tracing::info!(revision, mib, "continuing the import from the data already written");
            return Ok(bytes);
        }
        if is_same {
            begins_again();
        }
        // Write the fingerprint only once the removal of another source's files is durable.
        let begin = || -> io::Result<()> {
            data.files().sync_names()?;
            fs::write(&mark, origin.state)?;
            File::open(&mark)?.sync_all()?;
            sync_directory(&self.unfinished)
        };
        begin().map_err(failed("write", &mark))?;
        Ok(0)
    }

    /// Checks whether there is space for this many more bytes.
    fn check_space(&self, needed: u64) -> Result<(), ImportFailure> {
        let available =
            File::open(&self.path).and_then(|directory| system::available_bytes(directory.as_fd()));
        let available = available.map_err(failed("measure", &self.path))?;
        if available >= needed {
            return Ok(());
        }
        let what = format!(
            "importing the etcd data in {} needs {} MiB of free space, but only {} MiB is available",
            self.shown.display(),
            needed >> 20,
            available >> 20
        );
        Err(ImportFailure::new(what, "Free up disk space; nothing was changed"))
    }

    /// Renames the data into place. The file that identifies the source stays, because the source may be moved
    /// only after this.
    fn rename_into_place(&self) -> Result<(), ImportFailure> {
        let (made, name) = (self.unfinished.join(OWN), self.path.join(OWN));
        if is_legacy_etchd_symlink(&name) {
            fs::remove_file(&name).map_err(failed("remove", &name))?;
        }
        move_directory(&made, &name).map_err(failed("name", &name))?;
        sync_directory(&self.path).map_err(failed("sync", &self.path))?;
        sync_parent(&self.path).map_err(failed("sync the parent directory of", &self.path))
    }

    /// Removes the staging directory.
    pub(crate) fn clear(&self) -> Result<(), ImportFailure> {
        fs::remove_dir_all(&self.unfinished).map_err(failed("remove", &self.unfinished))
    }
}

/// Returns a file or directory whose presence means that `directory` is in use. Ignores leftovers of an earlier import
/// or a deleted `member`, `lost+found`, the WAL directory, and the links and mount points of etcd's layout.
fn used_entry(directory: &Path, wal_dir: Option<&Path>) -> Result<Option<PathBuf>, ImportFailure> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(failed("list", directory))?,
    };
    for entry in entries.flatten() {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        let is_ignored = [UNFINISHED_IMPORT, "lost+found"].contains(&&*name)
            || name.split('.').next() == Some(IMPORTED)
            || is_legacy_etchd_symlink(&path)
            || wal_dir.is_some_and(|wal_dir| is_inside(&path, wal_dir) && is_inside(wal_dir, &path));
        if is_ignored {
            continue;
        }
        let is_of_layout = [MEMBER, "snap", "wal"].contains(&&*name) && path.is_dir();
        if let Some(found) = if is_of_layout { used_entry(&path, wal_dir)? } else { Some(path) } {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Returns a closure that converts the error of an import step. `path` names the source in the message.
pub(super) fn step_failed(path: &Path) -> impl FnOnce(StepError<DiskError>) -> ImportFailure {
    let path = path.to_owned();
    move |error| match error {
        StepError::Store(error) => disk_failed(error),
        StepError::Source(error) => rejected(&path)(error),
        StepError::Corrupt(name) => {
            ImportFailure::corrupt_snapshot(format!("{}: {name} is corrupt", path.display()))
        }
    }
}
