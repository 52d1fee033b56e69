//! Work units, by which a long operation knows when to stop its current slice.

/// A budget of work units. One unit is about the work of visiting one key in memory, which takes some 100 ns.
/// A long operation charges its work to the budget, stops when the budget is spent, and can be resumed later.
#[derive(Debug, Default)]
pub struct Work {
    left: u32,
    granted: u32,
}

impl Work {
    /// A budget of this many units.
    pub fn new(units: u32) -> Work {
        Work { left: units, granted: units }
    }

    /// Charges units to the budget. The last charge may exceed what is left.
    pub fn charge(&mut self, units: u32) {
        self.left = self.left.saturating_sub(units);
    }

    /// True when the budget is spent, so the operation has to pause.
    pub fn is_spent(&self) -> bool {
        self.left == 0
    }

    /// The units that were charged so far, at most those of the budget.
    pub fn used(&self) -> u32 {
        self.granted - self.left
    }
}

/// The result of one slice of a resumable operation.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub enum Step<T> {
    /// The budget was spent. The operation has to be called again with a new one.
    More,
    /// The operation is complete, with this result.
    Done(T),
}

impl<T> Step<T> {
    /// Converts the result of an operation that is complete.
    #[inline]
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Step<U> {
        if let Step::Done(result) = self { Step::Done(convert(result)) } else { Step::More }
    }
}
