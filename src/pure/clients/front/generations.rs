//! Moves a shard's clients to another store when a snapshot from the leader replaces the member's state.
//!
//! Owns: the last view of the previous store, while long reads finish on it.
//! Always true: no walk or cursor of one store is used with another, and nothing reads the placeholder that a
//! member without data publishes.
//! Not here: what the watchers get (`watch::WatchHub::store_replaced`).

use std::sync::Arc;
use std::time::Duration;

use super::calls::{Call, CallState, CallTable};
use super::locks::{contender, observer};
use etchd_sequencer::node::{InstallPhase, View};
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// How long reads may keep the previous store in memory.
const GRACE: Duration = Duration::from_secs(5);
/// How often the shard checks whether those reads have ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The store that the shard's calls refer to, and the one before it.
#[derive(Default)]
pub(super) struct StoreGenerations {
    seen: (u32, InstallPhase),
    /// A view of the current store, taken once it has stopped changing.
    frozen: Option<Arc<View>>,
    previous: Option<PreviousStore>,
}

struct PreviousStore {
    view: Arc<View>,
    check_at: Monotonic,
    until: Monotonic,
}

impl StoreGenerations {
    /// True if `view` has another store or snapshot install phase than the last one seen. [`StoreGenerations::follow`]
    /// must then be called before the view is used.
    #[inline]
    pub(super) fn is_behind(&self, view: &View) -> bool {
        self.seen != (view.generation, view.install)
    }

    /// True while the member has dropped its data to load a snapshot.
    pub(super) fn has_no_data(&self) -> bool {
        self.seen.1 == InstallPhase::NoData
    }

    /// The last view of the previous store, if this read began there and must finish there. `None` means the
    /// current view.
    #[inline]
    pub(super) fn previous_view_for(&self, call: &Call) -> Option<Arc<View>> {
        self.previous
            .as_ref()
            .filter(|_| reads_previous_store(call))
            .map(|previous| Arc::clone(&previous.view))
    }

    /// When to check again whether the previous store can be dropped.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.previous.as_ref().map(|previous| previous.check_at)
    }

    /// Drops the previous store once no read needs it or the grace period is over, and returns the reads that were
    /// still using it, which must end. `None` if nothing was dropped.
    #[inline]
    pub(super) fn turn(&mut self, calls: &CallTable, now: Monotonic) -> Option<Vec<SlabKey>> {
        let previous = self.previous.as_mut().filter(|previous| previous.check_at <= now)?;
        previous.check_at = now + CHECK_INTERVAL;
        let reads = calls_reading_previous_store(calls);
        self.previous.take_if(|previous| reads.is_empty() || previous.until <= now).map(|_| reads)
    }

    /// Records the view's generation and install phase. If a snapshot has replaced the store, detaches all calls
    /// from the old one, and returns the reads that must end. `None` if the store is the same.
    #[cold]
    pub(super) fn follow(
        &mut self,
        calls: &mut CallTable,
        view: &View,
        now: Monotonic,
    ) -> Option<Vec<SlabKey>> {
        let (generation, _) = std::mem::replace(&mut self.seen, (view.generation, view.install));
        let frozen = (view.install == InstallPhase::OldData).then(|| Arc::new(view.clone()));
        let frozen = std::mem::replace(&mut self.frozen, frozen);
        if generation == view.generation {
            return None;
        }
        let older = calls_reading_previous_store(calls);
        let keys: Vec<SlabKey> = calls.iter().map(|(key, _)| key).collect();
        for key in keys {
            if detach_from_previous_store(calls.get_mut(key).expect("it was just listed"), view) {
                calls.queue_for_slice(key);
            }
        }
        // A member without data needs the previous store's memory immediately.
        let frozen = frozen.filter(|_| view.install != InstallPhase::NoData);
        self.previous = frozen.map(|view| PreviousStore { view, check_at: now, until: now + GRACE });
        Some(if self.previous.is_some() { older } else { calls_reading_previous_store(calls) })
    }
}

/// Marks a call as begun in the previous store. Returns true if it is a lock or election call whose key search was
/// reset and must be queued again. A Lock or Campaign call also records whether the new store lacks its key.
fn detach_from_previous_store(call: &mut Call, view: &View) -> bool {
    call.began_in_previous_store = true;
    match &mut call.state {
        CallState::Contender(contender) => {
            contender.is_lost_in_gap = contender.created > 0 && !contender.has_key(&view.kv);
            let contender::ContenderStage::Searching(walk) = &mut contender.stage else { return false };
            *walk = None;
        }
        CallState::Observer(observer) => {
            let observer::ObserverStage::Searching(walk) = &mut observer.stage else { return false };
            *walk = None;
        }
        _ => return false,
    }
    true
}

fn reads_previous_store(call: &Call) -> bool {
    call.began_in_previous_store
        && matches!(
            call.state,
            CallState::Range { .. }
                | CallState::Txn { .. }
                | CallState::Hash { .. }
                | CallState::Size(_)
                | CallState::RangeStream(_)
                | CallState::Snapshot(_)
        )
}

fn calls_reading_previous_store(calls: &CallTable) -> Vec<SlabKey> {
    calls.iter().filter(|(_, call)| reads_previous_store(call)).map(|(key, _)| key).collect()
}
