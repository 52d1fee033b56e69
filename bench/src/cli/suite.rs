//! `etchd-bench suite`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::files;
use super::run::{target_options, threads};
use crate::report::escape::printable;
use crate::report::names;
use crate::report::table::number;
use crate::scenario::TimeSpan;
use crate::suite::catalog::{GROUPS, RowSelection};
use crate::suite::machine::Machine;
use crate::suite::result::{MeasuredServer, RowResult, SuiteResults};
use crate::suite::servers::ServerProgram;
use crate::suite::{self, SuiteSettings, page, picture};
use crate::system;

/// Warn if other processes use more than this fraction of the CPUs.
const BUSY_MAX: f64 = 0.1;

/// An option `--name` whose value appears as `value` in the help.
fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

/// An option `--name` that takes a file path.
fn file(name: &'static str, help: &'static str) -> Arg {
    option(name, "FILE", help).value_parser(value_parser!(PathBuf))
}

/// The options of all subcommands that start their own servers.
pub fn shared_options() -> [Arg; 5] {
    [
        option(
            "server",
            "NAME=COMMAND",
            "Server command that accepts etcd's flags. It is passed to the shell unchanged",
        )
        .action(ArgAction::Append)
        .required_unless_present("list"),
        Arg::new("list").long("list").action(ArgAction::SetTrue).help("List the rows and exit"),
        option("rounds", "N", "Number of runs per server. Confidence intervals need at least 3")
            .default_value("3")
            .value_parser(value_parser!(u32).range(1..=100)),
        option("folder", "FOLDER", "Directory for the servers' temporary data. It should be on a real disk")
            .default_value(".")
            .value_parser(value_parser!(PathBuf)),
        file("json", "Write the values of all rounds as JSON"),
    ]
}

/// The `suite` subcommand and its options.
pub fn command() -> Command {
    Command::new("suite")
        .about("Start servers and run a fixed set of benchmarks against each in turn")
        .after_help("Example:\n  etchd-bench suite --server etcd=./etcd --server etchd=./etchd put-new")
        .arg(
            Arg::new("rows").value_name("ROW").action(ArgAction::Append).help(
                "Row names or their leading words, such as `put-new`. `all` includes the optional rows",
            ),
        )
        .args(shared_options())
        .args([
            option("keys", "N", "Number of keys in the large store. Other sizes scale with it")
                .default_value("500000")
                .value_parser(value_parser!(u64).range(1_000..=20_000_000)),
            option("time", "TIME", "Base duration of time-limited loads")
                .default_value("1s")
                .value_parser(parse_load_time),
            file("benchmark", "Path to etcd's `benchmark` binary, required for the `go-put` rows"),
            file("markdown", "Write a Markdown report, including the method and the hardware"),
            file("svg", "Write a bar chart of the headline rows"),
            file("headlines", "Replace the table of headline rows in this Markdown file"),
        ])
        .args(target_options().into_iter().filter(|option| option.get_id() == "threads"))
}

fn parse_load_time(text: &str) -> Result<Duration, String> {
    let TimeSpan(time) = text.parse()?;
    let allowed = Duration::from_millis(50)..=Duration::from_secs(600);
    allowed.contains(&time).then_some(time).ok_or_else(|| "must be between 50ms and 10m".to_owned())
}

/// Parses `NAME=COMMAND`.
fn parse_program(text: &str) -> Result<ServerProgram, String> {
    let is_name = |name: &str| !name.is_empty() && !name.contains(|one: char| one.is_control() || one == ' ');
    match text.split_once('=') {
        Some((name, command)) if is_name(name) && !command.trim().is_empty() => {
            Ok(ServerProgram { name: name.to_owned(), command: command.trim().to_owned() })
        }
        _ => Err(format!(
            "invalid server `{}`: expected a value such as `two='etchd --shards 2'`",
            printable(text)
        )),
    }
}

/// The servers that the options name.
pub fn programs(arguments: &ArgMatches) -> Result<Vec<ServerProgram>, String> {
    let texts = arguments.get_many::<String>("server").into_iter().flatten();
    let programs = texts.map(|text| parse_program(text)).collect::<Result<Vec<_>, _>>()?;
    names::check("servers", programs.iter().map(|one| one.name.as_str()))?;
    Ok(programs)
}

/// Describes the servers and the machine, and warns if the machine is busy.
pub fn describe(
    programs: &[ServerProgram],
    directory: &Path,
) -> Result<(Vec<MeasuredServer>, Machine), String> {
    let mut servers = Vec::new();
    for one in programs {
        let command = without_program_directory(&one.command).to_owned();
        servers.push(MeasuredServer { name: one.name.clone(), command, version: one.version()? });
    }
    let machine = Machine::inspect(directory)?;
    if machine.busy > BUSY_MAX {
        eprintln!("warning: other processes are using {:.0} % of the CPUs", machine.busy * 100.0);
    }
    Ok((servers, machine))
}

/// Strips the program's directory from a command, since it means nothing to readers of the results.
fn without_program_directory(command: &str) -> &str {
    let end = command.find(' ').unwrap_or(command.len());
    command[..end].rfind('/').map_or(command, |at| &command[at + 1..])
}

/// Prints the name and meaning of every row, for a large store of `keys` keys.
fn print_rows(keys: u64) {
    for group in GROUPS {
        for measurement in group.measurements {
            let note = if measurement.when.is_requested() { " (optional)" } else { "" };
            for row in measurement.rows {
                println!(
                    "{:<26} {}{note}",
                    row.name,
                    row.meaning.replace("{keys}", &number((group.keys)(keys) as f64))
                );
            }
        }
    }
}

/// The index pairs `(server, other)` that the terminal output compares: each server against every earlier one.
fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count).flat_map(move |other| (other + 1..count).map(move |server| (server, other)))
}

/// Prints one table line: the row's name, each server's value, and the gains between servers.
fn print_line(name: &str, values: impl Iterator<Item = String>, gains: impl Iterator<Item = String>) {
    let values: String = values.map(|value| format!(" {value:>12}")).collect();
    let gains: String = gains.map(|gain| format!("  {gain:<28}")).collect();
    println!("{name:<26}{values} {}", gains.trim_end());
}

/// Prints one result row: each server's value and the gains between servers. A second line shows the floor (the result
/// of a server that does no work), if it was measured.
fn print_row_result(figure: &RowResult) {
    let (name, count) = (figure.row.name, figure.values.len());
    match &figure.error {
        Some(why) => println!("{name:<26} failed: {why}"),
        None => {
            let gains = pairs(count).map(|(server, other)| figure.gain_text(server, other));
            print_line(name, (0..count).map(|server| figure.value(server)), gains);
            if !figure.floor.is_empty() {
                print_line("  floor", [figure.floor_value()].into_iter(), std::iter::empty());
            }
        }
    }
}

fn read(file: &Path) -> Result<String, String> {
    std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))
}

/// Measures, prints each row as soon as it is known, and writes the files.
///
/// # Errors
/// Fails on an invalid option, an unusable server or file, a failed row, or an interrupt.
pub fn main(arguments: &ArgMatches) -> Result<(), String> {
    let settings = SuiteSettings {
        rounds: *arguments.get_one("rounds").expect("it has a default"),
        keys: *arguments.get_one("keys").expect("it has a default"),
        time: *arguments.get_one("time").expect("it has a default"),
        threads: threads(arguments),
        directory: arguments.get_one::<PathBuf>("folder").expect("it has a default").clone(),
        benchmark: arguments.get_one::<PathBuf>("benchmark").cloned(),
    };
    if arguments.get_flag("list") {
        print_rows(settings.keys);
        return Ok(());
    }
    let selection = RowSelection::new(arguments.get_many("rows").into_iter().flatten().cloned().collect())?;
    let programs = programs(arguments)?;
    // Fail now rather than after the run.
    let file = |name: &str| arguments.get_one::<PathBuf>(name);
    if let Some(file) = file("headlines") {
        page::split_around_markers(&read(file)?).map_err(|why| format!("{}: {why}", file.display()))?;
    }
    files::check(arguments, &["json", "markdown", "svg", "headlines"])?;
    let (servers, machine) = describe(&programs, &settings.directory)?;
    system::install_interrupt_handlers();
    let name = |server: usize| &programs[server].name;
    let gains =
        pairs(programs.len()).map(|(server, other)| format!("gain of {} over {}", name(server), name(other)));
    print_line("", programs.iter().map(|one| one.name.clone()), gains);
    let mut figures = Vec::new();
    let ran = suite::run(&programs, &selection, &settings, |figure| {
        print_row_result(&figure);
        figures.push(figure);
    });
    let interrupted = ran.is_err() && system::is_interrupted() && !figures.is_empty();
    if !interrupted {
        ran?;
    }
    let SuiteSettings { rounds, keys, time, threads, .. } = settings;
    let results = SuiteResults {
        machine,
        servers,
        rounds,
        keys,
        seconds: time.as_secs_f64(),
        threads,
        interrupted,
        figures,
    };
    save(&results, arguments)?;
    match results.figures.iter().filter(|figure| figure.error.is_some()).count() {
        _ if interrupted => Err(super::INTERRUPTED.to_owned()),
        0 => Ok(()),
        count => Err(format!("{count} of {} rows failed", results.figures.len())),
    }
}

/// Writes the output files that the options name. After an interrupt, writes only the JSON.
fn save(results: &SuiteResults, arguments: &ArgMatches) -> Result<(), String> {
    let file = |name: &str| arguments.get_one::<PathBuf>(name);
    let write = |name: &str, text: &dyn Fn(&Path) -> Result<String, String>| match file(name) {
        Some(file) => {
            std::fs::write(file, text(file)?).map_err(|error| format!("{}: {error}", file.display()))
        }
        None => Ok(()),
    };
    write("json", &|_| Ok(serde_json::to_string_pretty(results).expect("only texts are keys") + "\n"))?;
    if results.interrupted {
        // The remaining files are published, so partial results must not overwrite them.
        return Ok(());
    }
    write("svg", &|_| Ok(picture::picture(results)))?;
    write("markdown", &|own| {
        // The page embeds the chart if the chart is in the page's directory or below it.
        let picture = file("svg").and_then(|svg| svg.strip_prefix(own.parent()?).ok()?.to_str());
        Ok(page::page(results, picture))
    })?;
    write("headlines", &|own| page::with_headlines(&read(own)?, results))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_and_their_commands() {
        let two = parse_program("two= /opt/etchd --shards=2 --wal-dir /a/b").expect("it is one");
        assert_eq!(
            (two.name.as_str(), without_program_directory(&two.command)),
            ("two", "etchd --shards=2 --wal-dir /a/b")
        );
        for text in ["etchd", "=etchd", "a=", "etchd --shards=2"] {
            assert!(parse_program(text).is_err(), "{text}");
        }
    }
}
