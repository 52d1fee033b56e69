//! A member that returns with an empty disk or an old copy, and with its original or current flags.
//!
//! The others have all entries at that moment. A real server queries its peers before it starts without data.
//! Those checks are skipped here, as if they had got no response.
//!
//! Checker C29: such a member does not lead before it has caught up. It follows or stops, and does not keep
//! deposing the leader. If it is partitioned as it starts, it can't know better. It then keeps running, ignores
//! the leader, and rejects clients while it hears that leader. No other member ever rejects them for that reason.

use std::sync::Arc;

use super::admin_calls::AdminCall;
use super::forgetful::LossyDisk;
use super::mistakes::OperatorStep;
use super::operator::MemberConfig;
use super::{FOREVER, ProcessDeath, SECOND, World};
use crate::history::SimTime;
use etchd_consensus::cluster::Member;
use etchd_consensus::raft::LOCAL_PEERS_WAIT;
use etchd_sequencer::node::SharedNodeState;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::MoveLeaderRequest;
use etchd_stdx::prng::Prng;

/// The terms that may begin while one member returns, not counting the leadership transfers that the operator
/// requests. They cover the loss of the leader, split votes, and `--avoid-leading`.
const TERMS_MAX: u64 = 6;
/// A split brain is observed until this many messages were ignored.
const IGNORED_MESSAGES: u64 = 20;

/// Election timeouts for which a member keeps rejecting clients after the leader falls silent. The others may
/// need them to elect a new one.
const SILENT_ELECTIONS_MIN: u64 = 5;

const EMPTY: &str = "returns with an empty disk";
const OLD: &str = "returns from an old copy";
const ORIGINAL_FLAGS: &str = "returns with the original flags";
const CURRENT_FLAGS: &str = "returns with current flags";
const AS_SOLE_VOTER: &str = "returns as the sole voter";
const STOPPED: &str = "returns that stopped";
const FOLLOWED: &str = "returns that caught up";
const SPLIT: &str = "foreign leaders ignored";
const RESUMED: &str = "returns that served again after silence";
const SHORT_WAIT: &str = "returns with a short wait";
pub(super) const EVENTS: [&str; 10] =
    [SHORT_WAIT, EMPTY, OLD, ORIGINAL_FLAGS, CURRENT_FLAGS, AS_SOLE_VOTER, STOPPED, FOLLOWED, SPLIT, RESUMED];

/// The return of one member.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberReturn {
    machine: usize,
    /// The life that ended with the loss of the disk, and the last entry at that time.
    lost_life: usize,
    lost_index: u64,
    /// The highest term that the others may reach.
    term_max: u64,
    pub(super) has_traffic: bool,
    has_old_copy: bool,
    /// True if it starts a cluster of its own behind a partition.
    is_split: bool,
    has_led: bool,
    /// When it was partitioned again, after it had stopped serving.
    silent_since: Option<SimTime>,
    /// True if it has stopped since the operator last acted. The operator does not act again before `acts_at`.
    has_stopped: bool,
    acts_at: SimTime,
}

impl World {
    /// Saves a copy of each running machine's disk that has none, and occasionally renews one. `replace_a_disk`
    /// uses them.
    pub(super) fn copy_some_disks(&mut self) {
        // A copy from before a promotion has a voter as a learner.
        let one_in = if self.voter_count() < self.members.len() { 2 } else { 12 };
        for machine in self.machines.iter_mut().filter(|machine| machine.running) {
            if machine.old_copy.is_none() || self.later.chance(1, one_in) {
                machine.old_copy = Some((machine.disk.copy(), Arc::clone(&self.members)));
            }
        }
    }

    /// Replaces a random member's disk with an empty one or an old copy, and returns whether it did. If the other
    /// voters do not form a quorum, it usually skips that, and always if the copy lists none of those voters.
    pub(super) fn replace_a_disk(&mut self) -> bool {
        let number =
            if self.is_listed(0) && self.later.chance(1, 2) { 0 } else { self.draw_member_machine() };
        let id = self.id_of(number);
        let copy = self.machines[number].old_copy.clone().filter(|_| self.later.chance(1, 2));
        let is_other_voter = |member: &&Member| member.id != id && !member.is_learner;
        let others: Vec<u64> = self.members.iter().filter(is_other_voter).map(|member| member.id).collect();
        let has_quorum = 2 * others.len() > self.voter_count();
        // Otherwise it has to vote. A copy that does not know the candidate looks like a deliberate restore.
        let knows =
            |other: &u64| copy.as_ref().is_none_or(|(_, members)| members.iter().any(|it| it.id == *other));
        // Clusters pass through that size often, and such returns would crowd out all others.
        if !has_quorum && (!others.iter().any(knows) || self.later.chance(2, 3)) {
            return false;
        }
        let has_current_flags = self.later.chance(1, 3);
        let machine = &mut self.machines[number];
        if has_current_flags {
            machine.member_config = Some(MemberConfig { id, cluster: self.members.to_vec(), joins: true });
        }
        let config = machine.member_config.as_ref().expect("it is listed");
        let bootstraps_alone = copy.is_none() && !config.joins && config.cluster.len() == 1;
        if bootstraps_alone
            || copy.as_ref().is_some_and(|(_, members)| !members.iter().any(|it| is_other_voter(&it)))
        {
            self.mistakes.count(AS_SOLE_VOTER);
        }
        self.mistakes.count(if copy.is_some() { OLD } else { EMPTY });
        self.mistakes.count(if has_current_flags { CURRENT_FLAGS } else { ORIGINAL_FLAGS });
        let starts_alone = bootstraps_alone || copy.as_ref().is_some_and(|(_, members)| members.len() == 1);
        // After a split brain the member returns once more with the same disk, within reach of the leader.
        self.begin_return(number, copy.is_some(), starts_alone && has_quorum);
        true
    }

    /// Cuts a machine's power, so that it restarts with its old disk copy if `has_old_copy`, and otherwise with an
    /// empty disk. With `is_split`, it is also partitioned from the other members.
    fn begin_return(&mut self, machine: usize, has_old_copy: bool, is_split: bool) {
        let copy = self.machines[machine].old_copy.clone().filter(|_| has_old_copy);
        let disk = copy.map(|(disk, _)| disk).unwrap_or_default();
        let returning = MemberReturn {
            machine,
            lost_life: self.machines[machine].life,
            lost_index: self.frontier,
            term_max: self.machines[self.leader].known.0 + TERMS_MAX,
            has_traffic: self.later.chance(1, 2),
            has_old_copy,
            is_split,
            has_led: false,
            silent_since: None,
            has_stopped: false,
            acts_at: 0,
        };
        self.enter_operator_step(OperatorStep::Returning(returning));
        self.machines[machine].forced = Default::default();
        self.machines[machine].memory = LossyDisk::Fails(Some(Box::new(disk)));
        self.begin_process_death(machine, ProcessDeath::PowerCut);
        if is_split {
            self.cut_off(machine, 2, FOREVER);
        }
    }

    /// Checks on the member whose disk was replaced. Ends the episode once it serves or was removed. If it has stopped
    /// instead, removes it or transfers the leadership. Too many new terms are a violation.
    pub(super) fn poll_return(&mut self, mut returning: MemberReturn) {
        let number = returning.machine;
        let term = self.machines[self.leader].known.0;
        if term > returning.term_max {
            return self
                .violation("C29", format!("the cluster has reached term {term} during {returning:?}"));
        }
        if !self.is_listed(number) {
            self.wipe(number);
            return self.begin_episode();
        }
        // A removal that is still in flight belongs to this episode.
        if self.now < returning.acts_at {
            return;
        }
        if self.machines[number].is_up(self.now) {
            self.machines[number].memory = LossyDisk::Good;
            self.mistakes.count(FOLLOWED);
            return self.begin_episode();
        }
        let client = self.later.below(self.clients.len() as u64) as usize;
        if !returning.has_stopped || !self.is_ready(client) {
            return;
        }
        // The manual has two remedies. A new leader does not remember what the member has acknowledged.
        let successor = self.draw_member_machine();
        if successor == number {
            self.send_admin_call(client, AdminCall::Remove(self.id_of(number)));
        } else {
            returning.term_max += 2;
            let request = MoveLeaderRequest { target_id: self.id_of(successor) };
            self.send_request(client, "/etcdserverpb.Maintenance/MoveLeader", &encode(&request));
        }
        self.flush(client);
        self.enter_operator_step(OperatorStep::Returning(MemberReturn {
            has_stopped: false,
            acts_at: self.now + SECOND,
            ..returning
        }));
    }

    /// A starting sole voter first listens for another leader for an election timeout. Returns a random time by which
    /// this start shortens that wait. `is_new` means that the member has no data. `seed` decides whether the machines
    /// count as one host, and how long loading took.
    pub(super) fn draw_saved_wait(&mut self, number: usize, is_new: bool, seed: u64) -> SimTime {
        let (election, mut prng) = (self.plan.election, Prng::new(seed));
        let may_connect = |peer: usize| {
            peer != number && self.machines[peer].running && !self.network.is_cut(peer, number, self.now)
        };
        let saved = match is_new {
            true if self.plan.conditions == Default::default() && prng.chance(1, 2) => {
                election.saturating_sub(LOCAL_PEERS_WAIT.as_nanos() as SimTime)
            }
            false if !(0..self.machines.len()).any(may_connect) => prng.below(2 * election),
            _ => 0,
        };
        if saved > 0 && self.return_of(number).is_some_and(|returning| !returning.is_split) {
            self.mistakes.count(SHORT_WAIT);
        }
        saved
    }

    /// The state of the disk replacement in progress, if it affects machine `number` and that machine's old process has
    /// ended.
    fn return_of(&mut self, number: usize) -> Option<&mut MemberReturn> {
        let OperatorStep::Returning(returning) = &mut self.mistakes.step else { return None };
        (returning.machine == number && returning.lost_life != self.machines[number].life)
            .then_some(returning)
    }

    /// Call it when a member has rejected its data. If the operator has just replaced that member's disk, records the
    /// stop as expected and returns true.
    pub(super) fn record_stop_if_returning(&mut self, number: usize) -> bool {
        let Some(returning) = self.return_of(number) else { return false };
        returning.has_stopped = true;
        self.mistakes.count(STOPPED);
        true
    }

    /// Checks the member whose disk was replaced (C29), and advances a simulated split brain by healing or cutting the
    /// network. `is_superseded` means that the member rejects clients because it hears another leader. Returns true if
    /// it has a history of its own, which clients and other checkers must not see.
    pub(super) fn check_returning_member(
        &mut self,
        number: usize,
        status: &SharedNodeState,
        is_superseded: bool,
    ) -> bool {
        if is_superseded && !self.return_of(number).is_some_and(|returning| returning.is_split) {
            self.violation("C29", format!("member {number} rejects clients without a split brain"));
        }
        let Some(returning) = self.return_of(number) else { return false };
        let had_led = std::mem::replace(&mut returning.has_led, status.leads());
        let MemberReturn { is_split, has_old_copy, lost_index, silent_since, .. } = *returning;
        if !is_split {
            if status.leads() && self.machines[number].last_index < lost_index {
                self.violation(
                    "C29",
                    format!("member {number} leads without the entries up to {lost_index}"),
                );
            }
        } else if had_led && (!status.leads() || status.fatal_error().is_some()) {
            self.violation(
                "C29",
                format!("member {number} has led alone, and then listened to another leader"),
            );
        } else if let Some(since) = silent_since {
            // `STEP_MAX` limits how long the member may take.
            if !is_superseded {
                if self.now < since + SILENT_ELECTIONS_MIN * self.plan.election {
                    self.violation("C29", format!("member {number} serves again after a short silence"));
                }
                self.mistakes.count(RESUMED);
                self.heal_network();
                self.begin_return(number, has_old_copy, false);
            }
        } else if status.counters().foreign_leader_messages >= IGNORED_MESSAGES {
            if !is_superseded {
                self.violation("C29", format!("member {number} serves clients beside the real leader"));
            }
            self.mistakes.count(SPLIT);
            self.return_of(number).expect("it was found above").silent_since = Some(self.now);
            self.cut_off(number, 2, FOREVER);
        } else if status.leads() && !had_led {
            self.heal_network();
        }
        is_split
    }
}
