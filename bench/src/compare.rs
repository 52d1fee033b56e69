//! Servers side by side.
//!
//! Always true: servers take turns (A B A B), so that what the machine does meanwhile meets all of them. A
//! difference counts only if it is larger than what the rounds differ by.

use std::sync::mpsc::Sender;

use serde_derive::Serialize;

use crate::report::{Loop, Report};
use crate::run::{News, Target, run};
use crate::scenario::Scenario;
use crate::system;

/// Fewer rounds say nothing about their spread.
pub const ROUNDS_MIN: u32 = 3;

/// The 97.5 % quantiles of Student's distribution with 1, 2, 3 and so on degrees of freedom. The last one
/// stands for more, for which it is a little too careful.
const STUDENT: [f64; 20] = [
    12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145, 2.131,
    2.120, 2.110, 2.101, 2.093, 2.086,
];

/// A server that is compared.
pub struct Contender {
    /// What the result calls it.
    pub name: String,
    /// Where it is.
    pub target: Target,
}

/// One measured quantity of a server beside the first one.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Line {
    /// What was measured, with its unit, such as `put p99 (us)`.
    pub quantity: String,
    /// The name of the server.
    pub server: String,
    /// The median of the first server.
    pub first: f64,
    /// The median of this one.
    pub own: f64,
    /// The mean ratio of this one to the first, round by round.
    pub ratio: f64,
    /// The bounds between which the true ratio is with a probability of 95 %.
    pub between: [f64; 2],
    /// True if 1 is outside of the bounds.
    pub is_different: bool,
    /// True if the user has ended the comparison early, so that it has fewer rounds than were asked for.
    pub interrupted: bool,
}

impl Line {
    /// Says whether the servers differ.
    pub fn verdict(&self) -> &'static str {
        if self.is_different { "different" } else { "noise" }
    }
}

/// Runs a scenario against each server in turn, in so many rounds. After an interrupt the whole rounds count.
///
/// # Errors
/// Says which run was not possible, and why, or that an interrupt has left too few rounds.
pub fn compare(
    scenario: &Scenario,
    text: &str,
    contenders: &[Contender],
    rounds: u32,
    news: &Sender<News>,
    mut look: impl FnMut(u32, &str, &Report),
) -> Result<Vec<Line>, String> {
    let mut scenario = scenario.clone();
    let mut measured: Vec<Vec<Vec<(String, f64)>>> = vec![Vec::new(); contenders.len()];
    let mut whole = 0;
    'rounds: for round in 0..rounds {
        for (contender, rounds) in contenders.iter().zip(&mut measured) {
            let report = run(&scenario, text, &contender.target, news);
            if system::is_interrupted() {
                break 'rounds;
            }
            let report = report.map_err(|why| format!("{}: {why}", contender.name))?;
            look(round, &contender.name, &report);
            rounds.push(quantities(&report));
        }
        // They are there from now on.
        scenario.keys.values_mut().for_each(|keys| keys.fill = false);
        whole += 1;
    }
    if whole < ROUNDS_MIN {
        return Err(format!(
            "interrupted after {whole} of the {ROUNDS_MIN} rounds that a comparison requires"
        ));
    }
    measured.iter_mut().for_each(|rounds| rounds.truncate(whole as usize));
    let mut lines = Vec::new();
    for (name, _) in &measured[0][0] {
        let values = |rounds: &[Vec<(String, f64)>]| -> Option<Vec<f64>> {
            let value = |round: &Vec<(String, f64)>| {
                round
                    .iter()
                    .find(|(own, _)| own == name)
                    .map(|(_, value)| *value)
                    .filter(|value| *value > 0.0)
            };
            rounds.iter().map(value).collect()
        };
        let Some(first) = values(&measured[0]) else { continue };
        for (contender, own) in contenders.iter().zip(&measured).skip(1) {
            if let Some(own) = values(own) {
                let line = line(name, &contender.name, &first, &own);
                lines.extend(line.map(|line| Line { interrupted: whole < rounds, ..line }));
            }
        }
    }
    Ok(lines)
}

/// What is compared of a run, by name.
fn quantities(report: &Report) -> Vec<(String, f64)> {
    let mut all = Vec::new();
    for load in &report.requests {
        for (name, quantile) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
            all.push((format!("{} {name} (us)", load.name), load.latency.at(quantile)));
        }
        // In an open loop, the rate is what the scenario says.
        if matches!(load.r#loop, Loop::Closed(_)) {
            all.push((format!("{} a second", load.name), load.per_second));
        }
    }
    for watch in &report.watches {
        all.push((format!("{} delay p99 (us)", watch.name), watch.delay.at(0.99)));
    }
    if let Some(cost) = &report.cost {
        all.push(("CPU a request (us)".to_owned(), cost.cpu_us_per_request));
        all.push(("memory (MiB)".to_owned(), cost.memory_bytes as f64 / 1_048_576.0));
        all.extend(cost.written_bytes_per_request.map(|bytes| ("written a request (B)".to_owned(), bytes)));
    }
    all
}

/// The ratio of two servers' values over all rounds.
#[derive(Clone, Copy, Debug)]
pub struct Ratio {
    /// The mean of the rounds' ratios. It is that of their logarithms, so that it does not matter which
    /// server is the first.
    pub mean: f64,
    /// The bounds between which the true ratio is with a probability of 95 %; `None` if the rounds are too
    /// few.
    pub between: Option<[f64; 2]>,
}

impl Ratio {
    /// Divides the values round by round; `None` unless all are above 0.
    pub fn of(above: &[f64], below: &[f64]) -> Option<Ratio> {
        if above.is_empty() || !above.iter().chain(below).all(|value| value.is_finite() && *value > 0.0) {
            return None;
        }
        let logs: Vec<f64> = above.iter().zip(below).map(|(above, below)| (above / below).ln()).collect();
        let count = logs.len() as f64;
        let mean = logs.iter().sum::<f64>() / count;
        let between = (logs.len() >= ROUNDS_MIN as usize).then(|| {
            let variance = logs.iter().map(|log| (log - mean).powi(2)).sum::<f64>() / (count - 1.0);
            let spread = STUDENT[(logs.len() - 2).min(STUDENT.len() - 1)] * (variance / count).sqrt();
            [(mean - spread).exp(), (mean + spread).exp()]
        });
        Some(Ratio { mean: mean.exp(), between })
    }

    /// True if 1 is outside of the bounds.
    pub fn is_different(&self) -> bool {
        self.between.is_some_and(|[low, high]| low > 1.0 || high < 1.0)
    }
}

/// The value that this part of all values is not above, from 0 to 1. It is NaN if there are none.
pub fn quantile(values: &[f64], part: f64) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let rank = (values.len() as f64 * part).ceil() as usize;
    values.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}

/// The value in the middle, or the mean of the two that are there.
pub fn median(values: &[f64]) -> f64 {
    (quantile(values, 0.5) + quantile(values, (0.5 + 0.25 / values.len() as f64).min(1.0))) / 2.0
}

fn line(quantity: &str, server: &str, first: &[f64], own: &[f64]) -> Option<Line> {
    let ratio = Ratio::of(own, first)?;
    Some(Line {
        quantity: quantity.to_owned(),
        server: server.to_owned(),
        first: median(first),
        own: median(own),
        ratio: ratio.mean,
        between: ratio.between?,
        is_different: ratio.is_different(),
        interrupted: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_by_their_rank() {
        assert_eq!([&[7.0][..], &[3.0, 1.0], &[9.0, 1.0, 2.0]].map(median), [7.0, 2.0, 2.0]);
        assert_eq!(quantile(&(1..=200).map(f64::from).collect::<Vec<_>>(), 0.99), 198.0);
        assert!(median(&[]).is_nan());
    }

    #[test]
    fn noise_is_no_difference() {
        let first = [100.0, 130.0, 90.0, 110.0, 120.0];
        let noisy = line("put p99 (us)", "b", &first, &[105.0, 100.0, 115.0, 120.0, 95.0]).expect("a line");
        assert!(!noisy.is_different && noisy.between[0] < 1.0 && noisy.between[1] > 1.0);
        // The machine was slow in some rounds, but for both.
        let half = line("put p99 (us)", "b", &first, &[50.0, 66.0, 45.0, 55.0, 59.0]).expect("a line");
        assert!(half.is_different && (half.ratio - 0.5).abs() < 0.01 && half.between[1] < 0.52, "{half:?}");
        assert_eq!((half.first, half.own), (110.0, 55.0));
    }
}
