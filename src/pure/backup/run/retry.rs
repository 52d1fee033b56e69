//! Pauses that grow between attempts.

use std::time::Duration;

use etchd_stdx::time::Monotonic;

/// The first pause.
const FIRST: Duration = Duration::from_millis(100);
/// The longest pause after a failure of a server or of the place.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(2);

/// When the next attempt may be made. The default allows one at once.
#[derive(Clone, Copy, Default)]
pub(super) struct Retry {
    at: Monotonic,
    pause: Duration,
}

impl Retry {
    pub(crate) fn is_due(&self, now: Monotonic) -> bool {
        self.at <= now
    }

    /// Waits twice as long as the last time, but at most for `longest`.
    pub(crate) fn delay(&mut self, now: Monotonic, longest: Duration) {
        self.pause = (2 * self.pause).max(FIRST).min(longest);
        self.at = now + self.pause;
    }
}
