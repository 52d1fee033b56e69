//! All decisions of etchd. This code gets bytes, messages and times as arguments, and returns bytes, messages
//! and effects.
//!
//! Owns: all state of a member and of its clients' connections.
//! Always true: nothing in here uses a socket, a file, a thread, a clock, entropy or a hash map with a random
//! order. Only `mvcc/versions.rs` and generated code (`checkpoint/generated.rs`) have `unsafe`.
//! Not here: how bytes are sent and stored (`edge`).
#![deny(unsafe_code)]

pub mod api;
pub mod apply;
pub mod auth;
pub mod checkpoint;
pub mod cluster;
pub mod credentials;
pub mod etcd;
pub mod files;
pub mod front;
pub mod gateway;
pub mod lease;
pub mod mvcc;
pub mod node;
pub mod peers;
pub mod raft;
pub mod revfile;
pub mod session;
pub mod types;
pub mod usage;
pub mod wal;
pub mod watch;
pub mod wire;
