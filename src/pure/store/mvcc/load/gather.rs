//! Fills the hash map of keys, and gives each key all its versions.
//!
//! All records of a key belong to the same hash table. The tables are therefore independent of each other,
//! and the one that a thread works on fits into the CPU cache.

use super::scan::{NotesByTable, RecordNote};
use crate::mvcc::keys::{KeyMap, KeyTable};
use crate::mvcc::records::{self, RecordFields};
use crate::mvcc::store::add_version;
use crate::mvcc::versions::{EntryRef, UnlinkedMemory};
use crate::mvcc::{KeyVersion, RecordAddress};
use etchd_stdx::pool::SlotBatch;
use etchd_stdx::prefetch;
use etchd_stdx::workers::Workers;

/// The number of records that are prefetched together.
const TOGETHER: usize = 32;
/// Bytes at the front of a record that hold its header and a key of the usual length.
const FRONT_BYTES: usize = 128;

/// Adds the scanned records of `segments`, which are in revision order, to the key map, with the hash tables filled
/// in parallel. `images` are the bytes of all segments, indexed by the segment number in a record's address.
pub(super) fn gather(keys: &mut KeyMap, mut segments: Vec<NotesByTable>, images: &[&[u8]], workers: Workers) {
    // The tables take ownership of the entries, so the notes must not free them, even after a panic.
    struct Disowned<'a>(&'a mut Vec<NotesByTable>);
    impl Drop for Disowned<'_> {
        /// Drops the scan results without freeing their entries.
        fn drop(&mut self) {
            self.0.drain(..).for_each(NotesByTable::disown);
        }
    }
    let segments = Disowned(&mut segments);
    let (tables, pool) = keys.tables();
    workers.map(tables.enumerate(), |(number, mut table)| {
        let batch = pool.batch();
        table.reserve(segments.0.iter().map(|notes| notes.allocated_entries(number)).sum());
        for notes in segments.0.iter().flat_map(|notes| notes.records_of_table(number).chunks(TOGETHER)) {
            prefetch_records(notes, images);
            notes.iter().for_each(|note| add_scanned_record(&mut table, *note, images, &batch));
        }
    });
}

/// The bytes from the record at `addr` to the end of its segment. `images` are all segments, by number.
fn bytes_at<'a>(images: &[&'a [u8]], addr: RecordAddress) -> &'a [u8] {
    &images[addr.number() as usize][addr.offset()..]
}

/// Prefetches the records that will be reread because the scan allocated no entry for them. Only both ends of each
/// are prefetched, not the value between them.
fn prefetch_records(notes: &[RecordNote], images: &[&[u8]]) {
    let records = notes.iter().filter_map(|note| match note {
        RecordNote::Made { .. } => None,
        RecordNote::Later { addr, .. } => Some(bytes_at(images, *addr)),
    });
    records.clone().for_each(|bytes| prefetch::lines(bytes.as_ptr(), FRONT_BYTES));
    records.for_each(|bytes| prefetch::lines(&bytes[records::peek(bytes).1 - 1], 1));
}

/// Adds a scanned record to `table`: as a further version if its key is there, or else as a new key. If the scan
/// had already allocated an entry for a key that is there, that entry is freed.
fn add_scanned_record(table: &mut KeyTable<'_>, note: RecordNote, images: &[&[u8]], batch: &SlotBatch<'_>) {
    let append = |to: EntryRef, version: KeyVersion| _ = add_version(to, to.entry().newest(), version, batch);
    match note {
        // The entry is not in the CPU cache, so it is read only if the table already has its hash.
        RecordNote::Made { hash, entry, .. } => {
            match table.find(hash, |other| other == entry.entry().key()) {
                None => table.insert(hash, entry),
                Some(older) => {
                    append(older, entry.entry().newest());
                    drop(UnlinkedMemory::Entry { entry });
                }
            }
        }
        RecordNote::Later { hash, addr, .. } => {
            let bytes = bytes_at(images, addr);
            let (position, length) = records::peek(bytes);
            let fields = RecordFields::of_record(&bytes[..length]);
            let version = fields.version(position.main, addr);
            match table.find(hash, |other| other == fields.key) {
                // Cleaning had removed this key, and kept only its tombstone for watchers. The key used no memory
                // then, so it gets no entry now.
                None if !version.is_live() => {}
                None => table.insert(hash, EntryRef::alloc(fields.key, version, batch)),
                Some(older) => append(older, version),
            }
        }
    }
}
