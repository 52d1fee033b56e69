//! Runs workers against the stub with a simulated clock, so that every latency is known.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::order::{KeyVersions, WatchBaseline, WatchViolations};
use super::plan::{ThreadShare, roles, worker};
use super::{ConnectionUse, MeasuredWindow, Nanos, ValueGenerator, WorkerOutcome};
use crate::checks::{ConsistencyVerdict, merge};
use crate::scenario::Scenario;
use crate::stub::{StubBug, StubServer};
use crate::wire::HeaderEncoder;

const MS: Nanos = 1_000_000;
const SECOND: Nanos = 1_000 * MS;
/// Slow watchers read all events until this time, and none from then on.
const SLOW_READ: Nanos = 500 * MS;
/// The keys of all scenarios here.
const KEYS: &str = "[keys.a]\nprefix = '/a/'\ncount = 3\nvalue_size = 20\n";

/// Runs a scenario for `duration`, and waits up to 10 more seconds for responses.
fn simulate(text: &str, duration: Nanos, stub: StubServer) -> WorkerOutcome {
    simulate_in_steps(text, duration, stub, 1).0
}

/// The verdict after one second of these loads.
fn verdict(text: &str, wrong: Option<StubBug>) -> ConsistencyVerdict {
    simulate_in_steps(text, SECOND, StubServer::new(2 * MS, &[], wrong), 1).1
}

/// Like `simulate`, on a machine whose timers have a granularity of `step`.
fn simulate_in_steps(
    text: &str,
    duration: Nanos,
    mut stub: StubServer,
    step: Nanos,
) -> (WorkerOutcome, ConsistencyVerdict) {
    let scenario =
        Scenario::parse(&format!("duration = '1h'\nconnections = 3\n{text}\n{KEYS}")).expect("it is right");
    let share = ThreadShare { thread: 0, threads: 1, run: 7 };
    let roles = roles(&scenario, share);
    let headers = roles.iter().map(|role| (HeaderEncoder::new("stub:2379", false, None), *role)).collect();
    let prefix: Arc<str> = "/a/".into();
    let baseline = WatchBaseline { revision: 1, versions: KeyVersions::default() };
    let mut worker =
        worker(&scenario, share, headers, &BTreeMap::from([(prefix.clone(), Arc::new(baseline))]));
    roles.iter().for_each(|_| stub.accept());
    worker.create_watchers();
    let (mut now, mut begin) = (0, None);
    loop {
        if begin.is_none() && worker.is_ready() {
            begin = Some(now);
            let warmup = scenario.warmup.0.as_nanos() as Nanos;
            worker.start(now, MeasuredWindow { begin: now + warmup, end: now + duration, interval: SECOND });
        }
        let due = worker.turn(now);
        stub.turn(now);
        // The network has no latency.
        loop {
            let mut are_moved = false;
            while let Some(link) = worker.poll_ready() {
                let output = worker.take_output(link, Vec::new());
                stub.receive(link, &output, now);
                worker.handle_sent(link, now);
                are_moved = true;
            }
            for (link, role) in roles.iter().enumerate() {
                if matches!(role, ConnectionUse::Slow(_)) && now >= SLOW_READ {
                    continue;
                }
                let output = stub.take_output(link);
                are_moved |= !output.is_empty();
                worker.handle_bytes(link, &output, None, now).expect("the stub keeps the rules");
            }
            if !are_moved {
                break;
            }
        }
        if begin.is_none() && worker.is_ready() {
            continue;
        }
        let end = begin.map_or(Nanos::MAX, |begin| begin + duration + 10 * SECOND);
        now = match due.into_iter().chain(stub.due()).min() {
            Some(next) if next <= end => next.next_multiple_of(step),
            next => {
                let (last, versions) = (next.map_or(now, |_| end), stub.versions("/a/"));
                let mut verdict = ConsistencyVerdict::default();
                let logs = merge(worker.take_logs());
                worker.count_unread(last, &logs);
                for mut log in logs.into_values() {
                    log.evaluate(&mut verdict);
                    let values = ValueGenerator::new(share.run, 256);
                    stub.for_each_key(&log.prefix.clone(), |found| {
                        log.verify_final_key(found, &KeyVersions::default(), &values, &mut verdict);
                    });
                    log.count_missing_keys(&mut verdict);
                }
                let after = Arc::new(WatchBaseline { revision: 0, versions });
                return (worker.finish(last, &BTreeMap::from([(prefix, after)])), verdict);
            }
        };
    }
}

/// Asserts the latency at a quantile, to three significant digits.
fn assert_latency(outcome: &WorkerOutcome, quantile: f64, expected: Nanos) {
    let times = &outcome.loads[0].latency;
    let found = times.value_at_quantile(quantile);
    assert!(times.equivalent(found, expected), "{quantile}: {found} instead of {expected}");
}

/// A pause of half a second delays each of the 500 requests due in it by a different amount.
#[test]
fn a_known_delay_and_a_known_pause() {
    let pause = (4 * SECOND, 4 * SECOND + 500 * MS);
    let outcome =
        simulate("[[put]]\nkeys = 'a'\nrate = 1000\n", 10 * SECOND, StubServer::new(5 * MS, &[pause], None));
    let times = &outcome.loads[0].latency;
    assert_eq!((times.len(), outcome.loads[0].unanswered), (10_000, 0));
    assert_latency(&outcome, 0.0, 5 * MS);
    assert_latency(&outcome, 0.95, 5 * MS);
    // The 500 latencies above are 6, 7, 8 ms and so on.
    assert_latency(&outcome, 0.951, 15 * MS);
    assert_latency(&outcome, 0.99, 405 * MS);
    assert_latency(&outcome, 0.999, 495 * MS);
    assert_latency(&outcome, 1.0, 505 * MS);
    let series = &outcome.loads[0].series;
    assert_eq!(series.iter().map(|one| one.len()).collect::<Vec<_>>(), vec![1_000; 10]);
    assert!(series[4].max() > 400 * MS && series[5].max() < 6 * MS, "the pause shows where it was");
}

/// A pause stops a closed loop, which then sends less. That is why the result names the loop.
#[test]
fn a_closed_loop_hides_the_pause() {
    let pause = (4 * SECOND, 4 * SECOND + 500 * MS);
    let text = "[[get]]\nkeys = 'a'\nconcurrency = 5\n";
    let outcome = simulate(text, 10 * SECOND, StubServer::new(5 * MS, &[pause], None));
    assert_eq!(outcome.loads[0].latency.len(), 9_500);
    assert_latency(&outcome, 0.999, 5 * MS);
    assert_latency(&outcome, 1.0, 505 * MS);
}

/// The latency of a request that the tool sends late still counts from its due time.
#[test]
fn a_tool_that_is_late() {
    let text = "[[put]]\nkeys = 'a'\nrate = 1000\n";
    let (outcome, _) = simulate_in_steps(text, 10 * SECOND, StubServer::new(20 * MS, &[], None), 10 * MS);
    let departure = &outcome.loads[0].departure;
    assert!(departure.equivalent(departure.max(), 9 * MS));
    assert_latency(&outcome, 0.0, 20 * MS);
    assert_latency(&outcome, 0.501, 25 * MS);
    assert_latency(&outcome, 1.0, 29 * MS);
}

#[test]
fn a_server_that_stops_responding() {
    let text = "[[put]]\nkeys = 'a'\nrate = 100\n";
    let outcome = simulate(text, 2 * SECOND, StubServer::new(5 * MS, &[(SECOND, 60 * SECOND)], None));
    let record = &outcome.loads[0];
    assert_eq!((record.latency.len(), record.unanswered), (200, 100));
    assert!(record.latency.max() >= 10 * SECOND, "what is never answered counts up to the end");
}

#[test]
fn a_closed_loop_that_hangs_since_the_warm_up() {
    let text = "warmup = '2s'\n[[put]]\nkeys = 'a'\nconcurrency = 5\n";
    let outcome = simulate(text, 3 * SECOND, StubServer::new(5 * MS, &[(SECOND, 60 * SECOND)], None));
    assert_eq!((outcome.loads[0].latency.len(), outcome.loads[0].unanswered), (5, 5));
    assert_latency(&outcome, 1.0, 11 * SECOND);
}

#[test]
fn a_freeze_from_the_warm_up_into_the_measured_time() {
    let text = "warmup = '2s'\n[[put]]\nkeys = 'a'\nconcurrency = 5\n";
    let outcome = simulate(text, 6 * SECOND, StubServer::new(5 * MS, &[(SECOND, 4 * SECOND)], None));
    assert_eq!(outcome.loads[0].unanswered, 0);
    assert_latency(&outcome, 1.0, 2 * SECOND);
}

#[test]
fn requests_of_many_calls_and_watchers() {
    let text = "[[put]]\nkeys = 'a'\nrate = 100\npick = 'sequential'\n[[range]]\nkeys = 'a'\nrate = 10\npages = true\n\
                limit = 1\n[[watch]]\nkeys = 'a'\nwatchers = 4\n[[watch]]\nkeys = 'a'\nwatchers = 3\none_key = true\n\
                name = 'one'\n";
    let outcome = simulate(text, 3 * SECOND, StubServer::new(2 * MS, &[], None));
    // Three keys are three pages.
    assert!(outcome.loads[1].latency.equivalent(outcome.loads[1].latency.value_at_quantile(0.9), 6 * MS));
    let [all, one] = &outcome.watches[..] else { panic!("there are two groups") };
    assert_eq!((all.0.latency.len(), one.0.latency.len()), (4 * 300, 300));
    assert_eq!((all.1, one.1), (WatchViolations::default(), WatchViolations::default()));
    assert!(
        all.0.latency.equivalent(all.0.latency.min(), 2 * MS)
            && all.0.latency.equivalent(all.0.latency.max(), 2 * MS)
    );
}

/// Of 100 puts, the last 50 are never read. The run ends with the last response, 490 ms after the first of these.
#[test]
fn events_that_slow_watchers_leave_unread_count_up_to_the_end() {
    for (load, calls) in [("put", 1), ("lease", 2)] {
        let text = format!(
            "[[{load}]]\nkeys = 'a'\nrate = 100\npick = 'sequential'\n[[watch]]\nkeys = 'a'\nwatchers = 2\nslow = 1\n\
             [[watch]]\nname = 'one'\nkeys = 'a'\nwatchers = 1\none_key = true\nslow = 1\n"
        );
        let outcome = simulate(&text, SECOND, StubServer::new(2 * MS, &[], None));
        let counts = outcome.watches.iter().map(|(record, _)| (record.latency.len(), record.unanswered));
        assert_eq!(counts.collect::<Vec<_>>(), [(200, 100), (34, 17)], "{load}");
        let delays = &outcome.watches[0].0.latency;
        assert!(delays.equivalent(delays.max(), (490 + 2 * calls) * MS), "{load}: {}", delays.max());
    }
}

#[test]
fn a_server_that_sends_watchers_wrong_events() {
    let none = WatchViolations::default();
    for (wrong, expected) in [
        (StubBug::Dropped(50), WatchViolations { missing: 1, ..none }),
        // The last event, so no later one reveals the gap.
        (StubBug::Dropped(100), WatchViolations { missing: 1, ..none }),
        (StubBug::Repeated(50), WatchViolations { repeated: 1, ..none }),
        (StubBug::Late(50), WatchViolations { disordered: 1, ..none }),
    ] {
        let text = "[[put]]\nkeys = 'a'\nrate = 100\n[[watch]]\nkeys = 'a'\nwatchers = 1\n";
        let outcome = simulate(text, SECOND, StubServer::new(2 * MS, &[], Some(wrong)));
        assert_eq!(outcome.watches[0].1, expected, "{wrong:?}");
    }
}

/// The server allows one stream at a time. A request that waits for a stream does not count as sent.
#[test]
fn waiting_for_a_stream_counts_as_leaving_late() {
    let text = "[[get]]\nkeys = 'a'\nrate = 1000\n";
    let stub = StubServer::new(5 * MS, &[], None).with_stream_limit(1);
    let outcome = simulate(text, 100 * MS, stub);
    // Three connections take 600 requests a second, so the last of 100 waits for about 65 ms.
    let departure = outcome.loads[0].departure.max();
    assert!((55 * MS..75 * MS).contains(&departure), "{departure}");
    assert!((outcome.loads[0].latency.max() - departure).abs_diff(5 * MS) < MS);
}

const WRITERS: &str = "[[put]]\nkeys = 'a'\nrate = 200\n[[get]]\nkeys = 'a'\nrate = 400\n[[txn]]\nkeys = 'a'\nrate = 50\n\
                       gets = 1\nputs = 2\n[[update]]\nkeys = 'a'\nconcurrency = 4\n";

#[test]
fn a_server_that_keeps_its_promises() {
    let verdict = verdict(WRITERS, None);
    assert!(verdict.is_clean() && verdict.examples.is_empty(), "{verdict:?}");
    assert!(verdict.writes > 300 && verdict.operations > 900, "{verdict:?}");
}

#[test]
fn a_server_that_loses_a_write_or_serves_stale_data() {
    let puts = "[[put]]\nkeys = 'a'\nrate = 200\npick = 'sequential'\n[[get]]\nkeys = 'a'\nrate = 400\n";
    let found = |wrong| {
        let verdict = verdict(puts, Some(wrong));
        assert!(!verdict.is_clean() && !verdict.examples.is_empty(), "{wrong:?}");
        (verdict.lost, verdict.altered, verdict.contradictions > 0)
    };
    // Reads after a lost write see the one before it.
    assert_eq!(found(StubBug::Lost(50)), (1, 0, true));
    assert_eq!(found(StubBug::Lost(200)).0, 1, "the last one, after which nothing is put");
    assert_eq!(found(StubBug::Altered(200)), (0, 1, false));
    assert_eq!(found(StubBug::Stale(100)), (0, 0, true));
}

#[test]
fn leases_streams_and_locks() {
    let text = "[[lease]]\nkeys = 'a'\nrate = 100\nkeep_alive = true\npick = 'sequential'\n[[range]]\nkeys = 'a'\nrate = 10\n\
                stream = true\n";
    let locks = "[keys.b]\nprefix = '/b/'\ncount = 3\n[[lock]]\nkeys = 'b'\nconcurrency = 9\n";
    let text = &format!("{text}{locks}");
    let (outcome, verdict) = simulate_in_steps(text, SECOND, StubServer::new(2 * MS, &[], None), 1);
    assert!(outcome.loads.iter().all(|load| load.errors.is_empty() && load.unanswered == 0));
    // Three keys are registered with two calls each. After that, one call keeps a lease alive.
    let leases = &outcome.loads[1].latency;
    let found = [0.97, 0.98, 1.0].map(|quantile| leases.value_at_quantile(quantile) / MS);
    assert_eq!((leases.len(), found), (100, [2, 4, 4]));
    // Each of the three locks is held for 4 ms, and the next client acquires it immediately.
    let held = outcome.loads[2].latency.len();
    assert!(
        (500..=750).contains(&held) && verdict.is_clean() && verdict.writes == held,
        "{held} {verdict:?}"
    );
    assert!(self::verdict(locks, Some(StubBug::Shared)).shared_locks > 0);
}
