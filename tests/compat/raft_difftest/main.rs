//! Compares members with our Raft and members with etcd's. Both get the same random events and have to do the
//! same, except for the differences that `differences` lists.
//!
//! Usage: `raft_difftest RAWNODES [SEED [COUNT]]`, where `RAWNODES` is the program of
//! `tests/compat/go/rawnodes`. Each seed is a cluster. If there is a difference, the program prints the
//! shortest sequence of events that it finds for it.

mod cluster;
mod differences;
mod etcds;
mod ours;
mod outcome;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use cluster::{Cluster, Tally};
use etcds::RawNodes;
use etchd_stdx::prng::Prng;

/// With this number of seeds, every kind of event has to happen at least once.
const SEEDS_ENOUGH: u64 = 100;
/// The number of events of a seed.
const EVENTS: usize = 1_500;

/// Runs these events on a new cluster.
fn play(
    etcds: &mut RawNodes,
    seed: u64,
    events: &[u64],
    story: Option<&mut Vec<String>>,
) -> Result<Tally, String> {
    let play = || {
        let mut cluster = Cluster::new(etcds, seed, story)?;
        events.iter().try_for_each(|event| cluster.event(*event))?;
        Ok(cluster.tally)
    };
    catch_unwind(AssertUnwindSafe(play)).unwrap_or_else(|_| Err("ours panics".to_owned()))
}

/// Shrinks the event sequence by removing events as long as the difference remains.
fn shorten(etcds: &mut RawNodes, seed: u64, mut events: Vec<u64>) -> Vec<u64> {
    let mut size = events.len() / 2;
    while size > 0 {
        let mut at = 0;
        while at < events.len() {
            let mut fewer = events.clone();
            fewer.drain(at..(at + size).min(events.len()));
            if play(etcds, seed, &fewer, None).is_err() {
                events = fewer;
            } else {
                at += size;
            }
        }
        size /= 2;
    }
    events
}

/// Checks the counts of the whole run, and returns the reason if they make its result meaningless.
fn complaint(tally: &Tally) -> Option<String> {
    let count = |what| tally.get(what).copied().unwrap_or(0);
    if let Some((what, _)) = tally.iter().find(|(_, count)| **count == 0) {
        return Some(format!("there were no {what}"));
    }
    // The sides may send some messages at different times, but most have to match.
    if count("messages") < 10 * count("messages of one side") {
        return Some("too many messages are sent by one side only".to_owned());
    }
    (4 * count("reads") < 3 * count("reads of etcd's")).then(|| "ours answers too few reads".to_owned())
}

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let program = arguments.next().expect("the first argument is the program of tests/compat/go/rawnodes");
    let mut number = |default| arguments.next().map_or(default, |text| text.parse().expect("a number"));
    let (first, count) = (number(1), number(SEEDS_ENOUGH));
    let mut etcds = [true, false].map(|pre_vote| RawNodes::new(&program, pre_vote));
    if let Err(difference) = Cluster::respond_late(&mut etcds[0]) {
        println!("a read at a leader that was deposed: {difference}");
        return ExitCode::FAILURE;
    }
    let mut all = Tally::new();
    for seed in first..first + count {
        // A quarter of the clusters does not use pre-vote.
        let etcds = &mut etcds[usize::from(seed % 4 == 0)];
        let mut prng = Prng::new(seed);
        let events: Vec<u64> = (0..EVENTS).map(|_| prng.next_u64()).collect();
        // A panic is reported only once, with the shortest sequence of events.
        let hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(|_| {}));
        let result = play(etcds, seed, &events, None);
        let events = if result.is_err() { shorten(etcds, seed, events) } else { events };
        std::panic::set_hook(hook);
        match result {
            Ok(tally) => tally.into_iter().for_each(|(what, count)| *all.entry(what).or_default() += count),
            Err(_) => {
                let mut story = Vec::new();
                let again = play(etcds, seed, &events, Some(&mut story));
                println!("{}", story.join("\n"));
                println!("seed {seed}, {} events: {}", events.len(), again.expect_err("a seed repeats"));
                return ExitCode::FAILURE;
            }
        }
    }
    let numbers: Vec<String> = all.iter().map(|(what, count)| format!("{count} {what}")).collect();
    println!("{count} seeds: {}", numbers.join(", "));
    if let Some(complaint) = complaint(&all)
        && SEEDS_ENOUGH <= count
    {
        println!("{complaint}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
