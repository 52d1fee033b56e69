//! Drives the WAL: its writes, its segments, and the end mark that proves how far it is durable.

use std::time::Duration;

use crate::node::core::SharedNodeState;
use etchd_consensus::raft::{PersistRequest, PersistedPosition};
use etchd_consensus::wal::{BatchBuffer, Lsn, NeedSegment, WalPoisoned, WalWriter, WriteBatch};
use etchd_stdx::limits::log::APPLY_LEAD_BYTES_MAX;
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, JobToken, NoSpace};

/// After this idle time, an empty batch is written. It proves that all earlier batches were durable.
pub(super) const IDLE_BATCH_AFTER: Duration = Duration::from_secs(1);
/// The end mark follows a write after this time, so it costs at most one fsync in that time.
const END_MARK_AFTER: Duration = Duration::from_secs(1);
/// The delay before retrying a segment that failed for lack of disk space.
const SEGMENT_RETRY: Duration = Duration::from_secs(1);

/// The WAL writer, with its timers.
pub(crate) struct WalDriver {
    pub(super) writer: WalWriter,
    /// When the write in flight began.
    writing_since: Option<Monotonic>,
    /// When the last write completed.
    written_at: Option<Monotonic>,
    /// When the idle timer for the empty batch started.
    idle_since: Option<Monotonic>,
    /// When to retry a segment that failed for lack of disk space.
    retry_segment_at: Option<Monotonic>,
    /// The position that the last end mark job covered, when the next is due, and whether one is in flight.
    marked_to: Lsn,
    mark_at: Option<Monotonic>,
    pub(super) is_marking: bool,
    /// True once shutdown has requested the final end mark.
    has_last_mark: bool,
    /// Set while a snapshot replaces the WAL: Raft's writes, queued for the new WAL. The old one is closed.
    queued: Option<Vec<PersistRequest>>,
}

impl WalDriver {
    pub(super) fn new(writer: WalWriter) -> WalDriver {
        WalDriver {
            writer,
            writing_since: None,
            written_at: None,
            idle_since: None,
            retry_segment_at: None,
            marked_to: Lsn(0),
            mark_at: None,
            is_marking: false,
            has_last_mark: false,
            queued: None,
        }
    }

    /// Stops writing to this WAL, which a snapshot replaces. Further appends are queued until `replace`.
    pub(super) fn close(&mut self) {
        self.queued = Some(Vec::new());
    }

    /// Switches to the new WAL that follows the snapshot, and appends what was queued since `close`.
    pub(super) fn replace(&mut self, core: &mut SharedNodeState, mut writer: WalWriter) {
        writer.retain_released(self.writer.retained_bytes_max());
        let queued = std::mem::replace(self, WalDriver::new(writer)).queued.expect("the old WAL was closed");
        queued.into_iter().for_each(|persist| self.append(core, persist));
    }

    /// Runs the timers that are due.
    pub(crate) fn turn(&mut self, core: &mut SharedNodeState) {
        if self.next_end_mark_at().is_some_and(|at| at <= core.now) {
            self.write_end_mark(core);
        }
        if self.retry_segment_at.take_if(|at| *at <= core.now).is_some() {
            self.writer.retry_segment();
        }
        if self.idle_since.take_if(|since| core.now.since(*since) >= IDLE_BATCH_AFTER).is_some() {
            self.writer.request_idle_batch();
        }
    }

    /// The earliest time at which an empty batch, a segment retry or the end mark is due.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        let idle_batch = match self.idle_since {
            Some(since) if self.writer.needs_idle_batch() => Some(since + IDLE_BATCH_AFTER),
            _ => None,
        };
        [idle_batch, self.retry_segment_at, self.next_end_mark_at()].into_iter().flatten().min()
    }

    /// When to write the end mark next; `None` if none is needed, one is in flight, or the WAL is closed.
    fn next_end_mark_at(&self) -> Option<Monotonic> {
        self.mark_at.filter(|_| !self.is_marking && self.queued.is_none())
    }

    /// Starts the job that updates the end mark, a file that records how far the WAL is durable.
    #[cold]
    fn write_end_mark(&mut self, core: &mut SharedNodeState) {
        (self.marked_to, self.mark_at, self.is_marking) = (self.writer.acknowledged_to(), None, true);
        let (mark, is_last) = (self.writer.end_mark().encode(), self.has_last_mark);
        core.start_job(JobToken::EndMark, FileJob::WriteEndMark { mark, is_last });
    }

    /// Appends Raft's hard state and entries. Unless the disk is far behind, entries may be applied before they
    /// are durable here, so that a slow write delays no client.
    pub(crate) fn append(&mut self, core: &mut SharedNodeState, persist: PersistRequest) {
        if let Some(queued) = &mut self.queued {
            return queued.push(persist);
        }
        self.writer.append(persist.ticket, Some(persist.hard_state), persist.entries);
        // A checkpoint waits until the applied entries are durable, so they must not depend on the space that a
        // checkpoint frees.
        if self.writer.pending_entries_fit(APPLY_LEAD_BYTES_MAX) {
            core.raft.allow_applying_early();
        }
    }

    /// Starts the jobs that create the WAL's next segments. The callback returns the disk bytes that a new segment
    /// must leave free. Also starts the idle timer if an empty batch is needed.
    pub(super) fn request_segments(
        &mut self,
        core: &mut SharedNodeState,
        bytes_to_leave_free: impl Fn(&SharedNodeState, &WalDriver) -> u64,
    ) {
        if self.queued.is_some() {
            return;
        }
        while let Some(need) = self.writer.poll_segment() {
            let NeedSegment { number, bytes, recycled } = need;
            let leaves = if recycled.is_none() { bytes_to_leave_free(core, self) } else { 0 };
            // Puts stop if the current segment fills up before this one is ready.
            let urgent_after = self.writer.segment_bytes_left() / 2;
            core.start_job(
                JobToken::LogSegment(number),
                FileJob::MakeLogSegment { number, bytes, recycled, leaves, urgent_after },
            );
        }
        if self.idle_since.is_none() && self.writer.needs_idle_batch() {
            self.idle_since = Some(core.now);
        }
    }

    /// Handles the result of creating a segment. If the disk was full, proposals that don't fit are rejected until
    /// a retry succeeds.
    pub(super) fn segment_done(&mut self, number: u64, result: Result<(), NoSpace>, now: Monotonic) {
        match result {
            Ok(()) => {
                self.writer.handle_segment_ready(number);
                self.retry_segment_at = None;
            }
            Err(NoSpace) => {
                self.writer.handle_segment_failed(number);
                self.retry_segment_at = Some(now + SEGMENT_RETRY);
            }
        }
    }

    /// Retries a failed segment at once, because disk space may have been freed.
    pub(super) fn retry_segment_now(&mut self, now: Monotonic) {
        self.retry_segment_at = self.retry_segment_at.map(|_| now);
    }

    /// The next write. Returns `None` if there is nothing to write, or if a write is in flight.
    pub(crate) fn poll_write(&mut self, buffer: &mut impl BatchBuffer, now: Monotonic) -> Option<WriteBatch> {
        if self.queued.is_some() {
            return None;
        }
        let write = self.writer.poll_write(buffer)?;
        self.writing_since = Some(now);
        Some(write)
    }

    /// When the write in flight began.
    pub(crate) fn writing_since(&self) -> Option<Monotonic> {
        self.writing_since
    }

    /// When the last write completed, unless another one is in flight.
    pub(super) fn last_write_ended_at(&self) -> Option<Monotonic> {
        if self.writing_since.is_none() { self.written_at } else { None }
    }

    /// Handles the completion of a write, which is durable now, and schedules the idle batch and the end mark.
    ///
    /// # Panics
    /// Panics if the write was short. That has to be reported as a failure.
    pub(crate) fn written(&mut self, token: u64, bytes: usize, now: Monotonic) -> PersistedPosition {
        self.writing_since = None;
        self.written_at = Some(now);
        self.idle_since = Some(now);
        let persisted =
            self.writer.handle_written(token, bytes).expect("a short write was reported as written");
        if self.mark_at.is_none() && self.marked_to < self.writer.acknowledged_to() {
            self.mark_at = Some(now + END_MARK_AFTER);
        }
        persisted
    }

    /// Handles the failure of a write.
    ///
    /// # Errors
    /// Always returns an error, unless a test has injected a bug.
    pub(crate) fn write_failed(&mut self, token: u64) -> Result<PersistedPosition, WalPoisoned> {
        self.writer.handle_write_failed(token)
    }

    /// At shutdown, writes the final end mark and, if needed, an empty batch, to prove that all earlier writes are
    /// durable. Returns true while either is still in flight.
    pub(crate) fn mark_wal_end_durable(&mut self, core: &mut SharedNodeState) -> bool {
        let is_marked = self.has_last_mark && self.mark_at.is_none();
        if !is_marked && !self.is_marking && self.queued.is_none() {
            self.has_last_mark = true;
            self.write_end_mark(core);
        }
        let is_due = self.writer.needs_idle_batch();
        self.writer.request_idle_batch();
        is_due || self.writer.write_token().is_some() || self.is_marking
    }
}
