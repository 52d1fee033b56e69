//! What a user can do when a server and the tool do not agree about TLS.

use rustls::{AlertDescription, CertificateError, Error};

/// The hint for a connection that has ended before the server said anything that could be understood.
pub fn for_early_end(is_secure: bool) -> &'static str {
    match is_secure {
        true => "If this port does not speak TLS, write http:// instead of https://",
        false => "If this port speaks TLS, write https:// before the endpoint",
    }
}

/// The hint for an error of TLS, if there is one.
pub fn for_error(error: &Error) -> Option<&'static str> {
    use AlertDescription::{BadCertificate, CertificateRequired, DecryptError, UnknownCA};
    use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, UnknownIssuer};
    Some(match error {
        Error::InvalidMessage(_) => for_early_end(true),
        Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "--cacert has to name the authority that has signed the server's certificate"
        }
        Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "The endpoint has to have one of the names in the server's certificate"
        }
        Error::AlertReceived(BadCertificate | CertificateRequired | DecryptError | UnknownCA) => {
            "--cert and --key have to name a certificate that the server trusts"
        }
        _ => return None,
    })
}
