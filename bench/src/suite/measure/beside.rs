//! How background load affects one client. Each value is a ratio to the same figure without that load.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::clients::{lone_client_latencies, warm_client};
use super::{MANY, RowValues, ServerUnderTest};
use crate::compare::{median, quantile};
use crate::control::ControlConnection;
use crate::suite::drive::{self, LoadConcurrency, LoadEnd};
use crate::suite::requests::{self, KeyOrder, ListKind, NAMESPACES, RequestSeries, VALUE_BYTES, gets, puts};
use crate::system;

/// Clients that list.
const LISTERS: LoadConcurrency = LoadConcurrency { connections: 16, streams: 1 };
/// Watchers that read nothing.
const STALLED: usize = 1_000;
/// Enough puts that their events are several times a narrow stream's window.
const STALLING_PUTS: u64 = 1_000;
/// The number of watchers created per batch.
const CREATED_TOGETHER: u64 = 1_000;
/// The number of runs of puts (enough that some overlap a checkpoint), the puts per run, and the value size.
const CHECKPOINT_RUNS: (usize, u64, usize) = (64, 500, 4_000);

/// Sends requests one at a time while `work` runs. Returns the result of `work` and the latencies in microseconds. With
/// `every`, requests are scheduled at that interval and timed from their scheduled time. The client thread then also
/// requests a short time slice, so that less of its own scheduling delay counts against the server.
pub(super) fn calls_during<T>(
    control: &mut ControlConnection,
    requests: &RequestSeries,
    every: Option<Duration>,
    work: impl FnOnce() -> Result<T, String>,
) -> Result<(T, Vec<f64>), String> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let client = scope.spawn(|| -> RowValues {
            if every.is_some() {
                // If the kernel rejects this, the figure includes more of the client's scheduling delay.
                let _ = system::request_short_time_slice();
            }
            let (mut took, mut due) = (Vec::new(), Instant::now());
            while took.is_empty() || !is_over.load(Ordering::Relaxed) {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                let own = drive::call(control, requests, 0)?;
                took.push(every.map_or(own, |_| due.elapsed().as_secs_f64() * 1e6));
                due += every.unwrap_or_default();
            }
            Ok(took)
        });
        let result = work();
        is_over.store(true, Ordering::Relaxed);
        Ok((result?, client.join().expect("a client's thread panicked")?))
    })
}

/// The p99 of a client's requests during `work`, as a ratio to the p99 without it.
fn p99_during(
    subject: &ServerUnderTest<'_>,
    requests: &RequestSeries,
    work: impl FnOnce() -> Result<(), String>,
) -> RowValues {
    let quiet = lone_client_latencies(subject, requests)?;
    let ((), loud) = calls_during(&mut warm_client(subject, requests)?, requests, None, work)?;
    Ok(vec![quantile(&loud, 0.99) / quantile(&quiet, 0.99)])
}

/// The p99 latency of `requests` while other clients list keys, as a ratio to the p99 without them. With `is_nice`, the
/// listing clients run at nice 19.
fn beside_lists(subject: &ServerUnderTest<'_>, requests: &RequestSeries, is_nice: bool) -> RowValues {
    // A tenth of the keys, because etcd holds several copies of each response in memory.
    let lists = requests::lists(ListKind::Last(NAMESPACES / 10), subject.keys, 0);
    let target = subject.cluster.target(0, subject.settings.threads)?;
    let until = subject.time_limit();
    let list = || {
        if is_nice {
            system::lower_priority().map_err(|error| format!("nice 19: {error}"))?;
        }
        drive::send_closed_loop(&target, &[], &lists, LISTERS, until).map(drop)
    };
    // A thread can't raise its priority again, so the lists run on their own thread.
    p99_during(subject, requests, || {
        std::thread::scope(|scope| scope.spawn(list).join().expect("the thread of the lists panicked"))
    })
}

/// The p99 of puts while other clients list keys, as a ratio to the p99 without them.
pub fn put_beside_lists(subject: &mut ServerUnderTest<'_>) -> RowValues {
    beside_lists(subject, &puts(KeyOrder::Hot, VALUE_BYTES), false)
}

/// The p99 of gets while other clients list keys, as a ratio to the p99 without them.
pub fn get_beside_lists(subject: &mut ServerUnderTest<'_>) -> RowValues {
    beside_lists(subject, &gets(KeyOrder::Hot), false)
}

/// For gets and then puts: the p99 while other clients list keys, as a ratio to the p99 without them. The listing
/// clients run at nice 19, so that the slowdown comes from the server and not from their CPU use.
pub fn beside_low_priority_lists(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let get = beside_lists(subject, &gets(KeyOrder::Hot), true)?;
    Ok([get, beside_lists(subject, &puts(KeyOrder::Hot, VALUE_BYTES), true)?].concat())
}

/// The p99 of puts while the server sends a snapshot, as a ratio to the p99 without one.
pub fn put_beside_snapshot(subject: &mut ServerUnderTest<'_>) -> RowValues {
    beside_snapshot(subject, subject)
}

/// The p99 of puts while a separate, equally large server sends a snapshot, as a ratio to the p99 without that. This
/// shows how much of a snapshot's slowdown comes from the machine and the receiver.
pub fn put_beside_other_snapshot(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let cluster = subject.cluster.start_another(&subject.settings.directory)?;
    beside_snapshot(subject, &ServerUnderTest::new(cluster, subject.settings, subject.keys)?)
}

/// The p99 of puts to `subject` while `sender` sends a snapshot, as a ratio to the p99 without one.
fn beside_snapshot(subject: &ServerUnderTest<'_>, sender: &ServerUnderTest<'_>) -> RowValues {
    let mut control = sender.cluster.control(0)?;
    let receive = || control.call("/etcdserverpb.Maintenance/Snapshot", &[]).map(drop);
    p99_during(subject, &puts(KeyOrder::Hot, VALUE_BYTES), receive)
}

/// The p99 of puts while a compaction removes an old version of each key, as a ratio to the p99 without one.
pub fn put_beside_compaction(subject: &mut ServerUnderTest<'_>) -> RowValues {
    subject.fill(0..subject.keys)?;
    p99_during(subject, &puts(KeyOrder::Hot, VALUE_BYTES), || subject.compact())
}

/// The p99 of puts while etchd writes a checkpoint, as a ratio to the p99 without one. NaN for etcd, which writes its
/// database continuously.
pub fn put_beside_checkpoint(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let names = || -> BTreeSet<PathBuf> {
        let files = subject.cluster.directory.files().into_iter().map(|(path, _)| path);
        files
            .filter(|path| path.extension().is_some_and(|end| end == "checkpoint" || end == "records"))
            .collect()
    };
    let (runs, count, value_bytes) = CHECKPOINT_RUNS;
    let (mut before, requests) = (names(), puts(KeyOrder::Hot, value_bytes));
    let (mut control, mut quiet, mut loud) = (warm_client(subject, &requests)?, Vec::new(), Vec::new());
    // A server without such files gets no runs, so its value is NaN. A run overlaps a checkpoint if the set of
    // files changed during it.
    for _ in 0..if before.is_empty() { 0 } else { runs } {
        let took = (0..count).map(|_| drive::call(&mut control, &requests, 0)).collect::<RowValues>()?;
        let after = names();
        if before == after { &mut quiet } else { &mut loud }.push(quantile(&took, 0.99));
        before = after;
    }
    Ok(vec![median(&loud) / median(&quiet)])
}

/// The p50 of puts to a key whose watchers never read, as a ratio to the p50 without watchers.
pub fn put_beside_stalled_watchers(subject: &mut ServerUnderTest<'_>) -> RowValues {
    beside_stalled(subject, 10, false)
}

/// The p50 of puts to a key whose watchers never read, each on its own connection, as a ratio to the p50 without them.
pub fn put_beside_stalled_connections(subject: &mut ServerUnderTest<'_>) -> RowValues {
    // The kernel buffers megabytes per socket, so without narrow streams a watcher with its own connection would
    // take long to stall.
    beside_stalled(subject, STALLED, true)
}

/// The p50 of puts with `STALLED` watchers that never read, spread over `connections`, as a ratio to the p50 without
/// them. With `small_windows`, their streams have 64 KiB flow-control windows.
fn beside_stalled(subject: &mut ServerUnderTest<'_>, connections: usize, small_windows: bool) -> RowValues {
    let requests = puts(KeyOrder::Hot, VALUE_BYTES);
    drive::sample_when_idle(&subject.cluster.pids());
    let quiet = lone_client_latencies(subject, &requests)?;
    let mut stalled = Vec::new();
    for _ in 0..connections {
        let mut control = subject.cluster.control(0)?;
        if small_windows {
            control.limit_stream_windows();
        }
        (0..STALLED / connections).try_for_each(|_| control.watch(&[requests::watch(0)], true))?;
        stalled.push(control);
    }
    // The first events only fill the buffers.
    if small_windows {
        subject.send(&requests, MANY, LoadEnd::Count(STALLING_PUTS))?;
    }
    lone_client_latencies(subject, &requests)?;
    let loud = lone_client_latencies(subject, &requests)?;
    drop(stalled);
    drive::sample_when_idle(&subject.cluster.pids());
    Ok(vec![median(&loud) / median(&quiet)])
}

/// The CPU time per put with many watchers of other keys, as a ratio to that without them.
pub fn put_beside_other_watchers(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let requests = puts(KeyOrder::Hot, VALUE_BYTES);
    let quiet = subject.send(&requests, MANY, subject.time_limit())?;
    let (mut control, end) = (subject.cluster.control(0)?, 1 + 2 * subject.settings.keys);
    for first in (1..end).step_by(CREATED_TOGETHER as usize) {
        let creates: Vec<_> = (first..end.min(first + CREATED_TOGETHER)).map(requests::watch).collect();
        control.watch(&creates, first == 1)?;
    }
    drive::sample_when_idle(&subject.cluster.pids());
    let loud = subject.send(&requests, MANY, subject.time_limit())?;
    drop(control);
    drive::sample_when_idle(&subject.cluster.pids());
    Ok(vec![loud.cpu_us() / quiet.cpu_us()])
}
