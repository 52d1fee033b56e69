//! The program `etchd`. It chooses the server or one of the other programs; `README.md` is the map of their crates.

use std::ffi::OsString;

use etchd_cli::{complain, inspect, keys, manual, migrate, print, rescue, set, top};
use etchd_member::config::command_line::CommandLine;
use etchd_member::config::commands::{self, Command};
use etchd_member::{import, server};
use etchd_platform::os::heap::Heap;
use etchd_platform::os::signals;

#[global_allocator]
static HEAP: Heap = Heap;

pub(crate) fn main() {
    // This comes before anything that may take long, such as an import.
    signals::end_at_once();
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let word = arguments.get(1).and_then(|word| word.to_str()).unwrap_or_default();
    std::process::exit(match commands::find(word) {
        Some(command) => run(command, &arguments[2..]),
        None if word == manual::COMPLETE => manual::complete(&arguments[2..]),
        None => server::run(arguments, etchd_commit::commit!(), server::serve),
    });
}

/// Runs a program of the table, and returns its exit code. That is 2 if its arguments are wrong.
fn run(command: &Command, arguments: &[OsString]) -> i32 {
    let program = match command.name {
        "get" => keys::get,
        "put" => keys::put,
        "del" => keys::del,
        "watch" => keys::watch,
        "migrate" => migrate::run,
        "import" => import::run,
        "inspect" => inspect::run,
        "recover" => rescue::run,
        "set" => set::run,
        "top" => top::run,
        "size" => top::size::run,
        "completion" => manual::print_script,
        "man" => manual::print_page,
        "version" => version,
        "help" => manual::print_help,
        name => unreachable!("{name} has no program"),
    };
    let run = |line: Option<CommandLine>| {
        line.map_or_else(|| Ok(print(&command.help("etchd"))), |line| program(&line))
    };
    CommandLine::parse(command, arguments).and_then(run).unwrap_or_else(|problem| {
        complain(&format!("etchd {0}: {problem}; etchd {0} --help tells more", command.name));
        2
    })
}

/// Runs `etchd version`, which is another spelling of `etchd --version`.
fn version(_: &CommandLine) -> Result<i32, String> {
    Ok(server::run(vec!["etchd".into(), "--version".into()], etchd_commit::commit!(), server::serve))
}
