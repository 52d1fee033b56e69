//! HPACK (RFC 7541): decodes header blocks to fields, and encodes fields.
//!
//! Owns: the dynamic table of one connection's decoder.
//! Always true: the table never exceeds its limit. The size of the header list is counted during decoding, so that
//! a short block cannot expand into a long list. An entry is classified only once, when it enters the table.
//! Not here: which fields a request may have (`h2::head`), and what they mean (`grpc::head`).

mod decoder;
pub mod encoder;
mod huffman;
mod outline;
mod tables;
#[cfg(test)]
mod tests;

pub use decoder::{FieldSink, HpackDecoder, HpackError, OutlineInfo};
pub use outline::BlockOutline;
