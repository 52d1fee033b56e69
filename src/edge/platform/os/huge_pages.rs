//! The memory of the store: its records, its entries and its index.
//!
//! Owns: for each thread, a region of huge pages from which its mappings are cut once the store is large.
//! Always true: each mapping is unmapped on its own, also one that was cut from a region. What is left of a region is
//! unmapped when its thread ends or stops loading.
//! Not here: what lies in the memory.
//!
//! Requests read a large store at random, and with small pages most of their time goes into walks through page tables. Most
//! segments and all blocks are too small for huge pages of their own, so they lie side by side. Segments of updates are rarely
//! read, and stay in small pages: these are cheaper to get, and a request never waits while a whole huge page is cleared.
//!
//! A huge page can also cost many times as much as its small pages: the kernel may have to compact memory for it, and a virtual
//! machine may have given it back to its host. Requests wait for such a fault, so a growing store then pauses its use of them.

use std::cell::Cell;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::os::system;
use etchd_stdx::append::PageSource;
use etchd_stdx::limits::mvcc::{
    HUGE_FAULT_MICROSECONDS_MAX, HUGE_PAGES_FROM_BYTES, REGION_BYTES, SMALL_BYTES_AFTER_SLOW_FAULT,
};

/// The memory of a store.
// SAFETY: `map_small` gives what `map` gives outside of a region, and `populate` changes no byte.
pub const STORE_PAGES: PageSource = unsafe { LASTING_PAGES.with_short_lived(map_small, system::populate) };

// SAFETY: `map` gives private memory of zeros that begins with a page. It gives each part of a region only once,
// in whole pages, and the kernel unmaps any whole pages of a mapping. `shorten` keeps the pages that are in use.
const LASTING_PAGES: PageSource = unsafe { PageSource::new(map, unmap).with_shorten(shorten) };

/// Bytes of all mappings that are in use.
static MAPPED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Mapped memory that was not given out yet.
struct Region {
    start: NonNull<u8>,
    bytes: usize,
}

impl Region {
    fn new() -> Option<Region> {
        let start = system::map_pages(REGION_BYTES)?;
        // SAFETY: the memory was just mapped with this size, holds zeros, and is used by nobody else.
        system::prefer_huge_pages(unsafe { std::slice::from_raw_parts_mut(start.as_ptr(), REGION_BYTES) });
        Some(Region { start, bytes: REGION_BYTES })
    }

    fn cut(&mut self, bytes: usize) -> NonNull<u8> {
        self.bytes = self.bytes.checked_sub(bytes).expect("the caller has looked at the room");
        // SAFETY: the region had at least this many bytes, so the result is inside of it or at its end.
        let rest = unsafe { self.start.add(bytes) };
        std::mem::replace(&mut self.start, rest)
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        if self.bytes > 0 {
            system::unmap_pages(self.start, self.bytes);
        }
    }
}

thread_local! {
    static IS_LOADING: Cell<bool> = const { Cell::new(false) };
    static REGION: Cell<Option<Region>> = const { Cell::new(None) };
    /// The bytes that are still mapped in small pages because a huge page was slow.
    static SMALL_BYTES_LEFT: Cell<usize> = const { Cell::new(0) };
}

fn whole_pages(bytes: usize) -> usize {
    bytes.max(1).next_multiple_of(system::page_bytes())
}

/// Maps zeros that begin with a page, or returns `None` if there is no memory.
pub fn map(bytes: usize) -> Option<NonNull<u8>> {
    map_with(bytes, fault_in)
}

/// Lets the kernel give memory to a page, and returns the CPU time that this took.
fn fault_in(page: NonNull<u8>) -> Duration {
    let before = system::thread_cpu_time();
    system::populate(page, system::page_bytes());
    system::thread_cpu_time().saturating_sub(before)
}

fn map_with(bytes: usize, fault_in: fn(NonNull<u8>) -> Duration) -> Option<NonNull<u8>> {
    let (bytes, is_loading) = (whole_pages(bytes), IS_LOADING.get());
    let is_paused = SMALL_BYTES_LEFT.replace(SMALL_BYTES_LEFT.get().saturating_sub(bytes)) > 0;
    let is_huge = is_loading || !is_paused && MAPPED_BYTES.load(Ordering::Relaxed) >= HUGE_PAGES_FROM_BYTES;
    let cut = (is_huge && bytes <= REGION_BYTES).then(|| cut_from_region(bytes)).flatten();
    let Some(start) = cut else { return map_small(bytes) };
    MAPPED_BYTES.fetch_add(bytes, Ordering::Relaxed);
    // SAFETY: the mapping has at least one page.
    let last_page = unsafe { start.add(bytes - system::page_bytes()) };
    // No request waits for a load, and what it has loaded is read for a long time.
    if !is_loading && fault_in(last_page) > Duration::from_micros(HUGE_FAULT_MICROSECONDS_MAX) {
        SMALL_BYTES_LEFT.set(SMALL_BYTES_AFTER_SLOW_FAULT);
    }
    Some(start)
}

/// Maps such zeros without asking for huge pages.
fn map_small(bytes: usize) -> Option<NonNull<u8>> {
    let start = system::map_pages(whole_pages(bytes))?;
    MAPPED_BYTES.fetch_add(whole_pages(bytes), Ordering::Relaxed);
    Some(start)
}

fn cut_from_region(bytes: usize) -> Option<NonNull<u8>> {
    let cut = |place: &Cell<Option<Region>>| {
        let mut region = place.take().filter(|region| region.bytes >= bytes).or_else(Region::new)?;
        let start = region.cut(bytes);
        place.set(Some(region));
        Some(start)
    };
    // A thread that is ending has no region any more.
    REGION.try_with(cut).ok()?
}

/// Unmaps what [`map`] gave for as many bytes.
pub(crate) fn unmap(start: NonNull<u8>, bytes: usize) {
    MAPPED_BYTES.fetch_sub(whole_pages(bytes), Ordering::Relaxed);
    system::unmap_pages(start, bytes);
}

/// Unmaps the pages after the first `used` bytes, and returns the bytes that are left. As parts of a huge page they would take
/// memory although nothing was written to them.
fn shorten(start: NonNull<u8>, bytes: usize, used: usize) -> usize {
    let kept = whole_pages(used);
    if kept >= bytes {
        return bytes;
    }
    // SAFETY: the mapping has more than `kept` bytes.
    unmap(unsafe { start.add(kept) }, bytes - kept);
    kept
}

/// Runs `load`, which loads a part of a large store, so that even its first mappings lie in huge pages.
pub(crate) fn load_into_huge_pages(load: &dyn Fn()) {
    IS_LOADING.set(true);
    load();
    IS_LOADING.set(false);
    drop(REGION.take());
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::sync::Arc;

    use super::*;
    use etchd_stdx::append::Appender;

    #[test]
    fn mappings_of_a_region_lie_side_by_side_and_end_one_by_one() {
        let page = system::page_bytes();
        let sizes = [1, page, page + 1, 0, 3 * page, REGION_BYTES - page, 5, 7, REGION_BYTES + 1];
        let buffers = RefCell::new(Vec::new());
        load_into_huge_pages(&|| {
            *buffers.borrow_mut() = sizes.map(|bytes| Appender::new(bytes, STORE_PAGES)).into()
        });
        assert!(REGION.take().is_none(), "the rest is unmapped");
        let mut buffers: Vec<Appender> = buffers.into_inner();
        let address = |nth: usize| buffers[nth].buffer().bytes().as_ptr().addr();
        assert_eq!([1, 2, 3, 4].map(|nth| (address(nth) - address(0)) / page), [1, 2, 4, 5]);
        assert_eq!(address(6) - address(5), REGION_BYTES - page, "the second region is used to its end");
        for (buffer, fill) in buffers.iter_mut().zip(1..) {
            buffer.append(&[&vec![fill; buffer.room().min(3 * page)]]);
        }
        let every_other: Vec<_> = buffers.into_iter().zip(1..).step_by(2).collect();
        for (buffer, fill) in every_other {
            assert!(buffer.buffer().bytes().iter().all(|byte| *byte == fill), "buffer {fill}");
        }
    }

    #[test]
    fn a_large_store_grows_in_a_region_but_not_after_a_slow_fault() {
        let _large = Appender::new(HUGE_PAGES_FROM_BYTES, STORE_PAGES);
        SMALL_BYTES_LEFT.set(0);
        let page = system::page_bytes();
        let room = || {
            let region = REGION.take();
            let bytes = region.as_ref().map(|region| region.bytes);
            REGION.set(region);
            bytes
        };
        let is_cut = |bytes, fault_in| {
            let before = room();
            unmap(map_with(bytes, fault_in).expect("there is memory"), bytes);
            room() != before
        };
        let [quick, slow]: [fn(NonNull<u8>) -> Duration; 2] =
            [|_| Duration::ZERO, |_| Duration::from_secs(1)];
        assert!(is_cut(page, quick) && is_cut(page, slow));
        assert!(!is_cut(SMALL_BYTES_AFTER_SLOW_FAULT - page, quick) && !is_cut(page, quick));
        assert!(is_cut(page, quick));
    }

    #[test]
    fn a_short_lived_buffer_lies_in_no_region() {
        load_into_huge_pages(&|| {
            let mut appender = Appender::short_lived(200_001, STORE_PAGES);
            assert!(REGION.take().is_none());
            appender.append(&[&[7; 200_001]]);
            assert_eq!(appender.buffer().bytes(), [7; 200_001]);
        });
    }

    #[test]
    fn a_buffer_that_has_ended_keeps_only_the_pages_that_it_uses() {
        let page = system::page_bytes();
        for (used, kept) in [(0, page), (page, page), (page + 1, 2 * page), (4 * page + 1, 4 * page + 9)] {
            let mut appender = Appender::new(4 * page + 9, STORE_PAGES);
            appender.append(&[&vec![7; used]]);
            let buffer = Arc::clone(appender.buffer());
            drop(appender);
            assert_eq!(buffer.mapped_bytes(), kept);
            assert_eq!(buffer.bytes(), vec![7; used]);
        }
    }
}
