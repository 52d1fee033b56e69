//! Tests of a key space whose segments are in mapped files.

use std::sync::Arc;

use super::*;
use etchd_stdx::append::BufAppender;
use etchd_stdx::fetch::cold::Cache;

/// Moves all segments to files, with a cold page cache.
fn move_to_files(store: &mut Store, cache: &Arc<Cache>) {
    let segments = store.seal_for_checkpoint().segments;
    segments
        .iter()
        .filter(|segment| !segment.image.is_in_file())
        .for_each(|segment| cache.map(&segment.image));
    cache.clear();
}

/// Runs an operation as an event loop does. Returns its result, and the number of its fetches.
fn fetching<T>(mut step: impl FnMut(&mut WorkBudget) -> SliceStep<T>) -> (T, usize) {
    for fetches in 0.. {
        let mut work = WorkBudget::fetching(5);
        while !work.must_fetch() {
            work = WorkBudget::fetching(5);
            if let SliceStep::Done(result) = step(&mut work) {
                return (result, fetches);
            }
        }
        work.take_fetch().expect("it must fetch").carry_out();
    }
    unreachable!()
}

#[test]
fn walks_give_the_same_results_and_touch_only_what_they_have_fetched() {
    let mut fetches = 0;
    for seed in 0..4 {
        let (mut world, cache) = (World::new(seed), Arc::default());
        for _ in 0..25 {
            (0..10).for_each(|_| world.round());
            world.held.clear();
            // A slice of cleaning that has found its records in memory may still touch them.
            clean_all(&mut world.store, world.cleaned_to, false, 100);
            move_to_files(&mut world.store, &cache);
            // Discard the faults of the test's own reads, which don't call `require`.
            cache.take_faults();
            let view = world.store.view();
            let (compact, high) = (view.compact_revision(), view.revision());

            let mut hash = HashWalk::new(&view, high);
            let (hash, for_hash) = fetching(|work| hash.step(&view, work));
            assert_eq!(hash, world.model.hash(high, compact));
            assert_eq!(cache.take_faults(), 0, "the hash of seed {seed}");

            cache.clear();
            let query = RangeQuery {
                reads: RecordAccess::Values,
                ..random_query(&mut world.prng, compact.max(0), high)
            };
            let mut walk = RangeWalk::new(query.clone());
            let (found, for_range) = fetching(|work| walk.step(&view, work));
            assert_range(&found, &world.model.range(&query), &query);
            assert_eq!(cache.take_faults(), 0, "{query:?} of seed {seed}");

            cache.clear();
            let ((), for_cleaning) = fetching(|work| world.store.clean(compact, true, work));
            world.cleaned_to = world.cleaned_to.max(compact);
            assert_eq!(world.store.bytes().total, world.model.retained(world.cleaned_to));
            assert_eq!(cache.take_faults(), 0, "the cleaning of seed {seed}");
            fetches += for_hash.min(for_range).min(for_cleaning);
        }
    }
    assert!(fetches > 20, "{fetches}");
}

#[test]
fn keys_counts_orders_by_numbers_and_deletes_read_no_record() {
    let (mut store, cache) = (Store::new(1), Arc::default());
    ["c", "a", "b", "a"].iter().for_each(|key| put(&mut store, key, "value"));
    move_to_files(&mut store, &cache);
    let all = RangeQuery::plain(KeyRange::From("a".into()), store.revision());
    let by_change =
        RangeQuery { sort_target: SortTarget::Mod, sort_order: SortOrder::Descend, ..all.clone() };
    let view = store.view();

    let keys = run_range(&view, &RangeQuery { reads: RecordAccess::Keys, ..by_change.clone() }, 10).records;
    let keys: Vec<_> = keys.iter().map(|key| (key.key(), key.main(), key.create(), key.version())).collect();
    assert_eq!(keys, [(&b"a"[..], 5, 3, 2), (b"b", 4, 4, 1), (b"c", 2, 2, 1)]);
    let unread = run_range(&view, &by_change, 10).records;
    assert!(unread.len() == 3 && unread.iter().all(|record| record.is_unread() && record.kv_len() == 16));
    assert!(run_range(&view, &RangeQuery { limit: 1, ..all.clone() }, 10).more);
    assert_eq!(run_range(&view, &RangeQuery { count_only: true, ..all }, 10).count, 3);
    assert!(
        store.delete(b"b").is_some()
            && store.delete_some(&KeyRange::From("a".into()), None, |_, _| {}).is_some()
    );
    assert_eq!((cache.has_loaded(), cache.take_faults()), (false, 0));

    assert_eq!((unread[0].value(), cache.take_faults()), (&b"value"[..], 1));
}

#[test]
fn a_flipped_bit_anywhere_in_a_record_is_found_when_it_is_read() {
    let mut store = Store::new(1);
    put(&mut store, "key", "value");
    let whole = store.seal_for_checkpoint().segments[0].image.bytes().to_vec();
    let (offset, cache) = (crate::revfile::HEADER_BYTES, Arc::<Cache>::default());
    for at in offset..whole.len() {
        let mut appender = BufAppender::new(whole.len(), PageSource::HEAP);
        appender.append(&[&whole[..at], &[whole[at] ^ 4], &whole[at + 1..]]);
        let image = Arc::clone(appender.buffer());
        drop(appender);
        cache.map(&image);
        let by_index = || RecordRef::at(Arc::clone(&image), offset, whole.len() - offset).main();
        let by_cursor = || RecordRef::open(Arc::clone(&image), offset).main();
        for read in [&by_index as &dyn Fn() -> Revision, &by_cursor] {
            let said =
                std::panic::catch_unwind(std::panic::AssertUnwindSafe(read)).expect_err("it is damaged");
            assert_eq!(
                said.downcast_ref::<String>().map(String::as_str),
                Some("the record at byte 4096 is corrupt")
            );
        }
    }
}

#[test]
fn an_address_keeps_any_place() {
    let places = [
        (0, 4_096, 24),
        ((1 << 18) - 1, (1 << 24) - 1, (1 << 21) - 1),
        (1 << 18, 1, 1),
        (7, 1 << 24, 1),
        (7, 1, 1 << 21),
    ];
    for (number, offset, length) in places {
        let addr = RecordAddress::new(number, offset, length);
        assert_eq!((addr.number(), addr.offset()), (number, offset));
    }
    let (mut store, cache) = (Store::new(1), Arc::default());
    store.put(b"long", &vec![7; 3 << 20], 0);
    store.end_txn();
    move_to_files(&mut store, &cache);
    assert_eq!(store.record(store.live(b"long").expect("it was put").addr).value().len(), 3 << 20);
}

#[test]
fn a_whole_record_of_another_file_is_not_served() {
    let mut store = Store::new(1);
    let images = ["a", "b"].map(|key| {
        put(&mut store, key, "value");
        store.seal_for_checkpoint().segments.pop().expect("it has a record").image
    });
    let (offset, cache) = (crate::revfile::HEADER_BYTES, Arc::<Cache>::default());
    for (content, place) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut appender = BufAppender::new(images[content].len(), PageSource::HEAP);
        appender.append(&[images[content].bytes()]);
        let image = Arc::clone(appender.buffer());
        drop(appender);
        image.set_span_once(images[place].span().expect("it is sealed").clone());
        cache.map(&image);
        let read = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| RecordRef::open(image, offset)));
        assert_eq!(read.is_ok(), content == place);
    }
}

#[test]
fn a_segment_whose_copy_does_not_fit_stays_as_it_is() {
    for (space, is_rewritten) in [(10, false), (1_000, true)] {
        let mut store = Store::new(1);
        (0..5).for_each(|_| put(&mut store, "key", "value"));
        store.compact(store.revision());
        store.set_copy_bytes_max(space);
        assert_eq!(store.clean(store.revision(), true, &mut WorkBudget::new(1_000)), SliceStep::Done(()));
        assert_eq!(store.bytes().total == store.bytes().retained, is_rewritten);
    }
}
