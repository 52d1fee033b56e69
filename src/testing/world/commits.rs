//! Checker C38: an entry is durable on a quorum when it is first committed anywhere, and a follower is the first only
//! for puts, deletes and transactions. A read's index covers all that any member had committed when the read began.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{RunPhase, World};
use crate::history::RecordedRequest;
use etchd_consensus::raft::{EntryKind, MemberId, Raft, RaftRole, ShortcutCounts};
use etchd_state::api::log_payload;
use etchd_state::api::requests::{LogOperation, RangeRequest};
use etchd_stdx::types::{LogIndex, Term};

/// What the members have written and committed.
#[derive(Default)]
pub(super) struct CommitRecord {
    /// The highest index that each member ever had on disk. A disk may lose data after its member has acknowledged it.
    written: BTreeMap<MemberId, LogIndex>,
    /// The voters of each term's leader, when it was last seen leading.
    voters: BTreeMap<Term, Vec<MemberId>>,
    committed: LogIndex,
    /// For each member's open reads, by context: `committed` when the read began.
    reads: BTreeMap<(u64, u64), LogIndex>,
}

impl World {
    /// False if mistakes can split the cluster, whose indexes are then not comparable, or if an injected bug is another
    /// checker's to find.
    fn checks_commits(&self) -> bool {
        self.plan.episodes == 0 && self.injected_bug.is_none_or(|bug| bug.checker() == "C38")
    }

    /// Checks the reads that `member` has begun in its last turn, and those for which it got an index.
    pub(super) fn check_read_indexes(&mut self, member: u64, reads: Vec<(u64, Option<LogIndex>)>) {
        for (context, index) in reads {
            let Some(index) = index else {
                self.commits.reads.insert((member, context), self.commits.committed);
                continue;
            };
            let needed = self.commits.reads.remove(&(member, context));
            if Some(index) < needed && self.checks_commits() {
                self.violation("C38", format!("{member:x} reads at {index:?}, but {needed:?} was committed"));
            }
        }
    }

    /// Sometimes has another client read a key right after its put, which the leader may not have committed yet.
    pub(super) fn read_elsewhere(&mut self, writer: usize, key: Bytes) {
        if !self.plan.has_errands || !self.plan.has_peers() || self.phase != RunPhase::Faults {
            return;
        }
        let reader = self.later.below(2 * self.clients.len() as u64) as usize;
        let is_free = self.clients.get(reader).is_some_and(|it| it.calls.len() < self.plan.calls_at_once);
        if reader != writer && is_free && self.is_ready(reader) && self.plan.guest() != Some(reader) {
            self.call(reader, RecordedRequest::Range(RangeRequest { key, ..RangeRequest::default() }));
            self.flush(reader);
        }
    }

    /// Checks what `member` has committed in its last turn, after which its disk has the entries up to `on_disk`.
    pub(super) fn check_first_commit(&mut self, member: u64, on_disk: u64, raft: &Raft) {
        let is_checked = self.checks_commits();
        let (record, leads) = (&mut self.commits, raft.role() == RaftRole::Leader);
        let written = record.written.entry(MemberId(member)).or_default();
        *written = LogIndex(on_disk).max(*written);

        // A turn may commit entries before it applies a membership change, or after.
        let now = &raft.conf_state().voters;
        let earlier = record.voters.get(&raft.term()).cloned();
        if leads && earlier.as_ref() != Some(now) {
            record.voters.insert(raft.term(), now.clone());
        }
        let before = std::mem::replace(&mut record.committed, raft.committed());
        record.committed = before.max(raft.committed());
        let Some(earlier) = earlier.filter(|_| before < raft.committed() && is_checked) else {
            return;
        };

        let has_entry =
            |voter: &&MemberId| record.written.get(voter).is_some_and(|it| *it >= raft.committed());
        let is_quorum = |voters: &[MemberId]| voters.iter().filter(has_entry).count() > voters.len() / 2;
        if !(is_quorum(&earlier) || leads && is_quorum(now)) {
            let text =
                format!("{member:x} has committed {:?} with only {:?}", raft.committed(), record.written);
            self.violation("C38", text);
        }

        let is_of_keys = |payload| {
            use LogOperation::{DeleteRange, Put, Txn};
            log_payload::decode(payload)
                .is_ok_and(|it| matches!(it.operation, Put(_) | DeleteRange(_) | Txn(_)))
        };
        let follows = raft.leader().is_some_and(|leader| leader.0 != member);
        let mut first = raft.committed_since(before).filter(|_| follows);
        if let Some(entry) =
            first.find(|entry| entry.kind != EntryKind::Normal || !is_of_keys(&entry.payload))
        {
            self.violation("C38", format!("follower {member:x} was the first to commit {entry:?}"));
        }
    }

    /// Counts the round trips that a process has saved in its life.
    pub(super) fn count_shortcuts(&mut self, counts: ShortcutCounts) {
        self.counts.confirmed_reads += counts.confirmed_reads;
        self.counts.offered_commits += counts.offered_commits;
        self.counts.raised_floors += counts.raised_floors;
    }
}
