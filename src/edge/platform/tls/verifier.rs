//! Verifies client certificates, and has the checks that server certificates share with them.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, PeerMisbehaved,
    SignatureScheme,
};
use webpki::RawPublicKeyEntity;

use super::certificate;
use super::settings::{ListenerKind, TlsSettings};
use super::x509::{Certificate, CertificatePurpose, ChainError, MALFORMED, TrustRoots};
use crate::log::repeats::RepeatedWarnings;
use crate::os::clock::Clock;

/// Verifies client certificates with a fixed set of CAs.
pub(super) struct ClientVerifier {
    roots: TrustRoots,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    allowed: AllowedNames,
}

impl ClientVerifier {
    pub(super) fn new(roots: TrustRoots, allowed: AllowedNames, provider: &CryptoProvider) -> ClientVerifier {
        let subjects = roots.subjects().map(|subject| subject.to_vec().into()).collect();
        ClientVerifier { roots, subjects, algorithms: provider.signature_verification_algorithms, allowed }
    }
}

/// The allowed names. A certificate must contain one, unless there are none.
#[derive(Clone, Debug)]
pub(super) struct AllowedNames {
    /// Common names.
    names: Vec<String>,
    hosts: Vec<String>,
    callers: ListenerKind,
}

impl AllowedNames {
    /// The allowed common names and hosts in `settings`. `callers` selects the flag that a rejection's log line names.
    pub(super) fn new(settings: &TlsSettings, callers: ListenerKind) -> AllowedNames {
        AllowedNames { names: settings.allowed_names.clone(), hosts: settings.allowed_hosts.clone(), callers }
    }

    /// Checks that the certificate has one of the required names.
    ///
    /// # Errors
    /// The certificate has none of them. Its names are logged then.
    pub(super) fn check(&self, certificate: &Certificate<'_>) -> Result<(), Error> {
        let is_for = |host: &String| certificate.is_valid_for_host(host);
        let is_allowed = match self.names.is_empty() {
            true => self.hosts.is_empty() || self.hosts.iter().any(is_for),
            false => self.names.iter().any(|name| *name == certificate.common_name),
        };
        if is_allowed {
            return Ok(());
        }
        self.log_rejection(certificate);
        Err(Error::InvalidCertificate(CertificateError::NotValidForName))
    }

    /// Logs a rate-limited warning with the certificate's names and the flag that allows them. The names are logged
    /// here, because a rustls error that carries a text would send a different alert than etcd does.
    fn log_rejection(&self, certificate: &Certificate<'_>) {
        static REPEATS: RepeatedWarnings = RepeatedWarnings::new();
        let whose = match self.callers {
            ListenerKind::Clients => "client",
            ListenerKind::Members => "peer",
        };
        let (kind, allowed) =
            if self.names.is_empty() { ("hostname", &self.hosts) } else { ("cn", &self.names) };
        let setting = format!("--{whose}-cert-allowed-{kind}");
        let common_name = &*certificate.common_name;
        let Some(repeated) = REPEATS.admit(format!("{setting} {common_name}"), Clock.now()) else { return };
        let hosts = certificate::host_list(certificate);
        tracing::warn!(
            common_name,
            ?hosts,
            setting,
            ?allowed,
            repeated = (repeated > 0).then_some(repeated),
            what_to_do = format!(
                "to allow this certificate, add its name to {setting} (in a configuration file: allowed-{kind} under \
                 {whose}-transport-security) on all members, and restart them one at a time"
            ),
            "rejected a certificate whose name is not allowed"
        );
    }
}

pub(super) fn unix_seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Verifies a chain that begins with its leaf.
pub(super) fn verify_chain(
    roots: &TrustRoots,
    chain: &[CertificateDer<'_>],
    now: UnixTime,
    purpose: CertificatePurpose,
) -> Result<(), ChainError> {
    let (leaf, others) = chain.split_first().ok_or(ChainError::Malformed(MALFORMED))?;
    roots.verify(leaf, others, unix_seconds(now), purpose).map(drop)
}

impl From<ChainError> for Error {
    /// The variant decides which alert the other side gets.
    fn from(error: ChainError) -> Error {
        Error::InvalidCertificate(match error {
            ChainError::UnknownIssuer => CertificateError::UnknownIssuer,
            ChainError::Expired => CertificateError::Expired,
            ChainError::NotYetValid => CertificateError::NotValidYet,
            ChainError::IncompatibleUsage => CertificateError::InvalidPurpose,
            ChainError::UnsupportedSignature => CertificateError::BadSignature,
            other => CertificateError::Other(OtherError(Arc::new(other))),
        })
    }
}

fn bad_encoding_error() -> Error {
    Error::InvalidCertificate(CertificateError::BadEncoding)
}

/// The public key of a certificate. Handshake signatures are checked with the bare key, because rustls's own
/// functions parse the certificate by stricter rules than Go's.
fn public_key<'a>(certificate: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'a>, Error> {
    certificate::public_key(certificate).map_err(|_| bad_encoding_error())
}

pub(super) fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let key = public_key(certificate)?;
    let key = RawPublicKeyEntity::try_from(&key).map_err(|_| bad_encoding_error())?;
    let Some((_, algorithms)) = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signature.scheme)
    else {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    };
    if algorithms.iter().any(|with| key.verify_signature(*with, message, signature.signature()).is_ok()) {
        return Ok(HandshakeSignatureValid::assertion());
    }
    Err(Error::InvalidCertificate(CertificateError::BadSignature))
}

pub(super) fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature_with_raw_key(message, &public_key(certificate)?, signature, algorithms)
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.allowed.check(&self.roots.verify(
            end_entity,
            intermediates,
            unix_seconds(now),
            CertificatePurpose::Client,
        )?)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Verifier").field("cas", &self.subjects.len()).finish_non_exhaustive()
    }
}
