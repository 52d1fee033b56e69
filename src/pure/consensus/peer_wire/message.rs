//! Encodes and decodes raftpb.Message and its parts.

use bytes::Bytes;

use super::PeerWireError;
use crate::raft::{ConfState, Entry, EntryKind, HardState, MemberId, Message, MessageKind, SnapshotMeta};
use etchd_protocol::wire::protobuf::{
    FieldReader, FieldValue, bytes_field_len, message_field_len, packed_varints, put_bytes_field,
    put_message_head, put_uint_field, uint_field_len,
};
use etchd_stdx::limits::peers::ENTRIES_MAX;
use etchd_stdx::types::{LogIndex, Term};

/// A message together with the data of a snapshot that it contains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageEnvelope {
    /// The message.
    pub message: Message,
    /// For the kind [`MessageKind::Snapshot`]: the members in the JSON format of etcd's v2 store. It is empty
    /// from 3.8 on.
    pub snapshot_data: Bytes,
}

/// A destination for encoded bytes.
pub trait ByteSink {
    /// The buffer to which the next bytes are appended.
    fn buffer(&mut self) -> &mut Vec<u8>;

    /// Appends an entry's payload or a part of a snapshot. Implementations may avoid the copy.
    fn payload(&mut self, payload: &Bytes) {
        self.buffer().extend_from_slice(payload);
    }
}

impl ByteSink for Vec<u8> {
    /// Encoded bytes are appended to the vector itself.
    fn buffer(&mut self) -> &mut Vec<u8> {
        self
    }
}

/// Bytes that [`encode_message`] appends.
pub fn message_len(message: &Message, snapshot_data: &[u8]) -> usize {
    let entries: usize = message.entries.iter().map(|entry| message_field_len(7, entry_len(entry))).sum();
    let snapshot = message.snapshot.as_ref();
    varint_fields(message).iter().map(|(number, value)| uint_field_len(*number, *value)).sum::<usize>()
        + entries
        + snapshot.map_or(0, |meta| message_field_len(9, snapshot_len(meta, snapshot_data)))
        + bytes_field_len(12, message.context.len())
}

/// Appends a raftpb.Message. `snapshot_data` becomes the data of its snapshot, and is ignored if it has none.
pub fn encode_message(message: &Message, snapshot_data: &[u8], sink: &mut impl ByteSink) {
    for (number, value) in varint_fields(message) {
        put_uint_field(sink.buffer(), number, value);
    }
    for entry in &message.entries {
        put_message_head(sink.buffer(), 7, entry_len(entry));
        encode_entry(entry, sink);
    }
    let out = sink.buffer();
    if let Some(meta) = &message.snapshot {
        put_message_head(out, 9, snapshot_len(meta, snapshot_data));
        encode_snapshot(meta, snapshot_data, out);
    }
    put_bytes_field(out, 12, &message.context);
}

/// Decodes a message. Its payloads share `bytes`. Returns `None` for a message type that peers must not send,
/// which is to be ignored, as in etcd.
///
/// # Errors
/// The message is malformed, or its entries could not follow each other in a log.
pub fn decode_message(bytes: &Bytes) -> Result<Option<MessageEnvelope>, PeerWireError> {
    let mut envelope = MessageEnvelope::default();
    let message = &mut envelope.message;
    let mut kind = 0;
    let mut reader = FieldReader::new(bytes);
    while let Some(field) = reader.next()? {
        match (field.number, field.value) {
            (1, FieldValue::Varint(number)) => kind = number,
            (2, FieldValue::Varint(id)) => message.to = MemberId(id),
            (3, FieldValue::Varint(id)) => message.from = MemberId(id),
            (4, FieldValue::Varint(term)) => message.term = Term(term),
            (5, FieldValue::Varint(term)) => message.log_term = Term(term),
            (6, FieldValue::Varint(index)) => message.index = LogIndex(index),
            (7, FieldValue::Bytes(_)) if message.entries.len() == ENTRIES_MAX => {
                return Err(PeerWireError::TooLarge);
            }
            (7, FieldValue::Bytes(entry)) => message.entries.push(decode_entry(&bytes.slice_ref(entry))?),
            (8, FieldValue::Varint(index)) => message.commit = LogIndex(index),
            (9, FieldValue::Bytes(snapshot)) => {
                (message.snapshot, envelope.snapshot_data) = decode_snapshot(&bytes.slice_ref(snapshot))?;
            }
            (10, FieldValue::Varint(reject)) => message.reject = reject != 0,
            (11, FieldValue::Varint(index)) => message.reject_hint = LogIndex(index),
            (12, FieldValue::Bytes(context)) => message.context = bytes.slice_ref(context),
            _ => {}
        }
    }
    let Some(kind) = MessageKind::from_u64(kind) else { return Ok(None) };
    message.kind = kind;
    if kind == MessageKind::Append {
        check_entries(message)?;
    }
    Ok(Some(envelope))
}

/// Checks that an append's entries have consecutive indexes after `index`, and terms that never decrease and lie
/// between `log_term` and `term`.
pub(super) fn check_entries(append: &Message) -> Result<(), PeerWireError> {
    let (mut term, mut index) = (append.log_term, append.index);
    for entry in &append.entries {
        if entry.index.0.checked_sub(1) != Some(index.0) || entry.term < term || entry.term > append.term {
            return Err(PeerWireError::Gap);
        }
        term = entry.term;
        index = entry.index;
    }
    Ok(())
}

/// The message's varint fields, as pairs of field number and value.
fn varint_fields(message: &Message) -> [(u32, u64); 9] {
    [
        (1, message.kind as u64),
        (2, message.to.0),
        (3, message.from.0),
        (4, message.term.0),
        (5, message.log_term.0),
        (6, message.index.0),
        (8, message.commit.0),
        (10, u64::from(message.reject)),
        (11, message.reject_hint.0),
    ]
}

/// Bytes that [`encode_entry`] appends.
pub fn entry_len(entry: &Entry) -> usize {
    uint_field_len(1, entry.kind as u64)
        + uint_field_len(2, entry.term.0)
        + uint_field_len(3, entry.index.0)
        + bytes_field_len(4, entry.payload.len())
}

/// Appends a raftpb.Entry.
pub fn encode_entry(entry: &Entry, sink: &mut impl ByteSink) {
    let out = sink.buffer();
    put_uint_field(out, 1, entry.kind as u64);
    put_uint_field(out, 2, entry.term.0);
    put_uint_field(out, 3, entry.index.0);
    if !entry.payload.is_empty() {
        put_message_head(out, 4, entry.payload.len());
        sink.payload(&entry.payload);
    }
}

/// Decodes a raftpb.Entry. Its payload shares `bytes`.
///
/// # Errors
/// The entry is malformed, or its kind is unknown.
pub fn decode_entry(bytes: &Bytes) -> Result<Entry, PeerWireError> {
    let mut entry = Entry::default();
    let mut reader = FieldReader::new(bytes);
    while let Some(field) = reader.next()? {
        match (field.number, field.value) {
            (1, FieldValue::Varint(kind)) => {
                entry.kind = EntryKind::from_u64(kind).ok_or(PeerWireError::Value)?
            }
            (2, FieldValue::Varint(term)) => entry.term = Term(term),
            (3, FieldValue::Varint(index)) => entry.index = LogIndex(index),
            (4, FieldValue::Bytes(payload)) => entry.payload = bytes.slice_ref(payload),
            _ => {}
        }
    }
    Ok(entry)
}

/// Appends a raftpb.Snapshot.
pub fn encode_snapshot(meta: &SnapshotMeta, data: &[u8], out: &mut Vec<u8>) {
    put_bytes_field(out, 1, data);
    put_message_head(out, 2, meta_len(meta));
    put_message_head(out, 1, conf_state_len(&meta.conf_state));
    encode_conf_state(&meta.conf_state, out);
    put_uint_field(out, 2, meta.index.0);
    put_uint_field(out, 3, meta.term.0);
}

fn snapshot_len(meta: &SnapshotMeta, data: &[u8]) -> usize {
    bytes_field_len(1, data.len()) + message_field_len(2, meta_len(meta))
}

fn meta_len(meta: &SnapshotMeta) -> usize {
    message_field_len(1, conf_state_len(&meta.conf_state))
        + uint_field_len(2, meta.index.0)
        + uint_field_len(3, meta.term.0)
}

/// Decodes a raftpb.Snapshot into its metadata and its data. Index 0 means that there is no snapshot.
fn decode_snapshot(bytes: &Bytes) -> Result<(Option<SnapshotMeta>, Bytes), PeerWireError> {
    let (mut meta, mut data) = (SnapshotMeta::default(), Bytes::new());
    let mut reader = FieldReader::new(bytes);
    while let Some(field) = reader.next()? {
        match (field.number, field.value) {
            (1, FieldValue::Bytes(bytes_of_data)) => data = bytes.slice_ref(bytes_of_data),
            (2, FieldValue::Bytes(message)) => meta = decode_meta(message)?,
            _ => {}
        }
    }
    Ok(if meta.index == LogIndex(0) { (None, Bytes::new()) } else { (Some(meta), data) })
}

fn decode_meta(bytes: &[u8]) -> Result<SnapshotMeta, PeerWireError> {
    let mut meta = SnapshotMeta::default();
    let mut reader = FieldReader::new(bytes);
    while let Some(field) = reader.next()? {
        match (field.number, field.value) {
            (1, FieldValue::Bytes(state)) => meta.conf_state = decode_conf_state(state)?,
            (2, FieldValue::Varint(index)) => meta.index = LogIndex(index),
            (3, FieldValue::Varint(term)) => meta.term = Term(term),
            _ => {}
        }
    }
    Ok(meta)
}

/// Bytes that [`encode_conf_state`] appends.
pub fn conf_state_len(state: &ConfState) -> usize {
    member_fields(state).map(|(number, id)| uint_field_len(number, id.0)).sum()
}

/// Appends a raftpb.ConfState.
pub fn encode_conf_state(state: &ConfState, out: &mut Vec<u8>) {
    for (number, id) in member_fields(state) {
        put_uint_field(out, number, id.0);
    }
}

/// The voters and learners, each with its field number in a raftpb.ConfState.
fn member_fields(state: &ConfState) -> impl Iterator<Item = (u32, MemberId)> + '_ {
    state.voters.iter().map(|id| (1, *id)).chain(state.learners.iter().map(|id| (2, *id)))
}

/// Decodes a raftpb.ConfState.
///
/// # Errors
/// The bytes are malformed, the configuration is joint, which etcd never uses, or a member is named twice or
/// has the id 0.
pub fn decode_conf_state(bytes: &[u8]) -> Result<ConfState, PeerWireError> {
    let mut state = ConfState::default();
    let mut reader = FieldReader::new(bytes);
    while let Some(field) = reader.next()? {
        let list = match (field.number, field.value) {
            (1, _) => &mut state.voters,
            (2, _) => &mut state.learners,
            // etcd may write `auto_leave` even if it is false. The other fields belong to joint configurations.
            (5, FieldValue::Varint(0)) => continue,
            _ => return Err(PeerWireError::Value),
        };
        match field.value {
            FieldValue::Varint(id) => list.push(MemberId(id)),
            FieldValue::Bytes(packed) => packed_varints(packed, |id| list.push(MemberId(id)))?,
            _ => return Err(PeerWireError::Malformed),
        }
    }
    state.voters.sort_unstable();
    state.learners.sort_unstable();
    let mut all: Vec<MemberId> = member_fields(&state).map(|(_, id)| id).collect();
    all.sort_unstable();
    if all.first() == Some(&MemberId::NONE) || all.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(PeerWireError::Value);
    }
    Ok(state)
}

/// Appends a raftpb.HardState.
#[cfg(any(test, feature = "internals"))]
pub fn encode_hard_state(state: &HardState, out: &mut Vec<u8>) {
    put_uint_field(out, 1, state.term.0);
    put_uint_field(out, 2, state.vote.0);
    put_uint_field(out, 3, state.commit.0);
}

/// Decodes a raftpb.HardState.
///
/// # Errors
/// The bytes are not valid protobuf.
pub fn decode_hard_state(bytes: &[u8]) -> Result<HardState, PeerWireError> {
    let mut state = HardState::default();
    let mut reader = FieldReader::new(bytes);
    while let Some(field) = reader.next()? {
        match (field.number, field.value) {
            (1, FieldValue::Varint(term)) => state.term = Term(term),
            (2, FieldValue::Varint(vote)) => state.vote = MemberId(vote),
            (3, FieldValue::Varint(commit)) => state.commit = LogIndex(commit),
            _ => {}
        }
    }
    Ok(state)
}
