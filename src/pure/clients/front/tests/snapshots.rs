//! Tests of snapshots of the database: the revision that they pin, their checksum and their turns.

use aws_lc_rs::digest::{SHA256, digest};

use super::*;
use etchd_protocol::wire::protobuf::{FieldReader, FieldValue};

/// A shard over a compacted key space of some MiB.
fn world() -> World {
    let mut store = Store::new(1);
    for number in 0..3_000_u32 {
        store.put(&number.to_be_bytes(), &[b'v'; 1_000], 0);
        store.end_txn();
    }
    store.compact(5);
    let mut world = World::new(limits::shard::HELD_BYTES_MAX);
    world.view = view(&mut store);
    world
}

fn send_request(stream: u32) -> Vec<u8> {
    let fields = request::fields("/etcdserverpb.Maintenance/Snapshot", "localhost");
    [headers(stream, false, &fields), data(stream, true, &framed(b""))].concat()
}

/// The messages of a stream: each blob, and its `remaining_bytes`.
fn parts(world: &World, key: SlabKey) -> Vec<(Vec<u8>, u64)> {
    let data =
        frames(&world.sent[&key].0).into_iter().filter(|frame| frame.kind == kind::DATA && frame.stream == 1);
    let body = data.flat_map(|frame| frame.payload).collect::<Vec<u8>>();
    let (mut rest, mut parts) = (&body[..], Vec::new());
    while let Some((head, message)) = rest.split_first_chunk::<5>() {
        let length = u32::from_be_bytes(head[1..].try_into().expect("four bytes")) as usize;
        let Some((message, after)) = message.split_at_checked(length) else { break };
        rest = after;
        let (mut reader, mut part) = (FieldReader::new(message), (Vec::new(), 0));
        while let Some(field) = reader.next().expect("a message") {
            match (field.number, field.value) {
                (2, FieldValue::Varint(remaining)) => part.1 = remaining,
                (3, FieldValue::Bytes(blob)) => part.0 = blob.to_vec(),
                (number, value) => assert_eq!((number, value), (4, FieldValue::Bytes(b"3.7.0"))),
            }
        }
        parts.push(part);
    }
    parts
}

#[test]
fn a_snapshot_waits_for_its_client_and_pins_its_revision() {
    let mut world = world();
    let key = world.connect();
    world.send(key, &send_request(1));
    let first = parts(&world, key);
    assert!(first.len() == 1 && first[0].1 > 3 << 20, "a window's worth was sent");
    assert_eq!(world.front.oldest_pinned(), Some(5), "while it waits, its history is kept");
    assert!(world.front.gauges().held_bytes < 1 << 20 && !world.front.is_reading());
    for _ in 0..80 {
        world.send(key, &[window_update(0, 60_000), window_update(1, 60_000)].concat());
    }
    let mut parts = parts(&world, key);
    let (checksum, last) = parts.pop().expect("there are some");
    let file = parts.iter().flat_map(|(blob, _)| blob.iter().copied()).collect::<Vec<u8>>();
    assert_eq!((checksum, last), (digest(&SHA256, &file).as_ref().to_vec(), 0));
    let mut remaining = file.len() as u64;
    for (blob, said) in parts {
        remaining -= blob.len() as u64;
        assert!(said == remaining && (blob.len() == 32 * 1024 || said == 0));
    }
    assert_eq!((remaining, world.front.oldest_pinned()), (0, None));
    assert_eq!(world.front.counters().rpcs()[Rpc::Snapshot as usize].handled[0], 1);
}

#[test]
fn a_snapshot_that_is_given_up_holds_nothing_back() {
    let mut world = world();
    let (key, other) = (world.connect(), world.connect());
    world.send(key, &send_request(1));
    world.send(other, &send_request(1));
    world.send(key, &raw_frame(kind::RST_STREAM, 0, 1, &8_u32.to_be_bytes()));
    assert_eq!(world.front.oldest_pinned(), Some(5));
    assert!(world.front.handle_closed(other, true, &world.view, world.now));
    assert_eq!(world.front.oldest_pinned(), None);
}

/// A client may request more snapshots than it reads. Those that wait have not captured a view yet, and hold no
/// memory.
#[test]
fn snapshots_of_one_connection_have_turns() {
    let mut world = world();
    let key = world.connect();
    for stream in 0..40 {
        world.send(key, &send_request(1 + 2 * stream));
    }
    let begun = world
        .front
        .context
        .calls
        .iter()
        .filter(|(_, call)| matches!(call.state, CallState::Snapshot(_)))
        .count();
    assert!((2..10).contains(&begun), "{begun}");
    assert!(world.front.gauges().held_bytes < 4 << 20, "{}", world.front.gauges().held_bytes);
}
