//! A server whose data is eight times its memory. After an OOM kill it gets twice the memory, and the measurement
//! is retried.

use std::time::Instant;

use super::beside::calls_during;
use super::clients::{lone_client_latencies, repeat_for, warm_client};
use super::{MANY, RowValues, ServerUnderTest};
use crate::compare::{median, quantile};
use crate::disk::direct_read;
use crate::suite::drive::{self, LoadConcurrency, LoadEnd};
use crate::suite::requests::{KeyOrder, ListKind, NAMESPACES, RequestSeries, VALUE_BYTES, gets, lists, puts};
use etchd_stdx::prng::Prng;

/// The value size.
const COLD_VALUE_BYTES: usize = 4_096;

/// The number of keys put between checks that the server is alive. Each key gets its own request, because etcd
/// keeps its last 5,000 requests in memory.
const FILLED_TOGETHER: u64 = 100_000;

/// The namespaces that a list reads, one per request, as clients paginate. They hold 100,000 of 2,100,000 keys.
const LISTED_NAMESPACES: u64 = 48;

/// The concurrency for measuring get throughput.
const READERS: LoadConcurrency = LoadConcurrency { connections: 16, streams: 4 };

/// The number of keys for a value of `--keys`. The default gives 8 GiB of values.
pub fn keys(keys_flag: u64) -> u64 {
    (keys_flag << 21) / 500_000
}

/// The memory limit for a value of `--keys`. It is never less than an empty server needs.
pub fn memory_bytes(keys_flag: u64) -> u64 {
    (keys(keys_flag) * COLD_VALUE_BYTES as u64 / 8).max(256 << 20)
}

/// Runs `act`, and retries it with more memory whenever the server is OOM-killed.
fn retry_after_oom_kill<'a, T>(
    subject: &mut ServerUnderTest<'a>,
    act: impl Fn(&mut ServerUnderTest<'a>) -> Result<T, String>,
) -> Result<T, String> {
    loop {
        match act(subject) {
            Err(_) if subject.cluster.restart_after_oom_kill()? => {}
            done => return done,
        }
    }
}

/// Fills an empty server.
pub(super) fn fill(subject: &mut ServerUnderTest<'_>) -> Result<(), String> {
    (0..subject.keys).step_by(FILLED_TOGETHER as usize).try_for_each(|first| {
        let requests = RequestSeries { may_time_out: true, ..puts(KeyOrder::From(first), COLD_VALUE_BYTES) };
        let count = FILLED_TOGETHER.min(subject.keys - first);
        retry_after_oom_kill(subject, |subject| {
            drive::send_closed_loop(&subject.members()?, &[], &requests, MANY, LoadEnd::Count(count))
                .map(drop)
        })
    })?;
    drive::sample_when_idle(&subject.cluster.pids());
    Ok(())
}

/// Three median latencies in microseconds: a single client's random gets, a direct read of one block of the server's
/// files, and gets of a cached key. They alternate, so that all see the machine in the same state.
pub fn lone_get(subject: &mut ServerUnderTest<'_>) -> RowValues {
    retry_after_oom_kill(subject, |subject| {
        let (requests, files) = (gets(subject.random_key_order()), subject.cluster.directory.files());
        let largest = files.iter().map(|(_, about)| about.len()).max().unwrap_or(0);
        let files: Vec<_> = files.iter().filter(|(_, about)| about.len() > largest / 4).collect();
        let hot = gets(KeyOrder::Hot);
        let (mut control, mut prng) = (warm_client(subject, &hot)?, Prng::new(subject.turns));
        let times = repeat_for(subject.settings.time, || {
            // The server may have deleted a file since, such as a WAL segment.
            let drawn = files.iter().cycle().skip(prng.below(files.len() as u64) as usize);
            let (path, about) =
                drawn.take(files.len()).find(|(path, _)| path.exists()).ok_or("the server has no files")?;
            let read = direct_read(path, prng.below(about.len()))
                .map_err(|error| format!("{}: {error}", path.display()))?;
            subject.cold_reads += 1;
            let cold = drive::call(&mut control, &requests, subject.cold_reads)?;
            Ok([cold, read.as_secs_f64() * 1e6, drive::call(&mut control, &hot, 0)?])
        })?;
        Ok((0..3).map(|nth| median(&times.iter().map(|three| three[nth]).collect::<Vec<_>>())).collect())
    })
}

/// The rate and CPU cost of gets of random keys.
pub fn get(subject: &mut ServerUnderTest<'_>) -> RowValues {
    retry_after_oom_kill(subject, |subject| {
        let spent = subject.send(
            &gets(subject.random_key_order()),
            READERS,
            LoadEnd::Time(3 * subject.settings.time),
        )?;
        subject.cold_reads += spent.requests as u64;
        Ok(vec![spent.rate(), spent.cpu_us()])
    })
}

/// Lists `LISTED_NAMESPACES` namespaces from number `first` on, and returns the total time in microseconds.
fn time_namespace_lists(subject: &ServerUnderTest<'_>, first: u64) -> Result<f64, String> {
    let (mut control, requests) = (subject.cluster.control(0)?, lists(ListKind::Namespace, subject.keys, 0));
    let began = Instant::now();
    (first..first + LISTED_NAMESPACES)
        .try_for_each(|number| drive::call(&mut control, &requests, number).map(drop))?;
    Ok(began.elapsed().as_secs_f64() * 1e6)
}

/// Measures how a list and another client slow each other. Returns six times in microseconds: the list alone and during
/// puts, the put p99 without and with a list, and the get p99 without and with a list.
pub fn list_interference(subject: &mut ServerUnderTest<'_>) -> RowValues {
    retry_after_oom_kill(subject, |subject| {
        // Each list reads namespaces that no recent list has brought into memory.
        let first = |nth: u64| (3 * subject.turns + nth) * LISTED_NAMESPACES;
        let mut times = vec![time_namespace_lists(subject, first(0))?];
        let mut tails = Vec::new();
        for (nth, requests) in [(1, puts(KeyOrder::Hot, VALUE_BYTES)), (2, gets(KeyOrder::Hot))] {
            let quiet = lone_client_latencies(subject, &requests)?;
            let (took, loud) = calls_during(&mut warm_client(subject, &requests)?, &requests, None, || {
                time_namespace_lists(subject, first(nth))
            })?;
            times.push(took);
            tails.extend([quiet, loud].map(|took| quantile(&took, 0.99)));
        }
        subject.cold_reads += 3 * LISTED_NAMESPACES * subject.keys / NAMESPACES;
        Ok([&times[..2], &tails].concat())
    })
}

/// The major page faults of the serving threads, per million keys read at random so far. Only etchd counts them.
pub fn major_fault_rate(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let target = subject.members()?;
    let text =
        crate::metrics::read(&target.endpoints[0], &target.access).map_err(|error| error.to_string())?;
    let faults =
        text.lines().find_map(|line| line.strip_prefix("etchd_core_major_faults_total ")?.parse().ok());
    Ok(vec![faults.unwrap_or(f64::NAN) * 1e6 / subject.cold_reads as f64])
}

/// The CPU time and bytes written per random put, and the duration of the compaction that follows `PUTS` puts.
pub fn put(subject: &mut ServerUnderTest<'_>) -> RowValues {
    const PUTS: u64 = 50_000;
    retry_after_oom_kill(subject, |subject| {
        // Compact once beforehand, because the first compaction scans all earlier writes.
        subject.fill(0..1)?;
        subject.compact()?;
        let requests =
            RequestSeries { may_time_out: true, ..puts(subject.random_key_order(), COLD_VALUE_BYTES) };
        let spent = subject.send(&requests, MANY, LoadEnd::Count(PUTS.min(subject.keys)))?;
        let written = spent.used.written_bytes.map_or(f64::NAN, |bytes| bytes as f64 / spent.requests);
        let began = Instant::now();
        subject.compact()?;
        Ok(vec![spent.cpu_us(), written, began.elapsed().as_secs_f64() * 1e6])
    })
}

/// The startup time after a kill. Also checks that all keys are still there.
pub fn startup_time(subject: &mut ServerUnderTest<'_>) -> RowValues {
    retry_after_oom_kill(subject, |subject| {
        subject.cluster.kill(0);
        let took = subject.cluster.restart(0)?;
        drive::call(&mut subject.cluster.control(0)?, &lists(ListKind::Count, subject.keys, 0), 0)?;
        Ok(vec![took.as_secs_f64() * 1e6])
    })
}

/// The time until a new learner with the same memory limit serves all keys.
pub fn learner_join_time(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let count = lists(ListKind::SerializableCount, subject.keys, 0);
    retry_after_oom_kill(subject, |subject| {
        let took = subject
            .cluster
            .with_learner(|control| drive::call(control, &count, 0).map(drop), |took, _| took)?;
        Ok(vec![took.as_secs_f64() * 1e6])
    })
}

/// The server's memory limit in bytes, which has doubled after each OOM kill; NaN if it has none.
pub fn final_memory_limit(subject: &mut ServerUnderTest<'_>) -> RowValues {
    Ok(vec![subject.cluster.memory_bytes().map_or(f64::NAN, |bytes| bytes as f64)])
}
