//! Tests of the steps with which etcd runbooks copy, replace and delete the `member` directory.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use etchd_stdx::skip::skip;

use super::client::{get, keys, path, put};
use super::server::{Server, on, rejected};
use super::system::{FileSystem, Scratch, free_port};

/// Starts a server, reads the key, and sets it to `next`. Returns the old value and the log.
fn serve(data: &Path, next: &str) -> (String, String) {
    let server = Server::start(data, free_port());
    let mut client = server.connect();
    let found = keys(&client.unary(path::RANGE, &get(b"day")).expect("it reads"));
    let found =
        found.first().map_or_else(String::new, |key| String::from_utf8_lossy(&key.value).into_owned());
    client.unary(path::PUT, &put(b"day", next.as_bytes())).expect("it writes");
    let log = server.log();
    server.stop();
    (found, log)
}

/// Gives a directory the layout of earlier releases.
fn unmove(data: &Path) {
    assert_eq!(fs::read_dir(data).expect("lists").count(), 1, "nothing is created next to member");
    fs::rename(data.join("member/etchd"), data.join("etchd")).expect("moves the data");
}

#[test]
fn the_dir_member_is_the_data() {
    let scratch = Scratch::new("member");
    let (data, copy) = (scratch.0.join("data"), scratch.0.join("copy"));
    let member = data.join("member");
    serve(&data, "monday");
    unmove(&data);
    let (found, log) = serve(&data, "tuesday");
    assert!(found == "monday" && log.contains("update backups"), "{found}: {log}");
    assert!(Command::new("cp").arg("-a").arg(&member).arg(&copy).status().expect("there is a cp").success());
    let (found, log) = serve(&data, "wednesday");
    assert!(found == "tuesday" && !log.contains("update backups"), "{found}: {log}");

    assert!(!log.contains("is missing, but"), "{log}");
    fs::remove_dir_all(member.join("snap")).expect("deletes it");
    let (_, log) = rejected(&mut on(&data, free_port()));
    assert!(log.contains("member/snap/db was deleted") && log.contains("mkdir -p"), "{log}");
    fs::create_dir_all(member.join("snap/db")).expect("follows the advice");
    assert_eq!(serve(&data, "wednesday").0, "wednesday");

    fs::remove_dir_all(&member).expect("deletes it");
    assert_eq!(serve(&data, "anew").0, "");
    fs::remove_dir_all(&member).and_then(|()| fs::rename(&copy, &member)).expect("replaces it");
    assert_eq!(serve(&data, "thursday").0, "tuesday");
    fs::create_dir(&copy)
        .and_then(|()| fs::rename(&member, copy.join("member")))
        .expect("moves it to a new disk");
    assert_eq!(serve(&copy, "friday").0, "thursday");

    // Restores a backup of the `etchd` directory from an earlier release, which has no `member`.
    unmove(&copy);
    fs::remove_dir_all(copy.join("member")).expect("deletes it");
    let (found, log) = serve(&copy, "saturday");
    assert!(found == "friday" && log.contains("the member directory is missing"), "{found}: {log}");
}

/// systemd units and Helm charts set `--wal-dir` explicitly to etcd's default location.
#[test]
fn a_wal_dir_in_member_is_the_usual_place() {
    let (scratch, port) = (Scratch::new("member-wal"), free_port());
    let data = scratch.0.join("data");
    for keys_before in [0, 1] {
        let server = Server::start_with(on(&data, port).arg("--wal-dir").arg(data.join("member/wal/")), port);
        let mut client = server.connect();
        assert_eq!(keys(&client.unary(path::RANGE, &get(b"day")).expect("it reads")).len(), keys_before);
        client.unary(path::PUT, &put(b"day", b"monday")).expect("it writes");
        server.stop();
    }
    assert_eq!(serve(&data, "tuesday").0, "monday");
}

#[test]
fn data_is_copied_to_another_file_system_if_that_has_space() {
    let mut disk = match FileSystem::new("member", 112 << 20) {
        Ok(disk) => disk,
        Err(reason) => return skip(&format!("a file system of its own can't be made here: {reason}")),
    };
    let scratch = Scratch::new("member");
    let (data, volume, other) = (scratch.0.join("data"), disk.path.join("member"), disk.path.join("other"));
    serve(&data, "monday");
    unmove(&data);
    fs::remove_dir_all(data.join("member")).expect("deletes the note");
    fs::create_dir(&volume).and_then(|()| symlink(&volume, data.join("member"))).expect("links the volume");
    fs::write(&other, vec![1; 64 << 20]).expect("takes the room");
    let (found, log) = serve(&data, "tuesday");
    assert!(
        found == "monday"
            && log.contains("the data stays in the etchd subdirectory")
            && log.contains("a copy needs"),
        "{log}"
    );
    assert!(!volume.join("etchd").exists());

    fs::remove_file(&other).expect("gives the room back");
    let (found, log) = serve(&data, "wednesday");
    assert!(found == "tuesday" && log.contains("the data was moved"), "{log}");
    assert!(!data.join("etchd").exists() && fs::read_dir(&data).expect("lists").count() == 1);
    assert_eq!(serve(&disk.path, "thursday").0, "wednesday", "the volume has everything");
    disk.unmount();
}
