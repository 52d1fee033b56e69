//! The order in which a client tries the addresses of a name.
//!
//! The process remembers which ones have failed, so that one which hangs does not cost each new connection a
//! timeout. Members do not use this for their peers.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, PoisonError};

/// The most failed addresses to remember. Pod addresses keep changing, so the list needs a limit.
const FAILED_MAX: usize = 64;

/// The latest failure is last.
static FAILED: Mutex<Vec<SocketAddr>> = Mutex::new(Vec::new());

/// Resolves `HOST:PORT`; empty if the lookup fails. Addresses that have failed come last, in the order of their
/// failures.
pub(crate) fn resolve(authority: &str) -> Vec<SocketAddr> {
    let mut addresses = authority.to_socket_addrs().map(Vec::from_iter).unwrap_or_default();
    let failed = FAILED.lock().unwrap_or_else(PoisonError::into_inner);
    addresses.sort_by_key(|address| failed.iter().position(|other| other == address));
    addresses
}

/// Records that `address` has failed, so that `resolve` returns it after the other addresses of its name.
pub(crate) fn note_failure(address: SocketAddr) {
    let mut failed = FAILED.lock().unwrap_or_else(PoisonError::into_inner);
    failed.retain(|other| *other != address);
    failed.push(address);
    if failed.len() > FAILED_MAX {
        failed.remove(0);
    }
}
