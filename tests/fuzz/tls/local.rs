//! etchd's end of a session, driven as an event loop drives it.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, LazyLock};

use etchd_platform::disk::ScratchDir;
use etchd_platform::io::{WakeBackend, Waker};
use etchd_platform::tls::{
    HandshakeThreads, ListenerSecurity, PeerTls, PeerTunnel, ShardTls, TlsClients, TlsEvent, TlsServer,
    TlsSettings,
};
use etchd_stdx::slab::{Slab, SlabKey};
use etchd_stdx::time::Monotonic;
use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Accepts a client without a certificate.
    ClientListener,
    /// Accepts a peer with mTLS.
    PeerListener,
    /// Connects to a peer.
    PeerDialler,
    /// Rejects a peer after the handshake, because its certificate names another address.
    RejectingListener,
}

/// What all sessions share. Both ends use the same certificate.
pub(super) struct Fixture {
    pub(super) ca: CertifiedIssuer<'static, KeyPair>,
    pub(super) certificate: Certificate,
    pub(super) key: KeyPair,
    members: PeerTls,
    client_threads: HandshakeThreads,
    peer_threads: HandshakeThreads,
}

pub(super) static FIXTURE: LazyLock<Fixture> = LazyLock::new(|| {
    let [ca_key, key] = [(); 2].map(|()| KeyPair::generate().expect("generates a key"));
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "ca");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, ca_key).expect("signs");
    let params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("is an address");
    let certificate = params.signed_by(&key, &ca).expect("signs");
    // etchd keeps using the last good certificates after these files are removed.
    let scratch = ScratchDir::new("fuzz-tls");
    let file = |name: &str, pem: String| {
        std::fs::write(scratch.0.join(name), pem).expect("writes");
        scratch.0.join(name)
    };
    let settings = TlsSettings::new(file("crt", certificate.pem()), file("key", key.serialize_pem()));
    let server = Arc::new(TlsServer::new(&settings).expect("loads"));
    let settings = TlsSettings { ca_file: Some(file("ca", ca.pem())), checks_address: true, ..settings };
    let members = PeerTls::new(&settings, false).expect("loads");
    let [client_threads, peer_threads] =
        [&server, members.server()].map(|server| HandshakeThreads::start(server, 1, 1).expect("starts"));
    Fixture { ca, certificate, key, members, client_threads, peer_threads }
});

struct Notify(Sender<()>);

impl WakeBackend for Notify {
    fn wake(&self) {
        _ = self.0.send(());
    }
}

enum End {
    Accepted(Box<TlsClients>, SlabKey, Receiver<()>),
    Dialled(Box<PeerTunnel>),
}

/// The connection, and what it has reported. It keeps getting input and writes after a failure, because an
/// event loop may have some queued.
pub(super) struct Local {
    pub(super) role: Role,
    end: End,
    in_flight: Option<Vec<u8>>,
    pub(super) written: Vec<u8>,
    pub(super) received: Vec<u8>,
    pub(super) was_opened: bool,
    pub(super) saw_close_notify: bool,
    pub(super) has_failed: bool,
}

impl Local {
    pub(super) fn new(role: Role) -> Local {
        let (in_flight, end) = if role == Role::PeerDialler {
            let mut tunnel = FIXTURE.members.connect("https://127.0.0.1:2380").expect("has a host");
            (tunnel.records(false), End::Dialled(Box::new(tunnel)))
        } else {
            let (endpoint, threads) = match role {
                Role::ClientListener => ("client", FIXTURE.client_threads.clone()),
                _ => ("peer", FIXTURE.peer_threads.clone()),
            };
            let ((notify, woken), key) = (channel(), Slab::default().insert(()));
            let secure = ShardTls { endpoint, listeners: Arc::new([ListenerSecurity::Tls]), threads };
            let mut clients = secure.clients(Waker::new(Arc::new(Notify(notify))));
            let host = if role == Role::RejectingListener { 2 } else { 1 };
            clients.accept(key, 0, Some(([127, 0, 0, host], 1).into()), Monotonic(0));
            (None, End::Accepted(Box::new(clients), key, woken))
        };
        Local {
            role,
            end,
            in_flight,
            written: Vec::new(),
            received: Vec::new(),
            was_opened: false,
            saw_close_notify: false,
            has_failed: false,
        }
    }

    pub(super) fn receive(&mut self, bytes: &mut [u8]) {
        match &mut self.end {
            End::Accepted(clients, key, _) => clients.receive(*key, bytes),
            End::Dialled(tunnel) => match tunnel.receive(bytes) {
                Ok(received) => {
                    self.was_opened |= received.has_opened;
                    self.deliver(&received.plain);
                    self.saw_close_notify |= received.is_over;
                    self.send(received.records);
                }
                Err(_) => {
                    self.has_failed = true;
                    let alert = tunnel.records(false);
                    self.send(alert);
                }
            },
        }
        self.handle_events();
    }

    /// Waits until the handshake thread has processed the flight that was just received.
    pub(super) fn await_handshake_step(&mut self) {
        if let End::Accepted(clients, _, woken) = &mut self.end {
            woken.recv().expect("the connection holds the sender");
            clients.turn(Monotonic(0));
        }
        self.handle_events();
    }

    /// Writes data in two pieces, of which the first has up to `split` bytes.
    pub(super) fn write(&mut self, data: &[u8], split: usize) {
        let pieces: [&[u8]; 2] = data.split_at(split.min(data.len())).into();
        self.written.extend_from_slice(data);
        let records = match &mut self.end {
            End::Accepted(clients, key, _) => Ok(clients.seal(*key, pieces.into_iter())),
            End::Dialled(tunnel) => tunnel.write_pieces(&pieces),
        };
        self.has_failed |= records.is_err();
        self.send(records.unwrap_or_default());
        self.handle_events();
    }

    /// Closes an accepted connection. A dialled one is closed by dropping it.
    pub(super) fn close(&mut self) {
        if let End::Accepted(clients, key, _) = &mut self.end {
            clients.end(*key);
        }
        self.handle_events();
    }

    pub(super) fn is_released(&self) -> bool {
        !matches!(&self.end, End::Accepted(clients, key, _) if clients.has(*key))
    }

    /// Completes all sends, and returns their bytes.
    pub(super) fn take_output(&mut self) -> Vec<u8> {
        let mut output = Vec::new();
        while let Some(records) = self.in_flight.take() {
            output.extend(records);
            match &mut self.end {
                End::Accepted(clients, key, _) => clients.sent(*key),
                End::Dialled(tunnel) => self.in_flight = tunnel.sent().0,
            }
            self.handle_events();
        }
        output
    }

    fn handle_events(&mut self) {
        while let End::Accepted(clients, ..) = &mut self.end
            && let Some(event) = clients.poll()
        {
            match event {
                TlsEvent::Accepted { .. } => self.was_opened = true,
                TlsEvent::Received(_, plain) => self.deliver(&plain),
                TlsEvent::Ended(_, false) => self.saw_close_notify = true,
                TlsEvent::Ended(_, true) => self.has_failed = true,
                TlsEvent::Send(_, records) => self.send(Some(records)),
                TlsEvent::Sent(_) | TlsEvent::Pause(_) | TlsEvent::Resume(_) | TlsEvent::Close(_) => {}
            }
        }
    }

    fn deliver(&mut self, plain: &[u8]) {
        let is_open = self.was_opened && !self.has_failed && !self.saw_close_notify;
        assert!(is_open || plain.is_empty(), "data on a connection that is not open");
        self.received.extend_from_slice(plain);
    }

    fn send(&mut self, records: Option<Vec<u8>>) {
        if let Some(records) = records {
            assert!(!records.is_empty(), "the reactors reject an empty send");
            assert!(self.in_flight.replace(records).is_none(), "the reactors allow one send at a time");
        }
    }
}
