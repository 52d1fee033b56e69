//! WebSockets to the paths of the gateway, for web pages that read streams. etcd serves them with
//! `grpc-websocket-proxy`.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};

use super::head::RequestFields;
use super::rpc_at;
use etchd_protocol::session::{HttpRequest, HttpVersion, MetadataValues, RequestMetadata};
use etchd_state::api::rpcs::Rpc;

pub use super::socket_text::SocketText;

/// The GUID that a server appends to the client's key (RFC 6455, section 1.3).
const PROOF: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Bytes of the client's key.
const KEY_BYTES: usize = 16;
/// Decodes that key. As in Go, the unused bits of its last character may be set.
const KEY: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// How far the configuration trusts the web page that opens a WebSocket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OriginTrust {
    /// `--cors` names its origin, it has the server's own origin, or the client is not a browser.
    Trusted,
    /// `--cors` allows all origins. With that wildcard, browsers expose only responses to requests without the
    /// user's credentials.
    Anonymous,
    /// It is not allowed.
    Foreign,
}

/// An accepted WebSocket handshake.
#[derive(Debug)]
pub struct AcceptedUpgrade {
    /// The RPC at the path, if there is one.
    pub rpc: Option<Rpc>,
    /// The metadata for it.
    pub meta: RequestMetadata,
    /// The headers of the response.
    pub fields: Vec<(&'static str, String)>,
}

/// True if the request is a WebSocket upgrade.
pub fn is_upgrade(request: &HttpRequest) -> bool {
    request.version == HttpVersion::Http11
        && header_includes(request, "connection", "upgrade")
        && header_includes(request, "upgrade", "websocket")
}

/// True if a header's comma-separated values include `wanted`.
fn header_includes(request: &HttpRequest, field: &str, wanted: &str) -> bool {
    let values = request.fields.iter().filter(|(name, _)| name == field);
    let mut words = values.flat_map(|(_, value)| value.split(|byte| *byte == b','));
    words.any(|word| word.trim_ascii().eq_ignore_ascii_case(wanted.as_bytes()))
}

/// Checks an upgrade request, and returns its RPC, its metadata and the handshake's response headers. `page` is the
/// trust in the request's origin, and `has_certificate` is true if the client has presented a TLS certificate. The
/// origin matters because browsers let any page open a WebSocket with the user's cookies and certificate.
///
/// # Errors
/// The HTTP status for a request that breaks a rule.
pub fn open(request: &HttpRequest, page: OriginTrust, has_certificate: bool) -> Result<AcceptedUpgrade, u16> {
    if request.method != "GET" {
        return Err(405);
    }
    let key = request.field("sec-websocket-key").unwrap_or_default();
    let is_key = KEY.decode(key).is_ok_and(|key| key.len() == KEY_BYTES);
    if !header_includes(request, "sec-websocket-version", "13") || !is_key {
        return Err(400);
    }
    let (rpc, cookie) = (rpc_at(&request.path), token_cookie(request));
    let is_allowed = match page {
        OriginTrust::Trusted => true,
        OriginTrust::Anonymous => {
            cookie.is_none() && !has_certificate && request.field("authorization").is_none()
        }
        OriginTrust::Foreign => false,
    };
    if !is_allowed {
        return Err(403);
    }
    let proof = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, PROOF.as_bytes()].concat());
    let mut fields = vec![
        ("Upgrade", "websocket".to_owned()),
        ("Connection", "Upgrade".to_owned()),
        ("Sec-WebSocket-Accept", STANDARD.encode(proof)),
    ];
    let protocol = request.field("sec-websocket-protocol").unwrap_or_default();
    if protocol.starts_with(b"Bearer") {
        fields.push(("Sec-WebSocket-Protocol", "Bearer".to_owned()));
    }
    // A web page can't set headers, so its token is in a cookie or follows a subprotocol name. Other clients may
    // use the same headers as over HTTP.
    let mut meta = RequestMetadata { via_gateway: true, ..RequestFields(&request.fields).meta() };
    if let Some(token) = cookie.or_else(|| offered_token(protocol)) {
        let client_version = meta.texts.and_then(|texts| texts.client_version.clone());
        let authorization = Some([b"Bearer ", token].concat().into());
        meta.texts = Some(Arc::new(MetadataValues { client_version, token: None, authorization }));
    }
    Ok(AcceptedUpgrade { rpc, meta, fields })
}

/// The value of the cookie `token`.
fn token_cookie(request: &HttpRequest) -> Option<&[u8]> {
    let fields = request.fields.iter().filter(|(name, _)| name == "cookie");
    let mut cookies = fields.flat_map(|(_, value)| value.split(|byte| *byte == b';'));
    let value = cookies.find_map(|cookie| {
        cookie.trim_ascii().strip_prefix(b"token")?.trim_ascii_start().strip_prefix(b"=")
    })?;
    Some(value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(value))
}

/// The token that follows the subprotocol `Bearer`.
fn offered_token(protocol: &[u8]) -> Option<&[u8]> {
    const NAME: &[u8] = b"Bearer,";
    let place = protocol.windows(NAME.len()).position(|part| part == NAME)?;
    Some(protocol[place + NAME.len()..].trim_ascii())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn open(request: &HttpRequest) -> Result<AcceptedUpgrade, u16> {
        super::open(request, OriginTrust::Trusted, false)
    }

    fn request(method: &str, fields: &[(&str, &str)]) -> HttpRequest {
        let always = [("connection", "keep-alive, Upgrade"), ("upgrade", "WebSocket")];
        let fields =
            always.iter().chain(fields).map(|(name, value)| ((*name).to_owned(), value.to_string().into()));
        HttpRequest {
            method: method.to_owned(),
            path: "/v3/watch".to_owned(),
            query: String::new(),
            fields: fields.collect(),
            body: Bytes::new(),
            version: HttpVersion::Http11,
        }
    }

    const GOOD: [(&str, &str); 2] =
        [("sec-websocket-version", "13"), ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==")];

    /// The key and its proof are those of RFC 6455, section 1.3.
    #[test]
    fn a_handshake_gets_a_response_with_a_proof() {
        assert!(is_upgrade(&request("GET", &[])));
        assert!(!is_upgrade(&HttpRequest { version: HttpVersion::Http2, ..request("GET", &[]) }));
        let opened = open(&request("GET", &GOOD)).expect("it is valid");
        assert_eq!(opened.rpc, Some(Rpc::Watch));
        assert_eq!(opened.fields[2], ("Sec-WebSocket-Accept", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=".to_owned()));
        assert_eq!((opened.fields.len(), opened.meta.texts), (3, None));
        for (method, fields, status) in [
            ("POST", &GOOD[..], 405),
            ("GET", &GOOD[..1], 400),
            ("GET", &GOOD[1..], 400),
            ("GET", &[GOOD[0], ("sec-websocket-key", "abc")], 400),
        ] {
            assert_eq!(open(&request(method, fields)).expect_err("it breaks a rule"), status, "{fields:?}");
        }
    }

    /// A real etcd 3.7.4 accepts this handshake, too.
    #[test]
    fn a_key_and_a_version_are_read_as_in_go() {
        let fields = [("sec-websocket-version", "8, 13"), ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZR==")];
        assert!(open(&request("GET", &fields)).is_ok());
    }

    #[test]
    fn a_page_that_is_not_allowed_gets_no_rpc() {
        for (page, field, has_certificate, is_allowed) in [
            (OriginTrust::Trusted, "cookie", true, true),
            (OriginTrust::Anonymous, "sec-websocket-protocol", false, true),
            (OriginTrust::Anonymous, "cookie", false, false),
            (OriginTrust::Anonymous, "authorization", false, false),
            (OriginTrust::Anonymous, "accept", true, false),
            (OriginTrust::Foreign, "accept", false, false),
        ] {
            let status = |path: &str| {
                let request = request("GET", &[&GOOD[..], &[(field, "token=t")]].concat());
                super::open(&HttpRequest { path: format!("/v3/{path}"), ..request }, page, has_certificate)
                    .err()
            };
            let found =
                ["watch", "lease/keepalive", "kv/put", "auth/user/add", "maintenance/snapshot"].map(status);
            assert_eq!(found, [(!is_allowed).then_some(403); 5], "{page:?} {field}");
        }
    }

    #[test]
    fn tokens_come_in_cookies_protocols_and_the_fields_of_http() {
        for (field, value, token, responses) in [
            ("sec-websocket-protocol", "Bearer, abc.1", "Bearer abc.1", 4),
            ("sec-websocket-protocol", "Bearer,abc.1", "Bearer abc.1", 4),
            ("authorization", "abc.1", "abc.1", 3),
            ("grpc-metadata-token", "abc.1", "abc.1", 3),
            ("cookie", "a=b; token=xyz", "Bearer xyz", 3),
            ("cookie", "token=\"xyz\"", "Bearer xyz", 3),
        ] {
            let opened =
                open(&request("GET", &[&GOOD[..], &[(field, value)]].concat())).expect("it is valid");
            assert_eq!(opened.meta.token().map(|token| &token[..]), Some(token.as_bytes()), "{value}");
            assert_eq!(opened.fields.len(), responses);
        }
    }
}
