//! The spans of requests in the format of OTLP, OpenTelemetry's protocol (version 1).
//!
//! A span says which RPC was called, by whom in the sense of the trace, when, on which of the server's
//! addresses, and how it ended. It has nothing of the request itself: no key, value, user or token.

use std::sync::Arc;
use std::time::Duration;

use super::grpc::status::Code;
use super::protobuf::{
    Reader, Value, find_bytes, put_bytes_field, put_key, put_message_head, put_uint_field,
};
use etchd_stdx::time::Monotonic;

/// The RPC that takes spans.
pub const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// One request, from its first bytes to its last answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The id of the trace, which is the client's if there is one.
    pub trace_id: [u8; 16],
    /// The id of this span.
    pub span_id: [u8; 8],
    /// The client's span; `None` if the trace begins here.
    pub parent: Option<[u8; 8]>,
    /// The flags of the trace.
    pub flags: u8,
    /// The client's `tracestate`.
    pub state: Box<str>,
    /// The path of the RPC, such as `/etcdserverpb.KV/Put`.
    pub path: &'static str,
    /// The server's address and port on the client's connection. `None` for a unix socket.
    pub server: Option<(Arc<str>, u16)>,
    /// When the request came.
    pub begun: Monotonic,
    /// When it was answered or cancelled.
    pub ended: Monotonic,
    /// The code of its status.
    pub code: Code,
    /// The text of its status; empty for codes that mean no fault of the server.
    pub fault: Box<str>,
}

impl Span {
    /// The bytes of memory that the span takes.
    pub fn memory(&self) -> usize {
        size_of::<Span>() + self.state.len() + self.fault.len()
    }
}

/// What all spans of a server have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resource {
    /// The attributes that name the server, such as `service.name`.
    pub attributes: Vec<(String, String)>,
    /// The version of this program.
    pub version: &'static str,
}

/// True if the code means that the server has failed, as OpenTelemetry's conventions for gRPC say.
pub fn is_fault(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

/// The message for [`EXPORT`]. `spans` are spans from [`span`], one after the other.
pub fn request(resource: &Resource, spans: &[u8]) -> Vec<u8> {
    let mut request = Vec::with_capacity(spans.len() + 256);
    message(&mut request, 1, |of_resource| {
        message(of_resource, 1, |out| {
            resource.attributes.iter().for_each(|(key, value)| text_attribute(out, 1, key, value));
        });
        message(of_resource, 2, |of_scope| {
            message(of_scope, 1, |scope| {
                put_bytes_field(scope, 1, b"etchd");
                put_bytes_field(scope, 2, resource.version.as_bytes());
            });
            of_scope.extend_from_slice(spans);
        });
    });
    request
}

/// Appends a span for [`request`]. `unix_nanos` converts the server's time to nanoseconds since 1970.
pub fn span(out: &mut Vec<u8>, span: &Span, unix_nanos: impl Fn(Monotonic) -> u64) {
    /// The kind of a span that serves a request.
    const SERVER: u64 = 2;
    /// The flags that say that it is known where the parent is, and that it is in another process. Like etcd,
    /// this sets them for spans without a parent, too.
    const HAS_REMOTE: u32 = 1 << 8;
    const IS_REMOTE: u32 = 1 << 9;
    /// The code of a status that is an error.
    const ERROR: u64 = 2;
    let name = span.path.trim_start_matches('/');
    message(out, 2, |out| {
        put_bytes_field(out, 1, &span.trace_id);
        put_bytes_field(out, 2, &span.span_id);
        put_bytes_field(out, 3, span.state.as_bytes());
        put_bytes_field(out, 4, span.parent.as_ref().map_or(&[], |parent| parent));
        put_bytes_field(out, 5, name.as_bytes());
        put_uint_field(out, 6, SERVER);
        put_fixed64(out, 7, unix_nanos(span.begun));
        put_fixed64(out, 8, unix_nanos(span.ended));
        text_attribute(out, 9, "rpc.method", name);
        text_attribute(out, 9, "rpc.system.name", "grpc");
        if let Some((address, port)) = &span.server {
            text_attribute(out, 9, "server.address", address);
            attribute(out, 9, "server.port", |value| put_uint_field(value, 3, (*port).into()));
        }
        text_attribute(out, 9, "rpc.response.status_code", code_name(span.code));
        message(out, 15, |status| {
            if is_fault(span.code) {
                put_bytes_field(status, 2, span.fault.as_bytes());
                put_uint_field(status, 3, ERROR);
            }
        });
        put_key(out, 16, FIXED32);
        out.extend_from_slice(&(u32::from(span.flags) | HAS_REMOTE | IS_REMOTE).to_le_bytes());
    });
}

/// The number of spans that an answer to [`EXPORT`] rejects, and the collector's message, which may also be a
/// mere warning. Returns `None` if it has taken all spans without a word.
pub fn partial_success(answer: &[u8]) -> Option<(u64, String)> {
    let partial = find_bytes(answer, 1)?;
    let (rejected, text) = (count(partial, 1), find_bytes(partial, 2).unwrap_or_default());
    (rejected > 0 || !text.is_empty()).then(|| (rejected, String::from_utf8_lossy(text).into_owned()))
}

/// Decides whether a refused request may be sent again, and returns the least time to wait then. `details` is
/// the `google.rpc.Status` of the refusal, in which a `RetryInfo` may name that time.
pub fn retry_delay(code: u32, details: &[u8]) -> Option<Duration> {
    use Code::{Aborted, Canceled, DataLoss, DeadlineExceeded, OutOfRange, ResourceExhausted, Unavailable};
    let asked = values(details, 3).find_map(|detail| {
        let Value::Bytes(any) = detail else { return None };
        find_bytes(any, 1).filter(|kind| kind.ends_with(b"/google.rpc.RetryInfo"))?;
        let delay = find_bytes(any, 2).and_then(|info| find_bytes(info, 1)).unwrap_or_default();
        Some(Duration::from_secs(count(delay, 1)).saturating_add(Duration::from_nanos(count(delay, 2))))
    });
    let passing = [Canceled, DeadlineExceeded, Aborted, OutOfRange, Unavailable, DataLoss];
    if passing.iter().any(|passing| *passing as u32 == code) {
        return Some(asked.unwrap_or_default());
    }
    // Without the collector's word that this will pass, the request may simply be too large.
    if code == ResourceExhausted as u32 { asked } else { None }
}

/// The values of a field, as far as the message can be read.
fn values(message: &[u8], number: u32) -> impl Iterator<Item = Value<'_>> {
    let mut reader = Reader::new(message);
    std::iter::from_fn(move || reader.next().ok()?)
        .filter(move |field| field.number == number)
        .map(|field| field.value)
}

/// A signed number of a message; 0 if it is missing or negative.
fn count(message: &[u8], number: u32) -> u64 {
    match values(message, number).last() {
        Some(Value::Varint(count)) if count.cast_signed() > 0 => count,
        _ => 0,
    }
}

const FIXED64: u8 = 1;
const FIXED32: u8 = 5;

fn put_fixed64(out: &mut Vec<u8>, number: u32, value: u64) {
    put_key(out, number, FIXED64);
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends a nested message, which `write` writes.
fn message(out: &mut Vec<u8>, number: u32, write: impl FnOnce(&mut Vec<u8>)) {
    let mut nested = Vec::new();
    write(&mut nested);
    put_message_head(out, number, nested.len());
    out.extend_from_slice(&nested);
}

fn attribute(out: &mut Vec<u8>, number: u32, key: &str, value: impl FnOnce(&mut Vec<u8>)) {
    message(out, number, |pair| {
        put_bytes_field(pair, 1, key.as_bytes());
        message(pair, 2, value);
    });
}

fn text_attribute(out: &mut Vec<u8>, number: u32, key: &str, value: &str) {
    attribute(out, number, key, |out| {
        put_message_head(out, 1, value.len());
        out.extend_from_slice(value.as_bytes());
    });
}

/// The name of a code in gRPC's specification.
fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Canceled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn details(kind: &str, seconds: u64) -> Vec<u8> {
        let mut status = Vec::new();
        message(&mut status, 3, |any| put_bytes_field(any, 1, b"type.googleapis.com/google.rpc.Help"));
        message(&mut status, 3, |any| {
            put_bytes_field(any, 1, format!("type.googleapis.com/google.rpc.{kind}").as_bytes());
            message(any, 2, |info| message(info, 1, |delay| put_uint_field(delay, 1, seconds)));
        });
        status
    }

    #[test]
    fn exhausted_resources_pass_only_if_the_collector_says_so() {
        let seconds =
            |code: Code, details: &[u8]| retry_delay(code as u32, details).map(|delay| delay.as_secs());
        assert_eq!(seconds(Code::ResourceExhausted, b""), None);
        assert_eq!(seconds(Code::ResourceExhausted, &details("QuotaFailure", 7)), None);
        assert_eq!(seconds(Code::ResourceExhausted, &details("RetryInfo", 7)), Some(7));
        assert_eq!(seconds(Code::ResourceExhausted, &details("RetryInfo", u64::MAX)), Some(0));
        assert_eq!(seconds(Code::Unavailable, b"\x1a\xff"), Some(0));
        assert_eq!(seconds(Code::Unavailable, &details("RetryInfo", 7)), Some(7));
        assert_eq!(seconds(Code::InvalidArgument, &details("RetryInfo", 7)), None);
    }

    #[test]
    fn an_empty_partial_success_is_a_whole_one() {
        assert_eq!([&b""[..], b"\x0a\x00", b"\x0a\x09"].map(partial_success), [None, None, None]);
        assert_eq!(partial_success(b"\x0a\x07\x08\x02\x12\x03old"), Some((2, "old".to_owned())));
    }
}
