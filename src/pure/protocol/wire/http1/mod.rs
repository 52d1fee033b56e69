//! HTTP/1 (RFC 9112): parses request and response heads (start line and headers), and finds where bodies end.
//!
//! Owns: the position within a head and within a body.
//! Always true: a message of ambiguous length is rejected, to prevent request smuggling.
//! Not here: connections, and when they are kept or closed (`session` for clients, `peers` for members).

mod body;

use bytes::Bytes;

use super::http::{first_field, keeps_connection};
use etchd_stdx::limits::http2::{HTTP1_FIELDS_MAX, HTTP1_HEAD_BYTES_MAX, HTTP1_SHORT_HEAD_BYTES_MAX};

pub use super::http::{HeaderFields, HttpVersion, Request};
pub use body::BodyFraming;

/// The number of header fields that fit on the stack. A response with more is rejected.
const FIELDS_USUAL: usize = 64;

/// The status for a request that cannot be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Http1Error(pub u16);

/// The status line and headers of a response.
#[derive(Clone, Debug)]
pub struct ResponseHead {
    /// The status, for example 200.
    pub status: u16,
    /// The header fields.
    pub fields: HeaderFields,
    /// The version of the protocol.
    pub version: HttpVersion,
}

impl ResponseHead {
    /// The first value of a field. `name` has to be in lower case.
    pub fn field(&self, name: &str) -> Option<&[u8]> {
        first_field(&self.fields, name)
    }

    /// True if the connection stays open after this response.
    pub fn keeps_connection(&self) -> bool {
        keeps_connection(&self.fields, self.version)
    }
}

/// Reads the heads of one client's requests, which may be long.
#[derive(Debug, Default)]
pub struct HeadReader {
    /// The length of the input prefix already searched for the end of the head.
    searched: usize,
}

impl HeadReader {
    /// Takes the head of a request from `input`; `None` if it is still incomplete. Between two calls, the
    /// input may only grow.
    ///
    /// # Errors
    /// The status for a request that cannot be served.
    pub fn take(&mut self, input: &mut Vec<u8>) -> Result<Option<(Request, BodyFraming)>, Http1Error> {
        // RFC 9112, section 2.2: empty lines before a request are ignored. Any later one ends the head.
        input.drain(..input.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count());
        // Reparsing a long head each time more bytes arrive would take quadratic time.
        if (HTTP1_SHORT_HEAD_BYTES_MAX..=HTTP1_HEAD_BYTES_MAX).contains(&input.len()) {
            let new = &input[self.searched.saturating_sub(2)..];
            if !(0..new.len()).any(|at| matches!(new[at..], [b'\n', b'\n', ..] | [b'\n', b'\r', b'\n', ..])) {
                self.searched = input.len();
                return Ok(None);
            }
        }
        self.searched = 0;
        take_request_within(input, HTTP1_HEAD_BYTES_MAX)
    }
}

/// Takes the head of another member's request from `input`; `None` if it is still incomplete.
///
/// # Errors
/// The status for a request that cannot be served.
pub fn take_request(input: &mut Vec<u8>) -> Result<Option<(Request, BodyFraming)>, Http1Error> {
    take_request_within(input, HTTP1_SHORT_HEAD_BYTES_MAX)
}

/// Takes a request head of at most `bytes_max` bytes from `input`, and validates its Host and framing fields.
fn take_request_within(
    input: &mut Vec<u8>,
    bytes_max: usize,
) -> Result<Option<(Request, BodyFraming)>, Http1Error> {
    let (mut usual, mut many) = ([httparse::EMPTY_HEADER; FIELDS_USUAL], Vec::new());
    let mut head = httparse::Request::new(&mut usual);
    let mut parsed = head.parse(input);
    if parsed == Err(httparse::Error::TooManyHeaders) {
        let lines = input.iter().filter(|byte| **byte == b'\n').count();
        many.resize(lines.min(HTTP1_FIELDS_MAX), httparse::EMPTY_HEADER);
        head = httparse::Request::new(&mut many);
        parsed = head.parse(input);
    }
    let Some(head_bytes) = head_length(parsed, input.len(), bytes_max)? else { return Ok(None) };
    let target = head.path.ok_or(Http1Error(400))?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let request = Request {
        method: head.method.ok_or(Http1Error(400))?.to_owned(),
        path: path.to_owned(),
        query: query.to_owned(),
        fields: owned_fields(head.headers),
        body: Bytes::new(),
        version: version(head.version),
    };
    // RFC 9112, section 3.2: there may be only one Host field, and HTTP/1.1 requires it.
    let hosts = request.fields.iter().filter(|(name, _)| name == "host").count();
    if hosts > 1 || hosts == 0 && request.version == HttpVersion::Http11 {
        return Err(Http1Error(400));
    }
    let body = BodyFraming::from_headers(&request.fields, request.version)?.unwrap_or(BodyFraming::NONE);
    input.drain(..head_bytes);
    Ok(Some((request, body)))
}

/// Takes the head of a response to a GET or POST from `input`; `None` if it is still incomplete.
///
/// # Errors
/// The bytes are not the head of such a response.
pub fn take_response(input: &mut Vec<u8>) -> Result<Option<(ResponseHead, BodyFraming)>, Http1Error> {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_USUAL];
    let mut head = httparse::Response::new(&mut fields);
    let Some(head_bytes) = head_length(head.parse(input), input.len(), HTTP1_SHORT_HEAD_BYTES_MAX)? else {
        return Ok(None);
    };
    let status = head.code.ok_or(Http1Error(400))?;
    let response =
        ResponseHead { status, fields: owned_fields(head.headers), version: version(head.version) };
    let body = match status {
        // Our requests never invite an informational response.
        100..200 => return Err(Http1Error(400)),
        204 | 304 => BodyFraming::NONE,
        _ => BodyFraming::from_headers(&response.fields, response.version)?.unwrap_or(BodyFraming::ToTheEnd),
    };
    input.drain(..head_bytes);
    Ok(Some((response, body)))
}

/// The length of a complete head; `None` if it is incomplete. Fails with 431 if it is too large, or else with 400
/// if it is malformed.
fn head_length(
    parsed: httparse::Result<usize>,
    input_bytes: usize,
    bytes_max: usize,
) -> Result<Option<usize>, Http1Error> {
    match parsed {
        Ok(httparse::Status::Complete(bytes)) if bytes <= bytes_max => Ok(Some(bytes)),
        Ok(httparse::Status::Partial) if input_bytes <= bytes_max => Ok(None),
        Ok(_) | Err(httparse::Error::TooManyHeaders) => Err(Http1Error(431)),
        Err(_) => Err(Http1Error(400)),
    }
}

/// The HTTP/1 version with this minor version number.
fn version(minor: Option<u8>) -> HttpVersion {
    if minor == Some(1) { HttpVersion::Http11 } else { HttpVersion::Http10 }
}

fn owned_fields(headers: &[httparse::Header<'_>]) -> HeaderFields {
    headers.iter().map(|h| (h.name.to_ascii_lowercase(), Bytes::copy_from_slice(h.value))).collect()
}

/// The reason phrase of a status.
pub fn reason(status: u16) -> &'static str {
    match status {
        100 => "Continue",
        200 => "OK",
        204 => "No Content",
        301 => "Moved Permanently",
        304 => "Not Modified",
        307 => "Temporary Redirect",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        410 => "Gone",
        412 => "Precondition Failed",
        413 => "Request Entity Too Large",
        415 => "Unsupported Media Type",
        421 => "Misdirected Request",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        499 => "Client Closed Request",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        _ => "Status",
    }
}

#[cfg(test)]
mod tests;
