//! The deadlines of all leases on the leader's monotonic clock. Nothing here is replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::LeaseTable;
use crate::pure::api::requests::LeaseCheckpoint;
use crate::pure::types::LeaseId;
use crate::stdx::time::Monotonic;

/// How often the leader looks for expired leases, as in etcd's lessor.
const PASS_INTERVAL: Duration = Duration::from_millis(500);
/// The largest number of revokes that one pass proposes. This is half of etcd's rate of 1,000 a second.
const REVOKES_PER_PASS_MAX: usize = 500;
/// The largest number of proposed revokes that are not applied yet, as in etcd.
const REVOKES_IN_FLIGHT_MAX: usize = 16;
/// The largest number of delayed deadlines that one turn moves.
const MOVES_AT_ONCE: usize = 1_024;
/// A revoke that was not applied is proposed again after this time.
const REVOKE_RETRY: Duration = Duration::from_secs(3);
/// How often the leader records the remaining TTLs in the log, as in etcd.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// The largest number of leases that are examined for this in a second, as in etcd.
const CHECKPOINTS_PER_SECOND_MAX: usize = 1_000;
/// The clock error that every TTL allows for, in parts per million, so that no lease expires early.
const CLOCK_ERROR_PPM: u64 = 500;

/// The answer to a keepalive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was renewed. The value is the granted TTL in seconds.
    Renewed(i64),
    /// The leader has no such lease.
    Unknown,
    /// The lease has expired, and its revoke is not applied yet. The answer has to wait for that.
    Expiring,
}

#[derive(Clone, Copy, Debug)]
struct Deadline {
    at: Monotonic,
    ttl: i64,
    /// When its revoke was last proposed.
    proposed: Option<Monotonic>,
    /// The part of [`Deadlines::delayed`] that `at` has taken into account, or that came before it was set.
    delayed: u64,
    /// Delays move the deadline no further than this, which is one TTL after the deadline that was set.
    latest: Monotonic,
}

impl Deadline {
    /// The time at which the lease ends after all delays, whose sum is given in nanoseconds.
    fn end(&self, delayed: u64) -> Monotonic {
        if self.proposed.is_some() {
            return self.at;
        }
        (self.at + Duration::from_nanos(delayed - self.delayed)).min(self.latest)
    }
}

/// The deadlines of all leases, which the leader keeps.
///
/// Always true: `by_time` contains each lease of `by_id` exactly once.
#[derive(Debug, Default)]
pub struct Deadlines {
    by_id: BTreeMap<LeaseId, Deadline>,
    by_time: BTreeSet<(Monotonic, LeaseId)>,
    /// The sum of all delays in nanoseconds. A deadline is moved only when it is reached, so that a delay costs O(1).
    delayed: u64,
    next_pass: Monotonic,
    /// The number of revokes that this pass may still start.
    pass_left: usize,
    /// The number of leases whose revoke is proposed and not applied yet.
    in_flight: usize,
    /// When remaining TTLs are to be recorded next, and the first lease id for that. `None` if they are not
    /// recorded.
    checkpoints: Option<(Monotonic, LeaseId)>,
    /// The interval at which remaining TTLs are recorded. Leases with a TTL up to this long are not recorded.
    checkpoint_interval: Duration,
}

impl Deadlines {
    /// The deadlines for a new leader. Every lease gets its full or recorded remaining TTL plus `extend`. The
    /// deadlines are spread so that no more leases expire at once than can be revoked, as in etcd's
    /// `lessor.Promote`.
    pub fn promote(table: &LeaseTable, now: Monotonic, extend: Duration) -> Deadlines {
        let mut deadlines = Deadlines { pass_left: REVOKES_PER_PASS_MAX, ..Deadlines::default() };
        for lease in table.iter() {
            let seconds = if lease.remaining_ttl > 0 { lease.remaining_ttl } else { lease.ttl };
            deadlines.set(lease.id, lease.ttl, now + time_of(seconds) + extend);
        }
        deadlines.spread(now);
        deadlines
    }

    /// Records remaining TTLs from now on, at the interval `every`. The next leader then does not give the
    /// leases their full TTL again.
    #[must_use]
    pub fn with_checkpoints(self, now: Monotonic, every: Duration) -> Deadlines {
        Deadlines { checkpoints: Some((now + every, LeaseId::MIN)), checkpoint_interval: every, ..self }
    }

    /// The remaining TTLs that are to be recorded now.
    pub fn poll_checkpoints(&mut self, now: Monotonic) -> Vec<LeaseCheckpoint> {
        let Some((_, from)) = self.checkpoints.filter(|(at, _)| *at <= now) else { return Vec::new() };
        let mut rest = self.by_id.range(from..);
        let some: Vec<_> = rest.by_ref().take(CHECKPOINTS_PER_SECOND_MAX).collect();
        self.checkpoints = Some(match rest.next() {
            Some((id, _)) => (now + Duration::from_secs(1), *id),
            None => (now + self.checkpoint_interval, LeaseId::MIN),
        });
        let is_long = |ttl: i64| ttl.unsigned_abs() > self.checkpoint_interval.as_secs();
        let long = some
            .into_iter()
            .filter(|(_, deadline)| deadline.end(self.delayed) > now && is_long(deadline.ttl));
        let noted = long.filter_map(|(id, deadline)| {
            let remaining_ttl = self.remaining_seconds(*id, now)? + 1;
            (remaining_ttl < deadline.ttl).then_some(LeaseCheckpoint { id: *id, remaining_ttl })
        });
        noted.collect()
    }

    /// Moves deadlines apart, so that no second has more expiries than three quarters of the revokes that are
    /// possible in it.
    fn spread(&mut self, now: Monotonic) {
        let per_second = u64::try_from(REVOKES_PER_PASS_MAX * 2 * 3 / 4).expect("small");
        if self.by_id.len() < REVOKES_PER_PASS_MAX * 2 {
            return;
        }
        let order: Vec<(Monotonic, LeaseId)> = self.by_time.iter().copied().collect();
        let (mut second, mut count) = (u64::MAX, 0);
        let mut earliest = now;
        for (at, id) in order {
            let at = at.max(earliest);
            if at.0 / 1_000_000_000 != second {
                (second, count) = (at.0 / 1_000_000_000, 0);
            }
            count += 1;
            if count > per_second {
                earliest = Monotonic((second + 1) * 1_000_000_000);
            }
            let ttl = self.by_id[&id].ttl;
            self.set(id, ttl, at);
        }
    }

    fn set(&mut self, id: LeaseId, ttl: i64, at: Monotonic) {
        self.forget(id);
        self.by_id.insert(
            id,
            Deadline { at, ttl, proposed: None, delayed: self.delayed, latest: at + time_of(ttl) },
        );
        self.by_time.insert((at, id));
    }

    fn forget(&mut self, id: LeaseId) {
        if let Some(deadline) = self.by_id.remove(&id) {
            self.by_time.remove(&(deadline.at, id));
            self.in_flight -= usize::from(deadline.proposed.is_some());
        }
    }

    /// Handles an applied grant.
    pub fn granted(&mut self, id: LeaseId, ttl: i64, now: Monotonic) {
        self.set(id, ttl, now + time_of(ttl));
    }

    /// Handles an applied revoke.
    pub fn revoked(&mut self, id: LeaseId) {
        self.forget(id);
    }

    /// Renews a lease to its full TTL from `now` on.
    pub fn renew(&mut self, id: LeaseId, now: Monotonic) -> Renewal {
        match self.by_id.get(&id).copied() {
            None => Renewal::Unknown,
            Some(deadline) if deadline.end(self.delayed) <= now || deadline.proposed.is_some() => {
                Renewal::Expiring
            }
            Some(deadline) => {
                self.set(id, deadline.ttl, now + time_of(deadline.ttl));
                Renewal::Renewed(deadline.ttl)
            }
        }
    }

    /// Delays all deadlines by `time`, except those of leases whose revoke is proposed. All delays between two renewals of a
    /// lease add at most one TTL.
    pub fn delay(&mut self, time: Duration) {
        self.delayed += u64::try_from(time.as_nanos()).expect("a process lives less than 584 years");
    }

    /// Moves some of the deadlines that were reached and have been delayed. Returns true if there were any among the first.
    fn move_delayed(&mut self, now: Monotonic) -> bool {
        let due = self.by_time.range(..=(now, LeaseId::MAX));
        let is_delayed = |(at, id): &&(Monotonic, LeaseId)| self.by_id[id].end(self.delayed) > *at;
        if !due.clone().take(REVOKES_IN_FLIGHT_MAX * 2).any(|due| is_delayed(&due)) {
            return false;
        }
        for (at, id) in due.take(MOVES_AT_ONCE).filter(is_delayed).copied().collect::<Vec<_>>() {
            let deadline = self.by_id.get_mut(&id).expect("both hold the same leases");
            (deadline.at, deadline.delayed) = (deadline.end(self.delayed), self.delayed);
            self.by_time.remove(&(at, id));
            self.by_time.insert((deadline.at, id));
        }
        true
    }

    /// The remaining TTL in whole seconds, rounded down as in etcd; `None` if the lease is unknown.
    pub fn remaining_seconds(&self, id: LeaseId, now: Monotonic) -> Option<i64> {
        let deadline = self.by_id.get(&id)?;
        let without_margin = without_margin(deadline.end(self.delayed).since(now));
        Some(i64::try_from(without_margin.as_secs()).expect("at most 9e9 seconds"))
    }

    /// The ids of all leases, in the order in which they expire.
    pub fn soonest_first(&self) -> impl Iterator<Item = LeaseId> {
        self.by_time.iter().map(|(_, id)| *id)
    }

    /// The leases whose revoke has to be proposed now, at most as many as a pass allows. A lease comes again
    /// if its revoke was not applied within 3 s. This is cheap enough to be called in every turn.
    pub fn poll_due(&mut self, now: Monotonic) -> Vec<LeaseId> {
        if self.by_time.first().is_none_or(|(at, _)| *at > now) || self.move_delayed(now) {
            return Vec::new();
        }
        if now >= self.next_pass {
            self.pass_left = REVOKES_PER_PASS_MAX;
            self.next_pass = now + PASS_INTERVAL;
        }
        let mut due = Vec::new();
        let mut started = 0;
        for (_, id) in self.by_time.range(..=(now, LeaseId::MAX)).take(REVOKES_IN_FLIGHT_MAX * 2) {
            match self.by_id[id].proposed {
                Some(then) if now.since(then) < REVOKE_RETRY => continue,
                Some(_) => {}
                None if self.in_flight + started >= REVOKES_IN_FLIGHT_MAX || started == self.pass_left => {
                    continue;
                }
                None => started += 1,
            }
            due.push(*id);
        }
        for id in &due {
            self.by_id.get_mut(id).expect("due leases are known").proposed = Some(now);
        }
        self.in_flight += started;
        self.pass_left -= started;
        due
    }

    /// When [`Deadlines::poll_due`] or [`Deadlines::poll_checkpoints`] has to be called next, unless
    /// something else happens before.
    pub fn next_timeout(&self) -> Option<Monotonic> {
        let (first, _) = self.by_time.first()?;
        let due =
            if self.in_flight > 0 || self.pass_left == 0 { (*first).max(self.next_pass) } else { *first };
        Some(self.checkpoints.map_or(due, |(at, _)| due.min(at)))
    }
}

/// How long a TTL lasts by our clock, which may run fast by [`CLOCK_ERROR_PPM`].
fn time_of(seconds: i64) -> Duration {
    let seconds = u64::try_from(seconds).expect("TTLs are raised to the minimum");
    Duration::from_secs(seconds) + Duration::from_micros(seconds.saturating_mul(CLOCK_ERROR_PPM))
}

fn without_margin(duration: Duration) -> Duration {
    let nanos = duration.as_nanos() * 1_000_000 / u128::from(1_000_000 + CLOCK_ERROR_PPM);
    Duration::from_nanos(u64::try_from(nanos).expect("shorter than its argument"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Monotonic {
        Monotonic(ms * 1_000_000)
    }

    #[test]
    fn delays_add_one_ttl_at_most_and_only_those_since_the_last_renewal() {
        let mut deadlines = Deadlines::default();
        deadlines.delay(Duration::from_secs(1));
        deadlines.granted(1, 2, at(0));
        deadlines.granted(2, 10, at(0));
        let mut first_due = |delay_seconds| {
            deadlines.delay(Duration::from_secs(delay_seconds));
            let (time, due) = (0..30_000)
                .map(|time| (time, deadlines.poll_due(at(time))))
                .find(|(_, due)| !due.is_empty())?;
            deadlines.revoked(due[0]);
            Some((time / 100, due))
        };
        assert_eq!(first_due(3), Some((40, vec![1])));
        assert_eq!(first_due(2), Some((150, vec![2])));
    }

    #[test]
    fn a_lease_is_never_due_early_and_is_retried() {
        let mut deadlines = Deadlines::default();
        deadlines.granted(1, 2, at(0));
        assert!(deadlines.poll_due(at(2_000)).is_empty(), "the clock may run fast");
        assert_eq!(deadlines.poll_due(at(2_001)), [1]);
        assert_eq!(deadlines.renew(1, at(2_002)), Renewal::Expiring);
        assert!(deadlines.poll_due(at(3_000)).is_empty(), "in flight");
        assert_eq!(deadlines.poll_due(at(5_001)), [1], "again after 3 s");
        deadlines.revoked(1);
        assert_eq!(deadlines.renew(1, at(5_002)), Renewal::Unknown);
        assert_eq!(deadlines.next_timeout(), None);
    }

    #[test]
    fn a_renewal_starts_the_full_time_again() {
        let mut deadlines = Deadlines::default();
        deadlines.granted(1, 10, at(0));
        assert_eq!(deadlines.remaining_seconds(1, at(500)), Some(9));
        assert_eq!(deadlines.renew(1, at(9_000)), Renewal::Renewed(10));
        assert_eq!(deadlines.remaining_seconds(1, at(9_000)), Some(10));
        assert_eq!(deadlines.remaining_seconds(1, at(30_000)), Some(0));
        assert_eq!(deadlines.remaining_seconds(2, at(0)), None);
    }

    #[test]
    fn what_long_leases_have_left_is_noted_now_and_then() {
        let mut deadlines = Deadlines::default().with_checkpoints(at(0), CHECKPOINT_INTERVAL);
        deadlines.granted(1, 250, at(0));
        deadlines.granted(2, 310, at(0));
        deadlines.granted(3, 900, at(0));
        deadlines.renew(3, at(300_000));
        assert_eq!(deadlines.poll_checkpoints(at(299_999)), []);
        assert_eq!(deadlines.next_timeout(), Some(at(0) + time_of(250)));
        deadlines.revoked(1);
        assert_eq!(deadlines.next_timeout(), Some(at(300_000)));
        assert_eq!(deadlines.poll_checkpoints(at(300_000)), [LeaseCheckpoint { id: 2, remaining_ttl: 11 }]);
        assert_eq!(deadlines.poll_checkpoints(at(300_001)), []);
        assert_eq!(deadlines.poll_checkpoints(at(600_000)), [LeaseCheckpoint { id: 3, remaining_ttl: 601 }]);
    }

    #[test]
    fn many_leases_are_noted_bit_by_bit() {
        let mut deadlines = Deadlines::default().with_checkpoints(at(0), CHECKPOINT_INTERVAL);
        (1..=2_500).for_each(|id| deadlines.granted(id, 900, at(0)));
        let noted = [300, 301, 302].map(|second| deadlines.poll_checkpoints(at(second * 1_000)).len());
        assert_eq!((noted, deadlines.next_timeout()), ([1_000, 1_000, 500], Some(at(602_000))));
    }

    #[test]
    fn a_delay_moves_what_is_not_on_its_way_out() {
        let mut deadlines = Deadlines::default();
        deadlines.granted(1, 2, at(0));
        deadlines.granted(2, 3, at(0));
        assert_eq!(deadlines.poll_due(at(2_500)), [1]);
        deadlines.delay(Duration::from_secs(4));
        assert_eq!(deadlines.renew(1, at(2_600)), Renewal::Expiring);
        assert_eq!(deadlines.remaining_seconds(2, at(3_500)), Some(2), "one more TTL at most");
        assert_eq!(deadlines.renew(2, at(5_900)), Renewal::Renewed(3));
        assert!(deadlines.poll_due(at(5_000)).is_empty(), "in flight");
        assert_eq!(deadlines.poll_due(at(5_600)), [1], "again after 3 s");
        deadlines.revoked(1);
        assert_eq!(deadlines.next_timeout(), Some(at(5_900) + time_of(3)));
        deadlines.revoked(2);
        assert_eq!(deadlines.next_timeout(), None);
    }

    #[test]
    fn at_most_sixteen_revokes_are_in_flight() {
        let mut deadlines = Deadlines::default();
        for id in 1..=40 {
            deadlines.granted(id, 2, at(0));
        }
        let first = deadlines.poll_due(at(3_000));
        assert_eq!(first.len(), REVOKES_IN_FLIGHT_MAX);
        assert!(deadlines.poll_due(at(3_600)).is_empty());
        deadlines.revoked(first[0]);
        assert_eq!(deadlines.poll_due(at(4_200)).len(), 1);
    }

    #[test]
    fn promotion_extends_and_spreads() {
        let mut table = LeaseTable::default();
        for id in 1..=3_000 {
            table.grant(id, 2);
        }
        table.checkpoint(5, 1);
        let deadlines = Deadlines::promote(&table, at(0), Duration::from_secs(1));
        assert_eq!(deadlines.soonest_first().next(), Some(5));
        let mut per_second = BTreeMap::new();
        for (when, _) in &deadlines.by_time {
            assert!(*when >= at(2_000));
            *per_second.entry(when.0 / 1_000_000_000).or_insert(0) += 1;
        }
        assert!(per_second.values().all(|n| *n <= 751), "{per_second:?}");
    }
}
