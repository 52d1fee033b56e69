//! The report as a table for the terminal.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::escape::printable;
use super::{Disturbance, LatencyDistribution, LoadPacing, ResourceUsage, ScenarioReport, WatchViolations};

const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

/// Renders the table.
pub fn table(report: &ScenarioReport) -> String {
    let failures = report.failures();
    let mut lines: Vec<String> = failures.iter().map(|failure| format!("warning: {failure}")).collect();
    lines.push(row("", "a second", QUANTILES.map(|(name, _)| name.to_owned())));
    for load in &report.requests {
        let how = match load.r#loop {
            LoadPacing::Open(rate) => format!("open loop, {} /s", number(rate)),
            LoadPacing::Closed(concurrency) => format!("closed loop, {concurrency} at once"),
        };
        lines.push(row(
            &format!("{} ({how})", load.name),
            &number(load.per_second),
            quantile_cells(&load.latency),
        ));
        lines.push(row("  made late by", "", quantile_cells(&load.own_delay)));
        lines.push(row("  left late by", "", quantile_cells(&load.departure)));
        lines.push(row("  answers lay unread for", "", quantile_cells(&load.unread)));
        if load.unanswered > 0 {
            lines.push(format!("  {} requests were never answered", load.unanswered));
        }
        push_error_lines(&load.errors, &mut lines);
    }
    for watch in &report.watches {
        let name = format!("{} (delay at {} watchers)", watch.name, watch.watchers);
        lines.push(row(&name, &number(watch.per_second), quantile_cells(&watch.delay)));
        if watch.unread > 0 {
            let unread = number(watch.unread as f64);
            lines.push(format!("  {unread} events were not read by the end, and are timed up to then"));
        }
        let WatchViolations { missing, repeated, disordered } = watch.faults;
        if watch.faults != WatchViolations::default() {
            lines.push(format!(
                "  events: {missing} missing, {repeated} repeated, {disordered} in the wrong order"
            ));
        }
        push_error_lines(&watch.errors, &mut lines);
    }
    if let Some(disk) = &report.disk {
        lines.push(row("a durable write of the disk", "", quantile_cells(&disk.syncs)));
    }
    if let Some(cost) = &report.cost {
        lines.push(self::resource_usage_text(cost));
    }
    for one in &report.disturbances {
        push_disturbance_lines(one, &mut lines);
    }
    let verdict = &report.verdict;
    lines.push(format!(
        "{} acknowledged writes read back: {} lost, {} altered\n{} operations on sampled keys: {} contradictions",
        number(verdict.writes as f64),
        verdict.lost,
        verdict.altered,
        number(verdict.operations as f64),
        verdict.contradictions
    ));
    if verdict.shared_locks > 0 {
        lines.push(format!("{} times two clients held the same lock", verdict.shared_locks));
    }
    lines.extend(verdict.examples.iter().map(|text| format!("  {}", printable(text))));
    lines.extend(
        report
            .warnings
            .iter()
            .filter(|one| !failures.contains(one))
            .map(|warning| format!("warning: {warning}")),
    );
    lines.join("\n") + "\n"
}

fn resource_usage_text(cost: &ResourceUsage) -> String {
    let mut text = format!(
        "servers ({} processes): {} CPU a request, {} MiB of memory",
        cost.processes,
        time(cost.cpu_us_per_request),
        number(cost.memory_bytes as f64 / 1_048_576.0)
    );
    if let Some(bytes) = cost.written_bytes_per_request {
        write!(text, ",\n  {} bytes written a request", number(bytes)).expect("a string takes all");
    }
    if let Some(syncs) = cost.syncs {
        write!(text, ", {} syncs", number(syncs as f64)).expect("a string takes all");
    }
    text
}

/// Appends a fault command's outcome, and each load's latencies before, during and after it.
fn push_disturbance_lines(one: &Disturbance, lines: &mut Vec<String>) {
    lines.push(format!(
        "at {:.1} s: {}   ({}, took {})",
        one.began,
        printable(&one.command),
        one.result,
        time(one.took * 1e6)
    ));
    for felt in &one.felt {
        for (name, phase) in [("before", &felt.before), ("during", &felt.during), ("after", &felt.after)] {
            let failures = match phase.failures {
                0 => String::new(),
                count => format!(", {} failed", number(count as f64)),
            };
            let count = number(phase.latency.count() as f64);
            let name = format!("  {} {name}: {count} requests{failures}", felt.name);
            lines.push(row(&name, "", quantile_cells(&phase.latency)));
        }
    }
}

fn push_error_lines(errors: &BTreeMap<String, u64>, lines: &mut Vec<String>) {
    // Error texts come from the server, and may contain terminal control sequences.
    lines.extend(errors.iter().map(|(text, count)| format!("  {count} x {}", printable(text))));
}

/// Formats one table row: a name, a rate, and the five percentile `cells`.
fn row(name: &str, rate: &str, cells: [String; 5]) -> String {
    // A name that is too long gets a line of its own, so that the table fits into 80 columns.
    let (above, name) =
        if name.chars().count() > 29 { (format!("{name}\n"), "") } else { (String::new(), name) };
    let mut line = format!("{above}{name:<29} {rate:>9}");
    for cell in cells {
        write!(line, " {cell:>7}").expect("a string takes all");
    }
    line
}

/// Formats the time at each of `QUANTILES`, or dashes if there are no samples.
fn quantile_cells(times: &LatencyDistribution) -> [String; 5] {
    QUANTILES.map(|(_, quantile)| if times.count() == 0 { "-".to_owned() } else { time(times.at(quantile)) })
}

/// Formats a time with three significant digits and a unit.
pub fn time(microseconds: f64) -> String {
    let (value, unit) = match microseconds {
        ..1e3 => (microseconds, "us"),
        ..1e6 => (microseconds / 1e3, "ms"),
        _ => (microseconds / 1e6, "s"),
    };
    let digits = if value < 10.0 { 2 } else { usize::from(value < 100.0) };
    format!("{value:.digits$} {unit}")
}

/// Formats a number with at least three significant digits and thousands separators, without trailing fractional
/// zeros.
pub fn number(value: f64) -> String {
    if value < 100.0 {
        let places = (2.0 - value.abs().log10().floor()).clamp(1.0, 9.0) as usize;
        return format!("{value:.places$}").trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_stand_first_and_the_table_fits_a_terminal() {
        let mut report = super::super::sample::report();
        report.requests[0].name = "put".to_owned();
        report.warnings = report.failures();
        let table = table(&report);
        assert!(table.starts_with("warning: 3 of 103 requests of `put` failed"), "{table}");
        assert_eq!(table.lines().nth(1), Some("warning: 1 of 103 requests of `put` were never answered"));
        assert!(
            table.lines().all(|line| line.len() <= 80) && table.matches("warning").count() == 2,
            "{table}"
        );
    }

    #[test]
    fn numbers_for_people() {
        assert_eq!(
            [0.5, 7.0, 999.4, 1_000.0, 1_234_567.0].map(number),
            ["0.5", "7", "999", "1,000", "1,234,567"]
        );
        assert_eq!(
            [0.0, 1e-6, 0.05, 0.1 + 0.2, 1.25, 10.0, 12.34, 99.99].map(number),
            ["0", "0.000001", "0.05", "0.3", "1.25", "10", "12.3", "100"]
        );
        assert_eq!(
            [1.234, 56.78, 999.0, 1_500.0, 2e6].map(time),
            ["1.23 us", "56.8 us", "999 us", "1.50 ms", "2.00 s"]
        );
    }
}
