//! Decides where each page of a new file will be, from the sizes of the pairs alone.
//!
//! Pages are numbered in the order in which they are completed. A leaf is complete when the next pair does
//! not fit into it, and a branch is complete when the next child does not fit into it. The same code runs
//! when a file is measured and when it is written, so that both agree.

use super::{AnnouncedBucket, BUCKET_HEADER_BYTES, ELEMENT_BYTES, PAGE_BYTES, PAGE_HEADER_BYTES};

/// The minimum number of children per branch, because bbolt panics when it merges a branch with a single child.
const CHILDREN_MIN: usize = 2;
/// A leaf may end once its unused space is at most 1/`UNUSED_PARTS` of its size. It therefore takes at most this
/// many pages, plus its last pair.
const UNUSED_PARTS: usize = 16;
/// The first two pages are meta pages.
pub(super) const META_PAGES: u64 = 2;

/// What must be known about a file before its first byte is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileLayout {
    /// The root page of the root bucket, which contains all other buckets.
    pub(super) root: u64,
    /// The number of pages.
    pub(super) pages: u64,
    pub(super) announced: Option<AnnouncedBucket>,
}

impl FileLayout {
    /// Bytes of the file.
    pub fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// What is known of a key: only its length when a file is measured, and the whole key when it is written.
pub(super) trait BoltKey: Clone {
    /// The length of the key in bytes.
    fn length(&self) -> usize;
}

impl BoltKey for usize {
    fn length(&self) -> usize {
        *self
    }
}

impl BoltKey for Vec<u8> {
    fn length(&self) -> usize {
        self.len()
    }
}

/// A page that is complete.
pub(super) enum PackedPage<K> {
    /// A leaf with the pairs since the last leaf.
    Leaf { id: u64 },
    /// A branch with the first key and the page number of each child.
    Branch { id: u64, children: Vec<(K, u64)> },
}

/// Where a bucket's pairs are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BucketRoot {
    Page(u64),
    /// The bucket is small enough to be stored inline in the root bucket. The value is its leaf's size in bytes.
    Inline(usize),
}

impl BucketRoot {
    /// The size of this bucket's value in the root bucket.
    pub(crate) fn value_bytes(self) -> usize {
        match self {
            BucketRoot::Page(_) => BUCKET_HEADER_BYTES,
            BucketRoot::Inline(leaf) => BUCKET_HEADER_BYTES + leaf,
        }
    }
}

/// Packs pairs into pages, one bucket at a time. It holds only the incomplete pages of the current bucket.
pub(super) struct PagePacker<K> {
    /// The next page number.
    next_page: u64,
    /// The first key of the current leaf; `None` if it has no pair.
    first: Option<K>,
    leaf_bytes: usize,
    /// The incomplete branches; the first is the one above the leaves.
    branches: Vec<OpenBranch<K>>,
}

struct OpenBranch<K> {
    children: Vec<(K, u64)>,
    bytes: usize,
}

impl<K: BoltKey> PagePacker<K> {
    pub(crate) fn new() -> PagePacker<K> {
        PagePacker { next_page: META_PAGES, first: None, leaf_bytes: PAGE_HEADER_BYTES, branches: Vec::new() }
    }

    /// The number of pages so far.
    pub(crate) fn pages(&self) -> u64 {
        self.next_page
    }

    /// Adds the next key-value pair. Returns the pages that are complete because the pair starts a new leaf, in
    /// page number order. `key` is called only for the first pair of a leaf.
    pub(crate) fn add(
        &mut self,
        key: impl FnOnce() -> K,
        key_bytes: usize,
        value_bytes: usize,
    ) -> Vec<PackedPage<K>> {
        let mut complete = Vec::new();
        let bytes = ELEMENT_BYTES + key_bytes + value_bytes;
        // A leaf continues on an overflow page if its last page would otherwise stay largely empty.
        let space = self.leaf_bytes.next_multiple_of(PAGE_BYTES) - self.leaf_bytes;
        if bytes > space
            && space <= self.leaf_bytes / UNUSED_PARTS
            && let Some(first) = self.first.take()
        {
            let id = self.end_leaf(&mut complete);
            self.add_child(0, (first, id), &mut complete);
        }
        self.first.get_or_insert_with(key);
        self.leaf_bytes += bytes;
        complete
    }

    /// Ends the current bucket, and returns its root and its remaining pages. A bucket of at most a quarter page is
    /// stored inline, and has no pages.
    pub(crate) fn end(&mut self) -> (BucketRoot, Vec<PackedPage<K>>) {
        if self.branches.is_empty() && self.leaf_bytes <= PAGE_BYTES / 4 {
            self.first = None;
            return (
                BucketRoot::Inline(std::mem::replace(&mut self.leaf_bytes, PAGE_HEADER_BYTES)),
                Vec::new(),
            );
        }
        let (root, complete) = self.end_without_inlining();
        (BucketRoot::Page(root), complete)
    }

    /// Ends the current bucket, which gets its own pages however small it is. Returns the number of its root page,
    /// and its remaining pages.
    pub(crate) fn end_without_inlining(&mut self) -> (u64, Vec<PackedPage<K>>) {
        let mut complete = Vec::new();
        let first = self.first.take();
        let mut root = self.end_leaf(&mut complete);
        if let Some(first) = first
            && !self.branches.is_empty()
        {
            self.add_child(0, (first, root), &mut complete);
        }
        let mut level = 0;
        while level < self.branches.len() {
            let branch = std::mem::replace(&mut self.branches[level], OpenBranch::new());
            level += 1;
            let first = branch.children[0].0.clone();
            root = self.end_branch(branch, &mut complete);
            if level < self.branches.len() {
                self.add_child(level, (first, root), &mut complete);
            }
        }
        self.branches.clear();
        (root, complete)
    }

    /// Adds `child`, a page's first key and number, to the open branch at `level`. If that branch is full, it is
    /// pushed to `complete` and added to the level above in the same way.
    fn add_child(&mut self, level: usize, mut child: (K, u64), complete: &mut Vec<PackedPage<K>>) {
        for level in level.. {
            if level == self.branches.len() {
                self.branches.push(OpenBranch::new());
            }
            let branch = &mut self.branches[level];
            let bytes = ELEMENT_BYTES + child.0.length();
            if branch.bytes + bytes <= PAGE_BYTES || branch.children.len() <= CHILDREN_MIN {
                branch.add(child);
                return;
            }
            // The last child moves to the new branch together with the new child, so that no branch has a
            // single child.
            let mut next = OpenBranch::new();
            next.add(branch.remove_last());
            next.add(child);
            let full = std::mem::replace(branch, next);
            let first = full.children[0].0.clone();
            child = (first, self.end_branch(full, complete));
        }
    }

    /// Assigns the current leaf its page number, pushes it to `complete`, and returns the number.
    fn end_leaf(&mut self, complete: &mut Vec<PackedPage<K>>) -> u64 {
        let bytes = std::mem::replace(&mut self.leaf_bytes, PAGE_HEADER_BYTES);
        let id = self.allocate(bytes);
        complete.push(PackedPage::Leaf { id });
        id
    }

    /// Assigns `branch` its page number, pushes it to `complete`, and returns the number.
    fn end_branch(&mut self, branch: OpenBranch<K>, complete: &mut Vec<PackedPage<K>>) -> u64 {
        let id = self.allocate(branch.bytes);
        complete.push(PackedPage::Branch { id, children: branch.children });
        id
    }

    /// Allocates a page of this many bytes, with its overflow pages, and returns its number.
    fn allocate(&mut self, bytes: usize) -> u64 {
        let id = self.next_page;
        self.next_page += bytes.div_ceil(PAGE_BYTES) as u64;
        id
    }
}

impl<K: BoltKey> OpenBranch<K> {
    fn new() -> OpenBranch<K> {
        OpenBranch { children: Vec::new(), bytes: PAGE_HEADER_BYTES }
    }

    fn add(&mut self, child: (K, u64)) {
        self.bytes += ELEMENT_BYTES + child.0.length();
        self.children.push(child);
    }

    fn remove_last(&mut self) -> (K, u64) {
        let last = self.children.pop().expect("the caller has counted");
        self.bytes -= ELEMENT_BYTES + last.0.length();
        last
    }
}

/// The first pass over the pairs, which computes the layout. The second pass must see the same pairs in the same
/// order.
pub struct LayoutPlan {
    packer: PagePacker<usize>,
    /// For each bucket, the lengths of its name and of its value in the root bucket.
    buckets: Vec<(usize, usize)>,
    /// The first page of the current bucket, and its number of pairs.
    first_page: u64,
    pairs: u64,
    announced: Option<AnnouncedBucket>,
}

impl Default for LayoutPlan {
    fn default() -> LayoutPlan {
        LayoutPlan {
            packer: PagePacker::new(),
            buckets: Vec::new(),
            first_page: META_PAGES,
            pairs: 0,
            announced: None,
        }
    }
}

impl LayoutPlan {
    /// Adds the next key-value pair of the current bucket, given the lengths of its key and value.
    pub fn pair(&mut self, key_bytes: usize, value_bytes: usize) {
        // Only the numbers of the pages matter here.
        drop(self.packer.add(|| key_bytes, key_bytes, value_bytes));
        self.pairs += 1;
    }

    /// Ends the current bucket.
    pub fn end_bucket(&mut self, name: &[u8]) {
        let (root, _) = self.packer.end();
        self.buckets.push((name.len(), root.value_bytes()));
        (self.first_page, self.pairs) = (self.packer.pages(), 0);
    }

    /// Ends the current bucket, and announces it with `notes` at the start of the file, unless it has no pages.
    pub fn end_announced_bucket(&mut self, name: &[u8], notes: [i64; 2]) {
        let (first_page, pairs) = (self.first_page, self.pairs);
        self.end_bucket(name);

        let pages = self.packer.pages() - first_page;
        self.announced = (pages > 0).then_some(AnnouncedBucket { first_page, pages, pairs, notes });
    }

    /// Ends the file after its last bucket, and returns its layout.
    pub fn finish(mut self) -> FileLayout {
        for (name_bytes, value_bytes) in std::mem::take(&mut self.buckets) {
            self.pair(name_bytes, value_bytes);
        }
        let (root, _) = self.packer.end_without_inlining();
        FileLayout { root, pages: self.packer.pages(), announced: self.announced }
    }
}
