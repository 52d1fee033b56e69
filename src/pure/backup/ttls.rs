//! Decides which of the recorded TTLs a lease has in a restored state.
//!
//! An id can be granted again whenever it has no keys, and a run reads TTLs only after the events. So the TTL
//! that counts is the first one read after the lease last went from no keys to one.

use std::collections::{BTreeMap, BTreeSet};

use crate::changes::LeaseTtl;
use etchd_stdx::types::{LeaseId, Revision};

/// The leases of a replay.
#[derive(Default)]
pub(crate) struct LeaseTtls {
    leases: BTreeMap<LeaseId, LeaseUsage>,
    /// The leases with keys whose TTL is unknown, or may be that of an earlier grant.
    unconfirmed: BTreeSet<LeaseId>,
}

#[derive(Default)]
struct LeaseUsage {
    keys: usize,
    /// It has had keys ever since this revision.
    since: Revision,
    /// In seconds.
    ttl: Option<i64>,
}

impl LeaseTtls {
    /// Records that a key moves between leases at a revision. The id 0 means no lease or no key.
    pub(crate) fn move_key(&mut self, from: LeaseId, to: LeaseId, revision: Revision) {
        if to != 0 {
            let usage = self.leases.entry(to).or_default();
            usage.keys += 1;
            if usage.keys == 1 {
                usage.since = revision;
                self.unconfirmed.insert(to);
            }
        }
        if from != 0 {
            let usage = self.leases.get_mut(&from).expect("it has this key");
            usage.keys -= 1;
            if usage.keys == 0 {
                self.unconfirmed.remove(&from);
            }
        }
    }

    /// Records a TTL read from the cluster, unless the lease has keys and its TTL is already confirmed. A TTL is
    /// confirmed if it was read after the lease got its first key, or has no `read_after`. Pass TTLs in the order in
    /// which they were read.
    pub(crate) fn record_ttl(&mut self, LeaseTtl { id, ttl, read_after }: LeaseTtl) {
        let usage = self.leases.entry(id).or_default();
        if usage.keys == 0 || self.unconfirmed.contains(&id) {
            usage.ttl = Some(ttl);
        }
        if read_after.is_none_or(|revision| revision >= usage.since) {
            self.unconfirmed.remove(&id);
        }
    }

    /// The number of leases with keys whose TTL is unknown, or may be that of an earlier grant of the id.
    pub(crate) fn unconfirmed_count(&self) -> usize {
        self.unconfirmed.len()
    }

    /// The leases that have keys, each with its best known TTL in seconds, in a snapshot's order.
    pub(crate) fn in_use(&self) -> Vec<(LeaseId, Option<i64>)> {
        // A snapshot sorts ids as unsigned numbers, so negative ones come last.
        let all = self.leases.range(0..).chain(self.leases.range(..0));
        all.filter(|(_, usage)| usage.keys > 0).map(|(id, usage)| (*id, usage.ttl)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_ttl_read_after_the_first_key_counts() {
        // The lease had a TTL of 30 s and lost its key. It has had a key again since revision 5.
        for (reads, expected, unconfirmed) in [
            (&[][..], 30, 1),
            (&[(40, Some(4))], 40, 1),
            (&[(40, Some(4)), (50, Some(5))], 50, 0),
            (&[(50, Some(5)), (60, Some(9))], 50, 0),
            (&[(50, None)], 50, 0),
        ] {
            let mut ttls = LeaseTtls::default();
            ttls.move_key(0, 7, 2);
            ttls.record_ttl(LeaseTtl { id: 7, ttl: 30, read_after: Some(2) });
            for (from, to, revision) in [(7, 0, 3), (0, 7, 5), (7, 7, 6)] {
                ttls.move_key(from, to, revision);
            }
            reads.iter().for_each(|&(ttl, read_after)| ttls.record_ttl(LeaseTtl { id: 7, ttl, read_after }));
            assert_eq!(
                (ttls.in_use(), ttls.unconfirmed_count()),
                (vec![(7, Some(expected))], unconfirmed),
                "{reads:?}"
            );
        }
    }
}
