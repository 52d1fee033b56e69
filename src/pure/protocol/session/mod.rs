//! One client connection: turns received bytes into requests, and responses into bytes to send.
//!
//! Owns: the protocol state of the connection (HTTP/2 or HTTP/1, detected from the first bytes), incomplete
//! messages, request deadlines, and events that the application has not taken yet.
//! Always true: every stream that the application knows ends exactly once, either by the application's final
//! response, or by `Cancelled` or `DeadlineExceeded`. Responses to streams that have ended are dropped silently.
//! Events that are not taken hold back the client's flow-control windows, so their memory is bounded.
//! Not here: the meaning of an RPC, sockets and TLS.
//!
//! In each turn, the driver calls `handle_bytes` or `handle_timeout`, and then `poll_event` until it returns
//! `None` (or until the driver has enough). After `None` it calls `handle_unread`, and repeats both as long as
//! that returns true. It calls `poll_transmit` whenever its last write has completed, and then checks
//! `wants_close`, `wants_read` and `next_timeout`.

mod deadlines;
mod events;
mod http1;
mod json;
mod rpc;
mod socket;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;

use crate::wire::grpc::head::{Resolved, Resolver};
use crate::wire::h2;
use crate::wire::h2::frame::{PREFACE, looks_like_tls};
use etchd_stdx::limits::http2::{DRAIN_IDLE_MILLISECONDS, HANDSHAKE_SECONDS, HTTP_BODY_BYTES_MAX};
use etchd_stdx::limits::request::{ENVELOPE_BYTES, REQUEST_BYTES_MAX_DEFAULT};
use etchd_stdx::time::Monotonic;

pub use crate::wire::grpc::head::{Meta, RpcKind, Texts};
pub use crate::wire::grpc::status::{Code, Status};
pub use crate::wire::h2::account::{Account, MemoryPurpose, Pressure};
pub use crate::wire::h2::connection::Counters;
pub use crate::wire::h2::error::{Bound, Bounds, Code as ResetCode};
pub use crate::wire::h2::guard::PingPolicy;
pub use crate::wire::h2::streams::StreamId;
pub use crate::wire::h2::transmit::{Part, Piece, SharedBytes, SharedMemory, Transmit};
pub use events::Upcoming;
pub use http1::{HttpRequest, HttpVersion, Rejection, reject_in_text};
use json::HttpWriter;

pub use json::{JsonCall, JsonMessage, JsonWriter};
pub use socket::{TextReader, Unreadable, Upgrade};

/// The settings that the operator and the application choose.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Settings for streams, PINGs and keepalive.
    pub h2: h2::connection::Config,
    /// The maximum size of a received message in bytes: `--max-request-bytes` plus the envelope.
    pub message_bytes_max: usize,
    /// The maximum size of an HTTP request body in bytes.
    pub http_body_bytes_max: usize,
    /// Finds an RPC in the application's table.
    pub resolver: Resolver,
    /// Chooses the response to an HTTP request that the session rejects.
    pub rejection: Rejection,
    /// The protocols that this listener accepts.
    pub protocols: Protocols,
    /// True if the application wants [`Meta::trace`].
    pub is_traced: bool,
}

/// The protocols that a listener accepts. `--listen-client-http-urls` separates them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocols {
    /// Both protocols. The first bytes of a connection decide.
    Both,
    /// Only gRPC is accepted.
    Grpc,
    /// Everything but gRPC is accepted. A gRPC client gets an unknown service error.
    Http,
}

impl Config {
    /// The defaults of etcd, with the application's table of RPCs.
    pub fn new(resolver: Resolver) -> Config {
        Config {
            h2: h2::connection::Config::default(),
            message_bytes_max: REQUEST_BYTES_MAX_DEFAULT + ENVELOPE_BYTES,
            http_body_bytes_max: HTTP_BODY_BYTES_MAX,
            resolver,
            rejection: http1::reject_in_text,
            protocols: Protocols::Both,
            is_traced: false,
        }
    }
}

impl Default for Config {
    /// The settings of a listener without RPCs.
    fn default() -> Config {
        Config::new(|_| Resolved::UnknownService)
    }
}

/// The lengths of a session's queues.
#[cfg(any(test, feature = "testing"))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    /// Response bytes that wait to be sent.
    pub unsent_bytes: usize,
    /// The part of `unsent_bytes` that does not wait for a flow-control window.
    pub output_bytes: usize,
    /// The number of acknowledgements and resets in `output_bytes`.
    pub control_replies: usize,
    /// The number of events that were not taken yet.
    pub events: usize,
    /// The bytes of incomplete messages.
    pub unfinished_bytes: usize,
}

/// An event for the application.
#[derive(Debug)]
pub enum SessionEvent {
    /// A request with a single message. For a unary RPC, the event is emitted as soon as the message is complete;
    /// for a server-streaming RPC, when the request has ended. The application responds with `send_unary`, or with
    /// `send_message` and `send_status`.
    Call {
        /// The stream for the response.
        stream: StreamId,
        /// The number of the RPC in the application's table.
        route: u16,
        /// The metadata of the request.
        meta: Meta,
        /// The decompressed message.
        message: Bytes,
    },
    /// The start of a client-streaming request.
    Request {
        /// The stream for the response.
        stream: StreamId,
        /// The number of the RPC in the application's table.
        route: u16,
        /// The metadata of the request.
        meta: Meta,
    },
    /// The next message of a client-streaming request.
    Message {
        /// The stream of the request.
        stream: StreamId,
        /// The decompressed message.
        message: Bytes,
    },
    /// The end of a client-streaming request. No further messages follow.
    HalfClosed {
        /// The stream of the request.
        stream: StreamId,
    },
    /// The response is no longer wanted, because the client reset the stream, violated the protocol or
    /// disconnected.
    Cancelled {
        /// The stream of the request.
        stream: StreamId,
    },
    /// The request's deadline has passed. The client has already been notified.
    DeadlineExceeded {
        /// The stream of the request.
        stream: StreamId,
    },
    /// A stream has space again, after a call to `want_space`.
    Writable {
        /// The stream of the request.
        stream: StreamId,
    },
    /// A message was decompressed for a request that then failed. The client has already been notified.
    Undone {
        /// The approximate number of decompressed bytes.
        bytes: usize,
    },
    /// A non-gRPC request. The application responds with `respond`, or treats it as an RPC with `begin_json`.
    Http {
        /// The stream for the response.
        stream: StreamId,
        /// The complete request.
        request: HttpRequest,
    },
}

/// One client connection.
#[derive(Debug)]
pub struct Session {
    config: Config,
    protocol: Protocol,
    /// The limits that the client hit before the protocol was known.
    bounds: Bounds,
}

/// ```text
/// Sniffing --preface--> Http2 ----> Closed
///     +-----else------> Http1 --------^
/// ```
#[derive(Debug)]
enum Protocol {
    /// All bytes so far are the first `matched` bytes of the HTTP/2 preface. The first one sets the deadline.
    Sniffing {
        matched: usize,
        deadline: Option<Monotonic>,
        /// During shutdown: the deadline for the first bytes, and the grace period for HTTP/2.
        drain: Option<(Monotonic, Duration)>,
    },
    Http2(Box<rpc::Rpc>),
    Http1(Box<http1::Http1>),
    Closed,
}

impl Session {
    /// The session of a connection that was just accepted. It sends nothing before the client's first bytes.
    pub fn new(config: Config, now: Monotonic) -> Session {
        let protocol = match config.protocols {
            Protocols::Both | Protocols::Http => {
                Protocol::Sniffing { matched: 0, deadline: None, drain: None }
            }
            Protocols::Grpc => Protocol::Http2(Box::new(rpc::Rpc::new(config, now))),
        };
        Session { config, protocol, bounds: Bounds::default() }
    }

    /// Handles bytes from the client.
    pub fn handle_bytes(&mut self, now: Monotonic, bytes: &[u8]) {
        if let Protocol::Sniffing { matched, deadline, drain } = self.protocol {
            self.sniff(now, matched, deadline, bytes);
            drain.into_iter().for_each(|(_, timeout)| self.go_away_graceful(now, timeout));
            return;
        }
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.handle_bytes(now, bytes),
            Protocol::Http1(http1) => http1.handle_bytes(now, bytes),
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// Continues with input that was received but not parsed yet. The driver calls this after `poll_event`
    /// has returned None. Returns false if there is no such input, or if it still has to wait.
    pub fn handle_unread(&mut self, now: Monotonic) -> bool {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.handle_unread(now),
            Protocol::Sniffing { .. } | Protocol::Http1(_) | Protocol::Closed => false,
        }
    }

    /// True if there is input that was received but not parsed yet.
    pub fn has_unread(&self) -> bool {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.has_unread(),
            Protocol::Sniffing { .. } | Protocol::Http1(_) | Protocol::Closed => false,
        }
    }

    /// Stops the events for messages of this request, except for those that are already queued. The client
    /// has to wait when the stream's window is used up.
    pub fn hold_messages(&mut self, stream: StreamId) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.hold_messages(stream),
            Protocol::Http1(http1) => http1.hold_messages(stream),
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// Ends the effect of [`Session::hold_messages`]. Returns false if there was none.
    pub fn release_messages(&mut self, stream: StreamId) -> bool {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.release_messages(stream),
            Protocol::Http1(http1) => http1.release_messages(stream),
            Protocol::Sniffing { .. } | Protocol::Closed => false,
        }
    }

    /// Handles a client that has closed its side of the connection, or a failed socket. Requests are cancelled,
    /// except that a pending unary response over HTTP/1 is still sent.
    pub fn handle_disconnect(&mut self) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.handle_disconnect(),
            Protocol::Http1(http1) => http1.handle_disconnect(),
            Protocol::Sniffing { .. } | Protocol::Closed => self.protocol = Protocol::Closed,
        }
    }

    /// Handles a timeout. The driver calls this at `next_timeout` or later.
    pub fn handle_timeout(&mut self, now: Monotonic) {
        match &mut self.protocol {
            Protocol::Sniffing { drain: Some((until, _)), .. } if *until <= now => {
                self.protocol = Protocol::Closed
            }
            Protocol::Sniffing { deadline, .. } if deadline.is_some_and(|at| at <= now) => {
                self.bounds.note(Bound::Handshake);
                self.protocol = Protocol::Closed;
            }
            Protocol::Sniffing { .. } | Protocol::Closed => {}
            Protocol::Http2(rpc) => rpc.handle_timeout(now),
            Protocol::Http1(http1) => http1.handle_timeout(now),
        }
    }

    /// The time of the next call of `handle_timeout`.
    pub fn next_timeout(&self) -> Option<Monotonic> {
        match &self.protocol {
            Protocol::Sniffing { deadline, drain, .. } => drain.map(|(until, _)| until).or(*deadline),
            Protocol::Http2(rpc) => rpc.next_timeout(),
            Protocol::Http1(http1) => http1.next_timeout(),
            Protocol::Closed => None,
        }
    }

    /// The account of the memory held for this client, once the protocol is known.
    pub fn account(&mut self) -> Option<&mut Account> {
        match &mut self.protocol {
            Protocol::Http2(rpc) => Some(rpc.account()),
            Protocol::Http1(http1) => Some(&mut http1.account),
            Protocol::Sniffing { .. } | Protocol::Closed => None,
        }
    }

    /// True if requests that were waiting for the client to read responses can continue. `poll_event` returns
    /// them.
    pub fn has_calls(&self) -> bool {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.has_calls(),
            Protocol::Sniffing { .. } | Protocol::Http1(_) | Protocol::Closed => false,
        }
    }

    /// True if the client reads so slowly that no more large responses should be built for it.
    pub fn is_backlogged(&self) -> bool {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.is_backlogged(),
            Protocol::Sniffing { .. } | Protocol::Http1(_) | Protocol::Closed => false,
        }
    }

    /// Returns the next event. Not taking events applies backpressure to the client. Also returns `None` while the
    /// client is behind on reading its responses.
    pub fn poll_event(&mut self) -> Option<SessionEvent> {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.poll_event(),
            Protocol::Http1(http1) => http1.poll_event(),
            Protocol::Sniffing { .. } | Protocol::Closed => None,
        }
    }

    /// Returns the next event, skipping the calls that must keep their order. `may_overtake` gets the route,
    /// metadata and message of a call, and is called once per call. The skipped calls stay for `poll_event`.
    pub fn poll_overtaking(
        &mut self,
        may_overtake: impl Fn(u16, &Meta, &[u8]) -> bool,
    ) -> Option<SessionEvent> {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.poll_overtaking(may_overtake),
            Protocol::Sniffing { .. } | Protocol::Http1(_) | Protocol::Closed => None,
        }
    }

    /// Lets the client keep sending short messages although waiting calls fill the connection's window. Call it
    /// again after more calls have arrived.
    pub fn extend_window(&mut self) {
        if let Protocol::Http2(rpc) = &mut self.protocol {
            rpc.extend_window();
        }
    }

    /// Previews what `poll_event` will probably return, so that the caller can decide whether it may go first.
    pub fn upcoming(&self) -> Upcoming {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.upcoming(),
            Protocol::Http1(http1) if http1.json.is_some() || http1.socket.is_some() => Upcoming::Unknown,
            Protocol::Http1(_) | Protocol::Sniffing { .. } | Protocol::Closed => Upcoming::NoRpc,
        }
    }

    /// The streams and messages of the next calls of an RPC that `poll_event` will probably return.
    pub fn waiting_calls(&self, route: u16) -> impl Iterator<Item = (StreamId, &[u8])> {
        let rpc = match &self.protocol {
            Protocol::Http2(rpc) => Some(rpc),
            Protocol::Sniffing { .. } | Protocol::Http1(_) | Protocol::Closed => None,
        };
        rpc.into_iter().flat_map(move |rpc| rpc.waiting_calls(route))
    }

    /// Appends the next bytes to send, as far as flow-control windows and the limits of `transmit` allow.
    pub fn poll_transmit(&mut self, transmit: &mut Transmit) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.poll_transmit(transmit),
            Protocol::Http1(http1) => http1.poll_transmit(transmit),
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// True if `poll_transmit` has something to send.
    pub fn wants_transmit(&self) -> bool {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.wants_transmit(),
            Protocol::Http1(http1) => http1.wants_transmit(),
            Protocol::Sniffing { .. } | Protocol::Closed => false,
        }
    }

    /// True if `poll_transmit` must be called again although it produced nothing, because it is measuring a long
    /// message in slices.
    pub fn is_measuring(&self) -> bool {
        matches!(&self.protocol, Protocol::Http1(http1) if http1.is_measuring())
    }

    /// False if the socket should not be read now, because the client does not read its responses or sends too
    /// many requests at once. Bytes that are passed anyway are kept unparsed.
    pub fn wants_read(&self) -> bool {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.wants_read(),
            Protocol::Http1(http1) => http1.wants_read(),
            Protocol::Sniffing { .. } => true,
            Protocol::Closed => false,
        }
    }

    /// True if the session has ended. `poll_transmit` may still return the last bytes.
    pub fn is_closed(&self) -> bool {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.is_closed(),
            Protocol::Http1(http1) => http1.is_closed(),
            Protocol::Sniffing { .. } => false,
            Protocol::Closed => true,
        }
    }

    /// True if the client is known to speak HTTP/2.
    pub fn is_http2(&self) -> bool {
        matches!(self.protocol, Protocol::Http2(_))
    }

    /// True if the socket should be closed: the session has ended, and everything was passed on to be sent.
    pub fn wants_close(&self) -> bool {
        self.is_closed() && !self.wants_transmit()
    }

    /// Begins to shut down: new requests are rejected, open ones are completed, and then the session closes.
    ///
    /// An HTTP/2 client has `timeout` to confirm that it sends no more. HTTP/1 has no way to warn a client, whose
    /// next request may be in flight. So an idle connection stays open briefly, and a request on it gets a
    /// response with `Connection: close`.
    pub fn go_away_graceful(&mut self, now: Monotonic, timeout: Duration) {
        let idle_until = now + Duration::from_millis(DRAIN_IDLE_MILLISECONDS);
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.go_away_graceful(now + timeout),
            Protocol::Http1(http1) => http1.go_away_graceful(idle_until),
            Protocol::Sniffing { drain, .. } => *drain = Some((idle_until, timeout)),
            Protocol::Closed => {}
        }
    }

    /// Sends the complete response to a successful unary RPC from contiguous memory. This is the fastest path.
    pub fn send_unary(&mut self, stream: StreamId, message: &[u8]) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.send_unary(stream, message),
            Protocol::Http1(http1) => {
                http1.send_pieces(stream, vec![Piece::from(message.to_vec())]);
                http1.send_status(stream, Code::Ok, "");
            }
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// Sends the complete response to a successful unary RPC in pieces. Long pieces are not copied.
    pub fn send_unary_pieces(&mut self, stream: StreamId, pieces: Vec<Piece>) {
        self.send_message_pieces(stream, pieces);
        self.send_status(stream, Code::Ok, "");
    }

    /// Sends the next message of a response from contiguous memory.
    pub fn send_message(&mut self, stream: StreamId, message: &[u8]) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.send_message(stream, message),
            Protocol::Http1(http1) => http1.send_pieces(stream, vec![Piece::from(message.to_vec())]),
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// Sends the next message of a response in pieces.
    pub fn send_message_pieces(&mut self, stream: StreamId, pieces: Vec<Piece>) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.send_pieces(stream, pieces),
            Protocol::Http1(http1) => http1.send_pieces(stream, pieces),
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// Begins the only message of a response. Its `length` bytes must follow through [`Session::append_pieces`]
    /// before anything else, and the response can no longer fail. Returns false, and does nothing, if the client
    /// wants a compressed response. The message must then be passed whole.
    pub fn begin_message(&mut self, stream: StreamId, length: usize) -> bool {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.begin_message(stream, length),
            Protocol::Http1(http1) => {
                http1.begin_message(stream, length);
                true
            }
            Protocol::Sniffing { .. } | Protocol::Closed => true,
        }
    }

    /// Sends the next bytes of the message that was begun.
    pub fn append_pieces(&mut self, stream: StreamId, pieces: Vec<Piece>) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.append_pieces(stream, pieces),
            Protocol::Http1(http1) => http1.append_pieces(stream, pieces),
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// Ends a response after the queued messages. If there were no messages, only trailers are sent.
    pub fn send_status(&mut self, stream: StreamId, code: Code, text: &str) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.send_status(stream, code, text),
            Protocol::Http1(http1) => http1.send_status(stream, code, text),
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// Ends a response without a status. The application gets no event for this.
    pub fn reset(&mut self, stream: StreamId, code: ResetCode) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.reset(stream, code),
            Protocol::Http1(http1) => http1.reset(stream),
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// How many more bytes should be queued on a stream now, at most. This is not enforced. 0 for a stream that
    /// has ended.
    pub fn stream_space(&mut self, stream: StreamId) -> usize {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.stream_space(stream),
            Protocol::Http1(http1) => http1.stream_space(stream),
            Protocol::Sniffing { .. } | Protocol::Closed => 0,
        }
    }

    /// The number of bytes that are queued on a stream. 0 for a stream that has ended.
    pub fn stream_unsent(&mut self, stream: StreamId) -> usize {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.stream_unsent(stream),
            Protocol::Http1(http1) => http1.stream_unsent(stream),
            Protocol::Sniffing { .. } | Protocol::Closed => 0,
        }
    }

    /// The streams that may have unsent pieces. The time grows with the number of all streams.
    pub fn unsent_streams(&self) -> Vec<StreamId> {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.unsent_streams(),
            Protocol::Http1(http1) => vec![http1.last_stream],
            Protocol::Sniffing { .. } | Protocol::Closed => Vec::new(),
        }
    }

    /// A number that changes when the client reads from an HTTP/2 stream. `None` if the stream has nothing to
    /// send.
    pub fn stream_progress(&mut self, stream: StreamId) -> Option<u64> {
        let Protocol::Http2(rpc) = &mut self.protocol else { return None };
        rpc.stream_progress(stream)
    }

    /// Passes the unsent pieces of a stream to `visit`, which may replace shared memory by a copy of itself.
    pub fn visit_unsent(&mut self, stream: StreamId, visit: impl FnMut(&mut [Piece])) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.visit_unsent(stream, visit),
            Protocol::Http1(http1) if http1.last_stream == stream => {
                http1.json.iter_mut().flat_map(|json| json.pieces()).for_each(visit);
            }
            Protocol::Http1(_) | Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// True if a stream has no unsent response bytes.
    pub fn has_sent(&mut self, stream: StreamId) -> bool {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.stream_unsent(stream) == 0,
            // An HTTP/1 exchange ends as soon as its response is queued.
            Protocol::Http1(_) | Protocol::Sniffing { .. } | Protocol::Closed => self.unsent_bytes() == 0,
        }
    }

    /// Requests one [`SessionEvent::Writable`] for when half of the stream's queue is free. Returns false if the
    /// stream has ended, in which case no event follows.
    pub fn want_space(&mut self, stream: StreamId) -> bool {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.want_space(stream),
            Protocol::Http1(http1) => http1.want_space(stream),
            Protocol::Sniffing { .. } | Protocol::Closed => false,
        }
    }

    /// Treats an HTTP request as an RPC. The application gets events for it, and responds as to any other RPC.
    pub fn begin_json(&mut self, stream: StreamId, call: JsonCall) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.begin_json(stream, call),
            Protocol::Http1(http1) if http1.last_stream == stream => http1.begin_json(stream, call),
            Protocol::Http1(_) | Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// Treats the current request of an HTTP/1 connection as an RPC whose requests and responses follow over
    /// WebSocket. `call` has no messages and no fields.
    pub fn begin_socket(&mut self, stream: StreamId, call: JsonCall, upgrade: Upgrade) {
        match &mut self.protocol {
            Protocol::Http1(http1) if http1.last_stream == stream => {
                http1.begin_socket(stream, call, upgrade)
            }
            Protocol::Http1(_) | Protocol::Http2(_) | Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// True if a request has neither got its final response nor been reset.
    pub fn is_outstanding(&mut self, stream: StreamId) -> bool {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.find_outstanding(stream).is_some(),
            Protocol::Http1(http1) => http1.last_stream == stream && http1.is_responding(),
            Protocol::Sniffing { .. } | Protocol::Closed => false,
        }
    }

    /// Responds to an HTTP request. The session adds the headers that depend on the connection and on the length
    /// of the body.
    pub fn respond(
        &mut self,
        now: Monotonic,
        stream: StreamId,
        status: u16,
        fields: &[(&str, &str)],
        body: Bytes,
    ) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.respond(stream, status, fields, body),
            Protocol::Http1(http1) if http1.last_stream == stream => {
                http1.respond(status, fields, body);
                http1.resume(now);
            }
            Protocol::Http1(_) | Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// The response bytes that wait to be sent.
    pub fn unsent_bytes(&self) -> usize {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.unsent_bytes(),
            Protocol::Http1(http1) => http1.unsent_bytes(),
            Protocol::Sniffing { .. } | Protocol::Closed => 0,
        }
    }

    /// The current lengths of the queues, for the test that checks that memory is bounded.
    #[cfg(any(test, feature = "testing"))]
    pub fn queues(&self) -> Queues {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.queues(),
            Protocol::Sniffing { .. } | Protocol::Http1(_) | Protocol::Closed => {
                Queues { unsent_bytes: self.unsent_bytes(), ..Queues::default() }
            }
        }
    }

    /// The approximate number of bytes held for the client: requests in progress, messages, and unsent responses.
    pub fn held_bytes(&self) -> usize {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.held_bytes(),
            Protocol::Http1(http1) => http1.held_bytes(),
            Protocol::Sniffing { .. } | Protocol::Closed => 0,
        }
    }

    /// The part of `held_bytes` that belongs to requests that the client has begun but not completed.
    pub fn unfinished_bytes(&self) -> usize {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.unfinished_bytes(),
            Protocol::Http1(http1) => http1.unfinished_bytes(),
            Protocol::Sniffing { .. } | Protocol::Closed => 0,
        }
    }

    /// Sets the memory pressure. Under pressure, incoming requests that need more memory may be rejected.
    pub fn set_pressure(&mut self, pressure: Pressure) {
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.set_pressure(pressure),
            Protocol::Http1(http1) => http1.pressure = pressure,
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// True if the client has sent nothing yet, or speaks HTTP/1 and is between two requests. There is no
    /// time limit for that, and nothing is lost if such a connection is closed.
    pub fn is_silent(&self) -> bool {
        match &self.protocol {
            Protocol::Sniffing { matched, .. } => *matched == 0,
            Protocol::Http2(rpc) => rpc.is_silent(),
            Protocol::Http1(http1) => http1.is_silent(),
            Protocol::Closed => false,
        }
    }

    /// True from the client's first byte until it has shown that it speaks the protocol, by a preface and both
    /// SETTINGS frames or by the headers of a first HTTP/1 request.
    pub fn is_in_handshake(&self) -> bool {
        match &self.protocol {
            Protocol::Sniffing { matched, .. } => *matched > 0,
            Protocol::Http2(rpc) => rpc.is_in_handshake(),
            Protocol::Http1(http1) => http1.is_in_handshake(),
            Protocol::Closed => false,
        }
    }

    /// Adds how often the client has hit each limit since the last call, in the order of [`Bound::ALL`].
    pub fn drain_bounds(&mut self, totals: &mut [u64; Bound::ALL.len()]) {
        self.bounds.drain_into(totals);
        match &mut self.protocol {
            Protocol::Http2(rpc) => rpc.bounds().drain_into(totals),
            Protocol::Http1(http1) => http1.bounds().drain_into(totals),
            Protocol::Sniffing { .. } | Protocol::Closed => {}
        }
    }

    /// The number of requests in progress.
    #[cfg(any(test, feature = "internals"))]
    pub fn requests_live(&self) -> usize {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.streams_live(),
            Protocol::Http1(http1) => usize::from(http1.is_responding()),
            Protocol::Sniffing { .. } | Protocol::Closed => 0,
        }
    }

    /// The counters for metrics. All are zero for HTTP/1.
    #[cfg(any(test, feature = "internals"))]
    pub fn counters(&self) -> Counters {
        match &self.protocol {
            Protocol::Http2(rpc) => rpc.counters(),
            Protocol::Sniffing { .. } | Protocol::Http1(_) | Protocol::Closed => Counters::default(),
        }
    }

    fn sniff(&mut self, now: Monotonic, matched: usize, deadline: Option<Monotonic>, bytes: &[u8]) {
        let expected = &PREFACE[matched..];
        let count = expected.len().min(bytes.len());
        if bytes[..count] != expected[..count] {
            if matched == 0 && looks_like_tls(bytes) {
                self.bounds.note(Bound::Tls);
            }
            let mut http1 =
                Box::new(http1::Http1::new(self.config.http_body_bytes_max, self.config.rejection, now));
            http1.handle_bytes(now, &PREFACE[..matched]);
            http1.handle_bytes(now, bytes);
            self.protocol = Protocol::Http1(http1);
        } else if count < expected.len() {
            let deadline = deadline.or((count > 0).then(|| now + Duration::from_secs(HANDSHAKE_SECONDS)));
            self.protocol = Protocol::Sniffing { matched: matched + count, deadline, drain: None };
        } else {
            let config = match self.config.protocols {
                Protocols::Http => Config { resolver: |_| Resolved::UnknownService, ..self.config },
                Protocols::Both | Protocols::Grpc => self.config,
            };
            let mut rpc = Box::new(rpc::Rpc::new(config, now));
            rpc.handle_bytes(now, PREFACE);
            rpc.handle_bytes(now, &bytes[count..]);
            self.protocol = Protocol::Http2(rpc);
        }
    }
}
