//! Finds, counts and lists keys.

use std::sync::Arc;

use super::inner::{InnerNode, SubtreeTotals};
use super::leaf::{KEYS_MAX, LeafNode, low_bits};
use super::slab::{NodeId, node_at};
use super::{HEIGHT_MAX, IndexRoot};
use crate::mvcc::LOOK_AHEAD;
use crate::mvcc::versions::KeyEntry;
use etchd_stdx::prefetch;
use etchd_stdx::types::Revision;
use etchd_stdx::work::WorkBudget;

/// A borrowed, read-only state of the index.
#[derive(Clone, Copy)]
pub(in super::super) struct IndexRef<'a> {
    leaves: &'a [Arc<[LeafNode]>],
    inners: &'a [Arc<[InnerNode]>],
    root: IndexRoot,
}

/// The lower bound of an interval: exclusive if `is_after`, otherwise inclusive.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct LowerBound<'a> {
    pub key: &'a [u8],
    pub is_after: bool,
}

impl LowerBound<'_> {
    /// The index of the leaf's first key that is within the bound, or the leaf's length if there is none.
    fn first_index_in(self, leaf: &LeafNode) -> usize {
        match leaf.search(self.key) {
            Ok(at) => at + usize::from(self.is_after),
            Err(at) => at,
        }
    }
}

/// A count in progress.
struct KeyCount<'w> {
    revision: Revision,
    keys: u64,
    work: &'w mut WorkBudget,
}

impl<'a> IndexRef<'a> {
    pub(super) fn new(
        leaves: &'a [Arc<[LeafNode]>],
        inners: &'a [Arc<[InnerNode]>],
        root: IndexRoot,
    ) -> IndexRef<'a> {
        IndexRef { leaves, inners, root }
    }

    fn leaf(self, id: NodeId) -> &'a LeafNode {
        node_at(self.leaves, id)
    }

    fn inner(self, id: NodeId) -> &'a InnerNode {
        node_at(self.inners, id)
    }

    /// The number of live keys.
    pub(crate) fn live(self) -> u64 {
        u64::from(self.root.totals.live)
    }

    /// The entry of a key, whether it is live or deleted.
    pub(crate) fn find(self, key: &[u8]) -> Option<KeyEntry<'a>> {
        let mut node = self.root.node;
        for _ in 0..self.root.height {
            let inner = self.inner(node);
            node = inner.node(inner.search(key));
        }
        let leaf = self.leaf(node);
        leaf.search(key).ok().map(|at| leaf.entry(at))
    }

    /// Prefetches the nodes on the search paths of up to [`LOOK_AHEAD`] keys, and returns each key's probable
    /// entry, which the caller must verify. The searches descend level by level together, so that their cache
    /// misses overlap. `is_for_change` prefetches more of each node, because a change copies it.
    pub(crate) fn prefetch(
        self,
        keys: &[&[u8]],
        is_for_change: bool,
    ) -> impl Iterator<Item = Option<KeyEntry<'a>>> {
        let mut nodes = [self.root.node; LOOK_AHEAD];
        for height in (0..self.root.height).rev() {
            for (node, key) in nodes.iter_mut().zip(keys) {
                let inner = self.inner(*node);
                *node = inner.node(inner.search(key));
                // The few nodes further up are in the cache anyway.
                match height {
                    0 => prefetch::whole(self.leaf(*node)),
                    1 if is_for_change => prefetch::whole(self.inner(*node)),
                    1 => self.inner(*node).prefetch_for_search(),
                    2 if is_for_change => self.inner(*node).prefetch_for_search(),
                    _ => {}
                }
            }
        }
        keys.iter().zip(nodes).map(move |(key, node)| self.leaf(node).guess(key))
    }

    /// Counts the keys from `from` up to the exclusive `end` that were live at `revision`. Returns the count and,
    /// if the work budget ran out first, the last key counted, after which the caller resumes.
    ///
    /// Only leaves with keys that were created or deleted after the revision are scanned. All others are counted
    /// in O(log n).
    pub(crate) fn count(
        self,
        from: LowerBound<'_>,
        end: Option<&[u8]>,
        revision: Revision,
        work: &mut WorkBudget,
    ) -> (u64, Option<&'a [u8]>) {
        work.charge(1);
        let mut count = KeyCount { revision, keys: 0, work };
        let IndexRoot { node, height, totals } = self.root;
        let is_over = self.count_in_subtree(node, height, totals, Some(from), end, &mut count);
        (count.keys, is_over.err())
    }

    /// Adds the live keys of a subtree to `count`. `from` and `end` are set only if they fall inside it. If the
    /// work budget runs out, returns the last counted key as the error.
    fn count_in_subtree(
        self,
        node: NodeId,
        height: usize,
        totals: SubtreeTotals,
        from: Option<LowerBound<'_>>,
        end: Option<&[u8]>,
        count: &mut KeyCount<'_>,
    ) -> Result<(), &'a [u8]> {
        let is_unchanged = totals.changed <= count.revision;
        if is_unchanged && from.is_none() && end.is_none() {
            count.keys += u64::from(totals.live);
            return Ok(());
        }
        if height > 0 {
            let inner = self.inner(node);
            let first = from.map_or(0, |from| inner.search(from.key));
            let last = end.map_or(inner.len() - 1, |end| inner.search(end));
            for at in first..=last {
                let from = if at == first { from } else { None };
                let end = if at == last { end } else { None };
                self.count_in_subtree(inner.node(at), height - 1, inner.totals(at), from, end, count)?;
            }
            return Ok(());
        }
        let leaf = self.leaf(node);
        let first = from.map_or(0, |from| from.first_index_in(leaf));
        let last = end.map_or(leaf.len(), |end| leaf.search(end).unwrap_or_else(|at| at));
        if first >= last {
            return Ok(());
        }
        if is_unchanged {
            count.keys += u64::from((leaf.live() & low_bits(last) & !low_bits(first)).count_ones());
            return Ok(());
        }
        count.keys += u64::from(leaf.live_at(count.revision, first, last).count_ones());
        count.work.charge((last - first) as u32);
        if count.work.is_spent() { Err(leaf.entry(last - 1).key()) } else { Ok(()) }
    }

    /// The keys from a bound on that may have been live at a revision, in order. Keys that certainly were not are
    /// skipped, mostly without reading them. At the newest revision, exactly the live keys are returned.
    pub(crate) fn live_from(self, from: LowerBound<'_>, revision: Revision) -> LiveKeysIter<'a> {
        let IndexRoot { mut node, height, mut totals } = self.root;
        let mut path = [(0, 0); HEIGHT_MAX];
        for place in path[..height].iter_mut().rev() {
            let inner = self.inner(node);
            let at = inner.search(from.key);
            *place = (node, at as u32 + 1);
            node = inner.node(at);
            totals = inner.totals(at);
        }
        let mut live = LiveKeysIter { look: self, revision, path, leaf: self.leaf(node), left: 0 };
        live.enter_leaf(node, totals);
        live.left &= !low_bits(from.first_index_in(live.leaf));
        live
    }
}

/// An iterator over keys in order; see [`IndexRef::live_from`].
pub(in super::super) struct LiveKeysIter<'a> {
    look: IndexRef<'a>,
    revision: Revision,
    /// For each level above the leaves, lowest first: a node, and the index of its next subtree.
    path: [(NodeId, u32); HEIGHT_MAX],
    leaf: &'a LeafNode,
    /// One bit for each key of the leaf that is still to be returned.
    left: u32,
}

impl LiveKeysIter<'_> {
    /// Moves to a leaf and selects its live keys, or all of its keys if one was created or deleted after the
    /// revision.
    fn enter_leaf(&mut self, leaf: NodeId, totals: SubtreeTotals) {
        self.leaf = self.look.leaf(leaf);
        let all = low_bits(self.leaf.len());
        self.left = if totals.changed <= self.revision { self.leaf.live() } else { all };
    }

    /// Advances to the next leaf that may have live keys. Returns false if there is none.
    fn next_leaf(&mut self) -> bool {
        let mut level = 0;
        while level < self.look.root.height {
            let (node, next) = &mut self.path[level];
            let inner = self.look.inner(*node);
            let may_be_live = |at: &usize| {
                let totals = inner.totals(*at);
                totals.live > 0 || totals.changed > self.revision
            };
            let Some(at) = (*next as usize..inner.len()).find(may_be_live) else {
                level += 1;
                continue;
            };
            *next = at as u32 + 1;
            if level == 0 {
                if at + 1 < inner.len() {
                    prefetch::whole(self.look.leaf(inner.node(at + 1)));
                }
                self.enter_leaf(inner.node(at), inner.totals(at));
                return true;
            }
            level -= 1;
            self.path[level] = (inner.node(at), 0);
        }
        false
    }
}

impl<'a> Iterator for LiveKeysIter<'a> {
    type Item = KeyEntry<'a>;

    fn next(&mut self) -> Option<KeyEntry<'a>> {
        while self.left == 0 {
            if !self.next_leaf() {
                return None;
            }
        }
        let at = self.left.trailing_zeros() as usize;
        self.left &= self.left - 1;
        Some(self.leaf.entry(at))
    }
}

const _: () = assert!(KEYS_MAX < u32::BITS as usize, "each key of a leaf has a bit");
