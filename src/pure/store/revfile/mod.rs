//! The revision file: segments of records in the order of their revisions, with the same layout in memory and
//! on disk.
//!
//! Owns: the first page of a segment, and the marks of the dead records in it.
//! Takes: file numbers, and bytes that were read.
//! Gives: pages and validation results.
//! Always true: each byte of a segment has the same offset in memory and in its file. A file never changes
//! once a checkpoint names it, so dead records are marked outside of it.
//! Not here: the records themselves (`store::mvcc`), and which files belong together (`state::checkpoint`).
//!
//! `schema/disk/records.md` describes the layout.

/// Bytes of the page with the header, at the start of a segment.
pub const PAGE_BYTES: usize = 4_096;

/// Offset of the first record. The model checker counts each byte of memory, so it runs without the header's
/// page.
pub const HEADER_BYTES: usize = if cfg!(etchd_loom) { 0 } else { PAGE_BYTES };

/// The format version that this code writes, and the only one that it reads.
pub const FORMAT_VERSION: u32 = 1;

/// The minimum size of a record in bytes. At most one record begins in each piece of this size.
pub const RECORD_BYTES_MIN: usize = 24;

const MAGIC: [u8; 8] = *b"etchdREV";

/// Why the first page of a file is not the header of the expected segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// There is no header, or it is corrupt.
    Corrupt,
    /// The file was written in another version of the format.
    OtherVersion(u32),
    /// The file is a segment with another number.
    OtherFile(u64),
}

/// Returns the first page of the segment with this file number.
pub fn header(file: u64) -> [u8; PAGE_BYTES] {
    let mut page = [0; PAGE_BYTES];
    page[..8].copy_from_slice(&MAGIC);
    page[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    page[16..24].copy_from_slice(&file.to_le_bytes());
    let crc = header_crc(&page);
    page[12..16].copy_from_slice(&crc.to_le_bytes());
    page
}

/// Checks whether `page` is the first page of the segment with this file number.
///
/// # Errors
/// The reason why it is not.
pub fn check_header(page: &[u8], file: u64) -> Result<(), HeaderError> {
    let page = page.get(..PAGE_BYTES).ok_or(HeaderError::Corrupt)?;
    let number = |at: usize| u32::from_le_bytes(page[at..at + 4].try_into().expect("4 bytes"));
    if page[..8] != MAGIC || number(12) != header_crc(page) {
        return Err(HeaderError::Corrupt);
    }
    if number(8) != FORMAT_VERSION {
        return Err(HeaderError::OtherVersion(number(8)));
    }
    match u64::from_le_bytes(page[16..24].try_into().expect("8 bytes")) {
        found if found == file => Ok(()),
        found => Err(HeaderError::OtherFile(found)),
    }
}

/// The checksum of a header page, without the four bytes that store it.
fn header_crc(page: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&page[..12]), &page[16..])
}

/// The dead records of a segment. There is one bit for each piece of [`RECORD_BYTES_MIN`] bytes, which is set
/// if a dead record begins in that piece.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadRecords {
    bits: Vec<u8>,
}

impl DeadRecords {
    /// Reads the marks that [`DeadRecords::as_bytes`] returned.
    pub fn from_bytes(bytes: &[u8]) -> DeadRecords {
        DeadRecords { bits: bytes.to_vec() }
    }

    /// Returns the bits, beginning with the lowest one of each byte.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bits
    }

    /// Encodes the marks as a list, which is shorter than the bitmap where records are long. Each mark becomes a
    /// varint: the number of clear bits since the previous mark.
    pub fn to_list(&self) -> Vec<u8> {
        let (mut list, mut next) = (Vec::new(), 0);
        for (at, bytes) in self.bits.chunks(8).enumerate() {
            let whole = bytes.first_chunk().map(|whole| u64::from_le_bytes(*whole));
            let mut word =
                whole.unwrap_or_else(|| bytes.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)));
            while word != 0 {
                let piece = 64 * at + word.trailing_zeros() as usize;
                let mut gap = piece - std::mem::replace(&mut next, piece + 1);
                while gap >= 0x80 {
                    list.push(gap as u8 | 0x80);
                    gap >>= 7;
                }
                list.push(gap as u8);
                word &= word - 1;
            }
        }
        list
    }

    /// Parses a list from [`DeadRecords::to_list`]. Returns `None` if it is truncated, or marks something beyond a
    /// segment of `segment_bytes`.
    pub fn from_list(list: &[u8], segment_bytes: u32) -> Option<DeadRecords> {
        let (mut dead, mut offset, mut shift) = (DeadRecords::default(), HEADER_BYTES, 0);
        for byte in list {
            if shift > 28 {
                return None;
            }
            offset += usize::from(byte & 0x7f).checked_shl(shift)? * RECORD_BYTES_MIN;
            (offset < segment_bytes as usize).then_some(())?;
            shift += 7;
            if byte & 0x80 == 0 {
                dead.mark(offset);
                offset += RECORD_BYTES_MIN;
                shift = 0;
            }
        }
        (shift == 0).then_some(dead)
    }

    /// Marks the record that begins at `offset`.
    pub fn mark(&mut self, offset: usize) {
        let (byte, bit) = DeadRecords::byte_and_bit(offset);
        if self.bits.len() <= byte {
            self.bits.resize(byte + 1, 0);
        }
        self.bits[byte] |= 1 << bit;
    }

    /// Returns true if the record that begins at `offset` is marked.
    pub fn is_marked(&self, offset: usize) -> bool {
        let (byte, bit) = DeadRecords::byte_and_bit(offset);
        self.bits.get(byte).is_some_and(|bits| bits >> bit & 1 == 1)
    }

    /// The (byte index, bit index) in the bitmap of the record at this file offset.
    fn byte_and_bit(offset: usize) -> (usize, usize) {
        let piece = (offset - HEADER_BYTES) / RECORD_BYTES_MIN;
        (piece / 8, piece % 8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_known_by_its_number() {
        let page = header(7);
        assert_eq!(check_header(&page, 7), Ok(()));
        assert_eq!(check_header(&page, 8), Err(HeaderError::OtherFile(7)));
        assert_eq!(check_header(&page[1..], 7), Err(HeaderError::Corrupt));
        for (byte, bit) in [(0, 1), (8, 1), (12, 7), (16, 0), (4_095, 3)] {
            let mut corrupt = page;
            corrupt[byte] ^= 1 << bit;
            assert_eq!(check_header(&corrupt, 7), Err(HeaderError::Corrupt), "byte {byte}");
        }
        let mut newer = page;
        newer[8] = 2;
        let crc = header_crc(&newer);
        newer[12..16].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(check_header(&newer, 7), Err(HeaderError::OtherVersion(2)));
    }

    #[test]
    fn a_list_has_the_same_marks_and_any_bytes_are_safe_to_read() {
        let mut prng = etchd_stdx::prng::Prng::new(37);
        for _ in 0..500 {
            let (mut dead, mut offset, longest) = (DeadRecords::default(), HEADER_BYTES, 1 << prng.below(20));
            for _ in 0..prng.below(50) {
                if prng.chance(1, 2) {
                    dead.mark(offset);
                }
                offset += RECORD_BYTES_MIN + prng.below(longest) as usize;
            }
            let (mut list, bytes) = (dead.to_list(), offset as u32);
            assert_eq!(DeadRecords::from_list(&list, bytes), Some(dead));
            list.iter_mut().filter(|_| prng.chance(1, 4)).for_each(|byte| *byte = !*byte);
            let read = DeadRecords::from_list(&list, bytes).unwrap_or_default();
            assert!(read.as_bytes().len() <= offset / RECORD_BYTES_MIN / 8 + 1);
        }
        assert_eq!(DeadRecords::from_list(&[0x80], u32::MAX), None);
        assert_eq!(DeadRecords::from_list(&[0x80; 9], u32::MAX), None);
    }

    #[test]
    fn the_dead_are_distinguished() {
        let mut dead = DeadRecords::default();
        let offsets = [0, 25, 50, 24 * 9 + 23].map(|offset| HEADER_BYTES + offset);
        for offset in [offsets[1], offsets[3]] {
            assert!(!dead.is_marked(offset));
            dead.mark(offset);
        }
        let read = DeadRecords::from_bytes(dead.as_bytes());
        assert_eq!(offsets.map(|offset| read.is_marked(offset)), [false, true, false, true]);
    }
}
