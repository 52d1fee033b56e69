//! The quota (`--quota-backend-bytes`). Each member applies its own quota before a request is in the log.
//!
//! A request that does not fit waits until the cleaner has freed enough. Only if it still does not fit once
//! all dead bytes are freed is the NOSPACE alarm raised, for all members. Rejections are sent only after the alarm
//! has been raised.
//!
//! A member without a vote raises no alarm. It is often on trial in a cluster that must not depend on it.

use super::cleaner::{CleanerDriver, ReaderPins};
use crate::node::core::SharedNodeState;
use crate::node::messages::{Proposal, RequestRejection, Ticket};
use crate::node::reports::NodeReport;
use crate::node::requests::RequestWaiter;
use etchd_state::api::requests::{AlarmRequest, LogOperation};
use etchd_state::apply::alarms::{action, kind};

/// The requests that wait for quota. Each uses one of a shard's credits, which limits their number.
#[derive(Default)]
pub(crate) struct QuotaGate {
    /// Requests that wait for the cleaner.
    pub(super) waiting: Vec<(Ticket, Proposal)>,
    /// Clients to reject once the alarm has been raised.
    rejected: Vec<Ticket>,
    /// True while the alarm is being raised.
    pub(super) is_raising: bool,
    /// True if writes through other members have exceeded the quota. It is checked again after the cleaner has
    /// removed all dead records.
    is_exceeded: bool,
    /// The number of applied puts at the last check.
    puts: u64,
    /// True if the operator has been warned that this non-voting member is over its quota.
    has_warned: bool,
}

impl QuotaGate {
    /// True if this many bytes may be added to the data.
    pub(super) fn has_space(core: &SharedNodeState, bytes: u64) -> bool {
        let total = core.applier.store().bytes().total;
        core.config.settings.quota_bytes.is_none_or(|quota| total + bytes < quota)
    }

    /// True if cleaning may free space: some records are dead, or the cleaner has work left that may find some.
    pub(super) fn has_dead_bytes(core: &SharedNodeState, cleaner: &CleanerDriver) -> bool {
        let bytes = core.applier.store().bytes();
        bytes.retained < bytes.total
            || cleaner.has_cleaning_work(core.applier.store().compact_revision(), ReaderPins::NONE)
    }

    /// Raises the alarm, and rejects the request once that is done.
    pub(super) fn reject_after_alarm(&mut self, core: &mut SharedNodeState, ticket: Ticket) {
        self.rejected.push(ticket);
        if !self.is_raising {
            self.raise_nospace_alarm(core);
        }
    }

    /// Raises the NOSPACE alarm if writes through other members, whose quota may be higher, have exceeded this
    /// member's quota, as in etcd. Cleaning is tried first, and a non-voter only warns. The check runs only after a
    /// put, so that an operator can clear the alarm and free space.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState, cleaner: &mut CleanerDriver) {
        let puts = std::mem::replace(&mut self.puts, core.counters.puts);
        let is_known = self.is_raising || self.is_exceeded || !self.waiting.is_empty();
        if puts == core.counters.puts || core.is_alone || is_known {
            return;
        }
        if QuotaGate::has_space(core, 0) {
            self.has_warned = false;
            return;
        }
        // A joining member is not even a learner while it applies the entries from before its addition.
        if !core.raft.conf_state().voters.contains(&core.own_id()) && !core.bugs().shadow_raises_alarm {
            if let Some(quota) = core.config.settings.quota_bytes
                && !self.has_warned
            {
                core.report(NodeReport::LearnerOverQuota {
                    bytes: core.applier.store().bytes().total,
                    quota,
                });
            }
            self.has_warned = true;
            return;
        }
        // Replayed writes are not new. An alarm for them would outlast a quota that was lowered by mistake.
        if !core.is_ready() || core.applier.alarms().growth_error().is_some() {
            return;
        }
        if QuotaGate::has_dead_bytes(core, cleaner) {
            self.is_exceeded = true;
            cleaner.demand_space();
        } else {
            self.raise_nospace_alarm(core);
        }
    }

    /// True if requests wait, and all of them fit now.
    pub(super) fn has_space_for_waiting(&self, core: &SharedNodeState) -> bool {
        !self.waiting.is_empty()
            && QuotaGate::has_space(core, self.waiting.iter().map(|(_, proposal)| proposal.cost).sum())
    }

    /// Returns the waiting requests that fit now, and queues the others for rejection.
    pub(super) fn take_fitting(&mut self, core: &SharedNodeState) -> Vec<(Ticket, Proposal)> {
        let (mut added, mut fitting) = (0, Vec::new());
        for (ticket, proposal) in std::mem::take(&mut self.waiting) {
            if QuotaGate::has_space(core, added + proposal.cost) {
                added += proposal.cost;
                fitting.push((ticket, proposal));
            } else {
                self.rejected.push(ticket);
            }
        }
        fitting
    }

    /// Raises the alarm if the cleaner has not freed enough.
    pub(super) fn raise_alarm_if_still_full(&mut self, core: &mut SharedNodeState) {
        let is_exceeded = std::mem::take(&mut self.is_exceeded) && !QuotaGate::has_space(core, 0);
        if is_exceeded || !self.rejected.is_empty() {
            self.raise_nospace_alarm(core);
        }
    }

    /// Proposes the NOSPACE alarm for this member.
    fn raise_nospace_alarm(&mut self, core: &mut SharedNodeState) {
        self.is_raising = true;
        let member_id = core.config.member_id;
        let alarm = AlarmRequest { action: action::ACTIVATE, member_id, alarm: kind::NO_SPACE };
        core.propose(LogOperation::Alarm(alarm), Some(RequestWaiter::NoSpaceAlarm));
    }

    /// Rejects the requests that wait for the alarm. Called when it was raised, or its proposal timed out.
    pub(crate) fn alarm_raised(&mut self, core: &mut SharedNodeState) {
        self.is_raising = false;
        self.rejected.drain(..).for_each(|ticket| core.reject(ticket, RequestRejection::NoSpace));
    }
}
