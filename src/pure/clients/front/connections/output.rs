//! The I/O that the event loop must perform for connections, mainly sends.
//!
//! Connections with little to send go before those with much, and each queue serves clients round-robin. A
//! connection is in at most one queue, and in neither while it has a send in flight.

use std::collections::VecDeque;
use std::sync::Arc;

use super::connection::ClientConnection;
use super::registry::ConnectionTable;
use crate::front::schedule::ClientScheduler;
use crate::front::schedule::shares::ClientKey;
use etchd_protocol::session::{ResponsePiece, Transmit, TransmitPart};
use etchd_stdx::limits;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::turns::{Dequeue, RoundRobinQueue};

/// What the event loop must do for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum ConnectionAction {
    /// Send the contents of the transmit, and then call `ClientFrontend::handle_sent`.
    Send(SlabKey),
    /// Close the connection. Nothing more follows for it.
    Close(SlabKey),
    /// Stop reading from it.
    PauseReceive(SlabKey),
    /// Read from it again.
    ResumeReceive(SlabKey),
}

/// The output of all connections.
#[derive(Default)]
pub(crate) struct OutputQueues {
    /// Connections that may have something to send.
    small: RoundRobinQueue<ClientKey, VecDeque<SlabKey>>,
    /// Connections that were found to have much to send.
    large: RoundRobinQueue<ClientKey, VecDeque<SlabKey>>,
    /// Commands that the event loop executes before any send.
    commands: VecDeque<ConnectionAction>,
}

impl OutputQueues {
    /// Queues a connection that may have something to send.
    pub(crate) fn add(&mut self, connection: &mut ClientConnection) {
        if !connection.is_in_output && !connection.is_sending {
            connection.is_in_output = true;
            self.small.of(connection.client).push_back(connection.key);
        }
    }

    /// Makes the event loop close a dropped connection.
    pub(crate) fn close(&mut self, key: SlabKey) {
        self.commands.push_back(ConnectionAction::Close(key));
    }

    /// Queues the connection if it has something to send, and pauses or resumes reading from it.
    pub(crate) fn update_connection(&mut self, connection: &mut ClientConnection) {
        if connection.session.wants_transmit() || connection.session.wants_close() {
            self.add(connection);
        }
        // Bytes that were received have to be handled before more are read. Otherwise they would pile up.
        let session = &connection.session;
        let pause = !session.wants_read()
            || session.has_unread()
            || connection.is_in_input && !connection.is_read_ahead;
        if pause != connection.receive_paused && !connection.ended {
            connection.receive_paused = pause;
            let key = connection.key;
            self.commands.push_back(if pause {
                ConnectionAction::PauseReceive(key)
            } else {
                ConnectionAction::ResumeReceive(key)
            });
        }
    }

    /// True if a connection is waiting in the queue of large sends.
    pub(crate) fn has_large_sends(&self) -> bool {
        !self.large.is_empty()
    }

    /// The next I/O action: queued commands first, then small sends, then large sends while `budget` has bytes
    /// left. The bytes to send are put into `transmit`.
    pub(crate) fn poll(
        &mut self,
        connections: &mut ConnectionTable,
        scheduler: &mut ClientScheduler,
        transmit: &mut Transmit,
        budget: &mut usize,
    ) -> Option<ConnectionAction> {
        if let Some(command) = self.commands.pop_front() {
            return Some(command);
        }
        while let Some(key) = self.small.pop() {
            let Some(connection) = connections.get_mut(key) else { continue };
            if connection.session.unsent_bytes() > limits::shard::SEND_SMALL_BYTES_MAX
                && (!connection.sends_at_once || connection.session.is_measuring())
            {
                self.large.of(connection.client).push_back(key);
                continue;
            }
            transmit.set_bytes_max(limits::shard::SEND_BYTES_MAX);
            let outgoing = prepare_send(connection, scheduler, transmit);
            if outgoing.is_some() {
                return outgoing;
            }
        }
        while *budget > 0 {
            let key = self.large.pop()?;
            let is_alone = self.large.is_empty();
            transmit.set_bytes_max(if is_alone {
                limits::shard::SEND_BYTES_MAX
            } else {
                limits::shard::SEND_QUANTUM_BYTES
            });
            let Some(connection) = connections.get_mut(key) else { continue };
            let outgoing = prepare_send(connection, scheduler, transmit);
            if outgoing.is_none() && connection.session.is_measuring() {
                connection.is_in_output = true;
                self.large.of(connection.client).push_back(key);
                // Measuring is slow, so it ends this turn's large sends.
                *budget = 0;
            }
            *budget = budget.saturating_sub(transmit.len());
            if outgoing.is_some() {
                return outgoing;
            }
        }
        None
    }
}

/// Fills the transmit with the bytes that a connection has to send, and marks it as sending. If there are none,
/// returns `Close` for a finished session, unless it waits for the client to close first.
fn prepare_send(
    connection: &mut ClientConnection,
    scheduler: &mut ClientScheduler,
    transmit: &mut Transmit,
) -> Option<ConnectionAction> {
    connection.is_in_output = false;
    connection.sends_at_once = false;
    if connection.is_sending {
        return None;
    }
    connection.session.poll_transmit(transmit);
    if !transmit.is_empty() {
        connection.is_sending = true;
        connection.in_flight.clear();
        for part in transmit.parts() {
            if let TransmitPart::Piece(ResponsePiece::Shared(memory, _)) = part {
                connection.in_flight.push(Arc::downgrade(memory));
            }
        }
        connection.sent_bytes += transmit.len() as u64;
        return Some(ConnectionAction::Send(connection.key));
    }
    if connection.session.wants_close() {
        return (!connection.awaits_end).then_some(ConnectionAction::Close(connection.key));
    }
    if connection.receive_paused && connection.session.wants_read() {
        // Everything has been sent, so no send completion will resume the connection's input. The next turn does.
        scheduler.queue_connection(connection);
    }
    None
}
