//! Tests that the server's memory and disk use are bounded by live data, however much was ever written.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use etchd_state::api::requests::{CompactionRequest, RangeRequest};
use etchd_stdx::limits::mvcc::HUGE_PAGES_FROM_BYTES;

use super::client::{Client, Event, compaction, everything, nested, path, put, revision};
use super::server::{Server, on};
use super::system::{Scratch, free_port};

const KEYS: usize = 20_000;
const VALUE_BYTES: usize = 1_024;
const ROUNDS: usize = 20;
/// The number of calls in flight.
const DEPTH: usize = 256;

/// Overwrites every key and returns the last revision.
fn overwrite(client: &mut Client, round: usize) -> i64 {
    let mut newest = 0;
    let (mut begun, mut ended) = (0, 0);
    let mut waiting = VecDeque::new();
    while ended < KEYS {
        while begun < KEYS && waiting.len() < DEPTH {
            let mut value = format!("{round}/").into_bytes();
            value.resize(VALUE_BYTES, b'a' + (begun % 26) as u8);
            let stream = client.call(path::PUT, &put(format!("key/{begun:08}").as_bytes(), &value));
            waiting.push_back(stream.expect("the server reads"));
            begun += 1;
        }
        match client.next().expect("the server answers") {
            Event::Message(_, response) => newest = newest.max(revision(&response)),
            Event::End(stream, status) => {
                assert_eq!(status.code, 0, "{status:?}");
                waiting.retain(|other| *other != stream);
                ended += 1;
            }
            Event::GoAway(_) => panic!("nobody asked the server to stop"),
        }
    }
    newest
}

/// Writes twenty times the amount of live data to the same keys, with a compaction after each round.
#[test]
fn resident_memory_is_bounded_by_live_data() {
    let (scratch, port) = (Scratch::new("memory"), free_port());
    let data = scratch.0.join("data");
    // Syncs don't matter to memory but would take most of the time.
    let mut server = Server::start_with(on(&data, port).arg("--unsafe-no-fsync"), port);
    let mut client = server.connect();
    let (mut resident, mut on_disk) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let newest = overwrite(&mut client, round);
        client.unary(path::COMPACT, &compaction(newest)).expect("the compaction is done");
        resident.push(server.resident_bytes());
        on_disk.push(bytes_of_files(&data));
    }
    let mebibytes: Vec<u64> = resident.iter().map(|bytes| bytes >> 20).collect();
    println!("resident MiB after each round: {mebibytes:?}, at most {}", server.resident_bytes_peak() >> 20);
    let live = (KEYS * (VALUE_BYTES + 64)) as u64;
    // A checkpoint in progress pins the data that it writes, so a single round proves little.
    let most = |rounds: &[u64]| rounds.iter().copied().max().expect("there are some");
    let (first, last) = (most(&resident[..ROUNDS / 2]), most(&resident[ROUNDS / 2..]));
    assert!(last <= 4 * live + (64 << 20), "live {} MiB, resident MiB {mebibytes:?}", live >> 20);
    assert!(last <= first + first / 4, "it grows: resident MiB {mebibytes:?}");
    // Two checkpoints may exist at the same time, plus the WAL segments.
    let disk_mebibytes: Vec<u64> = on_disk.iter().map(|bytes| bytes >> 20).collect();
    println!("MiB on the disk after each round: {disk_mebibytes:?}");
    assert!(on_disk[ROUNDS - 1] <= 4 * live + (160 << 20), "MiB on the disk {disk_mebibytes:?}");

    // After a defragmentation only live data is left, also on disk. The next start needs no more memory than
    // the server did before.
    client.unary(path::DEFRAGMENT, &CompactionRequest::default()).expect("is done");
    let checkpoint = files(&data.join("member/etchd/data"));
    let is_record = |path: &Path| path.extension().is_some_and(|extension| extension == "records");
    let records: u64 = checkpoint.iter().filter(|(path, _)| is_record(path)).map(|(_, bytes)| bytes).sum();
    assert!(records <= live + live / 4, "live {} MiB, checkpoint {} MiB", live >> 20, records >> 20);
    drop(client);
    server.kill();
    let server = Server::start(&data, port);
    let after = server.resident_bytes_peak();
    println!("resident MiB before a restart {}, at most after it {}", last >> 20, after >> 20);
    assert!(after <= last + last / 4, "{} MiB before, {} after", last >> 20, after >> 20);
    server.stop();
}

/// Startup loads a large checkpoint on several threads, into mappings that are split from larger ones. Cleaning
/// then unmaps them one by one.
#[test]
fn a_large_checkpoint_is_loaded_whole_and_its_memory_comes_back() {
    let (scratch, port) = (Scratch::new("large-checkpoint"), free_port());
    let data = scratch.0.join("data");
    let start = || Server::start_with(on(&data, port).arg("--unsafe-no-fsync"), port);
    let mut server = start();
    let mut client = server.connect();
    let revisions = [0, 1, 2].map(|round| overwrite(&mut client, round));
    let old_bytes = (2 * KEYS * VALUE_BYTES) as u64;
    assert!(old_bytes > HUGE_PAGES_FROM_BYTES as u64);
    client.unary(path::DEFRAGMENT, &CompactionRequest::default()).expect("a checkpoint is made");
    let list = |client: &mut Client, revision| {
        let response =
            client.unary(path::RANGE, &RangeRequest { revision, ..everything() }).expect("is answered");
        let records = nested(&response, 2);
        assert_eq!(records.len(), KEYS);
        records.concat()
    };
    let before = revisions.map(|revision| list(&mut client, revision));
    drop(client);
    server.kill();

    let server = start();
    let (mut client, loaded) = (server.connect(), server.resident_bytes());
    assert!(revisions.map(|revision| list(&mut client, revision)) == before, "all versions are there");
    client.unary(path::COMPACT, &compaction(revisions[2])).expect("the compaction is done");
    client.unary(path::DEFRAGMENT, &CompactionRequest::default()).expect("is done");
    assert!(list(&mut client, 0) == before[2], "the neighbours of what was unmapped are whole");
    let cleaned = server.resident_bytes();
    assert!(cleaned + old_bytes / 2 < loaded, "{} MiB before, {} after", loaded >> 20, cleaned >> 20);
    drop(client);
    server.stop();
}

fn files(directory: &Path) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).expect("can be listed") {
        let entry = entry.expect("can be read");
        // A file may be removed while the directory is read.
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.push((entry.path(), metadata.len()));
        }
    }
    found
}

fn bytes_of_files(directory: &Path) -> u64 {
    files(directory).iter().map(|(_, bytes)| bytes).sum()
}
