//! The client's side of gRPC over HTTP/2. It makes one call after the other on a connection, each with one
//! request, and with one answer or a stream of them.
//!
//! Owns: the HPACK table of the responses, the answer that is being received, and the windows in which the
//! server accepts data.
//! Always true: the size of an answer is bounded. Whatever a server sends leads to an answer or to an error,
//! and after an error the connection cannot be used any more.
//! Not here: sockets and time, and the meaning of a message.

use std::collections::VecDeque;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use crate::wire::grpc::message::{self, Assembler};
use crate::wire::h2::frame::{self, FrameHead, HEAD_BYTES, INITIAL_WINDOW, PREFACE, flag, kind, setting};
use crate::wire::hpack::{Decoder, FieldSink, encoder};
use etchd_stdx::limits::discovery::RESPONSE_BYTES_MAX;
use etchd_stdx::limits::http2::{FRAME_BYTES_MAX, HEADER_BLOCK_BYTES_MAX};

/// Bytes that the server may send before it has to wait for the client, on the connection and on a stream.
const WINDOW_BYTES: u32 = 4 << 20;

/// The result of a call: a message, or the status which says why there is none.
pub type CallResult = Result<Box<[u8]>, Rejection>;

/// A status other than OK.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The code. It can be a number that gRPC does not define, if the server has sent one.
    pub code: u32,
    /// The text that belongs to the code.
    pub text: String,
}

/// The reason why the connection cannot be used any more.
pub type ConnectionError = &'static str;

/// The error for an answer that is longer than the client accepts.
pub const TOO_LONG: ConnectionError = "the server's response is too large";

/// One connection to a server.
pub struct Client {
    authority: String,
    is_secure: bool,
    decoder: Decoder,
    output: Vec<u8>,
    input: Vec<u8>,
    /// The stream of the last call; 0 before the first call.
    stream: u32,
    /// True until the last call is answered. Only then do frames on its stream count, because a server may
    /// reset the stream after its answer (RFC 9113, section 8.1).
    is_waiting: bool,
    /// True if the last call has a stream of answers.
    is_streaming: bool,
    /// False if the server has to expect further requests of the last call.
    ends_requests: bool,
    /// Bytes that the server accepts: on the connection, and on the stream of the last call.
    windows: [i64; 2],
    /// Bytes that the server accepts on a new stream.
    initial_window: i64,
    /// The part of the request that waits for room in the windows.
    unsent: VecDeque<u8>,
    /// Bytes that were received, and for which the server has got no new room yet: on the connection, and on
    /// the stream.
    unreturned: [u32; 2],
    response_bytes_max: usize,
    /// The answers that are complete, and that the caller has not got yet.
    responses: VecDeque<CallResult>,
    /// True from a ping until the server sends anything.
    is_silent: bool,
    /// True if the server will not answer further calls.
    is_leaving: bool,
    reading: Reading,
    /// The field `grpc-status-details-bin` of the last answer.
    details: Vec<u8>,
}

/// The answer that is being received.
#[derive(Default)]
struct Reading {
    body: Assembler,
    message: Option<Box<[u8]>>,
    /// An incomplete header block that continues in the next frame, and whether the stream ends after it.
    block: Option<(Vec<u8>, bool)>,
    fields: Fields,
}

/// The fields of heads and trailers that are needed.
#[derive(Default)]
struct Fields {
    http_status: Vec<u8>,
    status: Option<Vec<u8>>,
    text: Vec<u8>,
    details: Vec<u8>,
}

impl FieldSink for Fields {
    fn classify(&self, _: &[u8], _: &[u8]) -> u32 {
        0
    }

    fn begin(&mut self) {}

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

impl Client {
    /// A new connection. `authority` is the name of the server, for example `example.com:2379`.
    pub fn new(authority: String, is_secure: bool) -> Client {
        let mut output = PREFACE.to_vec();
        frame::write_settings(
            &mut output,
            &[(setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, WINDOW_BYTES)],
        );
        frame::write_window_update(&mut output, 0, WINDOW_BYTES);
        Client {
            authority,
            is_secure,
            decoder: Decoder::default(),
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
            reading: Reading::default(),
            details: Vec::new(),
        }
    }

    /// Changes the bound on the bytes of an answer, which is [`RESPONSE_BYTES_MAX`] at first.
    pub fn set_response_bytes_max(&mut self, bytes_max: usize) {
        self.response_bytes_max = bytes_max;
    }

    /// Starts a call. The call before it must have got its answer.
    ///
    /// # Errors
    /// The connection accepts no further calls, but a new connection will.
    pub fn call(
        &mut self,
        path: &str,
        metadata: &[(&str, &str)],
        message: &[u8],
    ) -> Result<(), ConnectionError> {
        self.start(path, metadata, message, false)
    }

    /// Starts a call that has a stream of answers, and is the last one on the connection. A refusal is its
    /// last answer. With `ends_requests`, the server is told that no further request follows.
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
        self.start(path, metadata, message, true)
    }

    fn start(
        &mut self,
        path: &str,
        metadata: &[(&str, &str)],
        message: &[u8],
        is_streaming: bool,
    ) -> Result<(), ConnectionError> {
        if self.is_leaving {
            return Err("the server accepts no more requests on this connection");
        }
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
        self.reading = Reading::default();
        self.is_waiting = true;
        self.is_streaming = is_streaming;
        self.send();
        Ok(())
    }

    /// Sends as much of the request as the windows allow, unless the server has answered without the rest.
    fn send(&mut self) {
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

    /// Asks the server for a sign of life.
    pub fn ping(&mut self) {
        frame::write_ping(&mut self.output, [0; 8]);
        self.is_silent = true;
    }

    /// True if the server has sent nothing since the last ping.
    pub fn is_silent(&self) -> bool {
        self.is_silent
    }

    /// The message `google.rpc.Status` that came with the last refusal. It is empty if there was none that
    /// can be read.
    pub fn details(&self) -> Vec<u8> {
        // Servers may pad the value or not.
        let digits = self.details.split(|byte| *byte == b'=').next().unwrap_or_default();
        STANDARD_NO_PAD.decode(digits).unwrap_or_default()
    }

    /// Takes the bytes that have to be sent.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Handles received bytes. Gives the next answer that is complete. The bytes may have completed several
    /// answers of a stream, so call this without bytes until there is none, before more are read.
    ///
    /// # Errors
    /// The server breaks the protocol, or gives up the call.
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
            let last = self.handle(head, payload)?;
            self.responses.extend(last);
            rest = after;
            // A later frame may end the connection, and the caller must get the answers before that error.
            if self.is_streaming && !self.responses.is_empty() {
                break;
            }
        }
        self.input = rest.to_vec();
        self.send();
        Ok(self.responses.pop_front())
    }

    fn handle(&mut self, head: FrameHead, payload: &[u8]) -> Result<Option<CallResult>, ConnectionError> {
        const MALFORMED: ConnectionError = "the server sent a malformed frame";
        if self.reading.block.is_some() != (head.kind == kind::CONTINUATION) {
            return Err(MALFORMED);
        }
        let is_ours = self.is_ours(head);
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
            // Calls that the server has already received may still be answered.
            kind::GOAWAY if number(payload).is_some_and(|last| last & 0x7fff_ffff >= self.stream) => {
                self.is_leaving = true;
            }
            kind::GOAWAY => return Err("the server is closing the connection"),
            kind::RST_STREAM if is_ours => return Err("the server reset the stream"),
            kind::DATA => {
                self.make_space(0, head.length);
                // This bit means priority in HEADERS, but nothing in DATA.
                let head = FrameHead { flags: head.flags & !flag::PRIORITY, ..head };
                let mut body = frame::without_padding(head, payload).map_err(|_| MALFORMED)?;
                if is_ours {
                    self.make_space(head.stream, head.length);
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
            kind::HEADERS | kind::CONTINUATION => return self.handle_block(head, payload),
            _ => {}
        }
        Ok(None)
    }

    /// Lets the server send these bytes again, on the connection (0) or on the stream. Few updates do for
    /// many frames.
    fn make_space(&mut self, stream: u32, bytes: u32) {
        let unreturned = &mut self.unreturned[usize::from(stream != 0)];
        *unreturned += bytes;
        if *unreturned >= WINDOW_BYTES / 4 {
            frame::write_window_update(&mut self.output, stream, std::mem::take(unreturned));
        }
    }

    fn is_ours(&self, head: FrameHead) -> bool {
        self.is_waiting && head.stream == self.stream
    }

    fn handle_block(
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
        let mut others = Fields::default();
        let is_ours = self.is_ours(head);
        let fields = if is_ours { &mut self.reading.fields } else { &mut others };
        if !self.decoder.decode(&block, fields).map_err(|_| MALFORMED)? {
            return Err(TOO_LONG);
        }
        if !is_ours || !ends {
            return Ok(None);
        }
        self.is_waiting = false;
        let Reading { message, fields, .. } = std::mem::take(&mut self.reading);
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
            (code, _) => Err(Rejection { code: code.ok_or(MALFORMED)?, text: plain(&fields.text) }),
        }))
    }
}

/// The value of metadata whose name ends with `-bin`, as it is sent.
pub fn binary_value(bytes: &[u8]) -> String {
    STANDARD_NO_PAD.encode(bytes)
}

/// Decodes gRPC's percent-encoding of a text.
pub fn plain(encoded: &[u8]) -> String {
    String::from_utf8_lossy(&etchd_stdx::percent::decode_lenient(encoded)).into_owned()
}

#[cfg(test)]
mod tests;
