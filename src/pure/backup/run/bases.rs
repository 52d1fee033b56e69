//! Decides when a base is taken, and when it may be stored.
//!
//! A snapshot uses its own connection, and the cluster may have been restored just before. So its upload is
//! deferred until the watch has delivered its revisions, and a new watch has then shown that the cluster still has
//! them.

use std::time::Duration;

use super::messages::{BaseSnapshot, RunConfig};
use super::retry::RetryBackoff;
use crate::changes::AuthVersion;
use crate::names::ChainId;
use etchd_stdx::time::Monotonic;

/// The minimum time between two bases of a chain, unless the base interval is shorter.
const GAP: Duration = Duration::from_secs(300);
/// This many changes to the users each trigger a base immediately. The allowance refills at one per gap, because
/// some clusters create users constantly.
const USER_BURST: u32 = 3;
/// A base is due when the changes since the last one reach both this multiple of its size and this many bytes.
const GROWTH: (u64, u64) = (4, 256 << 20);

/// The stages of one base. The `u64`s are watch numbers.
#[derive(Clone, Copy)]
pub(super) enum BaseStep {
    None,
    Taking(u64),
    /// Waiting for this watch to deliver its revisions.
    Taken(u64, BaseSnapshot),
    /// Waiting for a new watch to pass its check.
    Checking(BaseSnapshot),
    /// Waiting to be uploaded.
    Ready(BaseSnapshot),
    Storing(BaseSnapshot),
}

/// The bases of a run.
pub(super) struct BaseSnapshots {
    pub step: BaseStep,
    /// The last base that was stored, and when that was.
    pub last: Option<(BaseSnapshot, Monotonic)>,
    /// Bytes of changes since the last one was taken.
    pub changed_bytes: u64,
    /// The time at which the whole [`USER_BURST`] is available again.
    burst_full_at: Monotonic,
    /// When the first attempt failed after the last base was stored.
    pub failing_since: Option<Monotonic>,
    /// True from when the watch is paused until it has caught up. Another pause would waste a base, and so delay
    /// the next one.
    pub awaits_watch: bool,
    pub storing: RetryBackoff,
    /// Snapshots load the cluster, so each one extends the backoff for the next. A quiet period resets it.
    taking: RetryBackoff,
    taken_at: Monotonic,
}

impl BaseSnapshots {
    pub(crate) fn new() -> BaseSnapshots {
        let (storing, taking) = (RetryBackoff::default(), RetryBackoff::default());
        BaseSnapshots {
            step: BaseStep::None,
            last: None,
            changed_bytes: 0,
            burst_full_at: Monotonic(0),
            failing_since: None,
            awaits_watch: false,
            storing,
            taking,
            taken_at: Monotonic(0),
        }
    }

    /// The minimum time between two base snapshots.
    pub(crate) fn min_interval(config: &RunConfig) -> Duration {
        GAP.min(config.base_interval)
    }

    /// The last stored base snapshot and when it was stored, if it belongs to `chain`.
    pub(crate) fn last_of_chain(&self, chain: ChainId) -> Option<(BaseSnapshot, Monotonic)> {
        self.last.filter(|(base, _)| base.object.chain == chain)
    }

    /// Records a failed attempt to take or upload a base snapshot, and goes back to `step`.
    pub(crate) fn fail(&mut self, step: BaseStep, now: Monotonic) {
        self.step = step;
        self.failing_since.get_or_insert(now);
    }

    /// True if base snapshots have been failing for longer than `min_interval`, which should fire the alert: meanwhile
    /// the backed-up users go stale, and nothing expires.
    pub(crate) fn is_overdue(&self, config: &RunConfig, now: Monotonic) -> bool {
        self.failing_since.is_some_and(|since| now.since(since) > BaseSnapshots::min_interval(config))
    }

    /// True if `users` is a newer version of the users and roles than the chain's last base snapshot has. False if the
    /// chain has no base. Only a snapshot has the password hashes.
    pub(crate) fn lacks_users(&self, chain: ChainId, users: Option<AuthVersion>) -> bool {
        self.last_of_chain(chain).is_some_and(|(base, _)| users > base.users)
    }

    /// Lifts the rate limits for the next base.
    pub(crate) fn reset_rate_limits(&mut self) {
        self.burst_full_at = Monotonic(0);
        self.taking = RetryBackoff::default();
    }

    /// Starts a base snapshot if one is due, and returns whether it did. One is due if the chain has none, after the
    /// base interval, after enough growth, after a change to the users, and after a failure. `users` is the newest auth
    /// version seen, and `watch` the current watch's number.
    pub(crate) fn begin_if_due(
        &mut self,
        config: &RunConfig,
        chain: ChainId,
        users: Option<AuthVersion>,
        watch: u64,
        now: Monotonic,
    ) -> bool {
        let gap = BaseSnapshots::min_interval(config);
        let is_for_users =
            self.lacks_users(chain, users) && self.burst_full_at <= now + (USER_BURST - 1) * gap;
        let is_due = is_for_users
            || self.last_of_chain(chain).is_none_or(|(base, at)| {
                let has_grown = self.changed_bytes >= base.bytes.saturating_mul(GROWTH.0).max(GROWTH.1);
                now.since(at) >= if has_grown { gap } else { config.base_interval }
            });
        if !(is_due || self.failing_since.is_some())
            || !matches!(self.step, BaseStep::None)
            || self.awaits_watch
            || !self.taking.is_due(now)
        {
            return false;
        }
        if now.since(self.taken_at) > 2 * gap {
            self.taking = RetryBackoff::default();
        }
        self.taking.delay(now, gap);
        self.step = BaseStep::Taking(watch);
        self.taken_at = now;
        self.changed_bytes = 0;
        if is_for_users {
            self.burst_full_at = self.burst_full_at.max(now) + gap;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::tests::catalogue;

    /// Simulates `seconds` seconds, and returns those at which a base snapshot starts. `users_at` gives the auth
    /// version at each second.
    fn base_start_seconds(seconds: u64, users_at: impl Fn(u64) -> AuthVersion) -> Vec<u64> {
        let (object, mut bases) = (catalogue("b1:1-1@1").objects()[0], BaseSnapshots::new());
        let config = RunConfig { base_interval: 100 * GAP, ..RunConfig::default() };
        let begins = |second: &u64| {
            let (now, users) = (Monotonic(0) + Duration::from_secs(*second), Some(users_at(*second)));
            let has_begun = bases.begin_if_due(&config, object.chain, users, 1, now);
            if has_begun {
                (bases.step, bases.last) =
                    (BaseStep::None, Some((BaseSnapshot { object, bytes: 1, users, oldest: 1 }, now)));
            }
            has_begun
        };
        (0..seconds).step_by(10).filter(begins).collect()
    }

    #[test]
    fn a_base_follows_a_change_of_the_users_at_once_but_not_every_change() {
        assert_eq!(base_start_seconds(1_000, |_| AuthVersion { revision: 4, enabled: false }), [0]);
        assert_eq!(
            base_start_seconds(1_000, |second| AuthVersion { revision: 4, enabled: second >= 20 }),
            [0, 20]
        );
        let constantly = |second| AuthVersion { revision: second, enabled: true };
        assert_eq!(base_start_seconds(1_000, constantly), [0, 10, 20, 30, 310, 610, 910]);
    }
}
