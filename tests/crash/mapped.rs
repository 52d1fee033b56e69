//! Tests of a server whose segments lie in mapped files that the disk damages.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use etchd_state::api::requests::EmptyRequest;

use super::client::{PATIENCE, ask, get, keys, path, put};
use super::server::{Server, on};
use super::system::{Scratch, free_port};

/// Damages the file behind a second key. The server has to end when it reads that key, and not before. Returns its log.
fn ends_at(name: &str, damage: impl FnOnce(&File, u64)) -> String {
    let (scratch, port) = (Scratch::new(name), free_port());
    let mut server = Server::start_with(on(&scratch.0.join("data"), port).arg("--memory-bytes=1"), port);
    let (mut client, value) = (server.connect(), [b'v'; 20_000]);
    [b"a", b"b"].iter().for_each(|key| drop(client.unary(path::PUT, &put(*key, &value)).expect("it puts")));
    client.unary(path::DEFRAGMENT, &EmptyRequest).expect("it waits for a checkpoint");
    let deadline = Instant::now() + PATIENCE;
    while !ask(port, "/metrics").contains("\netchd_store_bytes{place=\"memory\"} 0\n") {
        assert!(Instant::now() < deadline, "nothing is mapped:\n{}", server.log());
        std::thread::sleep(Duration::from_millis(10));
    }
    let files = fs::read_dir(scratch.0.join("data/member/etchd/data")).expect("it is there");
    let is_records = |file: &Path| file.extension().is_some_and(|end| end == "records");
    let file = files
        .map(|entry| entry.expect("it is there").path())
        .find(|file| is_records(file))
        .expect("it was written");
    let opened = File::options().write(true).open(&file).expect("it is there");
    damage(&opened, opened.metadata().expect("it is there").len() - 10_000);

    assert_eq!(keys(&client.unary(path::RANGE, &get(b"a")).expect("it is whole"))[0].value, value);
    assert!(client.unary(path::RANGE, &get(b"b")).is_err());
    assert_eq!(server.wait_exit().code(), Some(74));
    let (log, name) = (server.log(), file.file_name().expect("it has one").to_string_lossy());
    assert!(log.contains(&*name) && log.contains("etchd inspect DIR --export FILE"), "{log}");
    log
}

#[test]
fn a_changed_byte_is_never_served() {
    let log = ends_at("mapped-byte", |file, at| file.write_all_at(b"w", at).expect("it writes"));
    assert!(log.contains("the record at byte 24129 is damaged"), "{log}");
}

#[test]
fn a_page_that_can_not_be_read_is_named() {
    let log = ends_at("mapped-page", |file, at| file.set_len(at).expect("it cuts"));
    assert!(log.contains("can't be read"), "{log}");
}
