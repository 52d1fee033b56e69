//! Pairs for checker C2.

use super::*;

/// Appends a serializable Range call to the history, with this response at revision 4.
fn serializable(history: &mut History, request: RangeRequest, response: ResponseBody) {
    append_call(history, RecordedRequest::Range(RangeRequest { serializable: true, ..request }), 4, response);
}

/// The key-value pairs `a` and `b` as they are at the end of the base history.
fn final_keys() -> Vec<KeyValue> {
    vec![kv("a", 2, 3, 2, "2"), kv("b", 4, 4, 1, "3")]
}

pub(super) const PAIRS: &[HistoryPair] = &[
    pair(
        "C2",
        "a serializable read goes back",
        "which was shown before",
        |h, _| {
            h.calls[3].life = 1;
            respond(h, 3, 2, range_response_with_one(kv("a", 2, 2, 1, "1")));
        },
        |h, _| h.calls[3].life = 0,
    ),
    pair(
        "C2",
        "a serializable read below an acknowledged write",
        "which was shown before",
        |h, _| {
            h.calls[3] = call(79, 82, range(0, true), 3, range_response_with_one(kv("a", 2, 3, 2, "2")));
        },
        |h, _| h.calls[3].invoked = 81,
    ),
    pair(
        "C2",
        "a serializable read below another one",
        "which was shown before",
        |h, _| {
            serializable(h, all_keys_range(0), range_response(final_keys()));
            serializable(h, all_keys_range(0), range_response_with_one(kv("a", 2, 3, 2, "2")));
            respond(h, 10, 3, range_response_with_one(kv("a", 2, 3, 2, "2")));
            h.calls[10].life = 1;
        },
        |h, _| h.calls[10].life = 0,
    ),
    pair(
        "C2",
        "a serializable read of a wrong value",
        "was answered",
        |h, _| {
            h.calls[3].invoked = 25;
            respond(h, 3, 2, range_response_with_one(kv("a", 2, 2, 1, "1")));
        },
        |h, _| respond(h, 3, 2, range_response_with_one(kv("a", 2, 2, 1, "x"))),
    ),
    pair(
        "C2",
        "an old revision with a newer value",
        "was answered",
        |h, _| h.calls[4] = call(63, 64, range(3, false), 3, range_response_with_one(kv("a", 2, 3, 2, "2"))),
        |h, _| h.calls[4].request = range(2, false),
    ),
    pair(
        "C2",
        "an old revision without its key",
        "was answered",
        |h, _| h.calls[4] = call(63, 64, range(1, false), 3, ResponseBody::Range(RecordedRange::default())),
        |h, _| h.calls[4].request = range(2, false),
    ),
    pair(
        "C2",
        "an answer below the revision that was named",
        "was answered at revision 2",
        |h, _| h.calls[4] = call(38, 64, range(3, false), 3, range_response_with_one(kv("a", 2, 3, 2, "2"))),
        |h, _| respond(h, 4, 2, range_response_with_one(kv("a", 2, 3, 2, "2"))),
    ),
    pair(
        "C2",
        "an answer at a revision that never was",
        "was answered at revision 5",
        |h, _| serializable(h, single_key_range("b", 0), range_response_with_one(kv("b", 4, 4, 1, "3"))),
        |h, _| respond(h, 9, 5, range_response_with_one(kv("b", 4, 4, 1, "3"))),
    )
    .also(&["C8"]),
    pair(
        "C2",
        "a wrong count at an old revision",
        "was answered",
        |h, _| {
            let request = RangeRequest { count_only: true, ..all_keys_range(3) };
            append_call(
                h,
                RecordedRequest::Range(request),
                4,
                ResponseBody::Range(RecordedRange { count: 1, ..RecordedRange::default() }),
            );
        },
        |h, _| {
            last(h).request = RecordedRequest::Range(RangeRequest { count_only: true, ..all_keys_range(4) })
        },
    ),
    pair(
        "C2",
        "more than the limit",
        "was answered",
        |h, _| serializable(h, RangeRequest { limit: 2, ..all_keys_range(0) }, range_response(final_keys())),
        |h, _| {
            let request = RangeRequest { limit: 1, serializable: true, ..all_keys_range(0) };
            last(h).request = RecordedRequest::Range(request);
        },
    ),
    pair(
        "C2",
        "values where keys were asked for",
        "was answered",
        |h, _| serializable(h, single_key_range("b", 0), range_response_with_one(kv("b", 4, 4, 1, "3"))),
        |h, _| {
            let request = RangeRequest { keys_only: true, serializable: true, ..single_key_range("b", 0) };
            last(h).request = RecordedRequest::Range(request);
        },
    ),
    pair(
        "C2",
        "the wrong order",
        "was answered",
        |h, _| {
            let request = RangeRequest { sort_order: 2, ..all_keys_range(0) };
            serializable(h, request, range_response(final_keys().into_iter().rev().collect()));
        },
        |h, _| respond(h, 9, 4, range_response(final_keys())),
    ),
    pair(
        "C2",
        "a key that the filter keeps out",
        "was answered",
        |h, _| {
            let request = RangeRequest { max_mod_revision: 4, ..all_keys_range(0) };
            serializable(h, request, range_response(final_keys()));
        },
        |h, _| {
            let request = RangeRequest { max_mod_revision: 3, serializable: true, ..all_keys_range(0) };
            last(h).request = RecordedRequest::Range(request);
        },
    ),
];
