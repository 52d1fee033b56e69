//! The first-run experience: a start in a terminal, common mistakes, and `etchd get`, `put`, `del` and `watch`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::client::{Endpoint, compaction, path, put};
use super::server::{Server, bare_program, on};
use super::system::{Scratch, free_port};
use etchd_platform::grpc_client::{AuthenticatedConnection, ClientOptions};
use etchd_platform::tls;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{
    AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, EmptyRequest, Secret,
    WatchCreateRequest, WatchRequest,
};

/// Starts a program with stdout and stderr on a pseudoterminal, whose output becomes its log.
fn in_terminal(mut command: Command) -> Server {
    let screen =
        File::options().read(true).write(true).custom_flags(libc::O_NOCTTY).open("/dev/ptmx").unwrap();
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: both calls take no pointers, and nothing else owns the new descriptor.
    let terminal = unsafe {
        assert_eq!(libc::unlockpt(screen.as_raw_fd()), 0);
        let descriptor = libc::ioctl(screen.as_raw_fd(), libc::TIOCGPTPEER, flags);
        assert!(descriptor >= 0, "{}", std::io::Error::last_os_error());
        OwnedFd::from_raw_fd(descriptor)
    };
    let mut child = command.stdout(terminal.try_clone().unwrap()).stderr(terminal).spawn().unwrap();
    child.stderr = Some(OwnedFd::from(screen).into());
    Server::control(child, Endpoint::Tcp(0))
}

/// Runs a program in a terminal until it exits. Returns its exit code and its output, which has to fit into 80
/// columns.
fn shown(command: Command) -> (Option<i32>, String) {
    let mut program = in_terminal(command);
    let (code, text) = (program.wait_exit().code(), program.log());
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    (code, text)
}

fn etchd(line: &str) -> Command {
    let mut command = bare_program();
    command.args(line.split(' '));
    command
}

fn client(port: u16, line: &str) -> Command {
    let mut command = etchd(line);
    command.env("ETCDCTL_ENDPOINTS", format!("127.0.0.1:{port}"));
    command
}

/// The stdout of a program that has to succeed with nothing on stderr.
fn output(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert_eq!(
        (output.status.code(), &*String::from_utf8_lossy(&output.stderr)),
        (Some(0), ""),
        "{command:?}"
    );
    output.stdout
}

/// The stderr of a program that has to fail with exit code 1 and nothing on stdout.
fn complaint(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(1), &b""[..]), "{command:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_start_in_a_terminal_is_short_and_its_commands_work() {
    let (scratch, port) = (Scratch::new("terminal"), free_port());
    let (data, url) = (scratch.0.join("data"), format!("https://127.0.0.1:{port}"));
    let mut command = on(&data, port);
    command.args(["--auto-tls", "--listen-client-urls", &url, "--advertise-client-urls", &url]);
    command.env("ETCD_NAEM", "x");
    let server = in_terminal(command);
    server.wait_line("Ctrl-C");
    let text = server.log();
    let warning = "warning: unrecognized environment variable\n  environment-variable: ETCD_NAEM\n  what to do: did you mean \
                   ETCD_NAME?\n";
    for part in [
        warning,
        "\nnow serving peer/client/metrics\n",
        "\nready to serve client requests\n",
        "\nsuccessfully notified init daemon\n",
        &format!("\n  clients  127.0.0.1:{port}\n"),
        &format!("\n  data     {}\n", data.display()),
    ] {
        assert!(text.contains(part), "{part:?} in\n{text}");
    }
    assert!(!text.contains("\"msg\"") && !text.contains("fast paths"), "{text}");
    let suggested = server.wait_line("put greeting").replacen("try", "", 1);
    assert_eq!(output(Command::new("/bin/sh").env_clear().args(["-c", &suggested])), b"OK\n");

    let second = in_terminal(on(&scratch.0.join("other"), port));
    second.wait_line("is in use; waiting up to 3 seconds");
    drop(second);
    let mut third = in_terminal(on(&data, free_port()));
    assert_eq!(third.wait_exit().code(), Some(1));
    let text = third.log();
    assert!(
        text.contains("\nerror: ") && text.contains("\n  what to do: ") && !text.contains("discovery"),
        "{text}"
    );
    server.stop();
}

#[test]
fn the_log_keeps_its_form_for_whoever_may_depend_on_it() {
    let scratch = Scratch::new("form");
    let file = |name: &str, text: &str| {
        fs::write(scratch.0.join(name), text).unwrap();
        etchd(&format!("--config-file {}", scratch.0.join(name).display()))
    };
    // Each of these starts fails, at different steps.
    let (mut as_etcd, mut with_variable) = (etchd("--shards 1025"), etchd("tpo"));
    as_etcd.arg0("/usr/bin/etcd");
    with_variable.env("ETCD_LOG_LEVEL", "info");
    for (command, is_json) in [
        (etchd("--shards 1025"), false),
        (file("plain", "initial-cluster-state: x"), false),
        (file("logs", "initial-cluster-state: x\nlog-level: info"), true),
        (etchd("--shards 1025 -log-outputs=stderr"), true),
        (etchd("--shards 1025 --access-log-sample 1"), true),
        (as_etcd, true),
        (with_variable, true),
    ] {
        let case = format!("{command:?}");
        let mut program = in_terminal(command);
        assert_eq!(program.wait_exit().code(), Some(1));
        let text = program.log();
        assert_eq!(text.contains("\"msg\":\"failed to verify flags\""), is_json, "{case}: {text}");
        assert_eq!(text.lines().any(|line| line.starts_with("error: ")), !is_json, "{case}: {text}");
    }
    assert!(complaint(&mut etchd("--shards 1025")).starts_with("{\"level\":\"warn\""));
}

#[test]
fn first_mistakes_get_short_responses() {
    for (line, code, part) in [
        ("help", 0, "\n  watch "),
        ("help put", 0, "etchd put KEY [VALUE]"),
        ("version", 0, "etcd Version: "),
        ("tpo", 1, "did you mean etchd top?"),
        ("member list", 2, "run etcdctl member"),
        ("--data-dri x", 2, "did you mean --data-dir?"),
        ("--quota-backend-bytes lots", 2, "512MiB"),
        ("get a --count-only", 2, "etcdctl get"),
        ("del a b", 2, "expected one key"),
        ("watch a -- echo", 2, "expected one key"),
        ("put a", 2, "no value given"),
        ("inspect /proc/self/exe", 1, "not a valid snapshot"),
    ] {
        let (exit, text) = shown(etchd(line));
        assert!(exit == Some(code) && text.contains(part), "{line}: {exit:?}\n{text}");
        assert!(text.lines().count() <= if code == 0 { 40 } else { 5 }, "{line}:\n{text}");
    }
}

#[test]
fn keys_are_written_read_and_deleted_as_with_etcdctl() {
    let (scratch, port) = (Scratch::new("keys"), free_port());
    let server = Server::start_with(on(&scratch.0.join("data"), port).arg("--bcrypt-cost=4"), port);
    for (line, expected) in [
        ("put a/1 one", "OK\n"),
        ("put a/1 -- -1", "OK\n"),
        ("put a/2 two", "OK\n"),
        ("put a0 other", "OK\n"),
        ("get a/1", "a/1\n-1\n"),
        ("get a/", ""),
        ("get a/1 --rev 2 --print-value-only", "one\n"),
        ("get a/ --prefix --keys-only", "a/1\n\na/2\n\n"),
        ("get --prefix  --limit=1 --consistency=s", "a/1\n-1\n"),
        ("del a/", "0\n"),
        ("del a/ --prefix", "2\n"),
        ("get --prefix ", "a0\nother\n"),
    ] {
        assert_eq!(String::from_utf8_lossy(&output(&mut client(port, line))), expected, "{line}");
    }
    assert!(complaint(&mut client(port, "get a --rev 99")).contains("future revision"));

    let hostile = OsStr::from_bytes(b"\x1b[2J\xff\n\xc3\xbc");
    output(client(port, "put odd").arg(hostile));
    assert_eq!(output(&mut client(port, "get odd")), [b"odd\n", hostile.as_bytes(), b"\n"].concat());
    assert_eq!(shown(client(port, "get odd")), (Some(0), "odd\n\\x1b[2J\\xff\\nü".to_owned()));

    // Each value exceeds the initial HTTP/2 window, and together they exceed the client's window.
    let value: Vec<u8> = (0..1_400_000_u32).map(|number| (number % 251) as u8).collect();
    for number in 0..4 {
        let mut command = client(port, &format!("put long/{number}"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(&value).unwrap();
        assert!(child.wait().unwrap().success());
    }
    let values = output(&mut client(port, "get long/ --prefix --print-value-only"));
    assert!(values == [&value[..], b"\n"].concat().repeat(4), "{} bytes", values.len());

    let mut admin = server.connect();
    let root = || "root".to_owned();
    let user = AuthUserAddRequest { name: root(), password: Secret("word".into()), ..Default::default() };
    admin.unary("/etcdserverpb.Auth/UserAdd", &user).unwrap();
    admin.unary("/etcdserverpb.Auth/RoleAdd", &AuthRoleAddRequest { name: root() }).unwrap();
    admin
        .unary("/etcdserverpb.Auth/UserGrantRole", &AuthUserGrantRoleRequest { user: root(), role: root() })
        .unwrap();
    admin.unary("/etcdserverpb.Auth/AuthEnable", &EmptyRequest).unwrap();
    assert!(complaint(&mut client(port, "get a0")).contains("log in with --user"));
    assert!(complaint(&mut client(port, "watch a0")).contains("log in with --user"));
    assert_eq!(output(client(port, "get a0").env("ETCDCTL_USER", "root:word")), b"a0\nother\n");
    in_terminal(client(port, "watch a0 --rev 1 --user root:word")).wait_line("other");
}

#[test]
fn a_health_check_fails_unless_a_server_responds() {
    let (scratch, port, dead) = (Scratch::new("health"), free_port(), free_port());
    assert!(complaint(&mut client(dead, "get health")).contains("Start a server with etchd"));
    let server = Server::start(&scratch.0.join("data"), port);
    assert_eq!(output(&mut etchd(&format!("get health --endpoints 127.0.0.1:{dead},127.0.0.1:{port}"))), b"");
    // A server that accepts connections and never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (first, timeout) = (silent.local_addr().unwrap(), "--command-timeout 200ms");
    assert!(
        complaint(&mut etchd(&format!("get health --endpoints {first} {timeout}")))
            .contains("timed out waiting for a response")
    );
    // This one sends HTTP/2 SETTINGS, so that the client sends it the request.
    let polite = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let second = polite.local_addr().unwrap();
    let greeter = std::thread::spawn(move || {
        let mut stream = polite.accept().unwrap().0;
        stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).map(|()| stream)
    });
    let unsure = complaint(&mut etchd(&format!(
        "put a b --endpoints {first},{second},127.0.0.1:{port} --command-timeout 3s"
    )));
    greeter.join().unwrap().unwrap();
    assert!(unsure.contains("may or may not"), "{unsure}");
    assert_eq!(output(&mut client(port, "get a")), b"", "a change is sent only once");
    server.stop();
}

#[test]
fn a_request_falls_back_to_an_earlier_endpoints_flag() {
    let (scratch, port) = (Scratch::new("fallback"), free_port());
    let server = Server::start(&scratch.0.join("data"), port);
    let (live, dead) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", free_port()));
    // An unset shell variable leaves the last flag empty.
    for last in [dead.as_str(), ""] {
        for (line, expected) in [("put a b", "OK\n"), ("get a", "a\nb\n"), ("del a", "1\n")] {
            let printed = output(&mut etchd(&format!("{line} --endpoints={live} --endpoints={last}")));
            assert_eq!(printed, expected.as_bytes());
        }
    }
    for flags in [
        format!("--endpoints={dead},{live}"),
        format!("--endpoints={dead} --endpoints={live}"),
        format!("--endpoints={live} --endpoints=\"{dead},{live}\""),
    ] {
        assert_eq!(output(&mut etchd(&format!("put a b {flags}"))), b"OK\n");
    }
    server.stop();
}

#[test]
fn a_watch_prints_changes_and_says_why_it_ends() {
    let (scratch, port) = (Scratch::new("watch"), free_port());
    let server = Server::start(&scratch.0.join("data"), port);
    output(&mut client(port, "put a/1 one"));
    let mut watch = in_terminal(client(port, "watch a/ --prefix --rev=1"));
    watch.wait_line("one");
    for line in ["put b other", "del a/1", "put a/2 t\x07o"] {
        output(&mut client(port, line));
    }
    watch.wait_line(r"t\x07o");
    server.connect().unary(path::COMPACT, &compaction(4)).unwrap();
    let late = complaint(&mut client(port, "watch a/1 --rev=2"));
    assert!(late.ends_with("has been compacted; the oldest available revision is --rev=4\n"), "{late}");
    server.stop();
    assert_eq!(watch.wait_exit().code(), Some(1));
    let text = watch.log();
    assert!(text.contains("\nPUT\na/1\none\nDELETE\na/1\n\nPUT\na/2\nt\\x07o\netchd: "), "{text}");
    assert!(text.contains("the watch has ended") && text.contains("--rev=6"), "{text}");
}

/// The timeouts of `etchd watch` are too long for a test, so this drives its `AuthenticatedConnection` directly.
#[test]
fn a_stream_outlives_idle_times_but_not_a_silent_server() {
    const QUIET: Duration = Duration::from_millis(10);
    let (scratch, port) = (Scratch::new("idle"), free_port());
    let server =
        Server::start_with(on(&scratch.0.join("data"), port).arg("--grpc-keepalive-min-time=1ms"), port);
    let (timeout, security) = (Duration::from_secs(3), tls::ClientSettings::default());
    let tls = tls::TlsClient::new(&security).unwrap();
    let access = ClientOptions {
        dial_timeout: timeout,
        request_timeout: timeout,
        login: None,
        security,
        is_secure: false,
    };
    let mut connection =
        AuthenticatedConnection::open(&access, &tls, &format!("127.0.0.1:{port}")).ok().unwrap();
    let request = WatchRequest::Create(WatchCreateRequest { key: "a".into(), ..Default::default() });
    connection.open_stream(path::WATCH, &encode(&request)).unwrap().unwrap();
    let mut writer = server.connect();
    let writer = std::thread::spawn(move || {
        std::thread::sleep(timeout + timeout / 2);
        writer.unary(path::PUT, &put(b"a", b"late")).unwrap();
    });
    assert!(connection.next_message(QUIET).unwrap().unwrap().ends_with(b"late"));
    writer.join().unwrap();
    server.signal(libc::SIGSTOP);
    assert_eq!(connection.next_message(QUIET), Err("the server stopped responding".to_owned()));
}
