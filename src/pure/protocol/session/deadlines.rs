//! The deadlines of a connection's requests.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::wire::h2::streams::StreamId;
use etchd_stdx::time::Monotonic;

/// A heap of deadlines that periodically drops those of completed requests. Its length is at most twice the number
/// of live requests, plus `SLACK`.
#[derive(Debug, Default)]
pub(super) struct DeadlineHeap {
    heap: BinaryHeap<Reverse<(Monotonic, StreamId)>>,
}

/// This many entries are not worth a sweep.
const SLACK: usize = 64;

impl DeadlineHeap {
    /// Adds a deadline. `live` is the number of requests in progress. If the heap is far larger than that, the entries
    /// whose stream fails `is_live` are dropped first.
    pub(super) fn push(
        &mut self,
        at: Monotonic,
        stream: StreamId,
        live: usize,
        is_live: impl FnMut(StreamId) -> bool,
    ) {
        if self.heap.len() >= 2 * live + SLACK {
            let mut is_live = is_live;
            self.heap.retain(|Reverse((_, stream))| is_live(*stream));
        }
        self.heap.push(Reverse((at, stream)));
    }

    /// Removes all deadlines.
    pub(super) fn clear(&mut self) {
        if self.heap.capacity() > SLACK {
            self.heap = BinaryHeap::new();
        } else {
            self.heap.clear();
        }
    }

    /// The earliest deadline. Its request may already be complete.
    pub(super) fn next(&self) -> Option<Monotonic> {
        self.heap.peek().map(|Reverse((at, _))| *at)
    }

    /// Removes the earliest deadline if it has passed, and returns its stream.
    pub(super) fn pop_due(&mut self, now: Monotonic) -> Option<StreamId> {
        let Reverse((at, stream)) = *self.heap.peek()?;
        if at > now {
            return None;
        }
        self.heap.pop();
        Some(stream)
    }

    /// The number of entries, including those of completed requests.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.heap.len()
    }
}
