//! Keeps messages of Raft until the entries and votes that they acknowledge are durable, and leaves out
//! needless ones.

use std::collections::VecDeque;

use super::core::Core;
use super::effects::Effect;
use etchd_consensus::raft::{Message, MessageKind, Persisted, Ticket};
use etchd_stdx::types::{LogIndex, Term};

/// The messages that wait for the disk.
#[derive(Default)]
pub(super) struct Outbox {
    /// The log is on disk up to this ticket.
    persisted: Ticket,
    /// The messages in their order, each with the ticket for which it waits.
    held: VecDeque<(Ticket, Message)>,
    /// The term and the index of the last answer to an append, unless that was a rejection.
    acknowledged: Option<(Term, LogIndex)>,
    /// The commit index at the time of the last message.
    committed: LogIndex,
}

impl Outbox {
    /// Sends a message as soon as `after` is on disk.
    pub(super) fn send(&mut self, core: &mut Core, message: Message, after: Option<Ticket>) {
        if self.acknowledges_only_a_commit(&message, core.raft.committed()) {
            return;
        }
        match after.filter(|after| *after > self.persisted && !core.bugs().sends_early) {
            Some(after) => self.held.push_back((after, message)),
            None => core.effects.push_back(Effect::Send(message)),
        }
    }

    /// True for an acknowledgement that repeats the last one because the leader has announced a commit. It
    /// would wake the leader for nothing. A leader that lacks the last one asks again after its next
    /// heartbeat, without a new commit, and gets an answer.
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

    /// Tells Raft how far the log is on disk, and sends the messages that have waited for that.
    pub(super) fn persisted(&mut self, core: &mut Core, persisted: Persisted) {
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
                core.effects.push_back(Effect::Send(message));
            }
        }
    }

    /// Drops the messages that wait.
    pub(super) fn clear(&mut self) {
        self.held.clear();
        self.acknowledged = None;
    }
}
