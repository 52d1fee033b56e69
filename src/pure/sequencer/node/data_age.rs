//! Measures how stale the data of a serving learner is.
//!
//! Heartbeats can't show that, because a leader never announces a commit index beyond the learner's log. So the
//! learner requests a ReadIndex periodically. Once that index is applied, the data is as fresh as the time of the
//! request. This detects a lost leader, a deposed one and a slow link alike.

use std::time::Duration;

use super::core::SharedNodeState;
use super::read_index::{ReadIndex, ReadIndexRequester};
use super::reports::NodeReport;
use etchd_stdx::time::Monotonic;

/// The time between two ReadIndex requests, unless a quarter of the limit is shorter.
const INTERVAL: Duration = Duration::from_secs(1);
/// The most requests in flight. A learner that is far behind has no use for more.
const OPEN_MAX: usize = 64;

/// The age of the data, and the ReadIndex requests that measure it.
#[derive(Default)]
pub(super) struct DataAge {
    /// Everything acknowledged to any client before this time is visible. `None` unless the member is a serving
    /// learner.
    pub fresh_at: Option<Monotonic>,
    pub is_too_old: bool,
    /// The time of the first turn. A member is ready only after applying an entry that it has proposed since then.
    began: Option<Monotonic>,
    send_at: Monotonic,
    open: usize,
}

impl DataAge {
    /// The time of the next request, or that at which the data becomes too stale.
    pub(crate) fn next_timeout(&self, core: &SharedNodeState) -> Option<Monotonic> {
        let too_old_at = (self.fresh_at? + core.policy.learner_age_max?, !self.is_too_old);
        let times = [too_old_at, (self.send_at, self.open < OPEN_MAX)];
        times.into_iter().filter(|(at, counts)| *counts && *at < Monotonic(u64::MAX)).map(|(at, _)| at).min()
    }

    /// Requests a ReadIndex through `read_index` if one is due, and checks the data's age against the limit.
    /// Reports when the data becomes too stale or fresh again. With `None`, only checks the age.
    pub(crate) fn turn(&mut self, core: &mut SharedNodeState, read_index: Option<&mut ReadIndex>) {
        let Some(limit) = core.policy.learner_age_max else { return };
        let began = *self.began.get_or_insert(core.now);
        let fresh_at = (core.is_serving_learner() && core.is_ready()).then(|| self.fresh_at.unwrap_or(began));
        if let Some(read_index) = read_index
            && fresh_at.is_some()
            && self.send_at <= core.now
            && self.open < OPEN_MAX
        {
            read_index.add(core, ReadIndexRequester::Age(core.now));
            self.send_at = core.now + INTERVAL.min(limit / 4);
            self.open += 1;
        }
        let is_too_old = fresh_at.is_some_and(|at| core.now.since(at) >= limit);
        core.is_view_outdated |= (fresh_at, is_too_old) != (self.fresh_at, self.is_too_old);
        self.fresh_at = fresh_at;
        if std::mem::replace(&mut self.is_too_old, is_too_old) != is_too_old {
            core.report(NodeReport::DataAge { is_too_old, limit });
        }
    }

    /// Handles the end of a ReadIndex request. `requested` is the time at which it was made if its index is now
    /// applied, and `None` if it failed.
    pub(crate) fn handle_read_index_end(&mut self, core: &mut SharedNodeState, requested: Option<Monotonic>) {
        self.open -= 1;
        let requested =
            requested.map(|requested| if core.bugs().ages_from_response { core.now } else { requested });
        self.fresh_at = self.fresh_at.map(|at| requested.map_or(at, |requested| requested.max(at)));
        core.is_view_outdated = true;
        self.turn(core, None);
    }
}
