//! The streams from other members, which this member has asked for.

use std::collections::BTreeSet;

use super::connections::Role;
use super::gate::cluster_of;
use super::members::Wanted;
use super::questions::HttpRequest;
use super::{Config, ConnectionId, Effect, LockRules, News, Peers, Traits};
use crate::peer_wire::{Channel, Decoder};
use crate::raft::{MemberId, Message, MessageKind};
use etchd_protocol::wire::http1::{Body, Response, take_response};
use etchd_stdx::time::Monotonic;

/// A stream from another member.
#[derive(Debug)]
pub(super) struct Inbound {
    pub(super) from: MemberId,
    pub(super) channel: Channel,
    input: Vec<u8>,
    /// `None` until the other side has agreed to the stream.
    body: Option<Body>,
    decoder: Decoder,
}

impl Peers {
    pub(super) fn dial_stream(&mut self, now: Monotonic, from: MemberId, channel: Channel) {
        let name = match channel {
            Channel::Append => "msgapp",
            Channel::Message => "message",
        };
        let path = format!("/raft/stream/{name}/{:x}", self.config.member.0);
        let fields = vec![("X-Raft-To", format!("{:x}", from.0))];
        let url = self.members[&from].urls.pick().to_owned();
        let request = self.request(&url, &HttpRequest { method: "GET", path, fields, body: vec![] });
        let decoder = Decoder::new(channel, from, self.config.member);
        let stream = Inbound { from, channel, input: vec![], body: None, decoder };
        let connection = self.dial(now, &url, request, Role::Receiving(stream));
        self.wanted(from, channel).expect("it is missed").connection = Some(connection);
    }

    fn wanted(&mut self, from: MemberId, channel: Channel) -> Option<&mut Wanted> {
        self.members.get_mut(&from)?.receiving.get_mut(&channel)
    }

    /// Handles the end of a stream from a member. The next one will be asked for.
    pub(super) fn end_inbound(&mut self, now: Monotonic, connection: ConnectionId, stream: &Inbound) {
        let Some(wanted) = self.wanted(stream.from, stream.channel) else { return };
        if wanted.connection == Some(connection) {
            (wanted.connection, wanted.is_open) = (None, false);
            let dial_at = wanted.dial_at;
            self.wake(dial_at);
        }
        self.note_streams(now, stream.from);
    }

    pub(super) fn handle_stream_bytes(&mut self, now: Monotonic, connection: ConnectionId, bytes: &[u8]) {
        let Role::Receiving(stream) = &mut self.touch(connection).role else {
            unreachable!("told by the caller")
        };
        stream.input.extend_from_slice(bytes);
        if stream.body.is_none() {
            let (status, cluster, traits) = match take_response(&mut stream.input) {
                Ok(None) => return,
                Ok(Some((response, body))) => {
                    stream.body = Some(body);
                    (response.status, cluster_of(response.field("x-etcd-cluster-id")), traits_of(&response))
                }
                Err(_) => return self.close(now, connection),
            };
            let (from, channel) = (stream.from, stream.channel);
            if let Some(cluster) = cluster.filter(|cluster| *cluster != self.config.cluster) {
                self.note_news(from, News::OfOtherCluster { member: from, cluster });
            }
            if status == 410 {
                self.effects.push_back(Effect::Removed);
            }
            if status != 200 {
                return self.close(now, connection);
            }
            self.wanted(from, channel).expect("it was").is_open = true;
            self.members.get_mut(&from).expect("it was").traits = traits;
            self.note_streams(now, from);
        }
        self.deliver_all(now, connection);
    }

    fn deliver_all(&mut self, now: Monotonic, connection: ConnectionId) {
        loop {
            let Role::Receiving(stream) = &mut self.touch(connection).role else { unreachable!("as above") };
            match stream.next() {
                Ok(Some(message)) => drop(self.deliver(message)),
                Ok(None) => return,
                Err(()) => return self.close(now, connection),
            }
        }
    }

    /// Passes a message to Raft. Returns false if the message does not belong there. Snapshots arrive in
    /// another way, with their database.
    pub(super) fn deliver(&mut self, message: Message) -> bool {
        let is_taken =
            is_welcome(&self.config, &self.removed, &message) && message.kind != MessageKind::Snapshot;
        if is_taken {
            self.effects.push_back(Effect::Deliver(message));
        }
        is_taken
    }
}

fn traits_of(head: &Response) -> Traits {
    let lock_rules = match head.field("x-etchd-marks-locks") {
        None => LockRules::OfEtcd,
        Some(b"1") => LockRules::Marks,
        Some(_) => LockRules::EntersAgain,
    };
    Traits { lock_rules, avoids_leading: head.field("x-etchd-avoids-leading").is_some() }
}

/// Returns false for messages from removed members, and for messages to another member. The latter happens
/// because addresses are reused.
pub(super) fn is_welcome(config: &Config, removed: &BTreeSet<MemberId>, message: &Message) -> bool {
    message.to == config.member && !removed.contains(&message.from)
}

impl Inbound {
    /// Returns true once the other side has agreed to the stream.
    pub(super) fn is_open(&self) -> bool {
        self.body.is_some()
    }

    /// Returns the next message, or an error at the end of the stream.
    fn next(&mut self) -> Result<Option<Message>, ()> {
        let Some(body) = &mut self.body else { return Ok(None) };
        let decoder = &mut self.decoder;
        let is_over = body.take(&mut self.input, usize::MAX, |part| decoder.push(part)).map_err(|_| ())?;
        match self.decoder.decode() {
            Ok(None) if is_over => Err(()),
            Ok(message) => Ok(message),
            Err(_) => Err(()),
        }
    }
}
