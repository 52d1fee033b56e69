//! Recovery from a real data directory, and the error messages for the operator.

use std::io;
use std::panic::resume_unwind;
use std::path::{Display, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread;

use super::{
    DataDirContent, RecoverError, RecoveredData, RecoveryDirectory, RepairDecision, RepairDiagnosis,
    RepairStore, create, recover_or_repair,
};
use crate::config::ServerConfig;
use crate::start::{CORRUPTION_ADVICE, StartError, WRONG_LIST_ADVICE, data_error};
use bytes::Bytes;
use etchd_consensus::raft::StartRejected;
use etchd_consensus::repair::RepairMarker;
use etchd_consensus::wal::{self, WalError, WalIdentity};
use etchd_platform::disk::{DataDirectory, DiskError, NoteKind, load_workers};
use etchd_platform::log;
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit};
use etchd_platform::os::clock::Clock;
use etchd_platform::os::huge_pages::STORE_PAGES;
use etchd_platform::os::{mapped, memory};
use etchd_sequencer::boot::Survey;
use etchd_sequencer::node::MemoryUse;
use etchd_state::checkpoint::{CheckpointReader, CorruptionKind, Manifest};
use etchd_stdx::append::PageSource;
use etchd_stdx::prng::Prng;
use etchd_stdx::workers::Workers;
use etchd_store::files::FileName;
use etchd_store::mvcc::ScannedSegment;

/// The minimum memory per key during startup, in bytes.
pub(super) const KEY_BYTES_MIN: u64 = 100;

impl RecoveryDirectory for DataDirectory {
    type Error = DiskError;

    const PAGES: PageSource = STORE_PAGES;

    /// The number and the size in bytes of each WAL segment.
    fn segments(&self) -> Result<Vec<(u64, u64)>, DiskError> {
        self.log().segments()
    }

    /// Reads up to `bytes` bytes from the start of the WAL segment `number`.
    fn read_head(&self, number: u64, bytes: usize) -> Result<Vec<u8>, DiskError> {
        self.log().read_head(number, bytes)
    }

    fn read_segment(&self, number: u64) -> Result<Vec<u8>, DiskError> {
        self.log().read_segment(number)
    }

    /// Reads the separately stored record of where the WAL ends, if there is a valid one.
    fn end_mark(&self) -> Option<wal::EndMark> {
        self.log().read_end_mark()
    }

    /// Runs `read` on another thread while `load` runs on this one, and returns both results.
    fn read_beside<L, E, R: Send>(
        &self,
        load: impl FnOnce() -> Result<L, E>,
        read: impl FnOnce(&DataDirectory) -> R + Send,
    ) -> Result<(L, R), E> {
        thread::scope(|scope| {
            let reader = scope.spawn(|| read(self));
            Ok((load()?, reader.join().unwrap_or_else(|panic| resume_unwind(panic))))
        })
    }

    fn create_segment(&self, number: u64, bytes: u64) -> Result<(), DiskError> {
        self.log().create_segment(number, bytes)
    }

    /// Reuses the file of the WAL segment `old` as the segment `number`.
    fn recycle_segment(&self, old: u64, number: u64) -> Result<(), DiskError> {
        self.log().reuse_segment(old, number)
    }

    fn write_synced(&self, number: u64, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.log().write_synced(number, offset, bytes)
    }

    fn is_full(error: &DiskError) -> bool {
        error.is_full()
    }

    /// Fsyncs the WAL segments and evicts them from the page cache.
    fn settle_segments(&self) -> Result<(), DiskError> {
        self.log().sync_and_evict()
    }

    /// The contents of each copy of the marker file that records an unfinished repair.
    fn repair_markers(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        self.evidence().read_markers().map_err(marker_failed(self, "read"))
    }

    /// The names of all checkpoint files.
    fn names(&self) -> Result<Vec<FileName>, DiskError> {
        self.files().names()
    }

    fn read(&self, name: FileName) -> Result<Vec<u8>, DiskError> {
        self.files().read(name)
    }

    /// Reads and scans the checkpoint's record segments that `restore` needs next. `on_read` gets the bytes read so
    /// far.
    fn read_segments(
        &self,
        restore: &CheckpointReader,
        on_read: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Vec<Result<ScannedSegment, CorruptionKind>>, DiskError> {
        self.files().read_segments(restore, on_read)
    }

    /// The process's current memory usage and limits.
    fn memory(&self) -> Option<MemoryUse> {
        Some(memory::measure())
    }

    /// Copies `bytes` to a memory-mapped temporary file, so that they can be paged out. On failure, logs a warning and
    /// returns `None`.
    fn copy_to_file(&self, bytes: &[u8]) -> Option<Bytes> {
        let warn = |error: &_| {
            let what_to_do =
                "if the server is OOM-killed during startup, free up disk space or raise the memory limit";
            tracing::warn!(%error, what_to_do, "cannot create a temporary file; keeping a large WAL in memory");
            // The process may be OOM-killed before the logging thread runs.
            log::flush();
        };
        mapped::temporary_copy(self.files().path(), bytes).inspect_err(warn).ok()
    }

    /// The threads to use for loading this many bytes.
    fn workers(bytes: u64) -> Workers {
        load_workers(bytes)
    }
}

/// Returns a closure that wraps an I/O error with `action` and the path of the repair marker.
fn marker_failed(data: &DataDirectory, action: &'static str) -> impl FnOnce(io::Error) -> DiskError {
    let [_, path] = data.evidence().marker_paths();
    move |error| DiskError::Failed { action, path, error }
}

impl RepairStore for DataDirectory {
    fn is_unreadable(error: &DiskError) -> bool {
        error.is_unreadable()
    }

    /// Says what is corrupt, and gives the name of the affected file, if any.
    fn describe(&self, error: &RecoverError<DiskError>) -> (String, Option<String>) {
        let (what, path) = describe_corruption(error, self);
        (what, path.and_then(|path| Some(path.file_name()?.to_str()?.to_owned())))
    }

    /// True if a snapshot's install marker is still there, or is unreadable. Startup has already tried to finish the
    /// install, so it must have failed.
    fn has_corrupt_install(&self) -> bool {
        !matches!(self.received().mark(), Ok(None))
    }

    fn has_lost_end_mark(&self) -> bool {
        DataDirectory::has_lost_end_mark(self)
    }

    /// Writes the repair marker, after freeing the disk space that is reserved for this purpose.
    fn write_marker(&self, marker: &RepairMarker) -> Result<(), DiskError> {
        let evidence = self.evidence();
        let written = evidence.free_reserve().and_then(|()| evidence.write_marker(Some(&marker.encode())));
        written.map_err(marker_failed(self, "write"))
    }

    /// Moves the corrupt data to a quarantine directory.
    fn set_aside(&self, marker: &RepairMarker) -> Result<(), DiskError> {
        // The end mark goes with the WAL.
        self.remove_note(NoteKind::ExpectsEndMark)?;

        let (action, path) = ("set aside the corrupt data in", self.files().path().to_owned());
        self.evidence().set_aside(marker).map_err(|error| DiskError::Failed { action, path, error })
    }
}

/// Recovers or repairs the member's data, or creates the WAL of a new member. Also returns the marker of a repair
/// in progress. See [`recover_or_repair`].
///
/// # Errors
/// Returns the reason why the data can't be used, or why no new member can be created.
pub fn open(
    config: &ServerConfig,
    data: &DataDirectory,
    survey: &Survey,
    mut decide: impl FnMut(&RepairDiagnosis) -> RepairDecision,
) -> Result<(RecoveredData, Option<RepairMarker>), StartError> {
    check_memory(data)?;
    let retained_bytes = config.storage.retained_wal_bytes(data.log().space());
    let wal_config = wal::WalConfig { retained_bytes, ..wal::WalConfig::standard() };
    let mut seeds = Prng::new(Clock.entropy_u64());

    // After a wait for the peers, the files are read from the start again.
    let progress = Mutex::new(ProgressDisplay::of(ProgressUnit::Bytes));
    let progress = || progress.lock().unwrap_or_else(PoisonError::into_inner);
    let mut on_progress = |what, done, total| progress().update(what, done, total);
    let found = recover_or_repair(wal_config, data, &mut seeds, &mut on_progress, |diagnosis| {
        *progress() = ProgressDisplay::of(ProgressUnit::Bytes);
        decide(diagnosis)
    });
    progress().end();
    match found.map_err(|error| recover_error(error, data))? {
        (DataDirContent::Log(log), marker) => Ok((*log, marker)),
        (DataDirContent::Nothing(none, restored), _) => {
            reject_emptied_log(survey, config.storage.no_fsync)?;
            let bootstrap = config.cluster.bootstrap.clone().map_err(StartError::Bootstrap)?;
            let identity = WalIdentity { cluster_id: bootstrap.cluster_id, member_id: bootstrap.member_id };
            let salt = Clock.entropy_u64();
            Ok((create(wal_config, data, &none, *restored, salt, identity).map_err(data_error)?, None))
        }
    }
}

/// Rejects a checkpoint that needs more resident memory than the limit allows, because the process would be
/// OOM-killed without a message.
///
/// # Errors
/// The required memory and the limit.
pub fn check_memory(data: &DataDirectory) -> Result<(), StartError> {
    // Recovery itself reports an unreadable manifest.
    let read = || Manifest::decode(&data.read(CheckpointReader::newest(&data.names().ok()?)?).ok()?).ok();
    let Some(manifest) = read() else { return Ok(()) };
    let memory = memory::measure();
    let used = match memory.budget {
        Some(_) => manifest.marks.keys.saturating_mul(KEY_BYTES_MIN),
        None => manifest.segments.iter().fold(0, |sum: u64, segment| sum.saturating_add(segment.bytes)),
    };
    if used <= memory.hard_limit {
        return Ok(());
    }
    let what = MemoryUse { used, ..memory }
        .shortage_message(&format!("the data in {}", data.files().path().display()));
    Err(StartError::Other { what, advice: crate::shortage::advice().to_owned() })
}

/// Converts a recovery error to an error for the operator.
pub fn recover_error(error: RecoverError<DiskError>, data: &DataDirectory) -> StartError {
    let unchanged = format!("{}; nothing was changed", describe_corruption(&error, data).0);
    match error {
        RecoverError::Store(error) => data_error(error),
        RecoverError::UnderRepair => under_repair(data),
        RecoverError::Rejected(WalError::OtherVersion { segment, found, known }) => StartError::Other {
            what: format!(
                "{} was written in format {found} by a newer etchd; this version reads format {known}",
                data.log().segment_path(segment).display()
            ),
            advice: "start the newer version, or choose another --data-dir".to_owned(),
        },
        RecoverError::LogMissing => StartError::Other { what: unchanged, advice: missing_log_advice() },
        RecoverError::EndMarkMissing => {
            StartError::Preflight { what: unchanged, advice: end_mark_consent(data) }
        }
        RecoverError::CorruptMarker | RecoverError::CorruptInstall => {
            StartError::Other { what: unchanged, advice: CORRUPTION_ADVICE.to_owned() }
        }
        RecoverError::Rejected(_) | RecoverError::Checkpoint(_) | RecoverError::ManifestMissing(_) => {
            StartError::Corrupt(unchanged)
        }
    }
}

/// Says what is corrupt, and in which file.
fn describe_corruption(error: &RecoverError<DiskError>, data: &DataDirectory) -> (String, Option<PathBuf>) {
    let in_file = |path: PathBuf, text: &dyn Fn(Display<'_>) -> String| (text(path.display()), Some(path));
    match error {
        RecoverError::Store(error @ DiskError::Failed { path, .. }) => {
            (error.to_string(), Some(path.clone()))
        }
        RecoverError::Rejected(WalError::Corrupt(corrupt)) => {
            in_file(data.log().segment_path(corrupt.segment), &|file| {
                format!("the WAL is corrupt at {file}, offset {} ({corrupt})", corrupt.offset)
            })
        }
        RecoverError::Checkpoint(corruption) => in_file(data.files().path_of(corruption.file), &|file| {
            format!("the checkpoint is corrupt at {file}: {}", corruption.kind)
        }),
        RecoverError::ManifestMissing(name) => in_file(data.files().path_of(*name), &|file| {
            format!("{file} is missing: the WAL continues from that checkpoint")
        }),
        RecoverError::LogMissing => in_file(data.log().path().to_owned(), &|wal| {
            format!("{wal} does not contain the WAL for the checkpoint in {}", data.files().path().display())
        }),
        RecoverError::CorruptMarker => {
            let [_, marker] = data.evidence().marker_paths();
            in_file(marker, &|file| format!("{file}, the marker of an unfinished repair, is corrupt"))
        }
        RecoverError::CorruptInstall => in_file(data.received().directory().to_owned(), &|directory| {
            format!("the snapshot in {directory} is corrupt")
        }),
        RecoverError::EndMarkMissing => in_file(data.log().path().join(wal::END_MARK_FILE), &|file| {
            format!("{file} is missing, so the last WAL segment may be missing too")
        }),
        RecoverError::Store(_) | RecoverError::Rejected(_) | RecoverError::UnderRepair => Default::default(),
    }
}

/// How an operator lets a member vote with a WAL whose end mark is missing.
pub fn end_mark_consent(data: &DataDirectory) -> String {
    let note = data.note(NoteKind::ExpectsEndMark);
    format!(
        "if no WAL segment was lost, or you accept that acknowledged writes may be, delete {}",
        note.path().display()
    )
}

/// The error for a tool that finds an unfinished repair, which only a server can continue.
pub fn under_repair(data: &DataDirectory) -> StartError {
    let [_, marker] = data.evidence().marker_paths();
    let former = data.evidence().directories().pop().map(|evidence| {
        format!(" To salvage its former data, run `etchd inspect {} --export FILE`", evidence.display())
    });
    StartError::Preflight {
        what: format!(
            "this member is being repaired from its peers, so its data is incomplete (see {}); nothing was changed",
            marker.display()
        ),
        advice: format!(
            "start the member as usual until the repair has finished, or use another member's data or a backup.{}",
            former.unwrap_or_default()
        ),
    }
}

/// The error for the operator if Raft can't resume with the data.
pub fn raft_error(rejected: StartRejected) -> StartError {
    let (what, advice) = match rejected {
        StartRejected::Log => {
            ("cannot resume from the WAL: it does not match the checkpoint", CORRUPTION_ADVICE)
        }
        StartRejected::NoVoter => ("the stored member list is wrong: it has no voter", WRONG_LIST_ADVICE),
    };
    StartError::Other { what: what.to_owned(), advice: advice.to_owned() }
}

/// Called when the WAL's segments are empty. Fails if a recorded WAL location proves that the member once had a WAL.
/// Passes with `no_fsync`, because a power failure may then empty the segments.
///
/// # Errors
/// The member is not new.
pub fn reject_emptied_log(survey: &Survey, no_fsync: bool) -> Result<(), StartError> {
    if no_fsync || survey.wal.recorded.is_none() {
        return Ok(());
    }
    let wal = survey.paths.wal.display();
    let what = format!("the WAL in {wal} is corrupt: its files are empty; nothing was changed");
    Err(StartError::Other { what, advice: CORRUPTION_ADVICE.to_owned() })
}

/// The advice for a WAL that is no longer at its recorded location.
fn missing_log_advice() -> String {
    format!(
        "mount the missing volume, or specify the previous --wal-dir. If the WAL is lost, {CORRUPTION_ADVICE}"
    )
}
