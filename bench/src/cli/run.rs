//! `etchd-bench run`.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use hdrhistogram::Histogram;

use super::files;
use super::progress::{Verbosity, with_progress};
use crate::control::{ClientCredentials, ClientSettings, LoginCredentials, ServerEndpoint};
use crate::report::{DiskLatencies, LatencyDistribution, ScenarioReport, hdrlog, html, table};
use crate::run::{RunTarget, run};
use crate::scenario::Scenario;
use crate::{disk, footprint};

/// The `run` subcommand and its options.
pub fn command() -> Command {
    Command::new("run")
        .about("Run a scenario and report client latency and throughput")
        .after_help("Example:\n  etchd-bench run mixed.toml --endpoints 127.0.0.1:2379 --html result.html")
        .args(scenario_options())
        .args(target_options())
        .args(output_options())
        .arg(Arg::new("quiet").long("quiet").action(ArgAction::SetTrue).help("Do not print progress"))
}

/// The options for output other than the table.
fn output_options() -> [Arg; 4] {
    let path = |name: &'static str, kind: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(kind).value_parser(value_parser!(PathBuf)).help(help)
    };
    [
        path("html", "FILE", "Write the results as an HTML report"),
        path("json", "FILE", "Write the full results as JSON"),
        path("hdr", "FILE", "Write an HdrHistogram log"),
        path("disk", "FOLDER", "Measure raw fsync latency in this directory, before and after the run"),
    ]
}

/// The argument that names the scenario, and the options for its size and its keys.
pub fn scenario_options() -> [Arg; 3] {
    [
        Arg::new("scenario")
            .value_name("SCENARIO.toml")
            .required(true)
            .value_parser(value_parser!(PathBuf))
            .help("Scenario file that defines the workload"),
        Arg::new("size")
            .long("size")
            .value_name("N")
            .value_parser(value_parser!(u32).range(1..=1_000_000))
            .help("Scale the scenario to this size, such as N Kubernetes nodes"),
        Arg::new(footprint::ALLOWANCE).long(footprint::ALLOWANCE).action(ArgAction::SetTrue).help(
            "Write under /registry/ and compact even if the store holds other data. This breaks a \
             Kubernetes cluster that uses the store",
        ),
    ]
}

/// Protects keys that the tool did not write: fails if the scenario would write among a Kubernetes cluster's objects,
/// and drops its compactions if a target holds other data. `--allow-foreign-keys` skips both.
///
/// Also prints how to remove the scenario's keys, before the run because a failed run leaves them behind too.
///
/// # Errors
/// As [`footprint::check`].
pub fn protect_foreign_keys<'a>(
    scenario: &mut Scenario,
    targets: impl IntoIterator<Item = &'a RunTarget>,
    arguments: &ArgMatches,
) -> Result<(), String> {
    if !arguments.get_flag(footprint::ALLOWANCE) {
        for target in targets {
            footprint::check(scenario, target)?;
            if let Some(warning) = footprint::drop_compactions_if_foreign_keys(scenario, target)? {
                eprintln!("warning: {warning}");
            }
        }
    }
    if let Some(removal) = footprint::removal_instructions(scenario) {
        eprintln!("{removal}");
    }
    Ok(())
}

/// Returns the parsed scenario and its source text. With `--size`, scales the scenario and notes that in the text.
///
/// # Errors
/// Fails if the file is unreadable or invalid. The error gives the location.
pub fn read_scenario(arguments: &ArgMatches) -> Result<(Scenario, String), String> {
    let file = arguments.get_one::<PathBuf>("scenario").expect("it is required");
    let text = std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let named = |why| format!("{}: {why}", file.display());
    let mut scenario = Scenario::parse(&text).map_err(named)?;
    let Some(size) = arguments.get_one::<u32>("size") else { return Ok((scenario, text)) };
    scenario.resize(*size).map_err(named)?;
    Ok((scenario, format!("# It was run with --size {size}.\n{text}")))
}

/// The options for the target and the thread count. The TLS and user options match etcdctl's.
pub fn target_options() -> [Arg; 8] {
    let file = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name("FILE").value_parser(value_parser!(PathBuf)).help(help)
    };
    [
        Arg::new("endpoints")
            .long("endpoints")
            .value_name("URL,...")
            .default_value("127.0.0.1:2379")
            .help("Server endpoints, such as 127.0.0.1:2379 or https://example.com:2379"),
        Arg::new("threads")
            .long("threads")
            .value_name("N")
            .value_parser(value_parser!(u32).range(1..=1024))
            .help("Number of load generator threads; defaults to half the CPUs"),
        file("cacert", "CA bundle for verifying server certificates; defaults to the system's CAs"),
        file("cert", "Client certificate for mTLS"),
        file("key", "Private key of the client certificate"),
        Arg::new("insecure-skip-tls-verify")
            .long("insecure-skip-tls-verify")
            .action(ArgAction::SetTrue)
            .help("Do not verify the servers' certificates"),
        Arg::new("user").long("user").value_name("NAME[:PASSWORD]").help("User to authenticate as"),
        Arg::new("password")
            .long("password")
            .value_name("PASSWORD")
            .help("Password, if not included in --user"),
    ]
}

/// Builds the run's target (endpoints, credentials and thread count) from the values of [`target_options`].
///
/// # Errors
/// Fails if an endpoint does not resolve, or a file is unusable.
pub fn target(arguments: &ArgMatches) -> Result<RunTarget, String> {
    target_of(arguments.get_one::<String>("endpoints").expect("it has a default").split(','), arguments)
}

/// Like [`target`], but with the given endpoints.
///
/// # Errors
/// As [`target`].
pub fn target_of<'a>(
    endpoints: impl Iterator<Item = &'a str>,
    arguments: &ArgMatches,
) -> Result<RunTarget, String> {
    let endpoints =
        endpoints.map(|text| text.trim().parse::<ServerEndpoint>()).collect::<Result<Vec<_>, _>>()?;
    let file = |name: &str| arguments.get_one::<PathBuf>(name).cloned();
    let security = ClientSettings {
        identity: [file("cert").unwrap_or_default(), file("key").unwrap_or_default()],
        ca_file: file("cacert"),
        trusts_all: arguments.get_flag("insecure-skip-tls-verify"),
    };
    let password = arguments.get_one::<String>("password");
    let login = match (arguments.get_one::<String>("user"), password) {
        (None, None) => None,
        (None, Some(_)) => return Err("--password needs --user".to_owned()),
        (Some(user), Some(password)) => Some((user.as_str(), password.as_str())),
        (Some(user), None) => {
            Some(user.split_once(':').ok_or("--user needs a password: NAME:PASSWORD, or --password")?)
        }
    };
    let login = login
        .map(|(user, password)| LoginCredentials { user: user.to_owned(), password: password.to_owned() });
    let access = ClientCredentials::new(&endpoints, &security, login)?;
    Ok(RunTarget { endpoints, access, threads: threads(arguments) })
}

/// The number of load generator threads.
pub fn threads(arguments: &ArgMatches) -> u32 {
    let processors = std::thread::available_parallelism().map_or(1, usize::from) as u32;
    arguments.get_one::<u32>("threads").copied().unwrap_or((processors / 2).max(1))
}

/// Runs the scenario, prints the table and writes the output files.
///
/// # Errors
/// Fails on an invalid scenario, endpoint or file, if the server violated a guarantee or every request failed, or
/// on an interrupt.
pub fn main(arguments: &ArgMatches) -> Result<(), String> {
    let (mut scenario, text) = read_scenario(arguments)?;
    let target = target(arguments)?;
    files::check(arguments, &["html", "json", "hdr"])?;
    protect_foreign_keys(&mut scenario, [&target], arguments)?;
    let file = |name: &str| arguments.get_one::<PathBuf>(name);
    let mut syncs = Histogram::new_with_max(60_000_000_000, 3).expect("the bounds are valid");
    let mut measure_disk = || match file("disk") {
        Some(directory) => {
            disk::measure(directory, &mut syncs).map_err(|error| format!("{}: {error}", directory.display()))
        }
        None => Ok(()),
    };
    measure_disk()?;
    crate::system::install_interrupt_handlers();
    let shown = if arguments.get_flag("quiet") { Verbosity::Nothing } else { Verbosity::All };
    let mut report = with_progress(shown, |events| run(&scenario, &text, &target, events))?;
    measure_disk()?;
    report.disk = file("disk").map(|directory| DiskLatencies {
        directory: directory.display().to_string(),
        syncs: LatencyDistribution::from(&syncs),
    });
    print!("{}", table::table(&report));
    let save = |name: &str, write: fn(&ScenarioReport) -> String| match file(name) {
        Some(file) => {
            std::fs::write(file, write(&report)).map_err(|error| format!("{}: {error}", file.display()))
        }
        None => Ok(()),
    };
    save("html", html::html)?;
    save("json", ScenarioReport::to_json)?;
    save("hdr", hdrlog::log)?;
    if !report.is_correct() {
        return Err("the server violated an etcd API guarantee".to_owned());
    }
    if report.has_only_failures() {
        return Err("every request failed".to_owned());
    }
    if report.interrupted { Err(super::INTERRUPTED.to_owned()) } else { Ok(()) }
}
