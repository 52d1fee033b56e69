//! In-memory handshakes between rustls clients and a shard's TLS connections, with generated certificates.

mod made;

use std::fs;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, CipherSuiteCommon, ClientConfig, ClientConnection, Error, HandshakeKind, RootCertStore,
    SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite,
};

use self::made::{Form, Made, TestCa};
use super::outbound::{ServerVerifier, TlsConnector};
use super::settings::ListenerKind;
use super::suites::SUITE_OVERRIDE;
use super::trust::CaBundle;
use super::verifier::AllowedNames;
use super::x509::TrustRoots;
use super::{
    HandshakeThreads, ListenerSecurity, PeerTls, PeerTunnel, ShardTls, TlsClients, TlsEvent, TlsServer,
    TlsSettings,
};
use crate::disk::ScratchDir;
use crate::io::{WakeBackend, Waker};
use crate::os::clock::Clock;
use etchd_stdx::limits::tls::{
    CA_REMOVAL_SECONDS, GRACE_MILLISECONDS, HANDSHAKE_SECONDS, HANDSHAKES_AT_ONCE, SILENT_MAX,
};
use etchd_stdx::slab::{Slab, SlabKey};
use etchd_stdx::time::Monotonic;

/// A test has failed if the threads give no result for this time.
const WAIT_MAX: Duration = Duration::from_secs(60);

struct Bell(Mutex<Sender<()>>);

impl WakeBackend for Bell {
    fn wake(&self) {
        let _ = self.0.lock().expect("nobody panics").send(());
    }
}

/// The TLS connections of a shard, without sockets and sessions.
struct Shard {
    clients: TlsClients,
    bell: Receiver<()>,
    keys: Slab<()>,
    now: Monotonic,
}

/// Everything that the shard has reported about a client.
#[derive(Debug, Default)]
struct Heard {
    accepted: Option<Option<String>>,
    received: Vec<u8>,
    is_over: bool,
    is_closed: bool,
    /// True if the client must send nothing more for now.
    is_paused: bool,
    sent: usize,
    raw: Vec<u8>,
}

impl Shard {
    fn new(settings: &TlsSettings, spoken: ListenerSecurity) -> Shard {
        let server = TlsServer::new(settings).map(Arc::new).unwrap_or_else(|error| panic!("{error}"));
        Shard::of(&server, spoken)
    }

    fn of(server: &Arc<TlsServer>, spoken: ListenerSecurity) -> Shard {
        let threads = HandshakeThreads::start(server, 1, 1).expect("a thread starts");
        let (say, bell) = channel();
        let waker = Waker::new(Arc::new(Bell(Mutex::new(say))));
        let clients = ShardTls { endpoint: "client", listeners: Arc::new([spoken]), threads }.clients(waker);
        Shard { clients, bell, keys: Slab::default(), now: Monotonic(0) }
    }

    fn accept(&mut self) -> SlabKey {
        let key = self.keys.insert(());
        assert!(self.clients.is_secure(0));
        self.clients.accept(key, 0, None, self.now);
        key
    }

    /// Handles all events of the shard, and returns the bytes that it sends.
    fn carry_out(&mut self, key: SlabKey, heard: &mut Heard) -> Vec<u8> {
        let mut out = Vec::new();
        while let Some(event) = self.clients.poll() {
            match event {
                TlsEvent::Accepted { key: of, listener: 0, common_name } if of == key => {
                    heard.accepted = Some(common_name.map(|name| name.to_string()));
                }
                TlsEvent::Received(of, plain) if of == key => {
                    heard.received.extend_from_slice(&plain);
                    self.clients.recycle(plain);
                }
                TlsEvent::Ended(of, _) if of == key => {
                    heard.is_over = true;
                    self.clients.end(key);
                }
                TlsEvent::Sent(of) if of == key => heard.sent += 1,
                TlsEvent::Send(of, records) if of == key => {
                    out.extend_from_slice(&records);
                    self.clients.sent(key);
                }
                TlsEvent::Pause(of) if of == key => heard.is_paused = true,
                TlsEvent::Resume(of) if of == key => heard.is_paused = false,
                TlsEvent::Close(of) if of == key => heard.is_closed = true,
                other => panic!("{other:?}"),
            }
        }
        heard.raw.extend_from_slice(&out);
        out
    }

    /// Passes bytes between both sides until neither has any, or the connection is closed.
    fn talk(
        &mut self,
        key: SlabKey,
        client: &mut ClientConnection,
        heard: &mut Heard,
    ) -> Result<(), rustls::Error> {
        loop {
            let mut bytes = Vec::new();
            while client.wants_write() {
                client.write_tls(&mut bytes).expect("memory");
            }
            let said = !bytes.is_empty();
            // The bytes arrive in pieces, as from a network.
            for piece in bytes.chunks_mut(1_000) {
                self.clients.receive(key, piece);
            }
            self.clients.turn(self.now);
            let mut response = self.carry_out(key, heard);
            if response.is_empty() && heard.accepted.is_none() && !heard.is_closed {
                // A thread works on the handshake.
                self.bell.recv_timeout(WAIT_MAX).expect("the threads answer");
                self.clients.turn(self.now);
                response = self.carry_out(key, heard);
            }
            let mut rest = &response[..];
            while !rest.is_empty() {
                client.read_tls(&mut rest).expect("memory");
                client.process_new_packets()?;
            }
            let is_done = heard.accepted.is_some() && !said && response.is_empty();
            if heard.is_closed || is_done {
                return Ok(());
            }
        }
    }
}

/// A server's files, in their own directory.
struct Files {
    scratch: ScratchDir,
    ca: TestCa,
}

impl Files {
    fn new(name: &str) -> Files {
        let files = Files { scratch: ScratchDir::new(name), ca: TestCa::new("ca") };
        files.write("ca.pem", &files.ca.made.certificate);
        files.write_server("server");
        files
    }

    fn write_server(&self, name: &str) {
        let made = self.ca.issue(name, Form::Server);
        self.write("server.pem", &made.certificate);
        self.write("server.key", &made.key);
    }

    fn write(&self, name: &str, content: &[u8]) {
        fs::write(self.path(name), content).expect("the folder is there");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.scratch.0.join(name)
    }

    fn settings(&self) -> TlsSettings {
        TlsSettings::new(self.path("server.pem"), self.path("server.key"))
    }

    fn settings_with_clients(&self) -> TlsSettings {
        TlsSettings { ca_file: Some(self.path("ca.pem")), names_clients: true, ..self.settings() }
    }

    fn client(&self, shown: Option<&Made>) -> Arc<ClientConfig> {
        client(&self.ca, shown)
    }
}

fn client(ca: &TestCa, shown: Option<&Made>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.made.der()).expect("is a CA");
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots);
    let mut config = match shown {
        None => builder.with_no_client_auth(),
        Some(made) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(made.pair()))),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}

impl Made {
    fn der(&self) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(&self.certificate).expect("is one")
    }

    /// The pair is not checked, because some tests need certificates of unusual kinds.
    fn pair(&self) -> CertifiedKey {
        let provider: CryptoProvider = aws_lc_rs::default_provider();
        let key = PrivateKeyDer::from_pem_slice(&self.key).expect("is one");
        CertifiedKey::new(vec![self.der()], provider.key_provider.load_private_key(key).expect("is good"))
    }
}

fn connect(config: &Arc<ClientConfig>) -> ClientConnection {
    ClientConnection::new(Arc::clone(config), ServerName::try_from("localhost").expect("a name"))
        .expect("the configuration is whole")
}

/// Connects a client and waits for the first response. Returns what the shard has reported, and the client's
/// result.
fn visit(
    shard: &mut Shard,
    config: &Arc<ClientConfig>,
) -> (Heard, Result<(), rustls::Error>, Option<HandshakeKind>) {
    let (key, mut client, mut heard) = (shard.accept(), connect(config), Heard::default());
    client.writer().write_all(b"hello").expect("memory");
    let result = shard.talk(key, &mut client, &mut heard);
    (heard, result, client.handshake_kind())
}

#[test]
fn bytes_go_through_in_both_directions() {
    let files = Files::new("tls-through");
    let mut shard = Shard::new(&files.settings(), ListenerSecurity::Tls);
    let (key, mut client, mut heard) = (shard.accept(), connect(&files.client(None)), Heard::default());
    let query: Vec<u8> = (0..100_000_u32).map(|number| (number % 251) as u8).collect();
    client.set_buffer_limit(None);
    client.writer().write_all(&query).expect("memory");
    shard.talk(key, &mut client, &mut heard).expect("is good");
    assert_eq!(heard.accepted, Some(None));
    assert_eq!(client.alpn_protocol(), Some(&b"h2"[..]));
    assert!(heard.received == query, "{} bytes", heard.received.len());
    for pieces in [&[&query[..]][..], &[b"a", b"", &query[..50_000], &query[50_000..]]] {
        let records = shard.clients.seal(key, pieces.iter().copied()).expect("nothing is in flight");
        assert!(read(&mut client, &records) == pieces.concat());
        // Data that is sealed before the send has ended has to wait for it.
        assert!(shard.clients.seal(key, [&b"z"[..]].into_iter()).is_none());
        shard.clients.sent(key);
        let rest = shard.carry_out(key, &mut heard);
        assert_eq!(read(&mut client, &rest), b"z");
    }
    assert_eq!(heard.sent, 4);
    shard.clients.end(key);
    let last = shard.carry_out(key, &mut heard);
    assert!(!last.is_empty() && heard.is_closed, "the client is told, then it is over");
}

#[test]
fn pieces_of_any_length_fill_their_records() {
    let files = Files::new("tls-pieces");
    let mut shard = Shard::new(&files.settings(), ListenerSecurity::Tls);
    let key = shard.accept();
    let mut client = connect(&files.client(None));
    shard.talk(key, &mut client, &mut Heard::default()).expect("is good");
    for bytes in [1_usize, 16_384, 16_385, 65_536, 100_000] {
        let plain: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
        for piece_bytes in [1, 9_000, 16_383, 16_384, 30_000, bytes] {
            let records = shard.clients.seal(key, plain.chunks(piece_bytes)).expect("nothing is in flight");
            shard.clients.sent(key);
            assert!(read(&mut client, &records) == plain, "{bytes} bytes in pieces of {piece_bytes}");
            assert_eq!(records.len(), bytes + 22 * bytes.div_ceil(16_384), "TLS 1.3 adds 22 bytes to each");
        }
    }
}

/// Data that arrives together with the end of the handshake is not lost, even if the stream ends right after
/// it.
#[test]
fn last_words_that_come_with_the_handshake() {
    let files = Files::new("tls-last");
    let mut shard = Shard::new(&files.settings(), ListenerSecurity::Tls);
    let (key, mut client, mut heard) = (shard.accept(), connect(&files.client(None)), Heard::default());
    client.writer().write_all(b"hello").expect("memory");
    while !heard.is_over {
        let mut bytes = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut bytes).expect("memory");
        }
        shard.clients.receive(key, &mut bytes);
        if !client.is_handshaking() {
            assert!(!shard.clients.ended(key, false), "nobody knows the client yet");
        }
        shard.bell.recv_timeout(WAIT_MAX).expect("the threads answer");
        shard.clients.turn(shard.now);
        let response = shard.carry_out(key, &mut heard);
        client.read_tls(&mut &response[..]).expect("memory");
        client.process_new_packets().expect("is good");
    }
    assert_eq!((heard.accepted, &heard.received[..]), (Some(None), &b"hello"[..]));
}

/// Decrypts the records as the client.
fn read(client: &mut ClientConnection, mut records: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    while !records.is_empty() {
        client.read_tls(&mut records).expect("memory");
        let state = client.process_new_packets().expect("are records");
        let start = plain.len();
        plain.resize(start + state.plaintext_bytes_to_read(), 0);
        client.reader().read_exact(&mut plain[start..]).expect("is there");
    }
    plain
}

/// Client certificates get the same verdicts as in etcd. `tests/compat` presents the same kinds to both servers.
#[test]
fn certificates_of_clients() {
    let files = Files::new("tls-forms");
    let other = TestCa::new("other");
    let alone = TestCa::new("alone");
    let (old_ca, old) = made::old();
    let trusted = [&files.ca.made.certificate, &alone.made.certificate, &old_ca];
    files.write("ca.pem", &trusted.map(Vec::as_slice).concat());
    let table = [
        (Some(files.ca.issue("me", Form::Client)), Ok("me")),
        (Some(old.clone()), Ok("old")),
        (Some(files.ca.issue("big", Form::Ca)), Ok("big")),
        (Some(alone.made), Ok("alone")),
        (Some(files.ca.issue("late", Form::Expired)), Err("it has expired")),
        (Some(files.ca.issue("server", Form::ForServers)), Err("incompatible key usage")),
        (Some(other.issue("me", Form::Client)), Err("signed by unknown authority")),
        (None, Err("tls: client didn't provide a certificate")),
    ];
    let mut shard = Shard::new(&files.settings_with_clients(), ListenerSecurity::Tls);
    for (number, (shown, expected)) in table.into_iter().enumerate() {
        let (heard, result, _) = visit(&mut shard, &files.client(shown.as_ref()));
        match expected {
            Ok(name) => assert_eq!(heard.accepted, Some(Some(name.to_owned())), "{number}: {result:?}"),
            Err(_) => {
                assert_eq!((heard.accepted, heard.is_closed), (None, true), "{number}");
                assert!(result.is_err(), "{number}: the client is told");
            }
        }
    }
    files.write("ca.pem", &files.ca.made.certificate);
    let mut shard = Shard::new(&files.settings_with_clients(), ListenerSecurity::Tls);
    assert_eq!(visit(&mut shard, &files.client(Some(&old))).0.accepted, None, "its CA is not trusted");
}

/// During a CA rotation, one file has the old and the new CA, often with the same name.
#[test]
fn cas_may_share_a_name() {
    let files = Files::new("tls-names");
    let (first, second) = (TestCa::new("same"), TestCa::new("same"));
    let stranger = TestCa::new("same");
    files.write("ca.pem", &[&first.made.certificate[..], &second.made.certificate].concat());
    let mut shard = Shard::new(&files.settings_with_clients(), ListenerSecurity::Tls);
    for (ca, is_in) in [(&first, true), (&second, true), (&stranger, false)] {
        let (heard, _, _) = visit(&mut shard, &files.client(Some(&ca.issue("me", Form::Client))));
        assert_eq!(heard.accepted.is_some(), is_in);
    }
}

#[test]
fn a_ca_that_was_added_is_dropped_once_a_complete_file_has_lacked_it() {
    let files = Files::new("tls-new-ca");
    let (next, third) = (TestCa::new("next"), TestCa::new("third"));
    let server = Arc::new(TlsServer::new(&files.settings_with_clients()).expect("the files are good"));
    let mut shard = Shard::of(&server, ListenerSecurity::Tls);
    let [usual, new] = [&files.ca, &next].map(|ca| files.client(Some(&ca.issue("me", Form::Client))));
    let (pem, other) = (&next.made.certificate[..], &third.made.certificate[..]);
    let half = &pem[..pem.len() / 2];
    // The clock of the test is ahead, so that real time never reaches a deadline.
    let mut now = Clock.now() + Duration::from_secs(3_600);
    for (step, (contents, seconds, is_new_in)) in [
        (half, 0, false),
        (pem, 0, true),
        (&[], CA_REMOVAL_SECONDS, true),
        (&[other, half].concat(), CA_REMOVAL_SECONDS, true),
        (other, CA_REMOVAL_SECONDS - 1, true),
        (pem, 1, true),
        (other, CA_REMOVAL_SECONDS - 1, true),
        (other, 1, false),
    ]
    .into_iter()
    .enumerate()
    {
        // Renamed into place, so that the background poll never sees the file empty.
        files.write("new.pem", contents);
        fs::rename(files.path("new.pem"), files.path("ca.pem")).expect("it is there");
        server.rules.reload(now);
        now = now + Duration::from_secs(seconds);
        server.rules.reload(now);
        let (heard, _, kind) = visit(&mut shard, &new);
        assert_eq!(heard.accepted.is_some(), is_new_in, "step {step}");
        assert!(step < 2 || kind == Some(HandshakeKind::Resumed), "step {step}");
        assert!(visit(&mut shard, &usual).0.accepted.is_some(), "a CA from the start stays: step {step}");
    }
}

#[test]
fn a_removed_ca_stays_while_the_own_certificate_needs_it() {
    let files = Files::new("tls-needed-ca");
    let (next, settings) = (TestCa::new("next"), files.settings_with_clients());
    drop(TlsServer::new(&settings));
    files.write("ca.pem", &next.made.certificate);
    let own = next.issue("server", Form::Server);
    files.write("server.pem", &own.certificate);
    files.write("server.key", &own.key);
    // A second use of the settings does not turn the added CA into one from the start.
    let server = Arc::new(TlsServer::new(&settings).expect("the files are good"));
    let mut shard = Shard::of(&server, ListenerSecurity::Tls);
    let (mut now, shown) = (Clock.now(), next.issue("me", Form::Client));
    let mut is_in_later = |server_ca: &TestCa| {
        for _ in 0..2 {
            now = now + Duration::from_secs(CA_REMOVAL_SECONDS);
            server.rules.reload(now);
        }
        visit(&mut shard, &client(server_ca, Some(&shown))).0.accepted.is_some()
    };
    assert!(is_in_later(&next));
    files.write("ca.pem", &files.ca.made.certificate);
    assert!(is_in_later(&next));
    files.write_server("server");
    assert!(!is_in_later(&files.ca));
}

#[test]
fn every_crl_of_a_file_counts_and_an_incomplete_one_is_an_error() {
    let ca = TestCa::new("ca");
    let der = [ca.revoke(&[5]), ca.revoke(&[0x80, 0x0b0c])];
    let pem =
        der.each_ref().map(|der| pem::encode(&pem::Pem::new("X509 CRL", der.clone()))).concat().into_bytes();
    let with_ca = [&ca.made.certificate[..], &pem].concat();
    for file in [&der.concat(), &pem, &with_ca] {
        assert_eq!(super::certificate::revoked(file), Ok([vec![5], vec![0x80], vec![0x0b, 0x0c]].into()));
    }
    for file in
        [&[], &der[0][..der[0].len() - 1], &pem[..pem.len() - 40], &ca.made.certificate, &ca.made.der()]
    {
        assert!(super::certificate::revoked(file).is_err());
    }
}

#[test]
fn a_host_that_rustls_rejects_as_a_name_is_verified_too() {
    let files = Files::new("tls-unusual-host");
    let mut shard = Shard::new(&files.settings(), ListenerSecurity::Tls);
    let members = PeerTls::new(&files.settings_with_clients(), false).expect("they are good");
    let mut dial = |url: &str| {
        let (key, mut tunnel) = (shard.accept(), members.connect(url).expect("there is randomness"));
        shard.clients.receive(key, &mut tunnel.records(false).expect("it begins"));
        shard.clients.turn(shard.now);
        shard.bell.recv_timeout(WAIT_MAX).expect("the threads answer");
        shard.clients.turn(shard.now);
        tunnel.receive(&shard.carry_out(key, &mut Heard::default())).map(|received| received.has_opened)
    };
    assert_eq!(dial("https://etcd.1:2380"), Ok(true));
    assert!(
        dial("https://etcd.2:2380")
            .is_err_and(|failure| failure.error.contains("not for the host in the URL"))
    );
}

#[test]
fn members_that_are_dialled_may_have_a_new_ca() {
    let [own, other] = ["tls-dialling", "tls-dialled"].map(Files::new);
    let mut members = PeerTls::new(&own.settings_with_clients(), false).expect("they are good");
    let is_trusted = |members: &PeerTls| {
        let mut shard = Shard::new(&other.settings(), ListenerSecurity::Tls);
        let key = shard.accept();
        let mut tunnel = members.connect_cached("https://localhost:2380").expect("a host");
        shard.clients.receive(key, &mut tunnel.records(false).expect("it begins"));
        shard.clients.turn(shard.now);
        shard.bell.recv_timeout(WAIT_MAX).expect("the threads answer");
        shard.clients.turn(shard.now);
        tunnel.receive(&shard.carry_out(key, &mut Heard::default())).is_ok()
    };
    assert!(!is_trusted(&members));
    own.write("ca.pem", &other.ca.made.certificate);
    assert!(!is_trusted(&members), "an event loop reads no files");
    members.reload_in_background();
    let start = Clock.now();
    while !is_trusted(&members) {
        assert!(Clock.now().since(start) < WAIT_MAX, "the CA was not reloaded");
    }
}

/// A resumed session must not admit a client that would now be rejected.
#[test]
fn resumed_sessions_are_checked_again() {
    let files = Files::new("tls-resumed");
    let made = files.ca.issue_as("me", Form::Client, 0x0b0c);
    let config = files.client(Some(&made));
    files.write("crl", &files.ca.revoke(&[5]));
    let settings = TlsSettings { revoked: Some(files.path("crl")), ..files.settings_with_clients() };
    let mut shard = Shard::new(&settings, ListenerSecurity::Tls);
    for kind in [HandshakeKind::Full, HandshakeKind::Resumed] {
        let (heard, result, was) = visit(&mut shard, &config);
        assert_eq!((result, was), (Ok(()), Some(kind)));
        assert_eq!(heard.accepted, Some(Some("me".to_owned())));
    }
    files.write("crl", &files.ca.revoke(&[5, 0x0b0c]));
    let (heard, _, was) = visit(&mut shard, &config);
    assert_eq!((heard.accepted, heard.is_closed, was), (None, true, Some(HandshakeKind::Resumed)));
    // If the CRL can't be read, every client is rejected.
    files.write("crl", b"nonsense");
    let stranger = files.client(Some(&files.ca.issue("else", Form::Client)));
    assert_eq!(visit(&mut shard, &stranger).0.accepted, None);
    files.write("crl", &files.ca.revoke(&[]));
    assert!(visit(&mut shard, &config).0.accepted.is_some());
}

#[test]
fn clients_and_their_cas_may_have_ml_dsa_keys() {
    let files = Files::new("tls-ml-dsa");
    for algorithm in [&rcgen::PKCS_ML_DSA_44, &rcgen::PKCS_ML_DSA_65, &rcgen::PKCS_ML_DSA_87] {
        let [(ca, own), (_, stranger)] = [(); 2].map(|()| TestCa::with_client(algorithm));
        let settings = files.settings_with_clients();
        std::fs::write(settings.ca_file.as_ref().expect("it has one"), ca).expect("writes");
        let mut shard = Shard::new(&settings, ListenerSecurity::Tls);

        let admitted =
            [own, stranger].map(|made| visit(&mut shard, &files.client(Some(&made))).0.accepted.is_some());
        assert_eq!(admitted, [true, false], "{algorithm:?}");
    }
}

#[test]
fn allowed_hosts_and_names() {
    let files = Files::new("tls-allowed");
    let config = files.client(Some(&files.ca.issue("me", Form::Client)));
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    for (hosts, names, is_allowed) in [
        (&["client.example"][..], &[][..], true),
        (&["x.example", "client.example"], &[], true),
        (&["x.example"], &[], false),
        (&["a.clients.example"], &[], true),
        (&["*.Clients.example"], &[], true),
        (&["*.client.example"], &[], false),
        // Host names are not compared with the common name.
        (&["me"], &[], false),
        (&[], &["you", "me"], true),
        (&[], &["you"], false),
    ] {
        let (allowed_hosts, allowed_names) = (texts(hosts), texts(names));
        let settings = TlsSettings { allowed_hosts, allowed_names, ..files.settings_with_clients() };
        let (heard, _, _) = visit(&mut Shard::new(&settings, ListenerSecurity::Tls), &config);
        assert_eq!(heard.accepted.is_some(), is_allowed, "{hosts:?} {names:?}");
    }
}

/// A member that dials others.
fn dialling(trusted: &[u8], settings: &TlsSettings) -> Arc<ClientConfig> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("versions");
    let allowed = Some(AllowedNames::new(settings, ListenerKind::Members));
    let verifier =
        ServerVerifier::with(Some(TrustRoots::new(CaBundle::parse(trusted).certificates)), allowed);
    TlsConnector::new(builder, verifier, None, &[b"h2"]).config
}

#[test]
fn members_that_are_dialled_may_show_the_certificate_of_a_ca() {
    let files = Files::new("tls-own-ca");
    let own = TestCa::of("server", Form::ServerAndCa).made;
    files.write("server.pem", &own.certificate);
    files.write("server.key", &own.key);
    let mut shard = Shard::new(&files.settings(), ListenerSecurity::Tls);
    let mut dial = |trusted: &Made| visit(&mut shard, &dialling(&trusted.certificate, &files.settings())).1;
    assert_eq!(dial(&own), Ok(()));
    let stranger = dial(&files.ca.made);
    assert_eq!(stranger, Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)));
}

#[test]
fn members_that_are_dialled_are_for_servers_and_for_their_host() {
    let files = Files::new("tls-other-purpose");
    for (form, error) in [(Form::Client, "InvalidPurpose"), (Form::ForServers, "NotValidForName")] {
        let made = files.ca.issue("server", form);
        files.write("server.pem", &made.certificate);
        files.write("server.key", &made.key);
        let mut shard = Shard::new(&files.settings(), ListenerSecurity::Tls);
        let config = dialling(&files.ca.made.certificate, &files.settings());
        let result = visit(&mut shard, &config).1;
        assert!(format!("{result:?}").contains(error), "{form:?}: {result:?}");
    }
}

#[test]
fn members_that_are_dialled_have_an_allowed_name_too() {
    let files = Files::new("tls-allowed-members");
    let mut shard = Shard::new(&files.settings(), ListenerSecurity::Tls);
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    for (hosts, names, is_allowed) in [
        (&[][..], &[][..], true),
        (&["localhost"], &[], true),
        (&["x.example"], &[], false),
        (&[], &["server"], true),
        (&[], &["client"], false),
    ] {
        let (allowed_hosts, allowed_names) = (texts(hosts), texts(names));
        let settings = TlsSettings { allowed_hosts, allowed_names, ..files.settings() };
        let config = dialling(&files.ca.made.certificate, &settings);
        let (_, result, _) = visit(&mut shard, &config);
        assert_eq!(result.is_ok(), is_allowed, "{hosts:?} {names:?}: {result:?}");
    }
}

#[test]
fn a_new_certificate_is_shown_and_a_bad_one_is_not() {
    let files = Files::new("tls-reload");
    let mut shard = Shard::new(&files.settings(), ListenerSecurity::Tls);
    let mut shown = || {
        // Use a new client, because the server presents no certificate on a resumed session.
        let (key, mut client, mut heard) = (shard.accept(), connect(&files.client(None)), Heard::default());
        shard.talk(key, &mut client, &mut heard).expect("is good");
        client.peer_certificates().expect("is shown")[0].clone()
    };
    let first = shown();
    files.write("server.key", b"half of a k");
    assert_eq!(shown(), first);
    files.write_server("server");
    assert_ne!(shown(), first);
}

/// The error says what kind of file was given instead.
#[test]
fn a_file_that_can_not_be_used_is_named_for_what_it_is() {
    let files = Files::new("tls-mistakes");
    let made = files.ca.issue("server", Form::Server);
    let key = PrivateKeyDer::from_pem_slice(&made.key).expect("is one").secret_der().to_vec();
    let encrypted = b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let old = b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: DES-EDE3-CBC,00\n\nAAAA\n\
        -----END RSA PRIVATE KEY-----\n";
    let unusable = b"-----BEGIN RSA PRIVATE KEY-----\nAAAA\n-----END RSA PRIVATE KEY-----\n";
    let half = &made.key[..made.key.len() / 2];
    for (file, content, says) in [
        (
            "server.key",
            &encrypted[..],
            "tls: failed to parse private key: the private key is encrypted with a passphrase",
        ),
        ("server.key", old, "encrypted with a passphrase"),
        ("server.key", &key, "tls: failed to find any PEM data in key input: the file is a key in DER"),
        ("server.key", &made.certificate, "tls: found a certificate rather than a key"),
        ("server.key", half, "corrupt or truncated"),
        ("server.key", unusable, "the key must be RSA with 2048 to 8192 bits"),
        ("server.key", b"", "the file is empty"),
        ("server.pem", made.der().as_ref(), "in certificate input: the file is a certificate in DER"),
        ("server.pem", &made.key, "did find a private key; PEM inputs may have been switched"),
    ] {
        files.write_server("server");
        files.write(file, content);
        let error = TlsServer::new(&files.settings()).err().expect("it can't be used");
        assert!(error.contains(says), "{error}");
    }
}

#[test]
fn who_does_not_speak_tls() {
    let files = Files::new("tls-plain");
    for (spoken, words, response) in [
        (ListenerSecurity::Tls, &b"GET / HTTP/1.1\r\n\r\n"[..], "HTTP/1.0 400 Bad Request\r\n"),
        (ListenerSecurity::Tls, b"PRI * HTTP/2.0\r\n", ""),
        (ListenerSecurity::Tls, b"\x16no record", ""),
        (ListenerSecurity::Both, b"GET / HTTP/1.1\r\n\r\n", ""),
    ] {
        let mut shard = Shard::new(&files.settings(), spoken);
        let (key, mut heard) = (shard.accept(), Heard::default());
        shard.clients.receive(key, &mut words.to_vec());
        shard.carry_out(key, &mut heard);
        assert!(String::from_utf8_lossy(&heard.raw).starts_with(response));
        let is_plain = spoken == ListenerSecurity::Both;
        assert_eq!((heard.accepted.is_some(), heard.is_closed), (is_plain, !is_plain));
        assert_eq!(heard.received, if is_plain { words } else { b"" });
        assert!(!shard.clients.has(key));
    }
}

#[test]
fn silence_has_its_time_and_gives_way() {
    let files = Files::new("tls-silent");
    let mut shard = Shard::new(&files.settings(), ListenerSecurity::Tls);
    let silent: Vec<SlabKey> = (0..=SILENT_MAX).map(|_| shard.accept()).collect();
    assert!(!shard.clients.has_events(), "all are young");
    shard.now = shard.now + Duration::from_millis(GRACE_MILLISECONDS);
    let (key, mut heard) = (shard.accept(), Heard::default());
    for gone in &silent[..2] {
        assert!(matches!(shard.clients.poll(), Some(TlsEvent::Close(key)) if key == *gone));
    }
    assert!(!shard.clients.has_events());
    // Meanwhile another client can finish its handshake.
    let mut client = connect(&files.client(None));
    shard.talk(key, &mut client, &mut heard).expect("is good");
    assert_eq!(shard.clients.next_timeout(), Some(Monotonic(0) + Duration::from_secs(HANDSHAKE_SECONDS)));
    shard.now = Monotonic(0) + Duration::from_secs(HANDSHAKE_SECONDS);
    shard.clients.turn(shard.now);
    assert!(silent.iter().all(|key| !shard.clients.has(*key)) && shard.clients.has(key));
}

/// The threads can't work on all handshakes at once. Clients that wait may send more data, or disconnect.
#[test]
fn a_crowd_is_served() {
    let files = Files::new("tls-crowd");
    let mut shard = Shard::new(&files.settings(), ListenerSecurity::Tls);
    let config = files.client(None);
    let mut waiting: Vec<SlabKey> = (0..HANDSHAKES_AT_ONCE + 20).map(|_| shard.accept()).collect();
    for key in &waiting {
        let mut hello = Vec::new();
        connect(&config).write_tls(&mut hello).expect("memory");
        shard.clients.receive(*key, &mut hello);
        // This is the beginning of the client's next record.
        shard.clients.receive(*key, &mut [20]);
    }
    let gone = waiting.split_off(HANDSHAKES_AT_ONCE + 10);
    gone.iter().for_each(|key| assert!(!shard.clients.ended(*key, true)));
    while !waiting.is_empty() {
        shard.bell.recv_timeout(WAIT_MAX).expect("the threads answer");
        shard.clients.turn(shard.now);
        while let Some(event) = shard.clients.poll() {
            match event {
                TlsEvent::Send(of, _) => waiting.retain(|key| *key != of),
                TlsEvent::Close(of) => assert!(gone.contains(&of)),
                other => panic!("{other:?}"),
            }
        }
    }
}

fn now() -> Duration {
    Clock.unix_time()
}

#[test]
fn members_with_certificates_of_their_own_understand_each_other() {
    let files = Files::new("members");
    let members = PeerTls::new(&files.settings(), true).expect("they are good");
    let mut shard = Shard::of(members.server(), ListenerSecurity::Tls);
    let (key, mut heard) = (shard.accept(), Heard::default());
    let mut tunnel = members.connect("https://127.0.0.1:2380").expect("a host");
    let long = vec![b'x'; 300_000];
    let (mut on_the_way, mut responses) = (tunnel.records(false).expect("it begins"), Vec::new());
    while heard.received.len() < long.len() {
        // As on a real network, the server stops reading while its threads work and too much data has
        // arrived.
        while !on_the_way.is_empty() && !heard.is_paused {
            let rest = on_the_way.split_off(on_the_way.len().min(10_000));
            shard.clients.receive(key, &mut on_the_way);
            on_the_way = rest;
            responses.extend(shard.carry_out(key, &mut heard));
        }
        if heard.accepted.is_none() {
            shard.bell.recv_timeout(WAIT_MAX).expect("the threads answer");
            shard.clients.turn(shard.now);
            responses.extend(shard.carry_out(key, &mut heard));
        }
        on_the_way.extend(tunnel.sent().0.unwrap_or_default());
        let received = tunnel.receive(&std::mem::take(&mut responses)).expect("the server is right");
        on_the_way.extend(received.records.unwrap_or_default());
        if received.has_opened {
            on_the_way.extend(
                tunnel.write_pieces(&[&long[..10], b"", &long[10..]]).expect("encrypts").unwrap_or_default(),
            );
        }
    }
    assert!(heard.received == long && tunnel.is_open());
}

/// The records that one key may encrypt in [`with_short_lived_keys`].
const RECORDS_PER_KEY: u64 = 20;

/// Returns both ends of an established peer connection.
fn with_short_lived_keys(suite: SupportedCipherSuite) -> (PeerTunnel, Shard, SlabKey) {
    let limited =
        |common: &CipherSuiteCommon| CipherSuiteCommon { confidentiality_limit: RECORDS_PER_KEY, ..*common };
    SUITE_OVERRIDE.set(Some(match suite {
        SupportedCipherSuite::Tls12(suite) => {
            (&*Box::leak(Box::new(Tls12CipherSuite { common: limited(&suite.common), ..*suite }))).into()
        }
        SupportedCipherSuite::Tls13(suite) => {
            (&*Box::leak(Box::new(Tls13CipherSuite { common: limited(&suite.common), ..*suite }))).into()
        }
    }));
    let files = Files::new("tls-key-limit");
    let members = PeerTls::new(&files.settings(), true).expect("loads");
    SUITE_OVERRIDE.set(None);
    let mut shard = Shard::of(members.server(), ListenerSecurity::Tls);
    let (key, mut tunnel) = (shard.accept(), members.connect("https://localhost:2380").expect("a host"));
    let mut flight = tunnel.records(false);
    while let Some(mut records) = flight {
        tunnel.sent();
        shard.clients.receive(key, &mut records);
        shard.bell.recv_timeout(WAIT_MAX).expect("the threads answer");
        shard.clients.turn(shard.now);
        flight = tunnel.receive(&shard.carry_out(key, &mut Heard::default())).expect("is valid").records;
    }
    (tunnel, shard, key)
}

#[test]
fn an_exhausted_key_closes_tls_12_and_is_updated_in_tls_13() {
    use aws_lc_rs::cipher_suite::{TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, TLS13_AES_128_GCM_SHA256};
    for suite in [TLS13_AES_128_GCM_SHA256, TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256] {
        // The longer write reaches the limit between two of its records.
        for data in [vec![7], vec![7; 40_000]] {
            let (mut tunnel, mut shard, key) = with_short_lived_keys(suite);
            let dialler_lasts = (0..3 * RECORDS_PER_KEY).all(|_| {
                let Ok(records) = tunnel.write(&data) else { return false };
                tunnel.sent();
                shard.clients.receive(key, &mut records.expect("no send is in flight"));
                let mut heard = Heard::default();
                shard.carry_out(key, &mut heard);
                assert!(heard.received == data);
                true
            });
            let (mut tunnel, mut shard, key) = with_short_lived_keys(suite);
            let listener_lasts = (0..3 * RECORDS_PER_KEY).all(|_| {
                let mut records = shard.clients.seal(key, std::iter::once(&data[..])).unwrap_or_default();
                shard.clients.sent(key);
                let mut heard = Heard::default();
                records.extend(shard.carry_out(key, &mut heard));
                let received = tunnel.receive(&records).expect("no record is skipped");
                assert_eq!(received.is_over, heard.is_closed);
                assert!(heard.is_closed || received.plain == data);
                !heard.is_closed
            });
            assert_eq!([dialler_lasts, listener_lasts], [suite.tls13().is_some(); 2], "{suite:?}");
        }
    }
}
