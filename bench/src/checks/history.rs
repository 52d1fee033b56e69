//! Checks that the reads and writes of each key are linearizable.
//!
//! Revisions already give the order in which writes took effect, so no search is needed: the history is
//! linearizable if no operation contradicts one that finished before it started.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::ConsistencyVerdict;
use crate::load::Nanos;
use crate::load::kinds::CallTimes;

/// A read or a write of one key.
#[derive(Clone, Copy, Debug)]
pub struct KeyObservation {
    key: u64,
    began: Nanos,
    ended: Nanos,
    /// The revision of the put that was written or observed.
    revision: i64,
    /// When that put was due.
    stamp: Nanos,
    is_write: bool,
}

impl KeyObservation {
    /// A read or write of key number `key`. The put that was written or observed is identified by its `revision` and by
    /// `stamp`, its scheduled send time.
    pub fn new(key: u64, times: CallTimes, revision: i64, stamp: Nanos, is_write: bool) -> KeyObservation {
        KeyObservation { key, began: times.began, ended: times.ended, revision, stamp, is_write }
    }
}

/// Checks that the operations on each key under `prefix` are linearizable. Sorts `seen`, and adds any violations to
/// `verdict`.
pub fn evaluate(prefix: &str, seen: &mut [KeyObservation], verdict: &mut ConsistencyVerdict) {
    seen.sort_by_key(|one| (one.key, one.began));
    verdict.operations += seen.len() as u64;
    for of_key in seen.chunk_by(|one, next| one.key == next.key) {
        check_key(prefix, of_key, verdict);
    }
}

/// Adds to `verdict` each operation on one key that is stale, or that saw a second value for a revision. `seen` must
/// be sorted by start time.
fn check_key(prefix: &str, seen: &[KeyObservation], verdict: &mut ConsistencyVerdict) {
    let mut by_end: Vec<&KeyObservation> = seen.iter().collect();
    by_end.sort_by_key(|one| one.ended);
    let (mut over, mut newest) = (by_end.into_iter().peekable(), i64::MIN);
    let mut stamps: HashMap<i64, Nanos, RandomState> = HashMap::default();
    for one in seen {
        // The newest revision observed before this operation started.
        while let Some(earlier) = over.next_if(|earlier| earlier.ended < one.began) {
            newest = newest.max(earlier.revision);
        }
        let is_stale = one.revision < newest || one.is_write && one.revision == newest;
        let is_other = *stamps.entry(one.revision).or_insert(one.stamp) != one.stamp;
        if is_stale || is_other {
            verdict.contradictions += 1;
            let (key, what) = (one.key, if one.is_write { "a put" } else { "a read" });
            verdict.add_example(|| match is_stale {
                true => format!(
                    "{what} of {prefix}{key:08} returned revision {}, but {newest} had been observed before it started",
                    one.revision
                ),
                false => format!("reads of {prefix}{key:08} returned two values at revision {}", one.revision),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the contradictions among operations given as `(began, ended, revision, stamp, is_write)`.
    fn contradictions(operations: &[(Nanos, Nanos, i64, Nanos, bool)]) -> u64 {
        let mut seen: Vec<KeyObservation> = operations
            .iter()
            .map(|&(began, ended, revision, stamp, is_write)| {
                KeyObservation::new(1, CallTimes { due: 0, began, ended }, revision, stamp, is_write)
            })
            .collect();
        let mut verdict = ConsistencyVerdict::default();
        evaluate("/a/", &mut seen, &mut verdict);
        verdict.contradictions
    }

    #[test]
    fn contradictions_and_what_only_looks_like_them() {
        let put = (10, 20, 5, 10, true);
        assert_eq!(contradictions(&[put, (21, 30, 5, 10, false)]), 0);
        assert_eq!(contradictions(&[put, (15, 30, 4, 0, false)]), 0, "the read may have been first");
        assert_eq!(contradictions(&[put, (21, 30, 4, 0, false)]), 1, "a stale read");
        assert_eq!(contradictions(&[put, (21, 30, 5, 9, false)]), 1, "another value at the same revision");
        // The second read goes back in time while the put is still in flight.
        assert_eq!(
            contradictions(&[(10, 90, 5, 10, true), (20, 30, 5, 10, false), (40, 50, 4, 0, false)]),
            1
        );
        assert_eq!(contradictions(&[put, (21, 30, 5, 21, true)]), 1, "a put without a revision of its own");
    }
}
