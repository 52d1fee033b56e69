//! An inner node: consecutive subtrees, separated by keys.
//!
//! As in a leaf, the prefix shared by all keys below the node is skipped. The node stores the next sixteen bytes
//! of each separating key.
//!
//! The first and the last node of a level have a fence on one side only, and the root has none. Such a node
//! is *open*: any key can reach it. It skips the common prefix of its separating keys, and a search compares that
//! prefix first.

use std::mem::offset_of;

use super::change::FenceKeys;
use super::numbers::{Field32, Field64, copy_all, key_slice_u64, move_down, move_up, search, shared_length};
use super::slab::{NodeId, SlabNode};
use crate::mvcc::versions::{EntryCell, EntryRef};
use etchd_stdx::prefetch;
use etchd_stdx::types::Revision;

/// The most subtrees of an inner node. The node has exactly twenty cache lines.
pub(super) const CHILDREN_MAX: usize = 31;

/// A summary of the keys of a subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SubtreeTotals {
    /// The number of live keys.
    pub live: u32,
    /// No key was created or deleted after this revision.
    pub changed: Revision,
}

impl SubtreeTotals {
    /// The totals of both subtrees together.
    pub(crate) fn combined_with(self, other: SubtreeTotals) -> SubtreeTotals {
        SubtreeTotals { live: self.live + other.live, changed: self.changed.max(other.changed) }
    }

    /// Returns these totals after `keys` keys were created (positive) or deleted (negative) at `revision`.
    pub(crate) fn with_key_delta(self, keys: i32, revision: Revision) -> SubtreeTotals {
        let live = self.live.checked_add_signed(keys).expect("fewer than 2^32 keys, and no fewer than none");
        SubtreeTotals { live, changed: self.changed.max(revision) }
    }
}

/// A subtree.
#[derive(Clone, Copy)]
pub(super) struct ChildSubtree {
    /// The key that separates this subtree from the one before it: it is greater than all keys there, and
    /// not greater than any key here. `None` for the first subtree of a node.
    pub first: Option<EntryRef>,
    pub node: NodeId,
    pub totals: SubtreeTotals,
}

/// An inner node.
#[derive(Default)]
#[repr(C, align(64))]
pub(super) struct InnerNode {
    born: Field64,
    len: Field32,
    /// The length of the prefix that all separating keys share.
    skipped: Field32,
    /// 1 if keys without that prefix can reach this node.
    is_open: Field32,
    starts: [Field64; CHILDREN_MAX],
    /// The eight bytes after those in `starts`.
    rests: [Field64; CHILDREN_MAX],
    firsts: [EntryCell; CHILDREN_MAX],
    nodes: [Field32; CHILDREN_MAX],
    live: [Field32; CHILDREN_MAX],
    changed: [Field64; CHILDREN_MAX],
}

// Loom's atomics are larger.
#[cfg(not(etchd_loom))]
const _: () = assert!(size_of::<InnerNode>() == 20 * 64);

impl SlabNode for InnerNode {
    /// The generation in which the node was created.
    #[inline]
    fn born(&self) -> u64 {
        self.born.get()
    }

    /// Overwrites this node with a copy of `from` that belongs to the generation `born`.
    fn copy(&self, from: &InnerNode, born: u64) {
        let len = from.len();
        self.born.set(born);
        self.len.set(len as u32);
        self.skipped.set(from.skipped.get());
        self.is_open.set(from.is_open.get());
        copy_all(&self.starts[..len], &from.starts[..len]);
        copy_all(&self.rests[..len], &from.rests[..len]);
        copy_all(&self.firsts[..len], &from.firsts[..len]);
        copy_all(&self.nodes[..len], &from.nodes[..len]);
        copy_all(&self.live[..len], &from.live[..len]);
        copy_all(&self.changed[..len], &from.changed[..len]);
    }

    /// Makes this an empty node of the generation `born`.
    fn clear(&self, born: u64) {
        self.born.set(born);
        self.fill(FenceKeys::default(), &[]);
    }
}

impl InnerNode {
    /// The number of children.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len.get() as usize
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.len() == CHILDREN_MAX
    }

    /// The index of the subtree that contains the key or would contain it.
    #[inline]
    pub(crate) fn search(&self, key: &[u8]) -> usize {
        let skipped = self.skipped.get() as usize;
        if self.is_open.get() == 1 && skipped > 0 {
            let front = &self.separator_key(1)[..skipped];
            if shared_length(key, front) < skipped {
                return if key < front { 0 } else { self.len() - 1 };
            }
        }
        let found = search(&self.starts[1..self.len()], key_slice_u64(key, skipped), |at| {
            let order = self.rests[at + 1].get().cmp(&key_slice_u64(key, skipped + 8));
            order.then_with(|| self.separator_key(at + 1).cmp(key))
        });
        found.map_or_else(|at| at, |at| at + 1)
    }

    /// Prefetches the fields that [`InnerNode::search`] and [`InnerNode::node`] usually read.
    #[inline]
    pub(crate) fn prefetch_for_search(&self) {
        prefetch::lines(self, offset_of!(InnerNode, firsts));
        prefetch::lines(&self.nodes, size_of_val(&self.nodes) + 8);
    }

    /// The bytes of the key that separates child `at` from the previous child. Panics if `at` is 0.
    fn separator_key(&self, at: usize) -> &[u8] {
        self.firsts[at].entry().expect("a key separates two subtrees").key()
    }

    /// The node id of child `at`.
    #[inline]
    pub(crate) fn node(&self, at: usize) -> NodeId {
        self.nodes[at].get()
    }

    /// Points child slot `at` to `node`.
    pub(crate) fn set_node(&self, at: usize, node: NodeId) {
        self.nodes[at].set(node);
    }

    /// The key that separates child `at` from the one before it; `None` for the first child.
    pub(crate) fn separator(&self, at: usize) -> Option<EntryRef> {
        self.firsts[at].get()
    }

    /// Replaces the key that separates a subtree from the one before it.
    pub(crate) fn replace_separator(&self, at: usize, first: EntryRef) {
        self.set_separator(at, Some(first));
        self.recompute_skip_if_open();
    }

    /// Stores a subtree's separating key, and the sixteen bytes of it that searches compare.
    fn set_separator(&self, at: usize, first: Option<EntryRef>) {
        self.firsts[at].set(first);
        let key = first.as_ref().map_or(&[][..], |first| first.entry().key());
        let skipped = self.skipped.get() as usize;
        self.starts[at].set(key_slice_u64(key, skipped));
        self.rests[at].set(key_slice_u64(key, skipped + 8));
    }

    /// The number of live keys below child `at`, and the last revision at which one was created or deleted.
    #[inline]
    pub(crate) fn totals(&self, at: usize) -> SubtreeTotals {
        SubtreeTotals { live: self.live[at].get(), changed: self.changed[at].get().cast_signed() }
    }

    pub(crate) fn set_totals(&self, at: usize, totals: SubtreeTotals) {
        self.live[at].set(totals.live);
        self.changed[at].set(totals.changed.cast_unsigned());
    }

    /// The totals of all subtrees together.
    pub(crate) fn sum(&self) -> SubtreeTotals {
        (0..self.len()).fold(SubtreeTotals::default(), |sum, at| sum.combined_with(self.totals(at)))
    }

    /// Overwrites slot `at` with the separating key, node id and totals of `child`.
    fn set(&self, at: usize, child: ChildSubtree) {
        self.set_separator(at, child.first);
        self.set_node(at, child.node);
        self.set_totals(at, child.totals);
    }

    pub(crate) fn children(&self) -> impl Iterator<Item = ChildSubtree> {
        (0..self.len()).map(|at| ChildSubtree {
            first: self.separator(at),
            node: self.node(at),
            totals: self.totals(at),
        })
    }

    /// Replaces all children. `fences` bound the node's keys, and determine the prefix that searches skip.
    pub(crate) fn fill(&self, fences: FenceKeys, children: &[ChildSubtree]) {
        self.skipped.set(fences.shared_prefix_len().unwrap_or(0) as u32);
        self.is_open.set(u32::from(fences.shared_prefix_len().is_none()));
        self.len.set(children.len() as u32);
        for (at, child) in children.iter().enumerate() {
            self.set(at, ChildSubtree { first: if at > 0 { child.first } else { None }, ..*child });
        }
        self.recompute_skip_if_open();
    }

    /// Inserts a subtree at `at`, which must not be 0. The node must not be full.
    pub(crate) fn insert(&self, at: usize, child: ChildSubtree) {
        let len = self.len();
        move_up(&self.starts[at..=len]);
        move_up(&self.rests[at..=len]);
        move_up(&self.firsts[at..=len]);
        move_up(&self.nodes[at..=len]);
        move_up(&self.live[at..=len]);
        move_up(&self.changed[at..=len]);
        self.set(at, child);
        self.len.set(len as u32 + 1);
        // Only the first and the last separating key determine the common prefix.
        if at == 1 || at == len {
            self.recompute_skip_if_open();
        }
    }

    /// If the node lacks a fence (is open), recomputes the prefix that searches skip from its separating keys.
    fn recompute_skip_if_open(&self) {
        let len = self.len();
        if self.is_open.get() == 0 || len < 2 {
            return;
        }
        let shared = shared_length(self.separator_key(1), self.separator_key(len - 1)) as u32;
        if shared != self.skipped.get() {
            self.skipped.set(shared);
            (1..len).for_each(|at| self.set_separator(at, self.separator(at)));
        }
    }

    /// Removes child `at`, without freeing it.
    pub(crate) fn remove(&self, at: usize) {
        let len = self.len();
        move_down(&self.starts[at..len]);
        move_down(&self.rests[at..len]);
        move_down(&self.firsts[at..len]);
        move_down(&self.nodes[at..len]);
        move_down(&self.live[at..len]);
        move_down(&self.changed[at..len]);
        self.len.set(len as u32 - 1);
    }
}
