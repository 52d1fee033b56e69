//! Replaces a member's files with a snapshot from a peer, at runtime or at startup.
//!
//! `received-snapshot`, beside `etchd`, goes through these stages:
//!
//! ```text
//! db                         the snapshot is arriving, or never arrived completely
//! db, ready                  Raft has accepted it; the WAL is being replaced
//! db, ready, etchd/data/     it is being converted
//! ready, etchd/data/         it is converted
//! ready                      it has replaced the member's etchd/data
//! ```
//!
//! A snapshot that is converted on arrival has `etchd/data` instead of `db` from the beginning.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use super::source::{self, OpenedSource};
use super::target::step_failed;
use super::writer::{ImportWriter, SegmentPolicy, copy};
use super::{ImportFailure, disk_failed, failed, steps};
use crate::start::StartError;
use etchd_consensus::wal;
use etchd_platform::datadir::{DataDirLayout, open, read_only};
use etchd_platform::disk::{DataDirectory, JobThrottle, NoteKind, ReceivedFiles, SyncPolicy, sync_directory};
use etchd_platform::os::clock::Clock;
use etchd_platform::os::system;
use etchd_sequencer::boot::Survey;
use etchd_sequencer::etcd::import::EtcdImport;
use etchd_sequencer::etcd::received::{InstallMark, StateReplacer, install_received};
use etchd_sequencer::etcd::source::EtcdSource;
use etchd_stdx::append::PageSource;
use etchd_stdx::limits::import::FREE_SPACE_BYTES;
use etchd_stdx::types::{LogIndex, Term};

/// How often and at what interval free space is polled after the old records were deleted.
const FREE_POLLS: u32 = 600;
const FREE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Finishes the install that the previous process left unfinished. With `may_repair`, a corrupt snapshot is left to
/// self-repair.
///
/// # Errors
/// The problem, with advice for the operator.
pub(super) fn finish_snapshot_install(
    layout: &DataDirLayout,
    survey: &Survey,
    syncs: SyncPolicy,
    may_repair: bool,
) -> Result<(), StartError> {
    let received = read_only(survey).received().clone();
    received.recover_interrupted_swap().map_err(failed("resume the install in", received.directory()))?;

    let (data, _) = open(layout, syncs)?;
    let finished = install_received(&LockedFiles { data: &data, throttle: JobThrottle::default() });
    match finished {
        // The marker stays, so that recovery detects the failed install.
        Err(ImportFailure { what, is_corrupt_snapshot: true, .. }) if may_repair => {
            tracing::error!(error = what, "cannot finish the install of a snapshot");
            Ok(())
        }
        finished => Ok(finished?),
    }
}

/// Opens an accepted snapshot as its install would, but writes nothing.
///
/// # Errors
/// Why the install would fail.
pub(crate) fn rehearse_install(received: &ReceivedFiles) -> Result<(), ImportFailure> {
    read_mark(received)?.map_or(Ok(()), |mark| with_import(received, mark, |_| Ok(())))
}

/// Reads the marker file that says Raft has accepted a received snapshot. `None` if there is no such file.
fn read_mark(received: &ReceivedFiles) -> Result<Option<InstallMark>, ImportFailure> {
    let directory = received.directory();
    let Some(text) = received.mark().map_err(failed("read", directory))? else { return Ok(None) };
    let unreadable =
        || ImportFailure::corrupt_snapshot(format!("{}: cannot parse the marker file", directory.display()));
    InstallMark::parse(&text).ok_or_else(unreadable).map(Some)
}

/// Begins to convert a received etcd database to an etchd checkpoint. `pages` allocates the converted records.
pub(super) fn begin_snapshot_import(
    database: &[u8],
    mark: InstallMark,
    pages: PageSource,
) -> Result<EtcdImport<'_>, ImportFailure> {
    mark.import(EtcdSource::from_database(database).map_err(unusable_snapshot)?, pages)
        .map_err(unusable_snapshot)
}

/// Validates a received database by converting all its records and discarding the result.
pub(super) fn check_records(database: &[u8], mark: InstallMark) -> Result<(), ImportFailure> {
    let mut import = begin_snapshot_import(database, mark, system::PAGES)?;
    while import.next_segment().map_err(unusable_snapshot)?.is_some() {}
    Ok(())
}

pub(super) fn unusable_snapshot(error: impl std::fmt::Display) -> ImportFailure {
    ImportFailure::corrupt_snapshot(format!("the snapshot received from a peer is unusable: {error}"))
}

/// Opens the received database for import, and calls `convert` with it. Does nothing if the database was deleted.
fn with_import(
    received: &ReceivedFiles,
    mark: InstallMark,
    convert: impl FnOnce(EtcdImport<'_>) -> Result<(), ImportFailure>,
) -> Result<(), ImportFailure> {
    let path = received.database();
    if !path.try_exists().map_err(failed("read", &path))? {
        return Ok(());
    }
    let OpenedSource::Database(database) = source::open(&path, None)? else { unreachable!("it is a file") };
    convert(begin_snapshot_import(&database, mark, system::PAGES)?)
}

/// The files of a member whose data directory is locked.
pub(super) struct LockedFiles<'a> {
    pub(super) data: &'a DataDirectory,
    pub(super) throttle: JobThrottle,
}

impl LockedFiles<'_> {
    /// The directory for snapshots received from peers.
    fn received(&self) -> &ReceivedFiles {
        self.data.received()
    }

    /// Opens the directory of the converted checkpoint, and creates it if necessary.
    pub(super) fn open_converted(&self) -> Result<DataDirectory, ImportFailure> {
        DataDirectory::create(self.received().directory(), None, SyncPolicy::On).map_err(disk_failed)
    }

    /// Deletes the records of the old state if the conversion needs their disk space. It then waits up to a minute
    /// for that space to become free.
    fn make_space(&self) -> Result<(), ImportFailure> {
        let missing =
            || self.received().missing_bytes().map_err(failed("measure", self.received().directory()));
        if missing()? == 0 || self.received().reclaimable_bytes(&self.data.evidence()) == 0 {
            return Ok(());
        }
        tracing::warn!(
            "deleting this member's outdated data to make room for the snapshot received from a peer"
        );
        steps::remove_records(self.data).map_err(disk_failed)?;
        for path in self.data.evidence().intact_records() {
            fs::remove_file(&path).map_err(failed("remove", &path))?;
        }
        // The files may still be mapped for a moment, and some file systems free blocks in the background.
        let old = self.data.files().path();
        for _ in 0..FREE_POLLS {
            sync_directory(old).map_err(failed("sync", old))?;
            // The new WAL may have taken some of the space that is reserved for it.
            if missing()? <= FREE_SPACE_BYTES / 2 {
                break;
            }
            sleep(FREE_POLL_INTERVAL);
        }
        Ok(())
    }
}

impl StateReplacer for LockedFiles<'_> {
    type Error = ImportFailure;

    /// Reads the marker file that says Raft has accepted a received snapshot, if there is one.
    fn mark(&self) -> Result<Option<InstallMark>, ImportFailure> {
        read_mark(self.received())
    }

    /// Writes the marker file, which commits the member to installing the snapshot.
    fn write_mark(&self, mark: &InstallMark) -> Result<(), ImportFailure> {
        let received = self.received();
        received.set_mark(&mark.to_string()).map_err(failed("write the marker file in", received.directory()))
    }

    /// Makes the marker file's directory entry durable.
    fn sync_mark(&self) -> Result<(), ImportFailure> {
        sync_directory(self.received().directory()).map_err(failed("sync", self.received().directory()))
    }

    /// Replaces the WAL by an empty one that follows the snapshot at `position`.
    fn reset_wal(
        &self,
        mark: &InstallMark,
        position: (Term, LogIndex),
    ) -> Result<wal::WalWriter, ImportFailure> {
        steps::reset_log(wal::WalConfig::standard(), self.data, mark, position, Clock.entropy_u64())
            .map_err(disk_failed)
    }

    /// Converts the received etcd database to a checkpoint, resuming an interrupted conversion, and then deletes the
    /// database. May first delete the member's old records to free disk space.
    fn convert(&self, mark: &InstallMark) -> Result<(), ImportFailure> {
        let path = self.received().database();
        with_import(self.received(), mark.clone(), |mut import| {
            let data = self.open_converted()?;
            steps::resume(&mut import, &data, true).map_err(step_failed(&path))?;
            self.make_space()?;
            let writer = ImportWriter { data: &data, throttle: self.throttle.clone() };
            let imported =
                copy(import, &path, &writer, SegmentPolicy::Resumable, |_| Ok(()), |it, _| it.finish())?;
            steps::write_checkpoint(&writer, &imported).map_err(disk_failed)
        })?;
        self.received().discard_database().map_err(failed("remove", &path))
    }

    /// The term and index of the converted checkpoint, or `None` if it has no manifest.
    fn converted(&self) -> Result<Option<(Term, LogIndex)>, ImportFailure> {
        steps::position(&self.open_converted()?).map_err(step_failed(self.received().directory()))
    }

    /// Moves the converted checkpoint into the place of the member's own, and records whether its member list is
    /// reliable.
    fn replace_checkpoint(&self, mark: &InstallMark) -> Result<(), ImportFailure> {
        // Without the Raft message, the members come from the database, where etcd 3.5 can list voters as
        // learners.
        let noted = match mark.message {
            Some(_) => self.data.update_note(NoteKind::CheckedMembers, ""),
            None => self.data.remove_note(NoteKind::CheckedMembers),
        };
        noted.map_err(disk_failed)?;

        let replaced = self.received().replace_checkpoints(steps::MANIFEST);
        replaced.map_err(failed("replace", self.data.files().path()))?;
        tracing::info!(index = mark.position().map(|(_, index)| index.0), "installed a snapshot from a peer");
        Ok(())
    }

    /// Removes the marker file, which ends the install.
    fn unmark(&self) -> Result<(), ImportFailure> {
        self.received().unmark().map_err(failed("remove the marker file in", self.received().directory()))
    }

    /// Deletes what is left of the received snapshot.
    fn clear(&self) -> Result<(), ImportFailure> {
        self.received().clear().map_err(failed("remove", self.received().directory()))
    }
}
