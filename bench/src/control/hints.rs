//! What a user can do when a server and the tool do not agree about TLS.

use rustls::{AlertDescription, CertificateError, Error};

/// The hint for a connection that has ended before the server said anything that could be understood.
pub fn for_early_end(is_secure: bool) -> &'static str {
    match is_secure {
        true => "If this port does not use TLS, replace https:// with http://",
        false => "If this port uses TLS, prefix the endpoint with https://",
    }
}

/// The hint for an error of TLS, if there is one.
pub fn for_error(error: &Error) -> Option<&'static str> {
    use AlertDescription::{BadCertificate, CertificateRequired, DecryptError, UnknownCA};
    use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, UnknownIssuer};
    Some(match error {
        Error::InvalidMessage(_) => for_early_end(true),
        Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "Set --cacert to the CA that signed the server's certificate"
        }
        Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "The endpoint must match one of the names in the server's certificate"
        }
        Error::AlertReceived(BadCertificate | CertificateRequired | DecryptError | UnknownCA) => {
            "Set --cert and --key to a client certificate that the server trusts"
        }
        _ => return None,
    })
}
