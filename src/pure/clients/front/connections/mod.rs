//! The connections of the shard.
//!
//! Owns: the connections, their timers, and the queues of connections that have something to send.
//! Takes: connections that open, change and close. Gives: what the event loop must do for each of them.
//! Always true: a connection is in each queue at most once.
//! Not here: whose events are next (`schedule`), what requests do (`services`), and HTTP framing
//! (`pure/protocol/session`).

pub(crate) mod connection;
pub(crate) mod long_responses;
pub(crate) mod output;
pub(crate) mod registry;
pub(crate) mod watch_holding;
