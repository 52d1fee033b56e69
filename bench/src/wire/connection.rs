//! One HTTP/2 client connection: its calls, flow control and framing (RFC 9113).

use std::collections::{HashMap, VecDeque};

use etchd_protocol::wire::client::{GrpcError, decode_status_text};
use etchd_protocol::wire::grpc::message::{PREFIX_BYTES, prefix};
use etchd_protocol::wire::h2::frame::{
    self, FrameHead, HEAD_BYTES, INITIAL_WINDOW, PREFACE, WINDOW_MAX, flag, kind, setting,
};
use etchd_protocol::wire::hpack::{FieldSink, HpackDecoder};
use etchd_stdx::limits::http2::{FRAME_BYTES_MAX, HEADER_BLOCK_BYTES_MAX};
use foldhash::fast::RandomState;

use super::HeaderEncoder;

/// The reason why the connection can't be used any more.
pub type ConnectionError = &'static str;

/// The gRPC status code for calls that lost their connection.
pub const UNAVAILABLE: u32 = 14;
/// The number of received bytes after which a WINDOW_UPDATE is sent.
const RETURNED_BYTES: u32 = 1 << 29;
/// The last usable stream ID.
const STREAM_LAST: u32 = 0x7fff_fffd;

/// What a call needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallFollowUp {
    /// Nothing but more messages.
    Wait,
    /// Send this message. The call must not be half-closed (`is_whole`).
    Send(Vec<u8>),
    /// Cancel the stream, and end the call successfully.
    Cancel,
}

/// Handles responses. `T` is the tag that the caller passed with the call.
pub trait ResponseHandler<T> {
    /// Handles one response message.
    fn message(&mut self, call: &mut T, message: &[u8]);

    /// Decides what a call does after the messages just received.
    fn next_stream_action(&mut self, _call: &mut T) -> CallFollowUp {
        CallFollowUp::Wait
    }

    /// Receives the end of a call, with the status if it is not OK.
    fn end(&mut self, call: T, result: Result<(), GrpcError>);
}

/// The state of a connection, and its in-flight calls.
pub struct GrpcConnection<T> {
    headers: HeaderEncoder,
    decoder: HpackDecoder,
    output: Vec<u8>,
    /// The beginning of a frame whose rest has not arrived.
    partial: Vec<u8>,
    /// A header block that continues in the next frame: its stream, whether the stream ends, and its bytes.
    block: Option<(u32, bool, Vec<u8>)>,
    streams: HashMap<u32, GrpcStream<T>, RandomState>,
    next_stream: u32,
    streams_max: usize,
    /// The connection's send window.
    window: i64,
    /// The initial send window of a new stream.
    stream_window: i64,
    /// Streams whose request waits for a window.
    blocked: Vec<u32>,
    /// Calls whose requests were fully written to `output` since it was last taken.
    begun: Vec<T>,
    /// Calls that wait for a stream.
    waiting: VecDeque<QueuedCall<T>>,
    received: u32,
    /// True after a GOAWAY.
    is_leaving: bool,
}

struct GrpcStream<T> {
    call: T,
    window: i64,
    /// The unsent rest of the request. If `is_whole` is set, it ends the stream.
    unsent: Vec<u8>,
    is_whole: bool,
    /// The beginning of a message whose rest has not arrived.
    partial: Vec<u8>,
    received: u32,
}

struct QueuedCall<T> {
    path: &'static str,
    message: Vec<u8>,
    is_whole: bool,
    call: T,
}

/// The header fields that give a call's final status.
#[derive(Default)]
struct Trailers {
    is_http_ok: bool,
    code: Option<u32>,
    text: Vec<u8>,
}

const HTTP_OK: u32 = 1;
const TEXT: u32 = 2;
/// Tags from this value up encode gRPC status codes.
const CODE: u32 = 16;

impl FieldSink for Trailers {
    /// Tags the header fields that give a call's status: `HTTP_OK`, `TEXT`, or `CODE` plus the gRPC status code. Other
    /// fields get 0.
    fn classify(&self, name: &[u8], value: &[u8]) -> u32 {
        match name {
            b":status" if value == b"200" => HTTP_OK,
            b"grpc-message" => TEXT,
            b"grpc-status" => {
                let code = std::str::from_utf8(value).ok().and_then(|digits| digits.parse::<u16>().ok());
                // A malformed status counts as `UNKNOWN` (2).
                CODE + u32::from(code.unwrap_or(2))
            }
            _ => 0,
        }
    }

    /// Does nothing at the start of a header block, because each block gets a new `Trailers`.
    fn begin(&mut self) {}

    /// Stores the status information of a field that `classify` has tagged.
    fn field(&mut self, tag: u32, _: &[u8], value: &[u8]) {
        match tag {
            HTTP_OK => self.is_http_ok = true,
            TEXT => self.text = value.to_vec(),
            CODE.. => self.code = Some(tag - CODE),
            _ => {}
        }
    }
}

impl<T: Copy> GrpcConnection<T> {
    /// A new connection.
    pub fn new(headers: HeaderEncoder) -> GrpcConnection<T> {
        let mut connection = GrpcConnection {
            headers,
            decoder: HpackDecoder::default(),
            output: Vec::new(),
            partial: Vec::new(),
            block: None,
            streams: HashMap::default(),
            next_stream: 1,
            streams_max: usize::MAX,
            window: i64::from(INITIAL_WINDOW),
            stream_window: i64::from(INITIAL_WINDOW),
            blocked: Vec::new(),
            begun: Vec::new(),
            waiting: VecDeque::new(),
            received: 0,
            is_leaving: false,
        };
        connection.write_preface();
        connection
    }

    /// Replaces the pending output with the preface, and with settings that open the receive windows fully.
    fn write_preface(&mut self) {
        let window = u32::try_from(WINDOW_MAX).expect("31 bits");
        self.output.clear();
        self.begun.clear();
        self.output.extend_from_slice(PREFACE);
        let settings = [(setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, window)];
        frame::write_settings(&mut self.output, &settings);
        frame::write_window_update(&mut self.output, 0, window - INITIAL_WINDOW);
    }

    /// Limits each stream's window to HTTP/2's initial 64 KiB, to simulate a client that never reads.
    pub fn limit_stream_windows(&mut self) {
        frame::write_settings(&mut self.output, &[(setting::INITIAL_WINDOW_SIZE, INITIAL_WINDOW)]);
    }

    /// Starts a call with its first message, immediately or as soon as the server allows another stream. `is_whole`
    /// means that no further message follows. `call` is the tag that the `ResponseHandler` gets with the responses.
    pub fn call(&mut self, path: &'static str, message: &[u8], is_whole: bool, call: T) {
        if self.is_leaving || self.streams.len() >= self.streams_max || self.next_stream > STREAM_LAST {
            let message = message.to_vec();
            self.waiting.push_back(QueuedCall { path, message, is_whole, call });
            return;
        }
        let id = self.next_stream;
        self.next_stream += 2;
        frame::write_headers(&mut self.output, id, self.headers.block(path), false);
        let length = PREFIX_BYTES + message.len();
        let mut stream = GrpcStream {
            call,
            window: self.stream_window,
            unsent: Vec::new(),
            is_whole,
            partial: Vec::new(),
            received: 0,
        };
        let head = prefix(false, message.len());
        if length <= FRAME_BYTES_MAX && length as i64 <= self.window.min(stream.window) {
            frame::write_data_head(&mut self.output, id, length, is_whole);
            self.output.extend_from_slice(&head);
            self.output.extend_from_slice(message);
            self.window -= length as i64;
            stream.window -= length as i64;
            self.streams.insert(id, stream);
            self.begun.push(call);
        } else {
            stream.unsent = [&head, message].concat();
            self.streams.insert(id, stream);
            self.blocked.push(id);
            self.send_blocked();
        }
    }

    /// Sends more messages on the most recently started call, which must not be half-closed.
    pub fn send_on_last<'a>(&mut self, messages: impl Iterator<Item = &'a [u8]>) {
        let id = self.next_stream.saturating_sub(2);
        let Some(stream) = self.streams.get_mut(&id) else { return };
        for message in messages {
            stream.unsent.extend_from_slice(&prefix(false, message.len()));
            stream.unsent.extend_from_slice(message);
        }
        if !self.blocked.contains(&id) {
            self.blocked.push(id);
        }
        self.send_blocked();
    }

    /// The number of calls in flight or queued.
    pub fn call_count(&self) -> usize {
        self.streams.len() + self.waiting.len()
    }

    /// True if there are bytes to send.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Returns the pending output, and keeps `empty` as the next buffer. Appends to `begun` the tag of each call whose
    /// request is complete in that output.
    pub fn take_output(&mut self, empty: Vec<u8>, begun: &mut Vec<T>) -> Vec<u8> {
        debug_assert!(empty.is_empty());
        begun.append(&mut self.begun);
        std::mem::replace(&mut self.output, empty)
    }

    /// Resets the state for a new connection. Calls that the server may have received fail as unavailable, and
    /// queued ones are sent on the new connection.
    pub fn restart(&mut self, why: &str, receiver: &mut impl ResponseHandler<T>) {
        for (_, stream) in self.streams.drain() {
            receiver.end(stream.call, Err(GrpcError { code: UNAVAILABLE, text: why.to_owned() }));
        }
        self.headers.restart();
        self.decoder = HpackDecoder::default();
        self.partial.clear();
        self.block = None;
        self.next_stream = 1;
        self.streams_max = usize::MAX;
        self.received = 0;
        self.window = i64::from(INITIAL_WINDOW);
        self.stream_window = i64::from(INITIAL_WINDOW);
        self.blocked.clear();
        self.is_leaving = false;
        self.write_preface();
        self.start_queued_calls();
    }

    fn start_queued_calls(&mut self) {
        while !self.is_leaving && self.streams.len() < self.streams_max && self.next_stream <= STREAM_LAST {
            let Some(next) = self.waiting.pop_front() else { break };
            self.call(next.path, &next.message, next.is_whole, next.call);
        }
    }

    /// Sends blocked request data, as far as the flow-control windows allow.
    fn send_blocked(&mut self) {
        let mut blocked = std::mem::take(&mut self.blocked);
        blocked.retain(|id| {
            let Some(stream) = self.streams.get_mut(id) else { return false };
            let mut sent = 0;
            loop {
                let rest = &stream.unsent[sent..];
                let space = self.window.min(stream.window).clamp(0, FRAME_BYTES_MAX as i64) as usize;
                let part = &rest[..rest.len().min(space)];
                if part.is_empty() {
                    break;
                }
                let is_last = part.len() == rest.len();
                frame::write_data_head(&mut self.output, *id, part.len(), is_last && stream.is_whole);
                self.output.extend_from_slice(part);
                self.window -= part.len() as i64;
                stream.window -= part.len() as i64;
                sent += part.len();
            }
            stream.unsent.drain(..sent);
            if stream.unsent.is_empty() {
                self.begun.push(stream.call);
            }
            !stream.unsent.is_empty()
        });
        self.blocked = blocked;
    }

    /// Handles received bytes.
    ///
    /// # Errors
    /// The server violated the protocol, or is closing the connection. Call [`GrpcConnection::restart`] before reuse.
    pub fn receive(
        &mut self,
        mut bytes: &[u8],
        receiver: &mut impl ResponseHandler<T>,
    ) -> Result<(), ConnectionError> {
        while !self.partial.is_empty() {
            let missing = frame_bytes(&self.partial)? - self.partial.len();
            if missing == 0 {
                let mut partial = std::mem::take(&mut self.partial);
                let (head, payload) = partial.split_first_chunk::<HEAD_BYTES>().expect("it is whole");
                self.handle_frame(FrameHead::parse(head), payload, receiver)?;
                partial.clear();
                self.partial = partial;
                break;
            }
            let (part, rest) = bytes.split_at(missing.min(bytes.len()));
            self.partial.extend_from_slice(part);
            bytes = rest;
            if part.len() < missing {
                return Ok(());
            }
        }
        while !bytes.is_empty() {
            let length = frame_bytes(bytes)?;
            if bytes.len() < length || bytes.len() < HEAD_BYTES {
                self.partial.extend_from_slice(bytes);
                break;
            }
            let (whole, rest) = bytes.split_at(length);
            let (head, payload) = whole.split_first_chunk::<HEAD_BYTES>().expect("a frame has a head");
            self.handle_frame(FrameHead::parse(head), payload, receiver)?;
            bytes = rest;
        }
        if (self.is_leaving || self.next_stream > STREAM_LAST) && self.streams.is_empty() {
            return Err("the connection accepts no more requests");
        }
        Ok(())
    }

    /// Handles one complete HTTP/2 frame from the server, and passes any messages and call results to `receiver`.
    fn handle_frame(
        &mut self,
        head: FrameHead,
        payload: &[u8],
        receiver: &mut impl ResponseHandler<T>,
    ) -> Result<(), ConnectionError> {
        const MALFORMED: ConnectionError = "the server sent a malformed frame";
        if self.block.is_some() != (head.kind == kind::CONTINUATION) {
            return Err(MALFORMED);
        }
        let number =
            |bytes: &[u8]| bytes.first_chunk().map(|bytes| u32::from_be_bytes(*bytes)).ok_or(MALFORMED);
        match head.kind {
            kind::DATA => return self.handle_data(head, payload, receiver),
            kind::HEADERS | kind::CONTINUATION => return self.handle_headers(head, payload, receiver),
            kind::SETTINGS if !head.has(flag::ACK) => {
                for one in payload.as_chunks::<6>().0 {
                    self.handle_setting(u16::from_be_bytes([one[0], one[1]]), number(&one[2..])?);
                }
                frame::write_settings_ack(&mut self.output);
                self.start_queued_calls();
                self.send_blocked();
            }
            kind::PING if !head.has(flag::ACK) => {
                frame::write_ping_ack(&mut self.output, payload.try_into().map_err(|_| MALFORMED)?);
            }
            kind::WINDOW_UPDATE => {
                let increment = i64::from(number(payload)? & 0x7fff_ffff);
                if head.stream == 0 {
                    self.window += increment;
                } else if let Some(stream) = self.streams.get_mut(&head.stream) {
                    stream.window += increment;
                }
                self.send_blocked();
            }
            kind::RST_STREAM => {
                let code = number(payload)?;
                self.end(
                    head.stream,
                    Err((UNAVAILABLE, format!("the server reset the stream ({code})"))),
                    receiver,
                );
            }
            kind::GOAWAY => {
                self.is_leaving = true;
                let last = number(payload)? & 0x7fff_ffff;
                let rejected: Vec<u32> = self.streams.keys().copied().filter(|id| *id > last).collect();
                for id in rejected {
                    self.end(
                        id,
                        Err((UNAVAILABLE, "the server is closing the connection".to_owned())),
                        receiver,
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Applies one entry of the server's SETTINGS frame. Ignores those that do not affect this client.
    fn handle_setting(&mut self, id: u16, value: u32) {
        match id {
            setting::HEADER_TABLE_SIZE => self.headers.handle_table_size(value),
            setting::MAX_CONCURRENT_STREAMS => self.streams_max = value as usize,
            setting::INITIAL_WINDOW_SIZE => {
                let change = i64::from(value) - self.stream_window;
                self.stream_window += change;
                self.streams.values_mut().for_each(|stream| stream.window += change);
            }
            _ => {}
        }
    }

    /// Passes a DATA frame's complete messages to `receiver`, which then decides whether the call waits, sends more or
    /// is canceled. Replenishes the receive windows. A stream that ends with this frame fails, because it has no gRPC
    /// status.
    fn handle_data(
        &mut self,
        head: FrameHead,
        payload: &[u8],
        receiver: &mut impl ResponseHandler<T>,
    ) -> Result<(), ConnectionError> {
        self.received += head.length;
        if self.received > RETURNED_BYTES {
            frame::write_window_update(&mut self.output, 0, std::mem::take(&mut self.received));
        }
        let Some(stream) = self.streams.get_mut(&head.stream) else { return Ok(()) };
        stream.received += head.length;
        if stream.received > RETURNED_BYTES {
            frame::write_window_update(&mut self.output, head.stream, std::mem::take(&mut stream.received));
        }
        // This bit means priority in HEADERS, but nothing in DATA.
        let plain = FrameHead { flags: head.flags & !flag::PRIORITY, ..head };
        let data = frame::without_padding(plain, payload).map_err(|_| "the server sent malformed data")?;
        let mut partial = std::mem::take(&mut stream.partial);
        if partial.is_empty() {
            let rest = deliver_messages(data, &mut stream.call, receiver)?;
            partial.extend_from_slice(rest);
        } else {
            partial.extend_from_slice(data);
            // Long messages span many frames, so parse them only once they are complete.
            if message_bytes(&partial).is_some_and(|length| partial.len() >= length) {
                let left = deliver_messages(&partial, &mut stream.call, receiver)?.len();
                partial.drain(..partial.len() - left);
            }
        }
        stream.partial = partial;
        match receiver.next_stream_action(&mut stream.call) {
            CallFollowUp::Wait => {}
            CallFollowUp::Cancel => {
                self.end(head.stream, Ok(()), receiver);
                return Ok(());
            }
            CallFollowUp::Send(message) => {
                stream.unsent.extend_from_slice(&prefix(false, message.len()));
                stream.unsent.extend_from_slice(&message);
                if !self.blocked.contains(&head.stream) {
                    self.blocked.push(head.stream);
                }
                self.send_blocked();
            }
        }
        if head.has(flag::END_STREAM) {
            self.end(
                head.stream,
                Err((2, "the server's response ended without a status".to_owned())),
                receiver,
            );
        }
        Ok(())
    }

    /// Collects and decodes a header block. If the block ends the stream, the call ends with its gRPC status.
    fn handle_headers(
        &mut self,
        head: FrameHead,
        payload: &[u8],
        receiver: &mut impl ResponseHandler<T>,
    ) -> Result<(), ConnectionError> {
        const MALFORMED: ConnectionError = "the server sent malformed headers";
        let mut trailers = Trailers::default();
        let (stream, ends) = match self.block.take() {
            None => {
                let payload = frame::without_padding(head, payload).map_err(|_| MALFORMED)?;
                if !head.has(flag::END_HEADERS) {
                    self.block = Some((head.stream, head.has(flag::END_STREAM), payload.to_vec()));
                    return Ok(());
                }
                self.decoder.decode(payload, &mut trailers).map_err(|_| MALFORMED)?;
                (head.stream, head.has(flag::END_STREAM))
            }
            Some((stream, ends, mut block)) => {
                block.extend_from_slice(payload);
                if stream != head.stream || block.len() > HEADER_BLOCK_BYTES_MAX {
                    return Err(MALFORMED);
                }
                if !head.has(flag::END_HEADERS) {
                    self.block = Some((stream, ends, block));
                    return Ok(());
                }
                self.decoder.decode(&block, &mut trailers).map_err(|_| MALFORMED)?;
                (stream, ends)
            }
        };
        if ends {
            let result = match trailers.code {
                Some(0) => Ok(()),
                Some(code) => Err((code, decode_status_text(&trailers.text))),
                None if trailers.is_http_ok => {
                    Err((2, "the server's response ended without a status".to_owned()))
                }
                None => Err((2, "the server does not speak gRPC".to_owned())),
            };
            self.end(stream, result, receiver);
        }
        Ok(())
    }

    /// Ends the call on stream `id`, if it still exists, and starts queued calls. An error is a gRPC status code and
    /// its text. Resets the stream if its request side is still open.
    fn end(&mut self, id: u32, result: Result<(), (u32, String)>, receiver: &mut impl ResponseHandler<T>) {
        if let Some(stream) = self.streams.remove(&id) {
            if !stream.is_whole || !stream.unsent.is_empty() {
                // The call ended before the request was complete.
                frame::write_reset(
                    &mut self.output,
                    id,
                    etchd_protocol::wire::h2::error::H2ErrorCode::Cancel,
                );
            }
            receiver.end(stream.call, result.map_err(|(code, text)| GrpcError { code, text }));
            self.start_queued_calls();
        }
    }
}

/// The length of the frame at the start of `bytes`, or of a frame header if that is incomplete.
fn frame_bytes(bytes: &[u8]) -> Result<usize, ConnectionError> {
    let Some(head) = bytes.first_chunk::<HEAD_BYTES>() else { return Ok(HEAD_BYTES) };
    let length = FrameHead::parse(head).length as usize;
    if length > FRAME_BYTES_MAX {
        return Err("the server does not speak HTTP/2");
    }
    Ok(HEAD_BYTES + length)
}

/// The length of the message at the start of `bytes`, including its prefix; `None` if the prefix is incomplete.
fn message_bytes(bytes: &[u8]) -> Option<usize> {
    let [_, length @ ..] = bytes.first_chunk::<PREFIX_BYTES>()?;
    Some(PREFIX_BYTES + u32::from_be_bytes(*length) as usize)
}

/// Passes all complete messages to `receiver`, and returns the remaining bytes.
fn deliver_messages<'a, T>(
    mut bytes: &'a [u8],
    call: &mut T,
    receiver: &mut impl ResponseHandler<T>,
) -> Result<&'a [u8], ConnectionError> {
    while let Some(length) = message_bytes(bytes) {
        let Some((message, rest)) = bytes.split_at_checked(length) else { break };
        if message[0] != 0 {
            return Err("the server sent an unexpected compressed response");
        }
        receiver.message(call, &message[PREFIX_BYTES..]);
        bytes = rest;
    }
    Ok(bytes)
}
