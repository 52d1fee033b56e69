//! Tests of a server whose mapped segment files get corrupted, or that may not call `mincore` on them.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use etchd_state::api::requests::EmptyRequest;

use super::client::{Client, WAIT_MAX, get, http_get, keys, path, put};
use super::server::{Server, on};
use super::system::{Scratch, free_port, kill_at_calls};

/// Half of it exceeds a 64 KiB page, so that truncating in its middle removes a whole page.
static VALUE: [u8; 200_000] = [b'v'; 200_000];

/// Starts a server, and has it move the keys `a` and `b` to a file.
fn with_mapped_keys(command: &mut Command, port: u16) -> (Server, Client) {
    let server = Server::start_with(command.arg("--memory-bytes=1"), port);
    let mut client = server.connect();
    [b"a", b"b"].iter().for_each(|key| drop(client.unary(path::PUT, &put(*key, &VALUE)).expect("it puts")));
    client.unary(path::DEFRAGMENT, &EmptyRequest).expect("it waits for a checkpoint");
    let deadline = Instant::now() + WAIT_MAX;
    while !http_get(port, "/metrics").contains("\netchd_store_bytes{place=\"memory\"} 0\n") {
        assert!(Instant::now() < deadline, "nothing is mapped:\n{}", server.log());
        std::thread::sleep(Duration::from_millis(10));
    }
    (server, client)
}

/// Corrupts the file within the second key's value. The server has to exit when it reads that key, and not before.
/// Returns its log.
fn ends_at(name: &str, corruption: impl FnOnce(&File, u64)) -> String {
    let (scratch, port) = (Scratch::new(name), free_port());
    let (mut server, mut client) = with_mapped_keys(&mut on(&scratch.0.join("data"), port), port);
    let files = fs::read_dir(scratch.0.join("data/member/etchd/data")).expect("it is there");
    let is_records = |file: &Path| file.extension().is_some_and(|end| end == "records");
    let file = files
        .map(|entry| entry.expect("it is there").path())
        .find(|file| is_records(file))
        .expect("it was written");
    let opened = File::options().write(true).open(&file).expect("it is there");
    corruption(&opened, opened.metadata().expect("it is there").len() - 100_000);

    assert_eq!(keys(&client.unary(path::RANGE, &get(b"a")).expect("it is whole"))[0].value, VALUE);
    assert!(client.unary(path::RANGE, &get(b"b")).is_err());
    assert_eq!(server.wait_exit().code(), Some(74));
    let (log, name) = (server.log(), file.file_name().expect("it has one").to_string_lossy());
    assert!(log.contains(&*name) && log.contains("etchd inspect DIR --export FILE"), "{log}");
    log
}

#[test]
fn a_changed_byte_is_never_served() {
    let log = ends_at("mapped-byte", |file, at| file.write_all_at(b"w", at).expect("it writes"));
    assert!(log.contains("the record at byte 204129 is corrupt"), "{log}");
}

#[test]
fn a_page_that_can_not_be_read_is_named() {
    let log = ends_at("mapped-page", |file, at| file.set_len(at).expect("it cuts"));
    assert!(log.contains("the disk has failed, or the file was truncated"), "{log}");
}

#[test]
fn a_filter_that_kills_for_calls_which_etcd_does_not_make_is_no_harm() {
    let (scratch, port) = (Scratch::new("mapped-filter"), free_port());
    let mut command = on(&scratch.0.join("data"), port);
    kill_at_calls(&mut command, &[libc::SYS_mincore, libc::SYS_io_uring_setup]);
    let (server, mut client) = with_mapped_keys(&mut command, port);
    assert_eq!(keys(&client.unary(path::RANGE, &get(b"b")).expect("it reads"))[0].value, VALUE);
    server.stop();
}
