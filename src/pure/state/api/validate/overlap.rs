//! Detects whether a branch of a transaction puts a key twice, or both puts and deletes it.
//!
//! The rules are those of etcd's `checkIntervals` with all their quirks. The deletes of a transaction count
//! before those of its nested transactions, and the deletes of a nested transaction count only after its
//! puts. The two branches of one nested transaction never conflict with each other. The ends of ranges are
//! compared as plain strings, so a range end of one zero byte gives an empty interval here, although
//! such a request deletes everything up to the end of the key space.
//!
//! etcd keeps an interval tree and copies sets upwards. Here the deletes are a map of disjoint intervals.
//! Small sets are merged into large ones, and to compare two sets the smaller one is walked. So the cost
//! stays at n log² n for any nesting.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::ops::Bound;

use foldhash::fast::FixedState;

use crate::api::requests::{DeleteRangeRequest, RequestOp};
use crate::api::status::{self, Status};

/// Fails with `DUPLICATE_KEY` if a branch, with its nested transactions, puts a key twice or both puts and deletes it.
pub(super) fn check(ops: &[RequestOp]) -> Result<(), Status> {
    // Nearly all transactions consist of a few plain operations, which need no sets.
    let nested = ops.iter().any(|op| matches!(op, RequestOp::Txn(_)));
    let clash = match ops.len() {
        _ if nested => collect_touched_keys(ops).is_none(),
        ..=PAIRWISE_OPS_MAX => has_conflict_pairwise(ops),
        _ => has_conflict_by_sorting(ops),
    };
    if clash { Err(status::DUPLICATE_KEY) } else { Ok(()) }
}

/// Up to this many operations, comparing every put with every operation is faster than building sets.
const PAIRWISE_OPS_MAX: usize = 16;

/// True if a put conflicts with another put or a delete. Nested transactions are not checked.
fn has_conflict_pairwise(ops: &[RequestOp]) -> bool {
    ops.iter().enumerate().any(|(index, op)| {
        let RequestOp::Put(put) = op else { return false };
        let put_twice = |other: &RequestOp| matches!(other, RequestOp::Put(other) if other.key == put.key);
        let deleted = |other: &RequestOp| {
            matches!(other, RequestOp::DeleteRange(delete) if {
                let (start, end) = deleted_interval(delete);
                start <= &put.key[..] && (&put.key[..], false) < end
            })
        };
        ops[..index].iter().any(put_twice) || ops.iter().any(deleted)
    })
}

/// True if a put conflicts with another put or a delete, for long lists without nested transactions. Keys often share
/// a long prefix, so they are sorted by hash. If a client makes the hashes collide, the keys break the tie, which
/// costs no more than a set of keys.
fn has_conflict_by_sorting(ops: &[RequestOp]) -> bool {
    let mut deletes = TouchedKeys::default();
    deletes.add_deletes(ops);
    let hasher = FixedState::default();
    let mut puts = Vec::with_capacity(ops.len());
    for op in ops {
        if let RequestOp::Put(put) = op {
            puts.push((hasher.hash_one(&put.key[..]), &put.key[..]));
        }
    }
    puts.sort_unstable();
    puts.windows(2).any(|pair| pair[0] == pair[1])
        || puts.iter().any(|(_, key)| deletes.deletes.contains_key(key))
}

/// Collects the keys that a branch puts and deletes; `None` if they conflict. It recurses as deeply as
/// `check_structure`, so all other work is in separate functions, which keeps the stack frames small.
fn collect_touched_keys(ops: &[RequestOp]) -> Option<TouchedKeys<'_>> {
    let mut all = TouchedKeys::default();
    all.add_deletes(ops);
    for op in ops {
        if let RequestOp::Txn(txn) = op {
            let success = collect_touched_keys(&txn.success)?;
            let failure = collect_touched_keys(&txn.failure)?;
            all.add_nested(success, failure)?;
        }
    }
    all.add_puts(ops)?;
    Some(all)
}

#[derive(Default)]
struct TouchedKeys<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: DisjointIntervals<'a>,
}

impl<'a> TouchedKeys<'a> {
    fn add_deletes(&mut self, ops: &'a [RequestOp]) {
        for op in ops {
            if let RequestOp::DeleteRange(delete) = op {
                let (start, end) = deleted_interval(delete);
                self.deletes.insert(start, end);
            }
        }
    }

    /// Adds the keys of a nested transaction's two branches; `None` if one of their puts conflicts with the keys
    /// collected so far. The branches never conflict with each other, because only one runs.
    fn add_nested(&mut self, success: TouchedKeys<'a>, failure: TouchedKeys<'a>) -> Option<()> {
        for branch in [&success, &failure] {
            if !disjoint(&self.puts, &branch.puts) || self.deletes.contains_any_key(&branch.puts) {
                return None;
            }
        }
        for branch in [success, failure] {
            self.puts = union(std::mem::take(&mut self.puts), branch.puts);
            self.deletes = std::mem::take(&mut self.deletes).union(branch.deletes);
        }
        Some(())
    }

    /// Adds the puts of a branch; `None` if one of them conflicts with what was collected before.
    fn add_puts(&mut self, ops: &'a [RequestOp]) -> Option<()> {
        for op in ops {
            if let RequestOp::Put(put) = op
                && (self.deletes.contains_key(&put.key) || !self.puts.insert(&put.key))
            {
                return None;
            }
        }
        Some(())
    }
}

/// The exclusive end of an interval: a key, or with `true` the first string after that key. `(k, false)`
/// sorts before `(k, true)`, and no other key lies between them.
type IntervalEnd<'a> = (&'a [u8], bool);

/// The start and exclusive end of a delete. As in etcd's check, a range end of `\0` has no special meaning here.
fn deleted_interval(delete: &DeleteRangeRequest) -> (&[u8], IntervalEnd<'_>) {
    let end =
        if delete.range_end.is_empty() { (&delete.key[..], true) } else { (&delete.range_end[..], false) };
    (&delete.key, end)
}

/// Disjoint intervals that are not empty, each from its start to its end.
#[derive(Default)]
struct DisjointIntervals<'a>(BTreeMap<&'a [u8], IntervalEnd<'a>>);

impl<'a> DisjointIntervals<'a> {
    /// Adds an interval, unless it is empty, and merges it with those that it overlaps or touches.
    fn insert(&mut self, mut start: &'a [u8], mut end: IntervalEnd<'a>) {
        if end <= (start, false) {
            return;
        }
        // Absorb every interval that overlaps or touches this one: the one that begins before the start, and those
        // that begin inside.
        while let Some((&other, &other_end)) = self.0.range(..=end.0).next_back() {
            if other_end < (start, false) {
                break;
            }
            self.0.remove(other);
            start = start.min(other);
            end = end.max(other_end);
        }
        self.0.insert(start, end);
    }

    fn contains_key(&self, key: &[u8]) -> bool {
        let before = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        before.is_some_and(|(_, &end)| (key, false) < end)
    }

    fn contains_any_key(&self, keys: &BTreeSet<&[u8]>) -> bool {
        if keys.len() <= self.0.len() {
            keys.iter().any(|key| self.contains_key(key))
        } else {
            self.0.iter().any(|(&start, &end)| {
                let from = keys.range::<[u8], _>((Bound::Included(start), Bound::Unbounded)).next();
                from.is_some_and(|&key| (key, false) < end)
            })
        }
    }

    fn union(self, other: DisjointIntervals<'a>) -> DisjointIntervals<'a> {
        let (mut large, small) = if self.0.len() < other.0.len() { (other, self) } else { (self, other) };
        for (start, end) in small.0 {
            large.insert(start, end);
        }
        large
    }
}

fn disjoint(a: &BTreeSet<&[u8]>, b: &BTreeSet<&[u8]>) -> bool {
    let (small, large) = if a.len() < b.len() { (a, b) } else { (b, a) };
    small.iter().all(|key| !large.contains(key))
}

fn union<'a>(a: BTreeSet<&'a [u8]>, b: BTreeSet<&'a [u8]>) -> BTreeSet<&'a [u8]> {
    let (mut large, small) = if a.len() < b.len() { (b, a) } else { (a, b) };
    large.extend(small);
    large
}
