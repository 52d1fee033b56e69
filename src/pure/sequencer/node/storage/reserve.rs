//! Reserved disk space, so that a full disk still has enough for deletes, a compaction and one checkpoint.
//!
//! ```text
//! Wanted --created--> Held --WAL or checkpoint hits a full disk--> Freeing --done--> Spent --recreated--> Held
//! ```
//!
//! While the reserve is spent, or the WAL or a checkpoint waits for space, no data may be added. Requests that
//! free space still work. A disk that was full before the first start is treated in the same way.

use std::time::Duration;

use super::checkpoints::CheckpointScheduler;
use super::log::WalDriver;
use crate::node::core::SharedNodeState;
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, JobToken, NoSpace};

/// The delay before trying to create the reserve again.
const RETRY: Duration = Duration::from_secs(2);

/// The state of the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskReserve {
    /// The reserve has yet to be created, and has not been needed so far.
    Wanted,
    /// The reserve is being created. The value is true if it was spent before.
    Making(bool),
    /// The reserve is on the disk.
    Held,
    /// The reserve is being removed.
    Freeing,
    /// The reserve was removed, and will be recreated at this time.
    Spent(Monotonic),
}

impl DiskReserve {
    /// True if the reserve was released because the disk was full.
    pub(super) fn is_spent(self) -> bool {
        matches!(self, DiskReserve::Freeing | DiskReserve::Spent(_) | DiskReserve::Making(true))
    }

    /// When to recreate the released reserve. `None` if it is not released, or if the WAL or a checkpoint waits for
    /// disk space (`lacks_space`), because they take priority.
    pub(super) fn next_timeout(self, lacks_space: bool) -> Option<Monotonic> {
        match self {
            DiskReserve::Spent(at) if !lacks_space => Some(at),
            DiskReserve::Spent(_)
            | DiskReserve::Wanted
            | DiskReserve::Making(_)
            | DiskReserve::Held
            | DiskReserve::Freeing => None,
        }
    }

    /// Starts creating the reserve file if it is missing and due. A released reserve is not recreated while the WAL
    /// or a checkpoint waits for disk space (`lacks_space`).
    pub(super) fn turn(&mut self, core: &mut SharedNodeState, lacks_space: bool) {
        let was_spent = match *self {
            DiskReserve::Wanted if core.is_ready() => false,
            DiskReserve::Spent(at) if at <= core.now && !lacks_space => true,
            DiskReserve::Wanted
            | DiskReserve::Spent(_)
            | DiskReserve::Making(_)
            | DiskReserve::Held
            | DiskReserve::Freeing => {
                return;
            }
        };
        *self = DiskReserve::Making(was_spent);
        let bytes = core.config.reserve_bytes;
        core.start_job(JobToken::Reserve, FileJob::MakeReserve { bytes });
    }

    /// Deletes the reserve file because the disk is full. It does so even before this process has created one,
    /// because an earlier process may have left it.
    pub(crate) fn spend(&mut self, core: &mut SharedNodeState) {
        if matches!(self, DiskReserve::Held | DiskReserve::Wanted) {
            *self = DiskReserve::Freeing;
            core.start_job(JobToken::Reserve, FileJob::FreeReserve);
        }
    }

    /// Handles the result of creating or removing the reserve. Unless it is held now, it is created again after
    /// [`RETRY`].
    pub(super) fn job_done(
        &mut self,
        log: &mut WalDriver,
        checkpoints: &mut CheckpointScheduler,
        result: Result<(), NoSpace>,
        now: Monotonic,
    ) {
        *self = match (*self, result) {
            (DiskReserve::Making(_), Ok(())) => DiskReserve::Held,
            (DiskReserve::Making(_), Err(NoSpace)) => {
                log.writer.retain_less();
                log.writer.discard_spare_segments();
                DiskReserve::Spent(now + RETRY)
            }
            (DiskReserve::Freeing, _) => {
                // Jobs that failed for lack of space are retried at once.
                log.retry_segment_now(now);
                checkpoints.retry_now(now);
                DiskReserve::Spent(now + RETRY)
            }
            (DiskReserve::Wanted | DiskReserve::Held | DiskReserve::Spent(_), _) => {
                unreachable!("no job was in progress")
            }
        };
    }
}
