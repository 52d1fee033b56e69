//! Tests of non-gRPC requests over HTTP/2.

use bytes::Bytes;

use super::*;
use crate::session::json::tests::WRITER;
use crate::session::{HttpRequest, HttpVersion, JsonCall, RequestMetadata};
use crate::wire::h2::testkit::block;
use etchd_stdx::limits::http2::JSON_PART_BYTES;

fn requested(stream: u32, end: bool, method: &str, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let base = [(":method", method), (":authority", "a:1"), (":scheme", "http"), (":path", path)];
    headers(stream, end, &[&base[..], more].concat())
}

/// The deadline of all JSON RPCs.
const DEADLINE: Monotonic = Monotonic(9_000);

/// Takes the next event, which has to be an HTTP request.
fn taken(client: &mut Client) -> (StreamId, HttpRequest) {
    match client.session.poll_event() {
        Some(SessionEvent::Http { stream, request }) => (stream, request),
        other => panic!("unexpected {other:?}"),
    }
}

/// The bytes that the session holds for requests and responses.
fn kept(client: &mut Client) -> usize {
    client.session.account().expect("it is open").total()
}

fn begin(client: &mut Client, stream: StreamId, kind: RpcKind) {
    let (meta, messages, fields) =
        (RequestMetadata::default(), vec![Bytes::from_static(b"abc")], vec![("A", "b".into())]);
    let (deadline, writer) = (Some(DEADLINE), WRITER);
    client.session.begin_json(stream, JsonCall { route: 7, kind, meta, messages, deadline, fields, writer });
}

/// The bytes in DATA frames, and whether the last one has ended the stream.
fn body_of(frames: &[TestFrame]) -> (Vec<u8>, bool) {
    let data = frames.iter().filter(|frame| frame.kind == kind::DATA);
    (data.flat_map(|frame| frame.payload.clone()).collect(), frames.iter().any(TestFrame::ends_stream))
}

#[test]
fn a_request_without_grpc_is_the_same_value_as_over_http1() {
    let mut client = Client::greeted(&[]);
    let idle = kept(&mut client);
    client.send(&requested(1, true, "GET", "/health?exclude=x", &[("accept", "*/*"), ("host", "b")]));
    let (stream, request) = taken(&mut client);
    assert_eq!((&*request.method, &*request.path, &*request.query), ("GET", "/health", "exclude=x"));
    assert_eq!((request.field("host"), request.field("accept")), (Some(&b"a:1"[..]), Some(&b"*/*"[..])));
    assert_eq!(request.version, HttpVersion::Http2);
    client.session.respond(client.now, stream, 503, &[("Content-Type", "text/plain")], Bytes::from("sick"));
    assert_eq!(client.words(), ["1 [:status: 503, content-type: text/plain, content-length: 4]", "1 4 end"]);
    assert_eq!(kept(&mut client), idle);

    // The body arrives in parts, interleaved with a gRPC call.
    client.send(&requested(3, false, "POST", "/v3/kv/range", &[("content-type", "application/json")]));
    client.send(&data(3, false, b"{\"a\""));
    client.send(&[head(5, "Unary", &[]), body(5, true, b"x")].concat());
    client.send(&data(3, true, b":1}"));
    assert_eq!(client.events(), ["call 5 1 1", "POST /v3/kv/range? 7"]);
    client.session.respond(client.now, StreamId(3), 204, &[], Bytes::new());
    client.session.respond(client.now, StreamId(3), 200, &[], Bytes::from("again"));
    client.session.send_unary(StreamId(5), b"");
    assert_eq!(client.words()[0], "3 [:status: 204] end");
    client.send(&requested(7, true, "HEAD", "/", &[]));
    let (stream, _) = taken(&mut client);
    client.session.respond(client.now, stream, 200, &[], Bytes::from("body"));
    assert_eq!(client.words(), ["7 [:status: 200, content-length: 4] end"]);
    assert_eq!(kept(&mut client), idle);
}

#[test]
fn a_long_body_is_admitted_up_to_the_bound() {
    let mut client = Client::greeted(&[]);
    let idle = kept(&mut client);
    for (stream, length) in [(1, None), (3, Some(HTTP_BODY_BYTES_MAX))] {
        let announced = length.unwrap_or(300_000);
        let field = announced.to_string();
        let fields = length.map(|_| ("content-length", &*field));
        client.send(&requested(stream, false, "POST", "/x", fields.as_slice()));
        let (mut window, mut sent) = (STREAM_WINDOW_BYTES as usize, 0);
        while sent < announced {
            let part = FRAME_BYTES_MAX.min(announced - sent);
            assert!(part <= window, "the window stays closed after {sent} bytes");
            client.send(&data(stream, sent + part == announced, &vec![b'x'; part]));
            sent += part;
            window -= part;
            let updates = client.received();
            let updates = updates.iter().filter(|f| f.kind == kind::WINDOW_UPDATE && f.stream == stream);
            window += updates
                .map(|f| u32::from_be_bytes(f.payload[..4].try_into().unwrap()) as usize)
                .sum::<usize>();
        }
        let (stream, request) = taken(&mut client);
        assert_eq!(request.body.len(), announced);
        client.session.respond(client.now, stream, 200, &[], Bytes::new());
        client.received();
        assert_eq!(kept(&mut client), idle);
    }
    let field = (HTTP_BODY_BYTES_MAX + 1).to_string();
    client.send(&requested(5, false, "POST", "/x", &[("content-length", &field)]));
    assert!(client.words()[0].starts_with("5 [:status: 413"), "it is refused by its head");
    assert_eq!(client.events(), [""; 0]);
    assert_eq!(kept(&mut client), idle);
}

#[test]
fn a_request_ends_with_its_client() {
    let mut client = Client::greeted(&[]);
    let idle = kept(&mut client);
    let reset = raw_frame(kind::RST_STREAM, 0, 1, &8_u32.to_be_bytes());
    client.send(&[requested(1, false, "POST", "/x", &[]), data(1, false, b"begun"), reset].concat());
    assert_eq!(client.events(), [""; 0]);
    client.send(&requested(3, true, "POST", "/v3/watch", &[]));
    let (stream, _) = taken(&mut client);
    begin(&mut client, stream, RpcKind::ClientStream);
    assert_eq!(client.events(), ["request 3 7", "message 3 3", "half-closed 3"]);
    client.session.send_message(stream, &[0; 100_000]);
    client.send(&raw_frame(kind::RST_STREAM, 0, 3, &8_u32.to_be_bytes()));
    assert_eq!(client.events(), ["cancelled 3"]);
    assert_eq!(kept(&mut client), idle);
}

#[test]
fn an_rpc_by_json_gets_a_response_on_its_stream() {
    let mut client = Client::greeted(&[]);
    let idle = kept(&mut client);
    client.send(&[requested(1, true, "POST", "/x", &[]), requested(3, true, "POST", "/y", &[])].concat());
    let (one, _) = taken(&mut client);
    let (two, _) = taken(&mut client);
    begin(&mut client, one, RpcKind::Unary);
    begin(&mut client, two, RpcKind::ServerStream);
    assert_eq!(client.events(), ["call 1 7 3", "call 3 7 3"]);
    client.session.send_message(two, b"12");
    let frames = client.received();
    assert_eq!(body_of(&frames), (b"{\"result\":7**}\n".to_vec(), false));
    assert!(fields(&frames[0]).contains(&"a: b".to_owned()));
    client.session.send_unary(one, b"123");
    let frames = client.received();
    assert_eq!(body_of(&frames), (b"7***".to_vec(), true));
    assert!(frames.iter().all(|frame| frame.stream == 1));
    client.session.send_status(two, Code::Unavailable, "gone");
    assert_eq!(body_of(&client.received()), (b"{\"error\":{14:gone}}\n".to_vec(), true));
    assert_eq!(client.session.requests_live(), 0);
    assert_eq!(kept(&mut client), idle);
}

#[test]
fn a_response_by_json_ends_at_its_deadline() {
    for kind in [RpcKind::Unary, RpcKind::ServerStream] {
        let mut client = Client::greeted(&[]);
        client.send(&requested(1, true, "POST", "/x", &[]));
        let (stream, _) = taken(&mut client);
        begin(&mut client, stream, kind);
        assert_eq!(client.events(), ["call 1 7 3"]);
        client.session.handle_timeout(DEADLINE);
        let (text, is_over) = body_of(&client.received());
        let text = String::from_utf8_lossy(&text);
        assert!(is_over && text.contains("{4:context deadline exceeded}"), "{text}");
        assert_eq!(client.events(), ["deadline 1"]);
    }
}

#[test]
fn a_long_response_by_json_is_written_as_it_is_taken() {
    const BYTES: usize = 5 << 20;
    let mut client = Client::greeted(&[(setting::INITIAL_WINDOW_SIZE, 1 << 30)]);
    client.send(&window_update(0, 1 << 30));
    let idle = kept(&mut client);
    client.send(&requested(1, true, "POST", "/x", &[]));
    let (stream, _) = taken(&mut client);
    begin(&mut client, stream, RpcKind::Unary);
    assert_eq!(client.events(), ["call 1 7 3"]);
    assert!(client.session.begin_message(stream, BYTES));
    let (mut given, mut seen, mut ended) = (0, 0, false);
    while !ended {
        while given < BYTES && client.session.stream_space(stream) > 0 {
            let part = client.session.stream_space(stream).min(BYTES - given);
            client.session.append_pieces(stream, vec![ResponsePiece::from(vec![0; part])]);
            given += part;
            if given == BYTES {
                client.session.send_status(stream, Code::Ok, "");
            } else {
                client.session.want_space(stream);
            }
        }
        assert!(kept(&mut client) < idle + 5 * JSON_PART_BYTES, "{} are held", kept(&mut client));
        let (part, is_last) = body_of(&client.received());
        assert!(!part.is_empty() || is_last, "it goes on after {seen} bytes");
        seen += part.iter().filter(|byte| **byte == b'*').count();
        ended = is_last;
        assert!(client.events().iter().all(|event| event == "room 1"));
    }
    assert_eq!((given, seen), (BYTES, BYTES));
    assert_eq!(kept(&mut client), idle);
}

#[test]
fn a_listener_of_grpc_rejects_other_requests() {
    let config = SessionConfig { protocols: AcceptedProtocols::Grpc, ..SessionConfig::new(resolve) };
    let mut client = Client { session: Session::new(config, Monotonic(0)), now: Monotonic(0) };
    client.send(&[hello(&[]), requested(1, true, "GET", "/health", &[])].concat());
    assert!(client.words().iter().any(|word| word.starts_with("1 [:status: 415")));
    assert_eq!(client.events(), [""; 0]);
}

/// Browsers send the cookies of all programs on a host. etcd 3.7.4 accepts these headers, too.
#[test]
fn a_megabyte_of_header_fields_is_taken_over_both_versions() {
    let cookie = "c".repeat(900_000);
    let more = [&[("cookie", &*cookie)][..], &[("a", "b"); 2_000]].concat();
    let lines: String = more.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let http1 = format!("\r\nGET / HTTP/1.1\r\nHost: a\r\n{lines}\r\n").into_bytes();
    let base = [(":method", "GET"), (":authority", "a"), (":scheme", "http"), (":path", "/")];
    let (block, mut http2) = (block(&[&base[..], &more].concat()), hello(&[]));
    http2.extend(raw_frame(kind::HEADERS, flag::END_STREAM, 1, &[]));
    block.chunks(FRAME_BYTES_MAX).for_each(|part| http2.extend(raw_frame(kind::CONTINUATION, 0, 1, part)));
    http2.extend(raw_frame(kind::CONTINUATION, flag::END_HEADERS, 1, &[]));
    for bytes in [http1, http2] {
        let (mut client, (most, end)) = (Client::new(), bytes.split_at(bytes.len() - 3));
        most.chunks(1_000).for_each(|part| client.send(part));
        assert!(client.session.unfinished_bytes() > cookie.len(), "the head counts while it arrives");
        end.chunks(1).for_each(|part| client.send(part));
        let (stream, request) = taken(&mut client);
        assert_eq!((request.field("cookie"), request.fields.len()), (Some(cookie.as_bytes()), 2_002));
        client.session.respond(client.now, stream, 200, &[], Bytes::new());
        client.bytes();
        assert!(client.session.held_bytes() < 10_000, "{} are held", client.session.held_bytes());
    }
}

#[test]
fn short_blocks_that_stand_for_long_lists_are_bounded() {
    let mut client = Client::greeted(&[]);
    let base = block(&[(":method", "GET"), (":authority", "a"), (":scheme", "http"), (":path", "/")]);
    // A 4,000-byte HPACK table entry, and 200 references to it.
    let long = [&base[..], &[0x40, 1, b'a', 0x7f, 0xa1, 0x1e], &[b'v'; 4_000], &[0xbe; 200]].concat();
    for stream in (1..40).step_by(2) {
        client.send(&raw_frame(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, stream, &long));
    }
    assert_eq!((client.events().len(), reached(&mut client, ClientLimit::KeptBytes)), (3, 17));
}

#[test]
fn long_metadata_counts_for_as_long_as_its_call_lasts() {
    let (mut client, token) = (Client::greeted(&[]), "t".repeat(10_000));
    client.send(&[head(1, "Unary", &[("token", &token)]), body(1, true, b"")].concat());
    assert_eq!(client.events(), ["call 1 1 0"]);
    assert!(kept(&mut client) > token.len());
    client.session.send_unary(StreamId(1), b"");
    client.received();
    assert_eq!(kept(&mut client), 0);
}
