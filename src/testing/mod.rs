//! The simulated world, and the checkers that judge a run in it. This module is compiled for tests only.
//!
//! Owns: the disk, the network, the clock and the clients of a run, the record of what was seen, the model,
//! the checkers and the injected bugs.
//! Takes: a seed. Gives: violations, and the hash of the run's trace.
//! Always true: the same seed gives the same run, bit for bit. The member under test runs the same event loop
//! as the released server.
//! Not here: anything that is shipped.

pub mod checkers;
pub mod history;
pub mod injected_bug;
pub mod model;
pub mod world;
