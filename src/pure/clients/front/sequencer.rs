//! The shard's link to the sequencer.
//!
//! Owns: requests queued for the sequencer, the credits that limit them, and ReadIndex requests for HTTP/1.
//! Always true: a request is outstanding from when it is sent until its reply arrives. No client request is
//! decoded without a credit.
//! Not here: the calls that wait for replies (`calls`), and how replies become responses (`services`).

use std::collections::VecDeque;
use std::sync::Arc;

use etchd_sequencer::node::{RequestRejection, SequencerReply, SequencerRequest, Ticket, ToSequencer};
use etchd_stdx::limits::request::{PROPOSAL_BYTES_OUTSTANDING_MAX, PROPOSALS_OUTSTANDING_MAX};
use etchd_stdx::slab::SlabKey;

/// The request number in tickets that belong to no call. No call has this number.
const OF_NO_CALL: u64 = u64::MAX;

/// The bytes that one request to the sequencer occupies until its reply arrives.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InFlightBytes {
    /// Non-zero only for proposals.
    pub payload: usize,
    /// Reserved for the response. They take credits, but are not written to the log.
    pub response: usize,
}

/// The requests of a shard or of a client that await the sequencer's reply.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct InFlight {
    pub(super) requests: usize,
    pub(super) payload_bytes: usize,
    /// Includes the bytes that are reserved for responses.
    pub(super) bytes: usize,
}

impl InFlight {
    pub(super) fn add(&mut self, InFlightBytes { payload, response }: InFlightBytes) {
        self.requests += 1;
        self.payload_bytes += payload;
        self.bytes += payload + response;
    }

    pub(super) fn remove(&mut self, InFlightBytes { payload, response }: InFlightBytes) {
        self.requests -= 1;
        self.payload_bytes -= payload;
        self.bytes -= payload + response;
    }
}

/// A number of requests and of bytes that may be sent to the sequencer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Credits {
    pub(super) requests: usize,
    pub(super) bytes: usize,
}

/// The shard's end of the link.
pub(super) struct SequencerLink {
    shard: u16,
    requests: VecDeque<ToSequencer>,
    pub(super) in_flight: InFlight,
    /// The limit for `in_flight`.
    credits: Credits,
    /// True while a notice awaits its reply. The next notice is sent only after that.
    is_notifying: bool,
    /// Requests that their clients have abandoned, for the next notice.
    given_up: Vec<Ticket>,
    /// Results of [`SequencerLink::begin_read_index`], in request order.
    read_indexes: VecDeque<Result<(), RequestRejection>>,
}

impl SequencerLink {
    /// An idle link for the shard with this number.
    pub(super) fn new(shard: u16) -> SequencerLink {
        SequencerLink {
            shard,
            requests: VecDeque::new(),
            in_flight: InFlight::default(),
            credits: Credits { requests: PROPOSALS_OUTSTANDING_MAX, bytes: PROPOSAL_BYTES_OUTSTANDING_MAX },
            is_notifying: false,
            given_up: Vec::new(),
            read_indexes: VecDeque::new(),
        }
    }

    /// Sends a request for a call, whose key becomes the ticket.
    pub(super) fn send_request(&mut self, call: SlabKey, request: SequencerRequest, bytes: InFlightBytes) {
        self.in_flight.add(bytes);
        self.requests.push_back(ToSequencer { ticket: self.ticket(call), request });
    }

    /// The id that routes the sequencer's reply back to this shard and call.
    fn ticket(&self, call: SlabKey) -> Ticket {
        Ticket { shard: self.shard, request: call.to_u64() }
    }

    /// Sends a request that belongs to no call.
    fn send_detached(&mut self, request: SequencerRequest) {
        self.in_flight.add(InFlightBytes::default());
        let ticket = Ticket { shard: self.shard, request: OF_NO_CALL };
        self.requests.push_back(ToSequencer { ticket, request });
    }

    /// Starts a ReadIndex, which completes when the published view reflects everything that any client observed
    /// before this call.
    pub(super) fn begin_read_index(&mut self) {
        self.send_detached(SequencerRequest::ReadIndex);
    }

    /// The next result of [`SequencerLink::begin_read_index`].
    pub(super) fn poll_read_index(&mut self) -> Option<Result<(), RequestRejection>> {
        self.read_indexes.pop_front()
    }

    /// Queues a notice to the sequencer that the client has abandoned this call's proposal, keepalive or membership
    /// change.
    pub(super) fn give_up(&mut self, call: SlabKey) {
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
    pub(super) fn call_of_ticket(ticket: Ticket) -> Option<SlabKey> {
        (ticket.request != OF_NO_CALL).then(|| SlabKey::from_u64(ticket.request))
    }

    /// Handles a reply that belongs to no call.
    pub(super) fn handle_reply(&mut self, reply: &SequencerReply) {
        self.in_flight.remove(InFlightBytes::default());
        match reply {
            SequencerReply::ReadIndex => self.read_indexes.push_back(Ok(())),
            SequencerReply::Rejected(rejection) => self.read_indexes.push_back(Err(*rejection)),
            // Any other reply is for a notice.
            _ => self.is_notifying = false,
        }
    }

    /// Sets the memory budget for outstanding requests, in bytes.
    pub(super) fn set_bytes_max(&mut self, bytes: usize) {
        self.credits.bytes = bytes.min(PROPOSAL_BYTES_OUTSTANDING_MAX);
    }

    /// True if the requests in flight to the sequencer are below both limits, in number and in bytes.
    pub(super) fn has_credit(&self) -> bool {
        let free = self.free();
        free.requests > 0 && free.bytes > 0
    }

    /// True if more requests are in flight than the limit allows, not counting a report of abandoned requests or used
    /// tokens. That can happen because some requests are sent without checking the limit.
    pub(super) fn is_overdrawn(&self) -> bool {
        self.in_flight.requests > self.credits.requests + usize::from(self.is_notifying)
    }

    /// How many more requests and bytes the shard may send to the sequencer.
    pub(super) fn free(&self) -> Credits {
        Credits {
            requests: self.credits.requests.saturating_sub(self.in_flight.requests),
            bytes: self.credits.bytes.saturating_sub(self.in_flight.bytes),
        }
    }

    /// Sets fewer credits than the server has, so that tests can use them up.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn set_credits(&mut self, credits: usize) {
        assert!(credits <= PROPOSALS_OUTSTANDING_MAX, "the mailboxes have no room for more");
        self.credits.requests = credits;
    }
}
