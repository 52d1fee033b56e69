//! Periods in which the leader could not receive keepalives, and how much they extend a lease.

use std::ops::Range;
use std::time::Duration;

/// Pauses below this length are shorter than every TTL, so they need not be remembered individually.
const LONG_NANOSECONDS: u64 = 1_000_000_000;

/// All pauses of a term, on a clock that runs only during pauses and counts nanoseconds. A lease remembers
/// that clock's reading at its last renewal, so that a pause costs O(1) however many leases there are.
#[derive(Debug, Default)]
pub(super) struct KeepalivePauses {
    latest: Range<u64>,
    /// The long pauses before it, each of which is longer than all later ones.
    long: Vec<Range<u64>>,
}

impl KeepalivePauses {
    /// Reads the pause clock: the total nanoseconds so far in which the leader could not receive keepalives.
    pub(super) fn clock(&self) -> u64 {
        self.latest.end
    }

    /// Records a pause of length `time`. With `is_continued`, it extends the latest pause instead of starting a new
    /// one.
    pub(super) fn add(&mut self, time: Duration, is_continued: bool) {
        if !is_continued {
            let length = self.latest.end - self.latest.start;
            if length >= LONG_NANOSECONDS {
                self.long.truncate(self.long.partition_point(|pause| pause.end - pause.start > length));
                self.long.push(self.latest.clone());
            }
            self.latest.start = self.latest.end;
        }
        self.latest.end += u64::try_from(time.as_nanos()).expect("a process lives less than 584 years");
    }

    /// The extension for a lease that was renewed when the pause clock read `since`: the sum of the pauses since
    /// then, but at most one TTL. It is zero after a pause longer than the TTL, because Go's client has abandoned
    /// the lease by then.
    pub(super) fn extension(&self, since: u64, ttl: Duration) -> Duration {
        // The renewal may fall within the first of these pauses, and the second one is the longest of the rest.
        let later = &self.long[self.long.partition_point(|pause| pause.end <= since)..];
        let length = |pause: &Range<u64>| Duration::from_nanos(pause.end - pause.start.max(since));
        if later.iter().take(2).chain([&self.latest]).any(|pause| length(pause) > ttl) {
            return Duration::ZERO;
        }
        Duration::from_nanos(self.clock() - since).min(ttl)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_longer_than_the_ttl_earns_nothing() {
        let mut pauses = KeepalivePauses::default();
        let mut renewals = Vec::new();
        for (seconds, is_continued) in [(2, false), (5, false), (3, true), (4, false), (1, false)] {
            renewals.push(pauses.clock());
            pauses.add(Duration::from_secs(seconds), is_continued);
        }
        let earned = |ttl| -> Vec<u64> {
            renewals
                .iter()
                .map(|since| pauses.extension(*since, Duration::from_secs(ttl)).as_secs())
                .collect()
        };
        assert_eq!(earned(20), [15, 13, 8, 5, 1]);
        assert_eq!(earned(7), [0, 0, 7, 5, 1]);
        assert_eq!(earned(3), [0, 0, 0, 0, 1]);
    }
}
