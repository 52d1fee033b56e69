//! Tests of responses that do not fit in memory.

use super::*;

/// One client requests all keys and another a few. Returns the number of calls that failed for lack of memory.
fn rejected(rpc: Rpc, space: u64, request: impl Fn(&[u8]) -> Vec<u8>) -> u64 {
    let mut store = Store::new(1);
    for key in 0..80_000 {
        store.put(format!("k{key:06}").as_bytes(), b"value", 0);
    }
    store.end_txn();
    let mut world = World::new(limits::shard::HELD_BYTES_MAX);
    world.view = view(&mut store);
    for (connection, end) in [(world.connect(), &b"l"[..]), (world.connect(), b"k002")] {
        world.front.handle_bytes(connection, &request(end), &world.view, world.now);
    }
    for _ in 0..2_000 {
        world.now = world.now + Duration::from_micros(100);
        world.front.sample_machine_state(|| 0, Duration::default, Default::default, || space, world.now);
        world.front.turn(&world.view, world.now);
        world.front.read(&world.view);
    }
    world.front.counters().rpcs()[rpc as usize].handled[status::NO_MEMORY_FOR_RESPONSE.code as usize]
}

#[test]
fn only_a_long_list_without_space_is_rejected() {
    let list = |end: &[u8]| request(1, "/etcdserverpb.KV/Range", [b"k", end], 0);
    assert_eq!([0, 1].map(|space| rejected(Rpc::Range, space, list)), [1, 0]);
}

#[test]
fn only_a_watch_of_a_large_revision_without_space_ends() {
    let watch = |end: &[u8]| {
        // The fields are the key, the end of the range and the start revision.
        let create = [&[0x0a, 1, b'k', 0x12, end.len() as u8], end, &[0x18, 2]].concat();
        let message = [&[0x0a, create.len() as u8], &create[..]].concat();
        let fields = request::fields("/etcdserverpb.Watch/Watch", "localhost");
        [headers(1, false, &fields), data(1, false, &framed(&message))].concat()
    };
    assert_eq!([1 << 20, 8 << 20].map(|space| rejected(Rpc::Watch, space, watch)), [1, 0]);
}
