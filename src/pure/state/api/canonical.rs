//! Checks whether a request's bytes are exactly those that every etcd would write for the request, or whether
//! they can at least be decoded.
//!
//! Owns: the shapes of the messages that clients put into the log.
//! Always true: bytes that are canonical equal the encoding of the decoded request, so every decoder
//! (Go's two runtimes and ours) reads them alike, and none can fail on them.
//! Not here: the handling of other bytes (`log_payload` re-encodes the request).
//!
//! A member that cannot decode a log entry has to stop. Therefore a client's bytes go into the log only after
//! this check: all fields are known and complete, each occurs once and in ascending order, varints are minimal,
//! and zero values are omitted, except in a `oneof`.

use etchd_protocol::wire::protobuf::{
    self as pb, DecodeError, FieldReader, FieldValue, NestingDepth, ProtoField,
};
use etchd_stdx::limits::request::PROTOBUF_LEVELS_MAX;

/// The type of a field in the schema.
#[derive(Clone, Copy)]
pub enum FieldType {
    /// `int64`.
    Int64,
    /// `uint64`.
    Uint64,
    /// `bool`.
    Bool,
    /// An enum, with 32-bit values.
    Enum,
    /// `bytes`.
    Bytes,
    /// `string`, which must be UTF-8.
    #[allow(dead_code, reason = "tests compare it with the schema")]
    Text,
    /// A nested message of this shape.
    Message(&'static MessageShape),
}

/// How often a field may occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldLabel {
    /// At most once, and not if it is zero or empty. A nested message may be empty.
    Single,
    /// The field is a member of the message's only `oneof`.
    Union,
    /// Any number of times.
    Repeated,
}

/// The schema of a field.
#[derive(Clone, Copy)]
pub struct FieldShape {
    /// The field's number on the wire.
    pub number: u32,
    /// The field's name in the schema.
    #[allow(dead_code, reason = "tests compare it with the schema")]
    pub name: &'static str,
    /// The field's type.
    pub kind: FieldType,
    /// How often the field may occur.
    pub label: FieldLabel,
}

/// The fields of a message.
pub struct MessageShape {
    /// The message's full name.
    #[allow(dead_code, reason = "tests compare it with the schema")]
    pub name: &'static str,
    /// The fields in ascending order of their numbers.
    pub fields: &'static [FieldShape],
}

macro_rules! shapes {
    ($($constant:ident $message:literal {
        $($number:literal $name:ident $kind:ident $(($shape:ident))? $label:ident)*
    })*) => {
        $(
            #[doc = concat!("`", $message, "`")]
            pub static $constant: MessageShape = MessageShape {
                name: $message,
                fields: &[$(FieldShape {
                    number: $number,
                    name: stringify!($name),
                    kind: FieldType::$kind $((&$shape))?,
                    label: FieldLabel::$label,
                }),*],
            };
        )*
        /// All shapes, so that a test can compare them with the schema.
        #[cfg(test)]
        pub(super) static ALL: &[&MessageShape] = &[$(&$constant),*];
    };
}

shapes! {
    RANGE "etcdserverpb.RangeRequest" {
        1 key Bytes Single
        2 range_end Bytes Single
        3 limit Int64 Single
        4 revision Int64 Single
        5 sort_order Enum Single
        6 sort_target Enum Single
        7 serializable Bool Single
        8 keys_only Bool Single
        9 count_only Bool Single
        10 min_mod_revision Int64 Single
        11 max_mod_revision Int64 Single
        12 min_create_revision Int64 Single
        13 max_create_revision Int64 Single
    }
    PUT "etcdserverpb.PutRequest" {
        1 key Bytes Single
        2 value Bytes Single
        3 lease Int64 Single
        4 prev_kv Bool Single
        5 ignore_value Bool Single
        6 ignore_lease Bool Single
    }
    DELETE_RANGE "etcdserverpb.DeleteRangeRequest" {
        1 key Bytes Single
        2 range_end Bytes Single
        3 prev_kv Bool Single
    }
    COMPARE "etcdserverpb.Compare" {
        1 result Enum Single
        2 target Enum Single
        3 key Bytes Single
        4 version Int64 Union
        5 create_revision Int64 Union
        6 mod_revision Int64 Union
        7 value Bytes Union
        8 lease Int64 Union
        64 range_end Bytes Single
    }
    REQUEST_OP "etcdserverpb.RequestOp" {
        1 request_range Message(RANGE) Union
        2 request_put Message(PUT) Union
        3 request_delete_range Message(DELETE_RANGE) Union
        4 request_txn Message(TXN) Union
    }
    TXN "etcdserverpb.TxnRequest" {
        1 compare Message(COMPARE) Repeated
        2 success Message(REQUEST_OP) Repeated
        3 failure Message(REQUEST_OP) Repeated
    }
    COMPACTION "etcdserverpb.CompactionRequest" {
        1 revision Int64 Single
        2 physical Bool Single
    }
    LEASE_GRANT "etcdserverpb.LeaseGrantRequest" {
        1 TTL Int64 Single
        2 ID Int64 Single
    }
    LEASE_REVOKE "etcdserverpb.LeaseRevokeRequest" {
        1 ID Int64 Single
    }
    ALARM "etcdserverpb.AlarmRequest" {
        1 action Enum Single
        2 memberID Uint64 Single
        3 alarm Enum Single
    }
}

/// True if `message` is the canonical encoding of a message of this shape.
pub fn is_canonical(shape: &MessageShape, message: &[u8]) -> bool {
    check_canonical(shape, message, NestingDepth::REQUEST.levels()).is_some()
}

/// Checks that a message can be decoded, without building it. `levels` is the depth at which it is nested in its
/// request. The check is iterative, so deep nesting uses no stack.
pub fn check_decodable(
    shape: &'static MessageShape,
    message: &[u8],
    levels: usize,
) -> Result<(), DecodeError> {
    let mut open = vec![(shape, FieldReader::new(message))];
    while let Some((shape, reader)) = open.last_mut() {
        let Some(ProtoField { number, value }) = reader.next()? else {
            open.pop();
            continue;
        };
        let field = shape.fields.iter().find(|field| field.number == number);
        match (field.map(|field| field.kind), value) {
            (Some(FieldType::Message(_)), FieldValue::Bytes(_))
                if levels + open.len() >= PROTOBUF_LEVELS_MAX =>
            {
                return Err(DecodeError::TooDeep);
            }
            (Some(FieldType::Message(nested)), FieldValue::Bytes(message)) => {
                open.push((nested, FieldReader::new(message)))
            }
            (Some(FieldType::Text), FieldValue::Bytes(text)) => drop(pb::text(text)?),
            _ => {}
        }
    }
    Ok(())
}

/// Returns `None` if the message is not canonical, or has more than `depth` levels, including its own.
fn check_canonical(shape: &MessageShape, mut rest: &[u8], depth: usize) -> Option<()> {
    let depth = depth.checked_sub(1)?;
    let mut last = 0;
    let mut union_seen = false;
    while !rest.is_empty() {
        let key = read_minimal_varint(&mut rest)?;
        let number = u32::try_from(key >> 3).ok()?;
        let field = shape.fields.iter().find(|field| field.number == number)?;
        let again = number == last && field.label == FieldLabel::Repeated;
        if number <= last && !again {
            return None;
        }
        last = number;
        if field.label == FieldLabel::Union && std::mem::replace(&mut union_seen, true) {
            return None;
        }
        let zero_allowed = field.label != FieldLabel::Single;
        // The low bits are the wire type: 0 for a varint, and 2 for a length-delimited value.
        match (field.kind, key & 7) {
            (FieldType::Int64 | FieldType::Uint64 | FieldType::Bool | FieldType::Enum, 0) => {
                let value = read_minimal_varint(&mut rest)?;
                let fits = match field.kind {
                    FieldType::Bool => value <= 1,
                    // Other decoders may truncate the high bits differently.
                    FieldType::Enum => i32::try_from(value.cast_signed()).is_ok(),
                    _ => true,
                };
                if !fits || value == 0 && !zero_allowed {
                    return None;
                }
            }
            (FieldType::Bytes | FieldType::Text | FieldType::Message(_), 2) => {
                let length = usize::try_from(read_minimal_varint(&mut rest)?).ok()?;
                let (bytes, behind) = rest.split_at_checked(length)?;
                rest = behind;
                match field.kind {
                    FieldType::Message(shape) => check_canonical(shape, bytes, depth)?,
                    FieldType::Text if std::str::from_utf8(bytes).is_err() => return None,
                    _ if length == 0 && !zero_allowed => return None,
                    _ => {}
                }
            }
            _ => return None,
        }
    }
    Some(())
}

/// Reads a varint. Returns `None` unless its encoding is minimal.
#[cfg_attr(not(debug_assertions), inline(always))]
fn read_minimal_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut reader = FieldReader::new(rest);
    let value = reader.varint().ok()?;
    let (bytes, behind) = rest.split_at(rest.len() - reader.left());
    *rest = behind;
    (!matches!(bytes, [_, .., 0])).then_some(value)
}
