//! Tests of a first and of a second start, observed from outside.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use etchd_state::api::requests::EmptyRequest;
use etchd_stdx::skip::skip;

use super::client::{Client, Endpoint, get, header, keys, path, put, raft_position};
use super::server::{Server, bare_program, directed, on, program, program_path, rejected};
use super::system::{Scratch, free_port, reject_calls};

/// The ids that etcd gives to a cluster with one member named `default` at `http://localhost:2380`.
const CLUSTER_ID: u64 = 14_841_639_068_965_178_418;
const MEMBER_ID: u64 = 10_276_657_743_932_975_437;

fn ids(client: &mut Client) -> (u64, u64) {
    let status = client.unary(path::STATUS, &EmptyRequest).expect("the server says its status");
    (header(&status, 1).cast_unsigned(), header(&status, 2).cast_unsigned())
}

fn two_starts(scratch: &Scratch, command: &dyn Fn() -> Command, port: u16) {
    let server = Server::start_with(command().current_dir(&scratch.0), port);
    let mode = fs::metadata(scratch.0.join("default.etcd")).expect("is made").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    let mut client = server.connect();
    assert_eq!(ids(&mut client), (CLUSTER_ID, MEMBER_ID));
    // The same entries as in etcd: the member, the empty entry of the first leader, the member's attributes,
    // and the cluster version.
    assert_eq!(raft_position(&mut client), (4, 2));
    for value in [b"1", b"2"] {
        client.unary(path::PUT, &put(b"key", value)).expect("the put is done");
    }
    assert_eq!(raft_position(&mut client), (6, 2));
    drop(client);
    server.stop();
    let server = Server::start_with(command().current_dir(&scratch.0), port);
    let mut client = server.connect();
    assert_eq!(ids(&mut client), (CLUSTER_ID, MEMBER_ID));
    assert_eq!(raft_position(&mut client), (8, 3));
    let found = keys(&client.unary(path::RANGE, &get(b"key")).expect("the server reads"));
    assert_eq!((found.len(), found[0].value.as_slice(), found[0].version), (1, b"2".as_slice(), 2));
    drop(client);
    server.stop();
}

/// The directory, the ids and the Raft positions match etcd's.
#[test]
fn a_start_with_defaults_is_like_that_of_etcd() {
    let (scratch, port) = (Scratch::new("defaults"), free_port());
    let url = format!("http://127.0.0.1:{port}");
    let command = || {
        let mut command = program();
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", "http://127.0.0.1:0"]);
        command
    };
    two_starts(&scratch, &command, port);
}

/// Starts the server without any flag, if the default ports are free.
#[test]
fn a_start_without_flags() {
    for address in ["127.0.0.1:2379", "127.0.0.1:2380"] {
        if let Err(error) = TcpListener::bind(address) {
            return skip(&format!("{address} can't be had: {error}"));
        }
    }
    let scratch = Scratch::new("bare");
    two_starts(&scratch, &program, 2379);
}

/// The short hash of a revision. `None` if it does not exist, or if git fails, for example because the clone
/// belongs to another user.
fn short_hash(revision: &str) -> Option<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let requested = Command::new("git").args(["rev-parse", "--verify", revision]).current_dir(root).output();
    let requested =
        requested.ok().filter(|requested| requested.status.success() && root.join(".git").exists())?;
    Some(String::from_utf8_lossy(&requested.stdout[..9]).into_owned())
}

/// `--version`, and the exit codes of commands that can't start a server.
#[test]
fn responses_and_exit_codes_without_a_server() {
    let output = program().arg("--version").output().expect("the program runs");
    let text = String::from_utf8(output.stdout).expect("text");
    let names: Vec<&str> = text.lines().map(|line| line.split(':').next().unwrap_or_default()).collect();
    assert_eq!(names, ["etcd Version", "Git SHA", "Go Version", "Go OS/Arch"]);
    let commit = text.lines().nth(1).and_then(|line| line.rsplit('-').next()).unwrap_or_default();
    let is_known = commit.len() == 9 && commit.bytes().all(|digit| digit.is_ascii_hexdigit());
    assert!(is_known || commit == "unknown", "{text}");
    if short_hash("HEAD").is_some() {
        // A release candidate outlives commits that leave the product unchanged.
        let is_prebuilt = program_path() != Path::new(env!("CARGO_BIN_EXE_etchd"));
        assert_eq!(short_hash(if is_prebuilt { commit } else { "HEAD" }).as_deref(), Some(commit), "{text}");
    }
    assert_eq!(output.status.code(), Some(0));
    let (code, log) = rejected(program().arg("--bogus"));
    assert_eq!(code, Some(2), "{log}");
    let (code, log) = rejected(program().args(["--shards", "1025"]));
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("--shards must be <=1024"), "{log}");
}

/// The command for a server that runs after this `ulimit` call, without a seccomp filter.
fn limited(limits: &str, data: &Path, port: u16) -> Command {
    let server = on(data, port);
    let mut command = Command::new("/bin/sh");
    command.env_clear().arg("-c").arg(format!(r#"{limits} && exec "$0" "$@""#)).arg(server.get_program());
    command.args(server.get_args());
    command
}

/// The log reports a file size limit that is too low for the server.
#[test]
fn a_limit_on_the_size_of_files_is_named() {
    let (scratch, port) = (Scratch::new("file-size"), free_port());
    let (code, log) = rejected(&mut limited("ulimit -f 1000", &scratch.0.join("data"), port));
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("file too large"), "{log}");
}

/// If the open file limit leaves no descriptors for clients, startup fails with etcd's message.
#[test]
fn a_limit_of_open_files_without_space_for_clients_is_rejected() {
    for limit in [64, 150] {
        let scratch = Scratch::new("few");
        let data = scratch.0.join("data");
        let (code, log) = rejected(&mut limited(&format!("ulimit -n {limit}"), &data, free_port()));
        assert_eq!(code, Some(1), "{log}");
        let line = log.lines().find(|line| line.contains("\"level\":\"fatal\"")).expect("says why");
        let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
        assert_eq!(line["msg"], "file descriptor limit of etcd process is too low; please set higher");
        assert_eq!((&line["limit"], &line["recommended-limit"]), (&limit.into(), &150.into()));
        assert!(line["what-to-do"].as_str().expect("says what to do").contains("ulimit -n"), "{line}");
        assert!(!data.exists(), "nothing was made");
    }
}

/// The server raises its soft limit of open files before it opens any.
#[test]
fn a_soft_limit_of_open_files_is_raised() {
    let (scratch, port) = (Scratch::new("soft"), free_port());
    let mut command = limited("ulimit -Sn 24", &scratch.0.join("data"), port);
    let server = Server::start_with(command.args(["--shards", "16"]), port);
    assert!(!server.log().contains("\"level\":\"warn\""), "{}", server.log());
    server.connect().unary(path::PUT, &put(b"key", b"value")).expect("the put is done");
    server.stop();
}

/// The log reports clients that are rejected because of the open file limit.
#[test]
fn clients_beyond_the_limit_of_open_files_are_logged() {
    let (scratch, port) = (Scratch::new("many"), free_port());
    let server = Server::start_with(&mut limited("ulimit -n 152", &scratch.0.join("data"), port), port);
    let served = [server.connect(), server.connect()];
    for _ in 0..20 {
        // The server closes the connection at once, with a FIN or a reset.
        let mut client = TcpStream::connect(("127.0.0.1", port)).expect("the kernel takes it");
        assert_eq!(client.read(&mut [0; 1]).unwrap_or(0), 0, "it is not served");
    }
    let warning = server.wait_line("rejecting new client connections");
    assert!(warning.contains("\"connections-max\":2") && warning.contains("ulimit -n"), "{warning}");
    let warnings =
        server.log().lines().filter(|line| line.contains("rejecting new client connections")).count();
    assert!(warnings < 20, "not once for each:\n{}", server.log());
    drop(served);
    server.stop();
}

/// If there are too many shards for the open file limit, the advice has to suit epoll: there is no other backend
/// to recommend.
#[test]
fn epoll_without_descriptors_is_rejected_with_advice_that_fits() {
    let scratch = Scratch::new("queues");
    let mut command = limited("ulimit -n 160", &scratch.0.join("data"), free_port());
    let (code, log) = rejected(command.args(["--shards", "128", "--io", "epoll"]));
    assert_eq!(code, Some(1), "{log}");
    let line = log.lines().find(|line| line.contains("\"level\":\"fatal\"")).expect("says why");
    assert!(line.contains("ulimit -n") && line.contains("lower --shards"), "{line}");
    assert!(!line.contains("--io=epoll"), "{line}");
}

/// The filter allows `io_uring_setup` but denies another io_uring call. The server falls back to epoll and logs
/// the reason and the remedy once. With `--io uring` it fails to start with the same message.
#[test]
fn a_rejected_call_of_io_uring_is_like_io_uring_rejected() {
    const ALLOW: &str = "seccomp profile that allows io_uring_setup, io_uring_enter and io_uring_register";
    for (call, number, reason, fix) in [
        (libc::SYS_io_uring_enter, libc::EPERM, "failed to receive with io_uring", ALLOW),
        (libc::SYS_io_uring_enter, libc::EACCES, "io_uring is forbidden for this process", ALLOW),
        (libc::SYS_io_uring_enter, libc::ENOSYS, "has no io_uring (ENOSYS)", "Linux 6.1 or later"),
        (libc::SYS_io_uring_enter, libc::EIO, "failed to receive with io_uring", "--io"),
        (libc::SYS_io_uring_register, libc::EPERM, "failed to register receive buffers", ALLOW),
        (libc::SYS_io_uring_register, libc::ENOSYS, "has no io_uring (ENOSYS)", "Linux 6.1 or later"),
    ] {
        let (scratch, port) = (Scratch::new("call"), free_port());
        let data = scratch.0.join("data");
        let start = || {
            let mut command = directed(bare_program(), &data, port);
            reject_calls(&mut command, &[call], number);
            command
        };
        let (code, log) = rejected(start().args(["--io", "uring"]));
        assert_eq!(code, Some(1), "{log}");
        let lines: Vec<&str> = log.lines().collect();
        let [_, fatal] = lines[..] else { panic!("the start and its end: {log}") };
        assert!(fatal.contains("\"level\":\"fatal\"") && fatal.contains(reason), "{fatal}");
        assert!(fatal.contains(fix) && fatal.contains("without --io=uring"), "{fatal}");
        assert!(!data.exists(), "nothing was made");

        let server = Server::start_with(&mut start(), port);
        server.connect().unary(path::PUT, &put(b"key", b"value")).expect("the put is done");
        let log = server.log();
        let warnings: Vec<&str> = log.lines().filter(|line| line.contains("\"level\":\"warn\"")).collect();
        let [warning] = warnings[..] else { panic!("one warning: {log}") };
        assert!(
            warning
                .contains("falling back to epoll, which has similar latency and uses up to 20% more CPU: "),
            "{warning}"
        );
        assert!(warning.contains(reason) && warning.contains(fix), "{warning}");
        server.stop();
    }
}

/// A Unix socket, named as in etcd. The socket file of a killed server does not prevent the next start.
#[test]
fn a_unix_socket_is_served() {
    let scratch = Scratch::new("unix");
    let url = "unix://localhost:23790";
    let start = || {
        let mut command = program();
        command.args(["--listen-client-urls", url, "--advertise-client-urls", url]);
        command.args(["--listen-peer-urls", "http://127.0.0.1:0"]);
        let server =
            Server::spawn(command.current_dir(&scratch.0), Endpoint::Unix(scratch.0.join("localhost:23790")));
        server.wait_ready();
        server
    };
    let mut server = start();
    server.connect().unary(path::PUT, &put(b"key", b"value")).expect("the put is done");
    server.kill();
    assert!(scratch.0.join("localhost:23790").exists(), "a killed server leaves its file");
    let server = start();
    let response = server.connect().unary(path::RANGE, &get(b"key")).expect("the server reads");
    assert_eq!(keys(&response)[0].value, b"value");
    server.stop();
}

/// Responds to the queries of a joining member, each after a delay.
fn respond_slowly(listener: &TcpListener, members: &str) {
    for stream in listener.incoming() {
        let mut stream = stream.expect("a member connects");
        let head = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let body = match head.collect::<Vec<_>>()[0].split(' ').nth(1) {
            Some("/members") => members,
            Some("/version") => r#"{"etcdserver":"3.7.4","etcdcluster":"3.7.0"}"#,
            _ => "true",
        };
        std::thread::sleep(Duration::from_millis(200));
        let length = body.len();
        _ = write!(
            stream,
            "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: 1\r\nContent-Length: {length}\r\n\r\n{body}"
        );
    }
}

/// The kernel interrupts the wait for a response when it tears down the ring with which startup probed io_uring.
#[test]
fn a_new_member_waits_for_the_responses_of_a_distant_one() {
    let scratch = Scratch::new("distant");
    let listener = TcpListener::bind("127.0.0.1:0").expect("there is a port");
    let other = format!("http://{}", listener.local_addr().expect("it is bound"));
    let own = "http://127.0.0.1:1";
    let members =
        format!(r#"[{{"id":1,"name":"a","peerURLs":["{other}"]}},{{"id":2,"peerURLs":["{own}"]}}]"#);
    std::thread::spawn(move || respond_slowly(&listener, &members));
    let mut command = on(&scratch.0.join("data"), free_port());
    command.args(["--name=b", "--initial-cluster-state=existing", "--initial-advertise-peer-urls", own]);
    let (_, log) = rejected(command.arg(format!("--initial-cluster=a={other},b={own}")));
    // It learns this only from the response to its last query.
    assert!(log.contains("the cluster is being downgraded"), "{log}");
}

/// Installers leave these flags in place. As in etcd, only the first start uses them.
#[test]
fn a_restart_does_not_dial_the_initial_cluster() {
    let (scratch, port) = (Scratch::new("rejoin"), free_port());
    let data = scratch.0.join("data");
    Server::start(&data, port).stop();
    let former_peer = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
    let cluster =
        format!("default=http://localhost:2380,old=http://{}", former_peer.local_addr().expect("bound"));
    let flags = ["--initial-cluster-state=existing", "--initial-cluster", &cluster];
    Server::start_with(on(&data, port).args(flags), port).stop();
    former_peer.set_nonblocking(true).expect("is a socket");
    assert!(former_peer.accept().is_err(), "it was dialled");
}
