//! The command line of `etchd-bench`.
//!
//! Owns: one file for each subcommand, with its options and what it prints.
//! Always true: what went wrong is said in one message on stderr, and the exit code is then 1, or 2 for wrong
//! usage.
//! Not here: the work itself.

mod benchmark;
mod compare;
mod costs;
mod files;
mod progress;
mod run;
mod search;
mod stub;
mod suite;

use std::process::ExitCode;

use clap::{ArgMatches, Command};

/// The last words of a subcommand that has given only a part of its result. Scripts must not take that for a
/// success.
const INTERRUPTED: &str = "interrupted; the results are incomplete";

/// A subcommand: its options, and what it does with their values.
type Subcommand = (Command, fn(&ArgMatches) -> Result<(), String>);

/// Does what the arguments of the program ask for.
pub fn main() -> ExitCode {
    crate::system::allow_many_files();
    if benchmark::is_meant(&std::env::args().collect::<Vec<_>>()) {
        return exit_code(benchmark::main());
    }
    let subcommands: [Subcommand; 6] = [
        (run::command(), run::main),
        (search::command(), search::main),
        (compare::command(), compare::main),
        (suite::command(), suite::main),
        (costs::command(), costs::main),
        (stub::command(), stub::main),
    ];
    let program = Command::new("etchd-bench")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Benchmark any server that implements the etcd v3 API")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .after_help(benchmark::HELP)
        .subcommands(subcommands.iter().map(|(command, _)| command.clone()));
    let matches = program.get_matches();
    let (name, arguments) = matches.subcommand().expect("one is required");
    let chosen = subcommands.iter().find(|(command, _)| command.get_name() == name);
    exit_code(chosen.expect("only these are known").1(arguments))
}

fn exit_code(result: Result<(), String>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("etchd-bench: {why}");
            ExitCode::FAILURE
        }
    }
}
