//! Probes the kernel for the io_uring features that a ring uses.
//!
//! Owns: nothing.
//! Takes: a kernel to try, or the values of a test.
//! Gives: [`RingFeatures`].
//! Always true: a feature counts as present if it was seen to work; the kernel's version does not matter.
//! Not here: what is done without a feature (`platform::reactor::pick` decides that for the first two, the
//! ring for the others).

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use super::error_of;
use super::queue::{PlainOperation, ReapedCompletion, RingQueue, WaitMode};
use super::receive::{self, ReceivePool};
use super::token::OperationToken;
use crate::io::SetupError;
use crate::os::system;
use crate::reactor::host::IoOperation;

/// The features that a kernel has, or that a ring shall use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingFeatures {
    /// One receive operation can fill many buffers (Linux 6.0). Without this feature,
    /// `platform::reactor::epoll` is used.
    pub multishot_receive: bool,
    /// The kernel itself picks receive buffers (Linux 5.19). Without this feature, `platform::reactor::epoll`
    /// is used.
    pub buffer_rings: bool,
    /// Rings can send each other messages (Linux 5.18). Without this feature, a loop writes to the eventfd of
    /// the one that sleeps.
    pub messages: bool,
    /// The kernel runs completion work only when the loop polls for completions (Linux 6.1). Without this feature,
    /// it does so at any return to user space.
    pub deferred_task_work: bool,
}

impl RingFeatures {
    /// All features.
    pub const ALL: RingFeatures = RingFeatures {
        multishot_receive: true,
        buffer_rings: true,
        messages: true,
        deferred_task_work: true,
    };

    /// The features that every ring needs.
    #[cfg(any(test, feature = "internals"))]
    pub const LEAST: RingFeatures =
        RingFeatures { messages: false, deferred_task_work: false, ..RingFeatures::ALL };

    /// Finds the kernel's io_uring features with a temporary ring. The required ones are tested by using them.
    ///
    /// # Errors
    /// No ring can be created at all.
    pub fn probe() -> Result<RingFeatures, SetupError> {
        let calls = [libc::SYS_io_uring_setup, libc::SYS_io_uring_register, libc::SYS_io_uring_enter];
        if system::may_call(&calls) == Some(false) {
            return Err(SetupError::Forbidden("use io_uring", system::seccomp_kill_error()));
        }
        let mut queue = RingQueue::new(true)?;
        let mut features = RingFeatures {
            messages: queue.supports_msg_ring(),
            deferred_task_work: queue.defers_task_work(),
            multishot_receive: false,
            buffer_rings: false,
        };
        let mut pool = match ReceivePool::register(&queue, 1, 1) {
            Ok(pool) => pool,
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => return Ok(features),
            Err(error) => {
                return Err(SetupError::of_uring("register receive buffers with io_uring", error));
            }
        };
        features.buffer_rings = true;
        let received = probe_multishot_receive(&mut queue, &mut pool);
        let unregistered = queue.unregister_buffer_ring(receive::GROUP);
        match received {
            Ok(_) => drop(pool),
            // The receive may still be in flight, so leak the memory instead of freeing it.
            Err(_) => pool.leak(),
        }
        unregistered
            .map_err(|error| SetupError::of_uring("unregister receive buffers with io_uring", error))?;
        match received {
            Ok(multishot) => features.multishot_receive = multishot,
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            Err(error) => return Err(SetupError::of_uring("receive with io_uring", error)),
        }
        Ok(features)
    }

    /// Fails unless the features that the io_uring reactor needs are present: buffer rings and multishot receive.
    ///
    /// # Errors
    /// The feature that is missing.
    pub fn check_required(&self) -> Result<(), SetupError> {
        match self {
            RingFeatures { buffer_rings: false, .. } => Err(SetupError::Lacks("buffer rings")),
            RingFeatures { multishot_receive: false, .. } => Err(SetupError::Lacks("multishot receive")),
            _ => Ok(()),
        }
    }
}

/// Receives one byte over a socket pair, and returns true if the multishot receive stayed armed afterwards.
fn probe_multishot_receive(queue: &mut RingQueue, pool: &mut ReceivePool) -> io::Result<bool> {
    let (socket, peer) = UnixStream::pair()?;
    io::Write::write_all(&mut &peer, b"?")?;
    let token = OperationToken::of(IoOperation::Receive, 0);
    queue.push_plain(PlainOperation::Receive(socket.as_raw_fd(), receive::GROUP), token);
    let first = wait_for_completion(queue)?;
    let taken = first.buffer.map(|number| pool.take(number, 1));
    let multishot = first.more && taken.is_some_and(|bytes| *bytes == *b"?");
    drop(peer);
    let mut more = first.more;
    while more {
        more = wait_for_completion(queue)?.more;
    }
    if first.result < 0 { Err(error_of(first.result)) } else { Ok(multishot) }
}

/// Waits up to about five seconds for the next completion.
fn wait_for_completion(queue: &mut RingQueue) -> io::Result<ReapedCompletion> {
    const TURNS: u32 = 100;
    for _ in 0..TURNS {
        queue.try_enter(WaitMode::AtMost(Duration::from_millis(50)))?;
        if let Some(reaped) = queue.next() {
            return Ok(reaped);
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_kernel_is_seen_to_have_what_is_needed_again_and_again() {
        for _ in 0..3 {
            let features = RingFeatures::probe().expect("io_uring works here");
            assert!(features.multishot_receive && features.buffer_rings, "{features:?}");
            features.check_required().expect("is enough");
        }
    }

    #[test]
    fn what_is_missing_is_named() {
        RingFeatures::LEAST.check_required().expect("is enough");
        let without = RingFeatures { multishot_receive: false, ..RingFeatures::ALL };
        let text = without.check_required().expect_err("is needed").to_string();
        assert!(text.contains("lacks multishot receive: run on Linux 6.1"), "{text}");
        let without = RingFeatures { buffer_rings: false, ..RingFeatures::ALL };
        let text = without.check_required().expect_err("is needed").to_string();
        assert!(text.contains("lacks buffer rings"), "{text}");
    }
}
