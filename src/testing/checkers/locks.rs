//! C15: a client whose Lock or Campaign call succeeded is the only holder, and keeps its key until it is released
//! or its lease ends, however often the call was retried. The revisions reported to successive holders strictly
//! increase.

use bytes::Bytes;

use crate::history::{
    CallOutcome, GroundTruth, History, LockCall, LockRpc, PublishedRevision, RecordedRequest, SimTime,
    Violation,
};
use etchd_stdx::types::{LeaseId, Revision};

/// The prefix of the keys of all locks and elections. No other call names such a key.
pub const PREFIX: &str = "contest-";

/// One key of a lock from its creation to its deletion.
struct LockTenure<'a> {
    key: &'a Bytes,
    lease: LeaseId,
    created: Revision,
    /// True if the key was put again, which only a retried call does.
    is_shared: bool,
    /// The revision of the deletion, and when that was published.
    deleted: Option<(Revision, SimTime)>,
    /// The revisions that successful calls reported.
    reported: Vec<Revision>,
}

impl LockTenure<'_> {
    fn exists_at(&self, revision: Revision) -> bool {
        self.created <= revision && self.deleted.is_none_or(|(deleted, _)| revision < deleted)
    }

    /// True if this key is queued behind `other`, which belongs to the same lock and is older.
    fn is_behind(&self, other: &LockTenure<'_>) -> bool {
        let name = |key: &Bytes| key.slice(..key.iter().rposition(|byte| *byte == b'/').unwrap_or(0));
        other.created < self.created && name(self.key) == name(other.key)
    }
}

/// The keys of all locks over time, for other checkers.
pub(super) struct LockQueues<'a> {
    tenures: Vec<LockTenure<'a>>,
    truth: &'a GroundTruth,
}

impl<'a> LockQueues<'a> {
    pub(super) fn new(history: &History, truth: &'a GroundTruth) -> LockQueues<'a> {
        LockQueues { tenures: tenures(history, truth, &mut Vec::new()), truth }
    }

    /// When `key` was created, and whether it is the oldest key of its lock at time `at`. `None` if it does not
    /// exist then.
    pub(super) fn creation_and_is_first(&self, key: &Bytes, at: SimTime) -> Option<(SimTime, bool)> {
        let revision = self.truth.revision_at(at);
        let existing = || self.tenures.iter().filter(|tenure| tenure.exists_at(revision));
        let own = existing().find(|tenure| tenure.key == key)?;
        Some((self.truth.at(own.created)?.at, !existing().any(|other| own.is_behind(other))))
    }
}

/// True if a revision changes only the key of a lock. C15 checks such revisions instead of C1 and C8.
pub fn changes_only_lock_key(published: &PublishedRevision) -> bool {
    matches!(&published.changes[..], [change] if change.kv.key.starts_with(PREFIX.as_bytes()))
}

/// Checks all calls of Lock and Election, and the changes of their keys.
pub fn check(history: &History, truth: &GroundTruth) -> Vec<Violation> {
    let mut wrong = Vec::new();
    let mut tenures = tenures(history, truth, &mut wrong);
    for call in history.lock_calls.iter().filter(|call| call.rpc != LockRpc::Release) {
        let Some(reported) = call.reported else { continue };
        let is_meant = |tenure: &LockTenure<'_>| {
            *tenure.key == call.key
                && tenure.exists_at(reported)
                && (call.rpc == LockRpc::Lock || tenure.created == reported)
        };
        let Some(meant) = tenures.iter().position(is_meant).filter(|_| reported <= truth.revision()) else {
            wrong.push(format!("{call:?} was told a revision that its key does not have"));
            continue;
        };
        tenures[meant].reported.push(reported);
        wrong.extend(check_lock_grant(call, &tenures[meant], &tenures, truth));
    }
    for tenure in &tenures {
        wrong.extend(check_deletion(tenure, &tenures, history, truth));
        wrong.extend(check_revisions(tenure, &tenures));
    }
    wrong.into_iter().map(|text| Violation::new("C15", text)).collect()
}

/// The lifetimes of all lock keys, in the order of their creation. For each put that no call has requested, adds a
/// message to `wrong`.
fn tenures<'a>(history: &History, truth: &'a GroundTruth, wrong: &mut Vec<String>) -> Vec<LockTenure<'a>> {
    let mut tenures: Vec<LockTenure<'_>> = Vec::new();
    for (revision, published) in (2..).zip(&truth.revisions) {
        for change in published.changes.iter().filter(|change| change.kv.key.starts_with(PREFIX.as_bytes())) {
            let (key, lease) = (&change.kv.key, change.kv.lease);
            let requests = |call: &LockCall| {
                call.rpc != LockRpc::Release && call.key == key && call.invoked <= published.at
            };
            if !change.is_delete && !history.lock_calls.iter().any(requests) {
                wrong.push(format!("revision {revision} puts {key:?}, which nobody had asked for"));
            }
            match tenures.iter_mut().rev().find(|tenure| tenure.key == key && tenure.deleted.is_none()) {
                Some(tenure) if change.is_delete => tenure.deleted = Some((revision, published.at)),
                Some(tenure) => tenure.is_shared = true,
                None => tenures.push(LockTenure {
                    key,
                    lease,
                    created: revision,
                    is_shared: false,
                    deleted: None,
                    reported: Vec::new(),
                }),
            }
        }
    }
    tenures
}

/// Reports a successful call whose key `own` was never the oldest one of its lock during the call.
fn check_lock_grant(
    call: &LockCall,
    own: &LockTenure<'_>,
    all: &[LockTenure<'_>],
    truth: &GroundTruth,
) -> Option<String> {
    if own.deleted.is_some_and(|(_, at)| at < call.invoked) {
        return Some(format!("{call:?} was told yes for a key that was gone before it began"));
    }
    // Once a key is the oldest, it stays so. It is therefore enough to check the last moment.
    let shown = truth.revision_at(call.returned);
    let last = own.deleted.map_or(shown, |(deleted, _)| shown.min(deleted - 1));
    if last < own.created {
        return Some(format!("{call:?} was told yes before its key was there"));
    }
    let holder = all.iter().find(|other| other.exists_at(last) && own.is_behind(other))?;
    Some(format!("{call:?} was told yes while {:?} held the lock", holder.key))
}

/// Reports a lock key that was deleted although nobody released it and its lease did not end. Only keys that a client
/// held are checked, and keys that were first in line after being put more than once.
fn check_deletion(
    tenure: &LockTenure<'_>,
    all: &[LockTenure<'_>],
    history: &History,
    truth: &GroundTruth,
) -> Option<String> {
    let (revision, at) = tenure.deleted?;
    let waits = all.iter().any(|other| other.exists_at(revision) && tenure.is_behind(other));
    let which = match (tenure.reported.is_empty(), tenure.is_shared && !waits) {
        (false, _) => "whose client was told yes",
        (true, true) => "which several calls have used",
        (true, false) => return None,
    };
    let is_released = history.lock_calls.iter().any(|call| {
        let releases = call.rpc == LockRpc::Release && call.key == tenure.key;
        releases && call.invoked <= at && call.reported.is_none_or(|reported| reported == revision)
    });
    let has_ended = truth.leases.iter().any(|life| life.id == tenure.lease && life.gone == Some(at));
    // A lease that is revoked and granted again within one turn never disappears from the views.
    let is_revoked = history.calls.iter().any(|call| {
        let revokes = matches!(&call.request, RecordedRequest::Revoke(revoke) if revoke.id == tenure.lease);
        revokes
            && call.invoked <= at
            && (call.outcome == CallOutcome::Unknown || call.revision() == Some(revision))
    });
    (!is_released && !has_ended && !is_revoked)
        .then(|| format!("revision {revision} deletes {:?}, {which}, for no reason", tenure.key))
}

/// Reports a lock holder whose response had a revision no higher than an earlier holder's.
fn check_revisions(tenure: &LockTenure<'_>, all: &[LockTenure<'_>]) -> Option<String> {
    let least = tenure.reported.iter().min()?;
    let before =
        all.iter().filter(|other| tenure.is_behind(other)).flat_map(|other| &other.reported).max()?;
    (before >= least)
        .then(|| format!("{:?} was told revision {least}, and a holder before it {before}", tenure.key))
}
