//! `etchd-bench`, a benchmark tool for etcd-compatible servers, and shared code for etchd's microbenchmarks.
//!
//! The modules, in order from the command line to the report:
//!
//! | module | responsibility |
//! |---|---|
//! | `cli` | command-line parsing |
//! | `scenario` | the TOML file that defines a workload |
//! | `control` | the client for setup and verification: authenticates, queries versions and reads keys |
//! | `footprint` | protects foreign keys from a scenario, and says how to remove the scenario's own keys |
//! | `run` | sequences a run, and builds the report from the threads' records |
//! | `load` | schedules each thread's requests and records the responses, without sockets or clocks |
//! | `threads` | the sockets, timers and threads that perform I/O for `load` |
//! | `wire` | multiplexed gRPC over HTTP/2, and JSON over HTTP/1.1 for the gateway |
//! | `checks` | verifies that acknowledged writes survived and that reads were correct |
//! | `timeline` | runs fault injection commands during the load |
//! | `cost`, `metrics`, `disk` | server resource usage, server metrics and raw disk latency |
//! | `search`, `compare` | repeated runs that find the highest rate within a latency target, or compare servers |
//! | `suite` | starts servers and runs a fixed set of benchmarks against each |
//! | `costs` | starts two servers and times every operation on both |
//! | `stub` | a server with a known response time, for checking the tool's accuracy |
//! | `system` | system calls that the standard library lacks |
//! | `benchmark` | the subcommands compatible with etcd's `benchmark` |
//! | `report` | the result type and its output formats |
//!
//! `in_process` supports the microbenchmarks.

pub mod benchmark;
pub mod checks;
pub mod cli;
pub mod compare;
pub mod control;
pub mod cost;
pub mod costs;
pub mod disk;
pub mod footprint;
pub mod in_process;
pub mod load;
pub mod metrics;
pub mod report;
pub mod run;
pub mod scenario;
pub mod search;
pub mod stub;
pub mod suite;
pub mod system;
pub mod threads;
pub mod timeline;
pub mod wire;
