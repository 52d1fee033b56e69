//! The services Lock and Election, in which clients compete with keys under one prefix. The oldest key wins.
//!
//! Owns: the state and the steps of calls that compete or observe, and the lines in which they wait.
//! Always true: a client is told that it has won only while its key exists, and no older one does.
//! Not here: the calls as such (`calls`), and the watches by which they are woken (`watch`).
//!
//! | file | owns |
//! |---|---|
//! | `lock`, `election` | the requests and answers of each service |
//! | `contest` | the transactions that both propose |
//! | `contender`, `observer` | the state of a call that competes, and of one that observes |
//! | `steps` | how a contender enters, waits, is woken and wins |
//! | `waiting_lines` | the key ahead of each waiter |
//! | `withdrawal` | what becomes of a key whose client has gone |

pub(crate) mod contender;
pub(crate) mod contest;
pub(crate) mod election;
pub(crate) mod lock;
pub(crate) mod observer;
pub(crate) mod steps;
pub(crate) mod waiting_lines;
pub(crate) mod withdrawal;
