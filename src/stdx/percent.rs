//! Percent-decoding, as Go does it for URLs and gRPC for status messages.
//!
//! Owns: nothing.

/// Decodes the escapes, and leaves invalid ones unchanged.
pub fn decode_lenient(encoded: &[u8]) -> Vec<u8> {
    percent_encoding::percent_decode(encoded).collect()
}

/// Decodes the escapes.
///
/// # Errors
/// The first `%` that lacks its two hex digits, with up to two bytes after it.
pub fn decode(encoded: &str) -> Result<Vec<u8>, &[u8]> {
    let bytes = encoded.as_bytes();
    let mut escapes = encoded.match_indices('%').map(|(at, _)| &bytes[at..bytes.len().min(at + 3)]);
    match escapes.find(|escape| escape.len() < 3 || !escape[1..].iter().all(u8::is_ascii_hexdigit)) {
        Some(invalid) => Err(invalid),
        None => Ok(decode_lenient(bytes)),
    }
}

/// Like [`decode`], but returns `None` for an invalid escape or a result that is not UTF-8.
pub fn decode_text(encoded: &str) -> Option<String> {
    String::from_utf8(decode(encoded).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_escapes_are_errors_unless_decoding_is_lenient() {
        assert_eq!(decode("a%2Fb+%ff"), Ok(b"a/b+\xff".to_vec()));
        assert_eq!(["%c3%A4", "%ff"].map(decode_text), [Some("ä".to_owned()), None]);
        for (text, invalid) in [("a%", "%"), ("%41%4", "%4"), ("%+1b", "%+1"), ("%%41", "%%4")] {
            assert_eq!(decode(text), Err(invalid.as_bytes()));
        }
        assert_eq!(decode_lenient(b"%+1%41%"), b"%+1A%");
    }
}
