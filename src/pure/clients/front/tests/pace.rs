//! Tests of the throttling of greedy clients under CPU contention.

use super::shares::{RANGE, calls, open_stream};
use super::*;
use etchd_state::usage::RunQueueWaits;
use etchd_stdx::limits::pace::{
    BURST_UNITS, CROWDED_MILLISECONDS, MODEST_MILLISECONDS, UNIT_NANOSECONDS_MAX,
};

const PERCENT: u64 = 10;
const MILLISECOND: Duration = Duration::from_millis(1);
/// The keys of the store. A list of them takes several bursts.
const KEYS: u64 = 2 * BURST_UNITS;

/// A shard with two clients, whose thread is busy all the time.
struct Scene {
    world: World,
    greedy: SlabKey,
    modest: SlabKey,
    next_stream: u32,
    waits: RunQueueWaits,
}

impl Scene {
    fn new(percent: Option<u64>) -> Scene {
        let mut store = Store::new(1);
        (0..KEYS).for_each(|key| _ = store.put(format!("k/{key:05}").as_bytes(), b"", 0));
        store.end_txn();
        let mut world = World { view: view(&mut store), ..World::new(usize::MAX) };
        world.view.settings.greedy_percent = percent;
        let [greedy, modest] = ["greedy", "modest"].map(|address| world.connect_from(address));
        Scene { world, greedy, modest, next_stream: 1, waits: RunQueueWaits::default() }
    }

    fn stream(&mut self, count: u32) -> u32 {
        self.next_stream += 2 * count;
        self.next_stream - 2 * count
    }

    fn call(&mut self, connection: SlabKey, path: &str, count: u32) {
        let first = self.stream(count);
        self.world.send(connection, &calls(path, b"x", first, count));
        (0..100).for_each(|_| self.world.settle());
    }

    /// Advances time by a millisecond. If `is_crowded`, the thread waits for a CPU for half of it.
    fn tick(&mut self, is_crowded: bool) {
        let (world, waits) = (&mut self.world, &mut self.waits);
        world.now = world.now + MILLISECOND;
        waits.nanoseconds += u64::from(is_crowded) * 500_000;
        waits.count += 1;
        world.front.sample_machine_state(
            || 0,
            || Duration::from_nanos(world.now.0 * 1_000),
            || *waits,
            || u64::MAX,
            world.now,
        );
        world.settle();
    }

    /// Lets the greedy client send 200 gets in each millisecond, and `other` one, until the first pause or
    /// for 50 ms.
    fn is_paced_beside(&mut self, other: SlabKey, is_crowded: bool) -> bool {
        (0..50).any(|_| {
            self.tick(is_crowded);
            self.call(other, RANGE, 1);
            self.call(self.greedy, RANGE, 200);
            !self.world.front.gauges().paused.is_zero()
        })
    }

    fn paced() -> Scene {
        let mut scene = Scene::new(Some(PERCENT));
        assert!(scene.is_paced_beside(scene.modest, true));
        scene
    }

    fn completed(&self) -> u64 {
        self.world.handled(Rpc::Range, Code::Ok)
    }

    /// Wakes the shard only at its timeouts, as the event loop does. The modest client sends occasional
    /// keepalives.
    fn run_for(&mut self, milliseconds: u32) {
        for _ in 0..milliseconds {
            let (end, stream) = (self.world.now + MILLISECOND, self.stream(1));
            self.world.send(self.modest, &open_stream(stream, "/etcdserverpb.Lease/LeaseKeepAlive", &[]));
            while let Some(at) = self.world.next_pause_end().filter(|at| *at <= end) {
                self.world.report();
                assert!(at > self.world.now && self.world.front.next_timeout() == Some(at));
                self.world.now = at;
                (0..9).for_each(|_| self.world.settle());
            }
            self.world.now = end;
        }
    }
}

#[test]
fn a_greedy_client_pauses_only_beside_a_modest_one_on_a_crowded_machine() {
    for (percent, is_alone, is_crowded, expected) in [
        (Some(PERCENT), false, true, true),
        (Some(PERCENT), true, true, false),
        (Some(PERCENT), false, false, false),
        (Some(100), false, true, false),
        (None, false, true, false),
    ] {
        let mut scene = Scene::new(percent);
        let other = if is_alone { scene.world.connect_from("greedy") } else { scene.modest };
        assert_eq!(scene.is_paced_beside(other, is_crowded), expected, "{percent:?} {is_alone} {is_crowded}");
    }
}

#[test]
fn a_paced_client_gets_its_part_of_the_core_and_the_loop_sleeps_in_between() {
    let mut scene = Scene::paced();
    scene.call(scene.greedy, RANGE, 900);
    assert!(!scene.world.front.has_bulk());
    let before = scene.completed();
    scene.run_for(40);
    let units = (scene.completed() - before) * u64::from(limits::slice::EVENT_UNITS);
    let percent = units * UNIT_NANOSECONDS_MAX * 100 / 40_000_000;
    assert!((PERCENT - 2..=PERCENT + 2).contains(&percent), "{percent}");
}

#[test]
fn modest_requests_and_the_greedy_clients_keepalives_pass_a_pause() {
    let mut scene = Scene::paced();
    let before = scene.completed();
    scene.call(scene.modest, RANGE, 1);
    assert_eq!(scene.completed(), before + 1);
    let second = scene.world.connect_from("greedy");
    scene.world.send(second, &open_stream(1, "/etcdserverpb.Lease/LeaseKeepAlive", &[b"\x08\x07"]));
    assert!(matches!(
        scene.world.requested()[..],
        [ToSequencer { request: SequencerRequest::KeepAlive(7), .. }]
    ));
    scene.call(second, RANGE, 1);
    assert_eq!(scene.completed(), before + 1);
}

#[test]
fn a_list_is_paced_until_the_modest_client_is_silent_or_the_machine_has_capacity() {
    for (is_silent, milliseconds) in [(true, MODEST_MILLISECONDS), (false, CROWDED_MILLISECONDS)] {
        let mut scene = Scene::paced();
        scene.run_for(40);
        // With a hundredth of the core, the list would take longer than any of these times.
        scene.world.view.settings.greedy_percent = Some(1);
        for stream in [scene.stream(1), scene.stream(1)] {
            // No key is as new as the request's `min_mod_revision`, so the list scans all of them and has a short
            // response.
            let range = b"\x0a\x01k\x12\x01l\x50\x7f";
            let head = headers(stream, false, &request::fields(RANGE, "localhost"));
            scene.world.send(scene.greedy, &[head, data(stream, true, &framed(range))].concat());
        }
        let (before, began) = (scene.completed(), scene.world.now);
        while scene.completed() < before + 2 {
            if is_silent {
                scene.tick(false);
            } else {
                scene.run_for(1);
            }
        }
        let took = scene.world.now.since(began).as_millis() as u64;
        assert!((milliseconds * 8 / 10..=milliseconds + 1).contains(&took), "{took} ms");
    }
}

#[test]
fn a_request_counts_from_its_arrival_also_if_it_wakes_the_shard() {
    let mut scene = Scene::paced();
    scene.world.now = scene.world.now + 2 * MODEST_MILLISECONDS as u32 * MILLISECOND;
    scene.call(scene.modest, RANGE, 1);
    assert!(scene.world.front.context.config.usage_stats.crowding.modest.is_set(scene.world.now));
}

#[test]
fn a_hash_of_a_paced_client_does_not_pause() {
    let mut scene = Scene::paced();
    scene.run_for(40);
    let stream = scene.stream(1);
    let head = headers(stream, false, &request::fields("/etcdserverpb.Maintenance/HashKV", "localhost"));
    scene.world.send(scene.greedy, &[head, data(stream, true, &framed(b""))].concat());
    assert_eq!(scene.world.handled(Rpc::HashKV, Code::Ok), 1);
}

impl World {
    fn next_pause_end(&self) -> Option<Monotonic> {
        self.front.context.scheduler.next_timeout(self.front.context.calls.listing_clients())
    }
}
