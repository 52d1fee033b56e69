//! The members of a cluster, as etcd's files describe them.
//!
//! etcd has up to three lists: one in its database, one in its Raft snapshots, and Raft's own configuration.
//! Only the last one is always right about who belongs to the cluster and who votes. etchd has one list, from
//! which it derives that configuration.

use etchd_consensus::cluster::Member;
use etchd_consensus::cluster::change::{MembershipError, apply_change};
use etchd_consensus::raft::{ConfChange, ConfChangeKind, ConfState, MemberId};
use etchd_stdx::limits;

/// The members of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdMembership {
    /// The members, sorted by id.
    pub members: Vec<Member>,
    /// The ids of removed members.
    pub removed: Vec<u64>,
    /// The version of the cluster as `major.minor.patch`, once the cluster has decided it.
    pub cluster_version: Option<String>,
}

impl EtcdMembership {
    /// Applies a configuration change; `None` if it cannot be decoded.
    pub fn apply(&mut self, change: &ConfChange) -> Option<()> {
        // etcd 3.5 only has the default limit. Later releases store their members in the database, and etchd
        // reapplies the entries after it with its own flag.
        let learners_max = limits::raft::LEARNERS_MAX_DEFAULT;
        let result = apply_change(&mut self.members, &mut self.removed, change, learners_max);
        (result != Err(MembershipError::Unreadable)).then_some(())
    }

    /// Corrects the member list to match Raft's configuration on who is a member and who votes. A member that only
    /// Raft knows gets no name and no URL.
    pub fn correct(&mut self, conf_state: &ConfState) {
        let corrected = |id: &MemberId| {
            let listed = self.members.iter().find(|member| member.id == id.0).cloned().unwrap_or_default();
            Member { id: id.0, is_learner: !conf_state.voters.contains(id), ..listed }
        };
        self.members = conf_state.voters.iter().chain(&conf_state.learners).map(corrected).collect();
        self.members.sort_unstable_by_key(|member| member.id);
        self.removed.retain(|id| !conf_state.contains(MemberId(*id)));
    }

    /// Returns `conf_state` with `change` applied, unless etcd rejected the change. Call it after `apply`, because
    /// a rejection is detected by comparing the change with the member list.
    pub fn replay(&self, mut conf_state: ConfState, change: &ConfChange) -> ConfState {
        let id = change.member;
        let is_listed = self.members.iter().any(|member| member.id == id.0);
        match change.kind {
            ConfChangeKind::RemoveNode if !is_listed => {
                conf_state.voters.retain(|voter| *voter != id);
                conf_state.learners.retain(|learner| *learner != id);
            }
            ConfChangeKind::AddLearnerNode if is_listed && !conf_state.contains(id) => {
                conf_state.learners.push(id)
            }
            ConfChangeKind::AddNode if is_listed && !conf_state.voters.contains(&id) => {
                conf_state.learners.retain(|learner| *learner != id);
                conf_state.voters.push(id);
            }
            _ => {}
        }
        conf_state
    }
}
