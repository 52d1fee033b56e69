//! Request spans in the format of OTLP, OpenTelemetry's protocol (version 1).
//!
//! A span records the RPC, its parent span, its times, the server address and the status. It contains nothing from
//! the request itself: no key, value, user or token.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;

use super::grpc::status::Code;
use etchd_stdx::time::Monotonic;

/// The collector's RPC for exporting spans.
pub const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// One request, from its first bytes to its last response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceSpan {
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
    /// When the request arrived.
    pub begun: Monotonic,
    /// When it completed or was cancelled.
    pub ended: Monotonic,
    /// The code of its status.
    pub code: Code,
    /// The status message; empty unless the code indicates a server error.
    pub fault: Box<str>,
}

impl TraceSpan {
    /// The bytes of memory that the span takes.
    pub fn memory(&self) -> usize {
        size_of::<TraceSpan>() + self.state.len() + self.fault.len()
    }
}

/// What all spans of a server have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceResource {
    /// The attributes that name the server, such as `service.name`.
    pub attributes: Vec<(String, String)>,
    /// The version of this program.
    pub version: &'static str,
}

/// True if the code indicates a server error, according to OpenTelemetry's conventions for gRPC.
pub fn is_fault(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

/// Encodes the request for the [`EXPORT`] RPC from spans that [`span`] has already encoded.
pub fn request(resource: &TraceResource, spans: Vec<Vec<u8>>) -> Vec<u8> {
    let attributes = resource.attributes.iter().map(|(key, value)| text_attribute(key, value)).collect();
    let scope = proto::Scope { name: "etchd".into(), version: resource.version.into() };
    let resource_spans = proto::ResourceSpans {
        resource: proto::Resource { attributes },
        scope_spans: proto::ScopeSpans { scope, spans },
    };
    proto::ExportRequest { resource_spans }.encode_to_vec()
}

/// Encodes a span for [`request`]. `unix_nanos` converts the server's time to nanoseconds since 1970.
pub fn span(span: &TraceSpan, unix_nanos: impl Fn(Monotonic) -> u64) -> Vec<u8> {
    const KIND_SERVER: i32 = 2;
    const STATUS_ERROR: i32 = 2;
    /// Flags meaning "it is known whether the parent is remote" and "the parent is remote". Like etcd, this sets
    /// them for spans without a parent, too.
    const HAS_REMOTE: u32 = 1 << 8;
    const IS_REMOTE: u32 = 1 << 9;
    let name = span.path.trim_start_matches('/');
    let mut attributes = vec![text_attribute("rpc.method", name), text_attribute("rpc.system.name", "grpc")];
    if let Some((address, port)) = &span.server {
        let value = proto::AnyValue { string_value: None, int_value: Some((*port).into()) };
        attributes.push(text_attribute("server.address", address));
        attributes.push(proto::KeyValue { key: "server.port".into(), value });
    }
    attributes.push(text_attribute("rpc.response.status_code", code_name(span.code)));
    let error = || proto::SpanStatus { message: span.fault.to_string(), code: STATUS_ERROR };
    proto::Span {
        trace_id: span.trace_id.into(),
        span_id: span.span_id.into(),
        trace_state: span.state.to_string(),
        parent_span_id: span.parent.map(Vec::from).unwrap_or_default(),
        name: name.into(),
        kind: KIND_SERVER,
        start_time_unix_nano: unix_nanos(span.begun),
        end_time_unix_nano: unix_nanos(span.ended),
        attributes,
        status: if is_fault(span.code) { error() } else { proto::SpanStatus::default() },
        flags: u32::from(span.flags) | HAS_REMOTE | IS_REMOTE,
    }
    .encode_to_vec()
}

fn text_attribute(key: &str, text: &str) -> proto::KeyValue {
    let value = proto::AnyValue { string_value: Some(text.into()), int_value: None };
    proto::KeyValue { key: key.into(), value }
}

/// The number of spans that a response to [`EXPORT`] rejects, and the collector's message, which may be just a
/// warning. Returns `None` if there is neither, or if the response is malformed.
pub fn partial_success(response: &[u8]) -> Option<(u64, String)> {
    let partial = proto::ExportResponse::decode(response).ok()?.partial_success;
    let (rejected, text) = (at_least_zero(partial.rejected_spans), partial.error_message);
    (rejected > 0 || !text.is_empty()).then(|| (rejected, String::from_utf8_lossy(&text).into_owned()))
}

/// The minimum delay before retrying an export that failed with `code`, or `None` if it must not be retried. `details`
/// is the error's `google.rpc.Status`, in which a `RetryInfo` may give that delay.
pub fn retry_delay(code: u32, details: &[u8]) -> Option<Duration> {
    use Code::{Aborted, Canceled, DataLoss, DeadlineExceeded, OutOfRange, ResourceExhausted, Unavailable};
    let details = proto::RpcStatus::decode(details).unwrap_or_default().details;
    let requested = details.iter().find(|any| any.type_url.ends_with("/google.rpc.RetryInfo")).map(|any| {
        let delay = proto::RetryInfo::decode(&any.value[..]).unwrap_or_default().retry_delay;
        let nanos = Duration::from_nanos(at_least_zero(delay.nanos.into()));
        Duration::from_secs(at_least_zero(delay.seconds)).saturating_add(nanos)
    });
    let passing = [Canceled, DeadlineExceeded, Aborted, OutOfRange, Unavailable, DataLoss];
    if passing.iter().any(|passing| *passing as u32 == code) {
        return Some(requested.unwrap_or_default());
    }
    // Without a `RetryInfo` to show that the error is transient, the request may simply be too large.
    if code == ResourceExhausted as u32 { requested } else { None }
}

fn at_least_zero(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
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

/// The fields of OTLP and `google.rpc` that etchd uses. A repeated message that is sent exactly once is declared
/// as `required`, which has the same encoding.
mod proto {
    use prost::Message;

    #[derive(Message)]
    pub(super) struct ExportRequest {
        #[prost(message, required, tag = "1")]
        pub(super) resource_spans: ResourceSpans,
    }

    #[derive(Message)]
    pub(super) struct ResourceSpans {
        #[prost(message, required, tag = "1")]
        pub(super) resource: Resource,
        #[prost(message, required, tag = "2")]
        pub(super) scope_spans: ScopeSpans,
    }

    #[derive(Message)]
    pub(super) struct Resource {
        #[prost(message, repeated, tag = "1")]
        pub(super) attributes: Vec<KeyValue>,
    }

    #[derive(Message)]
    pub(super) struct ScopeSpans {
        #[prost(message, required, tag = "1")]
        pub(super) scope: Scope,
        #[prost(bytes, repeated, tag = "2")]
        pub(super) spans: Vec<Vec<u8>>,
    }

    #[derive(Message)]
    pub(super) struct Scope {
        #[prost(string, tag = "1")]
        pub(super) name: String,
        #[prost(string, tag = "2")]
        pub(super) version: String,
    }

    #[derive(Message)]
    pub(super) struct Span {
        #[prost(bytes, tag = "1")]
        pub(super) trace_id: Vec<u8>,
        #[prost(bytes, tag = "2")]
        pub(super) span_id: Vec<u8>,
        #[prost(string, tag = "3")]
        pub(super) trace_state: String,
        #[prost(bytes, tag = "4")]
        pub(super) parent_span_id: Vec<u8>,
        #[prost(string, tag = "5")]
        pub(super) name: String,
        #[prost(int32, tag = "6")]
        pub(super) kind: i32,
        #[prost(fixed64, tag = "7")]
        pub(super) start_time_unix_nano: u64,
        #[prost(fixed64, tag = "8")]
        pub(super) end_time_unix_nano: u64,
        #[prost(message, repeated, tag = "9")]
        pub(super) attributes: Vec<KeyValue>,
        #[prost(message, required, tag = "15")]
        pub(super) status: SpanStatus,
        #[prost(fixed32, tag = "16")]
        pub(super) flags: u32,
    }

    #[derive(Message)]
    pub(super) struct SpanStatus {
        #[prost(string, tag = "2")]
        pub(super) message: String,
        #[prost(int32, tag = "3")]
        pub(super) code: i32,
    }

    #[derive(Message)]
    pub(super) struct KeyValue {
        #[prost(string, tag = "1")]
        pub(super) key: String,
        #[prost(message, required, tag = "2")]
        pub(super) value: AnyValue,
    }

    #[derive(Message)]
    pub(super) struct AnyValue {
        #[prost(string, optional, tag = "1")]
        pub(super) string_value: Option<String>,
        #[prost(int64, optional, tag = "3")]
        pub(super) int_value: Option<i64>,
    }

    #[derive(Message)]
    pub(super) struct ExportResponse {
        #[prost(message, required, tag = "1")]
        pub(super) partial_success: PartialSuccess,
    }

    #[derive(Message)]
    pub(super) struct PartialSuccess {
        #[prost(int64, tag = "1")]
        pub(super) rejected_spans: i64,
        #[prost(bytes, tag = "2")]
        pub(super) error_message: Vec<u8>,
    }

    #[derive(Message)]
    pub(super) struct RpcStatus {
        #[prost(message, repeated, tag = "3")]
        pub(super) details: Vec<Any>,
    }

    #[derive(Message)]
    pub(super) struct Any {
        #[prost(string, tag = "1")]
        pub(super) type_url: String,
        #[prost(bytes, tag = "2")]
        pub(super) value: Vec<u8>,
    }

    #[derive(Message)]
    pub(super) struct RetryInfo {
        #[prost(message, required, tag = "1")]
        pub(super) retry_delay: Duration,
    }

    #[derive(Message)]
    pub(super) struct Duration {
        #[prost(int64, tag = "1")]
        pub(super) seconds: i64,
        #[prost(int32, tag = "2")]
        pub(super) nanos: i32,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::protobuf::{put_bytes_field, put_uint_field};

    /// Appends a nested message without prost, so that the tests also check the field numbers.
    fn message(out: &mut Vec<u8>, number: u32, write: impl FnOnce(&mut Vec<u8>)) {
        let mut nested = Vec::new();
        write(&mut nested);
        put_bytes_field(out, number, &nested);
    }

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
