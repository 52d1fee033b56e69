//! A slab allocator for nodes of one kind.
//!
//! Owns: the blocks that hold the nodes, and the free list.
//! Always true: a node that a view can reach is neither changed nor reused. A block stays in memory while any view
//! exists that was taken when the slab had it.
//! Not here: which nodes views can reach (`mvcc::holds`), and what a node contains.

use std::sync::Arc;

use etchd_stdx::prefetch;

/// The id of a node: its block in the high bits, and its index there in the low bits.
pub(super) type NodeId = u32;

const PLACE_BITS: u32 = 10;
/// The most nodes in a block.
const BLOCK_NODES: usize = 1 << PLACE_BITS;
/// The number of nodes in the first block. The next ones are larger, so that a small store needs little.
const FIRST_NODES: usize = 16;
/// An empty block is released if at least this many nodes are free.
const FREE_NODES_MIN: usize = 2 * BLOCK_NODES;

/// All blocks. A released block leaves an empty slice.
pub(super) type SlabBlocks<N> = Arc<[Arc<[N]>]>;

/// A node that can be copied into another one.
pub(super) trait SlabNode: Default {
    /// The generation in which the node was created.
    fn born(&self) -> u64;
    /// Makes this node a copy of `from` that belongs to the generation `born`.
    fn copy(&self, from: &Self, born: u64);
    /// Makes this an empty node of the given generation.
    fn clear(&self, born: u64);
}

/// A slab of nodes of one kind.
pub(super) struct NodeSlab<N> {
    blocks: SlabBlocks<N>,
    free: Vec<NodeId>,
    /// The number of nodes in use, for each block.
    used: Vec<u32>,
    /// The generation to which new nodes belong.
    generation: u64,
    /// Nodes of earlier generations that are no longer a part of the index.
    pub replaced: Vec<NodeId>,
}

impl<N> Default for NodeSlab<N> {
    fn default() -> NodeSlab<N> {
        NodeSlab {
            blocks: Arc::from([]),
            free: Vec::new(),
            used: Vec::new(),
            generation: 1,
            replaced: Vec::new(),
        }
    }
}

/// The node with this id.
#[inline]
pub(super) fn node_at<N>(blocks: &[Arc<[N]>], id: NodeId) -> &N {
    &blocks[(id >> PLACE_BITS) as usize][id as usize % BLOCK_NODES]
}

impl<N: SlabNode> NodeSlab<N> {
    #[inline]
    pub(crate) fn get(&self, id: NodeId) -> &N {
        node_at(&self.blocks, id)
    }

    /// The blocks that hold all nodes. A view clones this to keep them alive.
    #[inline]
    pub(crate) fn blocks(&self) -> &SlabBlocks<N> {
        &self.blocks
    }

    /// Begins a generation, because a view was taken. The view can reach all existing nodes, so they must be copied
    /// before any change.
    pub(crate) fn begin_generation(&mut self) {
        self.generation += 1;
    }

    /// Allocates a node without resetting its content.
    fn alloc_id(&mut self) -> NodeId {
        let id = match self.free.pop() {
            Some(id) => id,
            None => self.alloc_block(),
        };
        self.used[(id >> PLACE_BITS) as usize] += 1;
        id
    }

    /// Allocates an empty node.
    pub(crate) fn alloc_empty(&mut self) -> NodeId {
        let id = self.alloc_id();
        self.get(id).clear(self.generation);
        id
    }

    /// Returns a writable node: the node itself, or a copy if a view may reach it.
    #[inline]
    pub(crate) fn make_writable(&mut self, id: NodeId) -> NodeId {
        if self.get(id).born() == self.generation { id } else { self.copy(id) }
    }

    /// Copies a node into the current generation, and adds the original to `replaced`.
    #[inline(never)]
    fn copy(&mut self, id: NodeId) -> NodeId {
        let copy = self.alloc_id();
        if let Some(next) = self.free.last() {
            prefetch::whole(self.get(*next));
        }
        self.get(copy).copy(self.get(id), self.generation);
        self.replaced.push(id);
        copy
    }

    /// Frees a node that has left the index, or adds it to `replaced` if a view may reach it.
    pub(crate) fn remove(&mut self, id: NodeId) {
        if self.get(id).born() == self.generation {
            self.free_node(id);
        } else {
            self.replaced.push(id);
        }
    }

    /// Frees a node that no view can reach any more. Its block is released if it is now empty and enough nodes
    /// are free.
    pub(crate) fn free_node(&mut self, id: NodeId) {
        self.free.push(id);
        let block = (id >> PLACE_BITS) as usize;
        self.used[block] -= 1;
        if self.used[block] == 0 && self.free.len() >= FREE_NODES_MIN {
            self.free.retain(|free| (free >> PLACE_BITS) as usize != block);
            self.set_block(block, Arc::from([]));
        }
    }

    /// Allocates a block, in the place of a released one if possible. Returns its first node, and adds the others
    /// to the free list.
    #[cold]
    fn alloc_block(&mut self) -> NodeId {
        let number = self.blocks.iter().position(|block| block.is_empty()).unwrap_or(self.blocks.len());
        let nodes = (FIRST_NODES << number.min(PLACE_BITS as usize)).min(BLOCK_NODES);
        self.set_block(number, (0..nodes).map(|_| N::default()).collect());
        let first = NodeId::try_from(number << PLACE_BITS).expect("fewer than 2^32 nodes");
        self.free.extend((first..first + nodes as NodeId).rev());
        self.free.pop().expect("a block has nodes")
    }

    /// Replaces a block. Views keep the blocks that they were taken with.
    fn set_block(&mut self, number: usize, block: Arc<[N]>) {
        let mut blocks = self.blocks.to_vec();
        if number == blocks.len() {
            blocks.push(block);
            self.used.push(0);
        } else {
            blocks[number] = block;
        }
        self.blocks = blocks.into();
    }

    /// The number of nodes that are neither free nor waiting for views.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.used.iter().map(|used| *used as usize).sum::<usize>() - self.replaced.len()
    }
}
