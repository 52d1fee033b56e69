//! The formats of etcd's own files. Snapshots are written in them for etcd's tools and members, and etcd's
//! data directories are read.
//!
//! Owns: the formats, in both directions: from the bytes of files to replicated state, and back.
//! Always true: external bytes are validated before they are used, and errors say where the corruption is.
//! Not here: files and connections, and etchd's own WAL and checkpoints.

pub mod arriving;
pub mod bolt;
mod converter;
pub mod import;
pub mod membership;
pub mod received;
pub mod rollback;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
pub mod schema;
mod size;
pub mod snap;
pub mod snapshot;
pub mod source;
pub mod wal;
pub mod wal_writer;

#[cfg(test)]
mod tests;
