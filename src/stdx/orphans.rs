//! Counts orphans: buffers that the store no longer needs, and that a reader keeps alive.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The orphans of one store. Any thread may add or free one.
#[derive(Debug, Default)]
pub struct OrphanRegistry {
    /// The bytes in memory, and those in mapped files.
    bytes: [AtomicU64; 2],
    next_id: AtomicU64,
}

/// One orphan. It is counted until this value is dropped.
#[derive(Debug)]
pub struct Orphan {
    /// Unique within the store.
    pub id: u64,
    /// The size of the buffer.
    pub bytes: u64,
    /// True if it takes disk space instead of memory. A deleted file keeps its blocks while it is mapped.
    pub is_file: bool,
    owner: Arc<OrphanRegistry>,
}

impl OrphanRegistry {
    /// The bytes of the orphans in files, or of those in memory.
    #[inline]
    pub fn bytes(&self, in_files: bool) -> u64 {
        self.bytes[usize::from(in_files)].load(Relaxed)
    }

    /// True if there is no orphan.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes(false) | self.bytes(true) == 0
    }

    /// The total number of orphans created so far.
    #[inline]
    pub fn created(&self) -> u64 {
        self.next_id.load(Relaxed)
    }

    /// Counts a buffer as an orphan until the returned value is dropped.
    pub(super) fn add(self: &Arc<OrphanRegistry>, bytes: u64, is_file: bool) -> Orphan {
        self.bytes[usize::from(is_file)].fetch_add(bytes, Relaxed);
        Orphan { id: self.next_id.fetch_add(1, Relaxed), bytes, is_file, owner: Arc::clone(self) }
    }
}

impl Drop for Orphan {
    fn drop(&mut self) {
        self.owner.bytes[usize::from(self.is_file)].fetch_sub(self.bytes, Relaxed);
    }
}
