//! Whether the server has kept its promises during the run.
//!
//! Owns: what loads have written and seen ([`Log`]), and the judgement at the end.
//! Always true: a server that is right is never blamed. Times are those of the client, between which the
//! server has acted, and an answer that never came proves nothing.
//! Not here: events of watchers (`load::order`).

mod history;
mod written;

use std::collections::{BTreeMap, HashMap};

use foldhash::fast::RandomState;
use serde_derive::{Deserialize, Serialize};

use crate::load::kinds::Times;
use crate::load::{Nanos, STAMP_BYTES};
use crate::scenario::Keys;

pub use history::Seen;
pub use written::{Found, Written};

/// Keys of which each read and write is remembered, for each group of keys.
const SAMPLED_KEYS: u64 = 16;
/// Reads and writes that one load remembers on one thread. Later ones are not checked.
const SEEN_MAX: usize = 1 << 18;
/// Puts that one load remembers on one thread for slow watchers. Later ones count only if they are read.
const EVENTS_MAX: usize = 1 << 22;
/// Violations that are told in words.
const EXAMPLES_MAX: usize = 10;

/// What was wrong with reads and writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Verdict {
    /// Acknowledged writes that were looked for at the end.
    pub writes: u64,
    /// Those of them that the server has not kept.
    pub lost: u64,
    /// Keys whose value is not the one that was written.
    pub altered: u64,
    /// Reads and writes of single keys that were checked for linearizability.
    pub operations: u64,
    /// Those of them that contradict an earlier one.
    pub contradictions: u64,
    /// Times at which two clients held the same lock.
    pub shared_locks: u64,
    /// Some of what was wrong, in words.
    pub examples: Vec<String>,
}

impl Verdict {
    /// True if nothing was wrong.
    pub fn is_clean(&self) -> bool {
        self.lost + self.altered + self.contradictions + self.shared_locks == 0
    }

    fn example(&mut self, text: impl FnOnce() -> String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(text());
        }
    }
}

/// The time for which a client certainly held a lock.
#[derive(Clone, Copy, Debug)]
pub struct Hold {
    /// The number of the lock's key.
    pub lock: u64,
    /// When the client knew that it had the lock.
    pub from: Nanos,
    /// When it began to give the lock back.
    pub to: Nanos,
}

/// An acknowledged put, of which watchers have to hear.
#[derive(Clone, Copy, Debug)]
pub struct Event {
    /// The number of the key.
    pub key: u64,
    /// The revision of the put.
    pub revision: i64,
    /// When the put was due.
    pub due: Nanos,
}

/// What loads have written and seen of the keys with one prefix.
#[derive(Default)]
pub struct Log {
    /// What the keys begin with.
    pub prefix: String,
    /// One of so many keys is sampled.
    stride: u64,
    /// True if values are long enough to tell when their put was due.
    is_stamped: bool,
    /// Bytes of each value.
    value_bytes: usize,
    written: HashMap<u64, Written, RandomState>,
    seen: Vec<Seen>,
    holds: Vec<Hold>,
    /// True if slow watchers may leave events of these keys unread.
    keeps_events: bool,
    events: Vec<Event>,
}

impl Log {
    /// An empty log.
    pub fn new(keys: &Keys) -> Log {
        let stride = (keys.count / SAMPLED_KEYS).max(1);
        let value_bytes = keys.value_size.0;
        let is_stamped = value_bytes >= STAMP_BYTES;
        Log { prefix: keys.prefix.clone(), stride, is_stamped, value_bytes, ..Log::default() }
    }

    /// Lets the log remember each put, or not.
    pub fn keeping_events(self, keeps_events: bool) -> Log {
        Log { keeps_events, ..self }
    }

    /// The puts that it remembers, in no order.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Notes a put for watchers alone. Nobody looks for it at the end.
    pub fn event(&mut self, event: Event) {
        if self.keeps_events && self.events.len() < EVENTS_MAX {
            self.events.push(event);
        }
    }

    /// True if each read and write of a key is remembered.
    pub fn is_sampled(&self, key: u64) -> bool {
        key.is_multiple_of(self.stride) && self.seen.len() < SEEN_MAX
    }

    /// Notes a put that was acknowledged at this revision.
    pub fn put(&mut self, key: u64, times: Times, revision: i64) {
        self.written.entry(key).or_default().add(Written { count: 1, revision, stamp: times.due });
        self.event(Event { key, revision, due: times.due });
        if self.is_sampled(key) {
            let stamp = if self.is_stamped { times.due } else { 0 };
            self.seen.push(Seen::new(key, times, revision, stamp, true));
        }
    }

    /// Notes a read that has seen the put of this revision, which was due at `stamp`.
    pub fn got(&mut self, key: u64, times: Times, revision: i64, stamp: Nanos) {
        if self.is_sampled(key) {
            self.seen.push(Seen::new(key, times, revision, stamp, false));
        }
    }

    /// Notes that a lock was held.
    pub fn held(&mut self, hold: Hold) {
        if self.holds.len() < SEEN_MAX {
            self.holds.push(hold);
        }
    }

    /// True if there are writes that have to be found at the end.
    pub fn has_writes(&self) -> bool {
        !self.written.is_empty()
    }

    fn add(&mut self, other: Log) {
        for (key, written) in other.written {
            self.written.entry(key).or_default().add(written);
        }
        self.seen.extend(other.seen);
        self.holds.extend(other.holds);
        self.events.extend(other.events);
    }
}

/// Adds the logs of all loads and threads, by prefix.
pub fn merge(logs: impl IntoIterator<Item = Log>) -> BTreeMap<String, Log> {
    let mut all: BTreeMap<String, Log> = BTreeMap::new();
    for log in logs {
        match all.get_mut(&log.prefix) {
            Some(known) => known.add(log),
            None => drop(all.insert(log.prefix.clone(), log)),
        }
    }
    all
}

impl Log {
    /// Judges everything but the writes that have to be found at the end.
    pub fn evaluate(&mut self, verdict: &mut Verdict) {
        history::evaluate(&self.prefix, &mut self.seen, verdict);
        self.holds.sort_by_key(|hold| (hold.lock, hold.from));
        for pair in self.holds.windows(2) {
            if pair[0].lock == pair[1].lock && pair[1].from < pair[0].to {
                verdict.shared_locks += 1;
                verdict.example(|| format!("two clients held the lock {}{:08}", self.prefix, pair[0].lock));
            }
        }
    }
}
