//! A record: one change of one key, as it is stored in a segment.
//!
//! Owns: the layout of records.
//! Always true: a record never changes, and its `KeyValue` message is the one that etcd would store and send.
//! Not here: where records are stored (`segments`).
//!
//! The layout, in little-endian order: the length of the whole record (u32), the CRC-32C of all that follows
//! (u32), the sub-revision with the highest bit set for a delete (u32), the main revision (i64), and the
//! message. The header holds only what has to be known without reading the message, because there is one for
//! each change, in memory and on disk.

use std::borrow::Borrow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use etchd_stdx::append::{AppendBuf, BufAppender, PageSource};
use etchd_stdx::limits::fetch::{BYTES_MAX, RECORDS_MAX};
use etchd_stdx::orphans::{Orphan, OrphanRegistry};
use etchd_stdx::types::{LeaseId, Revision};
use etchd_stdx::work::WorkBudget;
use etchd_stdx::{crc, prefetch, varint};

use super::segments::HistoryPosition;
use super::{KeyVersion, RecordAddress};

/// Bytes of a record before its message.
pub(super) const HEADER_BYTES: usize = 20;

/// The bit of the sub-revision that marks a delete.
const TOMBSTONE: u32 = 1 << 31;

/// The offset of the checksum, which covers everything from [`SUB_AT`] on.
pub(super) const CRC_AT: usize = 4;
/// The offset of the sub-revision.
pub(super) const SUB_AT: usize = 8;
const MAIN_AT: usize = 12;

/// How many bytes ahead a walk through a segment prefetches.
const PREFETCH_DISTANCE: usize = 2_048;

/// The parts that a record is made of.
#[derive(Clone, Copy)]
pub(super) struct RecordParts<'a> {
    pub sub: i64,
    /// Its `addr` is not valid yet.
    pub version: KeyVersion,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

/// A small stack buffer for the bytes before, between and after the key and the value.
struct SmallBuffer {
    bytes: [u8; SmallBuffer::MAX],
    len: usize,
}

impl SmallBuffer {
    /// Enough for four tags and four varints, or for the header and one of each.
    const MAX: usize = 4 * 11;

    fn new() -> SmallBuffer {
        SmallBuffer { bytes: [0; SmallBuffer::MAX], len: 0 }
    }

    /// Appends a protobuf field: its one-byte `tag`, and `value` as a varint.
    #[inline]
    fn field(&mut self, tag: u8, mut value: u64) {
        let [first, number @ ..] = self.bytes[self.len..].first_chunk_mut::<11>().expect("a field has room");
        *first = tag;
        for (at, byte) in number.iter_mut().enumerate() {
            if value < 0x80 {
                *byte = value as u8;
                self.len = self.len + at + 2;
                return;
            }
            *byte = value as u8 | 0x80;
            value >>= 7;
        }
    }

    /// Appends a field unless its value is zero, as every proto3 encoder does.
    #[inline]
    fn field_unless_zero(&mut self, tag: u8, value: u64) {
        if value != 0 {
            self.field(tag, value);
        }
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl RecordParts<'_> {
    /// An upper bound of the record's length in bytes.
    pub(crate) fn bytes_max(&self) -> usize {
        HEADER_BYTES + self.key.len() + self.value.len() + 3 * SmallBuffer::MAX
    }

    /// Appends the record, which must fit, and returns its offset and length.
    pub(crate) fn append(&self, target: &mut BufAppender) -> (usize, usize) {
        let KeyVersion { main, create, version, lease, .. } = self.version;
        let (mut head, mut middle, mut tail) = (SmallBuffer::new(), SmallBuffer::new(), SmallBuffer::new());
        // The header is filled in below.
        head.len = HEADER_BYTES;
        // An empty key is written, too. It marks a revision bump: see `stored_value`.
        head.field(0x0a, self.key.len() as u64);
        // The tags are those of `KeyValue`: create_revision, mod_revision, version, value (its length) and lease.
        middle.field_unless_zero(0x10, create.cast_unsigned());
        middle.field_unless_zero(0x18, main.cast_unsigned());
        middle.field_unless_zero(0x20, version.cast_unsigned());
        middle.field_unless_zero(0x2a, self.value.len() as u64);
        tail.field_unless_zero(0x30, lease.cast_unsigned());

        let length = head.len + self.key.len() + middle.len + self.value.len() + tail.len;
        let length32 = u32::try_from(length).expect("a record is smaller than 4 GiB");
        let sub = u32::try_from(self.sub).ok().filter(|sub| *sub < TOMBSTONE);
        let sub =
            sub.expect("a transaction has fewer than 2^31 changes") | if create == 0 { TOMBSTONE } else { 0 };

        head.bytes[..CRC_AT].copy_from_slice(&length32.to_le_bytes());
        head.bytes[SUB_AT..MAIN_AT].copy_from_slice(&sub.to_le_bytes());
        head.bytes[MAIN_AT..HEADER_BYTES].copy_from_slice(&main.to_le_bytes());

        let (key, middle, value, tail) = (self.key, middle.as_slice(), self.value, tail.as_slice());
        let crc = crc::append(0, &[&head.as_slice()[SUB_AT..], key, middle, value, tail]);
        head.bytes[CRC_AT..SUB_AT].copy_from_slice(&crc.to_le_bytes());
        let offset = target.append(&[head.as_slice(), key, middle, value, tail]);
        (offset, length)
    }
}

/// A reference to a record, which keeps the record's segment in memory. It holds the `KeyValue` message
/// exactly as it is sent. Cloning it only increments a reference count, and it may be sent to any thread.
///
/// Creating a reference reads nothing. If the segment is backed by a file, the first read verifies the checksum
/// and the position, and aborts the process if either is wrong.
pub struct RecordRef {
    segment: Arc<AppendBuf>,
    /// The offset in the segment, and the bit [`CHECKED`].
    start: AtomicU32,
    length: u32,
    /// True if the segment was in memory when the reference was created, so that its holder had no reason to call
    /// `require`.
    #[cfg(any(test, feature = "testing"))]
    was_in_memory: bool,
}

/// Set once the record has been read from its file and verified.
const CHECKED: u32 = 1 << 31;

impl Clone for RecordRef {
    #[inline]
    fn clone(&self) -> RecordRef {
        let start = AtomicU32::new(self.start.load(Ordering::Relaxed));
        RecordRef { segment: Arc::clone(&self.segment), start, ..*self }
    }
}

impl RecordRef {
    /// Refers to the record at `offset`, and reads it at once, so that a record in a file is verified.
    #[inline]
    pub(super) fn open(segment: Arc<AppendBuf>, offset: usize) -> RecordRef {
        let length = u32_at(&segment.bytes()[offset..], 0);
        let record = RecordRef::at(segment, offset, length as usize);
        let bytes = record.bytes();
        debug_assert_eq!(crc32c::crc32c(&bytes[SUB_AT..]), u32_at(bytes, CRC_AT), "a record is whole");
        assert!(bytes.len() >= HEADER_BYTES, "a record begins at the offset");
        record
    }

    /// Refers to the record at `offset`, and reads only its length from the header. An impossible length is
    /// clamped, and the record then fails its check.
    pub(super) fn with_unknown_length(segment: Arc<AppendBuf>, offset: usize) -> RecordRef {
        let rest = &segment.bytes()[offset..];
        let length = (u32_at(rest, 0) as usize).clamp(HEADER_BYTES, rest.len());
        RecordRef::at(segment, offset, length)
    }

    /// Refers to the record of `length` bytes at `offset`, without reading it.
    #[inline]
    pub(super) fn at(segment: Arc<AppendBuf>, offset: usize, length: usize) -> RecordRef {
        assert!(offset < CHECKED as usize, "a request is smaller than 2 GiB");
        RecordRef {
            #[cfg(any(test, feature = "testing"))]
            was_in_memory: !segment.is_in_file(),
            segment,
            start: AtomicU32::new(offset as u32),
            length: length as u32,
        }
    }

    /// The record's byte offset in its segment.
    #[inline]
    fn offset(&self) -> usize {
        (self.start.load(Ordering::Relaxed) & !CHECKED) as usize
    }

    /// The whole record including its header, as it is copied from segment to segment.
    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        if self.segment.is_in_file() {
            self.check();
        }
        &self.segment.bytes()[self.offset()..][..self.length as usize]
    }

    /// Reads the record from its file and verifies it, unless that was done before. Aborts the process if it is
    /// corrupt.
    #[cold]
    pub fn check(&self) {
        let Some(file) = self.segment.backing() else { return };
        if !self.is_unread() {
            return;
        }
        let (segment, offset) = (self.segment.bytes(), self.offset());
        let record = segment[offset..].get(..self.length as usize).unwrap_or_default();
        #[cfg(any(test, feature = "testing"))]
        if !self.was_in_memory {
            file.touched(record);
        }
        // The checksum doesn't cover the file or offset, so a misdirected block of another file passes it.
        let belongs = |HistoryPosition { main, sub }| {
            self.segment.span().is_none_or(|span| span.contains(&(main, sub)))
        };
        if check(record).is_none_or(|checked| checked.length != record.len() || !belongs(checked.position)) {
            file.abort_on_corruption(segment, offset);
        }
        self.start.fetch_or(CHECKED, Ordering::Relaxed);
    }

    /// Like [`RecordRef::check`], but only if that would not block on the disk.
    #[cold]
    pub fn check_if_resident(&self, work: &mut WorkBudget) {
        if self.is_resident(work) {
            self.check();
        }
    }

    /// True if the record can be read without waiting for the disk.
    pub fn is_resident(&self, work: &mut WorkBudget) -> bool {
        let mut trial = WorkBudget::fetching(u32::MAX);
        self.require(&mut trial);
        work.charge(if trial.must_fetch() { 1 } else { trial.used() });
        !trial.must_fetch()
    }

    /// True if the record is in a file, and has not been read through this reference yet.
    #[inline]
    pub fn is_unread(&self) -> bool {
        self.segment.is_in_file() && self.start.load(Ordering::Relaxed) & CHECKED == 0
    }

    /// Announces to `work` that the record is about to be read, so that it can request a fetch from disk instead of
    /// blocking. See [`WorkBudget::require`].
    #[inline]
    pub fn require(&self, work: &mut WorkBudget) {
        work.require(&self.segment, self.offset()..self.offset() + self.length as usize);
    }

    /// Prefetches at most `bytes_max` bytes of the record into the CPU cache.
    #[inline]
    pub fn prefetch(&self, bytes_max: usize) {
        let start = self.segment.bytes().as_ptr().wrapping_add(self.offset());
        prefetch::lines_into_l2(start, bytes_max.min(self.length as usize));
    }

    /// `Some` if the store has dropped this record's segment, so that only readers keep it alive.
    #[inline]
    pub fn orphan(&self) -> Option<&Orphan> {
        self.segment.orphan()
    }

    /// The bytes of the following records in the segment. Empty if the segment is in a file.
    #[inline]
    fn successors(&self) -> &[u8] {
        if self.segment.is_in_file() {
            &[]
        } else {
            &self.segment.bytes()[self.offset() + self.stored_bytes()..]
        }
    }

    /// Moves this reference to the next record of its segment, and returns that record's position. `None`, without
    /// moving, if there is none up to the revision `last`, or the segment is in a file.
    #[inline]
    pub(super) fn advance(&mut self, last: Revision) -> Option<HistoryPosition> {
        let successors = self.successors();
        let (position, length) = peek_up_to(successors, last)?;
        // The hardware prefetcher stops at page boundaries.
        prefetch::lines_into_l2(
            successors.as_ptr().wrapping_add(PREFETCH_DISTANCE),
            length.min(PREFETCH_DISTANCE),
        );
        *self.start.get_mut() = self.offset() as u32 + self.length;
        self.length = length as u32;
        Some(position)
    }

    /// The position, address and key of this record, which is at `addr`, and of the following records of its
    /// segment up to the revision `last`. If the segment is in a file, only this record is returned.
    pub(super) fn with_successors(
        &self,
        addr: RecordAddress,
        last: Revision,
    ) -> impl Iterator<Item = (HistoryPosition, RecordAddress, &[u8])> {
        let mut offset = addr.offset() + self.stored_bytes();
        let successors = records_up_to(self.successors(), last).map(move |(position, length, key)| {
            offset += length;
            (position, RecordAddress::new(addr.number(), offset - length, length), key)
        });
        [(self.position(), addr, self.key())].into_iter().chain(successors)
    }

    /// The length of [`RecordRef::kv_bytes`], without reading the record.
    #[inline]
    pub fn kv_len(&self) -> usize {
        self.length as usize - HEADER_BYTES
    }

    /// The bytes that the record takes in memory and on disk.
    #[inline]
    pub fn stored_bytes(&self) -> usize {
        self.length as usize
    }

    /// The record's main revision and sub-revision.
    #[inline]
    pub(super) fn position(&self) -> HistoryPosition {
        HistoryPosition { main: self.main(), sub: self.sub() }
    }

    /// The message as etcd stores and hashes it. For a tombstone that is only the key. With `--bump-revision`,
    /// etcdutl writes a record without a message, which has an empty key here.
    #[inline]
    pub fn stored_value(&self) -> &[u8] {
        let message = self.kv_bytes();
        match key_of(message).expect(WHOLE) {
            ([], _) => &[],
            (_, rest) if self.is_tombstone() => &message[..message.len() - rest.len()],
            _ => message,
        }
    }

    /// The encoded `mvccpb.KeyValue`. That of a tombstone holds the key and the mod_revision, as events show
    /// it.
    #[inline]
    pub fn kv_bytes(&self) -> &[u8] {
        &self.bytes()[HEADER_BYTES..]
    }

    /// The main revision.
    #[inline]
    pub fn main(&self) -> Revision {
        i64_at(self.bytes(), MAIN_AT)
    }

    /// The sub-revision: the ordinal of the change in its transaction.
    #[inline]
    pub fn sub(&self) -> i64 {
        i64::from(u32_at(self.bytes(), SUB_AT) & !TOMBSTONE)
    }

    /// True if the record is a delete.
    #[inline]
    pub fn is_tombstone(&self) -> bool {
        u32_at(self.bytes(), SUB_AT) & TOMBSTONE != 0
    }

    /// The key of the change.
    #[inline]
    pub fn key(&self) -> &[u8] {
        key_of(self.kv_bytes()).expect(WHOLE).0
    }

    /// Decodes the fields of the record's `KeyValue` message.
    fn fields(&self) -> RecordFields<'_> {
        RecordFields::read(self.kv_bytes()).expect(WHOLE)
    }

    /// The value, which is empty for a tombstone.
    pub fn value(&self) -> &[u8] {
        self.fields().value
    }

    /// The byte range of the value in [`RecordRef::kv_bytes`].
    pub(super) fn value_range(&self) -> std::ops::Range<usize> {
        let [head, tail] = self.without_value();
        let field = &self.kv_bytes()[head.len()..self.kv_len() - tail.len()];
        let length = field.get(1..).and_then(varint).map_or(0, |(_, value)| value.len());
        head.len() + field.len() - length..head.len() + field.len()
    }

    /// The parts of [`RecordRef::kv_bytes`] before and after the field with the value.
    #[inline]
    pub fn without_value(&self) -> [&[u8]; 2] {
        let message = self.kv_bytes();
        let mut rest = key_of(message).expect(WHOLE).1;
        while let Some((tag, after)) = rest.split_first() {
            let (number, after) = varint(after).expect(WHOLE);
            // This is the value's tag. An empty value has no field.
            if *tag == 0x2a {
                return [&message[..message.len() - rest.len()], &after[number as usize..]];
            }
            rest = after;
        }
        [message, &[]]
    }

    /// The create revision: 0 for a tombstone, and equal to `main()` for a create.
    pub fn create(&self) -> Revision {
        self.fields().create
    }

    /// The version counter, 0 for a tombstone.
    pub fn version(&self) -> i64 {
        self.fields().version
    }

    /// The attached lease, or 0.
    pub fn lease(&self) -> LeaseId {
        self.fields().lease
    }
}

/// Announces the first `records` to `work` as about to be read, as many as fit in one fetch from disk. Returns
/// their number.
pub fn require_batch(records: impl Iterator<Item = impl Borrow<RecordRef>>, work: &mut WorkBudget) -> usize {
    let (mut count, mut bytes) = (0, 0);
    for record in records.take(RECORDS_MAX) {
        record.borrow().require(work);
        count += 1;
        bytes += record.borrow().stored_bytes();
        if bytes >= BYTES_MAX {
            break;
        }
    }
    count
}

/// An arena for records outside the store. Each new block is larger than the last, up to a limit.
#[derive(Default)]
pub struct RecordArena {
    block: Option<BufAppender>,
    /// The bytes of all blocks so far.
    pub(super) bytes: usize,
}

impl RecordArena {
    pub(crate) const BLOCK_BYTES_MAX: usize = 64 * 1024;

    /// Builds a record without a value from a key and its version in the index. It stands in for a record in a
    /// file, which saves a disk read.
    pub(crate) fn stub(&mut self, key: &[u8], version: KeyVersion) -> RecordRef {
        let change = RecordParts { sub: 0, version, key, value: &[] };
        let block = self.block_for(change.bytes_max());
        let (offset, length) = change.append(block);
        RecordRef::at(Arc::clone(block.buffer()), offset, length)
    }

    /// Copies a record into the arena, so that the reader no longer keeps its whole segment alive. The copy's
    /// memory is counted in `orphans`. The caller must have called `require` on the record.
    pub fn copy(&mut self, record: &RecordRef, orphans: &Arc<OrphanRegistry>) -> RecordRef {
        let block = self.block_for(record.stored_bytes());
        let offset = block.append(&[record.bytes()]);
        block.buffer().disown(orphans, block.buffer().capacity());
        RecordRef::at(Arc::clone(block.buffer()), offset, record.stored_bytes())
    }

    /// The current block if the record fits into it, or else a new one.
    fn block_for(&mut self, record_bytes: usize) -> &mut BufAppender {
        self.block.take_if(|block| block.spare_capacity() < record_bytes);
        self.block.get_or_insert_with(|| {
            let bytes = self.bytes.min(RecordArena::BLOCK_BYTES_MAX).max(record_bytes);
            self.bytes += bytes;
            BufAppender::new(bytes, PageSource::HEAP)
        })
    }
}

/// The reason why records in memory can always be decoded.
const WHOLE: &str = "a record holds the message that it was made with";

/// The decoded fields of a `KeyValue` message.
#[derive(Clone, Copy, Default)]
pub(super) struct RecordFields<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub create: Revision,
    pub version: i64,
    pub lease: LeaseId,
}

impl<'a> RecordFields<'a> {
    /// Reads the fields of a complete record that was checked before.
    pub(crate) fn of_record(record: &'a [u8]) -> RecordFields<'a> {
        RecordFields::read(&record[HEADER_BYTES..]).expect(WHOLE)
    }

    /// The key version for a record with these fields, the revision `main` and the address `addr`.
    pub(crate) fn version(&self, main: Revision, addr: RecordAddress) -> KeyVersion {
        KeyVersion { main, create: self.create, version: self.version, lease: self.lease, addr }
    }

    /// Decodes a `KeyValue` message. `None` if it is not in the form that [`RecordParts::append`] writes.
    #[inline]
    fn read(message: &'a [u8]) -> Option<RecordFields<'a>> {
        let (key, mut rest) = key_of(message)?;
        let mut fields = RecordFields { key, ..RecordFields::default() };
        while let Some((tag, after)) = rest.split_first() {
            let number;
            (number, rest) = varint(after)?;
            match tag {
                0x10 => fields.create = number.cast_signed(),
                // This is the main revision, which is also in the header.
                0x18 => {}
                0x20 => fields.version = number.cast_signed(),
                0x2a => (fields.value, rest) = rest.split_at_checked(usize::try_from(number).ok()?)?,
                0x30 => fields.lease = number.cast_signed(),
                _ => return None,
            }
        }
        Some(fields)
    }
}

/// Returns the key at the front of a message, and what follows it.
#[inline]
fn key_of(message: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = varint(message.strip_prefix(&[0x0a])?)?;
    rest.split_at_checked(usize::try_from(length).ok()?)
}

/// Returns the varint at the front of `bytes`, and what follows it.
#[inline]
fn varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    if let Some(found) = varint::short(bytes) {
        return Some(found);
    }
    let mut number = 0;
    for (at, byte) in bytes.iter().enumerate().take(10) {
        number |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return Some((number, &bytes[at + 1..]));
        }
    }
    None
}

/// The position and length of the record at the front of `bytes`.
#[inline]
pub(super) fn peek(bytes: &[u8]) -> (HistoryPosition, usize) {
    let sub = i64::from(u32_at(bytes, SUB_AT) & !TOMBSTONE);
    (HistoryPosition { main: i64_at(bytes, MAIN_AT), sub }, u32_at(bytes, 0) as usize)
}

/// Like [`peek`], but `None` if `bytes` is empty or the record is newer than `revision`.
#[inline]
fn peek_up_to(bytes: &[u8], revision: Revision) -> Option<(HistoryPosition, usize)> {
    (!bytes.is_empty()).then(|| peek(bytes)).filter(|(at, _)| at.main <= revision)
}

/// The position, length and key of each record in `bytes`, up to a revision. The records are not checked.
pub(super) fn records_up_to(
    mut bytes: &[u8],
    revision: Revision,
) -> impl Iterator<Item = (HistoryPosition, usize, &[u8])> {
    std::iter::from_fn(move || {
        let (position, length) = peek_up_to(bytes, revision)?;
        let record;
        (record, bytes) = bytes.split_at(length);
        Some((position, length, unchecked_key_at(record)?))
    })
}

/// The key of the possibly corrupt record at the front of `bytes`. `None` if its length is impossible.
pub(super) fn unchecked_key_at(bytes: &[u8]) -> Option<&[u8]> {
    key_of(bytes.get(HEADER_BYTES..)?).map(|(key, _)| key)
}

/// A record that was read from disk and verified.
pub(super) struct CheckedRecord<'a> {
    pub position: HistoryPosition,
    /// Bytes of the whole record.
    pub length: usize,
    pub fields: RecordFields<'a>,
}

/// Checks bytes that were read from disk. Returns the record at their front, or `None` if there is no complete
/// one. A wrong checksum or a malformed message also gives `None`.
#[inline]
pub(super) fn check(bytes: &[u8]) -> Option<CheckedRecord<'_>> {
    let (position, length) = peek(bytes.get(..HEADER_BYTES)?);
    let record = bytes.get(..length).filter(|record| record.len() > HEADER_BYTES)?;
    if crc::append(0, &[&record[SUB_AT..]]) != u32_at(record, CRC_AT) {
        return None;
    }
    let fields = RecordFields::read(&record[HEADER_BYTES..])?;
    let is_tombstone = u32_at(record, SUB_AT) & TOMBSTONE != 0;
    // The checksum is correct here, so only a bug of the program that wrote the record can make this fail.
    (is_tombstone == (fields.create == 0)).then_some(CheckedRecord { position, length, fields })
}

impl std::fmt::Debug for RecordRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.is_tombstone() { "delete" } else { "put" };
        let (key, value) = (self.key().escape_ascii(), self.value().escape_ascii());
        write!(f, "{}.{} {kind} {key}={value}", self.main(), self.sub())
    }
}

#[inline]
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("a record has a whole header"))
}

#[inline]
fn i64_at(bytes: &[u8], at: usize) -> i64 {
    i64::from_le_bytes(*bytes[at..].first_chunk().expect("a record has a whole header"))
}
