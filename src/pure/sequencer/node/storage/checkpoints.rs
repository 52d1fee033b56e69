//! Decides when to take a checkpoint, and releases the WAL before it once it is complete.
//!
//! A checkpoint is due:
//! - when the WAL has grown by 32 MiB or `--snapshot-count` entries, or writes pause after 4 MiB of new records;
//! - when cleaning has made 32 MiB of the revision files obsolete, or it would free space on a full disk;
//! - on defragmentation;
//! - after an entry that adds a learner, which a restart must not replay with another `--max-learners`.
//!
//! Cleaning rewrites segments in memory, and the next checkpoint writes their files. The cleaner pauses when it is
//! too far ahead of them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::log::WalDriver;
use crate::node::core::SharedNodeState;
use crate::node::messages::{RequestRejection, SequencerReply, Ticket};
use crate::node::reports::NodeReport;
use etchd_consensus::raft::Entry;
use etchd_consensus::wal::Lsn;
use etchd_state::checkpoint::{CheckpointJobResult, Checkpointer, StateSnapshot};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;
use etchd_store::files::{FileJob, FileName, JobToken, NoSpace};

/// A checkpoint that failed for lack of space is retried after this time.
const RETRY: Duration = Duration::from_secs(5);
/// After this long without a WAL write, fewer new records suffice to trigger a checkpoint. It then disturbs no
/// client, and startup loads a record several times faster than it replays its entry.
const PAUSE: Duration = Duration::from_millis(100);
/// In such a pause, the new records must amount to 1/`PART_IN_PAUSE` of the usual WAL growth threshold.
const PART_IN_PAUSE: u64 = 8;

/// The checkpoints of a member, taken one at a time. One begins when the WAL has grown enough since the last one
/// began, when a burst of writes has ended, or when files have become obsolete. Without requests there are none,
/// so that an idle member does not use its disk.
pub(crate) struct CheckpointScheduler {
    writer: Checkpointer,
    /// The state of a checkpoint that has begun, held until its last entry is durable in the WAL. Startup needs
    /// the WAL to reach that far.
    taken: Option<StateSnapshot>,
    /// The end of the WAL when the last checkpoint began.
    begun_at: Lsn,
    /// The last entry whose effect is in the last checkpoint.
    applied: LogIndex,
    /// The WAL position and applied index of the last durable checkpoint.
    durable: (Lsn, LogIndex),
    /// The bytes of all records when the last checkpoint began, which are the bytes in its files.
    records_bytes: u64,
    /// Set if the last checkpoint ran out of space. The next one does not begin before this time.
    retry_at: Option<Monotonic>,
    /// When a checkpoint becomes due if the WAL is not written until then.
    pause_at: Option<Monotonic>,
    /// True if the last finished checkpoint ran out of space, or had space for only a part of its files.
    lacks_space: bool,
    /// True if a checkpoint is needed even if the WAL has not grown.
    is_wanted: bool,
    /// The last entry that a restart should not replay.
    required: LogIndex,
    /// Clients that wait for the next checkpoint.
    waiting: Vec<Ticket>,
    /// Clients that wait until the current checkpoint is valid and the files before it are removed.
    served: Vec<Ticket>,
    /// True while a WAL segment is being removed. The next removal waits for that.
    is_removing: bool,
}

impl CheckpointScheduler {
    /// Continues after a startup that has read the WAL from `begun_at` on. `records_bytes` is the size of the last
    /// checkpoint's records.
    pub(super) fn new(
        writer: Checkpointer,
        begun_at: Lsn,
        applied: LogIndex,
        records_bytes: u64,
    ) -> CheckpointScheduler {
        CheckpointScheduler {
            writer,
            taken: None,
            begun_at,
            applied,
            durable: (begun_at, applied),
            records_bytes,
            retry_at: None,
            pause_at: None,
            lacks_space: false,
            is_wanted: false,
            required: LogIndex(0),
            waiting: Vec::new(),
            served: Vec::new(),
            is_removing: false,
        }
    }

    /// Forgets the positions in the old WAL.
    pub(super) fn wal_replaced(&mut self, core: &SharedNodeState) {
        (self.begun_at, self.applied) = (Lsn(0), core.applied);
        self.durable = (self.begun_at, self.applied);
    }

    /// Takes over the clients that were waiting on `former`, the scheduler of the state that a snapshot has
    /// replaced.
    pub(super) fn inherit(&mut self, former: CheckpointScheduler) {
        self.waiting.extend(former.served.into_iter().chain(former.waiting));
    }

    /// Requests a checkpoint of the current state or a later one. The client gets its reply when the
    /// checkpoint has ended.
    pub(super) fn wait(&mut self, ticket: Ticket) {
        self.waiting.push(ticket);
    }

    /// Requests a checkpoint soon.
    pub(crate) fn want(&mut self) {
        self.is_wanted = true;
    }

    /// Requests a checkpoint that includes the applied entry `index`, and makes shutdown wait for it.
    pub(crate) fn require(&mut self, index: LogIndex) {
        self.required = index;
        self.want();
    }

    /// True until the required checkpoint is durable, unless the disk is full.
    pub(crate) fn delays_stop(&self) -> bool {
        self.durable.1 < self.required && !self.lacks_space
    }

    /// The files of the last valid checkpoint.
    pub(super) fn files(&self) -> &BTreeSet<FileName> {
        self.writer.durable()
    }

    /// True if the last finished checkpoint lacked space.
    pub(super) fn lacks_space(&self) -> bool {
        self.lacks_space
    }

    /// The disk space that a new WAL segment must leave free for the next checkpoint, without which the WAL could
    /// never shrink. It is 0 if a checkpoint would release no WAL, or does not fit anyway: deletes then need the
    /// WAL more.
    pub(super) fn disk_bytes_to_leave_free(&self, core: &SharedNodeState, log: &WalDriver) -> u64 {
        if self.lacks_space || !log.writer.would_release(log.writer.start_after(core.applied)) {
            return 0;
        }
        self.unwritten_bytes(core)
    }

    /// The bytes of new records that are in no file, not even one of the checkpoint in progress.
    pub(super) fn unwritten_bytes(&self, core: &SharedNodeState) -> u64 {
        core.applier.store().unwritten_bytes(|file| self.writer.has_file(file))
    }

    /// The bytes of in-memory segments that can't be evicted yet, because they have no durable file.
    pub(super) fn undurable_bytes(&self, core: &SharedNodeState) -> u64 {
        let in_memory = core.applier.store().segments().filter(|(_, image)| !image.is_in_file());
        let undurable = in_memory.filter(|(file, _)| !self.files().contains(&FileName::Records(*file)));
        undurable.map(|(_, image)| image.len() as u64).sum()
    }

    /// The part of [`CheckpointScheduler::undurable_bytes`] that the cleaner has rewritten.
    pub(super) fn rewritten_bytes(&self, core: &SharedNodeState) -> u64 {
        core.applier.store().rewritten_bytes(|file| self.files().contains(&FileName::Records(file)))
    }

    /// True if a checkpoint has begun and is not durable yet.
    pub(super) fn is_writing(&self) -> bool {
        self.taken.is_some() || self.writer.is_writing()
    }

    /// The approximate memory that a restart would need to replay the WAL. The first number counts from the last
    /// durable checkpoint, the second from the last checkpoint that has begun.
    pub(super) fn replay_memory_bytes(&self, core: &SharedNodeState, log: &WalDriver) -> (u64, u64) {
        let since = |(lsn, applied): (Lsn, LogIndex)| {
            log.writer.bytes_since(lsn) + (core.applied.0 - applied.0) * 2 * size_of::<Entry>() as u64
        };
        (since(self.durable), since((self.begun_at, self.applied)))
    }

    /// If a checkpoint has failed for lack of disk space, makes its retry due now, because space may have been
    /// freed.
    pub(super) fn retry_now(&mut self, now: Monotonic) {
        self.retry_at = self.retry_at.map(|_| now);
    }

    /// Handles the end of a WAL segment's removal, so that the next removal may start.
    pub(super) fn log_segment_removed(&mut self) {
        self.is_removing = false;
    }

    /// When to retry a failed checkpoint, or else when a pause in writes makes a checkpoint due.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.retry_at.or(self.pause_at)
    }

    /// Begins a checkpoint if one is due, continues the current one, and removes surplus WAL segments. Clients get
    /// their replies once nothing is left to remove. `delays_writes` is true if writes wait for the memory that a
    /// checkpoint frees.
    pub(super) fn turn(
        &mut self,
        core: &mut SharedNodeState,
        log: &mut WalDriver,
        is_disk_full: bool,
        delays_writes: bool,
    ) {
        let bytes = core.applier.store().bytes().total;
        let has_many = bytes >= self.records_bytes + core.config.checkpoint_log_bytes / PART_IN_PAUSE;
        let pause_at = if has_many { log.last_write_ended_at().map(|since| since + PAUSE) } else { None };
        self.pause_at = pause_at.filter(|at| *at > core.now);
        let is_needed = log.writer.bytes_since(self.begun_at) >= core.config.checkpoint_log_bytes
            || core.applied.0 - self.applied.0 >= core.config.checkpoint_entries
            || self.is_wanted
            || !self.waiting.is_empty()
            || log.writer.needs_corrupt_segment()
                && log.writer.would_release(log.writer.start_after(core.applied));
        let is_due = is_needed
            // Cleaning has made this much of the files obsolete.
            || bytes + core.config.checkpoint_log_bytes <= self.records_bytes
            || pause_at.is_some_and(|at| at <= core.now)
            || is_disk_full && self.would_free_disk_space(core, log);
        // The files that the last checkpoint has made obsolete are removed first. Under steady load the next
        // checkpoint is due at once, and these files would pile up.
        let may_begin = self.retry_at.is_none_or(|at| at <= core.now) && self.is_tidy();
        if is_due && may_begin && !core.applier.is_busy() {
            self.begin(core, log);
        }
        let is_logged = self.applied <= core.raft.persisted() || core.bugs().checkpoints_early;
        if let Some(taken) = self.taken.take_if(|_| is_logged) {
            self.writer.begin(StateSnapshot { log: log.writer.start_after(taken.applied.1), ..taken });
        }
        let is_behind = if self.writer.is_writing() {
            // It has to end before the next one is due, or the WAL would grow without bound.
            log.writer.bytes_since(self.begun_at) >= core.config.checkpoint_log_bytes / 2
        } else {
            // Removals delay the next checkpoint, and the response to a defragmentation.
            is_needed || !self.served.is_empty()
        };
        let is_urgent = is_behind || is_disk_full || delays_writes;
        if let Some(job) = self.writer.poll_job(is_urgent) {
            core.start_job(JobToken::Checkpoint, job);
        }
        if !self.is_removing
            && let Some(number) = log.writer.poll_segment_to_delete()
        {
            self.is_removing = true;
            core.start_job(JobToken::LogRemoval, FileJob::RemoveLogSegment { number });
        }
        if self.is_tidy() && !self.is_removing {
            self.served.drain(..).for_each(|ticket| core.reply(ticket, SequencerReply::Done));
        }
    }

    /// True if no checkpoint is in progress, and the files that the last one has made obsolete are removed.
    fn is_tidy(&self) -> bool {
        self.taken.is_none() && self.writer.is_tidy()
    }

    /// True if a checkpoint that begins now would make files obsolete, because records were cleaned or because WAL
    /// segments are no longer needed.
    fn would_free_disk_space(&self, core: &SharedNodeState, log: &WalDriver) -> bool {
        core.applier.store().bytes().total < self.records_bytes
            || log.writer.would_release(log.writer.start_after(core.applied))
    }

    /// Captures the state for a checkpoint, and assigns the waiting clients to it. Writing starts in `turn`.
    fn begin(&mut self, core: &mut SharedNodeState, log: &WalDriver) {
        self.begun_at = log.writer.end();
        self.applied = core.applied;
        self.records_bytes = core.applier.store().bytes().total;
        self.retry_at = None;
        self.pause_at = None;
        self.is_wanted = false;
        self.served.append(&mut self.waiting);
        let applied = LogIndex(core.applied.0 - u64::from(core.bugs().applied_lags));
        self.taken = Some(StateSnapshot {
            identity: log.writer.identity(),
            applied: (core.applied_term, applied),
            kv: core.applier.store_mut().seal_for_checkpoint(),
            replicated: core.applier.replicated(),
            log: log.writer.start_after(applied),
        });
    }

    /// Requests another checkpoint at once, and moves the clients that wait for the current checkpoint over to it.
    fn request_follow_up(&mut self) {
        self.waiting.append(&mut self.served);
        self.want();
    }

    /// Handles the end of a step of the current checkpoint. A durable checkpoint releases the WAL before it.
    ///
    /// # Errors
    /// There was no space for the checkpoint, which is then retried later.
    pub(super) fn step_done(
        &mut self,
        core: &mut SharedNodeState,
        log: &mut WalDriver,
        result: Result<(), NoSpace>,
    ) -> Result<(), NoSpace> {
        match self.writer.handle_done(result) {
            CheckpointJobResult::Step => Ok(()),
            CheckpointJobResult::Durable(start) => {
                self.durable = (self.begun_at, self.applied);
                core.applier.store_mut().retain_usable_originals(|file| self.writer.has_file(file));
                self.lacks_space = self.writer.is_deferring_segments();
                log.writer.release(start);
                // The next segment may be one of those that were released.
                log.retry_segment_now(core.now);
                if !self.served.is_empty() || self.lacks_space {
                    log.writer.discard_spare_segments();
                }
                if self.lacks_space {
                    self.request_follow_up();
                }
                core.report(NodeReport::Checkpointed { applied: self.applied });
                Ok(())
            }
            CheckpointJobResult::TooLarge => {
                self.lacks_space = true;
                self.request_follow_up();
                Err(NoSpace)
            }
            CheckpointJobResult::NoSpace => {
                self.lacks_space = true;
                self.served.drain(..).for_each(|ticket| core.reject(ticket, RequestRejection::NoSpace));
                self.want();
                self.retry_at = Some(core.now + RETRY);
                Err(NoSpace)
            }
        }
    }
}
