//! The numbers in nodes, and the bytes of keys that are compared as numbers.
//!
//! Readers and the writer share the memory of all nodes, but the writer changes only nodes that no view can
//! reach. So two threads never use the same number at the same time, and relaxed accesses suffice: what
//! publishes a view also publishes its nodes. The atomics are there so that this needs no `unsafe`.

use std::cmp::Ordering;
use std::iter;

use crate::mvcc::versions::EntryCell;
use etchd_stdx::sync::{self, AtomicU32, AtomicU64};

/// A number of 32 bits in a node.
#[derive(Default)]
pub(super) struct Half(AtomicU32);

impl Half {
    #[inline]
    pub(crate) fn get(&self) -> u32 {
        self.0.load(sync::Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn set(&self, value: u32) {
        self.0.store(value, sync::Ordering::Relaxed);
    }
}

/// A number of 64 bits in a node.
#[derive(Default)]
pub(super) struct Word(AtomicU64);

impl Word {
    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(sync::Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, sync::Ordering::Relaxed);
    }
}

/// A place in a node whose content can be copied to another one.
pub(super) trait Place {
    fn copy(&self, from: &Self);
}

impl Place for Half {
    #[inline]
    fn copy(&self, from: &Half) {
        self.set(from.get());
    }
}

impl Place for Word {
    #[inline]
    fn copy(&self, from: &Word) {
        self.set(from.get());
    }
}

impl Place for EntryCell {
    #[inline]
    fn copy(&self, from: &EntryCell) {
        self.set(from.get());
    }
}

/// Copies all contents, four at a time, because the compiler does not do that by itself with atomics.
#[inline]
pub(super) fn copy_all<P: Place>(to: &[P], from: &[P]) {
    let ((to, to_rest), (from, from_rest)) = (to.as_chunks::<4>(), from.as_chunks::<4>());
    for (to, from) in iter::zip(to, from) {
        (0..4).for_each(|at| to[at].copy(&from[at]));
    }
    iter::zip(to_rest, from_rest).for_each(|(to, from)| to.copy(from));
}

/// Copies each content to the next place, so that there is room at the first one.
#[inline]
pub(super) fn move_up<P: Place>(places: &[P]) {
    places.windows(2).rev().for_each(|pair| pair[1].copy(&pair[0]));
}

/// Copies each content to the place before it, over the first one.
#[inline]
pub(super) fn move_down<P: Place>(places: &[P]) {
    places.windows(2).for_each(|pair| pair[0].copy(&pair[1]));
}

/// The first eight bytes as a number. Shorter input is filled up with zeros.
#[inline]
fn start_of(rest: &[u8]) -> u64 {
    match rest.first_chunk() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => rest.iter().enumerate().fold(0, |sum, (at, byte)| sum | u64::from(*byte) << (56 - 8 * at)),
    }
}

/// The eight bytes of a key after those that are skipped, as [`start_of`] returns them.
#[inline]
pub(in super::super) fn start_at(key: &[u8], skipped: usize) -> u64 {
    let rest = key.get(skipped..).unwrap_or_default();
    match (rest.first_chunk(), key.last_chunk()) {
        (Some(bytes), _) => u64::from_be_bytes(*bytes),
        // The rest is at the end of the last eight bytes.
        (None, Some(last)) => {
            u64::from_be_bytes(*last).checked_shl(u64::BITS - 8 * rest.len() as u32).unwrap_or(0)
        }
        (None, None) => start_of(rest),
    }
}

/// A number made of some bytes of a key.
pub(super) trait Start {
    fn value(&self) -> u64;
}

impl Start for Half {
    #[inline]
    fn value(&self) -> u64 {
        u64::from(self.get())
    }
}

impl Start for Word {
    #[inline]
    fn value(&self) -> u64 {
        self.get()
    }
}

/// Finds a key among sorted ones, or the place where it would be. `compare` compares the key at a place with
/// the one that is looked for, and is called only if their starts are equal.
#[inline]
pub(super) fn search<S: Start>(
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

/// The number of bytes that both keys have in common at the front.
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
