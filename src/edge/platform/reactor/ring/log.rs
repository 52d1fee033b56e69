//! Performs WAL writes as io_uring operations.
//!
//! Owns: the registration of the lock files with the ring.
//! Takes: aligned buffers with their segment and offset.
//! Gives: a completion once the data is durable or the write has failed for good.
//! Always true: the buffer of a write does not move before the write's completion.
//! Not here: the order of the writes (`platform::disk`), and what is written.

use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use io_uring::{opcode, types};

use super::error_of;
use super::queue::{ReapedCompletion, RingQueue, WaitMode};
use super::token::OperationToken;
use crate::disk::{DataDirectory, DurabilityMethod, HeldWriteAction, LogWrites};
use crate::io::{Completion, SetupError, Waker};
use crate::os::buffer::AlignedBuffer;
use crate::reactor::host::IoOperation;

/// The writer of one WAL.
pub(super) struct LogWriter {
    writes: LogWrites,
}

impl LogWriter {
    /// Registers the data directory's lock files with the ring, and starts the file I/O threads, which wake the loop
    /// with `nudger`.
    pub(super) fn new(
        data: DataDirectory,
        queue: &RingQueue,
        nudger: Waker,
    ) -> Result<LogWriter, SetupError> {
        // If the process is killed, the kernel destroys the ring only after its last write has reached the disk,
        // and holds the registered locks until then.
        queue
            .register_files(&data.lock_descriptors())
            .map_err(|error| SetupError::of_uring("register the lock file with io_uring", error))?;
        Ok(LogWriter { writes: LogWrites::new(data, nudger, usize::MAX)? })
    }

    pub(super) fn writes(&mut self) -> &mut LogWrites {
        &mut self.writes
    }

    /// How long this loop iteration was blocked in a synchronous WAL write.
    pub(super) fn blocked(&self) -> Duration {
        self.writes.blocked()
    }

    /// True if writes to the newest WAL segment use O_DIRECT.
    pub(super) fn is_direct(&self) -> bool {
        self.writes.is_direct()
    }

    /// Queues a write, and passes it to the ring, unless the loop may write it itself in `begin_turn`. An immediate
    /// failure is appended to `out`.
    pub(super) fn write(
        &mut self,
        token: u64,
        segment: u64,
        offset: u64,
        buffer: AlignedBuffer,
        queue: &mut RingQueue,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        self.writes.push(token, segment, offset, buffer);
        if !self.writes.should_write_inline() {
            self.submit(queue);
        }
        self.writes.take_completed_writes(out);
    }

    /// Begins a loop iteration. If a write was left for the loop to make with a blocking call, submits the ring's
    /// queued operations and then makes the write. If the loop has other work (`may_sleep` is false), the write goes to
    /// the ring instead.
    pub(super) fn begin_turn(
        &mut self,
        may_sleep: bool,
        queue: &mut RingQueue,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        self.writes.count_busy_turn(may_sleep);
        match self.writes.begin_turn(may_sleep) {
            HeldWriteAction::Nothing => {}
            HeldWriteAction::ToOthers => self.submit(queue),
            HeldWriteAction::ToLoop => {
                if queue.has_submissions() {
                    queue.enter(WaitMode::Submit);
                }
                self.writes
                    .write_inline(|result| queue.fault().rewrite_io_result(IoOperation::LogWrite, result));
                self.writes.take_completed_writes(out);
                // A write that was interrupted has to be submitted again.
                self.submit(queue);
            }
        }
    }

    /// Handles the completion of a write or of its `fdatasync`. If the write still needs an `fdatasync`, this
    /// submits it. Otherwise the finished writes go to `out`, and the next ones are queued.
    pub(super) fn handle_completion(
        &mut self,
        reaped: ReapedCompletion,
        queue: &mut RingQueue,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        let number = reaped.token.number;
        let mut result = match usize::try_from(reaped.result) {
            Ok(count) => Ok(count),
            Err(_) => Err(error_of(reaped.result)),
        };
        let (file, buffer, durability) = self.writes.in_flight(number);
        if reaped.token.operation == IoOperation::LogSync {
            // The write before the sync was complete.
            result = result.map(|_| buffer.len());
        } else if durability == DurabilityMethod::Sync
            && result.as_ref().is_ok_and(|count| *count == buffer.len())
        {
            let flags = types::FsyncFlags::DATASYNC;
            let entry = opcode::Fsync::new(types::Fd(file.as_raw_fd())).flags(flags).build();
            // SAFETY: a sync refers to no memory.
            unsafe { queue.push(entry, OperationToken::of(IoOperation::LogSync, number)) }
            // Otherwise the disk would be idle until the end of the turn.
            return queue.enter(WaitMode::Submit);
        }
        self.writes.handle_write_result(number, result);
        self.writes.take_completed_writes(out);
        self.submit(queue);
        // Writes that `submit` did not start because of a failure are returned as failed.
        self.writes.take_completed_writes(out);
    }

    /// Queues an io_uring write for each waiting WAL write that may start now.
    fn submit(&mut self, queue: &mut RingQueue) {
        while let Some(next) = self.writes.submit() {
            let file = types::Fd(next.file.as_raw_fd());
            let (address, buffer) = (next.buffer.address(), &next.buffer);
            let length = u32::try_from(buffer.len()).expect("batches are far below 4 GiB");
            let flags = next.durability.write_flags();
            let entry = opcode::Write::new(file, address, length).offset(next.offset).rw_flags(flags).build();
            // SAFETY: the buffer's block does not move when the list of writes does, and nothing else uses it
            // until the completion was handled in `handle_completion`.
            unsafe { queue.push(entry, OperationToken::of(IoOperation::LogWrite, next.number)) }
        }
    }
}
