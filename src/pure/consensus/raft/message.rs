//! Messages between members: raftpb.Message with our own types. `peer_wire` encodes them.

use bytes::Bytes;

use super::conf::ConfState;
use super::types::{Entry, MemberId};
use etchd_stdx::types::{LogIndex, Term};

/// raftpb.MessageType, with the same numbers. Local messages are never sent over the network. They are calls and
/// effects of [`super::Raft`] instead, and are omitted here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MessageKind {
    /// Proposals that are forwarded to the leader.
    #[default]
    Propose = 2,
    /// Entries from the leader.
    Append = 3,
    /// The response to [`MessageKind::Append`].
    AppendResponse = 4,
    /// A candidate requests a vote.
    Vote = 5,
    /// The response to [`MessageKind::Vote`].
    VoteResponse = 6,
    /// A snapshot from the leader.
    Snapshot = 7,
    /// The leader's heartbeat.
    Heartbeat = 8,
    /// The response to [`MessageKind::Heartbeat`].
    HeartbeatResponse = 9,
    /// Asks the leader to transfer leadership to `from`.
    TransferLeader = 13,
    /// Tells the receiver to start a campaign at once.
    TimeoutNow = 14,
    /// A follower requests a read index.
    ReadIndex = 15,
    /// The response to [`MessageKind::ReadIndex`].
    ReadIndexResponse = 16,
    /// Asks whether the receiver would vote for the sender.
    PreVote = 17,
    /// The response to [`MessageKind::PreVote`].
    PreVoteResponse = 18,
}

impl MessageKind {
    /// Returns the kind with this number, or `None` for kinds that must not come from the network.
    pub fn from_u64(number: u64) -> Option<MessageKind> {
        Some(match number {
            2 => MessageKind::Propose,
            3 => MessageKind::Append,
            4 => MessageKind::AppendResponse,
            5 => MessageKind::Vote,
            6 => MessageKind::VoteResponse,
            7 => MessageKind::Snapshot,
            8 => MessageKind::Heartbeat,
            9 => MessageKind::HeartbeatResponse,
            13 => MessageKind::TransferLeader,
            14 => MessageKind::TimeoutNow,
            15 => MessageKind::ReadIndex,
            16 => MessageKind::ReadIndexResponse,
            17 => MessageKind::PreVote,
            18 => MessageKind::PreVoteResponse,
            _ => return None,
        })
    }
}

/// A raftpb.Message. Fields that a kind does not use are 0 or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The kind of message.
    pub kind: MessageKind,
    /// The member that receives the message.
    pub to: MemberId,
    /// The member that sent the message.
    pub from: MemberId,
    /// The sender's term, or 0 in forwarded proposals and reads.
    pub term: Term,
    /// Term of the entry at `index`. In a read request: the term of a follower that confirms its leader, or 0.
    pub log_term: Term,
    /// By kind: the index of the entry before `entries`, the last index that the sender has, the read index,
    /// or an offer.
    pub index: LogIndex,
    /// The entries to append, or the proposals.
    pub entries: Vec<Entry>,
    /// The sender's commit index. In a read response: a floor that is not committed yet, or 0.
    pub commit: LogIndex,
    /// Only present in messages of kind [`MessageKind::Snapshot`].
    pub snapshot: Option<SnapshotMeta>,
    /// True if the response is a rejection.
    pub reject: bool,
    /// In a rejection: the last index at which the two logs may agree.
    pub reject_hint: LogIndex,
    /// The context of a read, or the kind of a campaign.
    pub context: Bytes,
}

/// A raftpb.SnapshotMetadata. The snapshot's data is transferred separately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Members as of `index`.
    pub conf_state: ConfState,
    /// Index of the last entry that the snapshot covers.
    pub index: LogIndex,
    /// Term of that entry.
    pub term: Term,
}
