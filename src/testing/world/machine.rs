//! The machine of a member: its disk, the process that runs on it, and the operations that the process waits
//! for.
//!
//! Owns: everything that is lost or changes when the process dies or the power fails. Takes: file operations.
//! Gives: their results.
//! Always true: no process gets the result of an operation that an earlier life started.
//! Not here: when things happen (`World`), and how the member uses its files.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::corruption::DataIntegrity;
use super::forced::ForcedMachine;
use super::forgetful::LossyDisk;
use super::network::SimSocket;
use super::operator::MemberConfig;
use super::{LogWrite, ProcessDeath, SECOND};
use crate::history::SimTime;
use etchd_consensus::cluster::Member;
use etchd_consensus::wal;
use etchd_platform::io::Completion;
use etchd_platform::io::FileError;
use etchd_sequencer::etcd::received::SharedOutputs;
use etchd_state::checkpoint::check_file;
use etchd_state::shadow::ShadowVerdict;
use etchd_stdx::append::{BufAppender, PageSource};
use etchd_stdx::fetch::cold::Cache;
use etchd_stdx::simulated_disk::{DiskError, SimDisk};
use etchd_stdx::slab::Slab;
use etchd_stdx::time::Monotonic;
use etchd_store::files::StoredFile;
use etchd_store::files::{FileJob, RESERVE, ReceiveJob, SyncBatch, WAL_EXTENSION};

/// One life of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SimProcess {
    pub(super) member: usize,
    /// The number of this life, counted over all members.
    pub(super) life: usize,
}

/// The state of one machine.
pub(super) struct SimMachine {
    pub(super) disk: SimDisk,
    /// The member that runs on the machine; `None` if the machine is a spare.
    pub(super) member_config: Option<MemberConfig>,
    /// When the operator noticed that the member was removed and left it running. The member then has to
    /// learn of its removal and stop by itself.
    pub(super) left_alone: Option<SimTime>,
    /// The tokens that its last process has saved at a clean stop.
    pub(super) saved_tokens: Option<etchd_state::credentials::SavedTokens>,
    /// True if the member was removed. The machine is wiped when its process has ended.
    pub(super) is_given_up: bool,
    /// True if the machine stays faulty after the other faults are over.
    pub(super) is_faulty: bool,
    /// True if the process is never started again.
    pub(super) is_lost: bool,
    /// The number of the current life, or of the next one if no process runs.
    pub(super) life: usize,
    /// True while the process runs.
    pub(super) running: bool,
    /// True while the process accepts clients.
    pub(super) serving: bool,
    /// How the process dies, from the moment at which this is decided until the process has ended.
    pub(super) dying: Option<ProcessDeath>,
    /// The process is not started before this time.
    pub(super) down_until: SimTime,
    /// The process does nothing before this time, as if it were stopped by a signal.
    pub(super) paused_until: SimTime,
    pub(super) stop_requested: Arc<AtomicBool>,
    pub(super) integrity: DataIntegrity,
    pub(super) forced: ForcedMachine,
    /// When the process last received bytes.
    pub(super) received_at: SimTime,
    /// The completions that wait for each core.
    pub(super) completions: Vec<Vec<Completion<SimSocket>>>,
    /// The most receive buffers that a core has got in one turn.
    pub(super) buffers_of_turn_max: usize,
    /// For each core, whether another core has woken it.
    pub(super) wakes: Vec<Arc<AtomicBool>>,
    /// The link of each connection, and which end of it belongs to this machine.
    pub(super) connections: Slab<(usize, usize)>,
    pub(super) write: Option<LogWrite>,
    pub(super) skip_sync: bool,
    /// The disk completes nothing before this time.
    pub(super) disk_stuck_until: SimTime,
    /// The member applies no entry before this time.
    pub(super) applies_from: SimTime,
    /// The proxy in front of the peer port rejects connections before this time.
    pub(super) proxy_down_until: SimTime,
    /// The number of file jobs in flight.
    pub(super) file_jobs: u32,
    /// In a run with limits: the memory limit, and the member's usage after its last turn, in bytes.
    pub(super) memory_limit: u64,
    pub(super) memory_needed: u64,
    /// The limit that the member gets at its next measurement.
    pub(super) next_memory_limit: Option<u64>,
    /// The time since which clients have kept too much compacted data alive.
    pub(super) pinned_since: Option<SimTime>,
    /// The page cache for mapped files.
    pub(super) page_cache: Arc<Cache>,
    /// The number of page fetches in flight, including those of earlier lives.
    pub(super) fetches: u32,
    /// True if a core has more work to do immediately, or reads that wait for a slice.
    pub(super) is_reading: bool,
    /// The number of steps after which the process dies during recovery, and how it dies.
    pub(super) fuse: Option<(u32, ProcessDeath)>,
    /// The number of files that recovery can read before one is unreadable.
    pub(super) unreadable: Option<u32>,
    /// The segment and the offset of the last complete write. Everything before it in the WAL is proven durable.
    pub(super) last_write: Option<(u64, u64)>,
    /// Whether the disk keeps what it reports as durable.
    pub(super) memory: LossyDisk,
    /// The newest term that the member has known, and the greatest index that its log ever had.
    pub(super) known: (u64, u64),
    /// The index of the last entry that its log has now.
    pub(super) last_index: u64,
    /// Since when the log has had entries that are not on disk.
    pub(super) unwritten_since: Option<SimTime>,
    /// An earlier copy of the disk, and the members at that time.
    pub(super) old_copy: Option<(SimDisk, Arc<Vec<Member>>)>,
    /// The index of the last entry that the member has applied.
    pub(super) applied: u64,
    /// The durable term in the WAL, and the index of its last durable entry.
    pub(super) on_disk: (u64, u64),
    /// The corrupt locations: the file, the offset, and the original bytes.
    pub(super) rotten: Vec<(String, usize, Vec<u8>)>,
    /// A snapshot that is being received into memory.
    pub(super) snapshot_in_memory: Option<Vec<u8>>,
    /// A job of an install that is due, and what such jobs have produced in this life.
    pub(super) install_job: Option<(SimProcess, ReceiveJob)>,
    pub(super) outputs: SharedOutputs,
    /// When the last such job ran.
    pub(super) installed_at: SimTime,
    /// The content of the file in which a shadow keeps its verdict.
    pub(super) verdict: ShadowVerdict,
    /// The life and the applied index of the view that was last examined.
    pub(super) seen_applied: (usize, u64),
    /// Nanoseconds by which the wall clock is ahead of true time.
    pub(super) wall_ahead: i64,
    /// Nanoseconds that the monotonic clock gains in a second.
    pub(super) gains: i64,
}

/// The note that the WAL's end mark has been durable.
pub(super) const EXPECTS_END_MARK: &str = "member/expects-end";

/// The file name of a WAL segment.
pub(super) fn segment_name(number: u64) -> String {
    StoredFile::Wal(number).to_string()
}

/// Parses a WAL segment's number from its file name. `None` for any other file.
pub(super) fn segment_number(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_suffix(WAL_EXTENSION)?.strip_suffix('.')?, 16).ok()
}

impl SimMachine {
    /// Creates a spare machine with an empty disk. `life` is the number that its first process gets.
    pub(super) fn new(life: usize, cores: usize) -> SimMachine {
        SimMachine {
            disk: SimDisk::default(),
            member_config: None,
            left_alone: None,
            saved_tokens: None,
            is_given_up: false,
            is_faulty: false,
            is_lost: false,
            life,
            running: false,
            serving: false,
            dying: None,
            down_until: SimTime::MAX,
            paused_until: 0,
            stop_requested: Arc::default(),
            received_at: 0,
            integrity: DataIntegrity::default(),
            forced: ForcedMachine::default(),
            buffers_of_turn_max: 0,
            completions: (0..cores).map(|_| Vec::new()).collect(),
            wakes: (0..cores).map(|_| Arc::default()).collect(),
            connections: Slab::default(),
            write: None,
            skip_sync: false,
            disk_stuck_until: 0,
            applies_from: 0,
            proxy_down_until: 0,
            file_jobs: 0,
            memory_limit: u64::MAX,
            memory_needed: 0,
            next_memory_limit: None,
            pinned_since: None,
            page_cache: Arc::default(),
            fetches: 0,
            is_reading: false,
            fuse: None,
            unreadable: None,
            last_write: None,
            memory: LossyDisk::Good,
            known: (0, 0),
            last_index: 0,
            unwritten_since: None,
            old_copy: None,
            applied: 0,
            on_disk: (0, 0),
            rotten: Vec::new(),
            snapshot_in_memory: None,
            install_job: None,
            installed_at: 0,
            outputs: SharedOutputs::default(),
            verdict: ShadowVerdict::default(),
            seen_applied: (usize::MAX, 0),
            wall_ahead: 0,
            gains: 0,
        }
    }

    /// What the machine's drifting monotonic clock shows at the simulated time `now`.
    pub(super) fn clock(&self, now: SimTime) -> Monotonic {
        let gained = i128::from(now) * i128::from(self.gains) / i128::from(SECOND);
        Monotonic(now.saturating_add_signed(i64::try_from(gained).expect("runs are short")))
    }

    /// True if the process was killed and therefore does nothing more.
    pub(super) fn is_dead(&self) -> bool {
        self.dying.is_some_and(|death| death != ProcessDeath::Stop)
    }

    /// True if the process serves clients, and is neither paused nor about to end.
    pub(super) fn is_up(&self, now: SimTime) -> bool {
        self.serving && self.dying.is_none() && self.paused_until <= now
    }

    /// True if `process` is the one that is running on this machine now.
    pub(super) fn is_running_process(&self, process: SimProcess) -> bool {
        self.running && self.life == process.life
    }

    /// The sum of the sizes of all files, in bytes.
    pub(super) fn disk_bytes(&self) -> u64 {
        let size = |name| self.disk.read(name).map_or(0, |content| content.len() as u64);
        self.disk.names().map(size).sum()
    }

    /// Counts down to the injected read error. Call it for each file that recovery reads. Returns true if this file's
    /// read has to fail.
    pub(super) fn is_next_unreadable(&mut self) -> bool {
        let is_next = self.unreadable == Some(0);
        self.unreadable = self.unreadable.and_then(|left| left.checked_sub(1));
        is_next
    }

    /// Carries out a file job that completes in one step, such as a rename. Panics on the jobs that `World` handles:
    /// file writes, received snapshots and integrity checks. Failures to write the WAL's end mark are ignored.
    pub(super) fn carry_out(&mut self, job: FileJob) -> Result<(), DiskError> {
        let is_there = |done: Result<(), DiskError>, but: DiskError| match done {
            Err(error) if error == but => Ok(()),
            done => done,
        };
        match job {
            FileJob::MakeLogSegment { number, bytes, recycled: None, .. } => {
                self.make_segment(&segment_name(number), bytes)
            }
            FileJob::MakeLogSegment { number, recycled: Some(old), .. } => {
                self.recycle_segment(&segment_name(old), &segment_name(number))
            }
            FileJob::RemoveLogSegment { number } => {
                is_there(self.disk.remove(&segment_name(number)), DiskError::NotFound)
            }
            FileJob::WriteEndMark { mark, .. } => self.write_end_mark(&mark).or(Ok(())),
            FileJob::MakeReserve { bytes } => is_there(self.disk.create(RESERVE, bytes), DiskError::Exists),
            FileJob::FreeReserve => is_there(self.disk.remove(RESERVE), DiskError::NotFound),
            // They change nothing on the simulated disk.
            FileJob::Map { .. } | FileJob::WriteVerdict(_) | FileJob::KeepEvidence { .. } => Ok(()),
            FileJob::Rename { source, target } => self.disk.rename(&source.to_string(), &target.to_string()),
            FileJob::SyncNames => self.disk.sync_directory(),
            FileJob::Remove { name, .. } => {
                is_there(self.disk.remove(&name.to_string()), DiskError::NotFound)
            }
            FileJob::Write { .. }
            | FileJob::Receive(_)
            | FileJob::Check { .. }
            | FileJob::Find { .. }
            | FileJob::WriteRepairMarker(_) => unreachable!("the world carries it out"),
        }
    }

    /// Writes a whole file, and replaces a file that has the same name.
    pub(super) fn write_file(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        if self.disk.names().any(|known| known == name) {
            self.disk.remove(name)?;
        }
        self.disk.create(name, bytes.len() as u64)?;
        match self.disk.write(name, 0, bytes)? {
            written if written == bytes.len() => Ok(()),
            _ => Err(DiskError::Io),
        }
    }

    /// Durably overwrites the file that records where the WAL ends, with the same disk operations as the server.
    fn write_end_mark(&mut self, mark: &[u8]) -> Result<(), DiskError> {
        let (name, is_new) = (wal::END_MARK_FILE, self.disk.read(wal::END_MARK_FILE).is_err());
        if is_new {
            self.disk.create(name, mark.len() as u64)?;
        }
        if self.disk.write(name, 0, mark)? < mark.len() {
            return Err(DiskError::Io);
        }
        self.disk.sync(name)?;
        if is_new {
            self.disk.sync_directory()?;
        }
        if self.disk.read(EXPECTS_END_MARK).is_ok() {
            Ok(())
        } else {
            self.replace_file(EXPECTS_END_MARK, Some(&[]))
        }
    }

    /// Atomically and durably replaces a file with `content`, or removes it for `None`.
    pub(super) fn replace_file(&mut self, name: &str, content: Option<&[u8]>) -> Result<(), DiskError> {
        let unfinished = format!("{name}.new");
        match content {
            Some(content) => {
                self.write_file(&unfinished, content)?;
                self.disk.sync(&unfinished)?;
                self.disk.rename(&unfinished, name)?;
            }
            None if self.disk.read(name).is_ok() => self.disk.remove(name)?,
            None => {}
        }
        self.disk.sync_directory()
    }

    /// Carries out a job of the background integrity check: `Check` verifies one file's contents, and `Find` verifies
    /// that files exist.
    pub(super) fn scrub(&self, job: FileJob) -> Result<(), FileError> {
        let read = |file: StoredFile| self.disk.read(&file.to_string());
        let (file, bytes) = match job {
            FileJob::Check { file, bytes } => (file, bytes),
            FileJob::Find { files } => {
                let files: BTreeSet<StoredFile> =
                    files.into_keys().filter(|file| read(*file).is_err()).collect();
                return if files.is_empty() { Ok(()) } else { Err(FileError::Missing(files)) };
            }
            _ => unreachable!("the scrubber has no other jobs"),
        };
        let content = read(file).map_err(|_| FileError::Missing([file].into()))?;
        let checked = match file {
            StoredFile::Wal(number) => {
                wal::verify(number, bytes.unwrap_or(0), content).map_err(|it| it.to_string())
            }
            StoredFile::Checkpoint(name) => {
                let mut image = BufAppender::new(content.len(), PageSource::HEAP);
                image.append(&[content]);
                check_file(name, bytes, Arc::clone(image.buffer()))
                    .map_err(|corruption| corruption.to_string())
            }
        };
        checked.map_err(FileError::Corrupt)
    }

    /// Writes files to a directory without syncing them, and returns their paths.
    pub(super) fn write_batch(
        &mut self,
        directory: &str,
        files: SyncBatch,
    ) -> Result<Vec<String>, DiskError> {
        let mut paths = Vec::new();
        for (name, content) in files {
            let path = format!("{directory}{name}");
            content.with_bytes(|bytes| self.write_file(&path, bytes))?;
            paths.push(path);
        }
        Ok(paths)
    }

    /// Reuses the WAL segment `old` under a new `name`, with the same disk operations as the server.
    pub(super) fn recycle_segment(&mut self, old: &str, name: &str) -> Result<(), DiskError> {
        self.disk.rename(old, name)?;
        self.disk.sync_directory()
    }

    /// Creates a WAL segment in the same steps as the server: a file of zeros with a temporary name is synced and
    /// renamed, then the directory is synced.
    pub(super) fn make_segment(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        let unfinished = format!("{name}.tmp");
        if self.disk.names().any(|known| known == unfinished) {
            self.disk.remove(&unfinished)?;
        }
        self.disk.create(&unfinished, bytes)?;
        self.disk.sync(&unfinished)?;
        self.disk.rename(&unfinished, name)?;
        self.disk.sync_directory()
    }
}
