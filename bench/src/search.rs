//! Searches for the highest rate at which a server meets a latency target.
//!
//! Always true: a rate counts as too high only after two consecutive runs miss the target, because a single stall
//! may be the machine's. If the tool itself was the bottleneck, the search stops with an error.

use std::str::FromStr;
use std::sync::mpsc::Sender;

use crate::report::{RequestReport, ScenarioReport};
use crate::run::{RunEvent, RunTarget, run};
use crate::scenario::{Scenario, TimeSpan};

/// The maximum number of rates that a search tries.
const STEPS_MAX: u32 = 40;
/// The fraction of a load's requests that may fail without missing the target.
const FAILED_MAX: f64 = 0.001;

/// A latency target for a load, such as `put p99 < 10ms`.
#[derive(Clone, Debug, PartialEq)]
pub struct LatencyTarget {
    /// The name of the load.
    pub load: String,
    /// The quantile that the limit applies to, from 0 to 1.
    pub quantile: f64,
    /// The limit in microseconds.
    pub below_us: f64,
}

impl FromStr for LatencyTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<LatencyTarget, String> {
        let read = || {
            let (left, time) = text.split_once('<')?;
            let (load, percentile) = left.trim().rsplit_once(char::is_whitespace)?;
            let percent: f64 = percentile.strip_prefix('p')?.parse().ok()?;
            // Require a unit: a bare number would mean seconds, which is surprising for a latency.
            let time = Some(time.trim()).filter(|time| time.ends_with(char::is_alphabetic))?;
            let below = time.parse::<TimeSpan>().ok()?.0;
            let is_right = percent > 0.0 && percent <= 100.0 && !below.is_zero();
            is_right.then(|| LatencyTarget {
                load: load.trim().to_owned(),
                quantile: percent / 100.0,
                below_us: below.as_secs_f64() * 1e6,
            })
        };
        read().ok_or_else(|| {
            format!("invalid latency target `{text}`: expected a value such as `put p99 < 10ms`")
        })
    }
}

/// One run of a search.
#[derive(Clone, Debug, PartialEq)]
pub struct SearchStep {
    /// The offered rate, in requests per second.
    pub rate: f64,
    /// The percentile in microseconds.
    pub time_us: f64,
    /// The fraction of requests that failed or got no response.
    pub failed: f64,
    /// True if the target was met.
    pub is_kept: bool,
}

/// Searches for the highest rate at which the load that `promise` names meets that latency target. The other loads are
/// unchanged. Calls `on_step` after each run. Returns `None` if even very low rates miss the target.
///
/// # Errors
/// Fails if a run fails or is interrupted, or if the tool was the bottleneck.
pub fn search(
    scenario: &Scenario,
    text: &str,
    target: &RunTarget,
    promise: &LatencyTarget,
    events: &Sender<RunEvent>,
    mut on_step: impl FnMut(&SearchStep),
) -> Result<Option<f64>, String> {
    let mut scenario = scenario.clone();
    let rate =
        scenario.rate_mut(&promise.load).ok_or_else(|| format!("no load is called `{}`", promise.load))?;
    let begin =
        rate.ok_or_else(|| format!("`{}` needs a `rate` for the search to start from", promise.load))?;
    let mut measure = |rate: f64| -> Result<SearchStep, String> {
        *scenario.rate_mut(&promise.load).expect("it was there") = Some(rate);
        let report = run(&scenario, text, target, events)?;
        if report.interrupted {
            return Err("interrupted".to_owned());
        }
        // The keys exist now, so later runs skip the fill.
        scenario.keys.values_mut().for_each(|keys| keys.fill = false);
        let step = evaluate(&report, promise, rate)?;
        on_step(&step);
        Ok(step)
    };
    highest_passing_rate(begin, |rate| Ok(measure(rate)?.is_kept || measure(rate)?.is_kept))
}

/// Checks a run at `rate` requests per second against the latency target. Fails if the run missed the target while the
/// tool was the bottleneck.
fn evaluate(report: &ScenarioReport, promise: &LatencyTarget, rate: f64) -> Result<SearchStep, String> {
    let load = report.requests.iter().find(|load| load.name == promise.load).expect("the scenario has it");
    let RequestReport { latency, errors, unanswered, .. } = load;
    let failures = errors.values().sum::<u64>();
    let failed = (failures + unanswered) as f64 / (latency.count() + failures).max(1) as f64;
    let time_us = latency.at(promise.quantile);
    let is_kept = time_us < promise.below_us && failed <= FAILED_MAX;
    // Use thread load to detect a slow tool: requests that wait for a stream are also sent late.
    let busy = report.environment.threads_busy.iter().copied().fold(0.0, f64::max);
    if !is_kept && busy > crate::run::BUSY_MAX {
        return Err(format!(
            "at {rate:.0} requests per second the tool itself was the bottleneck: its threads were \
             busy for {:.0} % of the time. Try more --threads, or another machine",
            busy * 100.0
        ));
    }
    Ok(SearchStep { rate, time_us, failed, is_kept })
}

/// The highest rate that meets the target, to within about 5 %; `None` if even very low rates miss it. From
/// `begin`, it doubles or quarters the rate until it has both bounds, and then bisects.
fn highest_passing_rate(
    begin: f64,
    mut meets_target: impl FnMut(f64) -> Result<bool, String>,
) -> Result<Option<f64>, String> {
    let (mut kept, mut broken, mut rate) = (None, None, begin);
    for _ in 0..STEPS_MAX {
        if meets_target(rate)? {
            kept = Some(rate)
        } else {
            broken = Some(rate)
        }
        rate = match (kept, broken) {
            (Some(kept), Some(broken)) if broken / kept < PRECISION => break,
            (Some(kept), Some(broken)) => (kept * broken).sqrt(),
            (Some(kept), None) => kept * 2.0,
            (None, Some(broken)) if broken < RATE_MIN => break,
            (None, broken) => broken.unwrap_or(begin) / 4.0,
        };
    }
    Ok(kept)
}

/// A search ends when the ratio of the lowest failing rate to the highest passing rate is below this.
const PRECISION: f64 = 1.05;
/// Lower rates are not tried.
const RATE_MIN: f64 = 1.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promises() {
        let promise = LatencyTarget { load: "my puts".into(), quantile: 0.995, below_us: 10_000.0 };
        assert_eq!("my puts p99.5 < 10ms".parse(), Ok(promise));
        for text in [
            "put p99",
            "put 99 < 1ms",
            "p99 < 1ms",
            "put p0 < 1ms",
            "put p101 < 1ms",
            "put p99 < x",
            "put p99 < 10",
        ] {
            assert!(text.parse::<LatencyTarget>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_highest_rate() {
        for limit in [3.0, 900.0, 1_000.0, 123_456.0] {
            let mut runs = 0;
            let found = highest_passing_rate(1_000.0, |rate| {
                runs += 1;
                Ok(rate <= limit)
            });
            let found = found.expect("no run fails").expect("low rates are kept");
            assert!(
                found <= limit && found * PRECISION > limit && runs < 20,
                "{found} of {limit}, {runs} runs"
            );
        }
        assert_eq!(highest_passing_rate(1_000.0, |_| Ok(false)), Ok(None));
    }
}
