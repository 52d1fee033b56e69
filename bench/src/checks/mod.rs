//! Checks that the server kept the API's guarantees during the run.
//!
//! Owns: the record of what loads wrote and observed ([`ObservationLog`]), and the final verdict.
//! Always true: a correct server is never blamed. Timestamps are the client's, and the server acted somewhere
//! between them. A missing response proves nothing.
//! Not here: watch events (`load::order`).

mod history;
mod written;

use std::collections::{BTreeMap, HashMap};

use foldhash::fast::RandomState;
use serde_derive::{Deserialize, Serialize};

use crate::load::kinds::CallTimes;
use crate::load::{Nanos, STAMP_BYTES};
use crate::scenario::KeySet;

pub use history::KeyObservation;
pub use written::{AcknowledgedPuts, FinalKeyState};

/// How many keys of each key group have all their reads and writes recorded.
const SAMPLED_KEYS: u64 = 16;
/// The maximum number of reads and writes recorded per load and thread. Later ones are not checked.
const SEEN_MAX: usize = 1 << 18;
/// The maximum number of puts recorded for slow watchers, per load and thread. Later ones count only if a watcher
/// reads them.
const EVENTS_MAX: usize = 1 << 22;
/// The maximum number of violations described in text.
const EXAMPLES_MAX: usize = 10;

/// The consistency violations found in reads and writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsistencyVerdict {
    /// Acknowledged writes that were verified at the end.
    pub writes: u64,
    /// Acknowledged writes that the server lost.
    pub lost: u64,
    /// Keys whose value is not the one that was written.
    pub altered: u64,
    /// Reads and writes of single keys that were checked for linearizability.
    pub operations: u64,
    /// Operations that contradict an earlier one.
    pub contradictions: u64,
    /// How often two clients held the same lock.
    pub shared_locks: u64,
    /// Descriptions of the first few violations.
    pub examples: Vec<String>,
}

impl ConsistencyVerdict {
    /// True if there was no violation.
    pub fn is_clean(&self) -> bool {
        self.lost + self.altered + self.contradictions + self.shared_locks == 0
    }

    /// Adds the description of a violation, unless there are already `EXAMPLES_MAX`.
    fn add_example(&mut self, text: impl FnOnce() -> String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(text());
        }
    }
}

/// An interval during which a client certainly held a lock.
#[derive(Clone, Copy, Debug)]
pub struct LockHoldInterval {
    /// The number of the lock's key.
    pub lock: u64,
    /// When the client learned that it held the lock.
    pub from: Nanos,
    /// When it started to release the lock.
    pub to: Nanos,
}

/// An acknowledged put that watchers must receive.
#[derive(Clone, Copy, Debug)]
pub struct ExpectedEvent {
    /// The number of the key.
    pub key: u64,
    /// The revision of the put.
    pub revision: i64,
    /// When the put was due.
    pub due: Nanos,
}

/// What loads wrote and observed under one key prefix.
#[derive(Default)]
pub struct ObservationLog {
    /// The key prefix.
    pub prefix: String,
    /// Every `stride`-th key is sampled.
    stride: u64,
    /// True if values are long enough to carry their put's due time.
    is_stamped: bool,
    /// The value size in bytes.
    value_bytes: usize,
    written: HashMap<u64, AcknowledgedPuts, RandomState>,
    seen: Vec<KeyObservation>,
    holds: Vec<LockHoldInterval>,
    /// True if slow watchers may leave events of these keys unread.
    keeps_events: bool,
    events: Vec<ExpectedEvent>,
}

impl ObservationLog {
    /// An empty log.
    pub fn new(keys: &KeySet) -> ObservationLog {
        let stride = (keys.count / SAMPLED_KEYS).max(1);
        let value_bytes = keys.value_size.0;
        let is_stamped = value_bytes >= STAMP_BYTES;
        ObservationLog {
            prefix: keys.prefix.clone(),
            stride,
            is_stamped,
            value_bytes,
            ..ObservationLog::default()
        }
    }

    /// Sets whether the log records every put as an expected watch event, so that events that slow watchers never read
    /// can be counted.
    pub fn keeping_events(self, keeps_events: bool) -> ObservationLog {
        ObservationLog { keeps_events, ..self }
    }

    /// The puts that watchers must receive as events, unordered.
    pub fn events(&self) -> &[ExpectedEvent] {
        &self.events
    }

    /// Records a put as an event that watchers must receive, but not as a write to verify at the end. Does nothing
    /// unless the log keeps events and has fewer than `EVENTS_MAX`.
    pub fn record_event(&mut self, event: ExpectedEvent) {
        if self.keeps_events && self.events.len() < EVENTS_MAX {
            self.events.push(event);
        }
    }

    /// True if every read and write of `key` is recorded.
    pub fn is_sampled(&self, key: u64) -> bool {
        key.is_multiple_of(self.stride) && self.seen.len() < SEEN_MAX
    }

    /// Records a put that was acknowledged at `revision`.
    pub fn record_put(&mut self, key: u64, times: CallTimes, revision: i64) {
        self.written.entry(key).or_default().add(AcknowledgedPuts { count: 1, revision, stamp: times.due });
        self.record_event(ExpectedEvent { key, revision, due: times.due });
        if self.is_sampled(key) {
            let stamp = if self.is_stamped { times.due } else { 0 };
            self.seen.push(KeyObservation::new(key, times, revision, stamp, true));
        }
    }

    /// Records a read that observed the put with this `revision` and scheduled send time (`stamp`). Ignores keys that
    /// are not sampled.
    pub fn record_read(&mut self, key: u64, times: CallTimes, revision: i64, stamp: Nanos) {
        if self.is_sampled(key) {
            self.seen.push(KeyObservation::new(key, times, revision, stamp, false));
        }
    }

    /// Records that a lock was held, up to `SEEN_MAX` times.
    pub fn record_lock_hold(&mut self, hold: LockHoldInterval) {
        if self.holds.len() < SEEN_MAX {
            self.holds.push(hold);
        }
    }

    /// True if there are writes to verify at the end.
    pub fn has_writes(&self) -> bool {
        !self.written.is_empty()
    }

    /// Merges another log of the same key prefix into this one.
    fn add(&mut self, other: ObservationLog) {
        for (key, written) in other.written {
            self.written.entry(key).or_default().add(written);
        }
        self.seen.extend(other.seen);
        self.holds.extend(other.holds);
        self.events.extend(other.events);
    }
}

/// Merges the logs of all loads and threads, by prefix.
pub fn merge(logs: impl IntoIterator<Item = ObservationLog>) -> BTreeMap<String, ObservationLog> {
    let mut all: BTreeMap<String, ObservationLog> = BTreeMap::new();
    for log in logs {
        match all.get_mut(&log.prefix) {
            Some(known) => known.add(log),
            None => drop(all.insert(log.prefix.clone(), log)),
        }
    }
    all
}

impl ObservationLog {
    /// Checks that the sampled operations are linearizable and that no two clients held the same lock.
    pub fn evaluate(&mut self, verdict: &mut ConsistencyVerdict) {
        history::evaluate(&self.prefix, &mut self.seen, verdict);
        self.holds.sort_by_key(|hold| (hold.lock, hold.from));
        for pair in self.holds.windows(2) {
            if pair[0].lock == pair[1].lock && pair[1].from < pair[0].to {
                verdict.shared_locks += 1;
                verdict
                    .add_example(|| format!("two clients held the lock {}{:08}", self.prefix, pair[0].lock));
            }
        }
    }
}
