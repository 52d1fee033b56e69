//! Makes the program independent of the stack limit (`ulimit -s`), as Go programs are.

use std::thread::Builder;

/// The stack size of every other thread, which is Rust's default.
const STACK_BYTES: usize = 2 << 20;

/// Runs `main` on this thread, or on a new one if the stack limit is low. Raising the limit would not be
/// enough, because shells and systemd lower the hard limit with it.
///
/// # Panics
/// Panics if the thread cannot be created, or if `main` panics.
pub fn run_with_enough_stack(main: fn()) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel writes one rlimit into `limit`.
    unsafe { libc::getrlimit(libc::RLIMIT_STACK, &raw mut limit) };
    if limit.rlim_cur >= STACK_BYTES as libc::rlim_t {
        return main();
    }
    let thread = Builder::new().stack_size(STACK_BYTES).spawn(main);
    let thread =
        thread.expect("cannot start a thread: raise the stack limit (ulimit -s) or the process limit");
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}
