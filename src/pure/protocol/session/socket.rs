//! RPCs over WebSocket, which web pages use for streams. An HTTP/1 request upgrades the connection, and from then
//! on both sides send frames: the client's messages are JSON requests, and each response is a message.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;

use super::http1::Http1Session;
use super::json::{JsonCall, JsonExchange};
use super::{Code, MemoryPressure, RequestMetadata, RpcKind, SessionEvent, StreamId};
use crate::wire::h2::error::ClientLimit;
use crate::wire::websocket::{
    self, CloseReason, SocketFrame, close_reply_payload, kind, read_frame, write_frame,
};
use etchd_stdx::limits::http2::FRAME_BYTES_MAX;

/// Converts the messages of a client to requests in protobuf. A message may have several requests, or a part
/// of one.
pub trait TextReader: fmt::Debug + Send {
    /// Appends the text of the next WebSocket message.
    fn append(&mut self, text: Vec<u8>);

    /// Returns the next request, if it is complete.
    ///
    /// # Errors
    /// The reason why no further request can be read.
    fn take(&mut self) -> Result<Option<Bytes>, SocketTextError>;

    /// The number of appended text bytes that are not yet parsed into requests.
    fn unread(&self) -> usize;

    /// The bytes of memory that the reader uses.
    fn held_bytes(&self) -> usize;
}

/// Why a text is not a request. Each variant has the text for the status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SocketTextError {
    /// It is not valid.
    Invalid(String),
    /// It ends the RPC with this code, even in a stream of requests.
    Rejected(Code, String),
}

/// What a WebSocket needs besides its RPC.
#[derive(Debug)]
pub struct SocketUpgrade {
    /// The headers of the `101 Switching Protocols` response.
    pub fields: Vec<(&'static str, String)>,
    /// Reads the messages of the client.
    pub reader: Box<dyn TextReader>,
}

/// The state of a connection that is a WebSocket.
#[derive(Debug)]
pub(super) struct WebSocket {
    stream: StreamId,
    route: u16,
    /// `None` once the RPC takes no further requests. Later messages are ignored.
    reader: Option<Box<dyn TextReader>>,
    /// The metadata for an RPC with a single request, until that request arrives. `None` for other RPCs.
    awaits: Option<RequestMetadata>,
    /// The received part of a fragmented message.
    partial: Option<Vec<u8>>,
    /// True if the input has no complete frame.
    pub(super) is_starved: bool,
    /// True if a part of a message was sent, but not its end.
    is_writing: bool,
}

impl WebSocket {
    /// The bytes of memory that incomplete requests use.
    pub(super) fn held_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, Vec::capacity)
            + self.reader.as_ref().map_or(0, |reader| reader.held_bytes())
    }

    fn append_text(&mut self, text: Vec<u8>) {
        if let Some(reader) = &mut self.reader {
            reader.append(text);
        }
    }

    /// Parses the next request from the buffered text and queues its event in `json`. Invalid text half-closes or ends
    /// the RPC. Returns false if there is no complete request.
    fn queue_next_request(&mut self, json: &mut JsonExchange) -> bool {
        let Some(next) = self.reader.as_mut().and_then(|reader| reader.take().transpose()) else {
            return false;
        };
        let (stream, route, meta) = (self.stream, self.route, self.awaits.take());
        if next.is_err() || meta.is_some() {
            self.reader = None;
        }
        match (next, meta) {
            (Ok(message), None) => json.push_event(SessionEvent::Message { stream, message }),
            (Ok(message), Some(meta)) => json.push_event(SessionEvent::Call { stream, route, meta, message }),
            // As in etcd, invalid text half-closes a request stream, and gets no response.
            (Err(SocketTextError::Invalid(_)), None) => json.push_event(SessionEvent::HalfClosed { stream }),
            (Err(SocketTextError::Invalid(text)), Some(_)) => json.set_end(Code::InvalidArgument, &text),
            (Err(SocketTextError::Rejected(code, text)), meta) => {
                json.set_end(code, &text);
                if meta.is_none() {
                    json.push_event(SessionEvent::Cancelled { stream });
                }
            }
        }
        true
    }
}

impl Http1Session {
    /// Turns the connection of the current request into a WebSocket for this RPC.
    pub(super) fn begin_socket(&mut self, stream: StreamId, mut call: JsonCall, upgrade: SocketUpgrade) {
        self.write_upgrade(&upgrade.fields);
        let (route, is_stream) = (call.route, call.kind == RpcKind::ClientStream);
        let meta = std::mem::take(&mut call.meta);
        let (awaits, events) = if is_stream {
            (None, VecDeque::from([SessionEvent::Request { stream, route, meta }]))
        } else {
            (Some(meta), VecDeque::new())
        };
        self.json = Some(Box::new(JsonExchange::new(stream, call, events)));
        self.socket = Some(Box::new(WebSocket {
            stream,
            route,
            reader: Some(upgrade.reader),
            awaits,
            partial: None,
            is_starved: true,
            is_writing: false,
        }));
    }

    /// Reads frames until there is an event for the application. Closes the connection, and cancels the RPC, on a
    /// close frame, a protocol error or a lack of memory.
    pub(super) fn read_socket(&mut self) {
        if !self.is_responding() {
            return;
        }
        let Some(mut socket) = self.socket.take() else { return };
        let (mut used, mut closes) = (0, false);
        socket.is_starved = false;
        // PONGs must not pile up.
        while !closes
            && self.output.len() < FRAME_BYTES_MAX
            && let Some(json) = self.json.as_mut().filter(|json| json.is_idle())
        {
            if socket.queue_next_request(json) {
                continue;
            }
            let begun = socket.partial.as_ref().map_or(0, Vec::len)
                + socket.reader.as_ref().map_or(0, |reader| reader.unread());
            let step = match read_frame(&self.input[used..], self.body_bytes_max.saturating_sub(begun)) {
                Ok(None) => {
                    socket.is_starved = true;
                    break;
                }
                Ok(Some((frame, bytes))) => {
                    used += bytes;
                    self.handle_socket_frame(&mut socket, frame)
                }
                Err(fault) => Err(fault),
            };
            closes = step.unwrap_or_else(|fault| {
                self.reject_socket(ClientLimit::Http1, fault);
                true
            });
        }
        self.input.drain(..used);
        self.trim_input();
        let is_inside = !self.input.is_empty()
            || socket.partial.is_some()
            || socket.reader.as_ref().is_some_and(|reader| reader.unread() > 0);
        let is_arriving = socket.is_starved && is_inside;
        self.socket = Some(socket);
        if is_arriving && let Some(bound) = self.exceeded_memory_limit() {
            let text = if bound == ClientLimit::ClientBytes {
                MemoryPressure::CLIENT_TEXT
            } else {
                "no memory for the message"
            };
            self.reject_socket(bound, CloseReason(websocket::TRY_AGAIN_LATER, text));
            closes = true;
        }
        if closes {
            self.cancel_json();
            self.close();
            self.input = Vec::new();
            if let Some(socket) = &mut self.socket {
                socket.reader = None;
                socket.partial = None;
            }
        }
    }

    /// Counts the limit that the client hit, and sends a close frame with the reason.
    fn reject_socket(&mut self, bound: ClientLimit, CloseReason(code, text): CloseReason) {
        self.limit_counts().note(bound);
        write_frame(
            &mut self.output,
            kind::CLOSE,
            true,
            &[&code.to_be_bytes()[..], text.as_bytes()].concat(),
        );
    }

    /// Handles a frame. Returns true if the client has closed the connection.
    fn handle_socket_frame(
        &mut self,
        socket: &mut WebSocket,
        frame: SocketFrame,
    ) -> Result<bool, CloseReason> {
        let protocol = |text| Err(CloseReason(websocket::PROTOCOL_ERROR, text));
        match (frame.kind, &mut socket.partial) {
            (kind::PING, _) => write_frame(&mut self.output, kind::PONG, true, &frame.payload),
            (kind::PONG, _) => {}
            (kind::CLOSE, _) => {
                write_frame(&mut self.output, kind::CLOSE, true, close_reply_payload(&frame.payload)?);
                return Ok(true);
            }
            (kind::CONTINUATION, Some(partial)) => {
                partial.extend_from_slice(&frame.payload);
                if frame.is_last {
                    let message = socket.partial.take().unwrap_or_default();
                    socket.append_text(message);
                }
            }
            (kind::CONTINUATION, None) => return protocol("continuation after FIN"),
            (_, Some(_)) => return protocol("data before FIN"),
            (_, None) if frame.is_last => socket.append_text(frame.payload),
            (_, None) => socket.partial = Some(frame.payload),
        }
        Ok(false)
    }

    /// Writes a part of a WebSocket text message as one frame. With `is_last`, the message ends there.
    pub(super) fn write_text(&mut self, part: &[u8], is_last: bool) {
        let Some(socket) = &mut self.socket else { return };
        let kind = if socket.is_writing { kind::CONTINUATION } else { kind::TEXT };
        socket.is_writing = !is_last;
        write_frame(&mut self.output, kind, is_last, part);
    }

    /// Closes the WebSocket after the last response.
    pub(super) fn end_socket(&mut self) {
        if self.socket.as_ref().is_some_and(|socket| socket.is_writing) {
            self.write_text(b"", true);
        }
        write_frame(&mut self.output, kind::CLOSE, true, &websocket::NORMAL.to_be_bytes());
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::json::tests::WRITER;
    use crate::session::{Session, SessionConfig, Transmit};
    use crate::wire::websocket::masked_frame;
    use etchd_stdx::time::Monotonic;

    const NOW: Monotonic = Monotonic(1);

    /// Treats each word as a request.
    #[derive(Debug, Default)]
    struct Words(VecDeque<Bytes>);

    impl TextReader for Words {
        fn append(&mut self, text: Vec<u8>) {
            self.0.extend(text.split(|byte| *byte == b' ').map(Bytes::copy_from_slice));
        }

        fn take(&mut self) -> Result<Option<Bytes>, SocketTextError> {
            match self.0.pop_front() {
                Some(word) if word == "bad" => Err(SocketTextError::Invalid("bad for 7".to_owned())),
                Some(word) if word == "huge" => {
                    Err(SocketTextError::Rejected(Code::ResourceExhausted, "huge".to_owned()))
                }
                word => Ok(word),
            }
        }

        fn unread(&self) -> usize {
            self.0.iter().map(Bytes::len).sum()
        }

        fn held_bytes(&self) -> usize {
            self.unread()
        }
    }

    fn session(kind: RpcKind) -> (Session, StreamId) {
        let mut session = Session::new(SessionConfig::default(), NOW);
        session.handle_bytes(NOW, b"GET /v3/watch HTTP/1.1\r\nHost: a\r\n\r\n");
        let Some(SessionEvent::Http { stream, .. }) = session.poll_event() else {
            panic!("a request has come")
        };
        let (meta, fields) = (RequestMetadata::default(), vec![("Ignored", "b".to_owned())]);
        let (messages, deadline) = (Vec::new(), None);
        let call = JsonCall { route: 7, kind, meta, messages, deadline, fields, writer: WRITER };
        session.begin_socket(
            stream,
            call,
            SocketUpgrade {
                fields: vec![("Upgrade", "websocket".to_owned())],
                reader: Box::<Words>::default(),
            },
        );
        assert_eq!(sent(&mut session), b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n");
        (session, stream)
    }

    fn sent(session: &mut Session) -> Vec<u8> {
        let mut transmit = Transmit::new(1 << 20, 16);
        session.poll_transmit(&mut transmit);
        transmit.slices().collect::<Vec<_>>().concat()
    }

    fn events(session: &mut Session) -> Vec<String> {
        std::iter::from_fn(|| session.poll_event())
            .map(|event| match event {
                SessionEvent::Request { .. } => "request".to_owned(),
                SessionEvent::Call { message, .. } => format!("call {message:?}"),
                SessionEvent::Message { message, .. } => format!("message {message:?}"),
                SessionEvent::Cancelled { .. } => "cancelled".to_owned(),
                SessionEvent::HalfClosed { .. } => "half-closed".to_owned(),
                other => panic!("unexpected {other:?}"),
            })
            .collect()
    }

    #[test]
    fn messages_are_requests_and_responses_are_messages() {
        let (mut session, stream) = session(RpcKind::ClientStream);
        assert_eq!(events(&mut session), ["request"]);
        let two = [masked_frame(0x81, b"a b"), masked_frame(0x82, b"c"), masked_frame(0x89, b"hi")].concat();
        for byte in two {
            session.handle_bytes(NOW, &[byte]);
            assert!(session.wants_read());
        }
        assert_eq!(events(&mut session), ["message b\"a\"", "message b\"b\"", "message b\"c\""]);
        assert_eq!(sent(&mut session), b"\x8a\x02hi");
        session.send_message(stream, b"12");
        assert_eq!(sent(&mut session), b"\x81\x0e{\"result\":7**}");
        // A message in parts, with a PING in its middle.
        let parts = [masked_frame(0x01, b"lon"), masked_frame(0x89, b""), masked_frame(0x80, b"g")].concat();
        session.handle_bytes(NOW, &parts);
        assert_eq!(events(&mut session), ["message b\"long\""]);
        session.handle_bytes(NOW, &masked_frame(0x88, b"\x03\xe8bye"));
        assert_eq!(events(&mut session), ["cancelled"]);
        assert_eq!(sent(&mut session), b"\x8a\x00\x88\x02\x03\xe8");
        assert!(session.wants_close());
    }

    /// A real etcd 3.7.4 does the same.
    #[test]
    fn a_text_that_is_no_request_ends_the_requests() {
        let (mut session, _) = session(RpcKind::ClientStream);
        session.handle_bytes(NOW, &[masked_frame(0x81, b"a bad b"), masked_frame(0x81, b"c")].concat());
        assert_eq!(events(&mut session), ["request", "message b\"a\"", "half-closed"]);
        let (mut session, _) = self::session(RpcKind::ClientStream);
        session.handle_bytes(NOW, &masked_frame(0x81, b"huge"));
        assert_eq!(events(&mut session), ["request", "cancelled"]);
        assert_eq!(sent(&mut session), b"\x81\x12{\"error\":{8:huge}}\x88\x02\x03\xe8");
    }

    #[test]
    fn an_rpc_with_one_request_gets_a_response_and_ends() {
        let (mut session, stream) = session(RpcKind::Unary);
        session.handle_bytes(NOW, &[masked_frame(0x81, b"a"), masked_frame(0x81, b"b")].concat());
        assert_eq!(events(&mut session), ["call b\"a\""]);
        session.send_unary(stream, b"123");
        assert_eq!(sent(&mut session), b"\x81\x047***\x88\x02\x03\xe8");
        assert!(session.wants_close());
        let (mut session, _) = self::session(RpcKind::Unary);
        session.handle_bytes(NOW, &masked_frame(0x81, b"bad"));
        assert_eq!(events(&mut session), [""; 0]);
        assert_eq!(sent(&mut session), b"\x81\x0d{3:bad for 7}\x88\x02\x03\xe8");
    }

    #[test]
    fn a_long_response_is_one_message_in_parts() {
        let (mut session, stream) = session(RpcKind::Unary);
        session.handle_bytes(NOW, &masked_frame(0x81, b"a"));
        assert_eq!(events(&mut session).len(), 1);
        session.send_unary(stream, &[0; 50_000]);
        let (mut rest, mut stars, mut kinds) = (sent(&mut session), 0, Vec::new());
        while !rest.is_empty() {
            let (length, head) = match rest[1] {
                126 => (usize::from(u16::from_be_bytes([rest[2], rest[3]])), 4),
                short => (usize::from(short), 2),
            };
            stars += rest[head..head + length].iter().filter(|byte| **byte == b'*').count();
            kinds.push(rest[0]);
            rest.drain(..head + length);
        }
        assert_eq!(stars, 50_000);
        let (first, last) = (kinds[0], &kinds[kinds.len() - 2..]);
        assert_eq!((first, last), (0x01, &[0x80, 0x88][..]), "{kinds:x?}");
    }

    #[test]
    fn faults_end_the_connection_with_a_reason() {
        for (bytes, text) in [
            (masked_frame(0x80, b"x"), &b"continuation after FIN"[..]),
            ([masked_frame(0x01, b"x"), masked_frame(0x81, b"x")].concat(), b"data before FIN"),
            (vec![0x81, 0x00], b"bad MASK"),
            (masked_frame(0x88, b"\x00\x05"), b"bad close code"),
        ] {
            let (mut session, _) = session(RpcKind::ClientStream);
            session.handle_bytes(NOW, &bytes);
            assert_eq!(events(&mut session), ["request", "cancelled"]);
            let response = sent(&mut session);
            assert_eq!((response[0], &response[4..]), (0x88, text));
            assert!(session.wants_close());
        }
    }
}
