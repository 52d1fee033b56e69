//! The jobs that install a snapshot in a running member, on a file I/O thread.
//!
//! A snapshot whose database is not kept on disk is converted before Raft sees it, in place of the database's
//! fsync (decision 0033). Any other is converted after Raft has accepted it.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use super::received::{LockedFiles, begin_snapshot_import, check_records, unusable_snapshot};
use super::writer::{ImportWriter, SegmentPolicy, copy, write_beside};
use super::{ImportFailure, disk_failed, failed, steps};
use crate::recovery::{RecoveryDirectory, recover_error};
use etchd_platform::disk::{
    DataDirectory, JobThrottle, SnapshotArrival, SnapshotInstall, TransientDatabase, with_huge_pages_if_large,
};
use etchd_platform::os::clock::Clock;
use etchd_platform::os::{memory, system};
use etchd_sequencer::etcd::arriving::ArrivingDatabase;
use etchd_sequencer::etcd::import::{EtcdImport, ImportedState};
use etchd_sequencer::etcd::received::{InstallMark, SharedOutputs, accept_received, install_received};
use etchd_sequencer::etcd::source::EtcdSource;
use etchd_sequencer::node::memory_to_hold;
use etchd_state::checkpoint::{CorruptFile, RestoredState};
use etchd_stdx::append::AppendBuf;
use etchd_stdx::limits::import::WORKING_BYTES;

/// Installs snapshots in the data directory of a running member.
pub struct SnapshotInstaller {
    data: DataDirectory,
    outputs: SharedOutputs,
}

impl SnapshotInstaller {
    /// The new WAL writer and the new state are stored in `outputs`.
    pub fn new(data: &DataDirectory, outputs: SharedOutputs) -> SnapshotInstaller {
        SnapshotInstaller { data: data.share(), outputs }
    }

    /// The data directory's files, with writes rate-limited by `throttle`.
    fn files(&self, throttle: &JobThrottle) -> LockedFiles<'_> {
        LockedFiles { data: &self.data, throttle: throttle.clone() }
    }

    /// Converts the received etcd database to a checkpoint in the directory for received snapshots, freeing the
    /// database as it is read. Also returns the new state if it fits in memory beside the old state.
    fn convert_and_load(
        &self,
        database: TransientDatabase,
        mark: InstallMark,
        throttle: &JobThrottle,
    ) -> Result<Option<RestoredState>, ImportFailure> {
        let (bytes, mut before) = (database.bytes().len() as u64, memory::measure());
        before.used = before.used.saturating_sub(bytes);
        let keeps_images =
            matches!(database, TransientDatabase::Memory(_)) && !before.is_tight_for_start(bytes, 0);
        let pages = if keeps_images { DataDirectory::PAGES } else { system::PAGES };
        let import = begin_snapshot_import(database.bytes(), mark, pages)?;
        let (directory, data) = (self.data.received().directory(), self.files(throttle).open_converted()?);
        let writer = ImportWriter { data: &data, throttle: throttle.clone() };
        let release = |ranges: &_| database.release(ranges).map_err(failed("free disk space in", directory));
        let load = |import: EtcdImport<'_>, images: Vec<Arc<AppendBuf>>| {
            let (imported, records) = (import.finish(), images.iter().map(|image| image.len() as u64).sum());
            // The database is still in memory.
            let fits =
                keeps_images && !before.is_tight_for_start(bytes.max(records), imported.manifest.marks.keys);
            let loaded = fits.then(|| load_images(&imported, images));
            (imported, loaded)
        };
        // Nothing can be resumed without the database.
        let segments = if keeps_images { SegmentPolicy::Kept } else { SegmentPolicy::Dropped };
        let (imported, loaded) =
            with_huge_pages_if_large(bytes, || copy(import, directory, &writer, segments, release, load))?;
        drop(database);
        steps::write_checkpoint(&writer, &imported).map_err(disk_failed)?;
        loaded.transpose()
    }

    /// Converts a database to a checkpoint while it arrives, and returns the new state.
    fn convert_and_load_arriving(
        &self,
        mut database: ArrivingDatabase,
        arrivals: Receiver<SnapshotArrival>,
        throttle: &JobThrottle,
    ) -> Result<RestoredState, ImportFailure> {
        let (directory, data) = (self.data.received().directory(), self.files(throttle).open_converted()?);
        let writer = ImportWriter { data: &data, throttle: throttle.clone() };

        let (imported, state) = write_beside(&writer, SegmentPolicy::Kept, |mut queue| {
            let mark = loop {
                let parts = match arrivals.recv().map_err(unusable_snapshot)? {
                    SnapshotArrival::Parts(parts) => parts,
                    SnapshotArrival::End(mark) => break mark,
                };
                for part in parts {
                    let full = database.add(&part).map_err(unusable_snapshot)?;
                    full.into_iter().try_for_each(|segment| queue.push(segment, None))?;
                }
            };

            let (pages, records) = database.finish().map_err(unusable_snapshot)?;
            let source = EtcdSource::from_other_pages(&pages).map_err(unusable_snapshot)?;
            let mark = mark_of(&source, &mark).map_err(unusable_snapshot)?;
            let import = mark.import(source, DataDirectory::PAGES).and_then(|import| import.after(records));
            let mut import = import.map_err(unusable_snapshot)?;
            let images = queue.finish_with(&mut import, directory, |_| Ok(()))?;

            let imported = import.finish();
            load_images(&imported, images).map(|state| (imported, state))
        })?;
        steps::write_checkpoint(&writer, &imported).map_err(disk_failed)?;
        Ok(state)
    }

    /// True if converting the received database needs memory or disk space that the member's old state still uses.
    fn needs_old_space(&self) -> io::Result<bool> {
        let received = self.data.received();
        Ok(received.database().exists() && (!has_working_memory() || received.missing_bytes()? > 0))
    }
}

impl SnapshotInstall for SnapshotInstaller {
    /// Validates a received etcd database against `mark`, the text of its install marker. Its records are checked only
    /// if there is enough free memory.
    fn check(&self, database: &[u8], mark: &str) -> io::Result<()> {
        let mark = checked_mark(database, mark)?;
        // The old state may fill the memory until Raft has accepted the snapshot.
        if has_working_memory() {
            check_records(database, mark)?;
        }
        Ok(())
    }

    /// Converts a received etcd database to a checkpoint. Stores the new state in `outputs` if it fits in memory.
    fn convert(&self, database: TransientDatabase, mark: &str, throttle: &JobThrottle) -> io::Result<()> {
        let mark = checked_mark(database.bytes(), mark)?;
        let state = self.convert_and_load(database, mark, throttle)?;
        self.outputs.lock().state = state;
        Ok(())
    }

    fn convert_arriving(
        &self,
        database: ArrivingDatabase,
        arrivals: Receiver<SnapshotArrival>,
        throttle: &JobThrottle,
    ) -> io::Result<()> {
        let bytes = database.bytes();
        let state =
            with_huge_pages_if_large(bytes, || self.convert_and_load_arriving(database, arrivals, throttle))?;
        self.outputs.lock().state = Some(state);
        Ok(())
    }

    /// Frees the state that `convert` loaded, for a snapshot that will not be installed.
    fn discard(&self) {
        let state = self.outputs.lock().state.take();
        drop(state);
    }

    /// Commits to a snapshot that Raft has accepted: writes its install marker, and replaces the WAL. Stores the new
    /// WAL writer in `outputs`.
    fn accept(&self, mark: &str) -> io::Result<()> {
        let writer = accept_received(&self.files(&JobThrottle::default()), parse_mark(mark)?)?;
        self.outputs.lock().wal = Some(writer);
        Ok(())
    }

    /// Replaces the checkpoint, and loads the new state into `outputs`. `has_old_state` means that the old state is
    /// still in memory: if its memory or disk space is needed, this returns early and leaves `outputs` without a state.
    fn install(&self, has_old_state: bool, throttle: &JobThrottle) -> io::Result<()> {
        if has_old_state && self.needs_old_space()? {
            return Ok(());
        }
        install_received(&self.files(throttle))?;
        if self.outputs.lock().state.is_none() {
            // The loading threads cannot use what the allocator has kept for others.
            system::return_freed_memory();
            let fits = |records, keys| !has_old_state || memory_to_hold(records, keys) <= memory::available();
            let state = steps::load(&self.data, Clock.entropy_u64(), fits);
            let state =
                state.map_err(|error| io::Error::other(recover_error(error, &self.data).to_string()))?;
            self.outputs.lock().state = state;
        }
        Ok(())
    }
}

impl From<ImportFailure> for io::Error {
    fn from(failure: ImportFailure) -> io::Error {
        io::Error::other(failure.what)
    }
}

/// True if the working memory of a conversion (`WORKING_BYTES`) still fits under the hard limit.
fn has_working_memory() -> bool {
    let memory = memory::measure();
    memory.used.saturating_add(WORKING_BYTES) <= memory.hard_limit
}

/// Builds the state from its segments in memory.
fn load_images(
    imported: &ImportedState,
    images: Vec<Arc<AppendBuf>>,
) -> Result<RestoredState, ImportFailure> {
    steps::load_images::<DataDirectory>(imported, images, Clock.entropy_u64())
        .map_err(|CorruptFile { file, kind, .. }| ImportFailure::new(format!("{file}: {kind}"), ""))
}

fn parse_mark(mark: &str) -> io::Result<InstallMark> {
    InstallMark::parse(mark).ok_or_else(|| io::Error::other("its member list is invalid"))
}

/// Like [`mark_of`], for a whole database.
fn checked_mark(database: &[u8], mark: &str) -> io::Result<InstallMark> {
    mark_of(&EtcdSource::from_database(database).map_err(|error| io::Error::other(error.to_string()))?, mark)
}

/// Parses the text of a snapshot's install marker. Fails if the database is ahead of the marker's Raft index.
fn mark_of(source: &EtcdSource<'_>, mark: &str) -> io::Result<InstallMark> {
    let mark = parse_mark(mark)?;
    mark.check_position(source).map_err(io::Error::other)?;
    Ok(mark)
}
