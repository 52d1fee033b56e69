//! Renders a summary as lines of text.

use super::client::StatsFailure;
use super::members::MemberSample;
use super::state::MemberCondition;
use super::summary::{self, TopRow, TopSummary};
use super::text::{self, display_width, elide_middle, escape_for_terminal, pad};
use etchd_state::usage::ReportWindow;
use etchd_state::usage::messages::{LatencySummary, TopResponse};
use etchd_tool::units;

/// The keyboard shortcuts line of the live view.
pub(super) const KEYS: &str =
    "sort: c cpu  r requests  b bytes  w watches  e events   t time window   q quit";

/// The column headings, in the order of `UsageMetric`.
const MEASURE_HEADINGS: [&str; 5] = ["REQ/S", "BYTES/S", "CPU", "WATCH/S", "EVENT/S"];
/// The width of the numbers in a client's row, and in a member's row on a narrow and a wide terminal.
const ROW_COLUMNS: usize = 47;
const MEMBER_COLUMNS: [usize; 2] = [48, 79];
/// The minimum width of a wide terminal.
const WIDE: usize = 120;
/// The width of the size and quota column, between a member's name and its other numbers.
const SIZE_COLUMNS: usize = 11;
/// The prefix of a line that explains a condition.
const WARNING: &str = "! ";

/// True for the lines of a [`table`] that are headings.
pub(super) fn is_heading(line: &str) -> bool {
    ["MEMBER ", "CLIENT ", "PREFIX "].iter().any(|heading| line.starts_with(heading))
}

/// True for the lines of a [`table`] that say why a member rejects requests.
pub(super) fn is_warning(line: &str) -> bool {
    line.starts_with(WARNING)
}

/// Renders a summary to fit `width` and `height`. The lines contain no control characters.
pub(super) fn table(summary: &TopSummary<'_>, (width, height): (usize, usize)) -> Vec<String> {
    let window = match summary.choice.window {
        ReportWindow::Now => "the last few seconds",
        ReportWindow::Minute => "the last minute",
        ReportWindow::Hour => "the last hour",
    };
    let mut lines = vec![format!("etchd top: {window}, sorted by {}", summary.choice.measure_name())];
    push_member_lines(summary, width, &mut lines);
    push_notes(summary, width, &mut lines);
    lines.push(largest_prefixes_line(summary, width));
    // Each of the two sections has a blank line and a heading. Clients get half of the remaining rows, or more if
    // the prefixes need fewer.
    let rows = height.saturating_sub(lines.len() + 4);
    let clients = summary.clients.len().min(rows.saturating_sub(summary.prefixes.len()).max(rows / 2));
    let names = width.saturating_sub(ROW_COLUMNS).clamp(10, 80);
    let mut section = |heading: &str, rows: &[TopRow], shown: usize| {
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
                true => (escape_for_terminal(&row.name), units::count(row.open_watches as f64)),
                false => (text::prefix(&row.name), String::new()),
            };
            lines.push(row_line(&format!(" {}", elide_middle(&name, names - 1)), names, numbers, &open));
        }
    };
    section("CLIENT", &summary.clients, clients);
    section("PREFIX", &summary.prefixes, rows - clients);
    lines.truncate(height);
    lines.iter_mut().for_each(|line| line.truncate(text::truncate_to_width(line.trim_end(), width).len()));
    lines
}

/// Formats one row of the client or prefix table. `width` is that of the name column, and `open` is the cell for open
/// watches.
fn row_line(
    name: &str,
    width: usize,
    [requests, bytes, cores, watches, events]: [String; 5],
    open: &str,
) -> String {
    format!("{}{requests:>7}{bytes:>10}{cores:>6}{watches:>9}{events:>9}{open:>6}", pad(name, width))
}

/// A member's name, and a suffix with its role and conditions.
fn member_label(response: &MemberSample) -> (String, String) {
    let name = response.name.as_ref().filter(|name| !name.is_empty());
    let name = match (name, response.id) {
        (Some(name), _) => escape_for_terminal(name.as_bytes()),
        (None, Some(id)) if response.endpoint.is_empty() => format!("{id:x}"),
        (None, _) => escape_for_terminal(response.endpoint.as_bytes()),
    };
    let is_learner = response.state.is_some_and(|state| state.is_learner);
    let roles = [response.is_leader().then_some("leader"), is_learner.then_some("learner")];
    let words: Vec<&str> =
        roles.into_iter().flatten().chain(response.conditions().map(MemberCondition::name)).collect();
    (name, if words.is_empty() { String::new() } else { format!(" ({})", words.join(", ")) })
}

/// Adds a line for each member. A label wider than its column gets its own line, so that no condition is cut off.
fn push_member_lines(summary: &TopSummary<'_>, width: usize, lines: &mut Vec<String>) {
    let is_wide = width >= WIDE;
    let labels: Vec<_> = summary.members.iter().map(member_label).collect();
    let reports = summary.members.iter().flat_map(|response| &response.figures);
    let most_cores = reports.map(|report| report.core_nanoseconds.len()).fold(2, usize::max);
    let free = width.saturating_sub(MEMBER_COLUMNS[usize::from(is_wide)]).max(20);
    let names = labels.iter().map(|(name, words)| display_width(name) + words.len() + 2);
    let names = names.filter(|wanted| *wanted <= free * 3 / 4).fold(8, usize::max);
    let cores = (free - names).min(5 * most_cores);
    let numbers =
        |loads: &str, [log, requests, errors, reads, writes, syncs, logged, release]: [String; 8]| {
            let further =
                if is_wide { format!("{syncs:>9}{logged:>11}{release:>11}") } else { String::new() };
            format!("{loads:cores$}{log:>4}{requests:>7}{errors:>6}{reads:>10}{writes:>10}{further}")
        };
    let line =
        |label: &str, size: &str, rest: &str| format!("{}{size:SIZE_COLUMNS$}{rest}", pad(label, names));
    let headings = ["LOG", "REQ/S", "ERR/S", "READ MS", "WRITE MS", "SYNC/S", "LOGGED/S", "RELEASE"];
    lines.push(line("MEMBER", "SIZE/QUOTA", &numbers("CORES", headings.map(str::to_owned))));
    for (response, (name, words)) in summary.members.iter().zip(labels) {
        let mut label = format!(" {}{words}", elide_middle(&name, width.saturating_sub(words.len() + 1)));
        if display_width(&label) >= names {
            lines.push(std::mem::take(&mut label));
        }
        let size = response.state.map_or("?".to_owned(), |state| match state.quota_bytes {
            0 => units::short_bytes(state.size_bytes),
            quota => format!("{}/{}", units::short_bytes(state.size_bytes), units::short_bytes(quota)),
        });
        let why = match &response.figures {
            Ok(report) => {
                lines.push(line(&label, &size, &numbers(&core_loads(report, cores), member_numbers(report))));
                continue;
            }
            Err(StatsFailure::NotLocal) => "its load is shown only on its machine".to_owned(),
            Err(failure @ StatsFailure::Other(_)) if response.name.is_some() => {
                format!("{}: {failure}", escape_for_terminal(response.endpoint.as_bytes()))
            }
            Err(failure) => failure.to_string(),
        };
        let start = if response.state.is_some() { line(&label, &size, "") } else { pad(&label, names) };
        lines.extend(text::wrap(&start, &why, width));
    }
}

/// Adds one line of explanation for each condition, such as NOSPACE, that any member has, and a note if remote
/// members do not show their load.
fn push_notes(summary: &TopSummary<'_>, width: usize, lines: &mut Vec<String>) {
    for condition in MemberCondition::ALL {
        if summary.members.iter().flat_map(MemberSample::conditions).any(|had| had == condition) {
            lines.push(format!("{WARNING}{}: {}", condition.name(), condition.meaning()));
        }
    }
    if summary.members.iter().any(|response| response.figures == Err(StatsFailure::NotLocal)) {
        let note = "Members on other machines show their load only while authentication is on.";
        lines.extend(text::wrap("", note, width));
    }
}

/// The cells of a member's row, from `LOG` to `RELEASE`.
fn member_numbers(report: &TopResponse) -> [String; 8] {
    let latency = |latency: Option<LatencySummary>| match latency {
        Some(LatencySummary { p50_nanoseconds: p50, p99_nanoseconds: p99 }) => {
            format!("{}/{}", units::milliseconds(p50), units::milliseconds(p99))
        }
        None => "-".to_owned(),
    };
    [
        units::percent(summary::utilization(report, report.log_nanoseconds)),
        units::count(summary::total_rates(report)[0]),
        report.errors.map_or("?".to_owned(), |errors| units::count(summary::per_second(report, errors))),
        latency(report.reads),
        latency(report.writes),
        units::count(summary::per_second(report, report.log_writes)),
        units::bytes(summary::per_second(report, report.log_bytes)),
        if report.release.is_empty() {
            "?".to_owned()
        } else {
            elide_middle(&escape_for_terminal(report.release.as_bytes()), 10)
        },
    ]
}

/// Formats each core's load as a percentage or, if that does not fit in `width`, as one digit (tenths) per core.
fn core_loads(report: &TopResponse, width: usize) -> String {
    let loads = || report.core_nanoseconds.iter().map(|time| summary::utilization(report, *time));
    let percents = loads().map(units::percent).collect::<Vec<_>>().join(" ");
    if percents.len() < width {
        return percents;
    }
    elide_middle(
        &loads().map(|load| char::from(b'0' + (10.0 * load).min(9.0) as u8)).collect::<String>(),
        width - 1,
    )
}

/// Lists as many of the largest prefixes as fit in `width`.
fn largest_prefixes_line(summary: &TopSummary<'_>, width: usize) -> String {
    let Some(largest) = &summary.largest else { return "largest: not known".to_owned() };
    let mut line = "largest:".to_owned();
    for (prefix, bytes) in largest {
        let next =
            format!(" {} {}", elide_middle(&text::prefix(prefix), width / 2), units::bytes(*bytes as f64));
        if display_width(&line) + display_width(&next) > width {
            break;
        }
        line += &(next + ",");
    }
    if largest.is_empty() { line + " there are no keys" } else { line.trim_end_matches(',').to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::top::summary::DisplayOptions;
    use etchd_state::usage::UsageMetric;
    use etchd_state::usage::messages::{MemberState, UsageRow};

    const CHOICE: DisplayOptions =
        DisplayOptions { measure: UsageMetric::Requests, window: ReportWindow::Now };

    #[test]
    fn every_terminal_gets_printable_lines_that_fit() {
        let mut responses = summary::tests::cluster();
        responses[2].name = Some("東京".repeat(60));
        responses[2].state = Some(MemberState { has_corrupt_alarm: true, ..MemberState::default() });
        let report = responses[2].figures.as_mut().expect("it has answered");
        report.prefixes.push(UsageRow::new(format!("/{}/", "é東".repeat(40)).as_bytes(), [1, 0, 0, 0, 0]));
        let summary = TopSummary::new(&responses, None, CHOICE);
        for (width, height) in [(0, 0), (1, 1), (30, 9), (80, 23), (110, 14), (300, 90)] {
            let lines = table(&summary, (width, height));
            assert!(lines.len() <= height);
            for line in &lines {
                assert!(display_width(line) <= width && !line.contains(char::is_control), "{line:?}");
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
        let wide = lines.iter().find(|line| line.starts_with(" /é東")).expect("it is shown as it is");
        assert_eq!(display_width(wide), display_width(below("PREFIX")), "{lines:#?}");
    }

    #[test]
    fn conditions_stand_beside_the_names_and_are_explained_in_80_columns() {
        let mut responses = summary::tests::cluster();
        let well = responses[0].state.expect("it has one");
        let full = MemberState { has_no_space_alarm: true, is_disk_full: true, ..well };
        let lost = MemberState {
            leader_id: 0,
            is_learner: true,
            is_memory_full: true,
            has_corrupt_alarm: true,
            ..well
        };
        responses[1].figures = Err(StatsFailure::NotLocal);
        for (nth, (name, state)) in
            [("a", well), ("b", well), ("c", full), ("d", lost)].into_iter().enumerate()
        {
            let response = &mut responses[nth];
            response.name = Some(name.to_owned());
            response.id = Some(nth as u64 + 1);
            response.state = Some(state);
        }
        responses[4].figures = Err(StatsFailure::Other("word ".repeat(20)));
        let lines = table(&TopSummary::new(&responses, None, CHOICE), (80, 24));
        let expected = "\
MEMBER                  SIZE/QUOTA CORES    LOG  REQ/S ERR/S   READ MS  WRITE MS
 a (leader)             1.5M/2G    50% 50%   0%      0     6         -         -
 b                      1.5M/2G    its load is shown only on its machine
 c (DISK FULL, NOSPACE) 1.5M/2G    22..222   0%      0     3         -         -
 d (learner, NO LEADER, CORRUPT, MEMORY FULL)
                        1.5M/2G    etcd, which has no load statistics
 10.0.0.4:2379          word word word word word word word word word word word
                        word word word word word word word word word
! NO LEADER: no writes until a quorum of members is up and connected";
        assert_eq!(lines[1..10].join("\n"), expected);
        assert_eq!(
            lines.iter().filter(|line| is_warning(line) && line.len() < 80).count(),
            MemberCondition::ALL.len()
        );
    }
}
