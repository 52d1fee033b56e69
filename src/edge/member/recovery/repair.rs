//! Starts a member without its corrupt data, so that its peers send it theirs.
//!
//! ```text
//! a peer confirms --> marker --> the data is set aside --> marker --> an empty WAL --> marker --> Raft runs
//! ```
//!
//! Always true: nothing changes before a peer has responded. From then on a marker records the [`VoteFloor`], so the
//! repair resumes after a crash at any step. The server and the simulator use the same steps.

use super::payloads::PayloadPolicy;
use super::{
    DataDirContent, OnProgress, RecoverError, RecoveryDirectory, create, read_checkpoint_and_wal, read_log,
    resume,
};
use etchd_consensus::cluster::change::apply_change;
use etchd_consensus::raft::VoteFloor;
use etchd_consensus::repair::{RepairMarker, RepairStage};
use etchd_consensus::wal::{self, IntactWalState, Lsn, RecoveryOutcome, WalError};
use etchd_state::checkpoint::{CheckpointReader, Manifest, ReplicatedState, RestoredState};
use etchd_stdx::prng::Prng;
use etchd_stdx::types::LogIndex;
use etchd_store::files::FileName;

/// The data directory operations that a repair needs. Each is idempotent, and durable when it returns.
pub trait RepairStore: RecoveryDirectory {
    /// True if a file is missing, or the disk failed to read it.
    fn is_unreadable(error: &Self::Error) -> bool;

    /// Describes the corruption for the operator. Also returns the name of the corrupt file, if it is known.
    fn describe(&self, error: &RecoverError<Self::Error>) -> (String, Option<String>);

    /// True if startup could not finish the install of a snapshot, because its files are corrupt.
    fn has_corrupt_install(&self) -> bool;

    /// True if the WAL's end mark is missing, although it has been durable.
    fn has_lost_end_mark(&self) -> bool;

    /// Replaces both copies of the file that records an unfinished repair, first the copy in the WAL directory.
    fn write_marker(&self, marker: &RepairMarker) -> Result<(), Self::Error>;

    /// Moves a received snapshot, the checkpoints and the WAL to a directory of their own.
    fn set_aside(&self, marker: &RepairMarker) -> Result<(), Self::Error>;
}

/// A repair that needs the confirmation of the peers.
#[derive(Clone, Debug)]
pub struct RepairDiagnosis {
    /// The proposed marker. Its members are those that the readable data still lists.
    pub marker: RepairMarker,
    /// True if the corrupt files cannot hide any further member.
    pub has_all_members: bool,
    /// True if nothing is known to be wrong, except that the WAL's end mark is missing.
    pub lacks_only_end_mark: bool,
}

/// What to do about a [`RepairDiagnosis`].
pub enum RepairDecision {
    /// Proceed with this marker from [`RepairMarker::confirm`].
    Repair(RepairMarker),
    /// Read the files again.
    Recheck,
    /// Read the files again, and accept a WAL without its end mark.
    TrustWal,
    /// Fail startup.
    Stop,
}

/// Like [`super::recover`], but repairs corrupt data if `decide` agrees, and resumes an unfinished repair.
/// Returns the marker of a repair in progress.
///
/// # Errors
/// An I/O error, or the reason why the data cannot be used.
pub fn recover_or_repair<S: RepairStore>(
    config: wal::WalConfig,
    store: &S,
    seeds: &mut Prng,
    on_progress: OnProgress<'_>,
    mut decide: impl FnMut(&RepairDiagnosis) -> RepairDecision,
) -> Result<(DataDirContent, Option<RepairMarker>), RecoverError<S::Error>> {
    let (hash_seed, mut has_reread, mut trusts_wal) = (seeds.next_u64(), false, false);
    let of_marker = |marker: &RepairMarker| RepairDiagnosis {
        marker: marker.clone(),
        has_all_members: true,
        lacks_only_end_mark: false,
    };
    loop {
        let copies = store.repair_markers().map_err(RecoverError::Store)?;
        let marker = copies.iter().find_map(|copy| RepairMarker::decode(copy));
        let read = match &marker {
            Some(marker) if marker.stage == RepairStage::MovingData => Err(RecoverError::UnderRepair),
            None if !copies.is_empty() => Err(RecoverError::CorruptMarker),
            _ if store.has_corrupt_install() => Err(RecoverError::CorruptInstall),
            _ => read_checkpoint_and_wal(config, store, store.memory(), hash_seed, on_progress),
        };
        let error = match (read, marker.clone()) {
            (Ok((_, RecoveryOutcome::Log(_))), _) if !trusts_wal && store.has_lost_end_mark() => {
                RecoverError::EndMarkMissing
            }
            (Ok((restored, outcome)), None) => {
                return Ok((resume(config, store, restored, outcome, on_progress)?, None));
            }
            (Ok((_, RecoveryOutcome::NoLog(_))), Some(marker)) if marker.stage == RepairStage::Rebuilding => {
                RecoverError::LogMissing
            }
            (Ok(read), Some(mut marker)) => {
                // A voter whose term the repair is waiting for may have been removed since.
                if marker.floor.is_none() {
                    match decide(&of_marker(&marker)) {
                        RepairDecision::Repair(confirmed) => marker = confirmed,
                        RepairDecision::Recheck | RepairDecision::TrustWal => continue,
                        RepairDecision::Stop => return Err(RecoverError::UnderRepair),
                    }
                }
                return resume_repair(config, store, read, marker, &copies, seeds.next_u64());
            }
            // On shared storage, all members can see the same transient error.
            (Err(RecoverError::Store(error)), _) if S::is_unreadable(&error) && !has_reread => {
                has_reread = true;
                continue;
            }
            (Err(error), _) => error,
        };
        let diagnosis = match (&error, &marker) {
            (RecoverError::UnderRepair, Some(marker)) => Some(of_marker(marker)),
            _ => diagnose(config, store, &error, marker.as_ref()).map_err(RecoverError::Store)?,
        };
        match diagnosis.map_or(RepairDecision::Stop, |diagnosis| decide(&diagnosis)) {
            RepairDecision::Repair(marker) => set_data_aside(store, marker).map_err(RecoverError::Store)?,
            RepairDecision::Recheck => {}
            RepairDecision::TrustWal => trusts_wal = true,
            RepairDecision::Stop => return Err(error),
        }
    }
}

/// Moves the corrupt data away. The marker is written before and after, so that a crash can resume either stage.
fn set_data_aside<S: RepairStore>(store: &S, marker: RepairMarker) -> Result<(), S::Error> {
    store.write_marker(&marker)?;
    store.set_aside(&marker)?;
    store.write_marker(&RepairMarker { stage: RepairStage::CreatingWal, ..marker })
}

/// Resumes with the data that the repair has received so far. It creates the WAL if there is none, and rewrites the
/// marker unless both of its `copies` on disk are current.
fn resume_repair<S: RepairStore>(
    config: wal::WalConfig,
    store: &S,
    (restored, outcome): (RestoredState, RecoveryOutcome),
    marker: RepairMarker,
    copies: &[Vec<u8>],
    salt: u64,
) -> Result<(DataDirContent, Option<RepairMarker>), RecoverError<S::Error>> {
    let log = match resume(config, store, restored, outcome, &mut |_, _, _| ())? {
        DataDirContent::Log(log) if log.identity == marker.identity => *log,
        DataDirContent::Log(_) => return Err(RecoverError::UnderRepair),
        DataDirContent::Nothing(none, restored) => {
            create(config, store, &none, *restored, salt, marker.identity).map_err(RecoverError::Store)?
        }
    };
    let marker = RepairMarker { stage: RepairStage::Rebuilding, ..marker };
    if copies != [marker.encode(), marker.encode()] {
        store.write_marker(&marker).map_err(RecoverError::Store)?;
    }
    Ok((DataDirContent::Log(Box::new(log)), Some(marker)))
}

/// Proposes a repair from what is still readable: the member's identity, its peers, and the term and log position that
/// its future votes must respect. Returns `None` if the error is not corruption, or if the identity is unknown.
/// `earlier` is the marker of a repair that the corruption interrupted.
pub(super) fn diagnose<S: RepairStore>(
    config: wal::WalConfig,
    store: &S,
    error: &RecoverError<S::Error>,
    earlier: Option<&RepairMarker>,
) -> Result<Option<RepairDiagnosis>, S::Error> {
    let trusts_wal = match error {
        RecoverError::Store(error) if !S::is_unreadable(error) => return Ok(None),
        RecoverError::Rejected(WalError::Corrupt(wal::CorruptionSite {
            corruption: wal::WalCorruption::ForeignSegment,
            ..
        }))
        | RecoverError::UnderRepair => return Ok(None),
        _ if error.is_other_version() => return Ok(None),
        // Each may stand for votes or acknowledgements that the WAL lacks.
        RecoverError::CorruptMarker | RecoverError::CorruptInstall | RecoverError::EndMarkMissing => false,
        _ => true,
    };
    let mut names = store.names()?;
    names.sort_unstable();
    let manifest =
        CheckpointReader::newest(&names).and_then(|name| Manifest::decode(&store.read(name).ok()?).ok());
    let mut states = names.iter().rev().filter(|name| matches!(name, FileName::State(_)));
    let state = states.find_map(|name| ReplicatedState::decode(&store.read(*name).ok()?).ok());
    let (mut segments, mut remains) = (store.segments()?, IntactWalState::default());
    segments.sort_unstable();
    for (number, _) in segments {
        remains.add_segment(&config, number, store.read_segment(number).ok().as_deref());
    }
    let identities =
        [manifest.as_ref().map(|it| it.identity), remains.identity, earlier.map(|it| it.identity)];
    let mut identities = identities.into_iter().flatten();
    let Some(identity) = identities.next().filter(|first| identities.all(|other| other == *first)) else {
        return Ok(None);
    };

    let whole_wal = manifest.as_ref().and_then(|manifest| floor_of_whole_wal(config, store, manifest));
    let (durable_to, applied) =
        manifest.map_or((Lsn(0), Default::default()), |it| (it.log.durable_to, it.applied));
    let floor = whole_wal
        .or(remains.floor(durable_to, store.end_mark()))
        .filter(|floor| trusts_wal && floor.last >= applied);
    let floor = earlier.map_or(floor, |earlier| Some(earlier.floor?.and(floor?)));

    let has_all_members = state.is_some() && whole_wal.is_some();
    let state = state.unwrap_or_default();
    let (mut members, mut removed) = (state.members.to_vec(), state.removed_members.ids.clone());
    // Changes that the state already includes, or that are invalid, have no effect.
    remains
        .changes
        .iter()
        .for_each(|change| _ = apply_change(&mut members, &mut removed, change, usize::MAX));
    members.extend(earlier.iter().flat_map(|earlier| earlier.members.clone()));
    let (reason, file) = store.describe(error);
    let marker = RepairMarker {
        identity,
        floor,
        members,
        reason,
        file,
        is_mismatch: false,
        stage: RepairStage::MovingData,
    };
    let lacks_only_end_mark = matches!(error, RecoverError::EndMarkMissing) && earlier.is_none();
    Ok(Some(RepairDiagnosis { marker, has_all_members, lacks_only_end_mark }))
}

/// The member's last term and log position ([`VoteFloor`]), from reading the WAL as normal recovery does. `None` if
/// that fails or finds no WAL. Unlike [`IntactWalState`], this tolerates a torn last write.
fn floor_of_whole_wal<S: RecoveryDirectory>(
    config: wal::WalConfig,
    store: &S,
    manifest: &Manifest,
) -> Option<VoteFloor> {
    let no_payloads = PayloadPolicy::after(LogIndex(u64::MAX), u64::MAX);
    match read_log(config, store, manifest.log, Some(no_payloads), &mut |_, _, _| ()).ok()? {
        RecoveryOutcome::Log(log) => Some(VoteFloor { term: log.hard_state.term, last: log.last }),
        RecoveryOutcome::NoLog(_) => None,
    }
}
