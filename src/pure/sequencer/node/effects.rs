//! The events that the loop reports to the node, and the effects that the node requests from the loop.

use std::sync::Arc;

use std::time::Duration;

use super::messages::{FromSequencer, QueryOrigin};
use super::reports::Report;
use super::view::View;
use etchd_consensus::peers::{self, CallFailed, PeerQuery, PeerRequest, PeerResponse};
use etchd_consensus::raft::{HardState, MemberId, Message};
use etchd_consensus::wal::Writer;
use etchd_state::apply::Applier;
use etchd_state::checkpoint::Restored;
use etchd_state::lease::Lease;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;
use etchd_store::files::{FileJob, JobToken, StoredFile};
use etchd_store::mvcc::Retired;

/// An event that the loop reports with `Node::handle_event`. Requests, messages and completions of the disk
/// have methods of their own.
pub enum Event {
    /// Another member has answered an [`Effect::Ask`], or could not be asked.
    Responded {
        /// The member that was asked.
        member: MemberId,
        /// The part of this member that has asked.
        requester: QueryOrigin,
        /// The answer.
        response: Result<peers::Reply, CallFailed>,
    },
    /// For each of the other members, the time since which it has been heard without a break. Members that
    /// are away are not in the list.
    Connected(Vec<(MemberId, Monotonic)>),
    /// What the other voters have said about themselves.
    Voters(Vec<(MemberId, peers::PeerCapabilities)>),
    /// The stream to the leader takes this many bytes of proposals now.
    ForwardingBudget(usize),
    /// A message to this member was lost.
    Unreachable(MemberId),
    /// This member's connections have ended, and nothing listens at its addresses: its process is gone.
    Gone(MemberId),
    /// The transfer of a snapshot has ended.
    SnapshotSent {
        /// The member for which the snapshot was.
        member: MemberId,
        /// True if the member has received it.
        has_arrived: bool,
    },
    /// The leader's snapshot, which ends with this entry, could not be stored. The disk or the memory may
    /// have no room for it.
    SnapshotRejected(LogIndex),
    /// [`Effect::AcceptSnapshot`] was carried out, and this is the writer of the new WAL.
    WalReplaced(Box<Writer>),
    /// [`Effect::InstallSnapshot`] was carried out. There is no state if it does not fit beside the old one.
    SnapshotLoaded(Option<Box<Restored>>),
    /// The scrubber has found a file corrupt, as the text describes. Its job ends as usual.
    FileCorrupt(StoredFile, String),
    /// It has found a file missing. Its job ends as usual.
    FileMissing(StoredFile),
    /// The loop has not handled clients for this long.
    Blocked(Duration),
    /// Whether a shard does not read a connection that renews leases, because its earlier requests wait.
    KeepAlivesHeld(bool),
    /// A peer outside this member's membership has asked for a stream, with this member's id and cluster id.
    UnknownPeer(MemberId),
    /// Each entry of the last turn took this long to be applied.
    ApplyTimed(Duration),
    /// The server begins to stop.
    Stopping,
    /// The server has done its last turn for clients. It takes no more entries, or its log would never end in
    /// a busy cluster.
    Stopped,
}

/// An order to the loop. The loop carries them out in the order in which they come.
#[must_use]
pub enum Effect {
    /// Carry out this job on a file on another thread, and answer with `Node::handle_file_done`.
    File(JobToken, FileJob),
    /// Fetch records from their files on another thread, and run a turn afterwards.
    Fetch(Fetch),
    /// Publish a new view.
    Publish(Box<View>),
    /// Keep this memory until every reader has left the current epoch, and then drop it.
    Retire(Vec<Retired>),
    /// Keep this revoked lease as `Retire` keeps memory. It has many keys, so drop it on another thread.
    RetireLease(Arc<Lease>),
    /// Send a message to another member.
    Send(Message),
    /// Send the state that `Node::state_for` returns to a member that lacks too much of the log.
    SendSnapshot(Message),
    /// Make the next start use the received snapshot with this term and vote, replace the WAL, and answer with
    /// [`Event::WalReplaced`].
    AcceptSnapshot(HardState),
    /// Install and load that snapshot, and answer with [`Event::SnapshotLoaded`].
    InstallSnapshot {
        /// True if the old state is still in memory.
        has_old_state: bool,
    },
    /// Call [`Garbage::free`] on another thread.
    Free(Box<Garbage>),
    /// Ask another member, and answer with [`Event::Answered`].
    Query {
        /// The member to ask.
        member: MemberId,
        /// The part of this member that asks.
        requester: QueryOrigin,
        /// The question.
        query: PeerQuery,
    },
    /// Give up the questions to the leader, because it has changed. Each still gets its [`Event::Answered`].
    WithdrawQueries,
    /// Answer a question of another member that had to wait (see `Node::respond_to_member`).
    Response(PeerRequest, PeerResponse),
    /// Send these replies to their shards, in this order.
    Replies(Vec<FromSequencer>),
    /// Write something into the operator's log.
    Report(Report),
}

/// A state that a snapshot has replaced.
pub struct Garbage {
    pub(super) state: Applier,
    /// The node notices when this is dropped.
    pub(super) token: Arc<()>,
}

impl Garbage {
    /// Frees the state, in time proportional to its keys.
    pub fn free(self) {
        self.state.discard();
        drop(self.token);
    }
}
