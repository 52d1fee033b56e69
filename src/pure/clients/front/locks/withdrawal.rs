//! The clean-up after a call of Lock or Campaign that has failed, or whose client has gone.
//!
//! All calls with the same name and lease share one key, and they may run on different members at once. So a call deletes the
//! key only if it has created the key itself, and only if the key has not changed since. Every other call changes it: its entry
//! *marks* a key that is still at version 1, by a put that keeps the value and the lease. The log then decides. If the mark
//! comes first, the deletion fails its comparison. If the deletion comes first, the other call creates a new key.
//! Decision 0020 has the reasons.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::contender::{equals, target};
use crate::front::admission::Admission;
use etchd_state::api::requests::{CompareOperand, DeleteRangeRequest, RequestOp, TxnRequest};
use etchd_stdx::limits::locks::TOLD_KEYS_MAX;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// A key that a client has left behind, and that has to be deleted.
pub struct Withdrawal {
    /// The client's user, in whose name the key is deleted.
    pub admission: Admission,
    pub key: Bytes,
    pub created: Revision,
    /// True if etcd would try this deletion, too. It tries once, for a client without a user that was already waiting. Only
    /// such a deletion is made while a member may be serving repeated calls without marks.
    pub is_as_in_etcd: bool,
    /// A deletion that is lost is not repeated after this time.
    pub until: Monotonic,
}

impl Withdrawal {
    /// The transaction that deletes the key, unless it has changed since its creation.
    pub fn txn(&self) -> TxnRequest {
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        let is_unused = equals(&self.key, target::MOD, CompareOperand::ModRevision(self.created));
        TxnRequest {
            compare: vec![is_unused],
            success: vec![RequestOp::DeleteRange(delete)],
            failure: vec![],
        }
    }
}

/// The newest keys whose creating calls this shard has told yes, by their create revisions. No clean-up can come for these, so
/// that a holder that asks again on its connection needs no mark and makes no revision, as with etcd.
#[derive(Default)]
pub struct ToldKeys(BTreeSet<Revision>);

impl ToldKeys {
    pub fn add(&mut self, created: Revision) {
        self.0.insert(created);
        if self.0.len() > TOLD_KEYS_MAX {
            self.0.pop_first();
        }
    }

    pub fn contains(&self, created: Revision) -> bool {
        self.0.contains(&created)
    }
}
