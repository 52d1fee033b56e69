//! TLS. Separate threads do the handshakes, and the shard that serves a connection encrypts and decrypts its
//! records.
//!
//! Owns: the current certificates, keys and CRLs, certificate expiry times, the verification of client
//! certificates, handshakes in progress, and the keys of established connections.
//! Takes: received bytes, and responses to encrypt.
//! Gives: clients that have connected, decrypted data, and records to send.
//! Always true: the signatures of client handshakes are created and verified on separate threads, never on a
//! shard's. Every accepted client was checked against the current files, even on a resumed session. No log
//! contains secrets.
//! Not here: sockets, the protocol (rustls), cryptography (AWS-LC), and permissions.

mod address;
mod certificate;
mod client;
mod error_text;
mod expiry;
mod files;
mod generated;
mod handshake;
mod identity;
mod members;
mod outbound;
mod outbox;
mod preflight;
mod records;
mod server;
mod settings;
mod shard;
mod suites;
mod system_cas;
#[cfg(test)]
mod tests;
mod threads;
mod tickets;
mod trust;
mod verifier;
mod x509;

pub use certificate::is_own_ca_for;
pub use client::{ClientSettings, ClientStream, TlsClient, TlsMismatch, normalize_pem, read_pem_file};
pub use error_text::{TlsFailure, of_certificate as certificate_error_text, quoted};
pub use expiry::{CertificateEnds, CertificatesInUse, warnings};
pub use generated::generate;
pub use members::{PeerTls, PeerTunnel, TunnelInput};
pub use outbound::ServerVerifier;
pub use preflight::{check_crl, has_invalid_server_name, lacks_usable_ca, rejected_by_peers, unusable_cas};
pub use server::TlsServer;
pub use settings::{TlsSettings, TlsVersion};
pub use shard::{ListenerSecurity, TlsClients, TlsEvent};
pub use suites::{check as check_suites, missing as missing_suites};
pub use system_cas::system_cas;
pub use threads::{HandshakeThreads, ShardTls};
pub use trust::{StartupCas, cas_in};
#[cfg(feature = "internals")]
pub use x509::revoked_serials;
