//! The state that all components share: the settings, the members, the connections, and the effects.

use std::collections::VecDeque;

use super::calls::{CallPurpose, PeerCall};
use super::config::PeerConfig;
use super::connections::{ConnectionRole, PeerConnections};
use super::effects::{ConnectionId, PeerEffect};
use super::http::HttpRequest;
use super::members::{Peer, PeerTable};
use crate::peer_wire::ByteSink;
use crate::raft::{MemberId, Message, MessageKind};
use etchd_stdx::time::Monotonic;

#[derive(Debug)]
pub(super) struct PeerState {
    pub(super) config: PeerConfig,
    pub(super) members: PeerTable,
    pub(super) connections: PeerConnections,
    pub(super) effects: VecDeque<PeerEffect>,
    /// Nothing is due before this time.
    pub(super) next_timeout: Monotonic,
}

impl PeerState {
    /// Makes the next timeout fire at `at` or earlier.
    pub(super) fn wake_by(&mut self, at: Monotonic) {
        self.next_timeout = self.next_timeout.min(at);
    }

    /// Opens a connection to a known member.
    pub(super) fn dial(&mut self, now: Monotonic, to: MemberId, role: ConnectionRole) -> ConnectionId {
        let url = self.members.known[&to].urls.current().to_owned();
        let connection = self.connections.insert(now, role, url.clone());
        self.effects.push_back(PeerEffect::Dial { connection, url });
        connection
    }

    /// Opens a connection to a known member, for sending it HTTP requests of this purpose.
    pub(super) fn dial_call(&mut self, now: Monotonic, to: MemberId, purpose: CallPurpose) -> ConnectionId {
        self.dial(now, to, ConnectionRole::Calling(PeerCall::new(&self.config, now, to, purpose)))
    }

    /// Sends a request as soon as its connection is open.
    pub(super) fn request(&mut self, connection: ConnectionId, request: &HttpRequest) {
        let state = self.connections.touch(connection);
        request.write(&self.config, &state.url, state.output.buffer());
    }

    /// Passes a message to Raft. Drops it and returns false if it is addressed to another member, comes from a removed
    /// member, or is a snapshot message, which must arrive together with its database.
    pub(super) fn deliver(&mut self, message: Message) -> bool {
        let is_taken = self.members.accepts_message(&message) && message.kind != MessageKind::Snapshot;
        if is_taken {
            self.effects.push_back(PeerEffect::Deliver(message));
        }
        is_taken
    }

    /// Counts a send failure and tells Raft that messages to `id` were lost. Raft otherwise assumes that they arrive.
    pub(super) fn report_unreachable(&mut self, id: MemberId) {
        self.members.update_counts(id, |counts| counts.send_failures += 1);
        let report = PeerEffect::Unreachable(id);
        if self.members.known.contains_key(&id) && self.effects.back() != Some(&report) {
            self.effects.push_back(report);
        }
    }

    /// Emits `PeerEffect::Gone`, once, if the member's process is now known to have exited.
    pub(super) fn report_if_gone(&mut self, id: MemberId) {
        if self.members.known.get_mut(&id).is_some_and(Peer::take_gone) {
            self.effects.push_back(PeerEffect::Gone(id));
        }
    }
}
