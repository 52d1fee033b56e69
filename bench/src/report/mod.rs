//! The result of a run.
//!
//! Owns: [`ScenarioReport`], from which every output format is rendered, such as the table and JSON.
//! Always true: a report round-trips through JSON without loss.
//! Not here: how it is measured (`run`).

mod chart;
mod distribution;
mod disturbances;
pub mod escape;
pub mod hdrlog;
pub mod html;
pub mod names;
#[cfg(test)]
pub(crate) mod sample;
pub mod table;

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};

pub use crate::checks::ConsistencyVerdict;
pub use crate::load::order::WatchViolations;
pub use distribution::LatencyDistribution;
pub use disturbances::{Disturbance, DisturbanceImpact, PhaseLatencies, disturbances};

/// The format version. A reader rejects later ones.
pub const FORMAT: u32 = 1;

/// The full results of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScenarioReport {
    /// The version of this format.
    pub format: u32,
    /// The name of the scenario.
    pub name: String,
    /// The text of the scenario, with which the run can be repeated.
    pub scenario: String,
    /// The servers that were measured.
    pub servers: Vec<EndpointReport>,
    /// The load generator's machine and settings.
    pub environment: RunEnvironment,
    /// Seconds for which requests were due, without the warm-up.
    pub seconds: f64,
    /// True if the user interrupted the run. `seconds` is then less than the scenario specifies.
    #[serde(default)]
    pub interrupted: bool,
    /// The interval length of each `series`, in seconds.
    pub interval_seconds: f64,
    /// The loads of requests, in the order of the scenario's kinds.
    pub requests: Vec<RequestReport>,
    /// The groups of watchers.
    pub watches: Vec<WatchReport>,
    /// The results of the correctness checks.
    pub verdict: ConsistencyVerdict,
    /// The servers' resource usage, if they run on the tool's machine.
    pub cost: Option<ResourceUsage>,
    /// The resident bytes of these servers at the end of each interval.
    #[serde(default)]
    pub memory: Vec<u64>,
    /// The commands of the scenario.
    pub disturbances: Vec<Disturbance>,
    /// The raw disk latency, if it was measured.
    #[serde(default)]
    pub disk: Option<DiskLatencies>,
    /// Caveats about the figures.
    pub warnings: Vec<String>,
}

/// One endpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EndpointReport {
    /// Host and port.
    pub endpoint: String,
    /// The version that the server reports. Empty if it rejects the status call.
    pub version: String,
    /// `etchd` or `etcd`, detected from the metrics because both report the same version. Empty if unknown.
    #[serde(default)]
    pub product: String,
}

impl EndpointReport {
    /// The product and the version, as far as they are known.
    pub fn title(&self) -> String {
        match (self.product.as_str(), self.version.as_str()) {
            (_, "") => "unknown version".to_owned(),
            ("", version) => version.to_owned(),
            ("etcd", version) => format!("etcd {version}"),
            (product, version) => format!("{product}, as etcd {version}"),
        }
    }
}

/// The machine and the settings of the tool.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunEnvironment {
    /// The version of the tool.
    pub tool: String,
    /// The run's start, as a Unix time in seconds.
    pub began: u64,
    /// The kernel of the tool's machine.
    pub kernel: String,
    /// The number of CPUs that the tool may use.
    pub processors: usize,
    /// `io_uring` or `epoll`.
    pub io: String,
    /// The fraction of the run for which each of the tool's threads was busy.
    pub threads_busy: Vec<f64>,
    /// The total number of connections.
    pub connections: u32,
    /// The command lines of the servers that run on the tool's machine.
    #[serde(default)]
    pub commands: Vec<String>,
}

/// The resource usage of all members' processes. A process that exited during the run is omitted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResourceUsage {
    /// The number of processes.
    pub processes: usize,
    /// Microseconds of CPU time per successful request, including the work for watchers, ticks and compactions.
    pub cpu_us_per_request: f64,
    /// Seconds of CPU time.
    pub cpu_seconds: f64,
    /// Resident memory at the end.
    pub memory_bytes: u64,
    /// Bytes written to disk per successful request, if the tool's user may read that counter.
    pub written_bytes_per_request: Option<f64>,
    /// WAL fsyncs, if the servers' metrics count them.
    pub syncs: Option<u64>,
}

/// Raw disk latencies, measured right before and right after the load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskLatencies {
    /// The directory of the test file.
    #[serde(rename = "folder")]
    pub directory: String,
    /// The latency of a 4 KiB write and its sync.
    pub syncs: LatencyDistribution,
}

/// How a load's requests were paced.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoadPacing {
    /// An open loop with this many requests per second, regardless of responses.
    Open(f64),
    /// A closed loop with this many requests in flight.
    Closed(u32),
}

/// One load of requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestReport {
    /// The name in the scenario.
    pub name: String,
    /// The kind of the request, such as `put`.
    pub request: String,
    /// How the requests were paced.
    pub r#loop: LoadPacing,
    /// Responses per second.
    pub per_second: f64,
    /// Requests without a response at the end. They count in `latency`, with their time until the end.
    pub unanswered: u64,
    /// How many requests ended with each error. They do not count in `latency`.
    pub errors: BTreeMap<String, u64>,
    /// The time from when a request was due to the end of its response.
    pub latency: LatencyDistribution,
    /// The time from when a request was due until it was sent.
    pub departure: LatencyDistribution,
    /// The part of `departure` before the tool built the request. The rest may be backpressure from the server.
    #[serde(default)]
    pub own_delay: LatencyDistribution,
    /// How long a sample of responses waited in the tool's socket buffers before being read.
    pub unread: LatencyDistribution,
    /// The latencies by the interval in which the request was due.
    pub series: Vec<LatencyDistribution>,
    /// The number of responses, by the interval in which they arrived.
    #[serde(default)]
    pub arrivals: Vec<u64>,
}

/// One group of watchers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchReport {
    /// The name in the scenario.
    pub name: String,
    /// The number of watchers.
    pub watchers: u32,
    /// Events read per second, across all watchers.
    pub per_second: f64,
    /// Events that slow watchers had not read at the end. They count in `delay` with the time up to the end.
    #[serde(default)]
    pub unread: u64,
    /// From the time at which a write was due to the arrival of its event at a watcher.
    pub delay: LatencyDistribution,
    /// The delays by the interval in which the write was due.
    pub series: Vec<LatencyDistribution>,
    /// The number of events, by the interval in which they arrived.
    #[serde(default)]
    pub arrivals: Vec<u64>,
    /// Missing, duplicate and out-of-order events.
    pub faults: WatchViolations,
    /// How many watches ended with each error.
    pub errors: BTreeMap<String, u64>,
}

/// Rounds to three decimals, so that the number round-trips through JSON.
pub fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

impl ScenarioReport {
    /// False if any check of writes, reads, locks or events failed.
    pub fn is_correct(&self) -> bool {
        self.verdict.is_clean() && self.watches.iter().all(|watch| watch.faults == WatchViolations::default())
    }

    /// One warning for each load with failed requests, and one for each load with requests that got no response.
    pub fn failures(&self) -> Vec<String> {
        let failures = |load: &RequestReport| {
            let failed: u64 = load.errors.values().sum();
            let kinds =
                [(failed, "failed (excluded from latencies)"), (load.unanswered, "were never answered")];
            kinds.map(|(part, what)| {
                let [shown, all] =
                    [part, failed + load.latency.count()].map(|count| table::number(count as f64));
                (part > 0).then(|| format!("{shown} of {all} requests of `{}` {what}", load.name))
            })
        };
        self.requests.iter().flat_map(failures).flatten().collect()
    }

    /// True if there were requests, and all of them failed or got no response.
    pub fn has_only_failures(&self) -> bool {
        !self.failures().is_empty()
            && self.requests.iter().all(|load| load.latency.count() == load.unanswered)
    }

    /// Writes the report as JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("a report has only texts as keys") + "\n"
    }

    /// Reads a report that was written as JSON.
    ///
    /// # Errors
    /// The text is not a report, or has a later format version.
    pub fn from_json(text: &str) -> Result<ScenarioReport, String> {
        let report: ScenarioReport = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if report.format > FORMAT {
            return Err(format!(
                "the report has format {}, but this version supports format {FORMAT}",
                report.format
            ));
        }
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn requests_without_a_response_are_no_success() {
        let mut report = super::sample::report();
        assert!(!report.has_only_failures());
        report.requests[0].unanswered = report.requests[0].latency.count();
        assert!(report.has_only_failures());
    }
}
