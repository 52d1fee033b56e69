//! A bounded ring buffer with one sender and one receiver.

use std::mem::MaybeUninit;
use std::sync::Arc;

use crate::prefetch;
use crate::sync::{AtomicUsize, Ordering, SyncCell, load_exclusive_usize};

/// How many slots ahead each end prefetches.
const PREFETCH_DISTANCE: usize = 8;

/// The shared part of a mailbox. Positions count up for ever, and the slot of a position is
/// `position % capacity`.
///
/// Always true: `head <= tail <= head + capacity`. The slots `head..tail` are initialised and belong to the
/// receiver, and the others belong to the sender.
struct MailboxRing<T> {
    slots: Box<[SyncCell<MaybeUninit<T>>]>,
    /// The next position to receive, which the receiver writes.
    head: CachePadded,
    /// The next position to send, which the sender writes.
    tail: CachePadded,
}

/// Keeps the two positions on different cache lines.
#[repr(align(128))]
struct CachePadded(AtomicUsize);

// SAFETY: only one side uses a slot at a time, by the invariant of `MailboxRing`. Values move between threads, so
// they have to be `Send`.
unsafe impl<T: Send> Sync for MailboxRing<T> {}
// SAFETY: the ring owns its values, which are `Send`.
unsafe impl<T: Send> Send for MailboxRing<T> {}

/// The sending end of a mailbox.
pub struct MailboxSender<T> {
    ring: Arc<MailboxRing<T>>,
    /// The slot of the ring's `tail`, cached because a division would cost more than the rest of a send.
    slot: usize,
}

/// The receiving end of a mailbox.
pub struct MailboxReceiver<T> {
    ring: Arc<MailboxRing<T>>,
    /// The slot of the ring's `head`.
    slot: usize,
}

/// Creates a mailbox for at most `capacity` values at a time.
pub fn mailbox<T>(capacity: usize) -> (MailboxSender<T>, MailboxReceiver<T>) {
    assert!(capacity > 0, "a mailbox holds something");
    let slots = (0..capacity).map(|_| SyncCell::new(MaybeUninit::uninit())).collect();
    let ring =
        MailboxRing { slots, head: CachePadded(AtomicUsize::new(0)), tail: CachePadded(AtomicUsize::new(0)) };
    let ring = Arc::new(ring);
    (MailboxSender { ring: Arc::clone(&ring), slot: 0 }, MailboxReceiver { ring, slot: 0 })
}

impl<T> MailboxRing<T> {
    /// Returns the slot at the index `*number`, and advances that index, wrapping around at the end of the ring.
    fn advance(&self, number: &mut usize) -> &SyncCell<MaybeUninit<T>> {
        let slot = &self.slots[*number];
        // In a large ring, a slot is evicted from the CPU cache before it is used again.
        prefetch::lines(std::ptr::from_ref(slot).wrapping_add(PREFETCH_DISTANCE), size_of::<T>());
        *number = if *number + 1 == self.slots.len() { 0 } else { *number + 1 };
        slot
    }
}

impl<T> MailboxSender<T> {
    /// The number of values that can be sent now. The receiver can only increase it.
    pub fn spare_capacity(&self) -> usize {
        let tail = self.ring.tail.0.load(Ordering::Relaxed);
        let head = self.ring.head.0.load(Ordering::Acquire);
        self.ring.slots.len() - (tail - head)
    }

    /// Sends a value.
    ///
    /// # Errors
    /// Returns the value if the mailbox is full.
    pub fn send(&mut self, value: T) -> Result<(), T> {
        if self.spare_capacity() == 0 {
            return Err(value);
        }
        let tail = self.ring.tail.0.load(Ordering::Relaxed);
        let slot = self.ring.advance(&mut self.slot);
        // SAFETY: because `spare_capacity() > 0`, our own position `tail` is outside of `head..tail`, so the slot
        // belongs to the sender. The receiver reads it only after the store below. `&mut self` makes this the only
        // sender.
        slot.with_mut(|slot| unsafe { (*slot).write(value) });
        self.ring.tail.0.store(tail + 1, Ordering::Release);
        Ok(())
    }
}

impl<T> MailboxReceiver<T> {
    /// Takes the oldest value, if there is one.
    pub fn receive(&mut self) -> Option<T> {
        let head = self.ring.head.0.load(Ordering::Relaxed);
        if head == self.ring.tail.0.load(Ordering::Acquire) {
            return None;
        }
        let slot = self.ring.advance(&mut self.slot);
        // SAFETY: because `head < tail`, the slot was initialised before the sender's Release store, which
        // the Acquire load above has seen. It is read only once, because `head` moves past it. `&mut self`
        // makes this the only receiver.
        let value = slot.with_mut(|slot| unsafe { (*slot).assume_init_read() });
        self.ring.head.0.store(head + 1, Ordering::Release);
        Some(value)
    }

    /// True if no value is queued.
    pub fn is_empty(&self) -> bool {
        self.ring.head.0.load(Ordering::Relaxed) == self.ring.tail.0.load(Ordering::Acquire)
    }
}

impl<T> Drop for MailboxRing<T> {
    fn drop(&mut self) {
        let (head, tail) = (load_exclusive_usize(&mut self.head.0), load_exclusive_usize(&mut self.tail.0));
        for position in head..tail {
            let slot = position % self.slots.len();
            // SAFETY: both ends are gone, so nothing else uses the ring. The slots `head..tail` are
            // initialised and were not read yet.
            self.slots[slot].with_mut(|slot| unsafe { (*slot).assume_init_drop() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_and_empty_are_reported() {
        let (mut sender, mut receiver) = mailbox(2);
        assert!(receiver.is_empty() && receiver.receive().is_none());
        assert_eq!((sender.send("a"), sender.send("b"), sender.send("c")), (Ok(()), Ok(()), Err("c")));
        assert_eq!(receiver.receive(), Some("a"));
        assert_eq!(sender.spare_capacity(), 1);
        assert_eq!(sender.send("d"), Ok(()));
        assert_eq!(
            (receiver.receive(), receiver.receive(), receiver.receive()),
            (Some("b"), Some("d"), None)
        );
    }

    #[test]
    fn values_left_behind_are_dropped() {
        let value = Arc::new(());
        let (mut sender, receiver) = mailbox(4);
        assert!(sender.send(Arc::clone(&value)).is_ok());
        assert!(sender.send(Arc::clone(&value)).is_ok());
        drop((sender, receiver));
        assert_eq!(Arc::strong_count(&value), 1);
    }

    #[test]
    fn two_threads_see_every_value_in_order() {
        const COUNT: u64 = 200_000;
        let (mut sender, mut receiver) = mailbox(64);
        let thread = std::thread::spawn(move || {
            for n in 0..COUNT {
                let mut value = Box::new(n);
                while let Err(back) = sender.send(value) {
                    value = back;
                    std::thread::yield_now();
                }
            }
        });
        let mut expected = 0;
        while expected < COUNT {
            match receiver.receive() {
                Some(value) => {
                    assert_eq!(*value, expected);
                    expected += 1;
                }
                None => std::thread::yield_now(),
            }
        }
        thread.join().expect("the sender ends");
    }
}
