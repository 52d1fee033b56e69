//! The snapshot that another member sends, on the disk of a machine: it is stored there, and then
//! installed by the running member or by its next start.
//!
//! The server's own code determines the steps and their order (`sequencer::etcd::received`,
//! `member::import::steps`). Here the steps are carried out on the simulated disk, and the power may fail between
//! any two of them.

use std::cell::RefCell;
use std::sync::Arc;

use super::machine::SimMachine;
use super::start::{NotStarted, SimDataDirectory, wal_config};
use super::{MILLI, ProcessDeath, RunPhase, SECOND, World};
use crate::history::SimTime;
use crate::injected_bug::InjectedBug;
use etchd_consensus::cluster::Member;
use etchd_consensus::wal;
use etchd_member::import::steps::{self, CheckpointFiles, ImportStore, StepError};
use etchd_member::recovery::{RecoverError, RecoveryDirectory};
use etchd_sequencer::etcd::arriving::ArrivingDatabase;
use etchd_sequencer::etcd::import::{EtcdImport, ImportedState};
use etchd_sequencer::etcd::received::{self, InstallMark, StateReplacer};
use etchd_sequencer::etcd::source::EtcdSource;
use etchd_stdx::append::AppendBuf;
use etchd_stdx::simulated_disk::{DiskError, DiskFaults};
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::files::{FileContent, FileJob, FileName, JobToken, ReceiveJob, SyncBatch, WAL_EXTENSION};

/// The directory of the member's own data, which a snapshot may replace.
pub(super) const OWN: &str = "";
/// The prefixes of the file names in the server's directories.
pub(super) const RECEIVED: &str = "received-snapshot/";
const DATABASE: &str = "received-snapshot/db";
const MARK: &str = "received-snapshot/ready";
pub(super) const CONVERTED: &str = "received-snapshot/etchd/";
/// The parts in which a database is converted. Most end inside a page.
const ARRIVING_BYTES: usize = 3_001;

impl World {
    /// Carries out one step of storing the snapshot that another member sends. A step that fails discards the
    /// snapshot.
    pub(super) fn store_received_snapshot(
        &mut self,
        member: usize,
        job: ReceiveJob,
    ) -> Result<(), DiskError> {
        if self.phase == RunPhase::Faults && self.plan.has_deaths() && self.prng.chance(1, 10) {
            self.fail_coming_sync(member, &job);
        }
        let machine = &mut self.machines[member];
        let done = match job {
            ReceiveJob::Begin { .. } => {
                let fits_in_memory = self.plan.limits.is_none() && self.prng.chance(1, 2);
                machine.begin_snapshot(fits_in_memory)
            }
            ReceiveJob::Add(parts) => machine.add_to_snapshot(&parts.concat()),
            ReceiveJob::Finish(mark) => self.finish_snapshot(member, &mark),
            ReceiveJob::Discard => machine.discard_snapshot(),
            ReceiveJob::Accept(_) | ReceiveJob::Install { .. } => {
                unreachable!("they have steps of their own")
            }
        };
        done.inspect_err(|_| _ = self.machines[member].discard_snapshot())
    }

    /// The extra time that a job takes if it installs a snapshot. Some installs outlast an election.
    pub(super) fn install_time(&mut self, job: &FileJob) -> SimTime {
        let is_install = matches!(job, FileJob::Receive(ReceiveJob::Install { .. }));
        let most = (self.truth.calm.saturating_sub(self.now) / 2).min(6 * SECOND);
        if is_install && self.phase == RunPhase::Faults && self.prng.chance(1, 2) {
            self.prng.below(most + MILLI)
        } else {
            0
        }
    }

    /// Makes one of the next three syncs fail, if the job finishes or installs a snapshot. Random disk faults
    /// would rarely hit these few syncs.
    fn fail_coming_sync(&mut self, member: usize, job: &ReceiveJob) {
        if matches!(job, ReceiveJob::Finish(_) | ReceiveJob::Accept(_) | ReceiveJob::Install { .. }) {
            let disk = &mut self.machines[member].disk;
            let fail_sync = Some(disk.counts().1 + 1 + self.prng.below(3));
            disk.set_faults(DiskFaults { fail_sync, ..DiskFaults::default() });
        }
    }

    /// Makes a completely received snapshot durable. If it was received into memory, converts it to a checkpoint and
    /// loads it instead. `mark` is the text of its `InstallMark`. Fails with `NoSpace` if the state is too large for
    /// the member's memory.
    fn finish_snapshot(&mut self, member: usize, mark: &str) -> Result<(), DiskError> {
        if self.is_received_snapshot_too_large(member) {
            return Err(DiskError::NoSpace);
        }
        let machine = &mut self.machines[member];
        let Some(database) = machine.snapshot_in_memory.take() else {
            machine.disk.sync(DATABASE)?;
            return machine.disk.sync_directory();
        };
        let mark = InstallMark::parse(mark).expect("it was just written");
        let skips_syncs = self.injected_bug == Some(InjectedBug::M67);
        let files = ConvertedSnapshot { machine: RefCell::new(machine), skips_syncs };
        let converted = match ArrivingDatabase::announced_by(database.iter(), SimDataDirectory::PAGES) {
            Some(arriving) => convert_in_parts(arriving, &database, mark, self.injected_bug, &files),
            None => begin_import(&database, mark, self.injected_bug)
                .and_then(|it| write_imported_segments(it, &files, usize::MAX)),
        };
        let (imported, images) = converted.map_err(|error| match error {
            NotStarted::Disk | NotStarted::Flags => DiskError::Io,
            NotStarted::Rejected(why) => panic!("a peer has sent an invalid snapshot: {why}"),
        })?;
        steps::write_checkpoint(&files, &imported)?;
        let loaded = steps::load_images::<SimDataDirectory<'_>>(&imported, images, self.prng.next_u64());
        self.machines[member].outputs.lock().state = Some(loaded.expect("it was just converted"));
        self.counts.restored_from_memory += 1;
        Ok(())
    }

    /// True if a member has received a state that is too large for it to start with, and rejects it.
    fn is_received_snapshot_too_large(&self, member: usize) -> bool {
        let (Some(memory), Ok(database)) =
            (self.memory_use_under_limit(member, None), self.machines[member].disk.read(DATABASE))
        else {
            return false;
        };
        EtcdSource::from_database(database).is_ok_and(|source| {
            source
                .memory_if_tight(database.len() as u64, memory)
                .and_then(|data| memory.excess_with(data))
                .is_some()
        })
    }
}

impl SimMachine {
    /// Discards any earlier snapshot, and starts a new one in memory or in a file.
    fn begin_snapshot(&mut self, fits_in_memory: bool) -> Result<(), DiskError> {
        self.discard_snapshot()?;
        self.snapshot_in_memory = fits_in_memory.then(Vec::new);
        if fits_in_memory { Ok(()) } else { self.disk.create(DATABASE, 0) }
    }

    fn add_to_snapshot(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        if let Some(database) = &mut self.snapshot_in_memory {
            database.extend_from_slice(bytes);
            return Ok(());
        }
        let end = self.disk.read(DATABASE)?.len() as u64;
        let written = self.disk.write(DATABASE, end, bytes)?;
        if written == bytes.len() { Ok(()) } else { Err(DiskError::Io) }
    }

    fn discard_snapshot(&mut self) -> Result<(), DiskError> {
        assert!(!self.has_install_mark(), "a marked snapshot is the member's state");
        (self.snapshot_in_memory, self.outputs.lock().state) = (None, None);
        self.remove_dir(CONVERTED)?;
        self.remove_dir(RECEIVED)
    }

    /// Durably writes the marker file that makes the next start install the received snapshot.
    fn mark_snapshot(&mut self, text: &str) -> Result<(), DiskError> {
        self.replace_file(MARK, Some(text.as_bytes()))
    }

    fn remove_dir(&mut self, directory: &str) -> Result<(), DiskError> {
        let names: Vec<String> =
            self.disk.names_in(directory).map(|name| format!("{directory}{name}")).collect();
        names.iter().try_for_each(|name| self.disk.remove(name))
    }

    /// True if the marker file exists that makes the next start install the received snapshot.
    pub(super) fn has_install_mark(&self) -> bool {
        self.disk.read(MARK).is_ok()
    }
}

fn rejected(error: impl ToString) -> NotStarted {
    NotStarted::Rejected(error.to_string())
}

/// Converts a database as a server does while it arrives, and writes its segments to `files`.
fn convert_in_parts(
    mut arriving: ArrivingDatabase,
    database: &[u8],
    mark: InstallMark,
    bug: Option<InjectedBug>,
    files: &impl CheckpointFiles<Error = DiskError>,
) -> Result<(ImportedState, Vec<Arc<AppendBuf>>), NotStarted> {
    let mut images = Vec::new();
    for part in database.chunks(ARRIVING_BYTES) {
        let full = arriving.add(part).map_err(rejected)?;
        images.extend(full.iter().map(|segment| Arc::clone(&segment.image)));
        steps::write_segments(files, full.into_iter().map(|it| (it, None)), usize::MAX, FileContent::Image)?;
    }

    let (pages, records) = arriving.finish().map_err(rejected)?;
    let import = import_outdated(EtcdSource::from_other_pages(&pages).map_err(rejected)?, mark, bug)?;
    let (imported, last) =
        write_imported_segments(import.after(records).map_err(rejected)?, files, usize::MAX)?;
    Ok((imported, [images, last].concat()))
}

/// Starts converting a received etcd database to etchd's format.
fn begin_import(
    database: &[u8],
    mark: InstallMark,
    bug: Option<InjectedBug>,
) -> Result<EtcdImport<'_>, NotStarted> {
    import_outdated(EtcdSource::from_database(database).map_err(rejected)?, mark, bug)
}

/// Starts an import. First replaces the last member by an outdated record, to test that the import takes the members
/// from `mark` instead.
fn import_outdated(
    mut source: EtcdSource<'_>,
    mut mark: InstallMark,
    bug: Option<InjectedBug>,
) -> Result<EtcdImport<'_>, NotStarted> {
    // The database of etcd 3.5 has a member as it was added, perhaps as a learner.
    if let Some(member) = source.tables.membership.members.last_mut() {
        *member = Member {
            id: member.id,
            peer_urls: member.peer_urls.clone(),
            is_learner: true,
            ..Member::default()
        };
    }
    mark.message.take_if(|_| bug == Some(InjectedBug::M45));
    Ok(mark.import(source, SimDataDirectory::PAGES).map_err(StepError::Source)?)
}

/// Converts the rest of `import` into record segments, and writes them to `files`. Returns the imported state, and the
/// segments' contents in memory.
fn write_imported_segments(
    mut import: EtcdImport<'_>,
    files: &impl CheckpointFiles<Error = DiskError>,
    step_bytes: usize,
) -> Result<(ImportedState, Vec<Arc<AppendBuf>>), NotStarted> {
    let (mut segments, mut images) = (Vec::new(), Vec::new());
    while let Some(segment) = import.next_segment().map_err(StepError::Source)? {
        images.push(Arc::clone(&segment.image));
        segments.push((segment, Some(import.manifest())));
    }
    steps::write_segments(files, segments, step_bytes, FileContent::Image)?;
    Ok((import.finish(), images))
}

/// The checkpoint of a snapshot that was received into memory.
struct ConvertedSnapshot<'a> {
    machine: RefCell<&'a mut SimMachine>,
    skips_syncs: bool,
}

impl CheckpointFiles for ConvertedSnapshot<'_> {
    type Error = DiskError;

    /// Writes the files to the conversion's directory, and fsyncs each unless `skips_syncs`.
    fn write(&self, files: SyncBatch) -> Result<(), DiskError> {
        let mut machine = self.machine.borrow_mut();
        let paths = machine.write_batch(CONVERTED, files)?;
        paths.iter().filter(|_| !self.skips_syncs).try_for_each(|path| machine.disk.sync(path))
    }

    fn rename(&self, source: FileName, target: FileName) -> Result<(), DiskError> {
        self.machine
            .borrow_mut()
            .disk
            .rename(&format!("{CONVERTED}{source}"), &format!("{CONVERTED}{target}"))
    }

    /// Fsyncs the directory, so that file creations and renames are durable.
    fn sync_names(&self) -> Result<(), DiskError> {
        self.machine.borrow_mut().disk.sync_directory()
    }
}

/// Finishes a snapshot install that the previous process left incomplete, if there is one. `own` is the member's data
/// directory. `salt` is random, and also decides whether the old records are deleted first.
pub(super) fn finish_pending_install(own: SimDataDirectory<'_>, salt: u64) -> Result<(), NotStarted> {
    received::install_received(&SimMemberFiles { own, salt, makes_space: salt.is_multiple_of(3) })
}

/// Carries out the running member's pending step of a snapshot install, if any. May inject a crash or an fsync failure
/// into it.
pub(super) fn run_install_job(shared: &RefCell<World>, member: usize) {
    let mut world = shared.borrow_mut();
    let Some((process, job)) = world.machines[member].install_job.take() else { return };
    if !world.machines[member].is_running_process(process) {
        return;
    }
    if world.phase == RunPhase::Faults && world.plan.has_deaths() && world.machines[member].dying.is_none() {
        let (death, steps) = (
            [ProcessDeath::Kill, ProcessDeath::PowerCut][world.prng.below(2) as usize],
            world.prng.below(24),
        );
        match world.prng.below(16) {
            0 | 1 => world.machines[member].fuse = Some((steps as u32, death)),
            2 => world.fail_coming_sync(member, &job),
            _ => {}
        }
    }
    let (salt, outputs) = (world.prng.next_u64(), world.machines[member].outputs.clone());
    let is_tight = world.plan.limits.is_some() || world.prng.chance(1, 2);
    if world.machines[member].verdict.equal > 0 && world.is_shadow(member) {
        world.violation(
            "C18",
            format!("member {member} keeps its verdict about data that a snapshot replaces"),
        );
    }
    drop(world);
    let own = SimDataDirectory { world: shared, member, directory: OWN };
    let files = |makes_space| SimMemberFiles { own, salt, makes_space };
    let is_loaded = outputs.lock().state.is_some();
    let done = match job {
        ReceiveJob::Accept(mark) => {
            let mark = InstallMark::parse(&mark).expect("it was just written");
            received::accept_received(&files(false), mark).map(|writer| outputs.lock().wal = Some(writer))
        }
        ReceiveJob::Install { .. } if is_loaded => received::install_received(&files(false)),
        // The old state may leave too little space for the conversion, or only for loading.
        ReceiveJob::Install { has_old_state: true } if is_tight && salt.is_multiple_of(2) => Ok(()),
        ReceiveJob::Install { has_old_state } => {
            received::install_received(&files(!has_old_state && salt.is_multiple_of(3))).and_then(|()| {
                outputs.lock().state = steps::load(&own, salt, |_, _| !(has_old_state && is_tight))?;
                Ok(())
            })
        }
        _ => unreachable!("the world carries it out"),
    };
    let world = &mut *shared.borrow_mut();
    if let Some(state) = &mut outputs.lock().state {
        state.store.set_segment_bytes(world.plan.record_segment_bytes);
    }
    if let Err(NotStarted::Rejected(what)) = &done {
        world.handle_rejected_data(member, what);
    }
    world.stop_if_snapshot_spreads_corruption();
    (world.machines[member].fuse, world.machines[member].installed_at) = (None, world.now);
    world.file_done(process, JobToken::Received, done.map_err(|_| DiskError::Io));
}

/// The files of a member.
struct SimMemberFiles<'a> {
    own: SimDataDirectory<'a>,
    salt: u64,
    /// True if a conversion deletes the old records first.
    makes_space: bool,
}

impl<'a> SimMemberFiles<'a> {
    /// The directory in which the received snapshot is converted to a checkpoint.
    fn converted_store(&self) -> SimDataDirectory<'a> {
        SimDataDirectory { directory: CONVERTED, ..self.own }
    }

    fn has_bug(&self, bug: InjectedBug) -> bool {
        self.own.world.borrow().injected_bug == Some(bug)
    }
}

impl From<RecoverError<DiskError>> for NotStarted {
    fn from(error: RecoverError<DiskError>) -> NotStarted {
        match error {
            RecoverError::Store(_) => NotStarted::Disk,
            rejected => NotStarted::Rejected(format!("{rejected:?}")),
        }
    }
}

impl From<DiskError> for NotStarted {
    fn from(_error: DiskError) -> NotStarted {
        NotStarted::Disk
    }
}

impl From<StepError<DiskError>> for NotStarted {
    fn from(error: StepError<DiskError>) -> NotStarted {
        match error {
            StepError::Store(error) => error.into(),
            StepError::Source(error) => NotStarted::Rejected(error.to_string()),
            StepError::Corrupt(name) => NotStarted::Rejected(format!("{name} is corrupt")),
        }
    }
}

impl StateReplacer for SimMemberFiles<'_> {
    type Error = NotStarted;

    /// Reads the marker file of a pending snapshot install. `None` if there is none.
    fn mark(&self) -> Result<Option<InstallMark>, NotStarted> {
        let text = self.own.step(|machine| match machine.disk.read(MARK) {
            Err(DiskError::NotFound) => Ok(None),
            text => text.map(|text| Some(String::from_utf8_lossy(text).into_owned())),
        })?;
        let unreadable = |text: &String| NotStarted::Rejected(format!("a mark says {text:?}"));
        text.map(|text| InstallMark::parse(&text).ok_or_else(|| unreadable(&text))).transpose()
    }

    /// Durably writes the marker file that commits the member to installing the snapshot.
    fn write_mark(&self, mark: &InstallMark) -> Result<(), NotStarted> {
        let mark =
            InstallMark { keeps_wal: mark.keeps_wal && !self.has_bug(InjectedBug::M77), ..mark.clone() };
        Ok(self.own.step(|machine| machine.mark_snapshot(&mark.to_string()))?)
    }

    /// Fsyncs the directory, so that the install's marker file is durable.
    fn sync_mark(&self) -> Result<(), NotStarted> {
        Ok(self.own.step(|machine| machine.disk.sync_directory())?)
    }

    /// Replaces the WAL with one that continues from `position`, the snapshot's term and index, and returns its writer.
    fn reset_wal(
        &self,
        mark: &InstallMark,
        position: (Term, LogIndex),
    ) -> Result<wal::WalWriter, NotStarted> {
        let config = wal_config(&self.own.world.borrow());
        self.own.step(|machine| {
            // These describe the old WAL.
            machine.last_write = None;
            machine.rotten.retain(|(name, ..)| !name.ends_with(WAL_EXTENSION));
            Ok(())
        })?;
        let writer = steps::reset_log(config, &self.own, mark, position, self.salt)?;
        self.own.world.borrow_mut().machines[self.own.member].on_disk = (mark.term.0, position.1.0);
        Ok(writer)
    }

    /// Converts the received etcd database into a checkpoint, resuming an interrupted attempt, and then deletes the
    /// database. If it is already gone, only fsyncs the directory.
    fn convert(&self, mark: &InstallMark) -> Result<(), NotStarted> {
        let database = self.own.step(|machine| Ok(machine.disk.read(DATABASE).ok().map(<[u8]>::to_vec)))?;
        if let Some(database) = database {
            if self.makes_space {
                steps::remove_records(&self.own)?;
                self.own.world.borrow_mut().counts.restored_in_place += 1;
            }
            let mut import = begin_import(&database, mark.clone(), self.own.world.borrow().injected_bug)?;
            steps::resume(&mut import, &self.converted_store(), true)?;
            let (imported, _) = write_imported_segments(import, &self.converted_store(), 0)?;
            steps::write_checkpoint(&self.converted_store(), &imported)?;
            self.own.step(|machine| machine.disk.remove(DATABASE))?;
        }
        Ok(self.own.step(|machine| machine.disk.sync_directory())?)
    }

    /// The term and index of the converted checkpoint, or `None` if there is none.
    fn converted(&self) -> Result<Option<(Term, LogIndex)>, NotStarted> {
        Ok(steps::position(&self.converted_store())?)
    }

    /// Deletes the member's old files except the WAL, and moves the converted checkpoint into their place.
    fn replace_checkpoint(&self, _: &InstallMark) -> Result<(), NotStarted> {
        self.own.step(|machine| {
            let is_of_wal = |name: &str| name.contains(WAL_EXTENSION) || name == wal::END_MARK_FILE;
            machine.rotten.retain(|(name, ..)| is_of_wal(name));
            let old: Vec<_> =
                machine.disk.names_in(OWN).filter(|name| !is_of_wal(name)).map(str::to_owned).collect();
            old.iter().try_for_each(|name| machine.disk.remove(name))
        })?;
        self.own.step(|machine| {
            machine.disk.rename_dir(CONVERTED, OWN);
            Ok(())
        })?;
        self.own.step(|machine| machine.disk.sync_directory())?;
        self.own.world.borrow_mut().counts.restored += 1;
        Ok(())
    }

    /// Durably removes the install's marker file.
    fn unmark(&self) -> Result<(), NotStarted> {
        self.own.step(|machine| machine.disk.remove(MARK))?;
        Ok(self.own.step(|machine| machine.disk.sync_directory())?)
    }

    /// Deletes what is left of the received snapshot and its conversion.
    fn clear(&self) -> Result<(), NotStarted> {
        let directories = [CONVERTED, RECEIVED];
        Ok(self
            .own
            .step(|machine| directories.iter().try_for_each(|directory| machine.remove_dir(directory)))?)
    }
}

impl CheckpointFiles for SimDataDirectory<'_> {
    type Error = DiskError;

    /// Writes the files to this directory, and then fsyncs each.
    fn write(&self, files: SyncBatch) -> Result<(), DiskError> {
        let paths = self.step(|machine| machine.write_batch(self.directory, files))?;
        paths.iter().try_for_each(|path| self.step(|machine| machine.disk.sync(path)))
    }

    fn rename(&self, source: FileName, target: FileName) -> Result<(), DiskError> {
        self.step(|machine| machine.disk.rename(&self.path_of(source), &self.path_of(target)))
    }

    /// Fsyncs the directory, so that file creations and renames are durable.
    fn sync_names(&self) -> Result<(), DiskError> {
        self.step(|machine| machine.disk.sync_directory())
    }
}

impl ImportStore for SimDataDirectory<'_> {
    fn remove(&self, name: FileName) -> Result<(), DiskError> {
        self.step(|machine| machine.disk.remove(&self.path_of(name)))
    }

    fn remove_segment(&self, number: u64) -> Result<(), DiskError> {
        self.step(|machine| machine.disk.remove(&self.path_of(super::machine::segment_name(number))))
    }
}
