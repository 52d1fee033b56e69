//! Tells the operator that this member leads alone while other members of the same cluster have a leader or
//! hold elections. Raft ignores their messages (`raft/sole_voter.rs`).
//!
//! After a restart such a member follows their leader, and has to stop if the logs have diverged.

use std::time::Duration;

use super::core::Core;
use super::fatal_error::FatalError;
use super::reports::Report;
use etchd_consensus::raft::MemberId;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Term;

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

/// Stops a follower that has reached its leader's term and is still the sole voter. The entry that gave the
/// leader its vote came earlier, so this member has another one at that index. Raft misses that if both sides
/// have led a term with the same number.
pub(super) fn check_history(core: &mut Core) {
    // The entries of term 1 add the first members one by one.
    if !core.leads()
        && core.raft.is_sole()
        && core.applied_term == core.raft.term()
        && core.applied_term > Term(1)
        && let Some(leader) = core.leader()
    {
        core.fatal_error = Some(FatalError::Diverged { leader });
    }
}
