//! Atomics and cells for memory that threads share. They come from `std`, or from `loom` in builds for the
//! model checker.
//!
//! Files whose memory orderings are checked take these types from here. Builds for the checker (`--cfg
//! etchd_loom`) can only run the tests named `loom`, because loom's atomics work only inside of its models.

#[cfg(etchd_loom)]
pub use loom::sync::atomic::{
    AtomicBool, AtomicI64, AtomicPtr, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
};
#[cfg(not(etchd_loom))]
pub use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicPtr, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
};

/// Reads an atomic pointer without synchronization, because `&mut` proves exclusive access.
pub fn owned<T>(pointer: &mut AtomicPtr<T>) -> *mut T {
    #[cfg(not(etchd_loom))]
    return *pointer.get_mut();
    #[cfg(etchd_loom)]
    return pointer.with_mut(|pointer| *pointer);
}

/// Reads an atomic number without synchronization, because `&mut` proves exclusive access.
pub fn load_exclusive_usize(number: &mut AtomicUsize) -> usize {
    #[cfg(not(etchd_loom))]
    return *number.get_mut();
    #[cfg(etchd_loom)]
    return number.with_mut(|number| *number);
}

/// Memory whose users coordinate their accesses by a protocol of their own.
#[derive(Debug)]
pub struct SyncCell<T>(
    #[cfg(not(etchd_loom))] std::cell::UnsafeCell<T>,
    #[cfg(etchd_loom)] loom::cell::UnsafeCell<T>,
);

impl<T> SyncCell<T> {
    /// A cell that contains `value`.
    pub fn new(value: T) -> SyncCell<T> {
        #[cfg(not(etchd_loom))]
        return SyncCell(std::cell::UnsafeCell::new(value));
        #[cfg(etchd_loom)]
        return SyncCell(loom::cell::UnsafeCell::new(value));
    }

    /// Gives access to the contents. The caller's protocol has to exclude all other accesses meanwhile, and
    /// the model checker fails if it does not.
    pub fn with_mut<R>(&self, change: impl FnOnce(*mut T) -> R) -> R {
        #[cfg(not(etchd_loom))]
        return change(self.0.get());
        #[cfg(etchd_loom)]
        return self.0.with_mut(change);
    }
}

/// Reports to the model checker when a piece of shared memory is read, written and freed. In other builds it does
/// nothing.
///
/// A checked run fails unless every access happens before the memory is freed, and the memory is freed once.
#[derive(Debug)]
pub struct AccessTracker {
    #[cfg(etchd_loom)]
    looks: loom::cell::UnsafeCell<()>,
    /// True from the moment at which this run freed the memory. The checker does not track this flag.
    #[cfg(etchd_loom)]
    is_over: std::sync::atomic::AtomicBool,
}

// SAFETY: the cell contains nothing. It exists so that the checker learns of each access, from any thread.
#[cfg(etchd_loom)]
unsafe impl Sync for AccessTracker {}

impl AccessTracker {
    /// A tracker for memory that has just been allocated.
    #[allow(clippy::new_without_default, reason = "a life begins in one place")]
    pub fn new() -> AccessTracker {
        AccessTracker {
            #[cfg(etchd_loom)]
            looks: loom::cell::UnsafeCell::new(()),
            #[cfg(etchd_loom)]
            is_over: std::sync::atomic::AtomicBool::new(false),
        }
    }

    /// Records a read of the memory.
    #[inline]
    pub fn look(&self) {
        #[cfg(etchd_loom)]
        {
            self.looks.with(|_| ());
            assert!(!self.is_over.load(std::sync::atomic::Ordering::SeqCst), "looked at after its end");
        }
    }

    /// Records a write to the memory, during which no other thread may access it.
    #[inline]
    pub fn change(&self) {
        #[cfg(etchd_loom)]
        {
            self.looks.with_mut(|_| ());
            assert!(!self.is_over.load(std::sync::atomic::Ordering::SeqCst), "changed after its end");
        }
    }

    /// Records that the memory is freed. If the result is true, the caller must not free it: the checker keeps the
    /// memory in order to detect late accesses.
    #[inline]
    pub fn end(&self) -> bool {
        #[cfg(etchd_loom)]
        {
            self.looks.with_mut(|_| ());
            let before = self.is_over.swap(true, std::sync::atomic::Ordering::SeqCst);
            assert!(!before, "ended twice");
        }
        cfg!(etchd_loom)
    }
}

/// One [`AccessTracker`] for each byte of a buffer.
#[derive(Debug)]
pub struct ByteAccessTrackers {
    #[cfg(etchd_loom)]
    of: Box<[AccessTracker]>,
}

impl ByteAccessTrackers {
    /// Trackers for a newly allocated buffer of `bytes` bytes.
    #[cfg_attr(not(etchd_loom), expect(unused_variables, reason = "nothing to keep"))]
    pub fn new(bytes: usize) -> ByteAccessTrackers {
        ByteAccessTrackers {
            #[cfg(etchd_loom)]
            of: (0..bytes).map(|_| AccessTracker::new()).collect(),
        }
    }

    /// Records a read of the bytes before `end`.
    #[inline]
    #[cfg_attr(not(etchd_loom), expect(unused_variables, reason = "nothing to do"))]
    pub fn look(&self, end: usize) {
        #[cfg(etchd_loom)]
        self.of.iter().take(end).for_each(AccessTracker::look);
    }

    /// Records a write of `count` bytes at `start`.
    #[inline]
    #[cfg_attr(not(etchd_loom), expect(unused_variables, reason = "nothing to do"))]
    pub fn change(&self, start: usize, count: usize) {
        #[cfg(etchd_loom)]
        self.of.iter().skip(start).take(count).for_each(AccessTracker::change);
    }
}

/// Runs a model with all possible interleavings of its threads that have at most `preemptions` preemptions.
#[cfg(all(test, etchd_loom))]
pub fn check(preemptions: usize, model: impl Fn() + Sync + Send + 'static) {
    let mut builder = ::loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions);
    builder.check(model);
}
