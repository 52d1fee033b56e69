//! Snapshots between members: those that are read from this member's state in slices, and the one that
//! arrives.
//!
//! The header of the crate `sequencer` tells the whole course of an installation.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use etchd_consensus::peers::{ConnectionId, Peers, SnapshotEvent};
use etchd_consensus::raft::{HardState, MemberId, Message, SnapshotMeta};
use etchd_consensus::wal::Identity;
use etchd_platform::io::{FileError, FileIo};
use etchd_platform::log::repeats::Repeats;
use etchd_sequencer::etcd::received::{InstallMark, JobResult, Receiver};
use etchd_sequencer::etcd::snap::{self, encode_store};
use etchd_sequencer::etcd::snapshot::{Parts, Snapshot};
use etchd_sequencer::etcd::wal::SnapshotMetadata;
use etchd_sequencer::node::{Event, Node, View};
use etchd_stdx::fetch::Wait;
use etchd_stdx::limits::peers::SNAPSHOT_PART_BYTES;
use etchd_stdx::limits::slice::RANGE_UNITS;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;
use etchd_stdx::work::Work;

/// The time between the answer to the sender of a snapshot and the restart with that snapshot.
const RESTART_DELAY: Duration = Duration::from_millis(50);

/// The snapshots that are under way in both directions.
#[derive(Default)]
pub(super) struct Snapshots {
    /// Requests for snapshots that were not begun yet, and snapshots that are being sent.
    pub(super) wanted: Vec<Message>,
    outgoing: BTreeMap<MemberId, Outgoing>,
    /// The connection on which a snapshot arrives, and the message that Raft gets when it is complete.
    incoming: Option<(ConnectionId, Message)>,
    /// What the message of the last snapshot says about its database.
    described: Option<snap::Snapshot>,
    pub(super) receiver: Receiver,
    /// The time from which on this member restarts with a received snapshot, after Raft has accepted it. The
    /// loop takes it.
    pub(super) restart_at: Option<Monotonic>,
    /// Counts refused snapshots, so that the log does not repeat each one.
    failures: Repeats,
}

impl Snapshots {
    /// Handles an event of a transfer. Returns true if the node has something to do then.
    pub(super) fn handle(
        &mut self,
        event: SnapshotEvent,
        peers: &mut Peers,
        node: &mut Node,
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
                node.handle_event(Event::SnapshotSent { member: to, has_arrived: is_done }, now);
                return true;
            }
            SnapshotEvent::Begins { connection, message, data } => {
                self.begin_incoming(peers, node, connection, message, &data, now)
            }
            SnapshotEvent::Part { connection, bytes } if comes_by(connection) => self.receiver.add(bytes),
            SnapshotEvent::Ends(connection) if comes_by(connection) => {
                self.receiver.end(&self.mark(node.identity(), HardState::default()));
            }
            SnapshotEvent::Lost(connection) if comes_by(connection) => {
                self.incoming = None;
                self.receiver.give_up();
            }
            // These belong to a snapshot that was given up.
            SnapshotEvent::Part { .. } | SnapshotEvent::Ends(_) | SnapshotEvent::Lost(_) => {}
        }
        false
    }

    /// The oldest revision that an outgoing snapshot pins.
    pub(super) fn oldest_pinned(&self) -> Option<Revision> {
        self.outgoing.values().map(|outgoing| outgoing.pinned).min()
    }

    /// Notes that Raft has accepted the received snapshot, so that the next start uses it.
    pub(super) fn restore(&mut self, identity: Identity, hard_state: HardState) {
        self.receiver.mark(&self.mark(identity, hard_state));
    }

    fn mark(&self, identity: Identity, HardState { term, vote, .. }: HardState) -> InstallMark {
        InstallMark { identity, term, vote, message: self.described.clone() }
    }

    /// Continues with snapshots that are sent. Returns true if there is more to do at once.
    pub(super) fn turn(
        &mut self,
        io: &mut impl FileIo,
        peers: &mut Peers,
        node: &mut Node,
        now: Monotonic,
    ) -> bool {
        self.wanted.retain(|message| {
            let Some((message, view)) = node.state_for(message) else { return true };
            if self.outgoing.get(&message.to).is_some_and(|former| former.head.is_none()) {
                node.handle_event(Event::SnapshotSent { member: message.to, has_arrived: false }, now);
            } else {
                self.outgoing.insert(message.to, Outgoing::new(message, &view));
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

    /// Handles the end of a step in storing a received snapshot.
    pub(super) fn handle_stored(
        &mut self,
        result: Result<(), FileError>,
        peers: &mut Peers,
        node: &mut Node,
        now: Monotonic,
    ) {
        let Some(news) = self.receiver.handle_done(result) else { return };
        let (connection, taken) = match (news, self.incoming.take()) {
            (Ok(JobResult::Kept(bytes)), Some((connection, message))) => {
                self.incoming = Some((connection, message));
                return peers.handle_snapshot_kept(now, connection, bytes);
            }
            (Ok(_), Some((connection, message))) => {
                let taken = node.handle_message(message);
                if !node.is_replaced() {
                    self.receiver.give_up();
                }
                (connection, taken.map_err(|refused| format!("{refused:?}")))
            }
            (Err(error), Some((connection, message))) => {
                if let Some(snapshot) = message.snapshot {
                    node.handle_event(Event::SnapshotRefused(snapshot.index), now);
                }
                (connection, Err(io::Error::from(error).to_string()))
            }
            (marked, None) => {
                match marked {
                    Ok(_) => node.handle_event(Event::RestoreSaved, now),
                    // Nothing that depends on the snapshot was acknowledged. This member may restart with its
                    // former state, and is sent the snapshot again.
                    Err(error) => {
                        tracing::error!(error = %io::Error::from(error), "failed to save the snapshot received from a peer");
                    }
                }
                // The delay gives the sender of the snapshot time to receive its answer.
                self.restart_at = Some(now + RESTART_DELAY);
                return;
            }
        };
        if let Err(error) = &taken
            && let Some(repeated) = self.failures.count(error.clone(), now)
        {
            let repeated = (repeated > 0).then_some(repeated);
            tracing::error!(error, repeated, "failed to receive a snapshot from a peer");
        }
        peers.answer_snapshot(now, connection, taken.as_ref().copied().map_err(String::as_str));
    }

    /// Begins to receive a snapshot. An earlier one that is incomplete is given up, because its sender is no
    /// longer the leader, or has lost its connection.
    fn begin_incoming(
        &mut self,
        peers: &mut Peers,
        node: &Node,
        connection: ConnectionId,
        message: Message,
        store: &[u8],
        now: Monotonic,
    ) {
        if node.is_replaced() {
            return peers.answer_snapshot(now, connection, Err("another snapshot was taken"));
        }
        // A conversion can outlast the sender's timeout. Starting over at each retry would never finish.
        if self.receiver.is_finishing() {
            return peers.answer_snapshot(now, connection, Err("another snapshot is being saved"));
        }
        if snap::has_v2_keys(store) {
            super::reports::log_dropped_v2_keys();
        }
        self.described =
            message.snapshot.clone().map(|SnapshotMeta { conf_state, index, term }| snap::Snapshot {
                metadata: SnapshotMetadata { index, term, conf_state: Some(conf_state) },
                membership: snap::decode_store(store),
            });
        if let Some((former, _)) = self.incoming.replace((connection, message)) {
            peers.answer_snapshot(now, former, Err("another snapshot comes"));
        }
        self.receiver.begin();
    }
}

/// A snapshot that is being sent to another member.
struct Outgoing {
    /// The revision that the snapshot pins.
    pinned: Revision,
    /// The message and the v2 store with which the transfer begins, until the snapshot is measured. That
    /// reads all records, and the other member would give up a connection that is silent for so long.
    head: Option<(Message, Vec<u8>)>,
    parts: Parts,
    /// True if there is room to send the next part.
    is_wanted: bool,
    wait: Wait,
}

impl Outgoing {
    fn new(message: Message, view: &View) -> Outgoing {
        let version = view.cluster_version.as_deref().unwrap_or_default();
        let head = Some((message, encode_store(&view.members, &view.removed_members.ids, version)));
        let snapshot = Snapshot::new(view);
        Outgoing {
            pinned: snapshot.pinned(),
            head,
            parts: Parts::new(snapshot, SNAPSHOT_PART_BYTES),
            is_wanted: false,
            wait: Wait::default(),
        }
    }

    fn has_work(&self) -> bool {
        (self.is_wanted || self.head.is_some()) && self.wait.is_over()
    }

    /// Works for a slice. Returns false if the transfer can't begin.
    fn step(
        &mut self,
        to: MemberId,
        io: &mut impl FileIo,
        peers: &mut Peers,
        node: &mut Node,
        now: Monotonic,
    ) -> bool {
        let (Some(view), mut work) = (node.keys(), Work::fetching(RANGE_UNITS)) else { return true };
        if self.head.is_none() {
            if let Some((part, _)) = self.parts.step(&view, &mut work, |_, _| {}) {
                self.is_wanted = false;
                peers.send_snapshot_part(to, &part.into());
            }
        } else if self.parts.measure(&view, &mut work).is_some()
            && let Some((message, store)) = self.head.take()
        {
            if !peers.send_snapshot(now, &message, &store) {
                node.handle_event(Event::SnapshotSent { member: to, has_arrived: false }, now);
                return false;
            }
            tracing::info!(
                to = format!("{:x}", to.0),
                "sending a snapshot: the Raft log no longer has the entries that the peer needs"
            );
        }
        if let Some(fetch) = work.take_fetch() {
            self.wait = fetch.wait();
            io.fetch(fetch);
        }
        true
    }
}
