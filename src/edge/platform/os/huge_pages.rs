//! The memory of the store: its records, its entries and its index.
//!
//! Owns: for each thread, a region of huge pages from which it carves its mappings once the store is large.
//! Always true: each mapping is unmapped individually, even if it was carved from a region. The rest of a region
//! is unmapped when its thread exits or stops loading.
//! Not here: what is stored in the memory.
//!
//! Requests read a large store at random, and with small pages most of their time goes into page table walks. Most
//! segments and all blocks are too small for huge pages of their own, so they are packed side by side. Segments of
//! updates are rarely read, and stay in small pages, which are cheaper to allocate.
//!
//! Faulting pages in and unmapping them takes up to milliseconds, so loops leave both to the background thread. It
//! prefaults memory a little ahead of its use, except for long records. A huge page can cost many times as much as
//! its small pages: the kernel may have to compact memory for it, and a virtual machine may have returned it to
//! its host. So a loop that has overtaken the background thread uses small pages, and a growing store pauses its
//! use of huge pages after a slow fault.

use std::cell::Cell;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::os::background;
use crate::os::system::{self, HUGE_PAGE_BYTES};
use etchd_stdx::append::PageSource;
use etchd_stdx::limits::mvcc::HUGE_PAGES_FROM_BYTES;

/// The size of a thread's region. Larger segments get their own mapping.
const REGION_BYTES: usize = 128 << 20;
/// The CPU time that a huge page fault may take while the store grows. Clearing the page takes about a tenth of
/// this, and faulting its small pages about half. After a slower fault, the store grows in small pages for a
/// while.
const HUGE_FAULT_MICROSECONDS_MAX: u64 = 2_000;
/// Bytes that are mapped in small pages after such a fault, before a huge page is tried again.
const SMALL_BYTES_AFTER_SLOW_FAULT: usize = 64 << 20;

/// The memory of a store.
// SAFETY: `map` returns private, zeroed, page-aligned memory. It returns each part of a region only once, in whole
// pages, and the kernel can unmap any whole pages of a mapping. `map_small` is `map` without a region, `shorten`
// keeps the pages that are in use, `prefault_in_background` and `populate` change no byte, and `unmap_file` unmaps the
// same pages as `unmap`.
pub const STORE_PAGES: PageSource = unsafe {
    PageSource::new(map, unmap)
        .with_shorten(shorten)
        .with_short_lived(map_small)
        .with_prepare(prefault_in_background, system::populate)
        .with_files(unmap_file)
};

/// Bytes of all mappings that are in use.
static MAPPED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Bytes of the mappings that wait for the background thread to unmap them.
static LEAVING_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The bytes that are still to be mapped in small pages because a huge page was slow.
static SMALL_BYTES_LEFT: AtomicUsize = AtomicUsize::new(0);

/// A range of pages that can be sent to the background thread.
#[derive(Clone, Copy)]
struct PageRange(NonNull<u8>, usize);

// SAFETY: the address is only passed to the kernel, for which it is the same on all threads.
unsafe impl Send for PageRange {}

impl PageRange {
    /// Prefaults the pages, and returns the CPU time that this took. It is harmless if they were unmapped
    /// meanwhile.
    fn populate(self) -> Duration {
        let before = system::thread_cpu_time();
        system::populate(self.0, self.1);
        system::thread_cpu_time().saturating_sub(before)
    }

    /// Unmaps the pages in steps, because no thread of the process can map memory during a step.
    ///
    /// # Safety
    /// The caller owns these pages, and they are never used again.
    unsafe fn unmap(self) {
        let PageRange(mut start, mut left) = self;
        while left > 0 {
            let step = left.min(HUGE_PAGE_BYTES - start.addr().get() % HUGE_PAGE_BYTES);
            // SAFETY: the step is within the pages that the caller owns and no longer uses.
            unsafe { system::unmap_pages(start, step) };
            start = start.map_addr(|address| address.saturating_add(step));
            left -= step;
        }
    }
}

/// Mapped memory that has not been handed out yet.
struct UnusedRegion {
    start: NonNull<u8>,
    bytes: usize,
    /// The addresses up to which prefaulting was requested from the background thread, and up to which it is done.
    requested_to: usize,
    prepared_to: Arc<AtomicUsize>,
}

impl UnusedRegion {
    fn new() -> Option<UnusedRegion> {
        let start = system::map_pages(REGION_BYTES)?;
        // SAFETY: the memory was just mapped with this size, is zeroed, and has no other user.
        system::prefer_huge_pages(unsafe { std::slice::from_raw_parts_mut(start.as_ptr(), REGION_BYTES) });
        Some(UnusedRegion {
            start,
            bytes: REGION_BYTES,
            requested_to: start.addr().get(),
            prepared_to: Arc::default(),
        })
    }

    /// Requests that the background thread prefault the huge pages that cover the region's next [`HUGE_PAGE_BYTES`].
    fn prefault_ahead(&mut self) {
        let start = self.start.addr().get();
        let from = self.requested_to.max(start);
        let to = (start + HUGE_PAGE_BYTES).next_multiple_of(HUGE_PAGE_BYTES).min(start + self.bytes);
        if from >= to {
            return;
        }
        self.requested_to = to;
        let pages = PageRange(self.start.map_addr(|address| address.saturating_add(from - start)), to - from);
        let prepared_to = Arc::clone(&self.prepared_to);
        background::run(move || {
            pause_huge_pages_if_slow(pages.populate());
            prepared_to.fetch_max(to, Ordering::Relaxed);
        });
    }

    /// Takes `bytes` bytes from the front of the region if they, or at least the first [`HUGE_PAGE_BYTES`] of them,
    /// are prefaulted. Otherwise returns `None`. Either way it requests further prefaulting.
    fn take_if_prefaulted(&mut self, bytes: usize) -> Option<NonNull<u8>> {
        self.prefault_ahead();
        let end = self.start.addr().get() + bytes.min(HUGE_PAGE_BYTES);
        let start = (end <= self.prepared_to.load(Ordering::Relaxed)).then(|| self.take_front(bytes))?;
        self.prefault_ahead();
        Some(start)
    }

    /// Takes `bytes` bytes from the front of the region, which must have that many.
    fn take_front(&mut self, bytes: usize) -> NonNull<u8> {
        self.bytes = self.bytes.checked_sub(bytes).expect("the caller has looked at the room");
        // SAFETY: the region had at least this many bytes, so the result is inside of it or at its end.
        let rest = unsafe { self.start.add(bytes) };
        std::mem::replace(&mut self.start, rest)
    }
}

impl Drop for UnusedRegion {
    fn drop(&mut self) {
        if self.bytes > 0 {
            let pages = PageRange(self.start, self.bytes);
            // SAFETY: this part of the region was never handed out.
            background::run(move || unsafe { pages.unmap() });
        }
    }
}

thread_local! {
    static IS_LOADING: Cell<bool> = const { Cell::new(false) };
    static REGION: Cell<Option<UnusedRegion>> = const { Cell::new(None) };
}

fn round_up_to_pages(bytes: usize) -> usize {
    bytes.max(1).next_multiple_of(system::page_bytes())
}

/// Maps zeroed, page-aligned memory for the store, or returns `None` if there is no memory. Uses huge pages while a
/// checkpoint is loaded. Also uses them once the store is large, unless a recent huge page fault was slow or no huge
/// page is prefaulted yet.
pub fn map(bytes: usize) -> Option<NonNull<u8>> {
    let (bytes, is_loading) = (round_up_to_pages(bytes), IS_LOADING.get());
    let count_down = |left: usize| (left > 0).then(|| left.saturating_sub(bytes));
    let is_paused = SMALL_BYTES_LEFT.try_update(Ordering::Relaxed, Ordering::Relaxed, count_down).is_ok();
    let is_huge = is_loading || !is_paused && MAPPED_BYTES.load(Ordering::Relaxed) >= HUGE_PAGES_FROM_BYTES;
    let cut = (is_huge && bytes <= REGION_BYTES).then(|| take_from_region(bytes, is_loading)).flatten();
    let Some(start) = cut else { return map_small(bytes) };
    MAPPED_BYTES.fetch_add(bytes, Ordering::Relaxed);
    Some(start)
}

/// Switches to small pages for a while if faulting in a huge page took too much CPU time.
fn pause_huge_pages_if_slow(took: Duration) {
    if took > Duration::from_micros(HUGE_FAULT_MICROSECONDS_MAX) {
        SMALL_BYTES_LEFT.store(SMALL_BYTES_AFTER_SLOW_FAULT, Ordering::Relaxed);
    }
}

/// Prefaults the pages on the background thread.
fn prefault_in_background(start: NonNull<u8>, bytes: usize) {
    let pages = PageRange(start, bytes);
    background::run(move || _ = pages.populate());
}

/// Like [`map`], but without requesting huge pages.
fn map_small(bytes: usize) -> Option<NonNull<u8>> {
    let start = system::map_pages(round_up_to_pages(bytes))?;
    MAPPED_BYTES.fetch_add(round_up_to_pages(bytes), Ordering::Relaxed);
    Some(start)
}

/// Takes `bytes` bytes from this thread's region of huge pages, and maps a new region if it is too small. Returns
/// `None` if that fails or, unless `is_loading`, if the pages are not prefaulted yet.
fn take_from_region(bytes: usize, is_loading: bool) -> Option<NonNull<u8>> {
    let cut = |place: &Cell<Option<UnusedRegion>>| {
        let mut region = place.take().filter(|region| region.bytes >= bytes).or_else(UnusedRegion::new)?;
        // No request waits for a load, and the loaded data is read for a long time, so take the faults here.
        let start =
            if is_loading { Some(region.take_front(bytes)) } else { region.take_if_prefaulted(bytes) };
        place.set(Some(region));
        start
    };
    // An exiting thread no longer has a region.
    REGION.try_with(cut).ok()?
}

/// Unmaps memory that [`map`] returned for the same `bytes`. A loop leaves that to the background thread.
///
/// # Safety
/// The caller owns these pages, and they are never used again.
pub(crate) unsafe fn unmap(start: NonNull<u8>, bytes: usize) {
    MAPPED_BYTES.fetch_sub(round_up_to_pages(bytes), Ordering::Relaxed);
    LEAVING_BYTES.fetch_add(round_up_to_pages(bytes), Ordering::Relaxed);
    let pages = PageRange(start, round_up_to_pages(bytes));
    background::run(move || {
        // SAFETY: the caller guarantees this.
        unsafe { pages.unmap() };
        LEAVING_BYTES.fetch_sub(pages.1, Ordering::Relaxed);
    });
}

/// Subtracts `bytes` from the store's memory count, because a file mapping has replaced those pages.
pub(super) fn forget(bytes: usize) {
    MAPPED_BYTES.fetch_sub(round_up_to_pages(bytes), Ordering::Relaxed);
}

/// Like [`unmap`], for the pages of a mapped file, which do not count as memory.
///
/// # Safety
/// The caller owns these pages, and they are never used again.
unsafe fn unmap_file(start: NonNull<u8>, bytes: usize) {
    let pages = PageRange(start, round_up_to_pages(bytes));
    // SAFETY: the caller guarantees this.
    background::run(move || unsafe { pages.unmap() });
}

/// The bytes that the store has freed, but the background thread has not unmapped yet.
pub(super) fn pending_unmap_bytes() -> u64 {
    LEAVING_BYTES.load(Ordering::Relaxed) as u64
}

/// Shrinks a mapping of `bytes` bytes to the pages that hold its first `used` bytes, and returns its new size. Inside a
/// huge page, the unused tail would take memory although nothing was written to it.
///
/// # Safety
/// The caller owns the mapping, and never accesses more than its first `used` bytes again.
unsafe fn shorten(start: NonNull<u8>, bytes: usize, used: usize) -> usize {
    let kept = round_up_to_pages(used);
    if kept >= bytes {
        return bytes;
    }
    // SAFETY: the mapping has more than `kept` bytes, and the caller never uses the rest again.
    unsafe { unmap(start.add(kept), bytes - kept) };
    kept
}

/// Runs `load`, which loads part of a large store. Meanwhile this thread uses huge pages, even if the store is
/// still small.
pub(crate) fn load_into_huge_pages<T>(load: impl FnOnce() -> T) -> T {
    IS_LOADING.set(true);
    let loaded = load();
    IS_LOADING.set(false);
    drop(REGION.take());
    loaded
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::os::unix::fs::FileExt;
    use std::sync::mpsc::channel;

    use super::*;
    use etchd_stdx::append::BufAppender;

    #[test]
    fn mappings_of_a_region_lie_side_by_side_and_end_one_by_one() {
        let page = system::page_bytes();
        let sizes = [1, page, page + 1, 0, 3 * page, REGION_BYTES - page, 5, 7, REGION_BYTES + 1];
        let buffers = RefCell::new(Vec::new());
        load_into_huge_pages(|| {
            *buffers.borrow_mut() = sizes.map(|bytes| BufAppender::new(bytes, STORE_PAGES)).into()
        });
        assert!(REGION.take().is_none(), "the rest is unmapped");
        let mut buffers: Vec<BufAppender> = buffers.into_inner();
        let address = |nth: usize| buffers[nth].buffer().bytes().as_ptr().addr();
        assert_eq!([1, 2, 3, 4].map(|nth| (address(nth) - address(0)) / page), [1, 2, 4, 5]);
        assert_eq!(address(6) - address(5), REGION_BYTES - page, "the second region is used to its end");
        for (buffer, fill) in buffers.iter_mut().zip(1..) {
            buffer.append(&[&vec![fill; buffer.spare_capacity().min(3 * page)]]);
        }
        let every_other: Vec<_> = buffers.into_iter().zip(1..).step_by(2).collect();
        for (buffer, fill) in every_other {
            assert!(buffer.buffer().bytes().iter().all(|byte| *byte == fill), "buffer {fill}");
        }
    }

    #[test]
    fn a_large_store_grows_in_a_region_but_not_after_a_slow_fault() {
        let _large = BufAppender::new(HUGE_PAGES_FROM_BYTES, STORE_PAGES);
        let page = system::page_bytes();
        let space = || {
            let region = REGION.take();
            let bytes = region.as_ref().map(|region| region.bytes);
            REGION.set(region);
            bytes
        };
        let is_cut = |bytes| {
            let before = space();
            // SAFETY: the mapping is new and never used.
            unsafe { unmap(map(bytes).expect("there is memory"), bytes) };
            space() != before
        };
        // A fault may really be slow, and other tests map memory, too.
        let is_cut_soon = || (0..20).any(|_| is_cut(SMALL_BYTES_AFTER_SLOW_FAULT));
        assert!(is_cut_soon());
        let pauses = || {
            pause_huge_pages_if_slow(Duration::from_secs(1));
            !is_cut(page)
        };
        assert!((0..20).filter(|_| pauses()).count() > 10 && is_cut_soon());
    }

    #[test]
    fn a_loop_gets_only_huge_pages_that_are_prepared() {
        background::start().expect("there is a thread");
        let mut region = UnusedRegion::new().expect("there is memory");
        let (first, half) = (region.start, HUGE_PAGE_BYTES / 2);
        // Counts the mappings that a loop gets while the background thread is busy, and then waits for that
        // thread.
        let mut cuts_while_busy = || {
            let ((resume, resumed), (report, reported)) = (channel::<()>(), channel::<()>());
            background::run(move || _ = resumed.recv());
            let cuts = std::iter::from_fn(|| region.take_if_prefaulted(half)).take(10).count();
            background::run(move || drop(report));
            drop(resume);
            reported.recv().expect_err("nothing is sent");
            cuts
        };
        assert_eq!(background::with_loop(|| [(); 3].map(|()| cuts_while_busy())), [0, 2, 2]);
        // SAFETY: these mappings were cut from the region and never used.
        unsafe { system::unmap_pages(first, 4 * half) };
    }

    #[test]
    fn a_byte_of_a_region_takes_no_more_memory_than_a_usual_huge_page() {
        let region = UnusedRegion::new().expect("there is memory");
        // SAFETY: the byte is inside the region, which has no other user.
        unsafe { region.start.add(REGION_BYTES / 2).write_volatile(1) };
        // The file has one word per page, whose highest bit is set if the page is resident.
        let file = std::fs::File::open("/proc/self/pagemap").expect("opens");
        let page = system::page_bytes();
        let mut words = vec![[0; 8]; REGION_BYTES / page];
        let offset = region.start.addr().get() / page * 8;
        file.read_exact_at(words.as_flattened_mut(), offset as u64).expect("reads");
        let taken = page * words.into_iter().filter(|word| u64::from_ne_bytes(*word) >> 63 == 1).count();
        assert!((page..=HUGE_PAGE_BYTES).contains(&taken), "{taken} bytes");
    }

    #[test]
    fn a_short_lived_buffer_lies_in_no_region() {
        load_into_huge_pages(|| {
            let mut appender = BufAppender::short_lived(200_001, STORE_PAGES);
            assert!(REGION.take().is_none());
            appender.append(&[&[7; 200_001]]);
            assert_eq!(appender.buffer().bytes(), [7; 200_001]);
        });
    }

    #[test]
    fn a_buffer_that_has_ended_keeps_only_the_pages_that_it_uses() {
        let page = system::page_bytes();
        for (used, kept) in [(0, page), (page, page), (page + 1, 2 * page), (4 * page + 1, 4 * page + 9)] {
            let mut appender = BufAppender::new(4 * page + 9, STORE_PAGES);
            appender.append(&[&vec![7; used]]);
            let buffer = Arc::clone(appender.buffer());
            drop(appender);
            assert_eq!(buffer.mapped_bytes(), kept);
            assert_eq!(buffer.bytes(), vec![7; used]);
        }
    }
}
