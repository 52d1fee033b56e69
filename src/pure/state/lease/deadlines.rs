//! The deadlines of all leases on the leader's monotonic clock. Nothing here is replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::LeaseTable;
use super::pauses::KeepalivePauses;
use crate::api::requests::LeaseCheckpoint;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LeaseId;

/// The limit on leases plus keys in in-flight revokes, which take about a millisecond to apply. Other expired
/// leases wait, so that client writes are interleaved.
const REVOKE_UNITS_MAX: usize = 1_024;
/// This many revokes may be in flight however many keys they have, as in etcd.
const REVOKES_MIN: usize = 16;
/// The most deadlines checked per turn. The next turn continues with the rest.
const DEADLINES_PER_TURN_MAX: usize = 256;

/// How often to recheck a lease that is alive only because of pauses. An ongoing pause that outgrows the TTL
/// cancels that extension.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// A new leader spreads the deadlines if there are at least this many leases, as in etcd.
const SPREAD_FROM: usize = 1_000;
/// The number of deadlines per second after spreading, as in etcd.
const SPREAD_PER_SECOND: usize = 750;
/// A revoke that was not applied is proposed again after this time.
const REVOKE_RETRY: Duration = Duration::from_secs(3);
/// How often the leader records the remaining TTLs in the log, as in etcd.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// The most leases examined for a checkpoint per second, as in etcd.
const CHECKPOINTS_PER_SECOND_MAX: usize = 1_000;
/// The clock error that every TTL allows for, in parts per million, so that no lease expires early.
const CLOCK_ERROR_PPM: u64 = 500;

/// The result of a keepalive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalResult {
    /// The lease was renewed. The value is the granted TTL in seconds.
    Renewed(i64),
    /// The leader has no such lease.
    Unknown,
    /// The lease has expired, and its revoke is not applied yet. The response must wait for that.
    Expiring,
}

#[derive(Clone, Copy, Debug)]
struct LeaseDeadline {
    /// The expiry time, ignoring pauses.
    due: Monotonic,
    ttl: i64,
    /// The pause clock when the deadline was set.
    paused: u64,
    /// When the lease is checked next. This is its key in `by_time` or in `revoking`.
    look_at: Monotonic,
    /// The units of work of its revoke once that is proposed, and 0 before.
    revoke_units: usize,
}

impl LeaseDeadline {
    /// The expiry time, extended by the periods in which the leader could not receive keepalives. There is no extension
    /// once the revoke is proposed.
    fn expires_at(&self, pauses: &KeepalivePauses) -> Monotonic {
        if self.revoke_units > 0 {
            self.due
        } else {
            self.due + pauses.extension(self.paused, ttl_with_margin(self.ttl))
        }
    }
}

/// The deadlines of all leases, which the leader keeps.
///
/// Always true: each lease of `by_id` is either in `by_time` or in `revoking`, exactly once.
#[derive(Debug, Default)]
pub struct LeaseDeadlines {
    by_id: BTreeMap<LeaseId, LeaseDeadline>,
    by_time: BTreeSet<(Monotonic, LeaseId)>,
    /// The leases whose revoke is in flight, ordered by retry time.
    revoking: BTreeSet<(Monotonic, LeaseId)>,
    /// The sum of their units of work.
    revoke_units: usize,
    pauses: KeepalivePauses,
    /// When to record remaining TTLs next, and the lease id to resume from. `None` if they are not recorded.
    checkpoints: Option<(Monotonic, LeaseId)>,
    /// The interval at which remaining TTLs are recorded. Leases with a TTL up to this long are not recorded.
    checkpoint_interval: Duration,
}

impl LeaseDeadlines {
    /// The deadlines for a new leader. Every lease gets its full or recorded remaining TTL plus `extend`. The
    /// deadlines are spread as in etcd's `lessor.Promote`, so that a large number of clients has as much time to
    /// find the new leader as with etcd.
    pub fn promote(table: &LeaseTable, now: Monotonic, extend: Duration) -> LeaseDeadlines {
        let mut deadlines = LeaseDeadlines::default();
        for lease in table.iter() {
            let seconds = if lease.remaining_ttl > 0 { lease.remaining_ttl } else { lease.ttl };
            deadlines.set_deadline(lease.id, lease.ttl, now + ttl_with_margin(seconds) + extend);
        }
        deadlines.spread_deadlines(now);
        deadlines
    }

    /// Enables lease checkpoints: the remaining TTLs are written to the Raft log at the interval `every`, so that the
    /// next leader does not give the leases their full TTL again.
    #[must_use]
    pub fn with_checkpoints(self, now: Monotonic, every: Duration) -> LeaseDeadlines {
        LeaseDeadlines { checkpoints: Some((now + every, LeaseId::MIN)), checkpoint_interval: every, ..self }
    }

    /// The remaining TTLs to record in the log now, rounded up; empty if that is not due. One call examines at most
    /// `CHECKPOINTS_PER_SECOND_MAX` leases. It skips those that are expired, still at their full TTL, or whose TTL is
    /// no longer than the checkpoint interval.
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
            .filter(|(_, deadline)| deadline.expires_at(&self.pauses) > now && is_long(deadline.ttl));
        let noted = long.filter_map(|(id, deadline)| {
            let remaining_ttl = self.remaining_seconds(*id, now)? + 1;
            (remaining_ttl < deadline.ttl).then_some(LeaseCheckpoint { id: *id, remaining_ttl })
        });
        noted.collect()
    }

    /// Postpones deadlines, so that no second has more than about [`SPREAD_PER_SECOND`]. Does nothing with fewer
    /// than [`SPREAD_FROM`] leases.
    fn spread_deadlines(&mut self, now: Monotonic) {
        if self.by_id.len() < SPREAD_FROM {
            return;
        }
        let order: Vec<(Monotonic, LeaseId)> = self.by_time.iter().copied().collect();
        let (mut second, mut count) = (u64::MAX, 0);
        let mut earliest = now;
        for (at, id) in order {
            let at = at.max(earliest);
            if at.0 / 1_000_000_000 != second {
                second = at.0 / 1_000_000_000;
                count = 0;
            }
            count += 1;
            if count > SPREAD_PER_SECOND {
                earliest = Monotonic((second + 1) * 1_000_000_000);
            }
            let ttl = self.by_id[&id].ttl;
            self.set_deadline(id, ttl, at);
        }
    }

    fn set_deadline(&mut self, id: LeaseId, ttl: i64, at: Monotonic) {
        self.forget(id);
        self.by_id.insert(
            id,
            LeaseDeadline { due: at, ttl, paused: self.pauses.clock(), look_at: at, revoke_units: 0 },
        );
        self.by_time.insert((at, id));
    }

    fn forget(&mut self, id: LeaseId) {
        if let Some(deadline) = self.by_id.remove(&id) {
            let times = if deadline.revoke_units > 0 { &mut self.revoking } else { &mut self.by_time };
            times.remove(&(deadline.look_at, id));
            self.revoke_units -= deadline.revoke_units;
        }
    }

    /// Starts the TTL of a lease whose grant was applied.
    pub fn granted(&mut self, id: LeaseId, ttl: i64, now: Monotonic) {
        self.set_deadline(id, ttl, now + ttl_with_margin(ttl));
    }

    /// Forgets a lease whose revoke was applied.
    pub fn revoked(&mut self, id: LeaseId) {
        self.forget(id);
    }

    /// Renews a lease to its full TTL from `now` on, unless it is unknown or has expired.
    pub fn renew(&mut self, id: LeaseId, now: Monotonic) -> RenewalResult {
        match self.by_id.get(&id).copied() {
            None => RenewalResult::Unknown,
            Some(deadline) if deadline.expires_at(&self.pauses) <= now || deadline.revoke_units > 0 => {
                RenewalResult::Expiring
            }
            Some(deadline) => {
                self.set_deadline(id, deadline.ttl, now + ttl_with_margin(deadline.ttl));
                RenewalResult::Renewed(deadline.ttl)
            }
        }
    }

    /// Records that keepalives could not be received for `time`. `is_continued` is true if this continues the
    /// previous pause. All leases whose revoke is not proposed yet are extended by that time, but by at most one
    /// TTL between two renewals, and not at all if a pause was longer than their TTL.
    pub fn pause(&mut self, time: Duration, is_continued: bool) {
        self.pauses.add(time, is_continued);
    }

    /// The remaining TTL in whole seconds, rounded down as in etcd; `None` if the lease is unknown.
    pub fn remaining_seconds(&self, id: LeaseId, now: Monotonic) -> Option<i64> {
        let deadline = self.by_id.get(&id)?;
        let without_margin = without_margin(deadline.expires_at(&self.pauses).since(now));
        Some(i64::try_from(without_margin.as_secs()).expect("at most 9e9 seconds"))
    }

    /// The ids of all leases, in the order in which they expire.
    pub fn soonest_first(&self) -> impl Iterator<Item = LeaseId> {
        self.revoking.iter().chain(&self.by_time).map(|(_, id)| *id)
    }

    /// True if the revokes in flight are few enough, or small enough, to propose another one.
    fn may_revoke_more(&self) -> bool {
        self.revoking.len() < REVOKES_MIN || self.revoke_units < REVOKE_UNITS_MAX
    }

    /// The expired leases whose revoke must be proposed now, within the limit on in-flight revokes. `keys_of` counts
    /// the keys of a lease. A lease is returned again if its revoke was not applied within 3 s. This is cheap enough
    /// for every iteration of the event loop.
    pub fn poll_due(&mut self, now: Monotonic, keys_of: impl Fn(LeaseId) -> usize) -> Vec<LeaseId> {
        let mut due = Vec::new();
        for _ in 0..DEADLINES_PER_TURN_MAX {
            let Some((at, id)) = self.next_check().filter(|(at, _)| *at <= now) else { break };
            let deadline = self.by_id.get_mut(&id).expect("all hold the same leases");
            // A lease that was in `revoking` is a retry, whose work is already counted.
            if !self.revoking.remove(&(at, id)) {
                self.by_time.remove(&(at, id));
                let end = deadline.expires_at(&self.pauses);
                if end > now {
                    deadline.look_at = end.min(now + LOOK_AGAIN);
                    self.by_time.insert((deadline.look_at, id));
                    continue;
                }
                deadline.revoke_units = 1 + keys_of(id);
                self.revoke_units += deadline.revoke_units;
            }
            deadline.look_at = now + REVOKE_RETRY;
            self.revoking.insert((deadline.look_at, id));
            due.push(id);
        }
        due
    }

    /// The time and id of the next lease that [`LeaseDeadlines::poll_due`] must check. At the limit on in-flight
    /// revokes, only their retries are considered.
    fn next_check(&self) -> Option<(Monotonic, LeaseId)> {
        let expiring = if self.may_revoke_more() { self.by_time.first() } else { None };
        expiring.into_iter().chain(self.revoking.first()).min().copied()
    }

    /// When [`LeaseDeadlines::poll_due`] or [`LeaseDeadlines::poll_checkpoints`] has to be called next, unless
    /// something else happens before.
    pub fn next_timeout(&self) -> Option<Monotonic> {
        let (due, _) = self.next_check()?;
        Some(self.checkpoints.map_or(due, |(at, _)| due.min(at)))
    }
}

/// A TTL in seconds as a duration, lengthened by [`CLOCK_ERROR_PPM`] in case this member's clock runs fast.
fn ttl_with_margin(seconds: i64) -> Duration {
    let seconds = u64::try_from(seconds).expect("TTLs are raised to the minimum");
    Duration::from_secs(seconds) + Duration::from_micros(seconds.saturating_mul(CLOCK_ERROR_PPM))
}

/// The inverse of [`ttl_with_margin`]: removes the allowance for the clock error.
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
    fn pauses_add_one_ttl_at_most_and_only_those_since_the_last_renewal() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.pause(Duration::from_secs(1), false);
        deadlines.granted(1, 2, at(0));
        deadlines.granted(2, 10, at(0));
        let mut first_due = |pauses| {
            (0..pauses).for_each(|_| deadlines.pause(Duration::from_secs(1), false));
            let (time, due) = (0..30_000)
                .map(|time| (time, deadlines.poll_due(at(time), |_| 0)))
                .find(|(_, due)| !due.is_empty())?;
            deadlines.revoked(due[0]);
            Some((time / 100, due))
        };
        assert_eq!(first_due(3), Some((40, vec![1])));
        assert_eq!(first_due(2), Some((150, vec![2])));
    }

    #[test]
    fn a_pause_that_outgrows_the_ttl_takes_its_time_back() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.granted(1, 8, at(0));
        let mut pause_until = |second: u64| {
            deadlines.pause(Duration::from_secs(1), true);
            !deadlines.poll_due(at(second * 1_000), |_| 0).is_empty()
        };
        // The pause begins three seconds after the grant.
        assert_eq!((4..20).find(|second| pause_until(*second)), Some(12));
    }

    #[test]
    fn a_lease_is_never_due_early_and_is_retried() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.granted(1, 2, at(0));
        assert!(deadlines.poll_due(at(2_000), |_| 0).is_empty(), "the clock may run fast");
        assert_eq!(deadlines.poll_due(at(2_001), |_| 0), [1]);
        assert_eq!(deadlines.renew(1, at(2_002)), RenewalResult::Expiring);
        assert!(deadlines.poll_due(at(3_000), |_| 0).is_empty(), "in flight");
        assert_eq!(deadlines.poll_due(at(5_001), |_| 0), [1], "again after 3 s");
        deadlines.revoked(1);
        assert_eq!(deadlines.renew(1, at(5_002)), RenewalResult::Unknown);
        assert_eq!(deadlines.next_timeout(), None);
    }

    #[test]
    fn a_renewal_starts_the_full_time_again() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.granted(1, 10, at(0));
        assert_eq!(deadlines.remaining_seconds(1, at(500)), Some(9));
        assert_eq!(deadlines.renew(1, at(9_000)), RenewalResult::Renewed(10));
        assert_eq!(deadlines.remaining_seconds(1, at(9_000)), Some(10));
        assert_eq!(deadlines.remaining_seconds(1, at(30_000)), Some(0));
        assert_eq!(deadlines.remaining_seconds(2, at(0)), None);
    }

    #[test]
    fn what_long_leases_have_left_is_noted_now_and_then() {
        let mut deadlines = LeaseDeadlines::default().with_checkpoints(at(0), CHECKPOINT_INTERVAL);
        deadlines.granted(1, 250, at(0));
        deadlines.granted(2, 310, at(0));
        deadlines.granted(3, 900, at(0));
        deadlines.renew(3, at(300_000));
        assert_eq!(deadlines.poll_checkpoints(at(299_999)), []);
        assert_eq!(deadlines.next_timeout(), Some(at(0) + ttl_with_margin(250)));
        deadlines.revoked(1);
        assert_eq!(deadlines.next_timeout(), Some(at(300_000)));
        assert_eq!(deadlines.poll_checkpoints(at(300_000)), [LeaseCheckpoint { id: 2, remaining_ttl: 11 }]);
        assert_eq!(deadlines.poll_checkpoints(at(300_001)), []);
        assert_eq!(deadlines.poll_checkpoints(at(600_000)), [LeaseCheckpoint { id: 3, remaining_ttl: 601 }]);
    }

    #[test]
    fn many_leases_are_noted_bit_by_bit() {
        let mut deadlines = LeaseDeadlines::default().with_checkpoints(at(0), CHECKPOINT_INTERVAL);
        (1..=2_500).for_each(|id| deadlines.granted(id, 900, at(0)));
        let noted = [300, 301, 302].map(|second| deadlines.poll_checkpoints(at(second * 1_000)).len());
        assert_eq!((noted, deadlines.next_timeout()), ([1_000, 1_000, 500], Some(at(602_000))));
    }

    #[test]
    fn a_pause_moves_what_is_not_on_its_way_out() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.granted(1, 2, at(0));
        deadlines.granted(2, 3, at(0));
        assert_eq!(deadlines.poll_due(at(2_500), |_| 0), [1]);
        (0..2).for_each(|_| deadlines.pause(Duration::from_secs(2), false));
        assert_eq!(deadlines.renew(1, at(2_600)), RenewalResult::Expiring);
        assert_eq!(deadlines.remaining_seconds(2, at(3_500)), Some(2), "one more TTL at most");
        assert_eq!(deadlines.renew(2, at(5_900)), RenewalResult::Renewed(3));
        assert!(deadlines.poll_due(at(5_000), |_| 0).is_empty(), "in flight");
        assert_eq!(deadlines.poll_due(at(5_600), |_| 0), [1], "again after 3 s");
        deadlines.revoked(1);
        assert_eq!(deadlines.next_timeout(), Some(at(5_900) + ttl_with_margin(3)));
        deadlines.revoked(2);
        assert_eq!(deadlines.next_timeout(), None);
    }

    #[test]
    fn revokes_are_bounded_by_their_work_and_not_by_a_rate() {
        for (keys, at_once) in [(0, REVOKE_UNITS_MAX), (7, REVOKE_UNITS_MAX / 8), (5_000, REVOKES_MIN)] {
            let mut deadlines = LeaseDeadlines::default();
            (1..=3 * at_once).for_each(|id| deadlines.granted(id as LeaseId, 2, at(0)));
            for _ in 0..3 {
                assert_eq!(deadlines.next_timeout(), Some(at(0) + ttl_with_margin(2)));
                let turns = 0..at_once.div_ceil(DEADLINES_PER_TURN_MAX);
                let due: Vec<LeaseId> = turns.flat_map(|_| deadlines.poll_due(at(3_000), |_| keys)).collect();
                assert_eq!(due.len(), at_once);
                assert_eq!(deadlines.poll_due(at(3_000), |_| keys), [0; 0]);
                assert_eq!(deadlines.next_timeout(), Some(at(3_000) + REVOKE_RETRY));
                due.into_iter().for_each(|id| deadlines.revoked(id));
            }
            assert_eq!(deadlines.next_timeout(), None);
        }
    }

    #[test]
    fn promotion_extends_and_spreads() {
        let mut table = LeaseTable::default();
        for id in 1..=3_000 {
            table.grant(id, 2);
        }
        table.checkpoint(5, 1);
        let deadlines = LeaseDeadlines::promote(&table, at(0), Duration::from_secs(1));
        assert_eq!(deadlines.soonest_first().next(), Some(5));
        let mut per_second = BTreeMap::new();
        for (when, _) in &deadlines.by_time {
            assert!(*when >= at(2_000));
            *per_second.entry(when.0 / 1_000_000_000).or_insert(0) += 1;
        }
        assert!(per_second.values().all(|n| *n <= 751), "{per_second:?}");
    }
}
