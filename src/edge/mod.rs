//! The layer that does I/O: rings, sockets, files, timers and options.
//!
//! Owns: file descriptors, buffers that are lent to the kernel, threads, and the clock.
//! Takes: effects of `pure`.
//! Gives: events for `pure`.
//! Always true: this layer decides nothing about the protocol. An error of the log's disk is final.
//! Not here: terms, revisions and requests.

pub mod buffer;
pub mod clock;
pub mod config;
pub(crate) mod credentials;
pub mod discovery;
pub mod disk;
pub mod entrance;
pub mod epoll;
pub mod examine;
pub mod grpc_client;
pub mod heap;
pub mod host;
pub mod import;
pub mod inspect;
pub mod io;
pub mod log;
pub mod manual;
pub(crate) mod memory;
pub mod mesh;
pub mod net;
pub(crate) mod pages;
pub mod pick;
pub mod profile;
pub mod recovery;
mod remote;
pub mod rescue;
pub mod ring;
pub mod server;
pub mod set;
pub mod shard;
pub mod signals;
pub mod start;
pub mod status;
pub(crate) mod system;
pub mod tls;
pub mod top;
pub mod traces;
mod wake;

#[cfg(test)]
pub(in crate::edge) mod tests;
