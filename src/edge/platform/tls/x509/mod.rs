//! X.509 certificates and CRLs, with the verdicts of Go's `crypto/x509`, which etcd uses.
//!
//! Owns: parsing, path building, name constraints, certificate policies and host name matching.
//! Always true: a chain is accepted exactly when Go accepts it, apart from the keys that AWS-LC cannot load.
//! `tests/compat/go/chains` compares the two. No input causes a panic or an unbounded search.
//! Not here: files, the clock, and handshake signatures.
#![allow(unreachable_pub, reason = "only the feature `internals` exports the CRL parser")]

mod certificate;
mod constraints;
mod crl;
mod der;
mod extensions;
mod names;
mod path;
mod policies;
mod signature;

pub(super) use certificate::{Certificate, CertificateFields, MALFORMED};
pub use crl::revoked_serials;
pub(super) use path::{CertificatePurpose, ChainError, TrustRoots};
