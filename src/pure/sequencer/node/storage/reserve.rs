//! Room that is reserved on the disk, so that a full disk still has enough for deletes, a compaction and one
//! checkpoint.
//!
//! ```text
//! Wanted --made--> Held --no room for the log or a checkpoint--> Freeing --done--> Spent --tried again, made--> Held
//! ```
//!
//! While the reserve is spent, or the log or a checkpoint waits for room, no data may be added. Requests that
//! free space work. A disk that was full before the first start is treated in the same way.

use std::time::Duration;

use super::checkpoints::Checkpoints;
use super::log::Log;
use crate::node::core::Core;
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, JobToken, NoSpace};

/// If the reserve could not be made, it is tried again after this time.
const RETRY: Duration = Duration::from_secs(2);

/// The state of the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reserve {
    /// The reserve has to be made, and nothing has needed it yet.
    Wanted,
    /// The reserve is being made. The value is true if it was spent before.
    Making(bool),
    /// The reserve is on the disk.
    Held,
    /// The reserve is being removed.
    Freeing,
    /// The reserve was removed, and is to be made again at this time.
    Spent(Monotonic),
}

impl Reserve {
    /// True if the reserve was given up because something had no room.
    pub(super) fn is_spent(self) -> bool {
        matches!(self, Reserve::Freeing | Reserve::Spent(_) | Reserve::Making(true))
    }

    /// The next time at which [`Reserve::turn`] has something to do. `lacks_space` is true if the log or a
    /// checkpoint waits for room, which they get before the reserve.
    pub(super) fn next_timeout(self, lacks_space: bool) -> Option<Monotonic> {
        match self {
            Reserve::Spent(at) if !lacks_space => Some(at),
            Reserve::Spent(_) | Reserve::Wanted | Reserve::Making(_) | Reserve::Held | Reserve::Freeing => {
                None
            }
        }
    }

    /// Makes the reserve if it is not on the disk.
    pub(super) fn turn(&mut self, core: &mut Core, lacks_space: bool) {
        let was_spent = match *self {
            Reserve::Wanted if core.is_ready() => false,
            Reserve::Spent(at) if at <= core.now && !lacks_space => true,
            Reserve::Wanted | Reserve::Spent(_) | Reserve::Making(_) | Reserve::Held | Reserve::Freeing => {
                return;
            }
        };
        *self = Reserve::Making(was_spent);
        let bytes = core.config.reserve_bytes;
        core.start_job(JobToken::Reserve, FileJob::MakeReserve { bytes });
    }

    /// Gives up the reserve because something had no room. A member that has just started does not know
    /// whether there is a reserve, but an earlier process may have left one with the room that this start
    /// needs.
    pub(crate) fn spend(&mut self, core: &mut Core) {
        if matches!(self, Reserve::Held | Reserve::Wanted) {
            *self = Reserve::Freeing;
            core.start_job(JobToken::Reserve, FileJob::FreeReserve);
        }
    }

    /// Handles the result of making or removing the reserve.
    pub(super) fn job_done(
        &mut self,
        log: &mut Log,
        checkpoints: &mut Checkpoints,
        result: Result<(), NoSpace>,
        now: Monotonic,
    ) {
        *self = match (*self, result) {
            (Reserve::Making(_), Ok(())) => Reserve::Held,
            (Reserve::Making(_), Err(NoSpace)) => {
                log.writer.give_back_spares();
                Reserve::Spent(now + RETRY)
            }
            (Reserve::Freeing, _) => {
                // Requests that had no room are tried again at once.
                log.retry_segment_now(now);
                checkpoints.retry_now(now);
                Reserve::Spent(now + RETRY)
            }
            (Reserve::Wanted | Reserve::Held | Reserve::Spent(_), _) => unreachable!("no job was under way"),
        };
    }
}
