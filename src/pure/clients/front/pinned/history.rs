//! Decides when a snapshot download that holds back a compaction is aborted.
//!
//! Until the download ends, the store only grows. etcd lets it grow until the cluster raises NOSPACE.

use std::time::Duration;

use etchd_sequencer::node::View;
use etchd_stdx::limits::pinned::SNAPSHOT_STALL_SECONDS;

/// A stalled download is aborted when only one part in this many of the free space is left.
const STALLED_PARTS: u64 = 2;
/// The same for a download that makes progress, and may well finish.
const READING_PARTS: u64 = 8;

/// The free space of a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    /// The bytes that are left of the quota.
    quota: u64,
    /// Proportional to the memory that the keys leave.
    memory: u64,
    /// True if puts are rejected for lack of memory, disk space or quota.
    is_full: bool,
}

impl Space {
    pub(crate) fn of(view: &View) -> Space {
        Space {
            quota: view.settings.quota_bytes.unwrap_or(u64::MAX).saturating_sub(view.db_bytes_in_use),
            memory: view.room_for_requests as u64,
            is_full: view.is_full() || view.alarms.refuse_more().is_some(),
        }
    }
}

/// `start` is the space when the download began, and `waited` the time for which its client has read nothing.
pub(super) fn must_abort(start: Space, now: Space, waited: Duration) -> bool {
    let is_stalled = waited >= Duration::from_secs(SNAPSHOT_STALL_SECONDS);
    // Operators take a backup of a full member before they repair it.
    if start.is_full && now.is_full {
        return is_stalled;
    }
    let parts = if is_stalled { STALLED_PARTS } else { READING_PARTS };
    now.is_full || now.quota < start.quota / parts || now.memory < start.memory / parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_is_aborted_before_it_stops_writes() {
        let space = |quota, memory, is_full| Space { quota, memory, is_full };
        let (roomy, full) = (space(800, 800, false), space(0, 800, true));
        for (start, now, waited, expected) in [
            (roomy, roomy, 3_600, false),
            (roomy, space(400, 400, false), 5, false),
            (roomy, space(399, 800, false), 5, true),
            (roomy, space(800, 399, false), 5, true),
            (roomy, space(100, 100, false), 4, false),
            (roomy, space(99, 800, false), 0, true),
            (roomy, space(800, 99, false), 0, true),
            (roomy, space(800, 800, true), 0, true),
            (full, full, 4, false),
            (full, full, 5, true),
            (full, roomy, 5, false),
        ] {
            assert_eq!(
                must_abort(start, now, Duration::from_secs(waited)),
                expected,
                "{start:?} {now:?} {waited}"
            );
        }
    }
}
