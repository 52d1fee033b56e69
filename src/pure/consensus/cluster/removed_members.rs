//! The members that were removed from the cluster.

/// Replicated state beside the list of members. It is part of checkpoints and snapshots, and is taken over
/// by imports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovedMembers {
    /// Ids of removed members, which must not be used again.
    pub ids: Vec<u64>,
}
