//! The WAL's byte format: segment headers, batch headers and frames. `schema/disk/wal.md` describes it on one
//! page.
//!
//! All numbers are little-endian, and every checksum is a CRC-32C. No function here panics on bytes read from
//! disk. The encoders assert the writer's guarantees.

use bytes::Bytes;

use crate::raft::{Entry, EntryKind, HardState, MemberId};
use etchd_stdx::crc;
use etchd_stdx::limits::log::{BLOCK_BYTES, ENTRY_BYTES_MAX};
use etchd_stdx::types::{LogIndex, Term};

/// A byte position in the WAL, counted across all segments without their header blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

impl Lsn {
    /// Returns the position `bytes` further on.
    pub fn plus(self, bytes: u64) -> Lsn {
        Lsn(self.0.checked_add(bytes).expect("the log ends before 2^64 bytes"))
    }
}

/// The cluster and the member that a WAL belongs to. The first frame of every segment holds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalIdentity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
}

/// The format version that this code writes, and the only one that it reads.
pub const FORMAT_VERSION: u32 = 1;
/// The segment number reserved for the repair marker in the WAL directory.
pub const REPAIR_SEGMENT: u64 = 0;
/// The format version in the header of that marker.
const REPAIR_VERSION: u32 = 2;
/// Bytes of the header's block at the start of a segment. The batches follow it.
pub const SEGMENT_HEADER_BYTES: usize = BLOCK_BYTES;
/// Bytes of a batch's header.
pub(crate) const BATCH_HEADER_BYTES: usize = 64;
/// Bytes of a frame's header.
pub(crate) const FRAME_HEADER_BYTES: usize = 32;
/// Bytes of the frame of a hard state.
pub(crate) const HARD_STATE_FRAME_BYTES: usize = FRAME_HEADER_BYTES + 8;
/// Bytes of the frame of an identity.
pub(crate) const IDENTITY_FRAME_BYTES: usize = FRAME_HEADER_BYTES + 16;

const SEGMENT_MAGIC: [u8; 8] = *b"etchdWAL";
const BATCH_MAGIC: u32 = u32::from_le_bytes(*b"eBat");
/// No WAL ever reaches this position, so a header that claims a greater one is invalid. The limit keeps sums of
/// numbers read from disk from overflowing.
const LSN_MAX: Lsn = Lsn(1 << 62);
const FRAME_ALIGN: usize = 8;
/// The smallest number of bytes that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// Rounds `bytes` up to whole blocks.
pub(crate) fn block_aligned(bytes: usize) -> usize {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// The size on disk of a frame with this payload, including its header and padding.
pub(crate) fn frame_bytes(payload_bytes: usize) -> usize {
    (FRAME_HEADER_BYTES + payload_bytes).next_multiple_of(FRAME_ALIGN)
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"))
}

fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

fn length_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("lengths in the log have 32 bits")
}

/// Returns true if every byte is 0. It compares whole blocks because recovery checks all padding.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    bytes.chunks(BLOCK_BYTES).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// The header of a segment. A readable header is itself a claim: everything below `durable_to` was synced
/// before the header was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// The segment's number, which is also in its file's name.
    pub number: u64,
    /// A random number unique to each data directory. It keeps client payloads from imitating a batch.
    pub salt: u64,
    /// Position of the segment's first batch. The segment overrides this position and everything after it in
    /// segments with lower numbers.
    pub first_lsn: Lsn,
    /// The index that the first entry appended to this segment is expected to have.
    pub first_index: LogIndex,
    /// Equals `first_lsn`, or the end of the batches that were written before the header (see
    /// [`BATCH_EARLY`]).
    pub durable_to: Lsn,
    /// The file's minimum size, which distinguishes a truncated segment from a full one. 0 if a release up to 0.6
    /// wrote the header.
    pub file_bytes: u64,
}

/// The result of reading the first block of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentHead {
    /// A header of this format.
    Header(SegmentHeader),
    /// An intact header of another format version.
    OtherVersion(u32),
    /// There is no valid header: the segment was never used, or the header is torn or corrupt.
    None,
}

impl SegmentHeader {
    /// Writes the header block. The magic, the version and the checksum (over the rest of the block) keep their
    /// offsets in every future version.
    pub(crate) fn encode(&self, block: &mut [u8]) {
        assert_eq!(block.len(), SEGMENT_HEADER_BYTES, "the header fills one block");
        assert!(self.first_lsn <= self.durable_to, "a claim covers at least what is before the segment");
        block.fill(0);
        block[..8].copy_from_slice(&SEGMENT_MAGIC);
        put_u32(block, 8, FORMAT_VERSION);
        put_u64(block, 16, self.number);
        put_u64(block, 24, self.salt);
        put_u64(block, 32, self.first_lsn.0);
        put_u64(block, 40, self.first_index.0);
        put_u64(block, 48, self.durable_to.0);
        put_u64(block, 56, self.file_bytes);
        let crc = segment_header_crc(block);
        put_u32(block, 12, crc);
    }

    /// Reads the first block of a segment.
    pub(crate) fn decode(block: &[u8]) -> SegmentHead {
        let Some(block) = block.get(..SEGMENT_HEADER_BYTES) else { return SegmentHead::None };
        if block[..8] != SEGMENT_MAGIC || u32_at(block, 12) != segment_header_crc(block) {
            return SegmentHead::None;
        }
        let version = u32_at(block, 8);
        if version != FORMAT_VERSION {
            return SegmentHead::OtherVersion(version);
        }
        let header = SegmentHeader {
            number: u64_at(block, 16),
            salt: u64_at(block, 24),
            first_lsn: Lsn(u64_at(block, 32)),
            first_index: LogIndex(u64_at(block, 40)),
            durable_to: Lsn(u64_at(block, 48)),
            file_bytes: u64_at(block, 56),
        };
        if header.first_lsn.max(header.durable_to) > LSN_MAX {
            return SegmentHead::None;
        }
        SegmentHead::Header(header)
    }
}

/// The first block of the repair marker: a segment header with only its version set.
pub fn repair_header() -> Vec<u8> {
    let mut block = vec![0; SEGMENT_HEADER_BYTES];
    block[..8].copy_from_slice(&SEGMENT_MAGIC);
    put_u32(&mut block, 8, REPAIR_VERSION);
    let crc = segment_header_crc(&block);
    put_u32(&mut block, 12, crc);
    block
}

fn segment_header_crc(block: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&block[..12]), &block[16..])
}

/// Marks a batch that recovery wrote before its segment's header. Such a batch does not count unless the
/// segment has a header. A batch without this flag proves that there was a header.
pub(crate) const BATCH_EARLY: u32 = 1;

/// The header of a batch. A batch is written at once, and is valid as a whole or not at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchHeader {
    /// Bytes of the batch on disk, with its header and padding: a multiple of the block size.
    pub bytes: u32,
    /// Bytes of the batch that hold the header and the frames. Zeros follow them.
    pub used_bytes: u32,
    /// Number of the segment that the batch is in.
    pub segment: u64,
    /// The data directory's salt.
    pub salt: u64,
    /// Position of this header in the WAL.
    pub lsn: Lsn,
    /// Batches are numbered consecutively, from 1.
    pub batch_number: u64,
    /// Everything below this position was synced when the batch was formed.
    pub durable_to: Lsn,
    /// Number of frames in the batch.
    pub frames: u32,
    /// [`BATCH_EARLY`] or 0.
    pub flags: u32,
}

impl BatchHeader {
    /// Writes the header over the first bytes of a batch.
    pub(crate) fn encode(&self, batch: &mut [u8]) {
        put_u32(batch, 4, BATCH_MAGIC);
        put_u32(batch, 8, self.bytes);
        put_u32(batch, 12, self.used_bytes);
        put_u64(batch, 16, self.segment);
        put_u64(batch, 24, self.salt);
        put_u64(batch, 32, self.lsn.0);
        put_u64(batch, 40, self.batch_number);
        put_u64(batch, 48, self.durable_to.0);
        put_u32(batch, 56, self.frames);
        put_u32(batch, 60, self.flags);
        let crc = crc32c::crc32c(&batch[4..BATCH_HEADER_BYTES]);
        put_u32(batch, 0, crc);
    }

    /// Reads a header. Returns `None` if the bytes are not a header, or if its fields are invalid at any position.
    /// The caller checks segment, salt and position against where the header was found.
    pub(crate) fn decode(bytes: &[u8]) -> Option<BatchHeader> {
        let head = bytes.get(..BATCH_HEADER_BYTES)?;
        if u32_at(head, 4) != BATCH_MAGIC || u32_at(head, 0) != crc32c::crc32c(&head[4..]) {
            return None;
        }
        let header = BatchHeader {
            bytes: u32_at(head, 8),
            used_bytes: u32_at(head, 12),
            segment: u64_at(head, 16),
            salt: u64_at(head, 24),
            lsn: Lsn(u64_at(head, 32)),
            batch_number: u64_at(head, 40),
            durable_to: Lsn(u64_at(head, 48)),
            frames: u32_at(head, 56),
            flags: u32_at(head, 60),
        };
        let (whole, used) = (header.bytes as usize, header.used_bytes as usize);
        let sizes_hold = whole.is_multiple_of(BLOCK_BYTES) && BATCH_HEADER_BYTES <= used && used <= whole;
        let positions_hold = header.lsn.max(header.durable_to) <= LSN_MAX;
        (sizes_hold && positions_hold && header.flags & !BATCH_EARLY == 0).then_some(header)
    }
}

/// The kind of a frame, as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FrameKind {
    /// A Raft entry with its term, index, kind and payload.
    Entry = 1,
    /// A hard state: the term, the commit index (stored as the frame's index) and the vote (8 bytes of
    /// payload).
    HardState = 2,
    /// A snapshot covers everything up to this term and index. This version does not write such frames.
    SnapshotMarker = 3,
    /// A raftpb.ConfState as of the frame's index. This version does not write such frames.
    ConfState = 4,
    /// The cluster's id and the member's id, 8 bytes each.
    Identity = 5,
}

impl FrameKind {
    fn from_u8(number: u8) -> Option<FrameKind> {
        match number {
            1 => Some(FrameKind::Entry),
            2 => Some(FrameKind::HardState),
            3 => Some(FrameKind::SnapshotMarker),
            4 => Some(FrameKind::ConfState),
            5 => Some(FrameKind::Identity),
            _ => None,
        }
    }
}

/// A frame that borrows its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalFrame<'a> {
    /// The frame's kind.
    pub kind: FrameKind,
    /// The raftpb.EntryType of an entry, and 0 for other frames.
    pub entry_kind: EntryKind,
    /// The term; its meaning depends on the kind.
    pub term: Term,
    /// The index; its meaning depends on the kind.
    pub index: LogIndex,
    /// The payload; its content depends on the kind.
    pub payload: &'a [u8],
}

impl<'a> WalFrame<'a> {
    /// Builds the frame of an entry.
    pub(crate) fn of_entry(entry: &'a Entry) -> WalFrame<'a> {
        WalFrame {
            kind: FrameKind::Entry,
            entry_kind: entry.kind,
            term: entry.term,
            index: entry.index,
            payload: &entry.payload,
        }
    }

    /// Builds a frame of any kind except an entry.
    pub(crate) fn other(kind: FrameKind, term: Term, index: LogIndex, payload: &'a [u8]) -> WalFrame<'a> {
        WalFrame { kind, entry_kind: EntryKind::Normal, term, index, payload }
    }

    /// Reads the hard state from a frame of that kind. Returns `None` if the payload has another length.
    pub(crate) fn hard_state(&self) -> Option<HardState> {
        let vote = MemberId(u64::from_le_bytes(self.payload.try_into().ok()?));
        Some(HardState { term: self.term, vote, commit: self.index })
    }

    /// Reads the identity from a frame of that kind. Returns `None` if the payload has another length.
    pub(crate) fn identity(&self) -> Option<WalIdentity> {
        (self.payload.len() == 16)
            .then(|| WalIdentity { cluster_id: u64_at(self.payload, 0), member_id: u64_at(self.payload, 8) })
    }
}

/// Returns the initial CRC value for a segment's frames, which binds them to the data directory and the segment.
pub(crate) fn frame_seed(salt: u64, segment: u64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), &segment.to_le_bytes())
}

/// Encodes a batch into the caller's buffer.
pub(crate) struct BatchEncoder<'a> {
    out: &'a mut [u8],
    header: BatchHeader,
    seed: u32,
    at: usize,
}

impl<'a> BatchEncoder<'a> {
    /// Begins a batch in `out`, which has exactly the batch's size. The sizes and the number of frames in
    /// `header` are filled in by [`BatchEncoder::finish`].
    pub(crate) fn new(out: &'a mut [u8], header: BatchHeader) -> BatchEncoder<'a> {
        assert!(!out.is_empty() && out.len().is_multiple_of(BLOCK_BYTES), "a batch is whole blocks");
        let seed = frame_seed(header.salt, header.segment);
        BatchEncoder { out, header, seed, at: BATCH_HEADER_BYTES }
    }

    /// Appends a frame. The caller has made sure that it fits.
    pub(crate) fn push(&mut self, frame: &WalFrame<'_>) {
        assert!(frame.payload.len() <= ENTRY_BYTES_MAX, "the payload fits the format");
        let end = FRAME_HEADER_BYTES + frame.payload.len();
        let padded = frame_bytes(frame.payload.len());
        let out = &mut self.out[self.at..self.at + padded];
        put_u32(out, 4, length_u32(frame.payload.len()));
        out[8] = frame.kind as u8;
        out[9] = frame.entry_kind as u8;
        out[10..16].fill(0);
        put_u64(out, 16, frame.term.0);
        put_u64(out, 24, frame.index.0);
        out[FRAME_HEADER_BYTES..end].copy_from_slice(frame.payload);
        out[end..].fill(0);
        let crc = frame_crc(self.seed, self.header.lsn.plus(self.at as u64), &out[4..end]);
        put_u32(out, 0, crc);
        self.at += padded;
        self.header.frames += 1;
    }

    /// Ends the batch: fills the rest with zeros and writes the header in front.
    pub(crate) fn finish(mut self) -> BatchHeader {
        self.out[self.at..].fill(0);
        self.header.bytes = length_u32(self.out.len());
        self.header.used_bytes = length_u32(self.at);
        self.header.encode(self.out);
        self.header
    }
}

/// Reads a frame, without its padding, whose checksum has been verified. `None` if this version does not know its
/// kind.
pub(super) fn read_frame(frame: &[u8]) -> Option<WalFrame<'_>> {
    let (head, payload) = frame.split_at_checked(FRAME_HEADER_BYTES)?;
    let (kind, entry_kind) = FrameKind::from_u8(head[8]).zip(EntryKind::from_u64(u64::from(head[9])))?;
    let (term, index) = (Term(u64_at(head, 16)), LogIndex(u64_at(head, 24)));
    is_zero(&head[10..16]).then_some(WalFrame { kind, entry_kind, term, index, payload })
}

/// The checksum of a frame at this position. It covers everything after the checksum itself.
pub(super) fn frame_crc(seed: u32, lsn: Lsn, rest_of_frame: &[u8]) -> u32 {
    crc::append(seed, &[&lsn.0.to_le_bytes(), rest_of_frame])
}

/// The offset, from the batch's start, at which a batch with a valid header is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BrokenAt(pub u64);

/// Passes each frame of a batch to `each`, with the offset of the frame's payload. The header was accepted
/// before, and `batch` holds all bytes of the batch. The caller must not act on any frame before this
/// function has succeeded.
///
/// # Errors
/// The first offset at which the batch is broken.
pub(crate) fn decode_frames<'a>(
    header: &BatchHeader,
    batch: &'a [u8],
    each: impl FnMut(WalFrame<'a>, usize),
) -> Result<(), BrokenAt> {
    walk_frames(header, batch, true, each)
}

/// Like [`decode_frames`], but verifies the frames' checksums only if `checked`. Only an injected bug passes false.
pub(super) fn walk_frames<'a>(
    header: &BatchHeader,
    batch: &'a [u8],
    checked: bool,
    mut each: impl FnMut(WalFrame<'a>, usize),
) -> Result<(), BrokenAt> {
    assert_eq!(batch.len(), header.bytes as usize, "the caller cuts the batch out");
    let seed = frame_seed(header.salt, header.segment);
    let used = header.used_bytes as usize;
    let mut at = BATCH_HEADER_BYTES;
    for _ in 0..header.frames {
        let broken = BrokenAt(at as u64);
        let rest = &batch[at..used];
        if rest.len() < FRAME_HEADER_BYTES {
            return Err(broken);
        }
        let payload_bytes = u32_at(rest, 4) as usize;
        // Checked before any addition, so that a length from the disk cannot overflow.
        if payload_bytes > rest.len() - FRAME_HEADER_BYTES {
            return Err(broken);
        }
        let (end, padded) = (FRAME_HEADER_BYTES + payload_bytes, frame_bytes(payload_bytes));
        if padded > rest.len()
            || checked && u32_at(rest, 0) != frame_crc(seed, header.lsn.plus(at as u64), &rest[4..end])
        {
            return Err(broken);
        }
        let Some(frame) = read_frame(&rest[..end]) else {
            return Err(broken);
        };
        if !is_zero(&rest[end..padded]) {
            return Err(broken);
        }
        each(frame, at + FRAME_HEADER_BYTES);
        at += padded;
    }
    if at == used && is_zero(&batch[at..]) { Ok(()) } else { Err(BrokenAt(at as u64)) }
}

/// Returns true if the broken part of a batch with a valid header is in the header's own sector. Sector writes are
/// atomic, so a power failure cannot have caused this: the batch was complete, and was corrupted later.
pub(super) fn is_corrupt_in_first_sector(header: &BatchHeader, batch: &[u8], broken: BrokenAt) -> bool {
    let (at, used) = (broken.0 as usize, header.used_bytes as usize);
    if at >= SECTOR_BYTES {
        return false;
    }
    let Some(sector) = batch.get(..SECTOR_BYTES) else { return false };
    if at == used {
        // All frames are intact, so the padding is what is broken.
        return !is_zero(&sector[at..]);
    }
    // Bytes 4 to 8 of a frame hold the length of its payload.
    let frame_end =
        sector.get(at + 4..at + 8).map(|length| at + FRAME_HEADER_BYTES + u32_at(length, 0) as usize);
    used <= SECTOR_BYTES || frame_end.is_some_and(|end| end <= SECTOR_BYTES)
}

/// True if `bytes` start with a corrupt copy of the `expected` batch header: the checksum is wrong, but at most one of
/// the predictable fields differs. Neither stale data nor a torn write looks like this, because sector writes are
/// atomic.
pub(super) fn is_corrupt_header(bytes: &[u8], expected: &BatchHeader) -> bool {
    let Some(head) = bytes.get(..BATCH_HEADER_BYTES) else { return false };
    let agree = [
        u32_at(head, 4) == BATCH_MAGIC,
        u64_at(head, 16) == expected.segment,
        u64_at(head, 24) == expected.salt,
        u64_at(head, 32) == expected.lsn.0,
        u64_at(head, 40) == expected.batch_number,
    ];
    let is_whole = u32_at(head, 0) == crc32c::crc32c(&head[4..]);
    // The checksum is wrong, and at most one of the known fields differs.
    !is_whole && agree.iter().filter(|agrees| **agrees).count() + 1 >= agree.len()
}

/// Decodes a batch that the writer has formed: its entries in order, and the hard state if there is one. Returns
/// `None` if the bytes are a segment header instead.
pub fn batch_contents(batch: &[u8]) -> Option<(Vec<Entry>, Option<HardState>)> {
    let header = BatchHeader::decode(batch)?;
    let (mut entries, mut hard_state) = (Vec::new(), None);
    decode_frames(&header, batch, |frame, _| match frame.kind {
        FrameKind::Entry => {
            let payload = Bytes::copy_from_slice(frame.payload);
            entries.push(Entry { term: frame.term, index: frame.index, kind: frame.entry_kind, payload });
        }
        FrameKind::HardState => hard_state = frame.hard_state(),
        FrameKind::SnapshotMarker | FrameKind::ConfState | FrameKind::Identity => {}
    })
    .expect("the writer's own batch is whole");
    Some((entries, hard_state))
}
