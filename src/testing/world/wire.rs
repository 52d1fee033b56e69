//! A minimal HTTP/2 and gRPC client. It turns requests into bytes, and bytes of the server into messages.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use etchd_protocol::wire::grpc::message::{MessageAssembler, prefix};
use etchd_protocol::wire::grpc::request;
use etchd_protocol::wire::h2::error::H2ErrorCode;
use etchd_protocol::wire::h2::frame::{self, FrameHead, HEAD_BYTES, PREFACE, flag, kind, setting};
use etchd_protocol::wire::hpack::{FieldSink, HpackDecoder};

/// The length of the longest message in a run.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const FRAME_BYTES: usize = 16_384;

/// Something that the server has sent.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ServerEvent {
    /// The server's SETTINGS have arrived, so that requests may be sent.
    Ready,
    /// A message on a stream.
    Message { stream: u32, message: Bytes },
    /// The end of a stream, with its gRPC status.
    Ended { stream: u32, code: u32, text: String },
    /// The stream was reset.
    Reset { stream: u32 },
    /// The stream was reset with REFUSED_STREAM, before the server processed any of it.
    Rejected { stream: u32 },
    /// The server accepts no further streams, and has not processed any above `last`.
    GoAway { last: u32 },
}

/// The protocol state of one connection.
pub(super) struct WireState {
    out: Vec<u8>,
    input: Vec<u8>,
    decoder: HpackDecoder,
    next_stream: u32,
    streams: BTreeMap<u32, WireStream>,
    /// Complete DATA payloads that wait for the connection's window.
    waiting: VecDeque<(u32, Vec<u8>, bool)>,
    send_window: i64,
    window: u32,
}

#[derive(Default)]
struct WireStream {
    assembler: MessageAssembler,
    /// Received bytes that were not yet returned to the stream's window.
    owed: u32,
    /// True while the client returns nothing to the stream's window.
    held: bool,
}

#[derive(Default)]
struct FieldCollector(Vec<(String, String)>);

impl FieldSink for FieldCollector {
    /// Gives every header field the same tag, because this sink keeps them all.
    fn classify(&self, _name: &[u8], _value: &[u8]) -> u32 {
        0
    }

    /// Does nothing, because each header block gets a new collector.
    fn begin(&mut self) {}

    /// Stores a decoded header field.
    fn field(&mut self, _tag: u32, name: &[u8], value: &[u8]) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        self.0.push((text(name), text(value)));
    }
}

impl WireState {
    /// A new connection that announces a window of `window` bytes for each stream.
    pub(super) fn new(window: u32) -> WireState {
        let mut out = PREFACE.to_vec();
        frame::write_settings(&mut out, &[(setting::INITIAL_WINDOW_SIZE, window)]);
        WireState {
            out,
            input: Vec::new(),
            decoder: HpackDecoder::default(),
            next_stream: 1,
            streams: BTreeMap::new(),
            waiting: VecDeque::new(),
            send_window: i64::from(frame::INITIAL_WINDOW),
            window,
        }
    }

    /// Takes the bytes that are to be sent.
    pub(super) fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// Opens a stream for the RPC at `path` by queueing its HEADERS frame, and returns the stream ID.
    pub(super) fn open(&mut self, path: &str) -> u32 {
        self.open_with(path, &[])
    }

    /// Like `open`, with extra header fields.
    pub(super) fn open_with(&mut self, path: &str, fields: &[(&str, &str)]) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        self.streams.insert(stream, WireStream::default());
        let block = request::block(path, "member", fields);
        frame::write_headers(&mut self.out, stream, &block, false);
        stream
    }

    /// Sends a message on a stream. With `end` it is the last one.
    pub(super) fn send_message(&mut self, stream: u32, message: &[u8], end: bool) {
        let bytes = [&prefix(false, message.len())[..], message].concat();
        let count = bytes.len().div_ceil(FRAME_BYTES);
        for (at, chunk) in bytes.chunks(FRAME_BYTES).enumerate() {
            self.waiting.push_back((stream, chunk.to_vec(), end && at + 1 == count));
        }
        self.send_waiting();
    }

    /// Writes the waiting DATA frames that fit into the connection's window. Stream windows are ignored.
    fn send_waiting(&mut self) {
        while let Some((stream, chunk, end)) = self.waiting.pop_front() {
            let length = i64::try_from(chunk.len()).expect("a frame is short");
            if length > self.send_window {
                self.waiting.push_front((stream, chunk, end));
                return;
            }
            self.send_window -= length;
            frame::write_data_head(&mut self.out, stream, chunk.len(), end);
            self.out.extend_from_slice(&chunk);
        }
    }

    /// Cancels a stream.
    pub(super) fn cancel(&mut self, stream: u32) {
        if self.forget(stream) {
            frame::write_reset(&mut self.out, stream, H2ErrorCode::Cancel);
        }
    }

    /// Drops a stream's state and unsent data, without notifying the server. Returns false if the stream was unknown.
    pub(super) fn forget(&mut self, stream: u32) -> bool {
        self.waiting.retain(|(of, ..)| *of != stream);
        self.streams.remove(&stream).is_some()
    }

    /// With `held`, stops sending WINDOW_UPDATE frames for a stream, as a client that does not read. Otherwise
    /// resumes them.
    pub(super) fn hold(&mut self, stream: u32, held: bool) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        state.held = held;
        if !held && state.owed > 0 {
            frame::write_window_update(&mut self.out, stream, std::mem::take(&mut state.owed));
        }
    }

    /// Parses bytes from the server, and appends the events of all complete frames to `got`.
    pub(super) fn receive(&mut self, bytes: &[u8], got: &mut Vec<ServerEvent>) {
        self.input.extend_from_slice(bytes);
        let input = std::mem::take(&mut self.input);
        let mut rest = &input[..];
        while let Some((head, tail)) = rest.split_first_chunk::<HEAD_BYTES>() {
            let head = FrameHead::parse(head);
            let Some((payload, after)) = tail.split_at_checked(head.length as usize) else { break };
            self.handle_frame(head, payload, got);
            rest = after;
        }
        self.input = rest.to_vec();
    }

    fn handle_frame(&mut self, head: FrameHead, payload: &[u8], got: &mut Vec<ServerEvent>) {
        let number = || payload.first_chunk::<4>().map_or(0, |four| u32::from_be_bytes(*four));
        match head.kind {
            kind::SETTINGS if !head.has(flag::ACK) => {
                frame::write_settings_ack(&mut self.out);
                got.push(ServerEvent::Ready);
            }
            kind::PING if !head.has(flag::ACK) => {
                frame::write_ping_ack(&mut self.out, payload.try_into().expect("a PING has eight bytes"));
            }
            kind::WINDOW_UPDATE if head.stream == 0 => {
                self.send_window += i64::from(number());
                self.send_waiting();
            }
            kind::GOAWAY => got.push(ServerEvent::GoAway { last: number() & (u32::MAX >> 1) }),
            kind::RST_STREAM if self.streams.contains_key(&head.stream) => {
                let stream = head.stream;
                let rejected = number() == H2ErrorCode::RefusedStream as u32;
                self.forget(stream);
                got.push(if rejected {
                    ServerEvent::Rejected { stream }
                } else {
                    ServerEvent::Reset { stream }
                });
            }
            kind::HEADERS => self.handle_headers(head, payload, got),
            kind::DATA => self.handle_data(head, payload, got),
            _ => {}
        }
    }

    /// Decodes a header block. Only the trailers of an open stream produce an event.
    fn handle_headers(&mut self, head: FrameHead, payload: &[u8], got: &mut Vec<ServerEvent>) {
        assert!(head.has(flag::END_HEADERS), "the server's header blocks are short");
        let mut fields = FieldCollector::default();
        self.decoder.decode(payload, &mut fields).expect("the server's header blocks are HPACK");
        if !self.streams.contains_key(&head.stream) || !head.has(flag::END_STREAM) {
            return;
        }
        let find =
            |wanted: &str| fields.0.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone());
        let code =
            find("grpc-status").and_then(|code| code.parse().ok()).expect("an answer ends with a status");
        self.streams.remove(&head.stream);
        got.push(ServerEvent::Ended {
            stream: head.stream,
            code,
            text: find("grpc-message").unwrap_or_default(),
        });
    }

    /// Adds a DATA frame to its stream's message, and emits the message once it is complete. Sends a WINDOW_UPDATE for
    /// the connection at once, and for the stream in batches unless the client has stopped reading it.
    fn handle_data(&mut self, head: FrameHead, payload: &[u8], got: &mut Vec<ServerEvent>) {
        if head.length > 0 {
            frame::write_window_update(&mut self.out, 0, head.length);
        }
        let window = self.window;
        let Some(state) = self.streams.get_mut(&head.stream) else { return };
        let mut rest = payload;
        if !rest.is_empty()
            && let Some(framed) =
                state.assembler.feed(&mut rest, MESSAGE_BYTES_MAX).expect("the server's messages are shorter")
        {
            assert!(rest.is_empty(), "a frame has parts of two messages");
            got.push(ServerEvent::Message { stream: head.stream, message: framed.bytes.into() });
        }
        assert!(!head.has(flag::END_STREAM), "gRPC answers end with trailers");
        state.owed += head.length;
        if !state.held && state.owed > window / 4 {
            frame::write_window_update(&mut self.out, head.stream, std::mem::take(&mut state.owed));
        }
    }
}
