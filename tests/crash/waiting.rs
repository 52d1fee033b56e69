//! Tests of a member that can't serve yet, because it waits for other members or for a service.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use etchd_stdx::skip::skip;

use super::client::{Endpoint, WAIT_MAX, http_get};
use super::server::{Init, Server, on};
use super::system::{Scratch, free_port};

/// A command for the first of three members. The others are never started.
fn first_of_three(data: &Path, port: u16) -> Command {
    let urls = [0; 3].map(|_| format!("http://127.0.0.1:{}", free_port()));
    member_of(&urls, 0, data, port)
}

/// A command for a member of a cluster with these peer URLs, whose names are `m0`, `m1`, and so on.
fn member_of(urls: &[String], number: usize, data: &Path, port: u16) -> Command {
    let mut command = on(data, port);
    let url = &urls[number];
    command.args(["--listen-peer-urls", url, "--initial-advertise-peer-urls", url]);
    let cluster: Vec<String> = (0..).zip(urls).map(|(number, url)| format!("m{number}={url}")).collect();
    command.args([format!("--name=m{number}"), format!("--initial-cluster={}", cluster.join(","))]);
    command
}

/// Sends a request to a metrics port as soon as it is listening.
fn request_when_bound(port: u16, path: &str) -> String {
    let deadline = Instant::now() + WAIT_MAX;
    while std::net::TcpStream::connect(("127.0.0.1", port)).is_err() {
        assert!(Instant::now() < deadline, "nothing listens at {port}");
        std::thread::sleep(Duration::from_millis(10));
    }
    http_get(port, path)
}

/// `--listen-metrics-urls` responds to probes and Prometheus while a member waits for a quorum, on its first start
/// and on a later one, and while it waits for a discovery service.
#[test]
fn monitoring_gets_a_response_before_the_member_serves() {
    let (scratch, port) = (Scratch::new("waiting"), free_port());
    let service = format!("http://127.0.0.1:{}", free_port());
    let data = scratch.0.join("data");
    let quorum = "waiting for a quorum of the cluster's members to elect a leader";
    let mut discovering = on(&scratch.0.join("other"), port);
    discovering.args(["--discovery-token=x", "--discovery-endpoints", &service]);
    for (mut command, waits) in [
        (first_of_three(&data, port), quorum),
        (first_of_three(&data, port), quorum),
        (discovering, "retry connecting to discovery service"),
    ] {
        // The kernel may keep the previous server's address briefly after the process exits.
        let metrics = free_port();
        command.arg(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"));
        let server = Server::spawn(&mut command, Endpoint::Tcp(port));
        // It has to respond immediately, and also after the member has waited for a while.
        for moment in ["at once", "later"] {
            for (path, code, text) in [
                ("/livez", 200, "ok\n"),
                ("/health?serializable=true", 200, "\"true\""),
                ("/metrics", 200, "\netcd_server_has_leader 0\n"),
                ("/health", 503, "RAFT NO LEADER"),
            ] {
                let response = request_when_bound(metrics, path);
                let is_right = response.starts_with(&format!("HTTP/1.1 {code} ")) && response.contains(text);
                assert!(is_right, "{path} {moment}: {response}\n{}", server.log());
            }
            server.wait_line(waits);
        }
        server.stop();
    }
}

/// systemd aborts a start that sends no notification for 90 s, so a waiting member has to send some.
#[test]
fn systemd_is_notified_that_the_start_goes_on() {
    let (scratch, port) = (Scratch::new("systemd"), free_port());
    let socket = scratch.0.join("notify");
    let init = Init::at(&socket);
    let mut discovering = on(&scratch.0.join("other"), port);
    let service = format!("http://127.0.0.1:{}", free_port());
    discovering.args(["--discovery-token=x", "--discovery-endpoints", &service]);
    for (mut command, waits) in [
        (first_of_three(&scratch.0.join("data"), port), "waiting for a quorum"),
        (discovering, "discovering the other members"),
    ] {
        let server = Server::spawn(command.env("NOTIFY_SOCKET", &socket), Endpoint::Tcp(port));
        // The member has to send more than one message, because each one extends the time limit only once.
        for _ in 0..2 {
            let message = init.wait_for("EXTEND_TIMEOUT_USEC=300000000");
            assert!(message.contains("\nSTATUS=") && message.contains(waits), "{message}");
        }
        server.stop();
    }
}

/// The kernel ignores signals without a handler for PID 1, and a server in a container is PID 1.
#[test]
fn a_signal_ends_a_start_as_process_1() {
    let (scratch, port) = (Scratch::new("process-1"), free_port());
    // A shell starts background jobs with SIGINT ignored. The server would inherit that from this process,
    // and SIGINT would not end its start.
    // SAFETY: signal takes no pointers, and no other code of this process has an action for SIGINT.
    unsafe { libc::signal(libc::SIGINT, libc::SIG_DFL) };
    for signal in [libc::SIGTERM, libc::SIGINT] {
        let Some(child) = spawn_as_process_1(first_of_three(&scratch.0.join("data"), port)) else {
            return skip("a namespace of processes needs root");
        };
        let mut server = Server::control(child, Endpoint::Tcp(port));
        server.wait_line("waiting for a quorum");
        server.signal(signal);
        assert_eq!(server.wait_exit().code(), Some(0), "{}", server.log());
    }
}

#[test]
fn an_interrupted_command_fails_as_process_1() {
    for words in ["put a b", "endpoint health", "migrate"] {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let mut command = super::server::bare_program();
        command.args(words.split(' ')).arg(format!("--endpoints={}", silent.local_addr().expect("is bound")));
        let Some(mut child) = spawn_as_process_1(command) else {
            return skip("a PID namespace needs root");
        };
        let _connection = silent.accept().expect("the command connects");
        super::system::signal(&child, libc::SIGTERM);
        assert_eq!(child.wait().expect("it exits").code(), Some(128 + libc::SIGTERM), "{words}");
    }
}

/// Starts a program as process 1 of a PID namespace of its own. Returns `None` if that is not allowed.
fn spawn_as_process_1(mut command: Command) -> Option<Child> {
    let spawn = move || {
        // SAFETY: unshare takes no pointers, and this flag changes only what children of this thread get.
        let is_allowed = unsafe { libc::unshare(libc::CLONE_NEWPID) } == 0;
        is_allowed.then(|| command.stderr(Stdio::piped()).spawn().expect("the program starts"))
    };
    std::thread::spawn(spawn).join().expect("it starts")
}

/// Start scripts and the test suites of other projects wait for these lines of etcd's log.
#[test]
fn lines_that_scripts_wait_for() {
    let scratch = Scratch::new("lines");
    let urls = [0; 2].map(|_| format!("http://127.0.0.1:{}", free_port()));
    let start = |number: usize| {
        let port = free_port();
        let mut command = member_of(&urls, number, &scratch.0.join(format!("data-{number}")), port);
        Server::spawn(&mut command, Endpoint::Tcp(port))
    };
    let members = [start(0), start(1)];
    for member in &members {
        for line in [
            "now serving peer/client/metrics",
            "established TCP streaming connection with remote peer",
            "published local member to cluster through raft",
            "ready to serve client requests",
            "successfully notified init daemon",
        ] {
            member.wait_line(line);
        }
    }
}

/// A member that is started with the data of another one continues as that member, as with etcd, and logs a
/// warning.
#[test]
fn data_of_another_member_causes_a_warning() {
    const WARNING: &str = "the data belongs to a member with a different name or different peer URLs";
    let (scratch, port) = (Scratch::new("identity"), free_port());
    let urls = [0; 2].map(|_| format!("http://127.0.0.1:{}", free_port()));
    let start = |url: &String, name: &str| {
        let mut command = member_of(std::slice::from_ref(url), 0, &scratch.0.join("data"), port);
        let server = Server::start_with(command.args(["--name", name]), port);
        let has_warned = server.log().contains(WARNING);
        server.stop();
        has_warned
    };
    assert!(!start(&urls[0], "m0"), "the first start");
    assert!(!start(&urls[0], "m0"), "nothing has changed");
    assert!(start(&urls[1], "m0"), "other peer URLs");
    assert!(start(&urls[0], "other"), "another name");
    assert!(!start(&urls[0], "other"), "the name was published");
}
