//! A memory measurement, and the decisions based on it before a member runs. `storage/memory/` has the rules for a
//! running member.

use etchd_stdx::limits::log::SEGMENT_BYTES;
use etchd_stdx::limits::memory::{MARGIN_BYTES_MAX, MARGIN_BYTES_MIN, MARGIN_PART};
use etchd_store::mvcc::Store;

/// The approximate memory that a short key takes, excluding its records.
const KEY_BYTES: u64 = 130;

/// The extra bytes per key that startup needs to sort the keys.
pub const START_BYTES_PER_KEY: u64 = 32;

/// The memory that a restart would need beyond what the keys take now: space to sort them, plus what an unfinished
/// cleaning pass (the removal of compacted history) has freed.
pub(super) fn extra_bytes_for_restart(store: &Store) -> u64 {
    store.known_keys() * START_BYTES_PER_KEY + store.bytes_freed_in_pass()
}

/// The approximate memory needed to keep `records` bytes of records with `keys` keys resident, instead of evicting
/// them to their files.
pub fn memory_to_hold(records: u64, keys: u64) -> u64 {
    let keys = keys.saturating_mul(KEY_BYTES + START_BYTES_PER_KEY);
    records.saturating_mul(2).saturating_add(keys).saturating_add(MARGIN_BYTES_MAX / 2)
}

/// A measurement of the process's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUse {
    /// The bytes that the keys have to fit into.
    pub limit: u64,
    /// The usage at which the kernel kills the process. It exceeds `limit` if that only throttles the process, or
    /// comes from a flag.
    pub hard_limit: u64,
    /// The process's memory that the kernel can't reclaim. It excludes the page cache.
    pub used: u64,
    /// The bytes that the process should stay within, or `None` if all records have to stay in memory.
    pub budget: Option<u64>,
}

impl MemoryUse {
    /// A measurement whose `limit` is also its hard limit, at which the kernel kills the process.
    pub fn within(limit: u64, used: u64, budget: Option<u64>) -> MemoryUse {
        MemoryUse { limit, hard_limit: limit, used, budget }
    }

    /// The bytes that are kept free for requests, for cleaning, and for the WAL that the next start reads.
    pub fn margin(self) -> u64 {
        (self.limit / MARGIN_PART).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX).min(self.limit / 4)
    }

    /// The used bytes plus those that are kept free. Memory is short if the limit is below this.
    pub fn needed(self) -> u64 {
        self.used.saturating_add(self.margin())
    }

    /// The memory that the data is always allowed, however much other consumers use. With less data than this,
    /// rejecting writes would not help.
    pub fn data_budget_min(self) -> u64 {
        self.limit / 8
    }

    /// The bytes that responses may take. They may use most of the memory that is otherwise kept free, because they
    /// release it again.
    pub fn response_budget(self) -> u64 {
        self.hard_limit.saturating_sub(self.used).saturating_sub(self.margin() / 4)
    }

    /// True if startup may lack the memory for `bytes` of records or WAL with `keys` keys. The estimate is
    /// generous, because key lengths and version counts are unknown, and may take more memory than the records.
    pub fn is_tight_for_start(self, bytes: u64, keys: u64) -> bool {
        let most = (bytes / 2).saturating_mul(5).saturating_add(keys.saturating_mul(KEY_BYTES));
        !self.can_spare(most)
    }

    /// True if `bytes` more would still leave a quarter of the budget free, or of the limit if there is no budget.
    pub fn can_spare(self, bytes: u64) -> bool {
        bytes.saturating_add(self.used) <= self.budget.unwrap_or(self.limit) / 4 * 3
    }

    /// How many bytes startup should read at a time from a checkpoint with `records` bytes and `keys` keys that is
    /// too large to keep in memory. `None` if it fits, or if records may not be evicted.
    pub fn startup_read_batch_bytes(self, records: u64, keys: u64) -> Option<u64> {
        (self.budget.is_some() && self.is_tight_for_start(records, keys)).then(|| self.margin() / 4)
    }

    /// The bytes of WAL that startup may hold in memory, in addition to `keys` keys and two copies of the segment
    /// being read. Unlimited without a budget. A member rarely writes more between two checkpoints, unless it had a
    /// higher limit then.
    pub fn replay_budget(self, keys: u64) -> u64 {
        let keys = keys.saturating_mul(KEY_BYTES + START_BYTES_PER_KEY);
        let left =
            self.limit.saturating_sub(self.used).saturating_sub(keys).saturating_sub(2 * SEGMENT_BYTES);
        if self.budget.is_some() { left.max(self.margin()) / 2 } else { u64::MAX }
    }

    /// The most bytes of the old state's segments that unread responses may keep alive while a snapshot is loaded.
    pub fn orphan_budget_during_load(self) -> u64 {
        self.margin() / 4
    }

    /// True if less memory is left than should be kept free.
    pub fn is_short(self) -> bool {
        self.needed() > self.limit
    }

    /// The message that `what` does not fit, with the memory needed and the limit.
    pub fn shortage_message(self, what: &str) -> String {
        let (needed, limit) = (self.needed().div_ceil(1 << 20), self.limit >> 20);
        format!("{what} needs about {needed} MiB of memory, but the memory limit is {limit} MiB")
    }
}
