//! HTTP/1 on one connection. It serves the JSON gateway, health checks and metrics.

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;

use super::json::{HttpWriter, JsonExchange};
use super::socket::WebSocket;
use super::{SessionEvent, StreamId};
use crate::wire::h2::account::{MemoryAccount, MemoryPressure};
use crate::wire::h2::error::{ClientLimit, LimitCounts};
use crate::wire::h2::transmit::{ResponsePiece, Transmit};
use crate::wire::http1::{BodyFraming, HeadReader, Http1Error, reason};
use etchd_stdx::limits::http2::{
    CONNECTION_SEND_BYTES_MAX, HANDSHAKE_SECONDS, HTTP1_HEAD_BYTES_MAX, HTTP1_SHORT_HEAD_BYTES_MAX,
    HTTP1_SKIPPED_BYTES_MAX, KEPT_CAPACITY_BYTES, LINGER_SECONDS,
};
use etchd_stdx::limits::shard::RECEIVE_BUFFER_BYTES;
use etchd_stdx::time::Monotonic;

pub use crate::wire::http1::{HttpVersion, Request as HttpRequest};

/// ```text
/// Head --complete--> Body --complete--> Responding --done--> Responded --> Head, or Closed without keep-alive
///   |                  +--too long, or no memory: error response--> Rejected --body ends, or timeout--> Closed
///   +--invalid: error response------------------------------------------------------------------------> Closed
/// ```
#[derive(Debug)]
enum Http1Phase {
    /// Reading the request line and headers. `since` is when their first byte arrived.
    Head {
        since: Option<Monotonic>,
    },
    Body {
        request: Box<HttpRequest>,
        body: BodyFraming,
    },
    Responding(ResponseState),
    /// The response is complete. The next request starts with the next call that supplies the time.
    Responded,
    /// The request was rejected because of its body. Many clients read no response before they have sent
    /// everything, and lose it if the connection is closed in the meantime. The rest of the body is therefore read
    /// and discarded, up to a byte limit and a deadline.
    Rejected {
        body: BodyFraming,
        bytes_left: usize,
        until: Monotonic,
    },
    Closed,
}

/// The properties of the response in progress.
#[derive(Clone, Copy, Debug)]
struct ResponseState {
    keep: bool,
    bodyless: bool,
    chunked: bool,
    version: HttpVersion,
}

/// Lets the application choose the response to a request that the session rejects: status, content type and text.
/// The path is empty if it is not known.
pub type RejectionHook = fn(path: &str, status: u16) -> (u16, &'static str, String);

/// The default `RejectionHook`: the same status, the content type for plain text, and a body such as
/// `400 Bad Request`.
pub fn reject_in_text(_: &str, status: u16) -> (u16, &'static str, String) {
    (status, "text/plain; charset=utf-8", format!("{status} {}", reason(status)))
}

/// One HTTP/1 connection.
#[derive(Debug)]
pub(super) struct Http1Session {
    phase: Http1Phase,
    /// Input that was not parsed yet.
    pub(super) input: Vec<u8>,
    head: HeadReader,
    /// The bytes of memory used by the current request's headers. The application may keep parts of them until it
    /// has responded.
    head_bytes: usize,
    body: Vec<u8>,
    pub(super) body_bytes_max: usize,
    rejection: RejectionHook,
    ready: Option<HttpRequest>,
    pub(super) output: Vec<u8>,
    /// A long body, which is sent after `output` without being copied.
    tail: Option<Bytes>,
    /// When input last arrived.
    received_at: Monotonic,
    stopping: bool,
    /// Set during shutdown: the next response is the last, and an idle connection is closed at this time.
    idle_until: Option<Monotonic>,
    /// True once the headers of a request have been received in full.
    greeted: bool,
    /// The current memory pressure.
    pub(super) pressure: MemoryPressure,
    bounds: LimitCounts,
    /// The current request, if it is an RPC.
    pub(super) json: Option<Box<JsonExchange>>,
    /// The unwritten range of a chunk that is written in several parts.
    pub(super) long_chunk: Option<std::ops::Range<usize>>,
    /// Present once the connection is a WebSocket.
    pub(super) socket: Option<Box<WebSocket>>,
    /// The current request. Requests are numbered so that late responses to earlier ones have no effect.
    pub(super) last_stream: StreamId,
    /// The memory that the application keeps for this connection.
    pub(super) account: MemoryAccount,
}

impl Http1Session {
    pub(super) fn new(body_bytes_max: usize, rejection: RejectionHook, now: Monotonic) -> Http1Session {
        Http1Session {
            phase: Http1Phase::Head { since: None },
            input: Vec::new(),
            head: HeadReader::default(),
            head_bytes: 0,
            body: Vec::new(),
            body_bytes_max,
            rejection,
            ready: None,
            output: Vec::new(),
            tail: None,
            received_at: now,
            stopping: false,
            idle_until: None,
            greeted: false,
            pressure: MemoryPressure::default(),
            bounds: LimitCounts::default(),
            json: None,
            long_chunk: None,
            socket: None,
            last_stream: StreamId(0),
            account: MemoryAccount::default(),
        }
    }

    pub(super) fn handle_bytes(&mut self, now: Monotonic, bytes: &[u8]) {
        self.start_next_request(now);
        if matches!(self.phase, Http1Phase::Closed) {
            return;
        }
        self.input.extend_from_slice(bytes);
        self.received_at = now;
        // A client that sends more requests than `wants_read` allows is disconnected.
        if matches!(self.phase, Http1Phase::Responding(_)) && self.input.len() > self.input_bytes_max() {
            self.bounds.note(ClientLimit::Http1);
            self.phase = Http1Phase::Closed;
            return;
        }
        self.parse_input(now);
    }

    /// Handles the end of the client's input. A pending unary response is still sent, but streaming RPCs are
    /// cancelled.
    pub(super) fn handle_disconnect(&mut self) {
        self.stopping = true;
        if self.socket.is_some() {
            self.cancel_json();
            self.close();
        } else if !self.is_responding() || self.cancel_json_stream() {
            self.phase = Http1Phase::Closed;
        }
    }

    /// Ends an RPC that is past its deadline, and starts the next request. Closes the connection if the headers or a
    /// rejected body took too long to arrive, or if it stayed idle during shutdown.
    pub(super) fn handle_timeout(&mut self, now: Monotonic) {
        self.check_deadline(now);
        self.start_next_request(now);
        if self.next_timeout().is_some_and(|at| at <= now) {
            if matches!(self.phase, Http1Phase::Head { since: Some(_) }) {
                self.bounds.note(ClientLimit::Handshake);
            }
            self.phase = Http1Phase::Closed;
        }
    }

    /// The deadline of the current phase. After a response it is already due, so that the next request starts.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        match &self.phase {
            Http1Phase::Head { since: Some(since) } => Some(*since + Duration::from_secs(HANDSHAKE_SECONDS)),
            // The next request can begin at once.
            Http1Phase::Responded => Some(self.received_at),
            Http1Phase::Rejected { until, .. } => Some(*until),
            Http1Phase::Responding(_) => self.json.as_ref().and_then(|json| json.deadline()),
            Http1Phase::Head { since: None } => self.idle_until,
            Http1Phase::Body { .. } | Http1Phase::Closed => None,
        }
    }

    /// Reads any WebSocket input, and returns the next event of the current RPC, or else the next HTTP request.
    pub(super) fn poll_event(&mut self) -> Option<SessionEvent> {
        self.read_socket();
        let stream = self.last_stream;
        self.poll_json().or_else(|| self.ready.take().map(|request| SessionEvent::Http { stream, request }))
    }

    /// True if the socket should be read: always while a request is arriving. During a response, the output must be
    /// below its limit, and the buffered input must be short or an incomplete WebSocket frame.
    pub(super) fn wants_read(&self) -> bool {
        match &self.phase {
            Http1Phase::Head { .. } | Http1Phase::Body { .. } | Http1Phase::Rejected { .. } => true,
            Http1Phase::Responding(_) | Http1Phase::Responded => {
                let is_starved = self.socket.as_ref().is_some_and(|socket| socket.is_starved);
                (self.input.len() < HTTP1_SHORT_HEAD_BYTES_MAX || is_starved)
                    && self.output.len() < CONNECTION_SEND_BYTES_MAX
            }
            Http1Phase::Closed => false,
        }
    }

    pub(super) fn wants_transmit(&self) -> bool {
        self.has_unsent() || self.json.as_ref().is_some_and(|json| json.has_output())
    }

    /// True if encoded bytes wait to be sent. Messages not yet converted to JSON do not count.
    fn has_unsent(&self) -> bool {
        !self.output.is_empty() || self.tail.is_some()
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.encoded_bytes() + self.json.as_ref().map_or(0, |json| json.unwritten_bytes())
    }

    /// The unsent bytes that are already encoded, as opposed to messages not yet converted to JSON.
    fn encoded_bytes(&self) -> usize {
        self.output.len() + self.tail.as_ref().map_or(0, Bytes::len)
    }

    /// The bytes of memory that the connection holds for its client.
    pub(super) fn held_bytes(&self) -> usize {
        let json = self.json.as_ref().map_or(0, |json| json.held_bytes());
        self.unfinished_bytes() + self.encoded_bytes() + json + self.account.total()
    }

    /// The memory of the input buffer, the current request's headers and body, and the WebSocket's input.
    pub(super) fn unfinished_bytes(&self) -> usize {
        let socket = self.socket.as_ref().map_or(0, |socket| socket.held_bytes());
        self.input.capacity() + self.head_bytes + self.body.capacity() + socket
    }

    /// The memory limit, if any, that the incoming request exceeds.
    pub(super) fn exceeded_memory_limit(&self) -> Option<ClientLimit> {
        let own = self.unfinished_bytes();
        self.pressure.rejects(own, own)
    }

    /// Checks the memory limits for an incomplete request. Returns `Ok(false)`, the parser's "needs more input", or
    /// fails with 429 for the client's own limit and 503 for any other.
    fn wait_for_more(&self) -> Result<bool, Http1Error> {
        match self.exceeded_memory_limit() {
            None => Ok(false),
            Some(ClientLimit::ClientBytes) => Err(Http1Error(429)),
            Some(_) => Err(Http1Error(503)),
        }
    }

    /// The counts of how often the client has hit each limit.
    pub(super) fn limit_counts(&mut self) -> &mut LimitCounts {
        &mut self.bounds
    }

    /// True between two requests, with nothing left to send.
    pub(super) fn is_silent(&self) -> bool {
        matches!(self.phase, Http1Phase::Head { since: None }) && !self.has_unsent()
    }

    /// True from the first byte of the first request until its headers are complete.
    pub(super) fn is_in_handshake(&self) -> bool {
        !self.greeted && !self.is_silent()
    }

    pub(super) fn is_responding(&self) -> bool {
        matches!(self.phase, Http1Phase::Responding(_))
    }

    /// True if the current response can use chunked encoding: it is HTTP/1.1, not for HEAD, and not on a WebSocket.
    pub(super) fn can_use_chunked_encoding(&self) -> bool {
        self.socket.is_none()
            && matches!(
                self.phase,
                Http1Phase::Responding(ResponseState { version: HttpVersion::Http11, bodyless: false, .. })
            )
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.phase, Http1Phase::Closed)
    }

    /// Makes the next response the last, and closes the connection at `idle_until` if it is idle.
    pub(super) fn go_away_graceful(&mut self, idle_until: Monotonic) {
        self.idle_until = Some(idle_until);
    }

    /// Moves the output to `transmit`, and converts more messages to JSON while that has space. A long streamed
    /// message first needs its chunk length, and each call computes only a slice of that.
    pub(super) fn poll_transmit(&mut self, transmit: &mut Transmit) {
        loop {
            transmit.take_copied(&mut self.output);
            if let Some(tail) = self.tail.take() {
                transmit.reference(ResponsePiece::Bytes(tail));
            }
            // Measure only after earlier sends are done, so that the duplicate is never held for a stalled client.
            if self.is_measuring() && transmit.is_empty() {
                self.measure_json();
            }
            if transmit.has_space() && !self.is_measuring() {
                self.write_json();
            }
            if !self.has_unsent() {
                return;
            }
        }
    }

    /// Writes the status line and headers, and `Connection` if needed. The caller adds the framing header and the
    /// blank line.
    fn write_head(&mut self, status: u16, fields: &[(&str, &str)], response: ResponseState) {
        self.copy_tail_to_output();
        write!(self.output, "HTTP/1.1 {status} {}\r\n", reason(status)).expect("memory takes all");
        for (name, value) in fields {
            write!(self.output, "{name}: {value}\r\n").expect("memory takes all");
        }
        self.stopping |= self.idle_until.is_some();
        if !response.keep || self.stopping {
            self.output.extend_from_slice(b"Connection: close\r\n");
        } else if response.version == HttpVersion::Http10 {
            self.output.extend_from_slice(b"Connection: keep-alive\r\n");
        }
    }

    /// Writes the `101 Switching Protocols` response, the last HTTP on this connection.
    pub(super) fn write_upgrade(&mut self, fields: &[(&str, String)]) {
        self.copy_tail_to_output();
        self.output.extend_from_slice(b"HTTP/1.1 101 Switching Protocols\r\n");
        for (name, value) in fields {
            write!(self.output, "{name}: {value}\r\n").expect("memory takes all");
        }
        self.output.extend_from_slice(b"\r\n");
    }

    /// Ends the connection once the output was sent.
    pub(super) fn close(&mut self) {
        self.phase = Http1Phase::Closed;
    }

    /// Copies the previous response's unsent body into `output`, so that it is sent before what follows.
    fn copy_tail_to_output(&mut self) {
        if let Some(tail) = self.tail.take() {
            self.output.extend_from_slice(&tail);
        }
    }

    /// Ends a response, and closes the connection unless it is kept alive.
    fn finish_response(&mut self, response: ResponseState) {
        self.head_bytes = 0;
        self.phase = if !response.keep || self.stopping { Http1Phase::Closed } else { Http1Phase::Responded };
    }

    /// Continues with the next request after a response.
    pub(super) fn start_next_request(&mut self, now: Monotonic) {
        if matches!(self.phase, Http1Phase::Responded) {
            self.phase = Http1Phase::Head { since: None };
            self.parse_input(now);
        }
    }

    /// The most unparsed input that may be buffered during a response: one maximal request and one socket read.
    fn input_bytes_max(&self) -> usize {
        HTTP1_HEAD_BYTES_MAX + self.body_bytes_max + RECEIVE_BUFFER_BYTES
    }

    /// Parses input until more bytes or a response are needed.
    fn parse_input(&mut self, now: Monotonic) {
        loop {
            let step = match &mut self.phase {
                Http1Phase::Head { since } => {
                    if self.input.is_empty() {
                        *since = None;
                        self.trim_input();
                        return;
                    }
                    since.get_or_insert(now);
                    self.read_head()
                }
                Http1Phase::Body { .. } => self.read_body(),
                Http1Phase::Rejected { .. } => return self.skip_body(),
                Http1Phase::Responding(_) | Http1Phase::Responded | Http1Phase::Closed => return,
            };
            match step {
                Ok(true) => {}
                Ok(false) => return,
                Err(Http1Error(status)) => self.reject(status, now),
            }
        }
    }

    /// Shrinks the input buffer after a large request.
    pub(super) fn trim_input(&mut self) {
        if self.input.capacity() > KEPT_CAPACITY_BYTES.max(4 * self.input.len()) {
            self.input.shrink_to_fit();
        }
    }

    /// Writes the error response that the rejection hook chooses, and counts the limit that was hit. The connection
    /// closes, after the rest of the body has been discarded if that is well-formed.
    fn reject(&mut self, status: u16, now: Monotonic) {
        self.bounds.note(match status {
            429 => ClientLimit::ClientBytes,
            503 => ClientLimit::Memory,
            _ => ClientLimit::Http1,
        });
        self.copy_tail_to_output();
        let (path, phase) = match std::mem::replace(&mut self.phase, Http1Phase::Closed) {
            Http1Phase::Body { request, body } if status != 400 => {
                let until = now + Duration::from_secs(LINGER_SECONDS);
                (request.path, Http1Phase::Rejected { body, bytes_left: HTTP1_SKIPPED_BYTES_MAX, until })
            }
            _ => (String::new(), Http1Phase::Closed),
        };
        self.phase = phase;
        self.head_bytes = 0;
        self.body = Vec::new();
        if self.is_closed() {
            self.input = Vec::new();
        }
        let (status, kind, text) = (self.rejection)(&path, status);
        write!(
            self.output,
            "HTTP/1.1 {status} {}\r\nContent-Type: {kind}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{text}",
            reason(status),
            text.len()
        )
        .expect("memory takes all");
    }

    /// Discards the received bytes of a rejected body. Closes the connection at the body's end or at the byte
    /// limit.
    fn skip_body(&mut self) {
        let Http1Phase::Rejected { body, bytes_left, .. } = &mut self.phase else {
            unreachable!("called in this phase")
        };
        *bytes_left = bytes_left.saturating_sub(self.input.len());
        let is_over = body.take(&mut self.input, usize::MAX, |_| {}).unwrap_or(true);
        if is_over || *bytes_left == 0 {
            self.phase = Http1Phase::Closed;
        }
    }

    /// Parses a request's headers. Returns true if it consumed them or only empty lines, and false if it needs more
    /// input. Fails with 413 if the declared body is too long, and responds to `Expect: 100-continue`.
    fn read_head(&mut self) -> Result<bool, Http1Error> {
        let Some((request, body)) = self.head.take(&mut self.input)? else {
            // Empty lines alone do not start a request.
            return if self.input.is_empty() { Ok(true) } else { self.wait_for_more() };
        };
        self.greeted = true;
        self.head_bytes = request.head_memory();
        if self.head_bytes > HTTP1_SHORT_HEAD_BYTES_MAX {
            self.trim_input();
        }
        if let BodyFraming::Sized { left } = &body
            && *left > self.body_bytes_max
        {
            self.phase = Http1Phase::Body { request: Box::new(request), body };
            return Err(Http1Error(413));
        }
        // RFC 9110 section 10.1.1: the client may wait for this before it sends the body.
        let expects = request.field("expect").is_some_and(|v| v.eq_ignore_ascii_case(b"100-continue"));
        if expects && request.version == HttpVersion::Http11 && self.input.is_empty() {
            self.copy_tail_to_output();
            self.output.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
        self.phase = Http1Phase::Body { request: Box::new(request), body };
        Ok(true)
    }

    /// Collects the body. Once it is complete, queues the request for the application and returns true.
    fn read_body(&mut self) -> Result<bool, Http1Error> {
        let Http1Phase::Body { body, .. } = &mut self.phase else { unreachable!("called in this phase") };
        let space = self.body_bytes_max - self.body.len();
        let complete = body.take(&mut self.input, space, |part| self.body.extend_from_slice(part))?;
        if !complete {
            return self.wait_for_more();
        }
        let Http1Phase::Body { request, .. } = std::mem::replace(&mut self.phase, Http1Phase::Closed) else {
            unreachable!("called in this phase")
        };
        let mut request = *request;
        request.body = Bytes::from(std::mem::take(&mut self.body));
        self.phase = Http1Phase::Responding(ResponseState {
            keep: request.keeps_connection(),
            bodyless: request.method == "HEAD",
            chunked: false,
            version: request.version,
        });
        self.last_stream = StreamId(self.last_stream.0.wrapping_add(1));
        self.ready = Some(request);
        Ok(true)
    }
}

/// The caller must call [`Http1Session::start_next_request`] after the end of a response.
impl HttpWriter for Http1Session {
    /// Writes a complete response, unless a chunked one has begun. On a WebSocket, sends the body as the last
    /// message.
    fn respond(&mut self, status: u16, fields: &[(&str, &str)], body: Bytes) {
        let Http1Phase::Responding(response) = self.phase else { return };
        if response.chunked {
            return;
        }
        if self.socket.is_some() {
            self.write_text(&body, true);
            return self.end_socket();
        }
        self.write_head(status, fields, response);
        let length = body.len();
        if !(100..200).contains(&status) && status != 204 && status != 304 {
            write!(self.output, "Content-Length: {length}\r\n").expect("memory takes all");
        }
        self.output.extend_from_slice(b"\r\n");
        if !response.bodyless && length > 0 {
            self.tail = Some(body);
        }
        self.finish_response(response);
    }

    /// Begins a chunked response. For HTTP/1.0, closing the connection marks the end of the response.
    fn begin_chunked(&mut self, status: u16, fields: &[(&str, &str)]) {
        let Http1Phase::Responding(mut response) = self.phase else { return };
        if self.socket.is_some() {
            return;
        }
        response.keep &= response.version == HttpVersion::Http11;
        self.write_head(status, fields, response);
        if response.version == HttpVersion::Http11 {
            self.output.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        self.output.extend_from_slice(b"\r\n");
        response.chunked = true;
        self.phase = Http1Phase::Responding(response);
    }

    /// Writes a part as a chunk of its own, or as a piece of the measured `long_chunk`. HTTP/1.0 has no chunk
    /// framing, and a WebSocket gets text frames.
    fn write_chunk(&mut self, chunk: &[u8]) {
        let Http1Phase::Responding(response) = self.phase else { return };
        if self.socket.is_some() {
            // Only the last part of a streamed message ends with a newline.
            let line = chunk.strip_suffix(b"\n");
            return self.write_text(line.unwrap_or(chunk), line.is_some());
        }
        if !response.chunked || response.bodyless || chunk.is_empty() {
            return;
        }
        if response.version == HttpVersion::Http10 {
            self.output.extend_from_slice(chunk);
            return;
        }
        let mut left = self.long_chunk.take().unwrap_or(0..chunk.len());
        if left.start == 0 {
            write!(self.output, "{:x}\r\n", left.end).expect("memory takes all");
        }
        self.output.extend_from_slice(chunk);
        left.start += chunk.len();
        if left.is_empty() {
            self.output.extend_from_slice(b"\r\n");
        } else {
            self.long_chunk = Some(left);
        }
    }

    /// Ends a chunked response. On a WebSocket, sends the close frame instead.
    fn end(&mut self) {
        let Http1Phase::Responding(response) = self.phase else { return };
        if self.socket.is_some() {
            return self.end_socket();
        }
        if !response.chunked {
            return;
        }
        if response.version == HttpVersion::Http11 && !response.bodyless {
            self.output.extend_from_slice(b"0\r\n\r\n");
        }
        self.finish_response(response);
    }

    /// Ends the connection, even in the middle of a response.
    fn abort(&mut self) {
        self.phase = Http1Phase::Closed;
    }
}
