//! The metrics about the heaviest clients and prefixes of the last minute.
//!
//! Each family has a few series, distinguished by a `rank` label. Names are added as labels only for a scraper
//! that may see them.

use prometheus::proto::MetricType;

use super::{MetricFamilies, gauge};
use etchd_state::usage::messages::UsageRow;
use etchd_state::usage::{ReportWindow, UsageMetric, UsageStats, prefixes, printable};
use etchd_stdx::limits::usage::NAMES_KEPT;
use etchd_stdx::time::Monotonic;

/// How many clients and prefixes `/metrics` shows for each measure.
const NAMES_IN_METRICS: usize = 5;

/// The name suffix and the description of a measure's families.
fn describe(measure: UsageMetric) -> (&'static str, &'static str) {
    match measure {
        UsageMetric::Requests => ("requests_per_second", "Requests per second"),
        UsageMetric::Bytes => ("bytes_per_second", "Bytes received and sent per second"),
        UsageMetric::Time => ("cores", "Estimated CPU cores used"),
        UsageMetric::Watches => ("watches_per_second", "Watches created per second"),
        UsageMetric::Events => ("events_per_second", "Watch events sent per second"),
    }
}

/// Renders the usage metrics as Prometheus text, with client names and key prefixes as labels only if `show_names`.
pub fn render(usage_stats: &UsageStats, show_names: bool, now: Monotonic) -> String {
    collect(usage_stats, show_names, now).encode()
}

/// Builds the families for the top clients and prefixes, and for the load of the cores and the WAL. Without
/// `show_names`, the top series have only their rank as a label.
pub(super) fn collect(usage_stats: &UsageStats, show_names: bool, now: Monotonic) -> MetricFamilies {
    let (report, mut families) =
        (usage_stats.report(ReportWindow::Minute, NAMES_KEPT, now), MetricFamilies::default());
    for measure in UsageMetric::ALL {
        let (name, what) = describe(measure);
        let weight = |row: &UsageRow| row.per_second(report.nanoseconds)[measure as usize];
        let clients = prefixes::most_informative(&report.clients, |_| b"", weight);
        let keys = prefixes::most_informative(&report.prefixes, |row| &row.name, weight);
        for (label, rows) in [("client", clients), ("prefix", keys)] {
            let series = rows.iter().take(NAMES_IN_METRICS).zip(1..).map(|(row, rank): (_, u32)| {
                let (name, rank) = (printable(&row.name), rank.to_string());
                let labels = [(label, name.as_str()), ("rank", rank.as_str())];
                gauge(&labels[usize::from(!show_names)..], weight(row))
            });
            let help = format!(
                "{what} over the last minute, by {label}. Only the top {NAMES_IN_METRICS} are exported."
            );
            families.add(&format!("etchd_{label}_{name}"), &help, MetricType::GAUGE, series);
        }
    }
    let share = |nanoseconds: u64| nanoseconds as f64 / report.nanoseconds as f64;
    let cores = report.core_nanoseconds.iter().zip(0..);
    let cores = cores.map(|(time, core): (_, u32)| gauge(&[("core", &core.to_string())], share(*time)));
    families.add(
        "etchd_core_load",
        "Fraction of the last minute in which an event loop was busy.",
        MetricType::GAUGE,
        cores,
    );
    let help = "Fraction of the last minute in which a WAL write was in flight.";
    families.gauge("etchd_log_load", help, share(report.log_nanoseconds));
    families
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use etchd_state::usage::PeriodCounters;

    #[test]
    fn series_are_few_and_names_are_escaped_or_left_out() {
        let (usage_stats, now, mut period) = (UsageStats::default(), Monotonic(0), PeriodCounters::default());
        (1..50).for_each(|client| period.clients.add(format!("c{client}").as_bytes(), &[client, 0, 0, 0, 0]));
        period.prefixes.add(b"a\n\x1b\"/", &[7, 0, 0, 0, 0]);
        usage_stats.add(0, Duration::ZERO, period, &[], now);
        let series = |show_names| -> Vec<String> {
            render(&usage_stats, show_names, now)
                .lines()
                .filter(|line| line.contains("rank="))
                .map(str::to_owned)
                .collect()
        };
        let named = series(true);
        assert_eq!(named.len(), NAMES_IN_METRICS + 1);
        assert!(
            named.contains(&"etchd_client_requests_per_second{client=\"c49\",rank=\"1\"} 49".to_owned()),
            "{named:?}"
        );
        assert_eq!(
            named[NAMES_IN_METRICS],
            r#"etchd_prefix_requests_per_second{prefix="a\\n\\x1b\\\"/",rank="1"} 7"#
        );
        let unnamed = series(false);
        assert_eq!(unnamed[0], "etchd_client_requests_per_second{rank=\"1\"} 49");
        assert_eq!(unnamed[NAMES_IN_METRICS], "etchd_prefix_requests_per_second{rank=\"1\"} 7");
    }
}
