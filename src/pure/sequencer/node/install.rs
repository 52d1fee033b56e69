//! Replaces the state of this member by a leader's snapshot.
//!
//! The loop receives the snapshot and restarts the server from it, within the same process. Until then
//! requests wait, as in etcd, which installs a snapshot while it serves. When the restart is near, requests
//! are refused, and clients send them again. Heartbeats are answered, so that a leader that needs this
//! member's vote does not step down.

use super::core::Core;
use super::effects::Effect;
use super::messages::{Refusal, Ticket};
use etchd_consensus::raft::{Message, MessageKind};

/// An installation. While a node has one, it only shows its former state and does not change it.
#[derive(Debug, Default)]
pub(super) struct SnapshotInstall {
    /// Requests for which nothing was done yet.
    waiting: Vec<Ticket>,
    /// True once the term and the vote are on disk for the next start, so that the leader may get answers
    /// from this member.
    pub(super) is_saved: bool,
    is_restarting: bool,
}

impl SnapshotInstall {
    /// Keeps a request for which nothing was done yet, or refuses it if the restart is near.
    pub(super) fn hold(&mut self, core: &mut Core, ticket: Ticket) {
        if self.is_restarting { core.refuse(ticket, Refusal::NotHere) } else { self.waiting.push(ticket) }
    }

    /// Begins the restart. The clients of waiting requests are told to send them again.
    pub(super) fn restart(&mut self, core: &mut Core) {
        self.is_restarting = true;
        self.waiting.drain(..).for_each(|ticket| core.refuse(ticket, Refusal::NotHere));
    }

    /// Answers a heartbeat. Other members repeat everything else after the restart.
    pub(super) fn answer(&self, core: &mut Core, message: &Message) {
        let Message { kind, from, to, term, ref context, .. } = *message;
        if self.is_saved && kind == MessageKind::Heartbeat && term == core.raft.term() {
            let (kind, context) = (MessageKind::HeartbeatResponse, context.clone());
            let answer = Message { kind, from: to, to: from, term, context, ..Message::default() };
            core.effects.push_back(Effect::Send(answer));
        }
    }
}
