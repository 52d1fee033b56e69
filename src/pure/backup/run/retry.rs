//! Exponential backoff.

use std::time::Duration;

use etchd_stdx::time::Monotonic;

/// The first pause.
const FIRST: Duration = Duration::from_millis(100);
/// The longest pause after a failure of a server or of backup storage.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(2);

/// When the next attempt is allowed. The default allows one immediately.
#[derive(Clone, Copy, Default)]
pub(super) struct RetryBackoff {
    at: Monotonic,
    pause: Duration,
}

impl RetryBackoff {
    pub(crate) fn is_due(&self, now: Monotonic) -> bool {
        self.at <= now
    }

    /// Doubles the pause, up to `longest`, and allows the next attempt only after it.
    pub(crate) fn delay(&mut self, now: Monotonic, longest: Duration) {
        self.pause = (2 * self.pause).max(FIRST).min(longest);
        self.at = now + self.pause;
    }
}
