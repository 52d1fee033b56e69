//! Tests of events for many connections.

use super::*;

const WATCHERS: usize = 640;

/// A shard on which many connections watch the key `a`.
struct Crowd {
    world: World,
    store: Store,
}

impl Crowd {
    fn new() -> Crowd {
        let mut crowd = Crowd { world: World::new(usize::MAX), store: Store::new(1) };
        crowd.put(b"other", b"");
        for _ in 0..WATCHERS {
            crowd.watch(b'a');
        }
        crowd
    }

    fn watch(&mut self, key: u8) -> SlabKey {
        let client = self.world.connect();
        let fields = request::fields("/etcdserverpb.Watch/Watch", "localhost");
        let create = [0, 0, 0, 0, 7, 0x0a, 5, 0x0a, 1, key, 0x20, 1];
        let windows = [0, 1].map(|stream| window_update(stream, 1 << 30)).concat();
        self.world.send(client, &[headers(1, false, &fields), data(1, false, &create), windows].concat());
        client
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.store.put(key, value, 0);
        self.store.end_txn();
        self.world.view.kv = self.store.view();
    }

    /// Runs one turn, and returns the connections that were sent something.
    fn turn(&mut self) -> Vec<SlabKey> {
        let world = &mut self.world;
        world.sent.values_mut().for_each(|(bytes, _)| bytes.clear());
        world.front.turn(&world.view, world.now);
        world.carry_out();
        world.sent.iter().filter(|(_, (bytes, _))| !bytes.is_empty()).map(|(key, _)| *key).collect()
    }

    fn sends_of_turns(&mut self) -> Vec<usize> {
        std::iter::repeat_with(|| self.turn().len()).take_while(|sends| *sends > 0).collect()
    }
}

#[test]
fn an_event_for_many_takes_many_turns_and_later_ones_join_it() {
    let mut crowd = Crowd::new();
    crowd.put(b"a", b"1");
    assert_eq!(crowd.turn().len(), 32);
    crowd.put(b"a", b"2");
    assert_eq!(crowd.sends_of_turns(), [32; WATCHERS / 32]);
    assert_eq!(crowd.world.front.gauges().watch.events_sent, 2 * WATCHERS as u64);
}

#[test]
fn an_event_for_one_does_not_wait_for_the_many() {
    let mut crowd = Crowd::new();
    let lone = crowd.watch(b'b');
    crowd.put(b"a", b"1");
    crowd.put(b"b", b"1");
    assert!(crowd.turn().contains(&lone));
}

#[test]
fn watchers_that_wait_for_their_turn_do_not_fall_behind() {
    let mut crowd = Crowd::new();
    for _ in 0..40 {
        crowd.put(b"a", &[b'v'; 3_000]);
        crowd.turn();
        assert!(crowd.world.front.queues().watch_bytes < limits::watch::STALLED_QUEUE_BYTES);
    }
    crowd.sends_of_turns();
    let counts = crowd.world.front.gauges().watch;
    assert_eq!((counts.events_sent, counts.became_unsynced), (40 * WATCHERS as u64, 0));
}

#[test]
fn long_events_do_not_pile_up_in_sessions_and_hold_the_hub_for_a_second_at_most() {
    let mut crowd = Crowd::new();
    (0..6).for_each(|_| crowd.put(b"a", &[b'v'; 10_000]));
    let World { front, view, now, .. } = &mut crowd.world;
    front.turn(view, *now);
    let transmit = || Transmit::new(limits::shard::SEND_BYTES_MAX, limits::shard::SEND_PIECES_MAX);
    let sends = std::iter::from_fn(|| front.poll_outgoing(&mut transmit(), &mut 0)).count();
    assert!((1..16).contains(&sends) && !front.has_bulk(), "{sends}");
    crowd.world.now = crowd.world.now + Duration::from_secs(1);
    assert!(crowd.turn().len() > WATCHERS / 2);
}

#[test]
fn a_turn_with_many_requests_sends_more_events() {
    let mut crowd = Crowd::new();
    let reader = crowd.world.connect();
    crowd.put(b"a", b"1");
    let get = |nth: u32| request(1 + 2 * nth, "/etcdserverpb.KV/Range", [b"other", b""], 0);
    let gets: Vec<u8> = (0..200).flat_map(get).collect();
    crowd.world.front.handle_bytes(reader, &gets, &crowd.world.view, crowd.world.now);
    assert!(crowd.turn().len() > 64);
}

#[test]
fn progress_leaves_with_the_read_that_needs_it() {
    let mut crowd = Crowd::new();
    let cache = crowd.watch(b'b');
    crowd.world.send(cache, &data(1, false, &[0, 0, 0, 0, 2, 0x1a, 0]));
    crowd.put(b"a", b"1");
    crowd.world.now = crowd.world.now + Duration::from_millis(5);
    assert!(!crowd.turn().contains(&cache));
    let get = request(3, "/etcdserverpb.KV/Range", [b"b", b""], 0);
    crowd.world.front.handle_bytes(cache, &get, &crowd.world.view, crowd.world.now);
    crowd.turn();
    assert!(frames(&crowd.world.sent[&cache].0).iter().any(|frame| frame.stream == 1));
}
