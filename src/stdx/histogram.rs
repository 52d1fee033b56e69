//! A histogram with fixed buckets, which only its owner updates.

use std::time::Duration;

/// Counts values in buckets, for Prometheus histograms.
#[derive(Clone, Debug, PartialEq)]
pub struct Histogram {
    /// The upper bounds of the buckets, ascending. Values above the last bound are counted
    /// in `counts[bounds.len()]`.
    bounds: Box<[f64]>,
    /// The number of values in each bucket, not cumulative.
    counts: Box<[u64]>,
    sum: f64,
}

impl Histogram {
    /// Creates `buckets` buckets with the upper bounds `first`, `2 * first`, `4 * first` and so on.
    ///
    /// # Panics
    ///
    /// When `first` is not positive, or `buckets` is 0.
    pub fn doubling(first: f64, buckets: u32) -> Histogram {
        assert!(first > 0.0 && buckets > 0);
        let bounds = std::iter::successors(Some(first), |bound| Some(bound * 2.0)).take(buckets as usize);
        Histogram::with_bounds(&bounds.collect::<Vec<f64>>())
    }

    /// Creates buckets with these upper bounds.
    ///
    /// # Panics
    ///
    /// When the bounds are not in ascending order.
    pub fn with_bounds(bounds: &[f64]) -> Histogram {
        assert!(bounds.is_sorted());
        let counts = vec![0; bounds.len() + 1].into_boxed_slice();
        Histogram { bounds: bounds.into(), counts, sum: 0.0 }
    }

    /// Counts a value. A value that equals a bound belongs to the bucket that ends there.
    #[inline]
    pub fn observe(&mut self, value: f64) {
        self.observe_many(value, 1);
    }

    /// Counts a value `times` times.
    #[inline]
    pub fn observe_many(&mut self, value: f64, times: u64) {
        // Most values are in the first few buckets.
        let bucket = self.bounds.iter().take_while(|bound| **bound < value).count();
        self.counts[bucket] += times;
        self.sum += value * times as f64;
    }

    /// Counts a duration, in seconds.
    #[inline]
    pub fn observe_duration(&mut self, duration: Duration) {
        self.observe(duration.as_secs_f64());
    }

    /// Adds the counts of another histogram with the same buckets.
    ///
    /// # Panics
    ///
    /// When the buckets differ.
    pub fn merge(&mut self, other: &Histogram) {
        assert_eq!(self.bounds, other.bounds);
        for (count, more) in self.counts.iter_mut().zip(&other.counts) {
            *count += more;
        }
        self.sum += other.sum;
    }

    /// Each upper bound with the number of all values up to it.
    pub fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> + '_ {
        self.bounds.iter().zip(&self.counts).scan(0, |total, (bound, count)| {
            *total += count;
            Some((*bound, *total))
        })
    }

    /// The number of all values.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all values.
    pub fn sum(&self) -> f64 {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_fall_into_buckets() {
        let mut histogram = Histogram::doubling(0.001, 3);
        for value in [0.0, 0.001, 0.0011, 0.004, 0.0041, 9.0] {
            histogram.observe(value);
        }
        histogram.observe_duration(Duration::from_millis(3));
        let buckets: Vec<(f64, u64)> = histogram.cumulative().collect();
        assert_eq!(buckets, [(0.001, 2), (0.002, 3), (0.004, 5)]);
        assert_eq!(histogram.count(), 7);
        assert!((histogram.sum() - 9.0132).abs() < 1e-9);
    }

    #[test]
    fn merged_is_as_if_counted_in_one() {
        let (mut one, mut left, mut right) =
            (Histogram::doubling(1.0, 4), Histogram::doubling(1.0, 4), Histogram::doubling(1.0, 4));
        for value in [0.5, 3.0, 100.0] {
            one.observe(value);
            left.observe(value);
        }
        for value in [8.0, 2.0] {
            one.observe(value);
            right.observe(value);
        }
        left.merge(&right);
        assert_eq!(left, one);
    }
}
