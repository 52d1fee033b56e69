//! Recovery: reads the newest checkpoint and the log after it, and resumes Raft.
//!
//! Owns: the order in which the data directory is read and first written.
//! Always true: data that cannot be used is not changed. The server and the simulator recover by the same
//! steps.
//! Not here: formats (`consensus::wal`, `state::checkpoint`), and how files are read (`platform::disk`).

mod directory;
mod guarded;
mod payloads;
mod repair;
mod replace;

use std::sync::Arc;

pub use self::directory::{
    check_learners, check_memory, check_own_membership, data_error, log_is_gone, may_replace_log,
    missing_log_advice, open, raft_error, recover_error, reject_emptied_log, under_repair,
};
pub use self::guarded::{is_repairable, read_if_memory_allows};
use self::payloads::Payloads;
pub use self::repair::{Decision, Diagnosis, RepairStore, recover_or_repair};
pub use self::replace::replace_state;
use crate::start::StartError;
use bytes::Bytes;
use etchd_consensus::cluster::{Member, conf_state, context};
use etchd_consensus::raft::{self, ConfState, Entry, EntryKind, MemberId, Raft, StartRejected};
use etchd_consensus::wal::{
    self, EndMark, FreshSegment, Identity, NoLog, Outcome, Recovered, Recovery, RecoveryStart, Rejected,
    Resume, SegmentBlock, Writer,
};
use etchd_sequencer::node::MemoryUse;
use etchd_state::checkpoint::{CorruptFile, CorruptionKind, Restore, Restored};
use etchd_stdx::append::{AppendBuf, PageSource};
use etchd_stdx::types::{LogIndex, Term};
use etchd_stdx::workers::Workers;
use etchd_store::files::FileName;
use etchd_store::mvcc::ScannedSegment;

/// The operations that recovery needs from the data directory. Each is complete when its function returns.
pub trait DataStore {
    /// Why a call failed.
    type Error: Send;

    /// Numbers and sizes of all segments of the log, in any order.
    fn segments(&self) -> Result<Vec<(u64, u64)>, Self::Error>;

    /// The first bytes of a segment, at most `bytes` of them.
    fn read_head(&self, number: u64, bytes: usize) -> Result<Vec<u8>, Self::Error>;

    /// The whole content of a segment.
    fn read_segment(&self, number: u64) -> Result<Vec<u8>, Self::Error>;

    /// The WAL's end mark, if there is a valid one.
    fn end_mark(&self) -> Option<EndMark>;

    /// Makes a segment of zeros, durably.
    fn create_segment(&self, number: u64, bytes: u64) -> Result<(), Self::Error>;

    /// Gives a segment another number, durably.
    fn recycle_segment(&self, old: u64, number: u64) -> Result<(), Self::Error>;

    /// Writes whole blocks, durably.
    fn write_synced(&self, number: u64, offset: u64, bytes: &[u8]) -> Result<(), Self::Error>;

    /// True if there was no room.
    fn is_full(error: &Self::Error) -> bool;

    /// Syncs the segments of the log, so that they stay as they are read from now on.
    fn settle_segments(&self) -> Result<(), Self::Error>;

    /// The copies of a repair's marker that exist, the one in the WAL directory first.
    fn repair_markers(&self) -> Result<Vec<Vec<u8>>, Self::Error>;

    /// All files of checkpoints, in any order.
    fn names(&self) -> Result<Vec<FileName>, Self::Error>;

    /// The content of a file.
    fn read(&self, name: FileName) -> Result<Vec<u8>, Self::Error>;

    /// Reads and scans the next segments of a checkpoint, and returns them in their order. Those after a
    /// damaged one may be missing. Calls `on_read` with the bytes that this call has read so far, on any
    /// thread.
    fn read_segments(
        &self,
        restore: &Restore,
        on_read: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Vec<Result<ScannedSegment, CorruptionKind>>, Self::Error>;

    /// The memory of the process, or `None` if it is endless.
    fn memory(&self) -> Option<MemoryUse>;

    /// Returns a copy of the bytes that lies in a temporary file and takes no memory, if that is possible.
    fn copy_to_file(&self, _bytes: &[u8]) -> Option<Bytes> {
        None
    }

    /// The threads that make a store of so many bytes of records.
    fn workers(_bytes: u64) -> Workers {
        Workers::ALONE
    }

    /// Where the store's records lie in memory.
    const PAGES: PageSource;

    /// Runs both functions, at the same time if that is possible. If `load` fails, `read` may be left out.
    fn read_beside<L, E, R: Send>(
        &self,
        load: impl FnOnce() -> Result<L, E>,
        read: impl FnOnce(&Self) -> R + Send,
    ) -> Result<(L, R), E> {
        Ok((load()?, read(self)))
    }
}

/// The reason why the data can't be used. Nothing was changed.
#[derive(Debug)]
pub enum RecoverError<E> {
    /// The store failed.
    Store(E),
    /// The log was refused.
    Rejected(Rejected),
    /// A file of the checkpoint is damaged.
    Checkpoint(CorruptFile),
    /// There is a checkpoint, but no log.
    LogMissing,
    /// The log begins after a checkpoint whose manifest is missing, though other files of checkpoints exist.
    ManifestMissing(FileName),
    /// A repair from the peers is unfinished, so the data may lack what the member has acknowledged.
    UnderRepair,
    /// The marker of such a repair is corrupt.
    CorruptMarker,
    /// A snapshot whose install a crash has interrupted is corrupt.
    CorruptInstall,
}

impl<E> RecoverError<E> {
    /// True if the data has a format that this release does not know.
    pub fn is_other_version(&self) -> bool {
        match self {
            RecoverError::Rejected(rejected) => matches!(rejected, Rejected::OtherVersion { .. }),
            RecoverError::Checkpoint(corruption) => corruption.kind.is_other_version(),
            _ => false,
        }
    }
}

/// The data of a member, ready to be continued.
pub struct Log {
    /// The ids of the cluster and the member that the data belongs to.
    pub identity: Identity,
    pub(crate) writer: Writer,
    pub(crate) restored: Restored,
    /// Entries to replay; `None` for a new member.
    start: Option<raft::Start>,
    /// The last term and vote of the member.
    hard_state: raft::HardState,
    /// See [`Recovered::has_suspect_end`].
    pub has_suspect_end: bool,
}

/// The content of a data directory.
pub enum Found {
    /// Nothing: this is a new member.
    Nothing(NoLog, Box<Restored>),
    /// Data, ready to be continued.
    Log(Box<Log>),
}

/// Builds the state of a checkpoint whose segments are in memory. `hash_seed` keys private hash maps.
///
/// # Errors
/// Returns the damage of a segment.
pub fn restore_images<S: DataStore>(
    images: Vec<Arc<AppendBuf>>,
    manifest: &(FileName, Vec<u8>),
    state: &[u8],
    hash_seed: u64,
) -> Result<Restored, CorruptFile> {
    let mut restore = begin_restore::<S>(manifest, state, hash_seed)?;
    let (files, workers) = (restore.files(), S::workers(restore.bytes()));
    let scanned = workers.map(images.into_iter().enumerate(), |(nth, image)| restore.scan(nth).finish(image));
    scanned.into_iter().try_for_each(|segment| restore.add_segment(segment))?;
    Ok(restore.finish(&files, workers))
}

/// Reads the checkpoint of this manifest without the WAL, unless `fits` rejects its record bytes and its
/// number of keys.
///
/// # Errors
/// Returns the error of an operation, or the damage of a file.
pub fn read_checkpoint<S: DataStore>(
    store: &S,
    manifest: FileName,
    hash_seed: u64,
    fits: impl FnOnce(u64, u64) -> bool,
) -> Result<Option<Restored>, RecoverError<S::Error>> {
    let restore = read_manifest(store, manifest, hash_seed)?;
    if !fits(restore.bytes(), restore.keys()) {
        return Ok(None);
    }
    let names = store.names().map_err(RecoverError::Store)?;
    load(store, restore, &names, &mut |_, _, _| ()).map(Some)
}

fn read_manifest<S: DataStore>(
    store: &S,
    manifest: FileName,
    hash_seed: u64,
) -> Result<Restore, RecoverError<S::Error>> {
    let read = |name| store.read(name).map_err(RecoverError::Store);
    let (manifest, state) = ((manifest, read(manifest)?), read(FileName::State(manifest.number()))?);
    begin_restore::<S>(&manifest, &state, hash_seed).map_err(RecoverError::Checkpoint)
}

/// A function that gets the progress of a start: the current work, how much of it is done, and how much there
/// is in total.
pub type OnProgress<'a> = &'a mut (dyn FnMut(&'static str, u64, u64) + Send);

/// Reads the newest checkpoint and the log above it, and changes nothing. `hash_seed` keys private hash maps.
///
/// # Errors
/// Returns the error of an operation, or the reason why the data cannot be used.
pub fn read<S: DataStore>(
    config: wal::Config,
    store: &S,
    hash_seed: u64,
    on_progress: OnProgress<'_>,
) -> Result<(Restored, Outcome), RecoverError<S::Error>> {
    reject_repair(store)?;
    read_with(config, store, None, hash_seed, on_progress)
}

/// Only a server may use the data of a member under repair, because only it observes the floor.
fn reject_repair<S: DataStore>(store: &S) -> Result<(), RecoverError<S::Error>> {
    let markers = store.repair_markers().map_err(RecoverError::Store)?;
    if markers.is_empty() { Ok(()) } else { Err(RecoverError::UnderRepair) }
}

/// Like [`read`], but needs no more memory than a server's startup. It may create unnamed temporary files.
///
/// # Errors
/// As for [`read`].
pub fn read_within_memory<S: DataStore>(
    config: wal::Config,
    store: &S,
    hash_seed: u64,
    on_progress: OnProgress<'_>,
) -> Result<(Restored, Outcome), RecoverError<S::Error>> {
    reject_repair(store)?;
    read_with(config, store, store.memory(), hash_seed, on_progress)
}

/// If `memory` may be too little for the checkpoint beside the log, the entries that the checkpoint contains
/// are left out.
fn read_with<S: DataStore>(
    config: wal::Config,
    store: &S,
    memory: Option<MemoryUse>,
    hash_seed: u64,
    on_progress: OnProgress<'_>,
) -> Result<(Restored, Outcome), RecoverError<S::Error>> {
    let names = store.names().map_err(RecoverError::Store)?;
    let (restored, log) = match Restore::newest(&names) {
        None => {
            let restored = Restored::empty(hash_seed, S::PAGES, &names);
            let payloads = Payloads::after(LogIndex(0), replay_budget(memory));
            let log = read_log(config, store, restored.log, Some(payloads), on_progress);
            (restored, log)
        }
        Some(newest) => {
            let restore = read_manifest(store, newest, hash_seed)?;
            let start = restore.log();
            let log_bytes =
                store.segments().map_err(RecoverError::Store)?.iter().map(|(_, bytes)| bytes).sum();
            let bytes = restore.bytes().saturating_add(log_bytes);
            if let Some(memory) = memory.filter(|memory| memory.is_tight_for_start(bytes, restore.keys())) {
                // Reading the log takes two of its segments for a moment, for which there is room only before
                // the keys are there.
                let payloads = Payloads::after(restore.applied(), memory.replay_budget(restore.keys()));
                let log = read_log(config, store, start, Some(payloads), &mut |_, _, _| ());
                (load(store, restore, &names, on_progress)?, log)
            } else {
                // The log was written without the page cache, so reading it waits for the disk. It is short,
                // and only the progress of the checkpoint is shown.
                store.read_beside(
                    || load(store, restore, &names, on_progress),
                    |store| read_log(config, store, start, None, &mut |_, _, _| ()),
                )?
            }
        }
    };
    match log.and_then(|outcome| fits_checkpoint(outcome, &restored)) {
        Err(RecoverError::Rejected(rejected)) if restored.identity.is_none() => {
            let states = names.iter().filter(|name| matches!(name, FileName::State(_)));
            let newest = states.map(|state| FileName::Manifest(state.number())).max();
            Err(newest.map_or(RecoverError::Rejected(rejected), RecoverError::ManifestMissing))
        }
        outcome => Ok((restored, outcome?)),
    }
}

/// The bytes of the log that may stay in memory, by a measurement that includes the keys.
fn replay_budget(memory: Option<MemoryUse>) -> u64 {
    memory.map_or(u64::MAX, |memory| memory.replay_budget(0))
}

/// Reads the log from `start` on. Without `payloads`, all entries are kept in memory.
fn read_log<S: DataStore>(
    config: wal::Config,
    store: &S,
    start: RecoveryStart,
    mut payloads: Option<Payloads>,
    on_progress: OnProgress<'_>,
) -> Result<Outcome, RecoverError<S::Error>> {
    // This comes first, because a running member may append meanwhile.
    let mark = store.end_mark();
    let segments = store.segments().map_err(RecoverError::Store)?;
    let mut blocks = Vec::with_capacity(segments.len());
    for (number, _) in &segments {
        let bytes = store.read_head(*number, wal::SEGMENT_HEADER_BYTES).map_err(RecoverError::Store)?;
        blocks.push(SegmentBlock { number: *number, bytes });
    }
    let mut recovery = Recovery::new(config, start, blocks).map_err(RecoverError::Rejected)?;
    let (log_bytes, mut read) = (segments.iter().map(|(_, bytes)| bytes).sum(), 0);
    while let Some(number) = recovery.poll_segment() {
        on_progress("reading the WAL", read, log_bytes);
        if let Some((_, bytes)) = segments.iter().find(|(other, _)| *other == number)
            && recovery.skip_segment(*bytes)
        {
            read += bytes;
            continue;
        }
        let image = store.read_segment(number).map_err(RecoverError::Store)?;
        read += image.len() as u64;
        recovery.handle_segment(number, image.into()).map_err(RecoverError::Rejected)?;
        if let Some(payloads) = &mut payloads {
            payloads.place(recovery.payloads_mut(), |bytes| store.copy_to_file(bytes));
        }
    }
    let rejection = |rejected| {
        if segments.is_empty() { RecoverError::LogMissing } else { RecoverError::Rejected(rejected) }
    };
    let mut outcome = recovery.finish(mark).map_err(rejection)?;
    if let (Outcome::Log(log), Some(payloads)) = (&mut outcome, payloads) {
        log.entries.retain(|entry| payloads.is_wanted(entry.index));
        log.entries.shrink_to_fit();
    }
    Ok(outcome)
}

/// Returns the log if it belongs to the checkpoint.
fn fits_checkpoint<E>(outcome: Outcome, restored: &Restored) -> Result<Outcome, RecoverError<E>> {
    let Some(identity) = restored.identity else { return Ok(outcome) };
    match &outcome {
        Outcome::Log(log) if log.identity == identity && log.last.1 >= restored.applied.1 => Ok(outcome),
        Outcome::Log(_) | Outcome::NoLog(_) => Err(RecoverError::LogMissing),
    }
}

/// Reads the newest checkpoint and the log after it. Then gives the log a fresh segment to continue in, if
/// the disk has room for one. `hash_seed` is the seed of the private hash maps.
///
/// # Errors
/// Returns the error of an operation, or the reason why the data cannot be used. Nothing was changed then.
pub fn recover<S: DataStore>(
    config: wal::Config,
    store: &S,
    hash_seed: u64,
    on_progress: OnProgress<'_>,
) -> Result<Found, RecoverError<S::Error>> {
    let (restored, outcome) = read_within_memory(config, store, hash_seed, on_progress)?;
    resume(config, store, restored, outcome, on_progress)
}

/// Prepares data that was read for its next write.
fn resume<S: DataStore>(
    config: wal::Config,
    store: &S,
    restored: Restored,
    outcome: Outcome,
    on_progress: OnProgress<'_>,
) -> Result<Found, RecoverError<S::Error>> {
    let recovered = match outcome {
        Outcome::NoLog(none) => return Ok(Found::Nothing(none, Box::new(restored))),
        Outcome::Log(recovered) => recovered,
    };
    if let Some(warning) = recovered.verdict.warning() {
        tracing::warn!("{warning}");
    }
    let (mut recovered, writer) = match make_fresh(store, &recovered.fresh) {
        Err(error) if S::is_full(&error) => {
            // The log is read again, and there may be no room for it twice.
            drop(recovered);
            resume_in_place(config, store, &restored, on_progress)?
        }
        made => {
            let written = made.and_then(|()| fill_fresh(store, &recovered.fresh));
            written.map_err(RecoverError::Store)?;
            let writer = Writer::resume(config, recovered.resume.clone());
            (recovered, writer)
        }
    };
    let start = take_start(&restored, &mut recovered);
    let Recovered { identity, hard_state, has_suspect_end, .. } = *recovered;
    Ok(Found::Log(Box::new(Log { identity, writer, restored, start, hard_state, has_suspect_end })))
}

/// Takes the entries of a log, and returns what Raft resumes with. Returns `None` for a log without entries,
/// which a crash between its creation and its first batch leaves.
pub fn take_start(restored: &Restored, recovered: &mut Recovered) -> Option<raft::Start> {
    let applied = restored.applied.1;
    // A higher commit index alone is no reason to write to the log, because everything in a checkpoint was
    // committed.
    let commit = recovered.hard_state.commit.max(applied);
    let (before, entries) = after_checkpoint(restored, std::mem::take(&mut recovered.entries));
    (recovered.last.1 != LogIndex(0)).then(|| raft::Start {
        conf_state: conf_state(&restored.replicated.members),
        hard_state: raft::HardState { commit, ..recovered.hard_state },
        before,
        entries,
        applied,
    })
}

/// Returns the log's entries and the position before them. Entries before the segment where reading began may
/// have been replaced in that segment, or left out. If so, only those that the checkpoint does not contain
/// are returned.
fn after_checkpoint(restored: &Restored, mut entries: Vec<Entry>) -> ((Term, LogIndex), Vec<Entry>) {
    let before = restored.log.before;
    if entries.first().map_or(before.1 >= restored.applied.1, |first| first.index == before.1.next()) {
        return (before, entries);
    }
    entries.retain(|entry| entry.index > restored.applied.1);
    (restored.applied, entries)
}

/// Continues in the last segment because the disk is full, so that there is a server that can delete data.
fn resume_in_place<S: DataStore>(
    config: wal::Config,
    store: &S,
    restored: &Restored,
    on_progress: OnProgress<'_>,
) -> Result<(Box<Recovered>, Writer), RecoverError<S::Error>> {
    store.settle_segments().map_err(RecoverError::Store)?;
    let payloads = Payloads::after(restored.applied.1, replay_budget(store.memory()));
    let outcome =
        fits_checkpoint(read_log(config, store, restored.log, Some(payloads), on_progress)?, restored)?;
    let Outcome::Log(recovered) = outcome else {
        return Err(RecoverError::LogMissing);
    };
    let writer = Writer::resume(config, recovered.in_place.clone());
    Ok((recovered, writer))
}

/// Decodes the manifest and the state of a checkpoint.
fn begin_restore<S: DataStore>(
    (name, manifest): &(FileName, Vec<u8>),
    state: &[u8],
    hash_seed: u64,
) -> Result<Restore, CorruptFile> {
    let mut restore = Restore::new(*name, manifest, hash_seed, S::PAGES)?;
    restore.add_state(state)?;
    Ok(restore)
}

/// Reads the records of a checkpoint, and makes the state. `names` are all files of the directory.
fn load<S: DataStore>(
    store: &S,
    mut restore: Restore,
    names: &[FileName],
    on_progress: OnProgress<'_>,
) -> Result<Restored, RecoverError<S::Error>> {
    let (total, mut done) = (restore.bytes(), 0);
    on_progress("reading the checkpoint", 0, total);
    let step = store.memory().and_then(|memory| memory.start_step(total, restore.keys()));
    step.into_iter().for_each(|bytes| restore.leave_in_files(bytes));
    while let next @ [_, ..] = &restore.next_segments()[..] {
        let segments = store
            .read_segments(&restore, &mut |read| on_progress("reading the checkpoint", done + read, total));
        for segment in segments.map_err(RecoverError::Store)? {
            restore.add_segment(segment).map_err(RecoverError::Checkpoint)?;
        }
        restore.gather(S::workers(total));
        done += next.iter().map(|(.., bytes)| bytes).sum::<u64>();
    }
    Ok(restore.finish(names, S::workers(total)))
}

/// Creates the log of a new member. `salt` is random.
///
/// # Errors
/// Returns the error of an operation.
pub fn create<S: DataStore>(
    config: wal::Config,
    store: &S,
    none: &NoLog,
    restored: Restored,
    salt: u64,
    identity: Identity,
) -> Result<Log, S::Error> {
    let (fresh, resume) = none.create(&config, salt, identity);
    let writer = write_fresh(config, store, &fresh, resume)?;
    Ok(Log {
        identity,
        writer,
        restored,
        start: None,
        hard_state: raft::HardState::default(),
        has_suspect_end: false,
    })
}

/// Creates the log of a member whose state up to `applied` has another source, with `entries` as the first
/// ones. The member's checkpoint begins to read the log at [`wal::RecoveryStart::after`] that position.
///
/// # Errors
/// Returns the error of an operation.
pub fn create_after<S: DataStore>(
    config: wal::Config,
    store: &S,
    salt: u64,
    identity: Identity,
    hard_state: raft::HardState,
    applied: (Term, LogIndex),
    entries: &[Entry],
) -> Result<(), S::Error> {
    let (fresh, resume) = NoLog::EMPTY.create_after(&config, salt, identity, hard_state, applied, entries);
    write_fresh(config, store, &fresh, resume).map(drop)
}

/// Carries out the writes that recovery requires before any other.
pub(crate) fn write_fresh<S: DataStore>(
    config: wal::Config,
    store: &S,
    fresh: &FreshSegment,
    resume: Resume,
) -> Result<Writer, S::Error> {
    make_fresh(store, fresh)?;
    fill_fresh(store, fresh)?;
    Ok(Writer::resume(config, resume))
}

fn make_fresh<S: DataStore>(store: &S, fresh: &FreshSegment) -> Result<(), S::Error> {
    make_segment(store, fresh.number, fresh.segment_bytes, fresh.recycled)
}

/// Makes a segment, from one that is not needed any more if there is one.
fn make_segment<S: DataStore>(
    store: &S,
    number: u64,
    bytes: u64,
    recycled: Option<u64>,
) -> Result<(), S::Error> {
    match recycled {
        Some(old) => store.recycle_segment(old, number),
        None => store.create_segment(number, bytes),
    }
}

fn fill_fresh<S: DataStore>(store: &S, fresh: &FreshSegment) -> Result<(), S::Error> {
    store.write_synced(fresh.number, wal::SEGMENT_HEADER_BYTES as u64, &fresh.batches)?;
    store.write_synced(fresh.number, 0, &fresh.header)
}

fn has_others(restored: &Restored, start: Option<&raft::Start>) -> bool {
    let logged = start.iter().flat_map(|start| &start.entries);
    // The log also holds entries whose effect is in the checkpoint.
    let is_change = |entry: &&Entry| entry.kind == EntryKind::ConfChange && entry.index > restored.applied.1;
    restored.replicated.members.len() + logged.filter(is_change).count() > 1
}

/// True if the membership includes other members, and may come from a snapshot that an earlier release has
/// installed incorrectly. A membership that was built from the log alone is always right.
pub fn may_have_wrong_members(restored: &Restored, start: Option<&raft::Start>) -> bool {
    restored.identity.is_some() && has_others(restored, start)
}

impl Log {
    /// True if Raft has to be bootstrapped, because the log has no entries yet.
    pub fn is_new(&self) -> bool {
        self.start.is_none()
    }

    /// True if there were other members, as far as a start can tell.
    pub fn has_others(&self) -> bool {
        has_others(&self.restored, self.start.as_ref())
    }

    /// The members according to the whole WAL, and according to its committed part: the cluster may have kept
    /// or dropped the rest.
    fn possible_members(&self) -> impl Iterator<Item = Member> {
        let lasts = self
            .start
            .iter()
            .flat_map(|start| [LogIndex(u64::MAX), start.hard_state.commit].map(|last| (start, last)));
        lasts.flat_map(|(start, last)| directory::members_at(&self.restored, start, last).0)
    }

    /// The other members that the cluster may have.
    pub(crate) fn other_members(&self) -> Vec<Member> {
        let mut others: Vec<Member> =
            self.possible_members().filter(|it| it.id != self.identity.member_id).collect();
        others.sort_by_key(|member| (member.id, member.is_learner));
        others.dedup_by_key(|member| member.id);
        others
    }

    /// True if this member has a vote, whatever becomes of the uncommitted entries.
    pub(crate) fn is_voter(&self) -> bool {
        self.possible_members().filter(|it| it.id == self.identity.member_id && !it.is_learner).count() == 2
    }

    /// See [`may_have_wrong_members`].
    pub fn may_have_wrong_members(&self) -> bool {
        may_have_wrong_members(&self.restored, self.start.as_ref())
    }

    /// The last entry that is in the log.
    pub fn last_index(&self) -> LogIndex {
        self.writer.persisted().index
    }

    /// See [`check_own_membership`].
    ///
    /// # Errors
    /// The member can't go on alone.
    pub fn check_own_membership(&self) -> Result<(), StartError> {
        self.start.as_ref().map_or(Ok(()), |start| check_own_membership(&self.restored, start, self.identity))
    }

    /// Makes this member the only voter, so that it continues without the others. The cluster policy then
    /// needs `leaves_others`.
    pub fn leave_others(&mut self) {
        let alone = ConfState { voters: vec![MemberId(self.identity.member_id)], learners: Vec::new() };
        self.start.as_mut().expect("a new log has no others").conf_state = alone;
    }

    /// Resumes Raft from the log.
    ///
    /// # Errors
    /// Returns an error if the log and the checkpoint contradict each other, or if no member has a vote.
    ///
    /// # Panics
    /// Panics if the log is new (see [`Log::is_new`]).
    pub fn resume_raft(&mut self, config: raft::Config) -> Result<Raft, StartRejected> {
        let start = self.start.take().expect("a new log has nothing to resume");
        Raft::restart(config, start)
    }

    /// Raft for a member that joins a cluster and has no entries. It may already have voted, and has to stand
    /// by that vote.
    pub fn join_raft(&self, config: raft::Config) -> Raft {
        let hard_state = raft::HardState { commit: LogIndex(0), ..self.hard_state };
        let start = raft::Start { hard_state, ..raft::Start::default() };
        Raft::restart(config, start).expect("nothing can't be wrong")
    }
}

/// Raft for a member of a new cluster.
pub fn bootstrap_raft(config: raft::Config, members: &[Member]) -> Raft {
    let members = members.iter().map(|member| (MemberId(member.id), context::encode(member).into()));
    Raft::bootstrap(config, members.collect())
}
