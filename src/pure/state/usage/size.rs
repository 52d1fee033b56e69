//! Computes the size of the data under each prefix, a slice at a time.
//!
//! The walk reads all records in revision order, and counts their bytes as the quota does. It skips compacted
//! records that are still in their segments. It pins no revision and delays no compaction. If a compaction passes
//! its revision, it misses the keys that were changed in between.

use super::messages::{SizeRequest, SizeResponse, SizeRow};
use super::{TopKSketch, add, prefixes};
use etchd_stdx::limits::usage::{LEVELS_MAX, SIZE_ROWS_MAX, SIZE_SAMPLES};
use etchd_stdx::prng::Prng;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KvView, LogCursor, RecordRef};

/// Units of work for an index lookup, whose nodes are mostly not in the CPU cache.
const LOOK_UP_UNITS: u32 = 4;

/// A walk over all records up to a revision. It may continue on a newer view.
pub struct SizeWalk {
    request: SizeRequest,
    revision: Revision,
    cursor: LogCursor,
    /// Bytes, versions, live bytes and keys.
    total: [u64; 4],
    prefixes: TopKSketch<4>,
    /// A smaller record counts as this large, but only by chance, in proportion to its size. 0 makes the walk exact.
    sample_bytes: u64,
    prng: Prng,
}

impl SizeWalk {
    /// An upper bound on a walk's memory, excluding the prefix of its request.
    pub const KEPT_BYTES: usize = 8 * SIZE_ROWS_MAX * 384;

    /// Begins a walk up to `revision`, which the view of its first step must include.
    pub fn new(mut request: SizeRequest, revision: Revision) -> SizeWalk {
        request.levels = request.levels.clamp(1, LEVELS_MAX as u32);
        SizeWalk {
            request,
            revision,
            cursor: LogCursor::at(0),
            total: [0; 4],
            prefixes: TopKSketch::new(SIZE_ROWS_MAX),
            sample_bytes: 0,
            prng: Prng::new(revision.cast_unsigned()),
        }
    }

    /// Begins a walk that estimates the bytes of the largest prefixes from a sample of a store with `store_bytes`.
    pub fn for_largest(revision: Revision, store_bytes: u64) -> SizeWalk {
        SizeWalk {
            sample_bytes: store_bytes / SIZE_SAMPLES,
            ..SizeWalk::new(SizeRequest::for_largest(), revision)
        }
    }

    /// Counts records until `work` is spent. Returns the response when the walk is complete.
    pub fn step(&mut self, view: &KvView, work: &mut WorkBudget) -> SliceStep<SizeResponse> {
        let mut cursor = std::mem::take(&mut self.cursor);
        let step = view.visit_records(&mut cursor, self.revision, work, |record, work| {
            self.count_record(view, record, work)
        });
        self.cursor = cursor;
        step.map(|()| self.response())
    }

    /// Adds a record to the total and to its prefixes, unless it is outside the request's prefix or compacted
    /// away.
    fn count_record(&mut self, view: &KvView, record: &RecordRef, work: &mut WorkBudget) {
        work.charge(1);
        let bytes = record.stored_bytes() as u64;
        if bytes < self.sample_bytes && !self.prng.chance(bytes, self.sample_bytes) {
            return;
        }

        let (key, prefix) = (record.key(), &self.request.prefix);
        if !key.starts_with(prefix) {
            return;
        }
        let mut is_seen_at = |revision| {
            work.charge(LOOK_UP_UNITS);
            view.get(key, revision).is_some_and(|version| version.main == record.main())
        };
        let compacted = view.compact_revision();
        if record.main() <= compacted && !is_seen_at(compacted) {
            return;
        }
        let is_live = self.request.counts_keys && is_seen_at(self.revision.max(compacted));
        let bytes = bytes.max(self.sample_bytes);
        let counts = [bytes, 1, if is_live { bytes } else { 0 }, u64::from(is_live)];
        add(&mut self.total, &counts);
        // The sketch stores only the suffix after the request's prefix, which may be long.
        for longer in prefixes::of_key(key, prefix.len(), self.request.levels as usize) {
            work.charge(1);
            self.prefixes.add(&longer[prefix.len()..], &counts);
        }
    }

    fn response(&self) -> SizeResponse {
        let row = |(rest, [bytes, versions, live_bytes, keys]): (&[u8], [u64; 4])| SizeRow {
            prefix: rest.to_vec(),
            bytes,
            versions,
            live_bytes,
            keys,
        };
        let prefixes: Vec<SizeRow> = self.prefixes.heaviest(SIZE_ROWS_MAX).into_iter().map(row).collect();
        SizeResponse {
            revision: self.revision,
            total: Some(row((b"", self.total))),
            is_complete: self.prefixes.is_exact() && prefixes.len() == self.prefixes.iter().count(),
            prefixes,
        }
    }
}

impl SizeRequest {
    /// The cheapest request whose response has what [`SizeResponse::largest`] needs.
    pub fn for_largest() -> SizeRequest {
        SizeRequest { prefix: Vec::new(), levels: LEVELS_MAX as u32, counts_keys: false }
    }
}

impl SizeResponse {
    /// The prefixes that best explain where the bytes are, largest first.
    pub fn largest(&self) -> Vec<&SizeRow> {
        prefixes::most_informative(&self.prefixes, |row| &row.prefix, |row| row.bytes as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_store::mvcc::Store;

    fn change(store: &mut Store, key: &str, value: Option<&[u8]>) {
        match value {
            Some(value) => store.put(key.as_bytes(), value, 0),
            None => store.delete(key.as_bytes()),
        };
        store.end_txn();
    }

    #[test]
    fn a_compaction_shows_before_the_memory_is_back() {
        let mut store = Store::new(1);
        for (key, value) in
            [("a/1", Some(&b"v"[..])), ("a/1", None), ("b/1", Some(b"v")), ("b/1", Some(b"w"))]
        {
            change(&mut store, key, value);
        }
        store.compact(store.revision());
        let found =
            SizeWalk::for_largest(store.revision(), 0).step(&store.view(), &mut WorkBudget::new(u32::MAX));
        let SliceStep::Done(found) = found else { panic!("the work suffices") };
        let rows: Vec<_> = found.prefixes.iter().map(|row| (&row.prefix[..], row.versions)).collect();
        assert_eq!(rows, [(&b"b/"[..], 1)]);
    }

    #[test]
    fn a_sample_finds_the_sizes_of_large_prefixes() {
        let mut store = Store::new(1);
        for number in 0..30_000 {
            let (prefix, bytes) = [("small", 10), ("small", 10), ("medium", 400)][number % 3];
            change(&mut store, &format!("{prefix}/{number}"), Some(&vec![0; bytes]));
        }
        change(&mut store, "large/1", Some(&vec![0; 500_000]));

        let [exact, sampled] = [0, store.bytes().total].map(|bytes| {
            let found = SizeWalk::for_largest(store.revision(), bytes)
                .step(&store.view(), &mut WorkBudget::new(u32::MAX));
            let SliceStep::Done(found) = found else { panic!("the work suffices") };
            found
        });
        assert!(sampled.total.is_some_and(|total| total.versions < 2 * SIZE_SAMPLES));
        assert_eq!(sampled.prefixes.len(), 3);
        for (exact, sampled) in exact.prefixes.iter().zip(&sampled.prefixes) {
            assert!(exact.prefix == sampled.prefix && exact.bytes.abs_diff(sampled.bytes) < exact.bytes / 10);
        }
    }

    #[test]
    fn history_counts_for_the_bytes_and_later_changes_do_not_count() {
        let mut store = Store::new(1);
        for key in ["/r/a/1", "/r/a/1", "/r/a/2", "/r/b/1", "/r/c", "other"] {
            change(&mut store, key, Some(&[0; 1_000]));
        }
        change(&mut store, "/r/b/1", None);
        let request = SizeRequest { prefix: b"/r/".to_vec(), levels: 1, counts_keys: true };
        let mut walk = SizeWalk::new(request, store.revision());
        let all =
            SizeWalk::for_largest(store.revision(), 0).step(&store.view(), &mut WorkBudget::new(u32::MAX));
        let SliceStep::Done(all) = all else { panic!("the work suffices") };
        assert_eq!(all.total.as_ref().map(|total| total.bytes), Some(store.bytes().total));
        assert_eq!(all.largest()[0].prefix, b"/r/a/");
        let found = loop {
            change(&mut store, "/r/a/2", Some(b"later"));
            if let SliceStep::Done(found) = walk.step(&store.view(), &mut WorkBudget::new(1)) {
                break found;
            }
        };
        let shown = |row: &SizeRow| {
            (row.prefix.clone(), row.keys, row.versions, row.live_bytes / 1_000, row.bytes / 1_000)
        };
        let expected =
            [(b"".to_vec(), 1, 1, 1, 1), (b"a/".to_vec(), 2, 3, 2, 3), (b"b/".to_vec(), 0, 2, 0, 1)];
        assert_eq!(found.prefixes.iter().map(shown).collect::<Vec<_>>(), expected);
        assert_eq!((found.total.map(|total| total.keys), found.is_complete), (Some(3), true));
    }
}
