//! Queries that only the leader can serve, such as the remaining TTL of a lease, or whether a learner may be
//! promoted.
//!
//! A non-leader forwards its clients' queries to the leader. The leader must first confirm that it still leads,
//! unless the query does that, and apply everything that was committed when the query arrived. A keepalive for a known lease only waits for
//! pending revokes of that lease. A turn lists a limited number of lease keys, so that such queries do not block
//! other work.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::core::SharedNodeState;
use super::effects::NodeEffect;
use super::leases::LeaseExpiry;
use super::membership::MembershipChanges;
use super::messages::{QueryOrigin, ReplyRecipient, RequestRejection, SequencerReply, Ticket};
use super::pending_revokes::PendingRevokes;
use super::read_index::{ReadIndex, ReadIndexRequester};
use super::requests::RequestWaiter;
use etchd_consensus::peers::{self, CallFailed, Confirmation, LeaseLeft, PeerQuery, PeerResponse};
use etchd_state::api::requests::{LeaseCheckpoint, LogOperation};
use etchd_state::api::status;
use etchd_state::lease::RenewalResult;
use etchd_stdx::limits::slice::LEASE_LIST_UNITS;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LeaseId, LogIndex};
use etchd_stdx::work::WorkBudget;

/// How long another member's lease query waits for the leader to apply what is committed, as in etcd. After that
/// it is rejected and retried, so that it does not block the responses queued behind it.
const APPLY_WAIT_MILLISECONDS: u64 = 1_000;

/// A query that the leader has failed to serve is retried after this time.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Queries that are waiting because another member leads, because there is no leader, or because this member must
/// first confirm its leadership.
#[derive(Default)]
pub(super) struct LeaderQueries {
    waiting: VecDeque<PendingLeaderQuery>,
    /// Client queries in flight to the leader, by number. The first one times out first.
    requested: BTreeMap<u64, PendingLeaderQuery>,
    /// The number of queries received so far.
    count: u64,
    revokes: PendingRevokes,
}

struct PendingLeaderQuery {
    number: u64,
    recipient: ReplyRecipient,
    query: PeerQuery,
    came: Monotonic,
    /// The commit index when the query arrived. Once it is applied, this member knows all leases that were granted
    /// or revoked before.
    committed: LogIndex,
    /// The read floor then. The entries between the two can change a lease's keys, but nothing else about it.
    floor: LogIndex,
    /// True if the follower that sent it has confirmed this member as the leader.
    is_confirmed: bool,
    /// When the query times out.
    until: Monotonic,
    /// When the query is next sent to the leader.
    send_at: Monotonic,
    /// True if the client has gone. The query is then sent at most once more.
    is_abandoned: bool,
}

/// The components that a leader needs to serve queries.
struct LeaderServices<'a> {
    leases: &'a mut LeaseExpiry,
    reads: &'a mut ReadIndex,
    membership: &'a mut MembershipChanges,
    revokes: &'a mut PendingRevokes,
    /// The remaining work budget for listing lease keys.
    listing: WorkBudget,
}

impl LeaderQueries {
    /// The earliest time at which a query times out or must be sent to the leader.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        let waiting = self.waiting.iter().map(|waiting| waiting.until.min(waiting.send_at));
        waiting.chain(self.requested.values().take(1).map(|requested| requested.until)).min()
    }

    /// Cancels the queries to the previous leader, so that they are retried with the next one.
    pub(super) fn leader_changed(&self, core: &mut SharedNodeState) {
        if !self.requested.is_empty() {
            core.effects.push_back(NodeEffect::WithdrawQueries);
        }
    }

    /// Fails all queries.
    pub(super) fn fail_all(&mut self, core: &mut SharedNodeState) {
        let requested = std::mem::take(&mut self.requested).into_values();
        self.waiting.drain(..).chain(requested).for_each(|waiting| fail_query(core, &waiting));
    }

    /// Marks the queries whose clients have gone.
    pub(super) fn abandon(&mut self, is_gone: impl Fn(Ticket) -> bool) {
        for waiting in self.waiting.iter_mut().chain(self.requested.values_mut()) {
            waiting.is_abandoned |=
                matches!(waiting.recipient, ReplyRecipient::Client(ticket) if is_gone(ticket));
        }
    }

    /// Serves the query if this member can do so now. Otherwise queues it for [`LeaderQueries::turn`]. On a
    /// leader, a keepalive extends its lease at once.
    pub(super) fn serve_or_queue(
        &mut self,
        core: &mut SharedNodeState,
        leases: &mut LeaseExpiry,
        reads: &mut ReadIndex,
        membership: &mut MembershipChanges,
        recipient: ReplyRecipient,
        query: PeerQuery,
    ) {
        let (query, is_confirmed) = match query {
            PeerQuery::Confirming(by, query) => (*query, core.raft.is_confirmed_by(by.member, by.term)),
            query => (query, false),
        };
        if let PeerQuery::RenewLease(id) = query {
            leases.renew_on_arrival(core, id);
            if core.leads() && !is_confirmed {
                reads.record_keepalive(core.now);
            }
        }

        // Keys are listed only in turns, where earlier queries go first.
        let mut leader = LeaderServices {
            leases,
            reads,
            membership,
            revokes: &mut self.revokes,
            listing: WorkBudget::new(0),
        };
        let (came, committed, until) = (core.now, core.raft.committed(), core.now + core.request_timeout());
        self.count += 1;
        let (number, send_at) = (self.count, came);
        let waiting = PendingLeaderQuery {
            number,
            recipient,
            query,
            came,
            committed,
            floor: core.raft.read_floor(),
            is_confirmed,
            until,
            send_at,
            is_abandoned: false,
        };
        if !leader.respond(core, &waiting) {
            self.waiting.push_back(waiting);
        }
    }

    /// Sends due queries to the leader, or serves them if this member leads by now. Fails those that have timed
    /// out, and those of other members that this one cannot serve promptly. Returns true if another turn must
    /// follow at once.
    pub(super) fn turn(
        &mut self,
        core: &mut SharedNodeState,
        leases: &mut LeaseExpiry,
        reads: &mut ReadIndex,
        membership: &mut MembershipChanges,
    ) -> bool {
        while let Some(late) = self.requested.first_entry().filter(|first| first.get().until <= core.now) {
            fail_query(core, &late.remove());
        }
        if self.waiting.is_empty() {
            return false;
        }
        let listing = WorkBudget::new(LEASE_LIST_UNITS);
        let mut leader = LeaderServices { leases, reads, membership, revokes: &mut self.revokes, listing };
        let other = core.leader().filter(|found| *found != core.own_id());
        for mut waiting in std::mem::take(&mut self.waiting) {
            if leader.respond(core, &waiting) {
                continue;
            }
            // Raft may already know that another member leads, while the leases do not.
            let leads = leader.leases.deadlines.is_some() && core.leads();
            let is_slow = core.applied < waiting.committed
                && core.now.since(waiting.came) >= Duration::from_millis(APPLY_WAIT_MILLISECONDS);
            let is_sent_away = matches!(waiting.recipient, ReplyRecipient::Member(_)) && (!leads || is_slow);
            if waiting.until <= core.now || is_sent_away {
                fail_query(core, &waiting);
                continue;
            }
            if waiting.send_at <= core.now {
                waiting.send_at = core.now + RETRY_INTERVAL;
                if let Some(member) = other {
                    let by =
                        core.raft.confirming_term().map(|term| Confirmation { member: core.own_id(), term });
                    let (requester, query) =
                        (QueryOrigin::Client(waiting.number), waiting.query.clone().confirming(by));
                    core.effects.push_back(NodeEffect::Query { member, requester, query });
                    self.requested.insert(waiting.number, waiting);
                    continue;
                }
            }
            self.waiting.push_back(waiting);
        }
        leader.listing.is_spent()
    }

    /// Passes the leader's response to the query with this `number` on to the client. A failed query is retried,
    /// unless its client has gone.
    pub(super) fn handle_response(
        &mut self,
        core: &mut SharedNodeState,
        reads: &mut ReadIndex,
        number: u64,
        response: Result<peers::PeerReply, CallFailed>,
    ) {
        // The query may have timed out.
        let Some(requested) = self.requested.remove(&number) else { return };
        let ReplyRecipient::Client(ticket) = requested.recipient else {
            unreachable!("other members are sent away")
        };
        let Some(reply) = response.ok().and_then(|response| client_reply_of(&requested.query, &response))
        else {
            if requested.is_abandoned {
                return fail_query(core, &requested);
            }
            return self
                .waiting
                .push_back(PendingLeaderQuery { send_at: core.now + RETRY_INTERVAL, ..requested });
        };
        if matches!(reply, SequencerReply::Renewed(0)) {
            // The responses to earlier renewals may still be in flight. They must not report the lease as
            // alive after this one has reported its end.
            let earlier = self.requested.range(..number).filter(|(_, other)| other.query == requested.query);
            for number in earlier.map(|(number, _)| *number).collect::<Vec<_>>() {
                let earlier = self.requested.remove(&number).expect("it was just listed");
                send_reply(core, earlier.recipient, &earlier.query, SequencerReply::Renewed(0));
            }
        }
        match reply {
            // The response includes the member list, and this member may not have applied the change yet.
            SequencerReply::Done => reads.add(core, ReadIndexRequester::Client(ticket)),
            reply => core.reply(ticket, reply),
        }
    }
}

impl LeaderServices<'_> {
    /// Serves the query as the leader, or hands it to the component that will reply. Returns false if it must stay
    /// queued, because this member does not lead, has not confirmed that or caught up yet, or has spent its work
    /// budget.
    fn respond(&mut self, core: &mut SharedNodeState, waiting: &PendingLeaderQuery) -> bool {
        let PendingLeaderQuery { recipient, query, came, committed, floor, is_confirmed, .. } = waiting;
        let Some(deadlines) = self.leases.deadlines.as_mut() else { return false };
        let knows_enough = core.applied >= *committed
            || matches!(query, PeerQuery::RenewLease(id) if core.applier.leases().get(*id).is_some()
                && !self.revokes.may_revoke(*id, core.applied, &core.committed, *committed));
        if !knows_enough {
            return false;
        }
        let reply = match query {
            // A deposed leader could renew a lease whose revoke its successor has committed. etcd accepts that for
            // three heartbeat intervals to save this confirmation round, but our guarantee that a renewed lease
            // was not revoked depends on it. A deposed leader could also report such a lease as alive, or a new
            // one as expired.
            PeerQuery::RenewLease(_) | PeerQuery::LeaseTimeToLive { .. }
                if !is_confirmed && !self.reads.has_led_since(core, *came) =>
            {
                return false;
            }
            PeerQuery::RenewLease(id) => match (deadlines.renew(*id, core.lease_time()), recipient) {
                (RenewalResult::Renewed(ttl), _) => {
                    core.counters.leases_renewed += 1;
                    if self.leases.has_ttl_checkpoint(core, *id) {
                        // The next leader must not use the remaining TTL that was checkpointed in the log, so the
                        // response waits until that checkpoint is cleared.
                        let cleared = LeaseCheckpoint { id: *id, remaining_ttl: 0 };
                        let waiter = RequestWaiter::KeepAlive(*recipient, *id, core.raft.term());
                        core.propose(LogOperation::LeaseCheckpoint(vec![cleared]), Some(waiter));
                        return true;
                    }
                    SequencerReply::Renewed(ttl)
                }
                (RenewalResult::Unknown, _) => SequencerReply::Renewed(0),
                (RenewalResult::Expiring, ReplyRecipient::Client(ticket)) => {
                    self.leases.wait_for_revoke(*ticket, *id);
                    return true;
                }
                // The other member retries until the lease is revoked.
                (RenewalResult::Expiring, ReplyRecipient::Member(_)) => {
                    SequencerReply::Rejected(RequestRejection::NotLeader)
                }
            },
            // A round finds a lower floor if the followers' disks are slow, or if another leader has replaced the entries.
            PeerQuery::LeaseTimeToLive { with_keys: true, .. }
                if core.applied < *floor && !self.reads.has_applied_round_since(core, *came) =>
            {
                return false;
            }
            PeerQuery::LeaseTimeToLive { with_keys: true, .. } if self.listing.is_spent() => return false,
            PeerQuery::LeaseTimeToLive { lease, with_keys } => {
                // The clock may not have been read since the grant or renewal, but time has passed. etcd
                // therefore reports less than the full TTL.
                let left = deadlines.remaining_seconds(*lease, core.lease_time() + Duration::from_nanos(1));
                let found = left.zip(core.applier.leases().get(*lease));
                SequencerReply::Remaining(found.map(|(ttl_seconds, lease)| LeaseLeft {
                    ttl_seconds,
                    granted_ttl_seconds: lease.ttl,
                    keys: lease.keys.iter().take_while(|_| *with_keys).map(|(key, _)| key.clone()).collect(),
                }))
            }
            PeerQuery::Promote { member, .. } => {
                let ReplyRecipient::Client(ticket) = recipient else {
                    unreachable!("a member has its own way")
                };
                self.membership.promote(core, *member, RequestWaiter::Client(*ticket));
                return true;
            }
            _ => unreachable!("nothing else is asked in a client's name"),
        };
        self.listing.charge(reply.units());
        send_reply(core, *recipient, query, reply);
        true
    }
}

/// Fails a query: with `NoLeader` if none is known, and otherwise as timed out or stopped.
fn fail_query(core: &mut SharedNodeState, waiting: &PendingLeaderQuery) {
    let rejection = if core.has_leader() { core.timed_out_or_stopped() } else { RequestRejection::NoLeader };
    send_reply(core, waiting.recipient, &waiting.query, SequencerReply::Rejected(rejection));
}

/// Sends a reply to a client or to another member.
pub(super) fn send_reply(
    core: &mut SharedNodeState,
    recipient: ReplyRecipient,
    query: &PeerQuery,
    reply: SequencerReply,
) {
    match recipient {
        ReplyRecipient::Client(ticket) => core.reply(ticket, reply),
        ReplyRecipient::Member(request) => {
            let response = peer_response_of(query, reply);
            core.effects.push_back(NodeEffect::Response(request, response));
        }
    }
}

/// Converts a reply for a client to the response for another member. Every rejection becomes "not the primary
/// lessor", which that member retries.
fn peer_response_of(query: &PeerQuery, reply: SequencerReply) -> PeerResponse {
    match (query, reply) {
        (_, SequencerReply::Renewed(0) | SequencerReply::Remaining(None)) => {
            PeerResponse::Failed { status: 404, text: "lease not found".to_owned() }
        }
        (PeerQuery::RenewLease(lease), SequencerReply::Renewed(ttl_seconds)) => {
            PeerResponse::LeaseRenewed { lease: *lease, ttl_seconds }
        }
        (PeerQuery::LeaseTimeToLive { lease, .. }, SequencerReply::Remaining(Some(left))) => {
            let LeaseLeft { ttl_seconds, granted_ttl_seconds, keys } = left;
            PeerResponse::LeaseTimeToLive { lease: *lease, ttl_seconds, granted_ttl_seconds, keys }
        }
        _ => not_primary_response(),
    }
}

/// Responds to a keepalive once the lease's checkpointed TTL has been cleared.
pub(super) fn respond_to_renewal(core: &mut SharedNodeState, recipient: ReplyRecipient, lease: LeaseId) {
    let ttl = core.applier.leases().get(lease).map_or(0, |lease| lease.ttl);
    send_reply(core, recipient, &PeerQuery::RenewLease(lease), SequencerReply::Renewed(ttl));
}

/// Responds to a `Members`, `Versions` or `IsDowngradeEnabled` query, which any member can serve. Panics on
/// others.
pub(super) fn immediate_response(core: &SharedNodeState, query: &PeerQuery) -> PeerResponse {
    match query {
        PeerQuery::Members => PeerResponse::Members(core.members().to_vec()),
        PeerQuery::Versions => {
            PeerResponse::ClusterVersion(core.applier.cluster_version().map(|version| version.to_string()))
        }
        PeerQuery::IsDowngradeEnabled => {
            PeerResponse::IsDowngradeEnabled(core.applier.downgrade_target().is_some())
        }
        _ => unreachable!("they are answered elsewhere"),
    }
}

/// Converts the leader's response to the reply for the client; `None` if the query must be retried.
fn client_reply_of(query: &PeerQuery, response: &peers::PeerReply) -> Option<SequencerReply> {
    let is_about = |text: &[u8]| response.body.windows(text.len()).any(|part| part == text);
    Some(match (query, response.status) {
        (PeerQuery::Promote { .. }, 200) => SequencerReply::Done,
        (PeerQuery::Promote { .. }, 404) => SequencerReply::Rejected(RequestRejection::MemberNotFound),
        (PeerQuery::Promote { .. }, 412) if is_about(b"in sync") => {
            SequencerReply::Rejected(RequestRejection::LearnerNotReady)
        }
        (PeerQuery::Promote { .. }, 412) if is_about(b"not enough") => {
            SequencerReply::Rejected(RequestRejection::NotEnoughStarted)
        }
        (PeerQuery::Promote { .. }, 412) => SequencerReply::Rejected(RequestRejection::NotLearner),
        (PeerQuery::RenewLease(_), 200) => SequencerReply::Renewed(response.renewed_seconds()?),
        (PeerQuery::RenewLease(_), 404) => SequencerReply::Renewed(0),
        // The response contains the keys, because this member may not know the lease yet, or may have different
        // keys for it.
        (_, 200) => SequencerReply::Remaining(Some(response.lease()?)),
        (_, 404) => SequencerReply::Remaining(None),
        _ => return None,
    })
}

/// The error response of a member that does not lead.
pub(super) fn not_primary_response() -> PeerResponse {
    PeerResponse::Failed { status: 400, text: status::NOT_PRIMARY_LESSOR.message.into_owned() }
}
