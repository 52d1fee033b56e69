//! The Raft instance of one member: the engine, and the parts that the engine leaves to its user.

use std::collections::VecDeque;

use ::raft::StateRole;
use ::raft::eraftpb::{self, MessageType};
use bytes::Bytes;

use super::check::{self, MessageRejected, OwnState};
use super::conf::{ConfChange, ConfChangeKind, ConfState};
use super::convert;
use super::disk::PendingWrites;
use super::effects::RaftEffect;
use super::elections::{self, ElectionTimer};
use super::flow::FlowControl;
use super::log::RaftLog;
use super::message::{Message, MessageKind, SnapshotMeta};
use super::offers::{self, Offers};
use super::proposals::DeferredProposals;
use super::reads::PendingReads;
use super::repair::RepairState;
use super::sole_voter::SoleVoter;
use super::types::{Entry, EntryKind, HardState, MemberId};
use etchd_stdx::limits::raft::{CATCH_UP_ENTRIES, LOG_BYTES_KEPT, UNCOMMITTED_BYTES_MAX};
use etchd_stdx::types::{LogIndex, Term};

/// Raft for one member of a cluster of one to seven.
///
/// On every turn, the sequencer first reports what happened (`handle_*`, `propose`, `read_index`). It then
/// calls [`Raft::poll_effect`] until that returns `None`, and carries out the effects in the order in which
/// they were returned. Each effect names what it has to wait for.
pub struct Raft {
    pub(super) config: RaftConfig,
    pub(super) engine: ::raft::Raft<RaftLog>,
    pub(super) disk: PendingWrites,
    pub(super) elections: ElectionTimer,
    pub(super) sole_voter: SoleVoter,
    pub(super) reads: PendingReads,
    pub(super) offers: Offers,
    pub(super) shortcuts: ShortcutCounts,
    pub(super) deferred: DeferredProposals,
    pub(super) flow: FlowControl,
    /// Bytes of proposals that the stream to the leader can still take.
    pub(super) forwarding_budget: usize,
    /// The term, leader and role that were last reported.
    leadership: LeadershipState,
    /// While this member leads: index of the entry that began its term.
    pub(super) term_start: LogIndex,
    /// The commit index at the last membership change. A member that was removed then may have applied up to it.
    shared_to: LogIndex,
    /// The term and vote last submitted to the disk, and the index of the last entry submitted.
    pub(super) promised: (u64, u64),
    pub(super) given: LogIndex,
    /// The start of the next write: a snapshot, or the first index whose entry on disk is overwritten.
    pub(super) snapshot: Option<SnapshotMeta>,
    pub(super) overrides: Option<LogIndex>,
    /// Index of the accepted snapshot whose state the driver has not installed yet.
    pub(super) installing: Option<LogIndex>,
    /// Index of the last entry that was handed out to be applied.
    pub(super) applying: LogIndex,
    /// Entries up to this index may be applied before they are on this member's disk.
    pub(super) early_to: LogIndex,
    /// While this member leads: payload bytes that it accepted and that are not committed yet.
    pub(super) uncommitted_bytes: usize,
    /// Entries up to this index have already been subtracted from `uncommitted_bytes`.
    counted: LogIndex,
    /// Effects that are emitted after those for the disk.
    pub(super) events: VecDeque<RaftEffect>,
    pub(super) effects: VecDeque<RaftEffect>,
    /// Bytes of applied entries that stay in memory for other members.
    pub(super) log_bytes_kept: usize,
    /// The memory budget for applied entries, in bytes. Only the last [`RaftConfig::catch_up_entries`] may use the
    /// part above `log_bytes_kept`.
    pub(super) catch_up_budget: usize,
    /// The memory budget for the whole log, in bytes.
    pub(super) log_budget: usize,
    /// The members that were active before the leader's last quorum check, which resets the engine's own flags.
    pub(super) were_active: Vec<u64>,
    #[cfg(any(test, feature = "testing"))]
    pub(super) injected_bugs: RaftBugs,
}

/// Bugs that a test injects.
#[cfg_attr(not(any(test, feature = "testing")), allow(dead_code, unreachable_pub))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftBugs {
    /// M2: an entry counts as committed as soon as it is on the leader's disk.
    pub commits_alone: bool,
    /// M5: an entry on a majority counts as committed, whatever its term.
    pub counts_former_terms: bool,
    /// M22: a leader continues to lead although its disk is stuck.
    pub ignores_late_disk: bool,
    /// M49: a disk counts as stuck after half an election timeout.
    pub is_impatient: bool,
    /// M51: a sole voter reads without ReadIndex although there is a learner.
    pub overlooks_learners: bool,
    /// M60: a sole voter elects itself without listening for a leader.
    pub skips_listening: bool,
    /// M61: a sole voter that leads responds to a leader outside its membership.
    pub responds_to_foreign_leader: bool,
    /// M62: a membership change is applied before its commit is durable.
    pub skips_commit_write: bool,
    /// M80: a member under repair votes for candidates below its floor.
    pub ignores_floor: bool,
    /// M82: a member that has lost its term takes the highest one of a majority.
    pub trusts_majority_term: bool,
    /// M83: such a member responds to a leader before it knows that term.
    pub responds_without_term: bool,
    /// M90: a read's floor is only the commit index.
    pub ignores_offers: bool,
    /// M91: a follower commits an offer that is not on its own disk.
    pub commits_offer_alone: bool,
    /// M92: a leader makes offers with more than three voters.
    pub offers_with_many_voters: bool,
    /// M93: a read's floor is sent as its committed index.
    pub sends_floor_as_index: bool,
    /// The response to a read does not wait for the disk.
    pub responds_before_barrier: bool,
    /// A learner's request confirms the leader.
    pub lets_learners_confirm: bool,
    /// The request of a member under repair confirms the leader.
    pub confirms_during_repair: bool,
    /// A request of another term confirms the leader.
    pub lets_any_term_confirm: bool,
    /// A follower keeps an offer when the leader changes.
    pub keeps_offers: bool,
    /// A leader makes offers during a membership change.
    pub offers_across_changes: bool,
    /// A follower reports its commit index in a round, instead of its durable index.
    pub reports_commit_in_round: bool,
}

/// How often this member has saved a round trip. Tests check that their runs get there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShortcutCounts {
    /// Reads that their requester has confirmed.
    pub confirmed_reads: u64,
    /// Commits by an offer.
    pub offered_commits: u64,
    /// Reads whose floor was above the commit index.
    pub raised_floors: u64,
}

/// Settings that do not change while the member runs.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// This member's id.
    pub id: MemberId,
    /// Ticks without a leader before a campaign: `--election-timeout` / `--heartbeat-interval`, at least 2.
    pub election_ticks: u32,
    /// `--pre-vote`: a candidate polls the voters before it increments the term.
    pub pre_vote: bool,
    /// `--avoid-leading`: the member campaigns later than the others.
    pub avoids_leading: bool,
    /// The member's list of voters may be wrong, so it does not campaign before [`Raft::trust_members`].
    pub doubts_members: bool,
    /// `--force-new-cluster`: as the sole voter, the member elects itself at once and ignores other leaders.
    pub forces_sole_vote: bool,
    /// Ticks that the member already spent listening before it started. They shorten a sole voter's wait for
    /// forgotten peers.
    pub listened_ticks: u32,
    /// Set while the member recovers its data from its peers.
    pub repair: Option<RepairState>,
    /// Uncommitted payload bytes above which a leader rejects proposals. It always accepts one if nothing is
    /// uncommitted.
    pub uncommitted_bytes_max: usize,
    /// Entries that are kept for members that are behind, `--snapshot-catchup-entries`.
    pub catch_up_entries: u64,
    /// The seed for randomizing the election timeout.
    pub seed: u64,
}

impl RaftConfig {
    /// Returns the configuration of a member with etcd's default timing: ten ticks to an election timeout.
    pub fn standard(id: MemberId, seed: u64) -> RaftConfig {
        RaftConfig {
            id,
            election_ticks: 10,
            pre_vote: true,
            avoids_leading: false,
            doubts_members: false,
            forces_sole_vote: false,
            listened_ticks: 0,
            repair: None,
            uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX,
            catch_up_entries: CATCH_UP_ENTRIES,
            seed,
        }
    }
}

/// A member's durable state at startup.
#[derive(Clone, Debug, Default)]
pub struct StartState {
    /// Voters and learners as of `applied`.
    pub conf_state: ConfState,
    /// The last hard state that was written.
    pub hard_state: HardState,
    /// Term and index of the entry before `entries`, or (0, 0) if the log is complete.
    pub before: (Term, LogIndex),
    /// The entries that follow `before`.
    pub entries: Vec<Entry>,
    /// Index of the last applied entry: at least the index of `before`, at most the commit index.
    pub applied: LogIndex,
}

/// The role of a member in the current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRole {
    /// The member follows a leader or waits for one.
    Follower,
    /// The member runs a pre-vote.
    PreCandidate,
    /// The member requests votes.
    Candidate,
    /// The member decides the order of entries.
    Leader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LeadershipState {
    term: u64,
    leader: u64,
    role: StateRole,
}

/// Why a member can't start with the given state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartRejected {
    /// `before <= applied <= commit <= last` does not hold, the entries have a gap, or an entry has a later
    /// term than the hard state.
    Log,
    /// There are members, but none is a voter.
    NoVoter,
}

impl StartState {
    /// Checks whether a member can start with this state.
    ///
    /// # Errors
    /// The inconsistency that was found.
    pub fn check(&self) -> Result<(), StartRejected> {
        let StartState { conf_state, hard_state, before, entries, applied } = self;
        let mut last = *before;
        for entry in entries {
            if entry.index != last.1.next() || entry.term < last.0 {
                return Err(StartRejected::Log);
            }
            last = (entry.term, entry.index);
        }
        let in_order = before.1 <= *applied && *applied <= hard_state.commit && hard_state.commit <= last.1;
        if !in_order || hard_state.term < last.0 {
            return Err(StartRejected::Log);
        }
        if conf_state.voters.is_empty() && !conf_state.learners.is_empty() {
            return Err(StartRejected::NoVoter);
        }
        Ok(())
    }
}

/// The membership change would leave no voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoVoterLeft;

/// Why leadership is not transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferRejected {
    /// This member does not lead. The leader is the given one, if it is known.
    NotLeader(Option<MemberId>),
    /// The target is not a voter.
    NoSuchVoter,
}

impl Raft {
    /// Starts a member of a new cluster. `members` has the id and JSON description of every member. Each becomes a
    /// membership entry, and as in etcd, these start out committed, in id order.
    pub fn bootstrap(config: RaftConfig, mut members: Vec<(MemberId, Bytes)>) -> Raft {
        members.sort_unstable_by_key(|(id, _)| *id);
        let voters = members.iter().map(|(id, _)| *id).collect();
        let conf = ConfState { voters, learners: Vec::new() };
        let mut raft = Raft::new(config, RaftLog::new((Term(0), LogIndex(0)), HardState::default(), conf));
        raft.engine.become_follower(1, 0);
        let entries = members.into_iter().map(|(member, context)| {
            let payload = ConfChange { member, context, ..ConfChange::default() }.encode();
            Entry { kind: EntryKind::ConfChange, payload, ..Entry::default() }
        });
        raft.append_entries(entries);
        raft.engine.raft_log.committed = raft.last_index().0;
        raft.sync_with_engine();
        raft
    }

    /// Starts a member that ran before, or one that joins with an empty log.
    ///
    /// # Errors
    /// The given state is impossible.
    pub fn restart(config: RaftConfig, start: StartState) -> Result<Raft, StartRejected> {
        start.check()?;
        let StartState { conf_state, hard_state, before, entries, applied } = start;
        let mut log = RaftLog::new(before, hard_state, conf_state);
        entries.into_iter().for_each(|entry| log.append(entry));
        log.set_applied(applied);
        let mut raft = Raft::new(config, log);
        raft.engine.commit_apply(applied.0);
        while raft.try_evict_first() {}
        raft.sync_with_engine();
        raft.probe_voters();
        Ok(raft)
    }

    fn new(config: RaftConfig, log: RaftLog) -> Raft {
        let (applied, last) = (log.applied(), log.last().1);
        let engine = elections::new_engine(&config, log);
        let leadership = LeadershipState::of(&engine);
        let elections = ElectionTimer::new(&config);
        Raft {
            sole_voter: SoleVoter::new(applied, last, config.listened_ticks),
            config,
            promised: (engine.term, engine.vote),
            counted: LogIndex(engine.raft_log.committed),
            disk: PendingWrites::new(last, LogIndex(engine.raft_log.committed)),
            engine,
            elections,
            reads: PendingReads::default(),
            offers: Offers::default(),
            shortcuts: ShortcutCounts::default(),
            deferred: DeferredProposals::default(),
            flow: FlowControl::default(),
            forwarding_budget: usize::MAX,
            leadership,
            term_start: LogIndex(0),
            shared_to: LogIndex(0),
            given: last,
            snapshot: None,
            overrides: None,
            installing: None,
            applying: applied,
            early_to: LogIndex(0),
            uncommitted_bytes: 0,
            events: VecDeque::new(),
            effects: VecDeque::new(),
            log_bytes_kept: LOG_BYTES_KEPT,
            catch_up_budget: LOG_BYTES_KEPT,
            log_budget: usize::MAX,
            were_active: Vec::new(),
            #[cfg(any(test, feature = "testing"))]
            injected_bugs: RaftBugs::default(),
        }
    }

    /// Injects these bugs from here on.
    #[cfg(any(test, feature = "testing"))]
    pub fn inject(&mut self, injected_bugs: RaftBugs) {
        self.injected_bugs = injected_bugs;
    }

    /// How often this member has saved a round trip.
    #[cfg(any(test, feature = "testing"))]
    pub fn shortcuts(&self) -> ShortcutCounts {
        self.shortcuts
    }

    /// True if a test has injected this bug.
    pub(super) fn has_bug(&self, is_injected: impl FnOnce(&RaftBugs) -> bool) -> bool {
        #[cfg(any(test, feature = "testing"))]
        return is_injected(&self.injected_bugs);
        #[cfg(not(any(test, feature = "testing")))]
        return is_injected(&RaftBugs::default());
    }

    /// Returns the committed entries after `after` that are still in memory.
    #[cfg(any(test, feature = "testing"))]
    pub fn committed_since(&self, after: LogIndex) -> impl Iterator<Item = &Entry> {
        let log = &self.engine.raft_log.store;
        // After a snapshot that has just arrived there are no entries yet.
        let to = self.committed().min(log.last().1);
        log.range(after.max(log.before().1).min(to), to)
    }

    /// Keeps this many bytes of applied entries instead of `LOG_BYTES_KEPT`.
    #[cfg(any(test, feature = "testing"))]
    pub fn keep_log_bytes(&mut self, bytes: usize) {
        self.log_bytes_kept = bytes;
        self.catch_up_budget = bytes;
    }

    /// Limits the unacknowledged bytes per member to `bytes`, in messages of at most `message_bytes`.
    #[cfg(any(test, feature = "testing"))]
    pub fn set_window(&mut self, bytes: usize, message_bytes: usize) {
        self.flow.bytes_max = bytes;
        self.engine.max_msg_size = message_bytes as u64;
    }

    /// Validates a message that came from `sender`, and passes it to the engine. Forwarded proposals, read requests and
    /// out-of-order append responses have their own handlers.
    ///
    /// # Errors
    /// The message was rejected. This may be reported to the sender.
    pub fn handle_message(&mut self, sender: MemberId, message: Message) -> Result<(), MessageRejected> {
        check::check_envelope(&message, sender, self.config.id)?;
        self.screen_for_repair(&message)?;
        self.check_for_stale_membership(&message)?;
        let log = &self.engine.raft_log;
        let own = OwnState {
            term: self.term(),
            leads: self.leads(),
            last: LogIndex(log.last_index()),
            conf: log.store.conf(),
        };
        check::check_content(&message, own)?;
        match message.kind {
            MessageKind::Propose => return self.handle_proposals(message),
            MessageKind::ReadIndex => return self.handle_read(message),
            MessageKind::TransferLeader if !self.leads() => return Err(MessageRejected::NoLeader),
            MessageKind::TimeoutNow
                if !self.may_campaign() || self.has_committed_conf_change_after(self.applied()) =>
            {
                return Err(MessageRejected::NotReady);
            }
            MessageKind::AppendResponse if self.handle_if_late_response(&message) => return Ok(()),
            // Backpressure, unless nothing can be applied: then only more entries can lead to a commit and free
            // space.
            MessageKind::Append
                if !message.entries.is_empty() && self.is_log_full() && self.applied() < self.committed() =>
            {
                return Err(MessageRejected::Full);
            }
            MessageKind::Heartbeat if offers::is_offer(&message) => {
                self.handle_offer(&message);
                return Ok(());
            }
            MessageKind::ReadIndexResponse if message.commit > message.index => {
                self.handle_floor(&message);
                return Ok(());
            }
            MessageKind::HeartbeatResponse => {
                self.elections.record_heartbeat_response(sender);
                self.lower_floors(&message);
            }
            _ => {}
        }
        self.handle_accepted_probe(&message);
        self.step(convert::message_to_engine(message));
        self.sync_with_engine();
        Ok(())
    }

    /// Passes a message to the engine. Everything that the engine could reject has already been checked.
    pub(super) fn step(&mut self, message: eraftpb::Message) {
        let kind = message.msg_type;
        self.engine.step(message).unwrap_or_else(|error| panic!("{kind:?} was refused: {error}"));
    }

    /// Applies the membership change of an entry, and returns the new membership. Pass `None` if the entry's
    /// change was rejected or is ignored. A leader that is removed steps down, and its followers campaign early. Call
    /// it before [`Raft::handle_applied`] for that entry.
    ///
    /// # Errors
    /// The change would leave no voter. Nothing was changed.
    pub fn apply_conf_change(&mut self, change: Option<&ConfChange>) -> Result<&ConfState, NoVoterLeft> {
        if let Some(removal) = change.filter(|change| change.kind == ConfChangeKind::RemoveNode) {
            self.send_last_probe(removal.member);
        }
        change.into_iter().for_each(|change| self.sole_voter.handle_conf_change(change));
        if let Some(change) = change.and_then(convert::conf_change_to_engine) {
            self.shared_to = self.committed();
            let conf = self.engine.apply_conf_change(&change).map_err(|_| NoVoterLeft)?;
            let conf = convert::conf_state_from_engine(&conf);
            // A member that has just joined applies changes from before the leader joined.
            let before = self.engine.raft_log.store.conf();
            let was_removed =
                |leader: &MemberId| before.voters.contains(leader) && !conf.voters.contains(leader);
            let gone = self.leader().filter(was_removed);
            self.engine.raft_log.store.set_conf(conf);
            match gone {
                // The engine would remain leader without being a member, and panic on its next entry. The other
                // members still have to learn that the change is committed.
                Some(leader) if leader == self.config.id => {
                    self.engine.bcast_append();
                    let term = self.engine.term;
                    self.engine.become_follower(term, 0);
                }
                Some(leader) => self.handle_peer_dead(leader),
                None => {}
            }
            self.sync_with_engine();
        }
        Ok(self.conf_state())
    }

    /// Transfers leadership to another voter. Does nothing if the target already leads. Proposals are rejected
    /// until the transfer completes or an election timeout has passed.
    ///
    /// # Errors
    /// This member does not lead, or the target is not a voter.
    pub fn transfer_leader(&mut self, target: MemberId) -> Result<(), TransferRejected> {
        if !self.leads() {
            return Err(TransferRejected::NotLeader(self.leader()));
        }
        if !self.conf_state().voters.contains(&target) {
            return Err(TransferRejected::NoSuchVoter);
        }
        self.notify_engine(MessageType::MsgTransferLeader, target, false);
        Ok(())
    }

    /// Restarts the timeout of a leadership transfer if the transferee has the whole log, and so has been sent
    /// `TimeoutNow`. Returns true if the timeout was restarted.
    pub fn extend_transfer(&mut self) -> bool {
        let is_reported = self.transferee().and_then(|to| self.match_index(to)) == Some(self.last_index());
        if is_reported {
            self.engine.election_elapsed = 0;
        }
        is_reported
    }

    /// Returns the voter to which this leader is transferring its leadership.
    pub fn transferee(&self) -> Option<MemberId> {
        self.engine.lead_transferee.map(MemberId)
    }

    /// Reports that a message to that member was lost.
    pub fn handle_unreachable(&mut self, member: MemberId) {
        self.notify_engine(MessageType::MsgUnreachable, member, false);
    }

    /// Passes an event about a member to the engine as a local message. `reject` marks a snapshot as failed.
    pub(super) fn notify_engine(&mut self, kind: MessageType, about: MemberId, reject: bool) {
        let message = eraftpb::Message { msg_type: kind, from: about.0, reject, ..Default::default() };
        self.step(message);
        self.sync_with_engine();
    }

    /// Runs after every event that may have changed the engine: stores its new entries, advances a repair, handles a
    /// change of leadership, and serves waiting reads and proposals. Then a leader sends more entries, and a sole voter
    /// that does not lead yet may campaign.
    pub(super) fn sync_with_engine(&mut self) {
        self.store_unstable_entries();
        #[cfg(any(test, feature = "testing"))]
        self.commit_too_early();
        self.advance_repair();
        let leadership = LeadershipState::of(&self.engine);
        if leadership != self.leadership {
            let before = std::mem::replace(&mut self.leadership, leadership);
            self.leadership_changed(before);
        }
        self.commit_offered();
        self.subtract_committed_bytes();
        self.serve_reads();
        self.forward_deferred();
        if !self.leads() {
            self.campaign_if_sole();
        } else if !self.is_alone() {
            self.fill_windows();
        }
        self.check_invariants();
    }

    /// Injected bugs: commits entries that only the leader has (M2), or that a majority has but that are from an
    /// earlier term (M5).
    #[cfg(any(test, feature = "testing"))]
    fn commit_too_early(&mut self) {
        if !self.leads() {
            return;
        }
        let alone = if self.injected_bugs.commits_alone { self.engine.raft_log.persisted } else { 0 };
        let is_counted = self.injected_bugs.counts_former_terms;
        let by_majority = if is_counted { self.engine.mut_prs().maximal_committed_index().0 } else { 0 };
        let log = &mut self.engine.raft_log;
        log.committed = log.committed.max(alone).max(by_majority);
    }

    /// Handles a change of role, leader or term: restarts the election timer and, on a new leader, records the term's
    /// first index. If the leader or term differs from `before`, also resets flow control, drops offers and reads, and
    /// reports the new leader.
    fn leadership_changed(&mut self, before: LeadershipState) {
        let now = self.leadership;
        self.elections.restart(now.leader != 0 || now.role == StateRole::Candidate);
        if self.leads() && (before.role, before.term) != (now.role, now.term) {
            // The engine has set `pending_conf_index` to the index before the term's first entry.
            self.term_start = LogIndex(self.engine.pending_conf_index + 1);
            self.uncommitted_bytes = 0;
        }
        if (before.leader, before.term) != (now.leader, now.term) {
            self.flow.restart();
            self.drop_offers();
            self.drop_reads();
            if before.leader != 0 || now.leader != 0 {
                self.events.push_back(RaftEffect::LeaderChanged { term: self.term(), leader: self.leader() });
            }
        }
    }

    /// Subtracts the newly committed entries from the leader's `uncommitted_bytes`.
    fn subtract_committed_bytes(&mut self) {
        let committed = LogIndex(self.engine.raft_log.committed);
        if self.counted == committed {
            return;
        }
        // Entries of earlier terms were never added.
        let from = self.counted.max(self.term_start);
        if self.leads() && from < committed {
            let entries = self.engine.raft_log.store.range(from, committed);
            self.uncommitted_bytes -= entries.map(|entry| entry.payload.len()).sum::<usize>();
        }
        self.counted = committed;
    }

    /// Returns this member's role.
    pub fn role(&self) -> RaftRole {
        match self.engine.state {
            StateRole::Follower => RaftRole::Follower,
            StateRole::PreCandidate => RaftRole::PreCandidate,
            StateRole::Candidate => RaftRole::Candidate,
            StateRole::Leader => RaftRole::Leader,
        }
    }

    pub(super) fn leads(&self) -> bool {
        self.engine.state == StateRole::Leader
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        Term(self.engine.term)
    }

    /// Returns the leader, if it is known.
    pub fn leader(&self) -> Option<MemberId> {
        (self.engine.leader_id != 0).then_some(MemberId(self.engine.leader_id))
    }

    /// Returns the term, vote and commit index as they would be written now.
    pub fn hard_state(&self) -> HardState {
        HardState { term: self.term(), vote: MemberId(self.engine.vote), commit: self.committed() }
    }

    /// Returns the voters and learners as of the last change that was applied.
    pub fn conf_state(&self) -> &ConfState {
        self.engine.raft_log.store.conf()
    }

    /// True from the time a snapshot is accepted until [`Raft::handle_snapshot_applied`]. The member votes and appends
    /// meanwhile, but applies nothing and does not campaign.
    pub fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Returns the index of the last committed entry.
    pub fn committed(&self) -> LogIndex {
        LogIndex(self.engine.raft_log.committed)
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> LogIndex {
        self.engine.raft_log.store.applied()
    }

    /// Returns the index of the last entry.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.engine.raft_log.last_index())
    }

    /// Returns the bytes of the entries that this member has appended as the leader, and that are not
    /// committed yet.
    pub fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    /// While this member leads, returns the last index that another member is known to have. A learner that
    /// is close to the end of the log may be promoted.
    pub fn match_index(&self, member: MemberId) -> Option<LogIndex> {
        let progress = self.leads().then(|| self.engine.prs().get(member.0)).flatten();
        progress.map(|progress| LogIndex(progress.matched))
    }

    /// Returns true if a linearizable read needs no ReadIndex, because no other member can have applied more than
    /// this one. A learner rules that out: it may apply a committed entry first and expose it to its clients.
    pub fn reads_locally(&self) -> bool {
        let is_alone = self.is_alone();
        #[cfg(any(test, feature = "testing"))]
        let is_alone = is_alone || self.injected_bugs.overlooks_learners && self.is_sole();
        self.leads() && is_alone && self.term_start.max(self.shared_to) <= self.applied()
    }

    /// True if this member leads and has committed an entry of its own term. Only then is its commit index known to
    /// be current.
    pub(super) fn has_committed_in_own_term(&self) -> bool {
        self.leads() && self.term_start <= self.committed()
    }

    /// True if this member is the whole cluster: the only voter, with no learners. Entries then leave memory as soon
    /// as they are handed out to be applied.
    pub fn is_alone(&self) -> bool {
        self.is_sole() && self.conf_state().learners.is_empty()
    }

    /// Returns true if all of this member's state is durable.
    pub(super) fn is_all_durable(&self) -> bool {
        let given = self.snapshot.is_none() && self.given == self.last_index();
        !self.disk.is_busy() && given && self.promised == (self.engine.term, self.engine.vote)
    }

    fn check_invariants(&self) {
        let log = &self.engine.raft_log;
        assert!(self.promised.0 <= self.engine.term, "terms only grow");
        assert!(log.committed <= log.last_index(), "what is committed is in the log");
        assert!(log.applied <= self.applying.0, "applied was given to apply");
        if self.leads() {
            assert_eq!(self.engine.vote, self.config.id.0, "a leader voted for itself");
            assert_eq!(self.engine.leader_id, self.config.id.0, "a leader knows it leads");
        }
    }
}

impl LeadershipState {
    fn of(engine: &::raft::Raft<RaftLog>) -> LeadershipState {
        LeadershipState { term: engine.term, leader: engine.leader_id, role: engine.state }
    }
}
