//! Tests of the shares of clients, of their limits, and of what is recorded about their requests.

use super::*;
use etchd_consensus::peers::LeaseLeft;
use etchd_sequencer::node::{AccessLogSettings, StageTimes};
use etchd_state::usage::ReportWindow;
use etchd_stdx::limits::request::PROPOSALS_OUTSTANDING_MAX;
use etchd_stdx::limits::shares::{
    APPLY_UNITS_MAX, SHARED_APPLY_UNITS_MAX, TURN_UNITS, TURNS_WITHOUT_READS_MAX, WINDOW_PROPOSALS_MIN,
};

pub(super) const PUT: &str = "/etcdserverpb.KV/Put";
pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";

/// `count` calls for one key, on the streams from `first` on.
pub(super) fn calls(path: &str, key: &[u8], first: u32, count: u32) -> Vec<u8> {
    (0..count).flat_map(|nth| request(first + 2 * nth, path, [key, b""], 0)).collect()
}

pub(super) fn open_stream(stream: u32, path: &str, messages: &[&[u8]]) -> Vec<u8> {
    let messages = messages.iter().flat_map(|message| data(stream, false, &framed(message)));
    headers(stream, false, &request::fields(path, "localhost")).into_iter().chain(messages).collect()
}

impl World {
    pub(super) fn connect_from(&mut self, address: &str) -> SlabKey {
        let key = self.keys.insert(());
        let peer = RemotePeer { address: Some(address.into()), ..RemotePeer::default() };
        self.front.handle_accepted(key, 0, peer, self.now);
        self.sent.insert(key, (Vec::new(), false));
        self.send(key, &hello(&[]));
        key
    }

    pub(super) fn report(&mut self) {
        self.front.report_usage(0, Duration::from_millis(1), LogLoad::default(), &self.view, self.now);
    }

    /// Runs enough turns for all requests that may proceed, and returns those for the sequencer.
    pub(super) fn requested(&mut self) -> Vec<ToSequencer> {
        (0..100).for_each(|_| self.settle());
        std::iter::from_fn(|| self.front.poll_request()).collect()
    }

    fn apply(&mut self, puts: Vec<ToSequencer>) {
        for put in puts {
            let reply = SequencerReply::Applied(ApplyOutcome::Put { revision: 9, previous: None });
            self.front.handle_reply(FromSequencer::new(put.ticket, reply), &self.view);
        }
    }

    /// Lets these connections write once, so that their clients count as active.
    fn introduce(&mut self, connections: &[SlabKey]) {
        connections.iter().for_each(|connection| self.send(*connection, &calls(PUT, b"k", 1, 1)));
        let puts = self.requested();
        self.apply(puts);
        self.report();
    }

    pub(super) fn handled(&self, rpc: Rpc, code: Code) -> u64 {
        self.front.counters().rpcs()[rpc as usize].handled[code as usize]
    }
}

#[test]
fn a_client_that_is_alone_gets_most_credits_and_leaves_some_for_another() {
    let mut world = World::new(usize::MAX);
    for _ in 0..5 {
        let greedy = world.connect_from("greedy");
        world.send(greedy, &calls(PUT, b"k", 1, 1_000));
    }
    assert_eq!(world.requested().len(), PROPOSALS_OUTSTANDING_MAX / 8 * 7);
    assert!(!world.front.has_bulk(), "the loop sleeps while the client waits");
    let modest = world.connect_from("modest");
    world.send(modest, &calls(PUT, b"k", 1, 3));
    assert_eq!(world.requested().len(), 3);
}

#[test]
fn a_flood_of_keepalives_leaves_space_for_another_client() {
    let keepalives = open_stream(1, "/etcdserverpb.Lease/LeaseKeepAlive", &[&b"\x08\x07"[..]; 100]);
    let most = PROPOSALS_OUTSTANDING_MAX / 16 * 15;
    let mut world = World::new(usize::MAX);
    for _ in 0..80 {
        let greedy = world.connect_from("greedy");
        world.send(greedy, &keepalives);
    }
    let requested = world.requested();
    assert_eq!(requested.len(), most);
    for ToSequencer { ticket, .. } in requested {
        world.front.handle_reply(FromSequencer::new(ticket, SequencerReply::Renewed(5)), &world.view);
    }
    assert!((1..=most).contains(&world.requested().len()), "the next ones follow");
    let modest = world.connect_from("modest");
    world.send(modest, &calls(PUT, b"k", 1, 3));
    assert_eq!(world.requested().len(), 3);
}

#[test]
fn a_writer_has_a_window_only_while_others_write() {
    for (other, on_other_member, expected) in [
        ("greedy", false, 300),
        ("modest", false, WINDOW_PROPOSALS_MIN),
        ("greedy", true, WINDOW_PROPOSALS_MIN),
    ] {
        let mut world = World::new(usize::MAX);
        world.view.others_wrote_at = on_other_member.then_some(world.now);
        let connections =
            [world.connect_from("greedy"), world.connect_from("greedy"), world.connect_from(other)];
        world.introduce(&connections);
        connections[..2].iter().for_each(|greedy| world.send(*greedy, &calls(PUT, b"k", 3, 150)));
        let puts = world.requested();
        assert_eq!(puts.len(), expected, "{other} {on_other_member}");
        world.apply(puts);
        assert_eq!(world.requested().len(), expected.min(300 - expected));
    }
}

#[test]
fn a_client_whose_writes_are_expensive_to_apply_has_few_in_flight_and_is_charged_for_them() {
    const AVERAGE: usize = SHARED_APPLY_UNITS_MAX / 2;
    for (other, expected) in [("greedy", APPLY_UNITS_MAX / AVERAGE), ("modest", 2)] {
        let mut world = World::new(usize::MAX);
        let [greedy, other] = ["greedy", other].map(|address| world.connect_from(address));
        world.introduce(&[greedy, other]);
        world.send(greedy, &calls(PUT, b"k", 3, 1));
        let reply = SequencerReply::Applied(ApplyOutcome::Put { revision: 9, previous: None });
        let reply = FromSequencer {
            units: 2 * AVERAGE as u32,
            ..FromSequencer::new(world.requested()[0].ticket, reply)
        };
        world.front.handle_reply(reply, &world.view);
        world.report();
        let report = world.front.context.config.usage_stats.report(ReportWindow::Now, 9, world.now);
        let greedy_row = report.clients.iter().find(|row| *row.name == *b"greedy").expect("it has written");
        assert!(greedy_row.nanoseconds > 1_000_000, "it has caused most of the millisecond");
        world.send(greedy, &calls(PUT, b"k", 5, 100));
        assert_eq!(world.requested().len(), expected);
    }
}

#[test]
fn the_work_of_applying_a_delete_or_a_transaction_counts_for_its_prefix() {
    const TXN: &str = "/etcdserverpb.KV/Txn";
    let delete = &b"\x0a\x05/d/e/"[..];
    let txn = [b"\x12\x09\x1a\x07", delete].concat();
    for (path, message) in [("/etcdserverpb.KV/DeleteRange", delete), (TXN, &txn)] {
        let mut world = World::new(usize::MAX);
        let client = world.connect_from("a");
        world.send(client, &calls(RANGE, b"/r/1", 1, 20));
        world.send(client, &call(41, path, message));
        let reply = FromSequencer::new(
            world.requested()[0].ticket,
            SequencerReply::Applied(ApplyOutcome::Put { revision: 9, previous: None }),
        );
        world.front.handle_reply(FromSequencer { units: 100_000, ..reply }, &world.view);
        world.report();
        let report = world.front.context.config.usage_stats.report(ReportWindow::Now, 9, world.now);
        let time_of = |prefix: &[u8]| {
            report.prefixes.iter().find(|row| *row.name == *prefix).map(|row| row.nanoseconds)
        };
        assert!(time_of(b"/d/e/") > time_of(b"/r/").map(|time| 100 * time), "{path}");
    }
}

#[test]
fn a_connection_requests_one_list_about_leases_at_a_time_and_its_client_is_charged_for_it() {
    let left = LeaseLeft { keys: vec![Bytes::new(); 5_000], ..LeaseLeft::default() };
    for (method, message, reply) in [
        ("LeaseLeases", &b""[..], SequencerReply::Leases(vec![1; 5_000])),
        ("LeaseTimeToLive", b"\x08\x07\x10\x01", SequencerReply::Remaining(Some(left))),
    ] {
        let mut world = World::new(usize::MAX);
        let [lister, other] = ["lister", "other"].map(|address| world.connect_from(address));
        world.send(other, &calls(RANGE, b"k", 1, 20));
        for stream in [1, 3, 5] {
            world.send(lister, &call(stream, &format!("/etcdserverpb.Lease/{method}"), message));
        }
        let [ToSequencer { ticket, .. }] = world.requested()[..] else {
            panic!("{method}: only one is asked")
        };
        world.front.handle_reply(FromSequencer::new(ticket, reply), &world.view);
        assert_eq!(world.requested().len(), 1, "{method}");
        world.report();
        let clients = world.front.context.config.usage_stats.report(ReportWindow::Now, 9, world.now).clients;
        assert!(
            clients[0].name == b"lister" && clients[0].nanoseconds > 10 * clients[1].nanoseconds,
            "{method}"
        );
    }
}

#[test]
fn keepalives_pass_their_own_clients_writes_and_so_do_deletes_during_an_alarm() {
    let mut world = World::new(usize::MAX);
    let [greedy, second, third, modest] =
        ["greedy", "greedy", "greedy", "modest"].map(|address| world.connect_from(address));
    world.introduce(&[greedy, modest]);
    world.send(greedy, &calls(PUT, b"k", 3, 200));
    assert_eq!(world.requested().len(), WINDOW_PROPOSALS_MIN);
    world.send(second, &open_stream(1, "/etcdserverpb.Lease/LeaseKeepAlive", &[b"\x08\x07"]));
    assert!(matches!(world.requested()[..], [ToSequencer { request: SequencerRequest::KeepAlive(7), .. }]));
    let delete = calls("/etcdserverpb.KV/DeleteRange", b"k", 3, 1);
    world.send(second, &delete);
    assert_eq!(world.requested().len(), 0);
    world.view.alarms = Alarms::new(vec![AlarmMember { member_id: 2, alarm: alarm::NO_SPACE }]);
    world.send(third, &delete);
    assert_eq!(world.requested().len(), 1);
}

#[test]
fn all_connections_of_a_client_share_its_part_of_a_turn() {
    let mut world = World::new(usize::MAX);
    let greedy: Vec<SlabKey> = (0..8).map(|_| world.connect_from("greedy")).collect();
    let modest = world.connect_from("modest");
    world.introduce(&[greedy[0], modest]);
    world.settle();
    for connection in &greedy {
        world.front.handle_bytes(*connection, &calls(RANGE, b"small", 3, 100), &world.view, world.now);
    }
    let before = world.handled(Rpc::Range, Code::Ok);
    assert!((1..=u64::from(TURN_UNITS / limits::slice::EVENT_UNITS)).contains(&before), "{before}");
    world.front.handle_bytes(modest, &calls(RANGE, b"small", 3, 1), &world.view, world.now);
    assert_eq!(world.handled(Rpc::Range, Code::Ok), before + 1);
    world.requested();
    assert_eq!(world.handled(Rpc::Range, Code::Ok), 801, "the others follow in later turns");
}

#[test]
fn short_responses_leave_in_turns_by_client() {
    let mut world = World::new(usize::MAX);
    let connections = ["greedy", "greedy", "greedy", "modest"].map(|address| world.connect_from(address));
    for connection in connections {
        world.front.handle_bytes(connection, &calls(RANGE, b"small", 1, 1), &world.view, world.now);
    }
    let order = connections.map(|_| {
        let mut transmit = Transmit::new(limits::shard::SEND_BYTES_MAX, limits::shard::SEND_PIECES_MAX);
        world.front.poll_outgoing(&mut transmit, &mut 0)
    });
    assert_eq!(order, [0, 3, 1, 2].map(|nth| Some(ConnectionAction::Send(connections[nth]))));
}

#[test]
fn long_reads_take_turns_by_client_and_are_not_starved_by_requests() {
    let mut store = Store::new(1);
    (0..3_000).for_each(|key| _ = store.put(format!("k/{key:04}").as_bytes(), b"", 0));
    store.end_txn();
    let mut world = World { view: view(&mut store), ..World::new(usize::MAX) };
    let connections: Vec<SlabKey> =
        (0..21).map(|nth| world.connect_from(if nth < 20 { "greedy" } else { "modest" })).collect();
    for connection in &connections {
        world.front.turn(&world.view, world.now);
        world.front.handle_bytes(*connection, &request(1, RANGE, [b"k", b"l"], 0), &world.view, world.now);
    }
    while world.front.context.calls.iter().count() == connections.len() {
        world.front.read(&world.view);
    }
    let is_reading = |connection: &&SlabKey| {
        world.front.context.calls.iter().any(|(_, call)| call.origin.connection == **connection)
    };
    assert_eq!(
        connections.iter().filter(is_reading).collect::<Vec<_>>(),
        connections[..20].iter().collect::<Vec<_>>()
    );
    world.front.handle_bytes(connections[20], &calls(RANGE, b"x", 3, 900), &world.view, world.now);
    let given_way = (0..).take_while(|_| world.front.should_skip_long_reads()).take(99).count();
    assert_eq!(given_way, TURNS_WITHOUT_READS_MAX as usize);
}

#[test]
fn limits_reject_what_is_over_them_and_spare_keepalives_and_other_clients() {
    let mut world = World::new(usize::MAX);
    world.view.settings.client_limits.requests_per_second = Some(4);
    let [first, second, other] = ["greedy", "greedy", "other"].map(|address| world.connect_from(address));
    [first, second, other]
        .into_iter()
        .for_each(|connection| world.send(connection, &calls(RANGE, b"small", 1, 3)));
    assert_eq!([Code::Ok, Code::ResourceExhausted].map(|code| world.handled(Rpc::Range, code)), [7, 2]);
    world.send(first, &open_stream(7, "/etcdserverpb.Lease/LeaseKeepAlive", &[b"\x08\x07"]));
    assert_eq!(world.requested().len(), 1);

    world.view.settings.client_limits =
        etchd_state::usage::ClientLimits { requests_per_second: None, watches: Some(3), bytes: None };
    let watch = open_stream(9, "/etcdserverpb.Watch/Watch", &[&b"\x0a\x03\x0a\x01k"[..]; 2]);
    [first, second, other].into_iter().for_each(|connection| world.send(connection, &watch));
    assert_eq!((world.front.gauges().watch.watchers, world.front.counters().over_limits), (5, 3));
    let text = b"etchd: this client has too many watches (--client-max-watches=3)";
    assert!(world.sent[&second].0.windows(text.len()).any(|sent| sent == text));
    world.front.handle_closed(first, true, &world.view, world.now);
    world.send(second, &data(9, false, &framed(b"\x0a\x03\x0a\x01k")));
    assert_eq!(world.front.counters().over_limits, 3, "the watches of a closed connection count no more");
}

#[test]
fn a_client_that_reads_nothing_is_rejected_once_its_responses_are_over_its_limit() {
    let mut world = World::new(usize::MAX);
    let [greedy, second, other] = ["greedy", "greedy", "other"].map(|address| world.connect_from(address));
    let mut store = Store::new(1);
    (0..3_000).for_each(|key| _ = store.put(format!("k/{key:04}").as_bytes(), &[0; 500], 0));
    store.end_txn();
    let mut settings = world.view.settings;
    settings.client_limits.bytes = Some(20_000);
    world.view = View { settings, ..view(&mut store) };
    world.send(greedy, &request(1, RANGE, [b"k", b"l"], 0));
    [second, other].into_iter().for_each(|connection| world.get(connection, 1, b"x"));
    assert_eq!([Code::Ok, Code::ResourceExhausted].map(|code| world.handled(Rpc::Range, code)), [2, 1]);
    world.front.handle_closed(greedy, true, &world.view, world.now);
    world.get(second, 3, b"x");
    assert_eq!(world.handled(Rpc::Range, Code::Ok), 3);
}

#[test]
fn the_board_gets_clients_and_prefixes_also_of_connections_that_are_gone() {
    let mut world = World::new(usize::MAX);
    let [gone, staying] = ["a", "b"].map(|address| world.connect_from(address));
    world.send(gone, &calls(RANGE, b"/x/y/1", 1, 5));
    world.front.handle_closed(gone, true, &world.view, world.now);
    world.send(staying, &open_stream(1, "/etcdserverpb.Watch/Watch", &[b"\x0a\x06\x0a\x04/w/1"]));
    world.report();
    let report = world.front.context.config.usage_stats.report(ReportWindow::Now, 9, world.now);
    let shown = |row: &etchd_state::usage::messages::UsageRow| {
        format!("{} {} {} {}", row.name.escape_ascii(), row.requests, row.watches, row.open_watches)
    };
    assert_eq!(report.clients.iter().map(shown).collect::<Vec<_>>(), ["a 5 0 0", "b 2 1 1"]);
    assert_eq!(
        report.prefixes.iter().map(shown).collect::<Vec<_>>(),
        ["/w/ 1 1 0", "/x/ 5 0 0", "/x/y/ 5 0 0"]
    );
}

#[test]
fn a_line_of_the_access_log_has_the_time_of_each_stage() {
    let mut world = World::new(usize::MAX);
    let client = world.connect_from("a");
    world.get(client, 1, b"small");
    world.view.settings.access_log = AccessLogSettings { one_in: 1, has_whole_keys: false };
    world.send(client, &request(3, PUT, [b"/x/secret", b"value"], 0));
    let begun = world.now;
    let at = |milliseconds| begun + Duration::from_millis(milliseconds);
    let stages = Some(Box::new(StageTimes { write_began: at(1), durable: at(3), committed: at(6) }));
    let (ticket, reply) = (
        world.requested()[0].ticket,
        SequencerReply::Applied(ApplyOutcome::Put { revision: 9, previous: None }),
    );
    world.front.set_time(at(10));
    world.front.handle_reply(FromSequencer { ticket, reply, stages, units: 0 }, &world.view);
    assert_eq!(world.front.take_records(at(10)).lines, [], "the answer has not left yet");
    world.now = at(15);
    world.settle();
    let [line] = &world.front.take_records(world.now).lines[..] else { panic!("one request was logged") };
    assert_eq!(
        (&*line.client, line.rpc, line.key.as_deref(), line.revision),
        (&b"a"[..], Rpc::Put, Some(&b"/x/"[..]), 9)
    );
    let times = [line.waiting, line.disk, line.quorum, line.applying, line.sending];
    assert_eq!(times.map(|time| time.as_millis()), [1, 2, 3, 4, 5]);
    assert!(line.code == Code::Ok && line.request_bytes >= 18 && line.response_bytes > 0, "{line:?}");
}

/// Leases are extended by the duration of a slow WAL write only while `UsageStats` reports this.
#[test]
fn the_board_knows_whether_keepalives_wait_behind_writes() {
    let mut world = World::new(usize::MAX);
    world.front.set_credits(16);
    let usage_stats = Arc::clone(&world.front.context.config.usage_stats);
    let [writer, keeper] = ["writer", "keeper"].map(|address| world.connect_from(address));
    world.send(writer, &calls(PUT, b"k", 1, 50));
    world.send(
        keeper,
        &headers(1, false, &request::fields("/etcdserverpb.Lease/LeaseKeepAlive", "localhost")),
    );
    assert!(!usage_stats.holds_keepalives());
    world.send(keeper, &calls(PUT, b"k", 3, 50));
    assert!(usage_stats.holds_keepalives());
    world.front.handle_closed(keeper, true, &world.view, world.now);
    assert!(!usage_stats.holds_keepalives());
}

#[test]
fn a_keepalive_overtakes_the_waiting_writes_of_its_connection() {
    let mut world = World::new(usize::MAX);
    world.front.set_credits(64);
    let client = world.connect_from("client");
    world.send(client, &open_stream(1, "/etcdserverpb.Lease/LeaseKeepAlive", &[]));
    world.send(client, &calls(PUT, b"k", 3, 100));
    assert!(world.requested().len() < 100);
    world.send(client, &data(1, false, &framed(&[8, 5])));
    assert!(matches!(world.requested()[..], [ToSequencer { request: SequencerRequest::KeepAlive(5), .. }]));
}
