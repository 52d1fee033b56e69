//! Clears this member's NOSPACE alarm when the data has stayed well below its quota (`--auto-disarm`).
//!
//! Each member clears only the alarm with its own id, because the others may have different quotas. The leader
//! also clears orphaned alarms: those of removed members, and those from a restored snapshot.

use std::time::Duration;

use super::cleaner::CleanerDriver;
use crate::node::core::SharedNodeState;
use crate::node::reports::NodeReport;
use etchd_state::api::requests::{AlarmRequest, LogOperation};
use etchd_state::apply::alarms::{action, kind};
use etchd_stdx::time::Monotonic;

/// The data must stay below this percentage of the quota for `CALM`.
const PERCENT: u64 = 90;
const CALM: Duration = Duration::from_secs(10);
/// The time between two checks while the alarm is active.
const INTERVAL: Duration = Duration::from_secs(1);

/// The state of the periodic check while the alarm is active.
#[derive(Default)]
pub(super) struct AutoDisarm {
    pub check_at: Option<Monotonic>,
    below_since: Option<Monotonic>,
}

impl AutoDisarm {
    /// The id of the member whose alarm should be cleared next.
    fn alarm_to_clear(core: &SharedNodeState) -> Option<u64> {
        let alarms =
            Some(core.applier.alarms()).filter(|alarms| core.policy.disarms && alarms.has(kind::NO_SPACE))?;
        let is_orphan = |id: &u64| core.leads() && core.members().iter().all(|member| member.id != *id);
        let mut ids = alarms.list(kind::NO_SPACE).into_iter().map(|alarm| alarm.member_id);
        ids.find(|id| *id == core.config.member_id || is_orphan(id))
    }

    /// Proposes to clear an alarm once the data has stayed below the threshold for `CALM`. Demands a cleaning pass
    /// if only dead records keep it above.
    pub(crate) fn turn(&mut self, core: &mut SharedNodeState, cleaner: &mut CleanerDriver) {
        // During startup, the size is that of an earlier state.
        let Some(member_id) = AutoDisarm::alarm_to_clear(core).filter(|_| core.is_ready()) else {
            *self = AutoDisarm::default();
            return;
        };
        let bytes = core.applier.store().bytes();
        let limit = core.config.settings.quota_bytes.map_or(u64::MAX, |quota| quota / 100 * PERCENT);
        // Deletes add bytes until the next compaction, which may come before the next check.
        if bytes.total >= limit {
            self.below_since = None;
        }
        if self.check_at.is_some_and(|at| core.now < at) {
            return;
        }
        self.check_at = Some(core.now + INTERVAL);
        if bytes.total >= limit {
            // Dead bytes count toward the quota, and only a forced pass removes all of them.
            if bytes.retained < limit {
                cleaner.demand_space();
            }
        } else if core.now.since(*self.below_since.get_or_insert(core.now)) >= CALM
            || core.bugs().disarms_at_once
        {
            // If the proposal is lost, it is repeated after another `CALM`.
            self.below_since = None;
            core.report(NodeReport::Disarming);
            core.propose(
                LogOperation::Alarm(AlarmRequest {
                    action: action::DEACTIVATE,
                    member_id,
                    alarm: kind::NO_SPACE,
                }),
                None,
            );
        }
    }
}
