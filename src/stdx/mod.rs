//! General tools that the standard library lacks. They depend on nothing else in this crate.
//!
//! Owns: generic containers, the seeded random generator, and the types for time and work.
//! Always true: the code is deterministic, and uses no clock, no entropy and no I/O.
//! Not here: anything that knows etcd.

pub mod append;
pub mod cow;
pub mod crc;
pub mod flipped;
pub mod histogram;
pub mod pool;
pub mod prefetch;
pub mod prng;
#[cfg(any(test, feature = "testing"))]
pub mod simulated_disk;
pub mod slab;
pub mod sync;
pub mod time;
pub mod turns;
pub mod varint;
pub mod work;
pub mod workers;
