//! Estimates how much memory an etcd's data will take in etchd, without converting it.

use std::collections::btree_map::{BTreeMap, Entry};

use super::schema::{ChangeKind, KeyRecord};
use super::source::EtcdSource;
use crate::node::{MemoryUse, START_BYTES_PER_KEY};
use etchd_stdx::crc;
use etchd_store::mvcc::{ChunkCount, bytes_of_key};

/// The size of a record header.
const OF_RECORD: u64 = 20;

/// The approximate bytes that each additional version takes in its key's version list.
const OF_VERSION: u64 = 40;

/// One key in `1 + database size / SAMPLE_BYTES` is sampled for an exact count of its versions.
const SAMPLE_BYTES: u64 = 4 << 20;

/// An upper bound on memory use per byte of etcd database. Data that fits at this ratio need not be read.
const GROWTH_MAX: u64 = 8;

impl EtcdSource<'_> {
    /// Estimates the memory that this data takes once it is imported. `bytes` is the size of the database, and `before`
    /// the usage without any data. Returns `None`, without reading the records, if the data certainly fits.
    pub fn memory_if_tight(&self, bytes: u64, before: MemoryUse) -> Option<u64> {
        before.shortage_with(bytes.saturating_mul(GROWTH_MAX))?;
        Some(self.memory_bytes(before.budget.is_some(), 1 + bytes / SAMPLE_BYTES))
    }

    /// Estimates the memory of the keys and the unapplied entries, plus the records unless they `stay_in_files`.
    /// The database size is no guide, because most of its pages may be free, so this reads all records up to the
    /// first corrupt one, which an import then reports. One key in `sample_one_in` is sampled: its version list is
    /// sized exactly, to correct the estimate.
    fn memory_bytes(&self, stay_in_files: bool, sample_one_in: u64) -> u64 {
        let compacted = self.tables.scheduled_compaction.max(self.tables.finished_compaction).unwrap_or(-1);
        let mut bytes: u64 = self.entries.iter().map(|entry| entry.payload.len() as u64).sum();
        let (mut records, mut sample) = (self.records.clone(), BTreeMap::<u32, ChunkCount>::new());
        let (mut guessed, mut counted) = (0, 0);
        while let Ok(Some((key, message))) = records.next()
            && let Ok(record) = KeyRecord::decode(key, message)
        {
            let of_key = bytes_of_key(record.key.len()) + if stay_in_files { START_BYTES_PER_KEY } else { 0 };
            let is_put = matches!(record.change, ChangeKind::Put { .. });
            bytes += if stay_in_files { 0 } else { OF_RECORD + message.len() as u64 };
            // A compaction leaves at most one version of each key, and startup creates no key for a tombstone.
            if record.main <= compacted && !is_put {
                continue;
            }
            let is_first =
                record.main <= compacted || matches!(record.change, ChangeKind::Put { version: 1, .. });
            let guess = if is_first { of_key } else { OF_VERSION };
            bytes += guess;
            let hash = crc::append(0, &[record.key]);
            if u64::from(hash).is_multiple_of(sample_one_in) {
                guessed += guess;
                counted += match sample.entry(hash) {
                    Entry::Occupied(chunks) => chunks.into_mut().append(is_put),
                    Entry::Vacant(place) => {
                        place.insert(ChunkCount::default());
                        of_key
                    }
                };
            }
        }
        (bytes + sample_one_in * counted).saturating_sub(sample_one_in * guessed)
    }
}
