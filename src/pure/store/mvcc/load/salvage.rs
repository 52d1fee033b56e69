//! Recovers the readable records of a corrupt segment file.

use std::sync::Arc;

use crate::mvcc::records;
use crate::mvcc::segments::HistoryPosition;
use crate::revfile::{self, DeadRecords, HEADER_BYTES};
use etchd_stdx::append::{BufAppender, PageSource};
use etchd_stdx::flipped;
use etchd_stdx::types::Revision;

use super::CheckedImage;

/// The readable part of a segment.
pub struct SalvagedSegment {
    /// The records that are left, and the marks of the dead ones among them. `None` if no record is left.
    pub segment: Option<(CheckedImage, DeadRecords)>,
    /// The lost records, in file order.
    pub lost: Vec<LostRecords>,
    /// The number of records in which a single flipped bit was repaired.
    pub repaired: usize,
}

/// One or more records that can't be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostRecords {
    /// Where they begin in the file.
    pub offset: usize,
    /// Their length in the file.
    pub bytes: usize,
    /// The revision of the last readable record before them; 0 if there is none.
    pub after: Revision,
    /// The revision of the next readable record of the segment; `None` if there is none.
    pub before: Option<Revision>,
    /// The key and the revision of a record, if a single one is lost and both can still be read. They may be
    /// corrupt, too.
    pub change: Option<(Vec<u8>, Revision)>,
}

/// Recovers the readable records from `content`, the corrupt segment file number `file`, which should have
/// `expected` bytes. A record with a single flipped bit is repaired. `dead` marks the records that are not needed.
/// Only records after the previous segment `before` and up to the store's revision `newest` are accepted.
pub fn salvage_segment(
    file: u64,
    content: &[u8],
    expected: usize,
    dead: Option<&DeadRecords>,
    before: Option<&CheckedImage>,
    newest: Revision,
    pages: PageSource,
) -> SalvagedSegment {
    let content = &content[..content.len().min(expected)];
    let mut salvage = SegmentSalvage {
        content,
        newest,
        image: BufAppender::new(HEADER_BYTES + content.len(), pages),
        end: before.map_or_else(HistoryPosition::default, |before| before.last_record().position()),
        dead: DeadRecords::default(),
    };
    salvage.image.append(&[&revfile::header(file)]);
    let (mut lost, mut repaired, mut offset) = (Vec::new(), 0, HEADER_BYTES);
    while offset < expected {
        let is_dead = dead.is_some_and(|dead| dead.is_marked(offset));
        if let Some(length) = salvage.intact_length_at(offset) {
            salvage.keep_record(&content[offset..offset + length], is_dead);
            offset += length;
            continue;
        }
        // If the length is right, the record ends there. Otherwise it ends where the next one begins.
        let length = salvage.claimed_length_at(offset);
        let record = length.and_then(|length| repair(&content[offset..offset + length]));
        let (end, record) = match (record, length) {
            (Some(record), Some(length)) => (offset + length, Some(record)),
            _ => {
                let end = salvage.next_intact_offset(offset, length).unwrap_or(expected);
                (end, content.get(offset..end).and_then(repair))
            }
        };
        match record.filter(|record| salvage.can_follow_last_kept(record)) {
            Some(record) => {
                salvage.keep_record(&record, is_dead);
                repaired += 1;
            }
            // A single dead record is no loss.
            None if is_dead && length == Some(end - offset) => {}
            None => lost.push(LostRecords {
                offset,
                bytes: end - offset,
                after: salvage.end.main,
                before: salvage.intact_length_at(end).map(|_| records::peek(&content[end..]).0.main),
                change: content.get(offset..end).and_then(|record| salvage.key_and_revision_of(record)),
            }),
        }
        offset = end;
    }
    let SegmentSalvage { image, dead, .. } = salvage;
    // An image without records is not a valid segment.
    let segment = CheckedImage::new(file, Arc::clone(image.buffer())).ok().map(|image| (image, dead));
    SalvagedSegment { segment, lost, repaired }
}

/// A segment that is being read.
struct SegmentSalvage<'a> {
    content: &'a [u8],
    newest: Revision,
    /// A header, followed by the records that are kept.
    image: BufAppender,
    /// The position of the last one.
    end: HistoryPosition,
    /// Marks the dead ones among them.
    dead: DeadRecords,
}

impl SegmentSalvage<'_> {
    /// Returns the length of the record at an offset if it is intact and can follow the last one that was kept.
    fn intact_length_at(&self, offset: usize) -> Option<usize> {
        let bytes = self.content.get(offset..)?;
        // Checked first, because the checksum costs more.
        let (position, _) = bytes.get(..records::HEADER_BYTES).map(records::peek)?;
        (self.end < position && position.main <= self.newest).then_some(())?;
        records::check(bytes).map(|record| record.length)
    }

    /// The length that the record at an offset claims to have, if that fits in the file.
    fn claimed_length_at(&self, offset: usize) -> Option<usize> {
        let bytes = self.content.get(offset..)?;
        let (_, length) = bytes.get(..records::HEADER_BYTES).map(records::peek)?;
        (records::HEADER_BYTES < length && length <= bytes.len()).then_some(length)
    }

    /// The offset of the next intact record, or of the file's end, after the corrupt record at `offset` whose
    /// header claims `length`. If that length is wrong, searches byte by byte, and may mistake part of a lost
    /// record's value for a record. `None` if the search finds nothing.
    fn next_intact_offset(&self, offset: usize, length: Option<usize>) -> Option<usize> {
        let claimed = length.map(|length| offset + length);
        let claimed =
            claimed.filter(|end| *end == self.content.len() || self.intact_length_at(*end).is_some());
        claimed.or_else(|| (offset + 1..self.content.len()).find(|at| self.intact_length_at(*at).is_some()))
    }

    /// True if the record comes after the last one that was kept, and is not newer than the state.
    fn can_follow_last_kept(&self, record: &[u8]) -> bool {
        let position = records::peek(record).0;
        self.end < position && position.main <= self.newest
    }

    /// Appends a record to the salvaged segment.
    fn keep_record(&mut self, record: &[u8], is_dead: bool) {
        self.end = records::peek(record).0;
        let offset = self.image.append(&[record]);
        if is_dead {
            self.dead.mark(offset);
        }
    }

    /// The key and the revision of a corrupt record, if they look intact.
    fn key_and_revision_of(&self, record: &[u8]) -> Option<(Vec<u8>, Revision)> {
        let (position, length) = record.get(..records::HEADER_BYTES).map(records::peek)?;
        let is_possible = length == record.len() && self.end < position && position.main <= self.newest;
        let key = records::unchecked_key_at(record).filter(|key| is_possible && !key.is_empty())?;
        Some((key.to_vec(), position.main))
    }
}

/// Repairs a record with a single flipped bit or a wrong length field. `None` if it is corrupt in another way.
fn repair(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut record = bytes.to_vec();
    // The checksum does not cover the length, which is known here.
    record.get_mut(..4)?.copy_from_slice(&u32::try_from(bytes.len()).ok()?.to_le_bytes());
    let stored = u32::from_le_bytes(*record.get(records::CRC_AT..)?.first_chunk()?);
    let is_whole = flipped::repair(record.get_mut(records::SUB_AT..)?, stored, crc32c::crc32c)
        || records::check(&record).is_some();
    if is_whole {
        // The flipped bit may have been in the checksum.
        let checksum = crc32c::crc32c(&record[records::SUB_AT..]);
        record[records::CRC_AT..records::SUB_AT].copy_from_slice(&checksum.to_le_bytes());
    }
    (is_whole && records::check(&record).is_some()).then_some(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Store;
    use crate::mvcc::load::check::SegmentChecker;
    use etchd_stdx::append::AppendBuf;

    /// A segment with the keys `k1` to `k9` at the revisions 2 to 10, and where each record begins.
    fn segment() -> (Arc<AppendBuf>, Vec<usize>) {
        let mut store = Store::new(1);
        for count in 1..10 {
            store.put(format!("k{count}").as_bytes(), &[b'v'; 40], 0);
            store.end_txn();
        }
        let image = Arc::clone(&store.seal_for_checkpoint().segments[0].image);
        let mut offsets = Vec::new();
        assert_eq!(SegmentChecker::new(1).advance(0, image.bytes(), |offset, _| offsets.push(offset)), None);
        (image, offsets)
    }

    fn salvage(content: &[u8], expected: usize, dead: Option<&DeadRecords>) -> SalvagedSegment {
        salvage_segment(1, content, expected, dead, None, 10, PageSource::HEAP)
    }

    fn kept(salvaged: &SalvagedSegment) -> Vec<Revision> {
        let Some((image, _)) = &salvaged.segment else { return Vec::new() };
        let mut kept = Vec::new();
        let corruption = SegmentChecker::new(1)
            .advance(0, image.image.bytes(), |_, record| kept.push(record.position.main));
        assert_eq!(corruption, None);
        kept
    }

    #[test]
    fn a_flipped_bit_costs_nothing() {
        let (image, offsets) = segment();
        for bit in 8 * offsets[4]..8 * offsets[5] {
            let mut content = image.bytes().to_vec();
            content[bit / 8] ^= 1 << (bit % 8);
            let salvaged = salvage(&content, content.len(), None);
            assert_eq!((kept(&salvaged), salvaged.repaired), ((2..=10).collect(), 1), "bit {bit}");
            let (repaired, _) = salvaged.segment.expect("all records are there");
            assert!(repaired.image.bytes() == image.bytes(), "bit {bit}");
        }
        // The first page only identifies the file.
        let mut content = image.bytes().to_vec();
        content[..HEADER_BYTES].fill(0);
        assert_eq!(kept(&salvage(&content, content.len(), None)).len(), 9);
    }

    #[test]
    fn greater_corruption_is_named() {
        let (image, offsets) = segment();
        let lost = |change: &dyn Fn(&mut Vec<u8>), dead: Option<&DeadRecords>| {
            let mut content = image.bytes().to_vec();
            change(&mut content);
            let salvaged = salvage(&content, image.len(), dead);
            (kept(&salvaged), salvaged.lost)
        };
        let length = offsets[5] - offsets[4];
        // A part of a value is overwritten: the key is known.
        let value = |content: &mut Vec<u8>| content[offsets[5] - 20..offsets[5] - 4].fill(0);
        let expected = LostRecords {
            offset: offsets[4],
            bytes: length,
            after: 5,
            before: Some(7),
            change: Some((b"k5".to_vec(), 6)),
        };
        assert_eq!(lost(&value, None), (vec![2, 3, 4, 5, 7, 8, 9, 10], vec![expected.clone()]));
        // The record was dead.
        let mut dead = DeadRecords::default();
        dead.mark(offsets[4]);
        assert!(lost(&value, Some(&dead)).1.is_empty());
        // The end of one record and the beginning of the next are gone.
        let both = |content: &mut Vec<u8>| content[offsets[5] - 20..offsets[5] + 30].fill(0);
        let two = LostRecords { bytes: 2 * length, before: Some(8), change: None, ..expected.clone() };
        assert_eq!(lost(&both, None), (vec![2, 3, 4, 5, 8, 9, 10], vec![two]));
        // The file is truncated or empty.
        let cut = LostRecords { bytes: image.len() - offsets[4], before: None, change: None, ..expected };
        assert_eq!(lost(&|content| content.truncate(offsets[4] + 10), None), (vec![2, 3, 4, 5], vec![cut]));
        assert!(lost(&Vec::clear, None).0.is_empty());
    }
}
