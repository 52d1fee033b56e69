//! Spreads the independent parts of a computation over threads that the caller provides.
//!
//! Owns: nothing.
//! Always true: the results do not depend on the number of threads, or on which thread takes which part.
//! Not here: how threads are started.

use std::sync::{Mutex, PoisonError};

/// Calls a function once on each of the given number of threads, and returns when all calls have returned.
pub type ParallelRunner = fn(usize, &(dyn Fn() + Sync));

/// The threads for a computation.
#[derive(Clone, Copy, Debug)]
pub struct Workers {
    threads: usize,
    run: ParallelRunner,
}

impl Workers {
    /// Only the calling thread.
    pub const ALONE: Workers = Workers { threads: 1, run: |_, work| work() };

    /// A pool of `threads` threads, which must be at least one. `run` may use fewer, but not none.
    pub fn new(threads: usize, run: ParallelRunner) -> Workers {
        assert!(threads > 0, "somebody has to do the work");
        Workers { threads, run }
    }

    /// Workers that spawn `threads` scoped threads for each computation, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn spawned(threads: usize) -> Workers {
        Workers::new(threads, |threads, work| {
            std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
        })
    }

    /// The number of threads.
    pub fn threads(self) -> usize {
        self.threads
    }

    /// Calls `work` for each part, and returns the results in the order of the parts. A thread takes the next
    /// part when it has finished one, which costs a lock, so each part should take at least some
    /// microseconds.
    pub fn map<T: Send, R: Send>(
        self,
        parts: impl IntoIterator<Item = T>,
        work: impl Fn(T) -> R + Sync,
    ) -> Vec<R> {
        let parts: Vec<T> = parts.into_iter().collect();
        let mut results: Vec<Option<R>> = parts.iter().map(|_| None).collect();
        let threads = self.threads.min(parts.len()).max(1);
        let waiting = Mutex::new(parts.into_iter().zip(&mut results));
        let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
        (self.run)(threads, &|| {
            while let Some((part, result)) = next() {
                *result = Some(work(part));
            }
        });
        results.into_iter().map(|result| result.expect("each part was taken")).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn parts_run_at_the_same_time_and_results_keep_their_order() {
        let all_are_there = Barrier::new(3);
        let results = Workers::spawned(3).map(0..30, |part| {
            all_are_there.wait();
            part * 2
        });
        assert_eq!(results, (0..30).map(|part| part * 2).collect::<Vec<_>>());
    }
}
