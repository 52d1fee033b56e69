//! Memory to which one writer appends while any number of readers use the part that is already written.
//!
//! Owns: [`AppendBuf`], a buffer whose written part never changes, and [`SlotDirectory`], a table of shared values
//! indexed by number.
//! Always true: the bytes below `len` were written before `len` was increased, and are never written again.
//! Not here: the meaning of the bytes, and deciding when no reader uses a value any more.
//!
//! This is one of the few files with `unsafe`. The argument for each block relies on two facts: only
//! [`BufAppender`] gives access to the unwritten part, and it is neither cloned nor shared.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::fmt::Debug;
use std::ptr::NonNull;
use std::sync::{Arc, OnceLock};

use super::orphans::{Orphan, OrphanRegistry};
use super::prefetch;
use super::sync::{AtomicPtr, AtomicUsize, ByteAccessTrackers, Ordering, owned};

/// How many bytes ahead of its writer a buffer is prefetched.
const PREFETCH_DISTANCE: usize = 1_024;
/// Bytes of a buffer that its source prepares at a time. At least this many are requested ahead of the writer. It
/// is a multiple of the page size on all CPUs that we know.
const PREPARED_BYTES: usize = 256 * 1024;
/// An append of this many bytes populates its own pages instead. Also a multiple of the page size.
const POPULATED_BYTES_MIN: usize = 64 * 1024;

/// Allocates and frees memory in whole pages, for buffers that are laid out like files.
#[derive(Clone, Copy, Debug)]
pub struct PageSource {
    map: fn(usize) -> Option<NonNull<u8>>,
    unmap: unsafe fn(NonNull<u8>, usize),
    unmap_file: unsafe fn(NonNull<u8>, usize),
    shorten: unsafe fn(NonNull<u8>, usize, usize) -> usize,
    map_short_lived: fn(usize) -> Option<NonNull<u8>>,
    prepare: fn(NonNull<u8>, usize),
    populate: fn(NonNull<u8>, usize),
    is_heap: bool,
}

impl PageSource {
    /// Bytes of a page. The capacity of a buffer is a multiple of it.
    pub const PAGE_BYTES: usize = 4_096;

    /// Heap memory, for short-lived buffers and for tests.
    // SAFETY: the functions allocate zeroed, page-aligned memory, and free it with the same layout.
    pub const HEAP: PageSource =
        PageSource { is_heap: true, ..unsafe { PageSource::new(alloc_heap_pages, free_heap_pages) } };

    /// A source with custom `map` and `unmap` functions.
    ///
    /// # Safety
    /// `map(bytes)` returns `None`, or `bytes` zeroed, page-aligned bytes for the caller's exclusive use. They
    /// stay valid until `unmap` is called with their address and length, from any thread.
    pub const unsafe fn new(
        map: fn(usize) -> Option<NonNull<u8>>,
        unmap: unsafe fn(NonNull<u8>, usize),
    ) -> PageSource {
        PageSource {
            map,
            unmap,
            unmap_file: unmap,
            shorten: shorten_nothing,
            map_short_lived: map,
            prepare: |_, _| {},
            populate: |_, _| {},
            is_heap: false,
        }
    }

    /// Lets a buffer release its unused memory when its writer is dropped.
    ///
    /// # Safety
    /// `shorten(start, bytes, used)` keeps at least the first `used` of the `bytes` bytes valid. It returns the
    /// length to pass to `unmap`.
    pub const unsafe fn with_shorten(
        self,
        shorten: unsafe fn(NonNull<u8>, usize, usize) -> usize,
    ) -> PageSource {
        PageSource { shorten, ..self }
    }

    /// Uses another `map` function for the buffers of [`BufAppender::short_lived`].
    ///
    /// # Safety
    /// `map` keeps the promises of [`PageSource::new`] together with the other functions.
    pub const unsafe fn with_short_lived(self, map: fn(usize) -> Option<NonNull<u8>>) -> PageSource {
        PageSource { map_short_lived: map, ..self }
    }

    /// Sets two hooks for faulting in pages: `prepare(start, bytes)` gets the part of a buffer that will be written
    /// soon, and `populate` gets a long part that is being written now.
    ///
    /// # Safety
    /// Neither function changes a byte.
    pub const unsafe fn with_prepare(
        self,
        prepare: fn(NonNull<u8>, usize),
        populate: fn(NonNull<u8>, usize),
    ) -> PageSource {
        PageSource { prepare, populate, ..self }
    }

    /// Uses `unmap_file` instead of `unmap` for a file-backed buffer.
    ///
    /// # Safety
    /// `unmap_file` releases no other memory than `unmap` would.
    pub const unsafe fn with_files(self, unmap_file: unsafe fn(NonNull<u8>, usize)) -> PageSource {
        PageSource { unmap_file, ..self }
    }

    /// True for the allocator's memory.
    pub(super) fn is_heap(self) -> bool {
        self.is_heap
    }

    /// Allocates zeroed memory. `None` if out of memory.
    pub(super) fn map(self, bytes: usize) -> Option<NonNull<u8>> {
        (self.map)(bytes)
    }

    /// Frees memory that [`PageSource::map`] returned.
    ///
    /// # Safety
    /// The memory came from this source with this size, and is never used again.
    pub(super) unsafe fn unmap(self, start: NonNull<u8>, bytes: usize) {
        // SAFETY: the caller guarantees this.
        unsafe { (self.unmap)(start, bytes) };
    }
}

/// The default `shorten` hook, which releases nothing.
fn shorten_nothing(_start: NonNull<u8>, bytes: usize, _used: usize) -> usize {
    bytes
}

/// The page-aligned layout for a heap buffer of `bytes` bytes.
fn page_layout(bytes: usize) -> Layout {
    // The model checker tracks each byte, so its buffers have to be small.
    let align = if cfg!(etchd_loom) { 1 } else { PageSource::PAGE_BYTES };
    Layout::from_size_align(bytes.max(1), align).expect("a buffer is smaller than half the address space")
}

/// Allocates zeroed, page-aligned heap memory. `None` if out of memory.
fn alloc_heap_pages(bytes: usize) -> Option<NonNull<u8>> {
    // SAFETY: the layout has at least one byte.
    NonNull::new(unsafe { alloc_zeroed(page_layout(bytes)) })
}

/// Frees page-aligned heap memory.
///
/// # Safety
/// The memory came from [`alloc_heap_pages`] with this size, and is never used again.
unsafe fn free_heap_pages(start: NonNull<u8>, bytes: usize) {
    // SAFETY: the caller guarantees this.
    unsafe { dealloc(start.as_ptr(), page_layout(bytes)) };
}

/// The file that is mapped at the address of a buffer. `bytes` is always a part of that buffer.
pub trait FileBacking: Debug + Send + Sync {
    /// True if the bytes can be read without waiting for the disk.
    fn is_resident(&self, bytes: &[u8]) -> bool;

    /// Starts reading the bytes from disk, without waiting.
    fn announce(&self, bytes: &[u8]);

    /// Waits until the bytes are in memory.
    fn load(&self, bytes: &[u8]);

    /// Aborts the process, because the record at this offset of the buffer is corrupt.
    fn abort_on_corruption(&self, buffer: &[u8], offset: usize) -> !;

    /// Notifies the simulator that the bytes are being read.
    #[cfg(any(test, feature = "testing"))]
    fn touched(&self, _bytes: &[u8]) {}
}

/// The range of positions of a buffer's records, in the order across all buffers.
pub type PositionSpan = std::ops::Range<(i64, i64)>;

/// A buffer of fixed capacity, whose written part never changes. [`BufAppender::new`] creates it.
#[derive(Debug)]
pub struct AppendBuf {
    start: NonNull<u8>,
    capacity: usize,
    /// The capacity that remains mapped. Set when the writer is dropped.
    kept: OnceLock<usize>,
    len: AtomicUsize,
    backing: OnceLock<Box<dyn FileBacking>>,
    span: OnceLock<PositionSpan>,
    orphan: OnceLock<Orphan>,
    source: PageSource,
    lives: ByteAccessTrackers,
}

// SAFETY: the buffer owns its memory, and the memory is not bound to a thread.
unsafe impl Send for AppendBuf {}
// SAFETY: shared references give access only to the bytes below `len`, which the writer does not write any
// more, and `len` is atomic.
unsafe impl Sync for AppendBuf {}

impl AppendBuf {
    /// The bytes that have been written so far.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        let len = self.len.load(Ordering::Acquire);
        self.lives.look(len);
        // SAFETY: `len <= capacity` bytes from `start` on are initialized (Release in `append`, Acquire
        // here), and are not written again while `self` exists.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), len) }
    }

    /// The number of bytes that have been written so far.
    #[inline]
    pub fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    /// True if nothing has been written.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The file that is mapped at the buffer's address, if there is one.
    #[inline]
    pub fn backing(&self) -> Option<&dyn FileBacking> {
        self.backing.get().map(Box::as_ref)
    }

    /// True if reading the buffer may have to wait for the disk.
    #[inline]
    pub fn is_in_file(&self) -> bool {
        self.backing.get().is_some()
    }

    /// Records that a file with the same bytes is about to be mapped at the buffer's address.
    ///
    /// # Panics
    /// Panics if the buffer still has its writer, or is already file-backed.
    pub fn set_backing(&self, backing: Box<dyn FileBacking>) {
        assert!(self.kept.get().is_some(), "a buffer that grows stays in memory");
        self.backing.set(backing).expect("a buffer moves to a file once");
    }

    /// The range of record positions in the buffer, if its owner has set it. Reading it never touches the buffer's
    /// file.
    pub fn span(&self) -> Option<&PositionSpan> {
        self.span.get()
    }

    /// Records the range of record positions in a complete buffer, unless it is already set.
    pub fn set_span_once(&self, span: PositionSpan) {
        self.span.get_or_init(|| span);
    }

    /// Marks the buffer as an orphan: its owner has let go of it, and only readers keep it alive. The `orphans`
    /// registry counts `bytes` for it until it is freed.
    pub fn disown(&self, orphans: &Arc<OrphanRegistry>, bytes: usize) {
        self.orphan.get_or_init(|| orphans.add(bytes as u64, self.is_in_file()));
    }

    /// The buffer's entry in the registry of buffers that only readers keep alive. `None` before [`AppendBuf::disown`].
    #[inline]
    pub fn orphan(&self) -> Option<&Orphan> {
        self.orphan.get()
    }

    /// Creates a complete buffer from memory that is already filled.
    ///
    /// # Safety
    /// The `len` bytes at `start` never change, and stay valid until `source` unmaps them.
    pub unsafe fn adopt(start: NonNull<u8>, len: usize, source: PageSource) -> AppendBuf {
        let (kept, lives, backing) = (OnceLock::from(len), ByteAccessTrackers::new(len), OnceLock::new());
        AppendBuf {
            start,
            capacity: len,
            kept,
            len: AtomicUsize::new(len),
            backing,
            span: OnceLock::new(),
            orphan: OnceLock::new(),
            source,
            lives,
        }
    }

    /// The total capacity in bytes.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// The bytes of memory that the buffer has from its source.
    pub fn mapped_bytes(&self) -> usize {
        self.kept.get().copied().unwrap_or(self.capacity)
    }
}

impl Drop for AppendBuf {
    fn drop(&mut self) {
        let unmap = if self.is_in_file() { self.source.unmap_file } else { self.source.unmap };
        // SAFETY: the buffer owns this memory of its source, and no borrow outlives the buffer.
        unsafe { unmap(self.start, self.mapped_bytes()) };
    }
}

/// The only writer of an [`AppendBuf`].
#[derive(Debug)]
pub struct BufAppender {
    buffer: Arc<AppendBuf>,
    len: usize,
    /// The length of the prefix that the source was asked to prepare. It may exceed the capacity.
    prepared: usize,
}

impl Drop for BufAppender {
    fn drop(&mut self) {
        let AppendBuf { start, capacity, kept, source, .. } = &*self.buffer;
        // SAFETY: readers see at most `len` bytes, and the only writer is being dropped.
        kept.get_or_init(|| unsafe { (source.shorten)(*start, *capacity, self.len) });
    }
}

impl BufAppender {
    /// Creates an empty buffer of `capacity` bytes together with its writer.
    pub fn new(capacity: usize, source: PageSource) -> BufAppender {
        let Some(start) = (source.map)(capacity) else { handle_alloc_error(page_layout(capacity)) };
        let (kept, lives, backing) = (OnceLock::new(), ByteAccessTrackers::new(capacity), OnceLock::new());
        let buffer = AppendBuf {
            span: OnceLock::new(),
            orphan: OnceLock::new(),
            start,
            capacity,
            kept,
            len: AtomicUsize::new(0),
            backing,
            source,
            lives,
        };
        BufAppender { buffer: Arc::new(buffer), len: 0, prepared: 0 }
    }

    /// Like [`BufAppender::new`], for content that is rarely read before it is freed.
    pub fn short_lived(capacity: usize, source: PageSource) -> BufAppender {
        BufAppender::new(capacity, PageSource { map: source.map_short_lived, ..source })
    }

    /// Calls the source's `prepare` hook for the memory just ahead of offset `end`, so that later appends take no
    /// page faults.
    #[cold]
    fn prepare(&mut self, end: usize) {
        let from = self.prepared.max(end - end % PREPARED_BYTES);
        self.prepared = end.next_multiple_of(PREPARED_BYTES) + PREPARED_BYTES;
        if let bytes @ 1.. = self.prepared.min(self.buffer.capacity).saturating_sub(from) {
            // SAFETY: `from < capacity`, so the result is inside of the allocation.
            (self.buffer.source.prepare)(unsafe { self.buffer.start.add(from) }, bytes);
        }
    }

    /// Faults in the pages up to `end` with one call. Long appends would overtake another thread that prepares
    /// them, and a page that this CPU has just zeroed is still in its cache.
    #[cold]
    fn populate(&self, end: usize) {
        let from = self.len - self.len % POPULATED_BYTES_MIN;
        // SAFETY: `from <= self.len <= capacity`, so the result is inside of the allocation or one past its
        // end.
        (self.buffer.source.populate)(unsafe { self.buffer.start.add(from) }, end - from);
    }

    /// The buffer, for readers.
    pub fn buffer(&self) -> &Arc<AppendBuf> {
        &self.buffer
    }

    /// The number of bytes that can still be appended.
    pub fn spare_capacity(&self) -> usize {
        self.buffer.capacity - self.len
    }

    /// Appends the parts in order, and makes them visible to readers atomically. Returns the offset of the first
    /// byte. The parts must fit in the spare capacity.
    pub fn append(&mut self, parts: &[&[u8]]) -> usize {
        let total: usize = parts.iter().map(|part| part.len()).sum();
        assert!(total <= self.spare_capacity(), "the caller has looked at the room");
        let offset = self.len;
        if total >= POPULATED_BYTES_MIN {
            self.populate(offset + total);
        } else if offset + total + PREPARED_BYTES > self.prepared {
            self.prepare(offset + total);
        }
        for part in parts {
            self.buffer.lives.change(self.len, part.len());
            // SAFETY: `self.len <= capacity`, so the result is inside of the allocation or one past
            // its end.
            let target = unsafe { self.buffer.start.as_ptr().add(self.len) };
            // SAFETY: `part.len()` bytes from `target` on are inside of the allocation (see the assertion above).
            // They are above the published `len`, so no reader sees them, and `self` is the only writer. `part`
            // cannot overlap them because it is borrowed.
            unsafe { std::ptr::copy_nonoverlapping(part.as_ptr(), target, part.len()) };
            self.len += part.len();
        }
        self.buffer.len.store(self.len, Ordering::Release);
        // Otherwise this thread's next atomic operation would stall until its stores to cold memory complete.
        prefetch::lines(
            self.buffer.start.as_ptr().wrapping_add(offset + PREFETCH_DISTANCE),
            total.min(PREFETCH_DISTANCE),
        );
        offset
    }

    /// Lets `fill` write into the spare capacity, which holds zeros or leftovers of an earlier call. `fill` returns how
    /// many bytes it has appended, and those become visible to readers.
    ///
    /// # Errors
    /// Those of `fill`. Nothing becomes visible then.
    pub fn append_with<E>(&mut self, fill: impl FnOnce(&mut [u8]) -> Result<usize, E>) -> Result<(), E> {
        self.buffer.lives.change(self.len, self.spare_capacity());
        // SAFETY: `self.len <= capacity`, so the result is inside of the allocation or one past its end.
        let target = unsafe { self.buffer.start.as_ptr().add(self.len) };
        // SAFETY: the rest of the allocation was zero-initialized. No reader sees it, and `self` is the only
        // writer.
        let rest = unsafe { std::slice::from_raw_parts_mut(target, self.spare_capacity()) };
        let filled = fill(rest)?;
        assert!(filled <= self.spare_capacity(), "no more is filled than there was room");
        self.len += filled;
        self.buffer.len.store(self.len, Ordering::Release);
        Ok(())
    }
}

/// A table of shared values, indexed by number. The slots are allocated in blocks that never move, so that a
/// reader finds a value in two steps while the writer adds others.
#[derive(Debug)]
pub struct SlotDirectory<T> {
    /// Block `b` has `64 << b` slots.
    blocks: [OnceLock<Box<[AtomicPtr<T>]>>; BLOCKS],
}

const BLOCKS: usize = 26;
const FIRST_BLOCK: usize = 64;

impl<T: Send + Sync> Default for SlotDirectory<T> {
    fn default() -> Self {
        SlotDirectory { blocks: std::array::from_fn(|_| OnceLock::new()) }
    }
}

impl<T> SlotDirectory<T> {
    /// The block that has the slot `number`, and the slot's index in that block.
    fn locate(number: u32) -> (usize, usize) {
        let from_one = number as usize + FIRST_BLOCK;
        let block = (from_one.ilog2() - FIRST_BLOCK.ilog2()) as usize;
        (block, from_one - (FIRST_BLOCK << block))
    }

    /// The slot with this number, or `None` if its block is not allocated.
    fn slot_of(&self, number: u32) -> Option<&AtomicPtr<T>> {
        let (block, index) = SlotDirectory::<T>::locate(number);
        self.blocks.get(block)?.get()?.get(index)
    }

    /// True if there is a value with this number.
    pub fn is_taken(&self, number: u32) -> bool {
        self.slot_of(number).is_some_and(|place| !place.load(Ordering::Acquire).is_null())
    }

    /// Adds a value under a number that is free.
    pub fn set(&self, number: u32, thing: Arc<T>) {
        let (block, index) = SlotDirectory::<T>::locate(number);
        let places = self.blocks[block].get_or_init(|| {
            (0..FIRST_BLOCK << block).map(|_| AtomicPtr::new(std::ptr::null_mut())).collect()
        });
        let fresh = Arc::into_raw(thing).cast_mut();
        let set =
            places[index].compare_exchange(std::ptr::null_mut(), fresh, Ordering::Release, Ordering::Relaxed);
        assert!(set.is_ok(), "a place is free before it is taken");
    }

    /// The value with this number.
    pub fn get(&self, number: u32) -> Option<Arc<T>> {
        let thing = self.slot_of(number)?.load(Ordering::Acquire);
        if thing.is_null() {
            return None;
        }
        // SAFETY: the pointer came from `Arc::into_raw`, and the slot still holds that reference: the caller of
        // `take` has promised that no `get` of this number runs at the same time or afterwards.
        unsafe { Arc::increment_strong_count(thing) };
        // SAFETY: the pointer is valid as shown above, and the reference that was just counted belongs to
        // the result.
        Some(unsafe { Arc::from_raw(thing) })
    }

    /// Calls `look` with the value that has this number, if there is one. Unlike [`SlotDirectory::get`], it does not
    /// touch the reference count.
    pub fn look(&self, number: u32, look: impl FnOnce(&T)) {
        let Some(place) = self.slot_of(number) else { return };
        // SAFETY: the pointer is null or came from `Arc::into_raw`, and the slot holds that reference until this
        // call returns, as the caller of `take` has promised.
        if let Some(thing) = unsafe { place.load(Ordering::Acquire).as_ref() } {
            look(thing);
        }
    }

    /// Frees the number and returns its value.
    ///
    /// # Safety
    /// No other thread may be inside of `get(number)` or `look(number)`. None may call them until it has observed
    /// that the number was reassigned.
    pub unsafe fn take(&self, number: u32) -> Option<Arc<T>> {
        let thing = self.slot_of(number)?.swap(std::ptr::null_mut(), Ordering::AcqRel);
        if thing.is_null() {
            return None;
        }
        // SAFETY: the pointer came from `Arc::into_raw` in `set`. After the swap, only this call can release
        // its reference.
        Some(unsafe { Arc::from_raw(thing) })
    }
}

impl<T> Drop for SlotDirectory<T> {
    fn drop(&mut self) {
        for place in self.blocks.iter_mut().filter_map(|block| block.get_mut()).flatten() {
            let thing = owned(place);
            if !thing.is_null() {
                // SAFETY: the pointer came from `Arc::into_raw` in `set`, and `&mut self` makes this access
                // exclusive.
                drop(unsafe { Arc::from_raw(thing) });
            }
        }
    }
}

#[cfg(all(test, etchd_loom))]
mod loom {
    use ::loom::thread;

    use super::*;
    use crate::sync::{AccessTracker, AtomicU64, check};

    /// Appends while another thread reads. Each byte below the length was written before it becomes visible,
    /// and is not written again.
    #[test]
    fn readers_see_whole_appends() {
        check(3, || {
            let mut appender = BufAppender::new(6, PageSource::HEAP);
            let buffer = Arc::clone(appender.buffer());
            let thread = thread::spawn(move || {
                for _ in 0..2 {
                    let bytes = buffer.bytes();
                    assert_eq!(bytes, &[1, 2, 3, 4, 5, 6][..bytes.len()]);
                    assert!(bytes.len().is_multiple_of(3), "an append shows at once");
                }
            });
            assert_eq!(appender.append(&[&[1], &[2, 3]]), 0);
            assert_eq!(appender.append(&[&[4, 5, 6]]), 3);
            thread.join().expect("the reader ends");
        });
    }

    /// Moves a record: its address changes to a copy under another number. The old number is freed and reused once
    /// no reader can have the old address any more.
    #[test]
    fn an_address_leads_to_what_was_placed_there() {
        struct Place {
            shown: Arc<SlotDirectory<(u64, AccessTracker)>>,
            number: u32,
        }
        impl Drop for Place {
            fn drop(&mut self) {
                // SAFETY: the value is dropped when all readers have left the epochs in which the address led
                // to this number.
                let taken = unsafe { self.shown.take(self.number) }.expect("it was placed");
                taken.1.end();
            }
        }
        check(2, || {
            let directory: Arc<SlotDirectory<(u64, AccessTracker)>> = Arc::default();
            directory.set(0, Arc::new((7, AccessTracker::new())));
            let address = Arc::new(AtomicU64::new(0));
            let (mut publisher, mut readers) = crate::mesh::published::<(), Place>((), 1);
            let mut reader = readers.pop().expect("one was made");
            let thread = {
                let (directory, address) = (Arc::clone(&directory), Arc::clone(&address));
                thread::spawn(move || {
                    let guard = reader.enter();
                    let number = address.load(Ordering::Acquire) as u32;
                    let thing = directory.get(number).expect("an address leads to something");
                    thing.1.look();
                    assert_eq!(thing.0, 7, "the very thing that was addressed");
                    // The value stays alive while a reader holds it, but its number may be free.
                    drop((thing, guard));
                    reader
                })
            };
            directory.set(1, Arc::new((7, AccessTracker::new())));
            address.store(1, Ordering::Release);
            publisher.retire(Place { shown: Arc::clone(&directory), number: 0 });
            publisher.collect();
            if !directory.is_taken(0) {
                directory.set(0, Arc::new((8, AccessTracker::new())));
            }
            drop(thread.join().expect("the reader ends"));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_see_whole_appends_while_the_writer_goes_on() {
        let mut appender = BufAppender::new(64 * 1024, PageSource::HEAP);
        let buffer = Arc::clone(appender.buffer());
        let reader = std::thread::spawn(move || {
            let mut seen = 0;
            while seen < buffer.capacity() {
                let bytes = buffer.bytes();
                assert!(bytes.len() >= seen && bytes.len().is_multiple_of(16));
                for (chunk, number) in bytes.chunks(16).zip(0_u64..) {
                    assert_eq!(chunk[..8], number.to_le_bytes());
                    assert_eq!(chunk[8..], (!number).to_be_bytes());
                }
                seen = bytes.len();
            }
        });
        for number in 0..4096_u64 {
            let offset = appender.append(&[&number.to_le_bytes(), &(!number).to_be_bytes()]);
            assert_eq!(offset as u64, number * 16);
        }
        assert_eq!(appender.spare_capacity(), 0);
        reader.join().expect("the reader saw only whole appends");
    }

    #[test]
    fn a_directory_keeps_each_thing_at_its_number() {
        let directory = SlotDirectory::default();
        let things: Vec<Arc<u32>> = (0..500).map(Arc::new).collect();
        for (number, thing) in things.iter().enumerate() {
            directory.set(number as u32, Arc::clone(thing));
        }
        for number in 0..500 {
            assert_eq!(directory.get(number).as_deref(), Some(&number));
        }
        assert!(directory.get(500).is_none() && directory.get(u32::MAX).is_none());
        // SAFETY: the directory is not shared with another thread.
        assert_eq!(unsafe { directory.take(77) }.as_deref(), Some(&77));
        assert!(!directory.is_taken(77) && directory.is_taken(78));
        directory.set(77, Arc::new(1_000));
        assert_eq!(directory.get(77).as_deref(), Some(&1_000));
        drop(directory);
        assert!(things.iter().all(|thing| Arc::strong_count(thing) == 1));
    }

    #[test]
    fn only_a_long_append_populates_its_pages() {
        use std::sync::atomic::AtomicUsize;
        static POPULATED: AtomicUsize = AtomicUsize::new(0);
        let count = |_, bytes| _ = POPULATED.fetch_add(bytes, Ordering::Relaxed);
        let mut appender = BufAppender::new(1 << 20, PageSource { populate: count, ..PageSource::HEAP });
        for (bytes, populated) in [(60_000, 0), (10_000, 0), (100_000, 170_000 - POPULATED_BYTES_MIN)] {
            appender.append(&[&vec![1; bytes]]);
            assert_eq!(POPULATED.load(Ordering::Relaxed), populated);
        }
    }
}
