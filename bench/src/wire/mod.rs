//! The client's side of gRPC over HTTP/2, with many calls at once on a connection, and that of the JSON
//! gateway.
//!
//! Owns: the state of a connection.
//! Always true: a request's header block is as short as that of a real client, because repeated fields are in
//! the server's table. A call that has begun ends exactly once, whatever the server sends.
//! Not here: sockets and time, and the meaning of a message.

mod connection;
pub mod gateway;
mod headers;
mod json;
mod protocol;

pub use connection::{Connection, ConnectionError, Follow, Receiver, UNAVAILABLE};
pub use etchd_protocol::wire::client::Rejection;
pub use headers::{Headers, get_block};
pub use json::rpc;
pub use protocol::{Either, Protocol};
