//! The load that each client causes, and the keys that it uses. These statistics feed `etchd top`, `etchd size`
//! and the per-client limits.
//!
//! Owns: the [`UsageStats`] that all cores of a member share, with the heaviest clients and prefixes of the last
//! hour, and each client's open resources.
//! Takes: each core's counters, a few times a second. Gives: reports, whether clients compete, and whether the
//! machine is crowded.
//! Always true: memory is bounded by the number of connections, whatever clients send. No core takes the lock of
//! [`UsageStats`] for a request of a client that it knows, unless the request is for a report.
//! Not here: counting requests, and scheduling (`clients::front`).

mod client;
mod crowding;
mod latency;
pub mod messages;
pub mod prefixes;
mod size;
mod sketch;
mod usage_stats;

pub use client::{ClientLimits, ClientTotals, HeldResource, ResourceHolding};
pub use crowding::{CrowdingState, LOOK_INTERVAL, RunQueueWaits, WaitChecker};
pub use latency::LatencyBuckets;
pub use size::SizeWalk;
pub use sketch::TopKSketch;
pub use usage_stats::{Contention, LogLoad, PeriodCounters, ReportWindow, UsageStats};

/// A metric by which clients and prefixes are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageMetric {
    /// Requests, and messages on streams of requests.
    Requests,
    /// Bytes that were received and sent.
    Bytes,
    /// CPU time. A shard counts units of work, and [`UsageStats`] converts them to nanoseconds.
    Time,
    /// Watches that were created.
    Watches,
    /// Events that were sent to watchers.
    Events,
}

impl UsageMetric {
    /// All measures, in the order of a [`UsageCounts`].
    pub const ALL: [UsageMetric; 5] = [
        UsageMetric::Requests,
        UsageMetric::Bytes,
        UsageMetric::Time,
        UsageMetric::Watches,
        UsageMetric::Events,
    ];
}

/// A number for each [`UsageMetric`].
pub type UsageCounts = [u64; UsageMetric::ALL.len()];

/// Adds `more` to `sum` element-wise, saturating.
pub fn add(sum: &mut [u64], more: &[u64]) {
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum = sum.saturating_add(*more));
}

/// A key or a name as text that is safe in a terminal, a log line and a label: all bytes but printable ASCII
/// are escaped.
pub fn printable(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
