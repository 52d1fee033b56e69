//! Maps a request's path and headers to an RPC and its metadata, as grpc-gateway does.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{GatewayError, rejected};
use etchd_protocol::session::{Code, MetadataValues, RequestMetadata};
use etchd_protocol::wire::grpc::trace_context::TraceContext;
use etchd_protocol::wire::http::names_proxy;
use etchd_stdx::percent::decode_text;

/// The prefix of fields that become metadata.
const METADATA: &str = "grpc-metadata-";

/// The part of a path below the gateway's prefix, without percent encoding. `/v3beta/` is the older prefix
/// and has the same meaning. `None` if the path does not belong to the gateway.
pub(super) fn path_after_prefix(path: &str) -> Option<Cow<'_, str>> {
    let path = path.strip_prefix('/')?;
    if !path.contains('%') {
        return path.strip_prefix("v3/").or_else(|| path.strip_prefix("v3beta/")).map(Cow::Borrowed);
    }
    if let Some(rest) = decode_text(path)?.strip_prefix("v3beta/") {
        return Some(Cow::Owned(rest.to_owned()));
    }
    let (first, rest) = path.split_once('/')?;
    if decode_text(first)? == "v3" { decode_text(rest).map(Cow::Owned) } else { None }
}

/// The header fields of a request. Their names are in lower case.
#[derive(Clone, Copy)]
pub(super) struct RequestFields<'a>(pub(super) &'a [(String, Bytes)]);

impl<'a> RequestFields<'a> {
    /// The values of all headers with this name.
    fn all(self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().filter(move |(found, _)| found == name).map(|(_, value)| &value[..])
    }

    /// The value of the first header with this name.
    fn first(self, name: &str) -> Option<&'a [u8]> {
        self.all(name).next()
    }

    /// The effective HTTP method: `sent`, unless a form POST replaces it with `X-HTTP-Method-Override`.
    pub(super) fn method(self, sent: &str) -> Cow<'_, str> {
        let is_form = self.first("content-type") == Some(b"application/x-www-form-urlencoded");
        match self.first("x-http-method-override") {
            Some(other) if !other.is_empty() && is_form && sent == "POST" => {
                Cow::Owned(String::from_utf8_lossy(other).to_uppercase())
            }
            _ => Cow::Borrowed(sent),
        }
    }

    /// How long the client waits for the response, if it has a deadline. Zero means that the deadline has passed.
    ///
    /// # Errors
    /// The response to an invalid value.
    pub(super) fn timeout(self) -> Result<Option<Duration>, GatewayError> {
        let Some(value) = self.first("grpc-timeout").filter(|value| !value.is_empty()) else {
            return Ok(None);
        };
        let Some(nanos) = timeout_nanos(value) else {
            return Err(match std::str::from_utf8(value) {
                Ok(value) => rejected(Code::InvalidArgument, format!("invalid grpc-timeout: {value}")),
                // grpc-gateway cannot put such a text into JSON.
                Err(_) => rejected(Code::Internal, "failed to marshal error message".to_owned()),
            });
        };
        Ok((nanos != 0).then(|| Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))))
    }

    /// Checks that the values of binary metadata headers (`grpc-metadata-*-bin`) are valid base64.
    ///
    /// # Errors
    /// The response to a value that is not base64.
    pub(super) fn check_binary_headers(self) -> Result<(), GatewayError> {
        let is_binary = |name: &str| name.starts_with(METADATA) && name.ends_with("-bin");
        let mut wrong = self.0.iter().filter(|(name, _)| is_binary(name));
        let wrong = wrong.find_map(|(name, value)| Some((name, invalid_base64_at(value)?)));
        let Some((name, at)) = wrong else { return Ok(()) };
        let words: Vec<String> = name.split('-').map(capitalized).collect();
        let text =
            format!("invalid binary header {}: illegal base64 data at input byte {at}", words.join("-"));
        Err(rejected(Code::InvalidArgument, text))
    }

    /// Applies gRPC's checks to the headers that grpc-gateway forwards unchecked.
    ///
    /// # Errors
    /// The response to a header that gRPC would not send.
    pub(super) fn check_metadata(self) -> Result<(), GatewayError> {
        if self.first(METADATA).is_some() {
            return Err(rejected(Code::Internal, "there is an empty key in the header".to_owned()));
        }
        let mut passed_on = ["authorization", "x-forwarded-for", "x-forwarded-host"].into_iter();
        match passed_on.find(|name| !self.all(name).all(is_printable)) {
            Some(name) => {
                let text =
                    format!("header key \"{name}\" contains value with non-printable ASCII characters");
                Err(rejected(Code::Internal, text))
            }
            None => Ok(()),
        }
    }

    /// Builds the gRPC metadata from the `grpc-metadata-*` headers with printable values, and from `Authorization`.
    /// `via_gateway` is set only if there is an `Accept` header, because that is how etcd recognizes gateway
    /// requests.
    pub(super) fn meta(self) -> RequestMetadata {
        let metadata = |name| self.all(name).find(|value| is_printable(value));
        let texts = MetadataValues {
            client_version: metadata("grpc-metadata-client-api-version").map(Arc::from),
            token: metadata("grpc-metadata-token").map(Arc::from),
            authorization: self
                .first("authorization")
                .or_else(|| metadata("grpc-metadata-authorization"))
                .map(Arc::from),
        };
        RequestMetadata {
            require_leader: metadata("grpc-metadata-hasleader") == Some(b"true"),
            via_gateway: self.first("accept").is_some(),
            is_json: true,
            is_forwarded: self.0.iter().any(|(name, _)| names_proxy(name.as_bytes())),
            texts: (texts != MetadataValues::default()).then(|| Arc::new(texts)),
            trace: metadata("grpc-metadata-traceparent").and_then(|parent| {
                let state = metadata("grpc-metadata-tracestate").unwrap_or_default();
                TraceContext::parse(parent, state).map(Box::new)
            }),
        }
    }
}

fn is_printable(value: &[u8]) -> bool {
    value.iter().all(|byte| matches!(byte, b' '..=b'~'))
}

/// Parses a `grpc-timeout` value such as `500m`. As in Go, the number may have a sign, and a product that is too
/// large wraps around.
fn timeout_nanos(value: &[u8]) -> Option<i64> {
    let (unit, count) = value.split_last()?;
    let nanos = match unit {
        b'H' => 3_600_000_000_000,
        b'M' => 60_000_000_000,
        b'S' => 1_000_000_000,
        b'm' => 1_000_000,
        b'u' => 1_000,
        b'n' => 1,
        _ => return None,
    };
    Some(std::str::from_utf8(count).ok()?.parse::<i64>().ok()?.wrapping_mul(nanos))
}

fn capitalized(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map_or_else(String::new, |first| first.to_ascii_uppercase().to_string() + letters.as_str())
}

/// The byte offset that Go reports for invalid base64, or `None` if it is valid. Padding is allowed only if the
/// length is a multiple of four.
fn invalid_base64_at(value: &[u8]) -> Option<usize> {
    let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let Some(end) = value.iter().position(|byte| !is_letter(byte)) else {
        return (value.len() % 4 == 1).then(|| value.len() - 1);
    };
    let padding = match end % 4 {
        2 if value[end..].starts_with(b"==") => 2,
        3 if value[end] == b'=' => 1,
        _ => return Some(end),
    };
    if !value.len().is_multiple_of(4) {
        return Some(end);
    }
    (end + padding < value.len()).then_some(end + padding)
}
