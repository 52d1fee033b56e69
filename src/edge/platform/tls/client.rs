//! Encrypted connections to other servers, for code that waits for their answers.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig, ClientConnection, Error, StreamOwned};

use super::identity::Identity;
use super::members::verify_with;
use super::verifier::authorities;
use super::{error_text, suites};
use crate::net::is_over;

/// The certificate that is shown to servers, and the authorities that are trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientSettings {
    /// The files of the certificate and its key. If they are empty, no certificate is shown.
    pub identity: [PathBuf; 2],
    /// The file of the trusted authorities; `None` for those of the system.
    pub authorities: Option<PathBuf>,
    /// True if every server is trusted.
    pub trusts_all: bool,
}

/// Opens encrypted connections to other servers.
pub struct Client(Arc<ClientConfig>);

/// A connection that encrypts and decrypts its data. The first read or write does the handshake.
pub type ClientStream<S> = StreamOwned<ClientConnection, S>;

impl Client {
    /// Reads the files. Connections will use HTTP/2.
    ///
    /// # Errors
    /// The reason why a file can't be used, with Go's text.
    pub fn new(settings: &ClientSettings) -> Result<Client, String> {
        let [certificate, key] = &settings.identity;
        let shows_none = certificate.as_os_str().is_empty();
        if shows_none != key.as_os_str().is_empty() {
            return Err(format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                key.display(),
                certificate.display()
            ));
        }
        let provider = suites::provider(&[])?;
        let trusted = match settings.trusts_all {
            true => None,
            false => Some(authorities(settings.authorities.as_deref())?),
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| format!("tls: {error}"))?;
        let builder = verify_with(builder, Arc::clone(&provider), trusted.as_deref(), None);
        let mut config = if shows_none {
            builder.with_no_client_auth()
        } else {
            let identity = Identity::new(certificate.clone(), key.clone(), provider)?;
            builder.with_client_cert_resolver(Arc::new(identity))
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Client(Arc::new(config)))
    }

    /// Starts TLS with a host on an existing connection.
    ///
    /// # Errors
    /// The name of the host can't be in a certificate.
    pub fn open<S: Read + Write>(&self, host: &str, stream: S) -> Result<ClientStream<S>, String> {
        let name = ServerName::try_from(host.to_owned()).map_err(|error| format!("{host}: {error}"))?;
        let session = ClientConnection::new(Arc::clone(&self.0), name).map_err(|error| error.to_string())?;
        Ok(StreamOwned::new(session, stream))
    }
}

/// The way in which a client's settings for TLS do not fit a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The server has answered the handshake with something else, or has closed the connection instead.
    ServerIsPlain,
    /// The server has answered a plain connection with an alert of TLS, or has closed it without a word.
    ServerIsEncrypted,
    /// None of the trusted authorities has signed the server's certificate.
    UnknownAuthority,
    /// The server's certificate is not for the host, but for these names and addresses. They may have any characters.
    OtherHosts(Vec<String>),
    /// The server does not accept the client's certificate, or that it has none.
    ClientRefused,
}

impl Mismatch {
    /// Explains an error that a stream has given before the server's first data. Returns Go's text if it is an error of TLS.
    pub(crate) fn find<S: Read + Write>(
        stream: &ClientStream<S>,
        error: &io::Error,
    ) -> (Option<Mismatch>, Option<String>) {
        use AlertDescription::{
            AccessDenied, BadCertificate, CertificateExpired, CertificateRequired, CertificateRevoked,
            CertificateUnknown, DecryptError, HandshakeFailure, UnknownCA, UnsupportedCertificate,
        };
        let has_hello = stream.conn.protocol_version().is_some();
        let of_tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
        let mismatch = match of_tls {
            None if is_over(error) => None,
            None | Some(Error::InvalidMessage(_)) if !has_hello => Some(Mismatch::ServerIsPlain),
            // Servers look at names and at lists of revoked certificates after the handshake, and then just close.
            None => Some(Mismatch::ClientRefused),
            Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                Some(Mismatch::UnknownAuthority)
            }
            Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented, ..
            })) => Some(Mismatch::OtherHosts(presented.clone())),
            Some(Error::AlertReceived(
                AccessDenied
                | BadCertificate
                | CertificateExpired
                | CertificateRequired
                | CertificateRevoked
                | CertificateUnknown
                | DecryptError
                | HandshakeFailure
                | UnknownCA
                | UnsupportedCertificate,
            )) if has_hello => Some(Mismatch::ClientRefused),
            Some(_) => None,
        };
        (mismatch, of_tls.map(error_text::of))
    }
}
