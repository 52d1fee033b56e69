//! Detects whether greedy clients take the CPUs that modest ones need. Decision 0019 has the reasons.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etchd_stdx::limits::pace::{CROWDED_MILLISECONDS, WAKE_NANOSECONDS};
use etchd_stdx::time::Monotonic;

/// The sampling interval for a thread's CPU time and for its run queue waits.
const LOOK_MILLISECONDS: u64 = 5;
/// The percentage of time that a thread may wait, beyond `WAKE_NANOSECONDS` per wakeup.
const WAIT_PERCENT_MAX: u64 = 1;
/// The excess wait time at which the CPUs count as crowded.
const WAIT_NANOSECONDS_MAX: u64 = 2_000_000;

/// The minimum interval between two queries to the kernel.
pub const LOOK_INTERVAL: Duration = Duration::from_millis(LOOK_MILLISECONDS);

/// A flag that is set until some time. All shards read it often, and it is written rarely.
#[derive(Debug, Default)]
pub struct ExpiringFlag(AtomicU64);

impl ExpiringFlag {
    /// True if the flag is set at `now`.
    #[inline]
    pub fn is_set(&self, now: Monotonic) -> bool {
        self.0.load(Ordering::Relaxed) > now.0
    }

    /// Sets the flag for about `milliseconds`. It may expire up to a tenth earlier, so that most calls write
    /// nothing.
    #[inline]
    pub fn renew(&self, milliseconds: u64, now: Monotonic) {
        let nanoseconds = milliseconds * 1_000_000;
        if !self.is_set(Monotonic(now.0 + nanoseconds - nanoseconds / 10)) {
            self.0.store(now.0 + nanoseconds, Ordering::Relaxed);
        }
    }

    /// Clears the flag.
    pub fn clear(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

/// What the shards of a member have seen recently.
#[derive(Debug, Default)]
pub struct CrowdingState {
    /// Some client uses more than its share of a core.
    pub greedy: ExpiringFlag,
    /// Some client that is greedy on no core sends requests.
    pub modest: ExpiringFlag,
    /// A shard's thread has to wait for a CPU.
    pub waiting: ExpiringFlag,
}

impl CrowdingState {
    /// True if a client has recently used more than its share of a core while another, within its share, sent
    /// requests.
    #[inline]
    pub fn has_greedy_and_modest(&self, now: Monotonic) -> bool {
        self.greedy.is_set(now) && self.modest.is_set(now)
    }
}

/// The kernel scheduler's counters for a thread since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunQueueWaits {
    /// The time for which the thread was runnable but had no CPU.
    pub nanoseconds: u64,
    /// How often it was scheduled.
    pub count: u64,
}

/// Detects excessive run queue waits of one thread, with a leaky bucket.
#[derive(Default)]
pub struct WaitChecker {
    last: (Monotonic, RunQueueWaits),
    /// The wait time beyond the normal allowance, in nanoseconds.
    excess: u64,
}

impl WaitChecker {
    /// True if it is time to read the thread's scheduler counters again.
    pub fn is_due(&self, now: Monotonic) -> bool {
        now >= self.last.0 + LOOK_INTERVAL
    }

    /// Takes the thread's current scheduler counters, and returns true if it has recently waited too long for a CPU.
    pub fn waits_too_long(&mut self, waits: RunQueueWaits, now: Monotonic) -> bool {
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

    /// Whether a thread counts as waiting too long after a second with `count` waits of this length.
    fn waits_too_long(count: u64, nanoseconds: u64) -> bool {
        let mut check = WaitChecker::default();
        let verdicts = (1..=100).map(|step| {
            let waits =
                RunQueueWaits { nanoseconds: step * count * nanoseconds / 100, count: step * count / 100 };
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
        let waits = RunQueueWaits { nanoseconds: 9_000_000_000, count: 1 };
        assert!(!WaitChecker::default().waits_too_long(waits, Monotonic(10_000_000_000)));
    }
}
