//! The metrics of a run, in the text format of Prometheus.

use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use etchd_backup_core::run::RunStatus;
use etchd_platform::net::{Deadline, DeadlineStream};
use etchd_protocol::wire::http1::take_request;

/// The deadline for reading a request and writing its response.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The number of clients served at once, so that a silent one does not block the others.
pub(super) const THREADS: usize = 4;

/// Binds the URLs of `--listen-metrics-urls`.
pub(super) fn listen(urls: &str) -> Result<Vec<TcpListener>, String> {
    let bind = |url: &str| {
        let address = url
            .trim()
            .strip_prefix("http://")
            .ok_or_else(|| format!("{url:?} is not a valid URL such as http://127.0.0.1:2382"))?;
        TcpListener::bind(address.trim_end_matches('/')).map_err(|error| format!("{url:?}: {error}"))
    };
    urls.split(',')
        .map(bind)
        .collect::<Result<_, String>>()
        .map_err(|why| format!("--listen-metrics-urls: {why}"))
}

/// Serves clients one at a time, forever.
pub(super) fn serve(listener: &TcpListener, status: &Mutex<RunMetrics>) {
    for stream in listener.incoming() {
        let responded = stream
            .and_then(|stream| respond(DeadlineStream { stream, end: Deadline::after(WAIT_MAX) }, status));
        if responded.is_err() {
            // The process may be out of descriptors.
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Serves one request: the metrics for `/metrics`, and otherwise 404. A malformed request gets no response.
fn respond(mut stream: DeadlineStream, status: &Mutex<RunMetrics>) -> io::Result<()> {
    let (mut input, mut part) = (Vec::new(), [0; 4_096]);
    let path = loop {
        match take_request(&mut input) {
            Ok(Some((request, _))) => break request.path,
            Ok(None) => {}
            Err(_) => return Ok(()),
        }
        let length @ 1.. = stream.read(&mut part)? else { return Ok(()) };
        input.extend_from_slice(&part[..length]);
    };
    let status = *status.lock().unwrap_or_else(PoisonError::into_inner);
    let (code, body) = if path == "/metrics" {
        ("200 OK", text(status))
    } else {
        ("404 Not Found", "try /metrics\n".to_owned())
    };
    let fields = format!(
        "Content-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\nConnection: close",
        body.len()
    );
    stream.write_all(format!("HTTP/1.1 {code}\r\n{fields}\r\n\r\n{body}").as_bytes())
}

/// What a run exports.
#[derive(Clone, Copy, Default)]
pub(super) struct RunMetrics {
    pub status: RunStatus,
    /// When the newest gap ended, in Unix milliseconds.
    pub last_gap: u64,
}

/// The name, type, value and description of each metric.
fn metrics(status: RunMetrics) -> [(&'static str, &'static str, f64, &'static str); 5] {
    let RunMetrics { status: RunStatus { safe_until, revision, holes, errors }, last_gap } = status;
    [
        (
            "safe_until_timestamp_seconds",
            "gauge",
            safe_until as f64 / 1e3,
            "Unix time up to which all acknowledged writes can be restored.",
        ),
        ("revision", "gauge", revision as f64, "The newest revision that can be restored."),
        (
            "holes_total",
            "counter",
            holes as f64,
            "Total number of backup chains that could not be continued.",
        ),
        (
            "last_gap_timestamp_seconds",
            "gauge",
            last_gap as f64 / 1e3,
            "Unix time at which the newest gap in the backup ended, or 0 if there is none.",
        ),
        (
            "errors_total",
            "counter",
            errors as f64,
            "Total number of failed requests to the cluster and the backup storage.",
        ),
    ]
}

/// Formats all metrics in Prometheus's text format.
fn text(status: RunMetrics) -> String {
    let lines = |(name, kind, value, help)| {
        format!(
            "# HELP etchd_backup_{name} {help}\n# TYPE etchd_backup_{name} {kind}\netchd_backup_{name} {value}\n"
        )
    };
    metrics(status).into_iter().map(lines).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_stdx::generated_docs::{assert_current, cell};

    #[test]
    fn the_metric_reference_is_current() {
        let rows = metrics(RunMetrics::default())
            .map(|(name, kind, _, help)| format!("| `etchd_backup_{name}` | {kind} | {} |\n", cell(help)));
        let table = format!("| metric | type | description |\n|---|---|---|\n{}", rows.concat());
        assert_current("metrics.md", "backup", &table);
    }
}
