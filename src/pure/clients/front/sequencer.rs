//! The shard's link to the sequencer.
//!
//! Owns: requests queued for the sequencer, the credits that limit them, and ReadIndex requests for HTTP/1.
//! Always true: a request is outstanding from when it is sent until its reply arrives. No client request is
//! decoded without a credit.
//! Not here: the calls that wait for replies (`calls`), and how replies become responses (`services`).

use std::collections::VecDeque;
use std::sync::Arc;

use etchd_sequencer::node::{Rejection, Reply, SequencerRequest, Ticket, ToSequencer};
use etchd_stdx::limits::request::{PROPOSAL_BYTES_OUTSTANDING_MAX, PROPOSALS_OUTSTANDING_MAX};
use etchd_stdx::slab::Key;

/// The request number in tickets that belong to no call. No call has this number.
const OF_NO_CALL: u64 = u64::MAX;

/// A number of requests to the sequencer, and the bytes of their payloads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outstanding {
    pub(super) requests: usize,
    pub(super) bytes: usize,
}

impl Outstanding {
    pub(super) fn add(&mut self, bytes: usize) {
        self.requests += 1;
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, bytes: usize) {
        self.requests -= 1;
        self.bytes -= bytes;
    }
}

/// The shard's end of the link.
pub(super) struct SequencerLink {
    shard: u16,
    requests: VecDeque<ToSequencer>,
    /// The requests that await a reply.
    outstanding: Outstanding,
    /// The bytes that are reserved for their responses.
    reserved_bytes: usize,
    /// The maximum number of outstanding requests.
    credits: usize,
    /// The maximum outstanding bytes, including reserved ones.
    bytes_max: usize,
    /// True while a notice awaits its reply. The next notice is sent only after that.
    is_notifying: bool,
    /// Requests that their clients have abandoned, for the next notice.
    given_up: Vec<Ticket>,
    /// Results of [`SequencerLink::begin_read_index`], in request order.
    read_indexes: VecDeque<Result<(), Rejection>>,
}

impl SequencerLink {
    /// The link of a shard.
    pub(super) fn new(shard: u16) -> SequencerLink {
        SequencerLink {
            shard,
            requests: VecDeque::new(),
            outstanding: Outstanding::default(),
            reserved_bytes: 0,
            credits: PROPOSALS_OUTSTANDING_MAX,
            bytes_max: PROPOSAL_BYTES_OUTSTANDING_MAX,
            is_notifying: false,
            given_up: Vec::new(),
            read_indexes: VecDeque::new(),
        }
    }

    /// Sends a request for a call, whose key becomes the ticket. Returns the bytes that stay outstanding until the
    /// reply arrives.
    pub(super) fn send_request(&mut self, call: Key, request: SequencerRequest) -> usize {
        let bytes = match &request {
            SequencerRequest::Propose(proposal) => proposal.payload.len(),
            _ => 0,
        };
        self.outstanding.add(bytes);
        self.requests.push_back(ToSequencer { ticket: self.ticket(call), request });
        bytes
    }

    fn ticket(&self, call: Key) -> Ticket {
        Ticket { shard: self.shard, request: call.to_u64() }
    }

    /// Sends a request that belongs to no call.
    fn send_detached(&mut self, request: SequencerRequest) {
        self.outstanding.add(0);
        let ticket = Ticket { shard: self.shard, request: OF_NO_CALL };
        self.requests.push_back(ToSequencer { ticket, request });
    }

    /// Starts a ReadIndex, which completes when the published view reflects everything that any client observed
    /// before this call.
    pub(super) fn begin_read_index(&mut self) {
        self.send_detached(SequencerRequest::ReadIndex);
    }

    /// The next result of [`SequencerLink::begin_read_index`].
    pub(super) fn poll_read_index(&mut self) -> Option<Result<(), Rejection>> {
        self.read_indexes.pop_front()
    }

    /// Records that the client has abandoned this call's proposal, keepalive or membership change.
    pub(super) fn give_up(&mut self, call: Key) {
        self.given_up.push(self.ticket(call));
    }

    /// The next request for the sequencer. This includes notices, one at a time, which report abandoned requests
    /// or recently used tokens (taken from `tokens_used`). A notice of abandoned requests needs no credit, because
    /// those requests may hold all the credits.
    pub(super) fn poll(&mut self, tokens_used: &mut Vec<Arc<str>>) -> Option<ToSequencer> {
        if !self.is_notifying {
            let notice = if !self.given_up.is_empty() {
                Some(SequencerRequest::GiveUp(std::mem::take(&mut self.given_up)))
            } else if !tokens_used.is_empty() && self.has_credit() {
                Some(SequencerRequest::TokensUsed(std::mem::take(tokens_used)))
            } else {
                None
            };
            if let Some(notice) = notice {
                self.is_notifying = true;
                self.send_detached(notice);
            }
        }
        self.requests.pop_front()
    }

    /// The call that waits for the reply with this ticket, or `None` if the ticket belongs to no call.
    pub(super) fn call_of(ticket: Ticket) -> Option<Key> {
        (ticket.request != OF_NO_CALL).then(|| Key::from_u64(ticket.request))
    }

    /// Handles a reply that belongs to no call.
    pub(super) fn handle_reply(&mut self, reply: &Reply) {
        self.note_response(0);
        match reply {
            Reply::ReadIndex => self.read_indexes.push_back(Ok(())),
            Reply::Rejected(rejection) => self.read_indexes.push_back(Err(*rejection)),
            _ => self.is_notifying = false,
        }
    }

    /// Records the reply to a request with a payload of this many bytes.
    pub(super) fn note_response(&mut self, bytes: usize) {
        self.outstanding.remove(bytes);
    }

    /// Reserves bytes for the response to an outstanding request.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.reserved_bytes += bytes;
    }

    /// Undoes [`SequencerLink::reserve`].
    pub(super) fn release(&mut self, bytes: usize) {
        self.reserved_bytes -= bytes;
    }

    /// Sets the memory budget for outstanding requests, in bytes.
    pub(super) fn set_bytes_max(&mut self, bytes: usize) {
        self.bytes_max = bytes.min(PROPOSAL_BYTES_OUTSTANDING_MAX);
    }

    /// True if the shard may send more requests.
    pub(super) fn has_credit(&self) -> bool {
        let free = self.free();
        free.requests > 0 && free.bytes > 0
    }

    /// True if requests that need no credit have exceeded the limit.
    pub(super) fn is_overdrawn(&self) -> bool {
        self.outstanding.requests > self.credits + usize::from(self.is_notifying)
    }

    /// How much more the shard may send.
    pub(super) fn free(&self) -> Outstanding {
        Outstanding {
            requests: self.credits.saturating_sub(self.outstanding.requests),
            bytes: self.bytes_max.saturating_sub(self.outstanding.bytes + self.reserved_bytes),
        }
    }

    /// The number of requests that await a reply.
    pub(super) fn outstanding(&self) -> usize {
        self.outstanding.requests
    }

    /// The payload bytes of requests that await a reply.
    pub(super) fn outstanding_bytes(&self) -> usize {
        self.outstanding.bytes
    }

    /// Sets fewer credits than the server has, so that tests can use them up.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn set_credits(&mut self, credits: usize) {
        assert!(credits <= PROPOSALS_OUTSTANDING_MAX, "the mailboxes have no room for more");
        self.credits = credits;
    }
}
