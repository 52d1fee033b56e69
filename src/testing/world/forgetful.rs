//! A member whose disk loses data that it has reported as durable.
//!
//! Raft relies on what a member has acknowledged. The data is therefore lost only when a quorum of the other
//! members has all of it. Then nothing that was acknowledged may be lost, whatever the forgetful member does.

use super::{MILLI, ProcessDeath, RunPhase, SECOND, World, WorldEvent};
use etchd_stdx::simulated_disk::SimDisk;

/// How a disk loses data that it has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossMode {
    /// The device keeps synced data in a volatile cache and loses it at the next power cut.
    Syncs,
    /// An older copy of the whole disk replaces the disk.
    Days,
}

/// The state of a disk that may lose data.
#[derive(Clone, Debug, Default)]
pub(super) enum LossyDisk {
    #[default]
    Good,
    /// The device reports syncs as done and does nothing.
    Lies,
    /// This copy will replace the disk later.
    Copied(Box<SimDisk>),
    /// The disk loses its data at the next power cut. With a copy, the copy replaces it.
    Fails(Option<Box<SimDisk>>),
    /// The disk has lost data.
    Lost,
}

impl World {
    /// Advances a disk's data loss by one stage, and schedules the next. First the disk starts to ignore fsyncs, or an
    /// old copy is saved. Later the disk loses data, once the other members no longer need that data.
    pub(super) fn step_lossy_disk(&mut self, member: usize) {
        let Some((_, forgets)) = self.plan.forgetful.filter(|_| self.phase == RunPhase::Faults) else {
            return;
        };
        let machine = &mut self.machines[member];
        let delay = match std::mem::take(&mut machine.memory) {
            LossyDisk::Good if !machine.running => 100 * MILLI,
            LossyDisk::Good => {
                machine.memory = match forgets {
                    LossMode::Syncs => {
                        machine.disk.set_lying(true);
                        LossyDisk::Lies
                    }
                    LossMode::Days => LossyDisk::Copied(Box::new(machine.disk.copy())),
                };
                SECOND / 4 + self.later.below(4 * SECOND)
            }
            memory => {
                machine.memory = memory;
                if !self.machines[member].running || !self.can_lose_data_safely(member) {
                    20 * MILLI
                } else {
                    return self.trigger_data_loss(member);
                }
            }
        };
        self.after(delay, WorldEvent::DiskFails { member });
    }

    /// Cuts the member's power so that its disk loses data. Retries later if the process is already dying.
    fn trigger_data_loss(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        if machine.dying.is_some() {
            return self.after(20 * MILLI, WorldEvent::DiskFails { member });
        }
        self.counts.forgotten += 1;
        machine.memory = match std::mem::take(&mut machine.memory) {
            LossyDisk::Copied(copy) => LossyDisk::Fails(Some(copy)),
            _ => LossyDisk::Fails(None),
        };
        machine.is_faulty = true;
        self.begin_process_death(member, ProcessDeath::PowerCut);
    }

    /// True if a quorum of the other members has applied and written everything that this member may have acknowledged,
    /// and also an entry of the last term in which it may have voted.
    pub(super) fn can_lose_data_safely(&self, member: usize) -> bool {
        let (term, last) = self.machines[member].known;
        let others = self.machines.iter().enumerate().filter(|(other, _)| *other != member);
        let mut applied: Vec<u64> =
            others.map(|(_, machine)| machine.applied.min(machine.on_disk.1)).collect();
        applied.sort_unstable_by(|one, other| other.cmp(one));
        let common = applied[self.plan.members / 2];
        let committed = self.truth.statuses.iter().rev().flat_map(|status| &status.committed);
        let entry = committed.into_iter().find(|entry| entry.index == common);
        last <= common && entry.is_some_and(|entry| term <= entry.term)
    }

    /// Handles a power cut of any machine. A disk that is due to fail also loses synced data, or is replaced by
    /// its copy.
    pub(super) fn power_cut_with_data_loss(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        match std::mem::take(&mut machine.memory) {
            // The other members still need the data, so its volatile cache survives this power cut.
            LossyDisk::Lies => machine.memory = LossyDisk::Lies,
            LossyDisk::Fails(copy) => {
                self.power_cut(member);
                let machine = &mut self.machines[member];
                machine.disk.set_lying(false);
                if let Some(copy) = copy {
                    machine.disk = *copy;
                }
                machine.memory = LossyDisk::Lost;
                machine.last_write = None;
                machine.rotten = Vec::new();
            }
            memory => {
                machine.memory = memory;
                self.power_cut(member);
            }
        }
    }

    /// Cancels the data loss of disks that ignore fsyncs or were copied, unless that loss has already been triggered.
    pub(super) fn heal_disks(&mut self) {
        for machine in &mut self.machines {
            if matches!(machine.memory, LossyDisk::Lies | LossyDisk::Copied(_)) {
                machine.disk.set_lying(false);
                machine.memory = LossyDisk::Good;
            }
        }
    }
}
