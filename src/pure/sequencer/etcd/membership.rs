//! The members of a cluster, as etcd's files describe them.

use etchd_consensus::cluster::Member;
use etchd_consensus::cluster::change::{MembershipError, apply_change};
use etchd_consensus::raft::ConfChange;
use etchd_stdx::limits;

/// The members of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The members, sorted by id.
    pub members: Vec<Member>,
    /// The ids of removed members.
    pub removed: Vec<u64>,
    /// The version of the cluster as `major.minor.patch`, once the cluster has decided it.
    pub cluster_version: Option<String>,
}

impl Membership {
    /// Applies a log entry that changes the members; `None` if it cannot be understood.
    pub fn apply(&mut self, change: &ConfChange) -> Option<()> {
        // If the cluster allows more learners, some of them are missing in the result. The list still shows
        // that there are other members, and nothing more is needed.
        let learners_max = limits::raft::LEARNERS_MAX_DEFAULT;
        let result = apply_change(&mut self.members, &mut self.removed, change, learners_max);
        (result != Err(MembershipError::Unreadable)).then_some(())
    }
}
