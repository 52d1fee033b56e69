//! Handles a member that leads alone while other members of the same cluster have a leader or hold elections.
//! Raft ignores their messages (`raft/sole_voter.rs`).
//!
//! A leader proves that a quorum exists without this member, so whatever it acknowledges is lost. It is then
//! *superseded*, and rejects clients until that leader falls silent. A candidate proves nothing: it may be a
//! leftover minority. A member that an operator has restored or forced to continue is never superseded, because
//! it replaces the old cluster on purpose.
//!
//! After a restart such a member follows their leader, and has to stop if the logs have diverged.

use std::time::Duration;

use super::core::SharedNodeState;
use super::fatal_error::FatalError;
use super::reports::NodeReport;
use etchd_consensus::raft::{MemberId, MessageKind};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Term;

/// The error is logged again at this interval while the messages keep arriving.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Election timeouts without a message from a leader after which the member serves again. The others may need
/// several to elect a new leader, which then has to connect.
const SILENT_ELECTIONS: u32 = 10;

/// What this member has heard of another leader.
#[derive(Default)]
pub(super) struct ForeignLeader {
    report_at: Monotonic,
    /// `Some` while this member is superseded.
    silence: Option<LeaderSilence>,
}

/// The time since a leader's last message. It is counted in ticks, so that a pause of this member counts as one.
struct LeaderSilence {
    elections: u32,
    next_tick: Monotonic,
}

impl ForeignLeader {
    /// True while this sole voter rejects clients, because it hears from another leader of its cluster.
    pub(super) fn is_superseded(&self) -> bool {
        self.silence.is_some()
    }

    /// While this member rejects clients, the time at which it next counts an election timeout of the other
    /// leader's silence.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.silence.as_ref().map(|silence| silence.next_tick)
    }

    /// Counts and periodically logs a message that Raft has ignored as the sole voter. If the sender is a leader,
    /// this member starts rejecting clients, unless it was restored or forced to continue.
    pub(super) fn handle_ignored_message(
        &mut self,
        core: &mut SharedNodeState,
        from: MemberId,
        kind: MessageKind,
    ) {
        // A member that replays its log, or promotes its first learner, is the sole voter only for a moment.
        if !core.leads() || core.raft.has_committed_conf_change_after(core.applied) {
            return;
        }
        core.counters.foreign_leader_messages += 1;
        let is_from_leader = !matches!(kind, MessageKind::Vote | MessageKind::PreVote);
        if is_from_leader && !core.policy.is_restored && !core.policy.is_forced {
            let silence = LeaderSilence { elections: 0, next_tick: core.now + core.config.election_timeout };
            if self.silence.replace(silence).is_none() {
                core.is_view_outdated = true;
                self.report_at = core.now;
            }
        }
        if self.report_at <= core.now {
            self.report_at = core.now + REPORT_INTERVAL;
            core.report(NodeReport::ForeignLeader { peer: from, is_superseded: self.is_superseded() });
        }
    }

    /// Lets a superseded member serve again once the other leader has been silent for `SILENT_ELECTIONS` election
    /// timeouts. Also clears `is_restored` once the cluster has a second voter.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState) {
        // Before it is ready, the member may be replaying the membership from before the restore.
        if core.policy.is_restored && core.is_ready() && !core.raft.is_sole() {
            core.policy.is_restored = false;
            core.report(NodeReport::RestoredClusterGrew);
        }
        let Some(silence) = self.silence.as_mut().filter(|silence| silence.next_tick <= core.now) else {
            return;
        };
        silence.elections += 1;
        silence.next_tick = core.now + core.config.election_timeout;
        if silence.elections == SILENT_ELECTIONS {
            self.silence = None;
            core.is_view_outdated = true;
            core.report(NodeReport::ForeignLeaderSilent);
        }
    }
}

/// Sets the fatal error `Diverged` if this follower has applied an entry of the current term and is still the sole
/// voter. The entry that made the leader a voter came earlier, so this member has a different one at that index.
/// Raft misses that if both sides have led a term with the same number.
pub(super) fn check_log_divergence(core: &mut SharedNodeState) {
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
