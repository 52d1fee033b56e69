//! Checkpoints store the whole replicated state on disk, so that the WAL before them can be removed.
//!
//! Owns: the names of the files in the durable manifest, and the steps of the checkpoint in progress.
//! Takes: the state between two entries, the results of file jobs, and at startup the files themselves.
//! Gives: file jobs, the position from which the WAL is still needed, and the restored state.
//! Always true: a manifest gets its final name only when all files that it names are durable. Files that the
//! durable manifest names are neither changed nor removed. The state of a manifest is that after its
//! `applied` entry, without any later effect. At most one checkpoint is in progress, with one job in flight.
//! Not here: file I/O, when a checkpoint is due (`sequencer::node`), and the WAL format (`consensus::wal`).
//!
//! `schema/disk/checkpoint.md` describes the files.

mod format;
#[allow(
    clippy::all,
    clippy::undocumented_unsafe_blocks,
    missing_docs,
    unreachable_pub,
    unsafe_code,
    unused_imports,
    reason = "made by the compiler of flatbuffers"
)]
mod generated;
mod restore;
mod salvage;
#[cfg(test)]
mod tests;
mod writer;

pub use format::{FormatError, Manifest, ReplicatedState, SegmentEntry, repair};
pub use restore::{
    CheckpointReader, CorruptFile, CorruptionKind, RestoredState, SegmentRead, check_file, check_segment,
};
pub use salvage::{LEASE_TTL_UNKNOWN, rebuild, select_segments};
pub use writer::{CheckpointJobResult, Checkpointer, StateSnapshot};
