//! Fetches the bytes of a file-backed buffer from disk, so that an event loop can touch them without blocking.
//!
//! An operation declares what it is about to read with [`require`](crate::work::WorkBudget::require). If some of
//! it is not resident, the slice ends. The caller passes the [`Fetch`] to other threads, and doesn't schedule the
//! operation until the [`FetchWait`] is over.
//!
//! Always true: no result depends on a fetch. The kernel may evict a page at any time, and the thread that touches
//! it then blocks on the disk. An operation therefore requires its bytes only once, so that it can't starve.

use std::ops::Range;
use std::sync::{Arc, Weak};

use crate::append::{AppendBuf, FileBacking};

/// A range of a file-backed buffer. It keeps the buffer alive.
#[derive(Debug)]
pub(crate) struct FileExtent {
    pub buffer: Arc<AppendBuf>,
    pub range: Range<usize>,
}

impl FileExtent {
    /// Calls `act` with the file and the bytes of the extent.
    fn with_backing(&self, act: fn(&dyn FileBacking, &[u8])) {
        let backing = self.buffer.backing().expect("only files are fetched from");
        act(backing, &self.buffer.bytes()[self.range.clone()]);
    }
}

/// Reads all extents at the same time, and waits for them.
pub(crate) fn load(extents: &[FileExtent]) {
    extents.iter().for_each(|extent| extent.with_backing(|backing, bytes| backing.announce(bytes)));
    extents.iter().for_each(|extent| extent.with_backing(|backing, bytes| backing.load(bytes)));
}

/// The bytes that an operation waits for. Dropping this value ends the wait.
#[derive(Debug)]
#[must_use]
pub struct Fetch {
    extents: Vec<FileExtent>,
    is_in_flight: Arc<()>,
}

impl Fetch {
    pub(crate) fn new(extents: Vec<FileExtent>) -> Fetch {
        Fetch { extents, is_in_flight: Arc::default() }
    }

    /// A handle that shows when this fetch is over. It does not block.
    pub fn waiter(&self) -> FetchWait {
        FetchWait(Arc::downgrade(&self.is_in_flight))
    }

    /// Reads the bytes from disk on the calling thread, which ends the wait. The caller must then wake the event loop
    /// that requested the fetch.
    pub fn carry_out(self) {
        load(&self.extents);
    }
}

/// The wait for a [`Fetch`]. The default value is already over.
#[derive(Debug, Default)]
pub struct FetchWait(Weak<()>);

impl FetchWait {
    /// True unless the fetch is in flight.
    #[inline]
    pub fn is_over(&self) -> bool {
        self.0.strong_count() == 0
    }
}

/// Files for tests, whose pages are absent until they are fetched.
#[cfg(any(test, feature = "testing"))]
pub mod cold {
    use std::sync::atomic::Ordering::Relaxed;
    use std::sync::atomic::{AtomicBool, AtomicUsize};

    use super::{AppendBuf, Arc, FileBacking};

    /// The page size. It is tiny, so that small records fall into different pages.
    const PAGE_BYTES: usize = 64;

    /// The page cache of any number of such files. Its time is the number of evictions so far.
    #[derive(Debug, Default)]
    pub struct Cache {
        now: AtomicUsize,
        /// No operation has required a page before this time and may still touch it.
        cleared: AtomicUsize,
        loads: AtomicUsize,
        faults: AtomicUsize,
        is_bypassed: AtomicBool,
    }

    #[derive(Debug)]
    struct File {
        cache: Arc<Cache>,
        start: usize,
        /// For each page, the time until which it is or was resident.
        until: Vec<AtomicUsize>,
    }

    impl Cache {
        /// Declares a buffer file-backed, with none of its pages resident.
        pub fn map(self: &Arc<Cache>, buffer: &AppendBuf) {
            self.map_until(buffer, 0);
        }

        /// Declares a buffer file-backed, with all its pages resident until the next eviction, because an operation
        /// may be about to read them.
        pub fn map_in_use(self: &Arc<Cache>, buffer: &AppendBuf) {
            self.map_until(buffer, self.now.load(Relaxed) + 1);
        }

        /// Declares a buffer file-backed. Its pages are resident while the eviction count is below `until`.
        fn map_until(self: &Arc<Cache>, buffer: &AppendBuf, until: usize) {
            let until = (0..buffer.len().div_ceil(PAGE_BYTES)).map(|_| AtomicUsize::new(until)).collect();
            buffer.set_backing(Box::new(File {
                cache: Arc::clone(self),
                start: buffer.bytes().as_ptr().addr(),
                until,
            }));
        }

        /// Evicts all pages. An operation that has already required one may still touch it.
        pub fn evict(&self) {
            self.now.fetch_add(1, Relaxed);
        }

        /// Evicts all pages, and resets the load count. No operation may be in progress, because touching a page
        /// that was required earlier now counts as a fault.
        pub fn clear(&self) {
            self.cleared.store(self.now.fetch_add(1, Relaxed) + 1, Relaxed);
            self.loads.store(0, Relaxed);
        }

        /// While `is_bypassed`, treats all pages as resident, so that a test can read the data without causing
        /// fetches or faults.
        pub fn bypass(&self, is_bypassed: bool) {
            self.is_bypassed.store(is_bypassed, Relaxed);
        }

        /// True if something was read from a file since the cache was cleared.
        pub fn has_loaded(&self) -> bool {
            self.loads.load(Relaxed) > 0
        }

        /// Returns and resets the number of accesses to pages that had not been fetched.
        pub fn take_faults(&self) -> usize {
            self.faults.swap(0, Relaxed)
        }
    }

    impl File {
        /// For each page that `bytes` touches, the eviction count until which it is resident.
        fn pages(&self, bytes: &[u8]) -> &[AtomicUsize] {
            let offset = bytes.as_ptr().addr().saturating_sub(self.start);
            &self.until[offset / PAGE_BYTES..(offset + bytes.len()).div_ceil(PAGE_BYTES)]
        }

        /// True if the cache is bypassed, or no page of `bytes` had been evicted by the eviction count `time`.
        fn was_resident_at(&self, bytes: &[u8], time: &AtomicUsize) -> bool {
            self.cache.is_bypassed.load(Relaxed)
                || self.pages(bytes).iter().all(|until| until.load(Relaxed) > time.load(Relaxed))
        }
    }

    impl FileBacking for File {
        fn is_resident(&self, bytes: &[u8]) -> bool {
            self.was_resident_at(bytes, &self.cache.now)
        }

        fn announce(&self, _: &[u8]) {}

        /// Makes the pages of `bytes` resident until the next eviction.
        fn load(&self, bytes: &[u8]) {
            self.cache.loads.fetch_add(1, Relaxed);
            self.pages(bytes).iter().for_each(|until| until.store(self.cache.now.load(Relaxed) + 1, Relaxed));
        }

        fn abort_on_corruption(&self, _: &[u8], offset: usize) -> ! {
            panic!("the record at byte {offset} is corrupt")
        }

        /// Counts a fault if a page has not been resident since the cache was cleared.
        fn touched(&self, bytes: &[u8]) {
            self.cache
                .faults
                .fetch_add(usize::from(!self.was_resident_at(bytes, &self.cache.cleared)), Relaxed);
        }
    }
}
