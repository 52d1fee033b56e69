//! Tests whole conversations, from the bytes that a client sends to the responses that it sees.

mod backlog;
mod http;
mod proxy;
mod traffic;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::http1::{Http1Session, reject_in_text};
use super::json::HttpWriter;
use super::{
    AcceptedProtocols, ClientLimit, Code, MemoryPressure, ResetCode, ResponsePiece, RpcKind, Session,
    SessionConfig, SessionEvent, SessionProtocol, StreamId, Transmit,
};
use crate::wire::grpc::gzip;
use crate::wire::grpc::head::ResolvedPath;
use crate::wire::grpc::message::{PREFIX_BYTES, prefix};
use crate::wire::grpc::request;
use crate::wire::h2::frame::{PREFACE, flag, kind, setting};
use crate::wire::h2::testkit::{TestFrame, data, fields, frames, headers, hello, raw_frame, window_update};
use etchd_stdx::limits::http2::{
    CONNECTION_SEND_BYTES_MAX, CONNECTION_WINDOW_BYTES, EVENTS_WAITING_MAX, FRAME_BYTES_MAX,
    HTTP_BODY_BYTES_MAX, HTTP1_FIELDS_MAX, HTTP1_HEAD_BYTES_MAX, LONG_MESSAGE_BYTES_AT_ONCE,
    STALLED_SEND_BYTES_MAX, STREAM_SEND_BYTES_MAX, STREAM_SEND_BYTES_MIN, STREAM_WINDOW_BYTES,
    STREAMS_LIVE_MAX,
};
use etchd_stdx::prng::Prng;
use etchd_stdx::time::Monotonic;

fn resolve(path: &[u8]) -> ResolvedPath {
    let rpc = |route, kind| ResolvedPath::Rpc { route, kind };
    match path {
        b"/t.S/Unary" => rpc(1, RpcKind::Unary),
        b"/t.S/Down" => rpc(2, RpcKind::ServerStream),
        b"/t.S/Both" => rpc(3, RpcKind::ClientStream),
        _ => ResolvedPath::UnknownService,
    }
}

fn head(stream: u32, method: &str, extra: &[(&str, &str)]) -> Vec<u8> {
    let path = format!("/t.S/{method}");
    let base = request::fields(&path, "x");
    headers(stream, false, &[&base[..], extra].concat())
}

fn framed(message: &[u8]) -> Vec<u8> {
    [&prefix(false, message.len())[..], message].concat()
}

/// A message in DATA frames of 16 KiB.
fn body(stream: u32, end: bool, message: &[u8]) -> Vec<u8> {
    let bytes = framed(message);
    let chunks: Vec<&[u8]> = bytes.chunks(16_384).collect();
    let last = chunks.len() - 1;
    chunks.iter().enumerate().flat_map(|(i, chunk)| data(stream, end && i == last, chunk)).collect()
}

struct Client {
    session: Session,
    now: Monotonic,
}

impl Client {
    fn new() -> Client {
        Client { session: Session::new(SessionConfig::new(resolve), Monotonic(0)), now: Monotonic(0) }
    }

    fn greeted(settings: &[(u16, u32)]) -> Client {
        let mut client = Client::new();
        client.send(&hello(settings));
        client.received();
        client
    }

    fn send(&mut self, bytes: &[u8]) {
        self.session.handle_bytes(self.now, bytes);
    }

    fn bytes(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        loop {
            let mut transmit = Transmit::new(256 * 1024, 64);
            self.session.poll_transmit(&mut transmit);
            if transmit.is_empty() {
                return bytes;
            }
            transmit.slices().for_each(|slice| bytes.extend_from_slice(slice));
        }
    }

    fn received(&mut self) -> Vec<TestFrame> {
        frames(&self.bytes())
    }

    fn events(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        loop {
            match self.session.poll_event() {
                Some(event) => lines.push(line(&event)),
                None if self.session.handle_unread(self.now) => {}
                None => return lines,
            }
        }
    }

    /// A short description of each frame that was received on streams.
    fn words(&mut self) -> Vec<String> {
        self.received().iter().filter_map(word).collect()
    }
}

fn line(event: &SessionEvent) -> String {
    match event {
        SessionEvent::Call { stream, route, message, .. } => {
            format!("call {} {route} {}", stream.0, message.len())
        }
        SessionEvent::Request { stream, route, .. } => format!("request {} {route}", stream.0),
        SessionEvent::Message { stream, message } => format!("message {} {}", stream.0, message.len()),
        SessionEvent::HalfClosed { stream } => format!("half-closed {}", stream.0),
        SessionEvent::Cancelled { stream } => format!("cancelled {}", stream.0),
        SessionEvent::DeadlineExceeded { stream } => format!("deadline {}", stream.0),
        SessionEvent::Writable { stream } => format!("room {}", stream.0),
        SessionEvent::Undone { bytes } => format!("undone {bytes}"),
        SessionEvent::Http { request, .. } => {
            format!("{} {}?{} {}", request.method, request.path, request.query, request.body.len())
        }
    }
}

fn word(frame: &TestFrame) -> Option<String> {
    let end = if frame.ends_stream() { " end" } else { "" };
    match frame.kind {
        kind::HEADERS => {
            let kept: Vec<String> =
                fields(frame).into_iter().filter(|f| f != "content-type: application/grpc").collect();
            Some(format!("{} [{}]{end}", frame.stream, kept.join(", ")))
        }
        kind::DATA => Some(format!("{} {}{end}", frame.stream, frame.payload.len())),
        kind::RST_STREAM => Some(format!("{} reset {}", frame.stream, frame.code())),
        kind::GOAWAY => Some(format!("goaway {}", frame.code())),
        _ => None,
    }
}

const OK: &str = "[grpc-status: 0, grpc-message: ] end";

#[test]
fn a_unary_call_the_short_and_the_long_way() {
    let mut client = Client::greeted(&[]);
    client.send(&[head(1, "Unary", &[]), body(1, true, b"hello")].concat());
    assert_eq!(client.events(), ["call 1 1 5"]);
    client.session.send_unary(StreamId(1), b"world!");
    let short = client.words();
    assert_eq!(short, ["1 [:status: 200]".to_owned(), "1 11".into(), format!("1 {OK}")]);
    client.send(&[head(3, "Unary", &[]), body(3, true, b"hello")].concat());
    client.events();
    client.session.send_unary_pieces(
        StreamId(3),
        vec![ResponsePiece::from(b"wor".to_vec()), ResponsePiece::from(b"ld!".to_vec())],
    );
    let long = client.words();
    assert_eq!(long.iter().map(|w| w.replacen('3', "1", 1)).collect::<Vec<_>>(), short);
    assert_eq!(client.session.requests_live(), 0);
}

/// A body that follows its headers in the same read takes a fast path, unless something about it is unusual.
#[test]
fn a_request_that_arrives_whole_means_what_it_means_in_parts() {
    let message = framed(b"hello");
    let changed = |at: usize, byte: u8| [&message[..at], &[byte], &message[at + 1..]].concat();
    let bodies = [
        data(1, true, &message),
        [data(1, true, &message), data(1, true, &message)].concat(),
        [data(1, false, &message), data(1, true, &[])].concat(),
        data(1, true, &framed(b"")),
        data(1, true, &[]),
        data(1, true, &framed(&[7; 101])),
        data(1, true, &message.repeat(2)),
        data(1, true, &changed(0, 1)),
        data(1, true, &changed(4, 6)),
        data(3, true, &message),
        raw_frame(kind::DATA, flag::END_STREAM | flag::PADDED, 1, &message),
        raw_frame(0x77, flag::END_STREAM, 1, &message),
    ];
    let heads = [
        head(1, "Unary", &[]),
        head(1, "Unary", &[("token", "of-alice"), ("grpc-timeout", "5S")]),
        head(1, "Unary", &[("content-length", "9")]),
        head(1, "Down", &[]),
        head(1, "Both", &[]),
    ];
    for (head, body) in heads.iter().flat_map(|head| bodies.iter().map(move |body| (head, body))) {
        let run = |parts: &[&[u8]]| {
            let config = SessionConfig { message_bytes_max: 100, ..SessionConfig::new(resolve) };
            let mut client = Client { session: Session::new(config, Monotonic(0)), now: Monotonic(0) };
            client.send(&hello(&[]));
            parts.iter().for_each(|part| client.send(part));
            let (held, events) = (client.session.held_bytes(), client.events());
            client.session.send_unary(StreamId(1), b"world!");
            let SessionProtocol::Http2(rpc) = &client.session.protocol else { panic!("it was greeted") };
            (rpc.counters(), held, events, client.words(), client.session.held_bytes())
        };
        assert_eq!(run(&[&[&head[..], body].concat()]), run(&[head, body]), "{head:?} {body:?}");
    }
}

#[test]
fn requests_that_arrive_whole_use_up_the_window() {
    let (mut client, message) = (Client::greeted(&[]), vec![7; 16_000]);
    for stream in (1..).step_by(2).take(CONNECTION_WINDOW_BYTES as usize / message.len() + 1) {
        assert!(!client.session.is_closed(), "stream {stream}");
        client.send(&[head(stream, "Unary", &[]), body(stream, true, &message)].concat());
    }
    assert_eq!(client.words(), ["goaway 3"]);
}

#[test]
fn a_unary_call_is_served_before_its_end_and_then_stopped() {
    let mut client = Client::greeted(&[]);
    client.send(&[head(1, "Unary", &[]), body(1, false, b"hello"), body(1, false, b"ignored")].concat());
    assert_eq!(client.events(), ["call 1 1 5"]);
    client.session.send_unary(StreamId(1), b"");
    assert_eq!(
        client.words(),
        ["1 [:status: 200]".to_owned(), "1 5".into(), format!("1 {OK}"), "1 reset 0".into()]
    );
    client.send(&body(1, true, b"late"));
    assert_eq!((client.events().len(), client.words().len()), (0, 0));
}

#[test]
fn all_kinds_of_streams() {
    let mut client = Client::greeted(&[]);
    client.send(&[head(1, "Down", &[]), body(1, false, b"q")].concat());
    assert_eq!(client.events().len(), 0, "not before the request's end");
    client.send(&data(1, true, b""));
    client.send(&[head(3, "Both", &[]), body(3, false, b"12"), body(3, true, b"345")].concat());
    assert_eq!(client.events(), ["call 1 2 1", "request 3 3", "message 3 2", "message 3 3", "half-closed 3"]);
    client.session.send_message(StreamId(1), b"a");
    client.session.send_message(StreamId(3), b"bb");
    client.session.send_message(StreamId(1), b"c");
    client.session.send_status(StreamId(1), Code::Ok, "");
    client.session.send_status(StreamId(3), Code::Unavailable, "etcdserver: no leader");
    assert_eq!(
        client.words(),
        [
            "1 [:status: 200]".to_owned(),
            "1 6".into(),
            "3 [:status: 200]".into(),
            "3 7".into(),
            "1 6".into(),
            format!("1 {OK}"),
            "3 [grpc-status: 14, grpc-message: etcdserver: no leader] end".into()
        ]
    );
}

/// Some clients decode only one message for each frame.
#[test]
fn each_message_begins_a_frame() {
    let mut client = Client::greeted(&[]);
    client.send(&head(1, "Both", &[]));
    client.events();
    // The first two are sent at once, and the others wait in the queue of the stream.
    for length in [1, 0, 20_000, 3_000, 2] {
        client.session.send_message(StreamId(1), &vec![7; length]);
    }
    let frames = client.received().into_iter().filter(|frame| frame.kind == kind::DATA);
    let lengths: Vec<usize> = frames.map(|frame| frame.payload.len()).collect();
    assert_eq!(lengths, [6, 5, 16_384, 20_005 - 16_384, 3_005, 7]);
}

#[test]
fn broken_calls_get_the_statuses_of_grpc_go() {
    let too_big = prefix(false, 2_097_153);
    let gzip_flag = |payload: &[u8]| [&prefix(true, payload.len())[..], payload].concat();
    let odd_flag = [&[7, 0, 0, 0, 1][..], b"x"].concat();
    let twice = [framed(b"1"), framed(b"2")].concat();
    let cardinality = "cardinality violation: received";
    type Case<'a> = (&'a str, &'a [(&'a str, &'a str)], Vec<u8>, String);
    let cases: Vec<Case> = vec![
        ("Unary", &[], vec![], "2, grpc-message: EOF".into()),
        ("Unary", &[], vec![0, 0], "2, grpc-message: unexpected EOF".into()),
        ("Unary", &[], framed(b"abc")[..7].to_vec(), "2, grpc-message: unexpected EOF".into()),
        ("Both", &[], framed(b"abc")[..7].to_vec(), "13, grpc-message: unexpected EOF".into()),
        (
            "Down",
            &[],
            vec![],
            format!("13, grpc-message: {cardinality} no request message from non-client-streaming RPC"),
        ),
        (
            "Down",
            &[],
            twice,
            format!("13, grpc-message: {cardinality} multiple request messages for non-client-streaming RPC"),
        ),
        (
            "Unary",
            &[],
            too_big.to_vec(),
            "8, grpc-message: grpc: received message larger than max (2097153 vs. 2097152)".into(),
        ),
        (
            "Unary",
            &[],
            gzip_flag(b"x"),
            "13, grpc-message: grpc: compressed flag set with identity or empty encoding".into(),
        ),
        ("Unary", &[], odd_flag, "13, grpc-message: grpc: received unexpected payload format 7".into()),
        (
            "Unary",
            &[("grpc-encoding", "gzip")],
            gzip_flag(b"xxxxxxxxxxxx"),
            "13, grpc-message: grpc: failed to decompress the message: gzip: invalid header".into(),
        ),
        (
            "Down",
            &[("grpc-encoding", "gzip")],
            gzip_flag(&gzip::deflate(&vec![0; 2_097_153])),
            "8, grpc-message: grpc: received message after decompression larger than max 2097152".into(),
        ),
        (
            "Unary",
            &[("grpc-encoding", "snappy")],
            framed(b""),
            "12, grpc-message: grpc: Decompressor is not installed for grpc-encoding \"snappy\"".into(),
        ),
    ];
    for (method, extra, payload, expected) in cases {
        let mut client = Client::greeted(&[]);
        client.send(&[head(1, method, extra), data(1, true, &payload)].concat());
        let mut reported = client.events();
        reported.retain(|line| !line.starts_with("undone"));
        let words = client.words();
        assert_eq!(words[0], format!("1 [:status: 200, grpc-status: {expected}] end"));
        assert!(reported.is_empty() || reported == ["request 1 3", "cancelled 1"], "{reported:?}");
        assert_eq!(client.session.requests_live(), 0);
    }
}

#[test]
fn gzip_requests_get_gzip_responses() {
    let message = vec![b'm'; 5_000];
    let packed = gzip::deflate(&message);
    for flagged in [true, false] {
        let mut client = Client::greeted(&[]);
        let payload =
            if flagged { [&prefix(true, packed.len())[..], &packed].concat() } else { framed(&message) };
        client.send(&[head(1, "Unary", &[("grpc-encoding", "gzip")]), data(1, true, &payload)].concat());
        assert_eq!(client.events(), ["call 1 1 5000"]);
        client.session.send_unary(StreamId(1), &message);
        let frames = client.received();
        assert_eq!(fields(&frames[0])[2], "grpc-encoding: gzip");
        assert_eq!(frames[1].payload[0], 1);
        assert_eq!(gzip::inflate(&frames[1].payload[5..], 5_000).unwrap(), message);
    }
}

#[test]
fn messages_at_the_limit_pass_and_windows_survive_many_of_them() {
    let mut client = Client::greeted(&[]);
    let message = vec![1; 2_097_152];
    for i in 0..10 {
        let id = 2 * i + 1;
        // A client that obeys the windows would wait here. This one does not, and the updates are counted
        // instead.
        client.send(&[head(id, "Unary", &[]), body(id, true, &message)].concat());
        assert_eq!(client.events(), [format!("call {id} 1 2097152")]);
        client.session.send_unary(StreamId(id), b"ok");
        let words = client.words();
        assert_eq!(words.last().unwrap(), &format!("{id} {OK}"), "{words:?}");
    }
}

#[test]
fn events_not_taken_hold_the_windows_back() {
    let mut client = Client::greeted(&[]);
    client.send(&head(1, "Both", &[]));
    let message = vec![0; 6_000 - 5];
    let mut granted = 0;
    let updates = |frames: &[TestFrame]| -> u32 {
        let of = frames.iter().filter(|f| f.kind == kind::WINDOW_UPDATE && f.stream == 1);
        of.map(|f| u32::from_be_bytes(f.payload[..].try_into().unwrap())).sum()
    };
    for _ in 0..10 {
        client.send(&body(1, false, &message));
        granted += updates(&client.received());
    }
    assert_eq!(granted, 0, "60 KB of messages wait");
    assert_eq!(client.events().len(), 11);
    granted += updates(&client.received());
    assert!(granted >= STREAM_WINDOW_BYTES / 2, "{granted}");
}

#[test]
fn a_deadline_ends_a_call_once_and_late_responses_are_dropped() {
    let mut client = Client::greeted(&[]);
    client.send(&[head(1, "Unary", &[("grpc-timeout", "100m")]), body(1, true, b"x")].concat());
    assert_eq!(client.events(), ["call 1 1 1"]);
    let at = Monotonic(100_000_000);
    assert_eq!(client.session.next_timeout(), Some(at));
    client.session.handle_timeout(Monotonic(99_999_999));
    assert_eq!(client.events().len(), 0);
    client.session.handle_timeout(at);
    assert_eq!(client.events(), ["deadline 1"]);
    assert_eq!(
        client.words(),
        ["1 [:status: 200, grpc-status: 4, grpc-message: context deadline exceeded] end"]
    );
    client.session.send_unary(StreamId(1), b"late");
    client.session.send_status(StreamId(1), Code::Ok, "");
    client.session.reset(StreamId(1), ResetCode::Cancel);
    assert_eq!(client.words().len(), 0);
    assert_eq!(client.session.stream_space(StreamId(1)), 0);
}

#[test]
fn resets_and_disconnects_cancel_what_the_application_knows() {
    let mut client = Client::greeted(&[]);
    client.send(
        &[head(1, "Both", &[]), head(3, "Unary", &[]), head(5, "Unary", &[]), body(5, true, b"")].concat(),
    );
    assert_eq!(client.events(), ["request 1 3", "call 5 1 0"]);
    client.send(&raw_frame(kind::RST_STREAM, 0, 1, &8_u32.to_be_bytes()));
    client.send(&raw_frame(kind::RST_STREAM, 0, 3, &8_u32.to_be_bytes()));
    assert_eq!(client.events(), ["cancelled 1"]);
    client.session.handle_disconnect();
    assert_eq!(client.events(), ["cancelled 5"]);
    assert!(client.session.is_closed());
}

#[test]
fn a_completed_stream_ends_once_even_if_its_bytes_still_wait() {
    let mut client = Client::greeted(&[(setting::INITIAL_WINDOW_SIZE, 3)]);
    client.send(&[head(1, "Unary", &[("grpc-timeout", "1S")]), body(1, true, b"")].concat());
    client.events();
    client.session.send_unary(StreamId(1), b"0123456789");
    assert_eq!(client.words(), ["1 [:status: 200]", "1 3"]);
    client.session.send_unary(StreamId(1), b"again");
    client.session.send_message(StreamId(1), b"and again");
    client.session.handle_timeout(Monotonic(1_000_000_000));
    assert_eq!(client.events().len(), 0, "the application has answered");
    assert_eq!(client.words(), ["1 reset 8"], "trailers after half a message would be a fault of ours");
    assert_eq!(client.session.unsent_bytes(), 0);
}

/// When a deadline passes while a response is being sent, the client gets a status if it has received only
/// complete messages or none, and a reset otherwise.
#[test]
fn a_deadline_never_puts_trailers_behind_half_a_message() {
    let status = "1 [grpc-status: 4, grpc-message: context deadline exceeded] end";
    let whole = ["1 [:status: 200]", "1 15"];
    /// The window, the RPC, the response, and what is sent before and after the deadline.
    type Case<'a> = (u32, &'a str, &'a dyn Fn(&mut Session), &'a [&'a str], &'a str);
    let cases: [Case; 6] = [
        (0, "Unary", &|session| session.send_unary(StreamId(1), b"0123456789"), &whole[..1], status),
        (
            3,
            "Unary",
            &|session| session.send_unary(StreamId(1), b"0123456789"),
            &[whole[0], "1 3"],
            "1 reset 8",
        ),
        (15, "Both", &|session| session.send_message(StreamId(1), b"0123456789"), &whole, status),
        (
            16,
            "Both",
            &|session| (0..2).for_each(|_| session.send_message(StreamId(1), b"0123456789")),
            &[whole[0], "1 15", "1 1"],
            "1 reset 8",
        ),
        // A part of the only message was passed, and sent.
        (99, "Unary", &|session| begin_in_parts(session, b"01234"), &[whole[0], "1 10"], "1 reset 8"),
        (0, "Unary", &|session| begin_in_parts(session, b"01234"), &whole[..1], status),
    ];
    for (window, rpc, response, before, after) in cases {
        let mut client = Client::greeted(&[(setting::INITIAL_WINDOW_SIZE, window)]);
        client.send(&[head(1, rpc, &[("grpc-timeout", "1S")]), body(1, true, b"")].concat());
        client.events();
        response(&mut client.session);
        assert_eq!(client.words(), before, "{rpc} {window}");
        client.session.handle_timeout(Monotonic(1_000_000_000));
        assert_eq!(client.words(), [after], "{rpc} {window}");
        client.events();
        assert_eq!((client.session.unsent_bytes(), client.session.held_bytes()), (0, 0), "{rpc} {window}");
    }
}

/// Begins a message of ten bytes.
fn begin_in_parts(session: &mut Session, part: &[u8]) {
    assert!(session.begin_message(StreamId(1), 10));
    session.append_pieces(StreamId(1), vec![ResponsePiece::from(part.to_vec())]);
}

#[test]
fn writability_is_reported_and_a_slow_client_gets_no_new_work_done() {
    let mut client = Client::greeted(&[(setting::INITIAL_WINDOW_SIZE, 0)]);
    client.send(&head(1, "Both", &[]));
    client.events();
    assert_eq!(client.session.stream_space(StreamId(1)), STREAM_SEND_BYTES_MAX);
    client.session.send_message(StreamId(1), &vec![0; STREAM_SEND_BYTES_MAX]);
    assert_eq!(client.session.stream_space(StreamId(1)), 0);
    client.session.want_space(StreamId(1));
    client.send(&[window_update(0, 1 << 30), window_update(1, STREAM_SEND_BYTES_MAX as u32 / 2)].concat());
    client.received();
    assert_eq!(client.events().len(), 0);
    client.send(&window_update(1, 5));
    client.received();
    assert_eq!(client.events(), ["room 1"]);
    client.session.send_message(StreamId(1), &vec![0; CONNECTION_SEND_BYTES_MAX]);
    client.send(&[head(3, "Unary", &[]), body(3, true, b"")].concat());
    assert_eq!(client.events(), ["call 3 1 0"], "one stream that is not read does not silence the others");
    client.session.send_message(StreamId(1), &vec![0; STALLED_SEND_BYTES_MAX]);
    client.send(&[head(5, "Unary", &[]), body(5, true, b"")].concat());
    assert_eq!(client.events().len(), 0, "held back");
    client.send(&window_update(1, 16 << 20));
    client.received();
    assert_eq!(client.events(), ["call 5 1 0"]);
}

#[test]
fn a_stream_has_some_space_whatever_waits_on_others() {
    let mut client = Client::greeted(&[(setting::INITIAL_WINDOW_SIZE, 1 << 20)]);
    client.send(&[window_update(0, 1 << 30), head(1, "Both", &[]), head(3, "Both", &[])].concat());
    client.events();
    client.session.send_message(StreamId(1), &vec![0; CONNECTION_SEND_BYTES_MAX + (2 << 20)]);
    client.received();
    assert_eq!(client.session.stream_space(StreamId(3)), STREAM_SEND_BYTES_MIN);
    client.session.send_message_pieces(StreamId(3), vec![vec![0; STREAM_SEND_BYTES_MIN].into()]);
    assert_eq!(client.session.stream_space(StreamId(3)), 0);
    client.session.want_space(StreamId(3));
    client.received();
    assert_eq!(client.events(), ["room 3"]);
}

#[test]
fn a_thousand_streams_and_one_byte_windows() {
    let mut client = Client::greeted(&[(setting::INITIAL_WINDOW_SIZE, 1)]);
    for i in 0..1_000 {
        client.send(&[head(2 * i + 1, "Both", &[]), body(2 * i + 1, true, b"x")].concat());
    }
    assert_eq!(client.events().len(), 3_000);
    assert_eq!(client.session.requests_live(), 1_000);
    for i in 0..1_000 {
        client.session.send_message(StreamId(2 * i + 1), b"abc");
        client.session.send_status(StreamId(2 * i + 1), Code::Ok, "");
    }
    let mut seen: BTreeMap<u32, usize> = BTreeMap::new();
    for _ in 0..8 {
        for frame in client.received() {
            if frame.kind == kind::DATA {
                assert_eq!(frame.payload.len(), 1);
                *seen.entry(frame.stream).or_default() += 1;
            }
        }
        (0..1_000).for_each(|i| client.send(&window_update(2 * i + 1, 1)));
    }
    assert_eq!(seen.len(), 1_000);
    assert!(seen.values().all(|bytes| *bytes == 8));
    assert_eq!(client.session.requests_live(), 0);
    assert!(!client.session.is_closed());
}

#[test]
fn a_stopping_server_lets_calls_finish() {
    let mut client = Client::greeted(&[]);
    client.send(&[head(1, "Unary", &[]), body(1, true, b"")].concat());
    client.events();
    client.session.go_away_graceful(client.now, Duration::from_secs(5));
    assert_eq!(client.words(), ["goaway 0"]);
    client.session.handle_timeout(Monotonic(0) + Duration::from_secs(5));
    assert_eq!(client.words(), ["goaway 0"]);
    assert!(!client.session.wants_close());
    client.session.send_unary(StreamId(1), b"");
    assert!(client.session.is_closed() && !client.session.wants_close());
    assert_eq!(client.words().len(), 3);
    assert!(client.session.wants_close());
}

#[test]
fn idle_connections_of_a_stopping_server_get_a_moment() {
    let moment = Duration::from_millis(100);
    for (mut client, timeout) in [(Client::greeted(&[]), moment), (Client::new(), 50 * moment)] {
        client.session.go_away_graceful(client.now, timeout);
        assert_eq!(
            (client.session.next_timeout(), client.session.is_closed()),
            (Some(client.now + moment), false)
        );
        client.session.handle_timeout(client.now + moment);
        assert!(client.session.is_closed());
    }
    let mut client = Client::new();
    for is_last in [false, true] {
        client.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n");
        let Some(SessionEvent::Http { stream, .. }) = client.session.poll_event() else {
            panic!("it is whole")
        };
        client.session.respond(client.now, stream, 200, &[], Bytes::new());
        let says_so = String::from_utf8_lossy(&client.bytes()).contains("Connection: close");
        assert_eq!((says_so, client.session.is_closed()), (is_last, is_last));
        client.session.handle_timeout(client.now);
        client.session.go_away_graceful(client.now, moment);
    }
}

#[test]
fn silence_has_no_time_limit_and_a_handshake_counts_from_its_first_byte() {
    for protocols in [AcceptedProtocols::Both, AcceptedProtocols::Grpc] {
        let session = Session::new(SessionConfig { protocols, ..SessionConfig::new(resolve) }, Monotonic(0));
        let mut client = Client { session, now: Monotonic(0) + Duration::from_secs(3_600) };
        client.session.handle_timeout(client.now);
        assert!(client.session.is_silent() && !client.session.is_closed(), "{protocols:?}");
        client.send(b"PRI");
        assert_eq!(client.session.next_timeout(), Some(client.now + Duration::from_secs(10)));
    }
    let mut client = Client::new();
    client.send(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n");
    assert_eq!((client.session.next_timeout(), client.session.is_silent()), (None, false));
    client.send(b"x");
    let Some(SessionEvent::Http { stream, .. }) = client.session.poll_event() else { panic!("it is whole") };
    client.session.respond(client.now, stream, 200, &[], Bytes::new());
    assert!(!client.session.is_silent(), "its answer waits");
    client.bytes();
    assert_eq!((client.session.next_timeout(), client.session.is_silent()), (None, true));
}

#[test]
fn half_known_clients_are_closed_in_time() {
    for bytes in [&b"PRI"[..], b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"GET / HT"] {
        let mut client = Client::new();
        client.send(bytes);
        assert_eq!(client.session.next_timeout(), Some(Monotonic(10_000_000_000)), "{bytes:?}");
        client.session.handle_timeout(Monotonic(10_000_000_000));
        assert!(client.session.is_closed(), "{bytes:?}");
        assert_eq!(client.session.next_timeout(), None, "closed and still to be woken: {bytes:?}");
    }
}

#[test]
fn events_that_nobody_takes_are_bounded() {
    let mut client = Client::greeted(&[]);
    // Each frame contains 2,000 empty messages.
    client.send(&head(1, "Both", &[]));
    for _ in 0..6 {
        client.send(&data(1, false, &[0; 10_000]));
    }
    // The client sends a PING to find out if the connection is stuck. It has to wait like everything else.
    client.send(&raw_frame(kind::PING, 0, 0, &[9; 8]));
    assert!(!client.session.wants_read());
    let events = client.session.queues().events;
    assert!((EVENTS_WAITING_MAX..EVENTS_WAITING_MAX + 2_000).contains(&events), "{events}");
    assert!(client.received().is_empty(), "the PING was read");
    assert_eq!(
        client.session.next_timeout(),
        Some(Monotonic(0) + Duration::from_secs(7_200)),
        "no frame is late"
    );
    assert_eq!(client.events().len(), 1 + 6 * 2_000);
    assert!(client.session.wants_read() && !client.session.is_closed());
    assert_eq!(client.received().iter().filter(|frame| frame.kind == kind::PING).count(), 1);
}

#[test]
fn deadlines_of_completed_calls_are_forgotten() {
    let mut client = Client::greeted(&[]);
    for i in 0..5_000 {
        let id = 2 * i + 1;
        client.send(&[head(id, "Unary", &[("grpc-timeout", "5S")]), body(id, true, b"")].concat());
        client.events();
        client.session.send_unary(StreamId(id), b"");
        client.received();
    }
    let super::SessionProtocol::Http2(rpc) = &client.session.protocol else { panic!("HTTP/2") };
    assert!(rpc.deadlines_len() <= 70);
}

#[test]
fn http1_requests_one_after_the_other() {
    let mut client = Client::new();
    let requests = "GET /health?serializable=true HTTP/1.1\r\nHost: x\r\n\r\nPOST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc\
        PUT /c HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2;x=y\r\nab\r\n3\r\ncde\r\n0\r\nT: v\r\n\r\nHEAD /h HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    for byte in requests.bytes() {
        client.send(&[byte]);
    }
    let mut seen = Vec::new();
    let mut bytes = Vec::new();
    while let Some(event) = client.session.poll_event() {
        seen.push(line(&event));
        let SessionEvent::Http { stream, request } = event else { panic!("{event:?}") };
        let body = Bytes::from(request.path.into_bytes());
        client.session.respond(client.now, stream, 200, &[("Content-Type", "text/plain")], body);
        if seen.len() % 2 == 0 {
            bytes.extend(client.bytes());
        }
    }
    assert_eq!(seen, ["GET /health?serializable=true 0", "POST /v3/kv/put? 3", "PUT /c? 5", "HEAD /h? 0"]);
    let response = |body: &str| {
        format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    };
    let last =
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nConnection: close\r\nContent-Length: 2\r\n\r\n";
    let expected = [response("/health"), response("/v3/kv/put"), response("/c"), last.to_owned()].concat();
    assert_eq!(String::from_utf8(bytes).unwrap(), expected);
    assert!(client.session.wants_close());
}

#[test]
fn http1_responds_in_chunks() {
    for (version, expected) in [
        ("1.1", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n1\r\n!\r\n0\r\n\r\n"),
        ("1.0", "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nhello!"),
    ] {
        let (now, mut transmit) = (Monotonic(1), Transmit::new(1 << 20, 16));
        let mut http1 = Http1Session::new(0, reject_in_text, now);
        let request = format!("POST /v3/watch HTTP/{version}\r\nHost: x\r\nConnection: keep-alive\r\n\r\n");
        http1.handle_bytes(now, request.as_bytes());
        assert_eq!(std::iter::from_fn(|| http1.poll_event()).count(), 1);
        http1.begin_chunked(200, &[]);
        http1.write_chunk(b"hello");
        http1.write_chunk(b"!");
        http1.end();
        http1.poll_transmit(&mut transmit);
        assert_eq!(String::from_utf8(transmit.slices().collect::<Vec<_>>().concat()).unwrap(), expected);
        assert_eq!(http1.is_closed() && !http1.wants_transmit(), version == "1.0");
    }
}

#[test]
fn bad_http1_is_rejected() {
    let long = format!("GET / HTTP/1.1\r\nHost: x\r\nA: {}\r\n\r\n", "a".repeat(HTTP1_HEAD_BYTES_MAX));
    let many = format!("GET / HTTP/1.1\r\nHost: x\r\n{}\r\n", "A: b\r\n".repeat(HTTP1_FIELDS_MAX));
    let cases = [
        ("nonsense\r\n\r\n", "400"),
        ("GET / HTTP/1.1\r\n\r\n", "400"),
        ("GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", "400"),
        ("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n", "400"),
        ("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", "400"),
        ("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: +1\r\n\r\n", "400"),
        ("POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip, chunked\r\n\r\n", "501"),
        ("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4194305\r\n\r\n", "413"),
        ("POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n400001\r\n", "413"),
        ("POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", "400"),
        (&long, "431"),
        (&many, "431"),
    ];
    for (bytes, status) in cases {
        let mut client = Client::new();
        client.send(bytes.as_bytes());
        let response = String::from_utf8(client.bytes()).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{bytes:.80}: {response}");
        assert_eq!(client.session.wants_close(), status != "413", "a body may still come");
        assert_eq!(client.events().len(), 0);
    }
}

/// Many clients read the response only after they have sent everything. They would lose it if the connection were
/// closed earlier.
#[test]
fn a_rejected_body_is_read_to_its_end() {
    const BODY_BYTES: usize = HTTP_BODY_BYTES_MAX + 1;
    let (part, sized) = (vec![b'a'; 100_000], format!("Content-Length: {BODY_BYTES}\r\n\r\n"));
    let chunked = format!("Transfer-Encoding: chunked\r\n\r\n{BODY_BYTES:x}\r\n");
    for (framing, end) in [(sized, ""), (chunked, "\r\n0\r\n\r\n")] {
        let head = format!("POST /v3/kv/put HTTP/1.1\r\nHost: x\r\n{framing}");
        let mut client = Client::new();
        client.send(head.as_bytes());
        let response = String::from_utf8(client.bytes()).unwrap();
        assert!(
            response.starts_with("HTTP/1.1 413 ") && response.contains("Content-Length: 28\r\n"),
            "{response}"
        );
        let mut left = BODY_BYTES;
        while left > 0 {
            assert!(client.session.wants_read() && !client.session.wants_close(), "{left} bytes are to come");
            assert!(client.session.held_bytes() < 300_000, "nothing of it is kept");
            let length = left.min(part.len());
            client.send(&part[..length]);
            left -= length;
        }
        client.send(end.as_bytes());
        assert!(client.session.wants_close());

        // The server does not wait forever for a client that stops sending.
        let mut client = Client::new();
        client.send(head.as_bytes());
        client.bytes();
        let at = client.session.next_timeout().expect("it has an end");
        assert!(!client.session.wants_close());
        client.session.handle_timeout(at);
        assert!(client.session.wants_close());
    }
}

#[test]
fn pipelining_is_bounded() {
    let mut client = Client::new();
    client.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    assert!(client.session.wants_read());
    client.send(&[b'a'; 20_000]);
    assert!(!client.session.wants_read());
    (0..300).for_each(|_| client.send(&[b'a'; 20_000]));
    assert!(client.session.is_closed());
}

#[test]
fn random_conversations_never_panic_and_agree_byte_by_byte() {
    for seed in 0..150 {
        let mut prng = Prng::new(seed);
        let mut bytes = hello(&[(setting::INITIAL_WINDOW_SIZE, prng.below(5_000) as u32)]);
        for i in 0..30 {
            let id = 2 * (i - i.min(prng.below(3) as u32)) + 1;
            bytes.extend(match prng.below(8) {
                0 => head(2 * i + 1, "Unary", &[("grpc-timeout", "5S")]),
                1 => head(2 * i + 1, "Down", &[]),
                2 => head(2 * i + 1, "Both", &[("grpc-encoding", "gzip")]),
                3 => head(2 * i + 1, "None", &[]),
                4 => raw_frame(kind::RST_STREAM, 0, id, &[0; 4]),
                5 => data(
                    id,
                    prng.chance(1, 2),
                    &(0..prng.below(60)).map(|_| prng.below(3) as u8).collect::<Vec<_>>(),
                ),
                _ => body(id, prng.chance(1, 2), &vec![0; prng.below(200) as usize]),
            });
        }
        if prng.chance(1, 4) {
            // The change is made after the preface, so that the protocol stays HTTP/2.
            let at = 24 + prng.below(bytes.len() as u64 - 24) as usize;
            bytes[at] = prng.next_u64() as u8;
        }
        let run = |step: usize| {
            let mut client = Client::new();
            for chunk in bytes.chunks(step) {
                client.send(chunk);
            }
            // The parsed parts of a malformed request may change resets and acknowledgements, but not responses.
            let heads: Vec<TestFrame> =
                client.received().into_iter().filter(|f| f.kind == kind::HEADERS).collect();
            let reported = (client.events(), heads);
            client.session.handle_disconnect();
            client.events();
            client.received();
            assert_eq!(client.session.held_bytes(), 0, "seed {seed}: the account is even at the end");
            reported
        };
        let whole = run(usize::MAX);
        assert_eq!(run(1), whole, "seed {seed}");
        assert_eq!(run(13), whole, "seed {seed}");
    }
}

/// The number of times that a limit was hit.
fn reached(client: &mut Client, bound: ClientLimit) -> u64 {
    let mut totals = [0; ClientLimit::ALL.len()];
    client.session.drain_limit_counts(&mut totals);
    totals[bound as usize]
}

#[test]
fn settings_that_are_not_acknowledged_end_the_connection() {
    let mut client = Client::new();
    let mut hello = hello(&[]);
    hello.truncate(hello.len() - 9);
    client.send(&hello);
    assert!(client.session.is_in_handshake());
    assert_eq!(client.session.next_timeout(), Some(Monotonic(0) + Duration::from_secs(10)));
    client.session.handle_timeout(Monotonic(0) + Duration::from_secs(10));
    assert!(client.session.is_closed());
    assert_eq!(reached(&mut client, ClientLimit::Handshake), 1);
}

#[test]
fn a_frame_or_block_that_is_not_finished_ends_the_connection() {
    let block = head(1, "Unary", &[]);
    // The connection ends within a frame's header, within its payload, or within an unfinished header block.
    let mut open_block = block.clone();
    open_block[4] = 0;
    for part in [&block[..5], &block[..20], &open_block] {
        let mut client = Client::greeted(&[]);
        client.now = Monotonic(0) + Duration::from_secs(5);
        client.send(part);
        assert_eq!(client.session.next_timeout(), Some(client.now + Duration::from_secs(10)));
        client.session.handle_timeout(client.now + Duration::from_secs(10));
        assert!(client.session.is_closed());
        assert_eq!(reached(&mut client, ClientLimit::SlowFrame), 1);
    }
}

fn reset(stream: u32) -> Vec<u8> {
    raw_frame(kind::RST_STREAM, 0, stream, &8_u32.to_be_bytes())
}

#[test]
fn a_call_that_is_reset_before_it_is_taken_is_never_heard_of() {
    let mut client = Client::greeted(&[]);
    client.send(&[head(1, "Unary", &[]), body(1, true, b"x"), reset(1)].concat());
    client.send(&[head(3, "Both", &[]), body(3, false, b"x"), reset(3)].concat());
    client.send(&[head(5, "Unary", &[]), body(5, true, b"y")].concat());
    assert!(
        matches!(client.session.poll_event(), Some(SessionEvent::Call { stream: StreamId(5), .. })),
        "the only one that is left"
    );
    assert!(client.session.poll_event().is_none());
}

#[test]
fn many_resets_delay_what_follows_and_more_end_the_connection() {
    let mut client = Client::greeted(&[]);
    let mut stream = 1;
    let mut resets = |client: &mut Client, count: u32| {
        for _ in 0..count {
            client.send(&[head(stream, "Unary", &[]), reset(stream)].concat());
            stream += 2;
        }
        stream
    };
    let next = resets(&mut client, 1_500);
    client.send(&[head(next, "Unary", &[]), body(next, true, b"x")].concat());
    assert!(client.session.poll_event().is_none(), "it has to wait");
    let until = client.session.next_timeout().expect("for some time");
    assert_eq!(until, Monotonic(0) + Duration::from_millis(500), "1,000 a second");
    client.now = until;
    client.session.handle_timeout(until);
    assert!(matches!(client.session.poll_event(), Some(SessionEvent::Call { .. })), "that has passed");
    // Each response offsets one reset, so a client that gets as many responses may reset requests forever.
    client.send(&window_update(0, 1 << 30));
    client.session.send_unary(StreamId(next), b"");
    let mut stream = next + 2;
    for _ in 0..30_000 {
        client.send(&[head(stream, "Unary", &[]), body(stream, true, b"x")].concat());
        assert!(matches!(client.session.poll_event(), Some(SessionEvent::Call { .. })));
        client.session.send_unary(StreamId(stream), b"");
        client.send(&[head(stream + 2, "Unary", &[]), reset(stream + 2)].concat());
        client.received();
        stream += 4;
    }
    assert_eq!(reached(&mut client, ClientLimit::Resets), 0);
    for _ in 0..10_000 {
        client.send(&[head(stream, "Unary", &[]), reset(stream)].concat());
        stream += 2;
    }
    assert!(client.session.is_closed());
    assert_eq!(reached(&mut client, ClientLimit::Resets), 1);
}

/// During an outage a client cancels all its calls. Its keepalives and its next calls must not be penalized for
/// that.
#[test]
fn giving_up_calls_that_have_waited_delays_nothing() {
    const CALLS: u32 = 12_000;
    // The connection is silent while the calls wait, or has input all the time.
    for pauses in [vec![100], vec![50; 4]] {
        let mut client = Client::greeted(&[]);
        let ids = || (0..CALLS).map(|i| 2 * i + 1);
        for id in ids() {
            client.send(&[head(id, "Unary", &[]), body(id, true, b"x")].concat());
            assert_eq!(client.events().len(), 1);
        }
        for millis in pauses {
            client.now = client.now + Duration::from_millis(millis);
            client.send(&window_update(0, 1));
        }
        for id in ids() {
            client.send(&reset(id));
            assert_eq!(client.events().len(), 1, "the end of {id} is told at once");
        }
        let next = 2 * CALLS + 1;
        client.send(&[head(next, "Unary", &[]), body(next, true, b"x")].concat());
        assert!(matches!(client.session.poll_event(), Some(SessionEvent::Call { .. })));
        // Streams that are reset at once still count.
        for id in ids().map(|id| id + next + 1) {
            client.send(&[head(id, "Unary", &[]), reset(id)].concat());
        }
        assert_eq!(reached(&mut client, ClientLimit::Resets), 1);
    }
}

#[test]
fn closing_completed_streams_delays_nothing() {
    const STREAMS: u32 = 3_000;
    let mut client = Client::greeted(&[]);
    let ids = || (0..STREAMS).map(|i| 2 * i + 1);
    for id in ids() {
        client.send(&[head(id, "Both", &[]), body(id, false, b"create")].concat());
        assert_eq!(client.events().len(), 2);
        client.session.send_message(StreamId(id), b"created");
        assert!(client.words().len() > 1, "a head and the message");
    }
    ids().for_each(|id| client.send(&reset(id)));
    let next = 2 * STREAMS + 1;
    client.send(&[head(next, "Unary", &[]), body(next, true, b"x")].concat());
    let events = client.events();
    assert_eq!(events.len(), STREAMS as usize + 1);
    assert!(events[0].starts_with("cancelled") && events[STREAMS as usize].starts_with("call"));
}

/// A client sends as many concurrent requests as the server advertises, with long messages. It obeys its windows,
/// and reads little at a time. No request is rejected; those that do not fit wait on the client's side.
#[test]
fn a_burst_within_what_is_advertised_is_served_whole() {
    const MESSAGE: [u8; 1_000] = [7; 1_000];
    let mut client = Client::new();
    client.send(&hello(&[]));
    let settings = client.received().remove(0);
    let advertised = [&setting::MAX_CONCURRENT_STREAMS.to_be_bytes()[..], &16_384_u32.to_be_bytes()].concat();
    assert!(settings.payload.chunks(6).any(|setting| setting == advertised), "{settings:?}");
    let ids = |count: u32| (0..count).map(|i| 2 * i + 1);
    let streams = STREAMS_LIVE_MAX as u32;
    ids(streams).for_each(|id| client.send(&head(id, "Unary", &[])));
    let (mut bodies, mut responded, mut held) = (ids(streams).peekable(), 0, 0);
    let mut window = CONNECTION_WINDOW_BYTES as usize;
    while responded < streams {
        while window > MESSAGE.len() + PREFIX_BYTES
            && let Some(id) = bodies.next()
        {
            client.send(&body(id, true, &MESSAGE));
            window -= MESSAGE.len() + PREFIX_BYTES;
        }
        held = held.max(client.session.held_bytes());
        while let Some(event) = client.session.poll_event() {
            let SessionEvent::Call { stream, .. } = event else { panic!("{event:?}") };
            client.session.send_unary(stream, &[1; 200]);
        }
        client.session.handle_unread(client.now);
        let mut taken = 0;
        for frame in client.received() {
            match frame.kind {
                kind::WINDOW_UPDATE => {
                    window += u32::from_be_bytes(frame.payload[..].try_into().unwrap()) as usize
                }
                kind::DATA => taken += frame.payload.len() as u32,
                kind::HEADERS => responded += u32::from(frame.ends_stream()),
                _ => panic!("{frame:?}"),
            }
        }
        if taken > 0 {
            client.send(&window_update(0, taken));
        }
    }
    assert!(held < 8 << 20, "{held}");
}

/// A client exceeds the advertised number of streams. Their messages arrive after the streams were rejected, and
/// must not end the connection.
#[test]
fn messages_of_rejected_streams_end_no_connection() {
    const STREAMS: u32 = 60_000;
    let mut client = Client::greeted(&[]);
    let ids = (0..STREAMS).map(|i| 2 * i + 1);
    let mut rejected = 0;
    for id in ids.clone() {
        client.send(&head(id, "Unary", &[]));
        rejected += client.received().iter().filter(|f| f.kind == kind::RST_STREAM).count();
    }
    assert!(rejected > 30_000, "{rejected}");
    ids.for_each(|id| client.send(&body(id, true, b"put")));
    assert!(!client.session.is_closed());
    assert_eq!(client.events().len(), STREAMS as usize - rejected);
    assert_eq!(reached(&mut client, ClientLimit::CheapFrames), 0);
}

#[test]
fn messages_are_inflated_when_they_are_taken() {
    let mut client = Client::greeted(&[]);
    let bomb = gzip::deflate(&vec![0; 2 << 20]);
    let bomb = [&prefix(true, bomb.len())[..], &bomb].concat();
    for number in 0..100 {
        let stream = 1 + 2 * number;
        client
            .send(&[head(stream, "Unary", &[("grpc-encoding", "gzip")]), data(stream, true, &bomb)].concat());
    }
    let held = client.session.held_bytes();
    assert!(held < 1 << 20, "{held}");
    let events = client.events();
    assert_eq!(events.len(), 100);
    assert!(events.iter().all(|event| event.ends_with(&format!(" {}", 2 << 20))), "{events:?}");
    let responded: usize = client.session.held_bytes();
    assert!(responded <= held, "what is taken is held no more: {responded}");
}

#[test]
fn without_memory_new_streams_are_rejected() {
    let mut client = Client::greeted(&[]);
    client.send(&[head(1, "Unary", &[]), data(1, false, &framed(&[1; 100])[..50])].concat());
    client.session.set_pressure(MemoryPressure { is_member_full: true, client_excess: 0 });
    client.send(&[head(3, "Unary", &[]), data(1, false, &[1; 10])].concat());
    let codes: Vec<(u32, u32)> = client
        .received()
        .iter()
        .filter(|f| f.kind == kind::RST_STREAM)
        .map(|f| (f.stream, f.code()))
        .collect();
    assert_eq!(codes, [(3, ResetCode::RefusedStream as u32), (1, ResetCode::RefusedStream as u32)]);
    client.session.set_pressure(MemoryPressure::default());
    client.send(&[head(5, "Unary", &[]), body(5, true, b"x")].concat());
    assert!(matches!(client.session.poll_event(), Some(SessionEvent::Call { .. })));
}

/// A client sends many messages that are longer than a stream's window, with one frame of each in turn. The
/// windows admit them one after the other.
#[test]
fn long_messages_take_turns() {
    uploads_at_once(64, 1_572_864);
    uploads_at_once(2_000, 100_000);
}

/// Only the client's and the shard's limits reject incomplete messages.
#[test]
fn a_connection_takes_thousands_of_long_messages_at_once() {
    const PUTS: usize = 2_700;
    let mut client = Client::greeted(&[]);
    let message = framed(&[7; 70_000]);
    for stream in (1..).step_by(2).take(PUTS) {
        client.send(&head(stream, "Unary", &[]));
        for part in message[..STREAM_WINDOW_BYTES as usize].chunks(FRAME_BYTES_MAX) {
            client.send(&data(stream, false, part));
        }
        assert_eq!(client.words(), [""; 0]);
    }
    assert_eq!(client.session.requests_live(), PUTS);
}

#[test]
fn a_connection_takes_a_message_of_any_length_that_is_allowed() {
    const BYTES: usize = 170 << 20;
    let config = SessionConfig { message_bytes_max: BYTES, ..SessionConfig::new(resolve) };
    let mut client = Client { session: Session::new(config, Monotonic(0)), now: Monotonic(0) };
    client.send(&[hello(&[]), head(1, "Unary", &[]), data(1, false, &prefix(false, BYTES))].concat());
    let part = data(1, false, &[7; FRAME_BYTES_MAX]);
    for _ in 0..BYTES / FRAME_BYTES_MAX {
        assert_eq!(client.words(), [""; 0]);
        client.send(&part);
    }
    assert_eq!(client.events(), [format!("call 1 1 {BYTES}")]);
}

/// Go's client sends the headers of a burst before its messages.
#[test]
fn a_connection_takes_thousands_of_calls_with_long_tokens() {
    const CALLS: u32 = 3_000;
    let (mut client, token) = (Client::greeted(&[]), "t".repeat(2_000));
    (0..CALLS).for_each(|at| client.send(&head(1 + 2 * at, "Unary", &[("token", &token)])));
    assert_eq!(client.words(), [""; 0]);
    assert!(client.session.unfinished_bytes() >= CALLS as usize * token.len(), "they count for the shard");
    (0..CALLS).for_each(|at| client.send(&body(1 + 2 * at, true, b"")));
    assert_eq!((client.events().len(), client.session.unfinished_bytes()), (CALLS as usize, 0));
}

fn uploads_at_once(uploads: usize, bytes_each: usize) {
    let mut client = Client::greeted(&[]);
    let mut left = vec![PREFIX_BYTES + bytes_each; uploads];
    let mut windows = vec![STREAM_WINDOW_BYTES as usize; uploads];
    let mut window = CONNECTION_WINDOW_BYTES as usize;
    (0..uploads).for_each(|i| client.send(&head(2 * i as u32 + 1, "Unary", &[])));
    let (mut calls, mut peak) = (0, 0);
    while calls < uploads {
        let before = left.iter().sum::<usize>();
        for i in 0..uploads {
            let bytes = left[i].min(windows[i]).min(window).min(FRAME_BYTES_MAX);
            if bytes == 0 {
                continue;
            }
            let begins = left[i] == PREFIX_BYTES + bytes_each;
            (left[i], windows[i], window) = (left[i] - bytes, windows[i] - bytes, window - bytes);
            let mut part = if begins { prefix(false, bytes_each).to_vec() } else { Vec::new() };
            part.resize(bytes, b'u');
            client.send(&data(2 * i as u32 + 1, left[i] == 0, &part));
            peak = peak.max(client.session.queues().unfinished_bytes);
        }
        calls += client.events().len();
        for frame in client.received() {
            assert_eq!(frame.kind, kind::WINDOW_UPDATE, "nothing is refused");
            let increment = u32::from_be_bytes(frame.payload[..].try_into().unwrap()) as usize;
            match frame.stream {
                0 => window += increment,
                stream => windows[stream as usize / 2] += increment,
            }
        }
        assert!(
            calls == uploads || left.iter().sum::<usize>() < before,
            "stuck with {calls} calls: {windows:?}"
        );
    }
    // The buffers of incomplete messages grow by doubling.
    let most = uploads * STREAM_WINDOW_BYTES as usize + LONG_MESSAGE_BYTES_AT_ONCE + bytes_each;
    assert!(peak <= most, "{peak}");
}

/// Long messages follow each other on one stream, with as much padding as possible.
#[test]
fn padding_does_not_use_up_the_window_of_a_long_message() {
    let mut client = Client::greeted(&[]);
    client.send(&head(1, "Both", &[]));
    let mut window = STREAM_WINDOW_BYTES as usize;
    for _ in 0..3 {
        let mut rest = framed(&vec![b'p'; 200_000]);
        while !rest.is_empty() {
            let bytes = rest.len().min(1_000).min(window.saturating_sub(256));
            assert!(bytes > 0, "no window is left: {window}");
            let tail = rest.split_off(bytes);
            let payload = [&[255][..], &rest, &[0; 255]].concat();
            client.send(&raw_frame(kind::DATA, flag::PADDED, 1, &payload));
            window -= payload.len();
            rest = tail;
            for frame in client.received() {
                assert_eq!(frame.kind, kind::WINDOW_UPDATE, "nothing is refused");
                if frame.stream == 1 {
                    window += u32::from_be_bytes(frame.payload[..].try_into().unwrap()) as usize;
                }
            }
        }
        assert!(client.events().iter().any(|event| event == "message 1 200000"));
        for frame in client.received() {
            if frame.stream == 1 {
                window += u32::from_be_bytes(frame.payload[..].try_into().unwrap()) as usize;
            }
        }
    }
}

/// While the application accepts no messages of a request, they are kept unparsed. Afterwards they arrive in
/// order.
#[test]
fn held_messages_come_when_they_are_released() {
    let mut client = Client::greeted(&[]);
    client.send(&[head(1, "Both", &[]), body(1, false, b"1")].concat());
    assert_eq!(client.events(), ["request 1 3", "message 1 1"]);
    client.session.hold_messages(StreamId(1));
    client.send(&[body(1, false, b"22"), body(1, true, b"333")].concat());
    assert!(client.events().is_empty());
    assert!(client.session.queues().unfinished_bytes >= 15);
    client.session.release_messages(StreamId(1));
    assert_eq!(client.events(), ["message 1 2", "message 1 3", "half-closed 1"]);
    assert_eq!(client.session.queues().unfinished_bytes, 0);
    // Nothing is kept of a request that ends while its messages are held.
    client.send(&[head(3, "Both", &[]), body(3, false, b"1")].concat());
    client.events();
    client.session.hold_messages(StreamId(3));
    client.send(&body(3, false, &[0; 1_000]));
    client.session.send_status(StreamId(3), Code::Ok, "");
    assert_eq!(client.session.queues().unfinished_bytes, 0);
    client.session.release_messages(StreamId(3));
    assert!(client.events().is_empty());
}

#[test]
fn who_speaks_tls_where_there_is_none_is_counted() {
    for protocols in [AcceptedProtocols::Both, AcceptedProtocols::Http, AcceptedProtocols::Grpc] {
        let config = SessionConfig { protocols, ..SessionConfig::default() };
        let mut session = Session::new(config, Monotonic(1));
        session.handle_bytes(Monotonic(1), &[22, 3, 1, 0, 200, 1, 0]);
        let mut totals = [0; ClientLimit::ALL.len()];
        session.drain_limit_counts(&mut totals);
        assert_eq!(totals[ClientLimit::Tls as usize], 1, "{protocols:?}");
    }
}

/// Where etcd serves only HTTP/1, it responds to gRPC clients that there are no services. Without a response they
/// would keep waiting.
#[test]
fn an_http1_listener_responds_to_grpc() {
    let config = SessionConfig { protocols: AcceptedProtocols::Http, ..SessionConfig::default() };
    let mut session = Session::new(config, Monotonic(1));
    let mut client = PREFACE.to_vec();
    client.extend_from_slice(&[0, 0, 0, 4, 0, 0, 0, 0, 0]);
    session.handle_bytes(Monotonic(1), &client);
    let mut transmit = Transmit::new(65_536, 64);
    session.poll_transmit(&mut transmit);
    let sent = transmit.slices().map(|slice| slice.len()).sum::<usize>();
    assert!(sent > 0 && !session.wants_close(), "it speaks HTTP/2");
}
