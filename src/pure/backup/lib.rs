//! The decisions of `etchd-backup`: what a run stores, what can be restored, and the state at a revision.
//!
//! Owns: the format of a backup, which `schema/backup.md` describes.
//! Always true: a chain has one unbroken history of one cluster, and no object ends inside a revision.
//! Not here: connections, places, compression and encryption (`edge/backup/`).
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `names.rs` | the names of chains and objects | |
//! | `changes.rs` | the contents of an object of changes | |
//! | `run/` | the state machine of `etchd-backup run` | its threads |
//! | `clock.rs` | the steady clock of a run, and what a time means after the clock of the machine was set | |
//! | `catalogue.rs` | what the names in a place say: spans, gaps, and the objects that a restore needs | whether an object can be read |
//! | `table.rs` | the keys at one revision, and a snapshot of them | |
//! | `ttls.rs` | which TTL a restored lease gets | when a run asks for it |
//! | `replay.rs` | the state that the objects of one chain give | how objects are fetched |
//! | `lineage.rs` | whether two chains share a history | what each command does about it |
//! | `choice.rs` | which chain gives the state at a point, or why none may be chosen | the texts for the user |
//! | `retention.rs` | what has expired, and which last states stay | |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | When does a new chain begin? | `run/chain.rs`, `run/recent.rs` |
//! | When is a base taken, and why is it not stored at once? | `run/bases.rs` |
//! | Which time does a revision get? | `run/chain.rs` |
//! | How does a run notice that the place has lost an object? | `run/inventory.rs` |
//! | When does a watch ask for fragments? | `run/watching.rs` |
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
