//! ReadIndex: finds the index that a member must have applied before it may serve a linearizable read.
//!
//! A member identifies its read by a context. A response counts only while the leader that got the request still
//! leads, because an earlier leader's index may be older than what a client has observed since.
//!
//! The leader confirms its leadership with a round of heartbeats, which carry their own context, never the
//! requester's. etcd retries a request with the same context until it gets a response. A late heartbeat response
//! for the first attempt could then confirm the second attempt, and with it every earlier read, although another
//! member leads by now. The leader therefore prefixes the context with a number ([`PendingReads::prefix_context`]), and
//! strips it from the response.
//!
//! With two or three voters, a voter's request needs no round: it has the voter's term in `log_term`, and counts as that
//! voter's heartbeat response, for this read only. Decision 0037 has the reasoning.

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
    /// Contexts of this member's own reads, oldest first.
    own: VecDeque<u64>,
    /// Reads that arrived before the leader knew the commit index, including those of other members.
    early: Vec<Message>,
    /// Number of reads that were passed to the engine since this process began.
    numbered: u64,
    /// On the leader: responses that get their barrier once the next write is known.
    responses: Vec<Message>,
    /// The voters that accept a request as a confirmation.
    peers: Vec<MemberId>,
}

/// Bytes that [`PendingReads::prefix_context`] puts in front of a context: the term and a number, 8 bytes each.
const NUMBER_BYTES: usize = 16;

impl PendingReads {
    /// Prefixes a read's context with the term and a counter, which makes it unique in the cluster: a term has only one
    /// leader, and a member that restarts, and so resets the counter, can only lead in a later term.
    fn prefix_context(&mut self, term: Term, message: &mut Message) {
        self.numbered += 1;
        let entry = &mut message.entries[0];
        let parts = [&term.0.to_be_bytes()[..], &self.numbered.to_be_bytes(), &entry.payload];
        entry.payload = parts.concat().into();
    }
}

/// Strips the term and counter that the leader prefixed to the context of another member's read.
pub(super) fn restore_context(response: &mut Message) {
    let context = &mut response.entries[0].payload;
    *context = context.slice(NUMBER_BYTES..);
}

/// There is no read index because no leader is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRejected;

impl Raft {
    /// Counts the reads that wait for a read index: (requested by this member, queued on it as the leader).
    #[cfg(any(test, feature = "testing"))]
    pub fn reads_waiting(&self) -> (usize, usize) {
        (self.reads.own.len(), self.reads.early.len() + self.engine.pending_read_count())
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
            self.events.extend(oldest.map(|context| RaftEffect::ReadDropped { context }));
        }
        self.reads.own.push_back(context);
        let payload = Bytes::copy_from_slice(&context.to_be_bytes());
        let entries = vec![Entry { payload, ..Entry::default() }];
        let (from, log_term) = (self.config.id, self.confirming_term().unwrap_or_default());
        let message =
            Message { kind: MessageKind::ReadIndex, to, from, log_term, entries, ..Message::default() };
        if self.leads() {
            // If the queue is full, this is like a lost message.
            _ = self.handle_read(message);
        } else {
            self.events.push_back(RaftEffect::Send { message, after: None });
        }
        Ok(())
    }

    /// Names the other voters with which this member saves round trips. A wrong list costs time, but is safe.
    pub fn set_confirming_peers(&mut self, peers: Vec<MemberId>) {
        self.reads.peers = peers;
    }

    /// The term with which this follower confirms its leader for a request that has already begun. A member under
    /// repair may have forgotten a later term.
    pub fn confirming_term(&self) -> Option<Term> {
        let knows_term = self.repair().is_none();
        let is_understood = self.leader().is_some_and(|leader| self.reads.peers.contains(&leader));
        (knows_term && is_understood).then(|| self.term())
    }

    /// True if this member leads, and needs no round for a request that `member` sent with this
    /// [`Raft::confirming_term`]. Both were in the term after the request began, and they are a quorum.
    pub fn is_confirmed_by(&self, member: MemberId, term: Term) -> bool {
        let conf = self.conf_state();
        let votes = conf.voters.contains(&member);
        let is_current = term == self.term();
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
        if self.reads.early.len() + self.engine.pending_read_count() >= READS_WAITING_MAX {
            return Err(MessageRejected::Full);
        }
        self.reads.early.push(message);
        self.sync_with_engine();
        Ok(())
    }

    /// Passes the queued reads to the engine once the leader knows the commit index, and reports the read indexes
    /// that have arrived for this member's own reads.
    pub(super) fn serve_reads(&mut self) {
        if !self.reads.early.is_empty() && self.has_committed_in_own_term() {
            for mut message in std::mem::take(&mut self.reads.early) {
                if self.is_confirmed_by(message.from, message.log_term) {
                    let (kind, from, to) = (MessageKind::ReadIndexResponse, self.config.id, message.from);
                    let (term, index, entries) = (self.term(), self.committed(), message.entries);
                    self.reads.responses.push(Message {
                        kind,
                        from,
                        to,
                        term,
                        index,
                        entries,
                        ..Message::default()
                    });
                    continue;
                }
                self.reads.prefix_context(self.term(), &mut message);
                self.step(convert::message_to_engine(message));
            }
        }
        // A leader's results for its own reads still have the prefix. Those that a follower receives do not.
        let number_bytes = if self.leads() { NUMBER_BYTES } else { 0 };
        for response in std::mem::take(&mut self.engine.read_states) {
            let context = response.request_ctx.get(number_bytes..).unwrap_or_default();
            let place = self.reads.own.iter().position(|own| own.to_be_bytes() == context);
            if let Some(place) = place {
                let context = self.reads.own.remove(place);
                let index = LogIndex(response.index);
                self.events.extend(context.map(|context| RaftEffect::ReadReady { context, index }));
            }
        }
    }

    /// Sends the responses to other members' reads. They reveal the commit index, so they wait like any other message.
    pub(super) fn emit_read_responses(&mut self) {
        for message in std::mem::take(&mut self.reads.responses) {
            let after = self.barrier_for(&message);
            self.effects.push_back(RaftEffect::Send { message, after });
        }
    }

    /// Drops all waiting reads because the leader has changed.
    pub(super) fn drop_reads(&mut self) {
        self.reads.early.clear();
        let dropped = self.reads.own.drain(..).map(|context| RaftEffect::ReadDropped { context });
        self.events.extend(dropped);
    }
}
