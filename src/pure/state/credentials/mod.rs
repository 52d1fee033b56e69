//! Passwords and tokens, with which clients prove who they are.
//!
//! Owns: the simple tokens of this member, and the queue of jobs that take too long for a thread that serves
//! clients (hashing a password takes 50 ms).
//! Always true: a password or token is never printed, and never written to the log.
//! Not here: the users and their permissions (`pure/state/auth`), and the threads that run the jobs
//! (`edge/platform/reactor/credentials`).

mod jobs;
pub mod jwt;
pub mod password;
pub mod pem;
mod queue;
mod saved;
mod simple;

pub use jobs::{CredentialJob, CredentialResult, TOO_MANY_JOBS};
pub use queue::JobQueue;
pub use saved::{SavedToken, SavedTokens, fingerprint};
pub use simple::{SimpleTokens, TokenTable, USE_REPORTED_AFTER};
