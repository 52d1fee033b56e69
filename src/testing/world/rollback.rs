//! Converts a stopped member's disk to etcd's files, as `etchd rollback` would, and reads them back.
//!
//! Checker C33: the files have the member's IDs, term, vote and last entries, and the database has only
//! committed entries. C6 compares its state with that of the running members. The disk is not changed, so the
//! run continues as if nothing had happened.

use super::World;
use super::start::SimDataDirectory;
use crate::injected_bug::InjectedBug;
use etchd_consensus::cluster::conf_state;
use etchd_consensus::raft;
use etchd_consensus::wal::{self, RecoveryOutcome};
use etchd_member::recovery;
use etchd_sequencer::etcd::rollback::RollbackData;
use etchd_sequencer::etcd::snapshot::{SnapshotGenerator, SnapshotParts};
use etchd_sequencer::etcd::source::{EtcdSource, SourceFiles};
use etchd_sequencer::etcd::wal::{EtcdWalSegment, SegmentName};
use etchd_state::apply::Applier;
use etchd_stdx::work::WorkBudget;

/// Converts the disk of a member that is about to start to etcd's files, as `etchd rollback` would, and checks the
/// result (C33). The disk is not changed.
pub(super) fn check(store: SimDataDirectory<'_>, config: wal::WalConfig) {
    if !store.world.borrow().can_check_rollback(store.member) {
        return;
    }
    // The check must not affect the run, so it takes no simulated time and triggers no pending fault.
    let saved = {
        let world = &mut *store.world.borrow_mut();
        let machine = &mut world.machines[store.member];
        (world.now, machine.fuse.take(), machine.unreadable.take())
    };
    let found = recovery::read(config, &store, 1, &mut |_, _, _| ());
    let world = &mut *store.world.borrow_mut();
    let machine = &mut world.machines[store.member];
    (world.now, machine.fuse, machine.unreadable) = saved;

    let Ok((restored, RecoveryOutcome::Log(mut log))) = found else { return };
    let Some(mut start) = recovery::take_start(&restored, &mut log) else { return };
    let original = start.clone();
    if world.injected_bug == Some(InjectedBug::M68) {
        start.hard_state.commit = log.last.1;
    }
    let mut state = Applier::new(restored.store, restored.replicated, world.plan.ttl_seconds_min());
    let rollback = RollbackData::new(log.identity, &mut state, start).expect("etchd wrote these entries");
    if let Err(text) = world.check_rollback_state(&rollback).and_then(|()| check_files(&rollback, &original))
    {
        world.violation("C33", format!("the rollback of member {}: {text}", store.member));
    }
    world.counts.rollbacks_with_tail += u64::from(!rollback.tail.is_empty());
}

impl World {
    /// False if the rollback check would disturb the run or be wrong: reading mapped segments would change the
    /// simulated page cache, and a replaced disk may have a history of its own.
    fn can_check_rollback(&self, member: usize) -> bool {
        self.injected_bug.is_none_or(|bug| bug == InjectedBug::M68)
            && self.plan.limits.is_none()
            && self.plan.memory_budget.is_none()
            && self.plan.episodes == 0
            && !self.machines[member].has_install_mark()
    }

    /// Checks that the rollback has applied only committed entries, and records its state for C6.
    fn check_rollback_state(&mut self, rollback: &RollbackData) -> Result<(), String> {
        let view = &rollback.view;
        let committed = self.truth.commit_index.max(self.plan.members as u64);
        if view.applied.0 <= committed {
            self.record_applied_state(view);
        } else if conf_state(&view.members).voters.len() > 2 {
            // Only a sole voter commits by writing its WAL, and its last such entry may add a second voter.
            return Err(format!("entry {} is applied, but only {committed} is committed", view.applied.0));
        }
        Ok(())
    }
}

/// Writes etcd's files in memory, reads them back, and compares them with `log` and the rollback's view. The error
/// names the first difference.
fn check_files(rollback: &RollbackData, log: &raft::StartState) -> Result<(), String> {
    let view = &rollback.view;
    let mut parts = SnapshotParts::new(SnapshotGenerator::new(view), usize::MAX);
    let (database, _) =
        parts.step(&view.kv, &mut WorkBudget::new(u32::MAX), |_, _| ()).expect("the state is small");
    let files = SourceFiles {
        database: &database,
        received: Vec::new(),
        snapshots: vec![rollback.snap().1.into()],
        log: vec![EtcdWalSegment { name: SegmentName::FIRST, bytes: rollback.wal().into() }],
    };
    let source = EtcdSource::of_member(&files).map_err(|error| error.to_string())?;
    let (member, applied) = (source.member.expect("it has a WAL"), source.applied.1);
    let mut positions = log.entries.iter().map(|entry| (entry.term, entry.index)).chain([log.before]);
    let hard_state = raft::HardState { commit: log.hard_state.commit.max(applied), ..log.hard_state };
    let checks = [
        (
            "IDs",
            (member.cluster, member.member.0) == (rollback.identity.cluster_id, rollback.identity.member_id),
        ),
        ("hard state", member.hard_state == hard_state),
        ("snapshot position", positions.any(|position| position == source.applied)),
        ("tail", source.tail.iter().eq(log.entries.iter().filter(|entry| entry.index > applied))),
        ("members", source.members_before.members == *view.members),
    ];
    checks.iter().find(|(_, holds)| !holds).map_or(Ok(()), |(what, _)| Err(format!("wrong {what}")))
}
