//! Applies the pacing policy (`store::pacing`) to the jobs of the file I/O threads.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use crate::os::clock::Clock;
use etchd_stdx::time::Monotonic;
use etchd_store::pacing::WritePacing;

/// The longest time for which a pause delays a shutdown.
const CANCEL_POLL: Duration = Duration::from_millis(50);

#[derive(Default)]
struct SharedPacing {
    pacing: Mutex<WritePacing>,
    is_cancelled: AtomicBool,
}

/// The event loop's side: it observes the WAL.
#[derive(Default)]
pub(super) struct WalPacer {
    pacing: WritePacing,
    shared: Arc<SharedPacing>,
}

impl WalPacer {
    /// Records a WAL write's size and latency, and publishes the resulting pacing to the file I/O threads.
    pub(super) fn note_wal_write(&mut self, bytes: usize, took: Duration, now: Monotonic) {
        self.pacing.note_wal_write(bytes, took, now);
        // The loop must not wait for a preempted thread. The next write publishes this one, too.
        if let Ok(mut published) = self.shared.pacing.try_lock() {
            *published = self.pacing;
        }
    }

    /// Creates the throttle for a file job that becomes urgent once `urgent_after` more bytes of WAL are written.
    pub(super) fn throttle(&self, urgent_after: u64) -> JobThrottle {
        let urgent_at = self.pacing.wal_bytes().saturating_add(urgent_after);
        JobThrottle { shared: Arc::clone(&self.shared), urgent_at }
    }

    /// Makes every further throttled step of any job fail, so that a long job does not delay a shutdown.
    pub(super) fn cancel(&self) {
        self.shared.is_cancelled.store(true, Ordering::Relaxed);
    }
}

/// A job's side. The default never pauses, which is for work while no WAL is open.
#[derive(Clone, Default)]
pub struct JobThrottle {
    shared: Arc<SharedPacing>,
    urgent_at: u64,
}

impl JobThrottle {
    /// Calls `step` with the number of bytes that it may write, and then sleeps if WAL writes need the disk.
    /// Returns how long `step` took. Fails without calling it once the jobs are cancelled.
    pub(super) fn step(&self, step: impl FnOnce(usize) -> io::Result<()>) -> io::Result<Duration> {
        let begun = Clock.now();
        let pace = self.pacing()?.pace(self.urgent_at, begun);
        step(pace.chunk_bytes)?;
        let took = Clock.now().since(begun);
        sleep(pace.pause(took));
        Ok(took)
    }

    /// Runs `read` for the scrubber (the background check for corrupt files), and then sleeps as the pacing requires.
    /// Fails once the jobs are cancelled.
    pub(super) fn scrub_step<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let begun = Clock.now();
        let result = read()?;
        let ended = Clock.now();
        loop {
            let now = Clock.now();
            let left = self.pacing()?.scrub_pause(ended.since(begun), now).saturating_sub(now.since(ended));
            if left.is_zero() {
                return Ok(result);
            }
            sleep(left.min(CANCEL_POLL));
        }
    }

    /// The pacing state that the event loop published last. Fails with `ECANCELED` once the jobs are cancelled.
    fn pacing(&self) -> io::Result<WritePacing> {
        if self.shared.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::from_raw_os_error(libc::ECANCELED));
        }
        Ok(*self.shared.pacing.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
