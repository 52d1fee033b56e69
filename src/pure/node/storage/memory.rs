//! Notices that the data approaches the memory which the process may have, before the kernel kills it.
//!
//! ```text
//! Enough --less than the margin is left--> Short --less than half of it is left--> Exhausted
//! ```
//!
//! A member that is short of memory refuses what its own clients would add, as with a full disk. It still follows its leader, so that a
//! cluster of equal members stops in this state, where deletes and compactions work. Only the writes of members with more memory take it
//! further. It then takes no more of them, and lets another member lead, so that the others go on without it.

use std::time::Duration;

use crate::pure::api::requests::Operation;
use crate::pure::api::{cost, log_payload};
use crate::pure::node::memory_use::MemoryUse;
use crate::pure::raft::{Entry, EntryKind};
use crate::stdx::time::Monotonic;

/// The time between two measurements while the memory is short.
const INTERVAL: Duration = Duration::from_secs(1);
/// The memory is measured this often while writes could use up the margin.
const MEASUREMENTS_IN_MARGIN: u64 = 32;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    #[default]
    Enough,
    Short,
    Exhausted,
}

/// What the last measurement has shown. A member that nobody measures always has enough.
#[derive(Default)]
pub(super) struct Memory {
    level: Level,
    last: Option<Measured>,
    /// True if entries of the leader were not taken since the memory is exhausted.
    pub(super) has_refused_entries: bool,
}

#[derive(Clone, Copy)]
struct Measured {
    memory: MemoryUse,
    at: Monotonic,
    written: u64,
}

impl Memory {
    /// True if a measurement is due. `written` is the sum of the bytes of records and of the log so far.
    pub(super) fn is_due(&self, written: u64, now: Monotonic) -> bool {
        self.last.is_none_or(|last| {
            last.written.abs_diff(written) > last.memory.margin() / MEASUREMENTS_IN_MARGIN
                || self.next_timeout().is_some_and(|at| at <= now)
        })
    }

    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.last.filter(|_| self.level > Level::Enough).map(|last| last.at + INTERVAL)
    }

    /// Takes a measurement. `records` are the bytes of all records.
    pub(super) fn measured(&mut self, memory: MemoryUse, records: u64, written: u64, now: Monotonic) {
        self.last = Some(Measured { memory, at: now, written });
        let (left, margin) = (memory.limit.saturating_sub(memory.used), memory.margin());
        // A level ends later than it begins, so that it does not change with each request.
        let is_below = |level, bytes| left < bytes + if self.level >= level { margin / 8 } else { 0 };
        self.level = if !memory.is_due_to(records) || !is_below(Level::Short, margin) {
            Level::Enough
        } else if is_below(Level::Exhausted, margin / 2) {
            Level::Exhausted
        } else {
            Level::Short
        };
        self.has_refused_entries &= self.is_exhausted();
    }

    /// The last measurement, if clients may add nothing.
    pub(super) fn shortage(&self) -> Option<MemoryUse> {
        self.last.filter(|_| self.level > Level::Enough).map(|last| last.memory)
    }

    /// True if other members may add nothing either.
    pub(super) fn is_exhausted(&self) -> bool {
        self.level == Level::Exhausted
    }
}

/// True if the entry would be refused as a request of a client.
pub(super) fn adds_data(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal
        && log_payload::decode(&entry.payload).is_ok_and(|request| match &request.operation {
            Operation::Txn(txn) => cost::of_txn(txn) > 0,
            operation => matches!(operation, Operation::Put(_) | Operation::LeaseGrant(_)),
        })
}
