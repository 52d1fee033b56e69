//! Pairs for checker C8, at the end of a run and after a crash, and for checker C10.

use std::collections::BTreeMap;

use super::*;
use crate::checkers::durable::check_recovery;

/// Adds a transaction that puts `zx` and `zy`, which no watch covers, as revision 5.
fn add_two_unwatched_puts(history: &mut History, truth: &mut GroundTruth) {
    let responses = vec![ResponseBody::Put(None), ResponseBody::Put(None)];
    append_call(
        history,
        txn(&[("zx", "4"), ("zy", "5")]),
        5,
        ResponseBody::Txn { succeeded: true, responses },
    );
    publish(history, truth, vec![put_change(kv("zx", 5, 5, 1, "4")), put_change(kv("zy", 5, 5, 1, "5"))]);
}

/// Adds the puts of `zx` and `zy` as revision 5, and a request that deletes both as revision 6.
fn add_two_key_delete(history: &mut History, truth: &mut GroundTruth) {
    add_two_unwatched_puts(history, truth);
    let request = DeleteRangeRequest { key: "zx".into(), range_end: "zz".into(), prev_kv: false };
    append_call(
        history,
        RecordedRequest::Delete(request),
        6,
        ResponseBody::Delete { deleted: 2, previous: Vec::new() },
    );
    publish(history, truth, vec![delete_change("zx", 6), delete_change("zy", 6)]);
}

/// Makes the result of the last call unknown to its client.
fn lose_last_response(history: &mut History) {
    last(history).outcome = CallOutcome::Unknown;
}

pub(super) const PAIRS: &[HistoryPair] = &[
    pair(
        "C8",
        "an acknowledged put is lost",
        "was told of revision 5, which is lost",
        |h, _| {
            append_call(h, put("zz", "4"), 5, ResponseBody::Put(None));
            lose_last_response(h);
        },
        |h, _| respond(h, 9, 5, ResponseBody::Put(None)),
    )
    .also(&["C1"]),
    pair(
        "C8",
        "an acknowledged put is another",
        "was told of revision 5, which is lost",
        unwatched,
        |_, t| {
            t.revisions[3].changes[0].kv.value = "x".into();
        },
    )
    .also(&["C1"]),
    pair("C8", "an acknowledged put is of another key", "was told of revision 5", unwatched, |_, t| {
        t.revisions[3].changes[0].kv.key = "zq".into();
    })
    .also(&["C1"]),
    pair(
        "C8",
        "a put that nobody made",
        "has a put of b\"zz\" that nobody made",
        |h, t| {
            unwatched(h, t);
            lose_last_response(h);
        },
        |h, _| drop(h.calls.pop()),
    ),
    pair(
        "C8",
        "a put that was refused",
        "has a put of b\"zz\" that nobody made",
        |h, t| {
            unwatched(h, t);
            lose_last_response(h);
        },
        |h, _| last(h).outcome = CallOutcome::Rejected(DefiniteError::LeaseNotFound),
    )
    .also(&["C1"]),
    pair(
        "C8",
        "an acknowledged delete is lost",
        "was told of revision 4, which is lost",
        |h, _| append_call(h, delete("zz"), 4, ResponseBody::Delete { deleted: 0, previous: Vec::new() }),
        |h, _| respond(h, 9, 4, ResponseBody::Delete { deleted: 1, previous: Vec::new() }),
    )
    .also(&["C1"]),
    pair(
        "C8",
        "half of an acknowledged delete is lost",
        "was told of revision 6",
        add_two_key_delete,
        |_, t| {
            t.revisions[4].changes.pop();
        },
    )
    .also(&["C1"]),
    pair("C8", "half of a transaction", "nobody can have made revision 5", add_two_unwatched_puts, |_, t| {
        t.revisions[3].changes.pop();
    })
    .also(&["C1"]),
    pair(
        "C8",
        "a delete that nobody made",
        "nobody can have made revision 6",
        |h, t| {
            add_two_key_delete(h, t);
            lose_last_response(h);
        },
        |h, _| drop(h.calls.pop()),
    ),
    pair(
        "C8",
        "a call that took effect twice",
        "nobody can have made revision 7",
        |h, t| {
            add_two_unwatched_puts(h, t);
            for revision in 6..8 {
                append_call(h, put("zx", "6"), revision, ResponseBody::Put(None));
                lose_last_response(h);
                publish(h, t, vec![put_change(kv("zx", 5, revision, revision - 4, "6"))]);
            }
        },
        |h, _| drop(h.calls.pop()),
    ),
    pair(
        "C8",
        "two deletes, and one call that can have made each of them",
        "nobody can have made revision 8",
        |h, t| {
            append_call(h, put("zx", "4"), 5, ResponseBody::Put(None));
            publish(h, t, vec![put_change(kv("zx", 5, 5, 1, "4"))]);
            // The delete of the interval may have made either revision, the delete of the single key only the
            // first.
            let all = DeleteRangeRequest { key: "zx".into(), range_end: "zz".into(), prev_kv: false };
            for request in [RecordedRequest::Delete(all), delete("zx")] {
                append_call(h, request, 6, ResponseBody::Compact);
                lose_last_response(h);
            }
            publish(h, t, vec![delete_change("zx", 6)]);
            let responses = vec![ResponseBody::Put(None), ResponseBody::Put(None)];
            append_call(
                h,
                txn(&[("zx", "5"), ("zy", "6")]),
                7,
                ResponseBody::Txn { succeeded: true, responses },
            );
            publish(h, t, vec![put_change(kv("zx", 7, 7, 1, "5")), put_change(kv("zy", 7, 7, 1, "6"))]);
            append_call(
                h,
                RecordedRequest::Range(single_key_range("b", 0)),
                7,
                range_response_with_one(kv("b", 4, 4, 1, "3")),
            );
            publish(h, t, vec![delete_change("zx", 8), delete_change("zy", 8)]);
        },
        |h, _| drop(h.calls.remove(11)),
    ),
    pair(
        "C8",
        "a call that took effect before it was made",
        "nobody can have made revision 5",
        |h, t| {
            unwatched(h, t);
            lose_last_response(h);
        },
        |h, _| last(h).invoked = 116,
    ),
    // Pairs for checker C10.
    pair(
        "C10",
        "the revision goes back",
        "came before",
        |_, t| t.seen.insert(4, SeenRevisions { at: 80, revision: 4, compact_revision: -1 }),
        |_, t| t.seen[4].revision = 3,
    ),
    pair(
        "C10",
        "the compact revision goes back",
        "came before",
        |_, t| t.seen.push(SeenRevisions { at: 110, revision: 4, compact_revision: 3 }),
        |_, t| t.seen.push(SeenRevisions { at: 111, revision: 4, compact_revision: 2 }),
    ),
    pair(
        "C10",
        "a restart goes back",
        "came before",
        |_, t| {
            t.lives = vec![
                LeadershipPeriod { ready: 1, ended: 105 },
                LeadershipPeriod { ready: 110, ended: u64::MAX },
            ];
            t.seen.push(SeenRevisions { at: 110, revision: 4, compact_revision: 2 });
        },
        |_, t| t.seen[5].compact_revision = -1,
    ),
    pair(
        "C10",
        "a revision is shown before its records",
        "revision 4 is shown, 3 is the last record",
        |_, t| t.seen.insert(3, SeenRevisions { at: 74, revision: 3, compact_revision: -1 }),
        |_, t| t.seen[3].revision = 4,
    ),
    pair(
        "C10",
        "records are there before their revision is shown",
        "revision 3 is shown, 4 is the last record",
        |_, t| t.seen.insert(4, SeenRevisions { at: 76, revision: 4, compact_revision: -1 }),
        |_, t| (t.seen[3].revision, t.seen[4].revision) = (3, 4),
    ),
    pair(
        "C10",
        "a revision without a change",
        "revision 5 changed nothing",
        |h, t| {
            append_call(h, txn(&[]), 4, ResponseBody::Txn { succeeded: true, responses: Vec::new() });
            h.calls[9].outcome = CallOutcome::Unknown;
            t.seen.push(SeenRevisions { at: 115, revision: 4, compact_revision: 2 });
        },
        |h, t| {
            t.seen.pop();
            publish(h, t, Vec::new());
        },
    )
    .also(&["C8"]),
    pair(
        "C10",
        "a change of another revision",
        "revision 5 holds a change of revision 4",
        unwatched,
        |_, t| {
            t.revisions[3].changes[0].kv.mod_revision = 4;
        },
    )
    .also(&["C1", "C8"]),
    pair(
        "C10",
        "compacted above the last revision",
        "compacted above the last revision",
        |_, t| t.seen.push(SeenRevisions { at: 110, revision: 4, compact_revision: 4 }),
        |_, t| t.seen[5].compact_revision = 5,
    ),
    pair(
        "C10",
        "a compaction that is not shown",
        "a compaction at 2 was acknowledged and is not shown",
        |_, t| t.seen[4].at = 100,
        |_, t| t.seen[4].at = 101,
    ),
    pair(
        "C10",
        "a compaction that is shown lower",
        "a compaction at 4 was acknowledged and is not shown",
        |h, t| {
            append_call(h, compact(4), 4, ResponseBody::Compact);
            t.seen.push(SeenRevisions { at: 115, revision: 4, compact_revision: 4 });
        },
        |_, t| t.seen[5].compact_revision = 3,
    ),
    pair(
        "C10",
        "a read below the compaction",
        "answered below the compaction at 2",
        |h, _| {
            h.calls.push(call(100, 102, range(1, false), 4, ResponseBody::Range(RecordedRange::default())))
        },
        |h, _| last(h).invoked = 101,
    ),
    pair(
        "C10",
        "a second compaction below",
        "answered below the compaction at 2",
        |h, t| {
            append_call(h, compact(3), 4, ResponseBody::Compact);
            t.seen.push(SeenRevisions { at: 115, revision: 4, compact_revision: 3 });
        },
        |h, _| last(h).request = compact(2),
    ),
];

/// A member's state after a restart.
struct RestartState {
    found: BTreeMap<Revision, Vec<StoredChange>>,
    revision: Revision,
    compact_revision: Revision,
}

type RestartEdit = fn(&mut RestartState);

/// Each row has the name of the fault, the text that C8 has to report, the edit that produces the legal restart,
/// and the edit that then makes it illegal.
const RESTARTS: &[(&str, &str, RestartEdit, RestartEdit)] = &[
    (
        "the tail is lost",
        "after a restart there is only 5",
        |_| {},
        |r| {
            r.found.remove(&6);
            r.revision = 5;
        },
    ),
    (
        "the revision is lost, its records are there",
        "after a restart there is only 5",
        |_| {},
        |r| r.revision = 5,
    ),
    (
        "a revision in the middle is lost",
        "revision 4 is not what it was",
        |_| {},
        |r| {
            r.found.remove(&4);
        },
    ),
    (
        "a revision just above the compaction is lost",
        "revision 4 is not what it was",
        |r| {
            r.compact_revision = 4;
            r.found.remove(&2);
        },
        |r| {
            r.compact_revision = 3;
            r.found.remove(&4);
        },
    ),
    ("a value is another", "revision 4 is not what it was", |_| {}, |r| r.change(4, 0).kv.value = "x".into()),
    ("a lease is another", "revision 5 is not what it was", |_| {}, |r| r.change(5, 1).kv.lease = 9),
    (
        "a key of a revision is lost",
        "revision 5 is not what it was",
        |_| {},
        |r| {
            r.found.get_mut(&5).expect("there").pop();
        },
    ),
    (
        "a revision has a key more",
        "revision 4 is not what it was",
        |_| {},
        |r| {
            r.found.get_mut(&4).expect("there").push(put_change(kv("q", 4, 4, 1, "q")));
        },
    ),
    (
        "keys of a revision changed places",
        "revision 5 is not what it was",
        |_| {},
        |r| {
            r.found.get_mut(&5).expect("there").swap(0, 1);
        },
    ),
    ("a delete became a put", "revision 6 is not what it was", |_| {}, |r| r.change(6, 0).is_delete = false),
    (
        "a value behind the compaction is another",
        "revision 2 is not what it was",
        |r| r.compact_revision = 4,
        |r| r.change(2, 0).kv.value = "x".into(),
    ),
    (
        "a living key behind the compaction is gone",
        "b\"a\" lived at the compaction at 4 and is gone",
        |r| {
            r.compact_revision = 4;
            r.found.remove(&2);
        },
        |r| drop(r.found.remove(&3)),
    ),
    (
        "a key that the last revision deleted is gone before its time",
        "b\"b\" lived at the compaction at 5 and is gone",
        |r| {
            r.compact_revision = 6;
            r.found.remove(&4);
        },
        |r| r.compact_revision = 5,
    ),
];

impl RestartState {
    /// The `nth` recovered change of a revision, for a test to edit.
    fn change(&mut self, revision: Revision, nth: usize) -> &mut StoredChange {
        &mut self.found.get_mut(&revision).expect("it is there")[nth]
    }
}

/// Tests the restart checker (C8) with each row of `RESTARTS`. The history before the restart has two puts of `a`, a
/// put of `b`, one revision with `c` and `d`, and a delete of `b`.
pub(super) fn check_recovered() -> Vec<PairResult> {
    let (mut history, mut truth) = base();
    two_keys(&mut history, &mut truth);
    publish(&mut history, &mut truth, vec![delete_change("b", 6)]);
    let check = |(name, says, legal, illegal): &(&'static str, &'static str, RestartEdit, RestartEdit)| {
        let found = truth.revisions.iter().zip(2..).map(|(published, at)| (at, published.changes.clone()));
        let restart = RestartState { found: found.collect(), revision: 6, compact_revision: -1 };
        let found = |restart: &RestartState| {
            check_recovery(
                &truth,
                truth.revision(),
                &restart.found,
                restart.revision,
                restart.compact_revision,
            )
        };
        check_pair(["C8", name, says], restart, legal, illegal, found)
    };
    RESTARTS.iter().map(check).collect()
}
