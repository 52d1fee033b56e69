//! The command line of `etchd-bench`.
//!
//! Owns: one file for each subcommand, with its options and what it prints.
//! Always true: a failure is reported in one message on stderr, with exit code 1, or 2 for a usage error.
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

/// The error of a subcommand that produced only partial results. Scripts must not mistake those for success.
const INTERRUPTED: &str = "interrupted; the results are incomplete";

/// A subcommand's options and its entry point.
type Subcommand = (Command, fn(&ArgMatches) -> Result<(), String>);

/// Runs the subcommand that the arguments select.
pub fn main() -> ExitCode {
    crate::system::raise_open_file_limit();
    if benchmark::is_invoked(
        &std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect::<Vec<_>>(),
    ) {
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
