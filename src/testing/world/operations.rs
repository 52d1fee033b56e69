//! The shutdown of a single member, a lasting full disk and the flags for operators, with their checkers.
//!
//! - C20: a frozen client does not prolong the shutdown of a lone member.
//! - C21: a learner that serves never understates the age of its data, and keeps no watcher for long while its
//!   data is too old.
//! - C22: members that avoid leading do not lead for long while the cluster is fault-free and has another voter.
//! - C23: the NOSPACE alarm clears by itself when the data has stayed below the limit for ten seconds, and not
//!   before.
//! - C34: a member that a full disk keeps from replicating soon drops its watchers.

use std::collections::BTreeMap;

use super::machine::SimMachine;
use super::plan::{FaultKind, RunPlan};
use super::{MILLI, ProcessDeath, SECOND, World};
use crate::history::SimTime;
use crate::injected_bug::InjectedBug;
use etchd_sequencer::node::View;
use etchd_state::apply::alarms::kind;
use etchd_stdx::prng::Prng;

/// The quota of a member with `--auto-disarm`, which a few dozen versions fill.
pub(super) const SMALL_QUOTA: u64 = 3_000;

/// The machine whose disk is full in [`TestedFeature::FullDisk`].
pub(super) const FULL_MACHINE: usize = 0;

/// Which of these features a run tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TestedFeature {
    /// None of them.
    #[default]
    None,
    /// A lone member is stopped, and only its clients can delay that.
    Stops,
    /// The learners have `--learner-serves`.
    LearnersServe,
    /// A lone member has a small quota and `--auto-disarm`.
    Disarms,
    /// The only fault in a cluster is one disk that stays full.
    FullDisk,
}

/// The checkers' state.
#[derive(Default)]
pub(super) struct OperationObservations {
    /// When each entry was first applied anywhere.
    applied: Vec<(SimTime, u64)>,
    /// Since when a condition has held without a break, by the machine and its life.
    since: BTreeMap<(usize, usize), SimTime>,
    /// Since when only members with `--avoid-leading` have led.
    reluctant: Option<SimTime>,
    /// When a member last led.
    led_at: SimTime,
    has_alarm: bool,
    applied_max: u64,
    /// The applied index of [`FULL_MACHINE`] at its last turn.
    applied_when_full: u64,
    /// Whether it has led since it stopped replicating.
    led_when_full: bool,
}

impl RunPlan {
    /// Picks the [`TestedFeature`] of the run at random, and adapts the plan to it.
    pub(super) fn draw_tested_feature(&mut self, prng: &mut Prng, injected_bug: Option<InjectedBug>) {
        let is_plain = injected_bug.is_none() && self.flood == 0 && self.greed == 0;
        self.operation = match injected_bug {
            Some(InjectedBug::M41) => TestedFeature::Stops,
            Some(InjectedBug::M42 | InjectedBug::M51) => TestedFeature::LearnersServe,
            Some(InjectedBug::M44) => TestedFeature::Disarms,
            Some(InjectedBug::M69) => TestedFeature::FullDisk,
            _ if !is_plain => TestedFeature::None,
            _ if self.only_learners_join && self.spares > 0 && !self.has_shadows => {
                TestedFeature::LearnersServe
            }
            _ if !self.has_peers() && prng.chance(1, 10) => {
                [TestedFeature::Stops, TestedFeature::Disarms][prng.below(2) as usize]
            }
            _ if self.is_plain_cluster() && prng.chance(1, 5) => TestedFeature::FullDisk,
            _ => TestedFeature::None,
        };
        match self.operation {
            TestedFeature::Stops => {
                // Each stop costs an election timeout without clients at the next start.
                self.fault_time *= 3;
                self.faults.fill(0);
                (self.faults[FaultKind::Stop as usize], self.faults[FaultKind::StickLink as usize]) = (1, 2);
            }
            TestedFeature::LearnersServe => {
                (self.spares, self.only_learners_join) = (self.spares.max(1), true)
            }
            TestedFeature::Disarms => {
                self.compact_every = 20;
                self.calm_time = self.calm_time.max(15 * SECOND);
            }
            TestedFeature::FullDisk => {
                // The WAL first uses up its segments and the reserve.
                (self.fault_time, self.fault_every, self.segment_bytes) = (20 * SECOND, SECOND, 256 << 10);
                self.faults.fill(0);
                self.faults[FaultKind::NoSpace as usize] = 1;
            }
            TestedFeature::None => {}
        }
    }

    /// True if the cluster has a quorum without one member, and only random faults can make a member lag.
    fn is_plain_cluster(&self) -> bool {
        self.members > 2
            && self.spares == 0
            && !self.is_steady
            && !self.leader_sticks
            && self.lasting_faults.is_empty()
            && self.outage.is_none()
            && self.conditions == Default::default()
    }
}

impl World {
    /// Times a condition on machine `number`: returns for how long `holds` has been true in consecutive calls, counted
    /// at most from the end of the machine's last pause. Each process has only one such timer.
    pub(super) fn condition_duration(&mut self, number: usize, holds: bool) -> SimTime {
        let (machine, since) = (&self.machines[number], &mut self.observations.since);
        if !holds {
            since.remove(&(number, machine.life));
            return 0;
        }
        self.now.saturating_sub(
            machine.paused_until.max(*since.entry((number, machine.life)).or_insert(self.now)),
        )
    }

    /// Runs the checker of the tested feature after a turn of a member's first core.
    pub(super) fn check_tested_feature(&mut self, number: usize, view: &View, has_watchers: bool) {
        match self.plan.operation {
            TestedFeature::None => {}
            TestedFeature::Stops => {
                // A client that is still sending is not frozen. One that stops is found a second later.
                let stopping =
                    self.condition_duration(number, self.machines[number].dying == Some(ProcessDeath::Stop));
                if stopping > 2_500 * MILLI && self.now - self.machines[number].received_at > 1_200 * MILLI {
                    self.violation("C20", "the stop of a lone member waits for a frozen client".to_owned());
                }
            }
            TestedFeature::LearnersServe => self.check_learner_age(number, view, has_watchers),
            TestedFeature::Disarms => self.check_auto_disarm(number, view),
            TestedFeature::FullDisk => self.check_full_disk(number, view, has_watchers),
        }
    }

    /// Checker C34: once a full disk has kept [`FULL_MACHINE`] behind the others for some election timeouts, that
    /// member must have dropped its watchers.
    fn check_full_disk(&mut self, number: usize, view: &View, has_watchers: bool) {
        let is_checked = number == FULL_MACHINE && self.allows_new_faults();
        let (seen, applied) = (&mut self.observations, view.applied.0);
        seen.applied_max = seen.applied_max.max(applied);
        if !is_checked {
            return;
        }
        let before = std::mem::replace(&mut seen.applied_when_full, applied);
        let is_stuck = applied == before && applied < seen.applied_max;
        let leads = self.machines[number].member_config.as_ref().is_some_and(|own| own.id == view.leader);
        seen.led_when_full = is_stuck && (seen.led_when_full || leads);
        // A leader first has to notice the stall and transfer leadership.
        let timeouts = if seen.led_when_full { 6 } else { 4 };
        if self.condition_duration(number, is_stuck) > timeouts * self.plan.election + self.truth.slack {
            self.counts.stuck_turns += 1;
            if has_watchers {
                self.violation("C34", format!("member {number} keeps watchers although it cannot replicate"));
            }
        }
    }

    /// Checker C21: a learner that claims its data is current as of `view.fresh_at` has every entry applied anywhere
    /// before then. It also drops its watchers when its data stays too old.
    fn check_learner_age(&mut self, number: usize, view: &View, has_watchers: bool) {
        let applied = &mut self.observations.applied;
        if applied.last().is_none_or(|(_, index)| *index < view.applied.0) {
            applied.push((self.now, view.applied.0));
        }
        let Some(fresh_at) = view.fresh_at else { return };
        self.counts.ages += 1;
        let machine = &self.machines[number];
        let lacked = applied.get(applied.partition_point(|(_, index)| *index <= view.applied.0));
        if let Some((_, index)) = lacked.filter(|(at, _)| machine.clock(*at) < fresh_at) {
            let text = format!(
                "learner {number} calls its data as new as {fresh_at:?}, and lacks the earlier entry {index}"
            );
            return self.violation("C21", text);
        }
        let is_too_old = machine.clock(self.now).since(fresh_at).as_nanos() as SimTime > self.plan.election;
        if self.condition_duration(number, is_too_old) > 4 * self.plan.election + self.truth.slack
            && has_watchers
        {
            self.violation("C21", format!("learner {number} keeps watchers although its data is too old"));
        }
    }

    /// Checker C22: members with `--avoid-leading` do not lead for long while a healthy voter lacks that flag. `leads`
    /// is true if machine `number` is the leader.
    pub(super) fn check_avoid_leading(&mut self, number: usize, leads: bool) {
        if !leads {
            return;
        }
        // Nobody can transfer leadership while there is no leader, as when a member without pre-vote returns.
        if self.now > std::mem::replace(&mut self.observations.led_at, self.now) + 2 * self.plan.election {
            self.observations.reluctant = None;
        }
        if !self.plan.flags_of(number).avoids_leading {
            self.observations.reluctant = None;
            return;
        }
        let is_willing = |(other, machine): (usize, &SimMachine)| {
            let id = machine.member_config.as_ref().map(|config| config.id);
            let votes = self.members.iter().any(|member| Some(member.id) == id && !member.is_learner);
            votes && !machine.is_faulty && !self.plan.flags_of(other).avoids_leading
        };
        if !self.machines.iter().enumerate().any(is_willing) || self.machines[number].is_faulty {
            self.observations.reluctant = None;
            return;
        }
        self.counts.reluctant_terms += u64::from(self.observations.reluctant.is_none());
        let since = *self.observations.reluctant.get_or_insert(self.now);
        // The backoff after failed attempts is as long as all earlier ones together.
        let calm = self.truth.steady.map_or(self.truth.settled, |steady| steady.from).max(since);
        if self.now > calm + (calm - since) + 3 * self.plan.election + self.truth.slack {
            self.violation("C22", format!("only members that avoid it have led since {since}"));
        }
    }

    /// Checker C23: the NOSPACE alarm clears after about ten seconds below 90% of the quota, neither sooner nor
    /// much later.
    fn check_auto_disarm(&mut self, number: usize, view: &View) {
        // A restarting member shows earlier states again.
        if view.applied.0 < self.observations.applied_max {
            return;
        }
        self.observations.applied_max = view.applied.0;
        let has_alarm = view.alarms.has(kind::NO_SPACE);
        let had_alarm = std::mem::replace(&mut self.observations.has_alarm, has_alarm);
        // Time for which the machine was paused counts towards the minimum duration, but not towards the maximum.
        let since = self.observations.since.get(&(number, self.machines[number].life));
        let below_for = since.map_or(0, |since| self.now - since);
        let lasted =
            self.condition_duration(number, had_alarm && view.db_bytes_in_use < SMALL_QUOTA / 100 * 90);
        if had_alarm && !has_alarm && self.now > self.truth.settled {
            self.counts.disarmed += 1;
            if below_for < 9 * SECOND {
                self.violation("C23", format!("the alarm has ended after {below_for} ns below the limit"));
            }
        } else if lasted.min(self.now.saturating_sub(self.truth.settled)) > 14 * SECOND {
            self.violation("C23", "the alarm stays although the data is below the limit".to_owned());
        }
    }
}
