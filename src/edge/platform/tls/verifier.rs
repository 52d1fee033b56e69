//! Verifies the certificates of clients, and chains of certificates in general.
//!
//! AWS-LC verifies the chain. webpki, the verifier that comes with rustls, refuses some kinds of certificates
//! that etcd accepts and that are common: those of X.509 version 1, certificates of authorities that are
//! shown by clients and members, and certificates that are themselves listed as trusted. It also accepts
//! signatures of authorities that must not sign.

use std::fmt;
use std::fs;
use std::path::Path;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme,
};
use webpki::{EndEntityCert, RawPublicKeyEntity};

use super::certificate;
use super::files::open_error;
use super::settings::{Callers, Settings};
use super::x509::{Purpose, Trusted, VerifyError};
use crate::log::repeats::Repeats;
use crate::os::clock::Clock;
use etchd_state::credentials::pem::{Mistake, Wanted};

/// Verifies chains of certificates with a fixed set of authorities.
///
/// It holds the sets of trusted authorities that are tried in turn. The first one has all authorities. If
/// several authorities have the same name, there is one more set for each of them, without the others of this
/// name. AWS-LC searches a chain by names and tries only the first authority with a name, and while an
/// authority is being replaced, two have the same name.
pub(super) struct Chains(Vec<Trusted>);

impl Chains {
    /// Trusts these authorities, which have these subjects.
    ///
    /// # Errors
    /// One of them can't be read.
    pub(super) fn new(
        authorities: &[CertificateDer<'_>],
        subjects: &[Vec<u8>],
    ) -> Result<Chains, VerifyError> {
        let trust = |is_trusted: &dyn Fn(usize) -> bool| {
            let trusted = authorities.iter().enumerate().filter(|(nth, _)| is_trusted(*nth));
            Trusted::new(trusted.map(|(_, authority)| &authority[..]))
        };
        let mut trusted = vec![trust(&|_| true)?];
        for (nth, subject) in subjects.iter().enumerate() {
            if subjects.iter().filter(|other| *other == subject).count() > 1 {
                trusted.push(trust(&|other| other == nth || subjects[other] != *subject)?);
            }
        }
        Ok(Chains(trusted))
    }

    /// Verifies a certificate, with others that may lead to a trusted one.
    ///
    /// # Errors
    /// The reason why the certificate is not accepted.
    pub(super) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), Error> {
        let unix_seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let verify = |trusted: &Trusted| {
            trusted.verify(end_entity, intermediates.iter().map(|other| &other[..]), unix_seconds, purpose)
        };
        let [all, some @ ..] = &self.0[..] else { unreachable!("the first has all") };
        verify(all)
            .or_else(|error| some.iter().find_map(|some| verify(some).ok()).ok_or(error))
            .map_err(|error| Error::InvalidCertificate(error_of(error)))
    }
}

impl fmt::Debug for Chains {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Chains").finish_non_exhaustive()
    }
}

/// Verifies client certificates with a fixed set of authorities.
pub(super) struct Verifier {
    chains: Chains,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    allowed: Allowed,
}

impl Verifier {
    /// Trusts these authorities (PEM).
    ///
    /// # Errors
    /// One of them can't be read. The text is that of Go.
    pub(super) fn new(
        authorities: &[u8],
        allowed: Allowed,
        provider: &CryptoProvider,
    ) -> Result<Verifier, String> {
        let authorities: Vec<_> =
            CertificateDer::pem_slice_iter(authorities).collect::<Result<_, _>>().map_err(|_| malformed())?;
        let subjects = authorities.iter().map(|authority| certificate::subject(authority));
        let subjects = subjects.collect::<Result<Vec<_>, _>>()?;
        Ok(Verifier {
            chains: Chains::new(&authorities, &subjects).map_err(|_| malformed())?,
            subjects: subjects.into_iter().map(DistinguishedName::from).collect(),
            algorithms: provider.signature_verification_algorithms,
            allowed,
        })
    }
}

/// The names of which a certificate has to contain one. If there are none, every certificate is allowed.
#[derive(Clone, Debug)]
pub(super) struct Allowed {
    /// Common names.
    names: Vec<String>,
    hosts: Vec<String>,
    callers: Callers,
}

impl Allowed {
    pub(super) fn new(settings: &Settings, callers: Callers) -> Allowed {
        Allowed { names: settings.allowed_names.clone(), hosts: settings.allowed_hosts.clone(), callers }
    }

    /// Checks that the certificate has one of the required names.
    ///
    /// # Errors
    /// The certificate has none of them. Its names are logged then.
    pub(super) fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let is_for = |host: &String| certificate::names_host(certificate, host);
        let is_allowed = match self.names.is_empty() {
            true => self.hosts.is_empty() || self.hosts.iter().any(is_for),
            false => self.names.contains(&certificate::common_name(certificate)),
        };
        if is_allowed {
            return Ok(());
        }
        self.log_refusal(certificate);
        Err(Error::InvalidCertificate(CertificateError::NotValidForName))
    }

    /// The names are logged here, because an error of rustls that carries a text would send the other side
    /// another alert than etcd does.
    fn log_refusal(&self, certificate: &CertificateDer<'_>) {
        static REPEATS: Repeats = Repeats::new();
        let whose = match self.callers {
            Callers::Clients => "client",
            Callers::Members => "peer",
        };
        let (kind, allowed) =
            if self.names.is_empty() { ("hostname", &self.hosts) } else { ("cn", &self.names) };
        let setting = format!("--{whose}-cert-allowed-{kind}");
        let common_name = certificate::common_name(certificate);
        let Some(repeated) = REPEATS.count(format!("{setting} {common_name}"), Clock.now()) else { return };
        let (addresses, names) = certificate::hosts(certificate);
        let hosts: Vec<String> = addresses.iter().map(ToString::to_string).chain(names).collect();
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

fn malformed() -> String {
    certificate::MALFORMED.to_owned()
}

fn unreadable() -> Error {
    Error::InvalidCertificate(CertificateError::BadEncoding)
}

fn public_key<'a>(certificate: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'a>, Error> {
    certificate::public_key(certificate).map_err(|_| unreadable())
}

/// The error that the other side gets.
fn error_of(error: VerifyError) -> CertificateError {
    match error {
        VerifyError::Unreadable => CertificateError::BadEncoding,
        VerifyError::Untrusted => CertificateError::UnknownIssuer,
        VerifyError::Expired => CertificateError::Expired,
        VerifyError::NotYetValid => CertificateError::NotValidYet,
        VerifyError::OtherPurpose => CertificateError::InvalidPurpose,
        VerifyError::Forgeable => CertificateError::BadSignature,
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.chains.verify(end_entity, intermediates, now, Purpose::Client)?;
        self.allowed.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if EndEntityCert::try_from(certificate).is_ok() {
            return verify_tls12_signature(message, certificate, signature, &self.algorithms);
        }
        let key = public_key(certificate)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| unreadable())?;
        let known = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signature.scheme);
        let Some((_, algorithms)) = known else {
            return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
        };
        if algorithms.iter().any(|with| key.verify_signature(*with, message, signature.signature()).is_ok()) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(Error::InvalidCertificate(CertificateError::BadSignature))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if EndEntityCert::try_from(certificate).is_ok() {
            return verify_tls13_signature(message, certificate, signature, &self.algorithms);
        }
        let key = public_key(certificate)?;
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Verifier").field("authorities", &self.subjects.len()).finish_non_exhaustive()
    }
}

/// The places where systems keep the authorities that are generally trusted. As in Go, the first existing
/// file counts.
const SYSTEM_AUTHORITIES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Reads the authorities in a file (PEM), or those of the system if no file is named.
///
/// # Errors
/// The file can't be read. The text is that of Go.
pub(super) fn authorities(path: Option<&Path>) -> Result<Vec<u8>, String> {
    match path {
        Some(path) => {
            let contents = fs::read(path).map_err(|error| open_error(path, &error))?;
            if let Some(cause) = Mistake::find(&contents, Wanted::Certificate) {
                // etcd starts with such a file, too.
                tracing::warn!(
                    file = %path.display(),
                    %cause,
                    "cannot read any CA certificate from this file, so certificates that depend on it are rejected"
                );
            }
            Ok(contents)
        }
        None => Ok(SYSTEM_AUTHORITIES.iter().find_map(|path| fs::read(path).ok()).unwrap_or_default()),
    }
}
