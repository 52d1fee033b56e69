//! Encodes the messages of a watch stream.
//!
//! Owns: the encoding of a `WatchResponse`. Takes: a message from the hub, and the ids of the responding member.
//! Gives: bytes, or pieces that refer to stored records.
//! Always true: fields come in ascending order and zeros are omitted, as in etcd's own encoder.
//! Not here: which message is sent when.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

use etchd_protocol::wire::protobuf as pb;
use etchd_stdx::types::{Revision, Term};
use etchd_store::mvcc::RecordRef;

/// The fields of a response header besides the revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeaderIds {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The id of the responding member.
    pub member_id: u64,
    /// The member's current term.
    pub raft_term: Term,
}

/// One message of a watch stream.
#[derive(Clone)]
pub struct WatchMessage {
    /// The id of the watch, or -1 for a rejected create request and for a response about the whole stream.
    pub watch_id: i64,
    /// The revision in the header. 0 is omitted.
    pub revision: Revision,
    /// True if the message responds to a create request.
    pub created: bool,
    /// True if this is the last message of the watch.
    pub canceled: bool,
    /// The compact revision if it is the reason for the cancel, the first undelivered revision of a denied
    /// watch, and otherwise 0.
    pub compact_revision: Revision,
    /// Why a create request was rejected, otherwise empty.
    pub cancel_reason: Cow<'static, str>,
    /// True if more events of the same revision follow.
    pub fragment: bool,
    /// The encoded events.
    pub events: Option<Arc<EventBatch>>,
    /// True if the caller has to end the stream with an error instead of sending this message.
    pub ends_stream: bool,
}

/// Encoded events, which all watchers with the same events share.
#[derive(Clone)]
pub struct EventBatch {
    pub(super) events: u32,
    pub(super) bytes: usize,
    /// True if some of its records had not been read from disk when it was built.
    pub(super) has_unread: bool,
    pub(crate) pieces: Box<[MessagePiece]>,
}

/// A change to a key, decoded from a message for the server's own use.
pub struct KeyChange {
    /// True if the key was deleted.
    pub is_delete: bool,
    /// The revision of the change.
    pub revision: Revision,
    /// The key.
    pub key: Bytes,
    /// The encoded `KeyValue`.
    pub kv: Bytes,
}

/// A part of a message.
#[derive(Clone)]
pub enum MessagePiece {
    /// Bytes that were encoded for this message.
    Bytes(Bytes),
    /// A stored `KeyValue`, sent without copying. The piece keeps it in memory.
    Record(RecordRef),
}

impl WatchMessage {
    /// Appends the `ResponseHeader` field.
    fn encode_header(&self, ids: &HeaderIds, out: &mut Vec<u8>) {
        let numbers = [ids.cluster_id, ids.member_id, self.revision as u64, ids.raft_term.0];
        let header_bytes: usize =
            (1..).zip(numbers).map(|(field, number)| pb::uint_field_len(field, number)).sum();
        pb::put_message_head(out, 1, header_bytes);
        for (field, number) in (1..).zip(numbers) {
            pb::put_uint_field(out, field, number);
        }
    }

    /// Appends the fields between the header and the events.
    fn encode_own_fields(&self, out: &mut Vec<u8>) {
        pb::put_int_field(out, 2, self.watch_id);
        pb::put_uint_field(out, 3, u64::from(self.created));
        pb::put_uint_field(out, 4, u64::from(self.canceled));
        pb::put_int_field(out, 5, self.compact_revision);
        pb::put_bytes_field(out, 6, self.cancel_reason.as_bytes());
        pb::put_uint_field(out, 7, u64::from(self.fragment));
    }

    /// The encoded events, which follow the bytes of [`WatchEncoder::head`].
    pub fn pieces(&self) -> &[MessagePiece] {
        self.events.as_ref().map_or(&[], |batch| &batch.pieces)
    }

    /// The total length of the pieces, in bytes.
    pub fn pieces_bytes(&self) -> usize {
        self.events.as_ref().map_or(0, |batch| batch.bytes)
    }

    /// Decodes the message's events.
    pub fn changes(&self) -> Vec<KeyChange> {
        let bytes: Bytes =
            self.pieces().iter().map(MessagePiece::as_slice).collect::<Vec<_>>().concat().into();
        let mut changes = Vec::new();
        each_field(&bytes, |_, event| {
            let mut change =
                KeyChange { is_delete: false, revision: self.revision, key: Bytes::new(), kv: Bytes::new() };
            if let pb::FieldValue::Bytes(event) = event {
                each_field(event, |number, value| match (number, value) {
                    // The fields of an `Event`: `type` and `kv`.
                    (1, pb::FieldValue::Varint(kind)) => change.is_delete = kind != 0,
                    (2, pb::FieldValue::Bytes(kv)) => change.kv = bytes.slice_ref(kv),
                    _ => {}
                });
            }
            each_field(&change.kv, |number, value| match (number, value) {
                // The fields of a `KeyValue`: `key` and `mod_revision`.
                (1, pb::FieldValue::Bytes(key)) => change.key = bytes.slice_ref(key),
                (3, pb::FieldValue::Varint(revision)) => change.revision = revision.cast_signed(),
                _ => {}
            });
            changes.push(change);
        });
        changes
    }

    /// The key of the first event, if there is one.
    pub fn first_key(&self) -> Option<&[u8]> {
        let mut rest = self.pieces().first()?.as_slice();
        // `put_event_head` writes pairs of a tag and a varint. The last tag is the `KeyValue`'s.
        let mut number = || prost::encoding::decode_varint(&mut rest).ok();
        while (number()?, number()?).0 != 0x12 {}
        // A record that is shared instead of copied is the next piece.
        pb::first_bytes(if rest.is_empty() { self.pieces().get(1)?.as_slice() } else { rest }, 1)
    }

    /// The number of events.
    pub fn event_count(&self) -> u32 {
        self.events.as_ref().map_or(0, |batch| batch.events)
    }
}

/// Encodes a stream's messages into one reused buffer. Consecutive messages of a revision share the encoded
/// header.
pub struct WatchEncoder {
    ids: HeaderIds,
    bytes: Vec<u8>,
    /// The revision and length of the header at the start of `bytes`.
    header: Option<(Revision, usize)>,
}

impl WatchEncoder {
    /// An encoder for the messages of this member.
    pub fn new(ids: HeaderIds) -> WatchEncoder {
        WatchEncoder { ids, bytes: Vec::new(), header: None }
    }

    /// Encodes everything before the events. The caller appends [`WatchMessage::pieces`].
    pub fn head(&mut self, message: &WatchMessage) -> &[u8] {
        match self.header {
            Some((revision, length)) if revision == message.revision => self.bytes.truncate(length),
            Some(_) | None => {
                self.bytes.clear();
                self.bytes.reserve(HEAD_BYTES);
                message.encode_header(&self.ids, &mut self.bytes);
                self.header = Some((message.revision, self.bytes.len()));
            }
        }
        message.encode_own_fields(&mut self.bytes);
        &self.bytes
    }

    /// Encodes the whole `WatchResponse`, copying the shared pieces.
    pub fn whole(&mut self, message: &WatchMessage) -> &[u8] {
        self.head(message);
        self.bytes.reserve(message.pieces_bytes());
        for piece in message.pieces() {
            self.bytes.extend_from_slice(piece.as_slice());
        }
        &self.bytes
    }
}

/// The most bytes that precede the events in a typical message.
const HEAD_BYTES: usize = 64;

impl MessagePiece {
    /// The bytes of the piece.
    pub fn as_slice(&self) -> &[u8] {
        match self {
            MessagePiece::Bytes(bytes) => bytes,
            MessagePiece::Record(record) => record.kv_bytes(),
        }
    }
}

/// Reads the fields of a message that was encoded here.
fn each_field<'a>(message: &'a [u8], mut read: impl FnMut(u32, pb::FieldValue<'a>)) {
    let mut reader = pb::FieldReader::new(message);
    while let Some(field) = reader.next().expect("our own messages can be read") {
        read(field.number, field.value);
    }
}

/// Appends everything that precedes a `KeyValue` of `kv_bytes` bytes in one event of a response: the tags and
/// lengths of both, and the type of the event. `prev_bytes` is the length of the whole encoded field
/// `prev_kv` (0 for none), which the caller appends after the `KeyValue`.
pub(super) fn put_event_head(out: &mut Vec<u8>, is_delete: bool, kv_bytes: usize, prev_bytes: usize) {
    let kind = u64::from(is_delete);
    let event_bytes = pb::uint_field_len(1, kind) + field_bytes(kv_bytes) + prev_bytes;
    pb::put_message_head(out, 11, event_bytes);
    pb::put_uint_field(out, 1, kind);
    pb::put_message_head(out, 2, kv_bytes);
}

/// Appends everything that precedes the `KeyValue` in the field `prev_kv`.
pub(super) fn put_prev_head(out: &mut Vec<u8>, kv_bytes: usize) {
    pb::put_message_head(out, 3, kv_bytes);
}

/// The encoded length of a nested message field whose field number is at most 15.
pub(super) fn field_bytes(content_bytes: usize) -> usize {
    pb::message_field_len(1, content_bytes)
}
