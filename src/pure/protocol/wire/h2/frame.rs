//! Parses frame headers and writes frames (RFC 9113, sections 4 and 6).

use super::error::{H2Error, H2ErrorCode};
use etchd_stdx::limits::http2::FRAME_BYTES_MAX;

/// The first bytes that a client sends (section 3.4).
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// True if a client's first bytes could start a TLS handshake, that is, if they match the type and major version
/// of a TLS record (RFC 8446, section 5.1). `input` must not be empty.
pub fn looks_like_tls(input: &[u8]) -> bool {
    const HANDSHAKE: u8 = 22;
    const MAJOR_VERSION: u8 = 3;
    input[0] == HANDSHAKE && input.get(1).is_none_or(|version| *version == MAJOR_VERSION)
}

/// The size of a frame header.
pub const HEAD_BYTES: usize = 9;
/// The largest window. Windows and stream ids have 31 bits.
pub const WINDOW_MAX: i64 = 0x7fff_ffff;
/// The window that both sides assume until SETTINGS change it (section 6.9.2).
pub const INITIAL_WINDOW: u32 = 65_535;

/// The types of frames.
pub mod kind {
    #![allow(missing_docs, reason = "the names of RFC 9113 section 6")]
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const PRIORITY: u8 = 2;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PUSH_PROMISE: u8 = 5;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
}

/// The flags of frames. The lowest bit means ACK or END_STREAM, depending on the type of the frame.
pub mod flag {
    #![allow(missing_docs, reason = "the names of RFC 9113 section 6")]
    pub const ACK: u8 = 0x1;
    pub const END_STREAM: u8 = 0x1;
    pub const END_HEADERS: u8 = 0x4;
    pub const PADDED: u8 = 0x8;
    pub const PRIORITY: u8 = 0x20;
}

/// The settings of section 6.5.2.
pub mod setting {
    #![allow(missing_docs, reason = "the names of RFC 9113 section 6.5.2")]
    pub const HEADER_TABLE_SIZE: u16 = 1;
    pub const ENABLE_PUSH: u16 = 2;
    pub const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub const INITIAL_WINDOW_SIZE: u16 = 4;
    pub const MAX_FRAME_SIZE: u16 = 5;
    pub const MAX_HEADER_LIST_SIZE: u16 = 6;
}

/// A frame header: the nine bytes before the payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHead {
    /// Bytes of the payload. The field has 24 bits.
    pub length: u32,
    /// The type: one of [`kind`], or an unknown one that has to be ignored.
    pub kind: u8,
    /// The flags, which are bits of [`flag`].
    pub flags: u8,
    /// The id of the stream; 0 for the connection.
    pub stream: u32,
}

impl FrameHead {
    /// Parses a frame header. The reserved bit of the stream id is ignored.
    pub fn parse(bytes: &[u8; HEAD_BYTES]) -> FrameHead {
        let [a, b, c, kind, flags, s0, s1, s2, s3] = *bytes;
        FrameHead {
            length: u32::from_be_bytes([0, a, b, c]),
            kind,
            flags,
            stream: u32::from_be_bytes([s0, s1, s2, s3]) & 0x7fff_ffff,
        }
    }

    /// Encodes the frame header.
    pub fn to_bytes(self) -> [u8; HEAD_BYTES] {
        debug_assert!(self.length < 1 << 24);
        let [_, a, b, c] = self.length.to_be_bytes();
        let [s0, s1, s2, s3] = self.stream.to_be_bytes();
        [a, b, c, self.kind, self.flags, s0, s1, s2, s3]
    }

    /// True if the flag is set.
    pub fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Appends a frame with its payload.
#[inline]
fn write_frame(target: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let length = u32::try_from(payload.len()).expect("our frames are short");
    target.extend_from_slice(&FrameHead { length, kind, flags, stream }.to_bytes());
    target.extend_from_slice(payload);
}

/// Appends a SETTINGS frame.
pub fn write_settings(target: &mut Vec<u8>, settings: &[(u16, u32)]) {
    let mut payload = Vec::with_capacity(settings.len() * 6);
    for (id, value) in settings {
        payload.extend_from_slice(&id.to_be_bytes());
        payload.extend_from_slice(&value.to_be_bytes());
    }
    write_frame(target, kind::SETTINGS, 0, 0, &payload);
}

/// Appends the acknowledgement of a SETTINGS frame.
pub fn write_settings_ack(target: &mut Vec<u8>) {
    write_frame(target, kind::SETTINGS, flag::ACK, 0, &[]);
}

/// Appends a PING of our own.
pub fn write_ping(target: &mut Vec<u8>, payload: [u8; 8]) {
    write_frame(target, kind::PING, 0, 0, &payload);
}

/// Appends a PING acknowledgement.
pub fn write_ping_ack(target: &mut Vec<u8>, payload: [u8; 8]) {
    write_frame(target, kind::PING, flag::ACK, 0, &payload);
}

/// Appends a WINDOW_UPDATE. Stream 0 means the connection.
pub fn write_window_update(target: &mut Vec<u8>, stream: u32, increment: u32) {
    debug_assert!(increment > 0 && i64::from(increment) <= WINDOW_MAX);
    write_frame(target, kind::WINDOW_UPDATE, 0, stream, &increment.to_be_bytes());
}

/// Appends an RST_STREAM.
pub fn write_reset(target: &mut Vec<u8>, stream: u32, code: H2ErrorCode) {
    write_frame(target, kind::RST_STREAM, 0, stream, &(code as u32).to_be_bytes());
}

/// Appends a GOAWAY.
pub fn write_goaway(target: &mut Vec<u8>, last_stream: u32, code: H2ErrorCode, debug: &[u8]) {
    let mut payload = Vec::with_capacity(8 + debug.len());
    payload.extend_from_slice(&last_stream.to_be_bytes());
    payload.extend_from_slice(&(code as u32).to_be_bytes());
    payload.extend_from_slice(debug);
    write_frame(target, kind::GOAWAY, 0, 0, &payload);
}

/// Appends a whole header block: a HEADERS frame, and CONTINUATION frames if it is long.
pub fn write_headers(target: &mut Vec<u8>, stream: u32, block: &[u8], end_stream: bool) {
    let (first, mut rest) = block.split_at(block.len().min(FRAME_BYTES_MAX));
    let last = |rest: &[u8]| if rest.is_empty() { flag::END_HEADERS } else { 0 };
    let end = if end_stream { flag::END_STREAM } else { 0 };
    write_frame(target, kind::HEADERS, last(rest) | end, stream, first);
    while !rest.is_empty() {
        let (part, after) = rest.split_at(rest.len().min(FRAME_BYTES_MAX));
        rest = after;
        write_frame(target, kind::CONTINUATION, last(rest), stream, part);
    }
}

/// Appends a header block that fits into one frame.
#[inline]
pub fn write_short_headers(target: &mut Vec<u8>, stream: u32, block: &[u8], end_stream: bool) {
    assert!(block.len() <= FRAME_BYTES_MAX, "the block needs no CONTINUATION");
    let end = if end_stream { flag::END_STREAM } else { 0 };
    write_frame(target, kind::HEADERS, flag::END_HEADERS | end, stream, block);
}

/// Appends the header of a DATA frame, whose payload has to follow.
#[inline]
pub fn write_data_head(target: &mut Vec<u8>, stream: u32, length: usize, end_stream: bool) {
    let length = u32::try_from(length).expect("at most the peer's frame size");
    let flags = if end_stream { flag::END_STREAM } else { 0 };
    target.extend_from_slice(&FrameHead { length, kind: kind::DATA, flags, stream }.to_bytes());
}

/// The payload of a HEADERS or DATA frame without its padding and priority fields (section 6.2).
pub fn without_padding(head: FrameHead, payload: &[u8]) -> Result<&[u8], H2Error> {
    const SHORT: H2Error = H2Error::Connection(H2ErrorCode::FrameSize, "HEADERS too short");
    let mut rest = payload;
    let mut padding = 0;
    if head.has(flag::PADDED) {
        let (&length, tail) = rest.split_first().ok_or(SHORT)?;
        padding = usize::from(length);
        rest = tail;
    }
    if head.has(flag::PRIORITY) {
        rest = rest.get(5..).ok_or(SHORT)?;
    }
    let end = rest.len().checked_sub(padding).ok_or(H2Error::protocol("padding longer than the frame"))?;
    Ok(&rest[..end])
}
