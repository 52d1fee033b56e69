//! Tests the client against etchd's own server, and against a server that violates the protocol.

use super::{CallResult, ConnectionError, GrpcClient};
use crate::session::{Code, ResetCode, RpcKind, Session, SessionConfig, SessionEvent, Transmit};
use crate::wire::grpc::head::ResolvedPath;
use crate::wire::grpc::message::prefix;
use crate::wire::h2::frame::{flag, kind, setting, write_goaway, write_ping, write_settings};
use crate::wire::h2::testkit::{block, data, raw_frame};
use etchd_stdx::limits::discovery::RESPONSE_BYTES_MAX;
use etchd_stdx::time::Monotonic;

fn resolve(path: &[u8]) -> ResolvedPath {
    match path {
        b"/t.S/Echo" => ResolvedPath::Rpc { route: 1, kind: RpcKind::Unary },
        b"/t.S/Fail" => ResolvedPath::Rpc { route: 2, kind: RpcKind::Unary },
        _ => ResolvedPath::UnknownService,
    }
}

/// A server that receives and sends in chunks of `bytes`.
struct Server {
    session: Session,
    bytes: usize,
}

impl Server {
    fn response_of(&mut self, client: &mut GrpcClient) -> CallResult {
        let now = Monotonic(0);
        loop {
            for part in client.take_output().chunks(self.bytes) {
                self.session.handle_bytes(now, part);
            }
            while let Some(event) = self.session.poll_event() {
                match event {
                    SessionEvent::Call { stream, route: 1, message, meta } => {
                        assert!(meta.texts.is_some_and(|texts| texts.token.is_some()));
                        self.session.send_unary(stream, &message);
                    }
                    SessionEvent::Call { stream, .. } => {
                        self.session.send_status(stream, Code::NotFound, "50 % of “it”");
                    }
                    other => panic!("{other:?}"),
                }
            }
            let mut transmit = Transmit::new(64 * 1024, 64);
            self.session.poll_transmit(&mut transmit);
            let sent: Vec<u8> = transmit.slices().flatten().copied().collect();
            assert!(!sent.is_empty(), "both wait");
            for part in sent.chunks(self.bytes) {
                if let Some(response_of) = client.receive(part).expect("the server keeps the rules") {
                    return response_of;
                }
            }
        }
    }
}

#[test]
fn calls_one_after_the_other() {
    for bytes in [1, 7, 64 * 1024] {
        let mut server = Server { session: Session::new(SessionConfig::new(resolve), Monotonic(0)), bytes };
        let mut client = GrpcClient::new("x:1".to_owned(), false);
        for length in [0, 1, 9_000, 16_000] {
            let message = vec![b'x'; length];
            client.call("/t.S/Echo", &[("token", "t")], &message).expect("there is room");
            assert_eq!(server.response_of(&mut client).as_deref(), Ok(&message[..]));
        }
        client.call("/t.S/Fail", &[], b"").expect("there is room");
        let rejection = server.response_of(&mut client).expect_err("it fails");
        assert_eq!((rejection.code, rejection.text.as_str()), (Code::NotFound as u32, "50 % of “it”"));
        client.call("/t.T/Fail", &[], b"").expect("there is room");
        let rejection = server.response_of(&mut client).expect_err("there is none");
        assert_eq!(rejection.code, Code::Unimplemented as u32);
    }
}

/// The result of a call to which the server responds with `frames`.
fn after_call(frames: &[&[u8]]) -> Result<Option<CallResult>, ConnectionError> {
    let mut client = GrpcClient::new("x:1".to_owned(), true);
    client.call("/t.S/Echo", &[], b"").expect("there is room");
    client.receive(&frames.concat())
}

#[test]
fn responses_of_all_forms() {
    let head = block(&[(":status", "200"), ("content-type", "application/grpc")]);
    let ok = block(&[("grpc-status", "0")]);
    let (first, rest) = ok.split_at(3);
    let ends = flag::END_HEADERS | flag::END_STREAM;
    let message = [&prefix(false, 2)[..], b"ok"].concat();
    let padded = [&[3][..], &message, b"000"].concat();
    let response = after_call(&[
        &raw_frame(kind::HEADERS, flag::END_HEADERS | flag::PRIORITY, 1, &[&[0; 5][..], &head].concat()),
        &raw_frame(kind::DATA, flag::PADDED | flag::PRIORITY, 1, &padded),
        &data(3, true, b"of another stream"),
        &raw_frame(kind::HEADERS, flag::END_STREAM, 1, first),
        &raw_frame(kind::CONTINUATION, flag::END_HEADERS, 1, rest),
    ]);
    assert_eq!(response, Ok(Some(Ok(b"ok"[..].into()))));
    // The server does not need the rest of the request.
    let reset = raw_frame(kind::RST_STREAM, 0, 1, &[0; 4]);
    let alone = raw_frame(
        kind::HEADERS,
        ends,
        1,
        &block(&[(":status", "200"), ("grpc-status", "99"), ("grpc-message", "a%")]),
    );
    let rejection = after_call(&[&alone, &reset])
        .expect("it is an answer")
        .expect("it is whole")
        .expect_err("it is none");
    assert_eq!((rejection.code, rejection.text.as_str()), (99, "a%"));
}

#[test]
fn servers_that_break_the_rules() {
    let ends = flag::END_HEADERS | flag::END_STREAM;
    let ok = block(&[(":status", "200"), ("grpc-status", "0")]);
    let frames = [
        (raw_frame(kind::HEADERS, ends, 1, &ok), "the server's response has no message"),
        (raw_frame(kind::HEADERS, ends, 1, &block(&[(":status", "404")])), "the server does not speak gRPC"),
        (raw_frame(kind::HEADERS, ends, 1, b"\xff"), "the server sent malformed headers"),
        (raw_frame(kind::HEADERS, ends | flag::PADDED, 1, &[200]), "the server sent malformed headers"),
        (data(1, true, b""), "the server's response ended without a status"),
        (data(1, false, &prefix(false, RESPONSE_BYTES_MAX + 1)), "the server's response is too large"),
        (raw_frame(kind::CONTINUATION, 0, 1, &ok), "the server sent a malformed frame"),
        (raw_frame(kind::PING, 0, 0, b"1"), "the server sent a malformed frame"),
        (raw_frame(kind::RST_STREAM, 0, 1, &[0; 4]), "the server reset the stream"),
        (b"HTTP/1.1 400 Bad Request\r\n".to_vec(), "the server sent a frame that is too large"),
    ];
    for (frame, expected) in frames {
        assert_eq!(after_call(&[&frame]), Err(expected));
    }
}

#[test]
fn what_the_server_requests() {
    let mut client = GrpcClient::new("x:1".to_owned(), true);
    client.take_output();
    let mut requested = Vec::new();
    write_settings(&mut requested, &[(setting::INITIAL_WINDOW_SIZE, 10)]);
    write_ping(&mut requested, *b"12345678");
    assert_eq!(client.receive(&requested), Ok(None));
    let expected =
        [raw_frame(kind::SETTINGS, flag::ACK, 0, b""), raw_frame(kind::PING, flag::ACK, 0, b"12345678")];
    assert_eq!(client.take_output(), expected.concat());
    client.call("/x", &[], b"123456").expect("the server stays");
    let fits = [&prefix(false, 6)[..], b"12345"].concat();
    assert!(client.take_output().ends_with(&data(1, false, &fits)), "a stream takes ten bytes");
    assert_eq!(client.receive(&raw_frame(kind::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 9])), Ok(None));
    assert_eq!(client.take_output(), data(1, true, b"6"));
    let mut leaving = Vec::new();
    write_goaway(&mut leaving, 1, ResetCode::NoError, b"");
    assert_eq!(client.receive(&leaving), Ok(None), "the call is still answered");
    assert!(client.call("/x", &[], b"").is_err());
}

#[test]
fn a_request_waits_for_the_window_of_the_connection() {
    let mut client = GrpcClient::new("x:1".to_owned(), true);
    let mut wide = Vec::new();
    write_settings(&mut wide, &[(setting::INITIAL_WINDOW_SIZE, 1 << 20)]);
    assert_eq!(client.receive(&wide), Ok(None));
    client.call("/x", &[], &[7; 65_531]).expect("the server stays");
    client.take_output();
    assert_eq!(client.receive(&raw_frame(kind::WINDOW_UPDATE, 0, 0, &[0, 0, 0, 9])), Ok(None));
    assert_eq!(client.take_output(), data(1, true, &[7]));
}

#[test]
fn a_stream_gives_all_its_responses_in_order_and_then_its_status() {
    let mut client = GrpcClient::new("x:1".to_owned(), true);
    client.open_stream("/x", &[], b"", false).expect("the server stays");
    assert!(client.take_output().ends_with(&data(1, false, &prefix(false, 0))), "the stream stays open");
    let messages = [&prefix(false, 1)[..], b"a", &prefix(false, 1), b"b"].concat();
    let status = block(&[("grpc-status", "14")]);
    let end = raw_frame(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, 1, &status);
    assert_eq!(client.receive(&[data(1, false, &messages), end].concat()), Ok(Some(Ok(b"a"[..].into()))));
    assert_eq!(client.receive(&[]), Ok(Some(Ok(b"b"[..].into()))));
    assert!(matches!(client.receive(&[]), Ok(Some(Err(rejection))) if rejection.code == 14));
    assert_eq!(client.receive(&[]), Ok(None));
}

#[test]
fn the_responses_of_a_stream_come_before_the_error_that_follows_them() {
    let mut client = GrpcClient::new("x:1".to_owned(), true);
    client.open_stream("/x", &[], b"", false).expect("the server stays");
    let messages = [&prefix(false, 1)[..], b"a", &prefix(false, 1), b"b"].concat();
    let reset = raw_frame(kind::RST_STREAM, 0, 1, &[0; 4]);
    assert_eq!(client.receive(&[data(1, false, &messages), reset].concat()), Ok(Some(Ok(b"a"[..].into()))));
    assert_eq!(client.receive(&[]), Ok(Some(Ok(b"b"[..].into()))));
    assert_eq!(client.receive(&[]), Err("the server reset the stream"));
}
