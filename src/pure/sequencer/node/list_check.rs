//! Verifies a possibly wrong member list against the other members' lists.
//!
//! Releases up to 0.4 took the list from a snapshot's database, in which etcd 3.5 still lists promoted voters as
//! learners. Such a member computes too small a quorum, and nothing in its own data shows that.
//!
//! Always true: a member does not start to lead or serve while another one contradicts its list, or while two of
//! its learners have not responded. One unknown voter does no harm, because the majorities of the two lists
//! overlap. So it proceeds without one learner, keeps querying that one until it responds, and exits if it turns
//! out to be a voter.
//! Not here: which data directories have such a list (`member::server`).

use std::collections::{BTreeMap, BTreeSet};

use super::core::SharedNodeState;
use super::effects::NodeEffect;
use super::fatal_error::FatalError;
use super::messages::QueryOrigin;
use super::read_index::{ReadIndex, ReadIndexRequester};
use super::reports::NodeReport;
use super::versions;
use etchd_consensus::cluster::Member;
use etchd_consensus::peers::PeerQuery;
use etchd_consensus::raft::MemberId;
use etchd_stdx::time::Monotonic;

/// A difference must last this many election timeouts, which lets the other members catch up with this one.
const TIMEOUT_ELECTIONS: u32 = 2;

/// The queries to the other members, and their responses.
#[derive(Default)]
pub(super) struct ListCheck {
    /// When the first queries were sent.
    began: Option<Monotonic>,
    send_at: Option<Monotonic>,
    awaited: BTreeSet<MemberId>,
    /// The latest list of each member that has responded.
    reported: BTreeMap<MemberId, Vec<Member>>,
    /// The member about which the lists differ, and since when.
    disputed: Option<(MemberId, Monotonic)>,
    is_reading: bool,
    /// This member has applied everything that was committed at this time.
    caught_up_to: Option<Monotonic>,
    /// When the difference becomes fatal. The others can only catch up once there is a leader, which the read proves.
    fatal_at: Option<Monotonic>,
}

impl ListCheck {
    /// When the other members are next queried for their member lists; `None` unless the check is running.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.send_at
    }

    /// True while this member's member list still has to be confirmed by its peers.
    pub(super) fn is_pending(&self, core: &SharedNodeState) -> bool {
        self.send_at.is_some() || core.doubts_members()
    }

    /// Handles another member's list; `None` if the query failed.
    pub(super) fn handle_list(&mut self, member: MemberId, list: Option<Vec<Member>>) {
        self.awaited.remove(&member);
        // A new member has no list until a leader sends it one, and that may have to be this member.
        let list = list.filter(|list| !list.is_empty());
        self.reported.extend(list.map(|list| (member, list)));
    }

    /// Handles the end of the linearizable read with which this member catches up. `requested` is the read's start
    /// time, or `None` if it failed.
    pub(super) fn catch_up_read_ended(&mut self, requested: Option<Monotonic>) {
        self.is_reading = false;
        self.caught_up_to = requested;
    }

    /// Starts the check once a member that doubts its list has caught up. Then evaluates the responses so far, and
    /// queries again when that is due.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState, reads: &mut ReadIndex) {
        if self.send_at.is_some() {
            match self.first_disagreement(core) {
                Some((reporter, member)) => self.handle_disagreement(core, reads, reporter, member),
                None => self.count_responses(core),
            }
        } else if core.raft.doubts_members() && core.applied == core.raft.committed() {
            self.began = Some(core.now);
            self.send_at = Some(core.now);
        }
        if self.send_at.is_none_or(|at| at > core.now) {
            return;
        }
        let pause = if core.doubts_members() { core.config.heartbeat } else { core.config.election_timeout };
        self.send_at = Some(core.now + pause);
        let others =
            core.members().iter().map(|member| MemberId(member.id)).filter(|id| *id != core.own_id());
        let others: Vec<MemberId> = others.filter(|member| self.awaited.insert(*member)).collect();
        let request = |member| NodeEffect::Query {
            member,
            requester: QueryOrigin::ListCheck,
            query: PeerQuery::Members,
        };
        core.effects.extend(others.into_iter().map(request));
    }

    /// Trusts the member list once enough peers have responded without contradicting it. Ends the check once all
    /// learners and a majority of the voters have.
    fn count_responses(&mut self, core: &mut SharedNodeState) {
        self.disputed = None;
        let conf_state = core.raft.conf_state();
        let silent = |ids: &[MemberId]| {
            ids.iter().filter(|id| **id != core.own_id() && !self.reported.contains_key(id)).count()
        };
        let (voters, silent_voters) = (conf_state.voters.len(), silent(&conf_state.voters));
        let silent_learners = silent(&conf_state.learners);
        // A member that responds late could be the only one with the right list.
        let is_late = self.began.is_some_and(|at| core.now.since(at) >= core.config.election_timeout);
        if silent_learners > 1 || 2 * silent_voters > voters || !self.awaited.is_empty() && !is_late {
            return;
        }
        if silent_learners == 0 && 2 * silent_voters < voters {
            core.has_confirmed_members = true;
            self.send_at = None;
        }
        if core.doubts_members() {
            core.raft.trust_members();
            versions::check_own_version(core);
        }
    }

    /// Handles a disagreement about `member` between the local member list and that of `reporter`. This member
    /// first catches up with a linearizable read, in case it only lacks an entry. A difference that outlasts both
    /// the read and the timeout is fatal.
    fn handle_disagreement(
        &mut self,
        core: &mut SharedNodeState,
        reads: &mut ReadIndex,
        reporter: MemberId,
        member: MemberId,
    ) {
        let Some((_, since)) = self.disputed.filter(|(disputed, _)| *disputed == member) else {
            (self.disputed, self.fatal_at) = (Some((member, core.now)), None);
            return core.report(NodeReport::OtherList { reporter, member });
        };
        if self.caught_up_to.is_none_or(|at| at < since) {
            if !std::mem::replace(&mut self.is_reading, true) {
                reads.add(core, ReadIndexRequester::ListCheck(core.now));
            }
        } else if *self.fatal_at.get_or_insert(core.now + TIMEOUT_ELECTIONS * core.config.election_timeout)
            <= core.now
        {
            core.fatal_error = Some(FatalError::OtherList { reporter, member });
        }
    }

    /// The first contradiction between a peer's member list and the local one, as (the peer, the member in
    /// dispute).
    fn first_disagreement(&self, core: &SharedNodeState) -> Option<(MemberId, MemberId)> {
        // A voter is never demoted, so a single list proves that a member votes, however old that list is.
        let (voters, removed) = (&core.raft.conf_state().voters, core.removed_members());
        let is_unknown = |id: &MemberId| !voters.contains(id) && !removed.contains(id);
        let unknown_vote = self.reported.iter().find_map(|(reporter, list)| {
            let mut voters =
                list.iter().filter(|listed| !listed.is_learner).map(|listed| MemberId(listed.id));
            Some((*reporter, voters.find(is_unknown)?))
        });
        // For any other difference, a single member may just be behind.
        let is_denied = |own: &&Member| {
            let knows =
                |list: &Vec<Member>| list.iter().any(|it| it.id == own.id && it.peer_urls == own.peer_urls);
            core.doubts_members() && !self.reported.values().any(knows)
        };
        unknown_vote.or_else(|| {
            Some((*self.reported.keys().next()?, MemberId(core.members().iter().find(is_denied)?.id)))
        })
    }
}
