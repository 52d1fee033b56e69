//! Decodes requests from protobuf and encodes them.
//!
//! Owns: nothing. The byte fields of a decoded request share the message's buffer.
//! Always true: `decode(encode(x)) == x`. Requests are encoded as in Go, with ascending field numbers and without
//! zero fields. A field that occurs more than once is merged as in Go: the last scalar wins, messages are merged
//! field by field, and repeated fields are appended to. In a `oneof`, a second message of the same member is
//! merged too, while a different member replaces the first.
//! Not here: whether a request is valid (`validate`).

use bytes::Bytes;

use super::canonical;
use super::requests::*;
use super::status::Status;
use super::validate;
use etchd_protocol::wire::protobuf::{
    self as pb, DecodeError, FieldReader, FieldValue, NestingDepth, ProtoField,
};

/// A message that can be decoded.
pub trait Decode: Default {
    /// Reads the fields of a message into `self`, on top of the fields that are set already.
    fn merge(&mut self, from: DecodeSource<'_>) -> Result<(), DecodeError>;
}

/// A message that can be encoded.
pub trait Encode {
    /// The number of bytes that `encode` appends.
    fn encoded_len(&self) -> usize;
    /// Appends the encoded message.
    fn encode(&self, out: &mut Vec<u8>);
}

/// The bytes of a message, the buffer that contains them, and the remaining nesting depth.
#[derive(Clone, Copy)]
pub struct DecodeSource<'a> {
    buffer: &'a Bytes,
    message: &'a [u8],
    depth: NestingDepth,
    /// The transaction's remaining operation budget. `UNBOUNDED` if the count is not validated afterwards.
    ops_left: usize,
}

const UNBOUNDED: usize = usize::MAX;

impl<'a> DecodeSource<'a> {
    /// A source for the top-level message `message`. `depth` limits the nesting inside it.
    pub fn whole(message: &'a Bytes, depth: NestingDepth) -> DecodeSource<'a> {
        DecodeSource { buffer: message, message, depth, ops_left: UNBOUNDED }
    }

    /// A message that is nested in this one.
    pub(super) fn nested(self, message: &'a [u8]) -> Result<DecodeSource<'a>, DecodeError> {
        Ok(DecodeSource { message, depth: self.depth.inside()?, ..self })
    }

    /// The nesting depth of a message inside this one.
    fn levels(self) -> usize {
        NestingDepth::REQUEST.levels() - self.depth.levels() + 1
    }

    /// True if a transaction nested in this operation would be too deep to pass validation. Always false outside of
    /// `decode_txn`.
    fn is_deepest_txn(self) -> bool {
        // Each nested transaction takes two levels: the `TxnRequest` and its `RequestOp`.
        self.ops_left != UNBOUNDED && self.depth.levels() <= 3
    }

    pub(super) fn reader(self) -> FieldReader<'a> {
        FieldReader::new(self.message)
    }
}

/// Decodes a request.
pub fn decode<M: Decode>(message: &Bytes) -> Result<M, DecodeError> {
    decode_from(DecodeSource::whole(message, NestingDepth::REQUEST))
}

/// Decodes a transaction that [`super::validate::validate_txn`] is going to check with `ops_max`.
///
/// If the check will reject the transaction, the result keeps little more than the check needs to return the same
/// status: an overlong list is truncated just past the limit, and operations after the first error are only
/// counted. So a message with a million empty operations uses no memory, and one with transactions nested
/// thousands of levels deep uses no stack.
pub fn decode_txn(message: &Bytes, ops_max: usize) -> Result<TxnRequest, Status> {
    let source = DecodeSource {
        ops_left: ops_max.min(UNBOUNDED - 1),
        ..DecodeSource::whole(message, NestingDepth::REQUEST)
    };
    decode_from(source).map_err(Status::undecodable_request)
}

/// Like [`decode`], but fails with the status that etcd returns for a unary call. For messages on streams see
/// [`Status::undecodable_message`].
pub fn decode_request<M: Decode>(message: &Bytes) -> Result<M, Status> {
    decode(message).map_err(Status::undecodable_request)
}

/// Decodes a message within a buffer.
pub(super) fn decode_from<M: Decode>(from: DecodeSource<'_>) -> Result<M, DecodeError> {
    let mut message = M::default();
    message.merge(from)?;
    Ok(message)
}

/// Encodes a message on its own.
pub fn encode<M: Encode>(message: &M) -> Vec<u8> {
    let mut out = Vec::with_capacity(message.encoded_len());
    message.encode(&mut out);
    out
}

/// A field type that can be decoded. A value of another wire type is ignored, like an unknown field.
pub(super) trait ReadField {
    /// Merges one occurrence of the field into `self`. `from` is the message that contains the field.
    fn read(&mut self, value: FieldValue<'_>, from: DecodeSource<'_>) -> Result<(), DecodeError>;
}

/// A field type that can be encoded.
pub(super) trait WriteField {
    /// The encoded size of the field with its key; 0 if the field is omitted.
    fn field_len(&self, number: u32) -> usize;
    /// Appends the field.
    fn write(&self, number: u32, out: &mut Vec<u8>);
}

impl ReadField for Bytes {
    #[inline]
    fn read(&mut self, value: FieldValue<'_>, from: DecodeSource<'_>) -> Result<(), DecodeError> {
        if let FieldValue::Bytes(bytes) = value {
            *self = from.buffer.slice_ref(bytes);
        }
        Ok(())
    }
}

impl WriteField for Bytes {
    #[inline]
    fn field_len(&self, number: u32) -> usize {
        pb::bytes_field_len(number, Bytes::len(self))
    }
    #[inline]
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        pb::put_bytes_field(out, number, self);
    }
}

impl ReadField for String {
    fn read(&mut self, value: FieldValue<'_>, _: DecodeSource<'_>) -> Result<(), DecodeError> {
        if let FieldValue::Bytes(bytes) = value {
            *self = pb::text(bytes)?.to_owned();
        }
        Ok(())
    }
}

impl WriteField for String {
    fn field_len(&self, number: u32) -> usize {
        pb::bytes_field_len(number, String::len(self))
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        pb::put_bytes_field(out, number, self.as_bytes());
    }
}

/// Encodes redacting newtypes like the field that they wrap.
macro_rules! hidden {
    ($($type:ty)*) => {$(
        impl ReadField for $type {
            fn read(&mut self, value: FieldValue<'_>, from: DecodeSource<'_>) -> Result<(), DecodeError> {
                self.0.read(value, from)
            }
        }

        impl WriteField for $type {
            fn field_len(&self, number: u32) -> usize {
                self.0.field_len(number)
            }
            fn write(&self, number: u32, out: &mut Vec<u8>) {
                self.0.write(number, out);
            }
        }
    )*};
}

hidden! { Secret PasswordHash }

/// Nested messages that may be absent. If they are present, they are written even when they are empty.
macro_rules! optional_messages {
    ($($type:ty)*) => {$(
        impl ReadField for Option<$type> {
            fn read(&mut self, value: FieldValue<'_>, from: DecodeSource<'_>) -> Result<(), DecodeError> {
                if let FieldValue::Bytes(message) = value {
                    self.get_or_insert_default().merge(from.nested(message)?)?;
                }
                Ok(())
            }
        }

        impl WriteField for Option<$type> {
            fn field_len(&self, number: u32) -> usize {
                self.as_ref().map_or(0, |message| pb::message_field_len(number, message.encoded_len()))
            }
            fn write(&self, number: u32, out: &mut Vec<u8>) {
                if let Some(message) = self {
                    put_message(out, number, message);
                }
            }
        }
    )*};
}

optional_messages! { UserAddOptions Permission LeaderKey }

impl ReadField for Vec<Permission> {
    fn read(&mut self, value: FieldValue<'_>, from: DecodeSource<'_>) -> Result<(), DecodeError> {
        if let FieldValue::Bytes(message) = value {
            self.push(decode_from(from.nested(message)?)?);
        }
        Ok(())
    }
}

impl WriteField for Vec<Permission> {
    fn field_len(&self, number: u32) -> usize {
        self.iter().map(|one| pb::message_field_len(number, one.encoded_len())).sum()
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        self.iter().for_each(|one| put_message(out, number, one));
    }
}

impl ReadField for Vec<String> {
    fn read(&mut self, value: FieldValue<'_>, _: DecodeSource<'_>) -> Result<(), DecodeError> {
        if let FieldValue::Bytes(bytes) = value {
            self.push(pb::text(bytes)?.to_owned());
        }
        Ok(())
    }
}

impl WriteField for Vec<String> {
    fn field_len(&self, number: u32) -> usize {
        self.iter().map(|text| pb::message_field_len(number, text.len())).sum()
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        for text in self {
            pb::put_message_head(out, number, text.len());
            out.extend_from_slice(text.as_bytes());
        }
    }
}

/// Integers of all widths. Decoding truncates, and encoding sign-extends.
macro_rules! integer_scalar {
    ($($type:ty, $from:expr, $to:expr;)*) => {$(
        impl ReadField for $type {
            #[inline]
            fn read(&mut self, value: FieldValue<'_>, _: DecodeSource<'_>) -> Result<(), DecodeError> {
                if let FieldValue::Varint(number) = value {
                    *self = $from(number);
                }
                Ok(())
            }
        }

        impl WriteField for $type {
            #[inline]
            fn field_len(&self, number: u32) -> usize {
                pb::uint_field_len(number, $to(*self))
            }
            #[inline]
            fn write(&self, number: u32, out: &mut Vec<u8>) {
                pb::put_uint_field(out, number, $to(*self));
            }
        }
    )*};
}

integer_scalar! {
    i64, u64::cast_signed, pb::sign_extended;
    u64, std::convert::identity, std::convert::identity;
    i32, |number: u64| number as i32, |value: i32| pb::sign_extended(i64::from(value));
    bool, |number: u64| number != 0, u64::from;
}

/// Implements `Decode` and `Encode` for messages with simple fields, from their numbers and names in
/// ascending order.
macro_rules! flat_messages {
    ($($type:ident { $($number:literal $field:ident)* })*) => {$(
        impl Decode for $type {
            #[allow(clippy::allow_attributes, unused_variables, clippy::match_single_binding, reason = "empty messages")]
            fn merge(&mut self, from: DecodeSource<'_>) -> Result<(), DecodeError> {
                let mut reader = from.reader();
                while let Some(ProtoField { number, value }) = reader.next()? {
                    match number {
                        $($number => ReadField::read(&mut self.$field, value, from)?,)*
                        _ => {}
                    }
                }
                Ok(())
            }
        }
        impl Encode for $type {
            fn encoded_len(&self) -> usize {
                0 $(+ WriteField::field_len(&self.$field, $number))*
            }
            #[allow(clippy::allow_attributes, unused_variables, reason = "empty messages")]
            fn encode(&self, out: &mut Vec<u8>) {
                $(WriteField::write(&self.$field, $number, out);)*
            }
        }
    )*};
}

pub(super) use flat_messages;

impl ReadField for WatchFilters {
    fn read(&mut self, value: FieldValue<'_>, _: DecodeSource<'_>) -> Result<(), DecodeError> {
        let mut add = |number: u64| match number as i32 {
            0 => self.no_put = true,
            1 => self.no_delete = true,
            _ => self.has_unknown = true,
        };
        match value {
            FieldValue::Varint(number) => add(number),
            FieldValue::Bytes(packed) => pb::packed_varints(packed, add)?,
            _ => {}
        }
        Ok(())
    }
}

impl WriteField for WatchFilters {
    fn field_len(&self, number: u32) -> usize {
        pb::bytes_field_len(number, self.numbers().count())
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        pb::put_bytes_field(out, number, &self.numbers().collect::<Vec<_>>());
    }
}

impl WatchFilters {
    /// The enum values of the filters that are set. Undefined values are all written as 2, the first undefined one.
    fn numbers(&self) -> impl Iterator<Item = u8> {
        (0..)
            .zip([self.no_put, self.no_delete, self.has_unknown])
            .filter_map(|(number, is_set)| is_set.then_some(number))
    }
}

impl<'a> GetView<'a> {
    /// Decodes a range without allocation. Returns `None` if it has other fields or no key, or cannot be
    /// decoded.
    pub fn decode(message: &'a [u8]) -> Option<GetView<'a>> {
        let mut get = GetView::default();
        let mut reader = FieldReader::new(message);
        while let Some(ProtoField { number, value }) = reader.next().ok()? {
            match (number, value) {
                (1, FieldValue::Bytes(key)) => get.key = key,
                (7, FieldValue::Varint(flag)) => get.serializable = flag != 0,
                _ => return None,
            }
        }
        (!get.key.is_empty()).then_some(get)
    }
}

impl<'a> PutView<'a> {
    /// Decodes a put without allocation. The view refers to the bytes of the message.
    pub fn decode(message: &'a [u8]) -> Result<PutView<'a>, DecodeError> {
        let mut put = PutView::default();
        let mut reader = FieldReader::new(message);
        while let Some(ProtoField { number, value }) = reader.next()? {
            match (number, value) {
                (1, FieldValue::Bytes(key)) => put.key = key,
                (2, FieldValue::Bytes(value)) => put.value = value,
                (3, FieldValue::Varint(lease)) => put.lease = lease.cast_signed(),
                (4, FieldValue::Varint(flag)) => put.prev_kv = flag != 0,
                (5, FieldValue::Varint(flag)) => put.ignore_value = flag != 0,
                (6, FieldValue::Varint(flag)) => put.ignore_lease = flag != 0,
                _ => {}
            }
        }
        Ok(put)
    }

    /// Builds a request that shares `buffer`, which this view borrows from.
    #[cfg(any(test, feature = "internals"))]
    pub fn to_request(self, buffer: &Bytes) -> PutRequest {
        PutRequest {
            key: buffer.slice_ref(self.key),
            value: buffer.slice_ref(self.value),
            lease: self.lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        }
    }
}

impl<'a> From<&'a PutRequest> for PutView<'a> {
    fn from(put: &'a PutRequest) -> PutView<'a> {
        PutView {
            key: &put.key,
            value: &put.value,
            lease: put.lease,
            prev_kv: put.prev_kv,
            ignore_value: put.ignore_value,
            ignore_lease: put.ignore_lease,
        }
    }
}

impl Encode for PutView<'_> {
    #[inline]
    fn encoded_len(&self) -> usize {
        pb::bytes_field_len(1, self.key.len())
            + pb::bytes_field_len(2, self.value.len())
            + pb::int_field_len(3, self.lease)
            // A flag that is set takes one byte for its key and one for its value.
            + 2 * (usize::from(self.prev_kv)
                + usize::from(self.ignore_value)
                + usize::from(self.ignore_lease))
    }

    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        pb::put_bytes_field(out, 1, self.key);
        pb::put_bytes_field(out, 2, self.value);
        pb::put_int_field(out, 3, self.lease);
        pb::put_uint_field(out, 4, u64::from(self.prev_kv));
        pb::put_uint_field(out, 5, u64::from(self.ignore_value));
        pb::put_uint_field(out, 6, u64::from(self.ignore_lease));
    }
}

impl Decode for WatchRequest {
    fn merge(&mut self, from: DecodeSource<'_>) -> Result<(), DecodeError> {
        let mut reader = from.reader();
        while let Some(ProtoField { number, value }) = reader.next()? {
            let FieldValue::Bytes(message) = value else { continue };
            *self = match number {
                1 => {
                    let mut create = match std::mem::take(self) {
                        WatchRequest::Create(create) => create,
                        _ => WatchCreateRequest::default(),
                    };
                    create.merge(from.nested(message)?)?;
                    WatchRequest::Create(create)
                }
                2 => {
                    let mut cancel = match std::mem::take(self) {
                        WatchRequest::Cancel(cancel) => cancel,
                        _ => WatchCancelRequest::default(),
                    };
                    cancel.merge(from.nested(message)?)?;
                    WatchRequest::Cancel(cancel)
                }
                3 => {
                    EmptyRequest.merge(from.nested(message)?)?;
                    WatchRequest::Progress
                }
                _ => continue,
            };
        }
        Ok(())
    }
}

impl Encode for WatchRequest {
    fn encoded_len(&self) -> usize {
        match self {
            WatchRequest::None => 0,
            WatchRequest::Create(create) => pb::message_field_len(1, create.encoded_len()),
            WatchRequest::Cancel(cancel) => pb::message_field_len(2, cancel.encoded_len()),
            WatchRequest::Progress => pb::message_field_len(3, 0),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            WatchRequest::None => {}
            WatchRequest::Create(create) => put_message(out, 1, create),
            WatchRequest::Cancel(cancel) => put_message(out, 2, cancel),
            WatchRequest::Progress => pb::put_message_head(out, 3, 0),
        }
    }
}

/// Appends a nested message with its key and length.
pub(super) fn put_message<M: Encode>(out: &mut Vec<u8>, number: u32, message: &M) {
    pb::put_message_head(out, number, message.encoded_len());
    message.encode(out);
}

impl Decode for Compare {
    fn merge(&mut self, from: DecodeSource<'_>) -> Result<(), DecodeError> {
        let mut reader = from.reader();
        while let Some(ProtoField { number, value }) = reader.next()? {
            match (number, value) {
                (1, FieldValue::Varint(result)) => self.result = result as i32,
                (2, FieldValue::Varint(target)) => self.target = target as i32,
                (3, value) => self.key.read(value, from)?,
                (4, FieldValue::Varint(operand)) => {
                    self.operand = CompareOperand::Version(operand.cast_signed());
                }
                (5, FieldValue::Varint(operand)) => {
                    self.operand = CompareOperand::CreateRevision(operand.cast_signed());
                }
                (6, FieldValue::Varint(operand)) => {
                    self.operand = CompareOperand::ModRevision(operand.cast_signed());
                }
                (7, FieldValue::Bytes(operand)) => {
                    self.operand = CompareOperand::Value(from.buffer.slice_ref(operand));
                }
                (8, FieldValue::Varint(operand)) => {
                    self.operand = CompareOperand::Lease(operand.cast_signed())
                }
                (64, value) => self.range_end.read(value, from)?,
                _ => {}
            }
        }
        Ok(())
    }
}

impl Encode for Compare {
    fn encoded_len(&self) -> usize {
        // A `oneof` member is encoded even when it is zero.
        let operand = match &self.operand {
            CompareOperand::None => 0,
            CompareOperand::Version(operand)
            | CompareOperand::CreateRevision(operand)
            | CompareOperand::ModRevision(operand)
            | CompareOperand::Lease(operand) => 1 + pb::varint_len(operand.cast_unsigned()),
            CompareOperand::Value(operand) => pb::message_field_len(7, operand.len()),
        };
        self.result.field_len(1)
            + self.target.field_len(2)
            + self.key.field_len(3)
            + operand
            + self.range_end.field_len(64)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.result.write(1, out);
        self.target.write(2, out);
        self.key.write(3, out);
        // The field number 0 means that no integer operand has to be written.
        let (number, operand) = match &self.operand {
            CompareOperand::None => (0, 0),
            CompareOperand::Version(operand) => (4, *operand),
            CompareOperand::CreateRevision(operand) => (5, *operand),
            CompareOperand::ModRevision(operand) => (6, *operand),
            CompareOperand::Lease(operand) => (8, *operand),
            CompareOperand::Value(operand) => {
                pb::put_message_head(out, 7, operand.len());
                out.extend_from_slice(operand);
                (0, 0)
            }
        };
        if number != 0 {
            pb::put_key(out, number, pb::VARINT);
            pb::put_varint(out, operand.cast_unsigned());
        }
        self.range_end.write(64, out);
    }
}

// `RequestOp` and `TxnRequest` are decoded by mutual recursion, limited by `NestingDepth`. All other work is in functions
// that are not inlined, which keeps the recursive frames small (test `the_deepest_txn_fits_a_small_stack`).

impl Decode for RequestOp {
    fn merge(&mut self, from: DecodeSource<'_>) -> Result<(), DecodeError> {
        merge_op(self, from).map(|_| ())
    }
}

/// Decodes an operation into `op`. Returns true if validation will reject it; always false outside `decode_txn`.
fn merge_op(op: &mut RequestOp, from: DecodeSource<'_>) -> Result<bool, DecodeError> {
    let mut reader = from.reader();
    // Whether validation will reject the nested transaction decoded so far.
    let mut is_rejected = false;
    while let Some(ProtoField { number, value }) = reader.next()? {
        let FieldValue::Bytes(message) = value else { continue };
        match number {
            1..=3 => merge_leaf(op, number, from.nested(message)?)?,
            4 if from.is_deepest_txn() => {
                skip_too_deep_txn(op, message, from.levels())?;
                is_rejected = true;
            }
            4 => {
                // The earlier result counts only if this field merges into the same transaction.
                is_rejected &= matches!(op, RequestOp::Txn(_));
                is_rejected |= merge_txn(become_txn(op), from.nested(message)?)?;
            }
            _ => {}
        }
    }
    Ok(match op {
        _ if from.ops_left == UNBOUNDED => false,
        RequestOp::Txn(_) => is_rejected,
        leaf => is_leaf_rejected(leaf),
    })
}

#[inline(never)]
fn is_leaf_rejected(op: &RequestOp) -> bool {
    validate::check_leaf(op).is_err()
}

/// Merges field `number` (1 for a range, 2 for a put, 3 for a delete) into `op`, replacing any other variant.
#[inline(never)]
fn merge_leaf(op: &mut RequestOp, number: u32, from: DecodeSource<'_>) -> Result<(), DecodeError> {
    match (number, &*op) {
        (1, RequestOp::Range(_)) | (2, RequestOp::Put(_)) | (3, RequestOp::DeleteRange(_)) => {}
        (1, _) => *op = RequestOp::Range(RangeRequest::default()),
        (2, _) => *op = RequestOp::Put(PutRequest::default()),
        _ => *op = RequestOp::DeleteRange(DeleteRangeRequest::default()),
    }
    match op {
        RequestOp::Range(range) => range.merge(from),
        RequestOp::Put(put) => put.merge(from),
        RequestOp::DeleteRange(delete) => delete.merge(from),
        RequestOp::None | RequestOp::Txn(_) => unreachable!("set above"),
    }
}

/// Checks only that a too deeply nested transaction is decodable, and stores an empty transaction in `op`. That is
/// enough for validation to reject the request.
#[inline(never)]
fn skip_too_deep_txn(op: &mut RequestOp, message: &[u8], levels: usize) -> Result<(), DecodeError> {
    *op = RequestOp::Txn(TxnRequest::default());
    canonical::check_decodable(&canonical::TXN, message, levels)
}

/// Returns the transaction in `op`, after replacing any other variant with an empty transaction.
#[inline(never)]
fn become_txn(op: &mut RequestOp) -> &mut TxnRequest {
    if !matches!(op, RequestOp::Txn(_)) {
        *op = RequestOp::Txn(TxnRequest::default());
    }
    let RequestOp::Txn(txn) = op else { unreachable!("set above") };
    txn
}

impl Decode for TxnRequest {
    fn merge(&mut self, from: DecodeSource<'_>) -> Result<(), DecodeError> {
        merge_txn(self, from).map(|_| ())
    }
}

/// The location of a bounded transaction's first error, in validation order. Validation stops at that error.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum ErrorLocation {
    /// A list has too many elements.
    Count,
    Compare,
    Success,
    Failure,
    #[default]
    None,
}

/// Decodes a transaction into `txn`. Returns true if validation will reject it; always false outside `decode_txn`.
fn merge_txn(txn: &mut TxnRequest, from: DecodeSource<'_>) -> Result<bool, DecodeError> {
    let mut reader = from.reader();
    let mut first = ErrorLocation::None;
    while let Some(ProtoField { number, value }) = reader.next()? {
        let FieldValue::Bytes(message) = value else { continue };
        let from = from.nested(message)?;
        let fault = match number {
            1 => push_compare(&mut txn.compare, from)?,
            2 | 3 => {
                let place = if number == 2 { ErrorLocation::Success } else { ErrorLocation::Failure };
                let (op, inside, too_many) = push_op(txn, place, first, from, reader.left());
                let is_rejected = merge_op(op, inside)?;
                discard_if_after_error(op, first <= place);
                match (too_many, is_rejected) {
                    (true, _) => ErrorLocation::Count,
                    (false, true) => place,
                    (false, false) => ErrorLocation::None,
                }
            }
            _ => ErrorLocation::None,
        };
        first = first.min(fault);
    }
    Ok(first != ErrorLocation::None)
}

/// Decodes and appends a compare. For `decode_txn`, returns the validation error that it causes, if any, and does not
/// grow a list that is already too long.
#[inline(never)]
fn push_compare(compares: &mut Vec<Compare>, from: DecodeSource<'_>) -> Result<ErrorLocation, DecodeError> {
    let compare: Compare = decode_from(from)?;
    if from.ops_left == UNBOUNDED {
        compares.push(compare);
        return Ok(ErrorLocation::None);
    }
    let is_rejected = compare.key.is_empty();
    if compares.len() <= from.ops_left {
        compares.push(compare);
    }
    Ok(match compares.len() > from.ops_left {
        true => ErrorLocation::Count,
        false if is_rejected => ErrorLocation::Compare,
        false => ErrorLocation::None,
    })
}

/// At this length, a list reserves capacity for its estimated remainder, up to [`OPS_RESERVED_MAX`].
const OPS_OF_LONG_LIST: usize = 16;
const OPS_RESERVED_MAX: usize = 112;

/// Appends an empty operation to the success or failure list, as `branch` selects. Returns the operation, the source to
/// decode it from, and whether the list is now too long. `first_error` is the transaction's first error so far, and
/// `bytes_left` is the length of the rest of its message.
#[inline(never)]
fn push_op<'t, 's>(
    txn: &'t mut TxnRequest,
    branch: ErrorLocation,
    first_error: ErrorLocation,
    from: DecodeSource<'s>,
    bytes_left: usize,
) -> (&'t mut RequestOp, DecodeSource<'s>, bool) {
    let others = txn.compare.len();
    let (ops, others) = match branch {
        ErrorLocation::Success => (&mut txn.success, others.max(txn.failure.len())),
        _ => (&mut txn.failure, others.max(txn.success.len())),
    };
    if ops.len() > from.ops_left {
        // The list is too long already, so this operation replaces the last one. It only has to
        // be decodable.
        ops.pop();
    }
    if ops.len() == OPS_OF_LONG_LIST {
        // Growing step by step would copy a long list several times. The operations that follow are probably
        // like this one.
        let expected = 1 + bytes_left / from.message.len().max(1);
        ops.reserve(expected.min(OPS_RESERVED_MAX));
    }
    ops.push(RequestOp::None);
    let count = ops.len();
    let ops_left = match from.ops_left {
        UNBOUNDED => UNBOUNDED,
        // Validation stops at an earlier error, and never reaches this operation.
        _ if first_error <= branch => 0,
        // The lists may still grow, which would leave even fewer operations.
        left => left.saturating_sub(count.max(others)),
    };
    (ops.last_mut().expect("just pushed"), DecodeSource { ops_left, ..from }, count > from.ops_left)
}

/// Empties an operation that follows the first error, because validation never reaches it.
#[inline(never)]
fn discard_if_after_error(op: &mut RequestOp, is_after_error: bool) {
    if is_after_error {
        *op = RequestOp::None;
    }
}

impl Encode for TxnRequest {
    fn encoded_len(&self) -> usize {
        measure_txn(self, &mut Vec::new())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let mut lengths = Vec::new();
        out.reserve(measure_txn(self, &mut lengths));
        write_txn(self, &mut lengths.into_iter().skip(1), out);
    }
}

// A nested transaction is prefixed with its length, so it must be measured first. Measuring again at every level
// would cost operations times depth. So one pass records the lengths of all transactions and operations, in the
// order in which the writing pass needs them.

/// Returns a transaction's encoded length. Appends that length, and those of all nested operations and transactions, to
/// `lengths` in the order in which `write_txn` needs them.
fn measure_txn(txn: &TxnRequest, lengths: &mut Vec<usize>) -> usize {
    let slot = lengths.len();
    lengths.push(0);
    let mut total = 0;
    for compare in &txn.compare {
        total += pb::message_field_len(1, compare.encoded_len());
    }
    for op in txn.success.iter().chain(&txn.failure) {
        let op_slot = lengths.len();
        lengths.push(0);
        lengths[op_slot] = match op {
            RequestOp::None => 0,
            RequestOp::Range(range) => pb::message_field_len(1, range.encoded_len()),
            RequestOp::Put(put) => pb::message_field_len(2, put.encoded_len()),
            RequestOp::DeleteRange(delete) => pb::message_field_len(3, delete.encoded_len()),
            RequestOp::Txn(txn) => pb::message_field_len(4, measure_txn(txn, lengths)),
        };
        total += pb::message_field_len(2, lengths[op_slot]);
    }
    lengths[slot] = total;
    total
}

/// Appends a transaction's fields. `lengths` are those from `measure_txn`, without the transaction's own.
fn write_txn(txn: &TxnRequest, lengths: &mut impl Iterator<Item = usize>, out: &mut Vec<u8>) {
    for compare in &txn.compare {
        put_message(out, 1, compare);
    }
    let success = txn.success.iter().map(|op| (2, op));
    let failure = txn.failure.iter().map(|op| (3, op));
    for (branch, op) in success.chain(failure) {
        pb::put_message_head(out, branch, lengths.next().expect("measured"));
        match op {
            RequestOp::None => {}
            RequestOp::Range(range) => put_message(out, 1, range),
            RequestOp::Put(put) => put_message(out, 2, put),
            RequestOp::DeleteRange(delete) => put_message(out, 3, delete),
            RequestOp::Txn(txn) => {
                pb::put_message_head(out, 4, lengths.next().expect("measured"));
                write_txn(txn, lengths, out);
            }
        }
    }
}

/// etcd's LeaseCheckpointRequest, a list of checkpoints.
#[derive(Default)]
pub(super) struct LeaseCheckpoints(pub Vec<LeaseCheckpoint>);

impl Decode for LeaseCheckpoints {
    fn merge(&mut self, from: DecodeSource<'_>) -> Result<(), DecodeError> {
        let mut reader = from.reader();
        while let Some(field) = reader.next()? {
            if let ProtoField { number: 1, value: FieldValue::Bytes(message) } = field {
                self.0.push(decode_from(from.nested(message)?)?);
            }
        }
        Ok(())
    }
}

/// etcd's ClusterVersionSetRequest.
#[derive(Default)]
pub(super) struct ClusterVersionSet {
    pub ver: String,
}

/// etcd's membershippb.Attributes.
#[derive(Default)]
struct PublishedAttributes {
    name: String,
    client_urls: Vec<String>,
}

flat_messages! {
    ClusterVersionSet { 1 ver }
    PublishedAttributes { 1 name 2 client_urls }
}

impl Decode for MemberAttributes {
    fn merge(&mut self, from: DecodeSource<'_>) -> Result<(), DecodeError> {
        let mut reader = from.reader();
        while let Some(ProtoField { number, value }) = reader.next()? {
            match (number, value) {
                (1, FieldValue::Varint(id)) => self.member_id = id,
                (2, FieldValue::Bytes(message)) => {
                    let mut attributes = PublishedAttributes {
                        name: std::mem::take(&mut self.name),
                        client_urls: std::mem::take(&mut self.client_urls),
                    };
                    attributes.merge(from.nested(message)?)?;
                    self.name = attributes.name;
                    self.client_urls = attributes.client_urls;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Encode for MemberAttributes {
    fn encoded_len(&self) -> usize {
        let attributes = self.name.field_len(1) + self.client_urls.field_len(2);
        self.member_id.field_len(1) + pb::message_field_len(2, attributes)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.member_id.write(1, out);
        pb::put_message_head(out, 2, self.name.field_len(1) + self.client_urls.field_len(2));
        self.name.write(1, out);
        self.client_urls.write(2, out);
    }
}

/// Encodes borrowed checkpoints as [`LeaseCheckpoints`] would be encoded.
pub(super) struct LeaseCheckpointsRef<'a>(pub &'a [LeaseCheckpoint]);

impl Encode for LeaseCheckpointsRef<'_> {
    fn encoded_len(&self) -> usize {
        self.0.iter().map(|one| pb::message_field_len(1, one.encoded_len())).sum()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        for one in self.0 {
            put_message(out, 1, one);
        }
    }
}

#[cfg(test)]
mod tests;
