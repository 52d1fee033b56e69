//! Applies log entries offline, for example those of a corrupt data directory.

use super::entries::{self, EntryContent, EntryError};
use super::{Applier, ApplyOutcome};
use crate::api::log_payload;
use crate::api::requests::{LeaseGrantRequest, LogOperation, RequestOp};
use crate::auth::{Caller, ROOT};
use etchd_consensus::raft::{Entry, EntryKind};
use etchd_stdx::types::LeaseId;
use etchd_stdx::work::{SliceStep, WorkBudget};

/// Applies an entry as the cluster's members did. Pass `lost_ttl` if the lease table was lost: each unknown lease
/// that the entry uses is then first granted with that TTL in seconds.
///
/// # Errors
/// The entry can't be decoded. Nothing was changed.
pub fn replay(state: &mut Applier, entry: &Entry, lost_ttl: Option<i64>) -> Result<(), EntryError> {
    if entry.kind == EntryKind::Normal
        && !entry.payload.is_empty()
        && let Ok(request) = log_payload::decode(&entry.payload)
    {
        if let Some(ttl) = lost_ttl {
            let mut leases = Vec::new();
            collect_attached_leases(&request.operation, &mut leases);
            leases.retain(|id| state.leases().get(*id).is_none());
            for id in leases {
                apply_to_completion(
                    state,
                    Caller::default(),
                    LogOperation::LeaseGrant(LeaseGrantRequest::new(ttl, id)),
                );
            }
        }
        let caller = Caller { name: &request.username, revision: request.auth_revision };
        apply_to_completion(state, caller, request.operation);
        return Ok(());
    }
    // The valid entries that remain are empty ones, membership changes and v2 requests. None names a user.
    match entries::decode(entry)? {
        EntryContent::Nothing => {}
        // Only the cluster knew its learner limit. So a change that it rejected for that reason adds a surplus
        // learner here.
        EntryContent::Members(change) => state.change_members(&change, usize::MAX).unwrap_or_default(),
        EntryContent::Operation(operation) => {
            let caller = Caller { name: ROOT, revision: state.auth().revision() };
            apply_to_completion(state, caller, operation);
        }
    }
    Ok(())
}

fn apply_to_completion(state: &mut Applier, caller: Caller<'_>, operation: LogOperation) -> ApplyOutcome {
    if let Some(outcome) = state.begin(caller, operation) {
        return outcome;
    }
    loop {
        if let SliceStep::Done(outcome) = state.step(&mut WorkBudget::new(u32::MAX)) {
            return outcome;
        }
    }
}

/// Adds the leases to which an operation attaches keys.
fn collect_attached_leases(operation: &LogOperation, leases: &mut Vec<LeaseId>) {
    match operation {
        LogOperation::Put(put) => leases.extend(Some(put.lease).filter(|id| *id != 0)),
        LogOperation::Txn(txn) => {
            let mut waiting: Vec<&RequestOp> = txn.success.iter().chain(&txn.failure).collect();
            while let Some(part) = waiting.pop() {
                match part {
                    RequestOp::Put(put) if put.lease != 0 && !leases.contains(&put.lease) => {
                        leases.push(put.lease)
                    }
                    RequestOp::Txn(txn) => waiting.extend(txn.success.iter().chain(&txn.failure)),
                    _ => {}
                }
            }
        }
        _ => {}
    }
}
