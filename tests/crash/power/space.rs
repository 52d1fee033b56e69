//! Mounts that only the test sees, and that can't outlive it.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::ptr;

use super::super::system::is_root;

/// The mount point. In the test's namespace, a tmpfs hides its content.
const PLACE: &CStr = c"/dev/shm";

/// Runs `work` on a thread with its own mount namespace, in an empty tmpfs directory. Everything mounted there,
/// and the backing loop devices, disappear with the last process in the namespace, even if all processes are
/// killed.
///
/// # Errors
/// The reason why this machine or user can't do it.
pub(crate) fn in_mount_namespace<T: Send>(
    work: impl FnOnce(&Path) -> Result<T, String> + Send,
) -> Result<T, String> {
    if !is_root() {
        return Err("only root can mount".to_owned());
    }
    let enter_and_work = || {
        enter().map_err(|error| format!("mounts of its own can't be had: {error}"))?;
        work(Path::new(PLACE.to_str().expect("ASCII")))
    };
    std::thread::scope(|scope| {
        let done = scope.spawn(enter_and_work).join();
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn enter() -> io::Result<()> {
    // SAFETY: the call takes a number. Only this thread of the process moves to the new namespace.
    check(unsafe { libc::unshare(libc::CLONE_NEWNS) })?;
    // Otherwise the whole machine would see our mounts.
    mount(c"none", c"/", None, libc::MS_REC | libc::MS_PRIVATE, None)?;
    mount(c"none", PLACE, Some(c"tmpfs"), 0, None)
}

/// Moves this thread out of the mount namespace. The thread keeps only this file descriptor, in a private
/// descriptor table.
///
/// A thread that serves a FUSE file system in the namespace has to leave it. When processes are killed, the last
/// thread to exit also unmounts their file systems. If that thread held the FUSE device itself, it would wait
/// forever for its own responses.
pub(crate) fn leave_with(descriptor: RawFd) -> io::Result<File> {
    const FIRST: u32 = 3;
    let number = descriptor.cast_unsigned();
    for (first, last) in [(FIRST, number - 1), (number + 1, u32::MAX)] {
        if first <= last {
            // SAFETY: the call takes only numbers. The table of file descriptors is first copied for this
            // thread, which has not used any of them yet.
            let closed =
                unsafe { libc::syscall(libc::SYS_close_range, first, last, libc::CLOSE_RANGE_UNSHARE) };
            check(closed as i32)?;
        }
    }
    // SAFETY: the descriptor is open in the table of this thread, and nothing else uses it.
    let descriptor = unsafe { File::from_raw_fd(descriptor) };
    // This is the namespace of the process, because its first thread never leaves it.
    let outside = File::open("/proc/self/ns/mnt")?;
    // SAFETY: the call takes a number and affects only this thread.
    check(unsafe { libc::unshare(libc::CLONE_FS) })?;
    // SAFETY: the descriptor is open.
    check(unsafe { libc::setns(outside.as_raw_fd(), libc::CLONE_NEWNS) })?;
    Ok(descriptor)
}

/// Mounts a file system of this kind with these options, or changes an existing mount.
pub(crate) fn mount(
    source: &CStr,
    target: &CStr,
    kind: Option<&CStr>,
    flags: libc::c_ulong,
    options: Option<&CStr>,
) -> io::Result<()> {
    let kind = kind.map_or(ptr::null(), CStr::as_ptr);
    let options = options.map_or(ptr::null(), CStr::as_ptr).cast();
    // SAFETY: the kernel reads strings that live longer than the call, or null.
    check(unsafe { libc::mount(source.as_ptr(), target.as_ptr(), kind, flags, options) })
}

fn check(result: i32) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Kills the program of `command` when the thread that spawned it exits. A surviving server would keep the
/// namespace and its mounts alive.
pub(crate) fn ends_with_us(command: &mut Command) -> &mut Command {
    // SAFETY: the call takes only numbers and allocates nothing.
    let request = || check(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0) });
    // SAFETY: the closure makes one system call and allocates nothing.
    unsafe { command.pre_exec(request) }
}
