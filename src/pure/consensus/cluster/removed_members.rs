//! The members that were removed from the cluster.

/// Replicated state next to the member list. Checkpoints and snapshots include it, and imports preserve it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovedMembers {
    /// Ids of removed members, which must not be used again.
    pub ids: Vec<u64>,
}
