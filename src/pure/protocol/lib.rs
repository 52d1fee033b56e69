//! The client protocols: HTTP/1, HTTP/2, gRPC and WebSocket.
//!
//! Owns: each client connection's state, from bytes to requests and back.
//! Always true: hostile input causes errors, never panics, and every buffer is bounded.
//! Not here: RPC handlers (`clients`), and sockets (`platform`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `wire/` | wire formats: `protobuf`, `hpack`, `h2`, `grpc`, `http1`, `websocket` and `dns`; `client` calls other gRPC servers | message semantics |
//! | `session/` | one client connection: decodes requests and encodes responses | RPC handlers |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | Cancelling a call at the client's deadline | `expire_request` in `session/rpc.rs`; `session/json.rs` for JSON over HTTP/1 |
//! | Per-client memory accounting | `wire/h2/account.rs` |
//! | Disconnecting abusive clients | `wire/h2/guard.rs` |
//! | Pinging idle clients, and closing unresponsive connections | `handle_timeout` in `wire/h2/connection.rs`; `wire/h2/guard.rs` penalizes excessive client pings |
//! | The concurrent stream limit | `open` in `wire/h2/connection/receive.rs` |
//! | Detecting HTTP/1 or HTTP/2 | `detect_protocol` in `session/mod.rs`; `session/http1.rs` serves HTTP/1 |
//! | Reading and sending HTTP/2 frames, and stream scheduling | `wire/h2/connection/receive.rs`, `wire/h2/send.rs` |
//! | Parsing request headers, and recognizing repeated header blocks | `wire/grpc/head.rs`; `wire/hpack/outline.rs` compares the blocks |
//! | gRPC message framing and compression | `wire/grpc/message.rs`, `wire/grpc/gzip.rs` |
//! | Flow control windows for large messages | `session/rpc/long.rs` |
//! | Trace spans and their export | `wire/otlp.rs`, `edge/member/traces/` |
#![deny(unsafe_code)]

pub mod session;
pub mod wire;
