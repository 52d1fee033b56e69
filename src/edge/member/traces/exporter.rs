//! The thread that sends spans in batches, and treats the collector's answers as OTLP's specification says.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use super::Queue;
use super::settings::Settings;
use etchd_platform::grpc_client::{Connection, OpenError};
use etchd_platform::log::repeats::Repeats;
use etchd_platform::os::clock::Clock;
use etchd_platform::tls;
use etchd_protocol::wire::client::Rejection;
use etchd_protocol::wire::otlp::{self, EXPORT, Span};
use etchd_stdx::limits::traces::BATCH_BYTES;
use etchd_stdx::time::Monotonic;

/// Milliseconds between two looks at the spans that wait.
const INTERVAL_MILLISECONDS: u64 = 200;
/// Milliseconds until a collector that can't be reached is tried again.
const PAUSE_MILLISECONDS: u64 = 5_000;
/// Seconds for which a batch is sent again that the collector does not take, as in OpenTelemetry's exporters.
/// It is dropped then, so that later spans get their turn. No pause that the collector asks for is longer.
const RETRY_SECONDS_MAX: u64 = 60;

const INTERVAL: Duration = Duration::from_millis(INTERVAL_MILLISECONDS);
const RETRY_MAX: Duration = Duration::from_secs(RETRY_SECONDS_MAX);

/// The state of the thread.
pub(super) struct Exporter {
    settings: Settings,
    connection: Option<Connection>,
    /// Spans that were taken from the queue. They still count as waiting.
    pending: VecDeque<Span>,
    /// The first batch of `pending`, if it has failed.
    retry: Option<Retry>,
    /// False after a failure that the log has reported.
    is_well: bool,
    /// The number of dropped spans that the log has reported, or explained by the collector's answers.
    reported: u64,
    repeats: Repeats,
}

/// A batch that is sent again. It does not grow, so that later spans do not share its fate.
struct Retry {
    spans: usize,
    since: Monotonic,
}

/// Why spans were not taken.
enum Failure {
    /// There is no connection, which is not the fault of these spans.
    Unreachable(String),
    /// They may be taken after this time.
    Passing(String, Duration),
    /// They will never be taken.
    Rejected(String),
}

impl Exporter {
    pub(super) fn new(settings: Settings) -> Exporter {
        Exporter {
            settings,
            connection: None,
            pending: VecDeque::new(),
            retry: None,
            is_well: true,
            reported: 0,
            repeats: Repeats::new(),
        }
    }

    pub(super) fn run(&mut self, queue: &Queue, spans: &Receiver<Box<[Span]>>, stopped: &Receiver<()>) {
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

    /// Sends the pending spans in batches, as far as the collector takes them. Returns the time until the
    /// next attempt.
    fn send_all(&mut self, queue: &Queue) -> Duration {
        while !self.pending.is_empty() {
            let batch = self.batch();
            let count = batch.len();
            let sent = self.send(&otlp::request(&self.settings.resource, batch));
            self.report(&sent);
            if let Some(pause) = self.settle(queue, count, &sent, Clock.now()) {
                // Members that have failed together do not come back together.
                return pause + pause * u32::from(Clock.entropy_u64() as u8) / 1_024;
            }
        }
        INTERVAL
    }

    /// Keeps or removes the first `count` spans, by the result of sending them. Returns the pause that has to
    /// follow.
    fn settle(&mut self, queue: &Queue, count: usize, sent: &Sent, now: Monotonic) -> Option<Duration> {
        let (dropped, pause) = match sent {
            Ok(partial) => (partial.as_ref().map_or(0, |(rejected, _)| (count as u64).min(*rejected)), None),
            Err(Failure::Rejected(_)) => (count as u64, None),
            Err(Failure::Unreachable(_)) => return Some(Duration::from_millis(PAUSE_MILLISECONDS)),
            Err(Failure::Passing(_, note_request)) => {
                let tried = now.since(self.retry.get_or_insert(Retry { spans: count, since: now }).since);
                // A pause as long as all before it doubles each time.
                let pause =
                    tried.clamp(Duration::from_secs(1), RETRY_MAX / 4).max(RETRY_MAX.min(*note_request));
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

    /// Logs when the collector begins or ceases to take spans, and what it says about those that it takes.
    fn report(&mut self, sent: &Sent) {
        let (settings, address) = (&self.settings, &self.settings.address);
        let is_due = |kind: &str| self.repeats.count(kind.to_owned(), Clock.now()).is_some();
        match sent {
            Err(Failure::Unreachable(reason) | Failure::Passing(reason, _) | Failure::Rejected(reason)) => {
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

    /// The first pending spans, as many as fit into one request, in their format.
    fn batch(&self) -> Vec<Vec<u8>> {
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

    fn send(&mut self, request: &[u8]) -> Sent {
        // The collector may have closed a connection that was idle for long, so the first failure is no
        // reason to wait.
        let known = self.connection.take().and_then(|mut connection| {
            let response = connection.call(EXPORT, request).ok()?;
            Some((connection, response))
        });
        let (connection, response) = match known {
            Some(known) => known,
            None => {
                let mut connection = self.connect().map_err(Failure::Unreachable)?;
                let response =
                    connection.call(EXPORT, request).map_err(|why| Failure::Passing(why, Duration::ZERO))?;
                (connection, response)
            }
        };
        let details = self.connection.insert(connection).details();
        response.map(|response| otlp::partial_success(&response)).map_err(|Rejection { code, text }| {
            let reason = format!("{} (code {code})", self.settings.without_secrets(&text));
            match otlp::retry_delay(code, &details) {
                Some(delay) => Failure::Passing(reason, delay),
                None => Failure::Rejected(reason),
            }
        })
    }

    /// Reads the certificates for each connection, so that renewed ones are used. If they can't be read,
    /// nothing is sent.
    fn connect(&self) -> Result<Connection, String> {
        let Settings { url, access, headers, .. } = &self.settings;
        let opened = Connection::open(access, &tls::Client::new(&access.security)?, url);
        let mut connection = opened.map_err(
            |(OpenError::Failed(why) | OpenError::Tls(_, why) | OpenError::LoginRejected(why))| why,
        )?;
        connection.add_metadata(headers.clone());
        Ok(connection)
    }
}

/// The result of a request. If the collector has taken it with objections, it has the number of rejected
/// spans and the reason.
type Sent = Result<Option<(u64, String)>, Failure>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traces::settings::tests::read;
    use crate::traces::tests::{queue, span};

    #[test]
    fn a_batch_is_given_up_after_a_minute_unless_the_collector_is_away() {
        let ((queue, spans), mut exporter) = (queue(), Exporter::new(read(&[]).0));
        let mut now = Monotonic(0);
        // Each attempt finds one more span. Returns the seconds of the pause, and the number of dropped
        // spans.
        let mut attempt = |sent: Sent| {
            queue.push(vec![span()]);
            exporter.pending.extend(spans.try_iter().flatten());
            let pause = exporter.settle(&queue, exporter.batch().len(), &sent, now).unwrap_or_default();
            now = now + pause;
            (pause.as_secs(), queue.dropped.load(Ordering::Relaxed))
        };
        let passing = |seconds| Err(Failure::Passing(String::new(), Duration::from_secs(seconds)));
        let pauses = [(); 8].map(|()| attempt(passing(0)));
        assert_eq!(pauses, [(1, 0), (1, 0), (2, 0), (4, 0), (8, 0), (15, 0), (15, 0), (15, 1)]);
        assert!((0..20).all(|_| attempt(Err(Failure::Unreachable(String::new()))) == (5, 1)));
        assert_eq!(attempt(Ok(Some((3, String::new())))), (0, 4));
        assert_eq!([attempt(passing(20)), attempt(passing(u64::MAX))], [(20, 4), (60, 5)]);
        assert_eq!(attempt(Err(Failure::Rejected(String::new()))), (0, 7));
        assert_eq!(queue.waiting.load(Ordering::Relaxed), 0);
    }
}
