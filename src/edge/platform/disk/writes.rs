//! Tracks the order, state and files of WAL writes, independent of the I/O backend.
//!
//! Owns: the data directory with its lock, the open segments, the writes whose completion has not been returned
//! yet, and the file I/O threads.
//! Takes: aligned buffers with their segment and offset, and the results of writes.
//! Gives: [`WriteSubmission`]s and completions.
//! Always true: completions are returned in write order. After a failure every write fails. A write that is
//! buffered, or not yet known to be durable by itself, is the only one in flight.
//! Not here: system calls, and what is written.
//!
//! The reason for the last rule: suppose that two writes are in the page cache, and the pages of the first
//! can't be written. The error may then be reported by the sync of the second write, while the sync of the
//! first one reports success. After a failed sync the pages count as clean, so another sync proves nothing. A
//! failure is therefore final, and only what recovery reads from the disk can be trusted.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::directory::DataDirectory;
use super::durable::SyncPolicy;
use super::flush::{DurabilityMethod, FlushSelector};
use super::inline_writes::InlineWrites;
use super::jobs::FileThreads;
use super::segments::SegmentFile;
use crate::io::{Completion, SetupError, Waker};
use crate::os::buffer::{AlignedBuffer, BufferPool};
use crate::os::clock::Clock;
use crate::os::system;
use etchd_stdx::limits::log::{BLOCK_BYTES, LARGE_BUFFER_BYTES, POOLED_BUFFER_BYTES, POOLED_BUFFERS};
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, JobToken};

/// How often an interrupted or cancelled write is retried. After that it fails, and the server stops.
const INTERRUPTIONS_MAX: u32 = 100;
/// After this many consecutive turns without sleeping, a loop uses `fdatasync` instead of `RWF_DSYNC`. By then it
/// has more work than the writes themselves cause.
const DSYNC_BUSY_TURNS: u32 = 64;
/// Once a write has taken this long, a busy loop runs for as long between two yields. On a slow disk a write
/// is always in flight, and each yield can hand a whole time slice to another program.
const YIELD_INTERVAL: Duration = Duration::from_millis(1);

/// A write that the backend must start now.
pub(crate) struct WriteSubmission<'a> {
    /// Identifies the write in [`LogWrites::handle_write_result`].
    pub(crate) number: u64,
    pub(crate) file: &'a Arc<File>,
    pub(crate) offset: u64,
    /// The buffer does not move before the completion.
    pub(crate) buffer: &'a mut AlignedBuffer,
    pub(crate) durability: DurabilityMethod,
}

/// The writes of one WAL.
pub(crate) struct LogWrites {
    data: DataDirectory,
    files: FileThreads,
    /// Open segments, oldest first.
    segments: VecDeque<(u64, SegmentFile)>,
    /// Writes whose completion has not been returned yet, in order.
    writes: VecDeque<LogWrite>,
    /// Number of the first of `writes`.
    first: u64,
    /// The maximum number of writes in flight.
    depth: usize,
    pool: BufferPool,
    /// One reused buffer for batches that are too large for `pool`. Allocating one per batch would cost more than
    /// the copy into it.
    large: BufferPool,
    flush: FlushSelector,
    inline_writes: InlineWrites,
    /// How long the loop was blocked in an inline write in this turn.
    blocked: Duration,
    /// True if writes were queued or in flight when the turn began.
    was_writing: bool,
    /// The number of turns since the loop last slept. Always 0 if the WAL has its own thread.
    busy_turns: u32,
    yielded_at: Monotonic,
    failed: bool,
}

/// What to do with a write that was held back to be written inline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeldWriteAction {
    /// There is no such write.
    Nothing,
    /// The loop writes it inline, with [`LogWrites::write_inline`].
    ToLoop,
    /// The loop has other work, so the write is submitted like all others.
    ToOthers,
}

struct LogWrite {
    token: u64,
    segment: u64,
    offset: u64,
    buffer: AlignedBuffer,
    state: WriteState,
    /// How often the write was interrupted and submitted again.
    interruptions: u32,
}

enum WriteState {
    Waiting,
    /// How the write is made durable, and its start time if no other write was in flight then.
    InFlight(DurabilityMethod, Option<Monotonic>),
    Done(Result<(), io::Error>),
}

impl LogWrites {
    /// Starts the file I/O threads. `nudger` wakes the loop when a file I/O thread has a result. At most `depth`
    /// writes are in flight.
    pub(crate) fn new(data: DataDirectory, nudger: Waker, depth: usize) -> Result<LogWrites, SetupError> {
        let files = FileThreads::start(&data, &nudger)
            .map_err(|error| SetupError::of_step("start the file I/O threads", error))?;
        Ok(LogWrites {
            data,
            files,
            segments: VecDeque::new(),
            writes: VecDeque::new(),
            first: 0,
            depth,
            pool: BufferPool::new(POOLED_BUFFERS, POOLED_BUFFER_BYTES),
            large: BufferPool::new(1, LARGE_BUFFER_BYTES),
            flush: FlushSelector::new(),
            inline_writes: InlineWrites::default(),
            blocked: Duration::ZERO,
            was_writing: false,
            busy_turns: 0,
            yielded_at: Monotonic::default(),
            failed: false,
        })
    }

    /// Returns true if writes to the newest segment bypass the page cache.
    pub(crate) fn is_direct(&self) -> bool {
        self.data.log().opens_direct() == Some(true)
    }

    /// Returns an empty buffer of at least `capacity` bytes.
    pub(crate) fn buffer(&mut self, capacity: usize) -> AlignedBuffer {
        let pool = if capacity <= POOLED_BUFFER_BYTES { &mut self.pool } else { &mut self.large };
        let pooled = if capacity <= LARGE_BUFFER_BYTES { pool.take() } else { None };
        pooled.unwrap_or_else(|| AlignedBuffer::new(capacity))
    }

    /// Counts the consecutive loop iterations without sleep, which decide between `RWF_DSYNC` and `fdatasync`.
    /// `may_sleep` resets the count.
    pub(crate) fn count_busy_turn(&mut self, may_sleep: bool) {
        self.busy_turns = if may_sleep { 0 } else { self.busy_turns.saturating_add(1) };
    }

    /// Begins a loop iteration. If a write is waiting to be written inline (by a blocking call on the loop's thread),
    /// returns whether to do that now or to submit it normally. If the loop has other work (`may_sleep` is false) while
    /// a write is queued, inline writes are suspended.
    pub(crate) fn begin_turn(&mut self, may_sleep: bool) -> HeldWriteAction {
        self.was_writing = !self.writes.is_empty();
        self.blocked = Duration::ZERO;
        if !self.should_write_inline() {
            if !may_sleep && self.was_writing {
                self.inline_writes.record_contention();
            }
            return HeldWriteAction::Nothing;
        }
        if may_sleep {
            return HeldWriteAction::ToLoop;
        }
        self.inline_writes.record_contention();
        HeldWriteAction::ToOthers
    }

    /// Queues a write, after copying it to the `--mirror-wal` file (if any) and opening its segment. A failure of
    /// either becomes the write's result.
    pub(crate) fn push(&mut self, token: u64, segment: u64, offset: u64, buffer: AlignedBuffer) {
        assert!(offset.is_multiple_of(BLOCK_BYTES as u64) && buffer.len().is_multiple_of(BLOCK_BYTES));
        assert!(!buffer.is_empty(), "a write has bytes");
        let state =
            match self.data.write_to_mirror(&buffer).and_then(|()| self.ensure_segment_open(segment, offset))
            {
                Ok(()) => WriteState::Waiting,
                Err(error) => WriteState::Done(Err(error)),
            };
        self.writes.push_back(LogWrite { token, segment, offset, buffer, state, interruptions: 0 });
    }

    /// Returns the next write that may start, and marks it as in flight.
    pub(crate) fn submit(&mut self) -> Option<WriteSubmission<'_>> {
        let durability = match self.data.log().syncs() {
            SyncPolicy::Off => DurabilityMethod::None,
            SyncPolicy::On => self.flush.async_durability(self.busy_turns >= DSYNC_BUSY_TURNS),
        };
        // A write may overlap others only if its durability does not depend on them.
        let overlaps = |durability| match durability {
            DurabilityMethod::None => true,
            DurabilityMethod::Write => !self.flush.is_dsync_support_unknown(),
            DurabilityMethod::Sync => false,
        };
        let mut in_flight = 0;
        for index in 0..self.writes.len() {
            let write = &self.writes[index];
            let file = || find_open_segment(&self.segments, write.segment);
            match write.state {
                WriteState::Done(_) => {}
                WriteState::Waiting if self.failed => return None,
                // A retried write must be the only one in flight, but later ones may have started already.
                WriteState::Waiting if write.interruptions > 0 && self.has_write_in_flight() => return None,
                WriteState::Waiting => {
                    if in_flight > 0 {
                        self.inline_writes.record_contention();
                    }
                    return Some(self.start(index, durability, in_flight == 0));
                }
                WriteState::InFlight(..) if write.interruptions > 0 => return None,
                WriteState::InFlight(other, _) => {
                    in_flight += 1;
                    if in_flight >= self.depth || !overlaps(durability) || !overlaps(other) || !file().direct
                    {
                        return None;
                    }
                }
            }
        }
        None
    }

    fn has_write_in_flight(&self) -> bool {
        self.writes.iter().any(|write| matches!(write.state, WriteState::InFlight(..)))
    }

    /// True if exactly one write is queued, and the loop should make it with a blocking call
    /// ([`LogWrites::write_inline`]) because it has had nothing else to do during recent writes.
    pub(crate) fn should_write_inline(&self) -> bool {
        let is_only = self.writes.len() == 1 && matches!(self.writes[0].state, WriteState::Waiting);
        is_only && !self.failed && self.inline_durability().is_some() && self.inline_writes.is_allowed()
    }

    /// The method for a blocking write on the loop's thread. `None` means not to write inline: syncs are off, or it
    /// is still unknown whether `RWF_DSYNC` works.
    fn inline_durability(&self) -> Option<DurabilityMethod> {
        match self.data.log().syncs() {
            SyncPolicy::Off => None,
            SyncPolicy::On => self.flush.inline_durability(),
        }
    }

    /// Performs the only queued write, blocking until it completes. Its result goes through `fault_hook`, with which
    /// tests inject faults.
    pub(crate) fn write_inline(&mut self, fault_hook: impl FnOnce(io::Result<usize>) -> io::Result<usize>) {
        assert!(self.should_write_inline(), "the loop makes no write itself but the only one");
        let durability = self.inline_durability().expect("just looked at");
        let begun = Clock.now();
        let write = self.start(0, durability, false);
        let (number, bytes) = (write.number, write.buffer.len());
        let result = fault_hook(durability.write(write.file, write.buffer, write.offset));
        self.blocked = Clock.now().since(begun);
        self.inline_writes.record_write(self.blocked);
        self.files.pacer.note_wal_write(bytes, self.blocked, begun + self.blocked);
        self.handle_write_result(number, result);
    }

    /// Enables inline writes, as if many fast writes had completed while nothing else arrived.
    #[cfg(test)]
    pub(crate) fn assume_inline_writes(&mut self) {
        self.inline_writes = InlineWrites::already_allowed();
    }

    /// How long this loop iteration was blocked in a synchronous WAL write.
    pub(crate) fn blocked(&self) -> Duration {
        self.blocked
    }

    /// Suspends inline writes if a write was pending during the wait, and `completions` has any event other than a disk
    /// completion. Call this after collecting the wait's completions.
    pub(crate) fn check_for_contention<S>(&mut self, completions: &[Completion<S>]) {
        let waits = |completion: &Completion<S>| match completion {
            Completion::Incoming { .. }
            | Completion::Received { .. }
            | Completion::Closed { .. }
            | Completion::Sent { .. }
            | Completion::CredentialDone { .. }
            | Completion::Dialled { .. }
            | Completion::Woken => true,
            Completion::LogWritten { .. } | Completion::LogFailed { .. } | Completion::FileDone { .. } => {
                false
            }
        };
        if self.was_writing && completions.iter().any(waits) {
            self.inline_writes.record_contention();
        }
    }

    /// Marks the write at `index` as in flight. Its latency is measured only if no other write is in flight
    /// (`is_alone`).
    fn start(&mut self, index: usize, durability: DurabilityMethod, is_alone: bool) -> WriteSubmission<'_> {
        let write = &mut self.writes[index];
        write.state = WriteState::InFlight(durability, is_alone.then(|| Clock.now()));
        WriteSubmission {
            number: self.first + index as u64,
            file: &find_open_segment(&self.segments, write.segment).file,
            offset: write.offset,
            buffer: &mut write.buffer,
            durability,
        }
    }

    /// Returns the file, buffer and durability method of an in-flight write.
    pub(crate) fn in_flight(&mut self, number: u64) -> (&Arc<File>, &mut AlignedBuffer, DurabilityMethod) {
        let index = usize::try_from(number - self.first).expect("still in the list");
        let write = &mut self.writes[index];
        let WriteState::InFlight(durability, _) = write.state else {
            panic!("write {number} is not in flight")
        };
        (&find_open_segment(&self.segments, write.segment).file, &mut write.buffer, durability)
    }

    /// Handles a write's result: the number of bytes made durable, or an error. The write is queued again after a
    /// transient error, or if the file system rejects `RWF_DSYNC`. Its duration feeds into the choice of durability
    /// method, the use of inline writes, and the throttling of file jobs.
    pub(crate) fn handle_write_result(&mut self, number: u64, result: io::Result<usize>) {
        let index = usize::try_from(number - self.first).expect("still in the list");
        let write = &mut self.writes[index];
        let WriteState::InFlight(durability, since) = write.state else {
            panic!("write {number} is not in flight")
        };
        if result.as_ref().is_err_and(system::is_transient) && write.interruptions < INTERRUPTIONS_MAX {
            // The whole write is submitted again, whatever part of it has reached the file.
            write.interruptions += 1;
            write.state = WriteState::Waiting;
            return;
        }
        let result = match result {
            Ok(count) if count == write.buffer.len() => Ok(()),
            Ok(count) => {
                let text = format!("short write: {count} of {} bytes", write.buffer.len());
                Err(io::Error::new(io::ErrorKind::WriteZero, text))
            }
            Err(error) => Err(error),
        };
        if durability == DurabilityMethod::Write && self.flush.is_dsync_support_unknown() {
            // Only the very first write gets here, and no other is in flight. The kernel checks the flag before it
            // writes any byte.
            let rejected = |error: &io::Error| error.raw_os_error() == Some(libc::EOPNOTSUPP);
            if result.as_ref().is_err_and(rejected) {
                tracing::warn!(
                    "the WAL's file system rejects RWF_DSYNC: each write is followed by an fdatasync, which is slower; \
                     put --wal-dir on ext4 or xfs"
                );
                self.flush.record_dsync_support(false);
                write.state = WriteState::Waiting;
                return;
            }
            self.flush.record_dsync_support(true);
        }
        if let (Ok(()), Some(since)) = (&result, since) {
            let time = Clock.now().since(since);
            self.flush.record_write(durability, time);
            self.inline_writes.record_write(time);
            if durability != DurabilityMethod::None {
                self.files.pacer.note_wal_write(write.buffer.len(), time, since + time);
            }
        }
        write.state = WriteState::Done(result);
    }

    /// Yields the CPU if a write is queued or in flight, and returns true if it did. While a write is slow, it
    /// yields at most once per [`YIELD_INTERVAL`].
    ///
    /// A busy loop calls this because the kernel worker that finishes the write may need this CPU. It may even be
    /// pinned to it (see `flush`), and would then wait until the next tick.
    pub(crate) fn yield_to_writer(&mut self) -> bool {
        let Some(write) = self.writes.front() else { return false };
        let now = Clock.now();
        let is_slow =
            matches!(write.state, WriteState::InFlight(_, Some(since)) if now >= since + YIELD_INTERVAL);
        if is_slow && now < self.yielded_at + YIELD_INTERVAL {
            return false;
        }
        std::thread::yield_now();
        self.yielded_at = Clock.now();
        true
    }

    /// Passes a job to the file I/O threads.
    pub(crate) fn file_job(&mut self, token: JobToken, job: FileJob) {
        self.files.submit(token, job);
    }

    /// Collects the results of the file I/O threads.
    pub(crate) fn take_file_job_results<S>(&mut self, out: &mut Vec<Completion<S>>) {
        while let Some((token, result, writes)) = self.files.try_next_result() {
            out.push(Completion::FileDone { token, result, writes });
        }
    }

    /// Collects the completed writes from the front of the queue. After a failure, it also fails the queued ones.
    pub(crate) fn take_completed_writes<S>(&mut self, out: &mut Vec<Completion<S>>) {
        while let Some(write) = self.writes.front() {
            let is_over = match &write.state {
                WriteState::Done(_) => true,
                WriteState::Waiting => self.failed,
                WriteState::InFlight(..) => false,
            };
            if !is_over {
                return;
            }
            let write = self.writes.pop_front().expect("looked at");
            self.first += 1;
            let result = match write.state {
                WriteState::Done(result) if !self.failed => result,
                WriteState::Done(Err(error)) => Err(error),
                WriteState::Done(Ok(())) | WriteState::Waiting | WriteState::InFlight(..) => {
                    Err(io::Error::other("an earlier WAL write failed"))
                }
            };
            let token = write.token;
            out.push(match result {
                Ok(()) => Completion::LogWritten { token, buffer: write.buffer },
                Err(error) => {
                    self.failed = true;
                    Completion::LogFailed { token, error }
                }
            });
        }
        self.close_old_segments();
    }

    /// Opens a segment for a write at `offset` unless it is open already, and rules out `RWF_DSYNC` if its file system may
    /// ignore that flag.
    fn ensure_segment_open(&mut self, segment: u64, offset: u64) -> Result<(), io::Error> {
        if self.segments.iter().all(|(number, _)| *number != segment) {
            if offset == 0 {
                self.files.stamps.restore_prepared(segment).map_err(io::Error::other)?;
            }

            let log = self.data.log();
            let named = |error: io::Error| {
                io::Error::new(
                    error.kind(),
                    format!("cannot open {}: {error}", log.segment_path(segment).display()),
                )
            };
            let file = log.open_segment(segment).map_err(named)?;
            if !file.keeps_flag && self.flush.is_dsync_support_unknown() {
                self.flush.record_dsync_support(false);
            }
            self.segments.push_back((segment, file));
        }
        Ok(())
    }

    /// Once no write is pending, closes all segments except the newest, because they are not written to again.
    fn close_old_segments(&mut self) {
        if self.writes.is_empty() && self.segments.len() > 1 {
            self.segments.drain(..self.segments.len() - 1);
        }
    }
}

fn find_open_segment(segments: &VecDeque<(u64, SegmentFile)>, segment: u64) -> &SegmentFile {
    &segments.iter().find(|(number, _)| *number == segment).expect("opened at the write").1
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use etchd_stdx::skip::skip;

    use super::*;
    use crate::disk::ScratchDir;
    use crate::io::WakeBackend;

    struct Nobody;

    impl WakeBackend for Nobody {
        fn wake(&self) {}
    }

    fn writes(scratch: &ScratchDir, depth: usize, direct: bool) -> LogWrites {
        let mut data = scratch.open();
        if !direct {
            data.simulate_no_direct_io();
        }
        data.log().create_segment(1, 1 << 20).expect("creates");
        LogWrites::new(data, Waker::new(Arc::new(Nobody)), depth).expect("has a thread")
    }

    fn push(writes: &mut LogWrites, tokens: std::ops::RangeInclusive<u64>) {
        for token in tokens {
            let mut buffer = writes.buffer(BLOCK_BYTES);
            buffer.resize_zeroed(BLOCK_BYTES);
            writes.push(token, 1, token * BLOCK_BYTES as u64, buffer);
        }
    }

    fn submitted(writes: &mut LogWrites) -> Vec<(u64, DurabilityMethod)> {
        std::iter::from_fn(|| writes.submit().map(|next| (next.number, next.durability))).collect()
    }

    /// Returns the tokens of the completed writes, as negative numbers for failed ones.
    fn given_out(writes: &mut LogWrites) -> Vec<i64> {
        let mut out: Vec<Completion<()>> = Vec::new();
        writes.take_completed_writes(&mut out);
        let token = |completion| match completion {
            Completion::LogWritten { token, .. } => token.cast_signed(),
            Completion::LogFailed { token, .. } => -token.cast_signed(),
            other => panic!("unexpected {other:?}"),
        };
        out.into_iter().map(token).collect()
    }

    fn has_direct(scratch: &ScratchDir) -> bool {
        let data = scratch.open();
        data.log().create_segment(9, BLOCK_BYTES as u64).expect("creates");
        data.log().open_segment(9).expect("opens").direct
    }

    #[test]
    fn direct_writes_overlap_up_to_the_depth_once_the_flag_is_known_to_work() {
        let scratch = ScratchDir::new("overlap");
        if !has_direct(&scratch) {
            return skip("no O_DIRECT here");
        }
        let mut writes = writes(&scratch, 2, true);
        push(&mut writes, 1..=4);
        assert_eq!(submitted(&mut writes), [(0, DurabilityMethod::Write)]);
        writes.handle_write_result(0, Ok(BLOCK_BYTES));
        assert_eq!(submitted(&mut writes), [(1, DurabilityMethod::Write), (2, DurabilityMethod::Write)]);
        writes.handle_write_result(2, Ok(BLOCK_BYTES));
        assert_eq!(given_out(&mut writes), [1], "in order");
        assert_eq!(submitted(&mut writes), [(3, DurabilityMethod::Write)]);
        writes.handle_write_result(1, Ok(BLOCK_BYTES));
        assert_eq!(given_out(&mut writes), [2, 3]);
    }

    #[test]
    fn large_batches_use_one_buffer_again() {
        let scratch = ScratchDir::new("large");
        let mut writes = writes(&scratch, 1, true);
        writes.buffer(2 * POOLED_BUFFER_BYTES).whole_capacity_mut()[0] = 7;
        assert_eq!(writes.buffer(3 * POOLED_BUFFER_BYTES).whole_capacity_mut()[0], 7);
        assert!(writes.buffer(2 * LARGE_BUFFER_BYTES).capacity() >= 2 * LARGE_BUFFER_BYTES);
    }

    #[test]
    fn buffered_writes_go_one_by_one() {
        let scratch = ScratchDir::new("buffered");
        let mut writes = writes(&scratch, usize::MAX, false);
        assert!(!writes.yield_to_writer());
        push(&mut writes, 1..=3);
        for number in 0..3 {
            assert!(writes.yield_to_writer(), "while a write is in flight");
            // The durability method depends on timing, so it is not checked.
            let numbers: Vec<u64> = submitted(&mut writes).into_iter().map(|(number, _)| number).collect();
            assert_eq!(numbers, [number]);
            writes.handle_write_result(number, Ok(BLOCK_BYTES));
        }
        assert_eq!(given_out(&mut writes), [1, 2, 3]);
    }

    #[test]
    fn where_the_flag_is_rejected_the_same_write_is_done_with_a_sync() {
        let rejected = || Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP));
        let scratch = ScratchDir::new("flag");
        let mut writes = writes(&scratch, usize::MAX, true);
        push(&mut writes, 1..=2);
        assert_eq!(submitted(&mut writes), [(0, DurabilityMethod::Write)]);
        writes.handle_write_result(0, rejected());
        assert!(given_out(&mut writes).is_empty());
        assert_eq!(submitted(&mut writes), [(0, DurabilityMethod::Sync)], "alone");
        writes.handle_write_result(0, Ok(BLOCK_BYTES));
        assert_eq!(submitted(&mut writes), [(1, DurabilityMethod::Sync)]);
        // After the first write, this error is a failure like any other.
        writes.handle_write_result(1, rejected());
        assert_eq!(given_out(&mut writes), [1, -2]);
    }

    /// FUSE and some other file systems accept the flag for a direct write and ignore it.
    #[test]
    fn where_the_flag_is_forgotten_each_write_is_followed_by_a_sync() {
        const EXT4: i64 = 0xEF53;
        const FUSE: i64 = 0x6573_5546;
        const VIRTUAL_9P: i64 = 0x0102_1997;
        for (kind, way) in [
            (EXT4, DurabilityMethod::Write),
            (FUSE, DurabilityMethod::Sync),
            (VIRTUAL_9P, DurabilityMethod::Sync),
        ] {
            let scratch = ScratchDir::new("kind");
            let mut data = scratch.open();
            data.assume_file_system(kind);
            data.log().create_segment(1, 1 << 20).expect("creates");
            let mut writes = LogWrites::new(data, Waker::new(Arc::new(Nobody)), 1).expect("has a thread");
            push(&mut writes, 1..=2);
            assert_eq!(submitted(&mut writes), [(0, way)]);
            writes.handle_write_result(0, Ok(BLOCK_BYTES));
            assert_eq!(submitted(&mut writes), [(1, way)]);
            assert_eq!(writes.inline_durability(), Some(way), "when the loop writes itself, too");
        }
    }

    #[test]
    fn an_interrupted_write_is_made_again_alone() {
        let scratch = ScratchDir::new("interrupted");
        if !has_direct(&scratch) {
            return skip("no O_DIRECT here");
        }
        let interrupted = |number| Err(io::Error::from_raw_os_error(number));
        let mut writes = writes(&scratch, 2, true);
        push(&mut writes, 1..=4);
        submitted(&mut writes);
        writes.handle_write_result(0, interrupted(libc::EINTR));
        assert_eq!(submitted(&mut writes), [(0, DurabilityMethod::Write)]);
        writes.handle_write_result(0, Ok(BLOCK_BYTES));
        assert_eq!(submitted(&mut writes), [(1, DurabilityMethod::Write), (2, DurabilityMethod::Write)]);
        writes.handle_write_result(1, interrupted(libc::ECANCELED));
        assert!(submitted(&mut writes).is_empty(), "2 is in flight");
        writes.handle_write_result(2, Ok(BLOCK_BYTES));
        assert_eq!(given_out(&mut writes), [1], "in order");
        assert_eq!(submitted(&mut writes)[0].0, 1);
        for _ in 1..INTERRUPTIONS_MAX {
            writes.handle_write_result(1, interrupted(libc::EINTR));
            submitted(&mut writes);
        }
        writes.handle_write_result(1, interrupted(libc::EINTR));
        assert_eq!(given_out(&mut writes)[0], -2, "not for ever");
    }

    #[test]
    fn a_write_with_a_sync_is_alone_whatever_comes_after_it() {
        let scratch = ScratchDir::new("pause");
        if !has_direct(&scratch) {
            return skip("no O_DIRECT here");
        }
        let mut writes = writes(&scratch, usize::MAX, true);
        push(&mut writes, 1..=6);
        assert_eq!(submitted(&mut writes), [(0, DurabilityMethod::Write)]);
        writes.handle_write_result(0, Ok(BLOCK_BYTES));
        while writes.flush.async_durability(false) == DurabilityMethod::Write {
            writes.flush.record_write(DurabilityMethod::Write, Duration::from_secs(60));
        }
        assert_eq!(submitted(&mut writes), [(1, DurabilityMethod::Sync)]);
        while writes.flush.async_durability(false) == DurabilityMethod::Sync {
            writes.flush.record_write(DurabilityMethod::Sync, Duration::from_secs(60));
        }
        assert!(submitted(&mut writes).is_empty(), "the sync of 1 says nothing of a later write");
        writes.handle_write_result(1, Ok(BLOCK_BYTES));
        assert!(submitted(&mut writes).len() > 1);
        assert_eq!(given_out(&mut writes), [1, 2]);
    }

    #[test]
    fn a_loop_that_does_not_sleep_for_long_writes_without_the_flag() {
        let scratch = ScratchDir::new("busy");
        let mut writes = writes(&scratch, 1, true);
        push(&mut writes, 1..=4);
        let mut way_after = |number: u64, busy_turns: u32| {
            (0..busy_turns).for_each(|_| writes.count_busy_turn(false));
            let [(submitted, way)] = submitted(&mut writes)[..] else { panic!("one at a time") };
            assert_eq!(submitted, number);
            writes.handle_write_result(number, Ok(BLOCK_BYTES));
            way
        };
        assert_eq!(way_after(0, 0), DurabilityMethod::Write);
        assert_eq!(way_after(1, DSYNC_BUSY_TURNS - 1), DurabilityMethod::Write);
        assert_eq!(way_after(2, 1), DurabilityMethod::Sync);
        writes.count_busy_turn(true);
        let last = submitted(&mut writes);
        assert_eq!(last, [(3, DurabilityMethod::Write)]);
    }

    /// Completes writes one by one until the next would be inline.
    fn until_alone(writes: &mut LogWrites) {
        while !writes.should_write_inline() {
            while let [(number, _), ..] = submitted(writes)[..] {
                writes.handle_write_result(number, Ok(BLOCK_BYTES));
            }
            given_out(writes);
            push(writes, 1..=1);
        }
    }

    #[test]
    fn only_a_write_without_company_is_made_by_the_loop() {
        let scratch = ScratchDir::new("alone");
        let mut writes = writes(&scratch, usize::MAX, true);
        until_alone(&mut writes);
        push(&mut writes, 2..=2);
        assert!(!writes.should_write_inline(), "not the only one");
        writes.writes.pop_back();
        writes.write_inline(|result| result);
        assert_eq!(given_out(&mut writes), [1]);

        until_alone(&mut writes);
        assert_eq!(writes.begin_turn(true), HeldWriteAction::ToLoop);
        writes.check_for_contention::<()>(&[Completion::FileDone {
            token: JobToken::LogRemoval,
            result: Ok(()),
            writes: Vec::new(),
        }]);
        assert!(writes.should_write_inline(), "nobody waits for that");
        writes.check_for_contention::<()>(&[Completion::Woken]);
        assert!(!writes.should_write_inline());

        until_alone(&mut writes);
        assert_eq!(writes.begin_turn(false), HeldWriteAction::ToOthers);
        assert!(!writes.should_write_inline(), "the loop has other work");
        assert_eq!(writes.begin_turn(true), HeldWriteAction::Nothing);

        until_alone(&mut writes);
        writes.write_inline(|result| result.map(|count| count - 1));
        assert_eq!(given_out(&mut writes), [-1], "short");
        push(&mut writes, 1..=1);
        assert!(!writes.should_write_inline() && submitted(&mut writes).is_empty());
    }

    #[test]
    fn a_rejection_after_a_success_is_a_failure() {
        let scratch = ScratchDir::new("late");
        let mut writes = writes(&scratch, 1, true);
        push(&mut writes, 1..=3);
        assert_eq!(submitted(&mut writes).len(), 1);
        writes.handle_write_result(0, Ok(BLOCK_BYTES));
        assert_eq!(submitted(&mut writes).len(), 1);
        writes.handle_write_result(1, Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP)));
        assert_eq!(given_out(&mut writes), [1, -2, -3]);
        assert!(submitted(&mut writes).is_empty());
    }
}
