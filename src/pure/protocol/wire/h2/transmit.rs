//! The bytes for one write to a socket. Short pieces are copied together, and long ones are referenced.

use std::any::Any;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

/// Memory that several owners share, for example a segment of stored records.
pub type SharedBytes = Arc<dyn SharedMemory>;

/// The owner of shared memory. The application can recover its type.
pub trait SharedMemory: AsRef<[u8]> + Any + Send + Sync {}

impl<T: AsRef<[u8]> + Any + Send + Sync> SharedMemory for T {}

/// A part of a response.
#[derive(Clone)]
pub enum ResponsePiece {
    /// Bytes that the piece owns.
    Bytes(Bytes),
    /// A range of shared memory. The piece keeps the memory alive until it is sent.
    Shared(SharedBytes, Range<usize>),
}

impl ResponsePiece {
    /// The bytes of the piece.
    pub fn as_slice(&self) -> &[u8] {
        match self {
            ResponsePiece::Bytes(bytes) => bytes,
            ResponsePiece::Shared(memory, range) => &(**memory).as_ref()[range.clone()],
        }
    }

    /// The number of bytes.
    pub fn len(&self) -> usize {
        match self {
            ResponsePiece::Bytes(bytes) => bytes.len(),
            ResponsePiece::Shared(_, range) => range.len(),
        }
    }

    /// True if the piece has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A part of the piece, which shares its memory.
    pub(super) fn slice(&self, range: Range<usize>) -> ResponsePiece {
        match self {
            ResponsePiece::Bytes(bytes) => ResponsePiece::Bytes(bytes.slice(range)),
            ResponsePiece::Shared(memory, whole) => {
                let part = whole.start + range.start..whole.start + range.end;
                assert!(part.end <= whole.end, "a part lies within its piece");
                ResponsePiece::Shared(Arc::clone(memory), part)
            }
        }
    }
}

impl fmt::Debug for ResponsePiece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            ResponsePiece::Bytes(_) => "Bytes",
            ResponsePiece::Shared(..) => "Shared",
        };
        write!(f, "{name}({} bytes)", self.len())
    }
}

impl From<Vec<u8>> for ResponsePiece {
    fn from(bytes: Vec<u8>) -> ResponsePiece {
        ResponsePiece::Bytes(Bytes::from(bytes))
    }
}

/// One element of a [`Transmit`]. Parts are sent in order.
#[derive(Debug)]
pub enum TransmitPart {
    /// A range of the bytes that the transmit has copied.
    Copied(Range<usize>),
    /// A piece that is sent without copying.
    Piece(ResponsePiece),
}

/// The bytes for one vectored write. It can be reused: `clear` keeps its memory.
#[derive(Debug)]
pub struct Transmit {
    copied: Vec<u8>,
    parts: Vec<TransmitPart>,
    bytes: usize,
    bytes_max: usize,
    parts_max: usize,
}

impl Transmit {
    /// Creates a transmit for at most `parts_max` parts and `bytes_max` bytes. The last frame may exceed
    /// `bytes_max`.
    pub fn new(bytes_max: usize, parts_max: usize) -> Transmit {
        Transmit { copied: Vec::new(), parts: Vec::new(), bytes: 0, bytes_max, parts_max }
    }

    /// Changes the byte limit.
    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Removes everything, for the next use.
    pub fn clear(&mut self) {
        self.copied.clear();
        self.parts.clear();
        self.bytes = 0;
    }

    /// Empties the transmit. Returns the buffer that `Copied` ranges refer to, and the parts in order.
    pub fn take(&mut self) -> (Vec<u8>, std::vec::Drain<'_, TransmitPart>) {
        self.bytes = 0;
        (std::mem::take(&mut self.copied), self.parts.drain(..))
    }

    /// The number of bytes in all parts.
    pub fn len(&self) -> usize {
        self.bytes
    }

    /// True if there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The parts in their order.
    pub fn parts(&self) -> &[TransmitPart] {
        &self.parts
    }

    /// The memory of the copied parts. It does not move until the next call of `poll_transmit` or `clear`.
    #[cfg(any(test, feature = "internals"))]
    pub fn copied(&self) -> &[u8] {
        &self.copied
    }

    /// The bytes of all parts in their order.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.parts.iter().map(|part| match part {
            TransmitPart::Copied(range) => &self.copied[range.clone()],
            TransmitPart::Piece(piece) => piece.as_slice(),
        })
    }

    /// True while another frame may be added.
    pub(crate) fn has_space(&self) -> bool {
        self.bytes < self.bytes_max && self.parts.len() < self.parts_max
    }

    /// True if `pieces` more zero-copy pieces fit within `parts_max`, counting a copied part before each and one at
    /// the end. The first piece always fits, so that there is progress with any `parts_max`.
    pub(super) fn has_space_for_pieces(&self, pieces: usize) -> bool {
        let parts = self.parts.len() + 2 * pieces + 1;
        parts <= self.parts_max || self.parts.len() <= 1 && pieces <= 1
    }

    /// Moves all bytes of `source` to the end of this write. If the copy buffer is empty, the buffers are swapped
    /// instead of copying.
    pub(crate) fn take_copied(&mut self, source: &mut Vec<u8>) {
        if self.copied.is_empty() {
            std::mem::swap(&mut self.copied, source);
            self.push_copied_part(0);
        } else {
            self.copy(|copied| copied.extend_from_slice(source));
            source.clear();
        }
    }

    /// Calls `write` to append to the copy buffer, and adds those bytes to the parts to send.
    pub(crate) fn copy(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.copied.len();
        write(&mut self.copied);
        self.push_copied_part(start);
    }

    /// Appends a piece without copying its bytes.
    pub(crate) fn reference(&mut self, piece: ResponsePiece) {
        self.bytes += piece.len();
        self.parts.push(TransmitPart::Piece(piece));
    }

    /// Adds `copied[start..]` to the parts to send, merging it with the last part if they are adjacent.
    fn push_copied_part(&mut self, start: usize) {
        let end = self.copied.len();
        if start == end {
            return;
        }
        self.bytes += end - start;
        match self.parts.last_mut() {
            Some(TransmitPart::Copied(range)) if range.end == start => range.end = end,
            Some(TransmitPart::Copied(_) | TransmitPart::Piece(_)) | None => {
                self.parts.push(TransmitPart::Copied(start..end))
            }
        }
    }
}
