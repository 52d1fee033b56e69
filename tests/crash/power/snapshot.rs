//! Power cuts while a follower receives and installs a snapshot.

use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;

use etchd_platform::os::system::available_bytes;
use etchd_state::api::requests::EmptyRequest;
use etchd_stdx::limits::import::{FREE_SPACE_BYTES, SNAPSHOT_SPACE_BYTES};
use etchd_stdx::limits::log::{SEGMENT_BYTES, SEGMENT_BYTES_FIRST};
use etchd_stdx::prng::Prng;

use super::super::client::{Endpoint, KeyValue, compaction, everything, header, keys, path, put, revision};
use super::super::server::{Server, on};
use super::super::system::{FileSystem, free_port};
use super::disk::{Disk, Medium};
use super::space::ends_with_us;
use super::{cuts, format, make_mount_point, run};

const KEYS: u64 = 300;
/// The keys of the follower's old state that are in no checkpoint. Fewer than `--snapshot-count`.
const KEYS_IN_WAL: u64 = 10;
const VALUE_BYTES: u64 = 100_000;
const DATA_BYTES: u64 = KEYS * VALUE_BYTES;

/// All keys, and the term.
fn state(member: &Server) -> (Vec<KeyValue>, i64) {
    let range = member.connect().unary(path::RANGE, &everything()).expect("the read succeeds");
    (keys(&range), header(&range, 4))
}

pub(super) fn mount(space: &Path, medium: Medium) -> (Disk, FileSystem) {
    let disk = Disk::new(space, medium).expect("as before");
    let files = FileSystem::of(disk.image(), make_mount_point(space, "mounted")).expect("as before");
    (disk, files)
}

fn fill(mounted: &Path, free_bytes: u64) {
    let available = available_bytes(File::open(mounted).expect("opens").as_fd()).expect("measures");
    let bytes = available - free_bytes;
    let made = Command::new("fallocate").arg(format!("-l{bytes}")).arg(mounted.join("filler")).status();
    assert!(made.expect("runs").success());
}

/// Records a snapshot install with these flags and this much free disk space, and checks that every cut leaves the
/// old state or the new one. Returns the follower's log, and the bytes that it wrote.
fn install_and_cut(space: &Path, flags: &[&str], free_bytes: u64) -> Result<(String, u64), String> {
    let (disk, mut files) = mount(space, format(space)?);
    let directories = [space.join("m0"), space.join("m1"), files.path.join("data")];
    let peers = [(); 3].map(|()| format!("http://127.0.0.1:{}", free_port()));
    let cluster = format!("m0={},m1={},m2={}", peers[0], peers[1], peers[2]);
    let start = |number: usize, flags: &[&str]| {
        let (peer, port) = (&peers[number], free_port());
        let mut command = on(&directories[number], port);
        command.args(["--name", &format!("m{number}"), "--initial-cluster", &cluster]);
        command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        command.args(["--snapshot-count=20", "--snapshot-catchup-entries=5", "--election-timeout=3000"]);
        ends_with_us(command.args(flags));
        Server::spawn(&mut command, Endpoint::Tcp(port))
    };
    let (others, follower) = ([start(0, &[]), start(1, &[])], start(2, &["--avoid-leading"]));
    others.iter().chain([&follower]).for_each(Server::wait_ready);
    let mut client = others[0].connect();
    let mut put_to = |key: u64| {
        let request = put(key.to_string().as_bytes(), &vec![key as u8; VALUE_BYTES as usize]);
        revision(&client.unary(path::PUT, &request).expect("the put succeeds"))
    };
    (0..KEYS - KEYS_IN_WAL).for_each(|key| _ = put_to(key));
    // Checkpoints lag on a busy machine, and one that is still due after the restart would use the space
    // left for the snapshot. The read waits for the puts, and the defragmentation for their checkpoint.
    state(&follower);
    follower.connect().unary(path::DEFRAGMENT, &EmptyRequest).expect("the defragmentation succeeds");
    (KEYS - KEYS_IN_WAL..KEYS).for_each(|key| _ = put_to(key));
    let old = state(&follower);
    follower.stop();
    // These entries span several WAL segments, but add only one key to the snapshot.
    let newest = (0..3 * SEGMENT_BYTES / VALUE_BYTES).fold(0, |_, _| put_to(KEYS));
    client.unary(path::COMPACT, &compaction(newest)).expect("the compaction succeeds");
    // After a restart, the others are in a later term and have only the newest entries.
    drop(others);
    let others = [start(0, &[]), start(1, &[])];
    others.iter().for_each(Server::wait_ready);
    // The space that the old WAL would free depends on when its segments were last recycled.
    for segment in
        std::fs::read_dir(directories[2].join("member/etchd/raft")).expect("the WAL is there").flatten()
    {
        std::fs::hard_link(segment.path(), files.path.join(segment.file_name())).expect("links");
    }
    fill(&files.path, free_bytes + SEGMENT_BYTES_FIRST);
    files.unmount();

    let (disk, mut files) = mount(space, disk.take_away().last().clone());
    let mut follower = start(2, flags);
    follower.wait_ready();
    let (new, served_at, log) = (state(&follower), disk.recorder().now(), follower.log());
    assert!(log.contains("installed a snapshot"), "{log}");
    follower.kill();
    drop(others);
    files.unmount();
    let record = disk.take_away();

    let (mut old_states, mut new_states) = (0, 0);
    for number in cuts(16) {
        let mut random = Prng::new(number);
        let moment = if number == 0 { served_at } else { record.moment(&mut random) };
        let (disk, mut files) = mount(space, record.cut(moment, &mut random).0);
        let mut alone = start(2, &["--force-new-cluster", "--election-timeout=500"]);
        alone.wait_ready();
        let (found, term) = state(&alone);
        let is_new = found == new.0 && term > new.1;
        let is_old = found == old.0 && term > old.1 && moment < served_at;
        assert!(is_new || is_old, "cut at {moment}: {} keys in term {term}\n{}", found.len(), alone.log());
        (old_states, new_states) = (old_states + u32::from(is_old), new_states + u32::from(is_new));
        alone.kill();
        files.unmount();
        disk.take_away();
    }
    println!("{old_states} cuts left the old state, and {new_states} the new one");
    // Nearly every step of the record is the write of one block.
    Ok((log, served_at * 4_096))
}

const ONE_COPY: u64 = SNAPSHOT_SPACE_BYTES + DATA_BYTES + (2 << 20);
const DELETES: &str = "deleting this member's outdated data";

#[test]
fn a_snapshot_that_fits_in_memory_is_written_once() {
    run("power cuts during a snapshot", |space| {
        let (log, written) = install_and_cut(space, &[], ONE_COPY)?;
        assert!(written < 2 * DATA_BYTES && !log.contains(DELETES), "{written} bytes\n{log}");
        Ok(())
    });
}

#[test]
fn a_larger_snapshot_is_converted_next_to_the_old_state() {
    run("power cuts during a snapshot", |space| {
        let (log, written) =
            install_and_cut(space, &["--memory-bytes=1"], 2 * (FREE_SPACE_BYTES + DATA_BYTES))?;
        assert!(written > 2 * DATA_BYTES && !log.contains(DELETES), "{written} bytes\n{log}");
        Ok(())
    });
}

#[test]
fn on_a_tight_disk_a_larger_snapshot_takes_the_space_of_the_old_state() {
    run("power cuts during a snapshot", |space| {
        let (log, _) = install_and_cut(space, &["--memory-bytes=1"], FREE_SPACE_BYTES + DATA_BYTES * 3 / 2)?;
        assert!(log.contains(DELETES), "{log}");
        Ok(())
    });
}

#[test]
fn on_a_tighter_disk_a_larger_snapshot_is_freed_while_it_is_converted() {
    run("power cuts during a snapshot", |space| {
        let (log, written) = install_and_cut(space, &["--memory-bytes=1"], ONE_COPY)?;
        assert!(written > 2 * DATA_BYTES && !log.contains(DELETES), "{written} bytes\n{log}");
        Ok(())
    });
}
