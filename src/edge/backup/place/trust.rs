//! Which certificates of a storage are trusted.
//!
//! The rules are those of rustls, with one addition. `openssl req -x509` marks a self-signed certificate as
//! an authority, and rustls refuses that from a server. Here it is accepted if that very certificate is
//! listed as trusted.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::settings::variable;

/// Trusts the files in `AWS_CA_BUNDLE` and `SSL_CERT_FILE`, the text in `AWS_PROXY_CA_CERTIFICATE`, and maybe
/// the system's authorities. A file that can't be read is named when a certificate is refused, because it may
/// not be needed.
pub(super) fn config(with_system: bool) -> ClientConfig {
    let mut listed = if with_system { rustls_native_certs::load_native_certs().certs } else { Vec::new() };
    let mut advice =
        "set AWS_CA_BUNDLE or SSL_CERT_FILE to a file that contains this certificate or its CA certificate"
            .to_owned();
    for name in ["SSL_CERT_FILE", "AWS_CA_BUNDLE"] {
        match variable(name).map(std::fs::read) {
            Some(Ok(pem)) => listed.extend(CertificateDer::pem_slice_iter(&pem).flatten()),
            Some(Err(error)) => advice = format!("the file in {name} can't be read: {error}"),
            None => {}
        }
    }
    let of_proxy = variable("AWS_PROXY_CA_CERTIFICATE").unwrap_or_default();
    listed.extend(CertificateDer::pem_slice_iter(of_proxy.as_bytes()).flatten());
    let (mut roots, provider) = (RootCertStore::empty(), aws_lc_rs::default_provider());
    roots.add_parsable_certificates(listed.iter().cloned());
    let verifier = Verifier { listed, roots, advice, algorithms: provider.signature_verification_algorithms };
    ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("the default provider has them")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth()
}

#[derive(Debug)]
struct Verifier {
    listed: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    advice: String,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(shown)?;
        let signed = verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        );
        let is_trusted = match signed {
            Ok(()) => true,
            // The dates have been checked before this error is found.
            Err(Error::InvalidCertificate(CertificateError::Other(why)))
                if matches!(why.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
            {
                self.listed.contains(shown)
            }
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => false,
            Err(error) => return Err(error),
        };
        if !is_trusted {
            return Err(Error::General(format!(
                "the backup storage's certificate is not trusted; {}",
                self.advice
            )));
        }
        verify_server_name(&parsed, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
