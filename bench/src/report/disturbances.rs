//! The impact on clients before, during and after each command on the timeline.

use serde_derive::{Deserialize, Serialize};

use super::{LatencyDistribution, rounded};
use crate::load::{LoadStats, MeasuredWindow, Nanos};
use crate::scenario::TimelineCommand;
use crate::timeline::CommandRun;

/// A command that ran while requests were sent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Disturbance {
    /// The command as written in the scenario.
    pub command: String,
    /// How it ended, such as `exit status: 0`.
    pub result: String,
    /// Its start time, in seconds into the measured window.
    pub began: f64,
    /// Its duration in seconds.
    pub took: f64,
    /// The period in which its effects are expected, rounded to whole intervals. The `before` and `after` phases
    /// extend from there to the effects of the neighbouring commands.
    pub during: [f64; 2],
    /// The impact on each load, in the order of the loads.
    pub felt: Vec<DisturbanceImpact>,
}

/// A command's impact on one load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DisturbanceImpact {
    /// The name of the load.
    pub name: String,
    /// Requests that were due before.
    pub before: PhaseLatencies,
    /// Requests that were due during the command and its effects.
    pub during: PhaseLatencies,
    /// Requests that were due after these.
    pub after: PhaseLatencies,
}

/// The requests that were due in some intervals.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PhaseLatencies {
    /// The latencies.
    pub latency: LatencyDistribution,
    /// Requests that ended with an error, which do not count in `latency`.
    pub failures: u64,
}

impl PhaseLatencies {
    /// Merges the intervals `from..to`. `to` may lie past the end of the run.
    fn of(record: &LoadStats, from: usize, to: usize) -> PhaseLatencies {
        let to_of = |length: usize| to.min(length);
        let times = record.series.get(from..to_of(record.series.len())).unwrap_or_default();
        let failures = record.failures.get(from..to_of(record.failures.len())).unwrap_or_default();
        PhaseLatencies { latency: LatencyDistribution::sum(times), failures: failures.iter().sum() }
    }
}

/// Splits each load's latencies into before, during and after each fault command. `ran[i]` is the outcome of
/// `faults[i]`. `records` holds each load's name and statistics.
pub fn disturbances(
    faults: &[TimelineCommand],
    ran: &[CommandRun],
    window: &MeasuredWindow,
    records: &[(&str, &LoadStats)],
) -> Vec<Disturbance> {
    let interval = |time: Nanos| time.saturating_sub(window.begin) / window.interval;
    let seconds = |time: Nanos| time.saturating_sub(window.begin) as f64 / 1e9;
    let during = |(fault, ran): (&TimelineCommand, &CommandRun)| {
        let over = ran.ended.max(ran.began + fault.lasts.0.as_nanos() as Nanos);
        [interval(ran.began) as usize, interval(over.saturating_sub(1)) as usize + 1]
    };
    let spans: Vec<[usize; 2]> = faults.iter().zip(ran).map(during).collect();
    let all = faults.iter().zip(ran).zip(&spans).map(|((fault, ran), &[from, to])| {
        let earliest = spans.iter().map(|span| span[1]).filter(|end| *end <= from).max().unwrap_or(0);
        let latest =
            spans.iter().map(|span| span[0]).filter(|begin| *begin >= to).min().unwrap_or(usize::MAX);
        let felt = records.iter().map(|(name, record)| DisturbanceImpact {
            name: (*name).to_owned(),
            before: PhaseLatencies::of(record, earliest, from),
            during: PhaseLatencies::of(record, from, to),
            after: PhaseLatencies::of(record, to, latest),
        });
        let time_of = |at: usize| at as f64 * window.interval as f64 / 1e9;
        Disturbance {
            command: fault.run.clone(),
            result: ran.result.clone(),
            began: rounded(seconds(ran.began)),
            took: rounded((ran.ended - ran.began) as f64 / 1e9),
            during: [time_of(from), time_of(to)],
            felt: felt.collect(),
        }
    });
    all.collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::scenario::TimeSpan;

    #[test]
    fn each_request_belongs_to_one_phase() {
        const SECOND: Nanos = 1_000_000_000;
        let window = MeasuredWindow { begin: 5 * SECOND, end: 15 * SECOND, interval: SECOND };
        let mut record = LoadStats::default();
        for second in 5..15 {
            record.record_response(&window, second * SECOND, second * SECOND + 1_000 * (second + 1));
            record.record_failure(&window, second * SECOND, "no".into());
        }
        let fault = |lasts| TimelineCommand {
            at: TimeSpan::default(),
            run: "x".into(),
            lasts: TimeSpan(Duration::from_millis(lasts)),
        };
        let ran = |began, ended| CommandRun { began, ended, result: "exit status: 0".into() };
        // The first fault outlasts its command, and the second lasts only as long as its command.
        let all = disturbances(
            &[fault(2_000), fault(0)],
            &[ran(7 * SECOND, 7 * SECOND + 5), ran(11 * SECOND, 12 * SECOND + 5)],
            &window,
            &[("put", &record)],
        );
        let counts = |one: &Disturbance| {
            let DisturbanceImpact { before, during, after, .. } = &one.felt[0];
            [before, during, after].map(|phase| (phase.latency.count(), phase.failures))
        };
        assert_eq!([all[0].during, all[1].during], [[2.0, 4.0], [6.0, 8.0]]);
        assert_eq!(counts(&all[0]), [(2, 2), (2, 2), (2, 2)]);
        assert_eq!(counts(&all[1]), [(2, 2), (2, 2), (2, 2)]);
    }
}
