//! The memory policy of a running member.
//!
//! The kernel kills a process that exceeds its limit, and kills it again at each start if its keys are the reason.
//! So every large allocation is checked first. A request is admitted only if it fits beside all those admitted
//! earlier (`admission.rs`, and `appends.rs` on a follower), and an entry is applied only if it fits now
//! ([`MemoryPolicy::may_apply`]).
//!
//! Owns: the last measurement, the [`MemoryState`], and the entry that waits for memory.
//! Always true: a member that is never measured has unlimited memory.
//! Not here: the arithmetic (`memory/budget.rs`) and its constants (`memory/thresholds.rs`).

mod budget;
mod state;
mod thresholds;

use std::time::Duration;

use self::budget::{AccountedUsage, AdmissionMode, MemoryBudget, PreviousBudget, WriteKind};
pub(super) use self::state::{CleaningPolicy, WritePolicy};
use self::state::{MemoryState, StateRules};
use self::thresholds::{
    CHECKPOINT_TRIGGER_SHARE, CLEANER_BACKLOG_SHARE, NEW_VERSIONS_FACTOR, REMEASURE_AFTER, RESPONSE_MIN,
};
use super::checkpoints::CheckpointScheduler;
use super::log::WalDriver;
use crate::node::core::SharedNodeState;
use crate::node::memory_use::{MemoryUse, extra_bytes_for_restart};
use crate::node::reports::NodeReport;
use etchd_consensus::raft::Entry;
use etchd_state::api::requests::{LogOperation, PutView};
use etchd_state::apply::need::{self, EstimateContext, LEASE_BYTES};
use etchd_stdx::limits::memory::{LIMIT_BYTES_MIN, PLAIN_GROWTH_MAX};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Term;

/// The maximum time between measurements: normally, and while the process is too small to be short of memory.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_WHILE_SMALL: Duration = Duration::from_secs(10);

/// The budget of the last measurement, and what has been used of it.
#[derive(Clone, Copy)]
pub(super) struct RemainingBudget {
    pub budget: MemoryBudget,
    /// The store's `grown_bytes` at the measurement.
    grown_bytes_before: u64,
    /// Bytes of the entries and requests received since the measurement.
    received_bytes: u64,
}

impl RemainingBudget {
    /// Bytes that the store, entries and requests have taken since the measurement.
    fn spent(&self, core: &SharedNodeState) -> u64 {
        core.applier.store().grown_bytes() - self.grown_bytes_before + self.received_bytes
    }

    /// The bytes that entries may take at the stage `step`, as of the last measurement. Memory used since then is
    /// not subtracted.
    fn available_for_entry(&self, step: EntryStage) -> u64 {
        match step {
            EntryStage::Append(_) => self.budget.append_max,
            EntryStage::Apply => self.budget.apply_max,
            EntryStage::RevokeLease => self.budget.transient_max,
        }
    }

    /// The bytes still available to requests that are admitted now. `adds_data` is false for requests such as
    /// deletes, which may use more of the memory that is kept free. `is_local` is false for requests that another
    /// member has forwarded.
    pub(crate) fn available_for_writes(
        &self,
        core: &SharedNodeState,
        adds_data: bool,
        is_local: bool,
    ) -> u64 {
        let store = core.applier.store();
        let is_store_compacted = store.known_keys() == store.live_keys();
        self.budget.write_max(self.spent(core), WriteKind { adds_data, is_local, is_store_compacted })
    }

    /// The bytes that a follower's unapplied entries may need in total, including the one that it is about to
    /// append.
    pub(crate) fn available_for_appends(&self, core: &SharedNodeState) -> u64 {
        self.budget.append_max.saturating_sub(self.spent(core))
    }

    /// A cheap upper bound on the memory that simple requests (see `need::is_plain`) of size `bytes` need. `None`
    /// if memory is tight or the bound does not fit beside the `reserved` bytes; the requests must then be decoded
    /// for an exact figure.
    #[inline]
    pub(crate) fn estimate(&self, bytes: u64, reserved: u64) -> Option<u64> {
        let AdmissionMode::Estimated { reserved_max } = self.budget.admission else { return None };
        Some(bytes * PLAIN_GROWTH_MAX).filter(|most| reserved + most < reserved_max)
    }

    /// True if every request has to be decoded before it is admitted.
    pub(crate) fn needs_exact_admission(&self) -> bool {
        self.budget.admission == AdmissionMode::Exact
    }
}

/// The stage at which an entry needs memory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryStage {
    /// The leader of this term has sent it, and it is not in the log yet.
    Append(Term),
    Apply,
    /// The memory was reserved in advance, so taking it does not endanger the next startup.
    RevokeLease,
}

/// The memory of users and roles at one auth revision. It is cached because counting takes linear time.
#[derive(Clone, Copy)]
struct AuthSize {
    revision: u64,
    bytes: u64,
}

/// Whether an entry may be applied now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MayApply {
    Yes,
    /// Its changes fit, but the key-value lists in its response do not.
    WithoutResponse,
    /// Not before the next measurement.
    No,
}

/// An entry that waits for memory.
#[derive(Clone, Copy)]
struct BlockedEntry {
    bytes: u64,
    step: EntryStage,
    since: Monotonic,
}

impl BlockedEntry {
    /// True if the entry may no longer exist, because another leader has been elected.
    fn is_obsolete(&self, core: &SharedNodeState) -> bool {
        matches!(self.step, EntryStage::Append(term) if term != core.raft.term())
    }
}

/// Values at the last measurement. A change in them triggers the next one.
#[derive(Clone, Copy, Default)]
struct MeasurementTriggers {
    at: Monotonic,
    written: u64,
    /// Tracks the cleaner's allocations: each segment that it copies gets a new file number.
    next_file: u64,
    is_ready: bool,
}

/// The state of a member's memory policy.
#[derive(Default)]
pub(crate) struct MemoryPolicy {
    state: MemoryState,
    space: Option<RemainingBudget>,
    auth_size: Option<AuthSize>,
    blocked: Option<BlockedEntry>,
    marks: MeasurementTriggers,
    /// True while the cleaner waits for a checkpoint of the segments that it has rewritten.
    is_cleaner_ahead: bool,
    /// True if some other event requires a new measurement.
    pub(super) is_outdated: bool,
    /// The size of the last snapshot that Raft has accepted.
    snapshot_bytes: u64,
    /// True if the store has been replaced since the last measurement.
    is_store_replaced: bool,
}

/// The state of the other storage components at a measurement.
pub(super) struct StorageConditions<'a> {
    pub log: &'a WalDriver,
    pub checkpoints: &'a mut CheckpointScheduler,
    pub is_cleaning: bool,
    /// The size of the requests that wait for memory.
    pub waiting_bytes: u64,
    /// A counter that grows by at least the memory that writes consume.
    pub written: u64,
}

impl MemoryPolicy {
    /// How writes and the cleaner are treated in the current memory state.
    pub(super) fn rules(&self) -> StateRules {
        self.state.rules()
    }

    /// True if the removal of compacted history must wait, because it copies records into memory that only a
    /// checkpoint can free.
    pub(super) fn pauses_cleaner(&self) -> bool {
        self.is_cleaner_ahead || self.rules().cleaning == CleaningPolicy::Paused
    }

    /// The budget left from the last measurement, if there was one.
    pub(super) fn budget(&self) -> Option<&RemainingBudget> {
        self.space.as_ref()
    }

    /// The latest memory usage while puts are rejected, otherwise `None`.
    pub(super) fn shortage(&self) -> Option<MemoryUse> {
        let space = self.space.as_ref()?;
        if self.rules().put == WritePolicy::Rejected { Some(space.budget.permanent) } else { None }
    }

    /// True if this member has stopped applying entries, because the next one does not fit and no memory can be
    /// freed.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.state == MemoryState::Exhausted
    }

    /// True while the next entry waits for memory.
    pub(crate) fn is_blocking(&self) -> bool {
        self.blocked.is_some()
    }

    /// Forgets the last measurement, so that the next one may count any amount of unaccounted memory as permanent.
    #[cfg(test)]
    pub(crate) fn forget_measurement(&mut self) {
        self.space = None;
    }

    /// Prepares for installing a leader's snapshot of this size: forgets the entry that waits for memory, which the
    /// snapshot supersedes, and makes a measurement due.
    pub(super) fn begin_install(&mut self, snapshot_bytes: u64) {
        (self.blocked, self.snapshot_bytes, self.is_outdated) = (None, snapshot_bytes, true);
    }

    /// The size of the last snapshot that Raft has accepted.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes
    }

    /// Rebases the budget on the new store until the next measurement, which is due at once.
    pub(crate) fn store_replaced(&mut self, core: &SharedNodeState) {
        self.space.iter_mut().for_each(|space| space.grown_bytes_before = core.applier.store().grown_bytes());
        (self.auth_size, self.is_store_replaced, self.is_outdated) = (None, true, true);
    }

    /// True if memory should be measured now. `written` is a counter that grows by at least the memory that writes
    /// consume.
    pub(super) fn is_due(&self, core: &SharedNodeState, written: u64, now: Monotonic) -> bool {
        self.space.as_ref().is_none_or(|space| {
            written.abs_diff(self.marks.written).max(space.received_bytes)
                > space.budget.fraction_of_margin(REMEASURE_AFTER)
                || self.marks.next_file != core.applier.store().next_file()
                || self.marks.is_ready != core.is_ready()
                || self.blocked.is_some_and(|blocked| blocked.is_obsolete(core))
                || self.next_timeout().is_some_and(|at| at <= now)
        })
    }

    /// When to measure next if nothing is written. Limits can change, and so can the usage of other processes.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        let space = self.space.as_ref()?;
        let is_small = space.budget.permanent.used < LIMIT_BYTES_MIN && !space.needs_exact_admission();
        let interval = if is_small { INTERVAL_WHILE_SMALL } else { INTERVAL };
        Some(if self.is_outdated { self.marks.at } else { self.marks.at + interval })
    }

    /// Adds up the memory that the member can account for, by consumer. The budget is computed from it.
    fn usage(
        &mut self,
        core: &SharedNodeState,
        memory: MemoryUse,
        conditions: &StorageConditions<'_>,
    ) -> AccountedUsage {
        let (store, leases, auth) = (core.applier.store(), core.applier.leases(), core.applier.auth());
        let revision = auth.revision();
        self.auth_size.take_if(|size| size.revision != revision);
        let auth = self.auth_size.get_or_insert_with(|| AuthSize { revision, bytes: need::auth_bytes(auth) });
        let can_replay_wait =
            !core.is_ready() && memory.budget.is_some() && !conditions.checkpoints.lacks_space();
        AccountedUsage {
            keys: store.key_bytes(),
            leases_and_auth: leases.len() as u64 * LEASE_BYTES + auth.bytes,
            records: store.bytes().total,
            records_in_memory: store.record_bytes_in_memory(),
            queued: conditions.waiting_bytes + core.log_bytes(),
            startup_extra: extra_bytes_for_restart(store),
            lease_expiry: leases.reserved_bytes(),
            cleaner_copy: store.copy_bytes(),
            blocked_entry: self.blocked.map_or(0, |blocked| blocked.bytes),
            replay_backlog: if can_replay_wait { conditions.checkpoints.undurable_bytes(core) } else { 0 },
            is_starting: !core.is_ready(),
            is_single_member: core.raft.is_alone(),
            previous: self.space.as_ref().filter(|_| !self.is_store_replaced).map(
                |RemainingBudget { budget, .. }| PreviousBudget {
                    data: budget.data,
                    overhead: budget.overhead,
                    age: core.now.since(self.marks.at),
                },
            ),
        }
    }

    /// Handles a new measurement: recomputes the budget and the state, unblocks an entry that now fits, requests a
    /// checkpoint or pauses the cleaner if too much is not durable, and updates the limits of Raft and the store.
    /// Returns true if a segment should be evicted to its file.
    pub(super) fn measured(
        &mut self,
        core: &mut SharedNodeState,
        memory: MemoryUse,
        conditions: StorageConditions<'_>,
    ) -> bool {
        let usage = self.usage(core, memory, &conditions);
        let (budget, store) = (MemoryBudget::new(memory, usage), core.applier.store());
        let mut space =
            RemainingBudget { budget, grown_bytes_before: store.grown_bytes(), received_bytes: 0 };
        self.blocked.take_if(|blocked| {
            blocked.is_obsolete(core) || blocked.bytes <= space.available_for_entry(blocked.step)
        });
        let StorageConditions { log, checkpoints, is_cleaning, written, .. } = conditions;
        self.marks = MeasurementTriggers {
            at: core.now,
            written,
            next_file: store.next_file(),
            is_ready: core.is_ready(),
        };
        (self.is_outdated, self.is_store_replaced) = (false, false);

        let (in_memory, backlog_max) = (usage.records_in_memory, budget.backlog_max);
        let trigger = CHECKPOINT_TRIGGER_SHARE.of(backlog_max);
        let may_move = memory.budget.is_some() && in_memory > 0;
        let has_too_many = may_move && (in_memory > budget.records_max || self.is_blocking());
        let undurable = if has_too_many { checkpoints.undurable_bytes(core) } else { 0 };
        let is_crowded = undurable > backlog_max;
        // Each file of a checkpoint reduces the unwritten bytes, so writes wait for only one segment at a time. A
        // whole checkpoint can take longer than their timeout.
        let is_ahead = may_move && in_memory > trigger && checkpoints.unwritten_bytes(core) > trigger;
        let (since_durable, since_begun) = checkpoints.replay_memory_bytes(core, log);
        let lags = is_crowded || is_ahead || since_durable > backlog_max || self.is_blocking() && may_move;
        if is_crowded || is_ahead || since_begun > trigger || self.is_blocking() && undurable > 0 {
            checkpoints.want();
        }
        // Once records are evicted, puts may depend on the next checkpoint, so it has to be short.
        let evicts = has_too_many || in_memory < usage.records;
        let checkpoint_max = if evicts { core.config.checkpoint_log_bytes } else { u64::MAX };
        // On a full disk, only further cleaning can free space for a checkpoint.
        self.is_cleaner_ahead = is_cleaning
            && may_move
            && !checkpoints.lacks_space()
            && checkpoints.rewritten_bytes(core) > CLEANER_BACKLOG_SHARE.of(backlog_max).min(checkpoint_max);
        if self.is_cleaner_ahead && !checkpoints.is_writing() {
            checkpoints.want();
        }

        // Startup needs more memory for a moment, which is not a shortage for a single member.
        let is_short =
            budget.is_short(self.shortage().is_some()) && !(usage.is_starting && usage.is_single_member);
        let has_waited = self.blocked.is_some_and(|blocked| blocked.since + INTERVAL <= core.now);
        let state = match (is_short, lags) {
            (_, false) if has_waited && !is_cleaning => MemoryState::Exhausted,
            (true, true) => MemoryState::Jammed,
            (true, false) => MemoryState::Short,
            (false, _) if is_crowded => MemoryState::Crowded,
            (false, _) if lags || self.is_blocking() => MemoryState::Holding,
            (false, _) => MemoryState::Normal,
        };
        if state != MemoryState::Normal {
            space.budget.admission = AdmissionMode::Exact;
        }
        self.enter_state(core, state, space);
        self.set_limits(core, &budget);
        core.counters.memory_budget = memory.budget;
        core.counters.bytes_in_files = usage.records - in_memory;
        has_too_many
    }

    /// Passes the store and Raft their shares of the budget.
    fn set_limits(&self, core: &mut SharedNodeState, budget: &MemoryBudget) {
        let log_max = if core.bugs().keeps_any_log { u64::MAX } else { budget.log_max(self.is_exhausted()) };
        let log_max = match core.is_installing() {
            true => log_max.min(budget.log_max_beside_snapshot(self.snapshot_bytes)),
            false => log_max,
        };
        core.applier.store_mut().set_copy_bytes_max(budget.transient_max);
        core.raft.set_log_budget(usize::try_from(log_max).unwrap_or(usize::MAX));
        core.raft.set_catch_up_budget(usize::try_from(budget.catch_up_max(log_max)).unwrap_or(usize::MAX));
    }

    /// Switches to the memory state `state` and the budget `space`. Logs any change that affects clients.
    fn enter_state(&mut self, core: &mut SharedNodeState, state: MemoryState, space: RemainingBudget) {
        let before = std::mem::replace(&mut self.state, state);
        let was_short = before.rules().put == WritePolicy::Rejected;
        self.space = Some(space);
        let newly_blocked = if self.is_exhausted() && before != state { self.blocked } else { None };
        match (newly_blocked, was_short, self.shortage()) {
            (Some(BlockedEntry { bytes, step, .. }), ..) => {
                core.report(NodeReport::EntryWaits { needed: bytes, left: space.available_for_entry(step) });
            }
            (None, false, Some(memory)) => core.report(NodeReport::MemoryFull(memory)),
            (None, true, None) => core.report(NodeReport::MemoryAvailable),
            (None, ..) => {}
        }
        core.is_view_outdated |= was_short != self.shortage().is_some()
            || self.is_exhausted() != (before == MemoryState::Exhausted);
    }

    /// True if `bytes` of received entries or requests fit in memory, in which case they are charged to the budget.
    /// They may use half of the memory that applying entries must leave free.
    #[inline]
    pub(super) fn may_receive(&mut self, core: &SharedNodeState, bytes: u64) -> bool {
        let Some(space) = &mut self.space else { return true };
        let fits = bytes == 0 || space.spent(core) + bytes <= space.budget.receive_max;
        space.received_bytes += if fits { bytes } else { 0 };
        fits
    }

    /// Blocks appends, because the leader's next entry needs `bytes` and does not fit although the whole log is
    /// applied.
    pub(super) fn block_append(&mut self, core: &SharedNodeState, bytes: u64) {
        self.blocked =
            Some(BlockedEntry { bytes, step: EntryStage::Append(core.raft.term()), since: core.now });
        self.is_outdated = true;
    }

    /// True from [`MemoryPolicy::block_append`] until a measurement shows that the entry fits.
    pub(super) fn is_append_blocked(&self) -> bool {
        matches!(self.blocked, Some(BlockedEntry { step: EntryStage::Append(_), .. }))
    }

    /// True if there is memory to apply a put whose log entry has size `bytes`. Otherwise the put is blocked until
    /// a measurement shows that it fits. Growth of the key's version list is not counted, because the memory that
    /// is kept free covers it.
    #[inline]
    pub(crate) fn may_put(&mut self, core: &SharedNodeState, put: &PutView<'_>, bytes: usize) -> bool {
        let bytes = if put.ignore_value { core.applier.memory_for_put(put, 0).data } else { bytes as u64 };
        self.fits(core, bytes, EntryStage::Apply)
    }

    /// Decides whether there is memory to apply an entry other than a plain put. `has_response` returns whether a
    /// client of this member waits for the entry. An entry that does not fit is blocked, and a large response is
    /// charged to the budget.
    pub(crate) fn may_apply(
        &mut self,
        core: &SharedNodeState,
        entry: &Entry,
        operation: &LogOperation,
        has_response: impl FnOnce() -> bool,
    ) -> MayApply {
        let Some(budget) = &self.space else { return MayApply::Yes };
        let left = budget.available_for_entry(EntryStage::Apply).saturating_sub(budget.spent(core));
        let most = entry.payload.len() as u64 * PLAIN_GROWTH_MAX
            + NEW_VERSIONS_FACTOR * core.applier.store().key_bytes();
        let (need, step) = match operation {
            LogOperation::LeaseRevoke(revoke) => {
                let data = core.applier.leases().get(revoke.id).map_or(0, |lease| lease.tombstones_bytes);
                (need::MemoryEstimate { data, ..need::MemoryEstimate::default() }, EntryStage::RevokeLease)
            }
            LogOperation::Txn(txn) if most <= left && need::is_plain(txn) => return MayApply::Yes,
            LogOperation::DeleteRange(_) if most <= left => return MayApply::Yes,
            _ => (core.applier.need(operation, EstimateContext { ahead: 0, space: left }), EntryStage::Apply),
        };
        let small = budget.budget.fraction_of_margin(RESPONSE_MIN);
        let for_response = budget.budget.response_max.saturating_sub(budget.spent(core));
        if need.data > 0 && !self.fits(core, need.data, step) {
            return MayApply::No;
        }
        if need.response <= small || !has_response() || core.bugs().applies_anything {
            return MayApply::Yes;
        }
        if let Some(RemainingBudget { budget, .. }) = &mut self.space {
            budget.response_max = budget.response_max.saturating_sub(need.response);
        }
        self.is_outdated = true;
        if need.response <= for_response { MayApply::Yes } else { MayApply::WithoutResponse }
    }

    /// True if an entry may allocate `bytes`. Otherwise it is blocked until the next measurement.
    #[inline]
    fn fits(&mut self, core: &SharedNodeState, bytes: u64, step: EntryStage) -> bool {
        let fits = self
            .space
            .as_ref()
            .is_none_or(|space| space.spent(core) + bytes <= space.available_for_entry(step));
        if !fits && !core.bugs().applies_anything {
            self.blocked = Some(BlockedEntry { bytes, step, since: core.now });
            self.is_outdated = true;
        }
        !self.is_blocking()
    }
}
