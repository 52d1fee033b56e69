//! A shard's ledger of client memory: its budgets, and the totals that they limit.
//!
//! Owns: the budgets, and the sum of the connections' accounts for the member, the shard and each client.
//! Always true: those sums include each connection with the bytes that [`MemoryLedger::record`] last saw.
//!
//! This table has every limit on the memory that clients can occupy. Each reaction happens where that memory is
//! allocated. *Free* is the memory that the keys do not use.
//!
//! | memory | limit | reaction in | when exceeded |
//! |---|---|---|---|
//! | proposals in flight | [`MemoryBudgets::proposals`]; a quarter of *free* for all shards | `sequencer` | requests wait |
//! | queued watch events | [`MemoryBudgets::watch_queues`]; another quarter | `watch::WatchHub` | watchers fall behind |
//! | the buffers of all shards' connections | [`FrontConfig::held_bytes_max`], plus half of that | the session | new streams are rejected |
//! | the buffers of one connection, by purpose | `limits::account` | the session | its requests and lists wait or are rejected |
//! | the buffers of one client | `--client-max-bytes` | the session, `events` | requests are rejected |
//! | what stalled responses pin | [`MemoryBudgets::pinned`] | `pinned` | the largest are aborted |
//! | one very large response | the memory left before an OOM kill | `headroom` | it is aborted |
//!
//! The first three rows add up. The next two divide the third among connections and clients. The last two
//! are backstops: they also count memory that the others have allowed, because that sum can exceed *free*.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::config::{FrontConfig, ListenerRole};
use super::connections::connection::ClientConnection;
use super::schedule::shares::ClientShares;
use etchd_protocol::session::MemoryPressure;
use etchd_sequencer::node::View;
use etchd_state::usage::HeldResource;

/// A shard updates the member's total once its own has changed by this many bytes, so small requests write nothing that
/// other cores read.
const ANNOUNCED_STEP_BYTES: usize = 128 << 10;
/// The bytes that a connection to a metrics listener may hold even under pressure, which is enough for a probe.
const PROBE_BYTES: usize = 64 << 10;

/// The budgets that follow the sequencer's latest memory measurement, in bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct MemoryBudgets {
    /// For this shard's proposals in flight, and their responses.
    pub proposals: usize,
    /// For the events in this shard's watch streams.
    pub watch_queues: usize,
    /// For the buffers and compacted values that the responses of all shards keep alive.
    pub pinned: u64,
    /// True if less memory is spare than requests may take.
    pub is_tight: bool,
    /// For all connections and watches of one client, if that has a limit.
    client: Option<u64>,
}

/// What a shard holds for its clients, and how much it may hold.
pub(crate) struct MemoryLedger {
    pub(super) budgets: MemoryBudgets,
    /// The bytes that all connections hold.
    held_bytes: usize,
    /// The part of `member_bytes` that is this shard's.
    announced_bytes: usize,
    member_bytes: Arc<AtomicUsize>,
    member_bytes_max: usize,
    shards: usize,
}

impl MemoryLedger {
    /// The ledger of a shard that is under memory pressure while the member's connections hold more than
    /// `member_bytes_max`.
    pub(super) fn new(config: &FrontConfig, member_bytes_max: usize) -> MemoryLedger {
        MemoryLedger {
            budgets: MemoryBudgets::default(),
            held_bytes: 0,
            announced_bytes: 0,
            member_bytes: Arc::clone(&config.held_bytes),
            member_bytes_max,
            shards: config.shards,
        }
    }

    /// Recomputes the memory budgets from the free memory and the client limits in `view`.
    #[inline]
    pub(super) fn update_budgets(&mut self, view: &View, config: &FrontConfig) {
        let (of_member, of_shard) = (view.request_budget as u64, view.request_budget / config.shards);
        self.budgets = MemoryBudgets {
            proposals: of_shard,
            watch_queues: of_shard.min(config.hub.queues_bytes_max),
            // Responses may hold as much as they leave free, which is half of what would be free without them.
            pinned: view.spare_memory.max(of_member),
            is_tight: view.spare_memory < of_member,
            client: view.settings.client_limits.bytes,
        };
    }

    /// The bytes of memory that all of the shard's connections hold.
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Updates the shard's and the client's totals with the memory that a connection holds now.
    #[inline]
    pub(super) fn record(&mut self, connection: &mut ClientConnection) {
        let held = connection.session.held_bytes() + connection.oversized_send;
        self.held_bytes = self.held_bytes - std::mem::replace(&mut connection.held_bytes, held) + held;
        self.announce();
        // All shards share a client's total, so it is maintained only while it has a limit.
        connection.memory.set(if self.budgets.client.is_some() { held as u64 } else { 0 });
    }

    /// Takes a closed connection out of the shard's total. Dropping it releases its part of its client's total.
    pub(super) fn remove(&mut self, connection: &ClientConnection) {
        self.held_bytes -= connection.held_bytes;
        self.announce();
    }

    #[inline]
    fn announce(&mut self) {
        if self.held_bytes.abs_diff(self.announced_bytes) >= ANNOUNCED_STEP_BYTES {
            let before = std::mem::replace(&mut self.announced_bytes, self.held_bytes);
            self.member_bytes.fetch_add(self.held_bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// The bytes that the connections of all shards hold.
    #[inline]
    pub(super) fn member_bytes(&self) -> usize {
        self.member_bytes.load(Ordering::Relaxed) - self.announced_bytes + self.held_bytes
    }

    /// A connection's memory allowance in bytes while the member is over its limit, and `None` otherwise. Half the limit
    /// is split equally among shards, then clients, then each client's connections, so all allowances add up to at most
    /// half the limit.
    #[inline]
    pub(crate) fn allowance_under_pressure(
        &self,
        connection: &ClientConnection,
        shares: &ClientShares,
    ) -> Option<usize> {
        (self.member_bytes() > self.member_bytes_max).then(|| {
            let share =
                self.member_bytes_max / 2 / self.shards / shares.memory_share_divisor(connection.client);
            if connection.serves == ListenerRole::Metrics { share.max(PROBE_BYTES) } else { share }
        })
    }

    /// Reports to a connection's session whether the member or its client is short of memory.
    #[inline]
    pub(super) fn set_pressure(&self, connection: &mut ClientConnection, shares: &ClientShares) {
        let excess =
            |most| connection.memory.client().held(HeldResource::Bytes).saturating_sub(most) as usize;
        connection.session.set_pressure(MemoryPressure {
            is_member_full: self
                .allowance_under_pressure(connection, shares)
                .is_some_and(|share| connection.held_bytes > share),
            client_excess: self.budgets.client.map_or(0, excess),
        });
    }

    /// True if the connections' memory plus `queued_bytes` of watch events may be near the shard's share of the limit
    /// on memory that unread responses keep alive ([`MemoryBudgets::pinned`]).
    #[inline]
    pub(super) fn is_near_pinned_budget(&self, queued_bytes: usize) -> bool {
        // `proposals` is a lower bound on that share.
        self.held_bytes + queued_bytes > self.budgets.proposals / 2
    }
}
