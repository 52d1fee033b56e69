//! Pending requests, and the waiter of each.

use std::collections::VecDeque;
use std::hash::{BuildHasherDefault, Hasher};

use bytes::Bytes;
use hashbrown::HashMap;

use super::messages::{Proposal, ReplyRecipient, Ticket};
use super::request_timeouts::RequestTimeouts;
use etchd_consensus::peers::PeerRequest;
use etchd_consensus::raft::Raft;
use etchd_state::api::log_payload::RequestIds;
use etchd_state::api::rpcs::RequestPriority;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LeaseId, Revision, Term};

/// What to do when a request's entry was applied, or when the request times out.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequestWaiter {
    /// Reply to the client.
    Client(Ticket),
    /// Reply to the client once the space that its compaction frees is available.
    ClientAfterCleaning(Ticket),
    /// Respond to the member that has sent this request.
    Member(PeerRequest),
    /// Continue startup, because this member's attributes or the cluster version are in the log.
    Published,
    /// Respond to a keepalive, because the lease has its full TTL again. It was renewed in this term.
    KeepAlive(ReplyRecipient, LeaseId, Term),
    /// Continue startup, because one of the members that `--force-new-cluster` drops was removed.
    FormerMemberRemoved,
    /// Do nothing. Another member has forwarded this membership change, and waits for the entry itself.
    ForwardedChange,
    /// Record the end of an automatic compaction to this revision that began at this time.
    AutoCompaction(Revision, Monotonic),
    /// Reject the requests that exceed the quota, because the alarm was raised.
    NoSpaceAlarm,
    /// Retry later if this learner was not promoted.
    Vote,
}

/// Hashes a request id so that successive ids are adjacent in the table, where the CPU prefetches them. Only this
/// member generates the ids that are inserted.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("an id is a u64")
    }

    fn write_u64(&mut self, id: u64) {
        // The table takes the bucket index from the lowest bits, and a tag from the highest seven.
        self.0 = id ^ id << 57;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Requests that are not in the log yet, and the waiters of all requests that are not applied. A request is
/// found by the id in its header when its entry is applied.
pub(super) struct PendingRequests {
    ids: RequestIds,
    /// Encoded requests that Raft has not taken yet, with their ids.
    queue: VecDeque<(u64, Bytes)>,
    /// True if Raft accepted nothing last time, for lack of a leader or of capacity.
    is_raft_full: bool,
    /// The waiters, each with the bytes of memory that are reserved for its request, and the sum of those.
    waiters: HashMap<u64, (RequestWaiter, u64), BuildHasherDefault<IdHasher>>,
    reserved_bytes: u64,
    pub(super) timeouts: RequestTimeouts,
}

impl PendingRequests {
    pub(super) fn new(ids: RequestIds) -> PendingRequests {
        PendingRequests {
            ids,
            queue: VecDeque::new(),
            is_raft_full: false,
            waiters: HashMap::default(),
            reserved_bytes: 0,
            timeouts: RequestTimeouts::default(),
        }
    }

    /// Generates a new request id.
    pub(super) fn next_id(&mut self) -> u64 {
        self.ids.next()
    }

    /// Queues an encoded request for the next call of `propose`.
    pub(super) fn push(&mut self, id: u64, payload: Bytes) {
        self.queue.push_back((id, payload));
    }

    /// Registers the waiter of a request. `deadline` is `None` for a request that can't get lost: on a sole
    /// member, everything in the log is eventually applied.
    ///
    /// # Panics
    /// Panics if another request with this id has a waiter.
    pub(super) fn wait(
        &mut self,
        id: u64,
        waiter: RequestWaiter,
        reserved_bytes: u64,
        deadline: Option<Monotonic>,
    ) {
        self.reserved_bytes += reserved_bytes;
        let earlier = self.waiters.insert(id, (waiter, reserved_bytes));
        assert!(earlier.is_none(), "the id {id:x} of a request was given twice");
        if let Some(deadline) = deadline {
            self.timeouts.add(id, deadline);
        }
    }

    /// Gives every waiter this deadline, unless it has an earlier one.
    pub(super) fn set_deadlines(&mut self, deadline: Monotonic) {
        let mut ids: Vec<u64> = self.waiters.keys().copied().collect();
        ids.sort_unstable();
        ids.into_iter().for_each(|id| self.timeouts.add(id, deadline));
    }

    /// Who waits for the request with this id; `None` if no one on this member does.
    pub(super) fn waiter(&self, id: u64) -> Option<&RequestWaiter> {
        self.waiters.get(&id).map(|(waiter, _)| waiter)
    }

    /// Removes a request's waiter, and releases its memory reservation.
    #[inline]
    pub(super) fn take_waiter(&mut self, id: u64) -> Option<RequestWaiter> {
        let (waiter, reserved_bytes) = self.waiters.remove(&id)?;
        self.reserved_bytes -= reserved_bytes;
        Some(waiter)
    }

    /// The bytes of memory that are reserved for the requests with a waiter.
    pub(super) fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes
    }

    /// The number of requests with a waiter.
    pub(super) fn waiter_count(&self) -> usize {
        self.waiters.len()
    }

    /// Removes the waiters of the startup entries (this member's attributes and the cluster version), because those
    /// will be proposed again.
    pub(super) fn drop_publish_waiters(&mut self) {
        self.waiters.retain(|_, (waiter, _)| !matches!(waiter, RequestWaiter::Published));
    }

    /// Removes and returns the next waiter with a deadline up to `until`. The flag is true if Raft had not taken
    /// its request yet, which is then withdrawn, so that its client can safely retry.
    pub(super) fn take_expired(&mut self, until: Monotonic) -> Option<(RequestWaiter, bool)> {
        while let Some(id) = self.timeouts.take_expired(until) {
            if let Some(waiter) = self.take_waiter(id) {
                let place = self.queue.iter().position(|(of, _)| *of == id);
                return Some((waiter, place.and_then(|place| self.queue.remove(place)).is_some()));
            }
        }
        None
    }

    /// Removes the client requests that Raft has not taken yet and whose ticket matches `is_chosen`. Returns them
    /// in order.
    pub(super) fn withdraw(&mut self, is_chosen: impl Fn(Ticket) -> bool) -> Vec<(Ticket, Proposal)> {
        let mut withdrawn = Vec::new();
        self.queue.retain(|(id, payload)| match self.waiters.get(id) {
            Some((
                waiter @ (RequestWaiter::Client(ticket) | RequestWaiter::ClientAfterCleaning(ticket)),
                reserved_bytes,
            )) if is_chosen(*ticket) => {
                let (payload, until_clean) =
                    (payload.clone(), matches!(waiter, RequestWaiter::ClientAfterCleaning(_)));
                // The quota has counted its cost.
                let proposal = Proposal {
                    id: *id,
                    payload,
                    priority: RequestPriority::Normal,
                    cost: 0,
                    is_plain: false,
                    until_clean,
                };
                withdrawn.push((*ticket, proposal));
                self.reserved_bytes -= reserved_bytes;
                self.waiters.remove(id);
                false
            }
            _ => true,
        });
        withdrawn
    }

    /// Passes the requests of this turn to Raft. Those that Raft can't accept now wait for a later turn.
    pub(super) fn propose(&mut self, raft: &mut Raft) {
        if self.queue.is_empty() {
            return;
        }
        // Rejected requests stay in the queue. Cloning them instead would cost an allocation each.
        let taken = raft.propose(std::iter::from_fn(|| Some(self.queue.pop_front()?.1)));
        self.is_raft_full = taken.is_err();
    }

    /// The number of requests that Raft has not taken yet.
    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// True if the next turn has something to propose that Raft may accept.
    pub(super) fn may_propose(&self) -> bool {
        !self.queue.is_empty() && !self.is_raft_full
    }

    /// True if requests are queued that Raft could not accept, for lack of a leader or of capacity.
    pub(super) fn are_deferred(&self) -> bool {
        !self.queue.is_empty() && self.is_raft_full
    }

    /// True if nothing waits to be proposed or to be applied.
    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty() && self.queue.is_empty()
    }

    /// The numbers of requests that wait for their entries, as (this member's own, other members' keepalives).
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn waiting(&self) -> (usize, usize) {
        let is_of_other = |waiter: &&RequestWaiter| {
            matches!(waiter, RequestWaiter::KeepAlive(ReplyRecipient::Member(_), ..))
        };
        let of_others = self.waiters.values().map(|(waiter, _)| waiter).filter(is_of_other).count();
        (self.waiters.len() - of_others, of_others)
    }
}
