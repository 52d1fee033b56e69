//! A histogram of request durations, with four buckets per power of two. The buckets of etcd's metrics begin at 1
//! ms, which is too coarse.

use std::time::Duration;

use super::add;

/// The buckets reach from a microsecond to a minute.
const BUCKETS: usize = 100;
/// Durations are counted in units of 2^10 nanoseconds.
const UNIT_BITS: u32 = 10;

/// The number of durations in each bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatencyBuckets([u64; BUCKETS]);

impl Default for LatencyBuckets {
    fn default() -> LatencyBuckets {
        LatencyBuckets([0; BUCKETS])
    }
}

impl LatencyBuckets {
    /// Counts a duration.
    #[inline]
    pub fn observe(&mut self, nanoseconds: u64) {
        let units = nanoseconds >> UNIT_BITS;
        // The three highest bits of the number are kept.
        let shift = (units | 4).ilog2() - 2;
        self.0[(4 * shift as usize + (units >> shift) as usize).min(BUCKETS - 1)] += 1;
    }

    /// Adds other durations.
    pub fn merge(&mut self, other: &LatencyBuckets) {
        add(&mut self.0, &other.0);
    }

    /// The upper bound of the bucket that contains `quantile` (0 to 1). Returns `None` if nothing was counted.
    pub fn quantile_bound(&self, quantile: f64) -> Option<Duration> {
        let wanted = ((self.0.iter().sum::<u64>() as f64 * quantile).ceil() as u64).max(1);
        let mut seen = 0;
        let bucket = self.0.iter().position(|count| {
            seen += count;
            seen >= wanted
        })?;
        // This inverts the mapping in `observe`.
        let shift = (bucket / 4).saturating_sub(1);
        Some(Duration::from_nanos(((bucket - 4 * shift + 1) as u64) << shift << UNIT_BITS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_is_at_most_a_quarter_too_high() {
        assert_eq!(LatencyBuckets::default().quantile_bound(0.5), None);
        for nanoseconds in (12..36).flat_map(|bits| [1 << bits, (1 << bits) / 7 * 9, (2 << bits) - 1]) {
            let mut latencies = LatencyBuckets::default();
            [0, nanoseconds, u64::MAX].into_iter().for_each(|time| latencies.observe(time));
            let median = latencies.quantile_bound(0.5).expect("there are three").as_nanos() as u64;
            assert!(
                nanoseconds < median && median <= nanoseconds + nanoseconds / 4,
                "{nanoseconds}: {median}"
            );
        }
    }
}
