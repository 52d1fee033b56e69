//! Has the other members confirm a list of members that may be wrong.
//!
//! Releases up to 4ca0951 took the list from the database in a snapshot, where etcd 3.5 has promoted voters as learners. Such a
//! member counts too few votes for a majority, and nothing in its own data shows that.
//!
//! Always true: until its list is confirmed, a member only follows. It stands for no election and serves no client.
//! Not here: which data directories have such a list (`member::server`).

use std::collections::{BTreeMap, BTreeSet};

use super::core::Core;
use super::effects::Effect;
use super::fatal_error::FatalError;
use super::messages::Asker;
use super::reports::Report;
use super::startup::Startup;
use super::versions;
use etchd_consensus::cluster::Member;
use etchd_consensus::peers::Question;
use etchd_consensus::raft::MemberId;
use etchd_stdx::time::Monotonic;

/// A member that has caught up gets so many election timeouts to apply a change that another one has applied just before it.
const PATIENCE_ELECTIONS: u32 = 5;

/// The questions to the other members, and their answers.
#[derive(Default)]
pub(super) struct ListCheck {
    /// When the first questions were asked.
    began: Option<Monotonic>,
    ask_at: Option<Monotonic>,
    awaited: BTreeSet<MemberId>,
    /// The voters in the last list of each member that has answered.
    told: BTreeMap<MemberId, Vec<MemberId>>,
    has_reported: bool,
    /// Since when the lists differ although this member has caught up.
    differs_since: Option<Monotonic>,
}

impl ListCheck {
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.ask_at
    }

    /// Handles the list of another member, or the failure to ask for it.
    pub(super) fn handle_list(&mut self, member: MemberId, list: Option<Vec<Member>>) {
        self.awaited.remove(&member);
        if let Some(list) = list {
            let voters = list.iter().filter(|listed| !listed.is_learner).map(|listed| MemberId(listed.id));
            self.told.insert(member, voters.collect());
        }
    }

    /// Judges the answers so far, and asks again when that is due.
    pub(super) fn turn(&mut self, core: &mut Core) {
        let is_replaying = self.began.is_none() && core.applied < core.raft.committed();
        if !core.raft.doubts_members() || is_replaying {
            return;
        }
        if self.began.is_some() && self.judge(core) {
            self.ask_at = None;
            core.raft.trust_members();
            return versions::check_own(core);
        }
        if self.ask_at.is_some_and(|at| at > core.now) {
            return;
        }
        self.began.get_or_insert(core.now);
        self.ask_at = Some(core.now + core.config.heartbeat);
        let others: Vec<MemberId> = others(core).filter(|member| self.awaited.insert(*member)).collect();
        let ask = |member| Effect::Ask { member, asker: Asker::ListCheck, question: Question::Members };
        core.effects.extend(others.into_iter().map(ask));
    }

    /// Returns true if this member may go on with its list.
    fn judge(&mut self, core: &mut Core) -> bool {
        let election = core.config.election_timeout;
        let Some((teller, voter)) = self.unknown_vote(core) else {
            self.differs_since = None;
            // A member that answers late could be the only one with the right list.
            let has_waited =
                self.awaited.is_empty() || self.began.is_some_and(|at| core.now.since(at) >= election);
            let agreeing = 1 + others(core).filter(|member| self.told.contains_key(member)).count();
            // Half of all members overlap with every majority, even if all learners have a vote. So a single voter can start
            // without its one learner.
            core.has_confirmed_members = 2 * agreeing > core.members().len();
            return has_waited && 2 * agreeing >= core.members().len();
        };
        if !std::mem::replace(&mut self.has_reported, true) {
            core.report(Report::UnknownVote { teller, voter });
        }
        // Before its own entry is applied, this member may only lack the entry that gave the vote.
        if core.startup == Startup::Ready {
            let since = *self.differs_since.get_or_insert(core.now);
            if core.now.since(since) >= PATIENCE_ELECTIONS * election {
                core.fatal_error = Some(FatalError::UnknownVote { teller, voter });
            }
        }
        false
    }

    /// A member, and a voter in its list that this member takes for a learner or does not know.
    fn unknown_vote(&self, core: &Core) -> Option<(MemberId, MemberId)> {
        let (own, removed) = (&core.raft.conf_state().voters, core.removed_members());
        let is_unknown = |voter: &&MemberId| !own.contains(voter) && !removed.contains(voter);
        self.told.iter().find_map(|(teller, voters)| Some((*teller, *voters.iter().find(is_unknown)?)))
    }
}

fn others(core: &Core) -> impl Iterator<Item = MemberId> {
    core.members().iter().map(|member| MemberId(member.id)).filter(|id| *id != core.own_id())
}
