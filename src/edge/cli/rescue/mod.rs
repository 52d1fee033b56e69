//! Reads data directories of stopped members, to save their data, bootstrap a new cluster, or roll back.
//!
//! Owns: the commands `etchd inspect --export`, `etchd recover` and `etchd rollback`, and their output.
//! Always true: a source directory is never written to, and no server can start on it while it is read. Data that
//! startup would accept is read by the startup code.
//! Not here: the formats, and salvaging corrupt files (`state::checkpoint`, `store::mvcc`, `consensus::wal`).

mod database;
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
use etchd_platform::datadir::{
    has_data_of_etcd, has_two_states, home, is_rolling_back, own_directory, unlocked,
};
use etchd_platform::disk::{DataDirectory, DiskError, LOCK, ReceivedFiles, take_shared_lock};
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit};
use etchd_platform::os::clock::Clock;
use etchd_sequencer::node;
use etchd_state::apply::Applier;
use etchd_state::apply::replay::replay;
use etchd_stdx::types::{LogIndex, Revision, Term};

/// A stopped member's data directory, opened read-only.
struct OfflineDataDir {
    data: DataDirectory,
    /// Locks on the data and WAL directories, which keep servers from starting.
    _locks: [Option<File>; 2],
}

impl OfflineDataDir {
    /// Opens a data directory, and locks servers out. `log` is its WAL directory, if that is separate. Fails if it
    /// has no etchd data, is in use, or has an unfinished rollback or snapshot install.
    fn open(directory: &Path, log: Option<&Path>) -> Result<OfflineDataDir, String> {
        let shown = directory.display();
        if is_rolling_back(directory) {
            return Err(DiskError::UnfinishedRollback(directory.to_owned()).to_string());
        }
        let own = own_directory(directory);
        if !own.try_exists().map_err(|error| format!("{shown}: {error}"))? {
            return Err(if has_data_of_etcd(directory) {
                format!("{shown} contains etcd data: use etchd import to read it")
            } else {
                format!("{shown} contains no etchd data")
            });
        }
        let own_lock = keep_servers_out(&own, directory)?;
        if has_two_states(directory) {
            return Err(DiskError::TwoStates(directory.to_owned()).to_string());
        }
        let received = ReceivedFiles::new(&home(directory));
        if received.mark().is_ok_and(|mark| mark.is_some()) {
            return Err(format!(
                "{shown} has just received a snapshot from another member, which is installed at the next \
                 startup: start the member once, then stop it"
            ));
        }
        let data = unlocked(directory, log);
        let is_empty = data.log().segments().is_ok_and(|segments| segments.is_empty());
        if log.is_none()
            && (is_empty || !data.log().path().exists())
            && let Ok(Some(former)) = data.recorded_wal_path()
            // A recorded default path only means that this directory was copied from another one.
            && !former.ends_with("etchd/log")
        {
            // Don't use the recorded path: in a copy, it leads to the WAL of the original or of another member.
            return Err(format!(
                "{shown} uses a separate WAL directory, originally {former:?}: add --wal-dir after {shown}. If \
                 {shown} is a copy, pass a copy of the WAL directory"
            ));
        }
        let wal_lock = keep_servers_out(data.log().path(), data.log().path())?;
        Ok(OfflineDataDir { data, _locks: [own_lock, wal_lock] })
    }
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
    /// True if the data is intact, but the directory that it was copied from had later writes.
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
        is_outdated_copy: log.verdict == wal::WalEnd::OutdatedCopy,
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
