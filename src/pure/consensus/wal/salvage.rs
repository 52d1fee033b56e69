//! Reads what is left of a corrupt WAL.
//!
//! Recovery rejects such a WAL, because a member must not forget its promises. No member continues a salvaged WAL,
//! so every intact entry counts, even after the corruption.

use std::collections::{BTreeMap, btree_map};

use bytes::Bytes;

use super::format::{
    BATCH_HEADER_BYTES, BatchHeader, FRAME_HEADER_BYTES, FrameKind, Lsn, SEGMENT_HEADER_BYTES, SegmentHead,
    SegmentHeader, WalFrame, WalIdentity, block_aligned, frame_bytes, frame_crc, frame_seed, is_zero,
    read_frame,
};
use super::{EndMark, RecoveryStart, SegmentBlock};
use crate::raft::{Entry, HardState};
use etchd_stdx::flipped;
use etchd_stdx::limits::log::BLOCK_BYTES;
use etchd_stdx::types::LogIndex;

/// What is left of a WAL.
#[derive(Debug, Default)]
pub struct SalvagedLog {
    /// The cluster and the member that the WAL belongs to.
    pub identity: Option<WalIdentity>,
    /// The newest hard state that can be read.
    pub hard_state: HardState,
    /// The entries by their indexes. Some may be missing.
    pub entries: BTreeMap<LogIndex, Entry>,
    /// The number of flipped bits that were corrected.
    pub repaired: usize,
    /// True if something after the last entry can't be read. Earlier losses show as gaps.
    pub is_cut: bool,
}

/// A segment of the WAL.
struct SalvagedWalSegment {
    number: u64,
    image: Bytes,
    /// The position of its first batch, if known from its header or from a batch.
    first_lsn: Option<Lsn>,
}

/// Reads whatever entries are intact from `start` on. `segments` are the whole files of the WAL directory. Single
/// flipped bits are corrected, and unreadable frames are skipped. `mark` is used only to detect a lost tail.
pub fn salvage(start: RecoveryStart, segments: Vec<SegmentBlock>, mark: Option<EndMark>) -> SalvagedLog {
    let mut segments: Vec<SalvagedWalSegment> = segments
        .into_iter()
        .map(|SegmentBlock { number, bytes }| SalvagedWalSegment {
            number,
            image: bytes.into(),
            first_lsn: None,
        })
        .collect();
    segments.sort_unstable_by_key(|segment| segment.number);
    let mut log = SalvagedLog::default();
    let mut durable_to = start.durable_to;
    let mut salt = None;
    for segment in &mut segments {
        let SegmentHead::Header(header) = SegmentHeader::decode(&segment.image) else { continue };
        if header.number == segment.number {
            segment.first_lsn = Some(header.first_lsn);
            durable_to = durable_to.max(header.durable_to);
            salt.get_or_insert(header.salt);
        }
    }
    for segment in &mut segments {
        // Without a header, the first batch that can be read says where the segment begins.
        let batch = || {
            let mut places = (SEGMENT_HEADER_BYTES..segment.image.len()).step_by(BLOCK_BYTES);
            places.find_map(|at| {
                let batch = BatchHeader::decode(&segment.image[at..])?;
                let is_own = batch.segment == segment.number && salt.is_none_or(|salt| salt == batch.salt);
                let before = (at - SEGMENT_HEADER_BYTES) as u64;
                if is_own { Some((batch.salt, Lsn(batch.lsn.0.checked_sub(before)?))) } else { None }
            })
        };
        if segment.first_lsn.is_none()
            && let Some((its_salt, first_lsn)) = batch()
        {
            segment.first_lsn = Some(first_lsn);
            salt.get_or_insert(its_salt);
        }
    }
    let Some(salt) = salt else { return log };
    let (mut read_to, mut last_batch) = (start.first_lsn, start.batch_number.saturating_sub(1));
    for (at, segment) in segments.iter().enumerate() {
        let Some(first_lsn) = segment.first_lsn else { continue };
        let end =
            segments[at + 1..].iter().filter_map(|later| later.first_lsn).min().unwrap_or(Lsn(u64::MAX));
        let mut offset = SEGMENT_HEADER_BYTES;
        while offset < segment.image.len() {
            let lsn = first_lsn.plus((offset - SEGMENT_HEADER_BYTES) as u64);
            if end <= lsn {
                break;
            }
            let place =
                BatchPosition { salt, segment: segment.number, lsn, image: segment.image.slice(offset..) };
            let was_cut = log.is_cut;
            log.is_cut |= read_to < lsn;
            let (bytes, is_read) = match place.header(&mut log.repaired) {
                _ if lsn < start.first_lsn => (BLOCK_BYTES, false),
                BatchHead::Other => (BLOCK_BYTES, false),
                BatchHead::Batch(header) => {
                    let read = place.read(header.used_bytes as usize, true, &mut log);
                    last_batch = header.batch_number;
                    log.is_cut |= read < header.used_bytes as usize;
                    durable_to = durable_to.max(header.durable_to.min(lsn));
                    (header.bytes as usize, true)
                }
                // The frames may be intact although the header is not.
                BatchHead::Corrupt => {
                    let read = place.read(usize::MAX, false, &mut log);
                    last_batch = last_batch.saturating_add(u64::from(read > 0));
                    (block_aligned(read).max(BLOCK_BYTES), read > 0)
                }
            };
            if is_read {
                read_to = read_to.max(lsn.plus(bytes as u64));
            } else {
                // Unused space is no loss unless a batch follows it.
                log.is_cut = was_cut;
            }
            offset += bytes;
        }
    }
    log.is_cut |= read_to < durable_to || mark.is_some_and(|mark| mark.is_past(salt, last_batch));
    log
}

/// A position in a segment where a batch may begin.
struct BatchPosition {
    salt: u64,
    segment: u64,
    lsn: Lsn,
    /// The rest of the segment from there on.
    image: Bytes,
}

/// What is found where a batch may begin.
enum BatchHead {
    /// The header of a batch.
    Batch(BatchHeader),
    /// Something that can't be read.
    Corrupt,
    /// Nothing, or a batch left over from before the file was recycled.
    Other,
}

impl BatchPosition {
    /// Classifies the bytes at this position. A header with one flipped bit is corrected, and counted in
    /// `repaired`.
    fn header(&self, repaired: &mut usize) -> BatchHead {
        let is_own = |header: &BatchHeader| {
            (header.segment, header.salt, header.lsn) == (self.segment, self.salt, self.lsn)
        };
        let Some(head) = self.image.get(..BATCH_HEADER_BYTES).filter(|head| !is_zero(head)) else {
            return BatchHead::Other;
        };
        if let Some(header) = BatchHeader::decode(head) {
            return if is_own(&header) { BatchHead::Batch(header) } else { BatchHead::Other };
        }
        let mut head = head.to_vec();
        let (stored, covered) = head.split_at_mut(4);
        let number = u32::from_le_bytes(*stored.first_chunk().expect("4 bytes"));
        let is_repaired = flipped::repair(covered, number, crc32c::crc32c);
        stored.copy_from_slice(&crc32c::crc32c(covered).to_le_bytes());
        match BatchHeader::decode(&head).filter(|header| is_repaired && is_own(header)) {
            Some(header) => {
                *repaired += 1;
                BatchHead::Batch(header)
            }
            None => BatchHead::Corrupt,
        }
    }

    /// Adds the batch's intact frames, up to the offset `used`, to `log`. Corrupt frames are repaired or skipped only
    /// if `has_header`, because only a valid header gives the batch's true length. Returns the end of the last frame,
    /// or 0 if there is neither a header nor a frame.
    fn read(&self, used: usize, has_header: bool, log: &mut SalvagedLog) -> usize {
        let used = used.min(self.image.len());
        let seed = frame_seed(self.salt, self.segment);
        let (mut at, mut end) = (BATCH_HEADER_BYTES, if has_header { BATCH_HEADER_BYTES } else { 0 });
        while at + FRAME_HEADER_BYTES <= used {
            let rest = self.image.slice(at..used);
            let checksum = |frame: &[u8]| frame_crc(seed, self.lsn.plus(at as u64), frame);
            let mut whole = intact_frame(&rest, checksum);
            if whole.is_none() && has_header {
                whole = repaired_frame(&rest, checksum);
                log.repaired += usize::from(whole.is_some());
            }
            if let Some(frame) = whole.as_ref().and_then(|bytes| read_frame(bytes)) {
                log.apply_frame(&frame);
                at += frame_bytes(frame.payload.len());
                end = at;
                continue;
            }
            // The length of a corrupt frame may still be right.
            match payload_bytes(&rest) {
                Some(length) if has_header && length < rest.len() => at += frame_bytes(length),
                _ => break,
            }
            log.is_cut = true;
        }
        end
    }
}

/// The payload length that a frame declares.
fn payload_bytes(frame: &[u8]) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(*frame.get(4..)?.first_chunk()?)).ok()
}

/// Returns the frame at the front of `rest`, without its padding, if its checksum matches.
fn intact_frame(rest: &Bytes, checksum: impl Fn(&[u8]) -> u32) -> Option<Bytes> {
    let end = FRAME_HEADER_BYTES + payload_bytes(rest)?;
    let stored = u32::from_le_bytes(*rest.first_chunk()?);
    (end <= rest.len() && checksum(&rest[4..end]) == stored).then(|| rest.slice(..end))
}

/// Returns the frame at the front of `rest` with one flipped bit corrected, or `None` if no single bit explains the
/// checksum mismatch.
fn repaired_frame(rest: &Bytes, checksum: impl Fn(&[u8]) -> u32) -> Option<Bytes> {
    let (stored, length) = (u32::from_le_bytes(*rest.first_chunk()?), payload_bytes(rest)?);
    let frame_of = |length: usize| rest.get(..FRAME_HEADER_BYTES + length).map(<[u8]>::to_vec);
    if let Some(mut frame) = frame_of(length)
        && flipped::repair(&mut frame[4..], stored, &checksum)
        && payload_bytes(&frame) == Some(length)
    {
        return Some(frame.into());
    }
    // The flipped bit may be in the length.
    (0..u32::BITS).find_map(|bit| {
        let length = u32::try_from(length).ok()? ^ 1 << bit;
        let mut frame = frame_of(usize::try_from(length).ok()?)?;
        frame[4..8].copy_from_slice(&length.to_le_bytes());
        (checksum(&frame[4..]) == stored).then(|| frame.into())
    })
}

impl SalvagedLog {
    /// Records an intact frame. An entry also clears `is_cut`, which covers only losses after the last entry.
    fn apply_frame(&mut self, frame: &WalFrame<'_>) {
        match frame.kind {
            FrameKind::Identity => self.identity = frame.identity().or(self.identity),
            FrameKind::HardState => self.hard_state = frame.hard_state().unwrap_or(self.hard_state),
            // Other indexes are impossible, and arithmetic on them would overflow.
            FrameKind::Entry if (1..u64::MAX).contains(&frame.index.0) => {
                // An entry replaces all previously written entries from its index on.
                drop(self.entries.split_off(&frame.index));
                let payload = Bytes::copy_from_slice(frame.payload);
                let entry = Entry { term: frame.term, index: frame.index, kind: frame.entry_kind, payload };
                self.entries.insert(frame.index, entry);
                self.is_cut = false;
            }
            FrameKind::Entry | FrameKind::SnapshotMarker | FrameKind::ConfState => {}
        }
    }

    /// The entries after `applied`, in their order.
    pub fn entries_after(&self, applied: LogIndex) -> btree_map::Range<'_, LogIndex, Entry> {
        self.entries.range(applied.next()..)
    }

    /// The first and the last index of each gap in the entries after `applied`. Committed entries that are missing
    /// at the end count as a gap.
    pub fn gaps_after(&self, applied: LogIndex) -> Vec<(LogIndex, LogIndex)> {
        let mut gaps = Vec::new();
        let mut next = applied.next();
        let committed = LogIndex(self.hard_state.commit.0.saturating_add(1));
        for index in self.entries_after(applied).map(|(index, _)| *index).chain([committed]) {
            if next < index {
                gaps.push((next, LogIndex(index.0 - 1)));
            }
            next = next.max(LogIndex(index.0.saturating_add(1)));
        }
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{EntryKind, MemberId, PersistTicket};
    use crate::wal::{NoLog, WalConfig, WalWriter};
    use etchd_stdx::types::Term;

    const ENTRIES: u64 = 9;

    /// The first blocks of a segment with the entries 1 to 9, and the byte range of the batch with entry 5.
    fn segment() -> (Vec<u8>, std::ops::Range<usize>) {
        segment_with(ENTRIES)
    }

    /// Like [`segment`], but the batches after the entry `last` hold only a new term.
    fn segment_with(last: u64) -> (Vec<u8>, std::ops::Range<usize>) {
        let identity = WalIdentity { cluster_id: 1, member_id: 2 };
        let (fresh, resume) = NoLog::EMPTY.create(&WalConfig::standard(), 77, identity);
        let mut image = [fresh.header, fresh.batches].concat();
        let mut writer = WalWriter::resume(WalConfig::standard(), resume);
        let mut place = 0..0;
        for index in 1..=ENTRIES {
            let payload = Bytes::from(vec![index as u8; 20]);
            let entry = Entry { term: Term(3), index: LogIndex(index), kind: EntryKind::Normal, payload };
            let state = HardState { term: Term(3), vote: MemberId(2), commit: LogIndex(index - 1) };
            match index <= last {
                true => writer.append(PersistTicket(index), Some(state), vec![entry]),
                false => {
                    let state = HardState { term: Term(index), commit: LogIndex(last - 1), ..state };
                    writer.append(PersistTicket(index), Some(state), Vec::new());
                }
            }
            let mut batch = Vec::new();
            let write = writer.poll_write(&mut batch).expect("there is an entry");
            assert_eq!(write.offset as usize, image.len());
            if index == 5 {
                place = image.len()
                    ..image.len() + BatchHeader::decode(&batch).expect("it is whole").used_bytes as usize;
            }
            image.extend(batch);
            writer.handle_written(write.token, write.bytes).expect("it is written");
        }
        image.resize(image.len() + 4 * BLOCK_BYTES, 0);
        (image, place)
    }

    fn read(image: &[u8]) -> (SalvagedLog, Vec<u64>) {
        let log =
            salvage(RecoveryStart::WHOLE, vec![SegmentBlock { number: 1, bytes: image.to_vec() }], None);
        let indexes = log.entries_after(LogIndex(0)).map(|(index, _)| index.0).collect();
        (log, indexes)
    }

    #[test]
    fn a_flipped_bit_costs_nothing() {
        let (image, place) = segment();
        let (whole, all) = read(&image);
        assert_eq!((all.len() as u64, whole.repaired, whole.is_cut), (ENTRIES, 0, false));
        assert_eq!(whole.identity, Some(WalIdentity { cluster_id: 1, member_id: 2 }));
        for bit in 8 * place.start..8 * place.end {
            let mut corrupt = image.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            let (log, _) = read(&corrupt);
            // The padding between frames holds nothing.
            assert!(log.entries == whole.entries && log.repaired <= 1 && !log.is_cut, "bit {bit}: {log:?}");
        }
    }

    #[test]
    fn entries_behind_the_corruption_are_read() {
        let (image, place) = segment();
        let with = |change: &dyn Fn(&mut Vec<u8>)| {
            let mut corrupt = image.clone();
            change(&mut corrupt);
            let (log, indexes) = read(&corrupt);
            (indexes.len() as u64, log.gaps_after(LogIndex(0)), log.is_cut)
        };
        let lost = |first, last| vec![(LogIndex(first), LogIndex(last))];
        // A payload is overwritten, and then the whole batch.
        let payload = |image: &mut Vec<u8>| image[place.end - 20..place.end - 8].fill(9);
        assert_eq!(with(&payload), (ENTRIES - 1, lost(5, 5), false));
        assert_eq!(with(&|image| image[place.clone()].fill(9)), (ENTRIES - 1, lost(5, 5), false));
        // Only a header is gone: that of the batch, or that of the segment.
        assert_eq!(with(&|image| image[place.start..place.start + 50].fill(9)), (ENTRIES, vec![], false));
        assert_eq!(with(&|image| image[..100].fill(9)), (ENTRIES, vec![], false));
        // The file is truncated. The last readable entry determines which ones were committed.
        assert_eq!(with(&|image| image.truncate(place.start)), (4, vec![], false));
        assert_eq!(with(&|image| image.truncate(place.end - 20)), (4, vec![], true));
    }

    #[test]
    fn a_lost_last_entry_is_noticed_although_later_batches_are_intact() {
        let (image, place) = segment_with(5);
        assert!(!read(&image).0.is_cut);
        for lost in [place.clone(), place.end - 20..place.end - 8] {
            let mut corrupt = image.clone();
            corrupt[lost.clone()].fill(0);
            let (log, indexes) = read(&corrupt);
            assert!(log.is_cut || !log.gaps_after(LogIndex(0)).is_empty(), "{lost:?}: {indexes:?}");
        }
    }

    #[test]
    fn a_batch_counts_only_at_its_own_place() {
        let (mut image, place) = segment();
        let elsewhere = image.len() - BLOCK_BYTES;
        image.copy_within(place, elsewhere);
        assert_eq!(read(&image).1.len() as u64, ENTRIES);
    }
}
