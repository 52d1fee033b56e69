//! The logic of one load generator thread: it schedules requests and records the responses.
//!
//! Owns: the connections' state, the loads with their due times, the watchers, and all records.
//! Takes: the time and received bytes. Gives: bytes to send, and the time of its next turn.
//! Always true: a latency is measured from the time the request was due, whatever delayed it. A request that never
//! gets a response also counts, with its time until the end of the run.
//! Not here: sockets, clocks and threads (`threads`), so that tests with a simulated clock see exact times.

pub mod keys;
pub mod kinds;
pub mod order;
mod pace;
pub mod plan;
mod record;
pub mod stamp;
#[cfg(test)]
mod tests;
mod watchers;

use std::collections::BTreeMap;
use std::sync::Arc;

use hdrhistogram::Histogram;

pub use pace::{Nanos, RequestSchedule};
pub use record::{LoadStats, MeasuredWindow};
pub use stamp::{STAMP_BYTES, ValueGenerator};
pub use watchers::ThreadWatchers;

use crate::checks::ObservationLog;
use crate::wire::{
    AnyConnection, CallFollowUp, ConnectionError, GrpcError, ResponseHandler, UNAVAILABLE, WireProtocol,
};
use kinds::{CallTimes, PendingCall, RequestKind, path};
use order::{WatchBaseline, WatchViolations};

/// The most requests started in one turn, so that responses are still read while the generator lags behind.
const TURN_REQUESTS_MAX: usize = 256;
/// The most in-flight requests per thread. Further ones start late, which their latencies show.
const IN_FLIGHT_MAX: usize = 1 << 18;
/// How long a thread at `IN_FLIGHT_MAX` waits before it checks again.
const FULL_PAUSE: Nanos = 1_000_000;

/// The reason for closing a single-request connection.
const REQUEST_OVER: ConnectionError = "the connection's only request is over";

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionUse {
    /// For many requests and watchers.
    Shared,
    /// For one watcher, because a gateway watch occupies a whole connection.
    Watcher,
    /// For watchers that read only this many bytes per second.
    Slow(u32),
    /// Opened for one request and then closed, which frees the slot for another.
    Fresh,
}

/// Requests of one load on one thread.
pub struct RequestSource {
    /// Builds the requests.
    pub kind: Box<dyn RequestKind>,
    /// When they are due.
    pub pace: RequestSchedule,
    /// True if each gets a new connection.
    pub is_fresh: bool,
}

/// One thread of the load generator.
pub struct LoadWorker {
    /// The [`ConnectionUse::Shared`] connections come first.
    links: Vec<WorkerLink>,
    /// The number of shared connections.
    shared: usize,
    /// The unused [`ConnectionUse::Fresh`] slots.
    free: Vec<usize>,
    /// Links that may have bytes to send.
    ready: Vec<usize>,
    state: WorkerState,
    message: Vec<u8>,
}

/// A connection, and the calls whose send time is still to be recorded.
struct WorkerLink {
    role: ConnectionUse,
    connection: AnyConnection<RequestPurpose>,
    /// Calls whose bytes are being sent.
    departing: Vec<RequestPurpose>,
    is_ready: bool,
}

/// What a call is for.
#[derive(Clone, Copy)]
enum RequestPurpose {
    Request { load: usize, due: Nanos, began: Nanos, call_tag: u64, is_first: bool },
    Watch(usize),
}

/// The state that responses update.
struct WorkerState {
    now: Nanos,
    window: MeasuredWindow,
    loads: Vec<RunningLoad>,
    watchers: ThreadWatchers,
    in_flight: usize,
    /// The last time that a request was held back because too many were waiting for the server.
    held_at: Nanos,
    /// How long the bytes being handled waited in the socket buffer, if measured.
    unread: Option<Nanos>,
    /// Follow-up calls of operations, not yet sent.
    again: Vec<(RequestPurpose, PendingCall, Vec<u8>)>,
    /// True once the run has ended and outstanding calls are abandoned.
    is_over: bool,
}

struct RunningLoad {
    source: RequestSource,
    link: usize,
    /// Requests that just completed on the connection being handled.
    ended: usize,
    record: LoadStats,
}

/// The statistics of one interval, for progress output.
pub struct IntervalStats {
    /// The number of the interval.
    pub interval: usize,
    /// The latencies of each load recorded so far.
    pub latencies: Vec<Histogram<u32>>,
    /// The number of requests currently in flight.
    pub in_flight: usize,
}

/// What a thread has recorded.
pub struct WorkerOutcome {
    /// A record for each load.
    pub loads: Vec<LoadStats>,
    /// A record and the faults for each group of watchers.
    pub watches: Vec<(LoadStats, WatchViolations)>,
}

impl LoadWorker {
    /// Creates a worker. The [`ConnectionUse::Shared`] connections must come first, and there must be at least one.
    pub fn new(
        links: Vec<(impl Into<WireProtocol>, ConnectionUse)>,
        loads: Vec<RequestSource>,
        watchers: ThreadWatchers,
    ) -> LoadWorker {
        let link = |(protocol, role)| WorkerLink {
            role,
            connection: AnyConnection::new(Into::into(protocol)),
            departing: Vec::new(),
            is_ready: false,
        };
        let links: Vec<WorkerLink> = links.into_iter().map(link).collect();
        let shared = links.iter().take_while(|link| link.role == ConnectionUse::Shared).count();
        let free = (0..links.len()).filter(|link| links[*link].role == ConnectionUse::Fresh).collect();
        let loads = loads.into_iter().enumerate().map(|(number, source)| RunningLoad {
            source,
            link: number % shared,
            ended: 0,
            record: LoadStats::default(),
        });
        let state = WorkerState {
            now: 0,
            window: MeasuredWindow { begin: 0, end: Nanos::MAX, interval: Nanos::MAX },
            loads: loads.collect(),
            watchers,
            in_flight: 0,
            held_at: 0,
            unread: None,
            again: Vec::new(),
            is_over: false,
        };
        let mut worker = LoadWorker { links, shared, free, ready: Vec::new(), state, message: Vec::new() };
        (0..worker.links.len()).for_each(|link| worker.queue_if_has_output(link));
        worker
    }

    /// What each connection is for.
    pub fn roles(&self) -> Vec<ConnectionUse> {
        self.links.iter().map(|link| link.role).collect()
    }

    /// Sends the requests for all watchers.
    pub fn create_watchers(&mut self) {
        (0..self.state.watchers.len()).for_each(|watcher| self.create_watcher(watcher));
    }

    /// True if the server has created all watchers.
    pub fn is_ready(&self) -> bool {
        self.state.watchers.are_ready()
    }

    /// Starts the loads at `begin`. Only requests that are due within `window` count.
    pub fn start(&mut self, begin: Nanos, window: MeasuredWindow) {
        self.state.window = window;
        self.state.loads.iter_mut().for_each(|load| load.source.pace.start(begin, window.end));
    }

    /// Ends the loads early. Requests due before `end` are still sent.
    pub fn end_at(&mut self, end: Nanos) {
        self.state.loads.iter_mut().for_each(|load| load.source.pace.end_at(end));
    }

    /// Recreates lost watchers, and starts the requests that are due, up to `TURN_REQUESTS_MAX`. Returns when to call
    /// it again; `None` if that depends on a response, or if nothing is left.
    pub fn turn(&mut self, now: Nanos) -> Option<Nanos> {
        self.state.now = now;
        while let Some(at) = self.state.watchers.retries.iter().position(|(due, _)| *due <= now) {
            let (_, watcher) = self.state.watchers.retries.swap_remove(at);
            self.create_watcher(watcher);
        }
        let retry = self.state.watchers.retries.iter().map(|(due, _)| *due).min();
        for _ in 0..TURN_REQUESTS_MAX {
            let dues = (0..self.state.loads.len()).filter_map(|load| Some((self.next_due_time(load)?, load)));
            let Some((due, load)) = dues.min() else {
                let allowed =
                    self.state.loads.iter().filter_map(|load| load.source.pace.next_allowed_start());
                return retry.into_iter().chain(allowed.filter(|at| *at > now)).min();
            };
            if due > now {
                return retry.into_iter().chain([due]).min();
            }
            if self.state.in_flight >= IN_FLIGHT_MAX {
                self.state.held_at = now;
                return Some(now + FULL_PAUSE);
            }
            self.start_request(load, due, None);
        }
        Some(now)
    }

    /// When a load's next request is due; `None` if that depends on a response or a free connection.
    fn next_due_time(&self, load: usize) -> Option<Nanos> {
        let source = &self.state.loads[load].source;
        let due = source.pace.due()?;
        if source.is_fresh && self.free.is_empty() { None } else { Some(due) }
    }

    /// Starts the next request of load number `load`, scheduled for `due`, on connection `link`. With `None`, picks a
    /// shared connection round-robin, preferring one that is not busy. A load that opens a connection per request
    /// ignores `link`.
    fn start_request(&mut self, load: usize, due: Nanos, link: Option<usize>) {
        let running = &mut self.state.loads[load];
        running.source.pace.begin();
        running.record.record_build_delay(&self.state.window, due.max(self.state.held_at), self.state.now);
        let link = if running.source.is_fresh {
            self.free.pop().expect("nothing is due without one")
        } else if let Some(link) = link {
            link
        } else {
            let next = (running.link + 1) % self.shared;
            let mut all = (next..self.shared).chain(0..next);
            running.link = all.find(|link| !self.links[*link].connection.is_busy()).unwrap_or(next);
            running.link
        };
        self.state.in_flight += 1;
        self.message.clear();
        let call = running.source.kind.begin(due, &mut self.message);
        let purpose = RequestPurpose::Request {
            load,
            due,
            began: self.state.now,
            call_tag: call.call_tag,
            is_first: true,
        };
        self.links[link].connection.call(call.path, &self.message, call.has_single_message(), purpose);
        self.queue_if_has_output(link);
    }

    /// Queues the call that creates watcher number `watcher`, or recreates it after a lost stream.
    fn create_watcher(&mut self, watcher: usize) {
        let link = self.state.watchers.link(watcher);
        let message = self.state.watchers.create_request(watcher);
        self.links[link].connection.call(path::WATCH, &message, false, RequestPurpose::Watch(watcher));
        self.queue_if_has_output(link);
    }

    /// Queues connection number `link` for `poll_ready` if it has output.
    fn queue_if_has_output(&mut self, link: usize) {
        let one = &mut self.links[link];
        // Don't open a connection just to send the preface.
        let is_wanted = one.role != ConnectionUse::Fresh || one.connection.call_count() > 0;
        if !one.is_ready && is_wanted && one.connection.has_output() {
            one.is_ready = true;
            self.ready.push(link);
        }
    }

    /// Pops the index of a connection that has new output to send.
    pub fn poll_ready(&mut self) -> Option<usize> {
        let link = self.ready.pop()?;
        self.links[link].is_ready = false;
        Some(link)
    }

    /// Swaps a connection's pending output for an empty buffer. The output taken previously must already be sent.
    pub fn take_output(&mut self, link: usize, empty: Vec<u8>) -> Vec<u8> {
        let link = &mut self.links[link];
        link.connection.take_output(empty, &mut link.departing)
    }

    /// Records the send time of the requests in the output that `take_output` last returned for `link`.
    pub fn handle_sent(&mut self, link: usize, now: Nanos) {
        for call in self.links[link].departing.drain(..) {
            // Only the first call is timed, because later ones wait for responses.
            if let RequestPurpose::Request { load, due, is_first: true, .. } = call {
                self.state.loads[load].record.record_send_delay(&self.state.window, due, now);
            }
        }
    }

    /// Handles bytes received on connection `link`, and then starts the calls that the responses have unblocked.
    /// `unread` is how long the bytes waited in the socket buffer, if measured.
    ///
    /// # Errors
    /// The connection is no longer usable, or is a fresh one whose request is over. The caller must call
    /// [`LoadWorker::handle_lost`].
    pub fn handle_bytes(
        &mut self,
        link: usize,
        bytes: &[u8],
        unread: Option<Nanos>,
        now: Nanos,
    ) -> Result<(), ConnectionError> {
        self.state.now = now;
        self.state.unread = unread;
        let result = self.links[link].connection.receive(bytes, &mut self.state);
        self.start_unblocked_calls(link);
        let one = &self.links[link];
        if one.role == ConnectionUse::Fresh && one.connection.call_count() == 0 {
            return result.and(Err(REQUEST_OVER));
        }
        result
    }

    /// Fails the calls in flight on connection `link` with `why`, and resets its state for a reconnect.
    pub fn handle_lost(&mut self, link: usize, why: &str, now: Nanos) {
        self.state.now = now;
        self.state.unread = None;
        self.links[link].departing.clear();
        self.links[link].connection.restart(why, &mut self.state);
        if self.links[link].role == ConnectionUse::Fresh {
            // Requests have been waiting for this slot, which is not the tool's own delay.
            if self.free.is_empty() {
                self.state.held_at = now;
            }
            self.free.push(link);
        }
        // The next requests should not wait for this connection.
        self.state.loads.iter_mut().for_each(|load| load.ended = 0);
        self.start_unblocked_calls(link);
    }

    /// Sends what the responses on connection `link` have unblocked: follow-up calls, the next requests of closed
    /// loops, and requests that were waiting to open a connection.
    fn start_unblocked_calls(&mut self, link: usize) {
        for (purpose, call, message) in std::mem::take(&mut self.state.again) {
            self.links[link].connection.call(call.path, &message, call.has_single_message(), purpose);
        }
        for load in 0..self.state.loads.len() {
            let source = &self.state.loads[load].source;
            let depends = source.pace.is_closed() || source.is_fresh;
            // A closed-loop client keeps its connection, as real clients do. With fewer clients than connections
            // they rotate, so that every endpoint gets requests.
            let stay = source.pace.concurrency() >= self.shared;
            let mut ended = std::mem::take(&mut self.state.loads[load].ended);
            while depends && let Some(due) = self.next_due_time(load).filter(|due| *due <= self.state.now) {
                self.start_request(load, due, (stay && ended > 0).then_some(link));
                ended = ended.saturating_sub(1);
            }
        }
        self.queue_if_has_output(link);
    }

    /// True if no request is in flight or due, and no event has arrived for `quiet`.
    pub fn is_done(&self, now: Nanos, quiet: Nanos) -> bool {
        self.state.in_flight == 0
            && self.state.loads.iter().all(|load| load.source.pace.due().is_none())
            && (self.state.watchers.is_empty() || self.state.watchers.last_event + quiet <= now)
    }

    /// Each load's latencies so far in interval number `interval`, and the current number of requests in flight.
    pub fn interval_stats(&self, interval: usize) -> IntervalStats {
        let latencies = self.state.loads.iter().map(|load| {
            let times = load.record.series.get(interval).cloned();
            times.unwrap_or_else(|| Histogram::new(2).expect("two digits are valid"))
        });
        IntervalStats { interval, latencies: latencies.collect(), in_flight: self.state.in_flight }
    }

    /// Takes the loads' records of writes and reads.
    pub fn take_logs(&mut self) -> Vec<ObservationLog> {
        self.state.loads.iter_mut().filter_map(|load| load.source.kind.take_log()).collect()
    }

    /// Counts the events that slow watchers have not read at the end. `logs` are those of all threads, by
    /// prefix.
    pub fn count_unread(&mut self, now: Nanos, logs: &BTreeMap<String, ObservationLog>) {
        self.state.watchers.count_unread(&self.state.window, now, logs);
    }

    /// Ends the run and returns the records. `ends` holds the final key versions, by prefix. Requests in flight,
    /// and those that an open loop never started, count as having no response.
    pub fn finish(mut self, now: Nanos, ends: &BTreeMap<Arc<str>, Arc<WatchBaseline>>) -> WorkerOutcome {
        let window = self.state.window;
        let watches = self.state.watchers.finish(ends);
        self.state.now = now;
        self.state.is_over = true;
        for link in &mut self.links {
            link.connection.abandon("the run is over", &mut self.state);
        }
        for load in &mut self.state.loads {
            // Requests that were due but never began.
            while !load.source.pace.is_closed()
                && let Some(due) = load.source.pace.due().filter(|due| *due <= now)
            {
                load.source.pace.begin();
                load.record.record_no_response(&window, due, now, 1);
            }
        }
        WorkerOutcome {
            loads: self.state.loads.into_iter().map(|load| load.record).collect(),
            watches: self.state.watchers.records.into_iter().zip(watches).collect(),
        }
    }
}

impl ResponseHandler<RequestPurpose> for WorkerState {
    /// Passes a response message to the load or the watcher that made the call.
    fn message(&mut self, call: &mut RequestPurpose, message: &[u8]) {
        match *call {
            RequestPurpose::Request { load, due, began, call_tag, .. } => {
                let times = CallTimes { due, began, ended: self.now };
                self.loads[load].source.kind.on_response(times, call_tag, message);
            }
            RequestPurpose::Watch(watcher) => {
                self.watchers.handle_response(watcher, message, &self.window, self.now)
            }
        }
    }

    /// Lets the call's load decide whether its stream waits, sends more or is canceled. A watcher's stream always
    /// waits.
    fn next_stream_action(&mut self, call: &mut RequestPurpose) -> CallFollowUp {
        match *call {
            RequestPurpose::Request { load, call_tag, .. } => {
                self.loads[load].source.kind.next_stream_action(call_tag)
            }
            RequestPurpose::Watch(_) => CallFollowUp::Wait,
        }
    }

    /// Handles the end of a call. Queues the operation's next call or, if there is none, records the outcome and
    /// notifies the load's schedule. The end of a watch goes to its watcher.
    fn end(&mut self, call: RequestPurpose, result: Result<(), GrpcError>) {
        let (load, due, call_tag) = match call {
            RequestPurpose::Watch(_) if self.is_over => return,
            RequestPurpose::Watch(watcher) => {
                return self.watchers.handle_stream_end(watcher, result, &self.window, self.now);
            }
            RequestPurpose::Request { load, due, call_tag, .. } => (load, due, call_tag),
        };
        let running = &mut self.loads[load];
        // A warm-up request that hangs stops a closed loop from sending measured requests, so it is counted
        // itself.
        let hangs = self.is_over || self.now >= self.window.begin + self.window.interval;
        let due = if hangs && running.source.pace.is_closed() { due.max(self.window.begin) } else { due };
        if self.is_over {
            return running.record.record_no_response(&self.window, due, self.now, 1);
        }
        if let Err(rejection) = &result {
            running.source.kind.on_rejection(call_tag, rejection);
        }
        let mut message = Vec::new();
        if let Some(next) = running.source.kind.follow_up_call(call_tag, result.is_ok(), &mut message) {
            let purpose = RequestPurpose::Request {
                load,
                due,
                began: self.now,
                call_tag: next.call_tag,
                is_first: false,
            };
            return self.again.push((purpose, next, message));
        }
        match result {
            Ok(()) => {
                running.record.record_response(&self.window, due, self.now);
                if let Some(unread) = self.unread
                    && due >= self.window.begin
                {
                    running.record.unread.saturating_record(unread);
                }
            }
            Err(rejection) => running.record.record_failure(&self.window, due, rejection.text),
        }
        self.in_flight -= 1;
        running.ended += 1;
        running.source.pace.finish(self.now);
    }
}
