//! Two features that the runtime lacks: precise timers, and receive timestamps.
//!
//! The standard library has neither, and the crates that do would have all of etchd's dependencies built a
//! second time.

#![allow(unsafe_code, reason = "these are system calls")]

use std::io;
use std::mem::{size_of, zeroed};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

use monoio::net::UnixStream;

/// An awaitable timerfd. monoio's own timers have only millisecond resolution.
pub struct AsyncTimer {
    timer: OwnedFd,
    /// The timer wrapped as a socket, which the runtime only polls for readability.
    readable: UnixStream,
}

impl AsyncTimer {
    /// A new timer.
    pub fn new() -> io::Result<AsyncTimer> {
        // SAFETY: the call takes no pointers.
        let fd =
            unsafe { libc::timerfd_create(libc::CLOCK_MONOTONIC, libc::TFD_NONBLOCK | libc::TFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new, so nothing else owns it.
        let timer = unsafe { OwnedFd::from_raw_fd(fd) };
        let readable = UnixStream::from_std(timer.try_clone()?.into())?;
        Ok(AsyncTimer { timer, readable })
    }

    /// Sleeps. Even a zero sleep yields to other tasks, and lets pending input be received.
    pub async fn sleep(&self, duration: Duration) {
        // Zero would turn the timer off.
        let duration = duration.max(Duration::from_nanos(1));
        let time = libc::itimerspec {
            it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: libc::timespec {
                tv_sec: duration.as_secs() as libc::time_t,
                tv_nsec: duration.subsec_nanos().into(),
            },
        };
        // SAFETY: `time` is valid for the call, and the old value is not requested.
        let result = unsafe {
            libc::timerfd_settime(self.timer.as_raw_fd(), 0, &raw const time, std::ptr::null_mut())
        };
        assert_eq!(result, 0, "the timer and the time are valid");
        self.readable.readable(false).await.expect("a timer can be waited for");
    }
}

/// Enables kernel receive timestamps on a socket.
pub fn enable_receive_timestamps(socket: &impl AsRawFd) -> io::Result<()> {
    let on: libc::c_int = 1;
    // SAFETY: the option's value is an int, which is valid for the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_TIMESTAMPNS,
            (&raw const on).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Receives without blocking. Returns the number of bytes, and the Unix time at which the newest of them arrived.
pub fn receive(socket: &impl AsRawFd, buffer: &mut [u8]) -> io::Result<(usize, Option<Duration>)> {
    let mut part = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    // Space for one timestamp control message, aligned for `cmsghdr`.
    let mut control = [0_u64; 8];
    // SAFETY: all fields may be zero.
    let mut message: libc::msghdr = unsafe { zeroed() };
    message.msg_iov = &raw mut part;
    message.msg_iovlen = 1;
    message.msg_control = control.as_mut_ptr().cast();
    message.msg_controllen = size_of_val(&control) as _;
    // SAFETY: the message points to `buffer` and `control`, which outlive the call.
    let count = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, libc::MSG_DONTWAIT) };
    let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
    // SAFETY: the kernel has set the length of the control messages, and the macros stay inside of it.
    let mut head = unsafe { libc::CMSG_FIRSTHDR(&raw const message) };
    let mut arrived = None;
    while !head.is_null() {
        // SAFETY: `head` is not null, so it points to a complete control message.
        let one = unsafe { &*head };
        if (one.cmsg_level, one.cmsg_type) == (libc::SOL_SOCKET, libc::SO_TIMESTAMPNS) {
            // SAFETY: a message of this type holds a `timespec`, which may be unaligned.
            let time: libc::timespec =
                unsafe { libc::CMSG_DATA(head).cast::<libc::timespec>().read_unaligned() };
            arrived = Some(Duration::new(time.tv_sec as u64, time.tv_nsec as u32));
        }
        // SAFETY: as above.
        head = unsafe { libc::CMSG_NXTHDR(&raw const message, head) };
    }
    Ok((count, arrived))
}
