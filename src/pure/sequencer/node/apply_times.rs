//! The durations of applying entries, for the metrics.

use std::time::Duration;

use etchd_state::apply::ApplyOutcome;
use etchd_stdx::histogram::Histogram;

/// The name of the most frequent operation.
const PUT: &str = "Put";

/// The entries of one kind that were applied since this process began.
#[derive(Clone, Debug)]
pub struct ApplyStats {
    /// The operation's name, such as `Put`.
    pub operation: &'static str,
    /// False for entries whose operation failed.
    pub success: bool,
    /// The durations in seconds.
    pub seconds: Histogram,
}

/// The durations for all kinds of entries.
#[derive(Clone, Default)]
pub struct ApplyTimes {
    /// There are only a few kinds. The most frequent ones usually come first.
    kinds: Vec<ApplyStats>,
    /// The duration that is assumed for an entry that ends within a turn.
    short_apply: Duration,
    /// The number of entries of all kinds.
    count: u64,
    /// The puts of the current slice that are not counted yet.
    puts: u64,
}

impl ApplyTimes {
    /// Records how long an entry took to apply. `took` is zero if that needed only one event loop iteration.
    pub(super) fn add(&mut self, operation: &'static str, outcome: &ApplyOutcome, took: Duration) {
        self.add_many(operation, !matches!(outcome, ApplyOutcome::Failed(_)), took, 1);
    }

    /// Records an applied put. Successful ones are batched, and appear only after [`ApplyTimes::end_slice`].
    #[inline]
    pub(super) fn add_put(&mut self, outcome: &ApplyOutcome) {
        match outcome {
            ApplyOutcome::Failed(_) => self.add(PUT, outcome, Duration::ZERO),
            _ => self.puts += 1,
        }
    }

    /// Adds the puts that `add_put` has batched to the histogram.
    pub(super) fn end_slice(&mut self) {
        if self.puts > 0 {
            let puts = std::mem::take(&mut self.puts);
            self.add_many(PUT, true, Duration::ZERO, puts);
        }
    }

    /// Records that `entries` entries each took `took` to apply, or `short_apply` if that is longer.
    fn add_many(&mut self, operation: &'static str, success: bool, took: Duration, entries: u64) {
        self.count += entries;
        let is_same = |kind: &ApplyStats| kind.operation == operation && kind.success == success;
        let place = self.kinds.iter().position(is_same).unwrap_or_else(|| {
            // The buckets are etcd's: from 0.1 ms to 52 s.
            self.kinds.push(ApplyStats { operation, success, seconds: Histogram::doubling(0.0001, 20) });
            self.kinds.len() - 1
        });
        self.kinds[place].seconds.observe_many(took.max(self.short_apply).as_secs_f64(), entries);
    }

    /// Sets the duration assumed for entries that are applied within one event loop iteration. Reading the clock
    /// for each entry would cost more than applying most of them, so the loop only times an occasional iteration.
    pub(super) fn set_short_apply(&mut self, time: Duration) {
        self.short_apply = time;
    }

    /// The duration histograms, one for each operation and outcome (success or failure).
    pub fn kinds(&self) -> &[ApplyStats] {
        &self.kinds
    }

    /// The number of entries that were applied since the process began.
    pub fn count(&self) -> u64 {
        self.count
    }
}
