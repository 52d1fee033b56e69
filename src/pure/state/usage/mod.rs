//! The load that each client causes, and its keys. `etchd top`, `etchd size` and the limits for clients use
//! these figures.
//!
//! Owns: the [`UsageStats`] that all cores of a member share, with the heaviest clients and prefixes of the last
//! hour and with what each client has open.
//! Takes: what each core has counted, a few times a second. Gives: reports, whether clients compete, and
//! whether the machine is crowded.
//! Always true: memory is bounded by the connections, whatever clients send. No core takes the board's lock
//! for a request of a client that it knows, unless the request asks for a report.
//! Not here: counting requests, and who is served next (`clients::front`).

mod board;
mod client;
mod crowding;
mod latency;
pub mod messages;
pub mod prefixes;
mod size;
mod sketch;

pub use board::{Competition, LogLoad, Period, UsageStats, Window};
pub use client::{ClientLimits, ClientTotals, Held, Holding};
pub use crowding::{Crowding, LOOK_INTERVAL, ProcessorWaits, WaitChecker};
pub use latency::Latencies;
pub use size::SizeWalk;
pub use sketch::Sketch;

/// What clients and prefixes are compared by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// Requests, and messages on streams of requests.
    Requests,
    /// Bytes that were received and sent.
    Bytes,
    /// The time of a core. A shard counts units of work, and the board has nanoseconds.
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

/// Adds each number of `more` to the one at its place.
pub fn add(sum: &mut [u64], more: &[u64]) {
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum = sum.saturating_add(*more));
}

/// A key or a name as text that is safe in a terminal, a log line and a label: all bytes but printable ASCII
/// are escaped.
pub fn printable(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
