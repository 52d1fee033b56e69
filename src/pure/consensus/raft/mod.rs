//! Raft: a quorum of one to seven voters agrees on one order of entries. Learners replicate it without voting.
//!
//! The algorithm comes from the crate `raft`, a port of etcd's own ("the engine"). This module adds our
//! types, a log in memory, and the parts that the crate leaves to its users (decision 0005).
//!
//! Owns: the term, the vote, the leader, the voters and learners, the log in memory, and how far the log is
//! on disk, committed and applied.
//! Takes and gives:
//!
//! | what happens | call |
//! |---|---|
//! | a message of another member arrived | [`Raft::handle_message`] |
//! | a turn began | [`Raft::resume`] |
//! | a heartbeat interval passed | [`Raft::handle_tick`] |
//! | there are requests (a follower forwards them to the leader) | [`Raft::propose`] |
//! | a membership change is requested (likewise) | [`Raft::propose_conf_change`] |
//! | a linearizable read began | [`Raft::read_index`] |
//! | the submitted writes are sure to fit on the disk | [`Raft::allow_applying_early`] |
//! | a write became durable | [`Raft::handle_persisted`] |
//! | the state of a snapshot is installed | [`Raft::handle_snapshot_applied`] |
//! | an applied entry changed the membership | [`Raft::apply_conf_change`] |
//! | an entry was applied (after the call above, if any) | [`Raft::handle_applied`] |
//! | leadership is to be transferred | [`Raft::transfer_leader`] |
//! | the voters that know of offers changed | [`Raft::set_offer_peers`] |
//! | a message to a member was lost | [`Raft::handle_unreachable`] |
//! | the free capacity of the stream to the leader changed | [`Raft::set_forwarding_budget`] |
//! | a snapshot to a member arrived or was lost | [`Raft::handle_snapshot_sent`] |
//! | another member's process is dead, not only silent | [`Raft::handle_peer_dead`] |
//! | a peer outside the membership has connected | [`Raft::handle_unknown_peer`] |
//!
//! [`Raft::poll_effect`] returns what has to be done, in order: write, send (at once, or when a ticket is
//! durable), send a snapshot, apply, serve a read, or note a new leader. A single member works in the same way; it
//! is its own quorum.
//!
//! **The in-memory log** holds the unapplied entries. For members that lag slightly, it also retains
//! `LOG_BYTES_KEPT` bytes of applied entries, or the last [`RaftConfig::catch_up_entries`], both within
//! [`Raft::set_catch_up_budget`]. The WAL goes back no further, so entries are never read back from disk: a member
//! that needs older ones gets a snapshot. While a member catches up, with or without a snapshot, the entries that
//! it still needs stay in memory, up to that number or until the log is full (`LOG_BYTES_MAX`), but never beyond
//! [`Raft::set_log_budget`]. A single member drops each entry once it is handed out to be applied; the first
//! member that joins it gets a snapshot.
//!
//! Always true: there is at most one leader in a term. An entry that was applied anywhere is in the log of every
//! later leader. Only committed entries are applied, and a membership change only after its commit is durable on
//! this member. No message is sent before the term, the vote and the entries that it depends on are durable. A
//! persistence report counts only for entries that no write in flight overwrites. Peer input causes an error value
//! at worst. The same seed and the same calls produce the same effects.
//!
//! Not here: what an entry means, files, sockets and clocks, the WAL format (`wal`), and the message format
//! (`peer_wire`).

mod check;
mod conf;
mod convert;
mod core;
mod disk;
mod effects;
mod elections;
mod flow;
mod log;
mod message;
mod offers;
mod progress;
mod proposals;
mod reads;
mod repair;
mod sole_voter;
mod status;
mod types;

pub use check::MessageRejected;
pub use conf::{ConfChange, ConfChangeKind, ConfState};
#[cfg(any(test, feature = "testing"))]
pub use core::RaftBugs;
pub use core::{
    NoVoterLeft, Raft, RaftConfig, RaftRole, ShortcutCounts, StartRejected, StartState, TransferRejected,
};
pub use disk::PersistedRejected;
pub use effects::{PersistRequest, RaftEffect};
pub use elections::FollowerContact;
pub use message::{Message, MessageKind, SnapshotMeta};
pub use offers::IsOfferable;
pub use proposals::ProposeRejected;
pub use reads::ReadRejected;
pub use repair::{RepairState, VoteFloor};
pub use sole_voter::LOCAL_PEERS_WAIT;
pub use status::{MemberProgress, RaftStatus};
pub use types::{Entry, EntryKind, HardState, MemberId, PersistTicket, PersistedPosition};

#[cfg(test)]
mod tests;
