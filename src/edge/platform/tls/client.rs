//! Encrypted connections to other servers, for code that waits for their answers.

use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::identity::Identity;
use super::members::verify_with;
use super::suites;
use super::verifier::authorities;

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
