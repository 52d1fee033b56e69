//! Threads that page in records from mapped files. All loops of the process share them.
//!
//! Owns: the threads, and the queue to them.
//! Always true: each fetch ends, and its loop is woken afterwards. There are no threads until the first
//! fetch, and the process ends without waiting for them.
//! Not here: how many fetches a loop has in flight, and in which order (`clients::front`).

use std::collections::VecDeque;
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::Builder;

use crate::io::Waker;
use crate::os::clock::Clock;
use crate::os::system;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::histogram::Histogram;
use etchd_stdx::limits::fetch::THREADS;
use etchd_stdx::time::Monotonic;

struct FetchQueue {
    waiting: VecDeque<(Fetch, Waker, Monotonic)>,
    threads: usize,
    /// The threads that wait for a fetch.
    idle: usize,
    seconds: Histogram,
}

static QUEUE: LazyLock<Mutex<FetchQueue>> = LazyLock::new(|| {
    Mutex::new(FetchQueue {
        waiting: VecDeque::new(),
        threads: 0,
        idle: 0,
        seconds: Histogram::doubling(0.001 / 16.0, 16),
    })
});
static IS_REQUESTED: Condvar = Condvar::new();

fn queue() -> MutexGuard<'static, FetchQueue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A histogram of the seconds that paging in records from mapped files took, including the time in the queue.
pub fn fetch_seconds() -> Histogram {
    queue().seconds.clone()
}

/// One loop's handle to the threads.
pub(crate) struct FetchHandle {
    /// The CPUs on which the loop's thread could run before it was pinned.
    cpus: Vec<usize>,
    waker: Waker,
}

impl FetchHandle {
    /// Creates a handle. Call this before the loop's thread is pinned to a CPU.
    pub(crate) fn new(waker: Waker) -> FetchHandle {
        FetchHandle { cpus: system::allowed_cpus(), waker }
    }

    /// Queues a fetch, and starts another thread if all are busy, up to [`THREADS`]. If there is no thread and none
    /// can be started, the loop reads the records itself.
    pub(crate) fn submit(&self, fetch: Fetch) {
        let mut queue = queue();
        if queue.waiting.len() >= queue.idle && queue.threads < THREADS {
            let cpus = self.cpus.clone();
            let thread = Builder::new().name("etchd-fetch".into()).spawn(move || work(&cpus));
            queue.threads += usize::from(thread.is_ok());
        }
        if queue.threads == 0 {
            fetch.carry_out();
            return self.waker.wake();
        }
        queue.waiting.push_back((fetch, self.waker.clone(), Clock.now()));
        drop(queue);
        IS_REQUESTED.notify_one();
    }
}

/// The main function of a fetch thread: runs the queued fetches forever, and wakes the loop of each.
fn work(cpus: &[usize]) {
    // If this fails, the thread shares the CPU of the loop that started it.
    let _ = system::run_thread_on(cpus);
    let mut locked = queue();
    loop {
        let Some((fetch, waker, since)) = locked.waiting.pop_front() else {
            locked.idle += 1;
            locked = IS_REQUESTED.wait(locked).unwrap_or_else(PoisonError::into_inner);
            locked.idle -= 1;
            continue;
        };
        drop(locked);
        fetch.carry_out();
        let took = Clock.now().since(since);
        waker.wake();
        locked = queue();
        locked.seconds.observe_duration(took);
    }
}
