//! Serializable reads of a revision that this member has not applied yet.
//!
//! A client may have been told that revision by another member a moment ago, as Go's STM is with each
//! transaction. So the read waits for one ReadIndex, and runs then with whatever result. It also runs after
//! an election timeout, because a serializable read has to end without a quorum, too. The reads of a shard
//! share one ReadIndex, so that they can't use up its credits.

use std::collections::VecDeque;

use etchd_stdx::slab::Key;
use etchd_stdx::time::Monotonic;

/// The calls that wait, each with the time at which it runs in any case. Some may have ended.
#[derive(Default)]
pub(crate) struct EarlyReads {
    waiting: VecDeque<(Monotonic, Key)>,
    /// While a ReadIndex is under way, the number of waiting calls that came before it.
    covered: Option<usize>,
}

impl EarlyReads {
    pub(crate) fn add(&mut self, call: Key, until: Monotonic) {
        self.waiting.push_back((until, call));
    }

    /// Returns true if a ReadIndex has to begin now.
    pub(crate) fn poll_read_index(&mut self) -> bool {
        let is_due = self.covered.is_none() && !self.waiting.is_empty();
        if is_due {
            self.covered = Some(self.waiting.len());
        }
        is_due
    }

    /// Handles the end of the ReadIndex, and adds the calls that have waited for it to `ready`.
    pub(crate) fn handle_read_index(&mut self, ready: &mut VecDeque<Key>) {
        ready.extend(self.waiting.drain(..self.covered.take().unwrap_or(0)).map(|(_, call)| call));
    }

    pub(crate) fn next_timeout(&self) -> Option<Monotonic> {
        self.waiting.front().map(|(until, _)| *until)
    }

    /// Adds the calls whose time is over to `ready`.
    #[inline]
    pub(crate) fn handle_timeout(&mut self, now: Monotonic, ready: &mut VecDeque<Key>) {
        while let Some((_, call)) = self.waiting.front().copied().filter(|(until, _)| *until <= now) {
            self.waiting.pop_front();
            self.covered = self.covered.map(|covered| covered.saturating_sub(1));
            ready.push_back(call);
        }
    }
}
