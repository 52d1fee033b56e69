//! `etchd-bench stub`.

use std::time::Duration;

use clap::{Arg, ArgMatches, Command, value_parser};

use crate::load::Nanos;
use crate::scenario::TimeSpan;
use crate::stub::{StubServer, listen};

/// Clients time out long before this.
const DELAY_MAX: Duration = Duration::from_secs(3_600);

/// The `stub` subcommand and its options.
pub fn command() -> Command {
    Command::new("stub")
        .about("Run a stub server with a fixed response time, to calibrate a benchmark tool")
        .after_help("Example:\n  etchd-bench stub --delay 5ms")
        .arg(
            Arg::new("delay")
                .long("delay")
                .value_name("TIME")
                .default_value("0")
                .value_parser(value_parser!(TimeSpan))
                .help("Response time, such as 5ms"),
        )
}

/// Prints the endpoint, and serves until a signal ends the program.
///
/// # Errors
/// The delay is too long.
pub fn main(arguments: &ArgMatches) -> Result<(), String> {
    let TimeSpan(delay) = *arguments.get_one("delay").expect("it has a default");
    if delay > DELAY_MAX {
        return Err("--delay must not exceed one hour".to_owned());
    }
    let server = listen(StubServer::new(delay.as_nanos() as Nanos, &[], None));
    println!("{}", server.endpoint);
    loop {
        std::thread::park();
    }
}
