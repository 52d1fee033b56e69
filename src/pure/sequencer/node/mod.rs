//! The sequencer: one member as a state machine that takes events and returns effects. The server and the
//! simulator use the same code.
//!
//! Owns: Raft, the WAL writer, all replicated state, lease deadlines, and the requests that wait for entries.
//! Takes: requests from shards, messages and queries from other members, disk completions, the time, and the
//! oldest revision that running reads pin.
//! Gives: WAL writes, views, replies, messages, and memory to drop once its readers have left.
//! Always true: a reply is sent after the view that shows its effect. Nothing is published while an entry is half
//! applied. Only entries that are durable on a quorum are applied, and no checkpoint is ahead of this member's
//! WAL.
//! Not here: sockets, files, clocks, and the encodings for clients.
//!
//! [`SequencerNode`] determines the order of the steps in a turn. Each component has its own state, methods and
//! timers, and gets the shared [`SharedNodeState`]. If a component needs another one, the node passes it as an argument.
//! There are no cyclic dependencies between the files.

mod announcements;
mod apply;
mod apply_times;
mod auto_compaction;
mod config;
mod core;
mod corruption;
mod counters;
mod data_age;
mod early_hashes;
mod effects;
mod fatal_error;
mod foreign_leader;
mod group_commit;
mod hashes;
mod injected_bugs;
mod install;
mod leader_queries;
mod leader_transfer;
mod leases;
mod list_check;
mod membership;
mod memory_use;
mod messages;
mod outbox;
mod pending_revokes;
mod raft_clock;
mod read_index;
mod repair;
mod reported_alarms;
mod reports;
mod request_timeouts;
mod requests;
mod settings;
mod shadow;
mod stages;
mod startup;
mod storage;
#[cfg(any(test, feature = "testing"))]
mod testing;
#[cfg(test)]
mod tests;
mod tokens;
mod versions;
mod view;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

pub use apply_times::ApplyStats;
pub use config::{ClusterPolicy, CorruptionChecks, NodeConfig, ShadowConfig, VersionPolicy};
pub use core::SharedNodeState;
pub use counters::NodeCounters;
pub use effects::{NodeEffect, NodeEvent, ReplacedState};
pub use fatal_error::FatalError;
#[cfg(any(test, feature = "testing"))]
pub use injected_bugs::InjectedBugs;
pub use memory_use::{MemoryUse, START_BYTES_PER_KEY, memory_to_hold};
pub use messages::{
    FromSequencer, Proposal, QueryOrigin, RequestRejection, SequencerReply, SequencerRequest, Ticket,
    ToSequencer,
};
pub use reports::{ComparedData, FullDisk, NodeReport, ShadowFinding, TransferReason};
pub use settings::{
    AccessLogSettings, AutoCompaction, LogLevel, Operator, RuntimeSettings, SettingsChange, SettingsChanged,
};
pub use stages::StageTimes;
pub use storage::ReaderPins;
#[cfg(any(test, feature = "testing"))]
pub use testing::{HeldMemory, SequencerQueues, TestNode};
pub use view::{InstallPhase, View};

use announcements::Announcements;
use apply::{ApplyProgress, ApplyStep};
use auto_compaction::AutoCompactor;
use core::StopState;
use corruption::CorruptionChecker;
use data_age::DataAge;
use foreign_leader::ForeignLeader;
use hashes::{HashRequester, KeySpaceHasher};
use install::InstallProgress;
use leader_queries::LeaderQueries;
use leader_transfer::LeaderTransfer;
use leases::LeaseExpiry;
use list_check::ListCheck;
use membership::MembershipChanges;
use messages::ReplyRecipient;
use outbox::MessageOutbox;
use raft_clock::RaftClock;
use read_index::{ReadIndex, ReadIndexRequester};
use repair::SelfRepair;
use reported_alarms::ReportedAlarms;
use requests::{PendingRequests, RequestWaiter};
use shadow::ShadowVerifier;
use stages::CommitTimeline;
use startup::StartupSequence;
use storage::StorageManager;
use tokens::MemberTokens;
use versions::PeerVersions;

use etchd_consensus::peers::{LockRules, PeerQuery, PeerRequest, PeerResponse};
use etchd_consensus::raft::{
    HardState, MemberId, Message, MessageKind, MessageRejected, Raft, RaftEffect, SnapshotMeta,
};
use etchd_consensus::repair::RepairMarker;
use etchd_consensus::wal::{BatchBuffer, WalIdentity, WalPoisoned, WalWriter, WriteBatch};
use etchd_state::api::availability::{Availability, Condition};
use etchd_state::api::log_payload::{self, RequestIds};
use etchd_state::api::requests::{LogOperation, MemberAttributes};
use etchd_state::api::status;
use etchd_state::apply::alarms::kind;
use etchd_state::apply::{Applier, ApplyOutcome};
use etchd_state::checkpoint::RestoredState;
use etchd_state::credentials::SavedTokens;
use etchd_state::credentials::SimpleTokens;
use etchd_state::shadow::ShadowVerdict;
use etchd_stdx::fetch::FetchWait;
use etchd_stdx::limits;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LogIndex, Term};
use etchd_stdx::work::WorkBudget;
use etchd_store::files::{JobToken, NoSpace};
use etchd_store::mvcc::KvView;

/// Work units charged for the view that is published before a potentially long entry, such as a revoke. They
/// include the index and lease table nodes that the entry has to copy, because the view shares them.
const VIEW_UNITS: u32 = 32;

/// One member.
pub struct SequencerNode {
    core: SharedNodeState,
    apply: ApplyProgress,
    storage: StorageManager,
    raft_clock: RaftClock,
    outbox: MessageOutbox,
    read_index: ReadIndex,
    data_age: DataAge,
    leases: LeaseExpiry,
    leader_queries: LeaderQueries,
    membership: MembershipChanges,
    announcements: Announcements,
    list_check: ListCheck,
    foreign_leader: ForeignLeader,
    transfer: LeaderTransfer,
    versions: PeerVersions,
    corruption: CorruptionChecker,
    self_repair: SelfRepair,
    /// Set if the member was started as a shadow.
    shadow: Option<Box<ShadowVerifier>>,
    hashes: KeySpaceHasher,
    /// Cleaning and hashing get no slice while records are fetched for one of them.
    cleaning_wait: FetchWait,
    auto_compactor: AutoCompactor,
    tokens: MemberTokens,
    reported_alarms: ReportedAlarms,
    installer: InstallProgress,
    timeline: CommitTimeline,
}

/// The methods for the event loop.
impl SequencerNode {
    /// Creates a member from its last checkpoint, which is empty if there is none, and the WAL after it. `raft`
    /// was built from what `log` recovered, or is new, and campaigns by itself.
    pub fn new(
        config: NodeConfig,
        raft: Raft,
        log: WalWriter,
        ids: RequestIds,
        restored: RestoredState,
    ) -> SequencerNode {
        let RestoredState { store, replicated, applied, log: log_start, checkpointer, .. } = restored;
        let sizes = (store.cleaned_to(), store.bytes().total);
        let applier = Applier::new(store, replicated, config.ttl_seconds_min);
        #[cfg(any(test, feature = "testing"))]
        let applier = applier.with_delete_order(config.delete_order_seed);
        let (applied_term, applied) = applied;
        let (reported_to, alarms) = (log.persisted().index, applier.alarms().list(kind::NONE));
        SequencerNode {
            tokens: MemberTokens::new(SimpleTokens::new(config.token_ttl)),
            core: SharedNodeState {
                config,
                policy: ClusterPolicy::default(),
                started_as_shadow: false,
                raft,
                applier,
                requests: PendingRequests::new(ids),
                committed: VecDeque::new(),
                others_wrote_at: None,
                lock_rules: LockRules::EntersAgain,
                has_etcd_voter: false,
                voters_of_release: Vec::new(),
                was_downgraded: false,
                connected: Vec::new(),
                reported_to,
                applied,
                applied_term,
                startup: StartupSequence::Replaying,
                has_confirmed_members: false,
                now: Monotonic::default(),
                is_alone: false,
                stop: StopState::No,
                is_view_outdated: true,
                fatal_error: None,
                found_corruption: None,
                repair: None,
                replies: Vec::new(),
                effects: VecDeque::new(),
                file_jobs: 0,
                counters: NodeCounters::default(),
                #[cfg(any(test, feature = "testing"))]
                bugs: InjectedBugs::NONE,
                #[cfg(any(test, feature = "testing"))]
                message_log: Default::default(),
            },
            apply: ApplyProgress::new(applied),
            storage: StorageManager::new(log, checkpointer, log_start.first_lsn, applied, sizes),
            raft_clock: RaftClock::default(),
            outbox: MessageOutbox::default(),
            read_index: ReadIndex::default(),
            data_age: DataAge::default(),
            leases: LeaseExpiry::default(),
            leader_queries: LeaderQueries::default(),
            membership: MembershipChanges::default(),
            announcements: Announcements::default(),
            list_check: ListCheck::default(),
            foreign_leader: ForeignLeader::default(),
            transfer: LeaderTransfer::default(),
            versions: PeerVersions::default(),
            corruption: CorruptionChecker::default(),
            self_repair: SelfRepair::default(),
            shadow: None,
            hashes: KeySpaceHasher::default(),
            cleaning_wait: FetchWait::default(),
            auto_compactor: AutoCompactor::off(),
            reported_alarms: ReportedAlarms::new(alarms),
            installer: InstallProgress::default(),
            timeline: CommitTimeline::default(),
        }
    }

    /// The ids of the member and of its cluster.
    pub fn identity(&self) -> WalIdentity {
        self.storage.identity()
    }

    /// Makes this member a shadow (`--shadow`): a learner that only compares its data with the voters'. `verdict`
    /// is the result that earlier runs have stored. This has to be called before the first turn.
    pub fn start_shadow(&mut self, config: ShadowConfig, verdict: ShadowVerdict) {
        self.core.started_as_shadow = true;
        self.shadow = Some(Box::new(ShadowVerifier::new(config, verdict)));
    }

    /// The simple tokens to keep across a clean restart.
    pub fn save_tokens(&self) -> SavedTokens {
        self.tokens.save(&self.core)
    }

    /// Takes the tokens from before a clean restart. This has to be called before the first turn.
    pub fn load_tokens(&mut self, saved: SavedTokens, now: Monotonic) {
        self.tokens.load(&self.core, saved, now);
    }

    /// Resumes the repair from the peers that the marker file describes. Raft must have been created with
    /// `marker.floor`. This has to be called before the first turn.
    pub fn start_repair(&mut self, marker: RepairMarker) {
        self.core.counters.corrupt_files += u64::from(marker.file.is_some());
        self.core.repair = Some(marker);
    }

    /// After a fatal error, the marker to write so that the next start repairs this member from its peers. `None`
    /// if that start would find the corruption by itself, or must not repair.
    pub fn repair_marker(&self) -> Option<RepairMarker> {
        repair::repair_marker_for(&self.core, self.identity())
    }

    /// Sets how this member behaves in its cluster. This has to be called before the first turn.
    pub fn set_policy(&mut self, policy: ClusterPolicy) {
        self.core.policy = policy;
        if policy.leaves_others {
            self.membership.prepare_forced_cluster(&self.core);
        }
    }

    /// Sets the quota before the member serves its first client.
    pub fn set_quota(&mut self, quota_bytes: Option<u64>) {
        self.core.is_view_outdated |=
            std::mem::replace(&mut self.core.config.settings.quota_bytes, quota_bytes) != quota_bytes;
    }

    /// The node's shared state, read-only: its role, leader, members, readiness and counters.
    pub fn status(&self) -> &SharedNodeState {
        &self.core
    }

    /// Handles a request from a shard (a thread that serves clients). The reply follows as an effect.
    pub fn handle_sequencer_request(&mut self, request: ToSequencer, now: Monotonic) {
        self.core.now = now;
        let ToSequencer { ticket, request: query } = request;
        let core = &mut self.core;
        match query {
            SequencerRequest::Propose(proposal) => self.storage.propose(core, ticket, proposal),
            SequencerRequest::ReadIndex if self.storage.is_left_behind(core) => {
                core.reject(ticket, RequestRejection::NotHere)
            }
            SequencerRequest::ReadIndex => self.read_index.add(core, ReadIndexRequester::Client(ticket)),
            SequencerRequest::KeepAlive(lease) => {
                self.query_leader(ReplyRecipient::Client(ticket), PeerQuery::RenewLease(lease));
            }
            SequencerRequest::TimeToLive { lease, with_keys } => {
                let peer_query = PeerQuery::LeaseTimeToLive { lease, with_keys };
                self.query_leader(ReplyRecipient::Client(ticket), peer_query);
            }
            SequencerRequest::Leases => self.leases.request_ids(ticket),
            // The checks of a change need the current members.
            SequencerRequest::ChangeMembers(_) if core.is_installing() => {
                core.reject(ticket, RequestRejection::NotHere)
            }
            SequencerRequest::ChangeMembers(change) => {
                self.membership.change(core, change, RequestWaiter::Client(ticket))
            }
            SequencerRequest::GiveUp(tickets) => {
                tickets.iter().for_each(|of| self.membership.give_up(core, *of));
                let tickets = BTreeSet::from_iter(tickets);
                self.leader_queries.abandon(|of| tickets.contains(&of));
                for (withdrawn, _) in core.requests.withdraw(|of| tickets.contains(&of)) {
                    core.reject(withdrawn, RequestRejection::NotProposed);
                }
                core.reply(ticket, SequencerReply::Done);
            }
            SequencerRequest::Promote { learner, token } => {
                self.query_leader(
                    ReplyRecipient::Client(ticket),
                    PeerQuery::Promote { member: learner, token },
                );
            }
            SequencerRequest::MoveLeader(to) => self.transfer.move_leader(core, ticket, to),
            SequencerRequest::Defragment => {
                core.report(NodeReport::Defragmenting);
                self.storage.defragment(core, ticket);
            }
            SequencerRequest::ChangeSettings(change) => {
                if core.change_settings(*change) {
                    self.auto_compactor.begin(core);
                }
                core.reply(ticket, SequencerReply::Done);
            }
            SequencerRequest::TokensUsed(tokens) => {
                self.tokens.record_use(&tokens, now);
                core.reply(ticket, SequencerReply::Done);
            }
        }
    }

    /// Passes a message of another member to Raft. A forwarded membership change may be queued instead, and
    /// entries may be held or dropped for lack of memory. Proof that this member has lost part of its log is a
    /// fatal error.
    ///
    /// # Errors
    /// Returns an error if the message was not accepted.
    pub fn handle_message(&mut self, message: Message) -> Result<(), MessageRejected> {
        let core = &mut self.core;
        #[cfg(any(test, feature = "testing"))]
        core.message_log.record_received_message(&message);
        if self.membership.intercept_forwarded_change(core, &message) {
            return Ok(());
        }
        // The links deliver a removed member's messages for a moment longer. A sole voter would mistake a late one
        // for proof of a larger cluster. Forwarded requests have no term.
        if core.raft.is_sole()
            && message.term != Term(0)
            && core.applier.removed_members().ids.contains(&message.from.0)
        {
            return Err(MessageRejected::UnknownSender);
        }
        let Some(message) = self.storage.admit_peer_message(core, &mut self.transfer, message) else {
            return Ok(());
        };
        let Message { from, kind, commit: acknowledged, .. } = message;
        self.membership.adjust_exit_time(core, &message);
        self.announcements.handle_message(&message);
        let taken = match kind {
            MessageKind::TimeoutNow => self.transfer.handle_timeout_now(core, message),
            _ => core.raft.handle_message(from, message),
        };
        if taken == Err(MessageRejected::SoleVoter) {
            self.foreign_leader.handle_ignored_message(core, from, kind);
        }
        // Only data loss causes this, never reordering. An entry that a leader counts for this member was
        // acknowledged in the leader's own term, once it was durable, and within that term no other member makes
        // this one drop it. In a later term the message is not accepted.
        if taken == Err(MessageRejected::LogLost) {
            core.fatal_error = Some(FatalError::LogLost { acknowledged, last: core.raft.last_index() });
        }
        taken
    }

    /// Passes a leader's snapshot message to Raft, once its database of `bytes` bytes is durable. If Raft accepts
    /// it, the install begins (see [`SharedNodeState::is_installing`]).
    ///
    /// # Errors
    /// Returns an error if the message was not accepted.
    pub fn handle_snapshot(
        &mut self,
        message: Message,
        bytes: u64,
        now: Monotonic,
    ) -> Result<(), MessageRejected> {
        self.core.now = now;
        self.handle_message(message)?;
        if self.core.is_installing() {
            self.begin_install(self.core.raft.hard_state(), bytes);
        }
        Ok(())
    }

    /// Responds to another member's query. Returns `None` if the response follows later as a
    /// [`NodeEffect::Response`] for `request`. `signed_for` is the user of the signed token that came with the
    /// query.
    pub fn respond_to_member(
        &mut self,
        request: PeerRequest,
        query: &PeerQuery,
        signed_for: Option<&str>,
        now: Monotonic,
    ) -> Option<PeerResponse> {
        self.core.now = now;
        let core = &mut self.core;
        match query {
            PeerQuery::Promote { member, token } => {
                if !core.leads() || !self.tokens.is_admin(core, signed_for, token) {
                    return Some(PeerResponse::InternalError);
                }
                self.membership.promote(core, *member, RequestWaiter::Member(request));
            }
            PeerQuery::RenewLease(_) | PeerQuery::LeaseTimeToLive { .. } | PeerQuery::Confirming(..) => {
                // A member that knows no others may be running on an old copy of the data of the requester's
                // leader.
                if self.leases.deadlines.is_none() || core.members().len() == 1 {
                    return Some(leader_queries::not_primary_response());
                }
                self.query_leader(ReplyRecipient::Member(request), query.clone());
            }
            // A leader raises the CORRUPT alarm for a hash that differs, but skips a member that returns none.
            PeerQuery::HashKv { .. } if core.is_shadow() => {
                return Some(PeerResponse::Failed {
                    status: 400,
                    text: "etchd: a shadow shows no hash".to_owned(),
                });
            }
            PeerQuery::HashKv { .. } if core.is_installing() => {
                return Some(hashes::response_during_install());
            }
            PeerQuery::HashKv { revision } => {
                self.hashes.request_hash(HashRequester::Member(request), *revision)
            }
            // Its list may be from the cluster's past, and a corrupt peer would mistake it for an intact member.
            PeerQuery::Members if core.raft.repair().is_some() => {
                return Some(PeerResponse::Failed {
                    status: 503,
                    text: "etchd: the member is being repaired".to_owned(),
                });
            }
            PeerQuery::Clock | PeerQuery::Members | PeerQuery::Versions | PeerQuery::IsDowngradeEnabled => {
                return Some(leader_queries::immediate_response(core, query));
            }
        }
        None
    }

    /// Passes an event from the event loop to the component that it concerns.
    pub fn handle_event(&mut self, event: NodeEvent, now: Monotonic) {
        self.core.now = now;
        let core = &mut self.core;
        match event {
            NodeEvent::Responded { requester: QueryOrigin::Client(number), response, .. } => {
                self.leader_queries.handle_response(core, &mut self.read_index, number, response);
            }
            NodeEvent::Responded { requester: QueryOrigin::Version, member, response } => {
                if let Some(version) = response.ok().and_then(|response| response.server_version()) {
                    self.versions.handle_version(core, member, &version);
                }
            }
            NodeEvent::Responded { requester: QueryOrigin::Comparison, member, response } => {
                self.corruption.handle_hash(core, &mut self.read_index, member, response.ok().as_ref());
                self.publish_attributes_if_at(StartupSequence::DataCompared);
            }
            NodeEvent::Responded { requester: QueryOrigin::EarlyComparison(revision), member, response } => {
                self.corruption.early.handle_hash(revision, member, response.ok().as_ref());
            }
            NodeEvent::Responded { requester: QueryOrigin::Shadow, member, response } => {
                let shadow = self.shadow.as_mut().expect("it has asked");
                shadow.handle_hash(core, member, response.ok().as_ref());
            }
            NodeEvent::Responded { requester: QueryOrigin::ShadowList, member, response } => {
                let cluster = self.storage.identity().cluster_id;
                let shadow = self.shadow.as_mut().expect("it has asked");
                shadow.handle_list(
                    core,
                    member,
                    response.ok().and_then(|response| response.members(cluster)),
                );
            }
            NodeEvent::Responded { requester: QueryOrigin::ListCheck, member, response } => {
                let cluster = self.storage.identity().cluster_id;
                self.list_check
                    .handle_list(member, response.ok().and_then(|response| response.members(cluster)));
            }
            NodeEvent::Connected(connected) => {
                core.connected = connected;
                if !core.is_connected_to_majority() {
                    core.raft.cancel_fast_election();
                }
            }
            NodeEvent::Voters(voters) => {
                let rules = voters
                    .iter()
                    .map(|(_, capabilities)| capabilities.lock_rules)
                    .fold(LockRules::EntersAgain, Ord::min);
                core.is_view_outdated |= std::mem::replace(&mut core.lock_rules, rules) != rules;
                core.has_etcd_voter = voters.iter().any(|(_, capabilities)| capabilities.is_etcd);
                let of_release = voters.iter().filter(|(_, capabilities)| capabilities.is_same_release);
                core.voters_of_release = of_release.map(|(id, _)| *id).collect();
                core.raft.set_offer_peers(core.voters_of_release.clone(), log_payload::changes_only_keys);
                let avoiders = voters.into_iter().filter(|(_, capabilities)| capabilities.avoids_leading);
                self.transfer.avoiders = avoiders.map(|(id, _)| id).collect();
            }
            NodeEvent::UnknownPeer(peer) => core.raft.handle_unknown_peer(peer),
            NodeEvent::ForwardingBudget(bytes) => core.raft.set_forwarding_budget(bytes),
            NodeEvent::Unreachable(member) => core.raft.handle_unreachable(member),
            // If most members seem to be gone at once, their proxies may be restarting. No leader could be elected
            // meanwhile anyway.
            NodeEvent::Gone(_) if !core.is_connected_to_majority() => {}
            NodeEvent::Gone(member) => core.raft.handle_peer_dead(member),
            NodeEvent::SnapshotSent { member, has_arrived } => {
                core.raft.handle_snapshot_sent(member, has_arrived)
            }
            NodeEvent::SnapshotArriving(revision) => self.corruption.early.request(core, revision),
            NodeEvent::SnapshotRejected(index) => self.storage.rejected_snapshot = index,
            NodeEvent::WalReplaced(writer) => self.installer.wal_replaced(core, &mut self.storage, *writer),
            NodeEvent::SnapshotLoaded(state) => self.installer.loaded(core, &mut self.storage, state),
            NodeEvent::FileCorrupt(file, reason) => self.storage.file_corrupt(core, file, reason),
            NodeEvent::FileMissing(file) => self.storage.file_missing(core, file),
            NodeEvent::Blocked(time) => self.leases.extend_for_stall(time, now),
            NodeEvent::KeepAlivesHeld(are_held) => self.leases.are_keepalives_held = are_held,
            NodeEvent::ApplyTimed(time) => core.counters.apply_times.set_short_apply(time),
            NodeEvent::Stopping => {
                core.stop = StopState::Finishing;
                self.transfer.begin_stop(core);
                self.storage.begin_stop(core);
            }
            NodeEvent::Stopped => core.stop = StopState::Done,
        }
    }

    /// Handles the completion of a WAL write, which is now durable.
    ///
    /// # Panics
    /// Panics if the write was short. That has to be reported as a failure.
    pub fn handle_log_written(&mut self, token: u64, bytes: usize, now: Monotonic) {
        self.core.now = now;
        let began = self.storage.log.writing_since().unwrap_or(now);
        self.leases.extend_for_slow_write(&self.core, began);
        let persisted = self.storage.log.written(token, bytes, now);
        if self.core.config.settings.access_log.is_on() {
            self.timeline.written(persisted.index, began, now);
        }
        self.outbox.persisted(&mut self.core, persisted);
    }

    /// Handles the failure of a WAL write, which stops the process.
    ///
    /// # Errors
    /// Always returns an error, unless a test has injected a bug.
    pub fn handle_log_failed(&mut self, token: u64) -> Result<(), WalPoisoned> {
        let persisted = self.storage.log.write_failed(token)?;
        self.outbox.persisted(&mut self.core, persisted);
        Ok(())
    }

    /// Handles the result of a file job. Errors other than a full disk end the process.
    pub fn handle_file_done(&mut self, token: JobToken, result: Result<(), NoSpace>, now: Monotonic) {
        self.core.now = now;
        self.core.file_jobs -= 1;
        match self.shadow.as_mut() {
            Some(shadow) if token == JobToken::Verdict => shadow.written(&mut self.core, result),
            _ if token == JobToken::RepairMarker => self.self_repair.marker_written(&mut self.core),
            _ if self.installer.is_draining() => {}
            _ => self.storage.file_done(&mut self.core, token, result),
        }
    }

    /// If a measurement of the process's memory is due, calls `measure` and updates the memory policy. `measure`
    /// gets true if writes are being rejected or delayed for lack of memory. Until the first call, memory counts as
    /// unlimited.
    pub fn watch_memory(&mut self, now: Monotonic, measure: impl FnOnce(bool) -> MemoryUse) {
        if self.storage.wants_memory_measured(&self.core, now) {
            self.core.now = now;
            let memory =
                measure(self.storage.memory_shortage().is_some() || self.storage.memory.is_blocking());
            self.storage.memory_measured(&mut self.core, memory);
        }
    }

    /// The next WAL write. Returns `None` if there is nothing to write, or if another write is in flight.
    pub fn poll_log_write(&mut self, buffer: &mut impl BatchBuffer, now: Monotonic) -> Option<WriteBatch> {
        self.storage.log.poll_write(buffer, now)
    }

    /// At shutdown, records on disk that the whole WAL is durable, so that corruption at its end is not mistaken
    /// for a torn write. Writes the end mark, and an empty batch if [`WalWriter::needs_idle_batch`]. Call it until
    /// it returns false.
    pub fn mark_wal_end_durable(&mut self) -> bool {
        self.storage.log.mark_wal_end_durable(&mut self.core)
    }

    /// Runs one iteration of the state machine: fires due timers, proposes new requests, and applies a bounded
    /// batch of committed entries. Returns true if there is more to do at once.
    pub fn turn(&mut self, now: Monotonic) -> bool {
        self.core.now = now;
        let lists_wait = self.leases.list_ids(&mut self.core);
        self.data_age.turn(&mut self.core, Some(&mut self.read_index));
        self.run_timers();
        self.drive_raft();
        self.apply_entries();
        while let Some(waiter) = self.announcements.poll(&mut self.core) {
            self.complete_waiter(waiter, ApplyOutcome::Members, None);
        }
        self.self_repair.turn(&mut self.core, &mut self.transfer);
        if let Some(state) = self.installer.turn(&mut self.core, &self.storage) {
            self.replace_state(*state);
            self.publish_view_and_replies();
            // The next turn begins with a measurement of the memory.
            return true;
        }
        if self.core.is_installing() {
            self.publish_view_and_replies();
            return self.may_apply() || self.read_index.is_round_due(&self.core) || lists_wait;
        }
        // A list that an earlier release has stored can be wrong for another reason.
        if !self.list_check.is_pending(&self.core) {
            foreign_leader::check_log_divergence(&mut self.core);
        }
        self.reported_alarms.turn(&mut self.core);
        // Whatever applying has triggered, such as an election or this member's own proposals, should not wait for
        // another event.
        self.transfer.retry_timeout_now(&mut self.core);
        self.drive_raft();
        while let Some(readers) = self.read_index.take_applied(self.core.applied) {
            readers.for_each(|reader| self.respond_to_read(reader));
        }
        let queries_wait = self.turn_leader_queries();
        // This runs before the replies are sent, because some of them wait for a checkpoint.
        self.storage.turn_checkpoints(&mut self.core);
        self.publish_view_and_replies();
        self.storage.end_turn(&mut self.core);
        // Views show whether the disk is full, and a sole member may not get another turn for a long time.
        if self.core.is_view_outdated {
            self.publish_view_and_replies();
        }
        self.may_apply()
            || self.storage.should_recheck_queued(&self.core)
            || self.core.raft.is_busy()
            || self.read_index.is_round_due(&self.core)
            || self.core.requests.may_propose()
                && group_commit::batching_deadline(&self.core, self.storage.log.writing_since()).is_none()
            || self.reported_alarms.can_continue_search()
            || lists_wait
            || queries_wait
    }

    /// The time at which [`SequencerNode::turn`] has to be called if nothing else happens.
    pub fn next_timeout(&self) -> Option<Monotonic> {
        // This names every component, so that the compiler reports a new one that is missing.
        let SequencerNode {
            core,
            apply: _,
            storage,
            raft_clock,
            outbox: _,
            read_index,
            data_age,
            leases,
            leader_queries,
            membership,
            announcements,
            list_check,
            foreign_leader,
            transfer,
            versions,
            corruption,
            self_repair,
            shadow,
            hashes: _,
            cleaning_wait: _,
            auto_compactor,
            tokens,
            reported_alarms: _,
            installer,
            timeline: _,
        } = self;
        let always = [
            core.requests.timeouts.next_timeout(),
            storage.next_timeout(core),
            group_commit::batching_deadline(core, storage.log.writing_since()),
            raft_clock.next_timeout(),
            read_index.next_timeout(),
            data_age.next_timeout(core),
            leases.next_timeout(core),
            leader_queries.next_timeout(),
            transfer.next_timeout(),
            tokens.next_timeout(),
            announcements.next_timeout(),
            installer.next_timeout(core),
            foreign_leader.next_timeout(),
            self_repair.next_timeout(core),
        ];
        let of_state = [
            membership.next_timeout(core),
            list_check.next_timeout(),
            versions.next_timeout(),
            corruption.next_timeout(),
            shadow.as_ref().and_then(|shadow| shadow.next_timeout(core)),
            auto_compactor.next_timeout(),
        ];
        always.into_iter().chain(of_state.into_iter().filter(|_| !core.is_installing())).flatten().min()
    }

    /// The next effect. Effects have to be carried out in this order.
    #[inline]
    pub fn poll_effect(&mut self) -> Option<NodeEffect> {
        #[cfg(any(test, feature = "testing"))]
        self.core.message_log.record_sent_message(self.core.effects.front());
        self.core.effects.pop_front()
    }

    /// Builds an immutable view of the current state, for readers on other threads.
    ///
    /// # Panics
    /// Panics while an entry is half applied.
    pub fn view(&mut self) -> View {
        let availability = self.availability();
        let core = &mut self.core;
        assert!(!core.applier.is_busy(), "nothing is published inside an entry");
        let bytes = core.applier.store().bytes();
        let (generation, install) = self.installer.generation_and_phase();
        View {
            kv: core.applier.store_mut().view(),
            generation,
            install,
            leases: core.applier.leases().clone(),
            members: core.applier.members().clone(),
            cluster_version: core.applier.cluster_version().cloned(),
            downgrade_target: core.applier.downgrade_target().cloned(),
            auth: core.applier.auth().clone(),
            removed_members: core.applier.removed_members().clone(),
            applied: core.applied,
            committed: core.raft.committed(),
            term: core.applied_term,
            leader: core.raft.leader().map_or(0, |leader| leader.0),
            is_learner: core.raft.conf_state().learners.contains(&core.own_id()),
            availability,
            fresh_at: self.data_age.fresh_at,
            is_cleaning_awaited: self.storage.cleaner.has_clients(),
            full_disk: self.storage.full_disk(),
            memory: self.storage.permanent_memory(),
            spare_memory: self.storage.spare_memory(),
            full_memory: self.storage.memory_shortage(),
            request_budget: self.storage.request_budget(),
            local_read_ok: core.raft.reads_locally(),
            tokens: self.tokens.table().clone(),
            alarms: core.applier.alarms().clone(),
            hashes: Arc::clone(self.hashes.compaction_hashes()),
            db_bytes: bytes.total,
            db_bytes_in_use: bytes.retained,
            settings: core.config.settings,
            others_wrote_at: core.others_wrote_at,
            marks: core.applier.marks().clone(),
            lock_rules: core.lock_rules,
            verdict: self.shadow.as_ref().map(|shadow| Arc::clone(shadow.verdict())),
            keeps_version: core.policy.version_policy != VersionPolicy::Raise,
        }
    }

    /// The conditions that keep this member from serving as usual.
    pub fn availability(&self) -> Availability {
        let core = &self.core;
        let is_learner = core.raft.conf_state().learners.contains(&core.own_id());
        let is_behind = self.storage.is_left_behind(core) || self.data_age.is_too_old;
        let learner = if self.shadow.is_some() { Condition::Shadow } else { Condition::Learner };

        Availability::default()
            .with(Condition::Repairing, core.repair.is_some())
            .with(learner, is_learner && core.policy.learner_age_max.is_none())
            .with(Condition::Superseded, self.foreign_leader.is_superseded())
            .with(Condition::NoData, self.installer.generation_and_phase().1 == InstallPhase::NoData)
            .with(if is_learner { Condition::StaleLearner } else { Condition::LeftBehind }, is_behind)
    }

    /// Prepares the snapshot for a member that is too far behind. Returns `message` with the snapshot's metadata
    /// filled in, and the view to send. `None` while an entry is half applied; the caller must then retry.
    pub fn snapshot_for(&mut self, message: &Message) -> Option<(Message, View)> {
        if self.core.applier.is_busy() {
            return None;
        }
        let mut view = self.view();
        if self.core.bugs().sends_no_leases {
            view.leases = Default::default();
        }
        let conf_state = self.core.raft.conf_state().clone();
        let covers = SnapshotMeta { conf_state, index: view.applied, term: view.term };
        Some((Message { snapshot: Some(covers), ..message.clone() }, view))
    }

    /// The current key space, or `None` while an entry is half applied.
    pub fn keys(&mut self) -> Option<KvView> {
        (!self.core.applier.is_busy()).then(|| self.core.applier.store_mut().view())
    }

    /// True if [`SequencerNode::clean`] can run now and has cleaning or hashing to do.
    #[inline]
    pub fn wants_cleaning(&self, pins: ReaderPins) -> bool {
        let is_wanted = self.hashes.is_hashing() || self.storage.wants_cleaning(&self.core, pins);
        is_wanted
            && !self.core.applier.is_busy()
            && self.cleaning_wait.is_over()
            && !self.core.is_installing()
    }

    /// How many segments have so far been kept alive by readers after the store replaced them.
    #[inline]
    pub fn orphans_created(&self) -> u64 {
        self.core.applier.store().orphans().created()
    }

    /// Does a bounded amount of cleaning (the removal of compacted history), or of a pending hash, whose result
    /// goes to its requester.
    /// The caller has waited until every shard has seen the view with the current compact revision. Returns true if the
    /// next call needs no pause: a client or the quota waits for the space, or no client is served yet.
    ///
    /// # Panics
    /// Panics while an entry is half applied.
    pub fn clean(&mut self, pins: ReaderPins) -> bool {
        let core = &mut self.core;
        assert!(!core.applier.is_busy(), "cleaning waits for the entry to end");
        let is_urgent = self.storage.cleaner.is_awaited() || !core.is_ready();
        let work = &mut WorkBudget::fetching(core.config.clean_units);
        let is_due = !self.hashes.blocks_cleaner() && self.storage.wants_cleaning(core, pins);
        if is_due || !self.hashes.is_hashing() {
            self.storage.clean(core, pins, self.hashes.compaction_hashes(), work);
            self.hashes.lets_cleaner_go_first &= self.storage.cleaner.is_in_pass();
            core.fetch(work, &mut self.cleaning_wait);
            self.publish_view_and_replies();
            return is_urgent;
        }
        let newest = self.hashes.compaction_hashes().last().copied();
        let found = self.hashes.step(core.applier.store_mut(), work);
        core.fetch(work, &mut self.cleaning_wait);
        match found {
            Some((HashRequester::Member(request), found)) => {
                let response = hashes::hash_kv_response(found, core.applier.store().revision());
                core.effects.push_back(NodeEffect::Response(request, response));
            }
            Some((HashRequester::Comparison, Err(_))) => self.corruption.give_up(),
            Some((HashRequester::Comparison, Ok(hash))) => {
                self.corruption.compare(core, hash);
                self.publish_attributes_if_at(StartupSequence::DataCompared);
            }
            Some((HashRequester::Shadow, found)) => {
                let shadow = self.shadow.as_mut().expect("it has asked");
                shadow.handle_current_data_hash(
                    core,
                    found.expect("the present is there"),
                    self.hashes.had_keys,
                );
            }
            None => {
                let new =
                    self.hashes.compaction_hashes().last().copied().filter(|last| Some(*last) != newest);
                core.is_view_outdated |= new.is_some();
                if let Some((shadow, hash)) = self.shadow.as_mut().zip(new) {
                    shadow.compaction_hashed(core, hash, self.hashes.had_keys);
                }
            }
        }
        self.publish_view_and_replies();
        is_urgent
    }

    /// True if the member can stop now: no request, apply or shadow verdict is in progress, and neither a leadership
    /// transfer nor the files delay the stop. The files do not count while a snapshot is installed.
    pub fn is_idle(&self, now: Monotonic) -> bool {
        let is_writing = self.shadow.as_ref().is_some_and(|shadow| shadow.is_writing());
        let has_work = !self.core.requests.is_empty() || self.apply.is_running() || is_writing;
        !has_work
            && !self.transfer.delays_stop(&self.core, now)
            && (self.core.is_installing() || !self.storage.delays_stop())
    }

    /// True while the member writes the only intact copy of its data from memory. A stop has to wait for that, however
    /// long it takes.
    pub fn is_rewriting_files(&self) -> bool {
        !self.core.is_installing() && self.storage.is_rewriting_files()
    }

    /// True if this member was removed from the cluster, and the others have had time to learn of it.
    pub fn is_removed(&self, now: Monotonic) -> bool {
        self.membership.has_left(now)
    }

    /// A handle with which tests change and observe the member.
    #[cfg(any(test, feature = "testing"))]
    pub fn testing(&mut self) -> TestNode<'_> {
        let (waiting, keepalives_of_others) = self.core.requests.waiting();
        let queues = SequencerQueues {
            committed: self.core.committed.len(),
            waiting,
            keepalives_of_others,
            expiring: self.leases.keepalives(),
        };
        TestNode {
            core: &mut self.core,
            holds_applies: &mut self.apply.is_held,
            replaced_states: self.installer.replaced(),
            is_blocked: self.storage.memory.is_blocking(),
            waiting_bytes: self.storage.admission.waiting_bytes,
            expires_leases: self.leases.deadlines.is_some(),
            queues,
        }
    }
}

/// The steps of a turn, and the consequences of an event in one part for the others.
impl SequencerNode {
    /// Runs the components' timers, ticks Raft, and fails the requests and reads that have timed out or can no
    /// longer complete.
    fn run_timers(&mut self) {
        let core = &mut self.core;
        core.update_is_alone();
        if let Some(began) = self.storage.log.writing_since() {
            self.leases.extend_for_slow_write(core, began);
        }
        self.leases.turn(core);
        self.tokens.turn(core);
        self.foreign_leader.turn(core);
        self.storage.log.turn(core);
        self.storage.retry_queued_requests(core, &mut self.transfer);
        if self.raft_clock.turn(core) {
            self.transfer.tick(core, self.storage.memory.is_exhausted());
        }
        core.raft.resume();
        self.time_out_requests(self.core.now, SharedNodeState::reject);
        if self.core.stop == StopState::Finishing
            && (!leader_transfer::may_commit(&self.core) || self.core.is_installing())
        {
            self.leader_queries.fail_all(&mut self.core);
            self.fail_all();
        }
        self.turn_leader_queries();
        if !self.core.is_installing() {
            self.run_state_timers();
        }
        let core = &mut self.core;
        self.transfer.finish_move_leader_calls(core, core.now);
        let late = self.read_index.turn(core, self.storage.log.writing_since());
        self.fail_reads(late, SharedNodeState::reject);
        if self.storage.has_stopped_applying(&self.core) && !self.core.is_installing() {
            let readers = self.read_index.take_all();
            self.fail_reads(readers, |core, ticket, _| core.reject(ticket, RequestRejection::NotHere));
        }
    }

    /// Runs the timers that act on the replicated state. They pause during a snapshot install, because that state
    /// is then outdated.
    fn run_state_timers(&mut self) {
        let core = &mut self.core;
        self.auto_compactor.turn(core);
        self.list_check.turn(core, &mut self.read_index);
        // A leader must first apply the first entry of its term. It may have sent its attributes to the previous
        // leader, where they were lost.
        let may_publish = !core.leads() || core.applied_term == core.raft.term();
        if core.startup == StartupSequence::Replaying && may_publish && core.has_caught_up() {
            self.publish_attributes_if_at(StartupSequence::Replaying);
        }
        // A membership change is resent to the new leader, so it was not lost with the old one.
        if !self.membership.has_pending_change()
            && let Some(until) = self.core.take_lost_request_cutoff()
        {
            self.time_out_requests(until, SharedNodeState::reject);
        }
        let core = &mut self.core;
        self.membership.turn(core, &mut self.transfer);
        self.membership.request_promotion(
            core,
            &mut self.read_index,
            self.storage.is_ineligible_to_vote(core),
        );
        self.versions.turn(core);
        self.corruption.turn(core, &mut self.hashes);
        if let Some(shadow) = &mut self.shadow {
            shadow.turn(core, &mut self.hashes);
        }
    }

    /// Proposes the queued requests and lease revocations, and carries out all of Raft's effects.
    fn drive_raft(&mut self) {
        self.leases.propose_revokes(&mut self.core);
        if group_commit::batching_deadline(&self.core, self.storage.log.writing_since()).is_none() {
            self.core.requests.propose(&mut self.core.raft);
        }
        while let Some(effect) = self.core.raft.poll_effect() {
            let core = &mut self.core;
            match effect {
                RaftEffect::Persist(persist) => self.storage.log.append(core, persist),
                // All proposals of a non-leader pass through here, whatever their origin.
                RaftEffect::Send { message, .. }
                    if core.is_shadow()
                        && !shadow::may_send(&message)
                        && !core.bugs().shadow_raises_alarm => {}
                RaftEffect::Send { message, after } => self.outbox.send(core, message, after),
                RaftEffect::SendSnapshot { message, .. } => {
                    core.effects.push_back(NodeEffect::SendSnapshot(message));
                }
                RaftEffect::Apply { entries } => {
                    if let Some(last) = entries.last()
                        && core.config.settings.access_log.is_on()
                    {
                        self.timeline.committed(last.index, core.now);
                    }
                    #[cfg(any(test, feature = "testing"))]
                    let entries = core.inject_changed_values_bug(entries);
                    core.committed.extend(entries);
                }
                RaftEffect::ReadReady { context, index } => {
                    #[cfg(any(test, feature = "testing"))]
                    core.message_log.record_read(context, Some(index));
                    self.read_index.round_confirmed(context, index);
                }
                RaftEffect::LeaderConfirmed { context } => self.read_index.leader_confirmed(context),
                RaftEffect::ReadDropped { context } => self.read_index.round_dropped(context),
                RaftEffect::LeaderChanged { term, leader } => self.leader_changed(term, leader),
            }
        }
        self.storage.request_segments(&mut self.core);
    }

    /// Notifies every component that depends on the leader, and retries the keepalives that waited for a revoke.
    fn leader_changed(&mut self, term: Term, leader: Option<MemberId>) {
        let core = &mut self.core;
        // As with etcd, the time between two leaders does not count.
        core.counters.leader_changes += u64::from(leader.is_some());
        if !core.is_whole_cluster() {
            core.report(NodeReport::LeaderChanged { leader, term });
        }
        core.is_view_outdated = true;
        core.requests.timeouts.leader_changed(leader.is_some(), core.now);
        if leader.is_some() {
            self.read_index.count_failed_reads_on_new_leader(core);
        }
        self.transfer.leader_changed(leader.is_some(), core.now);
        let late = self.read_index.turn(core, self.storage.log.writing_since());
        self.fail_reads(late, SharedNodeState::reject);
        self.leader_queries.leader_changed(&mut self.core);
        for (ticket, lease) in self.leases.leader_changed(&self.core) {
            self.query_leader(ReplyRecipient::Client(ticket), PeerQuery::RenewLease(lease));
        }
    }

    /// Stops all work on the old state, because a leader's snapshot will replace it. Requests keep waiting: those
    /// whose entries follow the snapshot complete, and the others time out, because the snapshot may contain them.
    fn begin_install(&mut self, hard_state: HardState, snapshot_bytes: u64) {
        let core = &mut self.core;
        core.committed.clear();
        self.outbox.clear();
        self.storage.begin_install(snapshot_bytes);
        self.membership.begin_install();
        self.hashes.begin_install(core);
        self.shadow.iter_mut().for_each(|shadow| shadow.begin_install(core));
        self.installer.begin(core, hard_state);
        while core.bugs().denies_skipped_proposals
            && let Some((waiter, _)) = core.requests.take_expired(core.now + core.request_timeout())
        {
            if let RequestWaiter::Client(ticket) | RequestWaiter::ClientAfterCleaning(ticket) = waiter {
                core.reject(ticket, RequestRejection::NoSpace);
            }
        }
    }

    /// Swaps in the state loaded from the leader's snapshot, and notifies the components that depend on it.
    fn replace_state(&mut self, state: RestoredState) {
        // This names every component, so that the compiler reports a new one that is missing.
        let SequencerNode {
            core,
            apply: _,
            storage,
            raft_clock: _,
            outbox: _,
            read_index: _,
            data_age: _,
            leases: _,
            leader_queries: _,
            membership: _,
            announcements: _,
            list_check,
            foreign_leader: _,
            transfer: _,
            versions: _,
            corruption: _,
            self_repair: _,
            shadow: _,
            hashes: _,
            cleaning_wait: _,
            auto_compactor: _,
            tokens,
            reported_alarms,
            installer,
            timeline: _,
        } = self;
        let RestoredState { store, replicated, applied: (term, index), checkpointer, .. } = state;
        let old = core.applier.replace(store, replicated);
        (core.applied_term, core.applied) = (term, index);
        core.raft.handle_snapshot_applied(index);
        assert!(!core.is_installing(), "the checkpoint is at the position that Raft has accepted");
        core.report(NodeReport::SnapshotApplied { index, revision: core.applier.store().revision() });
        // The snapshot may contain this member's entries about itself, whose waiters would only time out.
        if core.is_publishing() {
            core.requests.drop_publish_waiters();
            core.startup = StartupSequence::Replaying;
        }
        storage.state_replaced(core, checkpointer);
        *list_check = ListCheck::default();
        tokens.state_replaced(core, old.auth());
        reported_alarms.state_replaced(core);
        versions::cluster_version_applied(core, index, old.cluster_version().cloned());
        installer.retire(core, old);
    }

    /// Fails all requests and reads, because the server is stopping.
    fn fail_all(&mut self) {
        let reject = |core: &mut SharedNodeState, ticket, _| core.reject(ticket, RequestRejection::Stopped);
        let until = self.core.now + self.core.request_timeout();
        self.time_out_requests(until, reject);
        self.transfer.finish_move_leader_calls(&mut self.core, until);
        let readers = self.read_index.take_all();
        self.fail_reads(readers, reject);
    }

    /// Runs [`LeaderQueries::turn`]. Returns true if another turn has to follow at once.
    fn turn_leader_queries(&mut self) -> bool {
        let SequencerNode { core, leader_queries, leases, read_index, membership, .. } = self;
        leader_queries.turn(core, leases, read_index, membership)
    }

    /// Serves or queues a query that only the leader can serve.
    fn query_leader(&mut self, recipient: ReplyRecipient, query: PeerQuery) {
        let SequencerNode { core, leader_queries, leases, read_index, membership, .. } = self;
        leader_queries.serve_or_queue(core, leases, read_index, membership, recipient, query);
    }

    /// True if there are entries to apply, and neither a disk read nor a lack of memory blocks them.
    fn may_apply(&self) -> bool {
        self.apply.has_work(&self.core) && !self.storage.memory.is_blocking()
    }

    /// Applies a batch of committed entries, which is limited by work units and by the growth of the store.
    fn apply_entries(&mut self) {
        if !self.apply.is_unpaused() || self.storage.memory.is_blocking() {
            return;
        }
        let mut work = WorkBudget::fetching(limits::slice::APPLY_UNITS);
        let bytes_end = self.core.applier.store().bytes().total + limits::slice::APPLY_BYTES as u64;
        while self.core.applier.store().bytes().total < bytes_end
            && let Some(next) = self.apply.next(&mut self.core, &mut self.storage.memory, &mut work)
        {
            match next {
                ApplyStep::Applied { index, id, outcome } => self.finish_entry(index, id, outcome),
                ApplyStep::Publish => {
                    work.charge(VIEW_UNITS);
                    self.publish_view_and_replies();
                }
                ApplyStep::TermBegins { index, term } => {
                    // From now on this member may serve reads and expire leases.
                    if term == self.core.raft.term() && self.core.leads() {
                        #[cfg(any(test, feature = "testing"))]
                        self.core.inject_revision_bug();
                        self.leases.begin_term(&self.core);
                        self.publish_attributes_if_at(StartupSequence::Replaying);
                    }
                    self.finish_entry(index, None, ApplyOutcome::Nothing);
                }
                ApplyStep::ChangeMembers(entry) => {
                    let (id, outcome) = self.membership.apply(&mut self.core, &entry);
                    self.finish_entry(entry.index, id, outcome);
                    // After a restart with another `--max-learners`, replay could reverse this entry's outcome,
                    // and with it a later promotion. The member would then use the wrong quorum.
                    if entry.adds_learner() && !self.core.bugs().replays_learners {
                        self.storage.checkpoints.require(entry.index);
                    }
                }
            }
        }
        self.core.fetch(&mut work, &mut self.apply.wait);
        self.core.counters.apply_times.end_slice();
    }

    /// Finishes an applied entry: notifies the affected components, and completes its waiter.
    fn finish_entry(&mut self, index: LogIndex, id: Option<u64>, mut outcome: ApplyOutcome) {
        let core = &mut self.core;
        core.applied = index;
        core.raft.handle_applied(index);
        core.is_view_outdated = true;
        match &mut outcome {
            ApplyOutcome::Auth { response: reply, .. } => self.tokens.auth_applied(core, index, reply),
            ApplyOutcome::LeaseGrant { id, ttl, .. } => self.leases.granted(core, *id, *ttl),
            ApplyOutcome::LeaseRevoke { id, .. } => self.leases.revoked(core, *id),
            ApplyOutcome::Alarms(_) => {
                self.reported_alarms.changed(core, index);
                self.leases.alarms_changed(core);
            }
            ApplyOutcome::Compaction { previous, .. } if KeySpaceHasher::should_hash_compaction(core) => {
                self.hashes.compacted(*previous, core.applier.store().compact_revision());
            }
            ApplyOutcome::Txn(response) => core.counters.add_txn(response),
            ApplyOutcome::ClusterVersion { from } => {
                let from = from.take();
                versions::cluster_version_applied(core, index, from);
            }
            ApplyOutcome::Downgrade => versions::downgrade_applied(core),
            ApplyOutcome::Nothing
            | ApplyOutcome::Failed(_)
            | ApplyOutcome::Put { .. }
            | ApplyOutcome::DeleteRange { .. }
            | ApplyOutcome::Members
            | ApplyOutcome::Compaction { .. } => {}
        }
        let stages = self.timeline.applied(index);
        // Entries that another process or another member has proposed have no waiter here.
        match id.and_then(|id| core.requests.take_waiter(id)) {
            Some(waiter @ (RequestWaiter::Client(_) | RequestWaiter::Member(_)))
                if matches!(outcome, ApplyOutcome::Members) && core.leads() =>
            {
                self.announcements.hold(core, index, waiter);
            }
            Some(waiter) => self.complete_waiter(waiter, outcome, stages),
            None if core.is_ready() && outcome.revision_of_write().is_some() => {
                core.others_wrote_at = Some(core.now)
            }
            None => {}
        }
    }

    /// Passes an applied entry's outcome to whoever waits for it: a client, a peer or a component of this member.
    /// `stages` are the timings for the access log.
    fn complete_waiter(&mut self, waiter: RequestWaiter, outcome: ApplyOutcome, stages: Option<StageTimes>) {
        let core = &mut self.core;
        match waiter {
            RequestWaiter::Client(ticket) => {
                let (reply, stages) = (SequencerReply::Applied(outcome), stages.map(Box::new));
                core.replies.push(FromSequencer { ticket, reply, stages, units: self.apply.units() });
            }
            RequestWaiter::ClientAfterCleaning(ticket) => match outcome {
                ApplyOutcome::Compaction { .. } => self.storage.wait_for_cleaning(core, ticket, outcome),
                other => core.reply(ticket, SequencerReply::Applied(other)),
            },
            RequestWaiter::Member(request) => membership::respond_to_promotion(core, request, &outcome),
            RequestWaiter::ForwardedChange => {}
            RequestWaiter::NoSpaceAlarm => self.storage.quota.alarm_raised(core),
            RequestWaiter::Vote => self.membership.promotion_failed(core),
            RequestWaiter::AutoCompaction(revision, since) => {
                self.auto_compactor.ended(core, revision, since, &outcome);
            }
            RequestWaiter::FormerMemberRemoved => {
                self.publish_attributes_if_at(StartupSequence::RemovingFormerMembers)
            }
            // A later leader appended the entry, after it had set the deadline from the old lease checkpoint.
            RequestWaiter::KeepAlive(recipient, lease, term) if term != core.applied_term => {
                self.query_leader(recipient, PeerQuery::RenewLease(lease));
            }
            RequestWaiter::KeepAlive(recipient, lease, _) => {
                leader_queries::respond_to_renewal(core, recipient, lease)
            }
            RequestWaiter::Published => {
                let StartupSequence::Publishing(left) = core.startup else {
                    unreachable!("own entries are counted")
                };
                core.startup =
                    if left > 1 { StartupSequence::Publishing(left - 1) } else { StartupSequence::Ready };
                // During replay this queue held all entries of the WAL at once.
                core.committed.shrink_to_fit();
                versions::check_own_version(core);
                if core.is_ready() {
                    self.tokens.restore(core);
                }
            }
        }
    }

    /// Times out the requests with a deadline up to `until`. A `RequestWaiter::Client` whose request never reached
    /// Raft is failed through `reject`, so that the caller can choose another rejection.
    fn time_out_requests(
        &mut self,
        until: Monotonic,
        mut reject: impl FnMut(&mut SharedNodeState, Ticket, RequestRejection),
    ) {
        while let Some((waiter, is_withdrawn)) = self.core.requests.take_expired(until) {
            let core = &mut self.core;
            match waiter {
                RequestWaiter::Client(ticket) if is_withdrawn => {
                    reject(core, ticket, RequestRejection::NotProposed)
                }
                RequestWaiter::Client(ticket) | RequestWaiter::ClientAfterCleaning(ticket) => {
                    let rejection =
                        if is_withdrawn { RequestRejection::NotProposed } else { core.timeout_rejection() };
                    core.reject(ticket, rejection);
                }
                RequestWaiter::KeepAlive(recipient, lease, _) => {
                    let reply = SequencerReply::Rejected(core.timeout_rejection());
                    leader_queries::send_reply(core, recipient, &PeerQuery::RenewLease(lease), reply);
                }
                // All entries of this member about itself are proposed again, as in etcd.
                RequestWaiter::Published => {
                    core.counters.proposals_failed += 1;
                    core.requests.drop_publish_waiters();
                    core.startup = StartupSequence::Replaying;
                }
                RequestWaiter::AutoCompaction(..) => core.counters.proposals_failed += 1,
                RequestWaiter::ForwardedChange => {}
                RequestWaiter::FormerMemberRemoved => {
                    unreachable!("a member that goes on alone waits for no other")
                }
                RequestWaiter::Member(request) => {
                    let text = status::TIMEOUT.message.into_owned();
                    let response = PeerResponse::Failed { status: 408, text };
                    core.effects.push_back(NodeEffect::Response(request, response));
                }
                RequestWaiter::NoSpaceAlarm => {
                    core.counters.proposals_failed += 1;
                    self.storage.quota.alarm_raised(core);
                }
                RequestWaiter::Vote => self.membership.promotion_failed(core),
            }
        }
    }

    /// Completes a linearizable read whose index was applied. The client reads the view that is published before
    /// the reply is sent.
    fn respond_to_read(&mut self, reader: ReadIndexRequester) {
        let core = &mut self.core;
        match reader {
            ReadIndexRequester::Client(ticket) => core.reply(ticket, SequencerReply::ReadIndex),
            ReadIndexRequester::Comparison => self.corruption.evaluate(core),
            ReadIndexRequester::ListCheck(requested) => self.list_check.catch_up_read_ended(Some(requested)),
            ReadIndexRequester::Age(requested) => self.data_age.handle_read_index_end(core, Some(requested)),
            ReadIndexRequester::Learner => {
                let own = core.own_id();
                self.membership.promote(core, own, RequestWaiter::Vote);
            }
        }
    }

    /// Fails linearizable reads. For those of clients it calls `reject` with `TimedOut`, which the caller may
    /// replace.
    fn fail_reads(
        &mut self,
        readers: Vec<ReadIndexRequester>,
        mut reject: impl FnMut(&mut SharedNodeState, Ticket, RequestRejection),
    ) {
        let core = &mut self.core;
        for reader in readers {
            match reader {
                ReadIndexRequester::Client(ticket) => reject(core, ticket, RequestRejection::TimedOut),
                ReadIndexRequester::Comparison => self.corruption.give_up(),
                ReadIndexRequester::ListCheck(_) => self.list_check.catch_up_read_ended(None),
                ReadIndexRequester::Age(_) => self.data_age.handle_read_index_end(core, None),
                ReadIndexRequester::Learner => self.membership.promotion_failed(core),
            }
        }
    }

    /// If startup is at the step `reached`, proposes this member's name and client URLs, and starts
    /// auto-compaction. A sole member also proposes the cluster version. If the data must first be compared with
    /// the peers', or `--force-new-cluster` must first remove members, it starts that instead.
    fn publish_attributes_if_at(&mut self, reached: StartupSequence) {
        let core = &mut self.core;
        if core.startup != reached || !self.corruption.may_serve(core, &mut self.hashes) {
            return;
        }
        if self.membership.remove_next_previous_member(core) {
            core.startup = StartupSequence::RemovingFormerMembers;
            return;
        }
        self.reported_alarms.report_inherited_alarms(core);
        self.auto_compactor.begin(core);
        let attributes = MemberAttributes {
            member_id: core.config.member_id,
            name: core.config.name.clone(),
            client_urls: core.config.client_urls.clone(),
        };
        let mut own = vec![LogOperation::ClusterMemberAttrSet(attributes)];
        if core.is_whole_cluster() {
            own.extend(versions::next_version_operation(core, &[]));
        }
        core.startup = StartupSequence::Publishing(u32::try_from(own.len()).expect("two at most"));
        own.into_iter().for_each(|operation| core.propose(operation, Some(RequestWaiter::Published)));
    }

    /// Publishes a new view if something has changed, and then releases the replies. Both wait while an entry is
    /// half applied. Retired memory is passed on in any case.
    fn publish_view_and_replies(&mut self) {
        let retired = self.core.applier.store_mut().take_retired();
        let is_busy = self.core.applier.is_busy();
        if !is_busy && std::mem::take(&mut self.core.is_view_outdated) {
            let view = Box::new(self.view());
            self.core.effects.push_back(NodeEffect::Publish(view));
            // The lease must outlive the last view that contains it.
            if let Some(lease) = self.core.applier.take_revoked() {
                self.core.effects.push_back(NodeEffect::RetireLease(lease));
            }
        }
        if !retired.is_empty() {
            self.core.effects.push_back(NodeEffect::Retire(retired));
        }
        if !is_busy && !self.core.replies.is_empty() {
            let next = Vec::with_capacity(self.core.replies.len());
            self.core.effects.push_back(NodeEffect::Replies(std::mem::replace(&mut self.core.replies, next)));
        }
    }
}
