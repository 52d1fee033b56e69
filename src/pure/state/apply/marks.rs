//! The newest revisions that were made only to mark the key of a lock or an election as used.
//!
//! A mark is a put in a transaction that keeps the value and the lease of a key at version 1. Its record looks like that of a
//! leader that proclaims its value again, which the observers of an election have to hear of. They must not hear of marks.
//! This knowledge is not replicated, and no entry depends on it.

use std::collections::VecDeque;
use std::sync::Arc;

use etchd_stdx::limits::locks::MARKS_MAX;
use etchd_stdx::types::Revision;

/// Revisions in ascending order. A clone costs O(1) and never changes.
#[derive(Clone, Debug, Default)]
pub struct Marks(Arc<VecDeque<Revision>>);

impl Marks {
    pub(super) fn add(&mut self, revision: Revision) {
        let revisions = Arc::make_mut(&mut self.0);
        if revisions.len() == MARKS_MAX {
            revisions.pop_front();
        }
        revisions.push_back(revision);
    }

    /// True if this revision was a mark. Old marks are forgotten.
    pub fn contains(&self, revision: Revision) -> bool {
        self.0.binary_search(&revision).is_ok()
    }
}
