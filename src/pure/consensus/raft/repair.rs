//! Keeps a member that has discarded corrupt data from breaking the promises that it made with its old log.
//!
//! Its empty log would grant any vote, and could elect a leader that lacks acknowledged entries. So it has a
//! [`VoteFloor`], which stands in for the old log until the new one is at least as up to date. Decision 0036 has
//! the reasoning.

use std::collections::BTreeMap;

use super::check::MessageRejected;
use super::core::Raft;
use super::effects::RaftEffect;
use super::message::{Message, MessageKind};
use super::types::MemberId;
use etchd_stdx::types::{LogIndex, Term};

/// The term of the pre-vote with which a member learns its peers' terms. They all reject it with their own.
const PROBE_TERM: Term = Term(1);

/// An upper bound on what a member has promised with the data that it has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteFloor {
    /// It may have voted and acknowledged entries in terms up to this one.
    pub term: Term,
    /// It votes only for candidates whose last entry is at least this one.
    pub last: (Term, LogIndex),
}

impl VoteFloor {
    /// The floor for a member that knows its last term but not its last entry. Such a member votes only for candidates
    /// that have an entry of a later term.
    pub fn above_term(term: Term) -> VoteFloor {
        VoteFloor { term, last: (Term(term.0.saturating_add(1)), LogIndex(0)) }
    }

    /// Combines two floors into one that is at least as strict as each.
    #[must_use]
    pub fn and(self, other: VoteFloor) -> VoteFloor {
        VoteFloor { term: self.term.max(other.term), last: self.last.max(other.last) }
    }

    /// True if the member cannot vote in the next election, because the floor demands an entry of a later term, which
    /// may not exist yet. The other members must elect a leader without it.
    pub fn blocks_next_election(self) -> bool {
        self.last.0 > self.term
    }
}

/// A repair in progress.
#[derive(Clone, Debug)]
pub struct RepairState {
    /// `None` until all other voters have reported their terms.
    floor: Option<VoteFloor>,
    /// The other voters, and the terms that they have reported.
    voters: BTreeMap<MemberId, Option<Term>>,
    /// The tick at which this member first heard from a leader that may still count its lost entries.
    outdated_leader_since: Option<u64>,
}

impl RepairState {
    /// Starts a repair. `floor` is `None` if the member has lost its term. `voters` are all other voters, as the
    /// peers list them now.
    pub fn new(floor: Option<VoteFloor>, voters: impl Iterator<Item = MemberId>) -> RepairState {
        RepairState { floor, voters: voters.map(|id| (id, None)).collect(), outdated_leader_since: None }
    }

    /// The floor, once it is known.
    pub fn floor(&self) -> Option<VoteFloor> {
        self.floor
    }

    /// The voters that have not reported their terms.
    pub fn silent_voters(&self) -> impl Iterator<Item = MemberId> {
        self.voters.iter().filter(|(_, term)| term.is_none()).map(|(id, _)| *id)
    }
}

/// True for the pre-vote with which a member under repair requests a peer's term.
pub(super) fn is_term_probe(message: &Message) -> bool {
    (message.kind, message.term, message.index) == (MessageKind::PreVote, PROBE_TERM, LogIndex(0))
}

impl Raft {
    /// The repair in progress, if any. It ends once the durable log has reached the floor.
    pub fn repair(&self) -> Option<&RepairState> {
        self.config.repair.as_ref()
    }

    /// The vote floor that a repair would need if this member discarded its log now. `None` while a repair in progress
    /// is still collecting the voters' terms.
    pub fn floor_for_new_repair(&self) -> Option<VoteFloor> {
        let own = VoteFloor { term: self.term(), last: self.engine.raft_log.store.last() };
        self.repair().map_or(Some(own), |repair| Some(repair.floor?.and(own)))
    }

    /// The term and index of the last entry on disk, unless a snapshot is replacing the log.
    pub fn durable_last(&self) -> Option<(Term, LogIndex)> {
        self.engine.raft_log.store.term_at(self.persisted()).map(|term| (term, self.persisted()))
    }

    /// During a repair, rejects messages whose response could contradict a vote or acknowledgement that was lost with
    /// the old log. Until the vote floor is known, it rejects every message. Afterwards it rejects vote requests below
    /// the floor, and messages from a leader of the floor's term or earlier. Pre-vote responses are used only to record
    /// the voters' terms.
    ///
    /// # Errors
    /// The engine must not get the message.
    pub(super) fn screen_for_repair(&mut self, message: &Message) -> Result<(), MessageRejected> {
        use MessageKind::{Append, Heartbeat, PreVote, PreVoteResponse, Snapshot, Vote};
        let Some(RepairState { floor, .. }) = self.config.repair else { return Ok(()) };
        let is_dropped = match (message.kind, floor) {
            (PreVoteResponse, _) => {
                self.record_voter_term(message.from, message.term);
                true
            }
            // Even a heartbeat response could help a deposed leader to confirm a read.
            (_, None) => !self.has_bug(|bugs| bugs.responds_without_term),
            // The engine only replies that the sender's term is stale.
            _ if message.term < self.term() => false,
            // The candidate must get past this term, and may have no other way to learn of it.
            (PreVote, Some(floor)) if message.term <= floor.term => {
                let (from, to, term) = (self.config.id, message.from, floor.term);
                let message =
                    Message { kind: PreVoteResponse, from, to, term, reject: true, ..Message::default() };
                self.events.push_back(RaftEffect::Send { message, after: None });
                true
            }
            (Vote | PreVote, Some(floor)) => {
                let is_below = message.term <= floor.term || (message.log_term, message.index) < floor.last;
                is_below && !self.has_bug(|bugs| bugs.ignores_floor)
            }
            (Append | Heartbeat | Snapshot, Some(floor)) if message.term <= floor.term => {
                self.force_new_term(message);
                true
            }
            _ => false,
        };
        if is_dropped { Err(MessageRejected::Repairing) } else { Ok(()) }
    }

    /// Records a voter's term. If the floor is unknown and all voters have now reported, sets it above the highest
    /// term.
    fn record_voter_term(&mut self, voter: MemberId, term: Term) {
        let settles_for_majority = self.has_bug(|bugs| bugs.trusts_majority_term);
        let Some(repair) = &mut self.config.repair else { return };
        if let Some(known) = repair.voters.get_mut(&voter) {
            *known = Some(term).max(*known);
        }
        // A majority is not enough: the candidate that holds the forgotten vote may be alone in its term.
        let silent_max = if settles_for_majority { repair.voters.len() / 2 } else { 0 };
        if repair.floor.is_none() && repair.silent_voters().count() <= silent_max {
            let highest = repair.voters.values().copied().flatten().max();
            repair.floor = highest.map(|term| VoteFloor::above_term(term.max(Term(self.engine.term))));
            self.sync_with_engine();
        }
    }

    /// Forces a new term, because the sender of `leader_message` may still count the entries that this member lost, and
    /// only a new term resets a match index. Requests a leadership transfer, which takes milliseconds. If there is no
    /// successor or the transfer fails, raises its own term to force an election. This happens once per repair.
    fn force_new_term(&mut self, leader_message: &Message) {
        let now = self.elections.now();
        let Some(repair) = &mut self.config.repair else { return };
        let since = *repair.outdated_leader_since.get_or_insert(now);
        let mut successors = repair.voters.iter().filter(|(id, _)| **id != leader_message.from).peekable();
        if successors.peek().is_none() || now > since + u64::from(self.config.election_ticks) {
            self.engine.become_follower(leader_message.term.0 + 1, 0);
            return self.sync_with_engine();
        }
        if let Some((successor, _)) = successors.find(|(_, term)| term.is_some()) {
            // In this message, `from` names the transferee.
            let (kind, from, to) = (MessageKind::TransferLeader, *successor, leader_message.from);
            let message = Message { kind, from, to, term: leader_message.term, ..Message::default() };
            self.events.push_back(RaftEffect::Send { message, after: None });
        }
    }

    /// During a repair, sends a pre-vote to each voter whose term is still unknown, because the rejection carries
    /// that term. If the floor is already known, the responses only show which voters are running.
    pub(super) fn probe_voters(&mut self) {
        let term = self.term();
        let is_needed = |repair: &&RepairState| repair.floor.is_none_or(|floor| term <= floor.term);
        for to in self.config.repair.iter().filter(is_needed).flat_map(RepairState::silent_voters) {
            let (kind, from) = (MessageKind::PreVote, self.config.id);
            let message = Message { kind, from, to, term: PROBE_TERM, ..Message::default() };
            self.events.push_back(RaftEffect::Send { message, after: None });
        }
    }

    /// Advances a repair: raises the term to the floor's, and ends the repair once a later term and a log that
    /// reaches the floor are both durable.
    pub(super) fn advance_repair(&mut self) {
        let Some(floor) = self.repair().and_then(RepairState::floor) else { return };
        if self.term() < floor.term {
            self.engine.become_follower(floor.term.0, 0);
        }
        let has_later_term = self.promised.0 > floor.term.0 && self.disk.vote_barrier().is_none();
        if has_later_term && self.durable_last() >= Some(floor.last) {
            self.config.repair = None;
        }
    }
}
