//! `etchd-bench`, the benchmark tool for servers that speak etcd's API, and what the benches of etchd's own
//! parts share.
//!
//! The way of a run, from the command line to the result:
//!
//! | module | job |
//! |---|---|
//! | `cli` | the command line |
//! | `scenario` | the text file that says what is measured |
//! | `control` | what one careful client does before and after: log in, ask for versions, read keys |
//! | `footprint` | where a scenario must not write, and how its keys are removed |
//! | `run` | the order of a run, and the report that is made of what the threads have recorded |
//! | `load` | decides what a thread sends when, and records the answers, without sockets and clocks |
//! | `threads` | sockets, timers and threads, which move the bytes of `load` |
//! | `wire` | gRPC over HTTP/2 with many calls at once, and JSON over HTTP/1.1 for the gateway |
//! | `checks` | whether acknowledged writes are there at the end, and whether reads were right |
//! | `timeline` | commands that run while requests are sent |
//! | `cost`, `metrics`, `disk` | what the servers' processes need, what they count, and how fast the disk is by itself |
//! | `search`, `compare` | many runs: the highest rate that keeps a promise, and servers side by side |
//! | `suite` | starts servers itself, and measures a fixed set of figures of each |
//! | `stub` | a server whose answers take a known time, with which the tool checks itself |
//! | `system` | system calls that the standard library does not have |
//! | `benchmark` | the subcommands of etcd's own `benchmark` |
//! | `report` | the one type of the result, and what is made of it |
//!
//! `in_process` belongs to the benches of etchd's own parts.

pub mod benchmark;
pub mod checks;
pub mod cli;
pub mod compare;
pub mod control;
pub mod cost;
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
