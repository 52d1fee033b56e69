//! Tests of the built server as a separate process: it is killed or stopped, and its disk fills up, disappears, is
//! corrupted or loses power.
//!
//!     cargo test --test crash
//!     ETCHD_TEST_IO=contained cargo test --test crash
//!
//! The second command runs every server under a seccomp filter like that of container runtimes, which forbids
//! io_uring. The values `uring` and `epoll` are passed on as `--io`.
//!
//! Some tests need root and a loop device, because they create their own file system. Without these they report
//! that they were skipped.

#![allow(clippy::disallowed_methods, reason = "a test outside of the server has a clock of its own")]

mod crash {
    pub(crate) mod client;
    pub(crate) mod load;
    pub(crate) mod server;
    pub(crate) mod system;

    mod cores;
    mod corruption;
    mod disk;
    mod edges;
    mod failover;
    mod fault;
    mod first_steps;
    mod kill;
    mod leases;
    mod limited;
    mod mapped;
    mod member;
    mod memory;
    mod options;
    mod power;
    mod reads;
    mod rejections;
    mod released;
    mod start;
    mod stop;
    mod waiting;
}
