//! Serves etcd's RPCs as HTTP paths with JSON, like etcd's gateway (grpc-gateway and protojson).
//!
//! Owns: nothing.
//! Always true: JSON is converted directly to protobuf and back, as the schema describes it. A request that cannot
//! be parsed is rejected as in etcd, and no part of it is executed.
//! Not here: the paths (`api/rpcs`), connections (`session`), and the meaning of an RPC (`front`).

mod head;
mod read;
mod scan;
pub mod socket;
mod socket_text;
mod tokens;
mod write;

use std::io::Write;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;

use head::RequestFields;

use etchd_protocol::session::{
    Code, HttpRequest, JsonMessage, MemoryPressure, RequestMetadata, Status, reject_in_text,
};
use etchd_protocol::wire::http1::reason;
use etchd_state::api::rpcs::{Rpc, StreamingKind};
use etchd_state::api::schema::{API_FILES, Schema, SchemaRpc};
use etchd_stdx::limits::http2::JSON_REQUESTS_MAX;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::read(&API_FILES));

/// A request that was parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedRequest {
    /// The requested RPC.
    pub rpc: Rpc,
    /// The metadata from the request's header fields.
    pub meta: RequestMetadata,
    /// How long the client waits for the response, if it has a deadline.
    pub timeout: Option<Duration>,
    /// The messages as protobuf. There is one, or any number for an RPC with a request stream.
    pub messages: Vec<Bytes>,
}

/// No request can complete in less time, so a shorter timeout counts as expired.
const TIMEOUT_MIN: Duration = Duration::from_micros(1);

/// An HTTP status, and the corresponding gRPC status.
pub type GatewayError = (u16, Status);

/// True if the path is under `/v3/` or `/v3beta/`, whether or not it names an RPC.
pub fn is_path(path: &str) -> bool {
    head::path_after_prefix(path).is_some()
}

/// Parses a request to a path of the gateway. Each of its messages may have `message_bytes_max` bytes.
///
/// # Errors
/// etcd's response to a request that is not executed.
pub fn parse_request(request: &HttpRequest, message_bytes_max: usize) -> Result<ParsedRequest, GatewayError> {
    let Some(rpc) = rpc_at(&request.path) else {
        return Err((404, Status::new(Code::NotFound, "Not Found")));
    };
    let fields = RequestFields(&request.fields);
    if fields.method(&request.method) != "POST" {
        return Err((501, Status::new(Code::Unimplemented, "Method Not Allowed")));
    }
    let timeout = fields.timeout()?;
    fields.check_binary_headers()?;
    let messages =
        parse_messages(rpc, &request.body).map_err(|text| rejected(Code::InvalidArgument, text))?;
    fields.check_metadata()?;
    if timeout.is_some_and(|timeout| timeout < TIMEOUT_MIN) {
        return Err(rejected(Code::DeadlineExceeded, "context deadline exceeded".to_owned()));
    }
    check_lengths(&messages, message_bytes_max)?;
    Ok(ParsedRequest { rpc, meta: fields.meta(), timeout, messages })
}

/// The RPC at a path of the gateway.
fn rpc_at(path: &str) -> Option<Rpc> {
    let path = head::path_after_prefix(path)?;
    Rpc::ALL.iter().find(|rpc| rpc.row().gateway_paths.contains(&&path[..])).copied()
}

/// Rejects the request with gRPC's error if a message is longer than `bytes_max`.
fn check_lengths(messages: &[Bytes], bytes_max: usize) -> Result<(), GatewayError> {
    let Some(long) = messages.iter().find(|message| message.len() > bytes_max) else { return Ok(()) };
    let text = format!("grpc: received message larger than max ({} vs. {bytes_max})", long.len());
    Err(rejected(Code::ResourceExhausted, text))
}

/// The HTTP status and gRPC status for an error with this code and message.
fn rejected(code: Code, text: String) -> GatewayError {
    (http_status(code), Status::new(code, text))
}

/// Converts a body to protobuf: up to `JSON_REQUESTS_MAX` messages for a request stream, and otherwise exactly one,
/// which is empty for a blank body.
fn parse_messages(rpc: Rpc, body: &[u8]) -> Result<Vec<Bytes>, String> {
    let mut rest = body;
    let mut next = || take_message(rpc, &mut rest);
    if rpc.row().kind != StreamingKind::Bidi {
        // Everything after the first value is ignored.
        return Ok(vec![next()?.unwrap_or_default()]);
    }
    // As in etcd, an unparsable value silently ends a request stream, and the requests before it are valid. An
    // unknown enum name is an error instead: etcd does parse it, so its clients would not expect that silence.
    let messages = std::iter::from_fn(|| next().transpose());
    let messages =
        messages.take_while(|message| message.as_ref().err().is_none_or(|error| read::is_enum_error(error)));
    let messages = messages.take(JSON_REQUESTS_MAX + 1).collect::<Result<Vec<Bytes>, String>>()?;
    if messages.len() > JSON_REQUESTS_MAX {
        return Err(format!("more than {JSON_REQUESTS_MAX} requests in one body"));
    }
    Ok(messages)
}

/// Consumes the first request of an RPC from the front of `text`. `None` if there is only whitespace.
fn take_message(rpc: Rpc, text: &mut &[u8]) -> Result<Option<Bytes>, String> {
    // The schema does not contain this RPC's service. The request is rejected later.
    let Some(SchemaRpc { request: (name, _), .. }) = schema_rpc(rpc) else { return Ok(None) };
    let Some(value) = scan::first_value(text)? else { return Ok(None) };
    let json = &text[value.clone()];
    *text = &text[value.end..];
    read::message(&SCHEMA, name, json).map(|message| Some(Bytes::from(message)))
}

/// The protobuf schema of an RPC, or `None` if the schema lacks its service.
fn schema_rpc(rpc: Rpc) -> Option<&'static SchemaRpc> {
    SCHEMA.rpcs.iter().find(|known| known.path == rpc.row().path)
}

/// Starts converting a response message of `length` bytes for the RPC with this route number.
pub fn response_converter(route: u16, length: usize) -> Box<dyn JsonMessage> {
    let rpc = schema_rpc(Rpc::ALL[usize::from(route)]);
    Box::new(write::MessageToJson::new(&SCHEMA, rpc.map(|rpc| &rpc.response.0[..]), length))
}

/// Converts a status to JSON. Clients written for etcd 3.5 and earlier expect the message in `error`.
pub fn status_json(code: Code, text: &str) -> Vec<u8> {
    let mut out = b"{\"error\":".to_vec();
    write::write_string(text, &mut out);
    out.push(b',');
    write_code_and_message(code, text, &mut out);
    out
}

/// The line that ends a stream with an error. APISIX and other clients written for etcd 3.5 need the first three fields.
pub fn stream_error_line(code: Code, text: &str) -> Vec<u8> {
    let (number, http) = (code as u32, http_status(code));
    let mut out =
        format!(r#"{{"error":{{"grpc_code":{number},"http_code":{http},"http_status":"{}","#, reason(http))
            .into_bytes();
    write_code_and_message(code, text, &mut out);
    out.extend_from_slice(b"}\n");
    out
}

/// Writes the two status fields that etcd exposes, and closes their object.
fn write_code_and_message(code: Code, text: &str, out: &mut Vec<u8>) {
    write!(out, "\"code\":{},\"message\":", code as u32).expect("memory takes all");
    write::write_string(text, out);
    out.push(b'}');
}

/// The HTTP status, content type and body for a request that is rejected before its body is received. On gateway
/// paths the body is JSON, with the status that a gRPC client gets for the same reason.
pub fn rejection(path: &str, status: u16) -> (u16, &'static str, String) {
    if !is_path(path) {
        return reject_in_text(path, status);
    }
    let (code, text) = match status {
        413 => (Code::ResourceExhausted, "grpc: received message larger than max"),
        429 => (Code::ResourceExhausted, MemoryPressure::CLIENT_TEXT),
        503 => (Code::Unavailable, "etcdserver: too many requests are in flight, try again later"),
        _ => (Code::InvalidArgument, reason(status)),
    };
    let json = String::from_utf8(self::status_json(code, text)).expect("JSON is text");
    (http_status(code), "application/json", json)
}

/// The HTTP status for a gRPC status code.
pub fn http_status(code: Code) -> u16 {
    match code {
        Code::Ok => 200,
        Code::Canceled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::DeadlineExceeded => 504,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::PermissionDenied => 403,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::Unauthenticated => 401,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
    }
}

#[cfg(test)]
mod tests;
