//! Tests credits and wakeups between two cores that sleep whenever they can, on the production rings.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use etchd_platform::io::{Io, Waker};
use etchd_platform::reactor::host::HostOptions;
use etchd_platform::reactor::ring::RingReactor;
use etchd_stdx::mesh::{MailboxReceiver, MailboxSender, mailbox};

/// How many requests a core may have in flight. It is low, so that both sides are often idle and sleep.
const CREDITS: usize = 3;
/// The number of requests from each core. With the replies, each test passes a million messages.
const REQUESTS: u64 = 250_000;
/// A test has failed if nothing arrives for this time.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// How the other core is woken.
#[derive(Clone, Copy, Debug)]
enum By {
    /// By a message from ring to ring.
    Message,
    /// By its eventfd, as threads without a ring do.
    Event,
    /// Alternately in both ways.
    Both,
}

/// The mailboxes of one core, for its own requests and for those of the other core.
struct Ends {
    requests: MailboxSender<u64>,
    replies: MailboxReceiver<u64>,
    requests_of_other: MailboxReceiver<u64>,
    replies_to_other: MailboxSender<u64>,
}

fn pair() -> (Ends, Ends) {
    let (requests_a, requests_of_a) = mailbox(CREDITS);
    let (replies_to_a, replies_a) = mailbox(CREDITS);
    let (requests_b, requests_of_b) = mailbox(CREDITS);
    let (replies_to_b, replies_b) = mailbox(CREDITS);
    let a = Ends {
        requests: requests_a,
        replies: replies_a,
        requests_of_other: requests_of_b,
        replies_to_other: replies_to_b,
    };
    let b = Ends {
        requests: requests_b,
        replies: replies_b,
        requests_of_other: requests_of_a,
        replies_to_other: replies_to_a,
    };
    (a, b)
}

/// A core's loop, in the same order as `EventLoop::turn`: it waits, receives, sends, and wakes the other core. It waits
/// without a timeout, so that a lost wakeup is not hidden.
fn run(mut ring: RingReactor, other: &Waker, mut ends: Ends, by: By, arrived: &AtomicU64) -> u64 {
    let (mut requested, mut responded, mut served, mut turns) = (0, 0, 0, 0);
    let mut completions = Vec::new();
    loop {
        let mut has_left = false;
        while let Some(number) = ends.replies.receive() {
            assert_eq!(number, responded, "replies come in order");
            responded += 1;
        }
        while let Some(number) = ends.requests_of_other.receive() {
            assert_eq!(number, served, "requests come in order");
            assert!(ends.replies_to_other.send(number).is_ok(), "replies have room for all credits");
            served += 1;
            has_left = true;
        }
        while requested < REQUESTS && requested - responded < CREDITS as u64 {
            assert!(ends.requests.send(requested).is_ok(), "requests have room for all credits");
            requested += 1;
            has_left = true;
        }
        if has_left {
            match by {
                By::Message => ring.wake(other),
                By::Event => other.wake(),
                By::Both if turns % 2 == 0 => ring.wake(other),
                By::Both => other.wake(),
            }
        }
        arrived.store(responded + served, Ordering::Relaxed);
        if responded == REQUESTS && served == REQUESTS {
            // This submits the last wake.
            ring.wait(Some(Duration::ZERO), &mut completions);
            return turns;
        }
        ring.wait(None, &mut completions);
        completions.clear();
        turns += 1;
    }
}

/// Runs both cores until every request has its reply. Fails if there is no progress.
fn two_cores(by: By) {
    let (a, b) = pair();
    let arrived = [(); 2].map(|()| Arc::new(AtomicU64::new(0)));
    let (say_done, done) = mpsc::channel();
    let mut seats = Vec::new();
    let mut wakers = Vec::new();
    for (ends, arrived) in [a, b].into_iter().zip(arrived.clone()) {
        let (seat, seats_of_thread) = mpsc::channel::<Waker>();
        let (say_waker, waker) = mpsc::channel();
        let say_done = say_done.clone();
        thread::spawn(move || {
            let options = HostOptions { receive_buffers: 1, ..HostOptions::new(Vec::new(), None) };
            let ring = RingReactor::new(options).expect("io_uring works here");
            say_waker.send(ring.waker()).expect("the test waits for it");
            let other = seats_of_thread.recv().expect("the test tells of the other core");
            let turns = run(ring, &other, ends, by, &arrived);
            say_done.send(turns).expect("the test waits for the end");
        });
        wakers.push(waker.recv().expect("the thread has made its ring"));
        seats.push(seat);
    }
    drop(say_done);
    for (seat, waker) in seats.iter().zip(wakers.into_iter().rev()) {
        seat.send(waker).expect("the thread waits for it");
    }
    let mut before = [0; 2];
    let mut turns = Vec::new();
    while turns.len() < 2 {
        match done.recv_timeout(WAIT_MAX) {
            Ok(count) => turns.push(count),
            Err(RecvTimeoutError::Disconnected) => panic!("a core's thread has failed"),
            Err(RecvTimeoutError::Timeout) => {
                let now = [&arrived[0], &arrived[1]].map(|count| count.load(Ordering::Relaxed));
                assert_ne!(
                    now, before,
                    "both cores sleep for ever, of {REQUESTS} requests in each direction"
                );
                before = now;
            }
        }
    }
    assert!(turns.iter().all(|turns| *turns > REQUESTS / 10), "they sleep all the time: {turns:?}");
}

#[test]
fn cores_that_wake_each_other_by_message_never_sleep_for_ever() {
    two_cores(By::Message);
}

#[test]
fn cores_that_wake_each_other_by_eventfd_never_sleep_for_ever() {
    two_cores(By::Event);
}

#[test]
fn cores_that_wake_each_other_in_both_ways_never_sleep_for_ever() {
    two_cores(By::Both);
}
