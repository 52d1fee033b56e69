//! Stateless validation of requests.
//!
//! Owns: nothing. It finds the first error in a decoded request.
//! Always true: errors are found in etcd's order and reported with etcd's statuses. A hostile request of size n
//! costs at most n log n steps and bounded stack space.
//! Not here: checks against the key space (`apply`), and the size of requests (`log_payload`).

mod overlap;

use super::requests::*;
use super::status::{self, Status};
use etchd_stdx::limits::request::TXN_LEVELS_MAX;

/// The largest defined number of `sort_order`, DESCEND.
const SORT_ORDER_MAX: i32 = 2;
/// The largest defined number of `sort_target`, VALUE.
const SORT_TARGET_MAX: i32 = 4;
/// The largest defined number of a compare's `result`, NOT_EQUAL.
const COMPARE_RESULT_MAX: i32 = 3;
/// The largest defined number of a compare's `target`, LEASE.
const COMPARE_TARGET_MAX: i32 = 4;
/// The number of `sort_order` NONE.
const NONE: i32 = 0;
/// The number of `sort_order` ASCEND.
const ASCEND: i32 = 1;
/// The number of `sort_target` KEY.
const KEY: i32 = 0;

/// Checks a Range, alone or in a transaction.
///
/// # Errors
/// EmptyKey, then InvalidSortOption.
pub fn validate_range(range: &RangeRequest) -> Result<(), Status> {
    if range.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    let defined = (0..=SORT_ORDER_MAX).contains(&range.sort_order)
        && (0..=SORT_TARGET_MAX).contains(&range.sort_target);
    if defined { Ok(()) } else { Err(status::INVALID_SORT_OPTION) }
}

/// Checks a RangeStream, whose result must be streamable in chunks.
///
/// # Errors
/// Those of [`validate_range`], then Unimplemented for a sort order other than that of the keys, then
/// Unimplemented for revision filters.
pub fn validate_range_stream(range: &RangeRequest) -> Result<(), Status> {
    validate_range(range)?;
    // Without an order the target has no meaning.
    let natural = range.sort_order == NONE || range.sort_order == ASCEND && range.sort_target == KEY;
    if !natural {
        return Err(status::RANGE_STREAM_SORT);
    }
    let filters = [
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    if filters == [0; 4] { Ok(()) } else { Err(status::RANGE_STREAM_FILTERS) }
}

/// Checks a Put, alone or in a transaction.
///
/// # Errors
/// EmptyKey, ValueProvided, LeaseProvided.
pub fn validate_put(put: &PutView<'_>) -> Result<(), Status> {
    if put.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    if put.ignore_value && !put.value.is_empty() {
        return Err(status::VALUE_PROVIDED);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(status::LEASE_PROVIDED);
    }
    Ok(())
}

/// Checks a DeleteRange, alone or in a transaction.
///
/// # Errors
/// EmptyKey if the request has no key.
pub fn validate_delete_range(delete: &DeleteRangeRequest) -> Result<(), Status> {
    if delete.key.is_empty() { Err(status::EMPTY_KEY) } else { Ok(()) }
}

/// Checks a Txn: first its structure, then that no branch puts a key twice or both puts and deletes it.
///
/// # Errors
/// TooManyOps, EmptyKey, an undefined compare, the errors of the operations, KeyNotFound for an empty
/// operation; then DuplicateKey.
pub fn validate_txn(txn: &TxnRequest, max_ops: usize) -> Result<(), Status> {
    check_structure(txn, max_ops, 1)?;
    overlap::check(&txn.success)?;
    overlap::check(&txn.failure)
}

/// Checks a transaction that may have up to `budget` operations. `level` is its nesting depth, counted from 1.
///
/// The recursion is bounded in two ways: a nested transaction is one operation of its parent, which leaves it
/// a smaller budget, and `TXN_LEVELS_MAX` caps the depth so that the stack cannot overflow.
fn check_structure(txn: &TxnRequest, budget: usize, level: usize) -> Result<(), Status> {
    if level > TXN_LEVELS_MAX {
        return Err(status::TOO_MANY_OPS);
    }
    let ops = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let rest = budget.checked_sub(ops).ok_or(status::TOO_MANY_OPS)?;
    if txn.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(status::EMPTY_KEY);
    }
    let is_defined = |compare: &Compare| {
        (0..=COMPARE_RESULT_MAX).contains(&compare.result)
            && (0..=COMPARE_TARGET_MAX).contains(&compare.target)
    };
    if !txn.compare.iter().all(is_defined) {
        return Err(status::INVALID_COMPARE);
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Txn(txn) => check_structure(txn, rest, level + 1)?,
            leaf => check_leaf(leaf)?,
        }
    }
    Ok(())
}

/// Checks an operation that is not a transaction. A transaction always passes.
pub(super) fn check_leaf(op: &RequestOp) -> Result<(), Status> {
    match op {
        RequestOp::Range(range) => validate_range(range),
        RequestOp::Put(put) => validate_put(&PutView::from(put)),
        RequestOp::DeleteRange(delete) => validate_delete_range(delete),
        RequestOp::Txn(_) => Ok(()),
        RequestOp::None => Err(status::KEY_NOT_FOUND),
    }
}

/// True if the transaction changes nothing, whatever the result of its compares. Then it need not go through the
/// log. A nested transaction counts as a write, as in etcd.
pub fn is_read_only(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| matches!(op, RequestOp::Range(_)))
}

/// True if every operation in both branches is a serializable range, or if there are no operations.
pub fn is_serializable(txn: &TxnRequest) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .all(|op| matches!(op, RequestOp::Range(range) if range.serializable))
}

#[cfg(test)]
mod tests;
