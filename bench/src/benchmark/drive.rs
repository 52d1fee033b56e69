//! Sends the requests of a subcommand.

use std::io::{IsTerminal, Write};
use std::sync::mpsc::channel;
use std::time::{Duration, SystemTime};

use etchd_stdx::prng::Prng;

use crate::control::ControlConnection;
use crate::load::kinds::RequestKind;
use crate::load::plan::ThreadShare;
use crate::load::{ConnectionUse, LoadWorker, Nanos, RequestSchedule, RequestSource, ThreadWatchers};
use crate::run::RunTarget;
use crate::threads::{self, RunClock, ThreadSettings};
use crate::wire::HeaderEncoder;

/// Longer than any run.
const FOREVER: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The interval between progress updates.
const PROGRESS: Duration = Duration::from_secs(1);

/// The concurrency, rate and size of a run.
#[derive(Clone, Copy, Debug)]
pub struct LoadShape {
    /// The total number of connections.
    pub connections: u32,
    /// The number of clients. Each keeps one request in flight.
    pub clients: u32,
    /// The maximum number of requests started per second; 0 for no limit.
    pub rate: u32,
    /// The number of requests.
    pub total: u64,
}

/// Sends requests to a target that is known to be reachable.
#[derive(Clone)]
pub struct LoadDriver {
    target: RunTarget,
    token: Option<String>,
    /// The clock of all samples.
    pub clock: RunClock,
}

impl LoadDriver {
    /// Checks that at least one server is usable, and logs in there if there is a user.
    ///
    /// # Errors
    /// Fails if no server is usable.
    pub fn new(target: RunTarget) -> Result<LoadDriver, String> {
        let mut driver = LoadDriver { target, token: None, clock: RunClock::new() };
        driver.token = driver.control()?.token().map(str::to_owned);
        Ok(driver)
    }

    /// Opens a control connection to the first usable server.
    ///
    /// # Errors
    /// Fails if no server is usable.
    pub fn control(&self) -> Result<ControlConnection, String> {
        let mut last = "no endpoint was specified".to_owned();
        let mut endpoints = self.target.endpoints.iter();
        endpoints
            .find_map(|one| ControlConnection::open(one, &self.target.access).map_err(|why| last = why).ok())
            .ok_or(last)
    }

    /// The first endpoint, as the user wrote it.
    pub fn first_endpoint(&self) -> &str {
        &self.target.endpoints[0].authority
    }

    /// The Unix time of the clock's zero, in nanoseconds.
    pub fn clock_zero_unix_nanos(&self) -> u64 {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        (now.as_nanos() as u64).saturating_sub(self.clock.now())
    }

    /// Runs a closed-loop load, and returns its elapsed time. `make` builds each thread's request generator. Shows
    /// progress if stderr is a terminal.
    ///
    /// # Errors
    /// Fails if a server is unreachable.
    pub fn send(
        &self,
        load: LoadShape,
        make: impl Fn(ThreadShare) -> Box<dyn RequestKind>,
    ) -> Result<Nanos, String> {
        // A client has one request in flight, so it can't use more than one connection.
        let connections = load.connections.min(load.clients).max(1);
        let threads = self.target.threads.min(connections);
        let run = Prng::new(self.clock_zero_unix_nanos()).next_u64();
        let workers = (0..threads).map(|thread| {
            let share = ThreadShare { thread, threads, run };
            let total = load.total / u64::from(threads)
                + u64::from(u64::from(thread) < load.total % u64::from(threads));
            let mut pace = RequestSchedule::closed(share.of(load.clients)).at_most(total);
            if load.rate > 0 {
                pace = pace.rate_limited(1e9 * f64::from(threads) / f64::from(load.rate), 1);
            }
            let endpoints = self.target.endpoints.iter().cycle().skip(thread as usize);
            let links = endpoints.take(share.of(connections) as usize).map(|endpoint| {
                let headers =
                    HeaderEncoder::new(&endpoint.authority, endpoint.is_secure, self.token.as_deref());
                (headers, ConnectionUse::Shared)
            });
            let source = RequestSource { kind: make(share), pace, is_fresh: false };
            LoadWorker::new(links.collect(), vec![source], ThreadWatchers::new(run, 0))
        });
        let (begun, begins) = channel();
        let orders = ThreadSettings {
            endpoints: self.target.endpoints.clone(),
            access: self.target.access.clone(),
            warmup: Duration::ZERO,
            duration: FOREVER,
            interval: PROGRESS,
            grace: Duration::ZERO,
            stops_at_loss: false,
            is_interrupted: || false,
            begun,
        };
        let (ticks, heard) = channel::<crate::load::IntervalStats>();
        let is_shown = std::io::stderr().is_terminal();
        let done = std::thread::scope(|scope| {
            scope.spawn(move || {
                let mut count = 0;
                for tick in heard {
                    count += tick.latencies.iter().map(hdrhistogram::Histogram::len).sum::<u64>();
                    if is_shown {
                        eprint!("\r{count} / {}", load.total);
                        // Failing to print progress is harmless.
                        drop(std::io::stderr().flush());
                    }
                }
            });
            let done = threads::run(workers.collect(), self.clock, &orders, &ticks);
            drop(ticks);
            done
        })?;
        if is_shown {
            eprintln!("\r{} / {}", load.total, load.total);
        }
        let begin = begins.recv().map_err(|_| "the run did not start")?;
        Ok(done.iter().map(|done| done.end).max().unwrap_or(begin).saturating_sub(begin))
    }
}
