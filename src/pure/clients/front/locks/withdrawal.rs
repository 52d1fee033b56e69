//! The clean-up after a call of Lock or Campaign that has failed, or whose client has gone.
//!
//! All calls with the same name and lease share one key, and they may run on different members at once. So a
//! call deletes the key only if no other one can have been told yes, which the log decides in one of two
//! ways:
//!
//! - The call has created the key, and the key has not changed since. Every other call changes it: its entry
//!   *marks* a key that is still at version 1, by a put that keeps the value and the lease.
//! - The lock has an older key. Calls that still wait with the deleted key then enter again.
//!
//! Decision 0020 has the reasons.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::contender::{equals, if_created, target};
use super::waiting_lines::{prefix, prefix_end};
use crate::front::admission::Admission;
use etchd_consensus::peers::LockRules;
use etchd_state::api::requests::{Compare, CompareOperand, DeleteRangeRequest, RequestOp, TxnRequest};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// Keys of which a shard remembers that their creators hold them. A call that is repeated for an older one
/// marks it.
const GRANTED_KEYS_MAX: usize = 4_096;

/// The number on the wire for a compare that holds if its left side is the greater one.
const GREATER: i32 = 1;

/// A key that a client has left behind, and that has to be deleted.
#[derive(Clone, Debug)]
pub(crate) struct Withdrawal {
    /// The client's user, in whose name the key is deleted.
    pub admission: Admission,
    /// The name of the lock or election.
    pub name: Bytes,
    pub key: Bytes,
    pub created: Revision,
    /// True if the call has created the key.
    pub is_creator: bool,
    /// True if etcd would try this deletion, too. It tries once, for a client without a user that was already
    /// waiting. Only such a deletion is made while a member may be serving repeated calls without marks.
    pub is_as_in_etcd: bool,
    /// A deletion that is lost is not repeated after this time.
    pub until: Monotonic,
}

impl Withdrawal {
    /// The transaction that deletes the key, or `None` if the rules of some member allow none.
    pub(crate) fn txn(&self, rules: LockRules) -> Option<TxnRequest> {
        if !self.is_creator || rules == LockRules::OfEtcd && !self.is_as_in_etcd {
            return (rules == LockRules::EntersAgain).then(|| self.if_waiting());
        }
        // Next to etcd, the creator deletes a key that calls at etcd share anyway, because they leave no mark.
        // Sparing a marked key that still waits would protect no holder, and would block the lock.
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        let is_unused = equals(&self.key, target::MOD, CompareOperand::ModRevision(self.created));
        Some(TxnRequest {
            compare: vec![is_unused],
            success: vec![RequestOp::DeleteRange(delete)],
            failure: vec![RequestOp::Txn(self.if_waiting())],
        })
    }

    /// Deletes the key if the lock has an older one. The key is named as an interval, by which members know a
    /// withdrawal.
    fn if_waiting(&self) -> TxnRequest {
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
        if_created(&self.key, self.created, RequestOp::Txn(unless_first))
    }
}

/// The newest keys whose creating calls this shard has told yes, by their create revisions. No clean-up can
/// come for these, so that a holder that asks again on its connection needs no mark and makes no revision, as
/// with etcd.
#[derive(Default)]
pub(crate) struct GrantedKeys(BTreeSet<Revision>);

impl GrantedKeys {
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
