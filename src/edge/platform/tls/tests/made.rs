//! Generates test certificates of every kind that users have.

use std::time::{Duration, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SerialNumber,
};

/// A certificate and its key in PEM.
#[derive(Clone)]
pub(crate) struct Made {
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
}

/// A test CA.
pub(crate) struct TestCa {
    pub made: Made,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// The kind of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// A certificate for the server `localhost`.
    Server,
    /// A certificate for a client.
    Client,
    /// A certificate that may sign others.
    Ca,
    /// A certificate for the server `localhost` that may sign others, as `openssl req -x509` creates it.
    ServerAndCa,
    /// A certificate that expired yesterday.
    Expired,
    /// A certificate that only servers may use.
    ForServers,
}

/// A CA certificate, and an X.509 version 1 certificate that it has signed for the client `old`. No library
/// generates such certificates any more. This one was created with
/// `openssl x509 -req -CA ca.pem -CAkey ca.key -days 36500`, without a file of extensions.
pub(crate) fn old() -> (Vec<u8>, Made) {
    let certificate = include_bytes!("old/client.pem").to_vec();
    (
        include_bytes!("old/ca.pem").to_vec(),
        Made { certificate, key: include_bytes!("old/client.key").to_vec() },
    )
}

impl TestCa {
    pub(crate) fn new(name: &str) -> TestCa {
        TestCa::of(name, Form::Ca)
    }

    pub(crate) fn of(name: &str, form: Form) -> TestCa {
        let key = KeyPair::generate().expect("randomness");
        let key_pem = key.serialize_pem().into_bytes();
        let issuer = CertifiedIssuer::self_signed(params(name, form, 1), key).expect("signs");
        let made = Made { certificate: issuer.pem().into_bytes(), key: key_pem };
        TestCa { made, issuer }
    }

    /// A CA and a client certificate whose keys both have this algorithm.
    pub(crate) fn with_client(algorithm: &'static rcgen::SignatureAlgorithm) -> (Vec<u8>, Made) {
        let [of_ca, key] = [(); 2].map(|()| KeyPair::generate_for(algorithm).expect("randomness"));
        let issuer = CertifiedIssuer::self_signed(params("ca", Form::Ca, 1), of_ca).expect("signs");
        let certificate = params("me", Form::Client, 2).signed_by(&key, &issuer).expect("signs");
        let client =
            Made { certificate: certificate.pem().into_bytes(), key: key.serialize_pem().into_bytes() };
        (issuer.pem().into_bytes(), client)
    }

    pub(crate) fn issue(&self, name: &str, form: Form) -> Made {
        self.issue_as(name, form, 0x0a01)
    }

    pub(crate) fn issue_as(&self, name: &str, form: Form, serial: u32) -> Made {
        let key = KeyPair::generate().expect("randomness");
        let certificate = params(name, form, serial).signed_by(&key, &self.issuer).expect("signs");
        Made { certificate: certificate.pem().into_bytes(), key: key.serialize_pem().into_bytes() }
    }

    /// Returns a revocation list (DER) with these serial numbers.
    pub(crate) fn revoke(&self, serials: &[u32]) -> Vec<u8> {
        let now = UNIX_EPOCH + super::now();
        let tomorrow = (now + Duration::from_secs(86_400)).into();
        let now = now.into();
        let revoked = |serial: &u32| RevokedCertParams {
            serial_number: SerialNumber::from_slice(&serial.to_be_bytes()),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now,
            next_update: tomorrow,
            crl_number: SerialNumber::from_slice(&[1]),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).expect("signs").der().to_vec()
    }
}

fn params(name: &str, form: Form, serial: u32) -> CertificateParams {
    let hosts = match form {
        Form::Server | Form::ServerAndCa => vec!["localhost".to_owned(), "etcd.1".to_owned()],
        Form::Client => vec!["client.example".to_owned(), "*.clients.example".to_owned()],
        _ => Vec::new(),
    };
    let mut params = CertificateParams::new(hosts).expect("are names");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(SerialNumber::from_slice(&serial.to_be_bytes()));
    let day = Duration::from_secs(86_400);
    let now = UNIX_EPOCH + super::now();
    params.not_before = (now - 10 * day).into();
    params.not_after = if form == Form::Expired { now - day } else { now + 30 * day }.into();
    match form {
        Form::Ca => {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        }
        Form::ServerAndCa => params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
        Form::Server | Form::ForServers => {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        }
        Form::Client | Form::Expired => {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]
        }
    }
    params
}
