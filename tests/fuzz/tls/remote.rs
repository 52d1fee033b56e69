//! The remote party. rustls does its handshake. After that it has its own AES-128-GCM record layer, because
//! no library sends arbitrary records.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use rustls::pki_types::PrivateKeyDer;
use rustls::{
    ClientConfig, ClientConnection, Connection, ConnectionTrafficSecrets, KeyLog, RootCertStore,
    ServerConfig, ServerConnection,
};

use super::local::{FIXTURE, Local, Role};

// Record types.
pub(super) const ALERT: u8 = 21;
pub(super) const HANDSHAKE: u8 = 22;
pub(super) const DATA: u8 = 23;
/// The type of the KeyUpdate handshake message.
pub(super) const KEY_UPDATE: u8 = 24;

const TAG_BYTES: usize = 16;

pub(super) struct Remote {
    sending: Keys,
    receiving: Keys,
    /// The end of the handshake, if etchd has not received it yet.
    pub(super) last_flight: Vec<u8>,
    /// Records that etchd has not received yet.
    pub(super) wire: Vec<u8>,
    /// The application data that was sent before close_notify.
    pub(super) written: Vec<u8>,
    pub(super) received: Vec<u8>,
    pub(super) is_closed: bool,
}

impl Remote {
    pub(super) fn handshake(local: &mut Local, is_tls13: bool, is_fragmented: bool) -> Remote {
        let (secrets, is_server) = (Arc::new(Secrets::default()), local.role == Role::PeerDialler);
        let mut connection = connection(is_server, is_tls13, is_fragmented.then_some(32), secrets.clone());
        let last_flight = loop {
            let (input, mut flight) = (local.take_output(), Vec::new());
            let mut input = &input[..];
            // A rejection follows the handshake at once, and rustls reads nothing after its close_notify.
            while !input.is_empty() && connection.read_tls(&mut input).expect("has room") > 0 {
                connection.process_new_packets().expect("the handshake is valid");
            }
            while connection.wants_write() {
                connection.write_tls(&mut flight).expect("writes to memory");
            }
            if !connection.is_handshaking() {
                break flight;
            }
            local.receive(&mut flight);
            local.await_handshake_step();
        };
        let keys = connection.dangerous_extract_secrets().expect("is enabled");
        let secret = |of_server| {
            let label = if of_server { "SERVER_TRAFFIC_SECRET_0" } else { "CLIENT_TRAFFIC_SECRET_0" };
            secrets.0.lock().expect("is not poisoned").remove(label)
        };
        Remote {
            sending: Keys::new(keys.tx, secret(is_server)),
            receiving: Keys::new(keys.rx, secret(!is_server)),
            last_flight,
            wire: Vec::new(),
            written: Vec::new(),
            received: Vec::new(),
            is_closed: false,
        }
    }

    /// Queues one record. TLS 1.2 has no padding, and ignores it.
    pub(super) fn record(&mut self, kind: u8, content: &[u8], padding: usize) {
        if kind == DATA && !self.is_closed {
            self.written.extend_from_slice(content);
        }
        self.wire.extend(self.sending.seal(kind, content, padding));
    }

    pub(super) fn update_key(&mut self) {
        self.sending.update();
    }

    pub(super) fn close(&mut self) {
        self.record(ALERT, &[1, 0], 0);
        self.is_closed = true;
    }

    /// Decrypts etchd's output, which has to consist of whole, valid records.
    pub(super) fn receive(&mut self, mut records: Vec<u8>) {
        let mut rest = &mut records[..];
        while !rest.is_empty() {
            let length = usize::from(u16::from_be_bytes([rest[3], rest[4]]));
            let (record, after) = rest.split_at_mut(5 + length);
            match self.receiving.open(record) {
                (DATA, content) => self.received.extend_from_slice(content),
                (HANDSHAKE, [KEY_UPDATE, ..]) => self.receiving.update(),
                _ => {}
            }
            rest = after;
        }
    }
}

fn connection(is_server: bool, is_tls13: bool, fragment: Option<usize>, log: Arc<Secrets>) -> Connection {
    let suite = match is_tls13 {
        true => cipher_suite::TLS13_AES_128_GCM_SHA256,
        false => cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    };
    let provider = Arc::new(CryptoProvider { cipher_suites: vec![suite], ..default_provider() });
    let chain = vec![FIXTURE.certificate.der().clone()];
    let key = PrivateKeyDer::Pkcs8(FIXTURE.key.serialize_der().into());
    if is_server {
        let builder =
            ServerConfig::builder_with_provider(provider).with_protocol_versions(&[suite.version()]);
        let builder = builder.expect("has a suite").with_no_client_auth();
        let mut config = builder.with_single_cert(chain, key).expect("the key matches");
        (config.enable_secret_extraction, config.max_fragment_size, config.key_log) = (true, fragment, log);
        return ServerConnection::new(Arc::new(config)).expect("is valid").into();
    }
    let mut roots = RootCertStore::empty();
    roots.add(FIXTURE.ca.der().clone()).expect("is a CA");
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[suite.version()]);
    let builder = builder.expect("has a suite").with_root_certificates(roots);
    let mut config = builder.with_client_auth_cert(chain, key).expect("the key matches");
    (config.enable_secret_extraction, config.max_fragment_size, config.key_log) = (true, fragment, log);
    let host = "127.0.0.1".try_into().expect("is an address");
    ClientConnection::new(Arc::new(config), host).expect("is valid").into()
}

#[derive(Debug, Default)]
struct Secrets(Mutex<BTreeMap<String, Vec<u8>>>);

impl KeyLog for Secrets {
    fn log(&self, label: &str, _client_random: &[u8], secret: &[u8]) {
        self.0.lock().expect("is not poisoned").insert(label.to_owned(), secret.to_vec());
    }
}

/// The record protection of one direction (RFC 8446, section 5.2, and RFC 5288).
struct Keys {
    key: Vec<u8>,
    iv: Vec<u8>,
    sequence: u64,
    /// The traffic secret of TLS 1.3, or `None` for TLS 1.2.
    secret: Option<Vec<u8>>,
}

impl Keys {
    fn new((sequence, keys): (u64, ConnectionTrafficSecrets), secret: Option<Vec<u8>>) -> Keys {
        let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = keys else { panic!("no other is offered") };
        Keys { key: key.as_ref().to_vec(), iv: iv.as_ref().to_vec(), sequence, secret }
    }

    fn update(&mut self) {
        let secret = expand(self.secret.as_ref().expect("is TLS 1.3"), b"tls13 traffic upd", 32);
        let (key, iv) = (expand(&secret, b"tls13 key", 16), expand(&secret, b"tls13 iv", 12));
        *self = Keys { key, iv, sequence: 0, secret: Some(secret) };
    }

    /// Returns the cipher, the nonce and the sequence number of the next record.
    fn advance(&mut self) -> (LessSafeKey, [u8; 12], [u8; 8]) {
        let sequence = self.sequence.to_be_bytes();
        self.sequence += 1;
        let nonce = std::array::from_fn(|at| self.iv[at] ^ at.checked_sub(4).map_or(0, |at| sequence[at]));
        (LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &self.key).expect("has 16 bytes")), nonce, sequence)
    }

    fn seal(&mut self, kind: u8, content: &[u8], padding: usize) -> Vec<u8> {
        let (cipher, nonce, sequence) = self.advance();
        let (prefix, aad, mut body) = if self.secret.is_some() {
            let head = header(DATA, content.len() + 1 + padding + TAG_BYTES).to_vec();
            (head.clone(), head, [content, &[kind], &vec![0; padding]].concat())
        } else {
            let prefix = [&header(kind, 8 + content.len() + TAG_BYTES), &nonce[4..]].concat();
            (prefix, [&sequence[..], &header(kind, content.len())].concat(), content.to_vec())
        };
        let nonce = Nonce::assume_unique_for_key(nonce);
        cipher.seal_in_place_append_tag(nonce, Aad::from(aad), &mut body).expect("encrypts");
        [prefix, body].concat()
    }

    /// Returns the type and the content of a record without padding.
    fn open<'a>(&mut self, record: &'a mut [u8]) -> (u8, &'a [u8]) {
        let (cipher, mut nonce, sequence) = self.advance();
        let (prefix, body) = record.split_at_mut(if self.secret.is_some() { 5 } else { 13 });
        let aad = if self.secret.is_some() {
            prefix.to_vec()
        } else {
            nonce[4..].copy_from_slice(&prefix[5..]);
            [&sequence[..], &header(prefix[0], body.len() - TAG_BYTES)].concat()
        };
        let content = cipher.open_in_place(Nonce::assume_unique_for_key(nonce), Aad::from(aad), body);
        match &*content.expect("etchd sends valid records in order") {
            [content @ .., kind] if self.secret.is_some() => (*kind, content),
            content => (prefix[0], content),
        }
    }
}

fn header(kind: u8, length: usize) -> [u8; 5] {
    [kind, 3, 3, (length >> 8) as u8, length as u8]
}

/// HKDF-Expand-Label with an empty context, for at most 32 bytes.
fn expand(secret: &[u8], label: &[u8], bytes: u8) -> Vec<u8> {
    let info = [&[0, bytes, label.len() as u8], label, &[0, 1]].concat();
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), &info).as_ref()[..bytes.into()].to_vec()
}
