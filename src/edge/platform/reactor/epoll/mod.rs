//! The reactor for machines where io_uring can't be used: epoll, non-blocking sockets, and a WAL writer thread.
//!
//! Owns: the epoll instance, connections and listeners, receive buffers, and the WAL thread.
//! Takes: the commands of [`Io`].
//! Gives: [`Completion`]s, with the same guarantees as `platform::reactor::ring`.
//! Always true: epoll is edge-triggered, and a flag remembers readiness until the kernel returns EAGAIN. Commands
//! take effect at once, and their completions are returned by the next wait. A closed connection is removed at
//! once, so no later completion names it.
//! Not here: protocol, decisions, and the order of WAL writes (`platform::disk`). There is no `unsafe` here;
//! system calls are in `platform::os::system`.

mod log;
mod sockets;

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use self::log::LogThread;
use self::sockets::{EpollSockets, EventSource};
use crate::io::{
    Completion, ConnId, CredentialIo, FileIo, Io, SendPieces, SetupError, SocketIo, Waker, WalIo,
};
use crate::net::{self, Acceptors, Dialler, Listener};
use crate::os::buffer::AlignedBuffer;
use crate::os::clock::Clock;
use crate::os::system::{self, EpollReadiness};
use crate::reactor::credentials::CredentialJobs;
use crate::reactor::fetches::FetchHandle;
use crate::reactor::host::{HostIo, HostOptions, OptionalFaultHook};
use crate::reactor::wake::LoopWake;
use etchd_state::credentials::CredentialJob;
use etchd_state::usage::RunQueueWaits;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, JobToken};

/// The most events that one `epoll_wait` returns. The next call returns the others.
const READINESS_PER_TURN: usize = 512;

/// An implementation of [`Io`] with epoll. It belongs to the thread that created it.
pub struct EpollReactor {
    epoll: OwnedFd,
    /// The event buffer for `epoll_wait`. Its content has no meaning between waits.
    readiness: Vec<EpollReadiness>,
    sockets: EpollSockets,
    log: Option<LogThread>,
    credentials: CredentialJobs,
    fetches: FetchHandle,
    dialler: Dialler,
    wake: Arc<LoopWake>,
    now: Monotonic,
    /// Completions that did not come from a wait.
    ready: Vec<Completion<OwnedFd>>,
    fault: OptionalFaultHook,
}

impl EpollReactor {
    /// Sets everything up and starts accepting. Call it on the thread that will use it.
    pub fn new(options: HostOptions) -> Result<EpollReactor, SetupError> {
        let failed = |error| SetupError::of_step("set up epoll", error);
        let epoll = system::epoll().map_err(failed)?;
        let wake = LoopWake::new(None).map_err(failed)?;
        let (add, edges) = (libc::EPOLL_CTL_ADD, libc::EPOLLIN | libc::EPOLLET);
        system::epoll_control(epoll.as_fd(), add, wake.event(), edges, EventSource::Wake.token())
            .map_err(failed)?;
        let log = match options.data {
            None => None,
            Some(data) => Some(LogThread::start(data, wake.nudger())?),
        };
        let mut edge = EpollReactor {
            epoll,
            readiness: vec![EpollReadiness { events: 0, u64: 0 }; READINESS_PER_TURN],
            sockets: EpollSockets::new(options.receive_buffers, options.receive_buffer_bytes),
            log,
            credentials: CredentialJobs::new(wake.nudger()),
            fetches: FetchHandle::new(wake.waker()),
            dialler: Dialler::new(wake.nudger()),
            wake,
            now: Clock.now(),
            ready: Vec::new(),
            fault: OptionalFaultHook::default(),
        };
        edge.listen(options.listeners);
        Ok(edge)
    }

    /// Waits for readiness events, and records them.
    fn poll(&mut self, timeout: Option<Duration>) {
        let count = match system::epoll_wait(self.epoll.as_fd(), &mut self.readiness, timeout) {
            Ok(count) => count,
            // A signal arrived. It is up to the caller to check for it.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
            Err(error) => panic!("epoll_wait failed, which only a bug explains: {error}"),
        };
        for event in &self.readiness[..count] {
            self.sockets.record_event(EventSource::of(event.u64), event.events.cast_signed());
        }
    }
}

impl HostIo for EpollReactor {
    fn set_up(options: HostOptions) -> Result<EpollReactor, SetupError> {
        EpollReactor::new(options)
    }

    fn listen(&mut self, listeners: Vec<Listener>) {
        for listener in listeners {
            self.sockets.listen(listener);
        }
    }

    fn take_listeners(&mut self) -> Vec<Listener> {
        self.sockets.take_listeners()
    }

    /// Reports every io_uring feature as unused and, if this loop owns the WAL, whether the WAL uses O_DIRECT.
    fn fast_paths(&self) -> Vec<(&'static str, bool)> {
        let ring_only = ["multishot receive", "buffer rings", "MSG_RING", "deferred task work"];
        let mut paths = ring_only.map(|name| (name, false)).to_vec();
        if let Some(log) = &self.log {
            paths.push(("O_DIRECT + RWF_DSYNC", log.is_direct()));
        }
        paths
    }
}

#[cfg(any(test, feature = "internals"))]
impl crate::reactor::host::FaultInjection for EpollReactor {
    fn set_fault_hook(&mut self, hook: Option<super::host::FaultHook>) {
        self.fault = OptionalFaultHook::new(hook);
    }
}

impl Io for EpollReactor {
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

    fn wait(&mut self, timeout: Option<Duration>, out: &mut Vec<Completion<OwnedFd>>) {
        let resume = self.sockets.resume_accepting(self.epoll.as_fd(), self.now);
        let may_sleep = timeout != Some(Duration::ZERO);
        if let Some(log) = &mut self.log {
            log.begin_turn(may_sleep, &mut self.fault, &mut self.ready);
        }
        for completion in self.ready.drain(..) {
            // Completions of connections that were closed since are dropped.
            if self.sockets.is_current(&completion) {
                out.push(completion);
            }
        }
        let timeout = match (timeout, resume) {
            (Some(timeout), Some(resume)) => Some(timeout.min(resume)),
            (timeout, resume) => timeout.or(resume),
        };
        let may_sleep = may_sleep && out.is_empty() && !self.sockets.has_work();
        // This is the last step before sleeping. A wake from here on finds the loop asleep.
        let sleeps = may_sleep && self.wake.try_sleep();
        if let (false, Some(log)) = (sleeps, &mut self.log) {
            log.writes().yield_to_writer();
        }
        self.poll(if sleeps { timeout } else { Some(Duration::ZERO) });
        let woken = self.wake.awake();
        self.now = Clock.now();

        self.sockets.handle_ready_sockets(self.now, &mut self.fault, out);
        if let (true, Some(log)) = (woken.nudged, &mut self.log) {
            log.take_results(&mut self.fault, out);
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

    fn wake(&mut self, target: &Waker) {
        target.wake();
    }
}

impl SocketIo for EpollReactor {
    type Socket = OwnedFd;

    fn dial(&mut self, token: u64, url: &str) {
        self.dialler.dial(token, url);
    }

    fn cancel_dial(&mut self, token: u64) {
        self.dialler.cancel(token);
    }

    fn adopt(&mut self, socket: OwnedFd) -> ConnId {
        self.sockets.adopt(socket, self.epoll.as_fd(), &mut self.ready)
    }

    fn send(&mut self, conn: ConnId, pieces: &mut SendPieces) {
        self.sockets.send(conn, pieces, self.epoll.as_fd(), &mut self.fault, &mut self.ready);
    }

    fn pause_receive(&mut self, conn: ConnId) {
        self.sockets.pause_receive(conn);
    }

    fn resume_receive(&mut self, conn: ConnId) {
        self.sockets.resume_receive(conn);
    }

    fn close(&mut self, conn: ConnId) {
        self.sockets.close(conn);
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

    /// The number of open connections.
    fn connections(&self) -> usize {
        self.sockets.connections()
    }

    fn stop_accepting(&mut self) {
        self.sockets.stop_accepting(Acceptors::stop);
    }

    /// Stops accepting, but leaves the listening sockets open for a restart in this process.
    fn keep_listeners(&mut self) {
        self.sockets.stop_accepting(Acceptors::stop_but_keep_listening);
    }
}

impl WalIo for EpollReactor {
    /// How long the last loop iteration was blocked in a synchronous WAL write.
    fn blocked(&self) -> Duration {
        self.log.as_ref().map_or(Duration::ZERO, LogThread::blocked)
    }

    fn log_buffer(&mut self, capacity: usize) -> AlignedBuffer {
        match &mut self.log {
            Some(log) => log.buffer(capacity),
            None => AlignedBuffer::new(capacity),
        }
    }

    fn log_write(&mut self, token: u64, segment: u64, offset: u64, buffer: AlignedBuffer) {
        let log = self.log.as_mut().expect("log writes go to the shard with the log");
        log.write(token, segment, offset, buffer, &mut self.ready);
    }
}

impl FileIo for EpollReactor {
    /// Has a background thread page in records from their mapped files, and wake this loop afterwards.
    fn fetch(&mut self, fetch: Fetch) {
        self.fetches.submit(fetch);
    }

    fn file_job(&mut self, token: JobToken, job: FileJob) {
        let log = self.log.as_mut().expect("files belong to the core with the log");
        log.writes().file_job(token, job);
    }
}

impl CredentialIo for EpollReactor {
    /// Queues a password or token job for the shared worker threads. Its completion carries `token`.
    fn credential_job(&mut self, token: u64, job: CredentialJob) {
        self.credentials.submit(token, job);
    }
}

#[cfg(test)]
impl crate::reactor::tests::Inside for EpollReactor {
    fn socket(&self, conn: ConnId) -> OwnedFd {
        self.sockets.socket(conn).expect("is open").try_clone_to_owned().expect("has descriptors")
    }

    fn log_writes(&mut self) -> &mut crate::disk::LogWrites {
        self.log.as_mut().expect("has a log").writes()
    }
}
