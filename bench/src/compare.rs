//! Compares servers.
//!
//! Always true: servers alternate (A B A B), so that background noise affects all of them. A difference counts
//! only if it exceeds the variation between rounds. A server that fails requests does less work, so it is not
//! compared.

use std::sync::mpsc::Sender;

use serde_derive::Serialize;

use crate::report::table::number;
use crate::report::{LoadPacing, ScenarioReport};
use crate::run::{RunEvent, RunTarget, run};
use crate::scenario::Scenario;
use crate::system;

/// Fewer rounds give no useful estimate of the variance.
pub const ROUNDS_MIN: u32 = 3;

/// Servers are not compared if more than this percentage of a load's requests failed.
const FAILED_PERCENT_MAX: f64 = 1.0;

/// The 97.5 % quantiles of Student's t-distribution for 1, 2, 3, ... degrees of freedom. The last one also serves
/// for more, where it is slightly conservative.
const STUDENT: [f64; 20] = [
    12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145, 2.131,
    2.120, 2.110, 2.101, 2.093, 2.086,
];

/// A server that is compared.
pub struct ComparedServer {
    /// Its name in the results.
    pub name: String,
    /// How to reach it.
    pub target: RunTarget,
}

/// One quantity of a server, compared with the first server.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ComparisonLine {
    /// What was measured, with its unit, such as `put p99 (us)`.
    pub quantity: String,
    /// The name of the server.
    pub server: String,
    /// The median of the first server.
    pub first: f64,
    /// The median of this one.
    pub own: f64,
    /// The geometric mean of the per-round ratios to the first server. `None` if failures rule out a comparison.
    pub ratio: Option<f64>,
    /// The 95 % confidence interval of the ratio.
    pub between: Option<[f64; 2]>,
    /// True if the confidence interval excludes 1.
    pub is_different: bool,
    /// True if the user interrupted the comparison, so that it has fewer rounds than requested.
    pub interrupted: bool,
    /// What the quantity measures.
    #[serde(skip)]
    pub measure: QuantityKind,
}

/// What a number measures, which decides how a difference is worded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuantityKind {
    /// Elapsed time or CPU time.
    Time,
    /// Throughput, the only measure where higher is better.
    Rate,
    /// Bytes or a count.
    Size,
}

impl QuantityKind {
    /// The words for a better and for a worse result.
    pub fn words(self) -> [&'static str; 2] {
        if self == QuantityKind::Size { ["smaller", "larger"] } else { ["faster", "slower"] }
    }
}

impl ComparisonLine {
    /// The confidence interval of the ratio, or a dash.
    pub fn bounds(&self) -> String {
        self.between.map_or("-".to_owned(), |[low, high]| format!("{low:.2} to {high:.2}"))
    }

    /// Describes how this server differs from the first, such as `3 times slower`.
    pub fn verdict(&self) -> String {
        let Some(ratio) = self.ratio else { return "not compared".to_owned() };
        let is_worse = (ratio > 1.0) != (self.measure == QuantityKind::Rate);
        match self.is_different {
            true => format!(
                "{} times {}",
                number(ratio.max(1.0 / ratio)),
                self.measure.words()[usize::from(is_worse)]
            ),
            false => "noise".to_owned(),
        }
    }
}

/// The reports of one server, in the order of the rounds.
pub struct ServerReports {
    /// The server's name in the results.
    pub name: String,
    /// One report per completed round.
    pub reports: Vec<ScenarioReport>,
}

impl ServerReports {
    /// The percentage of a load's requests that failed or got no response, over all rounds.
    fn failed_percent(&self, load: usize) -> f64 {
        let loads = self.reports.iter().map(|report| &report.requests[load]);
        let (failed, all) = loads.fold((0, 0), |(failed, all), load| {
            let errors: u64 = load.errors.values().sum();
            (failed + errors + load.unanswered, all + errors + load.latency.count())
        });
        100.0 * failed as f64 / all.max(1) as f64
    }

    /// The rounds in which a check failed or a watch ended with an error.
    fn incorrect_rounds(&self) -> usize {
        let is_incorrect = |report: &&ScenarioReport| {
            !report.is_correct() || report.watches.iter().any(|watch| !watch.errors.is_empty())
        };
        self.reports.iter().filter(is_incorrect).count()
    }

    /// True if no round failed a check, and no load exceeds `FAILED_PERCENT_MAX`.
    fn is_comparable(&self) -> bool {
        let mut loads = 0..self.reports[0].requests.len();
        self.incorrect_rounds() == 0 && loads.all(|load| self.failed_percent(load) <= FAILED_PERCENT_MAX)
    }

    /// One sentence for each load with failed requests, one for failed checks, and one if these rule out a comparison.
    pub fn failures(&self) -> Vec<String> {
        let loads = self.reports[0].requests.iter().enumerate();
        let failed = loads.map(|(at, load)| (self.failed_percent(at), load)).filter(|(part, _)| *part > 0.0);
        let mut failures: Vec<String> = failed
            .map(|(percent, load)| format!("{} % of the requests of `{}` failed", number(percent), load.name))
            .collect();
        if let rounds @ 1.. = self.incorrect_rounds() {
            failures.push(format!("a check or a watch failed in {rounds} of {} rounds", self.reports.len()));
        }
        failures.extend((!self.is_comparable()).then(|| "not compared because of these failures".to_owned()));
        failures.iter().map(|failure| format!("{}: {failure}", self.name)).collect()
    }

    /// The value of the quantity `name` in each round; `None` if it is missing or not positive in any round.
    fn values(&self, name: &str) -> Option<Vec<f64>> {
        let value = |report| quantities(report).into_iter().find(|(own, ..)| own == name);
        self.reports.iter().map(|report| Some(value(report)?.2).filter(|value| *value > 0.0)).collect()
    }
}

/// Runs a scenario against each server in turn, `rounds` times. After an interrupt, only completed rounds count.
/// `on_report` receives the round, the server's name and the report of each run.
///
/// # Errors
/// Fails if a run fails, or if an interrupt leaves too few rounds.
pub fn compare(
    scenario: &Scenario,
    text: &str,
    contenders: &[ComparedServer],
    rounds: u32,
    events: &Sender<RunEvent>,
    mut on_report: impl FnMut(u32, &str, &ScenarioReport),
) -> Result<Vec<ServerReports>, String> {
    let mut scenario = scenario.clone();
    let mut measured: Vec<ServerReports> =
        contenders.iter().map(|one| ServerReports { name: one.name.clone(), reports: Vec::new() }).collect();
    let mut whole = 0;
    'rounds: for round in 0..rounds {
        for (contender, runs) in contenders.iter().zip(&mut measured) {
            let report = run(&scenario, text, &contender.target, events);
            if system::is_interrupted() {
                break 'rounds;
            }
            let report = report.map_err(|why| format!("{}: {why}", contender.name))?;
            on_report(round, &contender.name, &report);
            runs.reports.push(report);
        }
        // The keys exist now, so later rounds skip the fill.
        scenario.keys.values_mut().for_each(|keys| keys.fill = false);
        whole += 1;
    }
    if whole < ROUNDS_MIN {
        return Err(format!(
            "interrupted after {whole} of the {ROUNDS_MIN} rounds that a comparison requires"
        ));
    }
    measured.iter_mut().for_each(|runs| runs.reports.truncate(whole as usize));
    Ok(measured)
}

/// Compares the server `own` with the baseline `first`: one line per kind of failure, then one per quantity. If either
/// server had too many failures, no line has a ratio. `interrupted` is copied into each line.
pub fn lines(first: &ServerReports, own: &ServerReports, interrupted: bool) -> Vec<ComparisonLine> {
    let line = |quantity: String, measure, [of_first, of_own]: [f64; 2], ratio: Option<MeasuredRatio>| {
        ComparisonLine {
            quantity,
            server: own.name.clone(),
            first: of_first,
            own: of_own,
            ratio: ratio.map(|ratio| ratio.mean),
            between: ratio.and_then(|ratio| ratio.between),
            is_different: ratio.is_some_and(|ratio| ratio.is_different()),
            interrupted,
            measure,
        }
    };
    let loads = first.reports[0].requests.iter().enumerate();
    let failures = loads
        .map(|(at, load)| (format!("{} failed (%)", load.name), [first, own].map(|it| it.failed_percent(at))))
        .chain([(
            "rounds that failed a check".to_owned(),
            [first, own].map(|it| it.incorrect_rounds() as f64),
        )])
        .filter(|(_, values)| *values != [0.0; 2])
        .map(|(name, values)| line(name, QuantityKind::Size, values, None));
    let is_comparable = first.is_comparable() && own.is_comparable();
    let compared = quantities(&first.reports[0]).into_iter().filter_map(|(name, measure, _)| {
        let (first, own) = (first.values(&name)?, own.values(&name)?);
        let ratio = MeasuredRatio::of(&own, &first).filter(|_| is_comparable);
        Some(line(name, measure, [median(&first), median(&own)], ratio))
    });
    failures.chain(compared).collect()
}

/// The name, kind and value of each quantity of a run that servers are compared on.
fn quantities(report: &ScenarioReport) -> Vec<(String, QuantityKind, f64)> {
    let mut all = Vec::new();
    for load in &report.requests {
        for (name, quantile) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
            all.push((format!("{} {name} (us)", load.name), QuantityKind::Time, load.latency.at(quantile)));
        }
        // In an open loop, the scenario fixes the rate.
        if matches!(load.r#loop, LoadPacing::Closed(_)) {
            all.push((format!("{} a second", load.name), QuantityKind::Rate, load.per_second));
        }
    }
    for watch in &report.watches {
        all.push((format!("{} delay p99 (us)", watch.name), QuantityKind::Time, watch.delay.at(0.99)));
    }
    if let Some(cost) = &report.cost {
        all.push(("CPU a request (us)".to_owned(), QuantityKind::Time, cost.cpu_us_per_request));
        all.push(("memory (MiB)".to_owned(), QuantityKind::Size, cost.memory_bytes as f64 / 1_048_576.0));
        let written = cost.written_bytes_per_request;
        all.extend(written.map(|bytes| ("written a request (B)".to_owned(), QuantityKind::Size, bytes)));
    }
    all
}

/// The ratio of two servers' values over all rounds.
#[derive(Clone, Copy, Debug)]
pub struct MeasuredRatio {
    /// The geometric mean of the per-round ratios, so that the order of the servers does not matter.
    pub mean: f64,
    /// The 95 % confidence interval; `None` if there are too few rounds.
    pub between: Option<[f64; 2]>,
}

impl MeasuredRatio {
    /// The geometric mean of the per-round ratios `numerators[i] / denominators[i]`, with its confidence interval.
    /// `None` unless there are values and all are finite and positive.
    pub fn of(numerators: &[f64], denominators: &[f64]) -> Option<MeasuredRatio> {
        if numerators.is_empty()
            || !numerators.iter().chain(denominators).all(|value| value.is_finite() && *value > 0.0)
        {
            return None;
        }
        let logs: Vec<f64> =
            numerators.iter().zip(denominators).map(|(above, below)| (above / below).ln()).collect();
        let count = logs.len() as f64;
        let mean = logs.iter().sum::<f64>() / count;
        let between = (logs.len() >= ROUNDS_MIN as usize).then(|| {
            let variance = logs.iter().map(|log| (log - mean).powi(2)).sum::<f64>() / (count - 1.0);
            let spread = STUDENT[(logs.len() - 2).min(STUDENT.len() - 1)] * (variance / count).sqrt();
            [(mean - spread).exp(), (mean + spread).exp()]
        });
        Some(MeasuredRatio { mean: mean.exp(), between })
    }

    /// Returns the ratio to display and its suffix. A ratio below 1 is inverted and gets a suffix such as ` times
    /// slower`, so that a loss can't be mistaken for a small gain. Otherwise the suffix is empty.
    pub fn for_display(self, measure: QuantityKind) -> (MeasuredRatio, String) {
        if self.mean >= 1.0 {
            return (self, String::new());
        }
        let between = self.between.map(|[low, high]| [1.0 / high, 1.0 / low]);
        (MeasuredRatio { mean: 1.0 / self.mean, between }, format!(" times {}", measure.words()[1]))
    }

    /// Formats a gain with its confidence interval.
    pub fn text(self, measure: QuantityKind) -> String {
        let (shown, words) = self.for_display(measure);
        let factor = |ratio: f64| if ratio < 10.0 { format!("{ratio:.2}") } else { number(ratio) };
        let noise = if self.is_different() { "" } else { ", noise" };
        let bounds =
            shown.between.map(|[low, high]| format!(" ({} to {}{noise})", factor(low), factor(high)));
        factor(shown.mean) + &words + &bounds.unwrap_or_default()
    }

    /// True if the confidence interval excludes 1.
    pub fn is_different(&self) -> bool {
        self.between.is_some_and(|[low, high]| low > 1.0 || high < 1.0)
    }
}

/// The nearest-rank quantile, for `part` from 0 to 1. NaN if there are no values.
pub fn quantile(values: &[f64], part: f64) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let rank = (values.len() as f64 * part).ceil() as usize;
    values.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}

/// The middle value, or the mean of the two middle values.
pub fn median(values: &[f64]) -> f64 {
    // The second quantile is a quarter of a rank higher, which selects the next value only for an even count.
    (quantile(values, 0.5) + quantile(values, (0.5 + 0.25 / values.len() as f64).min(1.0))) / 2.0
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::report::sample;

    /// A server's reports with one round per rate, each with 100 responses and `errors` errors.
    pub fn runs(name: &str, rates: &[f64], errors: u64) -> ServerReports {
        let report = |rate: &f64| {
            let mut report = sample::report();
            report.watches.clear();
            let load = &mut report.requests[0];
            (load.name, load.r#loop, load.per_second) = ("put".to_owned(), LoadPacing::Closed(1), *rate);
            (load.errors, load.unanswered) = ([("busy".to_owned(), errors)].into(), 0);
            report
        };
        ServerReports { name: name.to_owned(), reports: rates.iter().map(report).collect() }
    }

    /// The comparison line for the put rate.
    fn rate(first: &ServerReports, own: &ServerReports) -> ComparisonLine {
        lines(first, own, false).into_iter().find(|line| line.quantity == "put a second").expect("a line")
    }

    #[test]
    fn values_by_their_rank() {
        assert_eq!([&[7.0][..], &[3.0, 1.0], &[9.0, 1.0, 2.0]].map(median), [7.0, 2.0, 2.0]);
        assert_eq!(quantile(&(1..=200).map(f64::from).collect::<Vec<_>>(), 0.99), 198.0);
        assert!(median(&[]).is_nan());
    }

    #[test]
    fn noise_is_no_difference() {
        let first = runs("a", &[100.0, 130.0, 90.0, 110.0, 120.0], 0);
        assert_eq!(rate(&first, &runs("b", &[105.0, 100.0, 115.0, 120.0, 95.0], 0)).verdict(), "noise");
        // The machine was slow in some rounds, but for both.
        let slow = runs("b", &[50.0, 66.0, 45.0, 55.0, 59.0], 0);
        let half = rate(&first, &slow);
        assert!(half.between.is_some_and(|[_, high]| high < 0.52), "{half:?}");
        assert_eq!((half.first, half.own, half.verdict().as_str()), (110.0, 55.0, "2 times slower"));
        assert_eq!(rate(&slow, &first).verdict(), "2 times faster");
    }

    #[test]
    fn failures_come_first_and_rule_out_a_gain() {
        let good = runs("a", &[100.0; 3], 0);
        let (few, many) = (runs("b", &[200.0; 3], 1), runs("b", &[200.0; 3], 25));
        assert_eq!(few.failures(), ["b: 0.99 % of the requests of `put` failed"]);
        assert_eq!(rate(&good, &few).verdict(), "2 times faster");
        assert_eq!(many.failures().last().expect("two"), "b: not compared because of these failures");
        for (first, own) in [(&good, &many), (&many, &good)] {
            let lines = lines(first, own, false);
            assert_eq!((lines[0].quantity.as_str(), lines[0].first + lines[0].own), ("put failed (%)", 20.0));
            assert!(lines.len() > 1 && lines.iter().all(|line| line.ratio.is_none() && !line.is_different));
        }
        let mut wrong = runs("b", &[200.0; 3], 0);
        wrong.reports[1].verdict.lost = 1;
        assert_eq!(rate(&good, &wrong).verdict(), "not compared");
    }
}
