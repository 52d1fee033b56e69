//! Reads the pairs of a bbolt file in order.

use std::fmt;
use std::ops::Range;

use super::{
    BRANCH, BUCKET, BUCKET_HEADER_BYTES, ELEMENT_BYTES, LEAF, MAGIC, META, META_BYTES, PAGE_HEADER_BYTES,
    VERSION, checksum,
};
use etchd_stdx::limits::etcd::TREE_DEPTH_MAX;

/// What is wrong with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoltError {
    /// The file has no bbolt magic number.
    NotBolt,
    /// Both meta pages are corrupt.
    NoMeta,
    /// The file is shorter than its pages.
    CutShort {
        /// Bytes that the pages take.
        expected: u64,
        /// Bytes that the file has.
        found: u64,
    },
    /// The file differs from what its first page announces.
    NotAsAnnounced,
    /// A page on the path to the pairs is corrupt.
    Page {
        /// The number of the page.
        page: u64,
        /// What is wrong with the page.
        error: PageError,
    },
}

/// What is wrong with a page. Elements are counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageError {
    /// The page does not belong to the file, or extends beyond its pages.
    Outside,
    /// The page header has the wrong page number.
    Number(u64),
    /// The page is neither a leaf nor a branch.
    Kind(u16),
    /// The page has no elements, although another page refers to it.
    Empty,
    /// The page is too small for this many elements.
    Count(u16),
    /// The page exceeds the maximum tree depth.
    TooDeep,
    /// The key or the value of this element is outside of the page, or overlaps with that of another element.
    Element(u16),
    /// The key of this element is not greater than the one before it.
    Order(u16),
    /// This element is a bucket where a pair is expected, or a pair where a bucket is expected, or a bucket
    /// without a root.
    Bucket(u16),
}

impl fmt::Display for BoltError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BoltError::NotBolt => write!(f, "not a bbolt database"),
            BoltError::NoMeta => write!(f, "both meta pages are corrupt"),
            BoltError::CutShort { expected, found } => {
                write!(f, "truncated: its pages need {expected} bytes, but the file has {found}")
            }
            BoltError::NotAsAnnounced => write!(f, "its contents differ from what its first page announces"),
            BoltError::Page { page, error } => write!(f, "page {page} {error}"),
        }
    }
}

impl fmt::Display for PageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PageError::Outside => write!(f, "is outside of the file"),
            PageError::Number(number) => write!(f, "is marked as page {number}"),
            PageError::Kind(flags) => write!(f, "is neither leaf nor branch (flags {flags:#x})"),
            PageError::Empty => write!(f, "is empty"),
            PageError::Count(count) => write!(f, "is too small for its {count} elements"),
            PageError::TooDeep => write!(f, "is too deep in the tree"),
            PageError::Element(number) => write!(f, "has an invalid data offset in element {number}"),
            PageError::Order(number) => write!(f, "has element {number} out of order"),
            PageError::Bucket(number) => write!(f, "has an unexpected bucket flag on element {number}"),
        }
    }
}

impl std::error::Error for BoltError {}

/// A bbolt file.
#[derive(Clone, Copy, Debug)]
pub struct BoltDatabase<'a> {
    bytes: &'a [u8],
    page_bytes: u64,
    /// Number of pages that may be in use.
    pages: u64,
    root: u64,
    transaction_id: TransactionId,
    /// The first of the pages that `bytes` lacks, and their number. The bucket that they form reads as empty.
    omitted: (u64, u64),
}

/// The header of a leaf without elements.
const EMPTY_LEAF: [u8; PAGE_HEADER_BYTES] = [0, 0, 0, 0, 0, 0, 0, 0, LEAF as u8, 0, 0, 0, 0, 0, 0, 0];

/// Identifies a state of a database. Each transaction writes a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionId {
    /// The number of the last transaction.
    pub transaction: u64,
    /// The checksum of the meta page that the transaction wrote last.
    pub checksum: u64,
}

/// The database size that the first meta page declares, given the `first` bytes of the file. `None` if they hold no
/// intact meta page. The file may turn out to be longer.
pub fn declared_database_bytes<'a>(first: impl Iterator<Item = &'a u8>) -> Option<u64> {
    let meta = MetaPage::at(&first.take(super::PAGE_BYTES).copied().collect::<Vec<u8>>(), 0).ok()?;
    meta.pages.checked_mul(meta.page_bytes)
}

impl<'a> BoltDatabase<'a> {
    /// Opens a file with its newest intact meta page.
    ///
    /// # Errors
    /// Both meta pages are corrupt, or the file is shorter than its pages.
    pub fn open(bytes: &'a [u8]) -> Result<BoltDatabase<'a>, BoltError> {
        BoltDatabase::open_without(bytes, (0, 0))
    }

    /// Opens a file from which the `omitted` pages were cut out.
    pub(super) fn open_without(bytes: &'a [u8], omitted: (u64, u64)) -> Result<BoltDatabase<'a>, BoltError> {
        let first = MetaPage::at(bytes, 0);
        // The second meta page follows the first one, but only an intact meta page says how long a page is.
        let sizes = match first {
            Ok(meta) => meta.page_bytes.ilog2()..=meta.page_bytes.ilog2(),
            Err(_) => PAGE_BYTES_MIN.ilog2()..=PAGE_BYTES_MAX.ilog2(),
        };
        let second = sizes
            .map(|log| MetaPage::at(bytes, 1 << log))
            .find(|meta| !matches!(meta, Err(BoltError::NotBolt)));
        let second = second.unwrap_or(Err(BoltError::NotBolt));
        let meta = match (first, second) {
            (Ok(first), Ok(second))
                if second.transaction_id.transaction > first.transaction_id.transaction =>
            {
                second
            }
            (Ok(meta), _) | (Err(_), Ok(meta)) => meta,
            (Err(BoltError::NotBolt), Err(error)) | (Err(error), Err(_)) => return Err(error),
        };
        let (expected, found) =
            (meta.pages.saturating_sub(omitted.1).saturating_mul(meta.page_bytes), bytes.len() as u64);
        if expected > found {
            return Err(BoltError::CutShort { expected, found });
        }
        let MetaPage { page_bytes, root, pages, transaction_id } = meta;
        Ok(BoltDatabase { bytes, page_bytes, pages, root, transaction_id, omitted })
    }

    /// Identifies the state of the database.
    pub fn transaction_id(&self) -> TransactionId {
        self.transaction_id
    }

    /// All buckets with their names, in name order.
    ///
    /// # Errors
    /// A page on the path to them is corrupt.
    pub fn buckets(&self) -> Result<Vec<(&'a [u8], BucketPairs<'a>)>, BoltError> {
        let mut elements = LeafElements {
            database: *self,
            open: vec![PageCursor::new(self.page(self.root)?)],
            last_key: &[],
        };
        let mut buckets = Vec::new();
        while let Some(element) = elements.next(drop)? {
            let pairs = self.bucket_of(&element).ok_or(element.error(PageError::Bucket))??;
            buckets.push((element.key, pairs));
        }
        Ok(buckets)
    }

    /// Opens the bucket that an element of the root bucket describes; `None` if the element is not a bucket.
    fn bucket_of(&self, element: &LeafElement<'a>) -> Option<Result<BucketPairs<'a>, BoltError>> {
        let header = element.value.get(..BUCKET_HEADER_BYTES).filter(|_| element.is_bucket)?;
        let root = match u64_at(header, 0) {
            0 => TreePage::new(element.page, &element.value[BUCKET_HEADER_BYTES..]),
            page => self.page(page),
        };
        let pairs = |root| LeafElements { database: *self, open: vec![PageCursor::new(root)], last_key: &[] };
        Some(root.map(|root| BucketPairs(pairs(root))))
    }

    /// Validates and returns a leaf or branch page, including its overflow pages. Pages 0 and 1 are the meta
    /// pages.
    fn page(&self, id: u64) -> Result<TreePage<'a>, BoltError> {
        let error = |error| BoltError::Page { page: id, error };
        if id < 2 || id >= self.pages {
            return Err(error(PageError::Outside));
        }
        let place = match id.checked_sub(self.omitted.0) {
            None => id,
            Some(behind) if behind < self.omitted.1 => return TreePage::new(id, &EMPTY_LEAF),
            Some(_) => id - self.omitted.1,
        };

        let rest = self.bytes.get((place * self.page_bytes) as usize..).unwrap_or_default();
        let pages = page_count(id, rest.first_chunk().ok_or(error(PageError::Outside))?, self.pages)?;
        TreePage::new(id, rest.get(..(pages * self.page_bytes) as usize).ok_or(error(PageError::Outside))?)
    }
}

/// The length in pages of page `id`, which has this header and has to end before page `end`.
pub(super) fn page_count(id: u64, header: &[u8; PAGE_HEADER_BYTES], end: u64) -> Result<u64, BoltError> {
    let (number, pages) = (u64_at(header, 0), 1 + u64::from(u32_at(header, 12)));
    match number == id {
        true if id + pages <= end => Ok(pages),
        true => Err(BoltError::Page { page: id, error: PageError::Outside }),
        false => Err(BoltError::Page { page: id, error: PageError::Number(number) }),
    }
}

/// The pairs of page `id`, in stored order. A branch has none.
pub(super) fn pairs_of_page(
    id: u64,
    bytes: &[u8],
) -> Result<impl Iterator<Item = Result<BoltPair<'_>, BoltError>>, BoltError> {
    let mut cursor = PageCursor::new(TreePage::new(id, bytes)?);
    let count = if cursor.page.is_leaf { cursor.page.count } else { 0 };
    Ok((0..count).map(move |number| match cursor.field(0) & BUCKET {
        0 => cursor.read_element().map(|[key, value]| (key, value)),
        _ => Err(BoltError::Page { page: id, error: PageError::Bucket(number) }),
    }))
}

/// The contents of a meta page.
#[derive(Clone, Copy)]
struct MetaPage {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction_id: TransactionId,
}

const PAGE_BYTES_MIN: u64 = 1 << 10;
const PAGE_BYTES_MAX: u64 = 1 << 24;

impl MetaPage {
    /// Parses the meta page at offset `from`. Fails with `NotBolt` if there is none, and `NoMeta` if it is
    /// corrupt.
    fn at(bytes: &[u8], from: usize) -> Result<MetaPage, BoltError> {
        let page = bytes.get(from..).and_then(|rest| rest.get(..PAGE_HEADER_BYTES + META_BYTES + 8));
        let page = page
            .filter(|page| u16_at(page, 8) & META != 0 && u32_at(page, 16) == MAGIC)
            .ok_or(BoltError::NotBolt)?;
        let meta = &page[PAGE_HEADER_BYTES..];
        let page_bytes = u64::from(u32_at(meta, 8));
        let transaction_id =
            TransactionId { transaction: u64_at(meta, 48), checksum: u64_at(meta, META_BYTES) };
        let is_whole = u32_at(meta, 4) == VERSION
            && transaction_id.checksum == checksum(&meta[..META_BYTES])
            && page_bytes.is_power_of_two()
            && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes);
        let (root, pages) = (u64_at(meta, 16), u64_at(meta, 40));
        if is_whole {
            Ok(MetaPage { page_bytes, root, pages, transaction_id })
        } else {
            Err(BoltError::NoMeta)
        }
    }
}

/// A leaf or a branch, checked to be large enough for all its elements.
#[derive(Clone, Copy, Debug)]
struct TreePage<'a> {
    /// The page's number. For an inline bucket, it is the number of the page that contains the bucket.
    id: u64,
    bytes: &'a [u8],
    is_leaf: bool,
    count: u16,
}

impl<'a> TreePage<'a> {
    fn new(id: u64, bytes: &'a [u8]) -> Result<TreePage<'a>, BoltError> {
        let error = |error| BoltError::Page { page: id, error };
        if bytes.len() < PAGE_HEADER_BYTES {
            return Err(error(PageError::Count(0)));
        }
        let (flags, count) = (u16_at(bytes, 8), u16_at(bytes, 10));
        let is_leaf = match flags {
            LEAF => true,
            BRANCH => false,
            _ => return Err(error(PageError::Kind(flags))),
        };
        if bytes.len() < PAGE_HEADER_BYTES + usize::from(count) * ELEMENT_BYTES {
            return Err(error(PageError::Count(count)));
        }
        Ok(TreePage { id, bytes, is_leaf, count })
    }
}

/// A page that is being read.
#[derive(Clone, Copy, Debug)]
struct PageCursor<'a> {
    page: TreePage<'a>,
    /// The index of the next element, and the lowest offset at which its data may start. Without this check,
    /// elements could share their data, and a small file could yield huge results.
    next: u16,
    data_at: usize,
}

impl<'a> PageCursor<'a> {
    fn new(page: TreePage<'a>) -> PageCursor<'a> {
        PageCursor { page, next: 0, data_at: PAGE_HEADER_BYTES + usize::from(page.count) * ELEMENT_BYTES }
    }

    /// Reads the 32-bit word with this index in the next element.
    fn field(&self, index: usize) -> u32 {
        u32_at(self.page.bytes, PAGE_HEADER_BYTES + usize::from(self.next) * ELEMENT_BYTES + 4 * index)
    }

    /// Reads the next element. Returns its key, and in a leaf its value.
    fn read_element(&mut self) -> Result<[&'a [u8]; 2], BoltError> {
        let data = if self.page.is_leaf {
            self.data(self.field(1), [self.field(2), self.field(3)])?
        } else {
            self.data(self.field(0), [self.field(1), 0])?
        };
        self.next += 1;
        Ok(data)
    }

    /// Returns the next element's key and value, which have these `lengths` and start `position` bytes after the
    /// start of the element. Advances `data_at`. Fails if they leave the page or overlap earlier data.
    fn data(&mut self, position: u32, lengths: [u32; 2]) -> Result<[&'a [u8]; 2], BoltError> {
        let page = &self.page;
        let error = BoltError::Page { page: page.id, error: PageError::Element(self.next) };
        let from = PAGE_HEADER_BYTES + usize::from(self.next) * ELEMENT_BYTES + position as usize;
        let data = page.bytes.get(from..).filter(|_| from >= self.data_at).ok_or(error)?;
        let (key, rest) = data.split_at_checked(lengths[0] as usize).ok_or(error)?;
        let value = rest.get(..lengths[1] as usize).ok_or(error)?;
        self.data_at = from + key.len() + value.len();
        Ok([key, value])
    }
}

/// An element of a leaf.
struct LeafElement<'a> {
    key: &'a [u8],
    value: &'a [u8],
    is_bucket: bool,
    page: u64,
    number: u16,
}

impl LeafElement<'_> {
    /// Builds an error that names this element and its page. `error` is the variant, which takes the element's
    /// index.
    fn error(&self, error: fn(u16) -> PageError) -> BoltError {
        BoltError::Page { page: self.page, error: error(self.number) }
    }
}

/// The elements of all leaves of a tree. The keys of each leaf have to be greater than all before them.
/// Therefore no page can be read twice, and the walk ends.
#[derive(Clone, Debug)]
struct LeafElements<'a> {
    database: BoltDatabase<'a>,
    /// The pages from the root to the one that is being read.
    open: Vec<PageCursor<'a>>,
    last_key: &'a [u8],
}

impl<'a> LeafElements<'a> {
    /// The next element in key order. Calls `leave` with the file range of each page that has been read completely,
    /// except for the root, which may be inline in another page.
    fn next(&mut self, mut leave: impl FnMut(Range<u64>)) -> Result<Option<LeafElement<'a>>, BoltError> {
        while let Some(frame) = self.open.last_mut() {
            let (page, number) = (frame.page, frame.next);
            if number == page.count {
                // A corrupt overflow count could claim the pages that follow.
                let used = (frame.data_at as u64).next_multiple_of(self.database.page_bytes);
                self.open.pop();
                if !self.open.is_empty() {
                    let start = page.id * self.database.page_bytes;
                    leave(start..start + used);
                }
            } else if page.is_leaf {
                let is_bucket = frame.field(0) & BUCKET != 0;
                let [key, value] = frame.read_element()?;
                let element = LeafElement { key, value, is_bucket, page: page.id, number };
                if key <= self.last_key {
                    return Err(element.error(PageError::Order));
                }
                self.last_key = key;
                return Ok(Some(element));
            } else {
                self.descend()?;
            }
        }
        Ok(None)
    }

    /// Opens the page to which the next element of a branch refers.
    fn descend(&mut self) -> Result<(), BoltError> {
        let frame = self.open.last_mut().expect("a branch is being read");
        let number = u64::from(frame.field(2)) | u64::from(frame.field(3)) << 32;
        frame.read_element()?;
        let child = self.database.page(number)?;
        let error = |error| BoltError::Page { page: child.id, error };
        if child.count == 0 {
            return Err(error(PageError::Empty));
        }
        if self.open.len() == TREE_DEPTH_MAX {
            return Err(error(PageError::TooDeep));
        }
        self.open.push(PageCursor::new(child));
        Ok(())
    }

    /// Seeks from the beginning to the first element whose key is not less than `key`.
    fn seek(&mut self, key: &[u8]) -> Result<(), BoltError> {
        while let Some(frame) = self.open.last_mut() {
            let mut here = *frame;
            while here.next < here.page.count {
                let before = here;
                let [found, _] = here.read_element()?;
                if found > key || found == key && here.page.is_leaf {
                    break;
                }
                // In a branch, the last such element leads to the key.
                if here.page.is_leaf {
                    *frame = here;
                    self.last_key = found;
                } else {
                    *frame = before;
                }
            }
            if here.page.is_leaf {
                return Ok(());
            }
            self.descend()?;
        }
        Ok(())
    }

    /// The fraction of all pages that was read, from 0 to 1.
    fn fraction_read(&self) -> f64 {
        let (mut part, mut all) = (0.0, 1.0);
        for frame in &self.open {
            all /= f64::from(frame.page.count.max(1));
            // The last child of a branch is still being read.
            part +=
                all * f64::from(if frame.page.is_leaf { frame.next } else { frame.next.saturating_sub(1) });
        }
        if self.open.is_empty() { 1.0 } else { part }
    }
}

/// The key and the value of a pair.
pub type BoltPair<'a> = (&'a [u8], &'a [u8]);

/// The pairs of one bucket in order.
#[derive(Clone, Debug)]
pub struct BucketPairs<'a>(LeafElements<'a>);

impl<'a> BucketPairs<'a> {
    /// The next pair; `None` at the end.
    ///
    /// # Errors
    /// A page on the path to the pair is corrupt. After an error, the position is undefined.
    #[allow(clippy::should_implement_trait, reason = "an iterator of results invites to skip errors")]
    pub fn next(&mut self) -> Result<Option<BoltPair<'a>>, BoltError> {
        self.next_releasing_pages(drop)
    }

    /// Like [`BucketPairs::next`], and calls `leave` with the file range of each page that no later pair needs.
    ///
    /// # Errors
    /// As for [`BucketPairs::next`].
    pub fn next_releasing_pages(
        &mut self,
        leave: impl FnMut(Range<u64>),
    ) -> Result<Option<BoltPair<'a>>, BoltError> {
        match self.0.next(leave)? {
            Some(element) if element.is_bucket => Err(element.error(PageError::Bucket)),
            Some(element) => Ok(Some((element.key, element.value))),
            None => Ok(None),
        }
    }

    /// Seeks to the first pair whose key is not less than `key`. No pair may have been read before.
    ///
    /// # Errors
    /// A page on the path to the pair is corrupt.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), BoltError> {
        self.0.seek(key)
    }

    /// The fraction of the pairs that was read, from 0 to 1. It is an estimate, because not all pages are equally
    /// full.
    pub fn fraction_read(&self) -> f64 {
        self.0.fraction_read()
    }

    /// Identifies the state of the database that the pairs belong to.
    #[cfg(any(test, feature = "internals"))]
    pub fn transaction_id(&self) -> TransactionId {
        self.0.database.transaction_id()
    }
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(*bytes[at..].first_chunk().expect("the caller has seen the page's length"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("the caller has seen the page's length"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("the caller has seen the page's length"))
}
