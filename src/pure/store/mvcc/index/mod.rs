//! The ordered key index, which can count the live keys in an interval at any revision.
//!
//! Owns: [`KeyIndex`], a copy-on-write B+tree of entries, and [`IndexView`], an immutable snapshot of it. A node is
//! copied before a change only if a view can reach it.
//! Always true: each key is between the keys that separate its leaf from the neighbours (the fences). A node
//! records the generation in which it was created, and only nodes of the current one are changed. A subtree
//! records the number of its live keys, and the newest revision at which one of its keys was created or deleted.
//! Not here: versions (`versions`), and which views still exist (`holds`).
//!
//! A new generation begins with each view. Nodes have no reference counts, so copying one touches none of its
//! subtrees.

use foldhash::fast::FixedState;
use hashbrown::HashSet;

use super::versions::EntryRef;

mod build;
mod change;
mod inner;
mod leaf;
mod look;
mod numbers;
mod slab;
#[cfg(all(test, not(etchd_loom)))]
mod tests;

pub(super) use look::{IndexRef, LowerBound};
pub(super) use numbers::{key_slice_u64, shared_length};

use inner::{InnerNode, SubtreeTotals};
use leaf::LeafNode;
use slab::{NodeId, NodeSlab, SlabBlocks};

/// The most levels of inner nodes. Each of these nodes has at least three subtrees, except for the root, and
/// there are fewer than 2^32 leaves.
const HEIGHT_MAX: usize = 21;

/// All keys of the store, as its writer sees them.
pub(super) struct KeyIndex {
    leaves: NodeSlab<LeafNode>,
    inners: NodeSlab<InnerNode>,
    root: IndexRoot,
    /// The number of keys, including dead ones.
    keys: usize,
    /// Entries that were removed, but whose keys still separate two subtrees.
    separating: HashSet<EntryRef, FixedState>,
}

#[derive(Clone, Copy)]
struct IndexRoot {
    node: NodeId,
    /// The number of levels above the leaves.
    height: usize,
    totals: SubtreeTotals,
}

/// An immutable snapshot of the index.
#[derive(Clone)]
pub(super) struct IndexView {
    leaves: SlabBlocks<LeafNode>,
    inners: SlabBlocks<InnerNode>,
    root: IndexRoot,
}

/// Nodes that are no longer a part of the index, but may be reached by views.
#[derive(Default)]
pub(super) struct OldNodes {
    leaves: Vec<NodeId>,
    inners: Vec<NodeId>,
}

impl OldNodes {
    pub(crate) fn is_empty(&self) -> bool {
        self.leaves.is_empty() && self.inners.is_empty()
    }

    /// Moves the nodes of another list to this one.
    pub(crate) fn append(&mut self, other: &mut OldNodes) {
        self.leaves.append(&mut other.leaves);
        self.inners.append(&mut other.inners);
    }
}

impl Default for KeyIndex {
    fn default() -> KeyIndex {
        let (mut leaves, inners) = (NodeSlab::default(), NodeSlab::default());
        let root = IndexRoot { node: leaves.alloc_empty(), height: 0, totals: SubtreeTotals::default() };
        KeyIndex { leaves, inners, root, keys: 0, separating: HashSet::default() }
    }
}

impl KeyIndex {
    /// The number of keys, including dead ones.
    pub(crate) fn len(&self) -> usize {
        self.keys
    }

    /// A view of the current state. The caller must first collect the replaced nodes
    /// ([`KeyIndex::take_replaced_nodes`]). It begins a new generation, so later changes copy the nodes.
    pub(crate) fn view(&mut self) -> IndexView {
        self.leaves.begin_generation();
        self.inners.begin_generation();
        let (leaves, inners) = (self.leaves.blocks().clone(), self.inners.blocks().clone());
        IndexView { leaves, inners, root: self.root }
    }

    /// Moves the nodes that were replaced since the last call to `into`, which must be empty.
    pub(crate) fn take_replaced_nodes(&mut self, into: &mut OldNodes) {
        std::mem::swap(&mut self.leaves.replaced, &mut into.leaves);
        std::mem::swap(&mut self.inners.replaced, &mut into.inners);
        assert!(self.leaves.replaced.is_empty() && self.inners.replaced.is_empty(), "the list was empty");
    }

    /// Frees nodes that no view can reach any more.
    pub(crate) fn free_nodes(&mut self, nodes: &mut OldNodes) {
        nodes.leaves.drain(..).for_each(|id| self.leaves.free_node(id));
        nodes.inners.drain(..).for_each(|id| self.inners.free_node(id));
    }

    /// The current state, for reading between two changes.
    pub(crate) fn as_index_ref(&self) -> IndexRef<'_> {
        IndexRef::new(self.leaves.blocks(), self.inners.blocks(), self.root)
    }

    /// Takes the removed entries that still serve as separating keys. The index must not be used afterwards.
    pub(crate) fn take_removed_separators(&mut self) -> impl Iterator<Item = EntryRef> {
        self.separating.drain()
    }
}

impl IndexView {
    pub(crate) fn as_index_ref(&self) -> IndexRef<'_> {
        IndexRef::new(&self.leaves, &self.inners, self.root)
    }
}
