//! A view: the key space at one moment, for readers on any thread.
//!
//! Owns: a view of the index, a table of segments, and a hold.
//! Always true: a view shows only what its revision shows, whatever the writer does in the meantime.
//! Not here: ranges (`range`) and hashes (`hash`).

use std::sync::Arc;

use etchd_stdx::append::{AppendBuf, SlotDirectory};
use etchd_stdx::orphans::OrphanRegistry;
use etchd_stdx::prefetch;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};

use super::cursor::LogCursor;
use super::holds::GenerationHold;
use super::index::IndexView;
use super::page_counts::PageCountCache;
use super::records::RecordRef;
use super::segments::{self, HistoryPosition, SegmentTable};
use super::store::{LOOK_AHEAD, PREFETCH_KEYS_MIN};
use super::versions::KeyEntry;
use super::{KeyVersion, RecordAddress};

/// Bytes of a record that are prefetched for a get. Its length is unknown until it has been loaded.
const RECORD_BYTES_USUAL: usize = 384;

/// Why a revision cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutOfReach {
    /// The revision is below the compact revision.
    Compacted,
    /// The revision is above the current one.
    Future,
}

/// The key space at one moment. A view never changes, is `Send + Sync`, and is cheap to clone. While it is held,
/// everything that was unlinked since it was taken stays in memory. It should therefore be held for only one turn
/// of the event loop; a long walk continues with a newer view in each turn.
#[derive(Clone)]
pub struct KvView {
    pub(super) revision: Revision,
    pub(super) compact_revision: Revision,
    pub(super) index: IndexView,
    pub(super) table: SegmentTable,
    /// The position of the last record.
    pub(super) end: HistoryPosition,
    pub(super) directory: Arc<SlotDirectory<AppendBuf>>,
    pub(super) pages: Arc<PageCountCache>,
    pub(super) orphans: Arc<OrphanRegistry>,
    pub(super) _hold: Arc<GenerationHold>,
}

impl KvView {
    /// The revision of this view.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The compact revision of this view, -1 if the store was never compacted.
    pub fn compact_revision(&self) -> Revision {
        self.compact_revision
    }

    /// The revision that a request's number stands for: 0 and negative numbers mean the current one.
    ///
    /// # Errors
    /// Returns an error if the revision cannot be read.
    pub fn resolve(&self, requested: Revision) -> Result<Revision, OutOfReach> {
        match requested {
            ..=0 => Ok(self.revision),
            _ if requested > self.revision => Err(OutOfReach::Future),
            _ if requested < self.compact_revision => Err(OutOfReach::Compacted),
            _ => Ok(requested),
        }
    }

    /// The entry of a key with its versions, whether the key is live or deleted.
    fn entry(&self, key: &[u8]) -> Option<KeyEntry<'_>> {
        self.index.as_index_ref().find(key)
    }

    /// The version of `key` that a read at `revision` sees, or `None` if the key does not exist then.
    /// `revision` must lie in `compact..=self.revision()`.
    pub fn get(&self, key: &[u8], revision: Revision) -> Option<KeyVersion> {
        assert!(revision <= self.revision, "the caller refuses future revisions");
        self.entry(key)?.at(revision).filter(KeyVersion::is_live)
    }

    /// A best-effort batch lookup of at most [`LOOK_AHEAD`] tagged keys, whose cache misses overlap. For each live
    /// key that it finds, it prefetches the record and calls `found` with the tag and the version. Any key may be
    /// skipped, and all are while the index is small, so the caller must fall back to [`KvView::get`].
    pub fn get_ahead<'a, T: Copy>(
        &self,
        keys: impl Iterator<Item = (T, &'a [u8])>,
        mut found: impl FnMut(T, KeyVersion),
    ) {
        if self.live_keys() < PREFETCH_KEYS_MIN as u64 {
            return;
        }
        let (mut tags, mut first, mut count) = ([None; LOOK_AHEAD], [&[][..]; LOOK_AHEAD], 0);
        for (tag, key) in keys.take(LOOK_AHEAD) {
            (tags[count], first[count], count) = (Some(tag), key, count + 1);
        }
        if count < 2 {
            return;
        }
        let entries = self.guess_entries(&first[..count]);
        for ((tag, key), guess) in tags.into_iter().flatten().zip(first).zip(entries) {
            let entry = guess.filter(|entry| entry.key() == key);
            if let Some(version) =
                entry.and_then(|entry| self.prefetch_record(entry, self.revision, RECORD_BYTES_USUAL))
            {
                found(tag, version);
            }
        }
    }

    /// Finds and prefetches the entries that probably belong to at most [`LOOK_AHEAD`] keys.
    #[inline]
    pub(super) fn guess_entries(&self, keys: &[&[u8]]) -> [Option<KeyEntry<'_>>; LOOK_AHEAD] {
        let mut entries = [None; LOOK_AHEAD];
        for (place, guess) in entries.iter_mut().zip(self.index.as_index_ref().prefetch(keys, false)) {
            *place = guess.inspect(|entry| entry.reference().prefetch_whole());
        }
        entries
    }

    /// Moves the next `entries` into `places` until it is full, and returns their number. Prefetches them, and then
    /// the headers of their records at `revision`.
    pub(super) fn prefetch_entries<'a>(
        &self,
        entries: impl Iterator<Item = KeyEntry<'a>>,
        revision: Revision,
        places: &mut [Option<KeyEntry<'a>>],
    ) -> usize {
        let count = places
            .iter_mut()
            .zip(entries)
            .map(|(place, entry)| place.insert(entry).reference().prefetch_whole())
            .count();
        for entry in places[..count].iter().flatten() {
            self.prefetch_record(*entry, revision, 1);
        }
        count
    }

    /// Returns an entry's live version at a revision, and prefetches the first `bytes` of its record.
    #[inline]
    fn prefetch_record(&self, entry: KeyEntry<'_>, revision: Revision, bytes: usize) -> Option<KeyVersion> {
        let version = entry.at(revision).filter(KeyVersion::is_live)?;
        self.directory.look(version.addr.number(), |segment| {
            prefetch::lines_into_l2(segment.bytes().as_ptr().wrapping_add(version.addr.offset()), bytes);
        });
        Some(version)
    }

    /// The record at an address that came from this view, or from another one while this one was held.
    #[inline]
    pub fn record(&self, addr: RecordAddress) -> RecordRef {
        segments::record_at(&self.directory, addr)
    }

    /// The next record after the cursor, in revision order, up to `self.revision()`. The cursor holds a position
    /// in revision order, not an address, so cleaning may continue in the meantime. It also caches the record's
    /// location, so that the next call takes O(1).
    #[inline]
    pub fn step_record(&self, cursor: &mut LogCursor, work: &mut WorkBudget) -> SliceStep<Option<RecordRef>> {
        cursor.next(&self.table, self.end, self.revision, work).map(|next| next.map(|(_, record)| record))
    }

    /// Passes the records after the cursor to `visit`, up to the revision `last`, or until `work` is spent. This is
    /// faster than [`KvView::step_record`] for long walks. `visit` has to charge the work for each record.
    pub fn visit_records(
        &self,
        cursor: &mut LogCursor,
        last: Revision,
        work: &mut WorkBudget,
        mut visit: impl FnMut(&RecordRef, &mut WorkBudget),
    ) -> SliceStep<()> {
        let (last, mut slot) = (last.min(self.revision), None);
        while !work.is_spent() {
            match cursor.next_into(&mut slot, self.log(), last, work) {
                SliceStep::More => break,
                SliceStep::Done(Some((_, record))) => visit(record, work),
                SliceStep::Done(None) => return SliceStep::Done(()),
            }
        }
        SliceStep::More
    }

    /// Like [`KvView::step_record`], but without a work budget. The calling thread blocks on a record that is in a
    /// file.
    pub fn next_record(&self, cursor: &mut LogCursor) -> Option<RecordRef> {
        loop {
            if let SliceStep::Done(record) = self.step_record(cursor, &mut WorkBudget::new(u32::MAX)) {
                return record;
            }
        }
    }

    /// The segment table and the position of its last record, which a [`LogCursor`] needs to advance.
    #[inline]
    pub(super) fn log(&self) -> (&SegmentTable, HistoryPosition) {
        (&self.table, self.end)
    }

    /// True if some records have been evicted from memory to their files. Takes time linear in the number of
    /// segments.
    pub fn has_files(&self) -> bool {
        self.table.iter().any(|(_, segment)| segment.buffer.is_in_file())
    }

    /// The newest version of `key` before the revision `main`. `None` if the key did not exist or was deleted
    /// then, or if that version was compacted.
    pub fn previous(&self, key: &[u8], main: Revision) -> Option<KeyVersion> {
        self.get(key, (main - 1).min(self.revision))
    }

    /// The segments that cleaning has replaced, and that readers refer to at this moment.
    #[inline]
    pub fn orphans(&self) -> &Arc<OrphanRegistry> {
        &self.orphans
    }

    /// The number of live keys.
    pub fn live_keys(&self) -> u64 {
        self.index.as_index_ref().live()
    }
}
