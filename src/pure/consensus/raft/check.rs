//! Validates peer messages before the engine sees them. The engine would panic on some impossible messages, and
//! would trust others.

use super::conf::{ConfChange, ConfState};
use super::message::{Message, MessageKind};
use super::types::{EntryKind, MemberId};
use etchd_stdx::types::{LogIndex, Term};

/// Terms and indexes from this value on are rejected, because incrementing them could overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// Why a message was rejected. No state changed; to the cluster it looks like a lost message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageRejected {
    /// The message is for another member, or its `from` field is not its actual sender.
    Misaddressed,
    /// A response from a member that this one does not know.
    UnknownSender,
    /// No correct member sends such a message: the peer is corrupt, or its record of this member is. The text says
    /// why.
    Impossible(&'static str),
    /// The message says that this member has acknowledged more than its log holds, so its log was lost. The
    /// member has to be removed and added again.
    LogLost,
    /// The message is for a leader, but this member neither leads nor knows the leader.
    NoLeader,
    /// A limit is reached. The sender will try again.
    Full,
    /// An earlier membership change has not been applied yet.
    ConfChangePending,
    /// This member cannot campaign: its disk is behind, it has a membership change to apply, or it is not a voter.
    NotReady,
    /// The sender leads or campaigns, although this member is the only voter of its own membership.
    SoleVoter,
    /// This member is under repair, and a response could break a promise made with its old log.
    Repairing,
}

/// This member's own state, against which a message is checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnState<'a> {
    pub(super) term: Term,
    pub(super) leads: bool,
    pub(super) last: LogIndex,
    pub(super) conf: &'a ConfState,
}

/// Checks a message's sender, recipient, terms and indexes. It came from the peer `sender`, and `own` is this member.
/// Forwarded proposals and reads must have no term, and their `from` may differ from `sender`.
pub(super) fn check_envelope(
    message: &Message,
    sender: MemberId,
    own: MemberId,
) -> Result<(), MessageRejected> {
    let forwarded = matches!(message.kind, MessageKind::Propose | MessageKind::ReadIndex);
    let known_sender = forwarded || message.from == sender && message.from != own;
    if message.to != own || !known_sender || message.from == MemberId::NONE {
        return Err(MessageRejected::Misaddressed);
    }
    ensure_possible(forwarded == (message.term == Term(0)), "an unexpected or missing term")?;
    let numbers =
        [message.term.0, message.log_term.0, message.index.0, message.commit.0, message.reject_hint.0];
    ensure_possible(numbers.into_iter().all(|number| number < NUMBER_MAX), "a term or index out of range")
}

/// Checks the fields specific to the message's kind against this member's state. Call `check_envelope` first.
pub(super) fn check_content(message: &Message, own: OwnState<'_>) -> Result<(), MessageRejected> {
    match message.kind {
        MessageKind::Propose => check_proposals(message),
        MessageKind::ReadIndex => ensure_possible(message.entries.len() == 1, "a read without a context"),
        MessageKind::ReadIndexResponse => {
            ensure_possible(message.entries.len() == 1, "a read index without a context")
        }
        MessageKind::Append => check_append(message, own),
        MessageKind::Heartbeat => check_heartbeat(message, own),
        MessageKind::Snapshot => check_snapshot(message, own),
        MessageKind::AppendResponse => {
            check_known_sender(message, own)?;
            let counts = own.leads && message.term == own.term;
            let held = message.index.max(message.reject_hint);
            ensure_possible(!counts || held <= own.last, "a response beyond the end of the leader's log")
        }
        MessageKind::HeartbeatResponse | MessageKind::VoteResponse | MessageKind::PreVoteResponse => {
            check_known_sender(message, own)
        }
        MessageKind::Vote | MessageKind::PreVote | MessageKind::TransferLeader | MessageKind::TimeoutNow => {
            Ok(())
        }
    }
}

/// Unless `condition` holds, rejects the message as one that no correct member sends.
fn ensure_possible(condition: bool, why: &'static str) -> Result<(), MessageRejected> {
    if condition { Ok(()) } else { Err(MessageRejected::Impossible(why)) }
}

fn check_known_sender(message: &Message, own: OwnState<'_>) -> Result<(), MessageRejected> {
    if own.conf.contains(message.from) { Ok(()) } else { Err(MessageRejected::UnknownSender) }
}

/// Requires at least one entry. Each must be a non-empty request or a valid membership change.
fn check_proposals(message: &Message) -> Result<(), MessageRejected> {
    ensure_possible(!message.entries.is_empty(), "an empty proposal")?;
    let known = message.entries.iter().all(|entry| match entry.kind {
        EntryKind::Normal => !entry.payload.is_empty(),
        EntryKind::ConfChange => ConfChange::decode(&entry.payload).is_some(),
        EntryKind::ConfChangeV2 => false,
    });
    ensure_possible(known, "a proposal that no member could apply")
}

fn check_single_leader(message: &Message, own: OwnState<'_>) -> Result<(), MessageRejected> {
    ensure_possible(!own.leads || message.term != own.term, "a second leader in the same term")
}

/// Requires consecutive entries whose terms ascend up to the message's, and no second leader in this term.
fn check_append(message: &Message, own: OwnState<'_>) -> Result<(), MessageRejected> {
    check_single_leader(message, own)?;
    // The engine treats term 0 as the term of an entry past the end of its log, and would acknowledge the
    // entry.
    ensure_possible(
        (message.index == LogIndex(0)) == (message.log_term == Term(0)),
        "an entry without a term",
    )?;
    let (mut term, mut index) = (message.log_term, message.index);
    for entry in &message.entries {
        ensure_possible(entry.index.0 == index.0 + 1, "entries with a gap")?;
        ensure_possible(term <= entry.term && entry.term <= message.term, "terms out of order")?;
        ensure_possible(entry.term != Term(0), "an entry without a term")?;
        term = entry.term;
        index = entry.index;
    }
    Ok(())
}

/// Rejects a second leader in this term, and a commit index beyond this member's log, which shows that the log was
/// lost.
fn check_heartbeat(message: &Message, own: OwnState<'_>) -> Result<(), MessageRejected> {
    check_single_leader(message, own)?;
    // A heartbeat of an older term gets a response, but its commit index is ignored.
    if own.term <= message.term && own.last < message.commit {
        return Err(MessageRejected::LogLost);
    }
    Ok(())
}

/// Requires a valid term, index and membership, and no second leader in this term.
fn check_snapshot(message: &Message, own: OwnState<'_>) -> Result<(), MessageRejected> {
    check_single_leader(message, own)?;
    let meta = message
        .snapshot
        .as_ref()
        .ok_or(MessageRejected::Impossible("a snapshot message without a snapshot"))?;
    let is_term = Term(0) < meta.term && meta.term <= message.term;
    ensure_possible(
        is_term && LogIndex(0) < meta.index && meta.index.0 < NUMBER_MAX,
        "a snapshot with an invalid term or index",
    )?;
    let ConfState { voters, learners } = &meta.conf_state;
    ensure_possible(!voters.is_empty(), "a cluster without voters")?;
    let mut ids: Vec<MemberId> = voters.iter().chain(learners).copied().collect();
    ids.sort_unstable();
    ensure_possible(
        ids[0] != MemberId::NONE && ids.windows(2).all(|pair| pair[0] < pair[1]),
        "a duplicate or zero member ID",
    )
}
