//! Compresses the metrics for the clients that accept it, a slice in each turn, so that other clients do not wait.

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use etchd_stdx::limits::slice::COMPRESSED_BYTES;

/// A text that is being compressed.
pub(super) struct Compressing {
    text: Bytes,
    done: usize,
    encoder: GzEncoder<Vec<u8>>,
}

impl Compressing {
    pub(super) fn new(text: Bytes) -> Compressing {
        // The fastest level makes the text of metrics about an eighth larger than the usual one, in a third of
        // the time.
        Compressing { text, done: 0, encoder: GzEncoder::new(Vec::new(), Compression::fast()) }
    }

    /// Compresses the next slice. Returns the whole when it is complete.
    pub(super) fn turn(&mut self) -> Option<Bytes> {
        let end = self.text.len().min(self.done + COMPRESSED_BYTES);
        self.encoder.write_all(&self.text[self.done..end]).expect("memory takes all");
        self.done = end;
        if end < self.text.len() {
            return None;
        }
        self.encoder.try_finish().expect("memory takes all");
        Some(Bytes::from(std::mem::take(self.encoder.get_mut())))
    }
}

/// True if a client accepts answers in gzip, by its field `Accept-Encoding`.
pub(super) fn accepts_gzip(accepted: &[u8]) -> bool {
    accepted.split(|byte| *byte == b',').any(|coding| {
        let mut parts = coding.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let is_gzip = parts.next().is_some_and(|name| name.eq_ignore_ascii_case(b"gzip"));
        let quality = parts.find_map(|part| part.strip_prefix(b"q="));
        is_gzip && quality.is_none_or(|quality| quality.iter().any(|digit| (b'1'..=b'9').contains(digit)))
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn a_text_is_compressed_in_slices() {
        for length in [0, 1, COMPRESSED_BYTES, 5 * COMPRESSED_BYTES + 7] {
            let text: Vec<u8> = (0..length).map(|nth| b'a' + (nth % 7) as u8).collect();
            let mut compressing = Compressing::new(Bytes::from(text.clone()));
            let mut turns = 1;
            let compressed = loop {
                match compressing.turn() {
                    Some(compressed) => break compressed,
                    None => turns += 1,
                }
            };
            assert_eq!(turns, length.div_ceil(COMPRESSED_BYTES).max(1));
            let mut inflated = Vec::new();
            GzDecoder::new(&compressed[..]).read_to_end(&mut inflated).expect("it is gzip");
            assert_eq!(inflated, text);
        }
    }

    /// A real etcd decides in the same way.
    #[test]
    fn clients_say_whether_they_accept_it() {
        for accepted in ["gzip", "deflate, gzip;q=0.5, zstd", "GZIP ; q=1.0", "br,gzip"] {
            assert!(accepts_gzip(accepted.as_bytes()), "{accepted}");
        }
        for refused in ["", "*", "identity", "gzip;q=0", "gzip; q=0.000", "gzipped", "deflate"] {
            assert!(!accepts_gzip(refused.as_bytes()), "{refused}");
        }
    }
}
