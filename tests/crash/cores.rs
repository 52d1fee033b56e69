//! Tests of a server with several shards: requests of one client on connections of different shards, stops
//! and kills.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use etchd_state::api::requests::{
    Compare, CompareOperand, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use etchd_stdx::prng::Prng;
use etchd_testing::checkers::replay;
use etchd_testing::history::{
    CallOutcome, GroundTruth, History, LeadershipPeriod, PublishedRevision, RecordedCall, RecordedRequest,
    ResponseBody, SimTime, StoredChange,
};
use etchd_testing::world::responses;

use super::client::{Client, Failure, get, path, revision};
use super::load::{Expected, Load};
use super::server::{Server, on};
use super::system::{Scratch, free_port};

const CLIENTS: usize = 4;
const CALLS: u64 = 1_500;
const KEYS: u64 = 6;

fn start(scratch: &Scratch, port: u16, shards: usize) -> Server {
    let mut command = on(&scratch.0.join("data"), port);
    Server::start_with(command.args(["--shards", &shards.to_string()]), port)
}

fn key(random: &mut Prng) -> Bytes {
    format!("key/{}", random.below(KEYS)).into()
}

/// A random request. `value` is unique within the run.
fn request(random: &mut Prng, value: String) -> RecordedRequest {
    let key = key(random);
    let put = PutRequest { key: key.clone(), value: value.into(), ..PutRequest::default() };
    let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    match random.below(10) {
        0..4 => RecordedRequest::Put(PutRequest { prev_kv: random.chance(1, 2), ..put }),
        4..7 => RecordedRequest::Range(range),
        7 => RecordedRequest::Range(RangeRequest { key: "key/".into(), range_end: "key0".into(), ..range }),
        8 => RecordedRequest::Delete(DeleteRangeRequest {
            key,
            prev_kv: true,
            ..DeleteRangeRequest::default()
        }),
        _ => RecordedRequest::Txn(TxnRequest {
            compare: vec![Compare {
                // This compares whether the version is greater than the operand.
                result: 1,
                target: 0,
                key,
                operand: CompareOperand::Version(random.below(3).cast_signed()),
                range_end: Bytes::new(),
            }],
            success: vec![RequestOp::Put(put)],
            failure: vec![RequestOp::Range(range)],
        }),
    }
}

fn perform(client: &mut Client, request: &RecordedRequest) -> Result<Vec<u8>, Failure> {
    match request {
        RecordedRequest::Range(range) => client.unary(path::RANGE, range),
        RecordedRequest::Put(put) => client.unary(path::PUT, put),
        RecordedRequest::Delete(delete) => client.unary(path::DELETE, delete),
        RecordedRequest::Txn(txn) => client.unary(path::TXN, txn),
        other => unreachable!("{other:?} is not drawn"),
    }
}

/// A client with a connection to each of two shards. Each call uses one of them.
fn client(number: usize, mut connections: Vec<Client>, began: Instant) -> Vec<RecordedCall> {
    let mut random = Prng::new(number as u64 + 1);
    let now = || SimTime::try_from(began.elapsed().as_nanos()).expect("short");
    let calls = (0..CALLS).map(|count| {
        let request = request(&mut random, format!("{number}-{count}"));
        let connection = random.below(connections.len() as u64) as usize;
        let invoked = now();
        let message = perform(&mut connections[connection], &request).expect("the server answers");
        let returned = now();
        let (revision, response) = responses::decode_response(&request, &message);
        let outcome = CallOutcome::Responded { revision, response };
        RecordedCall { client: number, life: 0, invoked, returned, request, outcome }
    });
    calls.collect()
}

/// When each revision was requested, which is the earliest time at which it can have been published.
fn requested(history: &History) -> BTreeMap<i64, SimTime> {
    let mut requested = BTreeMap::new();
    for call in &history.calls {
        let CallOutcome::Responded { revision, response } = &call.outcome else { continue };
        let has_written = match response {
            ResponseBody::Put(_) => true,
            ResponseBody::Delete { deleted, .. } => *deleted > 0,
            ResponseBody::Txn { succeeded, .. } => *succeeded,
            _ => false,
        };
        if has_written {
            assert!(
                requested.insert(*revision, call.invoked).is_none(),
                "two calls wrote revision {revision}"
            );
        }
    }
    requested
}

/// The request for a watch of all keys with their whole history.
fn watch_from_the_start() -> WatchRequest {
    WatchRequest::Create(WatchCreateRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        start_revision: 2,
        ..WatchCreateRequest::default()
    })
}

/// The log of revisions, as a watch of all keys reports it.
fn truth(server: &Server, requested: &BTreeMap<i64, SimTime>, upto: i64) -> GroundTruth {
    let mut watcher = server.connect();
    let stream = watcher.open(path::WATCH, &watch_from_the_start()).expect("the watch opens");
    let mut truth = GroundTruth::default();
    truth.lives.push(LeadershipPeriod { ready: 0, ended: SimTime::MAX });
    while truth.revision() < upto {
        let message = watcher.next_message(stream).expect("the watch goes on");
        for event in responses::decode_watch(&message).events {
            if event.kv.mod_revision > truth.revision() {
                assert_eq!(event.kv.mod_revision, truth.revision() + 1, "a revision is missing");
                // A revision is never published before the one that precedes it.
                let earliest = truth.revisions.last().map_or(0, |before| before.at);
                let at = requested[&event.kv.mod_revision].max(earliest);
                truth.revisions.push(PublishedRevision { at, changes: Vec::new() });
            }
            let changes = &mut truth.revisions.last_mut().expect("it was just pushed").changes;
            changes.push(StoredChange { is_delete: event.is_delete, kv: event.kv });
        }
    }
    truth
}

/// Rewrites one read to return stale state, as a shard with an outdated view would.
fn with_a_stale_read(history: &History, truth: &GroundTruth) -> Option<History> {
    let (replay, _) = replay::replay(history, truth);
    let is_late = |call: &RecordedCall, revision: i64| {
        let has_written = |other: &RecordedCall| {
            other.returned < call.invoked && other.request.is_mutation() && other.revision() == Some(revision)
        };
        history.calls.iter().any(has_written)
    };
    let (number, stale) = history.calls.iter().enumerate().find_map(|(number, call)| {
        let CallOutcome::Responded { revision, response: ResponseBody::Range(_) } = &call.outcome else {
            return None;
        };
        if *revision < 3 || !is_late(call, *revision) {
            return None;
        }
        let before = replay.model.evaluate(&call.request, revision - 1).0;
        Some((number, CallOutcome::Responded { revision: revision - 1, response: before }))
    })?;
    let mut history = history.clone();
    history.calls[number].outcome = stale;
    Some(history)
}

/// A client sends its requests sequentially, on connections to different shards. They are linearizable together
/// with those of all other clients. The test also shows that the checker finds a single stale read.
#[test]
fn one_client_on_several_shards_sees_one_order() {
    for shards in [2, 4] {
        let (scratch, port) = (Scratch::new("cores"), free_port());
        let server = start(&scratch, port, shards);
        // Each connection goes to the shard that has the fewest, so that two connections in a row are on
        // different shards.
        let connections: Vec<Vec<Client>> =
            (0..CLIENTS).map(|_| (0..2).map(|_| server.connect()).collect()).collect();
        let began = Instant::now();
        let threads: Vec<_> = connections
            .into_iter()
            .enumerate()
            .map(|(number, connections)| std::thread::spawn(move || client(number, connections, began)))
            .collect();
        let calls = threads.into_iter().flat_map(|thread| thread.join().expect("a client"));
        let mut history = History { calls: calls.collect(), ..History::default() };
        history.calls.sort_by_key(|call| call.invoked);
        let upto = history.calls.iter().filter_map(RecordedCall::revision).max().expect("there were calls");
        let truth = truth(&server, &requested(&history), upto);
        let (_, violations) = replay::replay(&history, &truth);
        assert!(violations.is_empty(), "{} violations, first {:?}", violations.len(), violations[0]);
        for shard in 1..shards {
            let sleeps = server.sleeps(&format!("shard-{shard}"));
            assert!(sleeps.iter().sum::<u64>() > 100, "shard {shard} has had clients: {sleeps:?}");
        }
        let stale = with_a_stale_read(&history, &truth).expect("some read has to see the write before it");
        let (_, violations) = replay::replay(&stale, &truth);
        assert!(violations.iter().any(|violation| violation.checker == "C1"), "{violations:?}");
        server.stop();
    }
}

#[test]
fn a_shard_that_polls_serves_without_sleeping_and_stops() {
    const READS: u64 = 200;
    let (scratch, port) = (Scratch::new("polling"), free_port());
    let mut command = on(&scratch.0.join("data"), port);
    let server = Server::start_with(command.args(["--shards", "2", "--busy-poll"]), port);
    // The second connection goes to the second shard.
    let mut clients = [server.connect(), server.connect()];
    let put = PutRequest { key: "key".into(), ..PutRequest::default() };
    let written = revision(&clients[1].unary(path::PUT, &put).expect("the put is done"));
    let before = server.sleeps("shard-1")[0];
    for _ in 0..READS {
        std::thread::sleep(Duration::from_millis(1));
        for client in &mut clients {
            assert_eq!(
                revision(&client.unary(path::RANGE, &get(b"key")).expect("the server reads")),
                written
            );
        }
    }
    assert!(server.sleeps("shard-1")[0] - before < READS / 10);
    drop(clients);
    server.stop();
}

/// Reads events until it reaches the revision that is set in `upto`. Fails on a missing or duplicate event.
fn watch(mut watcher: Client, stream: u32, upto: Arc<Mutex<Option<i64>>>) -> i64 {
    let mut last = 1;
    loop {
        let message = watcher.next_message(stream).expect("the watch goes on");
        for event in responses::decode_watch(&message).events {
            let revision = event.kv.mod_revision;
            assert!(revision == last || revision == last + 1, "from {last} to {revision}");
            last = revision;
        }
        if upto.lock().expect("not poisoned").is_some_and(|upto| last >= upto) {
            return last;
        }
    }
}

/// A process that is stopped and continued under load loses nothing on any shard, and no watch hangs
/// afterwards. After a `kill -9` everything that was acknowledged is there.
#[test]
fn a_stopped_process_goes_on_and_a_killed_one_has_lost_nothing() {
    const SHARDS: usize = 3;
    let (scratch, port) = (Scratch::new("stopped"), free_port());
    let mut server = start(&scratch, port, SHARDS);
    let upto = Arc::new(Mutex::new(None));
    let watchers: Vec<_> = (0..2 * SHARDS)
        .map(|_| {
            let mut watcher = server.connect();
            let stream = watcher.open(path::WATCH, &watch_from_the_start()).expect("opens");
            let upto = Arc::clone(&upto);
            std::thread::spawn(move || watch(watcher, stream, upto))
        })
        .collect();
    let load = Load::start(&server.endpoint, "stopped", 300);
    for round in 1..=20 {
        load.wait_for(round * 500);
        server.signal(libc::SIGSTOP);
        std::thread::sleep(Duration::from_millis(20));
        server.signal(libc::SIGCONT);
    }
    // Every watcher has to see everything that was written up to here, while the load continues.
    let mut client = server.connect();
    let response = client.unary(path::RANGE, &get(b"nothing")).expect("the server goes on");
    *upto.lock().expect("not poisoned") = Some(revision(&response));
    for watcher in watchers {
        assert!(watcher.join().expect("a watcher") >= revision(&response));
    }
    server.kill();
    let (reports, newest) = load.join();
    let mut expected = Expected::default();
    expected.add(reports, newest);
    let server = start(&scratch, port, SHARDS);
    expected.check(&mut server.connect());
    server.stop();
}
