//! Extracts what the hash map of keys needs from each record of a segment, while the record is in the CPU cache.

use std::sync::Arc;

use super::check::{CheckedImage, SegmentChecker, SegmentCorruption};
use crate::mvcc::RecordAddress;
use crate::mvcc::keys::{KeyMap, TABLES};
use crate::mvcc::records::CheckedRecord;
use crate::mvcc::versions::{EntryRef, UnlinkedMemory};
use crate::revfile::DeadRecords;
use etchd_stdx::append::AppendBuf;
use etchd_stdx::pool::SlotBatch;
use etchd_stdx::types::Revision;

/// A record that is not dead, with the hash table that its key belongs to and the hash within that table.
#[derive(Clone, Copy)]
pub(super) enum RecordNote {
    /// The record is probably the oldest of its key, so it already has an entry.
    Made { table: u8, hash: u32, entry: EntryRef },
    /// The record is probably a further version of a key.
    Later { table: u8, hash: u32, addr: RecordAddress },
}

const _: () = assert!(TABLES <= 1 << u8::BITS);

impl RecordNote {
    /// The index of the hash table that the record's key belongs to.
    fn table(self) -> usize {
        let (RecordNote::Made { table, .. } | RecordNote::Later { table, .. }) = self;
        usize::from(table)
    }
}

/// Notes that own their entries.
#[derive(Default)]
struct RecordNotes(Vec<RecordNote>);

impl Drop for RecordNotes {
    /// Frees the key entries that the scan has allocated and no hash table has taken over.
    fn drop(&mut self) {
        for note in &self.0 {
            if let RecordNote::Made { entry, .. } = *note {
                drop(UnlinkedMemory::Entry { entry });
            }
        }
    }
}

/// The notes of a segment, table by table, and for each table in revision order.
pub(super) struct NotesByTable {
    notes: RecordNotes,
    /// Where the notes of each table end.
    ends: Vec<u32>,
    /// The number of entries that were allocated for each table.
    made: Vec<u32>,
}

impl NotesByTable {
    /// Groups a segment's scanned records by hash table, keeping their revision order within each.
    fn new(mut notes: RecordNotes) -> NotesByTable {
        let (mut ends, mut made) = (vec![0; TABLES], vec![0; TABLES]);
        for note in &notes.0 {
            ends[note.table()] += 1;
            made[note.table()] += u32::from(matches!(note, RecordNote::Made { .. }));
        }
        // A counting sort: each element is the position of its table's next note, and finally the end of its
        // notes.
        let mut before = 0;
        ends.iter_mut().for_each(|end| before += std::mem::replace(end, before));
        let mut sorted = notes.0.clone();
        for note in &notes.0 {
            let end = &mut ends[note.table()];
            sorted[*end as usize] = *note;
            *end += 1;
        }
        notes.0 = sorted;
        NotesByTable { notes, ends, made }
    }

    /// The scanned records whose keys belong to hash table number `table`, in revision order.
    pub(crate) fn records_of_table(&self, table: usize) -> &[RecordNote] {
        let begin = table.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.notes.0[begin as usize..self.ends[table] as usize]
    }

    /// The number of key entries that the scan has allocated for this hash table.
    pub(crate) fn allocated_entries(&self, table: usize) -> usize {
        self.made[table] as usize
    }

    /// Drops the scanned records without freeing their key entries, which the caller now owns.
    pub(crate) fn disown(mut self) {
        self.notes.0.clear();
    }
}

/// A segment that was read, checked and scanned, and can be added to the loader that began the scan.
pub struct ScannedSegment {
    pub(super) checked: CheckedImage,
    /// The number in the addresses of its records.
    pub(super) number: u32,
    pub(super) dead: Option<Arc<DeadRecords>>,
    pub(super) dead_bytes: u64,
    pub(super) notes: NotesByTable,
}

/// The scan of one segment. Several can run at the same time, each on its own thread.
pub struct SegmentScan<'a> {
    checker: SegmentChecker,
    noter: NoteCollector<'a>,
}

struct NoteCollector<'a> {
    keys: &'a KeyMap,
    batch: SlotBatch<'a>,
    number: u32,
    cleaned_revision: Revision,
    dead: Option<Arc<DeadRecords>>,
    dead_bytes: u64,
    notes: RecordNotes,
}

impl NoteCollector<'_> {
    /// Remembers a record's key hash for filling the key map later, and allocates a key entry if the record is
    /// probably the oldest of its key. A dead record is only counted in `dead_bytes`.
    #[inline]
    fn collect_record(&mut self, offset: usize, record: &CheckedRecord<'_>) {
        if self.dead.as_ref().is_some_and(|dead| dead.is_marked(offset)) {
            self.dead_bytes += record.length as u64;
            return;
        }
        let (key, addr) = (record.fields.key, RecordAddress::new(self.number, offset, record.length));
        let version = record.fields.version(record.position.main, addr);
        let hash = self.keys.hash(key);
        let (table, hash) = (hash.table() as u8, hash.stored_bits());
        // Cleaning leaves one version of a key. A wrong guess only costs time.
        let is_oldest = version.version == 1 || version.is_live() && version.main <= self.cleaned_revision;
        self.notes.0.push(match is_oldest {
            true => RecordNote::Made { table, hash, entry: EntryRef::alloc(key, version, &self.batch) },
            false => RecordNote::Later { table, hash, addr },
        });
    }
}

impl<'a> SegmentScan<'a> {
    /// Starts scanning the segment file `file`. `number` is the segment's number in record addresses, and `dead`
    /// marks the records to skip. Compacted versions are already removed up to `cleaned_revision`.
    pub(super) fn new(
        keys: &'a KeyMap,
        cleaned_revision: Revision,
        number: u32,
        file: u64,
        dead: Option<Arc<DeadRecords>>,
    ) -> SegmentScan<'a> {
        let (batch, notes) = (keys.pool().batch(), RecordNotes::default());
        let noter = NoteCollector { keys, batch, number, cleaned_revision, dead, dead_bytes: 0, notes };
        SegmentScan { checker: SegmentChecker::new(file), noter }
    }

    /// Scans the complete records in `window`, which holds the file's bytes from `start` on. Returns the offset of
    /// the first record that is left, which later windows must not start after. This is optional, and saves time if
    /// the new bytes are still in the CPU cache. Only [`SegmentScan::finish`] reports corruption.
    pub fn advance(&mut self, start: usize, window: &[u8]) -> usize {
        self.checker.advance(start, window, |offset, record| self.noter.collect_record(offset, record));
        self.checker.offset()
    }

    /// Scans the rest. `image` is the whole file.
    ///
    /// # Errors
    /// Returns the corruption that was found.
    pub fn finish(self, image: Arc<AppendBuf>) -> Result<ScannedSegment, SegmentCorruption> {
        let SegmentScan { checker, mut noter } = self;
        let checked = checker.finish(image, |offset, record| noter.collect_record(offset, record))?;
        let NoteCollector { number, dead, dead_bytes, notes, .. } = noter;
        Ok(ScannedSegment { checked, number, dead, dead_bytes, notes: NotesByTable::new(notes) })
    }
}
