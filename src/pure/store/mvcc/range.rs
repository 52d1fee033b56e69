//! Evaluates ranges as etcd does, a slice at a time.
//!
//! Owns: a walk's position and the records found so far.
//! Always true: the result is consistent as of the query's revision, however many views the walk has used.
//! Not here: omitting values from a response (`keys_only`), and whether the revision may be read.
//!
//! The response for a page contains the number of all keys in the interval. The index counts them first, so the
//! walk can stop at its limit. At an older revision, the index has to scan all keys near those that were created
//! or deleted since, but successive pages share one count (`page_counts`).

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use etchd_stdx::limits::fetch::RECORDS_MAX;
use etchd_stdx::limits::response::BYTES_PER_UNIT;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};

use super::index::LowerBound;
use super::records::{RecordArena, RecordRef, require_batch};
use super::versions::KeyEntry;
use super::view::KvView;
use super::{KeyRange, KeyVersion, LOOK_AHEAD, RangeQuery, RangeResult, RecordAccess, SortOrder, SortTarget};

/// A walk over a range, a slice at a time. It keeps its revision, and may continue on a newer view of the
/// same store, but never on an older one.
pub struct RangeWalk {
    query: RangeQuery,
    /// The last key that was visited.
    visited: Option<Bytes>,
    /// The number of keys that were counted so far.
    count: i64,
    /// True if the index counts the keys before the walk, which then does not visit all of them.
    counts_first: bool,
    /// The last key that the index has counted, if the slice ended before the end of the interval.
    counted: Option<Bytes>,
    /// True if all keys are counted.
    count_known: bool,
    /// How many versions are fetched before they are sorted and filtered, if etcd limits that.
    fetch_max: Option<usize>,
    /// True if the limit only truncates the keys in key order, and nothing else is filtered out.
    is_page: bool,
    /// The last key of such a page, once it is full.
    page_end: Option<Vec<u8>>,
    fetched: usize,
    /// The number of upcoming keys whose records have already been required (`WorkBudget::require`).
    required: usize,
    stubs: RecordArena,
    found: FoundRecords,
    /// True if the walk is over, and sorted records are being moved to the response.
    walked: bool,
    response: Vec<RecordRef>,
}

enum FoundRecords {
    InKeyOrder(Vec<RecordRef>),
    /// The records in their order. If there is a limit, only the first `limit + 1` are kept.
    Sorted(BTreeSet<RankedRecord>),
}

/// A record with the query's sort order. Equal records stay in key order.
struct RankedRecord {
    record: RecordRef,
    /// The primary sort key. For values, it is their first eight bytes.
    rank: i64,
    /// The byte range of the message that breaks ties in `rank`: the value, or empty.
    value: Range<u32>,
    descend: bool,
    ordinal: u32,
}

impl RangeWalk {
    /// Prepares a walk for a query.
    pub fn new(mut query: RangeQuery) -> RangeWalk {
        if query.sort_target == SortTarget::Value
            && !query.count_only
            && !matches!(query.keys, KeyRange::Point(_))
        {
            query.reads = RecordAccess::Values;
        }
        let filtered = [
            query.min_mod_revision,
            query.max_mod_revision,
            query.min_create_revision,
            query.max_create_revision,
        ]
        .iter()
        .any(|bound| *bound != 0);
        let in_key_order = query.sort_target == SortTarget::Key && query.sort_order != SortOrder::Descend;
        // Without a sort order, etcd applies the limit before it sorts, even if the sort target is not the key.
        // Clients can observe that, so etchd does the same.
        let bounded = query.limit > 0 && !filtered && (in_key_order || query.sort_order == SortOrder::None);
        let limit = usize::try_from(query.limit).unwrap_or(usize::MAX);
        let found = if in_key_order || query.count_only {
            FoundRecords::InKeyOrder(Vec::new())
        } else {
            FoundRecords::Sorted(BTreeSet::new())
        };
        let is_page = bounded && in_key_order && !query.count_only;
        let counts_first = bounded || query.count_only;
        RangeWalk {
            query,
            visited: None,
            count: 0,
            counts_first,
            counted: None,
            count_known: false,
            fetch_max: bounded.then(|| limit.saturating_add(1)),
            is_page,
            page_end: None,
            fetched: 0,
            required: 0,
            stubs: RecordArena::default(),
            found,
            walked: false,
            response: Vec::new(),
        }
    }

    /// Runs one slice of the walk. Returns the result when the walk is complete.
    pub fn step(&mut self, view: &KvView, work: &mut WorkBudget) -> SliceStep<RangeResult> {
        assert!(self.query.revision <= view.revision(), "a walk goes on with newer views only");
        if let KeyRange::Point(key) = &self.query.keys {
            let key = key.clone();
            return self.read_single_key(view, &key, work);
        }
        if !self.walked {
            match self.walk(view, work) {
                SliceStep::Done(()) => self.walked = true,
                SliceStep::More => return SliceStep::More,
            }
        }
        self.finish(view, work)
    }

    /// Takes the records found so far by an unlimited walk in key order. The final result will not include them.
    pub fn take_found(&mut self) -> Vec<RecordRef> {
        let FoundRecords::InKeyOrder(records) = &mut self.found else {
            unreachable!("sorted records are not in their places yet")
        };
        // The arena's earlier blocks leave with the records, so they no longer count in `kept_bytes`.
        self.stubs.bytes = self.stubs.bytes.min(RecordArena::BLOCK_BYTES_MAX);
        std::mem::take(records)
    }

    /// The revision that the walk reads. It has to stay pinned while the walk runs.
    pub fn revision(&self) -> Revision {
        self.query.revision
    }

    /// The approximate memory that the walk holds for its results so far, excluding the records in the store.
    pub fn kept_bytes(&self) -> usize {
        let found = match &self.found {
            FoundRecords::InKeyOrder(records) => records.capacity() * size_of::<RecordRef>(),
            // Nodes of the tree are about two thirds full.
            FoundRecords::Sorted(set) => set.len() * size_of::<RankedRecord>() * 3 / 2,
        };
        found + self.response.capacity() * size_of::<RecordRef>() + self.stubs.bytes
    }

    /// Evaluates a query for exactly one key. Returns `More` if its record must first be fetched from disk.
    fn read_single_key(
        &mut self,
        view: &KvView,
        key: &[u8],
        work: &mut WorkBudget,
    ) -> SliceStep<RangeResult> {
        work.charge(1);
        let Some(version) = view.get(key, self.query.revision) else {
            return SliceStep::Done(RangeResult { records: Vec::new(), count: 0, more: false });
        };
        let mut records = Vec::new();
        if !self.query.count_only && self.passes_filters(&version) {
            let record = self.record_or_stub(view, key, version, work);
            // The record is required only once, so that the read cannot starve.
            if self.query.reads == RecordAccess::Values && std::mem::replace(&mut self.required, 1) == 0 {
                record.require(work);
                if work.must_fetch() {
                    return SliceStep::More;
                }
            }
            records.push(record);
        }
        SliceStep::Done(RangeResult { records, count: 1, more: false })
    }

    /// Visits keys until the interval or the slice ends, or enough records were fetched.
    fn walk(&mut self, view: &KvView, work: &mut WorkBudget) -> SliceStep<()> {
        if self.counts_first && !self.count_known {
            self.count_keys_in_index(view, work);
            if !self.count_known {
                return SliceStep::More;
            }
        }
        if self.has_enough_records() {
            return SliceStep::Done(());
        }
        let from = self.visited.clone();
        let keys = self.query.keys.clone();
        let end = end(&keys);
        let mut last = None;
        let entries =
            view.index.as_index_ref().live_from(resume_bound(&keys, from.as_ref()), self.query.revision);
        for entry in prefetched(view, entries, self.query.revision, from.is_some()) {
            if end.is_some_and(|end| entry.key() >= end) || self.has_enough_records() {
                return SliceStep::Done(());
            }
            let is_spent = work.is_spent() && last.is_some();
            if is_spent || self.query.reads == RecordAccess::Values && !self.require_values(view, entry, work)
            {
                self.visited = last.map(Bytes::copy_from_slice).or(from.clone());
                return SliceStep::More;
            }
            work.charge(1);
            self.visit(view, entry, work);
            last = Some(entry.key());
        }
        SliceStep::Done(())
    }

    /// Checks that the records of `entry` and of a batch of following keys can be read without blocking. Returns
    /// false if some must first be fetched from disk, which `work` then records.
    fn require_values(&mut self, view: &KvView, entry: KeyEntry<'_>, work: &mut WorkBudget) -> bool {
        let RangeQuery { keys, revision, .. } = &self.query;
        if entry.at(*revision).is_none_or(|version| !version.is_live()) {
            return true;
        }
        if self.required == 0 {
            let entries = view
                .index
                .as_index_ref()
                .live_from(LowerBound { key: entry.key(), is_after: false }, *revision);
            let entries =
                entries.take(RECORDS_MAX).take_while(|entry| end(keys).is_none_or(|end| entry.key() < end));
            let versions = entries.filter_map(|entry| entry.at(*revision).filter(KeyVersion::is_live));
            self.required = require_batch(versions.map(|version| view.record(version.addr)), work);
        }
        self.required -= usize::from(!work.must_fetch());
        !work.must_fetch()
    }

    /// The record of a version. If the query needs no values and the record is in a file, builds a stub without the
    /// value from the index instead, which avoids the disk read.
    #[inline]
    fn record_or_stub(
        &mut self,
        view: &KvView,
        key: &[u8],
        version: KeyVersion,
        work: &mut WorkBudget,
    ) -> RecordRef {
        let record = view.record(version.addr);
        if self.query.reads == RecordAccess::Keys && record.is_unread() {
            // Copying a long key counts against the slice's budget, too.
            work.charge((key.len() / BYTES_PER_UNIT) as u32);
            self.stubs.stub(key, version)
        } else {
            record
        }
    }

    /// Runs one slice of counting the interval's keys in the index, which precedes the walk. At an older revision,
    /// a count that the previous page has cached is used instead.
    fn count_keys_in_index(&mut self, view: &KvView, work: &mut WorkBudget) {
        let RangeQuery { keys, revision, .. } = &self.query;
        let is_new = self.counted.is_none() && *revision < view.revision();
        if let Some(count) = is_new.then(|| view.pages.count(*revision, keys)).flatten() {
            self.count = count;
            self.count_known = true;
            return;
        }
        let from = resume_bound(keys, self.counted.as_ref());
        let (count, last) = view.index.as_index_ref().count(from, end(keys), *revision, work);
        self.count += i64::try_from(count).expect("fewer keys than 2^63");
        self.counted = last.map(Bytes::copy_from_slice);
        self.count_known = last.is_none();
    }

    /// True if no more records are needed, and no more keys have to be counted.
    fn has_enough_records(&self) -> bool {
        let full = self.query.count_only || self.fetch_max.is_some_and(|max| self.fetched >= max);
        self.count_known && full
    }

    /// If the key was live at the query's revision, collects its record, unless it is filtered out or enough were
    /// found. Also counts the key, unless the index has already counted the interval.
    fn visit(&mut self, view: &KvView, entry: KeyEntry<'_>, work: &mut WorkBudget) {
        let Some(version) = entry.at(self.query.revision).filter(KeyVersion::is_live) else {
            return;
        };
        let full = self.query.count_only || self.fetch_max.is_some_and(|max| self.fetched >= max);
        if !full && self.passes_filters(&version) {
            let record = self.record_or_stub(view, entry.key(), version, work);
            self.collect_record(record, &version);
            // This is the page's last key. One more record is fetched only to know whether there are more.
            if self.is_page && self.fetch_max == Some(self.fetched + 1) {
                self.page_end = Some(entry.key().to_vec());
            }
        }
        if !self.count_known {
            self.count += 1;
        }
    }

    /// Applies etcd's filters. A bound of 0 means that there is none.
    fn passes_filters(&self, version: &KeyVersion) -> bool {
        let q = &self.query;
        let inside =
            |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
        inside(version.main, q.min_mod_revision, q.max_mod_revision)
            && inside(version.create, q.min_create_revision, q.max_create_revision)
    }

    /// Adds a record to `found`, which keeps only the first `limit + 1` in the query's order.
    #[inline]
    fn collect_record(&mut self, record: RecordRef, version: &KeyVersion) {
        let ordinal = u32::try_from(self.fetched).unwrap_or(u32::MAX);
        self.fetched += 1;
        let kept_max = usize::try_from(self.query.limit).ok().filter(|limit| *limit > 0);
        let kept_max = kept_max.map_or(usize::MAX, |limit| limit.saturating_add(1));
        match &mut self.found {
            // One record beyond the limit is enough to know that there are more.
            FoundRecords::InKeyOrder(records) if records.len() >= kept_max => {}
            FoundRecords::InKeyOrder(records) => records.push(record),
            FoundRecords::Sorted(set) => {
                let ranked = RankedRecord::new(record, version, ordinal, &self.query);
                if set.len() == kept_max {
                    if set.last().is_some_and(|last| *last < ranked) {
                        return;
                    }
                    set.pop_last();
                }
                set.insert(ranked);
            }
        }
    }

    /// Moves the found records to the result, and truncates it at the limit. If more pages follow, the number of
    /// keys after this one is cached for the next.
    fn finish(&mut self, view: &KvView, work: &mut WorkBudget) -> SliceStep<RangeResult> {
        match &mut self.found {
            FoundRecords::InKeyOrder(records) => self.response = std::mem::take(records),
            FoundRecords::Sorted(set) => {
                while let Some(ranked) = set.pop_first() {
                    self.response.push(ranked.record);
                    work.charge(1);
                    if work.is_spent() && !set.is_empty() {
                        return SliceStep::More;
                    }
                }
            }
        }
        let mut records = std::mem::take(&mut self.response);
        let limit = usize::try_from(self.query.limit).ok().filter(|limit| *limit > 0);
        let more = limit.is_some_and(|limit| records.len() > limit);
        records.truncate(limit.unwrap_or(usize::MAX));
        if let Some(last) = self.page_end.as_ref()
            && more
        {
            let left = self.count - i64::try_from(records.len()).expect("fewer keys than 2^63");
            view.pages.remember(self.query.revision, &self.query.keys, last, left);
        }
        SliceStep::Done(RangeResult { records, count: self.count, more })
    }
}

/// Wraps `entries` so that they and their records are prefetched into the CPU cache in groups. Most intervals are
/// short, so the first groups are small, unless the walk `is_long`.
fn prefetched<'a>(
    view: &KvView,
    mut entries: impl Iterator<Item = KeyEntry<'a>>,
    revision: Revision,
    is_long: bool,
) -> impl Iterator<Item = KeyEntry<'a>> {
    let (mut group, mut next, mut count) = ([None; LOOK_AHEAD], 0, 0);
    std::iter::from_fn(move || {
        if next == count {
            let wanted = if is_long { LOOK_AHEAD } else { (2 * count).clamp(2, LOOK_AHEAD) };
            next = 0;
            count = view.prefetch_entries(entries.by_ref(), revision, &mut group[..wanted]);
        }
        let entry = *group[..count].get(next)?;
        next += 1;
        entry
    })
}

/// The inclusive start of an interval.
pub(super) fn start(keys: &KeyRange) -> &[u8] {
    match keys {
        KeyRange::Point(key) | KeyRange::From(key) | KeyRange::Between(key, _) => key,
    }
}

/// The exclusive end of an interval. It is `None` for a single key too, which callers must handle themselves.
pub(super) fn end(keys: &KeyRange) -> Option<&[u8]> {
    match keys {
        KeyRange::Between(_, end) => Some(end),
        KeyRange::Point(_) | KeyRange::From(_) => None,
    }
}

/// The position at which a walk over an interval starts, or resumes after its last key.
fn resume_bound<'a>(keys: &'a KeyRange, last: Option<&'a Bytes>) -> LowerBound<'a> {
    LowerBound { key: last.map_or(start(keys), |last| last), is_after: last.is_some() }
}

/// Maps a value to an integer that sorts like its first eight bytes.
fn value_sort_rank(value: &[u8]) -> i64 {
    let mut first = [0; 8];
    first.iter_mut().zip(value).for_each(|(place, byte)| *place = *byte);
    // Flipping the sign bit makes the signed order match the order of the bytes.
    i64::from_be_bytes(first) ^ i64::MIN
}

impl RankedRecord {
    fn new(record: RecordRef, version: &KeyVersion, ordinal: u32, query: &RangeQuery) -> RankedRecord {
        let mut value = 0..0;
        let rank = match query.sort_target {
            // Records are found in key order, so their ordinals give that order.
            SortTarget::Key => i64::from(ordinal),
            SortTarget::Version => version.version,
            SortTarget::Create => version.create,
            SortTarget::Mod => version.main,
            SortTarget::Value => {
                value = record.value_range();
                value_sort_rank(&record.kv_bytes()[value.clone()])
            }
        };
        let descend = query.sort_order == SortOrder::Descend;
        RankedRecord { record, rank, value: value.start as u32..value.end as u32, descend, ordinal }
    }

    /// The value that breaks ties in `rank`. `None` if it is empty or the query does not sort by value, so that no
    /// record is read then.
    fn value(&self) -> Option<&[u8]> {
        let Range { start, end } = self.value;
        (start < end).then(|| &self.record.kv_bytes()[start as usize..end as usize])
    }
}

impl Ord for RankedRecord {
    fn cmp(&self, other: &RankedRecord) -> Ordering {
        let order = self.rank.cmp(&other.rank).then_with(|| self.value().cmp(&other.value()));
        let order = if self.descend { order.reverse() } else { order };
        order.then(self.ordinal.cmp(&other.ordinal))
    }
}

impl PartialOrd for RankedRecord {
    fn partial_cmp(&self, other: &RankedRecord) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RankedRecord {
    fn eq(&self, other: &RankedRecord) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RankedRecord {}
