//! Leases: their replicated state, and the deadlines that only the leader keeps.
//!
//! Owns: the lease table (replicated, a part of the view) and the deadlines (only on the leader).
//! Takes: grants, revokes and attachments from `apply`, and times from `node`.
//! Gives: leases, the keys that are attached to them, and the leases that are due.
//! Always true: a key is attached to at most one lease. The table never depends on a clock.
//! Not here: deleting the keys of a revoked lease (`apply`), and proposing the revoke (`node`).

mod deadlines;
mod pauses;
mod table;

pub use deadlines::{CHECKPOINT_INTERVAL, LeaseDeadlines, RenewalResult};
pub use table::{AttachedKey, Lease, LeaseTable, digest_of};
