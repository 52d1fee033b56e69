//! Checks that a watcher receives each event exactly once and in order.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use foldhash::fast::RandomState;
use serde_derive::{Deserialize, Serialize};

/// Versions of keys, by the keys' numbers.
pub type KeyVersions = HashMap<u64, i64, RandomState>;

/// How many missing events per gap are remembered, in order to recognize late arrivals.
const GAP_EVENTS_MAX: i64 = 1_000;

/// The keys as they were before the watchers began.
#[derive(Clone, Debug, Default)]
pub struct WatchBaseline {
    /// The revision at which they were read.
    pub revision: i64,
    /// The version of each key, by its number.
    pub versions: KeyVersions,
}

/// Counts of watch guarantee violations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchViolations {
    /// Events that never arrived.
    pub missing: u64,
    /// Duplicate events.
    pub repeated: u64,
    /// Events that arrived after a later one.
    pub disordered: u64,
}

impl WatchViolations {
    /// Adds the counts of other watchers.
    pub fn add(&mut self, other: WatchViolations) {
        self.missing += other.missing;
        self.repeated += other.repeated;
        self.disordered += other.disordered;
    }
}

/// Checks the events of one watcher. Each put increments its key's version, so gaps can be detected without
/// knowing the writers.
pub struct EventOrderChecker {
    baseline: Arc<WatchBaseline>,
    revision: i64,
    versions: KeyVersions,
    /// The key and version of each missing event, which may still arrive late.
    gaps: HashSet<(u64, i64)>,
    /// The violations so far.
    pub faults: WatchViolations,
}

impl EventOrderChecker {
    /// Checks a watcher that began right after `baseline`.
    pub fn new(baseline: Arc<WatchBaseline>) -> EventOrderChecker {
        let revision = baseline.revision;
        EventOrderChecker {
            baseline,
            revision,
            versions: KeyVersions::default(),
            gaps: HashSet::new(),
            faults: WatchViolations::default(),
        }
    }

    /// The revision at which the watcher must resume after a lost connection.
    pub fn next_revision(&self) -> i64 {
        self.revision + 1
    }

    /// The last version seen of a key, or else its baseline version; 0 if it does not exist.
    fn version(&self, key: u64) -> i64 {
        let known = self.versions.get(&key).or_else(|| self.baseline.versions.get(&key));
        known.copied().unwrap_or(0)
    }

    /// Records a watch event, and counts any gap, duplicate or reordering that it reveals. `version` is 0 for a
    /// delete.
    pub fn check_event(&mut self, key: u64, version: i64, revision: i64) {
        let last = self.version(key);
        let (is_late, is_new) = (revision < self.revision, revision > self.revision);
        self.revision = self.revision.max(revision);
        // An event that was counted as missing has arrived after all.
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
        // The key was recreated, so its delete event is missing.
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

    /// Counts the events between the last version seen of a key and its final `version` as missing.
    pub fn check_final_version(&mut self, key: u64, version: i64) {
        self.faults.missing += (version - self.version(key)).max(0) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The faults of a watcher that receives these versions of one key, each at revision `version + 10`.
    fn faults(versions: &[i64]) -> WatchViolations {
        let baseline = WatchBaseline { revision: 12, versions: [(0, 2)].into_iter().collect() };
        let mut order = EventOrderChecker::new(Arc::new(baseline));
        versions.iter().for_each(|version| order.check_event(0, *version, version + 10));
        order.check_final_version(0, 6);
        order.faults
    }

    #[test]
    fn each_fault_is_distinguished_from_the_others() {
        let (missing, repeated, disordered) = (0, 0, 0);
        let none = WatchViolations { missing, repeated, disordered };
        assert_eq!(faults(&[3, 4, 5, 6]), none);
        assert_eq!(faults(&[4, 5, 6]), WatchViolations { missing: 1, ..none });
        assert_eq!(faults(&[3, 4]), WatchViolations { missing: 2, ..none });
        assert_eq!(faults(&[3, 4, 4, 5, 6]), WatchViolations { repeated: 1, ..none });
        assert_eq!(faults(&[3, 4, 5, 6, 3]), WatchViolations { repeated: 1, ..none });
        assert_eq!(faults(&[3, 5, 4, 6]), WatchViolations { disordered: 1, ..none });
    }

    #[test]
    fn deletes_begin_anew() {
        let mut order = EventOrderChecker::new(Arc::default());
        for (version, revision) in [(1, 2), (2, 3), (0, 4), (1, 5), (2, 6), (1, 8)] {
            order.check_event(0, version, revision);
        }
        assert_eq!(
            order.faults,
            WatchViolations { missing: 1, ..WatchViolations::default() },
            "the delete at revision 7"
        );
    }
}
