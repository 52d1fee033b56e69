//! Requests that compete for a lock or for leadership in an election.
//!
//! All keys of a lock or an election have its name as their prefix. The oldest one holds the lock, or leads. A
//! contender adds a key, and then waits for the deletion of the newest key that is older than its own. So a
//! deletion wakes a single client. etcd's client library runs the same algorithm on the client side.

use bytes::Bytes;

use super::waiting_lines::{TooLong, WaitingLines, prefix, prefix_end};
use crate::front::admission::Admission;
use crate::watch::StreamKey;
use etchd_protocol::session::RequestMetadata;
use etchd_state::api::requests::{Compare, CompareOperand, RequestOp, TxnRequest};
use etchd_state::api::responses::{ResponseOp, TxnResponse};
use etchd_stdx::types::{LeaseId, Revision};
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KeyRange, KvView, RangeQuery, RangeWalk, RecordAccess, SortOrder, SortTarget};

/// The wire values of a compare's target.
pub(crate) mod target {
    pub(crate) const VERSION: i32 = 0;
    pub(crate) const CREATE: i32 = 1;
    pub(crate) const MOD: i32 = 2;
    pub(crate) const VALUE: i32 = 3;
}

/// The wire value of the `NOT_EQUAL` compare result.
const NOT_EQUAL: i32 = 3;

/// A client that competes with a key.
pub(crate) struct LockContender {
    /// The request's metadata, used to reauthorize each step.
    pub meta: RequestMetadata,
    /// The admission of the last step.
    pub admission: Option<Admission>,
    /// The name of the lock or election.
    pub name: Bytes,
    /// The lease of the key; 0 until one is granted for a client that has none.
    pub lease: LeaseId,
    /// The value of the key, which is empty for locks.
    pub value: Bytes,
    /// The revision at which the key was created; 0 before.
    pub created: Revision,
    /// The revision of the transaction that has added or found the key.
    pub entered: Revision,
    pub stage: ContenderStage,
    /// True if this call has created the key. Otherwise it shares the key of another call with the same
    /// lease.
    pub is_creator: bool,
    /// True if the lock had other keys at the revision `entered`. The contender is then in its waiting line.
    pub has_rivals: bool,
    /// True if the client has left while the sequencer's reply is pending.
    pub is_abandoned: bool,
    /// True if the key is missing from an installed snapshot, so this member cannot know why it was deleted.
    pub is_lost_in_gap: bool,
}

/// The current step of a contender.
pub(crate) enum ContenderStage {
    /// The sequencer grants a lease or adds the key.
    Entering,
    /// The clean-up of another call has deleted the key, which has to be added again.
    Withdrawn,
    /// Searching for older keys. It has its own walk only if the waiting line is too long.
    Searching(Option<Box<RangeWalk>>),
    /// The search is over. It has found this key at this revision, or none.
    Found(Option<Bytes>, Revision),
    /// Waits for the deletion of an older key, or of its own.
    Waiting(StreamKey),
    /// No older key is left. A ReadIndex will confirm whether its own key still exists.
    Confirming,
}

impl LockContender {
    pub(crate) fn new(meta: RequestMetadata, name: Bytes, lease: LeaseId, value: Bytes) -> LockContender {
        LockContender {
            meta,
            admission: None,
            name,
            lease,
            value,
            created: 0,
            entered: 0,
            stage: ContenderStage::Entering,
            is_creator: false,
            has_rivals: false,
            is_abandoned: false,
            is_lost_in_gap: false,
        }
    }

    /// Records the result of the transaction that adds the key. Returns true if the lock has other keys.
    pub(crate) fn record_entry_txn(&mut self, txn: &TxnResponse) -> bool {
        let revision = txn.header.revision;
        let Some((ResponseOp::Range(all), before)) = txn.responses.split_last() else {
            unreachable!("the transaction ends with a count")
        };
        self.is_creator = txn.succeeded;
        (self.created, self.entered) = match before {
            [ResponseOp::Put(_)] => (revision, revision),
            [ResponseOp::Range(found), rest @ ..] => {
                let has_proclaimed = matches!(rest, [ResponseOp::Txn(proclaim), _mark] if proclaim.succeeded);
                // As in etcd, the response header is older than the value.
                let entered = if has_proclaimed { revision - 1 } else { revision };
                (found.records.first().map_or(0, |record| record.create()), entered)
            }
            _ => unreachable!("the transaction has these operations"),
        };
        all.count > 1
    }

    /// The contender's key: the name, `/`, and the lease in hexadecimal digits.
    pub(crate) fn key(&self) -> Bytes {
        let sign = if self.lease < 0 { "-" } else { "" };
        let lease = format!("{sign}{:x}", self.lease.unsigned_abs());
        [&prefix(&self.name), lease.as_bytes()].concat().into()
    }

    /// True while the sequencer's reply is pending.
    pub(crate) fn waits_for_sequencer(&self) -> bool {
        matches!(self.stage, ContenderStage::Entering | ContenderStage::Confirming)
    }

    /// The bytes of memory that the contender holds.
    pub(crate) fn kept_bytes(&self) -> usize {
        let walk =
            if let ContenderStage::Searching(Some(walk)) = &self.stage { walk.kept_bytes() } else { 0 };
        size_of::<LockContender>() + self.name.len() + self.value.len() + walk
    }

    /// True if the contender's key still exists in this view, and has not been recreated.
    pub(crate) fn has_key(&self, view: &KvView) -> bool {
        view.get(&self.key(), view.revision()).is_some_and(|version| version.create == self.created)
    }

    /// Runs a slice of the search for the newest key that is older than the contender's. Returns true when it is
    /// complete. The result is then in `stage`.
    pub(crate) fn search(&mut self, lines: &mut WaitingLines, view: &KvView, work: &mut WorkBudget) -> bool {
        let ContenderStage::Searching(walk) = &mut self.stage else {
            unreachable!("only a search has slices")
        };
        match lines.key_ahead(&self.name, self.created, view, work) {
            Ok(SliceStep::More) => return false,
            Ok(SliceStep::Done(older)) => {
                self.stage = ContenderStage::Found(older, view.revision());
                return true;
            }
            Err(TooLong) => {}
        }
        let walk = walk.get_or_insert_with(|| {
            Box::new(RangeWalk::new(RangeQuery {
                limit: 1,
                sort_order: SortOrder::Descend,
                sort_target: SortTarget::Create,
                max_create_revision: self.created - 1,
                reads: RecordAccess::Keys,
                ..RangeQuery::plain(lock_key_range(&self.name), view.revision())
            }))
        });
        let revision = walk.revision();
        let SliceStep::Done(found) = walk.step(view, work) else { return false };
        let older = found.records.first().map(|record| Bytes::copy_from_slice(record.key()));
        self.stage = ContenderStage::Found(older, revision);
        true
    }
}

/// A compare that holds if a key's `target` has this value.
pub(crate) fn equals(key: &Bytes, target: i32, operand: CompareOperand) -> Compare {
    Compare { target, key: key.clone(), operand, ..Compare::default() }
}

/// A compare that holds if a key's `target` has a different value.
pub(crate) fn differs(key: &Bytes, target: i32, operand: CompareOperand) -> Compare {
    Compare { result: NOT_EQUAL, ..equals(key, target, operand) }
}

/// A transaction that runs `operation` only if `key` exists with the create revision `created`. If `created` is 0, it
/// runs only if the key does not exist.
pub(crate) fn txn_if_created_at(key: &Bytes, created: Revision, operation: RequestOp) -> TxnRequest {
    let compare = equals(key, target::CREATE, CompareOperand::CreateRevision(created));
    TxnRequest { compare: vec![compare], success: vec![operation], failure: Vec::new() }
}

/// All keys of a lock or an election.
pub(crate) fn lock_key_range(name: &[u8]) -> KeyRange {
    KeyRange::Between(prefix(name).into(), prefix_end(name).into())
}
