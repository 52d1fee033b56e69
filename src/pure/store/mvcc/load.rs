//! Rebuilds a store from the segments that a checkpoint names.
//!
//! Owns: the store while it is being filled.
//! Always true: every byte of a segment is checked, and the result is the store as it was at the checkpoint.
//! Records that were dead stay dead.
//! Not here: files and the manifest (`state::checkpoint`).
//!
//! Random memory access is slow, and startup waits for all of it. So there are four steps, each of which consists
//! of independent parts that fit into a CPU cache or read memory in bulk:
//! 1. `scan` checks each segment while it is read, hashes the keys, and allocates most entries.
//! 2. `gather` fills each hash table, and finds the further versions of each key there.
//! 3. `sort` orders the entries.
//! 4. The index is built from them, leaf by leaf.

use std::sync::Arc;

use crate::revfile::{DeadRecords, HEADER_BYTES};
use etchd_stdx::append::{AppendBuf, PageSource};
use etchd_stdx::types::{LeaseId, Revision};
use etchd_stdx::workers::Workers;

use super::footprint::MemoryFootprint;
use super::index::KeyIndex;
use super::segments::SealedSegment;
use super::store::Store;
use super::versions::EntryRef;

mod check;
mod foreign;
mod gather;
mod salvage;
mod scan;
mod sort;
#[cfg(all(test, not(etchd_loom)))]
mod tests;

pub use check::{CheckedImage, SegmentCorruption};
pub use foreign::{ForeignLog, ForeignRecord, InvalidRecord};
pub use salvage::{LostRecords, SalvagedSegment, salvage_segment};
pub use scan::{ScannedSegment, SegmentScan};

use scan::NotesByTable;

/// The state of a key space apart from its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreMetadata {
    /// The current revision.
    pub revision: Revision,
    /// The compact revision, -1 if the store was never compacted.
    pub compact_revision: Revision,
    /// Cleaning is complete up to this revision: dead records below it are marked or gone.
    pub cleaned_revision: Revision,
    /// The number of the next segment's file.
    pub next_file: u64,
    /// The approximate number of known keys, including deleted ones.
    pub keys: u64,
}

/// A snapshot of the key space, as a checkpoint stores it.
#[derive(Clone, Debug)]
pub struct StoreSnapshot {
    /// The revisions and counters.
    pub marks: StoreMetadata,
    /// All segments in revision order. None of them grows any more.
    pub segments: Vec<SealedSegment>,
}

/// What one thread accumulates about its keys while the index is built.
#[derive(Default)]
struct IndexPart {
    footprint: MemoryFootprint,
    leased: Vec<(LeaseId, EntryRef)>,
}

/// Builds a store from the segments of a checkpoint.
pub struct StoreLoader {
    store: Store,
    marks: StoreMetadata,
    /// The memory of all segments, indexed by the number in their addresses.
    images: Vec<Arc<AppendBuf>>,
    /// The non-dead records of each segment that has not been gathered yet.
    notes: Vec<NotesByTable>,
}

impl StoreLoader {
    /// Begins with an empty store. `hash_seed` is the seed of the private hash maps.
    pub fn new(hash_seed: u64, pages: PageSource, marks: StoreMetadata) -> StoreLoader {
        let mut store = Store::with_page_source(hash_seed, pages);
        store.revision = marks.revision;
        store.compact_revision = marks.compact_revision;
        store.cleaner.resume(marks.cleaned_revision, marks.compact_revision);
        StoreLoader { store, marks, images: Vec::new(), notes: Vec::new() }
    }

    /// Begins to scan the segment that will be added as the `nth`, counted from 0. `file` is the number of
    /// its file, and `dead` marks those of its records that are dead. Segments can be scanned in any order,
    /// on any threads.
    pub fn scan(&self, nth: usize, file: u64, dead: Option<Arc<DeadRecords>>) -> SegmentScan<'_> {
        let number = u32::try_from(nth).expect("fewer than 2^32 segments");
        SegmentScan::new(&self.store.keys, self.marks.cleaned_revision, number, file, dead)
    }

    /// Adds the next segment.
    ///
    /// # Errors
    /// Returns an error if the segment does not follow the one before it, or is newer than the store's revision.
    /// The loader cannot be used any more then.
    pub fn add(&mut self, segment: ScannedSegment) -> Result<(), SegmentCorruption> {
        let ScannedSegment { checked, number, dead, dead_bytes, notes } = segment;
        let first = checked.first_record().position();
        if first <= self.store.log.end {
            return Err(SegmentCorruption::Order { offset: HEADER_BYTES });
        }
        self.store.log.end = checked.last_record().position();
        let CheckedImage { file, image, .. } = checked;
        if self.store.log.end.main > self.marks.revision {
            return Err(SegmentCorruption::Order { offset: image.len() });
        }
        assert_eq!(
            self.store.log.register_buffer(&image),
            number,
            "a segment is added at the place it was scanned for"
        );
        self.store.log.add_sealed(first, &image, number, file, dead, dead_bytes);
        self.images.push(image);
        self.notes.push(notes);
        Ok(())
    }

    /// Scans the next segment on this thread, and adds it.
    ///
    /// # Errors
    /// See [`StoreLoader::add`].
    pub fn add_checked(&mut self, segment: CheckedImage, dead: DeadRecords) -> Result<(), SegmentCorruption> {
        let scanned = self.scan(self.images.len(), segment.file, Some(dead.into())).finish(segment.image)?;
        self.add(scanned)
    }

    /// Adds the records of the segments added since the last call to the key map, as versions of their keys. This
    /// rereads some of the records in random order, so mapped segments should still be in the page cache.
    pub fn gather(&mut self, workers: Workers) {
        let images: Vec<&[u8]> = self.images.iter().map(|image| image.bytes()).collect();
        gather::gather(&mut self.store.keys, std::mem::take(&mut self.notes), &images, workers);
    }

    /// Builds the index and returns the store, once all segments were added. Calls `attached` for each live key
    /// with a lease.
    pub fn finish(mut self, workers: Workers, mut attached: impl FnMut(LeaseId, &[u8])) -> Store {
        self.gather(workers);
        let StoreLoader { mut store, marks, .. } = self;
        // Keys that were created more than once were counted more than once.
        workers.map(store.keys.tables().0, |mut table| table.shrink());
        let sorted = sort::sorted_by_key(store.keys.iter(), store.keys.len(), workers);
        let parts;
        (store.index, parts) =
            KeyIndex::from_sorted(&sorted, workers, |part: &mut IndexPart, entry, newest| {
                part.footprint.add_entry(entry.entry());
                part.leased.extend((newest.is_live() && newest.lease != 0).then_some((newest.lease, entry)));
            });
        drop(sorted);
        parts.iter().for_each(|part| store.footprint.merge(part.footprint));
        let mut leased: Vec<_> = parts.into_iter().flat_map(|part| part.leased).collect();
        // The keys of each lease stay in key order.
        leased.sort_by_key(|(lease, _)| *lease);
        for (lease, entry) in &leased {
            attached(*lease, entry.entry().key());
        }
        store.log.resume(marks.next_file);
        store
    }
}
