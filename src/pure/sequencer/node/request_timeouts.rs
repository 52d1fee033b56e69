//! Timeouts for requests that wait for their entries.
//!
//! Requests can get lost between members, so in a cluster each has a timeout. A sole member needs no timeouts, and
//! therefore has no timer. Its requests get theirs when another member joins.

use std::collections::VecDeque;
use std::time::Duration;

use etchd_stdx::time::Monotonic;

/// The timeouts of waiting requests.
#[derive(Default)]
pub(super) struct RequestTimeouts {
    /// The ids of requests, ordered by deadline.
    queue: VecDeque<(Monotonic, u64)>,
    /// The time at which a leader was last lost. Requests that were sent before may be lost, too.
    leader_lost: Option<Monotonic>,
    /// When the current leader became known. It is `None` once all earlier requests are known to be applied or
    /// lost.
    unsettled_since: Option<Monotonic>,
}

impl RequestTimeouts {
    /// Adds a deadline, which must not be earlier than the ones before it.
    pub(super) fn add(&mut self, id: u64, deadline: Monotonic) {
        self.queue.push_back((deadline, id));
    }

    /// Removes and returns the id of the next request with a deadline up to `until`. It may have been applied
    /// meanwhile.
    pub(super) fn take_expired(&mut self, until: Monotonic) -> Option<u64> {
        self.queue.front().filter(|(at, _)| *at <= until)?;
        self.queue.pop_front().map(|(_, id)| id)
    }

    /// The earliest request deadline.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.queue.front().map(|(until, _)| *until)
    }

    /// Records that the leader has changed, or that there is none.
    pub(super) fn leader_changed(&mut self, has_leader: bool, now: Monotonic) {
        self.unsettled_since = has_leader.then_some(now);
        if !has_leader {
            self.leader_lost = Some(now);
        }
    }

    /// Once per leader, returns the time at which that leader became known. Requests sent earlier and still
    /// unapplied are lost. `None` until this member has applied all entries of earlier terms (`is_settled`) and
    /// `transit` has passed, which is the longest that a request may be in flight to the leader.
    pub(super) fn take_leader_change_time(
        &mut self,
        is_settled: bool,
        transit: Duration,
        now: Monotonic,
    ) -> Option<Monotonic> {
        self.unsettled_since.take_if(|since| is_settled && *since + transit <= now)
    }

    /// True if a leader was lost within this time before `now`.
    pub(super) fn lost_leader_within(&self, time: Duration, now: Monotonic) -> bool {
        self.leader_lost.is_some_and(|lost| now.since(lost) < time)
    }
}
