//! The file format of bbolt: each bucket is a tree of pages that contain key-value pairs.
//!
//! Owns: the format, for reading a file and for writing a new one from front to back. A writer needs all pairs in
//! order, and twice. One bucket of such a file can be read while the file arrives (`stream`).
//! Always true: a reader checks each page and each element before it uses them, and reading always ends. A
//! writer knows all page numbers before its first byte, and however much it writes, it keeps only one leaf
//! and one branch per level in memory.
//! Not here: what etcd keeps in its buckets (`schema`), changes in place, and free pages.
//!
//! ```text
//! file     meta, meta, pages          the length of each page is a multiple of the page size
//! page     id u64, flags u16, count u16, overflow u32, then `count` elements, then keys and values
//! leaf     flags u32, position u32, key length u32, value length u32      position: from the element's start
//! branch   position u32, key length u32, child's id u64
//! bucket   root's id u64, sequence u64; if the id is 0, the only leaf of the bucket follows right here
//! ```
//!
//! All numbers are little-endian.

mod defragmented;
mod layout;
mod read;
mod stream;
#[cfg(test)]
mod tests;
mod write;

pub use defragmented::DefragEstimate;
pub use layout::{FileLayout, LayoutPlan};
pub use read::{
    BoltDatabase, BoltError, BoltPair, BucketPairs, PageError, TransactionId, declared_database_bytes,
};
pub use stream::{AnnouncedBucket, BucketStream, OtherPages};
pub use write::BoltWriter;

/// The page size that we write. Files with other page sizes can be read, too.
const PAGE_BYTES: usize = 4096;
const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_HEADER_BYTES: usize = 16;

/// The flag of a branch page. Those of the other kinds of pages follow.
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
/// The flag of an element whose value is a bucket.
const BUCKET: u32 = 0x01;

/// Bytes of a meta page after its header: magic number, version, page size, flags, root, sequence, free list,
/// number of pages and transaction.
const META_BYTES: usize = 56;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The page number that means "no free list". Programs that open the file scan for free pages themselves.
const NO_FREE_LIST: u64 = u64::MAX;

/// The checksum of meta pages, FNV-1a with 64 bits.
fn checksum(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}
