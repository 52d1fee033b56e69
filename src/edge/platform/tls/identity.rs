//! The server's certificate and key, reloaded when their files change.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::certificate;
use super::files::ReloadedFiles;
use etchd_state::credentials::pem::{self, ExpectedPem, PemMismatch};

/// The keys that rustls signs with. etcd also accepts 1024-bit RSA.
const KEYS: &str = "RSA with 2048 to 8192 bits, ECDSA with P-256, P-384 or P-521, Ed25519 or ML-DSA";

/// Gives each handshake the newest certificate and key. A pair that can't be used is logged, and the last
/// good pair stays in use. This happens for a moment whenever an operator replaces the two files.
pub(super) struct ReloadingIdentity {
    files: ReloadedFiles<CertifiedKey>,
    paths: [PathBuf; 2],
    good: Mutex<Arc<CertifiedKey>>,
}

impl ReloadingIdentity {
    /// Reads both files.
    ///
    /// # Errors
    /// The reason why they can't be used, with Go's text.
    pub(super) fn new(
        certificate: PathBuf,
        key: PathBuf,
        provider: Arc<CryptoProvider>,
    ) -> Result<ReloadingIdentity, String> {
        let paths = [certificate, key];
        let named = format!("certificate {}, key {}", paths[0].display(), paths[1].display());
        let files = ReloadedFiles::new(paths.to_vec(), move |contents| {
            parse_key_pair(&contents[0], &contents[1], &provider)
                .map_err(|error| format!("{error} ({named})"))
        });
        let good = Mutex::new(files.get().0?);
        Ok(ReloadingIdentity { files, paths, good })
    }

    /// The common name of the certificate that was loaded last.
    pub(super) fn common_name(&self) -> String {
        let good = self.good.lock().unwrap_or_else(PoisonError::into_inner);
        good.cert.first().map(|leaf| certificate::common_name(leaf)).unwrap_or_default()
    }

    /// Reloads the files if they have changed, which may block, and returns the last usable pair.
    pub(super) fn reload_and_get(&self) -> Arc<CertifiedKey> {
        let (pair, has_changed) = self.files.get();
        let mut good = self.good.lock().unwrap_or_else(PoisonError::into_inner);
        match pair {
            Ok(pair) => *good = pair,
            Err(error) if has_changed => tracing::warn!(
                cert_file = %self.paths[0].display(),
                key_file = %self.paths[1].display(),
                %error,
                "failed to create peer certificate; continuing with the last valid certificate"
            ),
            Err(_) => {}
        }
        Arc::clone(&good)
    }
}

impl ResolvesServerCert for ReloadingIdentity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.reload_and_get())
    }
}

impl ResolvesClientCert for ReloadingIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.reload_and_get())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Presents the certificate that an identity loaded last, without touching its files.
#[derive(Debug)]
pub(super) struct CachedIdentity(pub(super) Arc<ReloadingIdentity>);

impl ResolvesClientCert for CachedIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.good.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl fmt::Debug for ReloadingIdentity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Identity").field("paths", &self.paths).finish_non_exhaustive()
    }
}

/// Parses a certificate chain and its key from two PEM files.
///
/// # Errors
/// Those of Go's `tls.X509KeyPair`, with the cause added where Go's text omits it.
pub(super) fn parse_key_pair(
    chain_pem: &[u8],
    key_pem: &[u8],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    let chain = certificate::chain_in(chain_pem);
    let Some(leaf) = chain.first() else { return Err(missing_certificate_error(chain_pem)) };
    let is_key =
        |block: &pem::PemBlock| block.label == "PRIVATE KEY" || block.label.ends_with(" PRIVATE KEY");
    let Some(block) = pem::blocks(key_pem).into_iter().find(is_key) else {
        return Err(missing_key_error(key_pem));
    };

    // As in Go, the label does not decide the format.
    let der = || block.der.clone();
    let formats = [
        PrivateKeyDer::Pkcs8(der().into()),
        PrivateKeyDer::Pkcs1(der().into()),
        PrivateKeyDer::Sec1(der().into()),
    ];
    let key = formats.into_iter().find_map(|der| provider.key_provider.load_private_key(der).ok());
    let key = key.ok_or_else(|| match PemMismatch::find(key_pem, ExpectedPem::PrivateKey) {
        Some(cause) => format!("tls: failed to parse private key: {cause}"),
        None => format!("tls: failed to parse private key: the key must be {KEYS}"),
    })?;

    let public = certificate::public_key(leaf)?;
    if key.public_key().is_some_and(|known| *known != *public) {
        return Err("tls: private key does not match public key".to_owned());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Go's error text for a file without a certificate, and the cause.
fn missing_certificate_error(contents: &[u8]) -> String {
    let labels = pem::labels(contents);
    let what = match &labels[..] {
        [] => "failed to find any PEM data in certificate input".to_owned(),
        [label] if label.ends_with("PRIVATE KEY") => {
            return "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may \
                    have been switched"
                .to_owned();
        }
        _ => {
            "failed to find \"CERTIFICATE\" PEM block in certificate input".to_owned()
                + &skipped_blocks_suffix(&labels)
        }
    };
    format!(
        "tls: {what}: {}",
        PemMismatch::find(contents, ExpectedPem::Certificate).unwrap_or(PemMismatch::Corrupt)
    )
}

/// Go's error text for a file without a private key, and the cause.
fn missing_key_error(contents: &[u8]) -> String {
    let labels = pem::labels(contents);
    let what = match &labels[..] {
        [] => "failed to find any PEM data in key input".to_owned(),
        [label] if label == "CERTIFICATE" => {
            return "tls: found a certificate rather than a key in the PEM for the private key".to_owned();
        }
        _ if labels.iter().any(|label| label.ends_with("PRIVATE KEY")) => {
            "failed to parse private key".to_owned()
        }
        _ => {
            "failed to find PEM block with type ending in \"PRIVATE KEY\" in key input".to_owned()
                + &skipped_blocks_suffix(&labels)
        }
    };
    format!(
        "tls: {what}: {}",
        PemMismatch::find(contents, ExpectedPem::PrivateKey).unwrap_or(PemMismatch::Corrupt)
    )
}

/// The end of Go's error text that lists the labels of the PEM blocks which were skipped.
fn skipped_blocks_suffix(labels: &[String]) -> String {
    format!(" after skipping PEM blocks of the following types: [{}]", labels.join(" "))
}
