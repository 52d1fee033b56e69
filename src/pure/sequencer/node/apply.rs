//! Applies committed entries, a slice at a time.
//!
//! Always true: entries are applied in order, and nothing is published while an entry is half applied.

use std::time::Duration;

use super::core::SharedNodeState;
use super::messages::RequestRejection;
use super::reports::NodeReport;
use super::requests::RequestWaiter;
use super::storage::{MayApply, MemoryPolicy};
use etchd_consensus::raft::{Entry, EntryKind};
use etchd_state::api::log_payload;
use etchd_state::api::requests::{InternalRequest, LogOperation, RequestOp};
use etchd_state::apply::ApplyOutcome;
use etchd_state::apply::entries::{self, EntryContent};
use etchd_state::auth::{Caller, ROOT};
use etchd_stdx::fetch::FetchWait;
use etchd_stdx::prefetch;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LogIndex, Term};
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::LOOK_AHEAD;

/// The payload of the entry this far ahead is prefetched, up to `PREFETCH_BYTES_MAX` bytes.
const PREFETCH_DISTANCE: usize = 4;
const PREFETCH_BYTES_MAX: usize = 512;

/// The result of a step, which tells the node what to do next.
pub(super) enum ApplyStep {
    /// An entry has taken effect. `id` is that of its request, if it has one.
    Applied { index: LogIndex, id: Option<u64>, outcome: ApplyOutcome },
    /// A leader's first entry, which is empty, was applied. Its term begins here.
    TermBegins { index: LogIndex, term: Term },
    /// An entry changes the members.
    ChangeMembers(Entry),
    /// Publish a view first: the next entry may take several slices, and nothing is published until it has
    /// finished.
    Publish,
}

/// The progress of applying entries.
pub(super) struct ApplyProgress {
    /// The keys of all entries up to this one were prefetched.
    prefetched: LogIndex,
    /// The last entry that had to wait for its values to be fetched.
    fetched: LogIndex,
    /// No entry is applied while records are fetched for one.
    pub(super) wait: FetchWait,
    /// No entry is applied while a test simulates a slow member.
    #[cfg(any(test, feature = "testing"))]
    pub(super) is_held: bool,
    /// A request that begins as soon as the state is published.
    next: Option<(LogIndex, InternalRequest)>,
    /// The entry that is half applied.
    running: Option<RunningEntry>,
    /// The work units that the latest entry has used so far.
    units: u32,
}

/// An entry that has begun to be applied.
#[derive(Clone, Copy, Debug)]
struct RunningEntry {
    index: LogIndex,
    id: Option<u64>,
    /// The operation's name.
    operation: &'static str,
    since: Monotonic,
}

impl ApplyProgress {
    /// Starts with all entries up to index `applied` already applied.
    pub(super) fn new(applied: LogIndex) -> ApplyProgress {
        ApplyProgress {
            prefetched: applied,
            fetched: applied,
            wait: FetchWait::default(),
            #[cfg(any(test, feature = "testing"))]
            is_held: false,
            next: None,
            running: None,
            units: 0,
        }
    }

    /// True while an entry is half applied.
    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// True if an entry is half applied or committed, and applying is not paused.
    pub(super) fn has_work(&self, core: &SharedNodeState) -> bool {
        (self.is_running() || !core.committed.is_empty()) && self.is_unpaused()
    }

    /// False while records are being read from disk for the next entry, or a test has suspended applying.
    pub(super) fn is_unpaused(&self) -> bool {
        #[cfg(any(test, feature = "testing"))]
        if self.is_held {
            return false;
        }
        self.wait.is_over()
    }

    /// The work units that the last applied entry used.
    pub(super) fn units(&self) -> u32 {
        self.units
    }

    /// Applies committed entries until there is a step for the node to handle. Returns `None` if the work budget is
    /// spent, no entry is left, or the next entry has to wait for memory or for a disk read.
    pub(super) fn next(
        &mut self,
        core: &mut SharedNodeState,
        memory: &mut MemoryPolicy,
        work: &mut WorkBudget,
    ) -> Option<ApplyStep> {
        let before = work.used();
        let next = self.resume(core, memory, work);
        self.units = self.units.saturating_add(work.used() - before);
        next
    }

    /// Does the work of [`ApplyProgress::next`]: begins a deferred operation, continues a half-applied one, or
    /// takes the next committed entry.
    #[inline]
    fn resume(
        &mut self,
        core: &mut SharedNodeState,
        memory: &mut MemoryPolicy,
        work: &mut WorkBudget,
    ) -> Option<ApplyStep> {
        if let Some((index, request)) = self.next.take()
            && let Some(applied) = self.begin(core, index, request)
        {
            return Some(applied);
        }
        if work.is_spent() {
            return None;
        }
        if let Some(running) = self.running {
            return self.step(core, running, work);
        }
        let index = core.committed.front()?.index;
        assert_eq!(index, core.applied.next(), "entries are applied in order");
        if index > self.prefetched {
            self.prefetch(core);
        }
        // A large batch drops out of the CPU cache while it is being written to disk.
        if let Some(Entry { payload, .. }) = core.committed.get(PREFETCH_DISTANCE) {
            prefetch::lines(payload.as_ptr(), payload.len().min(PREFETCH_BYTES_MAX));
        }
        let entry = core.committed.front().expect("it was just seen");
        self.units = 0;
        work.charge(3);
        // Fast path: a plain put is applied straight from the payload, without an owned request.
        let put = match entry.kind {
            EntryKind::Normal => log_payload::decode_put(&entry.payload),
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => None,
        };
        if let Some((header, put)) = put {
            if !memory.may_put(core, &put, entry.payload.len()) {
                return None;
            }
            if put.ignore_value && index > self.fetched {
                core.applier.require_value(put.key, work);
                if work.must_fetch() {
                    self.fetched = index;
                    return None;
                }
            }
            core.applied_term = entry.term;
            let outcome = core.applier.put(Caller::from(&header), &put);
            let id = Some(header.id);
            core.counters.puts += 1;
            core.counters.apply_times.add_put(&outcome);
            core.committed.pop_front();
            return Some(ApplyStep::Applied { index, id, outcome });
        }
        let request =
            (entry.kind == EntryKind::Normal).then(|| log_payload::decode(&entry.payload).ok()).flatten();
        if let Some(request) = request.as_ref()
            && index > self.fetched
        {
            core.applier.require_values(&request.operation, work);
            if work.must_fetch() {
                self.fetched = index;
                return None;
            }
        }
        if let Some(InternalRequest { id, operation, .. }) = &request {
            match memory.may_apply(core, entry, operation, || core.requests.waiter(*id).is_some()) {
                MayApply::Yes => {}
                MayApply::No => return None,
                // The client gets the same error as after a timeout: the request may have taken effect.
                MayApply::WithoutResponse => match core.requests.take_waiter(*id) {
                    Some(RequestWaiter::Client(ticket)) => core.reject(ticket, RequestRejection::TimedOut),
                    _ => unreachable!("only clients ask for lists"),
                },
            }
        }
        let entry = core.committed.pop_front().expect("it was just seen");
        core.applied_term = entry.term;
        Some(self.apply_non_put(core, entry, request, work))
    }

    /// Continues the half-applied entry. Returns `Applied` once it has ended, and `None` if it needs more work
    /// budget.
    fn step(
        &mut self,
        core: &mut SharedNodeState,
        running: RunningEntry,
        work: &mut WorkBudget,
    ) -> Option<ApplyStep> {
        let RunningEntry { index, id, operation, since } = running;
        let SliceStep::Done(outcome) = core.applier.step(work) else { return None };
        self.running = None;
        let took = core.now.since(since);
        // An entry that fits into one slice never counts as slow.
        if took > core.config.settings.slow_apply {
            core.counters.slow_applies += 1;
            core.report(NodeReport::SlowApply { operation, took });
        }
        core.counters.apply_times.add(operation, &outcome, took);
        Some(ApplyStep::Applied { index, id, outcome })
    }

    /// Prefetches the keys of the next plain puts in one batch.
    fn prefetch(&mut self, core: &mut SharedNodeState) {
        let next = core.committed.iter().take(LOOK_AHEAD);
        self.prefetched = LogIndex(core.applied.0 + next.len() as u64);
        core.applier.prefetch(next.filter_map(|entry| log_payload::peek_put_key(&entry.payload)));
    }

    /// Applies an entry that is not a plain put, if it is short. A potentially long one is deferred until a view
    /// is published, and a membership change is left to the node. `request` is `None` unless the payload is a
    /// request in the current format.
    fn apply_non_put(
        &mut self,
        core: &mut SharedNodeState,
        entry: Entry,
        request: Option<InternalRequest>,
        work: &mut WorkBudget,
    ) -> ApplyStep {
        let (index, term) = (entry.index, entry.term);
        if entry.kind != EntryKind::Normal {
            return ApplyStep::ChangeMembers(entry);
        }
        if entry.payload.is_empty() {
            return ApplyStep::TermBegins { index, term };
        }
        let Some(request) = request else {
            return ApplyStep::Applied { index, id: None, outcome: apply_legacy(core, &entry, work) };
        };
        let request = inject_lost_reads_bug(core, request);
        if let LogOperation::DeleteRange(_) = &request.operation {
            core.counters.deletes += 1;
        }
        if !request.operation.is_bounded() {
            self.next = Some((index, request));
            return ApplyStep::Publish;
        }
        let (id, operation) = (Some(request.id), request.operation.name());
        let caller = Caller { name: &request.username, revision: request.auth_revision };
        let outcome = apply_at_once(core, caller, request.operation, work);
        core.counters.apply_times.add(operation, &outcome, Duration::ZERO);
        ApplyStep::Applied { index, id, outcome }
    }

    /// Begins an operation that may exceed one work budget. Returns `Applied` if it has finished at once, and
    /// `None` if `step` has to continue it.
    fn begin(
        &mut self,
        core: &mut SharedNodeState,
        index: LogIndex,
        request: InternalRequest,
    ) -> Option<ApplyStep> {
        let (id, operation) = (Some(request.id), request.operation.name());
        let caller = Caller { name: &request.username, revision: request.auth_revision };
        let Some(outcome) = core.applier.begin(caller, request.operation) else {
            // As in etcd, only the member that received the request builds the response.
            if core.requests.waiter(request.id).is_none() {
                core.applier.forgo_response();
            }
            self.running = Some(RunningEntry { index, id, operation, since: core.now });
            return None;
        };
        core.counters.apply_times.add(operation, &outcome, Duration::ZERO);
        Some(ApplyStep::Applied { index, id, outcome })
    }
}

/// Applies an entry in one of the formats in which etcd published a member's attributes before 3.6. Other v2
/// requests are dropped. Panics if the entry cannot be decoded.
fn apply_legacy(core: &mut SharedNodeState, entry: &Entry, work: &mut WorkBudget) -> ApplyOutcome {
    match entries::decode(entry) {
        Ok(EntryContent::Operation(operation)) => {
            let caller = Caller { name: ROOT, revision: core.applier.auth().revision() };
            apply_at_once(core, caller, operation, work)
        }
        Ok(EntryContent::Nothing) => {
            if entries::sets_v2_key(entry) {
                core.report(NodeReport::DroppedV2Key);
            }
            ApplyOutcome::Nothing
        }
        Ok(EntryContent::Members(_)) => unreachable!("changes of members have a kind of their own"),
        Err(error) => panic!(
            "{error}: it was written by a newer version, or the WAL is corrupt; start the version that wrote it, or \
             replace this member. In a single-member cluster, restore a backup"
        ),
    }
}

/// Applies an operation in one piece. Its work is bounded by its size.
fn apply_at_once(
    core: &mut SharedNodeState,
    caller: Caller<'_>,
    operation: LogOperation,
    work: &mut WorkBudget,
) -> ApplyOutcome {
    if let Some(outcome) = core.applier.begin(caller, operation) {
        return outcome;
    }
    let mut unlimited = WorkBudget::new(u32::MAX);
    match core.applier.step(&mut unlimited) {
        SliceStep::Done(outcome) => {
            work.charge(unlimited.used());
            outcome
        }
        SliceStep::More => unreachable!("the work is bounded"),
    }
}

/// Applies the injected bug M14: a transaction from a client of another member loses its reads.
fn inject_lost_reads_bug(core: &SharedNodeState, mut request: InternalRequest) -> InternalRequest {
    if core.bugs().reads_for_own_only
        && core.requests.waiter(request.id).is_none()
        && let LogOperation::Txn(txn) = &mut request.operation
    {
        let is_no_read = |op: &RequestOp| !matches!(op, RequestOp::Range(_));
        txn.success.retain(is_no_read);
        txn.failure.retain(is_no_read);
    }
    request
}
