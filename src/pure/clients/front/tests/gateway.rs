//! Tests of clients that send JSON over HTTP/1.

use super::*;

/// The size of a list: the number of its keys, and the bytes of each value.
struct Listed {
    keys: usize,
    value_bytes: usize,
}

fn post(path: &str, body: &str) -> Vec<u8> {
    format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// Takes the next bytes to send. The socket reports their completion only if the client reads.
fn send(front: &mut ClientFrontend, view: &View, now: Monotonic, reads: bool) -> Vec<u8> {
    let mut transmit = Transmit::new(limits::shard::SEND_BYTES_MAX, limits::shard::SEND_PIECES_MAX);
    while let Some(outgoing) = front.poll_outgoing(&mut transmit, &mut usize::MAX.clone()) {
        if let ConnectionAction::Send(key) = outgoing {
            let sent = transmit.slices().collect::<Vec<_>>().concat();
            if reads {
                front.handle_sent(key, view, now);
            }
            return sent;
        }
    }
    Vec::new()
}

/// The chunks of a response so far, or its whole body.
fn chunks(response: &[u8]) -> Vec<&[u8]> {
    let end_of_line = |bytes: &[u8]| bytes.windows(2).position(|two| two == b"\r\n").expect("a line ends");
    let head = response.windows(4).position(|four| four == b"\r\n\r\n").expect("a head") + 4;
    if !String::from_utf8_lossy(&response[..head]).contains("chunked") {
        return vec![&response[head..]];
    }
    let (mut rest, mut body) = (&response[head..], Vec::new());
    while !rest.is_empty() {
        let line = end_of_line(rest);
        let length = usize::from_str_radix(std::str::from_utf8(&rest[..line]).expect("a number"), 16);
        let length = length.expect("a number");
        if length == 0 {
            return body;
        }
        body.push(&rest[line + 2..line + 2 + length]);
        rest = &rest[line + 4 + length..];
    }
    body
}

/// A list in JSON stays in the key space until the client reads it, as with gRPC. Many clients that request
/// lists and do not read them must not fill the memory.
#[test]
fn lists_in_json_are_made_as_they_are_taken() {
    const CLIENTS: usize = 10;
    let now = Monotonic(1_000_000_000);
    for listed in [Listed { keys: 50, value_bytes: 100_000 }, Listed { keys: 50_000, value_bytes: 10 }] {
        let mut store = Store::new(1);
        for key in 0..listed.keys {
            store.put(format!("k{key:06}").as_bytes(), &vec![b'v'; listed.value_bytes], 0);
        }
        store.end_txn();
        let (view, mut front, mut keys) = (view(&mut store), front(), Slab::default());
        for _ in 0..CLIENTS {
            let connection = keys.insert(());
            front.handle_accepted(connection, 0, RemotePeer::default(), now);
            front.handle_bytes(
                connection,
                &post("/v3/kv/range", r#"{"key":"aw==","range_end":"bA=="}"#),
                &view,
                now,
            );
            let (origin, request) = front.poll_http().expect("a request has come");
            front.begin_json(origin, &request, Vec::new(), &view, now);
            while turn(&mut front, &view, now) {}
            assert!(!send(&mut front, &view, now, false).is_empty());
        }
        // The references to the records, and the bytes that wait in the session.
        let references = 2 * listed.keys * size_of::<etchd_store::mvcc::RecordRef>();
        let held = front.gauges().held_bytes;
        assert!(
            held < CLIENTS * (references + 2 * limits::http2::STREAM_SEND_BYTES_MAX),
            "{held} bytes are held"
        );

        // A client that reads gets the whole list.
        let reader = keys.insert(());
        front.handle_accepted(reader, 0, RemotePeer::default(), now);
        front.handle_bytes(reader, &post("/v3/kv/range", r#"{"key":"aw==","range_end":"bA=="}"#), &view, now);
        let (origin, request) = front.poll_http().expect("a request has come");
        front.begin_json(origin, &request, Vec::new(), &view, now);
        let mut response = Vec::new();
        loop {
            while turn(&mut front, &view, now) {}
            let sent = send(&mut front, &view, now, true);
            if sent.is_empty() {
                break;
            }
            response.extend(sent);
        }
        let json: serde_json::Value =
            serde_json::from_slice(&chunks(&response).concat()).expect("it is JSON");
        assert_eq!(json["count"], listed.keys.to_string());
        assert_eq!(json["kvs"].as_array().map(Vec::len), Some(listed.keys));
    }
}

/// Everything that a new client gets for one request.
fn exchange(view: &View, path: &str, body: &str) -> Vec<u8> {
    let (mut front, key, now) = (front(), Slab::default().insert(()), Monotonic(1_000_000_000));
    front.handle_accepted(key, 0, RemotePeer::default(), now);
    front.handle_bytes(key, &post(path, body), view, now);
    let (origin, request) = front.poll_http().expect("a request has come");
    front.begin_json(origin, &request, Vec::new(), view, now);
    let mut response = Vec::new();
    for _ in 0..1_000 {
        turn(&mut front, view, now);
        response.extend(send(&mut front, view, now, true));
    }
    response
}

#[test]
fn each_watch_response_is_one_chunk_however_long_it_is() {
    let mut store = Store::new(1);
    for keys in [4, 1, 3] {
        (0..keys).for_each(|key| _ = store.put(&[b'k', key], &vec![key; 900_001], 0));
        store.end_txn();
    }
    let create = r#"{"create_request":{"key":"aw==","range_end":"bA==","start_revision":1}}"#;
    let response = exchange(&view(&mut store), "/v3/watch", create);
    let events = chunks(&response).into_iter().map(|chunk| {
        let json: serde_json::Value = serde_json::from_slice(chunk).expect("a chunk is JSON");
        json["result"]["events"].as_array().map_or(0, Vec::len)
    });
    assert_eq!(events.collect::<Vec<_>>(), [0, 4, 1, 3]);
}

#[test]
fn a_voter_that_is_left_behind_serves_no_stale_reads_in_json() {
    for (is_left_behind, status) in [(false, b"HTTP/1.1 200"), (true, b"HTTP/1.1 503")] {
        let availability = Availability::default().with(Condition::LeftBehind, is_left_behind);
        let view = View { availability, ..view(&mut Store::new(1)) };
        assert!(exchange(&view, "/v3/kv/range", r#"{"key":"aw==","serializable":true}"#).starts_with(status));
    }
}
