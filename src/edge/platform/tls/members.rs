//! Encrypted connections to other members. Connections from them are accepted like those of clients.
//!
//! These connections are few and long-lived, so the core that owns them also does their handshakes. It never reads
//! the certificate files, which may be on a stalled volume.
//!
//! Instead, each outbound connection wakes the `etchd-reload` thread, which reloads changed certificate and CA
//! files.
//! Handshakes use the cached copies until it finishes.

use std::io::{BufRead, IoSlice, Write};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::Builder;

use rustls::client::ResolvesClientCert;
use rustls::{ClientConfig, ClientConnection};

use super::error_text::TlsFailure;
use super::identity::{CachedIdentity, ReloadingIdentity};
use super::outbound::{ServerVerifier, TlsConnector};
use super::outbox::EncryptedOutbox;
use super::server::{TlsServer, versions};
use super::settings::{ListenerKind, TlsSettings};
use super::suites;
use super::trust::TrustStore;
use super::verifier::AllowedNames;
use etchd_consensus::cluster::urls;

/// The certificate that a member presents to its peers, and the rules for accepting theirs.
pub struct PeerTls {
    server: Arc<TlsServer>,
    outgoing: Arc<OutgoingPeerTls>,
    /// Wakes the thread that reloads `outgoing`. The thread starts on first use, and exits with this sender.
    reloader: Option<SyncSender<()>>,
    /// The name that the certificates of all members have to contain; `None` if each has to contain its own
    /// host.
    name: Option<String>,
}

/// The certificate and the CAs for outgoing connections.
struct OutgoingPeerTls {
    identity: Arc<ReloadingIdentity>,
    client: TrustStore<TlsConnector>,
}

impl OutgoingPeerTls {
    fn reload(&self) {
        // Both getters reload changed files, and cache the result.
        self.identity.reload_and_get();
        self.client.get();
    }
}

impl PeerTls {
    /// Reads the files. With `is_generated` (`--peer-auto-tls`), the members use self-signed certificates, which
    /// are not verified.
    ///
    /// # Errors
    /// The reason why a file can't be used, with the text of etcd or of Go.
    pub fn new(settings: &TlsSettings, is_generated: bool) -> Result<PeerTls, String> {
        let server = TlsServer::of(settings, ListenerKind::Members)?;
        let provider = suites::provider(&settings.suites)?;
        let [_, identity] = server.identities();
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions(settings))
            .map_err(|error| format!("tls: {error}"))?;
        let allowed = AllowedNames::new(settings, ListenerKind::Members);
        let shown = Arc::new(CachedIdentity(Arc::clone(&identity))) as Arc<dyn ResolvesClientCert>;
        let make = move |roots| {
            let verifier = ServerVerifier::with(roots, Some(allowed.clone()));
            TlsConnector::new(builder.clone(), verifier, Some(Arc::clone(&shown)), &[])
        };
        let client = match is_generated {
            true => TrustStore::fixed(make(None)),
            false => {
                TrustStore::of_settings(settings, server.identities().into(), move |roots| make(Some(roots)))?
            }
        };
        let outgoing = Arc::new(OutgoingPeerTls { identity, client });
        outgoing.reload();
        Ok(PeerTls { server: Arc::new(server), outgoing, reloader: None, name: None })
    }

    /// The configuration for connections from other members.
    pub fn server(&self) -> &Arc<TlsServer> {
        &self.server
    }

    /// From now on, peer certificates must be valid for this domain instead of the peer's host.
    pub fn expect_name(&mut self, domain: &str) {
        self.name = Some(domain.trim_end_matches('.').to_owned());
    }

    /// Reloads changed certificate and CA files on another thread. Until that finishes, handshakes use the previous
    /// ones.
    pub fn reload_in_background(&mut self) {
        if self.reloader.is_none() {
            let ((wake, woken), outgoing) = (sync_channel(1), Arc::clone(&self.outgoing));
            let work = move || woken.iter().for_each(|()| outgoing.reload());
            self.reloader = Builder::new().name("etchd-reload".into()).spawn(work).ok().map(|_| wake);
        }
        match &self.reloader {
            // A full channel means that a reload is already due.
            Some(wake) => _ = wake.try_send(()),
            // Blocking is better than letting the certificate expire.
            None => self.outgoing.reload(),
        }
    }

    /// Reloads changed files, which may block, and begins an encrypted connection to the host of a URL.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn connect(&self, url: &str) -> Result<PeerTunnel, String> {
        self.outgoing.reload();
        self.connect_cached(url)
    }

    /// Like [`PeerTls::connect`], but without file I/O, for event loops.
    pub fn connect_cached(&self, url: &str) -> Result<PeerTunnel, String> {
        let authority = urls::authority(url);
        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
        let mut session = self.outgoing.client.cached().connect(self.name.as_deref().unwrap_or(host))?;
        // The callers limit what they write.
        session.set_buffer_limit(None);
        Ok(PeerTunnel {
            session,
            identity: Arc::clone(&self.outgoing.identity),
            outbox: EncryptedOutbox::default(),
            is_open: false,
            is_input_closed: false,
        })
    }
}

/// The TLS state of one outgoing peer connection. It encrypts and decrypts, but does no I/O.
pub struct PeerTunnel {
    session: ClientConnection,
    identity: Arc<ReloadingIdentity>,
    outbox: EncryptedOutbox,
    is_open: bool,
    /// True after close_notify or an error. rustls consumes no further input then, so it is discarded.
    is_input_closed: bool,
}

/// The result of received bytes.
#[derive(Debug, Default)]
pub struct TunnelInput {
    /// The decrypted data.
    pub plain: Vec<u8>,
    /// True if the handshake has just completed.
    pub has_opened: bool,
    /// True if the peer has sent close_notify, so that no data follows.
    pub is_over: bool,
    /// Records that have to be sent now.
    pub records: Option<Vec<u8>>,
}

impl PeerTunnel {
    /// True once the handshake has completed.
    #[cfg(any(test, feature = "internals"))]
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Takes the session's pending TLS records, and returns those to send now. `None` if there are none, or if they are
    /// queued behind a send in flight. If `is_awaited`, [`PeerTunnel::sent`] returns true for their send.
    pub fn records(&mut self, is_awaited: bool) -> Option<Vec<u8>> {
        let mut records = Vec::new();
        while self.session.wants_write() {
            self.session.write_tls(&mut records).expect("memory takes all");
        }
        self.outbox.push(records, is_awaited)
    }

    /// Processes received bytes.
    ///
    /// # Errors
    /// The reason why the connection can't be used any more.
    pub fn receive(&mut self, mut bytes: &[u8]) -> Result<TunnelInput, TlsFailure> {
        let mut received = TunnelInput::default();
        while !bytes.is_empty() && !self.is_input_closed {
            // This stays set if either call fails.
            self.is_input_closed = true;
            self.session.read_tls(&mut bytes).map_err(|error| error.to_string())?;
            let state = self
                .session
                .process_new_packets()
                .map_err(|error| TlsFailure::from_peer_error(&error, &self.identity))?;
            self.is_input_closed = state.peer_has_closed();
            received.is_over = state.peer_has_closed();
            let mut reader = self.session.reader();
            // This returns an error when no more data is available yet, which is expected.
            while let Ok(content @ [_, ..]) = reader.fill_buf() {
                received.plain.extend_from_slice(content);
                let count = content.len();
                reader.consume(count);
            }
        }
        if !self.is_open && !self.session.is_handshaking() {
            self.is_open = true;
            received.has_opened = true;
        }
        received.records = self.records(false);
        Ok(received)
    }

    /// Encrypts data. Returns the records to send now, or `None` if there are none or they are queued behind a send
    /// in flight.
    ///
    /// # Errors
    /// The connection has failed, or has exhausted its TLS 1.2 key (2^24 records with AES-GCM). The caller
    /// has to reconnect.
    pub fn write(&mut self, plain: &[u8]) -> Result<Option<Vec<u8>>, String> {
        self.write_pieces(&[plain])
    }

    /// Like [`PeerTunnel::write`], for data in several pieces, which share their records.
    pub fn write_pieces(&mut self, pieces: &[impl AsRef<[u8]>]) -> Result<Option<Vec<u8>>, String> {
        let slices: Vec<IoSlice<'_>> = pieces.iter().map(|piece| IoSlice::new(piece.as_ref())).collect();
        // The buffer has no limit, so a short write is a failure too.
        let written = self.session.writer().write_vectored(&slices).ok();
        if written != Some(slices.iter().map(|slice| slice.len()).sum()) {
            self.is_input_closed = true;
            return Err("tls: the session has failed or exhausted its key".to_owned());
        }
        Ok(self.records(true))
    }

    /// Handles the completion of the in-flight send. Returns the next records to send, if any, and whether the
    /// completed send carried data from `write`.
    pub fn sent(&mut self) -> (Option<Vec<u8>>, bool) {
        self.outbox.sent()
    }
}
