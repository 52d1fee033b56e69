//! Tells the operator that this member leads alone while other members of the same cluster have a leader or
//! hold elections. Raft ignores their messages (`raft/sole_voter.rs`).

use std::time::Duration;

use super::core::Core;
use super::reports::Report;
use etchd_consensus::raft::MemberId;
use etchd_stdx::time::Monotonic;

/// The error is repeated at this interval while the messages keep coming.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// The rate limit of the reports.
#[derive(Default)]
pub(super) struct ForeignLeader {
    report_at: Monotonic,
}

impl ForeignLeader {
    /// Counts a message that Raft has ignored as the sole voter.
    pub(super) fn ignored(&mut self, core: &mut Core, from: MemberId) {
        // A member that replays its log, or promotes its first learner, is the sole voter only for a moment.
        if !core.leads() || core.raft.commits_change_after(core.applied) {
            return;
        }
        core.counters.foreign_leader_messages += 1;
        if self.report_at <= core.now {
            self.report_at = core.now + REPORT_INTERVAL;
            core.report(Report::ForeignLeader(from));
        }
    }
}
