//! Compares the data of the members, which etcd calls corruption checks.
//!
//! Always true: only hashes of the same revision with the same compact revision are compared, and every comparison
//! ends. A member is repaired only if a majority of all voters agrees against it: the leader raises the alarm for
//! any member that differs from it, but may itself be the corrupt one.
//! Not here: how hashes are computed (`hashes`), and what the CORRUPT alarm rejects (`apply`).

use std::ops::Range;
use std::time::Duration;

use super::core::SharedNodeState;
use super::early_hashes::{EarlyHashes, PeerHash};
use super::fatal_error::FatalError;
use super::hashes::{HashRequester, KeySpaceHasher};
use super::messages::QueryOrigin;
use super::read_index::{ReadIndex, ReadIndexRequester};
use super::reports::{ComparedData, NodeReport};
use super::startup::StartupSequence;
use etchd_consensus::peers::{PeerQuery, PeerReply};
use etchd_consensus::raft::MemberId;
use etchd_state::api::requests::{AlarmRequest, LogOperation};
use etchd_state::apply::alarms::{action, kind};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;
use etchd_store::mvcc::HistoryHash;

/// The pause between comparisons during an alarm starts at one election timeout, and doubles this many times.
const ALARM_DOUBLINGS_MAX: u32 = 8;

/// Compares this member's data with its peers', one comparison at a time.
#[derive(Default)]
pub(super) struct CorruptionChecker {
    running: Option<RunningComparison>,
    pub(super) early: EarlyHashes,
    /// True if the data with which this member started matches its peers'.
    is_start_same: bool,
    present_at: Option<Monotonic>,
    compactions_at: Option<Monotonic>,
    /// During a CORRUPT alarm: the time of the next comparison, and the number made so far.
    alarm_at: Option<(Monotonic, u32)>,
    /// Corrupt data can put this member at a revision that no peer has reached. It then bisects between a revision
    /// with equal hashes and one for which no peer returns a hash.
    alarm_search: Option<Range<Revision>>,
    /// The newest compaction for which all members had the same hash.
    same_at: Revision,
}

/// A comparison in progress.
struct RunningComparison {
    what: ComparedData,
    /// This member's hash, once it is known.
    own: Option<HistoryHash>,
    /// Hashes of compactions that are compared if the current data can't be. The newest is the last.
    earlier: Vec<HistoryHash>,
    /// The number of compactions that were compared, including the current one.
    count: usize,
    /// The number of members that have not responded.
    awaited: usize,
    responses: Vec<(MemberId, Option<PeerHash>)>,
    /// True if a mismatch is inconclusive, so that a later comparison has to decide. After a compaction that left
    /// no key, etcd has two different hashes, that of the compaction and that of the current data, and a member
    /// may return either. Data that was compacted further can't be compared at all.
    is_vague: bool,
}

impl RunningComparison {
    /// This member's hash. Panics if it has not been computed yet.
    fn own_hash(&self) -> HistoryHash {
        self.own.expect("the others are asked with it")
    }

    /// The members whose hash is comparable with this member's and differs. Empty if a mismatch is inconclusive.
    fn differing_members(&self) -> impl Iterator<Item = (MemberId, HistoryHash)> {
        let own = self.own_hash();
        let theirs = self.responses.iter().filter_map(|(member, theirs)| Some((*member, (*theirs)?.1)));
        let differs = move |theirs: &HistoryHash| is_comparable(&own, theirs) && theirs.hash != own.hash;
        theirs.filter(move |(_, theirs)| !self.is_vague && differs(theirs))
    }
}

/// True if both hashes have the same compact revision. Otherwise they may differ even for equal data.
fn is_comparable(own: &HistoryHash, theirs: &HistoryHash) -> bool {
    own.compact_revision == theirs.compact_revision
}

/// True if there are other members. A cluster of one member has nothing to compare, so it computes no hashes.
fn has_other_members(core: &SharedNodeState) -> bool {
    core.members().len() > 1
}

impl CorruptionChecker {
    /// When the next comparison is due; `None` while one is running or none is scheduled.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        let next = [self.present_at, self.compactions_at, self.alarm_at.map(|(at, _)| at)]
            .into_iter()
            .flatten()
            .min();
        next.filter(|_| self.running.is_none())
    }

    /// True if no startup comparison with the peers' data is required, or it has passed. Otherwise starts that
    /// comparison, unless one is running.
    pub(super) fn may_serve(&mut self, core: &mut SharedNodeState, hashes: &mut KeySpaceHasher) -> bool {
        // A shadow must serve especially when its data differs, in order to report that.
        let is_wanted = core.policy.corruption_checks.at_start || core.repair.is_some();
        if !is_wanted || !has_other_members(core) || core.is_shadow() {
            return true;
        }
        if !self.is_start_same && self.running.is_none() {
            self.begin(core, hashes, ComparedData::Start);
        }
        self.is_start_same
    }

    /// Begins a comparison that is due. Only the leader makes the periodic ones, but any member compares during a
    /// CORRUPT alarm.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState, hashes: &mut KeySpaceHasher) {
        if self.running.is_some() {
            return;
        }
        if self.is_due_for_alarm(core) {
            return self.begin(core, hashes, ComparedData::Alarm);
        }
        let (checks, now) = (core.policy.corruption_checks, core.now);
        // Returns `Some` if the timer has expired, and then restarts it. An unset timer is only started.
        let is_due = |at: &mut Option<Monotonic>, interval: Option<Duration>| {
            let next = now + interval?;
            at.replace(at.filter(|at| *at > now).unwrap_or(next)).filter(|at| *at <= now)
        };
        let compactions = is_due(&mut self.compactions_at, checks.compactions).is_some();
        // If both comparisons are due, the second stays due until the first has ended.
        let present = !compactions && is_due(&mut self.present_at, checks.present).is_some();
        if core.leads() && compactions {
            self.begin(core, hashes, ComparedData::Compactions);
        } else if core.leads() && present && has_other_members(core) {
            self.begin(core, hashes, ComparedData::Present);
        }
    }

    /// True if a CORRUPT alarm is active and the next comparison for self-repair is due; the one after it is then
    /// scheduled with exponential backoff. Resets the backoff if there is no alarm or this member cannot repair
    /// itself.
    #[inline]
    fn is_due_for_alarm(&mut self, core: &SharedNodeState) -> bool {
        let has_alarm = core.applier.alarms().has(kind::CORRUPT);
        if !(has_alarm && core.policy.self_repair && core.is_ready() && has_other_members(core))
            || core.is_shadow()
        {
            (self.alarm_at, self.alarm_search) = (None, None);
            return false;
        }
        let (at, count) = self.alarm_at.unwrap_or((core.now, 0));
        if at <= core.now {
            let pause = core.config.election_timeout * (1 << count.min(ALARM_DOUBLINGS_MAX));
            self.alarm_at = Some((core.now + pause, count.saturating_add(1)));
        }
        at <= core.now
    }

    /// Starts a comparison. For `Compactions` the local hashes are already known. Otherwise this first requests the
    /// local hash: usually of the current revision, but in a repair of the snapshot's, and in a bisection of the middle.
    fn begin(&mut self, core: &mut SharedNodeState, hashes: &mut KeySpaceHasher, what: ComparedData) {
        let taken = hashes.compaction_hashes().iter().filter(|hash| hash.revision > self.same_at);
        let earlier = taken.filter(|_| what == ComparedData::Compactions).copied().collect();
        let (own, awaited, responses) = (None, 0, Vec::new());
        self.running =
            Some(RunningComparison { what, own, earlier, count: 0, awaited, responses, is_vague: false });
        match (what, &self.alarm_search) {
            (ComparedData::Compactions, _) => self.compare_next_compaction(core),
            (ComparedData::Alarm, Some(search)) => {
                hashes.request_hash(HashRequester::Comparison, search.start.midpoint(search.end))
            }
            _ => hashes.request_hash(HashRequester::Comparison, self.early.revision_to_hash(core)),
        }
    }

    /// The comparison in progress. Panics if there is none.
    fn running(&mut self) -> &mut RunningComparison {
        self.running.as_mut().expect("only a comparison asks for this")
    }

    /// Compares the hashes of the newest compaction not yet compared, or ends the comparison if there is none.
    fn compare_next_compaction(&mut self, core: &mut SharedNodeState) {
        match self.running().earlier.pop() {
            Some(own) => self.compare(core, own),
            None => self.end(core),
        }
    }

    /// Sends a HashKV query for `own.revision` to all other members, to compare their hashes with `own`, unless they
    /// have all returned it already.
    pub(super) fn compare(&mut self, core: &mut SharedNodeState, own: HistoryHash) {
        let known = self.early.take_if_all_equal(core, own);
        let query = PeerQuery::HashKv { revision: own.revision };
        let awaited = if known.is_some() { 0 } else { core.query_others(QueryOrigin::Comparison, &query) };

        let running = self.running();
        running.own = Some(own);
        running.awaited = awaited;
        running.count += 1;
        running.responses = known.unwrap_or_default();
        if awaited == 0 {
            self.evaluate(core);
        }
    }

    /// Records a member's response to the HashKV query; `None` if the query failed. After the last response, the
    /// comparison is evaluated.
    pub(super) fn handle_hash(
        &mut self,
        core: &mut SharedNodeState,
        reads: &mut ReadIndex,
        member: MemberId,
        response: Option<&PeerReply>,
    ) {
        let running = self.running();
        let theirs = response.and_then(|response| response.hash_kv(running.own_hash().revision));
        running.responses.push((member, theirs));
        running.awaited -= 1;
        match (running.awaited, running.what) {
            // A follower must not be ahead of the commit index, so the leader first confirms that with a
            // ReadIndex.
            (0, ComparedData::Present) => reads.add(core, ReadIndexRequester::Comparison),
            (0, _) => self.evaluate(core),
            _ => {}
        }
    }

    /// Decides a comparison once all members have responded, and reports each difference. A member that
    /// `is_outvoted` at startup or during an alarm stops in order to be repaired. Otherwise a startup check allows
    /// or blocks serving, a periodic one may raise the CORRUPT alarm, and one during an alarm may clear it or
    /// narrow the bisection.
    pub(super) fn evaluate(&mut self, core: &mut SharedNodeState) {
        let running = self.running.as_mut().expect("only a comparison asks for this");
        let (what, own) = (running.what, running.own_hash());
        if running.differing_members().next().is_some() {
            let view = core.applier.store_mut().view();
            let compacted = view.compact_revision();
            running.is_vague = own.revision < compacted || compacted > 0 && !view.has_keys_at(own.revision);
        }
        for (member, theirs) in running.differing_members() {
            core.report(NodeReport::DataDiffers { what, own, member, theirs });
        }
        match what {
            ComparedData::Start | ComparedData::Alarm if is_outvoted(core, running) => {
                core.found_corruption = Some(FatalError::HashMismatch { revision: own.revision });
                // Nothing may follow this comparison.
                core.startup =
                    if what == ComparedData::Start { StartupSequence::Outvoted } else { core.startup };
                self.end(core);
            }
            ComparedData::Alarm => {
                // An alarm that no repair explains is for the operator to clear.
                let is_repaired = core.repair.as_ref().is_some_and(|marker| marker.is_mismatch);
                let others = core.raft.conf_state().voters.iter().filter(|id| **id != core.own_id());
                let is_same = votes_for(core, running, own.hash) == others.count();
                let is_ahead = running.responses.iter().all(|(_, theirs)| theirs.is_none());
                let search = match self.alarm_search.take() {
                    None if is_same && is_repaired => {
                        clear_corrupt_alarms(core);
                        None
                    }
                    None if is_ahead => Some(core.applier.store().compact_revision().max(0)..own.revision),
                    Some(search) if is_ahead => Some(search.start..own.revision),
                    Some(search) if is_same => Some(own.revision..search.end),
                    _ => None,
                };
                self.alarm_search = search.filter(|search| search.end - search.start > 1);
                if self.alarm_search.is_some() {
                    self.alarm_at = self.alarm_at.map(|(_, count)| (core.now, count.saturating_sub(1)));
                }
                self.end(core);
            }
            ComparedData::Start => {
                // During an alarm the outlier needs a running majority in order to repair itself.
                let has_majority = votes_for(core, running, own.hash) + 1 >= core.raft.conf_state().quorum();
                let awaits_repair = core.policy.self_repair && core.applier.alarms().has(kind::CORRUPT);
                let is_voter = core.raft.conf_state().voters.contains(&core.own_id());
                self.is_start_same =
                    running.differing_members().next().is_none() || awaits_repair && is_voter && has_majority;
                if !self.is_start_same {
                    core.startup = StartupSequence::DataDiffers;
                } else if core.startup == StartupSequence::Replaying {
                    core.startup = StartupSequence::DataCompared;
                }
                self.end(core);
            }
            ComparedData::Present => {
                let store = core.applier.store();
                let present = (store.revision(), store.compact_revision());
                // As in etcd, only one alarm is raised at a time.
                if let Some(member) = first_corrupt_member(running, present) {
                    raise_corrupt_alarm(core, member.0);
                }
                self.end(core);
            }
            ComparedData::Compactions => self.check_compaction(core),
        }
    }

    /// Evaluates the hashes of one compaction. If they differ, raises the CORRUPT alarm for the minority. If they
    /// are equal but some are missing, compares the next older compaction.
    fn check_compaction(&mut self, core: &mut SharedNodeState) {
        let running = self.running();
        if running.is_vague {
            return self.end(core);
        }
        let own = running.own_hash();
        let theirs = running.responses.iter().filter_map(|(member, theirs)| Some((member.0, (*theirs)?.1)));
        let theirs = theirs.filter(|(_, theirs)| is_comparable(&own, theirs));
        let theirs = theirs.map(|(member, theirs)| (member, theirs.hash));
        let hashes: Vec<(u64, u32)> = theirs.chain([(core.config.member_id, own.hash)]).collect();
        let members = running.responses.len() + 1;
        if hashes.iter().any(|(_, hash)| *hash != own.hash) {
            members_in_minority(&hashes, members)
                .into_iter()
                .for_each(|member| raise_corrupt_alarm(core, member));
        } else if hashes.len() == members {
            self.same_at = own.revision;
        } else {
            // Some members returned no comparable hash. They may all have that of an earlier compaction.
            return self.compare_next_compaction(core);
        }
        self.end(core);
    }

    /// Ends the running comparison, and logs how many members returned a hash.
    fn end(&mut self, core: &mut SharedNodeState) {
        let RunningComparison { what, count, responses, .. } =
            self.running.take().expect("it has not ended before");
        let members = responses.iter().filter(|(_, theirs)| theirs.is_some()).count();
        core.report(NodeReport::DataCompared { what, members, compactions: count });
    }

    /// Abandons the comparison, because its ReadIndex timed out or its revision is gone.
    pub(super) fn give_up(&mut self) {
        (self.running, self.alarm_search) = (None, None);
    }
}

/// The number of other voters that returned `hash`. Only those that run this release of etchd count, because a
/// difference between releases is not corruption.
fn votes_for(core: &SharedNodeState, running: &RunningComparison, hash: u32) -> usize {
    let own = running.own_hash();
    let agrees = |theirs: PeerHash| is_comparable(&own, &theirs.1) && theirs.1.hash == hash;
    let of_release = running.responses.iter().filter(|(id, _)| core.voters_of_release.contains(id));
    of_release.filter(|(_, theirs)| theirs.is_some_and(agrees)).count()
}

/// True if self-repair is on, a majority of all voters agrees on a hash other than this member's, and no voter of
/// another release has returned a hash.
fn is_outvoted(core: &SharedNodeState, running: &RunningComparison) -> bool {
    if core.bugs().follows_alarm {
        return core
            .applier
            .alarms()
            .list(kind::CORRUPT)
            .iter()
            .any(|it| it.member_id == core.config.member_id);
    }
    let conf = core.raft.conf_state();
    let is_other_release = |id: &MemberId| conf.voters.contains(id) && !core.voters_of_release.contains(id);
    let is_mixed = running.responses.iter().any(|(id, theirs)| theirs.is_some() && is_other_release(id));
    let has_majority =
        running.differing_members().any(|(_, theirs)| votes_for(core, running, theirs.hash) >= conf.quorum());
    core.policy.self_repair && !is_mixed && has_majority
}

/// Proposes to deactivate every CORRUPT alarm.
fn clear_corrupt_alarms(core: &mut SharedNodeState) {
    for alarm in core.applier.alarms().list(kind::CORRUPT) {
        core.report(NodeReport::ClearingCorruptAlarm);
        let request =
            AlarmRequest { action: action::DEACTIVATE, member_id: alarm.member_id, alarm: kind::CORRUPT };
        core.propose(LogOperation::Alarm(request), None);
    }
}

/// Proposes a CORRUPT alarm for this member id.
fn raise_corrupt_alarm(core: &mut SharedNodeState, member_id: u64) {
    let alarm = AlarmRequest { action: action::ACTIVATE, member_id, alarm: kind::CORRUPT };
    core.propose(LogOperation::Alarm(alarm), None);
}

/// The first member whose data differs from the leader's, or is ahead of it. `present` is the leader's revision
/// and compact revision.
fn first_corrupt_member(running: &RunningComparison, present: (Revision, Revision)) -> Option<MemberId> {
    let is_ahead = |(revision, theirs): PeerHash| revision > present.0 || theirs.compact_revision > present.1;
    let is_other = |id| running.differing_members().any(|(other, _)| other == id);
    let mut responses = running.responses.iter();
    responses.find(|(id, theirs)| theirs.is_some_and(is_ahead) || is_other(*id)).map(|(id, _)| *id)
}

/// The ids in `hashes` (member id, hash) whose hash differs from that of a majority of all `members`. Without a
/// majority it returns `[0]`, the id that stands for all members.
fn members_in_minority(hashes: &[(u64, u32)], members: usize) -> Vec<u64> {
    let count = |hash| hashes.iter().filter(|(_, other)| *other == hash).count();
    match hashes.iter().find(|(_, hash)| count(*hash) > members / 2) {
        Some((_, most)) => hashes.iter().filter(|(_, hash)| hash != most).map(|(id, _)| *id).collect(),
        None => vec![0],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(hash: u32, compact_revision: Revision) -> HistoryHash {
        HistoryHash { revision: 9, compact_revision, hash }
    }

    fn running(responses: &[Option<PeerHash>]) -> RunningComparison {
        let responses = responses.iter().zip(1..).map(|(theirs, id)| (MemberId(id), *theirs)).collect();
        RunningComparison {
            what: ComparedData::Present,
            own: Some(hash(7, 4)),
            earlier: Vec::new(),
            count: 1,
            awaited: 0,
            responses,
            is_vague: false,
        }
    }

    #[test]
    fn one_that_is_ahead_of_its_leader_or_has_another_hash_is_found() {
        let same = Some((12, hash(7, 4)));
        for (responses, expected) in [
            (vec![same, None, same], None),
            (vec![same, Some((12, hash(8, 4)))], Some(2)),
            // A different compact revision proves nothing.
            (vec![Some((12, hash(8, 5))), Some((12, hash(8, -1)))], None),
            (vec![Some((12, hash(7, 6)))], Some(1)),
            (vec![same, Some((13, hash(7, 4))), Some((12, hash(8, 4)))], Some(2)),
        ] {
            let found = first_corrupt_member(&running(&responses), (12, 5));
            assert_eq!(found, expected.map(MemberId), "{responses:?}");
        }
    }

    #[test]
    fn the_majority_is_right() {
        assert_eq!(
            members_in_minority(&[(2, 5), (3, 5), (1, 6)], 3),
            [1],
            "the leader itself may be the one"
        );
        assert_eq!(members_in_minority(&[(2, 5), (3, 7), (1, 6)], 3), [0]);
        assert_eq!(members_in_minority(&[(2, 5), (1, 6)], 2), [0]);
        assert_eq!(members_in_minority(&[(2, 5), (3, 5), (1, 6)], 5), [0], "two have not answered");
        assert_eq!(members_in_minority(&[(2, 5), (3, 5), (4, 5), (5, 8), (1, 6)], 5), [5, 1]);
    }
}
