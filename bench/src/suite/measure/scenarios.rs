//! The measurements that run a scenario.

use std::sync::mpsc::channel;
use std::time::Duration;

use super::{RowValues, ServerUnderTest};
use crate::report::escape::printable;
use crate::report::{ScenarioReport, WatchViolations};
use crate::run::RunTarget;
use crate::scenario::{Scenario, TimeSpan};

/// The duration of etcd's performance test as a multiple of `--time`. It includes three compactions.
pub const PERF_TESTS_TIMES: u32 = 300;

/// Runs a scenario, and fails unless all its requests succeeded and all its checks passed.
fn run_checked(scenario: &Scenario, text: &str, target: &RunTarget) -> Result<ScenarioReport, String> {
    let report = crate::run::run(scenario, text, target, &channel().0)?;

    let of_watches = report.watches.iter().flat_map(|watch| watch.errors.keys());
    if let Some(why) = of_watches.chain(report.requests.iter().flat_map(|load| load.errors.keys())).next() {
        return Err(printable(why));
    }
    if report.requests.iter().any(|load| load.unanswered > 0) {
        return Err("requests were never answered".to_owned());
    }
    if report.watches.iter().any(|watch| watch.faults != WatchViolations::default())
        || !report.verdict.is_clean()
    {
        return Err("events or writes are missing, duplicated or out of order".to_owned());
    }
    Ok(report)
}

/// Puts one key `rate` times per second. `watchers` is the TOML that describes its watchers.
pub(super) fn watch_one_key(
    target: &RunTarget,
    time: Duration,
    rate: f64,
    watchers: &str,
) -> Result<ScenarioReport, String> {
    let text = format!(
        "duration = {:.3}\nconnections = 10\n[keys.watched]\nprefix = '/watched/'\ncount = 1\n\
         [[put]]\nkeys = 'watched'\nrate = {rate}\n[[watch]]\nkeys = 'watched'\n{watchers}",
        time.as_secs_f64()
    );
    run_checked(&Scenario::parse(&text)?, &text, target)
}

/// The CPU time per delivered event and the p99 of the event delay, with 1,000 watchers of one key.
pub fn watch(subject: &mut ServerUnderTest<'_>) -> RowValues {
    watch_with(subject, "watchers = 1000")
}

/// CPU per event for watchers that read more slowly than events arrive.
pub fn slow_watch(subject: &mut ServerUnderTest<'_>) -> RowValues {
    Ok(watch_with(subject, "watchers = 1000\nslow = '1MiB'")?[..1].to_vec())
}

/// The CPU per event and the p99 of the delay, at 100 puts per second.
fn watch_with(subject: &mut ServerUnderTest<'_>, watchers: &str) -> RowValues {
    let report = watch_one_key(&subject.members()?, subject.settings.time, 100.0, watchers)?;
    let watch = &report.watches[0];
    let cpu_us = cpu_us_per_request(&report)? * report.requests[0].latency.count() as f64;
    Ok(vec![cpu_us / (watch.delay.count() - watch.unread) as f64, watch.delay.at(0.99)])
}

fn cpu_us_per_request(report: &ScenarioReport) -> Result<f64, String> {
    Ok(report.cost.as_ref().ok_or("cannot find the server process")?.cpu_us_per_request)
}

/// The p50, p99 and maximum latency of the puts of etcd's performance test, and the CPU time per put. The number of
/// pods scales with `--keys`, and the compaction interval with `--time`.
pub fn perf_tests(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (text, settings) = (include_str!("../../../scenarios/perf-tests.toml"), subject.settings);
    let mut scenario = Scenario::parse(text)?;
    scenario.duration = TimeSpan(PERF_TESTS_TIMES * settings.time);
    scenario.keys.values_mut().for_each(|pods| pods.count = (pods.count * settings.keys).div_ceil(500_000));
    scenario.compact[0].rate.iter_mut().for_each(|rate| *rate /= settings.time.as_secs_f64());

    let report = run_checked(&scenario, text, &subject.members()?)?;
    let puts = &report.requests[0].latency;
    Ok(vec![puts.at(0.5), puts.at(0.99), puts.at(1.0), cpu_us_per_request(&report)?])
}
