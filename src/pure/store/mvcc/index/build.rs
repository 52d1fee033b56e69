//! Bulk-loads an index from sorted keys.

use super::change::FenceKeys;
use super::inner::{CHILDREN_MAX, ChildSubtree, SubtreeTotals};
use super::leaf::{KEYS_MAX, LeafItem, LeafNode, key_slice_u32};
use super::{IndexRoot, KeyIndex};
use crate::mvcc::KeyVersion;
use crate::mvcc::versions::EntryRef;
use etchd_stdx::workers::Workers;

/// Leaves and nodes are not quite full, so that some keys can be added.
const KEYS: usize = KEYS_MAX - KEYS_MAX / 8;
const CHILDREN: usize = CHILDREN_MAX - CHILDREN_MAX / 8;

/// The number of leaves that a thread fills at a time.
const LEAVES_PER_PART: usize = if cfg!(test) { 3 } else { 512 };

/// Fills the `nth` leaf with its share of the `sorted` keys, and returns their totals. Calls `each` with every
/// entry and its newest version.
fn fill(
    leaf: &LeafNode,
    sorted: &[EntryRef],
    nth: usize,
    mut each: impl FnMut(EntryRef, &KeyVersion),
) -> SubtreeTotals {
    let rest = &sorted[nth * KEYS..];
    let fences = FenceKeys { low: (nth > 0).then_some(rest[0]), high: rest.get(KEYS).copied() };
    let (skipped, mut totals) = (fences.shared_prefix_len().unwrap_or(0), SubtreeTotals::default());
    let items = rest.iter().take(KEYS).enumerate().map(|(at, entry)| {
        // The next leaf needs these, up to its upper fence.
        if let Some(later) = rest.get(at + KEYS + 1) {
            later.prefetch_for_pass(true);
        }
        let newest = entry.entry().newest();
        each(*entry, &newest);
        let is_live = newest.is_live();
        let changed = if is_live { newest.create } else { newest.main };
        totals = totals.combined_with(SubtreeTotals { live: u32::from(is_live), changed });
        LeafItem { start: key_slice_u32(entry.entry().key(), skipped), entry: *entry, is_live }
    });
    leaf.fill(skipped, items);
    totals
}

impl KeyIndex {
    /// Builds an index from entries in ascending key order. Reading all entries is slow, so `visit` lets the caller
    /// inspect them in the same pass: it gets an accumulator for the current chunk of keys, an entry, and its
    /// newest version. The accumulators are returned in key order.
    pub(crate) fn from_sorted<T: Default + Send>(
        sorted: &[EntryRef],
        workers: Workers,
        visit: impl Fn(&mut T, EntryRef, &KeyVersion) + Sync,
    ) -> (KeyIndex, Vec<T>) {
        let mut index = KeyIndex { keys: sorted.len(), ..KeyIndex::default() };
        let leaves = sorted.iter().step_by(KEYS).enumerate().map(|(nth, first)| {
            // The first leaf is there already.
            let node = if nth == 0 { index.root.node } else { index.leaves.alloc_empty() };
            ChildSubtree { first: (nth > 0).then_some(*first), node, totals: SubtreeTotals::default() }
        });
        let mut level: Vec<ChildSubtree> = leaves.collect();
        let notes = workers.map(level.chunks_mut(LEAVES_PER_PART).enumerate(), |(part, children)| {
            let mut noted = T::default();
            for (child, nth) in children.iter_mut().zip(part * LEAVES_PER_PART..) {
                let each = |entry, newest: &KeyVersion| visit(&mut noted, entry, newest);
                child.totals = fill(index.leaves.get(child.node), sorted, nth, each);
            }
            noted
        });
        while level.len() > 1 {
            level = index.build_parent_level(&level);
            index.root.height += 1;
        }
        if let Some(root) = level.pop() {
            index.root = IndexRoot { node: root.node, totals: root.totals, ..index.root };
        }
        (index, notes)
    }

    /// Builds the inner nodes above the subtrees in `level`, and returns them. Each gets about the same number of
    /// children.
    fn build_parent_level(&mut self, level: &[ChildSubtree]) -> Vec<ChildSubtree> {
        let nodes = level.len().div_ceil(CHILDREN);
        let place = |nth: usize| level.len() * nth / nodes;
        let above = (0..nodes).map(|nth| {
            let children = &level[place(nth)..place(nth + 1)];
            let (low, high) = (children[0].first, level.get(place(nth + 1)).and_then(|next| next.first));
            let node = self.inners.alloc_empty();
            let inner = self.inners.get(node);
            inner.fill(FenceKeys { low, high }, children);
            ChildSubtree { first: low, node, totals: inner.sum() }
        });
        above.collect()
    }
}
