//! Outgoing messages: which of them are sent, and in which way.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::answers::Response;
use super::calls::Purpose;
use super::connections::Role;
use super::members::Peer;
use super::output::Output;
use super::questions::HttpRequest;
use super::{ConnectionId, Effect, Peers};
use crate::peer_wire::{Channel, Encoder, Sink, encode_message, message_len};
use crate::raft::{MemberId, Message, MessageKind};
use etchd_stdx::limits::peers::{
    FORWARDING_PARTS, LINK_HEARTBEAT_MILLISECONDS, POSTS_AT_ONCE, POSTS_WAITING_MAX,
};
use etchd_stdx::time::Monotonic;

/// A stream to another member, which has asked for it.
#[derive(Debug)]
pub(super) struct Outbound {
    pub(super) to: MemberId,
    pub(super) channel: Channel,
    encoder: Encoder,
}

impl Outbound {
    /// Appends a heartbeat, which shows that the stream is alive.
    pub(super) fn put_heartbeat(&self, output: &mut Output) {
        output.put_chunk(|out| self.encoder.encode_heartbeat(out.buffer()));
    }
}

/// Messages to a member that has not asked for streams.
#[derive(Debug, Default)]
pub(super) struct Posts {
    waiting: VecDeque<Message>,
    /// Number of connections that were opened for these messages.
    open: usize,
    /// Those of the connections that have nothing to do.
    idle: Vec<ConnectionId>,
}

impl Posts {
    /// Returns how many messages wait for a connection.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

impl Peers {
    /// Sends the messages that Raft has made in one step. Messages that can't be sent are dropped, and the
    /// loss is reported. Snapshots are sent with [`Peers::send_snapshot`].
    pub fn send(&mut self, now: Monotonic, mut messages: Vec<Message>) {
        keep_last_responses(&mut messages);
        for message in messages {
            assert_ne!(message.kind, MessageKind::Snapshot, "it has a database behind it");
            self.send_one(now, message);
        }
    }

    /// Returns the bytes of proposals that may be forwarded to a member now. Further ones have to wait until more
    /// has been written, because they would be dropped in the end.
    pub fn forwarding_room(&self, to: MemberId) -> usize {
        let room = self.stream_bytes_max / FORWARDING_PARTS;
        let Some(peer) = self.members.get(&to) else { return room };
        match peer.sending.get(&Channel::Message) {
            Some(stream) => room.saturating_sub(self.connections[stream].output.waiting_bytes()),
            None if peer.posts.waiting.len() < POSTS_WAITING_MAX / 2 => room,
            None => 0,
        }
    }

    fn send_one(&mut self, now: Monotonic, message: Message) {
        let to = message.to;
        // The member may have been removed, or may not be known yet.
        let Some(peer) = self.members.get(&to) else { return };
        let append = peer.sending.get(&Channel::Append).filter(|_| message.kind == MessageKind::Append);
        let Some(connection) = append.or(peer.sending.get(&Channel::Message)).copied() else {
            return self.post(now, message);
        };
        let bytes_max = self.stream_bytes_max;
        let state = self.touch(connection);
        if state.output.waiting_bytes() > bytes_max {
            #[cfg(any(test, feature = "testing"))]
            {
                self.dropped += 1;
            }
            return self.report_unreachable(to);
        }
        let Role::Sending(stream) = &mut state.role else { unreachable!("only streams are listed there") };
        state.output.put_chunk(|out| stream.encoder.encode(&message, out));
    }

    /// Starts a stream that a member has asked for. An older stream of the same kind is closed.
    pub(super) fn begin_outbound(
        &mut self,
        now: Monotonic,
        connection: ConnectionId,
        to: MemberId,
        channel: Channel,
    ) {
        let mut head =
            self.versioned(self.named(Response::empty(200))).with("X-Etchd-Marks-Locks", "2".into());
        if self.config.avoids_leading {
            head = head.with("X-Etchd-Avoids-Leading", "1".into());
        }
        // etcd never gives up a silent stream. After a partition, its messages would wait until TCP repeats a packet, which
        // may take as long as the partition did. Without the stream they are posted.
        let patience = self.config.timeouts.write.max(self.config.election_timeout);
        self.effects.push_back(Effect::LimitUnacknowledged(connection, patience));
        let state = self.touch(connection);
        head.write_stream_head(state.output.buffer());
        state.role = Role::Sending(Outbound { to, channel, encoder: Encoder::new(channel) });
        let peer = self.members.get_mut(&to).expect("let in as a member");
        peer.was_reached = true;
        if let Some(older) = peer.sending.insert(channel, connection) {
            self.close(now, older);
        }
    }

    /// Handles the end of a stream to a member. All messages that were still on it are lost.
    pub(super) fn end_outbound(&mut self, connection: ConnectionId, stream: &Outbound) {
        if let Some(peer) = self.members.get_mut(&stream.to)
            && peer.sending.get(&stream.channel) == Some(&connection)
        {
            peer.sending.remove(&stream.channel);
        }
        self.report_unreachable(stream.to);
        self.report_if_gone(stream.to);
    }

    /// Reports a loss, because Raft otherwise assumes that everything it has sent to this member arrives.
    pub(super) fn report_unreachable(&mut self, id: MemberId) {
        if let Some(counts) = self.count(id) {
            counts.send_failures += 1;
        }
        let report = Effect::Unreachable(id);
        if self.members.contains_key(&id) && self.effects.back() != Some(&report) {
            self.effects.push_back(report);
        }
    }

    fn post(&mut self, now: Monotonic, message: Message) {
        let to = message.to;
        let posts = &mut self.members.get_mut(&to).expect("looked up by the caller").posts;
        if let Some(connection) = posts.idle.pop() {
            self.call_again(now, connection, &post_request(&message));
        } else if posts.open < POSTS_AT_ONCE {
            posts.open += 1;
            self.call_member(now, to, Purpose::Post(to), &post_request(&message));
        } else if posts.waiting.len() < POSTS_WAITING_MAX {
            posts.waiting.push_back(message);
        } else {
            self.report_unreachable(to);
        }
    }

    /// Handles a post that has arrived. Its connection takes the next one.
    pub(super) fn handle_posted(&mut self, now: Monotonic, connection: ConnectionId, to: MemberId) {
        let Some(peer) = self.members.get_mut(&to) else { return self.close(now, connection) };
        match peer.posts.waiting.pop_front() {
            Some(message) => self.call_again(now, connection, &post_request(&message)),
            None => peer.posts.idle.push(connection),
        }
    }

    /// Handles the end of a connection for posts. If a post was on it, that one is lost, and the waiting ones
    /// are out of date by now.
    pub(super) fn end_post(&mut self, connection: ConnectionId, to: MemberId) {
        let Some(Peer { posts, .. }) = self.members.get_mut(&to) else { return };
        posts.open -= 1;
        if let Some(place) = posts.idle.iter().position(|idle| *idle == connection) {
            posts.idle.remove(place);
        } else {
            let lost = std::mem::take(&mut posts.waiting).len();
            if let Some(counts) = self.count(to) {
                counts.send_failures += lost as u64;
            }
            self.report_unreachable(to);
        }
    }
}

/// A third of the silence after which a stream counts as dead.
pub(super) const LINK_HEARTBEAT: Duration = Duration::from_millis(LINK_HEARTBEAT_MILLISECONDS);

/// Keeps only the last of several answers to the appends of one leader, because it includes the others.
fn keep_last_responses(messages: &mut Vec<Message>) {
    let mut answered = BTreeSet::new();
    messages.reverse();
    messages.retain(|message| message.kind != MessageKind::AppendResponse || answered.insert(message.to));
    messages.reverse();
}

fn post_request(message: &Message) -> HttpRequest {
    let mut body = Vec::with_capacity(message_len(message, &[]));
    encode_message(message, &[], &mut body);
    let fields = vec![("Content-Type", "application/protobuf".to_owned())];
    HttpRequest { method: "POST", path: "/raft".to_owned(), fields, body }
}
