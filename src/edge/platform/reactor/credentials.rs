//! Threads for passwords and tokens, which all loops of the process share.
//!
//! Owns: the threads, the queue to them, and a queue back to each loop.
//! Takes: jobs. A loop has only a few in flight.
//! Gives: their results; the requesting loop is woken for each one.
//! Always true: each job has one result. A loop never waits for a thread. The process ends without waiting
//! for the threads.
//! Not here: what the jobs are, how many may wait, and in which order (`state::credentials`).

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{self, Builder};

use crate::io::{Completion, Waker};
use crate::os::clock::Clock;
use crate::os::system;
use etchd_state::credentials::{CredentialJob, CredentialResult, TOO_MANY_JOBS};
use etchd_stdx::limits::credentials::NICENESS;

type TicketedResult = (u64, CredentialResult);

/// One loop's handle to the threads.
pub(crate) struct CredentialJobs {
    /// The CPUs on which the loop's thread could run before it was pinned.
    cpus: Vec<usize>,
    response: Sender<TicketedResult>,
    responses: Receiver<TicketedResult>,
    nudger: Waker,
}

struct CredentialRequest {
    job: CredentialJob,
    requester: CredentialRequester,
}

/// The loop that gets the result.
struct CredentialRequester {
    token: u64,
    response: Sender<TicketedResult>,
    nudger: Waker,
}

/// The queue that all loops write to and all threads read from.
///
/// The semaphores count the queued jobs. With them, a loop never takes a lock that a preempted thread may hold.
/// These threads are often preempted.
struct CredentialQueue {
    sender: Sender<CredentialRequest>,
    receiver: Mutex<Receiver<CredentialRequest>>,
    /// The semaphores of the first thread, which has the loops' priority, and of all the lower-priority threads.
    first: File,
    nicer: File,
    /// True while the first thread has no job. It then gets the next one.
    is_first_idle: AtomicBool,
}

/// Empty until the first job.
static QUEUE: OnceLock<Arc<CredentialQueue>> = OnceLock::new();
/// This lock is held while the threads are started.
static STARTING: Mutex<()> = Mutex::new(());

impl CredentialJobs {
    /// Creates a handle without starting any threads. `nudger` wakes the loop when a job has finished. Call this before
    /// the loop's thread is pinned to a CPU.
    pub(crate) fn new(nudger: Waker) -> CredentialJobs {
        let (response, responses) = channel();
        CredentialJobs { cpus: system::allowed_cpus(), response, responses, nudger }
    }

    /// Queues a password or token job, whose result is reported with `token`. The job is rejected if the threads cannot
    /// be started.
    pub(crate) fn submit(&self, token: u64, job: CredentialJob) {
        let requester =
            CredentialRequester { token, response: self.response.clone(), nudger: self.nudger.clone() };
        let requested = CredentialRequest { job, requester };
        match queue(&self.cpus) {
            Ok(queue) => queue.push(requested),
            Err(error) => {
                tracing::error!(
                    %error,
                    "cannot start a thread to verify a password: raise the process and open file limits"
                );
                requested.requester.notify(CredentialResult::Rejected(TOO_MANY_JOBS));
            }
        }
    }

    /// Appends a completion to `out` for each of this loop's jobs that has finished.
    pub(crate) fn take_done<S>(&self, out: &mut Vec<Completion<S>>) {
        let done = self.responses.try_iter();
        out.extend(done.map(|(token, result)| Completion::CredentialDone { token, result }));
    }
}

impl CredentialRequester {
    /// Sends the result to the loop that requested the job, and wakes that loop.
    fn notify(self, result: CredentialResult) {
        // A loop that has ended needs no result.
        if self.response.send((self.token, result)).is_ok() {
            self.nudger.wake();
        }
    }
}

impl CredentialQueue {
    fn new() -> io::Result<CredentialQueue> {
        let (sender, receiver) = channel();
        let (first, nicer) = (File::from(system::semaphore()?), File::from(system::semaphore()?));
        Ok(CredentialQueue {
            sender,
            receiver: Mutex::new(receiver),
            first,
            nicer,
            is_first_idle: AtomicBool::new(true),
        })
    }

    /// Queues a job. Signals the one normal-priority thread if it is idle, and otherwise the lower-priority threads.
    fn push(&self, requested: CredentialRequest) {
        self.sender.send(requested).expect("the queue has its receiver");
        let mut semaphore =
            if self.is_first_idle.swap(false, Ordering::Relaxed) { &self.first } else { &self.nicer };
        semaphore.write_all(&1_u64.to_ne_bytes()).expect("a semaphore counts to 2^64");
    }

    /// Blocks until `semaphore` is signalled, and takes the oldest job.
    fn pop(&self, mut semaphore: &File) -> CredentialRequest {
        semaphore.read_exact(&mut [0; size_of::<u64>()]).expect("a semaphore can be waited for");
        let receiver = self.receiver.lock().unwrap_or_else(PoisonError::into_inner);
        receiver.recv().expect("the queue has its sender")
    }

    /// Waits for a job on `semaphore`, runs it, and notifies its loop.
    fn run_next_job(&self, semaphore: &File) {
        let CredentialRequest { job, requester } = self.pop(semaphore);
        let mut random = [0; 16];
        Clock.entropy(&mut random);
        requester.notify(job.carry_out(random));
    }

    /// The loop of a lower-priority thread: runs the jobs that are signalled on the `nicer` semaphore, forever.
    fn work(&self) -> ! {
        loop {
            self.run_next_job(&self.nicer);
        }
    }
}

/// The process-wide job queue. The first call starts its threads on `cpus`: one thread with the event loops' priority,
/// plus one lower-priority thread per CPU.
fn queue(cpus: &[usize]) -> io::Result<&'static CredentialQueue> {
    if let Some(queue) = QUEUE.get() {
        return Ok(queue);
    }
    let _alone = STARTING.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(queue) = QUEUE.get() {
        return Ok(queue);
    }
    let queue = Arc::new(CredentialQueue::new()?);
    let (first, cpus) = (Arc::clone(&queue), cpus.to_vec());
    start_thread(move || {
        reset_scheduling(&cpus, 0);
        for started in 0..thread::available_parallelism().map_or(1, usize::from) {
            let (next, cpus) = (Arc::clone(&first), cpus.clone());
            let work = move || {
                reset_scheduling(&cpus, NICENESS);
                next.work();
            };
            if let Err(error) = start_thread(work) {
                tracing::warn!(%error, "password verification is using fewer threads than there are CPUs");
                if started == 0 {
                    // This thread has to run all jobs. It runs the one that was signalled to it, and then leaves
                    // `is_first_idle` false, so that all later ones use the `nicer` semaphore.
                    first.run_next_job(&first.first);
                    first.work();
                }
                break;
            }
        }
        loop {
            first.run_next_job(&first.first);
            first.is_first_idle.store(true, Ordering::Relaxed);
        }
    })?;
    Ok(QUEUE.get_or_init(|| queue))
}

fn start_thread(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    Builder::new().name("etchd-password".into()).spawn(work).map(drop)
}

/// Resets what the thread inherited from the loop that started it: the CPU affinity and the short time slices. Also
/// raises its nice value by `niceness`.
fn reset_scheduling(cpus: &[usize], niceness: i32) {
    let (placed, nicer) = (system::run_thread_on(cpus), system::make_thread_nicer(niceness));
    if let Err(error) = placed.and(nicer) {
        tracing::warn!(%error, "password verification will slow down other requests: allow sched_setaffinity and sched_setattr");
    }
}
