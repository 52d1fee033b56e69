//! Predicts from a member's own settings which TLS connections would fail, with the code that handshakes use.
//!
//! A certificate, key or CA file that does not load is left to [`super::TlsServer::new`] to report.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use rustls::pki_types::{ServerName, UnixTime};

use super::files::open_error;
use super::settings::TlsSettings;
use super::trust::startup_cas;
use super::x509::{CertificatePurpose, TrustRoots};
use super::{certificate, verifier};
use etchd_consensus::cluster::urls::{self, UrlScheme};
use etchd_state::credentials::pem::{ExpectedPem, PemMismatch};

/// Checks that the CRL can be read, if any certificate will be compared with it.
///
/// # Errors
/// Why it can't be read.
pub fn check_crl(settings: &TlsSettings) -> Result<(), String> {
    revoked(settings).map(drop)
}

/// The revoked serial numbers in the CRL file. Empty without a CRL, or if no client certificate is required.
fn revoked(settings: &TlsSettings) -> Result<BTreeSet<Vec<u8>>, String> {
    let Some(path) = settings.revoked.as_ref().filter(|_| settings.requires_client_cert()) else {
        return Ok(BTreeSet::new());
    };
    certificate::revoked(&fs::read(path).map_err(|error| open_error(path, &error))?)
}

/// The member's certificate files that a peer with the same CA file and CRL would reject, each with the reason.
pub fn rejected_by_peers(settings: &TlsSettings) -> Vec<(&Path, String)> {
    let Ok(roots) = startup_cas(settings).map(TrustRoots::new) else { return Vec::new() };
    let check = |path: &Path, purpose| {
        // A pipe can be read only once.
        let chain = certificate::chain_in(&path.is_file().then(|| fs::read(path).ok())??);
        if chain.is_empty() {
            return None;
        }
        match verifier::verify_chain(&roots, &chain, UnixTime::now(), purpose) {
            Err(error) => Some(error.to_string()),
            // Only the accepting side reads the CRL.
            Ok(()) if purpose == CertificatePurpose::Client => {
                certificate::check_revocation(&chain, &revoked(settings).ok()?).err()
            }
            Ok(()) => None,
        }
    };
    let mut uses = vec![(settings.certificate.as_path(), CertificatePurpose::Server)];
    if settings.requires_client_cert() {
        uses.push((settings.outgoing_files()[0], CertificatePurpose::Client));
    }
    let mut rejected: Vec<_> =
        uses.into_iter().filter_map(|(path, purpose)| Some((path, check(path, purpose)?))).collect();
    rejected.dedup();
    rejected
}

/// If the CA file has no usable CA, so that every certificate is rejected: the file and the cause.
pub fn lacks_usable_ca(settings: &TlsSettings) -> Option<(&Path, String)> {
    let (path, cas) = (settings.ca_file.as_deref()?, startup_cas(settings).ok()?);
    let defects: Vec<_> = cas.iter().map(|der| TrustRoots::defect(der)).collect::<Option<_>>()?;

    let of_file = || {
        let contents = path.is_file().then(|| fs::read(path).ok())??;
        PemMismatch::find(&contents, ExpectedPem::Certificate)
    };
    let cause = defects.first().map(ToString::to_string);
    Some((path, cause.unwrap_or_else(|| of_file().unwrap_or(PemMismatch::Corrupt).to_string())))
}

/// The unusable certificates in the CA file: the 1-based position of each, and the reason.
pub fn unusable_cas(settings: &TlsSettings) -> Vec<(usize, &'static str)> {
    let named = settings.ca_file.as_ref().and_then(|_| startup_cas(settings).ok()).unwrap_or_default();
    (1..).zip(named).filter_map(|(position, der)| Some((position, TrustRoots::defect(der)?))).collect()
}

/// True if Go programs, such as etcd and etcdctl, could not reach an etchd server at this URL. They send its host
/// as the server name (SNI), and rustls aborts the handshake unless that is a valid DNS name.
pub fn has_invalid_server_name(url: &str) -> bool {
    let Some(url) = urls::parse(url).ok().filter(|url| url.scheme == UrlScheme::Https) else { return false };
    // Go sends neither trailing dots, nor an IP address with or without a zone. `ServerName` accepts IPv4.
    let host = url.host_port().map_or("", |(host, _)| host).trim_end_matches('.');
    !host.is_empty() && !host.contains(':') && ServerName::try_from(host).is_err()
}
