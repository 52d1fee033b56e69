//! Snapshot transfers between members: outgoing ones, read from this member's state in slices, and the incoming
//! one.
//!
//! The documentation of the `sequencer` crate describes the whole install procedure.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use etchd_consensus::cluster::Member;
use etchd_consensus::peers::{ConnectionId, PeerTransport, SnapshotEvent};
use etchd_consensus::raft::{HardState, MemberId, Message, SnapshotMeta};
use etchd_consensus::wal::WalIdentity;
use etchd_platform::io::{FileError, FileIo};
use etchd_platform::log::repeats::RepeatedWarnings;
use etchd_sequencer::etcd::arriving::announced_revision;
use etchd_sequencer::etcd::received::{DatabaseReceiver, InstallMark, JobResult, SharedOutputs};
use etchd_sequencer::etcd::snap::{self, encode_store};
use etchd_sequencer::etcd::snapshot::{SnapshotGenerator, SnapshotParts};
use etchd_sequencer::etcd::wal::SnapshotMetadata;
use etchd_sequencer::node::{NodeEvent, SequencerNode, View};
use etchd_stdx::fetch::FetchWait;
use etchd_stdx::limits::peers::SNAPSHOT_PART_BYTES;
use etchd_stdx::limits::slice::RANGE_UNITS;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;
use etchd_stdx::work::WorkBudget;

/// The snapshots in flight in both directions.
#[derive(Default)]
pub(super) struct SnapshotTransfers {
    /// Requests for snapshots that have not started yet. Those being sent are in `outgoing`.
    pub(super) wanted: Vec<Message>,
    outgoing: BTreeMap<MemberId, OutgoingSnapshot>,
    /// The connection on which a snapshot arrives, and the message that Raft gets when it is complete.
    incoming: Option<(ConnectionId, Message)>,
    /// The metadata from the message of the last incoming snapshot.
    described: Option<snap::RaftSnapshot>,
    /// The members and the removed members that it lists, if any.
    pub(super) members: Option<(Arc<Vec<Member>>, Vec<MemberId>)>,
    /// The bytes of its database that have arrived.
    bytes: u64,
    pub(super) receiver: DatabaseReceiver,
    outputs: SharedOutputs,
    /// Counts rejected snapshots, so that the log does not repeat each one.
    failures: RepeatedWarnings,
}

impl SnapshotTransfers {
    /// `outputs` is where the install jobs leave the new WAL writer and the new state.
    pub(super) fn new(outputs: SharedOutputs) -> SnapshotTransfers {
        SnapshotTransfers { outputs, ..SnapshotTransfers::default() }
    }

    /// Handles a transfer event. Returns true if that gives the node work.
    pub(super) fn handle(
        &mut self,
        event: SnapshotEvent,
        peers: &mut PeerTransport,
        node: &mut SequencerNode,
        now: Monotonic,
    ) -> bool {
        let comes_by = |connection| self.incoming.as_ref().is_some_and(|(of, _)| *of == connection);
        match event {
            SnapshotEvent::Wanted(to) => {
                self.outgoing.entry(to).and_modify(|outgoing| outgoing.is_wanted = true);
                return true;
            }
            SnapshotEvent::Sent { to, is_done } => {
                self.outgoing.remove(&to);
                node.handle_event(NodeEvent::SnapshotSent { member: to, has_arrived: is_done }, now);
                return true;
            }
            SnapshotEvent::Begins { connection, message, data } => {
                self.begin_incoming(peers, node, connection, message, &data, now)
            }
            SnapshotEvent::Part { connection, bytes } if comes_by(connection) => {
                let revision = (self.bytes == 0).then(|| announced_revision(&bytes)).flatten();
                self.bytes += bytes.len() as u64;
                self.receiver.add(bytes);
                if let Some(revision) = revision {
                    node.handle_event(NodeEvent::SnapshotArriving(revision), now);
                    return true;
                }
            }
            SnapshotEvent::Ends(connection) if comes_by(connection) => {
                // The term and vote are filled in by `accept`, once Raft has accepted the snapshot.
                self.receiver.end(&self.install_mark(node.identity(), HardState::default()));
            }
            SnapshotEvent::Lost(connection) if comes_by(connection) => {
                self.incoming = None;
                self.receiver.give_up();
            }
            // These belong to an abandoned snapshot.
            SnapshotEvent::Part { .. } | SnapshotEvent::Ends(_) | SnapshotEvent::Lost(_) => {}
        }
        false
    }

    /// The oldest revision that an outgoing snapshot pins.
    pub(super) fn oldest_pinned(&self) -> Option<Revision> {
        self.outgoing.values().map(|outgoing| outgoing.pinned).min()
    }

    /// Commits this member to the received snapshot, which Raft has accepted.
    pub(super) fn accept(&mut self, identity: WalIdentity, hard_state: HardState) {
        self.receiver.accept(&self.install_mark(identity, hard_state));
    }

    /// The contents of the marker file that is stored with the incoming snapshot, from which its install can be
    /// resumed.
    fn install_mark(&self, identity: WalIdentity, HardState { term, vote, .. }: HardState) -> InstallMark {
        InstallMark { identity, term, vote, message: self.described.clone(), keeps_wal: false }
    }

    /// Starts the requested outgoing snapshots, and does a bounded amount of work on each. Returns true if more work is
    /// ready.
    pub(super) fn turn(
        &mut self,
        io: &mut impl FileIo,
        peers: &mut PeerTransport,
        node: &mut SequencerNode,
        now: Monotonic,
    ) -> bool {
        self.wanted.retain(|message| {
            let Some((message, view)) = node.snapshot_for(message) else { return true };
            // Skip a silent peer: a newly added member is not running yet, and measuring a snapshot reads all
            // records. Raft retries when the member responds.
            let is_sending = self.outgoing.get(&message.to).is_some_and(|former| former.head.is_none());
            if is_sending || !peers.has_heard(message.to) {
                node.handle_event(NodeEvent::SnapshotSent { member: message.to, has_arrived: false }, now);
            } else {
                self.outgoing.insert(message.to, OutgoingSnapshot::new(message, &view));
            }
            false
        });
        let mut is_busy = !self.wanted.is_empty();
        self.outgoing.retain(|to, outgoing| {
            let goes_on = !outgoing.has_work() || outgoing.step(*to, io, peers, node, now);
            is_busy |= outgoing.has_work();
            goes_on
        });
        is_busy
    }

    /// Handles the result of a file job for a received snapshot. Once the snapshot is durable, it is offered to
    /// Raft, and the sender learns the outcome. The results of the later install jobs go to the node.
    ///
    /// # Errors
    /// A step failed after Raft had accepted the snapshot, so the member cannot return to its old state.
    pub(super) fn handle_stored(
        &mut self,
        result: Result<(), FileError>,
        peers: &mut PeerTransport,
        node: &mut SequencerNode,
        now: Monotonic,
    ) -> io::Result<()> {
        let Some(events) = self.receiver.handle_done(result) else { return Ok(()) };
        let (connection, taken) = match (events, self.incoming.take()) {
            (Ok(JobResult::Kept(bytes)), Some((connection, message))) => {
                self.incoming = Some((connection, message));
                peers.handle_snapshot_part_written(now, connection, bytes);
                return Ok(());
            }
            (Ok(_), Some((connection, message))) => {
                let taken = node.handle_snapshot(message, self.bytes, now);
                if node.status().is_installing() {
                    // Outgoing snapshots read the old state, and this member is no longer the leader.
                    self.wanted.clear();
                    self.outgoing.clear();
                    peers.abort_snapshots(now);
                } else {
                    self.receiver.give_up();
                }
                (connection, taken.map_err(|rejected| format!("{rejected:?}")))
            }
            (Err(error), Some((connection, message))) => {
                if let Some(snapshot) = message.snapshot {
                    node.handle_event(NodeEvent::SnapshotRejected(snapshot.index), now);
                }
                (connection, Err(io::Error::from(error).to_string()))
            }
            // The sender already has its response, so this is a step of the install.
            (done, None) => {
                let mut outputs = self.outputs.lock();
                let event = match done? {
                    JobResult::Accepted => {
                        NodeEvent::WalReplaced(Box::new(outputs.wal.take().expect("the job sets it")))
                    }
                    _ => NodeEvent::SnapshotLoaded(outputs.state.take().map(Box::new)),
                };
                node.handle_event(event, now);
                return Ok(());
            }
        };
        if let Err(error) = &taken
            && let Some(repeated) = self.failures.admit(error.clone(), now)
        {
            let repeated = (repeated > 0).then_some(repeated);
            tracing::error!(error, repeated, "failed to receive a snapshot from a peer");
        }
        peers.respond_to_snapshot(now, connection, taken.as_ref().copied().map_err(String::as_str));
        Ok(())
    }

    /// Starts receiving a snapshot, unless another is being saved or installed. An earlier snapshot that is still
    /// arriving is abandoned, because its sender is no longer the leader or has lost its connection. `store` is the
    /// encoded v2 store.
    fn begin_incoming(
        &mut self,
        peers: &mut PeerTransport,
        node: &SequencerNode,
        connection: ConnectionId,
        message: Message,
        store: &[u8],
        now: Monotonic,
    ) {
        if node.status().is_installing() {
            return peers.respond_to_snapshot(now, connection, Err("another snapshot is being installed"));
        }
        // A conversion can outlast the sender's timeout. Starting over at each retry would never finish.
        if self.receiver.is_finishing() {
            return peers.respond_to_snapshot(now, connection, Err("another snapshot is being saved"));
        }
        if snap::has_v2_keys(store) {
            super::reports::log_dropped_v2_keys();
        }
        self.described =
            message.snapshot.clone().map(|SnapshotMeta { conf_state, index, term }| snap::RaftSnapshot {
                metadata: SnapshotMetadata { index, term, conf_state: Some(conf_state) },
                membership: snap::decode_store(store),
            });
        let membership = self.described.as_ref().and_then(|described| described.membership.as_ref());
        self.members = membership
            .map(|it| (Arc::new(it.members.clone()), it.removed.iter().copied().map(MemberId).collect()));
        let last =
            message.snapshot.as_ref().map(|snapshot| (snapshot.term, snapshot.index)).unwrap_or_default();
        let may_free_evidence =
            node.status().supersedes_evidence(last, |voter| peers.connected_since(voter).is_some());

        self.bytes = 0;
        if let Some((former, _)) = self.incoming.replace((connection, message)) {
            peers.respond_to_snapshot(now, former, Err("another snapshot comes"));
        }
        self.receiver.begin(may_free_evidence);
    }
}

/// A snapshot that is being sent to another member.
struct OutgoingSnapshot {
    /// The revision that the snapshot pins.
    pinned: Revision,
    /// The message and the v2 store that begin the transfer, held back until the snapshot is measured. Measuring
    /// reads all records, and the peer would time out a connection that is idle for so long.
    head: Option<(Message, Vec<u8>)>,
    parts: SnapshotParts,
    /// True if the connection can take the next part.
    is_wanted: bool,
    wait: FetchWait,
}

impl OutgoingSnapshot {
    /// Prepares a snapshot of `view`, to be sent with the Raft `message`.
    fn new(message: Message, view: &View) -> OutgoingSnapshot {
        let version = view.cluster_version.as_deref().unwrap_or_default();
        let head = Some((message, encode_store(&view.members, &view.removed_members.ids, version)));
        let snapshot = SnapshotGenerator::for_peer(view);
        OutgoingSnapshot {
            pinned: snapshot.pinned(),
            head,
            parts: SnapshotParts::new(snapshot, SNAPSHOT_PART_BYTES),
            is_wanted: false,
            wait: FetchWait::default(),
        }
    }

    /// True if no disk read is pending, and either the snapshot's size is still to be computed or the connection can
    /// take another part.
    fn has_work(&self) -> bool {
        (self.is_wanted || self.head.is_some()) && self.wait.is_over()
    }

    /// Does one slice of work: first computes the snapshot's size and begins the transfer, then sends it in parts.
    /// Returns false if the transfer can't begin.
    fn step(
        &mut self,
        to: MemberId,
        io: &mut impl FileIo,
        peers: &mut PeerTransport,
        node: &mut SequencerNode,
        now: Monotonic,
    ) -> bool {
        let (Some(view), mut work) = (node.keys(), WorkBudget::fetching(RANGE_UNITS)) else { return true };
        if self.head.is_none() {
            if let Some((part, _)) = self.parts.step(&view, &mut work, |_, _| {}) {
                self.is_wanted = false;
                peers.send_snapshot_part(to, &part.into());
            }
        } else if self.parts.measure(&view, &mut work).is_some()
            && let Some((message, store)) = self.head.take()
        {
            if !peers.send_snapshot(now, &message, &store) {
                node.handle_event(NodeEvent::SnapshotSent { member: to, has_arrived: false }, now);
                return false;
            }
            tracing::info!(
                to = format!("{:x}", to.0),
                "sending a snapshot: the Raft log no longer has the entries that the peer needs"
            );
        }
        if let Some(fetch) = work.take_fetch() {
            self.wait = fetch.waiter();
            io.fetch(fetch);
        }
        true
    }
}
