//! Adds, marks and removes keys.

use super::inner::{CHILDREN_MAX, ChildSubtree, InnerNode, SubtreeTotals};
use super::leaf::{KEYS_MAX, LeafNode};
use super::numbers::shared_length;
use super::slab::NodeId;
use super::{HEIGHT_MAX, IndexRoot, KeyIndex};
use crate::mvcc::versions::EntryRef;
use etchd_stdx::types::Revision;

/// When keys are added in ascending order, a split leaves `1 / SLACK_DIVISOR` of a node free.
const SLACK_DIVISOR: usize = 8;
/// Two neighbouring leaves are joined if they hold at most this many keys together.
const JOINED_KEYS: usize = KEYS_MAX * 3 / 4;
/// An inner node with fewer subtrees is joined with its neighbour, or gets some of its subtrees.
const CHILDREN_MIN: usize = CHILDREN_MAX / 4;

/// The keys that separate a subtree from its neighbours. `None` means that there is no neighbour.
#[derive(Clone, Copy, Default)]
pub(super) struct FenceKeys {
    pub low: Option<EntryRef>,
    pub high: Option<EntryRef>,
}

impl FenceKeys {
    /// The lower and upper bound keys (fences) of child `at` of `inner`, where `self` are those of `inner`.
    pub(crate) fn of_child(self, inner: &InnerNode, at: usize) -> FenceKeys {
        let high = if at + 1 < inner.len() { inner.separator(at + 1) } else { self.high };
        FenceKeys { low: inner.separator(at).or(self.low), high }
    }

    /// The length of the prefix that all keys between the fences share. `None` if a fence is missing, because any
    /// key can then be there.
    pub(crate) fn shared_prefix_len(self) -> Option<usize> {
        Some(shared_length(self.low?.entry().key(), self.high?.entry().key()))
    }
}

/// The path to a leaf: its id, and the inner node and child index at each level.
struct LeafPath {
    leaf: NodeId,
    inners: [(NodeId, u32); HEIGHT_MAX],
}

impl KeyIndex {
    #[inline]
    fn leaf(&self, id: NodeId) -> &LeafNode {
        self.leaves.get(id)
    }

    #[inline]
    fn inner(&self, id: NodeId) -> &InnerNode {
        self.inners.get(id)
    }

    /// Returns the id of a writable version of `node`, copying it if a view can reach it. `height` is 0 for a leaf.
    #[inline]
    fn make_writable(&mut self, node: NodeId, height: usize) -> NodeId {
        if height == 0 { self.leaves.make_writable(node) } else { self.inners.make_writable(node) }
    }

    /// Makes child `at` of `parent` writable, and points the parent at any copy. Returns the child's id. `height`
    /// is that of the child, 0 for a leaf.
    #[inline]
    fn make_child_writable(&mut self, parent: NodeId, at: usize, height: usize) -> NodeId {
        let node = self.inner(parent).node(at);
        let own = self.make_writable(node, height);
        if own != node {
            self.inner(parent).set_node(at, own);
        }
        own
    }

    /// Copies the root if a view can reach it, and returns the writable root's id.
    fn make_root_writable(&mut self) -> NodeId {
        self.root.node = self.make_writable(self.root.node, self.root.height);
        self.root.node
    }

    /// True if `node` has no free slot. `height` is 0 for a leaf.
    #[inline]
    fn is_full(&self, node: NodeId, height: usize) -> bool {
        if height == 0 { self.leaf(node).is_full() } else { self.inner(node).is_full() }
    }

    /// Adds a live key that is not in the index yet, and was created at a revision.
    pub(crate) fn insert(&mut self, entry: EntryRef, revision: Revision) {
        let key = entry.entry().key();
        let mut node = self.make_root_writable();
        if self.is_full(node, self.root.height) {
            let IndexRoot { height, totals, .. } = self.root;
            let top = self.inners.alloc_empty();
            self.inner(top).fill(FenceKeys::default(), &[ChildSubtree { first: None, node, totals }]);
            self.split(top, 0, height, FenceKeys::default(), key);
            self.root = IndexRoot { node: top, height: height + 1, totals };
            assert!(self.root.height <= HEIGHT_MAX, "each level has three times as many nodes");
            node = top;
        }
        self.root.totals = self.root.totals.with_key_delta(1, revision);
        for height in (0..self.root.height).rev() {
            let mut at = self.inner(node).search(key);
            let mut child = self.make_child_writable(node, at, height);
            if self.is_full(child, height) {
                self.split(node, at, height, self.fences(key, height), key);
                at = self.inner(node).search(key);
                child = self.inner(node).node(at);
            }
            let inner = self.inner(node);
            inner.set_totals(at, inner.totals(at).with_key_delta(1, revision));
            node = child;
        }
        let leaf = self.leaf(node);
        let at = leaf.search(key).expect_err("the key is new");
        leaf.insert(at, entry, key);
        self.keys += 1;
    }

    /// The lower and upper bound keys (fences) of the subtree of this height that contains `key`. They are computed
    /// on demand, because only a split needs them, and they are in parts of the nodes that a search does not read.
    fn fences(&self, key: &[u8], height: usize) -> FenceKeys {
        let (mut node, mut fences) = (self.root.node, FenceKeys::default());
        for _ in height..self.root.height {
            let inner = self.inner(node);
            let at = inner.search(key);
            node = inner.node(at);
            fences = fences.of_child(inner, at);
        }
        fences
    }

    /// Splits a full child to make space for `key`. The child and the parent must be writable, and the parent
    /// must not be full. `height` and `fences` are those of the child.
    fn split(&mut self, parent: NodeId, at: usize, height: usize, fences: FenceKeys, key: &[u8]) {
        let left = self.inner(parent).node(at);
        let changed = self.inner(parent).totals(at).changed;
        let right = if height == 0 { self.leaves.alloc_empty() } else { self.inners.alloc_empty() };
        let (first, totals) = if height == 0 {
            let (left, right) = (self.leaf(left), self.leaf(right));
            // A key beyond the last one suggests ascending inserts, so the left node stays almost full.
            let is_last = left.search(key) == Err(KEYS_MAX);
            let middle = if is_last { KEYS_MAX - KEYS_MAX / SLACK_DIVISOR } else { KEYS_MAX / 2 };
            left.split(middle, right);
            let first = right.item(0).entry;
            left.extend_skipped_prefix(FenceKeys { high: Some(first), ..fences });
            right.extend_skipped_prefix(FenceKeys { low: Some(first), ..fences });
            (first, [left, right].map(|leaf| SubtreeTotals { live: leaf.live().count_ones(), changed }))
        } else {
            let (left, right) = (self.inner(left), self.inner(right));
            let is_last = left.search(key) == CHILDREN_MAX - 1;
            let middle = if is_last { CHILDREN_MAX - CHILDREN_MAX / SLACK_DIVISOR } else { CHILDREN_MAX / 2 };
            (
                distribute_children(left, right, &left.children().collect::<Vec<_>>(), middle, fences),
                [left.sum(), right.sum()],
            )
        };
        let parent = self.inner(parent);
        parent.set_totals(at, totals[0]);
        parent.insert(at + 1, ChildSubtree { first: Some(first), node: right, totals: totals[1] });
    }

    /// Makes all nodes on the path to a key writable.
    fn make_path_writable(&mut self, key: &[u8]) -> LeafPath {
        let mut path = LeafPath { leaf: self.make_root_writable(), inners: [(0, 0); HEIGHT_MAX] };
        for height in (0..self.root.height).rev() {
            let at = self.inner(path.leaf).search(key);
            path.inners[height] = (path.leaf, at as u32);
            path.leaf = self.make_child_writable(path.leaf, at, height);
        }
        path
    }

    /// Marks `entries` as live or dead as of `revision`. They must be sorted and all in the opposite state, with no
    /// other key in that state between them. The index is searched once per leaf, not once per key.
    pub(crate) fn mark(&mut self, mut entries: &[EntryRef], is_live: bool, revision: Revision) {
        while let Some(first) = entries.first() {
            let path = self.make_path_writable(first.entry().key());
            let done = self.leaf(path.leaf).mark(entries, is_live);
            entries = &entries[done..];
            let keys = if is_live { done as i32 } else { -(done as i32) };
            for (node, at) in &path.inners[..self.root.height] {
                let (inner, at) = (self.inner(*node), *at as usize);
                inner.set_totals(at, inner.totals(at).with_key_delta(keys, revision));
            }
            self.root.totals = self.root.totals.with_key_delta(keys, revision);
        }
    }

    /// Removes a dead key, and merges or rebalances underfull nodes on its path. Calls `unused` with each entry
    /// that may now be retired. A removed entry that still separates two subtrees is kept until a later merge.
    pub(crate) fn remove(&mut self, entry: EntryRef, mut unused: impl FnMut(EntryRef)) {
        let key = entry.entry().key();
        let mut node = self.make_root_writable();
        let (mut fences, mut height, mut is_separating) = (FenceKeys::default(), self.root.height, false);
        // The parent of the leaf, and the leaf's index there.
        let mut parent = None;
        while height > 0 {
            height -= 1;
            let mut at = self.inner(node).search(key);
            if height > 0 && self.inner(self.inner(node).node(at)).len() < CHILDREN_MIN {
                self.merge_or_rebalance(node, at, fences);
                // Only the root can be left with a single child.
                if self.inner(node).len() == 1 {
                    node = self.collapse_root();
                    continue;
                }
                at = self.inner(node).search(key);
            }
            let child = self.make_child_writable(node, at, height);
            let inner = self.inner(node);
            is_separating |= inner.separator(at) == Some(entry);
            parent = Some((node, at, fences));
            fences = fences.of_child(inner, at);
            node = child;
        }
        let leaf = self.leaf(node);
        let at = leaf.search(key).expect("the index has the key");
        assert!(!leaf.item(at).is_live, "only dead keys are removed");
        leaf.remove(at);
        self.keys -= 1;
        if is_separating {
            self.separating.insert(entry);
        } else {
            unused(entry);
        }
        if let Some((parent, at, fences)) = parent
            && self.leaf(node).len() < JOINED_KEYS / 2
        {
            for left in [Some(at), at.checked_sub(1)].into_iter().flatten() {
                if let Some(first) = self.join_leaves(parent, left, fences)
                    && self.separating.remove(&first)
                {
                    unused(first);
                }
            }
            if self.inner(parent).len() == 1 {
                self.collapse_root();
            }
        }
    }

    /// Replaces a root that has only one child with that child. Returns the new root.
    fn collapse_root(&mut self) -> NodeId {
        let former = self.root.node;
        self.root.node = self.inner(former).node(0);
        self.root.height -= 1;
        self.inners.remove(former);
        self.root.node
    }

    /// Merges leaf `at` of `parent` with its right sibling, if one is empty or they have at most [`JOINED_KEYS`]
    /// keys together. Returns the key that separated them, or `None` if they were not merged. `fences` are those of
    /// the parent.
    fn join_leaves(&mut self, parent: NodeId, at: usize, fences: FenceKeys) -> Option<EntryRef> {
        let inner = self.inner(parent);
        if at + 1 >= inner.len() {
            return None;
        }
        let [left, right] = [at, at + 1].map(|at| self.leaf(inner.node(at)).len());
        if left + right > JOINED_KEYS && left > 0 && right > 0 {
            return None;
        }
        let left = self.make_child_writable(parent, at, 0);
        let (inner, next) = (self.inner(parent), self.inner(parent).node(at + 1));
        let fences = FenceKeys { high: fences.of_child(inner, at + 1).high, ..fences.of_child(inner, at) };
        let joined = self.leaf(left);
        joined.fill(fences.shared_prefix_len().unwrap_or(0), joined.items().chain(self.leaf(next).items()));
        joined.recompute_starts();
        inner.set_totals(at, inner.totals(at).combined_with(inner.totals(at + 1)));
        let first = inner.separator(at + 1);
        inner.remove(at + 1);
        self.leaves.remove(next);
        first
    }

    /// Merges an underfull inner node with a sibling, or rebalances the two. `fences` are those of the parent.
    fn merge_or_rebalance(&mut self, parent: NodeId, at: usize, fences: FenceKeys) {
        let at = at.min(self.inner(parent).len() - 2);
        let [left, right] = [at, at + 1].map(|at| self.make_child_writable(parent, at, 1));
        let inner = self.inner(parent);
        let [a, b] = [left, right].map(|id| self.inner(id));
        let mut children: Vec<ChildSubtree> = a.children().chain(b.children()).collect();
        children[a.len()].first = inner.separator(at + 1);
        let fences = FenceKeys { high: fences.of_child(inner, at + 1).high, ..fences.of_child(inner, at) };
        if children.len() > CHILDREN_MAX {
            let first = distribute_children(a, b, &children, children.len() / 2, fences);
            inner.replace_separator(at + 1, first);
            inner.set_totals(at, a.sum());
            inner.set_totals(at + 1, b.sum());
        } else {
            a.fill(fences, &children);
            inner.set_totals(at, a.sum());
            inner.remove(at + 1);
            self.inners.remove(right);
        }
    }
}

/// Fills two neighbouring nodes with `children`: the first `middle` go to `left`, the rest to `right`. Returns the
/// key that separates the nodes.
fn distribute_children(
    left: &InnerNode,
    right: &InnerNode,
    children: &[ChildSubtree],
    middle: usize,
    fences: FenceKeys,
) -> EntryRef {
    let first = children[middle].first;
    left.fill(FenceKeys { high: first, ..fences }, &children[..middle]);
    right.fill(FenceKeys { low: first, ..fences }, &children[middle..]);
    first.expect("only the first subtree has no key before it")
}
