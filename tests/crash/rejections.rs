//! Tests of data and addresses that make startup fail.

use std::fs;
use std::path::{Path, PathBuf};

use super::server::{Server, on, rejected};
use super::system::{Scratch, free_port};

/// All paths below a directory.
fn tree(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("lists") {
        let path = entry.expect("lists").path();
        if path.is_dir() {
            found.extend(tree(&path));
        }
        found.push(path);
    }
    found.sort();
    found
}

/// Data of etcd that can't be imported stays unchanged.
#[test]
fn corrupt_data_of_etcd_is_rejected_unchanged() {
    let scratch = Scratch::new("etcd");
    let data = scratch.0.join("data");
    for directory in ["member/snap", "member/wal"] {
        fs::create_dir_all(data.join(directory)).expect("makes a directory");
    }
    fs::write(data.join("member/snap/db"), b"bolt").expect("writes a file");
    let before = tree(&data);
    let (code, log) = rejected(&mut on(&data, free_port()));
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("there are no WAL files") && log.contains("Nothing was changed"), "{log}");
    assert_eq!(tree(&data), before, "nothing was made");
    assert_eq!(fs::read(data.join("member/snap/db")).expect("reads"), b"bolt");
}

/// A WAL in an unknown format is rejected, and the message names the format number.
#[test]
fn a_newer_format_is_rejected() {
    let (scratch, port) = (Scratch::new("newer"), free_port());
    let data = scratch.0.join("data");
    Server::start(&data, port).stop();
    let segment = data.join("member/etchd/raft/0000000000000001.entries");
    let mut image = fs::read(&segment).expect("reads the segment");
    image[8..12].copy_from_slice(&2_u32.to_le_bytes());
    let sum = crc32c::crc32c_append(crc32c::crc32c(&image[..12]), &image[16..4_096]);
    image[12..16].copy_from_slice(&sum.to_le_bytes());
    fs::write(&segment, &image).expect("writes the segment");
    let (code, log) = rejected(&mut on(&data, port));
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("was written in format 2 by a newer etchd"), "{log}");
    assert!(log.contains(&segment.display().to_string()), "{log}");
    assert!(fs::read(&segment).expect("reads the segment") == image, "nothing was changed");
}

/// Two servers never share a directory or an address. The second one says which process uses it, and what to
/// do.
#[test]
fn what_is_in_use_is_rejected() {
    let (scratch, port) = (Scratch::new("busy"), free_port());
    let data = scratch.0.join("data");
    let server = Server::start(&data, port);
    let (code, log) = rejected(&mut on(&data, free_port()));
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("data directory is in use: process "), "{log}");
    assert!(log.contains("etchd/LOCK") && log.contains("choose another --data-dir"), "{log}");

    let (code, log) = rejected(&mut on(&scratch.0.join("other"), port));
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains(&format!("listen tcp 127.0.0.1:{port}: bind: address already in use")), "{log}");
    assert!(
        log.contains("stop the process that is listening on that address")
            && log.contains("--listen-client-urls"),
        "{log}"
    );

    let peer_url = format!("http://127.0.0.1:{port}");
    let (code, log) =
        rejected(on(&scratch.0.join("other"), free_port()).args(["--listen-peer-urls", &peer_url]));
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("address already in use") && log.contains("with --listen-peer-urls"), "{log}");
    // This start has created its WAL. Bitnami's scripts delete the data after a fatal line.
    assert!(!log.contains("\"level\":\"fatal\""), "{log}");
    server.connect();
    server.stop();
}

#[test]
fn a_successor_that_shares_the_port_waits_for_the_directory() {
    let (scratch, port) = (Scratch::new("successor"), free_port());
    let mut command = on(&scratch.0.join("data"), port);
    let first = Server::start_with(command.arg("--socket-reuse-port"), port);
    let second = Server::spawn(&mut command, first.endpoint.clone());
    second.wait_line("waiting for the server that is using the data directory to exit");
    first.stop();
    second.wait_ready();
    second.connect();
    second.stop();
}
