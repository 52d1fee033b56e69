//! The handshake threads, which create and verify signatures so that no shard has to.
//!
//! Always true: each job returns once, as long as its shard exists. No thread blocks on a full queue, and no
//! handshake waits for the DNS lookups of another.

use std::io;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::Builder;

use super::handshake::{Handshake, HandshakeStep};
use super::server::TlsServer;
use super::shard::{ListenerSecurity, TlsClients};
use crate::io::Waker;
use etchd_stdx::limits::tls::HANDSHAKES_AT_ONCE;

/// A handshake that can continue, and the shard to which it returns.
type HandshakeJob = (Box<Handshake>, HandshakeReply);

/// A handle of the threads. They end when the last handle is dropped.
#[derive(Clone)]
pub struct HandshakeThreads {
    jobs: SyncSender<HandshakeJob>,
    /// The number of shards that share them.
    shards: usize,
}

/// The part of the configuration that a shard needs for encrypted clients.
#[derive(Clone)]
pub struct ShardTls {
    /// The kind of the endpoint for the log, `client` or `peer`.
    pub endpoint: &'static str,
    /// The security of each listener.
    pub listeners: Arc<[ListenerSecurity]>,
    /// The threads that do the handshakes.
    pub threads: HandshakeThreads,
}

impl ShardTls {
    /// Creates a shard's set of TLS connections. The handshake threads wake the shard with `waker`.
    pub fn clients(self, waker: Waker) -> TlsClients {
        TlsClients::new(self.endpoint, self.listeners, self.threads.queue(waker), self.threads.shards)
    }
}

/// The reply channel to a shard.
#[derive(Clone)]
struct HandshakeReply {
    results: Sender<(Box<Handshake>, HandshakeStep)>,
    waker: Waker,
}

/// The handshakes that a shard has given to the threads.
pub(super) struct HandshakeQueue {
    threads: HandshakeThreads,
    reply: HandshakeReply,
    results: Receiver<(Box<Handshake>, HandshakeStep)>,
    /// The number of handshakes in flight on the threads.
    away: usize,
}

impl HandshakeThreads {
    /// Starts `threads` handshake threads, with a job queue that is large enough for `shards` shards.
    ///
    /// # Errors
    /// The system allows no more threads.
    pub fn start(server: &Arc<TlsServer>, threads: usize, shards: usize) -> io::Result<HandshakeThreads> {
        let (jobs, job_receiver) = sync_channel::<HandshakeJob>(HANDSHAKES_AT_ONCE * shards);
        let job_receiver = Arc::new(Mutex::new(job_receiver));
        for _ in 0..threads {
            let (job_receiver, server) = (Arc::clone(&job_receiver), Arc::clone(server));
            let work = move || {
                // The thread with the lock waits for the next job, and the others wait for the lock.
                let next = || job_receiver.lock().unwrap_or_else(PoisonError::into_inner).recv();
                while let Ok((mut handshake, reply)) = next() {
                    let step = handshake.advance(&server);
                    let (needs_lookup, server) =
                        (handshake.needs_lookup(&server, &step), Arc::clone(&server));
                    let finish = move || {
                        let step = handshake.admit(&server, step);
                        // This fails if the shard has ended.
                        if reply.results.send((handshake, step)).is_ok() {
                            reply.waker.wake();
                        }
                    };
                    if needs_lookup { run_on_new_thread(finish) } else { finish() }
                }
            };
            Builder::new().name("etchd-tls".into()).spawn(work)?;
        }
        Ok(HandshakeThreads { jobs, shards })
    }

    /// Creates the queue for the shard that `waker` wakes.
    fn queue(&self, waker: Waker) -> HandshakeQueue {
        // The channel is bounded by the number of handshakes that the threads may have.
        let (results, back) = channel();
        HandshakeQueue {
            threads: self.clone(),
            reply: HandshakeReply { results, waker },
            results: back,
            away: 0,
        }
    }
}

/// Runs `work` on a new thread, or on this one if spawning fails. `HANDSHAKES_AT_ONCE` limits the number of such
/// threads, and only clients with a valid certificate get this far.
fn run_on_new_thread<F: FnOnce() + Send + 'static>(work: F) {
    let (give, take) = channel::<F>();
    // If spawning fails, the receiver is dropped, and the send below returns the work.
    drop(Builder::new().name("etchd-lookup".into()).spawn(move || take.recv().map(|work| work())));
    if let Err(rejected) = give.send(work) {
        rejected.0();
    }
}

impl HandshakeQueue {
    /// True if the threads may get one more handshake.
    pub(super) fn has_space(&self) -> bool {
        self.away < HANDSHAKES_AT_ONCE
    }

    /// Gives a handshake to the threads, or returns it if they already have too many.
    pub(super) fn send(&mut self, handshake: Box<Handshake>) -> Result<(), Box<Handshake>> {
        if !self.has_space() {
            return Err(handshake);
        }
        let sent = self.threads.jobs.try_send((handshake, self.reply.clone()));
        assert!(sent.is_ok(), "there is room for what all shards may have away, and the threads live");
        self.away += 1;
        Ok(())
    }

    /// Returns a handshake that has come back from the threads.
    pub(super) fn receive(&mut self) -> Option<(Box<Handshake>, HandshakeStep)> {
        if self.away == 0 {
            return None;
        }
        let back = self.results.try_recv().ok()?;
        self.away -= 1;
        Some(back)
    }
}
