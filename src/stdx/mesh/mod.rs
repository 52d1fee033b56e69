//! Communication between cores: bounded mailboxes, one published pointer, and notices for sleeping loops.
//!
//! Owns: the ring buffers, the published value, the epoch slots, and the sleep states. Takes and gives: owned
//! values.
//! Always true: a mailbox has one sender and one receiver. A published value never changes. Retired memory is
//! dropped only when every reader has left the epoch in which it was retired.
//! Not here: what is sent, and how a thread sleeps.

mod mailbox;
mod published;
mod sleep;

#[cfg(all(test, etchd_loom))]
mod loom {
    mod tests;
}

pub use mailbox::{MailboxReceiver, MailboxSender, mailbox};
pub use published::{EpochGuard, EpochReader, Publisher, published};
pub use sleep::{SleepState, notice};
