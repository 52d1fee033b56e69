//! A shadow: a learner that compares its data with that of the voters, and can't disturb them.
//!
//! Always true: a comparison that could not be made never counts as equal, and a difference stays in the
//! verdict. Equal hashes count only if the shadow keeps up with the voters, and has their list of members.
//! Not here: how hashes are computed (`hashes`), and the comparisons that raise alarms (`corruption`).
//!
//! etcd stores the hashes of its last compactions, so comparing those costs it nothing. To hash the current data
//! it must read its whole database, so that is compared rarely, and with one follower.

use std::sync::Arc;
use std::time::Duration;

use super::config::ShadowConfig;
use super::core::SharedNodeState;
use super::effects::NodeEffect;
use super::hashes::{HashRequester, KeySpaceHasher};
use super::messages::QueryOrigin;
use super::reports::{NodeReport, ShadowFinding};
use etchd_consensus::cluster::{Member, are_same_members};
use etchd_consensus::peers::{PeerQuery, PeerReply};
use etchd_consensus::raft::{EntryKind, MemberId, Message, MessageKind};
use etchd_state::api::log_payload;
use etchd_state::api::requests::LogOperation;
use etchd_state::shadow::ShadowVerdict;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;
use etchd_store::files::{FileJob, JobToken, NoSpace};
use etchd_store::mvcc::HistoryHash;

/// The most compaction hashes that wait to be compared. etcd keeps only ten, so at this number the oldest one is
/// compared at once.
const WAITING_MAX: usize = 5;

/// The comparisons of a shadow, and their verdict.
pub(super) struct ShadowVerifier {
    config: ShadowConfig,
    verdict: Arc<ShadowVerdict>,
    /// The hashes of compactions that the voters may not have finished yet, the oldest first.
    compactions: Vec<OwnHash>,
    present: LiveComparison,
    /// The shortest time between two comparisons of the current data. It grows while they fail.
    pause: Duration,
    running: Option<PendingComparison>,
    /// The time of this process's last equal comparison, unless the shadow has since been behind or had a
    /// different member list.
    equal_at: Option<Monotonic>,
    /// When the verdict has to be written, if its file is outdated.
    write_at: Option<Monotonic>,
    is_writing: bool,
    has_reported_vote: bool,
}

/// A hash of this member.
#[derive(Clone, Copy)]
struct OwnHash {
    hash: HistoryHash,
    /// If no key is live at the revision, etcd has two different hashes of it, and may return either.
    has_keys: bool,
    /// When the voters are queried.
    due: Monotonic,
}

/// The steps of comparing the current data.
#[derive(Clone, Copy)]
enum LiveComparison {
    /// The end time of the last comparison, and the start time of the next.
    Paused(Monotonic, Monotonic),
    Hashing,
    Hashed(OwnHash),
    Requested,
}

/// A comparison whose queries are in flight.
struct PendingComparison {
    own: OwnHash,
    is_of_present: bool,
    /// The voters that are queried only if the first one has a different hash.
    spared: Vec<MemberId>,
    awaited: usize,
    /// The hashes that are comparable with this member's.
    responses: Vec<(MemberId, u32)>,
    /// The highest revision that a voter had when it responded.
    present: Revision,
    lists: Vec<(MemberId, Vec<Member>)>,
    /// The deadline for the shadow to catch up with the voters, set once all responses have arrived.
    until: Option<Monotonic>,
    /// True if a snapshot has replaced the data that was hashed.
    is_outdated: bool,
}

impl PendingComparison {
    /// The result of this comparison from the responses so far. Only `Behind` and `OtherMembers` can still change,
    /// as the shadow catches up.
    fn finding(&self, core: &SharedNodeState) -> ShadowFinding {
        let has_other_list = |(_, list): &&(MemberId, Vec<Member>)| !are_same_members(list, core.members());
        match (classify(self.own, &self.responses), self.lists.iter().find(has_other_list)) {
            (ShadowFinding::Equal { .. }, _) if self.is_outdated => ShadowFinding::Unknown,
            (ShadowFinding::Equal { .. }, _) if core.applier.store().revision() < self.present => {
                ShadowFinding::Behind { revision: self.present }
            }
            (ShadowFinding::Equal { .. }, Some((member, _))) => {
                ShadowFinding::OtherMembers { member: *member }
            }
            (ShadowFinding::Equal { .. }, None) if self.lists.is_empty() => ShadowFinding::Unknown,
            (finding, _) => finding,
        }
    }
}

/// True if a shadow may send this message. The only proposal that it may forward is its own name and client URLs.
pub(super) fn may_send(message: &Message) -> bool {
    let is_publication = |payload| {
        log_payload::decode(payload)
            .is_ok_and(|it| matches!(it.operation, LogOperation::ClusterMemberAttrSet(_)))
    };
    message.kind != MessageKind::Propose
        || message
            .entries
            .iter()
            .all(|entry| entry.kind == EntryKind::Normal && is_publication(&entry.payload))
}

impl ShadowVerifier {
    /// Continues from `verdict`, the comparison results that earlier runs have stored. The first comparison is
    /// delayed, so that a shadow that keeps restarting does not keep a follower reading its database.
    pub(super) fn new(config: ShadowConfig, verdict: ShadowVerdict) -> ShadowVerifier {
        let began = config.began.0;
        ShadowVerifier {
            config,
            verdict: Arc::new(verdict),
            compactions: Vec::new(),
            present: LiveComparison::Paused(began, began + config.delay),
            pause: config.delay,
            running: None,
            equal_at: None,
            write_at: None,
            is_writing: false,
            has_reported_vote: false,
        }
    }

    /// The accumulated results of all comparisons, including those of earlier runs.
    pub(super) fn verdict(&self) -> &Arc<ShadowVerdict> {
        &self.verdict
    }

    /// True while the verdict is being written to disk.
    pub(super) fn is_writing(&self) -> bool {
        self.is_writing
    }

    /// The earliest time at which to start a comparison, to stop waiting to catch up with the voters, or to write
    /// the verdict file.
    pub(super) fn next_timeout(&self, core: &SharedNodeState) -> Option<Monotonic> {
        let present = match self.present {
            LiveComparison::Paused(_, at) | LiveComparison::Hashed(OwnHash { due: at, .. }) => Some(at),
            LiveComparison::Hashing | LiveComparison::Requested => None,
        };
        let comparison = [present, self.compactions.first().map(|own| own.due)].into_iter().flatten().min();
        let comparison = if self.running.is_none() && core.is_shadow() { comparison } else { None };
        let caught_up =
            if core.is_shadow() { self.running.as_ref().and_then(|running| running.until) } else { None };
        let write_at = if self.is_writing { None } else { self.write_at };
        [comparison, caught_up, write_at].into_iter().flatten().min()
    }

    /// Writes the verdict if that is due. Then ends the running comparison if it is decided, or starts the next
    /// hash or comparison. A promoted shadow only reports its promotion, once.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState, hashes: &mut KeySpaceHasher) {
        self.write_verdict_if_due(core);
        if !core.is_shadow() {
            if !std::mem::replace(&mut self.has_reported_vote, true) {
                core.report(NodeReport::ShadowHasVote);
            }
            return;
        }
        if self.running.is_some() {
            return self.end_if_decided(core);
        }
        match self.present {
            LiveComparison::Paused(_, at) if at <= core.now && core.is_ready() => {
                self.present = LiveComparison::Hashing;
                hashes.request_hash(HashRequester::Shadow, 0);
            }
            LiveComparison::Paused(ended, at) if at <= core.now => {
                self.present = LiveComparison::Paused(ended, core.now + self.config.delay);
            }
            LiveComparison::Hashed(own) if own.due <= core.now => {
                self.present = LiveComparison::Requested;
                return self.compare(core, own, true);
            }
            _ => {}
        }
        if self.compactions.first().is_some_and(|own| own.due <= core.now) {
            let own = self.compactions.remove(0);
            self.compare(core, own, false);
        }
    }

    /// Resets the record of equal comparisons, because the leader's snapshot is about to replace the data. The
    /// install waits for the write, so that a crash cannot leave the new data with the verdict about the old.
    pub(super) fn begin_install(&mut self, core: &mut SharedNodeState) {
        self.compactions.clear();
        self.running.iter_mut().for_each(|running| running.is_outdated = true);
        if matches!(self.present, LiveComparison::Hashed(_)) {
            self.present = LiveComparison::Paused(core.now, core.now + self.config.delay);
        }
        self.equal_at = None;
        if self.verdict.equal > 0 {
            core.report(NodeReport::ShadowReset);
            self.verdict = Arc::new(self.verdict.after_snapshot(self.unix_seconds(core)));
            self.write_at = Some(core.now);
            self.write_verdict_if_due(core);
        }
    }

    /// The current Unix time, derived from the monotonic time since startup.
    fn unix_seconds(&self, core: &SharedNodeState) -> u64 {
        let (began, began_unix) = self.config.began;
        (began_unix + core.now.since(began)).as_secs()
    }

    /// Stores the local hash of the current data, and schedules its comparison two heartbeats from now, because a
    /// follower may learn the commit index only with the next heartbeat. `has_keys` is true if a key is live at the
    /// hashed revision.
    pub(super) fn handle_current_data_hash(
        &mut self,
        core: &SharedNodeState,
        hash: HistoryHash,
        has_keys: bool,
    ) {
        self.present =
            LiveComparison::Hashed(OwnHash { hash, has_keys, due: core.now + 2 * core.config.heartbeat });
    }

    /// Queues the hash of a compaction, to be compared after the configured delay. A full queue drops its oldest
    /// hash. `has_keys` is true if a key is live at that revision.
    pub(super) fn compaction_hashed(&mut self, core: &SharedNodeState, hash: HistoryHash, has_keys: bool) {
        if self.compactions.len() == WAITING_MAX {
            self.compactions.remove(0);
        }
        self.compactions.push(OwnHash { hash, has_keys, due: core.now + self.config.delay });
        if self.compactions.len() == WAITING_MAX {
            self.compactions[0].due = core.now;
        }
    }

    /// Starts comparing this member's hash `own` with the voters'. For a compaction, all voters are queried. For
    /// the current data, which etcd must hash on demand, only one follower is queried at first.
    fn compare(&mut self, core: &mut SharedNodeState, own: OwnHash, is_of_present: bool) {
        let mut voters: Vec<MemberId> = voters(core).collect();
        let mut spared = Vec::new();
        if is_of_present && voters.len() > 1 {
            // The followers take turns, so that one that is down does not fail every comparison.
            let followers: Vec<_> = voters.iter().copied().filter(|id| Some(*id) != core.leader()).collect();
            let made = self.verdict.equal.wrapping_add(self.verdict.unknown);
            let chosen = followers[(made % followers.len() as u64) as usize];
            (voters, spared) = voters.into_iter().partition(|id| *id == chosen);
        }
        let (responses, lists) = (Vec::new(), Vec::new());
        self.running = Some(PendingComparison {
            own,
            is_of_present,
            spared,
            awaited: 0,
            responses,
            present: 0,
            lists,
            until: None,
            is_outdated: false,
        });
        self.query_voters(core, voters);
    }

    /// Requests the hash and the member list from each of these voters.
    fn query_voters(&mut self, core: &mut SharedNodeState, voters: Vec<MemberId>) {
        let running = self.running.as_mut().expect("a comparison asks");
        let revision = requested_revision(running.own.hash);
        for member in voters {
            core.effects.push_back(NodeEffect::Query {
                member,
                requester: QueryOrigin::Shadow,
                query: PeerQuery::HashKv { revision },
            });
            core.effects.push_back(NodeEffect::Query {
                member,
                requester: QueryOrigin::ShadowList,
                query: PeerQuery::Members,
            });
            running.awaited += 2;
        }
        self.end_if_decided(core);
    }

    /// Handles a voter's member list; `None` if the query failed.
    pub(super) fn handle_list(
        &mut self,
        core: &mut SharedNodeState,
        member: MemberId,
        list: Option<Vec<Member>>,
    ) {
        let running = self.running.as_mut().expect("a comparison has asked");
        running.lists.extend(list.map(|list| (member, list)));
        running.awaited -= 1;
        self.end_if_decided(core);
    }

    /// Handles a voter's hash; `None` if the query failed. A hash that is not comparable with the shadow's is
    /// ignored.
    pub(super) fn handle_hash(
        &mut self,
        core: &mut SharedNodeState,
        member: MemberId,
        response: Option<&PeerReply>,
    ) {
        let running = self.running.as_mut().expect("a comparison has asked");
        let own = running.own.hash;
        let theirs =
            response.and_then(|response| response.hash_kv(own.revision)).filter(|(present, theirs)| {
                theirs.compact_revision == own.compact_revision
                    && (requested_revision(own) > 0 || *present == own.revision)
            });
        running.responses.extend(theirs.map(|(_, theirs)| (member, theirs.hash)));
        running.present = running.present.max(theirs.map_or(0, |(present, _)| present));
        running.awaited -= 1;
        self.end_if_decided(core);
    }

    /// Ends the comparison, unless a response is missing or the shadow may still catch up.
    fn end_if_decided(&mut self, core: &mut SharedNodeState) {
        let Some(running) = self.running.as_mut().filter(|running| running.awaited == 0) else { return };
        let until = *running.until.get_or_insert(core.now + core.request_timeout());
        match running.finding(core) {
            // That one follower may be the one with the wrong data.
            ShadowFinding::Different { .. } if !running.spared.is_empty() => {
                running.until = None;
                let others = std::mem::take(&mut running.spared);
                self.query_voters(core, others);
            }
            ShadowFinding::Behind { .. } | ShadowFinding::OtherMembers { .. } if core.now < until => {}
            finding => self.end(core, finding),
        }
    }

    /// Records, reports and writes the result of the comparison, and schedules the next one of the current data.
    fn end(&mut self, core: &mut SharedNodeState, finding: ShadowFinding) {
        let PendingComparison { own, is_of_present, .. } =
            self.running.take().expect("it has not ended before");
        self.update_verdict(core, own.hash, finding);
        let is_decided = matches!(
            finding,
            ShadowFinding::Equal { .. } | ShadowFinding::Different { .. } | ShadowFinding::Disputed { .. }
        );
        self.schedule_live_comparison(core.now, is_of_present, is_decided);
        core.report(NodeReport::ShadowCompared { own: own.hash, finding });
        core.is_view_outdated = true;
        self.write_at = Some(core.now);
        self.write_verdict_if_due(core);
    }

    /// Adds the result of one comparison to the accumulated totals. `own` is this member's hash that was compared.
    fn update_verdict(&mut self, core: &SharedNodeState, own: HistoryHash, finding: ShadowFinding) {
        let time = self.unix_seconds(core);
        let (verdict, revision) = (Arc::make_mut(&mut self.verdict), own.revision.unsigned_abs());
        match finding {
            ShadowFinding::Equal { members } => {
                let covered_from = verdict.equal_revision.max(own.compact_revision.max(0).unsigned_abs());
                let span = self.equal_at.replace(core.now).map_or(Duration::ZERO, |at| core.now.since(at));
                verdict.equal += 1;
                verdict.equal_revisions += revision.saturating_sub(covered_from);
                verdict.equal_revision = verdict.equal_revision.max(revision);
                verdict.equal_milliseconds +=
                    u64::try_from(span.as_millis()).expect("no process runs so long");
                verdict.last_equal_time = time;
                if members == voters(core).count() {
                    verdict.disputed_revision = 0;
                }
            }
            ShadowFinding::Different { .. } => {
                if verdict.different == 0 {
                    verdict.different_revision = revision;
                    verdict.different_time = time;
                }
                verdict.different += 1;
            }
            ShadowFinding::Disputed { .. } => {
                verdict.unknown += 1;
                verdict.disputed_revision = revision;
            }
            ShadowFinding::Behind { .. } | ShadowFinding::OtherMembers { .. } => {
                verdict.unknown += 1;
                self.equal_at = None;
            }
            ShadowFinding::Unknown => verdict.unknown += 1,
        }
    }

    /// Schedules the next comparison of the current data, after any comparison has ended. The flags describe the
    /// comparison that has ended; if it was inconclusive, the next comes sooner. Comparing the current data is the
    /// fallback for compaction hashes, which older releases of etcd do not store, and newer ones lose at a restart.
    fn schedule_live_comparison(&mut self, now: Monotonic, was_of_current_data: bool, was_conclusive: bool) {
        let ShadowConfig { delay, present_interval, .. } = self.config;
        self.present = match (self.present, was_of_current_data, was_conclusive) {
            (_, true, true) => {
                self.pause = delay;
                LiveComparison::Paused(now, now + present_interval)
            }
            (_, true, false) => {
                self.pause = (2 * self.pause).min(present_interval);
                LiveComparison::Paused(now, now + self.pause)
            }
            (LiveComparison::Paused(ended, _), false, true) => {
                LiveComparison::Paused(ended, now + present_interval)
            }
            (LiveComparison::Paused(ended, at), false, false) => {
                LiveComparison::Paused(ended, at.min(ended + self.pause))
            }
            (in_flight, false, _) => in_flight,
        };
    }

    fn write_verdict_if_due(&mut self, core: &mut SharedNodeState) {
        if !self.is_writing && self.write_at.take_if(|at| *at <= core.now).is_some() {
            self.is_writing = true;
            core.start_job(JobToken::Verdict, FileJob::WriteVerdict(self.verdict.to_file_text()));
        }
    }

    /// Handles the end of the write of the verdict file. If the disk was full, the write is retried later.
    pub(super) fn written(&mut self, core: &mut SharedNodeState, result: Result<(), NoSpace>) {
        self.is_writing = false;
        if result.is_err() {
            self.write_at = Some(core.now + self.config.delay);
        }
        self.write_verdict_if_due(core);
    }
}

fn voters(core: &SharedNodeState) -> impl Iterator<Item = MemberId> {
    core.members().iter().filter(|member| !member.is_learner).map(|member| MemberId(member.id))
}

/// The revision to put in the HashKV query for `own`. If `own` is at the compact revision, this is 0 (the current
/// revision), because for the compact revision the voters would return the compaction's stored hash, or an error.
fn requested_revision(own: HistoryHash) -> Revision {
    if own.revision == own.compact_revision { 0 } else { own.revision }
}

/// Compares the voters' hashes with the shadow's. A mismatch at a revision without live keys is inconclusive.
fn classify(own: OwnHash, responses: &[(MemberId, u32)]) -> ShadowFinding {
    let same = responses.iter().filter(|(_, hash)| *hash == own.hash.hash).count();
    match (same, responses.iter().copied().find(|(_, hash)| *hash != own.hash.hash)) {
        (0, None) => ShadowFinding::Unknown,
        (members, None) => ShadowFinding::Equal { members },
        (_, Some(_)) if !own.has_keys => ShadowFinding::Unknown,
        (0, Some((member, hash))) => ShadowFinding::Different { member, hash },
        (_, Some((member, hash))) => ShadowFinding::Disputed { member, hash },
    }
}
