//! `etchd --check`: reports what startup would do with these options, and whether it would succeed.
//!
//! Always true: no file is written and no client is served. Other machines are contacted only to resolve the names
//! in `--initial-cluster`, and for the peer checks of a join or takeover. Every check uses the code that startup
//! runs.

use std::fs::File;
use std::io::IsTerminal as _;
use std::os::fd::AsFd;
use std::path::Path;

use serde_json::{Map, Value as Json, json};

use super::program::{ProcessExit, print};
use super::repair;
use crate::config::options::{CheckFormat, FlagOptions};
use crate::config::{BootstrapConfig, ServerConfig, settings};
use crate::examine::{DataDirFindings, UNCHECKED, examine};
use crate::former_peers::FormerPeers;
use crate::import::StartFlags;
use crate::listeners;
use crate::tls_preflight::{self, ProblemScope, TlsProblem};
use etchd_platform::datadir::{bytes_below, is_in_use, read_only, survey};
use etchd_platform::log::LogOutput;
use etchd_platform::os::system;
use etchd_platform::os::{mapped, memory};
use etchd_platform::tls;
use etchd_stdx::limits::files::RESERVE_BYTES;
use etchd_stdx::limits::log::SEGMENT_BYTES_FIRST;
use etchd_stdx::text::wrapped;

/// The subject of findings that do not prevent startup.
const WARNING: &str = "warning";

/// The findings of a check.
#[derive(Default)]
struct CheckReport {
    /// Each line's subject, such as `data`, and its text.
    lines: Vec<(&'static str, String)>,
    /// Why startup would fail, or leave the member unreachable.
    problems: Vec<String>,
    /// How many of the problems would not prevent startup.
    after_start: usize,
}

impl CheckReport {
    fn add(&mut self, subject: &'static str, text: impl Into<String>) {
        self.lines.push((subject, text.into()));
    }

    /// Adds a success as a line under `subject`, and a failure as a problem.
    fn add_result(&mut self, subject: &'static str, result: Result<String, String>) {
        match result {
            Ok(text) => self.add(subject, text),
            Err(problem) => self.problems.push(problem),
        }
    }
}

/// Runs all checks, and prints the report. The exit code is 0 if there is no problem.
pub(super) fn check(options: &FlagOptions, config: &ServerConfig, form: CheckFormat) -> ProcessExit {
    let report = run_checks(config);
    let text = match form {
        CheckFormat::Json => format_json_report(options, config, &report),
        CheckFormat::Text if std::io::stdout().is_terminal() => {
            wrapped(&format_text_report(options, &report), 13)
        }
        CheckFormat::Text => format_text_report(options, &report),
    };
    match print(&text) {
        ProcessExit::Code(0) if !report.problems.is_empty() => ProcessExit::Code(1),
        other => other,
    }
}

/// Checks the data, the members, memory, TLS, the addresses and the log files. It first applies the memory flags to
/// this process, as startup does.
fn run_checks(config: &ServerConfig) -> CheckReport {
    config.storage.memory_bytes.into_iter().for_each(memory::set_memory_bytes);
    if config.storage.memory_lock {
        mapped::turn_off();
    }
    let mut report = CheckReport::default();
    let data = check_data(config, &mut report);
    let is_new = data == StartupAction::New;
    if is_new {
        check_members(config, &mut report);
        let checked = super::join::check_etcd_members(config, listeners::existing_peer_tls(config).as_ref());
        report.problems.extend(checked.err().map(|error| error.to_string()));
    }
    if let Some(warning) = crate::shortage::quota_warning(config.sequencer.quota_bytes, memory::measure()) {
        report.add(WARNING, warning);
    }
    let is_running = is_in_use(&config.storage.layout.data_dir);
    if is_running {
        report
            .add("server", "a running server is using this data directory; stop it before you start another");
    }
    listeners::check_files(config, &mut |result| report.add_result("certificate", result));
    // These are only warnings: like etcd, the server starts despite them.
    for text in tls::warnings(super::used_certificates(config)) {
        report.add(WARNING, text);
    }
    check_tls(config, data, &mut report);
    listeners::check_addresses(config, &mut |result| match result {
        Err(text) if is_running => report.add("address", text),
        result => report.add_result("address", result),
    });
    for output in &config.log.outputs {
        let LogOutput::File(path) = output else { continue };
        let result = system::may_write(if path.exists() { path } else { parent_or_current_dir(path) });
        let error = |error| format!("cannot write the log to {}: {error}", path.display());
        report.add_result("log", result.map(|()| path.display().to_string()).map_err(error));
    }
    report
}

fn format_text_report(options: &FlagOptions, report: &CheckReport) -> String {
    let mut lines = vec![("flags", settings::explicit_flags_as_command_line(options))];
    lines.extend(report.lines.iter().cloned());
    lines.extend(report.problems.iter().map(|problem| ("problem", problem.clone())));
    let verdict = match report.problems.len() {
        0 => "a start would succeed",
        all if all == report.after_start => "the member would start, but TLS connections would fail",
        _ => "a start would fail",
    };
    lines.push(("verdict", verdict.to_owned()));
    lines.iter().map(|(subject, text)| format!("{subject:<12} {text}\n")).collect()
}

fn format_json_report(options: &FlagOptions, config: &ServerConfig, report: &CheckReport) -> String {
    let mut findings = Map::new();
    for (subject, text) in &report.lines {
        if let Json::Array(texts) = findings.entry(*subject).or_insert_with(|| json!([])) {
            texts.push(text.as_str().into());
        }
    }
    let mut response = json!({
        "settings": config.in_effect(options),
        "findings": findings,
        "problems": report.problems,
    });
    if let Ok(bootstrap) = &config.cluster.bootstrap {
        let member = |member: &etchd_consensus::cluster::Member| {
            (format!("{:x}", member.id), format!("{}={}", member.name, member.peer_urls.join(",")).into())
        };
        response["cluster-id"] = format!("{:x}", bootstrap.cluster_id).into();
        response["members"] = Json::Object(bootstrap.members.iter().map(member).collect());
    }
    format!("{response:#}\n")
}

/// What startup would do with the data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartupAction {
    New,
    Takeover,
    Other,
}

/// Reports TLS settings that would lock out clients or peers. If the member has no peers, problems that affect only
/// peers are just warnings.
fn check_tls(config: &ServerConfig, data: StartupAction, report: &mut CheckReport) {
    let begins_alone = |bootstrap: &BootstrapConfig| !bootstrap.joins && bootstrap.members.len() == 1;
    let is_alone = || match data {
        StartupAction::New => config.cluster.bootstrap.as_ref().is_ok_and(begins_alone),
        _ => tls_preflight::is_alone(config),
    };
    for TlsProblem { what, advice, scope } in tls_preflight::takeover_obstacles(config) {
        if scope == ProblemScope::Peers && is_alone() {
            report.add(WARNING, format!("{what}; {advice}"));
        } else {
            report.problems.push(format!("{what}; {advice}"));
            report.after_start +=
                usize::from(scope != ProblemScope::Startup && data != StartupAction::Takeover);
        }
    }
    for text in tls_preflight::unusable_ca_warnings(config) {
        report.add(WARNING, text);
    }
}

/// Checks the data directory, the disks and the peers of a takeover, and returns what startup would do.
fn check_data(config: &ServerConfig, report: &mut CheckReport) -> StartupAction {
    let (directory, log) = (&config.storage.layout.data_dir, config.storage.layout.wal_dir.as_deref());
    let survey = survey(&config.storage.layout);
    let (data, secure) = (read_only(&survey), listeners::existing_peer_tls(config));
    let (peers, mut plan) = (FormerPeers::of(config, secure.as_ref()), None);

    let (text, needed, data) =
        match examine(&config.storage.layout, &survey, StartFlags::of(config), peers, &mut String::new()) {
            Ok(DataDirFindings::Repairable(problem)) if repair::is_allowed(config, &survey) => {
                if let Err(error) = repair::check_disk_health(&data)
                    && !survey.has_repair_marker
                {
                    report.problems.push(format!("{problem}; {error}"));
                    return StartupAction::Other;
                }
                report.add(WARNING, problem);
                ("startup repairs it from the peers".to_owned(), 0, StartupAction::Other)
            }
            Ok(DataDirFindings::Repairable(problem)) | Err(problem) => {
                report.problems.push(problem);
                return StartupAction::Other;
            }
            Ok(DataDirFindings::Own(verdict, planned)) => {
                plan = planned;
                (verdict, 0, StartupAction::Other)
            }
            Ok(DataDirFindings::Unchecked) => {
                report.add(WARNING, format!("the data was {UNCHECKED}"));
                ("not checked".to_owned(), 0, StartupAction::Other)
            }
            Ok(DataDirFindings::OfEtcd) => {
                let bytes = bytes_below(&survey.paths.member);
                let text =
                    format!("etcd data, {} MiB: startup imports it and keeps the original", bytes >> 20);
                (text, bytes, StartupAction::Takeover)
            }
            Ok(DataDirFindings::Nothing) => {
                ("none yet: startup creates a new member".to_owned(), 0, StartupAction::New)
            }
        };
    let is_new = data == StartupAction::New;
    report.add("data", format!("{}: {text}", directory.display()));
    if survey.former_layout.is_some() {
        report.add(
            WARNING,
            "startup moves the data from etchd to member/etchd if possible: update backups that refer \
                             to the etchd subdirectory",
        );
    }
    report.problems.extend(crate::import::rejection_by_peers(config).map(|error| error.to_string()));
    if plan.is_some_and(|plan| plan.ignores_force) {
        report.add(
            WARNING,
            "--force-new-cluster is ignored: the previous start already used it, and members were added since",
        );
    } else if config.cluster.force_new_cluster && !is_new {
        report.add(
            WARNING,
            "--force-new-cluster: this member keeps its data, and all other members are dropped from the cluster; stop \
             them before you start this member",
        );
    }
    for place in std::iter::once(directory.as_path()).chain(log) {
        report.add_result("disk", check_disk(place, needed + if is_new { SEGMENT_BYTES_FIRST } else { 0 }));
    }
    data
}

/// Checks that the directory `place`, or its nearest existing ancestor, is writable. Unless `needed` is 0, it must also
/// have that many bytes free, plus `RESERVE_BYTES`. Returns a description of its free space.
fn check_disk(place: &Path, needed: u64) -> Result<String, String> {
    let mut existing = std::path::absolute(place).unwrap_or_else(|_| place.to_owned());
    while !existing.exists() && existing.pop() {}
    let failed = |error| format!("{} is not usable: {error}", existing.display());
    if !existing.is_dir() {
        return Err(failed(std::io::ErrorKind::NotADirectory.into()));
    }
    system::may_write(&existing).map_err(failed)?;
    let free = File::open(&existing).and_then(|directory| system::available_bytes(directory.as_fd()));
    let free = free.map_err(failed)?;
    let text = format!("{} MiB free in {}", free >> 20, existing.display());
    // A member with data starts on a full disk, so that data can be deleted.
    if needed > 0 && free < needed + RESERVE_BYTES {
        return Err(format!("{text}, but startup needs {} MiB", (needed + RESERVE_BYTES) >> 20));
    }
    Ok(text)
}

/// Lists a new member's initial cluster, or reports why its flags are invalid.
fn check_members(config: &ServerConfig, report: &mut CheckReport) {
    match (&config.cluster.bootstrap, &config.cluster.discovery) {
        (Ok(bootstrap), _) => {
            for member in &bootstrap.members {
                let urls = member.peer_urls.join(",");
                report.add("member", format!("{:x}: {}={urls}", member.id, member.name));
            }
            if bootstrap.joins {
                report.add("cluster", "already exists; the member ID is fetched from it at startup");
            }
        }
        (Err(_), Some(_)) => report.add("cluster", "members are discovered at startup"),
        (Err(error), None) => report.problems.push(error.to_string()),
    }
}

fn parent_or_current_dir(path: &Path) -> &Path {
    path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;
    use crate::config::arguments::from_arguments;
    use crate::import;
    use etchd_platform::disk::ScratchDir;

    /// The server starts with such a certificate, but no client accepts it.
    #[test]
    fn a_certificate_that_has_ended_is_a_warning() {
        let scratch = ScratchDir::new("check-ended");
        let [certificate, key] = ["own.crt", "own.key"].map(|name| scratch.0.join(name));
        tls::generate(&certificate, &key, &["127.0.0.1".to_owned()], 1, Duration::ZERO)
            .expect("it is written");
        let flags = format!(
            "--data-dir={directory}/data --listen-peer-urls=http://127.0.0.1:0 --listen-client-urls=https://127.0.0.1:0 \
             --quota-backend-bytes=1000000 \
             --advertise-client-urls=https://127.0.0.1:0 --cert-file={directory}/own.crt --key-file={directory}/own.key",
            directory = scratch.0.display()
        );
        let flags: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
        let report = run_checks(&from_arguments(&flags).expect("the flags are right"));
        assert_eq!(report.problems, [""; 0]);
        let warnings: Vec<&String> =
            report.lines.iter().filter(|(subject, _)| *subject == WARNING).map(|(_, text)| text).collect();
        assert!(
            matches!(warnings[..], [text] if text.contains("own.crt, valid until 1971-01-01T")),
            "{warnings:?}"
        );
    }

    #[test]
    fn members_that_are_dropped_are_a_warning() {
        let scratch = ScratchDir::new("check-forced");
        let warnings = |directory: &str, forced: bool| {
            let flags = format!(
                "--data-dir={directory} --force-new-cluster={forced} --quota-backend-bytes=1000000 --listen-peer-urls=http://127.0.0.1:0 \
                 --listen-client-urls=http://127.0.0.1:0 --advertise-client-urls=http://127.0.0.1:0"
            );
            let flags: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
            let report = run_checks(&from_arguments(&flags).expect("the flags are right"));
            report.lines.iter().filter(|(subject, _)| *subject == WARNING).count()
        };
        let old = import::tests::member(&scratch);
        let new = scratch.0.join("new").display().to_string();
        assert_eq!([warnings(&old, true), warnings(&old, false), warnings(&new, true)], [1, 0, 0]);
    }

    #[test]
    fn data_of_etcd_that_a_start_would_reject_is_a_problem() {
        let scratch = ScratchDir::new("check-etcd");
        let directory = import::tests::member(&scratch);
        let problems = |more: &str| {
            let flags = format!(
                "--data-dir={directory} --listen-peer-urls=http://127.0.0.1:0 --listen-client-urls=http://127.0.0.1:0 \
                 --advertise-client-urls=http://127.0.0.1:0 {more}"
            );
            let flags: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
            run_checks(&from_arguments(&flags).expect("the flags are right")).problems.join("; ")
        };
        assert_eq!(problems(""), "");
        assert!(
            problems("--shadow --initial-cluster-state=existing").contains("belongs to a voting etcd member")
        );
        fs::write(format!("{directory}/member/snap/db"), [1; 16_384]).expect("it can be written");
        assert!(problems("").contains("the database is corrupt"), "{}", problems(""));
    }

    #[test]
    fn a_file_is_no_place_for_data() {
        let scratch = ScratchDir::new("check-file");
        let file = scratch.0.join("etchd.yaml");
        fs::write(&file, "").expect("it can be written");
        for place in [file.clone(), file.join("data")] {
            assert!(check_disk(&place, 0).is_err_and(|problem| problem.contains("not a directory")));
        }
    }

    #[test]
    fn problems_are_named_and_nothing_changes() {
        let scratch = ScratchDir::new("check");
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let taken = taken.local_addr().expect("it is bound");
        let directory = scratch.0.display().to_string();
        let problems = |client: &str, more: &str| {
            let flags = format!(
                "--data-dir={directory}/data --listen-peer-urls=http://127.0.0.1:0 --listen-client-urls={client} \
                 --advertise-client-urls={client} {more}"
            );
            let flags: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
            let report = run_checks(&from_arguments(&flags).expect("the flags are right"));
            assert!(report.lines.iter().any(|(_, text)| text.ends_with("startup creates a new member")));
            report.problems.join("; ")
        };
        assert_eq!(problems("http://127.0.0.1:0", ""), "");
        assert!(problems(&format!("http://{taken}"), "").contains("address already in use"));
        let files = format!("--cert-file={directory}/none.crt --key-file={directory}/none.key");
        assert!(problems("https://127.0.0.1:0", &files).contains("none.crt"));
        assert!(
            problems("http://127.0.0.1:0", &format!("--log-outputs={directory}/none/log"))
                .contains("the log")
        );
        assert_eq!(fs::read_dir(&scratch.0).expect("it is there").count(), 0);
    }
}
