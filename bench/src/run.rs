//! Sequences a run, and builds the report from the threads' records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, SystemTime};

use crate::checks::{self, ConsistencyVerdict, ObservationLog};
use crate::control::{ClientCredentials, ControlConnection, ServerEndpoint};
use crate::cost::{MemberProcesses, UsageDelta, UsageSample};
use crate::load::order::{WatchBaseline, WatchViolations};
use crate::load::plan::{self, ThreadShare};
use crate::load::{ConnectionUse, IntervalStats, LoadStats, MeasuredWindow, Nanos, ValueGenerator};
use crate::report::escape::printable;
use crate::report::table::number;
use crate::report::{
    EndpointReport, FORMAT, LatencyDistribution, LoadPacing, RequestReport, ResourceUsage, RunEnvironment,
    ScenarioReport, WatchReport, disturbances, rounded,
};
use crate::scenario::{KeySet, LoadPace, Scenario, TimelineCommand};
use crate::threads::{self, RunClock, ThreadResult, ThreadSettings};
use crate::timeline::{self, CommandRun};
use crate::wire::{HeaderEncoder, WireProtocol, gateway};

/// The maximum number of intervals in a run. Longer runs get longer intervals.
const INTERVALS_MAX: u32 = 600;
/// The grace period for late responses.
const GRACE: Duration = Duration::from_secs(10);
/// The timeout for filling keys.
const FILL_TIME: Duration = Duration::from_secs(3_600);
/// The time between two attempts to read the keys at the end.
const RETRY: Duration = Duration::from_millis(100);
/// A thread that is busy for more than this fraction of the run may delay requests.
pub const BUSY_MAX: f64 = 0.9;
/// If the median delay in building requests exceeds this many microseconds, the tool is a bottleneck.
const OWN_DELAY_MAX: f64 = 1_000.0;
/// The error for an interrupt that leaves no result.
const TOO_EARLY: &str = "interrupted before anything was measured";

/// The servers to run a scenario against, and the client's settings.
#[derive(Clone)]
pub struct RunTarget {
    /// The servers.
    pub endpoints: Vec<ServerEndpoint>,
    /// The credentials and TLS settings.
    pub access: ClientCredentials,
    /// Threads of the load generator.
    pub threads: u32,
}

impl RunTarget {
    /// The endpoints of a thread's connections. Thread `n` starts at endpoint `n`, and continues round-robin.
    pub fn endpoints_of(&self, thread: u32) -> impl Iterator<Item = &ServerEndpoint> {
        self.endpoints.iter().cycle().skip(thread as usize)
    }
}

/// A progress event of a run.
pub enum RunEvent {
    /// The servers are being queried for their versions or their existing keys.
    Connecting,
    /// The keys with this prefix are being filled.
    Filling(String),
    /// The loads start. Carries their names and their duration.
    Begins(Vec<String>, Duration),
    /// An interval is over.
    Tick(IntervalStats),
    /// The keys are being read back to verify the writes.
    Checking,
}

/// The versions of the keys under each prefix.
type BaselinesByPrefix = BTreeMap<Arc<str>, Arc<WatchBaseline>>;

/// The context shared by all phases of a run.
struct RunContext<'a> {
    scenario: &'a Scenario,
    target: &'a RunTarget,
    clock: RunClock,
    shares: Vec<ThreadShare>,
    /// The user's auth token.
    token: Option<String>,
    is_interrupted: fn() -> bool,
}

/// Runs a scenario, whose source is `text`. An interrupt ends the loads, and the report covers the time until
/// then.
///
/// # Errors
/// Fails if an endpoint is unusable, or the run cannot start.
pub fn run(
    scenario: &Scenario,
    text: &str,
    target: &RunTarget,
    events: &Sender<RunEvent>,
) -> Result<ScenarioReport, String> {
    run_until(scenario, text, target, events, crate::system::is_interrupted)
}

/// Like [`run`], with the interrupt check as a parameter. Queries the servers, fills the keys, runs the loads,
/// verifies the writes and builds the report.
fn run_until(
    scenario: &Scenario,
    text: &str,
    target: &RunTarget,
    events: &Sender<RunEvent>,
    is_interrupted: fn() -> bool,
) -> Result<ScenarioReport, String> {
    // The receiver may be gone.
    drop(events.send(RunEvent::Connecting));
    // Try every endpoint, so that an unreachable one is named in the error.
    let (mut servers, mut token, mut members) = (Vec::new(), None, target.endpoints.clone());
    for endpoint in &target.endpoints {
        let mut control = ControlConnection::open(endpoint, &target.access)?;
        let version = control.version()?;
        let product = crate::metrics::product(endpoint, &target.access).to_owned();
        servers.push(EndpointReport { endpoint: endpoint.authority.clone(), version, product });
        token = control.token().map(str::to_owned);
        // URLs that don't resolve here belong to other machines.
        let urls = control.client_urls().unwrap_or_default();
        members.extend(urls.iter().filter_map(|url| url.parse().ok()));
    }
    let began = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let seed = began.as_nanos() as u64 ^ u64::from(std::process::id()) << 48;
    let threads = target.threads.min(scenario.connections);
    let shares = (0..threads).map(|thread| ThreadShare { thread, threads, run: seed }).collect();
    let run = RunContext { scenario, target, clock: RunClock::new(), shares, token, is_interrupted };
    for keys in scenario.keys.values().filter(|keys| keys.fill) {
        drop(events.send(RunEvent::Filling(keys.prefix.clone())));
        run.fill(keys)?;
    }
    drop(events.send(RunEvent::Connecting));
    let before = run.read_baselines()?;
    let planned = scenario.duration.0 - scenario.warmup.0;
    let interval = (planned / INTERVALS_MAX).max(Duration::from_secs(1));
    let plans = plan::loads(scenario);
    drop(
        events.send(RunEvent::Begins(
            plans.iter().map(|load| load.name.clone()).collect(),
            scenario.duration.0,
        )),
    );
    let (mut done, story) = run.measure(&before, &members, interval, events)?;
    let MeasuredWindow { begin, end, .. } = story.window;
    // A sleeping thread notices an interrupt later, and sends nothing meanwhile.
    let due_until = done.iter().map(|done| done.due_until).min().unwrap_or(end);
    if due_until <= begin {
        return Err(TOO_EARLY.to_owned());
    }
    let (faults, ran): (Vec<TimelineCommand>, Vec<CommandRun>) =
        (scenario.fault.iter().cloned().zip(story.ran))
            .filter_map(|(fault, ran)| Some((fault, ran?)))
            .unzip();
    let environment = RunEnvironment {
        tool: format!("etchd-bench {}", env!("CARGO_PKG_VERSION")),
        began: began.as_secs(),
        kernel: std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned(),
        processors: std::thread::available_parallelism().map_or(1, usize::from),
        io: if done.iter().all(|done| done.is_uring) { "io_uring" } else { "epoll" }.to_owned(),
        threads_busy: done.iter().map(|done| rounded(done.busy)).collect(),
        connections: scenario.connections,
        commands: story.commands.clone(),
    };
    drop(events.send(RunEvent::Checking));
    let logs = checks::merge(done.iter_mut().flat_map(|done| done.worker.take_logs()));
    done.iter_mut().for_each(|done| done.worker.count_unread(done.end, &logs));
    let (mut after, mut verdict) = (BaselinesByPrefix::new(), ConsistencyVerdict::default());
    // The latencies are worth reporting even if no server is left to check.
    let checked = run.verify_reads_and_writes(logs, &before, &mut after, &mut verdict);
    let are_ends_checked = scenario.watch.is_empty() || all_requests_completed(&done);
    let (loads, watches) = merge_thread_records(done, &after);
    let records: Vec<(&str, &LoadStats)> = plans.iter().map(|load| load.name.as_str()).zip(&loads).collect();
    let seconds = (due_until - begin).div_ceil(1_000) as f64 / 1e6;
    let responded = loads.iter().map(|record| record.latency.len() - record.unanswered).sum();
    let mut report = ScenarioReport {
        format: FORMAT,
        name: scenario.title(),
        scenario: text.to_owned(),
        servers,
        environment,
        seconds,
        interrupted: due_until < end || ran.len() < scenario.fault.len(),
        interval_seconds: interval.as_secs_f64(),
        requests: plans
            .iter()
            .zip(&loads)
            .map(|(load, record)| request_report(load, record, seconds))
            .collect(),
        watches: Vec::new(),
        verdict,
        cost: story.used.and_then(|used| usage_report(used, responded)),
        memory: story.memory,
        disturbances: disturbances(&faults, &ran, &story.window, &records),
        disk: None,
        warnings: Vec::new(),
    };
    for (watch, (record, faults)) in scenario.watch.iter().zip(&watches) {
        report.watches.push(WatchReport {
            name: watch.name.clone().unwrap_or_else(|| "watch".to_owned()),
            watchers: watch.watchers,
            per_second: (record.latency.len() - record.unanswered) as f64 / seconds,
            unread: record.unanswered,
            delay: LatencyDistribution::from(&record.latency),
            series: record.series.iter().map(LatencyDistribution::from).collect(),
            arrivals: record.arrivals.clone(),
            faults: *faults,
            errors: record.errors.clone(),
        });
    }
    report.warnings = warnings(&report);
    if report.interrupted {
        report.warnings.insert(0, interruption_warning(seconds, planned, scenario.fault.len() - ran.len()));
    }
    if let Err(why) = checked {
        let why = printable(&why);
        report.warnings.push(format!(
            "writes and missing events were not checked, because the final verification failed: {why}"
        ));
    } else if !are_ends_checked {
        report.warnings.push(
            "the last events were not checked, because requests were still in flight at the end".to_owned(),
        );
    }
    Ok(report)
}

/// What was observed alongside the requests: resource usage and fault commands.
struct RunObservations {
    window: MeasuredWindow,
    used: Option<UsageDelta>,
    memory: Vec<u64>,
    ran: Vec<Option<CommandRun>>,
    commands: Vec<String>,
}

impl RunContext<'_> {
    /// The headers and role of each connection that a thread will open. `make` builds the headers for an endpoint.
    fn connection_specs<H>(
        &self,
        share: ThreadShare,
        roles: Vec<ConnectionUse>,
        make: impl Fn(&ServerEndpoint) -> H,
    ) -> Vec<(H, ConnectionUse)> {
        let endpoints = self.target.endpoints_of(share.thread);
        endpoints.zip(roles).map(|(endpoint, role)| (make(endpoint), role)).collect()
    }

    fn headers(&self, endpoint: &ServerEndpoint) -> HeaderEncoder {
        HeaderEncoder::new(&endpoint.authority, endpoint.is_secure, self.token.as_deref())
    }

    /// The protocol and headers with which the loads reach `endpoint`: the JSON gateway if the scenario says so,
    /// otherwise gRPC. Setup and verification always use gRPC.
    fn protocol(&self, endpoint: &ServerEndpoint) -> WireProtocol {
        if self.scenario.gateway {
            WireProtocol::Gateway(gateway::CommonHeaders::new(&endpoint.authority, self.token.as_deref()))
        } else {
            self.headers(endpoint).into()
        }
    }

    /// The settings for the load threads, and the channel that receives their start time.
    fn thread_settings(
        &self,
        warmup: Duration,
        duration: Duration,
        interval: Duration,
    ) -> (ThreadSettings, Receiver<Nanos>) {
        let (begun, heard) = channel();
        let (endpoints, access) = (self.target.endpoints.clone(), self.target.access.clone());
        (
            ThreadSettings {
                endpoints,
                access,
                warmup,
                duration,
                interval,
                grace: GRACE,
                stops_at_loss: false,
                is_interrupted: self.is_interrupted,
                begun,
            },
            heard,
        )
    }

    /// Puts each of the keys once.
    fn fill(&self, keys: &KeySet) -> Result<(), String> {
        let workers = self.shares.iter().map(|share| {
            let roles = vec![ConnectionUse::Shared; share.of(self.scenario.connections) as usize];
            plan::preload_worker(
                keys,
                *share,
                self.connection_specs(*share, roles, |endpoint| self.headers(endpoint)),
            )
        });
        let (orders, _) = self.thread_settings(Duration::ZERO, FILL_TIME, FILL_TIME);
        // An interrupted fill need not wait for its last responses.
        let orders = ThreadSettings { grace: Duration::ZERO, ..orders };
        let done = threads::run(workers.collect(), self.clock, &orders, &channel().0)?;
        if (self.is_interrupted)() {
            return Err(TOO_EARLY.to_owned());
        }
        let (loads, _) = merge_thread_records(done, &BaselinesByPrefix::new());
        let failed = loads.iter().flat_map(|record| &record.errors).next();
        failed.map_or(Ok(()), |(why, count)| {
            Err(format!("cannot preload the keys {}*: {count} requests failed with `{why}`", keys.prefix))
        })
    }

    /// Runs the loads and the fault commands, and samples the servers' resource usage. `before` holds the key versions
    /// at which the watchers start. The sampled processes are the local ones that listen on `members`.
    fn measure(
        &self,
        before: &BaselinesByPrefix,
        members: &[ServerEndpoint],
        interval: Duration,
        events: &Sender<RunEvent>,
    ) -> Result<(Vec<ThreadResult>, RunObservations), String> {
        let Scenario { warmup, duration, fault, .. } = self.scenario;
        let workers = self.shares.iter().map(|share| {
            let links = self.connection_specs(*share, plan::roles(self.scenario, *share), |endpoint| {
                self.protocol(endpoint)
            });
            plan::worker(self.scenario, *share, links, before)
        });
        let (mut orders, begun) = self.thread_settings(warmup.0, duration.0, interval);
        if self.scenario.gateway {
            orders.access = orders.access.for_gateway()?;
        }
        let (ticks, heard) = channel();
        let processes = MemberProcesses::find(members);
        let commands = processes.commands();
        let nanos = |time: Duration| time.as_nanos() as Nanos;
        let has_failed = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| merge_ticks(heard.into_iter(), self.shares.len(), events));
            let beside = scope.spawn(move || {
                // If the run never starts, the load threads report the error.
                let begin = begun.recv().ok()?;
                let window = MeasuredWindow {
                    begin: begin + nanos(warmup.0),
                    end: begin + nanos(duration.0),
                    interval: nanos(interval),
                };
                // Fetching metrics can be slow, so the commands run on their own thread.
                let ran = scope
                    .spawn(move || timeline::run(fault, begin, window.end, self.clock, self.is_interrupted));
                timeline::wait_until(window.begin, self.clock, self.is_interrupted);
                let at_begin = UsageSample::take(&processes, &self.target.access);
                let memory = self.sample_server_memory(processes, members, window, has_failed);
                Some((window, at_begin, memory, ran.join().expect("the timeline's thread panicked")))
            });
            let done = threads::run(workers.collect(), self.clock, &orders, &ticks);
            has_failed.store(done.is_err(), Ordering::Relaxed);
            let at_end = UsageSample::take(&MemberProcesses::find(members), &self.target.access);
            drop((ticks, orders));
            let done = done?;
            let (window, at_begin, memory, ran) =
                beside.join().expect("the timeline's thread panicked").ok_or("the run did not start")?;
            Ok((done, RunObservations { window, used: at_end.since(&at_begin), memory, ran, commands }))
        })
    }

    /// The resident bytes of the servers on this machine at the end of each interval, until the loads end or
    /// `has_failed` is set. An interval in which a process's memory can't be read yields 0.
    fn sample_server_memory(
        &self,
        mut found: MemberProcesses,
        members: &[ServerEndpoint],
        window: MeasuredWindow,
        has_failed: &AtomicBool,
    ) -> Vec<u64> {
        let (count, mut memory, mut at) = (found.count(), Vec::new(), window.begin);
        while count > 0 && at < window.end && !has_failed.load(Ordering::Relaxed) {
            at = (at + window.interval).min(window.end);
            if !timeline::wait_until(at, self.clock, self.is_interrupted) {
                break;
            }
            // A restarted member has a new PID.
            if found.count() < count || found.memory_bytes().is_none() {
                found = MemberProcesses::find(members);
            }
            memory.push(found.memory_bytes().unwrap_or(0));
        }
        memory
    }

    /// Connects to the first server that responds. After a fault, some may be down or frozen.
    fn connect_to_any(&self) -> Result<ControlConnection, String> {
        let mut last = "no endpoint was specified".to_owned();
        let open = |endpoint| {
            let mut control = ControlConnection::open(endpoint, &self.target.access)?;
            // The kernel accepts connections for a frozen server, and reading keys from it would block for a
            // minute.
            control.version().map(|_| control)
        };
        self.target.endpoints.iter().find_map(|one| open(one).map_err(|why| last = why).ok()).ok_or(last)
    }

    /// Reads the current versions of all keys that are watched or written, for the checks to compare against. Skips
    /// unwatched keys that only lease and churn loads write.
    fn read_baselines(&self) -> Result<BaselinesByPrefix, String> {
        let Scenario { put, txn, update, lock, watch, keys, .. } = self.scenario;
        let names = (put.iter().map(|load| &load.keys))
            .chain(txn.iter().map(|load| &load.keys))
            .chain(update.iter().map(|load| &load.keys))
            .chain(lock.iter().map(|load| &load.keys))
            .chain(watch.iter().map(|load| &load.keys));
        let prefixes: BTreeSet<&str> = names.map(|name| keys[name].prefix.as_str()).collect();
        let mut control = self.connect_to_any()?;
        let read = prefixes.into_iter().map(|prefix| {
            let baseline = control.read_keys(prefix, None, |_| {})?;
            Ok((prefix.into(), Arc::new(baseline)))
        });
        read.collect()
    }

    /// Checks the recorded reads and writes in `logs`, and adds violations to `verdict`. To find lost writes, it
    /// rereads each prefix in `before`, and stores the final versions in `after`.
    ///
    /// # Errors
    /// Fails if keys can't be read. The verdict then covers those read so far.
    fn verify_reads_and_writes(
        &self,
        mut logs: BTreeMap<String, ObservationLog>,
        before: &BaselinesByPrefix,
        after: &mut BaselinesByPrefix,
        verdict: &mut ConsistencyVerdict,
    ) -> Result<(), String> {
        logs.values_mut().for_each(|log| log.evaluate(verdict));
        for (prefix, earlier) in before {
            let keys = self.scenario.keys.values().filter(|keys| keys.prefix == **prefix);
            let value_bytes = keys.map(|keys| keys.value_size.0).max().unwrap_or(0);
            let mut log = logs.remove(&**prefix).filter(ObservationLog::has_writes);
            let values = ValueGenerator::new(self.shares[0].run, value_bytes);
            // Retry, because a cluster that has just lost its leader needs time. Keys that were already checked
            // are not checked again.
            let latest = self.clock.now() + GRACE.as_nanos() as Nanos;
            let now = loop {
                let result = self.connect_to_any().and_then(|mut control| {
                    control.read_keys(prefix, log.as_ref().map(|_| value_bytes), |found| {
                        if let Some(log) = &mut log {
                            log.verify_final_key(found, &earlier.versions, &values, verdict);
                        }
                    })
                });
                match result {
                    Err(_) if self.clock.now() < latest && !(self.is_interrupted)() => {
                        std::thread::sleep(RETRY)
                    }
                    result => break result?,
                }
            };
            if let Some(mut log) = log {
                log.count_missing_keys(verdict);
            }
            after.insert(prefix.clone(), Arc::new(now));
        }
        Ok(())
    }
}

/// The servers' usage, in total and per request; `None` if no request succeeded.
fn usage_report(used: UsageDelta, requests: u64) -> Option<ResourceUsage> {
    let each = |all: f64| rounded(all / requests as f64);
    (requests > 0).then(|| ResourceUsage {
        processes: used.processes,
        cpu_us_per_request: each(used.cpu_seconds * 1e6),
        cpu_seconds: rounded(used.cpu_seconds),
        memory_bytes: used.memory_bytes,
        written_bytes_per_request: used.written_bytes.map(|bytes| each(bytes as f64)),
        syncs: used.syncs,
    })
}

/// True if no thread timed out waiting for responses.
fn all_requests_completed(done: &[ThreadResult]) -> bool {
    done.iter().all(|done| done.worker.is_done(done.end, 0))
}

/// Merges the threads' results into statistics per load, and statistics and violations per watcher group. `after`
/// holds the final key versions, which reveal missing events.
fn merge_thread_records(
    done: Vec<ThreadResult>,
    after: &BaselinesByPrefix,
) -> (Vec<LoadStats>, Vec<(LoadStats, WatchViolations)>) {
    // A write without a response may have been applied after the watchers stopped, so its event is not missing.
    let after = if all_requests_completed(&done) { after } else { &BaselinesByPrefix::new() };
    let mut outcomes = done.into_iter().map(|done| done.worker.finish(done.end, after));
    let first = outcomes.next().expect("there is a thread");
    let (mut loads, mut watches) = (first.loads, first.watches);
    for other in outcomes {
        loads.iter_mut().zip(&other.loads).for_each(|(all, own)| all.add(own));
        for (all, own) in watches.iter_mut().zip(&other.watches) {
            all.0.add(&own.0);
            all.1.add(own.1);
        }
    }
    (loads, watches)
}

/// Merges the threads' statistics by interval, and sends a `RunEvent::Tick` once all threads have reported one.
fn merge_ticks(ticks: impl Iterator<Item = IntervalStats>, threads: usize, events: &Sender<RunEvent>) {
    let mut open: BTreeMap<usize, (usize, IntervalStats)> = BTreeMap::new();
    for tick in ticks {
        let interval = tick.interval;
        let (count, all) = match open.remove(&interval) {
            None => (1, tick),
            Some((count, mut all)) => {
                all.in_flight += tick.in_flight;
                for (all, own) in all.latencies.iter_mut().zip(&tick.latencies) {
                    all.add(own).expect("they grow");
                }
                (count + 1, all)
            }
        };
        if count == threads {
            // The receiver may be gone.
            drop(events.send(RunEvent::Tick(all)));
        } else {
            open.insert(interval, (count, all));
        }
    }
}

/// Builds a load's report from its statistics. `seconds` is the length of the measured window.
fn request_report(load: &plan::PlannedLoad<'_>, record: &LoadStats, seconds: f64) -> RequestReport {
    RequestReport {
        name: load.name.clone(),
        request: load.request.to_owned(),
        r#loop: match load.pace {
            LoadPace::Open(rate) => LoadPacing::Open(rate),
            LoadPace::Closed(concurrency) => LoadPacing::Closed(concurrency),
        },
        per_second: (record.latency.len() - record.unanswered) as f64 / seconds,
        unanswered: record.unanswered,
        errors: record.errors.clone(),
        latency: LatencyDistribution::from(&record.latency),
        departure: LatencyDistribution::from(&record.departure),
        own_delay: LatencyDistribution::from(&record.own_delay),
        unread: LatencyDistribution::from(&record.unread),
        arrivals: record.arrivals.clone(),
        series: record.series.iter().map(LatencyDistribution::from).collect(),
    }
}

/// The warning that a run was interrupted after `seconds`. It mentions the `left_out` fault commands that never ran,
/// because such a command may have been meant to undo a fault.
fn interruption_warning(seconds: f64, planned: Duration, left_out: usize) -> String {
    let commands =
        if left_out > 0 { format!(", and {left_out} of its commands did not run") } else { String::new() };
    format!(
        "the run was interrupted after {} of {} s{commands}",
        number(seconds),
        number(planned.as_secs_f64())
    )
}

/// Warnings about failed requests and commands, violated guarantees, and bottlenecks in the tool itself.
fn warnings(report: &ScenarioReport) -> Vec<String> {
    let mut warnings = report.failures();
    if !report.is_correct() {
        warnings.push("the server violated an etcd API guarantee; see the correctness results".to_owned());
    }
    for failed in report.disturbances.iter().filter(|one| one.result != "exit status: 0") {
        warnings.push(format!("the command at {:.1} s did not succeed: {}", failed.began, failed.result));
    }
    let busiest = report.environment.threads_busy.iter().copied().fold(0.0, f64::max);
    if busiest > BUSY_MAX {
        warnings.push(format!(
            "a load generator thread was busy for {:.0} % of the time, so the tool may have been the \
             bottleneck: try more --threads, or another machine",
            busiest * 100.0
        ));
    }
    for load in &report.requests {
        let late = load.own_delay.at(0.5);
        if matches!(load.r#loop, LoadPacing::Open(_)) && late > OWN_DELAY_MAX {
            warnings.push(format!(
                "half of the `{}` requests were created at least {:.0} ms late, so the tool's machine was a bottleneck",
                load.name,
                (late / 1e3).floor()
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use etchd_stdx::skip::in_time;

    use super::*;
    use crate::control::{ClientSettings, LoginCredentials};
    use crate::report::DisturbanceImpact;
    use crate::report::table::table;
    use crate::stub::{StubServer, listen, listen_secure};
    use crate::suite::certificates::{self, TestCertificates};

    const TEXT: &str = "duration = '1500ms'\nwarmup = '500ms'\nconnections = 3\n[keys.a]\nprefix = '/a/'\ncount = 230\n\
                        [[put]]\nkeys = 'a'\nrate = 200\n[[get]]\nkeys = 'a'\nconcurrency = 4\n[[watch]]\nkeys = 'a'\n\
                        watchers = 5\n";

    fn run_at(endpoint: &str) -> Result<ScenarioReport, String> {
        run_text(
            TEXT,
            RunTarget {
                endpoints: vec![endpoint.parse()?],
                access: ClientCredentials::default(),
                threads: 2,
            },
        )
    }

    fn run_text(text: &str, target: RunTarget) -> Result<ScenarioReport, String> {
        run(&Scenario::parse(text)?, text, &target, &channel().0)
    }

    /// Uses real sockets, so the stub's delay is only a lower bound.
    #[test]
    fn from_a_scenario_to_a_report() {
        const DELAY_US: f64 = 20_000.0;
        let server = listen(StubServer::new(20_000_000, &[], None));
        let report = run_at(&server.endpoint).expect("it runs");
        assert_eq!(report.servers[0].version, "0.0.0-stub");
        let [put, get] = &report.requests[..] else { panic!("there are two loads") };
        assert_eq!((put.latency.count(), put.unanswered, put.errors.len()), (200, 0, 0));
        assert_eq!((put.r#loop, get.r#loop), (LoadPacing::Open(200.0), LoadPacing::Closed(4)));
        assert!(put.latency.at(0.0) >= DELAY_US && get.latency.at(0.0) >= DELAY_US);
        assert_eq!(put.departure.count(), 200);
        assert!(put.unread.count() + get.unread.count() > 0, "some receives measure it");
        let watch = &report.watches[0];
        assert_eq!((watch.delay.count(), watch.faults), (5 * 200, WatchViolations::default()));
        assert!(watch.delay.at(0.0) >= DELAY_US);
        let read = ScenarioReport::from_json(&report.to_json()).expect("it was written by us");
        assert!(read == report, "nothing is lost");
        let table = table(&report);
        assert!(
            table.contains("put (open loop, 200 /s)") && table.contains("get (closed loop, 4 at once)"),
            "{table}"
        );
    }

    #[test]
    fn a_wait_for_the_server_is_not_the_tools() {
        let server = listen(StubServer::new(100_000_000, &[], None).with_stream_limit(1));
        let endpoints = vec![server.endpoint.parse().expect("an address")];
        let text = "duration = '200ms'\nconnections = 1\n[keys.a]\nprefix = '/a/'\ncount = 1\n[[put]]\nkeys = 'a'\nrate = 100\n";
        let report =
            run_text(text, RunTarget { endpoints, access: ClientCredentials::default(), threads: 1 })
                .expect("it runs");
        let RequestReport { departure, own_delay, .. } = &report.requests[0];
        assert!(
            own_delay.count() == 20 && in_time(2.0 * own_delay.at(0.5) < departure.at(0.5)),
            "{}",
            table(&report)
        );
    }

    #[test]
    fn an_endpoint_that_cannot_be_reached_is_named() {
        let endpoint = listen(StubServer::new(0, &[], None)).endpoint.clone();
        let why = run_at(&endpoint).expect_err("nobody listens any more");
        assert_eq!(why, format!("{endpoint}: connection refused"));
    }

    #[test]
    fn a_server_that_is_gone_at_the_end_leaves_a_result() {
        let server = listen(StubServer::new(0, &[], None));
        let endpoints = vec![server.endpoint.parse().expect("an address")];
        let target = RunTarget { endpoints, access: ClientCredentials::default(), threads: 1 };
        let text = "duration = '2s'\n[keys.a]\nprefix = '/a/'\ncount = 1\n[[put]]\nkeys = 'a'\nrate = 20\n";
        let (events, heard) = channel();
        std::thread::spawn(move || {
            heard.iter().find(|events| matches!(events, RunEvent::Tick(_)));
            drop(server);
        });
        let report =
            run(&Scenario::parse(text).expect("it is right"), text, &target, &events).expect("it ran");
        assert!(report.requests[0].latency.count() > 0);
        assert!(report.warnings.iter().any(|warning| warning.contains("were not checked")), "{report:?}");
        assert!(report.is_correct(), "a server that can't be asked is not blamed");
    }

    #[test]
    fn an_interrupt_leaves_the_result_so_far() {
        static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);
        let server = listen(StubServer::new(0, &[], None));
        let endpoints = vec![server.endpoint.parse().expect("an address")];
        let target = RunTarget { endpoints, access: ClientCredentials::default(), threads: 2 };
        let text = "duration = '20s'\n[keys.a]\nprefix = '/a/'\ncount = 1\n[[put]]\nkeys = 'a'\nrate = 100\n\
                    [[watch]]\nkeys = 'a'\nwatchers = 1\n[[fault]]\nat = '19s'\nrun = 'exit 1'\n[[fault]]\nat = 0\nrun = 'true'\n";
        let (scenario, (events, heard)) = (Scenario::parse(text).expect("it is right"), channel());
        std::thread::spawn(move || {
            heard.iter().find(|events| matches!(events, RunEvent::Tick(_)));
            IS_INTERRUPTED.store(true, Ordering::Relaxed);
        });
        let run = || run_until(&scenario, text, &target, &events, || IS_INTERRUPTED.load(Ordering::Relaxed));
        let report = run().expect("a second was measured");
        assert!(
            report.interrupted && report.seconds >= 1.0 && in_time(report.seconds < 15.0),
            "{}",
            report.seconds
        );
        let (put, warning) = (&report.requests[0], &report.warnings[0]);
        assert!(put.unanswered == 0 && in_time((99.0..150.0).contains(&put.per_second)), "{put:?}");
        assert!(report.is_correct() && report.verdict.writes == put.latency.count(), "{:?}", report.verdict);
        assert!(warning.ends_with(" of 20 s, and 1 of its commands did not run"), "{warning}");
        assert_eq!(report.disturbances.iter().map(|one| &one.command).collect::<Vec<_>>(), ["true"]);
        assert_eq!(run().err().as_deref(), Some(TOO_EARLY));
    }

    /// The key has a new version at the end, for which the watcher received no event.
    #[test]
    fn the_event_of_a_write_without_a_response_is_not_missing() {
        let scenario = Scenario::parse(TEXT).expect("it is right");
        let keys = |versions: &[(u64, i64)]| {
            let baseline = WatchBaseline { revision: 1, versions: versions.iter().copied().collect() };
            BaselinesByPrefix::from([("/a/".into(), Arc::new(baseline))])
        };
        let missing = [false, true].map(|has_sent| {
            let links = vec![(HeaderEncoder::new("stub:2379", false, None), ConnectionUse::Shared)];
            let mut worker =
                plan::worker(&scenario, ThreadShare { thread: 0, threads: 1, run: 7 }, links, &keys(&[]));
            if has_sent {
                worker.start(0, MeasuredWindow { begin: 0, end: 1, interval: 1 });
                worker.turn(0);
            }
            let done = ThreadResult { worker, due_until: 1, end: 1, busy: 0.0, is_uring: false };
            merge_thread_records(vec![done], &keys(&[(0, 1)])).1[0].1.missing
        });
        assert_eq!(missing, [5, 0]);
    }

    /// Covers auth, TLS, single-request and slow connections, and a fault command.
    #[test]
    fn everything_over_tls() {
        let certificates = TestCertificates::new(&std::env::temp_dir(), certificates::KeyAlgorithm::P256)
            .expect("they can be written");
        let server = listen_secure(StubServer::new(1_000_000, &[], None), certificates.server_config());
        let endpoints = vec![format!("https://{}", server.endpoint).parse().expect("an address")];
        let access = |ca_file| {
            let security = ClientSettings { ca_file: Some(ca_file), ..ClientSettings::default() };
            let login = LoginCredentials { user: "root".into(), password: "x".into() };
            ClientCredentials::new(&endpoints, &security, Some(login)).expect("the files are there")
        };
        let target = |access| RunTarget { endpoints: endpoints.clone(), access, threads: 1 };
        let text = "duration = '2s'\nconnections = 2\n[keys.a]\nprefix = '/a/'\ncount = 10\nvalue_size = '2KiB'\n\
                    [[put]]\nkeys = 'a'\nrate = 100\n[[connect]]\nkeys = 'a'\nrate = 50\n[[watch]]\nkeys = 'a'\n\
                    watchers = 1\nslow = '1KiB'\n[[fault]]\nat = '500ms'\nrun = \"exit '7'\"\nlasts = 0\n";
        let why =
            run_text(text, target(access(certificates.file("root.pem")))).expect_err("nobody trusts it");
        assert!(why.contains("certificate"), "{why}");
        let report = run_text(text, target(access(certificates.file("ca.pem")))).expect("it runs");
        let [put, connect] = &report.requests[..] else { panic!("there are two loads") };
        assert_eq!((put.latency.count(), connect.latency.count()), (200, 100), "{:?}", connect.errors);
        assert!(put.errors.is_empty() && connect.errors.is_empty() && report.verdict.is_clean());
        // A kibibyte a second is half an event.
        let slow = &report.watches[0];
        assert!(slow.delay.count() == 200 && slow.unread > 150, "{} of {}", slow.unread, slow.delay.count());
        assert!(slow.delay.at(1.0) > 1.5e6, "the first unread event has waited for most of the run");
        assert_eq!((slow.faults, slow.errors.len()), (WatchViolations::default(), 0));
        let disturbance = &report.disturbances[0];
        assert_eq!(disturbance.result, "exit status: 7");
        // When exactly it ran depends on how busy the machine is.
        let DisturbanceImpact { before, during, after, .. } = &disturbance.felt[0];
        assert_eq!([before, during, after].map(|phase| phase.latency.count()).iter().sum::<u64>(), 200);
        // The stub is a thread of this process.
        assert_eq!(report.cost.as_ref().map(|cost| cost.processes), Some(1));
        assert!(table(&report).contains(" s: exit '7' "));
        assert!(report.warnings.iter().any(|warning| warning.ends_with("did not succeed: exit status: 7")));
    }
}
