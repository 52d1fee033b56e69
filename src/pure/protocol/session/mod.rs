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

use crate::wire::grpc::head::{PathResolver, ResolvedPath};
use crate::wire::h2;
use crate::wire::h2::frame::{PREFACE, looks_like_tls};
use etchd_stdx::limits::http2::{DRAIN_IDLE_MILLISECONDS, HANDSHAKE_SECONDS, HTTP_BODY_BYTES_MAX};
use etchd_stdx::limits::request::{ENVELOPE_BYTES, REQUEST_BYTES_MAX_DEFAULT};
use etchd_stdx::time::Monotonic;

pub use crate::wire::grpc::head::{MetadataValues, RequestMetadata, RpcKind};
pub use crate::wire::grpc::status::{Code, Status};
pub use crate::wire::h2::account::{MemoryAccount, MemoryPressure, MemoryPurpose};
pub use crate::wire::h2::connection::H2Counters;
pub use crate::wire::h2::error::{ClientLimit, H2ErrorCode as ResetCode, LimitCounts};
pub use crate::wire::h2::guard::PingPolicy;
pub use crate::wire::h2::streams::StreamId;
pub use crate::wire::h2::transmit::{ResponsePiece, SharedBytes, SharedMemory, Transmit, TransmitPart};
pub use events::UpcomingEvent;
pub use http1::{HttpRequest, HttpVersion, RejectionHook, reject_in_text};
use json::HttpWriter;

pub use json::{JsonCall, JsonMessage, JsonWriter};
pub use socket::{SocketTextError, SocketUpgrade, TextReader};

/// The settings that the operator and the application choose.
#[derive(Clone, Copy, Debug)]
pub struct SessionConfig {
    /// Settings for streams, PINGs and keepalive.
    pub h2: h2::connection::H2Config,
    /// The maximum size of a received message in bytes: `--max-request-bytes` plus the envelope.
    pub message_bytes_max: usize,
    /// The maximum size of an HTTP request body in bytes.
    pub http_body_bytes_max: usize,
    /// Finds an RPC in the application's table.
    pub resolver: PathResolver,
    /// Chooses the response to an HTTP request that the session rejects.
    pub rejection: RejectionHook,
    /// The protocols that this listener accepts.
    pub protocols: AcceptedProtocols,
    /// True if the application wants [`RequestMetadata::trace`].
    pub is_traced: bool,
}

/// The protocols that a listener accepts. `--listen-client-http-urls` separates them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptedProtocols {
    /// Both protocols. The first bytes of a connection decide.
    Both,
    /// Only gRPC is accepted.
    Grpc,
    /// Everything but gRPC is accepted. A gRPC client gets an unknown service error.
    Http,
}

impl SessionConfig {
    /// The defaults of etcd, with the application's table of RPCs.
    pub fn new(resolver: PathResolver) -> SessionConfig {
        SessionConfig {
            h2: h2::connection::H2Config::default(),
            message_bytes_max: REQUEST_BYTES_MAX_DEFAULT + ENVELOPE_BYTES,
            http_body_bytes_max: HTTP_BODY_BYTES_MAX,
            resolver,
            rejection: http1::reject_in_text,
            protocols: AcceptedProtocols::Both,
            is_traced: false,
        }
    }
}

impl Default for SessionConfig {
    /// The settings of a listener without RPCs.
    fn default() -> SessionConfig {
        SessionConfig::new(|_| ResolvedPath::UnknownService)
    }
}

/// The lengths of a session's queues.
#[cfg(any(test, feature = "testing"))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionQueues {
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
        meta: RequestMetadata,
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
        meta: RequestMetadata,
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
    config: SessionConfig,
    protocol: SessionProtocol,
    /// The limits that the client hit before the protocol was known.
    bounds: LimitCounts,
}

/// ```text
/// Sniffing --preface--> Http2 ----> Closed
///     +-----else------> Http1 --------^
/// ```
#[derive(Debug)]
enum SessionProtocol {
    /// All bytes so far are the first `matched` bytes of the HTTP/2 preface. The first one sets the deadline.
    Sniffing {
        matched: usize,
        deadline: Option<Monotonic>,
        /// During shutdown: the deadline for the first bytes, and the grace period for HTTP/2.
        drain: Option<(Monotonic, Duration)>,
    },
    Http2(Box<rpc::RpcSession>),
    Http1(Box<http1::Http1Session>),
    Closed,
}

impl Session {
    /// The session of a connection that was just accepted. It sends nothing before the client's first bytes.
    pub fn new(config: SessionConfig, now: Monotonic) -> Session {
        let protocol = match config.protocols {
            AcceptedProtocols::Both | AcceptedProtocols::Http => {
                SessionProtocol::Sniffing { matched: 0, deadline: None, drain: None }
            }
            AcceptedProtocols::Grpc => SessionProtocol::Http2(Box::new(rpc::RpcSession::new(config, now))),
        };
        Session { config, protocol, bounds: LimitCounts::default() }
    }

    /// Handles bytes from the client.
    pub fn handle_bytes(&mut self, now: Monotonic, bytes: &[u8]) {
        if let SessionProtocol::Sniffing { matched, deadline, drain } = self.protocol {
            self.detect_protocol(now, matched, deadline, bytes);
            drain.into_iter().for_each(|(_, timeout)| self.go_away_graceful(now, timeout));
            return;
        }
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.handle_bytes(now, bytes),
            SessionProtocol::Http1(http1) => http1.handle_bytes(now, bytes),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// Continues with input that was received but not parsed yet. The driver calls this after `poll_event`
    /// has returned None. Returns false if there is no such input, or if it still has to wait.
    pub fn handle_unread(&mut self, now: Monotonic) -> bool {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.handle_unread(now),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Http1(_) | SessionProtocol::Closed => false,
        }
    }

    /// True if there is input that was received but not parsed yet.
    pub fn has_unread(&self) -> bool {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.has_unread(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Http1(_) | SessionProtocol::Closed => false,
        }
    }

    /// Pauses the message events of this stream, except for those that are already queued. Flow control then blocks
    /// the client once the stream's window is used up.
    pub fn hold_messages(&mut self, stream: StreamId) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.hold_messages(stream),
            SessionProtocol::Http1(http1) => http1.hold_messages(stream),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// Resumes the events that [`Session::hold_messages`] paused. Returns false if they were not paused.
    pub fn release_messages(&mut self, stream: StreamId) -> bool {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.release_messages(stream),
            SessionProtocol::Http1(http1) => http1.release_messages(stream),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => false,
        }
    }

    /// Handles a client that has closed its side of the connection, or a failed socket. Requests are cancelled,
    /// except that a pending unary response over HTTP/1 is still sent.
    pub fn handle_disconnect(&mut self) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.handle_disconnect(),
            SessionProtocol::Http1(http1) => http1.handle_disconnect(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {
                self.protocol = SessionProtocol::Closed
            }
        }
    }

    /// Handles a timeout. The driver calls this at `next_timeout` or later.
    pub fn handle_timeout(&mut self, now: Monotonic) {
        match &mut self.protocol {
            SessionProtocol::Sniffing { drain: Some((until, _)), .. } if *until <= now => {
                self.protocol = SessionProtocol::Closed
            }
            SessionProtocol::Sniffing { deadline, .. } if deadline.is_some_and(|at| at <= now) => {
                self.bounds.note(ClientLimit::Handshake);
                self.protocol = SessionProtocol::Closed;
            }
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
            SessionProtocol::Http2(rpc) => rpc.handle_timeout(now),
            SessionProtocol::Http1(http1) => http1.handle_timeout(now),
        }
    }

    /// When `handle_timeout` must be called next, if at all.
    pub fn next_timeout(&self) -> Option<Monotonic> {
        match &self.protocol {
            SessionProtocol::Sniffing { deadline, drain, .. } => drain.map(|(until, _)| until).or(*deadline),
            SessionProtocol::Http2(rpc) => rpc.next_timeout(),
            SessionProtocol::Http1(http1) => http1.next_timeout(),
            SessionProtocol::Closed => None,
        }
    }

    /// The account of the memory held for this client, once the protocol is known.
    pub fn account(&mut self) -> Option<&mut MemoryAccount> {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => Some(rpc.account()),
            SessionProtocol::Http1(http1) => Some(&mut http1.account),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => None,
        }
    }

    /// True if `poll_event` can now return calls that were deferred, for example by backpressure.
    pub fn has_calls(&self) -> bool {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.has_calls(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Http1(_) | SessionProtocol::Closed => false,
        }
    }

    /// True if the client reads so slowly that no more large responses should be built for it.
    pub fn is_backlogged(&self) -> bool {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.is_backlogged(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Http1(_) | SessionProtocol::Closed => false,
        }
    }

    /// Returns the next event. Not taking events applies backpressure to the client. Also returns `None` while the
    /// client is behind on reading its responses.
    pub fn poll_event(&mut self) -> Option<SessionEvent> {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.poll_event(),
            SessionProtocol::Http1(http1) => http1.poll_event(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => None,
        }
    }

    /// Like `poll_event`, but returns a call only if `may_overtake(route, metadata, message)` lets it pass the calls
    /// before it. Each call is checked once, and the skipped ones stay queued for `poll_event`.
    pub fn poll_overtaking(
        &mut self,
        may_overtake: impl Fn(u16, &RequestMetadata, &[u8]) -> bool,
    ) -> Option<SessionEvent> {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.poll_overtaking(may_overtake),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Http1(_) | SessionProtocol::Closed => None,
        }
    }

    /// Grants extra connection window while queued calls fill it, so that the client can still send short messages
    /// such as lease keepalives. Call it again after more calls have arrived.
    pub fn extend_window(&mut self) {
        if let SessionProtocol::Http2(rpc) = &mut self.protocol {
            rpc.extend_window();
        }
    }

    /// Peeks at the event that `poll_event` will probably return next, so that the caller can prioritize it.
    pub fn upcoming(&self) -> UpcomingEvent {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.upcoming(),
            SessionProtocol::Http1(http1) if http1.json.is_some() || http1.socket.is_some() => {
                UpcomingEvent::Unknown
            }
            SessionProtocol::Http1(_) | SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {
                UpcomingEvent::NoRpc
            }
        }
    }

    /// Peeks at the first queued, uncompressed calls of the RPC `route`, and yields the stream and message of each.
    pub fn waiting_calls(&self, route: u16) -> impl Iterator<Item = (StreamId, &[u8])> {
        let rpc = match &self.protocol {
            SessionProtocol::Http2(rpc) => Some(rpc),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Http1(_) | SessionProtocol::Closed => None,
        };
        rpc.into_iter().flat_map(move |rpc| rpc.waiting_calls(route))
    }

    /// Appends the next bytes to send, as far as flow-control windows and the limits of `transmit` allow.
    pub fn poll_transmit(&mut self, transmit: &mut Transmit) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.poll_transmit(transmit),
            SessionProtocol::Http1(http1) => http1.poll_transmit(transmit),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// True if `poll_transmit` has something to send.
    pub fn wants_transmit(&self) -> bool {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.wants_transmit(),
            SessionProtocol::Http1(http1) => http1.wants_transmit(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => false,
        }
    }

    /// True while the JSON length of a long HTTP/1 message is being computed in slices. `poll_transmit` must then be
    /// called again even if it produced nothing.
    pub fn is_measuring(&self) -> bool {
        matches!(&self.protocol, SessionProtocol::Http1(http1) if http1.is_measuring())
    }

    /// False if the socket should not be read now, because the client does not read its responses or sends too
    /// many requests at once. Bytes that are passed anyway are kept unparsed.
    pub fn wants_read(&self) -> bool {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.wants_read(),
            SessionProtocol::Http1(http1) => http1.wants_read(),
            SessionProtocol::Sniffing { .. } => true,
            SessionProtocol::Closed => false,
        }
    }

    /// True if the session has ended. `poll_transmit` may still return the last bytes.
    pub fn is_closed(&self) -> bool {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.is_closed(),
            SessionProtocol::Http1(http1) => http1.is_closed(),
            SessionProtocol::Sniffing { .. } => false,
            SessionProtocol::Closed => true,
        }
    }

    /// True if the client is known to speak HTTP/2.
    pub fn is_http2(&self) -> bool {
        matches!(self.protocol, SessionProtocol::Http2(_))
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
            SessionProtocol::Http2(rpc) => rpc.go_away_graceful(now + timeout),
            SessionProtocol::Http1(http1) => http1.go_away_graceful(idle_until),
            SessionProtocol::Sniffing { drain, .. } => *drain = Some((idle_until, timeout)),
            SessionProtocol::Closed => {}
        }
    }

    /// Sends the complete response to a successful unary RPC from contiguous memory. This is the fastest path.
    pub fn send_unary(&mut self, stream: StreamId, message: &[u8]) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.send_unary(stream, message),
            SessionProtocol::Http1(http1) => {
                http1.send_pieces(stream, vec![ResponsePiece::from(message.to_vec())]);
                http1.send_status(stream, Code::Ok, "");
            }
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// Sends the complete response to a successful unary RPC in pieces. Long pieces are not copied.
    pub fn send_unary_pieces(&mut self, stream: StreamId, pieces: Vec<ResponsePiece>) {
        self.send_message_pieces(stream, pieces);
        self.send_status(stream, Code::Ok, "");
    }

    /// Sends the next message of a response from contiguous memory.
    pub fn send_message(&mut self, stream: StreamId, message: &[u8]) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.send_message(stream, message),
            SessionProtocol::Http1(http1) => {
                http1.send_pieces(stream, vec![ResponsePiece::from(message.to_vec())])
            }
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// Sends the next message of a response in pieces.
    pub fn send_message_pieces(&mut self, stream: StreamId, pieces: Vec<ResponsePiece>) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.send_pieces(stream, pieces),
            SessionProtocol::Http1(http1) => http1.send_pieces(stream, pieces),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// Begins the only message of a response. Its `length` bytes must follow through [`Session::append_pieces`]
    /// before anything else, and the response can no longer fail. Returns false, and does nothing, if the client
    /// wants a compressed response. The message must then be passed whole.
    pub fn begin_message(&mut self, stream: StreamId, length: usize) -> bool {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.begin_message(stream, length),
            SessionProtocol::Http1(http1) => {
                http1.begin_message(stream, length);
                true
            }
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => true,
        }
    }

    /// Sends the next bytes of the message that was begun.
    pub fn append_pieces(&mut self, stream: StreamId, pieces: Vec<ResponsePiece>) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.append_pieces(stream, pieces),
            SessionProtocol::Http1(http1) => http1.append_pieces(stream, pieces),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// Ends a response after the queued messages. If there were no messages, only trailers are sent.
    pub fn send_status(&mut self, stream: StreamId, code: Code, text: &str) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.send_status(stream, code, text),
            SessionProtocol::Http1(http1) => http1.send_status(stream, code, text),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// Ends a response without a status. The application gets no event for this.
    pub fn reset(&mut self, stream: StreamId, code: ResetCode) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.reset(stream, code),
            SessionProtocol::Http1(http1) => http1.reset(stream),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// How many more bytes may be queued on a stream now, or 0 if it has ended. The limit is only advisory.
    pub fn stream_space(&mut self, stream: StreamId) -> usize {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.stream_space(stream),
            SessionProtocol::Http1(http1) => http1.stream_space(stream),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => 0,
        }
    }

    /// The number of bytes that are queued on a stream. 0 for a stream that has ended.
    pub fn stream_unsent(&mut self, stream: StreamId) -> usize {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.stream_unsent(stream),
            SessionProtocol::Http1(http1) => http1.stream_unsent(stream),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => 0,
        }
    }

    /// The streams that may have unsent response data. This scans all streams.
    pub fn unsent_streams(&self) -> Vec<StreamId> {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.unsent_streams(),
            SessionProtocol::Http1(http1) => vec![http1.last_stream],
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => Vec::new(),
        }
    }

    /// A number that changes when the client reads from an HTTP/2 stream. `None` if the stream has nothing to
    /// send.
    pub fn stream_progress(&mut self, stream: StreamId) -> Option<u64> {
        let SessionProtocol::Http2(rpc) = &mut self.protocol else { return None };
        rpc.stream_progress(stream)
    }

    /// Passes a stream's unsent pieces to `visit`, which may replace shared pieces with copies to release their
    /// memory.
    pub fn visit_unsent(&mut self, stream: StreamId, visit: impl FnMut(&mut [ResponsePiece])) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.visit_unsent(stream, visit),
            SessionProtocol::Http1(http1) if http1.last_stream == stream => {
                http1.json.iter_mut().flat_map(|json| json.unconverted_pieces_mut()).for_each(visit);
            }
            SessionProtocol::Http1(_) | SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// True if a stream has no unsent response bytes.
    pub fn has_sent(&mut self, stream: StreamId) -> bool {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.stream_unsent(stream) == 0,
            // An HTTP/1 exchange ends as soon as its response is queued.
            SessionProtocol::Http1(_) | SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {
                self.unsent_bytes() == 0
            }
        }
    }

    /// Requests one [`SessionEvent::Writable`] for when half of the stream's queue is free. Returns false if the
    /// stream has ended, in which case no event follows.
    pub fn want_space(&mut self, stream: StreamId) -> bool {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.want_space(stream),
            SessionProtocol::Http1(http1) => http1.want_space(stream),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => false,
        }
    }

    /// Treats an HTTP request as an RPC. The application gets events for it, and responds as to any other RPC.
    pub fn begin_json(&mut self, stream: StreamId, call: JsonCall) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.begin_json(stream, call),
            SessionProtocol::Http1(http1) if http1.last_stream == stream => http1.begin_json(stream, call),
            SessionProtocol::Http1(_) | SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// Treats the current request of an HTTP/1 connection as an RPC whose requests and responses follow over
    /// WebSocket. `call` has no messages and no fields.
    pub fn begin_socket(&mut self, stream: StreamId, call: JsonCall, upgrade: SocketUpgrade) {
        match &mut self.protocol {
            SessionProtocol::Http1(http1) if http1.last_stream == stream => {
                http1.begin_socket(stream, call, upgrade)
            }
            SessionProtocol::Http1(_)
            | SessionProtocol::Http2(_)
            | SessionProtocol::Sniffing { .. }
            | SessionProtocol::Closed => {}
        }
    }

    /// True if a request has neither got its final response nor been reset.
    pub fn is_outstanding(&mut self, stream: StreamId) -> bool {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.find_outstanding(stream).is_some(),
            SessionProtocol::Http1(http1) => http1.last_stream == stream && http1.is_responding(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => false,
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
            SessionProtocol::Http2(rpc) => rpc.respond(stream, status, fields, body),
            SessionProtocol::Http1(http1) if http1.last_stream == stream => {
                http1.respond(status, fields, body);
                http1.start_next_request(now);
            }
            SessionProtocol::Http1(_) | SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// The response bytes that wait to be sent.
    pub fn unsent_bytes(&self) -> usize {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.unsent_bytes(),
            SessionProtocol::Http1(http1) => http1.unsent_bytes(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => 0,
        }
    }

    /// The current lengths of the queues, for the test that checks that memory is bounded.
    #[cfg(any(test, feature = "testing"))]
    pub fn queues(&self) -> SessionQueues {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.queues(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Http1(_) | SessionProtocol::Closed => {
                SessionQueues { unsent_bytes: self.unsent_bytes(), ..SessionQueues::default() }
            }
        }
    }

    /// The approximate number of bytes held for the client: requests in progress, messages, and unsent responses.
    pub fn held_bytes(&self) -> usize {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.held_bytes(),
            SessionProtocol::Http1(http1) => http1.held_bytes(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => 0,
        }
    }

    /// The part of `held_bytes` that belongs to requests that the client has begun but not completed.
    pub fn unfinished_bytes(&self) -> usize {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.unfinished_bytes(),
            SessionProtocol::Http1(http1) => http1.unfinished_bytes(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => 0,
        }
    }

    /// Sets the memory pressure. Under pressure, incoming requests that need more memory may be rejected.
    pub fn set_pressure(&mut self, pressure: MemoryPressure) {
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.set_pressure(pressure),
            SessionProtocol::Http1(http1) => http1.pressure = pressure,
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// True if the client has sent nothing yet, or speaks HTTP/1 and is between two requests. There is no
    /// time limit for that, and nothing is lost if such a connection is closed.
    pub fn is_silent(&self) -> bool {
        match &self.protocol {
            SessionProtocol::Sniffing { matched, .. } => *matched == 0,
            SessionProtocol::Http2(rpc) => rpc.is_silent(),
            SessionProtocol::Http1(http1) => http1.is_silent(),
            SessionProtocol::Closed => false,
        }
    }

    /// True from the client's first byte until it has shown that it speaks the protocol, by a preface and both
    /// SETTINGS frames or by the headers of a first HTTP/1 request.
    pub fn is_in_handshake(&self) -> bool {
        match &self.protocol {
            SessionProtocol::Sniffing { matched, .. } => *matched > 0,
            SessionProtocol::Http2(rpc) => rpc.is_in_handshake(),
            SessionProtocol::Http1(http1) => http1.is_in_handshake(),
            SessionProtocol::Closed => false,
        }
    }

    /// Adds how often the client has hit each limit since the last call, in the order of [`ClientLimit::ALL`].
    pub fn drain_limit_counts(&mut self, totals: &mut [u64; ClientLimit::ALL.len()]) {
        self.bounds.drain_into(totals);
        match &mut self.protocol {
            SessionProtocol::Http2(rpc) => rpc.limit_counts().drain_into(totals),
            SessionProtocol::Http1(http1) => http1.limit_counts().drain_into(totals),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => {}
        }
    }

    /// The number of requests in progress.
    #[cfg(any(test, feature = "internals"))]
    pub fn requests_live(&self) -> usize {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.streams_live(),
            SessionProtocol::Http1(http1) => usize::from(http1.is_responding()),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Closed => 0,
        }
    }

    /// The counters for metrics. All are zero for HTTP/1.
    #[cfg(any(test, feature = "internals"))]
    pub fn counters(&self) -> H2Counters {
        match &self.protocol {
            SessionProtocol::Http2(rpc) => rpc.counters(),
            SessionProtocol::Sniffing { .. } | SessionProtocol::Http1(_) | SessionProtocol::Closed => {
                H2Counters::default()
            }
        }
    }

    /// Detects the protocol: a mismatch with the HTTP/2 preface selects HTTP/1, and a complete preface HTTP/2. The
    /// first `matched` bytes of the preface arrived earlier. The new session gets all bytes so far.
    fn detect_protocol(&mut self, now: Monotonic, matched: usize, deadline: Option<Monotonic>, bytes: &[u8]) {
        let expected = &PREFACE[matched..];
        let count = expected.len().min(bytes.len());
        if bytes[..count] != expected[..count] {
            if matched == 0 && looks_like_tls(bytes) {
                self.bounds.note(ClientLimit::Tls);
            }
            let mut http1 = Box::new(http1::Http1Session::new(
                self.config.http_body_bytes_max,
                self.config.rejection,
                now,
            ));
            http1.handle_bytes(now, &PREFACE[..matched]);
            http1.handle_bytes(now, bytes);
            self.protocol = SessionProtocol::Http1(http1);
        } else if count < expected.len() {
            let deadline = deadline.or((count > 0).then(|| now + Duration::from_secs(HANDSHAKE_SECONDS)));
            self.protocol = SessionProtocol::Sniffing { matched: matched + count, deadline, drain: None };
        } else {
            let config = match self.config.protocols {
                AcceptedProtocols::Http => {
                    SessionConfig { resolver: |_| ResolvedPath::UnknownService, ..self.config }
                }
                AcceptedProtocols::Both | AcceptedProtocols::Grpc => self.config,
            };
            let mut rpc = Box::new(rpc::RpcSession::new(config, now));
            rpc.handle_bytes(now, PREFACE);
            rpc.handle_bytes(now, &bytes[count..]);
            self.protocol = SessionProtocol::Http2(rpc);
        }
    }
}
