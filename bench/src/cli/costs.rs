//! `etchd-bench costs`.

use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use serde_json::json;

use super::suite::{describe, programs, shared_options};
use super::{INTERRUPTED, files};
use crate::compare::QuantityKind;
use crate::costs::{self, CPU_GAIN_TARGET, CostRow, CostSettings, CostSetup};
use crate::report::table::time;
use crate::suite::servers::ServerProgram;
use crate::system;

/// The `costs` subcommand and its options.
pub fn command() -> Command {
    Command::new("costs")
        .about("Start two servers, time every operation on both, and list the worst gains first")
        .after_help("Example:\n  etchd-bench costs --server etcd=./etcd --server etchd=./etchd list hash")
        .arg(
            Arg::new("rows")
                .value_name("ROW")
                .action(ArgAction::Append)
                .help("Row names or their leading words, such as `list`. The default is all rows"),
        )
        .args(shared_options())
        .arg(
            Arg::new("setup")
                .long("setup")
                .value_name("NAME")
                .action(ArgAction::Append)
                .value_delimiter(',')
                .value_parser(PossibleValuesParser::new(CostSetup::ALL.iter().map(|setup| setup.name())))
                .help("Setups to run. The default is all"),
        )
        .arg(
            Arg::new("keys")
                .long("keys")
                .value_name("N")
                .default_value("50000")
                .value_parser(value_parser!(u64).range(1_000..=2_000_000))
                .help("Number of keys in the store"),
        )
}

/// Formats one table line: both servers' medians and the gain, for CPU time and then wall time, or else the error.
fn format_row(row: &CostRow) -> String {
    let name = format!("{:<25} {:<13}", row.name, row.setup.name());
    if let Some(why) = &row.error {
        return format!("{name} failed: {why}");
    }
    let cells = row.medians().into_iter().enumerate().map(|(at, medians)| {
        let [first, second] = medians.map(|it| if it.is_finite() { time(it) } else { "-".to_owned() });
        let gain = row.gains().map_or("-".to_owned(), |gains| gains[at].text(QuantityKind::Time));
        format!(" {first:>9} {second:>9}  {gain:<40}")
    });
    (name + &cells.collect::<String>()).trim_end().to_owned()
}

/// Prints the rows, and how many of them miss their target.
fn print_table(programs: &[ServerProgram; 2], rows: &[CostRow]) {
    let [first, second] = programs.each_ref().map(|program| &program.name);
    println!("{:39} {:>19}  {:40} {:>19}", "", "CPU time", "", "wall time");
    println!(
        "{:<25} {:<13} {first:>9} {second:>9}  {:<40} {first:>9} {second:>9}  gain",
        "row", "setup", "gain"
    );
    rows.iter().for_each(|row| println!("{}", format_row(row)));
    let margins: Vec<f64> = rows.iter().filter_map(CostRow::gain_relative_to_target).collect();
    let missed = margins.iter().filter(|margin| **margin < 1.0).count();
    println!(
        "{missed} of {} compared rows have a CPU gain below {CPU_GAIN_TARGET} or take longer",
        margins.len()
    );
}

/// Measures, and prints the sorted rows.
///
/// # Errors
/// Fails on an invalid option, an unusable server or file, a failed row, or an interrupt.
pub fn main(arguments: &ArgMatches) -> Result<(), String> {
    let words = |name| arguments.get_many::<String>(name).into_iter().flatten().map(String::as_str);
    let operations = costs::select(&words("rows").collect::<Vec<_>>())?;
    if arguments.get_flag("list") {
        operations.iter().for_each(|it| println!("{}", format!("{:<25} {}", it.name, it.rpcs).trim_end()));
        return Ok(());
    }
    let is_chosen =
        |setup: &&CostSetup| !arguments.contains_id("setup") || words("setup").any(|it| it == setup.name());
    let setups: Vec<CostSetup> = CostSetup::ALL.iter().filter(is_chosen).copied().collect();
    if !operations.iter().flat_map(|operation| operation.setups).any(|setup| setups.contains(setup)) {
        return Err("none of these rows runs in these setups".to_owned());
    }
    let programs: [ServerProgram; 2] =
        programs(arguments)?.try_into().map_err(|_| "exactly two `--server` options are required")?;
    let settings = CostSettings {
        rounds: *arguments.get_one("rounds").expect("it has a default"),
        keys: *arguments.get_one("keys").expect("it has a default"),
        directory: arguments.get_one::<PathBuf>("folder").expect("it has a default"),
    };
    files::check(arguments, &["json"])?;
    let (servers, machine) = describe(&programs, settings.directory)?;
    system::install_interrupt_handlers();
    let mut rows = Vec::new();
    let ran = setups.iter().try_for_each(|setup| {
        costs::run(&programs, &operations, *setup, &settings, |row| {
            eprintln!("{}", format_row(&row));
            rows.push(row);
        })
    });
    if !rows.is_empty() {
        costs::sort(&mut rows);
        print_table(&programs, &rows);
        if let Some(file) = arguments.get_one::<PathBuf>("json") {
            let CostSettings { rounds, keys, .. } = settings;
            let results = json!({
                "machine": machine, "servers": servers, "rounds": rounds, "keys": keys,
                "incomplete": ran.is_err(), "rows": rows,
            });
            std::fs::write(file, format!("{results:#}\n"))
                .map_err(|error| format!("{}: {error}", file.display()))?;
        }
    }
    ran.map_err(|why| if system::is_interrupted() { INTERRUPTED.to_owned() } else { why })?;
    match rows.iter().filter(|row| row.error.is_some()).count() {
        0 => Ok(()),
        count => Err(format!("{count} of {} rows failed", rows.len())),
    }
}
