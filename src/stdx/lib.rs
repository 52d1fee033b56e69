//! The base of all other crates: standard library extensions, limits and numeric types.
//!
//! Owns: generic containers, the seeded PRNG, and the primitives for sharing data between threads.
//! Always true: the code is deterministic, and uses neither a clock nor entropy.
//! Not here: any etcd behaviour.
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `limits.rs` | queue and request limits, each with its unit, rationale, and behaviour when exceeded | tuning constants local to one file |
//! | `slab.rs`, `cow.rs`, `turns.rs`, `histogram.rs` | containers: a slab, a copy-on-write map, round-robin queues and a histogram | |
//! | `append.rs`, `pool.rs` | append-only buffers with concurrent readers, and a pool for small values | page allocation |
//! | `orphans.rs` | counts the buffers that only readers keep alive | identifying those readers |
//! | `fetch.rs` | buffer ranges backed by mapped files, and waiting for them | the files and the fetch threads |
//! | `crc.rs`, `flipped.rs`, `varint.rs`, `prefetch.rs` | checksums of short inputs, locating a bit flip, short varints, and CPU prefetch hints | |
//! | `time.rs`, `work.rs`, `prng.rs` | types for time and work budgets, and a seeded PRNG | the clock |
//! | `workers.rs`, `sync.rs` | parallel work, and atomics that the model checker can replace | |
//! | `simulated_disk.rs`, `skip.rs`, `generated_docs.rs` | test support: a disk that loses power, skip reporting, timing assertions, and the check of generated manual pages | |
//! | `text.rs` | terminal text: wrapping at 80 columns, and escaping control characters | |
//! | `percent.rs` | percent-decoding | |
//! | `types.rs` | numeric types: revision, term, log index and lease ID | |
//! | `mesh/` | mailboxes, view publication, and epoch-based reclamation | message contents |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | Size limits | `limits.rs` |

pub mod append;
pub mod cow;
pub mod crc;
pub mod fetch;
pub mod flipped;
#[cfg(any(test, feature = "internals"))]
pub mod generated_docs;
pub mod histogram;
// `tests/unused` allows unused items in the containers, but not in the modules with this attribute.
#[warn(dead_code)]
pub mod limits;
#[warn(dead_code)]
pub mod mesh;
pub mod orphans;
pub mod percent;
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
