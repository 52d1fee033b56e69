//! Transfers leadership to another voter. Every transfer goes through here, and all except an operator's call
//! choose the successor in the same way.
//!
//! Each transfer fails some requests and resets all lease deadlines, so none happens where etcd would keep its
//! leader, unless a flag requests it.

use std::collections::VecDeque;

use super::core::{SharedNodeState, StopState};
use super::messages::{RequestRejection, SequencerReply, Ticket};
use super::reports::{NodeReport, TransferReason};
use etchd_consensus::raft::{FollowerContact, MemberId, Message, MessageRejected, TransferRejected};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;

/// The pause between the attempts of a leader that avoids leading doubles at most this many times.
const DOUBLINGS_MAX: u32 = 8;

/// The fraction of an election timeout by which the successor of a leader that avoids leading may lag.
const LAG_MAX: f64 = 0.8;

/// The state of leadership transfers.
#[derive(Default)]
pub(super) struct LeaderTransfer {
    /// The pending MoveLeader calls, oldest first.
    calls: Vec<MoveLeader>,
    /// The members that are known to have `--avoid-leading`.
    pub(super) avoiders: Vec<MemberId>,
    /// The time at which this member began to stop.
    stopping_since: Option<Monotonic>,
    /// When the current leader became known.
    leader_since: Option<Monotonic>,
    /// The attempts since then.
    attempts: Option<TransferAttempts>,
    /// The commit index at each tick within `LAG_MAX`, the newest first.
    committed: VecDeque<LogIndex>,
    /// The leader's request to campaign that this member could not act on yet, and when it expires.
    take_over: Option<(Message, Monotonic)>,
}

struct MoveLeader {
    ticket: Ticket,
    to: MemberId,
    until: Monotonic,
}

/// Transfer attempts. All of them have failed, except that the last may be in progress.
#[derive(Clone, Copy)]
struct TransferAttempts {
    count: u32,
    last_at: Monotonic,
    last_to: MemberId,
    /// True until the last attempt's timeout has been extended for the election of a lagging successor.
    needs_more_time: bool,
}

impl LeaderTransfer {
    /// The deadline of the oldest pending MoveLeader call.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.calls.first().map(|call| call.until)
    }

    /// Transfers leadership to the best successor. Does nothing if this member does not lead, is already
    /// transferring, or has no successor.
    pub(super) fn begin(&mut self, core: &mut SharedNodeState, reason: TransferReason) {
        if !core.raft.is_between_leaders()
            && let Some(to) = self.choose_successor(core, reason)
        {
            let count = self.attempts.map_or(1, |attempts| attempts.count + 1);
            let lags = core.raft.match_index(to).as_ref() < self.committed.get(1);
            let needs_more_time = reason == TransferReason::Reluctance && lags;
            self.attempts = Some(TransferAttempts { count, last_at: core.now, last_to: to, needs_more_time });
            transfer(core, to, reason).expect("it leads, and the other one votes");
        }
    }

    /// The best reachable voter to transfer leadership to; `None` if none suits `reason`. Writes wait until the
    /// successor has the whole log, so voters that respond and keep up come first.
    fn choose_successor(&self, core: &SharedNodeState, reason: TransferReason) -> Option<MemberId> {
        let has = |voter: &FollowerContact, index: Option<&LogIndex>| {
            voter.is_responsive && index.is_none_or(|index| voter.matched >= *index)
        };
        // A voter keeps up if it has what was committed one tick before the latest.
        let keeps_up = |voter: &FollowerContact| has(voter, self.committed.get(1));
        // Under steady writes a distant voter always lags, but it catches up before the transfer times out.
        let can_catch_up = |voter: &FollowerContact| has(voter, self.committed.back());
        let is_willing = |voter: &FollowerContact| !self.avoiders.contains(&voter.id);
        let is_better = |voter: &FollowerContact| match reason {
            TransferReason::Reluctance => can_catch_up(voter) && is_willing(voter),
            // The others may be short of memory, too.
            TransferReason::Memory { has_space } => {
                has_space.map_or(keeps_up(voter), |member| voter.id == member)
            }
            _ => true,
        };
        let rank = |voter: &FollowerContact| {
            let is_untried = self.attempts.is_none_or(|attempts| attempts.last_to != voter.id);
            (
                keeps_up(voter),
                voter.is_responsive,
                is_untried,
                is_willing(voter),
                voter.matched,
                voter.is_replicating,
                voter.id,
            )
        };
        let voters = core.raft.followers().filter(|voter| is_reachable(core, voter));
        voters.filter(is_better).max_by_key(rank).map(|voter| voter.id)
    }

    /// Transfers leadership if the disk is stuck, if memory is exhausted, or if this member has `--avoid-leading`.
    /// Call it after each Raft tick.
    pub(super) fn tick(&mut self, core: &mut SharedNodeState, is_memory_exhausted: bool) {
        // If writes resumed before the successor's vote requests arrived, it would depose this leader and then
        // lose.
        if let Some(attempts) = self.attempts.as_mut().filter(|attempts| attempts.needs_more_time) {
            attempts.needs_more_time = !core.raft.extend_transfer();
        }
        if core.raft.is_disk_stuck() {
            self.begin(core, TransferReason::StuckDisk);
        } else if is_memory_exhausted && self.has_led_long_enough(core) {
            self.begin(core, TransferReason::Memory { has_space: None });
        } else if core.raft.avoids_leading() && self.has_led_long_enough(core) {
            self.begin(core, TransferReason::Reluctance);
        }
        self.committed.push_front(core.raft.committed());
        let election_ticks = core.config.election_timeout.div_duration_f64(core.config.heartbeat);
        self.committed.truncate((LAG_MAX * election_ticks).round() as usize);
    }

    /// Passes the leader's TimeoutNow message to Raft, so that this member campaigns. The leader sends it only
    /// once, so if a write or a membership change has to finish first, it is kept for retries for half an election
    /// timeout.
    ///
    /// # Errors
    /// Raft has not accepted the message, or not yet.
    pub(super) fn handle_timeout_now(
        &mut self,
        core: &mut SharedNodeState,
        message: Message,
    ) -> Result<(), MessageRejected> {
        let taken = core.raft.handle_message(message.from, message.clone());
        let until = core.now + core.config.election_timeout / 2;
        self.take_over = (taken == Err(MessageRejected::NotReady)).then_some((message, until));
        taken
    }

    /// Passes the TimeoutNow message that [`LeaderTransfer::handle_timeout_now`] has kept to Raft again, or drops
    /// it once it has expired.
    pub(super) fn retry_timeout_now(&mut self, core: &mut SharedNodeState) {
        self.take_over.take_if(|(message, until)| {
            *until <= core.now
                || core.raft.handle_message(message.from, message.clone()) != Err(MessageRejected::NotReady)
        });
    }

    /// True if a voluntary transfer may be attempted. The first attempt waits an election timeout, because the
    /// previous leader may be stopping. Later attempts back off exponentially, because each failure blocks all
    /// writes for an election timeout.
    fn has_led_long_enough(&self, core: &SharedNodeState) -> bool {
        let (since, doublings) = match self.attempts {
            Some(TransferAttempts { count, last_at, .. }) => (Some(last_at), count.min(DOUBLINGS_MAX)),
            None => (self.leader_since, 0),
        };
        since.is_some_and(|since| core.now.since(since) >= core.config.election_timeout * (1 << doublings))
    }

    /// Transfers leadership to the member that an operator has named. Calls may overlap, and the last one wins.
    pub(super) fn move_leader(&mut self, core: &mut SharedNodeState, ticket: Ticket, to: MemberId) {
        if core.bugs().forgets_move_leader {
            self.calls.clear();
        }
        match transfer(core, to, TransferReason::Operator) {
            Ok(()) => self.calls.push(MoveLeader { ticket, to, until: core.now + core.request_timeout() }),
            Err(TransferRejected::NotLeader(_)) => core.reject(ticket, RequestRejection::NotLeader),
            Err(TransferRejected::NoSuchVoter) => core.reject(ticket, RequestRejection::BadTransferee),
        }
    }

    /// Replies to the MoveLeader calls whose target now leads, and fails those with a deadline up to `until`.
    /// During shutdown it fails all the rest as soon as another member leads.
    pub(super) fn finish_move_leader_calls(&mut self, core: &mut SharedNodeState, until: Monotonic) {
        let is_over = core.stop != StopState::No && core.has_leader() && !core.leads();
        self.calls.retain(|call| {
            match core.leader() == Some(call.to) {
                true => core.reply(call.ticket, SequencerReply::Done),
                false if is_over || call.until <= until => {
                    core.reject(call.ticket, core.timed_out_or_stopped())
                }
                false => return true,
            }
            false
        });
    }

    /// Records that the leader has changed, or that there is none.
    pub(super) fn leader_changed(&mut self, has_leader: bool, now: Monotonic) {
        self.leader_since = has_leader.then_some(now);
        self.attempts = None;
    }

    /// Starts a transfer at shutdown, so that clients need not wait for an election.
    pub(super) fn begin_stop(&mut self, core: &mut SharedNodeState) {
        self.begin(core, TransferReason::Stop);
        self.stopping_since = (core.leads() && core.raft.is_between_leaders()).then_some(core.now);
    }

    /// True while shutdown must wait for its leadership transfer, because peers may still send this member requests
    /// that are meant for the leader.
    pub(super) fn delays_stop(&self, core: &SharedNodeState, now: Monotonic) -> bool {
        self.stopping_since.is_some_and(|since| match self.leader_since.filter(|found| *found >= since) {
            // The others have learned of the new leader at about the same time, and their last messages are in
            // flight.
            Some(found) if !core.leads() => now < found + core.config.heartbeat / 2,
            _ => now < since + core.config.election_timeout && may_commit(core),
        })
    }
}

/// Starts a leadership transfer in Raft. Logs it, unless `to` is this member or already the target.
fn transfer(
    core: &mut SharedNodeState,
    to: MemberId,
    reason: TransferReason,
) -> Result<(), TransferRejected> {
    let is_new = to != core.own_id() && core.raft.transferee() != Some(to);
    core.raft.transfer_leader(to)?;
    if is_new {
        core.report(NodeReport::LeaderTransfer { to, reason });
    }
    Ok(())
}

/// True if the leader is replicating to the voter, or has a stream open from it. A voter that has just stopped is
/// being probed instead of replicated to. One behind a firewall may only have the connections that it opened
/// itself.
fn is_reachable(core: &SharedNodeState, voter: &FollowerContact) -> bool {
    voter.is_replicating || core.connected_since(voter.id).is_some()
}

/// True if requests can still be committed: this member follows a leader, or reaches a quorum of the voters.
pub(super) fn may_commit(core: &SharedNodeState) -> bool {
    if !core.leads() {
        return core.has_leader() || core.is_connected_to_majority();
    }
    let reached = core.raft.followers().filter(|voter| is_reachable(core, voter)).count();
    1 + reached >= core.raft.conf_state().quorum()
}
