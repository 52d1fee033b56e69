//! The memory used by the key space, and how much a change would add.
//!
//! Owns: the byte counts of keys and their versions.
//! Always true: the counts depend only on the operations. They exclude allocator overhead.
//! Not here: how much memory is available, and which requests are rejected (`sequencer::node`).

use etchd_stdx::types::Revision;
use etchd_stdx::work::WorkBudget;

use super::index::LowerBound;
use super::store::Store;
use super::versions::{KeyEntry, bytes_of_key};
use super::{KeyRange, range};

/// The approximate size of a record, excluding its key and value.
const RECORD_BYTES: u64 = 40;

/// The approximate memory of a deleted key, excluding the copy of the key: its record, its version, and its share
/// of the copied index.
const TOMBSTONE_BYTES: u64 = 128;

/// Key lengths up to this are negligible next to `TOMBSTONE_BYTES`.
const SHORT_KEY_BYTES_MAX: usize = 32;

/// The approximate memory that a deleted key uses until the next compaction.
pub fn tombstone_bytes(key: &[u8]) -> u64 {
    TOMBSTONE_BYTES + key.len() as u64
}

/// The memory counters of a store.
#[derive(Clone, Copy, Default)]
pub(super) struct MemoryFootprint {
    pub key_bytes: u64,
    grown_bytes: u64,
    /// The length of the longest key ever stored.
    key_length_max: usize,
}

impl MemoryFootprint {
    /// Counts memory that was allocated for keys or their version lists.
    pub(crate) fn add_key_bytes(&mut self, bytes: u64) {
        self.key_bytes += bytes;
        self.grown_bytes += bytes;
    }

    /// Counts a new key with its first version.
    pub(crate) fn add_key(&mut self, key: &[u8]) {
        self.add_key_bytes(bytes_of_key(key.len()));
        self.key_length_max = self.key_length_max.max(key.len());
    }

    /// Counts a new record, which adds only to `grown_bytes`.
    pub(crate) fn add_record(&mut self, key: &[u8], value: &[u8]) {
        self.grown_bytes += RECORD_BYTES + (key.len() + value.len()) as u64;
    }

    /// Counts a key that was loaded from a checkpoint, with all its versions.
    pub(crate) fn add_entry(&mut self, entry: KeyEntry<'_>) {
        self.key_bytes += entry.bytes();
        self.key_length_max = self.key_length_max.max(entry.key().len());
    }

    /// Adds the keys that another thread has loaded.
    pub(crate) fn merge(&mut self, other: MemoryFootprint) {
        self.key_bytes += other.key_bytes;
        self.key_length_max = self.key_length_max.max(other.key_length_max);
    }
}

impl Store {
    /// The approximate memory of all keys and their version lists. It cannot be evicted to files.
    pub fn key_bytes(&self) -> u64 {
        self.footprint.key_bytes
    }

    /// The approximate memory allocated by changes since the store was created or loaded, including records. It
    /// never decreases.
    pub fn grown_bytes(&self) -> u64 {
        self.footprint.grown_bytes
    }

    /// The size of the records that are not in mapped files. Takes time linear in the number of segments.
    pub fn record_bytes_in_memory(&self) -> u64 {
        let in_memory = self.log.table.iter().filter(|(_, segment)| !segment.buffer.is_in_file());
        in_memory.map(|(_, segment)| segment.record_bytes()).sum()
    }

    /// The approximate memory that a put will need, if at most `ahead` other transactions are applied before it.
    pub fn put_bytes(&self, key: &[u8], value_bytes: usize, ahead: usize) -> u64 {
        let of_key = self
            .keys
            .find(key)
            .map_or(bytes_of_key(key.len()), |entry| entry.entry().bytes_to_append(ahead + 1));
        of_key + RECORD_BYTES + (key.len() + value_bytes) as u64
    }

    /// The number of live keys in an interval, in O(log n).
    pub fn count(&self, keys: &KeyRange) -> u64 {
        match keys {
            KeyRange::Point(key) => u64::from(self.live(key).is_some()),
            KeyRange::Between(start, end) if start >= end => 0,
            KeyRange::From(key) | KeyRange::Between(key, _) => {
                let from = LowerBound { key, is_after: false };
                self.index
                    .as_index_ref()
                    .count(from, range::end(keys), Revision::MAX, &mut WorkBudget::new(u32::MAX))
                    .0
            }
        }
    }

    /// The approximate memory that deleting these keys needs until the next compaction. Every key is assumed to be
    /// as long as the store's longest. If that bound exceeds `space` and may be far too high, the keys are
    /// measured one by one.
    pub fn tombstones_bytes(&self, keys: &KeyRange, space: u64) -> u64 {
        let count = self.count(keys);
        let most = count * (TOMBSTONE_BYTES + self.footprint.key_length_max as u64);
        match keys {
            KeyRange::Point(key) => count * tombstone_bytes(key),
            _ if most <= space || self.footprint.key_length_max <= SHORT_KEY_BYTES_MAX => most,
            KeyRange::From(key) | KeyRange::Between(key, _) => {
                let entries =
                    self.index.as_index_ref().live_from(LowerBound { key, is_after: false }, Revision::MAX);
                entries.zip(0..count).map(|(entry, _)| tombstone_bytes(entry.key())).sum()
            }
        }
    }
}
