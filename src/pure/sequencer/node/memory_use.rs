//! How much memory the process has, and how close that is to its limit.

use etchd_state::apply::Applier;
use etchd_stdx::limits::memory::{MARGIN_BYTES_MAX, MARGIN_BYTES_MIN, MARGIN_PART};
use etchd_stdx::limits::raft::LOG_BYTES_KEPT;
use etchd_store::revfile::HEADER_BYTES;

/// About the bytes of memory that a short key takes beside its records.
const KEY_BYTES: u64 = 130;

/// Bytes that a start needs for each key beyond those, to sort the keys.
pub const START_BYTES_PER_KEY: u64 = 32;

/// Records have to take this part of the limit before writes are refused. Otherwise they are not what fills the memory.
const RECORDS_PART: u64 = 8;

/// About the bytes of memory in which so many bytes of records with so many keys stay, instead of moving to their files.
pub fn memory_to_hold(records: u64, keys: u64) -> u64 {
    let keys = keys.saturating_mul(KEY_BYTES + START_BYTES_PER_KEY);
    records.saturating_mul(2).saturating_add(keys).saturating_add(MARGIN_BYTES_MAX / 2)
}

/// A measurement of the process's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUse {
    /// The bytes beyond which the kernel kills the process.
    pub limit: u64,
    /// The bytes that the process has and the kernel can't take back. Cached files are not among them.
    pub used: u64,
    /// The bytes that the process should stay within, or `None` if all records have to stay in memory.
    pub budget: Option<u64>,
}

/// The size of the key space.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoreUse {
    /// The bytes of all records.
    pub records: u64,
    /// The bytes of those that lie in no mapped file.
    pub in_memory: u64,
    pub keys: u64,
    /// The bytes that the ends of large leases will need.
    pub reserved: u64,
}

impl StoreUse {
    pub fn of(applier: &Applier) -> StoreUse {
        let (store, reserved) = (applier.store(), applier.leases().reserved_bytes());
        let in_files = store.segments().filter(|(_, image)| image.is_in_file());
        let in_files: u64 = in_files.map(|(_, image)| (image.len() - HEADER_BYTES) as u64).sum();
        let records = store.bytes().total;
        StoreUse { records, in_memory: records - in_files, keys: store.known_keys(), reserved }
    }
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

    /// The bytes that the tombstones or the answer of one request may take. They may use most of the margin, because deletes are the
    /// way out, and answers give their memory back.
    pub fn room_for_request(self) -> u64 {
        self.limit.saturating_sub(self.used).saturating_sub(self.margin() / 4)
    }

    /// What the process would use if all records lay in files, together with what its next start and its leases need. Keys and the rest
    /// of the process can't leave the memory.
    pub(super) fn least(self, store: StoreUse) -> MemoryUse {
        let least = self.used.saturating_sub(store.in_memory) + store.keys * START_BYTES_PER_KEY;
        MemoryUse { used: self.budget.map_or(self.used, |_| least) + store.reserved, ..self }
    }

    /// Half of the bytes that everything else leaves to the records. The other half is for the page cache, or at a start for the log.
    fn half_of_room(self, store: StoreUse) -> u64 {
        if self.is_due_to(store.records) {
            self.limit.saturating_sub(self.least(store).needed()) / 2
        } else {
            u64::MAX
        }
    }

    /// The bytes of records that may stay in memory. All do up to half of the budget. The more there are beyond it, the more memory
    /// goes to the page cache, which keeps what is read instead of what is new.
    pub(super) fn records_kept_max(self, store: StoreUse) -> u64 {
        let of_budget = |budget: u64| budget.saturating_sub(store.records).max(budget / RECORDS_PART);
        self.budget.map_or(u64::MAX, |budget| of_budget(budget).min(self.half_of_room(store)))
    }

    /// The bytes of records that may wait for a checkpoint. A start holds them twice: as records, and as entries of the log.
    pub(super) fn records_unwritten_max(self, store: StoreUse) -> u64 {
        self.half_of_room(store).max(self.margin() / 4)
    }

    /// If a start has to leave a checkpoint of so many bytes and keys in its files, returns the bytes to read at a time. It can't
    /// know how long the keys are, which may take as much memory again as the records.
    pub fn start_step(self, records: u64, keys: u64) -> Option<u64> {
        let most = records.saturating_mul(2).saturating_add(keys.saturating_mul(KEY_BYTES));
        self.budget.filter(|budget| most > budget / 4 * 3).map(|_| self.margin())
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
    fn what_leases_have_reserved_counts_as_used() {
        let store = StoreUse { records: 500, in_memory: 100, keys: 0, reserved: 7 };
        let least = |budget| MemoryUse { limit: 1_000, used: 300, budget }.least(store).used;
        assert_eq!((least(Some(1_000)), least(None)), (207, 307));
    }

    #[test]
    fn the_log_has_room_beside_large_data_until_the_memory_runs_out() {
        let room = |used: u64| MemoryUse { limit: 8 << 30, used, budget: None }.room_for_log(used);
        assert_eq!((room(0), room(1 << 30)), (LOG_BYTES_KEPT, 512 << 20));
        assert!((1..512 << 20).contains(&room(7 << 30)));
        assert_eq!(room((8 << 30) - MARGIN_BYTES_MIN), 0);
    }
}
