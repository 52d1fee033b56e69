//! The times at which unapplied entries were written and committed. They are kept only for the access log.

use std::collections::VecDeque;

use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;

/// The times at which an entry passed each stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StageTimes {
    /// This member began the WAL write with the entry.
    pub write_began: Monotonic,
    /// That write completed.
    pub durable: Monotonic,
    /// The entry was committed, too, and could be applied.
    pub committed: Monotonic,
}

/// The recent writes and commits, each with the last entry that it has reached.
#[derive(Default)]
pub(super) struct CommitTimeline {
    writes: VecDeque<(LogIndex, Monotonic, Monotonic)>,
    commits: VecDeque<(LogIndex, Monotonic)>,
}

impl CommitTimeline {
    /// Records a WAL write that ran from `began` to `now`, and made the log durable up to `to`.
    pub(super) fn written(&mut self, to: LogIndex, began: Monotonic, now: Monotonic) {
        // An empty write, or one that replaces entries, reaches no further than the one before it.
        while self.writes.back().is_some_and(|(last, ..)| *last > to) {
            self.writes.pop_back();
        }
        if self.writes.back().is_none_or(|(last, ..)| *last < to) {
            self.writes.push_back((to, began, now));
        }
    }

    /// Records that the entries up to index `to` were committed at `now`.
    pub(super) fn committed(&mut self, to: LogIndex, now: Monotonic) {
        self.commits.push_back((to, now));
    }

    /// Returns when the applied entry `index` was written and committed, if known. Discards the times of earlier
    /// entries.
    #[inline]
    pub(super) fn applied(&mut self, index: LogIndex) -> Option<StageTimes> {
        while self.commits.front().is_some_and(|(to, _)| *to < index) {
            self.commits.pop_front();
        }
        while self.writes.front().is_some_and(|(to, ..)| *to < index) {
            self.writes.pop_front();
        }
        let (&(_, committed), &(_, write_began, durable)) = (self.commits.front()?, self.writes.front()?);
        Some(StageTimes { write_began, durable, committed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_the_first_write_and_the_first_commit_that_reached_it() {
        let mut timeline = CommitTimeline::default();
        for (to, began) in [(2, 10), (2, 20), (9, 30), (5, 40)] {
            timeline.written(LogIndex(to), Monotonic(began), Monotonic(began + 5));
        }
        timeline.committed(LogIndex(1), Monotonic(50));
        timeline.committed(LogIndex(5), Monotonic(60));
        let mut times = |index| {
            timeline.applied(LogIndex(index)).map(|at| [at.write_began.0, at.durable.0, at.committed.0])
        };
        assert_eq!(
            [1, 2, 3, 6].map(&mut times),
            [Some([10, 15, 50]), Some([10, 15, 60]), Some([40, 45, 60]), None]
        );
        assert!(timeline.writes.is_empty() && timeline.commits.is_empty());
    }
}
