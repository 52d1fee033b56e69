//! Compares the key space with values from a real etcd and with a simple model, also with several threads.

mod files;

use std::collections::BTreeMap;

use super::*;
use etchd_stdx::append::PageSource;
use etchd_stdx::pool::counted;
use etchd_stdx::prng::Prng;
use etchd_stdx::work::{SliceStep, WorkBudget};

fn hash_at(store: &mut Store, revision: Revision, slice: u32) -> u32 {
    let view = store.view();
    let mut walk = HashWalk::new(&view, revision);
    loop {
        match walk.step(&view, &mut WorkBudget::new(slice)) {
            SliceStep::Done(hash) => return hash,
            SliceStep::More => {}
        }
    }
}

fn clean_all(store: &mut Store, up_to: Revision, forced: bool, slice: u32) {
    while store.clean(up_to, forced, &mut WorkBudget::new(slice)) != SliceStep::Done(()) {}
    drop(store.take_retired());
}

fn put(store: &mut Store, key: &str, value: &str) {
    store.put(key.as_bytes(), value.as_bytes(), 0);
    store.end_txn();
}

/// These hashes are from etcd 3.5.1, before and after a compaction. They do not depend on the progress of
/// cleaning.
#[test]
fn hashes_equal_those_of_etcd() {
    let mut store = Store::new(1);
    put(&mut store, "foo", "bar");
    put(&mut store, "foo", "bar2");
    store.put(b"a", b"1", 0);
    store.put(b"b", b"2", 0);
    assert_eq!(store.end_txn(), 4);
    assert!(store.delete(b"foo").is_some());
    store.end_txn();
    store.put(b"k", b"v", 0x6fbc_a1fc_2077_8805);
    store.end_txn();

    let before = [(2, 3305255506), (3, 3581052765), (4, 126539555), (5, 4238624442), (6, 2680567280)];
    for (revision, hash) in before {
        assert_eq!(hash_at(&mut store, revision, 1_000), hash, "at {revision}");
        assert_eq!(hash_at(&mut store, revision, 1), hash, "at {revision} in slices");
    }
    store.compact(3);
    for _ in 0..2 {
        assert_eq!(hash_at(&mut store, 6, 1), 3311400294);
        assert_eq!(hash_at(&mut store, 4, 1), 1219665780);
        clean_all(&mut store, 3, true, 1);
    }
}

#[test]
fn the_hash_of_a_compaction_does_not_depend_on_how_far_cleaning_has_come() {
    let hash_after = |slices: usize| {
        let mut store = Store::new(1);
        ["a", "b", "c", "a", "d", "b"].iter().for_each(|key| put(&mut store, key, "value"));
        store.compact(7);
        put(&mut store, "e", "value");
        let is_done =
            (0..slices).any(|_| store.clean(7, true, &mut WorkBudget::new(1)) == SliceStep::Done(()));
        store.compact(8);
        let hash = CompactionHashWalk::new(7, 8).step(&store, &mut WorkBudget::new(u32::MAX));
        (hash, is_done)
    };
    let (expected, _) = hash_after(0);
    (1..200).for_each(|slices| assert_eq!(hash_after(slices).0, expected, "after {slices} slices"));
    assert!(hash_after(199).1);
}

/// These hashes are from etcd 3.5.30, with a tombstone at exactly the compact revision.
#[test]
fn hashes_skip_a_tombstone_at_the_compact_revision() {
    let mut store = Store::new(1);
    put(&mut store, "foo", "1");
    put(&mut store, "foo", "2");
    store.delete(b"foo");
    store.end_txn();
    put(&mut store, "b", "x");
    put(&mut store, "b", "y");
    let before = [(2, 1652237581), (3, 300515633), (4, 3414835680), (5, 491622400), (6, 226783591)];
    for (revision, hash) in before {
        assert_eq!(hash_at(&mut store, revision, 1), hash, "at {revision}");
    }
    store.compact(4);
    for _ in 0..2 {
        assert_eq!(hash_at(&mut store, 6, 1), 162904817);
        assert_eq!(hash_at(&mut store, 5, 1), 376657901);
        clean_all(&mut store, 4, true, 1);
    }
    put(&mut store, "b", "z");
    store.compact(6);
    for _ in 0..2 {
        assert_eq!(hash_at(&mut store, 7, 1), 730364208);
        clean_all(&mut store, 6, true, 1);
    }
}

/// If nothing is live at the revision, etcd's keep set is empty, and it hashes everything on disk. After a
/// finished compaction, that is the newest version of each key up to the compact revision.
#[test]
fn hashes_of_a_deleted_key_space_skip_nothing_that_is_left() {
    let (mut store, mut model) = (Store::new(1), Model::default());
    let changes =
        [("a", true), ("a", true), ("c", true), ("c", false), ("b", true), ("a", false), ("b", false)];
    for (key, put) in changes {
        let main = store.revision() + 1;
        if put {
            store.put(key.as_bytes(), b"v", 0);
        } else {
            assert!(store.delete(key.as_bytes()).is_some());
        }
        store.end_txn();
        model.change(key.as_bytes(), main, 0, put.then_some((b"v", 0)));
    }
    store.compact(5);
    for _ in 0..2 {
        // etcd 3.5.1 returned these numbers after exactly these requests. At revision 8 it hashed revisions
        // 3, 6, 7 and 8.
        for (revision, hash) in [(6, 340601434), (7, 814686172), (8, 168515402)] {
            assert_eq!(hash_at(&mut store, revision, 1), hash, "at {revision}");
            assert_eq!(model.hash(revision, 5), hash, "at {revision}");
        }
        clean_all(&mut store, 5, true, 1);
    }
}

/// The stored message matches the expected encoding byte for byte.
#[test]
fn records_hold_the_bytes_of_etcd() {
    let mut store = Store::new(1);
    store.put(b"k", b"v", 0x6fbc_a1fc_2077_8805);
    store.end_txn();
    store.delete(b"k");
    store.end_txn();
    let view = store.view();
    let mut cursor = LogCursor::at(2);
    let record = view.next_record(&mut cursor).expect("a put");
    let expected = b"\x0a\x01k\x10\x02\x18\x02\x20\x01\x2a\x01v\x30\x85\x90\xde\x83\xc2\xbf\xa8\xde\x6f";
    assert_eq!(record.kv_bytes(), expected);
    assert_eq!((record.main(), record.sub(), record.create(), record.version()), (2, 0, 2, 1));
    assert_eq!((record.key(), record.value(), record.lease()), (&b"k"[..], &b"v"[..], 0x6fbc_a1fc_2077_8805));
    let record = view.next_record(&mut cursor).expect("a delete");
    assert_eq!(record.kv_bytes(), b"\x0a\x01k\x18\x03");
    assert!(record.is_tombstone() && record.value().is_empty());
    assert!(view.next_record(&mut cursor).is_none());
}

/// A version as the model stores it.
#[derive(Clone, Debug, PartialEq)]
struct Known {
    main: Revision,
    sub: i64,
    create: Revision,
    version: i64,
    lease: i64,
    key: Vec<u8>,
    value: Vec<u8>,
    bytes: u64,
}

impl Known {
    fn same(&self, record: &RecordRef) -> bool {
        (self.main, self.sub, self.create, self.version, self.lease)
            == (record.main(), record.sub(), record.create(), record.version(), record.lease())
            && self.key == record.key()
            && self.value == record.value()
            && record.is_tombstone() == (self.create == 0)
    }
}

/// The full history, stored in the simplest possible way.
#[derive(Clone, Default)]
struct Model {
    log: Vec<Known>,
    keys: BTreeMap<Vec<u8>, Vec<Known>>,
}

impl Model {
    fn at(&self, key: &[u8], revision: Revision) -> Option<&Known> {
        let newest = self.keys.get(key)?.iter().rev().find(|k| k.main <= revision)?;
        (newest.create != 0).then_some(newest)
    }

    fn change(&mut self, key: &[u8], main: Revision, sub: i64, write: Option<(&[u8], i64)>) {
        let live = self.at(key, main).cloned();
        let (create, version) = match (&live, write) {
            (_, None) => (0, 0),
            (Some(live), _) => (live.create, live.version + 1),
            (None, _) => (main, 1),
        };
        let (value, lease) = write.unwrap_or((b"", 0));
        let (key, value) = (key.to_vec(), value.to_vec());
        let known = Known { main, sub, create, version, lease, key: key.clone(), value, bytes: 0 };
        self.log.push(known.clone());
        let list = self.keys.entry(key).or_default();
        list.pop_if(|last| last.main == main);
        list.push(known);
    }

    /// Evaluates a range by etcd's rules.
    fn range(&self, q: &RangeQuery) -> (Vec<Known>, i64, bool) {
        let inside = |key: &[u8]| match &q.keys {
            KeyRange::Point(k) => key == k,
            KeyRange::From(start) => key >= start,
            KeyRange::Between(start, end) => key >= start && key < end,
        };
        let keys = self.keys.keys().filter(|k| inside(k));
        let mut found: Vec<Known> = keys.filter_map(|k| self.at(k, q.revision)).cloned().collect();
        let count = found.len() as i64;
        if q.count_only {
            return (Vec::new(), count, false);
        }
        let bounds = [q.min_mod_revision, q.max_mod_revision, q.min_create_revision, q.max_create_revision];
        if q.limit > 0 && q.sort_order == SortOrder::None && bounds == [0; 4] {
            found.truncate(q.limit as usize + 1);
        }
        found.retain(|k| bounds[0] == 0 || k.main >= bounds[0]);
        found.retain(|k| bounds[1] == 0 || k.main <= bounds[1]);
        found.retain(|k| bounds[2] == 0 || k.create >= bounds[2]);
        found.retain(|k| bounds[3] == 0 || k.create <= bounds[3]);
        found.sort_by(|a, b| {
            let order = match q.sort_target {
                SortTarget::Key => a.key.cmp(&b.key),
                SortTarget::Version => a.version.cmp(&b.version),
                SortTarget::Create => a.create.cmp(&b.create),
                SortTarget::Mod => a.main.cmp(&b.main),
                SortTarget::Value => a.value.cmp(&b.value),
            };
            if q.sort_order == SortOrder::Descend { order.reverse() } else { order }
        });
        let more = q.limit > 0 && found.len() > q.limit as usize;
        if more {
            found.truncate(q.limit as usize);
        }
        (found, count, more)
    }

    fn hash(&self, revision: Revision, compact: Revision) -> u32 {
        let kept =
            |at: Revision| -> Vec<&Known> { self.keys.keys().filter_map(|k| self.at(k, at)).collect() };
        let mut keep = kept(revision);
        if keep.is_empty() {
            keep = kept(compact);
        }
        let mut bytes = b"key".to_vec();
        for k in self.log.iter().filter(|k| k.main <= revision) {
            let kept = keep.iter().any(|kept| (kept.main, kept.sub) == (k.main, k.sub));
            if k.main > compact || kept {
                bytes.extend(k.main.to_be_bytes());
                bytes.push(b'_');
                bytes.extend(k.sub.to_be_bytes());
                bytes.extend((k.create == 0).then_some(b't'));
                bytes.extend(stored(k));
            }
        }
        crc32c::crc32c(&bytes)
    }

    /// Bytes of the records that cleaning up to this revision keeps.
    fn retained(&self, up_to: Revision) -> u64 {
        let keeps = |k: &&Known| {
            let next = self.log.iter().find(|n| n.key == k.key && (n.main, n.sub) > (k.main, k.sub));
            k.main >= up_to || (k.create != 0 && next.is_none_or(|n| n.main > up_to))
        };
        self.log.iter().filter(keeps).map(|k| k.bytes).sum()
    }
}

/// Encodes the stored message, independently of the code under test.
fn stored(k: &Known) -> Vec<u8> {
    use prost::encoding::{bytes, int64};
    let mut out = Vec::new();
    bytes::encode(1, &k.key, &mut out);
    if k.create != 0 {
        for (tag, number) in [(2, k.create), (3, k.main), (4, k.version)] {
            int64::encode(tag, &number, &mut out);
        }
        if !k.value.is_empty() {
            bytes::encode(5, &k.value, &mut out);
        }
        if k.lease != 0 {
            int64::encode(6, &k.lease, &mut out);
        }
    }
    out
}

fn key_of(number: u64) -> Vec<u8> {
    // Some keys have common prefixes of more than eight bytes, some are long, and one is a prefix of another.
    match number % 4 {
        0 => format!("k{number}").into_bytes(),
        1 => format!("/registry/pods/{number:03}").into_bytes(),
        2 => format!("/registry/pods/{}{number}", "x".repeat(50)).into_bytes(),
        _ => [b"k".to_vec(), vec![0; (number % 7) as usize]].concat(),
    }
}

fn random_query(prng: &mut Prng, low: Revision, high: Revision) -> RangeQuery {
    let bytes = |prng: &mut Prng| bytes::Bytes::from(key_of(prng.below(30)));
    let keys = match prng.below(5) {
        0 => KeyRange::Point(bytes(prng)),
        1 => KeyRange::From(bytes(prng)),
        2 => KeyRange::From(bytes::Bytes::from_static(b"\0")),
        _ => KeyRange::Between(bytes(prng), bytes(prng)),
    };
    let bound = |prng: &mut Prng| if prng.chance(1, 6) { prng.below(high as u64 + 2) as i64 - 1 } else { 0 };
    use {SortOrder as O, SortTarget as T};
    RangeQuery {
        keys,
        revision: if prng.chance(1, 3) { high } else { low + prng.below((high - low) as u64 + 1) as i64 },
        limit: if prng.chance(1, 2) { prng.below(6) as i64 - 1 } else { 0 },
        count_only: prng.chance(1, 8),
        reads: RecordAccess::Nothing,
        sort_order: [O::None, O::None, O::Ascend, O::Descend][prng.below(4) as usize],
        sort_target: [T::Key, T::Key, T::Version, T::Create, T::Mod, T::Value][prng.below(6) as usize],
        min_mod_revision: bound(prng),
        max_mod_revision: bound(prng),
        min_create_revision: bound(prng),
        max_create_revision: bound(prng),
    }
}

fn assert_range(result: &RangeResult, expected: &(Vec<Known>, i64, bool), query: &RangeQuery) {
    let equal = result.records.len() == expected.0.len()
        && result.records.iter().zip(&expected.0).all(|(record, known)| known.same(record));
    assert!(
        equal && (result.count, result.more) == (expected.1, expected.2),
        "{query:?}\n got {result:?}\nwant {expected:?}"
    );
}

fn run_range(view: &KvView, query: &RangeQuery, slice: u32) -> RangeResult {
    let mut walk = RangeWalk::new(query.clone());
    loop {
        match walk.step(view, &mut WorkBudget::new(slice)) {
            SliceStep::Done(result) => return result,
            SliceStep::More => {}
        }
    }
}

/// Compares everything that a view shows from the revision `low` on with the model.
fn check_view(view: &KvView, model: &Model, low: Revision, prng: &mut Prng) {
    let high = view.revision();
    for revision in low..=high {
        for key in model.keys.keys() {
            let (got, want) = (view.get(key, revision), model.at(key, revision));
            assert_eq!(
                got.map(|v| (v.main, v.create, v.version)),
                want.map(|k| (k.main, k.create, k.version))
            );
            if let (Some(got), Some(want)) = (got, want) {
                assert!(want.same(&view.record(got.addr)));
            }
        }
    }
    let live = model.keys.keys().filter(|k| model.at(k, high).is_some()).count();
    assert_eq!(view.live_keys(), live as u64);
    for _ in 0..6 {
        let query = random_query(prng, low, high);
        let result = run_range(view, &query, 1 + prng.below(4) as u32);
        assert_range(&result, &model.range(&query), &query);
    }
    let mut cursor = LogCursor::at(low);
    for known in model.log.iter().filter(|k| k.main >= low && k.main <= high) {
        let record = view.next_record(&mut cursor).expect("the log is complete from the pinned revision on");
        assert!(known.same(&record), "got {record:?}, want {known:?}");
        if known.main > low {
            let (got, want) = (view.previous(&known.key, known.main), model.at(&known.key, known.main - 1));
            assert_eq!(got.map(|v| v.main), want.map(|k| k.main));
        }
    }
    assert!(view.next_record(&mut cursor).is_none());
    for _ in 0..4 {
        let revision = low + prng.below((high - low + 3) as u64) as Revision;
        cursor.seek(revision);
        let jumped = view.next_record(&mut cursor).map(|record| (record.main(), record.sub()));
        let fresh = view.next_record(&mut LogCursor::at(revision));
        assert_eq!(jumped, fresh.map(|record| (record.main(), record.sub())), "after a jump to {revision}");
    }
}

/// A reader that pins a revision while the store changes.
#[expect(clippy::large_enum_variant, reason = "a few in a test")]
enum Held {
    View(KvView),
    Range(RangeWalk, RangeQuery, (Vec<Known>, i64, bool)),
    Hash(HashWalk, u32),
    Cursor(LogCursor, usize),
}

struct World {
    store: Store,
    model: Model,
    prng: Prng,
    /// The readers, each with the revision that it pins.
    held: Vec<(Revision, Held)>,
    cleaned_to: Revision,
}

impl World {
    fn new(seed: u64) -> World {
        let store = Store::with_segments(seed, 2_000, PageSource::HEAP);
        World { store, model: Model::default(), prng: Prng::new(seed), held: Vec::new(), cleaned_to: 0 }
    }

    fn transaction(&mut self) {
        let main = self.store.revision() + 1;
        for _ in 0..self.prng.below(4) {
            let key = key_of(self.prng.below(30));
            let sub = self.store.changes();
            let live = self.model.at(&key, main).map(|k| (k.main, k.create, k.version, k.lease));
            assert_eq!(self.store.live(&key).map(|v| (v.main, v.create, v.version, v.lease)), live);
            let former = if self.prng.chance(2, 5) {
                let former = self.store.delete(&key);
                if former.is_some() {
                    self.model.change(&key, main, sub, None);
                }
                former
            } else {
                let length = if self.prng.chance(1, 50) { 3_000 } else { self.prng.below(20) };
                let value = vec![b'a' + (self.prng.below(3) as u8); length as usize];
                let lease = self.prng.below(2) as i64 * 77;
                self.model.change(&key, main, sub, Some((&value, lease)));
                self.store.put(&key, &value, lease)
            };
            assert_eq!(former.map(|v| (v.main, v.create, v.version, v.lease)), live);
            assert_eq!(
                self.store.working_revision(),
                self.model.log.last().map_or(1, |k| k.main).max(main - 1)
            );
            if let Some(known) = self.model.log.last_mut()
                && self.store.changes() > sub
            {
                let mut cursor = LogCursor::at(main);
                let view = self.store.view();
                let mut last = None;
                while let Some(record) = view.next_record(&mut cursor) {
                    last = Some(record);
                }
                let last = last.expect("the change just made");
                assert!(known.same(&last));
                known.bytes = last.bytes().len() as u64;
            }
        }
        if self.prng.chance(1, 20) {
            let view = self.store.view();
            let query = random_query(&mut self.prng, view.revision(), view.revision());
            assert_range(&run_range(&view, &query, 3), &self.model.range(&query), &query);
        }
        self.store.end_txn();
    }

    fn hold(&mut self) {
        let view = self.store.view();
        let (compact, high) = (view.compact_revision().max(0), view.revision());
        let low = compact.max(self.cleaned_to);
        let held = match self.prng.below(4) {
            0 => (if self.prng.chance(1, 2) { low } else { high }, Held::View(view)),
            1 => {
                let query = random_query(&mut self.prng, low, high);
                let expected = self.model.range(&query);
                (query.revision, Held::Range(RangeWalk::new(query.clone()), query, expected))
            }
            2 => {
                let revision = low + self.prng.below((high - low) as u64 + 1) as i64;
                let expected = self.model.hash(revision, view.compact_revision());
                (low, Held::Hash(HashWalk::new(&view, revision), expected))
            }
            _ => {
                let at = self.model.log.iter().position(|k| k.main >= low).unwrap_or(self.model.log.len());
                (low, Held::Cursor(LogCursor::at(low), at))
            }
        };
        self.held.push(held);
    }

    /// Runs one slice of a reader. Returns true when it is done.
    fn resume(&mut self, at: usize) -> bool {
        let slice = 1 + self.prng.below(5) as u32;
        let now = self.store.view();
        let World { held, model, prng, .. } = self;
        let (pinned, held) = &mut held[at];
        match held {
            Held::View(view) => {
                check_view(view, model, *pinned, prng);
                prng.chance(1, 2)
            }
            Held::Range(walk, query, expected) => match walk.step(&now, &mut WorkBudget::new(slice)) {
                SliceStep::Done(result) => {
                    assert_range(&result, expected, query);
                    true
                }
                SliceStep::More => false,
            },
            Held::Hash(walk, expected) => match walk.step(&now, &mut WorkBudget::new(slice)) {
                SliceStep::Done(hash) => {
                    assert_eq!(hash, *expected);
                    true
                }
                SliceStep::More => false,
            },
            Held::Cursor(cursor, next) => {
                for _ in 0..slice {
                    let known = model.log.get(*next);
                    let record = now.next_record(cursor);
                    assert_eq!(known.map(|k| k.main), record.as_ref().map(RecordRef::main));
                    let (Some(known), Some(record)) = (known, record) else { break };
                    assert!(known.same(&record));
                    *next += 1;
                    *pinned = known.main;
                }
                prng.chance(1, 30)
            }
        }
    }

    fn clean(&mut self) {
        let compact = self.store.compact_revision();
        let up_to = self.held.iter().map(|(pinned, _)| *pinned).chain([compact]).min().unwrap_or(compact);
        let (forced, slice) = (self.prng.chance(1, 4), 1 + self.prng.below(60) as u32);
        self.cleaned_to = self.cleaned_to.max(up_to);
        for _ in 0..self.prng.below(30) {
            if self.store.clean(up_to, forced, &mut WorkBudget::new(slice)) == SliceStep::Done(()) {
                let RecordSizes { retained, total } = self.store.bytes();
                assert_eq!(retained, self.model.retained(self.cleaned_to));
                assert!(retained == total || !forced);
                break;
            }
        }
        if self.prng.chance(1, 2) {
            drop(self.store.take_retired());
        }
    }

    fn round(&mut self) {
        self.transaction();
        let span = self.store.revision() - self.store.compact_revision();
        if self.prng.chance(1, 12) && span > 0 {
            let to = self.store.compact_revision() + 1 + self.prng.below(span as u64) as i64;
            self.store.compact(to);
        }
        if self.prng.chance(1, 4) {
            self.clean();
        }
        if self.held.len() < 8 && self.prng.chance(1, 3) {
            self.hold();
        }
        if !self.held.is_empty() && self.prng.chance(2, 3) {
            let at = self.prng.below(self.held.len() as u64) as usize;
            if self.resume(at) {
                self.held.swap_remove(at);
            }
        }
    }
}

/// Checks everything that is visible at every revision, through views and walks that are held while the
/// writer writes, compacts and cleans.
#[test]
fn equals_a_model_of_the_full_history() {
    let seeds = std::env::var("MVCC_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(6);
    for seed in 0..seeds {
        let mut world = World::new(seed);
        (0..300).for_each(|_| world.round());
        world.held.clear();
        let compact = world.store.compact_revision();
        clean_all(&mut world.store, compact, true, 7);
        assert_eq!(
            world.store.bytes().total,
            world.model.retained(compact.max(world.cleaned_to)),
            "seed {seed}"
        );
        let view = world.store.view();
        check_view(&view, &world.model, compact.max(0), &mut world.prng);
    }
}

/// A key with very many versions can be read at every revision. Cleaning it down to one version then frees
/// everything else, including the chunks, in bounded slices.
#[test]
fn a_hot_key_shrinks_to_its_last_version() {
    let mut store = Store::new(1);
    for n in 0..20_000 {
        put(&mut store, "hot", &n.to_string());
    }
    let view = store.view();
    for revision in (2..=20_001).step_by(997) {
        let version = view.get(b"hot", revision).expect("it was there");
        assert_eq!((version.main, version.version), (revision, revision - 1));
    }
    drop(view);
    let chunks = store.keys.find(b"hot").expect("it is live").entry().chunks();
    assert!(chunks <= 50, "a read of the oldest version looks at {chunks} chunks");
    for (compact, left) in [(10_000, 10_002), (20_001, 1)] {
        store.compact(compact);
        let mut slices = 0;
        while store.clean(compact, false, &mut WorkBudget::new(100)) != SliceStep::Done(()) {
            slices += 1;
        }
        assert!(slices > 90, "no slice does it all");
        let entry = store.keys.find(b"hot").expect("it is live");
        let slots = entry.entry().slots();
        assert!((left..=2 * left).contains(&slots), "{slots} slots for {left} versions");
    }
    let retired = store.take_retired();
    assert!(retired.len() >= 3, "long lists are freed in pieces");
    assert_eq!(store.bytes().retained, 20 + 5 + 2 + 4 + 4 + 7);
    assert!(store.bytes().total < 2 << 20);
}

/// Paging through a list at the revision of its first page costs work proportional to its keys, although every
/// page reports how many keys follow, and writes continue in the meantime.
#[test]
fn pages_at_an_old_revision_cost_what_they_show() {
    let units_for = |keys: usize, page: i64| {
        let mut store = Store::new(1);
        for key in 0..keys {
            store.put(format!("k{key:06}").as_bytes(), b"", 0);
        }
        let revision = store.end_txn();
        let (mut from, mut units, mut seen) = (bytes::Bytes::from_static(b"k"), 0, 0);
        loop {
            put(&mut store, "k000000", "again");
            let query = RangeQuery {
                limit: page,
                ..RangeQuery::plain(KeyRange::Between(from, bytes::Bytes::from_static(b"l")), revision)
            };
            let (mut walk, mut work) = (RangeWalk::new(query), WorkBudget::new(u32::MAX));
            let SliceStep::Done(found) = walk.step(&store.view(), &mut work) else {
                panic!("there is work for all")
            };
            units += work.used();
            assert_eq!(found.count as usize, keys - seen, "behind {seen}");
            seen += found.records.len();
            if !found.more {
                break;
            }
            let Some(last) = found.records.last() else { break };
            from = [last.key(), &[0]].concat().into();
        }
        assert_eq!(seen, keys);
        units
    };
    let (few, many) = (units_for(2_000, 100), units_for(20_000, 100));
    assert!(many < 12 * few, "{few} units for 2,000 keys, {many} for 20,000");
    assert!(many < 3 * 20_000, "{many}");
}

/// A transaction that reads a page and then adds a key leaves no count for readers of its revision.
#[test]
fn a_page_read_inside_a_transaction_is_not_remembered() {
    let mut store = Store::new(1);
    let page = |store: &mut Store, from: &'static str, revision| {
        let keys = KeyRange::Between(from.into(), "b".into());
        let mut walk = RangeWalk::new(RangeQuery { limit: 1, ..RangeQuery::plain(keys, revision) });
        let SliceStep::Done(found) = walk.step(&store.view(), &mut WorkBudget::new(u32::MAX)) else {
            panic!("there is work for all")
        };
        found.count
    };
    ["a1", "a2", "a3"].into_iter().for_each(|key| assert!(store.put(key.as_bytes(), b"", 0).is_none()));
    let revision = store.working_revision();
    assert_eq!(page(&mut store, "a", revision), 3);
    put(&mut store, "a4", "");
    put(&mut store, "c", "");
    assert_eq!(page(&mut store, "a1\0", revision), 3, "a2, a3 and a4 follow");
}

/// Deleting an interval has the same result as deleting its keys one by one.
#[test]
fn an_interval_is_deleted_as_its_keys_are() {
    let key = |n: usize| format!("k{n:04}").into_bytes();
    let mut stores = [Store::new(1), Store::new(1)];
    for store in &mut stores {
        (0..500).for_each(|n| assert!(store.put(&key(n), b"v", n as i64 % 3).is_none()));
        store.end_txn();
        (0..500).step_by(7).for_each(|n| assert!(store.delete(&key(n)).is_some()));
        store.end_txn();
    }
    let [one_by_one, at_once] = &mut stores;
    let (mut expected, mut deleted, mut last) = (Vec::new(), Vec::new(), None);
    for n in 100..400 {
        expected.extend(one_by_one.delete(&key(n)).map(|version| (key(n), version)));
    }
    let keys = KeyRange::Between(key(100).into(), key(400).into());
    while let Some(next) =
        at_once.delete_some(&keys, last.as_deref(), |key, version| deleted.push((key.to_vec(), version)))
    {
        last = Some(next);
    }
    assert_eq!(deleted, expected);
    assert_eq!(
        (one_by_one.end_txn(), one_by_one.view().live_keys()),
        (at_once.end_txn(), at_once.view().live_keys())
    );
    let [first, second] = stores.each_mut().map(|store| hash_at(store, 4, 1_000));
    assert_eq!(first, second);
}

/// A store that was emptied frees its memory while it keeps running, except for the little that the next keys
/// need.
#[test]
fn memory_comes_back_when_keys_are_gone() {
    let mut store = Store::with_page_source(1, counted::PAGES);
    for key in 0..60_000 {
        store.put(format!("/registry/pods/{key:08}").as_bytes(), b"v", 0);
    }
    store.end_txn();
    let full = counted::mapped();
    for key in 0..60_000 {
        store.delete(format!("/registry/pods/{key:08}").as_bytes());
    }
    store.end_txn();
    // Tombstones at the compact revision stay.
    put(&mut store, "last", "");
    let revision = store.revision();
    store.compact(revision);
    clean_all(&mut store, revision, true, 500);
    let left = counted::mapped();
    assert!(full > 8 << 20 && left < 4 << 20, "{full} bytes, then {left}");
}

/// After many changes and compactions, memory is proportional to the live data, and segment numbers are reused.
#[test]
fn churn_with_compactions_stays_small() {
    let mut store = Store::with_segments(1, 4_000, PageSource::HEAP);
    let mut total_max = 0;
    for round in 0..200 {
        for key in 0..20 {
            put(&mut store, &format!("key{key}"), "some value of some length");
        }
        put(&mut store, &format!("once{round}"), "x");
        store.delete(format!("once{round}").as_bytes());
        let revision = store.end_txn();
        store.compact(revision);
        clean_all(&mut store, revision, false, 50);
        total_max = total_max.max(store.bytes().total);
    }
    assert!(total_max < 20_000, "{total_max} bytes for 21 small records");
    assert_eq!(store.view().live_keys(), 20);
    assert!(store.index.len() <= 21);
    assert!(store.log.numbers() < 20, "{} numbers", store.log.numbers());
}

/// Memory that a view can reach stays allocated after it is unlinked, even if the store is dropped first.
#[test]
fn views_outlive_cleaning_and_the_store() {
    let mut store = Store::with_segments(1, 500, PageSource::HEAP);
    for n in 0..50 {
        put(&mut store, "a", &n.to_string());
        put(&mut store, &format!("b{n}"), "x");
        store.delete(format!("b{n}").as_bytes());
        store.end_txn();
    }
    let view = store.view();
    let revision = view.revision();
    store.compact(revision);
    clean_all(&mut store, revision, true, 10);
    assert!(store.bytes().total < 500);
    let read = |view: &KvView| {
        let version = view.get(b"a", view.revision()).expect("it is live");
        assert_eq!(view.record(version.addr).value(), b"49");
        assert!(view.get(b"b7", view.revision()).is_none());
        let mut cursor = LogCursor::at(revision - 3);
        while view.next_record(&mut cursor).is_some() {}
    };
    read(&view);
    put(&mut store, "a", "later");
    drop(store);
    read(&view);
    let other = view.clone();
    drop(view);
    read(&other);
}

/// A view retains no memory that was unlinked before the view was taken.
#[test]
fn later_views_keep_no_earlier_garbage() {
    let mut store = Store::new(1);
    (0..300).for_each(|n| put(&mut store, "a", &n.to_string()));
    let before = store.view();
    let revision = store.revision();
    store.compact(revision);
    while store.clean(revision, true, &mut WorkBudget::new(100)) != SliceStep::Done(()) {}
    let after = store.view();
    assert!(store.take_retired().is_empty(), "a view from before is there");
    drop(before);
    assert!(!store.take_retired().is_empty(), "only a view from after is there");
    assert!(after.get(b"a", revision).is_some());
}

/// A walk at the newest revision counts keys without visiting them, and stops after its limit.
#[test]
fn a_page_of_many_costs_a_page() {
    let mut store = Store::new(1);
    for n in 0..5_000 {
        store.put(format!("{n:05}").as_bytes(), b"v", 0);
    }
    store.end_txn();
    for n in 1_000..3_000 {
        assert!(store.delete(format!("{n:05}").as_bytes()).is_some());
    }
    store.end_txn();
    let view = store.view();
    let query = RangeQuery {
        limit: 50,
        sort_order: SortOrder::Ascend,
        ..RangeQuery::plain(KeyRange::From(bytes::Bytes::from_static(b"00990")), view.revision())
    };
    let mut work = WorkBudget::new(1_000);
    let SliceStep::Done(result) = RangeWalk::new(query.clone()).step(&view, &mut work) else {
        panic!("a page is one slice")
    };
    assert_eq!((result.records.len(), result.count, result.more), (50, 2_010, true));
    assert!(work.used() <= 55, "{} units for a page of 50", work.used());
    let mut work = WorkBudget::new(1_000);
    let counting = RangeQuery { count_only: true, ..query };
    let SliceStep::Done(result) = RangeWalk::new(counting).step(&view, &mut work) else {
        panic!("a count is one slice")
    };
    assert_eq!((result.records.len(), result.count, result.more), (0, 2_010, false));
    assert!(work.used() <= 2, "{} units for a count", work.used());
}

/// The state that the threads of the next test share.
struct Stage {
    /// The published view and its epoch.
    current: std::sync::Mutex<(u64, KvView)>,
    /// The epoch that each reader is in, `u64::MAX` while it is in none.
    readers: Vec<std::sync::atomic::AtomicU64>,
    stop: std::sync::atomic::AtomicBool,
}

/// Checks that the view shows at each of its revisions what was written there. Every value is derived from
/// its revision and key.
fn read_until_stopped(stage: &Stage, me: usize) -> u64 {
    use std::sync::atomic::Ordering;
    let (mut prng, mut turns) = (Prng::new(me as u64), 0);
    let mut cursor = LogCursor::default();
    while turns == 0 || !stage.stop.load(Ordering::SeqCst) {
        let view = {
            let current = stage.current.lock().expect("no panic under the lock");
            stage.readers[me].store(current.0, Ordering::SeqCst);
            current.1.clone()
        };
        let low = view.compact_revision().max(1);
        let revision = low + prng.below((view.revision() - low) as u64 + 1) as i64;
        for n in 0..8 {
            let key = format!("key{n}");
            let Some(version) = view.get(key.as_bytes(), revision) else { continue };
            assert!(version.main <= revision);
            let record = view.record(version.addr);
            assert_eq!((record.main(), record.key()), (version.main, key.as_bytes()));
            assert_eq!(record.value(), format!("{n} at {}", version.main).as_bytes());
        }
        let query = RangeQuery { revision, ..random_query(&mut prng, revision, revision) };
        run_range(&view, &query, 100);
        for _ in 0..20 {
            let Some(record) = view.next_record(&mut cursor) else { break };
            assert!(record.main() <= view.revision());
        }
        turns += 1;
        std::thread::yield_now();
        drop(view);
        stage.readers[me].store(u64::MAX, Ordering::SeqCst);
    }
    turns
}

/// Readers run on threads while a writer appends, compacts and cleans. Garbage is freed once all readers have
/// left its epoch.
#[test]
fn readers_on_threads_see_what_was_written() {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
    const READERS: usize = 2;
    let mut store = Store::with_segments(1, 2_000, PageSource::HEAP);
    let stage = Stage {
        current: std::sync::Mutex::new((0, store.view())),
        readers: (0..READERS).map(|_| AtomicU64::new(u64::MAX)).collect(),
        stop: AtomicBool::new(false),
    };
    std::thread::scope(|scope| {
        let stage = &stage;
        let readers: Vec<_> =
            (0..READERS).map(|me| scope.spawn(move || read_until_stopped(stage, me))).collect();
        let mut prng = Prng::new(9);
        let mut retired = Vec::new();
        for epoch in 1..700 {
            for _ in 0..prng.below(4) {
                let n = prng.below(8);
                let (key, main) = (format!("key{n}"), store.revision() + 1);
                if prng.chance(1, 3) {
                    store.delete(key.as_bytes());
                } else {
                    store.put(key.as_bytes(), format!("{n} at {main}").as_bytes(), 0);
                }
                store.end_txn();
            }
            // Cleaning must not pass a revision that a reader may have chosen from the previous view.
            let up_to = stage.current.lock().expect("no panic").1.compact_revision();
            if stage.readers.iter().all(|r| r.load(Ordering::SeqCst) >= epoch - 1) {
                let done = store.clean(up_to, prng.chance(1, 5), &mut WorkBudget::new(60));
                assert!(matches!(done, SliceStep::Done(()) | SliceStep::More));
            }
            if store.revision() - store.compact_revision() > 100 {
                store.compact(store.revision() - 20);
            }
            *stage.current.lock().expect("no panic under the lock") = (epoch, store.view());
            retired.push((epoch, store.take_retired()));
            let oldest = stage.readers.iter().map(|r| r.load(Ordering::SeqCst)).min().expect("readers");
            retired.retain(|(cut, _)| *cut > oldest || oldest == 0);
        }
        stage.stop.store(true, Ordering::SeqCst);
        for reader in readers {
            assert!(reader.join().expect("a reader saw what was written") > 0);
        }
    });
    assert!(store.compact_revision() > 100);
}

#[test]
fn chunks_are_counted_as_the_store_makes_them() {
    for life in 1..12 {
        let (mut store, mut chunks, mut bytes) = (Store::new(1), ChunkCount::default(), bytes_of_key(3));
        put(&mut store, "key", "v");
        for number in 1..500 {
            let is_live = number % (life + 1) != life;
            if is_live {
                put(&mut store, "key", "v");
            } else {
                store.delete(b"key");
                store.end_txn();
            }
            bytes += chunks.append(is_live);
            assert_eq!(store.key_bytes(), bytes, "version {number} of a key that lives for {life} versions");
        }
    }
}

#[test]
fn the_memory_of_versions_is_foreseen_counted_and_given_back() {
    let (mut store, mut chunks, mut counted) = (Store::new(1), ChunkCount::default(), bytes_of_key(3));
    for versions in 0..5_000 {
        let (before, foreseen) = (store.grown_bytes(), store.put_bytes(b"key", 1, 0));
        put(&mut store, "key", "v");
        assert_eq!(store.grown_bytes() - before, foreseen);
        assert_eq!(store.key_bytes(), counted);
        counted += chunks.append(true);
        assert!(versions < 500 || store.key_bytes() < 50 * versions, "{} for {versions}", store.key_bytes());
    }
    store.delete(b"key");
    let revision = store.end_txn();
    for up_to in [revision / 2, revision] {
        store.compact(up_to);
        while store.clean(up_to, false, &mut WorkBudget::new(100)) == SliceStep::More {}
    }
    assert_eq!(store.key_bytes(), 0);
}
