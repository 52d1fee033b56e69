//! Hints for the user when the tool's TLS settings do not match the server's.

use rustls::{AlertDescription, CertificateError, Error};

/// The hint for a connection that closed before any valid response. `is_secure` is whether the client used TLS.
pub fn for_early_close(is_secure: bool) -> &'static str {
    match is_secure {
        true => "If this port does not use TLS, replace https:// with http://",
        false => "If this port uses TLS, prefix the endpoint with https://",
    }
}

/// The hint for a TLS error, if there is one.
pub fn for_error(error: &Error) -> Option<&'static str> {
    use AlertDescription::{BadCertificate, CertificateRequired, DecryptError, UnknownCA};
    use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, UnknownIssuer};
    Some(match error {
        Error::InvalidMessage(_) => for_early_close(true),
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
