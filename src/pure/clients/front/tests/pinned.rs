//! Tests of the compacted data that slow clients keep alive.

use super::*;
use etchd_protocol::wire::h2::frame::setting;
use etchd_stdx::fetch::cold::Cache;

/// A shard over a store that the test changes.
struct Scene {
    world: World,
    store: Store,
}

impl Scene {
    fn new() -> Scene {
        let mut scene = Scene { world: World::new(limits::shard::HELD_BYTES_MAX), store: Store::new(1) };
        scene.publish();
        scene
    }

    fn publish(&mut self) {
        self.world.view.kv = self.store.view();
        self.world.view.db_bytes_in_use = self.store.bytes().retained;
        drop(self.store.take_retired());
        self.world.settle();
    }

    fn put(&mut self, key: &str, bytes: usize) {
        self.store.put(key.as_bytes(), &vec![self.store.revision() as u8; bytes], 0);
        self.store.end_txn();
        self.publish();
    }

    /// Writes `count` keys below `k`, each followed by `padding` bytes that the next compaction removes.
    fn fill(&mut self, count: usize, bytes: usize, padding: usize) {
        for number in 0..count {
            self.put(&format!("k{number:04}"), bytes);
            self.put("padding", padding);
        }
    }

    fn compact(&mut self) {
        self.put("padding", 0);
        self.store.compact(self.store.revision());
        while self.store.clean(self.store.revision(), true, &mut WorkBudget::new(1_000)) == SliceStep::More {}
        self.publish();
    }

    /// Makes a call on stream 1 of a new connection that reads only its first bytes.
    fn stall(&mut self, request: &[u8]) -> SlabKey {
        let key = self.world.keys.insert(());
        self.world.front.handle_accepted(key, 0, RemotePeer::default(), self.world.now);
        self.world.sent.insert(key, (Vec::new(), false));
        self.world.send(key, &[&hello(&[(setting::INITIAL_WINDOW_SIZE, 100)]), request].concat());
        key
    }

    /// Opens the windows, and returns all data of the stream.
    fn read(&mut self, key: SlabKey) -> Vec<u8> {
        self.world.send(key, &[window_update(0, 1 << 30), window_update(1, 1 << 30)].concat());
        (0..100).for_each(|_| self.world.settle());
        let frames = frames(&self.world.sent[&key].0).into_iter();
        frames.filter(|frame| frame.kind == kind::DATA).flat_map(|frame| frame.payload).collect()
    }

    fn set_spare_memory(&mut self, bytes: usize) {
        (self.world.view.spare_memory, self.world.view.request_budget) = (bytes as u64, bytes / 4);
    }

    fn pinned(&self) -> u64 {
        self.store.orphans().bytes(false)
    }
}

fn watch_all() -> Vec<u8> {
    call(1, "/etcdserverpb.Watch/Watch", b"\x0a\x06\x0a\x01k\x12\x01l")
}

fn list() -> Vec<u8> {
    request(1, "/etcdserverpb.KV/Range", [b"k", b"l"], 0)
}

#[test]
fn an_unread_response_keeps_about_its_own_size_and_stays_the_same() {
    let watch = watch_all();
    let txn = call(1, "/etcdserverpb.KV/Txn", b"\x12\x08\x0a\x06\x0a\x01k\x12\x01l");
    for (request, count, bytes) in [
        (&watch, 100, 5_000),
        (&watch, 5, 70_000),
        (&list(), 20, 5_000),
        (&list(), 1_000, 1_000),
        (&txn, 200, 5_000),
    ] {
        let mut scene = Scene::new();
        let watchers = (*request == watch).then(|| [scene.stall(request), scene.stall(request)]);
        scene.fill(count, bytes, 20 * bytes);
        let [early, late] = watchers.unwrap_or_else(|| [scene.stall(request), scene.stall(request)]);
        let expected = scene.read(early);
        assert!(expected.len() > count * bytes);
        scene.compact();
        assert!(scene.pinned() > 10 * expected.len() as u64);
        scene.world.wait(1);
        assert!(scene.pinned() < 2 * expected.len() as u64, "{} for {count} of {bytes}", scene.pinned());
        assert!(scene.read(late) == expected);
        scene.world.wait(1);
        assert_eq!((scene.pinned(), scene.world.front.pinned.next_timeout()), (0, None));
    }
}

#[test]
fn records_in_files_are_fetched_before_they_are_copied() {
    let (mut scene, cache) = (Scene::new(), Arc::new(Cache::default()));
    scene.fill(10, 5_000, 100_000);
    scene.stall(&list());
    scene.store.seal_for_checkpoint().segments.iter().for_each(|segment| cache.map(&segment.image));
    scene.compact();
    cache.evict();
    scene.world.wait(1);
    assert!(scene.store.orphans().bytes(true) > 900_000 && scene.pinned() == 0);
    scene.world.front.poll_fetch().expect("the records are cold").carry_out();
    scene.world.wait(1);
    assert!(scene.store.orphans().bytes(true) == 0 && scene.pinned() < 100_000);
}

#[test]
fn the_largest_responses_are_aborted_beyond_the_budget() {
    let mut scene = Scene::new();
    scene.set_spare_memory(2_500_000);
    let clients = [10, 200, 210, 220].map(|count| {
        scene.fill(count, 5_000, 0);
        let client = scene.stall(&list());
        scene.fill(count, 0, 0);
        scene.compact();
        assert_eq!(scene.world.reached(ClientLimit::Pinned), 0, "a new response has a period of grace");
        scene.world.wait(2);
        client
    });
    assert_eq!(clients.map(|client| scene.world.resets(client).len()), [0, 0, 0, 1]);
    assert!(scene.pinned() <= 2_500_000);
    scene.world.get(clients[3], 3, b"padding");
    assert_eq!(scene.world.ended(clients[3]).last(), Some(&3), "the connection stays usable");
}

#[test]
fn a_send_that_never_ends_is_aborted_with_its_connection() {
    let mut scene = Scene::new();
    scene.fill(1, 20_000, 500_000);
    let key = scene.world.keys.insert(());
    scene.world.sent.insert(key, (Vec::new(), false));
    let World { front, view, now, .. } = &mut scene.world;
    front.handle_accepted(key, 0, RemotePeer::default(), *now);
    front.handle_bytes(key, &[hello(&[]), list()].concat(), view, *now);
    let mut in_flight = Transmit::new(1 << 20, 64);
    assert_eq!(front.poll_outgoing(&mut in_flight, &mut (1 << 20)), Some(ConnectionAction::Send(key)));
    scene.compact();
    scene.world.wait(2);
    assert!(!scene.world.is_closed(key) && scene.pinned() > 500_000);
    scene.set_spare_memory(100_000);
    scene.world.wait(1);
    assert!(scene.world.is_closed(key));
}

#[test]
fn a_stalled_snapshot_ends_only_if_it_holds_back_a_compaction() {
    let mut scene = Scene::new();
    scene.world.view.settings.quota_bytes = Some(4_000_000);
    scene.fill(10, 0, 100_000);
    scene.stall(&call(1, "/etcdserverpb.Maintenance/Snapshot", b""));
    scene.fill(20, 0, 100_000);
    scene.world.wait(10);
    assert_eq!(scene.world.front.oldest_pinned(), Some(-1));
    scene.store.compact(scene.store.revision());
    scene.publish();
    assert_eq!((scene.world.front.oldest_pinned(), scene.world.reached(ClientLimit::Pinned)), (None, 1));
}

#[test]
fn a_client_that_reads_is_aborted_only_when_the_memory_runs_out() {
    let mut scene = Scene::new();
    scene.fill(200, 5_000, 0);
    let client = scene.stall(&list());
    scene.compact();
    scene.set_spare_memory(100_000);
    for spare in [100_000; 10].into_iter().chain([0]) {
        assert!(scene.world.resets(client).is_empty());
        scene.world.view.spare_memory = spare;
        scene.world.send(client, &window_update(1, 100));
        scene.world.now = scene.world.now + Duration::from_millis(500);
        scene.world.settle();
    }
    assert_eq!(scene.world.resets(client), [1]);
}

#[test]
fn copied_events_count_once_for_all_their_stalled_watchers() {
    let mut scene = Scene::new();
    scene.set_spare_memory(2_500_000);
    for expects_aborts in [false, false, true] {
        (0..5).for_each(|_| _ = scene.stall(&watch_all()));
        (0..1_000).for_each(|key| _ = scene.store.put(format!("k{key}").as_bytes(), &[0; 1_000], 0));
        scene.put("padding", 0);
        scene.world.wait(2);
        assert_eq!(scene.world.reached(ClientLimit::Pinned) > 0, expects_aborts);
    }
}

#[test]
fn frozen_clients_are_rarely_scanned_until_a_budget_comes_near() {
    let mut scene = Scene::new();
    scene.fill(20, 100_000, 0);
    let client = scene.stall(&request(1, "/etcdserverpb.KV/Range", [b"k", b"l"], 0));
    scene.fill(20, 1, 0);
    scene.compact();
    scene.world.wait(1);
    assert!(scene.pinned() > 0);

    let before = scene.world.front.pinned.scans;
    scene.world.wait(10);
    assert!(scene.world.front.pinned.scans - before <= 5);

    scene.set_spare_memory(100_000);
    scene.world.wait(1);
    assert_eq!(scene.world.resets(client), [1]);
}
