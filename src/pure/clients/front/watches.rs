//! The watch hub, and the calls to which its streams belong.
//!
//! Each stream of the hub belongs to one call and is closed with it. `pure/clients/watch` decides which
//! watcher gets which event.

use hashbrown::HashMap;

use super::calls::CallTable;
use super::connections::registry::ConnectionTable;
use super::fan_out::{FanOut, FanOutLane};
use super::permitted::WatchPermissions;
use super::watch_pins::WatchPins;
use crate::watch::{HubConfig, ReadyStream, StreamKey, WatchHub};
use etchd_sequencer::node::{InstallPhase, View};
use etchd_stdx::limits;
use etchd_stdx::prng::Prng;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;
use etchd_stdx::work::WorkBudget;

/// The watches of a shard.
pub(super) struct ShardWatches {
    pub(super) hub: WatchHub,
    pub(super) permitted: WatchPermissions,
    pub(super) fan_out: FanOut,
    /// Present while watchers keep compacted revisions.
    pins: Option<WatchPins>,
    /// The call of each hub stream, by stream key.
    calls: HashMap<u64, SlabKey, foldhash::fast::FixedState>,
    /// Random numbers for the jitter of periodic progress notifications.
    prng: Prng,
}

impl ShardWatches {
    pub(super) fn new(hub: HubConfig, seed: u64) -> ShardWatches {
        ShardWatches {
            hub: WatchHub::new(hub),
            permitted: WatchPermissions::default(),
            fan_out: FanOut::default(),
            pins: None,
            calls: HashMap::with_hasher(foldhash::fast::FixedState::with_seed(seed)),
            prng: Prng::new(seed),
        }
    }

    /// Opens a stream. [`ShardWatches::assign_call`] then has to assign it to a call.
    pub(super) fn open(&mut self, now: Monotonic) -> StreamKey {
        self.hub.open_stream(now, &mut self.prng)
    }

    /// Assigns a stream to its call.
    pub(super) fn assign_call(&mut self, stream: StreamKey, call: SlabKey) {
        self.calls.insert(stream.to_u64(), call);
    }

    /// Closes a stream whose call has ended.
    pub(super) fn close(&mut self, stream: StreamKey) {
        self.calls.remove(&stream.to_u64());
        self.permitted.remove(stream);
        self.hub.close_stream(stream);
    }

    /// Runs a slice of permission checks and event delivery, and handles the timers that are due. Delivery and
    /// timers wait until the checks are done and the urgent messages are sent.
    pub(super) fn turn(&mut self, view: &View, now: Monotonic) {
        if view.install == InstallPhase::NoData {
            return;
        }
        let mut work = WorkBudget::new(limits::slice::WATCH_UNITS);
        self.permitted.check(&mut self.hub, view, now, &mut work);
        if self.permitted.is_checking() || self.fan_out.has_urgent() {
            return;
        }
        // The hub itself reports whether more is left.
        _ = self.hub.pump(&view.kv, &mut work);
        if self.hub.next_timeout().is_some_and(|at| at <= now) {
            self.hub.handle_timeout(now, &mut work);
        }
    }

    /// Releases the compacted history that lagging watchers keep alive, if their clients stall or space runs low.
    #[inline]
    pub(super) fn limit_pinned_history(
        &mut self,
        calls: &CallTable,
        connections: &mut ConnectionTable,
        view: &View,
        now: Monotonic,
    ) {
        if !self.hub.may_pin_compacted(&view.kv) {
            self.pins = None;
            return;
        }
        let mut unsent_bytes = |stream: StreamKey| {
            let origin = calls.get(*self.calls.get(&stream.to_u64())?)?.origin;
            Some(connections.get_mut(origin.connection)?.session.stream_unsent(origin.stream))
        };
        let pins = self.pins.get_or_insert_with(|| WatchPins::new(view, now));
        pins.check(&mut self.hub, view, now, |stream| unsent_bytes(stream).unwrap_or(0));
    }

    /// True while watchers keep compacted revisions.
    pub(super) fn has_pins(&self) -> bool {
        self.pins.is_some()
    }

    /// When the next turn is due if nothing else happens.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        let pins = self.pins.as_ref().map(|pins| pins.next_check);
        [self.hub.next_timeout(), self.permitted.next_timeout(), pins].into_iter().flatten().min()
    }

    /// Queues the connections whose watch streams have new messages for delivery.
    pub(super) fn queue_ready_connections(&mut self, calls: &CallTable, connections: &mut ConnectionTable) {
        while let Some(ReadyStream { stream, may_wait }) = self.hub.poll_ready() {
            if let Some(&key) = self.calls.get(&stream.to_u64())
                && let Some(call) = calls.get(key)
                && let Some(connection) = connections.get_mut(call.origin.connection)
            {
                self.fan_out.add(
                    connection,
                    key,
                    if may_wait { FanOutLane::Deferrable } else { FanOutLane::Urgent },
                );
            }
        }
    }

    /// True if the next turn has something to do for watchers.
    pub(super) fn has_work(&self, view: &View) -> bool {
        let reads = self.hub.has_work(&view.kv) || self.permitted.is_checking();
        reads && view.install != InstallPhase::NoData || !self.fan_out.is_empty()
    }
}
