//! Tests of command line flags, observed from outside.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::{Duration, Instant};

use etchd_state::api::requests::{AlarmRequest, EmptyRequest, RangeRequest};
use etchd_state::apply::alarms::{action, kind};

use super::client::{
    Client, Endpoint, Failure, UNIMPLEMENTED, WAIT_MAX, compaction, get, http_get, integer, keys, nested,
    path, put, revision, watch_everything,
};
use super::server::{Init, Server, on, program, rejected};
use super::system::{Scratch, free_port, signal};

const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";

/// A standard error that fails like a full disk.
fn full() -> File {
    File::options().write(true).open("/dev/full").expect("Linux has it")
}

/// Asserts that the server has rejected a write because of its quota.
#[track_caller]
fn assert_no_space(response: Result<Vec<u8>, Failure>) {
    let Err(Failure::Status(status)) = response else { panic!("it is not rejected: {response:?}") };
    assert_eq!((status.code, status.text.as_str()), (8, "etcdserver: mvcc: database space exceeded"));
}

/// If the log can't be written, its lines are lost, and the server continues.
#[test]
fn a_log_that_cannot_be_written_does_not_end_the_server() {
    let (scratch, port) = (Scratch::new("full-log"), free_port());
    let socket = scratch.0.join("notify");
    let init = Init::at(&socket);
    let mut command = on(&scratch.0.join("data"), port);
    let mut server =
        command.env("NOTIFY_SOCKET", &socket).stderr(full()).spawn().expect("the program starts");
    init.wait_for("READY=1");
    let mut client = Client::connect(&Endpoint::Tcp(port)).expect("a ready server takes connections");
    client.unary(path::PUT, &put(b"key", b"value")).expect("the put is done");
    drop(client);
    signal(&server, libc::SIGTERM);
    assert_eq!(server.wait().expect("waits for the child").signal(), Some(libc::SIGTERM));
}

/// If nothing reads the log, the server still serves and stops.
#[test]
fn a_log_that_nobody_reads_holds_nobody_up() {
    let (scratch, port) = (Scratch::new("unread-log"), free_port());
    let (mut reader, mut log) = std::io::pipe().expect("makes a pipe");
    // SAFETY: fcntl with F_SETPIPE_SZ takes no pointers.
    let space = unsafe { libc::fcntl(log.as_raw_fd(), libc::F_SETPIPE_SZ, 4_096) };
    let filler = vec![b'\n'; usize::try_from(space).expect("the pipe has a size")];
    log.write_all(&filler).expect("there is room for it");
    let socket = scratch.0.join("notify");
    let init = Init::at(&socket);
    let mut command = on(&scratch.0.join("data"), port);
    let mut server = command.env("NOTIFY_SOCKET", &socket).stderr(log).spawn().expect("the program starts");
    // The command holds the other end of the pipe.
    drop(command);
    init.wait_for("READY=1");
    let mut client = Client::connect(&Endpoint::Tcp(port)).expect("a ready server takes connections");
    client.unary(path::PUT, &put(b"key", b"value")).expect("the put is done");
    drop(client);
    signal(&server, libc::SIGTERM);
    assert_eq!(server.wait().expect("waits for the child").signal(), Some(libc::SIGTERM));
    let mut written = Vec::new();
    reader.read_to_end(&mut written).expect("the server has ended");
    assert!(written.len() >= filler.len());
}

/// The exit code still reports the result if no message can be written.
#[test]
fn exit_codes_stay_without_standard_error() {
    let code = |command: &mut Command| command.stderr(full()).status().expect("the program runs").code();
    assert_eq!(code(program().arg("--bogus")), Some(2));
    assert_eq!(code(program().args(["--shards", "1025"])), Some(1));
    assert_eq!(code(program().arg("--help").stdout(std::process::Stdio::null())), Some(0));
}

/// The help page goes to standard output, so that it can be piped into another program.
#[test]
fn help_goes_to_standard_output() {
    let output = program().arg("--help").output().expect("the program runs");
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    assert!(text.starts_with("Usage:") && text.contains("--listen-client-urls"), "{text}");
    assert_eq!(String::from_utf8(output.stderr).as_deref(), Ok(""));
}

/// `--listen-client-http-urls` and `--listen-metrics-urls`: each listener serves only its own kind of request.
#[test]
fn addresses_serve_whom_they_are_for() {
    let (scratch, port) = (Scratch::new("addresses"), free_port());
    let (http, metrics) = (free_port(), free_port());
    let mut command = on(&scratch.0.join("data"), port);
    command.arg(format!("--listen-client-http-urls=http://127.0.0.1:{http}"));
    command.arg(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"));
    let server = Server::start_with(&mut command, port);
    server.connect().unary(path::PUT, &put(b"key", b"value")).expect("the put is done");
    assert!(!http_get(port, "/version").starts_with("HTTP/1.1 200"), "gRPC alone");

    assert!(http_get(http, "/version").starts_with("HTTP/1.1 200"));
    assert!(http_get(http, "/metrics").contains("\netcd_server_has_leader 1\n"));
    let mut misled = Client::connect(&Endpoint::Tcp(http)).expect("it listens");
    let rejected = misled.unary(path::PUT, &put(b"key", b"value"));
    let Err(Failure::Status(status)) = rejected else { panic!("no gRPC there: {rejected:?}") };
    assert_eq!(status.code, UNIMPLEMENTED, "{status:?}");

    assert!(http_get(metrics, "/metrics").contains("\netcd_server_has_leader 1\n"));
    let health = http_get(metrics, "/health");
    assert!(health.ends_with("{\"health\":\"true\",\"reason\":\"\"}"), "{health}");
    assert!(!health.contains("Access-Control"), "{health}");
    for path in ["/livez", "/readyz"] {
        assert!(http_get(metrics, path).starts_with("HTTP/1.1 200"), "{path}");
    }
    assert!(http_get(metrics, "/version").starts_with("HTTP/1.1 404"));
    server.stop();
}

/// `--log-outputs`: the log goes to standard output and to a file, and not to standard error.
#[test]
fn the_log_goes_to_the_configured_output() {
    let (scratch, port) = (Scratch::new("outputs"), free_port());
    let file = scratch.0.join("log");
    let mut command = on(&scratch.0.join("data"), port);
    command.arg("--log-outputs").arg(format!("stdout,{}", file.display()));
    command.stdout(File::create(scratch.0.join("stdout")).expect("is made"));
    let socket = scratch.0.join("notify");
    let init = Init::at(&socket);
    let server = Server::spawn(command.env("NOTIFY_SOCKET", &socket), Endpoint::Tcp(port));
    init.wait_for("READY=1");
    assert_eq!(server.log(), "");
    server.stop();
    let log = std::fs::read_to_string(&file).expect("there is a log");
    assert!(log.contains("ready to serve client requests") && log.contains("shutting down"), "{log}");
    assert_eq!(std::fs::read_to_string(scratch.0.join("stdout")).expect("the same"), log);

    let mut command = on(&scratch.0.join("data"), port);
    let (code, log) = rejected(command.args(["--log-outputs", "/nonexistent/log"]));
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("open sink") && log.contains("no such file or directory"), "{log}");
}

/// Flags that deployments use and that have no effect in etchd. With all of them at once the server works,
/// and one warning names them.
#[test]
fn flags_without_effect_stop_nobody() {
    let (scratch, port) = (Scratch::new("alone"), free_port());
    let url = format!("http://127.0.0.1:{}", free_port());
    let mut command = on(&scratch.0.join("data"), port);
    command.args(["--listen-peer-urls", &url, "--initial-advertise-peer-urls", &url]);
    command.arg("--initial-cluster").arg(format!("default={url}"));
    command.args(["--feature-gates=InitialCorruptCheck=true", "--corrupt-check-time=1h"]);
    command.args([
        "--snapshot-catchup-entries=1000",
        "--backend-batch-limit=3",
        "--experimental-initial-corrupt-check",
    ]);
    command.env("ETCD_ENABLE_V2", "true");
    let server = Server::start_with(&mut command, port);
    let log = server.log();
    // In a container there is another warning, about io_uring.
    let is_warning =
        |line: &&str| line.contains("\"level\":\"warn\"") && !line.contains("falling back to epoll");
    let warnings: Vec<&str> = log.lines().filter(is_warning).collect();
    let [unknown, without] = warnings[..] else { panic!("{log}") };
    assert!(unknown.contains("unrecognized environment variable"), "{unknown}");
    assert!(
        without.contains("no effect in etchd")
            && without.contains("backend-batch-limit")
            && !without.contains("orrupt"),
        "{without}"
    );
    assert!(
        log.contains("\"snapshot-catchup-entries\":1000")
            && log.contains("\"v2-deprecation\":\"write-only\"")
    );
    server.stop();
}

/// `--auto-compaction-retention`: one second of history is kept, and the log reports each compaction.
#[test]
fn history_is_compacted_by_itself() {
    let (scratch, port) = (Scratch::new("retention"), free_port());
    let mut command = on(&scratch.0.join("data"), port);
    let server = Server::start_with(command.arg("--auto-compaction-retention=1s"), port);
    let mut client = server.connect();
    let first = revision(&client.unary(path::PUT, &put(b"key", b"old")).expect("the put is done"));
    client.unary(path::PUT, &put(b"key", b"new")).expect("the put is done");

    let (old, deadline) = (RangeRequest { revision: first, ..get(b"key") }, Instant::now() + WAIT_MAX);
    let failure = loop {
        if let Err(failure) = client.unary(path::RANGE, &old) {
            break failure;
        }
        assert!(Instant::now() < deadline, "revision {first} is never compacted:\n{}", server.log());
        std::thread::sleep(Duration::from_millis(50));
    };
    let Failure::Status(status) = failure else { panic!("{failure:?}") };
    assert_eq!(status.text, "etcdserver: mvcc: required revision has been compacted");
    assert_eq!(keys(&client.unary(path::RANGE, &get(b"key")).expect("the server reads"))[0].value, b"new");

    let line = server.wait_line("completed auto periodic compaction");
    assert!(line.contains("\"compact-period\":\"1s\""), "{line}");
    drop(client);
    server.stop();
}

/// etcd's procedure for an exceeded quota: after the alarm, compact, defragment and disarm. The numbers are from
/// etcd's own test.
#[test]
fn a_full_quota_is_ended_as_etcd_documents_it() {
    let (scratch, port) = (Scratch::new("quota"), free_port());
    let start =
        || Server::start_with(on(&scratch.0.join("data"), port).arg("--quota-backend-bytes=53248"), port);
    let server = start();
    let mut client = server.connect();
    let page = [b'b'; 4_096];
    let rejected = (0..100).find_map(|_| client.unary(path::PUT, &put(b"key", &page)).err());
    let Some(Failure::Status(status)) = rejected else { panic!("never full: {rejected:?}") };
    assert_eq!((status.code, status.text.as_str()), (8, "etcdserver: mvcc: database space exceeded"));
    assert!(http_get(port, "/health").ends_with("{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n"));
    assert!(http_get(port, "/readyz").starts_with("HTTP/1.1 200"));
    drop(client);
    server.stop();

    // An alarm persists over a restart.
    let server = start();
    let mut client = server.connect();
    assert_no_space(client.unary(path::PUT, &put(b"small", b"")));
    let read = client.unary(path::RANGE, &get(b"key")).expect("reads go on");
    client.unary(path::COMPACT, &compaction(revision(&read))).expect("compacts");
    client.unary("/etcdserverpb.Maintenance/Defragment", &EmptyRequest).expect("defragments");
    let alarm = |action| AlarmRequest { action, member_id: 0, alarm: 0 };
    let list = client.unary(ALARM, &alarm(action::GET)).expect("lists alarms");
    let [raised] = nested(&list, 2)[..] else { panic!("one alarm: {list:?}") };
    let member_id = integer(raised, 1).cast_unsigned();
    let disarm = AlarmRequest { member_id, alarm: kind::NO_SPACE, ..alarm(action::DEACTIVATE) };
    client.unary(ALARM, &disarm).expect("disarms");
    client.unary(path::PUT, &put(b"key", &page)).expect("there is room again");
    assert!(http_get(port, "/metrics").contains("\netcd_server_quota_backend_bytes 53248\n"));
    drop(client);
    server.stop();
}

/// `--config-file` with the content of etcd's own sample. Other flags and environment variables are ignored.
#[test]
fn a_configuration_file_stands_alone() {
    let (scratch, port) = (Scratch::new("file"), free_port());
    let file = scratch.0.join("etcd.yml");
    let data = scratch.0.join("data");
    let text = format!(
        "# A comment.
name: 'of-the-file'
data-dir: {}
wal-dir:
listen-client-urls: http://127.0.0.1:{port}
listen-peer-urls: http://127.0.0.1:0
discovery-fallback: 'proxy'
strict-reconfig-check: false
proxy: 'off'
peer-transport-security:
  client-cert-auth: false
log-outputs: [stderr]
auto-compaction-retention: \"1\"
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
]
",
        data.display()
    );
    std::fs::write(&file, text).expect("writes");
    let mut command = program();
    command.arg("--config-file").arg(&file).args(["--name", "of-the-flag"]);
    let server =
        Server::start_with(command.env("ETCD_NAME", "of-the-variable").current_dir(&scratch.0), port);
    assert!(server.log().contains("loaded server configuration"), "{}", server.log());
    assert!(server.log().contains("\"name\":\"of-the-file\""), "{}", server.log());
    server.connect().unary(path::PUT, &put(b"key", b"value")).expect("the put is done");
    assert!(data.exists());
    server.stop();
}

/// `--warning-unary-request-duration` and `--metrics=extensive`. Ended watches are counted too, so that
/// dashboards can calculate the number of open ones.
#[test]
fn requests_are_timed_and_their_ends_are_counted() {
    let (scratch, port) = (Scratch::new("times"), free_port());
    let mut command = on(&scratch.0.join("data"), port);
    command.args(["--metrics=extensive", "--warning-unary-request-duration=1ns"]);
    let server = Server::start_with(&mut command, port);
    let mut client = server.connect();
    client.unary(path::PUT, &put(b"key", b"value")).expect("the put is done");
    let line = server.wait_line("request stats");
    assert!(line.contains("\"response-type\":\"/etcdserverpb.KV/Put\""), "{line}");
    let watch = client.open(path::WATCH, &watch_everything()).expect("the watch opens");
    client.next_message(watch).expect("the watch is created");
    let labels = "{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}";
    let started = format!("\ngrpc_server_started_total{labels} 1\n");
    let ended = format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{} 1\n", &labels[1..]);
    let metrics = http_get(port, "/metrics");
    assert!(metrics.contains(&started) && !metrics.contains(&ended), "it is open");
    drop(client);
    let deadline = Instant::now() + WAIT_MAX;
    while !http_get(port, "/metrics").contains(&ended) {
        assert!(Instant::now() < deadline, "it is never counted");
        std::thread::sleep(Duration::from_millis(10));
    }
    let labels = "{grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}";
    assert!(
        http_get(port, "/metrics").contains(&format!("\ngrpc_server_handling_seconds_count{labels} 1\n"))
    );
    server.stop();
}

/// `etchd set` reconfigures a running server. It then writes debug lines, and rejects writes that exceed the new
/// quota.
#[test]
fn settings_change_while_the_server_runs() {
    let (scratch, port) = (Scratch::new("set"), free_port());
    let server = Server::start(&scratch.0.join("data"), port);
    let set = |settings: &[&str]| {
        let endpoint = format!("127.0.0.1:{port}");
        let output = program().arg("set").args(settings).args(["--endpoints", &endpoint]).output();
        let output = output.expect("the program runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("it writes text");
        (output.status.code(), text.replace(&format!("{endpoint} "), ""))
    };
    let (code, shown) = set(&[]);
    assert_eq!(code, Some(0), "{shown}");
    assert!(shown.contains("log-level=info\nquota-backend-bytes=2147483648\n"), "{shown}");
    let (code, shown) = set(&["log-level=debug", "quota-backend-bytes=1"]);
    assert_eq!(code, Some(0), "{shown}");
    assert!(shown.contains("log-level=debug\nquota-backend-bytes=1\n"), "{shown}");
    server.wait_line(
        r#""client":"127.0.0.1","remote-addr":"127.0.0.1","changed":"log-level=debug quota-backend-bytes=1""#,
    );
    assert_no_space(server.connect().unary(path::PUT, &put(b"key", b"value")));
    assert_eq!(set(&["log-level=loud"]).0, Some(2));
}
