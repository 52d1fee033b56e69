//! Pairs for the checkers C3, C4, C5 and C31.

use super::*;

/// Merges the watch's first two responses, so that response 0 has revisions 2 and 3.
fn two_revisions_in_one_response(history: &mut History, _: &mut GroundTruth) {
    let [a2, a3, _] = values();
    history.watches[0].responses.remove(1);
    history.watches[0].responses[0] = response(45, 3, events(vec![event(a2), event(a3)]));
}

/// Adds a second watch, which starts at revision 3 and gets both later events.
fn second_watch(history: &mut History, _: &mut GroundTruth) {
    let [_, a3, b4] = values();
    let updates =
        [a3, b4].map(|kv| response(90 + kv.version as u64, kv.mod_revision, events(vec![event(kv)])));
    history.watches.push(watch(3, updates.to_vec()));
}

/// Adds revision 5 with two keys, which the watch allows and gets in two fragments, responses 4 and 5.
fn add_fragments(history: &mut History, truth: &mut GroundTruth) {
    two_keys(history, truth);
    let watch = &mut history.watches[0];
    watch.request.fragment = true;
    let [c, d] = [event(kv("c", 5, 5, 1, "4")), event(kv("d", 5, 5, 1, "5"))];
    watch.responses[4].what = ResponseKind::Events { events: vec![c], fragment: true };
    watch.responses.insert(5, response(130, 5, events(vec![d])));
}

/// Adds a delete of `b` as revision 5, which the watch gets in its response 4.
fn add_delete(history: &mut History, truth: &mut GroundTruth) {
    append_call(history, delete("b"), 5, ResponseBody::Delete { deleted: 1, previous: Vec::new() });
    publish(history, truth, vec![delete_change("b", 5)]);
}

/// Edits the history so that the client cancels the watch after its first event. The confirmation is response 1.
fn cancel_watch(history: &mut History, _: &mut GroundTruth) {
    history.watches[0].cancel_requested = true;
    history.watches[0].responses.truncate(1);
    history.watches[0].responses.push(response(50, 3, ResponseKind::Canceled { compact_revision: 0 }));
}

/// Adds a watch from revision 1, which the server cancels because that revision is compacted.
fn add_compacted_watch(history: &mut History, _: &mut GroundTruth) {
    history.watches.push(watch(1, vec![response(110, 4, ResponseKind::Canceled { compact_revision: 2 })]));
}

/// The events in response number `at` of the first watch.
fn events_of(history: &mut History, at: usize) -> &mut Vec<RecordedEvent> {
    match &mut history.watches[0].responses[at].what {
        ResponseKind::Events { events, .. } => events,
        other => unreachable!("{other:?} has no events"),
    }
}

/// Adds a second watch that gets no event, only a progress notification at `revision`.
fn add_progress_only_watch(history: &mut History, start: Revision, revision: Revision) {
    history.watches.push(watch(start, vec![response(SECOND, revision, ResponseKind::Progress)]));
    history.watches[1].closed = Some(SECOND);
}

/// Records that the client replaced the last watch after reading `responses` responses, with a new one from `revision`.
fn resume(history: &mut History, responses: usize, revision: Revision) {
    history.watches.last_mut().expect("there is a watch").resumed =
        Some(WatchResumption { responses, revision });
}

pub(super) const PAIRS: &[HistoryPair] = &[
    pair("C3", "an event twice", "an event of revision 3 after a response with 3", second_watch, |h, _| {
        let again = h.watches[1].responses[0].clone();
        h.watches[1].responses.insert(1, again);
    }),
    pair(
        "C3",
        "events out of order",
        "an event of revision 2 after a response with 3",
        two_revisions_in_one_response,
        |h, _| {
            events_of(h, 0).swap(0, 1);
        },
    )
    .also(&["C4", "C5"]),
    pair(
        "C3",
        "responses out of order",
        "an event of revision 2 after a response with 3",
        |h, _| drop(h.watches[0].responses.remove(2)),
        |h, _| h.watches[0].responses.swap(0, 1),
    )
    .also(&["C4"]),
    pair(
        "C3",
        "a revision in two responses",
        "an event of revision 5 after a response with 5",
        two_keys,
        |h, _| {
            let second = events_of(h, 4).split_off(1);
            h.watches[0].responses.insert(5, response(130, 5, events(second)));
        },
    ),
    pair("C3", "a key twice in a revision", "revision 5 twice, or out of order", two_keys, |h, _| {
        let again = events_of(h, 4)[1].clone();
        events_of(h, 4).push(again);
    }),
    pair("C3", "keys of a revision out of order", "revision 5 twice, or out of order", two_keys, |h, _| {
        events_of(h, 4).swap(0, 1);
    })
    .also(&["C4"]),
    pair("C3", "an event with a wrong value", "instead of", two_revisions_in_one_response, |h, _| {
        events_of(h, 0)[1].kv.value = "x".into();
    }),
    pair("C3", "an event with a wrong version", "instead of", second_watch, |h, _| {
        let ResponseKind::Events { events, .. } = &mut h.watches[1].responses[0].what else {
            unreachable!("events")
        };
        events[0].kv.version = 7;
    }),
    pair("C3", "an event with a wrong create revision", "instead of", two_keys, |h, _| {
        events_of(h, 4)[1].kv.create_revision = 4;
    }),
    pair(
        "C3",
        "an event without its lease",
        "instead of",
        |h, t| {
            append_call(
                h,
                RecordedRequest::Put(PutRequest { lease: 9, ..put_request("c", "4") }),
                5,
                ResponseBody::Put(None),
            );
            publish(h, t, vec![put_change(KeyValue { lease: 9, ..kv("c", 5, 5, 1, "4") })]);
            t.leases[0].gone = None;
            t.ended = 4 * SECOND;
        },
        |h, _| reported_event(h, 4).kv.lease = 0,
    ),
    pair("C3", "a delete told as a put", "instead of", add_delete, |h, _| {
        reported_event(h, 4).is_delete = false
    }),
    pair(
        "C3",
        "an event before the start",
        "revision 2, before its start",
        |h, _| {
            h.watches[0].responses.remove(0);
            h.watches[0].request.start_revision = 3;
        },
        |h, _| h.watches[0].responses.insert(0, response(25, 2, events(vec![event(kv("a", 2, 2, 1, "1"))]))),
    ),
    pair(
        "C3",
        "an event outside of the interval",
        "revision 4 of b\"b\" is not for it",
        |h, _| {
            h.watches[0].responses.remove(3);
            h.watches[0].request.range_end = "b".into();
        },
        |h, _| h.watches[0].responses.insert(3, response(85, 4, events(vec![event(kv("b", 4, 4, 1, "3"))]))),
    ),
    pair(
        "C3",
        "a filtered event",
        "is not for it",
        |h, t| {
            add_delete(h, t);
            h.watches[0].responses.remove(4);
            h.watches[0].request.filters.no_delete = true;
        },
        |h, _| {
            let delete = RecordedEvent { is_delete: true, ..event(tombstone("b", 5)) };
            h.watches[0].responses.insert(4, response(130, 5, events(vec![delete])));
        },
    ),
    pair(
        "C3",
        "an event of a key that did not change",
        "revision 3 did not change",
        two_revisions_in_one_response,
        |h, _| {
            events_of(h, 0)[1].kv.key = "c".into();
        },
    )
    .also(&["C4"]),
    pair(
        "C3",
        "a fragment that nobody asked for",
        "a fragment that nobody asked for",
        add_fragments,
        |h, _| {
            h.watches[0].request.fragment = false;
        },
    ),
    pair(
        "C3",
        "a missing previous value",
        "before it None",
        |h, _| {
            h.watches[0].request.prev_kv = true;
            reported_event(h, 1).previous = Some(kv("a", 2, 2, 1, "1"));
        },
        |h, _| reported_event(h, 1).previous = None,
    ),
    pair(
        "C3",
        "a previous value that nobody asked for",
        "before it Some",
        |h, _| {
            h.watches[0].request.prev_kv = true;
            reported_event(h, 1).previous = Some(kv("a", 2, 2, 1, "1"));
        },
        |h, _| h.watches[0].request.prev_kv = false,
    ),
    pair("C3", "an event after the end", "after its end it told", cancel_watch, |h, _| {
        h.watches[0].responses.push(response(51, 3, events(vec![event(kv("a", 2, 3, 2, "2"))])));
    }),
    // Pairs for checker C4.
    pair(
        "C4",
        "a missing event in the middle",
        "revision 3 of b\"a\" is missing",
        two_revisions_in_one_response,
        |h, _| {
            events_of(h, 0).truncate(1);
        },
    )
    .also(&["C5"]),
    pair(
        "C4",
        "a missing first event",
        "revision 2 of b\"a\" is missing",
        |h, _| {
            h.watches[0].responses.remove(0);
            h.watches[0].request.start_revision = 3;
        },
        |h, _| h.watches[0].request.start_revision = 2,
    ),
    pair(
        "C4",
        "never told of the last revision",
        "revision 4 of b\"b\" is missing",
        |h, _| {
            h.watches[0].responses.truncate(3);
            h.watches[0].closed = Some(50);
        },
        |h, _| {
            h.watches[0].closed = None;
            h.watches[0].requested_at_end = false;
        },
    ),
    pair("C4", "canceled for no reason", "canceled with compact revision 0", cancel_watch, |h, _| {
        h.watches[0].cancel_requested = false;
    }),
    pair(
        "C4",
        "canceled at a compaction that was not",
        "canceled with compact revision 3",
        add_compacted_watch,
        |h, _| {
            h.watches[1].responses[0].what = ResponseKind::Canceled { compact_revision: 3 };
        },
    ),
    pair(
        "C4",
        "canceled as compacted just at the compaction",
        "for no reason, next was 2",
        add_compacted_watch,
        |h, _| {
            h.watches[1].request.start_revision = 2;
        },
    ),
    pair(
        "C4",
        "canceled before the compaction was asked for",
        "canceled with compact revision 2",
        add_compacted_watch,
        |h, _| {
            h.watches[1].responses[0].at = 80;
        },
    ),
    pair(
        "C4",
        "never created",
        "it was never created",
        |h, _| {
            h.watches.push(RecordedWatch { created: None, closed: Some(60), ..watch(2, Vec::new()) });
        },
        |h, _| h.watches[1].closed = None,
    ),
    pair(
        "C4",
        "a missing delete",
        "revision 5 of b\"b\" is missing",
        |h, t| {
            add_delete(h, t);
            h.watches[0].responses.remove(4);
            h.watches[0].request.filters.no_delete = true;
        },
        |h, _| h.watches[0].request.filters.no_delete = false,
    )
    .also(&["C5"]),
    pair(
        "C4",
        "a watch that went on leaves one out",
        "revision 3 of b\"a\" is missing",
        second_watch,
        |h, _| {
            h.watches[1].responses.remove(0);
        },
    ),
    pair("C4", "a missing key of a revision", "revision 5 of b\"d\" is missing", two_keys, |h, _| {
        events_of(h, 4).truncate(1);
    }),
    pair(
        "C4",
        "a fragment without its rest",
        "revision 5 of b\"c\" is missing",
        |h, t| {
            add_fragments(h, t);
            h.watches[0].responses.truncate(5);
            h.watches[0].requested_at_end = false;
            h.watches[0].closed = Some(200);
        },
        |h, _| h.watches[0].closed = None,
    ),
    pair(
        "C4",
        "the revision after its creation is left out",
        "revision 3 of b\"a\" is missing",
        |h, t| {
            second_watch(h, t);
            h.watches[1].request.start_revision = 0;
            h.watches[1].created = Some(3);
            h.watches[1].responses.remove(0);
        },
        |h, _| h.watches[1].created = Some(2),
    ),
    // Pairs for checker C5.
    pair(
        "C5",
        "a bookmark before its event",
        "a bookmark of 3 before revision 3",
        |_, _| {},
        |h, _| {
            h.watches[0].responses.swap(1, 2);
        },
    ),
    pair(
        "C5",
        "a bookmark too high",
        "a bookmark of 4 before revision 4",
        |h, _| h.watches[0].responses.insert(3, response(47, 3, ResponseKind::Progress)),
        |h, _| h.watches[0].responses[3].revision = 4,
    ),
    pair(
        "C5",
        "a bookmark that goes back",
        "a bookmark of 3 after 4",
        |h, _| h.watches[0].responses.insert(4, response(SECOND, 4, ResponseKind::Progress)),
        |h, _| h.watches[0].responses.insert(5, response(2 * SECOND, 3, ResponseKind::Progress)),
    ),
    pair(
        "C5",
        "no bookmark at the end",
        "its bookmark is 3 of 4",
        |h, _| {
            h.watches[0].responses.truncate(4);
            h.watches[0].requested_at_end = false;
        },
        |h, _| h.watches[0].requested_at_end = true,
    ),
    pair("C5", "an old bookmark at the end", "its bookmark is 4 of 5", unwatched, |h, _| {
        h.watches[0].responses[4].revision = 4;
    }),
    pair(
        "C5",
        "a bookmark before the start",
        "a bookmark of 4 after 0, with a start at 6",
        |h, _| add_progress_only_watch(h, 5, 4),
        |h, _| h.watches[1].request.start_revision = 6,
    ),
    pair(
        "C5",
        "a bookmark before its own creation",
        "a bookmark of 2 after 0, with a start at 4",
        |h, _| {
            add_progress_only_watch(h, 0, 3);
            h.watches[1].created = Some(3);
        },
        |h, _| h.watches[1].responses[0].revision = 2,
    ),
    pair(
        "C5",
        "a bookmark between two parts of its revision",
        "revision 5 after a bookmark of 5",
        add_fragments,
        |h, _| {
            h.watches[0].responses.insert(5, response(129, 5, ResponseKind::Progress));
        },
    ),
    pair(
        "C5",
        "a bookmark above what is not filtered",
        "a bookmark of 4 before revision 4",
        |h, _| {
            add_progress_only_watch(h, 3, 4);
            h.watches[1].request.filters.no_put = true;
        },
        |h, _| h.watches[1].request.filters.no_put = false,
    ),
    pair("C5", "a bookmark before a delete", "a bookmark of 5 before revision 5", add_delete, |h, _| {
        h.watches[0].responses.insert(4, response(120, 5, ResponseKind::Progress));
    }),
    pair(
        "C5",
        "a bookmark above its interval's last event",
        "a bookmark of 4 before revision 4",
        |h, _| {
            add_progress_only_watch(h, 4, 4);
            h.watches[1].request.key = "c".into();
        },
        |h, _| h.watches[1].request.key = "b".into(),
    ),
    pair("C5", "an event below the bookmark", "revision 5 after a bookmark of 5", two_keys, |h, _| {
        let again = h.watches[0].responses[4].clone();
        h.watches[0].responses.push(again);
    })
    .also(&["C3"]),
    pair(
        "C31",
        "a resumption beyond an event",
        "never got revision 3",
        |h, _| resume(h, 1, 3),
        |h, _| resume(h, 1, 4),
    ),
    pair(
        "C31",
        "a resumption before any response",
        "never got revision 2",
        |h, _| resume(h, 0, 2),
        |h, _| resume(h, 0, 5),
    ),
    pair(
        "C31",
        "a resumption beyond a progress notification",
        "never got revision 4",
        |h, _| resume(h, 3, 4),
        |h, _| resume(h, 3, 5),
    ),
    pair(
        "C31",
        "a resumption beyond a catch-up response",
        "never got revision 4",
        |h, t| {
            two_revisions_in_one_response(h, t);
            resume(h, 1, 4);
        },
        |h, _| resume(h, 1, 5),
    ),
    pair(
        "C31",
        "a resumption after a fragment",
        "never got revision 5",
        |h, t| {
            add_fragments(h, t);
            resume(h, 6, 6);
        },
        |h, _| resume(h, 5, 6),
    ),
    pair(
        "C31",
        "a resumption beyond a delete",
        "never got revision 5",
        |h, t| {
            add_delete(h, t);
            resume(h, 5, 6);
        },
        |h, _| resume(h, 4, 6),
    ),
    pair(
        "C31",
        "a resumption after the header of a cancellation",
        "never got revision 3",
        |h, t| {
            cancel_watch(h, t);
            resume(h, 2, 3);
        },
        |h, _| resume(h, 2, 4),
    ),
    pair(
        "C31",
        "a resumption of a watch with a later start",
        "never got revision 3",
        |h, t| {
            second_watch(h, t);
            resume(h, 0, 3);
        },
        |h, _| resume(h, 0, 4),
    ),
    pair(
        "C31",
        "a resumption beyond an unwatched revision",
        "never got revision 4",
        |h, t| {
            unwatched(h, t);
            resume(h, 4, 6);
        },
        |h, _| resume(h, 3, 6),
    ),
    pair(
        "C31",
        "a cancellation on a stream that stays open",
        "its stream has stayed open",
        |h, t| {
            add_compacted_watch(h, t);
            (h.watches[1].awaits_end, h.watches[1].closed) = (true, Some(SECOND));
        },
        |h, _| h.watches[1].closed = None,
    ),
];
