//! What the server shows of its state: metrics, and answers to HTTP/1 requests about its health and version.
//!
//! Owns: the names and texts of metrics, and the answers for the HTTP/1 paths that are not RPCs.
//! Always true: a metric that etcd has keeps its name, type and labels.
//! Not here: connections, and the counters themselves.

pub mod debug;
pub mod http;
pub mod metrics;
