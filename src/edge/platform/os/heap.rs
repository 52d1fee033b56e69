//! The global allocator: per-thread free lists for the event loops, in front of the system allocator.
//!
//! A turn allocates a few small blocks for each of up to a thousand requests, and frees them together. glibc's
//! tcache keeps only seven freed blocks of each size per thread, and coalesces and splits all others. Its tunable
//! for that number is read only from the environment at process start.
//!
//! Every small block comes from the system allocator with the size of its class, so any thread may cache or free
//! it. The index's blocks come from the store's memory instead.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr::{NonNull, null_mut};

use crate::os::huge_pages;
use etchd_stdx::limits::shard::{FREE_BLOCK_BYTES_MAX, FREE_BYTES_MAX};

/// The spacing of the size classes in bytes, and the alignment of every block.
const STEP: usize = 16;
/// The size of glibc's chunk header. A block and its header together are a multiple of [`STEP`], so the classes
/// have the sizes that glibc would allocate anyway.
const HEADER_BYTES: usize = 8;
const CLASSES: usize = FREE_BLOCK_BYTES_MAX / STEP + 1;
/// The number of blocks evicted at a time when the lists are full.
const EVICTED_BLOCKS: usize = 64;
/// The index allocates its nodes in blocks of this alignment. All but its first few blocks have more than
/// this many bytes.
const NODES_ALIGNMENT: usize = 64;
const NODES_BYTES_MIN: usize = 256 * 1024;

/// The allocator.
pub struct HeapAllocator;

/// The free lists of one thread.
struct ThreadFreeLists {
    /// The head of each class's list. Each free block begins with the address of the next one.
    first: [Cell<*mut u8>; CLASSES],
    /// The remaining capacity in bytes. It is 0 outside of [`with_free_lists`].
    space: Cell<usize>,
    is_kept: Cell<bool>,
    /// The class from which blocks were evicted last.
    evicted: Cell<usize>,
}

thread_local! {
    static LISTS: ThreadFreeLists = const {
        ThreadFreeLists {
            first: [const { Cell::new(null_mut()) }; CLASSES],
            space: Cell::new(0),
            is_kept: Cell::new(false),
            evicted: Cell::new(0),
        }
    };
}

/// Runs `work`, during which this thread caches up to [`FREE_BYTES_MAX`] bytes of freed blocks.
pub fn with_free_lists<T>(work: impl FnOnce() -> T) -> T {
    LISTS.with(|lists| {
        assert!(!lists.is_kept.replace(true), "a thread runs one loop at a time");
        lists.space.set(FREE_BYTES_MAX);
        let result = work();
        empty_free_lists();
        lists.space.set(0);
        lists.is_kept.set(false);
        result
    })
}

/// Returns this thread's cached blocks to the system allocator.
pub fn empty_free_lists() {
    LISTS.with(|lists| (0..CLASSES).for_each(|class| lists.free_cached(class, usize::MAX)));
}

/// The size class of a layout, or `None` if such blocks are not cached.
#[inline]
fn class_of(layout: Layout) -> Option<usize> {
    let is_kept = layout.size() <= FREE_BLOCK_BYTES_MAX && layout.align() <= STEP;
    is_kept.then(|| (layout.size() + STEP - HEADER_BYTES - 1) / STEP)
}

/// True for a block of index nodes. It is long-lived and read at random, like the rest of the store.
#[inline]
fn is_index_node_block(layout: Layout) -> bool {
    layout.align() == NODES_ALIGNMENT && layout.size() >= NODES_BYTES_MIN
}

/// Allocates a block without using the free lists. It is not inlined, so that the fast path saves no registers.
///
/// # Safety
/// The layout is not empty.
#[inline(never)]
unsafe fn alloc_uncached(layout: Layout) -> *mut u8 {
    if is_index_node_block(layout) {
        map_index_node_block(layout)
    } else {
        // SAFETY: the caller promises a layout that is not empty.
        unsafe { System.alloc(system_layout(layout)) }
    }
}

/// Allocates a block of index nodes from the store's memory, or returns null.
#[cold]
fn map_index_node_block(layout: Layout) -> *mut u8 {
    huge_pages::map(layout.size()).map_or(null_mut(), NonNull::as_ptr)
}

#[inline]
fn class_block_bytes(class: usize) -> usize {
    class * STEP + HEADER_BYTES
}

/// The layout that is passed to the system allocator for `layout`.
#[inline]
fn system_layout(layout: Layout) -> Layout {
    class_of(layout).map_or(layout, class_layout)
}

#[inline]
fn class_layout(class: usize) -> Layout {
    Layout::from_size_align(class_block_bytes(class), STEP).expect("classes are small")
}

impl ThreadFreeLists {
    /// Pops a cached block of this class.
    #[inline]
    fn take(&self, class: usize) -> Option<*mut u8> {
        let block = Some(self.first[class].get()).filter(|block| !block.is_null())?;
        // SAFETY: a block in a list belongs to this thread, and `keep` has written the address.
        self.first[class].set(unsafe { block.cast::<*mut u8>().read() });
        self.space.set(self.space.get() + class_block_bytes(class));
        Some(block)
    }

    /// Caches a freed block of this size class, or frees it if the free lists are full or disabled on this thread.
    ///
    /// # Safety
    /// The block came from the system allocator with this class's layout, and is no longer in use.
    #[inline]
    unsafe fn keep(&self, class: usize, block: *mut u8) {
        let Some(space) = self.space.get().checked_sub(class_block_bytes(class)) else {
            // SAFETY: the caller promises that.
            return unsafe { self.free_and_evict(class, block) };
        };
        self.space.set(space);
        // SAFETY: even the smallest block can hold a pointer, and all are aligned for one.
        unsafe { block.cast::<*mut u8>().write(self.first[class].replace(block)) };
    }

    /// Frees a block for which the free lists have no space, and evicts some cached blocks. It is not inlined, so that
    /// the fast path saves no registers.
    ///
    /// # Safety
    /// As for [`ThreadFreeLists::keep`].
    #[inline(never)]
    unsafe fn free_and_evict(&self, class: usize, block: *mut u8) {
        // SAFETY: the caller promises that.
        unsafe { System.dealloc(block, class_layout(class)) };
        if self.is_kept.get() {
            self.evict();
        }
    }

    /// Frees some cached blocks. It visits the classes round-robin, so that unused ones eventually drain.
    #[cold]
    fn evict(&self) {
        let mut classes = (1..=CLASSES).map(|step| (self.evicted.get() + step) % CLASSES);
        if let Some(class) = classes.find(|class| !self.first[*class].get().is_null()) {
            self.evicted.set(class);
            self.free_cached(class, EVICTED_BLOCKS);
        }
    }

    /// Returns up to `blocks_max` cached blocks of this class to the system allocator.
    fn free_cached(&self, class: usize, blocks_max: usize) {
        for block in std::iter::from_fn(|| self.take(class)).take(blocks_max) {
            // SAFETY: the caller of `keep` guaranteed that the block is of this class.
            unsafe { System.dealloc(block, class_layout(class)) };
        }
    }
}

// SAFETY: a block of nodes is a zeroed, page-aligned mapping. Every other block comes from the system allocator
// with `system_layout(layout)`, which is at least as large and as aligned as `layout`, and is freed with the
// same one. A block is in at most one list, and only while it is unused.
unsafe impl GlobalAlloc for HeapAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let kept = class_of(layout).and_then(|class| LISTS.with(|lists| lists.take(class)));
        // SAFETY: the caller promises that the layout is not empty.
        kept.unwrap_or_else(|| unsafe { alloc_uncached(layout) })
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match class_of(layout) {
            // SAFETY: the caller promises that the block was allocated with this layout, and is not used any
            // more.
            Some(class) => LISTS.with(|lists| unsafe { lists.keep(class, block) }),
            None if is_index_node_block(layout) => {
                // SAFETY: `huge_pages` mapped every block with such a layout, and the caller no longer uses it.
                unsafe { huge_pages::unmap(NonNull::new(block).expect("it was allocated"), layout.size()) }
            }
            // SAFETY: the caller promises the same here.
            None => unsafe { System.dealloc(block, layout) },
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_index_node_block(layout) {
            return map_index_node_block(layout);
        }
        // SAFETY: the caller promises that the layout is not empty.
        unsafe { System.alloc_zeroed(system_layout(layout)) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller promises that the size is valid for this alignment.
        let wanted = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        match (class_of(layout), class_of(wanted)) {
            _ if is_index_node_block(layout) || is_index_node_block(wanted) => {}
            // SAFETY: the block came from the system allocator with this layout.
            (None, None) => return unsafe { System.realloc(block, layout, size) },
            (before, after) if before == after => return block,
            _ => {}
        }
        // SAFETY: the caller promises that the size is not zero.
        let moved = unsafe { self.alloc(wanted) };
        if !moved.is_null() {
            // SAFETY: both blocks are alive, so they do not overlap, and each has this many bytes.
            unsafe { block.copy_to_nonoverlapping(moved, layout.size().min(size)) };
            // SAFETY: the caller no longer uses the old block.
            unsafe { self.dealloc(block, layout) };
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_stdx::prng::Prng;

    /// A block that is filled with one byte.
    struct Filled(*mut u8, Layout, u8);

    impl Filled {
        fn new(size: usize, align: usize, byte: u8) -> Filled {
            let layout = Layout::from_size_align(size, align).expect("is small");
            // SAFETY: the tests never request an empty block.
            Filled::fill(unsafe { HeapAllocator.alloc(layout) }, layout, byte)
        }

        fn fill(block: *mut u8, layout: Layout, byte: u8) -> Filled {
            assert!(!block.is_null() && block.addr().is_multiple_of(layout.align()));
            // SAFETY: the block has this many bytes.
            unsafe { block.write_bytes(byte, layout.size()) };
            Filled(block, layout, byte)
        }

        fn check(&self, bytes: usize) {
            // SAFETY: the callers name at most the bytes that were filled.
            let content = unsafe { std::slice::from_raw_parts(self.0, bytes) };
            assert!(content.iter().all(|byte| *byte == self.2), "nobody else has the block");
        }

        fn resize(self, size: usize) -> Filled {
            // SAFETY: the block has this layout, and the tests never request an empty block.
            let moved = Filled(unsafe { HeapAllocator.realloc(self.0, self.1, size) }, self.1, self.2);
            moved.check(size.min(self.1.size()));
            Filled::fill(moved.0, Layout::from_size_align(size, self.1.align()).expect("is small"), self.2)
        }

        fn free(self) {
            self.check(self.1.size());
            // SAFETY: the block has this layout, and `self` was its only owner.
            unsafe { HeapAllocator.dealloc(self.0, self.1) };
        }
    }

    /// The number of blocks of a class that this thread has cached.
    fn kept(class: usize) -> usize {
        let first = Some(LISTS.with(|lists| lists.first[class].get()));
        // SAFETY: each block in a list begins with the address of the next one.
        let next = |block: &*mut u8| (!block.is_null()).then(|| unsafe { block.cast::<*mut u8>().read() });
        std::iter::successors(first, next).count() - 1
    }

    fn kept_bytes() -> usize {
        (0..CLASSES).map(|class| kept(class) * class_block_bytes(class)).sum()
    }

    #[test]
    fn blocks_keep_their_bytes_and_their_alignment() {
        with_free_lists(|| {
            let (mut random, mut live) = (Prng::new(1), Vec::new());
            for step in 0..20_000_usize {
                let sizes = [64, FREE_BLOCK_BYTES_MAX as u64 + 64][step % 2];
                let size = 1 + random.below(sizes) as usize;
                if live.is_empty() || random.below(5) < 2 {
                    live.push(Filled::new(size, 1 << random.below(7), step as u8));
                    continue;
                }
                let block = live.swap_remove(random.below(live.len() as u64) as usize);
                match random.below(3) {
                    0 => live.push(block.resize(size)),
                    _ => block.free(),
                }
            }
            live.into_iter().for_each(Filled::free);
        });
    }

    #[test]
    fn blocks_of_nodes_are_mapped_and_can_change_their_size() {
        let block = Filled::new(NODES_BYTES_MIN - 1, NODES_ALIGNMENT, 5).resize(NODES_BYTES_MIN);
        let block = block.resize(2 * NODES_BYTES_MIN + 1);
        assert!(block.0.addr().is_multiple_of(crate::os::system::page_bytes()));
        block.resize(100).free();
    }

    #[test]
    fn freed_blocks_are_used_again_and_given_back_in_the_end() {
        Filled::new(100, 8, 1).free();
        assert_eq!(kept_bytes(), 0, "other threads keep nothing");
        with_free_lists(|| {
            Filled::new(100, 8, 1).free();
            assert_eq!(kept_bytes(), 104);
            let block = Filled::new(89, 1, 2);
            assert_eq!(kept_bytes(), 0);
            block.free();
        });
        assert_eq!(kept_bytes(), 0);
    }

    #[test]
    fn full_lists_make_space_for_the_sizes_that_are_needed_now() {
        let churn = |size: usize, count: usize| {
            let blocks: Vec<Filled> = (0..count).map(|_| Filled::new(size, 8, 3)).collect();
            blocks.into_iter().for_each(Filled::free);
            assert!(kept_bytes() <= FREE_BYTES_MAX);
        };
        with_free_lists(|| {
            churn(1_000, 2 * FREE_BYTES_MAX / 1_000);
            (0..40).for_each(|_| churn(2_008, 400));
            assert_eq!(kept(2_008 / STEP), 400);
        });
    }
}
