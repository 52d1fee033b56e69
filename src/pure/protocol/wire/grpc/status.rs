//! gRPC statuses, and the header blocks that carry them.

use std::borrow::Cow;

use crate::wire::hpack::encoder;
use etchd_stdx::limits::http2::STATUS_TEXT_BYTES_MAX;

/// The status codes of gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
#[allow(missing_docs, reason = "the names of gRPC's specification")]
#[allow(dead_code, reason = "the protocol's values are complete")]
pub enum Code {
    Ok = 0,
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

/// The status with which a call ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The code.
    pub code: Code,
    /// A text for the user of the client.
    pub text: Cow<'static, str>,
}

impl Status {
    /// A status with this code and text.
    pub fn new(code: Code, text: impl Into<Cow<'static, str>>) -> Status {
        Status { code, text: text.into() }
    }
}

/// The headers of an ordinary response: `:status 200` and `content-type application/grpc`.
pub const HEAD: &[u8] = b"\x88\x0f\x10\x10application/grpc";
/// The trailers of a successful response. As in grpc-go, they include an empty `grpc-message`.
pub const TRAILERS_OK: &[u8] = b"\x00\x0bgrpc-status\x010\x00\x0cgrpc-message\x00";

/// The HPACK-encoded response headers. They echo the request's content `subtype`, and announce `gzip` if it is set.
pub fn head_block(subtype: &[u8], gzip: bool) -> Cow<'static, [u8]> {
    if subtype.is_empty() && !gzip {
        return Cow::Borrowed(HEAD);
    }
    let mut block = Vec::with_capacity(64);
    write_head(&mut block, 200, subtype);
    if gzip {
        encoder::field(&mut block, b"grpc-encoding", b"gzip");
    }
    Cow::Owned(block)
}

/// The trailers that follow the messages of a response.
pub fn trailers_block(code: Code, text: &str) -> Cow<'static, [u8]> {
    if code == Code::Ok && text.is_empty() {
        return Cow::Borrowed(TRAILERS_OK);
    }
    let mut block = Vec::with_capacity(64 + text.len());
    write_status(&mut block, code, text);
    Cow::Owned(block)
}

/// Headers and trailers in one block, for a response without messages.
pub fn trailers_only_block(http_status: u16, subtype: &[u8], code: Code, text: &str) -> Vec<u8> {
    let mut block = Vec::with_capacity(96 + text.len());
    write_head(&mut block, http_status, subtype);
    write_status(&mut block, code, text);
    block
}

/// Appends the `:status` and `content-type` fields to an HPACK block.
fn write_head(block: &mut Vec<u8>, http_status: u16, subtype: &[u8]) {
    encoder::field(block, b":status", http_status.to_string().as_bytes());
    let mut content_type = b"application/grpc".to_vec();
    if !subtype.is_empty() {
        content_type.push(b'+');
        content_type.extend_from_slice(subtype);
    }
    encoder::field(block, b"content-type", &content_type);
}

/// Appends the `grpc-status` and `grpc-message` fields to an HPACK block.
fn write_status(block: &mut Vec<u8>, code: Code, text: &str) {
    encoder::field(block, b"grpc-status", (code as u8).to_string().as_bytes());
    encoder::field(block, b"grpc-message", &percent_encode(text));
}

/// Applies gRPC's percent-encoding: `%` and all bytes outside 0x20 to 0x7e become `%XX`. Long text is truncated.
fn percent_encode(text: &str) -> Cow<'_, [u8]> {
    let mut end = text.len().min(STATUS_TEXT_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    let bytes = &text.as_bytes()[..end];
    let plain = |b: &u8| (0x20..=0x7e).contains(b) && *b != b'%';
    if bytes.iter().all(plain) {
        return Cow::Borrowed(bytes);
    }
    let mut encoded = Vec::with_capacity(bytes.len() * 2);
    for b in bytes {
        if plain(b) {
            encoded.push(*b);
        } else {
            encoded.extend_from_slice(format!("%{b:02X}").as_bytes());
        }
    }
    Cow::Owned(encoded)
}

/// Quotes text like Go's `%q`, so that error messages match.
pub fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::with_capacity(bytes.len() + 2);
    quoted.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' => quoted.push_str("\\\""),
                '\\' => quoted.push_str("\\\\"),
                '\u{7}' => quoted.push_str("\\a"),
                '\u{8}' => quoted.push_str("\\b"),
                '\u{c}' => quoted.push_str("\\f"),
                '\n' => quoted.push_str("\\n"),
                '\r' => quoted.push_str("\\r"),
                '\t' => quoted.push_str("\\t"),
                '\u{b}' => quoted.push_str("\\v"),
                c if (c as u32) < 0x20 || c as u32 == 0x7f => {
                    quoted.push_str(&format!("\\x{:02x}", c as u32))
                }
                '\u{80}'..='\u{a0}' | '\u{ad}' => quoted.push_str(&format!("\\u{:04x}", c as u32)),
                c => quoted.push(c),
            }
        }
        for b in chunk.invalid() {
            quoted.push_str(&format!("\\x{b:02x}"));
        }
    }
    quoted.push('"');
    quoted
}
