//! The effects that the driver has to carry out.

use super::message::{Message, SnapshotMeta};
use super::types::{Entry, HardState, MemberId, PersistTicket};
use etchd_stdx::types::{LogIndex, Term};

/// One effect. The effects have to be carried out in the order in which they are returned.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum RaftEffect {
    /// Write this to disk, and report it with [`super::Raft::handle_persisted`].
    Persist(PersistRequest),
    /// Send a message once this ticket is on disk. A message that can't be sent may be dropped; report that
    /// with [`super::Raft::handle_unreachable`].
    Send {
        /// The message to send.
        message: Message,
        /// The ticket that the message waits for. `None` means that it may be sent at once.
        after: Option<PersistTicket>,
    },
    /// Send a snapshot to a member that needs entries from before the start of the log. Any state that has applied
    /// `message.snapshot.index` will do; the message must then carry that state's own index, term and membership.
    /// Until [`super::Raft::handle_snapshot_sent`] is called, the member gets only heartbeats.
    SendSnapshot {
        /// The message without the state.
        message: Message,
        /// The ticket that the message waits for. `None` means that it may be sent at once.
        after: Option<PersistTicket>,
    },
    /// Apply these entries in their order, and report it with [`super::Raft::handle_applied`]. They are
    /// committed. They are on this member's disk, unless [`super::Raft::allow_applying_early`] was called for
    /// them.
    Apply {
        /// The next entries.
        entries: Vec<Entry>,
    },
    /// A linearizable read may be served from any state that has applied `index`.
    ReadReady {
        /// The context that was passed to [`super::Raft::read_index`].
        context: u64,
        /// The read index.
        index: LogIndex,
    },
    /// A quorum has confirmed this member as the leader after a read began, but the read still waits for its index.
    LeaderConfirmed {
        /// The context that was passed to [`super::Raft::read_index`].
        context: u64,
    },
    /// A read will get no read index, because the leader has changed or too many reads are waiting. Retry with a
    /// new context.
    ReadDropped {
        /// The context that was passed to [`super::Raft::read_index`].
        context: u64,
    },
    /// The leader has changed, or there is none. Proposals that have not been applied may be lost.
    LeaderChanged {
        /// The current term.
        term: Term,
        /// The leader, if known.
        leader: Option<MemberId>,
    },
}

/// One write to the WAL. After a crash, any prefix of it may be on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PersistRequest {
    /// The ticket to pass to [`super::Raft::handle_persisted`].
    pub ticket: PersistTicket,
    /// The leader's snapshot at this index replaces this member's whole state and log. Entries from earlier
    /// [`RaftEffect::Apply`]s must no longer be applied.
    pub snapshot: Option<SnapshotMeta>,
    /// This has to be on disk no later than the entries, and before the ticket is reported.
    pub hard_state: HardState,
    /// The entries to append. An entry whose index is already on disk replaces that entry and all after it.
    pub entries: Vec<Entry>,
}
