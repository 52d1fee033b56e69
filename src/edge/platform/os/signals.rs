//! Handles the signals of the operator.
//!
//! SIGTERM and SIGINT have a handler from the first moment on. The kernel ignores signals without a handler
//! for process 1, and a server in a container is process 1. Until the server is ready, a signal ends the
//! process at once. After that, the first signal makes an eventfd readable, which the loop handles like any
//! other event. A second signal ends a server that hangs while it stops. SIGHUP keeps its default, because
//! there is no reload.

use std::io::{self, Read as _};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::thread::{Builder, JoinHandle};

/// A signal that asks the server to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGINT, from a terminal.
    Interrupt,
    /// SIGTERM, from an init daemon.
    Terminate,
}

impl Signal {
    /// The name of the signal as Go prints it.
    pub fn name(self) -> &'static str {
        match self {
            Signal::Interrupt => "interrupt",
            Signal::Terminate => "terminated",
        }
    }

    fn number(self) -> i32 {
        match self {
            Signal::Interrupt => libc::SIGINT,
            Signal::Terminate => libc::SIGTERM,
        }
    }
}

/// The eventfd that the handler writes to, from the first [`Signals::install`] on. It is never closed,
/// because a handler may run at any time.
static EVENT: OnceLock<OwnedFd> = OnceLock::new();
/// Number of the signal that arrived; 0 before.
static RECEIVED: AtomicI32 = AtomicI32::new(0);
/// True if the next signal asks the server to stop, instead of ending the process at once.
static IS_AWAITED: AtomicBool = AtomicBool::new(false);
/// True if a signal is a normal way to end this process, rather than an interruption.
static IS_SERVER: AtomicBool = AtomicBool::new(false);

/// The handling of signals for a server that is ready, of which there is one at a time. When this value is
/// dropped, signals end the process at once again.
#[derive(Debug)]
pub struct Signals {
    event: &'static OwnedFd,
    /// The thread that waits for a signal.
    thread: Option<JoinHandle<()>>,
}

/// The signal that has arrived while there were handlers, if one has.
pub fn received() -> Option<Signal> {
    match RECEIVED.load(Ordering::SeqCst) {
        libc::SIGINT => Some(Signal::Interrupt),
        libc::SIGTERM => Some(Signal::Terminate),
        _ => None,
    }
}

impl Signals {
    /// From now on the first signal asks the server to stop. This has to be called when the member is ready.
    /// Until then a signal ends the process at once, as with etcd.
    ///
    /// # Errors
    /// Returns the kernel's error if there are too many open files.
    pub fn install() -> io::Result<Signals> {
        let event = match EVENT.get() {
            Some(event) => event,
            None => {
                let made = new_event()?;
                EVENT.get_or_init(|| made)
            }
        };
        for signal in [libc::SIGTERM, libc::SIGINT] {
            set_action(signal, handle as extern "C" fn(libc::c_int) as libc::sighandler_t)?;
        }
        IS_AWAITED.store(true, Ordering::SeqCst);
        Ok(Signals { event, thread: None })
    }

    /// Calls `wake` from a thread of its own when a signal has arrived.
    ///
    /// # Errors
    /// The kernel's, when it is out of threads or descriptors.
    pub fn on_signal(&mut self, wake: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let mut event = std::fs::File::from(self.event.try_clone()?);
        let wait = move || {
            if event.read_exact(&mut [0; 8]).is_ok() {
                wake();
            }
        };
        self.thread = Some(Builder::new().name("signals".to_owned()).spawn(wait)?);
        Ok(())
    }

    /// Becomes readable, with 8 bytes, when a signal has arrived.
    #[cfg(any(test, feature = "internals"))]
    pub fn descriptor(&self) -> std::os::fd::RawFd {
        self.event.as_raw_fd()
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        IS_AWAITED.store(false, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            tell(self.event);
            let ended = thread.join();
            debug_assert!(ended.is_ok());
        }
    }
}

fn new_event() -> io::Result<OwnedFd> {
    // SAFETY: eventfd takes no pointers.
    let descriptor = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

/// Makes the eventfd readable. A handler may do it.
fn tell(event: &OwnedFd) {
    let one = 1u64;
    // SAFETY: the buffer is 8 bytes on this stack, the descriptor is never closed.
    let written = unsafe { libc::write(event.as_raw_fd(), (&raw const one).cast(), 8) };
    // An eventfd takes 2^64 - 2 writes before it refuses one.
    debug_assert!(written == 8 || written == -1);
}

/// Makes only calls that POSIX allows in a handler: atomics, getpid, sigaction, raise, write and _exit.
extern "C" fn handle(signal: libc::c_int) {
    let is_first = RECEIVED.swap(signal, Ordering::SeqCst) == 0;
    if IS_AWAITED.swap(false, Ordering::SeqCst) {
        // The eventfd exists before `IS_AWAITED` is set, and reading it here takes only an atomic load.
        return EVENT.get().into_iter().for_each(tell);
    }
    if std::process::id() == 1 {
        let code = if is_first && IS_SERVER.load(Ordering::SeqCst) { 0 } else { 128 + signal };
        // SAFETY: _exit takes no pointers, and runs no code of this process.
        unsafe { libc::_exit(code) };
    }
    set_default(signal);
    // The signal is blocked while this handler runs, and ends the process when the handler returns.
    // SAFETY: raise takes no pointers.
    unsafe { libc::raise(signal) };
}

/// Lets SIGTERM and SIGINT end the process at once, even if it is process 1, until a server calls
/// [`Signals::install`]. This has to be called first in a process. Process 1 exits with 128 plus the
/// signal's number, so that an interrupted command does not look successful.
pub fn end_at_once() {
    for signal in [libc::SIGTERM, libc::SIGINT] {
        // A shell starts background jobs with SIGINT ignored. As with etcd, it stays ignored until the server
        // is ready.
        if !is_ignored(signal) {
            let result = set_action(signal, handle as extern "C" fn(libc::c_int) as libc::sighandler_t);
            debug_assert!(result.is_ok());
        }
    }
}

/// Makes process 1 exit with 0 at the first signal, as etcd's server does.
pub fn exit_as_server() {
    IS_SERVER.store(true, Ordering::SeqCst);
}

/// Ignores SIGPIPE and SIGXFSZ, because a closed connection and a limit on the size of files are reported as
/// errors, and like etcd also SIGUSR1 and SIGUSR2. This has to be called at the beginning of the start.
///
/// # Errors
///
/// None that the kernel is known to have.
pub fn ignore_harmless() -> io::Result<()> {
    set_action(libc::SIGPIPE, libc::SIG_IGN)?;
    set_action(libc::SIGXFSZ, libc::SIG_IGN)?;
    set_action(libc::SIGUSR1, libc::SIG_IGN)?;
    set_action(libc::SIGUSR2, libc::SIG_IGN)
}

/// Ends the process by `signal`, so that the parent sees by which one: a shell shows 143 or 130. The kernel
/// spares process 1 from its own signals; there the exit code is 0.
pub fn end_by(signal: Signal) -> i32 {
    if std::process::id() == 1 {
        return 0;
    }
    set_default(signal.number());
    // SAFETY: raise takes no pointers.
    let raised = unsafe { libc::raise(signal.number()) };
    debug_assert_eq!(raised, 0);
    // Reached only when somebody blocks the signal.
    128 + signal.number()
}

fn set_default(signal: i32) {
    let result = set_action(signal, libc::SIG_DFL);
    debug_assert!(result.is_ok());
}

fn is_ignored(signal: i32) -> bool {
    // SAFETY: all zeroes is a valid sigaction.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    // SAFETY: no new action is given; `action` lives through the call.
    let result = unsafe { libc::sigaction(signal, std::ptr::null(), &raw mut action) };
    debug_assert_eq!(result, 0);
    action.sa_sigaction == libc::SIG_IGN
}

fn set_action(signal: i32, handler: libc::sighandler_t) -> io::Result<()> {
    // SAFETY: all zeroes is a valid sigaction: default handler, no flags, empty mask.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = handler;
    action.sa_flags = libc::SA_RESTART;
    // SAFETY: `action` lives through the call; the old action is not asked for; a handler given here is
    // `handle`, which makes only calls allowed in one.
    let result = unsafe { libc::sigaction(signal, &raw const action, std::ptr::null_mut()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHILD: &str = "ETCHD_TEST_SIGNALS_CHILD";

    /// Not a test of its own: what the tests below run in a process of its own.
    #[test]
    fn child() {
        let Ok(behaviour) = std::env::var(CHILD) else { return };
        // `nohup` starts programs with SIGHUP ignored, and a shell starts background jobs with SIGINT
        // ignored. This process inherits both.
        set_default(libc::SIGHUP);
        set_default(libc::SIGINT);
        ignore_harmless().unwrap();
        end_at_once();
        if behaviour == "start" {
            println!("installed");
            std::thread::sleep(std::time::Duration::from_secs(10));
        }
        let signals = Signals::install().unwrap();
        assert_eq!(received(), None);
        println!("installed");
        let mut poll = libc::pollfd { fd: signals.descriptor(), events: libc::POLLIN, revents: 0 };
        let deadline = crate::os::clock::Clock.now() + std::time::Duration::from_secs(10);
        // A signal may interrupt the wait itself.
        while received().is_none() && crate::os::clock::Clock.now() < deadline {
            // SAFETY: one pollfd that lives through the call.
            unsafe { libc::poll(&raw mut poll, 1, 100) };
            std::thread::yield_now();
        }
        assert_eq!(received().map(Signal::name), Some("terminated"));
        // The handler may run on another thread. It first stores the signal, and then makes the descriptor
        // readable.
        // SAFETY: as above.
        assert_eq!(unsafe { libc::poll(&raw mut poll, 1, 10_000) }, 1, "the descriptor is readable");
        println!("received");
        if behaviour == "hang" {
            std::thread::sleep(std::time::Duration::from_secs(10));
        }
        std::process::exit(end_by(Signal::Terminate));
    }

    /// Starts [`child`], sends it `signals` one by one and gives the signal that ended it.
    fn ended_by(behaviour: &str, signals: &[i32]) -> Option<i32> {
        use std::io::{BufRead, BufReader};
        use std::os::unix::process::ExitStatusExt;
        use std::process::{Command, Stdio};

        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "os::signals::tests::child", "--nocapture", "--test-threads=1"])
            .env(CHILD, behaviour)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.ends_with("installed")));
        for (position, signal) in signals.iter().enumerate() {
            // SAFETY: kill takes no pointers; the child has not been waited for, so the number is its own.
            assert_eq!(unsafe { libc::kill(i32::try_from(child.id()).unwrap(), *signal) }, 0);
            if position == 0 && *signal == libc::SIGTERM && behaviour != "start" {
                assert!(lines.any(|line| line == "received"));
            }
        }
        child.wait().unwrap().signal()
    }

    #[test]
    fn a_signal_is_told_and_then_ends_the_process() {
        assert_eq!(ended_by("stop", &[libc::SIGTERM]), Some(libc::SIGTERM));
    }

    #[test]
    fn a_signal_ends_a_start_at_once() {
        for signal in [libc::SIGTERM, libc::SIGINT] {
            assert_eq!(ended_by("start", &[signal]), Some(signal));
        }
    }

    #[test]
    fn a_second_signal_kills_a_server_that_hangs() {
        assert_eq!(ended_by("hang", &[libc::SIGTERM, libc::SIGINT]), Some(libc::SIGINT));
    }

    #[test]
    fn other_signals() {
        assert_eq!(ended_by("stop", &[libc::SIGHUP]), Some(libc::SIGHUP));
        let ignored = [libc::SIGUSR1, libc::SIGUSR2, libc::SIGPIPE, libc::SIGTERM];
        assert_eq!(ended_by("stop", &ignored), Some(libc::SIGTERM));
    }
}
