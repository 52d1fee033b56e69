//! Replaces the state of this member by a leader's snapshot.
//!
//! ```text
//! Idle --Raft has taken the snapshot--> Saving --its term and vote are on disk--> Saved
//!                                          \--------- the process restarts --------/--> Restarting
//! ```
//!
//! The loop receives the snapshot and restarts the server from it, within the same process. Until then
//! requests wait, as in etcd, which installs a snapshot while it serves. When the restart is near, requests
//! are refused, and clients send them again. Heartbeats are answered, so that a leader that needs this
//! member's vote does not step down.

use super::core::Core;
use super::effects::Effect;
use super::messages::{Refusal, Ticket};
use etchd_consensus::raft::{Message, MessageKind};

/// The progress of the installation.
#[derive(Debug, Default)]
pub(super) enum SnapshotInstall {
    /// The member goes on with its own state.
    #[default]
    Idle,
    /// Raft has taken the snapshot. The term and the vote for the next start are being written, and requests
    /// wait.
    Saving(Vec<Ticket>),
    /// The term and the vote are on disk, so that the leader may get answers from this member. Requests wait.
    Saved(Vec<Ticket>),
    /// The server is about to restart from the snapshot. The value is true if the term and the vote are on
    /// disk.
    Restarting(bool),
}

impl SnapshotInstall {
    /// True once Raft has taken a snapshot. From then on the member only shows its own state and does not
    /// change it.
    pub(super) fn has_begun(&self) -> bool {
        !matches!(self, SnapshotInstall::Idle)
    }

    pub(super) fn begin(&mut self) {
        *self = SnapshotInstall::Saving(Vec::new());
    }

    /// Keeps a request for which nothing was done yet, or refuses it if the restart is near.
    pub(super) fn hold(&mut self, core: &mut Core, ticket: Ticket) {
        match self {
            SnapshotInstall::Saving(waiting) | SnapshotInstall::Saved(waiting) => waiting.push(ticket),
            SnapshotInstall::Restarting(_) => core.refuse(ticket, Refusal::NotHere),
            SnapshotInstall::Idle => unreachable!("the member serves"),
        }
    }

    /// Notes that the term and the vote are on disk for the next start.
    pub(super) fn saved(&mut self) {
        match self {
            SnapshotInstall::Saving(waiting) => *self = SnapshotInstall::Saved(std::mem::take(waiting)),
            SnapshotInstall::Restarting(is_saved) => *is_saved = true,
            SnapshotInstall::Saved(_) | SnapshotInstall::Idle => {}
        }
    }

    /// Begins the restart. The clients of waiting requests are told to send them again.
    pub(super) fn restart(&mut self, core: &mut Core) {
        let is_saved = matches!(self, SnapshotInstall::Saved(_) | SnapshotInstall::Restarting(true));
        let before = std::mem::replace(self, SnapshotInstall::Restarting(is_saved));
        if let SnapshotInstall::Saving(waiting) | SnapshotInstall::Saved(waiting) = before {
            waiting.into_iter().for_each(|ticket| core.refuse(ticket, Refusal::NotHere));
        }
    }

    /// Answers a heartbeat. Other members repeat everything else after the restart.
    pub(super) fn answer(&self, core: &mut Core, message: &Message) {
        let Message { kind, from, to, term, ref context, .. } = *message;
        let is_saved = matches!(self, SnapshotInstall::Saved(_) | SnapshotInstall::Restarting(true));
        if is_saved && kind == MessageKind::Heartbeat && term == core.raft.term() {
            let (kind, context) = (MessageKind::HeartbeatResponse, context.clone());
            let answer = Message { kind, from: to, to: from, term, context, ..Message::default() };
            core.effects.push_back(Effect::Send(answer));
        }
    }
}
