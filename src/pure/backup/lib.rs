//! The logic of `etchd-backup`: what to store, what can be restored, and the state at a revision.
//!
//! Owns: the backup format, specified in `schema/backup.md`.
//! Always true: a chain holds one contiguous history of one cluster, and no revision is split across objects.
//! Not here: connections, backup storage, compression and encryption (`edge/backup/`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `names.rs` | chain and object names | |
//! | `changes.rs` | the contents of a change object | |
//! | `run/` | the `etchd-backup run` state machine | its threads |
//! | `clock.rs` | the backup process's monotonic clock, and interpreting times after a system clock step | |
//! | `catalogue.rs` | derives restorable ranges, gaps, and the objects that a restore needs from object names | whether an object is readable |
//! | `table.rs` | the keys at one revision, and a snapshot of them | |
//! | `ttls.rs` | the TTLs of restored leases | when they are queried |
//! | `users.rs` | whether a restored state has the users and roles of its time | when they are queried |
//! | `replay.rs` | rebuilds the state from one chain's objects | fetching objects |
//! | `lineage.rs` | whether two chains share a history | how each subcommand reacts |
//! | `choice.rs` | selects the chain for a restore point, or explains why none qualifies | user-facing messages |
//! | `retention.rs` | what has expired, and which final states are kept | |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | When a new chain starts | `run/chain.rs`, `run/recent.rs` |
//! | When a base snapshot is taken, and why its upload is deferred | `run/bases.rs` |
//! | Assigning timestamps to revisions | `run/chain.rs` |
//! | Detecting objects lost from backup storage | `run/inventory.rs` |
//! | When a watch requests fragments | `run/watching.rs` |
#![deny(unsafe_code)]

pub mod catalogue;
pub mod changes;
pub mod choice;
pub mod clock;
pub mod lineage;
pub mod names;
pub mod replay;
pub mod retention;
pub mod run;
pub mod table;
pub(crate) mod ttls;
pub mod users;
