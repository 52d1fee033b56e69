//! Tests of the rules that hold for a client on every way in: gRPC, HTTP and WebSocket.

use super::*;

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
