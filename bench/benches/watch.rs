//! Measures the time from an event to the messages for its watchers.

use std::hint::black_box;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use etchd_bench::in_process::scattered;
use etchd_clients::watch::{HeaderIds, HubConfig, StreamKey, WatchCreate, WatchEncoder, WatchHub};
use etchd_stdx::prng::Prng;
use etchd_stdx::time::Monotonic;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::Store;

struct WatchFixture {
    store: Store,
    hub: WatchHub,
    streams: Vec<StreamKey>,
}

impl WatchFixture {
    fn new(streams: usize) -> WatchFixture {
        let mut hub = WatchHub::new(HubConfig::new(1, 1_572_864, Duration::from_secs(600)));
        let mut prng = Prng::new(1);
        let streams = (0..streams).map(|_| hub.open_stream(Monotonic(0), &mut prng)).collect();
        WatchFixture { store: Store::new(1), hub, streams }
    }

    /// Creates a watcher on stream `at` (modulo the number of streams), and discards the response.
    fn create_watcher(&mut self, at: usize, key: String, range_end: String) {
        let view = self.store.view();
        let request = WatchCreate { key: key.into(), range_end: range_end.into(), ..WatchCreate::default() };
        let stream = self.streams[at % self.streams.len()];
        assert!(self.hub.create(stream, &request, Ok(()), &view).is_some());
        self.drain_messages();
    }

    /// Takes and encodes all messages, and returns the number of events in them.
    fn drain_messages(&mut self) -> u64 {
        let (mut encoder, mut taken) = (WatchEncoder::new(HeaderIds::default()), 0);
        while let Some(key) = self.hub.poll_ready().map(|ready| ready.stream) {
            while let Some(message) = self.hub.poll_message(key, 1) {
                taken += u64::from(message.event_count());
                black_box(encoder.whole(&message));
            }
        }
        taken
    }

    /// Delivers the events of all puts since the last call. Returns the elapsed time and the number of events.
    fn deliver(&mut self) -> (Duration, u64) {
        let view = self.store.view();
        let (start, mut taken) = (Instant::now(), 0);
        while self.hub.pump(&view, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {
            taken += self.drain_messages();
        }
        taken += self.drain_messages();
        (start.elapsed(), taken)
    }
}

/// The start and end of the key range of a namespace.
fn namespace_range(number: u64) -> (String, String) {
    (format!("/registry/pods/namespace-{number:06}/"), format!("/registry/pods/namespace-{number:06}0"))
}

/// Measures events that each have one watcher among 100 k, with puts in batches of 64.
fn bench_event_matching(criterion: &mut Criterion) {
    const WATCHERS: u64 = 100_000;
    let mut group = criterion.benchmark_group("watch");
    group.throughput(Throughput::Elements(64));
    for kind in ["prefixes", "keys"] {
        let mut scene = WatchFixture::new(100);
        for number in 0..WATCHERS {
            let (start, end) = namespace_range(number);
            match kind {
                "prefixes" => scene.create_watcher(number as usize, start, end),
                _ => scene.create_watcher(number as usize, start + "pod", String::new()),
            }
        }
        let mut next = 0;
        group.bench_function(format!("match with 100 k watchers of {kind}"), |bencher| {
            bencher.iter_custom(|rounds| {
                let mut took = Duration::ZERO;
                for _ in 0..rounds {
                    for _ in 0..64 {
                        next += 1;
                        let key = namespace_range(scattered(next % WATCHERS, WATCHERS)).0 + "pod";
                        scene.store.put(key.as_bytes(), &[b'v'; 256], 0);
                        scene.store.end_txn();
                    }
                    let (time, taken) = scene.deliver();
                    assert_eq!(taken, 64);
                    took += time;
                }
                took
            });
        });
    }
    group.finish();
}

/// Measures a put to a key that has 1,000 watchers on one stream.
fn bench_fan_out(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("watch");
    group.throughput(Throughput::Elements(1_000));
    let mut scene = WatchFixture::new(1);
    for number in 0..1_000 {
        scene.create_watcher(number, "/hot".into(), String::new());
    }
    group.bench_function("1,000 watchers of one key", |bencher| {
        bencher.iter_custom(|rounds| {
            let mut took = Duration::ZERO;
            for _ in 0..rounds {
                scene.store.put(b"/hot", &[b'v'; 256], 0);
                scene.store.end_txn();
                let (time, taken) = scene.deliver();
                assert_eq!(taken, 1_000);
                took += time;
            }
            took
        });
    });
    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(20).measurement_time(Duration::from_secs(2));
    targets = bench_event_matching, bench_fan_out
}
criterion_main!(benches);
