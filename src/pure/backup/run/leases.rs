//! The leases whose TTLs a run has to ask for, because events have only their ids.

use std::collections::{BTreeSet, VecDeque};

use super::retry::{PAUSE_MAX, Retry};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LeaseId;

/// The most leases that are remembered, and the most that wait. Beyond that some are asked for twice, or
/// never.
const LEASES_MAX: usize = 100_000;
/// The most leases in one piece of work.
const BATCH: usize = 64;

/// The leases that a run has seen.
#[derive(Default)]
pub(super) struct Leases {
    seen: BTreeSet<LeaseId>,
    waiting: VecDeque<LeaseId>,
    /// So many of the first ones are being asked for.
    asked: usize,
    retry: Retry,
}

impl Leases {
    pub(crate) fn see(&mut self, id: LeaseId) {
        if self.seen.len() == LEASES_MAX {
            self.forget();
        }
        if self.waiting.len() < LEASES_MAX && self.seen.insert(id) {
            self.waiting.push_back(id);
        }
    }

    /// Asks anew for each lease that is seen from now on, since its id may have got another TTL.
    pub(crate) fn forget(&mut self) {
        self.seen.clear();
    }

    /// The leases to ask for now.
    pub(crate) fn ask(&mut self, now: Monotonic) -> Option<Vec<LeaseId>> {
        if self.asked > 0 || self.waiting.is_empty() || !self.retry.is_due(now) {
            return None;
        }
        self.asked = self.waiting.len().min(BATCH);
        Some(self.waiting.range(..self.asked).copied().collect())
    }

    pub(crate) fn answered(&mut self, has_failed: bool, now: Monotonic) {
        let asked = std::mem::take(&mut self.asked);
        if has_failed {
            self.retry.delay(now, PAUSE_MAX);
        } else {
            self.waiting.drain(..asked);
            self.retry = Retry::default();
        }
    }
}
