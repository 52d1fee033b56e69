//! Reads the server's messages as clients do.

use bytes::Bytes;

use crate::history::{KeyValue, LockRpc, RecordedEvent, RecordedRange, RecordedRequest, ResponseBody};
use etchd_protocol::wire::protobuf::{FieldReader, FieldValue};
use etchd_stdx::types::{LeaseId, Revision};

/// Calls `each` for every field of a protobuf message.
fn for_each_field<'a>(message: &'a [u8], mut each: impl FnMut(u32, FieldValue<'a>)) {
    let mut reader = FieldReader::new(message);
    while let Some(field) = reader.next().expect("the server sends protobuf") {
        each(field.number, field.value);
    }
}

fn signed(value: u64) -> i64 {
    value.cast_signed()
}

/// Decodes an `mvccpb.KeyValue`.
fn key_value(message: &[u8]) -> KeyValue {
    let mut kv = KeyValue::default();
    for_each_field(message, |number, value| match (number, value) {
        (1, FieldValue::Bytes(key)) => kv.key = Bytes::copy_from_slice(key),
        (2, FieldValue::Varint(revision)) => kv.create_revision = signed(revision),
        (3, FieldValue::Varint(revision)) => kv.mod_revision = signed(revision),
        (4, FieldValue::Varint(version)) => kv.version = signed(version),
        (5, FieldValue::Bytes(value)) => kv.value = Bytes::copy_from_slice(value),
        (6, FieldValue::Varint(lease)) => kv.lease = signed(lease),
        _ => {}
    });
    kv
}

/// The revision in an encoded `ResponseHeader`.
fn header_revision(message: &[u8]) -> Revision {
    let mut revision = 0;
    for_each_field(message, |number, value| {
        if let (3, FieldValue::Varint(found)) = (number, value) {
            revision = signed(found);
        }
    });
    revision
}

/// Decodes the response to `request` into its header's revision and its body.
pub fn decode_response(request: &RecordedRequest, message: &[u8]) -> (Revision, ResponseBody) {
    let mut revision = 0;
    for_each_field(message, |number, value| {
        if let (1, FieldValue::Bytes(header)) = (number, value) {
            revision = header_revision(header);
        }
    });
    let response = match request {
        RecordedRequest::Range(_) => ResponseBody::Range(decode_range(message)),
        RecordedRequest::Put(_) => ResponseBody::Put(decode_put_prev_kv(message)),
        RecordedRequest::Delete(_) => decode_delete(message),
        RecordedRequest::Txn(_) => decode_txn(message),
        RecordedRequest::Compact(_) => ResponseBody::Compact,
        RecordedRequest::Revoke(_) => ResponseBody::Revoke,
        RecordedRequest::Grant(_) => {
            let (id, ttl) = lease_id_and_ttl(message);
            ResponseBody::Grant { id, ttl }
        }
    };
    (revision, response)
}

/// The revision in a response of the Lock or Election service: that of the leader key for Campaign, and otherwise the
/// header's.
pub(super) fn lock_revision(rpc: LockRpc, message: &[u8]) -> Revision {
    // The revision is the third field of both the header and the leader's key.
    let (wanted, mut revision) = (if rpc == LockRpc::Campaign { 2 } else { 1 }, 0);
    for_each_field(message, |number, value| match value {
        FieldValue::Bytes(inner) if number == wanted => revision = header_revision(inner),
        _ => {}
    });
    revision
}

/// The id and the TTL in seconds from the response to a grant or a keepalive.
pub(super) fn lease_id_and_ttl(message: &[u8]) -> (LeaseId, i64) {
    let (mut id, mut ttl) = (0, 0);
    for_each_field(message, |number, value| match (number, value) {
        (2, FieldValue::Varint(value)) => id = signed(value),
        (3, FieldValue::Varint(value)) => ttl = signed(value),
        _ => {}
    });
    (id, ttl)
}

/// The granted TTL in seconds from a LeaseTimeToLive response. It is 0 for a lease that does not exist.
pub(super) fn granted_ttl(message: &[u8]) -> i64 {
    let mut ttl = 0;
    for_each_field(message, |number, value| {
        if let (4, FieldValue::Varint(found)) = (number, value) {
            ttl = signed(found);
        }
    });
    ttl
}

fn decode_range(message: &[u8]) -> RecordedRange {
    let mut found = RecordedRange::default();
    for_each_field(message, |number, value| match (number, value) {
        (2, FieldValue::Bytes(kv)) => found.kvs.push(key_value(kv)),
        (3, FieldValue::Varint(more)) => found.more = more != 0,
        (4, FieldValue::Varint(count)) => found.count = signed(count),
        _ => {}
    });
    found
}

fn decode_put_prev_kv(message: &[u8]) -> Option<KeyValue> {
    let mut previous = None;
    for_each_field(message, |number, value| {
        if let (2, FieldValue::Bytes(kv)) = (number, value) {
            previous = Some(key_value(kv));
        }
    });
    previous
}

fn decode_delete(message: &[u8]) -> ResponseBody {
    let (mut deleted, mut previous) = (0, Vec::new());
    for_each_field(message, |number, value| match (number, value) {
        (2, FieldValue::Varint(count)) => deleted = signed(count),
        (3, FieldValue::Bytes(kv)) => previous.push(key_value(kv)),
        _ => {}
    });
    ResponseBody::Delete { deleted, previous }
}

fn decode_txn(message: &[u8]) -> ResponseBody {
    let (mut succeeded, mut responses) = (false, Vec::new());
    for_each_field(message, |number, value| match (number, value) {
        (2, FieldValue::Varint(flag)) => succeeded = flag != 0,
        (3, FieldValue::Bytes(response)) => for_each_field(response, |number, value| {
            let FieldValue::Bytes(inner) = value else { return };
            responses.push(match number {
                1 => ResponseBody::Range(decode_range(inner)),
                2 => ResponseBody::Put(decode_put_prev_kv(inner)),
                3 => decode_delete(inner),
                _ => decode_txn(inner),
            });
        }),
        _ => {}
    });
    ResponseBody::Txn { succeeded, responses }
}

/// The fields of a WatchResponse.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "fields are those of etcd's message")]
pub struct WatchResponse {
    pub revision: Revision,
    pub watch_id: i64,
    pub created: bool,
    pub canceled: bool,
    pub compact_revision: Revision,
    pub has_cancel_reason: bool,
    pub fragment: bool,
    pub events: Vec<RecordedEvent>,
}

/// Decodes a WatchResponse.
pub fn decode_watch(message: &[u8]) -> WatchResponse {
    let mut response = WatchResponse::default();
    for_each_field(message, |number, value| match (number, value) {
        (1, FieldValue::Bytes(header)) => response.revision = header_revision(header),
        (2, FieldValue::Varint(id)) => response.watch_id = signed(id),
        (3, FieldValue::Varint(flag)) => response.created = flag != 0,
        (4, FieldValue::Varint(flag)) => response.canceled = flag != 0,
        (5, FieldValue::Varint(revision)) => response.compact_revision = signed(revision),
        (6, FieldValue::Bytes(_)) => response.has_cancel_reason = true,
        (7, FieldValue::Varint(flag)) => response.fragment = flag != 0,
        (11, FieldValue::Bytes(event)) => response.events.push(watch_event(event)),
        _ => {}
    });
    response
}

/// Decodes an `mvccpb.Event`.
fn watch_event(message: &[u8]) -> RecordedEvent {
    let mut event = RecordedEvent::default();
    for_each_field(message, |number, value| match (number, value) {
        (1, FieldValue::Varint(kind)) => event.is_delete = kind == 1,
        (2, FieldValue::Bytes(kv)) => event.kv = key_value(kv),
        (3, FieldValue::Bytes(kv)) => event.previous = Some(key_value(kv)),
        _ => {}
    });
    event
}
