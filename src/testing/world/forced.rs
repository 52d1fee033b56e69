//! A member that is restarted with `--force-new-cluster`, while any number of the others are lost.
//!
//! Checker C37: the start is rejected exactly if the others still have a quorum. Otherwise the member becomes the only
//! one, and C8 checks that it has every write. Its later starts count as those of a restored member. If the flag stays in
//! place, they drop no member that was added since.

use super::mistakes::OperatorStep;
use super::network::peer_url;
use super::{MILLI, ProcessDeath, SECOND, World, WorldEvent};
use crate::injected_bug::InjectedBug;
use etchd_consensus::cluster::Member;
use etchd_sequencer::boot::{BootError, BootNotes, BootPlan, Origin, PeerReply, StoredMembers};
use etchd_sequencer::node::View;

const REJECTED: &str = "forced starts rejected";
const FORCED: &str = "forced starts";
const RESTORED: &str = "starts of restored members";
const LEFT_OVER: &str = "starts with a leftover flag";
pub(super) const EVENTS: [&str; 4] = [REJECTED, FORCED, RESTORED, LEFT_OVER];

/// A machine's flag, and the notes that it has led to. They are lost with its disk.
#[derive(Clone, Debug, Default)]
pub(super) struct ForcedMachine {
    pub(super) has_flag: bool,
    pub(super) notes: BootNotes,
}

/// The episode of one forced start.
#[derive(Clone, Copy, Debug)]
pub(super) struct ForcedStart {
    machine: usize,
    /// The life that ends for it.
    former_life: usize,
    /// True if the members that keep running are a quorum.
    is_mistake: bool,
}

impl World {
    /// Restarts a random member with the flag, and kills some of the others for good.
    pub(super) fn force_a_member(&mut self) {
        let machine = self.draw_member_machine();
        let loses_any = self.later.chance(3, 4);
        for other in self.listed().filter(|other| *other != machine).collect::<Vec<_>>() {
            if loses_any && self.later.chance(3, 4) {
                self.machines[other].is_lost = true;
                self.begin_process_death(other, ProcessDeath::Kill);
            }
        }

        let is_voter =
            |number: usize| self.members.iter().any(|it| it.id == self.id_of(number) && !it.is_learner);
        let running =
            self.listed().filter(|it| *it != machine && !self.machines[*it].is_lost && is_voter(*it));
        let is_mistake = 2 * running.count() > self.voter_count();

        let forced = &mut self.machines[machine].forced;
        (forced.has_flag, forced.notes.was_forced) = (true, false);
        let former_life = self.machines[machine].life;
        self.enter_operator_step(OperatorStep::Forcing(ForcedStart { machine, former_life, is_mistake }));
        self.begin_process_death(machine, ProcessDeath::Kill);
    }

    /// Ends the episode once the member serves again: alone, or among the others after the flag was removed.
    pub(super) fn poll_forced_start(
        &mut self,
        ForcedStart { machine, former_life, is_mistake }: ForcedStart,
    ) {
        if self.machines[machine].life == former_life || !self.machines[machine].is_up(self.now) {
            return;
        }
        if self.members.len() == 1 && !is_mistake {
            self.mistakes.count(FORCED);
            self.machines[machine].forced.has_flag = self.later.chance(1, 2);
        } else if !is_mistake {
            return self.violation(
                "C37",
                format!("member {machine} serves after a forced start, and keeps its peers"),
            );
        }

        for other in 0..self.machines.len() {
            if !self.is_listed(other) {
                self.wipe(other);
            } else if std::mem::take(&mut self.machines[other].is_lost) {
                self.machines[other].down_until = self.now;
            }
        }
        self.begin_episode();
    }

    /// True if this start has the flag. With two voters it would apply again by design, so the operator removes it first.
    pub(super) fn has_force_flag(&mut self, number: usize, members: Option<&StoredMembers>) -> bool {
        let other_voters =
            members.iter().flat_map(|members| &members.others).filter(|it| !it.is_learner).count();
        let forced = &mut self.machines[number].forced;
        forced.has_flag &= !(forced.notes.was_forced && other_voters == 1);
        forced.notes.was_forced &= forced.has_flag;
        forced.has_flag
    }

    /// What a former peer of machine `number` responds.
    pub(super) fn reply_of_former_peer(&self, number: usize, peer: &Member) -> PeerReply {
        let machine = (0..self.machines.len()).find(|machine| peer.peer_urls == [peer_url(*machine)]);
        match machine
            .map(|machine| &self.machines[machine])
            .filter(|machine| machine.running && !machine.is_dead())
        {
            Some(_) if self.injected_bug == Some(InjectedBug::M89) => PeerReply::Unrelated,
            Some(_) if self.is_listed(number) => PeerReply::ListsUs,
            Some(_) => PeerReply::Unrelated,
            None => PeerReply::Silent,
        }
    }

    /// Checks the plan of a start, and writes its notes. The operator removes a flag that is rejected.
    pub(super) fn check_boot_plan(&mut self, number: usize, planned: &Result<BootPlan, BootError>) {
        let episode = match self.mistakes.step {
            OperatorStep::Forcing(episode) => Some(episode).filter(|episode| episode.machine == number),
            _ => None,
        };
        let (is_mistake, is_meant) = episode.map_or((false, false), |it| (it.is_mistake, !it.is_mistake));

        let plan = match planned {
            Ok(plan) if plan.origin != Origin::DropOthers || is_meant || self.members.len() == 1 => plan,
            Err(BootError::QuorumRunning(_)) if is_mistake => {
                self.machines[number].forced.has_flag = false;
                return self.mistakes.count(REJECTED);
            }
            _ => {
                return self
                    .violation("C37", format!("member {number} starts with {planned:?} during {episode:?}"));
            }
        };

        let notes = &mut self.machines[number].forced.notes;
        let was_restored = notes.is_restored;
        notes.is_restored |= plan.records_restore;
        if plan.ignores_force {
            self.mistakes.count(LEFT_OVER);
        } else if was_restored && !plan.is_forced {
            self.mistakes.count(RESTORED);
        } else if is_meant && self.later.chance(1, 3) {
            let delay = self.delay(MILLI, SECOND / 10);
            self.after(delay, WorldEvent::Death { member: number, death: ProcessDeath::PowerCut });
        }
    }

    /// Updates the notes of a member that serves, as the server does.
    pub(super) fn record_forced_notes(&mut self, number: usize, view: &View) {
        let forced = &mut self.machines[number].forced;
        forced.notes.was_forced = forced.has_flag;
        forced.notes.is_restored &= view.members.iter().filter(|member| !member.is_learner).count() == 1;
    }
}
