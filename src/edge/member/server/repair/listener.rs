//! Learns peer URLs from incoming peer requests, for a member whose data no longer lists them. Its flags may not
//! either: the first member of a kubeadm cluster lists only itself. Also tells members that lack their WAL's end mark
//! that this one does, too.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use crate::config::ServerConfig;
use crate::listeners::{self, NoopWaker};
use crate::server::early_listener::bind_peers;
use crate::start::{PEER_ADDRESS, StartError};
use etchd_consensus::cluster::Member;
use etchd_consensus::wal::WalIdentity;
use etchd_platform::io::Waker;
use etchd_platform::net::Listener;
use etchd_platform::os::clock::Clock;
use etchd_platform::os::system;
use etchd_platform::tls;
use etchd_protocol::wire::http1::{Request, take_request};
use etchd_stdx::limits::shard::UNREADY_CLIENTS_MAX;
use etchd_stdx::limits::tls::MEMBER_THREADS;
use etchd_stdx::slab::{Slab, SlabKey};

/// The time between two polls of the sockets.
const PAUSE: Duration = Duration::from_millis(5);
/// The maximum number of peers to remember.
const PEERS_MAX: usize = 16;

/// The path that a member without its end mark requests. Its cluster ID, a slash and its member ID follow.
const LACKS_END_MARK: &str = "/etchd/lacks-end-mark/";
const SAME_HERE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

/// The path with which the member `own` tells a peer that it lacks its end mark. Only a peer that does too responds with 200.
pub(super) fn lacks_end_mark_path(own: WalIdentity) -> String {
    format!("{LACKS_END_MARK}{:x}/{:x}", own.cluster_id, own.member_id)
}

/// What the requests of peers have revealed.
#[derive(Default)]
pub(super) struct HeardPeers {
    /// The members of this cluster that have sent any.
    pub(super) members: Vec<Member>,
    /// The IDs of those that lack their end mark.
    pub(super) without_end_mark: BTreeSet<u64>,
}

/// Reads one request from each connection, and closes it.
pub(super) struct PeerListener {
    sockets: Vec<TcpListener>,
    /// Dropping these removes the files of Unix sockets.
    _listeners: Vec<Listener>,
    secure: tls::TlsClients,
    /// Each connection with the plaintext that it has sent.
    connections: Slab<(TcpStream, Vec<u8>)>,
}

impl PeerListener {
    /// Binds the peer addresses with nonblocking sockets. `members` is the peer TLS configuration, if there is one.
    pub(super) fn bind(
        config: &ServerConfig,
        members: Option<&tls::PeerTls>,
    ) -> Result<PeerListener, StartError> {
        let targets = config.addresses.listen_peers(&config.security).map_err(StartError::Bootstrap)?;
        let listeners = bind_peers(config)?;
        let socket = |listener: &Listener| {
            let socket =
                listener.duplicate().and_then(|socket| socket.set_nonblocking(true).map(|()| socket));
            let address = listener.address().to_string();
            socket.map_err(|error| StartError::Address { address, flags: PEER_ADDRESS, error })
        };
        let spoken = targets.iter().map(|(_, spoken)| *spoken).collect();
        let secure =
            members.map(|members| listeners::handshakes("peer", members.server(), MEMBER_THREADS, 1, spoken));
        let secure = secure.transpose()?.map(|secure| secure.clients(Waker::new(Arc::new(NoopWaker))));
        Ok(PeerListener {
            sockets: listeners.iter().map(socket).collect::<Result<_, _>>()?,
            _listeners: listeners,
            secure: secure.unwrap_or_default(),
            connections: Slab::default(),
        })
    }

    /// Listens for the duration `time`, and records each member of this cluster that sends a request.
    pub(super) fn collect(
        &mut self,
        cluster_id: u64,
        lacks_end_mark: bool,
        time: Duration,
        heard: &mut HeardPeers,
    ) {
        let until = Clock.now() + time;
        while Clock.now() < until {
            self.accept();
            for key in self.connections.iter().map(|(key, _)| key).collect::<Vec<_>>() {
                let Some(request) = self.receive(key).transpose() else { continue };
                let alike =
                    request.as_ref().ok().and_then(|request| sender_without_end_mark(request, cluster_id));
                if let Some(id) = alike.filter(|_| lacks_end_mark && heard.without_end_mark.len() < PEERS_MAX)
                {
                    heard.without_end_mark.insert(id);
                    self.respond(key, SAME_HERE);
                }
                self.close(key);

                let (peer, peers) =
                    (request.ok().and_then(|request| sender(&request, cluster_id)), &mut heard.members);
                peers.extend(peer.filter(|peer| !peers.contains(peer) && peers.len() < PEERS_MAX));
            }
            self.drive_tls();
            sleep(PAUSE);
        }
    }

    /// Accepts waiting connections until [`UNREADY_CLIENTS_MAX`] are open.
    fn accept(&mut self) {
        for (place, listener) in self.sockets.iter().enumerate() {
            while self.connections.len() < UNREADY_CLIENTS_MAX
                && let Ok(socket) = system::accept(listener.as_fd())
            {
                let stream = TcpStream::from(socket);
                let address = stream.peer_addr().ok();
                let key = self.connections.insert((stream, Vec::new()));
                if self.secure.is_secure(place) {
                    self.secure.accept(key, place, address, Clock.now());
                }
            }
        }
    }

    /// Returns the connection's request once it is complete, or an error if it never will be.
    fn receive(&mut self, key: SlabKey) -> Result<Option<Request>, ()> {
        let (stream, input) = self.connections.get_mut(key).ok_or(())?;
        let mut received = [0; 4_096];
        match stream.read(&mut received) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => return Err(()),
            Ok(bytes) if self.secure.has(key) => self.secure.receive(key, &mut received[..bytes]),
            Ok(bytes) => input.extend_from_slice(&received[..bytes]),
        }
        take_request(input).map(|request| request.map(|(head, _)| head)).map_err(drop)
    }

    /// Sends a response that fits into the socket's buffer. If that fails, the peer asks again.
    fn respond(&mut self, key: SlabKey, response: &[u8]) {
        let sealed = self
            .secure
            .has(key)
            .then(|| self.secure.seal(key, std::iter::once(response)).unwrap_or_default());
        if let Some((stream, _)) = self.connections.get_mut(key) {
            drop(stream.write_all(sealed.as_deref().unwrap_or(response)));
        }
    }

    /// Advances the handshakes, buffers decrypted input, and closes connections that end or need backpressure.
    fn drive_tls(&mut self) {
        self.secure.turn(Clock.now());
        while let Some(event) = self.secure.poll() {
            match event {
                tls::TlsEvent::Received(key, plain) => {
                    self.connections.get_mut(key).into_iter().for_each(|(_, input)| input.extend(&plain[..]));
                }
                // A handshake fits into the socket's buffer.
                tls::TlsEvent::Send(key, records) => {
                    match self.connections.get_mut(key).map(|(stream, _)| stream.write_all(&records)) {
                        Some(Ok(())) => self.secure.sent(key),
                        _ => self.close(key),
                    }
                }
                tls::TlsEvent::Pause(key) | tls::TlsEvent::Ended(key, _) | tls::TlsEvent::Close(key) => {
                    self.close(key)
                }
                tls::TlsEvent::Accepted { .. } | tls::TlsEvent::Sent(_) | tls::TlsEvent::Resume(_) => {}
            }
        }
    }

    fn close(&mut self, key: SlabKey) {
        self.secure.forget(key);
        self.connections.remove(key);
    }
}

/// The ID of the member of this cluster that says with `request` that it lacks its end mark.
fn sender_without_end_mark(request: &Request, cluster_id: u64) -> Option<u64> {
    let member = request.path.strip_prefix(&format!("{LACKS_END_MARK}{cluster_id:x}/"))?;
    u64::from_str_radix(member, 16).ok()
}

/// Identifies the member that sent `request` from its headers. `None` if they are missing or name another cluster.
fn sender(request: &Request, cluster_id: u64) -> Option<Member> {
    let text = |name| std::str::from_utf8(request.field(name)?).ok();
    let id = |name| u64::from_str_radix(text(name)?, 16).ok();
    let peer_urls = text("x-peerurls")?.split(',').map(str::to_owned).collect();
    let member = Member { id: id("x-server-from")?, peer_urls, ..Member::default() };
    (id("x-etcd-cluster-id")? == cluster_id).then_some(member)
}
