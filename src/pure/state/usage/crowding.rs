//! Finds out whether greedy clients take the processors that modest ones need. Decision 0019 has the reasons.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etchd_stdx::limits::pace::{CROWDED_MILLISECONDS, WAKE_NANOSECONDS};
use etchd_stdx::time::Monotonic;

/// Milliseconds between two readings of a thread's CPU time, and between two readings of its waits for a
/// processor.
const LOOK_MILLISECONDS: u64 = 5;
/// Percent of the time for which a thread may wait beyond that.
const WAIT_PERCENT_MAX: u64 = 1;
/// Nanoseconds of further waits from which on the processors count as crowded.
const WAIT_NANOSECONDS_MAX: u64 = 2_000_000;

/// The shortest time between two questions to the kernel.
pub const LOOK_INTERVAL: Duration = Duration::from_millis(LOOK_MILLISECONDS);

/// A fact that holds until some time. All shards read it often, and it is written rarely.
#[derive(Debug, Default)]
pub struct ExpiringFlag(AtomicU64);

impl ExpiringFlag {
    /// True if the fact holds now.
    #[inline]
    pub fn holds(&self, now: Monotonic) -> bool {
        self.0.load(Ordering::Relaxed) > now.0
    }

    /// Lets the fact hold for about so many milliseconds. It may end a tenth earlier, so that most calls
    /// write nothing.
    #[inline]
    pub fn renew(&self, milliseconds: u64, now: Monotonic) {
        let nanoseconds = milliseconds * 1_000_000;
        if !self.holds(Monotonic(now.0 + nanoseconds - nanoseconds / 10)) {
            self.0.store(now.0 + nanoseconds, Ordering::Relaxed);
        }
    }

    /// Ends the fact until it is renewed.
    pub fn end(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

/// What the shards of a member have seen recently.
#[derive(Debug, Default)]
pub struct Crowding {
    /// A client uses more of a core than its part.
    pub greedy: ExpiringFlag,
    /// A client that does so on no core sends requests.
    pub modest: ExpiringFlag,
    /// The thread of a shard has to wait for a processor.
    pub waiting: ExpiringFlag,
}

impl Crowding {
    /// True if there are both greedy and modest clients.
    #[inline]
    pub fn has_both(&self, now: Monotonic) -> bool {
        self.greedy.holds(now) && self.modest.holds(now)
    }
}

/// What the kernel's scheduler has counted for a thread since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessorWaits {
    /// The nanoseconds in which the thread was ready to run and had no processor.
    pub nanoseconds: u64,
    /// How often it has got one.
    pub count: u64,
}

/// Judges the waits of one thread with a leaky bucket.
#[derive(Default)]
pub struct WaitChecker {
    last: (Monotonic, ProcessorWaits),
    /// The nanoseconds of waits beyond those that are usual.
    excess: u64,
}

impl WaitChecker {
    /// True if the waits should be read again.
    pub fn is_due(&self, now: Monotonic) -> bool {
        now >= self.last.0 + LOOK_INTERVAL
    }

    /// Takes the current totals, and returns true if the thread has recently waited too long.
    pub fn waits_too_long(&mut self, waits: ProcessorWaits, now: Monotonic) -> bool {
        let (then, before) = std::mem::replace(&mut self.last, (now, waits));
        let passed = now.0.saturating_sub(then.0);
        // Waits of long ago say nothing about the present.
        if passed > CROWDED_MILLISECONDS * 1_000_000 {
            self.excess = 0;
            return false;
        }
        let usual =
            passed / 100 * WAIT_PERCENT_MAX + waits.count.saturating_sub(before.count) * WAKE_NANOSECONDS;
        let waited = waits.nanoseconds.saturating_sub(before.nanoseconds);
        self.excess = (self.excess + waited).saturating_sub(usual).min(WAIT_NANOSECONDS_MAX);
        self.excess == WAIT_NANOSECONDS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a thread waits too long at the end of a second in which it has so many waits of this length.
    fn waits_too_long(count: u64, nanoseconds: u64) -> bool {
        let mut check = WaitChecker::default();
        let verdicts = (1..=100).map(|step| {
            let waits =
                ProcessorWaits { nanoseconds: step * count * nanoseconds / 100, count: step * count / 100 };
            check.waits_too_long(waits, Monotonic(step * 10_000_000))
        });
        verdicts.collect::<Vec<_>>()[99]
    }

    #[test]
    fn wakes_and_rare_waits_are_no_crowding() {
        assert!(!waits_too_long(50_000, WAKE_NANOSECONDS));
        assert!(!waits_too_long(100, 100_000));
        assert!(waits_too_long(100, 200_000));
    }

    #[test]
    fn waits_of_long_ago_do_not_count() {
        let waits = ProcessorWaits { nanoseconds: 9_000_000_000, count: 1 };
        assert!(!WaitChecker::default().waits_too_long(waits, Monotonic(10_000_000_000)));
    }
}
