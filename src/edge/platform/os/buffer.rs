//! Memory that can be lent to the kernel. It is aligned, has a fixed address, and belongs to one side at a
//! time.
//!
//! Owns: aligned blocks, and the free list of pooled blocks.
//! Takes: blocks that were lent.
//! Gives: [`AlignedBuffer`]s to write from, and [`ReceivedBytes`] to read.
//! Always true: a block is in a pool, with the kernel, or in exactly one buffer value. Dropping that value
//! returns a pooled block to its pool and frees any other.
//! Not here: the code that lends the blocks.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::RefCell;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::rc::Rc;

use super::system;
use etchd_stdx::limits::log::BLOCK_BYTES;

/// An owned, zero-initialized allocation, aligned to at least [`BLOCK_BYTES`].
pub(crate) struct AlignedBlock {
    address: NonNull<u8>,
    bytes: usize,
    /// The address is a multiple of this power of two.
    alignment: usize,
    /// True if the memory was mapped, and does not come from the allocator.
    is_mapped: bool,
}

// SAFETY: a block is the only owner of its memory, like a box, and any thread may use and free it.
unsafe impl Send for AlignedBlock {}

impl AlignedBlock {
    /// Allocates `bytes`, rounded up to a positive multiple of [`BLOCK_BYTES`].
    pub(crate) fn new(bytes: usize) -> AlignedBlock {
        AlignedBlock::aligned(bytes, BLOCK_BYTES)
    }

    /// Allocates a block whose address is a multiple of `alignment`, a power of two. Some structures that are
    /// shared with the kernel must be page-aligned, and a page may be larger than a disk block.
    pub(crate) fn aligned(bytes: usize, alignment: usize) -> AlignedBlock {
        let (bytes, alignment) = (bytes.max(1).next_multiple_of(BLOCK_BYTES), alignment.max(BLOCK_BYTES));
        let layout = AlignedBlock::layout(bytes, alignment);
        // SAFETY: the layout's size is not zero.
        let address = unsafe { alloc_zeroed(layout) };
        let Some(address) = NonNull::new(address) else { handle_alloc_error(layout) };
        AlignedBlock { address, bytes, alignment, is_mapped: false }
    }

    /// Allocates a block with `mmap`, so that its pages take memory only once they are written to. This suits
    /// long-lived blocks that may never be used.
    pub(crate) fn mmap_lazily(bytes: usize) -> AlignedBlock {
        let bytes = bytes.max(1).next_multiple_of(BLOCK_BYTES);
        let Some(address) = system::map_pages(bytes) else {
            handle_alloc_error(AlignedBlock::layout(bytes, BLOCK_BYTES))
        };
        AlignedBlock { address, bytes, alignment: BLOCK_BYTES, is_mapped: true }
    }

    /// Returns the size of the block in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the address of the first byte. A caller that lends the block to the kernel has to keep it
    /// unchanged until the completion.
    pub(crate) fn address(&self) -> *mut u8 {
        self.address.as_ptr()
    }

    fn layout(bytes: usize, alignment: usize) -> Layout {
        Layout::from_size_align(bytes, alignment).expect("block sizes are far below isize::MAX")
    }
}

impl Drop for AlignedBlock {
    fn drop(&mut self) {
        if self.is_mapped {
            // SAFETY: the block owns the mapping, and no borrow outlives it.
            return unsafe { system::unmap_pages(self.address, self.bytes) };
        }
        // SAFETY: the memory was allocated in `aligned` with the same layout, and it is freed only once.
        unsafe { dealloc(self.address.as_ptr(), AlignedBlock::layout(self.bytes, self.alignment)) }
    }
}

impl Deref for AlignedBlock {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the block owns `bytes` bytes, which were initialized with zeros. While the kernel writes to
        // a block, the ring keeps it and does not read it.
        unsafe { std::slice::from_raw_parts(self.address.as_ptr(), self.bytes) }
    }
}

impl DerefMut for AlignedBlock {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: the reasons in `deref` apply, and `&mut self` excludes other references.
        unsafe { std::slice::from_raw_parts_mut(self.address.as_ptr(), self.bytes) }
    }
}

/// A pool's free list. Only one thread uses it.
#[derive(Clone, Default)]
pub(crate) struct FreeList(Rc<RefCell<Vec<(u16, AlignedBlock)>>>);

impl FreeList {
    /// Takes a free block, with its number in the pool.
    pub(crate) fn take(&self) -> Option<(u16, AlignedBlock)> {
        self.0.borrow_mut().pop()
    }

    fn put(&self, number: u16, block: AlignedBlock) {
        self.0.borrow_mut().push((number, block));
    }

    fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}

/// A bounded LIFO pool of equally sized buffers, which are allocated on first use.
pub(crate) struct BufferPool {
    home: FreeList,
    made: u16,
    count: u16,
    bytes: usize,
}

impl BufferPool {
    /// Creates a pool of at most `count` buffers of `bytes` bytes.
    pub(crate) fn new(count: u16, bytes: usize) -> BufferPool {
        BufferPool { home: FreeList::default(), made: 0, count, bytes }
    }

    /// Returns an empty buffer, which returns to the pool when it is dropped. Returns `None` if all are in
    /// use.
    pub(crate) fn take(&mut self) -> Option<AlignedBuffer> {
        let (number, block) = match self.home.take() {
            Some(returned) => returned,
            None if self.made < self.count => {
                self.made += 1;
                (self.made - 1, AlignedBlock::mmap_lazily(self.bytes))
            }
            None => return None,
        };
        Some(AlignedBuffer::pooled(block, 0, self.home.clone(), number))
    }

    /// Returns true if all buffers are in use.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.made == self.count && self.home.is_empty()
    }
}

/// A byte buffer of fixed capacity that is aligned for `O_DIRECT`. The bytes beyond its length are
/// unspecified.
pub struct AlignedBuffer {
    /// `None` while the memory is lent to another thread, and during the drop.
    block: Option<AlignedBlock>,
    length: usize,
    /// The pool of a pooled block, and the block's number there.
    home: Option<(FreeList, u16)>,
}

impl AlignedBuffer {
    /// Creates a buffer that belongs to no pool.
    pub fn new(capacity: usize) -> AlignedBuffer {
        AlignedBuffer { block: Some(AlignedBlock::new(capacity)), length: 0, home: None }
    }

    /// Wraps a block whose first `length` bytes are content. When the buffer is dropped, the block returns to the
    /// free list `home` with its `number`.
    pub(crate) fn pooled(block: AlignedBlock, length: usize, home: FreeList, number: u16) -> AlignedBuffer {
        assert!(length <= block.bytes());
        AlignedBuffer { block: Some(block), length, home: Some((home, number)) }
    }

    /// Returns the capacity in bytes, a multiple of [`BLOCK_BYTES`].
    pub fn capacity(&self) -> usize {
        self.block().bytes()
    }

    /// Removes the content.
    #[cfg(any(test, feature = "internals"))]
    pub fn clear(&mut self) {
        self.length = 0;
    }

    /// Appends `bytes`. They must fit.
    #[cfg(any(test, feature = "internals"))]
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let end = self.length + bytes.len();
        let start = std::mem::replace(&mut self.length, end);
        self.block_mut()[start..end].copy_from_slice(bytes);
    }

    /// Sets the length. New bytes are zero.
    #[cfg(any(test, feature = "internals"))]
    pub fn resize_zeroed(&mut self, length: usize) {
        let start = std::mem::replace(&mut self.length, length);
        if start < length {
            self.block_mut()[start..length].fill(0);
        }
        assert!(length <= self.capacity());
    }

    /// Sets the length. New bytes are unspecified, and the caller must overwrite all of them.
    pub fn resize_for_overwrite(&mut self, length: usize) {
        assert!(length <= self.capacity());
        self.length = length;
    }

    /// The buffer's index in its pool, or `None` if it belongs to no pool.
    #[cfg(test)]
    pub(crate) fn pool_number(&self) -> Option<u16> {
        self.home.as_ref().map(|home| home.1)
    }

    /// Takes out the memory for an operation on another thread. [`AlignedBuffer::give_back`] returns it.
    pub(crate) fn lend(&mut self) -> AlignedBlock {
        self.block.take().expect("lent once")
    }

    /// Returns the memory that [`AlignedBuffer::lend`] took out.
    pub(crate) fn give_back(&mut self, block: AlignedBlock) {
        let former = self.block.replace(block);
        assert!(former.is_none(), "was lent");
    }

    /// Returns the whole capacity, including any content, for writing. Call `set_length` afterwards.
    pub fn whole_capacity_mut(&mut self) -> &mut [u8] {
        self.block_mut()
    }

    /// Declares that the first `length` bytes are content.
    pub(crate) fn set_length(&mut self, length: usize) {
        assert!(length <= self.capacity());
        self.length = length;
    }

    /// Returns the address of the first byte, for an operation that owns this buffer.
    pub fn address(&self) -> *const u8 {
        self.block().address()
    }

    fn block(&self) -> &AlignedBlock {
        self.block.as_ref().expect("is not lent")
    }

    fn block_mut(&mut self) -> &mut AlignedBlock {
        self.block.as_mut().expect("is not lent")
    }
}

impl Drop for AlignedBuffer {
    fn drop(&mut self) {
        if let (Some((home, number)), Some(block)) = (self.home.take(), self.block.take()) {
            home.put(number, block);
        }
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.block()[..self.length]
    }
}

impl DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        let length = self.length;
        &mut self.block_mut()[..length]
    }
}

impl fmt::Debug for AlignedBuffer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let capacity = self.block.as_ref().map_or(0, AlignedBlock::bytes);
        write!(formatter, "AlignedBuffer({} of {capacity} bytes)", self.length)
    }
}

/// Bytes that were received from a connection. Dropping them returns the buffer to its pool.
#[derive(Debug)]
pub struct ReceivedBytes(AlignedBuffer);

impl ReceivedBytes {
    /// Copies bytes into a new buffer, for backends that lend no buffers.
    #[cfg(any(test, feature = "internals"))]
    pub fn copied(bytes: &[u8]) -> ReceivedBytes {
        let mut buffer = AlignedBuffer::new(bytes.len());
        buffer.extend_from_slice(bytes);
        ReceivedBytes(buffer)
    }

    /// Wraps bytes that the kernel has written into a buffer of a pool.
    pub fn lent(buffer: AlignedBuffer) -> ReceivedBytes {
        ReceivedBytes(buffer)
    }
}

impl Deref for ReceivedBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// This allows the bytes to be decrypted in place.
impl DerefMut for ReceivedBytes {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_pooled_buffer_comes_home_with_its_number() {
        let home = FreeList::default();
        let block = AlignedBlock::new(100);
        let address = block.address();
        assert_eq!(address as usize % BLOCK_BYTES, 0);
        let mut buffer = AlignedBuffer::pooled(block, 0, home.clone(), 7);
        buffer.extend_from_slice(b"abc");
        assert_eq!(&buffer[..], b"abc");
        assert!(home.take().is_none());
        drop(buffer);
        let (number, block) = home.take().expect("came home");
        assert_eq!((number, block.address()), (7, address));
    }

    #[test]
    fn a_block_begins_with_a_page_of_any_size() {
        for page in [4 << 10, 16 << 10, 64 << 10] {
            let blocks: Vec<AlignedBlock> = (0..8).map(|_| AlignedBlock::aligned(100, page)).collect();
            assert!(blocks.iter().all(|block| (block.address() as usize).is_multiple_of(page)), "{page}");
        }
    }

    #[test]
    fn a_pool_has_so_many_buffers_and_no_more() {
        let mut pool = BufferPool::new(2, 100);
        let (first, second) = (pool.take().expect("one"), pool.take().expect("two"));
        assert!(pool.is_exhausted() && pool.take().is_none());
        drop(first);
        assert_eq!(pool.take().expect("came back").pool_number(), Some(0));
        drop(second);
    }

    #[test]
    fn padding_is_zero_even_over_old_content() {
        let mut buffer = AlignedBuffer::new(1);
        buffer.resize_zeroed(BLOCK_BYTES);
        buffer.fill(9);
        buffer.clear();
        buffer.extend_from_slice(b"x");
        buffer.resize_zeroed(BLOCK_BYTES);
        assert_eq!(buffer.len(), BLOCK_BYTES);
        assert_eq!(buffer[0], b'x');
        assert!(buffer[1..].iter().all(|&b| b == 0));
    }
}
