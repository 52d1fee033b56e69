//! The keys of contended locks and elections, in the order of their creation.
//!
//! The key index is sorted by key, so finding the key ahead of a waiter there means walking all keys of the lock.
//! The waiters of a shard therefore share one sorted list per lock. It picks up new keys from the key space's
//! records, and removes deleted ones lazily. A waiter then costs O(log n).
//!
//! Always true: a line has every key that was created up to its revision `known` and still exists. It pins no
//! revision, because each slice reads only the newest view.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KeyRange, KvView, LogCursor, RangeQuery, RangeWalk, RecordAccess, RecordRef};

/// A shard's memory limit for the sorted keys of all locks, enough for about 250,000 keys. If a lock does not fit,
/// each of its waiters walks all its keys, as in etcd.
const LINE_BYTES_MAX: usize = 32 << 20;
/// The most keys of a lock that are listed in one step, which takes about 20 us.
const LISTED_KEYS_MAX: usize = 64;

/// The overhead per key in a line, in bytes.
const ENTRY_BYTES: usize = 96;

/// The prefix of all keys of a lock or an election.
pub(crate) fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// The first key after those of a lock or an election.
pub(crate) fn prefix_end(name: &[u8]) -> Vec<u8> {
    // The character that follows the slash.
    [name, b"0"].concat()
}

/// The lines of all locks and elections that have waiters on this shard.
pub(crate) struct WaitingLines {
    by_name: BTreeMap<Bytes, WaitingLine>,
    /// The remaining memory budget of all lines, in bytes.
    space: usize,
}

/// The keys of a lock do not fit into the memory for lines. Its waiters have to walk them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooLong;

#[derive(Default)]
struct WaitingLine {
    waiters: usize,
    keys: LockKeys,
    known: Revision,
    /// The position in the records up to which new keys have been added to `keys`. `None` until the first listing
    /// completes.
    cursor: Option<LogCursor>,
    /// The number of keys that the last listing has found.
    listed: usize,
    listing: Option<LockKeyListing>,
    is_too_long: bool,
}

/// A walk over all keys of a lock, whose result replaces the keys of the line.
struct LockKeyListing {
    /// The revision at which the walk began.
    began: Revision,
    from: Bytes,
    keys: LockKeys,
}

/// Keys with their create revisions.
#[derive(Default)]
struct LockKeys {
    sorted: BTreeSet<(Revision, Bytes)>,
    bytes: usize,
}

impl Default for WaitingLines {
    fn default() -> WaitingLines {
        WaitingLines::with_space(LINE_BYTES_MAX)
    }
}

impl WaitingLines {
    /// Creates lines with a shared budget of `space` bytes.
    pub(crate) fn with_space(space: usize) -> WaitingLines {
        WaitingLines { by_name: BTreeMap::new(), space }
    }

    /// Adds a waiter to the line of the lock `name`. The waiter must [leave](WaitingLines::leave) when it is done.
    pub(crate) fn join(&mut self, name: &[u8]) {
        self.by_name.entry(Bytes::copy_from_slice(name)).or_default().waiters += 1;
    }

    /// Removes a waiter. The line is removed with its last waiter.
    pub(crate) fn leave(&mut self, name: &[u8]) {
        let line = self.by_name.get_mut(name).expect("a waiter has joined its line");
        line.waiters -= 1;
        if line.waiters == 0 {
            line.clear(&mut self.space);
            self.by_name.remove(name);
        }
    }

    /// Makes all lines list their keys again, because their cursors belong to a store that was replaced.
    pub(crate) fn store_replaced(&mut self) {
        for line in self.by_name.values_mut() {
            line.clear(&mut self.space);
            *line = WaitingLine { waiters: line.waiters, ..WaitingLine::default() };
        }
    }

    /// Runs a slice of the search for the lock's newest key that is older than `created`. `Done(None)` means that
    /// there is none. Fails if the lock's keys do not fit in the memory budget.
    pub(crate) fn key_ahead(
        &mut self,
        name: &[u8],
        created: Revision,
        view: &KvView,
        work: &mut WorkBudget,
    ) -> Result<SliceStep<Option<Bytes>>, TooLong> {
        let line = self.by_name.get_mut(name).expect("a waiter has joined its line");
        let found = line.key_ahead(name, created, view, work, &mut self.space);
        if found.is_err() {
            line.clear(&mut self.space);
            line.is_too_long = true;
        }
        found
    }

    /// The remaining budget in bytes, and the number of lines.
    #[cfg(test)]
    pub(crate) fn space_and_count(&self) -> (usize, usize) {
        (self.space, self.by_name.len())
    }
}

impl WaitingLine {
    /// Drops the keys and any listing in progress, and returns their bytes to `space`.
    fn clear(&mut self, space: &mut usize) {
        *space +=
            std::mem::take(&mut self.keys).bytes + self.listing.take().map_or(0, |list| list.keys.bytes);
    }

    /// Brings the line up to date with the keys created before the revision `created`, and returns the newest one that
    /// still exists. Deleted keys are dropped on the way. `space` is the remaining memory budget in bytes.
    fn key_ahead(
        &mut self,
        name: &[u8],
        created: Revision,
        view: &KvView,
        work: &mut WorkBudget,
        space: &mut usize,
    ) -> Result<SliceStep<Option<Bytes>>, TooLong> {
        if self.is_too_long {
            return Err(TooLong);
        }
        while !work.is_spent() {
            work.charge(1);
            if self.known < created - 1 {
                if self.should_rebuild(created, view) {
                    self.list_next_page(name, view, work, space)?;
                } else {
                    self.read_record(name, view, space)?;
                }
                continue;
            }
            let ahead = self.keys.sorted.range(..(created, Bytes::new())).next_back().cloned();
            let Some((create, key)) = ahead else { return Ok(SliceStep::Done(None)) };
            if view.get(&key, view.revision()).is_some_and(|version| version.create == create) {
                return Ok(SliceStep::Done(Some(key)));
            }
            self.keys.remove(create, key, space);
        }
        Ok(SliceStep::More)
    }

    /// True if the line should be rebuilt by listing the lock's keys, instead of updated from the revision log: it
    /// was never fully listed, the log may be compacted, the backlog outnumbers the keys, or deleted keys may have
    /// piled up.
    fn should_rebuild(&self, created: Revision, view: &KvView) -> bool {
        let keys = self.keys.sorted.len();
        self.cursor.is_none()
            || self.listing.is_some()
            || self.known < view.compact_revision()
            || (created - self.known).unsigned_abs() > (keys + LISTED_KEYS_MAX) as u64
            || keys > 2 * self.listed + LISTED_KEYS_MAX
    }

    /// Lists the next page of the lock's keys, and replaces the line's keys after the last page. Pages may read
    /// different views, which is safe: a key that exists throughout the listing is in all of them.
    fn list_next_page(
        &mut self,
        name: &[u8],
        view: &KvView,
        work: &mut WorkBudget,
        space: &mut usize,
    ) -> Result<(), TooLong> {
        let listing = self.listing.get_or_insert_with(|| LockKeyListing {
            began: view.revision(),
            from: prefix(name).into(),
            keys: LockKeys::default(),
        });
        let rest = KeyRange::Between(listing.from.clone(), prefix_end(name).into());
        let query = RangeQuery {
            limit: LISTED_KEYS_MAX as i64,
            reads: RecordAccess::Keys,
            ..RangeQuery::plain(rest, view.revision())
        };
        let mut page = WorkBudget::new(u32::MAX);
        let SliceStep::Done(found) = RangeWalk::new(query).step(view, &mut page) else { return Ok(()) };
        work.charge(page.used());
        found.records.iter().try_for_each(|record| listing.keys.add(record, space))?;
        if let Some(last) = found.records.last()
            && found.more
        {
            listing.from = [last.key(), b"\0"].concat().into();
        } else if let Some(LockKeyListing { began, keys, .. }) = self.listing.take() {
            self.clear(space);
            self.known = began;
            self.cursor = Some(LogCursor::at(began + 1));
            self.listed = keys.sorted.len();
            self.keys = keys;
        }
        Ok(())
    }

    /// Reads the next record of the revision log, and adds its key to the line if it belongs to this lock.
    fn read_record(&mut self, name: &[u8], view: &KvView, space: &mut usize) -> Result<(), TooLong> {
        match view.next_record(self.cursor.as_mut().expect("the keys were listed")) {
            None => self.known = view.revision(),
            Some(record) => {
                // Further records of the same revision may follow.
                self.known = record.main() - 1;
                let is_of_lock = record.key().strip_prefix(name).is_some_and(|rest| rest.starts_with(b"/"));
                if is_of_lock && !record.is_tombstone() {
                    self.keys.add(&record, space)?;
                }
            }
        }
        Ok(())
    }
}

impl LockKeys {
    /// Adds a record's key unless it is present, and takes its bytes from `space`.
    fn add(&mut self, record: &RecordRef, space: &mut usize) -> Result<(), TooLong> {
        let bytes = ENTRY_BYTES + record.key().len();
        let left = space.checked_sub(bytes).ok_or(TooLong)?;
        if self.sorted.insert((record.create(), Bytes::copy_from_slice(record.key()))) {
            self.bytes += bytes;
            *space = left;
        }
        Ok(())
    }

    /// Removes a key, and returns its bytes to the memory budget `space`.
    fn remove(&mut self, created: Revision, key: Bytes, space: &mut usize) {
        let bytes = ENTRY_BYTES + key.len();
        self.sorted.remove(&(created, key));
        self.bytes -= bytes;
        *space += bytes;
    }
}
