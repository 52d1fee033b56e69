//! The key space, and the layout of its records in memory and in files.
//!
//! Owns: all versions of all keys.
//! Always true: there is one writer, and readers on any thread see only published revisions.
//! Not here: leases and permissions (`state`), and reading and writing files (`platform`).
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `mvcc/` | the key space: all versions of all keys, ranges, cleaning after compactions, and its hash; `index` has the keys in order | deadlines of leases, permissions |
//! | `revfile/` | the layout of record segments, which is the same in memory and on disk | what a record contains |
//! | `files.rs` | the names of these files, and the jobs that are done to files | how a job is carried out |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | Which keys does a range return, in which order? | `mvcc/range.rs` |
//! | How are keys found and counted, also at older revisions? | `mvcc/index/look.rs`; `mvcc/index/mod.rs` explains the tree |
//! | When does the revision rise, and which version and create revision does a key get? | `mvcc/store.rs` |
//! | Which revisions can still be read after a compaction? | `mvcc/view.rs`, `resolve` |
//! | How much memory do the keys take, and what would a change add? | `mvcc/footprint.rs` |
//! | What may the cleaner remove after a compaction? | `mvcc/clean.rs`; `edge/member/shard/sequencer.rs` collects what readers need |
//! | When is a record in a mapped file read and checked? | `mvcc/records.rs`, `RecordRef`; `mvcc/cursor.rs` for walks in the order of revisions |
//! | How is the hash of the data computed? | `mvcc/hash.rs` |
//! | How does a start make the key space from the records? | `mvcc/load.rs` has the steps; `edge/platform/disk/loading.rs` has the threads |
//! | What counts as the size of the data, in Status, in the metrics and for the quota? | `mvcc/segments.rs`, `bytes` |
#![deny(unsafe_code)]

pub mod files;
pub mod mvcc;
pub mod revfile;
