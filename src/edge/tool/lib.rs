//! What the commands of `etchd` and of `etchd-backup` are made of.
//!
//! Owns: how they read their arguments, reach servers, and print.
//! Always true: a variable of etcdctl that says where a request goes is followed or refused. If an endpoint
//! uses TLS, credentials go without it only to addresses that the user has named.
//! Not here: the commands and their tables (`cli`, `member`, `backup`), and the flags of the server.
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `command.rs` | the form of a table of commands, the rows that they share, and help pages | the tables |
//! | `command_line.rs`, `spans.rs` | read arguments, and spans of time | what they mean |
//! | `remote.rs` | etcdctl's flags and variables, the choice of a server, and calls | the connection |
//! | `messages.rs` | the fields of etcd's answers that are read | requests |
//! | `output.rs`, `units.rs` | printing, words for a shell, and short forms of numbers | |
#![deny(unsafe_code)]

pub mod command;
pub mod command_line;
pub mod messages;
pub mod output;
pub mod remote;
pub mod spans;
pub mod units;
