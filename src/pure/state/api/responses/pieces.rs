//! A message as a list of pieces: short contents are copied together, and large stored records
//! are referenced.

use super::StoredKv;
use etchd_store::mvcc::RecordRef;

/// A run of a message's bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyPiece<R = RecordRef> {
    /// Bytes that the piece owns.
    Bytes(Vec<u8>),
    /// The `kv_bytes` of a record, which are sent from where they are stored. The piece keeps the record
    /// alive until then.
    Record(R),
}

/// A message that is being written.
#[derive(Clone, Debug)]
pub struct BodyBuilder<R = RecordRef> {
    pieces: Vec<BodyPiece<R>>,
    /// Bytes after the last record that is referenced.
    tail: Vec<u8>,
    /// Number of bytes in `pieces`.
    closed: usize,
    head: usize,
}

impl<R: StoredKv> BodyBuilder<R> {
    /// An empty message, preceded by `head` zero bytes. The caller writes the frame header there once it knows the
    /// length.
    pub fn new(head: usize) -> BodyBuilder<R> {
        BodyBuilder { pieces: Vec::new(), tail: vec![0; head], closed: 0, head }
    }

    /// Like [`BodyBuilder::new`], with capacity for `capacity` message bytes.
    pub fn with_capacity(head: usize, capacity: usize) -> BodyBuilder<R> {
        let mut tail = Vec::with_capacity(head + capacity);
        tail.resize(head, 0);
        BodyBuilder { pieces: Vec::new(), tail, closed: 0, head }
    }

    /// The length of the message so far, excluding the `head` bytes.
    pub fn message_len(&self) -> usize {
        self.closed + self.tail.len() - self.head
    }

    /// The buffer to which bytes of the message can be appended.
    #[inline]
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.tail
    }

    /// Appends a record's `KeyValue`. [`StoredKv::is_copied`] decides between a copy and a reference.
    #[inline]
    pub fn push_record(&mut self, record: &R) {
        if record.is_copied() {
            self.tail.extend_from_slice(record.kv_bytes());
            return;
        }
        self.closed += self.tail.len() + record.kv_len();
        if !self.tail.is_empty() {
            self.pieces.push(BodyPiece::Bytes(std::mem::take(&mut self.tail)));
        }
        self.pieces.push(BodyPiece::Record(record.clone()));
    }

    /// True if a referenced record still has to be read from disk. Such a message is sent as an
    /// [`UnsentPieces`](super::UnsentPieces).
    #[inline]
    pub fn has_unread(&self) -> bool {
        self.pieces.iter().filter_map(BodyPiece::record).any(RecordRef::is_unread)
    }

    /// The `head` bytes and the message as one slice, or `None` if the message references a record.
    pub fn contiguous(&self) -> Option<&[u8]> {
        self.pieces.is_empty().then_some(&self.tail)
    }

    /// Returns the pieces in order, and the length of the message excluding the `head` bytes.
    pub fn finish(mut self) -> (Vec<BodyPiece<R>>, usize) {
        let length = self.message_len();
        if !self.tail.is_empty() {
            self.pieces.push(BodyPiece::Bytes(self.tail));
        }
        (self.pieces, length)
    }
}

impl<R: StoredKv> BodyPiece<R> {
    /// The store record that this piece references, if any.
    pub(super) fn record(&self) -> Option<&RecordRef> {
        match self {
            BodyPiece::Bytes(_) => None,
            BodyPiece::Record(record) => record.record(),
        }
    }

    /// The piece's bytes.
    #[cfg(any(test, feature = "internals"))]
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            BodyPiece::Bytes(bytes) => bytes,
            BodyPiece::Record(record) => record.kv_bytes(),
        }
    }
}
