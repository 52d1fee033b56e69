//! The thread that exports spans in batches, and handles the collector's responses as OTLP specifies.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use super::SpanQueue;
use super::settings::ExporterSettings;
use etchd_platform::grpc_client::{AuthenticatedConnection, OpenError};
use etchd_platform::log::repeats::RepeatedWarnings;
use etchd_platform::os::clock::Clock;
use etchd_platform::tls;
use etchd_protocol::wire::client::GrpcError;
use etchd_protocol::wire::otlp::{self, EXPORT, TraceSpan};
use etchd_stdx::limits::traces::BATCH_BYTES;
use etchd_stdx::time::Monotonic;

/// How often the span queue is polled.
const INTERVAL_MILLISECONDS: u64 = 200;
/// The delay before reconnecting to an unreachable collector.
const PAUSE_MILLISECONDS: u64 = 5_000;
/// How long a failing batch is retried, as in OpenTelemetry's exporters. It is then dropped, so that it does not
/// block later spans. Also caps the retry delay that the collector requests.
const RETRY_SECONDS_MAX: u64 = 60;

const INTERVAL: Duration = Duration::from_millis(INTERVAL_MILLISECONDS);
const RETRY_MAX: Duration = Duration::from_secs(RETRY_SECONDS_MAX);

/// The state of the exporter thread.
pub(super) struct SpanExporter {
    settings: ExporterSettings,
    connection: Option<AuthenticatedConnection>,
    /// Spans taken from the queue. They still count towards `SpanQueue::waiting`.
    pending: VecDeque<TraceSpan>,
    /// The first batch of `pending`, if it has failed.
    retry: Option<RetryBatch>,
    /// False from a logged failure until the next successful export.
    is_well: bool,
    /// The number of dropped spans that were logged, or that the collector's responses account for.
    reported: u64,
    repeats: RepeatedWarnings,
}

/// A batch being retried. It does not grow, so that later spans are not dropped with it.
struct RetryBatch {
    spans: usize,
    since: Monotonic,
}

/// Why an export failed.
enum ExportFailure {
    /// There is no connection, so the attempt does not count against the batch.
    Unreachable(String),
    /// A transient error: retry after this delay.
    Passing(String, Duration),
    /// A permanent error.
    Rejected(String),
}

impl SpanExporter {
    pub(super) fn new(settings: ExporterSettings) -> SpanExporter {
        SpanExporter {
            settings,
            connection: None,
            pending: VecDeque::new(),
            retry: None,
            is_well: true,
            reported: 0,
            repeats: RepeatedWarnings::new(),
        }
    }

    /// Exports the queued spans periodically, and logs queue overflows. Returns after one last attempt when the
    /// sender of `stopped` is dropped.
    pub(super) fn run(
        &mut self,
        queue: &SpanQueue,
        spans: &Receiver<Box<[TraceSpan]>>,
        stopped: &Receiver<()>,
    ) {
        let mut pause = INTERVAL;
        loop {
            let stops = stopped.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected);
            self.pending.extend(spans.try_iter().flatten());
            pause = self.send_all(queue);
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

    /// Sends the pending spans in batches until one has to be retried. Returns the delay until the next attempt.
    fn send_all(&mut self, queue: &SpanQueue) -> Duration {
        while !self.pending.is_empty() {
            let batch = self.encode_batch();
            let count = batch.len();
            let sent = self.send(&otlp::request(&self.settings.resource, batch));
            self.log_outcome(&sent);
            if let Some(pause) = self.apply_outcome(queue, count, &sent, Clock.now()) {
                // Add up to 25 % of jitter, so that members that failed together do not retry together.
                return pause + pause * u32::from(Clock.entropy_u64() as u8) / 1_024;
            }
        }
        INTERVAL
    }

    /// Applies the outcome of exporting the first `count` spans. They are kept for a retry if the collector is
    /// unreachable, or has had a transient error for less than [`RETRY_MAX`]. Otherwise they are removed, and
    /// rejected ones count as dropped. Returns the backoff before the next export, if any.
    fn apply_outcome(
        &mut self,
        queue: &SpanQueue,
        count: usize,
        sent: &ExportOutcome,
        now: Monotonic,
    ) -> Option<Duration> {
        let (dropped, pause) = match sent {
            Ok(partial) => (partial.as_ref().map_or(0, |(rejected, _)| (count as u64).min(*rejected)), None),
            Err(ExportFailure::Rejected(_)) => (count as u64, None),
            Err(ExportFailure::Unreachable(_)) => return Some(Duration::from_millis(PAUSE_MILLISECONDS)),
            Err(ExportFailure::Passing(_, requested_delay)) => {
                let tried =
                    now.since(self.retry.get_or_insert(RetryBatch { spans: count, since: now }).since);
                // Pausing for the total time spent so far gives exponential backoff.
                let pause =
                    tried.clamp(Duration::from_secs(1), RETRY_MAX / 4).max(RETRY_MAX.min(*requested_delay));
                if tried + pause < RETRY_MAX {
                    return Some(pause);
                }
                (count as u64, Some(pause))
            }
        };
        self.retry = None;
        self.reported += dropped;
        queue.dropped.fetch_add(dropped, Ordering::Relaxed);
        let freed = self.pending.drain(..count).map(|span| span.memory()).sum();
        queue.waiting.fetch_sub(freed, Ordering::Relaxed);
        pause
    }

    /// Logs when exports start or stop failing, and any partial success.
    fn log_outcome(&mut self, sent: &ExportOutcome) {
        let (settings, address) = (&self.settings, &self.settings.address);
        let is_due = |kind: &str| self.repeats.admit(kind.to_owned(), Clock.now()).is_some();
        match sent {
            Err(
                ExportFailure::Unreachable(reason)
                | ExportFailure::Passing(reason, _)
                | ExportFailure::Rejected(reason),
            ) => {
                if self.is_well && is_due("failure") {
                    self.is_well = false;
                    tracing::warn!(%address, %reason, "failed to export spans to the trace collector");
                }
            }
            Ok(partial) => {
                if !std::mem::replace(&mut self.is_well, true) {
                    tracing::info!(%address, "the trace collector is accepting spans again");
                }
                if let Some((rejected, reason)) = partial.as_ref()
                    && is_due("partial success")
                {
                    let reason = settings.without_secrets(reason);
                    tracing::warn!(%address, rejected, %reason, "the trace collector reported a problem with some spans");
                }
            }
        }
    }

    /// Encodes as many of the oldest pending spans as fit into one request.
    fn encode_batch(&self) -> Vec<Vec<u8>> {
        let (now, unix) = (Clock.now(), Clock.unix_time());
        let unix_nanos = |at: Monotonic| {
            let nanos = unix.saturating_sub(now.since(at)).as_nanos();
            u64::try_from(nanos).unwrap_or(u64::MAX)
        };
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for span in self.pending.iter().take(self.retry.as_ref().map_or(usize::MAX, |retry| retry.spans)) {
            if bytes >= BATCH_BYTES {
                break;
            }
            let encoded = otlp::span(span, unix_nanos);
            bytes += encoded.len();
            batch.push(encoded);
        }
        batch
    }

    /// Makes one export call, connecting first if needed, and classifies its failure.
    fn send(&mut self, request: &[u8]) -> ExportOutcome {
        // The collector may have closed an idle connection, so retry at once on a new one.
        let known = self.connection.take().and_then(|mut connection| {
            let response = connection.call(EXPORT, request).ok()?;
            Some((connection, response))
        });
        let (connection, response) = match known {
            Some(known) => known,
            None => {
                let mut connection = self.connect().map_err(ExportFailure::Unreachable)?;
                let response = connection
                    .call(EXPORT, request)
                    .map_err(|why| ExportFailure::Passing(why, Duration::ZERO))?;
                (connection, response)
            }
        };
        let details = self.connection.insert(connection).details();
        response.map(|response| otlp::partial_success(&response)).map_err(|GrpcError { code, text }| {
            let reason = format!("{} (code {code})", self.settings.without_secrets(&text));
            match otlp::retry_delay(code, &details) {
                Some(delay) => ExportFailure::Passing(reason, delay),
                None => ExportFailure::Rejected(reason),
            }
        })
    }

    /// Connects to the collector. The certificates are reread each time, to pick up renewed ones. Fails if they
    /// can't be read.
    fn connect(&self) -> Result<AuthenticatedConnection, String> {
        let ExporterSettings { url, access, headers, .. } = &self.settings;
        let opened = AuthenticatedConnection::open(access, &tls::TlsClient::new(&access.security)?, url);
        let mut connection = opened.map_err(
            |(OpenError::Failed(why) | OpenError::Tls(_, why) | OpenError::LoginRejected(why))| why,
        )?;
        connection.add_metadata(headers.clone());
        Ok(connection)
    }
}

/// The result of an export. A partial success carries the number of rejected spans and the reason.
type ExportOutcome = Result<Option<(u64, String)>, ExportFailure>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traces::settings::tests::read;
    use crate::traces::tests::{queue, span};

    #[test]
    fn a_batch_is_given_up_after_a_minute_unless_the_collector_is_away() {
        let ((queue, spans), mut exporter) = (queue(), SpanExporter::new(read(&[]).0));
        let mut now = Monotonic(0);
        // Each attempt queues one more span. Returns the pause in seconds and the total of dropped spans.
        let mut attempt = |sent: ExportOutcome| {
            queue.push(vec![span()]);
            exporter.pending.extend(spans.try_iter().flatten());
            let pause =
                exporter.apply_outcome(&queue, exporter.encode_batch().len(), &sent, now).unwrap_or_default();
            now = now + pause;
            (pause.as_secs(), queue.dropped.load(Ordering::Relaxed))
        };
        let passing = |seconds| Err(ExportFailure::Passing(String::new(), Duration::from_secs(seconds)));
        let pauses = [(); 8].map(|()| attempt(passing(0)));
        assert_eq!(pauses, [(1, 0), (1, 0), (2, 0), (4, 0), (8, 0), (15, 0), (15, 0), (15, 1)]);
        assert!((0..20).all(|_| attempt(Err(ExportFailure::Unreachable(String::new()))) == (5, 1)));
        assert_eq!(attempt(Ok(Some((3, String::new())))), (0, 4));
        assert_eq!([attempt(passing(20)), attempt(passing(u64::MAX))], [(20, 4), (60, 5)]);
        assert_eq!(attempt(Err(ExportFailure::Rejected(String::new()))), (0, 7));
        assert_eq!(queue.waiting.load(Ordering::Relaxed), 0);
    }
}
