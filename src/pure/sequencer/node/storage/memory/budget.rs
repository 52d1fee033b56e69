//! Computes the memory budget from plain numbers. All amounts are bytes.
//!
//! Records can be evicted to their files, and the Raft log can be truncated. Everything else is *permanent*,
//! including what the next startup and the expiry of large leases will need. The *headroom* is the limit
//! minus the permanent memory.

use std::time::Duration;

use super::thresholds::*;
use crate::node::memory_use::MemoryUse;
use etchd_stdx::limits::raft::LOG_BYTES_KEPT;

/// The memory use that the member can account for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AccountedUsage {
    /// Keys and their version lists.
    pub keys: u64,
    pub leases_and_auth: u64,
    /// All records, including those in mapped files.
    pub records: u64,
    pub records_in_memory: u64,
    /// The in-memory Raft log, and requests that wait for admission.
    pub queued: u64,
    /// The temporary memory for loading the keys at startup.
    pub startup_extra: u64,
    /// Reserved for the tombstones of large leases.
    pub lease_expiry: u64,
    /// Reserved for the segment that the cleaner is copying.
    pub cleaner_copy: u64,
    /// The memory that the blocked entry needs, or 0.
    pub blocked_entry: u64,
    /// Records replayed at startup that a checkpoint could make evictable. It is 0 after startup.
    pub replay_backlog: u64,
    pub is_starting: bool,
    pub is_single_member: bool,
    pub previous: Option<PreviousBudget>,
}

/// [`MemoryBudget::data`] and [`MemoryBudget::overhead`] of the previous measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct PreviousBudget {
    pub data: u64,
    pub overhead: u64,
    pub age: Duration,
}

/// How admission determines the memory that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AdmissionMode {
    /// From its size alone, while all reservations stay below `reserved_max`.
    Estimated { reserved_max: u64 },
    /// By decoding it and looking up its keys, because memory is tight.
    Exact,
}

/// The properties of a write that select its reserve.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteKind {
    pub adds_data: bool,
    /// False if another member has forwarded it.
    pub is_local: bool,
    /// True if the store has no tombstones, so that a compaction would free no key.
    pub is_store_compacted: bool,
}

/// How much memory each consumer may use until the next measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryBudget {
    /// The measurement, with only permanent memory counted as used.
    pub permanent: MemoryUse,
    /// The permanent memory that the store, the leases, the users and the roles account for.
    pub(super) data: u64,
    /// The permanent memory that nothing accounts for, such as buffers and fragmentation.
    pub(super) overhead: u64,
    pub(super) headroom: u64,
    /// The memory that is free or reclaimable now, beyond the margin.
    pub spare: u64,
    /// For received messages.
    pub(super) receive_max: u64,
    /// For the data that a leader's new entries will add.
    pub(super) append_max: u64,
    /// For applying entries.
    pub(super) apply_max: u64,
    /// For allocations that do not add to what the next startup needs.
    pub(super) transient_max: u64,
    /// For writes that wait for a checkpoint.
    pub(super) backlog_max: u64,
    /// For records in memory.
    pub(super) records_max: u64,
    /// For the Raft log, in addition to [`LOG_MIN`].
    log_spare: u64,
    /// The most bytes of entries that are worth keeping instead of sending a snapshot.
    catch_up_useful: u64,
    /// For all requests in flight. Startup has to read them from the WAL.
    pub in_flight_max: u64,
    /// For the lists in responses.
    pub response_max: u64,
    pub(super) admission: AdmissionMode,
}

impl MemoryBudget {
    /// Computes how much memory each consumer may use, from a measurement and the usage that the member can account
    /// for.
    pub(super) fn new(memory: MemoryUse, usage: AccountedUsage) -> MemoryBudget {
        let margin = memory.margin();
        let evictable = if memory.budget.is_some() { usage.records_in_memory } else { 0 };
        let reclaimable = usage.queued + evictable;
        let data = usage.keys + usage.leases_and_auth + usage.records_in_memory - evictable;
        // Client buffers are transient, so the overhead may only grow with the data, or slowly.
        let overhead_max = usage.previous.map_or(u64::MAX, |previous| {
            let drift = OVERHEAD_GROWTH_PER_SECOND.of((margin as f64 * previous.age.as_secs_f64()) as u64);
            previous.overhead + data.saturating_sub(previous.data) + drift
        });
        let overhead_max = overhead_max.min(memory.limit - margin - memory.data_budget_min());
        let overhead = memory.used.saturating_sub(reclaimable + data).min(overhead_max);
        let at_startup = data + overhead + usage.startup_extra;
        let permanent = MemoryUse { used: at_startup + usage.lease_expiry, ..memory };

        let headroom = memory.limit.saturating_sub(permanent.used);
        let until_oom = memory.hard_limit.saturating_sub(memory.used + usage.cleaner_copy);
        // The part of the headroom that could really be freed now.
        let obtainable =
            headroom.min(until_oom.saturating_add(reclaimable)).saturating_sub(usage.blocked_entry);
        let spare = obtainable.saturating_sub(margin);
        let backlog_max = BACKLOG_SHARE.of(obtainable.saturating_sub(BACKLOG_RESERVE.of(margin)));
        let backlog_max = backlog_max.max(BACKLOG_MIN.of(margin));

        // A soft limit must not prevent startup. A single member has admitted all its entries itself.
        let startup_limit = if usage.is_starting { memory.hard_limit } else { memory.limit };
        let startup_headroom =
            if usage.is_single_member { u64::MAX } else { startup_limit.saturating_sub(at_startup) };
        let append_reserve = if usage.is_starting { STARTUP_APPEND_RESERVE } else { APPEND_RESERVE };
        // Replayed entries were not admitted under this limit, so they wait for checkpoints as new writes do.
        let for_apply = if usage.replay_backlog > backlog_max { 0 } else { until_oom.min(startup_headroom) };

        // The larger the data, the more memory is left to the page cache, which keeps hot records, not new ones.
        let records_max = memory.budget.map_or(u64::MAX, |total| {
            let beside_cache = total.saturating_sub(usage.records).max(NEWEST_RECORDS_SHARE.of(total));
            beside_cache.min(RECORDS_SHARE.of(spare))
        });
        let reserved_max = ESTIMATED_REQUESTS_SHARE.of(headroom);
        let is_ample =
            reserved_max > 0 && usage.keys <= ESTIMATED_KEYS_SHARE.of(headroom.saturating_sub(margin));
        MemoryBudget {
            permanent,
            data,
            overhead,
            headroom,
            spare,
            receive_max: until_oom.saturating_sub(RECEIVE_RESERVE.of(margin)),
            append_max: startup_headroom.saturating_sub(usage.lease_expiry + append_reserve.of(margin)),
            apply_max: for_apply.saturating_sub(APPLY_RESERVE.of(margin)),
            transient_max: until_oom.saturating_sub(APPLY_RESERVE.of(margin)),
            backlog_max,
            records_max,
            log_spare: LOG_SHARE.of(spare.saturating_sub(evictable)),
            catch_up_useful: CATCH_UP_DATA_SHARE.of(usage.records).max(LOG_BYTES_KEPT as u64),
            in_flight_max: IN_FLIGHT_SHARE.of(obtainable.max(IN_FLIGHT_BASE_MIN.of(margin))),
            response_max: memory.response_budget().max(RESPONSE_MIN.of(margin)),
            admission: if is_ample {
                AdmissionMode::Estimated { reserved_max }
            } else {
                AdmissionMode::Exact
            },
        }
    }

    /// This fraction of the bytes that are kept free.
    #[inline]
    pub(super) fn fraction_of_margin(&self, fraction: Fraction) -> u64 {
        fraction.of(self.permanent.margin())
    }

    /// True if too little memory is free for puts. If memory `was_short` before, the threshold is higher, so that
    /// the state does not flap.
    pub(super) fn is_short(&self, was_short: bool) -> bool {
        let hysteresis = if was_short { self.fraction_of_margin(SHORTAGE_HYSTERESIS) } else { 0 };
        self.headroom < self.permanent.margin() + hysteresis
    }

    /// The bytes available to newly admitted requests, given that `spent` were used since the measurement.
    pub(super) fn write_max(&self, spent: u64, kind: WriteKind) -> u64 {
        let above =
            |reserve| self.headroom.saturating_sub(spent).saturating_sub(self.fraction_of_margin(reserve));
        let (put, delete, first_delete) = if kind.is_local {
            (LOCAL_PUT_RESERVE, LOCAL_DELETE_RESERVE, LOCAL_FIRST_DELETE_SHARE)
        } else {
            (FORWARDED_PUT_RESERVE, FORWARDED_DELETE_RESERVE, FORWARDED_FIRST_DELETE_SHARE)
        };
        if kind.adds_data {
            above(put)
        } else if kind.is_store_compacted {
            // Whatever has used up the margin, some delete must be possible after each compaction.
            above(delete).max(first_delete.of(above(APPLY_RESERVE)))
        } else {
            above(delete)
        }
    }

    /// The byte limit of the in-memory Raft log. It includes the minimum [`LOG_MIN`] unless memory is exhausted.
    pub(super) fn log_max(&self, is_memory_exhausted: bool) -> u64 {
        self.log_spare + if is_memory_exhausted { 0 } else { self.fraction_of_margin(LOG_MIN) }
    }

    /// The log limit while a snapshot of this size is installed. Measurements do not yet show the memory that the
    /// loaded state will need.
    pub(super) fn log_max_beside_snapshot(&self, snapshot_bytes: u64) -> u64 {
        let left = self.headroom.saturating_sub(SNAPSHOT_FACTOR.saturating_mul(snapshot_bytes));
        LOG_SHARE.of(left).max(self.fraction_of_margin(LOG_MIN))
    }

    /// The part of `log_max` that may be kept for lagging members.
    pub(super) fn catch_up_max(&self, log_max: u64) -> u64 {
        self.catch_up_useful.min(CATCH_UP_LOG_SHARE.of(log_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A limit of 256 MiB, whose margin is 32 MiB.
    fn using(mib: u64) -> MemoryUse {
        MemoryUse::within(256 * MIB, mib * MIB, Some(256 * MIB))
    }

    fn keys(mib: u64) -> AccountedUsage {
        AccountedUsage { keys: mib * MIB, ..AccountedUsage::default() }
    }

    #[test]
    fn each_input_moves_the_limits_that_depend_on_it() {
        let (base, more) = (keys(80), 32 * MIB);
        let records = AccountedUsage { records: more, records_in_memory: more, ..base };
        let previous =
            Some(PreviousBudget { data: 80 * MIB, overhead: 16 * MIB, age: Duration::from_secs(2) });
        let soft = MemoryUse { hard_limit: 512 * MIB, ..using(96) };
        // MiB of: headroom, apply, transient, receive, backlog, log, in flight.
        let cases = [
            (using(96), base, [160, 156, 156, 158, 72, 68, 40]),
            (using(224), keys(208), [32, 28, 28, 30, 8, 4, 8]),
            (using(300), keys(284), [0, 0, 0, 0, 2, 4, 4]),
            (using(256), keys(0), [64, 0, 0, 0, 2, 4, 4]),
            (using(128), records, [160, 124, 124, 126, 72, 52, 40]),
            (MemoryUse { budget: None, ..using(128) }, records, [128, 124, 124, 126, 56, 52, 32]),
            (using(128), AccountedUsage { queued: more, ..base }, [160, 124, 124, 126, 72, 68, 40]),
            (using(128), AccountedUsage { previous, ..base }, [152, 124, 124, 126, 56, 52, 32]),
            (using(96), AccountedUsage { startup_extra: more, ..base }, [128, 124, 156, 158, 56, 52, 32]),
            (using(96), AccountedUsage { lease_expiry: more, ..base }, [128, 156, 156, 158, 56, 52, 32]),
            (using(96), AccountedUsage { cleaner_copy: more, ..base }, [160, 124, 124, 126, 56, 52, 32]),
            (using(96), AccountedUsage { blocked_entry: more, ..base }, [160, 156, 156, 158, 56, 52, 32]),
            (using(96), AccountedUsage { replay_backlog: 73 * MIB, ..base }, [160, 0, 156, 158, 72, 68, 40]),
            (soft, base, [160, 156, 412, 414, 72, 68, 40]),
            (soft, AccountedUsage { is_starting: true, ..base }, [160, 412, 412, 414, 72, 68, 40]),
            (soft, AccountedUsage { is_single_member: true, ..base }, [160, 412, 412, 414, 72, 68, 40]),
        ];
        for (memory, usage, expected) in cases {
            let budget = MemoryBudget::new(memory, usage);
            let MemoryBudget { headroom, apply_max, transient_max, receive_max, backlog_max, .. } = budget;
            let (log, in_flight) = (budget.log_max(false), budget.in_flight_max);
            let found = [headroom, apply_max, transient_max, receive_max, backlog_max, log, in_flight];
            assert_eq!(found, expected.map(|mib| mib * MIB), "{memory:?} {usage:?}");
        }
    }

    #[test]
    fn a_follower_appends_more_than_an_equal_leader_admits_and_less_than_it_can_replay() {
        // MiB of keys and for lease expiry, then MiB that can be admitted, appended and applied.
        let cases =
            [(224, 0, [12, 16, 28]), (224, 8, [4, 8, 28]), (236, 0, [0, 4, 16]), (240, 0, [0, 0, 12])];
        let put = WriteKind { adds_data: true, is_local: false, is_store_compacted: true };
        for (mib, leases, expected) in cases {
            let usage = AccountedUsage { lease_expiry: leases * MIB, ..keys(mib) };
            let budget = MemoryBudget::new(using(mib), usage);
            let found = [budget.write_max(0, put), budget.append_max, budget.apply_max];
            assert_eq!(found, expected.map(|mib| mib * MIB), "{mib} {leases}");
            let starting = MemoryBudget::new(using(mib), AccountedUsage { is_starting: true, ..usage });
            assert_eq!([starting.append_max, starting.apply_max], [found[0], found[2]], "{mib} {leases}");
        }
    }

    #[test]
    fn deletes_and_forwarded_requests_get_more_of_the_margin() {
        // MiB spent, adds data, store is compacted, MiB for a local and for a forwarded request.
        let cases = [
            (0, true, true, [8, 12]),
            (0, false, false, [16, 20]),
            (20, true, true, [0, 0]),
            (20, false, false, [0, 0]),
            (20, false, true, [2, 4]),
        ];
        let budget = MemoryBudget::new(using(224), keys(208));
        for (spent, adds_data, is_store_compacted, expected) in cases {
            let kinds = [true, false].map(|is_local| WriteKind { adds_data, is_local, is_store_compacted });
            assert_eq!(kinds.map(|kind| budget.write_max(spent * MIB, kind) / MIB), expected, "{kinds:?}");
        }
    }

    #[test]
    fn growing_keys_end_estimates_and_then_cause_a_shortage() {
        // MiB of keys, mode, whether a shortage begins, whether one continues.
        let cases = [
            (40, AdmissionMode::Estimated { reserved_max: 27 * MIB }, false, false),
            (45, AdmissionMode::Exact, false, false),
            (220, AdmissionMode::Exact, false, false),
            (224, AdmissionMode::Exact, false, true),
            (225, AdmissionMode::Exact, true, true),
        ];
        for case @ (mib, ..) in cases {
            let budget = MemoryBudget::new(using(mib), keys(mib));
            assert_eq!((mib, budget.admission, budget.is_short(false), budget.is_short(true)), case);
        }
    }

    #[test]
    fn larger_data_leaves_more_memory_to_the_page_cache() {
        for (records, in_memory) in [(0, 112), (192, 64), (1_000, 32)] {
            let budget = MemoryBudget::new(using(0), AccountedUsage { records: records * MIB, ..keys(0) });
            assert_eq!(budget.records_max, in_memory * MIB, "{records}");
        }
    }
}
