//! Version lists. Each key has a slot for its first version, and a list of chunks for later ones, which grows
//! only at its head.
//!
//! Owns: [`KeyEntry`] (a key and its list), the pointers between chunks, and unlinked memory ([`UnlinkedMemory`]).
//! Always true: the main revisions of a list strictly ascend towards the head. A slot below `len` never
//! changes, except for its address. While its revision is not published yet, everything but its main revision
//! may change.
//! Not here: which keys exist, where records are stored, and when the last reader of garbage is gone (`holds`).
//!
//! Besides generated code, only this file of `pure` has `unsafe` code. All of its blocks rely on three facts:
//! 1. There is one writer. `append`, `replace_newest`, `cut`, `repoint_version` and the functions that allocate and
//!    free entries are called only by the one `Store` that owns the entries (`&mut Store`), never by readers. While
//!    a store is being loaded it has no readers, and each entry belongs to one thread at a time.
//! 2. All reads go through a `KvView`. Whatever is unlinked becomes [`UnlinkedMemory`]. The store frees garbage only
//!    after all views that existed at the unlink are gone (`holds.rs`), or leaves it to the last view.
//! 3. Slots consist of atomics, and are published by `len` or by the head pointer (Release, Acquire).
#![expect(unsafe_code, reason = "readers follow pointers that the one writer appends and cuts")]

use std::alloc::Layout;
use std::mem::offset_of;
use std::ptr::{self, NonNull};
use std::slice;
use std::sync::Arc;

use super::{KeyVersion, RecordAddress};
use etchd_stdx::append::{AppendBuf, SlotDirectory};
use etchd_stdx::orphans::OrphanRegistry;
use etchd_stdx::pool::{Allocate, MemoryPool, SlotOffset};
use etchd_stdx::prefetch;
use etchd_stdx::sync::{AccessTracker, AtomicI64, AtomicPtr, AtomicU16, AtomicU64, Ordering, owned};
use etchd_stdx::types::Revision;

/// The number of slots in a chunk is 1 or a multiple of this, so that the pool has few size classes.
const CAPACITY_STEP: u16 = 4;
/// Each chunk of a growing list is larger than the last by 1/`GROWTH_PART`. Keys that are written round-robin all
/// allocate their next chunks at the same moment, which adds at most this fraction of their memory. Slower growth
/// would mean more chunks, which a read at an old revision scans one by one.
const GROWTH_PART: u16 = 8;
/// The maximum number of slots in a chunk.
const CAPACITY_MAX: u16 = 4_096;
/// The most chunks that one piece of garbage frees, so that freeing a long list can be spread over time.
const CHUNKS_PER_PIECE: usize = 4;

#[derive(Default)]
struct VersionSlot {
    main: AtomicI64,
    create: AtomicI64,
    version: AtomicI64,
    lease: AtomicI64,
    addr: AtomicU64,
}

impl VersionSlot {
    /// Stores all fields of `version` in this slot.
    fn fill(&self, version: KeyVersion) {
        self.main.store(version.main, Ordering::Relaxed);
        self.store_except_main(version);
    }

    /// Stores everything but the main revision.
    fn store_except_main(&self, version: KeyVersion) {
        self.create.store(version.create, Ordering::Relaxed);
        self.version.store(version.version, Ordering::Relaxed);
        self.lease.store(version.lease, Ordering::Relaxed);
        self.addr.store(version.addr.0, Ordering::Release);
    }

    /// The main revision of the version in this slot.
    fn main(&self) -> Revision {
        self.main.load(Ordering::Relaxed)
    }

    fn read(&self) -> KeyVersion {
        // Acquire: a reader that sees a new address also sees the record that was copied there.
        let addr = RecordAddress(self.addr.load(Ordering::Acquire));
        KeyVersion {
            main: self.main(),
            create: self.create.load(Ordering::Relaxed),
            version: self.version.load(Ordering::Relaxed),
            lease: self.lease.load(Ordering::Relaxed),
            addr,
        }
    }
}

/// The header of a chunk. Its slots follow in the same allocation, oldest first.
#[repr(C)]
struct VersionChunk {
    older: AtomicPtr<VersionChunk>,
    /// The oldest chunk of the list. Only the writer uses it, and only in the newest chunk.
    tail: AtomicPtr<VersionChunk>,
    /// The number of slots in use.
    len: AtomicU16,
    /// The oldest slot that still belongs to the list.
    first: AtomicU16,
    capacity: u16,
    place: SlotOffset,
    life: AccessTracker,
    slots: [VersionSlot; 0],
}

impl VersionChunk {
    /// The memory layout of a chunk with `capacity` slots.
    fn layout(capacity: u16) -> Layout {
        let slots = Layout::array::<VersionSlot>(usize::from(capacity)).expect("some thousand slots");
        Layout::new::<VersionChunk>().extend(slots).expect("some thousand slots").0.pad_to_align()
    }

    /// The allocation size of a chunk with `capacity` slots.
    fn bytes(capacity: u16) -> u64 {
        VersionChunk::layout(capacity).size() as u64
    }

    /// Allocates a chunk of `capacity` empty slots that links to the `older` chunk, which may be null. The caller
    /// owns it.
    fn alloc(capacity: u16, older: *mut VersionChunk, pool: &impl Allocate) -> *mut VersionChunk {
        let layout = VersionChunk::layout(capacity);
        let (memory, place) = pool.alloc(layout);
        let chunk = memory.as_ptr().cast::<VersionChunk>();
        let header = VersionChunk {
            older: AtomicPtr::new(older),
            tail: AtomicPtr::new(chunk),
            len: AtomicU16::new(0),
            first: AtomicU16::new(0),
            capacity,
            place,
            life: AccessTracker::new(),
            slots: [],
        };
        // SAFETY: the allocation is large enough and aligned for a header, and is not shared yet. The slots after
        // it are valid when zeroed, because they consist of atomic integers.
        unsafe { chunk.write(header) };
        #[cfg(etchd_loom)]
        (0..usize::from(capacity)).for_each(|at| {
            // SAFETY: the allocation is large enough for the slots. They are written because loom's atomics are
            // not valid when zeroed.
            unsafe { (&raw mut (*chunk).slots).cast::<VersionSlot>().add(at).write(VersionSlot::default()) };
        });
        chunk
    }

    /// Frees a single chunk, not the older ones that it links to.
    ///
    /// # Safety
    /// `chunk` came from `alloc`, is unreachable for all other code, and is not used again.
    unsafe fn free(chunk: *mut VersionChunk) {
        // SAFETY: the caller promises that the header is alive.
        let header = unsafe { &*chunk };
        let layout = VersionChunk::layout(header.capacity);
        if header.life.end() {
            return;
        }
        let (memory, place) = (NonNull::new(chunk.cast()).expect("promised by the caller"), header.place);
        // SAFETY: the caller promises that the chunk is unused; `place` and `layout` are those of `alloc`. Atomics
        // need no drop.
        unsafe { MemoryPool::free(memory, place, layout) };
    }
}

/// A reference to a chunk that is alive for `'a`.
#[derive(Clone, Copy)]
struct ChunkRef<'a> {
    chunk: *mut VersionChunk,
    header: &'a VersionChunk,
}

impl<'a> ChunkRef<'a> {
    /// Borrows the chunk behind a pointer; `None` if it is null.
    ///
    /// # Safety
    /// `chunk` is null, or it came from `VersionChunk::alloc` and is not freed during `'a`.
    unsafe fn new(chunk: *mut VersionChunk) -> Option<ChunkRef<'a>> {
        // SAFETY: promised by the caller.
        let header = unsafe { chunk.as_ref() }?;
        header.life.look();
        Some(ChunkRef { chunk, header })
    }

    /// The next older chunk of the list; `None` for the oldest.
    fn older(self) -> Option<ChunkRef<'a>> {
        // SAFETY: the chunk that a live chunk links to stays alive as long as a reader may follow the link (fact
        // 2), because it is unlinked together with this chunk or later, never before.
        unsafe { ChunkRef::new(self.header.older.load(Ordering::Acquire)) }
    }

    /// The bytes of this chunk and of all older ones.
    fn bytes_with_older(self) -> u64 {
        let chunks = std::iter::successors(Some(self), |chunk| chunk.older());
        chunks.map(|chunk| VersionChunk::bytes(chunk.header.capacity)).sum()
    }

    /// The number of slots that have been filled, including those before `first`.
    fn len(self) -> usize {
        usize::from(self.header.len.load(Ordering::Acquire))
    }

    fn free_slots(self) -> usize {
        usize::from(self.header.capacity) - self.len()
    }

    /// The index of the oldest slot that cleaning has not cut off.
    fn first(self) -> usize {
        usize::from(self.header.first.load(Ordering::Acquire))
    }

    fn slot(self, at: usize) -> &'a VersionSlot {
        self.header.life.look();
        assert!(at < usize::from(self.header.capacity), "slots are asked for below the capacity");
        // SAFETY: `slots` is within the allocation that `self.chunk` points to.
        let slots = unsafe { &raw const (*self.chunk).slots }.cast::<VersionSlot>();
        // SAFETY: the assertion checks the bounds. `chunk` has the provenance of the whole allocation, which
        // lives as long as the header.
        let slot = unsafe { slots.add(at) };
        // SAFETY: slots are valid from the allocation on (as zeros), and live for `'a`. All their fields are
        // atomic, so sharing them with the writer is no data race.
        unsafe { &*slot }
    }

    /// The index of the newest slot of this chunk that belongs to the list and whose main revision is at most
    /// `revision`.
    fn newest_at(self, revision: Revision) -> Option<usize> {
        let (first, len) = (self.first(), self.len());
        if first >= len || self.slot(first).main() > revision {
            return None;
        }
        // Most reads want the newest version. For the others, a binary search follows.
        if self.slot(len - 1).main() <= revision {
            return Some(len - 1);
        }
        let (mut low, mut high) = (first, len - 1);
        while high - low > 1 {
            let middle = low.midpoint(high);
            if self.slot(middle).main() <= revision {
                low = middle;
            } else {
                high = middle;
            }
        }
        Some(low)
    }
}

/// The number of slots in the chunk that follows `head`. The one-slot chunk of a tombstone does not reset the
/// growth.
fn next_capacity(head: Option<ChunkRef<'_>>) -> u16 {
    let last_two = std::iter::successors(head, |chunk| chunk.older()).take(2);
    capacity_after(last_two.map(|chunk| chunk.header.capacity).max().unwrap_or(0))
}

/// The capacity of the chunk that follows one with `last` slots.
fn capacity_after(last: u16) -> u16 {
    (last + last / GROWTH_PART + 1).next_multiple_of(CAPACITY_STEP).min(CAPACITY_MAX)
}

/// Counts the bytes of the chunks that a key would get, without allocating them.
#[derive(Clone, Copy, Default)]
pub struct ChunkCount {
    free_slots: u16,
    /// The capacities of the last two chunks.
    capacities: [u16; 2],
}

impl ChunkCount {
    /// Counts one more version, and returns the bytes that it would allocate. `is_live` is false for a tombstone.
    pub fn append(&mut self, is_live: bool) -> u64 {
        if self.free_slots > 0 {
            self.free_slots -= 1;
            return 0;
        }
        let [older, last] = self.capacities;
        let capacity = if is_live { capacity_after(older.max(last)) } else { 1 };
        *self = ChunkCount { free_slots: capacity - 1, capacities: [last, capacity] };
        VersionChunk::bytes(capacity)
    }
}

/// The front of an entry's memory. The bytes of the key follow in the same allocation.
#[repr(C)]
struct KeyEntryHeader {
    /// The newest chunk. It is null as long as the first version is the only one.
    head: AtomicPtr<VersionChunk>,
    /// The first version, which is older than all chunks. Most keys have no other version, and need no chunk.
    first: VersionSlot,
    life: AccessTracker,
    key_length: u32,
    place: SlotOffset,
    key: [u8; 0],
}

/// The main revision of a first slot that was cut off. No read sees it.
const CUT: Revision = Revision::MAX;

impl KeyEntryHeader {
    /// The memory layout of an entry: the header, followed by a key of this length.
    fn layout(key_length: usize) -> Layout {
        let size = offset_of!(KeyEntryHeader, key) + key_length;
        let size = size.max(size_of::<KeyEntryHeader>());
        Layout::from_size_align(size, align_of::<KeyEntryHeader>()).expect("a key is smaller than 4 GiB")
    }
}

/// The approximate memory in bytes of a key of this length with its first version.
pub fn bytes_of_key(length: usize) -> u64 {
    /// Its slots in the hash map and in the index, both of which are about two thirds full.
    const PLACES_BYTES: usize = 48;
    (offset_of!(KeyEntryHeader, key) + length + PLACES_BYTES) as u64
}

/// A key and the list of its versions, alive for `'a`.
#[derive(Clone, Copy)]
pub(super) struct KeyEntry<'a> {
    whole: NonNull<KeyEntryHeader>,
    front: &'a KeyEntryHeader,
}

/// The result of a cut.
pub(super) struct CutResult {
    /// A version that earlier cuts had kept and that is now dead, if it is older than the previous cut's `up_to`.
    pub dead: Option<KeyVersion>,
    /// False if the whole list is dead. The entry has to be removed then.
    pub kept: bool,
    /// The number of chunks scanned, as a measure of the work.
    pub chunks: u32,
    /// The bytes of a smaller chunk to which versions have moved, or 0.
    pub allocated: u64,
}

impl<'a> KeyEntry<'a> {
    /// A plain pointer to this entry, without its lifetime.
    pub(crate) fn reference(self) -> EntryRef {
        EntryRef(self.whole)
    }

    pub(crate) fn key(self) -> &'a [u8] {
        let length = self.front.key_length as usize;
        // SAFETY: `whole` has the provenance of the whole allocation. This many bytes of the key were written
        // after the front before the entry was shared. They never change, and live as long as the front.
        unsafe { slice::from_raw_parts((&raw const (*self.whole.as_ptr()).key).cast(), length) }
    }

    /// The newest chunk of the version list; `None` if the key has only the version stored in the entry itself.
    fn head(self) -> Option<ChunkRef<'a>> {
        self.front.life.look();
        // SAFETY: like every chunk of the list, the head lives as long as a reader may access it (fact 2).
        unsafe { ChunkRef::new(self.front.head.load(Ordering::Acquire)) }
    }

    /// The oldest chunk of the version list, if there is any chunk. Only for the writer.
    fn tail(self) -> Option<ChunkRef<'a>> {
        let tail = self.head()?.header.tail.load(Ordering::Relaxed);
        // SAFETY: the tail lives as long as the head. Only the writer reads this pointer, and it moves the tail
        // before it cuts.
        unsafe { ChunkRef::new(tail) }
    }

    /// Records `tail` as the oldest chunk of the version list. Panics if the list has no chunk.
    fn set_tail(self, tail: *mut VersionChunk) {
        let head = self.head().expect("a list with a tail has a head");
        head.header.tail.store(tail, Ordering::Relaxed);
    }

    /// The version that a read at `revision` sees. It may be a tombstone.
    pub(crate) fn at(self, revision: Revision) -> Option<KeyVersion> {
        let mut chunk = self.head();
        while let Some(here) = chunk {
            if let Some(at) = here.newest_at(revision) {
                return Some(here.slot(at).read());
            }
            chunk = here.older();
        }
        let first = &self.front.first;
        (first.main() <= revision).then(|| first.read())
    }

    /// The slot of the newest version: the last one in the newest chunk, or else the one in the entry itself.
    fn newest_slot(self) -> &'a VersionSlot {
        self.head().map_or(&self.front.first, |head| head.slot(head.len() - 1))
    }

    /// The newest version, which may be a tombstone or not published yet. Only for the writer.
    #[inline]
    pub(crate) fn newest(self) -> KeyVersion {
        self.newest_slot().read()
    }

    /// The oldest version that is left. Only for the writer.
    pub(crate) fn oldest(self) -> KeyVersion {
        let first = &self.front.first;
        match self.tail() {
            Some(tail) if first.main() == CUT => tail.slot(tail.first()).read(),
            _ => first.read(),
        }
    }

    /// The approximate memory in bytes of the key with all its versions. Only for the writer.
    pub(crate) fn bytes(self) -> u64 {
        bytes_of_key(self.front.key_length as usize) + self.head().map_or(0, ChunkRef::bytes_with_older)
    }

    /// The bytes of the chunk that appending `versions` more versions would allocate next, or 0 if they fit in the
    /// current one. Only for the writer.
    pub(crate) fn bytes_to_append(self, versions: usize) -> u64 {
        let head = self.head();
        if head.is_some_and(|head| head.free_slots() >= versions) {
            0
        } else {
            VersionChunk::bytes(next_capacity(head))
        }
    }

    /// Adds a version that is newer than all others. Returns the bytes that were allocated for it from
    /// `pool`. Only for the writer.
    pub(crate) fn append(self, version: KeyVersion, pool: &impl Allocate) -> u64 {
        let head = self.head();
        assert!(version.main > self.newest_slot().main(), "mains of a list strictly ascend");
        if let Some(head) = head.filter(|head| head.free_slots() > 0) {
            let len = head.len();
            head.slot(len).fill(version);
            head.header.len.store(len as u16 + 1, Ordering::Release);
            return 0;
        }
        // A deleted key rarely gets another version, and deletes have to work when memory is low.
        let capacity = if version.is_live() { next_capacity(head) } else { 1 };
        let older = head.map_or(ptr::null_mut(), |head| head.chunk);
        let fresh = VersionChunk::alloc(capacity, older, pool);
        // SAFETY: the chunk was just allocated, and belongs to this list from now on.
        let chunk = unsafe { ChunkRef::new(fresh) }.expect("allocated");
        chunk.slot(0).fill(version);
        chunk.header.len.store(1, Ordering::Release);
        if let Some(head) = head {
            chunk.header.tail.store(head.header.tail.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        self.front.head.store(fresh, Ordering::Release);
        VersionChunk::bytes(capacity)
    }

    /// Replaces the newest version by one with the same main revision, which must not be published yet.
    /// Returns the replaced version. Only for the writer.
    pub(crate) fn replace_newest(self, version: KeyVersion) -> KeyVersion {
        let slot = self.newest_slot();
        let former = slot.read();
        assert_eq!(former.main, version.main, "only the open transaction's slot is replaced");
        // The main revision stays untouched, because it is the only field of this slot that readers of older
        // revisions load.
        slot.store_except_main(version);
        former
    }

    /// Cuts off the versions that no read at or above `up_to` needs: all that are older than the version visible at
    /// `up_to`, and that version too if it is a tombstone (its record may stay). A second cut at the same revision
    /// changes nothing. `former` is the `up_to` of the store's previous cut. Only for the writer. The chunks that
    /// were cut off are added to `garbage`.
    pub(crate) fn cut(
        self,
        up_to: Revision,
        former: Revision,
        garbage: &mut Vec<ChunkChain>,
        pool: &MemoryPool,
    ) -> CutResult {
        let (mut newer, mut next, mut chunks) = (None, self.head(), 1);
        let (here, at) = loop {
            let Some(here) = next else {
                return CutResult {
                    dead: None,
                    kept: self.cut_inline_version(up_to, newer.is_some()),
                    chunks,
                    allocated: 0,
                };
            };
            if let Some(at) = here.newest_at(up_to) {
                break (here, at);
            }
            newer = Some(here);
            next = here.older();
            chunks += 1;
        };
        let kept = here.slot(at).read();
        let oldest = self.oldest();
        let dead = (oldest.main < former && oldest.main < kept.main).then_some(oldest);
        // The first slot is marked before newer versions are cut off, because a reader that no longer finds
        // those must not find this one.
        self.front.first.main.store(CUT, Ordering::Relaxed);
        let rest = here.header.older.swap(ptr::null_mut(), Ordering::AcqRel);
        if !rest.is_null() {
            garbage.push(ChunkChain(rest));
        }
        let from = if kept.is_live() { at } else { at + 1 };
        let mut allocated = 0;
        if from < here.len() {
            allocated = self.drop_slots_before(newer, here, from, garbage, pool);
        } else if let Some(newer) = newer {
            newer.header.older.store(ptr::null_mut(), Ordering::Release);
            self.set_tail(newer.chunk);
            garbage.push(ChunkChain(here.chunk));
        } else {
            return CutResult { dead, kept: false, chunks, allocated };
        }
        CutResult { dead, kept: true, chunks, allocated }
    }

    /// Cuts off the version in the entry's inline slot if it is a tombstone at or below `up_to`. `has_newer` is
    /// true if the list has chunks. Returns false if the whole list is dead.
    fn cut_inline_version(self, up_to: Revision, has_newer: bool) -> bool {
        let first = &self.front.first;
        if first.main() > up_to || first.read().is_live() {
            return true;
        }
        if has_newer {
            first.main.store(CUT, Ordering::Release);
        }
        has_newer
    }

    /// Drops the slots of the chunk `here` before index `from`: in place if more than half of the chunk stays in
    /// use, or else by copying the rest to a smaller chunk. All older chunks must be cut off already. `newer` is
    /// the chunk that links to `here`, or `None` if `here` is the head. Returns the bytes that were allocated.
    fn drop_slots_before(
        self,
        newer: Option<ChunkRef<'_>>,
        here: ChunkRef<'_>,
        from: usize,
        garbage: &mut Vec<ChunkChain>,
        pool: &MemoryPool,
    ) -> u64 {
        let live = here.len() - from;
        if live * 2 > usize::from(here.header.capacity) {
            here.header.first.store(from as u16, Ordering::Release);
            self.set_tail(here.chunk);
            return 0;
        }
        // Most of the slots are dead, so the rest move to a smaller chunk.
        let capacity = if live == 1 { 1 } else { (live as u16).next_multiple_of(CAPACITY_STEP) };
        let fresh = VersionChunk::alloc(capacity, ptr::null_mut(), pool);
        // SAFETY: the chunk was just allocated, and belongs to this list from now on.
        let chunk = unsafe { ChunkRef::new(fresh) }.expect("allocated");
        (0..live).for_each(|at| chunk.slot(at).fill(here.slot(from + at).read()));
        chunk.header.len.store(live as u16, Ordering::Release);
        let link = newer.map_or(&self.front.head, |newer| &newer.header.older);
        link.store(fresh, Ordering::Release);
        self.set_tail(fresh);
        garbage.push(ChunkChain(here.chunk));
        VersionChunk::bytes(capacity)
    }

    /// Points the version at revision `main` to the copied record `to`, if its address is `from`. Returns whether
    /// it did, and the number of chunks scanned. Only for the writer.
    pub(crate) fn repoint_version(
        self,
        main: Revision,
        from: RecordAddress,
        to: RecordAddress,
    ) -> (bool, u32) {
        let swing = |slot: &VersionSlot| {
            let found = slot.main() == main && slot.addr.load(Ordering::Relaxed) == from.0;
            if found {
                slot.addr.store(to.0, Ordering::Release);
            }
            found
        };
        let find = |chunk: ChunkRef<'_>| chunk.newest_at(main).is_some_and(|at| swing(chunk.slot(at)));
        // The records that cleaning moves nearly always belong to the oldest version.
        if swing(&self.front.first) || self.tail().is_some_and(find) {
            return (true, 1);
        }
        let (mut chunk, mut chunks) = (self.head(), 1);
        while let Some(here) = chunk {
            if here.newest_at(main).is_some() {
                return (find(here), chunks);
            }
            chunk = here.older();
            chunks += 1;
        }
        (false, chunks)
    }
}

#[cfg(test)]
impl KeyEntry<'_> {
    /// The number of chunks that a read at the oldest revision scans.
    pub(crate) fn chunks(self) -> usize {
        std::iter::successors(self.head(), |chunk| chunk.older()).count()
    }

    /// The number of slots that the list occupies in memory, without the one in the entry.
    pub(crate) fn slots(self) -> usize {
        let chunks = std::iter::successors(self.head(), |chunk| chunk.older());
        chunks.map(|chunk| usize::from(chunk.header.capacity)).sum()
    }
}

/// Chunks that belong to no list any more, linked by `older`. Dropping the chain frees them.
pub(super) struct ChunkChain(*mut VersionChunk);

// SAFETY: the chain owns its chunks, and they are not bound to a thread.
unsafe impl Send for ChunkChain {}
// SAFETY: a shared reference to a chain gives access to nothing.
unsafe impl Sync for ChunkChain {}

impl ChunkChain {
    /// The bytes of all its chunks.
    pub(crate) fn bytes(&self) -> u64 {
        // SAFETY: the chain owns its chunks.
        unsafe { ChunkRef::new(self.0) }.map_or(0, ChunkRef::bytes_with_older)
    }

    /// Splits off the first few chunks, so that a long chain can be freed in small steps. `None` if the chain is
    /// empty.
    pub(crate) fn split_off_piece(&mut self) -> Option<ChunkChain> {
        let piece = self.0;
        // SAFETY: the chain owns its chunks.
        let mut last = unsafe { ChunkRef::new(piece) }?;
        for _ in 1..CHUNKS_PER_PIECE {
            let Some(next) = last.older() else { break };
            last = next;
        }
        self.0 = last.header.older.swap(ptr::null_mut(), Ordering::AcqRel);
        Some(ChunkChain(piece))
    }
}

impl Drop for ChunkChain {
    fn drop(&mut self) {
        let mut chunk = self.0;
        while !chunk.is_null() {
            // SAFETY: the chain owns its chunks, and no reader accesses them any more (fact 2).
            let older = unsafe { (*chunk).older.load(Ordering::Relaxed) };
            // SAFETY: the chain owns the chunk, and its link was read before.
            unsafe { VersionChunk::free(chunk) };
            chunk = older;
        }
    }
}

/// A reference to an entry that the store owns, as the index and the hash map hold it. It is a plain pointer
/// without a reference count, so that a node of the index can be copied without access to its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct EntryRef(NonNull<KeyEntryHeader>);

// SAFETY: an entry consists of atomics and of bytes that never change, so any thread may use it.
unsafe impl Send for EntryRef {}
// SAFETY: the reason is the same as for `Send`.
unsafe impl Sync for EntryRef {}

impl EntryRef {
    /// Allocates an entry with its first version. The store owns it until it becomes garbage.
    pub(crate) fn alloc(key: &[u8], version: KeyVersion, pool: &impl Allocate) -> EntryRef {
        let (whole, place) = pool.alloc(KeyEntryHeader::layout(key.len()));
        let whole = whole.cast::<KeyEntryHeader>();
        let memory = whole.as_ptr();
        let front = KeyEntryHeader {
            head: AtomicPtr::new(ptr::null_mut()),
            first: VersionSlot::default(),
            life: AccessTracker::new(),
            key_length: u32::try_from(key.len()).expect("a key is smaller than 4 GiB"),
            place,
            key: [],
        };
        front.first.fill(version);
        // SAFETY: the allocation is not shared yet, and is large enough and aligned for a `KeyEntryHeader`.
        unsafe { memory.write(front) };
        // SAFETY: the layout includes the key after the front, and the memory is not shared yet.
        unsafe { (&raw mut (*memory).key).cast::<u8>().copy_from_nonoverlapping(key.as_ptr(), key.len()) };
        EntryRef(whole)
    }

    /// Prefetches the key. Its length is not known yet, so the end of a long key is missed.
    #[inline]
    pub(crate) fn prefetch_key(self) {
        prefetch::lines(self.0.as_ptr().wrapping_byte_add(offset_of!(KeyEntryHeader, key_length)), 128);
    }

    /// Prefetches the key and the first version.
    #[inline]
    pub(crate) fn prefetch_whole(self) {
        prefetch::lines(self.0.as_ptr(), 1);
        self.prefetch_key();
    }

    /// Prefetches only the cache lines of a typical key, and with `is_whole` also the first version. It is for
    /// passes over very many entries, which are limited by how many cache misses the CPU can have in flight.
    #[inline]
    pub(crate) fn prefetch_for_pass(self, is_whole: bool) {
        const KEY_BYTES_USUAL: usize = 40;
        let (start, end) = (self.0.as_ptr(), offset_of!(KeyEntryHeader, key) + KEY_BYTES_USUAL);
        let first = if is_whole { 0 } else { offset_of!(KeyEntryHeader, key_length) };
        prefetch::lines_into_l2(start.wrapping_byte_add(first), end - first);
        prefetch::lines_into_l2(start.wrapping_byte_add(end - 1), 1);
    }

    /// The entry itself. Its lifetime is that of the index or map in which the reference was found.
    pub(crate) fn entry(&self) -> KeyEntry<'_> {
        // SAFETY: an entry is freed only as garbage (fact 2), after all views are gone whose index contains
        // it.
        let front = unsafe { self.0.as_ref() };
        front.life.look();
        KeyEntry { whole: self.0, front }
    }

    /// Frees the entry and all chunks of its version list.
    ///
    /// # Safety
    /// The entry was removed from the index and the map, exactly once, and is now unreachable.
    unsafe fn free(mut self) {
        // SAFETY: the caller promises that the entry is alive and that this access is exclusive.
        let front = unsafe { self.0.as_mut() };
        drop(ChunkChain(owned(&mut front.head)));
        let (place, layout) = (front.place, KeyEntryHeader::layout(front.key_length as usize));
        if front.life.end() {
            return;
        }
        // SAFETY: the caller promises that the entry is unused; `place` and `layout` are those of `alloc`. Atomics
        // need no drop.
        unsafe { MemoryPool::free(self.0.cast(), place, layout) };
    }
}

/// A cell for an entry reference, shared by readers and the writer. It is initially empty.
#[derive(Default)]
pub(super) struct EntryCell(AtomicPtr<KeyEntryHeader>);

impl EntryCell {
    #[inline]
    pub(crate) fn get(&self) -> Option<EntryRef> {
        NonNull::new(self.0.load(Ordering::Relaxed)).map(EntryRef)
    }

    #[inline]
    pub(crate) fn set(&self, entry: Option<EntryRef>) {
        self.0.store(entry.map_or(ptr::null_mut(), |entry| entry.0.as_ptr()), Ordering::Relaxed);
    }

    /// The entry itself. Its lifetime is that of the view in which the cell was found.
    #[inline]
    pub(crate) fn entry(&self) -> Option<KeyEntry<'_>> {
        let whole = NonNull::new(self.0.load(Ordering::Relaxed))?;
        // SAFETY: an entry is freed only as garbage (fact 2), after all views that can reach it are gone.
        // Publishing a view also publishes the entries that it can reach.
        let front = unsafe { whole.as_ref() };
        front.life.look();
        Some(KeyEntry { whole, front })
    }
}

/// Memory that was unlinked, but may still be used by views that existed then. Dropping it frees it.
pub(super) enum UnlinkedMemory {
    Chunks { _chain: ChunkChain },
    Entry { entry: EntryRef },
    Segment { directory: Arc<SlotDirectory<AppendBuf>>, number: u32, orphans: Arc<OrphanRegistry> },
}

impl Drop for UnlinkedMemory {
    fn drop(&mut self) {
        match self {
            UnlinkedMemory::Chunks { .. } => {}
            UnlinkedMemory::Entry { entry } => {
                // SAFETY: the entry left the index and the map when it became garbage, exactly once. Garbage
                // is dropped when no view can reach it any more (fact 2).
                unsafe { entry.free() };
            }
            UnlinkedMemory::Segment { directory, number, orphans } => {
                // SAFETY: all slots were repointed before the segment became garbage, and no view from before that
                // is left (fact 2). So no address in this segment is looked up any more. The store reuses the
                // number only after it finds the directory slot free.
                let segment = unsafe { directory.take(*number) };
                segment.into_iter().for_each(|segment| orphan_if_shared(segment, orphans));
            }
        }
    }
}

/// Drops the store's last reference to a segment. If a reader still has one, registers the segment in `orphans`.
pub(super) fn orphan_if_shared(segment: Arc<AppendBuf>, orphans: &Arc<OrphanRegistry>) {
    if Arc::strong_count(&segment) > 1 {
        segment.disown(orphans, segment.len() - crate::revfile::HEADER_BYTES);
    }
}
