//! The transfer of snapshots, part by part. Only the part that is being written is in memory.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::answers::Response;
use super::calls::{Call, Purpose};
use super::connections::{Connection, Role};
use super::questions::HttpRequest;
use super::receiving::is_welcome;
use super::serving::{Phase, Serving, refusal, serving};
use super::{ConnectionId, Effect, News, Peers, SnapshotEvent};
use crate::peer_wire::{Envelope, Sink, SnapshotHead, encode_snapshot_head};
use crate::raft::{MemberId, Message, MessageKind};
use etchd_protocol::wire::http1::Body;
use etchd_stdx::limits::peers::{SNAPSHOT_BYTES_AHEAD, SNAPSHOT_STALLED_SECONDS};
use etchd_stdx::time::Monotonic;

/// The source of a snapshot that is being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The next part can be asked for.
    Ready,
    /// The node is making the next part.
    Asked,
    /// All parts were sent.
    Over,
}

/// A snapshot that is being received.
#[derive(Debug)]
pub(super) struct Incoming {
    body: Body,
    /// The head, until the message in front of the database is complete.
    head: Option<SnapshotHead>,
    /// Bytes that the node was given and has not written to disk yet.
    pub(super) unkept_bytes: usize,
    is_paused: bool,
    /// The sender, once the head has named it.
    from: Option<MemberId>,
}

const STALLED: Duration = Duration::from_secs(SNAPSHOT_STALLED_SECONDS);

impl Incoming {
    pub(super) fn new(body: Body) -> Incoming {
        Incoming { body, head: Some(SnapshotHead::default()), unkept_bytes: 0, is_paused: false, from: None }
    }

    /// Returns true once the node knows of the snapshot.
    pub(super) fn has_begun(&self) -> bool {
        self.head.is_none()
    }

    /// Returns when the transfer is given up. There is no limit while it waits for this member's own disk.
    pub(super) fn due_at(&self, heard_at: Monotonic) -> Option<Monotonic> {
        Some(heard_at + STALLED).filter(|_| !self.is_paused)
    }

    /// Takes a part of the body. The effects pass on what the node needs of it.
    fn take(
        &mut self,
        connection: ConnectionId,
        part: Bytes,
        is_welcome: impl Fn(&Message) -> bool,
        effects: &mut VecDeque<Effect>,
    ) -> Result<(), Response> {
        let bytes = match &mut self.head {
            None => part,
            Some(head) => {
                let refusal =
                    |error| Response::error(400, &format!("failed to decode raft message ({error})"));
                let Some((envelope, rest)) = head.push(&part).map_err(refusal)? else { return Ok(()) };
                let envelope = envelope.filter(|Envelope { message, .. }| {
                    message.kind == MessageKind::Snapshot && message.snapshot.is_some()
                });
                let Some(Envelope { message, snapshot_data: data }) = envelope else {
                    return Err(Response::error(400, "wrong raft message type"));
                };
                if !is_welcome(&message) {
                    return Err(Response::error(500, "failed to process raft message"));
                }
                (self.head, self.from) = (None, Some(message.from));
                effects.push_back(Effect::Snapshot(SnapshotEvent::Begins { connection, message, data }));
                rest
            }
        };
        if !bytes.is_empty() {
            self.unkept_bytes += bytes.len();
            effects.push_back(Effect::Snapshot(SnapshotEvent::Part { connection, bytes }));
        }
        Ok(())
    }
}

impl Call {
    /// Returns the receiver of a snapshot if the next part can be asked for. It returns it only once for each
    /// part.
    pub(super) fn poll_snapshot(&mut self) -> Option<MemberId> {
        let Purpose::Snapshot { to, source: source @ Source::Ready } = &mut self.purpose else { return None };
        *source = Source::Asked;
        Some(*to)
    }

    /// Notes that bytes were sent, which extends the deadline.
    pub(super) fn handle_snapshot_progress(&mut self, now: Monotonic) {
        if matches!(self.purpose, Purpose::Snapshot { .. }) {
            self.until = now + STALLED;
        }
    }
}

impl Peers {
    /// Begins to send a snapshot: the message, which names the state of the database, and the members as JSON
    /// (empty for a cluster of version 3.8 or later). The parts of the database follow when
    /// [`SnapshotEvent::Wanted`] asks for them. Returns false if the member is not known, or if a snapshot
    /// is already being sent to it.
    pub fn send_snapshot(&mut self, now: Monotonic, message: &Message, data: &[u8]) -> bool {
        assert!(message.snapshot.is_some(), "a snapshot says what it covers");
        let to = message.to;
        let Some(peer) = self.members.get(&to).filter(|peer| peer.snapshot.is_none()) else { return false };
        let fields = vec![
            ("Content-Type", "application/octet-stream".to_owned()),
            ("Transfer-Encoding", "chunked".to_owned()),
        ];
        let http_request =
            HttpRequest { method: "POST", path: "/raft/snapshot".to_owned(), fields, body: vec![] };
        let url = peer.urls.pick().to_owned();
        let mut request = self.request_head(&url, &http_request);
        request.extend_from_slice(b"\r\n");
        let call = Call::new(Purpose::Snapshot { to, source: Source::Ready }, now, self.call_timeout());
        let connection = self.dial(now, &url, request, Role::Calling(call));
        self.touch(connection).output.put_chunk(|out| encode_snapshot_head(message, data, out));
        self.members.get_mut(&to).expect("looked up above").snapshot = Some(connection);
        self.count(to).expect("it is known").snapshots_sent.begin();
        true
    }

    /// Sends the next part of the database, for which [`SnapshotEvent::Wanted`] has asked. An empty part
    /// ends the snapshot.
    pub fn send_snapshot_part(&mut self, to: MemberId, part: &Bytes) {
        let Some(connection) = self.members.get(&to).and_then(|peer| peer.snapshot) else { return };
        let Connection { output, role: Role::Calling(call), .. } = self.touch(connection) else {
            unreachable!("it was dialled for that")
        };
        let source = if part.is_empty() { Source::Over } else { Source::Ready };
        call.purpose = Purpose::Snapshot { to, source };
        match source {
            Source::Over => output.buffer().extend_from_slice(b"0\r\n\r\n"),
            Source::Ready | Source::Asked => output.put_chunk(|out| out.payload(part)),
        }
    }

    /// Handles the end of a snapshot, with its duration or with the reason why it did not arrive.
    pub(super) fn finish_snapshot(&mut self, to: MemberId, result: Result<Duration, String>) {
        let took = result.as_ref().ok().copied();
        let counts = self.count(to).expect("it is known");
        counts.snapshots_sent.end(took);
        counts.send_failures += u64::from(took.is_none());
        if let Some(peer) = self.members.get_mut(&to) {
            peer.snapshot = None;
            let before = std::mem::replace(&mut peer.snapshot_failure, result.err());
            if let Some(reason) =
                peer.snapshot_failure.clone().filter(|reason| Some(reason) != before.as_ref())
            {
                self.news.push_back(News::SnapshotFailed { member: to, reason });
            }
        }
        self.effects.push_back(Effect::Snapshot(SnapshotEvent::Sent { to, is_done: took.is_some() }));
    }

    /// Passes on what has arrived of a snapshot. Returns true at its end.
    pub(super) fn receive_snapshot(
        &mut self,
        now: Monotonic,
        connection: ConnectionId,
    ) -> Result<bool, Response> {
        let serving = serving(&mut self.connections, connection);
        let Phase::Snapshot(incoming) = &mut serving.phase else { unreachable!("told by the caller") };
        let mut parts = Vec::new();
        let taken = incoming
            .body
            .take(&mut serving.input, usize::MAX, |part| parts.push(Bytes::copy_from_slice(part)));
        let is_welcome = |message: &Message| is_welcome(&self.config, &self.removed, message);
        for part in parts {
            let bytes = part.len();
            incoming.take(connection, part, is_welcome, &mut self.effects)?;
            let Some(from) = incoming.from else { continue };
            let Some(counts) = self.counts.get_mut(&from) else { continue };
            counts.received_bytes += bytes as u64;
            if serving.snapshot.is_none() {
                serving.snapshot = Some((from, now));
                counts.snapshots_received.begin();
            }
        }
        match taken {
            Ok(false) if incoming.unkept_bytes > SNAPSHOT_BYTES_AHEAD && !incoming.is_paused => {
                incoming.is_paused = true;
                self.effects.push_back(Effect::Pause(connection));
                Ok(false)
            }
            Ok(false) => Ok(false),
            Ok(true) if incoming.has_begun() => {
                serving.phase = Phase::Storing;
                self.effects.push_back(Effect::Snapshot(SnapshotEvent::Ends(connection)));
                Ok(true)
            }
            Ok(true) => Err(Response::error(400, "failed to decode raft message (unexpected EOF)")),
            Err(refused) => Err(refusal(refused)),
        }
    }

    /// Counts the end of a snapshot that was being received. `snapshot` holds its sender and its beginning;
    /// `took` returns its duration, or `None` if it was not accepted.
    pub(super) fn count_received(
        &mut self,
        snapshot: Option<(MemberId, Monotonic)>,
        took: impl FnOnce(Monotonic) -> Option<Duration>,
    ) {
        if let Some((from, since)) = snapshot {
            self.count(from).expect("it is counted since it began").snapshots_received.end(took(since));
        }
    }

    /// Confirms a snapshot, or refuses it with a text. It may be refused before all of it has arrived. Does nothing if
    /// the transfer has already ended.
    pub fn answer_snapshot(&mut self, now: Monotonic, connection: ConnectionId, result: Result<(), &str>) {
        let role = self.connections.get(&connection).map(|connection| &connection.role);
        if let Some(Role::Serving(Serving { phase: Phase::Snapshot(_) | Phase::Storing, .. })) = role {
            let response = result.map_or_else(|text| Response::error(500, text), |()| Response::empty(204));
            self.respond(now, connection, self.named(response), false);
        }
    }

    /// Notes that this many bytes of a snapshot were written to disk. The transfer continues once all bytes
    /// that the node was given are written.
    pub fn handle_snapshot_kept(&mut self, now: Monotonic, connection: ConnectionId, bytes: usize) {
        let Some(Connection { role: Role::Serving(serving), heard_at, .. }) =
            self.connections.get_mut(&connection)
        else {
            return;
        };
        let Phase::Snapshot(incoming) = &mut serving.phase else { return };
        incoming.unkept_bytes = incoming.unkept_bytes.checked_sub(bytes).expect("they were given out");
        if incoming.unkept_bytes == 0 && incoming.is_paused {
            (incoming.is_paused, *heard_at) = (false, now);
            self.touched.insert(connection);
            self.effects.push_back(Effect::Resume(connection));
        }
    }
}
