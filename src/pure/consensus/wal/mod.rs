//! The write-ahead log (WAL): encodes entries and hard states, and recovers them at startup.
//!
//! Owns: the WAL format, the batch being formed, the WAL positions, and recovery.
//! Takes: Raft's entries and hard states, tokens of completed writes, and segment images.
//! Gives: writes, requests for segments, and the persisted position; after a crash, the entries and a verdict.
//! Always true: one write is in flight at a time. Recovery finds everything that was reported as persisted, or it
//! rejects the WAL. A batch is valid as a whole or not at all. A sector that holds acknowledged data is never
//! rewritten. After a failed write nothing is reported.
//! Not here: files, syncs and directories (`platform::disk`), and what an entry means.
//!
//! `schema/disk/wal.md` describes the format; `writer` and `recovery` describe the rules.

mod end_mark;
mod format;
mod fresh;
mod injected_bugs;
mod recovery;
mod salvage;
mod verify;
mod writer;

#[cfg(test)]
mod tests;

pub use end_mark::{END_MARK_FILE, EndMark};
pub use format::{
    FORMAT_VERSION, Lsn, REPAIR_SEGMENT, SEGMENT_HEADER_BYTES, WalIdentity, batch_contents, repair_header,
};
pub use fresh::FreshSegment;
pub use injected_bugs::WalBugs;
pub use recovery::{
    CorruptionSite, NoLog, RecoveredWal, RecoveryOutcome, RecoveryStart, SegmentBlock, WalCorruption, WalEnd,
    WalError, WalRecovery,
};
pub use salvage::{SalvagedLog, salvage};
pub use verify::{IntactWalState, verify};
pub use writer::{BatchBuffer, NeedSegment, WalPoisoned, WalWriter, WriteBatch};

use crate::raft::HardState;
use etchd_stdx::limits;
use etchd_stdx::types::{LogIndex, Term};

/// The next segment is created once this fraction of the current one is full, because creating it is slow.
const NEXT_SEGMENT_DIVISOR: u64 = 8;

/// The WAL's sizes. Tests make them small.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalConfig {
    /// Bytes of the segment that is created at startup, a multiple of the block size.
    pub segment_bytes_first: u64,
    /// Bytes of every later segment, a multiple of the block size.
    pub segment_bytes: u64,
    /// Bytes of payload in a batch. A single entry may be larger; it then gets a batch of its own.
    pub batch_bytes_max: usize,
    /// See [`WalWriter::retain_released`].
    pub retained_bytes: u64,
    /// Injected bugs. There are none outside of tests.
    pub injected_bugs: WalBugs,
}

impl WalConfig {
    /// Returns the sizes of `limits::log`.
    pub fn standard() -> WalConfig {
        WalConfig {
            segment_bytes_first: limits::log::SEGMENT_BYTES_FIRST,
            segment_bytes: limits::log::SEGMENT_BYTES,
            batch_bytes_max: limits::log::BATCH_BYTES_MAX,
            retained_bytes: 0,
            injected_bugs: WalBugs::default(),
        }
    }
}

/// A segment that holds a part of the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentSpan {
    /// The segment's number, which is also in its file's name.
    pub number: u64,
    /// Size of the segment's file in bytes.
    pub bytes: u64,
    /// The state that recovery needs to start reading at this segment.
    pub start: RecoveryStart,
}

/// Where a [`WalWriter`] continues: at the end of a [`FreshSegment`], or at the end of the WAL as it was found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct ResumePoint {
    salt: u64,
    identity: WalIdentity,
    segment: u64,
    segment_bytes: u64,
    offset: u64,
    lsn: Lsn,
    /// The position up to which recovery can prove that the WAL was durable.
    claimed: Lsn,
    batch_number: u64,
    hard_state: HardState,
    last: (Term, LogIndex),
    /// Where the WAL begins in this segment.
    start: RecoveryStart,
    /// Earlier segments that hold a part of the WAL, oldest first.
    former: Vec<SegmentSpan>,
    /// Numbers and sizes of the segments that hold no part of the WAL.
    unused: Vec<(u64, u64)>,
    /// The greatest number that any segment file has.
    highest: u64,
}

impl ResumePoint {
    /// Term and index of the last entry in the WAL, or (0, 0) if there is none.
    #[cfg(any(test, feature = "internals"))]
    pub fn last(&self) -> (Term, LogIndex) {
        self.last
    }
}
