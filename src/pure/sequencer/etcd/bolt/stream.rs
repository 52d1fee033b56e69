//! Reads one bucket of a file while the file arrives.
//!
//! In general that is impossible, because a bucket's pages are scattered among others and among free ones. In a file
//! from our writer they are consecutive, and the leaves are in order. The writer can say so after the checksum of the
//! first meta page. bbolt ignores those bytes, and erases them with its first transaction.
//!
//! ```text
//! announcement   "etchdBKT", first page u64, pages u64, pairs u64, two notes i64, checksum u64 of the page so far
//! ```

use super::layout::META_PAGES;
use super::read::{page_count, pairs_of_page};
use super::{
    BoltDatabase, BoltError, BoltPair, META_BYTES, PAGE_BYTES, PAGE_HEADER_BYTES, checksum,
    declared_database_bytes,
};

const MAGIC: &[u8; 8] = b"etchdBKT";
/// Where the announcement begins and ends in the file.
const BEGIN: usize = PAGE_HEADER_BYTES + META_BYTES + 8;
const END: usize = BEGIN + 56;

/// A bucket that fills consecutive pages, with its leaves in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnnouncedBucket {
    pub(super) first_page: u64,
    pub(super) pages: u64,
    /// The number of its pairs.
    pub pairs: u64,
    /// What the reader of the pairs has to know before the rest of the file.
    pub notes: [i64; 2],
}

impl AnnouncedBucket {
    /// Appends the announcement to the first meta page, which ends with its own checksum so far.
    pub(super) fn append_to(self, page: &mut Vec<u8>) {
        page.extend_from_slice(MAGIC);
        let [first_note, second_note] = self.notes.map(i64::cast_unsigned);
        let words = [self.first_page, self.pages, self.pairs, first_note, second_note];
        page.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
        page.extend_from_slice(&checksum(page).to_le_bytes());
    }
}

/// Splits an arriving file into the pairs of its announced bucket and its other pages.
pub struct BucketStream {
    bucket: AnnouncedBucket,
    file_bytes: u64,
    received_bytes: u64,
    /// The bucket's next page, and the bytes from there on that have arrived.
    next_page: u64,
    pending: Vec<u8>,
    pairs_read: u64,
    others: Vec<u8>,
}

/// A file without the pages of its announced bucket.
pub struct OtherPages {
    bytes: Vec<u8>,
    bucket: AnnouncedBucket,
}

impl BucketStream {
    /// Prepares for the file that begins with `first`; `None` if those bytes announce no bucket. They still have to
    /// be added.
    pub fn announced_by<'a>(first: impl Iterator<Item = &'a u8>) -> Option<BucketStream> {
        let head: Vec<u8> = first.take(END).copied().collect();
        let file_bytes = declared_database_bytes(head.iter())?;
        let words: [[u8; 8]; 6] = head[BEGIN..].strip_prefix(MAGIC)?.as_chunks().0.try_into().ok()?;
        let [first_page, pages, pairs, notes @ .., sum] = words.map(u64::from_le_bytes);

        let is_inside =
            first_page >= META_PAGES && first_page.checked_add(pages)? < file_bytes / PAGE_BYTES as u64;
        (is_inside && sum == checksum(&head[..END - 8])).then(|| BucketStream {
            bucket: AnnouncedBucket { first_page, pages, pairs, notes: notes.map(u64::cast_signed) },
            file_bytes,
            received_bytes: 0,
            next_page: first_page,
            pending: Vec::new(),
            pairs_read: 0,
            others: Vec::new(),
        })
    }

    /// The announcement.
    pub fn bucket(&self) -> AnnouncedBucket {
        self.bucket
    }

    /// The size that the file declares.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Takes the next bytes of the file, and passes the pairs of the leaves that they complete to `visit`, which has to
    /// check their order.
    ///
    /// # Errors
    /// A page is corrupt, the file is too long, or `visit` fails. The stream can't be used after that.
    pub fn add<E: From<BoltError>>(
        &mut self,
        bytes: &[u8],
        mut visit: impl FnMut(BoltPair<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let end_page = self.bucket.first_page + self.bucket.pages;
        let [begin, end] = [self.bucket.first_page, end_page].map(|page| {
            (page * PAGE_BYTES as u64).saturating_sub(self.received_bytes).min(bytes.len() as u64) as usize
        });
        self.received_bytes += bytes.len() as u64;
        if self.received_bytes > self.file_bytes {
            return Err(BoltError::NotAsAnnounced.into());
        }
        self.others.extend_from_slice(&bytes[..begin]);
        self.pending.extend_from_slice(&bytes[begin..end]);
        self.others.extend_from_slice(&bytes[end..]);

        let mut rest = &self.pending[..];
        while let Some(header) = rest.first_chunk()
            && let pages = page_count(self.next_page, header, end_page)?
            && let Some(page) = rest.split_off(..pages as usize * PAGE_BYTES)
        {
            for pair in pairs_of_page(self.next_page, page)? {
                visit(pair?)?;
                self.pairs_read += 1;
            }
            self.next_page += pages;
        }
        self.pending.drain(..self.pending.len() - rest.len());
        Ok(())
    }

    /// Ends the file.
    ///
    /// # Errors
    /// Bytes or pairs are missing.
    pub fn finish(self) -> Result<OtherPages, BoltError> {
        if self.received_bytes < self.file_bytes {
            return Err(BoltError::CutShort { expected: self.file_bytes, found: self.received_bytes });
        }
        if self.pairs_read != self.bucket.pairs {
            return Err(BoltError::NotAsAnnounced);
        }
        Ok(OtherPages { bytes: self.others, bucket: self.bucket })
    }
}

impl OtherPages {
    /// Opens the file, whose announced bucket then reads as empty.
    ///
    /// # Errors
    /// As for [`BoltDatabase::open`].
    pub fn open(&self) -> Result<BoltDatabase<'_>, BoltError> {
        BoltDatabase::open_without(&self.bytes, (self.bucket.first_page, self.bucket.pages))
    }
}
