//! The io_uring reactor: one thread with one ring, whose completions become plain values.
//!
//! Owns: the ring, connections and listeners, the memory that operations use, and the open WAL segments.
//! Takes: the commands of [`Io`].
//! Gives: [`Completion`]s.
//! Always true: memory that an operation of the kernel uses is owned here until the operation's completion,
//! even after `close` and `drop`. A connection's descriptor is closed after the last completion of its
//! operations, so a token never refers to another connection. At most one receive and one send of a
//! connection are in flight.
//! Not here: protocol, decisions, and the order of WAL writes. `unsafe` is limited to `queue`, `receive`, `send`,
//! and the code in `log`, `sockets` and this file that submits operations or registers memory.

mod features;
mod log;
mod queue;
mod receive;
mod send;
mod sockets;
mod token;

#[cfg(test)]
mod tests;

use std::io;
use std::mem;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use io_uring::{opcode, types};

pub use features::RingFeatures;

use self::log::LogWriter;
use self::queue::{PlainOperation, ReapedCompletion, RingQueue, WaitMode};
use self::receive::ReceivePool;
use self::sockets::RingSockets;
use self::token::OperationToken;
use crate::io::{
    Completion, ConnId, CredentialIo, FileIo, Io, SendPieces, SetupError, SocketIo, Waker, WalIo,
};
use crate::net::{self, Acceptors, Dialler, Listener};
use crate::os::buffer::{AlignedBlock, AlignedBuffer};
use crate::os::clock::Clock;
use crate::os::system;
use crate::reactor::credentials::CredentialJobs;
use crate::reactor::fetches::FetchHandle;
use crate::reactor::host::{HostIo, HostOptions, IoOperation};
use crate::reactor::wake::LoopWake;
use etchd_state::credentials::CredentialJob;
use etchd_state::usage::RunQueueWaits;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::limits;
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, JobToken};

/// The standard implementation of [`Io`]. It belongs to the thread that created it.
pub struct RingReactor {
    queue: RingQueue,
    pool: ReceivePool,
    sockets: RingSockets,
    log: Option<LogWriter>,
    credentials: CredentialJobs,
    fetches: FetchHandle,
    dialler: Dialler,
    wake: Arc<LoopWake>,
    /// The kernel writes the eventfd's count here. Nothing reads it.
    wake_count: AlignedBlock,
    /// The other rings that were sent messages, with their loops. The token of a message is a position in
    /// this list.
    targets: Vec<(RawFd, Waker)>,
    /// The optional features that are in use.
    features: RingFeatures,
    now: Monotonic,
    /// True if the last wait did not try to sleep.
    stayed_awake: bool,
    /// Completions that did not come from a wait.
    ready: Vec<Completion<OwnedFd>>,
}

impl RingReactor {
    /// Sets up the ring and starts accepting. Call it on the thread that will use the ring.
    pub fn new(options: HostOptions) -> Result<RingReactor, SetupError> {
        RingReactor::with_features(options, RingFeatures::ALL)
    }

    /// Like [`RingReactor::new`], but uses at most the `wanted` features.
    pub fn with_features(options: HostOptions, wanted: RingFeatures) -> Result<RingReactor, SetupError> {
        wanted.check_required()?;
        let mut queue = RingQueue::new(wanted.deferred_task_work)?;
        let (count, bytes) = (options.receive_buffers, options.receive_buffer_bytes);
        let pool = ReceivePool::register(&queue, count, bytes)
            .map_err(|error| SetupError::of_uring("register receive buffers with io_uring", error))?;
        let messages = wanted.messages && queue.supports_msg_ring();
        let wake = LoopWake::new(messages.then(|| queue.descriptor()))
            .map_err(|error| SetupError::of_step("create an eventfd", error))?;
        let log = match options.data {
            None => None,
            Some(data) => Some(LogWriter::new(data, &queue, wake.nudger())?),
        };
        let features = RingFeatures { deferred_task_work: queue.defers_task_work(), messages, ..wanted };
        let sockets = RingSockets::new(options.listeners, &mut queue);
        let mut ring = RingReactor {
            queue,
            pool,
            sockets,
            log,
            credentials: CredentialJobs::new(wake.nudger()),
            fetches: FetchHandle::new(wake.waker()),
            dialler: Dialler::new(wake.nudger()),
            wake,
            wake_count: AlignedBlock::new(1),
            targets: Vec::new(),
            features,
            now: Clock.now(),
            stayed_awake: false,
            ready: Vec::new(),
        };
        ring.arm_eventfd_read();
        Ok(ring)
    }

    /// Queues a read of the eventfd, which completes when another thread wakes the loop.
    fn arm_eventfd_read(&mut self) {
        let (event, target) = (types::Fd(self.wake.event().as_raw_fd()), self.wake_count.address());
        let entry = opcode::Read::new(event, target, size_of::<u64>() as u32).build();
        // SAFETY: the ring keeps the block for its whole lifetime, and never reads it. `drop` waits for the read
        // to complete. The next read is started only at the completion of this one.
        unsafe { self.queue.push(entry, OperationToken::of(IoOperation::WakeRead, 0)) }
    }

    /// The index in `targets` of the loop that owns `ring`, which is added if it is new. A failed message to that
    /// loop carries the index, so that the wakeup can be retried.
    fn wake_target_index(&mut self, ring: RawFd, target: &Waker) -> usize {
        self.targets.iter().position(|(known, _)| *known == ring).unwrap_or_else(|| {
            self.targets.push((ring, target.clone()));
            self.targets.len() - 1
        })
    }

    /// Passes a completion to the sockets or the WAL writer, restarts the eventfd read, or repeats a failed wakeup.
    fn handle(&mut self, reaped: ReapedCompletion, out: &mut Vec<Completion<OwnedFd>>) {
        match reaped.token.operation {
            IoOperation::Accept => {
                self.sockets.handle_accept_completion(reaped, &mut self.queue, self.now, out)
            }
            IoOperation::Receive => {
                self.sockets.handle_receive_completion(reaped, &mut self.queue, &mut self.pool, out)
            }
            IoOperation::Send => self.sockets.handle_send_completion(reaped, &mut self.queue, out),
            IoOperation::LogWrite | IoOperation::LogSync => {
                let log = self.log.as_mut().expect("a log write comes of a log");
                log.handle_completion(reaped, &mut self.queue, out);
            }
            IoOperation::WakeRead => {
                let is_normal = reaped.result > 0
                    || reaped.result == -libc::ENOMEM
                    || system::is_transient(&error_of(reaped.result));
                assert!(is_normal, "reading the eventfd failed: {}", error_of(reaped.result));
                self.arm_eventfd_read();
            }
            IoOperation::MessageFailed => self.targets[reaped.token.number as usize].1.wake_now(),
            // `LoopWake` already holds the reason for the wake, and a cancelled operation has its own completion.
            IoOperation::WakeMessage | IoOperation::Cancel => {}
        }
    }
}

impl HostIo for RingReactor {
    fn set_up(options: HostOptions) -> Result<RingReactor, SetupError> {
        RingReactor::new(options)
    }

    fn listen(&mut self, listeners: Vec<Listener>) {
        self.sockets.listen(listeners, &mut self.queue);
    }

    fn take_listeners(&mut self) -> Vec<Listener> {
        self.sockets.take_listeners()
    }

    /// The names of the optional kernel features, each with whether it is in use, for the startup log.
    fn fast_paths(&self) -> Vec<(&'static str, bool)> {
        let mut paths = vec![
            ("multishot receive", true),
            ("buffer rings", true),
            ("MSG_RING", self.features.messages),
            ("deferred task work", self.features.deferred_task_work),
        ];
        if let Some(log) = &self.log {
            paths.push(("O_DIRECT + RWF_DSYNC", log.is_direct()));
        }
        paths
    }
}

#[cfg(any(test, feature = "internals"))]
impl crate::reactor::host::FaultInjection for RingReactor {
    fn set_fault_hook(&mut self, hook: Option<super::host::FaultHook>) {
        self.queue.set_fault(hook);
    }
}

impl Io for RingReactor {
    fn now(&self) -> Monotonic {
        self.now
    }

    fn cpu_time(&self) -> Duration {
        system::thread_cpu_time()
    }

    fn run_queue_waits(&self) -> RunQueueWaits {
        system::run_queue_waits()
    }

    fn unix_time(&self) -> Duration {
        Clock.unix_time()
    }

    fn submit(&mut self) {
        if self.queue.has_submissions() {
            self.queue.enter(WaitMode::Submit);
        }
    }

    fn wait(&mut self, timeout: Option<Duration>, out: &mut Vec<Completion<OwnedFd>>) {
        let may_sleep = timeout != Some(Duration::ZERO);
        if let Some(log) = &mut self.log {
            log.begin_turn(may_sleep, &mut self.queue, &mut self.ready);
        }
        self.pool.recycle();
        self.sockets.arm_starved(&mut self.queue, self.pool.available_buffers());
        let resume = self.sockets.resume_accepting(&mut self.queue, self.now);
        out.append(&mut self.ready);

        let timeout = match (timeout, resume) {
            (Some(timeout), Some(resume)) => Some(timeout.min(resume)),
            (timeout, resume) => timeout.or(resume),
        };
        let may_sleep = may_sleep && out.is_empty() && !self.queue.has_completions();
        // This is the last step before sleeping. A wake from here on finds the loop asleep.
        if may_sleep && self.wake.try_sleep() {
            self.stayed_awake = false;
            self.queue.enter(timeout.map_or(WaitMode::Forever, WaitMode::AtMost));
        } else {
            self.queue.enter(WaitMode::Look);
            // A single further turn is usual after a send. A yield there would let other programs delay the
            // next request.
            let is_busy = mem::replace(&mut self.stayed_awake, true);
            if is_busy && self.log.as_mut().is_some_and(|log| log.writes().yield_to_writer()) {
                // Collect the operations that completed during the yield.
                self.queue.enter(WaitMode::Look);
            }
        }
        let woken = self.wake.awake();
        self.now = Clock.now();

        for _ in 0..limits::shard::COMPLETIONS_PER_TURN {
            let Some(reaped) = self.queue.next() else { break };
            self.handle(reaped, out);
        }
        if let (true, Some(log)) = (woken.nudged, &mut self.log) {
            log.writes().take_file_job_results(out);
        }
        if woken.nudged {
            self.credentials.take_done(out);
            self.dialler.take_done(out);
        }
        if woken.called {
            out.push(Completion::Woken);
        }
        if let Some(log) = &mut self.log {
            log.writes().check_for_contention(out);
        }
    }

    fn waker(&self) -> Waker {
        self.wake.waker()
    }

    /// Wakes another loop: with a `MSG_RING` message if both rings support that, and otherwise through its eventfd.
    fn wake(&mut self, target: &Waker) {
        if !self.features.messages {
            target.wake();
        } else if let Some(ring) = target.wake_by_message() {
            let failed =
                OperationToken::of(IoOperation::MessageFailed, self.wake_target_index(ring, target) as u64);
            self.queue.push_plain(
                PlainOperation::Message(ring, OperationToken::of(IoOperation::WakeMessage, 0)),
                failed,
            );
        }
    }
}

impl SocketIo for RingReactor {
    type Socket = OwnedFd;

    fn dial(&mut self, token: u64, url: &str) {
        self.dialler.dial(token, url);
    }

    fn cancel_dial(&mut self, token: u64) {
        self.dialler.cancel(token);
    }

    fn adopt(&mut self, socket: OwnedFd) -> ConnId {
        self.sockets.adopt(socket, &mut self.queue)
    }

    fn send(&mut self, conn: ConnId, pieces: &mut SendPieces) {
        self.sockets.send(conn, pieces, &mut self.queue);
    }

    fn pause_receive(&mut self, conn: ConnId) {
        self.sockets.pause_receive(conn, &mut self.queue);
    }

    fn resume_receive(&mut self, conn: ConnId) {
        self.sockets.resume_receive(conn, &mut self.queue);
    }

    fn close(&mut self, conn: ConnId) {
        self.sockets.close(conn, &mut self.queue);
    }

    fn peer_address(&self, conn: ConnId) -> Option<SocketAddr> {
        net::peer_address(self.sockets.socket(conn)?)
    }

    /// Sets `TCP_USER_TIMEOUT`, so that the connection fails if sent bytes stay unacknowledged for `time`.
    fn limit_unacknowledged(&mut self, conn: ConnId, time: Duration) {
        if let Some(socket) = self.sockets.socket(conn) {
            net::limit_unacknowledged(socket, time);
        }
    }

    fn is_local(&self, conn: ConnId) -> bool {
        self.sockets.socket(conn).is_some_and(net::is_local)
    }

    fn local_address(&self, conn: ConnId) -> Option<SocketAddr> {
        net::local_address(self.sockets.socket(conn)?)
    }

    /// The number of connections that are open or still being closed.
    fn connections(&self) -> usize {
        self.sockets.connection_count()
    }

    fn stop_accepting(&mut self) {
        self.sockets.stop_accepting(&mut self.queue, Acceptors::stop);
    }

    /// Stops accepting, but leaves the listening sockets open for a restart in this process.
    fn keep_listeners(&mut self) {
        self.sockets.stop_accepting(&mut self.queue, Acceptors::stop_but_keep_listening);
    }
}

impl WalIo for RingReactor {
    /// How long the last loop iteration was blocked in a synchronous WAL write.
    fn blocked(&self) -> Duration {
        self.log.as_ref().map_or(Duration::ZERO, LogWriter::blocked)
    }

    fn log_buffer(&mut self, capacity: usize) -> AlignedBuffer {
        match &mut self.log {
            Some(log) => log.writes().buffer(capacity),
            None => AlignedBuffer::new(capacity),
        }
    }

    fn log_write(&mut self, token: u64, segment: u64, offset: u64, buffer: AlignedBuffer) {
        let log = self.log.as_mut().expect("log writes go to the shard with the log");
        log.write(token, segment, offset, buffer, &mut self.queue, &mut self.ready);
    }
}

impl FileIo for RingReactor {
    /// Has a background thread page in records from their mapped files, and wake this loop afterwards.
    fn fetch(&mut self, fetch: Fetch) {
        self.fetches.submit(fetch);
    }

    fn file_job(&mut self, token: JobToken, job: FileJob) {
        let log = self.log.as_mut().expect("files belong to the core with the log");
        log.writes().file_job(token, job);
    }
}

impl CredentialIo for RingReactor {
    /// Queues a password or token job for the shared worker threads. Its completion carries `token`.
    fn credential_job(&mut self, token: u64, job: CredentialJob) {
        self.credentials.submit(token, job);
    }
}

impl Drop for RingReactor {
    /// Ends all in-flight operations, so that no memory is freed while the kernel uses it. WAL writes run to
    /// completion.
    fn drop(&mut self) {
        const WAIT_MAX: u32 = 1_000;
        self.wake.mark_ring_closed();
        self.queue.set_fault(None);
        self.queue.push_plain(PlainOperation::CancelAll, OperationToken::of(IoOperation::Cancel, 0));
        for _ in 0..WAIT_MAX {
            while self.queue.next().is_some() {}
            if self.queue.in_flight() == 0 {
                break;
            }
            self.queue.enter(WaitMode::AtMost(Duration::from_millis(10)));
        }
        if self.queue.in_flight() == 0 && self.log.is_some() {
            // No write needs the lock any more, and it would keep the volume busy after the process has exited.
            drop(self.queue.unregister_files());
        }
        if self.queue.in_flight() == 0 && self.queue.unregister_buffer_ring(receive::GROUP).is_ok() {
            return;
        }
        // The kernel still uses some of the memory. Leak it, so that the kernel cannot write to freed memory.
        self.pool.leak();
        self.sockets.leak();
        mem::forget(self.log.take());
        mem::forget(mem::replace(&mut self.wake_count, AlignedBlock::new(1)));
    }
}

/// Returns the error that a negative result stands for.
fn error_of(result: i32) -> io::Error {
    io::Error::from_raw_os_error(-result)
}

#[cfg(test)]
impl crate::reactor::tests::Inside for RingReactor {
    fn socket(&self, conn: ConnId) -> OwnedFd {
        self.sockets.socket(conn).expect("is open").try_clone_to_owned().expect("has descriptors")
    }

    fn log_writes(&mut self) -> &mut crate::disk::LogWrites {
        self.log.as_mut().expect("has a log").writes()
    }
}
