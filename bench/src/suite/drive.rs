//! Sends the suite's requests, and measures the resources that the servers use for them.
//!
//! Always true: a load with a failed request or an incorrect response yields no figure, because a server that
//! rejects requests quickly is not fast. The only exception is a write that timed out, and only if the revisions
//! show that it was applied.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::requests::RequestSeries;
use crate::control::ControlConnection;
use crate::cost::{UsageDelta, UsageSample};
use crate::load::kinds::{CallTimes, PendingCall, RequestKind};
use crate::load::plan::ThreadShare;
use crate::load::{
    ConnectionUse, LoadStats, LoadWorker, Nanos, RequestSchedule, RequestSource, ThreadWatchers,
};
use crate::report::LatencyDistribution;
use crate::report::escape::printable;
use crate::run::RunTarget;
use crate::threads::{self, RunClock, ThreadSettings};
use crate::wire::HeaderEncoder;

/// Longer than any load.
const LONG: Duration = Duration::from_secs(3_600);
/// The grace period for late responses.
const GRACE: Duration = Duration::from_secs(60);
/// Servers count as idle if they use less than 5 % of a CPU for this long. It exceeds etcd's 100 ms commit
/// interval.
const REST: Duration = Duration::from_millis(120);
/// The longest wait for the servers to become idle.
const REST_WAIT_MAX: Duration = Duration::from_secs(30);

/// etcd's error for a write that takes more than seven seconds.
const TIMED_OUT: &str = "etcdserver: request timed out";

/// The concurrency of a load.
#[derive(Clone, Copy)]
pub struct LoadConcurrency {
    /// The number of connections.
    pub connections: u32,
    /// Requests in flight on each connection.
    pub streams: u32,
}

/// When a load ends.
#[derive(Clone, Copy)]
pub enum LoadEnd {
    /// After this many requests.
    Count(u64),
    /// After this time.
    Time(Duration),
}

/// The time and resources that a load used.
pub struct LoadCost {
    /// The number of requests.
    pub requests: f64,
    /// Seconds from the first request to the last response.
    pub seconds: f64,
    /// The servers' usage from the first request until they were idle again.
    pub used: UsageDelta,
}

impl LoadCost {
    /// Microseconds of CPU time for each request.
    pub fn cpu_us(&self) -> f64 {
        self.used.cpu_seconds * 1e6 / self.requests
    }

    /// Requests per second.
    pub fn rate(&self) -> f64 {
        self.requests / self.seconds
    }
}

/// What the threads of a load share.
struct SharedLoadState {
    requests: RequestSeries,
    pids: Vec<u32>,
    /// Sampled right before the first request, so that connection setup does not count.
    before: OnceLock<UsageSample>,
    wrong: AtomicU64,
}

/// The requests of one thread.
struct NumberedRequests {
    common: Arc<SharedLoadState>,
    next: u64,
    step: u64,
}

impl RequestKind for NumberedRequests {
    /// Writes this thread's next request, whose number is also the call's tag. The load's first request also samples
    /// the servers' resource usage.
    fn begin(&mut self, _due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let SharedLoadState { requests, pids, before, .. } = &*self.common;
        before.get_or_init(|| UsageSample::of(pids));
        let call_tag = self.next;
        self.next += self.step;
        (requests.write)(call_tag, message);
        PendingCall { path: requests.path, call_tag }
    }

    /// Checks the response to request number `call_tag`, and counts it if it is incorrect.
    fn on_response(&mut self, _times: CallTimes, call_tag: u64, message: &[u8]) {
        if !(self.common.requests.is_right)(call_tag, message) {
            self.common.wrong.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Waits until the processes have finished deferred work, such as checkpoints and garbage collection, and samples
/// them. Gives up waiting after `REST_WAIT_MAX`.
pub fn sample_when_idle(pids: &[u32]) -> UsageSample {
    let (began, mut last) = (Instant::now(), UsageSample::of(pids));
    loop {
        std::thread::sleep(REST);
        let now = UsageSample::of(pids);
        let busy = now.since(&last).map_or(0.0, |used| used.cpu_seconds) / REST.as_secs_f64();
        if busy < 0.05 || began.elapsed() > REST_WAIT_MAX {
            return now;
        }
        last = now;
    }
}

/// Sends requests in a closed loop, and waits until the servers are idle again. `pids` are the processes of the
/// servers.
///
/// # Errors
/// Fails if a request fails, a response is incorrect, or the writes did not create one revision each.
pub fn send(
    target: &RunTarget,
    pids: &[u32],
    requests: &RequestSeries,
    shape: LoadConcurrency,
    until: LoadEnd,
) -> Result<LoadCost, String> {
    let revision =
        || ControlConnection::open(&target.endpoints[0], &target.access)?.with_long_timeout()?.revision();
    let first = revision()?;
    let (responded, seconds, before) = send_closed_loop(target, pids, requests, shape, until)?;
    let used = sample_when_idle(pids).since(&before).ok_or("the server is no longer running")?;
    let made = revision()? - first;
    if requests.are_writes && made != responded.cast_signed() {
        return Err(format!("{responded} writes created {made} revisions"));
    }
    Ok(LoadCost { requests: responded as f64, seconds, used })
}

/// Sends requests in a closed loop, and returns at the last response. Unlike [`send`], it does not count revisions.
/// Returns the number of requests, the elapsed seconds, and the usage of `pids` before the load.
///
/// # Errors
/// As [`send`].
pub fn send_closed_loop(
    target: &RunTarget,
    pids: &[u32],
    requests: &RequestSeries,
    shape: LoadConcurrency,
    until: LoadEnd,
) -> Result<(u64, f64, UsageSample), String> {
    let (total, duration) = match until {
        LoadEnd::Count(count) => (count, LONG),
        LoadEnd::Time(duration) => (u64::MAX, duration),
    };
    let pace = |share: ThreadShare| RequestSchedule::closed(share.of(shape.connections) * shape.streams);
    let LoadOutcome { responded, seconds, before, .. } =
        run(target, pids, requests, shape.connections, (total, duration), pace)?;
    Ok((responded, seconds, before))
}

/// The connections of an open loop: at least four, and equally many to each endpoint.
fn open_connections(target: &RunTarget) -> u32 {
    4_u32.next_multiple_of(target.endpoints.len() as u32)
}

/// Sends `count` requests in an open loop at `rate` per second, and returns their latencies.
///
/// # Errors
/// As [`send`].
pub fn at_rate(
    target: &RunTarget,
    requests: &RequestSeries,
    rate: f64,
    count: u64,
) -> Result<LatencyDistribution, String> {
    let interval = 1e9 / rate;
    let pace = |share: ThreadShare| {
        RequestSchedule::open(f64::from(share.thread) * interval, f64::from(share.threads) * interval)
    };
    let duration = Duration::from_secs_f64(count as f64 / rate);
    let sent = run(target, &[], requests, open_connections(target), (count, duration), pace)?;
    Ok(LatencyDistribution::from(&sent.record.latency))
}

/// Sends requests with Poisson arrivals for `time`, at a mean of `rate` per second, and returns their latencies.
/// Puts and gets each have their own schedule, which is the same in every run.
///
/// # Errors
/// As [`send`].
pub fn at_random_arrivals(
    target: &RunTarget,
    requests: &RequestSeries,
    rate: f64,
    time: Duration,
) -> Result<LatencyDistribution, String> {
    let pace = |share: ThreadShare| {
        let seed = u64::from(requests.are_writes) << 32 | u64::from(share.thread);
        RequestSchedule::random(f64::from(share.threads) * 1e9 / rate, seed)
    };
    let sent = run(target, &[], requests, open_connections(target), (u64::MAX, time), pace)?;
    Ok(LatencyDistribution::from(&sent.record.latency))
}

/// The outcome of a load.
struct LoadOutcome {
    responded: u64,
    seconds: f64,
    before: UsageSample,
    record: LoadStats,
}

/// Sends requests on the schedule that `pace` builds for each thread, until `total` were sent or `duration` is over.
/// Fails unless every request got a correct response, or a timeout that `may_time_out` permits.
fn run(
    target: &RunTarget,
    pids: &[u32],
    requests: &RequestSeries,
    connections: u32,
    (total, duration): (u64, Duration),
    pace: impl Fn(ThreadShare) -> RequestSchedule,
) -> Result<LoadOutcome, String> {
    let token = ControlConnection::open(&target.endpoints[0], &target.access)?.token().map(str::to_owned);
    let (before, wrong) = (OnceLock::new(), AtomicU64::new(0));
    let common = Arc::new(SharedLoadState { requests: requests.clone(), pids: pids.to_vec(), before, wrong });
    let threads = target.threads.min(connections);
    let workers = (0..threads).map(|thread| {
        let share = ThreadShare { thread, threads, run: 0 };
        let links = target.endpoints_of(thread).take(share.of(connections) as usize).map(|endpoint| {
            (
                HeaderEncoder::new(&endpoint.authority, endpoint.is_secure, token.as_deref()),
                ConnectionUse::Shared,
            )
        });
        let (next, step) = (u64::from(thread), u64::from(threads));
        let pace = pace(share).at_most(total.saturating_sub(next).div_ceil(step));
        let kind = Box::new(NumberedRequests { common: common.clone(), next, step });
        LoadWorker::new(
            links.collect(),
            vec![RequestSource { kind, pace, is_fresh: false }],
            ThreadWatchers::new(0, 0),
        )
    });
    let (begun, begins) = channel();
    let (endpoints, access) = (target.endpoints.clone(), target.access.clone());
    let orders = ThreadSettings {
        endpoints,
        access,
        warmup: Duration::ZERO,
        duration,
        interval: LONG,
        grace: GRACE,
        stops_at_loss: true,
        is_interrupted: crate::system::is_interrupted,
        begun,
    };
    let done = threads::run(workers.collect(), RunClock::new(), &orders, &channel().0)?;
    let begin = begins.recv().map_err(|_| "the load did not start")?;
    let seconds = (done.iter().map(|done| done.end).max().unwrap_or(begin) - begin) as f64 / 1e9;
    let (mut responded, mut all) = (0, LoadStats::default());
    for mut record in
        done.into_iter().flat_map(|done| done.worker.finish(done.end, &Default::default()).loads)
    {
        if requests.may_time_out {
            responded += record.errors.remove(TIMED_OUT).unwrap_or(0);
        }
        if let Some((why, count)) = record.errors.first_key_value() {
            return Err(format!("{count} requests failed with `{}`", printable(why)));
        }
        if record.unanswered > 0 {
            return Err(format!("{} requests were never answered", record.unanswered));
        }
        responded += record.latency.len();
        all.add(&record);
    }
    if let wrong @ 1.. = common.wrong.load(Ordering::Relaxed) {
        return Err(format!("{wrong} of {responded} responses were incorrect"));
    }
    let before = common.before.get().ok_or("the duration was too short for a single request")?;
    Ok(LoadOutcome { responded, seconds, before: before.clone(), record: all })
}

/// Sends the request with this number, waits for its response, and returns the latency in microseconds.
///
/// # Errors
/// The response is incorrect, or the request fails other than by a permitted timeout.
pub fn call(control: &mut ControlConnection, requests: &RequestSeries, number: u64) -> Result<f64, String> {
    let mut message = Vec::new();
    (requests.write)(number, &mut message);
    let began = Instant::now();
    let response = control.call(requests.path, &message);
    let took = began.elapsed().as_secs_f64() * 1e6;
    match response {
        Ok(response) if (requests.is_right)(number, &response) => Ok(took),
        Ok(_) => Err("a response was incorrect".to_owned()),
        Err(why) if requests.may_time_out && why.ends_with(TIMED_OUT) => Ok(took),
        Err(why) => Err(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::ClientCredentials;
    use crate::stub::{StubServer, listen};
    use crate::suite::requests::{KeyOrder, ListKind, VALUE_BYTES, gets, lists, puts, transactions};

    #[test]
    fn a_load_ends_with_its_server() {
        let server = listen(StubServer::new(0, &[], None));
        let endpoints = vec![server.endpoint.parse().expect("an address")];
        let target = RunTarget { endpoints, access: ClientCredentials::default(), threads: 1 };
        let (server, puts) = (std::sync::Mutex::new(Some(server)), puts(KeyOrder::Hot, VALUE_BYTES));
        let inner = puts.write.clone();
        let write = move |number, message: &mut Vec<u8>| {
            drop(server.lock().expect("nobody panics").take_if(|_| number == 3));
            inner(number, message);
        };
        let (requests, shape) = (
            RequestSeries { write: Arc::new(write), ..puts },
            LoadConcurrency { connections: 1, streams: 1 },
        );
        let why = send_closed_loop(&target, &[], &requests, shape, LoadEnd::Count(10))
            .expect_err("the server is gone");
        assert!(why.contains("requests failed with"), "{why}");
    }

    #[test]
    fn only_right_responses_give_a_figure() {
        let server = listen(StubServer::new(0, &[], None));
        let endpoints = vec![server.endpoint.parse().expect("an address")];
        let target = RunTarget { endpoints, access: ClientCredentials::default(), threads: 2 };
        let send = |requests: &RequestSeries, count| {
            let shape = LoadConcurrency { connections: 3, streams: 2 };
            // Sample the parent process, because this one is never idle while tests run.
            let pid = std::os::unix::process::parent_id();
            send(&target, &[pid], requests, shape, LoadEnd::Count(count)).map(|spent| spent.requests)
        };
        let (fill, count) = transactions(0..1_250, VALUE_BYTES);
        assert_eq!(send(&fill, count), Ok(13.0));
        assert_eq!(send(&puts(KeyOrder::From(1_250), VALUE_BYTES), 7), Ok(7.0));
        assert_eq!(send(&gets(KeyOrder::Random { keys: 1_257, seed: 1 }), 101), Ok(101.0));
        assert_eq!(send(&gets(KeyOrder::From(1_255)), 5), Err("3 of 5 responses were incorrect".to_owned()));
        assert_eq!(send(&lists(ListKind::Page, 1_257, 0), 9), Ok(9.0));
        assert_eq!(send(&lists(ListKind::Last(1_000), 1_257, 0), 1), Ok(1.0));
        assert_eq!(
            send(&lists(ListKind::Last(1_000), 1_256, 0), 1),
            Err("1 of 1 responses were incorrect".to_owned())
        );
        let claims_writes = RequestSeries { are_writes: true, ..gets(KeyOrder::Hot) };
        assert_eq!(send(&claims_writes, 4), Err("4 writes created 0 revisions".to_owned()));
    }
}
