//! Tests of the rules that hold for a client on every way in: gRPC, HTTP and WebSocket.

use super::*;

impl World {
    /// Accepts a client that sends nothing yet.
    fn accept(&mut self, listener: usize, peer: Peer) -> Key {
        let key = self.keys.insert(());
        assert!(self.front.handle_accepted(key, listener, peer, self.now));
        self.sent.insert(key, (Vec::new(), false));
        self.settle();
        key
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
fn silent_connections_stay_until_descriptors_run_low() {
    let mut world = World::new(usize::MAX);
    world.front.set_connections_max(1_600);
    let (grpc, idle) = (world.connect(), world.accept(0, Peer::default()));
    world.send(idle, b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n");
    let (origin, _) = world.front.poll_http().expect("a request has come");
    world.front.answer_http(origin, world.now, 200, &[], Bytes::new());
    world.wait(1);
    let mut silent = vec![idle];
    let mut accept = |world: &mut World, count: usize| {
        for _ in 0..count {
            world.now = world.now + Duration::from_micros(1);
            silent.push(world.accept(0, Peer::default()));
        }
        silent.iter().take_while(|key| world.is_closed(**key)).count()
    };
    accept(&mut world, 1_497);
    world.wait(3_600);
    assert_eq!(accept(&mut world, 1), 0, "1,500 connections leave enough");
    assert_eq!(accept(&mut world, 1_499), 1_499, "the oldest go first");
    assert_eq!(accept(&mut world, 99), 1_499, "young ones may use the spare descriptors");
    assert_eq!(accept(&mut world, 1), 1_500, "but not the last one");
    world.wait(2);
    assert_eq!(accept(&mut world, 0), 1_599);
    assert_eq!((world.reached(Bound::Descriptors), world.is_closed(grpc)), (1_599, false));
}
