//! A member with our Raft.

use etchd_consensus::raft::{
    ConfChange, Entry, EntryKind, MemberId, PersistedPosition, Raft, RaftConfig, RaftEffect, RaftRole,
    SnapshotMeta, StartState,
};
use etchd_stdx::types::{LogIndex, Term};

use crate::outcome::Outcome;

pub(crate) struct Member {
    pub raft: Raft,
    /// True while its disk is stalled.
    pub is_held: bool,
    /// Effects that the member has requested and that were not executed yet.
    ready: Vec<RaftEffect>,
    /// The term and the index of the last entry on disk.
    last: (Term, LogIndex),
}

impl Member {
    pub(crate) fn new(raft: Raft) -> Member {
        Member { raft, is_held: false, ready: Vec::new(), last: Default::default() }
    }

    pub(crate) fn restart(config: RaftConfig, start: StartState) -> Member {
        let last = start.entries.last().map_or(start.before, |entry| (entry.term, entry.index));
        let raft = Raft::restart(config, start).expect("etcd's member starts from the same");
        Member { last, ..Member::new(raft) }
    }

    /// Executes all effects that the member requests. While its disk is stalled, only the first set of effects is
    /// taken and kept, as etcd's side does with a `Ready`.
    pub(crate) fn settle(&mut self) -> Outcome {
        let mut outcome = Outcome::default();
        loop {
            if self.ready.is_empty() {
                self.ready.extend(std::iter::from_fn(|| self.raft.poll_effect()));
            }
            if self.is_held || self.ready.is_empty() {
                break;
            }
            std::mem::take(&mut self.ready)
                .into_iter()
                .for_each(|effect| self.carry_out(effect, &mut outcome));
        }
        outcome.state = self.state();
        outcome
    }

    fn carry_out(&mut self, effect: RaftEffect, outcome: &mut Outcome) {
        match effect {
            RaftEffect::Persist(order) => {
                if let Some(SnapshotMeta { term, index, .. }) = order.snapshot {
                    self.last = (term, index);
                    outcome.snapshot = Some(index.0);
                }
                self.last = order.entries.last().map_or(self.last, |entry| (entry.term, entry.index));
                outcome.appended.extend(order.entries);
                let persisted =
                    PersistedPosition { ticket: order.ticket, term: self.last.0, index: self.last.1 };
                self.raft.handle_persisted(persisted).expect("the disk has what it was given");
                order.snapshot.iter().for_each(|meta| self.raft.handle_snapshot_applied(meta.index));
            }
            RaftEffect::Send { message, .. } | RaftEffect::SendSnapshot { message, .. } => {
                outcome.sent.push(message)
            }
            RaftEffect::Apply { entries } => entries.iter().for_each(|entry| self.apply(entry)),
            RaftEffect::ReadReady { context, index } => outcome.reads.push((index.0, context)),
            RaftEffect::LeaderConfirmed { .. }
            | RaftEffect::ReadDropped { .. }
            | RaftEffect::LeaderChanged { .. } => {}
        }
    }

    fn apply(&mut self, entry: &Entry) {
        if entry.kind == EntryKind::ConfChange {
            let change = ConfChange::decode(&entry.payload).expect("it was checked before it was appended");
            // A change that would leave no voter has no effect.
            let _ = self.raft.apply_conf_change(Some(&change));
        }
        self.raft.handle_applied(entry.index);
    }

    /// The state of the member, in the format of `rawnodes`.
    fn state(&self) -> String {
        let raft = &self.raft;
        let role = match raft.role() {
            RaftRole::Follower => "StateFollower",
            RaftRole::PreCandidate => "StatePreCandidate",
            RaftRole::Candidate => "StateCandidate",
            RaftRole::Leader => "StateLeader",
        };
        let (hard, conf) = (raft.hard_state(), raft.conf_state());
        let ids = |ids: &[MemberId]| ids.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(" ");
        format!(
            "{role} of term {}, leader {}, vote {}, committed {}, applied {}, voters [{}], learners [{}]",
            hard.term.0,
            raft.leader().map_or(0, |leader| leader.0),
            hard.vote.0,
            hard.commit.0,
            raft.applied().0,
            ids(&conf.voters),
            ids(&conf.learners)
        )
    }
}
