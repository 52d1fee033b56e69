//! The key space: every version of every key, in revision order and in key order.
//!
//! Owns: the index of keys, the version lists, and the records in memory.
//! Always true: only `apply` changes the key space, and everything else reads it through views.
//! `compact_revision <= revision`, the revision only grows, and a view never changes.
//! Not here: the deadlines of leases, the clients of requests, and what is durable.

use etchd_stdx::types::{LeaseId, Revision};

mod clean;
mod cursor;
mod footprint;
mod hash;
mod holds;
mod index;
mod keys;
mod load;
mod origin;
mod page_counts;
mod range;
mod records;
mod segments;
mod snapshot;
mod store;
#[cfg(all(test, not(etchd_loom)))]
mod tests;
mod versions;
mod view;
mod visibility;

#[cfg(all(test, etchd_loom))]
mod loom {
    mod tests;
}

pub use cursor::LogCursor;
pub use footprint::tombstone_bytes;
pub use hash::{CompactionHashWalk, HashKv, HashWalk, HistoryHash};
pub use load::{
    CheckedImage, ForeignLog, ForeignRecord, InvalidRecord, LostRecords, SalvagedSegment, ScannedSegment,
    SegmentCorruption, SegmentScan, StoreLoader, StoreMetadata, StoreSnapshot, salvage_segment,
};
pub use origin::OriginalSegment;
pub use range::RangeWalk;
pub use records::{RecordArena, RecordRef, require_batch};
pub use segments::SealedSegment;
pub use snapshot::SnapshotWalk;
pub use store::{LOOK_AHEAD, RetiredMemory, Store};
pub use versions::{ChunkCount, bytes_of_key};
pub use view::{KvView, OutOfReach};

/// A record's address: the number of its segment, its byte offset there, and nearly always its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordAddress(pub u64);

/// One version of a key, as the version list holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// The main revision of the change.
    pub main: Revision,
    /// The create revision, 0 for a tombstone.
    pub create: Revision,
    /// The version counter: 1 for a create, 0 for a tombstone.
    pub version: i64,
    /// The attached lease, or 0.
    pub lease: LeaseId,
    /// The address of the record with the stored `KeyValue` message.
    pub addr: RecordAddress,
}

impl KeyVersion {
    /// False for a tombstone.
    pub fn is_live(&self) -> bool {
        self.create != 0
    }
}

/// The sizes of the records in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSizes {
    /// Bytes of the records that are still reachable or newer than the compact revision.
    pub retained: u64,
    /// Bytes of the records in all segments.
    pub total: u64,
}

/// An interval of keys, as etcd reads a request's key and range_end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange {
    /// Only this key.
    Point(bytes::Bytes),
    /// All keys from this one on.
    From(bytes::Bytes),
    /// The keys from the first bound up to, but not including, the second. Empty if the second is not
    /// greater.
    Between(bytes::Bytes, bytes::Bytes),
}

/// The field that a range is sorted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are etcd's own")]
pub enum SortTarget {
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// The direction in which a range is sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are etcd's own")]
pub enum SortOrder {
    None,
    Ascend,
    Descend,
}

/// Which parts of its records a range reads. It matters only for records in mapped files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordAccess {
    /// Everything but the value. Such a record is built from the index, and has an empty value.
    Keys,
    /// Nothing yet. A caller that reads a record later must call [`RecordRef::require`] first.
    Nothing,
    /// The whole record, which the walk fetches.
    Values,
}

/// A range request that is evaluated as etcd does, including its quirks.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the fields are those of RangeRequest")]
pub struct RangeQuery {
    pub keys: KeyRange,
    /// The resolved revision, which is in `compact..=revision` of the view.
    pub revision: Revision,
    /// There is no limit if this is 0 or less.
    pub limit: i64,
    pub count_only: bool,
    /// This is not a field of the request.
    pub reads: RecordAccess,
    pub sort_order: SortOrder,
    pub sort_target: SortTarget,
    pub min_mod_revision: i64,
    pub max_mod_revision: i64,
    pub min_create_revision: i64,
    pub max_create_revision: i64,
}

impl RangeQuery {
    /// A query for all keys of an interval in key order, without a limit or filters.
    pub fn plain(keys: KeyRange, revision: Revision) -> RangeQuery {
        RangeQuery {
            keys,
            revision,
            limit: 0,
            count_only: false,
            reads: RecordAccess::Nothing,
            sort_order: SortOrder::None,
            sort_target: SortTarget::Key,
            min_mod_revision: 0,
            max_mod_revision: 0,
            min_create_revision: 0,
            max_create_revision: 0,
        }
    }
}

/// The result of a range query.
#[derive(Debug)]
pub struct RangeResult {
    /// The records to send, in order.
    pub records: Vec<RecordRef>,
    /// The number of keys in the interval, regardless of the limit and the filters.
    pub count: i64,
    /// True if the limit truncated the result.
    pub more: bool,
}
