//! One value that is published to all cores and replaced as a whole, and the epochs that show when the old
//! value can be freed.
//!
//! A reader announces the epoch in which it enters (a store, a `SeqCst` fence, then the load of the pointer).
//! The publisher replaces the pointer, advances the epoch, and drops the old value when every slot is either
//! offline or past that epoch.
//!
//! Without the fence, a CPU could load the pointer before others see the announced epoch. The publisher would then
//! find the reader offline, and free the value that the reader is about to use.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use crate::sync::{AtomicPtr, AtomicU64, Ordering, fence, owned};

/// The slot of a reader that uses no value.
const OFFLINE: u64 = u64::MAX;

struct PublishedCell<T> {
    current: AtomicPtr<T>,
    epoch: AtomicU64,
    slots: Box<[EpochSlot]>,
}

#[repr(align(128))]
struct EpochSlot(AtomicU64);

/// The side that replaces the value. `G` is other memory that readers of the value may use.
pub struct Publisher<T, G> {
    shared: Arc<PublishedCell<T>>,
    /// The values that were replaced, each with the epoch of that moment, in ascending order.
    retired: VecDeque<(u64, RetiredValue<T, G>)>,
}

enum RetiredValue<T, G> {
    Value(*mut T),
    Other(G),
}

/// One core's handle for reading the value.
pub struct EpochReader<T> {
    shared: Arc<PublishedCell<T>>,
    slot: usize,
}

/// While this exists, everything that was loaded through it stays valid.
pub struct EpochGuard<'a, T> {
    reader: &'a EpochReader<T>,
}

// SAFETY: the publisher owns the values behind its pointers, and moving it moves this ownership.
unsafe impl<T: Send + Sync, G: Send> Send for Publisher<T, G> {}

/// Creates a shared value that starts as `first`. Returns its publisher, and `readers` reader handles.
pub fn published<T: Send + Sync, G>(first: T, readers: usize) -> (Publisher<T, G>, Vec<EpochReader<T>>) {
    let slots = (0..readers).map(|_| EpochSlot(AtomicU64::new(OFFLINE))).collect();
    let current = AtomicPtr::new(Box::into_raw(Box::new(first)));
    let shared = Arc::new(PublishedCell { current, epoch: AtomicU64::new(0), slots });
    let readers = (0..readers).map(|slot| EpochReader { shared: Arc::clone(&shared), slot }).collect();
    (Publisher { shared, retired: VecDeque::new() }, readers)
}

impl<T, G> Publisher<T, G> {
    /// Replaces the value. Readers that enter or load after this see the new one.
    pub fn publish(&mut self, value: T) {
        let old = self.shared.current.swap(Box::into_raw(Box::new(value)), Ordering::AcqRel);
        self.retire_at_new_epoch(RetiredValue::Value(old));
    }

    /// Keeps `garbage` until every reader has left the current epoch.
    pub fn retire(&mut self, garbage: G) {
        self.retire_at_new_epoch(RetiredValue::Other(garbage));
    }

    /// Advances the epoch, and keeps `garbage` until every reader has left the epoch that has just ended.
    fn retire_at_new_epoch(&mut self, garbage: RetiredValue<T, G>) {
        let epoch = self.shared.epoch.fetch_add(1, Ordering::AcqRel);
        self.retired.push_back((epoch, garbage));
    }

    /// Drops everything that no reader can use any more.
    pub fn collect(&mut self) {
        if self.retired.is_empty() {
            return;
        }
        // Pairs with the fence in `enter`: either this side sees the reader's slot, or the reader sees the
        // new pointer.
        fence(Ordering::SeqCst);
        let oldest =
            self.shared.slots.iter().map(|slot| slot.0.load(Ordering::Acquire)).min().unwrap_or(OFFLINE);
        while let Some((epoch, _)) = self.retired.front() {
            if *epoch >= oldest {
                break;
            }
            let (_, garbage) = self.retired.pop_front().expect("it was just seen");
            garbage.free();
        }
    }

    /// The current epoch. A reader that enters after this announces at least this epoch.
    pub fn epoch(&self) -> u64 {
        self.shared.epoch.load(Ordering::Acquire)
    }

    /// True if every reader has left the epochs before `epoch`.
    pub fn have_readers_reached(&self, epoch: u64) -> bool {
        fence(Ordering::SeqCst);
        self.shared.slots.iter().all(|slot| slot.0.load(Ordering::Acquire) >= epoch)
    }

    /// The number of values that are kept for readers that have not left yet.
    pub fn retired_count(&self) -> usize {
        self.retired.len()
    }
}

impl<T, G> RetiredValue<T, G> {
    /// Drops the value. No reader may still be using it.
    fn free(self) {
        match self {
            // SAFETY: the pointer was made by `Box::into_raw` and is no longer published. No reader that
            // could have loaded it is still inside; `collect` has checked this, or both sides are gone.
            RetiredValue::Value(old) => drop(unsafe { Box::from_raw(old) }),
            RetiredValue::Other(other) => drop(other),
        }
    }
}

impl<T, G> Drop for Publisher<T, G> {
    fn drop(&mut self) {
        // Guards borrow their reader, and readers may outlive the publisher. Everything that they could still
        // use is kept.
        fence(Ordering::SeqCst);
        let all_offline = self.shared.slots.iter().all(|slot| slot.0.load(Ordering::Acquire) == OFFLINE);
        for (_, garbage) in self.retired.drain(..) {
            if all_offline {
                garbage.free();
            } else {
                std::mem::forget(garbage);
            }
        }
    }
}

impl<T> Drop for PublishedCell<T> {
    fn drop(&mut self) {
        // SAFETY: the last owner is gone. The pointer was made by `Box::into_raw`, and the current value is
        // never freed elsewhere.
        drop(unsafe { Box::from_raw(owned(&mut self.current)) });
    }
}

impl<T> EpochReader<T> {
    /// Enters an epoch. Until the guard is dropped, everything that is loaded through it stays valid. Calls
    /// must not be nested.
    pub fn enter(&mut self) -> EpochGuard<'_, T> {
        let slot = &self.shared.slots[self.slot].0;
        slot.store(self.shared.epoch.load(Ordering::Acquire), Ordering::Release);
        fence(Ordering::SeqCst);
        EpochGuard { reader: self }
    }
}

impl<T> EpochGuard<'_, T> {
    /// The current value. Load it after the bytes of a request were received, because an older value may be stale
    /// for that request.
    pub fn load(&self) -> &T {
        // SAFETY: the slot announces an epoch that is not later than the one in which this pointer is
        // replaced, so the publisher keeps the value until the guard is dropped.
        unsafe { &*self.reader.shared.current.load(Ordering::Acquire) }
    }
}

impl<T> Deref for EpochGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.load()
    }
}

impl<T> Drop for EpochGuard<'_, T> {
    fn drop(&mut self) {
        self.reader.shared.slots[self.reader.slot].0.store(OFFLINE, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicBool;

    #[test]
    fn a_value_lives_as_long_as_somebody_may_look() {
        let first = Arc::new(1);
        let (mut publisher, mut readers) = published::<Arc<i32>, Arc<i32>>(Arc::clone(&first), 2);
        let (a, b) = readers.split_at_mut(1);
        let guard = a[0].enter();
        let seen = guard.load();
        publisher.publish(Arc::new(2));
        let other = Arc::new(7);
        publisher.retire(Arc::clone(&other));
        publisher.collect();
        assert_eq!((**seen, *first, Arc::strong_count(&first)), (1, 1, 2), "kept for the reader inside");
        assert_eq!(**guard.load(), 2, "a new load sees the new value");
        assert_eq!(**b[0].enter().load(), 2);
        drop(guard);
        publisher.collect();
        assert_eq!((Arc::strong_count(&first), Arc::strong_count(&other)), (1, 1));
        assert_eq!(publisher.retired_count(), 0);
    }

    #[test]
    fn readers_on_other_threads_never_see_freed_values() {
        let (mut publisher, readers) = published::<Vec<u64>, ()>(vec![0; 8], 2);
        let stop = Arc::new(AtomicBool::new(false));
        let threads: Vec<_> = readers
            .into_iter()
            .map(|mut reader| {
                let stop = Arc::clone(&stop);
                std::thread::spawn(move || {
                    let mut last = 0;
                    while !stop.load(Ordering::Relaxed) {
                        let guard = reader.enter();
                        let value = guard.load();
                        assert!(value.iter().all(|n| *n == value[0]) && value[0] >= last);
                        last = value[0];
                    }
                })
            })
            .collect();
        for n in 1..20_000 {
            publisher.publish(vec![n; 8]);
            publisher.collect();
        }
        stop.store(true, Ordering::Relaxed);
        for thread in threads {
            thread.join().expect("no reader saw a freed value");
        }
    }
}
