//! `etchd-bench compare`.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::files;
use super::progress::{Verbosity, with_progress};
use super::run::{protect_foreign_keys, read_scenario, scenario_options, target_of, target_options};
use crate::compare::{ComparedServer, ComparisonLine, ROUNDS_MIN, ServerReports, compare, lines};
use crate::report::table::number;
use crate::report::{ScenarioReport, html, names};

/// The `compare` subcommand and its options.
pub fn command() -> Command {
    Command::new("compare")
        .about("Compare two or more servers by running a scenario against each in turn")
        .after_help("Example:\n  etchd-bench compare mixed.toml --server a=host1:2379 --server b=host2:2379")
        .args(scenario_options())
        .arg(
            Arg::new("server")
                .long("server")
                .value_name("NAME=HOST:PORT,...")
                .required(true)
                .action(ArgAction::Append)
                .help("Server or cluster to measure; repeat for each. The first is the baseline"),
        )
        .arg(
            Arg::new("rounds")
                .long("rounds")
                .value_name("N")
                .default_value("5")
                .value_parser(value_parser!(u32).range(i64::from(ROUNDS_MIN)..=1_000))
                .help("Number of runs per server"),
        )
        .arg(
            Arg::new("json")
                .long("json")
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .help("Write the comparison as JSON"),
        )
        .arg(
            Arg::new("html")
                .long("html")
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .help("Write the comparison as an HTML report"),
        )
        .args(target_options().into_iter().filter(|option| option.get_id() != "endpoints"))
}

/// Runs the comparison and prints the table.
///
/// # Errors
/// Fails on an invalid scenario, an unusable server, a failed round, or an interrupt.
pub fn main(arguments: &ArgMatches) -> Result<(), String> {
    let (mut scenario, text) = read_scenario(arguments)?;
    let mut contenders = Vec::new();
    for server in arguments.get_many::<String>("server").into_iter().flatten() {
        let (name, endpoints) = server.split_once('=').ok_or_else(|| {
            format!("invalid server `{server}`: expected a value such as `etcd=127.0.0.1:2379`")
        })?;
        let target = target_of(endpoints.split(','), arguments)?;
        contenders.push(ComparedServer { name: name.to_owned(), target });
    }
    names::check("servers", contenders.iter().map(|one| one.name.as_str()))?;
    if contenders.len() < 2 {
        return Err("a comparison needs at least two `--server` options".to_owned());
    }
    files::check(arguments, &["json", "html"])?;
    protect_foreign_keys(&mut scenario, contenders.iter().map(|one| &one.target), arguments)?;
    let rounds = *arguments.get_one::<u32>("rounds").expect("it has a default");
    crate::system::install_interrupt_handlers();
    let measured = with_progress(Verbosity::Waits, |events| {
        compare(&scenario, &text, &contenders, rounds, events, |round, name, report| {
            eprintln!("finished round {} of {rounds}: {name}", round + 1);
            report.warnings.iter().for_each(|warning| eprintln!("  warning: {warning}"));
        })
    })?;
    measured.iter().flat_map(ServerReports::failures).for_each(|failure| println!("warning: {failure}"));
    let (first, interrupted) = (&measured[0], measured[0].reports.len() < rounds as usize);
    let lines: Vec<ComparisonLine> =
        measured[1..].iter().flat_map(|own| lines(first, own, interrupted)).collect();
    for ServerReports { name, .. } in &measured[1..] {
        println!("{:<23} {:>9} {name:>9}  {:<15} verdict", "", first.name, "ratio (95 %)");
        for line in lines.iter().filter(|line| line.server == *name) {
            let quantity = &line.quantity;
            // A name that is too long gets a line of its own, so that the table fits into 80 columns.
            let quantity = if quantity.chars().count() > 23 {
                format!("{quantity}\n{:23}", "")
            } else {
                format!("{quantity:<23}")
            };
            let (first, own) = (number(line.first), number(line.own));
            println!("{quantity} {first:>9} {own:>9}  {:<15} {}", line.bounds(), line.verdict());
        }
    }
    eprintln!("Values are medians across rounds. Ratios are geometric means of the per-round ratios.");
    let json = serde_json::to_string_pretty(&lines).expect("lines have only texts as keys") + "\n";
    for (option, text) in [("json", json), ("html", html::comparison(&scenario.title(), &measured, &lines))] {
        if let Some(file) = arguments.get_one::<PathBuf>(option) {
            std::fs::write(file, text).map_err(|error| format!("{}: {error}", file.display()))?;
        }
    }
    let has_failed = |report: &ScenarioReport| !report.is_correct() || report.has_only_failures();
    match measured.iter().find(|runs| runs.reports.iter().any(has_failed)) {
        _ if interrupted => Err(super::INTERRUPTED.to_owned()),
        Some(runs) => Err(format!("{}: a check or all requests of a round failed", runs.name)),
        None => Ok(()),
    }
}
