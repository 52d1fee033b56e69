//! The events that the event loop reports to the node, and the effects that the node requests from it.

use std::sync::Arc;

use std::time::Duration;

use super::messages::{FromSequencer, QueryOrigin};
use super::reports::NodeReport;
use super::view::View;
use etchd_consensus::peers::{self, CallFailed, PeerQuery, PeerRequest, PeerResponse};
use etchd_consensus::raft::{HardState, MemberId, Message};
use etchd_consensus::wal::WalWriter;
use etchd_state::apply::Applier;
use etchd_state::checkpoint::RestoredState;
use etchd_state::lease::Lease;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LogIndex, Revision};
use etchd_store::files::{FileJob, JobToken, StoredFile};
use etchd_store::mvcc::RetiredMemory;

/// An event that the loop reports with `SequencerNode::handle_event`. Requests, messages and disk completions have
/// their own methods.
pub enum NodeEvent {
    /// Another member has responded to a [`NodeEffect::Query`], or the query failed.
    Responded {
        /// The member that was queried.
        member: MemberId,
        /// The component that sent the query.
        requester: QueryOrigin,
        /// The response.
        response: Result<peers::PeerReply, CallFailed>,
    },
    /// For each connected peer, the time since which it has been continuously connected.
    Connected(Vec<(MemberId, Monotonic)>),
    /// The capabilities that the other voters have announced.
    Voters(Vec<(MemberId, peers::PeerCapabilities)>),
    /// The stream to the leader can now accept this many bytes of proposals.
    ForwardingBudget(usize),
    /// A message to the given member was lost.
    Unreachable(MemberId),
    /// The given member's connections have closed, and nothing listens at its addresses: its process is gone.
    Gone(MemberId),
    /// The transfer of a snapshot has ended.
    SnapshotSent {
        /// The snapshot's recipient.
        member: MemberId,
        /// True if the member has received it.
        has_arrived: bool,
    },
    /// A snapshot of this revision has begun to arrive.
    SnapshotArriving(Revision),
    /// The leader's snapshot, which ends with this entry, could not be stored, possibly for lack of disk space or
    /// memory.
    SnapshotRejected(LogIndex),
    /// [`NodeEffect::AcceptSnapshot`] was carried out, and this is the writer of the new WAL.
    WalReplaced(Box<WalWriter>),
    /// [`NodeEffect::InstallSnapshot`] was carried out. `None` if the new state does not fit next to the old one.
    SnapshotLoaded(Option<Box<RestoredState>>),
    /// The scrubber has found a file corrupt, as the text describes. Its job ends as usual.
    FileCorrupt(StoredFile, String),
    /// The scrubber has found a file deleted, truncated or replaced. Its job ends as usual.
    FileMissing(StoredFile),
    /// The loop has not handled clients for this long.
    Blocked(Duration),
    /// Whether a shard has stopped reading a connection that renews leases, because of backpressure from its
    /// earlier requests.
    KeepAlivesHeld(bool),
    /// A peer outside this member's membership has requested a stream, with this member's id and cluster id.
    UnknownPeer(MemberId),
    /// Each entry of the last turn took this long to be applied.
    ApplyTimed(Duration),
    /// The server begins to stop.
    Stopping,
    /// The server has run its last turn for clients. It accepts no more entries, or in a busy cluster its log
    /// would never end.
    Stopped,
}

/// A command for the event loop, which carries them out in order.
#[must_use]
pub enum NodeEffect {
    /// Run this file job on another thread, and reply with `SequencerNode::handle_file_done`.
    File(JobToken, FileJob),
    /// Fetch records from their files on another thread, and run a turn afterwards.
    Fetch(Fetch),
    /// Publish a new view.
    Publish(Box<View>),
    /// Keep this memory until every reader has left the current epoch, and then drop it.
    Retire(Vec<RetiredMemory>),
    /// Keep this revoked lease as `Retire` keeps memory. It has many keys, so drop it on another thread.
    RetireLease(Arc<Lease>),
    /// Send a message to another member.
    Send(Message),
    /// Send the state that `SequencerNode::snapshot_for` returns to a member that is too far behind.
    SendSnapshot(Message),
    /// Make the next start use the received snapshot with this term and vote, replace the WAL, and reply with
    /// [`NodeEvent::WalReplaced`].
    AcceptSnapshot(HardState),
    /// Install and load that snapshot, and reply with [`NodeEvent::SnapshotLoaded`].
    InstallSnapshot {
        /// True if the old state is still in memory.
        has_old_state: bool,
    },
    /// Call [`ReplacedState::free`] on another thread.
    Free(Box<ReplacedState>),
    /// Query another member, and reply with [`NodeEvent::Responded`].
    Query {
        /// The member to query.
        member: MemberId,
        /// The component that sends the query.
        requester: QueryOrigin,
        /// The query.
        query: PeerQuery,
    },
    /// Cancel the queries to the leader, because it has changed. Each still gets its [`NodeEvent::Responded`].
    WithdrawQueries,
    /// Send a deferred response to another member's request (see `SequencerNode::respond_to_member`).
    Response(PeerRequest, PeerResponse),
    /// Send these replies to their shards, in this order.
    Replies(Vec<FromSequencer>),
    /// Write a message to the operator's log.
    Report(NodeReport),
}

/// A state that a snapshot has replaced.
pub struct ReplacedState {
    pub(super) state: Applier,
    /// The node notices when this is dropped.
    pub(super) token: Arc<()>,
}

impl ReplacedState {
    /// Frees the state, in time proportional to its keys.
    pub fn free(self) {
        self.state.discard();
        drop(self.token);
    }
}
