//! Fuzzes the parsers of certificates and CRLs, and the verification of chains.
//!
//! The input is a list of certificates with a separator between them. The first is the leaf, and the last is the
//! trust anchor. Its signature is not checked, so its mutations reach full path validation.

use std::time::Duration;

use etchd_platform::tls::{ServerVerifier, cas_in, revoked_serials};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, CidrSubnet,
    CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose, NameConstraints, RevokedCertParams, SanType,
};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, UnixTime};

const SEPARATOR: &[u8] = b"\xfe\xfe\xfe\xfe";

pub(crate) fn run(input: &[u8]) {
    revoked_serials(input);
    cas_in(input);
    verify(input);
}

fn verify(mut input: &[u8]) -> bool {
    let mut chain = Vec::new();
    while let Some(end) = input.windows(SEPARATOR.len()).position(|window| window == SEPARATOR) {
        chain.push(CertificateDer::from(&input[..end]));
        input = &input[end + SEPARATOR.len()..];
    }
    chain.push(input.into());
    let (name, now) =
        ("a.test".try_into().expect("a name"), UnixTime::since_unix_epoch(Duration::from_secs(1 << 30)));
    ServerVerifier::new(&chain[chain.len() - 1..])
        .verify_server_cert(&chain[0], &chain[1..], &name, &[], now)
        .is_ok()
}

/// A chain with every extension that is interpreted, its leaf alone, and a CRL.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let text = |text: &str| text.try_into().expect("it is ASCII");
    let params = |name: &str| {
        let mut params =
            CertificateParams::new(["a.test", "*.a.test", "10.0.0.1"].map(String::from)).expect("names");
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names.extend([
            SanType::Rfc822Name(text("\"m\\e\"@a.test")),
            SanType::URI(text("https://u:%41@a.test:1/%41?q#f")),
        ]);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(3));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![
                GeneralSubtree::DnsName("test".into()),
                GeneralSubtree::Rfc822Name("me@a.test".into()),
                GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8)),
            ],
            excluded_subtrees: vec![GeneralSubtree::DnsName(".b.test".into())],
        });
        let policies: [(u64, &[u8]); 4] = [
            (32, b"\x30\x06\x30\x04\x06\x02\x2a\x01"),
            (33, b"\x30\x0a\x30\x08\x06\x02\x2a\x01\x06\x02\x2a\x01"),
            (36, b"\x30\x03\x80\x01\x00"),
            (54, b"\x02\x01\x01"),
        ];
        let extension =
            |(arc, value): (u64, &[u8])| CustomExtension::from_oid_content(&[2, 5, 29, arc], value.to_vec());
        params.custom_extensions = policies.map(extension).into();
        params
    };
    let key = || KeyPair::generate().expect("there is randomness");
    let root = CertifiedIssuer::self_signed(params("root"), key()).expect("it signs");
    let middle = CertifiedIssuer::signed_by(params("middle"), key(), &root).expect("it signs");
    let leaf = params("leaf").signed_by(&key(), &middle).expect("it signs");
    let now = rcgen::date_time_ymd(2020, 1, 1);
    let entry = RevokedCertParams {
        serial_number: 200.into(),
        revocation_time: now,
        reason_code: None,
        invalidity_date: None,
    };
    let crl = CertificateRevocationListParams {
        this_update: now,
        next_update: rcgen::date_time_ymd(2060, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![entry],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let crl = crl.signed_by(&root).expect("it signs").der().to_vec();
    let chain = [&leaf.der()[..], middle.der(), root.der()].join(SEPARATOR);
    assert!(verify(&chain) && verify(leaf.der()) && revoked_serials(&crl).is_some(), "the seeds are valid");
    vec![chain, leaf.der().to_vec(), crl, (middle.pem() + &root.pem()).into_bytes()]
}
