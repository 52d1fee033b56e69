//! Tests of serializable reads of a revision that the member has not applied yet.

use super::*;

/// A follower at revision 2 with a client.
fn follower() -> (World, SlabKey) {
    let mut world = World::new(usize::MAX);
    world.view.local_read_ok = false;
    let client = world.connect();
    (world, client)
}

fn range(revision: i64) -> RangeRequest {
    RangeRequest { key: "small".into(), revision, serializable: true, ..RangeRequest::default() }
}

fn get(stream: u32, revision: i64) -> Vec<u8> {
    call(stream, "/etcdserverpb.KV/Range", &encode(&range(revision)))
}

/// The numbers of reads that succeeded, and that were rejected because of their revision.
fn results(world: &World) -> [u64; 2] {
    let of = |rpc: Rpc, code: Code| world.front.counters().rpcs()[rpc as usize].handled[code as usize];
    [Code::Ok, Code::OutOfRange].map(|code| of(Rpc::Range, code) + of(Rpc::Txn, code))
}

/// Replies to the only ReadIndex in flight, with a view at this revision.
fn catch_up(world: &mut World, revision: i64) {
    let mut store = Store::new(1);
    while store.revision() < revision {
        store.put(b"small", b"s", 0);
        store.end_txn();
    }
    world.view.kv = store.view();
    assert_eq!(world.front.gauges().outstanding, 1);
    let requested = world.front.poll_request().expect("the leader is asked");
    world.front.handle_reply(FromSequencer::new(requested.ticket, SequencerReply::ReadIndex), &world.view);
    world.settle();
}

#[test]
fn reads_share_the_first_read_index_that_begins_after_them() {
    let (mut world, client) = follower();
    let txn = TxnRequest { success: vec![RequestOp::Range(range(4))], ..TxnRequest::default() };
    let txn = call(7, "/etcdserverpb.KV/Txn", &encode(&txn));
    world.send(client, &[get(1, 2), get(3, 3), get(5, 4), txn, get(9, 5)].concat());
    assert_eq!(results(&world), [1, 0]);
    catch_up(&mut world, 3);
    assert_eq!(results(&world), [2, 0]);
    catch_up(&mut world, 4);
    assert_eq!(results(&world), [4, 1]);
    assert_eq!(world.front.context.calls.len(), 0);
}

#[test]
fn a_read_waits_for_an_election_timeout_at_most_and_not_without_a_leader() {
    let (mut world, client) = follower();
    world.send(client, &get(1, 3));
    assert_eq!(results(&world), [0, 0]);
    world.wait(1);
    assert_eq!(results(&world), [0, 1]);
    world.hear_of(0);
    world.send(client, &get(3, 3));
    assert_eq!(results(&world), [0, 2]);
}
