//! Tests with a full disk, and with one that disappears under load.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;
use std::time::{Duration, Instant};

use etchd_member::server::{EXIT_LOG_FAILED, ProcessExit, run_with};
use etchd_member::start::StopReason;
use etchd_state::api::requests::{
    AlarmRequest, DeleteRangeRequest, EmptyRequest, LeaseGrantRequest, LeaseRevokeRequest,
};
use etchd_stdx::skip::skip;

use super::client::{
    Client, Failure, RESOURCE_EXHAUSTED, WAIT_MAX, compaction, get, grant, http_get, integer, keys, nested,
    path, put, puts, revision,
};
use super::load::{Expected, Load};
use super::server::{Server, on, rejected};
use super::system::{FileSystem, free_port, reject_calls};

/// Enough for a few WAL segments, but not for two generations of record files.
const DISK_BYTES: u64 = 112 << 20;

fn is_full(failure: &Failure) -> bool {
    match failure {
        Failure::Status(status) => {
            assert_eq!(status.code, RESOURCE_EXHAUSTED, "{status:?}");
            assert_eq!(status.text, "etcdserver: mvcc: database space exceeded");
            true
        }
        Failure::Connection(_) => false,
    }
}

fn key(count: usize) -> Vec<u8> {
    format!("fill/{count:08}").into_bytes()
}

const REST: &str = "rest";

/// Fills all free space of the disk with another file.
fn take_the_rest(disk: &FileSystem) {
    let rest = File::options().create(true).append(true).open(disk.path.join(REST)).expect("opens a file");
    for part in [1 << 20, 4 << 10] {
        let block = vec![1; part];
        while (&rest).write_all(&block).is_ok() {}
    }
}

/// Puts until the disk has been full long enough for everything that could free space to have run. Returns the
/// keys that were written.
fn fill(client: &mut Client, first: usize, value: &[u8]) -> Vec<(usize, i64)> {
    let (mut taken, mut rejected_since) = (Vec::new(), None);
    for count in first.. {
        assert!(count < first + 4_000, "the disk is never full");
        match client.unary(path::PUT, &put(&key(count), value)) {
            Ok(response) => {
                taken.push((count, revision(&response)));
                rejected_since = None;
            }
            Err(failure) => {
                assert!(is_full(&failure), "{failure:?}");
                if rejected_since.get_or_insert_with(Instant::now).elapsed() > Duration::from_secs(10) {
                    break;
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
    taken
}

fn check(client: &mut Client, expected: &[(usize, i64)], value: &[u8]) {
    for (count, at) in expected {
        let response = client.unary(path::RANGE, &get(&key(*count))).expect("reads go on");
        let found = keys(&response);
        assert_eq!((found.len(), found[0].mod_revision), (1, *at), "key {count}");
        assert!(found[0].value == value, "key {count}");
    }
}

#[test]
fn root_can_use_the_reserved_blocks() {
    let disk = match FileSystem::with_root_reserve("reserve", 400 << 20) {
        Ok(disk) => disk,
        Err(reason) => return skip(&format!("no ext4 can be made here: {reason}")),
    };
    let filled = Command::new("fallocate").args(["-l", "200M"]).arg(disk.path.join(REST)).status();
    assert!(filled.expect("there is a fallocate").success());
    let server = Server::start(&disk.path.join("data"), free_port());
    server.connect().unary(path::PUT, &put(b"key", b"value")).expect("the reserve has space");
    server.stop();
}

/// The kernel releases a ring's registered files some time after the process has exited.
#[test]
fn the_volume_can_be_unmounted_right_after_a_clean_stop() {
    let mut disk = match FileSystem::new("unmount", DISK_BYTES) {
        Ok(disk) => disk,
        Err(reason) => return skip(&format!("no ext4 can be made here: {reason}")),
    };
    for _ in 0..3 {
        Server::start(&disk.path.join("data"), free_port()).stop();
        assert!(Command::new("umount").arg(&disk.path).status().expect("there is a umount").success());
        disk.mount().expect("mounts it again");
    }
}

/// On btrfs, preallocated space is useless unless copy-on-write is disabled for the file.
#[test]
fn a_log_on_a_full_btrfs_has_the_space_that_was_reserved() {
    let disk = match FileSystem::btrfs("btrfs", 512 << 20) {
        Ok(disk) => disk,
        Err(reason) => return skip(&format!("no btrfs can be made here: {reason}")),
    };
    let (data, port) = (disk.path.join("data"), free_port());
    let server = Server::start(&data, port);
    take_the_rest(&disk);
    for count in 0..20 {
        server.connect().unary(path::PUT, &put(&key(count), b"x")).expect("the log has room");
    }
    server.stop();
    let server = Server::start(&data, port);
    assert_eq!(keys(&server.connect().unary(path::RANGE, &get(&key(19))).expect("it reads")).len(), 1);
    server.stop();
}

/// Whether the status, the metrics, the alarm list and `/health` report a full disk.
fn reported_of(client: &mut Client, port: u16) -> [bool; 4] {
    let status = client.unary(path::STATUS, &EmptyRequest).expect("the server says its status");
    let errors = nested(&status, 8);
    let metrics = http_get(port, "/metrics");
    let full = metrics.lines().filter(|line| line.starts_with("etchd_disk_full{") && line.ends_with(" 1"));
    let alarms = client.unary(path::ALARM, &AlarmRequest::default()).expect("the server lists its alarms");
    // It is reported like a quota alarm, so that etcd's runbooks and alerts work.
    let alarm = nested(&alarms, 2).iter().any(|alarm| integer(alarm, 2) == 1);
    let is_listed = errors.iter().any(|error| error.ends_with(b"alarm:NOSPACE")) && alarm;
    let is_unhealthy = http_get(port, "/health").contains(r#"{"health":"false","reason":"ALARM NOSPACE"}"#);
    let is_reported = errors.iter().any(|error| {
        error.starts_with(b"no space on the disk that holds the ")
            && error.ends_with(b": at least 40 MiB must be free")
    });
    [is_reported, full.count() == 1, is_listed, is_unhealthy]
}

/// On a full disk the server rejects every request that adds data, however little. It accepts deletes and
/// compactions, which free space. It can also be restarted in between.
#[test]
fn a_full_disk_rejects_writes_until_there_is_space() {
    let mut disk = match FileSystem::new("full", DISK_BYTES) {
        Ok(disk) => disk,
        Err(reason) => return skip(&format!("a file system of its own can't be made here: {reason}")),
    };
    let (data, port) = (disk.path.join("data"), free_port());
    let mut server = Server::start(&data, port);
    let mut client = server.connect();
    let lease = grant(&mut client, 3_600);
    let value = vec![b'v'; 256 * 1024];
    let mut expected = fill(&mut client, 0, &value);
    println!("full after {} puts", expected.len());
    let rejects_more = |client: &mut Client| {
        let failures = [
            client.unary(path::PUT, &put(b"another", b"x")),
            client.unary(path::TXN, &puts([put(b"another", b"x")])),
            client.unary(path::GRANT, &LeaseGrantRequest::new(60, 0)),
        ];
        for failure in failures {
            assert!(is_full(&failure.expect_err("there is no room")));
        }
    };
    rejects_more(&mut client);
    assert_eq!(reported_of(&mut client, port), [true; 4], "everything shows it");
    let (log, path) = (server.log(), format!("{}/member/etchd/", data.display()));
    assert!(log.lines().any(|line| line.contains("no space on the disk") && line.contains(&path)), "{log}");
    check(&mut client, &expected, &value);
    client.unary(path::REVOKE, &LeaseRevokeRequest { id: lease }).expect("it adds nothing");

    // Each start has to manage with the space that the one before has left.
    for _ in 0..3 {
        take_the_rest(&disk);
        server.kill();
        server = Server::start(&data, port);
        client = server.connect();
        check(&mut client, &expected, &value);
    }
    fs::remove_file(disk.path.join(REST)).expect("removes the file");

    // Deletes and a compaction free space.
    let kept = expected.split_off(expected.len() / 2);
    let mut newest = 0;
    for (count, _) in expected {
        let delete = DeleteRangeRequest { key: key(count).into(), ..DeleteRangeRequest::default() };
        newest = revision(&client.unary(path::DELETE, &delete).expect("a delete gives room back"));
    }
    client.unary(path::COMPACT, &compaction(newest)).expect("a compaction gives room back");
    let deadline = Instant::now() + WAIT_MAX;
    while let Err(failure) = client.unary(path::PUT, &put(b"room", &value)) {
        assert!(is_full(&failure), "{failure:?}");
        assert!(Instant::now() < deadline, "writes do not go on:\n{}", server.log());
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(reported_of(&mut client, port), [false; 4], "there is room again");
    server.kill();
    let server = Server::start(&data, port);
    check(&mut server.connect(), &kept, &value);
    server.stop();

    // There is no space even for a new member's first start, which has to report that.
    take_the_rest(&disk);
    let (code, log) = rejected(&mut on(&disk.path.join("other"), port));
    assert_eq!(code, Some(1), "{log}");
    assert!(
        log.to_lowercase().contains("no space left") && log.to_lowercase().contains("free space"),
        "{log}"
    );
    fs::remove_file(disk.path.join(REST)).expect("removes the file");
    let server = Server::start(&data, port);
    check(&mut server.connect(), &kept, &value);
    server.stop();
    disk.unmount();
}

/// The disk disappears under load. The process ends at once with exit code 74, and everything that was
/// acknowledged is on the disk.
#[test]
fn a_failed_log_write_ends_the_process() {
    let mut disk = match FileSystem::new("cut", 192 << 20) {
        Ok(disk) => disk,
        Err(reason) => return skip(&format!("a file system of its own can't be made here: {reason}")),
    };
    let (data, port) = (disk.path.join("data"), free_port());
    let mut expected = Expected::default();
    for round in 0..4 {
        let mut server = Server::start(&data, port);
        expected.check(&mut server.connect());
        let load = Load::start(&server.endpoint, &format!("{round}"), 2_000);
        load.wait_for(200 + 300 * round);
        disk.cut_power();
        let status = server.wait_exit();
        assert_eq!(status.code(), Some(EXIT_LOG_FAILED), "{}", server.log());
        assert!(server.log().contains("a write to the data directory failed"), "{}", server.log());
        let (reports, newest) = load.join();
        expected.add(reports, newest);
        disk.restore_power().expect("it can be mounted again");
    }
    let server = Server::start(&data, port);
    expected.check(&mut server.connect());
    println!("{} keys after power cuts", expected.len());
    server.stop();
    disk.unmount();
}

/// The kernel reports a writeback error only once, so the fsync after it would succeed. A sandbox that lacks
/// the system call is no error.
#[test]
fn a_failed_writeback_ends_the_process_before_the_checkpoint_counts() {
    let mut disk = match FileSystem::new("writeback", 192 << 20) {
        Ok(disk) => disk,
        Err(reason) => return skip(&format!("a file system of its own can't be made here: {reason}")),
    };
    for (error, fails) in [(libc::EIO, true), (libc::ENOSYS, false)] {
        let (data, port, value) = (disk.path.join(error.to_string()), free_port(), vec![b'v'; 200_000]);
        let mut command = on(&data, port);
        reject_calls(&mut command, &[libc::SYS_sync_file_range], error);
        let mut server = Server::start_with(&mut command, port);
        let written = revision(&server.connect().unary(path::PUT, &put(&key(0), &value)).expect("puts"));
        assert_eq!(server.connect().unary(path::DEFRAGMENT, &EmptyRequest).is_err(), fails);
        if fails {
            assert_eq!(server.wait_exit().code(), Some(EXIT_LOG_FAILED), "{}", server.log());
        } else {
            server.kill();
        }
        assert_eq!(data.join("member/etchd/data/0000000000000001.checkpoint").exists(), !fails);
        let server = Server::start(&data, port);
        check(&mut server.connect(), &[(0, written)], &value);
        server.stop();
    }
    disk.unmount();
}

/// Checks the exit code for a failed WAL write on every machine, even where no disk can be made to fail.
#[test]
fn a_failed_log_has_its_own_exit_code() {
    let arguments = ["etchd", "--data-dir", "nowhere"].map(Into::into).to_vec();
    let exit = run_with(arguments, Vec::new(), |_| {
        Ok(StopReason::DiskFailed {
            what: "a write to the log failed".into(),
            advice: "check the disk".into(),
        })
    });
    assert_eq!(exit, ProcessExit::Code(74));
}
