//! Chooses how to make a WAL write durable: `RWF_DSYNC` or `fdatasync`, whichever is currently faster.
//!
//! Owns: which of the recent writes were slow.
//! Takes: the duration of each write.
//! Gives: the method for the next write. It also performs blocking writes.
//! Always true: `RWF_DSYNC` is used unless the file system rejects or ignores it, it was slow more often than
//! `fdatasync`, or the loop is busy. Every pause in its use ends.
//! Not here: clocks and the order of the writes (`writes`).
//!
//! `RWF_DSYNC` saves one sleep compared with a write and an `fdatasync`. But for an asynchronous write, the kernel
//! leaves the flush to a worker that is pinned to one CPU. If a CPU-bound program runs there, the worker waits
//! until the next tick: 4 ms (at 250 Hz) instead of 0.2 ms. The io_uring worker that runs an `fdatasync` may use
//! any CPU, and inherits its loop's short time slices. So it also finishes sooner if the loop does not sleep
//! (decision 0009).

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use crate::os::system;

/// A durable write that takes at least this long counts as slow.
const DSYNC_SLOW_NANOSECONDS_MIN: u64 = 3_000_000;
/// This many slow writes among the last 64 pause the use of `RWF_DSYNC`.
const DSYNC_SLOW_WRITES: u32 = 2;
/// The length of the first pause. The length resets to this after as many consecutive fast `RWF_DSYNC` writes.
const DSYNC_PAUSE_WRITES_MIN: u32 = 1_024;
/// The length of the longest pause. Each pause is twice as long as the one before.
const DSYNC_PAUSE_WRITES_MAX: u32 = 65_536;
/// If a pause ends because `fdatasync` is slow too, this many `RWF_DSYNC` writes are measured against the disk's
/// own rate of slow writes.
const DSYNC_TOLERATED_WRITES: u32 = 4_096;

/// How a write is made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DurabilityMethod {
    /// The write is not made durable, because syncs are off.
    None,
    /// The write itself is durable because of the flag `RWF_DSYNC`.
    Write,
    /// An `fdatasync` follows the write.
    Sync,
}

impl DurabilityMethod {
    /// Writes at `offset`, blocks until the data is durable by this method, and returns the number of bytes
    /// written. A short write is not durable.
    pub(crate) fn write(self, file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
        loop {
            let result = system::write_at(file.as_fd(), bytes, offset, self.write_flags());
            // A short write has failed, whatever a sync would report.
            let is_whole = result.as_ref().is_ok_and(|count| *count == bytes.len());
            let result = match self {
                DurabilityMethod::Sync if is_whole => file.sync_data().map(|()| bytes.len()),
                _ => result,
            };
            // Signals from the operator may arrive on any thread. The whole write is then repeated.
            if !result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Interrupted) {
                return result;
            }
        }
    }

    /// The `RWF_*` flags to pass with a write that uses this method.
    pub(crate) fn write_flags(self) -> i32 {
        match self {
            DurabilityMethod::Write => libc::RWF_DSYNC,
            DurabilityMethod::None | DurabilityMethod::Sync => 0,
        }
    }
}

/// The window of recent writes over which a method is evaluated.
const CHECKED_WRITES: u32 = u64::BITS;

/// The writes since the method last changed.
#[derive(Clone, Copy, Default)]
struct WriteTally {
    writes: u32,
    slow: u32,
}

impl WriteTally {
    /// True if the share of slow writes is at least half of that in `other`.
    fn is_about_as_slow_as(self, other: WriteTally) -> bool {
        2.0 * f64::from(self.slow) * f64::from(other.writes) >= f64::from(other.slow) * f64::from(self.writes)
    }
}

/// Chooses the [`DurabilityMethod`] for one WAL.
pub(super) struct FlushSelector {
    /// Whether `RWF_DSYNC` works here. `None` before the first write.
    flag_works: Option<bool>,
    /// One bit per recent write with the current method, set if it was slow. The lowest bit is the newest.
    slow: u64,
    tally: WriteTally,
    /// `Some` during a pause: the `RWF_DSYNC` writes since the previous pause.
    paused_after: Option<WriteTally>,
    /// The length of the current or next pause, in writes.
    pause: u32,
    /// The number of fast `RWF_DSYNC` writes since the last slow one.
    quick: u32,
    /// How many recent `fdatasync` writes were slow, when that ended a pause.
    slow_anyway: u32,
    /// For how many more `RWF_DSYNC` writes `slow_anyway` applies.
    tolerated: u32,
}

impl FlushSelector {
    pub(super) fn new() -> FlushSelector {
        FlushSelector {
            flag_works: None,
            slow: 0,
            tally: WriteTally::default(),
            paused_after: None,
            pause: DSYNC_PAUSE_WRITES_MIN,
            quick: 0,
            slow_anyway: 0,
            tolerated: 0,
        }
    }

    /// Returns the method for the next asynchronous write. `is_busy` is true if the loop has been busy with other
    /// work for a long time.
    pub(super) fn async_durability(&self, is_busy: bool) -> DurabilityMethod {
        match self.flag_works {
            Some(works) if !works || self.paused_after.is_some() || is_busy => DurabilityMethod::Sync,
            Some(_) | None => DurabilityMethod::Write,
        }
    }

    /// The method for a blocking write on the loop's thread, which needs no kernel worker. `None` means not to
    /// write inline yet, because it is still unknown whether `RWF_DSYNC` works.
    pub(super) fn inline_durability(&self) -> Option<DurabilityMethod> {
        self.flag_works.map(|works| if works { DurabilityMethod::Write } else { DurabilityMethod::Sync })
    }

    /// True while it is unknown whether `RWF_DSYNC` works on the WAL's file system.
    pub(super) fn is_dsync_support_unknown(&self) -> bool {
        self.flag_works.is_none()
    }

    /// Records whether `RWF_DSYNC` works. This is probed before any other write.
    pub(super) fn record_dsync_support(&mut self, works: bool) {
        assert!(self.is_dsync_support_unknown(), "the flag is looked at once");
        self.flag_works = Some(works);
    }

    /// Records the duration of a successful write that began while no other was in flight.
    pub(super) fn record_write(&mut self, method: DurabilityMethod, time: Duration) {
        let is_slow = time >= Duration::from_nanos(DSYNC_SLOW_NANOSECONDS_MIN);
        match (method, self.paused_after) {
            (DurabilityMethod::Write, None) => self.record_dsync_write(is_slow),
            (DurabilityMethod::Sync, Some(flagged)) => self.record_fdatasync_write(is_slow, flagged),
            _ => {}
        }
    }

    /// Records a write, and returns how many of the last 64 with the current method were slow.
    fn count_write(&mut self, is_slow: bool) -> u32 {
        self.tally.writes = self.tally.writes.saturating_add(1);
        self.tally.slow = self.tally.slow.saturating_add(u32::from(is_slow));
        self.slow = self.slow << 1 | u64::from(is_slow);
        self.slow.count_ones()
    }

    /// Counts an `RWF_DSYNC` write, and switches to `fdatasync` for a while if too many recent ones were slow.
    fn record_dsync_write(&mut self, is_slow: bool) {
        self.tolerated = self.tolerated.saturating_sub(1);
        self.quick = if is_slow { 0 } else { self.quick.saturating_add(1) };
        if self.quick >= DSYNC_PAUSE_WRITES_MIN {
            self.pause = DSYNC_PAUSE_WRITES_MIN;
        }
        // The disk's share of slow writes varies, so the flag may have twice as many.
        let of_disk = if self.tolerated > 0 { 2 * self.slow_anyway } else { 0 };
        if self.count_write(is_slow) >= DSYNC_SLOW_WRITES + of_disk {
            self.paused_after = Some(std::mem::take(&mut self.tally));
            self.slow = 0;
            self.tolerated = 0;
        }
    }

    /// Counts an `fdatasync` write while `RWF_DSYNC` is paused. Ends the pause if its length is reached, or if
    /// `fdatasync` is about as slow as `dsync_writes`, the `RWF_DSYNC` writes before the pause.
    fn record_fdatasync_write(&mut self, is_slow: bool, dsync_writes: WriteTally) {
        let slow = self.count_write(is_slow);
        if self.tally.writes >= CHECKED_WRITES && self.tally.is_about_as_slow_as(dsync_writes) {
            // Both methods are slow, as on a shared or IOPS-limited disk.
            self.slow_anyway = slow;
            self.tolerated = DSYNC_TOLERATED_WRITES;
            self.slow = 0;
            self.pause = DSYNC_PAUSE_WRITES_MIN;
        } else if self.tally.writes >= self.pause {
            // The pause helped, so a single slow write soon after it starts the next one.
            self.slow = 1;
            self.pause = (2 * self.pause).min(DSYNC_PAUSE_WRITES_MAX);
        } else {
            return;
        }
        self.paused_after = None;
        self.tally = WriteTally::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_stdx::prng::Prng;

    const QUICK: Duration = Duration::from_micros(200);
    const SLOW: Duration = Duration::from_millis(4);

    fn tried() -> FlushSelector {
        let mut flush = FlushSelector::new();
        flush.record_dsync_support(true);
        flush
    }

    /// Simulates writes with the given latency for each method. Returns how many of them used `RWF_DSYNC`.
    fn with_flag(flush: &mut FlushSelector, writes: u32, flag: Duration, sync: Duration) -> u32 {
        let mut count = 0;
        for _ in 0..writes {
            let way = flush.async_durability(false);
            count += u32::from(way == DurabilityMethod::Write);
            flush.record_write(way, if way == DurabilityMethod::Write { flag } else { sync });
        }
        count
    }

    #[test]
    fn a_busy_loop_uses_no_flag() {
        let mut flush = FlushSelector::new();
        assert_eq!(flush.async_durability(true), DurabilityMethod::Write, "the first write tries it");
        flush.record_dsync_support(true);
        for _ in 0..1_000 {
            assert_eq!(flush.async_durability(true), DurabilityMethod::Sync);
            flush.record_write(DurabilityMethod::Sync, QUICK);
        }
        assert_eq!(flush.async_durability(false), DurabilityMethod::Write);
        let mut rejected = FlushSelector::new();
        rejected.record_dsync_support(false);
        assert_eq!(
            (rejected.async_durability(true), rejected.async_durability(false)),
            (DurabilityMethod::Sync, DurabilityMethod::Sync)
        );
    }

    #[test]
    fn the_flag_is_used_while_it_is_quick() {
        let mut flush = tried();
        assert_eq!(with_flag(&mut flush, 1_000, QUICK, QUICK), 1_000);
        // A write below the limit, or an occasional slow one, is attributed to the disk.
        assert_eq!(with_flag(&mut flush, 10, Duration::from_micros(2_990), QUICK), 10);
        for _ in 0..10 {
            assert_eq!(with_flag(&mut flush, 1, SLOW, QUICK), 1);
            assert_eq!(with_flag(&mut flush, CHECKED_WRITES, QUICK, QUICK), CHECKED_WRITES);
        }
    }

    #[test]
    fn a_flag_that_waits_for_a_cpu_is_polled_ever_less_often() {
        let mut flush = tried();
        let pause = DSYNC_PAUSE_WRITES_MIN;
        assert_eq!(with_flag(&mut flush, 2, SLOW, QUICK), 2);
        assert_eq!(with_flag(&mut flush, 7 * pause + 2, SLOW, QUICK), 2, "1, 1 + 1, 2 + 1, 4 pauses");
        with_flag(&mut flush, 20 * DSYNC_PAUSE_WRITES_MAX, SLOW, QUICK);
        assert_eq!(with_flag(&mut flush, 10 * (DSYNC_PAUSE_WRITES_MAX + 1), SLOW, QUICK), 10);
        // The CPU is free again. This takes effect after the current pause.
        while flush.async_durability(false) == DurabilityMethod::Sync {
            flush.record_write(DurabilityMethod::Sync, QUICK);
        }
        assert_eq!(with_flag(&mut flush, pause, QUICK, QUICK), pause);
        // The next series of pauses begins with a short one.
        assert_eq!(with_flag(&mut flush, 2 + pause, SLOW, QUICK), 2);
        assert_eq!(flush.async_durability(false), DurabilityMethod::Write);
    }

    #[test]
    fn a_flag_that_is_slow_at_times_is_slow_for_few() {
        let mut flush = tried();
        let (mut slow, writes) = (0, 100_000);
        for turn in 0..writes {
            let way = flush.async_durability(false);
            let meets = way == DurabilityMethod::Write && turn % 20 == 0;
            slow += u32::from(meets);
            flush.record_write(way, if meets { SLOW } else { QUICK });
        }
        assert!(slow * 1_000 < writes, "{slow} of {writes}");
    }

    #[test]
    fn a_disk_that_has_become_slow_is_no_reason() {
        let mut flush = tried();
        let round = DSYNC_PAUSE_WRITES_MIN + DSYNC_TOLERATED_WRITES;
        let flagged = with_flag(&mut flush, 10 * round, SLOW, SLOW);
        assert!((9 * round..10 * round).contains(&flagged), "both ways are looked at: {flagged}");
        // The disk is fast again, but the worker still waits for its CPU.
        with_flag(&mut flush, round, SLOW, QUICK);
        assert!(with_flag(&mut flush, 10 * round, SLOW, QUICK) < 10);
    }

    #[test]
    fn a_disk_that_stalls_now_and_then_is_no_reason() {
        let (mut flush, mut flagged, writes) = (tried(), 0, 100_000);
        for turn in 0..writes {
            let way = flush.async_durability(false);
            flagged += u32::from(way == DurabilityMethod::Write);
            flush.record_write(way, if turn % 50 == 0 { SLOW } else { QUICK });
        }
        assert!(flagged > writes / 100 * 95, "{flagged} of {writes}");
        // `RWF_DSYNC` is paused at once if it is slow much more often than the disk.
        assert!(with_flag(&mut flush, 1_000, SLOW, QUICK) < 10);
    }

    #[test]
    fn only_stalls_that_the_flag_causes_are_a_reason() {
        // Given the slow writes per thousand with and without `RWF_DSYNC`, returns the percentage that use it.
        let percent_flagged = |with: u64, without: u64| {
            let (mut flush, mut random) = (tried(), Prng::new(7));
            let mut time = |slow| if random.below(1_000) < slow { SLOW } else { QUICK };
            (0..1_000_000).map(|_| with_flag(&mut flush, 1, time(with), time(without))).sum::<u32>() / 10_000
        };
        let of_disk = [1, 3, 10, 50].map(|slow| percent_flagged(slow, slow));
        assert!(of_disk.iter().all(|percent| *percent >= 85), "{of_disk:?}");
        let of_flag = [(20, 0), (100, 1), (200, 10)].map(|(with, without)| percent_flagged(with, without));
        assert!(of_flag.iter().all(|percent| *percent <= 1), "{of_flag:?}");
    }

    #[test]
    fn where_the_flag_is_rejected_there_is_no_choice() {
        let mut flush = FlushSelector::new();
        assert_eq!(
            (flush.async_durability(false), flush.is_dsync_support_unknown()),
            (DurabilityMethod::Write, true)
        );
        flush.record_dsync_support(false);
        assert_eq!(with_flag(&mut flush, 10_000, QUICK, SLOW), 0);
    }
}
