//! The integer fields of nodes, and the comparison of key bytes as integers.
//!
//! Readers and the writer share the memory of all nodes, but the writer changes only nodes that no view can
//! reach. So no field is written while another thread uses it, and relaxed accesses suffice: publishing a view
//! also publishes its nodes. The atomics are there so that this needs no `unsafe`.

use std::cmp::Ordering;
use std::iter;

use crate::mvcc::versions::EntryCell;
use etchd_stdx::sync::{self, AtomicU32, AtomicU64};

/// A 32-bit field of a node.
#[derive(Default)]
pub(super) struct Field32(AtomicU32);

impl Field32 {
    #[inline]
    pub(crate) fn get(&self) -> u32 {
        self.0.load(sync::Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn set(&self, value: u32) {
        self.0.store(value, sync::Ordering::Relaxed);
    }
}

/// A 64-bit field of a node.
#[derive(Default)]
pub(super) struct Field64(AtomicU64);

impl Field64 {
    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(sync::Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, sync::Ordering::Relaxed);
    }
}

/// A slot in a node whose value can be copied from another slot.
pub(super) trait CopyableSlot {
    /// Overwrites this slot with the value of `from`.
    fn copy(&self, from: &Self);
}

impl CopyableSlot for Field32 {
    /// Overwrites this slot with the value of `from`.
    #[inline]
    fn copy(&self, from: &Field32) {
        self.set(from.get());
    }
}

impl CopyableSlot for Field64 {
    /// Overwrites this slot with the value of `from`.
    #[inline]
    fn copy(&self, from: &Field64) {
        self.set(from.get());
    }
}

impl CopyableSlot for EntryCell {
    /// Overwrites this slot with the value of `from`.
    #[inline]
    fn copy(&self, from: &EntryCell) {
        self.set(from.get());
    }
}

/// Copies all slots, unrolled by four, because the compiler does not do that for atomics.
#[inline]
pub(super) fn copy_all<P: CopyableSlot>(to: &[P], from: &[P]) {
    let ((to, to_rest), (from, from_rest)) = (to.as_chunks::<4>(), from.as_chunks::<4>());
    for (to, from) in iter::zip(to, from) {
        (0..4).for_each(|at| to[at].copy(&from[at]));
    }
    iter::zip(to_rest, from_rest).for_each(|(to, from)| to.copy(from));
}

/// Shifts all values up by one slot, which frees the first.
#[inline]
pub(super) fn move_up<P: CopyableSlot>(places: &[P]) {
    places.windows(2).rev().for_each(|pair| pair[1].copy(&pair[0]));
}

/// Shifts all values down by one slot, overwriting the first.
#[inline]
pub(super) fn move_down<P: CopyableSlot>(places: &[P]) {
    places.windows(2).for_each(|pair| pair[0].copy(&pair[1]));
}

/// The first eight bytes as a big-endian integer. Shorter input is padded with zeros.
#[inline]
fn zero_padded_u64(rest: &[u8]) -> u64 {
    match rest.first_chunk() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => rest.iter().enumerate().fold(0, |sum, (at, byte)| sum | u64::from(*byte) << (56 - 8 * at)),
    }
}

/// The eight bytes of `key` after the first `skipped`, as a big-endian integer, padded with zeros.
#[inline]
pub(in super::super) fn key_slice_u64(key: &[u8], skipped: usize) -> u64 {
    let rest = key.get(skipped..).unwrap_or_default();
    match (rest.first_chunk(), key.last_chunk()) {
        (Some(bytes), _) => u64::from_be_bytes(*bytes),
        // The rest is at the end of the last eight bytes.
        (None, Some(last)) => {
            u64::from_be_bytes(*last).checked_shl(u64::BITS - 8 * rest.len() as u32).unwrap_or(0)
        }
        (None, None) => zero_padded_u64(rest),
    }
}

/// An integer that holds some bytes of a key.
pub(super) trait KeyPrefixInt {
    /// The key bytes as a big-endian integer, which orders like them.
    fn value(&self) -> u64;
}

impl KeyPrefixInt for Field32 {
    #[inline]
    fn value(&self) -> u64 {
        u64::from(self.get())
    }
}

impl KeyPrefixInt for Field64 {
    #[inline]
    fn value(&self) -> u64 {
        self.get()
    }
}

/// Binary-searches keys by `starts`, which holds some bytes of each as an integer; `start` is that of the wanted
/// key. Returns its index or its insertion point. On a tie, `compare` orders the key at an index against the wanted
/// one.
#[inline]
pub(super) fn search<S: KeyPrefixInt>(
    starts: &[S],
    start: u64,
    compare: impl Fn(usize) -> Ordering,
) -> Result<usize, usize> {
    let mut low = starts.partition_point(|other| other.value() < start);
    let mut high = low + starts[low..].iter().take_while(|other| other.value() == start).count();
    while low < high {
        let middle = low.midpoint(high);
        match compare(middle) {
            Ordering::Less => low = middle + 1,
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => high = middle,
        }
    }
    Err(low)
}

/// The length of the common prefix of two keys.
#[inline]
pub(in super::super) fn shared_length(a: &[u8], b: &[u8]) -> usize {
    let mut shared = 0;
    for (a, b) in iter::zip(a.as_chunks().0, b.as_chunks().0) {
        match u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b) {
            0 => shared += 8,
            differing => return shared + differing.trailing_zeros() as usize / 8,
        }
    }
    shared + iter::zip(&a[shared..], &b[shared..]).take_while(|(a, b)| a == b).count()
}
