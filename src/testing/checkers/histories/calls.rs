//! Pairs for checker C1.

use super::*;

/// Edits the history so that call 2 begins before the second write ends and reads the first write's value, which is
/// legal.
fn make_read_overlap_write(history: &mut History, _: &mut GroundTruth) {
    history.calls[2].invoked = 31;
    respond(history, 2, 2, range_response_with_one(kv("a", 2, 2, 1, "1")));
}

pub(super) const PAIRS: &[HistoryPair] = &[
    pair("C1", "a stale read", "comes later in the order", make_read_overlap_write, |h, _| {
        h.calls[2].invoked = 41
    }),
    pair(
        "C1",
        "a write without effect before one that ended earlier",
        "comes later in the order",
        |h, _| (h.calls[5].invoked, h.calls[5].returned) = (75, 90),
        |h, _| h.calls[5].invoked = 81,
    ),
    pair(
        "C1",
        "a write published before it was asked for",
        "was published at 15",
        |h, _| h.calls[0].invoked = 15,
        |h, _| h.calls[0].invoked = 16,
    ),
    pair(
        "C1",
        "a write published after it was acknowledged",
        "was published at 20",
        |_, t| (t.revisions[0].at, t.seen[1].at) = (20, 20),
        |h, _| h.calls[0].returned = 19,
    ),
    pair(
        "C1",
        "a wrong value",
        "was answered",
        |h, _| {
            append_call(
                h,
                RecordedRequest::Range(all_keys_range(0)),
                4,
                range_response(vec![kv("a", 2, 3, 2, "2"), kv("b", 4, 4, 1, "3")]),
            )
        },
        |h, _| respond(h, 9, 4, range_response(vec![kv("a", 2, 3, 2, "2"), kv("b", 4, 4, 1, "x")])),
    ),
    pair(
        "C1",
        "a wrong version",
        "was answered",
        |h, _| {
            append_call(
                h,
                RecordedRequest::Range(single_key_range("b", 0)),
                4,
                range_response_with_one(kv("b", 4, 4, 1, "3")),
            )
        },
        |h, _| respond(h, 9, 4, range_response_with_one(kv("b", 4, 4, 2, "3"))),
    ),
    pair(
        "C1",
        "a read of nothing",
        "was answered",
        |h, _| {
            append_call(
                h,
                RecordedRequest::Range(single_key_range("c", 0)),
                4,
                ResponseBody::Range(RecordedRange::default()),
            )
        },
        |h, _| last(h).request = RecordedRequest::Range(single_key_range("b", 0)),
    ),
    pair(
        "C1",
        "a wrong count",
        "was answered",
        |h, _| {
            let request = RangeRequest { count_only: true, ..all_keys_range(0) };
            append_call(
                h,
                RecordedRequest::Range(request),
                4,
                ResponseBody::Range(RecordedRange { count: 2, ..RecordedRange::default() }),
            );
        },
        |h, _| respond(h, 9, 4, ResponseBody::Range(RecordedRange { count: 3, ..RecordedRange::default() })),
    ),
    pair(
        "C1",
        "more that is not told",
        "was answered",
        |h, _| {
            let request = RangeRequest { limit: 1, ..all_keys_range(0) };
            let found = RecordedRange { kvs: vec![kv("a", 2, 3, 2, "2")], more: true, count: 2 };
            append_call(h, RecordedRequest::Range(request), 4, ResponseBody::Range(found));
        },
        |h, _| {
            let found = RecordedRange { kvs: vec![kv("a", 2, 3, 2, "2")], more: false, count: 2 };
            respond(h, 9, 4, ResponseBody::Range(found));
        },
    ),
    pair(
        "C1",
        "two writes of one revision",
        "which it did not make",
        |h, _| append_call(h, txn(&[]), 4, ResponseBody::Txn { succeeded: true, responses: Vec::new() }),
        |h, _| {
            last(h).request = txn(&[("c", "4")]);
            respond(h, 9, 4, ResponseBody::Txn { succeeded: true, responses: vec![ResponseBody::Put(None)] });
        },
    ),
    pair(
        "C1",
        "a revision that never was",
        "which never was",
        |h, _| {
            append_call(
                h,
                RecordedRequest::Range(single_key_range("b", 0)),
                4,
                range_response_with_one(kv("b", 4, 4, 1, "3")),
            )
        },
        |h, _| respond(h, 9, 9, range_response_with_one(kv("b", 4, 4, 1, "3"))),
    )
    .also(&["C8"]),
    pair(
        "C1",
        "a previous value that was not asked for",
        "was answered",
        |h, _| {
            let RecordedRequest::Put(put) = &mut h.calls[1].request else { unreachable!("call 1 puts") };
            put.prev_kv = true;
            respond(h, 1, 3, ResponseBody::Put(Some(kv("a", 2, 2, 1, "1"))));
        },
        |h, _| h.calls[1].request = put("a", "2"),
    ),
    pair(
        "C1",
        "the wrong branch",
        "was answered",
        |h, _| append_call(h, txn(&[]), 4, ResponseBody::Txn { succeeded: true, responses: Vec::new() }),
        |h, _| respond(h, 9, 4, ResponseBody::Txn { succeeded: false, responses: Vec::new() }),
    ),
    pair(
        "C1",
        "a future revision that is there",
        "refused as FutureRevision",
        |h, _| append_rejected_call(h, range(5, false), DefiniteError::FutureRevision),
        |h, _| last(h).request = range(4, false),
    ),
    pair(
        "C1",
        "compacted although it is not",
        "refused as Compacted",
        |h, _| append_rejected_call(h, range(1, false), DefiniteError::Compacted),
        |h, _| last(h).request = range(2, false),
    ),
    pair(
        "C1",
        "compacted before anybody asked for it",
        "refused as Compacted",
        |h, _| {
            append_rejected_call(h, range(1, false), DefiniteError::Compacted);
            (last(h).invoked, last(h).returned) = (85, 95);
        },
        |h, _| last(h).returned = 89,
    ),
    pair(
        "C1",
        "a lease not found that is there",
        "refused as LeaseNotFound",
        |h, _| {
            append_rejected_call(
                h,
                RecordedRequest::Put(PutRequest { lease: 8, ..put_request("c", "4") }),
                DefiniteError::LeaseNotFound,
            )
        },
        |h, _| last(h).request = RecordedRequest::Put(PutRequest { lease: 9, ..put_request("c", "4") }),
    ),
    pair(
        "C1",
        "a lease that exists although it does not",
        "refused as LeaseExists",
        |h, _| {
            append_rejected_call(
                h,
                RecordedRequest::Grant(LeaseGrantRequest::new(2, 9)),
                DefiniteError::LeaseExists,
            )
        },
        |h, _| last(h).request = RecordedRequest::Grant(LeaseGrantRequest::new(2, 8)),
    ),
    pair(
        "C1",
        "no space for a read",
        "refused as NoSpace",
        |h, _| append_rejected_call(h, put("c", "4"), DefiniteError::NoSpace),
        |h, _| last(h).request = range(0, false),
    ),
    pair(
        "C1",
        "a refusal without reason",
        "refused as Other",
        |h, _| {
            append_rejected_call(h, put("c", "4"), DefiniteError::Other);
            last(h).outcome = CallOutcome::Unknown;
        },
        |h, _| last(h).outcome = CallOutcome::Rejected(DefiniteError::Other),
    ),
    pair(
        "C1",
        "a definite error after proposing",
        "and took effect as revision 5",
        |h, t| {
            unwatched(h, t);
            last(h).outcome = CallOutcome::Unknown;
        },
        |h, _| last(h).outcome = CallOutcome::Rejected(DefiniteError::NoSpace),
    )
    .also(&["C8"]),
    pair(
        "C1",
        "a call that was made again although it had been taken",
        "and took effect as revision 5",
        |h, t| {
            append_call(h, put("zz", "4"), 5, ResponseBody::Put(None));
            last(h).outcome = CallOutcome::Rejected(DefiniteError::NotTaken);
            unwatched(h, t);
        },
        |h, _| last(h).outcome = CallOutcome::Rejected(DefiniteError::NotTaken),
    )
    .also(&["C8"]),
    pair(
        "C1",
        "a write with the right effect and the wrong answer",
        "was answered",
        |h, t| {
            append_call(h, delete("b"), 5, ResponseBody::Delete { deleted: 1, previous: Vec::new() });
            publish(h, t, vec![delete_change("b", 5)]);
        },
        |h, _| respond(h, 9, 5, ResponseBody::Delete { deleted: 1, previous: vec![kv("b", 4, 4, 1, "3")] }),
    ),
];
