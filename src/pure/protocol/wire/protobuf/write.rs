//! Writes fields. Every function `put_x` has a counterpart `x_len` that returns how many bytes it appends, so the
//! lengths of nested messages are known before they are written.
//!
//! The `*_field` functions follow proto3 and write nothing for a zero or for empty bytes. The members of a
//! `oneof` have to be written even if they are zero. Callers do that with [`put_key`] and a value.

/// The wire type of integers, bools and enums.
pub const VARINT: u8 = 0;
/// The wire type of bytes, strings and messages.
pub const BYTES: u8 = 2;

/// The encoded length of `value` as a varint, in bytes.
#[inline]
pub const fn varint_len(value: u64) -> usize {
    // This is ceil(bits / 7) without a division: up to 64 bits, 9/64 is close enough to 1/7.
    let bits = 64 - (value | 1).leading_zeros() as usize;
    (bits * 9 + 64) / 64
}

/// Appends a varint.
#[cfg_attr(not(debug_assertions), inline(always))]
pub fn put_varint(out: &mut Vec<u8>, value: u64) {
    match value {
        ..0x80 => out.push(value as u8),
        0x80..0x4000 => out.extend_from_slice(&[value as u8 | 0x80, (value >> 7) as u8]),
        0x4000..0x20_0000 => {
            out.extend_from_slice(&[value as u8 | 0x80, (value >> 7) as u8 | 0x80, (value >> 14) as u8]);
        }
        _ => put_long_varint(out, value),
    }
}

/// Appends a varint of at least two bytes, without a loop. Every response has two ids of nine or ten bytes.
#[inline(never)]
fn put_long_varint(out: &mut Vec<u8>, value: u64) {
    // Spread the lower 56 bits by repeated halving, until each byte holds seven of them.
    let halves = value & 0x0fff_ffff | (value & 0x00ff_ffff_f000_0000) << 4;
    let quarters = halves & 0x0000_3fff_0000_3fff | (halves & 0x0fff_c000_0fff_c000) << 2;
    let low = quarters & 0x007f_007f_007f_007f | (quarters & 0x3f80_3f80_3f80_3f80) << 1;
    let length = varint_len(value);
    let more = 0x8080_8080_8080_8080 >> (8 * 9_usize.saturating_sub(length));
    let mut bytes = [0; 10];
    bytes[..8].copy_from_slice(&(low | more).to_le_bytes());
    // The highest bit is both the tenth byte and the continuation bit of the ninth.
    (bytes[8], bytes[9]) = ((value >> 56) as u8, (value >> 63) as u8);
    if out.capacity() - out.len() < bytes.len() {
        return out.extend_from_slice(&bytes[..length]);
    }
    // A fixed-length copy needs no `memcpy` call.
    out.extend_from_slice(&bytes);
    out.truncate(out.len() - bytes.len() + length);
}

/// The encoded length of the key of field `number`, in bytes.
#[inline]
pub const fn key_len(number: u32) -> usize {
    varint_len((number as u64) << 3)
}

/// Appends the key of a field, which consists of its number and its wire type.
#[inline]
pub fn put_key(out: &mut Vec<u8>, number: u32, wire_type: u8) {
    put_varint(out, u64::from(number) << 3 | u64::from(wire_type));
}

/// Converts an integer to the form in which protobuf writes int32, int64 and enums. Its sign is extended, so
/// a negative number takes ten bytes.
#[inline]
pub const fn sign_extended(value: i64) -> u64 {
    value.cast_unsigned()
}

/// The encoded length of an unsigned field; 0 for a zero value, which is omitted.
#[inline]
pub const fn uint_field_len(number: u32, value: u64) -> usize {
    if value == 0 { 0 } else { key_len(number) + varint_len(value) }
}

/// Appends an unsigned field, unless the value is zero. A bool is written as 1.
#[inline]
pub fn put_uint_field(out: &mut Vec<u8>, number: u32, value: u64) {
    if value != 0 {
        put_key(out, number, VARINT);
        put_varint(out, value);
    }
}

/// The encoded length of a signed field; 0 for a zero value, which is omitted.
#[inline]
pub const fn int_field_len(number: u32, value: i64) -> usize {
    uint_field_len(number, sign_extended(value))
}

/// Appends a signed field, unless the value is zero.
#[inline]
pub fn put_int_field(out: &mut Vec<u8>, number: u32, value: i64) {
    put_uint_field(out, number, sign_extended(value));
}

/// The encoded length of a bytes or string field with `length` bytes of content; 0 if it is empty.
#[inline]
pub const fn bytes_field_len(number: u32, length: usize) -> usize {
    if length == 0 { 0 } else { message_field_len(number, length) }
}

/// Appends a field with bytes or a string, unless it is empty.
#[inline]
pub fn put_bytes_field(out: &mut Vec<u8>, number: u32, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_message_head(out, number, bytes.len());
        out.extend_from_slice(bytes);
    }
}

/// The encoded length of a field with a nested message of `length` bytes. Even an empty message is written.
#[inline]
pub const fn message_field_len(number: u32, length: usize) -> usize {
    key_len(number) + varint_len(length as u64) + length
}

/// Appends the key and the length of a nested message, whose bytes have to follow.
#[inline]
pub fn put_message_head(out: &mut Vec<u8>, number: u32, length: usize) {
    put_key(out, number, BYTES);
    put_varint(out, length as u64);
}
