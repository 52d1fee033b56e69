//! The statistics of all members, summed and sorted.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::client::StatsFailure;
use super::members::MemberSample;
use super::state::MemberCondition;
use etchd_state::usage::messages::{LatencySummary, SizeResponse, TopResponse, UsageRow};
use etchd_state::usage::{ReportWindow, UsageMetric, prefixes, printable};

/// The measures and their names, with the default first. A name's first letter is its shortcut in the live view.
pub(super) const MEASURES: [(UsageMetric, &str); 5] = [
    (UsageMetric::Time, "cpu"),
    (UsageMetric::Requests, "requests"),
    (UsageMetric::Bytes, "bytes"),
    (UsageMetric::Watches, "watches"),
    (UsageMetric::Events, "events"),
];

/// How many of the largest prefixes are shown.
const LARGEST: usize = 5;

/// The sort order and time window that the user selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DisplayOptions {
    pub(super) measure: UsageMetric,
    pub(super) window: ReportWindow,
}

impl DisplayOptions {
    /// The name of the metric by which rows are sorted.
    pub(super) fn measure_name(self) -> &'static str {
        MEASURES.iter().find(|(measure, _)| *measure == self.measure).map_or("", |(_, name)| name)
    }
}

/// A client or a prefix, summed over all members.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct TopRow {
    pub(super) name: Vec<u8>,
    /// The per-second rate of each measure.
    pub(super) rates: [f64; 5],
    pub(super) open_watches: u64,
}

/// Everything that `etchd top` displays.
pub(super) struct TopSummary<'a> {
    pub(super) choice: DisplayOptions,
    pub(super) members: &'a [MemberSample],
    pub(super) clients: Vec<TopRow>,
    pub(super) prefixes: Vec<TopRow>,
    /// The largest prefixes and their bytes, if they are known.
    pub(super) largest: Option<Vec<(&'a [u8], u64)>>,
}

impl<'a> TopSummary<'a> {
    /// Sums the client and prefix statistics of all members, counting each member once, and ranks them by the chosen
    /// metric.
    pub(super) fn new(
        responses: &'a [MemberSample],
        sizes: Option<&'a SizeResponse>,
        choice: DisplayOptions,
    ) -> TopSummary<'a> {
        // Several endpoints may lead to the same member.
        let mut seen = BTreeSet::new();
        let reports: Vec<&TopResponse> = responses
            .iter()
            .flat_map(|response| &response.figures)
            .filter(|report| seen.insert(report.member_id))
            .collect();
        let open =
            |row: &TopRow| if choice.measure == UsageMetric::Watches { row.open_watches as f64 } else { 0.0 };
        let weight = |row: &TopRow| row.rates[choice.measure as usize] + open(row);
        let mut clients = sum_rows_by_name(&reports, |report| &report.clients);
        clients.sort_by(|a, b| weight(b).total_cmp(&weight(a)));
        let prefixes = sum_rows_by_name(&reports, |report| &report.prefixes);
        let largest = |sizes: &'a SizeResponse| {
            sizes.largest().iter().take(LARGEST).map(|row| (&row.prefix[..], row.bytes)).collect()
        };
        TopSummary {
            choice,
            members: responses,
            clients,
            prefixes: prefixes::most_informative(&prefixes, |row| &row.name, weight)
                .into_iter()
                .cloned()
                .collect(),
            largest: sizes.map(largest),
        }
    }

    /// The JSON output.
    pub(super) fn json(&self) -> Value {
        let row = |label: &str, row: &TopRow| {
            let mut object = rates_json(row.rates);
            object[label] = printable(&row.name).into();
            if label == "client" {
                object["open_watches"] = row.open_watches.into();
            }
            object
        };
        let size = |(prefix, bytes): &(&[u8], u64)| json!({ "prefix": printable(prefix), "bytes": bytes });
        json!({
            "window": ReportWindow::ALL[self.choice.window as usize].1,
            "sort": self.choice.measure_name(),
            "members": self.members.iter().map(member_json).collect::<Value>(),
            "clients": self.clients.iter().map(|client| row("client", client)).collect::<Value>(),
            "prefixes": self.prefixes.iter().map(|prefix| row("prefix", prefix)).collect::<Value>(),
            "largest": self.largest.as_ref().map(|largest| largest.iter().map(size).collect::<Value>()),
        })
    }
}

/// Sums the reports' rows by name, as per-second rates. The result is sorted by name.
fn sum_rows_by_name(reports: &[&TopResponse], rows: impl Fn(&TopResponse) -> &Vec<UsageRow>) -> Vec<TopRow> {
    let mut sums: BTreeMap<&[u8], TopRow> = BTreeMap::new();
    for report in reports {
        for row in rows(report) {
            let sum = sums
                .entry(&row.name)
                .or_insert_with(|| TopRow { name: row.name.clone(), ..TopRow::default() });
            sum.rates.iter_mut().zip(row.per_second(report.nanoseconds)).for_each(|(sum, rate)| *sum += rate);
            sum.open_watches = sum.open_watches.saturating_add(row.open_watches);
        }
    }
    sums.into_values().collect()
}

/// The per-second rates of all of a member's clients together: requests, bytes, CPU, watches and events.
pub(super) fn total_rates(report: &TopResponse) -> [f64; 5] {
    report.total.as_ref().map_or([0.0; 5], |total| total.per_second(report.nanoseconds))
}

/// The utilization, from 0 to 1, of a thread that was busy for `nanoseconds` of the report's time window.
pub(super) fn utilization(report: &TopResponse, nanoseconds: u64) -> f64 {
    (nanoseconds as f64 / report.nanoseconds.max(1) as f64).min(1.0)
}

/// Converts a count over the report's window to a per-second rate.
pub(super) fn per_second(report: &TopResponse, count: u64) -> f64 {
    count as f64 * 1e9 / report.nanoseconds.max(1) as f64
}

fn rates_json([requests, bytes, cores, watches, events]: [f64; 5]) -> Value {
    json!({
        "requests_per_second": requests,
        "bytes_per_second": bytes,
        "cores": cores,
        "watches_per_second": watches,
        "events_per_second": events,
    })
}

/// One member's JSON object: its identity, its state, and its statistics or the error.
fn member_json(response: &MemberSample) -> Value {
    let mut object = match &response.figures {
        Ok(report) => figures_json(report),
        Err(StatsFailure::IsEtcd) => json!({ "server": "etcd" }),
        Err(failure) => json!({ "error": failure.to_string() }),
    };
    object["endpoint"] = response.endpoint.as_str().into();
    if let Some(id) = response.id {
        object["id"] = format!("{id:x}").into();
    }
    if let Some(name) = &response.name {
        object["name"] = printable(name.as_bytes()).into();
    }
    if response.figures.is_ok() || response.state.is_some() {
        object["is_leader"] = response.is_leader().into();
    }
    if let Some(state) = &response.state {
        object["is_learner"] = state.is_learner.into();
        object["size_bytes"] = state.size_bytes.into();
        object["quota_bytes"] = (state.quota_bytes > 0).then_some(state.quota_bytes).into();
        object["troubles"] = response.conditions().map(MemberCondition::name).collect();
    }
    object
}

/// A member's load statistics as JSON.
fn figures_json(report: &TopResponse) -> Value {
    let seconds = |nanoseconds: u64| nanoseconds as f64 / 1e9;
    let latency = |latency: LatencySummary| json!({ "p50": seconds(latency.p50_nanoseconds), "p99": seconds(latency.p99_nanoseconds) });
    json!({
        "server": "etchd",
        "release": Some(&report.release).filter(|release| !release.is_empty()),
        "window_seconds": seconds(report.nanoseconds),
        "core_loads": report.core_nanoseconds.iter().map(|time| utilization(report, *time)).collect::<Value>(),
        "log": {
            "load": utilization(report, report.log_nanoseconds),
            "writes_per_second": per_second(report, report.log_writes),
            "bytes_per_second": per_second(report, report.log_bytes),
        },
        "read_seconds": report.reads.map(latency),
        "write_seconds": report.writes.map(latency),
        "errors_per_second": report.errors.map(|errors| per_second(report, errors)),
        "total": rates_json(total_rates(report)),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use etchd_state::usage::messages::MemberState;

    /// Two members, one of them at two addresses, an etcd, and a server that fails.
    pub(crate) fn cluster() -> Vec<MemberSample> {
        let member = |member_id: u64, seconds: u64, requests: [u64; 2]| TopResponse {
            member_id,
            member_name: format!("m{member_id}\x1b[2J"),
            errors: Some(6),
            state: Some(MemberState {
                leader_id: 1,
                size_bytes: 3 << 19,
                quota_bytes: 2 << 30,
                ..MemberState::default()
            }),
            is_leader: member_id == 1,
            nanoseconds: seconds * 1_000_000_000,
            core_nanoseconds: vec![500_000_000; 1 << (3 * member_id - 2)],
            clients: vec![
                UsageRow::new(b"modest", [requests[0], 9, 0, 0, 0]),
                UsageRow { open_watches: 1, ..UsageRow::new(b"user:hog\n", [requests[1], 0, 0, 0, 0]) },
            ],
            prefixes: vec![
                UsageRow::new(b"/a/", [10, 0, 0, 0, 0]),
                UsageRow::new(&[b"/a/\x07", &[b'x'; 200][..], b"/"].concat(), [9, 0, 0, 0, 0]),
            ],
            ..TopResponse::default()
        };
        let responses = vec![
            Ok(member(1, 1, [30, 20])),
            Ok(member(1, 1, [30, 20])),
            Ok(member(2, 2, [0, 40])),
            Err(StatsFailure::IsEtcd),
            Err(StatsFailure::Other("no\r\u{9b}".into())),
        ];
        responses
            .into_iter()
            .zip(0..)
            .map(|(figures, host)| MemberSample::new(&format!("10.0.0.{host}:2379"), figures, None))
            .collect()
    }

    #[test]
    fn rates_are_added_over_the_members_and_sorted_by_the_chosen_measure() {
        let mut responses = cluster();
        responses[2].state.as_mut().expect("it has one").is_disk_full = true;
        let json = |measure| {
            TopSummary::new(&responses, None, DisplayOptions { measure, window: ReportWindow::Now }).json()
        };
        let by_requests = json(UsageMetric::Requests);
        assert_eq!(by_requests["clients"][0]["client"], "user:hog\\n");
        assert_eq!(by_requests["clients"][0]["requests_per_second"], 40.0);
        assert_eq!(by_requests["prefixes"].as_array().map(Vec::len), Some(1));
        assert_eq!(by_requests["members"][2]["core_loads"][0], 0.25);
        assert_eq!(by_requests["members"][2]["errors_per_second"], 3.0);
        assert_eq!(by_requests["members"][2]["troubles"], json!(["DISK FULL"]));
        assert_eq!(by_requests["members"][2]["quota_bytes"], 2_u64 << 30);
        assert_eq!(by_requests["members"][0]["is_leader"], true);
        assert_eq!(by_requests["members"][3], json!({ "endpoint": "10.0.0.3:2379", "server": "etcd" }));
        assert_eq!(json(UsageMetric::Bytes)["clients"][0]["client"], "modest");
        assert_eq!(json(UsageMetric::Watches)["clients"][0]["open_watches"], 2);
    }
}
