//! Throttles greedy clients by pausing them between short slices of work, while modest clients would otherwise
//! wait for a CPU.
//!
//! Pacing is off unless `--greedy-client-percent` is set.
//! Each client has a leaky bucket of work on each shard. It drains at the rate that corresponds to that percentage
//! of the core, and the client is greedy while it overflows. The rate is a fraction of the thread's CPU time, not
//! a number of requests, because a unit of work takes from 50 ns to over a microsecond.
//! Always true: a client is paced only while it is greedy, another one is modest, and a thread of the member waits
//! for a CPU. Even then it gets its percentage of the core.
//! Not here: the queues that skip a client during its pause (`ClientScheduler`). Decision 0019 has the reasons.

use std::sync::Arc;
use std::time::Duration;

use etchd_state::usage::{ClientTotals, CrowdingState, LOOK_INTERVAL, RunQueueWaits, WaitChecker};
use etchd_stdx::limits::pace::{
    BURST_UNITS, CROWDED_MILLISECONDS, MEASURED_UNITS_MIN, MODEST_MILLISECONDS, UNIT_NANOSECONDS_MAX,
    UNIT_NANOSECONDS_MIN,
};
use etchd_stdx::time::Monotonic;

/// Nanoseconds of CPU time that a client may use at a time while greedy ones pause.
const SLICE_NANOSECONDS: u64 = 80_000;
/// Milliseconds for which a client counts as greedy after its bucket has overflowed.
const GREEDY_MILLISECONDS: u64 = 1_000;

/// The bucket of one client: the value of `ClientPacer::drained` at which it is empty.
#[derive(Default)]
pub(crate) struct PaceBucket(u64);

/// The pacing state of one shard.
pub(crate) struct ClientPacer {
    crowding: Arc<CrowdingState>,
    waits: WaitChecker,
    /// The percentage of the core that a greedy client gets. `None` if pacing is off.
    percent: Option<u64>,
    /// The recent CPU time per unit of work, including everything that the work caused on this thread.
    unit_nanoseconds: u64,
    /// The time and the thread's CPU time when that was measured, and the units since then.
    measured: (Monotonic, Duration),
    units: u64,
    /// The total units drained from any bucket since startup, counted up to `drained_at`.
    drained: u64,
    drained_at: Monotonic,
    now: Monotonic,
    /// True if greedy clients pause in this turn.
    pub is_on: bool,
    /// The sum of all pauses.
    pub paused: Duration,
}

impl ClientPacer {
    /// A pacer that throttles no client yet. `crowding` has the flags by which shards signal CPU contention.
    pub(crate) fn new(crowding: Arc<CrowdingState>, now: Monotonic) -> ClientPacer {
        ClientPacer {
            crowding,
            waits: WaitChecker::default(),
            percent: None,
            unit_nanoseconds: UNIT_NANOSECONDS_MIN,
            measured: Default::default(),
            units: 0,
            drained: 0,
            drained_at: Monotonic(now.0 - now.0 % UNIT_NANOSECONDS_MIN),
            now,
            is_on: false,
            paused: Duration::ZERO,
        }
    }

    /// Samples the CPU time and the run-queue waits of the shard's thread, each only if needed. Updates the CPU cost
    /// per work unit, and signals to the other shards if the thread waits too long for a CPU.
    #[inline]
    pub(crate) fn measure(
        &mut self,
        cpu_time: impl FnOnce() -> Duration,
        waits: impl FnOnce() -> RunQueueWaits,
        now: Monotonic,
    ) {
        if self.units >= MEASURED_UNITS_MIN && now >= self.measured.0 + LOOK_INTERVAL {
            let (_, before) = std::mem::replace(&mut self.measured, (now, cpu_time()));
            let used = self.measured.1.saturating_sub(before).as_nanos() as u64;
            self.unit_nanoseconds =
                (used / std::mem::take(&mut self.units)).clamp(UNIT_NANOSECONDS_MIN, UNIT_NANOSECONDS_MAX);
        }
        if self.crowding.has_greedy_and_modest(now)
            && self.waits.is_due(now)
            && self.waits.waits_too_long(waits(), now)
        {
            self.crowding.waiting.renew(CROWDED_MILLISECONDS, now);
        }
    }

    /// Advances the pacer's clock, which drains all buckets.
    #[inline]
    pub(crate) fn set_time(&mut self, now: Monotonic) {
        if std::mem::replace(&mut self.now, now) != now {
            let drain = self.drain_nanoseconds();
            let units = now.0.saturating_sub(self.drained_at.0) / drain;
            self.drained += units;
            self.drained_at.0 += units * drain;
        }
    }

    /// Decides whether greedy clients pause in the new turn. `percent` is the share of the core that each gets
    /// then. Outside 1..=99, pacing is off.
    pub(crate) fn begin_turn(&mut self, percent: Option<u64>) {
        self.percent = percent.filter(|percent| (1..100).contains(percent));
        self.is_on = self.percent.is_some()
            && self.crowding.has_greedy_and_modest(self.now)
            && self.crowding.waiting.is_set(self.now);
    }

    /// The time in which one unit drains from a bucket.
    fn drain_nanoseconds(&self) -> u64 {
        self.unit_nanoseconds * 100 / self.percent.unwrap_or(100)
    }

    /// The work units that a client may use at a time while greedy clients are being throttled.
    #[inline]
    pub(crate) fn slice_units(&self) -> u32 {
        (SLICE_NANOSECONDS / self.unit_nanoseconds) as u32
    }

    /// Adds work to a client's leaky bucket, and publishes to the other shards whether the client is greedy (its
    /// bucket overflows) or modest.
    #[inline]
    pub(crate) fn charge(&mut self, bucket: &mut PaceBucket, client: &ClientTotals, units: u32) {
        let now = self.now;
        if self.percent.is_none() {
            return;
        }
        self.units += u64::from(units);
        bucket.0 = bucket.0.max(self.drained) + u64::from(units);
        let overflow = self.overflow(bucket);
        if overflow == 0 {
            if !client.greedy.is_set(now) {
                self.crowding.modest.renew(MODEST_MILLISECONDS, now);
            }
            return;
        }
        if !client.greedy.is_set(now) {
            // This client counted as modest until now. Other modest clients set the flag again with their next
            // request.
            self.crowding.modest.clear();
            self.is_on = false;
        }
        // A client does not pay later for work done while there was spare CPU, and one large write causes no long
        // pause.
        let owed = if self.is_on { overflow.min(BURST_UNITS) } else { 0 };
        bucket.0 -= overflow - owed;
        let owed_before = overflow.saturating_sub(units.into());
        self.paused += Duration::from_nanos(owed.saturating_sub(owed_before) * self.drain_nanoseconds());
        client.greedy.renew(GREEDY_MILLISECONDS, now);
        self.crowding.greedy.renew(GREEDY_MILLISECONDS, now);
    }

    /// The units by which a bucket exceeds the allowed burst.
    fn overflow(&self, bucket: &PaceBucket) -> u64 {
        bucket.0.saturating_sub(self.drained + BURST_UNITS)
    }

    /// When the bucket stops overflowing, or `None` if it does not overflow. The client pauses until then only
    /// while pacing is active.
    #[inline]
    pub(crate) fn pause_end(&self, bucket: &PaceBucket) -> Option<Monotonic> {
        let overflow = self.overflow(bucket);
        (overflow > 0).then(|| Monotonic(self.drained_at.0 + overflow * self.drain_nanoseconds()))
    }
}
