//! Estimates the memory that the data of an etcd takes in etchd, without converting it.

use std::collections::btree_map::{BTreeMap, Entry};

use super::schema::{Change, Record};
use super::source::Source;
use crate::node::{MemoryUse, START_BYTES_PER_KEY};
use etchd_stdx::crc;
use etchd_store::mvcc::{ChunkCount, bytes_of_key};

/// Bytes of the header of a record.
const OF_RECORD: u64 = 20;

/// About the bytes that a further version takes in the list of its key.
const OF_VERSION: u64 = 40;

/// For each so many bytes of a database, one key fewer is among those whose versions are counted.
const SAMPLE_BYTES: u64 = 4 << 20;

/// Even the smallest keys take less than this many times their bytes in a database. Data that fits so need
/// not be read.
const GROWTH_MAX: u64 = 8;

impl Source<'_> {
    /// Returns the memory of a member with this data, if it would refuse writes. `bytes` is the size of the
    /// database, and `before` the memory without any data.
    pub fn shortage(&self, bytes: u64, before: MemoryUse) -> Option<MemoryUse> {
        let with = |bytes| MemoryUse { used: before.used.saturating_add(bytes), ..before };
        let data = with(bytes.saturating_mul(GROWTH_MAX))
            .is_short()
            .then(|| self.memory_bytes(before.budget.is_some(), 1 + bytes / SAMPLE_BYTES))?;
        Some(with(data)).filter(|after| after.is_short() && data >= after.data_budget_min())
    }

    /// Does the same if the member could not even start. It takes the state of a leader that is only short of
    /// memory.
    pub fn excess(&self, bytes: u64, before: MemoryUse) -> Option<MemoryUse> {
        self.shortage(bytes, before).filter(|after| after.used + after.margin() / 8 > after.limit)
    }

    /// The bytes of memory that the keys take, and their records unless those `stay_in_files`. The size of
    /// the database says little about that, because most of its pages may be free. This reads all records up
    /// to the first that is damaged, which an import then reports. The lists of versions are counted exactly
    /// for one key in `rarity`, which corrects the guess for all.
    fn memory_bytes(&self, stay_in_files: bool, rarity: u64) -> u64 {
        let compacted = self.tables.scheduled_compaction.max(self.tables.finished_compaction).unwrap_or(-1);
        let mut bytes: u64 = self.entries.iter().map(|entry| entry.payload.len() as u64).sum();
        let (mut records, mut sample) = (self.records.clone(), BTreeMap::<u32, ChunkCount>::new());
        let (mut guessed, mut counted) = (0, 0);
        while let Ok(Some((key, message))) = records.next()
            && let Ok(record) = Record::decode(key, message)
        {
            let of_key = bytes_of_key(record.key.len()) + if stay_in_files { START_BYTES_PER_KEY } else { 0 };
            let is_put = matches!(record.change, Change::Put { .. });
            bytes += if stay_in_files { 0 } else { OF_RECORD + message.len() as u64 };
            // A compaction leaves at most one version of each key, and a start makes no key of a tombstone.
            if record.main <= compacted && !is_put {
                continue;
            }
            let is_first =
                record.main <= compacted || matches!(record.change, Change::Put { version: 1, .. });
            let guess = if is_first { of_key } else { OF_VERSION };
            bytes += guess;
            let hash = crc::append(0, &[record.key]);
            if u64::from(hash).is_multiple_of(rarity) {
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
        (bytes + rarity * counted).saturating_sub(rarity * guessed)
    }
}
