//! The replicated table of leases. It is a persistent data structure, so that a view of it costs O(1).

use std::sync::Arc;

use bytes::Bytes;

use etchd_stdx::cow::{CowMap, Weighted};
use etchd_stdx::prng::Prng;
use etchd_stdx::types::LeaseId;
use etchd_store::mvcc::tombstone_bytes;

/// Memory is reserved for revoking a lease whose tombstones need at least this much. Those of smaller leases fit
/// into the margin.
const LARGE_LEASE_BYTES_MIN: u64 = 1 << 20;

/// A lease, as every member knows it.
#[derive(Clone, Debug)]
pub struct Lease {
    /// The id, which is never 0.
    pub id: LeaseId,
    /// The granted TTL in seconds, after it was raised to the minimum.
    pub ttl: i64,
    /// The remaining TTL in seconds when it was last recorded in the log. 0 means that the lease has its full
    /// TTL.
    pub remaining_ttl: i64,
    /// The attached keys, in key order.
    pub keys: CowMap<Bytes, AttachedKey>,
    /// The bytes of memory that the tombstones of those keys will take.
    pub tombstones_bytes: u64,
}

impl Lease {
    /// The memory to keep free for the tombstones that revoking this lease will write. 0 for a small lease.
    fn reserved_bytes(&self) -> u64 {
        if self.tombstones_bytes < LARGE_LEASE_BYTES_MIN { 0 } else { self.tombstones_bytes }
    }
}

/// The value for an attached key. The key itself is the key of the map.
#[derive(Clone, Debug)]
pub struct AttachedKey;

impl Weighted for AttachedKey {}

/// All leases by id. A clone costs O(1) and never changes.
#[derive(Clone, Debug, Default)]
pub struct LeaseTable {
    leases: CowMap<LeaseId, Arc<Lease>>,
    reserved_bytes: u64,
    digest: u64,
}

/// An order-independent digest of lease ids.
pub fn digest_of(ids: impl IntoIterator<Item = LeaseId>) -> u64 {
    ids.into_iter().map(|id| Prng::new(id.cast_unsigned()).next_u64()).fold(0, u64::wrapping_add)
}

impl LeaseTable {
    /// The [`digest_of`] all lease ids. It is maintained incrementally, so this takes O(1).
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The memory that must stay free for revoking large leases, because a revoke cannot be rejected or split.
    pub fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes
    }

    /// The lease with this id.
    #[inline]
    pub fn get(&self, id: LeaseId) -> Option<&Arc<Lease>> {
        self.leases.get(&id)
    }

    /// The number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// True if there are no leases.
    #[cfg(any(test, feature = "internals"))]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All leases in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Lease>> {
        self.leases.iter().map(|(_, lease)| lease)
    }

    /// The lease with the smallest id that is at least `id`.
    pub fn first_from(&self, id: LeaseId) -> Option<&Arc<Lease>> {
        self.leases.iter_from(|other| *other < id).next().map(|(_, lease)| lease)
    }

    /// A copy of this table with only the ids and the granted TTLs: no keys, and no recorded remaining TTLs.
    #[must_use]
    pub fn without_keys(&self) -> LeaseTable {
        let mut table = LeaseTable::default();
        self.iter().for_each(|lease| table.grant(lease.id, lease.ttl));
        table
    }

    /// Adds a lease. The caller has checked that the id is free.
    pub fn grant(&mut self, id: LeaseId, ttl: i64) {
        assert!(id != 0, "id 0 means no lease");
        let lease = Lease { id, ttl, remaining_ttl: 0, keys: CowMap::default(), tombstones_bytes: 0 };
        let earlier = self.leases.insert(id, Arc::new(lease));
        assert!(earlier.is_none(), "lease {id} was granted twice");
        self.digest = self.digest.wrapping_add(digest_of([id]));
    }

    /// Removes a lease, whether keys are attached to it or not.
    pub fn revoke(&mut self, id: LeaseId) {
        let lease = self.leases.remove(&id).expect("only a lease that is there is revoked");
        self.reserved_bytes -= lease.reserved_bytes();
        self.digest = self.digest.wrapping_sub(digest_of([id]));
    }

    /// Sets the recorded remaining TTL in seconds. An unknown id is ignored, as in etcd.
    pub fn checkpoint(&mut self, id: LeaseId, remaining_ttl: i64) {
        self.edit_lease(id, |lease| lease.remaining_ttl = remaining_ttl);
    }

    /// Attaches a key to a lease. An unknown id is ignored.
    pub fn attach(&mut self, id: LeaseId, key: &[u8]) {
        self.edit_lease(id, |lease| {
            if lease.keys.insert(Bytes::copy_from_slice(key), AttachedKey).is_none() {
                lease.tombstones_bytes += tombstone_bytes(key);
            }
        });
    }

    /// Detaches a key. A lease that no longer exists is ignored, because its keys are being deleted at this
    /// moment.
    pub fn detach(&mut self, id: LeaseId, key: &[u8]) {
        self.edit_lease(id, |lease| {
            if lease.keys.remove(&Bytes::copy_from_slice(key)).is_some() {
                lease.tombstones_bytes -= tombstone_bytes(key);
            }
        });
    }

    /// Replaces a lease by an edited copy, and updates `reserved_bytes`. An unknown id is ignored.
    fn edit_lease(&mut self, id: LeaseId, edit: impl FnOnce(&mut Lease)) {
        if let Some(lease) = self.leases.get(&id) {
            let mut lease = Lease::clone(lease);
            self.reserved_bytes -= lease.reserved_bytes();
            edit(&mut lease);
            self.reserved_bytes += lease.reserved_bytes();
            self.leases.insert(id, Arc::new(lease));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_reserved_only_for_large_leases() {
        let (mut table, long) = (LeaseTable::default(), vec![b'k'; LARGE_LEASE_BYTES_MIN as usize]);
        [7, 8].into_iter().for_each(|id| table.grant(id, 60));
        [7, 8].into_iter().for_each(|id| table.attach(id, b"a"));
        assert_eq!(table.reserved_bytes(), 0);
        [7, 7, 8].into_iter().for_each(|id| table.attach(id, &long));
        let each = tombstone_bytes(b"a") + tombstone_bytes(&long);
        assert_eq!(table.reserved_bytes(), 2 * each);
        table.detach(7, &long);
        table.detach(8, b"absent");
        assert_eq!(table.reserved_bytes(), each);
        table.revoke(8);
        assert_eq!(table.reserved_bytes(), 0);
    }

    #[test]
    fn a_view_of_the_table_does_not_change() {
        let mut table = LeaseTable::default();
        table.grant(7, 60);
        table.attach(7, b"b");
        table.attach(7, b"a");
        let before = table.clone();
        table.detach(7, b"a");
        table.checkpoint(7, 12);
        table.checkpoint(8, 12);
        table.grant(-3, 5);
        assert_eq!(before.get(7).unwrap().keys.iter().map(|(k, _)| &k[..]).collect::<Vec<_>>(), [b"a", b"b"]);
        assert_eq!(before.get(7).unwrap().remaining_ttl, 0);
        assert_eq!(table.get(7).unwrap().keys.len(), 1);
        assert_eq!(table.get(7).unwrap().remaining_ttl, 12);
        assert_eq!(table.iter().map(|l| l.id).collect::<Vec<_>>(), [-3, 7]);
        table.revoke(7);
        assert!(table.get(7).is_none() && before.get(7).is_some());
        assert_eq!((table.digest(), before.digest()), (digest_of([-3]), digest_of([7])));
    }
}
