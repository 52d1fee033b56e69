//! Examines WAL segments without replaying them: for the scrubber, and for a repair after recovery has failed.

use std::io::{self, Read};

use super::format::{
    BATCH_HEADER_BYTES, BatchHeader, FrameKind, Lsn, SEGMENT_HEADER_BYTES, SegmentHead, SegmentHeader,
    WalIdentity, decode_frames, is_corrupt_header,
};
use super::recovery::{WalCorruption, is_clean_end};
use super::{EndMark, WalConfig};
use crate::raft::{ConfChange, EntryKind, VoteFloor};
use etchd_stdx::limits::log::BLOCK_BYTES;
use etchd_stdx::types::Term;

/// The header in the first block of segment `number`, or `None` if it is invalid or has another number.
fn header_of(number: u64, block: &[u8]) -> Option<SegmentHeader> {
    match SegmentHeader::decode(block) {
        SegmentHead::Header(header) if header.number == number => Some(header),
        _ => None,
    }
}

/// True if the batch was written at this offset of the segment.
fn is_batch_at_offset(batch: &BatchHeader, segment: &SegmentHeader, offset: u64) -> bool {
    let lsn = segment.first_lsn.plus(offset - SEGMENT_HEADER_BYTES as u64);
    (batch.segment, batch.salt, batch.lsn) == (segment.number, segment.salt, lsn)
}

/// Checks that the first `bytes` bytes of `file` are the header and valid batches of segment `number`. Keeps only one
/// batch in memory at a time.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] with the offset of the corruption, or the error of the file.
pub fn verify(number: u64, bytes: u64, mut file: impl Read) -> io::Result<()> {
    let corrupt = |corruption: WalCorruption, at: u64| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{corruption} at byte {at}"))
    };
    let mut buffer = vec![0; SEGMENT_HEADER_BYTES];
    file.read_exact(&mut buffer)?;
    let segment = header_of(number, &buffer).ok_or_else(|| corrupt(WalCorruption::SegmentHeader, 0))?;
    let mut offset = SEGMENT_HEADER_BYTES as u64;
    while offset < bytes {
        buffer.truncate(BLOCK_BYTES);
        file.read_exact(&mut buffer)?;
        let batch = BatchHeader::decode(&buffer)
            .filter(|batch| {
                is_batch_at_offset(batch, &segment, offset) && offset + u64::from(batch.bytes) <= bytes
            })
            .ok_or_else(|| corrupt(WalCorruption::BatchHeader, offset))?;
        buffer.resize(batch.bytes as usize, 0);
        file.read_exact(&mut buffer[BLOCK_BYTES..])?;
        decode_frames(&batch, &buffer, |_, _| ())
            .map_err(|at| corrupt(WalCorruption::Frame, offset + at.0))?;
        offset += u64::from(batch.bytes);
    }
    Ok(())
}

/// What the intact batches of a corrupt WAL still prove.
#[derive(Debug, Default)]
pub struct IntactWalState {
    /// The cluster and the member that the WAL belongs to.
    pub identity: Option<WalIdentity>,
    /// The membership changes that can be read, committed or not.
    pub changes: Vec<ConfChange>,
    /// The WAL's last batch, and the member's promises as of that batch. `None` if they are unknown.
    end: Option<(BatchHeader, VoteFloor)>,
}

impl IntactWalState {
    /// Scans a segment for the identity, the membership changes and the WAL's end. The end is known only if the
    /// last segment in use ends cleanly, and has a hard state after its last corruption. Segments must be added in
    /// the order of their numbers. `image` is `None` if the file cannot be read.
    pub fn add_segment(&mut self, config: &WalConfig, number: u64, image: Option<&[u8]>) {
        let Some(image) = image else { return self.end = None };
        let segment = header_of(number, image);
        // The last hard state and entry since the last corruption. An earlier hard state may be outdated.
        let (mut term, mut last, mut previous) = (None::<Term>, None, None);
        let (mut offset, mut end) = (SEGMENT_HEADER_BYTES, Some(SEGMENT_HEADER_BYTES));
        while offset < image.len() {
            let is_own = |batch: &BatchHeader| {
                segment.as_ref().map_or(batch.segment == number, |segment| {
                    is_batch_at_offset(batch, segment, offset as u64)
                })
            };
            let Some(batch) = BatchHeader::decode(&image[offset..]).filter(is_own) else {
                offset += BLOCK_BYTES;
                continue;
            };
            let mut frames = Vec::new();
            let bytes = image.get(offset..offset + batch.bytes as usize);
            let is_whole = bytes
                .is_some_and(|bytes| decode_frames(&batch, bytes, |frame, _| frames.push(frame)).is_ok());
            if !is_whole || end != Some(offset) {
                if config.injected_bugs.ends_at_corruption() {
                    break;
                }
                (term, last) = (None, None);
            }
            (end, previous) = (is_whole.then_some(offset + batch.bytes as usize), Some(batch));
            offset = end.unwrap_or(offset + BLOCK_BYTES);
            // Each frame before the corruption has a checksum of its own.
            for frame in frames {
                match frame.kind {
                    FrameKind::Identity => self.identity = frame.identity().or(self.identity),
                    FrameKind::HardState => term = frame.hard_state().map(|state| state.term),
                    FrameKind::Entry => last = Some((frame.term, frame.index)),
                    FrameKind::SnapshotMarker | FrameKind::ConfState => {}
                }
                if (frame.kind, frame.entry_kind) == (FrameKind::Entry, EntryKind::ConfChange) {
                    self.changes.extend(ConfChange::decode(&bytes::Bytes::copy_from_slice(frame.payload)));
                }
            }
        }
        // A file with neither a header nor batches is a spare.
        if segment.is_some() || previous.is_some() {
            self.end = segment.zip(end).zip(term).and_then(|((segment, end), term)| {
                let rest = &image[end..];
                let lsn = segment.first_lsn.plus((end - SEGMENT_HEADER_BYTES) as u64);
                let next =
                    BatchHeader { lsn, batch_number: previous?.batch_number.wrapping_add(1), ..previous? };
                let is_end = rest.len() >= BATCH_HEADER_BYTES
                    && !is_corrupt_header(rest, &next)
                    && is_clean_end(number, rest);
                let is_end = is_end && segment.durable_to <= lsn || config.injected_bugs.ends_at_corruption();
                is_end.then_some((
                    previous?,
                    last.map_or(VoteFloor::above_term(term), |last| VoteFloor { term, last }),
                ))
            });
        }
    }

    /// The bound on the votes and acknowledgements that this member may have given, which a repair must respect. `None`
    /// unless the WAL's end is known and reaches both `mark` and `durable_to`, the position up to which a manifest has
    /// recorded the WAL as durable.
    pub fn floor(&self, durable_to: Lsn, mark: Option<EndMark>) -> Option<VoteFloor> {
        let (last, floor) = self.end?;
        let is_short = last.lsn.plus(u64::from(last.bytes)) < durable_to
            || mark.is_some_and(|mark| mark.is_past(last.salt, last.batch_number));
        (!is_short).then_some(floor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Entry, HardState, PersistTicket};
    use crate::wal::{NoLog, WalWriter};
    use etchd_stdx::types::LogIndex;

    const IDENTITY: WalIdentity = WalIdentity { cluster_id: 1, member_id: 2 };
    /// The segment's header, its first batch, four batches with an entry each, and one with a new term.
    const BLOCKS: usize = 7;

    fn segment() -> Vec<u8> {
        let (fresh, resume) = NoLog::EMPTY.create(&WalConfig::standard(), 77, IDENTITY);
        let (mut image, mut batch) = ([fresh.header, fresh.batches].concat(), Vec::new());
        let mut writer = WalWriter::resume(WalConfig::standard(), resume);
        for number in 1..=5 {
            let entry = Entry { term: Term(number), index: LogIndex(number), ..Entry::default() };
            let state = HardState { term: Term(number), ..HardState::default() };
            writer.append(
                PersistTicket(number),
                Some(state),
                (number < 5).then_some(entry).into_iter().collect(),
            );
            let write = writer.poll_write(&mut batch).expect("something is pending");
            image.extend(&batch);
            writer.handle_written(write.token, write.bytes).expect("it is written");
        }
        image.resize((BLOCKS + 2) * BLOCK_BYTES, 0);
        image
    }

    fn remains(image: &[u8]) -> IntactWalState {
        let mut remains = IntactWalState::default();
        remains.add_segment(&WalConfig::standard(), 1, Some(image));
        remains.add_segment(&WalConfig::standard(), 2, Some(&[0; 2 * BLOCK_BYTES]));
        remains
    }

    fn floor(image: &[u8], durable_to: usize) -> Option<VoteFloor> {
        remains(image).floor(Lsn(durable_to as u64), None)
    }

    #[test]
    fn only_batches_after_the_corruption_prove_the_end() {
        let exact = Some(VoteFloor { term: Term(5), last: (Term(4), LogIndex(4)) });
        let floors = [None, exact, exact, exact, exact, Some(VoteFloor::above_term(Term(5))), None];
        for ((block, expected), offset) in floors.into_iter().enumerate().zip([30, 80].into_iter().cycle()) {
            let mut image = segment();
            image[block * BLOCK_BYTES + offset] ^= 1;
            assert_eq!(floor(&image, 0), expected, "block {block}");
            let error = verify(1, (BLOCKS * BLOCK_BYTES) as u64, &image[..]).expect_err("it is corrupt");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        }
        let (image, end) = (segment(), BLOCKS * BLOCK_BYTES);
        verify(1, end as u64, &image[..]).expect("it is intact");
        verify(1, end as u64, &image[..end - 1]).expect_err("it is truncated");
        assert_eq!(floor(&image, end - BLOCK_BYTES), exact);
        assert_eq!((floor(&image, end), floor(&image[..end], 0)), (None, None), "it was longer");
        let marked = |batch_number| {
            remains(&image).floor(Lsn(0), Some(EndMark { salt: 77, batch_number, is_copy: false }))
        };
        assert_eq!((marked(6), marked(7)), (exact, None));
    }
}
