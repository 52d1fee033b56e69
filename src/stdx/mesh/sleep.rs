//! The sleep state of an event loop, for the threads that have to wake it.

use crate::sync::{AtomicU8, Ordering};

/// The bit for a sleeping loop, besides the bits of the notices. 0 means that the loop is awake and has no
/// notice.
const SLEEPING: u8 = 1;

/// The notices that a loop can get, one bit each.
pub mod notice {
    /// Another thread has sent something to the loop.
    pub const CALLED: u8 = 2;
    /// A helper thread of the loop's own I/O has results.
    pub const NUDGED: u8 = 4;
}

/// The sleep state of one loop.
///
/// Always true: a notice is never lost. If it arrives before the loop's transition from awake to sleeping, the
/// transition fails. If it arrives after, the sender sees that the loop sleeps, and has to wake it. Both are
/// read-modify-write operations on one atomic, so there is no third order. Acquire and release also make the
/// content of the mailboxes visible.
#[derive(Debug)]
pub struct SleepState(AtomicU8);

impl SleepState {
    /// The state of a loop that is awake.
    #[allow(clippy::new_without_default, reason = "a loop has one")]
    pub fn new() -> SleepState {
        SleepState(AtomicU8::new(0))
    }

    /// Marks the loop as sleeping, as the last step before it sleeps. False if there was a notice, in which
    /// case it must not sleep.
    pub fn try_sleep(&self) -> bool {
        self.0.compare_exchange(0, SLEEPING, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Marks the loop as awake, and takes the notice bits that were set since the last call. Everything that was sent
    /// to the loop before those notices is visible from now on.
    pub fn awake(&self) -> u8 {
        self.0.swap(0, Ordering::AcqRel) & !SLEEPING
    }

    /// Sets a notice bit for the loop. Returns true if the caller must wake the loop, because it is asleep and this is
    /// its first notice since it fell asleep.
    #[must_use]
    pub fn notify(&self, notice: u8) -> bool {
        self.0.fetch_or(notice, Ordering::AcqRel) == SLEEPING
    }
}
