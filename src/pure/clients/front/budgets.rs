//! Derives a shard's budgets for client memory from the sequencer's latest measurement.
//!
//! This table has every limit on the memory that clients can occupy. Each is enforced where that memory is
//! allocated, because the reactions differ. *Free* is the memory that the keys do not use.
//!
//! | memory | limit | enforced by | when exceeded |
//! |---|---|---|---|
//! | proposals in flight | [`Budgets::proposals`]; a quarter of *free* for all shards | `sequencer` | requests wait |
//! | queued watch events | [`Budgets::watch_queues`]; another quarter | `watch::Hub` | watchers fall behind |
//! | the buffers of all connections | [`Config::held_bytes_max`], plus half of that | `connections::registry` | new streams are rejected |
//! | the buffers of one connection, by purpose | `limits::account` | `h2::account` | its requests wait or are rejected |
//! | long responses being built | half of the connection's limit for responses | `connections::long_responses` | further lists wait |
//! | the buffers of one client | `--client-max-bytes` | `usage::ClientTotals` | requests are rejected |
//! | what stalled responses pin | [`Budgets::pinned`] | `pinned` | the largest are aborted |
//! | one very large response | the memory left before an OOM kill | `headroom` | it is aborted |
//!
//! The first three rows add up. The next three divide the third among connections and clients. The last two
//! are backstops: they also count memory that the others have allowed, because that sum can exceed *free*.

use super::config::Config;
use etchd_sequencer::node::View;

/// A shard's budgets, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Budgets {
    /// For this shard's proposals in flight, and their responses.
    pub proposals: usize,
    /// For the events in this shard's watch streams.
    pub watch_queues: usize,
    /// For the buffers and compacted values that the responses of all shards keep alive.
    pub pinned: u64,
    /// With fewer buffered bytes than this, the shard is too far from [`Budgets::pinned`] to need a scan.
    pub scan_above: usize,
    /// True if less memory is spare than requests may take.
    pub is_tight: bool,
}

impl Budgets {
    #[inline]
    pub(super) fn of(view: &View, config: &Config) -> Budgets {
        let (of_member, of_shard) = (view.request_budget as u64, view.request_budget / config.shards);
        Budgets {
            proposals: of_shard,
            watch_queues: of_shard.min(config.hub.queues_bytes_max),
            // Responses may hold as much as they leave free, which is half of what would be free without them.
            pinned: view.spare_memory.max(of_member),
            scan_above: of_shard / 2,
            is_tight: view.spare_memory < of_member,
        }
    }
}
