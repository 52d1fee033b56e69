//! Handles the operator's signals.
//!
//! SIGTERM and SIGINT have a handler from the very start, because the kernel ignores unhandled signals for PID 1,
//! and a server in a container is PID 1. Until the server is ready, a signal ends the process at once. After that,
//! the first signal makes an eventfd readable, which the loop handles like any other event. Further ones are
//! ignored, because `timeout` and wrapper scripts deliver a signal twice. Only a SIGINT that arrives a second or
//! more later ends a server that hangs during shutdown.
//!
//! All other signals are set up as Go's runtime does for etcd. SIGHUP keeps its default, because there is no
//! reload.

use std::io::{self, Read as _};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use super::clock::Clock;
use etchd_stdx::time::Monotonic;

/// Once a graceful stop has lasted this long, SIGINT ends the process at once.
const FORCE_AFTER: Duration = Duration::from_secs(1);

/// The signals that Go's runtime drops, besides the real-time ones and those that are ignored by default. A
/// closed connection (SIGPIPE) and a file size limit (SIGXFSZ) are reported as errors instead.
const IGNORED: [i32; 10] = [
    libc::SIGPIPE,
    libc::SIGXFSZ,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGXCPU,
    libc::SIGIO,
    libc::SIGPWR,
];

/// A signal that requests a graceful stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// SIGINT, from a terminal.
    Interrupt,
    /// SIGTERM, from an init daemon.
    Terminate,
}

impl StopSignal {
    /// The name of the signal as Go prints it.
    pub fn name(self) -> &'static str {
        match self {
            StopSignal::Interrupt => "interrupt",
            StopSignal::Terminate => "terminated",
        }
    }

    fn number(self) -> i32 {
        match self {
            StopSignal::Interrupt => libc::SIGINT,
            StopSignal::Terminate => libc::SIGTERM,
        }
    }
}

/// The eventfd that the handler writes to, from the first [`StopSignals::install`] on. It is never closed,
/// because a handler may run at any time.
static EVENT: OnceLock<OwnedFd> = OnceLock::new();
/// The number of the first signal that arrived, or 0.
static RECEIVED: AtomicI32 = AtomicI32::new(0);
/// When a signal began a graceful stop, in monotonic nanoseconds, or 0.
static STOPPING_SINCE: AtomicU64 = AtomicU64::new(0);
/// True if a signal starts a graceful stop, instead of ending the process at once.
static IS_AWAITED: AtomicBool = AtomicBool::new(false);
/// True if a signal is a normal way to end this process, rather than an interruption.
static IS_SERVER: AtomicBool = AtomicBool::new(false);

/// Graceful signal handling for a ready server. Only one exists at a time. When it is dropped, signals end the
/// process at once again, unless it is already stopping.
#[derive(Debug)]
pub struct StopSignals {
    event: &'static OwnedFd,
    /// The thread that waits for a signal.
    thread: Option<JoinHandle<()>>,
}

/// The first SIGTERM or SIGINT that was handled, if any.
pub fn received() -> Option<StopSignal> {
    match RECEIVED.load(Ordering::SeqCst) {
        libc::SIGINT => Some(StopSignal::Interrupt),
        libc::SIGTERM => Some(StopSignal::Terminate),
        _ => None,
    }
}

impl StopSignals {
    /// Makes the next signal start a graceful stop. Call this when the member is ready. Until then a signal ends
    /// the process at once, as with etcd.
    ///
    /// # Errors
    /// There are too many open files.
    pub fn install() -> io::Result<StopSignals> {
        let event = match EVENT.get() {
            Some(event) => event,
            None => {
                let made = create_signal_eventfd()?;
                EVENT.get_or_init(|| made)
            }
        };
        // The first reading initializes the clock, which a handler must not do.
        let _ = Clock.now();
        IS_AWAITED.store(true, Ordering::SeqCst);
        for signal in [libc::SIGTERM, libc::SIGINT] {
            set_handler(signal, handle_stop_signal);
        }
        Ok(StopSignals { event, thread: None })
    }

    /// Calls `wake` from a dedicated thread when a signal arrives.
    ///
    /// # Errors
    /// The process is out of threads or descriptors.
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

    /// The eventfd, which becomes readable when a signal arrives.
    #[cfg(any(test, feature = "internals"))]
    pub fn descriptor(&self) -> std::os::fd::RawFd {
        self.event.as_raw_fd()
    }
}

impl Drop for StopSignals {
    fn drop(&mut self) {
        IS_AWAITED.store(false, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            notify(self.event);
            let ended = thread.join();
            debug_assert!(ended.is_ok());
        }
    }
}

fn create_signal_eventfd() -> io::Result<OwnedFd> {
    // SAFETY: eventfd takes no pointers.
    let descriptor = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

/// Makes the eventfd readable. This is async-signal-safe.
fn notify(event: &OwnedFd) {
    let one = 1u64;
    // SAFETY: the buffer is 8 bytes on this stack, the descriptor is never closed.
    let written = unsafe { libc::write(event.as_raw_fd(), (&raw const one).cast(), 8) };
    // An eventfd accepts 2^64 - 2 writes before it blocks.
    debug_assert!(written == 8 || written == -1);
}

/// Handles SIGTERM and SIGINT: begins a graceful stop if the server is ready, and otherwise ends the process.
/// During that stop, only a SIGINT after [`FORCE_AFTER`] ends it. Makes only async-signal-safe calls: atomics,
/// `clock_gettime`, `getpid`, `sigaction`, `raise`, `write` and `_exit`.
extern "C" fn handle_stop_signal(signal: libc::c_int) {
    let is_first = RECEIVED.compare_exchange(0, signal, Ordering::SeqCst, Ordering::SeqCst).is_ok();
    if IS_AWAITED.load(Ordering::SeqCst) || STOPPING_SINCE.load(Ordering::SeqCst) != 0 {
        let now = Clock.now();
        match STOPPING_SINCE.compare_exchange(0, now.0.max(1), Ordering::SeqCst, Ordering::SeqCst) {
            // The eventfd exists before `IS_AWAITED` is set, and reading it here takes only an atomic load.
            Ok(_) => return EVENT.get().into_iter().for_each(notify),
            Err(since) if signal == libc::SIGTERM || now < Monotonic(since) + FORCE_AFTER => return,
            Err(_) => {}
        }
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

/// The SIGQUIT handler: exits with code 2, as etcd does. It writes to stderr directly, because the logger is not
/// async-signal-safe and may be what hangs.
extern "C" fn quit(_: libc::c_int) {
    const TEXT: &str = "SIGQUIT: quit, exiting without a graceful shutdown\n";
    // SAFETY: the buffer is static, and _exit runs no code of this process.
    unsafe {
        libc::write(libc::STDERR_FILENO, TEXT.as_ptr().cast(), TEXT.len());
        libc::_exit(2);
    }
}

/// Replaces the inherited signal actions and mask. Call this first in a process, because threads inherit the mask.
///
/// SIGTERM and SIGINT end the process at once, even as PID 1, until a server calls [`StopSignals::install`]. PID 1
/// exits with 128 plus the signal's number, so that an interrupted command does not look successful.
pub fn set_up() {
    for signal in IGNORED.into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX()) {
        // An emulator or a profiler may reserve real-time signals, which then cannot reach this process.
        drop(set_action(signal, libc::SIG_IGN));
    }
    set_default(libc::SIGABRT);
    set_handler(libc::SIGQUIT, quit);
    set_handler(libc::SIGTERM, handle_stop_signal);
    // A shell starts background jobs with SIGINT ignored. As with etcd, it stays ignored until the server is
    // ready.
    if !is_ignored(libc::SIGINT) {
        set_handler(libc::SIGINT, handle_stop_signal);
    }
    // SAFETY: all zeroes is the empty set, which outlives the call. The pointer for the old mask may be null.
    let result = unsafe {
        let empty: libc::sigset_t = std::mem::zeroed();
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const empty, std::ptr::null_mut())
    };
    debug_assert_eq!(result, 0);
}

/// Marks this process as a server: if it is PID 1 and its first stop signal ends it at once, it exits with 0, as
/// etcd does.
pub fn mark_as_server() {
    IS_SERVER.store(true, Ordering::SeqCst);
}

/// Ends the process with `signal`, so that the parent sees the cause: a shell shows 143 or 130. PID 1 cannot be
/// killed by its own signals, so there this returns the exit code 0.
pub fn exit_by_signal(signal: StopSignal) -> i32 {
    if std::process::id() == 1 {
        return 0;
    }
    set_default(signal.number());
    // SAFETY: raise takes no pointers.
    let raised = unsafe { libc::raise(signal.number()) };
    debug_assert_eq!(raised, 0);
    // Reached only if the signal is blocked.
    128 + signal.number()
}

fn set_handler(signal: i32, handler: extern "C" fn(libc::c_int)) {
    let result = set_action(signal, handler as libc::sighandler_t);
    debug_assert!(result.is_ok());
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
    // SAFETY: `action` outlives the call, and the pointer for the old action may be null. The only handlers are
    // `handle_stop_signal` and `quit`, which are async-signal-safe.
    let result = unsafe { libc::sigaction(signal, &raw const action, std::ptr::null_mut()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHILD: &str = "ETCHD_TEST_SIGNALS_CHILD";

    /// Not a test: the child process of the tests below.
    #[test]
    fn child() {
        let Ok(behaviour) = std::env::var(CHILD) else { return };
        // `nohup` starts programs with SIGHUP ignored, and a shell starts background jobs with SIGINT
        // ignored. This process inherits both.
        set_default(libc::SIGHUP);
        set_default(libc::SIGINT);
        set_up();
        if behaviour == "start" {
            println!("installed");
            std::thread::sleep(std::time::Duration::from_secs(10));
        }
        let signals = StopSignals::install().unwrap();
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
        assert_eq!(received().map(StopSignal::name), Some("terminated"));
        // The handler may run on another thread. It first stores the signal, and then makes the descriptor
        // readable.
        // SAFETY: as above.
        assert_eq!(unsafe { libc::poll(&raw mut poll, 1, 10_000) }, 1, "the descriptor is readable");
        println!("received");
        if behaviour == "hang" {
            std::thread::sleep(FORCE_AFTER);
            println!("hanging");
            std::thread::sleep(std::time::Duration::from_secs(10));
        }
        if behaviour == "twice" {
            drop(signals);
            for signal in [libc::SIGTERM, libc::SIGINT] {
                // A busy machine must not make this a late signal.
                STOPPING_SINCE.store((Clock.now() + 60 * FORCE_AFTER).0, Ordering::SeqCst);
                // SAFETY: raise takes no pointers.
                unsafe { libc::raise(signal) };
            }
            set_default(libc::SIGUSR1);
            // SAFETY: as above.
            unsafe { libc::raise(libc::SIGUSR1) };
        }
        std::process::exit(exit_by_signal(StopSignal::Terminate));
    }

    /// Starts [`child`], sends it `signals` one by one, and returns the signal that ended it.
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
                let awaited = if behaviour == "hang" { "hanging" } else { "received" };
                assert!(lines.any(|line| line == awaited));
            }
        }
        child.wait().unwrap().signal()
    }

    #[test]
    fn a_signal_is_reported_and_then_ends_the_process() {
        assert_eq!(ended_by("stop", &[libc::SIGTERM]), Some(libc::SIGTERM));
    }

    #[test]
    fn a_signal_ends_a_start_at_once() {
        for signal in [libc::SIGTERM, libc::SIGINT] {
            assert_eq!(ended_by("start", &[signal]), Some(signal));
        }
    }

    #[test]
    fn a_repeated_signal_does_not_cut_a_stop_short() {
        assert_eq!(ended_by("twice", &[libc::SIGTERM]), Some(libc::SIGUSR1));
    }

    #[test]
    fn a_later_interrupt_kills_a_server_that_hangs() {
        assert_eq!(ended_by("hang", &[libc::SIGTERM, libc::SIGINT]), Some(libc::SIGINT));
    }

    #[test]
    fn other_signals() {
        assert_eq!(ended_by("stop", &[libc::SIGHUP]), Some(libc::SIGHUP));
        let ignored = [&IGNORED[..], &[libc::SIGRTMIN(), libc::SIGRTMAX(), libc::SIGTERM]].concat();
        assert_eq!(ended_by("stop", &ignored), Some(libc::SIGTERM));
    }
}
