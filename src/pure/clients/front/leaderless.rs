//! Ends the streams of a member that gets no news, so that their clients continue with another member.
//!
//! If no leader is known, this ends the streams that require one (`hasleader`), as in etcd. If the disk is
//! full, it ends all watches and everything else that waits for events, because an etcd would exit then. So
//! does a learner whose data is too old, and at once a member that is superseded.
//!
//! Requests that require a leader and come while none is known get one election timeout. In that time streams
//! begin and are treated like the existing ones, and other requests wait for a leader (see `run`). etcd
//! refuses both at once. But its members regard a dead leader as alive for that long, while etchd begins the
//! next election at once. The clients of the dead leader connect to the other members at that very moment,
//! and must not be refused. A longer wait would keep clients at a member that is cut off.

use std::time::Duration;

use super::calls::{Call, Calls, State};
use super::superseded;
use etchd_sequencer::node::View;
use etchd_state::api::status::{self, Status};
use etchd_stdx::limits::raft::LEADERLESS_ELECTIONS_MAX;
use etchd_stdx::slab::Key;
use etchd_stdx::time::Monotonic;

/// Whether the member gets news, and what follows if it does not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Leaderless {
    /// The member gets news.
    #[default]
    No,
    /// The member gets no news, and requests wait for a leader until this time.
    Electing(Monotonic),
    /// The member gets no news, and its streams end at this time.
    Until(Monotonic),
    /// The streams have ended, and new ones are refused. Those were the streams for these reasons: there was
    /// no leader, and the member was left behind.
    Ended([bool; 2]),
}

impl Leaderless {
    /// The next time at which [`Leaderless::turn`] has to be called.
    pub(super) fn next_timeout(self) -> Option<Monotonic> {
        if let Leaderless::Electing(at) | Leaderless::Until(at) = self { Some(at) } else { None }
    }

    /// True if requests that require a leader do not wait for one any more.
    pub(super) fn rejects(self) -> bool {
        matches!(self, Leaderless::Until(_) | Leaderless::Ended(_))
    }

    /// Checks whether the member gets news. Returns the calls that have to end, and the status for them:
    /// waiting requests after one election timeout, and streams after the time `wait`.
    #[inline]
    pub(super) fn turn(
        &mut self,
        calls: &Calls,
        view: &View,
        wait: Duration,
        now: Monotonic,
    ) -> Option<(Vec<Key>, Status)> {
        if view.is_superseded {
            *self = Leaderless::No;
            return Some((superseded::endless_calls(calls), status::NOT_HERE));
        }
        let has_leader = view.leader != 0;
        if has_leader && !view.is_left_behind {
            *self = Leaderless::No;
            return None;
        }
        let election = wait / LEADERLESS_ELECTIONS_MAX;
        let reasons = [!has_leader, view.is_left_behind];
        // Another reason ends other streams, and they have been without news for long enough.
        if matches!(*self, Leaderless::Ended(before) if before != reasons) {
            *self = Leaderless::Until(now);
        }
        match *self {
            Leaderless::No => *self = Leaderless::Electing(now + election),
            Leaderless::Electing(at) if at <= now => {
                *self = Leaderless::Until(at + wait.saturating_sub(election));
                let waits = |call: &Call| !has_leader && matches!(call.state, State::NoLeader { .. });
                let ending = calls.iter().filter(|(_, call)| waits(call)).map(|(key, _)| key);
                return Some((ending.collect(), status::NO_LEADER));
            }
            Leaderless::Until(at) if at <= now => {
                *self = Leaderless::Ended(reasons);
                let ends = |call: &Call| match &call.state {
                    _ if view.is_left_behind && call.hub_stream().is_some() => true,
                    _ if has_leader => false,
                    State::Watch { meta, .. } | State::KeepAlive { meta, .. } => meta.require_leader,
                    State::Observer(observer) => observer.requires_leader,
                    State::NoLeader { .. } => true,
                    _ => false,
                };
                let ending = calls.iter().filter(|(_, call)| ends(call)).map(|(key, _)| key);
                // Clients give a watch up after `no leader`, also one that has not required a leader.
                let status = if view.is_left_behind { status::NOT_HERE } else { status::NO_LEADER };
                return Some((ending.collect(), status));
            }
            Leaderless::Electing(_) | Leaderless::Until(_) | Leaderless::Ended(_) => {}
        }
        None
    }
}
