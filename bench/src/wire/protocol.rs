//! A connection of either protocol.

use super::gateway::{Gateway, Head};
use super::{Connection, ConnectionError, Headers, Receiver};

/// A connection's protocol, with its request headers.
pub enum Protocol {
    /// gRPC over HTTP/2.
    Grpc(Headers),
    /// JSON over HTTP/1.1.
    Gateway(Head),
}

impl From<Headers> for Protocol {
    fn from(headers: Headers) -> Protocol {
        Protocol::Grpc(headers)
    }
}

/// A connection of either protocol. Its methods are those of [`Connection`].
#[allow(
    missing_docs,
    clippy::large_enum_variant,
    reason = "it only passes calls on, and is hardly ever moved"
)]
pub enum Either<T> {
    Grpc(Connection<T>),
    Gateway(Gateway<T>),
}

macro_rules! either {
    ($self:ident.$method:ident($($argument:expr),*)) => {
        match $self {
            Either::Grpc(one) => one.$method($($argument),*),
            Either::Gateway(one) => one.$method($($argument),*),
        }
    };
}

#[allow(missing_docs, reason = "it only passes calls on")]
impl<T: Copy> Either<T> {
    pub fn new(protocol: Protocol) -> Either<T> {
        match protocol {
            Protocol::Grpc(headers) => Either::Grpc(Connection::new(headers)),
            Protocol::Gateway(head) => Either::Gateway(Gateway::new(head)),
        }
    }

    /// True if another call would have to wait for the earlier ones.
    pub fn is_taken(&self) -> bool {
        matches!(self, Either::Gateway(one) if one.calls() > 0)
    }

    pub fn call(&mut self, path: &'static str, message: &[u8], is_whole: bool, call: T) {
        match self {
            Either::Grpc(one) => one.call(path, message, is_whole, call),
            Either::Gateway(one) => one.call(path, message, call),
        }
    }

    pub fn calls(&self) -> usize {
        either!(self.calls())
    }

    pub fn has_output(&self) -> bool {
        either!(self.has_output())
    }

    pub fn take_output(&mut self, empty: Vec<u8>, begun: &mut Vec<T>) -> Vec<u8> {
        either!(self.take_output(empty, begun))
    }

    pub fn restart(&mut self, why: &str, receiver: &mut impl Receiver<T>) {
        either!(self.restart(why, receiver));
    }

    pub fn receive(&mut self, bytes: &[u8], receiver: &mut impl Receiver<T>) -> Result<(), ConnectionError> {
        either!(self.receive(bytes, receiver))
    }

    /// Ends all calls, including queued ones.
    pub fn abandon(&mut self, why: &str, receiver: &mut impl Receiver<T>) {
        while self.calls() > 0 {
            self.restart(why, receiver);
        }
    }
}
