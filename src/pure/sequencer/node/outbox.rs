//! Keeps messages of Raft until the entries and votes that they acknowledge are durable.

use std::collections::VecDeque;

use super::core::Core;
use super::effects::Effect;
use etchd_consensus::raft::{Message, MessageKind, Persisted, Ticket};

/// The messages that wait for the disk.
#[derive(Default)]
pub(super) struct Outbox {
    /// The log is on disk up to this ticket.
    persisted: Ticket,
    /// The messages in their order, each with the ticket for which it waits.
    held: VecDeque<(Ticket, Message)>,
}

impl Outbox {
    /// Sends a message as soon as `after` is on disk.
    pub(super) fn send(&mut self, core: &mut Core, message: Message, after: Option<Ticket>) {
        match after.filter(|after| *after > self.persisted && !core.bugs().sends_early) {
            Some(after) => self.held.push_back((after, message)),
            None => core.effects.push_back(Effect::Send(message)),
        }
    }

    /// Tells Raft how far the log is on disk, and sends the messages that have waited for that.
    pub(super) fn persisted(&mut self, core: &mut Core, persisted: Persisted) {
        core.raft.handle_persisted(persisted).expect("the log reports what it was given, in order");
        let ticket = persisted.ticket;
        self.persisted = ticket;
        // The tickets need not ascend: a message never overtakes an earlier one.
        let durable = self.held.iter().take_while(|(after, _)| *after <= ticket).count();
        for (_, message) in self.held.drain(..durable) {
            // In a later term the same write may have replaced the entries that this message acknowledges. The leader of
            // the earlier term has no use for it any more.
            let is_outdated = message.kind == MessageKind::AppendResponse && message.term < core.raft.term();
            if !is_outdated {
                core.effects.push_back(Effect::Send(message));
            }
        }
    }

    /// Drops the messages that wait.
    pub(super) fn clear(&mut self) {
        self.held.clear();
    }
}
