//! The part of checker C19 that is about users and roles:
//!
//! - A restore never has older users than the cluster had at its target, once the run has stored a later
//!   observation of them. It is rejected instead.
//! - A rejection needs a change after the base, and the revision that it offers instead is accepted.
//! - A run that stops completely has saved the users that its last probe showed.
//! - A run notices every change, and its newest state is not rejected permanently.

use super::{BackupProcess, BackupWorld, CALM, RunConfig, SLOW, STEP};
use etchd_backup_core::catalogue::{BackupCatalogue, RestorePoint};
use etchd_backup_core::changes::AuthVersion;
use etchd_backup_core::names::{BackupTime, ChainId};
use etchd_backup_core::replay::{ObjectSource, ReplayedState, replay};
use etchd_backup_core::run::StopSummary;

impl BackupWorld {
    /// True with a probability of 1 in `one_in` until the faults end, and never for `None`. It uses `users_prng`, which
    /// decides user changes and graceful stops.
    pub(super) fn has_users_event(&mut self, one_in: Option<u64>) -> bool {
        self.now < CALM && one_in.is_some_and(|one_in| self.users_prng.chance(1, one_in))
    }

    /// Occasionally sends SIGTERM to backup process `nth`, and restarts it once it has stopped. Checks that a complete
    /// stop has saved the users.
    pub(super) fn step_stop(&mut self, nth: usize) {
        let is_signalled = self.has_users_event(self.plan.changes_users.map(|_| 1_500));
        let clocks = self.machines[nth].clocks(self.now);
        let process = &mut self.machines[nth].process;
        process.signalled_at = process.signalled_at.or(is_signalled.then_some(self.now));
        let Some(signalled_at) = process.signalled_at else { return };
        let Some(stopped) = process.run.stop(clocks.monotonic) else { return };
        if let Some(chain) = process.chain.filter(|_| stopped == StopSummary::Complete)
            && !self.plan.restores
            && self.corrupt_at == 0
            && let Some(state) = self.replay_newest(chain)
        {
            // The run does not wait for a cluster that is slow or unreachable.
            let mut shown = self.chains[&chain].users_shown.iter();
            let shown = shown.rfind(|(at, _)| *at < signalled_at + SLOW).map(|(_, users)| *users);
            if Some(state.table.users()) < shown {
                self.violation(format!("{chain} stopped without {shown:?}"));
            } else if self.taken[&state.base] > signalled_at {
                self.count("stops that saved users");
            }
        }
        let config = RunConfig { seed: self.users_prng.next_u64(), ..self.config };
        self.machines[nth].process = BackupProcess::new(config, self.bug, self.now + STEP);
    }

    fn replay_newest(&self, chain: ChainId) -> Option<ReplayedState> {
        replay(
            &self.storage,
            self.storage.catalogue().chain(chain).plan(RestorePoint::Newest)?,
            RestorePoint::Newest,
        )
        .ok()
    }

    /// The newest auth version that the chain's backup process had seen within the period that its stored changes
    /// cover.
    fn recorded_users(&self, catalogue: &BackupCatalogue, chain: ChainId) -> Option<AuthVersion> {
        let last = self.storage.changes(catalogue.chain(chain).changes.rchunks(1).next()?).next()?.ok()?;
        let is_recorded = |(at, _): &&(BackupTime, AuthVersion)| Some(*at) < last.complete_until;
        self.chains[&chain].users_shown.iter().rfind(is_recorded).map(|(_, users)| *users)
    }

    /// Checks the stale-users test of a restore: it must reject `state` if the backup process had recorded newer users
    /// by `point`, and must accept it if it has the cluster's current users.
    pub(super) fn check_users(
        &mut self,
        catalogue: &BackupCatalogue,
        state: &ReplayedState,
        point: RestorePoint,
    ) {
        let cluster = &self.clusters[self.chains[&state.chain].cluster];
        if cluster.histories.len() > 1 || self.plan.sets_clocks || self.corrupt_at > 0 {
            return;
        }
        let (own, current) = (state.table.users(), cluster.current_users());
        let true_users = cluster.users.iter().rfind(|(at, revision, _)| match point {
            RestorePoint::Newest => true,
            RestorePoint::Revision(wanted) => *revision < wanted,
            RestorePoint::Time(wanted) => *at < wanted,
        });
        let due = true_users.map(|(.., users)| *users).min(self.recorded_users(catalogue, state.chain));
        match state.stale_users(&self.storage, catalogue, point) {
            None if Some(own) < due => self.violation(format!("{point:?} has {own:?} instead of {due:?}")),
            None if own.revision > 1 => self.count("users restored"),
            None => {}
            Some(_) if own == current => self.violation(format!("{point:?} is refused, but has {own:?}")),
            Some(stale) => {
                self.count("stale users refused");
                if state.stale_users(&self.storage, catalogue, RestorePoint::Revision(stale.before)).is_some()
                {
                    self.violation(format!("{stale:?} offers a revision that is refused, too"));
                }
            }
        }
    }

    /// Checks that after the fault-free period the newest state of each run has the cluster's users, or is rejected
    /// because the next base is not due yet.
    pub(super) fn check_final_users(&mut self) {
        let (catalogue, mut wrong) = (self.storage.catalogue(), Vec::new());
        for machine in self.machines.iter().filter(|it| self.clusters[it.cluster].away_until < self.now) {
            let Some(state) = machine.process.chain.and_then(|chain| self.replay_newest(chain)) else {
                continue;
            };
            let is_current = state.table.users() == self.clusters[machine.cluster].current_users();
            let is_rejected = state.stale_users(&self.storage, &catalogue, RestorePoint::Newest).is_some();
            let may_wait = self.config.base_interval.as_secs() > 60;
            if is_current == is_rejected || is_rejected && !may_wait {
                wrong.push(format!(
                    "{} ends with {:?}; refused: {is_rejected}",
                    state.chain,
                    state.table.users()
                ));
            }
        }
        wrong.into_iter().for_each(|text| self.violation(text));
    }
}
