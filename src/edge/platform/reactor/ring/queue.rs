//! The submission and completion queues of one io_uring.
//!
//! Owns: the ring, a backlog of completions that were reaped early, and the number of operations in flight.
//! Takes: submissions.
//! Gives: [`ReapedCompletion`] completions in the kernel's order.
//! Always true: no completion is lost (the feature NODROP is required, and completions that overflow are
//! fetched). `in_flight` counts the operations whose last completion was not returned yet, apart from
//! messages.
//! Not here: the meaning of a token, and the ownership of the memory that operations use.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use io_uring::{EnterFlags, IoUring, cqueue, squeue, types};

use super::token::OperationToken;
use crate::io::SetupError;
use crate::reactor::host::{FaultHook, IoOperation, OptionalFaultHook};
use etchd_stdx::limits::shard::{COMPLETION_ENTRIES, SUBMISSION_ENTRIES};

/// The longest wait that is requested from the kernel.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The pause after `io_uring_enter` has failed with ENOMEM.
const NO_MEMORY_PAUSE: Duration = Duration::from_millis(1);

/// How long to wait in [`RingQueue::enter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitMode {
    /// Only submit; do not wait.
    Submit,
    /// Do not wait, but run the work that the kernel has deferred.
    Look,
    /// Wait for one completion, but no longer than this.
    AtMost(Duration),
    /// Wait for one completion.
    Forever,
}

/// A completion.
#[derive(Debug)]
pub(super) struct ReapedCompletion {
    pub(super) token: OperationToken,
    /// A count or a descriptor, or a negated error number.
    pub(super) result: i32,
    /// True if the operation continues and will complete again.
    pub(super) more: bool,
    /// Number of the provided buffer that the kernel has filled.
    pub(super) buffer: Option<u16>,
    /// The socket of a successful accept.
    pub(super) socket: Option<OwnedFd>,
}

/// The ring.
pub(super) struct RingQueue {
    ring: IoUring,
    /// True if the ring uses deferred task work.
    deferred: bool,
    backlog: VecDeque<ReapedCompletion>,
    in_flight: usize,
    fault: OptionalFaultHook,
    /// The errors that the next calls of `io_uring_enter` return.
    #[cfg(test)]
    pub(super) enter_errors: Vec<i32>,
}

impl RingQueue {
    /// Creates a ring for the calling thread. If `wants_deferred`, it uses deferred task work
    /// (`IORING_SETUP_DEFER_TASKRUN`) where the kernel has that.
    pub(super) fn new(wants_deferred: bool) -> Result<RingQueue, SetupError> {
        let (ring, deferred) = match build(wants_deferred) {
            // Deferred task work needs Linux 6.1, and some sandboxes support less than their kernel.
            Err(error) if wants_deferred && error.raw_os_error() == Some(libc::EINVAL) => {
                (build(false), false)
            }
            other => (other, wants_deferred),
        };
        let ring = ring.map_err(setup_error)?;
        if !ring.params().is_feature_nodrop() {
            return Err(SetupError::Lacks("IORING_FEAT_NODROP"));
        }
        if !ring.params().is_feature_ext_arg() {
            return Err(SetupError::Lacks("IORING_FEAT_EXT_ARG"));
        }
        Ok(RingQueue {
            ring,
            deferred,
            backlog: VecDeque::new(),
            in_flight: 0,
            fault: OptionalFaultHook::default(),
            #[cfg(test)]
            enter_errors: Vec::new(),
        })
    }

    /// Sets or removes the hook with which tests change the results of operations.
    pub(super) fn set_fault(&mut self, hook: Option<FaultHook>) {
        self.fault = OptionalFaultHook::new(hook);
    }

    /// The tests' fault injection hook, for operations that do not go through the ring.
    pub(super) fn fault(&mut self) -> &mut OptionalFaultHook {
        &mut self.fault
    }

    /// Returns the ring's descriptor, to which other rings send messages.
    pub(super) fn descriptor(&self) -> RawFd {
        self.ring.as_raw_fd()
    }

    /// Returns whether the kernel runs completion work only when the loop polls for completions.
    pub(super) fn defers_task_work(&self) -> bool {
        self.deferred
    }

    /// Returns whether the kernel supports messages between rings.
    pub(super) fn supports_msg_ring(&self) -> bool {
        let mut probe = io_uring::Probe::new();
        let requested = self.ring.submitter().register_probe(&mut probe);
        requested.is_ok() && probe.is_supported(io_uring::opcode::MsgRingData::CODE)
    }

    /// The number of operations whose final completion has not been returned yet, apart from messages between rings.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns true if operations wait to be submitted.
    pub(super) fn has_submissions(&mut self) -> bool {
        !self.ring.submission().is_empty()
    }

    /// Returns true if completions are waiting, as far as that can be seen without a system call.
    pub(super) fn has_completions(&mut self) -> bool {
        !self.backlog.is_empty() || !self.ring.completion().is_empty()
    }

    /// Makes the kernel keep files open as long as the ring exists, even after the process has died.
    pub(super) fn register_files(&self, files: &[RawFd]) -> io::Result<()> {
        self.ring.submitter().register_files(files)
    }

    /// Releases the registered files at once. The kernel would do so only some time after the ring is closed.
    pub(super) fn unregister_files(&self) -> io::Result<()> {
        self.ring.submitter().unregister_files()
    }

    /// Registers a ring of provided buffers.
    ///
    /// # Safety
    /// `address` holds `count` entries and is aligned to a page until [`RingQueue::unregister_buffer_ring`].
    pub(super) unsafe fn register_buffer_ring(&self, address: u64, count: u16, group: u16) -> io::Result<()> {
        // SAFETY: the caller guarantees this.
        unsafe { self.ring.submitter().register_buf_ring_with_flags(address, count, group, 0) }
    }

    pub(super) fn unregister_buffer_ring(&self, group: u16) -> io::Result<()> {
        self.ring.submitter().unregister_buf_ring(group)
    }

    /// Queues an operation. If there is no space, it submits the others first.
    ///
    /// # Safety
    /// All memory that the entry points to stays allocated, and nothing else uses it, until [`RingQueue::next`]
    /// has returned the operation's last completion.
    pub(super) unsafe fn push(&mut self, entry: squeue::Entry, token: OperationToken) {
        let entry = entry.user_data(token.to_u64());
        // SAFETY: the caller guarantees this.
        while unsafe { self.ring.submission().push(&entry) }.is_err() {
            self.enter(WaitMode::Look);
        }
        self.in_flight += usize::from(always_completes(token.operation));
    }

    /// Queues an operation that refers to no memory.
    pub(super) fn push_plain(&mut self, entry: PlainOperation, token: OperationToken) {
        // SAFETY: a `PlainOperation` operation has no pointers.
        unsafe { self.push(entry.build(), token) }
    }

    /// Calls `io_uring_enter`: submits all queued operations, and waits as `wait` says.
    pub(super) fn enter(&mut self, wait: WaitMode) {
        match self.try_enter(wait) {
            Ok(()) => {}
            // The operations stay queued for the next call. The pause keeps the loop from spinning.
            Err(error) if error.raw_os_error() == Some(libc::ENOMEM) => {
                self.make_space();
                std::thread::sleep(NO_MEMORY_PAUSE);
            }
            Err(error) => {
                panic!("io_uring_enter failed, which only a bug or a lost completion explains: {error}")
            }
        }
    }

    /// Like [`RingQueue::enter`], but returns an error instead of panicking, for probing whether the system call is
    /// allowed.
    ///
    /// # Errors
    /// The kernel or a seccomp filter rejected the call. Nothing was submitted.
    pub(super) fn try_enter(&mut self, wait: WaitMode) -> io::Result<()> {
        let result = match wait {
            #[cfg(test)]
            _ if !self.enter_errors.is_empty() => {
                Err(io::Error::from_raw_os_error(self.enter_errors.remove(0)))
            }
            WaitMode::Submit | WaitMode::Look => {
                let queued = self.ring.submission().len();
                let queued = u32::try_from(queued).expect("bounded by the queue");
                let flags = if wait == WaitMode::Look { EnterFlags::GETEVENTS.bits() } else { 0 };
                // SAFETY: all arguments are plain numbers, and no pointer is passed.
                unsafe { self.ring.submitter().enter::<libc::sigset_t>(queued, 0, flags, None) }
            }
            WaitMode::AtMost(timeout) => {
                // The kernel rejects out-of-range timeouts, and a wait is allowed to end early.
                let timeout = types::Timespec::from(timeout.min(TIMEOUT_MAX));
                let arguments = types::SubmitArgs::new().timespec(&timeout);
                self.ring.submitter().submit_with_args(1, &arguments)
            }
            WaitMode::Forever => self.ring.submitter().submit_and_wait(1),
        };
        match result {
            Ok(_) => Ok(()),
            Err(error) => match error.raw_os_error() {
                // The wait timed out, or a signal arrived. The caller has to find out which.
                Some(libc::ETIME | libc::EINTR) => Ok(()),
                // The completion queue has overflowed, or the kernel lacks memory. Drain it; the remaining
                // operations are submitted next time.
                Some(libc::EBUSY | libc::EAGAIN) => {
                    self.make_space();
                    Ok(())
                }
                _ => Err(error),
            },
        }
    }

    /// The next completion, without waiting. If a test's fault hook changes the result of an accept, the accepted
    /// socket is closed.
    pub(super) fn next(&mut self) -> Option<ReapedCompletion> {
        let mut reaped = match self.backlog.pop_front() {
            Some(reaped) => reaped,
            None => ReapedCompletion::of(self.ring.completion().next()?),
        };
        if !reaped.more && always_completes(reaped.token.operation) {
            self.in_flight -= 1;
        }
        let result = self.fault.rewrite(reaped.token.operation, reaped.result);
        reaped.socket.take_if(|_| result != reaped.result);
        reaped.result = result;
        Some(reaped)
    }

    /// Makes space in the kernel's completion queue by moving all its entries to `backlog`.
    fn make_space(&mut self) {
        self.backlog.extend(self.ring.completion().map(ReapedCompletion::of));
    }
}

/// True if each such operation is submitted here and yields a final completion, so that it counts as in flight.
/// Ring messages do not: an incoming one was not submitted here, and an outgoing one completes only if it fails.
fn always_completes(operation: IoOperation) -> bool {
    !matches!(operation, IoOperation::WakeMessage | IoOperation::MessageFailed)
}

impl ReapedCompletion {
    /// Consumes an entry that was just taken from the completion queue.
    fn of(entry: cqueue::Entry) -> ReapedCompletion {
        let (token, result, flags) =
            (OperationToken::from_u64(entry.user_data()), entry.result(), entry.flags());
        let is_socket = token.operation == IoOperation::Accept && result >= 0;
        // SAFETY: an accept returns a new descriptor, and the queue yields each completion once.
        let socket = is_socket.then(|| unsafe { OwnedFd::from_raw_fd(result) });
        ReapedCompletion {
            token,
            result,
            socket,
            more: cqueue::more(flags),
            buffer: cqueue::buffer_select(flags),
        }
    }
}

/// Operations that contain no pointers.
#[derive(Clone, Copy, Debug)]
pub(super) enum PlainOperation {
    /// A multishot accept.
    Accept(RawFd),
    /// A multishot receive into buffers of this group.
    Receive(RawFd, u16),
    /// Cancels the operation with this token.
    Cancel(OperationToken),
    /// Cancels all operations.
    CancelAll,
    /// Adds a completion with this token to another ring. On this ring it completes only if it fails, so that
    /// the sender can sleep at once.
    Message(RawFd, OperationToken),
}

impl PlainOperation {
    fn build(self) -> squeue::Entry {
        use io_uring::opcode::{AcceptMulti, AsyncCancel2, MsgRingData, RecvMulti};
        use types::{CancelBuilder, Fd};
        match self {
            PlainOperation::Accept(socket) => AcceptMulti::new(Fd(socket)).flags(libc::SOCK_CLOEXEC).build(),
            PlainOperation::Receive(socket, group) => RecvMulti::new(Fd(socket), group).build(),
            PlainOperation::Cancel(token) => {
                AsyncCancel2::new(CancelBuilder::user_data(token.to_u64())).build()
            }
            PlainOperation::CancelAll => AsyncCancel2::new(CancelBuilder::any()).build(),
            PlainOperation::Message(ring, token) => {
                MsgRingData::new(Fd(ring), 0, token.to_u64(), None).build().flags(squeue::Flags::SKIP_SUCCESS)
            }
        }
    }
}

/// Explains a failure of io_uring_setup.
fn setup_error(error: io::Error) -> SetupError {
    match error.raw_os_error() {
        Some(libc::EINVAL) => SetupError::Lacks("IORING_SETUP_SINGLE_ISSUER"),
        _ => SetupError::of_uring("set up the io_uring queues", error),
    }
}

/// Sets up the io_uring, with deferred task work if `deferred`.
fn build(deferred: bool) -> io::Result<IoUring> {
    let mut builder = IoUring::builder();
    builder.setup_cqsize(COMPLETION_ENTRIES).setup_submit_all().setup_single_issuer().setup_coop_taskrun();
    if deferred {
        builder.setup_defer_taskrun();
    }
    builder.dontfork().build(SUBMISSION_ENTRIES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_says_what_to_do() {
        for (number, advice) in [
            (libc::EPERM, "kernel.io_uring_disabled"),
            (libc::EPERM, "seccomp"),
            (libc::ENOSYS, "Linux 6.1"),
            (libc::ENOMEM, "ulimit -l"),
            (libc::EMFILE, "ulimit -n"),
            (libc::EINVAL, "Linux 6.1"),
            (libc::EIO, "set up the io_uring queues"),
        ] {
            let text = setup_error(io::Error::from_raw_os_error(number)).to_string();
            assert!(text.contains(advice), "{text}");
        }
    }

    #[test]
    fn the_reduced_mode_works_too() {
        let queue = RingQueue::new(false).expect("coop task run without deferral");
        assert!(queue.ring.params().is_setup_single_issuer() && !queue.defers_task_work());
    }

    #[test]
    fn more_operations_than_both_queues_hold_lose_no_completion() {
        let mut queue = RingQueue::new(true).expect("io_uring works here");
        let count = 3 * COMPLETION_ENTRIES;
        for number in 0..count {
            let token = OperationToken::of(IoOperation::Cancel, u64::from(number));
            // A cancel that finds nothing completes at once, so unreaped completions pile up.
            queue.push_plain(PlainOperation::Cancel(OperationToken::of(IoOperation::Receive, 1)), token);
        }
        let mut seen = vec![false; count as usize];
        let mut turns = 0;
        while queue.in_flight() > 0 {
            turns += 1;
            assert!(turns < 10_000, "{} completions are lost", queue.in_flight());
            queue.enter(WaitMode::Look);
            while let Some(reaped) = queue.next() {
                let number = reaped.token.number as usize;
                assert!(!std::mem::replace(&mut seen[number], true));
            }
        }
        assert!(seen.into_iter().all(|seen| seen));
    }
}
