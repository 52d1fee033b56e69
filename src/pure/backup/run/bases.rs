//! Decides when a base is taken, and when it may be stored.
//!
//! A snapshot comes over a connection of its own, and the cluster may have been restored just before. So it
//! waits until the watch has delivered its revisions, and until a new watch has then shown that the cluster
//! still has these.

use std::time::Duration;

use super::messages::{Base, Config, Users};
use super::retry::Retry;
use crate::names::ChainId;
use etchd_stdx::time::Monotonic;

/// The shortest time between two bases of a chain, unless their interval is shorter.
const GAP: Duration = Duration::from_secs(300);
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
    /// The state of the users that a probe has shown since the last one was begun.
    pub users: Option<Users>,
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
            users: None,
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

    /// Begins a base if one is due, and returns whether it has.
    pub(crate) fn begin(&mut self, config: &Config, chain: ChainId, watch: u64, now: Monotonic) -> bool {
        let gap = Bases::gap(config);
        let is_due = self.of(chain).is_none_or(|(base, at)| {
            let has_grown = self.changed_bytes >= base.bytes.saturating_mul(GROWTH.0).max(GROWTH.1);
            // Only a snapshot has the hashes of passwords.
            let has_other_users = self.users.is_some_and(|users| Some(users) != base.users);
            now.since(at) >= if has_grown || has_other_users { gap } else { config.base_interval }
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
        self.users = None;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::tests::catalogue;

    #[test]
    fn a_base_follows_each_change_of_the_users() {
        let (object, before) = (catalogue("b1:1-1@1").objects()[0], Users { enabled: false, revision: 4 });
        let config = Config { base_interval: 2 * GAP, ..Config::default() };
        for (enabled, revision, is_due) in [(false, 4, false), (true, 4, true), (false, 5, true)] {
            let last = Some((Base { object, bytes: 1, users: Some(before), oldest: 1 }, Monotonic(0)));
            let mut bases = Bases { last, users: Some(Users { enabled, revision }), ..Bases::new() };
            assert_eq!(
                bases.begin(&config, object.chain, 1, Monotonic(0) + GAP),
                is_due,
                "{enabled} {revision}"
            );
        }
    }
}
