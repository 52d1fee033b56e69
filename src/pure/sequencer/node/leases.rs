//! The expiry of leases. Only the leader keeps their deadlines.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::core::SharedNodeState;
use super::messages::{RequestRejection, SequencerReply, Ticket};
use etchd_state::api::requests::{LeaseRevokeRequest, LogOperation};
use etchd_state::lease::LeaseDeadlines;
use etchd_stdx::limits::leases::{BACKLOG_BYTES_MIN, BACKLOG_ENTRIES_MIN};
use etchd_stdx::limits::shares::DEAF_MILLISECONDS_MIN;
use etchd_stdx::limits::slice::LEASE_LIST_UNITS;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LeaseId, LogIndex};
use etchd_stdx::work::WorkBudget;

/// The deadlines of leases, and the requests that wait for their expiry.
#[derive(Default)]
pub(super) struct LeaseExpiry {
    /// The deadlines, or `None` unless this member leads and has applied an entry of its own term.
    pub(super) deadlines: Option<LeaseDeadlines>,
    /// Leases that have expired, but whose revocation is not in the log yet.
    expired: Vec<LeaseId>,
    /// The unapplied lease checkpoint entries, each with its leases.
    noting: Vec<(LogIndex, BTreeSet<LeaseId>)>,
    /// Keepalives that arrived too late. They wait until the lease is revoked, so that no client sees its lease
    /// reported as alive.
    keepalives: Vec<(Ticket, LeaseId)>,
    /// Requests for the ids of all leases, which wait for a turn.
    listers: VecDeque<Ticket>,
    /// The end of the last period in which this member could not process keepalives.
    stalled_until: Monotonic,
    /// True while a connection that renews leases is not being read, because of backpressure from its earlier
    /// requests.
    pub(super) are_keepalives_held: bool,
}

impl LeaseExpiry {
    /// When a lease next expires or needs a TTL checkpoint; `None` unless this member tracks deadlines as the
    /// leader.
    pub(super) fn next_timeout(&self, core: &SharedNodeState) -> Option<Monotonic> {
        let next = self.deadlines.as_ref().and_then(LeaseDeadlines::next_timeout);
        next.map(|at| core.lease_time_to_monotonic(at))
    }

    /// Finds expired leases, and proposes checkpoints of the others' remaining TTLs.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState) {
        let Some(deadlines) = &mut self.deadlines else { return };
        let now = core.lease_time();
        let keys_of = |id| core.applier.leases().get(id).map_or(0, |lease| lease.keys.len());
        self.expired.extend(deadlines.poll_due(now, keys_of));
        let noted = deadlines.poll_checkpoints(now);
        self.noting.retain(|(index, _)| *index > core.applied);
        // Like revokes, checkpoints must not be forwarded, because the next leader may have renewed the leases.
        if !noted.is_empty() && core.leads() {
            let ids = noted.iter().map(|lease| lease.id).collect();
            let (_, payload) = core.encode(LogOperation::LeaseCheckpoint(noted));
            if core.raft.propose([payload]).is_ok() {
                self.noting.push((core.raft.last_index(), ids));
            }
        }
    }

    /// True if the next leader could give this lease less than its TTL, because the log has a checkpoint for it.
    pub(super) fn has_ttl_checkpoint(&self, core: &SharedNodeState, id: LeaseId) -> bool {
        core.applier.leases().get(id).is_some_and(|lease| lease.remaining_ttl > 0)
            || self.noting.iter().any(|(_, ids)| ids.contains(&id))
    }

    /// Proposes to revoke the leases that have expired. Only the leader does this, and only in its own log.
    /// Revocations are never forwarded, because the next leader may have renewed the leases.
    pub(super) fn propose_revokes(&mut self, core: &mut SharedNodeState) {
        if self.expired.is_empty() || !(core.leads() || core.bugs().forwards_revokes) {
            return;
        }
        let revoke = |id: &LeaseId| core.encode(LogOperation::LeaseRevoke(LeaseRevokeRequest { id: *id })).1;
        let revokes: Vec<_> = self.expired.iter().map(revoke).collect();
        if core.raft.propose(revokes).is_ok() {
            core.counters.leases_expired += self.expired.len() as u64;
            self.expired.clear();
        }
    }

    /// Starts tracking deadlines, now that this member leads and knows all leases.
    pub(super) fn begin_term(&mut self, core: &SharedNodeState) {
        let now = core.lease_time();
        let deadlines = LeaseDeadlines::promote(core.applier.leases(), now, core.config.election_timeout);
        self.deadlines = Some(match core.policy.notes_lease_times {
            Some(every) => deadlines.with_checkpoints(now, every),
            None => deadlines,
        });
    }

    /// Drops the leader's state, and returns the keepalives that were waiting for a revoke. They must go to the
    /// next leader, which may keep their leases.
    pub(super) fn leader_changed(&mut self, core: &SharedNodeState) -> Vec<(Ticket, LeaseId)> {
        self.expired.clear();
        self.noting.clear();
        if !core.bugs().forwards_revokes {
            self.deadlines = None;
        }
        std::mem::take(&mut self.keepalives)
    }

    /// Counts an applied grant, and on the leader starts the lease's deadline.
    pub(super) fn granted(&mut self, core: &mut SharedNodeState, id: LeaseId, ttl: i64) {
        core.counters.leases_granted += 1;
        core.counters.lease_ttls.observe(ttl as f64);
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.granted(id, ttl, core.lease_time());
        }
    }

    /// Counts an applied revoke, drops the lease's deadline, and replies with TTL 0 to the keepalives that waited
    /// for it.
    pub(super) fn revoked(&mut self, core: &mut SharedNodeState, id: LeaseId) {
        core.counters.leases_revoked += 1;
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.revoked(id);
        }
        self.keepalives.retain(|(ticket, waits_for)| {
            if *waits_for == id {
                core.reply(*ticket, SequencerReply::Renewed(0));
            }
            *waits_for != id
        });
    }

    /// Defers the reply to a keepalive for an expired lease until that lease is revoked.
    pub(super) fn wait_for_revoke(&mut self, ticket: Ticket, id: LeaseId) {
        self.keepalives.push((ticket, id));
    }

    /// Rejects the keepalives that wait for a lease to be revoked, if an alarm now blocks revocations. In a corrupt
    /// cluster that can last indefinitely.
    pub(super) fn alarms_changed(&mut self, core: &mut SharedNodeState) {
        if core.applier.alarms().change_error().is_some() {
            self.keepalives.drain(..).for_each(|(ticket, _)| core.reject(ticket, RequestRejection::Corrupt));
        }
    }

    /// Extends all leases by up to `time`, the length of a stall that lasted until `now`. Keepalives that arrived
    /// during the stall may still be queued. Overlapping stalls count once.
    pub(super) fn extend_for_stall(&mut self, time: Duration, now: Monotonic) {
        let since_last = now.since(std::mem::replace(&mut self.stalled_until, now));
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.pause(time.min(since_last), time >= since_last);
        }
    }

    /// Extends all leases if the WAL write that started at `began`, in flight or just completed, is slow and may be
    /// delaying keepalives. A delay is assumed if backpressure has paused a local connection with keepalives, or if
    /// the log has a long backlog (the only sign for clients of other members).
    pub(super) fn extend_for_slow_write(&mut self, core: &SharedNodeState, began: Monotonic) {
        let time = core.now.since(began);
        let has_backlog = || {
            core.raft.last_index().0.saturating_sub(core.applied.0) >= BACKLOG_ENTRIES_MIN
                || core.raft.uncommitted_bytes() >= BACKLOG_BYTES_MIN
        };
        if time >= Duration::from_millis(DEAF_MILLISECONDS_MIN)
            && (self.are_keepalives_held || !core.is_alone && has_backlog())
        {
            self.extend_for_stall(time, core.now);
        }
    }

    /// Renews a lease as soon as its keepalive arrives, because the response may have to wait for other members
    /// and their disks. That is safe even if this member no longer leads: a lease may always last longer than was
    /// promised to its client.
    pub(super) fn renew_on_arrival(&mut self, core: &SharedNodeState, id: LeaseId) {
        if let Some(deadlines) = self.deadlines.as_mut()
            && !core.is_alone
        {
            deadlines.renew(id, core.lease_time());
        }
    }

    /// Queues a request for the ids of all leases, which [`LeaseExpiry::list_ids`] serves.
    pub(super) fn request_ids(&mut self, ticket: Ticket) {
        self.listers.push_back(ticket);
    }

    /// Serves queued requests for the ids of all leases, up to a fixed work budget. Returns true if requests are
    /// left. The ids are sorted by deadline if this member knows the deadlines.
    pub(super) fn list_ids(&mut self, core: &mut SharedNodeState) -> bool {
        let mut work = WorkBudget::new(LEASE_LIST_UNITS);
        while !work.is_spent()
            && let Some(ticket) = self.listers.pop_front()
        {
            let reply = SequencerReply::Leases(match &self.deadlines {
                Some(deadlines) => deadlines.soonest_first().collect(),
                None => core.applier.leases().iter().map(|lease| lease.id).collect(),
            });
            work.charge(reply.units());
            core.reply(ticket, reply);
        }
        !self.listers.is_empty()
    }

    /// The number of keepalives that wait until their lease is revoked.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn keepalives(&self) -> usize {
        self.keepalives.len()
    }
}
