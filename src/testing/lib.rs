//! The simulated world, and the checkers that judge a run in it. Only tests use this crate.
//!
//! Owns: the disk, the network, the clock and the clients of a run, the record of what was seen, the model,
//! the checkers and the injected bugs.
//! Takes: a seed. Gives: violations, and the hash of the run's trace.
//! Always true: the same seed gives the same run, bit for bit. The member under test runs the same event loop
//! as the released server.
//! Not here: anything that is shipped.
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `model.rs`, `history.rs` | the model that answers are compared with, and the record of what a run has seen | |
//! | `injected_bug.rs` | the bugs that are injected, each with the checker that has to find it | |
//! | `world/` | one run of the simulator: its time, network, machines and clients | who is right |
//! | `backups/` | runs of `etchd-backup` beside models of clusters and of a place, with their checker | |
//! | `checkers/` | the promises that each run is judged by; `histories` shows that each checker can pass and fail | how a run came about |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | Which faults does the simulator cause? | `world/plan.rs`; `world/outages.rs` has silent machines and narrow links, `world/conditions.rs` what lasts for a whole run, `world/flags.rs` the flags, and `world/errands.rs` the calls of operators |
//! | Which promises does it check in each run? | `checkers/`, one file for each kind |

pub mod backups;
pub mod checkers;
pub mod history;
pub mod injected_bug;
pub mod model;
pub mod world;
