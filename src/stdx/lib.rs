//! What all other crates build on: tools that the standard library lacks, the bounds, and the number types.
//!
//! Owns: generic containers, the seeded random generator, and the ways in which threads share data.
//! Always true: the code is deterministic, and uses no clock and no entropy.
//! Not here: any behaviour of etcd.
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `limits.rs` | has the bounds of queues and requests, each with its unit, its reason, and what happens beyond it | numbers that only tune one file |
//! | `slab.rs`, `cow.rs`, `turns.rs`, `histogram.rs` | containers: values by key, a copy-on-write map, queues that take turns, a histogram | |
//! | `append.rs`, `pool.rs` | memory: buffers that are read while they grow, and a pool for small values | where the pages come from |
//! | `orphans.rs` | counts the buffers that only readers keep alive | which reader does |
//! | `fetch.rs` | the parts of buffers that lie in mapped files, and the wait for them | the files, and the threads that read them |
//! | `crc.rs`, `flipped.rs`, `varint.rs`, `prefetch.rs` | checksums of short inputs, the search for a flipped bit, short varints, and hints for the processor's cache | |
//! | `time.rs`, `work.rs`, `prng.rs` | types for time and for slices of work, and a seeded random generator | the clock |
//! | `workers.rs`, `sync.rs` | work that is spread over threads, and atomics that the model checker can replace | |
//! | `simulated_disk.rs`, `skip.rs` | for tests: a disk that loses power, the report that a test can't run, and verdicts on durations | |
//! | `text.rs` | text for terminals: lines of 80 columns, and escapes for control characters | |
//! | `types.rs` | the number types: revision, term, log index, lease id | |
//! | `mesh/` | the mailboxes, the published view, and the epochs that say when old memory can go | what is sent |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | How large may something be? | `limits.rs` |

pub mod append;
pub mod cow;
pub mod crc;
pub mod fetch;
pub mod flipped;
#[cfg(any(test, feature = "internals"))]
pub mod generated_docs;
pub mod histogram;
// `tests/unused` lets the containers have what nobody uses, but not the modules that are marked like this.
#[warn(dead_code)]
pub mod limits;
#[warn(dead_code)]
pub mod mesh;
pub mod orphans;
pub mod pool;
pub mod prefetch;
pub mod prng;
#[cfg(any(test, feature = "testing"))]
pub mod simulated_disk;
#[cfg(any(test, feature = "internals"))]
pub mod skip;
pub mod slab;
pub mod sync;
pub mod text;
pub mod time;
pub mod turns;
#[warn(dead_code)]
pub mod types;
pub mod varint;
pub mod work;
pub mod workers;
