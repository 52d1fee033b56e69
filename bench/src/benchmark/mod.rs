//! The subcommands of etcd's own `benchmark`, with its flags and the same report.
//!
//! Latencies mean what they mean there: a request begins when a client is free and the rate allows it. The
//! scenarios of `etchd-bench run` count from the time at which a request was due instead, and show what a
//! stalled server costs.
//!
//! Owns: what each subcommand sends ([`requests`], [`stm`], [`watch`]), and the form of the result
//! ([`report`], [`go`]).
//! Always true: scripts that read the original's output can read this one, too.
//! Not here: flags (`cli`), sockets and threads.

pub mod drive;
pub mod go;
pub mod report;
pub mod requests;
pub mod samples;
pub mod stm;
pub mod watch;
