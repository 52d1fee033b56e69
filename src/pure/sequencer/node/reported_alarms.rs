//! The alarms that were reported to the operator, and the search for the prefixes that have filled the quota.

use super::core::SharedNodeState;
use super::reports::NodeReport;
use etchd_state::api::responses::AlarmMember;
use etchd_state::apply::alarms::kind;
use etchd_state::usage::SizeWalk;
use etchd_stdx::fetch::FetchWait;
use etchd_stdx::limits;
use etchd_stdx::types::{LogIndex, Revision};
use etchd_stdx::work::{SliceStep, WorkBudget};

/// The number of prefixes that are logged when the quota is reached.
const LARGEST_LOGGED: usize = 5;

/// The alarms that have been reported to the operator.
pub(super) struct ReportedAlarms {
    active: Vec<AlarmMember>,
    /// Those among them that were raised before the process began, and that it has not reported yet.
    old: Vec<AlarmMember>,
    /// The search for the largest prefixes, after the alarm NOSPACE was reported.
    largest: Option<Box<SizeWalk>>,
    /// The revision and the compact revision at which the latest search began.
    searched_at: (Revision, Revision),
    /// The result of that search. A script that keeps disarming the alarm of a full store makes it recur
    /// without any write, and must not cause a walk over all records each time.
    found: Option<Vec<(Vec<u8>, u64)>>,
    wait: FetchWait,
}

impl ReportedAlarms {
    /// Begins with the alarms that are active at the start.
    pub(super) fn new(active: Vec<AlarmMember>) -> ReportedAlarms {
        ReportedAlarms {
            old: active.clone(),
            active,
            largest: None,
            searched_at: (0, 0),
            found: None,
            wait: FetchWait::default(),
        }
    }

    /// Reports the alarms that the entry `index` has raised or cleared, unless the entry is replayed. A new
    /// NOSPACE alarm also reports the largest prefixes.
    pub(super) fn changed(&mut self, core: &mut SharedNodeState, index: LogIndex) {
        let alarms = core.applier.alarms().list(kind::NONE);
        let before = std::mem::replace(&mut self.active, alarms);
        let (raised, ended) = (missing_from(&before, &self.active), missing_from(&self.active, &before));
        self.old.retain(|alarm| !ended.contains(alarm));
        if index <= core.reported_to {
            return self.old.extend(raised);
        }
        raised.iter().for_each(|alarm| core.report(NodeReport::AlarmRaised(*alarm)));
        self.report_prefixes_if_nospace(&raised, core);
        ended.into_iter().for_each(|alarm| core.report(NodeReport::AlarmDisarmed(alarm)));
    }

    /// Reports the alarms that a snapshot has changed, and abandons the search in the old store.
    pub(super) fn state_replaced(&mut self, core: &mut SharedNodeState) {
        (self.largest, self.found) = (None, None);
        self.changed(core, core.applied);
    }

    /// Reports the alarms that were raised before this process started and are still active. Called when the member
    /// has caught up.
    pub(super) fn report_inherited_alarms(&mut self, core: &mut SharedNodeState) {
        let old = std::mem::take(&mut self.old);
        old.iter().for_each(|alarm| core.report(NodeReport::AlarmActive(*alarm)));
        self.report_prefixes_if_nospace(&old, core);
    }

    /// If one of `alarms` is NOSPACE, starts a search for the key prefixes with the most bytes. If the store is
    /// unchanged since the last search, reports that result instead.
    pub(super) fn report_prefixes_if_nospace(&mut self, alarms: &[AlarmMember], core: &mut SharedNodeState) {
        if self.largest.is_some() || alarms.iter().all(|alarm| alarm.alarm != kind::NO_SPACE) {
            return;
        }
        let store = core.applier.store();
        let now = (store.revision(), store.compact_revision());
        match &self.found {
            Some(found) if self.searched_at == now => core.report(NodeReport::LargestPrefixes(found.clone())),
            _ => {
                (self.searched_at, self.found) = (now, None);
                self.largest = Some(Box::new(SizeWalk::for_largest(now.0, store.bytes().total)));
            }
        }
    }

    /// True while the search for the largest prefixes can make progress.
    pub(super) fn can_continue_search(&self) -> bool {
        self.largest.is_some() && self.wait.is_over()
    }

    /// Runs one slice of the search for the largest prefixes, and reports them when it is complete.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState) {
        let Some(walk) = self.largest.as_mut() else {
            return;
        };
        if core.applier.is_busy() || !self.wait.is_over() {
            return;
        }
        let mut work = WorkBudget::fetching(limits::slice::CLEAN_UNITS);
        if let SliceStep::Done(sizes) = walk.step(&core.applier.store_mut().view(), &mut work) {
            let largest = sizes.largest().into_iter().take(LARGEST_LOGGED);
            let found = self.found.insert(largest.map(|row| (row.prefix.clone(), row.bytes)).collect());
            core.report(NodeReport::LargestPrefixes(found.clone()));
            self.largest = None;
        }
        core.fetch(&mut work, &mut self.wait);
    }
}

/// The alarms in `others` that are not in `known`.
fn missing_from(known: &[AlarmMember], others: &[AlarmMember]) -> Vec<AlarmMember> {
    others.iter().filter(|alarm| !known.contains(alarm)).copied().collect()
}
