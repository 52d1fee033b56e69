//! The texts of handshake errors. They match Go's TLS library, because operators and etcd's tests know those.
//! Advice is kept separate, so that the texts stay unchanged.

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible, PeerMisbehaved};

use super::identity::ReloadingIdentity;
use super::outbound::PLACEHOLDER;
use super::x509::ChainError;

/// Why a connection can't be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFailure {
    /// What happened, with Go's text.
    pub error: String,
    /// What the operator can do, if more is known than the error says.
    pub advice: Option<String>,
}

impl TlsFailure {
    /// Describes a TLS error on a peer connection, with advice if `--peer-cert-allowed-cn` or a similar flag may be the
    /// cause. `own` holds the certificate that this member presented.
    pub(super) fn from_peer_error(error: &Error, own: &ReloadingIdentity) -> TlsFailure {
        let advice = match error {
            // The alert does not say which of the peer's checks failed. Suggest the list of allowed names, because
            // that has to change when a cluster grows.
            Error::AlertReceived(AlertDescription::BadCertificate) => Some(format!(
                "the peer rejected this member's certificate; the peer's log says why. If it uses \
                 --peer-cert-allowed-cn (allowed-cn in a configuration file), add the common name {:?} to that setting \
                 on all members, and restart them one at a time",
                own.common_name()
            )),
            Error::InvalidCertificate(CertificateError::NotValidForName) => Some(
                "this member rejected the peer's certificate: add the peer's name to --peer-cert-allowed-cn or \
                 --peer-cert-allowed-hostname on this member. An earlier warning shows the name"
                    .to_owned(),
            ),
            _ => None,
        };
        TlsFailure { error: of(error), advice }
    }
}

impl From<String> for TlsFailure {
    fn from(error: String) -> TlsFailure {
        TlsFailure { error, advice: None }
    }
}

/// Formats a rustls error for the log, in the words of Go's TLS library where it has the same error.
pub(super) fn of(error: &Error) -> String {
    match error {
        Error::AlertReceived(alert) => format!("remote error: tls: {}", alert_text(*alert)),
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidCertificate(error) => of_certificate(error),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "tls: first record does not look like a TLS handshake".to_owned()
        }
        Error::PeerIncompatible(reason) => match reason {
            PeerIncompatible::NoCipherSuitesInCommon => {
                "tls: no cipher suite supported by both client and server".to_owned()
            }
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::Tls13RequiredForQuic => {
                "tls: client offered only unsupported versions".to_owned()
            }
            other => format!("tls: {other:?}"),
        },
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "tls: the client sent a server name (SNI) that is not a valid DNS name: connect to an IP address, or to a \
             name without a port whose last label is not a number"
                .to_owned()
        }
        Error::NoApplicationProtocol => "tls: client requested unsupported application protocols".to_owned(),
        other => format!("tls: {other}"),
    }
}

/// Go's text for a certificate that was rejected.
pub fn of_certificate(error: &CertificateError) -> String {
    let reason: &dyn std::fmt::Display = match error {
        CertificateError::Expired => &ChainError::Expired,
        CertificateError::NotValidYet => &ChainError::NotYetValid,
        CertificateError::UnknownIssuer => &ChainError::UnknownIssuer,
        CertificateError::InvalidPurpose => &ChainError::IncompatibleUsage,
        CertificateError::BadSignature => &ChainError::UnsupportedSignature,
        CertificateError::Other(other) => other,
        CertificateError::NotValidForNameContext { expected, presented }
            if *expected == ServerName::from(PLACEHOLDER) =>
        {
            &format!("x509: certificate is valid for {}, not for the host in the URL", quoted(presented))
        }
        // Only the operator's allowed names cause this error.
        CertificateError::NotValidForName => return "client certificate authentication failed".to_owned(),
        other => other,
    };
    format!("tls: failed to verify certificate: {reason}")
}

/// Formats a list of strings like Go's `%q`: `["a" "b"]`.
pub fn quoted(items: &[String]) -> String {
    format!("[{}]", items.iter().map(|item| format!("{item:?}")).collect::<Vec<_>>().join(" "))
}

fn alert_text(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::CloseNotify => "close notify",
        AlertDescription::UnexpectedMessage => "unexpected message",
        AlertDescription::BadRecordMac => "bad record MAC",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::IllegalParameter => "illegal parameter",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UserCanceled => "user canceled",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        other => return format!("alert({})", u8::from(other)),
    };
    text.to_owned()
}
