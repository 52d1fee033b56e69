//! A gRPC client over HTTP/2. It makes one call at a time on a connection. Each call has one request, and one
//! response or a stream of them.
//!
//! Owns: the HPACK table for responses, the response being received, and the send windows.
//! Always true: response size is bounded. Any input from the server leads to a response or an error, and after an
//! error the connection is unusable.
//! Not here: sockets and time, and the meaning of a message.

use std::collections::VecDeque;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use crate::wire::grpc::message::{self, MessageAssembler};
use crate::wire::h2::frame::{self, FrameHead, HEAD_BYTES, INITIAL_WINDOW, PREFACE, flag, kind, setting};
use crate::wire::hpack::{FieldSink, HpackDecoder, encoder};
use etchd_stdx::limits::discovery::RESPONSE_BYTES_MAX;
use etchd_stdx::limits::http2::{FRAME_BYTES_MAX, HEADER_BLOCK_BYTES_MAX};

/// The receive window in bytes, for the connection and for each stream.
const WINDOW_BYTES: u32 = 4 << 20;

/// The result of a call: a message or an error status.
pub type CallResult = Result<Box<[u8]>, GrpcError>;

/// A status other than OK.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrpcError {
    /// The status code. A server may send one that gRPC does not define.
    pub code: u32,
    /// The status message.
    pub text: String,
}

/// Why the connection is no longer usable.
pub type ConnectionError = &'static str;

/// The error for a response that exceeds the client's size limit.
pub const TOO_LONG: ConnectionError = "the server's response is too large";

/// One connection to a server.
pub struct GrpcClient {
    authority: String,
    is_secure: bool,
    decoder: HpackDecoder,
    output: Vec<u8>,
    input: Vec<u8>,
    /// The stream of the last call; 0 before the first call.
    stream: u32,
    /// True until the last call completes. Later frames on its stream are ignored, because a server may reset the
    /// stream after its response (RFC 9113, section 8.1).
    is_waiting: bool,
    /// True if the last call has a response stream.
    is_streaming: bool,
    /// False if the last call leaves its request stream open.
    ends_requests: bool,
    /// The send windows in bytes: of the connection, and of the last call's stream.
    windows: [i64; 2],
    /// The send window of a new stream.
    initial_window: i64,
    /// The part of the request that is blocked by flow control.
    unsent: VecDeque<u8>,
    /// Bytes received but not yet credited with a WINDOW_UPDATE: on the connection, and on the stream.
    unreturned: [u32; 2],
    response_bytes_max: usize,
    /// Complete responses not yet returned to the caller.
    responses: VecDeque<CallResult>,
    /// True from a ping until the server sends anything.
    is_silent: bool,
    /// True if the server has sent GOAWAY and accepts no further calls.
    is_leaving: bool,
    reading: PartialResponse,
    /// The `grpc-status-details-bin` field of the last response.
    details: Vec<u8>,
}

/// The response being received.
#[derive(Default)]
struct PartialResponse {
    body: MessageAssembler,
    message: Option<Box<[u8]>>,
    /// An incomplete header block that continues in the next frame, and whether the stream ends after it.
    block: Option<(Vec<u8>, bool)>,
    fields: ResponseFields,
}

/// The header and trailer fields that the client uses.
#[derive(Default)]
struct ResponseFields {
    http_status: Vec<u8>,
    status: Option<Vec<u8>>,
    text: Vec<u8>,
    details: Vec<u8>,
}

impl FieldSink for ResponseFields {
    /// Returns the same class for all fields, because `field` matches them by name.
    fn classify(&self, _: &[u8], _: &[u8]) -> u32 {
        0
    }

    /// Does nothing, because the fields of headers and trailers are collected together.
    fn begin(&mut self) {}

    /// Stores the value if it is the HTTP status or a part of the gRPC status.
    fn field(&mut self, _: u32, name: &[u8], value: &[u8]) {
        match name {
            b":status" => self.http_status = value.to_vec(),
            b"grpc-status" => self.status = Some(value.to_vec()),
            b"grpc-message" => self.text = value.to_vec(),
            b"grpc-status-details-bin" => self.details = value.to_vec(),
            _ => {}
        }
    }
}

impl GrpcClient {
    /// Creates a client with the HTTP/2 preface queued. `authority` is the server's name, such as `example.com:2379`,
    /// and `is_secure` selects the `https` scheme.
    pub fn new(authority: String, is_secure: bool) -> GrpcClient {
        let mut output = PREFACE.to_vec();
        frame::write_settings(
            &mut output,
            &[(setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, WINDOW_BYTES)],
        );
        frame::write_window_update(&mut output, 0, WINDOW_BYTES);
        GrpcClient {
            authority,
            is_secure,
            decoder: HpackDecoder::default(),
            output,
            input: Vec::new(),
            stream: 0,
            is_waiting: false,
            is_streaming: false,
            ends_requests: true,
            windows: [i64::from(INITIAL_WINDOW); 2],
            initial_window: i64::from(INITIAL_WINDOW),
            unsent: VecDeque::new(),
            unreturned: [0; 2],
            response_bytes_max: RESPONSE_BYTES_MAX,
            responses: VecDeque::new(),
            is_silent: false,
            is_leaving: false,
            reading: PartialResponse::default(),
            details: Vec::new(),
        }
    }

    /// Sets the response size limit. The default is [`RESPONSE_BYTES_MAX`].
    pub fn set_response_bytes_max(&mut self, bytes_max: usize) {
        self.response_bytes_max = bytes_max;
    }

    /// Starts a unary call, whose result comes from `receive`. The previous call must have completed.
    ///
    /// # Errors
    /// The connection accepts no further calls, but a new connection will.
    pub fn call(
        &mut self,
        path: &str,
        metadata: &[(&str, &str)],
        message: &[u8],
    ) -> Result<(), ConnectionError> {
        self.start_call(path, metadata, message, false)
    }

    /// Starts a call with a response stream, which must be the last call on the connection. An error status ends
    /// the stream. With `ends_requests`, the client half-closes after the request.
    ///
    /// # Errors
    /// The connection accepts no further calls, but a new connection will.
    pub fn open_stream(
        &mut self,
        path: &str,
        metadata: &[(&str, &str)],
        message: &[u8],
        ends_requests: bool,
    ) -> Result<(), ConnectionError> {
        self.ends_requests = ends_requests;
        self.start_call(path, metadata, message, true)
    }

    /// Opens the next stream, and sends the headers and as much of the request as the windows allow.
    fn start_call(
        &mut self,
        path: &str,
        metadata: &[(&str, &str)],
        message: &[u8],
        is_streaming: bool,
    ) -> Result<(), ConnectionError> {
        if self.is_leaving {
            return Err("the server accepts no more requests on this connection");
        }
        // Client streams have odd ids.
        self.stream += if self.stream == 0 { 1 } else { 2 };
        let mut block = Vec::new();
        let scheme = if self.is_secure { "https" } else { "http" };
        let fields = [
            (":method", "POST"),
            (":scheme", scheme),
            (":path", path),
            (":authority", &self.authority),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        for (name, value) in fields.iter().chain(metadata) {
            encoder::field(&mut block, name.as_bytes(), value.as_bytes());
        }
        if block.len() > FRAME_BYTES_MAX {
            return Err("the request metadata is too large");
        }
        frame::write_headers(&mut self.output, self.stream, &block, false);
        self.unsent = [&message::prefix(false, message.len())[..], message].concat().into();
        (self.windows[1], self.unreturned[1]) = (self.initial_window, 0);
        self.reading = PartialResponse::default();
        self.is_waiting = true;
        self.is_streaming = is_streaming;
        self.send_request_data();
        Ok(())
    }

    /// Sends as much of the request as the windows allow, unless the server has already responded.
    fn send_request_data(&mut self) {
        while self.is_waiting {
            let space = usize::try_from(self.windows[0].min(self.windows[1])).unwrap_or(0);
            let length = self.unsent.len().min(space).min(FRAME_BYTES_MAX);
            if length == 0 {
                return;
            }
            let ends = length == self.unsent.len() && self.ends_requests;
            frame::write_data_head(&mut self.output, self.stream, length, ends);
            self.output.extend(self.unsent.drain(..length));
            self.windows = self.windows.map(|window| window - length as i64);
        }
    }

    /// Sends a PING to check that the server is alive.
    pub fn ping(&mut self) {
        frame::write_ping(&mut self.output, [0; 8]);
        self.is_silent = true;
    }

    /// True if the server has sent nothing since the last ping.
    pub fn is_silent(&self) -> bool {
        self.is_silent
    }

    /// The encoded `google.rpc.Status` from the last response's `grpc-status-details-bin`. Empty if that field was
    /// missing or not valid base64.
    pub fn details(&self) -> Vec<u8> {
        // Servers may pad the value or not.
        let digits = self.details.split(|byte| *byte == b'=').next().unwrap_or_default();
        STANDARD_NO_PAD.decode(digits).unwrap_or_default()
    }

    /// Takes the bytes that have to be sent.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Handles received bytes and returns the next complete response. The bytes may complete several responses of
    /// a stream, so call this with an empty slice until it returns `None` before reading more.
    ///
    /// # Errors
    /// The server violates the protocol or aborts the call.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<Option<CallResult>, ConnectionError> {
        self.is_silent &= bytes.is_empty();
        self.input.extend_from_slice(bytes);
        if let Some(response) = self.responses.pop_front() {
            return Ok(Some(response));
        }
        let input = std::mem::take(&mut self.input);
        let mut rest = &input[..];
        while let Some((head, tail)) = rest.split_first_chunk::<HEAD_BYTES>() {
            let head = FrameHead::parse(head);
            if head.length as usize > FRAME_BYTES_MAX {
                return Err("the server sent a frame that is too large");
            }
            let Some((payload, after)) = tail.split_at_checked(head.length as usize) else { break };
            let last = self.handle_frame(head, payload)?;
            self.responses.extend(last);
            rest = after;
            // A later frame may end the connection, and the caller must get the responses before that error.
            if self.is_streaming && !self.responses.is_empty() {
                break;
            }
        }
        self.input = rest.to_vec();
        self.send_request_data();
        Ok(self.responses.pop_front())
    }

    /// Handles one frame. Returns the call's result if the frame ends it. Streamed messages go to `responses`.
    fn handle_frame(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<CallResult>, ConnectionError> {
        const MALFORMED: ConnectionError = "the server sent a malformed frame";
        if self.reading.block.is_some() != (head.kind == kind::CONTINUATION) {
            return Err(MALFORMED);
        }
        let is_ours = self.is_for_pending_call(head);
        let number = |bytes: &[u8]| bytes.first_chunk().map(|bytes| u32::from_be_bytes(*bytes));
        match head.kind {
            kind::SETTINGS if !head.has(flag::ACK) => {
                for one in payload.as_chunks::<6>().0 {
                    if one[..2] == setting::INITIAL_WINDOW_SIZE.to_be_bytes() {
                        let initial = number(&one[2..]).map_or(0, i64::from);
                        self.windows[1] = self.windows[1].saturating_add(initial - self.initial_window);
                        self.initial_window = initial;
                    }
                }
                frame::write_settings_ack(&mut self.output);
            }
            kind::PING if !head.has(flag::ACK) => {
                frame::write_ping_ack(&mut self.output, payload.try_into().map_err(|_| MALFORMED)?);
            }
            kind::WINDOW_UPDATE if head.stream == 0 || is_ours => {
                let window = &mut self.windows[usize::from(head.stream != 0)];
                *window = window.saturating_add(i64::from(number(payload).ok_or(MALFORMED)?));
            }
            // The server may still respond to calls that it has already received.
            kind::GOAWAY if number(payload).is_some_and(|last| last & 0x7fff_ffff >= self.stream) => {
                self.is_leaving = true;
            }
            kind::GOAWAY => return Err("the server is closing the connection"),
            kind::RST_STREAM if is_ours => return Err("the server reset the stream"),
            kind::DATA => {
                self.credit_window(0, head.length);
                // This bit means priority in HEADERS, but nothing in DATA.
                let head = FrameHead { flags: head.flags & !flag::PRIORITY, ..head };
                let mut body = frame::without_padding(head, payload).map_err(|_| MALFORMED)?;
                if is_ours {
                    self.credit_window(head.stream, head.length);
                    while !body.is_empty() {
                        let whole = self.reading.body.feed(&mut body, self.response_bytes_max);
                        match whole.map_err(|_| TOO_LONG)? {
                            None => break,
                            Some(message) if message.flag != 0 => {
                                return Err("the server's response is compressed");
                            }
                            Some(message) if self.is_streaming => self.responses.push_back(Ok(message.bytes)),
                            Some(message) => self.reading.message = Some(message.bytes),
                        }
                    }
                    if head.has(flag::END_STREAM) {
                        return Err("the server's response ended without a status");
                    }
                }
            }
            kind::HEADERS | kind::CONTINUATION => return self.handle_header_fragment(head, payload),
            _ => {}
        }
        Ok(None)
    }

    /// Returns `bytes` to the receive window of `stream`, or of the connection if `stream` is 0. A WINDOW_UPDATE is
    /// sent once a quarter of the window has accumulated.
    fn credit_window(&mut self, stream: u32, bytes: u32) {
        let unreturned = &mut self.unreturned[usize::from(stream != 0)];
        *unreturned += bytes;
        if *unreturned >= WINDOW_BYTES / 4 {
            frame::write_window_update(&mut self.output, stream, std::mem::take(unreturned));
        }
    }

    fn is_for_pending_call(&self, head: FrameHead) -> bool {
        self.is_waiting && head.stream == self.stream
    }

    /// Handles a HEADERS or CONTINUATION frame. Returns the call's result if it completes the trailers.
    fn handle_header_fragment(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<CallResult>, ConnectionError> {
        const MALFORMED: ConnectionError = "the server sent malformed headers";
        const TOO_LONG: ConnectionError = "the server sent headers that are too large";
        let (block, ends) = match self.reading.block.take() {
            Some((block, ends)) => ([&block, payload].concat(), ends),
            None => {
                let payload = frame::without_padding(head, payload).map_err(|_| MALFORMED)?;
                (payload.to_vec(), head.has(flag::END_STREAM))
            }
        };
        if block.len() > HEADER_BLOCK_BYTES_MAX {
            return Err(TOO_LONG);
        }
        if !head.has(flag::END_HEADERS) {
            self.reading.block = Some((block, ends));
            return Ok(None);
        }
        // Blocks on other streams are decoded, too, because the HPACK table has to stay up to date.
        let mut others = ResponseFields::default();
        let is_ours = self.is_for_pending_call(head);
        let fields = if is_ours { &mut self.reading.fields } else { &mut others };
        if !self.decoder.decode(&block, fields).map_err(|_| MALFORMED)? {
            return Err(TOO_LONG);
        }
        if !is_ours || !ends {
            return Ok(None);
        }
        self.is_waiting = false;
        let PartialResponse { message, fields, .. } = std::mem::take(&mut self.reading);
        self.details = fields.details;
        let Some(status) = fields.status else {
            return Err(if fields.http_status == b"200" {
                "the server's response ended without a status"
            } else {
                "the server does not speak gRPC"
            });
        };
        let code = std::str::from_utf8(&status).ok().and_then(|digits| digits.parse().ok());
        Ok(Some(match (code, message) {
            (Some(0), Some(message)) => Ok(message),
            (Some(0), None) if self.is_streaming => return Err("the server closed the stream"),
            (Some(0), None) => return Err("the server's response has no message"),
            (code, _) => {
                Err(GrpcError { code: code.ok_or(MALFORMED)?, text: decode_status_text(&fields.text) })
            }
        }))
    }
}

/// Encodes the value of a `-bin` metadata field for the wire.
pub fn binary_value(bytes: &[u8]) -> String {
    STANDARD_NO_PAD.encode(bytes)
}

/// Decodes gRPC's percent-encoding.
pub fn decode_status_text(encoded: &[u8]) -> String {
    String::from_utf8_lossy(&etchd_stdx::percent::decode_lenient(encoded)).into_owned()
}

#[cfg(test)]
mod tests;
