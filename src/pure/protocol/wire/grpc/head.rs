//! Reads and validates the headers of a gRPC request. The checks run in the same order as in grpc-go 1.83
//! (`operateHeaders` and `handleStream`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::known_heads::{HeaderBlockCache, KnownHead};
use super::status::{Code, Status, quote};
use super::trace_context::TraceContext;
use crate::wire::hpack::{BlockOutline, FieldSink};
use crate::wire::http::{HeaderFields, HttpVersion, Request, names_proxy};
use etchd_stdx::limits::http2::{CONTENT_SUBTYPE_BYTES_MAX, KEPT_CAPACITY_BYTES};
use etchd_stdx::time::Monotonic;

/// The content type of gRPC.
const GRPC: &[u8] = b"application/grpc";

/// How many messages each side of a call sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RpcKind {
    /// Both sides send one message.
    #[default]
    Unary,
    /// The client sends one message, and the server sends a stream.
    ServerStream,
    /// The client sends a stream, and the server sends one message or a stream.
    ClientStream,
}

/// The result of looking up a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResolvedPath {
    /// A known RPC.
    Rpc {
        /// The application's number for the RPC, which is passed back in events.
        route: u16,
        /// How many messages each side sends.
        kind: RpcKind,
    },
    /// The service exists, but the method does not.
    UnknownMethod,
    /// The service does not exist.
    UnknownService,
}

/// Finds the RPC for a path of the form `/service/method`. It is called once for each path that enters the
/// HPACK table.
pub type PathResolver = fn(path: &[u8]) -> ResolvedPath;

/// The metadata that the application uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestMetadata {
    /// True if `hasleader` is `true`.
    pub require_leader: bool,
    /// True if there is a `grpcgateway-accept` field. The names in the client's certificate are then ignored.
    pub via_gateway: bool,
    /// True if the request came as JSON, and the gateway has translated it.
    pub is_json: bool,
    /// True if a field shows that a proxy forwarded the request (see [`names_proxy`]).
    pub is_forwarded: bool,
    /// The values of further fields; `None` if the request has none of them.
    pub texts: Option<Arc<MetadataValues>>,
    /// The client's parent span. `None` if the client sent none, or if tracing is off.
    pub trace: Option<Box<TraceContext>>,
}

/// Metadata values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataValues {
    /// The value of `client-api-version` as it was received.
    pub client_version: Option<Arc<[u8]>>,
    /// The value of `token` as it was received.
    pub token: Option<Arc<[u8]>>,
    /// The value of `authorization` as it was received.
    pub authorization: Option<Arc<[u8]>>,
}

impl RequestMetadata {
    /// The value of `client-api-version` as it was received.
    pub fn client_version(&self) -> Option<&[u8]> {
        self.texts.as_ref()?.client_version.as_deref()
    }

    /// The token by which the client identifies its user: the value of `token`, or else that of
    /// `authorization`, as it was received.
    pub fn token(&self) -> Option<&Arc<[u8]>> {
        let texts = self.texts.as_deref()?;
        texts.token.as_ref().or(texts.authorization.as_ref())
    }

    /// The bytes of memory used by the metadata values and the trace context.
    pub fn text_bytes(&self) -> usize {
        let trace = self.trace.as_ref().map_or(0, |trace| size_of::<TraceContext>() + trace.state.len());
        let Some(texts) = &self.texts else { return trace };
        let all = [&texts.client_version, &texts.token, &texts.authorization];
        trace + all.into_iter().flatten().map(|text| text.len()).sum::<usize>()
    }
}

/// How the client encodes its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MessageEncoding {
    /// The messages are not compressed.
    #[default]
    Identity,
    /// The messages are compressed with gzip, and so are the responses.
    Gzip,
}

/// Accepted request headers.
#[derive(Debug)]
pub struct AcceptedHead {
    /// The number of the RPC.
    pub route: u16,
    /// How many messages each side sends.
    pub kind: RpcKind,
    /// How the messages of the request are encoded.
    pub encoding: MessageEncoding,
    /// The text after `application/grpc+` in `content-type`, which the response must echo. Usually empty.
    pub subtype: Box<[u8]>,
    /// The deadline from `grpc-timeout`.
    pub deadline: Option<Monotonic>,
    /// The metadata for the application.
    pub meta: RequestMetadata,
}

/// Accepted headers that can be cached, because they have neither a subtype nor a trace context.
#[derive(Clone, Debug)]
struct CacheableHead {
    route: u16,
    kind: RpcKind,
    encoding: MessageEncoding,
    timeout: Option<Duration>,
    meta: RequestMetadata,
}

/// The response to rejected request headers.
#[derive(Debug, PartialEq, Eq)]
pub struct HeadRejection {
    /// The value of `:status`.
    pub http_status: u16,
    /// The values of `grpc-status` and `grpc-message`.
    pub status: Status,
    /// The text after `application/grpc+` in `content-type`, which the response must echo.
    pub subtype: Box<[u8]>,
}

/// What a field means to gRPC. A mark and data from the field's value form the application's 24-bit tag.
mod mark {
    pub(crate) const NONE: u32 = 0;
    pub(crate) const PATH: u32 = 1;
    pub(crate) const PATH_UNKNOWN_METHOD: u32 = 2;
    pub(crate) const PATH_UNKNOWN_SERVICE: u32 = 3;
    pub(crate) const PATH_MALFORMED: u32 = 4;
    pub(crate) const METHOD: u32 = 5;
    pub(crate) const METHOD_POST: u32 = 6;
    pub(crate) const CONTENT_TYPE: u32 = 7;
    pub(crate) const CONTENT_TYPE_SUBTYPE: u32 = 8;
    pub(crate) const CONTENT_TYPE_INVALID: u32 = 9;
    pub(crate) const ENCODING_IDENTITY: u32 = 10;
    pub(crate) const ENCODING_GZIP: u32 = 11;
    pub(crate) const ENCODING_OTHER: u32 = 12;
    pub(crate) const TIMEOUT: u32 = 13;
    pub(crate) const REQUIRE_LEADER: u32 = 14;
    pub(crate) const REQUIRE_LEADER_OTHER: u32 = 15;
    pub(crate) const CLIENT_VERSION: u32 = 16;
    pub(crate) const TOKEN: u32 = 17;
    pub(crate) const AUTHORIZATION: u32 = 18;
    pub(crate) const VIA_GATEWAY: u32 = 19;
    pub(crate) const AUTHORITY: u32 = 20;
    pub(crate) const HOST: u32 = 21;
    pub(crate) const BINARY_INVALID: u32 = 22;
    pub(crate) const TRACE_PARENT: u32 = 23;
    pub(crate) const TRACE_STATE: u32 = 24;
    pub(crate) const FORWARDED: u32 = 25;
}
/// The number of bits below the mark. They contain the number of the RPC and its kind.
const DATA_BITS: u32 = 18;

/// The result of looking up the path of the current request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PathTarget {
    Rpc { route: u16, kind: RpcKind },
    UnknownMethod,
    UnknownService,
    Malformed,
}

/// Reads the request headers of one connection, one request at a time.
#[derive(Debug)]
pub struct HeadReader {
    resolver: PathResolver,
    /// True if trace context fields are read.
    is_traced: bool,
    known: HeaderBlockCache<CacheableHead>,
    /// Set on a hit in `known`. The per-request fields below are then meaningless.
    repeated: Option<CacheableHead>,
    // Per-request state.
    outline: Option<Box<[u64]>>,
    target: PathTarget,
    post: bool,
    content_type_valid: bool,
    encoding: Option<MessageEncoding>,
    timeout: Option<Duration>,
    timeouts: u32,
    authorities: u32,
    hosts: u32,
    leader_seen: bool,
    meta: RequestMetadata,
    texts: MetadataValues,
    fault: Option<Status>,
    /// The values of `traceparent` and `tracestate`, if they are read.
    trace: [Option<Box<[u8]>>; 2],
    /// Values needed only for error responses and rare requests.
    path: Vec<u8>,
    method: Vec<u8>,
    content_type: Vec<u8>,
    subtype: Vec<u8>,
    encoding_name: Vec<u8>,
    /// The remaining headers of a non-gRPC request. Nothing is stored here once the path resolves to an RPC.
    authority: Vec<u8>,
    fields: HeaderFields,
    // The values of the last request that had them. A client usually sends the same ones each time.
    version_last: Option<Arc<[u8]>>,
    token_last: Option<Arc<[u8]>>,
    authorization_last: Option<Arc<[u8]>>,
    texts_last: Option<Arc<MetadataValues>>,
}

impl HeadReader {
    /// Creates a reader that looks up RPCs with `resolver`. It skips trace context fields unless `is_traced`.
    pub fn new(resolver: PathResolver, is_traced: bool) -> HeadReader {
        HeadReader {
            resolver,
            is_traced,
            known: HeaderBlockCache::default(),
            repeated: None,
            outline: None,
            target: PathTarget::Malformed,
            post: false,
            content_type_valid: false,
            encoding: Some(MessageEncoding::Identity),
            timeout: None,
            timeouts: 0,
            authorities: 0,
            hosts: 0,
            leader_seen: false,
            meta: RequestMetadata::default(),
            texts: MetadataValues::default(),
            fault: None,
            trace: [None, None],
            path: Vec::new(),
            method: Vec::new(),
            content_type: Vec::new(),
            subtype: Vec::new(),
            encoding_name: Vec::new(),
            authority: Vec::new(),
            fields: HeaderFields::new(),
            version_last: None,
            token_last: None,
            authorization_last: None,
            texts_last: None,
        }
    }

    /// Takes the headers just read as a plain HTTP request, if neither the path nor the content type is gRPC's.
    /// Otherwise returns `None`, and the caller must use [`HeadReader::finish`].
    pub fn take_http(&mut self) -> Option<Request> {
        let names_grpc = || self.content_type.windows(GRPC.len()).any(|part| part == GRPC);
        let is_rpc = self.repeated.is_some() || matches!(self.target, PathTarget::Rpc { .. });
        if is_rpc || self.content_type_valid || names_grpc() {
            return None;
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut fields = std::mem::take(&mut self.fields);
        if !self.authority.is_empty() {
            fields.retain(|(name, _)| name != "host");
            fields.push(("host".to_owned(), Bytes::copy_from_slice(&self.authority)));
        }
        let target = text(&self.path);
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let request = Request {
            method: if self.post { "POST".to_owned() } else { text(&self.method) },
            path: path.to_owned(),
            query: query.to_owned(),
            fields,
            body: Bytes::new(),
            version: HttpVersion::Http2,
        };
        self.free_long_values();
        Some(request)
    }

    /// Accepts or rejects the headers just read.
    #[inline]
    pub fn finish(&mut self, now: Monotonic) -> Result<AcceptedHead, HeadRejection> {
        let Some(CacheableHead { route, kind, encoding, timeout, meta }) = self.repeated.take() else {
            return self.finish_uncached(now);
        };
        let deadline = timeout.map(|timeout| now + timeout);
        Ok(AcceptedHead { route, kind, encoding, subtype: Box::default(), deadline, meta })
    }

    /// Accepts or rejects headers that are not in the cache, and caches them if they can be reused.
    fn finish_uncached(&mut self, now: Monotonic) -> Result<AcceptedHead, HeadRejection> {
        let subtype = std::mem::take(&mut self.subtype).into_boxed_slice();
        let verdict = self.validate_fields();
        let mut meta = std::mem::take(&mut self.meta);
        if self.texts != MetadataValues::default() {
            meta.texts = Some(self.take_shared_values());
        }
        if self.is_traced
            && let [Some(parent), state] = std::mem::take(&mut self.trace)
        {
            let state = state.as_deref().unwrap_or_default();
            meta.trace = TraceContext::parse(&parent, state).map(Box::new);
        }
        self.free_long_values();
        match (verdict, self.target) {
            (Ok(encoding), PathTarget::Rpc { route, kind }) => {
                let timeout = self.timeout;
                let is_plain = subtype.is_empty() && meta.trace.is_none() && self.timeouts <= 1;
                if let Some(outline) = self.outline.take()
                    && is_plain
                    && meta.text_bytes() <= KEPT_CAPACITY_BYTES
                {
                    self.known.add(KnownHead {
                        outline,
                        head: CacheableHead { route, kind, encoding, timeout, meta: meta.clone() },
                    });
                }
                let deadline = timeout.map(|timeout| now + timeout);
                Ok(AcceptedHead { route, kind, encoding, subtype, deadline, meta })
            }
            (Ok(_), _) => unreachable!("evaluate rejects a request that is not an RPC"),
            (Err((http_status, status)), _) => Err(HeadRejection { http_status, status, subtype }),
        }
    }

    /// Takes this request's metadata values, sharing the previous request's allocation if they are equal.
    fn take_shared_values(&mut self) -> Arc<MetadataValues> {
        let texts = std::mem::take(&mut self.texts);
        match &self.texts_last {
            Some(last) if **last == texts => Arc::clone(last),
            Some(_) | None => Arc::clone(self.texts_last.insert(Arc::new(texts))),
        }
    }

    /// Frees unusually long header buffers and cached values, because the next request may not arrive for a long
    /// time.
    fn free_long_values(&mut self) {
        self.fields = HeaderFields::new();
        let texts = [
            &mut self.path,
            &mut self.method,
            &mut self.content_type,
            &mut self.encoding_name,
            &mut self.authority,
        ];
        for text in texts {
            if text.capacity() > KEPT_CAPACITY_BYTES {
                *text = Vec::new();
            }
        }
        for last in [&mut self.version_last, &mut self.token_last, &mut self.authorization_last] {
            if last.as_ref().is_some_and(|value| value.len() > KEPT_CAPACITY_BYTES) {
                *last = None;
                self.texts_last = None;
            }
        }
    }

    /// Returns the message encoding, or the HTTP status and the gRPC status of the first check that fails.
    fn validate_fields(&mut self) -> Result<MessageEncoding, (u16, Status)> {
        let reject = |http, code, text: String| Err((http, Status::new(code, text)));
        if self.hosts > 1 {
            let text = format!(
                "num values of :authority: {}, num values of host: {}, both must only have 1 value as per HTTP/2 spec",
                self.authorities, self.hosts
            );
            return reject(400, Code::Internal, text);
        }
        if !self.content_type_valid {
            let text = format!("invalid gRPC request content-type {}", quote(&self.content_type));
            return reject(415, Code::InvalidArgument, text);
        }
        if let Some(status) = self.fault.take() {
            return Err((400, status));
        }
        if self.authorities + self.hosts == 0 {
            return reject(400, Code::Internal, "no host or :authority header present".to_owned());
        }
        if !self.post {
            let text =
                format!("Received a HEADERS frame with :method {} which should be POST", quote(&self.method));
            return reject(405, Code::Internal, text);
        }
        if self.timeout.is_some_and(|timeout| timeout.is_zero()) {
            return reject(200, Code::DeadlineExceeded, "context deadline exceeded".to_owned());
        }
        self.check_target()?;
        let Some(encoding) = self.encoding else {
            let name = quote(&self.encoding_name);
            let text = format!("grpc: Decompressor is not installed for grpc-encoding {name}");
            return reject(200, Code::Unimplemented, text);
        };
        Ok(encoding)
    }

    /// Fails with `Unimplemented` unless the path names a known RPC.
    fn check_target(&self) -> Result<(), (u16, Status)> {
        let path = String::from_utf8_lossy(&self.path);
        let (service, method) = path.strip_prefix('/').and_then(|p| p.rsplit_once('/')).unwrap_or_default();
        let text = match self.target {
            PathTarget::Rpc { .. } => return Ok(()),
            PathTarget::Malformed => format!("malformed method name: {}", quote(&self.path)),
            PathTarget::UnknownService => format!("unknown service {service}"),
            PathTarget::UnknownMethod => format!("unknown method {method} for service {service}"),
        };
        Err((200, Status::new(Code::Unimplemented, text)))
    }

    /// Records a `:path` that names no known RPC. The path is kept for the error text or for a plain HTTP request.
    fn set_unresolved_path(&mut self, target: PathTarget, path: &[u8]) {
        self.target = target;
        self.path.extend_from_slice(path);
    }

    /// Records `content-type`. If it is `valid` for gRPC, `value` is its subtype. Otherwise `value` is the whole field
    /// value, for the error text.
    fn set_content_type(&mut self, valid: bool, value: &[u8]) {
        if valid {
            self.content_type_valid = true;
            self.subtype.clear();
            self.subtype.extend_from_slice(value);
        } else {
            self.content_type.clear();
            self.content_type.extend_from_slice(value);
        }
    }

    /// Records `grpc-encoding`. `None` is an unsupported encoding, whose `name` is kept for the error text.
    fn set_encoding(&mut self, encoding: Option<MessageEncoding>, name: &[u8]) {
        self.encoding = encoding;
        if encoding.is_none() {
            self.encoding_name.clear();
            self.encoding_name.extend_from_slice(name);
        }
    }

    /// Parses a `grpc-timeout` field. A malformed value is recorded, and rejects the request later.
    fn set_timeout(&mut self, value: &[u8]) {
        self.timeouts += 1;
        match parse_timeout(value) {
            Ok(timeout) => self.timeout = Some(timeout),
            Err(reason) => {
                self.fault = Some(Status::new(Code::Internal, format!("malformed grpc-timeout: {reason}")));
            }
        }
    }
}

impl FieldSink for HeadReader {
    const VARYING: &'static [u8] = b"grpc-timeout";

    /// Reuses the headers of an earlier request that differs at most in `grpc-timeout`, whose new value is `timeout`.
    /// `outline` is the cache key. Returns false if the headers must be decoded.
    fn try_reuse_cached_headers(&mut self, outline: &BlockOutline, timeout: Option<&[u8]>) -> bool {
        let Some(known) = self.known.find(outline) else { return false };
        let timeout = match timeout.map(parse_timeout) {
            None => known.timeout,
            Some(Ok(timeout)) if !timeout.is_zero() => Some(timeout),
            // The request will be rejected, which needs all of its fields decoded.
            Some(_) => return false,
        };
        self.repeated = Some(CacheableHead { timeout, ..known.clone() });
        true
    }

    /// Keeps the current headers' cache key, so that `finish` can cache them if they are accepted.
    fn set_cache_key(&mut self, outline: &BlockOutline) {
        self.outline = Some(outline.words().into());
    }

    /// Computes a field's tag: a `mark` constant for its meaning to gRPC, and for `:path` also the RPC.
    fn classify(&self, name: &[u8], value: &[u8]) -> u32 {
        let plain = |mark: u32| mark << DATA_BITS;
        match name {
            b":path" => classify_path(self.resolver, value),
            b":method" if value == b"POST" => plain(mark::METHOD_POST),
            b":method" => plain(mark::METHOD),
            b":authority" => plain(mark::AUTHORITY),
            b"host" => plain(mark::HOST),
            b"content-type" => plain(match value.strip_prefix(GRPC) {
                Some([]) => mark::CONTENT_TYPE,
                Some([b'+' | b';', subtype @ ..]) if subtype.len() <= CONTENT_SUBTYPE_BYTES_MAX => {
                    mark::CONTENT_TYPE_SUBTYPE
                }
                Some(_) | None => mark::CONTENT_TYPE_INVALID,
            }),
            b"grpc-encoding" => plain(match value {
                b"" | b"identity" => mark::ENCODING_IDENTITY,
                b"gzip" => mark::ENCODING_GZIP,
                _ => mark::ENCODING_OTHER,
            }),
            b"grpc-timeout" => plain(mark::TIMEOUT),
            b"hasleader" if value == b"true" => plain(mark::REQUIRE_LEADER),
            b"hasleader" => plain(mark::REQUIRE_LEADER_OTHER),
            b"client-api-version" => plain(mark::CLIENT_VERSION),
            b"token" => plain(mark::TOKEN),
            b"authorization" => plain(mark::AUTHORIZATION),
            b"grpcgateway-accept" => plain(mark::VIA_GATEWAY),
            b"traceparent" if self.is_traced => plain(mark::TRACE_PARENT),
            b"tracestate" if self.is_traced => plain(mark::TRACE_STATE),
            _ if names_proxy(name) => plain(mark::FORWARDED),
            _ if name.ends_with(b"-bin") && !is_base64(value) => plain(mark::BINARY_INVALID),
            _ => plain(mark::NONE),
        }
    }

    /// Clears the state of the previous request.
    fn begin(&mut self) {
        self.repeated = None;
        self.outline = None;
        self.target = PathTarget::Malformed;
        self.post = false;
        self.content_type_valid = false;
        self.encoding = Some(MessageEncoding::Identity);
        self.timeout = None;
        self.timeouts = 0;
        self.authorities = 0;
        self.hosts = 0;
        self.leader_seen = false;
        self.meta = RequestMetadata::default();
        self.texts = MetadataValues::default();
        self.fault = None;
        if self.is_traced {
            self.trace = [None, None];
        }
        for text in [
            &mut self.path,
            &mut self.method,
            &mut self.content_type,
            &mut self.subtype,
            &mut self.encoding_name,
            &mut self.authority,
        ] {
            text.clear();
        }
        self.fields.clear();
    }

    /// Records one header field of the current request, according to the `tag` that `classify` gave it.
    fn field(&mut self, tag: u32, name: &[u8], value: &[u8]) {
        // Pseudo-headers, which come first, are stored below.
        if !matches!(self.target, PathTarget::Rpc { .. }) && !name.starts_with(b":") {
            let name = String::from_utf8_lossy(name).into_owned();
            self.fields.push((name, Bytes::copy_from_slice(value)));
        }
        match tag >> DATA_BITS {
            mark::NONE => {}
            mark::PATH => self.target = unpack_rpc(tag),
            mark::PATH_UNKNOWN_METHOD => self.set_unresolved_path(PathTarget::UnknownMethod, value),
            mark::PATH_UNKNOWN_SERVICE => self.set_unresolved_path(PathTarget::UnknownService, value),
            mark::PATH_MALFORMED => self.set_unresolved_path(PathTarget::Malformed, value),
            mark::METHOD_POST => self.post = true,
            mark::METHOD => self.method.extend_from_slice(value),
            mark::CONTENT_TYPE => self.set_content_type(true, b""),
            mark::CONTENT_TYPE_SUBTYPE => self.set_content_type(true, &value[b"application/grpc+".len()..]),
            mark::CONTENT_TYPE_INVALID => self.set_content_type(false, value),
            mark::ENCODING_IDENTITY => self.set_encoding(Some(MessageEncoding::Identity), value),
            mark::ENCODING_GZIP => self.set_encoding(Some(MessageEncoding::Gzip), value),
            mark::ENCODING_OTHER => self.set_encoding(None, value),
            mark::TIMEOUT => self.set_timeout(value),
            // If a field is repeated, the first value wins, as in etcd's interceptors.
            mark::REQUIRE_LEADER | mark::REQUIRE_LEADER_OTHER => {
                let first = !std::mem::replace(&mut self.leader_seen, true);
                self.meta.require_leader |= first && tag >> DATA_BITS == mark::REQUIRE_LEADER;
            }
            mark::CLIENT_VERSION => keep_first(&mut self.texts.client_version, &mut self.version_last, value),
            mark::TOKEN => keep_first(&mut self.texts.token, &mut self.token_last, value),
            mark::AUTHORIZATION => {
                keep_first(&mut self.texts.authorization, &mut self.authorization_last, value)
            }
            mark::VIA_GATEWAY => self.meta.via_gateway = true,
            mark::FORWARDED => self.meta.is_forwarded = true,
            mark::AUTHORITY => {
                self.authorities += 1;
                if !matches!(self.target, PathTarget::Rpc { .. }) {
                    self.authority.extend_from_slice(value);
                }
            }
            mark::TRACE_PARENT => drop(self.trace[0].get_or_insert_with(|| value.into())),
            mark::TRACE_STATE => drop(self.trace[1].get_or_insert_with(|| value.into())),
            mark::HOST => self.hosts += 1,
            mark::BINARY_INVALID => {
                let (value, name) = (quote(value), String::from_utf8_lossy(name).into_owned());
                let reason = "illegal base64 data at input byte 0";
                let text = format!(
                    "malformed binary metadata {value} in header {}: {reason}",
                    quote(name.as_bytes())
                );
                self.fault = Some(Status::new(Code::Internal, text));
            }
            other => unreachable!("no mark {other} is given by classify"),
        }
    }
}

/// The tag of a `:path` field. For a known RPC, bits 16 and 17 hold its kind, and the lower ones its route.
fn classify_path(resolver: PathResolver, path: &[u8]) -> u32 {
    let slashes = path.iter().filter(|b| **b == b'/').count();
    if path.first() != Some(&b'/') || slashes < 2 {
        return mark::PATH_MALFORMED << DATA_BITS;
    }
    match resolver(path) {
        ResolvedPath::Rpc { route, kind } => {
            let kind = match kind {
                RpcKind::Unary => 0,
                RpcKind::ServerStream => 1,
                RpcKind::ClientStream => 2,
            };
            mark::PATH << DATA_BITS | kind << 16 | u32::from(route)
        }
        ResolvedPath::UnknownMethod => mark::PATH_UNKNOWN_METHOD << DATA_BITS,
        ResolvedPath::UnknownService => mark::PATH_UNKNOWN_SERVICE << DATA_BITS,
    }
}

/// The RPC that `classify_path` has packed into a tag.
fn unpack_rpc(tag: u32) -> PathTarget {
    let kind = match tag >> 16 & 3 {
        0 => RpcKind::Unary,
        1 => RpcKind::ServerStream,
        _ => RpcKind::ClientStream,
    };
    PathTarget::Rpc { route: tag as u16, kind }
}

/// Stores `value` in `target`, unless an earlier field has set it. `last` caches the previous request's value, whose
/// allocation is reused if they are equal.
fn keep_first(target: &mut Option<Arc<[u8]>>, last: &mut Option<Arc<[u8]>>, value: &[u8]) {
    if target.is_some() {
        return;
    }
    match last {
        Some(same) if **same == *value => {}
        Some(_) | None => *last = Some(Arc::from(value)),
    }
    target.clone_from(last);
}

/// True for standard base64 with or without padding, which gRPC uses for binary metadata.
fn is_base64(value: &[u8]) -> bool {
    let end = value.len() - value.iter().rev().take(2).take_while(|b| **b == b'=').count();
    let alphabet = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'/');
    let padded = end < value.len();
    value[..end].iter().all(alphabet) && end % 4 != 1 && (!padded || value.len().is_multiple_of(4))
}

/// Parses the value of `grpc-timeout`: up to 8 digits and a unit.
fn parse_timeout(value: &[u8]) -> Result<Duration, String> {
    let fault = |what: &str| format!("transport: timeout {what}: {}", quote(value));
    if value.len() < 2 {
        return Err(fault("string is too short"));
    }
    if value.len() > 9 {
        return Err(fault("string is too long"));
    }
    let (digits, unit) = value.split_at(value.len() - 1);
    let nanos_per_unit: u64 = match unit {
        b"H" => 3_600_000_000_000,
        b"M" => 60_000_000_000,
        b"S" => 1_000_000_000,
        b"m" => 1_000_000,
        b"u" => 1_000,
        b"n" => 1,
        _ => return Err(fault("unit is not recognized")),
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(format!("strconv.ParseUint: parsing {}: invalid syntax", quote(digits)));
    }
    let count = digits.iter().fold(0_u64, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    Ok(Duration::from_nanos(count.saturating_mul(nanos_per_unit)))
}
