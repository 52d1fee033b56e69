//! Replaces the state of this member by a leader's snapshot.
//!
//! The loop receives the snapshot and restarts the server from it, within the same process. Until then
//! requests wait, as in etcd, which installs a snapshot while it serves. When the restart is near, requests
//! are refused, and clients send them again. Heartbeats are answered, so that a leader that needs this
//! member's vote does not step down. Keepalives are forwarded, because leases would expire meanwhile.

use super::core::Core;
use super::effects::Effect;
use super::messages::{Ask, Refusal, Ticket};
use etchd_consensus::raft::{MemberId, Message, MessageKind};
use etchd_stdx::types::Term;

/// An installation. While a node has one, it only shows its former state and does not change it.
#[derive(Debug, Default)]
pub(super) struct SnapshotInstall {
    /// Requests for which nothing was done yet.
    waiting: Vec<Ticket>,
    /// True once the term and the vote are on disk for the next start, so that the leader may get answers
    /// from this member.
    pub(super) is_saved: bool,
    is_restarting: bool,
    /// A leader that was elected after the snapshot arrived. Raft gets no messages until the restart.
    later_leader: Option<(Term, MemberId)>,
}

impl SnapshotInstall {
    /// True for requests that need neither this member's log nor its new state.
    pub(super) fn may_serve(&self, ask: &Ask) -> bool {
        match ask {
            Ask::Leases | Ask::GiveUp(_) | Ask::TokensUsed(_) => true,
            Ask::KeepAlive(_) | Ask::TimeToLive { .. } => !self.is_restarting,
            Ask::Propose(_) | Ask::ReadIndex | Ask::ChangeMembers(_) => false,
            Ask::Promote { .. } | Ask::MoveLeader(_) | Ask::Defragment | Ask::ChangeSettings(_) => false,
        }
    }

    /// The current leader, if it is not the one that Raft knows.
    pub(super) fn leader(&self) -> Option<MemberId> {
        self.later_leader.map(|(_, leader)| leader)
    }

    /// Keeps a request for which nothing was done yet, or refuses it if the restart is near.
    pub(super) fn hold(&mut self, core: &mut Core, ticket: Ticket) {
        if self.is_restarting { core.refuse(ticket, Refusal::NotHere) } else { self.waiting.push(ticket) }
    }

    /// Begins the restart. The clients of waiting requests are told to send them again.
    pub(super) fn restart(&mut self, core: &mut Core) {
        self.is_restarting = true;
        self.waiting.drain(..).for_each(|ticket| core.refuse(ticket, Refusal::NotHere));
    }

    /// Answers a heartbeat, and returns true if it is the first of a new leader. Other members repeat all
    /// other messages after the restart.
    pub(super) fn handle_heartbeat(&mut self, core: &mut Core, message: &Message) -> bool {
        let Message { kind, from, to, term, ref context, .. } = *message;
        if kind != MessageKind::Heartbeat {
            return false;
        }
        if self.is_saved && term == core.raft.term() {
            let (kind, context) = (MessageKind::HeartbeatResponse, context.clone());
            let answer = Message { kind, from: to, to: from, term, context, ..Message::default() };
            core.effects.push_back(Effect::Send(answer));
        }
        let is_new = term > self.later_leader.map_or(core.raft.term(), |(known, _)| known);
        if is_new {
            self.later_leader = Some((term, from));
        }
        is_new
    }
}
