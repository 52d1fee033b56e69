//! What the transport knows about a client.

use std::sync::Arc;

/// The other end of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemotePeer {
    /// The common name of the client's verified certificate. `None` if it presented none, or if none was requested
    /// (`--client-cert-auth`).
    pub common_name: Option<Arc<str>>,
    /// The client's address without its port. `None` if it has none, as on a Unix socket.
    pub address: Option<Arc<str>>,
    /// True if the client is on the same machine.
    pub is_local: bool,
    /// True if the client uses TLS.
    pub is_encrypted: bool,
    /// The server's address and port on this connection, for traces. `None` if it has none, or if nothing is
    /// traced.
    pub server: Option<(Arc<str>, u16)>,
}
