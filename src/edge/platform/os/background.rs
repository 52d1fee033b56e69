//! A thread for work that would stall an event loop: unmapping and preparing memory, and rendering metrics.
//!
//! Owns: the thread and its queue.
//! Always true: each job runs once. The jobs of one loop run in order, unless the queue is full.
//! Not here: file I/O (`disk`), which can block on a disk.
//!
//! A loop itself trims memory only while less than the margin is free or writes are rejected, and prefaults only records
//! of 64 KiB or more.

use std::cell::Cell;
use std::io;
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

use crate::os::system;

/// The queue's capacity. Most jobs unmap a segment. When the queue is full, a loop runs its jobs itself.
const BACKGROUND_JOBS_MAX: usize = 4_096;

type BackgroundJob = Box<dyn FnOnce() + Send>;

static JOBS: OnceLock<SyncSender<BackgroundJob>> = OnceLock::new();

thread_local! {
    static IS_LOOP: Cell<bool> = const { Cell::new(false) };
}

/// Starts the background thread, which inherits the caller's CPU affinity. Until then, event loops run their slow jobs
/// themselves.
///
/// # Errors
/// No thread can be started.
pub fn start() -> io::Result<()> {
    let (jobs, job_receiver) = sync_channel::<BackgroundJob>(BACKGROUND_JOBS_MAX);
    std::thread::Builder::new().name("etchd-backgr".into()).spawn(move || {
        // If this fails, the thread may preempt a loop when it wakes.
        let _ = system::never_preempt();
        job_receiver.into_iter().for_each(|job| job());
    })?;
    // If this is called twice, the second thread exits at once, because its queue is dropped.
    JOBS.get_or_init(|| jobs);
    Ok(())
}

/// Calls `run` with this thread marked as an event loop, so that its slow jobs go to the background thread.
pub fn with_loop<T>(run: impl FnOnce() -> T) -> T {
    IS_LOOP.set(true);
    let result = run();
    IS_LOOP.set(false);
    result
}

/// Queues a job for the background thread if the caller is an event loop. On other threads, or if the queue is
/// full, the job runs at once.
pub fn run(job: impl FnOnce() + Send + 'static) {
    let Some(jobs) = JOBS.get() else { return job() };
    if !IS_LOOP.get() {
        return job();
    }
    if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) = jobs.try_send(Box::new(job)) {
        job();
    }
}

/// A value that is dropped in the background.
pub struct DeferredDrop<T: Send + 'static>(Option<T>);

impl<T: Send> DeferredDrop<T> {
    /// Wraps a value, so that dropping the wrapper on an event loop moves the value's drop to the background thread.
    pub fn new(value: T) -> DeferredDrop<T> {
        DeferredDrop(Some(value))
    }
}

impl<T: Send> Drop for DeferredDrop<T> {
    fn drop(&mut self) {
        let value = self.0.take();
        run(move || drop(value));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread::current;

    use super::*;

    #[test]
    fn only_a_loop_leaves_its_jobs_to_the_thread() {
        start().expect("there is a thread");
        let thread_of_job = || {
            let (report, reported) = channel();
            run(move || report.send(current().id()).expect("the test waits"));
            reported.recv().expect("the job is done")
        };
        assert_ne!(with_loop(thread_of_job), current().id());
        assert_eq!(thread_of_job(), current().id());
    }
}
