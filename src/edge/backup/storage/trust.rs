//! The CAs that are trusted for backup storage. The server's verifier checks the chains.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::settings::variable;
use etchd_platform::tls::{ServerVerifier, cas_in, certificate_error_text, normalize_pem, system_cas};

/// Builds a TLS configuration that trusts the files in `AWS_CA_BUNDLE` and `SSL_CERT_FILE`, the PEM text in
/// `AWS_PROXY_CA_CERTIFICATE`, and the system's CAs if `with_system`. An unreadable file is reported only when a
/// certificate is rejected, because it may not be needed.
pub(super) fn config(with_system: bool) -> ClientConfig {
    // As in other storage clients, and unlike in Go, `SSL_CERT_FILE` alone replaces all of the system's CAs.
    let is_replaced = variable("SSL_CERT_FILE").is_some() && variable("SSL_CERT_DIR").is_none();
    let mut listed = if with_system && !is_replaced { system_cas(normalize_pem) } else { Vec::new() };
    let mut advice =
        "set AWS_CA_BUNDLE or SSL_CERT_FILE to a file that contains this certificate or its CA certificate"
            .to_owned();
    for name in ["SSL_CERT_FILE", "AWS_CA_BUNDLE"] {
        match variable(name).map(std::fs::read) {
            Some(Ok(pem)) => listed.extend(cas_in(&normalize_pem(pem))),
            Some(Err(error)) => advice = format!("the file in {name} can't be read: {error}"),
            None => {}
        }
    }
    let of_proxy = variable("AWS_PROXY_CA_CERTIFICATE").unwrap_or_default();
    listed.extend(cas_in(&normalize_pem(of_proxy.into())));
    let verifier = StorageVerifier { inner: ServerVerifier::new(&listed), advice };
    ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the default provider has them")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth()
}

/// Adds advice to the error about an unknown CA.
#[derive(Debug)]
struct StorageVerifier {
    inner: ServerVerifier,
    advice: String,
}

impl ServerCertVerifier for StorageVerifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.inner.verify_server_cert(shown, intermediates, name, ocsp_response, now).map_err(|error| {
            let reason = match error {
                Error::InvalidCertificate(CertificateError::UnknownIssuer) => format!("; {}", self.advice),
                Error::InvalidCertificate(reason) => format!(": {}", certificate_error_text(&reason)),
                other => return other,
            };
            Error::General(format!("the backup storage's certificate is not trusted{reason}"))
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
