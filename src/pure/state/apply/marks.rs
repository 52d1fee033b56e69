//! What the calls of Lock and Campaign have lately done to keys that several of them share.
//!
//! A mark is a put in a transaction that keeps the value and the lease of a key at version 1. Its record
//! looks like that of a leader that proclaims its value again, which the observers of an election have to
//! hear of. They must not hear of marks. A *withdrawal* is a delete in a transaction that names one key as an
//! interval. The calls that wait with that key have to tell it from Unlock and from the end of their lease.
//! This knowledge is not replicated, and no entry depends on it.

use std::collections::VecDeque;
use std::sync::Arc;

use etchd_stdx::types::Revision;

/// Marks that a member remembers, and as many shared keys that a clean-up has deleted. An observer that lags
/// behind by more hears the leader's value once again, and a waiter fails instead of entering again.
const MARKS_MAX: usize = 1_024;

/// The newest marks and withdrawals. A clone costs O(1) and never changes.
#[derive(Clone, Debug, Default)]
pub struct Marks(Arc<Revisions>);

#[derive(Clone, Debug, Default)]
struct Revisions {
    /// The revisions of marks, in ascending order.
    marked: VecDeque<Revision>,
    /// The create revisions of the keys that were withdrawn.
    withdrawn: VecDeque<Revision>,
}

fn remember(revisions: &mut VecDeque<Revision>, revision: Revision) {
    if revisions.len() == MARKS_MAX {
        revisions.pop_front();
    }
    revisions.push_back(revision);
}

impl Marks {
    pub(super) fn add(&mut self, revision: Revision) {
        remember(&mut Arc::make_mut(&mut self.0).marked, revision);
    }

    pub(super) fn add_withdrawn(&mut self, created: Revision) {
        remember(&mut Arc::make_mut(&mut self.0).withdrawn, created);
    }

    /// True if this revision was a mark. Old marks are forgotten.
    pub fn contains(&self, revision: Revision) -> bool {
        self.0.marked.binary_search(&revision).is_ok()
    }

    /// True if the key that was created at this revision has been withdrawn. Old withdrawals are forgotten.
    pub fn is_withdrawn(&self, created: Revision) -> bool {
        self.0.withdrawn.contains(&created)
    }
}
