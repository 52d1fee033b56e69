//! Manages disk and memory capacity: decides whether a request may be written, and reacts when space runs out.
//!
//! Owns: the WAL writer, the checkpoints, the disk reserve, the quota, the memory policy, segment eviction, and
//! the cleaning after compactions.
//! Always true: only [`StorageManager::may_write`] decides whether a request may be written. On a full disk, requests
//! that add data are rejected and those that free space are accepted. A client that is rejected for lack of space
//! sees the alarm in the next view.
//! Not here: files and threads (`edge/platform/disk`), and formats (`wal`, `checkpoint`).
//!
//! When the WAL or a checkpoint hits a full disk, the reserve is released for it, requests that add data are
//! rejected, and the operator is notified. Deletes and a compaction make some files obsolete, and the next
//! checkpoint removes them. All writes are accepted again once nothing waits for space and the reserve has been
//! restored.

mod admission;
mod appends;
mod checkpoints;
mod cleaner;
mod disarm;
mod eviction;
mod log;
mod memory;
mod quota;
mod reserve;
mod scrubber;

use std::mem::replace;

use admission::{AdmissionRequest, AdmissionVerdict, ReclaimStatus, WriteAdmission};
use appends::AppendReservations;
use checkpoints::CheckpointScheduler;
use cleaner::CleanerDriver;
pub use cleaner::ReaderPins;
use disarm::AutoDisarm;
use eviction::Eviction;
use log::WalDriver;
use memory::{CleaningPolicy, RemainingBudget, StorageConditions, WritePolicy};
pub(super) use memory::{MayApply, MemoryPolicy};
use quota::QuotaGate;
use reserve::DiskReserve;
use scrubber::Scrubber;

use super::core::{SharedNodeState, StopState};
use super::fatal_error::FatalError;
use super::leader_transfer::LeaderTransfer;
use super::memory_use::MemoryUse;
use super::messages::{Proposal, RequestRejection, SequencerReply, Ticket};
use super::reports::TransferReason;
use super::reports::{FullDisk, NodeReport};
use super::requests::RequestWaiter;
use etchd_consensus::raft::{Message, MessageKind};
use etchd_consensus::wal::{Lsn, WalIdentity, WalWriter};
use etchd_state::api::rpcs::RequestPriority;
use etchd_state::apply::{ApplyError, ApplyOutcome};
use etchd_state::checkpoint::Checkpointer;
use etchd_stdx::limits;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LogIndex, Revision};
use etchd_stdx::work::WorkBudget;
use etchd_store::files::{FileJob, FileName, JobToken, NoSpace, StoredFile};
use etchd_store::mvcc::HistoryHash;

/// The components that manage disk and memory capacity.
pub(super) struct StorageManager {
    pub(super) log: WalDriver,
    pub(super) checkpoints: CheckpointScheduler,
    pub(super) reserve: DiskReserve,
    pub(super) quota: QuotaGate,
    disarm: AutoDisarm,
    pub(super) cleaner: CleanerDriver,
    scrubber: Scrubber,
    pub(super) memory: MemoryPolicy,
    pub(super) admission: WriteAdmission,
    appends: AppendReservations,
    eviction: Eviction,
    /// The last entry in the last snapshot that could not be stored, or 0.
    pub(super) rejected_snapshot: LogIndex,
    /// The disk last reported as full.
    reported_full: Option<FullDisk>,
    /// The result of `is_left_behind` as of the last view.
    shown_left_behind: bool,
}

/// The decision whether a request may be written.
enum MayWrite {
    /// Yes, with this many bytes of memory reserved.
    Yes(u64),
    /// Not yet. The decision is repeated when the cleaner has freed enough, or all that it can.
    AfterCleaning,
    /// Not yet. The decision is repeated when memory may have been freed.
    AfterOthers,
    /// No, because the quota is exceeded. The rejection is sent once the alarm has been raised.
    OverQuota,
    /// No, because it needs more bytes of memory than are left.
    TooLarge { needed: u64, left: u64 },
    /// No, because of an alarm or a full disk.
    Rejected(RequestRejection),
    /// No, and the request counts as a failed proposal.
    Failed(RequestRejection),
}

impl StorageManager {
    /// The member and the cluster to which the WAL belongs.
    pub(super) fn identity(&self) -> WalIdentity {
        self.log.writer.identity()
    }

    /// Resumes after a startup that replayed the WAL from `log_start`. Compacted versions are already removed up to
    /// revision `cleaned_to`, and `records_bytes` is the size of the last checkpoint's records.
    pub(super) fn new(
        writer: WalWriter,
        checkpointer: Checkpointer,
        log_start: Lsn,
        applied: LogIndex,
        (cleaned_to, records_bytes): (Revision, u64),
    ) -> StorageManager {
        StorageManager {
            log: WalDriver::new(writer),
            checkpoints: CheckpointScheduler::new(checkpointer, log_start, applied, records_bytes),
            reserve: DiskReserve::Wanted,
            quota: QuotaGate::default(),
            disarm: AutoDisarm::default(),
            cleaner: CleanerDriver::new(cleaned_to),
            scrubber: Scrubber::default(),
            memory: MemoryPolicy::default(),
            admission: WriteAdmission::default(),
            appends: AppendReservations::default(),
            eviction: Eviction::default(),
            rejected_snapshot: LogIndex(0),
            reported_full: None,
            shown_left_behind: false,
        }
    }

    /// Stops using the WAL and the checkpoints, which a snapshot of this size replaces.
    pub(super) fn begin_install(&mut self, snapshot_bytes: u64) {
        self.log.close();
        self.memory.begin_install(snapshot_bytes);
        self.appends = AppendReservations::default();
        self.rejected_snapshot = LogIndex(0);
    }

    /// Continues in the WAL that follows the snapshot.
    pub(super) fn wal_replaced(&mut self, core: &mut SharedNodeState, writer: WalWriter) {
        self.log.replace(core, writer);
        self.checkpoints.wal_replaced(core);
    }

    /// Resets the components for the store and checkpoint of an installed snapshot. Waiting clients are carried
    /// over.
    pub(super) fn state_replaced(&mut self, core: &SharedNodeState, checkpointer: Checkpointer) {
        // This names every part, so that the compiler reports a new one that is missing.
        let StorageManager {
            log: _,
            checkpoints,
            reserve,
            quota: _,
            disarm,
            cleaner,
            scrubber,
            memory,
            admission: _,
            appends: _,
            eviction,
            rejected_snapshot: _,
            reported_full: _,
            shown_left_behind: _,
        } = self;
        let store = core.applier.store();
        let former = replace(
            checkpoints,
            CheckpointScheduler::new(checkpointer, Lsn(0), core.applied, store.bytes().total),
        );
        checkpoints.inherit(former);
        let former = replace(cleaner, CleanerDriver::new(store.cleaned_to()));
        cleaner.inherit(former);
        // The reserve was among the old checkpoint's files.
        *reserve = DiskReserve::Wanted;
        (*disarm, *scrubber, *eviction) = Default::default();
        memory.store_replaced(core);
    }

    /// Decides whether a request may be written now, must wait, or is rejected. The quota and the disk reserve
    /// apply only to requests that add data (`cost > 0`).
    fn may_write(
        &self,
        core: &SharedNodeState,
        proposal: &Proposal,
        earlier_requests_wait_for_memory: bool,
    ) -> MayWrite {
        // The memory that a request needs depends on the state being installed.
        if core.is_installing() {
            return if core.stop == StopState::No {
                MayWrite::AfterOthers
            } else {
                MayWrite::Failed(RequestRejection::Stopped)
            };
        }
        // The clients of a single member cannot fail over.
        let no_space = if core.is_alone { RequestRejection::NoSpace } else { RequestRejection::NotHere };
        if proposal.cost > 0 {
            let is_full = self.is_disk_full() || self.memory.rules().put == WritePolicy::Rejected;
            // Another member may already have acknowledged a disarm. So in a cluster, as in etcd, a write
            // that fits is checked against the alarms only when it is applied.
            if let Some(error) = core.applier.alarms().growth_error()
                && (core.is_alone || is_full || !QuotaGate::has_space(core, proposal.cost))
            {
                return MayWrite::Rejected(rejection_for_alarm(error));
            }
            if is_full {
                return MayWrite::Rejected(no_space);
            }
            if self.quota.is_raising {
                return MayWrite::OverQuota;
            }
            // Earlier requests are still waiting, and may need the remaining space.
            let is_behind_others = !self.quota.waiting.is_empty();
            if is_behind_others || !QuotaGate::has_space(core, proposal.cost) {
                let may_gain = is_behind_others || QuotaGate::has_dead_bytes(core, &self.cleaner);
                return if may_gain { MayWrite::AfterCleaning } else { MayWrite::OverQuota };
            }
        }
        let backlog_max = match proposal.priority {
            RequestPriority::Normal => limits::request::APPLY_BACKLOG_ENTRIES_MAX,
            RequestPriority::High => 2 * limits::request::APPLY_BACKLOG_ENTRIES_MAX,
        };
        if core.stop == StopState::Done {
            MayWrite::Failed(RequestRejection::Stopped)
        } else if self.is_left_behind(core) {
            MayWrite::Failed(RequestRejection::NotHere)
        } else if self.memory.is_exhausted() {
            MayWrite::Failed(no_space)
        } else if WalWriter::cost_of(proposal.payload.len()) > self.log.writer.spare_capacity() {
            MayWrite::Failed(RequestRejection::NoSpace)
        } else if core.committed.len() as u64 > backlog_max {
            MayWrite::Failed(RequestRejection::TooManyRequests)
        } else if earlier_requests_wait_for_memory {
            MayWrite::AfterOthers
        } else {
            match self.admission.check_own(core, &self.memory, proposal, self.reclaim_status()) {
                AdmissionVerdict::Fits(bytes) => MayWrite::Yes(bytes),
                AdmissionVerdict::Waits => MayWrite::AfterOthers,
                AdmissionVerdict::TooLarge { needed, left } => MayWrite::TooLarge { needed, left },
            }
        }
    }

    /// Whether checkpoints and the cleaner can currently free memory for a waiting request.
    #[inline]
    fn reclaim_status(&self) -> ReclaimStatus {
        ReclaimStatus {
            has_checkpoints: !self.is_disk_full(),
            is_cleaning: self.cleaner.is_running_or_forced(),
        }
    }

    /// True if this follower has no disk space or memory for the leader's entries. The other members continue
    /// without it, and should serve its clients.
    pub(super) fn is_left_behind(&self, core: &SharedNodeState) -> bool {
        let wal = &self.log.writer;
        let is_wal_full =
            if core.bugs().forgets_full_wal { wal.spare_capacity() == 0 } else { wal.is_full() };
        !core.is_alone
            && !core.leads()
            && !core.is_installing()
            && (is_wal_full || self.has_stopped_applying(core))
    }

    /// True if the next entry does not fit in memory, or the leader's snapshot that supersedes it could not be
    /// stored.
    pub(super) fn has_stopped_applying(&self, core: &SharedNodeState) -> bool {
        self.memory.is_exhausted() || core.applied < self.rejected_snapshot && !core.leads()
    }

    /// Filters a peer's message, and returns it if Raft may process it now. Entries are dropped during shutdown or
    /// if they do not fit, and the leader resends them later. Proposals may be queued here.
    pub(super) fn admit_peer_message(
        &mut self,
        core: &mut SharedNodeState,
        transfer: &mut LeaderTransfer,
        message: Message,
    ) -> Option<Message> {
        let message = match message.kind {
            MessageKind::Append if !self.accepts_leader_entries() => return None,
            MessageKind::Append => self.appends.admit(core, &mut self.memory, message)?,
            _ => message,
        };
        let has_entries = matches!(message.kind, MessageKind::Append | MessageKind::Propose);
        if has_entries
            && (core.stop == StopState::Done || !self.memory.may_receive(core, admission::bytes_of(&message)))
        {
            return None;
        }
        match message.kind {
            MessageKind::Propose if core.leads() || self.must_queue_until_next_leader(core) => {
                let is_behind_held = self.admission.has_waiting();
                match self.check_forwarded(core, transfer, &message, is_behind_held) {
                    AdmissionVerdict::Fits(_) => return Some(message),
                    AdmissionVerdict::Waits => {
                        self.admission.hold(AdmissionRequest::Forwarded(message), core.now)
                    }
                    AdmissionVerdict::TooLarge { .. } => {}
                }
                None
            }
            _ => Some(message),
        }
    }

    /// False if the leader's entries must be dropped for lack of memory. The leader resends them later.
    fn accepts_leader_entries(&self) -> bool {
        match self.memory.rules().entry {
            WritePolicy::Taken => true,
            // On a full disk no checkpoint would end the delay, and deletes must get through.
            WritePolicy::Delayed => self.is_disk_full(),
            WritePolicy::Rejected => false,
        }
    }

    /// True if forwarded proposals must be queued here, because memory is tight and leadership is changing. If Raft
    /// held them and this member were elected, they would bypass admission.
    fn must_queue_until_next_leader(&self, core: &SharedNodeState) -> bool {
        core.raft.is_between_leaders()
            && self.memory.budget().is_some_and(RemainingBudget::needs_exact_admission)
    }

    /// Checks whether a peer's forwarded proposals fit in memory. If not, tries to transfer leadership to the
    /// sender, which has more memory. The result is then `Waits` during a transfer, and otherwise `TooLarge`.
    fn check_forwarded(
        &mut self,
        core: &mut SharedNodeState,
        transfer: &mut LeaderTransfer,
        message: &Message,
        earlier_requests_wait_for_memory: bool,
    ) -> AdmissionVerdict {
        let verdict = match self.memory.rules().entry {
            WritePolicy::Rejected => {
                AdmissionVerdict::TooLarge { needed: admission::bytes_of(message), left: 0 }
            }
            _ if earlier_requests_wait_for_memory || self.must_queue_until_next_leader(core) => {
                AdmissionVerdict::Waits
            }
            _ => self.admission.check_forwarded(core, &self.memory, message, self.reclaim_status()),
        };
        if let AdmissionVerdict::TooLarge { .. } = verdict {
            transfer.begin(core, TransferReason::Memory { has_space: Some(message.from) });
            if core.raft.is_between_leaders() {
                return AdmissionVerdict::Waits;
            }
        }
        verdict
    }

    /// True if this member is over its quota or short of memory. A learner should then not request promotion,
    /// because as a voter it would reject writes or block those of the whole cluster.
    pub(super) fn is_ineligible_to_vote(&self, core: &SharedNodeState) -> bool {
        !QuotaGate::has_space(core, 0) || self.memory.shortage().is_some()
    }

    /// The last memory measurement, excluding evictable memory.
    pub(super) fn permanent_memory(&self) -> Option<MemoryUse> {
        self.memory.budget().map(|space| space.budget.permanent)
    }

    /// The bytes of memory that are free or could be evicted, beyond those that must stay free. `u64::MAX` before
    /// the first measurement.
    pub(super) fn spare_memory(&self) -> u64 {
        self.memory.budget().map_or(u64::MAX, |space| space.budget.spare)
    }

    /// The latest memory usage while puts are rejected, otherwise `None`.
    pub(super) fn memory_shortage(&self) -> Option<MemoryUse> {
        self.memory.shortage()
    }

    /// The memory budget for the in-flight requests of all shards, in bytes.
    pub(super) fn request_budget(&self) -> usize {
        self.memory
            .budget()
            .and_then(|space| usize::try_from(space.budget.in_flight_max).ok())
            .unwrap_or(usize::MAX)
    }

    /// True if the memory should be measured now.
    pub(super) fn wants_memory_measured(&self, core: &SharedNodeState, now: Monotonic) -> bool {
        self.memory.is_due(core, self.memory_write_counter(core), now)
    }

    /// A counter that changes by at least the memory that writes consume.
    fn memory_write_counter(&self, core: &SharedNodeState) -> u64 {
        self.log.writer.end().0 + core.applier.store().grown_bytes() + self.admission.waiting_bytes
    }

    /// Updates the memory policy from a new measurement, and starts evicting the oldest segment if the policy
    /// requires it.
    pub(super) fn memory_measured(&mut self, core: &mut SharedNodeState, memory: MemoryUse) {
        let around = StorageConditions {
            written: self.memory_write_counter(core),
            log: &self.log,
            checkpoints: &mut self.checkpoints,
            is_cleaning: self.cleaner.is_running_or_forced(),
            waiting_bytes: self.admission.waiting_bytes,
        };
        if self.memory.measured(core, memory, around) && !core.is_installing() {
            self.eviction.evict_oldest(core, &self.checkpoints);
        }
        self.eviction.report(core, memory.budget.unwrap_or(memory.limit));
    }

    /// Requests the segments that the WAL will need. A new one must leave disk space for the snapshot being
    /// installed, or else for the next checkpoint.
    pub(super) fn request_segments(&mut self, core: &mut SharedNodeState) {
        self.log.request_segments(core, |core, log| match core.is_installing() {
            true => self.memory.snapshot_bytes(),
            false => self.checkpoints.disk_bytes_to_leave_free(core, log),
        });
    }

    /// True if no data may be added because a disk is full.
    pub(super) fn is_disk_full(&self) -> bool {
        self.lacks_space() || self.reserve.is_spent()
    }

    /// The disk that is full, if any. If both are, the one that filled up first.
    pub(super) fn full_disk(&self) -> Option<FullDisk> {
        self.reported_full
    }

    /// True if the WAL or a checkpoint waits for disk space.
    fn lacks_space(&self) -> bool {
        self.log.writer.lacks_space() || self.checkpoints.lacks_space()
    }

    /// Proposes a client's request if it may be written. Otherwise it is queued until it may fit, or rejected.
    #[inline]
    pub(super) fn propose(&mut self, core: &mut SharedNodeState, ticket: Ticket, proposal: Proposal) {
        // A waiting request uses memory too. Deletes and compactions are exempt: they are small, and they end a
        // shortage.
        let decision = match self.may_write(core, &proposal, self.admission.has_waiting()) {
            MayWrite::Yes(_) | MayWrite::AfterOthers
                if proposal.cost > 0 && !self.memory.may_receive(core, proposal.payload.len() as u64) =>
            {
                MayWrite::Failed(RequestRejection::TooManyRequests)
            }
            decision => decision,
        };
        self.execute_write_decision(core, ticket, proposal, decision);
    }

    /// Proposes, queues or rejects a request, as `decision` says.
    #[inline]
    fn execute_write_decision(
        &mut self,
        core: &mut SharedNodeState,
        ticket: Ticket,
        proposal: Proposal,
        decision: MayWrite,
    ) {
        match decision {
            MayWrite::Yes(reserved) => {
                let Proposal { id, payload, until_clean, .. } = proposal;
                core.requests.push(id, payload);
                let waiter = if until_clean {
                    RequestWaiter::ClientAfterCleaning(ticket)
                } else {
                    RequestWaiter::Client(ticket)
                };
                core.wait_with_reservation(id, waiter, reserved);
            }
            MayWrite::AfterCleaning => {
                self.quota.waiting.push((ticket, proposal));
                self.cleaner.demand_space();
            }
            MayWrite::AfterOthers => self.admission.hold(AdmissionRequest::Own(ticket, proposal), core.now),
            MayWrite::OverQuota => self.quota.reject_after_alarm(core, ticket),
            MayWrite::TooLarge { needed, left } => {
                core.report(NodeReport::RequestTooLarge { needed, left });
                core.reject(ticket, RequestRejection::NoMemory);
            }
            MayWrite::Rejected(rejection) => core.reject(ticket, rejection),
            MayWrite::Failed(rejection) => {
                // As in etcd, these two do not count as failures.
                let is_failure =
                    !matches!(rejection, RequestRejection::TooManyRequests | RequestRejection::Stopped);
                core.counters.proposals_failed += u64::from(is_failure);
                core.reject(ticket, rejection);
            }
        }
    }

    /// Retries admission for the requests that wait for memory, and drops those that have timed out. It stops at
    /// the first request that still has to wait.
    #[inline]
    pub(super) fn retry_queued_requests(
        &mut self,
        core: &mut SharedNodeState,
        transfer: &mut LeaderTransfer,
    ) {
        self.admission.release_applied(core);
        self.admission.recheck_unproposed_if_memory_is_tight(core, &self.memory);
        while let Some((since, request)) = self.admission.take_first(core) {
            let is_late = core.now.since(since) >= core.request_timeout();
            match request {
                AdmissionRequest::Own(ticket, _) if is_late => {
                    core.reject(ticket, RequestRejection::NotProposed)
                }
                AdmissionRequest::Own(ticket, proposal) => match self.may_write(core, &proposal, false) {
                    MayWrite::AfterOthers => {
                        return self
                            .admission
                            .requeue_at_front(since, AdmissionRequest::Own(ticket, proposal));
                    }
                    decision => self.execute_write_decision(core, ticket, proposal, decision),
                },
                // The other member lets its clients time out, as for any proposal that is lost.
                AdmissionRequest::Forwarded(_) if is_late || core.stop == StopState::Done => {}
                // Another member leads now, so admission is its job.
                AdmissionRequest::Forwarded(message) if core.has_leader() && !core.leads() => {
                    _ = core.raft.handle_message(message.from, message)
                }
                AdmissionRequest::Forwarded(message) => {
                    match self.check_forwarded(core, transfer, &message, false) {
                        AdmissionVerdict::Fits(_) => _ = core.raft.handle_message(message.from, message),
                        AdmissionVerdict::Waits => {
                            return self
                                .admission
                                .requeue_at_front(since, AdmissionRequest::Forwarded(message));
                        }
                        AdmissionVerdict::TooLarge { .. } => {}
                    }
                }
            }
        }
    }

    /// True if the requests that wait for memory must be checked again at once.
    #[inline]
    pub(super) fn should_recheck_queued(&self, core: &SharedNodeState) -> bool {
        self.admission.may_have_released_memory(core)
    }

    /// Continues the checkpoint. This is done before the replies of a turn are sent, because some of them
    /// wait for it.
    pub(super) fn turn_checkpoints(&mut self, core: &mut SharedNodeState) {
        let is_disk_full = self.is_disk_full();
        let delays_writes =
            self.memory.rules().entry == WritePolicy::Delayed || !self.quota.waiting.is_empty();
        self.checkpoints.turn(core, &mut self.log, is_disk_full, delays_writes);
    }

    /// Runs the periodic work at the end of an event loop iteration: the disk reserve, the quota and its alarm, the
    /// demand for cleaning, and the scrubber.
    pub(super) fn end_turn(&mut self, core: &mut SharedNodeState) {
        let lacks_space = self.lacks_space();
        self.reserve.turn(core, lacks_space);
        self.report_disk_state_change(core);
        self.quota.turn(core, &mut self.cleaner);
        self.disarm.turn(core, &mut self.cleaner);
        let is_thorough = self.memory.rules().cleaning == CleaningPolicy::Thorough;
        self.cleaner
            .demand_space_once_per_compaction(is_thorough.then(|| core.applier.store().compact_revision()));
        self.scrubber.turn(core, &self.checkpoints, &self.log);
    }

    /// The earliest timer of any storage component. During a snapshot install, only those of the WAL and of memory
    /// count.
    pub(super) fn next_timeout(&self, core: &SharedNodeState) -> Option<Monotonic> {
        // This names every part, so that the compiler reports a new one that is missing.
        let StorageManager {
            log,
            checkpoints,
            reserve,
            quota: _,
            disarm,
            cleaner: _,
            scrubber,
            memory,
            admission,
            appends: _,
            eviction: _,
            rejected_snapshot: _,
            reported_full: _,
            shown_left_behind: _,
        } = self;
        let always = [log.next_timeout(), memory.next_timeout(), admission.next_timeout(core)];
        let of_state = [
            checkpoints.next_timeout(),
            reserve.next_timeout(self.lacks_space()),
            scrubber.next_timeout(),
            disarm.check_at,
        ];
        always.into_iter().chain(of_state.into_iter().filter(|_| !core.is_installing())).flatten().min()
    }

    /// Reports once when the disk becomes full or has space again, not at each failed write. Also marks the view
    /// as outdated if that or `is_left_behind` has changed.
    fn report_disk_state_change(&mut self, core: &mut SharedNodeState) {
        if self.is_disk_full() != self.reported_full.is_some() {
            let disk = if self.log.writer.lacks_space() { FullDisk::Log } else { FullDisk::Data };
            self.reported_full = self.reported_full.is_none().then_some(disk);
            let is_alone = core.is_alone;
            core.report(match self.reported_full {
                Some(disk) => NodeReport::DiskFull { disk, is_alone },
                None => NodeReport::DiskHasSpace,
            });
            core.is_view_outdated = true;
        }
        let is_left_behind = self.is_left_behind(core);
        core.is_view_outdated |= self.shown_left_behind != is_left_behind;
        self.shown_left_behind = is_left_behind;
    }

    /// Handles the result of a file job. Errors other than a full disk end the process.
    pub(super) fn file_done(
        &mut self,
        core: &mut SharedNodeState,
        token: JobToken,
        result: Result<(), NoSpace>,
    ) {
        let now = core.now;
        // Only a WAL segment or a checkpoint that hits a full disk releases the reserve.
        let has_space = match token {
            JobToken::LogSegment(number) => {
                self.log.segment_done(number, result, now);
                result
            }
            JobToken::LogRemoval => {
                self.checkpoints.log_segment_removed();
                Ok(())
            }
            JobToken::EndMark => {
                self.log.is_marking = false;
                Ok(())
            }
            JobToken::Check(_) | JobToken::Find | JobToken::LastFind => {
                self.scrubber.job_done(core, token);
                Ok(())
            }
            JobToken::Unrequested => Ok(()),
            JobToken::Evidence(file) => {
                self.replace_file(core, file);
                Ok(())
            }
            JobToken::Reserve => {
                self.reserve.job_done(&mut self.log, &mut self.checkpoints, result, now);
                Ok(())
            }
            JobToken::Checkpoint => {
                self.memory.is_outdated = true;
                self.checkpoints.step_done(core, &mut self.log, result)
            }
            JobToken::Map => {
                self.memory.is_outdated = true;
                self.eviction.job_done().into_iter().for_each(|file| {
                    self.replace_file(core, StoredFile::Checkpoint(FileName::Records(file)))
                });
                Ok(())
            }
            JobToken::Received | JobToken::Verdict | JobToken::RepairMarker => {
                unreachable!("another part has asked for it")
            }
        };
        if has_space == Err(NoSpace) && !core.is_installing() {
            self.log.writer.retain_less();
            self.reserve.spend(core);
        }
    }

    /// Begins the last check of the files.
    pub(super) fn begin_stop(&mut self, core: &mut SharedNodeState) {
        self.scrubber.begin_stop(core, &self.checkpoints, &self.log);
    }

    /// True while a stop should wait for a checkpoint, or for the last check of the files.
    pub(super) fn delays_stop(&self) -> bool {
        self.checkpoints.delays_stop() || self.scrubber.delays_stop(&self.checkpoints)
    }

    /// True while a checkpoint is being written that replaces corrupt files.
    pub(super) fn is_rewriting_files(&self) -> bool {
        self.scrubber.is_replacing() && self.checkpoints.is_writing() && !self.checkpoints.lacks_space()
    }

    /// Schedules a pass that frees the space of all dead records, and a corruption check of all files. The client's
    /// reply waits for the space to be freed.
    pub(super) fn defragment(&mut self, core: &mut SharedNodeState, ticket: Ticket) {
        self.cleaner.defragment(ticket, core.applier.store().compact_revision());
        self.scrubber.request(core.now);
        core.is_view_outdated = true;
    }

    /// Handles a corrupt file. If its content is still in memory, the file is kept as evidence and then replaced.
    /// Otherwise the corruption is fatal.
    pub(super) fn file_corrupt(&mut self, core: &mut SharedNodeState, file: StoredFile, reason: String) {
        match file {
            StoredFile::Checkpoint(name @ FileName::Records(number))
                if self.eviction.depends_on(core, number) && !core.is_installing() =>
            {
                core.found_corruption = Some(FatalError::Corrupt { name, corruption: reason });
            }
            _ if self.report_corrupt(core, file, &reason) => {
                core.start_job(JobToken::Evidence(file), FileJob::KeepEvidence { file, reason });
            }
            _ => {}
        }
    }

    /// Reports and replaces a file that was removed externally. Its content is still in memory or mapped.
    pub(super) fn file_missing(&mut self, core: &mut SharedNodeState, file: StoredFile) {
        if self.report_corrupt(core, file, "it was deleted, truncated or replaced") {
            self.replace_file(core, file);
        }
    }

    /// Records, counts and reports a corrupt file. Returns false, and does nothing, if the file is known to be
    /// corrupt or no longer needed.
    fn report_corrupt(&mut self, core: &mut SharedNodeState, file: StoredFile, reason: &str) -> bool {
        let is_needed = !core.is_installing() && scrubber::is_needed(file, &self.checkpoints, &self.log);
        let is_new = is_needed && self.scrubber.begin_replacing(file);
        if is_new {
            core.counters.corrupt_files += 1;
            core.report(NodeReport::FileCorrupt { file, reason: reason.to_owned() });
        }
        is_new
    }

    /// Starts replacing a corrupt or missing file from memory. The replacement is complete once a checkpoint no
    /// longer needs the file.
    fn replace_file(&mut self, core: &mut SharedNodeState, file: StoredFile) {
        match file {
            StoredFile::Wal(number) if scrubber::is_needed(file, &self.checkpoints, &self.log) => {
                self.log.writer.abandon_segment(number);
            }
            StoredFile::Wal(_) => {}
            StoredFile::Checkpoint(name) => {
                if let FileName::Records(number) = name {
                    core.applier.store_mut().replace_file(number);
                }
                self.checkpoints.want();
            }
        }
    }

    /// Holds the reply to a physical compaction until the space is freed.
    pub(super) fn wait_for_cleaning(
        &mut self,
        core: &SharedNodeState,
        ticket: Ticket,
        outcome: ApplyOutcome,
    ) {
        self.cleaner.wait(ticket, outcome, core.applier.store().compact_revision());
    }

    /// True if compacted history can be removed now, and the memory policy has not paused that.
    pub(super) fn wants_cleaning(&self, core: &SharedNodeState, pins: ReaderPins) -> bool {
        !self.memory.pauses_cleaner()
            && self.cleaner.has_cleaning_work(core.applier.store().compact_revision(), pins)
    }

    /// Removes compacted history until `work` is spent. Then proposes or rejects the requests that waited for
    /// quota, and replies to those that waited for the pass. `hashes` are those of the newest compactions, for the
    /// log.
    pub(super) fn clean(
        &mut self,
        core: &mut SharedNodeState,
        pins: ReaderPins,
        hashes: &[HistoryHash],
        work: &mut WorkBudget,
    ) {
        let (cleaned_to, removed) = (self.cleaner.cleaned_to(), core.applier.store().removed_records());
        let done = self.cleaner.clean(core.applier.store_mut(), pins, work);
        core.counters.compacted_records += core.applier.store().removed_records() - removed;
        if self.cleaner.cleaned_to() > cleaned_to && core.is_ready() {
            self.report_cleaned(core, hashes);
        }
        self.memory.is_outdated |= !self.cleaner.is_in_pass();
        // A whole pass can take longer than a request's timeout.
        let has_freed_all = self.cleaner.take_space_made();
        if has_freed_all || self.quota.has_space_for_waiting(core) {
            for (ticket, proposal) in self.quota.take_fitting(core) {
                // The bytes of these requests were already counted.
                self.propose(core, ticket, Proposal { cost: 0, ..proposal });
            }
        }
        if has_freed_all {
            self.quota.raise_alarm_if_still_full(core);
        }
        for (ticket, reply) in done {
            core.is_view_outdated = true;
            match reply {
                // A defragmentation must also free the disk space, which takes a checkpoint.
                SequencerReply::Done => self.checkpoints.wait(ticket),
                reply => core.reply(ticket, reply),
            }
        }
        core.is_view_outdated |= work.used() > 0;
    }

    /// Logs the finished compaction with the data size, and with its hash if `hashes` has it.
    fn report_cleaned(&self, core: &mut SharedNodeState, hashes: &[HistoryHash]) {
        let revision = self.cleaner.last_compaction();
        let hash = hashes.iter().find(|hash| hash.revision == revision).copied();
        let bytes = core.applier.store().bytes();
        let (bytes, bytes_in_use) = (bytes.total, bytes.retained);
        core.report(NodeReport::Compacted { revision, hash, bytes, bytes_in_use });
    }
}

/// The rejection for a write that an alarm blocks with `error`.
pub(super) fn rejection_for_alarm(error: ApplyError) -> RequestRejection {
    match error {
        ApplyError::Corrupt => RequestRejection::Corrupt,
        _ => RequestRejection::NoSpace,
    }
}
