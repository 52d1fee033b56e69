//! Deletes a key range in slices, without reading any record.

use bytes::Bytes;

use super::{Applier, key_range};
use crate::api::requests::DeleteRangeRequest;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KeyRange, RecordRef};

/// Units of work for each key that is deleted.
pub(super) const DELETE_UNITS: u32 = 3;

/// The result of a delete.
#[derive(Default)]
pub struct DeleteResult {
    /// The number of deleted keys.
    pub count: i64,
    /// The records of the deleted keys, if the request set `prev_kv`.
    pub previous: Vec<RecordRef>,
}

/// A delete in progress.
pub struct DeleteRun {
    keys: KeyRange,
    pub(super) wants_previous: bool,
    /// The last key that was deleted.
    after: Option<Bytes>,
    deleted: DeleteResult,
}

impl DeleteRun {
    pub(crate) fn new(request: &DeleteRangeRequest) -> DeleteRun {
        let keys = key_range(&request.key, &request.range_end);
        DeleteRun { keys, wants_previous: request.prev_kv, after: None, deleted: DeleteResult::default() }
    }

    /// Deletes keys, and detaches them from their leases, until none is left or the budget is spent. The caller
    /// ends the store's transaction.
    pub(crate) fn step(&mut self, applier: &mut Applier, work: &mut WorkBudget) -> SliceStep<DeleteResult> {
        if let KeyRange::Point(key) = self.keys.clone() {
            self.delete_one(&key, applier, work);
            return SliceStep::Done(std::mem::take(&mut self.deleted));
        }
        #[cfg(any(test, feature = "testing"))]
        if let Some(seed) = applier.delete_order_seed {
            self.delete_in_any_order(seed, applier, work);
        }
        let mut previous = Vec::new();
        while !work.is_spent() {
            let (store, leases, mut count) = (&mut applier.store, &mut applier.leases, 0);
            let last = store.delete_some(&self.keys, self.after.as_deref(), |key, deleted| {
                count += 1;
                if deleted.lease != 0 {
                    leases.detach(deleted.lease, key);
                }
                if self.wants_previous {
                    previous.push(deleted.addr);
                }
            });
            self.deleted.count += i64::from(count);
            self.deleted.previous.extend(previous.drain(..).map(|addr| store.record(addr)));
            work.charge(1 + (DELETE_UNITS + u32::from(self.wants_previous)) * count);
            if last.is_none() {
                return SliceStep::Done(std::mem::take(&mut self.deleted));
            }
            self.after = last;
        }
        SliceStep::More
    }

    fn delete_one(&mut self, key: &[u8], applier: &mut Applier, work: &mut WorkBudget) {
        work.charge(1 + DELETE_UNITS);
        let Some(before) = applier.delete(key) else { return };
        self.deleted.count += 1;
        if self.wants_previous {
            self.deleted.previous.push(applier.store.record(before.addr));
        }
    }

    /// Injected bug M19: the keys are deleted in the order of a hash with this seed.
    #[cfg(any(test, feature = "testing"))]
    fn delete_in_any_order(&mut self, seed: u64, applier: &mut Applier, work: &mut WorkBudget) {
        use etchd_store::mvcc::{RangeQuery, RangeWalk, RecordAccess};
        let query = RangeQuery::plain(self.keys.clone(), applier.store.working_revision());
        let mut walk = RangeWalk::new(RangeQuery { reads: RecordAccess::Keys, ..query });
        let SliceStep::Done(mut found) = walk.step(&applier.store.view(), &mut WorkBudget::new(u32::MAX))
        else {
            return;
        };
        let hasher = foldhash::fast::FixedState::with_seed(seed);
        found.records.sort_by_cached_key(|record| std::hash::BuildHasher::hash_one(&hasher, record.key()));
        found.records.iter().for_each(|record| self.delete_one(record.key(), applier, work));
    }
}
