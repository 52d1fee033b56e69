//! Decides when a base is taken, and when it may be stored.
//!
//! A snapshot comes over a connection of its own, and the cluster may have been restored just before. So it
//! waits until the watch has delivered its revisions, and until a new watch has then shown that the cluster
//! still has these.

use std::time::Duration;

use super::messages::{Base, Config};
use super::retry::Retry;
use crate::changes::Users;
use crate::names::ChainId;
use etchd_stdx::time::Monotonic;

/// The shortest time between two bases of a chain, unless their interval is shorter.
const GAP: Duration = Duration::from_secs(300);
/// So many changes to the users get a base at once. The allowance returns at the rate of one per gap, because
/// some clusters create users constantly.
const USER_BURST: u32 = 3;
/// A base is due when the changes since the last one have so many times its size, and at least so many bytes.
const GROWTH: (u64, u64) = (4, 256 << 20);

/// The steps of one base. The numbers are those of watches.
#[derive(Clone, Copy)]
pub(super) enum Step {
    None,
    Taking(u64),
    /// It waits for its revisions from this watch.
    Taken(u64, Base),
    /// It waits for a new watch to pass its check.
    Checking(Base),
    /// It waits for the place.
    Ready(Base),
    Storing(Base),
}

/// The bases of a run.
pub(super) struct Bases {
    pub step: Step,
    /// The last base that was stored, and when that was.
    pub last: Option<(Base, Monotonic)>,
    /// Bytes of changes since the last one was taken.
    pub changed_bytes: u64,
    /// The time at which the whole [`USER_BURST`] is available again.
    burst_full_at: Monotonic,
    /// When the first attempt failed after the last base was stored.
    pub failing_since: Option<Monotonic>,
    /// True from a pause of the watch until it has caught up. The next pause would waste a base, and so delay
    /// the one after it.
    pub awaits_watch: bool,
    pub storing: Retry,
    /// Every snapshot costs the cluster something, so each one delays the next, until all has been calm for a
    /// while.
    taking: Retry,
    taken_at: Monotonic,
}

impl Bases {
    pub(crate) fn new() -> Bases {
        let (storing, taking) = (Retry::default(), Retry::default());
        Bases {
            step: Step::None,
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

    /// The shortest time between two bases.
    pub(crate) fn gap(config: &Config) -> Duration {
        GAP.min(config.base_interval)
    }

    /// The last base that was stored, if it is of this chain.
    pub(crate) fn of(&self, chain: ChainId) -> Option<(Base, Monotonic)> {
        self.last.filter(|(base, _)| base.object.chain == chain)
    }

    /// Goes back to a step after an attempt has failed.
    pub(crate) fn fail(&mut self, step: Step, now: Monotonic) {
        self.step = step;
        self.failing_since.get_or_insert(now);
    }

    /// True if bases have failed for so long that the alert has to fire. The users get old meanwhile, and
    /// nothing expires.
    pub(crate) fn is_overdue(&self, config: &Config, now: Monotonic) -> bool {
        self.failing_since.is_some_and(|since| now.since(since) > Bases::gap(config))
    }

    /// True if the chain has a base, but none with these users. Only a snapshot has the password hashes.
    pub(crate) fn lacks_users(&self, chain: ChainId, users: Option<Users>) -> bool {
        self.of(chain).is_some_and(|(base, _)| users > base.users)
    }

    /// Lifts the rate limits for the next base.
    pub(crate) fn hurry(&mut self) {
        self.burst_full_at = Monotonic(0);
        self.taking = Retry::default();
    }

    /// Begins a base if one is due, and returns whether it has. `users` are the newest that were seen.
    pub(crate) fn begin(
        &mut self,
        config: &Config,
        chain: ChainId,
        users: Option<Users>,
        watch: u64,
        now: Monotonic,
    ) -> bool {
        let gap = Bases::gap(config);
        let is_for_users =
            self.lacks_users(chain, users) && self.burst_full_at <= now + (USER_BURST - 1) * gap;
        let is_due = is_for_users
            || self.of(chain).is_none_or(|(base, at)| {
                let has_grown = self.changed_bytes >= base.bytes.saturating_mul(GROWTH.0).max(GROWTH.1);
                now.since(at) >= if has_grown { gap } else { config.base_interval }
            });
        if !(is_due || self.failing_since.is_some())
            || !matches!(self.step, Step::None)
            || self.awaits_watch
            || !self.taking.is_due(now)
        {
            return false;
        }
        if now.since(self.taken_at) > 2 * gap {
            self.taking = Retry::default();
        }
        self.taking.delay(now, gap);
        self.step = Step::Taking(watch);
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

    /// The seconds at which bases begin, if the users of each second are given.
    fn begins(seconds: u64, users_at: impl Fn(u64) -> Users) -> Vec<u64> {
        let (object, mut bases) = (catalogue("b1:1-1@1").objects()[0], Bases::new());
        let config = Config { base_interval: 100 * GAP, ..Config::default() };
        let begins = |second: &u64| {
            let (now, users) = (Monotonic(0) + Duration::from_secs(*second), Some(users_at(*second)));
            let has_begun = bases.begin(&config, object.chain, users, 1, now);
            if has_begun {
                (bases.step, bases.last) =
                    (Step::None, Some((Base { object, bytes: 1, users, oldest: 1 }, now)));
            }
            has_begun
        };
        (0..seconds).step_by(10).filter(begins).collect()
    }

    #[test]
    fn a_base_follows_a_change_of_the_users_at_once_but_not_every_change() {
        assert_eq!(begins(1_000, |_| Users { revision: 4, enabled: false }), [0]);
        assert_eq!(begins(1_000, |second| Users { revision: 4, enabled: second >= 20 }), [0, 20]);
        let constantly = |second| Users { revision: second, enabled: true };
        assert_eq!(begins(1_000, constantly), [0, 10, 20, 30, 310, 610, 910]);
    }
}
