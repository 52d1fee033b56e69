//! Renders and compresses the metrics in the background, because that takes milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::status::debug;
use crate::status::http::{self, EndpointResponse};
use crate::status::metrics::{self, MetricSources, ProcessStats};
use etchd_platform::io::Waker;
use etchd_platform::os::background;
use etchd_state::usage::UsageStats;
use etchd_stdx::time::Monotonic;

/// The form in which a request gets the data that the first core gathers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ScrapeFormat {
    Metrics,
    CompressedMetrics,
    Vars,
}

/// Responses that are being rendered.
pub(super) struct PendingScrape(Receiver<BTreeMap<ScrapeFormat, EndpointResponse>>);

impl PendingScrape {
    /// Starts rendering the responses in these forms, and wakes the loop when they are ready. `show_names` is true
    /// if the metrics may include client names and prefixes.
    pub(super) fn begin(
        sources: Arc<MetricSources>,
        usage_stats: Arc<UsageStats>,
        show_names: bool,
        forms: BTreeSet<ScrapeFormat>,
        waker: Waker,
        now: Monotonic,
    ) -> PendingScrape {
        let (give, responses) = channel();
        background::run(move || {
            let process = ProcessStats::read().ok();
            let usage = metrics::render_usage(&usage_stats, show_names, now);
            let text = Bytes::from(metrics::render(&sources, process.as_ref()) + &usage);
            let response = |form| match form {
                ScrapeFormat::Metrics => http::metrics(text.clone()),
                ScrapeFormat::CompressedMetrics => http::compressed_metrics(gzip_fast(&text)),
                ScrapeFormat::Vars => debug::vars_response(debug::render(process.as_ref(), &sources.raft)),
            };
            // This fails only if the loop has ended.
            if give.send(forms.into_iter().map(|form| (form, response(form))).collect()).is_ok() {
                waker.wake();
            }
        });
        PendingScrape(responses)
    }

    /// The response in each form, once all are ready.
    pub(super) fn poll(&self) -> Option<BTreeMap<ScrapeFormat, EndpointResponse>> {
        self.0.try_recv().ok()
    }
}

fn gzip_fast(text: &[u8]) -> Bytes {
    // The fastest level's output is about an eighth larger than the default level's, in a third of the time.
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text).and_then(|()| encoder.finish()).expect("memory takes all").into()
}

/// True if this `Accept-Encoding` header accepts gzip.
pub(super) fn accepts_gzip(accepted: &[u8]) -> bool {
    accepted.split(|byte| *byte == b',').any(|coding| {
        let mut parts = coding.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let is_gzip = parts.next().is_some_and(|name| name.eq_ignore_ascii_case(b"gzip"));
        let quality = parts.find_map(|part| part.strip_prefix(b"q="));
        is_gzip && quality.is_none_or(|quality| quality.iter().any(|digit| (b'1'..=b'9').contains(digit)))
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn a_compressed_text_is_gzip() {
        let text: Vec<u8> = (0..100_000).map(|nth| b'a' + (nth % 7) as u8).collect();
        let (compressed, mut inflated) = (gzip_fast(&text), Vec::new());
        GzDecoder::new(&compressed[..]).read_to_end(&mut inflated).expect("it is gzip");
        assert!(inflated == text && compressed.len() < text.len() / 10);
    }

    /// A real etcd decides in the same way.
    #[test]
    fn clients_say_whether_they_accept_it() {
        for accepted in ["gzip", "deflate, gzip;q=0.5, zstd", "GZIP ; q=1.0", "br,gzip"] {
            assert!(accepts_gzip(accepted.as_bytes()), "{accepted}");
        }
        for rejected in ["", "*", "identity", "gzip;q=0", "gzip; q=0.000", "gzipped", "deflate"] {
            assert!(!accepts_gzip(rejected.as_bytes()), "{rejected}");
        }
    }
}
