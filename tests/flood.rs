//! Hostile clients against the built server. They send a million frames or more, while the server's memory
//! must not grow and another client must be served.
//!
//!     cargo test --test flood

#![allow(clippy::disallowed_methods, reason = "a test outside of the server has a clock of its own")]

/// The server process, the client and the temporary files of the crash tests.
#[allow(dead_code, reason = "the crash tests use the rest")]
#[path = "crash"]
mod crash {
    pub(crate) mod client;
    pub(crate) mod server;
    pub(crate) mod system;
}

mod flood {
    pub(crate) mod hostile;

    mod connections;
    mod frames;
    mod heads;
    mod lists;
    mod requests;
    mod windows;
}
