//! Holds the leader's response to a membership change until the other members know that it is committed.
//!
//! An operator may stop the leader as soon as the response arrives. If nobody else knew of the commit, a promoted learner
//! would not campaign, and a removed member would still count towards the quorum. The leader therefore sends each
//! connected member a heartbeat with that commit index. etcd, too, echoes a heartbeat's context, and so confirms it.

use bytes::Bytes;

use super::core::SharedNodeState;
use super::effects::NodeEffect;
use super::requests::RequestWaiter;
use etchd_consensus::raft::{MemberId, Message, MessageKind};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;

/// The response waits for at most the election timeout divided by this, because a member may hang.
const WAIT_DIVISOR: u32 = 5;

/// The applied membership changes whose responses are held.
#[derive(Default)]
pub(super) struct Announcements(Vec<Announcement>);

struct Announcement {
    index: LogIndex,
    waiter: RequestWaiter,
    /// The members that have not confirmed the commit, and whether they were sent it.
    unconfirmed: Vec<(MemberId, bool)>,
    until: Monotonic,
}

/// The context of the heartbeats for the entry `index`. It is shorter than those of reads, so Raft ignores its echo.
fn context_of(index: LogIndex) -> Bytes {
    [b"commit".as_slice(), &index.0.to_be_bytes()].concat().into()
}

impl Announcements {
    /// Holds the response for `waiter` to the successful change at `index`.
    pub(super) fn hold(&mut self, core: &SharedNodeState, index: LogIndex, waiter: RequestWaiter) {
        let others =
            core.members().iter().map(|member| MemberId(member.id)).filter(|id| *id != core.own_id());
        let unconfirmed = others.map(|id| (id, false)).collect();
        let until = core.now + core.config.election_timeout / WAIT_DIVISOR;
        self.0.push(Announcement { index, waiter, unconfirmed, until });
    }

    /// Notes a member's confirmation, if `message` is one.
    #[inline]
    pub(super) fn handle_message(&mut self, message: &Message) {
        for held in &mut self.0 {
            if message.kind == MessageKind::HeartbeatResponse && message.context == context_of(held.index) {
                held.unconfirmed.retain(|(id, _)| *id != message.from);
            }
        }
    }

    /// Announces commits, and returns a waiter whose response is due, if there is one.
    #[inline]
    pub(super) fn poll(&mut self, core: &mut SharedNodeState) -> Option<RequestWaiter> {
        let place = self.0.iter_mut().position(|held| held.advance(core))?;
        Some(self.0.remove(place).waiter)
    }

    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.0.first().map(|held| held.until)
    }
}

impl Announcement {
    /// Sends the commit to the members that have the entry by now. Returns true if the wait is over.
    #[cold]
    fn advance(&mut self, core: &mut SharedNodeState) -> bool {
        self.unconfirmed.retain(|(id, _)| core.connected_since(*id).is_some());
        if self.unconfirmed.is_empty() || !core.leads() || self.until <= core.now {
            return true;
        }

        for (to, is_sent) in &mut self.unconfirmed {
            // A member commits whatever a heartbeat says, so it must be known to have the entry.
            if !*is_sent && core.raft.match_index(*to).is_some_and(|matched| matched >= self.index) {
                *is_sent = true;
                core.effects.push_back(NodeEffect::Send(Message {
                    kind: MessageKind::Heartbeat,
                    from: core.own_id(),
                    to: *to,
                    term: core.raft.term(),
                    commit: self.index,
                    context: context_of(self.index),
                    ..Message::default()
                }));
            }
        }
        false
    }
}
