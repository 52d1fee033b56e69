//! The pause between two passes over the history.
//!
//! Without it, watchers that reconnect one after another would each get their own pass and keep a core busy. etcd
//! batches them for 100 ms. Here the first starts at once, and the pause grows with the length of the previous
//! pass.

use std::time::Duration;

use etchd_stdx::time::Monotonic;

/// About four times what a pass spends on one record.
pub(super) const PER_RECORD: Duration = Duration::from_nanos(250);
/// A shorter pause is not worth a timer.
const MIN: Duration = Duration::from_millis(1);
const MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SweepPause {
    Over,
    /// Started during a slice, which has no clock, so the deadline is not set yet.
    Begun(Duration),
    Until(Monotonic),
}

impl SweepPause {
    /// The pause after a pass that read this many records: none if shorter than [`MIN`], and at most [`MAX`].
    pub(super) fn after(records: usize, per_record: Duration) -> SweepPause {
        let time = per_record.saturating_mul(u32::try_from(records).unwrap_or(u32::MAX));
        if time < MIN { SweepPause::Over } else { SweepPause::Begun(time.min(MAX)) }
    }

    /// When the pause ends. Time zero (immediately) if it has begun but has no deadline yet.
    pub(super) fn next_timeout(self) -> Option<Monotonic> {
        match self {
            SweepPause::Over => None,
            SweepPause::Begun(_) => Some(Monotonic(0)),
            SweepPause::Until(end) => Some(end),
        }
    }

    /// Sets the deadline of a pause that has just begun, or ends one that has expired.
    pub(super) fn handle_timeout(&mut self, now: Monotonic) {
        match *self {
            SweepPause::Begun(time) => *self = SweepPause::Until(now + time),
            SweepPause::Until(end) if end <= now => *self = SweepPause::Over,
            SweepPause::Until(_) | SweepPause::Over => {}
        }
    }
}
