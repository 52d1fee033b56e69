//! Estimates the memory needed to apply an operation to the current state. That can be far more than the
//! operation's own size.

use super::{Applier, key_range, txn};
use crate::api::requests::{
    AuthOperation, DeleteRangeRequest, LogOperation, Permission, PutView, RangeRequest, RequestOp, TxnRequest,
};
use crate::auth::AuthState;
use etchd_store::mvcc::{KeyRange, RecordRef, tombstone_bytes};

/// The approximate memory of a lease with its deadline.
pub const LEASE_BYTES: u64 = 200;
/// The memory per listed record. A list's capacity may be twice its length.
const LISTED_BYTES: u64 = 2 * size_of::<RecordRef>() as u64;
/// The approximate extra memory per record of a sorted list.
const SORTED_BYTES: u64 = 64;
/// The approximate memory of a user, a role or a permission, excluding its text.
const AUTH_ITEM_BYTES: u64 = 100;
/// The peak number of copies of the users and roles in memory, while a checkpoint encodes them.
const AUTH_COPIES: u64 = 4;
/// A range with a limit of at most this many keys counts as plain.
const SHORT_LIST_MAX: i64 = 16;

/// The memory that an operation needs, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryEstimate {
    /// For keys, versions, records, leases, users and roles, on every member.
    pub data: u64,
    /// For lists in the response, only on the member that received the request.
    pub response: u64,
    /// True if the operation puts a key, grants a lease, or adds to the users and roles.
    pub adds: bool,
}

impl std::iter::Sum for MemoryEstimate {
    fn sum<I: Iterator<Item = MemoryEstimate>>(needs: I) -> MemoryEstimate {
        needs.fold(MemoryEstimate::default(), |a, b| MemoryEstimate {
            data: a.data + b.data,
            response: a.response + b.response,
            adds: a.adds || b.adds,
        })
    }
}

/// The context of an estimate.
#[derive(Clone, Copy, Debug)]
pub struct EstimateContext {
    /// The number of entries that may be applied first. Unless it is 0, a transaction may take either branch.
    pub ahead: usize,
    /// The budget that the estimate is compared with. A fast, loose upper bound is used if it stays below this.
    pub space: u64,
}

/// True if a transaction is cheap in memory: it copies no stored value (`ignore_value`) and has no range that may list
/// many keys. It then needs a small multiple of its own size, and at most one more version of each key.
pub fn is_plain(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match op {
        RequestOp::Put(put) => !put.ignore_value,
        RequestOp::Range(range) => {
            range.range_end.is_empty() || range.count_only || (1..=SHORT_LIST_MAX).contains(&range.limit)
        }
        RequestOp::Txn(nested) => is_plain(nested),
        RequestOp::DeleteRange(_) | RequestOp::None => true,
    })
}

/// The approximate peak memory of a user, role or permission with this much text, including checkpoint copies.
fn auth_item_bytes(text_bytes: usize) -> u64 {
    (AUTH_ITEM_BYTES + text_bytes as u64) * AUTH_COPIES
}

fn permission_bytes(permission: &Permission) -> u64 {
    auth_item_bytes(permission.key.len() + permission.range_end.len())
}

/// The approximate peak memory of all users and roles. Takes time linear in their number.
pub fn auth_bytes(auth: &AuthState) -> u64 {
    let of_users = auth.users().map(|user| {
        let roles = user.roles.iter().map(|role| auth_item_bytes(role.len()));
        auth_item_bytes(user.name.len() + user.password.0.len()) + roles.sum::<u64>()
    });
    let of_roles = auth.roles().map(|role| {
        auth_item_bytes(role.name.len()) + role.permissions.iter().map(permission_bytes).sum::<u64>()
    });
    of_users.chain(of_roles).sum()
}

fn memory_for_auth(operation: &AuthOperation) -> MemoryEstimate {
    let data = match operation {
        AuthOperation::UserAdd(add) => auth_item_bytes(add.name.len() + add.hashed_password.0.len()),
        AuthOperation::UserChangePassword(change) => auth_item_bytes(change.hashed_password.0.len()),
        AuthOperation::UserGrantRole(grant) => auth_item_bytes(grant.role.len()),
        AuthOperation::RoleAdd(add) => auth_item_bytes(add.name.len()),
        AuthOperation::RoleGrantPermission(grant) => grant.perm.as_ref().map_or(0, permission_bytes),
        _ => 0,
    };
    MemoryEstimate { data, response: 0, adds: data > 0 }
}

impl Applier {
    /// Estimates the memory needed to apply an operation. A lease revocation counts as 0, because it can't be
    /// rejected.
    pub fn need(&self, operation: &LogOperation, estimate_context: EstimateContext) -> MemoryEstimate {
        match operation {
            LogOperation::Put(put) => self.memory_for_put(&PutView::from(put), estimate_context.ahead),
            LogOperation::DeleteRange(delete) => self.memory_for_deletes(vec![delete], estimate_context),
            LogOperation::Txn(txn) => self.memory_for_txn(txn, estimate_context),
            LogOperation::LeaseGrant(_) => MemoryEstimate { data: LEASE_BYTES, response: 0, adds: true },
            LogOperation::Auth(operation) => memory_for_auth(operation),
            _ => MemoryEstimate::default(),
        }
    }

    /// Estimates the memory needed to apply a put, if at most `ahead` other entries are applied first.
    pub fn memory_for_put(&self, put: &PutView<'_>, ahead: usize) -> MemoryEstimate {
        let kept = put.ignore_value.then(|| self.store.live(put.key)).flatten();
        let value_bytes = kept.map_or(put.value.len(), |version| self.store.record(version.addr).kv_len());
        // The lease has a copy of the key.
        let of_lease = if put.lease == 0 { 0 } else { tombstone_bytes(put.key) };
        MemoryEstimate {
            data: self.store.put_bytes(put.key, value_bytes, ahead) + of_lease,
            response: 0,
            adds: true,
        }
    }

    /// The larger of the two branches' estimates. A branch is skipped if the compares already rule it out.
    fn memory_for_txn(&self, txn: &TxnRequest, estimate_context: EstimateContext) -> MemoryEstimate {
        let foreseen = |result| {
            let is_result = |compare| txn::compare_result_if_known(compare, self) == Some(result);
            estimate_context.ahead == 0
                && if result { txn.compare.iter().all(is_result) } else { txn.compare.iter().any(is_result) }
        };
        let of = |branch, is_ruled_out| {
            if is_ruled_out {
                MemoryEstimate::default()
            } else {
                self.memory_for_branch(branch, estimate_context)
            }
        };
        let (a, b) = (of(&txn.success, foreseen(false)), of(&txn.failure, foreseen(true)));
        MemoryEstimate {
            data: a.data.max(b.data),
            response: a.response.max(b.response),
            adds: a.adds || b.adds,
        }
    }

    fn memory_for_branch(&self, branch: &[RequestOp], estimate_context: EstimateContext) -> MemoryEstimate {
        // Loose estimates must not add up to more than the budget.
        let estimate_context = EstimateContext {
            space: estimate_context.space / branch.len().max(1) as u64,
            ..estimate_context
        };
        let mut deletes = Vec::new();
        let others = branch.iter().map(|op| match op {
            RequestOp::Put(put) => self.memory_for_put(&PutView::from(put), estimate_context.ahead),
            RequestOp::Range(range) => MemoryEstimate {
                response: self.list_bytes(range, estimate_context),
                ..MemoryEstimate::default()
            },
            RequestOp::Txn(nested) => self.memory_for_txn(nested, estimate_context),
            RequestOp::DeleteRange(delete) => {
                deletes.push(delete);
                MemoryEstimate::default()
            }
            RequestOp::None => MemoryEstimate::default(),
        });
        let others = others.sum();
        [others, self.memory_for_deletes(deletes, estimate_context)].into_iter().sum()
    }

    /// The estimate for the tombstones and `prev_kv` lists of some deletes. Where ranges overlap, a key counts
    /// once.
    fn memory_for_deletes(
        &self,
        mut deletes: Vec<&DeleteRangeRequest>,
        estimate_context: EstimateContext,
    ) -> MemoryEstimate {
        deletes.sort_unstable_by_key(|delete| &delete.key);
        let (mut need, mut counted_to) = (MemoryEstimate::default(), &bytes::Bytes::new());
        for delete in deletes {
            let keys = key_range((&delete.key).max(counted_to), &delete.range_end);
            if delete.range_end.is_empty() && delete.key < *counted_to {
                continue;
            }
            need.data += self.store.tombstones_bytes(&keys, estimate_context.space);
            need.response += if delete.prev_kv { self.store.count(&keys) * LISTED_BYTES } else { 0 };
            if matches!(keys, KeyRange::From(_)) {
                break;
            }
            counted_to = counted_to.max(&delete.range_end);
        }
        need
    }

    /// The approximate memory for the list of records in the response to a range.
    fn list_bytes(&self, range: &RangeRequest, estimate_context: EstimateContext) -> u64 {
        if range.count_only {
            return 0;
        }
        let keys = key_range(&range.key, &range.range_end);
        let live = self.store.count(&keys);
        // Any deleted key may have been in the interval at an older revision.
        let deleted = || self.store.known_keys() - self.store.live_keys();
        let all = live + if range.revision > 0 && !range.range_end.is_empty() { deleted() } else { 0 };
        let count =
            u64::try_from(range.limit).ok().filter(|limit| *limit > 0).map_or(all, |limit| all.min(limit));
        let of_sorting = if range.sort_order == 0 && range.sort_target == 0 { 0 } else { SORTED_BYTES };
        // A key without its value is a copy, which is about as long as a tombstone.
        let of_copy = if range.keys_only {
            self.store.tombstones_bytes(&keys, estimate_context.space) / live.max(1)
        } else {
            0
        };
        count * (LISTED_BYTES + of_sorting + of_copy)
    }
}
