//! What all handshakes on one kind of listener share: the rustls configuration, and the final admission check of
//! each client.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ProducesTickets, ResolvesServerCert, UnbufferedServerConnection, WebPkiClientVerifier};
use rustls::{CommonState, Error, HandshakeKind, ServerConfig, SupportedProtocolVersion, version};

use super::address;
use super::certificate;
use super::error_text::TlsFailure;
use super::files::ReloadedFiles;
use super::identity::ReloadingIdentity;
use super::settings::{ListenerKind, TlsSettings, TlsVersion};
use super::tickets::SessionTickets;
use super::trust::TrustStore;
use super::verifier::{AllowedNames, ClientVerifier};
use super::{error_text, suites};

/// The TLS configuration of one kind of listener.
pub struct TlsServer {
    pub(super) rules: TrustStore<TrustRules>,
    callers: ListenerKind,
    identity: Arc<ReloadingIdentity>,
    /// The certificate for outgoing connections, if it differs from `identity`.
    outgoing: Option<Arc<ReloadingIdentity>>,
    /// The serial numbers of revoked certificates.
    revoked: Option<ReloadedFiles<BTreeSet<Vec<u8>>>>,
    names_clients: bool,
    checks_address: bool,
    tickets: Arc<SessionTickets>,
}

/// The part of the configuration that depends on the trusted CAs.
pub(super) struct TrustRules {
    config: Arc<ServerConfig>,
    /// Verifies client certificates; `None` if none are required.
    verifier: Option<Arc<ClientVerifier>>,
}

impl TlsServer {
    /// Reads the files for the client listeners.
    ///
    /// # Errors
    /// The reason why a file can't be used, with the text of etcd or of Go.
    pub fn new(settings: &TlsSettings) -> Result<TlsServer, String> {
        TlsServer::of(settings, ListenerKind::Clients)
    }

    /// Reads the files, and builds the configuration for a client or peer listener.
    ///
    /// # Errors
    /// As for [`TlsServer::new`].
    pub(super) fn of(settings: &TlsSettings, callers: ListenerKind) -> Result<TlsServer, String> {
        let TlsSettings { certificate, key, outgoing: [client_certificate, client_key], .. } = settings;
        let is_empty = |path: &PathBuf| path.as_os_str().is_empty();
        if is_empty(certificate) || is_empty(key) {
            return Err(format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                key.display(),
                certificate.display()
            ));
        }
        let provider = suites::provider(&settings.suites)?;
        let identity =
            Arc::new(ReloadingIdentity::new(certificate.clone(), key.clone(), Arc::clone(&provider))?);
        if is_empty(client_certificate) != is_empty(client_key) {
            return Err(format!(
                "ClientKeyFile and ClientCertFile must both be present or both absent: key: {}, cert: {}]",
                client_key.display(),
                client_certificate.display()
            ));
        }
        let outgoing = (!is_empty(client_certificate))
            .then(|| {
                ReloadingIdentity::new(client_certificate.clone(), client_key.clone(), Arc::clone(&provider))
            })
            .transpose()?
            .map(Arc::new);
        let error = |error: Error| format!("tls: {error}");
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions(settings))
            .map_err(error)?;
        let tickets = Arc::new(SessionTickets::new().map_err(error)?);
        let ticketer = Arc::clone(&tickets) as Arc<dyn ProducesTickets>;
        let shown = Arc::clone(&identity) as Arc<dyn ResolvesServerCert>;
        let make = move |verifier: Option<Arc<ClientVerifier>>| {
            let of_clients = match &verifier {
                Some(verifier) => Arc::clone(verifier) as Arc<dyn ClientCertVerifier>,
                None => WebPkiClientVerifier::no_client_auth(),
            };
            let mut config =
                builder.clone().with_client_cert_verifier(of_clients).with_cert_resolver(Arc::clone(&shown));
            // Members don't negotiate a protocol.
            if callers == ListenerKind::Clients {
                // A proxy that offers both may carry gRPC, which needs HTTP/2. Everything else is served by
                // both.
                config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            }
            // Without hardware AES, follow the client's preference for another cipher.
            config.ignore_client_order = suites::aes_is_fast();
            // Resumption is stateless: the client's ticket holds the whole session.
            config.ticketer = Arc::clone(&ticketer);
            config.send_tls13_tickets = 1;
            TrustRules { config: Arc::new(config), verifier }
        };
        let allowed = AllowedNames::new(settings, callers);
        let own = std::iter::once(&identity).chain(&outgoing).cloned().collect();
        let rules = match settings.requires_client_cert() {
            false => TrustStore::fixed(make(None)),
            true => TrustStore::of_settings(settings, own, move |roots| {
                make(Some(Arc::new(ClientVerifier::new(roots, allowed.clone(), &provider))))
            })?,
        };
        let revoked = settings
            .revoked
            .clone()
            .map(|path| ReloadedFiles::new(vec![path], |contents| certificate::revoked(&contents[0])));
        Ok(TlsServer {
            rules,
            callers,
            identity,
            outgoing,
            revoked,
            names_clients: settings.names_clients,
            checks_address: settings.checks_address,
            tickets,
        })
    }

    /// The certificates for incoming and for outgoing connections.
    pub(super) fn identities(&self) -> [Arc<ReloadingIdentity>; 2] {
        [&self.identity, self.outgoing.as_ref().unwrap_or(&self.identity)].map(Arc::clone)
    }

    /// Describes the error of a handshake for the log.
    pub(super) fn describe_handshake_error(&self, error: &Error) -> TlsFailure {
        match self.callers {
            ListenerKind::Clients => error_text::of(error).into(),
            ListenerKind::Members => TlsFailure::from_peer_error(error, &self.identity),
        }
    }

    /// Begins a handshake.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub(super) fn begin(&self) -> Result<UnbufferedServerConnection, Error> {
        UnbufferedServerConnection::new(Arc::clone(&self.rules.get().config))
    }

    /// True if [`TlsServer::admit`] may do DNS lookups for this client.
    pub(super) fn needs_lookup(&self, connection: &CommonState, client: Option<IpAddr>) -> bool {
        if !self.checks_address {
            return false;
        }
        let leaf = connection.peer_certificates().and_then(<[_]>::first);
        leaf.zip(client).is_some_and(|(leaf, client)| address::needs_lookup(leaf, client))
    }

    /// Decides whether to accept a client that has finished its handshake. Returns the common name of its
    /// certificate if that identifies the user. It may do DNS lookups for the client's address.
    ///
    /// # Errors
    /// The reason for the rejection, with etcd's text.
    pub(super) fn admit(
        &self,
        connection: &CommonState,
        client: Option<IpAddr>,
    ) -> Result<Option<Arc<str>>, ClientRejection> {
        let Some(verifier) = &self.rules.get().verifier else { return Ok(None) };
        let chain = connection.peer_certificates().unwrap_or_default();
        let Some((leaf, intermediates)) = chain.split_first() else {
            return Err(ClientRejection::Tls(Error::NoCertificatesPresented));
        };
        // A resumed session's certificate was verified only when the session began, so verify it again.
        if connection.handshake_kind() == Some(HandshakeKind::Resumed) {
            verifier.verify_client_cert(leaf, intermediates, UnixTime::now()).map_err(|error| {
                // Otherwise a client with a new certificate would keep resuming the old session.
                self.tickets.forget();
                ClientRejection::Tls(error)
            })?;
        }
        if let Some(revoked) = &self.revoked {
            let revoked = revoked.get().0.map_err(ClientRejection::Text)?;
            certificate::check_revocation(chain, &revoked).map_err(ClientRejection::Text)?;
        }
        if let Some(client) = client
            && self.checks_address
        {
            address::check(leaf, client).map_err(ClientRejection::Text)?;
        }
        Ok(self.names_clients.then(|| certificate::common_name(leaf).into()))
    }
}

/// Why a client is rejected after its handshake.
pub(super) enum ClientRejection {
    /// Its certificate is no longer valid.
    Tls(Error),
    /// Its certificate is revoked or is for another host, or the revocation list can't be read.
    Text(String),
}

impl ClientRejection {
    /// The text for the log.
    pub(super) fn into_text(self) -> String {
        match self {
            ClientRejection::Tls(error) => error_text::of(&error),
            ClientRejection::Text(text) => text,
        }
    }
}

/// The protocol versions that the settings allow, newest first.
pub(super) fn versions(settings: &TlsSettings) -> Vec<&'static SupportedProtocolVersion> {
    [(TlsVersion::Tls13, &version::TLS13), (TlsVersion::Tls12, &version::TLS12)]
        .into_iter()
        .filter(|(version, _)| (settings.version_min..=settings.version_max).contains(version))
        .map(|(_, version)| version)
        .collect()
}
