//! Admits requests to the log as far as there is memory for them (`memory.rs`).
//!
//! The memory that a request needs is reserved until it is applied. One that does not fit next to the reservations
//! waits until they are released. It is rejected only if it does not fit alone, according to its needs at that
//! moment. A leader checks forwarded requests in the same way, because each member knows only its own.
//! `StorageManager::propose` also rejects a put that there is no memory to hold while it waits.
//!
//! Always true: waiting requests keep their order, and no later one overtakes them. Lock cleanup relies on that.

use std::collections::VecDeque;

use bytes::Bytes;

use super::memory::{MemoryPolicy, RemainingBudget, WritePolicy};
use crate::node::core::SharedNodeState;
use crate::node::messages::{Proposal, Ticket};
use etchd_consensus::raft::Message;
use etchd_state::api::log_payload;
use etchd_state::apply::need::{EstimateContext, MemoryEstimate};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;

/// A request that awaits admission.
pub(super) enum AdmissionRequest {
    /// The request of a client of this member. It uses one of a shard's credits, which limits their number.
    Own(Ticket, Proposal),
    /// The proposals that another member has sent to this leader.
    Forwarded(Message),
}

impl AdmissionRequest {
    /// The size of the request's encoded proposals.
    fn bytes(&self) -> u64 {
        match self {
            AdmissionRequest::Own(_, proposal) => proposal.payload.len() as u64,
            AdmissionRequest::Forwarded(message) => bytes_of(message),
        }
    }
}

/// The bytes of a message's entries.
pub(super) fn bytes_of(message: &Message) -> u64 {
    message.entries.iter().map(|entry| entry.payload.len() as u64).sum()
}

/// True while memory is tight and a new leader has not yet applied the entries of previous terms. No memory is
/// reserved for those entries, so the leader cannot admit requests.
fn awaits_previous_terms(core: &SharedNodeState, space: &RemainingBudget) -> bool {
    space.needs_exact_admission() && core.leads() && core.applied_term != core.raft.term()
}

/// The decision about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AdmissionVerdict {
    /// It may be proposed, with this many bytes reserved.
    Fits(u64),
    /// It must be checked again later.
    Waits,
    /// It needs more bytes than are left.
    TooLarge { needed: u64, left: u64 },
}

/// Whether the other storage components can reclaim memory when a request is checked.
#[derive(Clone, Copy)]
pub(super) struct ReclaimStatus {
    /// False while the disk is full, so that no checkpoint can free memory.
    pub has_checkpoints: bool,
    /// True while the cleaner is freeing memory.
    pub is_cleaning: bool,
}

/// The reservations for other members, and the requests that wait.
/// [`PendingRequests`](crate::node::requests::PendingRequests) has this member's own reservations.
#[derive(Default)]
pub(crate) struct WriteAdmission {
    /// The index of the last entry of each forwarded message, with its bytes, and the sum of those.
    forwarded: VecDeque<(LogIndex, u64)>,
    forwarded_bytes: u64,
    waiting: VecDeque<(Monotonic, AdmissionRequest)>,
    pub waiting_bytes: u64,
    /// The applied index when the first waiting request was last checked.
    checked_at: LogIndex,
}

impl WriteAdmission {
    /// Decides whether the request of a local client fits in memory. The request is decoded for an exact estimate
    /// only if little memory is left, or it may need far more than its size (`is_plain` is false).
    #[inline]
    pub(super) fn check_own(
        &self,
        core: &SharedNodeState,
        memory: &MemoryPolicy,
        proposal: &Proposal,
        reclaim_status: ReclaimStatus,
    ) -> AdmissionVerdict {
        let Some(space) = memory.budget() else { return AdmissionVerdict::Fits(0) };
        match space.estimate(proposal.payload.len() as u64, self.reserved(core)) {
            Some(bytes) if proposal.is_plain => AdmissionVerdict::Fits(bytes),
            _ => self.check_exactly(core, memory, &proposal.payload, true, reclaim_status),
        }
    }

    /// Checks whether the proposals that another member has forwarded fit in memory, and if so reserves their
    /// bytes. If several proposals need an exact estimate, returns `Waits`, so that they are queued and checked one
    /// by one: each can change what the next needs.
    pub(super) fn check_forwarded(
        &mut self,
        core: &SharedNodeState,
        memory: &MemoryPolicy,
        message: &Message,
        reclaim_status: ReclaimStatus,
    ) -> AdmissionVerdict {
        let Some(space) = memory.budget() else { return AdmissionVerdict::Fits(0) };
        let verdict = match (space.estimate(bytes_of(message), self.reserved(core)), &message.entries[..]) {
            (Some(bytes), _) => AdmissionVerdict::Fits(bytes),
            (None, [entry]) => self.check_exactly(core, memory, &entry.payload, false, reclaim_status),
            (None, _) => AdmissionVerdict::Waits,
        };
        if let AdmissionVerdict::Fits(bytes) = verdict {
            self.forwarded
                .push_back((LogIndex(core.raft.last_index().0 + message.entries.len() as u64), bytes));
            self.forwarded_bytes += bytes;
        }
        verdict
    }

    /// The memory reserved for admitted requests. It is at least the size of the uncommitted log, because a request
    /// that has timed out loses its reservation, but may still be in the log.
    #[inline]
    fn reserved(&self, core: &SharedNodeState) -> u64 {
        if core.bugs().reserves_nothing {
            return 0;
        }
        (core.requests.reserved_bytes() + self.forwarded_bytes).max(core.raft.uncommitted_bytes() as u64)
    }

    /// Decodes a request and checks its estimated memory: alone, and then beside the reservations. It is too large
    /// only if it does not fit alone. `is_own` is true for a client of this member, whose response counts, too.
    #[cold]
    fn check_exactly(
        &self,
        core: &SharedNodeState,
        memory: &MemoryPolicy,
        payload: &Bytes,
        is_own: bool,
        reclaim_status: ReclaimStatus,
    ) -> AdmissionVerdict {
        let (space, reserved) = (memory.budget().expect("the caller has looked"), self.reserved(core));
        let request = log_payload::decode(payload).ok();
        let need_after = |ahead| {
            let estimate_context =
                EstimateContext { ahead, space: space.available_for_writes(core, true, is_own) };
            let need = request.as_ref().map_or_else(MemoryEstimate::default, |of| {
                core.applier.need(&of.operation, estimate_context)
            });
            MemoryEstimate { response: if is_own { need.response } else { 0 }, ..need }
        };
        let now = need_after(0);
        let rule = if is_own { memory.rules().put } else { memory.rules().entry };
        if now.adds && rule == WritePolicy::Delayed && reclaim_status.has_checkpoints {
            return AdmissionVerdict::Waits;
        }
        let left = space.available_for_writes(core, now.adds, is_own);
        if now.data > left {
            return if reclaim_status.is_cleaning {
                AdmissionVerdict::Waits
            } else {
                AdmissionVerdict::TooLarge { needed: now.data, left }
            };
        }
        if now.response > space.budget.response_max {
            return AdmissionVerdict::TooLarge { needed: now.response, left: space.budget.response_max };
        }
        if awaits_previous_terms(core, space) {
            return AdmissionVerdict::Waits;
        }
        let unapplied = core.raft.last_index().0.saturating_sub(core.applied.0) as usize;
        let MemoryEstimate { data, response, adds } =
            if reserved == 0 { now } else { need_after(1 + unapplied + core.requests.waiter_count()) };
        let fits = |bytes, space| bytes == 0 || reserved + bytes <= space;
        let fits_beside_others = reserved < space.budget.in_flight_max
            && fits(data, space.available_for_writes(core, adds, is_own))
            && fits(response, space.budget.response_max);
        if reserved == 0 || fits_beside_others {
            AdmissionVerdict::Fits(payload.len() as u64 + data + response)
        } else {
            AdmissionVerdict::Waits
        }
    }

    /// True if a new request has to wait behind others.
    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Queues a request that must wait for memory, behind all others. A forwarded message is split into single
    /// proposals.
    pub(super) fn hold(&mut self, request: AdmissionRequest, now: Monotonic) {
        self.waiting_bytes += request.bytes();
        let AdmissionRequest::Forwarded(mut message) = request else {
            return self.waiting.push_back((now, request));
        };
        for entry in std::mem::take(&mut message.entries) {
            self.waiting.push_back((
                now,
                AdmissionRequest::Forwarded(Message { entries: vec![entry], ..message.clone() }),
            ));
        }
    }

    /// On a new leader with tight memory, moves the client requests that it admitted as a follower but could not
    /// forward back to the front of the admission queue.
    #[inline]
    pub(super) fn recheck_unproposed_if_memory_is_tight(
        &mut self,
        core: &mut SharedNodeState,
        memory: &MemoryPolicy,
    ) {
        if memory.budget().is_some_and(|space| awaits_previous_terms(core, space)) {
            for (ticket, proposal) in core.requests.withdraw(|_| true).into_iter().rev() {
                self.requeue_at_front(core.now, AdmissionRequest::Own(ticket, proposal));
            }
        }
    }

    /// Takes the first waiting request, with the time at which it was queued.
    #[inline]
    pub(super) fn take_first(&mut self, core: &SharedNodeState) -> Option<(Monotonic, AdmissionRequest)> {
        let first = self.waiting.pop_front()?;
        self.waiting_bytes -= first.1.bytes();
        self.checked_at = core.applied;
        Some(first)
    }

    /// Puts a request at the front of the queue. `since` is the time at which it was first queued.
    pub(super) fn requeue_at_front(&mut self, since: Monotonic, request: AdmissionRequest) {
        self.waiting_bytes += request.bytes();
        self.waiting.push_front((since, request));
    }

    /// True if requests are queued and entries were applied since the last check, which may have released
    /// reservations.
    #[inline]
    pub(super) fn may_have_released_memory(&self, core: &SharedNodeState) -> bool {
        self.has_waiting() && self.checked_at != core.applied
    }

    /// When the first queued request times out.
    pub(super) fn next_timeout(&self, core: &SharedNodeState) -> Option<Monotonic> {
        self.waiting.front().map(|(since, _)| *since + core.request_timeout())
    }

    /// Releases the reservations for forwarded entries that are applied, or that Raft has not accepted.
    #[inline]
    pub(super) fn release_applied(&mut self, core: &SharedNodeState) {
        while let Some(&(index, bytes)) = self.forwarded.front()
            && (index <= core.applied || index > core.raft.last_index() || !core.leads())
        {
            self.forwarded.pop_front();
            self.forwarded_bytes -= bytes;
        }
    }
}
