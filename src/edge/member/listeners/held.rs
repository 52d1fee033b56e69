//! The listening sockets that systemd holds while a single member restarts, so that its clients wait instead of
//! getting "connection refused".

use std::os::fd::OwnedFd;
use std::sync::{Mutex, PoisonError};

use crate::config::ServerConfig;
use etchd_platform::net::{ListenAddress, Listener};
use etchd_platform::os::systemd;

/// The listeners inherited from the previous process, until [`take`] claims them.
static INHERITED: Mutex<Vec<Listener>> = Mutex::new(Vec::new());

/// True if systemd should keep the listening sockets open across a restart. It must not with `--socket-reuse-port`,
/// where such a socket would take connections away from other processes.
pub(crate) fn are_wanted(config: &ServerConfig) -> bool {
    systemd::has_fd_store() && !config.addresses.shares_ports
}

/// Stores the listening sockets inherited from the previous process whose addresses are in `wanted`, and closes the
/// others.
pub(crate) fn inherit(sockets: Vec<OwnedFd>, wanted: &[ListenAddress]) {
    let listeners: Vec<Listener> =
        sockets.into_iter().filter_map(|socket| Listener::inherit(socket, wanted)).collect();
    if !listeners.is_empty() {
        tracing::info!(
            sockets = listeners.len(),
            "inherited the listening sockets from the previous process"
        );
    }
    *INHERITED.lock().unwrap_or_else(PoisonError::into_inner) = listeners;
}

/// Removes and returns the listener for this address that was inherited from the previous process, if any.
pub(super) fn take(address: &ListenAddress) -> Option<Listener> {
    let mut inherited = INHERITED.lock().unwrap_or_else(PoisonError::into_inner);
    let place = inherited.iter().position(|listener| listener.address() == address)?;
    Some(inherited.swap_remove(place))
}

/// Passes listeners to systemd, right before the process exits.
pub(crate) fn pass_to_systemd(listeners: impl Iterator<Item = Listener>) {
    for listener in listeners {
        match systemd::hold(listener.socket()) {
            // Dropping it would remove the file of a unix socket.
            Ok(()) => std::mem::forget(listener),
            Err(error) => {
                tracing::warn!(%error, "failed to pass a listening socket to systemd; client connections will be \
                    refused until the server restarts")
            }
        }
    }
}
