//! Tests of a server in a control group that limits its memory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use etchd_state::api::requests::{DeleteRangeRequest, EmptyRequest};
use etchd_stdx::skip::skip;

use super::client::{
    Failure, PATIENCE, RESOURCE_EXHAUSTED, compaction, get, keys, nested, path, put, revision,
};
use super::server::{Server, directed, refused};
use super::system::{Scratch, free_port};

/// The client sends only messages that fit into the first window of a stream.
const VALUES_PER_MIB: usize = 32;

/// A control group of version 1 or 2, which is removed when it is dropped.
struct Group(PathBuf);

impl Group {
    fn new() -> std::io::Result<Group> {
        let top = Path::new("/sys/fs/cgroup");
        let top = if top.join("memory").is_dir() { top.join("memory") } else { top.to_owned() };
        let folder = top.join(format!("etchd-test-{}", std::process::id()));
        fs::create_dir(&folder).map(|()| Group(folder))
    }

    /// Sets the limit, or lowers it. Swap space would add to it.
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

    fn server(&self, data: &Path, port: u16) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ > "$0" && exec "$@""#]).arg(self.0.join("cgroup.procs"));
        command.arg(env!("CARGO_BIN_EXE_etchd"));
        directed(command, data, port)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.0));
    }
}

#[test]
fn writes_are_refused_before_the_memory_ends() {
    let group = match Group::new().and_then(|group| group.limit(128 << 20).map(|()| group)) {
        Ok(group) => group,
        Err(error) => return skip(&format!("no control group can be made here: {error}")),
    };
    let (scratch, port) = (Scratch::new("limited"), free_port());
    let data = scratch.0.join("data");
    let mut server = Server::start_with(&mut group.server(&data, port), port);
    assert!(
        server.log().contains("the quota of 2048 MiB is more than fits into the 128 MiB"),
        "{}",
        server.log()
    );
    let (mut client, value) = (server.connect(), vec![b'v'; (1 << 20) / VALUES_PER_MIB]);
    let key = |count: usize| format!("{count:05}").into_bytes();
    let refusal = (0..200 * VALUES_PER_MIB)
        .find_map(|count| Some((count, client.unary(path::PUT, &put(&key(count), &value)).err()?)));
    let Some((taken, Failure::Status(status))) = refusal else { panic!("{refusal:?}:\n{}", server.log()) };
    assert!(
        status.code == RESOURCE_EXHAUSTED && taken > 64 * VALUES_PER_MIB,
        "cached files must not count: {taken}, {status:?}"
    );
    let errors = client.unary(path::STATUS, &EmptyRequest).expect("the server says its status");
    assert!(nested(&errors, 8).iter().any(|error| error.starts_with(b"no space in memory")));

    // The next start fits, too.
    client.unary(path::DEFRAGMENT, &EmptyRequest).expect("it waits for the checkpoint");
    server.kill();
    let server = Server::start_with(&mut group.server(&data, port), port);
    let mut client = server.connect();
    assert_eq!(keys(&client.unary(path::RANGE, &get(&key(taken - 1))).expect("it reads")).len(), 1);
    let delete = DeleteRangeRequest {
        key: key(0).into(),
        range_end: key(20 * VALUES_PER_MIB).into(),
        ..DeleteRangeRequest::default()
    };
    let newest = revision(&client.unary(path::DELETE, &delete).expect("a delete adds nothing"));
    client.unary(path::COMPACT, &compaction(newest)).expect("a compaction gives memory back");
    let deadline = Instant::now() + PATIENCE;
    while client.unary(path::PUT, &put(b"room", &value)).is_err() {
        assert!(Instant::now() < deadline, "writes do not go on:\n{}", server.log());
        std::thread::sleep(Duration::from_millis(20));
    }
    server.stop();

    group.limit(32 << 20).expect("nothing runs in the group");
    let (code, log) = refused(&mut group.server(&data, port));
    assert!(code == Some(1) && log.contains("MiB of memory, and this process may have 32 MiB"), "{log}");
}
