//! The report format of etcd's `benchmark`, which scripts parse.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use etchd_stdx::time::go_duration;

use super::go;
use super::samples::{RequestSample, RequestSamples};
use crate::report::escape::printable;

/// The percentiles of the report.
const PERCENTILES: [f64; 8] = [10.0, 25.0, 50.0, 75.0, 90.0, 95.0, 99.0, 99.9];
const BUCKETS: usize = 10;
const BAR_MAX: usize = 40;

/// Formatting options for a report.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReportFormat {
    /// Whether to print numbers at full precision.
    pub is_precise: bool,
    /// If set, adds a line per second. The value is the Unix time of the run clock's zero, in nanoseconds.
    pub by_second: Option<u64>,
}

/// The requests of a run, from which the report is calculated.
pub struct RunSummary {
    /// Seconds from the first request to the last response.
    total: f64,
    samples: Vec<RequestSample>,
    errors: BTreeMap<String, u64>,
    /// Latencies in seconds, sorted.
    latencies: Vec<f64>,
}

impl RunSummary {
    /// Summarizes a run that lasted `total` nanoseconds.
    pub fn new(samples: RequestSamples, total: u64) -> RunSummary {
        let mut latencies: Vec<f64> = samples.responded.iter().map(|one| one.took as f64 / 1e9).collect();
        latencies.sort_unstable_by(f64::total_cmp);
        RunSummary {
            total: total as f64 / 1e9,
            samples: samples.responded,
            errors: samples.errors,
            latencies,
        }
    }

    /// Pairs of a percentile and its latency in seconds. The latency is 0 if there are too few requests to compute it.
    fn percentiles(&self) -> [(f64, f64); PERCENTILES.len()] {
        let mut found = PERCENTILES.map(|percentile| (percentile, 0.0));
        let (count, mut next) = (self.latencies.len() as f64, 0);
        for (number, latency) in self.latencies.iter().enumerate() {
            // As in the original, each latency serves at most one percentile.
            if next < found.len() && number as f64 * 100.0 / count >= found[next].0 {
                found[next].1 = *latency;
                next += 1;
            }
        }
        found
    }

    /// Formats the report.
    pub fn text(&self, form: ReportFormat) -> String {
        let number =
            |value: f64| if form.is_precise { go::format_shortest(value) } else { format!("{value:.4}") };
        let mut text = String::new();
        let mut add = |line: std::fmt::Arguments<'_>| text.write_fmt(line).expect("a string takes all");
        if let (Some(fastest), Some(slowest)) = (self.latencies.first(), self.latencies.last()) {
            let count = self.latencies.len() as f64;
            let average = self.latencies.iter().sum::<f64>() / count;
            let squares: f64 = self.latencies.iter().map(|one| (one - average).powi(2)).sum();
            add(format_args!("\nSummary:\n"));
            let deviation = (squares / count).sqrt();
            for (name, value) in [
                ("Total", self.total),
                ("Slowest", *slowest),
                ("Fastest", *fastest),
                ("Average", average),
                ("Stddev", deviation),
            ] {
                add(format_args!("  {name}:\t{} secs.\n", number(value)));
            }
            add(format_args!("  Requests/sec:\t{}\n", number(count / self.total)));
            add(format_args!("\nResponse time histogram:\n"));
            for (bound, count, bar) in self.histogram(*fastest, *slowest) {
                add(format_args!("  {} [{count}]\t|{}\n", number(bound), "∎".repeat(bar)));
            }
            add(format_args!("\nLatency distribution:\n"));
            for (percentile, latency) in self.percentiles().into_iter().filter(|(_, latency)| *latency > 0.0)
            {
                add(format_args!("  {percentile}% in {} secs.\n", number(latency)));
            }
            if let Some(epoch) = form.by_second {
                add(format_args!("{}\n", self.per_second_csv(epoch)));
            }
        }
        if !self.errors.is_empty() {
            add(format_args!("\nError distribution:\n"));
            for (error, count) in &self.errors {
                add(format_args!("  [{count}]\t{}\n", printable(error)));
            }
        }
        text
    }

    /// For each latency bucket: its upper bound in seconds, its number of requests, and its bar's length in characters.
    fn histogram(&self, fastest: f64, slowest: f64) -> Vec<(f64, usize, usize)> {
        let step = (slowest - fastest) / BUCKETS as f64;
        let mut bounds: Vec<f64> = (0..BUCKETS).map(|bucket| fastest + step * bucket as f64).collect();
        bounds.push(slowest);
        let mut counts = vec![0_usize; bounds.len()];
        let mut bucket = 0;
        for latency in &self.latencies {
            while *latency > bounds[bucket] && bucket < BUCKETS {
                bucket += 1;
            }
            counts[bucket] += 1;
        }
        let most = counts.iter().copied().max().unwrap_or(0).max(1);
        bounds.into_iter().zip(counts).map(|(bound, count)| (bound, count, count * BAR_MAX / most)).collect()
    }

    /// Statistics of the requests started in each second, as CSV. `epoch` is the Unix time of the run clock's zero,
    /// in nanoseconds.
    fn per_second_csv(&self, epoch: u64) -> String {
        let mut all: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for sample in &self.samples {
            all.entry((epoch + sample.began) / 1_000_000_000).or_default().push(sample.took);
        }
        let mut text = "\nSample in one second (unix latency throughput):\n\
                        UNIX-SECOND,MIN-LATENCY-MS,AVG-LATENCY-MS,MAX-LATENCY-MS,AVG-THROUGHPUT\n"
            .to_owned();
        let (first, last) = (all.keys().next().copied(), all.keys().next_back().copied());
        // Without samples, the range is empty.
        for second in first.unwrap_or(1)..=last.unwrap_or(0) {
            let took = all.get(&second).map(Vec::as_slice).unwrap_or_default();
            let average = took.iter().sum::<u64>() / (took.len() as u64).max(1);
            let [min, max] = [took.iter().min(), took.iter().max()].map(|time| time.copied().unwrap_or(0));
            let times = [min, average, max].map(|nanos| go_duration(Duration::from_nanos(nanos))).join(",");
            writeln!(text, "{second},{times},{}", took.len()).expect("a string takes all");
        }
        text
    }

    /// The result in the format of Kubernetes' perfdash.
    pub fn perfdash(&self, operation: &str) -> String {
        let [_, _, p50, _, p90, _, p99, _] =
            self.percentiles().map(|(_, seconds)| (seconds * 1e7).round() / 1e4);
        let operation = operation.to_uppercase();
        format!(
            "{{\n  \"version\": \"v1\",\n  \"dataItems\": [\n    {{\n      \"data\": {{\n        \"Perc50\": {p50},\n        \
             \"Perc90\": {p90},\n        \"Perc99\": {p99}\n      }},\n      \"labels\": {{\n        \
             \"Operation\": \"{operation}\"\n      }},\n      \"unit\": \"ms\"\n    }}\n  ]\n}}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result() -> RunSummary {
        let sample = |number: u64| RequestSample { began: number * 10_000_000, took: number * 1_000_000 };
        let responded = (1..=200).rev().map(sample).collect();
        RunSummary::new(RequestSamples { responded, errors: [("oops".to_owned(), 2)].into() }, 4_000_000_000)
    }

    /// The expected text is the original's output for the same requests.
    #[test]
    fn the_form_is_the_originals() {
        let text =
            result().text(ReportFormat { is_precise: false, by_second: Some(1_700_000_000_000_000_000) });
        let expected = "
Summary:
  Total:\t4.0000 secs.
  Slowest:\t0.2000 secs.
  Fastest:\t0.0010 secs.
  Average:\t0.1005 secs.
  Stddev:\t0.0577 secs.
  Requests/sec:\t50.0000

Response time histogram:
  0.0010 [1]\t|∎∎
  0.0209 [19]\t|∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎
  0.0408 [20]\t|∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎
";
        assert!(text.starts_with(expected), "{text}");
        let rest = "
Latency distribution:
  10% in 0.0210 secs.
  25% in 0.0510 secs.
  50% in 0.1010 secs.
  75% in 0.1510 secs.
  90% in 0.1810 secs.
  95% in 0.1910 secs.
  99% in 0.1990 secs.

Sample in one second (unix latency throughput):
UNIX-SECOND,MIN-LATENCY-MS,AVG-LATENCY-MS,MAX-LATENCY-MS,AVG-THROUGHPUT
1700000000,1ms,50ms,99ms,99
1700000001,100ms,149.5ms,199ms,100
1700000002,200ms,200ms,200ms,1


Error distribution:
  [2]\toops
";
        assert!(text.ends_with(rest), "{text}");
    }

    #[test]
    fn all_digits_and_perfdash() {
        let text = result().text(ReportFormat { is_precise: true, by_second: None });
        assert!(text.contains("Average:\t0.1005") && text.contains("  Total:\t4 secs.\n"), "{text}");
        let json: serde_json::Value =
            serde_json::from_str(&result().perfdash("txn-put")).expect("it is JSON");
        let item = &json["dataItems"][0];
        assert_eq!((&item["data"]["Perc50"], &item["labels"]["Operation"]), (&101.into(), &"TXN-PUT".into()));
    }

    #[test]
    fn no_responses_and_equal_ones() {
        assert_eq!(RunSummary::new(RequestSamples::default(), 1).text(ReportFormat::default()), "");
        let responded = vec![RequestSample { began: 0, took: 0 }; 3];
        let text = RunSummary::new(RequestSamples { responded, ..RequestSamples::default() }, 1)
            .text(ReportFormat::default());
        assert!(text.contains("  0.0000 [3]\t|∎"), "{text}");
    }
}
