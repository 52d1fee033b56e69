//! The server's side of an HTTP/2 connection (RFC 9113).
//!
//! Owns: the frame reader, the HPACK decoder, the streams with their windows and send queues, control
//! replies, and the account of the memory that is held for the client.
//! Always true: `queued_bytes` is the sum of the bytes in the streams' queues. A stream in the ready list has data
//! to send and window for it, or the entry is stale and is skipped. For each stream and for the connection, the
//! advertised window equals the bytes that the peer may still send plus those not yet credited back to it. A
//! hostile peer gets RST_STREAM or GOAWAY and never causes a panic.
//! Not here: gRPC, the meaning of a path, and sockets.

pub mod account;
pub mod connection;
pub mod error;
pub mod frame;
pub mod guard;
pub mod head;
mod send;
mod settings;
pub mod streams;
#[cfg(any(test, feature = "testing"))]
pub mod testkit;
#[cfg(test)]
mod tests;
pub mod transmit;
