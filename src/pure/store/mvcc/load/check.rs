//! Checks the bytes of a segment that were read from its file.

use std::sync::Arc;

use crate::mvcc::records::{self, CheckedRecord, RecordRef};
use crate::mvcc::segments::HistoryPosition;
use crate::revfile::{self, HEADER_BYTES, HeaderError};
use etchd_stdx::append::AppendBuf;
use etchd_stdx::types::Revision;

/// Why a segment cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentCorruption {
    /// The first page, which holds the header, is corrupt.
    Header(HeaderError),
    /// A record is incomplete, or its checksum is wrong.
    Record {
        /// Bytes from the start of the file.
        offset: usize,
    },
    /// A record does not follow the one before it in revision order.
    Order {
        /// Bytes from the start of the file.
        offset: usize,
    },
}

/// A segment whose file was read and checked completely.
pub struct CheckedImage {
    pub(super) file: u64,
    pub(super) image: Arc<AppendBuf>,
    /// The offset of the last record.
    last: usize,
}

impl CheckedImage {
    /// Checks every byte of a segment's file. This can run on any thread.
    ///
    /// # Errors
    /// Returns the corruption that was found.
    pub fn new(file: u64, image: Arc<AppendBuf>) -> Result<CheckedImage, SegmentCorruption> {
        SegmentChecker::new(file).finish(image, |_, _| ())
    }

    /// The positions of the first and the last record: the main revision and the sub-revision.
    pub fn span(&self) -> [(Revision, i64); 2] {
        [self.first_record(), self.last_record()].map(|record| (record.main(), record.sub()))
    }

    /// The content of the file.
    pub fn image(&self) -> &AppendBuf {
        &self.image
    }

    /// The first record of the segment.
    pub(super) fn first_record(&self) -> RecordRef {
        RecordRef::open(Arc::clone(&self.image), HEADER_BYTES)
    }

    /// The last record of the segment.
    pub fn last_record(&self) -> RecordRef {
        RecordRef::open(Arc::clone(&self.image), self.last)
    }
}

/// Checks the records of a segment one after the other, possibly while the rest of the file is still being
/// read.
pub(super) struct SegmentChecker {
    file: u64,
    /// The offset of the next record.
    offset: usize,
    /// The offset of the last record that was checked.
    last: Option<usize>,
    /// The position of that record.
    end: HistoryPosition,
}

impl SegmentChecker {
    /// Starts before the first record of the segment file with this number.
    pub(crate) fn new(file: u64) -> SegmentChecker {
        SegmentChecker { file, offset: HEADER_BYTES, last: None, end: HistoryPosition::default() }
    }

    /// The file offset of the next record to check.
    pub(crate) fn offset(&self) -> usize {
        self.offset
    }

    /// Calls `each` with the offset and the content of every new record in `window`, which holds the file's bytes
    /// from `start` on. `start` must not exceed [`SegmentChecker::offset`]. Returns the reason if it stopped before
    /// the end of `window`. That does not prove corruption, because the rest of the record may not have been read yet.
    pub(crate) fn advance(
        &mut self,
        start: usize,
        window: &[u8],
        mut each: impl FnMut(usize, &CheckedRecord<'_>),
    ) -> Option<SegmentCorruption> {
        while self.offset < start + window.len() {
            let offset = self.offset;
            // An address has 32 bits for the offset.
            let record = match records::check(&window[offset - start..]) {
                Some(record) if u32::try_from(offset).is_ok() => record,
                _ => return Some(SegmentCorruption::Record { offset }),
            };
            if record.position <= self.end {
                return Some(SegmentCorruption::Order { offset });
            }
            each(offset, &record);
            self.offset = offset + record.length;
            self.last = Some(offset);
            self.end = record.position;
        }
        None
    }

    /// Checks the header and the remaining records. `image` is the whole file. A segment without records is
    /// corrupt.
    pub(crate) fn finish(
        mut self,
        image: Arc<AppendBuf>,
        each: impl FnMut(usize, &CheckedRecord<'_>),
    ) -> Result<CheckedImage, SegmentCorruption> {
        revfile::check_header(image.bytes(), self.file).map_err(SegmentCorruption::Header)?;
        if let Some(corruption) = self.advance(0, image.bytes(), each) {
            return Err(corruption);
        }
        assert_eq!(self.offset, image.len(), "what was checked before is the front of the image");
        let last = self.last.ok_or(SegmentCorruption::Record { offset: self.offset })?;
        Ok(CheckedImage { file: self.file, image, last })
    }
}
