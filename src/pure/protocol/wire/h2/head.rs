//! Validates the header fields of a request (RFC 9113, sections 8.2 and 8.3).
//!
//! The rule for a field depends only on that field, so it is determined once, when the field enters the HPACK
//! table, and stored in the upper eight bits of the field's tag. The lower 24 bits belong to the application.

use crate::wire::hpack::FieldSink;

/// The largest number that an application's `classify` may return.
pub const APP_TAG_MAX: u32 = 0x00ff_ffff;

/// The rules of HTTP/2 for a single field.
mod rule {
    pub(crate) const REGULAR: u8 = 0;
    pub(crate) const METHOD: u8 = 1;
    pub(crate) const METHOD_CONNECT: u8 = 2;
    pub(crate) const SCHEME: u8 = 3;
    pub(crate) const PATH: u8 = 4;
    pub(crate) const AUTHORITY: u8 = 5;
    pub(crate) const CONTENT_LENGTH: u8 = 6;
    /// The field makes the request malformed, wherever it is.
    pub(crate) const FORBIDDEN: u8 = 7;
}

/// Checks the fields of one block and passes them on to `sink`.
pub(super) struct HeaderValidator<'a, S> {
    sink: &'a mut S,
    part: BlockKind,
    /// One bit for each rule of a pseudo-field that was already seen.
    seen: u8,
    regular_seen: bool,
    malformed: bool,
    content_length: Option<u64>,
}

/// The kind of a header block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlockKind {
    Head,
    Trailers,
    /// The block is decoded only to keep the HPACK table up to date.
    Ignored,
}

/// The block breaks a rule of section 8, which is a stream error of type PROTOCOL_ERROR.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MalformedHead;

impl<'a, S: FieldSink> HeaderValidator<'a, S> {
    /// Creates a validator for one header block. For request headers, it starts a new request in `sink`; the fields
    /// of other blocks are not passed on.
    pub(super) fn new(sink: &'a mut S, part: BlockKind) -> HeaderValidator<'a, S> {
        if part == BlockKind::Head {
            sink.begin();
        }
        HeaderValidator { sink, part, seen: 0, regular_seen: false, malformed: false, content_length: None }
    }

    /// Checks the block as a whole after its last field. Returns the request's content-length, if any.
    pub(super) fn finish(self) -> Result<Option<u64>, MalformedHead> {
        const SCHEME_AND_PATH: u8 = 1 << rule::SCHEME | 1 << rule::PATH;
        let complete = match self.part {
            BlockKind::Trailers | BlockKind::Ignored => true,
            // Section 8.5: CONNECT has neither a scheme nor a path.
            BlockKind::Head if self.seen & (1 << rule::METHOD_CONNECT) != 0 => {
                self.seen & SCHEME_AND_PATH == 0
            }
            BlockKind::Head => {
                self.seen & (1 << rule::METHOD) != 0 && self.seen & SCHEME_AND_PATH == SCHEME_AND_PATH
            }
        };
        if self.malformed || !complete {
            return Err(MalformedHead);
        }
        Ok(self.content_length)
    }

    /// Checks a pseudo-header. It may appear only once, before the regular fields, and never in trailers (sections
    /// 8.1 and 8.3).
    fn check_pseudo_header(&mut self, rule: u8) {
        let methods: u8 = 1 << rule::METHOD | 1 << rule::METHOD_CONNECT;
        let bit = 1_u8 << rule;
        let same = if bit & methods != 0 { methods } else { bit };
        self.malformed |= self.regular_seen || self.part == BlockKind::Trailers || self.seen & same != 0;
        self.seen |= bit;
    }
}

impl<S: FieldSink> FieldSink for HeaderValidator<'_, S> {
    /// Combines the field's `rule` (upper 8 bits) with the application's tag (lower 24 bits).
    fn classify(&self, name: &[u8], value: &[u8]) -> u32 {
        let app = self.sink.classify(name, value);
        debug_assert!(app <= APP_TAG_MAX);
        u32::from(rule_of(name, value)) << 24 | app & APP_TAG_MAX
    }

    fn begin(&mut self) {
        unreachable!("the validator begins with `new`")
    }

    /// Checks a field by the rule in its tag, and passes it on to the sink if it belongs to request headers.
    fn field(&mut self, tag: u32, name: &[u8], value: &[u8]) {
        match (tag >> 24) as u8 {
            rule::REGULAR => self.regular_seen = true,
            rule::CONTENT_LENGTH => {
                self.regular_seen = true;
                let length = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
                self.malformed |=
                    length.is_none() || self.content_length.is_some_and(|seen| Some(seen) != length);
                self.content_length = length;
            }
            rule::FORBIDDEN => self.malformed = true,
            pseudo => self.check_pseudo_header(pseudo),
        }
        if self.part == BlockKind::Head {
            self.sink.field(tag & APP_TAG_MAX, name, value);
        }
    }
}

/// Classifies a header field as one of the `rule` constants: a pseudo-header, `content-length`, regular or forbidden.
fn rule_of(name: &[u8], value: &[u8]) -> u8 {
    if !valid_value(value) {
        return rule::FORBIDDEN;
    }
    match name {
        b":method" if value == b"CONNECT" => rule::METHOD_CONNECT,
        b":method" => rule::METHOD,
        b":scheme" => rule::SCHEME,
        // Section 8.3.1: the path must not be empty.
        b":path" if !value.is_empty() => rule::PATH,
        b":authority" => rule::AUTHORITY,
        // Section 8.2.2: connection-specific fields are not allowed in HTTP/2.
        b"connection" | b"proxy-connection" | b"keep-alive" | b"transfer-encoding" | b"upgrade" => {
            rule::FORBIDDEN
        }
        b"te" if value != b"trailers" => rule::FORBIDDEN,
        b"content-length" => rule::CONTENT_LENGTH,
        _ if valid_name(name) => rule::REGULAR,
        _ => rule::FORBIDDEN,
    }
}

/// True if the name is a lower-case token of RFC 9110 (section 8.2.1). A token has no colon, so this also rejects
/// unknown pseudo-headers.
fn valid_name(name: &[u8]) -> bool {
    let valid = |b: &u8| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'!' | b'#'..=b'\'' | b'*' | b'+' | b'^' | b'`' | b'|' | b'~');
    !name.is_empty() && name.iter().all(valid)
}

/// True if the value has no NUL, CR or LF (section 8.2.1). As in grpc-go, spaces around it are left to
/// the application.
fn valid_value(value: &[u8]) -> bool {
    !value.iter().any(|b| matches!(b, 0 | b'\r' | b'\n'))
}
