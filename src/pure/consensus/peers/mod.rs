//! The links between this member and the others: etcd's peer protocol (rafthttp), without sockets.
//!
//! Owns: the known members and their URLs, the connections and their roles, and the queued output.
//! Takes: Raft messages, the member list, connection events, the node's responses, and the time.
//! Gives: effects ([`PeerEffect`]): connections to open, bytes to write, messages, and queries for the node.
//! Always true: queued output is bounded; data beyond the limit is dropped, and the loss is reported. No event of
//! a connection is handled after the connection has ended. A message for another member, or from a removed one,
//! never reaches Raft.
//! Not here: sockets and TLS, the meaning of a message (`raft`), the formats (`peer_wire`, `wire::http1`),
//! and the content of a snapshot (`etcd`).
//!
//! # Who connects to whom
//!
//! The receiver of messages opens the connection. Each member sends every peer two requests, one for each
//! [`StreamKind`](crate::peer_wire::StreamKind). The responses never end, and the peer streams its messages in
//! them:
//!
//! ```text
//! A                                                          B
//! |-- GET /raft/stream/msgapp/A, GET /raft/stream/message/A ->|   B's messages to A come back on these
//! |<- GET /raft/stream/msgapp/B, GET /raft/stream/message/B --|   A's messages to B leave on these
//! |-- POST /raft -------------------------------------------->|   one message, while B has not connected yet
//! |-- POST /raft/snapshot ----------------------------------->|   a snapshot, on a connection of its own
//! |-- POST /leases, GET /version ... ------------------------>|   queries, on a few shared connections
//! ```
//!
//! A stream that is silent for 5 s counts as dead, so it carries heartbeats, which Raft never sees. A member that
//! loses a stream reconnects immediately, but at most once per 100 ms. If a URL fails, it tries the next one. Each
//! purpose has a fixed number of connections per peer, and a connection attempt counts towards it until it fails
//! or is closed. So an unresponsive peer takes no resources from the others. Connection refused alone does not
//! prove that a peer is dead, because a firewall or proxy may block one direction.
//!
//! # How to drive it
//!
//! Report what happens (`handle_*`, [`PeerTransport::send`], [`PeerTransport::respond`] ...). Then carry out the
//! effects that [`PeerTransport::poll_effect`] returns, in order, until it returns `None`. Call
//! [`PeerTransport::handle_timeout`] at [`PeerTransport::next_timeout`].
//!
//! # Components
//!
//! [`PeerTransport`] dispatches each event to the component concerned. A component has its own state, gets the
//! shared `PeerState`, and calls no other component. Only [`PeerTransport`] ends connections: a component returns
//! `AfterInput::Close`, and is then notified as for any other close. The files have no dependency cycles.

mod calls;
mod config;
mod connections;
mod core;
mod counts;
mod effects;
mod events;
mod gate;
mod http;
mod members;
mod output;
mod pauses;
mod probes;
mod queries;
mod querying;
mod receiving;
mod responses;
mod sending;
mod serving;
mod snapshots;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use crate::raft::{MemberId, Message};
use etchd_stdx::limits::peers::{ACCEPTED_MAX, STREAM_BYTES_MAX};
use etchd_stdx::time::Monotonic;

use calls::{CallPurpose, PeerCall};
use connections::{AfterInput, ConnectionRole, PeerConnection, PeerConnections};
use core::PeerState;
use members::PeerTable;
use pauses::PauseDetector;
use probes::PeerProber;
use querying::{PeerQueryClient, PoolId};
use receiving::StreamReceiver;
use sending::{MessageSender, keep_last_append_responses};
use serving::{ServedConnection, ServingPhase};
use snapshots::SnapshotSender;

pub use config::{PeerConfig, PeerTimeouts};
pub use counts::{PeerCounts, TransferCounts};
pub use effects::{CallFailed, ConnectionId, DialFailed, PeerEffect, PeerRequest, QueryId, SnapshotEvent};
pub use events::{PeerEvent, ProbeResponse};
pub use members::{LockRules, MemberContact, PeerCapabilities};
pub use queries::{Confirmation, PeerQuery};
pub use responses::{LeaseLeft, PeerReply, PeerResponse};

/// All links of a member to the others.
#[derive(Debug)]
pub struct PeerTransport {
    core: PeerState,
    /// Sends Raft messages, on streams or as POSTs.
    sender: MessageSender,
    /// Requests and reads the peers' streams.
    receiver: StreamReceiver,
    /// Sends the node's queries.
    requester: PeerQueryClient,
    /// Measures round trips, and compares clocks.
    prober: PeerProber,
    /// Sends snapshots. The state of an incoming snapshot is in `served`.
    snapshots: SnapshotSender,
    /// Serves the POSTs, queries and snapshots on each accepted connection.
    served: BTreeMap<ConnectionId, ServedConnection>,
    pauses: PauseDetector,
}

/// The length of the longest queue of each kind.
#[cfg(any(test, feature = "testing"))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerQueues {
    /// Bytes that wait to be written to a connection.
    pub output_bytes: usize,
    /// Number of POSTs to a member that wait for a connection.
    pub posts: usize,
    /// Bytes of an arriving snapshot that are not written to disk yet.
    pub snapshot_bytes: usize,
    /// Number of connections to a member that are being opened.
    pub attempts: usize,
    /// Number of messages that were dropped so far because their stream was full.
    pub dropped: u64,
}

impl PeerTransport {
    /// Starts without members. [`PeerTransport::set_members`] adds them.
    pub fn new(config: PeerConfig) -> PeerTransport {
        PeerTransport {
            core: PeerState {
                members: PeerTable::new(config.member),
                config,
                connections: PeerConnections::default(),
                effects: VecDeque::new(),
                next_timeout: Monotonic(u64::MAX),
            },
            sender: MessageSender::new(STREAM_BYTES_MAX),
            receiver: StreamReceiver::default(),
            requester: PeerQueryClient::default(),
            prober: PeerProber::default(),
            snapshots: SnapshotSender::default(),
            served: BTreeMap::new(),
            pauses: PauseDetector::default(),
        }
    }

    /// Sets the current members of the cluster and all members that it has ever removed. `members` may include
    /// this member. Opens connections to new members, and closes those to members that have left.
    pub fn set_members(&mut self, now: Monotonic, members: &[MemberContact], removed: &[MemberId]) {
        for id in self.core.members.remove_departed(members, removed) {
            self.sender.forget(id);
            self.receiver.forget(id);
            self.prober.forget(id);
            self.snapshots.forget(id);
            self.close(now, self.core.connections.ids_where(|state| state.member() == Some(id)));
        }
        for member in members.iter().filter(|member| member.id != self.core.config.member) {
            if self.core.members.add_from_log(member) {
                self.receiver.request_streams(now, member.id);
                self.prober.add(now, member.id);
            }
        }
        self.core.wake_by(now);
    }

    /// Adds a peer that the log does not list yet, so that it can be replied to at the given URLs. Known peers are
    /// not changed.
    pub fn add_remote(&mut self, remote: &MemberContact) {
        self.core.members.add_remote(remote);
    }

    /// Adds a peer from the member list that this member fetched while joining. The peer's streams are requested before
    /// the log lists the peer, so joining works even if no peer can connect to this member.
    pub fn add_reported(&mut self, reported: &MemberContact) {
        self.add_remote(reported);
        if self.core.members.known.contains_key(&reported.id) {
            self.receiver.request_streams(Monotonic::default(), reported.id);
            self.core.wake_by(Monotonic::default());
        }
    }

    /// Returns true if [`PeerTransport::connected_since`] or [`PeerTransport::capabilities`] may have changed since
    /// the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.core.members.has_changed)
    }

    /// Returns since when a member has been connected without interruption.
    pub fn connected_since(&self, id: MemberId) -> Option<Monotonic> {
        self.core.members.known.get(&id)?.connected_since
    }

    /// True if any bytes from the member have arrived since this process started.
    pub fn has_heard(&self, id: MemberId) -> bool {
        self.core.members.counts.get(&id).is_some_and(|counts| counts.received_bytes > 0)
    }

    /// Returns the capabilities that a peer has announced.
    pub fn capabilities(&self, id: MemberId) -> PeerCapabilities {
        // Without a stream, etchd may have replaced that etcd by now.
        let current = |peer: &members::Peer| PeerCapabilities {
            is_etcd: peer.capabilities.is_etcd && peer.connected_since.is_some(),
            ..peer.capabilities
        };
        self.core.members.known.get(&id).map_or_else(PeerCapabilities::default, current)
    }

    /// Returns the id, the counters and an is-connected flag for every current or past peer.
    pub fn counts(&self) -> impl Iterator<Item = (MemberId, &PeerCounts, bool)> {
        self.core.members.counts.iter().map(|(id, counts)| (*id, counts, self.connected_since(*id).is_some()))
    }

    /// Returns the next event to report.
    #[inline]
    pub fn poll_peer_event(&mut self) -> Option<PeerEvent> {
        self.core.members.events.pop_front()
    }

    /// Compares a peer's clock with `own`, this member's Unix time. As in etcd, a difference is reported only if the
    /// peer's clock is behind.
    pub fn compare_clock(&mut self, now: Monotonic, probe: ProbeResponse, own: Duration) {
        self.prober.compare_clock(&mut self.core, now, probe, own);
    }

    /// Sends the messages of one Raft step. Messages that cannot be sent are dropped, and the loss is reported.
    /// Snapshots are sent with [`PeerTransport::send_snapshot`].
    pub fn send(&mut self, now: Monotonic, mut messages: Vec<Message>) {
        keep_last_append_responses(&mut messages);
        for message in messages {
            self.sender.send(&mut self.core, now, message);
        }
    }

    /// Returns how many bytes of proposals may be forwarded to a member now. The rest must wait until more has
    /// been written, or they would eventually be dropped.
    pub fn forwarding_budget(&self, to: MemberId) -> usize {
        self.sender.forwarding_budget(&self.core, to)
    }

    /// Sends a query to a peer. Exactly one [`PeerEffect::Responded`] follows.
    pub fn send_request(&mut self, now: Monotonic, to: MemberId, query: PeerQuery) -> QueryId {
        self.requester.send_request(&mut self.core, now, to, query)
    }

    /// Fails the pending queries that only a leader can serve, by closing their connections. Call it after a leader
    /// change: the old leader may be unresponsive, and the queries would then wait for seconds.
    pub fn withdraw_queries(&mut self, now: Monotonic) {
        self.close(now, self.requester.connections_to_leaders());
    }

    /// Responds to a [`PeerEffect::Requested`]. Responses on a connection are sent in request order. Does nothing
    /// if the connection has ended.
    pub fn respond(&mut self, now: Monotonic, request: PeerRequest, response: &PeerResponse) {
        let Some(serving) = self.served.get_mut(&request.connection) else { return };
        let next = serving.respond(&mut self.core, now, request.number, response);
        self.apply_after_input(now, request.connection, next);
    }

    /// Starts sending a snapshot. `message` identifies the state of the database, and `data` is the member list as JSON
    /// (empty from cluster version 3.8 on). The database follows in parts, one per [`SnapshotEvent::Wanted`]. Returns
    /// false if the recipient is unknown or is already being sent a snapshot.
    pub fn send_snapshot(&mut self, now: Monotonic, message: &Message, data: &[u8]) -> bool {
        self.snapshots.begin(&mut self.core, now, message, data)
    }

    /// Sends the next part of the database, after a [`SnapshotEvent::Wanted`]. An empty part ends the snapshot.
    pub fn send_snapshot_part(&mut self, to: MemberId, part: &Bytes) {
        self.snapshots.send_part(&mut self.core, to, part);
    }

    /// Aborts all snapshots that are being sent.
    pub fn abort_snapshots(&mut self, now: Monotonic) {
        self.close(now, self.snapshots.connections());
    }

    /// Reports that `bytes` more of an incoming snapshot were written to disk. A paused transfer resumes once all of
    /// its parts so far are written.
    pub fn handle_snapshot_part_written(&mut self, now: Monotonic, connection: ConnectionId, bytes: usize) {
        if let Some(ServedConnection { phase: ServingPhase::Snapshot(incoming), .. }) =
            self.served.get_mut(&connection)
        {
            incoming.handle_part_written(&mut self.core, now, bytes);
        }
    }

    /// Acknowledges a snapshot, or rejects it with an error text, possibly before all of it has arrived. Does
    /// nothing if the transfer has already ended.
    pub fn respond_to_snapshot(
        &mut self,
        now: Monotonic,
        connection: ConnectionId,
        result: Result<(), &str>,
    ) {
        let Some(serving) = self.served.get_mut(&connection) else { return };
        serving.respond_to_snapshot(&mut self.core, now, result);
    }

    /// Registers an accepted connection and returns its id. If there are more than `ACCEPTED_MAX`, closes the idle
    /// connection that has been silent longest.
    pub fn handle_accepted(&mut self, now: Monotonic) -> ConnectionId {
        let connection = self.core.connections.insert(now, ConnectionRole::Serving, String::new());
        self.served.insert(connection, ServedConnection::new(connection));
        let all = &self.core.connections.all;
        if all.values().filter(|state| state.url.is_empty()).count() > ACCEPTED_MAX {
            let idle = self.served.iter().filter(|(_, serving)| serving.is_idle()).map(|(id, _)| *id);
            self.close(now, idle.min_by_key(|id| all[id].heard_at));
        }
        connection
    }

    /// Handles a successful dial. The connection's queued output can now be written, and a query connection joins
    /// its pool.
    pub fn handle_connected(&mut self, now: Monotonic, connection: ConnectionId) {
        let Some(state) = self.core.connections.try_touch(connection) else { return };
        state.is_open = true;
        state.heard_at = now;
        state.output.handle_written();
        if let Some(peer) = state.member().and_then(|to| self.core.members.known.get_mut(&to)) {
            peer.urls.handle_connected(&state.url);
        }
        let ConnectionRole::Calling(call) = &mut state.role else { return };
        // Exclude the round trips of the handshake, of which TLS has several.
        call.began_at = now;
        if let PeerCall { to, purpose: CallPurpose::Query(kind), .. } = *call {
            self.requester.handle_connected(&mut self.core, now, connection, PoolId { to, kind });
        }
    }

    /// Handles a failed dial.
    pub fn handle_dial_failed(&mut self, now: Monotonic, connection: ConnectionId, why: DialFailed) {
        self.end(now, connection, why);
    }

    /// Reports that the last [`PeerEffect::Write`] of this connection is done. For a snapshot, this restarts the
    /// stall timeout.
    pub fn handle_written(&mut self, now: Monotonic, connection: ConnectionId) {
        let Some(state) = self.core.connections.try_touch(connection) else { return };
        state.output.handle_written();
        if let ConnectionRole::Calling(PeerCall { purpose: CallPurpose::Snapshot, until, .. }) =
            &mut state.role
        {
            *until = now + snapshots::STALLED;
        }
    }

    /// Handles bytes that arrived on a connection.
    pub fn handle_bytes(&mut self, now: Monotonic, connection: ConnectionId, bytes: &[u8]) {
        let core = &mut self.core;
        let Some(state) = core.connections.try_touch(connection) else { return };
        state.heard_at = now;
        if let Some(from) = state.member() {
            core.members.update_counts(from, |counts| counts.received_bytes += bytes.len() as u64);
        }
        let next = match state.role {
            ConnectionRole::Serving => {
                self.served.get_mut(&connection).expect("it is served").receive(core, now, bytes)
            }
            ConnectionRole::Receiving(stream) => self.receiver.receive(core, now, stream, bytes),
            ConnectionRole::Calling(_) => self.receive_replies(now, connection, bytes),
            // The receiver of a stream sends no data.
            ConnectionRole::Sending(_) => AfterInput::Keep,
        };
        self.apply_after_input(now, connection, next);
    }

    /// Handles a connection that the other side has closed, or that broke.
    pub fn handle_closed(&mut self, now: Monotonic, connection: ConnectionId) {
        self.end(now, connection, DialFailed::Other);
    }

    /// Returns the next effect to carry out, or `None` if there is nothing to do until something happens.
    pub fn poll_effect(&mut self, now: Monotonic) -> Option<PeerEffect> {
        while self.core.effects.is_empty() {
            let connection = self.core.connections.touched.pop_first()?;
            self.flush_and_reschedule(now, connection);
        }
        self.core.effects.pop_front()
    }

    /// Returns when [`PeerTransport::handle_timeout`] has to be called at the latest. It may be called at any time.
    pub fn next_timeout(&self) -> Monotonic {
        self.core.next_timeout
    }

    /// Does what is due: closes connections that were silent for too long, sends heartbeats, and opens
    /// connections.
    pub fn handle_timeout(&mut self, now: Monotonic) {
        self.pauses.observe(now, self.core.next_timeout);
        if now < self.core.next_timeout {
            return;
        }
        self.core.next_timeout = Monotonic(u64::MAX);
        for connection in self.core.connections.ids_where(|_| true) {
            let Some(at) = self.due_at(connection) else { continue };
            let PeerConnection { role, output, .. } = &self.core.connections.all[&connection];
            match *role {
                _ if at > now => self.core.wake_by(at),
                ConnectionRole::Sending(stream) if output.busy_since.is_none() => {
                    self.sender.send_heartbeat(&mut self.core, stream);
                }
                _ => self.close(now, [connection]),
            }
        }
        self.receiver.handle_timeout(&mut self.core, now);
        self.prober.handle_timeout(&mut self.core, now);
    }

    /// Returns the queue lengths, for the bounded-memory checker.
    #[cfg(any(test, feature = "testing"))]
    pub fn queues(&self) -> PeerQueues {
        let connections = || self.core.connections.all.values();
        let opened: Vec<_> = connections().filter(|one| !one.is_open).map(PeerConnection::member).collect();
        let attempts = |to| opened.iter().filter(|other| *other == to).count();
        let unkept = self.served.values().map(|serving| match &serving.phase {
            ServingPhase::Snapshot(incoming) if !incoming.is_complete() => incoming.unkept_bytes,
            _ => 0,
        });
        PeerQueues {
            output_bytes: connections().map(|one| one.output.waiting_bytes()).max().unwrap_or(0),
            posts: self.core.members.known.keys().map(|to| self.sender.waiting_posts(*to)).max().unwrap_or(0),
            snapshot_bytes: unkept.max().unwrap_or(0),
            attempts: opened.iter().map(attempts).max().unwrap_or(0),
            dropped: self.sender.dropped,
        }
    }

    /// Lowers the streams' queue limit, so that a test reaches it with little data.
    #[cfg(any(test, feature = "testing"))]
    pub fn set_stream_bytes_max(&mut self, bytes: usize) {
        self.sender.stream_bytes_max = bytes;
    }

    /// Passes each complete response to the component that sent the request.
    fn receive_replies(&mut self, now: Monotonic, connection: ConnectionId, bytes: &[u8]) -> AfterInput {
        let core = &mut self.core;
        core.connections.touch(connection).call().input.extend_from_slice(bytes);
        loop {
            let state = core.connections.touch(connection);
            let Ok(done) = state.call().take_completed(now, connection) else { return AfterInput::Close };
            let Some(done) = done else { return AfterInput::Keep };
            state.is_outstanding = false;
            let next = match state.call().purpose {
                CallPurpose::Post => self.sender.handle_reply(core, now, &done),
                CallPurpose::Probe => PeerProber::handle_reply(core, &done),
                CallPurpose::Snapshot => self.snapshots.handle_reply(core, &done),
                CallPurpose::Query(kind) => self.requester.handle_reply(core, now, kind, done),
            };
            if !matches!(next, AfterInput::Keep) {
                return next;
            }
        }
    }

    /// Carries out a component's decision about a connection.
    fn apply_after_input(&mut self, now: Monotonic, connection: ConnectionId, next: AfterInput) {
        match next {
            AfterInput::Keep => {}
            AfterInput::Close => self.close(now, [connection]),
            AfterInput::Send(stream) => {
                let older = self.sender.connection(stream);
                self.served.remove(&connection);
                self.sender.begin_stream(&mut self.core, connection, stream);
                self.close(now, older);
            }
        }
    }

    /// Closes existing connections from this side.
    fn close(&mut self, now: Monotonic, connections: impl IntoIterator<Item = ConnectionId>) {
        for connection in connections {
            self.end(now, connection, DialFailed::Other);
            self.core.effects.push_back(PeerEffect::Close(connection));
        }
    }

    /// Removes a connection, if it still exists, and notifies its component. If it was still waiting for a
    /// response, the failure `why` is recorded for its URL, which may show that the peer is gone.
    fn end(&mut self, now: Monotonic, connection: ConnectionId, why: DialFailed) {
        let core = &mut self.core;
        let Some(state) = core.connections.all.remove(&connection) else { return };
        if state.is_outstanding
            && let Some(member) = state.member()
            && let Some(peer) = core.members.known.get_mut(&member)
        {
            peer.urls.handle_failure(&state.url, why);
            core.report_if_gone(member);
        }
        match state.role {
            ConnectionRole::Serving => {
                let serving = self.served.remove(&connection).expect("it was served");
                if let ServingPhase::Snapshot(incoming) = serving.phase {
                    incoming.end(core, now, false);
                }
            }
            ConnectionRole::Sending(stream) => self.sender.end_stream(core, connection, stream),
            ConnectionRole::Receiving(stream) => self.receiver.end(core, now, stream),
            ConnectionRole::Calling(PeerCall { to, purpose, .. }) => match purpose {
                CallPurpose::Post => self.sender.end_post(core, connection, to),
                CallPurpose::Query(kind) => self.requester.end(core, connection, PoolId { to, kind }, why),
                CallPurpose::Snapshot if state.is_outstanding => self.snapshots.handle_lost(core, to, why),
                CallPurpose::Snapshot | CallPurpose::Probe => {}
            },
        }
    }

    /// Flushes a connection's output after an event on it, and schedules its next deadline. A snapshot connection
    /// with no output left requests the next part.
    fn flush_and_reschedule(&mut self, now: Monotonic, connection: ConnectionId) {
        let PeerState { connections, members, effects, .. } = &mut self.core;
        let Some(state) = connections.all.get_mut(&connection) else { return };
        if let Some(pieces) = state.output.poll(now) {
            if let Some(counts) = state.member().and_then(|to| members.counts.get_mut(&to)) {
                counts.sent_bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
            }
            effects.push_back(PeerEffect::Write { connection, pieces });
        }
        if let ConnectionRole::Calling(PeerCall { to, purpose: CallPurpose::Snapshot, .. }) = state.role
            && state.output.waiting_bytes() == 0
        {
            effects.extend(self.snapshots.want_part(to));
        }
        if let Some(at) = self.due_at(connection) {
            self.core.wake_by(at);
        }
    }

    /// When the connection times out or needs a heartbeat, or `None` if it has no deadline.
    fn due_at(&self, connection: ConnectionId) -> Option<Monotonic> {
        let served = self.served.get(&connection).and_then(|serving| serving.due_at(&self.core));
        self.core.connections.all[&connection].due_at(&self.core.config, served, self.pauses.grace_until)
    }
}

#[cfg(test)]
mod tests;
