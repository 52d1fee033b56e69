//! The client side of a handshake: verifies servers, and starts sessions with hosts of any name.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, ConfigBuilder, DigitallySignedStruct, Error,
    SignatureScheme, WantsVerifier,
};

use super::verifier::{self, AllowedNames};
use super::x509::{CertificatePurpose, TrustRoots};
use super::{certificate, error_text};

/// Stands in for a host that rustls rejects as a server name. An IP address is never sent as SNI.
pub(super) const PLACEHOLDER: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// A client configuration with its verifier, which rustls does not expose.
pub(super) struct TlsConnector {
    pub(super) config: Arc<ClientConfig>,
    verifier: ServerVerifier,
}

impl TlsConnector {
    /// Builds the client configuration. `identity` is the client certificate, if one is presented, and `protocols`
    /// are the ALPN names to offer.
    pub(super) fn new(
        builder: ConfigBuilder<ClientConfig, WantsVerifier>,
        verifier: ServerVerifier,
        identity: Option<Arc<dyn ResolvesClientCert>>,
        protocols: &[&[u8]],
    ) -> TlsConnector {
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier.clone()));
        let mut config = match identity {
            None => builder.with_no_client_auth(),
            Some(identity) => builder.with_client_cert_resolver(identity),
        };
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        TlsConnector { config: Arc::new(config), verifier }
    }

    /// Starts a session with a server that has to prove that it is `host`.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub(super) fn connect(&self, host: &str) -> Result<ClientConnection, String> {
        let session = match ServerName::try_from(host.to_owned()) {
            Ok(name) if !host.ends_with('.') => ClientConnection::new(Arc::clone(&self.config), name),
            // rustls drops a trailing dot, which a certificate may list.
            name => {
                let verifier = ServerVerifier { host: Some(host.to_owned()), ..self.verifier.clone() };
                let mut config = ClientConfig::clone(&self.config);
                config.dangerous().set_certificate_verifier(Arc::new(verifier));
                // Sessions are stored by name, which several such hosts share.
                config.resumption = Resumption::disabled();
                ClientConnection::new(Arc::new(config), name.unwrap_or(PLACEHOLDER.into()))
            }
        };
        session.map_err(|error| error_text::of(&error))
    }
}

/// Verifies the certificates of servers by the same rules as those of clients. The signature of the handshake
/// is always checked, so that only the owner of the key can present a certificate.
#[derive(Clone)]
pub struct ServerVerifier {
    /// `None` accepts every certificate, as etcd's members do with generated ones.
    roots: Option<Arc<TrustRoots>>,
    /// The allowed names. The certificate must contain one of them besides the host.
    allowed: Option<AllowedNames>,
    /// Replaces the name that rustls passes.
    host: Option<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    /// Trusts these certificates, and skips those that are malformed.
    pub fn new(trusted: &[CertificateDer<'_>]) -> ServerVerifier {
        ServerVerifier::with(Some(TrustRoots::new(trusted)), None)
    }

    /// Creates a verifier that accepts every certificate if `roots` is `None`. Otherwise the certificate must chain to
    /// a root, match the host and, if `allowed` is given, have one of the allowed names.
    pub(super) fn with(roots: Option<TrustRoots>, allowed: Option<AllowedNames>) -> ServerVerifier {
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
        ServerVerifier { roots: roots.map(Arc::new), allowed, host: None, algorithms }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let leaf = roots.verify(
            end_entity,
            intermediates,
            verifier::unix_seconds(now),
            CertificatePurpose::Server,
        )?;
        if !leaf.is_valid_for_host(self.host.as_deref().unwrap_or(&name.to_str())) {
            let (expected, presented) = (name.to_owned(), certificate::host_list(&leaf));
            return Err(CertificateError::NotValidForNameContext { expected, presented }.into());
        }
        if let Some(allowed) = &self.allowed {
            allowed.check(&leaf)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verifier::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verifier::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl fmt::Debug for ServerVerifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ServerVerifier").finish_non_exhaustive()
    }
}
