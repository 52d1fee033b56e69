//! The listeners and connections of an epoll reactor.
//!
//! Owns: their sockets, what is known about their readiness, and the receive buffers.
//! Takes: commands and readiness.
//! Gives: [`Completion`]s.
//! Always true: a connection is in `readable` exactly once if it may have bytes, the loop wants them and the
//! stream has not ended. A ready socket is used until the kernel returns EAGAIN, because no further edge would be
//! reported before that.
//! Not here: waiting.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::mem;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use crate::io::{CloseCause, Completion, ConnId, SendPieces};
use crate::log::repeats::RepeatedWarnings;
use crate::net::{Acceptors, Listener, SendProgress};
use crate::os::buffer::{BufferPool, ReceivedBytes};
use crate::os::system;
use crate::reactor::host::{IoOperation, OptionalFaultHook};
use etchd_stdx::limits::shard::{COMPLETIONS_PER_TURN, SEND_PIECES_MAX};
use etchd_stdx::slab::{Slab, SlabKey};
use etchd_stdx::time::Monotonic;

/// The most connections accepted from one listener in one turn. The others wait for the next turn.
const ACCEPTS_PER_TURN: usize = 64;

/// The object that an epoll event refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventSource {
    /// The eventfd of the loop.
    Wake,
    /// A listener, named by its position.
    Listener(usize),
    /// A connection. It may be closed by now.
    Connection(ConnId),
}

/// This bit is set in the tokens of listeners. It is free because the generations of connections have only 31
/// bits.
const LISTENER_BIT: u64 = 1 << 63;

impl EventSource {
    /// Encodes this source as the 64 bits of user data in an epoll event.
    pub(super) fn token(self) -> u64 {
        match self {
            EventSource::Wake => u64::MAX,
            EventSource::Listener(index) => LISTENER_BIT | index as u64,
            EventSource::Connection(conn) => conn.0.to_u64(),
        }
    }

    /// Decodes the user data of an epoll event, which `token` has encoded.
    pub(super) fn of(token: u64) -> EventSource {
        match token {
            u64::MAX => EventSource::Wake,
            token if token & LISTENER_BIT != 0 => EventSource::Listener(
                usize::try_from(token & !LISTENER_BIT).expect("a position in the table"),
            ),
            token => EventSource::Connection(ConnId(SlabKey::from_u64(token))),
        }
    }
}

/// All sockets of a loop.
pub(super) struct EpollSockets {
    /// A listener is busy if clients may be waiting.
    listeners: Acceptors,
    /// The listeners that epoll does not watch yet.
    unregistered: Vec<usize>,
    connections: Slab<EpollConnection>,
    pool: BufferPool,
    /// The connections that receive next, in order. It may contain closed ones.
    readable: VecDeque<ConnId>,
    /// The connections whose blocked send may continue. It may contain closed ones.
    writable: Vec<ConnId>,
}

struct EpollConnection {
    socket: OwnedFd,
    /// True from a readiness event until the next EAGAIN.
    may_receive: bool,
    /// A hang-up or an error was reported. No further edge will report the end of the stream.
    hung_up: bool,
    /// The connection is in `readable`.
    queued: bool,
    /// The loop wants to receive bytes.
    wanted: bool,
    /// The stream has ended or failed. Nothing more will arrive.
    ended: bool,
    send: SendProgress,
    sending: bool,
    /// True once `EPOLLOUT` is registered.
    reports_space: bool,
}

/// The result of an attempt to send.
enum SendResult {
    Wholly,
    Blocked,
    Failed(io::Error),
}

impl EpollSockets {
    pub(super) fn new(receive_buffers: u16, receive_buffer_bytes: usize) -> EpollSockets {
        EpollSockets {
            listeners: Acceptors::default(),
            unregistered: Vec::new(),
            connections: Slab::default(),
            pool: BufferPool::new(receive_buffers, receive_buffer_bytes),
            readable: VecDeque::new(),
            writable: Vec::new(),
        }
    }

    /// The number of open connections.
    pub(super) fn connections(&self) -> usize {
        self.connections.len()
    }

    pub(super) fn socket(&self, conn: ConnId) -> Option<BorrowedFd<'_>> {
        Some(self.connections.get(conn.0)?.socket.as_fd())
    }

    /// False if the completion is for a connection that has been closed since, and must therefore be dropped.
    pub(super) fn is_current(&self, completion: &Completion<OwnedFd>) -> bool {
        match completion {
            Completion::Received { conn, .. }
            | Completion::Closed { conn, .. }
            | Completion::Sent { conn } => self.connections.get(conn.0).is_some(),
            _ => true,
        }
    }

    /// Records an epoll event.
    pub(super) fn record_event(&mut self, source: EventSource, events: i32) {
        match source {
            // `LoopWake` already holds the reason for the wake.
            EventSource::Wake => {}
            EventSource::Listener(index) => self.listeners.set_busy(index, true),
            EventSource::Connection(conn) => {
                let Some(connection) = self.connections.get_mut(conn.0) else { return };
                let over = events & (libc::EPOLLRDHUP | libc::EPOLLHUP | libc::EPOLLERR) != 0;
                connection.hung_up |= over;
                if over || events & libc::EPOLLIN != 0 {
                    connection.may_receive = true;
                    self.queue_receive(conn);
                }
                let connection = self.connections.get_mut(conn.0).expect("was there");
                if connection.sending && (over || events & libc::EPOLLOUT != 0) {
                    self.writable.push(conn);
                }
            }
        }
    }

    /// True if a socket is already known to be ready and can be served now, so that the loop must not sleep.
    pub(super) fn has_work(&self) -> bool {
        let accepts = (0..self.listeners.len()).any(|index| self.may_accept(index));
        accepts || !self.writable.is_empty() || !self.readable.is_empty() && !self.pool.is_exhausted()
    }

    /// Handles the sockets that are ready, up to the limits of a turn.
    pub(super) fn handle_ready_sockets(
        &mut self,
        now: Monotonic,
        fault: &mut OptionalFaultHook,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        self.accept(now, fault, out);
        for conn in mem::take(&mut self.writable) {
            if self.connections.get(conn.0).is_some_and(|connection| connection.sending) {
                self.continue_send(conn, fault, out);
            }
        }
        while out.len() < COMPLETIONS_PER_TURN && !self.pool.is_exhausted() {
            let Some(conn) = self.readable.pop_front() else { return };
            self.receive(conn, fault, out);
        }
    }

    // Accepting.

    /// Adds a listener, which [`EpollSockets::resume_accepting`] registers before the next wait.
    pub(super) fn listen(&mut self, listener: Listener) {
        listener.set_nonblocking().expect("FIONBIO cannot fail on an open socket");
        self.unregistered.push(self.listeners.add(listener));
    }

    /// Takes out the listeners that were stopped but kept open.
    pub(super) fn take_listeners(&mut self) -> Vec<Listener> {
        self.listeners.take_kept()
    }

    /// True if connections may be waiting on this listener, and it is neither paused nor stopped.
    fn may_accept(&self, index: usize) -> bool {
        let listeners = &self.listeners;
        listeners.is_busy(index) && !listeners.is_paused(index) && !listeners.is_stopped(index)
    }

    /// Accepts up to [`ACCEPTS_PER_TURN`] connections from each listener that is ready, and appends them to `out`.
    fn accept(&mut self, now: Monotonic, fault: &mut OptionalFaultHook, out: &mut Vec<Completion<OwnedFd>>) {
        for index in 0..self.listeners.len() {
            for _ in 0..ACCEPTS_PER_TURN {
                let Some(socket) = self.listeners.socket(index).filter(|_| self.may_accept(index)) else {
                    break;
                };
                match accept(socket, fault) {
                    Ok(socket) => out.push(Completion::Incoming { socket, listener: index }),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        self.listeners.set_busy(index, false);
                    }
                    // Transient errors are retried at once, others after the pause.
                    Err(error) => drop(self.listeners.handle_accept_error(index, &error, now)),
                }
            }
        }
    }

    /// Registers new listeners with epoll, and resumes those whose pause after an error is over. Returns the time
    /// until the next pause ends, or `None` if no listener is paused.
    pub(super) fn resume_accepting(&mut self, epoll: BorrowedFd<'_>, now: Monotonic) -> Option<Duration> {
        self.unregistered.retain(|&index| {
            let Some(socket) = self.listeners.socket(index) else { return false };
            let (edges, token) = (libc::EPOLLIN | libc::EPOLLET, EventSource::Listener(index).token());
            let Err(error) = system::epoll_control(epoll, libc::EPOLL_CTL_ADD, socket, edges, token) else {
                return false;
            };
            // The kernel lacks memory or watches. The pause wakes the loop for another attempt.
            static REPEATS: RepeatedWarnings = RepeatedWarnings::new();
            if REPEATS.admit(error.to_string(), now).is_some() {
                tracing::error!(%error, "cannot add a listener to epoll; retrying");
            }
            self.listeners.handle_accept_error(index, &error, now);
            true
        });
        // The listeners stayed busy, so they are accepted from as soon as their pause is over.
        self.listeners.resume_due_listeners(now, |_| {})
    }

    /// Stops all listeners with `stop`, which is `Acceptors::stop` or `Acceptors::stop_but_keep_listening`, and closes
    /// those that are not kept.
    pub(super) fn stop_accepting(&mut self, stop: fn(&mut Acceptors, usize) -> bool) {
        for index in 0..self.listeners.len() {
            if stop(&mut self.listeners, index) {
                self.listeners.close(index);
            }
        }
    }

    /// Adds a connection, and registers it with epoll. If that fails, a `Closed` completion goes to `ready`.
    pub(super) fn adopt(
        &mut self,
        socket: OwnedFd,
        epoll: BorrowedFd<'_>,
        ready: &mut Vec<Completion<OwnedFd>>,
    ) -> ConnId {
        debug_assert!(system::is_nonblocking(socket.as_fd()), "a blocking socket on an event loop");
        let conn = ConnId(self.connections.insert(EpollConnection {
            socket,
            may_receive: false,
            hung_up: false,
            queued: false,
            wanted: true,
            ended: false,
            send: SendProgress::default(),
            sending: false,
            reports_space: false,
        }));
        let connection = self.connections.get_mut(conn.0).expect("was just made");
        // Bytes that are already there are reported at once.
        if let Err(error) = connection.watch(conn, epoll, libc::EPOLL_CTL_ADD, 0) {
            // The kernel lacks memory, or the limit of watched descriptors is reached. This client can't be
            // served.
            connection.ended = true;
            ready.push(Completion::Closed { conn, cause: CloseCause::ReceiveFailed(error) });
        }
        conn
    }

    // Receiving.

    pub(super) fn pause_receive(&mut self, conn: ConnId) {
        if let Some(connection) = self.connections.get_mut(conn.0) {
            connection.wanted = false;
        }
    }

    pub(super) fn resume_receive(&mut self, conn: ConnId) {
        if let Some(connection) = self.connections.get_mut(conn.0) {
            connection.wanted = true;
            self.queue_receive(conn);
        }
    }

    /// Adds the connection to `readable`, if it can receive and is not there yet.
    fn queue_receive(&mut self, conn: ConnId) {
        let connection = self.connections.get_mut(conn.0).expect("checked by the caller");
        if connection.is_receivable() && !mem::replace(&mut connection.queued, true) {
            self.readable.push_back(conn);
        }
    }

    /// Receives once from a connection, into a buffer of the pool. The caller has checked that one is free.
    fn receive(&mut self, conn: ConnId, fault: &mut OptionalFaultHook, out: &mut Vec<Completion<OwnedFd>>) {
        let Some(connection) = self.connections.get_mut(conn.0) else { return };
        connection.queued = false;
        if !connection.is_receivable() {
            return;
        }
        let mut buffer = self.pool.take().expect("checked by the caller");
        let space = buffer.whole_capacity_mut().len();
        let result = system::receive(connection.socket.as_fd(), buffer.whole_capacity_mut());
        match fault.rewrite_io_result(IoOperation::Receive, result) {
            Ok(0) => {
                connection.ended = true;
                out.push(Completion::Closed { conn, cause: CloseCause::EndOfStream });
            }
            Ok(count) => {
                // If the buffer was not filled, the socket is empty. Bytes that arrive later are reported
                // again, but an end that was already reported is not.
                connection.may_receive = count == space || connection.hung_up;
                buffer.set_length(count);
                out.push(Completion::Received { conn, bytes: ReceivedBytes::lent(buffer) });
            }
            Err(error) => match error.kind() {
                io::ErrorKind::WouldBlock => connection.may_receive = false,
                io::ErrorKind::Interrupted => {}
                _ => {
                    connection.ended = true;
                    out.push(Completion::Closed { conn, cause: CloseCause::ReceiveFailed(error) });
                }
            },
        }
        self.queue_receive(conn);
    }

    // Sending.

    /// Sends as much as the socket takes now, and the rest when epoll reports space. The completion of a send that
    /// ends at once goes to `ready`. A closed connection discards the pieces.
    pub(super) fn send(
        &mut self,
        conn: ConnId,
        pieces: &mut SendPieces,
        epoll: BorrowedFd<'_>,
        fault: &mut OptionalFaultHook,
        ready: &mut Vec<Completion<OwnedFd>>,
    ) {
        assert!(!pieces.is_empty(), "a send has bytes");
        let Some(connection) = self.connections.get_mut(conn.0) else {
            pieces.clear();
            return;
        };
        assert!(!mem::replace(&mut connection.sending, true), "one send at a time");
        connection.send.start(pieces);
        let blocked = !self.continue_send(conn, fault, ready);
        let connection = self.connections.get_mut(conn.0).expect("was there");
        if blocked && !mem::replace(&mut connection.reports_space, true) {
            // If the socket has become ready meanwhile, that is reported at once.
            if let Err(error) = connection.watch(conn, epoll, libc::EPOLL_CTL_MOD, libc::EPOLLOUT) {
                connection.abandon_send();
                ready.push(Completion::Closed { conn, cause: CloseCause::SendFailed(error) });
            }
        }
    }

    /// Sends as much as the socket takes. Returns true if the send has completed or failed, with its completion in
    /// `out`, and false if the socket is full.
    fn continue_send(
        &mut self,
        conn: ConnId,
        fault: &mut OptionalFaultHook,
        out: &mut Vec<Completion<OwnedFd>>,
    ) -> bool {
        let connection = self.connections.get_mut(conn.0).expect("checked by the caller");
        match connection.send_rest(fault) {
            SendResult::Blocked => return false,
            SendResult::Wholly => {
                connection.sending = false;
                out.push(Completion::Sent { conn });
            }
            SendResult::Failed(error) => {
                connection.abandon_send();
                out.push(Completion::Closed { conn, cause: CloseCause::SendFailed(error) });
            }
        }
        true
    }

    // Closing.

    pub(super) fn close(&mut self, conn: ConnId) {
        // Closing the socket removes it from epoll. An event that was reported before that finds no
        // connection.
        drop(self.connections.remove(conn.0));
    }
}

impl EpollConnection {
    /// True if the socket may have input, receiving is not paused, and the stream has not ended.
    fn is_receivable(&self) -> bool {
        self.may_receive && self.wanted && !self.ended
    }

    /// Registers the socket with epoll, edge-triggered, for input, hang-ups and the events in `more`. `control` is
    /// `EPOLL_CTL_ADD` or `EPOLL_CTL_MOD`.
    fn watch(&self, conn: ConnId, epoll: BorrowedFd<'_>, control: i32, more: i32) -> io::Result<()> {
        let events = libc::EPOLLIN | libc::EPOLLRDHUP | libc::EPOLLET | more;
        let token = EventSource::Connection(conn).token();
        system::epoll_control(epoll, control, self.socket.as_fd(), events, token)
    }

    /// Sends the remaining bytes of the current send, until all are sent, the socket is full, or an error occurs.
    fn send_rest(&mut self, fault: &mut OptionalFaultHook) -> SendResult {
        loop {
            let (first, others) = self.send.rest();
            let mut slices = [IoSlice::new(&[]); SEND_PIECES_MAX];
            slices[0] = IoSlice::new(first);
            for (slice, piece) in slices[1..].iter_mut().zip(others) {
                *slice = IoSlice::new(piece);
            }
            let result = system::send(self.socket.as_fd(), &slices[..=others.len()]);
            match fault.rewrite_io_result(IoOperation::Send, result) {
                // A send of zero bytes would repeat forever, so it counts as a failure.
                Ok(0) => return SendResult::Failed(io::Error::from_raw_os_error(libc::EPIPE)),
                Ok(count) if self.send.advance(count) => return SendResult::Wholly,
                // After a short send, the next one usually reports that the socket is full.
                Ok(_) => {}
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => return SendResult::Blocked,
                    io::ErrorKind::Interrupted => {}
                    _ => return SendResult::Failed(error),
                },
            }
        }
    }

    /// Discards the rest of the send in progress, after an error.
    fn abandon_send(&mut self) {
        self.sending = false;
        self.send.abandon();
    }
}

/// Accepts one connection. If a test's fault hook turns the result into an error, the connection is closed.
fn accept(listener: BorrowedFd<'_>, fault: &mut OptionalFaultHook) -> io::Result<OwnedFd> {
    let socket = system::accept(listener);
    match socket {
        Ok(socket) => fault.rewrite_io_result(IoOperation::Accept, Ok(0)).map(|_| socket),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_registration_of_a_listener_is_retried() {
        let (mut sockets, now) = (EpollSockets::new(1, 4_096), Monotonic(0));
        sockets.listen(crate::reactor::tests::loopback());
        let [broken, epoll] =
            [system::new_eventfd(), system::epoll()].map(|made| made.expect("has descriptors"));
        let pause = sockets.resume_accepting(broken.as_fd(), now).expect("schedules a retry");
        assert_eq!(sockets.resume_accepting(epoll.as_fd(), now + pause), None);
        assert!(sockets.unregistered.is_empty());
    }

    #[test]
    fn a_token_comes_back_whole() {
        for key in [0, 1, 0x00ff_ffff, 0x7fff_ffff_0000_0000, 0x7fff_ffff_ffff_ffff, 5 << 32 | 77] {
            let source = EventSource::Connection(ConnId(SlabKey::from_u64(key)));
            assert_eq!(EventSource::of(source.token()), source);
        }
        for source in [EventSource::Wake, EventSource::Listener(0), EventSource::Listener(77)] {
            assert_eq!(EventSource::of(source.token()), source);
        }
    }
}
