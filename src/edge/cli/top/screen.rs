//! Lays a summary out in lines of text.

use super::summary::{self, Row, Summary};
use super::units::{self, fit};
use etchd_state::usage::messages::{Latency, TopResponse};
use etchd_state::usage::{Window, printable};

/// The line of the live view that names its keys.
pub(super) const KEYS: &str =
    "sort: c cpu  r requests  b bytes  w watches  e events   t time window   q quit";

/// The headings of the measures, in their order.
const MEASURE_HEADINGS: [&str; 5] = ["REQ/S", "BYTES/S", "CPU", "WATCH/S", "EVENT/S"];
/// Columns of the numbers of a client, and those of a member without and with the further ones of a wide terminal.
const ROW_COLUMNS: usize = 47;
const MEMBER_COLUMNS: [usize; 2] = [35, 55];
/// Columns from which on a terminal counts as wide.
const WIDE: usize = 110;

/// True for the lines of a [`table`] that are headings.
pub(super) fn is_heading(line: &str) -> bool {
    ["MEMBER ", "CLIENT ", "PREFIX "].iter().any(|heading| line.starts_with(heading))
}

/// The lines of a summary, for so many columns and lines. They consist of printable ASCII.
pub(super) fn table(summary: &Summary<'_>, (width, height): (usize, usize)) -> Vec<String> {
    let window = match summary.choice.window {
        Window::Now => "the last seconds",
        Window::Minute => "the last minute",
        Window::Hour => "the last hour",
    };
    let mut lines = vec![format!("etchd top: {window}, sorted by {}", summary.choice.measure_name())];
    members(summary, width, &mut lines);
    lines.push(largest(summary, width));
    let rows = height.saturating_sub(lines.len() + 4);
    let clients = summary.clients.len().min(rows.saturating_sub(summary.prefixes.len()).max(rows / 2));
    let names = width.saturating_sub(ROW_COLUMNS).clamp(10, 80);
    let mut section = |heading: &str, rows: &[Row], shown: usize| {
        let is_client = heading == "CLIENT";
        let mut headings = MEASURE_HEADINGS.map(str::to_owned);
        headings[summary.choice.measure as usize].insert(0, '*');
        lines
            .extend([String::new(), row_line(heading, names, headings, if is_client { "OPEN" } else { "" })]);
        for row in rows.iter().take(shown) {
            let [requests, bytes, cores, watches, events] = row.rates;
            let numbers = [
                units::count(requests),
                units::bytes(bytes),
                units::percent(cores),
                units::count(watches),
                units::count(events),
            ];
            let (name, open) = match is_client {
                true => (printable(&row.name), units::count(row.open_watches as f64)),
                false => (units::prefix(&row.name), String::new()),
            };
            lines.push(row_line(&format!(" {}", fit(&name, names - 1)), names, numbers, &open));
        }
    };
    section("CLIENT", &summary.clients, clients);
    section("PREFIX", &summary.prefixes, rows - clients);
    lines.truncate(height);
    lines.iter_mut().for_each(|line| line.truncate(line.trim_end().len().min(width)));
    lines
}

fn row_line(
    name: &str,
    width: usize,
    [requests, bytes, cores, watches, events]: [String; 5],
    open: &str,
) -> String {
    format!("{name:width$}{requests:>7}{bytes:>10}{cores:>6}{watches:>9}{events:>9}{open:>6}")
}

fn members(summary: &Summary<'_>, width: usize, lines: &mut Vec<String>) {
    let is_wide = width >= WIDE;
    let name = |(endpoint, answer): &(&str, &Result<TopResponse, _>)| match answer {
        Ok(report) => format!(
            "{}{}",
            printable(report.member_name.as_bytes()),
            if report.is_leader { " (leader)" } else { "" }
        ),
        Err(_) => printable(endpoint.as_bytes()),
    };
    let free = width.saturating_sub(MEMBER_COLUMNS[usize::from(is_wide)]).max(20);
    let names =
        summary.members.iter().map(|member| name(member).len() + 3).fold(8, usize::max).min(free * 3 / 5);
    let most_cores = summary
        .members
        .iter()
        .flat_map(|(_, answer)| *answer)
        .map(|report| report.core_nanoseconds.len())
        .max();
    let cores = (free - names).min(5 * most_cores.unwrap_or(0).max(2));
    let line = |name: &str, loads: &str, [log, requests, reads, writes, syncs, logged]: [String; 6]| {
        let further = if is_wide { format!("{syncs:>9}{logged:>11}") } else { String::new() };
        format!("{name:names$}{loads:cores$}{log:>5}{requests:>7}{reads:>11}{writes:>12}{further}")
    };
    lines.push(line(
        "MEMBER",
        "CORES",
        ["LOG", "REQ/S", "READ MS", "WRITE MS", "SYNC/S", "LOGGED/S"].map(str::to_owned),
    ));
    for member in &summary.members {
        let name = format!(" {}", fit(&name(member), names - 2));
        lines.push(match member.1 {
            Ok(report) => line(&name, &core_loads(report, cores), member_numbers(report)),
            Err(failure) => format!("{name:names$}{failure}"),
        });
    }
}

fn member_numbers(report: &TopResponse) -> [String; 6] {
    let latency = |latency: Option<Latency>| match latency {
        Some(Latency { p50_nanoseconds: p50, p99_nanoseconds: p99 }) => {
            format!("{}/{}", units::milliseconds(p50), units::milliseconds(p99))
        }
        None => "-".to_owned(),
    };
    [
        units::percent(summary::load(report, report.log_nanoseconds)),
        units::count(summary::total_rates(report)[0]),
        latency(report.reads),
        latency(report.writes),
        units::count(summary::per_second(report, report.log_writes)),
        units::bytes(summary::per_second(report, report.log_bytes)),
    ]
}

/// The load of each core in percent. Where that is too wide, it is one digit for each core, in tenths.
fn core_loads(report: &TopResponse, width: usize) -> String {
    let loads = || report.core_nanoseconds.iter().map(|time| summary::load(report, *time));
    let percents = loads().map(units::percent).collect::<Vec<_>>().join(" ");
    if percents.len() < width {
        return percents;
    }
    fit(&loads().map(|load| char::from(b'0' + (10.0 * load).min(9.0) as u8)).collect::<String>(), width - 1)
}

fn largest(summary: &Summary<'_>, width: usize) -> String {
    let Some(largest) = &summary.largest else { return "largest: not known".to_owned() };
    let mut line = "largest:".to_owned();
    for (prefix, bytes) in largest {
        let next = format!(" {} {}", fit(&units::prefix(prefix), width / 2), units::bytes(*bytes as f64));
        if line.len() + next.len() > width {
            break;
        }
        line += &(next + ",");
    }
    if largest.is_empty() { line + " there are no keys" } else { line.trim_end_matches(',').to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::top::summary::Choice;
    use etchd_state::usage::Measure;

    #[test]
    fn every_terminal_gets_printable_lines_that_fit() {
        let (endpoints, answers) = summary::tests::cluster();
        let summary = Summary::new(
            &endpoints,
            &answers,
            None,
            Choice { measure: Measure::Requests, window: Window::Now },
        );
        for (width, height) in [(0, 0), (1, 1), (30, 9), (80, 23), (110, 14), (300, 90)] {
            let lines = table(&summary, (width, height));
            assert!(lines.len() <= height);
            for line in &lines {
                assert!(
                    line.len() <= width && line.bytes().all(|byte| (b' '..=b'~').contains(&byte)),
                    "{line:?}"
                );
            }
        }
        let lines = table(&summary, (80, 23));
        let below = |heading: &str| {
            &lines[1 + lines.iter().position(|line| line.starts_with(heading)).expect("it is there")]
        };
        assert_eq!(
            below("CLIENT").split_whitespace().collect::<Vec<_>>(),
            ["user:hog\\n", "40", "0", "B", "0%", "0", "0", "2"]
        );
        assert!(below("PREFIX").starts_with(" /a/\\x07xxx"), "{lines:#?}");
        assert!(
            lines.iter().any(|line| line.contains("10.0.0.3:2379") && line.contains("etcd,")),
            "{lines:#?}"
        );
        assert_eq!(lines.iter().filter(|line| is_heading(line)).count(), 3);
    }
}
