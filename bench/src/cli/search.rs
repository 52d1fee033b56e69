//! `etchd-bench search`.

use clap::{Arg, ArgMatches, Command, value_parser};

use super::progress::{Verbosity, with_progress};
use super::run::{protect_foreign_keys, read_scenario, scenario_options, target, target_options};
use crate::report::table::{number, time};
use crate::search::{LatencyTarget, search};
use crate::system;

/// The `search` subcommand and its options.
pub fn command() -> Command {
    Command::new("search")
        .about("Find the highest request rate at which a server meets a latency target")
        .after_help("Example:\n  etchd-bench search mixed.toml --promise 'put p99 < 10ms'")
        .args(scenario_options())
        .arg(
            Arg::new("promise")
                .long("promise")
                .value_name("LOAD pNN < TIME")
                .required(true)
                .value_parser(value_parser!(LatencyTarget))
                .help("Latency target, such as 'put p99 < 10ms'. The search starts at that load's rate"),
        )
        .args(target_options())
}

/// Searches, and prints each run and the result.
///
/// # Errors
/// Fails on an invalid scenario or endpoint, if the tool itself was the bottleneck, or on an interrupt.
pub fn main(arguments: &ArgMatches) -> Result<(), String> {
    let (mut scenario, text) = read_scenario(arguments)?;
    let promise = arguments.get_one::<LatencyTarget>("promise").expect("it is required");
    let target = target(arguments)?;
    protect_foreign_keys(&mut scenario, [&target], arguments)?;
    system::install_interrupt_handlers();
    let mut kept: Option<f64> = None;
    let found = with_progress(Verbosity::Waits, |events| {
        search(&scenario, &text, &target, promise, events, |step| {
            if step.is_kept {
                // Once a rate meets the target, the search tries only higher ones.
                kept = Some(step.rate);
            }
            let verdict = if step.is_kept { "kept" } else { "broken" };
            println!(
                "{:>12} a second: {} {verdict}, {:.2} % failed",
                number(step.rate),
                time(step.time_us),
                step.failed * 100.0
            );
        })
    });
    if found.is_err() && system::is_interrupted() {
        if let Some(rate) = kept {
            println!("highest rate so far: {} a second", number(rate));
        }
        return Err(super::INTERRUPTED.to_owned());
    }
    match found? {
        Some(rate) => println!("highest rate: {} a second", number(rate)),
        None => println!("the promise is not kept at any rate"),
    }
    Ok(())
}
