//! Bugs that tests inject, to verify that the checkers find them. Outside of tests the struct is empty, and every
//! check is false at compile time.

/// The injected bugs that are active. They are passed in the configuration; there is no global switch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalBugs {
    /// M1: one batch in this many is written without a sync and reported as durable. 0 means never.
    #[cfg(any(test, feature = "testing"))]
    pub skip_sync_every: u64,
    /// M16: recovery truncates the WAL at the first bad record, although `durable_to` covers that record.
    #[cfg(any(test, feature = "testing"))]
    pub cut_at_corruption: bool,
    /// M15: recovery accepts frames even if their checksums are wrong.
    #[cfg(any(test, feature = "testing"))]
    pub ignore_checksums: bool,
    /// M17: a failed write is treated as a successful one, as if a second sync had "succeeded".
    #[cfg(any(test, feature = "testing"))]
    pub believe_failed_write: bool,
    /// M84: a repair takes the hard state and the last entry from before the corruption.
    #[cfg(any(test, feature = "testing"))]
    pub end_at_corruption: bool,
    /// M87: recovery accepts a WAL that ends before its end mark.
    #[cfg(any(test, feature = "testing"))]
    pub ignore_end_mark: bool,
}

impl WalBugs {
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn skips_sync(&self, batch_number: u64) -> bool {
        self.skip_sync_every != 0 && batch_number.is_multiple_of(self.skip_sync_every)
    }

    pub(super) fn cuts_at_corruption(&self) -> bool {
        #[cfg(any(test, feature = "testing"))]
        return self.cut_at_corruption;
        #[cfg(not(any(test, feature = "testing")))]
        return false;
    }

    pub(super) fn ends_at_corruption(&self) -> bool {
        #[cfg(any(test, feature = "testing"))]
        return self.end_at_corruption;
        #[cfg(not(any(test, feature = "testing")))]
        return false;
    }

    pub(super) fn ignores_end_mark(&self) -> bool {
        #[cfg(any(test, feature = "testing"))]
        return self.ignore_end_mark || self.cut_at_corruption;
        #[cfg(not(any(test, feature = "testing")))]
        return false;
    }

    pub(super) fn ignores_checksums(&self) -> bool {
        #[cfg(any(test, feature = "testing"))]
        return self.ignore_checksums;
        #[cfg(not(any(test, feature = "testing")))]
        return false;
    }

    pub(super) fn believes_failed_write(&self) -> bool {
        #[cfg(any(test, feature = "testing"))]
        return self.believe_failed_write;
        #[cfg(not(any(test, feature = "testing")))]
        return false;
    }
}
