//! The result of a run.
//!
//! Owns: [`Report`], from which everything that people see is made: the table, JSON, and what comes later.
//! Always true: a report that was written as JSON can be read again without a loss.
//! Not here: how it came about (`run`).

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

pub use crate::checks::Verdict;
pub use crate::load::order::Faults;
pub use distribution::Distribution;
pub use disturbances::{Disturbance, Felt, Phase, disturbances};

/// The version of the format. A reader refuses a later one.
pub const FORMAT: u32 = 1;

/// Everything that is known of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    /// The version of this format.
    pub format: u32,
    /// The name of the scenario.
    pub name: String,
    /// The text of the scenario, with which the run can be repeated.
    pub scenario: String,
    /// What was measured.
    pub servers: Vec<Server>,
    /// What it was measured with.
    pub environment: Environment,
    /// Seconds for which requests were due, without the warm-up.
    pub seconds: f64,
    /// True if the user has ended the run early. `seconds` is then less than the scenario says.
    #[serde(default)]
    pub interrupted: bool,
    /// Seconds of one interval of each `series`.
    pub interval_seconds: f64,
    /// The loads of requests, in the order of the scenario's kinds.
    pub requests: Vec<Requests>,
    /// The groups of watchers.
    pub watches: Vec<Watches>,
    /// Whether writes were kept and reads were right.
    pub verdict: Verdict,
    /// What the servers needed, if they run on the tool's machine.
    pub cost: Option<Cost>,
    /// The resident bytes of these servers at the end of each interval.
    #[serde(default)]
    pub memory: Vec<u64>,
    /// The commands of the scenario.
    pub disturbances: Vec<Disturbance>,
    /// What the disk needs by itself, if that was measured.
    #[serde(default)]
    pub disk: Option<Disk>,
    /// What the reader should know before believing the figures.
    pub warnings: Vec<String>,
}

/// One endpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Server {
    /// Host and port.
    pub endpoint: String,
    /// The version that the server says it has. Empty if it does not answer that.
    pub version: String,
    /// `etchd` or `etcd`, as its metrics show, since both say the same version. Empty if they don't show it.
    #[serde(default)]
    pub product: String,
}

impl Server {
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
pub struct Environment {
    /// The version of the tool.
    pub tool: String,
    /// Seconds since 1970 at which the run began.
    pub began: u64,
    /// The kernel of the tool's machine.
    pub kernel: String,
    /// Processors that the tool may use.
    pub processors: usize,
    /// `io_uring` or `epoll`.
    pub io: String,
    /// The part of the run for which each thread of the tool was busy, from 0 to 1.
    pub threads_busy: Vec<f64>,
    /// Connections of all threads.
    pub connections: u32,
    /// The command lines of the servers that run on the tool's machine.
    #[serde(default)]
    pub commands: Vec<String>,
}

/// What the processes of all members have used. Of one that ended meanwhile nothing is known.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cost {
    /// The number of processes.
    pub processes: usize,
    /// Microseconds of CPU time for each answered request. What watchers, ticks and compactions need is a
    /// part of it.
    pub cpu_us_per_request: f64,
    /// Seconds of CPU time.
    pub cpu_seconds: f64,
    /// Resident memory at the end.
    pub memory_bytes: u64,
    /// Bytes written to disks for each answered request, if the user of the tool may know it.
    pub written_bytes_per_request: Option<f64>,
    /// Syncs of the logs, if the servers' metrics count them.
    pub syncs: Option<u64>,
}

/// A disk's own times, measured right before and right after the load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Disk {
    /// Where the file was.
    #[serde(rename = "folder")]
    pub directory: String,
    /// The time of a write of 4 KiB with its sync.
    pub syncs: Distribution,
}

/// When the requests of a load were sent.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Loop {
    /// So many were due in a second, whatever the server did.
    Open(f64),
    /// So many were always under way.
    Closed(u32),
}

/// One load of requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Requests {
    /// The name in the scenario.
    pub name: String,
    /// The kind of the request, such as `put`.
    pub request: String,
    /// When the requests were sent.
    pub r#loop: Loop,
    /// Answers a second.
    pub per_second: f64,
    /// Requests without an answer at the end. They count in `latency` with the time up to the end.
    pub unanswered: u64,
    /// How many requests ended with each error. They do not count in `latency`.
    pub errors: BTreeMap<String, u64>,
    /// From the time at which a request was due to the end of its answer.
    pub latency: Distribution,
    /// From the time at which a request was due until it had left the tool.
    pub departure: Distribution,
    /// The part of that time before the tool had made the request. The rest may be a wait for the server.
    #[serde(default)]
    pub own_delay: Distribution,
    /// How long answers lay in the tool's sockets until they were read, of a sample.
    pub unread: Distribution,
    /// The latencies by the interval in which the request was due.
    pub series: Vec<Distribution>,
    /// The number of answers by the interval in which they came.
    #[serde(default)]
    pub arrivals: Vec<u64>,
}

/// One group of watchers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watches {
    /// The name in the scenario.
    pub name: String,
    /// The number of watchers.
    pub watchers: u32,
    /// Events that were read in a second, of all watchers together.
    pub per_second: f64,
    /// Events that slow watchers had not read at the end. They count in `delay` with the time up to the end.
    #[serde(default)]
    pub unread: u64,
    /// From the time at which a write was due to the arrival of its event at a watcher.
    pub delay: Distribution,
    /// The delays by the interval in which the write was due.
    pub series: Vec<Distribution>,
    /// The number of events by the interval in which they came.
    #[serde(default)]
    pub arrivals: Vec<u64>,
    /// Events that were missing, came again or came in the wrong order.
    pub faults: Faults,
    /// How many watches ended with each error.
    pub errors: BTreeMap<String, u64>,
}

/// Leaves three digits after the point. So short a number is the same after it was written and read.
pub fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

impl Report {
    /// False if a write, a read, a lock or an event was found to be wrong.
    pub fn is_correct(&self) -> bool {
        self.verdict.is_clean() && self.watches.iter().all(|watch| watch.faults == Faults::default())
    }

    /// Says for each load how many requests have failed or were never answered, if any. These are the first
    /// of the warnings.
    pub fn failures(&self) -> Vec<String> {
        let failures = |load: &Requests| {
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

    /// True if there were requests, and each of them has failed or was never answered.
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
    /// The text is no report, or that of a later version.
    pub fn from_json(text: &str) -> Result<Report, String> {
        let report: Report = serde_json::from_str(text).map_err(|error| error.to_string())?;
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
