//! A loop-free fast path for short varints, which covers most lengths and revisions.

/// Decodes a varint of at most three bytes, and returns its value and the remaining bytes. `None` if it is longer
/// or incomplete.
#[cfg_attr(not(debug_assertions), inline(always))]
#[cfg_attr(debug_assertions, inline)]
pub fn short(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let low = |byte: u8| u64::from(byte & 0x7f);
    match *bytes {
        [a @ ..0x80, ref rest @ ..] => Some((u64::from(a), rest)),
        [a, b @ ..0x80, ref rest @ ..] => Some((low(a) | u64::from(b) << 7, rest)),
        [a, b, c @ ..0x80, ref rest @ ..] => Some((low(a) | low(b) << 7 | u64::from(c) << 14, rest)),
        _ => None,
    }
}
