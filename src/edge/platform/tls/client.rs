//! Blocking TLS connections to other servers.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rustls::client::ResolvesClientCert;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, ConfigBuilder, Error, StreamOwned,
    WantsVerifier,
};

use super::files::open_error;
use super::identity::ReloadingIdentity;
use super::outbound::{ServerVerifier, TlsConnector};
use super::system_cas::system_cas;
use super::trust::{CaBundle, TrustStore, cas_in};
use super::{error_text, suites};
use crate::net::is_timeout;

/// The client certificate and the trusted CAs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientSettings {
    /// The certificate and key files. If the paths are empty, no certificate is presented.
    pub identity: [PathBuf; 2],
    /// The CA file; `None` for the system's CAs.
    pub ca_file: Option<PathBuf>,
    /// True if every server is trusted.
    pub trusts_all: bool,
}

/// Opens encrypted connections to other servers.
pub struct TlsClient {
    settings: ClientSettings,
    builder: ConfigBuilder<ClientConfig, WantsVerifier>,
    identity: Option<Arc<ReloadingIdentity>>,
    /// The CA file's content at startup, since a pipe cannot be read again.
    first: Vec<u8>,
    /// Set up by the first connection, because most programs never use TLS.
    trust: OnceLock<TrustStore<TlsConnector>>,
}

/// A connection that encrypts and decrypts its data. The first read or write does the handshake.
pub type ClientStream<S> = StreamOwned<ClientConnection, S>;

impl TlsClient {
    /// Reads the files. Connections will use HTTP/2.
    ///
    /// # Errors
    /// The reason why a file can't be used, with Go's text.
    pub fn new(settings: &ClientSettings) -> Result<TlsClient, String> {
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
        let first = match settings.ca_file.as_deref() {
            Some(file) if !settings.trusts_all => fs::read(file).map_err(|error| open_error(file, &error))?,
            _ => Vec::new(),
        };
        let identity = if shows_none {
            None
        } else {
            Some(Arc::new(ReloadingIdentity::new(certificate.clone(), key.clone(), Arc::clone(&provider))?))
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| format!("tls: {error}"))?;
        Ok(TlsClient { settings: settings.clone(), builder, identity, first, trust: OnceLock::new() })
    }

    /// Builds the TLS connector with its trusted CAs. Unless every server is trusted, these are the CAs read at
    /// startup, plus later changes to the CA file or, if there is none, to the system's CAs.
    fn set_up_trust(&self) -> TrustStore<TlsConnector> {
        let builder = self.builder.clone();
        let identity = self.identity.clone().map(|identity| identity as Arc<dyn ResolvesClientCert>);
        let make = move |roots| {
            TlsConnector::new(builder.clone(), ServerVerifier::with(roots, None), identity.clone(), &[b"h2"])
        };
        if self.settings.trusts_all {
            return TrustStore::fixed(make(None));
        }
        let named = self.settings.ca_file.clone();
        let read = move || match &named {
            Some(file) => CaBundle::parse(&read_pem_file(file).unwrap_or_default()),
            None => CaBundle::of(system_cas(normalize_pem)),
        };
        let initial = match self.settings.ca_file {
            Some(_) => cas_in(&normalize_pem(self.first.clone())),
            None => read().certificates,
        };
        TrustStore::new(initial, move || Arc::new(read()), Vec::new(), move |roots| make(Some(roots)))
    }

    /// Starts TLS with a host on an existing connection.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn open<S: Read + Write>(&self, host: &str, stream: S) -> Result<ClientStream<S>, String> {
        let session = self.trust.get_or_init(|| self.set_up_trust()).get().connect(host)?;
        Ok(StreamOwned::new(session, stream))
    }
}

/// Reads a PEM file and normalizes it with [`normalize_pem`]. `None` if it is unreadable or not a regular file,
/// because a pipe could block.
pub fn read_pem_file(file: &Path) -> Option<Vec<u8>> {
    if file.is_file() { fs::read(file).ok().map(normalize_pem) } else { None }
}

/// Normalizes a PEM file that an editor or shell has altered: decodes UTF-16, and strips byte order marks and
/// whitespace around lines. Binary content is returned unchanged.
pub fn normalize_pem(contents: Vec<u8>) -> Vec<u8> {
    let of_utf16 = |unit: fn([u8; 2]) -> u16| {
        char::decode_utf16(contents.as_chunks().0.iter().copied().map(unit)).map(Result::ok).collect()
    };
    // Without a byte order mark, the zero byte of the first ASCII character shows the UTF-16 byte order.
    let text: Option<String> = match contents[..] {
        [0xff, 0xfe, ..] | [_, 0, ..] => of_utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, ..] => of_utf16(u16::from_be_bytes),
        _ => str::from_utf8(&contents).ok().map(str::to_owned),
    };
    let Some(text) = text else { return contents };
    text.replace('\u{feff}', "").lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>().into()
}

/// How a client's TLS settings fail to match a server's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TlsMismatch {
    /// The server responded to the handshake with something other than TLS, or closed the connection.
    ServerIsPlain,
    /// The server responded to a plaintext connection with a TLS alert, or closed it without sending anything.
    ServerIsEncrypted,
    /// No trusted CA has signed the server's certificate.
    UnknownCa,
    /// The server's certificate is not for the host, but for these names and addresses. They may have any
    /// characters.
    OtherHosts(Vec<String>),
    /// The server rejected the client's certificate, or requires one.
    ClientRejected,
}

impl TlsMismatch {
    /// Classifies a stream error from before the server's first data. Returns the mismatch that it suggests, if
    /// any, and Go's error text if it is a TLS error.
    pub(crate) fn find<S: Read + Write>(
        stream: &ClientStream<S>,
        error: &io::Error,
    ) -> (Option<TlsMismatch>, Option<String>) {
        use AlertDescription::{
            AccessDenied, BadCertificate, CertificateExpired, CertificateRequired, CertificateRevoked,
            CertificateUnknown, DecryptError, HandshakeFailure, UnknownCA, UnsupportedCertificate,
        };
        let has_hello = stream.conn.protocol_version().is_some();
        let of_tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
        let mismatch = match of_tls {
            None if is_timeout(error) => None,
            None | Some(Error::InvalidMessage(_)) if !has_hello => Some(TlsMismatch::ServerIsPlain),
            // Servers check allowed names and CRLs after the handshake, and then just close the connection.
            None => Some(TlsMismatch::ClientRejected),
            Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => Some(TlsMismatch::UnknownCa),
            Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented, ..
            })) => Some(TlsMismatch::OtherHosts(presented.clone())),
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
            )) if has_hello => Some(TlsMismatch::ClientRejected),
            Some(_) => None,
        };
        (mismatch, of_tls.map(error_text::of))
    }
}
