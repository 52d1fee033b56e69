//! A naive key-value store that has etcd's semantics and ignores speed. The checkers compare the server with
//! it.
//!
//! Owns: every version of every key. Takes: requests, each with the revision at which it is evaluated.
//! Gives: the correct response, and the changes that the request makes.
//! Always true: no version is ever removed, so that every revision can be queried.
//! Not here: errors because of a compaction, time, and the creation of leases (a lease is only an id that
//! keys name).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::history::{KeyValue, RecordedRange, RecordedRequest, ResponseBody, StoredChange};
use etchd_state::api::requests::{
    Compare, CompareOperand, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use etchd_stdx::types::{LeaseId, Revision};

/// All versions of all keys.
#[derive(Clone, Debug, Default)]
pub struct KvModel {
    /// The last revision minus 1. An empty store has revision 1, which is 0 here.
    committed: Revision,
    /// The versions of each key, in ascending order of revisions. `None` is a deletion.
    keys: BTreeMap<Bytes, Vec<(Revision, Option<KeyValue>)>>,
}

/// True if `key` is in the interval `start`..`end`, which has the special cases of etcd's `range_end`.
pub fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}

impl KvModel {
    /// The last revision; 1 if the store is empty.
    pub fn revision(&self) -> Revision {
        self.committed + 1
    }

    /// The version of a key at a revision, or `None` if the key did not exist then.
    pub fn get(&self, key: &[u8], revision: Revision) -> Option<&KeyValue> {
        let versions = self.keys.get(key)?;
        let at = versions.partition_point(|(main, _)| *main <= revision);
        versions.get(at.checked_sub(1)?)?.1.as_ref()
    }

    /// Appends one revision with these changes.
    pub fn commit(&mut self, changes: &[StoredChange]) {
        self.committed += 1;
        let revision = self.revision();
        for change in changes {
            let after = (!change.is_delete).then(|| change.kv.clone());
            self.keys.entry(change.kv.key.clone()).or_default().push((revision, after));
        }
    }

    /// The keys that are attached to a lease at a revision.
    pub fn attached(&self, lease: LeaseId, revision: Revision) -> Vec<Bytes> {
        let holds = |key: &&Bytes| self.get(key, revision).is_some_and(|kv| kv.lease == lease);
        self.keys.keys().filter(holds).cloned().collect()
    }

    /// The correct response to a request that is evaluated directly after `revision`, and the changes that it
    /// makes.
    pub fn evaluate(
        &self,
        request: &RecordedRequest,
        revision: Revision,
    ) -> (ResponseBody, Vec<StoredChange>) {
        let mut draft = DraftTxn { model: self, revision, after: BTreeMap::new(), changes: Vec::new() };
        let response = match request {
            RecordedRequest::Range(range) => ResponseBody::Range(draft.range(range)),
            RecordedRequest::Put(put) => draft.put(put),
            RecordedRequest::Delete(delete) => draft.delete(delete),
            RecordedRequest::Txn(txn) => draft.txn(txn),
            RecordedRequest::Compact(_) => ResponseBody::Compact,
            RecordedRequest::Grant(grant) => ResponseBody::Grant { id: grant.id, ttl: grant.ttl },
            RecordedRequest::Revoke(revoke) => {
                for key in self.attached(revoke.id, revision) {
                    draft.remove(&key);
                }
                ResponseBody::Revoke
            }
        };
        (response, draft.changes)
    }
}

/// A request under evaluation. Its later operations see the changes of its earlier ones.
struct DraftTxn<'a> {
    model: &'a KvModel,
    revision: Revision,
    after: BTreeMap<Bytes, Option<KeyValue>>,
    changes: Vec<StoredChange>,
}

impl DraftTxn<'_> {
    fn get(&self, key: &[u8]) -> Option<KeyValue> {
        match self.after.get(key) {
            Some(changed) => changed.clone(),
            None => self.model.get(key, self.revision).cloned(),
        }
    }

    /// The existing keys in an interval, in ascending order, including this request's changes so far.
    fn interval(&self, start: &[u8], end: &[u8]) -> Vec<KeyValue> {
        let old = self.model.keys.keys().filter(|key| contains(start, end, key));
        let mut keys: Vec<&Bytes> =
            old.chain(self.after.keys().filter(|key| contains(start, end, key))).collect();
        keys.sort();
        keys.dedup();
        keys.into_iter().filter_map(|key| self.get(key)).collect()
    }

    /// Evaluates a range. Of the sort options and filters, it supports only descending keys and mod revision
    /// bounds.
    fn range(&self, request: &RangeRequest) -> RecordedRange {
        let mut kvs: Vec<KeyValue> = if request.revision > 0 {
            let inside = self.model.keys.keys().filter(|key| contains(&request.key, &request.range_end, key));
            inside.filter_map(|key| self.model.get(key, request.revision).cloned()).collect()
        } else {
            self.interval(&request.key, &request.range_end)
        };
        let count = i64::try_from(kvs.len()).expect("few keys");
        if request.count_only {
            return RecordedRange { kvs: Vec::new(), more: false, count };
        }
        kvs.retain(|kv| request.max_mod_revision == 0 || kv.mod_revision <= request.max_mod_revision);
        kvs.retain(|kv| request.min_mod_revision == 0 || kv.mod_revision >= request.min_mod_revision);
        if request.sort_order == 2 {
            kvs.reverse();
        }
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let more = kvs.len() > limit;
        kvs.truncate(limit);
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        RecordedRange { kvs, more, count }
    }

    fn put(&mut self, request: &PutRequest) -> ResponseBody {
        let before = self.get(&request.key);
        let main = self.revision + 1;
        let kv = KeyValue {
            key: request.key.clone(),
            create_revision: before.as_ref().map_or(main, |kv| kv.create_revision),
            mod_revision: main,
            version: before.as_ref().map_or(1, |kv| kv.version + 1),
            value: request.value.clone(),
            lease: request.lease,
        };
        self.after.insert(request.key.clone(), Some(kv.clone()));
        self.changes.push(StoredChange { is_delete: false, kv });
        ResponseBody::Put(before.filter(|_| request.prev_kv))
    }

    /// Records the deletion of a key, which has to exist.
    fn remove(&mut self, key: &Bytes) {
        self.after.insert(key.clone(), None);
        let kv = KeyValue { key: key.clone(), mod_revision: self.revision + 1, ..KeyValue::default() };
        self.changes.push(StoredChange { is_delete: true, kv });
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> ResponseBody {
        let found = self.interval(&request.key, &request.range_end);
        for kv in &found {
            self.remove(&kv.key);
        }
        let deleted = i64::try_from(found.len()).expect("few keys");
        ResponseBody::Delete { deleted, previous: if request.prev_kv { found } else { Vec::new() } }
    }

    fn txn(&mut self, request: &TxnRequest) -> ResponseBody {
        let succeeded = request.compare.iter().all(|compare| self.compare(compare));
        let ops = if succeeded { &request.success } else { &request.failure };
        let responses = ops.iter().filter_map(|op| self.op(op)).collect();
        ResponseBody::Txn { succeeded, responses }
    }

    /// Evaluates one operation of a transaction. `None` for an empty operation.
    fn op(&mut self, op: &RequestOp) -> Option<ResponseBody> {
        match op {
            RequestOp::None => None,
            RequestOp::Range(range) => Some(ResponseBody::Range(self.range(range))),
            RequestOp::Put(put) => Some(self.put(put)),
            RequestOp::DeleteRange(delete) => Some(self.delete(delete)),
            RequestOp::Txn(txn) => Some(self.txn(txn)),
        }
    }

    /// Evaluates one comparison of a transaction, on a single key.
    fn compare(&self, compare: &Compare) -> bool {
        let found = self.get(&compare.key);
        let kv = found.clone().unwrap_or_default();
        let order = match &compare.operand {
            CompareOperand::None => std::cmp::Ordering::Equal,
            CompareOperand::Version(operand) => kv.version.cmp(operand),
            CompareOperand::CreateRevision(operand) => kv.create_revision.cmp(operand),
            CompareOperand::ModRevision(operand) => kv.mod_revision.cmp(operand),
            CompareOperand::Lease(operand) => kv.lease.cmp(operand),
            // A key that does not exist has no value, so that a comparison with its value always fails.
            CompareOperand::Value(_) if found.is_none() => return false,
            CompareOperand::Value(operand) => kv.value.cmp(operand),
        };
        // These are the numbers of etcd's `Compare.CompareResult`.
        match compare.result {
            0 => order.is_eq(),
            1 => order.is_gt(),
            2 => order.is_lt(),
            3 => order.is_ne(),
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> RecordedRequest {
        RecordedRequest::Put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
    }

    #[test]
    fn versions_deletes_and_old_revisions() {
        let mut model = KvModel::default();
        assert_eq!(model.revision(), 1);
        for request in [put("a", "1"), put("a", "2"), put("b", "3")] {
            let (_, changes) = model.evaluate(&request, model.revision());
            model.commit(&changes);
        }
        let kv = model.get(b"a", 3).expect("there");
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (2, 3, 2));
        let delete = DeleteRangeRequest { key: "a".into(), range_end: "c".into(), prev_kv: true };
        let (response, changes) = model.evaluate(&RecordedRequest::Delete(delete), 4);
        assert!(matches!(response, ResponseBody::Delete { deleted: 2, .. }));
        model.commit(&changes);
        assert_eq!((model.get(b"a", 5), model.get(b"a", 2).map(|kv| kv.version)), (None, Some(1)));
    }
}
