//! Carries out the log's writes as operations of the ring.
//!
//! Owns: the registration of the lock files and of the buffers with the ring.
//! Takes: aligned buffers with the places to write them to.
//! Gives: a completion once the data is durable or has finally failed.
//! Always true: the buffer of a write does not move before the write's completion.
//! Not here: the order of the writes (`platform::disk`), and what is written.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use io_uring::{opcode, types};

use super::error_of;
use super::queue::{Queue, Reaped, Wait};
use super::token::Token;
use crate::disk::{DataDirectory, Durability, Left, LogWrites};
use crate::io::{Completion, SetupError, Waker};
use crate::os::buffer::AlignedBuffer;
use crate::reactor::host::Operation;
use etchd_stdx::limits::log::REGISTERED_BUFFER_BYTES;

/// The writer of one log.
pub(super) struct LogWriter {
    writes: LogWrites,
    /// True if the pool's buffers are registered with the kernel.
    registered: bool,
}

impl LogWriter {
    /// With `register`, the buffers are registered with the kernel if the limit of locked memory allows it.
    /// This is only an optimization.
    pub(super) fn new(
        data: DataDirectory,
        queue: &Queue,
        nudger: Waker,
        register: bool,
    ) -> Result<LogWriter, SetupError> {
        // If the process is killed, the kernel removes the ring only after its last write has reached the
        // disk, and releases this file together with it.
        queue
            .register_files(&data.lock_descriptors())
            .map_err(|error| SetupError::of_uring("register the lock file with io_uring", error))?;
        let mut writes = LogWrites::new(data, nudger, usize::MAX)?;
        let registered = register && register_buffers(&mut writes, queue);
        Ok(LogWriter { writes, registered })
    }

    pub(super) fn writes(&mut self) -> &mut LogWrites {
        &mut self.writes
    }

    pub(super) fn blocked(&self) -> Duration {
        self.writes.blocked()
    }

    pub(super) fn is_registered(&self) -> bool {
        self.registered
    }

    pub(super) fn is_direct(&self) -> bool {
        self.writes.is_direct()
    }

    pub(super) fn write(
        &mut self,
        token: u64,
        segment: u64,
        offset: u64,
        buffer: AlignedBuffer,
        queue: &mut Queue,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        self.writes.push(token, segment, offset, buffer);
        if !self.writes.is_alone() {
            self.submit(queue);
        }
        self.writes.give_out(out);
    }

    /// Begins a turn of the loop. `may_sleep` is false if the loop continues at once. Operations that others
    /// wait for are submitted before a write that the loop waits for.
    pub(super) fn begin_turn(
        &mut self,
        may_sleep: bool,
        queue: &mut Queue,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        self.writes.note_turn(may_sleep);
        match self.writes.begin_turn(may_sleep) {
            Left::Nothing => {}
            Left::ToOthers => self.submit(queue),
            Left::ToLoop => {
                if queue.has_submissions() {
                    queue.enter(Wait::Submit);
                }
                self.writes.write_alone(|result| queue.fault().pass(Operation::LogWrite, result));
                self.writes.give_out(out);
                // A write that was interrupted has to be submitted again.
                self.submit(queue);
            }
        }
    }

    /// Handles the end of a write, or of the sync that follows one.
    pub(super) fn written(&mut self, reaped: Reaped, queue: &mut Queue, out: &mut Vec<Completion<OwnedFd>>) {
        let number = reaped.token.number;
        let mut result = match usize::try_from(reaped.result) {
            Ok(count) => Ok(count),
            Err(_) => Err(error_of(reaped.result)),
        };
        let (file, buffer, durability) = self.writes.under_way(number);
        if reaped.token.operation == Operation::LogSync {
            // The write before the sync was complete.
            result = result.map(|_| buffer.len());
        } else if durability == Durability::Sync && result.as_ref().is_ok_and(|count| *count == buffer.len())
        {
            let flags = types::FsyncFlags::DATASYNC;
            let entry = opcode::Fsync::new(types::Fd(file.as_raw_fd())).flags(flags).build();
            // SAFETY: a sync refers to no memory.
            unsafe { queue.push(entry, Token::of(Operation::LogSync, number)) }
            // Otherwise the disk would be idle until the end of the turn.
            return queue.enter(Wait::Submit);
        }
        self.writes.completed(number, result);
        self.writes.give_out(out);
        self.submit(queue);
        // Writes that `submit` did not start because of a failure are returned as failed.
        self.writes.give_out(out);
    }

    fn submit(&mut self, queue: &mut Queue) {
        while let Some(next) = self.writes.submit() {
            let file = types::Fd(next.file.as_raw_fd());
            let (address, buffer) = (next.buffer.address(), &next.buffer);
            let length = u32::try_from(buffer.len()).expect("batches are far below 4 GiB");
            let flags = next.durability.write_flags();
            let is_registered = self.registered && buffer.capacity() == REGISTERED_BUFFER_BYTES;
            let entry = match buffer.pool_number() {
                Some(number) if is_registered => opcode::WriteFixed::new(file, address, length, number)
                    .offset(next.offset)
                    .rw_flags(flags)
                    .build(),
                _ => opcode::Write::new(file, address, length).offset(next.offset).rw_flags(flags).build(),
            };
            // SAFETY: the buffer's block does not move when the list of writes does, and nothing else uses it
            // until the completion was handled in `written`.
            unsafe { queue.push(entry, Token::of(Operation::LogWrite, next.number)) }
        }
    }
}

fn register_buffers(writes: &mut LogWrites, queue: &Queue) -> bool {
    let places = writes.pool().fill();
    let vector =
        |(address, bytes): (*mut u8, usize)| libc::iovec { iov_base: address.cast(), iov_len: bytes };
    let vectors: Vec<_> = places.into_iter().map(vector).collect();
    // SAFETY: the kernel pins the pages and uses them only for the writes of this file. Each of these owns
    // its buffer until its completion. A buffer that outlives the ring is not used for writes any more.
    let registered: io::Result<()> = unsafe { queue.register_buffers(&vectors) };
    registered.is_ok()
}
