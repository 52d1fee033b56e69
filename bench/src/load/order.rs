//! Whether a watcher gets each event once and in order.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use foldhash::fast::RandomState;
use serde_derive::{Deserialize, Serialize};

/// Versions of keys, by the keys' numbers.
pub type Versions = HashMap<u64, i64, RandomState>;

/// Missing events of one gap that are remembered, so that they are known when they come late.
const GAP_EVENTS_MAX: i64 = 1_000;

/// The keys as they were before the watchers began.
#[derive(Clone, Debug, Default)]
pub struct Baseline {
    /// The revision at which they were read.
    pub revision: i64,
    /// The version of each key, by its number.
    pub versions: Versions,
}

/// What was wrong with the events of some watchers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Faults {
    /// Events that never came.
    pub missing: u64,
    /// Events that came again.
    pub repeated: u64,
    /// Events that came after a later one.
    pub disordered: u64,
}

impl Faults {
    /// Adds those of other watchers.
    pub fn add(&mut self, other: Faults) {
        self.missing += other.missing;
        self.repeated += other.repeated;
        self.disordered += other.disordered;
    }
}

/// Checks the events of one watcher. Each put of a key has the next version, so a gap shows without knowing
/// the writers.
pub struct Order {
    baseline: Arc<Baseline>,
    revision: i64,
    versions: Versions,
    /// Key and version of missing events, because they may come late.
    gaps: HashSet<(u64, i64)>,
    /// What was wrong so far.
    pub faults: Faults,
}

impl Order {
    /// Checks a watcher that began right after `baseline`.
    pub fn new(baseline: Arc<Baseline>) -> Order {
        let revision = baseline.revision;
        Order {
            baseline,
            revision,
            versions: Versions::default(),
            gaps: HashSet::new(),
            faults: Faults::default(),
        }
    }

    /// The revision from which the watcher has to go on after a lost connection.
    pub fn next_revision(&self) -> i64 {
        self.revision + 1
    }

    fn version(&self, key: u64) -> i64 {
        let known = self.versions.get(&key).or_else(|| self.baseline.versions.get(&key));
        known.copied().unwrap_or(0)
    }

    /// Handles an event. The version of a deleted key is 0.
    pub fn event(&mut self, key: u64, version: i64, revision: i64) {
        let last = self.version(key);
        let (is_late, is_new) = (revision < self.revision, revision > self.revision);
        self.revision = self.revision.max(revision);
        if is_late && self.gaps.remove(&(key, version)) {
            self.faults.missing -= 1;
            self.faults.disordered += 1;
            return;
        }
        if version == 0 {
            if is_late {
                self.faults.disordered += 1;
            } else {
                self.versions.insert(key, 0);
            }
            return;
        }
        // The key is there again, so it was deleted.
        let was_deleted = version == 1 && last > 0 && is_new;
        self.faults.missing += u64::from(was_deleted);
        let last = if was_deleted { 0 } else { last };
        if version <= last {
            self.faults.repeated += 1;
            return;
        }
        if is_late {
            self.faults.disordered += 1;
        }
        let missing = version - last - 1;
        self.faults.missing += missing as u64;
        self.gaps.extend((last + 1..version).take(GAP_EVENTS_MAX as usize).map(|version| (key, version)));
        self.versions.insert(key, version);
    }

    /// Compares what was seen of a key with its version at the end.
    pub fn finish(&mut self, key: u64, version: i64) {
        self.faults.missing += (version - self.version(key)).max(0) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The faults of a watcher that gets these versions of one key, whose revisions are 10 more.
    fn faults(versions: &[i64]) -> Faults {
        let baseline = Baseline { revision: 12, versions: [(0, 2)].into_iter().collect() };
        let mut order = Order::new(Arc::new(baseline));
        versions.iter().for_each(|version| order.event(0, *version, version + 10));
        order.finish(0, 6);
        order.faults
    }

    #[test]
    fn each_fault_is_notified_from_the_others() {
        let (missing, repeated, disordered) = (0, 0, 0);
        let none = Faults { missing, repeated, disordered };
        assert_eq!(faults(&[3, 4, 5, 6]), none);
        assert_eq!(faults(&[4, 5, 6]), Faults { missing: 1, ..none });
        assert_eq!(faults(&[3, 4]), Faults { missing: 2, ..none });
        assert_eq!(faults(&[3, 4, 4, 5, 6]), Faults { repeated: 1, ..none });
        assert_eq!(faults(&[3, 4, 5, 6, 3]), Faults { repeated: 1, ..none });
        assert_eq!(faults(&[3, 5, 4, 6]), Faults { disordered: 1, ..none });
    }

    #[test]
    fn deletes_begin_anew() {
        let mut order = Order::new(Arc::default());
        for (version, revision) in [(1, 2), (2, 3), (0, 4), (1, 5), (2, 6), (1, 8)] {
            order.event(0, version, revision);
        }
        assert_eq!(order.faults, Faults { missing: 1, ..Faults::default() }, "the delete at revision 7");
    }
}
