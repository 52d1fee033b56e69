//! How long a member that stops waits for its clients.
//!
//! The clients of a member of a cluster have others, so it can be patient. While a lone member waits, nobody
//! is served.

use std::time::Duration;

use etchd_stdx::limits::http2::{DRAIN_IDLE_MILLISECONDS, DRAIN_SECONDS};
use etchd_stdx::time::Monotonic;

/// A send of this size may be a part of an answer that takes a while on a slow link.
pub(super) const BULK_BYTES: usize = 8 << 10;

/// The time between two searches for frozen clients.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The stop of a shard.
#[derive(Clone, Copy)]
pub(super) struct Drain {
    /// How long a client of HTTP/2 has to confirm that it sends no more calls.
    pub timeout: Duration,
    /// When frozen clients are looked for; never in a cluster.
    pub check_at: Option<Monotonic>,
}

impl Drain {
    pub(crate) fn new(is_alone: bool, now: Monotonic) -> Drain {
        let timeout = if is_alone {
            Duration::from_millis(DRAIN_IDLE_MILLISECONDS)
        } else {
            Duration::from_secs(DRAIN_SECONDS)
        };
        Drain { timeout, check_at: is_alone.then_some(now + CHECK_INTERVAL) }
    }

    /// True if it is time to look for frozen clients. The next time is set then.
    pub(crate) fn is_due(&mut self, now: Monotonic) -> bool {
        let due = self.check_at.as_mut().filter(|at| **at <= now);
        due.map(|at| *at = now + CHECK_INTERVAL).is_some()
    }
}
