//! Converts the records of another etchd's snapshot while it arrives, so that the transfer and the writes overlap.
//!
//! The sender announces the `key` bucket, with the compact revision and the revision as its notes. The other buckets are
//! read at the end, by an [`EtcdImport`](super::import::EtcdImport) that continues after the records.

use super::bolt::{BucketStream, OtherPages};
use super::converter::{DecodedPair, RecordConverter};
use super::schema::SchemaError;
use crate::node::MemoryUse;
use etchd_stdx::append::PageSource;
use etchd_stdx::types::Revision;
use etchd_store::mvcc::SealedSegment;

/// The revision of the database that begins with `first`, if those bytes announce it.
pub fn announced_revision(first: &[u8]) -> Option<Revision> {
    Some(BucketStream::announced_by(first.iter())?.bucket().notes[1])
}

/// A database that is converted part by part.
pub struct ArrivingDatabase {
    stream: BucketStream,
    records: RecordConverter,
}

impl ArrivingDatabase {
    /// Prepares for the database that begins with `first`; `None` if it can be read only once it is complete. Those
    /// bytes still have to be added.
    pub fn announced_by<'a>(
        first: impl Iterator<Item = &'a u8>,
        pages: PageSource,
    ) -> Option<ArrivingDatabase> {
        let stream = BucketStream::announced_by(first)?;
        Some(ArrivingDatabase { records: RecordConverter::new(stream.bucket().notes[0], pages), stream })
    }

    /// The size of the database.
    pub fn bytes(&self) -> u64 {
        self.stream.file_bytes()
    }

    /// True if its state certainly fits beside the memory in use, even if each record has a key of its own.
    pub fn fits(&self, memory: MemoryUse) -> bool {
        !memory.is_tight_for_start(self.bytes(), self.stream.bucket().pairs)
    }

    /// Converts the next bytes, and returns the segments that they fill.
    ///
    /// # Errors
    /// The database is corrupt.
    pub fn add(&mut self, bytes: &[u8]) -> Result<Vec<SealedSegment>, SchemaError> {
        let mut full = Vec::new();
        self.stream.add(bytes, |pair| {
            let next = DecodedPair::decode(pair)?;
            if self.records.is_full(&next) {
                full.extend(self.records.end_segment());
            }
            self.records.add(&next)
        })?;
        Ok(full)
    }

    /// Ends the database. Returns what the import of its rest needs.
    ///
    /// # Errors
    /// The database is incomplete.
    pub fn finish(self) -> Result<(OtherPages, RecordConverter), SchemaError> {
        Ok((self.stream.finish()?, self.records))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::import::{EtcdImport, ImportAs, ImportOptions};
    use crate::etcd::samples::{announced_database, database_at, long_database};
    use crate::etcd::source::EtcdSource;
    use etchd_consensus::raft::MemberId;

    /// The bytes of all segments, and those of the manifest.
    type Checkpoint = (Vec<Vec<u8>>, Vec<u8>);

    fn import(source: EtcdSource<'_>) -> EtcdImport<'_> {
        let import_as = ImportAs::New { own: MemberId(1), members: Vec::new() };
        EtcdImport::new(source, ImportOptions { import_as, revision_bump: 0, pages: PageSource::HEAP })
            .unwrap()
    }

    fn checkpoint(mut segments: Vec<SealedSegment>, mut import: EtcdImport<'_>) -> Checkpoint {
        segments.extend(std::iter::from_fn(|| import.next_segment().unwrap()));
        (segments.iter().map(|it| it.image.bytes().to_vec()).collect(), import.finish().manifest.encode())
    }

    fn convert(database: &[u8], part_bytes: usize) -> Result<Checkpoint, String> {
        let mut arriving =
            ArrivingDatabase::announced_by(database.iter(), PageSource::HEAP).ok_or("unannounced")?;
        let mut segments = Vec::new();
        for part in database.chunks(part_bytes) {
            segments.extend(arriving.add(part).map_err(|error| error.to_string())?);
        }

        let (pages, records) = arriving.finish().map_err(|error| error.to_string())?;
        let source = EtcdSource::from_other_pages(&pages).map_err(|error| error.to_string())?;
        Ok(checkpoint(segments, import(source).after(records).map_err(|error| error.to_string())?))
    }

    #[test]
    fn any_parts_give_the_checkpoint_of_the_whole_database() {
        for (revisions, part_bytes) in
            [(4, 1), (300, 15), (300, 4_096), (4_000, 100_003), (4_000, usize::MAX)]
        {
            let database = announced_database(revisions, -1);
            let whole = checkpoint(Vec::new(), import(EtcdSource::from_database(&database).unwrap()));
            assert!(convert(&database, part_bytes).unwrap() == whole, "{revisions} {part_bytes}");
            assert!(whole.0.len() > 1 || revisions < 4_000);
        }
    }

    #[test]
    fn only_an_intact_announcement_counts() {
        let mut changed = announced_database(300, -1);
        changed[96] ^= 1;
        for database in
            [long_database(1), database_at(5), changed, announced_database(300, -1)[..135].to_vec()]
        {
            assert_eq!(convert(&database, 4_096).err().as_deref(), Some("unannounced"));
        }
    }

    #[test]
    fn a_database_that_breaks_its_announcement_is_rejected() {
        let database = announced_database(300, -1);
        let changed = |at: usize, byte: u8| [&database[..at], &[byte], &database[at + 1..]].concat();
        let cases = [
            (database[..database.len() - 1].to_vec(), "truncated"),
            ([&database[..], &[0]].concat(), "announces"),
            (announced_database(300, 7), "announces"),
            // The first leaf's number, its count of elements, and its overflow pages.
            (changed(8_192, 3), "marked as page 3"),
            (changed(8_202, 1), "announces"),
            (changed(8_205, 1), "outside"),
        ];

        for (database, expected) in cases {
            let error = convert(&database, 5_000).err().unwrap_or_default();
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
