//! The interface between a shard's loop and the outside: sockets, the WAL, files, time and wakeups.
//!
//! Owns: the traits [`SocketIo`], [`WalIo`], [`FileIo`], [`CredentialIo`] and [`Io`], and the values that
//! they exchange.
//! Takes: commands of the loop, which are queued and submitted by the next [`Io::wait`].
//! Gives: [`Completion`]s, in order for each connection and for the WAL.
//! Always true: a buffer passed to an operation belongs to it until its completion. After [`SocketIo::close`] no
//! completion names that connection again. A WAL disk error is final.
//! Not here: the implementations (`platform::reactor::ring`, `platform::reactor::epoll`, the simulator), and
//! the meaning of the bytes.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use etchd_consensus::peers::DialFailed;
use etchd_state::credentials::{CredentialJob, CredentialResult};
use etchd_state::usage::RunQueueWaits;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::limits;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, JobToken, StoredFile};

pub use crate::os::buffer::{AlignedBuffer, ReceivedBytes};
use crate::os::clock::Clock;

/// A connection of this shard. It contains a generation, so that a closed connection's id never matches another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub SlabKey);

/// An event from outside. `S` is the type of an accepted socket ([`SocketIo::Socket`]).
#[derive(Debug)]
pub enum Completion<S> {
    /// A client has connected. Pass the socket to [`SocketIo::adopt`] here, or send it to another core.
    /// Dropping it closes the connection.
    Incoming {
        /// The socket, which belongs to no loop yet.
        socket: S,
        /// Position of the listener in the table of listeners.
        listener: usize,
    },
    /// Bytes were received. The buffer returns to the ring when `bytes` is dropped, so that should happen
    /// soon.
    Received {
        /// The connection on which the bytes arrived.
        conn: ConnId,
        /// The bytes, never empty.
        bytes: ReceivedBytes,
    },
    /// Nothing more will be received, or a send has failed. The loop must call [`SocketIo::close`]: at once, or
    /// after [`CloseCause::EndOfStream`] when its last responses are sent. A failed send may follow as a second
    /// completion of this kind.
    Closed {
        /// The connection that has ended.
        conn: ConnId,
        /// Why it has ended.
        cause: CloseCause,
    },
    /// The whole previous send of the connection is in the socket's buffer. The next one may follow.
    Sent {
        /// The connection that may send again.
        conn: ConnId,
    },
    /// A WAL write is complete and durable (unless syncs are off).
    LogWritten {
        /// The token that was passed to [`WalIo::log_write`].
        token: u64,
        /// The buffer of the write, which can be reused.
        buffer: AlignedBuffer,
    },
    /// A WAL write failed or was short. This is final: nothing more may be acknowledged.
    LogFailed {
        /// The token that was passed to [`WalIo::log_write`].
        token: u64,
        /// The disk error.
        error: io::Error,
    },
    /// A file job has ended.
    FileDone {
        /// The token that was passed to [`FileIo::file_job`].
        token: JobToken,
        /// The result of the job.
        result: Result<(), FileError>,
        /// How long each durable write to a checkpoint took, for the metrics.
        writes: Vec<Duration>,
    },
    /// A password was hashed or compared, or a token signed.
    CredentialDone {
        /// The token that was passed to [`CredentialIo::credential_job`].
        token: u64,
        /// The result of the job.
        result: CredentialResult,
    },
    /// [`SocketIo::dial`] has opened a connection, or has failed.
    Dialled {
        /// The token that was passed to [`SocketIo::dial`].
        token: u64,
        /// The socket, which belongs to no loop yet, or the reason of the failure.
        result: Result<S, DialError>,
    },
    /// Another thread has called [`Waker::wake`] since the last wait returned. Several calls cause one
    /// completion.
    Woken,
}

/// Why [`SocketIo::dial`] failed.
#[derive(Clone, Debug)]
pub struct DialError {
    /// The class of the failure, which the peer protocol acts on.
    pub kind: DialFailed,
    /// The DNS or socket error, for the log.
    pub reason: String,
}

impl From<DialFailed> for DialError {
    fn from(kind: DialFailed) -> DialError {
        let reason =
            if kind == DialFailed::ConnectionRefused { "connection refused" } else { "connection failed" };
        DialError { kind, reason: reason.to_owned() }
    }
}

/// Why a connection ended.
#[derive(Debug)]
#[allow(dead_code, reason = "the errors are there for whoever prints a cause")]
pub enum CloseCause {
    /// The peer sends nothing more. It may still read.
    EndOfStream,
    /// Receiving has failed, usually because of a reset.
    ReceiveFailed(io::Error),
    /// Sending has failed. It is unknown how much was sent.
    SendFailed(io::Error),
}

impl CloseCause {
    /// True if the connection has failed, and false if the peer has only finished sending and may still read.
    pub fn is_break(&self) -> bool {
        !matches!(self, CloseCause::EndOfStream)
    }
}

/// Why a job on a file has failed.
#[derive(Debug)]
pub enum FileError {
    /// The file system has no space, or a quota is reached. Nothing of the job's file is left. The job may be
    /// tried again later.
    NoSpace,
    /// A file does not hold what was written. The text describes the difference.
    Corrupt(String),
    /// These files were deleted, truncated or replaced.
    Missing(BTreeSet<StoredFile>),
    /// Any other error. It is final, because what is on the disk is unknown.
    Failed(io::Error),
}

impl From<FileError> for io::Error {
    /// Converts the error for callers that do not distinguish the cases.
    fn from(error: FileError) -> io::Error {
        match error {
            FileError::NoSpace => io::Error::from_raw_os_error(libc::ENOSPC),
            FileError::Corrupt(corruption) => io::Error::other(corruption),
            FileError::Missing(_) => io::ErrorKind::NotFound.into(),
            FileError::Failed(error) => error,
        }
    }
}

/// The bytes of one send, in pieces that are not copied.
#[derive(Debug, Default)]
pub struct SendPieces {
    pieces: Vec<Bytes>,
    bytes: usize,
}

impl SendPieces {
    /// Adds a piece at the end, unless it is empty. There may be at most [`limits::shard::SEND_PIECES_MAX`].
    pub fn push(&mut self, piece: Bytes) {
        if piece.is_empty() {
            return;
        }
        assert!(!self.is_full(), "a send has at most SEND_PIECES_MAX pieces");
        self.bytes += piece.len();
        self.pieces.push(piece);
    }

    /// Returns true if no further piece fits.
    pub fn is_full(&self) -> bool {
        self.pieces.len() >= limits::shard::SEND_PIECES_MAX
    }

    /// Returns true if there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Returns the total number of bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the pieces in order.
    pub fn pieces(&self) -> &[Bytes] {
        &self.pieces
    }

    /// Removes all pieces and keeps the capacity.
    pub fn clear(&mut self) {
        self.pieces.clear();
        self.bytes = 0;
    }
}

/// Wakes a loop from its wait, and can be used by any thread. A call costs little if the loop is awake.
#[derive(Clone)]
pub struct Waker(Arc<dyn WakeBackend>);

/// The backend-specific part of a [`Waker`].
pub trait WakeBackend: Send + Sync {
    /// Makes the current wait, or else the next one, return with [`Completion::Woken`].
    fn wake(&self);

    /// Begins a wakeup for a caller that has an io_uring. If the loop sleeps in an io_uring too, returns that ring's
    /// descriptor, and the caller must send it a `MSG_RING` message now. Otherwise does the whole wakeup and returns
    /// `None`.
    fn wake_by_message(&self) -> Option<i32> {
        self.wake();
        None
    }

    /// Wakes the loop unconditionally, for a caller whose ring message was not delivered.
    fn wake_now(&self) {
        self.wake();
    }
}

impl Waker {
    /// Wraps a backend's [`WakeBackend`].
    pub fn new(wake: Arc<dyn WakeBackend>) -> Waker {
        Waker(wake)
    }

    /// Wakes the loop. After its [`Completion::Woken`], the loop sees everything that the caller wrote before
    /// this call.
    pub fn wake(&self) {
        self.0.wake();
    }

    /// Wakes the loop, or returns the descriptor of its io_uring, which the caller must then send a message. See
    /// [`WakeBackend::wake_by_message`].
    pub fn wake_by_message(&self) -> Option<i32> {
        self.0.wake_by_message()
    }

    /// Wakes the loop after a ring message to it has failed. See [`WakeBackend::wake_now`].
    pub fn wake_now(&self) {
        self.0.wake_now();
    }
}

/// The connections of one loop.
pub trait SocketIo {
    /// An accepted connection that no loop has adopted yet. It can be sent to another core.
    type Socket: Send;

    /// Makes the socket a connection of this loop, and starts to receive on it.
    fn adopt(&mut self, socket: Self::Socket) -> ConnId;

    /// Connects to the host and port of a URL, without waiting for other attempts. [`Completion::Dialled`]
    /// reports the result, however long that takes.
    fn dial(&mut self, token: u64, url: &str);

    /// Cancels a connection attempt. A result that is already queued is still reported.
    fn cancel_dial(&mut self, token: u64);

    /// Sends `pieces`, which must not be empty, and leaves the argument empty, ready to be filled again. Each
    /// connection may have one send at a time; the next one may follow after [`Completion::Sent`]. The call
    /// is ignored if the connection is closed.
    fn send(&mut self, conn: ConnId, pieces: &mut SendPieces);

    /// Stops receiving. Data already in flight may still arrive, at most as much as the receive buffers hold.
    fn pause_receive(&mut self, conn: ConnId);

    /// Starts to receive again.
    fn resume_receive(&mut self, conn: ConnId);

    /// Cancels all operations in progress on a connection and closes it. From here on no completion names the
    /// connection. A send in progress may be cut short.
    fn close(&mut self, conn: ConnId);

    /// Returns the address of the other end of a connection. `None` means that it has no address, or that the
    /// address is no longer known.
    fn peer_address(&self, _conn: ConnId) -> Option<SocketAddr> {
        None
    }

    /// Makes a TCP connection fail when sent bytes stay unacknowledged for this long.
    fn limit_unacknowledged(&mut self, conn: ConnId, time: Duration);

    /// True if the other end of a connection is on the same machine.
    fn is_local(&self, _conn: ConnId) -> bool {
        false
    }

    /// Returns this server's address on a connection. `None` means that it has no address.
    fn local_address(&self, _conn: ConnId) -> Option<SocketAddr> {
        None
    }

    /// Returns the number of connections that are open or are still being closed.
    fn connections(&self) -> usize;

    /// Accepts no more connections, and frees the listeners' addresses.
    fn stop_accepting(&mut self);

    /// Stops accepting, but keeps the listening sockets open. New connections wait in the backlog until the member
    /// has restarted in this process.
    fn keep_listeners(&mut self) {}
}

/// WAL writes. Only the loop that owns the WAL uses them.
pub trait WalIo {
    /// Returns an empty buffer of at least `capacity` bytes for [`WalIo::log_write`]. It is a pooled one
    /// if such a buffer is free.
    fn log_buffer(&mut self, capacity: usize) -> AlignedBuffer;

    /// Writes the buffer at `offset` of the segment, durably and in one write. The offset and the length must be
    /// multiples of [`limits::log::BLOCK_BYTES`], and the segment must exist. Several writes may be in flight.
    /// Their completions arrive in call order.
    fn log_write(&mut self, token: u64, segment: u64, offset: u64, buffer: AlignedBuffer);

    /// How long the last loop iteration was blocked in a synchronous WAL write.
    fn blocked(&self) -> Duration {
        Duration::ZERO
    }

    /// Injects a bug, which tests must detect (M1): the next [`WalIo::log_write`] completes without having been synced.
    #[cfg(any(test, feature = "testing"))]
    fn log_skip_sync(&mut self) {}
}

/// File I/O that is too slow for a turn of the loop.
pub trait FileIo {
    /// Starts a job outside of the loop. [`Completion::FileDone`] reports its result. Concurrent jobs may run in
    /// any order.
    fn file_job(&mut self, token: JobToken, job: FileJob);

    /// Reads records that are not in memory from their files, outside of the loop. Any loop may call this. When the
    /// read has ended, the current [`Io::wait`] or else the next one returns [`Completion::Woken`].
    fn fetch(&mut self, fetch: Fetch);
}

/// Password and token operations, which are too slow for a turn of the loop.
pub trait CredentialIo {
    /// Starts a job outside of the loop. [`Completion::CredentialDone`] reports its result. The jobs of all
    /// loops of the process begin in the order in which they were requested.
    fn credential_job(&mut self, token: u64, job: CredentialJob);
}

/// Everything that one shard's loop needs from outside. Each loop has one thread and one `Io`, which is created on
/// that thread.
pub trait Io: SocketIo + WalIo + FileIo + CredentialIo {
    /// Returns the time at which the last [`Io::wait`] returned.
    fn now(&self) -> Monotonic;

    /// Returns the time since the last [`Io::wait`] returned.
    fn since_wait(&self) -> Duration {
        Clock.now().since(self.now())
    }

    /// Returns the CPU time that the loop's thread has used.
    fn cpu_time(&self) -> Duration;

    /// Returns how long the loop's thread has waited for a CPU. The call takes a few microseconds.
    fn run_queue_waits(&self) -> RunQueueWaits;

    /// Returns the wall clock time since 1970.
    fn unix_time(&self) -> Duration;

    /// Submits the queued operations before the caller does something that takes long. [`Io::wait`] also does
    /// this.
    fn submit(&mut self) {}

    /// Submits all queued operations, waits until something happens, and appends the events to `out`. Without
    /// a timeout it may wait forever; with a timeout of zero it does not wait. It may return early without
    /// any event.
    fn wait(&mut self, timeout: Option<Duration>, out: &mut Vec<Completion<Self::Socket>>);

    /// Returns the waker with which other threads wake this loop.
    fn waker(&self) -> Waker;

    /// Wakes another loop. If both loops use io_uring, the wakeup is sent with the next submission.
    fn wake(&mut self, target: &Waker);
}

/// Why a reactor can't be used on this machine. The text says what to do.
#[derive(Debug)]
pub enum SetupError {
    /// EPERM or EACCES, with the step that failed. io_uring or one of its calls is disabled, or a seccomp filter
    /// blocks it.
    Forbidden(&'static str, io::Error),
    /// ENOSYS: the kernel has no io_uring, or a filter hides it or one of its calls.
    Absent,
    /// ENOMEM, usually because of the locked memory limit.
    Memory(io::Error),
    /// EMFILE or ENFILE.
    Descriptors(io::Error),
    /// The kernel has io_uring but lacks a feature that the server needs.
    Lacks(&'static str),
    /// Any other error, with the step that failed.
    Failed(&'static str, io::Error),
}

impl SetupError {
    /// Wraps the error of a setup step, such as "create an eventfd". Running out of descriptors gets its own variant.
    pub fn of_step(step: &'static str, error: io::Error) -> SetupError {
        match error.raw_os_error() {
            Some(libc::EMFILE | libc::ENFILE) => SetupError::Descriptors(error),
            _ => SetupError::Failed(step, error),
        }
    }

    /// Wraps the error of a setup step that calls io_uring, and recognizes when io_uring is forbidden, absent or
    /// out of memory. A seccomp filter may block any of these calls.
    pub(crate) fn of_uring(step: &'static str, error: io::Error) -> SetupError {
        match error.raw_os_error() {
            Some(libc::EPERM | libc::EACCES) => SetupError::Forbidden(step, error),
            Some(libc::ENOSYS) => SetupError::Absent,
            Some(libc::ENOMEM) => SetupError::Memory(error),
            _ => SetupError::of_step(step, error),
        }
    }
}

impl fmt::Display for SetupError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SetupError::Forbidden(step, error) => write!(
                formatter,
                "io_uring is forbidden for this process (failed to {step}: {error}): set the sysctl \
                 kernel.io_uring_disabled to 0, or run the container with a seccomp profile that allows \
                 io_uring_setup, io_uring_enter and io_uring_register (Docker: --security-opt seccomp=...)"
            ),
            SetupError::Absent => formatter.write_str(
                "this kernel or sandbox has no io_uring (ENOSYS): run on Linux 6.1 or later, and in a container \
                 with a seccomp profile that allows io_uring (podman: --security-opt seccomp=...)",
            ),
            SetupError::Memory(error) => write!(
                formatter,
                "not enough memory for the io_uring queues ({error}): raise the locked memory limit to 8 MiB or more \
                 (ulimit -l 8192, systemd: LimitMEMLOCK=8M)"
            ),
            SetupError::Descriptors(error) => write!(
                formatter,
                "no file descriptor is available for the kernel I/O queues ({error}): raise the open file limit \
                 (ulimit -n, systemd: LimitNOFILE)"
            ),
            SetupError::Lacks(what) => {
                write!(formatter, "this kernel's io_uring lacks {what}: run on Linux 6.1 or later")
            }
            SetupError::Failed(step, error) => {
                write!(formatter, "failed to {step} ({error}): select the other I/O backend with --io")
            }
        }
    }
}

impl std::error::Error for SetupError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_says_what_to_do() {
        let of = |number| SetupError::of_step("create an eventfd", io::Error::from_raw_os_error(number));
        for (error, advice) in [
            (of(libc::ENOMEM), "create an eventfd"),
            (of(libc::EMFILE), "ulimit -n"),
            (of(libc::EIO), "create an eventfd"),
            (of(libc::EIO), "--io"),
            (SetupError::Lacks("ears"), "lacks ears: run on Linux 6.1"),
        ] {
            let text = error.to_string();
            assert!(text.contains(advice), "{text}");
        }
    }

    #[test]
    fn a_rejected_call_of_io_uring_has_its_fix() {
        let of = |number| SetupError::of_uring("receive with io_uring", io::Error::from_raw_os_error(number));
        for (number, advice) in [
            (libc::EPERM, "allows io_uring_setup, io_uring_enter and io_uring_register"),
            (libc::EACCES, "failed to receive with io_uring"),
            (libc::ENOSYS, "run on Linux 6.1 or later"),
            (libc::ENOMEM, "ulimit -l"),
            (libc::EMFILE, "ulimit -n"),
            (libc::EIO, "failed to receive with io_uring"),
        ] {
            let text = of(number).to_string();
            assert!(text.contains(advice), "{text}");
        }
    }
}
