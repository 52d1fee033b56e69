//! Decides how fast background work may use the disk, from the latency of WAL writes.
//!
//! There is no absolute latency threshold, so the same policy fits a local SSD and a network disk.

use std::time::Duration;

use etchd_stdx::limits::files::{PAUSE_MILLISECONDS_MAX, WRITE_BYTES, WRITE_BYTES_MAX};
use etchd_stdx::time::Monotonic;

/// A WAL write is slow if it takes more than this many times the baseline.
const SLOW_FACTOR: u32 = 2;
/// How long a slow WAL write throttles background work. Probing for spare bandwidth therefore delays about
/// one WAL write per period.
const THROTTLE_PERIOD: Duration = Duration::from_secs(1);
/// The baseline falls by this fraction of its distance to a faster write, and rises by this fraction of
/// itself after a slower one. So it follows the fast writes, which had the disk to themselves.
const BASELINE_FALL: u32 = 8;
const BASELINE_RISE: u32 = 128;
/// While the WAL is idle, the scrubber pauses this many times as long as a read took.
const SCRUB_IDLE_FACTOR: u32 = 19;
/// Otherwise, about one WAL write in this many may overlap a read. That is too few to move their p99.
const SCRUB_BUSY_FACTOR: u32 = 500;
/// The longest such pause, with which a pass still reads about 40 GB a day.
const SCRUB_PAUSE_MAX: Duration = Duration::from_millis(500);

/// Statistics on recent WAL writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct WritePacing {
    baseline: Option<Duration>,
    throttled_until: Monotonic,
    /// The WAL counts as idle from this time on.
    idle_at: Monotonic,
    /// A moving average of the size of about four writes.
    write_bytes: usize,
    wal_bytes: u64,
}

/// How to perform the next step of background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackgroundPace {
    /// A power of two up to [`WRITE_BYTES_MAX`].
    pub chunk_bytes: usize,
    pause_factor: u32,
}

impl BackgroundPace {
    /// Large chunks without pauses.
    const FULL: BackgroundPace = BackgroundPace { chunk_bytes: WRITE_BYTES_MAX, pause_factor: 0 };
    /// Small chunks, with the disk left idle for half of the time.
    const THROTTLED: BackgroundPace = BackgroundPace { chunk_bytes: WRITE_BYTES, pause_factor: 1 };

    /// The pause after a step that `took` this long.
    pub fn pause(self, took: Duration) -> Duration {
        (took * self.pause_factor).min(Duration::from_millis(PAUSE_MILLISECONDS_MAX))
    }
}

impl WritePacing {
    /// Records a WAL write that has just become durable, and updates the baseline latency. A slow write throttles
    /// background work for a period.
    pub fn note_wal_write(&mut self, bytes: usize, took: Duration, now: Monotonic) {
        self.wal_bytes += bytes as u64;
        self.idle_at = now + THROTTLE_PERIOD;
        self.write_bytes = (3 * self.write_bytes + bytes.min(WRITE_BYTES_MAX)) / 4;
        let baseline = self.baseline.unwrap_or(took);
        if took > baseline * SLOW_FACTOR {
            self.throttled_until = now + THROTTLE_PERIOD;
        }
        self.baseline = Some(match baseline.checked_sub(took) {
            Some(distance) => baseline - distance / BASELINE_FALL,
            None => took.min(baseline + baseline / BASELINE_RISE + Duration::from_nanos(1)),
        });
    }

    /// The total size of the recorded WAL writes.
    pub fn wal_bytes(&self) -> u64 {
        self.wal_bytes
    }

    /// How long the scrubber pauses after a read that `took` this long. Nothing waits for the scrubber, so it
    /// pauses much longer while the WAL is being written.
    pub fn scrub_pause(&self, took: Duration, now: Monotonic) -> Duration {
        match self.baseline.filter(|_| now < self.idle_at) {
            // A write overlaps the read if it begins during the read, or less than its own duration earlier.
            Some(write) => ((took + write) * SCRUB_BUSY_FACTOR).min(SCRUB_PAUSE_MAX),
            None => BackgroundPace { chunk_bytes: WRITE_BYTES, pause_factor: SCRUB_IDLE_FACTOR }.pause(took),
        }
    }

    /// The pace of a job that becomes urgent when [`WritePacing::wal_bytes`] reaches `urgent_at`. Before that, it
    /// is throttled for a period after each slow WAL write.
    pub fn pace(&self, urgent_at: u64, now: Monotonic) -> BackgroundPace {
        if now >= self.throttled_until || self.wal_bytes >= urgent_at {
            return BackgroundPace::FULL;
        }
        // Small chunks protect small WAL writes. Next to large ones they only cost CPU time and IOPS.
        BackgroundPace {
            chunk_bytes: self.write_bytes.next_power_of_two().max(WRITE_BYTES),
            ..BackgroundPace::THROTTLED
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: u64 = u64::MAX;

    #[derive(Default)]
    struct Wal(WritePacing, Monotonic);

    impl Wal {
        fn write(&mut self, times: u32, bytes: usize, microseconds: u64) -> BackgroundPace {
            for _ in 0..times {
                self.1 = self.1 + Duration::from_micros(microseconds);
                self.0.note_wal_write(bytes, Duration::from_micros(microseconds), self.1);
            }
            self.0.pace(NEVER, self.1)
        }
    }

    #[test]
    fn the_scrubber_pauses_longer_beside_wal_writes() {
        let mut wal = Wal::default();
        wal.write(1, 4_096, 100);
        let pause = |micros, now| wal.0.scrub_pause(Duration::from_micros(micros), now).as_micros();
        assert_eq!([300, 9_000].map(|took| pause(took, wal.1)), [200_000, 500_000]);
        assert_eq!([100, 9_000].map(|took| pause(took, wal.1 + THROTTLE_PERIOD)), [1_900, 20_000]);
    }

    #[test]
    fn only_a_slowdown_throttles_on_fast_and_slow_disks() {
        for usual in [100, 2_000, 20_000] {
            let mut wal = Wal::default();
            assert_eq!(wal.write(100, 4_096, usual), BackgroundPace::FULL);
            assert_eq!(wal.write(1, 4_096, 3 * usual), BackgroundPace::THROTTLED);
            assert_eq!(wal.0.pace(NEVER, wal.1 + THROTTLE_PERIOD), BackgroundPace::FULL, "the WAL is idle");
        }
    }

    #[test]
    fn the_baseline_follows_a_slower_disk_but_not_interference() {
        let mut wal = Wal::default();
        for _ in 0..2_000 {
            wal.write(1, 4_096, 2_000);
            assert_eq!(wal.write(1, 4_096, 6_000), BackgroundPace::THROTTLED);
        }
        assert_eq!(wal.write(500, 4_096, 6_000), BackgroundPace::FULL);
    }

    #[test]
    fn an_urgent_job_is_not_throttled() {
        let mut wal = Wal::default();
        wal.write(1, 4_096, 100);
        wal.write(1, 4_096, 900);
        assert_eq!(
            [8_192, 8_193].map(|at| wal.0.pace(at, wal.1)),
            [BackgroundPace::FULL, BackgroundPace::THROTTLED]
        );
    }

    #[test]
    fn throttled_chunks_are_large_only_while_wal_writes_are() {
        let mut wal = Wal::default();
        wal.write(1, 0, 100);
        assert_eq!(wal.write(1, 4 << 20, 900).chunk_bytes, WRITE_BYTES, "one large value changes nothing");
        assert_eq!(wal.write(100, WRITE_BYTES, 100).chunk_bytes, WRITE_BYTES);
        assert_eq!(wal.write(100, 4 << 20, 100).chunk_bytes, WRITE_BYTES_MAX);
        assert_eq!(wal.write(5, 4_096, 100).chunk_bytes, WRITE_BYTES);
    }
}
