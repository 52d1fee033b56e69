//! Measures the key space with 1 M keys: puts, gets, ranges, counts and pages.
//! The budget for applying a put after a prefetch is 0.4 us for an existing key, and 1.0 us for a new one.

use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use etchd_bench::in_process::{filled_store, key, scattered};
use etchd_state::api::requests::PutView;
use etchd_state::apply::Applier;
use etchd_state::auth::Caller;
use etchd_state::checkpoint::ReplicatedState;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KeyRange, KvView, RangeQuery, RangeWalk, Store};

const KEYS: u64 = 1_000_000;
/// The number of puts that are applied between two views, as under load.
const BATCH: u64 = 256;

/// A put of `key` with a 256-byte value and no options.
fn put(key: &[u8]) -> PutView<'_> {
    let value = &[b'v'; 256];
    PutView { key, value, lease: 0, prev_kv: false, ignore_value: false, ignore_lease: false }
}

fn bench_puts(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(BATCH));
    let mut applier = Applier::new(Store::new(1), ReplicatedState::default(), 2);
    for number in 0..KEYS {
        applier.put(Caller::default(), &put(&key(scattered(number, KEYS))));
    }
    let cases =
        [("existing of 1 M keys, budget 400 ns each", false), ("new to 1 M keys, budget 1000 ns each", true)];
    for (name, is_new) in cases {
        let mut next = 0;
        group.bench_function(name, |bencher| {
            bencher.iter_custom(|rounds| {
                let mut took = Duration::ZERO;
                for _ in 0..rounds {
                    let keys: Vec<_> = (0..BATCH)
                        .map(|_| {
                            next += 1;
                            let existing = key(scattered(next % KEYS, KEYS));
                            if is_new {
                                [&existing[..], format!("-{next}").as_bytes()].concat()
                            } else {
                                existing
                            }
                        })
                        .collect();
                    let view = applier.store_mut().view();
                    let start = Instant::now();
                    // The sequencer does the same.
                    for keys in keys.chunks(16) {
                        applier.prefetch(keys.iter().map(Vec::as_slice));
                        for key in keys {
                            black_box(applier.put(Caller::default(), &put(key)));
                        }
                    }
                    took += start.elapsed();
                    drop(view);
                    drop(applier.store_mut().take_retired());
                }
                took
            });
        });
    }
    group.finish();
}

/// Runs a range query over `keys` keys from number `start`, and returns the total bytes of the records found.
fn run_range_query(view: &KvView, limit: i64, count_only: bool, start: u64, keys: u64) -> usize {
    let mut walk = RangeWalk::new(RangeQuery {
        limit,
        count_only,
        ..RangeQuery::plain(
            KeyRange::Between(Bytes::from(key(start)), Bytes::from(key(start + keys))),
            view.revision(),
        )
    });
    loop {
        if let SliceStep::Done(found) = walk.step(view, &mut WorkBudget::new(1_000)) {
            assert_eq!(found.count, keys as i64);
            return found.records.iter().map(|record| record.kv_bytes().len()).sum();
        }
    }
}

fn bench_reads(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("reads of 1 M keys");
    let mut store = filled_store(KEYS);
    let view = store.view();
    let mut next = 0;
    group.bench_function("get", |bencher| {
        bencher.iter_custom(|rounds| {
            let keys: Vec<_> = (0..rounds).map(|at| key(scattered((next + at) % KEYS, KEYS))).collect();
            next += rounds;
            let start = Instant::now();
            for key in &keys {
                black_box(view.get(key, view.revision()));
            }
            start.elapsed()
        });
    });
    group.bench_function("count of all", |bencher| bencher.iter(|| run_range_query(&view, 0, true, 0, KEYS)));
    group.throughput(Throughput::Elements(500));
    group.bench_function("page of 500 with count", |bencher| {
        bencher.iter(|| run_range_query(&view, 500, false, 0, KEYS))
    });
    group.throughput(Throughput::Elements(10_000));
    group.bench_function("range of 10 k", |bencher| {
        bencher.iter(|| run_range_query(&view, 0, false, 500_000, 10_000))
    });
    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(20).measurement_time(Duration::from_secs(3));
    targets = bench_puts, bench_reads
}
criterion_main!(benches);
