//! The server's side of gRPC over HTTP/2. It behaves like the newest grpc-go.
//!
//! Owns: the message being assembled, and the header fields being read.
//! Always true: a message above the limit is rejected as soon as its prefix is known, before its bytes are stored.
//! Inflating stops at the limit, too.
//! Not here: windows and streams (`h2`), the list of RPCs (a resolver provides it), and protobuf.

pub mod gzip;
pub mod head;
mod known_heads;
pub mod message;
#[cfg(test)]
mod repeated_tests;
#[cfg(any(test, feature = "testing"))]
pub mod request;
pub mod status;
#[cfg(test)]
mod tests;
pub mod trace_context;
