//! Predicts the size of a database after etcd has defragmented it.
//!
//! etcd copies the pairs in order into pages that it fills to 90 %, but bbolt puts at least two into each leaf
//! and rounds a leaf up to whole pages. Values of just over half a page therefore take twice their size.

use super::{ELEMENT_BYTES, PAGE_BYTES, PAGE_HEADER_BYTES};

const FILLED_BYTES: usize = PAGE_BYTES * 9 / 10;
const PAIRS_MIN: usize = 2;
/// The meta pages, the last leaf of each bucket, and the pages that the first writes copy.
const EXTRA_PAGES: u64 = 64;

/// The prediction for the pairs so far.
#[derive(Default)]
pub struct DefragEstimate {
    leaf_pages: u64,
    branch_bytes: u64,
    /// The pairs in the current leaf, and their bytes.
    leaf: (usize, usize),
}

impl DefragEstimate {
    /// Adds the next key-value pair of the database, given the lengths of its key and value.
    pub fn add_pair(&mut self, key_bytes: usize, value_bytes: usize) {
        let bytes = ELEMENT_BYTES + key_bytes + value_bytes;
        if self.leaf.0 >= PAIRS_MIN && PAGE_HEADER_BYTES + self.leaf.1 + bytes > FILLED_BYTES {
            self.leaf_pages += self.current_leaf_pages();
            self.branch_bytes += (ELEMENT_BYTES + key_bytes) as u64;
            self.leaf = (0, 0);
        }
        self.leaf = (self.leaf.0 + 1, self.leaf.1 + bytes);
    }

    fn current_leaf_pages(&self) -> u64 {
        (PAGE_HEADER_BYTES + self.leaf.1).div_ceil(PAGE_BYTES) as u64
    }

    /// The size of the file. It errs by about 1 % on the high side, because etcd's commits leave free pages.
    pub fn file_bytes(&self) -> u64 {
        let pages = self.leaf_pages + self.current_leaf_pages() + self.branch_bytes / FILLED_BYTES as u64;
        (pages + pages / 100 + EXTRA_PAGES) * PAGE_BYTES as u64
    }
}
