//! Tests of calls that were accepted before their client's unread responses reached the limit.

use super::*;
use etchd_state::api::requests::DeleteRangeRequest;
use etchd_state::api::responses::{LongList, TxnResponse};
use etchd_stdx::fetch::cold::Cache;
use etchd_store::mvcc::RecordRef;

const CALLS: usize = 200;
/// Small enough to be copied into a response.
const VALUE_BYTES: usize = 4_000;
/// Few enough for a short response.
const KEYS: usize = 15;
const RESPONSE_BYTES: usize = KEYS * VALUE_BYTES;
/// The response that reaches the limit is queued whole.
const UNSENT_BYTES_MAX: usize = limits::http2::CONNECTION_SEND_BYTES_MAX + 2 * RESPONSE_BYTES;

/// A shard with a client that has not opened its connection's window.
fn scene() -> (World, Store, SlabKey) {
    let (mut world, mut store) = (World::new(usize::MAX), Store::new(1));
    for key in 0..KEYS {
        store.put(format!("k{key:02}").as_bytes(), &[b'v'; VALUE_BYTES], 0);
    }
    store.end_txn();
    world.view.kv = store.view();
    let client = world.connect();
    (world, store, client)
}

fn list() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), limit: KEYS as i64, ..RangeRequest::default() }
}

fn send_calls(world: &mut World, client: SlabKey, path: &str, message: &[u8]) {
    let calls = (1..).step_by(2).take(CALLS).flat_map(|stream| call(stream, path, message));
    world.send(client, &calls.collect::<Vec<_>>());
    (0..CALLS).for_each(|_| world.settle());
}

/// Gives this reply to all requests to the sequencer in one turn.
fn reply_to_all(world: &mut World, reply: impl Fn(&View) -> SequencerReply) {
    let requests: Vec<_> = std::iter::from_fn(|| world.front.poll_request()).collect();
    assert_eq!(requests.len(), CALLS);
    for request in requests {
        world.front.handle_reply(FromSequencer::new(request.ticket, reply(&world.view)), &world.view);
    }
}

/// Runs the shard and its fetches until it has nothing left to do.
fn finish(world: &mut World) {
    for _ in 0..10 * CALLS {
        world.settle();
        if let Some(fetch) = world.front.poll_fetch() {
            fetch.carry_out();
        }
    }
}

fn assert_bounded_and_complete(world: &mut World, client: SlabKey, unsent_bytes_max: usize) {
    finish(world);
    let unsent = world.front.connections.get_mut(client).expect("it is connected").session.unsent_bytes();
    assert!((1..=unsent_bytes_max).contains(&unsent), "{unsent} bytes are queued");

    world.send(client, &window_update(0, 1 << 30));
    finish(world);
    let mut responses = BTreeMap::<u32, Vec<u8>>::new();
    for frame in frames(&world.sent[&client].0).into_iter().filter(|frame| frame.kind == kind::DATA) {
        responses.entry(frame.stream).or_default().extend(frame.payload);
    }
    assert!(
        responses[&1].len() > RESPONSE_BYTES && responses.values().all(|response| *response == responses[&1])
    );
    assert_eq!(
        (responses.len(), world.ended(client).len(), world.front.context.calls.len()),
        (CALLS, CALLS, 0)
    );
}

#[test]
fn reads_that_share_a_read_index_wait_for_the_client() {
    let (mut world, _, client) = scene();
    world.view.local_read_ok = false;
    send_calls(&mut world, client, "/etcdserverpb.KV/Range", &encode(&list()));
    reply_to_all(&mut world, |_| SequencerReply::ReadIndex);
    assert_bounded_and_complete(&mut world, client, UNSENT_BYTES_MAX);
}

#[test]
fn reads_from_disk_wait_for_the_client() {
    let ((mut world, mut store, client), cache) = (scene(), Arc::new(Cache::default()));
    store.seal_for_checkpoint().segments.iter().for_each(|segment| cache.map(&segment.image));
    world.view.kv = store.view();
    cache.evict();
    send_calls(&mut world, client, "/etcdserverpb.KV/Range", &encode(&list()));
    assert_eq!(world.front.context.calls.len(), CALLS, "all reads wait for the disk");
    let held = world.front.connections.get_mut(client).expect("it is connected").session.held_bytes();
    assert!(held < CALLS * RESPONSE_BYTES / 10, "they hold {held} bytes");
    assert_bounded_and_complete(&mut world, client, UNSENT_BYTES_MAX);
}

/// Sends transactions that may write, and replies with the results of these ranges.
fn apply_txns(world: &mut World, client: SlabKey, ranges: Vec<RequestOp>) {
    let reads = TxnRequest { success: ranges, ..TxnRequest::default() };
    let put = RequestOp::Put(PutRequest { key: "p".into(), ..PutRequest::default() });
    let txn = TxnRequest { failure: vec![put], ..reads.clone() };
    send_calls(world, client, "/etcdserverpb.KV/Txn", &encode(&txn));
    reply_to_all(world, |View { kv, .. }| {
        let mut state = ReadState { view: kv, revision: kv.revision(), compact_revision: 0 };
        let SliceStep::Done(Ok(response)) =
            TxnRun::new(reads.clone()).step(&mut state, &mut WorkBudget::new(u32::MAX))
        else {
            panic!("the keys are read");
        };
        SequencerReply::Applied(ApplyOutcome::Txn(response))
    });
}

#[test]
fn responses_of_applied_transactions_wait_for_the_client() {
    let (mut world, _, client) = scene();
    apply_txns(&mut world, client, vec![RequestOp::Range(list())]);
    // Each stream may queue its minimum, which is rounded up to two records.
    assert_bounded_and_complete(&mut world, client, UNSENT_BYTES_MAX + CALLS * 2 * VALUE_BYTES);
}

#[test]
fn waiting_transactions_are_charged_for_each_range() {
    let (mut world, _, client) = scene();
    apply_txns(&mut world, client, vec![get(); KEYS]);
    let waiting = world.front.context.calls.len();
    let account = world.front.connections.get_mut(client).expect("it is connected").session.account();
    let held = account.expect("it speaks HTTP/2").held(MemoryPurpose::LongResponses);
    assert!(
        waiting > CALLS / 2 && held > waiting * KEYS * size_of::<LongList>(),
        "{waiting} hold {held} bytes"
    );
}

#[test]
fn deferred_reads_end_with_their_connection() {
    let (mut world, _, client) = scene();
    world.view.local_read_ok = false;
    send_calls(&mut world, client, "/etcdserverpb.KV/Range", &encode(&list()));
    reply_to_all(&mut world, |_| SequencerReply::ReadIndex);
    assert!(world.front.context.calls.len() > CALLS / 2);
    world.front.close(client, None);
    assert_eq!(world.front.context.calls.len(), 0);
}

/// The memory for requests in flight in the following tests.
const FREE_SPACE_BYTES: usize = 4 << 20;

/// A transaction with a put and these operations.
fn write_txn(ops: Vec<RequestOp>) -> Vec<u8> {
    let put = RequestOp::Put(PutRequest { key: "p".into(), ..PutRequest::default() });
    encode(&TxnRequest { success: ops, failure: vec![put], ..TxnRequest::default() })
}

fn get() -> RequestOp {
    RequestOp::Range(RangeRequest { key: "k00".into(), ..RangeRequest::default() })
}

/// Sends [`CALLS`] transactions, and returns how many of them were in flight at once. Another client must be
/// served meanwhile, and all of them must be proposed in the end.
fn txns_in_flight(ops: Vec<RequestOp>) -> usize {
    let (mut world, _, client) = scene();
    world.view.request_budget = FREE_SPACE_BYTES;
    world.settle();
    send_calls(&mut world, client, "/etcdserverpb.KV/Txn", &write_txn(ops));
    let in_flight = world.front.context.sequencer.in_flight.requests;

    let other = world.keys.insert(());
    let peer = RemotePeer { address: Some("10.0.0.2".into()), ..RemotePeer::default() };
    world.front.handle_accepted(other, 0, peer, world.now);
    world.sent.insert(other, (Vec::new(), false));
    world.send(other, &hello(&[]));
    world.get(other, 1, b"k00");
    assert_eq!(world.ended(other).len(), 1, "another client is served");

    for _ in 0..CALLS {
        world.settle();
        let request = world.front.poll_request().expect("a reply makes room for another transaction");
        let response = TxnResponse { header: Default::default(), succeeded: true, responses: Vec::new() };
        let reply = SequencerReply::Applied(ApplyOutcome::Txn(response));
        world.front.handle_reply(FromSequencer::new(request.ticket, reply), &world.view);
    }
    assert_eq!(world.front.context.sequencer.free().bytes, FREE_SPACE_BYTES);
    in_flight
}

#[test]
fn transactions_reserve_memory_for_their_responses() {
    const OPS: usize = 128;
    let key = |index: usize| format!("k{index}").into();
    let put = |index| RequestOp::Put(PutRequest { key: key(index), prev_kv: true, ..PutRequest::default() });
    let delete = |index| {
        RequestOp::DeleteRange(DeleteRangeRequest { key: key(index), prev_kv: true, ..Default::default() })
    };
    for (ops, op_bytes) in [
        (vec![get(); OPS], size_of::<LongList>()),
        (vec![RequestOp::Range(list()); OPS], size_of::<LongList>() + KEYS * size_of::<RecordRef>()),
        ((0..OPS).map(put).collect(), VALUE_BYTES),
        ((0..OPS).map(delete).collect(), VALUE_BYTES),
    ] {
        let in_flight = txns_in_flight(ops);
        assert!(
            in_flight > 1 && in_flight < CALLS && in_flight * OPS * op_bytes < FREE_SPACE_BYTES,
            "{in_flight}"
        );
    }
}

#[test]
fn compare_and_swap_transactions_are_not_held_back() {
    assert_eq!(txns_in_flight(vec![get()]), CALLS);
}

#[test]
fn one_nested_transaction_does_not_reserve_everything() {
    let nest = |ops| RequestOp::Txn(TxnRequest { success: ops, ..TxnRequest::default() });
    let (mut world, _, client) = scene();
    world.view.request_budget = FREE_SPACE_BYTES;
    let delete = DeleteRangeRequest { key: "k".into(), prev_kv: true, ..DeleteRangeRequest::default() };
    let txn = write_txn(vec![nest(vec![RequestOp::DeleteRange(delete); 36]); 36]);
    world.send(client, &call(1, "/etcdserverpb.KV/Txn", &txn));
    let link = &world.front.context.sequencer;
    assert!(link.in_flight.requests == 1 && link.free().bytes > FREE_SPACE_BYTES / 2);
}
