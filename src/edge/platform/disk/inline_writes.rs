//! Decides whether the loop writes the WAL inline, with a blocking call, because it has no other client to serve
//! meanwhile.
//!
//! Owns: how many consecutive writes completed while nothing else arrived.
//! Takes: what arrived while a write was in flight.
//! Gives: the decision.
//! Always true: at most one in [`INLINE_WRITE_THRESHOLD`] inline writes delays a request, and only for the
//! duration of that write. After such a write, none is inline until that many have again completed while nothing
//! else arrived. So a client that sends requests more often than that is never delayed.
//! Not here: clocks and the writes themselves (`writes`).
//!
//! If a kernel worker performs the write, the disk's interrupt first wakes the worker, which then wakes the loop.
//! A loop that blocks in the system call is woken directly. For a client with one request at a time, this saves a
//! third of the latency that the server adds to the disk's (decision 0009). If the disk hangs during an inline
//! write, other clients wait too; leases are credited that time (`NodeEvent::Blocked`).

use std::time::Duration;

use etchd_stdx::limits::log::INLINE_WRITE_THRESHOLD;

/// A write that takes this long suspends inline writes for a while, because other requests would wait too long.
const INLINE_WRITE_NANOSECONDS_MAX: u64 = 1_000_000;
/// The fast writes that must follow a slow one before inline writes resume. Disks are slow now and then: with a
/// larger number, one slow write in a hundred would disable inline writes most of the time.
const INLINE_WRITE_THRESHOLD_AFTER_SLOW: u32 = 32;

/// The counter for one WAL.
#[derive(Default)]
pub(super) struct InlineWrites {
    /// The number of fast writes since something last arrived during a write. A slow write reduces it.
    writes: u32,
}

impl InlineWrites {
    /// Creates a counter that allows inline writes from the start.
    #[cfg(test)]
    pub(super) fn already_allowed() -> InlineWrites {
        InlineWrites { writes: INLINE_WRITE_THRESHOLD }
    }

    /// Returns true if the next write may be inline.
    pub(super) fn is_allowed(&self) -> bool {
        self.writes >= INLINE_WRITE_THRESHOLD
    }

    /// Suspends inline writes, because other work arrived during a write or several writes were in flight.
    pub(super) fn record_contention(&mut self) {
        self.writes = 0;
    }

    /// Records how long a write took. A fast one counts towards allowing inline writes, and a slow one suspends them.
    pub(super) fn record_write(&mut self, time: Duration) {
        let is_quick = time < Duration::from_nanos(INLINE_WRITE_NANOSECONDS_MAX);
        self.writes = if is_quick {
            self.writes.saturating_add(1)
        } else {
            self.writes.min(INLINE_WRITE_THRESHOLD - INLINE_WRITE_THRESHOLD_AFTER_SLOW)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn company_ends_it_for_long_and_a_slow_write_for_a_while() {
        let quick = Duration::from_nanos(INLINE_WRITE_NANOSECONDS_MAX - 1);
        let slow = Duration::from_nanos(INLINE_WRITE_NANOSECONDS_MAX);
        let mut inline_writes = InlineWrites::default();
        let mut is_likely_after = |writes: u32, time: Duration| {
            (0..writes).for_each(|_| inline_writes.record_write(time));
            inline_writes.is_allowed()
        };
        assert!(!is_likely_after(INLINE_WRITE_THRESHOLD - 1, quick));
        assert!(is_likely_after(1, quick));
        assert!(is_likely_after(10 * INLINE_WRITE_THRESHOLD, quick));
        for slow_writes in [1, 10] {
            assert!(!is_likely_after(slow_writes, slow));
            assert!(!is_likely_after(INLINE_WRITE_THRESHOLD_AFTER_SLOW - 1, quick));
            assert!(is_likely_after(1, quick));
        }
        // The disk is slow all the time.
        assert!(
            (0..10 * INLINE_WRITE_THRESHOLD).all(|_| !is_likely_after(1, slow) && !is_likely_after(1, quick))
        );
        inline_writes.record_contention();
        assert!((0..INLINE_WRITE_THRESHOLD - 1).all(|_| {
            inline_writes.record_write(quick);
            !inline_writes.is_allowed()
        }));
        inline_writes.record_write(quick);
        assert!(inline_writes.is_allowed());
    }
}
