//! What a member did after an event, and its state afterwards. Both sides report it in the same format.

use etchd_consensus::raft::{Entry, Message, StartState};

/// Everything that can be observed of a member from outside.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The role, the term, the leader, the vote, the indexes and the members, in one line.
    pub state: String,
    /// The index of a snapshot that replaced the member's log.
    pub snapshot: Option<u64>,
    /// The entries that it wrote to its disk, in order.
    pub appended: Vec<Entry>,
    /// The messages that it sent, in order.
    pub sent: Vec<Message>,
    /// The reads that may be served: the index and the context of each.
    pub reads: Vec<(u64, u64)>,
    /// Why it rejected the event.
    pub rejected: Option<String>,
    /// The state from which it started, if the event was a start.
    pub start: StartState,
}

impl Outcome {
    pub(crate) fn leads(&self) -> bool {
        self.state.starts_with("StateLeader")
    }

    /// Adds what the member did after the next event.
    pub(crate) fn then(&mut self, next: Outcome) {
        self.state = next.state;
        self.snapshot = next.snapshot.or(self.snapshot);
        self.appended.extend(next.appended);
        self.sent.extend(next.sent);
        self.reads.extend(next.reads);
    }
}
