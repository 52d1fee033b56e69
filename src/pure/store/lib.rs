//! The key space, and the layout of its records in memory and on disk.
//!
//! Owns: all versions of all keys.
//! Always true: there is one writer, and readers on any thread see only published revisions.
//! Not here: leases and permissions (`state`), and file I/O (`platform`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `mvcc/` | the key space: key versions, ranges, cleaning after compaction, and hashing; `index` is the ordered key index | lease deadlines, permissions |
//! | `revfile/` | the segment layout, which is identical in memory and in revision files | record contents |
//! | `files.rs` | file names, and file I/O jobs | executing the jobs |
//! | `pacing.rs` | how fast those jobs may use the disk | measuring and sleeping |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | Range results and their order | `mvcc/range.rs` |
//! | Key lookup and counting, including at past revisions | `mvcc/index/look.rs`; `mvcc/index/mod.rs` explains the tree |
//! | Incrementing the revision, and assigning a key's version and create revision | `mvcc/store.rs` |
//! | Revisions that remain readable after a compaction | `resolve` in `mvcc/view.rs` |
//! | Memory used by keys, and how much a write would add | `mvcc/footprint.rs` |
//! | What the cleaner may remove after a compaction | `mvcc/clean.rs`; `edge/member/shard/sequencer.rs` collects what readers need |
//! | Reading and verifying records in mapped files | `RecordRef` in `mvcc/records.rs`; `mvcc/cursor.rs` for scans in revision order |
//! | Computing the data hash | `mvcc/hash.rs`; `mvcc/visibility.rs` selects among compacted records |
//! | Rebuilding the key space from records at startup | `mvcc/load.rs` has the steps; `edge/platform/disk/loading.rs` has the threads |
//! | The database size used by Status, metrics and the quota | `bytes` in `mvcc/segments.rs` |
#![deny(unsafe_code)]

pub mod files;
pub mod mvcc;
pub mod pacing;
pub mod revfile;
