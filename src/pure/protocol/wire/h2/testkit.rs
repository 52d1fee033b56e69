//! A minimal client for tests: it builds and parses frames.
#![allow(missing_docs, reason = "the names are those of HTTP/2")]

use super::frame::{FrameHead, HEAD_BYTES, PREFACE, flag, kind};
use crate::wire::hpack::{FieldSink, HpackDecoder, encoder};

/// A frame as it is on the wire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestFrame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
}

impl TestFrame {
    pub fn ends_stream(&self) -> bool {
        matches!(self.kind, kind::DATA | kind::HEADERS) && self.flags & flag::END_STREAM != 0
    }

    /// The error code of an RST_STREAM or a GOAWAY.
    pub fn code(&self) -> u32 {
        let at = if self.kind == kind::GOAWAY { 4 } else { 0 };
        u32::from_be_bytes(self.payload[at..at + 4].try_into().unwrap())
    }
}

pub fn raw_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = FrameHead { length: payload.len() as u32, kind, flags, stream }.to_bytes().to_vec();
    bytes.extend_from_slice(payload);
    bytes
}

/// The preface, SETTINGS, and the acknowledgement of the server's SETTINGS.
pub fn hello(settings: &[(u16, u32)]) -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    super::frame::write_settings(&mut bytes, settings);
    super::frame::write_settings_ack(&mut bytes);
    bytes
}

pub fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    fields.iter().for_each(|(name, value)| encoder::field(&mut block, name.as_bytes(), value.as_bytes()));
    block
}

pub fn headers(stream: u32, end: bool, fields: &[(&str, &str)]) -> Vec<u8> {
    let flags = flag::END_HEADERS | if end { flag::END_STREAM } else { 0 };
    raw_frame(kind::HEADERS, flags, stream, &block(fields))
}

pub fn data(stream: u32, end: bool, payload: &[u8]) -> Vec<u8> {
    raw_frame(kind::DATA, if end { flag::END_STREAM } else { 0 }, stream, payload)
}

pub fn window_update(stream: u32, increment: u32) -> Vec<u8> {
    raw_frame(kind::WINDOW_UPDATE, 0, stream, &increment.to_be_bytes())
}

pub const GET: [(&str, &str); 4] =
    [(":method", "GET"), (":scheme", "http"), (":path", "/"), (":authority", "localhost")];

/// Splits bytes into frames, all of which have to be complete.
pub fn frames(bytes: &[u8]) -> Vec<TestFrame> {
    let mut frames = Vec::new();
    let mut rest = bytes;
    while let Some((head, tail)) = rest.split_first_chunk::<HEAD_BYTES>() {
        let head = FrameHead::parse(head);
        let (payload, after) = tail.split_at(head.length as usize);
        frames.push(TestFrame {
            kind: head.kind,
            flags: head.flags,
            stream: head.stream,
            payload: payload.to_vec(),
        });
        rest = after;
    }
    assert!(rest.is_empty(), "half a frame");
    frames
}

#[derive(Default)]
struct FieldList(Vec<(String, String)>);

impl FieldSink for FieldList {
    fn classify(&self, _name: &[u8], _value: &[u8]) -> u32 {
        0
    }
    fn begin(&mut self) {}
    fn field(&mut self, _tag: u32, name: &[u8], value: &[u8]) {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        self.0.push((text(name), text(value)));
    }
}

/// The fields of a server's HEADERS frame, as `name: value` strings. The server never uses the dynamic table.
pub fn fields(frame: &TestFrame) -> Vec<String> {
    assert_eq!(frame.kind, kind::HEADERS);
    let mut texts = FieldList::default();
    HpackDecoder::default().decode(&frame.payload, &mut texts).unwrap();
    texts.0.into_iter().map(|(name, value)| format!("{name}: {value}")).collect()
}
