//! Reads the fields of certificates and revocation lists of every kind. webpki reads only those that follow
//! today's rules, and gives no access to names.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::{FromDer as _, GeneralName};
use x509_parser::revocation_list::CertificateRevocationList;

/// Go's text for a certificate that can't be read.
pub(super) const MALFORMED: &str = "x509: malformed certificate";

fn parse(certificate: &[u8]) -> Result<X509Certificate<'_>, String> {
    X509Certificate::from_der(certificate).map(|(_, parsed)| parsed).map_err(|_| MALFORMED.to_owned())
}

/// The public key of a certificate.
///
/// # Errors
/// The certificate can't be read.
pub(super) fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'_>, String> {
    Ok(SubjectPublicKeyInfoDer::from(parse(certificate)?.tbs_certificate.subject_pki.raw))
}

/// The time during which a certificate is valid, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) begin: u64,
    pub(super) end: u64,
}

/// The time during which a certificate is valid.
///
/// # Errors
/// The certificate can't be read.
pub(super) fn validity(certificate: &[u8]) -> Result<Validity, String> {
    let parsed = parse(certificate)?;
    let seconds = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
    let validity = parsed.validity();
    Ok(Validity { begin: seconds(validity.not_before), end: seconds(validity.not_after) })
}

/// The name of the subject in DER.
///
/// # Errors
/// The certificate can't be read.
pub(super) fn subject(certificate: &[u8]) -> Result<Vec<u8>, String> {
    Ok(parse(certificate)?.subject().as_raw().to_vec())
}

/// The common name, or an empty text if there is none. If there are several, the last one counts, as in Go.
pub(super) fn common_name(certificate: &[u8]) -> String {
    let Ok(parsed) = parse(certificate) else { return String::new() };
    let last = parsed.subject().iter_common_name().last();
    last.and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned()
}

/// The hosts that a certificate names: addresses, and names including patterns.
pub(super) fn hosts(certificate: &[u8]) -> (Vec<IpAddr>, Vec<String>) {
    let (mut addresses, mut names) = (Vec::new(), Vec::new());
    let parsed = parse(certificate);
    let alternatives =
        parsed.as_ref().ok().and_then(|parsed| parsed.subject_alternative_name().ok().flatten());
    for name in alternatives.iter().flat_map(|alternatives| &alternatives.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let four = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                addresses.extend(four.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)));
            }
            _ => {}
        }
    }
    (addresses, names)
}

/// True if a client of the address `host` that trusts the file itself (PEM) as its authority accepts a server
/// with this certificate.
pub fn proves_itself(file: &Path, host: IpAddr) -> bool {
    let certificate = fs::read(file).ok().and_then(|pem| CertificateDer::from_pem_slice(&pem).ok());
    let Some(certificate) = certificate else { return false };
    let Ok(parsed) = parse(&certificate) else { return false };
    let usage = parsed.extended_key_usage().ok().flatten();
    let is_for_servers = usage.is_none_or(|usage| usage.value.any || usage.value.server_auth);
    is_for_servers && hosts(&certificate).0.contains(&host)
}

/// True if the certificate is valid for a host, which is a name or an address, by the rules of Go. webpki
/// would refuse a pattern with one label behind its star, such as `*.etcd` for the pods of a headless service
/// in Kubernetes.
pub(super) fn names_host(certificate: &[u8], host: &str) -> bool {
    let (addresses, names) = hosts(certificate);
    if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return addresses.iter().any(|named| named.to_canonical() == address.to_canonical());
    }
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        let is_plain = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        is_plain && !label.is_empty() && !label.starts_with('-')
    };
    // A star stands for the first label of a well-formed name. All else is compared as text.
    let domain = match host.split_once('.') {
        Some((_, domain)) if host.split('.').all(is_label) => Some(domain),
        _ => None,
    };
    let covers =
        |name: &str| name.strip_prefix("*.").zip(domain).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b));
    !host.is_empty() && names.iter().any(|name| name.eq_ignore_ascii_case(host) || covers(name))
}

/// The bytes of the serial number, without leading zeros.
///
/// # Errors
/// The certificate can't be read.
pub(super) fn serial(certificate: &[u8]) -> Result<Vec<u8>, String> {
    Ok(without_zeros(parse(certificate)?.raw_serial()))
}

/// The serial numbers in a revocation list (DER).
///
/// # Errors
/// The file is not a revocation list.
pub(super) fn revoked(list: &[u8]) -> Result<BTreeSet<Vec<u8>>, String> {
    let malformed = |_| "x509: malformed crl".to_owned();
    let (_, list) = CertificateRevocationList::from_der(list).map_err(malformed)?;
    Ok(list.iter_revoked_certificates().map(|revoked| without_zeros(revoked.raw_serial())).collect())
}

fn without_zeros(number: &[u8]) -> Vec<u8> {
    number.iter().copied().skip_while(|byte| *byte == 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_match_names_and_patterns_as_in_go() {
        for (named, host, expected) in [
            ("*.etcd", "etcd-0.etcd", true),
            ("*.etcd.svc", "Etcd_0.ETCD.svc.", true),
            ("*.etcd", "etcd", false),
            ("*.etcd", ".etcd", false),
            ("*.etcd", "a.b.etcd", false),
            ("*.etcd", "a.other", false),
            ("*.etcd", "a!.etcd", false),
            ("*.etcd", "*.etcd", true),
            ("a.etcd", "*.etcd", false),
            ("a*.etcd", "ab.etcd", false),
            ("a.*.etcd", "a.b.etcd", false),
            ("*", "etcd", false),
            ("Node1", "node1", true),
            ("*.0.0.1", "10.0.0.1", false),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
            ("::1", "[0::1]", true),
        ] {
            let params = rcgen::CertificateParams::new([named.to_owned()]).expect("a name");
            let certificate =
                params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("is made");
            assert_eq!(names_host(certificate.der(), host), expected, "{named} for {host}");
        }
    }
}
