//! Bytes that a request may add to the data, as etcd estimates them against the quota. A request that costs 0
//! adds nothing.

use super::requests::{PutView, RequestOp, TxnRequest};

/// The estimate for a key's metadata.
const OF_KEY: u64 = 256;
/// The estimate for a lease.
pub const OF_LEASE: u64 = 64;

/// The bytes that a put counts against the quota.
#[inline]
pub fn of_put(put: &PutView<'_>) -> u64 {
    OF_KEY + (put.key.len() + put.value.len()) as u64
}

/// The bytes that a transaction counts against the quota: those of its costlier branch, including nested transactions.
pub fn of_txn(txn: &TxnRequest) -> u64 {
    let of_branch = |branch: &[RequestOp]| branch.iter().map(of_operation).sum();
    u64::max(of_branch(&txn.success), of_branch(&txn.failure))
}

/// The bytes that one operation of a transaction counts against the quota.
fn of_operation(operation: &RequestOp) -> u64 {
    match operation {
        RequestOp::Put(put) => of_put(&PutView::from(put)),
        RequestOp::Txn(nested) => of_txn(nested),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) | RequestOp::None => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::requests::{DeleteRangeRequest, PutRequest};

    #[test]
    fn the_larger_branch_counts() {
        let put = |value: &'static str| {
            RequestOp::Put(PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() })
        };
        let nested = TxnRequest { failure: vec![put("123"), put("")], ..TxnRequest::default() };
        let txn = |success, failure| of_txn(&TxnRequest { compare: vec![], success, failure });
        assert_eq!(txn(vec![put("")], vec![]), 257);
        assert_eq!(txn(vec![put("12345")], vec![RequestOp::Txn(nested)]), 517);
        assert_eq!(txn(vec![RequestOp::DeleteRange(DeleteRangeRequest::default())], vec![]), 0);
    }
}
