//! Listening sockets, and the parts of accepting and sending that both reactors share.
//!
//! Owns: listening sockets and the files of unix sockets, the pauses of listeners, and the progress of sends.
//! Takes: addresses.
//! Gives: bound [`Listener`]s to accept from, and errors with etcd's texts.
//! Always true: the file of a unix socket is removed together with its listener. The file of a socket that is
//! still in use is not replaced.
//! Not here: the system calls of accepts and sends, TLS, what is served, and the URLs that name addresses
//! (`member::config`).

mod accept;
pub(crate) mod addresses;
mod deadline;
mod dial;
pub mod dns;
mod progress;

use std::fmt;
use std::fs;
use std::io;
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use crate::os::system;
use etchd_stdx::limits::shard::{
    CONNECTIONS_MAX, LISTEN_BACKLOG, TCP_KEEPALIVE_SECONDS, TCP_PROBE_SECONDS, TCP_PROBES_MAX,
};

pub(crate) use accept::Acceptors;
pub use deadline::{Deadline, DeadlineStream, NO_RESPONSE, finish_call, is_timeout};
pub(crate) use dial::{Dialler, dial_address};
pub use dial::{dial, set_peer_source};
pub(crate) use progress::SendProgress;

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    /// A TCP address.
    Tcp(SocketAddr),
    /// A unix socket. The host and the path of the URL form one file name.
    Unix(PathBuf),
}

/// A failure to listen on an address. The text is etcd's.
#[derive(Debug)]
pub struct ListenError {
    /// The address.
    pub address: ListenAddress,
    /// The cause.
    pub error: io::Error,
}

impl fmt::Display for ListenError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "listen {}: bind: {}", self.address, reason(&self.error))
    }
}

impl std::error::Error for ListenError {}

impl fmt::Display for ListenAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ListenAddress::Tcp(address) => write!(formatter, "tcp {address}"),
            ListenAddress::Unix(path) => write!(formatter, "unix {}", path.display()),
        }
    }
}

/// Returns the text of a system error in Go's form: without the number, and beginning with a lower-case
/// letter.
pub fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}

/// A bound and listening socket.
#[derive(Debug)]
pub struct Listener {
    address: ListenAddress,
    socket: OwnedFd,
}

impl Listener {
    /// Binds and listens. If the address is busy, it retries for a while, because a killed process keeps its
    /// address for some milliseconds.
    #[cfg(any(test, feature = "internals"))]
    pub fn bind(address: &ListenAddress) -> Result<Listener, ListenError> {
        let timeout = Duration::from_millis(etchd_stdx::limits::shard::BIND_RETRY_MILLISECONDS);
        Listener::bind_within(address, false, timeout)
    }

    /// Listens on an address, retrying for up to `timeout` while it is in use. With `shares_port`, other processes
    /// of the same user may listen on the port too, if all of them set `SO_REUSEPORT`.
    pub fn bind_within(
        address: &ListenAddress,
        shares_port: bool,
        timeout: Duration,
    ) -> Result<Listener, ListenError> {
        const PAUSE: Duration = Duration::from_millis(10);
        let mut waited = Duration::ZERO;
        let socket = loop {
            match bind(address, shares_port) {
                Ok(socket) => break socket,
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && waited < timeout => {
                    sleep(PAUSE);
                    waited += PAUSE;
                }
                Err(error) => return Err(ListenError { address: address.clone(), error }),
            }
        };
        let mut listener = Listener { address: address.clone(), socket };
        listener.set_up().map_err(|error| ListenError { address: address.clone(), error })?;
        Ok(listener)
    }

    /// Adopts a listening socket from an earlier process if it is bound to one of the `wanted` addresses, and
    /// closes it otherwise.
    pub fn inherit(socket: OwnedFd, wanted: &[ListenAddress]) -> Option<Listener> {
        system::socket_option(socket.as_fd(), libc::SOL_SOCKET, libc::SO_ACCEPTCONN)
            .ok()
            .filter(|it| *it != 0)?;
        let socket = TcpListener::from(socket);
        // On a non-blocking socket, an io_uring accept would return EAGAIN.
        socket.set_nonblocking(false).ok()?;
        let (bound, socket) = (socket.local_addr().ok(), UnixListener::from(OwnedFd::from(socket)));
        let is_bound = |address: &&ListenAddress| match (address, bound) {
            (ListenAddress::Tcp(address), Some(bound)) if address.ip().is_unspecified() => {
                bound.ip().is_unspecified() && bound.port() == address.port()
            }
            (ListenAddress::Tcp(address), _) => bound == Some(*address),
            // The file is gone if it was in a directory that systemd empties.
            (ListenAddress::Unix(path), _) => {
                socket.local_addr().is_ok_and(|bound| bound.as_pathname() == Some(path)) && path.exists()
            }
        };
        Some(Listener { address: wanted.iter().find(is_bound)?.clone(), socket: socket.into() })
    }

    /// Returns the address on which the socket listens. Port 0 was replaced by the port that the kernel
    /// chose.
    pub fn address(&self) -> &ListenAddress {
        &self.address
    }

    /// The listening socket.
    pub fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Makes accepts non-blocking. Do not use this with io_uring, whose accepts would return EAGAIN.
    pub fn set_nonblocking(&self) -> io::Result<()> {
        system::with_socket(self.socket(), |socket: &TcpListener| socket.set_nonblocking(true))
    }

    /// Duplicates the socket. Dropping the duplicate does not remove the file of a unix socket.
    pub fn duplicate(&self) -> io::Result<TcpListener> {
        self.socket.try_clone().map(TcpListener::from)
    }

    /// Starts listening. For TCP, it also sets `TCP_NODELAY` and keepalive, and records the port that was bound.
    fn set_up(&mut self) -> io::Result<()> {
        let socket = self.socket.as_fd();
        system::listen(socket, LISTEN_BACKLOG)?;
        if let ListenAddress::Tcp(address) = &mut self.address {
            // Accepted sockets inherit these options.
            for (level, name, value) in [
                (libc::IPPROTO_TCP, libc::TCP_NODELAY, 1),
                (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
                (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, TCP_KEEPALIVE_SECONDS),
                (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, TCP_PROBE_SECONDS),
                (libc::IPPROTO_TCP, libc::TCP_KEEPCNT, TCP_PROBES_MAX),
            ] {
                system::set_socket_option(socket, level, name, value)?;
            }
            address.set_port(TcpListener::from(socket.try_clone_to_owned()?).local_addr()?.port());
        }
        Ok(())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let ListenAddress::Unix(path) = &self.address {
            // If the file was removed before, there is nothing to do.
            ignore_absent_file(fs::remove_file(path));
        }
    }
}

/// How many clients may be connected under the open file `limit`, if the server itself needs `reserved` descriptors.
/// `None` if no descriptor is left for clients.
pub fn connections_max(limit: u64, reserved: u64) -> Option<u64> {
    let left = limit.saturating_sub(reserved).min(CONNECTIONS_MAX);
    (left > 0).then_some(left)
}

/// Binds a socket, without retrying. `shares_port` sets `SO_REUSEPORT`. As in etcd, `0.0.0.0` and `[::]` both stand
/// for all IPv4 and IPv6 addresses, if the machine has IPv6.
fn bind(address: &ListenAddress, shares_port: bool) -> io::Result<OwnedFd> {
    match address {
        ListenAddress::Tcp(address) if address.ip().is_unspecified() => {
            match system::bind_tcp((Ipv6Addr::UNSPECIFIED, address.port()).into(), shares_port) {
                Err(error) if lacks_ipv6(&error) => system::bind_tcp(*address, shares_port),
                bound => bound,
            }
        }
        ListenAddress::Tcp(address) => system::bind_tcp(*address, shares_port),
        ListenAddress::Unix(path) => {
            remove_stale_socket(path)?;
            UnixListener::bind(path).map(OwnedFd::from)
        }
    }
}

/// Checks whether startup could listen on an address, without accepting connections or changing any file.
/// `shares_port` sets `SO_REUSEPORT`.
pub fn try_address(address: &ListenAddress, shares_port: bool) -> Result<(), ListenError> {
    let result = match address {
        ListenAddress::Tcp(_) => bind(address, shares_port).map(drop),
        ListenAddress::Unix(path) => {
            let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
            match fs::symlink_metadata(path) {
                // An existing socket file is fine: startup removes it if it is stale.
                Ok(metadata) if !metadata.file_type().is_socket() => Err(io::ErrorKind::AlreadyExists.into()),
                _ => system::may_write(directory.unwrap_or(Path::new("."))),
            }
        }
    };
    result.map_err(|error| ListenError { address: address.clone(), error })
}

/// Returns true for the errors of a kernel that was built or started without IPv6.
fn lacks_ipv6(error: &io::Error) -> bool {
    let without = [libc::EAFNOSUPPORT, libc::EADDRNOTAVAIL, libc::EPROTONOSUPPORT, libc::ENOPROTOOPT];
    error.raw_os_error().is_some_and(|number| without.contains(&number))
}

/// Removes a socket file on which nothing listens. Other files are kept, and make the bind fail.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket());
    if !is_socket {
        return Ok(());
    }
    match UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        _ => Ok(()),
    }
}

/// Returns the address of the other end of a TCP connection. An IPv4 address is returned as such, even if the
/// listener also accepts IPv6.
pub fn peer_address(socket: BorrowedFd<'_>) -> Option<SocketAddr> {
    canonical(system::with_socket(socket, TcpStream::peer_addr))
}

/// The address of this end of a TCP connection, with an IPv4-mapped address converted to IPv4.
pub fn local_address(socket: BorrowedFd<'_>) -> Option<SocketAddr> {
    canonical(system::with_socket(socket, TcpStream::local_addr))
}

/// Makes a TCP connection fail when sent bytes stay unacknowledged for this long.
pub(crate) fn limit_unacknowledged(socket: BorrowedFd<'_>, time: std::time::Duration) {
    let milliseconds = i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
    // A unix socket rejects the option, but cannot lose bytes anyway.
    _ = system::set_socket_option(socket, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, milliseconds);
}

/// Converts an IPv4-mapped IPv6 address to IPv4, and an error to `None`.
fn canonical(address: io::Result<SocketAddr>) -> Option<SocketAddr> {
    let address = address.ok()?;
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

/// True if the other end of a connection is on the same machine: it uses a socket file, a loopback address,
/// or the address that it has connected to.
pub fn is_local(socket: BorrowedFd<'_>) -> bool {
    match (peer_address(socket), local_address(socket)) {
        (Some(peer), Some(own)) => peer.ip().is_loopback() || peer.ip() == own.ip(),
        // No IP address: it is local if it is a unix socket.
        _ => system::with_socket(socket, UnixStream::peer_addr).is_ok(),
    }
}

/// Ignores the result of removing a file that may already be gone.
fn ignore_absent_file(_result: io::Result<()>) {}

#[cfg(test)]
mod tests {
    use etchd_stdx::skip::skip;

    use super::*;
    use crate::disk::ScratchDir;

    #[test]
    fn a_busy_address_is_reported_in_the_words_of_etcd() {
        let address = ListenAddress::Tcp("127.0.0.1:0".parse().expect("an address"));
        let first = Listener::bind(&address).expect("binds");
        let ListenAddress::Tcp(taken) = *first.address() else { panic!("not TCP") };
        assert_ne!(taken.port(), 0);
        let error =
            Listener::bind_within(first.address(), false, Duration::from_millis(30)).expect_err("busy");
        assert_eq!(error.to_string(), format!("listen tcp {taken}: bind: address already in use"));
    }

    #[test]
    fn the_address_of_everybody_has_both_kinds() {
        if let Err(error) = TcpListener::bind("[::1]:0") {
            return skip(&format!("no IPv6 here: {error}"));
        }
        for any in ["0.0.0.0:0", "[::]:0"] {
            let listener =
                Listener::bind(&ListenAddress::Tcp(any.parse().expect("an address"))).expect("binds");
            // This must hold whatever the value of `net.ipv6.bindv6only` is.
            let only_ipv6 = system::socket_option(listener.socket(), libc::IPPROTO_IPV6, libc::IPV6_V6ONLY);
            assert_eq!(only_ipv6.expect("is IPv6"), 0);
            let ListenAddress::Tcp(address) = *listener.address() else { panic!("not TCP") };
            assert_eq!(
                address.ip().to_string(),
                any.trim_end_matches(":0").trim_matches(['[', ']']),
                "as given"
            );
            for local in ["127.0.0.1", "::1"] {
                let local: std::net::IpAddr = local.parse().expect("an address");
                let client = TcpStream::connect((local, address.port())).expect("is let in");
                let (accepted, _) = listener.duplicate().expect("a descriptor").accept().expect("is there");
                assert_eq!(peer_address(accepted.as_fd()), client.local_addr().ok());
                assert_eq!(local_address(accepted.as_fd()), client.peer_addr().ok());
            }
        }
    }

    /// etcd 3.7.4 drops a vanished client after the same time.
    #[test]
    fn a_vanished_client_is_given_up_after_165_seconds() {
        let listener =
            Listener::bind(&ListenAddress::Tcp("127.0.0.1:0".parse().expect("an address"))).expect("binds");
        let ListenAddress::Tcp(address) = *listener.address() else { panic!("not TCP") };
        let _client = TcpStream::connect(address).expect("is let in");
        let (accepted, _) = listener.duplicate().expect("a descriptor").accept().expect("is there");
        let option = |name| system::socket_option(accepted.as_fd(), libc::IPPROTO_TCP, name).expect("is TCP");
        assert_eq!(option(libc::TCP_KEEPIDLE) + option(libc::TCP_KEEPCNT) * option(libc::TCP_KEEPINTVL), 165);
    }

    #[test]
    fn a_port_is_shared_if_all_request_it() {
        let timeout = Duration::ZERO;
        for any in ["127.0.0.1:0", "0.0.0.0:0"] {
            let address = ListenAddress::Tcp(any.parse().expect("an address"));
            let first = Listener::bind_within(&address, true, timeout).expect("binds");
            Listener::bind_within(first.address(), true, timeout).expect("both ask for it");
            try_address(first.address(), true).expect("a third could, too");
            Listener::bind_within(first.address(), false, timeout).expect_err("one does not");
            try_address(first.address(), false).expect_err("one does not");
        }
    }

    #[test]
    fn a_busy_address_is_retried() {
        let address = ListenAddress::Tcp("127.0.0.1:0".parse().expect("an address"));
        let first = Listener::bind(&address).expect("binds");
        let address = first.address().clone();
        let holder = std::thread::spawn(move || {
            sleep(Duration::from_millis(60));
            drop(first);
        });
        Listener::bind(&address).expect("waits until it is free");
        holder.join().expect("lets go");
    }

    #[test]
    fn a_stale_socket_file_is_replaced_and_a_living_one_is_not() {
        let scratch = ScratchDir::new("unix");
        let path = scratch.0.join("localhost:2379");
        let address = ListenAddress::Unix(path.clone());
        drop(UnixListener::bind(&path).expect("binds"));
        assert!(path.exists(), "std leaves the file");
        let listener = Listener::bind(&address).expect("replaces the stale file");
        let error = Listener::bind_within(&address, false, Duration::from_millis(30)).expect_err("is alive");
        let expected = format!("listen unix {}: bind: address already in use", path.display());
        assert_eq!(error.to_string(), expected);
        UnixStream::connect(&path).expect("the living listener was left alone");
        drop(listener);
        assert!(!path.exists(), "the file goes with its listener");

        fs::write(&path, "data").expect("writes a file");
        Listener::bind_within(&address, false, Duration::from_millis(30)).expect_err("is a file");
        assert_eq!(fs::read(&path).expect("reads"), b"data");
    }

    #[test]
    fn descriptors_are_kept_back() {
        assert_eq!(connections_max(0, 150), None);
        assert_eq!(connections_max(150, 150), None);
        assert_eq!(connections_max(151, 150), Some(1));
        assert_eq!(connections_max(u64::MAX, 150), Some(CONNECTIONS_MAX));
    }
}
