//! An in-flight send: its pieces, and the iovecs that the kernel reads.
//!
//! Owns: the memory of the pieces (shared), and the iovecs and the message header at fixed addresses.
//! Takes: the pieces that are left to send.
//! Gives: the next submission.
//! Always true: the pieces are kept until the operation's completion was handled.
//! Not here: when to send.

use std::os::fd::RawFd;

use io_uring::{opcode, squeue, types};

use crate::net::SendProgress;

/// The reusable send operation of one connection. Its owner boxes it, because the header must not move while the
/// kernel reads it.
pub(super) struct SendOperation {
    pub(super) progress: SendProgress,
    vectors: Vec<libc::iovec>,
    header: libc::msghdr,
}

impl SendOperation {
    pub(super) fn new() -> SendOperation {
        // SAFETY: a msghdr of zeros is valid: it has null pointers and zero lengths.
        let header = unsafe { std::mem::zeroed() };
        SendOperation { progress: SendProgress::default(), vectors: Vec::new(), header }
    }

    /// Returns the submission for the remaining bytes. It points into this operation and its pieces.
    pub(super) fn entry(&mut self, socket: RawFd) -> squeue::Entry {
        let (first, others) = self.progress.rest();
        if others.is_empty() {
            // A longer piece is sent in parts, like after any short send.
            let length = u32::try_from(first.len()).unwrap_or(1 << 30);
            return opcode::Send::new(types::Fd(socket), first.as_ptr(), length)
                .flags(libc::MSG_NOSIGNAL)
                .build();
        }
        self.vectors.clear();
        self.vectors.push(iovec_of(first));
        self.vectors.extend(others.iter().map(|piece| iovec_of(piece)));
        self.header.msg_iov = self.vectors.as_mut_ptr();
        self.header.msg_iovlen = self.vectors.len();
        opcode::SendMsg::new(types::Fd(socket), &raw const self.header)
            .flags(libc::MSG_NOSIGNAL as u32)
            .build()
    }
}

fn iovec_of(bytes: &[u8]) -> libc::iovec {
    libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() }
}
