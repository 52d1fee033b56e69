//! Sends the spans of requests to OpenTelemetry's collector (`--enable-distributed-tracing`).
//!
//! The shards leave finished spans in a queue, and a thread looks for them some times a second, so no shard ever wakes the
//! thread or waits for it. Spans that find no room in the queue, or that no collector takes, are dropped and counted.

use std::collections::VecDeque;
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::thread::Builder;
use std::time::Duration;

use crate::config::traces::Traces;
use etchd_consensus::peers::DialFailed;
use etchd_platform::net::{Deadline, DeadlineStream, dial, finish_call};
use etchd_platform::os::clock::Clock;
use etchd_protocol::wire::client::{Answer, Client, Refusal};
use etchd_protocol::wire::grpc::status::Code;
use etchd_protocol::wire::otlp::{self, EXPORT, Resource, Span};
use etchd_stdx::limits::traces::{
    ANSWER_SECONDS, BATCH_BYTES, INTERVAL_MILLISECONDS, PAUSE_MILLISECONDS, STOP_SECONDS, WAITING_BYTES_MAX,
};
use etchd_stdx::time::Monotonic;

/// The shards' end of the queue.
struct Queue {
    sender: Sender<Box<[Span]>>,
    /// The bytes of memory that the spans in the queue take.
    waiting: AtomicUsize,
    /// The number of spans that were dropped.
    dropped: AtomicU64,
    /// Tells the thread to send what is left. Its end of the second channel is closed when it is done.
    stop: Mutex<Option<(Sender<()>, Receiver<()>)>>,
}

impl Queue {
    fn push(&self, spans: Vec<Span>) {
        let bytes = spans.iter().map(Span::memory).sum();
        if self.waiting.fetch_add(bytes, Ordering::Relaxed) + bytes > WAITING_BYTES_MAX {
            self.waiting.fetch_sub(bytes, Ordering::Relaxed);
            self.dropped.fetch_add(spans.len() as u64, Ordering::Relaxed);
            return;
        }
        // A list of exact size keeps no spare capacity in the queue. The thread has ended if the server stops, and the spans
        // of its last moments are lost.
        drop(self.sender.send(spans.into_boxed_slice()));
    }
}

/// Empty unless requests are traced.
static QUEUE: OnceLock<Queue> = OnceLock::new();

/// Starts the thread that sends spans. It does not matter whether the collector can be reached.
///
/// # Errors
/// No thread can be started.
pub fn start(config: &Traces) -> std::io::Result<()> {
    let (sender, spans) = channel();
    let (stop, stopped) = channel();
    let (done, is_done) = channel();
    let queue = Queue {
        sender,
        waiting: AtomicUsize::new(0),
        dropped: AtomicU64::new(0),
        stop: Mutex::new(Some((stop, is_done))),
    };
    if QUEUE.set(queue).is_err() {
        return Ok(());
    }
    let mut exporter = Exporter::new(config);
    Builder::new().name("etchd-traces".into()).spawn(move || {
        exporter.run(QUEUE.get().expect("it was just set"), &spans, &stopped);
        drop(done);
    })?;
    tracing::info!(
        address = %config.address,
        service_name = %config.service_name,
        service_instance_id = %config.instance_id,
        sampling_rate = config.per_million,
        "distributed tracing setup enabled"
    );
    Ok(())
}

/// True if requests are traced.
pub fn is_started() -> bool {
    QUEUE.get().is_some()
}

/// Queues spans to be sent.
pub fn push(spans: Vec<Span>) {
    if let Some(queue) = QUEUE.get() {
        queue.push(spans);
    }
}

/// The number of spans that were dropped.
pub fn dropped() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.dropped.load(Ordering::Relaxed))
}

/// Sends the spans that wait, before the process ends. A collector that does not take them delays the end only a little.
pub fn finish() {
    let Some(queue) = QUEUE.get() else { return };
    let stop = queue.stop.lock().unwrap_or_else(PoisonError::into_inner).take();
    if let Some((stop, is_done)) = stop {
        drop(stop);
        if is_done.recv_timeout(Duration::from_secs(STOP_SECONDS)) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("the last spans are not sent, because the collector of traces does not take them");
        }
    }
}

/// The thread's part.
struct Exporter {
    address: String,
    resource: Resource,
    connection: Option<Connection>,
    /// Spans that were taken from the queue. They still count as waiting.
    pending: VecDeque<Span>,
    /// False after a failure that the log has reported.
    is_well: bool,
    /// The number of dropped spans that the log has reported.
    reported: u64,
}

/// Why spans were not taken.
enum Failure {
    /// They may be taken later.
    Passing(String),
    /// They will never be taken.
    Refused(String),
}

impl Exporter {
    fn new(config: &Traces) -> Exporter {
        let name = |key: &str, value: &String| (key.to_owned(), value.clone());
        let mut attributes = vec![name("service.name", &config.service_name)];
        if !config.instance_id.is_empty() {
            attributes.push(name("service.instance.id", &config.instance_id));
        }
        Exporter {
            address: config.address.clone(),
            resource: Resource { attributes, version: env!("CARGO_PKG_VERSION") },
            connection: None,
            pending: VecDeque::new(),
            is_well: true,
            reported: 0,
        }
    }

    fn run(&mut self, queue: &Queue, spans: &Receiver<Box<[Span]>>, stopped: &Receiver<()>) {
        let mut pause = Duration::from_millis(INTERVAL_MILLISECONDS);
        loop {
            let stops = stopped.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected);
            self.pending.extend(spans.try_iter().flatten());
            pause = Duration::from_millis(if self.send_all(queue) {
                INTERVAL_MILLISECONDS
            } else {
                PAUSE_MILLISECONDS
            });
            let dropped = queue.dropped.load(Ordering::Relaxed);
            if dropped > self.reported && self.is_well {
                tracing::warn!(
                    spans = dropped - self.reported,
                    "dropped spans, because there were too many of them"
                );
                self.reported = dropped;
            }
            if stops {
                return;
            }
        }
    }

    /// Sends the pending spans in batches. Returns false if some are left because the collector does not take them now.
    fn send_all(&mut self, queue: &Queue) -> bool {
        while !self.pending.is_empty() {
            let (count, bytes) = self.batch();
            let sent = self.send(&otlp::request(&self.resource, &bytes));
            if let Err(Failure::Passing(reason) | Failure::Refused(reason)) = &sent
                && std::mem::take(&mut self.is_well)
            {
                tracing::warn!(address = %self.address, %reason, "the collector of traces takes no spans");
            }
            match sent {
                Err(Failure::Passing(_)) => return false,
                Err(Failure::Refused(_)) => {
                    queue.dropped.fetch_add(count as u64, Ordering::Relaxed);
                }
                Ok(()) if !self.is_well => {
                    self.is_well = true;
                    tracing::info!(address = %self.address, "the collector of traces takes spans again");
                }
                Ok(()) => {}
            }
            let freed = self.pending.drain(..count).map(|span| span.memory()).sum();
            queue.waiting.fetch_sub(freed, Ordering::Relaxed);
        }
        true
    }

    /// The first pending spans, as many as fit into one request, in their format.
    fn batch(&self) -> (usize, Vec<u8>) {
        let (now, unix) = (Clock.now(), Clock.unix_time());
        let unix_nanos = |at: Monotonic| {
            let nanos = unix.saturating_sub(now.since(at)).as_nanos();
            u64::try_from(nanos).unwrap_or(u64::MAX)
        };
        let (mut count, mut bytes) = (0, Vec::new());
        for span in &self.pending {
            if bytes.len() >= BATCH_BYTES {
                break;
            }
            otlp::span(&mut bytes, span, unix_nanos);
            count += 1;
        }
        (count, bytes)
    }

    fn send(&mut self, request: &[u8]) -> Result<(), Failure> {
        // The collector may have closed a connection that was idle for long, so the first failure is no reason to wait.
        let known = self.connection.take().and_then(|mut connection| {
            let answer = connection.export(request).ok()?;
            Some((connection, answer))
        });
        let (connection, answer) = match known {
            Some(known) => known,
            None => {
                let mut connection = Connection::open(&self.address).map_err(Failure::Passing)?;
                let answer = connection.export(request).map_err(Failure::Passing)?;
                (connection, answer)
            }
        };
        self.connection = Some(connection);
        answer.map(drop).map_err(|Refusal { code, text }| {
            let reason = format!("{text} (code {code})");
            if PASSING.iter().any(|passing| *passing as u32 == code) {
                Failure::Passing(reason)
            } else {
                Failure::Refused(reason)
            }
        })
    }
}

/// The codes after which OTLP's clients try again.
const PASSING: [Code; 7] = [
    Code::Canceled,
    Code::DeadlineExceeded,
    Code::ResourceExhausted,
    Code::Aborted,
    Code::OutOfRange,
    Code::Unavailable,
    Code::DataLoss,
];

/// A connection to the collector.
struct Connection {
    client: Client,
    stream: DeadlineStream,
}

impl Connection {
    fn open(address: &str) -> Result<Connection, String> {
        let patience = Duration::from_secs(ANSWER_SECONDS);
        let dialled = dial(&format!("http://{address}"), patience).map_err(|failed| match failed {
            DialFailed::Refused => "connection refused",
            DialFailed::Other => "no connection",
        })?;
        let stream = DeadlineStream { stream: TcpStream::from(dialled), end: Deadline::after(patience) };
        Ok(Connection { client: Client::new(address.to_owned(), false), stream })
    }

    /// Makes one call. An error means that the connection cannot be used any more.
    fn export(&mut self, request: &[u8]) -> Result<Answer, String> {
        self.client.call(EXPORT, &[], request)?;
        self.stream.end = Deadline::after(Duration::from_secs(ANSWER_SECONDS));
        finish_call(&mut self.client, &mut self.stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_stdx::limits::traces::STATE_BYTES_MAX;

    #[test]
    fn long_states_do_not_make_the_queue_larger() {
        let (sender, spans) = channel();
        let (waiting, dropped, stop) = Default::default();
        let queue = Queue { sender, waiting, dropped, stop };
        let span = Span {
            trace_id: [1; 16],
            span_id: [1; 8],
            parent: None,
            flags: 1,
            state: "s".repeat(STATE_BYTES_MAX).into(),
            path: "/a/b",
            server: None,
            begun: Monotonic(0),
            ended: Monotonic(0),
            code: Code::Ok,
            fault: Box::default(),
        };
        (0..4_000).for_each(|_| queue.push(vec![span.clone()]));
        let queued = spans.try_iter().count();
        assert!(
            (WAITING_BYTES_MAX / 2..=WAITING_BYTES_MAX).contains(&(queued * STATE_BYTES_MAX)),
            "{queued}"
        );
        assert_eq!(queue.dropped.load(Ordering::Relaxed), 4_000 - queued as u64);
    }
}
