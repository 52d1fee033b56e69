//! Tests of what the slow-request log reports.

use super::shares::{PUT, RANGE};
use super::*;
use etchd_sequencer::node::RequestRejection;

fn world() -> (World, SlabKey) {
    let mut world = World::new(usize::MAX);
    world.view.settings.slow_request = Duration::from_millis(300);
    let client = world.connect_from("10.0.0.7");
    (world, client)
}

impl World {
    /// Sends a request, has the sequencer reply after the given delay, and returns the report.
    fn delay(
        &mut self,
        client: SlabKey,
        request: &[u8],
        milliseconds: u64,
        reply: SequencerReply,
    ) -> Option<SlowRequests> {
        self.send(client, request);
        let ticket = self.requested()[0].ticket;
        self.now = self.now + Duration::from_millis(milliseconds);
        self.front.set_time(self.now);
        self.front.handle_reply(FromSequencer { ticket, reply, stages: None, units: 0 }, &self.view);
        self.settle();
        self.front.take_records(self.now).slow
    }
}

#[test]
fn the_slowest_write_of_each_second_is_reported_with_its_client_and_prefix() {
    let (mut world, client) = world();
    let mut stream = (1..).step_by(2);
    let mut put = |key: &[u8], milliseconds| {
        let put = request(stream.next().unwrap(), PUT, [key, b"value"], 0);
        world.delay(
            client,
            &put,
            milliseconds,
            SequencerReply::Applied(ApplyOutcome::Put { revision: 9, previous: None }),
        )
    };
    assert_eq!(put(b"/fast/key", 300), None);
    let first = put(b"/a/secret", 301).expect("it is slow");
    assert_eq!((first.rpc, first.address.as_deref(), first.user), (Rpc::Put, Some("10.0.0.7"), None));
    assert_eq!((first.key.as_deref(), first.request_bytes, first.others), (Some(&b"/a/"[..]), 20, 0));
    assert!(first.response_bytes > 0);

    assert_eq!((put(b"/b/key", 310), put(b"/c/key", 500)), (None, None));
    let second = put(b"/d/key", 320).expect("a second has passed");
    assert_eq!((second.key.as_deref(), second.took.as_millis(), second.others), (Some(&b"/c/"[..]), 500, 2));
}

#[test]
fn failed_requests_are_reported_with_their_keys() {
    let (mut world, client) = world();
    world.view.settings.access_log.has_whole_keys = true;
    world.view.local_read_ok = false;
    for (stream, path, key) in [(1, PUT, b"/a/put"), (3, RANGE, b"/a/get")] {
        let request = request(stream, path, [key, b""], 0);
        let slow = world
            .delay(client, &request, 7_000, SequencerReply::Rejected(RequestRejection::TimedOut))
            .expect(path);
        assert_eq!((slow.key.as_deref(), slow.response_bytes), (Some(&key[..]), 0));
    }
}

#[test]
fn reads_are_reported_with_their_keys_and_the_size_of_the_whole_response() {
    let (mut world, client) = world();
    let mut store = Store::new(1);
    for key in 0..limits::slice::RANGE_UNITS * 2 {
        store.put(format!("/list/{key:06}").as_bytes(), b"v", 0);
    }
    store.end_txn();
    world.view.kv = store.view();
    world.view.settings.access_log.has_whole_keys = true;
    world.view.local_read_ok = false;
    world.send(client, &window_update(0, 1 << 24));
    let listed = 12 * 2 * limits::slice::RANGE_UNITS as usize;
    for (stream, range, bytes_min) in
        [(1, [&b"/list/000001"[..], b""], 12), (3, [b"/list/", b"/list0"], listed)]
    {
        let read = [request(stream, RANGE, range, 0), window_update(stream, 1 << 24)].concat();
        let slow = world.delay(client, &read, 1_000, SequencerReply::ReadIndex).expect("it is slow");
        assert_eq!(slow.key.as_deref(), Some(range[0]));
        assert!(slow.response_bytes > bytes_min, "{slow:?}");
    }
}
