//! Lets another thread wake a loop that sleeps in io_uring or epoll.
//!
//! Owns: the sleep state of one loop, and its eventfd.
//! Takes: wakes from any thread.
//! Gives: whether the loop may sleep, and whether and why it was woken.
//! Always true: a wake is never lost (see [`SleepState`]).
//! Not here: the work that the loop was woken for.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use crate::io::{WakeBackend, Waker};
use crate::os::system;
use etchd_stdx::mesh::SleepState;
use etchd_stdx::mesh::notice::{CALLED, NUDGED};

/// The value of `LoopWake::ring` if the loop has no ring that accepts messages.
const NO_RING: RawFd = -1;

/// The state that a loop shares with the threads that wake it.
pub(crate) struct LoopWake {
    sleep: SleepState,
    event: File,
    /// The descriptor of the loop's ring, if it accepts messages.
    ring: AtomicI32,
}

/// Why the loop was woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WakeReasons {
    /// True if a [`Waker`] that the loop has handed out was used.
    pub(crate) called: bool,
    /// True if one of the reactor's own threads has results.
    pub(crate) nudged: bool,
}

/// The waker for the reactor's own threads.
struct InternalWaker(Arc<LoopWake>);

impl LoopWake {
    /// Creates the sleep state and the eventfd. `ring` is the descriptor of the loop's io_uring, if that accepts
    /// messages from other rings.
    pub(crate) fn new(ring: Option<RawFd>) -> io::Result<Arc<LoopWake>> {
        let event = File::from(system::new_eventfd()?);
        let ring = AtomicI32::new(ring.unwrap_or(NO_RING));
        Ok(Arc::new(LoopWake { sleep: SleepState::new(), event, ring }))
    }

    /// Returns the waker for threads outside of the reactor.
    pub(crate) fn waker(self: &Arc<Self>) -> Waker {
        Waker::new(self.clone())
    }

    /// The waker for the reactor's helper threads. It makes the loop collect their results, and causes no
    /// [`crate::io::Completion::Woken`].
    pub(crate) fn nudger(self: &Arc<Self>) -> Waker {
        Waker::new(Arc::new(InternalWaker(self.clone())))
    }

    /// Returns the eventfd. With edge-triggered readiness, its count need not be read.
    pub(crate) fn event(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }

    /// Notes that the loop is about to sleep. Returns false if it was woken meanwhile and must not sleep.
    pub(crate) fn try_sleep(&self) -> bool {
        self.sleep.try_sleep()
    }

    /// Notes that the loop is awake, and returns why it was woken since the last call.
    pub(crate) fn awake(&self) -> WakeReasons {
        let notices = self.sleep.awake();
        WakeReasons { called: notices & CALLED != 0, nudged: notices & NUDGED != 0 }
    }

    /// Records that the loop's io_uring is closed, so that other loops stop sending it `MSG_RING` wakeups.
    pub(crate) fn mark_ring_closed(&self) {
        self.ring.store(NO_RING, Ordering::Release);
    }

    fn signal_eventfd(&self) {
        // This fails only if the count is close to 2^64, which no number of unread wakes reaches.
        (&self.event).write_all(&1_u64.to_ne_bytes()).expect("an eventfd takes a wake");
    }
}

impl WakeBackend for LoopWake {
    fn wake(&self) {
        if self.sleep.notify(CALLED) {
            self.signal_eventfd();
        }
    }

    /// Writes to the eventfd whether or not the loop sleeps, because a `MSG_RING` wakeup was not delivered.
    fn wake_now(&self) {
        self.signal_eventfd();
    }

    /// Records the wakeup. If the loop sleeps in a ring that accepts `MSG_RING`, returns that ring's descriptor, to
    /// which the caller must send a message. Otherwise returns `None`, after signalling the eventfd if the loop sleeps.
    fn wake_by_message(&self) -> Option<RawFd> {
        if !self.sleep.notify(CALLED) {
            return None;
        }
        let ring = Some(self.ring.load(Ordering::Acquire)).filter(|ring| *ring != NO_RING);
        if ring.is_none() {
            self.signal_eventfd();
        }
        ring
    }
}

impl WakeBackend for InternalWaker {
    fn wake(&self) {
        if self.0.sleep.notify(NUDGED) {
            self.0.signal_eventfd();
        }
    }

    /// Writes to the eventfd whether or not the loop sleeps.
    fn wake_now(&self) {
        self.0.signal_eventfd();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn count(wake: &LoopWake) -> u64 {
        let mut count = [0; 8];
        (&wake.event).read_exact(&mut count).expect("somebody has written");
        u64::from_ne_bytes(count)
    }

    #[test]
    fn the_first_of_several_calls_ends_the_sleep() {
        let wake = LoopWake::new(None).expect("makes an eventfd");
        let (caller, nudger) = (wake.waker(), wake.nudger());
        nudger.wake();
        assert!(!wake.try_sleep(), "somebody was before");
        assert_eq!(wake.awake(), WakeReasons { called: false, nudged: true });
        assert!(wake.try_sleep());
        caller.wake();
        nudger.wake();
        caller.wake();
        assert_eq!(wake.awake(), WakeReasons { called: true, nudged: true });
        assert_eq!(wake.awake(), WakeReasons { called: false, nudged: false });
        assert_eq!(count(&wake), 1, "one write for one sleep");
    }

    #[test]
    fn a_loop_without_a_ring_is_woken_by_its_eventfd() {
        let wake = LoopWake::new(None).expect("makes an eventfd");
        assert!(wake.try_sleep());
        assert_eq!(wake.waker().wake_by_message(), None);
        assert_eq!(count(&wake), 1);
        let wake = LoopWake::new(Some(7)).expect("makes an eventfd");
        assert!(wake.try_sleep());
        assert_eq!((wake.waker().wake_by_message(), wake.waker().wake_by_message()), (Some(7), None));
    }
}
