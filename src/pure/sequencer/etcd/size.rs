//! Estimates the memory that the data of an etcd takes in etchd, without converting it.

use super::schema::{Change, Record};
use super::source::Source;
use crate::node::START_BYTES_PER_KEY;

/// Bytes of the header of a record.
const OF_RECORD: u64 = 20;

/// Bytes that a further version takes in the list of its key.
const OF_VERSION: u64 = 40;

/// Bytes that a key takes beside its versions and a copy of its name: its entry, and its places in the hash map and in the index.
const OF_KEY: u64 = 90;

impl Source<'_> {
    /// The bytes of memory that the keys take, and their records unless those `stay_in_files`. The size of the database says little
    /// about that, because most of its pages may be free. This reads all records up to the first that is damaged, which an import then
    /// reports.
    pub fn memory_bytes(&self, stay_in_files: bool) -> u64 {
        let compacted = self.tables.scheduled_compaction.max(self.tables.finished_compaction).unwrap_or(-1);
        let mut bytes: u64 = self.entries.iter().map(|entry| entry.payload.len() as u64).sum();
        let mut records = self.records.clone();
        while let Ok(Some((key, message))) = records.next()
            && let Ok(record) = Record::decode(key, message)
        {
            bytes += if stay_in_files { 0 } else { OF_RECORD + message.len() as u64 };
            // A compaction leaves at most one version of each key.
            if record.main <= compacted || matches!(record.change, Change::Put { version: 1, .. }) {
                bytes +=
                    OF_KEY + record.key.len() as u64 + if stay_in_files { START_BYTES_PER_KEY } else { 0 };
            } else {
                bytes += OF_VERSION;
            }
        }
        bytes
    }
}
