//! A connection of either protocol.

use super::gateway::{CommonHeaders, GatewayConnection};
use super::{ConnectionError, GrpcConnection, HeaderEncoder, ResponseHandler};

/// A connection's protocol, with its request headers.
pub enum WireProtocol {
    /// gRPC over HTTP/2.
    Grpc(HeaderEncoder),
    /// JSON over HTTP/1.1.
    Gateway(CommonHeaders),
}

impl From<HeaderEncoder> for WireProtocol {
    fn from(headers: HeaderEncoder) -> WireProtocol {
        WireProtocol::Grpc(headers)
    }
}

/// A connection of either protocol. Its methods are those of [`GrpcConnection`].
#[allow(
    missing_docs,
    clippy::large_enum_variant,
    reason = "it only passes calls on, and is hardly ever moved"
)]
pub enum AnyConnection<T> {
    Grpc(GrpcConnection<T>),
    Gateway(GatewayConnection<T>),
}

macro_rules! either {
    ($self:ident.$method:ident($($argument:expr),*)) => {
        match $self {
            AnyConnection::Grpc(one) => one.$method($($argument),*),
            AnyConnection::Gateway(one) => one.$method($($argument),*),
        }
    };
}

#[allow(missing_docs, reason = "it only passes calls on")]
impl<T: Copy> AnyConnection<T> {
    pub fn new(protocol: WireProtocol) -> AnyConnection<T> {
        match protocol {
            WireProtocol::Grpc(headers) => AnyConnection::Grpc(GrpcConnection::new(headers)),
            WireProtocol::Gateway(head) => AnyConnection::Gateway(GatewayConnection::new(head)),
        }
    }

    /// True for a gateway connection with a call in flight, because HTTP/1.1 would queue another. Never true for gRPC.
    pub fn is_busy(&self) -> bool {
        matches!(self, AnyConnection::Gateway(one) if one.call_count() > 0)
    }

    /// Starts or queues a call to the gRPC method `path`, tagged with `call`. `is_whole` means that no further message
    /// follows; the gateway ignores it.
    pub fn call(&mut self, path: &'static str, message: &[u8], is_whole: bool, call: T) {
        match self {
            AnyConnection::Grpc(one) => one.call(path, message, is_whole, call),
            AnyConnection::Gateway(one) => one.call(path, message, call),
        }
    }

    /// The number of calls in flight or queued.
    pub fn call_count(&self) -> usize {
        either!(self.call_count())
    }

    pub fn has_output(&self) -> bool {
        either!(self.has_output())
    }

    /// Returns the pending output, and keeps `empty` as the next buffer. Appends to `begun` the tag of each call whose
    /// request is complete in that output.
    pub fn take_output(&mut self, empty: Vec<u8>, begun: &mut Vec<T>) -> Vec<u8> {
        either!(self.take_output(empty, begun))
    }

    /// Resets the state for a new connection. Calls in flight fail with `why`, and queued ones start on the new
    /// connection.
    pub fn restart(&mut self, why: &str, receiver: &mut impl ResponseHandler<T>) {
        either!(self.restart(why, receiver));
    }

    /// Handles received bytes, and passes complete messages and call results to `receiver`.
    ///
    /// # Errors
    /// The server violated the protocol, or is closing the connection. Call `restart` before reuse.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        receiver: &mut impl ResponseHandler<T>,
    ) -> Result<(), ConnectionError> {
        either!(self.receive(bytes, receiver))
    }

    /// Fails all calls with `why`, including queued ones.
    pub fn abandon(&mut self, why: &str, receiver: &mut impl ResponseHandler<T>) {
        while self.call_count() > 0 {
            self.restart(why, receiver);
        }
    }
}
