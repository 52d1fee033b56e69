//! The part of the log that is in memory, and the engine's view of it.

use std::collections::VecDeque;

use ::raft::eraftpb;
use ::raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::conf::ConfState;
use super::convert;
use super::types::{Entry, EntryKind, HardState};
use etchd_stdx::types::{LogIndex, Term};

/// The capacity that is retained when entries are drained. Batches under load are smaller than this.
const ENTRIES_CAPACITY_KEPT: usize = 16 * 1024;

/// Returns the bytes of memory that an entry takes.
fn memory_bytes(entry: &Entry) -> usize {
    entry.payload.len() + size_of::<Entry>()
}

/// The entries submitted to the disk, from the first one that is still needed. The engine holds those not
/// submitted yet.
#[derive(Debug)]
pub(super) struct RaftLog {
    /// Term and index of the entry before the first one in memory.
    before: (Term, LogIndex),
    entries: VecDeque<Entry>,
    /// Indexes of the membership changes that are not applied yet, ascending.
    changes: VecDeque<LogIndex>,
    bytes: usize,
    applied: LogIndex,
    /// Members as of `applied`.
    conf: ConfState,
    /// The hard state at startup. The engine reads it once.
    hard_state: HardState,
}

impl RaftLog {
    pub(super) fn new(before: (Term, LogIndex), hard_state: HardState, conf: ConfState) -> RaftLog {
        RaftLog {
            before,
            entries: VecDeque::new(),
            changes: VecDeque::new(),
            bytes: 0,
            applied: before.1,
            conf,
            hard_state,
        }
    }

    #[inline]
    pub(super) fn last(&self) -> (Term, LogIndex) {
        self.entries.back().map_or(self.before, |entry| (entry.term, entry.index))
    }

    /// Returns the term and index of the entry before the first one in memory.
    pub(super) fn before(&self) -> (Term, LogIndex) {
        self.before
    }

    /// Returns the bytes of memory that the entries take.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn applied(&self) -> LogIndex {
        self.applied
    }

    pub(super) fn conf(&self) -> &ConfState {
        &self.conf
    }

    pub(super) fn set_conf(&mut self, conf: ConfState) {
        self.conf = conf;
    }

    /// The term of the entry at `index`. Known only for the entries in memory and the entry just before them.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.before.1 {
            return Some(self.before.0);
        }
        let nth = index.0.checked_sub(self.before.1.0 + 1)?;
        self.entries.get(usize::try_from(nth).ok()?).map(|entry| entry.term)
    }

    /// Appends an entry after the last one.
    pub(super) fn append(&mut self, entry: Entry) {
        let (term, index) = self.last();
        assert_eq!(entry.index, index.next(), "the log has no gaps");
        assert!(term <= entry.term, "terms ascend along the log");
        if entry.kind != EntryKind::Normal {
            self.changes.push_back(entry.index);
        }
        self.bytes += memory_bytes(&entry);
        self.entries.push_back(entry);
    }

    /// Removes the entry at `index` and all after it, because another leader's entries replace them.
    pub(super) fn truncate(&mut self, index: LogIndex) {
        assert!(self.applied < index, "what was applied stays");
        self.changes.retain(|change| *change < index);
        while let Some(entry) = self.entries.back().filter(|entry| index <= entry.index) {
            self.bytes -= memory_bytes(entry);
            self.entries.pop_back();
        }
    }

    /// Empties the log, which then continues after a snapshot.
    pub(super) fn restart(&mut self, before: (Term, LogIndex), conf: ConfState) {
        self.entries.clear();
        self.changes.clear();
        self.before = before;
        self.bytes = 0;
        self.conf = conf;
    }

    /// Advances the applied index, and drops the membership changes up to it from `changes`.
    pub(super) fn set_applied(&mut self, index: LogIndex) {
        assert!(self.applied <= index && index <= self.last().1, "applied moves forward, in the log");
        self.applied = index;
        while self.changes.front().is_some_and(|change| *change <= index) {
            self.changes.pop_front();
        }
    }

    /// Returns the index of the first unapplied membership change after `index`.
    pub(super) fn change_after(&self, index: LogIndex) -> Option<LogIndex> {
        self.changes.iter().copied().find(|change| *change > index)
    }

    /// Removes the first entry, which must have been applied.
    pub(super) fn evict_first(&mut self) {
        let first = self.entries.pop_front().filter(|first| first.index <= self.applied);
        let first = first.expect("only applied entries are forgotten");
        self.before = (first.term, first.index);
        self.bytes -= memory_bytes(&first);
    }

    /// Returns the number of entries in memory up to `index`.
    fn position(&self, index: LogIndex) -> usize {
        usize::try_from(index.0 - self.before.1.0).expect("counts of entries in memory fit")
    }

    /// Removes the entries up to `to` and returns them.
    pub(super) fn take(&mut self, to: LogIndex) -> Vec<Entry> {
        let taken: Vec<Entry> = self.entries.drain(..self.position(to)).collect();
        self.bytes -= taken.iter().map(memory_bytes).sum::<usize>();
        // Startup loads the whole log at once, and that capacity is not needed again.
        self.entries.shrink_to(ENTRIES_CAPACITY_KEPT);
        self.before = taken.last().map_or(self.before, |last| (last.term, last.index));
        taken
    }

    /// Returns the entries in `(after, to]`.
    pub(super) fn range(&self, after: LogIndex, to: LogIndex) -> impl Iterator<Item = &Entry> {
        assert!(self.before.1 <= after && after <= to, "the range is in memory");
        self.entries.range(self.position(after)..self.position(to))
    }
}

impl Storage for RaftLog {
    fn initial_state(&self) -> ::raft::Result<RaftState> {
        Ok(RaftState::new(
            convert::hard_state_to_engine(&self.hard_state),
            convert::conf_state_to_engine(&self.conf),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> ::raft::Result<Vec<eraftpb::Entry>> {
        if low <= self.before.1.0 {
            return Err(StorageError::Compacted.into());
        }
        let mut space = max_size.into().unwrap_or(u64::MAX);
        let fits = |(nth, entry): &(usize, &Entry)| {
            let bytes = memory_bytes(entry) as u64;
            // The first entry is taken whatever its size.
            let fits = *nth == 0 || bytes <= space;
            space = space.saturating_sub(bytes);
            fits
        };
        let range = self.range(LogIndex(low - 1), LogIndex(high - 1)).enumerate().take_while(fits);
        Ok(range.map(|(_, entry)| convert::entry_to_engine(entry.clone())).collect())
    }

    fn term(&self, index: u64) -> ::raft::Result<u64> {
        match self.term_at(LogIndex(index)) {
            Some(term) => Ok(term.0),
            None if index < self.before.1.0 => Err(StorageError::Compacted.into()),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> ::raft::Result<u64> {
        Ok(self.before.1.next().0)
    }

    fn last_index(&self) -> ::raft::Result<u64> {
        Ok(self.last().1.0)
    }

    /// Returns snapshot metadata as of the applied index. The engine needs no data: the caller of `Raft` sends the
    /// state itself, which covers at least that index.
    fn snapshot(&self, _at_least: u64, _to: u64) -> ::raft::Result<eraftpb::Snapshot> {
        match self.term_at(self.applied) {
            Some(term) if term > Term(0) => Ok(convert::snapshot_to_engine(term, self.applied, &self.conf)),
            // Nothing was applied yet, or this member was alone and has not applied all the entries that it
            // handed out.
            _ => Err(StorageError::SnapshotTemporarilyUnavailable.into()),
        }
    }
}
