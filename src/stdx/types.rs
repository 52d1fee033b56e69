//! Numbers of etcd and Raft that have types of their own.

/// A main revision of the key space. It is 1 in an empty key space and grows by 1 with each request that
/// changes something. Zero and negative values occur only in requests, where they mean the current revision.
pub type Revision = i64;

/// The id of a lease; 0 means that there is no lease.
pub type LeaseId = i64;

/// The position of an entry in the Raft log. The first entry has 1, and 0 means that there is no entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogIndex(pub u64);

/// A Raft term; 0 before the first election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

impl LogIndex {
    /// The index after this one.
    #[inline]
    pub fn next(self) -> LogIndex {
        LogIndex(self.0.checked_add(1).expect("the log ends before 2^64"))
    }
}
