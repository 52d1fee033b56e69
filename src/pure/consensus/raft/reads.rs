//! ReadIndex: finds the index that a member must have applied before it may serve a linearizable read.
//!
//! A member identifies its read by a context. A response counts only while the leader that got the request still
//! leads, because an earlier leader's index may be older than what a client has observed since.
//!
//! **Confirmation.** The leader confirms its leadership with a round of heartbeats, which carry their own context, never
//! only the requester's. etcd retries a request with the same context until it gets a response. A late heartbeat response
//! for the first attempt could then confirm the second attempt, and with it every earlier read, although another
//! member leads by now. With two or three voters, a voter's request needs no round: it has the voter's term in
//! `log_term`, and counts as that voter's heartbeat response, for this read only.
//!
//! **The floor.** A follower may have committed an offer (see `offers`), so the read index is the higher of the commit
//! index and the open offers. A read ends once that floor is committed. So that it does not wait for a slow disk, each
//! heartbeat response lowers its follower's offer to what that follower has on disk. Decision 0037 has the reasoning.

use std::collections::VecDeque;

use bytes::Bytes;

use super::check::MessageRejected;
use super::convert;
use super::core::Raft;
use super::effects::RaftEffect;
use super::message::{Message, MessageKind};
use super::types::{Entry, MemberId};
use etchd_stdx::limits::raft::READS_WAITING_MAX;
use etchd_stdx::types::{LogIndex, Term};

/// Reads that wait for their read index.
#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// This member's own reads, oldest first.
    own: VecDeque<OwnRead>,
    /// On the leader: requests that arrived before it knew the commit index, including its own.
    early: Vec<Message>,
    /// On the leader: reads that wait for their round or their floor, oldest first.
    open: VecDeque<OpenRead>,
    /// On the leader: responses that get their barrier once the next write is known.
    responses: Vec<Message>,
    /// Number of rounds since this process began.
    rounds: u64,
}

#[derive(Debug)]
struct OwnRead {
    context: u64,
    /// The floor, if the leader has sent it before committing it.
    floor: Option<LogIndex>,
}

/// A read on the leader.
#[derive(Debug)]
struct OpenRead {
    requester: MemberId,
    /// The requester's context.
    context: Bytes,
    /// This round and all later ones began after the request arrived.
    round: u64,
    is_confirmed: bool,
    /// The commit index when the request arrived.
    committed: LogIndex,
    /// For each follower that had an open offer then: the highest index that it can have committed by it.
    offers: Vec<(MemberId, LogIndex)>,
    /// The floor for which the requester waits by itself.
    sent_floor: Option<LogIndex>,
}

impl OpenRead {
    fn floor(&self) -> LogIndex {
        self.offers.iter().map(|(_, offer)| *offer).fold(self.committed, LogIndex::max)
    }
}

/// The context of a round's heartbeats. It is unique in the cluster: a term has only one leader, and a member that
/// restarts, and so counts its rounds anew, can only lead in a later term.
fn round_context(term: Term, read: &OpenRead) -> Bytes {
    [&term.0.to_be_bytes()[..], &read.round.to_be_bytes(), &read.context].concat().into()
}

/// The round that has this context, if it is one of `term`.
fn round_of(context: &[u8], term: Term) -> Option<u64> {
    context.strip_prefix(&term.0.to_be_bytes())?.first_chunk().copied().map(u64::from_be_bytes)
}

/// There is no read index because no leader is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRejected;

impl Raft {
    /// Counts the reads that wait for a read index: (requested by this member, queued on it as the leader).
    pub fn reads_waiting(&self) -> (usize, usize) {
        let begun = self.reads.open.len().max(self.engine.pending_read_count());
        (self.reads.own.len(), self.reads.early.len() + begun)
    }

    /// Requests the read index for a linearizable read that has already begun. The result is an
    /// [`RaftEffect::ReadReady`] or a [`RaftEffect::ReadDropped`]. If a message is lost, there is no result, and
    /// the caller must retry. `context` must be unique across all reads of all members, because a late response to
    /// one read would count for another.
    ///
    /// # Errors
    /// No leader is known.
    pub fn read_index(&mut self, context: u64) -> Result<(), ReadRejected> {
        let to = self.leader().ok_or(ReadRejected)?;
        if self.reads.own.len() == READS_WAITING_MAX {
            // The oldest read's response was probably lost.
            let oldest = self.reads.own.pop_front();
            self.events.extend(oldest.map(|read| RaftEffect::ReadDropped { context: read.context }));
        }
        self.reads.own.push_back(OwnRead { context, floor: None });

        let payload = Bytes::copy_from_slice(&context.to_be_bytes());
        let entries = vec![Entry { payload, ..Entry::default() }];
        let (kind, from, log_term) = (MessageKind::ReadIndex, self.config.id, self.confirming_term());
        let message =
            Message { kind, to, from, log_term: log_term.unwrap_or_default(), entries, ..Message::default() };
        if self.leads() {
            // If the queue is full, this is like a lost message.
            _ = self.handle_read(message);
        } else {
            self.events.push_back(RaftEffect::Send { message, after: None });
        }
        Ok(())
    }

    /// The term with which this follower confirms its leader for a request that has already begun. A member under
    /// repair may have forgotten a later term.
    pub fn confirming_term(&self) -> Option<Term> {
        let knows_term = self.repair().is_none() || self.has_bug(|bugs| bugs.confirms_during_repair);
        let is_understood = self.leader().is_some_and(|leader| self.offers.is_peer(leader));
        (knows_term && is_understood).then(|| self.term())
    }

    /// True if this member leads, and needs no round for a request that `member` sent with this
    /// [`Raft::confirming_term`]. Both were in the term after the request began, and they are a quorum.
    pub fn is_confirmed_by(&self, member: MemberId, term: Term) -> bool {
        let conf = self.conf_state();
        let votes = conf.voters.contains(&member) || self.has_bug(|bugs| bugs.lets_learners_confirm);
        let is_current =
            term == self.term() || term > Term(0) && self.has_bug(|bugs| bugs.lets_any_term_confirm);
        self.has_committed_in_own_term()
            && conf.quorum() == 2
            && member != self.config.id
            && votes
            && is_current
    }

    /// Queues a read on the leader, unless `READS_WAITING_MAX` are waiting. Any other member forwards it.
    pub(super) fn handle_read(&mut self, message: Message) -> Result<(), MessageRejected> {
        if !self.leads() {
            return self.forward(message);
        }
        if self.reads_waiting().1 >= READS_WAITING_MAX {
            return Err(MessageRejected::Full);
        }
        self.reads.early.push(message);
        self.sync_with_engine();
        Ok(())
    }

    /// On the leader: lowers a follower's offers to the durable index in its heartbeat response, for the reads that
    /// arrived before that heartbeat was sent.
    pub(super) fn lower_floors(&mut self, response: &Message) {
        let has_index = response.index > LogIndex(0) && response.term == self.term();
        let Some(round) = round_of(&response.context, self.term()).filter(|_| has_index) else { return };

        let reads = self.reads.open.iter_mut().take_while(|read| read.round <= round);
        for (_, offer) in reads.flat_map(|read| &mut read.offers).filter(|(to, _)| *to == response.from) {
            *offer = response.index.min(*offer);
        }
    }

    /// On a follower: the `index` of a heartbeat response, for [`Raft::lower_floors`]. The commit index would not do,
    /// because a restart forgets it.
    pub(super) fn index_for_round(&self, response: &Message) -> LogIndex {
        match !response.context.is_empty() && self.offers.is_peer(response.to) {
            true if self.has_bug(|bugs| bugs.reports_commit_in_round) => self.committed(),
            true => self.acceptable_to(),
            false => LogIndex(0),
        }
    }

    /// On a follower: notes the floor of one of its reads, which the leader has not committed yet.
    pub(super) fn handle_floor(&mut self, response: &Message) {
        if response.term == self.term()
            && let Some(place) = self.find_own_read(&response.entries[0].payload)
        {
            self.reads.own[place].floor = Some(response.commit);
            self.sync_with_engine();
        }
    }

    /// Advances all reads: begins the queued ones once the leader knows the commit index, and ends those that are
    /// confirmed and whose floor is committed.
    pub(super) fn serve_reads(&mut self) {
        if !self.reads.early.is_empty() && self.has_committed_in_own_term() {
            std::mem::take(&mut self.reads.early).iter().for_each(|request| self.begin_read(request));
        }

        for result in std::mem::take(&mut self.engine.read_states) {
            if !self.leads() {
                self.finish_own_read(&result.request_ctx, LogIndex(result.index));
            } else if let Some(round) = round_of(&result.request_ctx, self.term()) {
                self.confirm_round(round);
            }
        }

        let committed = self.committed();
        let is_done = |read: &OpenRead| read.is_confirmed && read.floor() <= committed;
        while let Some(read) =
            self.reads.open.iter().position(is_done).and_then(|at| self.reads.open.remove(at))
        {
            self.finish_read(&read);
        }
        let is_reached = |read: &OwnRead| read.floor.is_some_and(|floor| floor <= committed);
        while let Some(OwnRead { context, floor: Some(index) }) =
            self.reads.own.iter().position(is_reached).and_then(|place| self.reads.own.remove(place))
        {
            self.events.push_back(RaftEffect::ReadReady { context, index });
        }
    }

    /// On the leader: responds to a request at once if that is possible, and otherwise begins a round for it.
    fn begin_read(&mut self, request: &Message) {
        let mut read = OpenRead {
            requester: request.from,
            context: request.entries[0].payload.clone(),
            round: self.reads.rounds + 1,
            is_confirmed: self.is_confirmed_by(request.from, request.log_term),
            committed: self.committed(),
            offers: self.open_offers().collect(),
            sent_floor: None,
        };
        self.shortcuts.confirmed_reads += u64::from(read.is_confirmed);
        self.shortcuts.raised_floors += u64::from(!read.offers.is_empty());

        if read.is_confirmed && read.offers.is_empty() {
            return self.finish_read(&read);
        }
        if read.is_confirmed {
            // The engine commits a response's `index`, and etcd waits for it without a limit.
            let floor = read.floor();
            let index = if self.has_bug(|bugs| bugs.sends_floor_as_index) { floor } else { read.committed };
            self.respond(&read, index, floor);
            read.sent_floor = Some(floor);
        }

        // The engine takes every read for this member's own, and only reports its round.
        self.reads.rounds = read.round;
        let entries = vec![Entry { payload: round_context(self.term(), &read), ..Entry::default() }];
        let (kind, from) = (MessageKind::ReadIndex, self.config.id);
        self.reads.open.push_back(read);
        self.step(convert::message_to_engine(Message { kind, from, entries, ..Message::default() }));
    }

    /// On the leader: notes that a quorum has responded in a round.
    fn confirm_round(&mut self, round: u64) {
        let committed = self.committed();
        let Ok(place) = self.reads.open.binary_search_by_key(&round, |read| read.round) else { return };
        let read = &mut self.reads.open[place];
        read.is_confirmed = true;

        if read.requester == self.config.id
            && read.floor() > committed
            && let Some(context) = read.context.first_chunk().copied().map(u64::from_be_bytes)
        {
            self.events.push_back(RaftEffect::LeaderConfirmed { context });
        }
    }

    /// On the leader: passes the floor of a read to its requester, unless that has learned of its commit anyway.
    fn finish_read(&mut self, read: &OpenRead) {
        if read.requester == self.config.id {
            self.finish_own_read(&read.context, read.floor());
        } else if read.sent_floor.is_none_or(|floor| floor > self.committed()) {
            self.respond(read, read.floor(), LogIndex(0));
        }
    }

    /// Sends a response with a committed `index`. If `floor` is higher, the requester waits for that instead.
    fn respond(&mut self, read: &OpenRead, index: LogIndex, floor: LogIndex) {
        let entries = vec![Entry { payload: read.context.clone(), ..Entry::default() }];
        let (kind, from, to) = (MessageKind::ReadIndexResponse, self.config.id, read.requester);
        let message = Message {
            kind,
            from,
            to,
            term: self.term(),
            index,
            commit: floor,
            entries,
            ..Message::default()
        };
        self.reads.responses.push(message);
    }

    /// Sends the responses to other members' reads. They reveal the commit index, so they wait like any other message.
    pub(super) fn emit_read_responses(&mut self) {
        for message in std::mem::take(&mut self.reads.responses) {
            let after =
                self.barrier_for(&message).filter(|_| !self.has_bug(|bugs| bugs.responds_before_barrier));
            self.effects.push_back(RaftEffect::Send { message, after });
        }
    }

    fn find_own_read(&self, context: &[u8]) -> Option<usize> {
        self.reads.own.iter().position(|read| read.context.to_be_bytes() == context)
    }

    /// Reports the read index of one of this member's reads, unless that has ended.
    fn finish_own_read(&mut self, context: &[u8], index: LogIndex) {
        let read = self.find_own_read(context).and_then(|place| self.reads.own.remove(place));
        self.events.extend(read.map(|read| RaftEffect::ReadReady { context: read.context, index }));
    }

    /// Drops all waiting reads because the leader has changed.
    pub(super) fn drop_reads(&mut self) {
        self.reads.early.clear();
        self.reads.open.clear();
        let dropped = self.reads.own.drain(..).map(|read| RaftEffect::ReadDropped { context: read.context });
        self.events.extend(dropped);
    }
}
