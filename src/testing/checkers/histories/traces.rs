//! Pairs for checker C14: two equal traces, and one that differs from them in one thing.

use super::{PairResult, problem};
use crate::checkers::traces::compare;
use crate::history::{TraceEvent, TraceHash};

type TraceEdit = fn(&mut Vec<TraceEvent>);

fn event(at: u64, what: u64, bytes: u64, crc: u32) -> TraceEvent {
    TraceEvent { at, what, bytes, crc }
}

/// Each row has the name of the fault, the text that C14 has to report, the change that both traces get, and
/// the change that only the second one gets.
const PAIRS: &[(&str, &str, TraceEdit, TraceEdit)] = &[
    ("an event more at the end", "4 events and 5", |_| {}, |events| events.push(event(9, 3, 2, 7))),
    (
        "an event less at the end",
        "5 events and 4",
        |events| events.push(event(9, 3, 2, 7)),
        |events| events.truncate(4),
    ),
    ("nothing at all", "1 events and 0", |events| events.truncate(1), Vec::clear),
    (
        "an event left out",
        "event 1 differs in its time",
        |events| events[1].bytes = 0,
        |events| {
            events.remove(1);
        },
    ),
    (
        "an event twice",
        "event 2 differs in its time",
        |events| events[2].what = 9,
        |events| events.insert(1, event(2, 4, 20, 200)),
    ),
    ("another time", "event 3 differs in its time", |events| events[3].at = 5, |events| events[3].at = 6),
    ("another kind", "event 0 differs in its kind", |events| events[0].what = 4, |events| events[0].what = 3),
    (
        "another length",
        "event 2 differs in its length",
        |events| events[2].bytes = 0,
        |events| events[2].bytes = 1,
    ),
    (
        "another content",
        "event 2 differs in its content",
        |events| events[2].crc = 0,
        |events| events[2].crc = 1,
    ),
    (
        "another order at one time",
        "event 1 differs in its kind",
        |events| events[2].at = 2,
        |events| {
            events.swap(1, 2);
        },
    ),
    (
        "another order of two alike",
        "event 1 differs in its content",
        |events| events[2] = TraceEvent { crc: 201, ..events[1] },
        |events| events.swap(1, 2),
    ),
    (
        "two events have changed their lengths",
        "event 0 differs in its length",
        |events| events.rotate_left(1),
        |events| (events[0].bytes, events[1].bytes) = (events[1].bytes, events[0].bytes),
    ),
];

/// Hashes the events into a trace, which also stores them if `keep`.
fn trace(events: &[TraceEvent], keep: bool) -> TraceHash {
    let mut trace = TraceHash::new(keep);
    events.iter().for_each(|event| trace.push(*event));
    trace
}

/// Tests the determinism checker (C14) with each row of `PAIRS`, twice: with all events kept, where it has to name the
/// first difference, and with hashes alone.
pub(super) fn check_histories() -> Vec<PairResult> {
    let check = |(name, says, both, other): &(&'static str, &str, TraceEdit, TraceEdit)| {
        let mut events =
            vec![event(1, 3, 10, 100), event(2, 4, 20, 200), event(3, 5, 30, 300), event(4, 6, 40, 400)];
        both(&mut events);
        let one = events.clone();
        other(&mut events);
        let found =
            |keep: bool, with: &[TraceEvent]| Vec::from_iter(compare(&trace(&one, keep), &trace(with, keep)));
        let blamed = [found(true, &one), found(false, &one)].concat();
        let named = problem("C14", says, &[], &blamed, &found(true, &events));
        let hashed = found(false, &events).is_empty().then(|| "the hashes are equal".to_owned());
        PairResult { checker: "C14", name, problem: named.or(hashed) }
    };
    PAIRS.iter().map(check).collect()
}
