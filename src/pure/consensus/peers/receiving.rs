//! Inbound streams: when this member requests them, and the messages that arrive on them.

use std::collections::btree_map::{BTreeMap, Entry};
use std::time::Duration;

use super::config::RELEASE;
use super::connections::{AfterInput, ConnectionRole, StreamId};
use super::core::PeerState;
use super::effects::{ConnectionId, PeerEffect};
use super::events::PeerEvent;
use super::http::{HttpRequest, parse_cluster_id};
use super::members::{LockRules, PeerCapabilities};
use crate::peer_wire::{StreamDecoder, StreamKind};
use crate::raft::{MemberId, Message};
use etchd_protocol::wire::http1::{BodyFraming, ResponseHead, take_response};
use etchd_stdx::limits::peers::REDIAL_MILLISECONDS;
use etchd_stdx::time::Monotonic;

/// Keeps two streams open from each peer, except from peers known only by their requests.
#[derive(Debug, Default)]
pub(super) struct StreamReceiver {
    /// The streams that should be open, each with the earliest time of its next dial.
    wanted: BTreeMap<StreamId, Monotonic>,
    /// The wanted streams that have a connection.
    streams: BTreeMap<StreamId, InboundStream>,
}

#[derive(Debug)]
struct InboundStream {
    connection: ConnectionId,
    input: Vec<u8>,
    /// `None` until the peer has accepted the stream.
    body: Option<BodyFraming>,
    decoder: StreamDecoder,
}

impl StreamReceiver {
    /// Starts requesting a peer's streams at `at`, unless they are already wanted.
    pub(super) fn request_streams(&mut self, at: Monotonic, member: MemberId) {
        for channel in [StreamKind::Append, StreamKind::Message] {
            self.wanted.entry(StreamId { member, channel }).or_insert(at);
        }
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.wanted.retain(|id, _| id.member != member);
    }

    /// Dials the missing streams that are due.
    pub(super) fn handle_timeout(&mut self, core: &mut PeerState, now: Monotonic) {
        for (id, dial_at) in &mut self.wanted {
            match self.streams.entry(*id) {
                Entry::Occupied(_) => {}
                Entry::Vacant(_) if *dial_at > now => core.wake_by(*dial_at),
                Entry::Vacant(missing) => {
                    *dial_at = now + Duration::from_millis(REDIAL_MILLISECONDS);
                    missing.insert(InboundStream::dial(core, now, *id));
                }
            }
        }
    }

    /// Handles the end of a stream from a peer, and schedules a redial.
    pub(super) fn end(&mut self, core: &mut PeerState, now: Monotonic, id: StreamId) {
        self.streams.remove(&id);
        let Some(dial_at) = self.wanted.get(&id) else { return };
        core.wake_by(*dial_at);
        let mut theirs = self.streams.iter().filter(|(other, _)| other.member == id.member);
        core.members.update_connected_state(now, id.member, theirs.any(|(_, stream)| stream.body.is_some()));
    }

    /// Takes the bytes that have arrived on a stream, and passes its messages on. The response headers come first,
    /// and have the peer's capabilities. Any status but 200 closes the stream, and 410 also reports that this
    /// member was removed.
    pub(super) fn receive(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        id: StreamId,
        bytes: &[u8],
    ) -> AfterInput {
        let stream = self.streams.get_mut(&id).expect("it has a connection");
        stream.input.extend_from_slice(bytes);
        if stream.body.is_none() {
            let Ok(response) = take_response(&mut stream.input) else { return AfterInput::Close };
            let Some((head, body)) = response else { return AfterInput::Keep };
            core.connections.touch(stream.connection).is_outstanding = false;
            let cluster = parse_cluster_id(head.field("x-etcd-cluster-id"));
            if let Some(cluster) = cluster.filter(|cluster| *cluster != core.config.cluster) {
                core.members
                    .report_event(id.member, PeerEvent::OfOtherCluster { member: id.member, cluster });
            }
            if head.status == 410 {
                core.effects.push_back(PeerEffect::Removed);
            }
            if head.status != 200 {
                return AfterInput::Close;
            }
            stream.body = Some(body);
            core.members.known.get_mut(&id.member).expect("it has a connection").capabilities =
                capabilities_of(&head);
            core.members.update_connected_state(now, id.member, true);
        }
        while let Ok(message) = stream.next() {
            let Some(message) = message else { return AfterInput::Keep };
            core.deliver(message);
        }
        AfterInput::Close
    }
}

/// Reads a peer's capabilities from the `x-etchd-*` headers of its stream response.
fn capabilities_of(head: &ResponseHead) -> PeerCapabilities {
    let lock_version = head.field("x-etchd-marks-locks");
    let lock_rules = match lock_version {
        // Version 1 does not recreate deleted keys.
        None | Some(b"1") => LockRules::OfEtcd,
        Some(_) => LockRules::EntersAgain,
    };
    let avoids_leading = head.field("x-etchd-avoids-leading").is_some();
    let is_same_release = head.field("x-etchd-release") == Some(RELEASE.as_bytes());
    PeerCapabilities { lock_rules, avoids_leading, is_same_release, is_etcd: lock_version.is_none() }
}

impl InboundStream {
    /// Connects to the peer and requests the stream `id`.
    fn dial(core: &mut PeerState, now: Monotonic, id: StreamId) -> InboundStream {
        let name = match id.channel {
            StreamKind::Append => "msgapp",
            StreamKind::Message => "message",
        };
        let path = format!("/raft/stream/{name}/{:x}", core.config.member.0);
        let request = HttpRequest::new("GET", &path, vec![]).with("X-Raft-To", &format!("{:x}", id.member.0));
        let connection = core.dial(now, id.member, ConnectionRole::Receiving(id));
        core.request(connection, &request);
        let decoder = StreamDecoder::new(id.channel, id.member, core.config.member);
        InboundStream { connection, input: vec![], body: None, decoder }
    }

    /// Returns the next message, or `None` if more bytes are needed. Fails if the stream has ended or is malformed.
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
