//! The latency of clients that have one request in flight.

use std::sync::Barrier;
use std::time::{Duration, Instant};

use super::beside::calls_during;
use super::{RowValues, ServerUnderTest};
use crate::compare::{median, quantile};
use crate::control::ControlConnection;
use crate::cost::UsageSample;
use crate::disk::DirectFile;
use crate::run::RunTarget;
use crate::suite::drive;
use crate::suite::requests::{KeyOrder, RequestSeries, VALUE_BYTES, gets, puts};

/// Unmeasured warm-up requests on a new connection.
const WARMUP_CALLS: u64 = 20;
/// Clients that connect at once.
const CROWD: usize = 1_000;
/// The threads that run these clients: few enough not to overload the scheduler.
const CROWD_THREADS: usize = 4;
/// The interval between puts while the crowd connects.
const PUT_EVERY: Duration = Duration::from_millis(5);

/// Connects a client and warms it up.
pub(super) fn warm_client(
    subject: &ServerUnderTest<'_>,
    requests: &RequestSeries,
) -> Result<ControlConnection, String> {
    let mut control = subject.cluster.control(0)?;
    (0..WARMUP_CALLS).try_for_each(|number| drive::call(&mut control, requests, number).map(drop))?;
    Ok(control)
}

/// Repeats `once` for `time`, and at least once.
pub(super) fn repeat_for<T>(
    time: Duration,
    mut once: impl FnMut() -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let (began, mut all) = (Instant::now(), vec![once()?]);
    while began.elapsed() < time {
        all.push(once()?);
    }
    Ok(all)
}

/// The latencies, in microseconds, of one client that repeats request 0 for half of `--time`.
pub(super) fn lone_client_latencies(subject: &ServerUnderTest<'_>, requests: &RequestSeries) -> RowValues {
    let mut control = warm_client(subject, requests)?;
    repeat_for(subject.settings.time / 2, || drive::call(&mut control, requests, 0))
}

/// p50 and p99 of a lone client's puts.
pub fn lone_put(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let took = lone_client_latencies(subject, &puts(KeyOrder::Hot, VALUE_BYTES))?;
    Ok(vec![median(&took), quantile(&took, 0.99)])
}

/// p50 of a lone client's gets.
pub fn lone_get(subject: &mut ServerUnderTest<'_>) -> RowValues {
    Ok(vec![median(&lone_client_latencies(subject, &gets(KeyOrder::Hot))?)])
}

/// A single client's median put latency minus the median of a raw durable disk write, in microseconds. Puts and writes
/// alternate, so that both see the disk in the same state.
pub fn put_overhead(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let requests = puts(KeyOrder::Hot, VALUE_BYTES);
    let failed = |error| format!("direct I/O write to the data disk: {error}");
    let mut file = DirectFile::new(subject.cluster.directory.path()).map_err(failed)?;
    let mut control = warm_client(subject, &requests)?;
    let pairs = repeat_for(subject.settings.time / 2, || {
        Ok((file.write().map_err(failed)?.as_secs_f64() * 1e6, drive::call(&mut control, &requests, 0)?))
    })?;
    let (writes, puts): (Vec<f64>, Vec<f64>) = pairs.into_iter().unzip();
    Ok(vec![median(&puts) - median(&writes)])
}

/// The put latency minus a raw durable disk write, for a second client while a first stays connected. The server may
/// assign the second client to another CPU.
pub fn second_client_put_overhead(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let _first = warm_client(subject, &gets(KeyOrder::Hot))?;
    put_overhead(subject)
}

/// For many clients that connect at once: the CPU time, the time until all are served, and the p99 of concurrent
/// puts.
pub fn connection_storm(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (put, get) = (puts(KeyOrder::Hot, VALUE_BYTES), gets(KeyOrder::Hot));
    let (mut control, pids) = (warm_client(subject, &put)?, subject.cluster.pids());
    let RunTarget { endpoints, access, .. } = subject.cluster.target(0, 1)?;
    let all_have_begun = Barrier::new(CROWD_THREADS);
    let clients = || -> Result<Vec<ControlConnection>, String> {
        let begun: Result<Vec<ControlConnection>, String> = (0..CROWD / CROWD_THREADS)
            .map(|_| ControlConnection::open(&endpoints[0], &access)?.with_long_timeout())
            .collect();
        // No handshake ends before the last one has begun, so that none resumes a session.
        all_have_begun.wait();
        let mut clients = begun?;
        clients.iter_mut().try_for_each(ControlConnection::send)?;
        clients.iter_mut().try_for_each(|client| drive::call(client, &get, 0).map(drop))?;
        Ok(clients)
    };
    let (before, began) = (drive::sample_when_idle(&pids), Instant::now());
    let ((took, used), puts) = calls_during(&mut control, &put, Some(PUT_EVERY), || {
        let served = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..CROWD_THREADS).map(|_| scope.spawn(clients)).collect();
            let served = threads.into_iter().map(|thread| thread.join().expect("a client's thread panicked"));
            served.collect::<Result<Vec<_>, _>>()
        })?;
        let spent = (
            began.elapsed(),
            UsageSample::of(&pids).since(&before).ok_or("the server is no longer running")?,
        );
        drop(served);
        Ok(spent)
    })?;
    Ok(vec![used.cpu_seconds * 1e6, took.as_secs_f64() * 1e6, quantile(&puts, 0.99)])
}
