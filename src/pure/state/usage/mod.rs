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

pub use client::{ClientLimits, ClientTotals, Held, Holding};
pub use crowding::{Crowding, LOOK_INTERVAL, ProcessorWaits, WaitChecker};
pub use latency::Latencies;
pub use size::SizeWalk;
pub use sketch::Sketch;
pub use usage_stats::{Competition, LogLoad, Period, UsageStats, Window};

/// A metric by which clients and prefixes are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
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

impl Measure {
    /// All measures, in the order of a [`Usage`].
    pub const ALL: [Measure; 5] =
        [Measure::Requests, Measure::Bytes, Measure::Time, Measure::Watches, Measure::Events];
}

/// A number for each [`Measure`].
pub type Usage = [u64; Measure::ALL.len()];

/// Adds `more` to `sum` element-wise, saturating.
pub fn add(sum: &mut [u64], more: &[u64]) {
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum = sum.saturating_add(*more));
}

/// A key or a name as text that is safe in a terminal, a log line and a label: all bytes but printable ASCII
/// are escaped.
pub fn printable(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
