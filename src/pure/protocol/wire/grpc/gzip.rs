//! Compresses and inflates single messages with gzip. The size of an inflated message is bounded.

use std::io::{Read, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;

use super::status::{Code, Status};

/// Inflates a message. The error is the status that grpc-go would return.
// Not inlined: the decoder needs over 40 KiB of stack, which the caller would touch on every request.
#[inline(never)]
pub fn inflate(compressed: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    check_gzip_header(compressed)?;
    let mut decoder = MultiGzDecoder::new(compressed);
    let mut inflated = Vec::new();
    // One byte more than allowed shows that the message is too long.
    let limit = bytes_max as u64 + 1;
    if let Err(error) = decoder.by_ref().take(limit).read_to_end(&mut inflated) {
        let reason = match error.kind() {
            std::io::ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
            std::io::ErrorKind::InvalidInput if error.to_string().contains("checksum") => {
                "gzip: invalid checksum".to_owned()
            }
            _ => {
                let left = decoder.get_ref().len();
                format!("flate: corrupt input before offset {}", compressed.len() - left)
            }
        };
        return Err(Status::new(Code::Internal, format!("grpc: failed to read decompressed data: {reason}")));
    }
    if inflated.len() > bytes_max {
        let text = format!("grpc: received message after decompression larger than max {bytes_max}");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(Bytes::from(inflated))
}

/// Checks the gzip header (RFC 1952, section 2.3) before inflating, because Go has separate error texts for it.
fn check_gzip_header(compressed: &[u8]) -> Result<(), Status> {
    let reason = match compressed {
        [0x1f, 0x8b, 8, _, _, _, _, _, _, _, ..] => return Ok(()),
        [] => "EOF",
        short if short.len() < 10 => "unexpected EOF",
        _ => "gzip: invalid header",
    };
    Err(Status::new(Code::Internal, format!("grpc: failed to decompress the message: {reason}")))
}

/// Compresses a message with gzip.
pub fn deflate(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(message.len() / 2 + 32), Compression::default());
    encoder.write_all(message).expect("memory takes all");
    encoder.finish().expect("memory takes all")
}
