//! One connection to the gateway: JSON over HTTP/1.1, with one call at a time.
//!
//! Calls take and return protobuf, like gRPC calls, so loads work with either protocol.

use std::collections::VecDeque;

use etchd_protocol::wire::http1::{BodyFraming, ResponseHead, take_response};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::schema::SchemaRpc;
use serde_json::Value as Json;

use super::{ConnectionError, GrpcError, ResponseHandler, UNAVAILABLE, json};

/// gRPC's `UNKNOWN` status code.
const UNKNOWN: u32 = 2;
const MALFORMED: ConnectionError = "the server's response is not valid HTTP/1.1";

/// The headers common to all requests.
pub struct CommonHeaders(String);

impl CommonHeaders {
    /// Headers for the server `authority`, with an optional auth token.
    pub fn new(authority: &str, token: Option<&str>) -> CommonHeaders {
        let version = env!("CARGO_PKG_VERSION");
        let token = token.map(|token| format!("Authorization: {}\r\n", token.replace(char::is_control, "")));
        CommonHeaders(format!(
            "Host: {authority}\r\nUser-Agent: etchd-bench/{version}\r\nContent-Type: application/json\r\n{}",
            token.unwrap_or_default()
        ))
    }
}

/// The state of a connection, and its calls.
pub struct GatewayConnection<T> {
    head: CommonHeaders,
    input: Vec<u8>,
    output: Vec<u8>,
    /// The call whose request was written to `output` since it was last taken.
    begun: Option<T>,
    current: Option<GatewayCall<T>>,
    /// Calls that wait for the connection, with their requests.
    waiting: VecDeque<(T, &'static SchemaRpc, String)>,
}

/// The call in flight.
struct GatewayCall<T> {
    call: T,
    rpc: &'static SchemaRpc,
    response: Option<(ResponseHead, BodyFraming)>,
    /// The part of the body that is not handled yet.
    body: Vec<u8>,
    rejection: Option<GrpcError>,
}

impl<T: Copy> GatewayConnection<T> {
    /// A new connection.
    pub fn new(head: CommonHeaders) -> GatewayConnection<T> {
        GatewayConnection {
            head,
            input: Vec::new(),
            output: Vec::new(),
            begun: None,
            current: None,
            waiting: VecDeque::new(),
        }
    }

    /// Starts a call with its only message, or queues it behind earlier calls. `path` is the gRPC path.
    pub fn call(&mut self, path: &'static str, message: &[u8], call: T) {
        let rpc = json::rpc(path);
        let place = Rpc::by_path(path.as_bytes()).and_then(|rpc| rpc.row().gateway_paths.first());
        let (place, body) =
            (place.expect("the scenario was checked"), json::to_json(&rpc.request.0, message).to_string());
        let request = format!(
            "POST /v3/{place} HTTP/1.1\r\n{}Content-Length: {}\r\n\r\n{body}",
            self.head.0,
            body.len()
        );
        self.waiting.push_back((call, rpc, request));
        self.start_queued_calls();
    }

    fn start_queued_calls(&mut self) {
        if self.current.is_none()
            && let Some((call, rpc, request)) = self.waiting.pop_front()
        {
            self.output.extend_from_slice(request.as_bytes());
            self.begun = Some(call);
            self.current = Some(GatewayCall { call, rpc, response: None, body: Vec::new(), rejection: None });
        }
    }

    /// The number of calls in flight or queued.
    pub fn call_count(&self) -> usize {
        usize::from(self.current.is_some()) + self.waiting.len()
    }

    /// True if there are bytes to send.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Returns the pending output, and keeps `empty` as the next buffer. Appends to `begun` the tag of the call whose
    /// request is in that output.
    pub fn take_output(&mut self, empty: Vec<u8>, begun: &mut Vec<T>) -> Vec<u8> {
        begun.extend(self.begun.take());
        std::mem::replace(&mut self.output, empty)
    }

    /// Resets the state for a new connection. The call in flight fails as unavailable, and the next one is sent.
    pub fn restart(&mut self, why: &str, receiver: &mut impl ResponseHandler<T>) {
        if let Some(current) = self.current.take() {
            receiver.end(current.call, Err(GrpcError { code: UNAVAILABLE, text: why.to_owned() }));
        }
        self.input.clear();
        self.output.clear();
        self.begun = None;
        self.start_queued_calls();
    }

    /// Handles received bytes. Passes complete messages to `receiver`. At the end of a response, ends its call and
    /// starts the next one.
    ///
    /// # Errors
    /// The server violated the protocol, or is closing the connection. Call [`GatewayConnection::restart`] before reuse.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        receiver: &mut impl ResponseHandler<T>,
    ) -> Result<(), ConnectionError> {
        self.input.extend_from_slice(bytes);
        let current = self.current.as_mut().ok_or("the server sent an unsolicited response")?;
        if current.response.is_none() {
            current.response = take_response(&mut self.input).map_err(|_| MALFORMED)?;
        }
        let Some((response, body)) = &mut current.response else { return Ok(()) };
        let known = current.body.len();
        let taken = body.take(&mut self.input, usize::MAX, |part| current.body.extend_from_slice(part));
        let (is_whole, status, is_kept) =
            (taken.map_err(|_| MALFORMED)?, response.status, response.keeps_connection());
        // A stream has one message per line. A unary response may have line breaks anywhere.
        let is_stream = current.rpc.response.1 && status == 200;
        let lines =
            if is_stream { current.body[known..].iter().rposition(|byte| *byte == b'\n') } else { None };
        let whole = if is_whole { current.body.len() } else { lines.map_or(0, |at| known + at + 1) };
        let text: Vec<u8> = current.body.drain(..whole).collect();
        if is_stream {
            let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
            lines.for_each(|line| current.handle_json_response(status, line, receiver));
        } else if is_whole {
            current.handle_json_response(status, &text, receiver);
        }
        if let Some(GatewayCall { call, rejection, .. }) = self.current.take_if(|_| is_whole) {
            receiver.end(call, rejection.map_or(Ok(()), Err));
            if !is_kept {
                return Err("the server is closing the connection");
            }
            self.start_queued_calls();
        }
        Ok(())
    }
}

impl<T> GatewayCall<T> {
    /// Converts one JSON response to protobuf and passes it to `receiver`. If the HTTP `status` is not 200 or the
    /// conversion fails, records the call's error instead.
    fn handle_json_response(&mut self, status: u16, text: &[u8], receiver: &mut impl ResponseHandler<T>) {
        let ((name, is_stream), mut message) = (&self.rpc.response, Vec::new());
        let json: Json = serde_json::from_slice(text).unwrap_or_default();
        let result = if *is_stream { &json["result"] } else { &json };
        if status == 200 && json::from_json(name, result, &mut message).is_some() {
            return receiver.message(&mut self.call, &message);
        }
        let error = if json["error"].is_object() { &json["error"] } else { &json };
        let code = error["code"].as_u64().and_then(|code| u32::try_from(code).ok()).unwrap_or(UNKNOWN);
        let other = || format!("the response with HTTP status {status} is not etcd gateway JSON");
        self.rejection =
            Some(GrpcError { code, text: error["message"].as_str().map_or_else(other, str::to_owned) });
    }
}

#[cfg(test)]
mod tests {
    use etchd_protocol::wire::protobuf::{put_bytes_field, put_int_field, put_uint_field};

    use super::*;
    use crate::load::kinds::{bytes_field, int_field, path, revision, write_operation};

    type End = Result<(), (u32, String)>;

    #[derive(Default)]
    struct Heard {
        messages: Vec<(u8, Vec<u8>)>,
        ends: Vec<(u8, End)>,
    }

    impl ResponseHandler<u8> for Heard {
        fn message(&mut self, call: &mut u8, message: &[u8]) {
            self.messages.push((*call, message.to_vec()));
        }

        fn end(&mut self, call: u8, result: Result<(), GrpcError>) {
            self.ends.push((call, result.map_err(|rejection| (rejection.code, rejection.text))));
        }
    }

    fn sent(gateway: &mut GatewayConnection<u8>) -> String {
        String::from_utf8(gateway.take_output(Vec::new(), &mut Vec::new())).expect("it is text")
    }

    /// Feeds the response one byte at a time.
    fn decode_response(gateway: &mut GatewayConnection<u8>, text: &str) -> Heard {
        let mut heard = Heard::default();
        text.bytes().for_each(|byte| gateway.receive(&[byte], &mut heard).expect("it is HTTP"));
        heard
    }

    fn response(status: u16, body: &str) -> String {
        format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    }

    #[test]
    fn calls_take_turns() {
        let mut gateway = GatewayConnection::new(CommonHeaders::new("host:1", Some("secret")));
        let (mut get, mut txn) = (Vec::new(), Vec::new());
        put_bytes_field(&mut get, 1, b"key");
        put_int_field(&mut get, 3, 5);
        put_uint_field(&mut get, 7, 1);
        write_operation(1, &get, &mut txn);
        gateway.call(path::RANGE, &get, 1);
        gateway.call(path::TXN, &txn, 2);
        let (request, json) = (sent(&mut gateway), r#"{"key":"a2V5","limit":"5","serializable":true}"#);
        assert!(request.starts_with("POST /v3/kv/range HTTP/1.1\r\nHost: host:1\r\n"), "{request}");
        assert!(
            request.ends_with(&format!("Authorization: secret\r\nContent-Length: 46\r\n\r\n{json}")),
            "{request}"
        );
        let body = "{\"header\":{\"member_id\":\"18446744073709551615\",\"revision\":\"7\"},\n\"kvs\":[{\"value\":\"AP8=\"}]}";
        let heard = decode_response(&mut gateway, &response(200, body));
        let [(1, message)] = &heard.messages[..] else { panic!("the first call has one message") };
        assert_eq!((revision(message), bytes_field(bytes_field(message, 2), 5)), (7, &[0, 255][..]));
        assert_eq!(heard.ends, [(1, Ok(()))]);
        assert!(sent(&mut gateway).ends_with(&format!(r#"{{"success":[{{"request_range":{json}}}]}}"#)));
        let heard = decode_response(&mut gateway, &response(400, r#"{"code":3,"message":"no"}"#));
        assert_eq!((heard.messages.len(), heard.ends), (0, vec![(2, Err((3, "no".to_owned())))]));
        gateway.call(path::RANGE, &get, 3);
        let heard = decode_response(&mut gateway, &response(200, r#"{"kvs":[{"value":5}]}"#));
        assert!(matches!(&heard.ends[..], [(3, Err((UNKNOWN, why)))] if why.contains("gateway JSON")));
    }

    #[test]
    fn a_stream_gives_each_line_when_it_is_whole() {
        let mut gateway = GatewayConnection::new(CommonHeaders::new("host:1", None));
        gateway.call(path::WATCH, &[], 1);
        gateway.call(path::PUT, &[], 2);
        let chunk = |text: &str| format!("{:x}\r\n{text}\r\n", text.len());
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n".to_owned();
        let heard = decode_response(
            &mut gateway,
            &(head + &chunk("{\"result\":{\"created\":true}}\n{\"result\":{\"ev")),
        );
        assert_eq!((heard.messages.len(), int_field(&heard.messages[0].1, 3)), (1, 1));
        let heard = decode_response(
            &mut gateway,
            &chunk("ents\":[{\"type\":\"DELETE\",\"kv\":{\"mod_revision\":\"9\"}}]}}\n"),
        );
        assert_eq!(int_field(bytes_field(bytes_field(&heard.messages[0].1, 11), 2), 3), 9);
        let heard = decode_response(
            &mut gateway,
            &(chunk("{\"error\":{\"code\":14,\"message\":\"gone\"}}\n") + &chunk("")),
        );
        assert_eq!(heard.ends, [(1, Err((UNAVAILABLE, "gone".to_owned())))]);
        let mut heard = Heard::default();
        gateway.restart("lost", &mut heard);
        assert_eq!((heard.ends, gateway.call_count()), (vec![(2, Err((UNAVAILABLE, "lost".to_owned())))], 0));
    }
}
