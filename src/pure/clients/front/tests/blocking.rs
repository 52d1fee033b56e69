//! Tests that unread responses, and calls that wait for a leader, do not block the other calls of their
//! connection, and that such calls can be cancelled.

use super::*;
use etchd_state::api::requests::{PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest};
use etchd_stdx::limits::http2::STALLED_SEND_BYTES_MAX;

const RANGE: &str = "/etcdserverpb.KV/Range";

/// A shard over 2,000 keys with values of 4,000 bytes, which are copied into responses.
fn world(held_bytes_max: usize) -> World {
    let mut store = Store::new(1);
    for key in 0..2_000 {
        store.put(format!("k{key:06}").as_bytes(), &[b'v'; 4_000], 0);
    }
    store.end_txn();
    World { view: view(&mut store), ..World::new(held_bytes_max) }
}

/// Connects a client that requests all keys on each of `streams` streams, and reads only the first window of each.
fn pause_streams(world: &mut World, streams: u32) -> SlabKey {
    let client = world.connect();
    let requests =
        (0..streams).map(|at| request(1 + 2 * at, "/etcdserverpb.KV/RangeStream", [b"k", b"l"], 0));
    let bytes = [window_update(0, 1 << 30), requests.collect::<Vec<_>>().concat()].concat();
    world.front.handle_bytes(client, &bytes, &world.view, world.now);
    client
}

#[test]
fn calls_get_responses_beside_streams_that_their_client_has_paused() {
    let mut world = world(usize::MAX);
    let client = pause_streams(&mut world, 8);
    world.requested();
    let held = world.front.gauges().held_bytes;
    assert!(held > limits::account::RESPONSES_BYTES_MAX, "{held}");
    world.get(client, 101, b"k000007");
    world.send(client, &[request(103, RANGE, [b"k", b"k000100"], 0), window_update(103, 1 << 20)].concat());
    (0..3).for_each(|_| drop(world.requested()));
    assert_eq!(world.ended(client), [101, 103]);
}

/// All requests arrive while memory is plentiful, and the clients send nothing afterwards.
#[test]
fn paused_streams_stay_within_the_bounds_of_connection_client_and_shard() {
    const LOW: usize = 8 << 20;
    for (clients, shard_max, client_max, bound) in [
        (1, usize::MAX, None, STALLED_SEND_BYTES_MAX),
        (4, LOW, None, LOW),
        (4, usize::MAX, Some(LOW as u64), LOW),
    ] {
        let mut world = world(shard_max);
        world.view.settings.client_limits.bytes = client_max;
        (0..clients).for_each(|_| _ = pause_streams(&mut world, 3_000 / clients));
        (0..5).for_each(|_| drop(world.requested()));
        // Each connection may have started a few more streams with its guaranteed memory.
        let most = bound + clients as usize * 4 * limits::account::RESPONSES_BYTES_MAX;
        let held = world.front.gauges().held_bytes;
        assert!((bound / 2..most).contains(&held), "{held} of {most} with {shard_max} and {client_max:?}");
    }
}

#[test]
fn without_a_leader_serializable_reads_pass_the_calls_that_wait() {
    const CALLS: u32 = 5_000;
    let get =
        |serializable| encode(&RangeRequest { key: "small".into(), serializable, ..Default::default() });
    for (path, message) in [(RANGE, get(false)), ("/etcdserverpb.KV/Put", b"\x0a\x01k".to_vec())] {
        let mut world = World::new(usize::MAX);
        world.view.leader = 0;
        world.view.local_read_ok = false;
        let (client, other) = (world.connect(), world.connect());
        let calls = (0..CALLS).map(|at| call(1 + 2 * at, path, &message));
        world.send(client, &calls.collect::<Vec<_>>().concat());
        let mut requested = world.requested();
        assert!(requested.len() < CALLS as usize, "some wait in the session");
        let last = 2 * CALLS + 1;
        for connection in [client, other] {
            assert!(!world.front.connections.get_mut(connection).expect("is there").receive_paused);
            world.send(connection, &call(last, RANGE, &get(true)));
            assert_eq!(world.ended(connection), [last], "{path}");
        }
        // None of the overtaken calls is lost, and they start in order.
        world.hear_of(2);
        while !requested.is_empty() {
            for ToSequencer { ticket, .. } in requested {
                world.front.handle_reply(
                    FromSequencer::new(ticket, SequencerReply::Rejected(RequestRejection::TimedOut)),
                    &world.view,
                );
            }
            requested = world.requested();
        }
        assert!(world.ended(client)[1..].iter().copied().eq((1..last).step_by(2)), "{path}");
    }
}

#[test]
fn without_a_leader_serializable_transactions_and_calls_that_require_one_pass_too() {
    const PUT: &str = "/etcdserverpb.KV/Put";
    let mut world = World::new(usize::MAX);
    world.view.leader = 0;
    world.view.local_read_ok = false;
    let client = world.connect();
    world.send(client, &(0..5_000).flat_map(|at| call(1 + 2 * at, PUT, b"\x0a\x01k")).collect::<Vec<_>>());
    world.requested();
    world.now = world.now + config().leaderless_max / limits::raft::LEADERLESS_ELECTIONS_MAX;
    world.requested();
    let txn = |operation| encode(&TxnRequest { success: vec![operation], ..TxnRequest::default() });
    let get = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let put = PutRequest { key: "k".into(), ..Default::default() };
    let fields = [&request::fields(PUT, "localhost")[..], &[("hasleader", "true")]].concat();
    let calls = [
        call(10_001, "/etcdserverpb.KV/Txn", &txn(RequestOp::Put(put))),
        call(10_003, "/etcdserverpb.KV/Txn", &txn(RequestOp::Range(get))),
        headers(10_005, false, &fields),
        data(10_005, true, b"\0\0\0\0\x03\x0a\x01k"),
    ];
    world.send(client, &calls.concat());
    assert!(world.requested().is_empty(), "the write keeps its place");
    let mut ended = world.ended(client);
    ended.sort_unstable();
    assert_eq!(ended, [10_003, 10_005]);
}

#[test]
fn without_a_leader_the_writes_of_clients_that_have_gone_are_given_up() {
    let mut world = World::new(usize::MAX);
    world.front.context.sequencer.set_credits(64);
    let (staying, leaving) = (world.connect(), world.connect());
    let put = |stream| call(stream, "/etcdserverpb.KV/Put", b"\x0a\x01k");
    world.send(staying, &[put(1), put(3)].concat());
    world.send(leaving, &put(1));
    let tickets: Vec<_> = world.requested().iter().map(|request| request.ticket).collect();
    world.send(staying, &raw_frame(kind::RST_STREAM, 0, 3, &8_u32.to_be_bytes()));
    world.front.handle_closed(leaving, true, &world.view, world.now);
    assert!(world.requested().is_empty(), "a leader has them");
    world.view.leader = 0;
    world.front.context.sequencer.set_credits(3);
    let requested = world.requested();
    assert!(
        matches!(&requested[..], [ToSequencer { request: SequencerRequest::GiveUp(of), .. }] if of[..] == tickets[1..])
    );
}

/// One response has all events of a revision, so nothing bounds its length.
#[test]
fn calls_get_responses_beside_a_long_response_for_a_paused_watcher() {
    let mut store = Store::new(1);
    for key in 0..70 {
        store.put(format!("k{key:06}").as_bytes(), &vec![b'v'; 1 << 20], 0);
    }
    store.end_txn();
    let mut world = World { view: view(&mut store), ..World::new(usize::MAX) };
    let client = world.connect();
    let create = WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        start_revision: 2,
        ..Default::default()
    };
    let watch = call(1, "/etcdserverpb.Watch/Watch", &encode(&WatchRequest::Create(create)));
    world.send(client, &[window_update(0, 1 << 30), watch].concat());
    (0..10).for_each(|_| drop(world.requested()));
    assert!(world.front.queues().session.unsent_bytes > STALLED_SEND_BYTES_MAX);
    world.send(client, &call(3, "/etcdserverpb.Maintenance/Status", &[]));
    assert_eq!(world.ended(client), [3]);
}
