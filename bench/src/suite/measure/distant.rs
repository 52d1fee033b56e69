//! Client latency when the network between the members dominates.

use std::time::Duration;

use super::rates::at_rate;
use super::{RowValues, ServerUnderTest, scenarios};
use crate::run::RunTarget;
use crate::suite::drive;
use crate::suite::requests::{self, KeyOrder, VALUE_BYTES, gets, puts};

/// A round-trip time that dwarfs disk and CPU time, so that round trips can be counted.
pub const COUNTED_ROUND_TRIP: Duration = Duration::from_millis(20);
/// The round-trip time between data centres of one region.
pub const REGIONAL_ROUND_TRIP: Duration = Duration::from_millis(5);
/// Requests per second while round trips are counted. The interval does not divide the round-trip time, so requests
/// hit all of its phases.
const COUNTED_RATE: f64 = 130.0;
/// Puts per second in the mixed load, and also gets per second.
const MIXED_RATE: f64 = 500.0;

/// The median latency of a put, a get, a keepalive, an uncontended lock and a watch event, each at the leader and then
/// at a follower, in round trips.
pub fn round_trips(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (cluster, settings) = (&mut subject.cluster, subject.settings);
    let leader = cluster.leader()?;
    let mut by_role = Vec::new();

    for member in [leader, (leader + 1) % cluster.pids().len()] {
        let target = cluster.target(member, settings.threads)?;
        let lease = requests::grant_lease(&mut cluster.control(member)?)?;
        let loads = [
            puts(KeyOrder::Hot, VALUE_BYTES),
            gets(KeyOrder::Hot),
            requests::keepalives(lease),
            requests::locks(lease),
        ];
        let medians =
            loads.iter().map(|load| Ok(at_rate(&target, load, COUNTED_RATE, settings.time)?.at(0.5)));
        let mut medians = medians.collect::<RowValues>()?;
        medians.push(median_event_delay(&target, settings.time)?);
        by_role.push(medians);
    }

    let in_row_order = by_role[0].iter().zip(&by_role[1]).flat_map(|(leader, follower)| [leader, follower]);
    Ok(in_row_order.map(|micros| micros / COUNTED_ROUND_TRIP.as_micros() as f64).collect())
}

/// The median time from sending a put until a watcher at the same member has its event.
fn median_event_delay(target: &RunTarget, time: Duration) -> Result<f64, String> {
    Ok(scenarios::watch_one_key(target, time, COUNTED_RATE, "watchers = 1")?.watches[0].delay.at(0.5))
}

/// The p50 and p99 latency of puts, and then of gets, when both arrive at random at all members.
pub fn mixed(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (target, time) = (subject.members()?, 5 * subject.settings.time);
    let send = |requests| drive::at_random_arrivals(&target, &requests, MIXED_RATE, time);

    let (of_puts, of_gets) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| send(puts(KeyOrder::Hot, VALUE_BYTES)));
        let of_gets = send(gets(KeyOrder::Hot));
        (writer.join().expect("the thread of the puts panicked"), of_gets)
    });
    Ok([of_puts?, of_gets?].iter().flat_map(|times| [times.at(0.5), times.at(0.99)]).collect())
}
