//! The outgoing bytes of one connection.

use std::collections::VecDeque;
use std::io::Write;

use bytes::Bytes;

use crate::peer_wire::ByteSink;
use etchd_stdx::limits::peers::WRITE_BYTES_MAX;
use etchd_stdx::limits::shard::SEND_PIECES_MAX;
use etchd_stdx::time::Monotonic;

/// Entry payloads of at least this many bytes are sent without copying.
const SHARED_BYTES_MIN: usize = 4 << 10;

/// The bytes that remain to be written. The driver has one write in flight at a time.
#[derive(Debug, Default)]
pub(super) struct OutputBuffer {
    /// The pieces from which the next writes are cut.
    pieces: VecDeque<Bytes>,
    /// The bytes that follow `pieces`, except for large payloads.
    copied: Vec<u8>,
    /// The large payloads, each with the offset in `copied` at which it belongs.
    shared: Vec<(usize, Bytes)>,
    /// The total length of `pieces` and `shared`.
    uncopied_bytes: usize,
    /// Since when the driver has been writing or connecting.
    pub(super) busy_since: Option<Monotonic>,
    /// When the last write began.
    pub(super) written_at: Monotonic,
}

impl ByteSink for OutputBuffer {
    fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.copied
    }

    /// Copies a small payload, and keeps only a reference to a large payload.
    fn payload(&mut self, payload: &Bytes) {
        if payload.len() < SHARED_BYTES_MIN {
            return self.copied.extend_from_slice(payload);
        }
        self.uncopied_bytes += payload.len();
        self.shared.push((self.copied.len(), payload.clone()));
    }
}

impl OutputBuffer {
    /// Creates an output that is ready for its first write.
    pub(super) fn open(now: Monotonic) -> OutputBuffer {
        OutputBuffer { written_at: now, ..OutputBuffer::default() }
    }

    /// Returns the number of bytes that the driver has not taken yet.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.uncopied_bytes + self.copied.len()
    }

    /// Wraps the bytes that `append` writes in an HTTP chunk (RFC 9112, section 7.1). The chunk size is filled in
    /// afterwards, so it has a fixed number of digits.
    pub(super) fn put_chunk(&mut self, append: impl FnOnce(&mut OutputBuffer)) {
        let size_at = self.copied.len();
        self.copied.extend_from_slice(b"00000000\r\n");
        let before = self.waiting_bytes();
        append(self);
        let size = self.waiting_bytes() - before;
        write!(&mut self.copied[size_at..][..8], "{size:08x}").expect("frames are far shorter than 4 GiB");
        self.copied.extend_from_slice(b"\r\n");
        // A buffer that kept growing would be reallocated repeatedly, and would be slow to free.
        if self.copied.len() >= WRITE_BYTES_MAX {
            self.cut_pieces();
        }
    }

    /// Moves `copied` and the `shared` payloads to `pieces`, in output order.
    fn cut_pieces(&mut self) {
        self.uncopied_bytes += self.copied.len();
        let mut rest = Bytes::from(std::mem::take(&mut self.copied));
        let mut taken = 0;
        for (offset, payload) in self.shared.drain(..) {
            self.pieces.extend([rest.split_to(offset - taken), payload]);
            taken = offset;
        }
        self.pieces.extend((!rest.is_empty()).then_some(rest));
    }

    /// Notes that the driver is ready for the next write.
    pub(super) fn handle_written(&mut self) {
        self.busy_since = None;
    }

    /// Takes the pieces of the next write, up to `WRITE_BYTES_MAX`, and marks the output as busy. `None` if it is
    /// busy or empty.
    pub(super) fn poll(&mut self, now: Monotonic) -> Option<Vec<Bytes>> {
        if self.busy_since.is_some() || self.waiting_bytes() == 0 {
            return None;
        }
        self.cut_pieces();
        let mut write = Vec::new();
        let mut space = WRITE_BYTES_MAX;
        while space > 0 && write.len() < SEND_PIECES_MAX {
            let Some(mut piece) = self.pieces.pop_front() else { break };
            if piece.len() > space {
                self.pieces.push_front(piece.split_off(space));
            }
            space -= piece.len();
            write.push(piece);
        }
        self.uncopied_bytes -= WRITE_BYTES_MAX - space;
        self.busy_since = Some(now);
        self.written_at = now;
        Some(write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_payloads_are_not_copied_and_writes_are_bounded() {
        let mut output = OutputBuffer::open(Monotonic(0));
        let mut expected = Vec::new();
        let mut long = Vec::new();
        for (nth, length) in
            [1, SHARED_BYTES_MIN, 300_000, 4_000].into_iter().flat_map(|one| [one; 70]).enumerate()
        {
            let payload = Bytes::from(vec![nth as u8; length]);
            output.put_chunk(|out| out.payload(&payload));
            expected.extend([format!("{length:08x}\r\n").as_bytes(), &payload, b"\r\n"].concat());
            long.extend((length >= SHARED_BYTES_MIN).then_some(payload));
        }
        assert_eq!(output.waiting_bytes(), expected.len());
        let mut written = Vec::new();
        while let Some(write) = output.poll(Monotonic(0)) {
            assert!(write.len() <= SEND_PIECES_MAX && write.concat().len() <= WRITE_BYTES_MAX);
            written.extend(write);
            output.handle_written();
        }
        assert!(written.concat() == expected && output.waiting_bytes() == 0);
        assert!(long.iter().all(|payload| written.iter().any(|piece| piece.as_ptr() == payload.as_ptr())));
    }
}
