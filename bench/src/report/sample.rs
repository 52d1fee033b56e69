//! A sample report for tests, with injection attempts in the strings that users and servers supply.

use hdrhistogram::Histogram;

use super::{
    ConsistencyVerdict, DiskLatencies, EndpointReport, FORMAT, LatencyDistribution, LoadPacing,
    RequestReport, RunEnvironment, ScenarioReport, WatchReport, WatchViolations,
};

/// An XSS payload.
pub const EVIL: &str = "</pre><script>alert(1)</script>\" onload=\"x";

/// A distribution with one sample at each of 1 to `count` milliseconds.
fn times(count: u64) -> LatencyDistribution {
    let mut times = Histogram::<u64>::new(3).expect("three digits are valid");
    (1..=count).for_each(|number| times.record(number * 1_000_000).expect("it grows"));
    LatencyDistribution::from(&times)
}

/// A report with two intervals. The second is half as long, and has no responses.
pub fn report() -> ScenarioReport {
    let errors = || [(EVIL.to_owned(), 3)].into();
    ScenarioReport {
        format: FORMAT,
        name: EVIL.to_owned(),
        scenario: EVIL.to_owned(),
        servers: vec![EndpointReport {
            endpoint: EVIL.to_owned(),
            version: EVIL.to_owned(),
            product: "etchd".to_owned(),
        }],
        environment: RunEnvironment {
            tool: "etchd-bench".to_owned(),
            began: 1_700_000_000,
            kernel: "6.1".to_owned(),
            processors: 2,
            io: "epoll".to_owned(),
            threads_busy: vec![0.5],
            connections: 1,
            commands: vec![EVIL.to_owned()],
        },
        seconds: 1.5,
        interrupted: false,
        interval_seconds: 1.0,
        requests: vec![RequestReport {
            name: EVIL.to_owned(),
            request: "put".to_owned(),
            r#loop: LoadPacing::Open(100.0),
            per_second: 66.0,
            unanswered: 1,
            errors: errors(),
            latency: times(100),
            departure: times(2),
            own_delay: times(2),
            unread: times(0),
            arrivals: vec![100],
            series: vec![times(100)],
        }],
        watches: vec![WatchReport {
            name: "all events, late".to_owned(),
            watchers: 2,
            per_second: 10.0,
            unread: 4,
            delay: times(10),
            arrivals: vec![10],
            series: vec![times(10), times(0)],
            faults: WatchViolations { missing: 7, ..WatchViolations::default() },
            errors: errors(),
        }],
        disk: Some(DiskLatencies { directory: EVIL.to_owned(), syncs: times(5) }),
        verdict: ConsistencyVerdict { examples: vec![EVIL.to_owned()], ..ConsistencyVerdict::default() },
        cost: None,
        memory: vec![1 << 20, 2 << 20],
        disturbances: Vec::new(),
        warnings: vec![EVIL.to_owned()],
    }
}
