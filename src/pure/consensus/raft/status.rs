//! A member's view of its Raft group, for debugging.

use raft::{ProgressState, StateRole};

use super::core::Raft;

/// The state of Raft at one member. Ids are 0 if there is no such member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The id of this member.
    pub member: u64,
    /// The current term.
    pub term: u64,
    /// The member that this one voted for in the current term.
    pub vote: u64,
    /// The last committed entry.
    pub committed: u64,
    /// The leader.
    pub leader: u64,
    /// The role, by etcd's name for it.
    pub role: &'static str,
    /// The last applied entry.
    pub applied: u64,
    /// The leader's progress for each member, itself included, sorted by id. Empty on other members.
    pub progress: Vec<MemberProgress>,
    /// The target of the leadership transfer in progress.
    pub transferee: u64,
}

/// The leader's view of a member's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    /// The id of the member.
    pub member: u64,
    /// The last entry that the member is known to have.
    pub matched: u64,
    /// The next entry for the member.
    pub next: u64,
    /// The replication state, by etcd's name for it.
    pub state: &'static str,
}

impl Raft {
    /// Returns the current state.
    pub fn status(&self) -> RaftStatus {
        let engine = &self.engine;
        let members = engine.prs().iter().filter(|_| self.leads());
        let mut progress: Vec<MemberProgress> = members
            .map(|(id, progress)| MemberProgress {
                member: *id,
                matched: progress.matched,
                next: progress.next_idx,
                state: match progress.state {
                    ProgressState::Probe => "StateProbe",
                    ProgressState::Replicate => "StateReplicate",
                    ProgressState::Snapshot => "StateSnapshot",
                },
            })
            .collect();
        progress.sort_unstable_by_key(|progress| progress.member);
        RaftStatus {
            member: engine.id,
            term: engine.term,
            vote: engine.vote,
            committed: self.committed().0,
            leader: engine.leader_id,
            role: match engine.state {
                StateRole::Follower => "StateFollower",
                StateRole::Candidate => "StateCandidate",
                StateRole::Leader => "StateLeader",
                StateRole::PreCandidate => "StatePreCandidate",
            },
            applied: self.applied().0,
            progress,
            transferee: engine.lead_transferee.unwrap_or_default(),
        }
    }
}
