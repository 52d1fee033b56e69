//! The threads that load a checkpoint at startup.

use std::thread;

use crate::os::huge_pages::load_into_huge_pages;
use etchd_stdx::limits::mvcc::HUGE_PAGES_FROM_BYTES;
use etchd_stdx::workers::Workers;

/// The most threads that read and index record segments at startup. With more, the disk and memory would be the
/// bottleneck.
const READ_THREADS_MAX: usize = 4;

/// Runs `work` on `threads` threads, including this one, or on fewer if spawning fails.
fn run_on_threads(threads: usize, work: &(dyn Fn() + Sync)) {
    thread::scope(|scope| {
        for _ in 1..threads {
            drop(thread::Builder::new().name("etchd-load".into()).spawn_scoped(scope, work));
        }
        work();
    });
}

/// The threads for loading a checkpoint with `bytes` bytes of records.
pub fn load_workers(bytes: u64) -> Workers {
    // Even with one CPU, a second thread can compute while the first waits for the disk.
    let threads = thread::available_parallelism().map_or(2, |count| count.get().clamp(2, READ_THREADS_MAX));
    if bytes < HUGE_PAGES_FROM_BYTES as u64 {
        return Workers::new(threads, run_on_threads);
    }
    Workers::new(threads, |threads, work| run_on_threads(threads, &|| load_into_huge_pages(work)))
}

/// Runs `load`, which builds about `bytes` bytes of records on this thread. If that is large enough, the store's
/// memory comes from huge pages meanwhile.
pub fn with_huge_pages_if_large<T>(bytes: u64, load: impl FnOnce() -> T) -> T {
    if bytes < HUGE_PAGES_FROM_BYTES as u64 { load() } else { load_into_huge_pages(load) }
}
