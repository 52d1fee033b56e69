//! Aborts a response that is about to exhaust the process's memory, before the kernel OOM-kills the member.
//!
//! Two kinds of response grow with the data before their first byte is sent: a list, and the events of one
//! revision. Memory is measured only while such a response is large.

use std::time::Duration;

use super::calls::CallTable;
use crate::watch::WatchHub;
use etchd_stdx::limits::memory::{GROWTH_BYTES_PER_NANOSECOND_MAX, LARGE_RESPONSE_BYTES_MIN};
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// The longest time for which a measurement is trusted.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Schedules a shard's memory measurements.
#[derive(Default)]
pub(super) struct HeadroomGuard {
    /// The memory that was free at the last measurement lasts at least until this time.
    safe_until: Monotonic,
}

impl HeadroomGuard {
    /// The calls to abort if memory is about to run out: the largest list, or else the watch streams with very
    /// large pending events. `measure` returns the bytes still available to responses.
    #[inline]
    pub(crate) fn calls_to_abort(
        &mut self,
        calls: &CallTable,
        hub: &WatchHub,
        measure: impl FnOnce() -> u64,
        now: Monotonic,
    ) -> Vec<SlabKey> {
        if now < self.safe_until {
            return Vec::new();
        }
        let list = calls.largest_running_read(LARGE_RESPONSE_BYTES_MIN);
        let for_events = hub.unfinished_revision_bytes();
        if list.is_none() && for_events < LARGE_RESPONSE_BYTES_MIN {
            return Vec::new();
        }
        let left = measure().saturating_sub(for_events as u64);
        self.safe_until =
            now + Duration::from_nanos(left / GROWTH_BYTES_PER_NANOSECOND_MAX).min(INTERVAL_MAX);
        match list {
            _ if left > 0 => Vec::new(),
            // Abort a list first, because its client can retry with pagination.
            Some(list) => vec![list],
            None => {
                let streams = hub.streams_with_pending_bytes(LARGE_RESPONSE_BYTES_MIN);
                let awaits = |stream| streams.contains(&stream);
                calls
                    .iter()
                    .filter(|(_, call)| call.hub_stream().is_some_and(awaits))
                    .map(|(key, _)| key)
                    .collect()
            }
        }
    }
}
