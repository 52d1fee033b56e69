//! Hands over the leadership before a leader stops, so that clients do not have to wait for an election.

use std::time::Duration;

use super::core::Core;
use super::membership::Membership;
use etchd_stdx::time::Monotonic;

/// After another member was elected, other members may regard this one as the leader for this long.
const FORMER_LEADER: Duration = Duration::from_millis(50);

/// The progress of a hand-over.
#[derive(Default)]
pub(super) struct HandOver {
    /// The time at which this member began to stop, if it led then.
    leaving_since: Option<Monotonic>,
    /// The time at which the current leader was found.
    leader_since: Option<Monotonic>,
}

impl HandOver {
    /// Begins when this member is about to stop. If it leads, a connected voter has to take over.
    pub(super) fn begin(&mut self, core: &mut Core, membership: &Membership) {
        if core.leads() && !core.is_alone {
            self.leaving_since = Some(core.now);
            core.raft.give_way_among(|voter| membership.is_connected(voter));
        }
    }

    /// Notes that another member leads, or that there is no leader.
    pub(super) fn leader_changed(&mut self, has_leader: bool, now: Monotonic) {
        self.leader_since = has_leader.then_some(now);
    }

    /// True while other members may still send requests here that are meant for the leader, and no other
    /// member could take them. Without a connected voter there is no successor to wait for.
    pub(super) fn is_under_way(&self, core: &Core, membership: &Membership, now: Monotonic) -> bool {
        self.leaving_since.is_some_and(|leaving| match self.leader_since.filter(|found| *found >= leaving) {
            Some(found) if !core.leads() => now < found + FORMER_LEADER,
            _ => {
                let voters = &core.raft.conf_state().voters;
                now < leaving + core.config.election_timeout
                    && voters.iter().any(|voter| membership.is_connected(*voter))
            }
        })
    }
}
