//! Builds segments from records that etchd did not write.

use super::CheckedImage;
use crate::mvcc::records::RecordParts;
use crate::mvcc::segments::{HistoryPosition, SealedSegment, SegmentLog};
use crate::mvcc::{KeyVersion, RecordAddress};
use etchd_stdx::append::PageSource;
use etchd_stdx::limits;
use etchd_stdx::types::{LeaseId, Revision};

/// One change of a key, as another program has stored it.
#[derive(Clone, Copy, Debug)]
pub struct ForeignRecord<'a> {
    /// The revision of its transaction.
    pub main: Revision,
    /// The ordinal of the change in its transaction.
    pub sub: i64,
    /// The create revision, 0 for a tombstone.
    pub create: Revision,
    /// The version counter, 0 for a tombstone.
    pub version: i64,
    /// The attached lease, or 0.
    pub lease: LeaseId,
    /// The key of the change.
    pub key: &'a [u8],
    /// The value; empty for a tombstone.
    pub value: &'a [u8],
    /// The stored `KeyValue` message.
    pub message: &'a [u8],
}

impl ForeignRecord<'_> {
    /// The fields of this record in the form that the segment log appends.
    fn record_parts(&self) -> RecordParts<'_> {
        let ForeignRecord { main, sub, create, version, lease, key, value, .. } = *self;
        RecordParts {
            sub,
            version: KeyVersion { main, create, version, lease, addr: RecordAddress(0) },
            key,
            value,
        }
    }
}

/// The record is out of order, or its message differs from etcd's encoding of its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidRecord;

/// Puts records from another program into segments, in revision order.
pub struct ForeignLog {
    log: SegmentLog,
}

impl ForeignLog {
    /// Begins with the first segment.
    pub fn new(pages: PageSource) -> ForeignLog {
        ForeignLog { log: SegmentLog::new(limits::mvcc::SEGMENT_BYTES, pages) }
    }

    /// Continues after the segment `last`. `record_bytes` counts the records in it and in all segments before
    /// it.
    pub fn after(last: &CheckedImage, record_bytes: u64, pages: PageSource) -> ForeignLog {
        let ForeignLog { log } = ForeignLog::new(pages);
        ForeignLog { log: log.continuing_after(last.last_record().position(), last.file + 1, record_bytes) }
    }

    /// True if the record does not fit into the active segment. The caller must then seal that segment.
    pub fn is_full(&self, record: &ForeignRecord<'_>) -> bool {
        self.log.is_full(&record.record_parts())
    }

    /// Adds the next record.
    ///
    /// # Errors
    /// Returns [`InvalidRecord`] if the record is invalid. The log cannot be used after that.
    pub fn add(&mut self, record: &ForeignRecord<'_>) -> Result<(), InvalidRecord> {
        let position = HistoryPosition { main: record.main, sub: record.sub };
        if position <= self.log.end || i32::try_from(record.sub).is_err() {
            return Err(InvalidRecord);
        }
        let addr = self.log.append(record.record_parts());
        // Hashes of the history are computed from the messages, so these have to be the same bytes.
        if self.log.record(addr).stored_value() == record.message { Ok(()) } else { Err(InvalidRecord) }
    }

    /// Seals the active segment, if there is one, and moves it to the caller.
    pub fn end_segment(&mut self) -> Option<SealedSegment> {
        let mut segments = self.log.take_segments();
        assert!(segments.len() <= 1, "a full segment is ended before another begins");
        segments.pop()
    }

    /// The revision of the last record, 0 if there is none.
    pub fn revision(&self) -> Revision {
        self.log.end.main
    }

    /// The bytes of all records.
    pub fn record_bytes(&self) -> u64 {
        self.log.bytes().total
    }

    /// The number of the next segment's file.
    pub fn next_file(&self) -> u64 {
        self.log.next_file()
    }
}
