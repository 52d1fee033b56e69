//! The links between this member and the others: etcd's peer protocol (rafthttp), without sockets.
//!
//! Owns: the known members and their URLs, the connections with the purpose of each, and the data that waits
//! to be sent.
//! Takes: messages of Raft, the members, events on connections, answers of the node, and the time.
//! Gives: effects ([`Effect`]): connections to open, bytes to write, messages, and questions to the node.
//! Always true: the data that may wait is bounded; data beyond that is dropped, and the loss is reported.
//! Nothing that belongs to a connection is handled after the connection's end. A message for another member,
//! or from a removed one, never reaches Raft.
//! Not here: sockets and TLS, the meaning of a message (`raft`), the formats (`peer_wire`, `wire::http1`),
//! and the content of a snapshot (`etcd`).
//!
//! # Who connects to whom
//!
//! The receiver of messages opens the connection. Each member sends every other member two requests, one for
//! each [`Channel`](crate::peer_wire::Channel). The responses have no end, and the other member sends
//! its messages in them:
//!
//! ```text
//! A                                                          B
//! |-- GET /raft/stream/msgapp/A, GET /raft/stream/message/A ->|   B's messages to A come back on these
//! |<- GET /raft/stream/msgapp/B, GET /raft/stream/message/B --|   A's messages to B leave on these
//! |-- POST /raft -------------------------------------------->|   one message, while B has not connected yet
//! |-- POST /raft/snapshot ----------------------------------->|   a snapshot, on a connection of its own
//! |-- POST /leases, GET /version ... ------------------------>|   questions, on a few shared connections
//! ```
//!
//! A stream that is silent for 5 s counts as dead, so it carries heartbeats, which Raft never sees. A member
//! that has lost a stream connects again at once, but not twice within 100 ms. If a URL fails, it tries the
//! next one. Each purpose has a fixed number of connections to each member, and an attempt counts among them
//! until it has failed or was closed. So a silent member takes nothing from the others.
//! A refused connection alone is no sign of a death, because a firewall or a proxy may refuse one direction.
//!
//! # How to drive it
//!
//! Report what happens (`handle_*`, [`Peers::send`], [`Peers::answer`] ...). Then carry out the effects that
//! [`Peers::poll_effect`] returns, in their order, until it returns `None`. Call [`Peers::handle_timeout`] at
//! [`Peers::next_timeout`].
//!
//! # The parts
//!
//! [`Peers`] passes each event to the part that it concerns. A part has its own state, gets the `Core` that
//! all of them share, and calls no other part. Only [`Peers`] ends connections: a part returns `Next::Close`,
//! and is then told of the end like of any other. No file uses one that uses it back.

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

use calls::{Call, Purpose};
use connections::{Connection, Connections, Next, Role};
use core::Core;
use members::Members;
use pauses::PauseDetector;
use probes::Prober;
use querying::{PeerQueryClient, PoolId};
use receiving::Receiver;
use sending::{Sender, keep_last_responses};
use serving::{Phase, Serving};
use snapshots::SnapshotSender;

pub use config::{Config, Timeouts};
pub use counts::{Counts, Transfers};
pub use effects::{CallFailed, ConnectionId, DialFailed, Effect, PeerRequest, QueryId, SnapshotEvent};
pub use events::{PeerEvent, Probe};
pub use members::{Contact, LockRules, PeerCapabilities};
pub use queries::PeerQuery;
pub use responses::{LeaseLeft, PeerResponse, Reply};

/// All links of a member to the others.
#[derive(Debug)]
pub struct Peers {
    core: Core,
    /// Sends Raft's messages, on streams or as posts.
    sender: Sender,
    /// Asks for the streams of other members, and reads them.
    receiver: Receiver,
    /// Sends the node's questions.
    requester: PeerQueryClient,
    /// Measures round trips, and compares clocks.
    prober: Prober,
    /// Sends snapshots. One that arrives belongs to its served connection.
    snapshots: SnapshotSender,
    /// Serves the posts, questions and snapshots of others, on each connection that they have opened.
    served: BTreeMap<ConnectionId, Serving>,
    pauses: PauseDetector,
}

/// The length of the longest queue of each kind.
#[cfg(any(test, feature = "testing"))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    /// Bytes that wait to be written to a connection.
    pub output_bytes: usize,
    /// Number of posts to a member that wait for a connection.
    pub posts: usize,
    /// Bytes of an arriving snapshot that are not written to disk yet.
    pub snapshot_bytes: usize,
    /// Number of connections to a member that are being opened.
    pub attempts: usize,
    /// Number of messages that were dropped so far because their stream was full.
    pub dropped: u64,
}

impl Peers {
    /// Starts without members. [`Peers::set_members`] adds them.
    pub fn new(config: Config) -> Peers {
        Peers {
            core: Core {
                members: Members::new(config.member),
                config,
                connections: Connections::default(),
                effects: VecDeque::new(),
                next_timeout: Monotonic(u64::MAX),
            },
            sender: Sender::new(STREAM_BYTES_MAX),
            receiver: Receiver::default(),
            requester: PeerQueryClient::default(),
            prober: Prober::default(),
            snapshots: SnapshotSender::default(),
            served: BTreeMap::new(),
            pauses: PauseDetector::default(),
        }
    }

    /// Sets the current members of the cluster and all members that it has ever removed. `members` may
    /// include this member. Connections to new members are opened, and those to members that are gone are
    /// closed.
    pub fn set_members(&mut self, now: Monotonic, members: &[Contact], removed: &[MemberId]) {
        for id in self.core.members.retain(members, removed) {
            self.sender.forget(id);
            self.receiver.forget(id);
            self.prober.forget(id);
            self.snapshots.forget(id);
            self.close(now, self.core.connections.select(|state| state.member() == Some(id)));
        }
        for member in members.iter().filter(|member| member.id != self.core.config.member) {
            if self.core.members.add_from_log(member) {
                self.receiver.want(now, member.id);
                self.prober.add(now, member.id);
            }
        }
        self.core.wake(now);
    }

    /// Adds a member that the log does not name yet, and that is answered at the URLs that it gives. Members
    /// that are already known do not change.
    pub fn add_remote(&mut self, remote: &Contact) {
        self.core.members.add_remote(remote);
    }

    /// Adds a member that this one was told of while it joins. This member asks it for streams before the log
    /// names it. So joining also works if the other members can't connect to this one.
    pub fn add_reported(&mut self, reported: &Contact) {
        self.add_remote(reported);
        if self.core.members.known.contains_key(&reported.id) {
            self.receiver.want(Monotonic::default(), reported.id);
            self.core.wake(Monotonic::default());
        }
    }

    /// Returns true if [`Peers::connected_since`] or [`Peers::traits`] may have changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.core.members.has_changed)
    }

    /// Returns since when a member has been connected without interruption.
    pub fn connected_since(&self, id: MemberId) -> Option<Monotonic> {
        self.core.members.known.get(&id)?.connected_since
    }

    /// True if a message from a member has arrived since this process started.
    pub fn has_heard(&self, id: MemberId) -> bool {
        self.core.members.counts.get(&id).is_some_and(|counts| counts.received_bytes > 0)
    }

    /// Returns what another member has said about itself.
    pub fn traits(&self, id: MemberId) -> PeerCapabilities {
        // Without a stream, etchd may have replaced that etcd by now.
        let current = |peer: &members::Peer| PeerCapabilities {
            is_etcd: peer.traits.is_etcd && peer.connected_since.is_some(),
            ..peer.traits
        };
        self.core.members.known.get(&id).map_or_else(PeerCapabilities::default, current)
    }

    /// Returns the counters of each member that this one has ever known, and whether the member is connected
    /// now.
    pub fn counts(&self) -> impl Iterator<Item = (MemberId, &Counts, bool)> {
        self.core.members.counts.iter().map(|(id, counts)| (*id, counts, self.connected_since(*id).is_some()))
    }

    /// Returns the next change to report.
    #[inline]
    pub fn poll_peer_event(&mut self) -> Option<PeerEvent> {
        self.core.members.events.pop_front()
    }

    /// Compares a member's clock with this one's, which shows `own` since 1970. As in etcd, only the member
    /// that is ahead reports a difference.
    pub fn compare_clock(&mut self, now: Monotonic, probe: Probe, own: Duration) {
        self.prober.compare_clock(&mut self.core, now, probe, own);
    }

    /// Sends the messages that Raft has made in one step. Messages that can't be sent are dropped, and the
    /// loss is reported. Snapshots are sent with [`Peers::send_snapshot`].
    pub fn send(&mut self, now: Monotonic, mut messages: Vec<Message>) {
        keep_last_responses(&mut messages);
        for message in messages {
            self.sender.send(&mut self.core, now, message);
        }
    }

    /// Returns the bytes of proposals that may be forwarded to a member now. Further ones have to wait until
    /// more has been written, because they would be dropped in the end.
    pub fn forwarding_budget(&self, to: MemberId) -> usize {
        self.sender.forwarding_budget(&self.core, to)
    }

    /// Asks a member a question. Exactly one [`Effect::Answered`] follows.
    pub fn send_request(&mut self, now: Monotonic, to: MemberId, query: PeerQuery) -> QueryId {
        self.requester.send_request(&mut self.core, now, to, query)
    }

    /// Gives up the questions that only a leader answers, because the leader has changed. The former one may
    /// be silent, and its connections would then hold them for seconds.
    pub fn withdraw_queries(&mut self, now: Monotonic) {
        self.close(now, self.requester.connections_to_leaders());
    }

    /// Answers an [`Effect::Asked`]. The response leaves after those to earlier requests of the connection.
    /// Does nothing if the connection is gone.
    pub fn respond(&mut self, now: Monotonic, request: PeerRequest, response: &PeerResponse) {
        let Some(serving) = self.served.get_mut(&request.connection) else { return };
        let next = serving.respond(&mut self.core, now, request.number, response);
        self.proceed(now, request.connection, next);
    }

    /// Begins to send a snapshot: the message, which names the state of the database, and the members as JSON
    /// (empty for a cluster of version 3.8 or later). The parts of the database follow when
    /// [`SnapshotEvent::Wanted`] asks for them. Returns false if the member is not known, or if a snapshot
    /// is already being sent to it.
    pub fn send_snapshot(&mut self, now: Monotonic, message: &Message, data: &[u8]) -> bool {
        self.snapshots.begin(&mut self.core, now, message, data)
    }

    /// Sends the next part of the database, for which [`SnapshotEvent::Wanted`] has asked. An empty part
    /// ends the snapshot.
    pub fn send_snapshot_part(&mut self, to: MemberId, part: &Bytes) {
        self.snapshots.send_part(&mut self.core, to, part);
    }

    /// Aborts all snapshots that are being sent.
    pub fn abort_snapshots(&mut self, now: Monotonic) {
        self.close(now, self.snapshots.connections());
    }

    /// Notes that this many bytes of a snapshot were written to disk. The transfer continues once all bytes
    /// that the node was given are written.
    pub fn handle_snapshot_kept(&mut self, now: Monotonic, connection: ConnectionId, bytes: usize) {
        if let Some(Serving { phase: Phase::Snapshot(incoming), .. }) = self.served.get_mut(&connection) {
            incoming.handle_kept(&mut self.core, now, bytes);
        }
    }

    /// Confirms a snapshot, or refuses it with a text. It may be refused before all of it has arrived. Does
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

    /// Handles a connection that somebody opened to this member.
    pub fn handle_accepted(&mut self, now: Monotonic) -> ConnectionId {
        let connection = self.core.connections.insert(now, Role::Serving, String::new());
        self.served.insert(connection, Serving::new(connection));
        let all = &self.core.connections.all;
        if all.values().filter(|state| state.url.is_empty()).count() > ACCEPTED_MAX {
            let idle = self.served.iter().filter(|(_, serving)| serving.is_idle()).map(|(id, _)| *id);
            self.close(now, idle.min_by_key(|id| all[id].heard_at));
        }
        connection
    }

    /// Handles a connection that was asked for and is now open.
    pub fn handle_connected(&mut self, now: Monotonic, connection: ConnectionId) {
        let Some(state) = self.core.connections.try_touch(connection) else { return };
        state.is_open = true;
        state.heard_at = now;
        state.output.handle_written();
        if let Some(peer) = state.member().and_then(|to| self.core.members.known.get_mut(&to)) {
            peer.urls.handle_listener(&state.url);
        }
        let Role::Calling(call) = &mut state.role else { return };
        // Opening a connection takes round trips of its own, with TLS several.
        call.began_at = now;
        if let Call { to, purpose: Purpose::Query(kind), .. } = *call {
            self.requester.begin(&mut self.core, now, connection, PoolId { to, kind });
        }
    }

    /// Handles a connection that was asked for and could not be opened.
    pub fn handle_dial_failed(&mut self, now: Monotonic, connection: ConnectionId, why: DialFailed) {
        self.end(now, connection, why);
    }

    /// Reports that the last [`Effect::Write`] of this connection is done.
    pub fn handle_written(&mut self, now: Monotonic, connection: ConnectionId) {
        let Some(state) = self.core.connections.try_touch(connection) else { return };
        state.output.handle_written();
        if let Role::Calling(Call { purpose: Purpose::Snapshot, until, .. }) = &mut state.role {
            *until = now + snapshots::STALLED;
        }
    }

    /// Handles bytes that arrived on a connection.
    pub fn handle_bytes(&mut self, now: Monotonic, connection: ConnectionId, bytes: &[u8]) {
        let core = &mut self.core;
        let Some(state) = core.connections.try_touch(connection) else { return };
        state.heard_at = now;
        if let Some(from) = state.member() {
            core.members.count(from, |counts| counts.received_bytes += bytes.len() as u64);
        }
        let next = match state.role {
            Role::Serving => {
                self.served.get_mut(&connection).expect("it is served").receive(core, now, bytes)
            }
            Role::Receiving(stream) => self.receiver.receive(core, now, stream, bytes),
            Role::Calling(_) => self.receive_replies(now, connection, bytes),
            // The receiver of a stream has nothing to say.
            Role::Sending(_) => Next::Keep,
        };
        self.proceed(now, connection, next);
    }

    /// Handles a connection that the other side has closed, or that broke.
    pub fn handle_closed(&mut self, now: Monotonic, connection: ConnectionId) {
        self.end(now, connection, DialFailed::Other);
    }

    /// Returns the next effect to carry out, or `None` if there is nothing to do until something happens.
    pub fn poll_effect(&mut self, now: Monotonic) -> Option<Effect> {
        while self.core.effects.is_empty() {
            let connection = self.core.connections.touched.pop_first()?;
            self.settle(now, connection);
        }
        self.core.effects.pop_front()
    }

    /// Returns when [`Peers::handle_timeout`] has to be called at the latest. It may be called at any time.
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
        for connection in self.core.connections.select(|_| true) {
            let Some(at) = self.due_at(connection) else { continue };
            let Connection { role, output, .. } = &self.core.connections.all[&connection];
            match *role {
                _ if at > now => self.core.wake(at),
                Role::Sending(stream) if output.busy_since.is_none() => {
                    self.sender.send_heartbeat(&mut self.core, stream);
                }
                _ => self.close(now, [connection]),
            }
        }
        self.receiver.handle_timeout(&mut self.core, now);
        self.prober.handle_timeout(&mut self.core, now);
    }

    /// Returns the lengths of the queues. The checker of bounded memory uses them.
    #[cfg(any(test, feature = "testing"))]
    pub fn queues(&self) -> Queues {
        let connections = || self.core.connections.all.values();
        let opened: Vec<_> = connections().filter(|one| !one.is_open).map(Connection::member).collect();
        let attempts = |to| opened.iter().filter(|other| *other == to).count();
        let unkept = self.served.values().map(|serving| match &serving.phase {
            Phase::Snapshot(incoming) if !incoming.is_complete() => incoming.unkept_bytes,
            _ => 0,
        });
        Queues {
            output_bytes: connections().map(|one| one.output.waiting_bytes()).max().unwrap_or(0),
            posts: self.core.members.known.keys().map(|to| self.sender.waiting_posts(*to)).max().unwrap_or(0),
            snapshot_bytes: unkept.max().unwrap_or(0),
            attempts: opened.iter().map(attempts).max().unwrap_or(0),
            dropped: self.sender.dropped,
        }
    }

    /// Lowers the bound of the streams, so that a test reaches it with little data.
    #[cfg(any(test, feature = "testing"))]
    pub fn set_stream_bytes_max(&mut self, bytes: usize) {
        self.sender.stream_bytes_max = bytes;
    }

    /// Passes each complete response to the part that has sent the request.
    fn receive_replies(&mut self, now: Monotonic, connection: ConnectionId, bytes: &[u8]) -> Next {
        let core = &mut self.core;
        core.connections.touch(connection).call().input.extend_from_slice(bytes);
        loop {
            let state = core.connections.touch(connection);
            let Ok(done) = state.call().next(now, connection) else { return Next::Close };
            let Some(done) = done else { return Next::Keep };
            state.is_outstanding = false;
            let next = match state.call().purpose {
                Purpose::Post => self.sender.handle_reply(core, now, &done),
                Purpose::Probe => Prober::handle_reply(core, &done),
                Purpose::Snapshot => self.snapshots.handle_reply(core, &done),
                Purpose::Query(kind) => self.requester.handle_reply(core, now, kind, done),
            };
            if !matches!(next, Next::Keep) {
                return next;
            }
        }
    }

    /// Does with a connection what its part has decided.
    fn proceed(&mut self, now: Monotonic, connection: ConnectionId, next: Next) {
        match next {
            Next::Keep => {}
            Next::Close => self.close(now, [connection]),
            Next::Send(stream) => {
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
            self.core.effects.push_back(Effect::Close(connection));
        }
    }

    /// Removes a connection, unless that was done before, and tells its part.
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
            Role::Serving => {
                let serving = self.served.remove(&connection).expect("it was served");
                if let Phase::Snapshot(incoming) = serving.phase {
                    incoming.end(core, now, false);
                }
            }
            Role::Sending(stream) => self.sender.end_stream(core, connection, stream),
            Role::Receiving(stream) => self.receiver.end(core, now, stream),
            Role::Calling(Call { to, purpose, .. }) => match purpose {
                Purpose::Post => self.sender.end_post(core, connection, to),
                Purpose::Query(kind) => self.requester.end(core, connection, PoolId { to, kind }, why),
                Purpose::Snapshot if state.is_outstanding => self.snapshots.handle_lost(core, to, why),
                Purpose::Snapshot | Purpose::Probe => {}
            },
        }
    }

    /// Writes what waits after something has happened on a connection, and notes when to check it again.
    fn settle(&mut self, now: Monotonic, connection: ConnectionId) {
        let Core { connections, members, effects, .. } = &mut self.core;
        let Some(state) = connections.all.get_mut(&connection) else { return };
        if let Some(pieces) = state.output.poll(now) {
            if let Some(counts) = state.member().and_then(|to| members.counts.get_mut(&to)) {
                counts.sent_bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
            }
            effects.push_back(Effect::Write { connection, pieces });
        }
        if let Role::Calling(Call { to, purpose: Purpose::Snapshot, .. }) = state.role
            && state.output.waiting_bytes() == 0
        {
            effects.extend(self.snapshots.want_part(to));
        }
        if let Some(at) = self.due_at(connection) {
            self.core.wake(at);
        }
    }

    fn due_at(&self, connection: ConnectionId) -> Option<Monotonic> {
        let served = self.served.get(&connection).and_then(|serving| serving.due_at(&self.core));
        self.core.connections.all[&connection].due_at(&self.core.config, served, self.pauses.grace_until)
    }
}

#[cfg(test)]
mod tests;
