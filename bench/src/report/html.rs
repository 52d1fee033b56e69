//! The result as one page, which needs no other file and no script.

use std::fmt::Write;

use etchd_stdx::time::timestamp;

use super::chart::{ChartAxis, ChartLine, draw, legend};
use super::escape::escape;
use super::table::{number, time};
use super::{
    LatencyDistribution, LoadPacing, PhaseLatencies, RequestReport, ScenarioReport, WatchReport,
    WatchViolations,
};
use crate::compare::{self, ServerReports};

const STYLE: &str = include_str!("page.css");
const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];
/// Points per decade of the quantile axis.
const POINTS_PER_DECADE: f64 = 40.0;

/// The measurements of one load or one group of watchers.
struct ReportSection<'a> {
    name: &'a str,
    how: String,
    per_second: f64,
    times: &'a LatencyDistribution,
    series: &'a [LatencyDistribution],
    arrivals: &'a [u64],
}

impl<'a> From<&'a RequestReport> for ReportSection<'a> {
    fn from(load: &'a RequestReport) -> ReportSection<'a> {
        let how = match load.r#loop {
            LoadPacing::Open(rate) => format!("open loop, {} per second", number(rate)),
            LoadPacing::Closed(count) => format!("closed loop, {count} in flight"),
        };
        let (per_second, times, series) = (load.per_second, &load.latency, &load.series);
        ReportSection { name: &load.name, how, per_second, times, series, arrivals: &load.arrivals }
    }
}

impl<'a> From<&'a WatchReport> for ReportSection<'a> {
    fn from(watch: &'a WatchReport) -> ReportSection<'a> {
        let how = format!("event delay, {} watchers", number(watch.watchers.into()));
        let (per_second, times, series) = (watch.per_second, &watch.delay, &watch.series);
        ReportSection { name: &watch.name, how, per_second, times, series, arrivals: &watch.arrivals }
    }
}

/// One section for each load, and then one for each group of watchers.
fn report_sections(report: &ScenarioReport) -> Vec<ReportSection<'_>> {
    report
        .requests
        .iter()
        .map(ReportSection::from)
        .chain(report.watches.iter().map(ReportSection::from))
        .collect()
}

/// Renders the report as an HTML page.
pub fn html(report: &ScenarioReport) -> String {
    let title = if report.name.is_empty() { "Benchmark result" } else { &report.name };
    let parts = report_sections(report);
    let sections = [
        warnings_section(&report.warnings),
        latency_table(&parts),
        format!(
            "<section class=\"large\"><h2>Latency by percentile</h2>{}<p class=\"note\">Each line ends with its \
             slowest request.</p></section>",
            percentile_chart(parts.iter().map(|part| (part.name, part.times)))
        ),
        format!("<h2>Over time</h2>{}", time_series_charts(report, &parts)),
        disturbances_section(report),
        errors_section(report),
        checks_section(report),
        generator_overhead_section(report),
        setup_section("Setup", report),
    ];
    let servers = report.servers.iter().map(|server| format!("{} ({})", server.endpoint, server.title()));
    let (seconds, date) = (number(report.seconds), date(report.environment.began));
    page(title, &format!("{seconds} s on {date} at {}", servers.collect::<Vec<_>>().join(", ")), &sections)
}

/// Renders a comparison as an HTML page. The first of `measured` is the baseline.
pub fn comparison(title: &str, measured: &[ServerReports], lines: &[compare::ComparisonLine]) -> String {
    let mut notes: Vec<String> = measured.iter().flat_map(ServerReports::failures).collect();
    notes.extend(lines.iter().any(|line| line.interrupted).then(|| "The run was interrupted.".to_owned()));
    for runs in measured {
        for (round, report) in (1..).zip(&runs.reports) {
            notes.extend(report.warnings.iter().map(|text| format!("{}, round {round}: {text}", runs.name)));
        }
    }
    let mut sections = vec![warnings_section(&notes)];
    let first = escape(&measured[0].name);
    for ServerReports { name, .. } in &measured[1..] {
        let rows = lines.iter().filter(|line| line.server == *name).map(|line| {
            vec![escape(&line.quantity), number(line.first), number(line.own), line.bounds(), line.verdict()]
        });
        let name = escape(name);
        let table = table(&["", &first, &name, "ratio (95 %)", "verdict"], rows);
        sections.push(format!(
            "<section><h2>{name} compared with {first}</h2>{table}<p class=\"note\">The servers ran in turn. Values \
             are medians across rounds. The verdict is the geometric mean of the per-round ratios.</p></section>"
        ));
    }
    let report = &measured[0].reports[0];
    let charts = report_sections(report).into_iter().enumerate().map(|(at, part)| {
        let of_all_rounds = |runs: &ServerReports| {
            let rounds =
                runs.reports.iter().map(|report| report_sections(report)[at].times.histogram().clone());
            LatencyDistribution::sum(&rounds.collect::<Vec<_>>())
        };
        let times: Vec<LatencyDistribution> = measured.iter().map(of_all_rounds).collect();
        let chart = percentile_chart(measured.iter().map(|runs| runs.name.as_str()).zip(&times));
        format!(
            "<figure><figcaption>{} <small>{}</small></figcaption>{chart}</figure>",
            escape(part.name),
            part.how
        )
    });
    sections.push(format!(
        "<section><h2>Latency by percentile</h2><div class=\"charts\">{}</div><p class=\"note\">The charts combine \
         all rounds, and exclude failed requests.</p></section>",
        charts.collect::<String>()
    ));
    let setup =
        |runs: &ServerReports| setup_section(&format!("{}, first round", runs.name), &runs.reports[0]);
    sections.extend(measured.iter().map(setup));
    let (rounds, seconds) = (measured[0].reports.len(), number(report.seconds));
    let about = format!("{rounds} rounds of {seconds} s per server, on {}", date(report.environment.began));
    page(if title.is_empty() { "Comparison" } else { title }, &about, &sections)
}

/// Wraps HTML `sections` in a page. `title` and `about` are plain text.
fn page(title: &str, about: &str, sections: &[String]) -> String {
    // The CSP blocks all scripts and external resources, in case some text was not escaped.
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta name=\"color-scheme\" content=\"light dark\">\n<title>{title}</title>\n<style>\n{STYLE}</style>\n</head>\n\
         <body>\n<header><h1>{title}</h1>\n<p>{}</p></header>\n<main>\n{}\n</main>\n</body>\n</html>\n",
        escape(about),
        sections.join("\n"),
        title = escape(title),
    )
}

/// Formats a Unix time in seconds as a UTC date and time.
pub fn date(seconds: u64) -> String {
    timestamp(std::time::Duration::from_secs(seconds)).strftime("%F %H:%M UTC").to_string()
}

/// The section that lists the warnings; empty if there are none.
fn warnings_section(warnings: &[String]) -> String {
    if warnings.is_empty() {
        return String::new();
    }
    let lines = warnings.iter().map(|warning| format!("<li>{}</li>", escape(warning)));
    format!(
        "<section class=\"warning\"><h2>Read this first</h2><ul>{}</ul></section>",
        lines.collect::<String>()
    )
}

/// Builds a table whose first column holds row headers. `names` and the cells must already be escaped.
fn table(names: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut html = "<div class=\"wide\"><table><thead><tr>".to_owned();
    names.iter().for_each(|name| write!(html, "<th>{name}</th>").expect("a string takes all"));
    html.push_str("</tr></thead><tbody>");
    for row in rows {
        html.push_str("<tr>");
        for (at, cell) in row.iter().enumerate() {
            let element = if at == 0 { "th" } else { "td" };
            write!(html, "<{element}>{cell}</{element}>").expect("a string takes all");
        }
        html.push_str("</tr>");
    }
    html + "</tbody></table></div>"
}

/// Formats the time at each of `QUANTILES`, or dashes if there are no samples.
fn quantile_cells(times: &LatencyDistribution) -> impl Iterator<Item = String> {
    QUANTILES.map(|(_, at)| if times.count() == 0 { "–".to_owned() } else { time(times.at(at)) }).into_iter()
}

/// The HTML section with a row of rate and latency percentiles for each of `parts`.
fn latency_table(parts: &[ReportSection<'_>]) -> String {
    let rows = parts.iter().map(|part| {
        let name = format!("{} <small>{}</small>", escape(part.name), part.how);
        [name, number(part.per_second)].into_iter().chain(quantile_cells(part.times)).collect()
    });
    let names = ["", "a second", "p50", "p90", "p99", "p99.9", "max"];
    format!(
        "<section><h2>Latency</h2>{}<p class=\"note\">Latency is measured from each request's \
         scheduled time, so it includes all queueing. In a closed loop, a request is scheduled when \
         the previous response arrives. A stalled server then receives fewer requests, so its \
         percentiles look better than they are.</p></section>",
        table(&names, rows)
    )
}

/// A chart with a line for each named distribution, and its legend.
fn percentile_chart<'a>(named: impl Iterator<Item = (&'a str, &'a LatencyDistribution)>) -> String {
    let (names, all): (Vec<&str>, Vec<&LatencyDistribution>) =
        named.filter(|(_, times)| times.count() > 0).unzip();
    let x = ChartAxis::quantiles(all.iter().map(|times| times.count()).max().unwrap_or(0));
    let y = ChartAxis::times(all.iter().flat_map(|times| [times.at(0.0), times.at(1.0)]));
    let lines = all.iter().map(|times| {
        let last = (times.count() as f64).log10();
        let places = (0..(last * POINTS_PER_DECADE) as u32).map(|at| f64::from(at) / POINTS_PER_DECADE);
        let mut line: ChartLine =
            places.map(|place| Some((place, times.at(1.0 - 10_f64.powf(-place))))).collect();
        line.push(Some((last, times.at(1.0))));
        line
    });
    legend(&names) + &draw("Latency by percentile", &x, &y, &lines.collect::<Vec<_>>(), &[], &[])
}

/// Charts over time: the latency and the rate of each load and watcher group, and the servers' memory if it was
/// sampled.
fn time_series_charts(report: &ScenarioReport, parts: &[ReportSection<'_>]) -> String {
    let mut html = "<div class=\"charts\">".to_owned();
    let intervals = (report.seconds / report.interval_seconds).ceil() as usize;
    let begin = |at: usize| at as f64 * report.interval_seconds;
    let end = |at: usize| begin(at + 1).min(report.seconds);
    let x = ChartAxis::numbers(report.seconds, " s");
    let marks: Vec<f64> = report.disturbances.iter().map(|one| one.began).collect();
    for part in parts {
        let found = |at: usize| part.series.get(at).filter(|times| times.count() > 0);
        let y = ChartAxis::times(
            (0..intervals).filter_map(found).flat_map(|times| [times.at(0.5), times.at(0.99), times.at(1.0)]),
        );
        let lines = [0.5, 0.99, 1.0].map(|quantile| {
            let point = |at| found(at).map(|times| ((begin(at) + end(at)) / 2.0, times.at(quantile)));
            (0..intervals).map(point).collect::<ChartLine>()
        });
        let rate = |at| part.arrivals.get(at).copied().unwrap_or(0) as f64 / (end(at) - begin(at)).max(1e-9);
        let hints: Vec<_> = (0..intervals)
            .map(|at| {
                let span = format!(
                    "{} to {} s: {} per second",
                    number(begin(at)),
                    number(end(at)),
                    number(rate(at))
                );
                let more = found(at).map(|times| {
                    format!(
                        "\np50 {}\np99 {}\nmax {}",
                        time(times.at(0.5)),
                        time(times.at(0.99)),
                        time(times.at(1.0))
                    )
                });
                (begin(at), end(at), span + &more.unwrap_or_default())
            })
            .collect();
        let rates: ChartLine =
            (0..intervals).map(|at| Some(((begin(at) + end(at)) / 2.0, rate(at)))).collect();
        let rate_axis = ChartAxis::numbers((0..intervals).map(rate).fold(0.0, f64::max), "");
        let name = escape(part.name);
        write!(
            html,
            "<figure><figcaption>{name} <small>{}</small></figcaption>{}{}<p class=\"key\">responses \
             per second</p>{}</figure>",
            part.how,
            legend(&["p50", "p99", "max"]),
            draw(&format!("{}: latency over time", part.name), &x, &y, &lines, &hints, &marks),
            draw(&format!("{}: rate over time", part.name), &x, &rate_axis, &[rates], &hints, &marks),
        )
        .expect("a string takes all");
    }
    if !report.memory.is_empty() {
        let mebibytes = report.memory.iter().map(|bytes| *bytes as f64 / 1_048_576.0);
        let y = ChartAxis::numbers(mebibytes.clone().fold(0.0, f64::max), "");
        let line = mebibytes.enumerate().map(|(at, value)| Some((end(at), value))).collect();
        let chart = draw("Server memory over time", &x, &y, &[line], &[], &marks);
        html += &format!("<figure><figcaption>Server memory <small>MiB</small></figcaption>{chart}</figure>");
    }
    html + "</div><p class=\"note\">Latencies are plotted at the request's scheduled time, and responses are \
     counted on arrival. A dashed vertical line marks a command. Hover over a chart to see an \
     interval's values.</p>"
}

/// The section on client latencies before, during and after each fault command; empty if there was none.
fn disturbances_section(report: &ScenarioReport) -> String {
    let mut html = String::new();
    for one in &report.disturbances {
        let rows = one.felt.iter().flat_map(|felt| {
            let row = |when: &str, phase: &PhaseLatencies| {
                let name = format!("{} <small>{when}</small>", escape(&felt.name));
                let counts = [phase.latency.count(), phase.failures].map(|count| number(count as f64));
                [name].into_iter().chain(counts).chain(quantile_cells(&phase.latency)).collect()
            };
            [row("before", &felt.before), row("during", &felt.during), row("after", &felt.after)]
        });
        let names = ["", "answered", "failed", "p50", "p90", "p99", "p99.9", "max"];
        write!(
            html,
            "<h3>At {} s</h3><pre>{}</pre><p class=\"note\">{}, after {}. Its effects are counted from {} to {} s.</p>{}",
            number(one.began),
            escape(&one.command),
            escape(&one.result),
            time(one.took * 1e6),
            number(one.during[0]),
            number(one.during[1]),
            table(&names, rows)
        )
        .expect("a string takes all");
    }
    if html.is_empty() { html } else { format!("<section><h2>Commands during the run</h2>{html}</section>") }
}

/// The section with the results of the consistency checks.
fn checks_section(report: &ScenarioReport) -> String {
    let verdict = &report.verdict;
    let locks = match verdict.shared_locks {
        0 => String::new(),
        count => format!(" {} times two clients held the same lock.", number(count as f64)),
    };
    let examples = verdict.examples.iter().map(|text| format!("<li>{}</li>", escape(text)));
    format!(
        "<section><h2>Correctness</h2><p>{} acknowledged writes were read back at the end: {} lost, {} altered. {} operations \
         on sampled keys were checked for linearizability: {} contradictions.{locks}</p><ul>{}</ul></section>",
        number(verdict.writes as f64),
        number(verdict.lost as f64),
        number(verdict.altered as f64),
        number(verdict.operations as f64),
        number(verdict.contradictions as f64),
        examples.collect::<String>()
    )
}

/// The section that lists errors, missing responses and watch violations.
fn errors_section(report: &ScenarioReport) -> String {
    let mut rows = Vec::new();
    let mut add = |name: &str, count: u64, what: String| {
        if count > 0 {
            rows.push(vec![escape(name), number(count as f64), what]);
        }
    };
    for load in &report.requests {
        add(&load.name, load.unanswered, "requests received no response".to_owned());
        load.errors.iter().for_each(|(text, count)| add(&load.name, *count, escape(text)));
    }
    for watch in &report.watches {
        let WatchViolations { missing, repeated, disordered } = watch.faults;
        add(
            &watch.name,
            watch.unread,
            "events were still unread at the end; their delay is measured up to then".to_owned(),
        );
        add(&watch.name, missing, "events were missing".to_owned());
        add(&watch.name, repeated, "events were duplicated".to_owned());
        add(&watch.name, disordered, "events arrived out of order".to_owned());
        watch.errors.iter().for_each(|(text, count)| add(&watch.name, *count, escape(text)));
    }
    let watched =
        if report.watches.is_empty() { "" } else { ", and every event arrived exactly once and in order" };
    let found = if rows.is_empty() {
        format!("<p>Every request succeeded{watched}.</p>")
    } else {
        table(&["", "how many", "what"], rows.into_iter()).replacen("<table>", "<table class=\"texts\">", 1)
    };
    format!("<section><h2>Errors</h2>{found}</section>")
}

/// The section on the delays that the tool itself added, and on how busy its threads were.
fn generator_overhead_section(report: &ScenarioReport) -> String {
    let rows = report.requests.iter().flat_map(|load| {
        let row = |what: &str, of: &LatencyDistribution| {
            [format!("{} <small>{what}</small>", escape(&load.name))]
                .into_iter()
                .chain(quantile_cells(of))
                .collect()
        };
        [
            row("made late by", &load.own_delay),
            row("left late by", &load.departure),
            row("answers lay unread for", &load.unread),
        ]
    });
    let busy = report.environment.threads_busy.iter().map(|busy| format!("{:.0} %", busy * 100.0));
    format!(
        "<section><h2>Load generator overhead</h2>{}<p class=\"note\">These delays are included in \
         the latencies above. If they are a significant share, the results also reflect the tool or \
         its machine. Only a request that was created on time but sent late was waiting for the \
         server. The tool's threads were busy for {} of the time.</p></section>",
        table(&["", "p50", "p90", "p99", "p99.9", "max"], rows),
        busy.collect::<Vec<_>>().join(", ")
    )
}

/// Describes the tool, its machine, the servers, their resource usage, the disk and the scenario.
fn setup_section(heading: &str, report: &ScenarioReport) -> String {
    let environment = &report.environment;
    let mut rows = vec![
        ("Tool", escape(&environment.tool)),
        ("Kernel", format!("Linux {}", escape(&environment.kernel))),
        ("Processors", environment.processors.to_string()),
        (
            "Load",
            format!(
                "{} connections, {} threads on {}",
                environment.connections,
                environment.threads_busy.len(),
                escape(&environment.io)
            ),
        ),
    ];
    for server in &report.servers {
        rows.push(("Server", format!("{} {}", escape(&server.endpoint), escape(&server.title()))));
    }
    rows.extend(environment.commands.iter().map(|command| ("Command", escape(command))));
    if let Some(cost) = &report.cost {
        let mebibytes = number(cost.memory_bytes as f64 / 1_048_576.0);
        let mut text = format!(
            "{} processes, {} CPU per request, {mebibytes} MiB of memory",
            cost.processes,
            time(cost.cpu_us_per_request)
        );
        if let Some(bytes) = cost.written_bytes_per_request {
            write!(text, ", {} bytes written per request", number(bytes)).expect("a string takes all");
        }
        if let Some(syncs) = cost.syncs {
            write!(text, ", {} syncs", number(syncs as f64)).expect("a string takes all");
        }
        rows.push(("Cost", text));
    }
    rows.push((
        "Disk",
        match &report.disk {
            None => "not measured; use --disk FOLDER".to_owned(),
            Some(disk) => format!(
                "{}: a durable 4 KiB write took {} at p50 and {} at p99",
                escape(&disk.directory),
                time(disk.syncs.at(0.5)),
                time(disk.syncs.at(0.99))
            ),
        },
    ));
    let rows = rows.into_iter().map(|(name, value)| format!("<dt>{name}</dt><dd>{value}</dd>"));
    format!(
        "<section><h2>{}</h2><dl>{}</dl><details><summary>Scenario</summary><pre>{}</pre></details></section>",
        escape(heading),
        rows.collect::<String>(),
        escape(&report.scenario)
    )
}

#[cfg(test)]
mod tests {
    use super::super::sample::{EVIL, report};
    use super::*;

    #[test]
    fn texts_stay_texts() {
        let page = html(&report());
        assert!(!page.contains("<script") && !page.contains("\" onload"), "{page}");
        // Name (title, heading, chart and its labels), scenario, server, errors, disk, example and warning.
        assert!(page.matches(&escape(EVIL)).count() >= 10);
    }

    #[test]
    fn a_comparison_shows_failures_first_and_then_charts_and_conditions() {
        let measured =
            [("a", 0), (EVIL, 25)].map(|(name, errors)| compare::tests::runs(name, &[9.0; 3], errors));
        let page = comparison("", &measured, &compare::lines(&measured[0], &measured[1], false));
        let order = ["3 rounds of 1.5 s", "20 % of the requests", "<table>", "<svg", "Linux 6.1", "Scenario"];
        let places = order.map(|text| page.find(text).unwrap_or_else(|| panic!("{text}: {page}")));
        assert!(places.is_sorted() && !page.contains("<script") && !page.contains("times faster"), "{page}");
    }

    #[test]
    fn the_page_has_what_was_measured() {
        let page = html(&report());
        for text in [
            "2023-11-14 22:13 UTC",
            "<td>99.0 ms</td>",
            "events were missing",
            "events were still unread",
            "at p50 and",
            "requests received no response",
            "(etchd, as etcd ",
            "Server memory",
        ] {
            assert!(page.contains(text), "{text}: {page}");
        }
        // The second interval is half a second long, and empty.
        assert!(page.contains("<title>1 to 1.5 s: 0 per second</title>"), "{page}");
        for element in ["section", "table", "figure", "svg", "div", "p", "pre", "dl"] {
            let (begins, ends) = (format!("<{element}"), format!("</{element}>"));
            let begins = page
                .match_indices(&begins)
                .filter(|(at, _)| page[at + begins.len()..].starts_with([' ', '>']));
            assert_eq!(begins.count(), page.matches(&ends).count(), "{element}");
        }
    }
}
