//! The common parts of the reactors for real machines (`platform::reactor::ring`,
//! `platform::reactor::epoll`), in addition to the trait [`Io`].
//!
//! Owns: the trait that the server uses, the options of both reactors, and the fault injection hook for tests.
//! Takes and gives: plain values.
//! Always true: a reactor belongs to the thread that set it up.
//! Not here: which of them is used (`platform::reactor::pick`), and how they work.

use std::io;
use std::os::fd::OwnedFd;

use crate::disk::DataDirectory;
use crate::io::{Io, SetupError};
use crate::net::Listener;
use etchd_stdx::limits;

/// The options for creating a reactor.
#[derive(Debug)]
pub struct HostOptions {
    /// The sockets to accept from.
    pub listeners: Vec<Listener>,
    /// The data directory, for the core that owns the WAL.
    pub data: Option<DataDirectory>,
    /// Number of receive buffers, a power of two. The default is [`limits::shard::RECEIVE_BUFFERS`].
    pub receive_buffers: u16,
    /// Bytes of each receive buffer. The default is [`limits::shard::RECEIVE_BUFFER_BYTES`].
    pub receive_buffer_bytes: usize,
}

impl HostOptions {
    /// Returns options with the default sizes.
    pub fn new(listeners: Vec<Listener>, data: Option<DataDirectory>) -> HostOptions {
        HostOptions {
            listeners,
            data,
            receive_buffers: limits::shard::RECEIVE_BUFFERS,
            receive_buffer_bytes: limits::shard::RECEIVE_BUFFER_BYTES,
        }
    }
}

/// Kinds of operations, for the fault hook and for the tokens of a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum IoOperation {
    /// Accepting a connection from a listener.
    Accept = 1,
    /// Receiving on a connection.
    Receive = 2,
    /// Sending on a connection.
    Send = 3,
    /// Cancelling another operation (only in a ring).
    Cancel = 4,
    /// Writing to the WAL.
    LogWrite = 5,
    /// Reading the eventfd (only in a ring).
    WakeRead = 6,
    /// A message that has arrived from another ring.
    WakeMessage = 7,
    /// A message from this ring that could not be delivered.
    MessageFailed = 8,
    /// The `fdatasync` after a WAL write without `RWF_DSYNC`. Only a ring has this operation; the thread of
    /// `platform::reactor::epoll` does both in one.
    LogSync = 9,
}

/// A hook with which a test changes the result of an operation, which is a count or a negated error number.
/// The result of a send may only be changed into an error.
pub type FaultHook = Box<dyn FnMut(IoOperation, i32) -> i32>;

/// The hook of a test, if there is one.
#[derive(Default)]
pub struct OptionalFaultHook(Option<FaultHook>);

impl OptionalFaultHook {
    /// Wraps an optional hook.
    pub fn new(hook: Option<FaultHook>) -> OptionalFaultHook {
        OptionalFaultHook(hook)
    }

    /// Lets the hook, if there is one, change an operation's result, which is a count or a negated error number.
    pub(crate) fn rewrite(&mut self, operation: IoOperation, result: i32) -> i32 {
        self.0.as_mut().map_or(result, |hook| hook(operation, result))
    }

    /// Lets a test's hook, if there is one, change an operation's [`io::Result`]. `WouldBlock` bypasses the hook.
    pub(crate) fn rewrite_io_result(
        &mut self,
        operation: IoOperation,
        result: io::Result<usize>,
    ) -> io::Result<usize> {
        if self.0.is_none() {
            return result;
        }
        let number = match result {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            Err(error) => -error.raw_os_error().unwrap_or(libc::EIO),
            Ok(count) => i32::try_from(count).expect("an operation has far less than 2 GiB"),
        };
        let number = self.rewrite(operation, number);
        usize::try_from(number).map_err(|_| io::Error::from_raw_os_error(-number))
    }
}

/// A reactor in which tests can make operations fail.
#[cfg(any(test, feature = "internals"))]
pub trait FaultInjection {
    /// Sets the hook that changes results from here on.
    fn set_fault_hook(&mut self, hook: Option<FaultHook>);
}

/// The [`Io`] of a real machine, as the server's threads use it.
pub trait HostIo: Io<Socket = OwnedFd> + Sized {
    /// Sets up the reactor for the calling thread, which is the only one that may use it.
    ///
    /// # Errors
    /// The reason why this reactor can't be used here, and what to do about it.
    fn set_up(options: HostOptions) -> Result<Self, SetupError>;

    /// Adds listeners to accept from. They get the next indexes in the table of listeners.
    fn listen(&mut self, listeners: Vec<Listener>);

    /// Removes and returns the listeners that [`keep_listeners`](crate::io::SocketIo::keep_listeners) has left open for
    /// a restart in this process.
    fn take_listeners(&mut self) -> Vec<Listener>;

    /// Returns the names of optional kernel features, and whether each is in use. They are logged at startup.
    fn fast_paths(&self) -> Vec<(&'static str, bool)>;
}
