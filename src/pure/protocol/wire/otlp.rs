//! The spans of requests in the format of OTLP, OpenTelemetry's protocol (version 1).
//!
//! A span says which RPC was called, by whom in the sense of the trace, when, on which of the server's addresses, and how
//! it ended. It has nothing of the request itself: no key, value, user or token.

use std::sync::Arc;

use super::grpc::status::Code;
use super::protobuf::{put_bytes_field, put_key, put_message_head, put_uint_field};
use etchd_stdx::time::Monotonic;

/// The RPC that takes spans. Its answer says nothing that matters here.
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
    /// The flags that say that it is known where the parent is, and that it is in another process. Like etcd, this sets
    /// them for spans without a parent, too.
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
