//! Estimates the memory that the data of an etcd takes in etchd, without converting it.

use std::collections::BTreeMap;

use super::schema::{Change, Record};
use super::source::Source;
use crate::node::{MemoryUse, START_BYTES_PER_KEY};
use etchd_stdx::crc;
use etchd_store::mvcc::{bytes_of_key, bytes_of_versions};

/// Bytes of the header of a record.
const OF_RECORD: u64 = 20;

/// Bytes that a further version takes in the list of its key.
const OF_VERSION: u64 = 40;

/// For each so many bytes of a database, one key fewer is among those whose versions are counted.
const SAMPLE_BYTES: u64 = 4 << 20;

/// Even the smallest keys take less than this many times their bytes in a database. Data that fits so need not be read.
const GROWTH_MAX: u64 = 8;

impl Source<'_> {
    /// Returns the memory of a member with this data, if it would refuse writes. `bytes` is the size of the database, and `before` the
    /// memory without any data.
    pub fn shortage(&self, bytes: u64, before: MemoryUse) -> Option<MemoryUse> {
        let with = |bytes| MemoryUse { used: before.used.saturating_add(bytes), ..before };
        let data = with(bytes.saturating_mul(GROWTH_MAX))
            .is_short()
            .then(|| self.memory_bytes(before.budget.is_some(), 1 + bytes / SAMPLE_BYTES))?;
        Some(with(data)).filter(|after| after.is_short() && data >= after.room_for_data_min())
    }

    /// Does the same if the member could not even start. It takes the state of a leader that is only short of memory.
    pub fn excess(&self, bytes: u64, before: MemoryUse) -> Option<MemoryUse> {
        self.shortage(bytes, before).filter(|after| after.used + after.margin() / 8 > after.limit)
    }

    /// The bytes of memory that the keys take, and their records unless those `stay_in_files`. The size of the database says little
    /// about that, because most of its pages may be free. This reads all records up to the first that is damaged, which an import then
    /// reports. The unused slots in the lists of versions are estimated from one key in `rarity`.
    fn memory_bytes(&self, stay_in_files: bool, rarity: u64) -> u64 {
        let compacted = self.tables.scheduled_compaction.max(self.tables.finished_compaction).unwrap_or(-1);
        let mut bytes: u64 = self.entries.iter().map(|entry| entry.payload.len() as u64).sum();
        let (mut records, mut versions) = (self.records.clone(), BTreeMap::<u32, u64>::new());
        while let Ok(Some((key, message))) = records.next()
            && let Ok(record) = Record::decode(key, message)
        {
            bytes += if stay_in_files { 0 } else { OF_RECORD + message.len() as u64 };
            // A compaction leaves at most one version of each key.
            if record.main <= compacted || matches!(record.change, Change::Put { version: 1, .. }) {
                bytes += bytes_of_key(record.key.len()) + if stay_in_files { START_BYTES_PER_KEY } else { 0 };
                continue;
            }
            bytes += OF_VERSION;
            let hash = crc::append(0, &[record.key]);
            if !matches!(record.change, Change::Put { .. }) {
                // A tombstone often has a chunk of its own.
                bytes += OF_VERSION / 2;
            } else if u64::from(hash).is_multiple_of(rarity) {
                *versions.entry(hash).or_default() += 1;
            }
        }
        bytes
            + rarity
                * versions.values().map(|count| bytes_of_versions(*count) - count * OF_VERSION).sum::<u64>()
    }
}
