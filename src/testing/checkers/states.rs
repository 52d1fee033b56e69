//! C6: every member has the same state after the same entry: before a crash and after it, and whether it replayed
//! the log, loaded a checkpoint or received a snapshot. That includes the membership, which members vote, and the
//! term in response headers.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{AppliedState, Violation};
use etchd_store::mvcc::HistoryHash;

/// Compares all states that were seen after the same entry.
pub fn check(states: &[AppliedState]) -> Vec<Violation> {
    let mut first: BTreeMap<u64, &AppliedState> = BTreeMap::new();
    let mut violations = Vec::new();
    for state in states {
        let before = *first.entry(state.applied).or_insert(state);
        if before != state {
            let text = format!("after entry {} there was {before:?}, later {state:?}", state.applied);
            violations.push(Violation::new("C6", text));
        }
    }
    violations
}

/// Compares all hashes that members have computed of the same history.
pub fn check_hashes(hashes: &BTreeSet<HistoryHash>) -> Vec<Violation> {
    let of = |hash: &HistoryHash| (hash.revision, hash.compact_revision);
    let pairs = hashes.iter().zip(hashes.iter().skip(1)).filter(|(one, other)| of(one) == of(other));
    pairs.map(|(one, other)| Violation::new("C6", format!("two hashes: {one:?} and {other:?}"))).collect()
}
