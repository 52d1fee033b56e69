//! Shared building blocks for the `etchd` and `etchd-backup` subcommands.
//!
//! Owns: argument parsing, server connections and output.
//! Always true: an etcdctl environment variable that determines where a request goes is either honoured or
//! rejected. If an endpoint uses TLS, credentials are sent in plaintext only to addresses that the user
//! specified.
//! Not here: the subcommands and their tables (`cli`, `member`, `backup`), and server flags.
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `command.rs` | the command table structure, shared rows, and help pages | the tables |
//! | `command_line.rs`, `spans.rs` | parse arguments and durations | their meaning |
//! | `remote.rs` | etcdctl's flags and environment variables, endpoint selection, and RPCs | the connection |
//! | `messages.rs` | the etcd response fields that subcommands read | requests |
//! | `output.rs`, `units.rs` | printing, shell quoting, and compact number formats | |
#![deny(unsafe_code)]

pub mod command;
pub mod command_line;
pub mod messages;
pub mod output;
pub mod remote;
pub mod spans;
pub mod units;
