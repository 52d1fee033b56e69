//! Finds the end of a body, and separates its payload from the framing.

use bytes::Bytes;

use super::{HeaderFields, Http1Error, HttpVersion};

/// Bytes of the longest line in the framing of a chunked body.
const CHUNK_LINE_BYTES_MAX: usize = 256;

/// The framing of a body, and the position within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFraming {
    /// The body has a known length.
    Sized {
        /// Bytes that are still to come.
        left: usize,
    },
    /// The body comes in chunks, each of which announces its size.
    Chunked(ChunkState),
    /// The body ends with the connection. This is possible only for responses.
    ToTheEnd,
}

/// The position within a chunked body (RFC 9112, section 7.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkState {
    /// The size of a chunk comes next.
    Size,
    /// The position is within a chunk.
    Data {
        /// Bytes of the chunk that are still to come.
        left: usize,
    },
    /// The end of the line after a chunk comes next.
    DataEnd,
    /// The last chunk was read.
    Trailers,
}

impl BodyFraming {
    /// An empty body.
    pub const NONE: BodyFraming = BodyFraming::Sized { left: 0 };

    /// Determines the body's framing from the headers; `None` if they specify none. A message is rejected if it
    /// has both kinds of framing, or an ambiguous one (RFC 9112, section 6.1).
    pub(super) fn from_headers(
        fields: &HeaderFields,
        version: HttpVersion,
    ) -> Result<Option<BodyFraming>, Http1Error> {
        let values =
            |name: &'static str| fields.iter().filter(move |(n, _)| n == name).map(|(_, value)| value);
        let codings: Vec<&Bytes> = values("transfer-encoding").collect();
        let lengths: Vec<&Bytes> = values("content-length").collect();
        match (codings.as_slice(), lengths.as_slice()) {
            ([], []) => Ok(None),
            ([coding], []) if coding.eq_ignore_ascii_case(b"chunked") && version == HttpVersion::Http11 => {
                Ok(Some(BodyFraming::Chunked(ChunkState::Size)))
            }
            ([_, ..], []) => Err(Http1Error(501)),
            ([], [first, rest @ ..]) if rest.iter().all(|other| other == first) => {
                let digits =
                    std::str::from_utf8(first).ok().filter(|t| t.bytes().all(|b| b.is_ascii_digit()));
                let left = digits.and_then(|text| text.parse().ok()).ok_or(Http1Error(400))?;
                Ok(Some(BodyFraming::Sized { left }))
            }
            _ => Err(Http1Error(400)),
        }
    }

    /// Consumes the available part of the body from `input` and passes its payload to `each`, part by part.
    /// Returns true at the end of the body.
    ///
    /// # Errors
    /// 413 as soon as the remaining payload, including the parts consumed by this call, is known to exceed
    /// `bytes_max`. 400 if the framing is invalid. After 413 the rest of the body can still be consumed, with
    /// another limit.
    pub fn take(
        &mut self,
        input: &mut Vec<u8>,
        bytes_max: usize,
        mut each: impl FnMut(&[u8]),
    ) -> Result<bool, Http1Error> {
        match self {
            BodyFraming::Sized { left } => {
                if *left > bytes_max {
                    return Err(Http1Error(413));
                }
                let count = (*left).min(input.len());
                each(&input[..count]);
                input.drain(..count);
                *left -= count;
                Ok(*left == 0)
            }
            BodyFraming::Chunked(chunks) => chunks.take(input, bytes_max, each),
            BodyFraming::ToTheEnd => {
                if input.len() > bytes_max {
                    return Err(Http1Error(413));
                }
                each(input);
                input.clear();
                Ok(false)
            }
        }
    }
}

impl ChunkState {
    /// Does the work of [`BodyFraming::take`] for a chunked body.
    fn take(
        &mut self,
        input: &mut Vec<u8>,
        mut bytes_max: usize,
        mut each: impl FnMut(&[u8]),
    ) -> Result<bool, Http1Error> {
        let mut used = 0;
        let complete = loop {
            let rest = &input[used..];
            if let ChunkState::Data { left } = self {
                let count = (*left).min(rest.len());
                each(&rest[..count]);
                used += count;
                bytes_max = bytes_max.saturating_sub(count);
                *left -= count;
                if *left > 0 {
                    break Ok(false);
                }
                *self = ChunkState::DataEnd;
                continue;
            }
            let Some(end) = rest.iter().take(CHUNK_LINE_BYTES_MAX).position(|b| *b == b'\n') else {
                if rest.len() >= CHUNK_LINE_BYTES_MAX {
                    return Err(Http1Error(400));
                }
                break Ok(false);
            };
            let line = rest[..end].strip_suffix(b"\r").ok_or(Http1Error(400))?;
            used += end + 1;
            match *self {
                ChunkState::Size => {
                    let left = chunk_size(line)?;
                    *self = if left == 0 { ChunkState::Trailers } else { ChunkState::Data { left } };
                    if left > bytes_max {
                        break Err(Http1Error(413));
                    }
                }
                ChunkState::DataEnd if line.is_empty() => *self = ChunkState::Size,
                ChunkState::DataEnd => return Err(Http1Error(400)),
                // Trailers are ignored.
                ChunkState::Trailers if line.is_empty() => break Ok(true),
                ChunkState::Trailers => {}
                ChunkState::Data { .. } => unreachable!("handled above"),
            }
        };
        input.drain(..used);
        complete
    }
}

/// Parses the size of a chunk: hexadecimal digits, after which there may be an extension that is ignored.
fn chunk_size(line: &[u8]) -> Result<usize, Http1Error> {
    let digits = line.split(|b| *b == b';').next().unwrap_or_default().trim_ascii_end();
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_hexdigit) {
        return Err(Http1Error(400));
    }
    let text = std::str::from_utf8(digits).map_err(|_| Http1Error(400))?;
    usize::from_str_radix(text, 16).map_err(|_| Http1Error(400))
}
