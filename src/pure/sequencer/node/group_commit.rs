//! Decides whether a busy leader batches proposals until its WAL write has completed.
//!
//! While the leader writes uncommitted entries, its followers write them, too. A further entry would wait there
//! for the next write. If it waits here instead, it shares a message with others, and causes no wakeup of its own.
//! The wait ends with the leader's write, with the commit, or after [`WAIT`], so that neither a slow disk nor a
//! long round trip extends it.

use std::time::Duration;

use super::core::SharedNodeState;
use etchd_stdx::time::Monotonic;

/// The longest wait, from the beginning of the write.
const WAIT: Duration = Duration::from_millis(1);
/// With fewer uncommitted entries, a proposal is unlikely to be joined by another one.
const UNCOMMITTED_MIN: u64 = 3;
/// This many proposals are worth a message of their own.
const PROPOSALS_MAX: usize = 32;

/// The deadline until which the leader holds queued proposals back to batch them; `None` if there are none, or they
/// should be proposed now. `writing_since` is the start of the WAL write in flight.
pub(super) fn batching_deadline(
    core: &SharedNodeState,
    writing_since: Option<Monotonic>,
) -> Option<Monotonic> {
    let began = writing_since?;
    if core.is_alone || !core.leads() {
        return None;
    }
    let uncommitted = core.raft.last_index().0 - core.raft.committed().0;
    batching_window_end(core.requests.queued(), uncommitted, began, core.now)
}

/// The end of the batching window for a WAL write that started at `began`. `None` if the window has passed, or if
/// batching does not pay for these numbers of queued proposals and uncommitted entries.
fn batching_window_end(
    proposals: usize,
    uncommitted: u64,
    began: Monotonic,
    now: Monotonic,
) -> Option<Monotonic> {
    let pays = (1..PROPOSALS_MAX).contains(&proposals) && uncommitted >= UNCOMMITTED_MIN;
    Some(began + WAIT).filter(|end| pays && now < *end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_proposals_of_a_busy_leader_wait_and_not_for_long() {
        let (began, end) = (Monotonic(5), Monotonic(1_000_005));
        assert_eq!(batching_window_end(1, 3, began, began), Some(end));
        assert_eq!(batching_window_end(31, 100, began, Monotonic(end.0 - 1)), Some(end));
        assert_eq!(batching_window_end(1, 3, began, end), None, "the disk is slow");
        assert_eq!(batching_window_end(1, 2, began, began), None, "the followers have caught up");
        assert_eq!(batching_window_end(32, 3, began, began), None, "they fill a message");
        assert_eq!(batching_window_end(0, 3, began, began), None, "nothing needs a timer");
    }
}
