//! Opens connections to other members.
//!
//! No attempt waits for another. One thread connects without blocking, and each host name is resolved on its own
//! thread. There are no timeouts: `consensus::peers` decides how many attempts there are and when they end. The
//! sockets passed to an event loop stay non-blocking.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::Builder;
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};
use socket2::{Domain, Socket, Type};

use crate::io::{Completion, DialError, Waker};
use crate::os::clock::Clock;
use etchd_consensus::cluster::urls;
use etchd_consensus::peers::DialFailed;
use etchd_stdx::time::Monotonic;

/// How long one address of a host may stay silent before the next is tried in parallel (RFC 8305).
const NEXT_ADDRESS_MILLISECONDS: u64 = 250;

/// A process is one member, so this covers its peer requests during startup as well as the event loop's.
static PEER_SOURCE: OnceLock<IpAddr> = OnceLock::new();

/// Binds all later peer connections to this local address. Only the first call has an effect.
pub fn set_peer_source(address: IpAddr) {
    PEER_SOURCE.get_or_init(|| address);
}

type DialResult = (u64, Result<OwnedFd, DialError>);

/// Resolves `HOST:PORT`. It may block for a long time.
type LookUp = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// A message to the connecting thread.
enum DialCommand {
    Dial(u64, String),
    Cancel(u64),
    /// The lookup of this host name and port has ended.
    Found(String, io::Result<Vec<SocketAddr>>),
    Stop,
}

/// The channel to the connecting thread.
#[derive(Clone)]
struct DialChannel {
    queue: Sender<DialCommand>,
    waker: Arc<mio::Waker>,
}

impl DialChannel {
    fn send(&self, order: DialCommand) {
        // The thread exits only after `DialCommand::Stop`.
        if self.queue.send(order).is_ok() {
            self.waker.wake().expect("an eventfd can be written to");
        }
    }
}

/// A loop's handle to its connecting thread, which starts with the first dial.
pub(crate) struct Dialler {
    orders: Option<DialChannel>,
    report: Sender<DialResult>,
    done: Receiver<DialResult>,
    nudger: Waker,
    look_up: LookUp,
}

impl Dialler {
    /// Creates the handle without starting a thread. `nudger` wakes the event loop when an attempt has finished.
    pub(crate) fn new(nudger: Waker) -> Dialler {
        let (report, done) = channel();
        let look_up = |name: &str| name.to_socket_addrs().map(Vec::from_iter);
        Dialler { orders: None, report, done, nudger, look_up }
    }

    /// Starts connecting to `url` on the connecting thread, as [`crate::io::SocketIo::dial`] requires. The result is
    /// reported with `token`.
    pub(crate) fn dial(&mut self, token: u64, url: &str) {
        match self.orders.take().map_or_else(|| self.start(), Ok) {
            Ok(orders) => self.orders.insert(orders).send(DialCommand::Dial(token, url.to_owned())),
            Err(error) => {
                tracing::error!(%error, "cannot start a thread to connect to peers: raise the process and open file limits");
                self.report.send((token, Err(dial_error("dial", &error)))).expect("this has the receiver");
                self.nudger.wake();
            }
        }
    }

    /// Cancels the connection attempt with this token, as [`crate::io::SocketIo::cancel_dial`] requires.
    pub(crate) fn cancel(&self, token: u64) {
        self.orders.iter().for_each(|orders| orders.send(DialCommand::Cancel(token)));
    }

    /// Starts the connecting thread, and returns the channel to it.
    fn start(&self) -> io::Result<DialChannel> {
        let (poll, (queue, received)) = (Poll::new()?, channel());
        let orders = DialChannel { queue, waker: Arc::new(mio::Waker::new(poll.registry(), ORDERS)?) };
        let connector = DialThread {
            poll,
            orders: orders.clone(),
            attempts: HashMap::new(),
            lookups: HashMap::new(),
            look_up: self.look_up,
            report: self.report.clone(),
            nudger: self.nudger.clone(),
        };
        Builder::new().name("etchd-dial".into()).spawn(move || connector.run(&received))?;
        Ok(orders)
    }

    /// Appends a completion to `out` for each connection attempt that has finished.
    pub(crate) fn take_done(&self, out: &mut Vec<Completion<OwnedFd>>) {
        out.extend(self.done.try_iter().map(|(token, result)| Completion::Dialled { token, result }));
    }
}

impl Drop for Dialler {
    fn drop(&mut self) {
        self.orders.iter().for_each(|orders| orders.send(DialCommand::Stop));
    }
}

/// The token of the thread's waker. Sockets have the tokens of their attempts.
const ORDERS: Token = Token(usize::MAX);

/// The state of the connecting thread.
struct DialThread {
    poll: Poll,
    orders: DialChannel,
    attempts: HashMap<u64, DialAttempt>,
    /// The names that are being looked up, each with the attempts that wait for it.
    lookups: HashMap<String, Vec<u64>>,
    look_up: LookUp,
    report: Sender<DialResult>,
    nudger: Waker,
}

/// An attempt to reach a host at any of its addresses.
struct DialAttempt {
    untried: VecDeque<SocketAddr>,
    /// The time at which the next address is tried, although the earlier ones have not failed.
    next_at: Monotonic,
    connecting: Vec<(SocketAddr, mio::net::TcpStream)>,
    /// The result if no address accepts the connection.
    failure: Option<DialError>,
}

impl DialThread {
    /// Handles commands and advances all attempts, until [`DialCommand::Stop`].
    fn run(mut self, orders: &Receiver<DialCommand>) {
        let mut events = Events::with_capacity(64);
        loop {
            let untried = self.attempts.values().filter(|attempt| !attempt.untried.is_empty());
            let timeout = untried.map(|attempt| attempt.next_at.since(Clock.now())).min();
            if let Err(error) = self.poll.poll(&mut events, timeout) {
                assert_eq!(error.kind(), io::ErrorKind::Interrupted, "only a signal ends a wait for sockets");
            }
            for order in orders.try_iter() {
                match order {
                    DialCommand::Dial(token, url) => self.begin(token, &url),
                    DialCommand::Cancel(token) => {
                        self.attempts.remove(&token);
                        self.lookups.values_mut().for_each(|waiting| waiting.retain(|of| *of != token));
                    }
                    DialCommand::Found(name, addresses) => {
                        for token in self.lookups.remove(&name).unwrap_or_default() {
                            self.handle_lookup_result(token, &name, &addresses);
                        }
                    }
                    DialCommand::Stop => return,
                }
            }
            // There are few attempts, so check them all.
            for (token, mut attempt) in std::mem::take(&mut self.attempts) {
                match attempt.advance(&self.poll, token) {
                    Some(result) => self.finish(token, result),
                    None => drop(self.attempts.insert(token, attempt)),
                }
            }
        }
    }

    /// Starts a connection attempt. A unix socket is connected at once. A host name is resolved first; concurrent
    /// attempts for the same name share one lookup.
    fn begin(&mut self, token: u64, url: &str) {
        let Ok(url) = urls::parse(url) else {
            return self
                .finish(token, Err(DialError { kind: DialFailed::Other, reason: "invalid URL".to_owned() }));
        };
        if url.scheme.is_unix() {
            // A unix socket connects or fails immediately.
            let made = mio::net::UnixStream::connect(url.socket_path()).map(OwnedFd::from);
            return self.finish(token, made.map_err(|error| dial_error("dial unix", &error)));
        }
        if let Ok(address) = url.authority.parse() {
            self.attempts.insert(token, DialAttempt::new(&[address]));
        } else if let Some(waiting) = self.lookups.get_mut(&url.authority) {
            waiting.push(token);
        } else {
            let (name, orders, look_up) = (url.authority.clone(), self.orders.clone(), self.look_up);
            let work = move || orders.send(DialCommand::Found(name.clone(), look_up(&name)));
            match Builder::new().name("etchd-lookup".into()).spawn(work) {
                Ok(_) => drop(self.lookups.insert(url.authority, vec![token])),
                // Without a thread, a blocking lookup is better than none.
                Err(_) => self.handle_lookup_result(token, &url.authority, &look_up(&url.authority)),
            }
        }
    }

    /// Starts connecting to the addresses that a lookup has found, or reports its failure.
    fn handle_lookup_result(&mut self, token: u64, authority: &str, addresses: &io::Result<Vec<SocketAddr>>) {
        match addresses {
            Ok(addresses) => drop(self.attempts.insert(token, DialAttempt::new(addresses))),
            Err(error) => {
                let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
                let reason = format!("dial tcp: lookup {host}: {}", super::reason(error));
                // A name server's rejection says nothing about the peer's process.
                self.finish(token, Err(DialError { kind: DialFailed::Other, reason }));
            }
        }
    }

    /// Sends an attempt's result to the loop, and wakes it.
    fn finish(&self, token: u64, result: Result<OwnedFd, DialError>) {
        if self.report.send((token, result)).is_ok() {
            self.nudger.wake();
        }
    }
}

impl DialAttempt {
    fn new(addresses: &[SocketAddr]) -> DialAttempt {
        let untried = addresses.iter().copied().collect();
        DialAttempt { untried, next_at: Monotonic::default(), connecting: Vec::new(), failure: None }
    }

    /// Checks the connecting sockets, and tries further addresses that are due. Returns the connected socket or the
    /// final error, or `None` while the attempt is still in progress.
    fn advance(&mut self, poll: &Poll, token: u64) -> Option<Result<OwnedFd, DialError>> {
        for (address, mut stream) in std::mem::take(&mut self.connecting) {
            match stream.take_error().unwrap_or_else(Some) {
                Some(error) => self.record_address_failure(address, &error),
                None if stream.peer_addr().is_err() => self.connecting.push((address, stream)),
                None => {
                    let made = poll
                        .registry()
                        .deregister(&mut stream)
                        .and_then(|()| stream.set_nodelay(true))
                        .map(|()| stream.into());
                    return Some(made.map_err(|error| DialError {
                        kind: DialFailed::Other,
                        ..dial_error("dial tcp", &error)
                    }));
                }
            }
        }
        while self.next_at <= Clock.now()
            && let Some(address) = self.untried.pop_front()
        {
            self.next_at = Clock.now() + Duration::from_millis(NEXT_ADDRESS_MILLISECONDS);
            let begun = begin_connect(address, PEER_SOURCE.get().copied()).and_then(|mut stream| {
                poll.registry().register(&mut stream, Token(token as usize), Interest::WRITABLE)?;
                Ok(stream)
            });
            match begun {
                Ok(stream) => self.connecting.push((address, stream)),
                Err(error) => self.record_address_failure(address, &error),
            }
        }
        self.connecting
            .is_empty()
            .then(|| Err(self.failure.take().unwrap_or_else(|| DialFailed::Other.into())))
    }

    /// Records the failure of one address, and makes the next one due at once. The attempt ends with
    /// `DialFailed::ConnectionRefused` only if all its addresses fail that way.
    fn record_address_failure(&mut self, address: SocketAddr, error: &io::Error) {
        self.next_at = Monotonic::default();
        if self.failure.as_ref().is_none_or(|earlier| earlier.kind == DialFailed::ConnectionRefused) {
            self.failure = Some(dial_error(&format!("dial tcp {address}: connect"), error));
        }
    }
}

/// Connects to the address in the URL of a member, which may also name a unix socket, and waits for the
/// result.
///
/// # Errors
/// The connection failed or timed out.
pub fn dial(url: &str, timeout: Duration) -> Result<OwnedFd, DialFailed> {
    let url = urls::parse(url).map_err(|_| DialFailed::Other)?;
    if url.scheme.is_unix() {
        return UnixStream::connect(url.socket_path())
            .map(OwnedFd::from)
            .map_err(|error| classify_dial_error(&error));
    }
    let mut failed = DialFailed::Other;
    for address in url.authority.to_socket_addrs().map_err(|_| DialFailed::Other)? {
        match dial_address(address, PEER_SOURCE.get().copied(), timeout) {
            Ok(socket) => return Ok(socket),
            Err(why) => failed = why,
        }
    }
    Err(failed)
}

/// Connects to one TCP address, from `source` if possible, and waits for the result.
pub(crate) fn dial_address(
    address: SocketAddr,
    source: Option<IpAddr>,
    timeout: Duration,
) -> Result<OwnedFd, DialFailed> {
    let socket = new_socket(address, source).map_err(|_| DialFailed::Other)?;
    socket.connect_timeout(&address.into(), timeout).map_err(|error| classify_dial_error(&error))?;
    socket.set_tcp_nodelay(true).map_err(|_| DialFailed::Other)?;
    Ok(socket.into())
}

/// Starts a non-blocking connection to `address`, from `source` if possible.
fn begin_connect(address: SocketAddr, source: Option<IpAddr>) -> io::Result<mio::net::TcpStream> {
    let socket = new_socket(address, source)?;
    socket.set_nonblocking(true)?;
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(mio::net::TcpStream::from_std(socket.into())),
    }
}

/// Creates a socket for `target`. It stays unbound if `source` has another family or is not local, as behind
/// NAT.
fn new_socket(target: SocketAddr, source: Option<IpAddr>) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(target), Type::STREAM, None)?;
    let source = source.filter(|source| source.is_ipv4() == target.is_ipv4());
    match source.map(|source| socket.bind(&SocketAddr::new(source, 0).into())) {
        Some(Err(error)) if error.kind() != io::ErrorKind::AddrNotAvailable => Err(error),
        _ => Ok(socket),
    }
}

fn dial_error(operation: &str, error: &io::Error) -> DialError {
    DialError { kind: classify_dial_error(error), reason: format!("{operation}: {}", super::reason(error)) }
}

fn classify_dial_error(error: &io::Error) -> DialFailed {
    match error.kind() {
        // `NotFound` means that a unix socket's file is missing. Either way, nothing listens there.
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => DialFailed::ConnectionRefused,
        _ => DialFailed::Other,
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsFd;

    use super::*;
    use crate::io::WakeBackend;
    use crate::os::system;

    const LONG: Duration = Duration::from_secs(30);

    struct Nobody;

    impl WakeBackend for Nobody {
        fn wake(&self) {}
    }

    fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("there is a port");
        let address = listener.local_addr().expect("it is bound");
        (listener, address)
    }

    /// A listener whose queue is full, so that the kernel drops further requests like a silent machine.
    fn silent() -> (impl Sized, SocketAddr) {
        let (listener, address) = listener();
        system::listen(listener.as_fd(), 0).expect("the queue can be shortened");
        let connect = |_| TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok();
        ((listener, (0..8).map_while(connect).collect::<Vec<_>>()), address)
    }

    /// Hangs on `slow:1`. Other names are lists of ports at 127.0.0.1, as in `p2380-2381:1`.
    fn look_up(name: &str) -> io::Result<Vec<SocketAddr>> {
        if name == "slow:1" {
            std::thread::sleep(2 * LONG);
        }
        let ports = name.trim_start_matches('p').trim_end_matches(":1").split('-');
        ports
            .map(|port| Ok(([127, 0, 0, 1], port.parse().or(Err(io::Error::other("no such host")))?).into()))
            .collect()
    }

    #[test]
    fn silent_addresses_and_names_delay_no_other_attempt() {
        let ((_kept, silent), (_open, open), (_, closed)) = (silent(), listener(), listener());
        let mut dialler = Dialler::new(Waker::new(Arc::new(Nobody)));
        dialler.look_up = look_up;
        for token in 10..50 {
            dialler.dial(token, &format!("http://{silent}"));
            dialler.dial(token + 100, "http://slow:1");
        }
        for (url, expected) in [
            (format!("http://{open}"), Ok(())),
            (format!("http://p{}-{}-{}:1", silent.port(), closed.port(), open.port()), Ok(())),
            (
                format!("http://{closed}"),
                Err((
                    DialFailed::ConnectionRefused,
                    format!("dial tcp {closed}: connect: connection refused"),
                )),
            ),
            (
                "http://unknown:1".to_owned(),
                Err((DialFailed::Other, "dial tcp: lookup unknown: no such host".to_owned())),
            ),
            (
                "unix:///no/such/socket".to_owned(),
                Err((DialFailed::ConnectionRefused, "dial unix: no such file or directory".to_owned())),
            ),
        ] {
            dialler.dial(1, &url);
            let (token, result) = dialler.done.recv_timeout(LONG).expect("it waits for nobody");
            let result = result.map(drop).map_err(|error| (error.kind, error.reason));
            assert_eq!((token, result), (1, expected), "{url}");
        }
    }

    #[test]
    fn connections_come_from_the_source_address_if_it_is_usable() {
        let (listener, address) = listener();
        for (source, seen) in [("127.0.0.7", "127.0.0.7"), ("::1", "127.0.0.1"), ("192.0.2.1", "127.0.0.1")] {
            let source = source.parse().ok();
            let _sockets =
                (dial_address(address, source, LONG).unwrap(), begin_connect(address, source).unwrap());
            for _ in 0..2 {
                assert_eq!(listener.accept().unwrap().1.ip().to_string(), seen);
            }
        }
    }

    #[test]
    fn a_closed_port_is_distinguished_from_other_failures() {
        let (listener, address) = listener();
        let url = format!("http://{address}");
        assert!(dial(&url, LONG).is_ok());
        drop(listener);
        assert_eq!(dial(&url, LONG).expect_err("nobody listens"), DialFailed::ConnectionRefused);
        assert_eq!(dial("http://no port", LONG).expect_err("it is no address"), DialFailed::Other);
    }
}
