//! The transfer of snapshots, part by part. Only the part that is being written is in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::calls::{CallPurpose, CompletedCall};
use super::connections::{AfterInput, PeerConnection};
use super::core::PeerState;
use super::effects::{ConnectionId, DialFailed, PeerEffect, SnapshotEvent};
use super::events::PeerEvent;
use super::http::{HttpRequest, PeerHttpResponse, rejection};
use crate::peer_wire::{ByteSink, MessageEnvelope, SnapshotHead, encode_snapshot_head};
use crate::raft::{MemberId, Message, MessageKind};
use etchd_protocol::wire::http1::BodyFraming;
use etchd_stdx::limits::peers::{SNAPSHOT_BYTES_AHEAD, SNAPSHOT_STALLED_SECONDS};
use etchd_stdx::time::Monotonic;

/// The most bytes of a peer's error text that are logged.
const REASON_BYTES_MAX: usize = 256;

/// A transfer that makes no progress for this long is aborted.
pub(super) const STALLED: Duration = Duration::from_secs(SNAPSHOT_STALLED_SECONDS);

/// Sends snapshots, at most one to each member at a time.
#[derive(Debug, Default)]
pub(super) struct SnapshotSender {
    in_flight: BTreeMap<MemberId, ConnectionId>,
    /// The receivers whose next part has not been requested from the node yet.
    ready: BTreeSet<MemberId>,
    /// Why the last snapshot to a member failed, if it did.
    failures: BTreeMap<MemberId, String>,
}

impl SnapshotSender {
    /// Drops the last failure reason of a member that has left the cluster.
    pub(super) fn forget(&mut self, member: MemberId) {
        self.failures.remove(&member);
    }

    pub(super) fn connections(&self) -> Vec<ConnectionId> {
        self.in_flight.values().copied().collect()
    }

    /// Dials the receiver, and queues the request headers and the snapshot's header. `data` is the members as JSON.
    /// Returns false if the member is unknown or already has a transfer.
    pub(super) fn begin(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        message: &Message,
        data: &[u8],
    ) -> bool {
        assert!(message.snapshot.is_some(), "a snapshot says what it covers");
        if !core.members.known.contains_key(&message.to) || self.in_flight.contains_key(&message.to) {
            return false;
        }
        let connection = core.dial_call(now, message.to, CallPurpose::Snapshot);
        let PeerConnection { output, url, .. } = core.connections.touch(connection);
        HttpRequest::new("POST", "/raft/snapshot", vec![])
            .with("Content-Type", "application/octet-stream")
            .write_head(&core.config, url, output.buffer());
        output.buffer().extend_from_slice(b"Transfer-Encoding: chunked\r\n\r\n");
        output.put_chunk(|out| encode_snapshot_head(message, data, out));
        self.in_flight.insert(message.to, connection);
        self.ready.insert(message.to);
        core.members.update_counts(message.to, |counts| counts.snapshots_sent.begin());
        true
    }

    /// The effect that requests the next part for `to` from the node, or `None` if it was already requested or the
    /// last part was sent. Called when the connection's output is empty.
    pub(super) fn want_part(&mut self, to: MemberId) -> Option<PeerEffect> {
        self.ready.remove(&to).then_some(PeerEffect::Snapshot(SnapshotEvent::Wanted(to)))
    }

    /// Queues a part of the database as a chunk. An empty part ends the body.
    pub(super) fn send_part(&mut self, core: &mut PeerState, to: MemberId, part: &Bytes) {
        let Some(connection) = self.in_flight.get(&to) else { return };
        let output = &mut core.connections.touch(*connection).output;
        if part.is_empty() {
            output.buffer().extend_from_slice(b"0\r\n\r\n");
            self.ready.remove(&to);
        } else {
            output.put_chunk(|out| out.payload(part));
            self.ready.insert(to);
        }
    }

    /// Ends the transfer, which has succeeded only if the status is 204, and closes its connection.
    pub(super) fn handle_reply(&mut self, core: &mut PeerState, done: &CompletedCall) -> AfterInput {
        let CompletedCall { to, reply, took, .. } = done;
        if reply.status == 204 {
            self.failures.remove(to);
            self.finish(core, *to, Some(*took));
        } else {
            let text = String::from_utf8_lossy(&reply.body[..reply.body.len().min(REASON_BYTES_MAX)]);
            self.fail(core, *to, format!("the peer responded with {}: {}", reply.status, text.trim()));
        }
        AfterInput::Close
    }

    /// Handles a connection that has ended without a response.
    pub(super) fn handle_lost(&mut self, core: &mut PeerState, to: MemberId, why: DialFailed) {
        let text = match why {
            DialFailed::ConnectionRefused => "the member's peer URL refuses connections",
            DialFailed::Other => "the connection to the member failed",
        };
        self.fail(core, to, text.to_owned());
    }

    /// Ends a transfer as failed, and reports `reason` unless the previous failure for this member had the same reason.
    fn fail(&mut self, core: &mut PeerState, to: MemberId, reason: String) {
        core.members.update_counts(to, |counts| counts.send_failures += 1);
        if core.members.known.contains_key(&to) && self.failures.get(&to) != Some(&reason) {
            self.failures.insert(to, reason.clone());
            core.members.events.push_back(PeerEvent::SnapshotFailed { member: to, reason });
        }
        self.finish(core, to, None);
    }

    /// Ends a transfer, and reports its result to Raft. `took` is `None` if the snapshot did not arrive.
    fn finish(&mut self, core: &mut PeerState, to: MemberId, took: Option<Duration>) {
        self.in_flight.remove(&to);
        self.ready.remove(&to);
        core.members.update_counts(to, |counts| counts.snapshots_sent.end(took));
        core.effects.push_back(PeerEffect::Snapshot(SnapshotEvent::Sent { to, is_done: took.is_some() }));
    }
}

/// A snapshot that is being received.
#[derive(Debug)]
pub(super) struct IncomingSnapshot {
    connection: ConnectionId,
    body: BodyFraming,
    stage: ReceiveStage,
    /// Bytes that the node was given and has not written to disk yet.
    pub(super) unkept_bytes: usize,
    is_paused: bool,
    /// When the transfer started, for the metrics. `None` for an unknown sender, which is not counted.
    counted_since: Option<Monotonic>,
}

#[derive(Debug)]
enum ReceiveStage {
    /// The message that precedes the database is incomplete.
    Head(SnapshotHead),
    /// The node has been notified of this sender's snapshot, and gets its parts.
    Parts(MemberId),
    /// The whole snapshot has arrived, and the node is storing it.
    Storing(MemberId),
}

impl IncomingSnapshot {
    pub(super) fn new(connection: ConnectionId, body: BodyFraming) -> IncomingSnapshot {
        let stage = ReceiveStage::Head(SnapshotHead::default());
        IncomingSnapshot { connection, body, stage, unkept_bytes: 0, is_paused: false, counted_since: None }
    }

    pub(super) fn is_complete(&self) -> bool {
        matches!(self.stage, ReceiveStage::Storing(_))
    }

    /// When the transfer times out, given that bytes last arrived at `heard_at`. `None` while the transfer waits for
    /// this member's disk.
    pub(super) fn due_at(&self, heard_at: Monotonic) -> Option<Monotonic> {
        if self.is_paused || self.is_complete() { None } else { Some(heard_at + STALLED) }
    }

    /// Passes the received bytes to the node, or returns the response that rejects the snapshot. Pauses the
    /// connection once the disk is more than `SNAPSHOT_BYTES_AHEAD` behind.
    pub(super) fn receive(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        input: &mut Vec<u8>,
    ) -> Result<(), PeerHttpResponse> {
        let mut parts = Vec::new();
        let is_over = self.body.take(input, usize::MAX, |part| parts.push(Bytes::copy_from_slice(part)));
        for part in parts {
            let bytes = part.len();
            self.handle_body_bytes(core, part)?;
            let ReceiveStage::Parts(from) = self.stage else { continue };
            let Some(counts) = core.members.counts.get_mut(&from) else { continue };
            counts.received_bytes += bytes as u64;
            if self.counted_since.is_none() {
                self.counted_since = Some(now);
                counts.snapshots_received.begin();
            }
        }
        if is_over.map_err(rejection)? {
            let ReceiveStage::Parts(from) = self.stage else {
                return Err(PeerHttpResponse::error(400, "failed to decode raft message (unexpected EOF)"));
            };
            self.stage = ReceiveStage::Storing(from);
            core.effects.push_back(PeerEffect::Snapshot(SnapshotEvent::Ends(self.connection)));
        } else if self.unkept_bytes > SNAPSHOT_BYTES_AHEAD && !self.is_paused {
            self.is_paused = true;
            core.effects.push_back(PeerEffect::Pause(self.connection));
        }
        Ok(())
    }

    /// Passes a piece of the request body to the node. The body begins with a Raft message, which must be a snapshot
    /// for this member, and the database follows it.
    fn handle_body_bytes(&mut self, core: &mut PeerState, mut bytes: Bytes) -> Result<(), PeerHttpResponse> {
        let connection = self.connection;
        if let ReceiveStage::Head(head) = &mut self.stage {
            let rejection =
                |error| PeerHttpResponse::error(400, &format!("failed to decode raft message ({error})"));
            let Some((envelope, rest)) = head.push(&bytes).map_err(rejection)? else { return Ok(()) };
            let envelope = envelope.filter(|MessageEnvelope { message, .. }| {
                message.kind == MessageKind::Snapshot && message.snapshot.is_some()
            });
            let Some(MessageEnvelope { message, snapshot_data: data }) = envelope else {
                return Err(PeerHttpResponse::error(400, "wrong raft message type"));
            };
            if !core.members.accepts_message(&message) {
                return Err(PeerHttpResponse::error(500, "failed to process raft message"));
            }
            self.stage = ReceiveStage::Parts(message.from);
            core.effects.push_back(PeerEffect::Snapshot(SnapshotEvent::Begins { connection, message, data }));
            bytes = rest;
        }
        if !bytes.is_empty() {
            self.unkept_bytes += bytes.len();
            core.effects.push_back(PeerEffect::Snapshot(SnapshotEvent::Part { connection, bytes }));
        }
        Ok(())
    }

    /// Records that `bytes` were written to disk, and resumes a paused connection once all are.
    pub(super) fn handle_part_written(&mut self, core: &mut PeerState, now: Monotonic, bytes: usize) {
        if self.is_complete() {
            return;
        }
        self.unkept_bytes = self.unkept_bytes.checked_sub(bytes).expect("they were given out");
        if self.unkept_bytes == 0 && self.is_paused {
            self.is_paused = false;
            core.connections.touch(self.connection).heard_at = now;
            core.effects.push_back(PeerEffect::Resume(self.connection));
        }
    }

    /// Ends the transfer and updates its counters. If it is incomplete, the node is notified to delete the parts.
    /// `is_accepted` is true if the node has accepted the snapshot.
    pub(super) fn end(&self, core: &mut PeerState, now: Monotonic, is_accepted: bool) {
        let (ReceiveStage::Parts(from) | ReceiveStage::Storing(from)) = self.stage else { return };
        if !self.is_complete() {
            core.effects.push_back(PeerEffect::Snapshot(SnapshotEvent::Lost(self.connection)));
        }
        if let Some(since) = self.counted_since {
            let took = is_accepted.then(|| now.since(since));
            core.members.update_counts(from, |counts| counts.snapshots_received.end(took));
        }
    }
}
