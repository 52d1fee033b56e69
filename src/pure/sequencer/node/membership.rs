//! Membership changes.
//!
//! A change is checked twice. The proposing member checks whether it could lose quorum
//! (`--strict-reconfig-check`), and every member checks it when it is applied.

use std::collections::VecDeque;
use std::time::Duration;

use super::core::SharedNodeState;
use super::effects::NodeEffect;
use super::leader_transfer::LeaderTransfer;
use super::messages::{RequestRejection, Ticket};
use super::read_index::{ReadIndex, ReadIndexRequester};
use super::reports::{NodeReport, TransferReason};
use super::requests::RequestWaiter;
use etchd_consensus::cluster::change::MembershipError;
use etchd_consensus::cluster::{Member, context, urls};
use etchd_consensus::peers::{PeerRequest, PeerResponse};
use etchd_consensus::raft::{
    ConfChange, ConfChangeKind, Entry, EntryKind, MemberId, Message, MessageKind, ProposeRejected,
};
use etchd_state::apply::{ApplyError, ApplyOutcome};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LogIndex, Term};

/// A member counts as connected once it has been continuously connected for this long, as in etcd.
const STABLE: Duration = Duration::from_secs(5);
/// A removed member keeps running for this long, so that the others learn of the removal.
const FAREWELL: Duration = Duration::from_secs(1);
/// The election timeouts for which a removed member waits for the last voter's next vote request.
const FAREWELL_ELECTIONS: u32 = 10;
/// A learner whose promotion failed retries after this time.
const PROMOTION_RETRY: Duration = Duration::from_secs(1);

/// etcd's error texts for rejected promotions.
const NOT_LEARNER: &str = "membership: can only promote a learner member";
const NOT_FOUND: &str = "membership: ID not found";

/// The membership changes that this member has pending.
#[derive(Default)]
pub(super) struct MembershipChanges {
    /// Changes that were not applied yet. They are proposed one at a time.
    wanted: VecDeque<PendingChange>,
    /// When this member stops, because it was removed from the cluster.
    leaves_at: Option<Monotonic>,
    /// Set on a member that continues without the others. Changes up to this entry have no effect in Raft.
    former: Option<LogIndex>,
    /// When this learner next requests its promotion.
    promote_at: Option<Monotonic>,
}

struct PendingChange {
    change: ConfChange,
    /// The term and time at which the change was last sent to a leader.
    given: Option<(Term, Monotonic)>,
    /// True if the change removes this member, which led and has already tried to transfer leadership.
    has_given_way: bool,
}

impl PendingChange {
    fn new(change: ConfChange) -> PendingChange {
        PendingChange { change, given: None, has_given_way: false }
    }
}

impl MembershipChanges {
    /// The earliest time at which to resend a change, to exit after removal, or to retry this learner's promotion.
    pub(super) fn next_timeout(&self, core: &SharedNodeState) -> Option<Monotonic> {
        let again =
            self.wanted.front().and_then(|wanted| wanted.given).map(|(_, since)| resend_time(core, since));
        [again, self.leaves_at, self.promote_at].into_iter().flatten().min()
    }

    /// True until every pending change has been applied or has timed out.
    pub(super) fn has_pending_change(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Queues a membership change for proposal if it passes `check_change`. Otherwise notifies `waiter` of the
    /// rejection.
    pub(super) fn change(&mut self, core: &mut SharedNodeState, change: ConfChange, waiter: RequestWaiter) {
        let Err(rejection) = MembershipChanges::check_change(core, &change) else {
            core.wait_for(change.id, waiter);
            return self.wanted.push_back(PendingChange::new(change));
        };
        let is_known = || core.members().iter().any(|member| member.id == change.member.0);
        if core.leads() && change.kind == ConfChangeKind::AddNode && is_known() {
            core.counters.add_rejected_promotion(&rejection.status().message);
        }
        match waiter {
            RequestWaiter::Client(ticket) => core.reject(ticket, rejection),
            RequestWaiter::Member(request) => {
                let status = if rejection == RequestRejection::MemberNotFound { 404 } else { 412 };
                let text = rejection.status().message.into_owned();
                core.effects.push_back(NodeEffect::Response(request, PeerResponse::Failed { status, text }));
            }
            RequestWaiter::Vote => self.promotion_failed(core),
            _ => unreachable!("a member wants no other changes of its own"),
        }
    }

    /// On the leader, queues two kinds of forwarded membership change instead of passing them to Raft. Returns true
    /// if it has consumed `message`. The leader's own removal must wait for a leadership transfer. A URL update
    /// must wait for the previous change, because Raft would drop it, and its sender does not retry.
    pub(super) fn intercept_forwarded_change(
        &mut self,
        core: &mut SharedNodeState,
        message: &Message,
    ) -> bool {
        let [Entry { kind: EntryKind::ConfChange, payload, .. }] = &message.entries[..] else { return false };
        if message.kind != MessageKind::Propose || message.to != core.own_id() || !core.leads() {
            return false;
        }
        let Some(change) = ConfChange::decode(payload) else { return false };
        if change.kind != ConfChangeKind::UpdateNode && !removes_itself(core, &change) {
            return false;
        }
        // The other member may repeat its proposal until it is applied.
        if core.requests.waiter(change.id).is_none() {
            core.wait_for(change.id, RequestWaiter::ForwardedChange);
            self.wanted.push_back(PendingChange::new(change));
        }
        true
    }

    /// Queues the promotion of a learner to voter, or rejects it as `change` does. Called on the leader, or on the
    /// learner itself.
    pub(super) fn promote(&mut self, core: &mut SharedNodeState, learner: MemberId, waiter: RequestWaiter) {
        let context = context::encode_promotion(learner.0).into();
        let id = core.requests.next_id();
        let change = ConfChange { id, kind: ConfChangeKind::AddNode, member: learner, context };
        self.change(core, change, waiter);
    }

    /// With `--auto-promote`, starts a linearizable read, after which this learner proposes its own promotion. Does
    /// nothing while it `lacks_space` (quota or memory). It does not ask the leader, which accepts that request
    /// only from an authorized user, and a member is not a user.
    pub(super) fn request_promotion(
        &mut self,
        core: &SharedNodeState,
        reads: &mut ReadIndex,
        lacks_space: bool,
    ) {
        let is_learner = core.raft.conf_state().learners.contains(&core.own_id());
        if !core.policy.requests_promotion
            || !is_learner
            || !core.is_ready()
            || !core.has_leader()
            || lacks_space
        {
            self.promote_at = None;
        } else if self.promote_at.is_none_or(|at| at <= core.now) {
            // The read and the change that follow always end, and then set the time for the next attempt.
            self.promote_at = Some(core.now + 3 * core.request_timeout());
            reads.add(core, ReadIndexRequester::Learner);
        }
    }

    /// Schedules a retry of this learner's promotion, which failed because there is no quorum or too few members
    /// have started.
    pub(super) fn promotion_failed(&mut self, core: &SharedNodeState) {
        self.promote_at = Some(core.now + PROMOTION_RETRY);
    }

    /// Rejects a duplicate peer URL, a new member that could not reach this one, and the promotion of an unknown
    /// or lagging learner. With `--strict-reconfig-check`, also checks that enough members have started and are
    /// connected for a quorum.
    fn check_change(core: &SharedNodeState, change: &ConfChange) -> Result<(), RequestRejection> {
        let own = core.config.member_id;
        let is_there = |member: &Member| {
            member.id == own
                || core
                    .connected_since(MemberId(member.id))
                    .is_some_and(|since| core.now.since(since) >= STABLE)
        };
        let voters = || core.members().iter().filter(|member| !member.is_learner);
        let others = || voters().filter(|member| member.id != change.member.0);
        let started = others().filter(|member| !member.name.is_empty()).count();
        let known = core.members().iter().find(|member| member.id == change.member.0);
        let majority = |members: usize| members / 2 + 1;
        let context = context::decode(change.member.0, &change.context);
        let is_promotion = context.as_ref().is_some_and(|context| context.is_promotion);
        if !is_promotion
            && context.is_some_and(|context| has_equivalent_peer_url(&context.member, core.members()))
        {
            return Err(RequestRejection::UrlTaken);
        }
        if is_promotion && known.is_none() {
            return Err(RequestRejection::MemberNotFound);
        }
        let is_new = known.is_none()
            && matches!(change.kind, ConfChangeKind::AddNode | ConfChangeKind::AddLearnerNode);
        if is_new && !core.config.can_be_joined {
            return Err(RequestRejection::Unhealthy);
        }
        // A learner that proposes its own promotion has already confirmed that it is ready.
        if is_promotion && change.member.0 != own && !is_ready_to_vote(core, change.member) {
            return Err(RequestRejection::LearnerNotReady);
        }
        if !core.policy.is_strict {
            return Ok(());
        }
        match change.kind {
            ConfChangeKind::UpdateNode => return Ok(()),
            ConfChangeKind::RemoveNode => {
                let Some(member) = known.filter(|member| !member.is_learner) else { return Ok(()) };
                if started < majority(others().count()) {
                    return Err(RequestRejection::NotEnoughStarted);
                }
                // Removing a disconnected member does not weaken the quorum.
                if member.id != own && core.connected_since(MemberId(member.id)).is_none() {
                    return Ok(());
                }
                let there = voters().filter(|member| is_there(member)).count();
                let is_enough = there > majority(others().count());
                return if is_enough { Ok(()) } else { Err(RequestRejection::Unhealthy) };
            }
            // The learner has started. Otherwise it would not be ready.
            ConfChangeKind::AddNode if is_promotion => {
                let is_enough = started + 1 >= majority(voters().count() + 1);
                return if is_enough { Ok(()) } else { Err(RequestRejection::NotEnoughStarted) };
            }
            ConfChangeKind::AddNode => {
                // A cluster of one member could not grow otherwise.
                let is_second = started == 1 && others().count() == 1;
                if !is_second && started < majority(others().count() + 1) {
                    return Err(RequestRejection::NotEnoughStarted);
                }
            }
            ConfChangeKind::AddLearnerNode => {}
        }
        let (there, all) = (voters().filter(|member| is_there(member)).count(), voters().count());
        // The new member counts as disconnected at first.
        if all == 1 || there >= majority(all + 1) { Ok(()) } else { Err(RequestRejection::Unhealthy) }
    }

    /// Times out the pending change of a client that has gone. If no leader has the change yet, it is dropped.
    pub(super) fn give_up(&self, core: &mut SharedNodeState, ticket: Ticket) {
        let is_its =
            |id: &u64| matches!(core.requests.waiter(*id), Some(RequestWaiter::Client(of)) if *of == ticket);
        if let Some(id) = self.wanted.iter().map(|wanted| wanted.change.id).find(is_its) {
            core.requests.take_waiter(id);
            core.reject(ticket, RequestRejection::TimedOut);
        }
    }

    /// Passes changes to Raft, one at a time.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState, transfer: &mut LeaderTransfer) {
        // A change without a waiter was applied or abandoned.
        self.wanted.retain(|wanted| core.requests.waiter(wanted.change.id).is_some());
        if let Some(wanted) = self.wanted.front_mut() {
            send_to_leader(core, transfer, wanted);
        }
    }

    /// Prepares for a snapshot install. Stops resending changes that a leader already has, because the snapshot may
    /// contain them. Also stops removing the other members for `--force-new-cluster`: the snapshot's sender must
    /// stay.
    pub(super) fn begin_install(&mut self) {
        self.wanted.retain(|wanted| wanted.given.is_none());
        self.former = None;
    }

    /// Prepares `--force-new-cluster`: membership changes that are already in the log will not affect Raft, whose
    /// configuration must already have no other voter.
    pub(super) fn prepare_forced_cluster(&mut self, core: &SharedNodeState) {
        self.former = Some(core.raft.last_index());
    }

    /// For `--force-new-cluster`, queues the removal of one other member, or first this member's promotion if it is
    /// a learner. Returns false if there is nothing to do. Startup repeats this before it publishes the member's
    /// attributes.
    pub(super) fn remove_next_previous_member(&mut self, core: &mut SharedNodeState) -> bool {
        let (own, members) = (core.config.member_id, core.members());
        let Some(itself) = members.iter().find(|member| member.id == own) else { return false };
        let (kind, member, context) = match members.iter().find(|member| member.id != own) {
            _ if self.former.is_none() => return false,
            _ if itself.is_learner => (ConfChangeKind::AddNode, own, context::encode_promotion(own)),
            Some(other) => (ConfChangeKind::RemoveNode, other.id, Vec::new()),
            None => return false,
        };
        let id = core.requests.next_id();
        let change = ConfChange { id, kind, member: MemberId(member), context: context.into() };
        core.wait_for(id, RequestWaiter::FormerMemberRemoved);
        self.wanted.push_back(PendingChange::new(change));
        true
    }

    /// Applies a membership change to the state and to Raft. If it removes this member, its exit is scheduled.
    /// Returns the id of its request, if it has one, and the outcome. Panics if the change cannot be decoded.
    pub(super) fn apply(&mut self, core: &mut SharedNodeState, entry: &Entry) -> (Option<u64>, ApplyOutcome) {
        let change = ConfChange::decode(&entry.payload);
        let (learners_max, members) = (core.policy.learners_max, core.members().len());
        let former = change.as_ref().and_then(|change| find_member(core, change.member));
        let result = change.as_ref().map_or(Err(MembershipError::Unreadable), |change| {
            core.applier.change_members(change, learners_max)
        });
        let Some(change) = change.filter(|_| result != Err(MembershipError::Unreadable)) else {
            panic!(
                "log entry {} contains a membership change that this version does not support; start the version that wrote it",
                entry.index.0
            )
        };
        let counts = result.is_ok() && self.former.is_none_or(|former| entry.index > former);
        let is_hidden =
            core.bugs().hides_promotions && former.as_ref().is_some_and(|member| member.is_learner);
        let counts = counts && !(is_hidden && change.kind == ConfChangeKind::AddNode);
        core.raft.apply_conf_change(counts.then_some(&change)).expect("a voter is left");
        if change.kind == ConfChangeKind::AddNode && core.leads() {
            match result {
                Ok(()) if core.members().len() == members => core.counters.promotions += 1,
                Err(MembershipError::NotLearner) => core.counters.add_rejected_promotion(NOT_LEARNER),
                Err(MembershipError::NotFound) => core.counters.add_rejected_promotion(NOT_FOUND),
                _ => {}
            }
        }
        if result.is_ok() && removes_itself(core, &change) {
            self.leaves_at = Some(core.now + FAREWELL);
        }
        if result.is_ok() {
            report_change(core, entry.index, &change, former);
        }
        let outcome = result
            .map_or_else(|void| ApplyOutcome::Failed(ApplyError::Members(void)), |()| ApplyOutcome::Members);
        (Some(change.id).filter(|id| *id != 0), outcome)
    }

    /// True if this member was removed, and the others have had time to learn of it.
    pub(super) fn has_left(&self, now: Monotonic) -> bool {
        self.leaves_at.is_some_and(|at| at <= now)
    }

    /// Postpones the exit of this removed member if `message` is a vote request of the only remaining voter. That
    /// voter has not learned that the removal is committed, and could never be elected alone. A message that shows
    /// the commit shortens the wait again.
    pub(super) fn adjust_exit_time(&mut self, core: &SharedNodeState, message: &Message) {
        let Some(at) = self.leaves_at.as_mut().filter(|_| core.raft.conf_state().voters.len() == 1) else {
            return;
        };
        if matches!(message.kind, MessageKind::PreVote | MessageKind::Vote) {
            *at = core.now + FAREWELL_ELECTIONS * core.config.election_timeout;
        } else if message.commit >= core.applied {
            *at = (*at).min(core.now + FAREWELL);
        }
    }
}

/// A copy of the current member with this id.
fn find_member(core: &SharedNodeState, id: MemberId) -> Option<Member> {
    core.members().iter().find(|member| member.id == id.0).cloned()
}

/// Reports a change that was applied. `former` is the member as it was before, if there was one.
fn report_change(core: &mut SharedNodeState, index: LogIndex, change: &ConfChange, former: Option<Member>) {
    let changed = match (former, find_member(core, change.member)) {
        (None, Some(added)) => NodeReport::MemberAdded(added),
        (Some(removed), None) => NodeReport::MemberRemoved(removed),
        (Some(before), Some(now)) if before.is_learner && !now.is_learner => {
            NodeReport::MemberPromoted(change.member)
        }
        (Some(_), Some(updated)) => NodeReport::MemberUpdated(updated),
        (None, None) => return,
    };
    core.report_effect(index, changed);
}

/// True if `change` removes this member from the cluster.
fn removes_itself(core: &SharedNodeState, change: &ConfChange) -> bool {
    change.kind == ConfChangeKind::RemoveNode && change.member == core.own_id()
}

/// False for a learner that has less than 90 % of the leader's log, which is etcd's condition for promotion.
fn is_ready_to_vote(core: &SharedNodeState, learner: MemberId) -> bool {
    let has = core.raft.match_index(learner).unwrap_or(LogIndex(0));
    !core.raft.conf_state().learners.contains(&learner) || has.0 * 10 >= core.raft.last_index().0 * 9
}

/// When to resend a change that was last sent at `given`. The leader may have lost it, or had to finish another one
/// first.
fn resend_time(core: &SharedNodeState, given: Monotonic) -> Monotonic {
    given + core.config.election_timeout / 2
}

/// Proposes a change unless it is already in flight. A change that may have been lost is resent, which is harmless
/// because a duplicate has no effect. URL updates are never resent, because a duplicate could undo a later one.
fn send_to_leader(core: &mut SharedNodeState, transfer: &mut LeaderTransfer, wanted: &mut PendingChange) {
    let term = core.raft.term();
    let is_due = wanted.given.is_none_or(|(given, since)| {
        let is_lost = given != term || !core.leads() && core.now >= resend_time(core, since);
        is_lost && wanted.change.kind != ConfChangeKind::UpdateNode
    });
    if !is_due {
        return;
    }
    // etcd members notice only after an election timeout that their leader was removed. So leadership is
    // transferred first, and the new leader gets the change. If none takes over in time, this member proposes the
    // change itself.
    if core.leads() && removes_itself(core, &wanted.change) && !wanted.has_given_way {
        wanted.has_given_way = true;
        transfer.begin(core, TransferReason::Removal);
    }
    match core.raft.propose_conf_change(&wanted.change) {
        Ok(()) => wanted.given = Some((term, core.now)),
        Err(ProposeRejected::NoLeader | ProposeRejected::Full | ProposeRejected::ConfChangePending) => {}
    }
}

/// Sends another member the result of the promotion that it requested.
pub(super) fn respond_to_promotion(core: &mut SharedNodeState, request: PeerRequest, outcome: &ApplyOutcome) {
    let response = match outcome {
        ApplyOutcome::Failed(ApplyError::Members(MembershipError::NotLearner)) => {
            PeerResponse::Failed { status: 412, text: NOT_LEARNER.to_owned() }
        }
        ApplyOutcome::Failed(_) => PeerResponse::Failed { status: 404, text: NOT_FOUND.to_owned() },
        _ => PeerResponse::Members(core.members().to_vec()),
    };
    core.effects.push_back(NodeEffect::Response(request, response));
}

/// True if another member has one of this member's peer URLs in a different spelling. The check at apply time only
/// finds identical strings, because etcd members must reach the same result.
fn has_equivalent_peer_url(member: &Member, members: &[Member]) -> bool {
    let mut taken = members.iter().filter(|other| other.id != member.id).flat_map(|other| &other.peer_urls);
    taken.any(|taken| member.peer_urls.iter().any(|url| url != taken && urls::are_same(url, taken)))
}
