//! C8: after every crash, a member has everything that it acknowledged or exposed, and nothing else. C10: the
//! revision and the compact revision never decrease.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::locks::changes_only_lock_key;
use crate::history::{
    CallOutcome, GroundTruth, History, RecordedCall, RecordedRequest, ResponseBody, StoredChange, Violation,
};
use etchd_state::api::requests::{PutRequest, RequestOp, TxnRequest};
use etchd_stdx::types::Revision;

/// Checker C8 after a restart: the changes `found` in the recovered member must match those published. `revision` and
/// `compact_revision` are the member's. `revision` must be at least `least`, the last revision published before the
/// restart.
pub fn check_recovery(
    truth: &GroundTruth,
    least: Revision,
    found: &BTreeMap<Revision, Vec<StoredChange>>,
    revision: Revision,
    compact_revision: Revision,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    if revision < least {
        let text = format!("revision {least} was published, after a restart there is only {revision}");
        violations.push(Violation::new("C8", text));
    }
    let known = usize::try_from(revision - 1).unwrap_or(0).min(truth.revisions.len());
    for (at, published) in truth.revisions[..known].iter().enumerate() {
        let main = Revision::try_from(at).expect("few revisions") + 2;
        let found = found.get(&main).map_or(&[][..], Vec::as_slice);
        let right = if main > compact_revision {
            found == published.changes
        } else {
            // A compaction may have removed some of the changes, but it adds none.
            found.iter().all(|change| published.changes.contains(change))
        };
        if !right {
            violations
                .push(Violation::new("C8", format!("revision {main} is not what it was before a restart")));
            break;
        }
    }
    violations.extend(key_lost_by_compaction(truth, found, compact_revision));
    violations
}

/// Reports a key that existed at the compact revision and is not in `found`. A compaction may remove only history.
fn key_lost_by_compaction(
    truth: &GroundTruth,
    found: &BTreeMap<Revision, Vec<StoredChange>>,
    compact_revision: Revision,
) -> Option<Violation> {
    let mut alive: BTreeMap<&Bytes, &StoredChange> = BTreeMap::new();
    let compacted = usize::try_from(compact_revision - 1).unwrap_or(0).min(truth.revisions.len());
    for change in truth.revisions[..compacted].iter().flat_map(|published| &published.changes) {
        alive.insert(&change.kv.key, change);
    }
    let gone = alive.values().find(|change| {
        let found = found.get(&change.kv.mod_revision).map_or(&[][..], Vec::as_slice);
        !change.is_delete && !found.contains(change)
    })?;
    let text = format!("{:?} lived at the compaction at {compact_revision} and is gone", gone.kv.key);
    Some(Violation::new("C8", text))
}

/// All puts that a request may make, in both branches of its transactions.
fn possible_puts(request: &RecordedRequest) -> Vec<&PutRequest> {
    /// Appends the puts in both branches of `txn`, including nested transactions, to `puts`.
    fn of_txn<'a>(txn: &'a TxnRequest, puts: &mut Vec<&'a PutRequest>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                RequestOp::Put(put) => puts.push(put),
                RequestOp::Txn(txn) => of_txn(txn, puts),
                RequestOp::None | RequestOp::Range(_) | RequestOp::DeleteRange(_) => {}
            }
        }
    }
    let mut all = Vec::new();
    match request {
        RecordedRequest::Put(put) => all.push(put),
        RecordedRequest::Txn(txn) => of_txn(txn, &mut all),
        _ => {}
    }
    all
}

/// Checker C8 at the end of a run. Every acknowledged write is in the log at the revision of its response, and
/// every put in the log belongs to a request that was not rejected.
pub fn check_writes_against_log(history: &History, truth: &GroundTruth) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut requested: BTreeSet<(&Bytes, &Bytes)> = BTreeSet::new();
    for call in &history.calls {
        if !matches!(call.outcome, CallOutcome::Rejected(_)) {
            requested.extend(possible_puts(&call.request).into_iter().map(|put| (&put.key, &put.value)));
        }
        violations.extend(lost_write(call, truth));
    }
    for (at, published) in
        truth.revisions.iter().enumerate().filter(|(_, published)| !changes_only_lock_key(published))
    {
        for change in published.changes.iter().filter(|change| !change.is_delete) {
            if !requested.contains(&(&change.kv.key, &change.kv.value)) {
                let text = format!("revision {} has a put of {:?} that nobody made", at + 2, change.kv.key);
                violations.push(Violation::new("C8", text));
            }
        }
    }
    violations
}

/// Reports an acknowledged call whose effect is not in the log at the revision of its response.
fn lost_write(call: &RecordedCall, truth: &GroundTruth) -> Option<Violation> {
    let CallOutcome::Responded { revision, response } = &call.outcome else { return None };
    let changes = truth.at(*revision).map_or(&[][..], |published| &published.changes);
    let there = match (&call.request, response) {
        (RecordedRequest::Put(put), _) => changes
            .iter()
            .any(|change| !change.is_delete && change.kv.key == put.key && change.kv.value == put.value),
        (RecordedRequest::Delete(_), ResponseBody::Delete { deleted, .. }) if *deleted > 0 => {
            changes.iter().filter(|change| change.is_delete).count() as i64 == *deleted
        }
        // For all other responses it is enough that their revision existed.
        _ => *revision <= truth.revision(),
    };
    (!there).then(|| {
        let text = format!(
            "client {} was told of revision {revision}, which is lost: {:?}",
            call.client, call.request
        );
        Violation::new("C8", text)
    })
}

/// Checks that each revision has changes that carry its number, and that every observed current revision was the last
/// one published at that time.
fn check_revision_rules(truth: &GroundTruth) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (at, published) in truth.revisions.iter().enumerate() {
        let main = Revision::try_from(at).expect("few revisions") + 2;
        if published.changes.is_empty() {
            violations.push(Violation::new("C10", format!("revision {main} changed nothing")));
        }
        if let Some(change) = published.changes.iter().find(|change| change.kv.mod_revision != main) {
            let text = format!("revision {main} holds a change of revision {}", change.kv.mod_revision);
            violations.push(Violation::new("C10", text));
        }
    }
    for seen in &truth.seen {
        let published = truth.revisions.partition_point(|published| published.at <= seen.at);
        let last = Revision::try_from(published).expect("few revisions") + 1;
        if seen.revision != last {
            let text = format!("revision {} is shown, {last} is the last record", seen.revision);
            violations.push(Violation::new("C10", text));
        }
        if seen.compact_revision > seen.revision {
            violations.push(Violation::new("C10", format!("compacted above the last revision: {seen:?}")));
        }
    }
    violations
}

/// Checker C10: the revision and the compact revision never decrease, and every acknowledged compaction is in
/// effect.
pub fn check_monotonic_revisions(history: &History, truth: &GroundTruth) -> Vec<Violation> {
    let mut violations = check_revision_rules(truth);
    for pair in truth.seen.windows(2) {
        if pair[1].revision < pair[0].revision || pair[1].compact_revision < pair[0].compact_revision {
            violations.push(Violation::new("C10", format!("{:?} came before {:?}", pair[0], pair[1])));
        }
    }
    let responded = |call: &&RecordedCall| matches!(call.outcome, CallOutcome::Responded { .. });
    for compact in history.calls.iter().filter(responded) {
        let RecordedRequest::Compact(request) = &compact.request else { continue };
        let seen = truth.seen.iter().rev().find(|seen| seen.at <= compact.returned);
        if seen.is_none_or(|seen| seen.compact_revision < request.revision) {
            let text = format!("a compaction at {} was acknowledged and is not shown", request.revision);
            violations.push(Violation::new("C10", text));
        }
        for call in history.calls.iter().filter(responded).filter(|call| call.invoked > compact.returned) {
            let below = match &call.request {
                // A member that lags behind may not know of the compaction yet.
                RecordedRequest::Range(range) if range.serializable && call.life != compact.life => false,
                RecordedRequest::Range(range) => range.revision > 0 && range.revision < request.revision,
                RecordedRequest::Compact(later) => later.revision <= request.revision,
                _ => false,
            };
            if below {
                let text =
                    format!("answered below the compaction at {}: {:?}", request.revision, call.request);
                violations.push(Violation::new("C10", text));
            }
        }
    }
    violations
}
