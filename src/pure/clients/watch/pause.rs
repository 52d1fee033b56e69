//! The pause between two passes over the history.
//!
//! Watchers that return one after another would otherwise get a pass each, and keep a core busy. etcd gathers
//! them for 100 ms. Here the first one starts at once, and the pause grows with the pass before it.

use std::time::Duration;

use etchd_stdx::time::Monotonic;

/// About four times as long as a pass needs for a record.
pub(super) const PER_RECORD: Duration = Duration::from_nanos(250);
/// A shorter pause is not worth a timer.
const MIN: Duration = Duration::from_millis(1);
const MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    Over,
    /// It has begun in a slice, which does not know the time.
    Begun(Duration),
    Until(Monotonic),
}

impl Pause {
    pub(super) fn after(records: usize, per_record: Duration) -> Pause {
        let time = per_record.saturating_mul(u32::try_from(records).unwrap_or(u32::MAX));
        if time < MIN { Pause::Over } else { Pause::Begun(time.min(MAX)) }
    }

    pub(super) fn next_timeout(self) -> Option<Monotonic> {
        match self {
            Pause::Over => None,
            Pause::Begun(_) => Some(Monotonic(0)),
            Pause::Until(end) => Some(end),
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Monotonic) {
        match *self {
            Pause::Begun(time) => *self = Pause::Until(now + time),
            Pause::Until(end) if end <= now => *self = Pause::Over,
            Pause::Until(_) | Pause::Over => {}
        }
    }
}
