//! The writer of the key space, and its private index.
//!
//! Owns: the index, the hash map of keys, the open transaction, the revision log, and the garbage generations.
//! Always true: the hash map and the index contain the same entries. A key of the index is live exactly if
//! its newest version is not a tombstone.
//! Not here: reading (`view`, `range`) and reclaiming memory (`clean`).

use std::sync::Arc;

use etchd_stdx::append::{AppendBuf, PageSource};
use etchd_stdx::limits;
use etchd_stdx::orphans::OrphanRegistry;
use etchd_stdx::pool::Allocate;
use etchd_stdx::prefetch;
use etchd_stdx::types::{LeaseId, Revision};

use super::clean::Cleaner;
use super::cursor::LogCursor;
use super::footprint::MemoryFootprint;
use super::holds::GarbageGenerations;
use super::index::{KeyIndex, LowerBound};
use super::keys::{KeyHash, KeyMap};
use super::load::{StoreMetadata, StoreSnapshot};
use super::page_counts::PageCountCache;
use super::records::{RecordParts, RecordRef, records_up_to};
use super::segments::SegmentLog;
use super::versions::{EntryRef, UnlinkedMemory, orphan_if_shared};
use super::view::KvView;
use super::{KeyRange, KeyVersion, RecordAddress, RecordSizes, range};

/// The writer of the key space, owned by the sequencer.
pub struct Store {
    pub(super) revision: Revision,
    pub(super) compact_revision: Revision,
    /// Number of changes in the open transaction.
    changes: i64,
    pub(super) keys: KeyMap,
    pub(super) index: KeyIndex,
    pub(super) log: SegmentLog,
    pub(super) holds: GarbageGenerations,
    pub(super) cleaner: Cleaner,
    pub(super) footprint: MemoryFootprint,
    pages: Arc<PageCountCache>,
}

/// How many keys or records are looked up together.
pub const LOOK_AHEAD: usize = 32;
/// With fewer keys than this, the index is in the CPU cache anyway.
pub(super) const PREFETCH_KEYS_MIN: usize = 16 * 1024;

impl Store {
    /// An empty key space at revision 1 that was never compacted (-1). `hash_seed` is the seed of the private
    /// hash map, and has no visible effect.
    #[cfg(any(test, feature = "internals"))]
    pub fn new(hash_seed: u64) -> Store {
        Store::with_page_source(hash_seed, PageSource::HEAP)
    }

    /// An empty key space whose records are allocated from `pages`.
    pub fn with_page_source(hash_seed: u64, pages: PageSource) -> Store {
        Store::with_segments(hash_seed, limits::mvcc::SEGMENT_BYTES, pages)
    }

    /// An empty key space whose segments have at least the given size in bytes.
    pub(super) fn with_segments(hash_seed: u64, segment_bytes: usize, pages: PageSource) -> Store {
        Store {
            revision: 1,
            compact_revision: -1,
            changes: 0,
            keys: KeyMap::new(hash_seed, pages),
            index: KeyIndex::default(),
            log: SegmentLog::new(segment_bytes, pages),
            holds: GarbageGenerations::new(),
            cleaner: Cleaner::default(),
            footprint: MemoryFootprint::default(),
            pages: Arc::default(),
        }
    }

    /// Changes the smallest size of a segment in bytes. Only allowed before the first record.
    #[cfg(any(test, feature = "testing"))]
    pub fn set_segment_bytes(&mut self, bytes: usize) {
        self.log.segment_bytes = bytes;
    }

    /// Injected bug M25: after a compaction, the revision goes back to that of the newest live key.
    #[cfg(any(test, feature = "testing"))]
    pub fn rewind_revision_to_newest_key(&mut self) {
        let newest = self.keys.iter().map(|entry| entry.entry().newest()).filter(KeyVersion::is_live);
        let newest = newest.map(|version| version.main).max().unwrap_or(1);
        if self.compact_revision > 0 {
            self.revision = newest.max(self.compact_revision);
        }
    }

    /// The current revision: that of the last transaction that ended.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The compact revision, -1 if the store was never compacted.
    pub fn compact_revision(&self) -> Revision {
        self.compact_revision
    }

    /// The newest version of a live key, including changes of the open transaction. `None` if the key does
    /// not exist or is deleted.
    pub fn live(&self, key: &[u8]) -> Option<KeyVersion> {
        self.keys.find(key).map(|entry| entry.entry().newest()).filter(KeyVersion::is_live)
    }

    /// The record at an address that this store has returned since the last `clean`.
    pub fn record(&self, addr: RecordAddress) -> RecordRef {
        self.log.record(addr)
    }

    /// Prefetches the keys that will be changed next. A change takes several dependent cache misses. Looking up
    /// many keys together lets the CPU overlap them.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        if self.index.len() >= PREFETCH_KEYS_MIN {
            self.prefetch_keys(keys, true);
        }
    }

    /// Loads the entries of keys into the CPU cache, whatever the size of the index. `adds` is true if missing
    /// keys will be inserted, so that their positions in the index are needed, too.
    pub(super) fn prefetch_keys<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>, adds: bool) {
        let (mut found, mut new) = ([None; LOOK_AHEAD], [&[][..]; LOOK_AHEAD]);
        let mut hashes = [KeyHash::default(); LOOK_AHEAD];
        loop {
            // Each step is its own short loop, so that the cache misses of many keys overlap.
            let group = new.iter_mut().zip(keys.by_ref());
            let count = group.map(|(place, key)| *place = key).count();
            new[..count].iter().for_each(|key| prefetch::lines(key.as_ptr(), 1));
            hashes.iter_mut().zip(&new[..count]).for_each(|(hash, key)| *hash = self.keys.hash(key));
            hashes[..count].iter().for_each(|hash| self.keys.prefetch(*hash));
            let mut new_count = 0;
            for at in 0..count {
                found[at] = self.keys.guess(hashes[at]);
                match found[at] {
                    Some(entry) => entry.prefetch_whole(),
                    None if adds => (new[new_count], new_count) = (new[at], new_count + 1),
                    None => {}
                }
            }
            if new_count > 0 {
                self.index
                    .as_index_ref()
                    .prefetch(&new[..new_count], true)
                    .flatten()
                    .for_each(|entry| entry.reference().prefetch_key());
            }
            let entries = || found[..count].iter().flatten().map(EntryRef::entry);
            // Reading each newest version pulls its chunk into the cache, too.
            std::hint::black_box(entries().map(|entry| entry.newest().main).fold(0, Revision::wrapping_add));
            if count < LOOK_AHEAD {
                return;
            }
        }
    }

    /// Prefetches the keys of a walk's next records, up to a revision, and returns the number of these records. It
    /// stays within one segment, and skips segments that are in files.
    pub(super) fn prefetch_record_keys(&self, cursor: &LogCursor, revision: Revision) -> usize {
        let Some((buffer, offset)) = cursor.clone().position_in_memory(&self.log.table) else { return 0 };
        let keys: Vec<&[u8]> = records_up_to(&buffer.bytes()[offset..], revision)
            .map(|(.., key)| key)
            .take(LOOK_AHEAD)
            .collect();
        self.prefetch_keys(keys.iter().copied(), false);
        keys.len()
    }

    /// Writes a version in the open transaction, which the first change opens at `revision() + 1`. Returns
    /// the live version that it replaces.
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> Option<KeyVersion> {
        let main = self.revision + 1;
        let hash = self.keys.hash(key);
        let found = self.keys.find_hashed(hash, key);
        let newest = found.map(|entry| entry.entry().newest());
        let replaced = newest.filter(KeyVersion::is_live);
        let (create, version) = replaced.map_or((main, 1), |r| (r.create, r.version + 1));
        let version = self.append_record(
            key,
            value,
            KeyVersion { main, create, version, lease, addr: RecordAddress(0) },
        );
        match (found, newest) {
            (Some(entry), Some(newest)) => {
                self.footprint.add_key_bytes(add_version(entry, newest, version, self.keys.pool()));
                if replaced.is_none() {
                    // The index counts live keys, so a key that is created again changes the count, though no
                    // entry is added.
                    self.index.mark(&[entry], true, main);
                }
            }
            (_, _) => {
                let entry = self.keys.alloc_entry(key, version);
                self.footprint.add_key(key);
                self.keys.insert(hash, entry);
                self.index.insert(entry, main);
            }
        }
        replaced
    }

    /// Writes a tombstone, and returns the version that was deleted. If the key is not live, returns `None`
    /// and changes nothing.
    pub fn delete(&mut self, key: &[u8]) -> Option<KeyVersion> {
        let entry = self.keys.find(key)?;
        let deleted = Some(entry.entry().newest()).filter(KeyVersion::is_live)?;
        self.write_tombstone(entry, deleted);
        self.index.mark(&[entry], false, self.revision + 1);
        Some(deleted)
    }

    /// Writes a tombstone. The caller has to mark the key as dead in the index.
    fn write_tombstone(&mut self, entry: EntryRef, newest: KeyVersion) {
        let main = self.revision + 1;
        let tombstone = KeyVersion { main, create: 0, version: 0, lease: 0, addr: RecordAddress(0) };
        let version = self.append_record(entry.entry().key(), &[], tombstone);
        self.footprint.add_key_bytes(add_version(entry, newest, version, self.keys.pool()));
    }

    /// Writes tombstones for the next live keys of an interval after the key `after`, at most [`LOOK_AHEAD`], in
    /// key order. Calls `each` with every key and its deleted version. Returns the last key, or `None` if no key
    /// was left. Panics if `keys` is a [`KeyRange::Point`].
    ///
    /// This is cheaper per key than [`Store::delete`], because keys are not looked up one by one, and their cache
    /// misses overlap.
    pub fn delete_some(
        &mut self,
        keys: &KeyRange,
        after: Option<&[u8]>,
        mut each: impl FnMut(&[u8], KeyVersion),
    ) -> Option<bytes::Bytes> {
        assert!(
            !matches!(keys, KeyRange::Point(_)),
            "a single key has no end, so all later keys would be deleted"
        );
        let from = LowerBound { key: after.unwrap_or(range::start(keys)), is_after: after.is_some() };
        let end = range::end(keys);
        let live = self.index.as_index_ref().live_from(from, Revision::MAX);
        let live = live.take_while(|entry| end.is_none_or(|end| entry.key() < end));
        let found: Vec<(EntryRef, KeyVersion)> =
            live.take(LOOK_AHEAD).map(|entry| (entry.reference(), entry.newest())).collect();
        for (entry, newest) in &found {
            self.write_tombstone(*entry, *newest);
            each(entry.entry().key(), *newest);
        }
        let entries: Vec<EntryRef> = found.iter().map(|(entry, _)| *entry).collect();
        self.index.mark(&entries, false, self.revision + 1);
        let last = found.last().map(|(entry, _)| entry);
        last.map(|entry| bytes::Bytes::copy_from_slice(entry.entry().key()))
    }

    /// Appends the record of a change, and returns the version with its address.
    fn append_record(&mut self, key: &[u8], value: &[u8], version: KeyVersion) -> KeyVersion {
        let addr = self.log.append(RecordParts { sub: self.changes, version, key, value });
        self.changes += 1;
        self.footprint.add_record(key, value);
        KeyVersion { addr, ..version }
    }

    /// The number of changes in the open transaction, which is also the next sub-revision.
    #[cfg(any(test, feature = "internals"))]
    pub fn changes(&self) -> i64 {
        self.changes
    }

    /// The revision that a read inside the open transaction reports: `revision()`, or one more if the
    /// transaction has changes.
    pub fn working_revision(&self) -> Revision {
        self.revision + i64::from(self.changes > 0)
    }

    /// Ends the transaction. Its changes become the current revision, which is returned.
    pub fn end_txn(&mut self) -> Revision {
        self.revision = self.working_revision();
        self.changes = 0;
        self.revision
    }

    /// A view of the current state, including changes of the open transaction, in O(1). A view that is taken
    /// inside a transaction serves only that transaction's own reads, because later changes of the same keys
    /// may become visible in it.
    pub fn view(&mut self) -> KvView {
        self.index.take_replaced_nodes(self.holds.replaced_nodes_mut());
        let hold = self.holds.hold();
        self.index.free_nodes(self.holds.unreachable_nodes());
        KvView {
            revision: self.working_revision(),
            compact_revision: self.compact_revision,
            index: self.index.view(),
            table: self.log.table.clone(),
            end: self.log.end,
            directory: Arc::clone(&self.log.directory),
            orphans: Arc::clone(&self.log.orphans),
            // Later changes of the open transaction may change what its revision shows, so its reads must not
            // populate the shared cache of page counts.
            pages: if self.changes == 0 { Arc::clone(&self.pages) } else { Arc::default() },
            _hold: hold,
        }
    }

    /// Moves the compact revision. The caller has checked that `compact_revision() < revision <= revision()`.
    /// A store that was never compacted can be compacted to 0 once.
    pub fn compact(&mut self, revision: Revision) {
        assert!(self.compact_revision < revision, "the caller refuses what is already compacted");
        assert!(revision <= self.revision, "the caller refuses future revisions");
        self.compact_revision = revision;
    }

    /// Jumps ahead to `revision` and compacts there, as `etcdutl snapshot restore --bump-revision
    /// --mark-compacted` does. This is no Raft entry, so it is only for a store that no other member shares.
    pub fn bump_revision(&mut self, revision: Revision) {
        assert!(self.changes == 0 && self.revision < revision, "a bump moves forward, between transactions");
        self.revision = revision - 1;
        // etcd's tools take a snapshot's revision from its last record. No client can read the empty key.
        self.put(b"", b"", 0);
        self.end_txn();
        self.compact(revision);
    }

    /// The current key space for a checkpoint, taken between two transactions. Seals the active segment.
    pub fn seal_for_checkpoint(&mut self) -> StoreSnapshot {
        assert_eq!(self.changes, 0, "a checkpoint lies between two transactions");
        let segments = self.log.seal();
        let marks = StoreMetadata {
            revision: self.revision,
            compact_revision: self.compact_revision,
            cleaned_revision: self.cleaner.cleaned(),
            next_file: self.log.next_file(),
            keys: self.known_keys(),
        };
        StoreSnapshot { marks, segments }
    }

    /// Makes new segments get file numbers above `last`, because files up to that number already exist.
    pub fn skip_file_numbers(&mut self, last: u64) {
        let next = self.log.next_file().max(last + 1);
        self.log.resume(next);
    }

    /// Assigns a new file to the segment whose file is corrupt. The next checkpoint writes it.
    pub fn replace_file(&mut self, file: u64) {
        self.log.replace_file(file);
        self.cleaner.forget_rewrite_origin();
    }

    /// For each segment that cleaning has rewritten, forgets its source files unless all of them still exist.
    /// `has_file` returns whether the file with a number exists.
    pub fn retain_usable_originals(&mut self, has_file: impl Fn(u64) -> bool) {
        self.log.retain_usable_originals(has_file);
    }

    /// The minimum number of record bytes that a checkpoint has to write. `has_file` returns whether the file with
    /// a number exists.
    pub fn unwritten_bytes(&self, has_file: impl Fn(u64) -> bool) -> u64 {
        self.log.unwritten_bytes(has_file)
    }

    /// The bytes of the segments that cleaning has rewritten, and that have no file yet. `has_file` returns whether
    /// the file with a number exists.
    pub fn rewritten_bytes(&self, has_file: impl Fn(u64) -> bool) -> u64 {
        self.log.rewritten_bytes(has_file)
    }

    /// The number of the file and the content of each segment, oldest first.
    pub fn segments(&self) -> impl Iterator<Item = (u64, &Arc<AppendBuf>)> {
        self.log.table.iter().map(|(_, segment)| (segment.file, &segment.buffer))
    }

    /// The number of the next segment's file.
    pub fn next_file(&self) -> u64 {
        self.log.next_file()
    }

    /// The number of keys in the index, which include deleted ones until they are compacted.
    pub fn known_keys(&self) -> u64 {
        self.index.len() as u64
    }

    /// The number of live keys.
    pub fn live_keys(&self) -> u64 {
        self.index.as_index_ref().live()
    }

    /// The revision up to which cleaning is complete, -1 if there was no compaction.
    pub fn cleaned_to(&self) -> Revision {
        if self.compact_revision < 0 { -1 } else { self.cleaner.cleaned() }
    }

    /// The bytes of retained records, and those of all segments.
    pub fn bytes(&self) -> RecordSizes {
        self.log.bytes()
    }

    /// The number of records that cleaning has removed from this store.
    pub fn removed_records(&self) -> u64 {
        self.log.records_died
    }

    /// The segments that cleaning has replaced, and that readers still refer to.
    #[inline]
    pub fn orphans(&self) -> &OrphanRegistry {
        &self.log.orphans
    }

    /// An empty store with the same revision and compact revision, which stands in for this one while a snapshot is
    /// loaded.
    pub fn placeholder(&self) -> Store {
        let mut empty = Store::with_page_source(0, PageSource::HEAP);
        (empty.revision, empty.compact_revision) = (self.revision, self.compact_revision);
        empty
    }

    /// Takes over the `replaced` store's registry of dropped segments that readers keep alive, so that their memory
    /// is still counted, even if they are dropped later.
    pub fn adopt_orphans(&mut self, replaced: &Store) {
        self.log.orphans = Arc::clone(&replaced.log.orphans);
    }

    /// True while a view of this store exists.
    pub fn has_views(&mut self) -> bool {
        self.holds.has_views()
    }

    /// Frees a store that was replaced, in time proportional to its keys. Segments that readers still refer
    /// to become orphans.
    pub fn discard(self) {
        let segments: Vec<_> = self.segments().map(|(_, image)| Arc::clone(image)).collect();
        let orphans = Arc::clone(&self.log.orphans);
        drop(self);
        segments.into_iter().for_each(|segment| orphan_if_shared(segment, &orphans));
    }

    /// Takes the unlinked memory that no view can reach any more. Dropping it frees it. Only existing `KvView`s
    /// protect memory, so a view that is lent to readers must be kept alive while they use it.
    pub fn take_retired(&mut self) -> Vec<RetiredMemory> {
        self.holds.take_unreachable().into_iter().map(|garbage| RetiredMemory { _garbage: garbage }).collect()
    }

    /// Removes an entry from the index and the hash map.
    pub(super) fn remove_entry(&mut self, entry: EntryRef) {
        assert!(!entry.entry().newest().is_live(), "only dead entries are removed");
        self.count_freed_key_bytes(entry.entry().bytes());
        self.index.remove(entry, |entry| self.holds.discard(UnlinkedMemory::Entry { entry }));
        self.keys.remove(entry.entry().key());
    }
}

/// Adds a version to an entry. If the open transaction has already changed the key, the version replaces that
/// change. Returns the bytes that were allocated.
pub(super) fn add_version(
    entry: EntryRef,
    newest: KeyVersion,
    version: KeyVersion,
    pool: &impl Allocate,
) -> u64 {
    if newest.main != version.main {
        return entry.entry().append(version, pool);
    }
    let former = entry.entry().replace_newest(version);
    assert_eq!(former, newest);
    0
}

impl Drop for Store {
    /// Leaves the key entries and unlinked memory to be freed with the last view.
    fn drop(&mut self) {
        let entries = self.keys.drain().chain(self.index.take_removed_separators());
        let garbage = entries.map(|entry| UnlinkedMemory::Entry { entry }).collect();
        self.holds.keep_alive_until_last_view(garbage, self.cleaner.take_detached());
    }
}

/// Unlinked memory. Dropping it frees it.
pub struct RetiredMemory {
    _garbage: UnlinkedMemory,
}
