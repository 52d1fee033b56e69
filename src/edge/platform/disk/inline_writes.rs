//! Decides whether the loop makes a log write itself and waits for it, because there is nobody else whom it
//! could serve meanwhile.
//!
//! Owns: how many writes in a row have ended while nothing else arrived.
//! Takes: what arrived while a write was in progress.
//! Gives: the decision.
//! Always true: of the writes that the loop waits for, at most one in [`INLINE_WRITE_THRESHOLD`] delays a
//! request, and for no longer than that write takes. After such a write the loop waits for none until as many
//! have again ended while nothing else arrived. So a client that sends requests more often than that is never
//! delayed.
//! Not here: clocks and the writes themselves (`writes`).
//!
//! If a worker of the kernel makes the write for the loop, the disk's interrupt first wakes the worker, which
//! then wakes the loop. A loop that waits in the system call is woken at once. For a client with one request
//! at a time, this saves a third of the time that the server adds to the disk's (decision 0009). If the disk
//! hangs meanwhile, others lose time; leases get that time back (`Event::Blocked`).

use std::time::Duration;

use etchd_stdx::limits::log::INLINE_WRITE_THRESHOLD;

/// Nanoseconds of a write after which the loop stops making writes itself for a while, because other
/// requests would wait too long.
const INLINE_WRITE_NANOSECONDS_MAX: u64 = 1_000_000;
/// Quick writes that have to follow a slow one before the loop makes writes itself again. They are few
/// because disks are slow now and then: with a larger number, one slow write in a hundred would turn the
/// method off most of the time.
const INLINE_WRITE_THRESHOLD_AFTER_SLOW: u32 = 32;

/// The counter of one log.
#[derive(Default)]
pub(super) struct InlineWrites {
    /// Number of quick writes since something last arrived while a write was in progress. A slow write
    /// reduces it.
    writes: u32,
}

impl InlineWrites {
    /// Makes a counter that has already seen enough quick writes.
    #[cfg(test)]
    pub(super) fn assumed() -> InlineWrites {
        InlineWrites { writes: INLINE_WRITE_THRESHOLD }
    }

    /// Returns true if the loop may wait for the next write.
    pub(super) fn is_likely(&self) -> bool {
        self.writes >= INLINE_WRITE_THRESHOLD
    }

    /// Notes that something arrived while a write was in progress, or that several writes were.
    pub(super) fn has_company(&mut self) {
        self.writes = 0;
    }

    /// Notes how long a write took.
    pub(super) fn took(&mut self, time: Duration) {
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
            (0..writes).for_each(|_| inline_writes.took(time));
            inline_writes.is_likely()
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
        inline_writes.has_company();
        assert!((0..INLINE_WRITE_THRESHOLD - 1).all(|_| {
            inline_writes.took(quick);
            !inline_writes.is_likely()
        }));
        inline_writes.took(quick);
        assert!(inline_writes.is_likely());
    }
}
