//! The fields of certificates and CRLs that are needed outside of chain verification.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};

pub(super) use super::x509::MALFORMED;
use super::x509::{Certificate, CertificateFields, CertificatePurpose, revoked_serials};

fn parse_fields(certificate: &[u8]) -> Result<CertificateFields<'_>, String> {
    CertificateFields::parse(certificate).ok_or_else(|| MALFORMED.to_owned())
}

/// The public key of a certificate.
///
/// # Errors
/// The certificate can't be read.
pub(super) fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'_>, String> {
    Ok(SubjectPublicKeyInfoDer::from(parse_fields(certificate)?.public_key))
}

/// A certificate's validity period, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValidityPeriod {
    pub(super) begin: u64,
    pub(super) end: u64,
}

/// A certificate's validity period.
///
/// # Errors
/// The certificate can't be read.
pub(super) fn validity(certificate: &[u8]) -> Result<ValidityPeriod, String> {
    let CertificateFields { not_before, not_after, .. } = parse_fields(certificate)?;
    let seconds = |time| u64::try_from(time).unwrap_or(0);
    Ok(ValidityPeriod { begin: seconds(not_before), end: seconds(not_after) })
}

/// The common name, or an empty text if there is none.
pub(super) fn common_name(certificate: &[u8]) -> String {
    Certificate::parse(certificate).map(|parsed| parsed.common_name.into_owned()).unwrap_or_default()
}

/// A certificate's IP addresses and DNS names, including wildcards.
pub(super) fn hosts(certificate: &[u8]) -> (Vec<IpAddr>, Vec<String>) {
    let Ok(parsed) = Certificate::parse(certificate) else { return Default::default() };
    let addresses = parsed.ip_addresses().iter().map(IpAddr::to_canonical).collect();
    (addresses, parsed.dns_names().iter().map(|name| (*name).to_owned()).collect())
}

/// A certificate's names and addresses as one list, for messages.
pub(super) fn host_list(certificate: &Certificate<'_>) -> Vec<String> {
    let addresses = certificate.ip_addresses().iter().map(ToString::to_string);
    addresses.chain(certificate.dns_names().iter().map(|name| (*name).to_owned())).collect()
}

/// The certificates in the contents of a certificate file.
pub(super) fn chain_in(contents: &[u8]) -> Vec<CertificateDer<'static>> {
    let blocks = etchd_state::credentials::pem::blocks(contents).into_iter();
    blocks.filter(|block| block.label == "CERTIFICATE").map(|block| block.der.into()).collect()
}

/// True if the first certificate in this PEM file is a server certificate for `host`, so that a client can use the
/// file itself as its CA file.
pub fn is_own_ca_for(file: &Path, host: IpAddr) -> bool {
    let certificate = fs::read(file).ok().and_then(|pem| chain_in(&pem).into_iter().next());
    let Some(certificate) = certificate else { return false };
    Certificate::parse(&certificate).is_ok_and(|parsed| {
        CertificatePurpose::Server.is_allowed_by(&parsed) && parsed.ip_addresses().contains(&host)
    })
}

/// Parses a CRL file, and returns the serial numbers of the revoked certificates.
///
/// # Errors
/// The file contains no CRL, or an incomplete one.
pub(super) fn revoked(file: &[u8]) -> Result<BTreeSet<Vec<u8>>, String> {
    revoked_serials(file).ok_or_else(|| "x509: malformed crl".to_owned())
}

/// Checks all presented certificates against the serial numbers of a CRL file.
///
/// # Errors
/// One is revoked. The text is that of etcd.
pub(super) fn check_revocation(
    chain: &[CertificateDer<'_>],
    revoked: &BTreeSet<Vec<u8>>,
) -> Result<(), String> {
    for certificate in chain {
        let serial = parse_fields(certificate)?.serial();
        if revoked.contains(&serial) {
            let digits: String = serial.iter().map(|byte| format!("{byte:02x}")).collect();
            return Err(format!("transport: certificate serial {digits} revoked"));
        }
    }
    Ok(())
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
            ("a.etcd.", "a.etcd.", true),
            ("a.etcd.", "a.etcd", false),
            ("Node1", "node1", true),
            ("*.0.0.1", "10.0.0.1", false),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
            ("::1", "[0::1]", true),
        ] {
            let params = rcgen::CertificateParams::new([named.to_owned()]).expect("a name");
            let certificate =
                params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("is made");
            let parsed = Certificate::parse(certificate.der()).expect("it is well-formed");
            assert_eq!(parsed.is_valid_for_host(host), expected, "{named} for {host}");
        }
    }
}
