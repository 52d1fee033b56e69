//! The end mark records, outside the segments, how far the WAL was durable.
//!
//! A WAL whose last batches were zeroed, or whose last segment was deleted, looks complete. The mark is only a
//! lower bound, so a missing, torn or outdated one is harmless, and no acknowledgement waits for it.

/// The name of its file in the WAL directory.
pub const END_MARK_FILE: &str = "end";

/// States that a WAL has at least a given number of batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndMark {
    /// The salt of the WAL. Installing a snapshot starts a WAL with a new salt.
    pub(super) salt: u64,
    /// The number of a durable batch. Unlike its position, the number is stable when recovery moves the batch.
    pub(super) batch_number: u64,
    /// True if it was copied from a member that may have been running. The segments may then have been copied
    /// earlier, so a shorter WAL is no corruption. This is not stored.
    pub is_copy: bool,
}

impl EndMark {
    /// The size of an encoded mark.
    pub const BYTES: usize = 20;

    /// Returns the bytes to store.
    pub fn encode(&self) -> Vec<u8> {
        let fields = [self.salt.to_le_bytes(), self.batch_number.to_le_bytes()].concat();
        [&fields[..], &crc32c::crc32c(&fields).to_le_bytes()].concat()
    }

    /// Returns `None` unless the bytes are exactly an intact mark.
    pub fn decode(bytes: &[u8]) -> Option<EndMark> {
        let ([salt, batch_number], _) = bytes.as_chunks() else { return None };
        let (salt, batch_number) = (u64::from_le_bytes(*salt), u64::from_le_bytes(*batch_number));
        let mark = EndMark { salt, batch_number, is_copy: false };
        (mark.encode() == bytes).then_some(mark)
    }

    /// Returns the offset of the marked batch in `content`, the bytes of segment `number`. Ignores stale batches in a
    /// recycled segment.
    #[cfg(feature = "testing")]
    pub fn find_in(&self, number: u64, content: &[u8]) -> Option<usize> {
        use etchd_stdx::limits::log::BLOCK_BYTES;
        let is_marked = |at: &usize| {
            super::format::BatchHeader::decode(&content[*at..]).is_some_and(|batch| {
                (batch.segment, batch.salt, batch.batch_number) == (number, self.salt, self.batch_number)
            })
        };
        (0..content.len()).step_by(BLOCK_BYTES).find(is_marked)
    }

    /// True if the mark belongs to the WAL with this salt, and names a batch after `last_batch`.
    pub(super) fn is_past(&self, salt: u64, last_batch: u64) -> bool {
        self.salt == salt && self.batch_number > last_batch
    }
}
