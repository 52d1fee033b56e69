//! Starts the threads of all cores except the first, passes them their parts, and runs them.
//!
//! Always true: a thread that panics ends the process, because its clients would otherwise wait forever. A
//! server starts either with all its threads or not at all.

use std::os::fd::OwnedFd;
use std::sync::mpsc;
use std::thread;

use crate::config::threads::ThreadConfig;
use crate::shard::{CoreParts, EventLoop};
use crate::start::StartError;
use etchd_platform::io::{SetupError, Waker};
use etchd_platform::os::{memory, system};
use etchd_platform::reactor::host::{HostIo, HostOptions};
use etchd_platform::reactor::pick::ReactorKind;

/// The threads of the other cores, waiting for their parts.
pub(crate) struct CoreThreads {
    others: Vec<CoreThread>,
}

struct CoreThread {
    waker: Waker,
    parts: mpsc::Sender<(CoreParts<OwnedFd>, Vec<Waker>)>,
}

enum CoreSetup {
    Yes(Waker),
    No(CoreSetupError),
}

enum CoreSetupError {
    Pin(std::io::Error),
    SetUp(SetupError),
}

/// A guard that aborts the process if its thread panics.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            std::process::abort();
        }
    }
}

impl CoreThreads {
    /// Starts the threads of all cores except the first, with the I/O backend `kind`. `cpus` has a CPU for each
    /// core if the threads are to be pinned.
    ///
    /// # Errors
    /// Why a thread could not be set up.
    pub(crate) fn start<I: HostIo>(
        kind: ReactorKind,
        threads: &ThreadConfig,
        cpus: &[usize],
    ) -> Result<CoreThreads, StartError> {
        let cores = threads.shards;
        let receive_buffers = threads.receive_buffers().min(memory::measure().receive_buffers_max());
        let mut others = Vec::new();
        for core in 1..cores {
            let cpu = cpus.get(core).copied();
            let (say, ready) = mpsc::channel();
            let (parts, received) = mpsc::channel();
            let body = move || run_core::<I>(cpu, receive_buffers, &say, &received);
            let spawned = thread::Builder::new().name(format!("shard-{core}")).spawn(body);
            spawned.map_err(|error| StartError::Other {
                what: format!("cannot start thread {core} of {cores}: {error}"),
                advice: "lower --shards, or raise the process limit".to_owned(),
            })?;
            match ready.recv().expect("a thread says whether it is ready") {
                CoreSetup::Yes(waker) => others.push(CoreThread { waker, parts }),
                CoreSetup::No(CoreSetupError::Pin(error)) => return Err(super::pin_error(error)),
                CoreSetup::No(CoreSetupError::SetUp(error)) => return Err(StartError::SetUp(kind, error)),
            }
        }
        Ok(CoreThreads { others })
    }

    /// Sends each waiting thread its entry of `parts`, which starts its event loop. Returns the first core's event
    /// loop, for the caller to run.
    pub(crate) fn assign<I: HostIo>(self, io: I, parts: Vec<CoreParts<OwnedFd>>) -> EventLoop<I> {
        let wakers = std::iter::once(io.waker()).chain(self.others.iter().map(|other| other.waker.clone()));
        let wakers: Vec<Waker> = wakers.collect();
        let mut parts = parts.into_iter();
        let first = parts.next().expect("there is a first core");
        for (other, parts) in self.others.iter().zip(parts) {
            other.parts.send((parts, wakers.clone())).expect("the thread waits for its parts");
        }
        EventLoop::new(io, first, wakers)
    }
}

/// Creates this thread's I/O backend, and pins the thread to `cpu` if one is given.
fn set_up<I: HostIo>(cpu: Option<usize>, receive_buffers: u16) -> Result<I, CoreSetupError> {
    let options = HostOptions { receive_buffers, ..HostOptions::new(Vec::new(), None) };
    let io = I::set_up(options).map_err(CoreSetupError::SetUp)?;
    // Pin after the setup, so that threads started by it do not inherit the affinity.
    cpu.map_or(Ok(()), |cpu| system::run_thread_on(&[cpu])).map_err(CoreSetupError::Pin)?;
    Ok(io)
}

/// The main function of another core's thread. It reports the result of its setup on `say`, waits for its parts on
/// `received`, and runs the event loop.
fn run_core<I: HostIo>(
    cpu: Option<usize>,
    receive_buffers: u16,
    say: &mpsc::Sender<CoreSetup>,
    received: &mpsc::Receiver<(CoreParts<OwnedFd>, Vec<Waker>)>,
) {
    let _ends = AbortOnPanic;
    let io = match set_up::<I>(cpu, receive_buffers) {
        Ok(io) => io,
        Err(failed) => return say.send(CoreSetup::No(failed)).expect("the first core waits"),
    };
    say.send(CoreSetup::Yes(io.waker())).expect("the first core waits");
    // The channel is closed if startup failed.
    let Ok((parts, wakers)) = received.recv() else { return };
    // Other cores stop only at the first core's request.
    let _stopped = EventLoop::new(io, parts, wakers).run();
}
