//! The etchd sources that share memory between threads. Their crate names are aliases for this crate.
#![allow(dead_code, unused_imports, reason = "etchd uses what is not used here")]

extern crate self as etchd_stdx;

#[path = "../../src/stdx/lib.rs"]
mod stdx;
#[path = "../../src/pure/store/lib.rs"]
mod store;

pub use crate::stdx::*;
pub use crate::store::*;

#[path = "../../src/edge/member/shard"]
pub mod shard {
    pub mod slot;

    #[cfg(all(test, etchd_loom))]
    mod loom {
        mod tests;
    }
}
