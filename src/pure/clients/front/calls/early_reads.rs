//! Serializable reads of a revision that this member has not applied yet.
//!
//! A client may have just learned that revision from another member, as Go's STM does in every transaction. So the
//! read waits for one ReadIndex, and then runs whatever the result. It also runs after an election timeout,
//! because a serializable read must finish even without a quorum. A shard's reads share one ReadIndex, so that
//! they can't exhaust its credits. Snapshots and hashes at the leader wait in the same way, because a follower may
//! have acknowledged a write that the leader has not committed yet.

use std::collections::VecDeque;

use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// The waiting calls, each with the deadline at which it runs regardless. Some may have ended.
#[derive(Default)]
pub(crate) struct EarlyReads {
    waiting: VecDeque<(Monotonic, SlabKey)>,
    /// While a ReadIndex is in flight, the number of waiting calls that arrived before it.
    covered: Option<usize>,
}

impl EarlyReads {
    /// Makes a read wait for a ReadIndex, but no later than `until`.
    pub(crate) fn add(&mut self, call: SlabKey, until: Monotonic) {
        self.waiting.push_back((until, call));
    }

    /// Returns true if reads are waiting and no ReadIndex is in flight. The caller must then start one, which
    /// covers all of these reads.
    pub(crate) fn poll_read_index(&mut self) -> bool {
        let is_due = self.covered.is_none() && !self.waiting.is_empty();
        if is_due {
            self.covered = Some(self.waiting.len());
        }
        is_due
    }

    /// Handles the completion of the ReadIndex, and moves the calls that it covers to `ready`.
    pub(crate) fn handle_read_index(&mut self, ready: &mut VecDeque<SlabKey>) {
        ready.extend(self.waiting.drain(..self.covered.take().unwrap_or(0)).map(|(_, call)| call));
    }

    /// The deadline of the oldest waiting read.
    pub(crate) fn next_timeout(&self) -> Option<Monotonic> {
        self.waiting.front().map(|(until, _)| *until)
    }

    /// Moves the calls whose deadline has passed to `ready`.
    #[inline]
    pub(crate) fn handle_timeout(&mut self, now: Monotonic, ready: &mut VecDeque<SlabKey>) {
        while let Some((_, call)) = self.waiting.front().copied().filter(|(until, _)| *until <= now) {
            self.waiting.pop_front();
            self.covered = self.covered.map(|covered| covered.saturating_sub(1));
            ready.push_back(call);
        }
    }
}
