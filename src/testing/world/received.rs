//! The snapshot that another member sends, on the disk of a machine: it is stored there, and the next start
//! installs it.
//!
//! The server's own code decides about the steps and their order (`sequencer::etcd::received`,
//! `member::import::steps`). Here the steps are carried out on the simulated disk, and the power may fail
//! between any two of them.

use std::cell::Cell;

use super::World;
use super::machine::Machine;
use super::start::{NotStarted, Store};
use crate::injected_bug::InjectedBug;
use etchd_consensus::cluster::Member;
use etchd_consensus::wal;
use etchd_member::import::steps::{self, ImportStore, StepError};
use etchd_member::recovery::{DataStore, Loaded};
use etchd_sequencer::etcd::received::{self, InstallMark, Replace};
use etchd_sequencer::etcd::source::Source;
use etchd_stdx::simulated_disk::DiskError;
use etchd_store::files::{Batch, FileName, ReceiveJob};

/// The folder of the member's own data, which a snapshot may replace.
pub(super) const OWN: &str = "";
/// The prefixes of the file names in the server's folders.
const RECEIVED: &str = "received-snapshot/";
const DATABASE: &str = "received-snapshot/db";
const MARK: &str = "received-snapshot/ready";
const MADE: &str = "unfinished-import/";
const FORMER: &str = "former/";

impl Machine {
    /// Stores the snapshot that another member sends.
    pub(super) fn receive(&mut self, job: ReceiveJob) -> Result<(), DiskError> {
        match job {
            ReceiveJob::Begin(_) => {
                self.remove_folder(RECEIVED)?;
                self.disk.create(DATABASE, 0)
            }
            ReceiveJob::Add(parts) => {
                let bytes = parts.concat();
                let end = self.disk.read(DATABASE)?.len() as u64;
                let written = self.disk.write(DATABASE, end, &bytes)?;
                if written == bytes.len() { Ok(()) } else { Err(DiskError::Io) }
            }
            ReceiveJob::Sync => {
                self.disk.sync(DATABASE)?;
                self.disk.sync_directory()
            }
            ReceiveJob::Mark(text) => {
                let unfinished = "received-snapshot/unfinished";
                self.write_file(unfinished, text.as_bytes())?;
                self.disk.sync(unfinished)?;
                self.disk.rename(unfinished, MARK)?;
                self.disk.sync_directory()?;
                // The mark has the term, so that the member may answer heartbeats while it installs the
                // snapshot.
                self.on_disk.0 = InstallMark::parse(&text).map_or(0, |mark| mark.term.0).max(self.on_disk.0);
                Ok(())
            }
        }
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

impl World {
    /// True if a member has received a state with which it could not start, and refuses it.
    pub(super) fn has_received_too_much(&self, member: usize) -> bool {
        let (Some(memory), Ok(database)) =
            (self.measure(member, None), self.machines[member].disk.read(DATABASE))
        else {
            return false;
        };
        Source::of_database(database)
            .is_ok_and(|source| source.excess(database.len() as u64, memory).is_some())
    }
}

/// Installs the snapshot that another member has sent, if there is one. The state is returned if it was
/// already read into memory.
pub(super) fn take(own: Store<'_>, config: wal::Config, salt: u64) -> Result<Option<Loaded>, NotStarted> {
    let files = Files { own, made: Store { folder: MADE, ..own }, config, salt, loaded: Cell::default() };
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

    fn replace(&self, mut mark: InstallMark) -> Result<(), NotStarted> {
        let database = self.own.step(|machine| machine.disk.read(DATABASE).map(<[u8]>::to_vec))?;
        let source = Source::of_database(&database);
        let mut source = source.map_err(|error| NotStarted::Refused(error.to_string()))?;
        // The database of etcd 3.5 has a member as it was added, perhaps as a learner.
        if let Some(member) = source.tables.membership.members.last_mut() {
            *member = Member {
                id: member.id,
                peer_urls: member.peer_urls.clone(),
                is_learner: true,
                ..Member::default()
            };
        }
        mark.message.take_if(|_| self.own.world.borrow().injected_bug == Some(InjectedBug::M45));
        let mut import = mark.import(source, Store::PAGES).map_err(StepError::Source)?;
        steps::resume(&mut import, &self.made, true)?;
        while let Some(segment) = import.next_segment().map_err(StepError::Source)? {
            steps::write_segments(&self.made, [(segment, import.manifest())], 0)?;
        }
        let imported = import.finish();
        steps::finish(self.config, &imported, &self.made, self.salt)?;
        if self.salt.is_multiple_of(2) {
            self.loaded.set(steps::load(&imported, &self.made, self.salt).ok());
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
            machine.disk.rename_folder(MADE, OWN);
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
        let folders = [FORMER, MADE, RECEIVED];
        Ok(self.own.step(|machine| folders.iter().try_for_each(|folder| machine.remove_folder(folder)))?)
    }
}

impl ImportStore for Store<'_> {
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

    fn remove(&self, name: FileName) -> Result<(), DiskError> {
        self.step(|machine| machine.disk.remove(&self.path_of(name)))
    }

    fn remove_segment(&self, number: u64) -> Result<(), DiskError> {
        self.step(|machine| machine.disk.remove(&self.path_of(super::machine::segment_name(number))))
    }
}
