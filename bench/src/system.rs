//! System calls that the standard library does not have.

#![allow(unsafe_code, reason = "these are system calls")]

use std::io;
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Signals within this many milliseconds count as one interrupt, because `timeout` signals both the program and
/// its process group.
const SAME_INTERRUPT_MS: u64 = 200;

/// The millisecond of the first interrupt, or 0.
static INTERRUPTED_AT: AtomicU64 = AtomicU64::new(0);

/// Reads a POSIX clock, in seconds; `None` if the clock does not exist, as for a process that has exited.
fn clock_seconds(clock: libc::clockid_t) -> Option<f64> {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the time is valid for the call.
    let result = unsafe { libc::clock_gettime(clock, &raw mut time) };
    (result == 0).then(|| time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

/// Seconds of CPU time of the calling thread.
pub fn thread_cpu_seconds() -> f64 {
    clock_seconds(libc::CLOCK_THREAD_CPUTIME_ID).expect("every thread has this clock")
}

/// A process's CPU time in seconds, including exited threads; `None` if it is gone. `/proc` has only 10 ms
/// resolution.
pub fn process_cpu_seconds(pid: u32) -> Option<f64> {
    let mut clock = 0;
    // SAFETY: `clock` is valid for the call.
    let result = unsafe { libc::clock_getcpuclockid(pid.cast_signed(), &raw mut clock) };
    if result == 0 { clock_seconds(clock) } else { None }
}

/// Seconds of CPU time of all child processes that have ended and were waited for.
pub fn children_cpu_seconds() -> f64 {
    // SAFETY: the structure has only numbers.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the structure is valid for the call.
    unsafe { libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage) };
    [usage.ru_utime, usage.ru_stime].iter().map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6).sum()
}

/// Has the kernel kill the child when the thread that spawns it exits, so that no server outlives the tool.
pub fn kill_on_thread_exit(command: &mut Command) {
    let request = || {
        // SAFETY: the call takes no pointers.
        let result = unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(request) };
}

/// Kills a child that leads a process group, and everything that it has started.
pub fn kill_group(child: &Child) {
    // SAFETY: the call takes no pointers. The group's ID is not reused while it has a process.
    unsafe { libc::killpg(child.id().cast_signed(), libc::SIGKILL) };
}

/// Stops a program as SIGSTOP does.
pub fn freeze(child: &Child) {
    // SAFETY: the call takes no pointers. The PID is not reused until the child is reaped.
    unsafe { libc::kill(child.id().cast_signed(), libc::SIGSTOP) };
}

/// Sets the calling thread, and threads that it spawns later, to nice 19.
///
/// # Errors
/// The system call fails.
pub fn lower_priority() -> io::Result<()> {
    // SAFETY: the call takes no pointers. Linux keeps a priority for each thread.
    let result = unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, 19) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Requests the shortest time slice for this thread, so that after a wakeup it waits less often behind a CPU-bound
/// thread. Kernels before Linux 6.12 ignore the request.
///
/// # Errors
/// The system call fails.
pub fn request_short_time_slice() -> io::Result<()> {
    const KEEP_POLICY: u64 = 0x08;
    // SAFETY: the structure has only numbers, and the call takes no pointers.
    let (mut attributes, nice): (libc::sched_attr, _) =
        unsafe { (std::mem::zeroed(), libc::getpriority(libc::PRIO_PROCESS, 0)) };
    attributes.size = size_of::<libc::sched_attr>() as u32;
    attributes.sched_flags = KEEP_POLICY;
    attributes.sched_nice = nice;
    attributes.sched_runtime = 100_000;
    // SAFETY: the kernel reads `attributes`, which contains its own size.
    let result = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Waits up to `time` until one of the descriptors is readable, and returns each one's readiness.
pub fn readable(fds: impl Iterator<Item = RawFd>, time: Duration) -> Vec<bool> {
    let mut all: Vec<_> = fds.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 }).collect();
    let time = libc::timespec { tv_sec: time.as_secs() as libc::time_t, tv_nsec: time.subsec_nanos().into() };
    // SAFETY: the list and the time are valid for the call. If it fails, no file is marked.
    unsafe { libc::ppoll(all.as_mut_ptr(), all.len() as libc::nfds_t, &raw const time, std::ptr::null()) };
    all.iter().map(|one| one.revents != 0).collect()
}

/// Restricts glibc's host lookups to `/etc/hosts` and DNS, because a statically linked program can crash in the
/// NSS modules that `nsswitch.conf` names. Must be called before the first lookup.
#[cfg(target_env = "gnu")]
pub fn disable_nss_modules() {
    unsafe extern "C" {
        fn __nss_configure_lookup(
            database: *const libc::c_char,
            services: *const libc::c_char,
        ) -> libc::c_int;
    }
    // SAFETY: the call reads two NUL-terminated strings.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}

/// Raises the open file limit to the hard limit. A failure is ignored, and surfaces when descriptors run out.
pub fn raise_open_file_limit() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the limit is valid for both calls.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
        }
    }
}

/// Installs handlers so that the first SIGINT or SIGTERM only sets [`is_interrupted`], which lets the tool report
/// partial results and remove its files. A second signal terminates the process.
pub fn install_interrupt_handlers() {
    extern "C" fn handle_interrupt_signal(signal: libc::c_int) {
        let now = (clock_seconds(libc::CLOCK_MONOTONIC).unwrap_or_default() * 1e3) as u64 + 1;
        let first = INTERRUPTED_AT.compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed);
        if first.is_err_and(|first| now > first + SAME_INTERRUPT_MS) {
            // SAFETY: both calls take no pointers, and are async-signal-safe.
            unsafe {
                libc::signal(signal, libc::SIG_DFL);
                libc::raise(signal);
            }
        }
    }
    // SAFETY: all fields may be zero.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = handle_interrupt_signal as extern "C" fn(libc::c_int) as usize;
    action.sa_flags = libc::SA_RESTART;
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: the action is valid for the call, and its handler neither allocates nor locks.
        unsafe { libc::sigaction(signal, &raw const action, std::ptr::null_mut()) };
    }
}

/// True if the user wants the tool to stop.
pub fn is_interrupted() -> bool {
    INTERRUPTED_AT.load(Ordering::Relaxed) != 0
}
