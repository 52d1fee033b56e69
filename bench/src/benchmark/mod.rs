//! The subcommands of etcd's own `benchmark`, with its flags and the same report.
//!
//! Latencies have the same meaning as in the original: a request starts when a client is free and the rate allows
//! it. The scenarios of `etchd-bench run` instead measure from the time a request was due, and so show the cost of
//! a stalled server.
//!
//! Owns: the requests of each subcommand ([`requests`], [`stm`], [`watch`]), and the output format ([`report`],
//! [`go`]).
//! Always true: scripts that read the original's output can read this one, too.
//! Not here: flags (`cli`), sockets and threads.

pub mod drive;
pub mod go;
pub mod report;
pub mod requests;
pub mod samples;
pub mod stm;
pub mod watch;
