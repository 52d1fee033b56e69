//! A pool allocator for very many small objects, which releases memory when they are freed.
//!
//! Owns: blocks of memory, each for objects of one size.
//! Always true: an object owns its memory until it is freed. Empty blocks are released, except for one per size
//! class.
//! Not here: what the objects are.
//!
//! General-purpose allocators cache freed memory: a heap that held millions of keys stays as large after all of
//! them are deleted. Trimming such a heap walks all free memory, and blocks every allocating thread. Here, each
//! block is released individually as soon as its last object is freed.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::RefCell;
use std::ptr::{self, NonNull};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::append::PageSource;
use super::prefetch;

/// The block size. Each block may need its own memory mapping, and a process may have only a few tens of thousands
/// of mappings.
const BLOCK_BYTES: usize = 512 * 1024;
/// Objects are aligned to this many bytes.
const STEP: usize = 8;
/// Bytes between a new object and the memory that is prefetched for a later one.
const PREFETCH_DISTANCE: usize = 512;
/// Objects larger than this come from the global allocator.
const SIZE_MAX: usize = 1_024;

/// The offset of an object in its block, in units of `STEP`. It is 0 if the object came from the global allocator.
pub type SlotOffset = u16;

const _: () = assert!(BLOCK_BYTES / STEP <= 1 << SlotOffset::BITS);

/// A pool of memory, which any thread can use.
#[derive(Debug)]
pub struct MemoryPool(Arc<PoolState>);

#[derive(Debug)]
struct PoolState {
    /// `None` if all objects come from the global allocator, so that sanitizers see each of them.
    pages: Option<PageSource>,
    sizes: [Mutex<SizeClass>; SIZE_MAX / STEP],
}

/// The blocks for objects of one size.
#[derive(Debug)]
struct SizeClass {
    /// The head of the list of blocks that have a free slot.
    first: *mut BlockHeader,
    /// True if the pool was dropped, and only its last objects remain.
    is_over: bool,
}

// SAFETY: only the thread that holds the enclosing lock touches the blocks that it points to.
unsafe impl Send for SizeClass {}

/// The header of a block. The slots for objects follow it.
#[repr(C)]
struct BlockHeader {
    /// One reference of the `Arc`, so that the lock lives as long as the block.
    shared: *const PoolState,
    size: u32,
    /// The number of objects in the block.
    live: u32,
    /// The head of the free list, as an offset. Each freed slot holds the offset of the next. 0 if it is empty.
    freed: u32,
    /// The offset of the first slot that was never used.
    unused: u32,
    previous: *mut BlockHeader,
    next: *mut BlockHeader,
}

impl MemoryPool {
    /// Takes blocks from `pages`. With [`PageSource::HEAP`], every object comes from the global allocator.
    pub fn new(pages: PageSource) -> MemoryPool {
        let size = || Mutex::new(SizeClass { first: ptr::null_mut(), is_over: false });
        let pages = Some(pages).filter(|pages| !pages.is_heap() && cfg!(not(etchd_loom)));
        MemoryPool(Arc::new(PoolState { pages, sizes: std::array::from_fn(|_| size()) }))
    }

    /// An allocator for one thread that reserves this pool's slots in bulk, to take its locks less often.
    pub fn batch(&self) -> SlotBatch<'_> {
        SlotBatch { pool: self, taken: RefCell::new(std::array::from_fn(|_| Vec::new())) }
    }

    /// Allocates zeroed memory. A small object gets its slot from `take`, which receives the size rounded up to a
    /// multiple of [`STEP`]. Large objects, and all objects of a heap-backed pool, come from the global allocator and
    /// have offset 0.
    #[inline]
    fn alloc_with(
        &self,
        layout: Layout,
        take: impl FnOnce(PageSource, usize) -> (NonNull<u8>, SlotOffset),
    ) -> (NonNull<u8>, SlotOffset) {
        assert!(layout.align() <= STEP && layout.size() > 0, "the layout is that of a thing");
        let Some(pages) = self.0.pages.filter(|_| layout.size() <= SIZE_MAX) else {
            // SAFETY: the layout is not empty.
            let memory = unsafe { alloc_zeroed(layout) };
            return (NonNull::new(memory).unwrap_or_else(|| handle_alloc_error(layout)), 0);
        };
        let (memory, place) = take(pages, layout.size().next_multiple_of(STEP));
        // Most slots are allocated consecutively, and taking the next lock would stall until the stores to a cold
        // slot complete.
        prefetch::lines(memory.as_ptr().wrapping_add(PREFETCH_DISTANCE), layout.size());
        // SAFETY: the slot belongs to this object alone, and has at least this many bytes.
        unsafe { memory.write_bytes(0, layout.size()) };
        (memory, place)
    }

    /// Takes a freed or unused slot, which is not zeroed, and maps a new block if all are full. `blocks` is the
    /// size class for `size`.
    #[inline]
    fn take_slot(&self, blocks: &mut SizeClass, pages: PageSource, size: usize) -> (NonNull<u8>, SlotOffset) {
        if blocks.first.is_null() {
            blocks.first = self.map_block(pages, size);
        }
        let block = blocks.first;
        // SAFETY: the blocks in the list are mapped, and are touched only under their lock, which is held
        // here.
        let head = unsafe { &mut *block };
        let offset = if head.freed == 0 {
            let offset = head.unused;
            head.unused += size as u32;
            offset
        } else {
            let offset = head.freed;
            // SAFETY: a freed slot is within the block, and begins with the offset of the next one.
            head.freed = unsafe { block.byte_add(offset as usize).cast::<u32>().read() };
            offset
        };
        head.live += 1;
        if !head.has_space() {
            blocks.unlink(head);
        }
        // SAFETY: the slot is within the block.
        let memory = unsafe { block.byte_add(offset as usize) }.cast::<u8>();
        (NonNull::new(memory).expect("a block is not at zero"), (offset as usize / STEP) as SlotOffset)
    }

    /// Maps an empty block with slots of `size` bytes, and leaves it unlinked. Failure is an allocation error.
    #[cold]
    fn map_block(&self, pages: PageSource, size: usize) -> *mut BlockHeader {
        let Some(memory) = pages.map(BLOCK_BYTES) else {
            handle_alloc_error(
                Layout::from_size_align(BLOCK_BYTES, PageSource::PAGE_BYTES).expect("it is one"),
            )
        };
        let block = memory.as_ptr().cast::<BlockHeader>();
        let head = BlockHeader {
            shared: Arc::into_raw(Arc::clone(&self.0)),
            size: size as u32,
            live: 0,
            freed: 0,
            unused: size_of::<BlockHeader>().next_multiple_of(STEP) as u32,
            previous: ptr::null_mut(),
            next: ptr::null_mut(),
        };
        // SAFETY: the memory is not shared yet. It is large enough for a header, and page-aligned.
        unsafe { block.write(head) };
        block
    }

    /// Frees the memory of an object.
    ///
    /// # Safety
    /// `memory` and `place` came from [`Allocate::alloc`] of any pool or batch for this layout, and the memory is
    /// no longer in use.
    #[inline]
    pub unsafe fn free(memory: NonNull<u8>, place: SlotOffset, layout: Layout) {
        if place == 0 {
            // SAFETY: `place` 0 means that the object came from the global allocator.
            unsafe { dealloc(memory.as_ptr(), layout) };
            return;
        }
        let offset = usize::from(place) * STEP;
        // SAFETY: the object is this many bytes after the start of its block.
        let block = unsafe { memory.as_ptr().byte_sub(offset) }.cast::<BlockHeader>();
        // SAFETY: these fields never change, and the block lives as long as an object in it.
        let (shared, size) = unsafe { (&*(*block).shared, (*block).size as usize) };
        let mut blocks = lock_size_class(shared, size);
        // SAFETY: the lock of the block is held.
        let head = unsafe { &mut *block };
        let had_space = head.has_space();
        // SAFETY: the object is no longer in use. Its memory is large enough and aligned for a `u32`.
        unsafe { memory.cast::<u32>().write(head.freed) };
        head.freed = offset as u32;
        head.live -= 1;
        if !had_space {
            blocks.link(head);
        }
        // The only block with free slots stays mapped for the next allocation, unless the pool was dropped.
        let is_alone = blocks.first == block && head.next.is_null();
        if head.live == 0 && (!is_alone || blocks.is_over) {
            blocks.unlink(head);
            drop(blocks);
            // SAFETY: the block is empty and unreachable.
            unsafe { BlockHeader::unmap_block(block) };
        }
    }
}

/// A source of memory for objects.
///
/// # Safety
/// The memory is zeroed, fits the layout, and belongs to the caller until it is passed to [`MemoryPool::free`].
pub unsafe trait Allocate {
    /// Allocates memory for an object of this layout, whose alignment is at most 8.
    fn alloc(&self, layout: Layout) -> (NonNull<u8>, SlotOffset);
}

// SAFETY: `take_slot` returns each slot only once until it is freed, and `alloc_with` zeroes it.
unsafe impl Allocate for MemoryPool {
    #[inline]
    fn alloc(&self, layout: Layout) -> (NonNull<u8>, SlotOffset) {
        self.alloc_with(layout, |pages, size| {
            self.take_slot(&mut lock_size_class(&self.0, size), pages, size)
        })
    }
}

/// Reserves a pool's slots in bulk, so that threads that allocate a lot do not contend for its locks. Dropping it
/// frees the unused slots.
pub struct SlotBatch<'a> {
    pool: &'a MemoryPool,
    /// The reserved slots of each size class, used from the back.
    taken: RefCell<[FreeSlots; SIZE_MAX / STEP]>,
}

type FreeSlots = Vec<(NonNull<u8>, SlotOffset)>;

/// The total size of the slots that a batch reserves at a time.
const BATCH_BYTES: usize = 16 * 1024;

// SAFETY: the slots come from the pool's `take_slot`, and each is returned once.
unsafe impl Allocate for SlotBatch<'_> {
    #[inline]
    fn alloc(&self, layout: Layout) -> (NonNull<u8>, SlotOffset) {
        self.pool.alloc_with(layout, |pages, size| {
            let taken = &mut self.taken.borrow_mut()[size / STEP - 1];
            if taken.is_empty() {
                let mut blocks = lock_size_class(&self.pool.0, size);
                taken.extend((0..BATCH_BYTES / size).map(|_| self.pool.take_slot(&mut blocks, pages, size)));
                taken.reverse();
            }
            taken.pop().expect("a batch has room for the largest place")
        })
    }
}

impl Drop for SlotBatch<'_> {
    fn drop(&mut self) {
        for (taken, steps) in self.taken.get_mut().iter().zip(1..) {
            let layout = Layout::from_size_align(steps * STEP, STEP).expect("places are small");
            for (memory, place) in taken {
                // SAFETY: the slot was taken from the pool for this size, and was never returned by `alloc`.
                unsafe { MemoryPool::free(*memory, *place, layout) };
            }
        }
    }
}

impl Drop for MemoryPool {
    /// Releases the cached empty blocks. A block that still contains objects is released with the last of them.
    fn drop(&mut self) {
        for size in &self.0.sizes {
            let mut blocks = size.lock().unwrap_or_else(PoisonError::into_inner);
            blocks.is_over = true;
            let mut block = blocks.first;
            // SAFETY: the blocks in the list are mapped, and their lock is held.
            while let Some(head) = unsafe { block.as_mut() } {
                // At most one block is empty, but blocks that got a free slot later are linked in front of it.
                if head.live == 0 {
                    blocks.unlink(head);
                    drop(blocks);
                    // SAFETY: the block is empty and unreachable.
                    unsafe { BlockHeader::unmap_block(block) };
                    break;
                }
                block = head.next;
            }
        }
    }
}

/// Locks the blocks for objects of `size` bytes, which must be a multiple of `STEP`.
#[inline]
fn lock_size_class(shared: &PoolState, size: usize) -> MutexGuard<'_, SizeClass> {
    shared.sizes[size / STEP - 1].lock().unwrap_or_else(PoisonError::into_inner)
}

impl SizeClass {
    /// Inserts a block at the front of the list of blocks that have a free slot.
    fn link(&mut self, head: &mut BlockHeader) {
        head.previous = ptr::null_mut();
        head.next = self.first;
        // SAFETY: the blocks in the list are mapped, and the caller holds their lock. `head` is not in the
        // list.
        if let Some(next) = unsafe { self.first.as_mut() } {
            next.previous = head;
        }
        self.first = head;
    }

    /// Removes a block from the list of blocks that have a free slot.
    fn unlink(&mut self, head: &mut BlockHeader) {
        // SAFETY: the blocks in the list are mapped, and the caller holds their lock. The neighbours of a
        // block are other blocks.
        match unsafe { head.previous.as_mut() } {
            Some(previous) => previous.next = head.next,
            None => self.first = head.next,
        }
        // SAFETY: this neighbour is another block in the list, too.
        if let Some(next) = unsafe { head.next.as_mut() } {
            next.previous = head.previous;
        }
        head.previous = ptr::null_mut();
        head.next = ptr::null_mut();
    }
}

impl BlockHeader {
    /// True if the block has a freed or never used slot.
    fn has_space(&self) -> bool {
        self.freed != 0 || self.unused as usize + self.size as usize <= BLOCK_BYTES
    }

    /// Returns a block to its page source.
    ///
    /// # Safety
    /// The block is unused and unreachable, and its lock is not held.
    unsafe fn unmap_block(block: *mut BlockHeader) {
        // SAFETY: the block holds one reference of the `Arc`, and releases it once.
        let shared = unsafe { Arc::from_raw((*block).shared) };
        let pages = shared.pages.expect("blocks have come from there");
        // SAFETY: the block was mapped there with this size, and the caller guarantees that it is unused.
        unsafe { pages.unmap(NonNull::new(block.cast()).expect("a block is not at zero"), BLOCK_BYTES) };
    }
}

/// Heap pages with a byte counter, for tests.
#[cfg(any(test, feature = "testing"))]
pub mod counted {
    use std::cell::Cell;

    use super::{NonNull, PageSource};

    thread_local! {
        static MAPPED: Cell<usize> = const { Cell::new(0) };
    }

    fn map(bytes: usize) -> Option<NonNull<u8>> {
        MAPPED.set(MAPPED.get() + bytes);
        PageSource::HEAP.map(bytes)
    }

    unsafe fn unmap(start: NonNull<u8>, bytes: usize) {
        MAPPED.set(MAPPED.get() - bytes);
        // SAFETY: the caller passes memory that `map` took from the heap, and doesn't use it again.
        unsafe { PageSource::HEAP.unmap(start, bytes) };
    }

    /// The source of such pages.
    // SAFETY: the memory is that of `PageSource::HEAP`.
    pub const PAGES: PageSource = unsafe { PageSource::new(map, unmap) };

    /// The bytes that the calling thread has mapped and not yet unmapped.
    pub fn mapped() -> usize {
        MAPPED.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;

    fn blocks() -> usize {
        counted::mapped() / BLOCK_BYTES
    }

    struct Thing {
        memory: NonNull<u8>,
        place: SlotOffset,
        layout: Layout,
        fill: u8,
    }

    impl Thing {
        fn new(pool: &impl Allocate, size: usize, fill: u8) -> Thing {
            let layout = Layout::from_size_align(size, 8).expect("it is one");
            let (memory, place) = pool.alloc(layout);
            assert!(memory.cast::<u64>().is_aligned());
            // SAFETY: the memory belongs to this object, and has this many bytes.
            let bytes = unsafe { std::slice::from_raw_parts_mut(memory.as_ptr(), size) };
            assert!(bytes.iter().all(|byte| *byte == 0), "it comes as zeros");
            bytes.fill(fill);
            Thing { memory, place, layout, fill }
        }

        fn free(self) {
            // SAFETY: the memory was initialized when it was allocated.
            let bytes = unsafe { std::slice::from_raw_parts(self.memory.as_ptr(), self.layout.size()) };
            assert!(bytes.iter().all(|byte| *byte == self.fill), "nobody else wrote there");
            // SAFETY: the memory came from a pool, and is freed once.
            unsafe { MemoryPool::free(self.memory, self.place, self.layout) };
        }
    }

    #[test]
    fn memory_is_given_back_as_things_go() {
        let pool = MemoryPool::new(counted::PAGES);
        let things: Vec<Thing> = (0..40_000).map(|n| Thing::new(&pool, 100, n as u8)).collect();
        let full = blocks();
        assert!((8..=10).contains(&full), "{full} blocks for 4 MB");
        for (n, thing) in things.into_iter().enumerate() {
            thing.free();
            let left = (40_000 - n) * 104 / BLOCK_BYTES;
            assert!(blocks() <= left + 2, "{} blocks after {n}", blocks());
        }
        assert_eq!(blocks(), 1, "one is kept for what comes next");
        drop(pool);
        assert_eq!(blocks(), 0);
    }

    #[test]
    fn a_dropped_pool_releases_an_empty_block_behind_a_used_one() {
        let (pool, mut things) = (MemoryPool::new(counted::PAGES), Vec::new());
        while blocks() < 2 {
            things.push(Thing::new(&pool, 1_000, 1));
        }
        // The first of these empties the second block, and the next links the first block in front of it.
        things.drain(things.len() - 2..).rev().for_each(Thing::free);
        drop(pool);
        things.into_iter().for_each(Thing::free);
        assert_eq!(blocks(), 0);
    }

    #[test]
    fn batches_share_a_pool_and_give_back_what_they_did_not_use() {
        let mut prng = Prng::new(4);
        let pool = MemoryPool::new(counted::PAGES);
        let (batches, mut things) = ([pool.batch(), pool.batch()], Vec::new());
        for round in 0..30_000 {
            let size = [1, 100, 112, 1_024, 1_025][prng.below(5) as usize];
            match prng.below(4) as usize {
                nth @ (0 | 1) => things.push(Thing::new(&batches[nth], size, round as u8)),
                2 => things.push(Thing::new(&pool, size, round as u8)),
                _ => things.pop().into_iter().for_each(Thing::free),
            }
        }
        drop(batches);
        things.into_iter().for_each(Thing::free);
        drop(pool);
        assert_eq!(blocks(), 0);
    }

    #[test]
    fn things_keep_their_bytes_whatever_others_do() {
        let mut prng = Prng::new(3);
        let pool = MemoryPool::new(counted::PAGES);
        let mut things = Vec::new();
        for round in 0..60_000 {
            let grows = round % 20_000 < 12_000;
            if things.is_empty() || prng.chance(if grows { 2 } else { 1 }, 3) {
                things.push(Thing::new(&pool, 1 + prng.below(1_100) as usize, round as u8));
            } else {
                things.swap_remove(prng.below(things.len() as u64) as usize).free();
            }
        }
        // Objects may outlive their pool.
        drop(pool);
        assert!(blocks() > 0);
        things.into_iter().for_each(Thing::free);
        assert_eq!(blocks(), 0);
    }
}
