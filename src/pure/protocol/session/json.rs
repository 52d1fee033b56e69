//! RPCs over HTTP, with JSON responses.
//!
//! The application describes the request with a [`JsonCall`]. From then on it gets events for it, and responds as
//! to any other RPC. The response to a unary RPC is a single JSON value. For other RPCs, each message is a line.
//!
//! Messages stay in the form in which the application passes them, mostly as references into the key space, until
//! the client reads the JSON. The JSON is written in parts, so a client that requests a lot of data and reads
//! slowly costs no more memory than a gRPC client.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;

use super::events::pop;
use super::http1::Http1Session;
use super::{Code, RequestMetadata, RpcKind, SessionEvent, StreamId};
use crate::wire::h2::transmit::ResponsePiece;
use etchd_stdx::limits::http2::{CONNECTION_SEND_BYTES_MAX, JSON_PART_BYTES, STREAM_SEND_BYTES_MAX};
use etchd_stdx::time::Monotonic;

/// An RPC that was requested over HTTP.
#[derive(Clone, Debug)]
pub struct JsonCall {
    /// The number of the RPC in the application's table.
    pub route: u16,
    /// The kind of the RPC.
    pub kind: RpcKind,
    /// The metadata of the request.
    pub meta: RequestMetadata,
    /// All messages of the client, in protobuf.
    pub messages: Vec<Bytes>,
    /// The client's deadline, if it has set one.
    pub deadline: Option<Monotonic>,
    /// Headers that are added to every response.
    pub fields: Vec<(&'static str, String)>,
    /// Converts the responses to JSON.
    pub writer: JsonWriter,
}

/// Functions that convert the application's messages and statuses to JSON.
#[derive(Clone, Copy)]
pub struct JsonWriter {
    /// Begins a response message of `length` bytes for this RPC.
    pub message: fn(route: u16, length: usize) -> Box<dyn JsonMessage>,
    /// Returns the HTTP status and the body for a gRPC status.
    pub status: fn(Code, &str) -> (u16, Vec<u8>),
    /// Returns the last line of a stream that has failed.
    pub last_line: fn(Code, &str) -> Vec<u8>,
}

/// A message that is being converted from protobuf to JSON.
pub trait JsonMessage: fmt::Debug + Send {
    /// Appends the next protobuf bytes of the message.
    fn append(&mut self, pieces: Vec<ResponsePiece>);

    /// Appends about `bytes_max` bytes of JSON to `out`, or less if no more protobuf has been appended yet. Returns
    /// true at the end of the message.
    fn write(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool;

    /// The number of protobuf bytes that were appended but not yet converted to JSON.
    fn unwritten(&self) -> usize;

    /// The bytes of memory that this message uses, excluding shared memory that would stay allocated without it.
    fn held_bytes(&self) -> usize;

    /// The protobuf pieces not yet converted to JSON. If a piece points into shared memory, the caller may swap in an
    /// owned copy.
    fn unconverted_pieces_mut(&mut self) -> &mut [ResponsePiece];

    /// A second converter that will write the same JSON. The protobuf pieces are shared, not copied.
    fn duplicate(&self) -> Box<dyn JsonMessage>;
}

impl fmt::Debug for JsonWriter {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("JsonWriter")
    }
}

/// The RPC whose response is in progress.
///
/// A unary response begins when its status is known, because an error replaces the message. It also begins when
/// the application passes the message in parts, which it does only for responses that can no longer fail.
#[derive(Debug)]
pub(super) struct JsonExchange {
    stream: StreamId,
    route: u16,
    is_unary: bool,
    events: VecDeque<SessionEvent>,
    /// The bytes of memory used by events since the queue was last empty.
    event_bytes: usize,
    is_held: bool,
    deadline: Option<Monotonic>,
    fields: Vec<(&'static str, String)>,
    writer: JsonWriter,
    /// The messages that are not completely written yet.
    messages: VecDeque<Box<dyn JsonMessage>>,
    /// True if the application passes the first message in parts.
    in_parts: bool,
    /// True if a part of the first message was written.
    is_inside: bool,
    /// True if the response headers were written.
    has_begun: bool,
    /// The status with which the application has ended the response.
    end: Option<(Code, String)>,
    pub(super) wants_space: bool,
    /// The total sizes of `messages`.
    sizes: UnwrittenSizes,
    /// A duplicate of the first message while it is measured, and the bytes of JSON so far.
    measuring: Option<(Box<dyn JsonMessage>, usize)>,
}

/// The sizes of messages that are not completely written yet. They are kept as sums, because a stream may
/// have thousands of short messages.
#[derive(Clone, Copy, Debug, Default)]
struct UnwrittenSizes {
    /// Bytes that were received and not written yet.
    unwritten: usize,
    /// Bytes of memory that the messages use.
    held: usize,
}

impl UnwrittenSizes {
    fn of(message: &dyn JsonMessage) -> UnwrittenSizes {
        UnwrittenSizes { unwritten: message.unwritten(), held: message.held_bytes() }
    }

    /// Updates the sums after a message's sizes have changed.
    fn change(&mut self, before: UnwrittenSizes, after: UnwrittenSizes) {
        self.unwritten = self.unwritten + after.unwritten - before.unwritten;
        self.held = self.held + after.held - before.held;
    }
}

/// The bytes of memory that a queued event uses, including its message.
fn memory_of(event: &SessionEvent) -> usize {
    match event {
        SessionEvent::Call { message, .. } | SessionEvent::Message { message, .. } => {
            size_of_val(event) + message.len()
        }
        _ => size_of_val(event),
    }
}

/// Writes the response to one HTTP request, over HTTP/1 or HTTP/2.
pub(super) trait HttpWriter {
    /// Writes a complete response.
    fn respond(&mut self, status: u16, fields: &[(&str, &str)], body: Bytes);
    /// Writes the status and headers of a response whose length is not known yet.
    fn begin_chunked(&mut self, status: u16, fields: &[(&str, &str)]);
    /// Writes the next part of the body, after `begin_chunked`.
    fn write_chunk(&mut self, part: &[u8]);
    /// Ends the response that `begin_chunked` started.
    fn end(&mut self);
    /// Aborts a response midway, in a way that the client notices.
    fn abort(&mut self);
}

/// The JSON around each message of a stream.
const LINE: (&[u8], &[u8]) = (b"{\"result\":", b"}\n");
/// Bytes of JSON that are measured at a time.
const MEASURED_BYTES: usize = 4 * JSON_PART_BYTES;
const CONTENT_TYPE: (&str, &str) = ("Content-Type", "application/json");
/// etcd's gateway also forwards the metadata of the gRPC response, which is always this header.
const OF_GRPC: (&str, &str) = ("Grpc-Metadata-Content-Type", "application/grpc");
/// Without this header, nginx holds back the lines of a stream until its buffer is full.
const UNBUFFERED: (&str, &str) = ("X-Accel-Buffering", "no");

impl JsonExchange {
    /// Creates the state of `call`, with the `events` that the application will take first.
    pub(super) fn new(stream: StreamId, call: JsonCall, events: VecDeque<SessionEvent>) -> JsonExchange {
        JsonExchange {
            stream,
            route: call.route,
            is_unary: call.kind == RpcKind::Unary,
            event_bytes: events.iter().map(memory_of).sum(),
            events,
            is_held: false,
            deadline: call.deadline,
            fields: call.fields,
            writer: call.writer,
            messages: VecDeque::new(),
            in_parts: false,
            is_inside: false,
            has_begun: false,
            end: None,
            wants_space: false,
            sizes: UnwrittenSizes::default(),
            measuring: None,
        }
    }

    /// The response headers: those of the call, followed by `more`.
    fn response_headers<'a>(&'a self, more: &[(&'static str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let own = self.fields.iter().map(|(name, value)| (*name, &value[..]));
        own.chain(more.iter().copied()).collect()
    }

    /// Adds a complete message.
    pub(super) fn append(&mut self, pieces: Vec<ResponsePiece>) {
        let length = pieces.iter().map(ResponsePiece::len).sum();
        let mut message = (self.writer.message)(self.route, length);
        message.append(pieces);
        self.push(message);
    }

    /// Begins the only message of a response. Its bytes follow through [`JsonExchange::append_pieces`].
    pub(super) fn begin_message(&mut self, length: usize) {
        let message = (self.writer.message)(self.route, length);
        self.push(message);
        self.in_parts = true;
    }

    /// Queues a response message and adds its sizes to the totals.
    fn push(&mut self, message: Box<dyn JsonMessage>) {
        self.sizes.change(UnwrittenSizes::default(), UnwrittenSizes::of(&*message));
        self.messages.push_back(message);
    }

    /// Adds bytes to the last message.
    pub(super) fn append_pieces(&mut self, pieces: Vec<ResponsePiece>) {
        let Some(message) = self.messages.back_mut() else { return };
        let before = UnwrittenSizes::of(&**message);
        message.append(pieces);
        self.sizes.change(before, UnwrittenSizes::of(&**message));
    }

    /// Sets the status that ends the response after its queued messages. Pending events are dropped.
    pub(super) fn set_end(&mut self, code: Code, text: &str) {
        self.end = Some((code, text.to_owned()));
        self.events = VecDeque::new();
        self.event_bytes = 0;
        self.is_held = false;
        self.wants_space = false;
    }

    /// Adds an event for the application.
    pub(super) fn push_event(&mut self, event: SessionEvent) {
        self.event_bytes += memory_of(&event);
        self.events.push_back(event);
    }

    fn pop_event(&mut self) -> Option<SessionEvent> {
        let event = pop(&mut self.events);
        if self.events.is_empty() {
            self.event_bytes = 0;
        }
        event
    }

    /// True if the RPC is ready for its next request message: no event is pending, the application has not paused
    /// messages, and the response has not ended.
    pub(super) fn is_idle(&self) -> bool {
        self.events.is_empty() && !self.is_held && self.end.is_none()
    }

    /// True if the response headers were written.
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// True if a part of the response can be written.
    pub(super) fn has_output(&self) -> bool {
        let has_message = self.messages.front().is_some_and(|first| !self.in_parts || first.unwritten() > 0);
        self.end.is_some() || has_message && (!self.is_unary || self.in_parts)
    }

    /// When the response times out, unless the application has ended it before.
    pub(super) fn deadline(&self) -> Option<Monotonic> {
        if self.end.is_none() { self.deadline } else { None }
    }

    /// The protobuf bytes of the queued messages that are not yet converted to JSON.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.sizes.unwritten
    }

    /// The bytes of memory that the queued requests and responses use.
    pub(super) fn held_bytes(&self) -> usize {
        self.event_bytes + self.sizes.held
    }

    /// For each queued message, the protobuf pieces not yet converted to JSON.
    pub(super) fn unconverted_pieces_mut(&mut self) -> impl Iterator<Item = &mut [ResponsePiece]> {
        self.messages.iter_mut().map(|message| message.unconverted_pieces_mut())
    }

    /// True if the next output is a streamed message that has not begun and is too long to be written at once.
    fn is_before_long_line(&self) -> bool {
        let is_long =
            self.messages.front().is_some_and(|first| first.unwritten() > CONNECTION_SEND_BYTES_MAX);
        is_long && !self.is_unary && !self.is_inside
    }

    /// Converts one more slice of the first message, only to count its JSON bytes. Returns the length of its whole
    /// line once that is known, and `None` until then.
    fn measure_line(&mut self) -> Option<usize> {
        let first = self.messages.front()?;
        let (copy, bytes) = self.measuring.get_or_insert_with(|| (first.duplicate(), 0));
        let mut part = Vec::new();
        let is_over = copy.write(MEASURED_BYTES, &mut part);
        *bytes += part.len();
        self.measuring.take_if(|_| is_over).map(|(_, bytes)| LINE.0.len() + bytes + LINE.1.len())
    }

    /// Writes the next part of the first message, with the JSON that encloses each message of a stream.
    /// Returns true at the end of the message.
    fn write_message(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(message) = self.messages.front_mut() else { return true };
        let before = UnwrittenSizes::of(&**message);
        if !std::mem::replace(&mut self.is_inside, true) && !self.is_unary {
            out.extend_from_slice(LINE.0);
        }
        // Some clients treat each chunk of a stream as one message.
        let is_chunk = !self.is_unary && message.unwritten() <= CONNECTION_SEND_BYTES_MAX;
        let is_over = message.write(if is_chunk { usize::MAX } else { JSON_PART_BYTES }, out);
        let after = if is_over { UnwrittenSizes::default() } else { UnwrittenSizes::of(&**message) };
        self.sizes.change(before, after);
        if !is_over {
            return false;
        }
        if !self.is_unary {
            out.extend_from_slice(LINE.1);
        }
        self.messages.pop_front();
        self.is_inside = false;
        true
    }

    /// Writes the next part of the response. Returns true at its end.
    pub(super) fn write_next(&mut self, to: &mut impl HttpWriter) -> bool {
        if self.is_unary { self.write_unary(to) } else { self.write_stream(to) }
    }

    /// Writes the next part of a unary response. Returns true at its end. An error replaces the message, or aborts
    /// a response that has begun.
    fn write_unary(&mut self, to: &mut impl HttpWriter) -> bool {
        if let Some((code, text)) = self.end.as_ref().filter(|(code, _)| *code != Code::Ok) {
            if self.has_begun {
                to.abort();
                return true;
            }
            let (status, body) = (self.writer.status)(*code, text);
            let mut fields = self.response_headers(&[CONTENT_TYPE]);
            // grpc-gateway puts the error text into this header.
            if status == 401 {
                fields.push(("WWW-Authenticate", text));
            }
            to.respond(status, &fields, Bytes::from(body));
            return true;
        }
        let mut out = Vec::new();
        if self.messages.is_empty() && !self.has_begun {
            out.extend_from_slice(b"{}");
        }
        let is_over = self.write_message(&mut out) && self.end.is_some();
        if is_over && !self.has_begun {
            to.respond(200, &self.response_headers(&[CONTENT_TYPE, OF_GRPC]), Bytes::from(out));
            return true;
        }
        self.write_part(to, &out);
        if is_over {
            to.end();
        }
        is_over
    }

    /// Writes the next part of a stream of messages. Returns true at the end of the response.
    fn write_stream(&mut self, to: &mut impl HttpWriter) -> bool {
        if !self.messages.is_empty() {
            let mut out = Vec::new();
            self.write_message(&mut out);
            self.write_part(to, &out);
            return false;
        }
        let Some((code, text)) = &self.end else { return false };
        let has_failed = *code != Code::Ok;
        if !self.has_begun {
            // A response without messages has no body, and therefore no content type.
            let (status, more): (_, &[_]) =
                if has_failed { ((self.writer.status)(*code, text).0, &[CONTENT_TYPE]) } else { (200, &[]) };
            to.begin_chunked(status, &self.response_headers(more));
        }
        if has_failed {
            to.write_chunk(&(self.writer.last_line)(*code, text));
        }
        to.end();
        true
    }

    /// Writes a chunk, after the headers of a 200 response if they are not written yet.
    fn write_part(&mut self, to: &mut impl HttpWriter, part: &[u8]) {
        if !std::mem::replace(&mut self.has_begun, true) {
            let mut fields = self.response_headers(&[CONTENT_TYPE, OF_GRPC]);
            fields.extend((!self.is_unary).then_some(UNBUFFERED));
            to.begin_chunked(200, &fields);
        }
        to.write_chunk(part);
    }
}

impl Http1Session {
    /// Treats the current HTTP request as the RPC `call`, and queues the events that a gRPC request would cause.
    pub(super) fn begin_json(&mut self, stream: StreamId, mut call: JsonCall) {
        let (route, meta) = (call.route, std::mem::take(&mut call.meta));
        let messages = std::mem::take(&mut call.messages).into_iter();
        let events = if call.kind == RpcKind::ClientStream {
            let messages = messages.map(|message| SessionEvent::Message { stream, message });
            let begin = SessionEvent::Request { stream, route, meta };
            std::iter::once(begin).chain(messages).chain([SessionEvent::HalfClosed { stream }]).collect()
        } else {
            let message = messages.last().unwrap_or_default();
            VecDeque::from([SessionEvent::Call { stream, route, meta, message }])
        };
        self.json = Some(Box::new(JsonExchange::new(stream, call, events)));
    }

    /// Returns the RPC's next event. A requested `Writable` comes first, once half of the send limit is free. The
    /// others wait during `hold_messages`.
    pub(super) fn poll_json(&mut self) -> Option<SessionEvent> {
        let has_space = self.unsent_bytes() <= STREAM_SEND_BYTES_MAX / 2;
        let json = self.json.as_mut()?;
        if has_space && std::mem::take(&mut json.wants_space) {
            return Some(SessionEvent::Writable { stream: json.stream });
        }
        if json.is_held { None } else { json.pop_event() }
    }

    /// The RPC on this stream, if the application may still respond to it.
    fn outstanding_exchange(&mut self, stream: StreamId) -> Option<&mut JsonExchange> {
        self.json.as_deref_mut().filter(|json| json.stream == stream && json.end.is_none())
    }

    /// Pauses the RPC's request events until `release_messages`.
    pub(super) fn hold_messages(&mut self, stream: StreamId) {
        if let Some(json) = self.outstanding_exchange(stream) {
            json.is_held = true;
        }
    }

    /// Resumes the events that `hold_messages` paused. Returns false if they were not paused.
    pub(super) fn release_messages(&mut self, stream: StreamId) -> bool {
        self.outstanding_exchange(stream).is_some_and(|json| std::mem::take(&mut json.is_held))
    }

    /// How many more response bytes may be queued now, or 0 if the RPC has ended.
    pub(super) fn stream_space(&mut self, stream: StreamId) -> usize {
        let space = STREAM_SEND_BYTES_MAX.saturating_sub(self.unsent_bytes());
        if self.outstanding_exchange(stream).is_some() { space } else { 0 }
    }

    /// The response bytes that wait to be sent, or 0 if the RPC has ended.
    pub(super) fn stream_unsent(&mut self, stream: StreamId) -> usize {
        let unsent = self.unsent_bytes();
        if self.outstanding_exchange(stream).is_some() { unsent } else { 0 }
    }

    /// Requests one `Writable` event for when the send queue has space. Returns false if the RPC has ended.
    pub(super) fn want_space(&mut self, stream: StreamId) -> bool {
        self.outstanding_exchange(stream).map(|json| json.wants_space = true).is_some()
    }

    /// Queues the concatenation of `pieces` as one response message.
    pub(super) fn send_pieces(&mut self, stream: StreamId, pieces: Vec<ResponsePiece>) {
        if let Some(json) = self.outstanding_exchange(stream) {
            json.append(pieces);
        }
    }

    /// Begins a message. Its bytes follow through [`Http1Session::append_pieces`].
    pub(super) fn begin_message(&mut self, stream: StreamId, length: usize) {
        if let Some(json) = self.outstanding_exchange(stream) {
            json.begin_message(length);
        }
    }

    /// Queues the next bytes of the message that `begin_message` started.
    pub(super) fn append_pieces(&mut self, stream: StreamId, pieces: Vec<ResponsePiece>) {
        if let Some(json) = self.outstanding_exchange(stream) {
            json.append_pieces(pieces);
        }
    }

    pub(super) fn send_status(&mut self, stream: StreamId, code: Code, text: &str) {
        if let Some(json) = self.outstanding_exchange(stream) {
            json.set_end(code, text);
        }
    }

    /// Ends the response if its deadline has passed, and notifies the application.
    pub(super) fn check_deadline(&mut self, now: Monotonic) {
        let late = self.json.as_ref().filter(|json| json.deadline().is_some_and(|at| at <= now));
        let Some(stream) = late.map(|json| json.stream) else { return };
        self.send_status(stream, Code::DeadlineExceeded, "context deadline exceeded");
        if let Some(json) = &mut self.json {
            json.events.push_back(SessionEvent::DeadlineExceeded { stream });
        }
    }

    /// True while the JSON length of the next long streamed message is still being computed. It must be sent as one
    /// HTTP chunk, as etcd does, because etcd3gw stops watching at a chunk that is not complete JSON.
    pub(super) fn is_measuring(&self) -> bool {
        self.long_chunk.is_none()
            && self.can_use_chunked_encoding()
            && self.json.as_ref().is_some_and(|json| json.is_before_long_line())
    }

    /// Computes one more slice of the next message's JSON length. Once the total is known, stores it in `long_chunk`
    /// as the size of the next HTTP chunk.
    pub(super) fn measure_json(&mut self) {
        let bytes = self.json.as_mut().and_then(|json| json.measure_line());
        self.long_chunk = bytes.map(|bytes| 0..bytes);
    }

    /// Writes the next part of the response to the output, if there is one.
    pub(super) fn write_json(&mut self) {
        let Some(mut json) = self.json.take_if(|json| json.has_output()) else { return };
        if !json.write_next(self) {
            self.json = Some(json);
        }
    }

    /// Ends a response without a status. Closing the connection shows the client that the response is incomplete.
    pub(super) fn reset(&mut self, stream: StreamId) {
        if self.json.take_if(|json| json.stream == stream).is_some() {
            self.abort();
        }
    }

    /// Cancels a streaming RPC after the client has disconnected, and returns true if there was one. A unary response
    /// is still sent.
    pub(super) fn cancel_json_stream(&mut self) -> bool {
        let is_stream = self.json.as_ref().is_some_and(|json| !json.is_unary && json.end.is_none());
        if is_stream {
            self.cancel_json();
        }
        is_stream
    }

    /// Notifies the application that the client no longer waits for the response.
    pub(super) fn cancel_json(&mut self) {
        if let Some(json) = self.json.as_mut().filter(|json| json.end.is_none()) {
            json.events = VecDeque::from([SessionEvent::Cancelled { stream: json.stream }]);
            json.is_held = false;
            json.wants_space = false;
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::session::{Session, SessionConfig, Transmit};

    const NOW: Monotonic = Monotonic(1);
    const DEADLINE: Monotonic = Monotonic(9);
    const REQUEST: &[u8] = b"POST /v3/x HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}";
    pub(crate) const WRITER: JsonWriter = JsonWriter {
        message: |route, length| Box::new(Stars { route, length, written: 0, read: 0 }),
        status: |code, text| (500, format!("{{{}:{text}}}", code as u32).into_bytes()),
        last_line: |code, text| format!("{{\"error\":{{{}:{text}}}}}\n", code as u32).into_bytes(),
    };

    /// Writes the route, and then a star for each byte of the message.
    #[derive(Clone, Debug)]
    struct Stars {
        route: u16,
        length: usize,
        written: usize,
        read: usize,
    }

    impl JsonMessage for Stars {
        fn append(&mut self, pieces: Vec<ResponsePiece>) {
            self.read += pieces.iter().map(ResponsePiece::len).sum::<usize>();
        }

        fn write(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
            if self.written == 0 {
                out.extend_from_slice(self.route.to_string().as_bytes());
            }
            let stars = self.unwritten().min(bytes_max);
            out.resize(out.len() + stars, b'*');
            self.written += stars;
            self.written == self.length
        }

        fn unwritten(&self) -> usize {
            self.read - self.written
        }

        fn held_bytes(&self) -> usize {
            0
        }

        fn unconverted_pieces_mut(&mut self) -> &mut [ResponsePiece] {
            &mut []
        }

        fn duplicate(&self) -> Box<dyn JsonMessage> {
            Box::new(self.clone())
        }
    }

    /// A session whose client has sent one request, which is an RPC of this kind.
    fn session(kind: RpcKind) -> Session {
        let mut session = Session::new(SessionConfig::default(), NOW);
        session.handle_bytes(NOW, REQUEST);
        begin(&mut session, kind);
        session
    }

    fn begin(session: &mut Session, kind: RpcKind) {
        let Some(SessionEvent::Http { stream, .. }) = session.poll_event() else {
            panic!("a request has come")
        };
        let messages = vec![Bytes::from_static(b"abc")];
        let (meta, fields) = (RequestMetadata::default(), vec![("A", "b".to_owned())]);
        let deadline = Some(DEADLINE);
        let writer = WRITER;
        session.begin_json(stream, JsonCall { route: 7, kind, meta, messages, deadline, fields, writer });
    }

    fn sent(session: &mut Session) -> String {
        let mut transmit = Transmit::new(1 << 20, 16);
        session.poll_transmit(&mut transmit);
        String::from_utf8(transmit.slices().collect::<Vec<_>>().concat()).expect("it is text")
    }

    #[test]
    fn a_unary_response_is_one_value_and_the_connection_goes_on() {
        let mut session = session(RpcKind::Unary);
        for (text, code) in [("", Code::Ok), ("no", Code::Internal)] {
            let Some(SessionEvent::Call { stream, route: 7, message, .. }) = session.poll_event() else {
                panic!("it was begun")
            };
            assert_eq!(&message[..], b"abc");
            session.send_message(stream, b"12345");
            assert_eq!(sent(&mut session), "", "its status may still say no");
            session.send_status(stream, code, text);
            let response = sent(&mut session);
            let expected = if code == Code::Ok { "HTTP/1.1 200" } else { "HTTP/1.1 500" };
            assert!(response.starts_with(expected) && response.contains("A: b\r\n"), "{response}");
            assert!(
                response.ends_with(if code == Code::Ok { "\r\n\r\n7*****" } else { "\r\n\r\n{13:no}" }),
                "{response}"
            );
            // The RPC is already complete, so this has no effect.
            session.send_unary(stream, b"x");
            assert_eq!(sent(&mut session), "");
            session.handle_bytes(NOW, REQUEST);
            begin(&mut session, RpcKind::Unary);
        }
    }

    #[test]
    fn a_response_of_many_messages_has_a_line_for_each() {
        let mut session = session(RpcKind::ClientStream);
        let Some(SessionEvent::Request { stream, .. }) = session.poll_event() else { panic!("it begins") };
        session.hold_messages(stream);
        assert!(session.poll_event().is_none());
        assert!(session.release_messages(stream));
        assert!(matches!(session.poll_event(), Some(SessionEvent::Message { .. })));
        assert!(matches!(session.poll_event(), Some(SessionEvent::HalfClosed { .. })));
        session.send_message(stream, b"12");
        session.send_message(stream, b"");
        session.send_status(stream, Code::Unavailable, "gone");
        let response = sent(&mut session);
        let lines: Vec<&str> = response.lines().filter(|line| line.starts_with('{')).collect();
        assert_eq!(lines, ["{\"result\":7**}", "{\"result\":7}", "{\"error\":{14:gone}}"]);
        assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("0\r\n\r\n"), "{response}");
        assert!(response.contains("\r\nX-Accel-Buffering: no\r\n"), "proxies pass each line on: {response}");
    }

    /// The number of stars that one send takes from the response, without the chunk framing.
    fn stars(session: &mut Session, bytes_max: usize) -> usize {
        let mut transmit = Transmit::new(bytes_max, 16);
        session.poll_transmit(&mut transmit);
        transmit.slices().flatten().filter(|byte| **byte == b'*').count()
    }

    #[test]
    fn a_long_response_is_written_as_it_is_taken() {
        const BYTES: usize = 50 << 20;
        const SEND_BYTES: usize = 100_000;
        let mut session = session(RpcKind::Unary);
        let Some(SessionEvent::Call { stream, .. }) = session.poll_event() else { panic!("it was begun") };
        session.send_unary_pieces(stream, vec![ResponsePiece::from(vec![0; BYTES])]);
        assert_eq!(session.unsent_bytes(), BYTES);
        let mut taken = 0;
        while session.wants_transmit() {
            let stars = stars(&mut session, SEND_BYTES);
            assert!(stars <= SEND_BYTES + JSON_PART_BYTES, "{stars} at once");
            assert!(session.held_bytes() < 4 * JSON_PART_BYTES, "{} are held", session.held_bytes());
            taken += stars;
        }
        assert_eq!(taken, BYTES);
        // The connection can be used for the next request.
        session.handle_bytes(NOW, REQUEST);
        assert!(matches!(session.poll_event(), Some(SessionEvent::Http { .. })));
    }

    #[test]
    fn a_response_in_parts_begins_before_its_end_is_there() {
        let mut session = session(RpcKind::Unary);
        let Some(SessionEvent::Call { stream, .. }) = session.poll_event() else { panic!("it was begun") };
        assert!(session.begin_message(stream, 3 * STREAM_SEND_BYTES_MAX));
        for _ in 0..3 {
            assert_eq!(session.stream_space(stream), STREAM_SEND_BYTES_MAX);
            session.append_pieces(stream, vec![ResponsePiece::from(vec![0; STREAM_SEND_BYTES_MAX])]);
            assert_eq!(session.stream_space(stream), 0);
            session.want_space(stream);
            assert!(session.poll_event().is_none());
            assert_eq!(stars(&mut session, usize::MAX), STREAM_SEND_BYTES_MAX);
            assert!(matches!(session.poll_event(), Some(SessionEvent::Writable { .. })));
        }
        assert_eq!(sent(&mut session), "");
        session.send_status(stream, Code::Ok, "");
        assert_eq!(sent(&mut session), "0\r\n\r\n");
    }

    #[test]
    fn a_stream_ends_with_its_client() {
        let mut session = session(RpcKind::ServerStream);
        assert!(matches!(session.poll_event(), Some(SessionEvent::Call { .. })));
        session.handle_disconnect();
        assert!(matches!(session.poll_event(), Some(SessionEvent::Cancelled { .. })));
        assert!(session.is_closed());
    }

    #[test]
    fn a_response_ends_at_its_deadline() {
        for kind in [RpcKind::Unary, RpcKind::ServerStream] {
            let mut session = session(kind);
            assert!(matches!(session.poll_event(), Some(SessionEvent::Call { .. })));
            assert_eq!(session.next_timeout(), Some(DEADLINE));
            session.handle_timeout(DEADLINE);
            assert!(matches!(session.poll_event(), Some(SessionEvent::DeadlineExceeded { .. })));
            assert!(session.poll_event().is_none());
            let response = sent(&mut session);
            assert!(response.contains("{4:context deadline exceeded}"), "{response}");
            assert!(!session.is_closed());
        }
    }
}
