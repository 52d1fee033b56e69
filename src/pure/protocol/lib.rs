//! The protocols that clients speak: HTTP/1, HTTP/2, gRPC and WebSocket.
//!
//! Owns: the state of each client connection, from its bytes to its requests and back.
//! Always true: hostile bytes give errors and never panics, and every buffer has a bound.
//! Not here: what an RPC does (`clients`), and sockets (`platform`).
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `wire/` | the formats between processes: `protobuf`, `hpack`, `h2`, `grpc`, `http1` and `websocket`; `dns` for name servers; `client` for calls to other gRPC servers | what a message means |
//! | `session/` | one client connection: bytes to requests, and answers to bytes | what an RPC does |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | Where does a call end when its client's deadline passes? | `session/rpc.rs`, `deadline_passed`; `session/json.rs` for JSON over HTTP/1 |
//! | How much memory does the server hold for one client? | `wire/h2/account.rs` |
//! | When is a client disconnected because of what it sends? | `wire/h2/guard.rs` |
//! | When does the server ping a silent client, and when does it close the connection? | `wire/h2/connection.rs`, `handle_timeout`; `wire/h2/guard.rs` punishes clients that ping too often |
//! | When is a stream refused because a connection has too many? | `wire/h2/connection/receive.rs`, `open` |
//! | Is a connection HTTP/1 or HTTP/2? | `session/mod.rs`, `sniff`; `session/http1.rs` serves HTTP/1 |
//! | How are frames of HTTP/2 read and sent, and which stream is next? | `wire/h2/connection/receive.rs`, `wire/h2/send.rs` |
//! | How are the headers of a request read, and when is a repeated head recognised? | `wire/grpc/head.rs`; `wire/hpack/outline.rs` says which heads are the same |
//! | How are messages of gRPC taken apart and compressed? | `wire/grpc/message.rs`, `wire/grpc/gzip.rs` |
//! | When does a long message get its window? | `session/rpc/long.rs` |
//! | Which spans do traces have, and where do they go? | `wire/otlp.rs`, `edge/member/traces/` |
#![deny(unsafe_code)]

pub mod session;
pub mod wire;
