//! A minority of the members that stays faulty when the other faults are over. The other members have to
//! serve all the same.

use super::{FOREVER, ProcessDeath, RunPhase, World};
use crate::checkers::liveness::RESPONSE_MAX;
use crate::history::SimTime;
use etchd_stdx::prng::Prng;

/// What is wrong with a member from the last fault to the end of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastingFault {
    /// Its process is dead.
    Dead,
    /// It is paused until long after clients have stopped sending requests.
    Paused,
    /// No message passes between it and the other members.
    CutOff,
    /// It receives no messages from the other members.
    Deaf,
    /// The other members receive no messages from it.
    Mute,
}

impl LastingFault {
    const ALL: [LastingFault; 5] = [
        LastingFault::Dead,
        LastingFault::Paused,
        LastingFault::CutOff,
        LastingFault::Deaf,
        LastingFault::Mute,
    ];
}

/// Picks a random minority of the `members` to stay faulty to the end of the run, as `(member, fault)`.
pub(super) fn draw(prng: &mut Prng, members: usize) -> Vec<(usize, LastingFault)> {
    let most = members.saturating_sub(1) / 2;
    if most == 0 {
        return Vec::new();
    }
    let (first, count) = (prng.below(members as u64) as usize, 1 + prng.below(most as u64) as usize);
    let fault = |prng: &mut Prng| LastingFault::ALL[prng.below(LastingFault::ALL.len() as u64) as usize];
    (first..first + count).map(|member| (member % members, fault(prng))).collect()
}

impl World {
    /// Starts the faults that last to the end of the run. Call it when all other faults have ended.
    pub(super) fn start_lasting_faults(&mut self) {
        for (member, fault) in self.plan.lasting_faults.clone() {
            self.counts.lasting_faults += 1;
            let machine = &mut self.machines[member];
            machine.is_faulty = true;
            self.truth.faulty_lives.insert(machine.life);
            match fault {
                LastingFault::Dead if machine.running => {
                    machine.is_lost = true;
                    self.begin_process_death(member, ProcessDeath::Kill);
                }
                LastingFault::Dead => (machine.is_lost, machine.down_until) = (true, FOREVER),
                LastingFault::Paused => machine.paused_until = self.truth.rest + self.plan.rest_time / 2,
                LastingFault::CutOff => self.cut_off(member, 2, FOREVER),
                LastingFault::Deaf => self.cut_off(member, 1, FOREVER),
                LastingFault::Mute => self.cut_off(member, 0, FOREVER),
            }
        }
    }

    /// Disconnects clients from faulty members. Real clients eventually notice too, and fail over to others.
    pub(super) fn leave_faulty_members(&mut self) {
        for client in 0..self.clients.len() {
            let Some(link) = self.clients[client].link else { continue };
            if self.truth.faulty_lives.contains(&self.network.life(link)) {
                self.hang_up(link, true);
            }
        }
    }

    /// How long a client waits for a response. While some members stay faulty, clients wait long enough for the
    /// checker to see which member was slow.
    pub(super) fn call_timeout(&self) -> SimTime {
        let is_checked = !self.truth.faulty_lives.is_empty() && self.phase != RunPhase::Faults;
        if is_checked { RESPONSE_MAX } else { self.plan.call_timeout }
    }

    /// Ends the network faults, the run-wide conditions, and the faults of the members that stayed faulty.
    pub(super) fn heal_all(&mut self) {
        self.plan.conditions = Default::default();
        self.heal_network();
        for machine in &mut self.machines {
            machine.is_faulty = false;
            machine.is_lost = false;
            machine.paused_until = 0;
        }
    }
}
