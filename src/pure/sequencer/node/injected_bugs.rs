//! The bugs that a test can inject into the sequencer, and the messages that the simulator's checkers see.
#![allow(unreachable_pub, reason = "only the feature `testing` exports them")]

#[cfg(any(test, feature = "testing"))]
use std::collections::VecDeque;

#[cfg(any(test, feature = "testing"))]
use super::effects::NodeEffect;
#[cfg(any(test, feature = "testing"))]
use etchd_consensus::raft::{self, Message, MessageKind};

/// The bugs that are switched on. A released server has [`InjectedBugs::NONE`] as a constant, so that the
/// compiler removes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InjectedBugs {
    /// M13: leases use the wall clock, which is ahead of the monotonic one by this many nanoseconds.
    pub wall_ahead: i64,
    /// M25: after a start the revision is that of the newest key.
    pub revision_of_newest_key: bool,
    /// M4: a checkpoint names the entry before the last one whose effect it has.
    pub applied_lags: bool,
    /// M33: a checkpoint is written although the log lacks its last entries.
    pub checkpoints_early: bool,
    /// M34: the file of a segment is mapped before a durable checkpoint names it.
    pub maps_early: bool,
    /// M2, M5, M22, M49, M51 and M60 to M62.
    #[cfg(any(test, feature = "testing"))]
    pub raft: raft::RaftBugs,
    /// M3: messages are sent before the entries that they acknowledge are on disk.
    pub sends_early: bool,
    /// M6: the leader serves linearizable reads without confirming its leadership.
    pub reads_alone: bool,
    /// M7: all rounds of ReadIndex have the same context.
    pub reuses_rounds: bool,
    /// M12: a deposed leader continues to revoke leases, through the current leader.
    pub forwards_revokes: bool,
    /// M27: the state for another member lacks the leases.
    pub sends_no_leases: bool,
    /// M20: nothing checks what a user may do in a nested transaction.
    #[cfg(any(test, feature = "testing"))]
    pub skips_nested: bool,
    /// M14: only the member whose client waits for a transaction checks whether its reads can be served.
    pub reads_for_own_only: bool,
    /// M21: the member has forgotten which members were removed.
    pub forgets_removed: bool,
    /// M37: a shadow applies some puts with another value.
    #[cfg(any(test, feature = "testing"))]
    pub shadow_changes_values: bool,
    /// M38: a shadow that is over its quota raises the alarm.
    pub shadow_raises_alarm: bool,
    /// M41: a lone member that stops waits as long for its clients as a member of a cluster.
    pub stops_slowly: bool,
    /// M42: the age of a learner's data counts from the leader's response.
    pub ages_from_response: bool,
    /// M44: the NOSPACE alarm is cleared as soon as the data is below the limit.
    pub disarms_at_once: bool,
    /// M47: a MoveLeader call replaces the previous one.
    pub forgets_move_leader: bool,
    /// M48: a round of ReadIndex is forgotten when it is repeated.
    pub forgets_rounds: bool,
    /// M50: Raft is not notified of a promotion.
    pub hides_promotions: bool,
    /// M53: an entry is applied however much memory it needs.
    pub applies_anything: bool,
    /// M69: a full WAL counts as having space while a segment is being retried.
    pub forgets_full_wal: bool,
    /// M70: no checkpoint follows the addition of a learner.
    pub replays_learners: bool,
    /// M54: each request is admitted as if it were the only one.
    pub reserves_nothing: bool,
    /// M55: the log is retained for other members regardless of the memory limit.
    pub keeps_any_log: bool,
    /// M78: a proposal that was forwarded before a snapshot is rejected, although it may be applied.
    pub denies_skipped_proposals: bool,
    /// M79: a token survives a snapshot in which its user is deleted or has another password.
    pub keeps_void_tokens: bool,
    /// M85: the member that a CORRUPT alarm names repairs itself, whatever the majority has.
    pub follows_alarm: bool,
    /// M86: a member under repair serves before it has caught up.
    pub serves_during_repair: bool,
}

impl InjectedBugs {
    /// No bug.
    pub const NONE: InjectedBugs = InjectedBugs {
        wall_ahead: 0,
        revision_of_newest_key: false,
        applied_lags: false,
        checkpoints_early: false,
        maps_early: false,
        #[cfg(any(test, feature = "testing"))]
        raft: raft::RaftBugs {
            commits_alone: false,
            counts_former_terms: false,
            ignores_late_disk: false,
            is_impatient: false,
            overlooks_learners: false,
            skips_listening: false,
            responds_to_foreign_leader: false,
            skips_commit_write: false,
            ignores_floor: false,
            trusts_majority_term: false,
            responds_without_term: false,
            ignores_offers: false,
            commits_offer_alone: false,
            offers_with_many_voters: false,
            sends_floor_as_index: false,
            responds_before_barrier: false,
            lets_learners_confirm: false,
            confirms_during_repair: false,
            lets_any_term_confirm: false,
            keeps_offers: false,
            offers_across_changes: false,
            reports_commit_in_round: false,
        },
        sends_early: false,
        reads_alone: false,
        reuses_rounds: false,
        forwards_revokes: false,
        sends_no_leases: false,
        #[cfg(any(test, feature = "testing"))]
        skips_nested: false,
        reads_for_own_only: false,
        forgets_removed: false,
        #[cfg(any(test, feature = "testing"))]
        shadow_changes_values: false,
        shadow_raises_alarm: false,
        stops_slowly: false,
        ages_from_response: false,
        disarms_at_once: false,
        forgets_move_leader: false,
        forgets_rounds: false,
        hides_promotions: false,
        applies_anything: false,
        forgets_full_wal: false,
        replays_learners: false,
        reserves_nothing: false,
        keeps_any_log: false,
        denies_skipped_proposals: false,
        keeps_void_tokens: false,
        follows_alarm: false,
        serves_during_repair: false,
    };
}

/// Messages between members, for tests that inspect or duplicate them.
#[cfg(any(test, feature = "testing"))]
#[derive(Default)]
pub(super) struct MessageLog {
    pub(super) is_on: bool,
    /// Messages that this member has sent since the test last collected them, and that depend on its durable
    /// state.
    pub(super) sent: Vec<Message>,
    /// The last messages received, newest first.
    pub(super) received: VecDeque<Message>,
    /// The contexts of the rounds that have begun since the test last collected them, and of those that got an index.
    pub(super) reads: Vec<(u64, Option<etchd_stdx::types::LogIndex>)>,
}

/// The number of recent messages that can be duplicated.
#[cfg(any(test, feature = "testing"))]
const RECEIVED_MAX: usize = 16;

#[cfg(any(test, feature = "testing"))]
impl MessageLog {
    /// Records that a round has begun, or its index.
    pub(super) fn record_read(&mut self, context: u64, index: Option<etchd_stdx::types::LogIndex>) {
        self.reads.extend(self.is_on.then_some((context, index)));
    }

    /// Records an outgoing vote, vote request or acknowledgement, if the log is on.
    pub(super) fn record_sent_message(&mut self, effect: Option<&NodeEffect>) {
        use MessageKind::{AppendResponse, HeartbeatResponse, PreVote, PreVoteResponse, Vote, VoteResponse};
        if let Some(NodeEffect::Send(message)) = effect
            && self.is_on
            && matches!(
                message.kind,
                AppendResponse | HeartbeatResponse | Vote | VoteResponse | PreVote | PreVoteResponse
            )
        {
            self.sent.push(message.clone());
        }
    }

    /// Keeps a copy of a message for duplication, if the log is on. Snapshots are left out. So are proposals,
    /// because no network duplicates them. They would take effect twice, as in etcd.
    pub(super) fn record_received_message(&mut self, message: &Message) {
        if self.is_on && !matches!(message.kind, MessageKind::Propose | MessageKind::Snapshot) {
            self.received.truncate(RECEIVED_MAX - 1);
            self.received.push_front(message.clone());
        }
    }
}
