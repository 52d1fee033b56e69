//! The snapshot that another member sends, on the disk of a machine: it is stored there, and the next start
//! installs it.
//!
//! The server's own code decides about the steps and their order (`sequencer::etcd::received`,
//! `member::import::steps`). Here the steps are carried out on the simulated disk, and the power may fail
//! between any two of them.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use super::machine::Machine;
use super::start::{NotStarted, Store};
use super::{Phase, World};
use crate::injected_bug::InjectedBug;
use etchd_consensus::cluster::Member;
use etchd_consensus::wal;
use etchd_member::import::steps::{self, CheckpointFiles, ImportStore, StepError};
use etchd_member::recovery::{DataStore, Loaded};
use etchd_sequencer::etcd::import::{Import, Imported};
use etchd_sequencer::etcd::received::{self, InstallMark, Replace};
use etchd_sequencer::etcd::source::Source;
use etchd_stdx::append::AppendBuf;
use etchd_stdx::simulated_disk::{DiskError, Faults};
use etchd_store::files::{Batch, Content, FileName, ReceiveJob};

/// The folder of the member's own data, which a snapshot may replace.
pub(super) const OWN: &str = "";
/// The prefixes of the file names in the server's folders.
const RECEIVED: &str = "received-snapshot/";
const DATABASE: &str = "received-snapshot/db";
const MARK: &str = "received-snapshot/ready";
const CONVERTED: &str = "received-snapshot/etchd/";
const MADE: &str = "unfinished-import/";
const FORMER: &str = "former/";

impl World {
    /// Stores the snapshot that another member sends.
    pub(super) fn receive(&mut self, member: usize, job: ReceiveJob) -> Result<(), DiskError> {
        if self.phase == Phase::Faults && self.plan.has_deaths() && self.prng.chance(1, 10) {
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
            ReceiveJob::Mark(text) => return machine.mark_snapshot(&text),
        };
        done.inspect_err(|_| _ = self.machines[member].discard_snapshot())
    }

    /// Random disk faults would rarely hit the few syncs of a snapshot.
    fn fail_coming_sync(&mut self, member: usize, job: &ReceiveJob) {
        if matches!(job, ReceiveJob::Finish(_) | ReceiveJob::Mark(_)) {
            let disk = &mut self.machines[member].disk;
            let fail_sync = Some(disk.counts().1 + 1 + self.prng.below(3));
            disk.set_faults(Faults { fail_sync, ..Faults::default() });
        }
    }

    fn finish_snapshot(&mut self, member: usize, mark: &str) -> Result<(), DiskError> {
        if self.has_received_too_much(member) {
            return Err(DiskError::NoSpace);
        }
        let machine = &mut self.machines[member];
        let Some(database) = machine.snapshot_in_memory.take() else {
            machine.disk.sync(DATABASE)?;
            return machine.disk.sync_directory();
        };
        let mark = InstallMark::parse(mark).expect("it was just written");
        let skips_syncs = self.injected_bug == Some(InjectedBug::M67);
        let files = Converted { machine: RefCell::new(machine), skips_syncs };
        let converted =
            import(&database, mark, self.injected_bug).and_then(|it| copy(it, &files, usize::MAX));
        let (imported, images) = converted.map_err(|error| match error {
            NotStarted::Disk => DiskError::Io,
            NotStarted::Refused(why) => panic!("a peer has sent an invalid snapshot: {why}"),
        })?;
        steps::write_checkpoint(&files, &imported)?;
        let loaded = steps::load_images::<Store<'_>>(&imported, images, self.prng.next_u64());
        self.machines[member].converted = Some(loaded.expect("it was just converted"));
        Ok(())
    }

    /// True if a member has received a state with which it could not start, and refuses it.
    fn has_received_too_much(&self, member: usize) -> bool {
        let (Some(memory), Ok(database)) =
            (self.measure(member, None), self.machines[member].disk.read(DATABASE))
        else {
            return false;
        };
        Source::of_database(database)
            .is_ok_and(|source| source.excess(database.len() as u64, memory).is_some())
    }
}

impl Machine {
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
        assert!(!self.is_marked(), "a marked snapshot is the member's state");
        (self.snapshot_in_memory, self.converted) = (None, None);
        self.remove_folder(CONVERTED)?;
        self.remove_folder(RECEIVED)
    }

    fn mark_snapshot(&mut self, text: &str) -> Result<(), DiskError> {
        let unfinished = "received-snapshot/unfinished";
        self.write_file(unfinished, text.as_bytes())?;
        self.disk.sync(unfinished)?;
        self.disk.rename(unfinished, MARK)?;
        self.disk.sync_directory()?;
        // The mark has the term, so that the member may answer heartbeats while it installs the snapshot.
        self.on_disk.0 = InstallMark::parse(text).map_or(0, |mark| mark.term.0).max(self.on_disk.0);
        Ok(())
    }

    fn remove_folder(&mut self, folder: &str) -> Result<(), DiskError> {
        let names: Vec<String> = self.disk.names_in(folder).map(|name| format!("{folder}{name}")).collect();
        names.iter().try_for_each(|name| self.disk.remove(name))
    }

    /// True if the next start installs a snapshot.
    pub(super) fn is_marked(&self) -> bool {
        self.disk.read(MARK).is_ok()
    }

    fn has_folder(&self, folder: &str) -> bool {
        self.disk.names_in(folder).next().is_some()
    }
}

fn import(
    database: &[u8],
    mut mark: InstallMark,
    bug: Option<InjectedBug>,
) -> Result<Import<'_>, NotStarted> {
    let mut source = Source::of_database(database).map_err(|error| NotStarted::Refused(error.to_string()))?;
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
    Ok(mark.import(source, Store::PAGES).map_err(StepError::Source)?)
}

/// Writes the remaining segments, and returns them with the rest of the state.
fn copy(
    mut import: Import<'_>,
    files: &impl CheckpointFiles<Error = DiskError>,
    step_bytes: usize,
) -> Result<(Imported, Vec<Arc<AppendBuf>>), NotStarted> {
    let (mut segments, mut images) = (Vec::new(), Vec::new());
    while let Some(segment) = import.next_segment().map_err(StepError::Source)? {
        images.push(Arc::clone(&segment.image));
        segments.push((segment, import.manifest()));
    }
    steps::write_segments(files, segments, step_bytes, Content::Image)?;
    Ok((import.finish(), images))
}

/// The checkpoint of a snapshot that was received into memory.
struct Converted<'a> {
    machine: RefCell<&'a mut Machine>,
    skips_syncs: bool,
}

impl CheckpointFiles for Converted<'_> {
    type Error = DiskError;

    fn write(&self, files: Batch) -> Result<(), DiskError> {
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

    fn sync_names(&self) -> Result<(), DiskError> {
        self.machine.borrow_mut().disk.sync_directory()
    }
}

/// Installs the snapshot that another member has sent, if there is one. The state is returned if it was
/// already read into memory.
pub(super) fn take(own: Store<'_>, config: wal::Config, salt: u64) -> Result<Option<Loaded>, NotStarted> {
    let (loaded, folder) = {
        let machine = &mut own.world.borrow_mut().machines[own.member];
        // A real member has it only after an in-process restart.
        let loaded = machine.converted.take().filter(|_| salt.is_multiple_of(2));
        (Cell::new(loaded), if machine.has_folder(CONVERTED) { CONVERTED } else { MADE })
    };
    let files = Files { own, made: Store { folder, ..own }, config, salt, loaded };
    received::install_received(&files)?;
    Ok(files.loaded.take())
}

/// The files that a start finds on the disk.
struct Files<'a> {
    own: Store<'a>,
    made: Store<'a>,
    config: wal::Config,
    salt: u64,
    loaded: Cell<Option<Loaded>>,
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
            StepError::Source(error) => NotStarted::Refused(error.to_string()),
            StepError::Corrupt(name) => NotStarted::Refused(format!("{name} is corrupt")),
        }
    }
}

impl Replace for Files<'_> {
    type Error = NotStarted;

    fn mark(&self) -> Result<Option<InstallMark>, NotStarted> {
        let text = self.own.step(|machine| match machine.disk.read(MARK) {
            Err(DiskError::NotFound) => Ok(None),
            text => text.map(|text| Some(String::from_utf8_lossy(text).into_owned())),
        })?;
        let unreadable = |text: &String| NotStarted::Refused(format!("a mark says {text:?}"));
        text.map(|text| InstallMark::parse(&text).ok_or_else(|| unreadable(&text))).transpose()
    }

    fn is_replaced(&self) -> Result<bool, NotStarted> {
        Ok(self.own.step(|machine| Ok(machine.has_folder(FORMER) && machine.has_folder(OWN)))?)
    }

    fn sync_mark(&self) -> Result<(), NotStarted> {
        Ok(self.own.step(|machine| machine.disk.sync_directory())?)
    }

    fn make_room(&self, _: &InstallMark) -> Result<(), NotStarted> {
        if self.made.folder == MADE && self.salt.is_multiple_of(3) {
            steps::remove_records(&self.own)?;
            self.own.world.borrow_mut().counts.restored_in_place += 1;
        }
        Ok(())
    }

    fn replace(&self, mark: InstallMark) -> Result<(), NotStarted> {
        if self.made.folder == CONVERTED {
            steps::adopt(self.config, &mark, &self.made, self.salt)?;
            self.own.world.borrow_mut().counts.restored_from_memory += 1;
        } else {
            let database = self.own.step(|machine| machine.disk.read(DATABASE).map(<[u8]>::to_vec))?;
            let mut import = import(&database, mark, self.own.world.borrow().injected_bug)?;
            steps::resume(&mut import, &self.made, true)?;
            let (imported, _) = copy(import, &self.made, 0)?;
            steps::create_log(self.config, &imported, &self.made, self.salt)?;
            steps::write_checkpoint(&self.made, &imported)?;
            if self.salt.is_multiple_of(2) {
                self.loaded.set(steps::load(&imported, &self.made, self.salt).ok());
            }
        }
        self.own.step(|machine| {
            if machine.has_folder(OWN) {
                machine.disk.rename_folder(OWN, FORMER);
            }
            // These described the old log.
            machine.last_write = None;
            machine.rotten = Vec::new();
            Ok(())
        })?;
        self.own.step(|machine| {
            machine.disk.rename_folder(self.made.folder, OWN);
            Ok(())
        })?;
        self.own.step(|machine| machine.disk.sync_directory())?;
        self.own.world.borrow_mut().counts.restored += 1;
        Ok(())
    }

    fn unmark(&self) -> Result<(), NotStarted> {
        self.own.step(|machine| machine.disk.remove(MARK))?;
        Ok(self.own.step(|machine| machine.disk.sync_directory())?)
    }

    fn clear(&self) -> Result<(), NotStarted> {
        let folders = [FORMER, MADE, CONVERTED, RECEIVED];
        Ok(self.own.step(|machine| folders.iter().try_for_each(|folder| machine.remove_folder(folder)))?)
    }
}

impl CheckpointFiles for Store<'_> {
    type Error = DiskError;

    fn write(&self, files: Batch) -> Result<(), DiskError> {
        let paths = self.step(|machine| machine.write_batch(self.folder, files))?;
        paths.iter().try_for_each(|path| self.step(|machine| machine.disk.sync(path)))
    }

    fn rename(&self, source: FileName, target: FileName) -> Result<(), DiskError> {
        self.step(|machine| machine.disk.rename(&self.path_of(source), &self.path_of(target)))
    }

    fn sync_names(&self) -> Result<(), DiskError> {
        self.step(|machine| machine.disk.sync_directory())
    }
}

impl ImportStore for Store<'_> {
    fn remove(&self, name: FileName) -> Result<(), DiskError> {
        self.step(|machine| machine.disk.remove(&self.path_of(name)))
    }

    fn remove_segment(&self, number: u64) -> Result<(), DiskError> {
        self.step(|machine| machine.disk.remove(&self.path_of(super::machine::segment_name(number))))
    }
}
