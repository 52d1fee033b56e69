use super::*;

fn payload(
    wire: &str,
    body: BodyFraming,
    bytes_max: usize,
    step: usize,
) -> Result<(Vec<u8>, bool), Http1Error> {
    let (mut input, mut body, mut out) = (Vec::new(), body, Vec::new());
    let mut is_complete = false;
    for part in wire.as_bytes().chunks(step) {
        assert!(!is_complete, "it ended before its last byte");
        input.extend_from_slice(part);
        let space = bytes_max - out.len();
        is_complete = body.take(&mut input, space, |part| out.extend_from_slice(part))?;
    }
    Ok((out, is_complete))
}

#[test]
fn a_response_ends_as_its_head_says() {
    for (head, wire, expected) in [
        ("200 OK\r\nContent-Length: 3", "abc", (&b"abc"[..], true)),
        ("200 OK\r\nTransfer-Encoding: chunked", "2\r\nab\r\n01\r\nc\r\n0\r\n\r\n", (b"abc", true)),
        ("200 OK", "abc", (b"abc", false)),
        ("204 No Content", "", (b"", false)),
    ] {
        let mut input = format!("HTTP/1.1 {head}\r\nX-Server-Version: 3.5.1\r\n\r\n").into_bytes();
        let (response, body) = take_response(&mut input).expect("a head").expect("complete");
        assert!(input.is_empty());
        assert_eq!(response.field("x-server-version"), Some(&b"3.5.1"[..]));
        for step in [1, 2, 100] {
            let (out, is_complete) = payload(wire, body, 3, step).expect("well formed");
            assert_eq!((out.as_slice(), is_complete), expected, "{head}");
        }
    }
    let mut none = BodyFraming::NONE;
    assert_eq!(none.take(&mut Vec::new(), 0, |_| ()), Ok(true));
}

#[test]
fn too_much_is_rejected_when_it_is_announced() {
    let chunked = BodyFraming::Chunked(body::ChunkState::Size);
    assert_eq!(payload("2\r\nab\r\n2\r\n", chunked, 3, 100), Err(Http1Error(413)));
    assert_eq!(payload("2\r\nab\r\n2\r\n", chunked, 3, 1), Err(Http1Error(413)));
    assert_eq!(payload("a", BodyFraming::Sized { left: 4 }, 3, 1), Err(Http1Error(413)));
    assert_eq!(payload("abcd", BodyFraming::ToTheEnd, 3, 4), Err(Http1Error(413)));
}

#[test]
fn what_is_no_response_is_rejected() {
    for head in ["HTTP/1.1 100 Continue\r\n\r\n", "HTTP/2 200\r\n\r\n", "GET / HTTP/1.1\r\n\r\n"] {
        assert!(take_response(&mut head.as_bytes().to_vec()).is_err(), "{head}");
    }
    assert!(take_response(&mut b"HTTP/1.1 200 O".to_vec()).expect("not yet").is_none());
}
