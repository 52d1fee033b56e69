//! The subcommands of etcd's own `benchmark`: its flags, before or after the name of the subcommand, and its
//! output.

mod requests;
mod watches;

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::{Arg, ArgMatches, Command, value_parser};
use etchd_stdx::time::timestamp;

use super::files;
use super::run::target_of;
use crate::benchmark::drive::{LoadDriver, LoadShape};
use crate::benchmark::report::{ReportFormat, RunSummary};
use crate::benchmark::samples::RequestSamples;

type SubcommandMain = fn(&ArgMatches) -> Result<(), String>;

/// Each subcommand's flags and entry point.
fn subcommands() -> [(Command, SubcommandMain); 10] {
    [
        (requests::put_command(), requests::put),
        (requests::range_command(), requests::range),
        (requests::txn_put_command(), requests::txn_put),
        (requests::txn_mixed_command(), requests::txn_mixed),
        (requests::stm_command(), requests::stm),
        (requests::lease_keepalive_command(), requests::lease_keepalive),
        (watches::watch_command(), watches::watch),
        (watches::watch_get_command(), watches::watch_get),
        (watches::watch_latency_command(), watches::watch_latency),
        (mvcc_command(), mvcc),
    ]
}

/// Accepts any arguments, so that every invocation gets the explanation of why `mvcc` is unsupported.
fn mvcc_command() -> Command {
    let words = Arg::new("words").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true);
    Command::new("mvcc").hide(true).disable_help_flag(true).arg(words)
}

/// Always fails, with the explanation of why `mvcc` is unsupported.
fn mvcc(_: &ArgMatches) -> Result<(), String> {
    Err("`mvcc put` is not supported, because it measures etcd's storage engine in-process, without a \
     server. Use `put` to measure puts against a server"
        .to_owned())
}

/// The section of the program's help that lists these subcommands.
pub const HELP: &str = "\
Commands with the same flags and output as etcd's benchmark tool:
  put, range, txn-put, txn-mixed, stm, lease-keepalive, watch, watch-get, watch-latency

Example:
  etchd-bench run mixed.toml --endpoints 127.0.0.1:2379";

/// Flags common to all subcommands. They may also precede the subcommand's name.
fn common_flags() -> [Arg; 15] {
    let file =
        |name, help| text_flag(name, "", help).value_parser(value_parser!(PathBuf)).hide_default_value(true);
    let all = [
        text_flag("endpoints", "127.0.0.1:2379", "Comma-separated server endpoints"),
        count_flag("conns", "1", "Number of connections"),
        count_flag("clients", "1", "Number of clients, each with one request in flight"),
        switch("precise", "Print numbers with full precision"),
        switch("sample", "Print per-second statistics"),
        file("cert", "Client certificate for mTLS"),
        file("key", "Private key of the client certificate"),
        file("cacert", "CA bundle for verifying server certificates"),
        switch("insecure-skip-tls-verify", "Do not verify the servers' certificates"),
        Arg::new("user").long("user").value_name("NAME:PASSWORD").help("User to authenticate as"),
        Arg::new("password")
            .long("password")
            .value_name("PASSWORD")
            .help("Password, if not included in --user"),
        text_flag("dial-timeout", "0s", "Ignored; the connection timeout is always 5 s"),
        text_flag("auto-sync-interval", "0s", "Ignored; the endpoint list is never updated"),
        switch("report-perfdash", "Write a perfdash report to $ARTIFACTS or ./_artifacts"),
        Arg::new("threads")
            .long("threads")
            .value_name("N")
            .value_parser(value_parser!(u32).range(1..=1024))
            .help("Number of load generator threads; defaults to half the CPUs"),
    ];
    all.map(|argument| argument.global(true))
}

/// A flag that takes a value. An empty `default` means that it has none.
fn text_flag(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    let argument = Arg::new(name).long(name).help(help);
    if default.is_empty() { argument } else { argument.default_value(default) }
}

/// A flag that takes a non-negative integer.
fn count_flag(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    text_flag(name, default, help).value_name("N").value_parser(value_parser!(u32))
}

/// A boolean flag, set by `--name` or `--name=true`.
fn switch(name: &'static str, help: &'static str) -> Arg {
    let argument =
        Arg::new(name).long(name).help(help).value_parser(value_parser!(bool)).hide_possible_values(true);
    argument
        .num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .default_value("false")
        .hide_default_value(true)
}

/// The value of the numeric flag `name`, which must have a default.
fn number(arguments: &ArgMatches, name: &str) -> u32 {
    *arguments.get_one(name).expect("it has a default")
}

fn is_on(arguments: &ArgMatches, name: &str) -> bool {
    arguments.get_flag(name)
}

/// True if the arguments invoke one of these subcommands.
pub fn is_invoked(arguments: &[String]) -> bool {
    let switches = ["precise", "sample", "insecure-skip-tls-verify", "report-perfdash"];
    let mut arguments = arguments.iter().skip(1);
    while let Some(argument) = arguments.next() {
        let Some(flag) = argument.strip_prefix("--") else {
            return subcommands().iter().any(|(command, _)| command.get_name() == argument);
        };
        if !flag.contains('=') && !switches.contains(&flag) {
            // Skip the flag's value.
            arguments.next();
        }
    }
    false
}

/// Runs the chosen subcommand.
///
/// # Errors
/// Fails on an invalid flag or an unusable server.
pub fn main() -> Result<(), String> {
    let subcommands = subcommands();
    let program = Command::new("etchd-bench")
        .about("Run the workloads of etcd's benchmark tool")
        .subcommand_required(true)
        .args(common_flags())
        .subcommands(subcommands.iter().map(|(command, _)| command.clone()));
    let matches = program.get_matches();
    let (name, arguments) = matches.subcommand().expect("one is required");
    let chosen = subcommands.iter().find(|(command, _)| command.get_name() == name);
    chosen.expect("only these are known").1(arguments)
}

/// Creates the load driver for the servers that the flags name, after checking that any perfdash report can be
/// written.
fn load_driver(arguments: &ArgMatches) -> Result<LoadDriver, String> {
    // Fail now rather than after the run.
    perfdash_dir(arguments)?;
    let has_tls = ["cert", "key", "cacert"].iter().any(|name| arguments.get_one::<PathBuf>(name).is_some());
    let endpoints = arguments.get_one::<String>("endpoints").expect("it has a default").split(',');
    // As in etcd's client, an address without a scheme uses TLS if certificates are given.
    let endpoints: Vec<String> =
        endpoints
            .map(|one| {
                if has_tls && !one.contains("://") {
                    format!("https://{}", one.trim())
                } else {
                    one.to_owned()
                }
            })
            .collect();
    LoadDriver::new(target_of(endpoints.iter().map(String::as_str), arguments)?)
}

/// Reads the connection count, client count and rate from the flags. `rate` is the name of the rate limit flag, or
/// `None` if the subcommand has none.
fn load_shape(arguments: &ArgMatches, rate: Option<&str>, total: u32) -> Result<LoadShape, String> {
    let [connections, clients] = ["conns", "clients"].map(|name| number(arguments, name));
    if connections == 0 || clients == 0 {
        return Err("--conns and --clients must be at least 1".to_owned());
    }
    let rate = rate.map_or(0, |name| number(arguments, name));
    Ok(LoadShape { connections, clients, rate, total: total.into() })
}

/// Creates the directory for perfdash reports, if they were requested.
fn perfdash_dir(arguments: &ArgMatches) -> Result<Option<PathBuf>, String> {
    if !is_on(arguments, "report-perfdash") {
        return Ok(None);
    }
    let directory = std::env::var_os("ARTIFACTS").filter(|directory| !directory.is_empty());
    let directory = PathBuf::from(directory.unwrap_or_else(|| "_artifacts".into()));
    let made =
        std::fs::create_dir_all(&directory).and_then(|()| files::check_writable(&directory.join("EtcdAPI")));
    made.map_err(|error| format!("--report-perfdash: {}: {error}", directory.display()))?;
    Ok(Some(directory))
}

/// Writes the perfdash file if it was requested, and returns the report's text. `total` is the run's duration in
/// nanoseconds.
fn report(
    arguments: &ArgMatches,
    driver: &LoadDriver,
    operation: &str,
    samples: RequestSamples,
    total: u64,
) -> Result<String, String> {
    let times = RunSummary::new(samples, total);
    if let Some(directory) = perfdash_dir(arguments)? {
        let now = timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        let file = directory.join(format!("EtcdAPI_benchmark_{operation}_{now:.0}.json"));
        let written = std::fs::write(&file, times.perfdash(operation));
        written.map_err(|error| format!("{}: {error}", file.display()))?;
        print(&format!("Successfully created a JSON perf report at {}\n", file.display()))?;
    }
    let by_second = is_on(arguments, "sample").then(|| driver.clock_zero_unix_nanos());
    Ok(times.text(ReportFormat { is_precise: is_on(arguments, "precise"), by_second }))
}

fn print(text: &str) -> Result<(), String> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .map_err(|error| format!("cannot write the output: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_stand_before_the_subcommand() {
        let is_meant = |text: &str| is_invoked(&text.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert!(is_meant("etchd-bench put --total=5"));
        assert!(is_meant("etchd-bench --conns 2 --precise --clients=5 txn-mixed"));
        assert!(is_meant("etchd-bench --endpoints a:1 mvcc put"));
        assert!(!is_meant("etchd-bench --endpoints put run x.toml"));
        assert!(!is_meant("etchd-bench compare put.toml"));
        assert!(!is_meant("etchd-bench --help"));
    }

    #[test]
    fn every_flag_of_the_original_is_there() {
        let program =
            || Command::new("x").args(common_flags()).subcommands(subcommands().map(|(command, _)| command));
        program().debug_assert();
        let lines = [
            "--user=a:b --dial-timeout=5s --auto-sync-interval=1m --sample=false put --key-size=8 --val-size=256 --total=9 \
             --rate=5 --key-space-size=10 --sequential-keys --compact-interval=5m --compact-index-delta=7 --check-hashkv",
            "range a b --consistency=s --limit=5 --count-only --keys-only --stream --paginate --prefix --rate=1 --total=1",
            "txn-put --key-size=1 --val-size=1 --txn-ops=1 --rate=1 --total=1 --key-space-size=1",
            "txn-mixed a --key-size=1 --val-size=1 --rate=1 --total=1 --end-key=z --limit=5 --key-space-size=1 \
             --consistency=l --rw-ratio=0.5",
            "stm --isolation=ss --keys=1 --total=1 --keys-per-txn=1 --txn-wr-percent=1 --stm-locker=stm --val-size=1 --rate=1",
            "lease-keepalive --total=5 --report-perfdash --cacert=a --cert=b --key=c --insecure-skip-tls-verify",
            "watch --streams=1 --watch-per-stream=1 --watched-key-total=1 --put-rate=1 --put-total=1 --key-size=1 \
             --key-space-size=1 --sequential-keys",
            "--endpoints=a:1 mvcc put --total=5 --txn",
            "watch-get --watchers=1 --streams=1 --events=1",
            "watch-latency --streams=1 --watchers-per-stream=1 --prevkv --put-total=1 --put-rate=1 --key-size=1 --val-size=1",
        ];
        for line in lines {
            let words = ["x"].into_iter().chain(line.split_whitespace());
            if let Err(why) = program().try_get_matches_from(words) {
                panic!("{line}: {why}");
            }
        }
    }
}
