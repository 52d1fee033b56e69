//! The WAL writer thread.
//!
//! Owns: the thread, and the mailboxes to it and back.
//! Takes: aligned buffers with their segment and offset.
//! Gives: a completion once the data is durable or the write has failed for good.
//! Always true: the thread has one write at a time (`platform::disk::writes` says why), so no write begins
//! after a failed one. The thread ends together with its [`LogThread`], after its current write.
//! Not here: the order of the writes (`platform::disk`), and what is written.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread::{self, Builder, JoinHandle};
use std::time::Duration;

use crate::disk::{DataDirectory, DurabilityMethod, HeldWriteAction, LogWrites};
use crate::io::{Completion, SetupError, Waker};
use crate::os::buffer::{AlignedBlock, AlignedBuffer};
use crate::reactor::host::{IoOperation, OptionalFaultHook};
use etchd_stdx::mesh::{MailboxReceiver, MailboxSender, mailbox};

/// How many writes the thread may have at a time.
const DEPTH: usize = 1;

/// The writer of one WAL.
pub(super) struct LogThread {
    writes: LogWrites,
    requests: MailboxSender<WalThreadRequest>,
    results: MailboxReceiver<WalWriteResult>,
    thread: Option<JoinHandle<()>>,
}

enum WalThreadRequest {
    Write(WalWriteJob),
    End,
}

struct WalWriteJob {
    number: u64,
    file: Arc<File>,
    offset: u64,
    block: AlignedBlock,
    length: usize,
    durability: DurabilityMethod,
}

struct WalWriteResult {
    number: u64,
    block: AlignedBlock,
    result: io::Result<usize>,
}

impl LogThread {
    /// Starts the WAL thread and the file I/O threads, which wake the loop with `nudger` when they have a result.
    pub(super) fn start(data: DataDirectory, nudger: Waker) -> Result<LogThread, SetupError> {
        let writes = LogWrites::new(data, nudger.clone(), DEPTH)?;
        let (requests, mut job_receiver) = mailbox(DEPTH + 1);
        let (mut response, results) = mailbox(DEPTH);
        let work = move || {
            loop {
                match job_receiver.receive() {
                    Some(WalThreadRequest::Write(job)) => {
                        let full = response.send(job.write_durably()).is_err();
                        assert!(!full, "the loop takes a result before it asks again");
                        nudger.wake();
                    }
                    Some(WalThreadRequest::End) => return,
                    // If the thread was unparked before, this returns at once.
                    None => thread::park(),
                }
            }
        };
        let thread = Builder::new()
            .name("etchd-log".into())
            .spawn(work)
            .map_err(|error| SetupError::of_step("start the WAL thread", error))?;
        Ok(LogThread { writes, requests, results, thread: Some(thread) })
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

    /// An empty buffer of at least `capacity` bytes for a WAL write.
    pub(super) fn buffer(&mut self, capacity: usize) -> AlignedBuffer {
        self.writes.buffer(capacity)
    }

    /// Queues a write, and passes it to the WAL thread, unless the loop may write it itself in `begin_turn`. An
    /// immediate failure is appended to `out`.
    pub(super) fn write(
        &mut self,
        token: u64,
        segment: u64,
        offset: u64,
        buffer: AlignedBuffer,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        self.writes.push(token, segment, offset, buffer);
        if !self.writes.should_write_inline() {
            self.submit();
        }
        self.writes.take_completed_writes(out);
    }

    /// Begins a loop iteration. If a write was left for the loop to make with a blocking call, makes it now, or passes
    /// it to the WAL thread if the loop has other work (`may_sleep` is false). Tests inject faults through `fault`.
    pub(super) fn begin_turn(
        &mut self,
        may_sleep: bool,
        fault: &mut OptionalFaultHook,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        match self.writes.begin_turn(may_sleep) {
            HeldWriteAction::Nothing => {}
            HeldWriteAction::ToOthers => self.submit(),
            HeldWriteAction::ToLoop => {
                self.writes.write_inline(|result| fault.rewrite_io_result(IoOperation::LogWrite, result));
                self.writes.take_completed_writes(out);
                // A write that was interrupted has to be submitted again.
                self.submit();
            }
        }
    }

    /// Handles the results of the WAL thread and of the file I/O threads.
    pub(super) fn take_results(&mut self, fault: &mut OptionalFaultHook, out: &mut Vec<Completion<OwnedFd>>) {
        while let Some(WalWriteResult { number, block, result }) = self.results.receive() {
            self.writes.in_flight(number).1.give_back(block);
            self.writes.handle_write_result(number, fault.rewrite_io_result(IoOperation::LogWrite, result));
            self.writes.take_completed_writes(out);
            self.submit();
            // Writes that `submit` did not start because of a failure are returned as failed.
            self.writes.take_completed_writes(out);
        }
        self.writes.take_file_job_results(out);
    }

    /// Passes the next write that may start to the thread, and lends it the buffer's memory.
    fn submit(&mut self) {
        while let Some(next) = self.writes.submit() {
            let length = next.buffer.len();
            let job = WalWriteJob {
                number: next.number,
                file: Arc::clone(next.file),
                offset: next.offset,
                block: next.buffer.lend(),
                length,
                durability: next.durability,
            };
            self.send_job(WalThreadRequest::Write(job));
        }
    }

    fn send_job(&mut self, request: WalThreadRequest) {
        let full = self.requests.send(request).is_err();
        assert!(!full, "the thread has at most DEPTH writes");
        self.thread.as_ref().expect("ends in drop only").thread().unpark();
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        self.send_job(WalThreadRequest::End);
        if let Some(thread) = self.thread.take() {
            let ended = thread.join();
            if !thread::panicking() {
                ended.expect("the log's thread does not panic");
            }
        }
    }
}

impl WalWriteJob {
    fn write_durably(self) -> WalWriteResult {
        let result = self.durability.write(&self.file, &self.block[..self.length], self.offset);
        WalWriteResult { number: self.number, block: self.block, result }
    }
}
