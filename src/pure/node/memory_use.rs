//! How much memory the process has, and how close that is to its limit.

use crate::limits::memory::{MARGIN_BYTES_MAX, MARGIN_BYTES_MIN, MARGIN_PART};

/// Records have to take this part of the limit before writes are refused. Otherwise they are not what fills the memory.
const RECORDS_PART: u64 = 8;

/// A measurement of the process's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUse {
    /// The bytes beyond which the kernel kills the process.
    pub limit: u64,
    /// The bytes that the process has and the kernel can't take back. Cached files are not among them.
    pub used: u64,
}

impl MemoryUse {
    /// The bytes that are kept free for requests, for cleaning, and for the log that the next start reads.
    pub fn margin(self) -> u64 {
        (self.limit / MARGIN_PART).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX).min(self.limit / 4)
    }

    /// The limit that this use needs.
    pub fn needed(self) -> u64 {
        self.used.saturating_add(self.margin())
    }

    /// True if data of this many bytes is a large part of what fills the memory.
    pub fn is_due_to(self, data: u64) -> bool {
        data >= self.limit / RECORDS_PART
    }

    /// True if less than the margin is left.
    pub fn is_short(self) -> bool {
        self.needed() > self.limit
    }
}
