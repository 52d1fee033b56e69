//! Detects that this member was paused, so that it does not blame its peers for the silence.
//!
//! Their bytes may be unread, or they were paused too, as when a host is suspended. Closing the connections
//! would drop the proposals that are forwarded right after the pause.

use std::time::Duration;

use etchd_stdx::limits::peers::LINK_HEARTBEAT_MILLISECONDS;
use etchd_stdx::time::Monotonic;

/// A timer that fires this late indicates a pause. A shorter one cannot make a live stream time out.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Every live stream carries a heartbeat within this time.
const GRACE_PERIOD: Duration = Duration::from_millis(LINK_HEARTBEAT_MILLISECONDS);

#[derive(Debug, Default)]
pub(super) struct PauseDetector {
    last_run: Option<Monotonic>,
    /// No connection times out before this time.
    pub(super) grace_until: Monotonic,
}

impl PauseDetector {
    /// Records that the timer set for `due` is handled at `now`. A delay of at least [`PAUSE_MIN`] means that the
    /// process was paused, and starts a grace period.
    pub(super) fn observe(&mut self, now: Monotonic, due: Monotonic) {
        if self.last_run.replace(now).is_some_and(|last| now.since(last.max(due)) >= PAUSE_MIN) {
            self.grace_until = now + GRACE_PERIOD;
        }
    }
}
