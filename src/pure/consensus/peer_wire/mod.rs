//! etcd's peer wire formats (package rafthttp): messages, the two stream types, and the snapshot header.
//!
//! Owns: each stream's partial frame, and the log position on which its encoding depends.
//! Always true: everything that etcd 3.4 or later sends can be decoded. Hostile input produces errors, and a
//! declared length alone does not allocate that much memory. Payloads of decoded messages share the received
//! bytes.
//! Not here: which connection is used for what, HTTP (`peers`), and the effect of a message (`raft`).
//!
//! Versions of etcd up to 3.6 write every field of a message, and later ones only those that are set. We
//! write the latter form. A snapshot with index 0 means that there is none.

mod message;
mod stream;

#[cfg(any(test, feature = "internals"))]
pub use message::encode_hard_state;
pub use message::{
    ByteSink, MessageEnvelope, conf_state_len, decode_conf_state, decode_entry, decode_hard_state,
    decode_message, encode_conf_state, encode_entry, encode_message, encode_snapshot, entry_len, message_len,
};
pub use stream::{SnapshotHead, StreamDecoder, StreamEncoder, StreamKind, encode_snapshot_head};

use std::fmt;

use etchd_protocol::wire::protobuf::DecodeError;

/// Why a peer's bytes are rejected. The rest of their stream is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerWireError {
    /// The bytes are not valid protobuf.
    Malformed,
    /// A field has a value that no member sends, for example an unknown kind of entry or a
    /// joint configuration.
    Value,
    /// The entries of an append are not consecutive.
    Gap,
    /// A frame has an unknown type.
    Frame(u8),
    /// A message exceeds `FRAME_BYTES_MAX` or has more than `ENTRIES_MAX` entries.
    TooLarge,
}

impl fmt::Display for PeerWireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerWireError::Malformed => f.write_str("malformed message"),
            PeerWireError::Value => f.write_str("a message contains an invalid value"),
            PeerWireError::Gap => f.write_str("appended entries are not consecutive"),
            PeerWireError::Frame(kind) => write!(f, "unknown frame type {kind}"),
            PeerWireError::TooLarge => f.write_str("message is too large"),
        }
    }
}

impl std::error::Error for PeerWireError {}

impl From<DecodeError> for PeerWireError {
    fn from(_: DecodeError) -> PeerWireError {
        PeerWireError::Malformed
    }
}

#[cfg(test)]
mod tests;
