//! TLS. Separate threads do the handshakes, and the shard that serves a connection encrypts and decrypts its
//! records.
//!
//! Owns: certificates, keys and revocation lists as they are in their files at the moment, the times at which
//! certificates end, the verification of client certificates, handshakes under way, and the keys of
//! established connections.
//! Takes: received bytes, and answers that are to be encrypted. Gives: clients that have connected, decrypted
//! data, and records to send.
//! Always true: signatures of clients' handshakes are made and checked on separate threads, never on one that
//! serves. Every client that is let in was checked against the present files, also on a resumed session. No
//! log contains secrets.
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
#[cfg(test)]
mod tests;
mod threads;
mod tickets;
mod trust;
mod verifier;
mod x509;

pub use certificate::proves_itself;
pub use client::{Client, ClientSettings, ClientStream, Mismatch, plain_text, read_again};
pub use error_text::{Failure, of_certificate as certificate_error_text, quoted};
pub use expiry::{CertificateEnds, Used, warnings};
pub use generated::generate;
pub use members::{Members, Received, Tunnel};
pub use outbound::ServerVerifier;
pub use preflight::{check_crl, has_invalid_server_name, rejected_by_peers, unusable_cas};
pub use server::Server;
pub use settings::{Settings, Version};
pub use shard::{Clients, Event, Security};
pub use suites::{check as check_suites, missing as missing_suites};
pub use threads::{HandshakeThreads, Secure};
pub use trust::StartupCas;
#[cfg(feature = "internals")]
pub use x509::revoked_serials;
