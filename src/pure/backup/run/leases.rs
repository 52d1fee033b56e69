//! The leases whose TTLs a run has to query, because events only carry lease ids.
//!
//! An id can be granted again with a different TTL, and no event shows that. But a lease can't end without its
//! keys being deleted. So the run tracks one key per lease, and queries again once that key is detached from it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::BuildHasher;
use std::time::Duration;

use foldhash::quality::FixedState;

use super::retry::{PAUSE_MAX, RetryBackoff};
use crate::changes::{KeyValue, LeaseTtl};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LeaseId, Revision};

/// The limit on tracked leases, and on waiting ones. Beyond it, some are queried twice or never.
const LEASES_MAX: usize = 100_000;
/// The most leases in one request.
const BATCH: usize = 64;
/// The pause after a batch that was not full, so that a busy lock does not cost a request per use.
const BATCH_PAUSE: Duration = Duration::from_millis(50);

/// The leases that a run has seen.
#[derive(Default)]
pub(super) struct SeenLeases {
    /// The leases that have a tracked key.
    tracked: BTreeSet<LeaseId>,
    /// The lease of each tracked key. Keys are hashed because they can be large.
    by_key: BTreeMap<u64, LeaseId>,
    waiting: VecDeque<LeaseId>,
    /// The waiting leases that no request has included yet.
    unrequested: BTreeSet<LeaseId>,
    in_flight: Option<LeaseLookup>,
    next_at: Monotonic,
    retry: RetryBackoff,
}

struct LeaseLookup {
    /// It is for this many of the first waiting leases.
    count: usize,
    /// The chain's last revision when it was sent; `None` if that chain has ended.
    revision: Option<Revision>,
}

impl SeenLeases {
    /// Queues a TTL query for the event's lease, unless a key is already tracked for that lease. Call it for each new
    /// event, in order. A delete has no lease, so it only stops the tracking of its key.
    pub(crate) fn track_event(&mut self, KeyValue { key, lease, .. }: &KeyValue) {
        let hash = FixedState::default().hash_one(key);
        if self.by_key.get(&hash) == Some(lease) {
            return;
        }
        if let Some(former) = self.by_key.remove(&hash) {
            self.tracked.remove(&former);
        }
        if self.tracked.len() == LEASES_MAX {
            self.clear_tracked();
        }
        if *lease != 0 && self.waiting.len() < LEASES_MAX && self.tracked.insert(*lease) {
            self.by_key.insert(hash, *lease);
            if self.unrequested.insert(*lease) {
                self.waiting.push_back(*lease);
            }
        }
    }

    fn clear_tracked(&mut self) {
        self.tracked.clear();
        self.by_key.clear();
    }

    /// Forgets the tracked leases and invalidates the query in flight, because the next chain may skip events or belong
    /// to another history.
    pub(crate) fn end_chain(&mut self) {
        self.clear_tracked();
        if let Some(request) = &mut self.in_flight {
            request.revision = None;
        }
    }

    /// Starts the next TTL query and returns its leases. `None` if no query is due, or one is in flight. `revision`
    /// is the chain's last revision.
    pub(crate) fn next_request(&mut self, revision: Revision, now: Monotonic) -> Option<Vec<LeaseId>> {
        if self.in_flight.is_some()
            || self.waiting.is_empty()
            || now < self.next_at
            || !self.retry.is_due(now)
        {
            return None;
        }
        let ids: Vec<LeaseId> = self.waiting.iter().take(BATCH).copied().collect();
        for id in &ids {
            self.unrequested.remove(id);
        }
        if ids.len() < BATCH {
            self.next_at = now + BATCH_PAUSE;
        }
        self.in_flight = Some(LeaseLookup { count: ids.len(), revision: Some(revision) });
        Some(ids)
    }

    /// Handles a failed request. Its leases stay queued for a retry after a backoff.
    pub(crate) fn failed(&mut self, now: Monotonic) {
        self.in_flight = None;
        self.retry.delay(now, PAUSE_MAX);
    }

    /// Completes the TTL query in flight. Returns the TTLs to add to the current chain, or none if the chain has ended
    /// since the query was sent.
    pub(crate) fn handle_response(&mut self, leases: Vec<LeaseTtl>) -> Vec<LeaseTtl> {
        let LeaseLookup { count, revision } = self.in_flight.take().expect("it was asked for");
        self.waiting.drain(..count);
        self.retry = RetryBackoff::default();
        leases
            .into_iter()
            .filter_map(|lease| Some(LeaseTtl { read_after: Some(revision?), ..lease }))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_queried_again_only_if_it_may_have_ended() {
        let pair = |key: &'static str, lease| KeyValue { key: key.into(), lease, ..KeyValue::default() };
        for (events, expected) in [
            ([("a", 7), ("b", 7)], &[][..]),
            ([("b", 0), ("b", 7)], &[]),
            ([("a", 0), ("b", 7)], &[7]),
            ([("a", 8), ("a", 7)], &[8, 7]),
        ] {
            let mut leases = SeenLeases::default();
            leases.track_event(&pair("a", 7));
            assert_eq!(leases.next_request(2, Monotonic(0)), Some(vec![7]));
            events.iter().for_each(|&(key, lease)| leases.track_event(&pair(key, lease)));
            assert_eq!(leases.handle_response(vec![LeaseTtl::default()])[0].read_after, Some(2));
            assert_eq!(leases.next_request(4, Monotonic(0)), None);
            assert_eq!(
                leases.next_request(4, Monotonic(0) + BATCH_PAUSE).unwrap_or_default(),
                expected,
                "{events:?}"
            );
        }
    }
}
