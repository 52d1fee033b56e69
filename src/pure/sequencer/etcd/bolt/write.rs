//! The second pass over the pairs: writes a file with a known layout from front to back.

use std::collections::VecDeque;

use super::layout::{BucketRoot, FileLayout, PackedPage, PagePacker};
use super::{
    BRANCH, BUCKET, BUCKET_HEADER_BYTES, ELEMENT_BYTES, LEAF, MAGIC, META, NO_FREE_LIST, PAGE_BYTES,
    PAGE_HEADER_BYTES, VERSION, checksum,
};

/// Values up to this size are copied at once. Larger ones are held until their bytes are taken.
const COPIED_BYTES_MAX: usize = PAGE_BYTES;

/// Writes a file. If the caller takes all bytes before it adds the next pair, no more than one leaf and one
/// branch per level are held here.
pub struct BoltWriter<V> {
    layout: FileLayout,
    packer: PagePacker<Vec<u8>>,
    leaf: OpenLeaf<V>,
    /// The last key of the current bucket. The next one has to be greater.
    last_key: Vec<u8>,
    /// The names of the finished buckets, and their values in the root bucket.
    buckets: Vec<(Vec<u8>, Vec<u8>)>,
    output: VecDeque<FilePiece<V>>,
    /// Bytes of the first piece that were taken already.
    taken: usize,
    finished: bool,
}

/// A part of the file.
enum FilePiece<V> {
    Bytes(Vec<u8>),
    Value(V),
}

/// Pairs that belong to the next leaf page.
struct OpenLeaf<V> {
    /// For each pair its flags, the length of its key and that of its value.
    elements: Vec<(u32, u32, u32)>,
    /// The keys and values of the pairs.
    data: Vec<FilePiece<V>>,
    data_bytes: usize,
}

impl<V: AsRef<[u8]>> BoltWriter<V> {
    /// Starts a file with this layout.
    pub fn new(layout: FileLayout) -> BoltWriter<V> {
        let output = (0..2).map(|number| FilePiece::Bytes(meta_page(&layout, number))).collect();
        BoltWriter {
            layout,
            packer: PagePacker::new(),
            leaf: OpenLeaf::new(),
            last_key: Vec::new(),
            buckets: Vec::new(),
            output,
            taken: 0,
            finished: false,
        }
    }

    /// Adds the next pair of the current bucket.
    ///
    /// # Panics
    /// When the keys are not in ascending order.
    pub fn pair(&mut self, key: &[u8], value: V) {
        assert!(self.last_key.as_slice() < key, "keys ascend, and none is empty");
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        let pages = self.packer.add(|| key.to_vec(), key.len(), value.as_ref().len());
        self.queue_pages(pages);
        self.leaf.add(0, key, value);
    }

    /// Ends the current bucket and gives it its name.
    pub fn end_bucket(&mut self, name: &[u8]) {
        self.last_key.clear();
        let (root, pages) = self.packer.end();
        let mut value = Vec::with_capacity(root.value_bytes());
        match root {
            BucketRoot::Page(page) => {
                self.queue_pages(pages);
                value.extend_from_slice(&page.to_le_bytes());
                value.extend_from_slice(&[0; 8]);
            }
            BucketRoot::Inline(_) => {
                value.extend_from_slice(&[0; BUCKET_HEADER_BYTES]);
                for piece in self.leaf.take(0) {
                    value.extend_from_slice(piece.bytes());
                }
            }
        }
        assert_eq!(value.len(), root.value_bytes(), "it was measured so");
        self.buckets.push((name.to_vec(), value));
    }

    /// Ends the file after its last bucket. The remaining bytes still have to be taken.
    ///
    /// # Panics
    /// When the pairs differ from those of the layout, or when the bucket names are not in ascending order.
    pub fn finish(&mut self) {
        for (name, value) in std::mem::take(&mut self.buckets) {
            assert!(self.last_key < name, "buckets come in the order of their names");
            self.last_key.clone_from(&name);
            let pages = self.packer.add(|| name.clone(), name.len(), value.len());
            self.queue_pages(pages);
            self.leaf.add_bucket(&name, &value);
        }
        let (root, pages) = self.packer.end_without_inlining();
        self.queue_pages(pages);
        assert_eq!((root, self.packer.pages()), (self.layout.root, self.layout.pages), "it was measured so");
        self.finished = true;
    }

    /// Moves up to `bytes_max` bytes of pending output to the end of `target`. Returns how many were moved.
    pub fn take(&mut self, target: &mut Vec<u8>, bytes_max: usize) -> usize {
        let mut left = bytes_max;
        while left > 0
            && let Some(piece) = self.output.front()
        {
            let rest = &piece.bytes()[self.taken..];
            let part = &rest[..rest.len().min(left)];
            target.extend_from_slice(part);
            left -= part.len();
            self.taken += part.len();
            if part.len() == rest.len() {
                self.output.pop_front();
                self.taken = 0;
            }
        }
        bytes_max - left
    }

    /// True if no output is waiting for `take`, so the next pair may be added.
    pub fn is_empty(&self) -> bool {
        self.output.is_empty()
    }

    /// True when all bytes of a finished file were taken.
    pub fn is_done(&self) -> bool {
        self.finished && self.is_empty()
    }

    /// The large values that are still waiting to be written. Small values are left out, because they were copied.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.output.iter_mut().chain(&mut self.leaf.data).filter_map(|piece| match piece {
            FilePiece::Bytes(_) => None,
            FilePiece::Value(value) => Some(value),
        })
    }

    /// Encodes completed pages into the output. A leaf takes the pairs collected so far.
    fn queue_pages(&mut self, pages: Vec<PackedPage<Vec<u8>>>) {
        for page in pages {
            match page {
                PackedPage::Leaf { id } => self.output.extend(self.leaf.take(id)),
                PackedPage::Branch { id, children } => {
                    self.output.push_back(FilePiece::Bytes(branch_page(id, &children)))
                }
            }
        }
    }
}

impl<V: AsRef<[u8]>> FilePiece<V> {
    fn bytes(&self) -> &[u8] {
        match self {
            FilePiece::Bytes(bytes) => bytes,
            FilePiece::Value(value) => value.as_ref(),
        }
    }
}

impl<V: AsRef<[u8]>> OpenLeaf<V> {
    fn new() -> OpenLeaf<V> {
        OpenLeaf { elements: Vec::new(), data: Vec::new(), data_bytes: 0 }
    }

    /// Appends a key-value pair with these bbolt element flags. A large value is kept without being copied.
    fn add(&mut self, flags: u32, key: &[u8], value: V) {
        let value_bytes = value.as_ref().len();
        append(&mut self.data, key);
        if value_bytes <= COPIED_BYTES_MAX {
            append(&mut self.data, value.as_ref());
        } else {
            self.data.push(FilePiece::Value(value));
        }
        self.add_element(flags, key.len(), value_bytes);
    }

    fn add_bucket(&mut self, name: &[u8], value: &[u8]) {
        append(&mut self.data, name);
        append(&mut self.data, value);
        self.add_element(BUCKET, name.len(), value.len());
    }

    fn add_element(&mut self, flags: u32, key_bytes: usize, value_bytes: usize) {
        self.data_bytes += key_bytes + value_bytes;
        self.elements.push((flags, length_u32(key_bytes), length_u32(value_bytes)));
    }

    /// Encodes the collected pairs as leaf page `id`, and leaves `self` empty. The page is zero-padded to the page
    /// size, unless it is an inline page (`id` 0).
    fn take(&mut self, id: u64) -> Vec<FilePiece<V>> {
        let count = self.elements.len();
        let data_at = PAGE_HEADER_BYTES + count * ELEMENT_BYTES;
        let bytes = data_at + std::mem::take(&mut self.data_bytes);
        let mut head = page_header(id, LEAF, count, bytes);
        let mut position = count * ELEMENT_BYTES;
        for (flags, key_bytes, value_bytes) in self.elements.drain(..) {
            for field in [flags, length_u32(position), key_bytes, value_bytes] {
                head.extend_from_slice(&field.to_le_bytes());
            }
            // The next element follows this one, and its data follows the data of this one.
            position = position + key_bytes as usize + value_bytes as usize - ELEMENT_BYTES;
        }
        let mut pieces = vec![FilePiece::Bytes(head)];
        pieces.append(&mut self.data);
        if id != 0 {
            append(&mut pieces, &[0; PAGE_BYTES][..bytes.next_multiple_of(PAGE_BYTES) - bytes]);
        }
        pieces
    }
}

/// Copies `bytes` to the end of `pieces`: into the last buffer, or into a new one after an uncopied value.
fn append<V>(pieces: &mut Vec<FilePiece<V>>, bytes: &[u8]) {
    if let Some(FilePiece::Bytes(last)) = pieces.last_mut() {
        return last.extend_from_slice(bytes);
    }
    // Most pieces grow to almost a page.
    let mut piece = Vec::with_capacity(PAGE_BYTES);
    piece.extend_from_slice(bytes);
    pieces.push(FilePiece::Bytes(piece));
}

fn length_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a page is smaller than 4 GiB")
}

/// The header of a page with this many elements and bytes. The buffer has capacity for one whole page.
fn page_header(id: u64, flags: u16, count: usize, bytes: usize) -> Vec<u8> {
    let mut header = Vec::with_capacity(PAGE_BYTES);
    header.extend_from_slice(&id.to_le_bytes());
    header.extend_from_slice(&flags.to_le_bytes());
    let count = u16::try_from(count).expect("elements are larger than a page's 65,536th part");
    header.extend_from_slice(&count.to_le_bytes());
    header.extend_from_slice(&length_u32(bytes.div_ceil(PAGE_BYTES) - 1).to_le_bytes());
    header
}

/// Encodes branch page `id` from the first key and the page number of each child.
fn branch_page(id: u64, children: &[(Vec<u8>, u64)]) -> Vec<u8> {
    let keys_bytes: usize = children.iter().map(|(key, _)| key.len()).sum();
    let bytes = PAGE_HEADER_BYTES + children.len() * ELEMENT_BYTES + keys_bytes;
    let mut page = page_header(id, BRANCH, children.len(), bytes);
    let mut position = children.len() * ELEMENT_BYTES;
    for (key, child) in children {
        page.extend_from_slice(&length_u32(position).to_le_bytes());
        page.extend_from_slice(&length_u32(key.len()).to_le_bytes());
        page.extend_from_slice(&child.to_le_bytes());
        position = position + key.len() - ELEMENT_BYTES;
    }
    for (key, _) in children {
        page.extend_from_slice(key);
    }
    page.resize(bytes.next_multiple_of(PAGE_BYTES), 0);
    page
}

/// Encodes meta page `number` (0 or 1), which is also its transaction id. bbolt uses the page with the higher id,
/// and writes the next transaction to the other.
fn meta_page(layout: &FileLayout, number: u64) -> Vec<u8> {
    let mut page = page_header(number, META, 0, PAGE_BYTES);
    for field in [MAGIC, VERSION, length_u32(PAGE_BYTES), 0] {
        page.extend_from_slice(&field.to_le_bytes());
    }
    for field in [layout.root, 0, NO_FREE_LIST, layout.pages, number] {
        page.extend_from_slice(&field.to_le_bytes());
    }
    let sum = checksum(&page[PAGE_HEADER_BYTES..]);
    page.extend_from_slice(&sum.to_le_bytes());
    if let (0, Some(announced)) = (number, layout.announced) {
        announced.append_to(&mut page);
    }
    page.resize(PAGE_BYTES, 0);
    page
}
