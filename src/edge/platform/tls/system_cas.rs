//! The system's CAs, found as Go finds them.

use std::env;
use std::fs;
use std::path::PathBuf;

use rustls::pki_types::CertificateDer;

use etchd_state::credentials::pem;

/// Where systems keep their CA bundle. The first readable file counts.
const BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// Every file in these directories counts, too.
const DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// The CAs in the system's bundle and directories. `SSL_CERT_FILE` replaces the former, and `SSL_CERT_DIR` the latter.
/// `prepare` is applied to the contents of each file.
pub fn system_cas(prepare: fn(Vec<u8>) -> Vec<u8>) -> Vec<CertificateDer<'static>> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    // A pipe could block.
    let read = |path: PathBuf| path.is_file().then(|| fs::read(path).ok()).flatten();

    let bundle = match variable("SSL_CERT_FILE") {
        Some(file) => read(file.into()),
        None => BUNDLES.into_iter().find_map(|file| read(file.into())),
    };
    let directories = variable("SSL_CERT_DIR").unwrap_or_else(|| DIRECTORIES.into());
    let entries = env::split_paths(&directories).flat_map(fs::read_dir).flatten().flatten();
    let files = bundle.into_iter().chain(entries.filter_map(|entry| read(entry.path())));

    let blocks = files.flat_map(|contents| pem::blocks(&prepare(contents)));
    let mut all: Vec<_> = blocks
        .filter(|block| block.label == "CERTIFICATE" && !block.has_headers)
        .map(|block| block.der)
        .collect();
    // Debian has each CA three times.
    all.sort_unstable();
    all.dedup();
    all.into_iter().map(CertificateDer::from).collect()
}
