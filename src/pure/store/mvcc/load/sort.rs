//! Sorts entries by their keys.
//!
//! Reading a key costs a cache miss, so each key is read once per round and turned into an integer code. Only keys
//! with equal codes need another round. The code describes a key relative to a pivot, which is one of the keys:
//! the length of their common prefix, and the seven bytes that follow. A round therefore gets past the prefix that
//! most keys share, even if a few keys are quite different.

use std::cmp::Ordering;

use crate::mvcc::index::{key_slice_u64, shared_length};
use crate::mvcc::versions::EntryRef;
use etchd_stdx::workers::Workers;

/// An entry with its sort code for the current round.
#[derive(Clone, Copy)]
struct CodedEntry {
    code: u64,
    entry: EntryRef,
}

/// The number of key bytes in a code. The code's highest byte is the key's rank relative to the pivot.
const CODE_BYTES: usize = 7;
/// The rank of keys that begin with the whole pivot, and the maximum length of a pivot. The rank of a smaller key
/// is the length of the prefix that it shares with the pivot, and that of a greater key is `2 * MIDDLE` minus that
/// length.
const MIDDLE: usize = 127;
/// Fewer entries than this are sorted by their whole keys.
const CODED_MIN: usize = 8;
/// Entries that still have equal codes after this many rounds are sorted by their whole keys, too.
const ROUNDS_MAX: u32 = 16;
/// Fewer entries than this are not worth starting threads for.
const SPREAD_MIN: usize = if cfg!(test) { 64 } else { 32 * 1024 };
/// Parts for each thread. With several, a thread that is slow does not keep the others waiting for long.
const PARTS_PER_THREAD: usize = 8;
/// A key is prefetched this many keys before it is read.
const AHEAD: usize = 32;

/// Returns `entries` sorted by key. Their keys must be distinct, and `count` is how many there are.
pub(super) fn sorted_by_key(
    entries: impl Iterator<Item = EntryRef>,
    count: usize,
    workers: Workers,
) -> Vec<EntryRef> {
    let mut coded = Vec::with_capacity(count);
    entries.for_each(|entry| coded.push(CodedEntry { code: 0, entry }));
    sort(&mut coded, SortRound { skipped: 0, left: ROUNDS_MAX }, workers);
    coded.into_iter().map(|coded| coded.entry).collect()
}

#[derive(Clone, Copy)]
struct SortRound {
    /// The length of the prefix that all keys share, if short keys are padded with zeros.
    skipped: usize,
    /// The number of rounds left.
    left: u32,
}

/// The part of a key that the others are compared with in a round.
#[derive(Clone, Copy)]
struct SortPivot<'a> {
    bytes: &'a [u8],
    round: SortRound,
}

impl<'a> SortPivot<'a> {
    /// Makes a pivot of `key`: at most `MIDDLE` bytes that follow the prefix which this round skips.
    fn new(key: &'a [u8], round: SortRound) -> SortPivot<'a> {
        let rest = key.get(round.skipped..).unwrap_or_default();
        SortPivot { bytes: &rest[..rest.len().min(MIDDLE)], round }
    }

    /// The sort code of `key` relative to this pivot. A smaller code means a smaller key; equal codes need another
    /// round.
    fn code_of(self, key: &[u8]) -> u64 {
        let rest = key.get(self.round.skipped..).unwrap_or_default();
        let shared = shared_length(rest, self.bytes);
        let rank = match self.bytes.get(shared) {
            None => MIDDLE,
            own if rest.get(shared) < own => shared,
            _ => 2 * MIDDLE - shared,
        };
        (rank as u64) << (8 * CODE_BYTES) | key_slice_u64(key, self.round.skipped + shared) >> 8
    }

    /// Sets each entry's sort code relative to this pivot.
    fn assign_codes(self, all: &mut [CodedEntry]) {
        all.iter().take(AHEAD).for_each(|coded| coded.entry.prefetch_for_pass(false));
        for at in 0..all.len() {
            if let Some(later) = all.get(at + AHEAD) {
                later.entry.prefetch_for_pass(false);
            }
            all[at].code = self.code_of(all[at].entry.entry().key());
        }
    }

    /// The round that sorts the keys that are tied at `code`. It skips the bytes that they are now known to share.
    fn next_round(self, code: u64) -> SortRound {
        let rank = (code >> (8 * CODE_BYTES)) as usize;
        let shared = match rank.cmp(&MIDDLE) {
            Ordering::Less => rank,
            Ordering::Equal => self.bytes.len(),
            Ordering::Greater => 2 * MIDDLE - rank,
        };
        SortRound { skipped: self.round.skipped + shared + CODE_BYTES, left: self.round.left - 1 }
    }

    /// Sorts each run of equal codes.
    fn break_ties(self, sorted: &mut [CodedEntry]) {
        for tie in sorted.chunk_by_mut(|a, b| a.code == b.code).filter(|tie| tie.len() > 1) {
            sort(tie, self.next_round(tie[0].code), Workers::ALONE);
        }
    }
}

/// Sorts entries by key: by their codes relative to the middle entry, and then each tie in a further round.
fn sort(all: &mut [CodedEntry], round: SortRound, workers: Workers) {
    if all.len() < CODED_MIN || round.left == 0 {
        return all.sort_unstable_by(|a, b| a.entry.entry().key().cmp(b.entry.entry().key()));
    }
    let middle = all[all.len() / 2].entry;
    let pivot = SortPivot::new(middle.entry().key(), round);
    if workers.threads() == 1 || all.len() < SPREAD_MIN {
        pivot.assign_codes(all);
        all.sort_unstable_by_key(|coded| coded.code);
        return pivot.break_ties(all);
    }
    let part = all.len().div_ceil(workers.threads() * PARTS_PER_THREAD);
    workers.map(all.chunks_mut(part), |part| pivot.assign_codes(part));
    sort_by_code(all, workers);
    // Parts end where the code changes. A tie that is larger than a part needs all threads itself.
    let (mut parts, mut rest) = (Vec::new(), all);
    while let Some(&CodedEntry { code, .. }) = rest.get(part - 1) {
        let (next, after) = rest.split_at_mut(rest.partition_point(|coded| coded.code <= code));
        let tie_at = next.partition_point(|coded| coded.code < code);
        if next.len() - tie_at > part {
            let (before, tie) = next.split_at_mut(tie_at);
            sort(tie, pivot.next_round(code), workers);
            parts.push(before);
        } else {
            parts.push(next);
        }
        rest = after;
    }
    parts.push(rest);
    workers.map(parts, |part| pivot.break_ties(part));
}

/// Halves the entries by their codes until each thread has a part, and sorts the parts.
fn sort_by_code(all: &mut [CodedEntry], workers: Workers) {
    let mut parts = vec![all];
    while parts.len() < workers.threads() {
        let halves = workers.map(parts, |part| {
            let middle = part.len() / 2;
            if middle > 0 {
                part.select_nth_unstable_by_key(middle, |coded| coded.code);
            }
            <[_; 2]>::from(part.split_at_mut(middle))
        });
        parts = halves.into_iter().flatten().collect();
    }
    workers.map(parts, |part| part.sort_unstable_by_key(|coded| coded.code));
}
