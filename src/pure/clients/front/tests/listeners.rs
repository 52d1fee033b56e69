//! Tests of the rules that apply to a client on every protocol: gRPC, HTTP and WebSocket.

use super::*;
use etchd_protocol::session::MemoryPressure;
use etchd_protocol::wire::h2::frame::{self, flag};
use etchd_protocol::wire::h2::testkit::{self, fields};
use etchd_protocol::wire::websocket::masked_frame;
use etchd_state::api::requests::{WatchCancelRequest, WatchCreateRequest, WatchRequest};
use etchd_state::usage::HeldResource;

impl World {
    /// Accepts a client that sends nothing yet.
    fn accept(&mut self, listener: usize, peer: RemotePeer) -> SlabKey {
        let key = self.keys.insert(());
        self.front.handle_accepted(key, listener, peer, self.now);
        self.sent.insert(key, (Vec::new(), false));
        self.settle();
        key
    }

    /// Sends bytes in chunks of a receive buffer's size, until the connection is closed. HTTP requests go to the
    /// gateway.
    fn upload(&mut self, key: SlabKey, bytes: &[u8]) {
        for part in bytes.chunks(limits::shard::RECEIVE_BUFFER_BYTES) {
            self.send(key, part);
            if let Some((origin, request)) = self.front.poll_http() {
                self.front.begin_json(origin, &request, Vec::new(), &self.view, self.now);
            }
        }
    }

    fn held_by_client_of(&mut self, key: SlabKey) -> u64 {
        self.front.connections.get_mut(key).expect("it is open").memory.client().held(HeldResource::Bytes)
    }
}

/// etcd's alert on failed requests counts DeadlineExceeded, but not Canceled.
#[test]
fn a_stream_that_lasts_until_its_deadline_counts_as_cancelled() {
    let mut world = World::new(usize::MAX);
    let client = world.connect();
    for (stream, rpc) in [(1, Rpc::Watch), (3, Rpc::LeaseKeepAlive)] {
        let fields = [&request::fields(rpc.row().path, "localhost")[..], &[("grpc-timeout", "1S")]].concat();
        world.send(client, &headers(stream, false, &fields));
        world.wait(2);
        let handled = world.front.counters().rpcs()[rpc as usize].handled;
        assert_eq!((handled[Code::Canceled as usize], handled[Code::DeadlineExceeded as usize]), (1, 0));
    }
    assert_eq!(world.ended(client), [1, 3]);
}

#[test]
fn a_request_over_http_is_awaited_until_its_client_leaves() {
    let mut world = World::new(usize::MAX);
    let (second, first) = (world.connect(), world.accept(0, RemotePeer::default()));
    let get = [(":method", "GET"), (":scheme", "http"), (":path", "/a"), (":authority", "a")];
    world.send(first, b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n");
    world.send(second, &[headers(1, true, &get), headers(3, true, &get)].concat());
    let origins = [(); 3].map(|()| world.front.poll_http().expect("a request has come").0);
    assert_eq!(origins.map(|origin| world.front.is_awaited(origin)), [true; 3]);
    assert!(!world.front.handle_closed(first, false, &world.view, world.now), "it may still read");
    world.send(second, &testkit::raw_frame(frame::kind::RST_STREAM, 0, 1, &[0, 0, 0, 8]));
    assert_eq!(origins.map(|origin| world.front.is_awaited(origin)), [false, false, true]);
}

#[test]
fn silent_connections_stay_until_descriptors_run_low() {
    let mut world = World::new(usize::MAX);
    world.front.connections.set_connections_max(1_600);
    let (grpc, idle) = (world.connect(), world.accept(0, RemotePeer::default()));
    world.send(idle, b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n");
    let (origin, _) = world.front.poll_http().expect("a request has come");
    world.front.respond_http(origin, world.now, 200, &[], Bytes::new());
    world.wait(1);
    let mut silent = vec![idle];
    let mut accept = |world: &mut World, count: usize| {
        for _ in 0..count {
            world.now = world.now + Duration::from_micros(1);
            silent.push(world.accept(0, RemotePeer::default()));
        }
        silent.iter().take_while(|key| world.is_closed(**key)).count()
    };
    accept(&mut world, 1_497);
    world.wait(3_600);
    assert_eq!(accept(&mut world, 1), 0, "1,500 connections leave enough");
    world.wait(2);
    assert_eq!(accept(&mut world, 1_499), 1_499, "the oldest go first");
    assert_eq!(accept(&mut world, 99), 1_499, "young ones may use the spare descriptors");
    assert_eq!(accept(&mut world, 1), 1_500, "but not the last one");
    world.wait(2);
    assert_eq!(accept(&mut world, 0), 1_599);
    assert_eq!((world.reached(ClientLimit::Descriptors), world.is_closed(grpc)), (1_599, false));
}

#[test]
fn a_local_scraper_sees_names_only_on_the_client_port_or_with_the_flag() {
    for (metrics_expose_names, listener, is_encrypted, field, may_see) in [
        (false, 1, false, "Accept", false),
        (false, 1, true, "Accept", false),
        (false, 0, false, "Accept", true),
        (false, 0, false, "X-Forwarded-For", false),
        (false, 0, true, "Forwarded", false),
        (true, 0, false, "Via", false),
        (true, 1, false, "Accept", true),
        (true, 1, false, "Via", true),
    ] {
        let mut world = World::new(usize::MAX);
        world.front = ClientFrontend::new(FrontConfig {
            metrics_expose_names,
            listeners: vec![ListenerRole::Clients, ListenerRole::Metrics],
            ..config()
        });
        let client =
            world.accept(listener, RemotePeer { is_local: true, is_encrypted, ..RemotePeer::default() });
        world.send(client, format!("GET /metrics HTTP/1.1\r\nHost: a\r\n{field}: b\r\n\r\n").as_bytes());
        let (origin, _) = world.front.poll_http().expect("a request has come");
        assert_eq!(origin.may_see_usage, may_see, "{metrics_expose_names} {listener} {is_encrypted} {field}");
    }
}

#[test]
fn settings_are_not_changed_through_a_proxy_and_a_change_names_its_client() {
    let mut world = World::new(usize::MAX);
    let client =
        world.accept(0, RemotePeer { is_local: true, address: Some("::1".into()), ..RemotePeer::default() });
    let path = Rpc::ChangeSettings.row().path;
    let forwarded = [&request::fields(path, "localhost")[..], &[("x-forwarded-for", "192.0.2.1")]].concat();
    world.send(client, &[hello(&[]), headers(1, false, &forwarded), data(1, true, &framed(b""))].concat());
    assert_eq!((world.ended(client), world.front.poll_request().is_none()), (vec![1], true));
    world.send(client, &call(3, path, b""));
    let Some(SequencerRequest::ChangeSettings(change)) =
        world.front.poll_request().map(|request| request.request)
    else {
        panic!("the sequencer is asked")
    };
    assert_eq!((&*change.1.client, change.1.address.as_deref()), (&b"::1"[..], Some("::1")));
}

#[test]
fn unfinished_requests_count_for_their_client_on_every_listener() {
    const LIMIT: u64 = 2 << 20;
    let text = vec![b' '; 900_000];
    let in_frames = |kind| text.chunks(16_000).flat_map(move |part| raw_frame(kind, 0, 1, part));
    let http2 = |head: Vec<u8>, begin: &[u8]| {
        [hello(&[]), head, data(1, false, begin), in_frames(kind::DATA).collect()].concat()
    };
    let post = [(":method", "POST"), (":authority", "a"), (":scheme", "http"), (":path", "/v3/kv/put")];
    let put = request::fields("/etcdserverpb.KV/Put", "a");
    let socket = |rest: &[&[u8]]| {
        let head = "GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
        [head.as_bytes(), &rest.concat()].concat()
    };
    for (listeners, bytes) in [
        ("head", [b"GET / HTTP/1.1\r\nCookie: a", &text[..]].concat()),
        (
            "body",
            [b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 999999\r\n\r\n", &text[..]].concat(),
        ),
        (
            "block",
            [
                hello(&[]),
                raw_frame(kind::HEADERS, flag::END_STREAM, 1, &[]),
                in_frames(kind::CONTINUATION).collect(),
            ]
            .concat(),
        ),
        ("body over HTTP/2", http2(headers(1, false, &post), b"{")),
        ("gRPC", http2(headers(1, false, &put), &[0, 0, 16, 0, 0])),
        ("frame", socket(&[&masked_frame(0x81, &text)[..text.len()]])),
        ("fragments", socket(&[&masked_frame(0x01, b""), &masked_frame(0x00, &text[..9_000]).repeat(100)])),
        ("messages", socket(&[&masked_frame(0x81, b"{"), &masked_frame(0x81, &text[..9_000]).repeat(100)])),
    ] {
        let mut world = World::new(usize::MAX);
        world.view.settings.client_limits.bytes = Some(LIMIT);
        // All requests begin while the client is within its limit.
        let (begin, rest) = bytes.split_at(limits::shard::RECEIVE_BUFFER_BYTES);
        let keys = [(); 10].map(|()| world.accept(0, RemotePeer::default()));
        keys.iter().for_each(|key| world.upload(*key, begin));
        let first = keys[0];
        world.upload(first, rest);
        assert!(world.held_by_client_of(first) >= text.len() as u64, "{listeners}");
        keys[1..].iter().for_each(|key| world.upload(*key, rest));
        let (held, rejected) = (world.held_by_client_of(first), world.reached(ClientLimit::ClientBytes));
        assert!(
            held < 2 * LIMIT && (6..=8).contains(&rejected),
            "{listeners}: {held} bytes, {rejected} refused"
        );
        let other =
            world.accept(0, RemotePeer { address: Some("192.0.2.1".into()), ..RemotePeer::default() });
        world.upload(other, &bytes);
        assert_eq!(world.reached(ClientLimit::ClientBytes), rejected, "{listeners}: other clients go on");
    }
}

#[test]
fn the_limit_of_bytes_is_none_for_one_request_or_for_keepalives() {
    let mut world = World::new(usize::MAX);
    world.view.settings.client_limits.bytes = Some(10_000);
    let client = world.connect();
    let begin = |stream, rpc: Rpc| headers(stream, false, &request::fields(rpc.row().path, "a"));
    let long = |stream| {
        let parts = data(stream, false, &[0; 16_000]).repeat(20);
        [begin(stream, Rpc::Put), data(stream, false, &[0, 0, 16, 0, 0]), parts].concat()
    };
    world.upload(client, &long(1));
    let renewal = framed(&[8, 5]);
    world.send(client, &[begin(3, Rpc::LeaseKeepAlive), data(3, false, &renewal[..6])].concat());
    world.send(client, &data(3, false, &renewal[6..]));
    assert!(world.ended(client).is_empty() && world.front.poll_request().is_some());
    world.upload(client, &long(5));
    let rejection =
        frames(&world.sent[&client].0).into_iter().find(|frame| frame.ends_stream()).expect("one is refused");
    assert_eq!(
        (rejection.stream, fields(&rejection).pop()),
        (5, Some(format!("grpc-message: {}", MemoryPressure::CLIENT_TEXT)))
    );
}

#[test]
fn watches_count_for_the_memory_of_their_client() {
    let mut world = World::new(usize::MAX);
    let client = world.connect();
    world.send(client, &headers(1, false, &request::fields(Rpc::Watch.row().path, "a")));
    let mut held_after = |request: WatchRequest| {
        world.send(client, &data(1, false, &framed(&encode(&request))));
        world.held_by_client_of(client) as usize
    };
    let create = |watch_id, bytes| {
        WatchRequest::Create(WatchCreateRequest {
            key: vec![b'k'; bytes].into(),
            watch_id,
            ..Default::default()
        })
    };
    let each = limits::account::WATCH_BYTES;
    assert_eq!((held_after(create(1, 10)), held_after(create(2, 9_000))), (each, 2 * each + 9_000));
    assert_eq!(held_after(WatchRequest::Cancel(WatchCancelRequest { watch_id: 2 })), each);
}
