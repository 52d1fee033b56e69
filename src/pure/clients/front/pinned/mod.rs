//! Bounds the memory and disk space that slow clients keep alive.
//!
//! Owns: the scan of unread responses, and its schedule. Gives: the responses to abort.
//! Always true: nothing runs without an orphan, a snapshot download, or large buffers.
//! Not here: how much is buffered for one response (`connections`, `watch`).
//!
//! A response refers to records in the store's segments. When cleaning replaces such a segment, the response
//! keeps all of it alive as an *orphan*. Scans find these references (`scan`), and copy the records out of
//! orphans that are mostly unused. Responses are aborted only if the rest and their buffers exceed the
//! budget (`ledger`). A snapshot download also keeps the cleaner from running (`calls::snapshot_space`).
//! See decision 0031.

mod ledger;
mod scan;

use std::time::Duration;

use ledger::{PinBudget, PinLedger, PinnedResource};
use scan::PinScan;

use super::calls::snapshot_space::{FreeSpace, must_abort};
use super::calls::{Call, CallState};
use super::connections::registry::ConnectionTable;
use super::context::ShardContext;
use etchd_sequencer::node::View;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::time::Monotonic;
use etchd_stdx::work::{SliceStep, WorkBudget};

pub(super) use ledger::AbortTarget;

/// The scan's work units per turn, about 100 µs.
const SLICE_UNITS: u32 = 512;
/// The pause after a scan, per slice that it took. This limits scans to about a twentieth of a core.
const PAUSE_PER_SLICE: Duration = Duration::from_millis(2);
/// The minimum pause after a scan.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The additional pause while no segment is newly orphaned.
const IDLE_PAUSE: Duration = Duration::from_millis(200);
/// While that is so and every budget is far away, a scan can only find that clients have left an orphan sparse. It then
/// waits for this many times as long.
const SAFE_PAUSE_FACTOR: u32 = 100;

/// What the clients of one shard pin.
#[derive(Default)]
pub(super) struct PinTracker {
    scan: Option<PinScan>,
    /// The result of the last complete scan.
    ledger: PinLedger,
    /// No scan begins before this time.
    paused_until: Monotonic,
    /// No scan begins before this time while it could not abort anything.
    safe_until: Monotonic,
    /// The total number of orphans ever created when the last scan began. `None` if that scan left work to do.
    settled_at: Option<u64>,
    next_timeout: Option<Monotonic>,
    /// Records that the next scan can copy once they are in the page cache.
    pub(super) fetch: Option<Fetch>,
    #[cfg(any(test, feature = "testing"))]
    pub(super) is_disabled: bool,
    #[cfg(test)]
    pub(super) scans: u64,
}

impl PinTracker {
    /// True if [`PinTracker::turn`] has to be called.
    #[inline]
    pub(super) fn has_work(&self, context: &ShardContext, view: &View) -> bool {
        #[cfg(any(test, feature = "testing"))]
        if self.is_disabled {
            return false;
        }
        self.next_timeout.is_some() || needs_scans(context, view) || !context.calls.snapshot_pins.is_empty()
    }

    /// When to continue the scan or check the snapshot downloads again.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.next_timeout
    }

    /// Checks the snapshot downloads, and continues the scan if one is due. Returns the responses to abort.
    #[cold]
    pub(super) fn turn(
        &mut self,
        context: &mut ShardContext,
        connections: &mut ConnectionTable,
        view: &View,
    ) -> Vec<AbortTarget> {
        let mut victims = snapshots_to_abort(context, connections, view);
        let snapshots_due = (!context.calls.snapshot_pins.is_empty()).then_some(context.now + IDLE_PAUSE);
        if !needs_scans(context, view) {
            *self = PinTracker {
                next_timeout: snapshots_due,
                paused_until: self.paused_until,
                ..PinTracker::default()
            };
            return victims;
        }
        if self.is_settled(view) && context.now < self.safe_until && is_far_from_budgets(context, view) {
            self.next_timeout = Some(context.now + IDLE_PAUSE);
            return victims;
        }
        if self.next_scan_at(view) <= context.now {
            victims.extend(self.continue_scan(context, connections, view));
        }
        self.next_timeout = snapshots_due.into_iter().chain([self.next_scan_at(view).max(context.now)]).min();
        victims
    }

    /// When the scan continues, or the next one begins. The pause is longer while there is no new orphan or
    /// leftover work.
    fn next_scan_at(&self, view: &View) -> Monotonic {
        self.paused_until + if self.is_settled(view) { IDLE_PAUSE } else { Duration::ZERO }
    }

    /// True if the last scan left no work, and no segment was orphaned since.
    fn is_settled(&self, view: &View) -> bool {
        self.scan.is_none() && self.settled_at == Some(view.kv.orphans().created())
    }

    /// Runs a slice of the scan, starting one if necessary. When it completes, this schedules the next one, and
    /// returns the responses to abort to meet the budgets.
    fn continue_scan(
        &mut self,
        context: &mut ShardContext,
        connections: &mut ConnectionTable,
        view: &View,
    ) -> Vec<AbortTarget> {
        let orphans = view.kv.orphans();
        let budgets @ [memory, in_memory, _] = budgets_of(context, view);
        let mut scan = self.scan.take().unwrap_or_else(|| {
            self.settled_at = Some(orphans.created());
            PinScan::new(memory.copy_space().min(in_memory.copy_space()))
        });
        if scan.step(context, connections, &self.ledger, orphans, &mut WorkBudget::new(SLICE_UNITS))
            == SliceStep::More
        {
            self.scan = Some(scan);
            return Vec::new();
        }
        #[cfg(test)]
        {
            self.scans += 1;
        }
        self.fetch = scan.cold.take_fetch();
        let pause = PAUSE_MIN + PAUSE_PER_SLICE * scan.slices;
        // The next scan copies what the fetch brings.
        let safe_pause = if self.fetch.is_some() { pause } else { pause * SAFE_PAUSE_FACTOR };
        (self.paused_until, self.safe_until) = (context.now + pause, context.now + safe_pause);
        self.ledger = scan.ledger.carry_over_from(&self.ledger, context.now);
        if self.ledger.has_new_sparse() {
            self.settled_at = None;
        }
        budgets.into_iter().flat_map(|budget| self.ledger.take_victims(budget, context.now)).collect()
    }
}

fn budgets_of(context: &ShardContext, view: &View) -> [PinBudget; 3] {
    [PinnedResource::Memory, PinnedResource::OrphansInMemory, PinnedResource::OrphansInFiles]
        .map(|resource| PinBudget::of(view, resource, context.memory.budgets, context.config.shards))
}

/// True if all orphans and buffers of the member together take less than half of each budget.
fn is_far_from_budgets(context: &ShardContext, view: &View) -> bool {
    let buffers =
        context.memory.member_bytes() + context.watches.hub.counts().queued_bytes * context.config.shards;
    budgets_of(context, view).into_iter().all(|budget| budget.is_far_above(buffers as u64))
}

/// True if there are orphans, or if the shard's buffers approach its share of the budget.
#[inline]
fn needs_scans(context: &ShardContext, view: &View) -> bool {
    context.memory.is_near_pinned_budget(context.watches.hub.counts().queued_bytes)
        || !view.kv.orphans().is_empty()
}

/// The snapshot downloads to abort, because they hold back a compaction while the member is running out of space.
fn snapshots_to_abort(
    context: &mut ShardContext,
    connections: &mut ConnectionTable,
    view: &View,
) -> Vec<AbortTarget> {
    let space = FreeSpace::of(view);
    let behind = context.calls.snapshot_pins.downloads_holding_back(view.kv.compact_revision()).into_iter();
    let victims = behind.filter_map(|(connection, stream)| {
        let key = *connections.get_mut(connection)?.calls.get(&stream)?;
        let Call { state: CallState::Snapshot(read), .. } = context.calls.get_mut(key)? else { return None };
        let waited = read.waiting_since.map_or(Duration::ZERO, |since| context.now.since(since));
        read.most_space.update_peak(space);
        must_abort(read.most_space, space, waited).then_some(AbortTarget::Snapshot(connection, key))
    });
    victims.collect()
}
