//! A measurement of the memory, and what follows from it before a member runs. `storage/memory.rs` has the
//! rules for one that runs.

use etchd_stdx::limits::log::SEGMENT_BYTES;
use etchd_stdx::limits::memory::{MARGIN_BYTES_MAX, MARGIN_BYTES_MIN, MARGIN_PART};
use etchd_store::mvcc::Store;

/// About the bytes of memory that a short key takes beside its records.
const KEY_BYTES: u64 = 130;

/// Bytes that a start needs for each key beyond those, to sort the keys.
pub const START_BYTES_PER_KEY: u64 = 32;

/// The bytes that a start with this store needs beyond what its keys take now.
pub(super) fn start_bytes(store: &Store) -> u64 {
    store.known_keys() * START_BYTES_PER_KEY + store.bytes_freed_in_pass()
}

/// About the bytes of memory in which so many bytes of records with so many keys stay, instead of moving to
/// their files.
pub fn memory_to_hold(records: u64, keys: u64) -> u64 {
    let keys = keys.saturating_mul(KEY_BYTES + START_BYTES_PER_KEY);
    records.saturating_mul(2).saturating_add(keys).saturating_add(MARGIN_BYTES_MAX / 2)
}

/// A measurement of the process's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUse {
    /// The bytes that the keys have to fit into.
    pub limit: u64,
    /// The bytes beyond which the kernel kills the process. They are more than `limit` if that only slows the
    /// process down, or is a flag.
    pub hard_limit: u64,
    /// The bytes that the process has and the kernel can't take back. Cached files are not among them.
    pub used: u64,
    /// The bytes that the process should stay within, or `None` if all records have to stay in memory.
    pub budget: Option<u64>,
}

impl MemoryUse {
    /// The memory of a process that the kernel kills at its limit.
    pub fn within(limit: u64, used: u64, budget: Option<u64>) -> MemoryUse {
        MemoryUse { limit, hard_limit: limit, used, budget }
    }

    /// The bytes that are kept free for requests, for cleaning, and for the log that the next start reads.
    pub fn margin(self) -> u64 {
        (self.limit / MARGIN_PART).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX).min(self.limit / 4)
    }

    /// The limit that this use needs.
    pub fn needed(self) -> u64 {
        self.used.saturating_add(self.margin())
    }

    /// The bytes that the data may always take, whatever else fills the memory. Refusing writes would not
    /// help then.
    pub fn data_budget_min(self) -> u64 {
        self.limit / 8
    }

    /// The bytes that answers may take. They may use most of the margin, because they give their memory back.
    pub fn response_budget(self) -> u64 {
        self.hard_limit.saturating_sub(self.used).saturating_sub(self.margin() / 4)
    }

    /// True if a start may lack the memory for so many bytes of records or of the log, with so many keys. It
    /// can't know how long the keys are and how many versions they have, which may take more memory than the
    /// records.
    pub fn is_tight_for_start(self, bytes: u64, keys: u64) -> bool {
        let most = (bytes / 2).saturating_mul(5).saturating_add(keys.saturating_mul(KEY_BYTES));
        !self.can_spare(most)
    }

    /// True if so many more bytes would leave a quarter of the budget free.
    pub fn can_spare(self, bytes: u64) -> bool {
        bytes.saturating_add(self.used) <= self.budget.unwrap_or(self.limit) / 4 * 3
    }

    /// If a start has to leave a checkpoint of so many bytes and keys in its files, returns the bytes to read
    /// at a time.
    pub fn start_step(self, records: u64, keys: u64) -> Option<u64> {
        (self.budget.is_some() && self.is_tight_for_start(records, keys)).then(|| self.margin() / 4)
    }

    /// The bytes of the log that a start may hold in memory beside so many keys, and beside the two copies of
    /// a segment that it is reading. A member hardly writes more between two checkpoints, unless it had a
    /// higher limit then.
    pub fn replay_budget(self, keys: u64) -> u64 {
        let keys = keys.saturating_mul(KEY_BYTES + START_BYTES_PER_KEY);
        let left =
            self.limit.saturating_sub(self.used).saturating_sub(keys).saturating_sub(2 * SEGMENT_BYTES);
        if self.budget.is_some() { left.max(self.margin()) / 2 } else { u64::MAX }
    }

    /// The bytes of a dropped state that unread responses may keep while a snapshot is loaded.
    pub fn orphans_beside_load(self) -> u64 {
        self.margin() / 4
    }

    /// True if less than the margin is left.
    pub fn is_short(self) -> bool {
        self.needed() > self.limit
    }

    /// Says that something does not fit, with both figures.
    pub fn shortage(self, what: &str) -> String {
        let (needed, limit) = (self.needed().div_ceil(1 << 20), self.limit >> 20);
        format!("{what} needs about {needed} MiB of memory, but the memory limit is {limit} MiB")
    }
}
