//! The types of the log: entries, and the state that has to be on disk with them.

use bytes::Bytes;

use etchd_stdx::types::{LogIndex, Term};

/// A member's id, the same as in `consensus::cluster`. 0 means "none".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl MemberId {
    /// No member: no vote was given, or no leader is known.
    pub const NONE: MemberId = MemberId(0);
}

/// raftpb.EntryType, with the same numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// A request, or an empty payload (the leader's own entry at the start of its term).
    #[default]
    Normal = 0,
    /// A membership change, with a raftpb.ConfChange as its payload.
    ConfChange = 1,
    /// A raftpb.ConfChangeV2. etcd never writes one, and stops if it finds one.
    ConfChangeV2 = 2,
}

impl EntryKind {
    /// Returns the kind with this number, as read from disk or from the network.
    pub fn from_u64(number: u64) -> Option<EntryKind> {
        match number {
            0 => Some(EntryKind::Normal),
            1 => Some(EntryKind::ConfChange),
            2 => Some(EntryKind::ConfChangeV2),
            _ => None,
        }
    }
}

/// One entry of the log. Clones share the payload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// Term of the leader that created the entry.
    pub term: Term,
    /// Position of the entry. The first one is 1.
    pub index: LogIndex,
    /// The type of the payload.
    pub kind: EntryKind,
    /// Empty, an InternalRaftRequest or a ConfChange. Opaque to Raft and the WAL.
    pub payload: Bytes,
}

/// The state that a member must persist besides its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term that the member has seen.
    pub term: Term,
    /// The member that this one voted for in that term.
    pub vote: MemberId,
    /// The last index known to be committed. On disk it may be older.
    pub commit: LogIndex,
}

/// The sequence number of a [`super::PersistRequest`]. The WAL reports it once that write is durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistTicket(pub u64);

/// How far this member's WAL is durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PersistedPosition {
    /// This ticket and all before it are fully durable.
    pub ticket: PersistTicket,
    /// Term of the last entry on disk.
    pub term: Term,
    /// Index of the last entry on disk.
    pub index: LogIndex,
}
