//! RPCs that arrive as JSON over HTTP.

use bytes::Bytes;

use super::config::resolve_rpc_path;
use super::request::ConnectionScope;
use crate::gateway;
use crate::gateway::socket::{self, AcceptedUpgrade, SocketText, is_upgrade};
use etchd_protocol::session::{
    Code, HttpRequest, JsonCall, JsonWriter, RpcKind, Session, SocketUpgrade, StreamId,
};
use etchd_protocol::wire::grpc::head::ResolvedPath;
use etchd_protocol::wire::http1::reason;
use etchd_state::api::rpcs::Rpc;
use etchd_stdx::time::Monotonic;

const WRITER: JsonWriter = JsonWriter {
    message: gateway::response_converter,
    status: |code, text| (gateway::http_status(code), gateway::status_json(code, text)),
    last_line: gateway::stream_error_line,
};

/// etcd's error for clients with a certificate: it names a user, which etcd's gateway can't forward.
const NAME_IGNORED: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected\n";

/// The content type of plain-text responses.
const TEXT: (&str, &str) = ("Content-Type", "text/plain; charset=utf-8");

/// Starts a gateway request, or rejects it. `fields` are headers to add to any response.
pub(super) fn begin(
    scope: &mut ConnectionScope<'_>,
    stream: StreamId,
    request: &HttpRequest,
    fields: Vec<(&'static str, String)>,
    now: Monotonic,
) {
    let session = &mut scope.connection.session;
    let mut reject = |status, more: &[(&str, &str)], body: Bytes| {
        let fields = fields.iter().map(|(name, value)| (*name, &value[..]));
        session.respond(now, stream, status, &fields.chain(more.iter().copied()).collect::<Vec<_>>(), body);
    };
    let has_name = scope.connection.peer.common_name.as_ref().is_some_and(|name| !name.is_empty());
    if has_name && scope.view.auth.is_enabled() {
        return reject(400, &[TEXT], Bytes::from_static(NAME_IGNORED.as_bytes()));
    }
    let config = &scope.context.config;
    if is_upgrade(request) {
        let has_certificate = scope.connection.peer.is_encrypted && config.requests_certificates;
        return match socket::open(request, config.access.origin_trust(request), has_certificate) {
            Ok(opened) => begin_socket(session, stream, opened, config.session.message_bytes_max),
            Err(status) => {
                let text = format!("{}\n", reason(status));
                let more = [TEXT, ("Sec-Websocket-Version", "13"), ("X-Content-Type-Options", "nosniff")];
                reject(status, &more, Bytes::from(text));
            }
        };
    }
    match gateway::parse_request(request, config.session.message_bytes_max) {
        Err((http, status)) => {
            let text = gateway::status_json(status.code, &status.text);
            reject(http, &[("Content-Type", "application/json")], Bytes::from(text));
        }
        Ok(gateway::ParsedRequest { rpc, meta, timeout, messages }) => {
            let ResolvedPath::Rpc { route, kind } = resolve_rpc_path(rpc.row().path.as_bytes()) else {
                unreachable!("it is in the table")
            };
            let deadline = timeout.map(|timeout| now + timeout);
            session.begin_json(
                stream,
                JsonCall { route, kind, meta, messages, deadline, fields, writer: WRITER },
            );
        }
    }
}

/// Upgrades the connection to WebSocket, and starts the JSON call on it. An unknown path then gets `NotFound`.
fn begin_socket(session: &mut Session, stream: StreamId, opened: AcceptedUpgrade, message_bytes_max: usize) {
    let found = opened.rpc.map(|rpc| resolve_rpc_path(rpc.row().path.as_bytes()));
    let (route, kind) = match found {
        Some(ResolvedPath::Rpc { route, kind }) => (route, kind),
        // The error is sent over the WebSocket, because a web page can't read a failed upgrade's response.
        _ => (0, RpcKind::Unary),
    };
    let (messages, fields, deadline) = (Vec::new(), Vec::new(), None);
    let call = JsonCall { route, kind, meta: opened.meta, messages, deadline, fields, writer: WRITER };
    let reader = Box::new(SocketText::new(Rpc::ALL[usize::from(route)], message_bytes_max));
    session.begin_socket(stream, call, SocketUpgrade { fields: opened.fields, reader });
    if found.is_none() {
        session.send_status(stream, Code::NotFound, "Not Found");
    }
}
