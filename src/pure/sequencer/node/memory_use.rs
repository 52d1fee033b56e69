//! A memory measurement, and the decisions based on it at startup and for a received snapshot. `storage/memory/` has
//! the other rules for a running member.

use etchd_stdx::limits::import::WORKING_BYTES;
use etchd_stdx::limits::log::SEGMENT_BYTES;
use etchd_stdx::limits::memory::{MARGIN_BYTES_MAX, MARGIN_BYTES_MIN, MARGIN_PART};
use etchd_stdx::limits::peers::SNAPSHOT_BYTES_AHEAD;
use etchd_stdx::limits::shard::{RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS, RECEIVE_BUFFERS_MIN};
use etchd_store::mvcc::Store;

/// The approximate memory that a short key takes, excluding its records.
const KEY_BYTES: u64 = 130;

/// One core's receive buffers take at most the memory limit divided by this.
const RECEIVE_BUFFERS_PART: u64 = 128;

/// The least memory that a snapshot transfer is assumed to need. It includes the kernel's memory for the process, and
/// the buffers that were freed since the last heap trim.
const TRANSFER_BYTES_MIN: u64 = 6 << 20;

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
        self.until_hard_limit().saturating_sub(self.margin() / 4)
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

    /// The maximum number of receive buffers per core, a power of two. The buffers get only a small part of the limit,
    /// because one event loop iteration can fill and copy them all before any memory check.
    pub fn receive_buffers_max(self) -> u16 {
        let fitting = self.limit / RECEIVE_BUFFERS_PART / RECEIVE_BUFFER_BYTES as u64;
        1 << fitting.clamp(RECEIVE_BUFFERS_MIN as u64, RECEIVE_BUFFERS.into()).ilog2()
    }

    /// The peak memory of an incoming snapshot. Reading pauses only after the event loop iteration that reaches
    /// [`SNAPSHOT_BYTES_AHEAD`], and that iteration may fill all receive buffers and copy them.
    fn transfer_bytes(self) -> u64 {
        let peak = 2 * usize::from(self.receive_buffers_max()) * RECEIVE_BUFFER_BYTES + SNAPSHOT_BYTES_AHEAD;
        TRANSFER_BYTES_MIN.max(peak as u64)
    }

    /// True if the buffers of an incoming snapshot fit.
    pub fn can_receive_snapshot(self) -> bool {
        self.until_hard_limit() >= self.transfer_bytes()
    }

    /// True if a snapshot transfer has to trim the heap before it goes on. In a fragmented heap, its buffers keep
    /// touching new pages, which can fill the memory before the member's next periodic trim.
    pub fn must_trim_for_transfer(self) -> bool {
        self.until_hard_limit() < 2 * self.transfer_bytes()
    }

    /// True if a member that has dropped its old state can convert a database of `database_bytes`, and then load a
    /// state of `state_bytes`. Half the margin is left for the loading threads, the Raft log and the kernel.
    pub fn can_install_snapshot(self, database_bytes: u64, state_bytes: u64) -> bool {
        self.until_hard_limit() >= database_bytes.min(WORKING_BYTES).max(state_bytes + self.margin() / 2)
    }

    fn until_hard_limit(self) -> u64 {
        self.hard_limit.saturating_sub(self.used)
    }

    /// The usage with `data` more bytes, if it is so high that the member would reject writes.
    pub fn shortage_with(self, data: u64) -> Option<MemoryUse> {
        let after = MemoryUse { used: self.used.saturating_add(data), ..self };
        (after.is_short() && data >= after.data_budget_min()).then_some(after)
    }

    /// Like [`Self::shortage_with`], but `Some` only if the member could not even start with this data. That is the
    /// test for a leader's snapshot, which is accepted even if it leaves the member short of memory.
    pub fn excess_with(self, data: u64) -> Option<MemoryUse> {
        self.shortage_with(data).filter(|after| after.used + after.margin() / 8 > after.limit)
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

#[cfg(test)]
mod tests {
    use super::*;

    fn mib(limit: u64, used: u64) -> MemoryUse {
        MemoryUse::within(limit << 20, used << 20, None)
    }

    #[test]
    fn a_small_memory_limit_gets_fewer_receive_buffers() {
        for (limit, buffers) in [(1, 16), (64, 32), (96, 32), (256, 128), (512, 256), (1 << 30, 256)] {
            assert_eq!(mib(limit, 0).receive_buffers_max(), buffers, "{limit}");
        }
    }

    #[test]
    fn a_transfer_needs_less_memory_with_fewer_receive_buffers() {
        for (limit, needed) in [(64, 6), (256, 6), (512, 9), (4096, 9)] {
            let fits = |free| mib(limit, limit - free).can_receive_snapshot();
            assert_eq!((fits(needed), fits(needed - 1)), (true, false), "{limit}");
            let trims = |free| mib(limit, limit - free).must_trim_for_transfer();
            assert_eq!((trims(2 * needed), trims(2 * needed - 1)), (false, true), "{limit}");
        }
    }

    #[test]
    fn an_install_needs_memory_for_the_conversion_and_then_for_the_state() {
        let fits =
            |used, database: u64, state: u64| mib(64, used).can_install_snapshot(database << 20, state << 20);
        assert_eq!([fits(16, 100, 40), fits(17, 100, 40)], [true, false]);
        assert_eq!([fits(24, 100, 1), fits(25, 100, 1), fits(25, 39, 1)], [true, false, true]);
    }
}
