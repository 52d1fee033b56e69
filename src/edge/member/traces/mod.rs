//! Exports request spans to an OpenTelemetry collector (`--enable-distributed-tracing`).
//!
//! Owns: the queue of finished spans, the exporter thread, and the `OTEL_*` environment variables.
//! Always true: the thread polls the queue several times a second, so no shard ever wakes it or waits for it.
//! Spans that do not fit in the queue, or that the collector does not accept, are dropped and counted. Header
//! values are never logged.
//! Not here: which requests have a span (`clients::front::record`), and the format of spans
//! (`protocol::wire::otlp`).

mod exporter;
mod settings;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::thread::Builder;
use std::time::Duration;

use self::exporter::SpanExporter;
use self::settings::ExporterSettings;
use crate::config::traces::TraceConfig;
use etchd_protocol::wire::otlp::TraceSpan;
use etchd_stdx::limits::traces::WAITING_BYTES_MAX;

/// How long shutdown waits for the remaining spans to be exported.
const STOP_SECONDS: u64 = 2;

/// The shards' end of the queue.
struct SpanQueue {
    sender: Sender<Box<[TraceSpan]>>,
    /// The memory used by queued spans, in bytes.
    waiting: AtomicUsize,
    /// The number of spans that were dropped.
    dropped: AtomicU64,
    /// Dropping the sender makes the thread flush and exit. The receiver disconnects once it has.
    stop: Mutex<Option<(Sender<()>, Receiver<()>)>>,
}

impl SpanQueue {
    /// Queues the spans, or drops and counts them all if the queue would exceed [`WAITING_BYTES_MAX`].
    fn push(&self, spans: Vec<TraceSpan>) {
        let bytes = spans.iter().map(TraceSpan::memory).sum();
        if self.waiting.fetch_add(bytes, Ordering::Relaxed) + bytes > WAITING_BYTES_MAX {
            self.waiting.fetch_sub(bytes, Ordering::Relaxed);
            self.dropped.fetch_add(spans.len() as u64, Ordering::Relaxed);
            return;
        }
        // A boxed slice keeps no spare capacity in the queue. The send fails only during shutdown, after the
        // thread has exited, and those last spans are lost.
        drop(self.sender.send(spans.into_boxed_slice()));
    }
}

/// Empty unless requests are traced.
static QUEUE: OnceLock<SpanQueue> = OnceLock::new();

/// Starts the exporter thread. The collector need not be reachable. Later calls do nothing.
///
/// # Errors
/// No thread can be started.
pub fn start(config: &TraceConfig) -> std::io::Result<()> {
    let (sender, spans) = channel();
    let (stop, stopped) = channel();
    let (done, is_done) = channel();
    let queue = SpanQueue {
        sender,
        waiting: AtomicUsize::new(0),
        dropped: AtomicU64::new(0),
        stop: Mutex::new(Some((stop, is_done))),
    };
    if QUEUE.set(queue).is_err() {
        return Ok(());
    }
    let (settings, ignored) = ExporterSettings::new(config, &|name| std::env::var(name).ok());
    for what in ignored {
        tracing::warn!(%what, "ignored an invalid tracing setting");
    }
    let mut exporter = SpanExporter::new(settings);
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
pub fn push(spans: Vec<TraceSpan>) {
    if let Some(queue) = QUEUE.get() {
        queue.push(spans);
    }
}

/// The number of spans that were dropped.
pub fn dropped() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.dropped.load(Ordering::Relaxed))
}

/// Flushes the queued spans before the process exits, waiting at most `STOP_SECONDS` for the collector.
pub fn finish() {
    let Some(queue) = QUEUE.get() else { return };
    let stop = queue.stop.lock().unwrap_or_else(PoisonError::into_inner).take();
    if let Some((stop, is_done)) = stop {
        drop(stop);
        if is_done.recv_timeout(Duration::from_secs(STOP_SECONDS)) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("dropped the remaining spans because the trace collector is not accepting them");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_protocol::wire::grpc::status::Code;
    use etchd_stdx::limits::traces::STATE_BYTES_MAX;
    use etchd_stdx::time::Monotonic;

    pub(super) fn queue() -> (SpanQueue, Receiver<Box<[TraceSpan]>>) {
        let (sender, spans) = channel();
        let (waiting, dropped, stop) = Default::default();
        (SpanQueue { sender, waiting, dropped, stop }, spans)
    }

    pub(super) fn span() -> TraceSpan {
        TraceSpan {
            trace_id: [1; 16],
            span_id: [1; 8],
            parent: None,
            flags: 1,
            state: Box::default(),
            path: "/a/b",
            server: None,
            begun: Monotonic(0),
            ended: Monotonic(0),
            code: Code::Ok,
            fault: Box::default(),
        }
    }

    #[test]
    fn long_states_do_not_make_the_queue_larger() {
        let ((queue, spans), span) =
            (queue(), TraceSpan { state: "s".repeat(STATE_BYTES_MAX).into(), ..span() });
        (0..4_000).for_each(|_| queue.push(vec![span.clone()]));
        let queued = spans.try_iter().count();
        assert!(
            (WAITING_BYTES_MAX / 2..=WAITING_BYTES_MAX).contains(&(queued * STATE_BYTES_MAX)),
            "{queued}"
        );
        assert_eq!(queue.dropped.load(Ordering::Relaxed), 4_000 - queued as u64);
    }
}
