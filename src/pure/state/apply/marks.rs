//! Recent changes that Lock and Campaign calls have made to keys that several calls share.
//!
//! A *mark* is a put in a transaction that keeps the value and the lease of a key at version 1. Its record looks
//! like that of a leader that proclaims the same value again. Election observers must be notified of such a
//! proclamation, but not of a mark. A *withdrawal* is a delete in a transaction that names a single key as a
//! range. Calls that wait on that key must distinguish it from Unlock and from the end of their lease. This
//! information is not replicated, and no entry depends on it.

use std::collections::VecDeque;
use std::sync::Arc;

use etchd_stdx::types::Revision;

/// How many marks a member remembers, and how many withdrawals. An observer that lags further behind gets the
/// leader's value a second time, and a waiter fails instead of re-entering.
const MARKS_MAX: usize = 1_024;

/// The newest marks and withdrawals. A clone costs O(1) and never changes.
#[derive(Clone, Debug, Default)]
pub struct LockMarks(Arc<MarkedRevisions>);

#[derive(Clone, Debug, Default)]
struct MarkedRevisions {
    /// The revisions of marks, in ascending order.
    marked: VecDeque<Revision>,
    /// The create revisions of the keys that were withdrawn.
    withdrawn: VecDeque<Revision>,
}

/// Appends a revision, and drops the oldest if the queue already has `MARKS_MAX`.
fn push_bounded(revisions: &mut VecDeque<Revision>, revision: Revision) {
    if revisions.len() == MARKS_MAX {
        revisions.pop_front();
    }
    revisions.push_back(revision);
}

impl LockMarks {
    /// Records that this revision only rewrote a lock key with the same value and lease (a mark).
    pub(super) fn add_mark(&mut self, revision: Revision) {
        push_bounded(&mut Arc::make_mut(&mut self.0).marked, revision);
    }

    /// Records that the cleanup of a failed Lock or Campaign call has deleted the key with this create revision.
    pub(super) fn add_withdrawn(&mut self, created: Revision) {
        push_bounded(&mut Arc::make_mut(&mut self.0).withdrawn, created);
    }

    /// True if this revision only rewrote a lock key with the same value and lease, so election observers must skip it.
    /// Only the last `MARKS_MAX` such revisions are remembered.
    pub fn contains(&self, revision: Revision) -> bool {
        self.0.marked.binary_search(&revision).is_ok()
    }

    /// True if the lock key with this create revision was deleted by the cleanup of a failed Lock or Campaign call,
    /// and not by Unlock or the end of its lease. Old withdrawals are forgotten.
    pub fn is_withdrawn(&self, created: Revision) -> bool {
        self.0.withdrawn.contains(&created)
    }
}
