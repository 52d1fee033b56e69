//! Outgoing HTTP requests and responses, and the headers by which members identify each other.

use std::io::Write;

use super::config::PeerConfig;
use crate::cluster::urls::authority;
use crate::raft::MemberId;
use etchd_protocol::wire::http1::{Http1Error, reason};

/// The oldest cluster version in which this member can work. All members of version 3.x announce this one.
pub(super) const MIN_CLUSTER_VERSION: &str = "3.0.0";

/// A request to another member.
pub(super) struct HttpRequest {
    method: &'static str,
    path: String,
    /// Header fields in addition to those that every request has.
    pub(super) fields: Vec<(&'static str, String)>,
    body: Vec<u8>,
}

impl HttpRequest {
    pub(super) fn new(method: &'static str, path: &str, body: Vec<u8>) -> HttpRequest {
        HttpRequest { method, path: path.to_owned(), fields: vec![], body }
    }

    /// Adds a header field.
    pub(super) fn with(mut self, name: &'static str, value: &str) -> HttpRequest {
        self.fields.push((name, value.to_owned()));
        self
    }

    /// Appends the request, with the headers that identify this member.
    pub(super) fn write(&self, config: &PeerConfig, url: &str, out: &mut Vec<u8>) {
        self.write_head(config, url, out);
        write!(out, "Content-Length: {}\r\n\r\n", self.body.len()).expect("memory takes all");
        out.extend_from_slice(&self.body);
    }

    /// Appends the request line and headers, except the header that frames the body.
    pub(super) fn write_head(&self, config: &PeerConfig, url: &str, out: &mut Vec<u8>) {
        let HttpRequest { method, path, fields, body } = self;
        out.reserve(512 + body.len());
        write!(out, "{method} {path} HTTP/1.1\r\nHost: {}\r\n", authority(url)).expect("memory takes all");
        // No server reads these headers in lease requests, of which there can be thousands per second.
        if !path.starts_with("/leases") {
            write!(
                out,
                "X-Server-From: {:x}\r\nX-Server-Version: {}\r\nX-Min-Cluster-Version: {MIN_CLUSTER_VERSION}\r\n\
                 X-Etcd-Cluster-ID: {:x}\r\nX-PeerURLs: {}\r\n",
                config.member.0,
                config.version,
                config.cluster,
                config.urls.join(","),
            )
            .expect("memory takes all");
        }
        for (name, value) in fields {
            write!(out, "{name}: {value}\r\n").expect("memory takes all");
        }
    }
}

/// A complete HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerHttpResponse {
    pub(super) status: u16,
    pub(super) fields: Vec<(&'static str, String)>,
    pub(super) body: Vec<u8>,
}

impl PeerHttpResponse {
    pub(super) fn ok(content_type: &str, body: Vec<u8>) -> PeerHttpResponse {
        PeerHttpResponse { status: 200, fields: vec![("Content-Type", content_type.into())], body }
    }

    pub(super) fn empty(status: u16) -> PeerHttpResponse {
        PeerHttpResponse { status, fields: vec![], body: vec![] }
    }

    /// Builds an error response as Go does: the text and a newline.
    pub(super) fn error(status: u16, text: &str) -> PeerHttpResponse {
        let content_type = ("Content-Type", "text/plain; charset=utf-8".into());
        let fields = vec![content_type, ("X-Content-Type-Options", "nosniff".into())];
        PeerHttpResponse { status, fields, body: format!("{text}\n").into_bytes() }
    }

    /// Adds a header field.
    pub(super) fn with(mut self, name: &'static str, value: String) -> PeerHttpResponse {
        self.fields.push((name, value));
        self
    }

    /// Adds the cluster's id. New members learn the id from it.
    pub(super) fn with_cluster_id(self, config: &PeerConfig) -> PeerHttpResponse {
        self.with("X-Etcd-Cluster-Id", format!("{:x}", config.cluster))
    }

    /// Adds this member's version.
    pub(super) fn with_version(self, config: &PeerConfig) -> PeerHttpResponse {
        self.with("X-Server-Version", config.version.clone())
    }

    /// Appends the response, with `Connection: close` unless `keeps_connection`.
    pub(super) fn write(&self, keeps_connection: bool, out: &mut Vec<u8>) {
        self.write_head(out);
        if self.status != 204 {
            write!(out, "Content-Length: {}\r\n", self.body.len()).expect("memory takes all");
        }
        out.extend_from_slice(if keeps_connection { b"\r\n" } else { b"Connection: close\r\n\r\n" });
        out.extend_from_slice(&self.body);
    }

    /// Appends the status line and headers of a chunked response, whose body is a stream of Raft messages.
    pub(super) fn write_stream_head(&self, out: &mut Vec<u8>) {
        self.write_head(out);
        out.extend_from_slice(b"Transfer-Encoding: chunked\r\n\r\n");
    }

    fn write_head(&self, out: &mut Vec<u8>) {
        write!(out, "HTTP/1.1 {} {}\r\n", self.status, reason(self.status)).expect("memory takes all");
        for (name, value) in &self.fields {
            write!(out, "{name}: {value}\r\n").expect("memory takes all");
        }
    }
}

/// The response to an invalid HTTP request: the error's status, with its reason phrase as the body.
pub(super) fn rejection(Http1Error(status): Http1Error) -> PeerHttpResponse {
    PeerHttpResponse::error(status, reason(status))
}

/// Parses an id as it is written in paths and header fields. 0 is not an id.
pub(super) fn parse_member_id(text: &str) -> Option<MemberId> {
    let is_hex = !text.is_empty() && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    u64::from_str_radix(text, 16).ok().filter(|id| is_hex && *id != 0).map(MemberId)
}

/// Parses the hexadecimal cluster id in a header's value. `None` if the header is missing or invalid.
pub(super) fn parse_cluster_id(field: Option<&[u8]>) -> Option<u64> {
    std::str::from_utf8(field?).ok().and_then(parse_member_id).map(|id| id.0)
}
