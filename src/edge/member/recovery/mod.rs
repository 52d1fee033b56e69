//! Recovery: reads the newest checkpoint and the WAL after it, and resumes Raft.
//!
//! Owns: the order in which the data directory is read and first written.
//! Always true: unusable data is never modified. The server and the simulator run the same recovery steps.
//! Not here: formats (`consensus::wal`, `state::checkpoint`), and how files are read (`platform::disk`).

mod directory;
mod guarded;
mod members;
mod payloads;
mod repair;
mod replace;

use std::sync::Arc;

pub use self::directory::{
    check_memory, end_mark_consent, open, raft_error, recover_error, reject_emptied_log, under_repair,
};
pub use self::guarded::{is_repairable, read_if_memory_allows};
pub use self::members::stored_members;
use self::payloads::PayloadPolicy;
pub use self::repair::{RepairDecision, RepairDiagnosis, RepairStore, recover_or_repair};
pub use self::replace::replace_state;
use bytes::Bytes;
use etchd_consensus::cluster::{Member, conf_state, context};
use etchd_consensus::raft::{self, ConfState, Entry, MemberId, Raft, StartRejected};
use etchd_consensus::wal::{
    self, EndMark, FreshSegment, NoLog, RecoveredWal, RecoveryOutcome, RecoveryStart, ResumePoint,
    SegmentBlock, WalError, WalIdentity, WalRecovery, WalWriter,
};
use etchd_sequencer::boot::{BootPlan, Origin, StoredMembers};
use etchd_sequencer::node::MemoryUse;
use etchd_state::checkpoint::{CheckpointReader, CorruptFile, CorruptionKind, RestoredState};
use etchd_stdx::append::{AppendBuf, PageSource};
use etchd_stdx::types::{LogIndex, Term};
use etchd_stdx::workers::Workers;
use etchd_store::files::FileName;
use etchd_store::mvcc::ScannedSegment;

/// The data directory operations that recovery needs. All are synchronous.
pub trait RecoveryDirectory {
    /// Why a call failed.
    type Error: Send;

    /// The numbers and sizes of all WAL segments, in any order.
    fn segments(&self) -> Result<Vec<(u64, u64)>, Self::Error>;

    /// The first bytes of a segment, at most `bytes` of them.
    fn read_head(&self, number: u64, bytes: usize) -> Result<Vec<u8>, Self::Error>;

    /// The whole content of a WAL segment.
    fn read_segment(&self, number: u64) -> Result<Vec<u8>, Self::Error>;

    /// The separately stored record of where the WAL ends, if there is a valid one.
    fn end_mark(&self) -> Option<EndMark>;

    /// Durably creates a zero-filled segment.
    fn create_segment(&self, number: u64, bytes: u64) -> Result<(), Self::Error>;

    /// Durably renames the obsolete WAL segment `old` to `number`, for reuse.
    fn recycle_segment(&self, old: u64, number: u64) -> Result<(), Self::Error>;

    /// Durably writes `bytes`, which must be whole blocks, at `offset` in the WAL segment `number`.
    fn write_synced(&self, number: u64, offset: u64, bytes: &[u8]) -> Result<(), Self::Error>;

    /// True if the error means that the disk is full.
    fn is_full(error: &Self::Error) -> bool;

    /// Fsyncs the WAL segments, so that what is read from them from now on is durable.
    fn settle_segments(&self) -> Result<(), Self::Error>;

    /// The existing copies of the repair marker, the one in the WAL directory first.
    fn repair_markers(&self) -> Result<Vec<Vec<u8>>, Self::Error>;

    /// All checkpoint files, in any order.
    fn names(&self) -> Result<Vec<FileName>, Self::Error>;

    /// The content of a file.
    fn read(&self, name: FileName) -> Result<Vec<u8>, Self::Error>;

    /// Reads and scans the next segments of a checkpoint, and returns them in order. Those after a corrupt one may
    /// be missing. Calls `on_read`, from any thread, with the bytes that this call has read so far.
    fn read_segments(
        &self,
        restore: &CheckpointReader,
        on_read: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Vec<Result<ScannedSegment, CorruptionKind>>, Self::Error>;

    /// The memory usage of the process, or `None` if memory is unlimited.
    fn memory(&self) -> Option<MemoryUse>;

    /// Returns a copy of the bytes that is backed by a temporary file instead of memory, if possible.
    fn copy_to_file(&self, _bytes: &[u8]) -> Option<Bytes> {
        None
    }

    /// The worker threads for building a store from this many bytes of records.
    fn workers(_bytes: u64) -> Workers {
        Workers::ALONE
    }

    /// The source of the memory pages for the store's records.
    const PAGES: PageSource;

    /// Runs `load` on this thread and `read` concurrently if possible, and returns both results. If `load` fails,
    /// `read` may be skipped.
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
    /// The WAL was rejected.
    Rejected(WalError),
    /// A checkpoint file is corrupt.
    Checkpoint(CorruptFile),
    /// There is a checkpoint, but no WAL.
    LogMissing,
    /// The WAL begins after a checkpoint whose manifest is missing, although other checkpoint files exist.
    ManifestMissing(FileName),
    /// A repair from the peers is unfinished, so the data may lack what the member has acknowledged.
    UnderRepair,
    /// The marker of such a repair is corrupt.
    CorruptMarker,
    /// A crash interrupted the install of a snapshot, and that snapshot is corrupt.
    CorruptInstall,
    /// The WAL looks complete, but the end mark that would prove it is gone.
    EndMarkMissing,
}

impl<E> RecoverError<E> {
    /// True if the data has a format that this release does not know.
    pub fn is_other_version(&self) -> bool {
        match self {
            RecoverError::Rejected(rejected) => matches!(rejected, WalError::OtherVersion { .. }),
            RecoverError::Checkpoint(corruption) => corruption.kind.is_other_version(),
            _ => false,
        }
    }
}

/// A member's recovered data, ready to resume from.
pub struct RecoveredData {
    /// The ids of the cluster and the member that the data belongs to.
    pub identity: WalIdentity,
    pub(crate) writer: WalWriter,
    pub(crate) restored: RestoredState,
    /// Entries to replay; `None` for a new member.
    start: Option<raft::StartState>,
    /// The last term and vote of the member.
    hard_state: raft::HardState,
    /// See [`RecoveredWal::has_suspect_end`].
    pub has_suspect_end: bool,
}

/// The content of a data directory.
pub enum DataDirContent {
    /// Nothing: this is a new member.
    Nothing(NoLog, Box<RestoredState>),
    /// Existing data, ready to resume from.
    Log(Box<RecoveredData>),
}

/// Builds the state of a checkpoint whose segments are in memory. `hash_seed` keys private hash maps.
///
/// # Errors
/// A segment is corrupt.
pub fn restore_images<S: RecoveryDirectory>(
    images: Vec<Arc<AppendBuf>>,
    manifest: &(FileName, Vec<u8>),
    state: &[u8],
    hash_seed: u64,
) -> Result<RestoredState, CorruptFile> {
    let mut restore = begin_restore::<S>(manifest, state, hash_seed)?;
    let (files, workers) = (restore.files(), S::workers(restore.bytes()));
    let scanned = workers.map(images.into_iter().enumerate(), |(nth, image)| restore.scan(nth).finish(image));
    scanned.into_iter().try_for_each(|segment| restore.add_segment(segment))?;
    Ok(restore.finish(&files, workers))
}

/// Reads the checkpoint of this manifest without the WAL. Returns `None` if `fits`, called with its record bytes
/// and its number of keys, returns false.
///
/// # Errors
/// An I/O error, or a corrupt file.
pub fn read_checkpoint<S: RecoveryDirectory>(
    store: &S,
    manifest: FileName,
    hash_seed: u64,
    fits: impl FnOnce(u64, u64) -> bool,
) -> Result<Option<RestoredState>, RecoverError<S::Error>> {
    let restore = read_manifest(store, manifest, hash_seed)?;
    if !fits(restore.bytes(), restore.keys()) {
        return Ok(None);
    }
    let names = store.names().map_err(RecoverError::Store)?;
    load(store, restore, &names, &mut |_, _, _| ()).map(Some)
}

/// Reads a checkpoint's manifest and state file, but not its records.
fn read_manifest<S: RecoveryDirectory>(
    store: &S,
    manifest: FileName,
    hash_seed: u64,
) -> Result<CheckpointReader, RecoverError<S::Error>> {
    let read = |name| store.read(name).map_err(RecoverError::Store);
    let (manifest, state) = ((manifest, read(manifest)?), read(FileName::State(manifest.number()))?);
    begin_restore::<S>(&manifest, &state, hash_seed).map_err(RecoverError::Checkpoint)
}

/// A callback for startup progress. It gets the current phase, the amount done and the total.
pub type OnProgress<'a> = &'a mut (dyn FnMut(&'static str, u64, u64) + Send);

/// Reads the newest checkpoint and the WAL after it, and changes nothing. `hash_seed` keys private hash maps.
///
/// # Errors
/// An I/O error, or the reason why the data cannot be used.
pub fn read<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    hash_seed: u64,
    on_progress: OnProgress<'_>,
) -> Result<(RestoredState, RecoveryOutcome), RecoverError<S::Error>> {
    reject_repair(store)?;
    read_checkpoint_and_wal(config, store, None, hash_seed, on_progress)
}

/// Fails if a repair from the peers is unfinished, because the data may lack acknowledged writes. Only a server may use
/// such data: it restricts its votes until it has caught up (`VoteFloor`).
fn reject_repair<S: RecoveryDirectory>(store: &S) -> Result<(), RecoverError<S::Error>> {
    let markers = store.repair_markers().map_err(RecoverError::Store)?;
    if markers.is_empty() { Ok(()) } else { Err(RecoverError::UnderRepair) }
}

/// Like [`read`], but needs no more memory than a server's startup. It may create unnamed temporary files.
///
/// # Errors
/// As for [`read`].
pub fn read_within_memory<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    hash_seed: u64,
    on_progress: OnProgress<'_>,
) -> Result<(RestoredState, RecoveryOutcome), RecoverError<S::Error>> {
    reject_repair(store)?;
    read_checkpoint_and_wal(config, store, store.memory(), hash_seed, on_progress)
}

/// Reads the newest checkpoint and the WAL after it, and checks that they match. If `memory` may not fit both the
/// checkpoint and the WAL, entries that the checkpoint covers are dropped.
fn read_checkpoint_and_wal<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    memory: Option<MemoryUse>,
    hash_seed: u64,
    on_progress: OnProgress<'_>,
) -> Result<(RestoredState, RecoveryOutcome), RecoverError<S::Error>> {
    let names = store.names().map_err(RecoverError::Store)?;
    let (restored, log) = match CheckpointReader::newest(&names) {
        None => {
            let restored = RestoredState::empty(hash_seed, S::PAGES, &names);
            let payloads = PayloadPolicy::after(LogIndex(0), replay_budget(memory));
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
                // Read the WAL first: that briefly needs memory for two segments, which is available only before
                // the keys are loaded.
                let payloads = PayloadPolicy::after(restore.applied(), memory.replay_budget(restore.keys()));
                let log = read_log(config, store, start, Some(payloads), &mut |_, _, _| ());
                (load(store, restore, &names, on_progress)?, log)
            } else {
                // The WAL was written bypassing the page cache, so reading it waits for the disk and can overlap
                // the load. It is short, so only the checkpoint's progress is shown.
                store.read_beside(
                    || load(store, restore, &names, on_progress),
                    |store| read_log(config, store, start, None, &mut |_, _, _| ()),
                )?
            }
        }
    };
    match log.and_then(|outcome| check_wal_matches_checkpoint(outcome, &restored)) {
        // A state file without a manifest suggests that the manifest is lost, not that the WAL is corrupt.
        Err(RecoverError::Rejected(rejected)) if restored.identity.is_none() => {
            let states = names.iter().filter(|name| matches!(name, FileName::State(_)));
            let newest = states.map(|state| FileName::Manifest(state.number())).max();
            Err(newest.map_or(RecoverError::Rejected(rejected), RecoverError::ManifestMissing))
        }
        outcome => Ok((restored, outcome?)),
    }
}

/// How many bytes of WAL entries may stay in memory, given a `memory` measurement that already includes the keys.
/// `None` means unlimited memory.
fn replay_budget(memory: Option<MemoryUse>) -> u64 {
    memory.map_or(u64::MAX, |memory| memory.replay_budget(0))
}

/// Reads the WAL from `start`. `payloads` decides which entries are kept in memory, spilled to files or dropped. With
/// `None`, all stay in memory.
fn read_log<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    start: RecoveryStart,
    mut payloads: Option<PayloadPolicy>,
    on_progress: OnProgress<'_>,
) -> Result<RecoveryOutcome, RecoverError<S::Error>> {
    // Read the end mark first, because a running member may append meanwhile.
    let mark = store.end_mark();
    let segments = store.segments().map_err(RecoverError::Store)?;
    let mut blocks = Vec::with_capacity(segments.len());
    for (number, _) in &segments {
        let bytes = store.read_head(*number, wal::SEGMENT_HEADER_BYTES).map_err(RecoverError::Store)?;
        blocks.push(SegmentBlock { number: *number, bytes });
    }
    let mut recovery = WalRecovery::new(config, start, blocks).map_err(RecoverError::Rejected)?;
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
            payloads.drop_or_spill(recovery.payloads_mut(), |bytes| store.copy_to_file(bytes));
        }
    }
    let rejection = |rejected| {
        if segments.is_empty() { RecoverError::LogMissing } else { RecoverError::Rejected(rejected) }
    };
    let mut outcome = recovery.finish(mark).map_err(rejection)?;
    if let (RecoveryOutcome::Log(log), Some(payloads)) = (&mut outcome, payloads) {
        log.entries.retain(|entry| payloads.is_wanted(entry.index));
        log.entries.shrink_to_fit();
    }
    Ok(outcome)
}

/// Returns `outcome`, or fails with `LogMissing` if there is a checkpoint and the WAL is missing, belongs to another
/// member, or ends before the checkpoint.
fn check_wal_matches_checkpoint<E>(
    outcome: RecoveryOutcome,
    restored: &RestoredState,
) -> Result<RecoveryOutcome, RecoverError<E>> {
    let Some(identity) = restored.identity else { return Ok(outcome) };
    match &outcome {
        RecoveryOutcome::Log(log) if log.identity == identity && log.last.1 >= restored.applied.1 => {
            Ok(outcome)
        }
        RecoveryOutcome::Log(_) | RecoveryOutcome::NoLog(_) => Err(RecoverError::LogMissing),
    }
}

/// Reads the newest checkpoint and the WAL after it, then starts a fresh WAL segment if the disk has space for
/// one. `hash_seed` keys private hash maps.
///
/// # Errors
/// An I/O error, or the reason why the data cannot be used. Nothing was changed then.
pub fn recover<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    hash_seed: u64,
    on_progress: OnProgress<'_>,
) -> Result<DataDirContent, RecoverError<S::Error>> {
    let (restored, outcome) = read_within_memory(config, store, hash_seed, on_progress)?;
    resume(config, store, restored, outcome, on_progress)
}

/// Prepares the recovered WAL for its next write, in a fresh segment or, on a full disk, in the last one. Without a
/// WAL, nothing is written.
fn resume<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    restored: RestoredState,
    outcome: RecoveryOutcome,
    on_progress: OnProgress<'_>,
) -> Result<DataDirContent, RecoverError<S::Error>> {
    let recovered = match outcome {
        RecoveryOutcome::NoLog(none) => return Ok(DataDirContent::Nothing(none, Box::new(restored))),
        RecoveryOutcome::Log(recovered) => recovered,
    };
    if let Some(warning) = recovered.verdict.warning() {
        tracing::warn!("{warning}");
    }
    let (mut recovered, writer) = match create_fresh_segment(store, &recovered.fresh) {
        Err(error) if S::is_full(&error) => {
            // The WAL is read again, and two copies may not fit in memory.
            drop(recovered);
            resume_in_place(config, store, &restored, on_progress)?
        }
        made => {
            let written = made.and_then(|()| fill_fresh_segment(store, &recovered.fresh));
            written.map_err(RecoverError::Store)?;
            let writer = WalWriter::resume(config, recovered.resume.clone());
            (recovered, writer)
        }
    };
    let start = take_start(&restored, &mut recovered);
    let RecoveredWal { identity, hard_state, has_suspect_end, .. } = *recovered;
    Ok(DataDirContent::Log(Box::new(RecoveredData {
        identity,
        writer,
        restored,
        start,
        hard_state,
        has_suspect_end,
    })))
}

/// Takes the WAL's entries, and returns the state that Raft resumes with. Returns `None` for an empty WAL, as left
/// by a crash between its creation and its first batch.
pub fn take_start(restored: &RestoredState, recovered: &mut RecoveredWal) -> Option<raft::StartState> {
    let applied = restored.applied.1;
    // The WAL's commit index can lag, because a commit alone triggers no write. Everything in a checkpoint was
    // committed.
    let commit = recovered.hard_state.commit.max(applied);
    let (before, entries) = raft_log_from_entries(restored, std::mem::take(&mut recovered.entries));
    (recovered.last.1 != LogIndex(0)).then(|| raft::StartState {
        conf_state: conf_state(&restored.replicated.members),
        hard_state: raft::HardState { commit, ..recovered.hard_state },
        before,
        entries,
        applied,
    })
}

/// Builds Raft's log from the WAL's `entries`. Returns the term and index before its first entry, and its entries. All
/// are kept if they begin where the checkpoint says that the WAL does. Otherwise early entries were overwritten or
/// dropped, and only those after the checkpoint are kept.
fn raft_log_from_entries(
    restored: &RestoredState,
    mut entries: Vec<Entry>,
) -> ((Term, LogIndex), Vec<Entry>) {
    let before = restored.log.before;
    if entries.first().map_or(before.1 >= restored.applied.1, |first| first.index == before.1.next()) {
        return (before, entries);
    }
    entries.retain(|entry| entry.index > restored.applied.1);
    (restored.applied, entries)
}

/// Continues in the last segment because the disk is full, so that the server can start and data can be deleted.
fn resume_in_place<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    restored: &RestoredState,
    on_progress: OnProgress<'_>,
) -> Result<(Box<RecoveredWal>, WalWriter), RecoverError<S::Error>> {
    store.settle_segments().map_err(RecoverError::Store)?;
    let payloads = PayloadPolicy::after(restored.applied.1, replay_budget(store.memory()));
    let outcome = check_wal_matches_checkpoint(
        read_log(config, store, restored.log, Some(payloads), on_progress)?,
        restored,
    )?;
    let RecoveryOutcome::Log(recovered) = outcome else {
        return Err(RecoverError::LogMissing);
    };
    let writer = WalWriter::resume(config, recovered.in_place.clone());
    Ok((recovered, writer))
}

/// Decodes the manifest and the state of a checkpoint.
fn begin_restore<S: RecoveryDirectory>(
    (name, manifest): &(FileName, Vec<u8>),
    state: &[u8],
    hash_seed: u64,
) -> Result<CheckpointReader, CorruptFile> {
    let mut restore = CheckpointReader::new(*name, manifest, hash_seed, S::PAGES)?;
    restore.add_state(state)?;
    Ok(restore)
}

/// Reads the records of a checkpoint, and builds the state. `names` lists all files in the directory.
fn load<S: RecoveryDirectory>(
    store: &S,
    mut restore: CheckpointReader,
    names: &[FileName],
    on_progress: OnProgress<'_>,
) -> Result<RestoredState, RecoverError<S::Error>> {
    let (total, mut done) = (restore.bytes(), 0);
    on_progress("reading the checkpoint", 0, total);
    let step = store.memory().and_then(|memory| memory.startup_read_batch_bytes(total, restore.keys()));
    step.into_iter().for_each(|bytes| restore.use_memory_maps(bytes));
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

/// Creates the WAL of a new member. `salt` is random.
///
/// # Errors
/// An I/O error.
pub fn create<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    none: &NoLog,
    restored: RestoredState,
    salt: u64,
    identity: WalIdentity,
) -> Result<RecoveredData, S::Error> {
    let (fresh, resume) = none.create(&config, salt, identity);
    let writer = write_fresh(config, store, &fresh, resume)?;
    Ok(RecoveredData {
        identity,
        writer,
        restored,
        start: None,
        hard_state: raft::HardState::default(),
        has_suspect_end: false,
    })
}

/// Creates a WAL that begins with `entries`, for a member whose state up to `applied` was imported. The member's
/// checkpoint must record [`wal::RecoveryStart::after`] `applied` as the start of its WAL. `salt` is random.
///
/// # Errors
/// An I/O error.
pub fn create_after<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    salt: u64,
    identity: WalIdentity,
    hard_state: raft::HardState,
    applied: (Term, LogIndex),
    entries: &[Entry],
) -> Result<(), S::Error> {
    let (fresh, resume) = NoLog::EMPTY.create_after(&config, salt, identity, hard_state, applied, entries);
    write_fresh(config, store, &fresh, resume).map(drop)
}

/// Creates and fills the WAL segment `fresh`, and returns a writer that continues at `resume`. This must precede any
/// other WAL write.
pub(crate) fn write_fresh<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    fresh: &FreshSegment,
    resume: ResumePoint,
) -> Result<WalWriter, S::Error> {
    create_fresh_segment(store, fresh)?;
    fill_fresh_segment(store, fresh)?;
    Ok(WalWriter::resume(config, resume))
}

/// Creates or recycles the file for the WAL segment `fresh`, without writing its contents.
fn create_fresh_segment<S: RecoveryDirectory>(store: &S, fresh: &FreshSegment) -> Result<(), S::Error> {
    make_segment(store, fresh.number, fresh.segment_bytes, fresh.recycled)
}

/// Creates a segment, by recycling an obsolete one if there is one.
fn make_segment<S: RecoveryDirectory>(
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

/// Writes the contents of a fresh segment, the header last, so that a segment with a valid header is complete.
fn fill_fresh_segment<S: RecoveryDirectory>(store: &S, fresh: &FreshSegment) -> Result<(), S::Error> {
    store.write_synced(fresh.number, wal::SEGMENT_HEADER_BYTES as u64, &fresh.batches)?;
    store.write_synced(fresh.number, 0, &fresh.header)
}

impl RecoveredData {
    /// True if the WAL has no entries yet.
    pub fn is_new(&self) -> bool {
        self.start.is_none()
    }

    /// What the data says about the members, or `None` if it is new.
    pub fn members(&self) -> Option<StoredMembers> {
        self.start.as_ref().map(|start| stored_members(&self.restored, start, self.identity.member_id))
    }

    /// The index of the last entry in the WAL.
    pub fn last_index(&self) -> LogIndex {
        self.writer.persisted().index
    }

    /// Starts Raft according to a plan for this data. `founders` are the members of a new cluster.
    ///
    /// # Errors
    /// The WAL and the checkpoint contradict each other, or there is no voter.
    pub fn start_raft(
        &mut self,
        plan: &BootPlan,
        config: raft::RaftConfig,
        founders: &[Member],
    ) -> Result<Raft, StartRejected> {
        let config = plan.raft(config);
        // A member without entries may already have voted, and must keep that vote.
        let hard_state = raft::HardState { commit: LogIndex(0), ..self.hard_state };
        let start =
            self.start.take().unwrap_or(raft::StartState { hard_state, ..raft::StartState::default() });

        match plan.origin {
            Origin::Bootstrap => Ok(bootstrap_raft(config, founders)),
            Origin::Join | Origin::Resume => Raft::restart(config, start),
            Origin::DropOthers => {
                let conf_state =
                    ConfState { voters: vec![MemberId(self.identity.member_id)], learners: Vec::new() };
                Raft::restart(config, raft::StartState { conf_state, ..start })
            }
        }
    }
}

/// Starts Raft for a member of a new cluster.
pub fn bootstrap_raft(config: raft::RaftConfig, members: &[Member]) -> Raft {
    let members = members.iter().map(|member| (MemberId(member.id), context::encode(member).into()));
    Raft::bootstrap(config, members.collect())
}
