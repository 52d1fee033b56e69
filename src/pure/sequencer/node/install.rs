//! The stages in which a leader's snapshot replaces the state of this member while it keeps running.
//!
//! ```text
//! Draining --> ReplacingWal --> Loading -----------------------> Loaded --> the node swaps the state
//!                                  \--> Releasing --> Loading --/           (if both states do not fit)
//! ```
//!
//! Always true: Raft gets all messages and ticks. Nothing is applied, cleaned or checkpointed, so every view
//! of the old state shows the same keys.
//! Not here: the files (`etcd::received`), and the swap itself (`SequencerNode::replace_state`).

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::core::SharedNodeState;
use super::effects::{NodeEffect, ReplacedState};
use super::reports::NodeReport;
use super::storage::StorageManager;
use super::view::InstallPhase;
use etchd_consensus::raft::HardState;
use etchd_consensus::wal::WalWriter;
use etchd_state::apply::Applier;
use etchd_state::checkpoint::RestoredState;
use etchd_stdx::time::Monotonic;

/// Neither the shards nor the background thread report when they release a state, so that is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long loading waits for unread responses to release the old state's segments.
const ORPHANS_WAIT_MAX: Duration = Duration::from_secs(3);

/// The progress of an install, and the states that installs have replaced.
#[derive(Default)]
pub(super) struct InstallProgress {
    stage: Option<InstallStage>,
    /// The number of stores that were replaced.
    generation: u32,
    has_no_data: bool,
    /// Replaced states that still have views. Freeing one now would leave that work to a shard.
    replaced: Vec<Applier>,
    /// Alive until the background thread has freed the last replaced state.
    freeing: Option<Weak<()>>,
}

enum InstallStage {
    /// Waits until no write, file job or partly applied entry uses the old files.
    Draining(HardState),
    ReplacingWal,
    Loading,
    /// Waits until the old state's memory is free. The deadline is set once only its orphaned segments remain.
    Releasing(Option<Monotonic>),
    /// Waits until Raft knows that the snapshot is durable.
    Loaded(Box<RestoredState>),
}

impl InstallProgress {
    /// Begins to install the snapshot that Raft has accepted with this hard state.
    pub(super) fn begin(&mut self, core: &mut SharedNodeState, hard_state: HardState) {
        assert!(self.stage.is_none(), "further snapshots are rejected during an install");
        self.stage = Some(InstallStage::Draining(hard_state));
        core.is_view_outdated = true;
    }

    /// How many times the store has been replaced, and the phase of the current install. Views show both.
    pub(super) fn generation_and_phase(&self) -> (u32, InstallPhase) {
        let install = match self.stage {
            None => InstallPhase::None,
            Some(_) if self.has_no_data => InstallPhase::NoData,
            Some(_) => InstallPhase::OldData,
        };
        (self.generation, install)
    }

    /// True while the install waits for the I/O on the old WAL and checkpoint to finish.
    pub(super) fn is_draining(&self) -> bool {
        matches!(self.stage, Some(InstallStage::Draining(_)))
    }

    /// When to check again whether a replaced state can be or has been freed; `None` if nothing waits for that.
    pub(super) fn next_timeout(&self, core: &SharedNodeState) -> Option<Monotonic> {
        let polls = self.is_freeing() || matches!(self.stage, Some(InstallStage::Releasing(_)));
        polls.then(|| core.now + POLL_INTERVAL)
    }

    /// True until every replaced state has been freed.
    fn is_freeing(&self) -> bool {
        !self.replaced.is_empty() || self.freeing.is_some()
    }

    /// Continues in the new WAL, and starts loading the snapshot.
    pub(super) fn wal_replaced(
        &mut self,
        core: &mut SharedNodeState,
        storage: &mut StorageManager,
        writer: WalWriter,
    ) {
        storage.wal_replaced(core, writer);
        self.load(core);
    }

    /// Asks the event loop to install and load the accepted snapshot.
    fn load(&mut self, core: &mut SharedNodeState) {
        self.stage = Some(InstallStage::Loading);
        core.effects.push_back(NodeEffect::InstallSnapshot { has_old_state: !self.has_no_data });
    }

    /// Handles the result of loading the snapshot. `None` means that it did not fit beside the old state, which is
    /// then dropped so that loading can be retried.
    pub(super) fn loaded(
        &mut self,
        core: &mut SharedNodeState,
        storage: &mut StorageManager,
        state: Option<Box<RestoredState>>,
    ) {
        if let Some(state) = state {
            self.stage = Some(InstallStage::Loaded(state));
            return;
        }
        assert!(!self.has_no_data, "nothing else is in the way");
        core.report(NodeReport::DroppingOldState);
        let mut replicated = core.applier.replicated();
        // Only the permission check of a keepalive needs the keys of leases.
        if !replicated.auth.is_enabled() {
            replicated.leases = replicated.leases.without_keys();
        }
        let old = core.applier.replace(core.applier.store().placeholder(), replicated);
        storage.memory.store_replaced(core);
        self.retire(core, old);
        self.has_no_data = true;
        self.stage = Some(InstallStage::Releasing(None));
    }

    /// Keeps a state that was replaced until its last view is gone, and starts the next store generation.
    pub(super) fn retire(&mut self, core: &mut SharedNodeState, old: Applier) {
        self.generation += 1;
        self.replaced.push(old);
        core.is_view_outdated = true;
    }

    /// Advances the install. Returns the new state once it has to replace the current one.
    #[inline]
    pub(super) fn turn(
        &mut self,
        core: &mut SharedNodeState,
        storage: &StorageManager,
    ) -> Option<Box<RestoredState>> {
        if self.is_freeing() {
            self.free_replaced(core);
        }
        let is_freeing = self.is_freeing();
        match self.stage.as_mut()? {
            InstallStage::Draining(hard_state) => {
                if core.file_jobs == 0 && storage.log.writing_since().is_none() && !core.applier.is_busy() {
                    core.effects.push_back(NodeEffect::AcceptSnapshot(*hard_state));
                    self.stage = Some(InstallStage::ReplacingWal);
                }
            }
            InstallStage::Releasing(until) if !is_freeing => {
                let orphans = core.applier.store().orphans();
                let are_few = storage.permanent_memory().is_none_or(|memory| {
                    orphans.bytes(false) + orphans.bytes(true) <= memory.orphan_budget_during_load()
                });
                if are_few || *until.get_or_insert(core.now + ORPHANS_WAIT_MAX) <= core.now {
                    self.load(core);
                }
            }
            InstallStage::Loaded(state) if state.applied.1 <= core.raft.persisted() => {
                let Some(InstallStage::Loaded(state)) = self.stage.take() else {
                    unreachable!("it was just matched")
                };
                self.has_no_data = false;
                return Some(state);
            }
            InstallStage::ReplacingWal
            | InstallStage::Loading
            | InstallStage::Releasing(_)
            | InstallStage::Loaded(_) => {}
        }
        None
    }

    /// Sends one replaced state that has no views left to the background thread to be freed, unless that thread is
    /// still freeing the previous one.
    #[cold]
    fn free_replaced(&mut self, core: &mut SharedNodeState) {
        self.freeing.take_if(|freeing| freeing.strong_count() == 0);
        if self.freeing.is_none()
            && let Some(unused) = self.replaced.iter_mut().position(|old| !old.store_mut().has_views())
        {
            let token = Arc::new(());
            self.freeing = Some(Arc::downgrade(&token));
            core.effects.push_back(NodeEffect::Free(Box::new(ReplacedState {
                state: self.replaced.swap_remove(unused),
                token,
            })));
        }
    }

    /// The number of replaced states that have not yet been passed to the background thread to be freed.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn replaced(&self) -> usize {
        self.replaced.len()
    }
}
