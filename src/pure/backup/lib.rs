//! The decisions of `etchd-backup`: what a run stores, what can be restored, and the state at a revision.
//!
//! Owns: the format of a backup, which `schema/backup.md` describes.
//! Always true: a chain has one unbroken history of one cluster, and no object ends inside a revision.
//! Not here: connections, places, compression and encryption (`edge/backup/`).
//!
//! | room | what it does | what is elsewhere |
//! |---|---|---|
//! | `names.rs` | the names of chains and objects | |
//! | `changes.rs` | the contents of an object of changes | |
//! | `run/` | the state machine of `etchd-backup run` | its threads |
//! | `catalogue.rs` | what the names in a place say: spans, holes, the objects that a restore needs, and those that have expired | whether an object can be read |
//! | `table.rs` | the keys at one revision, and a snapshot of them | |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | When does a new chain begin? | `run/chain.rs`, `run/recent.rs` |
//! | When is a base taken, and why is it not stored at once? | `run/bases.rs` |
//! | Which time does a revision get? | `run/chain.rs` |
#![deny(unsafe_code)]

pub mod catalogue;
pub mod changes;
pub mod names;
pub mod run;
pub mod table;
