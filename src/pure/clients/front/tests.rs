//! Tests of clients that do not read, request too much, or hold memory, and of the shard's reactions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::calls::CallState;
use super::services::watch::REFILL_PARTS;
use super::*;
use crate::watch::HubConfig;
use etchd_protocol::session::{self, MemoryPurpose, Transmit};
use etchd_protocol::wire::grpc::request;
use etchd_protocol::wire::h2::frame::kind;
use etchd_protocol::wire::h2::testkit::{data, frames, headers, hello, raw_frame, window_update};
use etchd_sequencer::node::{SequencerReply, SequencerRequest};
use etchd_state::api::availability::{Availability, Condition};
use etchd_state::api::codec::encode;
use etchd_state::api::log_payload::RequestIds;
use etchd_state::api::requests::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use etchd_state::api::responses::{AlarmMember, LeaseKeepAliveResponse, ResponseHeader};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Code;
use etchd_state::apply::alarms::kind as alarm;
use etchd_state::apply::{Alarms, ApplyOutcome, ReadState, TxnRun};
use etchd_state::lease::LeaseTable;
use etchd_stdx::slab::Slab;
use etchd_stdx::types::{LogIndex, Term};
use etchd_stdx::work::SliceStep;
use etchd_store::mvcc::Store;

mod admission;
mod backlog;
mod blocking;
mod contests;
mod early_reads;
mod fan_out;
mod gateway;
mod headroom;
mod listeners;
mod pace;
mod pinned;
mod shares;
mod slow_log;
mod snapshots;
mod streams;

fn front() -> ClientFrontend {
    ClientFrontend::new(config())
}

fn config() -> FrontConfig {
    FrontConfig {
        listeners: Vec::new(),
        shard: 0,
        shards: 1,
        session: session::SessionConfig::new(resolve_rpc_path),
        cluster_id: 1,
        member_id: 2,
        has_gateway: true,
        access: Arc::default(),
        requests_certificates: false,
        metrics_expose_names: false,
        monitoring_role: None,
        lease_ttl_seconds_min: 2,
        txn_ops_max: limits::request::TXN_OPS_MAX_DEFAULT,
        request_bytes_max: limits::request::REQUEST_BYTES_MAX_DEFAULT,
        leaderless_max: Duration::from_secs(3),
        is_timed: false,
        has_priorities: false,
        cancels_denied_watches: true,
        usage_stats: Arc::default(),
        traced_per_million: None,
        version: "3.7.0",
        storage_version: "3.7.0",
        jwt: None,
        bcrypt_cost: etchd_state::credentials::password::COST_MIN,
        hub: HubConfig::new(1, limits::request::REQUEST_BYTES_MAX_DEFAULT, Duration::from_secs(600)),
        seed: 1,
        ids: RequestIds::new(2, 0),
        connections_max: usize::MAX,
        held_bytes: Default::default(),
        memory_limit: u64::MAX,
    }
}

fn view(store: &mut Store) -> View {
    View {
        generation: 0,
        install: Default::default(),
        kv: store.view(),
        leases: LeaseTable::default(),
        members: Arc::default(),
        cluster_version: None,
        downgrade_target: None,
        auth: Default::default(),
        tokens: Default::default(),
        removed_members: Arc::default(),
        applied: LogIndex(1),
        committed: LogIndex(1),
        term: Term(1),
        leader: 2,
        is_learner: false,
        is_cleaning_awaited: false,
        full_disk: None,
        memory: None,
        spare_memory: u64::MAX,
        full_memory: None,
        request_budget: usize::MAX,
        local_read_ok: true,
        alarms: Alarms::default(),
        hashes: Arc::default(),
        db_bytes: 0,
        db_bytes_in_use: 0,
        settings: etchd_sequencer::node::RuntimeSettings::STANDARD,
        others_wrote_at: None,
        marks: Default::default(),
        lock_rules: etchd_consensus::peers::LockRules::EntersAgain,
        verdict: None,
        keeps_version: false,
        availability: Availability::default(),
        fresh_at: None,
    }
}

/// Runs one turn with its long reads. Returns true if more is left.
fn turn(front: &mut ClientFrontend, view: &View, now: Monotonic) -> bool {
    let has_more = front.turn(view, now);
    front.read(view);
    has_more || front.is_reading()
}

/// A call with a range request; `fields` are the key and the range end.
fn request(stream: u32, path: &str, fields: [&[u8]; 2], revision: i64) -> Vec<u8> {
    let mut message = Vec::new();
    for (tag, bytes) in [0x0a, 0x12].into_iter().zip(fields).filter(|(_, bytes)| !bytes.is_empty()) {
        message.extend([tag, bytes.len() as u8]);
        message.extend(bytes);
    }
    prost::encoding::int64::encode(4, &revision, &mut message);
    call(stream, path, &message)
}

fn call(stream: u32, path: &str, message: &[u8]) -> Vec<u8> {
    let framed = [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat();
    let fields = request::fields(path, "localhost");
    [headers(stream, false, &fields), data(stream, true, &framed)].concat()
}

/// A stream's chunk that takes several slices pins its revision until it is complete, even if the connection runs
/// out of space meanwhile. Otherwise the cleaner would remove versions that the walk still needs.
#[test]
fn a_chunk_in_flight_pins_its_revision() {
    let mut store = Store::new(1);
    let keys = limits::slice::RANGE_UNITS * 5;
    for key in 0..keys {
        store.put(
            format!("k{key:06}").as_bytes(),
            &[b'v'; 12 * 1024][..if key < 10 { 12 * 1024 } else { 1 }],
            0,
        );
    }
    let revision = store.end_txn();
    // Both the first and the second chunk have to skip keys that did not exist yet.
    for key in 0..keys {
        store.put(format!("k000009.{key:06}").as_bytes(), b"", 0);
    }
    store.put(b"large", &vec![b'l'; 1 << 20], 0);
    store.end_txn();
    let view = view(&mut store);

    let now = Monotonic(1_000_000_000);
    let (mut front, mut keys) = (front(), Slab::default());
    let connection = keys.insert(());
    front.handle_accepted(connection, 0, RemotePeer::default(), now);
    front.handle_bytes(connection, &hello(&[]), &view, now);
    let query = request(1, "/etcdserverpb.KV/RangeStream", [b"k", b"l"], revision);
    front.handle_bytes(connection, &query, &view, now);
    let chunk = |front: &ClientFrontend| {
        let read = front.context.calls.iter().find_map(|(_, call)| match &call.state {
            CallState::RangeStream(read) => Some((read.sent(), read.pinned())),
            _ => None,
        });
        read.expect("the stream goes on")
    };
    // The first chunk fills the bytes that the stream may always queue, and the second one has begun.
    while chunk(&front).0 == 0 || chunk(&front).1.is_none() {
        assert!(turn(&mut front, &view, now), "the stream has more to do");
    }
    // Now other streams fill the connection.
    for stream in 0..9 {
        let query = request(3 + 2 * stream, "/etcdserverpb.KV/Range", [b"large", b""], 0);
        front.handle_bytes(connection, &query, &view, now);
    }
    let mut turns = 0;
    loop {
        let has_more = turn(&mut front, &view, now);
        let (_, pinned) = chunk(&front);
        assert_eq!(front.oldest_pinned(), pinned, "a walk in progress pins its revision");
        turns += 1;
        if !has_more {
            break;
        }
        assert!(turns < 100, "it waits for the client at last");
    }
    assert!(chunk(&front).1.is_none() && turns > 1, "it waits between two chunks");
}

/// One shard with its clients in virtual time. The sockets accept everything, and the test decides what the
/// clients do.
struct World {
    front: ClientFrontend,
    view: View,
    keys: Slab<()>,
    now: Monotonic,
    /// The bytes that each connection was sent, and whether it was closed.
    sent: std::collections::BTreeMap<SlabKey, (Vec<u8>, bool)>,
}

impl World {
    fn new(held_bytes_max: usize) -> World {
        let mut store = Store::new(1);
        store.put(b"large", &vec![b'l'; 1 << 20], 0);
        store.put(b"small", b"s", 0);
        store.end_txn();
        let view = view(&mut store);
        let mut front = front();
        front.context.memory = memory::MemoryLedger::new(&front.context.config, held_bytes_max);
        World {
            front,
            view,
            keys: Slab::default(),
            now: Monotonic(1_000_000_000),
            sent: std::collections::BTreeMap::new(),
        }
    }

    fn connect(&mut self) -> SlabKey {
        let key = self.keys.insert(());
        self.front.handle_accepted(key, 0, RemotePeer::default(), self.now);
        self.sent.insert(key, (Vec::new(), false));
        self.send(key, &hello(&[]));
        key
    }

    fn send(&mut self, key: SlabKey, bytes: &[u8]) {
        self.front.handle_bytes(key, bytes, &self.view, self.now);
        self.settle();
    }

    fn get(&mut self, key: SlabKey, stream: u32, name: &[u8]) {
        self.send(key, &request(stream, "/etcdserverpb.KV/Range", [name, b""], 0));
    }

    /// Runs turns and performs their I/O until nothing is left to do.
    fn settle(&mut self) {
        while turn(&mut self.front, &self.view, self.now) {}
        self.carry_out();
    }

    /// Sends everything that the connections have to send.
    fn carry_out(&mut self) {
        let mut transmit = Transmit::new(limits::shard::SEND_BYTES_MAX, limits::shard::SEND_PIECES_MAX);
        loop {
            transmit.clear();
            match self.front.poll_outgoing(&mut transmit, &mut usize::MAX.clone()) {
                None => return,
                Some(ConnectionAction::Send(key)) => {
                    let sent = &mut self.sent.get_mut(&key).expect("it is connected").0;
                    transmit.slices().for_each(|slice| sent.extend_from_slice(slice));
                    self.front.handle_sent(key, &self.view, self.now);
                }
                Some(ConnectionAction::Close(key)) => {
                    self.sent.get_mut(&key).expect("it is connected").1 = true
                }
                Some(ConnectionAction::PauseReceive(_) | ConnectionAction::ResumeReceive(_)) => {}
            }
        }
    }

    /// The streams that have ended.
    fn ended(&self, client: SlabKey) -> Vec<u32> {
        let all = frames(&self.sent[&client].0);
        all.iter().filter(|frame| frame.ends_stream()).map(|frame| frame.stream).collect()
    }

    /// Sets the leader in the shard's view. 0 means that there is none.
    fn hear_of(&mut self, leader: u64) {
        self.view.leader = leader;
        self.settle();
    }

    /// Advances time by this many seconds, waking the shard at its timeouts as the event loop does.
    fn wait(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while let Some(at) = self.front.next_timeout().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.settle();
            self.front.report_usage(0, Duration::ZERO, Default::default(), &self.view, self.now);
        }
        self.now = end;
    }

    /// Replies to all pending lease renewals.
    fn respond_to_requests(&mut self) {
        while let Some(request) = self.front.poll_request() {
            let reply = FromSequencer::new(request.ticket, SequencerReply::Renewed(5));
            self.front.handle_reply(reply, &self.view);
            self.settle();
        }
    }

    /// The number of bytes by which a stream's window was enlarged since the last call.
    fn take_windows(&mut self, key: SlabKey, stream: u32) -> usize {
        let sent = &mut self.sent.get_mut(&key).expect("it is connected").0;
        let all = frames(sent)
            .into_iter()
            .filter(|frame| frame.kind == kind::WINDOW_UPDATE && frame.stream == stream);
        let sum = all
            .map(|frame| u32::from_be_bytes(frame.payload[..].try_into().expect("four bytes")) as usize)
            .sum();
        if sum > 0 {
            sent.clear();
        }
        sum
    }

    fn resets(&self, key: SlabKey) -> Vec<u32> {
        let all = frames(&self.sent[&key].0);
        all.iter().filter(|frame| frame.kind == kind::RST_STREAM).map(|frame| frame.stream).collect()
    }

    fn is_closed(&self, key: SlabKey) -> bool {
        self.sent[&key].1
    }

    fn reached(&self, bound: ClientLimit) -> u64 {
        self.front.counters().bounds_reached()[bound as usize]
    }
}

/// The first half of a put, whose message is never completed.
fn half_put(stream: u32) -> Vec<u8> {
    let fields = request::fields("/etcdserverpb.KV/Put", "localhost");
    let message = [&framed(&[0; 50_000])[..5], &[0; 40_000]].concat();
    let parts = message.chunks(16_000).map(|part| data(stream, false, part));
    std::iter::once(headers(stream, false, &fields)).chain(parts).collect::<Vec<_>>().concat()
}

/// A membership change that has not reached a leader is dropped when its client cancels it.
#[test]
fn a_change_of_the_members_is_given_up_with_its_client() {
    let mut world = World::new(usize::MAX);
    let client = world.connect();
    world.send(client, &call(1, "/etcdserverpb.Cluster/MemberRemove", &[8, 5]));
    let change = world.front.poll_request().expect("the sequencer is asked");
    assert!(matches!(change.request, SequencerRequest::ChangeMembers(_)));
    world.send(client, &raw_frame(kind::RST_STREAM, 0, 1, &8_u32.to_be_bytes()));
    let next = world.front.poll_request().expect("the sequencer is told");
    assert!(matches!(next.request, SequencerRequest::GiveUp(of) if of == [change.ticket]));
}

#[test]
fn a_keepalive_is_given_up_with_its_stream() {
    let mut world = World::new(usize::MAX);
    let client = world.connect();
    let renewal = |stream| shares::open_stream(stream, "/etcdserverpb.Lease/LeaseKeepAlive", &[b"\x08\x07"]);
    world.send(client, &[renewal(1), renewal(3)].concat());
    let tickets: Vec<_> = world.requested().iter().map(|request| request.ticket).collect();
    world.send(client, &raw_frame(kind::RST_STREAM, 0, 3, &8_u32.to_be_bytes()));
    let requested = world.requested();
    assert!(
        matches!(&requested[..], [ToSequencer { request: SequencerRequest::GiveUp(of), .. }] if of[..] == tickets[1..])
    );
}

/// etcd's alert on failed proposals reads this counter.
#[test]
fn a_proposal_has_failed_if_it_is_lost_or_its_client_has_left() {
    let mut world = World::new(usize::MAX);
    let client = world.connect();
    let applied = || SequencerReply::Applied(ApplyOutcome::Put { revision: 2, previous: None });
    let lost = || SequencerReply::Rejected(RequestRejection::TimedOut);
    let full = || SequencerReply::Rejected(RequestRejection::NoSpace);
    let table = [
        (applied(), false, 0),
        (applied(), true, 1),
        (lost(), false, 1),
        (lost(), true, 1),
        (full(), false, 0),
    ];
    for (stream, (reply, leaves, failed)) in (1..).step_by(2).zip(table) {
        let before = world.front.counters().proposals_failed();
        world.send(client, &call(stream, "/etcdserverpb.KV/Put", &[0x0a, 1, b'a']));
        let put = world.front.poll_request().expect("the sequencer gets it");
        if leaves {
            world.send(client, &raw_frame(kind::RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
        }
        world.front.handle_reply(FromSequencer::new(put.ticket, reply), &world.view);
        world.settle();
        assert_eq!(world.front.counters().proposals_failed() - before, failed, "stream {stream}");
    }
}

#[test]
fn only_a_sole_voter_rejects_a_put_from_its_own_view_of_the_alarms() {
    for is_sole_voter in [true, false] {
        let mut world = World::new(usize::MAX);
        world.view.local_read_ok = is_sole_voter;
        world.view.alarms = Alarms::new(vec![AlarmMember { member_id: 2, alarm: alarm::NO_SPACE }]);
        let client = world.connect();
        let put = PutRequest { key: "k".into(), ..PutRequest::default() };
        world.send(client, &call(1, "/etcdserverpb.KV/Put", &encode(&put)));
        assert_eq!(world.ended(client) == [1], is_sole_voter);
        assert_eq!(world.front.poll_request().is_none(), is_sole_voter);
    }
}

/// A read-only transaction that waits long and then fails is reported as slow, although it has no response
/// message.
#[test]
fn a_slow_read_only_transaction_may_fail() {
    let mut world = World::new(1 << 20);
    world.front = ClientFrontend::new(config());
    world.view.settings.slow_request = Duration::from_secs(1);
    world.view.local_read_ok = false;
    let client = world.connect();
    let range = RangeRequest { key: "small".into(), ..RangeRequest::default() };
    let txn = TxnRequest { success: vec![RequestOp::Range(range)], ..TxnRequest::default() };
    let fields = request::fields("/etcdserverpb.KV/Txn", "localhost");
    let request = [headers(1, false, &fields), data(1, true, &framed(&encode(&txn)))].concat();
    world.send(client, &request);
    let waiting = world.front.poll_request().expect("others are to say who leads");
    world.now = world.now + Duration::from_secs(7);
    world.front.set_time(world.now);
    let reply = FromSequencer::new(waiting.ticket, SequencerReply::Rejected(RequestRejection::TimedOut));
    world.front.handle_reply(reply, &world.view);
    world.settle();
    let responses = frames(&world.sent[&client].0).iter().filter(|frame| frame.ends_stream()).count();
    let slow = world.front.context.recorder.slow_log.poll(world.now).expect("it was slow");
    assert_eq!((responses, slow.rpc, slow.took), (1, Rpc::Txn, Duration::from_secs(7)));
}

/// When the shard's memory is exhausted, connections that hold much of it get no new streams. They are closed
/// after half a minute if they neither read responses nor complete requests. The others are still served.
#[test]
fn connections_that_hold_much_pay_when_memory_is_short() {
    let mut world = World::new(100_000);
    let (greedy, slow, good) = (world.connect(), world.connect(), world.connect());
    // As much as the window allows is sent, and the rest waits.
    world.get(slow, 1, b"large");
    for stream in [1, 3] {
        world.send(greedy, &half_put(stream));
    }
    assert!(world.front.gauges().held_bytes > 100_000);
    world.get(greedy, 5, b"small");
    assert_eq!((world.resets(greedy), world.reached(ClientLimit::Memory)), (vec![5], 1));
    world.get(good, 1, b"small");
    world.wait(limits::shard::STALLED_SECONDS_UNDER_MEMORY_PRESSURE - 1);
    assert!(!world.is_closed(greedy) && !world.is_closed(slow), "they have their time");
    world.wait(2 + 2 * limits::shard::STALL_CHECK_SECONDS);
    assert!(world.is_closed(greedy) && world.is_closed(slow) && !world.is_closed(good));
    assert_eq!(world.reached(ClientLimit::Stalled), 2);
    assert!(world.front.gauges().held_bytes < 50_000, "its memory is free");
    world.get(good, 3, b"small");
    let responses = frames(&world.sent[&good].0).iter().filter(|frame| frame.ends_stream()).count();
    assert_eq!((world.resets(good), responses), (vec![], 2), "no request of it was refused");
}

#[test]
fn the_buffers_of_other_shards_count_but_spare_probes() {
    for (elsewhere, serves, is_rejected) in [
        (0, ListenerRole::Clients, false),
        (2 << 20, ListenerRole::Clients, true),
        (2 << 20, ListenerRole::Metrics, false),
    ] {
        let mut world = World::new(0);
        let config = &mut world.front.context.config;
        (config.shards, config.listeners) = (1 << 20, vec![serves]);
        config.held_bytes.store(elsewhere, std::sync::atomic::Ordering::Relaxed);
        world.front.context.memory = memory::MemoryLedger::new(config, 1 << 20);

        let client = world.connect();
        world.send(client, &shares::open_stream(1, "/etcdserverpb.KV/Range", &[]));
        world.get(client, 3, b"small");
        assert_eq!(world.reached(ClientLimit::Memory) > 0, is_rejected, "{elsewhere} {serves:?}");
    }
}

#[test]
fn the_bound_of_a_member_fits_its_container_and_its_longest_request() {
    for (limit_mib, body_mib, held_mib) in [(4_096, 4, 512), (128, 4, 64), (4_096, 800, 800)] {
        let mut config = FrontConfig { memory_limit: limit_mib << 20, ..config() };
        config.session.http_body_bytes_max = body_mib << 20;
        assert_eq!(config.held_bytes_max(), held_mib << 20);
    }
    let mut world = World {
        front: ClientFrontend::new(FrontConfig { memory_limit: 16 << 20, ..config() }),
        ..World::new(0)
    };
    let client = world.connect();
    (0..400).for_each(|put| world.send(client, &half_put(1 + 2 * put)));
    assert!(world.reached(ClientLimit::Memory) > 0 && world.front.gauges().held_bytes < 9 << 20);
}

/// A client that sends something now and then is not disconnected because of its incomplete requests.
#[test]
fn a_client_that_sends_something_is_not_stalled() {
    let mut world = World::new(10_000);
    let slow = world.connect();
    world.send(slow, &half_put(1));
    for _ in 0..20 {
        world.wait(limits::shard::STALL_CHECK_SECONDS);
        world.send(slow, &window_update(0, 1));
    }
    assert!(world.front.gauges().held_bytes > 10_000 && !world.is_closed(slow));
}

/// Unsent values share the key space's memory, so many unread lists do not exhaust it.
#[test]
fn values_that_wait_take_no_memory_of_their_own() {
    let mut world = World::new(1 << 20);
    let slow = world.connect();
    (0..10).for_each(|number| world.get(slow, 1 + 2 * number, b"large"));
    assert!(world.front.queues().session.unsent_bytes > 1 << 20);
    assert!(world.front.gauges().held_bytes < 100_000, "{} bytes", world.front.gauges().held_bytes);
    let good = world.connect();
    world.get(good, 1, b"small");
    assert_eq!(
        (world.resets(good), world.resets(slow), world.reached(ClientLimit::Memory)),
        (vec![], vec![], 0)
    );
}

#[test]
fn a_stop_keeps_the_socket_of_a_client_that_still_reads() {
    let mut world = World::new(usize::MAX);
    let [idle, silent, reading] = [(); 3].map(|()| world.connect());
    for key in [silent, reading] {
        world.get(key, 1, b"large");
        world.send(key, &[window_update(0, 2 << 20), window_update(1, 2 << 20)].concat());
        assert_eq!(world.ended(key), [1]);
    }
    world.front.drain(true, world.now);
    world.settle();
    for closed in [[true, false, false], [true, true, false], [true, true, false]] {
        world.now = world.now + Duration::from_millis(600);
        world.settle();
        world.send(reading, &window_update(0, 1));
        assert_eq!([idle, silent, reading].map(|key| world.is_closed(key)), closed);
    }
    world.wait(1);
    assert!(world.is_closed(reading));

    // The shard does not wait for a client that has closed its side.
    let gone = world.connect();
    world.get(gone, 1, b"large");
    world.front.handle_bytes(
        gone,
        &[window_update(0, 2 << 20), window_update(1, 2 << 20)].concat(),
        &world.view,
        world.now,
    );
    assert!(!world.front.handle_closed(gone, false, &world.view, world.now));
    world.settle();
    assert!(world.is_closed(gone));
}

/// Without memory pressure, a client may leave a stream unread and keep its others.
#[test]
fn stalled_clients_stay_when_there_is_memory() {
    let mut world = World::new(limits::shard::HELD_BYTES_MAX);
    let slow = world.connect();
    world.get(slow, 1, b"large");
    world.wait(1_000);
    assert!(world.front.queues().session.unsent_bytes > 0 && !world.is_closed(slow));
    assert_eq!((world.reached(ClientLimit::Stalled), world.reached(ClientLimit::Memory)), (0, 0));
}

/// A gRPC message.
fn framed(message: &[u8]) -> Vec<u8> {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

/// A request to watch the key `hot`, whose stream stays open.
fn watch(stream: u32) -> Vec<u8> {
    let fields = request::fields("/etcdserverpb.Watch/Watch", "localhost");
    let create = framed(b"\x0a\x05\x0a\x03hot");
    [headers(stream, false, &fields), data(stream, false, &create)].concat()
}

/// A client that does not read its keepalive responses can't send unlimited keepalives. Once it reads, it gets all
/// responses.
#[test]
fn keepalives_wait_until_responses_are_taken() {
    const MESSAGES: usize = 2_000;
    let mut world = World::new(limits::shard::HELD_BYTES_MAX);
    let client = world.connect();
    world.send(client, &hello(&[(4, 0)])[24..]);
    let fields = request::fields("/etcdserverpb.Lease/LeaseKeepAlive", "localhost");
    world.send(client, &headers(1, false, &fields));
    let messages = framed(b"\x08\x01").repeat(MESSAGES);
    let (mut window, mut requested) = (65_535, 0);
    for _ in 0..200 {
        if window >= messages.len() {
            world.send(client, &data(1, false, &messages));
            window -= messages.len();
            requested += MESSAGES;
        }
        world.respond_to_requests();
        window += world.take_windows(client, 1);
    }
    assert!(window < messages.len() && requested < 30 * MESSAGES, "it was held back after {requested}");
    let unsent = world.front.queues().session.unsent_bytes;
    assert!(unsent < 2 * limits::request::UNREAD_RESPONSES_BYTES_MAX, "{unsent} bytes wait for it");
    world.send(client, &[window_update(0, 1 << 30), window_update(1, 1 << 30)].concat());
    for _ in 0..10 {
        world.respond_to_requests();
    }
    let sent = frames(&world.sent[&client].0);
    let responded: usize = sent
        .iter()
        .filter(|frame| frame.kind == kind::DATA && frame.stream == 1)
        .map(|frame| frame.payload.len())
        .sum();
    let each = responded / requested;
    assert!((10..60).contains(&each) && responded == each * requested, "{responded} bytes for {requested}");
    window += world.take_windows(client, 1);
    assert!(window >= messages.len(), "it may go on: {window}");
}

/// If a lease was revoked at a revision, no response may claim that it was alive at that revision.
#[test]
fn a_keepalive_gets_a_response_with_the_revision_from_before_the_renewal() {
    let mut world = World::new(limits::shard::HELD_BYTES_MAX);
    let client = world.connect();
    let fields = request::fields("/etcdserverpb.Lease/LeaseKeepAlive", "localhost");
    world.send(client, &[headers(1, false, &fields), data(1, false, &framed(&[0x08, 5]))].concat());
    let revision = world.view.kv.revision();
    let mut store = Store::new(1);
    for _ in 0..9 {
        store.put(b"later", b"", 0);
        store.end_txn();
    }
    world.view = view(&mut store);
    assert!(world.view.kv.revision() > revision);
    world.respond_to_requests();
    let header = ResponseHeader { cluster_id: 1, member_id: 2, revision, raft_term: 1 };
    let response = framed(&encode(&LeaseKeepAliveResponse { header, id: 5, ttl: 5 }));
    let responses = frames(&world.sent[&client].0).into_iter().filter(|frame| frame.kind == kind::DATA);
    assert_eq!(responses.map(|frame| frame.payload.to_vec()).collect::<Vec<_>>(), [response]);
}

/// Drains the output of all connections, like sockets that never block, and appends each stream's DATA to
/// `received`.
fn take_sent(front: &mut ClientFrontend, view: &View, now: Monotonic, received: &mut BTreeMap<u32, Vec<u8>>) {
    let mut transmit = Transmit::new(limits::shard::SEND_BYTES_MAX, limits::shard::SEND_PIECES_MAX);
    while let Some(outgoing) = front.poll_outgoing(&mut transmit, &mut usize::MAX.clone()) {
        let ConnectionAction::Send(key) = outgoing else { continue };
        let (copied, parts) = transmit.take();
        let parts = parts.map(|part| match part {
            session::TransmitPart::Copied(range) => copied[range].to_vec(),
            session::TransmitPart::Piece(piece) => piece.as_slice().to_vec(),
        });
        let bytes = parts.collect::<Vec<_>>().concat();
        for frame in frames(&bytes).into_iter().filter(|frame| frame.kind == 0) {
            received.entry(frame.stream).or_default().extend(frame.payload);
        }
        front.handle_sent(key, view, now);
    }
}

/// Watch streams whose clients open no window stay within their limit, in the hub and in the session. When the
/// window opens, each gets everything that it missed, once and in order.
#[test]
fn stalled_watch_streams_hold_their_bound_and_miss_nothing() {
    const STREAMS: u32 = 50;
    const PUTS: u64 = 400;
    let now = Monotonic(1_000_000_000);
    let (mut front, mut keys, mut store) = (front(), Slab::default(), Store::new(1));
    let connection = keys.insert(());
    front.handle_accepted(connection, 0, RemotePeer::default(), now);
    let mut view_now = view(&mut store);
    // The client's stream windows are zero, and its connection window is large.
    let preface = [hello(&[(4, 0)]), window_update(0, 1 << 30)].concat();
    front.handle_bytes(connection, &preface, &view_now, now);
    let mut received = BTreeMap::new();
    for stream in (0..STREAMS).map(|number| 1 + 2 * number) {
        front.handle_bytes(connection, &watch(stream), &view_now, now);
        take_sent(&mut front, &view_now, now, &mut received);
    }
    let each = limits::watch::STALLED_QUEUE_BYTES + limits::watch::STALLED_QUEUE_BYTES_PER_WATCH;
    let message_bytes = 512;
    let in_hub = each.max(limits::watch::STALLED_QUEUE_MESSAGES * message_bytes);
    for number in 0..PUTS {
        store.put(b"hot", format!("{number:0256}").as_bytes(), 0);
        store.end_txn();
        view_now = view(&mut store);
        while turn(&mut front, &view_now, now) {}
        take_sent(&mut front, &view_now, now, &mut received);
        let queues = front.queues();
        assert!(queues.watch_bytes <= in_hub, "{} bytes of a stream in the hub", queues.watch_bytes);
        let copies = STREAMS as usize * (each / 2 / REFILL_PARTS + message_bytes);
        let unsent = queues.session.unsent_bytes;
        assert!(unsent <= copies, "{unsent} bytes in the session, {copies} are allowed");
    }
    assert!(received.values().all(Vec::is_empty), "no window, no data");
    let counts = front.gauges().watch;
    assert_eq!((counts.slow_watchers, counts.became_unsynced), (STREAMS as usize, u64::from(STREAMS)));
    for stream in (0..STREAMS).map(|number| 1 + 2 * number) {
        front.handle_bytes(connection, &window_update(stream, 1 << 30), &view_now, now);
    }
    for _ in 0..100 {
        while turn(&mut front, &view_now, now) {}
        take_sent(&mut front, &view_now, now, &mut received);
    }
    assert_eq!(received.len(), STREAMS as usize);
    for data in received.values() {
        // Each value is its number, with zeros before it.
        let (text, zeros) = (String::from_utf8_lossy(data), "0".repeat(250));
        let numbers = text.split(&zeros).skip(1).map(|rest| rest[..6].parse::<u64>());
        assert!(numbers.eq((0..PUTS).map(Ok)), "each event once, in order");
    }
    assert_eq!(front.gauges().watch.slow_watchers, 0);
}

#[test]
fn without_a_leader_streams_end_that_want_one() {
    let mut world = World::new(limits::shard::HELD_BYTES_MAX);
    let client = world.connect();
    let wants =
        [&request::fields("/etcdserverpb.Watch/Watch", "localhost")[..], &[("hasleader", "true")]].concat();
    world.send(client, &[headers(1, false, &wants), watch(3)].concat());
    world.hear_of(0);
    world.wait(2);
    world.hear_of(2);
    world.wait(1);
    world.hear_of(0);
    world.wait(2);
    assert!(world.ended(client).is_empty());
    world.wait(2);
    assert_eq!(world.ended(client), [1]);
}

/// The clients of a dead leader connect to the other members before those have elected a new one.
#[test]
fn without_a_leader_new_requests_wait_for_one_election() {
    let mut world = World::new(limits::shard::HELD_BYTES_MAX);
    let client = world.connect();
    let request = |stream, path, message: &[u8], ends| {
        let fields = [&request::fields(path, "localhost")[..], &[("hasleader", "true")]].concat();
        [headers(stream, false, &fields), data(stream, ends, &framed(message))].concat()
    };
    let get = |stream| request(stream, "/etcdserverpb.KV/Range", b"\x0a\x05small", true);
    let watch = |stream| request(stream, "/etcdserverpb.Watch/Watch", b"\x0a\x05\x0a\x03hot", false);
    world.hear_of(0);
    world.send(client, &[get(1), watch(3), get(5)].concat());
    world.get(client, 7, b"small");
    assert_eq!(world.ended(client), [7], "it wants no leader");
    world.send(client, &raw_frame(kind::RST_STREAM, 0, 5, &8_u32.to_be_bytes()));
    world.hear_of(2);
    assert_eq!(world.ended(client), [7, 1], "it has waited, and the watch goes on");
    world.hear_of(0);
    world.send(client, &get(9));
    world.wait(1);
    assert_eq!(world.ended(client), [7, 1, 9], "the watch has more time");
    world.send(client, &[get(11), watch(13)].concat());
    assert_eq!(world.ended(client)[3..], [11, 13], "these are refused at once");
    world.wait(2);
    assert_eq!(world.ended(client)[5..], [3]);
    let rejected = world.front.counters().rpcs()[Rpc::Range as usize].handled[Code::Unavailable as usize];
    assert_eq!((rejected, world.front.context.calls.len()), (2, 0));
}

#[test]
fn watches_leave_a_member_that_is_left_behind() {
    let mut world = World::new(limits::shard::HELD_BYTES_MAX);
    let client = world.connect();
    world.send(client, &watch(1));
    world.view.availability = Condition::LeftBehind.into();
    world.settle();
    assert!(world.ended(client).is_empty());
    world.wait(4);
    assert_eq!(world.ended(client), [1]);
    world.send(client, &watch(3));
    assert_eq!(world.ended(client), [1, 3], "it is refused");
}

#[test]
fn a_superseded_member_ends_watches_and_rejects_new_ones_at_once() {
    let mut world = World::new(limits::shard::HELD_BYTES_MAX);
    let client = world.connect();
    world.send(client, &watch(1));
    world.view.availability = Condition::Superseded.into();
    world.settle();
    assert_eq!(world.ended(client), [1]);
    world.send(client, &watch(3));
    assert_eq!(world.ended(client), [1, 3]);
    world.view.availability = Availability::default();
    world.send(client, &watch(5));
    assert_eq!(world.ended(client), [1, 3]);
}

/// A watch beyond the member's limit is rejected, and counted in the metrics.
#[test]
fn watches_beyond_the_bound_are_counted() {
    let now = Monotonic(1_000_000_000);
    let (mut front, mut keys, mut store) = (front(), Slab::default(), Store::new(1));
    front.set_watches_elsewhere(limits::watch::WATCHES_MAX - 1);
    let connection = keys.insert(());
    front.handle_accepted(connection, 0, RemotePeer::default(), now);
    let view = view(&mut store);
    front.handle_bytes(connection, &hello(&[]), &view, now);
    let mut received = BTreeMap::new();
    for (stream, rejected) in [(1, 0), (3, 1), (5, 2)] {
        front.handle_bytes(connection, &watch(stream), &view, now);
        take_sent(&mut front, &view, now, &mut received);
        assert_eq!(front.counters().bounds_reached()[ClientLimit::Watches as usize], rejected);
    }
    let text = |stream| String::from_utf8_lossy(&received[&stream]).into_owned();
    assert!(!text(1).contains("too many"));
    assert!(text(5).contains("etcdserver: too many watches on the member"));
    assert_eq!(front.gauges().watch.watchers, 1);
}

/// A client of a key space of a thousand keys. Its windows are closed until [`Lister::open_windows`].
struct Lister {
    front: ClientFrontend,
    view: View,
    connection: SlabKey,
    now: Monotonic,
    received: BTreeMap<u32, Vec<u8>>,
}

const LISTED: usize = 1_000;

impl Lister {
    fn new() -> Lister {
        let mut store = Store::new(1);
        for key in 0..LISTED {
            store.put(format!("k{key:06}").as_bytes(), b"v", 0);
        }
        store.end_txn();
        let (view, mut front, now) = (view(&mut store), front(), Monotonic(1_000_000_000));
        let connection = Slab::default().insert(());
        front.handle_accepted(connection, 0, RemotePeer::default(), now);
        front.handle_bytes(connection, &hello(&[(4, 0)]), &view, now);
        Lister { front, view, connection, now, received: BTreeMap::new() }
    }

    fn send(&mut self, bytes: &[u8]) {
        self.front.handle_bytes(self.connection, bytes, &self.view, self.now);
    }

    fn list(&mut self, stream: u32) {
        self.send(&request(stream, "/etcdserverpb.KV/Range", [b"k", b"l"], 0));
        self.turn();
    }

    fn turn(&mut self) {
        turn(&mut self.front, &self.view, self.now);
        take_sent(&mut self.front, &self.view, self.now, &mut self.received);
    }

    /// The bytes that the account holds for long responses and for requests that wait for them.
    fn kept(&mut self) -> usize {
        self.held(MemoryPurpose::LongResponses) + self.held(MemoryPurpose::LongRequests)
    }

    fn held(&mut self, purpose: MemoryPurpose) -> usize {
        let account = self.front.connections.get_mut(self.connection).expect("is there").session.account();
        account.expect("it speaks HTTP/2").held(purpose)
    }

    fn is_making(&mut self) -> bool {
        self.front.connections.get_mut(self.connection).expect("is there").long_responses.is_building()
    }

    fn completed(&self) -> u64 {
        self.front.counters().rpcs()[Rpc::Range as usize].handled[0]
    }

    fn open_windows(&mut self) {
        let settings = raw_frame(kind::SETTINGS, 0, 0, &[0, 4, 0x3f, 0, 0, 0]);
        self.send(&[settings, window_update(0, 1 << 30)].concat());
    }

    fn whole_responses(&self) -> usize {
        self.received.values().filter(|bytes| bytes.len() > 10 * LISTED).count()
    }
}

/// In a large store, the gets that arrive together are looked up together.
#[test]
fn gets_that_arrive_together_get_responses_like_single_ones() {
    let mut store = Store::new(1);
    for key in 0..20_000 {
        store.put(format!("k{key:06}.long").as_bytes(), format!("of {key}").as_bytes(), 0);
    }
    store.end_txn();
    store.delete(b"k010002.long");
    store.end_txn();
    // The first and the last leaf skip no common bytes, so that their keys are not found ahead.
    let keys = ["k010001.long", "k010001.lone", "k010002.long", "k000007.long", "z", "k015007.long"];
    let gets = (1..).step_by(2).zip(keys);
    let gets: Vec<_> = gets
        .map(|(id, key)| {
            call(id, "/etcdserverpb.KV/Range", &[&[0x0a, key.len() as u8], key.as_bytes()].concat())
        })
        .collect();
    let new_lister = |store: &mut Store| {
        let mut lister = Lister { view: view(store), ..Lister::new() };
        lister.open_windows();
        lister
    };
    let (mut together, mut single) = (new_lister(&mut store), new_lister(&mut store));
    together.send(&gets.concat());
    gets.iter().for_each(|get| single.send(get));
    [&mut together, &mut single].into_iter().for_each(Lister::turn);
    assert_eq!(together.received, single.received);
    assert_eq!(
        together.received.values().filter(|response| response.windows(3).any(|part| part == b"of ")).count(),
        3
    );

    // The early lookups of gets that wait for ReadIndex are stale by the time they run.
    let mut waiting = new_lister(&mut store);
    waiting.view.local_read_ok = false;
    waiting.send(&gets.concat());
    store.put(b"k010001.long", b"newer", 0);
    store.end_txn();
    let ticket = waiting.front.poll_request().expect("the first get waits").ticket;
    waiting.front.handle_reply(FromSequencer::new(ticket, SequencerReply::ReadIndex), &view(&mut store));
    waiting.turn();
    assert!(waiting.received[&1].windows(5).any(|part| part == b"newer"));
}

/// A long response that becomes ready after its client has cancelled holds nothing: no event would ever end it.
#[test]
fn a_long_response_for_nobody_is_dropped() {
    let mut lister = Lister::new();
    lister.view.local_read_ok = false;
    lister.list(1);
    let requested = lister.front.poll_request().expect("the read waits for ReadIndex");
    lister.send(&raw_frame(kind::RST_STREAM, 0, 1, &8_u32.to_be_bytes()));
    lister.front.handle_reply(FromSequencer::new(requested.ticket, SequencerReply::ReadIndex), &lister.view);
    while lister.front.is_reading() {
        lister.turn();
    }
    assert_eq!((lister.front.context.calls.len(), lister.kept()), (0, 0));
}

/// Lists hold records until the client reads them. If together they hold too much, they run one after another.
#[test]
fn lists_that_nobody_takes_wait_and_short_reads_do_not() {
    const LISTS: u32 = 400;
    let mut lister = Lister::new();
    (0..LISTS).for_each(|list| lister.list(2 * list + 1));
    let kept = lister.held(MemoryPurpose::LongResponses);
    let (max, one) =
        (limits::account::RESPONSES_BYTES_MAX / 2, LISTED * 2 * size_of::<etchd_store::mvcc::RecordRef>());
    let waiting = |front: &ClientFrontend| {
        front.context.calls.iter().filter(|(_, call)| matches!(call.state, CallState::Waiting { .. })).count()
    };
    assert!((max / 4..max + one).contains(&kept), "{kept}");
    assert!(waiting(&lister.front) > LISTS as usize / 2, "{}", waiting(&lister.front));
    let responded = lister.completed();
    lister.send(&request(2 * LISTS + 1, "/etcdserverpb.KV/Range", [b"k000007", b""], 0));
    lister.turn();
    assert_eq!(lister.completed(), responded + 1, "a short one does not wait");
    // The client cancels some of the lists, both running and waiting ones.
    for list in [0, 1, LISTS - 1] {
        lister.send(&raw_frame(kind::RST_STREAM, 0, 2 * list + 1, &8_u32.to_be_bytes()));
    }
    lister.open_windows();
    for _ in 0..100 * LISTS {
        lister.turn();
    }
    assert_eq!(lister.whole_responses(), LISTS as usize - 3);
    assert_eq!((lister.kept(), lister.is_making(), lister.front.context.calls.len()), (0, false, 0));
}

/// If too many lists wait, the session does not decode further requests. None of them is lost.
#[test]
fn where_too_many_lists_wait_all_requests_do() {
    const LISTS: u32 = 2_000;
    let mut lister = Lister::new();
    (0..LISTS).for_each(|list| lister.list(2 * list + 1));
    let max = limits::account::RESPONSES_BYTES_MAX;
    assert!(lister.kept() < max + LISTED * 100);
    assert!(lister.front.context.calls.len() < LISTS as usize, "{}", lister.front.context.calls.len());
    let responded = lister.completed();
    lister.send(&request(2 * LISTS + 1, "/etcdserverpb.KV/Range", [b"k000007", b""], 0));
    lister.turn();
    assert_eq!(lister.completed(), responded);
    lister.open_windows();
    for _ in 0..100 * LISTS {
        lister.turn();
    }
    assert_eq!((lister.whole_responses(), lister.completed()), (LISTS as usize, u64::from(LISTS) + 1));
    assert_eq!((lister.kept(), lister.front.context.calls.len()), (0, 0));
}

/// A proposal that is lost with its leader gets its reply late, so other requests wait for it only for a limited
/// time.
#[test]
fn a_transaction_without_a_response_holds_others_up_for_a_second() {
    let mut world = World::new(usize::MAX);
    let client = world.connect();
    let list = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    let txn =
        TxnRequest { success: vec![RequestOp::Range(list), RequestOp::Put(put)], ..TxnRequest::default() };
    for stream in [1, 3, 5] {
        world.send(client, &call(stream, "/etcdserverpb.KV/Txn", &encode(&txn)));
    }
    for _ in 0..3 {
        assert!(world.front.poll_request().is_some() && world.front.poll_request().is_none());
        world.wait(1);
    }
    assert!(world.front.poll_request().is_none());
}

/// The reply to a transaction arrives together with other replies, which must not wait for its response to be
/// encoded.
#[test]
fn the_long_response_of_a_transaction_is_made_in_later_turns() {
    let mut lister = Lister::new();
    lister.open_windows();
    let list = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
    let lists = TxnRequest { success: vec![RequestOp::Range(list); 10], ..TxnRequest::default() };
    let put = RequestOp::Put(PutRequest { key: "p".into(), ..PutRequest::default() });
    let txn = TxnRequest { failure: vec![put], ..lists.clone() };
    lister.send(&call(1, "/etcdserverpb.KV/Txn", &encode(&txn)));
    let ticket = lister.front.poll_request().expect("it is proposed").ticket;
    let kv = &lister.view.kv;
    let mut state = ReadState { view: kv, revision: kv.revision(), compact_revision: kv.compact_revision() };
    let SliceStep::Done(Ok(response)) = TxnRun::new(lists).step(&mut state, &mut WorkBudget::new(u32::MAX))
    else {
        panic!("the lists are read");
    };
    lister.front.handle_reply(
        FromSequencer::new(ticket, SequencerReply::Applied(ApplyOutcome::Txn(response))),
        &lister.view,
    );
    let mut turns = 0;
    while lister.front.is_reading() {
        lister.turn();
        turns += 1;
    }
    assert_eq!(lister.whole_responses(), 1);
    assert!(turns > 10 * LISTED / limits::slice::RANGE_UNITS as usize, "it took only {turns} turns");
}

/// The requests of one connection get a part of a turn, and the rest of them continue in the next one.
#[test]
fn requests_of_one_connection_give_way() {
    const GETS: u32 = 3_000;
    let mut lister = Lister::new();
    lister.open_windows();
    let gets = (0..GETS).map(|get| request(2 * get + 1, "/etcdserverpb.KV/Range", [b"k000007", b""], 0));
    lister.send(&gets.collect::<Vec<_>>().concat());
    let part = |units: u32| u64::from(units / limits::slice::EVENT_UNITS);
    let first = lister.completed();
    assert!((1..=part(limits::slice::EVENTS_UNITS)).contains(&first), "{first}");
    assert!(lister.front.has_bulk());
    // The completion of each send is an opportunity to receive more.
    for _ in 0..2 {
        lister.turn();
    }
    let later = lister.completed() - first;
    assert!(later <= 2 * part(limits::slice::EVENTS_UNITS_PER_TURN), "{later}");
    while lister.front.has_bulk() {
        lister.turn();
    }
    assert_eq!(lister.completed(), u64::from(GETS));
}

/// Pending input is handled before more is received. A client that sends requests faster than they are served hits
/// the stream limit, and the pending input does not grow with each opportunity to receive more.
#[test]
fn input_that_waits_is_taken_before_more_is_received() {
    const HASHES: u32 = 400;
    let mut lister = Lister::new();
    let (mut is_paused, mut stream, mut held) = (false, 1, 0);
    for _ in 0..2_000 {
        // A read from a socket returns this many bytes at once.
        if !is_paused {
            let hashes = (0..HASHES)
                .map(|hash| request(stream + 2 * hash, "/etcdserverpb.Maintenance/HashKV", [b"", b""], 0));
            lister.send(&hashes.collect::<Vec<_>>().concat());
            stream += 2 * HASHES;
        }
        lister.front.turn(&lister.view, lister.now);
        // Reads continue while bytes are being sent.
        let mut sends = 0;
        for _ in 0..3 {
            let mut transmit = Transmit::new(limits::shard::SEND_BYTES_MAX, limits::shard::SEND_PIECES_MAX);
            while let Some(outgoing) = lister.front.poll_outgoing(&mut transmit, &mut usize::MAX.clone()) {
                match outgoing {
                    ConnectionAction::Send(_) => sends += 1,
                    ConnectionAction::PauseReceive(_) => is_paused = true,
                    ConnectionAction::ResumeReceive(_) => is_paused = false,
                    ConnectionAction::Close(_) => unreachable!("it is refused, not cut"),
                }
                transmit.take();
            }
            lister.front.read(&lister.view);
        }
        for _ in 0..sends {
            lister.front.handle_sent(lister.connection, &lister.view, lister.now);
        }
        held = held.max(lister.front.gauges().held_bytes);
    }
    assert!(
        lister.front.counters().bounds_reached()[ClientLimit::Streams as usize] > 100,
        "it asks for too much"
    );
    assert!(held < 8 << 20, "{held}");
}
