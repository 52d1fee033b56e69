//! A leaf: consecutive keys, each with its entry.
//!
//! All keys that can ever be in a leaf are between two fences, so they share a prefix, which comparisons skip. The
//! leaf stores the next four bytes of each key. These decide nearly all comparisons without reading the entries,
//! most of which are not in the CPU cache.

use std::cmp::Ordering;
use std::iter;

use super::change::FenceKeys;
use super::numbers::{Field32, Field64, copy_all, key_slice_u64, move_down, move_up, search};
use super::slab::SlabNode;
use crate::mvcc::versions::{EntryCell, EntryRef, KeyEntry};
use etchd_stdx::types::Revision;

/// The most keys in a leaf. The leaf has exactly six cache lines.
pub(super) const KEYS_MAX: usize = 30;

/// A leaf.
#[derive(Default)]
#[repr(C, align(64))]
pub(super) struct LeafNode {
    born: Field64,
    /// One bit for each key in order, beginning with the lowest: set if the key is live.
    live: Field32,
    len: Field32,
    /// The length of the prefix that all keys share.
    skipped: Field32,
    starts: [Field32; KEYS_MAX],
    entries: [EntryCell; KEYS_MAX],
}

// Loom's atomics are larger.
#[cfg(not(etchd_loom))]
const _: () = assert!(size_of::<LeafNode>() == 6 * 64);

/// A leaf's data about one key.
#[derive(Clone, Copy)]
pub(super) struct LeafItem {
    pub start: u32,
    pub entry: EntryRef,
    pub is_live: bool,
}

/// A mask of the lowest `count` bits. `count` is at most [`KEYS_MAX`].
pub(super) fn low_bits(count: usize) -> u32 {
    (1 << count) - 1
}

/// The four bytes of `key` after the first `skipped`, as a big-endian integer, padded with zeros.
#[inline]
pub(super) fn key_slice_u32(key: &[u8], skipped: usize) -> u32 {
    (key_slice_u64(key, skipped) >> 32) as u32
}

impl SlabNode for LeafNode {
    /// The generation in which the node was created.
    #[inline]
    fn born(&self) -> u64 {
        self.born.get()
    }

    /// Overwrites this node with a copy of `from` that belongs to the generation `born`.
    fn copy(&self, from: &LeafNode, born: u64) {
        let len = from.len();
        self.born.set(born);
        self.live.set(from.live.get());
        self.len.set(len as u32);
        self.skipped.set(from.skipped.get());
        copy_all(&self.starts[..len], &from.starts[..len]);
        copy_all(&self.entries[..len], &from.entries[..len]);
    }

    /// Makes this an empty node of the generation `born`.
    fn clear(&self, born: u64) {
        self.born.set(born);
        self.fill(0, iter::empty());
    }
}

impl LeafNode {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len.get() as usize
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.len() == KEYS_MAX
    }

    /// The length of the prefix that all keys of the leaf share, and that comparisons skip.
    pub(crate) fn skipped(&self) -> usize {
        self.skipped.get() as usize
    }

    /// One bit for each key: set if it is live.
    pub(crate) fn live(&self) -> u32 {
        self.live.get()
    }

    /// The entry at an index below [`LeafNode::len`].
    #[inline]
    pub(crate) fn entry(&self, at: usize) -> KeyEntry<'_> {
        self.entries[at].entry().expect("each key has an entry")
    }

    /// The index of the key, or the index where it would be inserted.
    #[inline]
    pub(crate) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let start = key_slice_u32(key, self.skipped());
        search(&self.starts[..self.len()], u64::from(start), |at| self.entry(at).key().cmp(key))
    }

    /// The entry that probably has this key, found by comparing only the four stored bytes. The caller must verify
    /// it.
    pub(crate) fn guess(&self, key: &[u8]) -> Option<KeyEntry<'_>> {
        let start = u64::from(key_slice_u32(key, self.skipped()));
        search(&self.starts[..self.len()], start, |_| Ordering::Equal).ok().map(|at| self.entry(at))
    }

    /// The stored key bytes, the entry and the live flag of the key at index `at`.
    pub(crate) fn item(&self, at: usize) -> LeafItem {
        let entry = self.entries[at].get().expect("each key has an entry");
        LeafItem { start: self.starts[at].get(), entry, is_live: self.live() >> at & 1 == 1 }
    }

    pub(crate) fn items(&self) -> impl Iterator<Item = LeafItem> {
        (0..self.len()).map(|at| self.item(at))
    }

    /// Stores the key bytes and the entry of `item` at index `at`. The caller must update the live bit.
    fn set(&self, at: usize, item: LeafItem) {
        self.starts[at].set(item.start);
        self.entries[at].set(Some(item.entry));
    }

    /// Replaces all keys with `items`, which may come from this leaf itself. `skipped` is the length of their
    /// shared prefix.
    pub(crate) fn fill(&self, skipped: usize, items: impl Iterator<Item = LeafItem>) {
        let (mut live, mut len) = (0, 0);
        for item in items {
            self.set(len, item);
            live |= u32::from(item.is_live) << len;
            len += 1;
        }
        self.live.set(live);
        self.len.set(len as u32);
        self.skipped.set(skipped as u32);
    }

    /// Moves the keys from index `middle` on to an empty leaf.
    pub(crate) fn split(&self, middle: usize, right: &LeafNode) {
        right.fill(self.skipped(), (middle..self.len()).map(|at| self.item(at)));
        self.live.set(self.live() & low_bits(middle));
        self.len.set(middle as u32);
    }

    /// Lengthens the prefix that comparisons skip to what the new `fences` share, if that is worth rereading all
    /// keys.
    pub(crate) fn extend_skipped_prefix(&self, fences: FenceKeys) {
        let (first, last) = (self.starts[0].get(), self.starts[self.len() - 1].get());
        // It is worth it only if at least half of the stored bytes are the same for all keys.
        if (first ^ last).leading_zeros() < u32::BITS / 2 {
            return;
        }
        let skipped = fences.shared_prefix_len().unwrap_or(0);
        if skipped > self.skipped() {
            self.skipped.set(skipped as u32);
            self.recompute_starts();
        }
    }

    /// Recomputes the four bytes stored for each key, after the length of the skipped prefix has changed.
    pub(crate) fn recompute_starts(&self) {
        let skipped = self.skipped();
        (0..self.len()).for_each(|at| self.starts[at].set(key_slice_u32(self.entry(at).key(), skipped)));
    }

    /// Adds a live key at the index that [`LeafNode::search`] returned. The leaf must not be full.
    pub(crate) fn insert(&self, at: usize, entry: EntryRef, key: &[u8]) {
        let len = self.len();
        move_up(&self.starts[at..=len]);
        move_up(&self.entries[at..=len]);
        self.set(at, LeafItem { start: key_slice_u32(key, self.skipped()), entry, is_live: true });
        let (live, below) = (self.live(), low_bits(at));
        self.live.set(live & below | (live & !below) << 1 | 1 << at);
        self.len.set(len as u32 + 1);
    }

    pub(crate) fn remove(&self, at: usize) {
        let len = self.len();
        move_down(&self.starts[at..len]);
        move_down(&self.entries[at..len]);
        let (live, below) = (self.live(), low_bits(at));
        self.live.set(live & below | live >> 1 & !below);
        self.len.set(len as u32 - 1);
    }

    /// Marks the leading `entries` that are in this leaf as live or dead, and returns their number. `entries` must
    /// be in key order, and the first must be in this leaf.
    pub(crate) fn mark(&self, entries: &[EntryRef], is_live: bool) -> usize {
        let first = self.search(entries[0].entry().key()).expect("the index has the key");
        let mut done = 0;
        for at in first..self.len() {
            if done < entries.len() && self.entries[at].get() == Some(entries[done]) {
                self.live.set(self.live() & !(1 << at) | u32::from(is_live) << at);
                done += 1;
            }
        }
        done
    }

    /// A bitmask of the keys at indices `from..to` that were live at `revision`.
    pub(crate) fn live_at(&self, revision: Revision, from: usize, to: usize) -> u32 {
        let is_live = |at: usize| self.entry(at).at(revision).is_some_and(|version| version.is_live());
        (from..to).fold(0, |live, at| live | u32::from(is_live(at)) << at)
    }
}
