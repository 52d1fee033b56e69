//! The listeners and connections of a ring.
//!
//! Owns: their sockets, the operations in progress on each, and the list of connections that wait for a
//! receive buffer.
//! Takes: commands and completions.
//! Gives: submissions and [`Completion`]s.
//! Always true: a connection is removed, and its socket closed, only when no operation on it is in progress.
//! A connection in `starved` has no receive in progress.
//! Not here: the buffers.

use std::collections::VecDeque;
use std::mem;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use super::error_of;
use super::queue::{PlainOperation, ReapedCompletion, RingQueue};
use super::receive::{GROUP, ReceivePool};
use super::send::SendOperation;
use super::token::OperationToken;
use crate::io::{CloseCause, Completion, ConnId, SendPieces};
use crate::net::{Acceptors, Listener};
use crate::os::system;
use crate::reactor::host::IoOperation;
use etchd_stdx::slab::Slab;
use etchd_stdx::time::Monotonic;

/// All sockets of a shard.
pub(super) struct RingSockets {
    listeners: Acceptors,
    connections: Slab<RingConnection>,
    /// Connections whose receive ended because there was no buffer, in the order in which they get one.
    starved: VecDeque<ConnId>,
}

struct RingConnection {
    socket: OwnedFd,
    receive: ReceiveState,
    /// The loop wants to receive bytes.
    wanted: bool,
    /// The receive is being cancelled.
    cancelling: bool,
    /// The stream has ended or failed. Nothing more will arrive.
    ended: bool,
    send: Box<SendOperation>,
    sending: bool,
    /// The loop has closed the connection.
    closing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReceiveState {
    /// No receive is in progress.
    Idle,
    /// A multishot receive is in progress.
    Armed,
    /// The connection waits in `starved`.
    Starved,
}

impl RingSockets {
    pub(super) fn new(listeners: Vec<Listener>, queue: &mut RingQueue) -> RingSockets {
        let mut sockets = RingSockets {
            listeners: Acceptors::default(),
            connections: Slab::default(),
            starved: VecDeque::new(),
        };
        sockets.listen(listeners, queue);
        sockets
    }

    pub(super) fn listen(&mut self, listeners: Vec<Listener>, queue: &mut RingQueue) {
        for listener in listeners {
            let index = self.listeners.add(listener);
            self.arm_accept(index, queue);
        }
    }

    /// Takes out the listeners that were stopped but kept open.
    pub(super) fn take_listeners(&mut self) -> Vec<Listener> {
        self.listeners.take_kept()
    }

    pub(super) fn connection_count(&self) -> usize {
        self.connections.len()
    }

    pub(super) fn socket(&self, conn: ConnId) -> Option<BorrowedFd<'_>> {
        Some(self.connections.get(conn.0)?.socket.as_fd())
    }

    // Accepting.

    /// Reports the new socket, unless the listener was stopped. If the multishot accept has ended, this re-arms it,
    /// closes a stopped listener, or pauses one that has run out of resources.
    pub(super) fn handle_accept_completion(
        &mut self,
        reaped: ReapedCompletion,
        queue: &mut RingQueue,
        now: Monotonic,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        let index = usize::try_from(reaped.token.number).expect("a position in the table");
        if let Some(socket) = reaped.socket
            && !self.listeners.is_stopped(index)
        {
            out.push(Completion::Incoming { socket, listener: index });
        }
        if reaped.more {
            return;
        }
        self.listeners.set_busy(index, false);
        if self.listeners.is_stopped(index) {
            self.listeners.close(index);
        } else if reaped.result >= 0
            || self.listeners.handle_accept_error(index, &error_of(reaped.result), now)
        {
            self.arm_accept(index, queue);
        }
    }

    /// Accepts again on the listeners whose pause after an error is over. Returns the time until the next pause
    /// ends, or `None` if no listener is paused.
    pub(super) fn resume_accepting(&mut self, queue: &mut RingQueue, now: Monotonic) -> Option<Duration> {
        let mut resumed = Vec::new();
        let next = self.listeners.resume_due_listeners(now, |index| resumed.push(index));
        resumed.into_iter().for_each(|index| self.arm_accept(index, queue));
        next
    }

    /// Stops all listeners with `stop`, which is `Acceptors::stop` or `Acceptors::stop_but_keep_listening`, and cancels
    /// their accepts. Those that are not kept are closed once no accept is in flight.
    pub(super) fn stop_accepting(&mut self, queue: &mut RingQueue, stop: fn(&mut Acceptors, usize) -> bool) {
        for index in 0..self.listeners.len() {
            if !stop(&mut self.listeners, index) {
                continue;
            }
            if self.listeners.is_busy(index) {
                let target = OperationToken::of(IoOperation::Accept, index as u64);
                queue.push_plain(PlainOperation::Cancel(target), OperationToken::of(IoOperation::Cancel, 0));
            } else {
                self.listeners.close(index);
            }
        }
    }

    fn arm_accept(&mut self, index: usize, queue: &mut RingQueue) {
        let Some(socket) = self.listeners.socket(index) else { return };
        assert!(!self.listeners.is_busy(index), "one accept for each listener");
        let token = OperationToken::of(IoOperation::Accept, index as u64);
        queue.push_plain(PlainOperation::Accept(socket.as_raw_fd()), token);
        self.listeners.set_busy(index, true);
    }

    /// Registers a connected socket, and starts receiving on it.
    pub(super) fn adopt(&mut self, socket: OwnedFd, queue: &mut RingQueue) -> ConnId {
        let conn = ConnId(self.connections.insert(RingConnection {
            socket,
            receive: ReceiveState::Idle,
            wanted: true,
            cancelling: false,
            ended: false,
            send: Box::new(SendOperation::new()),
            sending: false,
            closing: false,
        }));
        self.arm_receive(conn, queue);
        conn
    }

    // Receiving.

    /// Reports the bytes, or the end of the stream. If the multishot receive has ended, this re-arms it, queues the
    /// connection for a buffer, or finishes a pending close.
    pub(super) fn handle_receive_completion(
        &mut self,
        reaped: ReapedCompletion,
        queue: &mut RingQueue,
        pool: &mut ReceivePool,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        let conn = reaped.token.connection();
        let length = usize::try_from(reaped.result).unwrap_or(0);
        // The buffer is taken out in any case. It returns to the pool when it is dropped.
        let bytes = reaped.buffer.map(|number| pool.take(number, length));
        let connection = self.connections.get_mut(conn.0).expect("lives until its receive has ended");
        if !reaped.more {
            connection.receive = ReceiveState::Idle;
            connection.cancelling = false;
        }
        if let Some(bytes) =
            bytes.filter(|bytes| !bytes.is_empty() && !connection.closing && !connection.ended)
        {
            out.push(Completion::Received { conn, bytes });
        }
        match -reaped.result {
            libc::ENOBUFS if !connection.closing && !reaped.more => {
                // Data is waiting, but there is no buffer. The connection has to wait for its turn.
                connection.receive = ReceiveState::Starved;
                self.starved.push_back(conn);
                return;
            }
            // A negative value is the negated count of received bytes. None of these results ends the stream.
            ..0 | libc::ECANCELED | libc::EINTR | libc::EAGAIN | libc::ENOBUFS => {}
            0 => self.receive_ended(conn, CloseCause::EndOfStream, out),
            _ => self.receive_ended(conn, CloseCause::ReceiveFailed(error_of(reaped.result)), out),
        }
        self.close_or_rearm(conn, queue);
    }

    pub(super) fn pause_receive(&mut self, conn: ConnId, queue: &mut RingQueue) {
        let Some(connection) = self.connections.get_mut(conn.0).filter(|c| !c.closing) else { return };
        connection.wanted = false;
        connection.cancel_receive(conn, queue);
    }

    pub(super) fn resume_receive(&mut self, conn: ConnId, queue: &mut RingQueue) {
        let Some(connection) = self.connections.get_mut(conn.0).filter(|c| !c.closing) else { return };
        connection.wanted = true;
        if connection.receive == ReceiveState::Idle && !connection.ended {
            self.arm_receive(conn, queue);
        }
    }

    /// Restarts the receives that ran out of buffers, oldest first. It restarts at most `buffers` of them, because
    /// more would fail again.
    pub(super) fn arm_starved(&mut self, queue: &mut RingQueue, buffers: usize) {
        let mut left = buffers;
        while left > 0 {
            let Some(conn) = self.starved.pop_front() else { return };
            let Some(connection) = self.connections.get_mut(conn.0) else { continue };
            if connection.receive != ReceiveState::Starved {
                continue;
            }
            connection.receive = ReceiveState::Idle;
            if connection.wanted {
                self.arm_receive(conn, queue);
                left -= 1;
            }
        }
    }

    fn arm_receive(&mut self, conn: ConnId, queue: &mut RingQueue) {
        let connection = self.connections.get_mut(conn.0).expect("armed while it lives");
        assert_eq!(connection.receive, ReceiveState::Idle, "one receive at a time");
        connection.receive = ReceiveState::Armed;
        let token = OperationToken::of_connection(IoOperation::Receive, conn);
        queue.push_plain(PlainOperation::Receive(connection.socket.as_raw_fd(), GROUP), token);
    }

    /// Marks the stream as ended, and reports that once, unless the loop has already closed the connection.
    fn receive_ended(&mut self, conn: ConnId, cause: CloseCause, out: &mut Vec<Completion<OwnedFd>>) {
        let connection = self.connections.get_mut(conn.0).expect("checked by the caller");
        let is_first_end = !mem::replace(&mut connection.ended, true);
        if is_first_end && !connection.closing {
            out.push(Completion::Closed { conn, cause });
        }
    }

    // Sending.

    /// Takes the pieces and starts sending them, or discards them if the connection is closing or gone. The
    /// previous send must have completed.
    pub(super) fn send(&mut self, conn: ConnId, pieces: &mut SendPieces, queue: &mut RingQueue) {
        assert!(!pieces.is_empty(), "a send has bytes");
        let Some(connection) = self.connections.get_mut(conn.0).filter(|c| !c.closing) else {
            pieces.clear();
            return;
        };
        assert!(!mem::replace(&mut connection.sending, true), "one send at a time");
        connection.send.progress.start(pieces);
        connection.submit_send(conn, queue);
    }

    /// Resubmits the rest after a partial send or a transient error. Otherwise reports success or failure, unless
    /// the connection is closing.
    pub(super) fn handle_send_completion(
        &mut self,
        reaped: ReapedCompletion,
        queue: &mut RingQueue,
        out: &mut Vec<Completion<OwnedFd>>,
    ) {
        let conn = reaped.token.connection();
        let connection = self.connections.get_mut(conn.0).expect("lives until its send has ended");
        match usize::try_from(reaped.result) {
            Ok(count) if count > 0 => {
                if connection.send.progress.advance(count) {
                    connection.sending = false;
                    if !connection.closing {
                        out.push(Completion::Sent { conn });
                    }
                } else if !connection.closing {
                    connection.submit_send(conn, queue);
                    return;
                }
            }
            _ if !connection.closing && system::is_transient(&error_of(reaped.result)) => {
                connection.submit_send(conn, queue);
                return;
            }
            _ => {
                if !connection.closing {
                    // A send of zero bytes would repeat forever, so it counts as a failure.
                    let number = if reaped.result == 0 { -libc::EPIPE } else { reaped.result };
                    let cause = CloseCause::SendFailed(error_of(number));
                    out.push(Completion::Closed { conn, cause });
                }
            }
        }
        if mem::replace(&mut connection.sending, false) {
            connection.send.progress.abandon();
        }
        self.close_or_rearm(conn, queue);
    }

    // Closing.

    /// Cancels the connection's operations. The socket is closed once they have all completed.
    pub(super) fn close(&mut self, conn: ConnId, queue: &mut RingQueue) {
        let Some(connection) = self.connections.get_mut(conn.0).filter(|c| !c.closing) else { return };
        connection.closing = true;
        connection.wanted = false;
        connection.cancel_receive(conn, queue);
        if connection.sending {
            let target = OperationToken::of_connection(IoOperation::Send, conn);
            queue.push_plain(PlainOperation::Cancel(target), OperationToken::of(IoOperation::Cancel, 0));
        }
        self.close_or_rearm(conn, queue);
    }

    /// Removes a closing connection once none of its operations is in flight. For an open connection, restarts the
    /// multishot receive if it has stopped and more input is wanted.
    fn close_or_rearm(&mut self, conn: ConnId, queue: &mut RingQueue) {
        let Some(connection) = self.connections.get(conn.0) else { return };
        let is_busy = connection.sending || connection.receive == ReceiveState::Armed;
        if connection.closing {
            if !is_busy {
                drop(self.connections.remove(conn.0));
            }
        } else if connection.receive == ReceiveState::Idle && connection.wanted && !connection.ended {
            self.arm_receive(conn, queue);
        }
    }

    /// Leaks everything that the kernel may still use.
    pub(super) fn leak(&mut self) {
        mem::forget(mem::take(&mut self.connections));
    }
}

impl RingConnection {
    fn submit_send(&mut self, conn: ConnId, queue: &mut RingQueue) {
        let entry = self.send.entry(self.socket.as_raw_fd());
        // SAFETY: the pieces, the vectors and the header are in the boxed operation, which does not change
        // until the completion. The connection is removed only after that.
        unsafe { queue.push(entry, OperationToken::of_connection(IoOperation::Send, conn)) }
    }

    fn cancel_receive(&mut self, conn: ConnId, queue: &mut RingQueue) {
        if self.receive == ReceiveState::Armed && !mem::replace(&mut self.cancelling, true) {
            let target = OperationToken::of_connection(IoOperation::Receive, conn);
            queue.push_plain(PlainOperation::Cancel(target), OperationToken::of(IoOperation::Cancel, 0));
        }
    }
}
