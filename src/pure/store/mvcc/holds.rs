//! Deferred reclamation of memory that was unlinked from the key space but may still be visible to a view.
//!
//! Owns: garbage and replaced nodes of the index, in generations, and the number of views of each generation.
//! Always true: the garbage of a generation is released only when all views of that generation and of
//! earlier ones are gone. What is left when the store is dropped is freed by the last view.
//! Not here: what garbage consists of (`versions`).
//!
//! Every view carries the [`GenerationHold`] of its generation. A view may access what was unlinked during or after its
//! generation, but never what was unlinked before it. The reference count of the `Arc` counts the views.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use super::index::OldNodes;
use super::versions::{ChunkChain, UnlinkedMemory};

/// A view's reference to its generation.
pub(super) struct GenerationHold {
    _heap: Arc<RetainedHeap>,
}

/// The memory that outlives a dropped store. It is freed with the last view.
#[derive(Default)]
struct RetainedHeap {
    leftovers: OnceLock<(Vec<UnlinkedMemory>, Vec<ChunkChain>)>,
}

struct GarbageGeneration {
    hold: Arc<GenerationHold>,
    garbage: Vec<UnlinkedMemory>,
    nodes: OldNodes,
}

/// All generations, oldest first.
pub(super) struct GarbageGenerations {
    heap: Arc<RetainedHeap>,
    generations: VecDeque<GarbageGeneration>,
    unreachable: Vec<UnlinkedMemory>,
    unreachable_nodes: OldNodes,
    /// An empty list, kept to reuse its allocation.
    spare: OldNodes,
}

impl GarbageGenerations {
    pub(crate) fn new() -> GarbageGenerations {
        let heap = Arc::new(RetainedHeap::default());
        let mut holds = GarbageGenerations {
            heap,
            generations: VecDeque::new(),
            unreachable: Vec::new(),
            unreachable_nodes: OldNodes::default(),
            spare: OldNodes::default(),
        };
        holds.begin_generation();
        holds
    }

    /// Starts a new current generation, to which later views and later garbage belong.
    fn begin_generation(&mut self) {
        let hold = Arc::new(GenerationHold { _heap: Arc::clone(&self.heap) });
        let nodes = std::mem::take(&mut self.spare);
        self.generations.push_back(GarbageGeneration { hold, garbage: Vec::new(), nodes });
    }

    /// The newest generation, which collects newly unlinked memory.
    fn current(&mut self) -> &mut GarbageGeneration {
        self.generations.back_mut().expect("there is always a current generation")
    }

    /// The reference that a new view keeps to pin the memory that it can reach. Begins a new generation if the
    /// current one has garbage.
    pub(crate) fn hold(&mut self) -> Arc<GenerationHold> {
        // A new view must not pin memory that was unlinked before it.
        let current = self.current();
        if !current.garbage.is_empty() || !current.nodes.is_empty() {
            self.begin_generation();
            self.collect();
        }
        Arc::clone(&self.current().hold)
    }

    /// Adds memory that was just unlinked to the current generation. It is released once the existing views are
    /// gone.
    pub(crate) fn discard(&mut self, garbage: UnlinkedMemory) {
        self.current().garbage.push(garbage);
    }

    /// The current generation's list of replaced index nodes. It is empty after [`GarbageGenerations::hold`].
    pub(crate) fn replaced_nodes_mut(&mut self) -> &mut OldNodes {
        &mut self.current().nodes
    }

    /// The nodes that no view can reach.
    pub(crate) fn unreachable_nodes(&mut self) -> &mut OldNodes {
        &mut self.unreachable_nodes
    }

    /// True if any view of the store still exists.
    pub(crate) fn has_views(&mut self) -> bool {
        self.generations.iter_mut().any(|generation| Arc::get_mut(&mut generation.hold).is_none())
    }

    /// Takes the garbage that no view can reach. Dropping it frees it.
    pub(crate) fn take_unreachable(&mut self) -> Vec<UnlinkedMemory> {
        self.collect();
        std::mem::take(&mut self.unreachable)
    }

    /// Moves the garbage of the oldest generations that have no views to the unreachable lists, and drops those
    /// generations, except for the current one.
    fn collect(&mut self) {
        loop {
            let only = self.generations.len() == 1;
            let oldest = self.generations.front_mut().expect("there is always a current generation");
            // `get_mut` also orders the last reader's accesses before what follows.
            if Arc::get_mut(&mut oldest.hold).is_none() {
                return;
            }
            self.unreachable.append(&mut oldest.garbage);
            self.unreachable_nodes.append(&mut oldest.nodes);
            if only {
                return;
            }
            self.spare = self.generations.pop_front().expect("it was just seen").nodes;
        }
    }

    /// Called when the store is dropped. Keeps `garbage`, `chains` and the garbage of all generations alive until
    /// the last view is gone.
    pub(crate) fn keep_alive_until_last_view(
        &mut self,
        mut garbage: Vec<UnlinkedMemory>,
        chains: Vec<ChunkChain>,
    ) {
        self.generations.iter_mut().for_each(|g| garbage.append(&mut g.garbage));
        let set = self.heap.leftovers.set((garbage, chains));
        assert!(set.is_ok(), "a store goes once");
    }
}
