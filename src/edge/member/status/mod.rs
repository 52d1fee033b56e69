//! The server's status: metrics, and the HTTP/1 health and version endpoints.
//!
//! Owns: metric names and help texts, and the responses for the HTTP/1 paths that are not RPCs.
//! Always true: a metric that etcd has keeps its name, type and labels.
//! Not here: connections, and the counters themselves.

pub mod debug;
pub mod http;
pub mod metrics;
