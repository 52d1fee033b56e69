//! Conversions between our types and the engine's protobuf messages. Payloads are shared, never copied or parsed.
//! The engine only inspects proposals, and those never reach it.

use ::raft::eraftpb::{
    self, ConfChangeSingle, ConfChangeType, ConfChangeV2, EntryType, MessageType, SnapshotMetadata,
};

use super::conf::{ConfChange, ConfChangeKind, ConfState};
use super::message::{Message, MessageKind, SnapshotMeta};
use super::types::{Entry, EntryKind, HardState, MemberId};
use etchd_stdx::types::{LogIndex, Term};

pub(super) fn hard_state_to_engine(state: &HardState) -> eraftpb::HardState {
    eraftpb::HardState {
        term: state.term.0,
        vote: state.vote.0,
        commit: state.commit.0,
        ..Default::default()
    }
}

pub(super) fn conf_state_to_engine(conf: &ConfState) -> eraftpb::ConfState {
    let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect();
    eraftpb::ConfState { voters: ids(&conf.voters), learners: ids(&conf.learners), ..Default::default() }
}

pub(super) fn conf_state_from_engine(conf: &eraftpb::ConfState) -> ConfState {
    let ascending = |ids: &[u64]| {
        let mut ids: Vec<MemberId> = ids.iter().copied().map(MemberId).collect();
        ids.sort_unstable();
        ids
    };
    ConfState { voters: ascending(&conf.voters), learners: ascending(&conf.learners) }
}

pub(super) fn snapshot_to_engine(term: Term, index: LogIndex, conf: &ConfState) -> eraftpb::Snapshot {
    let mut meta = SnapshotMetadata { term: term.0, index: index.0, ..Default::default() };
    meta.set_conf_state(conf_state_to_engine(conf));
    let mut out = eraftpb::Snapshot::default();
    out.set_metadata(meta);
    out
}

pub(super) fn snapshot_from_engine(snapshot: &eraftpb::Snapshot) -> SnapshotMeta {
    let meta = snapshot.get_metadata();
    SnapshotMeta {
        conf_state: conf_state_from_engine(meta.get_conf_state()),
        index: LogIndex(meta.index),
        term: Term(meta.term),
    }
}

#[inline]
pub(super) fn entry_to_engine(entry: Entry) -> eraftpb::Entry {
    eraftpb::Entry {
        term: entry.term.0,
        index: entry.index.0,
        data: entry.payload,
        entry_type: match entry.kind {
            EntryKind::Normal => EntryType::EntryNormal,
            EntryKind::ConfChange => EntryType::EntryConfChange,
            EntryKind::ConfChangeV2 => EntryType::EntryConfChangeV2,
        },
        ..Default::default()
    }
}

pub(super) fn entry_from_engine(entry: eraftpb::Entry) -> Entry {
    let kind = match entry.entry_type {
        EntryType::EntryNormal => EntryKind::Normal,
        EntryType::EntryConfChange => EntryKind::ConfChange,
        EntryType::EntryConfChangeV2 => EntryKind::ConfChangeV2,
    };
    Entry { term: Term(entry.term), index: LogIndex(entry.index), kind, payload: entry.data }
}

/// Converts a membership change for the engine. `None` for an update of URLs, which the engine does not track.
pub(super) fn conf_change_to_engine(change: &ConfChange) -> Option<ConfChangeV2> {
    let kind = match change.kind {
        ConfChangeKind::AddNode => ConfChangeType::AddNode,
        ConfChangeKind::RemoveNode => ConfChangeType::RemoveNode,
        ConfChangeKind::AddLearnerNode => ConfChangeType::AddLearnerNode,
        ConfChangeKind::UpdateNode => return None,
    };
    let single = ConfChangeSingle { change_type: kind, node_id: change.member.0, ..Default::default() };
    let mut out = ConfChangeV2::default();
    out.mut_changes().push(single);
    Some(out)
}

fn message_type(kind: MessageKind) -> MessageType {
    match kind {
        MessageKind::Propose => MessageType::MsgPropose,
        MessageKind::Append => MessageType::MsgAppend,
        MessageKind::AppendResponse => MessageType::MsgAppendResponse,
        MessageKind::Vote => MessageType::MsgRequestVote,
        MessageKind::VoteResponse => MessageType::MsgRequestVoteResponse,
        MessageKind::Snapshot => MessageType::MsgSnapshot,
        MessageKind::Heartbeat => MessageType::MsgHeartbeat,
        MessageKind::HeartbeatResponse => MessageType::MsgHeartbeatResponse,
        MessageKind::TransferLeader => MessageType::MsgTransferLeader,
        MessageKind::TimeoutNow => MessageType::MsgTimeoutNow,
        MessageKind::ReadIndex => MessageType::MsgReadIndex,
        MessageKind::ReadIndexResponse => MessageType::MsgReadIndexResp,
        MessageKind::PreVote => MessageType::MsgRequestPreVote,
        MessageKind::PreVoteResponse => MessageType::MsgRequestPreVoteResponse,
    }
}

pub(super) fn message_to_engine(message: Message) -> eraftpb::Message {
    let mut out = eraftpb::Message { msg_type: message_type(message.kind), ..Default::default() };
    out.to = message.to.0;
    out.from = message.from.0;
    out.term = message.term.0;
    // In a vote response, `log_term` carries the term of the sender's last committed entry.
    match is_vote_response(message.kind) {
        true => out.commit_term = message.log_term.0,
        false => out.log_term = message.log_term.0,
    }
    out.index = message.index.0;
    out.entries = message.entries.into_iter().map(entry_to_engine).collect();
    out.commit = message.commit.0;
    if let Some(meta) = message.snapshot {
        out.set_snapshot(snapshot_to_engine(meta.term, meta.index, &meta.conf_state));
    }
    out.reject = message.reject;
    out.reject_hint = message.reject_hint.0;
    out.context = message.context;
    out
}

/// True for responses to a vote or pre-vote, whose `commit` and `log_term` have a special meaning.
///
/// A member that rejects a vote reports in them the last entry that it knows to be committed. Otherwise the remaining
/// voter of two would wait forever if the other was removed while leading and its last message was lost. etcd sends 0
/// in these fields, and ignores them.
fn is_vote_response(kind: MessageKind) -> bool {
    matches!(kind, MessageKind::VoteResponse | MessageKind::PreVoteResponse)
}

/// Converts an outgoing message to the form that etcd would send. Omits fields that only the engine has, and the
/// commit index where etcd sends none.
pub(super) fn message_from_engine(mut message: eraftpb::Message) -> Message {
    let kind = MessageKind::from_u64(message.msg_type as u64).expect("the engine sends what may travel");
    let is_vote_response = is_vote_response(kind);
    let commits = is_vote_response || matches!(kind, MessageKind::Append | MessageKind::Heartbeat);
    Message {
        kind,
        to: MemberId(message.to),
        from: MemberId(message.from),
        term: Term(message.term),
        log_term: Term(if is_vote_response { message.commit_term } else { message.log_term }),
        index: LogIndex(message.index),
        entries: message.take_entries().into_iter().map(entry_from_engine).collect(),
        commit: LogIndex(if commits { message.commit } else { 0 }),
        snapshot: message.snapshot.as_ref().map(snapshot_from_engine),
        reject: message.reject,
        reject_hint: LogIndex(message.reject_hint),
        context: message.context,
    }
}
