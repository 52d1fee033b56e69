//! The threads of the load generator: each has its own runtime and its own connections.
//!
//! Owns: sockets, timers, the clock. Takes: workers, which decide what is sent when. Gives: the same workers, with
//! their records.
//! Always true: a lost connection is re-established, and requests that become due meanwhile wait for it, unless
//! [`ThreadSettings::stops_at_loss`] is set.
//! Not here: decisions about requests (`load`).

mod socket;
mod system;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::{Shutdown, TcpStream};
use std::pin::pin;
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::sync::{Condvar, Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use monoio::{FusionRuntime, IoUringDriver, LegacyDriver, RuntimeBuilder};

use crate::control::{ClientCredentials, ServerEndpoint};
use crate::load::{ConnectionUse, IntervalStats, LoadWorker, MeasuredWindow, Nanos};
use crate::system::thread_cpu_seconds;
use socket::{ConnectOptions, SocketReader, SocketWriter, SplitSocket};
use system::AsyncTimer;

/// The timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two attempts to connect.
const RECONNECT: Duration = Duration::from_millis(20);
/// How often a thread that is only waiting for responses checks whether it is done.
const LOOK: Duration = Duration::from_millis(2);
/// A thread checks for an interrupt at least this often.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// A thread keeps waiting for watch events until none has arrived for this long.
const QUIET: Nanos = 200_000_000;
/// The error of a thread that could not start because another one failed.
const OTHER_FAILED: &str = "another thread failed";
/// How many times a thread checks that its connections have closed. Any still connecting after that are abandoned.
const CLOSE_LOOKS: u32 = 250;
/// Output buffers up to this size are kept.
const KEPT_BYTES: usize = 1 << 20;

/// The run's clock in nanoseconds, shared by all threads.
#[derive(Clone, Copy, Debug)]
pub struct RunClock(Instant);

impl RunClock {
    /// A clock that is at 0.
    #[allow(clippy::new_without_default, reason = "a clock that starts by default would surprise")]
    pub fn new() -> RunClock {
        RunClock(Instant::now())
    }

    /// The current time.
    pub fn now(self) -> Nanos {
        self.0.elapsed().as_nanos() as Nanos
    }
}

/// The settings shared by all threads of a run.
#[derive(Clone)]
pub struct ThreadSettings {
    /// The servers. Connections are spread over them, and a lost one fails over to the next.
    pub endpoints: Vec<ServerEndpoint>,
    /// The credentials and TLS settings.
    pub access: ClientCredentials,
    /// The initial period that is not measured.
    pub warmup: Duration,
    /// The duration of the load, including the warm-up.
    pub duration: Duration,
    /// The length of an interval in the records.
    pub interval: Duration,
    /// The grace period for late responses.
    pub grace: Duration,
    /// True if a thread stops when it loses a connection, instead of waiting for a server that may never come
    /// back.
    pub stops_at_loss: bool,
    /// Returns true if the user has interrupted the run.
    pub is_interrupted: fn() -> bool,
    /// Receives the loads' start time.
    pub begun: Sender<Nanos>,
}

/// A thread's result.
pub struct ThreadResult {
    /// The worker with what it has recorded.
    pub worker: LoadWorker,
    /// The time at which requests stopped being due. An interrupt makes it earlier than planned.
    pub due_until: Nanos,
    /// The time at which it stopped.
    pub end: Nanos,
    /// The fraction of the run for which the thread was busy.
    pub busy: f64,
    /// True if it used io_uring, and not epoll.
    pub is_uring: bool,
}

/// Runs each worker on its own thread, and sends each interval's statistics to `ticks`.
///
/// # Errors
/// Fails if a connection or a watcher can't be created.
pub fn run(
    workers: Vec<LoadWorker>,
    clock: RunClock,
    settings: &ThreadSettings,
    ticks: &Sender<IntervalStats>,
) -> Result<Vec<ThreadResult>, String> {
    let gate = StartBarrier::new(workers.len());
    std::thread::scope(|scope| {
        let threads: Vec<_> = (workers.into_iter().enumerate())
            .map(|(number, worker)| {
                let (gate, ticks) = (&gate, ticks.clone());
                scope.spawn(move || {
                    let done = run_thread(worker, number, clock, settings, gate, ticks);
                    if done.is_err() {
                        gate.fail();
                    }
                    done
                })
            })
            .collect();
        let done =
            threads.into_iter().map(|thread| thread.join().expect("a thread of the load generator panicked"));
        let (done, failed): (Vec<_>, Vec<_>) = done.collect::<Vec<_>>().into_iter().partition(Result::is_ok);
        let mut reasons: Vec<String> = failed.into_iter().filter_map(Result::err).collect();
        // Report the original error, not that of a thread which only gave up because of it.
        reasons.sort_by_key(|why| why == OTHER_FAILED);
        match reasons.into_iter().next() {
            Some(why) => Err(why),
            None => Ok(done.into_iter().flatten().collect()),
        }
    })
}

/// A barrier that starts all threads at the same time.
struct StartBarrier {
    threads: usize,
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Default)]
struct GateState {
    arrived: usize,
    begin: Option<Nanos>,
    has_failed: bool,
}

impl StartBarrier {
    fn new(threads: usize) -> StartBarrier {
        StartBarrier { threads, state: Mutex::default(), changed: Condvar::new() }
    }

    /// Waits for the other threads and returns the start time; `None` if one of them has failed. The last thread to
    /// arrive also sends that time to `begun`.
    fn wait_for_start(&self, clock: RunClock, begun: &Sender<Nanos>) -> Option<Nanos> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.arrived += 1;
        if state.arrived == self.threads {
            let begin = clock.now();
            state.begin = Some(begin);
            self.changed.notify_all();
            // The receiver may be gone.
            begun.send(begin).ok();
        }
        while state.begin.is_none() && !state.has_failed {
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        if state.has_failed { None } else { state.begin }
    }

    /// Releases all waiting threads with a failure, so that none starts its loads.
    fn fail(&self) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).has_failed = true;
        self.changed.notify_all();
    }
}

/// What the tasks of a thread share.
struct ThreadState {
    /// `None` when the run is over. Then the tasks end, too.
    worker: RefCell<Option<LoadWorker>>,
    clock: RunClock,
    is_uring: bool,
    has_lost: Cell<bool>,
    /// When the next request is due; `None` once `start_overdue_requests` has started it.
    due: Cell<Option<Nanos>>,
    endpoints: Vec<ServerEndpoint>,
    access: ClientCredentials,
    roles: Vec<ConnectionUse>,
    /// Wakes the sender of each connection.
    signals: RefCell<Vec<Rc<TaskWaker>>>,
    /// A handle for shutting down each connection.
    ends: RefCell<Vec<Option<TcpStream>>>,
}

impl ThreadState {
    /// Runs `act` on the worker. Panics once the run is over.
    fn with_worker<R>(&self, act: impl FnOnce(&mut LoadWorker) -> R) -> R {
        act(self.worker.borrow_mut().as_mut().expect("tasks ask whether the run is over"))
    }

    fn is_over(&self) -> bool {
        self.worker.borrow().is_none()
    }

    /// Shuts down the connections and waits until their tasks have dropped them, because the runtime would keep
    /// them open.
    async fn close(self: &Rc<ThreadState>, timer: &AsyncTimer) {
        for end in self.ends.borrow().iter().flatten() {
            // The server may have closed it already.
            drop(end.shutdown(Shutdown::Both));
        }
        self.signals.borrow().iter().for_each(|signal| signal.close());
        for _ in 0..CLOSE_LOOKS {
            if Rc::strong_count(self) == 1 {
                return;
            }
            timer.sleep(LOOK).await;
        }
    }

    /// Starts the requests that have become due since the main loop, [`run_main_loop`], last ran.
    ///
    /// The runtime runs the send tasks before `run_main_loop`. Without this, a send task that is always busy would
    /// see only the requests of the previous loop iteration, and each new one would wait for one more send.
    fn start_overdue_requests(&self, now: Nanos) {
        if self.due.get().is_some_and(|due| due <= now) {
            self.due.set(None);
            self.with_worker(|worker| worker.turn(now));
            self.wake_senders();
        }
    }

    /// Wakes the send task of each connection that has new output.
    fn wake_senders(&self) {
        let signals = self.signals.borrow();
        self.with_worker(|worker| {
            while let Some(link) = worker.poll_ready() {
                signals[link].set();
            }
        });
    }
}

/// Wakes one task.
#[derive(Default)]
struct TaskWaker {
    is_set: Cell<bool>,
    is_closed: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl TaskWaker {
    /// Marks the connection as closed and wakes the task, so that it ends.
    fn close(&self) {
        self.is_closed.set(true);
        self.set();
    }

    /// Wakes the task, or makes its next `wait` return immediately.
    fn set(&self) {
        self.is_set.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Waits for a wakeup, and consumes it.
    async fn wait(&self) {
        poll_fn(|context| {
            if self.is_set.take() {
                return Poll::Ready(());
            }
            self.waker.replace(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}

/// A runtime on io_uring, or on epoll where the kernel or a container forbids it.
fn runtime() -> Result<FusionRuntime<IoUringDriver, LegacyDriver>, String> {
    // Without these flags each completion interrupts the thread.
    let mut ring = io_uring::IoUring::builder();
    ring.setup_single_issuer().setup_defer_taskrun().setup_coop_taskrun();
    if let Ok(runtime) =
        RuntimeBuilder::<IoUringDriver>::new().with_entries(4_096).uring_builder(ring).build()
    {
        return Ok(runtime.into());
    }
    let runtime = RuntimeBuilder::<LegacyDriver>::new().build();
    runtime.map(Into::into).map_err(|error| format!("neither io_uring nor epoll can be used: {error}"))
}

/// The body of load thread `number`: connects, creates the watchers, waits for the other threads, runs the loads
/// and closes the connections.
fn run_thread(
    worker: LoadWorker,
    number: usize,
    clock: RunClock,
    settings: &ThreadSettings,
    barrier: &StartBarrier,
    ticks: Sender<IntervalStats>,
) -> Result<ThreadResult, String> {
    let mut runtime = runtime()?;
    let is_uring = matches!(runtime, FusionRuntime::Uring(_));
    let roles = worker.roles();
    let links = roles.len();
    let shared = Rc::new(ThreadState {
        worker: RefCell::new(Some(worker)),
        clock,
        is_uring,
        has_lost: Cell::new(false),
        due: Cell::new(None),
        endpoints: settings.endpoints.clone(),
        access: settings.access.clone(),
        roles,
        signals: RefCell::new((0..links).map(|_| Rc::default()).collect()),
        ends: RefCell::new((0..links).map(|_| None).collect()),
    });
    runtime.block_on(async {
        for link in 0..links {
            // Spread both a thread's connections and all threads' first connections across the servers.
            let endpoint = number + link;
            if shared.roles[link] == ConnectionUse::Fresh {
                monoio::spawn(serve_single_request_connections(shared.clone(), link, endpoint));
                continue;
            }
            let socket = connect(&shared, link, endpoint).await.map_err(|error| {
                format!("{}: {error}", shared.endpoints[endpoint % shared.endpoints.len()].authority)
            })?;
            monoio::spawn(serve(shared.clone(), link, endpoint, socket));
        }
        let alarm = AsyncTimer::new().map_err(|error| format!("timer error: {error}"))?;
        shared.with_worker(LoadWorker::create_watchers);
        shared.wake_senders();
        let late = clock.now() + settings.grace.as_nanos() as Nanos;
        while !shared.with_worker(|worker| worker.is_ready()) {
            if clock.now() > late {
                return Err("timed out waiting for the server to create all watchers".to_owned());
            }
            alarm.sleep(LOOK).await;
        }
        let begin = barrier.wait_for_start(clock, &settings.begun).ok_or(OTHER_FAILED)?;
        let (cpu, (due_until, end)) =
            (thread_cpu_seconds(), run_main_loop(&shared, &alarm, begin, settings, &ticks).await);
        let busy = (thread_cpu_seconds() - cpu) * 1e9 / (end - begin).max(1) as f64;
        let worker = shared.worker.take().expect("only the end takes it");
        shared.close(&alarm).await;
        Ok(ThreadResult { worker, due_until, end, busy, is_uring })
    })
}

/// A thread's main loop: starts requests as they become due, and sends each finished interval's statistics to `ticks`.
/// Ends once every request has a response, the grace period is over or, with `stops_at_loss`, a connection is lost.
/// Returns the time at which requests stopped being due, which an interrupt moves earlier, and the time at which the
/// loop ended.
async fn run_main_loop(
    shared: &ThreadState,
    timer: &AsyncTimer,
    begin: Nanos,
    settings: &ThreadSettings,
    ticks: &Sender<IntervalStats>,
) -> (Nanos, Nanos) {
    let nanos = |duration: Duration| duration.as_nanos() as Nanos;
    let interval = nanos(settings.interval);
    let mut window = MeasuredWindow {
        begin: begin + nanos(settings.warmup),
        end: begin.saturating_add(nanos(settings.duration)),
        interval,
    };
    shared.with_worker(|worker| worker.start(begin, window));
    let mut shown = 0;
    loop {
        let now = shared.clock.now();
        if now < window.end && (settings.is_interrupted)() {
            window.end = now;
            shared.with_worker(|worker| worker.end_at(now));
        }
        let due = shared.with_worker(|worker| worker.turn(now));
        shared.due.set(due);
        shared.wake_senders();
        while window.begin + (shown as Nanos + 1) * interval <= now.min(window.end) {
            // The receiver may be gone.
            drop(ticks.send(shared.with_worker(|worker| worker.interval_stats(shown))));
            shown += 1;
        }
        let late = window.end.saturating_add(nanos(settings.grace));
        let is_given_up = settings.stops_at_loss && shared.has_lost.get();
        if now >= late
            || is_given_up
            || due.is_none() && shared.with_worker(|worker| worker.is_done(now, QUIET))
        {
            return (window.end, now);
        }
        let next = due.map_or(LOOK, |due| Duration::from_nanos(due.saturating_sub(shared.clock.now())));
        timer.sleep(next.min(SLEEP_MAX)).await;
    }
}

/// Opens connection number `link`, with a timeout of [`CONNECT_TIMEOUT`]. `endpoint` is an index into the endpoints,
/// and wraps around.
async fn connect(shared: &ThreadState, link: usize, endpoint: usize) -> std::io::Result<SplitSocket> {
    let endpoint = &shared.endpoints[endpoint % shared.endpoints.len()];
    let bytes_per_second = match shared.roles[link] {
        ConnectionUse::Slow(bytes) => Some(bytes),
        ConnectionUse::Shared | ConnectionUse::Watcher | ConnectionUse::Fresh => None,
    };
    let session = shared.access.session(endpoint).map_err(std::io::Error::other)?;
    let options = ConnectOptions { endpoint, session, bytes_per_second, is_uring: shared.is_uring };
    let alarm = AsyncTimer::new()?;
    let (mut connecting, mut late) = (pin!(socket::connect(options)), pin!(alarm.sleep(CONNECT_TIMEOUT)));
    poll_fn(|context| match connecting.as_mut().poll(context) {
        Poll::Ready(result) => Poll::Ready(result),
        Poll::Pending => late.as_mut().poll(context).map(|()| Err(std::io::ErrorKind::TimedOut.into())),
    })
    .await
}

/// Serves a [`ConnectionUse::Fresh`] slot: opens a connection for each request, and closes it after the response.
async fn serve_single_request_connections(shared: Rc<ThreadState>, link: usize, mut endpoint: usize) {
    loop {
        let signal = shared.signals.borrow()[link].clone();
        signal.wait().await;
        if shared.is_over() {
            return;
        }
        let why = match connect(&shared, link, endpoint).await {
            Ok(socket) => drive_connection(&shared, link, socket).await,
            Err(error) => format!("no connection: {error}"),
        };
        if shared.is_over() {
            return;
        }
        endpoint += 1;
        shared.signals.borrow_mut()[link] = Rc::default();
        shared.with_worker(|worker| worker.handle_lost(link, &why, shared.clock.now()));
        shared.wake_senders();
    }
}

/// Sends and receives on connection number `link` until it ends. Returns why it ended.
async fn drive_connection(shared: &Rc<ThreadState>, link: usize, socket: SplitSocket) -> String {
    let signal = shared.signals.borrow()[link].clone();
    let end = socket.end.try_clone();
    shared.ends.borrow_mut()[link] = Some(socket.end);
    // Flush output that is already pending.
    signal.set();
    monoio::spawn(send(shared.clone(), link, signal.clone(), socket.writer));
    let why = receive(shared, link, socket.reader).await;
    signal.close();
    if let Ok(end) = end {
        // The server may have closed it already.
        drop(end.shutdown(Shutdown::Both));
    }
    why
}

/// Serves a connection, and reconnects to the next server whenever it is lost.
async fn serve(shared: Rc<ThreadState>, link: usize, mut endpoint: usize, mut socket: SplitSocket) {
    loop {
        let why = drive_connection(&shared, link, socket).await;
        if shared.is_over() {
            return;
        }
        shared.signals.borrow_mut()[link] = Rc::default();
        shared.with_worker(|worker| worker.handle_lost(link, &why, shared.clock.now()));
        shared.wake_senders();
        shared.has_lost.set(true);
        socket = loop {
            endpoint += 1;
            let result = connect(&shared, link, endpoint).await;
            if shared.is_over() {
                return;
            }
            match result {
                Ok(socket) => break socket,
                Err(_) => {
                    if let Ok(alarm) = AsyncTimer::new() {
                        alarm.sleep(RECONNECT).await;
                    }
                }
            }
        };
    }
}

/// Passes received bytes to the worker until the connection is lost. Returns why, or an empty string if the run is
/// over.
async fn receive(shared: &ThreadState, link: usize, mut reader: SocketReader) -> String {
    loop {
        let result = reader.read().await;
        if shared.is_over() {
            return String::new();
        }
        let (bytes, unread) = match result {
            Ok(([], _)) => return "the server closed the connection".to_owned(),
            Ok(received) => received,
            Err(error) => return format!("connection lost: {error}"),
        };
        let now = shared.clock.now();
        let result = shared.with_worker(|worker| worker.handle_bytes(link, bytes, unread, now));
        shared.wake_senders();
        if let Err(why) = result {
            return why.to_owned();
        }
    }
}

/// Sends what the worker has for a connection, until the connection is closed.
async fn send(shared: Rc<ThreadState>, link: usize, signal: Rc<TaskWaker>, mut writer: SocketWriter) {
    let mut buffer = Vec::new();
    loop {
        signal.wait().await;
        loop {
            if signal.is_closed.get() {
                return;
            }
            let output = shared.with_worker(|worker| worker.take_output(link, buffer));
            if output.is_empty() {
                buffer = output;
                break;
            }
            let (result, mut sent) = writer.send(output).await;
            if result.is_err() || signal.is_closed.get() {
                // The receive task sees the failure too, and handles it.
                return;
            }
            let now = shared.clock.now();
            shared.with_worker(|worker| worker.handle_sent(link, now));
            shared.start_overdue_requests(now);
            sent.clear();
            sent.shrink_to(KEPT_BYTES);
            buffer = sent;
        }
    }
}
