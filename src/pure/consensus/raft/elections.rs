//! Decides when this member stands for election, and when it gives up leadership.
//!
//! The engine would take its random timeouts from the system. Here they come from the seed, and the engine
//! never starts a campaign by itself.

use std::collections::BTreeMap;

use ::raft::eraftpb::{self, MessageType};
use ::raft::{ProgressState, ReadOnlyOption};

use super::core::{Config, Raft, Role};
use super::log::Log;
use super::types::MemberId;
use etchd_stdx::limits::slice::APPEND_BYTES;
use etchd_stdx::prng::Prng;

/// Ticks between the first campaigns of the members that survive a dead leader. They campaign one after the
/// other, and this is enough time for one to win.
const RANK_TICKS: u64 = 2;

/// A member that avoids leading forgets its hand-overs if it has not led for so many times its present wait.
const FORGET_AFTER_WAITS: u64 = 32;

/// Election timeouts for which a leader waits for its stuck disk if the other voters that answer it are no majority. The election
/// would need several writes of that disk, and a request needs only one. The wait is bounded, because the silent voters may still
/// reach the others.
const NEEDED_DISK_ELECTIONS: u64 = 5;

/// The clock of elections.
#[derive(Debug)]
pub(super) struct Elections {
    prng: Prng,
    election_ticks: u64,
    /// Ticks since the start.
    now: u64,
    /// Ticks without a leader after which the next campaign begins.
    patience: u64,
    /// Set while the leader's process is known to be dead: a shorter patience, valid until a given tick.
    hurry: Option<Hurry>,
    /// It is there if the member avoids leading.
    reluctance: Option<Reluctance>,
    /// The tick of each member's last answer to a heartbeat. Answers that are older than half an election timeout are dropped
    /// at the leader's ticks.
    answered: BTreeMap<MemberId, u64>,
}

/// When a member that avoids leading hands over.
#[derive(Clone, Copy, Debug)]
struct Reluctance {
    /// Ticks for which it leads before that. It waits at all because the former leader may be stopping. Each hand-over doubles this, so
    /// that a cluster makes progress in which all members avoid leading.
    wait: u64,
    /// The tick from which the wait counts, and the last one at which it has led.
    since: u64,
    led_at: u64,
    /// The last member that it has followed. If that one has stopped, it has not handed over out of reluctance.
    predecessor: Option<MemberId>,
}

#[derive(Clone, Copy, Debug)]
struct Hurry {
    until: u64,
    patience: u64,
}

impl Elections {
    pub(super) fn new(config: &Config) -> Elections {
        let election_ticks = u64::from(config.election_ticks.max(2));
        let prng = Prng::new(config.seed);
        let reluctance = config.avoids_leading.then_some(Reluctance {
            wait: election_ticks,
            since: 0,
            led_at: 0,
            predecessor: None,
        });
        let answered = BTreeMap::new();
        let mut elections =
            Elections { prng, election_ticks, now: 0, patience: 0, hurry: None, reluctance, answered };
        elections.draw();
        elections
    }

    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Notes that a member has answered a heartbeat.
    pub(super) fn note_answer(&mut self, member: MemberId) {
        self.answered.insert(member, self.now);
    }

    /// Draws a new timeout after a change of term, role or leader. `calm` is true if there is a leader or an
    /// election is under way; a shortened timeout then ends.
    pub(super) fn restart(&mut self, calm: bool) {
        if calm {
            self.hurry = None;
        }
        self.draw();
    }

    fn draw(&mut self) {
        let random = self.prng.below(self.election_ticks);
        let hurry = self.hurry.filter(|hurry| self.now < hurry.until);
        self.patience = hurry
            .map_or(self.election_ticks * (1 + u64::from(self.reluctance.is_some())) + random, |hurry| {
                hurry.patience
            });
    }
}

/// Makes the engine with the settings that etcd uses for its own.
pub(super) fn engine(config: &Config, log: Log) -> ::raft::Raft<Log> {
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
    /// Handles a tick, which is one heartbeat interval.
    pub fn handle_tick(&mut self) {
        self.elections.now += 1;
        let followed = self.leader().filter(|leader| *leader != self.config.id);
        if let Some(reluctance) = &mut self.elections.reluctance {
            reluctance.predecessor = followed.or(reluctance.predecessor);
        }
        match self.role() {
            Role::Leader => {
                if self.engine.election_elapsed as u64 + 1 >= self.elections.election_ticks {
                    let active = self.engine.prs().iter().filter(|(_, progress)| progress.recent_active);
                    self.were_active = active.map(|(id, _)| *id).collect();
                }
                self.engine.tick();
                self.give_way_if_disk_is_late();
                self.give_way_if_reluctant();
                if self.leads() {
                    self.tick_windows();
                }
            }
            // A slow disk is no reason to raise the term again, which would only give the disk more to write.
            Role::PreCandidate | Role::Candidate if !self.is_quiet() => {}
            Role::Follower | Role::PreCandidate | Role::Candidate => {
                self.engine.tick();
                if self.engine.election_elapsed as u64 >= self.elections.patience {
                    self.campaign();
                    self.forget_silent_leader();
                }
            }
        }
        self.settle();
    }

    /// Forgets the leader on a member that could not stand for election: a learner, or a voter whose disk is behind.
    /// Its clients would otherwise take old data for current.
    fn forget_silent_leader(&mut self) {
        if self.role() == Role::Follower {
            self.engine.leader_id = 0;
        }
    }

    /// Reports that a member is gone: its host refuses connections, or it was removed. If it was the leader,
    /// the other members need not wait for the election timeout. They stand for election one after the other,
    /// in the order of their ids. If the leader is alive after all, its next heartbeat ends this.
    pub fn handle_peer_dead(&mut self, member: MemberId) {
        if let Some(reluctance) = &mut self.elections.reluctance
            && reluctance.predecessor.take_if(|predecessor| *predecessor == member).is_some()
        {
            reluctance.wait = self.elections.election_ticks;
        }
        if self.leader() != Some(member) || self.leads() {
            return;
        }
        let voters = self.conf_state().voters.iter().filter(|voter| **voter != member);
        let rank = voters.clone().take_while(|voter| **voter != self.config.id).count() as u64;
        let rank = if self.config.avoids_leading { rank + voters.count() as u64 } else { rank };
        let until = self.elections.now + self.elections.election_ticks;
        self.elections.hurry = Some(Hurry { until, patience: 1 + rank * RANK_TICKS });
        let term = self.engine.term;
        self.engine.become_follower(term, 0);
        if rank == 0 {
            self.campaign();
        }
        self.settle();
    }

    /// Starts a campaign if this member is the only voter, since there is nothing to wait for. It first
    /// applies everything that is known to be committed, because that may add members.
    pub(super) fn campaign_if_sole(&mut self) {
        if self.is_sole() && self.applied() == self.committed() && self.may_campaign() {
            self.campaign();
            self.settle();
        }
    }

    /// Returns true if this member may start a campaign. Its disk has to have everything, because a sole
    /// voter wins at once, and the log with which it wins must still be there after a crash.
    pub(super) fn may_campaign(&self) -> bool {
        let log = &self.engine.raft_log.store;
        // The engine searches the entries that are not applied yet for changes of members.
        let knows_unapplied = log.before().1 <= log.applied();
        self.engine.promotable() && self.is_quiet() && knows_unapplied && !self.config.doubts_members
    }

    /// Returns true while this member may be wrong about who votes (see [`Config::doubts_members`]).
    pub fn doubts_members(&self) -> bool {
        self.config.doubts_members
    }

    /// Lets this member stand for election from now on.
    pub fn trust_members(&mut self) {
        self.config.doubts_members = false;
        self.settle();
    }

    fn campaign(&mut self) {
        if !self.may_campaign() {
            return;
        }
        self.engine.election_elapsed = 0;
        let mut message = eraftpb::Message::default();
        (message.msg_type, message.from) = (MessageType::MsgHup, self.config.id.0);
        self.step(message);
        self.elections.draw();
    }

    /// Gives up leadership if this member's disk is stuck. This leader soon can't answer clients any more, but
    /// another one can. If all disks are slow, nothing is gained, and each change of the leader would fail requests
    /// and extend all leases.
    fn give_way_if_disk_is_late(&mut self) {
        #[cfg(any(test, feature = "testing"))]
        if self.injected_bugs.ignores_late_disk {
            return;
        }
        let others = self.conf_state().voters.iter().filter(|voter| **voter != self.config.id);
        if let Some(copied) = others.filter_map(|voter| self.match_index(*voter)).max() {
            self.disk.note_copied(copied, self.elections.now);
        }
        let Elections { now, election_ticks, .. } = self.elections;
        self.elections.answered.retain(|_, at| now - *at <= election_ticks / 2);
        let voters = &self.conf_state().voters;
        let answering = voters.iter().filter(|voter| self.elections.answered.contains_key(voter)).count();
        let is_needed = answering < self.conf_state().quorum();
        let patience = if is_needed { election_ticks * NEEDED_DISK_ELECTIONS } else { election_ticks / 2 };
        if self.disk.is_stuck(now, patience) {
            self.give_way();
        }
    }

    /// Hands the leadership over if this member avoids it, has waited, and another voter has all that is committed.
    fn give_way_if_reluctant(&mut self) {
        let Some(mut reluctance) = self.elections.reluctance else { return };
        let now = self.elections.now;
        match now - std::mem::replace(&mut reluctance.led_at, now) {
            1 => {}
            pause if pause / FORGET_AFTER_WAITS > reluctance.wait => {
                (reluctance.since, reluctance.wait) = (now, self.elections.election_ticks)
            }
            _ => reluctance.since = now,
        }
        let is_fit = |voter: &MemberId| {
            let is_active = self.engine.prs().get(voter.0).is_some_and(|progress| progress.recent_active);
            *voter != self.config.id && is_active && self.match_index(*voter) >= Some(self.committed())
        };
        if now - reluctance.since >= reluctance.wait && self.conf_state().voters.iter().any(is_fit) {
            (reluctance.since, reluctance.wait) = (now, reluctance.wait * 2);
            self.give_way();
        }
        self.elections.reluctance = Some(reluctance);
    }

    /// Transfers leadership to the voter that is active and has most of the log. Does nothing if this member
    /// does not lead or has no other voter.
    pub fn give_way(&mut self) {
        self.give_way_among(|_| true);
    }

    /// Like [`Self::give_way`], but considers only the voters that `is_candidate` accepts.
    pub fn give_way_among(&mut self, is_candidate: impl Fn(MemberId) -> bool) {
        if !self.leads() || self.engine.lead_transferee.is_some() {
            return;
        }
        // A member that has just stopped still counts as active, but the loss of its connection has made the engine probe it.
        let fitness = |voter: MemberId| {
            let progress = self.engine.prs().get(voter.0)?;
            Some((progress.recent_active, progress.matched, progress.state == ProgressState::Replicate))
        };
        let others = self.conf_state().voters.iter().filter(|voter| **voter != self.config.id);
        let candidates = others.copied().filter(|voter| is_candidate(*voter));
        if let Some(best) = candidates.max_by_key(|voter| (fitness(*voter), *voter)) {
            self.transfer_leader(best).expect("it leads, and the other one votes");
        }
    }
}
