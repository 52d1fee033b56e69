//! Self-signed certificates for `--auto-tls`. They provide encryption, but no authentication.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

/// Writes a self-signed certificate for `hosts` and its key, unless both files exist, and creates their directory.
/// It is valid for `years` from `now`, the time since 1970.
///
/// # Errors
/// A file can't be written, or there is no randomness.
pub fn generate(
    certificate: &Path,
    key: &Path,
    hosts: &[String],
    years: u64,
    now: Duration,
) -> io::Result<()> {
    if certificate.exists() && key.exists() {
        return Ok(());
    }
    if let Some(directory) = certificate.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let (certificate_pem, key_pem) = make(hosts, years, now).map_err(io::Error::other)?;
    tracing::warn!(certificate = %certificate.display(), years, "automatically generate certificates");
    write(certificate, 0o644, &certificate_pem)?;
    write(key, 0o600, &key_pem)
}

fn write(path: &Path, mode: u32, content: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(path)?;
    file.write_all(content.as_bytes())
}

/// Generates a certificate with the same fields as etcd's, and its key, both as PEM.
fn make(hosts: &[String], years: u64, now: Duration) -> Result<(String, String), rcgen::Error> {
    // The fastest algorithm that every client supports.
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    // A unix socket has no host.
    let hosts: Vec<String> = hosts.iter().filter(|host| !host.is_empty()).cloned().collect();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    let begin = UNIX_EPOCH + now;
    params.not_before = begin.into();
    params.not_after = (begin + Duration::from_secs(years.min(YEARS_MAX) * YEAR_SECONDS)).into();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// A year of 365 days, as in etcd.
const YEAR_SECONDS: u64 = 365 * 24 * 3_600;
/// X.509 times end with the year 9999.
const YEARS_MAX: u64 = 7_000;
