//! Pairs for checker C6: after a restart a member has the same state as before, or another one.

use std::collections::BTreeSet;

use super::{PairResult, check_pair};
use crate::checkers::states::{check, check_hashes};
use crate::history::AppliedState;
use etchd_store::mvcc::HistoryHash;

type StateEdit = fn(&mut [AppliedState; 3]);

/// Each row has the name of the fault, the text that C6 has to report, the edit that produces the legal states,
/// and the edit that then makes them illegal. The last of the three states belongs to the same entry as the first.
const PAIRS: &[(&str, &str, StateEdit, StateEdit)] = &[
    ("an entry was applied twice", "revision: 7", |_| {}, |states| states[2].revision = 7),
    ("an entry was left out", "revision: 5", |_| {}, |states| states[2].revision = 5),
    ("a compaction is forgotten", "compact_revision: -1", |_| {}, |states| states[2].compact_revision = -1),
    (
        "a compaction came before its time",
        "compact_revision: 4",
        |_| {},
        |states| {
            states[2].compact_revision = 4;
        },
    ),
    ("a deleted key lives again", "live_keys: 4", |_| {}, |states| states[2].live_keys = 4),
    ("a key is gone", "live_keys: 0", |states| states[1].live_keys = 0, |states| states[2].live_keys = 0),
    ("a lease is gone", "leases: []", |_| {}, |states| states[2].leases.clear()),
    ("a lease lives again", "(9, 60, 0)", |_| {}, |states| states[2].leases.push((9, 60, 0))),
    ("a lease has another time", "(8, 61, 0)", |_| {}, |states| states[2].leases[0].1 = 61),
    (
        "a lease's remaining time is forgotten",
        "(8, 60, 0)",
        |states| states.iter_mut().for_each(|s| s.leases[0].2 = 5),
        |states| {
            states[2].leases[0].2 = 0;
        },
    ),
    ("a member has no name", "members: [\"\"]", |_| {}, |states| states[2].members = vec![String::new()]),
    ("users can do without passwords", "auth: (false, 5)", |_| {}, |states| states[2].auth.0 = false),
    ("a user was forgotten", "auth: (true, 4)", |_| {}, |states| states[2].auth.1 = 4),
    ("an alarm was forgotten", "alarms: []", |_| {}, |states| states[2].alarms.clear()),
    ("headers report a later term", "term: 3", |_| {}, |states| states[2].term = 3),
    ("the state of another entry", "after entry 12", |_| {}, |states| states[2].applied = 12),
];

/// Tests checker C6 with members' states and hashes that agree, and with ones that differ.
pub(super) fn check_histories() -> Vec<PairResult> {
    let verify = |(name, says, legal, illegal): &(&'static str, &'static str, StateEdit, StateEdit)| {
        let first = AppliedState {
            applied: 11,
            term: 2,
            revision: 6,
            compact_revision: 3,
            live_keys: 3,
            leases: vec![(8, 60, 0)],
            members: vec!["m".to_owned()],
            auth: (true, 5),
            alarms: vec![(1, 1)],
        };
        let next = AppliedState { applied: 12, revision: 7, ..first.clone() };
        let states = [first.clone(), next, first];
        check_pair(["C6", name, says], states, legal, illegal, |states| check(states))
    };
    PAIRS.iter().map(verify).chain([hash_histories()]).collect()
}

/// Tests that C6 accepts different hashes for different revisions, and reports two hashes for the same one.
fn hash_histories() -> PairResult {
    let hash = |revision, hash| HistoryHash { revision, compact_revision: 3, hash };
    let hashes = BTreeSet::from([hash(6, 1), hash(7, 2)]);
    let illegal = |hashes: &mut BTreeSet<HistoryHash>| hashes.extend([hash(7, 1)]);
    check_pair(["C6", "a member has another history", "two hashes"], hashes, |_| {}, illegal, check_hashes)
}
