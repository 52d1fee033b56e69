//! Tests of a server in a cgroup with a memory limit.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use etchd_state::api::requests::{DeleteRangeRequest, EmptyRequest, HashKvRequest, RangeRequest};
use etchd_stdx::skip::skip;

use super::client::{
    Client, Endpoint, Failure, RESOURCE_EXHAUSTED, WAIT_MAX, compaction, everything, get, integer, keys,
    nested, path, put, puts, revision,
};
use super::server::{Server, directed, is_contained, on, program_path};
use super::system::{Scratch, free_port};

/// The client sends only messages that fit into a stream's initial window.
const VALUES_PER_MIB: usize = 32;

/// A cgroup (v1 or v2), which is removed on drop.
struct Group(PathBuf);

impl Group {
    fn new(name: &str) -> std::io::Result<Group> {
        let top = Path::new("/sys/fs/cgroup");
        let top = if top.join("memory").is_dir() { top.join("memory") } else { top.to_owned() };
        let directory = top.join(format!("etchd-test-{name}-{}", std::process::id()));
        fs::create_dir(&directory).map(|()| Group(directory))
    }

    /// Creates a cgroup with this limit, or reports that the test is skipped.
    fn with_limit(name: &str, bytes: u64) -> Option<Group> {
        let group = Group::new(name).and_then(|group| group.limit(bytes).map(|()| group));
        group.inspect_err(|error| skip(&format!("no control group can be made here: {error}"))).ok()
    }

    /// Sets or lowers the limit. Swap is disabled, because it would add to the limit.
    fn limit(&self, bytes: u64) -> std::io::Result<()> {
        let write = |name: &str, bytes: u64| fs::write(self.0.join(name), bytes.to_string());
        let (memory, swap) = if self.0.join("memory.max").exists() {
            ("memory.max", ("memory.swap.max", 0))
        } else {
            ("memory.limit_in_bytes", ("memory.memsw.limit_in_bytes", bytes))
        };
        write(memory, bytes)?;
        if self.0.join(swap.0).exists() { write(swap.0, swap.1) } else { Ok(()) }
    }

    /// The program without arguments, inside this cgroup.
    fn program(&self) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ > "$0" && exec "$@""#]).arg(self.0.join("cgroup.procs"));
        command.arg(program_path());
        command
    }

    fn server(&self, data: &Path, port: u16) -> Command {
        let mut command = self.program();
        if is_contained() {
            command.arg("--io=epoll");
        }
        directed(command, data, port)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.0));
    }
}

const BYTES: usize = (1 << 20) / VALUES_PER_MIB;

fn hash(client: &mut Client) -> i64 {
    integer(&client.unary(path::HASH_KV, &HashKvRequest { revision: 0 }).expect("it hashes"), 2)
}

fn lacks_memory(response: &Result<Vec<u8>, Failure>) -> bool {
    matches!(response, Err(Failure::Status(status)) if status.code == RESOURCE_EXHAUSTED && status.text.contains("memory"))
}

#[test]
fn values_of_three_times_the_memory_are_served_compacted_and_kept() {
    const COUNT: usize = 3 * 96 * VALUES_PER_MIB;
    let Some(group) = Group::with_limit("values", 96 << 20) else { return };
    let (scratch, port) = (Scratch::new("limited-values"), free_port());
    let data = scratch.0.join("data");
    let mut server = Server::start_with(&mut group.server(&data, port), port);
    let (key, value) = (|nth: usize| format!("{nth:05}").into_bytes(), |nth: usize| vec![nth as u8; BYTES]);
    let mut client = server.connect();
    for nth in 0..COUNT {
        let taken = client.unary(path::PUT, &put(&key(nth), &value(nth)));
        assert!(taken.is_ok(), "{nth}: {taken:?}\n{}", server.log());
    }
    assert_eq!(server.log().matches("older values are now read from disk").count(), 1, "{}", server.log());

    // The defragmentation has to copy nearly all values.
    let mut newest = 0;
    for nth in (0..COUNT).step_by(16) {
        let delete =
            DeleteRangeRequest { key: key(nth).into(), prev_kv: true, ..DeleteRangeRequest::default() };
        let response = client.unary(path::DELETE, &delete).expect("it deletes");
        assert!(nested(nested(&response, 3)[0], 5)[0] == value(nth), "{nth}");
        newest = revision(&response);
    }
    client.unary(path::COMPACT, &compaction(newest)).expect("it compacts");
    client
        .unary(path::DEFRAGMENT, &EmptyRequest)
        .unwrap_or_else(|error| panic!("{error:?}:\n{}", server.log()));
    let before = hash(&mut client);
    server.kill();

    let server = Server::start_with(&mut group.server(&data, port), port);
    let mut client = server.connect();
    assert_eq!(hash(&mut client), before);
    let listed =
        keys(&client.unary(path::RANGE, &everything()).expect("a list need not fit into the memory"));
    let kept = (0..COUNT).filter(|nth| nth % 16 != 0);
    assert!(
        listed.into_iter().map(|found| (found.key, found.value)).eq(kept.map(|nth| (key(nth), value(nth))))
    );
    server.stop();
}

#[test]
fn writes_are_rejected_before_the_keys_fill_the_memory() {
    let Some(group) = Group::with_limit("keys", 128 << 20) else { return };
    let (scratch, port) = (Scratch::new("limited-keys"), free_port());
    let data = scratch.0.join("data");
    let mut server = Server::start_with(&mut group.server(&data, port), port);
    let mut client = server.connect();
    let key = |nth: usize| [format!("{nth:05}").as_bytes(), &[b'k'; BYTES]].concat();
    let rejection = (0..200 * VALUES_PER_MIB)
        .find_map(|count| Some((count, client.unary(path::PUT, &put(&key(count), b"")).err()?)));
    let Some((taken, Failure::Status(status))) = rejection else {
        panic!("{rejection:?}:\n{}", server.log())
    };
    assert!(
        status.code == RESOURCE_EXHAUSTED && taken > 64 * VALUES_PER_MIB,
        "cached files must not count: {taken}, {status:?}"
    );
    let errors = client.unary(path::STATUS, &EmptyRequest).expect("the server says its status");
    assert!(nested(&errors, 8).iter().any(|error| error.starts_with(b"no space in memory")));

    // A copy of all keys does not fit in memory.
    std::thread::scope(|scope| {
        let list =
            |mut client: Client| client.unary(path::RANGE, &RangeRequest { keys_only: true, ..everything() });
        for lister in [(); 8].map(|()| server.connect()).map(|client| scope.spawn(move || list(client))) {
            let response = lister.join().expect("it does not panic");
            assert!(lacks_memory(&response), "{:?}:\n{}", response.err(), server.log());
        }
    });
    let page = RangeRequest { keys_only: true, limit: 10, ..everything() };
    assert_eq!(keys(&client.unary(path::RANGE, &page).expect("a page fits")).len(), 10);

    // The next start fits, too.
    server.kill();
    let server = Server::start_with(&mut group.server(&data, port), port);
    let mut client = server.connect();
    let count = RangeRequest { count_only: true, ..everything() };
    assert_eq!(integer(&client.unary(path::RANGE, &count).expect("it counts"), 4), taken as i64);
    assert_eq!(keys(&client.unary(path::RANGE, &get(&key(taken - 1))).expect("it reads")).len(), 1);
    for part in 1..=8 {
        let range_end = format!("{:05}", 2 * part * VALUES_PER_MIB).into();
        let delete = DeleteRangeRequest { key: "0".into(), range_end, ..DeleteRangeRequest::default() };
        let newest = revision(&client.unary(path::DELETE, &delete).expect("a delete adds nothing"));
        client.unary(path::COMPACT, &compaction(newest)).expect("a compaction gives memory back");
    }
    let deadline = Instant::now() + WAIT_MAX;
    while client.unary(path::PUT, &put(b"room", b"")).is_err() {
        assert!(Instant::now() < deadline, "writes do not go on:\n{}", server.log());
        std::thread::sleep(Duration::from_millis(20));
    }
    server.stop();
}

/// Puts 100 new keys of 600 bytes. Returns false if the server has no space for them, and fails on any other error.
fn put_long_keys(client: &mut Client, round: usize) -> bool {
    let keys = (0..100).map(|nth| put(format!("{round:04}{nth:0596}").as_bytes(), b"v"));
    match client.unary(path::TXN, &puts(keys)) {
        Ok(_) => true,
        Err(Failure::Status(status)) if status.code == RESOURCE_EXHAUSTED => false,
        Err(failure) => panic!("round {round}: {failure:?}"),
    }
}

#[test]
fn a_follower_that_stopped_for_lack_of_memory_survives_restarts() {
    const STOPPED: &str = "no space in memory for the next Raft entry";
    let Some(group) = Group::with_limit("follower", 64 << 20) else { return };
    let (scratch, ports) = (Scratch::new("limited-follower"), [(); 3].map(|()| free_port()));
    let peers = [(); 3].map(|()| format!("http://127.0.0.1:{}", free_port()));
    let cluster = format!("--initial-cluster=m0={},m1={},m2={}", peers[0], peers[1], peers[2]);
    let spawn = |nth: usize, is_limited: bool| {
        let (data, port, peer) = (scratch.0.join(nth.to_string()), ports[nth], &peers[nth]);
        let mut command = if is_limited { group.server(&data, port) } else { on(&data, port) };
        command.args([&format!("--name=m{nth}"), &cluster]);
        command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        // A stall of a busy machine must not cause an election while a transaction is in flight.
        command.arg("--election-timeout=3000");
        Server::spawn(&mut command, Endpoint::Tcp(port))
    };
    let large = [spawn(0, false), spawn(1, false)];
    large[0].wait_ready();
    let mut small = spawn(2, true);
    small.wait_ready();
    let mut client = large[0].connect();
    assert!((0..900).all(|round| put_long_keys(&mut client, round)), "{}", large[0].log());

    // A fresh process has smaller buffers, but must not use that slack to accept too much.
    for _ in 0..3 {
        assert!(small.wait_line(STOPPED).contains("replace"));
        small.stop();
        small = spawn(2, true);
    }
    small.kill();
    let mut with_more_memory = spawn(2, false);
    with_more_memory.wait_ready();
    with_more_memory.kill();
}

#[test]
fn offline_checks_leave_a_running_server_its_memory() {
    let Some(group) = Group::with_limit("inspect", 128 << 20) else { return };
    let (scratch, port) = (Scratch::new("limited-inspect"), free_port());
    let data = scratch.0.join("data");
    let server = Server::start_with(&mut group.server(&data, port), port);
    let mut client = server.connect();
    let expect = |command: &mut Command, code, text| {
        let output = command.output().expect("the program starts");
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.code() == Some(code) && report.contains(text), "{output:?}");
    };
    let inspect = |code, text| expect(group.program().arg("inspect").arg(&data), code, text);
    assert!((0..50).all(|round| put_long_keys(&mut client, round)));
    inspect(0, "verdict      good");

    assert!((50..3_000).any(|round| !put_long_keys(&mut client, round)));
    inspect(3, "verdict      not checked");
    expect(group.server(&data, port).arg("--check"), 0, "not checked");
    server.stop();
    inspect(0, "verdict      good");
}
