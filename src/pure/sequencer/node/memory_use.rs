//! How much memory the process has, and how close that is to its limit.

use etchd_stdx::limits::memory::{MARGIN_BYTES_MAX, MARGIN_BYTES_MIN, MARGIN_PART};
use etchd_stdx::limits::raft::LOG_BYTES_KEPT;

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

    /// The bytes that applied entries may take beside data of this many bytes. Beyond `LOG_BYTES_KEPT` and half of the data, a
    /// snapshot is hardly longer than they are. They leave the last memory to the data.
    pub(super) fn room_for_log(self, data: u64) -> usize {
        let useful = (data / 2).max(LOG_BYTES_KEPT as u64);
        usize::try_from(useful.min(self.limit.saturating_sub(self.needed()) / 2)).unwrap_or(usize::MAX)
    }

    /// The bytes that the tombstones of one request may take. They may use most of the margin, because deletes are the way out.
    pub(super) fn room_for_tombstones(self) -> u64 {
        self.limit.saturating_sub(self.used).saturating_sub(self.margin() / 4)
    }

    /// True if less than the margin is left.
    pub fn is_short(self) -> bool {
        self.needed() > self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_has_room_beside_large_data_until_the_memory_runs_out() {
        let room = |used: u64| MemoryUse { limit: 8 << 30, used }.room_for_log(used);
        assert_eq!((room(0), room(1 << 30)), (LOG_BYTES_KEPT, 512 << 20));
        assert!((1..512 << 20).contains(&room(7 << 30)));
        assert_eq!(room((8 << 30) - MARGIN_BYTES_MIN), 0);
    }
}
