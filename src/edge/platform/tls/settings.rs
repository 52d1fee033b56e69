//! The TLS settings of one kind of listener, as the operator has given them.

use std::path::{Path, PathBuf};

use super::trust::StartupCas;

/// A supported version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2, `TLS1.2` in flags.
    Tls12,
    /// TLS 1.3, `TLS1.3` in flags.
    Tls13,
}

/// Who connects to a kind of listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListenerKind {
    Clients,
    Members,
}

/// Files, names and version limits from the flags. Relative paths are relative to the working directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// `--cert-file`: the certificate, followed by its intermediates.
    pub certificate: PathBuf,
    /// `--key-file`: the private key of the certificate.
    pub key: PathBuf,
    /// `--trusted-ca-file`: the CAs for client certificates. If it is set, clients must present a certificate.
    pub ca_file: Option<PathBuf>,
    /// The contents of that file at startup.
    pub startup_cas: StartupCas,
    /// `--client-cert-auth`: clients must present a certificate, and its common name identifies the user.
    pub names_clients: bool,
    /// `--client-crl-file`: the list of revoked certificates.
    pub revoked: Option<PathBuf>,
    /// The allowed common names of client certificates. If it is empty, all are allowed.
    pub allowed_names: Vec<String>,
    /// The allowed host names or addresses. A client certificate must contain one, unless the list is empty.
    pub allowed_hosts: Vec<String>,
    /// True if a client whose certificate names hosts or addresses has to connect from one of them. This is
    /// the case for members, unless `--peer-skip-client-san-verification` is set.
    pub checks_address: bool,
    /// `--client-cert-file` and `--client-key-file`: the certificate and key that this server presents as a
    /// client. If both are empty, it presents `certificate`.
    pub outgoing: [PathBuf; 2],
    /// `--cipher-suites`: names that etcd knows. If it is empty, all secure suites are on.
    pub suites: Vec<String>,
    /// `--tls-min-version`: the oldest version that clients may use.
    pub version_min: TlsVersion,
    /// `--tls-max-version`: the newest version that clients may use.
    pub version_max: TlsVersion,
}

impl TlsSettings {
    /// The settings of a server with this certificate that requires nothing of its clients.
    pub fn new(certificate: PathBuf, key: PathBuf) -> TlsSettings {
        TlsSettings {
            certificate,
            key,
            ca_file: None,
            startup_cas: StartupCas::default(),
            names_clients: false,
            revoked: None,
            allowed_names: Vec::new(),
            allowed_hosts: Vec::new(),
            checks_address: false,
            outgoing: Default::default(),
            suites: Vec::new(),
            version_min: TlsVersion::Tls12,
            version_max: TlsVersion::Tls13,
        }
    }

    /// The certificate and key that this server presents as a client.
    pub(super) fn outgoing_files(&self) -> [&Path; 2] {
        match &self.outgoing {
            [certificate, _] if certificate.as_os_str().is_empty() => [&self.certificate, &self.key],
            [certificate, key] => [certificate, key],
        }
    }

    /// True if clients must present a certificate.
    pub fn requires_client_cert(&self) -> bool {
        self.names_clients || self.ca_file.is_some()
    }
}
