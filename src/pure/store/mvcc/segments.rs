//! The revision log: segments of records in revision order. Each segment is either in memory, or backed by its
//! file, which is mapped at the same address.
//!
//! Owns: the segments, their table, and the number of dead bytes in each.
//! Always true: the segments' position ranges are disjoint and ascending, and only the last segment may grow. An
//! address resolves to the same record until its segment becomes garbage.
//! Not here: which records are dead (`clean`).

use std::collections::VecDeque;
use std::sync::Arc;

use crate::revfile::{self, DeadRecords, HEADER_BYTES};
use etchd_stdx::append::{AppendBuf, BufAppender, PageSource, SlotDirectory};
use etchd_stdx::cow::{CowMap, Weighted};
use etchd_stdx::orphans::OrphanRegistry;
use etchd_stdx::types::Revision;

use super::origin::{OriginalSegment, SegmentOrigin};
use super::records::{RecordParts, RecordRef};
use super::versions::UnlinkedMemory;
use super::{RecordAddress, RecordSizes};

/// The position of a record in the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HistoryPosition {
    pub main: Revision,
    pub sub: i64,
}

/// A segment's entry in a `SegmentTable`, keyed by the position of its first record.
#[derive(Clone)]
pub(super) struct Segment {
    pub buffer: Arc<AppendBuf>,
    /// The segment number in the addresses of its records. Numbers are reused.
    pub number: u32,
    /// The number of its file, which is never reused.
    pub file: u64,
}

impl Segment {
    /// Bytes of its records, without the file's header.
    pub(crate) fn record_bytes(&self) -> u64 {
        (self.buffer.len() - HEADER_BYTES) as u64
    }
}

impl Weighted for Segment {}

/// The segments by the position of their first record.
pub(super) type SegmentTable = CowMap<HistoryPosition, Segment>;

/// Marks an address that includes the record's length, so that a record in a file can be sized and fetched without
/// reading it. The other bits hold the segment number, the offset and the length. An address without this bit has
/// 32 bits for the offset.
const WITH_LENGTH: u64 = 1 << 63;
const NUMBER_BITS: u32 = 18;
const OFFSET_BITS: u32 = 24;
const LENGTH_BITS: u32 = 21;

impl RecordAddress {
    /// Packs an address. The length is left out if any of the three numbers is too large for its bits.
    #[inline]
    pub(super) fn new(number: u32, offset: usize, length: usize) -> RecordAddress {
        let (number, offset, length) = (u64::from(number), offset as u64, length as u64);
        if number >> NUMBER_BITS | offset >> OFFSET_BITS | length >> LENGTH_BITS != 0 {
            return RecordAddress(number << 32 | offset);
        }
        RecordAddress(WITH_LENGTH | (number << OFFSET_BITS | offset) << LENGTH_BITS | length)
    }

    /// The `bits` bits that start at bit `shift`, or `None` if the address has the layout without a length.
    #[inline]
    fn packed_field(self, shift: u32, bits: u32) -> Option<usize> {
        (self.0 & WITH_LENGTH != 0).then_some((self.0 >> shift & ((1 << bits) - 1)) as usize)
    }

    /// The number of the record's segment.
    #[inline]
    pub(super) fn number(self) -> u32 {
        self.packed_field(LENGTH_BITS + OFFSET_BITS, NUMBER_BITS).unwrap_or((self.0 >> 32) as usize) as u32
    }

    /// The record's byte offset in its segment.
    #[inline]
    pub(super) fn offset(self) -> usize {
        self.packed_field(LENGTH_BITS, OFFSET_BITS).unwrap_or(self.0 as u32 as usize)
    }

    /// The record's length in bytes; `None` if it did not fit into the address.
    #[inline]
    fn length(self) -> Option<usize> {
        self.packed_field(0, LENGTH_BITS)
    }
}

/// The record at an address.
pub(super) fn record_at(directory: &SlotDirectory<AppendBuf>, addr: RecordAddress) -> RecordRef {
    let segment = directory.get(addr.number()).expect("addresses lead to segments that are still there");
    match addr.length() {
        Some(length) => RecordRef::at(segment, addr.offset(), length),
        None => RecordRef::with_unknown_length(segment, addr.offset()),
    }
}

/// The target number of segments, until they reach their maximum size.
const SEGMENTS_WANTED: u64 = 64;
/// The largest size of a segment, as a multiple of the smallest.
const SEGMENT_GROWTH_MAX: usize = 8;
/// A segment that starts with a record this large gets the maximum size. Otherwise the fixed cost of its file
/// would be spread over too few records.
const LARGE_RECORD_BYTES: usize = 64 << 10;

/// The segment that is growing.
struct ActiveSegment {
    appender: BufAppender,
    number: u32,
}

/// The dead records of a segment.
#[derive(Clone, Default)]
struct DeadRecordSet {
    bytes: u64,
    /// A checkpoint that is being written may share this.
    records: Option<Arc<DeadRecords>>,
    /// The number of records in the segment that update a live key, minus the number of its other records.
    /// Cleaning and loading leave it at 0.
    update_surplus: i64,
    /// The original files, in which its records have to be marked dead, too.
    origin: SegmentOrigin,
}

/// An immutable segment, as a checkpoint refers to it.
#[derive(Clone, Debug)]
pub struct SealedSegment {
    /// The number of its file.
    pub file: u64,
    /// The content of the file.
    pub image: Arc<AppendBuf>,
    /// Marks the records in it that are dead.
    pub dead: Option<Arc<DeadRecords>>,
    /// True if most of its records are updates. A key that was changed once is usually changed again, and cleaning
    /// moves the surviving records to another segment.
    pub is_short_lived: bool,
    /// The segments that cleaning built it from, if any. Their files can stand in for its own.
    pub originals: Vec<OriginalSegment>,
}

/// All segments, and the end of the log.
pub(super) struct SegmentLog {
    pub directory: Arc<SlotDirectory<AppendBuf>>,
    pub table: SegmentTable,
    /// The replaced segments that readers still refer to.
    pub orphans: Arc<OrphanRegistry>,
    /// The position of the last record.
    pub end: HistoryPosition,
    active: Option<ActiveSegment>,
    /// What is dead in each segment, indexed by the segment's number.
    dead: Vec<DeadRecordSet>,
    /// The numbers of segments that are garbage but may not be freed yet.
    retiring: VecDeque<u32>,
    bytes_total: u64,
    bytes_dead: u64,
    /// The records that were marked as dead since this store was created.
    pub(crate) records_died: u64,
    /// The smallest size of a segment in bytes. Tests use smaller ones.
    pub segment_bytes: usize,
    /// The number of the next segment's file.
    next_file: u64,
    pages: PageSource,
}

impl SegmentLog {
    /// An empty log whose segments have at least `segment_bytes` bytes, allocated from `pages`.
    pub(crate) fn new(segment_bytes: usize, pages: PageSource) -> SegmentLog {
        SegmentLog {
            segment_bytes,
            next_file: 1,
            pages,
            directory: Arc::new(SlotDirectory::default()),
            table: SegmentTable::default(),
            orphans: Arc::default(),
            end: HistoryPosition::default(),
            active: None,
            dead: Vec::new(),
            retiring: VecDeque::new(),
            bytes_total: 0,
            bytes_dead: 0,
            records_died: 0,
        }
    }

    /// The bytes of the records that are not dead, and of all records.
    pub(crate) fn bytes(&self) -> RecordSizes {
        RecordSizes { retained: self.bytes_total - self.bytes_dead, total: self.bytes_total }
    }

    pub(crate) fn record(&self, addr: RecordAddress) -> RecordRef {
        record_at(&self.directory, addr)
    }

    /// Appends a change, in a new segment if it does not fit into the active one, and returns the address of its
    /// record.
    pub(crate) fn append(&mut self, change: RecordParts<'_>) -> RecordAddress {
        let position = HistoryPosition { main: change.version.main, sub: change.sub };
        assert!(position > self.end, "positions ascend along the log");
        let is_update = change.version.version > 1;
        if self.active.is_none() || self.is_full(&change) {
            // Assume that the following records will be like the first.
            let is_large = change.bytes_max() >= LARGE_RECORD_BYTES;
            let size = if is_large { self.segment_bytes * SEGMENT_GROWTH_MAX } else { self.segment_size() };
            let (appender, file) = self.begin_segment(change.bytes_max().max(size), is_update);
            let number = self.register_buffer(appender.buffer());
            self.table.insert(position, Segment { buffer: Arc::clone(appender.buffer()), number, file });
            self.active = Some(ActiveSegment { appender, number });
        }
        let active = self.active.as_mut().expect("made above if there was none");
        let (offset, length) = change.append(&mut active.appender);
        self.bytes_total += length as u64;
        self.end = position;
        self.dead[active.number as usize].update_surplus += if is_update { 1 } else { -1 };
        RecordAddress::new(active.number, offset, length)
    }

    /// True if there is a growing segment and the change does not fit into it.
    pub(crate) fn is_full(&self, change: &RecordParts<'_>) -> bool {
        self.active.as_ref().is_some_and(|active| active.appender.spare_capacity() < change.bytes_max())
    }

    /// The size of the next segment in bytes. Segments grow with the store, so that there are at most a few
    /// hundred until they reach their maximum size, and none takes long to free.
    pub(crate) fn segment_size(&self) -> usize {
        let part = usize::try_from(self.bytes_total / SEGMENTS_WANTED).expect("records are in memory");
        part.next_power_of_two().clamp(self.segment_bytes, self.segment_bytes * SEGMENT_GROWTH_MAX)
    }

    /// Allocates a segment for `record_bytes` bytes of records, and returns it with its new file number.
    /// `is_short_lived` is a hint to the allocator that cleaning will probably replace it soon.
    pub(crate) fn begin_segment(&mut self, record_bytes: usize, is_short_lived: bool) -> (BufAppender, u64) {
        let file = self.next_file;
        self.next_file += 1;
        let new = if is_short_lived { BufAppender::short_lived } else { BufAppender::new };
        let mut appender = new(HEADER_BYTES + record_bytes, self.pages);
        appender.append(&[&revfile::header(file)[..HEADER_BYTES]]);
        (appender, file)
    }

    /// Assigns a segment number to a buffer, and registers it in the directory. The number of the oldest replaced
    /// segment is reused once that segment is freed.
    pub(crate) fn register_buffer(&mut self, buffer: &Arc<AppendBuf>) -> u32 {
        let number = match self.retiring.front() {
            Some(number) if !self.directory.is_taken(*number) => {
                self.retiring.pop_front().expect("it has a front")
            }
            Some(_) | None => {
                self.dead.push(DeadRecordSet::default());
                i32::try_from(self.dead.len() - 1).expect("fewer than 2^31 segments").cast_unsigned()
            }
        };
        self.directory.set(number, Arc::clone(buffer));
        number
    }

    /// Counts a record as dead. The caller does this once for each record.
    pub(crate) fn mark_dead(&mut self, addr: RecordAddress, length: usize) {
        let dead = &mut self.dead[addr.number() as usize];
        dead.bytes += length as u64;
        Arc::make_mut(dead.records.get_or_insert_default()).mark(addr.offset());
        dead.origin.mark_dead(addr.offset());
        self.bytes_dead += length as u64;
        self.records_died += 1;
        assert!(self.bytes_dead <= self.bytes_total, "records die once");
    }

    /// True if the record at an address is dead.
    pub(crate) fn is_dead(&self, addr: RecordAddress) -> bool {
        let records = &self.dead[addr.number() as usize].records;
        records.as_ref().is_some_and(|records| records.is_marked(addr.offset()))
    }

    /// The number of dead bytes in a segment.
    pub(crate) fn dead_bytes_of(&self, segment: &Segment) -> u64 {
        self.dead[segment.number as usize].bytes
    }

    /// True if the segment may still grow.
    pub(crate) fn is_active(&self, segment: &Segment) -> bool {
        self.active.as_ref().is_some_and(|active| active.number == segment.number)
    }

    /// Seals the active segment if it has any dead record, so that cleaning can rewrite it.
    pub(crate) fn seal_if_dead(&mut self) {
        self.active.take_if(|active| self.dead[active.number as usize].bytes > 0);
    }

    /// Seals the active segment, so that the next record starts a new one. Returns all segments in order. Each
    /// segment's range of revisions is recorded, so that reads from its file can be verified.
    pub(crate) fn seal(&mut self) -> Vec<SealedSegment> {
        self.active = None;
        let ends = self.table.iter().skip(1).map(|(next, _)| (next.main, next.sub)).chain([self.after_end()]);
        for ((first, segment), end) in self.table.iter().zip(ends) {
            segment.buffer.set_span_once((first.main, first.sub)..end);
        }
        let seal = |segment: &Segment| SealedSegment {
            file: segment.file,
            image: Arc::clone(&segment.buffer),
            dead: self.dead[segment.number as usize].records.clone(),
            is_short_lived: self.dead[segment.number as usize].update_surplus > 0,
            originals: self.dead[segment.number as usize].origin.originals.clone(),
        };
        self.table.iter().map(|(_, segment)| seal(segment)).collect()
    }

    /// The (main revision, sub-revision) just after the last record, as an exclusive upper bound.
    fn after_end(&self) -> (Revision, i64) {
        (self.end.main, self.end.sub + 1)
    }

    /// Appends a segment loaded from a checkpoint, which must end at `self.end`. `first` is the position of its
    /// first record, and `number` comes from [`SegmentLog::register_buffer`].
    pub(crate) fn add_sealed(
        &mut self,
        first: HistoryPosition,
        buffer: &Arc<AppendBuf>,
        number: u32,
        file: u64,
        dead: Option<Arc<DeadRecords>>,
        dead_bytes: u64,
    ) {
        buffer.set_span_once((first.main, first.sub)..self.after_end());
        let segment = Segment { buffer: Arc::clone(buffer), number, file };
        self.bytes_total += segment.record_bytes();
        self.bytes_dead += dead_bytes;
        self.dead[number as usize] =
            DeadRecordSet { bytes: dead_bytes, records: dead, ..DeadRecordSet::default() };
        assert!(self.table.insert(first, segment).is_none(), "positions are disjoint");
    }

    /// Sets the number of the next segment's file, which must be above all in use.
    pub(crate) fn resume(&mut self, next_file: u64) {
        assert!(
            self.table.iter().all(|(_, segment)| segment.file < next_file),
            "file numbers are not used again"
        );
        self.next_file = next_file;
    }

    /// Seals the active segment, and moves all segments to the caller. The log is then empty, and continues from
    /// its previous end.
    pub(crate) fn take_segments(&mut self) -> Vec<SealedSegment> {
        let segments = self.seal();
        let next = SegmentLog::new(self.segment_bytes, self.pages).continuing_after(
            self.end,
            self.next_file,
            self.bytes_total,
        );
        *self = next;
        segments
    }

    /// Makes an empty log continue after the position `end`, with the file number `next_file`. `bytes_total` counts
    /// the earlier records, which are held elsewhere.
    pub(crate) fn continuing_after(
        self,
        end: HistoryPosition,
        next_file: u64,
        bytes_total: u64,
    ) -> SegmentLog {
        SegmentLog { end, next_file, bytes_total, ..self }
    }

    /// Records in `origin` that the record at `offset` of `segment` was copied to the offset `in_copy`. If
    /// `segment` is itself a copy, its original is recorded instead.
    pub(crate) fn record_copy(
        &self,
        segment: &Segment,
        offset: usize,
        in_copy: usize,
        origin: &mut SegmentOrigin,
    ) {
        let dead = &self.dead[segment.number as usize];
        match dead.origin.find(offset) {
            Some((original, offset)) => origin.add(in_copy, original, offset),
            None => {
                let (file, bytes) = (segment.file, segment.buffer.len() as u64);
                origin.add(in_copy, &OriginalSegment { file, bytes, dead: dead.records.clone() }, offset);
            }
        }
    }

    /// For each segment that cleaning has rewritten, forgets its source files unless `is_usable` is true for all
    /// their file numbers. A checkpoint can then no longer name them in place of the segment.
    pub(crate) fn retain_usable_originals(&mut self, is_usable: impl Fn(u64) -> bool) {
        let is_lost = |dead: &&mut DeadRecordSet| {
            !dead.origin.originals.iter().all(|original| is_usable(original.file))
        };
        self.dead.iter_mut().filter(is_lost).for_each(|dead| dead.origin = SegmentOrigin::default());
    }

    /// The bytes of the segments that are not on disk, neither in their own file nor in the files that cleaning
    /// copied them from. `has_file` returns whether the file with a number exists.
    pub(crate) fn unwritten_bytes(&self, has_file: impl Fn(u64) -> bool) -> u64 {
        let is_written = |segment: &Segment| {
            let originals = &self.dead[segment.number as usize].origin.originals;
            segment.buffer.is_in_file()
                || has_file(segment.file)
                || !originals.is_empty() && originals.iter().all(|original| has_file(original.file))
        };
        let unwritten = self.table.iter().filter(|(_, segment)| !is_written(segment));
        unwritten.map(|(_, segment)| segment.buffer.len() as u64).sum()
    }

    /// The bytes of the segments that cleaning has rewritten, and that have no file yet. `has_file` returns whether
    /// the file with a number exists.
    pub(crate) fn rewritten_bytes(&self, has_file: impl Fn(u64) -> bool) -> u64 {
        let is_copy = |segment: &Segment| !self.dead[segment.number as usize].origin.originals.is_empty();
        let copies = self.table.iter().filter(|(_, segment)| is_copy(segment) && !has_file(segment.file));
        copies.map(|(_, segment)| segment.buffer.len() as u64).sum()
    }

    /// Gives the segment of the corrupt file `file` a new file number, if it still exists, so that the next
    /// checkpoint writes it again. Segments that were copied from that file forget their originals.
    pub(crate) fn replace_file(&mut self, file: u64) {
        self.retain_usable_originals(|original| original != file);
        let Some((first, segment)) = self.table.iter().find(|(_, segment)| segment.file == file) else {
            return;
        };
        let (first, segment) = (*first, Segment { file: self.next_file, ..segment.clone() });
        self.next_file += 1;
        self.table.insert(first, segment);
    }

    /// The number of the next segment's file.
    pub(crate) fn next_file(&self) -> u64 {
        self.next_file
    }

    /// Replaces neighbouring segments by `output`, which holds their retained records. `output` is `None` if
    /// there are no such records. Returns the inputs as garbage, which the caller must retire.
    pub(crate) fn replace(
        &mut self,
        inputs: &[(HistoryPosition, Segment)],
        output: Option<(HistoryPosition, Segment, SegmentOrigin)>,
    ) -> Vec<UnlinkedMemory> {
        let mut garbage = Vec::with_capacity(inputs.len());
        for (first, segment) in inputs {
            assert!(!self.is_active(segment), "only sealed segments are replaced");
            let removed = self.table.remove(first).expect("inputs stay in the table until they are replaced");
            assert_eq!(removed.number, segment.number);
            let dead = std::mem::take(&mut self.dead[segment.number as usize]);
            self.bytes_dead -= dead.bytes;
            self.bytes_total -= segment.record_bytes();
            self.retiring.push_back(segment.number);
            garbage.push(UnlinkedMemory::Segment {
                directory: Arc::clone(&self.directory),
                number: segment.number,
                orphans: Arc::clone(&self.orphans),
            });
        }
        if let Some((first, segment, origin)) = output {
            self.dead[segment.number as usize].origin = origin;
            self.bytes_total += segment.record_bytes();
            assert!(self.table.insert(first, segment).is_none(), "positions are disjoint");
        }
        garbage
    }

    /// The number of distinct segment numbers used so far.
    #[cfg(test)]
    pub(crate) fn numbers(&self) -> usize {
        self.dead.len()
    }
}
