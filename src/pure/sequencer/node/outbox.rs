//! Holds Raft messages until the entries and votes that they acknowledge are durable, and drops redundant ones.

use std::collections::VecDeque;

use super::core::SharedNodeState;
use super::effects::NodeEffect;
use etchd_consensus::raft::{Message, MessageKind, PersistTicket, PersistedPosition};
use etchd_stdx::types::{LogIndex, Term};

/// The messages that wait for the disk.
#[derive(Default)]
pub(super) struct MessageOutbox {
    /// The WAL is durable up to this ticket.
    persisted: PersistTicket,
    /// The messages in their order, each with the ticket for which it waits.
    held: VecDeque<(PersistTicket, Message)>,
    /// The term and the index of the last append response, unless that was a rejection.
    acknowledged: Option<(Term, LogIndex)>,
    /// The commit index at the time of the last message.
    committed: LogIndex,
}

impl MessageOutbox {
    /// Sends a message once the WAL write with ticket `after` is durable, or at once for `None`. Drops a redundant
    /// acknowledgement.
    pub(super) fn send(
        &mut self,
        core: &mut SharedNodeState,
        message: Message,
        after: Option<PersistTicket>,
    ) {
        if self.acknowledges_only_a_commit(&message, core.raft.committed()) {
            return;
        }
        match after.filter(|after| *after > self.persisted && !core.bugs().sends_early) {
            Some(after) => self.held.push_back((after, message)),
            None => core.effects.push_back(NodeEffect::Send(message)),
        }
    }

    /// True if `message` is an append response that repeats the previous response and was caused only by a new
    /// commit index, so it would wake the leader for nothing. Dropping it is safe: if the previous response was
    /// lost, the leader resends after its next heartbeat, without a new commit, and gets a response. Also records
    /// `message` and `committed` for the next call.
    fn acknowledges_only_a_commit(&mut self, message: &Message, committed: LogIndex) -> bool {
        let has_committed = std::mem::replace(&mut self.committed, committed) < committed;
        if message.kind != MessageKind::AppendResponse {
            return false;
        }
        let acknowledged = (!message.reject).then_some((message.term, message.index));
        std::mem::replace(&mut self.acknowledged, acknowledged) == acknowledged
            && !message.reject
            && has_committed
    }

    /// Reports to Raft how far the WAL is durable, and sends the messages that have waited for that.
    pub(super) fn persisted(&mut self, core: &mut SharedNodeState, persisted: PersistedPosition) {
        core.raft.handle_persisted(persisted).expect("the log reports what it was given, in order");
        let ticket = persisted.ticket;
        self.persisted = ticket;
        // The tickets need not ascend: a message never overtakes an earlier one.
        let durable = self.held.iter().take_while(|(after, _)| *after <= ticket).count();
        for (_, message) in self.held.drain(..durable) {
            // In a later term the same write may have replaced the entries that this message acknowledges.
            // The leader of the earlier term has no use for it any more.
            let is_outdated = message.kind == MessageKind::AppendResponse && message.term < core.raft.term();
            if !is_outdated {
                core.effects.push_back(NodeEffect::Send(message));
            }
        }
    }

    /// Drops the messages that wait.
    pub(super) fn clear(&mut self) {
        self.held.clear();
        self.acknowledged = None;
    }
}
