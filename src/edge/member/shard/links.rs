//! The connections to other members, which belong to the first core.
//!
//! Owns: the peer sockets, and dials in progress. It passes incoming messages and responses to the node, and sends
//! the node's messages.
//! Not here: the protocol between members (`consensus::peers`), the meaning of messages (`sequencer::node`),
//! and snapshots (`snapshots`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::reachability::PeerReachability;
use super::reports;
use super::snapshots::SnapshotTransfers;
use crate::status::metrics::PeerMetrics;
use etchd_consensus::cluster::{Member, urls};
use etchd_consensus::peers::{
    self, ConnectionId, DialFailed, MemberContact, PeerEffect, PeerQuery, PeerRequest, PeerResponse,
    PeerTransport, QueryId,
};
use etchd_consensus::raft::{MemberId, Message, MessageKind};
use etchd_consensus::wal::WalIdentity;
use etchd_platform::io::{ConnId, DialError, FileError, Io, SendPieces};
use etchd_platform::log::repeats::RepeatedWarnings;
use etchd_platform::tls::{PeerTls, PeerTunnel, TlsClients, TlsEvent, TlsFailure, TunnelInput};
use etchd_sequencer::etcd::received::SharedOutputs;
use etchd_sequencer::node::{NodeEvent, QueryOrigin, SequencerNode};
use etchd_state::credentials::jwt::Jwt;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, JobToken};

/// How long a removed member is still sent committed entries, so that it learns of its removal.
const LEAVING: Duration = Duration::from_secs(1);

/// The connections between this member and all others.
pub struct PeerLinks {
    peers: PeerTransport,
    /// The URLs of outgoing connections, until their handshakes complete.
    dials: BTreeMap<ConnectionId, String>,
    /// The sockets of connections by their ids in `peers`, and the ids by socket.
    sockets: BTreeMap<ConnectionId, ConnId>,
    names: BTreeMap<SlabKey, ConnectionId>,
    /// The queries to other members that are in flight.
    requested: BTreeMap<QueryId, (MemberId, QueryOrigin)>,
    /// The node's outgoing messages.
    messages: Vec<Message>,
    /// Incoming TLS connections, with the rules for accepting them.
    accepted: TlsClients,
    /// `None` if there is no certificate.
    secure: Option<PeerTls>,
    /// Verifies the JWTs that other members forward. `None` with simple tokens.
    jwt: Option<Arc<Jwt>>,
    /// Outgoing TLS connections.
    tunnels: BTreeMap<SlabKey, PeerTunnel>,
    /// Failed TLS connections, which are closed once their alert has been sent.
    rejected: BTreeSet<SlabKey>,
    /// Counts failed TLS connections, so that the log does not repeat each one.
    failures: RepeatedWarnings,
    reachability: PeerReachability,
    identity: WalIdentity,
    pub(super) snapshots: SnapshotTransfers,
    /// The members that `peers` knows.
    members: Arc<Vec<Member>>,
    /// Members that were removed recently, with the time until which they are still sent messages.
    leaving: Vec<(Monotonic, MemberContact)>,
    pieces: SendPieces,
}

/// The other members report that this one was removed from the cluster.
pub(super) struct RemovedFromCluster;

impl PeerLinks {
    /// `secure` is for outgoing TLS connections, and `accepted` for incoming ones. `outputs` receives the results
    /// of the jobs that install a snapshot.
    pub fn new(
        config: peers::PeerConfig,
        secure: Option<PeerTls>,
        accepted: TlsClients,
        jwt: Option<Arc<Jwt>>,
        outputs: SharedOutputs,
    ) -> PeerLinks {
        let identity = WalIdentity { cluster_id: config.cluster, member_id: config.member.0 };
        PeerLinks {
            peers: PeerTransport::new(config),
            dials: BTreeMap::new(),
            sockets: BTreeMap::new(),
            names: BTreeMap::new(),
            requested: BTreeMap::new(),
            messages: Vec::new(),
            accepted,
            secure,
            jwt,
            tunnels: BTreeMap::new(),
            rejected: BTreeSet::new(),
            failures: RepeatedWarnings::default(),
            reachability: PeerReachability::default(),
            identity,
            snapshots: SnapshotTransfers::new(outputs),
            members: Arc::default(),
            leaving: Vec::new(),
            pieces: SendPieces::default(),
        }
    }

    /// True if the socket is a peer connection, including one whose TLS handshake is unfinished.
    pub(super) fn has(&self, conn: ConnId) -> bool {
        self.names.contains_key(&conn.0) || self.accepted.has(conn.0)
    }

    /// The number of open connections to and from other members.
    pub(super) fn connections(&self) -> u64 {
        self.names.len() as u64
    }

    /// Takes an incoming peer connection from the listener with the index `listener`. With TLS, the transport learns of
    /// it only after the handshake.
    pub(super) fn accept<I: Io>(&mut self, io: &mut I, socket: I::Socket, listener: usize, now: Monotonic) {
        let conn = io.adopt(socket);
        if self.accepted.is_secure(listener) {
            return self.accepted.accept(conn.0, listener, io.peer_address(conn), now);
        }
        let connection = self.peers.handle_accepted(now);
        self.register_socket(conn, connection);
    }

    /// Handles the events of incoming TLS connections.
    fn handle_incoming_tls_events(&mut self, io: &mut impl Io, now: Monotonic) {
        while let Some(event) = self.accepted.poll() {
            match event {
                TlsEvent::Accepted { key, .. } => {
                    let connection = self.peers.handle_accepted(now);
                    self.register_socket(ConnId(key), connection);
                }
                TlsEvent::Received(key, plain) => {
                    if let Some(connection) = self.names.get(&key) {
                        self.peers.handle_bytes(now, *connection, &plain);
                    }
                    self.accepted.recycle(plain);
                }
                TlsEvent::Ended(key, _) if self.names.contains_key(&key) => {
                    self.close_and_report(io, ConnId(key), now)
                }
                TlsEvent::Sent(key) => {
                    if let Some(connection) = self.names.get(&key) {
                        self.peers.handle_written(now, *connection);
                    }
                }
                TlsEvent::Send(key, records) => send(&mut self.pieces, io, ConnId(key), Some(records)),
                TlsEvent::Pause(key) => io.pause_receive(ConnId(key)),
                TlsEvent::Resume(key) => io.resume_receive(ConnId(key)),
                TlsEvent::Close(key) => io.close(ConnId(key)),
                // The connection has just been closed here.
                TlsEvent::Ended(..) => {}
            }
        }
    }

    /// Maps the socket `conn` to the transport's `connection`, and back.
    fn register_socket(&mut self, conn: ConnId, connection: ConnectionId) {
        self.sockets.insert(connection, conn);
        self.names.insert(conn.0, connection);
    }

    /// Passes received bytes to `peers`, after decrypting them if the connection uses TLS. A TLS failure ends the
    /// connection.
    pub(super) fn receive(&mut self, io: &mut impl Io, conn: ConnId, bytes: &mut [u8], now: Monotonic) {
        if self.accepted.has(conn.0) {
            self.accepted.receive(conn.0, bytes);
            return self.handle_incoming_tls_events(io, now);
        }
        if self.rejected.contains(&conn.0) {
            return;
        }
        let connection = self.names[&conn.0];
        let Some(tunnel) = self.tunnels.get_mut(&conn.0) else {
            self.reachability.responded(connection);
            return self.peers.handle_bytes(now, connection, bytes);
        };
        match tunnel.receive(bytes) {
            Ok(TunnelInput { plain, has_opened, is_over, records }) => {
                send(&mut self.pieces, io, conn, records);
                if has_opened {
                    self.dials.remove(&connection);
                    self.peers.handle_connected(now, connection);
                }
                if !plain.is_empty() {
                    self.reachability.responded(connection);
                    self.peers.handle_bytes(now, connection, &plain);
                }
                if is_over {
                    self.close_and_report(io, conn, now);
                }
            }
            Err(TlsFailure { error, advice }) => {
                self.reachability.ended(connection, &error, &self.members, now);
                let remote_addr = io.peer_address(conn).map(|remote| remote.to_string()).unwrap_or_default();
                // Rate-limit the warning, because the connection is retried several times a second.
                if let Some(repeated) = self.failures.admit(format!("{remote_addr} {error}"), now) {
                    let repeated = (repeated > 0).then_some(repeated);
                    tracing::warn!(%remote_addr, error, repeated, what_to_do = advice, "TLS connection to a peer failed");
                }
                // If there is a TLS alert, send it before closing, so that the peer can log the reason.
                match tunnel.records(false) {
                    None => self.close_and_report(io, conn, now),
                    reason => {
                        self.rejected.insert(conn.0);
                        send(&mut self.pieces, io, conn, reason);
                    }
                }
            }
        }
    }

    /// Handles a completed send: sends the next TLS records, closes a failed connection once its TLS alert is out, and
    /// notifies the transport once the data that it queued has been written.
    pub(super) fn handle_sent(&mut self, io: &mut impl Io, conn: ConnId, now: Monotonic) {
        if self.accepted.has(conn.0) {
            self.accepted.sent(conn.0);
            return self.handle_incoming_tls_events(io, now);
        }
        if self.rejected.contains(&conn.0) {
            return self.close_and_report(io, conn, now);
        }
        let mut is_written = true;
        if let Some(tunnel) = self.tunnels.get_mut(&conn.0) {
            let (next, was_awaited) = tunnel.sent();
            send(&mut self.pieces, io, conn, next);
            is_written = was_awaited;
        }
        if is_written {
            self.peers.handle_written(now, self.names[&conn.0]);
        }
    }

    /// Closes a socket that has reached EOF or, with `is_broken`, has failed.
    pub(super) fn handle_socket_closed(
        &mut self,
        io: &mut impl Io,
        conn: ConnId,
        is_broken: bool,
        now: Monotonic,
    ) {
        // `peers` knows an incoming TLS connection only after its handshake.
        if !self.accepted.has(conn.0)
            || self.accepted.ended(conn.0, is_broken) && self.names.contains_key(&conn.0)
        {
            self.close_and_report(io, conn, now);
        }
        self.handle_incoming_tls_events(io, now);
    }

    /// Closes a socket, and notifies `peers`: of a failed dial if the TLS handshake was unfinished, and otherwise
    /// of a closed connection.
    fn close_and_report(&mut self, io: &mut impl Io, conn: ConnId, now: Monotonic) {
        let connection = self.close(io, conn);
        let error = "the peer closed the connection without a response; its log may say why";
        self.reachability.ended(connection, error, &self.members, now);
        if self.dials.remove(&connection).is_some() {
            self.peers.handle_dial_failed(now, connection, DialFailed::Other);
        } else {
            self.peers.handle_closed(now, connection);
        }
    }

    /// Closes a socket. Returns the id of its connection in `peers`.
    fn close(&mut self, io: &mut impl Io, conn: ConnId) -> ConnectionId {
        if self.accepted.has(conn.0) {
            self.accepted.end(conn.0);
        } else {
            self.tunnels.remove(&conn.0);
            self.rejected.remove(&conn.0);
            io.close(conn);
        }
        let connection = self.names.remove(&conn.0).expect("only such connections are told of here");
        self.sockets.remove(&connection);
        connection
    }

    /// Queues a Raft message for another member. The next [`PeerLinks::turn`] sends it.
    pub(super) fn send(&mut self, message: Message) {
        self.messages.push(message);
    }

    /// True if messages are queued and all of them are empty appends, which is how a commit is announced.
    pub(super) fn has_only_commits(&self) -> bool {
        let is_empty = |message: &Message| message.kind == MessageKind::Append && message.entries.is_empty();
        !self.messages.is_empty() && self.messages.iter().all(is_empty)
    }

    /// Queues a query from the node to another member.
    pub(super) fn send_request(
        &mut self,
        member: MemberId,
        requester: QueryOrigin,
        query: PeerQuery,
        now: Monotonic,
    ) {
        self.requested.insert(self.peers.send_request(now, member, query), (member, requester));
    }

    /// Cancels the in-flight queries to a previous leader.
    pub(super) fn withdraw_queries(&mut self, now: Monotonic) {
        self.peers.withdraw_queries(now);
    }

    /// Handles the result of a connection attempt, and begins the TLS handshake if the URL needs one. `token` is the
    /// connection's ID.
    pub(super) fn handle_dialled<I: Io>(
        &mut self,
        io: &mut I,
        token: u64,
        result: Result<I::Socket, DialError>,
        now: Monotonic,
    ) {
        let connection = ConnectionId(token);
        // The attempt may have been cancelled.
        let Some(url) = self.dials.get(&connection).cloned() else { return };
        match result {
            Ok(socket) => {
                let conn = io.adopt(socket);
                self.register_socket(conn, connection);
                if !urls::is_secure(&url) {
                    self.dials.remove(&connection);
                    return self.peers.handle_connected(now, connection);
                }
                let secure = self
                    .secure
                    .as_ref()
                    .ok_or_else(|| "TLS needs --peer-cert-file and --peer-key-file".to_owned());
                match secure.and_then(|secure| secure.connect_cached(&url)) {
                    Ok(mut tunnel) => {
                        send(&mut self.pieces, io, conn, tunnel.records(false));
                        self.tunnels.insert(conn.0, tunnel);
                    }
                    Err(error) => {
                        self.reachability.ended(connection, &error, &self.members, now);
                        self.close_and_report(io, conn, now);
                    }
                }
            }
            Err(DialError { kind, reason }) => {
                self.reachability.ended(connection, &reason, &self.members, now);
                self.dials.remove(&connection);
                self.peers.handle_dial_failed(now, connection, kind);
            }
        }
    }

    /// Queues the node's response to another member's query.
    pub(super) fn respond(&mut self, request: PeerRequest, response: &PeerResponse, now: Monotonic) {
        self.peers.respond(now, request, response);
    }

    /// Handles the result of a file job for a received snapshot. Fails if Raft had already accepted that snapshot.
    pub(super) fn handle_snapshot_stored(
        &mut self,
        node: &mut SequencerNode,
        result: Result<(), FileError>,
        now: Monotonic,
    ) -> std::io::Result<()> {
        self.snapshots.handle_stored(result, &mut self.peers, node, now)
    }

    /// The traffic counters of each peer, and whether it is active, for the metrics.
    pub(super) fn counts(&self) -> Vec<PeerMetrics> {
        let peers = self.peers.counts();
        peers
            .map(|(id, counts, is_active)| PeerMetrics { id: id.0, is_active, counts: counts.clone() })
            .collect()
    }

    /// The lengths of the queues to and from other members.
    #[cfg(any(test, feature = "testing"))]
    pub fn queues(&self) -> peers::PeerQueues {
        self.peers.queues()
    }

    /// Lowers the byte limit of the peer streams.
    #[cfg(any(test, feature = "testing"))]
    pub fn set_stream_bytes_max(&mut self, bytes: usize) {
        self.peers.set_stream_bytes_max(bytes);
    }

    /// Adds as peers the members that the cluster reported at startup. A joining member needs this, because it has no
    /// member list of its own yet.
    pub fn add_reported(&mut self, members: &[Member]) {
        members.iter().map(contact).for_each(|reported| self.peers.add_reported(&reported));
    }

    /// Runs all due work, and passes received messages to the node. Returns true if that gives the node work, or an
    /// outgoing snapshot can continue.
    ///
    /// # Errors
    /// Returns an error if this member was removed from the cluster.
    pub(super) fn turn(
        &mut self,
        io: &mut impl Io,
        node: &mut SequencerNode,
        now: Monotonic,
    ) -> Result<bool, RemovedFromCluster> {
        self.sync_peers_with_members(node, now);
        if self.peers.take_changed() {
            self.notify_of_members(node, now);
        }
        if !self.messages.is_empty() {
            self.peers.send(now, std::mem::take(&mut self.messages));
        }
        let is_busy = self.snapshots.turn(io, &mut self.peers, node, now);
        self.accepted.turn(now);
        self.handle_incoming_tls_events(io, now);
        self.peers.handle_timeout(now);
        let has_updates = self.run_peer_effects(io, node, now)?;
        self.handle_incoming_tls_events(io, now);
        if let Some(job) = self.snapshots.receiver.poll_job() {
            io.file_job(JobToken::Received, FileJob::Receive(job));
        }
        let may_forward = self.report_forwarding_budget(node, now);
        Ok(has_updates || is_busy || may_forward)
    }

    /// On a follower, reports to the node how many bytes of proposals it may forward to the leader. Returns true if
    /// waiting proposals can now be forwarded.
    fn report_forwarding_budget(&self, node: &mut SequencerNode, now: Monotonic) -> bool {
        let Some(leader) = node.status().leader() else { return false };
        if node.status().leads() {
            return false;
        }
        let bytes = self.peers.forwarding_budget(leader);
        node.handle_event(NodeEvent::ForwardingBudget(bytes), now);
        bytes > 0 && node.status().has_deferred_proposals()
    }

    /// Starts connecting to new members, and disconnects from removed ones after [`LEAVING`].
    fn sync_peers_with_members(&mut self, node: &SequencerNode, now: Monotonic) {
        let has_left = self.leaving.first().is_some_and(|(until, _)| *until <= now);
        // A member that only the snapshot lists may need this one's vote.
        let announced = self.snapshots.members.as_ref().filter(|_| node.status().is_installing());
        let members = announced.map_or(node.status().members(), |(members, _)| members);
        if Arc::ptr_eq(&self.members, members) && !has_left {
            return;
        }
        let before = std::mem::replace(&mut self.members, Arc::clone(members));
        let mut removed =
            announced.map_or_else(|| node.status().removed_members(), |(_, removed)| removed.clone());
        self.leaving.retain(|(until, _)| *until > now);
        let gone = before.iter().filter(|member| removed.contains(&MemberId(member.id)));
        // Dialing a member that was never started would be in vain. Any other is told when it dials.
        let gone = gone.filter(|member| self.peers.has_heard(MemberId(member.id)));
        self.leaving.extend(gone.map(|member| (now + LEAVING, contact(member))));
        let leaving = self.leaving.iter().map(|(_, contact)| contact.clone());
        let mut contacts: Vec<MemberContact> = self.members.iter().map(contact).chain(leaving).collect();
        // An etcd's Raft configuration can have a member that its member list lacks.
        contacts.retain(|contact| !contact.urls.is_empty());
        removed.retain(|id| !contacts.iter().any(|contact| contact.id == *id));
        self.peers.set_members(now, &contacts, &removed);
    }

    /// Notifies the node of the connected members, and of the other voters' capabilities.
    fn notify_of_members(&self, node: &mut SequencerNode, now: Monotonic) {
        let ids = self.members.iter().map(|member| MemberId(member.id));
        let connected = ids.filter_map(|id| Some((id, self.peers.connected_since(id)?))).collect();
        node.handle_event(NodeEvent::Connected(connected), now);
        let voters =
            self.members.iter().filter(|member| !member.is_learner && member.id != self.identity.member_id);
        let capabilities =
            voters.map(|member| MemberId(member.id)).map(|id| (id, self.peers.capabilities(id)));
        node.handle_event(NodeEvent::Voters(capabilities.collect()), now);
    }

    /// Executes the effects of `peers`, and logs its events. Returns true if that gives the node work.
    fn run_peer_effects(
        &mut self,
        io: &mut impl Io,
        node: &mut SequencerNode,
        now: Monotonic,
    ) -> Result<bool, RemovedFromCluster> {
        let mut has_updates = false;
        while let Some(effect) = self.peers.poll_effect(now) {
            match effect {
                PeerEffect::Dial { connection, url } => {
                    if let Some(secure) = &mut self.secure
                        && urls::is_secure(&url)
                    {
                        secure.reload_in_background();
                    }
                    io.dial(connection.0, &url);
                    self.reachability.dialled(connection, url.clone());
                    self.dials.insert(connection, url);
                }
                PeerEffect::Write { connection, pieces } => self.write(io, connection, pieces, now),
                PeerEffect::Close(connection) => {
                    let is_dialled = self.dials.remove(&connection).is_some();
                    let socket = self.sockets.get(&connection).copied();
                    let error = match socket {
                        None => "dial: i/o timeout in the DNS lookup or the TCP connect",
                        Some(_) if is_dialled => "TLS handshake timeout",
                        Some(_) => "timeout awaiting a response",
                    };
                    self.reachability.ended(connection, error, &self.members, now);
                    if let Some(conn) = socket {
                        self.close(io, conn);
                    } else if is_dialled {
                        io.cancel_dial(connection.0);
                    }
                }
                PeerEffect::LimitUnacknowledged(connection, time) => {
                    self.with_socket(connection, |conn| io.limit_unacknowledged(conn, time));
                }
                PeerEffect::Pause(connection) => self.with_socket(connection, |conn| io.pause_receive(conn)),
                PeerEffect::Resume(connection) => {
                    self.with_socket(connection, |conn| io.resume_receive(conn))
                }
                PeerEffect::Deliver(message) => {
                    has_updates = true;
                    let (from, kind) = (message.from, message.kind);
                    if let Err(rejected) = node.handle_message(message) {
                        tracing::debug!(
                            from = format!("{:x}", from.0),
                            ?kind,
                            refused = ?rejected,
                            "rejected a Raft message from a peer"
                        );
                    }
                }
                PeerEffect::Unreachable(member) => {
                    has_updates = true;
                    node.handle_event(NodeEvent::Unreachable(member), now);
                }
                PeerEffect::Gone(member) => {
                    has_updates = true;
                    node.handle_event(NodeEvent::Gone(member), now);
                }
                PeerEffect::UnknownPeer(peer) => node.handle_event(NodeEvent::UnknownPeer(peer), now),
                PeerEffect::Removed => return Err(RemovedFromCluster),
                PeerEffect::Requested { request, query } => {
                    let response = match query {
                        PeerQuery::Clock => Some(PeerResponse::Clock(io.unix_time())),
                        query => {
                            let claims = match (&self.jwt, &query) {
                                (Some(jwt), PeerQuery::Promote { token, .. }) => {
                                    jwt.verify(token, io.unix_time().as_secs())
                                }
                                _ => None,
                            };
                            let signed_for = claims.as_ref().map(|claims| &claims.name[..]);
                            node.respond_to_member(request, &query, signed_for, now)
                        }
                    };
                    has_updates |= response.is_none();
                    response.iter().for_each(|response| self.peers.respond(now, request, response));
                }
                PeerEffect::Responded { query, reply } => {
                    has_updates = true;
                    if let Some((member, requester)) = self.requested.remove(&query) {
                        node.handle_event(NodeEvent::Responded { member, requester, response: reply }, now);
                    }
                }
                PeerEffect::Probed(probe) => self.peers.compare_clock(now, probe, io.unix_time()),
                PeerEffect::Snapshot(event) => {
                    has_updates |= self.snapshots.handle(event, &mut self.peers, node, now)
                }
            }
        }
        while let Some(events) = self.peers.poll_peer_event() {
            reports::log_peer_event(&events, &self.identity, now);
        }
        Ok(has_updates)
    }

    /// Calls `act` with the connection's socket, if it has one.
    fn with_socket(&self, connection: ConnectionId, act: impl FnOnce(ConnId)) {
        if let Some(conn) = self.sockets.get(&connection) {
            act(*conn);
        }
    }

    /// Sends the pieces, encrypted if the connection uses TLS. Ends an outgoing connection if encryption fails.
    fn write(&mut self, io: &mut impl Io, connection: ConnectionId, plain: Vec<Bytes>, now: Monotonic) {
        // If the connection has just ended, its own completion reports that.
        let Some(conn) = self.sockets.get(&connection).copied() else { return };
        if self.accepted.has(conn.0) {
            let records = self.accepted.seal(conn.0, plain.iter().map(|piece| &piece[..]));
            return send(&mut self.pieces, io, conn, records);
        }
        match self.tunnels.get_mut(&conn.0) {
            // A failed tunnel accepts no data. It is closed once its alert has been sent.
            Some(_) if self.rejected.contains(&conn.0) => {}
            Some(tunnel) => match tunnel.write_pieces(&plain) {
                Ok(records) => send(&mut self.pieces, io, conn, records),
                Err(error) => {
                    tracing::info!(
                        error,
                        "reconnecting to a peer because the TLS session can no longer encrypt data"
                    );
                    self.close_and_report(io, conn, now);
                }
            },
            None => send(&mut self.pieces, io, conn, plain),
        }
    }

    /// When [`PeerLinks::turn`] must next be called.
    pub(super) fn next_timeout(&self) -> Monotonic {
        let left = self.leaving.first().map(|(until, _)| *until);
        [left, self.accepted.next_timeout()]
            .into_iter()
            .flatten()
            .fold(self.peers.next_timeout(), Monotonic::min)
    }
}

/// Sends `bytes`, if there are any. `pieces` is a reusable buffer.
fn send(
    pieces: &mut SendPieces,
    io: &mut impl Io,
    conn: ConnId,
    bytes: impl IntoIterator<Item: Into<Bytes>>,
) {
    bytes.into_iter().for_each(|piece| pieces.push(piece.into()));
    if !pieces.is_empty() {
        io.send(conn, pieces);
    }
}

/// The member's ID and peer URLs, which are all that the transport needs.
fn contact(member: &Member) -> MemberContact {
    MemberContact { id: MemberId(member.id), urls: member.peer_urls.clone() }
}
