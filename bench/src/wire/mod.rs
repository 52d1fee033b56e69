//! Client implementations of multiplexed gRPC over HTTP/2, and of the JSON gateway.
//!
//! Owns: the state of a connection.
//! Always true: a request's header block is as short as a real client's, because repeated fields are in the HPACK
//! table. A started call ends exactly once, whatever the server sends.
//! Not here: sockets and time, and the meaning of a message.

mod connection;
pub mod gateway;
mod headers;
mod json;
mod protocol;

pub use connection::{CallFollowUp, ConnectionError, GrpcConnection, ResponseHandler, UNAVAILABLE};
pub use etchd_protocol::wire::client::GrpcError;
pub use headers::{HeaderEncoder, get_request_header_block};
pub use json::rpc;
pub use protocol::{AnyConnection, WireProtocol};
