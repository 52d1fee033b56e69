//! How long a member waits for its clients during shutdown.
//!
//! In a cluster, clients can use the other members, so a long wait is harmless. While a sole member waits, no
//! client is served.

use std::time::Duration;

use etchd_stdx::limits::http2::{DRAIN_IDLE_MILLISECONDS, DRAIN_SECONDS};
use etchd_stdx::time::Monotonic;

/// A send of this size may be part of a response that takes a while on a slow link.
pub(super) const BULK_BYTES: usize = 8 << 10;

/// The interval between scans for frozen clients.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The shutdown state of a shard.
#[derive(Clone, Copy)]
pub(super) struct DrainState {
    /// How long an HTTP/2 client has to confirm that it will start no more calls.
    pub timeout: Duration,
    /// When to scan for frozen clients next. `None` in a cluster.
    pub check_at: Option<Monotonic>,
}

impl DrainState {
    /// Starts the shutdown. A cluster's only member (`is_alone`) uses a short timeout, and scans for frozen clients.
    pub(crate) fn new(is_alone: bool, now: Monotonic) -> DrainState {
        let timeout = if is_alone {
            Duration::from_millis(DRAIN_IDLE_MILLISECONDS)
        } else {
            Duration::from_secs(DRAIN_SECONDS)
        };
        DrainState { timeout, check_at: is_alone.then_some(now + CHECK_INTERVAL) }
    }

    /// True if it is time to scan for clients that have stopped sending and reading. Also schedules the next scan.
    pub(crate) fn poll_scan_due(&mut self, now: Monotonic) -> bool {
        let due = self.check_at.as_mut().filter(|at| **at <= now);
        due.map(|at| *at = now + CHECK_INTERVAL).is_some()
    }
}
