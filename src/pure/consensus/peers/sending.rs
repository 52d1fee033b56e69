//! Outgoing messages: which are sent, and over which connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::calls::{CallPurpose, CompletedCall, PeerCall};
use super::config::RELEASE;
use super::connections::{AfterInput, ConnectionRole, StreamId};
use super::core::PeerState;
use super::effects::{ConnectionId, PeerEffect};
use super::http::{HttpRequest, PeerHttpResponse};
use crate::peer_wire::{ByteSink, StreamEncoder, StreamKind, encode_message, message_len};
use crate::raft::{MemberId, Message, MessageKind};
use etchd_stdx::limits::peers::{CALL_IDLE_SECONDS, FORWARDING_PARTS, POSTS_AT_ONCE, POSTS_WAITING_MAX};
use etchd_stdx::time::Monotonic;

/// An outbound stream that a peer has requested.
#[derive(Debug)]
struct OutboundStream {
    connection: ConnectionId,
    encoder: StreamEncoder,
}

/// Messages to a peer that has not requested streams. Each is sent as a POST.
#[derive(Debug, Default)]
struct PostQueue {
    waiting: VecDeque<Message>,
    /// Number of connections that were opened for these messages.
    open: usize,
    /// The open connections without a POST in flight.
    idle: Vec<ConnectionId>,
}

/// Sends Raft messages on the streams that their receivers have requested, and otherwise as POSTs.
#[derive(Debug, Default)]
pub(super) struct MessageSender {
    streams: BTreeMap<StreamId, OutboundStream>,
    posts: BTreeMap<MemberId, PostQueue>,
    /// A stream with more queued bytes than this drops new messages.
    pub(super) stream_bytes_max: usize,
    /// The number of messages that were dropped because their stream was full.
    pub(super) dropped: u64,
}

impl MessageSender {
    pub(super) fn new(stream_bytes_max: usize) -> MessageSender {
        MessageSender { stream_bytes_max, ..MessageSender::default() }
    }

    /// Drops the POST queue of a member that has left the cluster.
    pub(super) fn forget(&mut self, member: MemberId) {
        self.posts.remove(&member);
    }

    pub(super) fn connection(&self, stream: StreamId) -> Option<ConnectionId> {
        Some(self.streams.get(&stream)?.connection)
    }

    pub(super) fn waiting_posts(&self, to: MemberId) -> usize {
        self.posts.get(&to).map_or(0, |posts| posts.waiting.len())
    }

    /// How many more bytes of forwarded proposals may be queued for `to`: `1 / FORWARDING_PARTS` of the stream's queue
    /// limit, minus the queued bytes. Without a stream nothing is subtracted, but the budget is 0 once the POST queue
    /// is half full.
    pub(super) fn forwarding_budget(&self, core: &PeerState, to: MemberId) -> usize {
        let space = self.stream_bytes_max / FORWARDING_PARTS;
        match self.connection(StreamId { member: to, channel: StreamKind::Message }) {
            Some(id) => space.saturating_sub(core.connections.all[&id].output.waiting_bytes()),
            None if self.waiting_posts(to) < POSTS_WAITING_MAX / 2 => space,
            None => 0,
        }
    }

    /// Queues a message on its receiver's stream, or posts it if there is none. Appends prefer the append stream. A
    /// full stream drops the message and reports the loss.
    pub(super) fn send(&mut self, core: &mut PeerState, now: Monotonic, message: Message) {
        assert_ne!(message.kind, MessageKind::Snapshot, "it has a database behind it");
        let mut stream = StreamId { member: message.to, channel: StreamKind::Append };
        if message.kind != MessageKind::Append || !self.streams.contains_key(&stream) {
            stream.channel = StreamKind::Message;
        }
        let Some(outbound) = self.streams.get_mut(&stream) else { return self.post(core, now, message) };
        let output = &mut core.connections.touch(outbound.connection).output;
        if output.waiting_bytes() > self.stream_bytes_max {
            self.dropped += 1;
            return core.report_unreachable(message.to);
        }
        output.put_chunk(|out| outbound.encoder.encode(&message, out));
    }

    /// Sends a heartbeat, which shows that the stream is alive.
    pub(super) fn send_heartbeat(&self, core: &mut PeerState, stream: StreamId) {
        let OutboundStream { connection, encoder } = &self.streams[&stream];
        core.connections.touch(*connection).output.put_chunk(|out| encoder.encode_heartbeat(out.buffer()));
    }

    /// Starts a stream that a peer has requested. It replaces an older one of the same kind.
    pub(super) fn begin_stream(&mut self, core: &mut PeerState, connection: ConnectionId, stream: StreamId) {
        let mut head = PeerHttpResponse::empty(200).with_cluster_id(&core.config).with_version(&core.config);
        head = head.with("X-Etchd-Marks-Locks", "2".into()).with("X-Etchd-Release", RELEASE.into());
        if core.config.avoids_leading {
            head = head.with("X-Etchd-Avoids-Leading", "1".into());
        }
        // etcd never times out a silent stream. After a partition, messages would wait for TCP to retransmit,
        // which may take as long as the partition lasted. Once the stream is closed, they are sent as POSTs.
        let timeout = core.config.timeouts.write.max(core.config.election_timeout);
        core.effects.push_back(PeerEffect::LimitUnacknowledged(connection, timeout));
        let state = core.connections.touch(connection);
        head.write_stream_head(state.output.buffer());
        state.role = ConnectionRole::Sending(stream);
        self.streams
            .insert(stream, OutboundStream { connection, encoder: StreamEncoder::new(stream.channel) });
        let peer = core.members.known.get_mut(&stream.member).expect("let in as a member");
        peer.was_reached = true;
        peer.streams_to += 1;
    }

    /// Handles the end of a stream to a member. All messages that were still on it are lost.
    pub(super) fn end_stream(&mut self, core: &mut PeerState, connection: ConnectionId, stream: StreamId) {
        if self.connection(stream) == Some(connection) {
            self.streams.remove(&stream);
        }
        if let Some(peer) = core.members.known.get_mut(&stream.member) {
            peer.streams_to -= 1;
        }
        core.report_unreachable(stream.member);
        core.report_if_gone(stream.member);
    }

    /// Sends a message as a POST on an idle or a new connection, or else queues it. A full queue drops it and
    /// reports the loss.
    fn post(&mut self, core: &mut PeerState, now: Monotonic, message: Message) {
        // The member may have been removed, or may not be known yet.
        if !core.members.known.contains_key(&message.to) {
            return;
        }
        let posts = self.posts.entry(message.to).or_default();
        if let Some(connection) = posts.idle.pop() {
            post_on(core, now, connection, &message);
        } else if posts.open < POSTS_AT_ONCE {
            posts.open += 1;
            let connection = core.dial_call(now, message.to, CallPurpose::Post);
            post_on(core, now, connection, &message);
        } else if posts.waiting.len() < POSTS_WAITING_MAX {
            posts.waiting.push_back(message);
        } else {
            core.report_unreachable(message.to);
        }
    }

    /// Handles the response to a POST. If the message was delivered, the connection is reused for the next one.
    pub(super) fn handle_reply(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        done: &CompletedCall,
    ) -> AfterInput {
        let state = core.connections.touch(done.connection);
        // Any other status counts as a failure. That includes 403, which etcd's senders take to mean that they
        // were removed. But a member that has taken over another's URL also returns it, and the streams report a
        // removal reliably.
        state.is_outstanding = done.reply.status != 204;
        if state.is_outstanding || !done.keeps_connection {
            return AfterInput::Close;
        }
        state.call().until = now + Duration::from_secs(CALL_IDLE_SECONDS);
        // No other request is in flight, so leftover bytes would be mistaken for the next response.
        state.call().input.clear();
        let Some(posts) = self.posts.get_mut(&done.to) else { return AfterInput::Close };
        // An unsolicited response. A connection listed as idle twice would be used after it has ended.
        if posts.idle.contains(&done.connection) {
            return AfterInput::Close;
        }
        match posts.waiting.pop_front() {
            Some(message) => post_on(core, now, done.connection, &message),
            None => posts.idle.push(done.connection),
        }
        AfterInput::Keep
    }

    /// Handles a closed POST connection. If a POST was in flight, reports it as lost and drops the queued messages,
    /// which are stale by now.
    pub(super) fn end_post(&mut self, core: &mut PeerState, connection: ConnectionId, to: MemberId) {
        let Some(posts) = self.posts.get_mut(&to) else { return };
        posts.open -= 1;
        if let Some(place) = posts.idle.iter().position(|idle| *idle == connection) {
            posts.idle.remove(place);
        } else {
            let lost = std::mem::take(&mut posts.waiting).len();
            core.members.update_counts(to, |counts| counts.send_failures += lost as u64);
            core.report_unreachable(to);
        }
    }
}

/// Keeps only the last append response to each leader, because it supersedes the others.
pub(super) fn keep_last_append_responses(messages: &mut Vec<Message>) {
    let mut responded = BTreeSet::new();
    messages.reverse();
    messages.retain(|message| message.kind != MessageKind::AppendResponse || responded.insert(message.to));
    messages.reverse();
}

/// Posts a message on a new or idle connection.
fn post_on(core: &mut PeerState, now: Monotonic, connection: ConnectionId, message: &Message) {
    let state = core.connections.touch(connection);
    state.is_outstanding = true;
    *state.call() = PeerCall::new(&core.config, now, message.to, CallPurpose::Post);
    let mut body = Vec::with_capacity(message_len(message, &[]));
    encode_message(message, &[], &mut body);
    let request = HttpRequest::new("POST", "/raft", body).with("Content-Type", "application/protobuf");
    core.request(connection, &request);
}
