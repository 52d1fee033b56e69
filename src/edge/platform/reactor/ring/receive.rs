//! The receive buffers that are lent to the kernel: one ring of provided buffers for all connections of a
//! shard.
//!
//! Owns: the table of blocks, and the ring of entries that the kernel reads.
//! Takes: numbers of buffers that the kernel has filled, and dropped [`ReceivedBytes`].
//! Gives: filled buffers.
//! Always true: a block is in the table exactly while the kernel may write to it.
//! Not here: which connection receives.

use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::types::BufRingEntry;

use super::queue::RingQueue;
use crate::os::buffer::{AlignedBlock, AlignedBuffer, FreeList, ReceivedBytes};
use crate::os::system;

/// The number of the only buffer group.
pub(super) const GROUP: u16 = 0;

/// The buffers for multishot receives.
pub(super) struct ReceivePool {
    entries: AlignedBlock,
    /// Number of buffers, a power of two.
    count: u16,
    /// Number of entries that were ever added. The kernel uses it modulo `count`.
    tail: u16,
    /// The blocks by number. A block is here while the kernel has it, or has filled it and its completion was
    /// not handled yet. Otherwise its slot is `None`.
    blocks: Vec<Option<AlignedBlock>>,
    free: usize,
    home: FreeList,
}

impl ReceivePool {
    /// Allocates and registers `count` buffers of `bytes` bytes each.
    pub(super) fn register(queue: &RingQueue, count: u16, bytes: usize) -> io::Result<ReceivePool> {
        assert!(count.is_power_of_two() && count <= 1 << 15);
        let entries =
            AlignedBlock::aligned(usize::from(count) * size_of::<BufRingEntry>(), system::page_bytes());
        let blocks = (0..count).map(|_| None).collect();
        let mut pool = ReceivePool { entries, count, tail: 0, blocks, free: 0, home: FreeList::default() };
        // SAFETY: the block of the entries is aligned to pages and holds `count` entries. It lives in this
        // pool, which `RingReactor::drop` keeps until the group is unregistered.
        unsafe { queue.register_buffer_ring(pool.entries.address() as u64, count, GROUP)? };
        for number in 0..count {
            pool.provide(number, AlignedBlock::mmap_lazily(bytes));
        }
        pool.publish();
        Ok(pool)
    }

    /// Returns the number of buffers that the kernel has. This includes filled ones whose completions were
    /// not handled yet.
    pub(super) fn available_buffers(&self) -> usize {
        self.free
    }

    /// Takes the buffer `number`, into which the kernel has received `length` bytes.
    pub(super) fn take(&mut self, number: u16, length: usize) -> ReceivedBytes {
        let block = self.blocks[usize::from(number)].take().expect("the kernel names a buffer that it has");
        self.free -= 1;
        ReceivedBytes::lent(AlignedBuffer::pooled(block, length, self.home.clone(), number))
    }

    /// Gives the kernel back the buffers that the loop has finished with.
    pub(super) fn recycle(&mut self) {
        let tail = self.tail;
        while let Some((number, block)) = self.home.take() {
            self.provide(number, block);
        }
        if self.tail != tail {
            self.publish();
        }
    }

    /// Leaks the memory, in case the kernel still uses it.
    pub(super) fn leak(&mut self) {
        std::mem::forget(std::mem::take(&mut self.blocks));
        std::mem::forget(std::mem::replace(&mut self.entries, AlignedBlock::new(1)));
    }

    /// Adds a block to the buffer ring. The kernel sees it after [`ReceivePool::publish`].
    fn provide(&mut self, number: u16, block: AlignedBlock) {
        let slot = usize::from(self.tail & (self.count - 1));
        let length = u32::try_from(block.bytes()).expect("receive buffers are small");
        // SAFETY: `slot < count`, so the entry is inside the block, and the kernel reads this entry only after
        // `publish`. The setters do not change the reserved field, which is the tail in entry 0.
        let entry = unsafe { &mut *self.entries.address().cast::<BufRingEntry>().add(slot) };
        entry.set_addr(block.address() as u64);
        entry.set_len(length);
        entry.set_bid(number);
        self.tail = self.tail.wrapping_add(1);
        let previous = self.blocks[usize::from(number)].replace(block);
        assert!(previous.is_none(), "a buffer is lent once");
        self.free += 1;
    }

    /// Stores the ring's tail, which makes the provided buffers visible to the kernel.
    fn publish(&mut self) {
        // SAFETY: this is the address of entry 0 of the ring, and the entry is initialized (at least with
        // zeros).
        let tail = unsafe { BufRingEntry::tail(self.entries.address().cast()) };
        // SAFETY: the address is aligned and inside the block, and the kernel reads it atomically.
        let tail = unsafe { AtomicU16::from_ptr(tail.cast_mut()) };
        tail.store(self.tail, Ordering::Release);
    }
}
