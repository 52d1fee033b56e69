//! Tracks the writes submitted to the disk, and which of them are durable.

use std::collections::VecDeque;

use super::types::{PersistTicket, PersistedPosition};
use etchd_stdx::types::LogIndex;

/// The slowest assumed disk throughput, in bytes per heartbeat interval. For large entries, a leader waits
/// correspondingly longer before it considers its disk stuck.
const DISK_BYTES_PER_TICK_MIN: usize = 1 << 20;

/// Why a persistence report is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistedRejected {
    /// It reports more than was submitted.
    NotHanded,
    /// It reports less than an earlier report.
    OutOfOrder,
    /// It names an entry whose term is not the one at that index.
    OtherTerm,
}

/// The writes in flight, oldest first.
#[derive(Debug)]
pub(super) struct PendingWrites {
    open: VecDeque<(PersistTicket, PendingWrite)>,
    /// The greatest index that was ever submitted.
    last: LogIndex,
    given: PersistTicket,
    done: PersistTicket,
    /// The tick of the last report.
    reported: u64,
    /// The ticket of the last write that all messages must wait for.
    promise: PersistTicket,
    /// A lower bound on the commit index that a restart would find.
    durable_commit: LogIndex,
    /// The last entry of the last write that is durable as a whole.
    completed_to: LogIndex,
}

/// What is tracked about a write in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingWrite {
    /// Index of the last entry once this write completes.
    pub(super) last: LogIndex,
    /// The commit index that this write records.
    pub(super) commit: LogIndex,
    /// The first index at which this write overwrites earlier entries.
    pub(super) overrides: Option<LogIndex>,
    /// Index of the snapshot with which this write begins.
    pub(super) snapshot: Option<LogIndex>,
    /// Bytes of payload in its entries.
    pub(super) bytes: usize,
    /// The tick at which the write was submitted.
    pub(super) now: u64,
    /// The tick at which another voter was first known to have its entries on disk.
    pub(super) copied: Option<u64>,
}

/// The outcome of a persistence report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PersistOutcome {
    /// Entries up to this index are durable, and no write in flight overwrites them.
    pub(super) to: LogIndex,
    /// Index of the snapshot that has now become durable.
    pub(super) snapshot: Option<LogIndex>,
}

impl PendingWrites {
    /// Starts with a disk that has the log up to `last`, and this commit index.
    pub(super) fn new(last: LogIndex, durable_commit: LogIndex) -> PendingWrites {
        let none = PersistTicket(0);
        PendingWrites {
            open: VecDeque::new(),
            last,
            given: none,
            done: none,
            reported: 0,
            promise: none,
            durable_commit,
            completed_to: last,
        }
    }

    /// Records a write submitted to the disk, and returns its ticket. `blocks_all_messages` is true if no message may
    /// be sent before the write is durable, as for a new term or vote.
    pub(super) fn record_submitted(
        &mut self,
        write: PendingWrite,
        blocks_all_messages: bool,
    ) -> PersistTicket {
        self.given = PersistTicket(self.given.0 + 1);
        if blocks_all_messages {
            self.promise = self.given;
        }
        self.last = self.last.max(write.last);
        self.open.push_back((self.given, write));
        self.given
    }

    /// Removes the writes that are reported as durable at the tick `now`, and returns how far the log is durable.
    /// An entry that a write in flight overwrites does not count: the disk is about to lose it, and a later write
    /// may bring back the same index and term.
    pub(super) fn record_persisted(
        &mut self,
        persisted: PersistedPosition,
        now: u64,
    ) -> Result<PersistOutcome, PersistedRejected> {
        if self.given < persisted.ticket || self.last < persisted.index {
            return Err(PersistedRejected::NotHanded);
        }
        if persisted.ticket < self.done {
            return Err(PersistedRejected::OutOfOrder);
        }
        self.done = persisted.ticket;
        self.reported = now;
        let mut snapshot = None;
        while let Some((_, write)) = self.open.front().filter(|(ticket, _)| *ticket <= persisted.ticket) {
            snapshot = write.snapshot.or(snapshot);
            (self.durable_commit, self.completed_to) = (write.commit, write.last);
            self.open.pop_front();
        }
        let overridden = self.open.iter().filter_map(|(_, write)| write.overrides).min();
        let to = overridden.map_or(persisted.index, |first| persisted.index.min(LogIndex(first.0 - 1)));
        Ok(PersistOutcome { to, snapshot })
    }

    pub(super) fn durable_commit(&self) -> LogIndex {
        self.durable_commit
    }

    pub(super) fn completed_to(&self) -> LogIndex {
        self.completed_to
    }

    /// Returns the commit index that is durable once all writes in flight complete.
    pub(super) fn submitted_commit(&self) -> LogIndex {
        self.open.back().map_or(self.durable_commit, |(_, write)| write.commit)
    }

    /// Returns true while writes are in flight.
    pub(super) fn is_busy(&self) -> bool {
        !self.open.is_empty()
    }

    /// The in-flight write, such as a new term or vote, that must be durable before any message is sent.
    pub(super) fn vote_barrier(&self) -> Option<PersistTicket> {
        (self.done < self.promise).then_some(self.promise)
    }

    /// The last write in flight, if any. A message that depends on the log must wait for it.
    pub(super) fn log_barrier(&self) -> Option<PersistTicket> {
        (self.done < self.given).then_some(self.given)
    }

    /// Records that another voter has persisted the entries up to `index` by the tick `now`. `is_stuck` compares this
    /// disk with that time.
    pub(super) fn record_persisted_by_peer(&mut self, index: LogIndex, now: u64) {
        for (_, write) in self.open.iter_mut().filter(|(_, write)| write.last <= index) {
            write.copied.get_or_insert(now);
        }
    }

    /// True if a write has been in flight without progress for more than `timeout` ticks, and for more than twice as
    /// long as another voter took to persist the same entries. Large entries extend the timeout.
    pub(super) fn is_stuck(&self, now: u64, timeout: u64) -> bool {
        let Some((_, oldest)) = self.open.front() else { return false };
        let Some(copied) = oldest.copied else { return false };
        let began = oldest.now.max(self.reported);
        // Writes submitted later are not part of the I/O in progress.
        let writes = self.open.iter().map(|(_, write)| write).take_while(|write| write.now <= began);
        let (bytes, silence) = (writes.map(|write| write.bytes).sum::<usize>(), now - began);
        silence > timeout + (bytes / DISK_BYTES_PER_TICK_MIN) as u64 && silence > 2 * (copied - oldest.now)
    }
}
