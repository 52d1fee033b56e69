//! The state that a shard shares with other cores. Only that shard writes it.

use std::sync::Arc;

use etchd_stdx::sync::{AtomicBool, AtomicI64, AtomicU64, Ordering, fence};
use etchd_stdx::types::Revision;

/// A handle to the atomics in which one shard announces its state. All clones share them.
#[derive(Clone)]
pub struct ShardSlot(Arc<ShardGauges>);

#[repr(align(128))]
struct ShardGauges {
    /// The lowest revision that running reads and watches need, or `Revision::MAX`.
    oldest_pinned: AtomicI64,
    /// The lowest revision that watches need, or `Revision::MAX`.
    oldest_watched: AtomicI64,
    /// True if a new view has to wake the shard.
    interest: AtomicBool,
    /// The number of connections, including those that are being closed.
    open: AtomicU64,
    /// The number of connections that were ever adopted.
    adopted: AtomicU64,
    /// The number of watches, including those that are behind.
    watches: AtomicU64,
}

impl ShardSlot {
    /// The slot of a shard without clients.
    pub fn new() -> ShardSlot {
        ShardSlot(Arc::new(ShardGauges {
            oldest_pinned: AtomicI64::new(Revision::MAX),
            oldest_watched: AtomicI64::new(Revision::MAX),
            interest: AtomicBool::new(false),
            open: AtomicU64::new(0),
            adopted: AtomicU64::new(0),
            watches: AtomicU64::new(0),
        }))
    }

    /// Publishes the lowest revision that the shard's reads still need, if any. Call this before the shard leaves
    /// the epoch in which it loaded that revision's view, because its records may be reclaimed after that.
    pub fn announce_pinned(&self, pinned: Option<Revision>) {
        self.0.oldest_pinned.store(pinned.unwrap_or(Revision::MAX), Ordering::Release);
    }

    /// The lowest revision that the shard's reads still need, as last published. Records needed at or above it are not
    /// reclaimed.
    pub fn oldest_pinned(&self) -> Option<Revision> {
        Some(self.0.oldest_pinned.load(Ordering::Acquire)).filter(|pinned| *pinned != Revision::MAX)
    }

    /// Publishes the part of the shard's pins that its watches hold. It decides only when clients get responses.
    pub(super) fn announce_watched(&self, pinned: Option<Revision>) {
        self.0.oldest_watched.store(pinned.unwrap_or(Revision::MAX), Ordering::Release);
    }

    /// The lowest revision that the shard's watches still need, as last published.
    pub(super) fn oldest_watched(&self) -> Option<Revision> {
        Some(self.0.oldest_watched.load(Ordering::Acquire)).filter(|pinned| *pinned != Revision::MAX)
    }

    /// Announces whether a new view must wake the shard. Call this before the shard enters the epoch in which it
    /// loads its last view before sleeping. The fence of that entry and the one in [`mark_interested`] form a
    /// Dekker pair: either this shard sees the new view, or the sequencer sees the interest and wakes the shard.
    pub(super) fn announce_interest(&self, interest: bool) {
        self.0.interest.store(interest, Ordering::Relaxed);
    }

    /// Announces the number of open connections, and the number that were ever adopted.
    pub(super) fn announce_connections(&self, open: u64, adopted: u64) {
        self.0.open.store(open, Ordering::Relaxed);
        self.0.adopted.store(adopted, Ordering::Release);
    }

    /// Announces the number of the shard's watches. Returns the sum of those that the other shards have
    /// announced.
    pub(super) fn announce_watches(&self, watches: usize, all: &[ShardSlot]) -> usize {
        self.0.watches.store(watches as u64, Ordering::Relaxed);
        let others = all.iter().filter(|slot| !Arc::ptr_eq(&slot.0, &self.0));
        others.map(|slot| slot.0.watches.load(Ordering::Relaxed) as usize).sum()
    }

    /// The number of open connections, and the number of connections that were ever adopted.
    pub(super) fn connections(&self) -> (u64, u64) {
        let adopted = self.0.adopted.load(Ordering::Acquire);
        (self.0.open.load(Ordering::Relaxed), adopted)
    }
}

/// Sets `to_wake` for each shard that has asked to be woken by every new view. Call it after the view is published.
pub(super) fn mark_interested(slots: &[ShardSlot], to_wake: &mut [bool]) {
    fence(Ordering::SeqCst);
    for (slot, wake) in slots.iter().zip(to_wake) {
        *wake |= slot.0.interest.load(Ordering::Relaxed);
    }
}

impl Default for ShardSlot {
    fn default() -> ShardSlot {
        ShardSlot::new()
    }
}

#[cfg(all(test, not(etchd_loom)))]
mod tests {
    use super::*;

    #[test]
    fn each_shard_is_notified_of_the_watches_of_the_others() {
        let slots: Vec<ShardSlot> = (0..3).map(|_| ShardSlot::new()).collect();
        assert_eq!(slots[0].announce_watches(5, &slots), 0);
        assert_eq!(slots[1].announce_watches(7, &slots), 5);
        assert_eq!(slots[2].clone().announce_watches(1, &slots), 12);
        assert_eq!(slots[0].announce_watches(0, &slots), 8);
    }
}
