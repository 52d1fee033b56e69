//! Responds while the server is alive but cannot serve yet. Probes report it as alive but not ready, so it is not
//! restarted.
//!
//! To gRPC clients it looks like a member that is down, which all of them know how to avoid: they wait for the server's
//! SETTINGS frame before they use a connection, and that is sent only after a request. Clients that do not wait get
//! the status from `api::availability`.
//!
//! A single thread polls all connections, because they are few and the responses are short.

use std::io::{self, IoSlice};
use std::net::TcpListener;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use super::ClientListeners;
use crate::config::ServerConfig;
use crate::start::{CLIENT_ADDRESS, StartError};
use crate::status::http::{self, HttpStep, fields, route};
use crate::status::metrics::ProcessStats;
use etchd_clients::front::{self, HttpAccessPolicy, ListenerRole, RemotePeer};
use etchd_clients::gateway;
use etchd_platform::io::{WakeBackend, Waker};
use etchd_platform::os::clock::Clock;
use etchd_platform::os::system;
use etchd_platform::tls;
use etchd_protocol::session::{self, Session, SessionEvent, Transmit};
use etchd_state::api::availability::{Availability, Condition, Need};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Status;
use etchd_stdx::limits::shard::{SEND_BYTES_MAX, SEND_PIECES_MAX, UNREADY_CLIENTS_MAX};
use etchd_stdx::slab::{Slab, SlabKey};
use etchd_stdx::time::Monotonic;

/// The time between two polls.
const PAUSE: Duration = Duration::from_millis(10);

/// How long an HTTP/2 client has to send its first request. Probes do that right after their preface.
const FIRST_REQUEST: Duration = Duration::from_millis(500);

/// Runs slow startup work, and meanwhile rejects clients because of `why`. The addresses are released
/// afterwards.
///
/// # Errors
/// Returns an error, without running `work`, if the server can't listen.
pub(crate) fn while_unready<T>(
    config: &ServerConfig,
    why: Condition,
    work: impl FnOnce() -> T,
) -> Result<T, StartError> {
    // A ready server's connection limit is irrelevant here, because `UNREADY_CLIENTS_MAX` is lower.
    let _listeners = ClientListeners::open(config, 0, Some(why))?;
    Ok(work())
}

/// The grace period in which connected clients can finish their requests after the stand-in stops.
const LAST_RESPONSES: Duration = Duration::from_secs(1);

/// The thread that responds until the server is ready. Dropping this value makes it stop accepting and exit.
pub(crate) struct StandIn {
    working: Option<Sender<()>>,
    has_left: Receiver<()>,
}

/// A listener that the stand-in serves: its index among all listeners, its socket, and its kind of clients.
type StandInListener = (usize, TcpListener, ListenerRole);

/// Which HTTP requests the member serves once it is ready.
#[derive(Default)]
struct HttpRules {
    access: Arc<HttpAccessPolicy>,
    has_gateway: bool,
}

impl StandIn {
    /// Starts the thread that gives not-ready responses on the listeners for which `should_serve` returns true. Returns
    /// `None` if there are no such listeners.
    pub(super) fn start(
        listener_set: &ClientListeners,
        config: &ServerConfig,
        why: Availability,
        should_serve: impl Fn(ListenerRole) -> bool,
    ) -> Result<Option<StandIn>, StartError> {
        let mut listeners: Vec<StandInListener> = Vec::new();
        let all = &config.addresses.listen_client;
        let remaining = all.iter().enumerate().skip(all.len() - listener_set.listeners.len());
        for (listener, (place, listen)) in listener_set.listeners.iter().zip(remaining) {
            if !should_serve(listen.serves) {
                continue;
            }
            let unusable = |error| {
                let address = listener.address().to_string();
                StartError::Address { address, flags: CLIENT_ADDRESS, error }
            };
            let socket = listener.duplicate().map_err(unusable)?;
            socket.set_nonblocking(true).map_err(unusable)?;
            listeners.push((place, socket, listen.serves));
        }
        if listeners.is_empty() {
            return Ok(None);
        }
        let secure = listener_set.handshakes(config)?;
        let rules = HttpRules {
            access: Arc::clone(&config.requests.access),
            has_gateway: config.requests.has_gateway,
        };
        let ((working, over), (leave, has_left)) = (channel(), channel());
        thread::spawn(move || {
            let clients = respond(&listeners, secure, rules, why, &over);
            for (_, socket, _) in &listeners {
                socket.set_nonblocking(false).expect("it could be changed before");
            }
            drop(listeners);
            leave.send(()).expect("it is waited for");
            clients.finish(why);
        });
        Ok(Some(StandIn { working: Some(working), has_left }))
    }
}

impl Drop for StandIn {
    /// Stops the thread from accepting, and waits until it has released the listeners, but not for its last
    /// responses.
    fn drop(&mut self) {
        self.working = None;
        let has_left = self.has_left.recv();
        if !thread::panicking() {
            has_left.expect("it does not panic");
        }
    }
}

/// Accepts clients and gives them not-ready responses, until the sender of `over` is dropped. Returns the clients
/// that are still connected.
fn respond(
    listeners: &[StandInListener],
    secure: Option<tls::ShardTls>,
    rules: HttpRules,
    why: Availability,
    over: &Receiver<()>,
) -> EarlyClients {
    let secure = secure.map(|secure| secure.clients(Waker::new(Arc::new(NoopWaker)))).unwrap_or_default();
    let mut clients = EarlyClients { clients: Slab::default(), secure, rules };
    while over.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
        let now = Clock.now();
        for (place, listener, serves) in listeners {
            while let Ok(socket) = system::accept(listener.as_fd()) {
                clients.accept(socket, *place, *serves, now);
            }
        }
        clients.turn(why, now);
    }
    clients
}

/// A waker that does nothing, because the thread polls anyway.
pub(crate) struct NoopWaker;

impl WakeBackend for NoopWaker {
    fn wake(&self) {}
}

struct EarlyClients {
    clients: Slab<EarlyClient>,
    /// The TLS layer between the sockets and the sessions of clients.
    secure: tls::TlsClients,
    rules: HttpRules,
}

struct EarlyClient {
    since: Monotonic,
    socket: OwnedFd,
    serves: ListenerRole,
    session: Session,
    /// True if the session may send: the connection is plaintext, or its TLS handshake is complete.
    is_open: bool,
    has_request: bool,
    /// When an HTTP/2 connection without a request is closed.
    closes_at: Option<Monotonic>,
    unsent: Vec<u8>,
}

impl EarlyClients {
    /// Adds a client of the listener with this index. Beyond `UNREADY_CLIENTS_MAX` clients, the oldest is dropped.
    fn accept(&mut self, socket: OwnedFd, listener: usize, serves: ListenerRole, now: Monotonic) {
        let session = Session::new(
            serves.session(session::SessionConfig::new(front::resolve_rpc_path), &RemotePeer::default()),
            now,
        );
        let is_open = !self.secure.is_secure(listener);
        let key = self.clients.insert(EarlyClient {
            since: now,
            socket,
            serves,
            session,
            is_open,
            has_request: false,
            closes_at: None,
            unsent: Vec::new(),
        });
        if !is_open {
            self.secure.accept(key, listener, None, now);
        }
        if self.clients.len() > UNREADY_CLIENTS_MAX {
            let oldest = self.clients.iter().min_by_key(|(_, client)| client.since).map(|(key, _)| key);
            self.remove(oldest.expect("the new one is there"));
        }
    }

    /// Keeps responding to connected clients for up to `LAST_RESPONSES`, because a probe counts a closed connection
    /// as a failure.
    fn finish(mut self, why: Availability) {
        let until = Clock.now() + LAST_RESPONSES;
        while !self.clients.is_empty() && Clock.now() < until {
            self.turn(why, Clock.now());
            thread::sleep(PAUSE);
        }
    }

    fn remove(&mut self, key: SlabKey) {
        self.secure.forget(key);
        self.clients.remove(key);
    }

    /// One polling pass over all clients: reads pending input and sends responses, without blocking.
    fn turn(&mut self, why: Availability, now: Monotonic) {
        let keys: Vec<SlabKey> = self.clients.iter().map(|(key, _)| key).collect();
        for key in &keys {
            if self.receive(*key, now).is_err() {
                self.remove(*key);
            }
        }
        self.secure.turn(now);
        self.handle_tls_events(now);
        for key in &keys {
            if self.send(*key, why, now).is_err() {
                self.remove(*key);
            }
        }
        self.handle_tls_events(now);
    }

    /// Reads once without blocking, and passes the bytes to TLS or the session. End of file is an error.
    fn receive(&mut self, key: SlabKey, now: Monotonic) -> io::Result<()> {
        let Some(client) = self.clients.get_mut(key) else { return Ok(()) };
        let mut received = [0; 4_096];
        match system::receive(client.socket.as_fd(), &mut received) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(bytes) if self.secure.has(key) => {
                self.secure.receive(key, &mut received[..bytes]);
                Ok(())
            }
            Ok(bytes) => {
                client.session.handle_bytes(now, &received[..bytes]);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Handles the events of the TLS connections.
    fn handle_tls_events(&mut self, now: Monotonic) {
        while let Some(event) = self.secure.poll() {
            let (tls::TlsEvent::Accepted { key, .. }
            | tls::TlsEvent::Received(key, _)
            | tls::TlsEvent::Ended(key, _)
            | tls::TlsEvent::Sent(key)
            | tls::TlsEvent::Send(key, _)
            | tls::TlsEvent::Pause(key)
            | tls::TlsEvent::Resume(key)
            | tls::TlsEvent::Close(key)) = event;
            let Some(client) = self.clients.get_mut(key) else { continue };
            match event {
                tls::TlsEvent::Accepted { .. } => client.is_open = true,
                tls::TlsEvent::Received(_, plain) => client.session.handle_bytes(now, &plain),
                tls::TlsEvent::Send(_, records) => client.unsent.extend(records),
                tls::TlsEvent::Sent(_) | tls::TlsEvent::Resume(_) => {}
                // No legitimate client sends enough here to cause backpressure.
                tls::TlsEvent::Pause(_) | tls::TlsEvent::Ended(..) | tls::TlsEvent::Close(_) => {
                    self.remove(key)
                }
            }
        }
    }

    /// Responds to the client's pending requests, and sends what the socket takes. Closes the connection if the
    /// session has ended and all is sent.
    fn send(&mut self, key: SlabKey, why: Availability, now: Monotonic) -> io::Result<()> {
        let Some(client) = self.clients.get_mut(key) else { return Ok(()) };
        client.respond_to_all(&self.rules, self.secure.has(key), why, now);
        let awaits_request = client.session.is_http2() && !client.has_request;
        if awaits_request && *client.closes_at.get_or_insert(now + FIRST_REQUEST) <= now {
            return Err(io::ErrorKind::TimedOut.into());
        }

        loop {
            if client.unsent.is_empty() && client.is_open && !awaits_request {
                let mut transmit = Transmit::new(SEND_BYTES_MAX, SEND_PIECES_MAX);
                client.session.poll_transmit(&mut transmit);
                client.unsent = transmit.slices().collect::<Vec<_>>().concat();
                if !client.unsent.is_empty() && self.secure.has(key) {
                    let sealed = self.secure.seal(key, std::iter::once(&client.unsent[..]));
                    client.unsent = sealed.unwrap_or_default();
                }
            }
            if client.unsent.is_empty() {
                break;
            }
            match system::send(client.socket.as_fd(), &[IoSlice::new(&client.unsent)]) {
                Ok(bytes) => drop(client.unsent.drain(..bytes)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
            if client.unsent.is_empty() && self.secure.has(key) {
                self.secure.sent(key);
                // An event follows when everything was sent.
                break;
            }
        }
        if client.session.wants_close() && client.unsent.is_empty() {
            if self.secure.has(key) {
                self.secure.end(key);
            } else {
                self.remove(key);
            }
        }
        Ok(())
    }
}

impl EarlyClient {
    /// Handles the session's timeout if it is due, and queues a response to every request received.
    fn respond_to_all(&mut self, rules: &HttpRules, is_encrypted: bool, why: Availability, now: Monotonic) {
        if self.session.next_timeout().is_some_and(|at| at <= now) {
            self.session.handle_timeout(now);
        }
        loop {
            while let Some(event) = self.session.poll_event() {
                self.respond(event, rules, is_encrypted, why, now);
            }
            if !self.session.handle_unread(now) {
                return;
            }
        }
    }

    /// Rejects an RPC or a gateway request as unavailable, and serves other HTTP requests as a member that is not
    /// ready.
    fn respond(
        &mut self,
        event: SessionEvent,
        rules: &HttpRules,
        is_encrypted: bool,
        why: Availability,
        now: Monotonic,
    ) {
        self.has_request = true;

        match event {
            SessionEvent::Call { stream, route, .. } | SessionEvent::Request { stream, route, .. } => {
                let status = rejection(why, Rpc::ALL[usize::from(route)].row().need, false);
                self.session.send_status(stream, status.code, &status.message);
                // Behind a load balancer, only a new connection reaches another member.
                self.session.go_away_graceful(now, LAST_RESPONSES);
            }
            SessionEvent::Http { stream, request } => {
                let has_gateway = rules.has_gateway && self.serves != ListenerRole::Metrics;
                let (origin, served) = rules.access.check(&request, self.serves, is_encrypted, has_gateway);
                let step = match served {
                    Ok(()) if has_gateway && gateway::is_path(&request.path) => {
                        let status = rejection(why, Need::Member, true);
                        HttpStep::Response(http::gateway_error(status.code, &status.message))
                    }
                    Ok(()) => route(
                        &request,
                        self.serves,
                        &http::MemberStatus { availability: why, ..Default::default() },
                    ),
                    Err(reason) => HttpStep::Response(http::not_served(reason, &request.method)),
                };
                let (reason, is_repairing) =
                    (why.reason().unwrap_or_default(), why.has(Condition::Repairing));
                let response = match step {
                    HttpStep::Response(response) => response,
                    HttpStep::NeedsRead(waiting) => waiting.finish(Err(reason)),
                    HttpStep::NeedsMetrics => http::metrics(ProcessStats::text_at_start(is_repairing)),
                    HttpStep::NeedsVars | HttpStep::NeedsProfile(_) => http::not_ready(reason),
                };
                let date = http::date(Clock.unix_millis() / 1_000);
                let fields = fields(&response, &origin, &date);
                self.session.respond(now, stream, response.code, &fields, response.body.clone());
            }
            // These events belong to requests that already have their response.
            SessionEvent::Message { .. }
            | SessionEvent::HalfClosed { .. }
            | SessionEvent::Cancelled { .. }
            | SessionEvent::DeadlineExceeded { .. }
            | SessionEvent::Writable { .. }
            | SessionEvent::Undone { .. } => {}
        }
    }
}

/// The status for a request, all of which the stand-in has to reject.
fn rejection(why: Availability, need: Need, is_json: bool) -> Status {
    why.check(need, is_json).expect_err("the stand-in runs only in conditions that serve nothing")
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpStream};

    use super::*;

    fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
        listener.set_nonblocking(true).expect("a socket");
        let address = listener.local_addr().expect("is bound");
        (listener, address)
    }

    #[test]
    fn probes_and_clients_are_notified_why() {
        let (listener, address) = listener();
        let (working, over) = channel::<()>();
        let thread = thread::spawn(move || {
            respond(
                &[(0, listener, ListenerRole::Clients)],
                None,
                HttpRules::default(),
                Condition::Importing.into(),
                &over,
            )
        });
        let query = |request: &[u8]| {
            let mut stream = TcpStream::connect(address).expect("it listens");
            stream.write_all(request).expect("sends");
            let mut response = Vec::new();
            stream.read_to_end(&mut response).expect("it answers and closes");
            String::from_utf8_lossy(&response).into_owned()
        };
        let get = |path: &str| {
            query(format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").as_bytes())
        };
        for (path, code, body) in [
            ("/livez", "200 OK", "ok\n"),
            (
                "/readyz",
                "503 Service Unavailable",
                "[-]linearizable_read failed: the etcd data is being imported\n",
            ),
            (
                "/health",
                "503 Service Unavailable",
                r#"{"health":"false","reason":"the etcd data is being imported"}"#,
            ),
            ("/metrics", "200 OK", "\netcd_server_has_leader 0\n"),
        ] {
            let response = get(path);
            assert!(
                response.starts_with(&format!("HTTP/1.1 {code}\r\n")) && response.contains(body),
                "{path}: {response}"
            );
        }
        drop(working);
        thread.join().expect("it ends");
        assert!(TcpStream::connect(address).is_err(), "the address is free");
    }

    #[test]
    fn gateway_requests_get_unavailable_where_the_gateway_is_served() {
        for (serves, has_gateway, code, body) in [
            (
                ListenerRole::Clients,
                true,
                503,
                r#""code":14,"message":"etcdserver: not ready: the etcd data is being imported"}"#,
            ),
            (ListenerRole::Clients, false, 404, "404 page not found\n"),
            (ListenerRole::Metrics, true, 404, "404 page not found\n"),
        ] {
            let (listener, address) = listener();
            let (_working, over) = channel::<()>();
            let rules = HttpRules { has_gateway, ..HttpRules::default() };
            thread::spawn(move || {
                respond(&[(0, listener, serves)], None, rules, Condition::Importing.into(), &over)
            });
            let mut stream = TcpStream::connect(address).expect("it listens");
            let head = "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 2";
            write!(stream, "{head}\r\n\r\n{{}}").expect("sends");
            let response = io::read_to_string(stream).expect("it responds and closes");
            assert!(
                response.starts_with(&format!("HTTP/1.1 {code} ")) && response.ends_with(body),
                "{response}"
            );
        }
    }

    #[test]
    fn a_grpc_client_that_waits_for_settings_finds_no_server() {
        let (listener, address) = listener();
        let (_working, over) = channel::<()>();
        thread::spawn(move || {
            let listeners = [(0, listener, ListenerRole::Clients)];
            respond(&listeners, None, HttpRules::default(), Condition::Importing.into(), &over)
        });
        let exchange = |request: &[u8]| {
            let mut stream = TcpStream::connect(address).expect("it listens");
            let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
            stream.write_all(&[preface, request].concat()).expect("sends");
            stream.read(&mut [0; 64]).expect("it responds or closes")
        };

        assert_eq!(exchange(b""), 0);
        // The HEADERS frame of `GET /`, from HPACK's static table.
        assert!(exchange(b"\0\0\x06\x01\x05\0\0\0\x01\x82\x86\x84\x01\x01a") > 0);
    }

    #[test]
    fn by_tls_too() {
        let directory = std::env::temp_dir().join(format!("etchd-unready-{}", std::process::id()));
        let (certificate, key) = (directory.join("cert.pem"), directory.join("key.pem"));
        tls::generate(&certificate, &key, &["127.0.0.1".to_owned()], 1, Clock.unix_time())
            .expect("makes them");
        let settings = tls::TlsSettings::new(certificate, key);
        let server = Arc::new(tls::TlsServer::new(&settings).expect("they are good"));
        let threads = tls::HandshakeThreads::start(&server, 1, 1).expect("a thread");
        let secure =
            tls::ShardTls { endpoint: "client", listeners: [tls::ListenerSecurity::Tls].into(), threads };
        let (listener, address) = listener();
        let (working, over) = channel::<()>();
        let thread = thread::spawn(move || {
            respond(
                &[(0, listener, ListenerRole::Clients)],
                Some(secure),
                HttpRules::default(),
                Condition::Importing.into(),
                &over,
            )
        });

        let client = tls::PeerTls::new(&settings, true).expect("they are good");
        let mut tunnel = client.connect(&format!("https://{address}")).expect("a host");
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.write_all(&tunnel.records(false).expect("it begins")).expect("sends");
        let (mut response, mut part) = (Vec::new(), [0; 4_096]);
        loop {
            let length = stream.read(&mut part).expect("it answers and closes");
            if length == 0 {
                break;
            }
            tunnel.sent();
            let received = tunnel.receive(&part[..length]).expect("the server is right");
            received.records.iter().for_each(|records| stream.write_all(records).expect("sends"));
            if received.has_opened {
                tunnel.sent();
                let request = b"GET /readyz HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
                stream
                    .write_all(&tunnel.write(request).expect("encrypts").expect("nothing else is sent"))
                    .expect("sends");
            }
            response.extend(received.plain);
        }
        let response = String::from_utf8_lossy(&response);
        assert!(
            response.starts_with("HTTP/1.1 503 ") && response.contains("the etcd data is being imported"),
            "{response}"
        );
        drop(working);
        thread.join().expect("it ends");
        std::fs::remove_dir_all(&directory).expect("removes them");
    }
}
