//! Work units, by which a long operation knows when to stop its current slice.

use std::ops::Range;
use std::sync::Arc;

use crate::append::AppendBuf;
use crate::fetch::{self, Fetch, FileExtent};
use crate::limits::fetch::BYTES_PER_UNIT;

/// The cost of a page residency query to the kernel, in units.
const RESIDENCY_UNITS: u32 = 4;

/// A budget of work units. One unit is about the work of visiting one key in memory, which takes some 100 ns.
/// A long operation charges its work to the budget, stops when the budget is spent, and can be resumed later.
#[derive(Debug, Default)]
pub struct WorkBudget {
    left: u32,
    granted: u32,
    /// The extents to fetch before the next slice. `None` if the caller can't suspend the operation.
    missing: Option<Vec<FileExtent>>,
}

impl WorkBudget {
    /// A budget of this many units. The calling thread blocks on data that the operation needs from a file.
    #[inline]
    pub fn new(units: u32) -> WorkBudget {
        WorkBudget { left: units, granted: units, missing: None }
    }

    /// A budget of this many units that never blocks on the disk: it is spent as soon as the operation requires
    /// data that is not in memory. The caller must call [`WorkBudget::take_fetch`] after the slice.
    #[inline]
    pub fn fetching(units: u32) -> WorkBudget {
        WorkBudget { left: units, granted: units, missing: Some(Vec::new()) }
    }

    /// Declares that the operation is about to read this range of a buffer, which may have to be fetched from disk.
    /// After one or more such calls, it must end its slice if [`WorkBudget::must_fetch`] is true. The next slice
    /// reads the ranges without requiring them again.
    #[inline]
    pub fn require(&mut self, buffer: &Arc<AppendBuf>, range: Range<usize>) {
        if buffer.is_in_file() {
            self.require_from_file(buffer, range);
        }
    }

    /// If the range is resident, charges only for that check. Otherwise queues it for a fetch and spends the
    /// budget, or blocks to load it if the operation can't be suspended.
    fn require_from_file(&mut self, buffer: &Arc<AppendBuf>, range: Range<usize>) {
        let last = self.missing.as_mut().and_then(|missing| missing.last_mut());
        if let Some(last) =
            last.filter(|last| Arc::ptr_eq(&last.buffer, buffer) && last.range.end == range.start)
        {
            last.range.end = range.end;
        } else if buffer.backing().is_some_and(|file| file.is_resident(&buffer.bytes()[range.clone()])) {
            return self.charge(RESIDENCY_UNITS);
        } else {
            let extent = FileExtent { buffer: Arc::clone(buffer), range: range.clone() };
            let Some(missing) = &mut self.missing else { return fetch::load(&[extent]) };
            missing.push(extent);
        }
        // Spends the budget, and sets `granted` so that `used` includes the cost of the fetch.
        let units = u32::try_from(range.len() / BYTES_PER_UNIT).unwrap_or(u32::MAX);
        (self.left, self.granted) = (0, self.used().saturating_add(units).saturating_add(1));
    }

    /// True if something that was required is not in memory. The budget is spent then.
    #[inline]
    pub fn must_fetch(&self) -> bool {
        self.missing.as_ref().is_some_and(|missing| !missing.is_empty())
    }

    /// Takes the required ranges that are not in memory, as a fetch to run before the next slice. `None` if there
    /// are none.
    #[inline]
    pub fn take_fetch(&mut self) -> Option<Fetch> {
        self.missing.take_if(|missing| !missing.is_empty()).map(Fetch::new)
    }

    /// Charges units to the budget. The last charge may exceed what is left.
    pub fn charge(&mut self, units: u32) {
        self.left = self.left.saturating_sub(units);
    }

    /// True when the budget is spent, so the operation has to pause.
    pub fn is_spent(&self) -> bool {
        self.left == 0
    }

    /// The units charged so far. The result exceeds the budget only if a fetch from disk was charged.
    pub fn used(&self) -> u32 {
        self.granted - self.left
    }
}

/// The result of one slice of a resumable operation.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub enum SliceStep<T> {
    /// The budget was spent. The operation has to be called again with a new one.
    More,
    /// The operation is complete, with this result.
    Done(T),
}

impl<T> SliceStep<T> {
    /// Converts the result of an operation that is complete.
    #[inline]
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> SliceStep<U> {
        if let SliceStep::Done(result) = self { SliceStep::Done(convert(result)) } else { SliceStep::More }
    }
}
