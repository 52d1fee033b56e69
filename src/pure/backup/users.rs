//! Checks whether a restored state has the users and roles of its time.
//!
//! Only a base snapshot has users, and snapshots are rate-limited. So a chain also records what its backup process
//! saw of them, and a restore checks that the target does not follow a change that its base lacks.

use crate::catalogue::{BackupCatalogue, RestorePoint};
use crate::changes::UsersSeen;
use crate::names::BackupObject;
use crate::replay::{ObjectSource, ReplayedState};
use etchd_stdx::types::Revision;

/// How many objects are tried in order to find a readable one.
const ATTEMPTS: usize = 4;

/// The users may have changed between a state's base snapshot and the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StaleUsers {
    /// The last revision that is known to precede the change.
    pub before: Revision,
    /// The next base snapshot of the chain, if there is one.
    pub next_base: Option<BackupObject>,
}

impl ReplayedState {
    /// Returns `Some` if the users may have changed between this state's base and `point`, the restore point of the
    /// state. It misses changes that the backup process never saw, and all in chains of release 0.6 or earlier.
    pub fn stale_users(
        &self,
        source: &impl ObjectSource,
        catalogue: &BackupCatalogue,
        point: RestorePoint,
    ) -> Option<StaleUsers> {
        let (chain, own) = (catalogue.chain(self.chain), self.table.users());
        // Each object ends with the newest observation so far, so these are in ascending order.
        let seen_up_to = |count: usize| {
            let mut objects = chain.changes[..count].rchunks(1).take(ATTEMPTS);
            objects.find_map(|object| source.changes(object).next()?.ok()).map_or(Vec::new(), |it| it.users)
        };
        let is_newer = |seen: &[UsersSeen]| seen.last().is_some_and(|seen| seen.users > own);
        // Binary search for the first object that has seen newer users than the base has.
        let (mut same, mut changed) = (0, chain.changes.len());
        let mut seen = Some(seen_up_to(changed)).filter(|seen| is_newer(seen))?;
        while same + 1 < changed {
            let middle = same.midpoint(changed);
            match seen_up_to(middle) {
                found if is_newer(&found) => (changed, seen) = (middle, found),
                _ => same = middle,
            }
        }
        let unchanged = seen.iter().rfind(|seen| seen.users <= own);
        let before = unchanged.map_or(0, |seen| seen.after_revision).max(self.base.after);
        let is_before = match point {
            RestorePoint::Newest => false,
            RestorePoint::Revision(revision) => revision <= before,
            RestorePoint::Time(time) => {
                let latest = chain.clock_steps().possible_steady_times(time).pop();
                unchanged.zip(latest).is_some_and(|(seen, latest)| latest <= seen.after_time)
            }
        };
        let next_base = chain.bases.iter().find(|base| base.time > self.base.time).copied();
        (!is_before).then_some(StaleUsers { before, next_base })
    }
}
