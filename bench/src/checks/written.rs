//! Checks that acknowledged writes are still present at the end.

use super::{ConsistencyVerdict, ObservationLog};
use crate::load::stamp::ValueGenerator;
use crate::load::{Nanos, order::KeyVersions};

/// The acknowledged puts of a key.
#[derive(Clone, Copy, Debug, Default)]
pub struct AcknowledgedPuts {
    /// The number of puts.
    pub count: u64,
    /// The revision of the last one.
    pub revision: i64,
    /// When the last one was due, which determines its value.
    pub stamp: Nanos,
}

impl AcknowledgedPuts {
    /// Adds other puts of the same key.
    pub fn add(&mut self, other: AcknowledgedPuts) {
        self.count += other.count;
        if other.revision > self.revision {
            self.revision = other.revision;
            self.stamp = other.stamp;
        }
    }
}

/// A key as read back at the end.
#[derive(Clone, Copy, Debug)]
pub struct FinalKeyState<'a> {
    /// The number of the key.
    pub key: u64,
    /// The revision of its last put.
    pub revision: i64,
    /// The number of its puts since it was created.
    pub version: i64,
    /// The value.
    pub value: &'a [u8],
}

impl ObservationLog {
    /// Checks a key's final state against its acknowledged puts, adds lost or altered writes to `verdict`, and removes
    /// the key from the log. `before` holds the versions from before the run.
    pub fn verify_final_key(
        &mut self,
        found: FinalKeyState<'_>,
        before: &KeyVersions,
        values: &ValueGenerator,
        verdict: &mut ConsistencyVerdict,
    ) {
        let Some(written) = self.written.remove(&found.key) else { return };
        verdict.writes += written.count;
        let name = || format!("{}{:08}", self.prefix, found.key);
        // Every put increments the version, so a lost put is detected even after later ones.
        let expected = before.get(&found.key).copied().unwrap_or(0) + written.count as i64;
        let missing = (expected - found.version).max(0) as u64;
        if missing > 0 || found.revision < written.revision {
            verdict.lost += missing.min(written.count).max(1);
            verdict.add_example(|| {
                format!(
                    "{} has version {} and revision {}, but the acknowledged puts imply {expected} and {}",
                    name(),
                    found.version,
                    found.revision,
                    written.revision
                )
            });
        } else if found.revision == written.revision {
            let mut expected = Vec::new();
            values.write(written.stamp, self.value_bytes, &mut expected);
            if expected != found.value {
                verdict.altered += 1;
                verdict.add_example(|| {
                    format!("{} has a different value from the one that was written", name())
                });
            }
        }
    }

    /// Counts all writes still in the log as lost. Call it after `verify_final_key` has removed every key that exists.
    pub fn count_missing_keys(&mut self, verdict: &mut ConsistencyVerdict) {
        for (key, written) in self.written.drain() {
            verdict.writes += written.count;
            verdict.lost += written.count;
            verdict.add_example(|| format!("{}{key:08} was written but is missing", self.prefix));
        }
    }
}
