//! Notices that the keys approach the memory which the process may have, before the kernel kills it. Records count, too, where they
//! can't move to files (`eviction`).
//!
//! ```text
//! Enough --less than the margin is left--> Short --less than half of it is left--> Exhausted
//! ```
//!
//! A member that is short of memory refuses what its own clients would add, as with a full disk. It still follows its leader, so that a
//! cluster of equal members stops in this state, where deletes and compactions work. Only the writes of members with more memory take it
//! further. It then takes no more of them, and lets another member lead, so that the others go on without it.
//!
//! Deleted keys take more memory until they are compacted. A delete whose tombstones do not fit is refused, because it would kill the
//! member, and again at each start.

use std::time::Duration;

use bytes::Bytes;

use crate::node::memory_use::{MemoryUse, StoreUse};
use etchd_consensus::raft::{Entry, EntryKind};
use etchd_state::api::requests::{DeleteRangeRequest, Operation, RequestOp, TxnRequest};
use etchd_state::api::{cost, log_payload};
use etchd_state::apply::key_range;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Term;
use etchd_store::mvcc::{KeyRange, Store};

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
    /// True if something has happened that calls for another measurement.
    pub(super) is_outdated: bool,
    /// True if records that wait for their files have filled half of the margin.
    is_overrun: bool,
    /// The bytes that are left for deletes, if they are too few to delete all keys.
    room_for_tombstones: Option<u64>,
    /// The last term whose leader has sent entries that were not taken, since the memory is exhausted.
    pub(super) refused_term: Option<Term>,
}

#[derive(Clone, Copy)]
struct Measured {
    memory: MemoryUse,
    at: Monotonic,
    written: u64,
    next_file: u64,
}

impl Memory {
    /// True if a measurement is due. `written` is the sum of the bytes of records and of the log so far.
    pub(super) fn is_due(&self, store: &Store, written: u64, holds_writes: bool, now: Monotonic) -> bool {
        self.last.is_none_or(|last| {
            last.written.abs_diff(written) > last.memory.margin() / MEASUREMENTS_IN_MARGIN
                || self.is_outdated
                // Cleaning copies segments, and the sum stays the same.
                || last.next_file != store.next_file()
                || self.next_timeout(holds_writes).is_some_and(|at| at <= now)
                // A delete that was refused writes nothing, and the limit may have been raised for it.
                || self.room_for_tombstones.is_some() && last.at + INTERVAL <= now
        })
    }

    /// The time of the next measurement while the memory is short or the member `holds_writes`, even if nothing is written.
    pub(super) fn next_timeout(&self, holds_writes: bool) -> Option<Monotonic> {
        self.last.filter(|_| self.level > Level::Enough || holds_writes).map(|last| last.at + INTERVAL)
    }

    /// Takes a measurement.
    pub(super) fn measured(
        &mut self,
        memory: MemoryUse,
        store: &Store,
        size: StoreUse,
        written: u64,
        now: Monotonic,
    ) {
        let (records, room) = (store.bytes().total, memory.room_for_request());
        let all = store.tombstones_bytes(&KeyRange::From(Bytes::new())).max(records);
        self.room_for_tombstones = (memory.is_due_to(all) && all > room).then_some(room);
        self.is_overrun =
            memory.is_due_to(records) && memory.limit.saturating_sub(memory.used) < memory.margin() / 2;
        let memory = memory.least(size);
        (self.last, self.is_outdated) =
            (Some(Measured { memory, at: now, written, next_file: store.next_file() }), false);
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
        self.refused_term = self.refused_term.filter(|_| self.is_exhausted());
    }

    /// The last measurement, if clients may add nothing.
    pub(super) fn shortage(&self) -> Option<MemoryUse> {
        self.last.filter(|_| self.level > Level::Enough).map(|last| last.memory)
    }

    /// The bytes that the tombstones of a request would take and those that are left for them, if the latter are fewer.
    pub(super) fn lacks_room_to_delete(&self, payload: &Bytes, store: &Store) -> Option<(u64, u64)> {
        // Other requests are not decoded a second time.
        let room = self.room_for_tombstones.filter(|_| log_payload::peek_txn_or_delete(payload).is_some())?;
        let needed = match log_payload::decode(payload).ok()?.operation {
            Operation::DeleteRange(delete) => tombstones_bytes(&delete, store),
            Operation::Txn(txn) => tombstones_bytes_of_txn(&txn, store),
            _ => 0,
        };
        (needed > room).then_some((needed, room))
    }

    /// True if other members may add nothing either.
    pub(super) fn is_exhausted(&self) -> bool {
        self.level == Level::Exhausted || self.is_overrun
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

fn tombstones_bytes(delete: &DeleteRangeRequest, store: &Store) -> u64 {
    store.tombstones_bytes(&key_range(&delete.key, &delete.range_end))
}

/// The estimate for the branch that deletes more.
fn tombstones_bytes_of_txn(txn: &TxnRequest, store: &Store) -> u64 {
    let of_operation = |operation: &RequestOp| match operation {
        RequestOp::DeleteRange(delete) => tombstones_bytes(delete, store),
        RequestOp::Txn(nested) => tombstones_bytes_of_txn(nested, store),
        RequestOp::Put(_) | RequestOp::Range(_) | RequestOp::None => 0,
    };
    u64::max(txn.success.iter().map(of_operation).sum(), txn.failure.iter().map(of_operation).sum())
}
