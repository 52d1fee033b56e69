//! Converts the pairs of etcd's `key` bucket to record segments.

use super::bolt::BoltPair;
use super::schema::{ChangeKind, KeyRecord, SchemaError};
use etchd_state::checkpoint::SegmentEntry;
use etchd_stdx::append::PageSource;
use etchd_stdx::types::Revision;
use etchd_store::mvcc::{ForeignLog, ForeignRecord, SealedSegment};

/// The records that were converted so far.
pub struct RecordConverter {
    pub(super) log: ForeignLog,
    /// The segments that have ended.
    pub(super) segments: Vec<SegmentEntry>,
    /// The number of keys that have a version in the segments. It may be slightly too high.
    pub(super) keys: u64,
    pub(super) compact_revision: Revision,
}

/// A record with the pair from which it was decoded.
pub(super) struct DecodedPair<'a> {
    pub(super) record: KeyRecord<'a>,
    pub(super) pair: BoltPair<'a>,
}

impl<'a> DecodedPair<'a> {
    pub(super) fn decode(pair: BoltPair<'a>) -> Result<DecodedPair<'a>, SchemaError> {
        Ok(DecodedPair { record: KeyRecord::decode(pair.0, pair.1)?, pair })
    }

    /// The record in the form that the store imports.
    fn foreign(&self) -> ForeignRecord<'a> {
        let (create, version, lease, value) = match self.record.change {
            ChangeKind::Put { create, version, value, lease } => (create, version, lease, value),
            ChangeKind::Delete => (0, 0, 0, &[][..]),
        };
        let KeyRecord { main, sub, key, .. } = self.record;
        ForeignRecord { main, sub, create, version, lease, key, value, message: self.pair.1 }
    }
}

impl RecordConverter {
    pub(super) fn new(compact_revision: Revision, pages: PageSource) -> RecordConverter {
        RecordConverter { log: ForeignLog::new(pages), segments: Vec::new(), keys: 0, compact_revision }
    }

    /// True if the open segment has to end before this record is added.
    pub(super) fn is_full(&self, next: &DecodedPair<'_>) -> bool {
        self.log.is_full(&next.foreign())
    }

    /// Adds a record to the open segment. Fails if it is corrupt or out of order.
    pub(super) fn add(&mut self, next: &DecodedPair<'_>) -> Result<(), SchemaError> {
        let record = next.foreign();
        self.log.add(&record).map_err(|_| SchemaError::Pair { bucket: "key", key: next.pair.0.to_vec() })?;
        // A compaction leaves at most one version of each key.
        self.keys += u64::from(record.version == 1 || record.main <= self.compact_revision);
        Ok(())
    }

    /// Ends the open segment, if there is one.
    pub(super) fn end_segment(&mut self) -> Option<SealedSegment> {
        let segment = self.log.end_segment()?;
        self.segments.push(SegmentEntry {
            file: segment.file,
            bytes: segment.image.len() as u64,
            dead: None,
        });
        Some(segment)
    }
}
