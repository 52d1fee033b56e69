//! The wire format of protobuf: reads the fields of a message, and writes fields.
//!
//! Owns: nothing.
//! Always true: the reader accepts and rejects the same bytes as Go's protobuf runtime (etcd 3.7). It never reads
//! past the end of the message, and allocates only for groups. The writer writes minimal-length varints.
//! Not here: which fields a message has (`api`).
//!
//! Go's runtime treats a field as unknown if its wire type is not the one that the message declares. Callers
//! get the same result when they match on the number and the [`FieldValue`] together and ignore everything else.
//!
//! The hottest functions are always inlined, but not in builds for tests: without optimization, each inlined
//! call has its own part of the stack frame, and deeply nested transactions would overflow the stack.

mod write;

use std::fmt;
use std::num::NonZeroUsize;

use etchd_stdx::limits::request::{PROTOBUF_LEVELS_MAX, TXN_LEVELS_MAX};
use etchd_stdx::varint;

pub use write::{
    BYTES, VARINT, bytes_field_len, int_field_len, key_len, message_field_len, put_bytes_field,
    put_int_field, put_key, put_message_head, put_uint_field, put_varint, sign_extended, uint_field_len,
    varint_len,
};

/// Why bytes are not a valid message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The message is truncated, or has a varint of more than 64 bits, an invalid field number or wire type, or
    /// the end of a group that never began.
    Malformed,
    /// A field of type `string` is not valid UTF-8.
    InvalidUtf8,
    /// Messages are nested more deeply than the decoder allows.
    TooDeep,
}

impl fmt::Display for DecodeError {
    /// Prints Go's error texts. In Go, "proto:" is followed by a space or by a no-break space, which changes
    /// at random between builds. We always write the space.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DecodeError::Malformed => "proto: cannot parse invalid wire-format data",
            DecodeError::InvalidUtf8 => "string field contains invalid UTF-8",
            DecodeError::TooDeep => "proto: exceeded maximum recursion depth",
        })
    }
}

impl std::error::Error for DecodeError {}

/// The value of a field, as far as its wire type determines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldValue<'a> {
    /// Wire type 0: all integers, bools and enums.
    Varint(u64),
    /// Wire type 1: a number of 64 bits.
    Fixed64(u64),
    /// Wire type 2: bytes, strings, messages and packed numbers.
    Bytes(&'a [u8]),
    /// Wire types 3 and 4: a group, which was skipped as a whole.
    Group,
    /// Wire type 5: a number of 32 bits.
    Fixed32(u32),
}

/// One field of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtoField<'a> {
    /// The field's number, from 1 to 2^29 - 1.
    pub number: u32,
    /// The field's value.
    pub value: FieldValue<'a>,
}

/// Walks the fields of one message.
///
/// ```
/// use etchd_protocol::wire::protobuf::{FieldReader, FieldValue};
/// let mut reader = FieldReader::new(b"\x0a\x03foo\x10\x07");
/// while let Some(field) = reader.next().unwrap() {
///     match (field.number, field.value) {
///         (1, FieldValue::Bytes(name)) => assert_eq!(name, b"foo"),
///         (2, FieldValue::Varint(count)) => assert_eq!(count, 7),
///         _ => {} // unknown
///     }
/// }
/// ```
#[derive(Clone, Debug)]
pub struct FieldReader<'a> {
    rest: &'a [u8],
}

impl<'a> FieldReader<'a> {
    /// Starts at the beginning of `message`.
    #[inline]
    pub fn new(message: &'a [u8]) -> FieldReader<'a> {
        FieldReader { rest: message }
    }

    /// True at the end of the message.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Bytes of the message that were not read yet.
    #[inline]
    pub fn left(&self) -> usize {
        self.rest.len()
    }

    /// Reads the next field; `None` at the end. After an error, the position of the reader is undefined.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[allow(clippy::should_implement_trait, reason = "an iterator of results invites to skip errors")]
    pub fn next(&mut self) -> Result<Option<ProtoField<'a>>, DecodeError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let (number, wire_type) = self.key()?;
        let value = match wire_type {
            0 => FieldValue::Varint(self.varint()?),
            2 => FieldValue::Bytes(self.bytes()?),
            _ => {
                // Use a copy: passing the reader's own address to a function would force it out of registers.
                let mut copy = self.clone();
                let value = copy.read_rare_value(number, wire_type)?;
                *self = copy;
                value
            }
        };
        Ok(Some(ProtoField { number, value }))
    }

    /// Reads a fixed-width value or skips a group. etcd's requests use neither, so this is the cold path.
    #[cold]
    fn read_rare_value(&mut self, number: u32, wire_type: u8) -> Result<FieldValue<'a>, DecodeError> {
        match wire_type {
            1 => Ok(FieldValue::Fixed64(u64::from_le_bytes(self.array()?))),
            5 => Ok(FieldValue::Fixed32(u32::from_le_bytes(self.array()?))),
            3 => self.skip_group(number).map(|()| FieldValue::Group),
            // 4 is the end of a group that never began, and 6 and 7 do not exist.
            _ => Err(DecodeError::Malformed),
        }
    }

    /// Reads a varint of up to ten bytes. Bits above the 64th are an error.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        if let Some((value, rest)) = varint::short(self.rest) {
            self.rest = rest;
            return Ok(value);
        }
        let (value, length) = long_varint(self.rest).ok_or(DecodeError::Malformed)?;
        self.rest = &self.rest[length.get()..];
        Ok(value)
    }

    /// Reads a field's number and wire type.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn key(&mut self) -> Result<(u32, u8), DecodeError> {
        let key = self.varint()?;
        let number = key >> 3;
        if number == 0 || number > FIELD_NUMBER_MAX {
            return Err(DecodeError::Malformed);
        }
        Ok((number as u32, (key & 7) as u8))
    }

    /// Reads a length-delimited value.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = usize::try_from(self.varint()?).map_err(|_| DecodeError::Malformed)?;
        let (bytes, rest) = self.rest.split_at_checked(length).ok_or(DecodeError::Malformed)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (array, rest) = self.rest.split_first_chunk::<N>().ok_or(DecodeError::Malformed)?;
        self.rest = rest;
        Ok(*array)
    }

    /// Skips everything up to the end of group `number`. The groups that are open are kept in a list and not
    /// on the call stack, so that hostile nesting costs only four bytes per level.
    fn skip_group(&mut self, number: u32) -> Result<(), DecodeError> {
        let mut open = vec![number];
        while let Some(&innermost) = open.last() {
            let (number, wire_type) = self.key()?;
            match wire_type {
                0 => drop(self.varint()?),
                1 => drop(self.array::<8>()?),
                2 => drop(self.bytes()?),
                5 => drop(self.array::<4>()?),
                // Go limits the nesting of groups, too, but reports this error.
                3 if open.len() > PROTOBUF_LEVELS_MAX => return Err(DecodeError::Malformed),
                3 => open.push(number),
                4 if number == innermost => drop(open.pop()),
                _ => return Err(DecodeError::Malformed),
            }
        }
        Ok(())
    }
}

/// The varint at the front of `bytes` with its length, or `None` if it is truncated or has more than 64 bits.
#[inline(never)]
fn long_varint(bytes: &[u8]) -> Option<(u64, NonZeroUsize)> {
    const MORE: u64 = 0x8080_8080_8080_8080;
    let (mut value, mut done) = (0, 0);
    // Every log entry has an id of nine or ten bytes, so decode the first eight without a loop, by merging
    // adjacent groups of bits.
    if let Some(word) =
        bytes.first_chunk().map(|word| u64::from_le_bytes(*word)).filter(|word| word & MORE == MORE)
    {
        let pairs = word & 0x007f_007f_007f_007f | (word & 0x7f00_7f00_7f00_7f00) >> 1;
        let fours = pairs & 0x0000_3fff_0000_3fff | (pairs & 0x3fff_0000_3fff_0000) >> 2;
        value = fours & 0x0fff_ffff | (fours & 0x0fff_ffff_0000_0000) >> 4;
        done = 8;
    }
    for index in done..10 {
        // The tenth byte may hold only the 64th bit.
        let byte = *bytes.get(index).filter(|byte| index < 9 || **byte <= 1)?;
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return Some((value, NonZeroUsize::MIN.saturating_add(index)));
        }
    }
    None
}

/// The contents of the message's very first field, if that is length-delimited and has this field `number`. The rest
/// is not read, although a later occurrence of the field would override it.
#[inline]
pub fn first_bytes(message: &[u8], number: u32) -> Option<&[u8]> {
    let mut reader = FieldReader::new(message);
    if reader.key() == Ok((number, BYTES)) { reader.bytes().ok() } else { None }
}

/// The contents of the first field with this number, if it is length-delimited and the message is valid up to it.
pub fn find_bytes(message: &[u8], number: u32) -> Option<&[u8]> {
    let mut reader = FieldReader::new(message);
    let field = std::iter::from_fn(|| reader.next().ok()?).find(|field| field.number == number)?;
    if let FieldValue::Bytes(bytes) = field.value { Some(bytes) } else { None }
}

/// Reads the elements of a packed repeated varint field.
pub fn packed_varints(bytes: &[u8], mut each: impl FnMut(u64)) -> Result<(), DecodeError> {
    let mut reader = FieldReader::new(bytes);
    while !reader.is_empty() {
        each(reader.varint()?);
    }
    Ok(())
}

/// Checks that a field of type `string` is valid UTF-8, and returns its text.
#[inline]
pub fn text(bytes: &[u8]) -> Result<&str, DecodeError> {
    std::str::from_utf8(bytes).map_err(|_| DecodeError::InvalidUtf8)
}

/// The remaining nesting depth for a decoder. Each level uses stack space.
#[derive(Clone, Copy, Debug)]
pub struct NestingDepth(usize);

impl NestingDepth {
    /// The levels of a request: two for each nested transaction (the transaction and the operation that
    /// contains it), and one for the contents of the innermost operation.
    pub const REQUEST: NestingDepth = NestingDepth(2 * TXN_LEVELS_MAX + 1);

    /// This limit plus `more` levels, for decoding a message that embeds an already accepted request.
    pub const fn plus(self, more: usize) -> NestingDepth {
        NestingDepth(self.0 + more)
    }

    /// The number of nesting levels that are still allowed, including the current message.
    pub const fn levels(self) -> usize {
        self.0
    }

    /// The limit for a message nested in this one. Fails if no further nesting is allowed.
    #[inline]
    pub fn inside(self) -> Result<NestingDepth, DecodeError> {
        // The outermost message counts as one level, as in Go.
        if self.0 <= 1 { Err(DecodeError::TooDeep) } else { Ok(NestingDepth(self.0 - 1)) }
    }
}

const FIELD_NUMBER_MAX: u64 = (1 << 29) - 1;

#[cfg(test)]
mod tests;
