//! The permitted differences between a member with our Raft and one with etcd's, each with its reason. Any
//! other difference is an error.
//!
//! Some differences never show, because the test makes the other side do the same:
//!
//! | a member of ours | so |
//! |---|---|
//! | has its own clock for elections, and no random timeout as the last voter | etcd's campaigns when ours does |
//! | forgets a silent leader even if it cannot campaign | etcd's forgets its leader when ours does |
//! | steps down when it is removed, and does not wait for a leader that was removed | `rawnodes` makes etcd's do so |
//! | keeps the proposals of other members while there is no leader | such a proposal is dropped in transit |
//! | keeps no log while it is the only member | `rawnodes` discards the log of etcd's |
//! | learns the commit index from a read response | the response waits until an append has delivered the index |
//! | with a pending write does not campaign, and does not lead for long | no time passes for it |
//! | as the last voter wins before its vote is on disk, but sends nothing before | its disk does not stall |

use std::collections::BTreeMap;

use etchd_consensus::raft::{ConfChange, Entry, EntryKind, Message, MessageKind, MessageRejected};
use etchd_stdx::types::{LogIndex, Term};

use crate::outcome::Outcome;

/// One message as both sides have sent it. Each side receives its own version.
#[derive(Clone, Debug)]
pub(crate) struct Letter {
    pub ours: Message,
    pub etcds: Message,
}

/// A linearizable read that some member has requested.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read {
    /// The highest commit index of any member when the read began. No response may be below it. It is 0 when
    /// messages are mutated, because then anything may count as committed.
    pub floor: u64,
    /// True if the request was delivered twice, so it may get a second response with a later index.
    pub is_repeated: bool,
    /// The index in the first response.
    pub index: Option<u64>,
}

impl Read {
    fn note_response(&mut self, index: u64) -> Result<(), String> {
        let first = *self.index.get_or_insert(index);
        if index < self.floor {
            return Err(format!("is answered at {index}, and {} was committed when it began", self.floor));
        }
        if first != index && !self.is_repeated {
            return Err(format!("is answered at {first} and at {index}"));
        }
        Ok(())
    }
}

/// True if etcd's side gets the message too. Some messages that our side rejects are withheld from etcd's, which
/// would accept them.
pub(crate) fn is_for_etcd(taken: Result<(), MessageRejected>) -> bool {
    match taken {
        // etcd's side would stop the process, or accept the message as true.
        Err(MessageRejected::Impossible(_) | MessageRejected::LogLost) => false,
        // etcd's side would append an empty entry instead of the change.
        Err(MessageRejected::ConfChangePending) => false,
        // etcd's side would campaign with a pending write.
        Err(MessageRejected::NotReady) => false,
        // etcd's side would follow, vote, or respond with its term.
        Err(MessageRejected::SoleVoter) => false,
        _ => true,
    }
}

/// Compares what both sides did after one event. Returns the messages to deliver, and the number of significant
/// messages that only one side has sent.
///
/// `reads` has all reads by their contexts.
///
/// # Errors
/// A description of the first difference that is not permitted.
pub(crate) fn compare(
    ours: &Outcome,
    theirs: &Outcome,
    reads: &mut BTreeMap<u64, Read>,
) -> Result<(Vec<Letter>, usize), String> {
    if ours.state != theirs.state {
        return Err("another state".to_owned());
    }
    if ours.snapshot != theirs.snapshot {
        return Err(format!("snapshot of ours {:?}, of etcd's {:?}", ours.snapshot, theirs.snapshot));
    }
    let entries = |outcome: &Outcome| outcome.appended.iter().map(common_entry).collect::<Vec<_>>();
    if entries(ours) != entries(theirs) {
        return Err(format!("log of ours {:?}, of etcd's {:?}", ours.appended, theirs.appended));
    }
    for outcome in [ours, theirs] {
        let responded = outcome.sent.iter().filter(|message| message.kind == MessageKind::ReadIndexResponse);
        let responded = responded.map(|response| (response.index.0, context(response)));
        for (index, context) in responded.chain(outcome.reads.iter().copied()) {
            let read = reads.get_mut(&context).ok_or(format!("nobody asked for read {context}"))?;
            read.note_response(index).map_err(|fault| format!("read {context} {fault}"))?;
        }
    }
    compare_messages(&ours.sent, &theirs.sent)
}

fn compare_messages(ours: &[Message], theirs: &[Message]) -> Result<(Vec<Letter>, usize), String> {
    let (mut letters, mut apart) = (Vec::new(), 0);
    let mut theirs: Vec<&Message> = theirs.iter().collect();
    for message in ours {
        let found = theirs.iter().position(|other| common(other) == common(message));
        let (ours, etcds) = match (found.map(|nth| theirs.remove(nth).clone()), message.kind) {
            // Our side would learn the commit index from our own vote rejection, and etcd's side would not.
            (Some(other), MessageKind::VoteResponse | MessageKind::PreVoteResponse) => (other.clone(), other),
            (Some(other), _) => (message.clone(), other),
            (None, _) if is_own_time(message) => {
                apart += usize::from(has_weight(message));
                (message.clone(), message.clone())
            }
            (None, _) => return Err(format!("only ours sends {}", show(message))),
        };
        letters.push(Letter { ours, etcds });
    }
    // Messages that only etcd's side sends are dropped.
    for message in theirs {
        // After losing and regaining leadership, etcd's side still has the reads that it could not confirm before.
        let is_late_read = message.kind == MessageKind::Heartbeat && !message.context.is_empty();
        if !is_own_time(message) && !is_late_read {
            return Err(format!("only etcd's sends {}", show(message)));
        }
        apart += usize::from(has_weight(message));
    }
    Ok((letters, apart))
}

/// True for messages that the two leaders may send at different times. Both have sent them by the next heartbeat
/// response at the latest.
///
/// - An etcd leader stops probing a member after an acknowledgement without new information. It resumes sending
///   entries, and resends `TimeoutNow`. It sends the commit index immediately to members that may lack it, and
///   sends a new member its snapshot unprompted. Ours sends an append whenever it was waiting for the member that
///   responds.
/// - Ours counts only the responses to each read's own heartbeats, while etcd's also counts responses to later
///   ones. When a member is removed, ours checks immediately whether the remaining responses form a quorum.
fn is_own_time(message: &Message) -> bool {
    let Message { kind, .. } = message;
    matches!(
        kind,
        MessageKind::Append
            | MessageKind::Snapshot
            | MessageKind::TimeoutNow
            | MessageKind::ReadIndexResponse
    )
}

/// True unless the message is an append without entries, which carries little information.
fn has_weight(message: &Message) -> bool {
    message.kind != MessageKind::Append || !message.entries.is_empty()
}

/// A message without the parts that only one side sends.
fn common(message: &Message) -> Message {
    let mut message = message.clone();
    message.entries = message.entries.iter().map(common_entry).collect();
    match message.kind {
        // Each side chooses its own contexts for heartbeats.
        MessageKind::Heartbeat | MessageKind::HeartbeatResponse => message.context.clear(),
        // Our side also sends its commit index, which etcd's side ignores.
        MessageKind::VoteResponse | MessageKind::PreVoteResponse => {
            message.log_term = Term(0);
            message.commit = LogIndex(0);
        }
        _ => {}
    }
    message
}

/// Since 3.7, etcd omits fields of a membership change that are 0. Ours writes them, as earlier versions do.
fn common_entry(entry: &Entry) -> Entry {
    let change = ConfChange::decode(&entry.payload).filter(|_| entry.kind == EntryKind::ConfChange);
    let payload = change.map_or_else(|| entry.payload.clone(), |change| change.encode());
    Entry { payload, ..entry.clone() }
}

/// The context that identifies the read in a ReadIndex request or response.
pub(crate) fn context(message: &Message) -> u64 {
    u64::from_be_bytes(message.entries[0].payload[..].try_into().expect("a read's context is a number"))
}

/// A message in one line. Entries and snapshots are shown as index@term.
pub(crate) fn show(message: &Message) -> String {
    let Message { kind, to, from, term, log_term, index, commit, reject, reject_hint, context, .. } = message;
    let mut text = format!("{kind:?} {}->{} of term {}, {}@{}", from.0, to.0, term.0, index.0, log_term.0);
    for entry in &message.entries {
        text += &format!(" +{}@{}", entry.index.0, entry.term.0);
    }
    if let Some(meta) = &message.snapshot {
        text += &format!(" snapshot {}@{}", meta.index.0, meta.term.0);
    }
    if *reject {
        text += &format!(" rejects, hint {}", reject_hint.0);
    }
    text + &format!(", commit {}, context {context:?}", commit.0)
}
