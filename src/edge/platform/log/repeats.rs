//! Rate-limits warnings with the same reason. The first is logged at once. After that there is at most one every
//! ten seconds, with the number of suppressed warnings. That number is lost if the reason does not occur again, or
//! is evicted by others.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use etchd_stdx::time::Monotonic;

/// The maximum number of tracked reasons. If more occur within ten seconds, the others are not rate-limited.
const REASONS_MAX: usize = 64;

const INTERVAL: Duration = Duration::from_secs(10);

/// The reasons of recent warnings, each with the time it was last logged and the number suppressed since.
#[derive(Default)]
pub struct RepeatedWarnings(Mutex<BTreeMap<String, (Monotonic, u64)>>);

impl RepeatedWarnings {
    /// Creates an empty table.
    pub const fn new() -> RepeatedWarnings {
        RepeatedWarnings(Mutex::new(BTreeMap::new()))
    }

    /// Decides whether to log a warning with this reason. Returns `None` to suppress it. Otherwise returns how many
    /// warnings with this reason were suppressed since the last logged one.
    pub fn admit(&self, reason: String, now: Monotonic) -> Option<u64> {
        let mut reasons = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((logged, left_out)) = reasons.get_mut(&reason) {
            if now.since(*logged) < INTERVAL {
                *left_out += 1;
                return None;
            }
            *logged = now;
            return Some(std::mem::take(left_out));
        }
        if reasons.len() >= REASONS_MAX {
            reasons.retain(|_, (logged, _)| now.since(*logged) < INTERVAL);
        }
        if reasons.len() < REASONS_MAX {
            reasons.insert(reason, (now, 0));
        }
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_in_ten_seconds_for_each_reason() {
        let repeats = RepeatedWarnings::new();
        let at = |milliseconds| Monotonic(0) + Duration::from_millis(milliseconds);
        let count = |reason: &str, milliseconds| repeats.admit(reason.to_owned(), at(milliseconds));
        assert_eq!((count("a", 0), count("b", 1)), (Some(0), Some(0)));
        assert_eq!((count("a", 2), count("a", 9_999)), (None, None));
        assert_eq!((count("a", 10_000), count("a", 10_001), count("b", 10_001)), (Some(2), None, Some(0)));
        for other in 0..2 * REASONS_MAX {
            assert_eq!(count(&other.to_string(), 10_002), Some(0));
        }
        assert_eq!(repeats.0.lock().expect("no thread has panicked").len(), REASONS_MAX);
        assert_eq!(count("new", 30_000), Some(0));
        assert_eq!(count("new", 30_001), None, "the old ones made room");
    }
}
