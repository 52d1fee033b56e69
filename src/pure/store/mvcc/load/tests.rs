//! Tests that load a store's `StoreSnapshot`, with any number of threads and with files that are read in arbitrary chunks.

use std::collections::BTreeSet;

use super::*;
use crate::mvcc::index::LowerBound;
use crate::mvcc::keys::KeyMap;
use crate::mvcc::versions::{EntryRef, UnlinkedMemory};
use crate::mvcc::{KeyVersion, RecordAddress};
use etchd_stdx::append::BufAppender;
use etchd_stdx::pool::counted;
use etchd_stdx::prng::Prng;
use etchd_stdx::work::{SliceStep, WorkBudget};

/// A random key. Keys share long and short prefixes, contain 0x00 and 0xff, and are often prefixes of others.
fn key(prng: &mut Prng) -> Vec<u8> {
    const PARTS: [&[u8]; 9] = [
        b"/registry/",
        b"\0",
        b"\0\0\0\0\0\0\0\0\0",
        b"\xff",
        b"a",
        b"b",
        b"seven77",
        b"eight888",
        &[b'l'; 150],
    ];
    let mut key = if prng.chance(9, 10) { b"/registry/pods/".to_vec() } else { Vec::new() };
    (0..1 + prng.below(5)).for_each(|_| key.extend_from_slice(PARTS[prng.below(9) as usize]));
    key
}

fn assert_sorts(keys: &BTreeSet<Vec<u8>>, prng: &mut Prng) {
    let maker = KeyMap::new(1, PageSource::HEAP);
    let version = KeyVersion { main: 2, create: 2, version: 1, lease: 0, addr: RecordAddress(0) };
    let mut entries: Vec<EntryRef> = keys.iter().map(|key| maker.alloc_entry(key, version)).collect();
    for workers in [Workers::ALONE, Workers::spawned(2), Workers::spawned(3)] {
        entries.sort_by_cached_key(|_| prng.next_u64());
        let sorted = sort::sorted_by_key(entries.iter().copied(), entries.len(), workers);
        let is_sorted = sorted.iter().map(|entry| entry.entry().key()).eq(keys);
        assert!(is_sorted, "{} keys, {} threads", keys.len(), workers.threads());
    }
    entries.into_iter().for_each(|entry| drop(UnlinkedMemory::Entry { entry }));
}

#[test]
fn keys_are_sorted_whatever_they_have_in_common() {
    let mut prng = Prng::new(1);
    for count in (0..200).step_by(7).chain([1_000, 5_000]) {
        let keys = (0..count).map(|_| key(&mut prng)).collect();
        assert_sorts(&keys, &mut prng);
    }
    // Each round separates none of these keys, or only a few.
    assert_sorts(&(0..300).map(|length| vec![0; length]).collect(), &mut prng);
    assert_sorts(&(0..300).map(|length| vec![b'x'; 40 * length]).collect(), &mut prng);
}

/// Loads the segments in any order, each in parts of any size. Also returns the keys of leases as they were
/// attached.
fn load(
    cut: &StoreSnapshot,
    pages: PageSource,
    workers: Workers,
    prng: &mut Prng,
) -> (Store, Vec<(LeaseId, Vec<u8>)>) {
    let mut loader = StoreLoader::new(prng.next_u64(), pages, cut.marks);
    let parts = cut.segments.iter().enumerate().map(|(nth, segment)| (nth, segment, 1 + prng.below(900)));
    let scanned = workers.map(parts, |(nth, segment, part)| {
        let (mut scan, bytes) = (loader.scan(nth, segment.file, segment.dead.clone()), segment.image.bytes());
        let mut start = 0;
        for read in (0..bytes.len()).step_by(part as usize) {
            start = scan.advance(start, &bytes[start..read]).min(read);
        }
        scan.finish(Arc::clone(&segment.image)).expect("it is whole")
    });
    scanned.into_iter().for_each(|segment| loader.add(segment).expect("it is the next"));
    let mut leased = Vec::new();
    let store = loader.finish(workers, |lease, key| leased.push((lease, key.to_vec())));
    (store, leased)
}

/// The live keys at a revision in the order of the index, each with its version and its record.
fn listed(store: &mut Store, revision: Revision) -> Vec<(Vec<u8>, KeyVersion, String)> {
    let view = store.view();
    let live = view.index.as_index_ref().live_from(LowerBound { key: b"", is_after: false }, revision);
    let describe = |key: &[u8]| {
        let version = view.get(key, revision).expect("the index finds its keys");
        (
            key.to_vec(),
            KeyVersion { addr: RecordAddress(0), ..version },
            format!("{:?}", store.log.record(version.addr)),
        )
    };
    let live = live.filter(|entry| entry.at(revision).is_some_and(|version| version.is_live()));
    live.map(|entry| describe(entry.key())).collect()
}

/// Changes keys, of which some are created again or changed twice in a transaction, and cleans a little.
fn churn(store: &mut Store, keys: &[Vec<u8>], prng: &mut Prng) {
    for round in 0..500 {
        let near = prng.below(keys.len() as u64 - 3);
        for _ in 0..1 + prng.below(3) {
            let key = &keys[(near + prng.below(3)) as usize];
            match prng.below(4) {
                0 => drop(store.delete(key)),
                _ => drop(store.put(key, format!("{round}").as_bytes(), prng.below(3) as LeaseId)),
            }
        }
        store.end_txn();
    }
    if prng.chance(2, 3) {
        store.compact(store.revision() - prng.below(200) as Revision);
    }
    let mut work = WorkBudget::new(prng.below(2_500) as u32);
    _ = store.clean(store.compact_revision(), false, &mut work);
}

#[test]
fn a_store_is_loaded_as_it_was() {
    for seed in 0..4 {
        let mut prng = Prng::new(seed);
        let keys: Vec<Vec<u8>> = (0..400).map(|_| key(&mut prng)).collect();
        let mut store = Store::with_segments(seed, 4_000, PageSource::HEAP);
        for threads in 1..=4 {
            churn(&mut store, &keys, &mut prng);
            let mut cut = store.seal_for_checkpoint();
            // The loader uses this to guess which records are the oldest of their keys. It must not rely on the
            // guess.
            cut.marks.cleaned_revision =
                [cut.marks.cleaned_revision, 0, cut.marks.revision][prng.below(3) as usize];
            let (mut loaded, leased) = load(&cut, PageSource::HEAP, Workers::spawned(threads), &mut prng);
            let (oldest, newest) = (store.compact_revision().max(1), store.revision());
            for revision in [oldest, oldest.midpoint(newest), newest] {
                assert!(
                    listed(&mut loaded, revision) == listed(&mut store, revision),
                    "seed {seed} at {revision}"
                );
            }
            assert_eq!(
                (loaded.bytes(), loaded.view().live_keys()),
                (store.bytes(), store.view().live_keys())
            );
            assert!(
                keys.iter().all(|key| loaded.live(key).map(|v| v.main) == store.live(key).map(|v| v.main))
            );
            let live = listed(&mut store, newest).into_iter().map(|(key, version, _)| (version.lease, key));
            let expected: BTreeSet<_> = live.filter(|(lease, _)| *lease != 0).collect();
            assert!(leased.iter().eq(&expected), "by lease, and the keys of each in order");
        }
    }
}

#[test]
fn a_start_needs_no_more_than_was_counted_however_far_cleaning_had_come() {
    let mut store = Store::new(1);
    let keys: Vec<[u8; 1]> = (0..100).map(|nth| [nth]).collect();
    for _ in 0..20 {
        keys.iter().for_each(|key| _ = store.put(key, b"v", 0));
        store.end_txn();
    }
    keys[10..].iter().for_each(|key| _ = store.delete(key));
    let up_to = store.end_txn();
    store.compact(up_to);
    let mut is_done = false;
    while !is_done {
        is_done = store.clean(up_to, false, &mut WorkBudget::new(200)) == SliceStep::Done(());
        let (loaded, _) =
            load(&store.seal_for_checkpoint(), PageSource::HEAP, Workers::ALONE, &mut Prng::new(1));
        assert!(loaded.key_bytes() <= store.key_bytes() + store.bytes_freed_in_pass());
        assert!(!is_done || loaded.known_keys() == 10);
    }
}

#[test]
fn no_entry_is_left_when_a_load_fails_or_its_store_goes() {
    let mut prng = Prng::new(9);
    let keys: Vec<Vec<u8>> = (0..100).map(|_| key(&mut prng)).collect();
    let mut store = Store::with_segments(1, 4_000, PageSource::HEAP);
    churn(&mut store, &keys, &mut prng);
    let cut = store.seal_for_checkpoint();
    let (loaded, _) = load(&cut, counted::PAGES, Workers::ALONE, &mut prng);
    assert!(counted::mapped() > 0);
    drop(loaded);
    assert_eq!(counted::mapped(), 0);

    let mut loader = StoreLoader::new(1, counted::PAGES, cut.marks);
    let [.., first, second, third] = &cut.segments[..] else { panic!("there are many") };
    let scanned = [(0, second), (1, first)].map(|(nth, segment)| {
        loader.scan(nth, segment.file, None).finish(Arc::clone(&segment.image)).expect("it is whole")
    });
    let out_of_order = Err(SegmentCorruption::Order { offset: HEADER_BYTES });
    assert_eq!(scanned.map(|segment| loader.add(segment)), [Ok(()), out_of_order]);
    let mut short = BufAppender::new(third.image.len(), PageSource::HEAP);
    short.append(&[&third.image.bytes()[..third.image.len() - 1]]);
    let failed = loader.scan(2, third.file, None).finish(Arc::clone(short.buffer())).map(drop);
    assert!(
        matches!(failed, Err(SegmentCorruption::Record { offset }) if offset > HEADER_BYTES),
        "{failed:?}"
    );
    drop(loader);
    assert_eq!(counted::mapped(), 0);
}

#[test]
fn a_segment_is_short_lived_if_most_of_its_records_are_updates() {
    let is_short_lived = |keys: &[u8]| {
        let mut store = Store::new(1);
        for key in keys {
            store.put(&[*key], b"v", 0);
            store.end_txn();
        }
        store.seal_for_checkpoint().segments[0].is_short_lived
    };
    assert_eq!(
        [is_short_lived(b"abca"), is_short_lived(b"aaab"), is_short_lived(b"ababa")],
        [false, false, true]
    );
}
