//! Tests that are specific to io_uring. `platform::reactor::tests` covers what it shares with
//! `platform::reactor::epoll`.

use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use super::*;
use crate::disk::{ScratchDir, SyncPolicy};
use crate::io::WakeBackend;
use crate::reactor::host::FaultInjection as _;
use crate::reactor::host::IoOperation;
use crate::reactor::tests::{
    WholeRing, client, echo, few_buffers, log_write, loopback, start_clients, tcp_address,
};

type World = crate::reactor::tests::World<WholeRing>;

#[test]
fn starved_receives_do_not_fail_over_and_over() {
    let (mut world, address) = few_buffers::<WholeRing>();
    let starved = Arc::new(AtomicU64::new(0));
    let counter = starved.clone();
    world.io.set_fault_hook(Some(Box::new(move |operation, result| {
        if operation == IoOperation::Receive && result == -libc::ENOBUFS {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        result
    })));
    let clients = start_clients(address, 2, 16, 8);
    echo(&mut world, 32);
    clients.into_iter().for_each(|client| client.join().expect("no client failed"));
    let starved = starved.load(Ordering::Relaxed);
    // 2 * 16 * 8 messages of 10 kB on average need at least 640 buffers. At most a few ENOBUFS are expected
    // for each.
    println!("ENOBUFS: {starved}");
    assert!((1..3_000).contains(&starved), "{starved}");
}

#[test]
fn as_many_starved_receives_are_armed_as_there_are_buffers() {
    let (mut world, address) = few_buffers::<WholeRing>();
    let mut clients: Vec<_> = (0..6).map(|_| world.connect(address).0).collect();
    let mut held = Vec::new();
    for client in &mut clients {
        client.write_all(b"wanted").expect("sends");
    }
    for _ in 0..2 {
        held.push(world.next());
    }
    // There is no buffer for the other four connections.
    world.quiet(Duration::from_millis(20));
    held.pop();
    let ring = &mut world.io;
    let before = ring.queue.in_flight();
    ring.pool.recycle();
    ring.sockets.arm_starved(&mut ring.queue, ring.pool.available_buffers());
    assert_eq!(ring.queue.in_flight() - before, 1);
    for _ in 0..4 {
        held.push(world.next());
        assert!(matches!(held.pop(), Some(Completion::Received { .. })));
    }
}

#[test]
fn an_accept_that_ended_is_armed_again() {
    let reaped = ReapedCompletion {
        token: OperationToken::of(IoOperation::Accept, 0),
        result: -libc::EMFILE,
        more: false,
        buffer: None,
        socket: None,
    };
    let listener = loopback();
    let address = tcp_address(&listener);
    let mut queue = RingQueue::new(true).expect("io_uring works here");
    let mut sockets = RingSockets::new(vec![listener], &mut queue);
    let now = Clock.now();
    sockets.handle_accept_completion(reaped, &mut queue, now, &mut Vec::new());
    let left = sockets.resume_accepting(&mut queue, now).expect("is paused");
    assert_eq!(left, Duration::from_millis(limits::shard::ACCEPT_PAUSE_MILLISECONDS));
    assert_eq!(sockets.resume_accepting(&mut queue, now + left), None, "is armed again");
    drop(client(address));
}

/// A fake loop that always sleeps in the ring with this descriptor, and counts the fallback wakes.
struct Sleeper(RawFd, AtomicU64);

impl WakeBackend for Sleeper {
    fn wake(&self) {
        self.1.fetch_add(1, Ordering::Relaxed);
    }

    fn wake_by_message(&self) -> Option<RawFd> {
        Some(self.0)
    }
}

#[test]
fn only_a_message_that_fails_completes_at_its_sender() {
    let mut world = World::new(HostOptions::new(Vec::new(), None));
    let (mut other, no_ring) =
        (RingQueue::new(true).expect("io_uring works here"), system::new_eventfd().expect("is made"));
    let sleepers =
        [other.descriptor(), no_ring.as_raw_fd()].map(|ring| Arc::new(Sleeper(ring, AtomicU64::new(0))));
    let [reached, missed] = sleepers.clone().map(|sleeper| Waker::new(sleeper));
    world.io.submit();
    let in_flight = world.io.queue.in_flight();
    for _ in 0..3 {
        world.io.wake(&reached);
        world.io.submit();
        other.enter(WaitMode::AtMost(Duration::from_secs(10)));
        assert_eq!(other.next().map(|reaped| reaped.token.operation), Some(IoOperation::WakeMessage));
        world.io.queue.enter(WaitMode::Look);
        assert!(!world.io.queue.has_completions(), "the sender may sleep");
        world.io.wake(&missed);
        world.quiet(Duration::from_millis(5));
    }
    assert_eq!(sleepers.map(|sleeper| sleeper.1.load(Ordering::Relaxed)), [0, 3]);
    assert_eq!((world.io.queue.in_flight(), world.io.targets.len()), (in_flight, 2));
}

#[test]
fn pooled_wal_buffers_are_reused() {
    let scratch = ScratchDir::new("buffers");
    let (mut world, log) = World::with_log(&scratch, SyncPolicy::On);
    log.create_segment(1, 1 << 20).expect("creates");
    let count = usize::from(limits::log::POOLED_BUFFERS);
    for _ in 0..3 {
        let buffers: Vec<_> = (0..=count).map(|_| world.io.log_buffer(1)).collect();
        let pooled = buffers.iter().filter(|buffer| buffer.pool_number().is_some()).count();
        assert_eq!(pooled, count);
    }
    for token in 0..10 {
        log_write(&mut world, token, 4096 * token, token as u8, 4096);
        let Completion::LogWritten { buffer, .. } = world.next() else { panic!("is not written") };
        assert!(buffer.pool_number().is_some(), "the buffer comes back by the completion");
    }
    let content = log.read_segment(1).expect("reads");
    assert!((0..10 * 4096).all(|position| content[position] == (position / 4096) as u8));
}

/// The ring holds the lock too, so that it still protects the in-flight writes of a killed process.
#[test]
fn the_lock_lasts_as_long_as_the_ring() {
    let scratch = ScratchDir::new("held");
    let (mut world, _) = World::with_log(&scratch, SyncPolicy::On);
    drop(world.io.log.take());
    let waiting = {
        let home = scratch.0.clone();
        thread::spawn(move || {
            crate::disk::DataDirectory::create(&home, None, SyncPolicy::On).map(|_| Clock.now())
        })
    };
    thread::sleep(Duration::from_millis(50));
    let dropped = Clock.now();
    drop(world);
    let locked = waiting.join().expect("does not panic").expect("the lock comes free");
    assert!(locked >= dropped, "the closed lock file was still locked by the ring");
}

#[test]
fn transient_errors_of_io_uring_enter_lose_no_operation() {
    let (mut world, address) = World::with_listener();
    let (_client, conn) = world.connect(address);
    world.io.queue.enter_errors = vec![libc::ENOMEM, libc::EAGAIN, libc::EBUSY, libc::EINTR, libc::ENOMEM];
    world.send(conn, b"delayed");
    world.sent(conn);
    assert!(world.io.queue.enter_errors.is_empty());
}

#[test]
fn the_eventfd_is_read_again_after_enomem() {
    let mut world = World::new(HostOptions::new(Vec::new(), None));
    let in_flight = world.io.queue.in_flight();
    world.io.set_fault_hook(Some(Box::new(|_, _| -libc::ENOMEM)));
    world.io.waker().wake_now();
    world.quiet(Duration::from_millis(20));
    assert_eq!(world.io.queue.in_flight(), in_flight);
}
