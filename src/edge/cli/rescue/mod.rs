//! Reads data directories of stopped members, to save their data, bootstrap a new cluster, or roll back.
//!
//! Owns: the commands `etchd inspect --export`, `etchd recover` and `etchd rollback`, and their output.
//! Always true: a source directory is never written to, and no server can start on it while it is read. Data that
//! startup would accept is read by the startup code.
//! Not here: the formats, and salvaging corrupt files (`state::checkpoint`, `store::mvcc`, `consensus::wal`).

mod database;
mod evidence;
mod export;
mod prompt;
mod recover;
pub mod rollback;
mod safeguards;
mod salvage;

use std::fs::File;
use std::path::Path;

pub use self::export::{ExportResult, export};
pub use self::recover::run;
pub use self::safeguards::RecoverySafeguards;
use etchd_consensus::raft::EntryKind;
use etchd_consensus::wal::{self, RecoveryOutcome, WalIdentity};
use etchd_member::recovery::{self, OnProgress, RecoverError, recover_error};
use etchd_platform::datadir::{DataDirLayout, read_only, survey};
use etchd_platform::disk::{DataDirectory, LOCK, take_shared_lock};
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit};
use etchd_platform::os::clock::Clock;
use etchd_sequencer::boot::{Conflict, DataDirState, Survey, classify, classify_for_salvage};
use etchd_sequencer::node;
use etchd_state::apply::Applier;
use etchd_state::apply::replay::replay;
use etchd_stdx::types::{LogIndex, Revision, Term};

/// A stopped member's data directory, opened read-only.
struct OfflineDataDir {
    layout: DataDirLayout,
    survey: Survey,
    data: DataDirectory,
    /// Locks on the data and WAL directories, which keep servers from starting.
    _locks: [Option<File>; 2],
}

impl OfflineDataDir {
    /// Locks servers out of a directory, and surveys it.
    fn lock(layout: DataDirLayout) -> Result<OfflineDataDir, String> {
        let paths = layout.paths();
        let locks =
            [keep_servers_out(&paths.own, &paths.data_dir)?, keep_servers_out(&paths.wal, &paths.wal)?];
        let survey = survey(&layout);
        Ok(OfflineDataDir { data: read_only(&survey), layout, survey, _locks: locks })
    }

    /// Fails unless this is etchd data with which a server would start, provided that its files are not corrupt.
    fn check(&self) -> Result<(), String> {
        self.check_state(classify(&self.survey).map_err(explain_conflict)?)
    }

    /// Like [`OfflineDataDir::check`], but accepts the conflicts that a salvage can report, and returns them.
    fn check_for_salvage(&self) -> Result<Vec<Conflict>, String> {
        let (state, conflicts) = classify_for_salvage(&self.survey).map_err(explain_conflict)?;
        self.check_state(state).map(|()| conflicts)
    }

    /// Fails unless the checkpoint and the WAL are etchd's and belong together.
    fn check_state(&self, state: DataDirState) -> Result<(), String> {
        let problem = match state {
            DataDirState::FormerLayout
            | DataDirState::Repairing
            | DataDirState::Imported
            | DataDirState::Member => return Ok(()),
            DataDirState::Empty => "contains no etchd data",
            DataDirState::Etcd => "contains etcd data: use etchd import to read it",
            DataDirState::TakeoverStaged => {
                "is in the middle of a takeover from etcd, which the next startup finishes: start the member once, then stop it"
            }
            DataDirState::Installing => {
                "has just received a snapshot from another member, which is installed at the next startup: start the member \
                 once, then stop it"
            }
        };
        Err(format!("{} {problem}", self.layout.data_dir.display()))
    }
}

fn explain_conflict(conflict: Conflict) -> String {
    format!("{conflict}\n{}.", conflict.advice())
}

/// Takes a shared lock on `directory`, so that no server can start on it. Returns `None` if it has no lock file, and
/// so cannot be in use. `shown` is the path to name in errors.
fn keep_servers_out(directory: &Path, shown: &Path) -> Result<Option<File>, String> {
    let Ok(lock) = File::open(directory.join(LOCK)) else { return Ok(None) };
    match take_shared_lock(&lock) {
        Ok(true) => Ok(Some(lock)),
        Ok(false) => Err(format!("a running server is using {}", shown.display())),
        Err(error) => Err(format!("{} can't be locked: {error}", shown.display())),
    }
}

/// The complete state of a stopped member.
struct OfflineState {
    /// The state after applying the last WAL entry.
    state: Applier,
    /// The cluster and the member that the data belongs to, if that can be read.
    identity: Option<WalIdentity>,
    /// Term and index of the last entry.
    last: (Term, LogIndex),
    /// The last entry that this member knows to be committed.
    committed: LogIndex,
    /// The revision after that entry, unless the data is corrupt.
    committed_revision: Option<Revision>,
    /// True if the membership in `state` includes an uncommitted change, so that the member would still need its
    /// peers after a restart.
    has_uncommitted_change: bool,
    /// True if the data is intact, but the directory that it was copied from had later writes, or may have had.
    is_outdated_copy: bool,
    /// True if the corruption may have lost changes to users or roles.
    is_auth_uncertain: bool,
    /// A description of each loss.
    lost: Vec<String>,
    /// A description of each corruption that was repaired.
    repaired: Vec<String>,
}

/// Runs `work`, and shows its progress in bytes on a terminal if it is slow.
fn with_progress<T>(work: impl FnOnce(OnProgress<'_>) -> T) -> T {
    let mut progress = ProgressDisplay::on_terminal(ProgressUnit::Bytes);
    let result = work(&mut |what, done, total| progress.update(what, done, total));
    progress.end();
    result
}

/// Reads the data as startup does, and falls back to salvaging it. The whole WAL is applied, including entries that
/// are not known to be committed.
fn read(data: &DataDirectory) -> Result<OfflineState, String> {
    let found = with_progress(|on_progress| {
        recovery::read(wal::WalConfig::standard(), data, Clock.entropy_u64(), on_progress)
    });
    let salvage = || with_progress(|on_progress| salvage::salvage(data, on_progress));
    let (restored, log) = match found {
        Ok((restored, RecoveryOutcome::Log(log))) => (restored, log),
        Ok((_, RecoveryOutcome::NoLog(_))) => return salvage(),
        Err(error) if error.is_other_version() => return Err(recover_error(error, data).to_string()),
        Err(RecoverError::UnderRepair) => {
            let error = recovery::under_repair(data);
            return Err(format!("{error}; {}", error.advice()));
        }
        Err(_) => return salvage(),
    };
    let mut contents = OfflineState {
        committed_revision: Some(restored.store.revision()),
        state: Applier::new(restored.store, restored.replicated, lease_ttl_min()),
        identity: Some(log.identity),
        last: log.last,
        committed: log.hard_state.commit.max(restored.applied.1),
        has_uncommitted_change: false,
        is_outdated_copy: log.verdict == wal::WalEnd::OutdatedCopy || data.has_lost_end_mark(),
        is_auth_uncertain: false,
        lost: Vec::new(),
        repaired: Vec::new(),
    };
    for entry in log.entries.iter().filter(|entry| entry.index > restored.applied.1) {
        if let Err(error) = replay(&mut contents.state, entry, None) {
            contents.lost.push(error.to_string());
        }
        if entry.index <= contents.committed {
            contents.committed_revision = Some(contents.state.store().revision());
        } else {
            contents.has_uncommitted_change |= entry.kind != EntryKind::Normal;
        }
    }
    Ok(contents)
}

/// The shortest TTL that a lease gets with the default election timeout, in seconds.
fn lease_ttl_min() -> i64 {
    node::NodeConfig::standard(0).ttl_seconds_min
}
