//! An HTTP request, represented the same way for all HTTP versions.

use bytes::Bytes;

/// The version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.0: a connection closes after one request unless the client requests keep-alive.
    Http10,
    /// HTTP/1.1: connections are persistent by default.
    Http11,
    /// HTTP/2: requests have no say in whether the connection stays open.
    Http2,
}

/// Header fields in their order. Names are in lower case, and values are unchanged.
pub type HeaderFields = Vec<(String, Bytes)>;

/// A request.
#[derive(Clone, Debug)]
pub struct Request {
    /// The method as it was received, for example `GET`.
    pub method: String,
    /// The path before the `?`, which is not decoded.
    pub path: String,
    /// The query after the `?`, which is not decoded; empty if there is none.
    pub query: String,
    /// The header fields.
    pub fields: HeaderFields,
    /// The body, without chunk framing. It is empty until the body reader stores it here.
    pub body: Bytes,
    /// The version of the protocol.
    pub version: HttpVersion,
}

impl Request {
    /// The first value of a field. `name` has to be in lower case.
    pub fn field(&self, name: &str) -> Option<&[u8]> {
        first_field(&self.fields, name)
    }

    /// Approximate bytes of memory that the request takes without its body.
    pub fn head_memory(&self) -> usize {
        /// The overhead per field: its slot in the list, and two allocations.
        const FIELD_BYTES: usize = size_of::<(String, Bytes)>() + 32;
        let fields = self.fields.iter().map(|(name, value)| name.len() + value.len() + FIELD_BYTES);
        self.method.len() + self.path.len() + self.query.len() + fields.sum::<usize>()
    }

    /// True if a field shows that a proxy forwarded the request.
    pub fn is_forwarded(&self) -> bool {
        self.fields.iter().any(|(name, _)| names_proxy(name.as_bytes()))
    }

    /// The path without the scheme and host that precede it in requests through a proxy.
    pub fn origin_path(&self) -> &str {
        match self.path.split_once("://") {
            Some((scheme, rest)) if !scheme.contains('/') => rest.find('/').map_or("/", |at| &rest[at..]),
            _ => &self.path,
        }
    }

    /// True if the connection stays open after the response (RFC 9112, section 9.3).
    pub fn keeps_connection(&self) -> bool {
        keeps_connection(&self.fields, self.version)
    }
}

/// True if `name` is a lower-case header name that proxies add to a request.
pub fn names_proxy(name: &[u8]) -> bool {
    matches!(name, b"forwarded" | b"via" | b"x-real-ip") || name.starts_with(b"x-forwarded-")
}

/// The first value of a field. `name` has to be in lower case.
pub(super) fn first_field<'a>(fields: &'a HeaderFields, name: &str) -> Option<&'a [u8]> {
    fields.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_ref())
}

/// True if the HTTP version and the `Connection` header keep the connection open after the response.
pub(super) fn keeps_connection(fields: &HeaderFields, version: HttpVersion) -> bool {
    let names = |token: &str| {
        let mut values = fields.iter().filter(|(n, _)| n == "connection");
        values.any(|(_, v)| {
            v.split(|b| *b == b',').any(|t| t.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
        })
    };
    match version {
        HttpVersion::Http11 => !names("close"),
        HttpVersion::Http2 => true,
        HttpVersion::Http10 => names("keep-alive") && !names("close"),
    }
}
