//! How modest clients fare next to greedy ones. Each greedy client has its own loopback address, so that servers
//! can distinguish it.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::beside::calls_during;
use super::clients::warm_client;
use super::{FILLING, MANY, RowValues, ServerUnderTest};
use crate::compare::quantile;
use crate::control::ControlConnection;
use crate::cost::UsageSample;
use crate::run::RunTarget;
use crate::suite::drive::{self, LoadConcurrency, LoadEnd};
use crate::suite::requests::{self, KeyOrder, ListKind, NAMESPACES, RequestSeries, VALUE_BYTES, gets, puts};
use crate::system;

/// The size of the listed values, chosen so that the default number of keys gives a 1 GB list.
const LISTED_VALUE_BYTES: usize = 4_000;
/// The time between two requests of a modest client.
const MODEST_EVERY: Duration = Duration::from_millis(2);
/// A greedy client opens this many watches per interval, and closes them before the next.
const CHURN: (u64, Duration) = (100, Duration::from_millis(100));
/// A writer with a quarter as many requests in flight as a greedy one.
const MODEST_WRITER: LoadConcurrency = LoadConcurrency { connections: 1, streams: 256 };

/// The modest clients' requests count after this time, in which the greedy ones connect.
const WARMUP: Duration = Duration::from_millis(500);
/// They are measured for this multiple of `--time`, so that a p99 rests on a few dozen requests.
const COUNTED_TIMES: u32 = 5;

/// A server's disk counts as idle after this long without writes.
const DISK_REST: Duration = Duration::from_millis(700);

/// Work that runs on a thread of its own.
type LoadThread<'a, T> = Box<dyn FnOnce() -> Result<T, String> + Send + 'a>;

fn run_in_parallel<T: Send, const N: usize>(jobs: [LoadThread<'_, T>; N]) -> Result<Vec<T>, String> {
    std::thread::scope(|scope| {
        let threads = jobs.map(|job| scope.spawn(job));
        threads.into_iter().map(|thread| thread.join().expect("a client's thread panicked")).collect()
    })
}

/// The target for a client whose source address is 127.0.0.`host`.
fn target_from(subject: &ServerUnderTest<'_>, host: u8) -> Result<RunTarget, String> {
    let mut target = subject.cluster.target(0, 1)?;
    target.endpoints[0].source = Some(Ipv4Addr::new(127, 0, 0, host).into());
    Ok(target)
}

/// The p99 latency of each of `kinds` while `work` runs, each sent by its own client. Only requests due between
/// [`WARMUP`] and `time` count.
fn p99s_during(
    subject: &ServerUnderTest<'_>,
    kinds: &[RequestSeries],
    time: Duration,
    work: LoadThread<'_, ()>,
) -> RowValues {
    let Some((first, rest)) = kinds.split_first() else { return work().map(|()| Vec::new()) };
    // The recursion nests the clients, so that all of them run during `work`.
    let others = || p99s_during(subject, rest, time, work);
    let (mut p99s, took) =
        calls_during(&mut warm_client(subject, first)?, first, Some(MODEST_EVERY), others)?;
    // A client that has fallen behind has made fewer requests.
    let due_at = |time: Duration| time.div_duration_f64(MODEST_EVERY) as usize;
    let end = due_at(time).min(took.len());
    p99s.insert(0, quantile(&took[due_at(WARMUP).min(end / 2)..end], 0.99));
    Ok(p99s)
}

/// Waits, for at most a minute, until the servers are idle and have written nothing for [`DISK_REST`].
fn wait_for_disk(pids: &[u32]) {
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(60) {
        let before = drive::sample_when_idle(pids);
        std::thread::sleep(DISK_REST);
        if UsageSample::of(pids)
            .since(&before)
            .and_then(|used| used.written_bytes)
            .is_none_or(|bytes| bytes == 0)
        {
            return;
        }
    }
}

/// Sets the calling thread to nice 19, so that a greedy client's own CPU use does not delay the measured clients.
fn lower_client_priority() -> Result<(), String> {
    system::lower_priority().map_err(|error| format!("nice 19: {error}"))
}

/// For `time`, repeatedly opens a connection with many watchers and closes it again, as `CHURN` specifies.
fn churn_watches(target: &RunTarget, time: Duration) -> Result<(), String> {
    let (began, (count, every)) = (Instant::now(), CHURN);
    let creates: Vec<_> = (1..=count).map(requests::watch).collect();
    for due in
        std::iter::successors(Some(began), |due| Some(*due + every)).take_while(|_| began.elapsed() < time)
    {
        let mut control =
            ControlConnection::open(&target.endpoints[0], &target.access)?.with_long_timeout()?;
        control.watch(&creates, true)?;
        std::thread::sleep((due + every).saturating_duration_since(Instant::now()));
    }
    Ok(())
}

/// Runs three greedy clients: a lister of all keys, a continuous writer, and one that opens and closes watches. Returns
/// five values: the p99 of ordinary clients' gets, keepalives and puts, each as a ratio to the p99 without greedy
/// clients, then the lister's keys per second and the writer's puts per second. The ordinary clients run until the last
/// list has ended.
pub fn impact_on_other_clients(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let keys = subject.settings.keys / 2;
    if subject.keys < keys {
        let (fill, count) = requests::transactions(subject.keys..keys, LISTED_VALUE_BYTES);
        subject.send(&fill, FILLING, LoadEnd::Count(count))?;
        subject.keys = keys;
    }
    let time = WARMUP + COUNTED_TIMES * subject.settings.time;
    let put = RequestSeries { may_time_out: true, ..puts(KeyOrder::Hot, VALUE_BYTES) };
    let lease = requests::grant_lease(&mut subject.cluster.control(0)?)?;
    let kinds = [gets(KeyOrder::Hot), requests::keepalives(lease), put.clone()];
    let rest = || {
        std::thread::sleep(time);
        Ok(())
    };
    // Files from earlier work are written with pauses, and would delay the baseline puts.
    wait_for_disk(&subject.cluster.pids());
    let quiet = p99s_during(subject, &kinds, time, Box::new(rest))?;

    let (lister, writer, watcher) =
        (target_from(subject, 2)?, target_from(subject, 3)?, target_from(subject, 4)?);
    let (list, one) = (
        requests::lists(ListKind::Last(NAMESPACES), keys, 0),
        LoadConcurrency { connections: 1, streams: 1 },
    );
    let load = |target, requests, shape| -> Result<_, String> {
        lower_client_priority()?;
        let (responded, seconds, _) =
            drive::send_closed_loop(target, &[], requests, shape, LoadEnd::Time(time))?;
        Ok(Some(responded as f64 / seconds))
    };
    let greedy: [LoadThread<'_, Option<f64>>; 3] = [
        Box::new(|| Ok(load(&lister, &list, one)?.map(|lists| lists * keys as f64))),
        Box::new(|| load(&writer, &put, MANY)),
        Box::new(|| lower_client_priority().and_then(|()| churn_watches(&watcher, time)).map(|()| None)),
    ];
    let mut rates = Vec::new();
    let loud =
        p99s_during(subject, &kinds, time, Box::new(|| run_in_parallel(greedy).map(|all| rates = all)))?;
    subject.compact()?;
    wait_for_disk(&subject.cluster.pids());
    Ok(loud.iter().zip(quiet).map(|(loud, quiet)| loud / quiet).chain(rates.into_iter().flatten()).collect())
}

/// The mean put count of two greedy writers, divided by that of a concurrent writer with a quarter as many requests in
/// flight.
pub fn writer_throughput_ratio(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (put, until) = (puts(KeyOrder::Hot, VALUE_BYTES), subject.time_limit());
    let write = |host, is_greedy| -> Result<LoadThread<'_, u64>, String> {
        let (target, put) = (target_from(subject, host)?, &put);
        let shape = if is_greedy { MANY } else { MODEST_WRITER };
        Ok(Box::new(move || {
            if is_greedy {
                lower_client_priority()?;
            }
            Ok(drive::send_closed_loop(&target, &[], put, shape, until)?.0)
        }))
    };
    let counts = run_in_parallel([write(1, false)?, write(2, true)?, write(3, true)?])?;
    subject.compact()?;
    Ok(vec![(counts[1] + counts[2]) as f64 / 2.0 / counts[0] as f64])
}
