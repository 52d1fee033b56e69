//! The state that all parts of the node use: Raft, the replicated state, effects and replies, and the time.
//!
//! A part that needs more gets it as an argument, so that its signature shows what it depends on.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::config::{ClusterPolicy, NodeConfig};
use super::counters::NodeCounters;
use super::effects::NodeEffect;
use super::fatal_error::FatalError;
use super::injected_bugs::InjectedBugs;
#[cfg(any(test, feature = "testing"))]
use super::injected_bugs::MessageLog;
use super::messages::{FromSequencer, QueryOrigin, RequestRejection, SequencerReply, Ticket};
use super::reports::NodeReport;
use super::requests::{PendingRequests, RequestWaiter};
use super::settings::{Operator, SettingsChange, SettingsChanged};
use super::startup::StartupSequence;
use etchd_consensus::cluster::Member;
use etchd_consensus::peers::{LockRules, PeerQuery};
use etchd_consensus::raft::{Entry, MemberId, Raft, RaftRole, RaftStatus, RepairState};
use etchd_consensus::repair::RepairMarker;
use etchd_state::api::log_payload;
use etchd_state::api::requests::{InternalRequest, LogOperation};
use etchd_state::apply::Applier;
use etchd_state::auth::ROOT;
use etchd_stdx::fetch::FetchWait;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LogIndex, Term};
use etchd_stdx::work::WorkBudget;
use etchd_store::files::{FileJob, JobToken};

/// The base request timeout. As in etcd, two election timeouts are added to allow for a leader change.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The progress of the member's shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopState {
    /// The member serves.
    No,
    /// It finishes its pending requests.
    Finishing,
    /// It accepts no more proposals and entries.
    Done,
}

/// The shared state. Only the node and its parts change it.
pub struct SharedNodeState {
    pub(super) config: NodeConfig,
    pub(super) policy: ClusterPolicy,
    /// True if the member was started as a shadow; see [`SharedNodeState::is_shadow`].
    pub(super) started_as_shadow: bool,
    pub(super) raft: Raft,
    pub(super) applier: Applier,
    pub(super) requests: PendingRequests,
    /// Entries in ascending order that are committed, but not applied yet.
    pub(super) committed: VecDeque<Entry>,
    /// The last entry that was in the log when the process began. Its effect and those of all entries before
    /// it were reported by an earlier process.
    pub(super) reported_to: LogIndex,
    /// The last entry that was applied, and its term.
    pub(super) applied: LogIndex,
    pub(super) applied_term: Term,
    pub(super) startup: StartupSequence,
    pub(super) has_confirmed_members: bool,
    /// The time at which a write of another member's client was last applied.
    pub(super) others_wrote_at: Option<Monotonic>,
    /// The Lock and Campaign behaviour that all voters are known to have.
    pub(super) lock_rules: LockRules,
    /// True if another voter is known to run etcd.
    pub(super) has_etcd_voter: bool,
    /// The other voters that run this release of etchd.
    pub(super) voters_of_release: Vec<MemberId>,
    /// True if this member has seen a downgrade lower the cluster's version from its own.
    pub(super) was_downgraded: bool,
    /// For each connected peer, the time since which it has been continuously connected.
    pub(super) connected: Vec<(MemberId, Monotonic)>,
    /// The time that was passed with the last call.
    pub(super) now: Monotonic,
    /// True if this member was the whole cluster when the last turn began, so that there is no other member to
    /// notify or query.
    pub(super) is_alone: bool,
    pub(super) stop: StopState,
    /// True if something that views show has changed since the last one was published.
    pub(super) is_view_outdated: bool,
    pub(super) fatal_error: Option<FatalError>,
    /// Corruption that becomes the fatal error once this member no longer leads.
    pub(super) found_corruption: Option<FatalError>,
    /// The repair from the peers that this process has begun or resumed, until it is complete.
    pub(super) repair: Option<RepairMarker>,
    /// Replies that are sent after the next view was published.
    pub(super) replies: Vec<FromSequencer>,
    pub(super) effects: VecDeque<NodeEffect>,
    /// The number of file jobs in flight.
    pub(super) file_jobs: usize,
    pub(super) counters: NodeCounters,
    #[cfg(any(test, feature = "testing"))]
    pub(super) bugs: InjectedBugs,
    #[cfg(any(test, feature = "testing"))]
    pub(super) message_log: MessageLog,
}

/// The status of the member, for the event loop.
impl SharedNodeState {
    /// True once the member has published its attributes and trusts its member list, so that clients may be
    /// served.
    pub fn is_ready(&self) -> bool {
        self.startup == StartupSequence::Ready && !self.doubts_members()
            || self.bugs().serves_during_repair && self.repair.is_some()
    }

    /// Raft's state while this member replaces its corrupt data with its peers'. `None` without such a repair, or
    /// once the durable log has caught up to the repair's `VoteFloor`.
    pub fn repair(&self) -> Option<&RepairState> {
        self.raft.repair()
    }

    /// True while the member waits for others to confirm its list of members.
    pub fn doubts_members(&self) -> bool {
        self.raft.doubts_members()
    }

    /// True if all learners and a majority of the voters have confirmed this member's member list, so that no later
    /// start has to check it.
    pub fn has_confirmed_members(&self) -> bool {
        self.has_confirmed_members
    }

    /// True while startup waits for the entry with this member's name and client URLs to be applied. Until then the
    /// state shows those of the previous start.
    pub fn is_publishing(&self) -> bool {
        matches!(self.startup, StartupSequence::Publishing(_))
    }

    /// True if the data with which this member started differs from its peers'. It must not serve.
    pub fn data_differs_from_peers(&self) -> bool {
        self.startup == StartupSequence::DataDiffers
    }

    /// Why this member has to exit, if it does.
    pub fn fatal_error(&self) -> Option<&FatalError> {
        self.fatal_error.as_ref()
    }

    /// True if this member leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.raft.role() == RaftRole::Leader
    }

    /// The leader, if it is known.
    pub fn leader(&self) -> Option<MemberId> {
        self.raft.leader()
    }

    /// True if proposals are waiting because Raft had no leader or no capacity for them.
    pub fn has_deferred_proposals(&self) -> bool {
        self.requests.are_deferred()
    }

    /// True from the moment Raft accepts a leader's snapshot until its state is served.
    pub fn is_installing(&self) -> bool {
        self.raft.is_installing()
    }

    /// True if a leader is known.
    pub fn has_leader(&self) -> bool {
        self.raft.leader().is_some()
    }

    /// The number of entries that were applied, and the number that are known to be committed.
    pub fn applied_and_committed(&self) -> (u64, u64) {
        (self.applied.0, self.raft.committed().0)
    }

    /// The members, sorted by id.
    pub fn members(&self) -> &Arc<Vec<Member>> {
        self.applier.members()
    }

    /// The ids of removed members.
    pub fn removed_members(&self) -> Vec<MemberId> {
        if self.bugs().forgets_removed {
            return Vec::new();
        }
        self.applier.removed_members().ids.iter().copied().map(MemberId).collect()
    }

    /// Applies an operator's change of the runtime settings, and logs it. Returns true if the auto-compaction
    /// setting changed, so the compactor must restart.
    pub(super) fn change_settings(&mut self, (change, by): (SettingsChange, Operator)) -> bool {
        let before = self.config.settings;
        let settings = before.changed(change);
        if settings != before {
            self.config.settings = settings;
            self.is_view_outdated = true;
            self.report(NodeReport::SettingsChanged(Box::new(SettingsChanged {
                before,
                after: settings,
                by,
            })));
        }
        settings.auto_compaction != before.auto_compaction
    }

    /// The size of the data, as the quota counts it.
    pub fn data_bytes(&self) -> u64 {
        self.applier.store().bytes().total
    }

    /// What this member knows of its Raft group, for debugging.
    pub fn raft_status(&self) -> RaftStatus {
        RaftStatus { applied: self.applied.0, ..self.raft.status() }
    }

    /// The counters for the metrics.
    pub fn counters(&self) -> &NodeCounters {
        &self.counters
    }
}

impl SharedNodeState {
    /// The bugs that a test has injected.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn bugs(&self) -> &InjectedBugs {
        &self.bugs
    }

    /// No bugs. A constant lets the compiler remove the injected bugs from a release.
    #[cfg(not(any(test, feature = "testing")))]
    pub(super) const fn bugs(&self) -> &'static InjectedBugs {
        &InjectedBugs::NONE
    }

    /// The id of this member.
    pub fn own_id(&self) -> MemberId {
        MemberId(self.config.member_id)
    }

    /// True if this is the only member. False for a follower that replays the cluster's first entries, even while
    /// they list only one member.
    pub(super) fn is_whole_cluster(&self) -> bool {
        self.raft.is_alone() && (self.leads() || !self.has_leader())
    }

    /// True while this member is a shadow: a learner that only compares its data with the voters'. Once promoted it
    /// is an ordinary member, because the quorum depends on it.
    pub(super) fn is_shadow(&self) -> bool {
        self.started_as_shadow && !self.raft.conf_state().voters.contains(&self.own_id())
    }

    /// The time since which a stream from another member has been open, or `None` if there is none.
    pub(super) fn connected_since(&self, member: MemberId) -> Option<Monotonic> {
        self.connected.iter().find(|(id, _)| *id == member).map(|(_, since)| *since)
    }

    /// True if this member and the voters that have a stream open to it form a quorum.
    pub(super) fn is_connected_to_majority(&self) -> bool {
        let conf = self.raft.conf_state();
        let is_heard = |id: &&MemberId| **id == self.own_id() || self.connected_since(**id).is_some();
        conf.voters.iter().filter(is_heard).count() >= conf.quorum()
    }

    /// How long a request may take.
    pub(super) fn request_timeout(&self) -> Duration {
        REQUEST_TIMEOUT + 2 * self.config.election_timeout
    }

    /// The time for leases. It is the monotonic time, unless a test has injected a bug.
    pub(super) fn lease_time(&self) -> Monotonic {
        Monotonic(self.now.0.saturating_add_signed(self.bugs().wall_ahead))
    }

    /// Converts a `lease_time` back to monotonic time. They differ only if a test has injected a bug.
    pub(super) fn lease_time_to_monotonic(&self, at: Monotonic) -> Monotonic {
        Monotonic(at.0.saturating_add_signed(-self.bugs().wall_ahead))
    }

    /// Logs `effect`, a change made by the entry at `index`, unless that entry was already in the log when the
    /// process started.
    pub(super) fn report_effect(&mut self, index: LogIndex, effect: NodeReport) {
        if index > self.reported_to {
            self.report(effect);
        }
    }

    /// Queues a reply until the next view is published, so that the client can read its own write.
    pub(super) fn reply(&mut self, ticket: Ticket, reply: SequencerReply) {
        self.replies.push(FromSequencer::new(ticket, reply));
    }

    /// Queues an error reply for the client request that `ticket` identifies.
    pub(super) fn reject(&mut self, ticket: Ticket, rejection: RequestRejection) {
        self.reply(ticket, SequencerReply::Rejected(rejection));
    }

    /// Queues a message for the operator's log.
    pub(super) fn report(&mut self, report: NodeReport) {
        self.effects.push_back(NodeEffect::Report(report));
    }

    /// Queues a file job for a background thread. `token` comes back with its result.
    pub(super) fn start_job(&mut self, token: JobToken, job: FileJob) {
        self.file_jobs += 1;
        self.effects.push_back(NodeEffect::File(token, job));
    }

    /// If `work` has stopped at records that must be read from disk, starts that read and sets `wait` to track it.
    /// The caller must not continue the operation until `wait` is over.
    #[inline]
    pub(super) fn fetch(&mut self, work: &mut WorkBudget, wait: &mut FetchWait) {
        if let Some(fetch) = work.take_fetch() {
            *wait = fetch.waiter();
            self.effects.push_back(NodeEffect::Fetch(fetch));
        }
    }

    /// Sends a query to all other members, and returns their number.
    pub(super) fn query_others(&mut self, requester: QueryOrigin, query: &PeerQuery) -> usize {
        let (own, before) = (self.own_id(), self.effects.len());
        let others = self.applier.members().iter().map(|member| MemberId(member.id));
        let requested = others.filter(|member| *member != own);
        self.effects.extend(requested.map(|member| NodeEffect::Query {
            member,
            requester,
            query: query.clone(),
        }));
        self.effects.len() - before
    }

    /// Registers `waiter` for the request with this id. It is notified when the request is applied or abandoned.
    pub(super) fn wait_for(&mut self, id: u64, waiter: RequestWaiter) {
        self.wait_with_reservation(id, waiter, 0);
    }

    /// Like [`SharedNodeState::wait_for`], and reserves `bytes` of memory until the request is applied or
    /// abandoned. The request gets a deadline unless this is the only member.
    pub(super) fn wait_with_reservation(&mut self, id: u64, waiter: RequestWaiter, bytes: u64) {
        let deadline = (!self.is_alone).then(|| self.now + self.request_timeout());
        self.requests.wait(id, waiter, bytes, deadline);
    }

    /// Updates `is_alone`. Once a sole member has a peer, its pending requests can get lost, so they get
    /// deadlines.
    pub(super) fn update_is_alone(&mut self) {
        let is_alone = self.is_whole_cluster();
        if std::mem::replace(&mut self.is_alone, is_alone) && !is_alone {
            self.requests.set_deadlines(self.now + self.request_timeout());
        }
    }

    /// The memory that log entries take. On a sole member, entries leave Raft when they are committed, so this
    /// sums them, in time linear in their number.
    pub(super) fn log_bytes(&self) -> u64 {
        let committed = self.committed.iter().map(|entry| entry.payload.len() + size_of::<Entry>());
        (self.raft.log_bytes() + if self.raft.is_alone() { committed.sum() } else { 0 }) as u64
    }

    /// Queues a Raft proposal of the member's own, not a client's. `waiter` is notified when it is applied or
    /// abandoned.
    pub(super) fn propose(&mut self, operation: LogOperation, waiter: Option<RequestWaiter>) {
        let (id, payload) = self.encode(operation);
        self.requests.push(id, payload);
        if let Some(waiter) = waiter {
            self.wait_for(id, waiter);
        }
    }

    /// Encodes an operation that the member itself proposes, and returns its request id and log payload. The
    /// operation runs as root, who may do anything. That user exists whenever authentication is enabled, even if it
    /// is enabled just before the entry is applied.
    pub(super) fn encode(&mut self, operation: LogOperation) -> (u64, Bytes) {
        let id = self.requests.next_id();
        let (username, auth_revision) = (ROOT.to_owned(), self.applier.auth().revision());
        let request = InternalRequest { id, username, auth_revision, operation };
        (id, log_payload::encode(&request).into())
    }

    /// The time that the event loop passed with its latest call.
    pub fn now(&self) -> Monotonic {
        self.now
    }

    /// True if the cluster has only this member, so its clients cannot fail over when it stops.
    pub fn is_last_member(&self) -> bool {
        self.members().len() == 1 && !self.bugs().stops_slowly
    }

    /// True for a learner with `--learner-serves`.
    pub(super) fn is_serving_learner(&self) -> bool {
        self.policy.learner_age_max.is_some() && self.raft.conf_state().learners.contains(&self.own_id())
    }

    /// True if this member has applied all that is committed, a leader is known, and the member belongs to
    /// the cluster.
    pub(super) fn has_caught_up(&self) -> bool {
        let is_abreast = self.committed.is_empty() && self.applied == self.raft.committed();
        is_abreast
            && self.has_leader()
            && self.members().iter().any(|member| member.id == self.config.member_id)
    }

    /// Once per leader change, returns a cutoff: pending requests with a deadline up to it were sent to a previous
    /// leader, and are lost. `None` until all entries of earlier terms are applied, and an election timeout has
    /// passed.
    pub(super) fn take_lost_request_cutoff(&mut self) -> Option<Monotonic> {
        let is_settled = self.applied_term == self.raft.term() && self.committed.is_empty();
        let transit = self.config.election_timeout;
        let since = self.requests.timeouts.take_leader_change_time(is_settled, transit, self.now)?;
        Some(since + self.request_timeout())
    }

    /// `Stopped` during shutdown, when requests that cannot complete are abandoned early, and otherwise `TimedOut`.
    pub(super) fn timed_out_or_stopped(&self) -> RequestRejection {
        if self.stop == StopState::No { RequestRejection::TimedOut } else { RequestRejection::Stopped }
    }

    /// The rejection for a proposal that was not applied in time: `Stopped` while stopping, `LeaderFailed` if a
    /// leader was lost within the request timeout, and otherwise `TimedOut`.
    pub(super) fn timeout_rejection(&self) -> RequestRejection {
        let lost_leader = self.requests.timeouts.lost_leader_within(self.request_timeout(), self.now);
        if lost_leader && self.stop == StopState::No {
            RequestRejection::LeaderFailed
        } else {
            self.timed_out_or_stopped()
        }
    }
}
