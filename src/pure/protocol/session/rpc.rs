//! One HTTP/2 connection: its gRPC requests, and the events that the application gets for all requests.

use std::collections::VecDeque;
use std::mem;

use bytes::Bytes;

use self::backlog::WindowBacklog;
use self::http::HttpCall;
use self::long::{LongMessage, LongMessages};
use super::deadlines::DeadlineHeap;
use super::events::{EventKind, PendingEvent, UpcomingEvent, pop};
use super::{AcceptedProtocols, RejectionHook, SessionConfig, SessionEvent};
use crate::wire::grpc::gzip;
use crate::wire::grpc::head::{HeadReader, MessageEncoding, RequestMetadata, RpcKind};
use crate::wire::grpc::message::{FramedMessage, MessageAssembler, PREFIX_BYTES, only_message};
use crate::wire::grpc::status::{self, Code, Status};
use crate::wire::h2::account::{MemoryAccount, MemoryPressure, MemoryPurpose};
use crate::wire::h2::connection::{H2Connection, H2Event};
use crate::wire::h2::error::{ClientLimit, H2ErrorCode as ResetCode, LimitCounts};
use crate::wire::h2::streams::StreamId;
use crate::wire::h2::transmit::Transmit;
use etchd_stdx::limits::account::STREAM_BYTES_FREE;
use etchd_stdx::limits::http2::{EVENTS_WAITING_MAX, KEPT_CAPACITY_BYTES, KEPT_EVENTS};
use etchd_stdx::limits::shard::RECEIVE_BUFFER_BYTES;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

mod backlog;
mod http;
mod long;
mod overtaking;
mod responses;

/// The requests of one connection.
#[derive(Debug)]
pub(super) struct RpcSession {
    connection: H2Connection<StreamCall>,
    head: HeadReader,
    deadlines: DeadlineHeap,
    /// The events that the driver has not taken yet.
    events: VecDeque<PendingEvent>,
    /// Requests that wait for the client to read its responses, or that others have overtaken.
    held_calls: VecDeque<PendingEvent>,
    /// How many of the first `held_calls` are known not to overtake.
    held_in_order: usize,
    /// The number of streams that have ended since their events were last dropped.
    ended_streams: usize,
    backlog: WindowBacklog,
    /// Input that arrived while parsing was paused.
    unread: VecDeque<Vec<u8>>,
    message_bytes_max: usize,
    http_body_bytes_max: usize,
    rejection: RejectionHook,
    /// True if non-gRPC requests are accepted.
    accepts_http: bool,
    long: LongMessages,
    /// Events are held back until this time, because too many of the client's requests were reset or failed.
    delayed_until: Option<Monotonic>,
}

/// The deadline of requests that have none.
const NEVER: Monotonic = Monotonic(u64::MAX);

/// How much of a request the application knows.
///
/// ```text
/// Waiting --message (unary)--------------------> Reported
///    +----message (server stream)--> Whole --end--^
///    +----headers (client stream)-----------------^      any --final response--> Responded
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CallPhase {
    /// Only the request's headers were received.
    #[default]
    Waiting,
    /// The only message was received, but not the end of the request.
    Whole,
    /// There is an event for the request.
    Reported,
    /// The application or the session has given the final response. Part of it may still be unsent.
    Responded,
}

/// The state of a stream. There may be tens of thousands, so fields that few streams need are kept separately in
/// `cold`.
#[derive(Debug)]
struct StreamCall {
    route: u16,
    kind: RpcKind,
    encoding: MessageEncoding,
    phase: CallPhase,
    /// True once the application has taken the first event of the request. It gets no events for a request
    /// that ended before.
    delivered: bool,
    head_sent: bool,
    /// True if the response is a single message that is passed in parts.
    in_parts: bool,
    deadline: Monotonic,
    /// The metadata of the request, until the application takes it.
    meta: RequestMetadata,
    assembler: MessageAssembler,
    cold: Option<Box<ColdFields>>,
}

impl Default for StreamCall {
    fn default() -> StreamCall {
        StreamCall {
            route: 0,
            kind: RpcKind::default(),
            encoding: MessageEncoding::default(),
            phase: CallPhase::default(),
            delivered: false,
            head_sent: false,
            in_parts: false,
            deadline: NEVER,
            meta: RequestMetadata::default(),
            assembler: MessageAssembler::default(),
            cold: None,
        }
    }
}

/// Fields that few requests need.
#[derive(Debug, Default)]
struct ColdFields {
    subtype: Box<[u8]>,
    /// The state of a message that is longer than the stream's window.
    long: LongMessage,
    /// The message of a request in the phase `Whole`.
    message: Option<FramedMessage>,
    /// True if the application accepts no messages now.
    is_held: bool,
    /// The unparsed input that arrived while held, and whether it ended the request.
    held_input: Vec<u8>,
    held_end: bool,
    /// The bytes of metadata that the application has taken and may keep, if they are too many to be shared.
    taken_meta_bytes: usize,
    /// Present for a non-gRPC request.
    http: Option<Box<HttpCall>>,
}

impl StreamCall {
    /// The bytes that this request has charged to [`MemoryPurpose::Messages`], excluding its metadata.
    fn message_bytes(&self) -> usize {
        let cold = self.cold.as_ref().map_or(0, |cold| {
            cold.held_input.capacity() + cold.http.as_ref().map_or(0, |http| http.body_capacity())
        });
        self.assembler.kept_bytes() + cold
    }

    /// The bytes that this request has charged to [`MemoryPurpose::Requests`].
    fn request_bytes(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| {
            cold.subtype.len()
                + cold.message.as_ref().map_or(0, |message| message.bytes.len())
                + cold.http.as_ref().map_or(0, |http| http.request_bytes())
        })
    }

    /// The gRPC content subtype, such as `proto` in `application/grpc+proto`. Empty if there is none.
    fn subtype(&self) -> &[u8] {
        self.cold.as_ref().map_or(&[], |cold| &cold.subtype)
    }

    /// True if the request qualifies for the unary fast path: it is gRPC without a content subtype, and has no
    /// metadata charge to release.
    fn can_use_fast_path(&self) -> bool {
        let is_plain =
            |cold: &ColdFields| cold.subtype.is_empty() && cold.http.is_none() && cold.taken_meta_bytes == 0;
        self.cold.as_deref().is_none_or(is_plain)
    }

    /// True while the application has paused this stream's messages with `hold_messages`.
    fn is_held(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.is_held)
    }

    /// The admission state of the incoming message, if that is longer than the stream's window.
    fn long_message_state(&self) -> LongMessage {
        self.cold.as_ref().map_or(LongMessage::None, |cold| cold.long)
    }

    /// The rarely used fields, which are allocated on first use.
    fn cold(&mut self) -> &mut ColdFields {
        self.cold.get_or_insert_default()
    }
}

impl RpcSession {
    pub(super) fn new(config: SessionConfig, now: Monotonic) -> RpcSession {
        RpcSession {
            connection: H2Connection::new(config.h2, now),
            head: HeadReader::new(config.resolver, config.is_traced),
            deadlines: DeadlineHeap::default(),
            events: VecDeque::new(),
            held_calls: VecDeque::new(),
            held_in_order: 0,
            ended_streams: 0,
            backlog: WindowBacklog::default(),
            unread: VecDeque::new(),
            message_bytes_max: config.message_bytes_max,
            http_body_bytes_max: config.http_body_bytes_max,
            rejection: config.rejection,
            accepts_http: config.protocols != AcceptedProtocols::Grpc,
            long: LongMessages::default(),
            delayed_until: None,
        }
    }

    /// Parses the bytes, or queues them in `unread` while reading is paused.
    pub(super) fn handle_bytes(&mut self, now: Monotonic, bytes: &[u8]) {
        for part in bytes.chunks(RECEIVE_BUFFER_BYTES) {
            if self.connection.is_closed() {
                return;
            }
            self.drop_dead_events();
            if self.unread.is_empty() && self.wants_read() {
                self.parse_frames(now, part);
            } else {
                self.connection.account.charge(MemoryPurpose::Events, part.len());
                self.unread.push_back(part.to_vec());
                self.connection.set_input_held(now, true);
            }
        }
    }

    /// Parses one buffer of the input that arrived while reading was paused. Returns false if there is none, or if
    /// reading is still paused.
    pub(super) fn handle_unread(&mut self, now: Monotonic) -> bool {
        self.drop_dead_events();
        if self.unread.is_empty() || !self.wants_read() {
            return false;
        }
        if let Some(part) = self.unread.pop_front() {
            self.connection.account.release(MemoryPurpose::Events, part.len());
            self.parse_frames(now, &part);
        }
        if self.unread.is_empty() {
            self.unread = VecDeque::new();
            self.connection.set_input_held(now, false);
        }
        true
    }

    /// True if input that arrived while reading was paused still waits to be parsed.
    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Parses frames and handles their events. A connection that closes as a result has all its requests cancelled.
    fn parse_frames(&mut self, now: Monotonic, bytes: &[u8]) {
        let mut input = bytes;
        while let Some(received) = self.connection.handle_bytes(now, &mut input, &mut self.head) {
            match received {
                H2Event::Head { stream, key, end } => self.handle_head(now, stream, key, end, &mut input),
                H2Event::Data { key, bytes, end } => self.handle_data(key, bytes, end),
                H2Event::End { key } => self.handle_end(key),
                H2Event::Gone { stream, app } => self.handle_stream_gone(stream, app),
            }
        }
        self.delayed_until = self.connection.delayed_until(now);
        if self.connection.is_closed() {
            self.handle_disconnect();
        } else if self.may_reclaim_window() {
            self.drop_dead_events();
        }
    }

    /// Drops the queued events of ended streams if they are many or may tie up much of the connection's window.
    /// Otherwise they would throttle a client that resets all its requests, so it would never hit the reset limit.
    fn drop_dead_events(&mut self) {
        let live = self.connection.streams_live();
        let are_many =
            self.events.len() >= EVENTS_WAITING_MAX || self.held_calls.len() > 2 * live + KEPT_EVENTS;
        if !(are_many || self.may_reclaim_window()) || mem::take(&mut self.ended_streams) == 0 {
            return;
        }
        self.held_in_order = 0;
        let RpcSession { connection, events, held_calls, .. } = self;
        let mut window_bytes = 0;
        for queue in [events, held_calls] {
            queue.retain(|pending| {
                let is_dead = pending.needs_live_stream() && connection.find(pending.stream).is_none();
                if is_dead {
                    connection.account.release(MemoryPurpose::Events, pending.memory());
                    window_bytes += pending.window_bytes();
                }
                !is_dead
            });
        }
        self.release_window(window_bytes);
    }

    /// The account of the memory used for this connection.
    pub(super) fn account(&mut self) -> &mut MemoryAccount {
        &mut self.connection.account
    }

    /// True if the client reads so slowly that no more large responses should be built for it.
    pub(super) fn is_backlogged(&self) -> bool {
        self.connection.is_backlogged()
    }

    /// Closes the connection, discards the unread input, and cancels all requests.
    pub(super) fn handle_disconnect(&mut self) {
        self.connection.close(ResetCode::NoError, "");
        let unread = mem::take(&mut self.unread).iter().map(Vec::len).sum();
        self.connection.account.release(MemoryPurpose::Events, unread);
        for (stream, call) in self.connection.take_all() {
            self.handle_stream_gone(stream, call);
        }
    }

    /// Ends the requests that are past their deadline, and runs the timers of long messages and of the connection.
    pub(super) fn handle_timeout(&mut self, now: Monotonic) {
        while let Some(stream) = self.deadlines.pop_due(now) {
            self.expire_request(stream, now);
        }
        self.check_long_stall(now);
        self.connection.handle_timeout(now);
        self.delayed_until = self.connection.delayed_until(now);
        if self.connection.is_closed() {
            self.handle_disconnect();
        } else if self.may_reclaim_window() {
            self.drop_dead_events();
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        // A closed connection has no timeouts. One that stayed in the past would keep the event loop busy
        // forever.
        if self.connection.is_closed() {
            return None;
        }
        [self.connection.next_timeout(), self.deadlines.next(), self.delayed_until, self.long.check_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// The next stream for which the application gets a `Writable` event.
    #[inline]
    fn poll_space(&mut self) -> Option<StreamId> {
        while let Some(stream) = self.connection.poll_space() {
            if self.resume_json_response(stream) {
                return Some(stream);
            }
        }
        None
    }

    /// Returns the next event, `Writable` ones first. While the client is throttled for too many resets, returns only
    /// those. Under backpressure, new calls wait in `held_calls`. When it ends, they come before other queued events.
    pub(super) fn poll_event(&mut self) -> Option<SessionEvent> {
        if let Some(stream) = self.poll_space() {
            return Some(SessionEvent::Writable { stream });
        }
        if self.delayed_until.is_some() && !self.connection.is_closed() {
            return None;
        }
        let can_start_calls = self.can_start_calls();
        loop {
            let held = if can_start_calls { pop(&mut self.held_calls) } else { None };
            let pending = match held {
                Some(pending) => {
                    self.held_in_order = self.held_in_order.saturating_sub(1);
                    pending
                }
                None => pop(&mut self.events)?,
            };
            if !can_start_calls && matches!(pending.what, EventKind::Call | EventKind::Http) {
                self.held_calls.push_back(pending);
                continue;
            }
            if let Some(event) = self.take_event(pending) {
                return Some(event);
            }
        }
    }

    /// Peeks at the event that `poll_event` will probably return next.
    pub(super) fn upcoming(&self) -> UpcomingEvent {
        let next = match self.held_calls.front() {
            Some(held) if self.can_start_calls() => Some(held),
            _ => self.events.front(),
        };
        match next {
            Some(PendingEvent { is_compressed: true, .. }) => UpcomingEvent::Unknown,
            Some(PendingEvent {
                what: EventKind::Call | EventKind::Request | EventKind::Message,
                route,
                message,
                ..
            }) => UpcomingEvent::Rpc { route: *route, bytes: message.len() },
            Some(_) | None => UpcomingEvent::NoRpc,
        }
    }

    /// The stream and message of each uncompressed call of the RPC `route` among the first queued events.
    pub(super) fn waiting_calls(&self, route: u16) -> impl Iterator<Item = (StreamId, &[u8])> {
        let is_wanted = move |event: &&PendingEvent| {
            event.what == EventKind::Call && event.route == route && !event.is_compressed
        };
        self.events.iter().take(KEPT_EVENTS).filter(is_wanted).map(|event| (event.stream, &event.message[..]))
    }

    /// True if the client reads its responses fast enough to start new calls.
    fn can_start_calls(&self) -> bool {
        let has_space = self.connection.account.has_space(MemoryPurpose::LongRequests)
            && !self.connection.is_backlogged();
        has_space || self.connection.is_closed()
    }

    /// True if there are deferred calls in `held_calls`, and they can now be delivered.
    pub(super) fn has_calls(&self) -> bool {
        !self.held_calls.is_empty() && self.delayed_until.is_none() && self.can_start_calls()
    }

    /// Converts a dequeued event for the application, and releases its window and memory. A message that cannot be
    /// decompressed fails its request and gives `Undone`. Returns `None` if the stream has ended or its request was
    /// never delivered, but always returns `Cancelled` and `DeadlineExceeded`.
    #[inline(always)]
    fn take_event(&mut self, pending: PendingEvent) -> Option<SessionEvent> {
        let window_bytes = pending.window_bytes();
        self.release_window(window_bytes);
        self.connection.account.release(MemoryPurpose::Events, pending.memory());
        let PendingEvent { message, stream, what, is_compressed, route } = pending;
        match what {
            EventKind::Cancelled => return Some(SessionEvent::Cancelled { stream }),
            EventKind::DeadlineExceeded => return Some(SessionEvent::DeadlineExceeded { stream }),
            EventKind::Call
            | EventKind::Http
            | EventKind::Request
            | EventKind::Message
            | EventKind::HalfClosed => {}
        }
        let key = self.connection.find(stream)?;
        if what == EventKind::Http {
            return self.take_http_event(key, stream, message);
        }
        if what == EventKind::Message {
            // No stream window is returned for the only message of a request, because nothing follows it.
            self.connection.credit_stream(key, window_bytes);
        }
        let call = self.connection.app_mut(key).expect("found alive");
        if matches!(what, EventKind::Call | EventKind::Request) {
            call.delivered = true;
        } else if !call.delivered {
            return None;
        }
        let message = if is_compressed {
            match gzip::inflate(&message, self.message_bytes_max) {
                Ok(inflated) => inflated,
                Err(status) => {
                    if what == EventKind::Call {
                        // The application does not know the request, and nothing was done for it.
                        call.phase = CallPhase::Waiting;
                        call.delivered = false;
                    }
                    self.fail(key, &status);
                    return Some(SessionEvent::Undone { bytes: self.message_bytes_max });
                }
            }
        } else {
            Bytes::from(message)
        };
        Some(match what {
            EventKind::Message => SessionEvent::Message { stream, message },
            EventKind::HalfClosed => SessionEvent::HalfClosed { stream },
            _ => {
                let meta = mem::take(&mut call.meta);
                let bytes = meta.text_bytes();
                // The application may keep large metadata, so it stays charged until the stream ends.
                if bytes > KEPT_CAPACITY_BYTES {
                    call.cold().taken_meta_bytes = bytes;
                    self.connection.account.charge(MemoryPurpose::Watches, bytes);
                }
                self.connection.account.release(MemoryPurpose::Messages, bytes);
                if what == EventKind::Call {
                    SessionEvent::Call { stream, route, meta, message }
                } else {
                    SessionEvent::Request { stream, route, meta }
                }
            }
        })
    }

    /// Appends the next bytes to send, and drops all deadlines once no stream is left.
    pub(super) fn poll_transmit(&mut self, transmit: &mut Transmit) {
        self.connection.poll_transmit(transmit);
        if self.connection.streams_live() == 0 {
            self.deadlines.clear();
        }
    }

    /// The bytes of memory that the connection uses for its client.
    pub(super) fn held_bytes(&self) -> usize {
        self.connection.held_bytes()
    }

    /// The bytes of incomplete messages, and of messages that wait for the end of their request.
    pub(super) fn unfinished_bytes(&self) -> usize {
        self.connection.account.unfinished()
    }

    pub(super) fn set_pressure(&mut self, pressure: MemoryPressure) {
        self.connection.pressure = pressure;
    }

    /// The counts of how often the client has hit each limit.
    pub(super) fn limit_counts(&mut self) -> &mut LimitCounts {
        &mut self.connection.bounds
    }

    /// True if the client has sent nothing yet.
    pub(super) fn is_silent(&self) -> bool {
        self.connection.is_silent()
    }

    pub(super) fn is_in_handshake(&self) -> bool {
        self.connection.is_in_handshake()
    }

    pub(super) fn wants_transmit(&self) -> bool {
        self.connection.wants_transmit()
    }

    /// False while too much output or too many events are queued. Both drain without further frames from the client,
    /// so pausing reads cannot deadlock.
    pub(super) fn wants_read(&self) -> bool {
        self.connection.wants_read() && self.events.len() < EVENTS_WAITING_MAX
    }

    /// Pauses a stream's message events. Its input is buffered unparsed until `release_messages`.
    pub(super) fn hold_messages(&mut self, stream: StreamId) {
        let Some(key) = self.find_outstanding(stream) else { return };
        self.connection.app_mut(key).expect("found alive").cold().is_held = true;
    }

    /// Resumes a stream that `hold_messages` paused, and parses its buffered input. Returns false if it was not
    /// paused.
    pub(super) fn release_messages(&mut self, stream: StreamId) -> bool {
        let Some(key) = self.find_outstanding(stream) else { return false };
        let call = self.connection.app_mut(key).expect("found alive");
        if !call.is_held() {
            return false;
        }
        let cold = call.cold();
        cold.is_held = false;
        let (input, end) = (mem::take(&mut cold.held_input), mem::take(&mut cold.held_end));
        self.connection.account.release(MemoryPurpose::Messages, input.capacity());
        self.assemble_messages(key, &input, end, 0);
        true
    }

    pub(super) fn is_closed(&self) -> bool {
        self.connection.is_closed()
    }

    /// Begins a graceful shutdown with GOAWAY. The client has until `until` to confirm that it sends no more
    /// requests.
    pub(super) fn go_away_graceful(&mut self, until: Monotonic) {
        self.connection.go_away_graceful(until);
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.connection.unsent_bytes()
    }

    /// The current lengths of the session's queues, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn queues(&self) -> super::SessionQueues {
        let (output_bytes, control_replies) = self.connection.output_queue();
        super::SessionQueues {
            unsent_bytes: self.connection.unsent_bytes(),
            output_bytes,
            control_replies,
            events: self.events.len(),
            unfinished_bytes: self.connection.account.held(MemoryPurpose::Messages),
        }
    }

    #[cfg(any(test, feature = "internals"))]
    pub(super) fn streams_live(&self) -> usize {
        self.connection.streams_live()
    }

    #[cfg(test)]
    pub(super) fn deadlines_len(&self) -> usize {
        self.deadlines.len()
    }

    /// The name, current size and limit of each bounded resource.
    #[cfg(test)]
    pub(super) fn resource_levels(&mut self, now: Monotonic) -> Vec<(&'static str, usize, usize)> {
        let mut levels = self.connection.resource_levels(now);
        let account = &self.connection.account;
        let uses = [("requests", MemoryPurpose::Requests), ("answers", MemoryPurpose::Responses)];
        levels.extend(uses.map(|(name, what)| (name, account.held(what), account.bytes_max(what))));
        let messages = account.held(MemoryPurpose::Messages);
        levels.push(("messages", messages, etchd_stdx::limits::shard::HELD_BYTES_MAX));
        levels.push(("events", self.events.len(), EVENTS_WAITING_MAX));
        levels
    }

    #[cfg(any(test, feature = "internals"))]
    pub(super) fn counters(&self) -> crate::wire::h2::connection::H2Counters {
        self.connection.counters
    }

    /// How many more response bytes may be queued on a stream now, or 0 if it has ended.
    pub(super) fn stream_space(&mut self, stream: StreamId) -> usize {
        let key = self.connection.find(stream);
        key.map_or(0, |key| self.connection.stream_space(key).saturating_sub(self.json_unwritten(key)))
    }

    /// The response bytes queued on a stream, including those not yet converted to JSON; 0 if it has ended.
    pub(super) fn stream_unsent(&mut self, stream: StreamId) -> usize {
        let key = self.connection.find(stream);
        key.map_or(0, |key| self.connection.stream_unsent(key) + self.json_unwritten(key))
    }

    /// Requests a `Writable` event, from the JSON exchange if the stream has one. False if the stream has ended.
    pub(super) fn want_space(&mut self, stream: StreamId) -> bool {
        let key = self.connection.find(stream);
        if let Some(key) = key
            && !self.update_json_response(key, |json| json.wants_space = true)
        {
            self.connection.want_space(key);
        }
        key.is_some()
    }

    /// Resets a stream with RST_STREAM and releases its memory. The application gets no event for this.
    pub(super) fn reset(&mut self, stream: StreamId, code: ResetCode) {
        if let Some(key) = self.connection.find(stream)
            && let Some(call) = self.connection.reset(key, code)
        {
            self.ended_streams += 1;
            self.release_memory(&call);
        }
    }

    /// Handles the headers of a request: passes a non-gRPC one on as HTTP, rejects an invalid one with trailers,
    /// and reports a client stream at once. If a unary message follows in `input`, that is consumed too. `end` is
    /// true if the request has no body.
    fn handle_head(&mut self, now: Monotonic, stream: StreamId, key: SlabKey, end: bool, input: &mut &[u8]) {
        if self.accepts_http
            && let Some(request) = self.head.take_http()
        {
            return self.open_http(key, request, end);
        }
        let accepted = match self.head.finish(now) {
            Ok(accepted) => accepted,
            Err(rejected) => {
                let Status { code, text } = &rejected.status;
                let block = status::trailers_only_block(rejected.http_status, &rejected.subtype, *code, text);
                self.connection.send_head(key, &block, true);
                return;
            }
        };
        self.set_deadline(key, stream, accepted.deadline);
        let call = self.connection.app_mut(key).expect("just opened");
        call.route = accepted.route;
        call.kind = accepted.kind;
        call.encoding = accepted.encoding;
        if !accepted.subtype.is_empty() {
            call.cold().subtype = accepted.subtype;
        }
        call.meta = accepted.meta;
        let (meta_bytes, request_bytes) = (call.meta.text_bytes(), call.request_bytes());
        if call.kind == RpcKind::ClientStream {
            call.phase = CallPhase::Reported;
            self.connection.set_endless(key);
            self.push(stream, EventKind::Request);
        }
        if meta_bytes + request_bytes > 0 {
            self.connection.account.charge(MemoryPurpose::Messages, meta_bytes);
            self.connection.account.charge(MemoryPurpose::Requests, request_bytes);
            if !end {
                self.enforce_memory_limits(key);
            }
        }
        if end {
            return self.handle_end(key);
        }
        if accepted.kind == RpcKind::Unary {
            self.read_only_message(stream, key, accepted.route, input);
        }
    }

    /// The fast path that most requests take: reads the message of a unary request without the assembler, if it is
    /// the rest of the request, is uncompressed, and is complete at the front of `input`.
    fn read_only_message(&mut self, stream: StreamId, key: SlabKey, route: u16, input: &mut &[u8]) {
        let bytes_max = self.message_bytes_max;
        let only = |body| only_message(body).filter(|message| message.len() <= bytes_max);
        let Some(message) = self.connection.read_whole_body(key, input, only) else { return };
        self.connection.app_mut(key).expect("it has a body").phase = CallPhase::Reported;
        self.queue(PendingEvent {
            message: message.into(),
            stream,
            what: EventKind::Call,
            route,
            is_compressed: false,
        });
    }

    /// Passes a DATA frame's bytes to the HTTP body or the message assembler, or buffers them while the stream is
    /// paused. `end` is the END_STREAM flag.
    fn handle_data(&mut self, key: SlabKey, bytes: &[u8], end: bool) {
        match self.connection.app_mut(key) {
            Some(call) if call.http().is_some() => self.append_body(key, bytes, end),
            Some(call) if call.is_held() => {
                let before = call.message_bytes();
                let cold = call.cold();
                cold.held_input.extend_from_slice(bytes);
                cold.held_end |= end;
                let after = call.message_bytes();
                self.connection.account.change(MemoryPurpose::Messages, before, after);
                // Only the connection's window is given back. The stream's window stays smaller by these
                // bytes.
                self.connection.credit(bytes.len() as i64);
                self.enforce_memory_limits(key);
            }
            Some(_) | None => self.assemble_messages(key, bytes, end, bytes.len()),
        }
    }

    /// Assembles messages from a part of a gRPC body, and returns flow-control window for all bytes except those of
    /// queued events. `owed` is how many of `bytes` have not been returned to the connection window yet.
    fn assemble_messages(&mut self, key: SlabKey, bytes: &[u8], end: bool, owed: usize) {
        let mut input = bytes;
        // The bytes whose memory is free again, minus those held by queued events.
        let mut owed = owed as i64;
        // The bytes for the stream's window. Those of incomplete messages are not given back yet.
        let mut owed_stream = 0;
        while !input.is_empty() {
            let Some(call) = self.connection.app_mut(key) else { break };
            // Like in grpc-go, a unary request is not read after its only message.
            if call.phase == CallPhase::Responded
                || call.kind == RpcKind::Unary && call.phase == CallPhase::Reported
            {
                owed_stream += input.len();
                break;
            }
            let before = call.assembler.kept_bytes();
            let fed = call.assembler.feed(&mut input, self.message_bytes_max);
            let after = call.assembler.kept_bytes();
            let is_whole = matches!(fed, Ok(Some(_)));
            let long = call
                .cold
                .as_mut()
                .filter(|_| is_whole)
                .map_or(LongMessage::None, |cold| mem::take(&mut cold.long));
            self.connection.account.change(MemoryPurpose::Messages, before, after);
            match fed {
                Ok(None) => {}
                Ok(Some(framed)) => {
                    let length = PREFIX_BYTES + framed.bytes.len();
                    let held = self.handle_message(key, framed);
                    owed -= held as i64;
                    owed_stream += length - held;
                    self.release_long_message(long);
                }
                Err(too_long) => {
                    let max = self.message_bytes_max;
                    let text = format!("grpc: received message larger than max ({} vs. {max})", too_long.0);
                    self.connection.bounds.note(ClientLimit::MessageBytes);
                    self.fail(key, &Status::new(Code::ResourceExhausted, text));
                    break;
                }
            }
        }
        if owed != 0 {
            self.connection.credit(owed);
        }
        if owed_stream > 0 {
            self.connection.credit_stream(key, owed_stream);
        }
        if end {
            self.handle_end(key);
        } else {
            self.enforce_memory_limits(key);
        }
        self.request_long_window(key);
    }

    /// Rejects a request that holds memory if its connection, its client or the shard is over its limit.
    fn enforce_memory_limits(&mut self, key: SlabKey) {
        let Some(call) = self.connection.app(key) else { return };
        let request_bytes = call.request_bytes();
        let own = call.message_bytes() + call.meta.text_bytes() + request_bytes;
        if own == 0 {
            return;
        }
        let account = &self.connection.account;
        if request_bytes > 0
            && !account.has_space(MemoryPurpose::Requests)
            && account.held(MemoryPurpose::Requests) > request_bytes
        {
            return self.reset_for_memory(key, ClientLimit::KeptBytes);
        }
        match self.connection.pressure.rejects(own, account.unfinished()) {
            None => {}
            // Keepalives have no limit, and the application rejects the other streams when it takes them.
            Some(ClientLimit::ClientBytes)
                if call.kind == RpcKind::ClientStream && call.message_bytes() <= STREAM_BYTES_FREE => {}
            Some(ClientLimit::ClientBytes) if call.http().is_some() => {
                self.reject_http(key, ClientLimit::ClientBytes)
            }
            Some(ClientLimit::ClientBytes) => {
                self.connection.bounds.note(ClientLimit::ClientBytes);
                self.fail(key, &Status::new(Code::ResourceExhausted, MemoryPressure::CLIENT_TEXT));
            }
            Some(bound) => self.reset_for_memory(key, bound),
        }
    }

    /// Releases a request's memory from the connection's account.
    fn release_memory(&mut self, call: &StreamCall) {
        self.connection
            .account
            .release(MemoryPurpose::Messages, call.message_bytes() + call.meta.text_bytes());
        self.connection.account.release(MemoryPurpose::Requests, call.request_bytes());
        if let Some(cold) = &call.cold {
            self.connection.account.release(MemoryPurpose::Watches, cold.taken_meta_bytes);
        }
        if let Some(http) = call.http() {
            let (purpose, bytes) = http.charged();
            self.connection.account.release(purpose, bytes);
        }
        self.release_long_message(call.long_message_state());
    }

    /// Queues the event for a complete message. Returns the bytes of flow-control window to withhold until the event
    /// is taken, or 0 without an event. A server-streaming RPC's message waits for the end of the request, and a
    /// second message fails the RPC.
    fn handle_message(&mut self, key: SlabKey, framed: FramedMessage) -> usize {
        let call = self.connection.app_mut(key).expect("called for a live stream");
        if let Err(status) = check_compressed_flag(framed.flag, call.encoding) {
            self.fail(key, &status);
            return 0;
        }
        let held = PREFIX_BYTES + framed.bytes.len();
        match (call.kind, call.phase) {
            (RpcKind::ServerStream, CallPhase::Waiting) => {
                let bytes = framed.bytes.len();
                call.cold().message = Some(framed);
                call.phase = CallPhase::Whole;
                self.connection.account.charge(MemoryPurpose::Requests, bytes);
                // The window is given back at once, because the message only waits for the end of the
                // request, and no other may follow.
                0
            }
            (RpcKind::ServerStream, CallPhase::Whole | CallPhase::Reported | CallPhase::Responded) => {
                let text =
                    "cardinality violation: received multiple request messages for non-client-streaming RPC";
                self.fail(key, &Status::new(Code::Internal, text));
                0
            }
            (RpcKind::ClientStream, _) => {
                let stream = self.connection.stream_of(key).expect("alive");
                self.push_message(stream, EventKind::Message, framed);
                held
            }
            (RpcKind::Unary, _) => {
                self.queue_call(key, framed);
                held
            }
        }
    }

    /// Queues the `Call` event of a unary or server-streaming request.
    fn queue_call(&mut self, key: SlabKey, framed: FramedMessage) {
        let stream = self.connection.stream_of(key).expect("called for a live stream");
        self.connection.app_mut(key).expect("called for a live stream").phase = CallPhase::Reported;
        self.push_message(stream, EventKind::Call, framed);
    }

    /// Handles the client's half-close. Queues the `Call` of a server-streaming RPC or `HalfClosed`, and fails a
    /// request whose message is missing or incomplete. During `hold_messages`, this is deferred.
    fn handle_end(&mut self, key: SlabKey) {
        let Some(stream) = self.connection.stream_of(key) else { return };
        let call = self.connection.app_mut(key).expect("alive");
        if call.http().is_some() {
            return self.end_http(key);
        }
        if call.is_held() {
            call.cold().held_end = true;
            return;
        }
        let (kind, phase, inside) = (call.kind, call.phase, call.assembler.is_mid_message());
        match (kind, phase) {
            (_, CallPhase::Responded) | (RpcKind::Unary, CallPhase::Reported) => {}
            // grpc-go reports these errors with the code Unknown for unary requests, and with Internal for
            // others.
            (RpcKind::Unary, _) => {
                let text = if inside { "unexpected EOF" } else { "EOF" };
                self.fail(key, &Status::new(Code::Unknown, text));
            }
            (_, _) if inside => self.fail(key, &Status::new(Code::Internal, "unexpected EOF")),
            (RpcKind::ServerStream, CallPhase::Whole) => {
                let framed = call.cold().message.take().expect("Whole has the message");
                self.connection.account.release(MemoryPurpose::Requests, framed.bytes.len());
                // The event may wait for a long time, so it holds the connection's window from now on.
                let held = PREFIX_BYTES + framed.bytes.len();
                self.connection.credit(-(held as i64));
                self.queue_call(key, framed);
            }
            (RpcKind::ServerStream, CallPhase::Waiting) => {
                let text = "cardinality violation: received no request message from non-client-streaming RPC";
                self.fail(key, &Status::new(Code::Internal, text));
            }
            (RpcKind::ServerStream, CallPhase::Reported) => {}
            (RpcKind::ClientStream, _) => self.push(stream, EventKind::HalfClosed),
        }
    }

    /// Releases the memory of a stream that was reset or lost. Queues `Cancelled` if the application knows the
    /// request and has not responded.
    fn handle_stream_gone(&mut self, stream: StreamId, call: StreamCall) {
        self.release_memory(&call);
        if call.phase == CallPhase::Reported && call.delivered {
            self.push(stream, EventKind::Cancelled);
        }
        self.ended_streams += 1;
    }

    /// Resets a request because the connection or the shard holds too much memory for its clients.
    fn reset_for_memory(&mut self, key: SlabKey, bound: ClientLimit) {
        let Some(stream) = self.connection.stream_of(key) else { return };
        // No work was done for a request that the application has not seen, so the client may retry it.
        let code = match self.connection.app(key).expect("alive").phase {
            CallPhase::Waiting | CallPhase::Whole => ResetCode::RefusedStream,
            CallPhase::Reported | CallPhase::Responded => ResetCode::EnhanceYourCalm,
        };
        self.connection.bounds.note(bound);
        if let Some(call) = self.connection.reset(key, code) {
            self.handle_stream_gone(stream, call);
        }
        self.connection.charge_reset();
    }

    /// Schedules the expiry of a request, whose `stream` is in the slot `key`. Does nothing without a deadline.
    #[inline]
    fn set_deadline(&mut self, key: SlabKey, stream: StreamId, deadline: Option<Monotonic>) {
        let Some(deadline) = deadline else { return };
        let live = self.connection.streams_live();
        let connection = &mut self.connection;
        self.deadlines.push(deadline, stream, live, |stream| connection.find(stream).is_some());
        self.connection.app_mut(key).expect("found alive").deadline = deadline;
    }

    /// Ends a request whose deadline has passed with `DeadlineExceeded`. The application gets an event if it knows
    /// the request and has not responded.
    fn expire_request(&mut self, stream: StreamId, now: Monotonic) {
        let Some(key) = self.connection.find(stream) else { return };
        let call = self.connection.app(key).expect("found alive");
        if call.deadline > now {
            return;
        }
        let reported = call.phase == CallPhase::Reported && call.delivered;
        const TEXT: &str = "context deadline exceeded";
        if self.has_json(key) {
            self.end_json(key, Code::DeadlineExceeded, TEXT);
        } else {
            // This also applies if the response is complete but blocked by flow control, because the client cannot
            // read it in time.
            self.abort_response(key, ResetCode::Cancel, Code::DeadlineExceeded, TEXT);
        }
        if reported {
            self.push(stream, EventKind::DeadlineExceeded);
        }
    }

    /// Queues an event that has no message.
    fn push(&mut self, stream: StreamId, what: EventKind) {
        self.push_message(stream, what, FramedMessage { flag: 0, bytes: Box::default() });
    }

    /// Queues an event that carries the message `framed`.
    fn push_message(&mut self, stream: StreamId, what: EventKind, framed: FramedMessage) {
        let call = self.connection.find(stream).and_then(|key| self.connection.app(key));
        let route = call.map_or(0, |call| call.route);
        self.queue(PendingEvent {
            message: framed.bytes,
            stream,
            what,
            route,
            is_compressed: framed.flag != 0,
        });
    }

    /// Queues an event, charges its memory to the connection, and counts the flow-control window that it withholds.
    #[inline]
    fn queue(&mut self, pending: PendingEvent) {
        self.connection.account.charge(MemoryPurpose::Events, pending.memory());
        self.backlog.add(pending.window_bytes());
        self.events.push_back(pending);
    }
}

/// Validates a message's compressed flag against the call's encoding, like `checkRecvPayload` of grpc-go.
fn check_compressed_flag(flag: u8, encoding: MessageEncoding) -> Result<(), Status> {
    match (flag, encoding) {
        (0, _) | (1, MessageEncoding::Gzip) => Ok(()),
        (1, MessageEncoding::Identity) => {
            Err(Status::new(Code::Internal, "grpc: compressed flag set with identity or empty encoding"))
        }
        (flag, _) => {
            Err(Status::new(Code::Internal, format!("grpc: received unexpected payload format {flag}")))
        }
    }
}
