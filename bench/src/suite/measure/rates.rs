//! Client latency at the request rates of real clusters, measured in an open loop.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use super::{FILLING, MANY, RowValues, ServerUnderTest};
use crate::report::LatencyDistribution;
use crate::run::RunTarget;
use crate::suite::SuiteSettings;
use crate::suite::drive::{self, LoadConcurrency, LoadEnd};
use crate::suite::requests::{self, KeyOrder, RequestSeries, VALUE_BYTES, gets, puts};

/// Requests per second in an ordinary cluster, and in a very busy one.
const ORDINARY: f64 = 1_000.0;
const BUSY: f64 = 10_000.0;
/// The size of a large value, roughly that of a Kubernetes pod.
const LARGE_BYTES: usize = 5_000;
/// The value size in Kubernetes' scale tests, and the clients that put such values.
const HUGE_BYTES: usize = 30_000;
const HUGE_WRITERS: LoadConcurrency = LoadConcurrency { connections: 4, streams: 16 };
/// The duration of the compaction load as a multiple of `--time`, and the number of compactions during it.
pub const LONG_TIMES: u32 = 120;
const COMPACTIONS: u32 = 3;

/// Sends requests in an open loop at `rate` per second for `time`, and returns their latencies.
pub(super) fn at_rate(
    target: &RunTarget,
    requests: &RequestSeries,
    rate: f64,
    time: Duration,
) -> Result<LatencyDistribution, String> {
    drive::at_rate(target, requests, rate, (rate * time.as_secs_f64()).ceil() as u64)
}

/// The p50 and p99 latency in microseconds of an open loop at `rate` per second, which lasts twice `--time`.
fn p50_and_p99(
    target: &RunTarget,
    settings: &SuiteSettings,
    requests: &RequestSeries,
    rate: f64,
) -> RowValues {
    let times = at_rate(target, requests, rate, 2 * settings.time)?;
    Ok(vec![times.at(0.5), times.at(0.99)])
}

/// The p50 and p99 latency of puts at 1,000 per second.
pub fn put(target: &RunTarget, settings: &SuiteSettings) -> RowValues {
    p50_and_p99(target, settings, &puts(KeyOrder::Hot, VALUE_BYTES), ORDINARY)
}

/// The p50 and p99 latency of puts at 10,000 per second.
pub fn busy_put(target: &RunTarget, settings: &SuiteSettings) -> RowValues {
    p50_and_p99(target, settings, &puts(KeyOrder::Hot, VALUE_BYTES), BUSY)
}

/// The p50 and p99 latency of 5 KB puts at 1,000 per second.
pub fn large_put(target: &RunTarget, settings: &SuiteSettings) -> RowValues {
    p50_and_p99(target, settings, &puts(KeyOrder::Hot, LARGE_BYTES), ORDINARY)
}

/// The p50 and p99 latency of gets at 1,000 per second. Values are not checked, because the floor server, which also
/// runs this load, stores none.
pub fn get(target: &RunTarget, settings: &SuiteSettings) -> RowValues {
    p50_and_p99(target, settings, &gets(KeyOrder::Hot).accepting_any_value(), ORDINARY)
}

/// p50 and p99 of linearizable gets at a follower, and their ratio. Arrivals are random, because evenly spaced
/// gets would never overlap.
pub fn follower_get(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (cluster, settings) = (&mut subject.cluster, subject.settings);
    let follower = (cluster.leader()? + 1) % cluster.pids().len();
    let target = cluster.target(follower, settings.threads)?;
    let times = drive::at_random_arrivals(&target, &gets(KeyOrder::Hot), ORDINARY, 5 * settings.time)?;
    let (p50, p99) = (times.at(0.5), times.at(0.99));
    Ok(vec![p50, p99, p99 / p50])
}

/// The CPU time per put at 1,000 per second, where each put has its own disk write and wakeup.
pub fn put_cpu(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (target, pids) = (subject.members()?, subject.cluster.pids());
    let before = drive::sample_when_idle(&pids);
    let times = at_rate(&target, &puts(KeyOrder::Hot, VALUE_BYTES), ORDINARY, subject.settings.time)?;
    let used = drive::sample_when_idle(&pids).since(&before).ok_or("the server is no longer running")?;
    Ok(vec![used.cpu_seconds * 1e6 / times.count() as f64])
}

/// The CPU time per 5 KB put in a closed loop.
pub fn large_put_cpu(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let count = LoadEnd::Count(subject.settings.keys / 25);
    Ok(vec![subject.send(&puts(KeyOrder::Hot, LARGE_BYTES), MANY, count)?.cpu_us()])
}

/// The CPU time per put and the throughput, for 30 KB puts in a closed loop.
pub fn huge_put(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let count = LoadEnd::Count(subject.settings.keys / 100);
    let spent = subject.send(&puts(KeyOrder::Hot, HUGE_BYTES), HUGE_WRITERS, count)?;
    Ok(vec![spent.cpu_us(), spent.rate()])
}

/// The number of distinct keys that the load of 5 KB puts with compactions writes, when `--keys` is `keys`.
pub fn large_keys(keys: u64) -> u64 {
    keys * 3 / 50
}

/// The p99, p99.9 and maximum latency of 5 KB puts at 1,000 per second, over `LONG_TIMES` times `--time`.
pub fn long_put(target: &RunTarget, settings: &SuiteSettings) -> RowValues {
    let requests = puts(KeyOrder::Random { keys: large_keys(settings.keys), seed: 1 }, LARGE_BYTES);
    let times = at_rate(target, &requests, ORDINARY, LONG_TIMES * settings.time)?;
    Ok([0.99, 0.999, 1.0].map(|part| times.at(part)).to_vec())
}

/// The p99, p99.9 and maximum latency of 5 KB puts at 1,000 per second, while the server runs `COMPACTIONS` evenly
/// spaced compactions.
pub fn beside_compactions(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (target, settings) = (subject.members()?, subject.settings);
    let (fill, count) = requests::transactions(0..large_keys(settings.keys), LARGE_BYTES);
    subject.send(&fill, FILLING, LoadEnd::Count(count))?;
    let (running, ended) = channel::<()>();
    std::thread::scope(|scope| {
        let load = scope.spawn(move || {
            let _running = running;
            long_put(&target, settings)
        });
        for _ in 0..COMPACTIONS {
            if ended.recv_timeout(LONG_TIMES * settings.time / (COMPACTIONS + 1))
                == Err(RecvTimeoutError::Timeout)
            {
                subject.compact()?;
            }
        }
        load.join().expect("the thread of the load panicked")
    })
}
