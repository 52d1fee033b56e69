//! Decides when this member campaigns, and gives a leader the information that it needs to transfer leadership.
//!
//! The engine would draw its random timeouts from the OS. Here they come from the seed, and the engine never
//! starts a campaign by itself.

use std::collections::BTreeMap;

use ::raft::eraftpb::{self, MessageType};
use ::raft::{ProgressState, ReadOnlyOption};

use super::core::{Raft, RaftConfig, RaftRole};
use super::log::RaftLog;
use super::types::MemberId;
use etchd_stdx::limits::slice::APPEND_BYTES;
use etchd_stdx::prng::Prng;
use etchd_stdx::types::LogIndex;

/// Ticks between the first campaigns of the members that survive a dead leader. They campaign in turn, and this is
/// enough time for one to win.
const RANK_TICKS: u64 = 2;

/// Election timeouts after which a leader's disk counts as stuck. In etcd, the followers have elected another
/// leader by then, but may ride out any shorter stall. Meanwhile the other voters commit without this disk.
const STUCK_DISK_ELECTIONS: u64 = 2;

/// Election timeouts for which a leader waits for its stuck disk if the responsive other voters are not a quorum.
/// An election would need several writes to that disk, while a request needs only one. The wait is limited,
/// because the silent voters may still be able to reach the others.
const NEEDED_DISK_ELECTIONS: u64 = 5;

/// The election timer.
#[derive(Debug)]
pub(super) struct ElectionTimer {
    prng: Prng,
    election_ticks: u64,
    /// Ticks since the start.
    now: u64,
    /// Ticks without a leader after which the next campaign begins.
    timeout: u64,
    /// Set while the leader's process is known to be dead: a shorter timeout, valid until a given tick.
    fast_election: Option<FastElection>,
    /// Ticks that the member waits longer than others, because it avoids leading.
    reluctance: u64,
    /// The last tick at which the member knew a leader, or campaigned.
    led_at: u64,
    /// The tick of each member's last heartbeat response. On each tick, the leader drops those older than half an
    /// election timeout.
    responded: BTreeMap<MemberId, u64>,
}

/// What a leader knows of another voter.
#[derive(Clone, Copy, Debug)]
pub struct FollowerContact {
    /// The voter's id.
    pub id: MemberId,
    /// True if it has responded to a heartbeat within half an election timeout.
    pub is_responsive: bool,
    /// True while it is sent each new entry, and false after a message to it was lost.
    pub is_replicating: bool,
    /// The last entry that it is known to have.
    pub matched: LogIndex,
}

#[derive(Clone, Copy, Debug)]
struct FastElection {
    until: u64,
    timeout: u64,
}

impl ElectionTimer {
    pub(super) fn new(config: &RaftConfig) -> ElectionTimer {
        let election_ticks = u64::from(config.election_ticks.max(2));
        let prng = Prng::new(config.seed);
        let reluctance = if config.avoids_leading { election_ticks } else { 0 };
        let responded = BTreeMap::new();
        let mut elections = ElectionTimer {
            prng,
            election_ticks,
            now: 0,
            timeout: 0,
            fast_election: None,
            reluctance,
            led_at: 0,
            responded,
        };
        elections.draw_timeout();
        elections
    }

    /// The number of ticks (heartbeat intervals) since startup.
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Records a member's heartbeat response.
    pub(super) fn record_heartbeat_response(&mut self, member: MemberId) {
        self.responded.insert(member, self.now);
    }

    /// Draws a new election timeout after a change of term, role or leader, and forgets the heartbeat responses.
    /// `cancels_fast_election` is true if there is a leader or an election is in progress.
    pub(super) fn restart(&mut self, cancels_fast_election: bool) {
        if cancels_fast_election {
            self.fast_election = None;
        }
        self.responded.clear();
        self.draw_timeout();
    }

    /// Picks the next timeout at random: one to two times `election_ticks`, or two to three times with
    /// `--avoid-leading`. Shortly after the leader was found dead, uses the short `fast_election` timeout instead.
    fn draw_timeout(&mut self) {
        let random = self.prng.below(self.election_ticks);
        let fast_election = self.fast_election.filter(|fast_election| self.now < fast_election.until);
        self.timeout = fast_election
            .map_or(self.election_ticks + self.reluctance + random, |fast_election| fast_election.timeout);
    }
}

/// Creates the engine with etcd's Raft settings.
pub(super) fn new_engine(config: &RaftConfig, log: RaftLog) -> ::raft::Raft<RaftLog> {
    let never = usize::MAX;
    let settings = ::raft::Config {
        id: config.id.0,
        election_tick: config.election_ticks.max(2) as usize,
        heartbeat_tick: 1,
        max_size_per_msg: APPEND_BYTES as u64,
        // The windows are kept in `flow`.
        max_inflight_msgs: 1,
        check_quorum: true,
        pre_vote: config.pre_vote,
        min_election_tick: never - 1,
        max_election_tick: never,
        read_only_option: ReadOnlyOption::Safe,
        ..::raft::Config::default()
    };
    let silent = slog::Logger::root(slog::Discard, slog::o!());
    ::raft::Raft::new(&settings, log, &silent).expect("the settings and the members are valid")
}

impl Raft {
    /// Handles a tick, which is one heartbeat interval. A leader sends heartbeats, and checks its quorum, its disk and
    /// flow control. Any other member campaigns once its election timeout has passed.
    pub fn handle_tick(&mut self) {
        self.elections.now += 1;
        self.probe_voters();
        if self.leader().is_some() {
            self.elections.led_at = self.elections.now;
        }
        match self.role() {
            RaftRole::Leader => {
                // This tick runs the quorum check, which clears `recent_active`.
                if self.engine.election_elapsed as u64 + 1 >= self.elections.election_ticks {
                    let active = self.engine.prs().iter().filter(|(_, progress)| progress.recent_active);
                    self.were_active = active.map(|(id, _)| *id).collect();
                }
                self.engine.tick();
                self.track_follower_progress();
                if self.leads() {
                    self.tick_windows();
                }
            }
            // A slow disk is no reason to increment the term again, which would only add more writes.
            RaftRole::PreCandidate | RaftRole::Candidate if !self.is_all_durable() => {}
            RaftRole::Follower | RaftRole::PreCandidate | RaftRole::Candidate => {
                self.engine.tick();
                // A candidate without pre-vote resets the engine's election timer with each term. A member with a
                // longer timeout would then never campaign, even if only its log can win.
                let ElectionTimer { now, led_at, reluctance, timeout, .. } = self.elections;
                let leaderless = if reluctance > 0 { now - led_at } else { 0 };
                if leaderless.max(self.engine.election_elapsed as u64) >= timeout {
                    self.campaign();
                    self.forget_silent_leader();
                }
            }
        }
        self.sync_with_engine();
    }

    /// After an election timeout, clears the known leader on a member that could not campaign (a learner, or a voter
    /// whose disk is behind). Its clients would otherwise mistake stale data for current.
    fn forget_silent_leader(&mut self) {
        if self.role() == RaftRole::Follower {
            self.engine.leader_id = 0;
        }
    }

    /// Reports that a member is gone: its connections have ended and its host rejects new ones, or it was removed.
    /// If it was the leader, the other members need not wait for the election timeout. They campaign in turn, in
    /// id order. If the leader is alive after all, its next heartbeat cancels this.
    pub fn handle_peer_dead(&mut self, member: MemberId) {
        if self.leader() != Some(member) || self.leads() {
            return;
        }
        let voters = self.conf_state().voters.iter().filter(|voter| **voter != member);
        let rank = voters.clone().take_while(|voter| **voter != self.config.id).count() as u64;
        // A member that avoids leading takes its turn after all others.
        let rank = if self.config.avoids_leading { rank + voters.count() as u64 } else { rank };
        let until = self.elections.now + self.elections.election_ticks;
        self.elections.fast_election = Some(FastElection { until, timeout: 1 + rank * RANK_TICKS });
        let term = self.engine.term;
        self.engine.become_follower(term, 0);
        if rank == 0 {
            self.campaign();
        }
        self.sync_with_engine();
    }

    /// Goes back to the usual election timeout after [`Raft::handle_peer_dead`].
    pub fn cancel_fast_election(&mut self) {
        if self.elections.fast_election.take().is_some() {
            self.elections.draw_timeout();
        }
    }

    /// Returns true if this member may campaign. All its state must be durable, because a sole voter wins at once,
    /// and the log with which it wins must survive a crash.
    pub(super) fn may_campaign(&self) -> bool {
        let log = &self.engine.raft_log.store;
        // The engine scans the unapplied entries for membership changes.
        let knows_unapplied = log.before().1 <= log.applied();
        let trusts_members = !self.config.doubts_members && !self.doubts_sole_vote();
        let has_own_log = self.config.repair.is_none();
        self.engine.promotable() && self.is_all_durable() && knows_unapplied && trusts_members && has_own_log
    }

    /// Returns true while this member's list of voters may be wrong (see [`RaftConfig::doubts_members`]).
    pub fn doubts_members(&self) -> bool {
        self.config.doubts_members
    }

    /// Marks this member's list of voters as correct, so that the member may campaign.
    pub fn trust_members(&mut self) {
        self.config.doubts_members = false;
        self.sync_with_engine();
    }

    /// Starts an election or a pre-vote and restarts the timer, if [`Raft::may_campaign`] allows it.
    pub(super) fn campaign(&mut self) {
        if !self.may_campaign() {
            return;
        }
        self.engine.election_elapsed = 0;
        self.elections.led_at = self.elections.now;
        let message =
            eraftpb::Message { msg_type: MessageType::MsgHup, from: self.config.id.0, ..Default::default() };
        self.step(message);
        self.elections.draw_timeout();
    }

    /// Records how fast the other voters' disks are, and expires old heartbeat responses.
    fn track_follower_progress(&mut self) {
        let ElectionTimer { now, election_ticks, .. } = self.elections;
        self.elections.responded.retain(|_, at| now - *at <= election_ticks / 2);
        if let Some(copied) = self.followers().map(|voter| voter.matched).max() {
            self.disk.record_persisted_by_peer(copied, now);
        }
    }

    /// Returns true if this member leads and should transfer leadership because its disk is stuck. If all disks are
    /// slow, a transfer gains nothing. The timeout is longer while the other responsive voters are not a quorum.
    pub fn is_disk_stuck(&self) -> bool {
        let is_needed =
            self.followers().filter(|voter| voter.is_responsive).count() < self.conf_state().quorum();
        let elections = if is_needed { NEEDED_DISK_ELECTIONS } else { STUCK_DISK_ELECTIONS };
        let timeout = elections * self.elections.election_ticks;
        #[cfg(any(test, feature = "testing"))]
        let timeout = match self.injected_bugs {
            bugs if bugs.ignores_late_disk => return false,
            bugs if bugs.is_impatient => self.elections.election_ticks / 2,
            _ => timeout,
        };
        self.leads() && self.disk.is_stuck(self.elections.now, timeout)
    }

    /// True if the member runs with `--avoid-leading`.
    pub fn avoids_leading(&self) -> bool {
        self.config.avoids_leading
    }

    /// Returns the other voters if this member leads, and nothing otherwise.
    pub fn followers(&self) -> impl Iterator<Item = FollowerContact> {
        let others =
            self.conf_state().voters.iter().filter(|voter| self.leads() && **voter != self.config.id);
        others.filter_map(|id| {
            let progress = self.engine.prs().get(id.0)?;
            Some(FollowerContact {
                id: *id,
                is_responsive: self.elections.responded.contains_key(id),
                is_replicating: progress.state == ProgressState::Replicate,
                matched: LogIndex(progress.matched),
            })
        })
    }
}
