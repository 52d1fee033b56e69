//! The clean-up after a Lock or Campaign call that has failed, or whose client has left.
//!
//! All calls with the same name and lease share one key, and they may run on different members at once. So a call
//! deletes the key only if no other call can have succeeded with it. A transaction in the Raft log proves that in
//! one of two ways:
//!
//! - The call has created the key, and the key has not changed since. Every other call changes it: its entry
//!   *marks* a key that is still at version 1, by a put that keeps the value and the lease.
//! - The lock has an older key. Calls that still wait with the deleted key then enter again.
//!
//! Decision 0020 has the reasons.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::contender::{equals, target, txn_if_created_at};
use super::waiting_lines::{prefix, prefix_end};
use crate::front::admission::Admission;
use etchd_consensus::peers::LockRules;
use etchd_state::api::requests::{Compare, CompareOperand, DeleteRangeRequest, RequestOp, TxnRequest};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// The most granted keys that a shard remembers. A repeated call for an older one marks it.
const GRANTED_KEYS_MAX: usize = 4_096;

/// The wire value of the `GREATER` compare result.
const GREATER: i32 = 1;

/// A key that a client has left behind, and that has to be deleted.
#[derive(Clone, Debug)]
pub(crate) struct KeyWithdrawal {
    /// The client's user, on whose behalf the key is deleted.
    pub admission: Admission,
    /// The name of the lock or election.
    pub name: Bytes,
    pub key: Bytes,
    pub created: Revision,
    /// True if the call has created the key.
    pub is_creator: bool,
    /// True if etcd would also attempt this deletion. It tries once, for an anonymous client that was already
    /// waiting. While some member may serve repeated calls without marks, only such deletions are made.
    pub is_as_in_etcd: bool,
    /// A lost deletion is not retried after this time.
    pub until: Monotonic,
}

impl KeyWithdrawal {
    /// The transaction that deletes the key if no other call can have succeeded with it. `None` if `rules`, which
    /// all voters follow, make no such deletion safe.
    pub(crate) fn txn(&self, rules: LockRules) -> Option<TxnRequest> {
        if !self.is_creator || rules == LockRules::OfEtcd && !self.is_as_in_etcd {
            return (rules == LockRules::EntersAgain).then(|| self.delete_if_waiting_txn());
        }
        // In a cluster with etcd members, the creator deletes a key shared with calls on etcd anyway, because
        // those leave no mark. Sparing a marked key that is still waiting would protect no holder, and would block
        // the lock.
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        let is_unused = equals(&self.key, target::MOD, CompareOperand::ModRevision(self.created));
        Some(TxnRequest {
            compare: vec![is_unused],
            success: vec![RequestOp::DeleteRange(delete)],
            failure: vec![RequestOp::Txn(self.delete_if_waiting_txn())],
        })
    }

    /// A transaction that deletes the key if the lock has an older one. It names the key as a range, by which members
    /// recognize the deletion as the clean-up of a failed call.
    fn delete_if_waiting_txn(&self) -> TxnRequest {
        let range_end = [&self.key[..], b"\0"].concat().into();
        let delete = DeleteRangeRequest { key: self.key.clone(), range_end, prev_kv: false };
        let is_first = Compare {
            result: GREATER,
            range_end: prefix_end(&self.name).into(),
            ..equals(
                &prefix(&self.name).into(),
                target::CREATE,
                CompareOperand::CreateRevision(self.created - 1),
            )
        };
        let unless_first = TxnRequest {
            compare: vec![is_first],
            success: vec![],
            failure: vec![RequestOp::DeleteRange(delete)],
        };
        txn_if_created_at(&self.key, self.created, RequestOp::Txn(unless_first))
    }
}

/// The create revisions of the newest keys whose creating calls succeeded on this shard. These keys can never be
/// withdrawn. So a holder that repeats the call on its connection needs no mark and creates no revision, as in
/// etcd.
#[derive(Default)]
pub(crate) struct GrantedKeys(BTreeSet<Revision>);

impl GrantedKeys {
    /// Remembers the create revision of a key whose call has acquired its lock or won its election. Drops the oldest
    /// revision beyond [`GRANTED_KEYS_MAX`].
    pub(crate) fn add(&mut self, created: Revision) {
        self.0.insert(created);
        if self.0.len() > GRANTED_KEYS_MAX {
            self.0.pop_first();
        }
    }

    pub(crate) fn contains(&self, created: Revision) -> bool {
        self.0.contains(&created)
    }
}
