//! The deterministic simulator and its checkers. Only tests use this crate.
//!
//! Owns: the simulated disk, network, clock and clients, the observed history, the model, the checkers and
//! the injected bugs.
//! Takes: a seed. Gives: violations, and a hash of the run's trace.
//! Always true: the same seed reproduces the same run, bit for bit. The member under test runs the same event
//! loop as the released server.
//! Not here: any shipped code.
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `model.rs`, `history.rs` | the reference model for responses, and a run's observed history | |
//! | `injected_bug.rs` | the injected bugs, each with the checker that must catch it | |
//! | `world/` | one simulation: time, network, machines and clients | checking correctness |
//! | `backups/` | simulates `etchd-backup` against models of clusters and backup storage, with its own checker | |
//! | `checkers/` | the properties checked in every run; `histories` shows that each checker can both pass and fail | generating runs |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | Injected faults | `world/plan.rs`; `world/outages.rs` has unreachable hosts and low-bandwidth links, `world/conditions.rs` run-wide conditions, `world/flags.rs` flags, and `world/errands.rs` operator actions |
//! | Properties checked in each run | `checkers/`, one file per kind |

pub mod backups;
pub mod checkers;
pub mod history;
pub mod injected_bug;
pub mod model;
pub mod world;
