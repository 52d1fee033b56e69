//! The `etchd` binary. It dispatches to the server or a subcommand; `README.md` maps their crates.

use std::ffi::OsString;
use std::path::Path;

use etchd_cli::{inspect, keys, manual, migrate, replace, rescue, set, top};
use etchd_member::config::commands::{self, COMMANDS};
use etchd_member::{import, server};
use etchd_platform::os::heap::HeapAllocator;
use etchd_platform::os::{signals, stack};
use etchd_tool::command::Command;
use etchd_tool::command_line::{CommandLine, find_command};
use etchd_tool::output::{complain, print};

#[global_allocator]
static HEAP: HeapAllocator = HeapAllocator;

pub(crate) fn main() {
    // This must precede anything slow, such as an import.
    signals::set_up();
    stack::run_with_enough_stack(dispatch);
}

/// Runs the subcommand that the arguments name, or else the server, and exits with its code. Under the name
/// `etcdctl`, the binary offers only the commands that etcdctl has.
fn dispatch() {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let is_etcdctl = arguments.first().is_some_and(|name| Path::new(name).ends_with("etcdctl"));
    let words = arguments.get(1..).unwrap_or_default();
    std::process::exit(match find_command(COMMANDS, words) {
        Some((command, rest)) if is_etcdctl && command.exists_in_etcdctl() => {
            run("etcdctl", command, &rest).unwrap_or_else(|problem| keys::etcdctl::reject(&problem))
        }
        _ if is_etcdctl => keys::etcdctl::without_command(words),
        Some((command, rest)) => run("etchd", command, &rest).unwrap_or_else(|problem| {
            complain(&format!("etchd {0}: {problem}; see etchd {0} --help", command.name));
            2
        }),
        None if words.first().is_some_and(|word| word == manual::COMPLETE) => manual::complete(&words[1..]),
        None => server::run(arguments, etchd_commit::commit!(), server::serve),
    });
}

/// Runs a subcommand of the program `name`. Returns the exit code, or a usage error.
fn run(name: &str, command: &Command, arguments: &[OsString]) -> Result<i32, String> {
    let program = match command.name {
        "get" => keys::get,
        "put" => keys::put,
        "del" => keys::del,
        "watch" => keys::watch,
        "enable-auth" => keys::enable_auth,
        "endpoint" => keys::health,
        "member" => replace::run,
        "migrate" => migrate::run,
        "import" => import::run,
        "inspect" => inspect::run,
        "recover" => rescue::run,
        "rollback" => rescue::rollback::run,
        "set" => set::run,
        "top" => top::run,
        "size" => top::size::run,
        "completion" => manual::print_script,
        "man" => manual::print_page,
        "version" => version,
        "help" => manual::print_help,
        name => unreachable!("{name} has no program"),
    };
    match CommandLine::parse(command, arguments)? {
        Some(line) => program(&line),
        None => Ok(print(&commands::help(command, name))),
    }
}

/// Runs `etchd version`, which is another spelling of `etchd --version`.
fn version(_: &CommandLine) -> Result<i32, String> {
    Ok(server::run(vec!["etchd".into(), "--version".into()], etchd_commit::commit!(), server::serve))
}
