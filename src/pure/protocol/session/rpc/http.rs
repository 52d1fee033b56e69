//! Non-gRPC requests over HTTP/2: the JSON gateway, health checks and metrics.

use std::borrow::Cow;
use std::mem;

use bytes::Bytes;

use super::{CallPhase, RpcSession, StreamCall};
use crate::session::events::EventKind;
use crate::session::json::{HttpWriter, JsonCall, JsonExchange};
use crate::session::{Code, RpcKind, SessionEvent};
use crate::wire::grpc::message::{FramedMessage, PREFIX_BYTES};
use crate::wire::h2::account::MemoryPurpose;
use crate::wire::h2::connection::H2Connection;
use crate::wire::h2::error::{ClientLimit, H2ErrorCode as ResetCode};
use crate::wire::h2::streams::StreamId;
use crate::wire::h2::transmit::ResponsePiece;
use crate::wire::hpack::encoder;
use crate::wire::http::Request;
use etchd_stdx::limits::http2::{FRAME_BYTES_MAX, JSON_PART_BYTES, STREAM_SEND_BYTES_MAX};
use etchd_stdx::slab::SlabKey;

/// The bytes of JSON that are written ahead of the client. The rest of a response stays in the form in which the
/// application passed it.
const WRITTEN_BYTES_MAX: usize = 2 * JSON_PART_BYTES;

/// The state of a non-gRPC request.
#[derive(Debug)]
pub(super) struct HttpCall {
    /// The request without its body, until the application takes it.
    request: Option<Request>,
    /// The bytes of `request`.
    request_bytes: usize,
    body: Vec<u8>,
    /// The length of the body, if the client has announced it.
    body_bytes: Option<usize>,
    /// True if the response has no body, because the method is HEAD.
    is_bodyless: bool,
    /// The RPC as which the application treats the request.
    json: Option<JsonExchange>,
    /// The memory that `json` is charged for, and its purpose.
    charged: (MemoryPurpose, usize),
}

impl HttpCall {
    pub(super) fn body_capacity(&self) -> usize {
        self.body.capacity()
    }

    /// The memory used by the request's headers, or 0 once the application has taken them.
    pub(super) fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// The purpose and the byte count under which this request's JSON RPC is charged to the memory account.
    pub(super) fn charged(&self) -> (MemoryPurpose, usize) {
        self.charged
    }

    /// The body bytes that are still expected. Without a `content-length`, that is 0 while the stream's `window` fits
    /// a full frame, and then the rest of `bytes_max`.
    pub(super) fn missing_bytes(&self, window: usize, bytes_max: usize) -> usize {
        match self.body_bytes {
            _ if self.request.is_none() => 0,
            Some(length) => length.saturating_sub(self.body.len()),
            None if window >= FRAME_BYTES_MAX => 0,
            None => bytes_max.saturating_sub(self.body.len()),
        }
    }
}

impl StreamCall {
    /// The state of a non-gRPC request, or `None` for gRPC.
    pub(super) fn http(&self) -> Option<&HttpCall> {
        self.cold.as_ref()?.http.as_deref()
    }

    fn http_mut(&mut self) -> Option<&mut HttpCall> {
        self.cold.as_mut()?.http.as_deref_mut()
    }

    /// The state of the JSON RPC, if the application treats this HTTP request as one.
    pub(super) fn json_mut(&mut self) -> Option<&mut JsonExchange> {
        self.http_mut()?.json.as_mut()
    }
}

impl RpcSession {
    /// Begins a request whose headers have arrived. `end` is true if it has no body. Rejects it if it announces
    /// too long a body or exceeds a memory limit, and sends `100 Continue` if the client expects that.
    pub(super) fn open_http(&mut self, key: SlabKey, request: Request, end: bool) {
        let length = request.field("content-length").and_then(|value| std::str::from_utf8(value).ok());
        let length = length.and_then(|length| length.parse().ok());
        let request_bytes = request.head_memory();
        let expects =
            request.field("expect").is_some_and(|value| value.eq_ignore_ascii_case(b"100-continue"));
        let call = self.connection.app_mut(key).expect("just opened");
        call.cold().http = Some(Box::new(HttpCall {
            request_bytes,
            body: Vec::new(),
            body_bytes: length,
            is_bodyless: request.method == "HEAD",
            json: None,
            charged: (MemoryPurpose::Responses, 0),
            request: Some(request),
        }));
        self.connection.account.charge(MemoryPurpose::Requests, request_bytes);
        if length.is_some_and(|length| length > self.http_body_bytes_max) {
            self.reject_http(key, ClientLimit::MessageBytes);
        } else if end {
            // A few bytes of HPACK can expand to a long header list, so even a complete request is checked against
            // the memory limits.
            self.enforce_memory_limits(key);
            self.end_http(key);
        } else {
            if expects {
                self.connection.send_head(key, &head_block(100, &[], None), false);
            }
            self.enforce_memory_limits(key);
        }
    }

    /// Appends a part of the body, which is the last one if `end` is set. Rejects a request that grows too large.
    pub(super) fn append_body(&mut self, key: SlabKey, bytes: &[u8], end: bool) {
        self.connection.credit(bytes.len() as i64);
        let Some(call) = self.connection.app_mut(key) else { return };
        let before = call.message_bytes();
        let Some(http) = call.http_mut().filter(|http| http.request.is_some()) else { return };
        let fits = http.body.len() + bytes.len() <= self.http_body_bytes_max;
        if fits {
            http.body.extend_from_slice(bytes);
        }
        let after = call.message_bytes();
        self.connection.account.change(MemoryPurpose::Messages, before, after);
        if !fits {
            self.reject_http(key, ClientLimit::MessageBytes);
        } else if end {
            self.end_http(key);
        } else {
            self.enforce_memory_limits(key);
            self.request_long_window(key);
        }
    }

    /// Queues a complete request for the application, unless it was already queued or rejected.
    pub(super) fn end_http(&mut self, key: SlabKey) {
        let Some(stream) = self.connection.stream_of(key) else { return };
        let call = self.connection.app_mut(key).expect("alive");
        if call.phase != CallPhase::Waiting {
            return;
        }
        call.phase = CallPhase::Reported;
        let before = call.message_bytes();
        let long = mem::take(&mut call.cold().long);
        let body = mem::take(&mut call.http_mut().expect("called for such a request").body);
        self.connection.account.change(MemoryPurpose::Messages, before, 0);
        self.release_long_message(long);
        self.push_holding_window(stream, EventKind::Http, body.into_boxed_slice());
    }

    /// Queues an event, and withholds its message's framed length from the connection window until it is taken.
    fn push_holding_window(&mut self, stream: StreamId, what: EventKind, bytes: Box<[u8]>) {
        self.connection.credit(-((PREFIX_BYTES + bytes.len()) as i64));
        self.push_message(stream, what, FramedMessage { flag: 0, bytes });
    }

    /// Builds the event that passes a complete request to the application, and releases the charge for its
    /// headers.
    pub(super) fn take_http_event(
        &mut self,
        key: SlabKey,
        stream: StreamId,
        body: Box<[u8]>,
    ) -> Option<SessionEvent> {
        let call = self.connection.app_mut(key).expect("found alive");
        call.delivered = true;
        let http = call.http_mut()?;
        let released = mem::take(&mut http.request_bytes);
        let mut request = http.request.take()?;
        self.connection.account.release(MemoryPurpose::Requests, released);
        request.body = Bytes::from(body);
        Some(SessionEvent::Http { stream, request })
    }

    /// Rejects a request whose body is too long, or whose client holds too much memory.
    pub(super) fn reject_http(&mut self, key: SlabKey, bound: ClientLimit) {
        self.connection.bounds.note(bound);
        let status = if bound == ClientLimit::ClientBytes { 429 } else { 413 };
        let http = self.connection.app(key).and_then(StreamCall::http);
        let path = http.and_then(|http| http.request.as_ref()).map_or("", |request| &request.path);
        let (status, kind, text) = (self.rejection)(path, status);
        self.send_final_response(key, status, &[("Content-Type", kind)], Bytes::from(text));
    }

    /// Sends the whole response to an HTTP request. Does nothing if the request already has a response, or became a
    /// JSON RPC.
    pub(crate) fn respond(&mut self, stream: StreamId, status: u16, fields: &[(&str, &str)], body: Bytes) {
        let Some(key) = self.find_outstanding(stream) else { return };
        if self.connection.app(key).and_then(StreamCall::http).is_some_and(|http| http.json.is_none()) {
            self.send_final_response(key, status, fields, body);
        }
    }

    fn send_final_response(&mut self, key: SlabKey, status: u16, fields: &[(&str, &str)], body: Bytes) {
        let http = self.mark_http_responded(key);
        let is_bodyless = http.is_some_and(|http| http.is_bodyless);
        HttpStream { connection: &mut self.connection, key, is_bodyless }.respond(status, fields, body);
    }

    /// Marks the request as responded to, and releases its memory. Detaches and returns its HTTP state, if any.
    fn mark_http_responded(&mut self, key: SlabKey) -> Option<Box<HttpCall>> {
        let call = self.connection.app_mut(key)?;
        let http = call.cold().http.take();
        let ended =
            StreamCall { phase: CallPhase::Responded, delivered: call.delivered, ..StreamCall::default() };
        let call = mem::replace(call, ended);
        self.release_memory(&call);
        let released = http.as_ref().map_or(0, |http| http.request_bytes);
        self.connection.account.release(MemoryPurpose::Requests, released);
        let kept = http.as_ref().map_or(0, |http| http.body_capacity());
        self.connection.account.release(MemoryPurpose::Messages, kept);
        http
    }

    /// Turns an HTTP request into an RPC, and queues the events that a gRPC request with its messages would cause.
    pub(crate) fn begin_json(&mut self, stream: StreamId, mut json: JsonCall) {
        let Some(key) = self.find_outstanding(stream) else { return };
        self.set_deadline(key, stream, json.deadline);
        // The body is complete, so a request stream is half-closed at once. Other RPCs take only the last message.
        let is_endless = json.kind == RpcKind::ClientStream;
        if is_endless {
            self.connection.set_endless(key);
        }
        let call = self.connection.app_mut(key).expect("found alive");
        let before = call.meta.text_bytes();
        call.route = json.route;
        call.kind = json.kind;
        call.meta = mem::take(&mut json.meta);
        let after = call.meta.text_bytes();
        self.connection.account.change(MemoryPurpose::Messages, before, after);
        let messages = mem::take(&mut json.messages);
        let call = self.connection.app_mut(key).expect("found alive");
        let Some(http) = call.http_mut().filter(|http| http.json.is_none()) else { return };
        http.json = Some(JsonExchange::new(stream, json, Default::default()));
        if !is_endless {
            let message = messages.into_iter().next_back().unwrap_or_default();
            self.push_holding_window(stream, EventKind::Call, message.to_vec().into_boxed_slice());
            return;
        }
        http.charged = (MemoryPurpose::Watches, 0);
        self.push(stream, EventKind::Request);
        for message in messages {
            self.push_holding_window(stream, EventKind::Message, message.to_vec().into_boxed_slice());
        }
        self.push(stream, EventKind::HalfClosed);
    }

    /// True if the stream belongs to a JSON RPC.
    pub(super) fn has_json(&self, key: SlabKey) -> bool {
        self.connection.app(key).and_then(StreamCall::http).is_some_and(|http| http.json.is_some())
    }

    /// Applies `change` to the response of a JSON RPC, and writes as much as the client can take. Returns false,
    /// and does nothing, for a gRPC stream.
    pub(super) fn update_json_response(
        &mut self,
        key: SlabKey,
        change: impl FnOnce(&mut JsonExchange),
    ) -> bool {
        let Some(json) = self.connection.app_mut(key).and_then(StreamCall::json_mut) else { return false };
        change(json);
        self.write_json(key);
        true
    }

    /// Ends a JSON RPC with this status, which is sent after its queued messages.
    pub(super) fn end_json(&mut self, key: SlabKey, code: Code, text: &str) {
        // The exchange goes on until the client has taken everything.
        let http = self.mark_http_responded(key);
        self.connection.app_mut(key).expect("alive").cold().http = http;
        self.update_json_response(key, |json| json.set_end(code, text));
    }

    /// Aborts the response to a non-gRPC request by resetting its stream. A JSON RPC that has not sent its headers
    /// yet ends with `code` and `text` instead.
    pub(super) fn abort_http(&mut self, key: SlabKey, reset: ResetCode, code: Code, text: &str) {
        let json = self.connection.app_mut(key).and_then(StreamCall::json_mut);
        if json.is_some_and(|json| !json.has_begun()) {
            return self.end_json(key, code, text);
        }
        if let Some(call) = self.connection.reset(key, reset) {
            self.release_memory(&call);
        }
    }

    /// Writes more of a JSON response, until `WRITTEN_BYTES_MAX` are unsent.
    fn write_json(&mut self, key: SlabKey) {
        let Some(http) = self.connection.app_mut(key).and_then(StreamCall::http_mut) else { return };
        let Some(mut json) = http.json.take() else { return };
        let (is_bodyless, (purpose, charged)) = (http.is_bodyless, http.charged);
        http.charged = (purpose, 0);
        self.connection.account.release(purpose, charged);
        while json.has_output() && self.connection.stream_unsent(key) < WRITTEN_BYTES_MAX {
            let mut to = HttpStream { connection: &mut self.connection, key, is_bodyless };
            // Once the response has ended, the stream no longer needs the exchange.
            if json.write_next(&mut to) {
                return;
            }
        }
        if json.has_output() || json.wants_space {
            self.connection.want_space(key);
        }
        let charged = json.held_bytes();
        self.connection.account.charge(purpose, charged);
        let http =
            self.connection.app_mut(key).and_then(StreamCall::http_mut).expect("its answer is not over");
        http.json = Some(json);
        http.charged = (purpose, charged);
    }

    /// Writes more of a stream's JSON response, if it has one, now that there is queue space. Returns true if the
    /// application should get a `Writable` event, which is always the case for a gRPC stream.
    pub(super) fn resume_json_response(&mut self, stream: StreamId) -> bool {
        let Some(key) = self.connection.find(stream) else { return true };
        if self.connection.app(key).and_then(StreamCall::http).is_none() {
            return true;
        }
        self.write_json(key);
        let unsent = self.json_unwritten(key) + self.connection.stream_unsent(key);
        let Some(json) = self.connection.app_mut(key).and_then(StreamCall::json_mut) else { return false };
        unsent <= STREAM_SEND_BYTES_MAX / 2 && mem::take(&mut json.wants_space)
    }

    /// The protobuf bytes of a JSON RPC's response that are not yet converted to JSON; 0 for other streams.
    pub(super) fn json_unwritten(&self, key: SlabKey) -> usize {
        let http = self.connection.app(key).and_then(StreamCall::http);
        http.and_then(|http| http.json.as_ref()).map_or(0, JsonExchange::unwritten_bytes)
    }
}

/// Writes a response to an HTTP/2 stream.
struct HttpStream<'a> {
    connection: &'a mut H2Connection<StreamCall>,
    key: SlabKey,
    is_bodyless: bool,
}

impl HttpWriter for HttpStream<'_> {
    fn respond(&mut self, status: u16, fields: &[(&str, &str)], body: Bytes) {
        let block = head_block(status, fields, Some(body.len()));
        let is_over = self.is_bodyless || body.is_empty();
        self.connection.send_head(self.key, &block, is_over);
        if !is_over {
            self.connection.send_piece(self.key, ResponsePiece::Bytes(body));
            self.connection.send_end(self.key, None);
        }
    }

    fn begin_chunked(&mut self, status: u16, fields: &[(&str, &str)]) {
        self.connection.send_head(self.key, &head_block(status, fields, None), false);
    }

    fn write_chunk(&mut self, part: &[u8]) {
        if !self.is_bodyless && !part.is_empty() {
            self.connection.send_copied(self.key, |copied| copied.extend_from_slice(part));
        }
    }

    fn end(&mut self) {
        self.connection.send_end(self.key, None);
    }

    fn abort(&mut self) {
        self.connection.reset(self.key, ResetCode::Internal);
    }
}

/// The header block of a response. `body_bytes` becomes `content-length`, unless the status forbids a body.
fn head_block(status: u16, fields: &[(&str, &str)], body_bytes: Option<usize>) -> Vec<u8> {
    let mut block = Vec::with_capacity(256);
    encoder::field(&mut block, b":status", status.to_string().as_bytes());
    for (name, value) in fields {
        let name = if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            Cow::Owned(name.to_ascii_lowercase())
        } else {
            Cow::Borrowed(*name)
        };
        encoder::field(&mut block, name.as_bytes(), value.as_bytes());
    }
    if let Some(length) = body_bytes
        && status != 204
        && status != 304
    {
        encoder::field(&mut block, b"content-length", length.to_string().as_bytes());
    }
    block
}
