//! Tests of the exit codes, and of the configuration passed to the server.

use std::cell::RefCell;

use super::*;
use etchd_platform::os::signals::StopSignal;

fn run_line(
    line: &str,
    variables: &[(&str, &str)],
    result: Result<StopReason, StartError>,
) -> (ProcessExit, Option<ServerConfig>) {
    let arguments = std::iter::once("etchd").chain(line.split_whitespace()).map(OsString::from).collect();
    let environment =
        variables.iter().map(|(name, value)| (OsString::from(name), OsString::from(value))).collect();
    let seen = RefCell::new(None);
    let exit = run_with(arguments, environment, |config| {
        seen.replace(Some(config));
        result
    });
    (exit, seen.into_inner())
}

#[test]
fn exit_codes_before_the_server() {
    type Row = (&'static str, &'static [(&'static str, &'static str)], i32);
    let table: &[Row] = &[
        ("--version", &[], 0),
        ("--help", &[], 0),
        ("--bogus", &[], 2),
        ("--heartbeat-interval x", &[], 2),
        ("--heartbeat-interval 0", &[], 1),
        ("extra", &[], 1),
        ("gateway", &[], 1),
        ("--config-file x", &[], 1),
        ("", &[("ETCD_HEARTBEAT_INTERVAL", "x")], 1),
        ("--name x", &[("ETCD_NAME", "x")], 1),
        ("--log-level foo", &[], 1),
        ("--shards 1025", &[], 1),
    ];
    for (line, variables, code) in table {
        let (exit, seen) = run_line(line, variables, Ok(StopReason::Finished));
        assert_eq!((exit, seen), (ProcessExit::Code(*code), None), "{line:?} {variables:?}");
    }
}

#[test]
fn exit_codes_of_the_server() {
    assert_eq!(run_line("", &[], Ok(StopReason::Finished)).0, ProcessExit::Code(0));
    let failed = StopReason::Failed { what: "cannot sync".to_owned(), advice: "replace the disk".to_owned() };
    assert_eq!(run_line("", &[], Ok(failed)).0, ProcessExit::Code(1));
    let signal = StopSignal::Terminate;
    assert_eq!(run_line("", &[], Ok(StopReason::Signal(signal))).0, ProcessExit::Signal(signal));
    let busy = StartError::AddressInUse {
        address: "127.0.0.1:2379".to_owned(),
        flags: crate::start::CLIENT_ADDRESS,
    };
    assert_eq!(run_line("", &[], Err(busy)).0, ProcessExit::Code(1));
}

#[test]
fn the_server_gets_flags_and_variables() {
    let (_, config) = run_line("--data-dir d", &[("ETCD_NAME", "x")], Ok(StopReason::Finished));
    let config = config.unwrap();
    assert_eq!((config.cluster.name.as_str(), config.storage.layout.data_dir.to_str()), ("x", Some("d")));
}

#[test]
fn version_has_four_lines() {
    let text = version();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[0], "etcd Version: 3.7.5");
    assert!(lines[1].starts_with("Git SHA: etchd-"));
    assert!(lines[2].starts_with("Go Version: "));
    assert!(["Go OS/Arch: linux/amd64", "Go OS/Arch: linux/arm64"].contains(&lines[3]));
    assert_eq!(lines.len(), 4);
}
