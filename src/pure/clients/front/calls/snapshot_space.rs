//! Decides when a snapshot download that holds back a compaction is aborted.
//!
//! Until the download ends, the store only grows. etcd lets it grow until the cluster raises NOSPACE.

use std::time::Duration;

use etchd_sequencer::node::View;
use etchd_stdx::limits::pinned::SNAPSHOT_STALL_SECONDS;

/// A stalled download is aborted when free space falls to its peak divided by this.
const STALLED_PARTS: u64 = 2;
/// A download that makes progress may well finish, so it gets this larger divisor.
const READING_PARTS: u64 = 8;
/// No download may push free space below the limit divided by this. Otherwise each of several staggered downloads
/// would get its share of what the earlier ones left.
const FLOOR_PARTS: u64 = 16;

/// The free space of a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreeSpace {
    /// The quota and the memory.
    resources: [ResourceSpace; 2],
    /// True if puts are rejected for lack of memory, disk space or quota.
    is_full: bool,
}

/// In bytes.
#[derive(Clone, Copy, Debug)]
struct ResourceSpace {
    free: u64,
    limit: u64,
}

impl FreeSpace {
    /// The free quota and memory according to `view`.
    pub(crate) fn of(view: &View) -> FreeSpace {
        let quota = (view.settings.quota_bytes.unwrap_or(u64::MAX), view.db_bytes_in_use);
        let memory = view.memory.map_or((u64::MAX, 0), |memory| (memory.limit, memory.needed()));
        FreeSpace {
            resources: [quota, memory]
                .map(|(limit, used)| ResourceSpace { free: limit.saturating_sub(used), limit }),
            is_full: view.is_full() || view.alarms.growth_error().is_some(),
        }
    }

    /// Updates this peak with a new measurement: keeps the greater free space of each resource, and stays full only
    /// if `now` is full too.
    pub(crate) fn update_peak(&mut self, now: FreeSpace) {
        self.is_full &= now.is_full;
        for (most, now) in self.resources.iter_mut().zip(now.resources) {
            most.free = most.free.max(now.free);
        }
    }
}

/// True if a download must be aborted, because the member has become full or too much of its free space is gone.
/// `most` is the peak free space during the download, and `waited` is how long its client has read nothing.
pub(crate) fn must_abort(most: FreeSpace, now: FreeSpace, waited: Duration) -> bool {
    let is_stalled = waited >= Duration::from_secs(SNAPSHOT_STALL_SECONDS);
    // Operators take a backup of a full member before they repair it.
    if most.is_full {
        return is_stalled;
    }
    let parts = if is_stalled { STALLED_PARTS } else { READING_PARTS };
    let is_low = |(most, now): (ResourceSpace, ResourceSpace)| {
        // A store that was already nearly full must still allow a backup.
        let floor = now.limit / FLOOR_PARTS;
        now.free < most.free / parts || now.free < floor && most.free >= floor
    };
    now.is_full || most.resources.into_iter().zip(now.resources).any(is_low)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_is_aborted_before_it_stops_writes() {
        let space = |quota, memory, is_full| FreeSpace {
            resources: [quota, memory].map(|free| ResourceSpace { free, limit: 960 }),
            is_full,
        };
        let (roomy, full) = (space(800, 800, false), space(0, 800, true));
        for (mut most, now, waited, expected) in [
            (roomy, roomy, 3_600, false),
            (roomy, space(400, 400, false), 5, false),
            (roomy, space(399, 800, false), 5, true),
            (roomy, space(800, 399, false), 5, true),
            (roomy, space(100, 100, false), 4, false),
            (roomy, space(99, 800, false), 0, true),
            (roomy, space(800, 99, false), 0, true),
            (roomy, space(800, 800, true), 0, true),
            (space(100, 800, false), space(59, 800, false), 0, true),
            (space(50, 800, false), space(10, 800, false), 0, false),
            (full, full, 4, false),
            (full, full, 5, true),
            (full, roomy, 5, false),
        ] {
            most.update_peak(now);
            assert_eq!(
                must_abort(most, now, Duration::from_secs(waited)),
                expected,
                "{most:?} {now:?} {waited}"
            );
        }
    }
}
