//! The two implementations of `Io` for a real machine, and the choice between them.
//!
//! Owns: rings, epoll instances, and the threads that work for them.
//! Always true: both give the same completions for the same calls, which `tests` checks for each.
//! Not here: the trait itself (`io`).

pub(crate) mod credentials;
pub mod epoll;
pub mod fetches;
pub mod host;
pub mod pick;
pub mod ring;
#[cfg(test)]
mod tests;
mod wake;
