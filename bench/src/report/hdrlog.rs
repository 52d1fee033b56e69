//! Histogram logs, which HdrHistogram's own tools and many others read.

use std::time::{Duration, SystemTime};

use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};

use super::{LatencyDistribution, ScenarioReport};

/// Values are nanoseconds, and the readers show milliseconds.
const NANOS_PER_MILLI: f64 = 1e6;

/// Renders a log with one histogram per interval for each load and each watcher group, tagged with its name.
pub fn log(report: &ScenarioReport) -> String {
    let mut text = Vec::new();
    let mut serializer = V2DeflateSerializer::new();
    let begin = SystemTime::UNIX_EPOCH + Duration::from_secs(report.environment.began);
    let mut log = IntervalLogWriterBuilder::new()
        .add_comment(&format!("[Histogram log format version 1.3]\n{}", report.environment.tool))
        .with_start_time(begin)
        .with_base_time(begin)
        .with_max_value_divisor(NANOS_PER_MILLI)
        .begin_log_with(&mut text, &mut serializer)
        .expect("memory takes all bytes");
    let requests = report.requests.iter().map(|load| (&load.name, &load.series));
    let parts: Vec<(String, &Vec<LatencyDistribution>)> = requests
        .chain(report.watches.iter().map(|watch| (&watch.name, &watch.series)))
        .map(|(name, series)| (sanitized_tag(name), series))
        .collect();
    let intervals = parts.iter().map(|(_, series)| series.len()).max().unwrap_or(0);
    let length = report.interval_seconds;
    for interval in 0..intervals {
        let begin = interval as f64 * length;
        let seconds = length.min(report.seconds - begin).max(0.0);
        for (name, series) in &parts {
            let Some(times) = series.get(interval) else { continue };
            let (begin, seconds) = (Duration::from_secs_f64(begin), Duration::from_secs_f64(seconds));
            log.write_histogram(times.histogram(), begin, seconds, Tag::new(name))
                .expect("memory takes all bytes");
        }
    }
    String::from_utf8(text).expect("a log is text")
}

/// Replaces the characters that would terminate a tag.
fn sanitized_tag(name: &str) -> String {
    name.chars()
        .map(|one| if one == ',' || one.is_whitespace() || one.is_control() { '_' } else { one })
        .collect()
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;
    use hdrhistogram::serialization::Deserializer;
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

    use super::super::sample::report;
    use super::*;

    #[test]
    fn a_reader_finds_each_interval() {
        let text = log(&report());
        let mut found = Vec::new();
        for entry in IntervalLogIterator::new(text.as_bytes()) {
            if let LogEntry::Interval(interval) = entry.expect("it is a log") {
                let bytes = base64::Engine::decode(
                    &base64::engine::general_purpose::STANDARD,
                    interval.encoded_histogram(),
                );
                let times: Histogram<u64> = Deserializer::new()
                    .deserialize(&mut &bytes.expect("it is base64")[..])
                    .expect("it is a histogram");
                let tag = interval.tag().map(|tag| tag.as_str().to_owned());
                found.push((
                    tag,
                    interval.start_timestamp().as_millis(),
                    interval.duration().as_millis(),
                    times.len(),
                ));
            }
        }
        let watch = Some("all_events__late".to_owned());
        assert_eq!(found.len(), 3);
        assert_eq!(found[1..], [(watch.clone(), 0, 1_000, 10), (watch, 1_000, 500, 0)]);
    }
}
