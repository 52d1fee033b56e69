//! The Lock and Election services, in which clients compete with keys under one prefix. The oldest key wins.
//!
//! Owns: the state and the steps of calls that compete or observe, and the lines in which they wait.
//! Always true: a client gets a success response only while its key exists, and no older one does.
//! Not here: the call table (`calls`), and the watches that wake calls (`watch`).
//!
//! | file | owns |
//! |---|---|
//! | `lock`, `election` | the requests and responses of each service |
//! | `contest` | the transactions that both propose |
//! | `contender`, `observer` | the state of a call that competes, and of one that observes |
//! | `steps` | how a contender enters, waits, is woken and wins |
//! | `waiting_lines` | the key ahead of each waiter |
//! | `withdrawal` | the clean-up of a key whose client has left |

pub(crate) mod contender;
pub(crate) mod contest;
pub(crate) mod election;
pub(crate) mod lock;
pub(crate) mod observer;
pub(crate) mod steps;
pub(crate) mod waiting_lines;
pub(crate) mod withdrawal;
