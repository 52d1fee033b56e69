//! The program's messages when it is invoked as `etcdctl`, as in the container image. It then acts only as the
//! minimal client.

use std::ffi::OsString;

use etchd_consensus::cluster::ETCD_VERSION;
use etchd_member::config::commands;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::{complain, print};

const ABOUT: &str = concat!(
    "This is the minimal client built into etchd ",
    env!("CARGO_PKG_VERSION"),
    ". It supports get, put, del,\nwatch and endpoint health, each with --help. For more, use etcd's own \
     etcdctl."
);

/// Handles a command line without a supported command: prints the help, the version or a usage error. Returns the
/// exit code.
pub fn without_command(arguments: &[OsString]) -> i32 {
    // `get` accepts all the flags that etcdctl takes before a command.
    let get = commands::find("get").expect("it is in the table");
    let line = match CommandLine::parse(get, arguments) {
        Ok(line) => line.unwrap_or_default(),
        Err(_) => return reject("unknown command, or unknown flag before the command"),
    };
    match line.texts().as_deref() {
        Ok([] | ["help", ..]) => print(&format!("{ABOUT}\n")),
        Ok(["version"]) => {
            let (api, _) = ETCD_VERSION.rsplit_once('.').expect("a version has three numbers");
            print(&format!("etcdctl version: {ETCD_VERSION}\nAPI version: {api}\n{ABOUT}\n"))
        }
        _ => reject("unknown command"),
    }
}

/// Prints a usage error, and returns etcdctl's exit code for an invalid flag.
pub fn reject(problem: &str) -> i32 {
    complain(&format!("Error: {problem}\n{ABOUT}"));
    1
}
