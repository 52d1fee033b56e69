//! Checksums of the last revisions of a chain, which each new watch has to deliver again.
//!
//! One revision is weak evidence, because a restored cluster may well receive the same write again. Deletes alone
//! are weaker still.

use std::collections::VecDeque;

use crate::changes::RevisionDigest;

/// The limits on revisions and bytes to compare, unless more are needed to include a put.
const ENOUGH: (usize, usize) = (1_000, 1 << 20);
/// This many revisions are enough even without a put.
const REVISIONS_MAX: usize = 100_000;

/// The last revisions, the oldest first.
#[derive(Default)]
pub(super) struct RecentRevisions {
    pub digests: VecDeque<RevisionDigest>,
    pub bytes: usize,
    puts: usize,
}

impl RecentRevisions {
    /// Adds the newest revision, and drops the oldest ones beyond the limits in [`ENOUGH`].
    pub(crate) fn push(&mut self, digest: RevisionDigest) {
        self.bytes += digest.bytes;
        self.puts += usize::from(digest.has_put);
        self.digests.push_back(digest);
        while (self.digests.len() > ENOUGH.0 || self.bytes > ENOUGH.1) && self.forget_oldest() {}
    }

    /// True if a cluster that redelivers these revisions can be assumed to have the same history: they include a put,
    /// or are numerous.
    pub(crate) fn is_enough(&self) -> bool {
        self.puts > 0 || self.digests.len() >= ENOUGH.0
    }

    /// Drops the oldest revision if a put remains among the others, or there are more than `REVISIONS_MAX`. Returns
    /// whether it did.
    pub(crate) fn forget_oldest(&mut self) -> bool {
        let may_go = |oldest: &RevisionDigest| {
            self.puts > usize::from(oldest.has_put) || self.digests.len() > REVISIONS_MAX
        };
        let Some(oldest) = self.digests.front().copied().filter(may_go) else { return false };
        self.bytes -= oldest.bytes;
        self.puts -= usize::from(oldest.has_put);
        self.digests.pop_front().is_some()
    }
}
