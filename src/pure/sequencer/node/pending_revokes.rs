//! Finds lease revokes among the committed but unapplied entries.
//!
//! A keepalive has to wait only for a revoke of its own lease. Otherwise a client with expensive writes could
//! delay it until the lease has expired. Entries are scanned only when a keepalive finds some pending, and each
//! only once.

use std::collections::VecDeque;

use etchd_consensus::raft::Entry;
use etchd_state::api::log_payload;
use etchd_stdx::types::{LeaseId, LogIndex};

/// The results of the scan so far.
#[derive(Default)]
pub(super) struct PendingRevokes {
    /// The last entry that was scanned.
    seen: LogIndex,
    /// The entries that revoke a lease. `None` stands for an entry that was already being applied before it could
    /// be scanned.
    found: VecDeque<(LogIndex, Option<LeaseId>)>,
}

impl PendingRevokes {
    /// True if an entry after `applied` and up to `until` may revoke the lease. `waiting` are the committed
    /// entries that have not started to be applied.
    pub(super) fn may_revoke(
        &mut self,
        lease: LeaseId,
        applied: LogIndex,
        waiting: &VecDeque<Entry>,
        until: LogIndex,
    ) -> bool {
        self.seen = self.seen.max(applied);
        self.found.drain(..self.found.partition_point(|(index, _)| *index <= applied));
        for entry in waiting.range(waiting.partition_point(|entry| entry.index <= self.seen)..) {
            if entry.index > self.seen.next() {
                self.found.push_back((self.seen.next(), None));
            }
            if let Some(revoked) = log_payload::peek_revoked_lease(&entry.payload) {
                self.found.push_back((entry.index, Some(revoked)));
            }
            self.seen = entry.index;
        }
        let mut due = self.found.iter().take_while(|(index, _)| *index <= until);
        self.seen < until || due.any(|(_, revoked)| revoked.is_none_or(|revoked| revoked == lease))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_state::api::requests::{InternalRequest, LeaseRevokeRequest, LogOperation};

    /// The entries from `first` on, which revoke these leases.
    fn entries(first: u64, leases: &[LeaseId]) -> VecDeque<Entry> {
        let entry = |(index, id): (u64, &LeaseId)| {
            let operation = LogOperation::LeaseRevoke(LeaseRevokeRequest { id: *id });
            let request = InternalRequest { id: 1, username: String::new(), auth_revision: 0, operation };
            Entry {
                index: LogIndex(index),
                payload: log_payload::encode(&request).into(),
                ..Entry::default()
            }
        };
        (first..).zip(leases).map(entry).collect()
    }

    #[test]
    fn only_a_revoke_of_the_same_lease_and_entries_that_were_not_seen_count() {
        let mut revokes = PendingRevokes::default();
        let mut may_revoke = |lease, applied, waiting: &VecDeque<Entry>, until| {
            revokes.may_revoke(lease, LogIndex(applied), waiting, LogIndex(until))
        };
        let waiting = entries(12, &[5, 6, 7]);
        assert!(may_revoke(9, 10, &waiting, 14), "entry 11 is half applied, and unknown");
        assert!(!may_revoke(9, 11, &waiting, 14));
        assert!(may_revoke(9, 11, &waiting, 15), "entry 15 was not handed out to be applied yet");
        assert!(may_revoke(7, 11, &waiting, 14) && !may_revoke(7, 11, &waiting, 13));
        let rest = entries(14, &[7]);
        assert!(
            may_revoke(6, 12, &rest, 14) && !may_revoke(5, 12, &rest, 14),
            "entry 13 is half applied, and known"
        );
    }
}
