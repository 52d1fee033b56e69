//! Connections whose reads and writes share one deadline, and blocking gRPC calls on them.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::reason;
use crate::os::clock::Clock;
use etchd_protocol::wire::client::{CallResult, GrpcClient};
use etchd_stdx::time::Monotonic;

/// The time at which an operation times out.
#[derive(Clone, Copy)]
pub struct Deadline(Monotonic);

impl Deadline {
    /// The deadline `time` from now.
    pub fn after(time: Duration) -> Deadline {
        Deadline(Clock.now() + time)
    }

    /// The time that is left, which is never zero.
    ///
    /// # Errors
    /// TimedOut if no time is left.
    fn remaining(self) -> io::Result<Duration> {
        let rest = self.0.since(Clock.now());
        if rest.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(rest) }
    }

    /// Calls `attempt` with the remaining time, and retries it if it is interrupted.
    ///
    /// The kernel never restarts a call on a socket that has a timeout. Signals interrupt such a call, and so
    /// does the clean-up of an io_uring that the thread has closed some milliseconds before.
    ///
    /// # Errors
    /// The error of `attempt`, or TimedOut if no time is left.
    pub fn wait<T>(self, mut attempt: impl FnMut(Duration) -> io::Result<T>) -> io::Result<T> {
        loop {
            match attempt(self.remaining()?) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }
}

/// A connection that can be read and written until the deadline.
pub struct DeadlineStream {
    /// The connection itself.
    pub stream: TcpStream,
    /// When reads and writes begin to fail.
    pub end: Deadline,
}

impl Read for DeadlineStream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.end.wait(|rest| self.stream.set_read_timeout(Some(rest)).and_then(|()| self.stream.read(bytes)))
    }
}

impl Write for DeadlineStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Sends all parts in one system call, which matters for the records of a TLS handshake. If the server rejects the
    /// first record and closes, a second write would fail before the server's alert is read.
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.end.wait(|rest| {
            self.stream.set_write_timeout(Some(rest))?;
            self.stream.write_vectored(parts)
        })
    }

    /// Does nothing, because a `TcpStream` has no buffer.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// True if a read or write failed because it timed out.
pub fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock)
}

/// The error of [`finish_call`] after a timeout. It is the only error after which the caller can keep waiting for
/// the response.
pub const NO_RESPONSE: &str = "timed out waiting for a response";

/// Sends a call that `client` has begun, and waits for its response. After any error but [`NO_RESPONSE`], the
/// connection is unusable.
pub fn finish_call(
    client: &mut GrpcClient,
    stream: &mut (impl Read + Write + ?Sized),
) -> Result<CallResult, String> {
    let failed = |error: io::Error| if is_timeout(&error) { NO_RESPONSE.to_owned() } else { reason(&error) };
    loop {
        stream.write_all(&client.take_output()).and_then(|()| stream.flush()).map_err(failed)?;
        let mut part = [0; 16 << 10];
        let length = stream.read(&mut part).map_err(failed)?;
        if length == 0 {
            return Err("the server closed the connection".to_owned());
        }
        if let Some(response) = client.receive(&part[..length])? {
            return Ok(response);
        }
    }
}
