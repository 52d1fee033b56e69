//! The meaning of etcd's client API: its RPCs, typed requests, validation, statuses, log payloads
//! and responses.
//!
//! Owns: nothing that outlives a request. The module turns message bytes into typed requests, and results into
//! statuses and response bytes.
//! Always true: requests are checked in etcd's order, and errors have etcd's codes and texts.
//! Not here: connections, storage.

pub mod availability;
pub mod canonical;
pub mod codec;
pub mod cost;
pub mod key_value;
pub mod log_payload;
pub mod login;
pub mod requests;
pub mod responses;
pub mod rpcs;
pub mod schema;
pub mod status;
pub mod validate;
