//! Ends the streams of a member that receives no updates, so that their clients fail over to another member.
//!
//! If there is no leader, this ends the streams that require one (`hasleader`), as in etcd. It also ends the
//! streams that the member may no longer serve (`api::availability`), for example because its disk is full.
//!
//! Requests that require a leader and arrive while there is none get a grace period of one election timeout.
//! During it, streams start and are treated like existing ones, and other requests wait for a leader (see `run`).
//! etcd rejects both immediately. But its members consider a dead leader alive for that long, whereas etchd starts
//! the next election immediately. The dead leader's clients connect to the other members at exactly that moment,
//! and must not be rejected. A longer wait would keep clients on a partitioned member.

use std::time::Duration;

use super::calls::{Call, CallState, CallTable};
use etchd_sequencer::node::View;
use etchd_state::api::availability::{Need, StreamEnd};
use etchd_state::api::status::{self, Status};
use etchd_stdx::limits::raft::LEADERLESS_ELECTIONS_MAX;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// Whether the member receives updates, and if not, how far the timeouts have advanced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LeaderlessState {
    /// The member receives updates.
    #[default]
    No,
    /// The member receives no updates, and requests wait for a leader until this time.
    Electing(Monotonic),
    /// The member receives no updates, and its streams end at this time.
    Until(Monotonic),
    /// The streams have ended, and new ones are rejected. The flags give the reasons: there was no leader, and the
    /// member was left behind.
    Ended([bool; 2]),
}

impl LeaderlessState {
    /// The next time at which [`LeaderlessState::turn`] has to be called.
    pub(super) fn next_timeout(self) -> Option<Monotonic> {
        if let LeaderlessState::Electing(at) | LeaderlessState::Until(at) = self { Some(at) } else { None }
    }

    /// True if requests that require a leader are rejected now, because the grace period for an election is over.
    pub(super) fn rejects(self) -> bool {
        matches!(self, LeaderlessState::Until(_) | LeaderlessState::Ended(_))
    }

    /// Advances the timeouts that run while the member has no leader or receives no updates. Returns the calls that
    /// must end now, and their status: requests waiting for a leader after one election timeout, and streams after
    /// `wait`. A sole voter that hears from its cluster's real leader ends its streams immediately.
    #[inline]
    pub(super) fn turn(
        &mut self,
        calls: &CallTable,
        view: &View,
        wait: Duration,
        now: Monotonic,
    ) -> Option<(Vec<SlabKey>, Status)> {
        let stream_end = view.availability.stream_end();
        if stream_end == StreamEnd::Immediately {
            *self = LeaderlessState::No;
            let ending = calls.iter().filter(|(_, call)| is_unserved(call, view)).map(|(key, _)| key);
            return Some((ending.collect(), status::NOT_HERE));
        }

        let (has_leader, is_behind) = (view.leader != 0, stream_end == StreamEnd::AfterGrace);
        if has_leader && !is_behind {
            *self = LeaderlessState::No;
            return None;
        }
        let election = wait / LEADERLESS_ELECTIONS_MAX;
        let reasons = [!has_leader, is_behind];
        // A different reason ends different streams, which have already been without updates for long enough.
        if matches!(*self, LeaderlessState::Ended(before) if before != reasons) {
            *self = LeaderlessState::Until(now);
        }
        match *self {
            LeaderlessState::No => *self = LeaderlessState::Electing(now + election),
            LeaderlessState::Electing(at) if at <= now => {
                *self = LeaderlessState::Until(at + wait.saturating_sub(election));
                let waits = |call: &Call| !has_leader && matches!(call.state, CallState::NoLeader { .. });
                let ending = calls.iter().filter(|(_, call)| waits(call)).map(|(key, _)| key);
                return Some((ending.collect(), status::NO_LEADER));
            }
            LeaderlessState::Until(at) if at <= now => {
                *self = LeaderlessState::Ended(reasons);
                let ends = |call: &Call| match &call.state {
                    _ if is_behind && is_unserved(call, view) => true,
                    _ if has_leader => false,
                    CallState::Watch { meta, .. } | CallState::KeepAlive { meta, .. } => meta.require_leader,
                    CallState::Observer(observer) => observer.requires_leader,
                    CallState::NoLeader { .. } => true,
                    _ => false,
                };
                let ending = calls.iter().filter(|(_, call)| ends(call)).map(|(key, _)| key);
                // Clients abandon a watch after `no leader`, even one that did not require a leader.
                let status = if is_behind { status::NOT_HERE } else { status::NO_LEADER };
                return Some((ending.collect(), status));
            }
            LeaderlessState::Electing(_) | LeaderlessState::Until(_) | LeaderlessState::Ended(_) => {}
        }
        None
    }
}

/// True for a call that would otherwise stay open, such as a watch or a lock waiter, and that the member may not serve.
#[cold]
fn is_unserved(call: &Call, view: &View) -> bool {
    let need = if call.hub_stream().is_some() { Need::Updates } else { call.origin.rpc.row().need };
    call.is_endless() && view.availability.check_on_arrival(need, false).is_err()
}
