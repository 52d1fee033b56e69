//! Wire formats.
//!
//! Owns: at most the state that the codecs of one connection need.
//! Always true: hostile input causes errors, never panics, and every buffer has a limit from `limits`.
//! Not here: the meaning of a message (`api`), and the connection from which it came (`session`).

pub mod client;
pub mod dns;
pub mod grpc;
pub mod h2;
pub mod hpack;
pub mod http;
pub mod http1;
pub mod otlp;
pub mod protobuf;
pub mod websocket;
