//! A throwaway CA, and the server and client certificates that it signs.

use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256,
};

use super::directory::TempDirectory;

/// The key type of all certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAlgorithm {
    /// ECDSA on P-256.
    P256,
    /// 2,048-bit RSA, as kubeadm generates.
    Rsa,
}

/// Certificates in a temporary directory, which is removed on drop.
pub struct TestCertificates(TempDirectory);

impl TestCertificates {
    /// Creates a CA, and certificates for a server at 127.0.0.1 and for the client `root`.
    ///
    /// # Errors
    /// Fails if a file can't be written.
    pub fn new(parent: &Path, keys: KeyAlgorithm) -> Result<TestCertificates, String> {
        let certificates = TestCertificates(TempDirectory::new(parent)?);
        for (name, text) in files(keys).map_err(|error| format!("cannot create a certificate: {error}"))? {
            let file = certificates.file(&name);
            std::fs::write(&file, text).map_err(|error| format!("{}: {error}", file.display()))?;
        }
        Ok(certificates)
    }

    /// The file with this name, such as `ca.pem`, `server.pem` or `root.key`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

/// The name and contents of each file.
fn files(keys: KeyAlgorithm) -> Result<Vec<(String, String)>, rcgen::Error> {
    let key = || {
        KeyPair::generate_for(if keys == KeyAlgorithm::Rsa {
            &PKCS_RSA_SHA256
        } else {
            &PKCS_ECDSA_P256_SHA256
        })
    };
    let mut params = CertificateParams::new([])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, key()?)?;
    let mut files = vec![("ca.pem".to_owned(), ca.pem())];
    for name in ["server", "root"] {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, name);
        // etcd's gateway connects to its own server, and presents the server's certificate as a client.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.extended_key_usages.extend((name == "server").then_some(ExtendedKeyUsagePurpose::ServerAuth));
        let key = key()?;
        files.push((format!("{name}.pem"), params.signed_by(&key, &ca)?.pem()));
        files.push((format!("{name}.key"), key.serialize_pem()));
    }
    Ok(files)
}

#[cfg(test)]
impl TestCertificates {
    /// A server configuration that presents the server certificate, and requests no client certificate.
    pub fn server_config(&self) -> std::sync::Arc<rustls::ServerConfig> {
        use rustls::pki_types::pem::PemObject;
        use rustls::pki_types::{CertificateDer, PrivateKeyDer};

        let certificate = CertificateDer::from_pem_file(self.file("server.pem")).expect("it was written");
        let key = PrivateKeyDer::from_pem_file(self.file("server.key")).expect("it was written");
        let config =
            rustls::ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
                .with_safe_default_protocol_versions()
                .expect("the provider has them")
                .with_no_client_auth()
                .with_single_cert(vec![certificate], key);
        config.expect("they belong together").into()
    }
}
