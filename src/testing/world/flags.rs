//! The flags in which the members of a cluster may differ. The plan itself has those that all of them share.

use super::corruption::CorruptionTarget;
use super::plan::RunPlan;
use super::{SECOND, TestedFeature};
use crate::history::SimTime;
use crate::injected_bug::InjectedBug;
use etchd_stdx::limits::raft::CATCH_UP_ENTRIES;
use etchd_stdx::prng::Prng;

/// The flags of one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineFlags {
    /// `--election-timeout` divided by `--heartbeat-interval`.
    pub(super) election_ticks: u32,
    /// The value of `--pre-vote`.
    pub(super) pre_vote: bool,
    /// The value of `--avoid-leading`.
    pub(super) avoids_leading: bool,
    /// The value of `--auto-promote`.
    pub(super) requests_promotion: bool,
    /// The value of `--strict-reconfig-check`.
    pub(super) is_strict: bool,
    /// The value of `--keep-cluster-version`.
    pub(super) keeps_version: bool,
    /// The value of `--snapshot-catchup-entries`.
    pub(super) catch_up_entries: u64,
    /// The value of `--snapshot-count`.
    pub(super) checkpoint_entries: u64,
    /// The value of `--auto-compaction-retention`.
    pub(super) retention: Option<SimTime>,
    /// The value of `--quota-backend-bytes`.
    pub(super) quota_bytes: Option<u64>,
    /// The value of `--auto-disarm`.
    pub(super) disarms: bool,
    /// `--raft-read-timeout` and `--raft-write-timeout`.
    pub(super) link_timeout: SimTime,
    /// Seconds that a longer `--election-timeout` adds to the minimum lease TTL, in even and odd lives.
    extra_ttl_seconds: [i64; 2],
}

impl MachineFlags {
    const DEFAULT: MachineFlags = MachineFlags {
        election_ticks: 10,
        pre_vote: true,
        avoids_leading: false,
        requests_promotion: false,
        is_strict: true,
        keeps_version: false,
        catch_up_entries: CATCH_UP_ENTRIES,
        checkpoint_entries: u64::MAX,
        retention: None,
        quota_bytes: None,
        disarms: false,
        link_timeout: 5 * SECOND,
        extra_ttl_seconds: [0; 2],
    };

    /// The seconds added to the minimum lease TTL. It depends on whether `life`, the number of the process start, is
    /// even or odd, so that a restart can change it.
    pub(super) fn extra_ttl_seconds(&self, life: usize) -> i64 {
        self.extra_ttl_seconds[life % 2]
    }

    /// Picks random flags that are compatible with the plan.
    fn draw(prng: &mut Prng, plan: &RunPlan) -> MachineFlags {
        MachineFlags {
            election_ticks: [5, 10, 10, 20][prng.below(4) as usize],
            pre_vote: prng.chance(2, 3),
            avoids_leading: !plan.leader_sticks && prng.chance(1, 3),
            requests_promotion: !plan.only_learners_join && prng.chance(1, 2),
            is_strict: prng.chance(3, 4),
            keeps_version: prng.chance(1, 8),
            catch_up_entries: if prng.chance(1, 4) { 1 + prng.below(50) } else { CATCH_UP_ENTRIES },
            checkpoint_entries: if prng.chance(1, 4) { 20 + prng.below(200) } else { u64::MAX },
            // A compaction can remove a difference between the members' values, or make it inconclusive.
            retention: (prng.chance(1, 6).then(|| (1 + prng.below(4)) * plan.election))
                .filter(|_| !matches!(plan.corrupts, Some(CorruptionTarget::Values(_)))),
            quota_bytes: prng.chance(1, 20).then(|| 10_000 + prng.below(100_000)),
            disarms: prng.chance(1, 2),
            link_timeout: if prng.chance(1, 6) { 8 * SECOND } else { MachineFlags::DEFAULT.link_timeout },
            ..MachineFlags::DEFAULT
        }
    }
}

impl RunPlan {
    /// In about half of the runs, gives each machine its own random command-line flags.
    pub(super) fn draw_flags(&mut self, prng: &mut Prng, injected_bug: Option<InjectedBug>) {
        let is_special =
            self.greed > 0 || matches!(self.operation, TestedFeature::Stops | TestedFeature::Disarms);
        if injected_bug == Some(InjectedBug::M43) {
            self.flags = vec![MachineFlags { avoids_leading: true, ..MachineFlags::DEFAULT }];
        } else if injected_bug == Some(InjectedBug::M71) {
            self.flags = vec![MachineFlags { extra_ttl_seconds: [6, 0], ..MachineFlags::DEFAULT }];
        } else if injected_bug.is_none() && !is_special && self.outage.is_none() && prng.chance(1, 2) {
            self.flags = (0..self.members + self.spares).map(|_| MachineFlags::draw(prng, self)).collect();
            // Behind an uplink's queue, a pre-vote and a vote can take longer than an election timeout. A
            // peer with a shorter log and no pre-vote would then disrupt every election, as it does in etcd.
            if self.conditions.uplink.is_some() {
                let pre_vote = self.flags[0].pre_vote;
                self.flags.iter_mut().for_each(|flags| flags.pre_vote = pre_vote);
            }
            if prng.chance(1, 2) {
                for flags in &mut self.flags {
                    flags.extra_ttl_seconds = [(); 2].map(|()| 3 * prng.below(2).cast_signed());
                }
            }
        }
    }

    /// The flags of a machine.
    pub(super) fn flags_of(&self, machine: usize) -> MachineFlags {
        self.flags.get(machine).copied().unwrap_or(MachineFlags::DEFAULT)
    }
}
