//! Applies committed entries. All changes of replicated state happen here.
//!
//! Owns: all replicated state: the key space, the leases, the members, the alarms, the users and the roles.
//! Always true: entries are applied one at a time, in log order, and the result depends only on the
//! replicated state and the entry. Everything that can fail is checked before the first write. A long entry
//! is applied in slices, and nothing is published between them.
//! Not here: Raft, the log, clocks and clients.

pub mod alarms;
pub mod align;
mod delete;
pub mod entries;
mod marks;
pub mod need;
mod outcome;
pub mod replay;
mod statuses;
#[cfg(test)]
mod tests;
mod txn;

use std::sync::Arc;

use bytes::Bytes;

pub use alarms::Alarms;
pub use delete::{DeleteResult, DeleteRun};
pub use marks::LockMarks;
pub use outcome::{ApplyError, ApplyOutcome};
pub use statuses::status_of;
pub use txn::{ReadState, TxnRun, TxnState};

use self::delete::DELETE_UNITS;
use crate::api::cost;
use crate::api::requests::{
    CompactionRequest, LeaseGrantRequest, LogOperation, MemberAttributes, PutView, RangeEnd, RangeRequest,
};
use crate::auth::{AccessKind, AuthError, AuthState, Caller, rules};
use crate::checkpoint::ReplicatedState;
use crate::lease::{Lease, LeaseTable};
use etchd_consensus::cluster::change::{MembershipError, apply_change, publish};
use etchd_consensus::cluster::{Member, RemovedMembers};
use etchd_consensus::raft::ConfChange;
use etchd_stdx::limits;
use etchd_stdx::types::{LeaseId, Revision};
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{
    KeyRange, KeyVersion, LOOK_AHEAD, RangeQuery, RecordAccess, RecordRef, SortOrder, SortTarget, Store,
};

/// A revoked lease with more keys than this is freed outside the event loop.
const DROPPED_LEASE_KEYS_MAX: usize = 500;

/// All replicated state of a member, and the entry that is being applied to it.
pub struct Applier {
    store: Store,
    leases: LeaseTable,
    members: Arc<Vec<Member>>,
    cluster_version: Option<Arc<str>>,
    downgrade_target: Option<Arc<str>>,
    alarms: Alarms,
    auth: AuthState,
    removed_members: Arc<RemovedMembers>,
    ttl_seconds_min: i64,
    running: Option<RunningOperation>,
    marks: LockMarks,
    /// The last lease with many keys that was revoked, until it is taken.
    revoked: Option<Arc<Lease>>,
    /// Injected bug M19: the seed of the order in which deletes walk their keys.
    #[cfg(any(test, feature = "testing"))]
    delete_order_seed: Option<u64>,
}

/// An operation that may take more than one slice.
enum RunningOperation {
    Delete(DeleteRun),
    Txn(Box<TxnRun>),
    Revoke(RevokeRun),
}

impl Applier {
    /// Resumes from a state. As in etcd, a grant's TTL is raised to `ttl_seconds_min`, unless its proposer has
    /// marked it as final.
    pub fn new(store: Store, replicated: ReplicatedState, ttl_seconds_min: i64) -> Applier {
        let ReplicatedState {
            leases,
            members,
            cluster_version,
            downgrade_target,
            alarms,
            auth,
            removed_members,
        } = replicated;
        Applier {
            store,
            leases,
            members,
            cluster_version,
            downgrade_target,
            alarms: Alarms::new(alarms),
            auth,
            removed_members,
            ttl_seconds_min,
            running: None,
            revoked: None,
            marks: LockMarks::default(),
            #[cfg(any(test, feature = "testing"))]
            delete_order_seed: None,
        }
    }

    /// Injected bug M19: a delete walks its keys in the order of a hash with this seed.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn with_delete_order(mut self, seed: Option<u64>) -> Applier {
        self.delete_order_seed = seed;
        self
    }

    /// Switches to another state, and returns the old one.
    pub fn replace(&mut self, mut store: Store, replicated: ReplicatedState) -> Applier {
        assert!(!self.is_busy(), "the state is replaced between entries");
        store.adopt_orphans(&self.store);
        let new = Applier::new(store, replicated, self.ttl_seconds_min);
        #[cfg(any(test, feature = "testing"))]
        let new = new.with_delete_order(self.delete_order_seed);
        std::mem::replace(self, new)
    }

    /// Frees a state that was replaced; see [`Store::discard`].
    pub fn discard(self) {
        self.store.discard();
    }

    /// Takes the last revoked lease if it has many keys, so that the caller can free it outside the event loop.
    pub fn take_revoked(&mut self) -> Option<Arc<Lease>> {
        self.revoked.take()
    }

    /// True while an entry is partly applied. Nothing may be published then.
    pub fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// The approximate memory held by the response to the partly applied entry.
    #[cfg(any(test, feature = "testing"))]
    pub fn response_bytes(&self) -> usize {
        if let Some(RunningOperation::Txn(run)) = &self.running { run.kept_bytes() } else { 0 }
    }

    /// The key space, for maintenance such as freeing compacted records. Only entries may change what it contains.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// The key space, for reading.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The current leases.
    pub fn leases(&self) -> &LeaseTable {
        &self.leases
    }

    /// The recent puts and deletes that Lock and Campaign calls have made for their own bookkeeping.
    pub fn marks(&self) -> &LockMarks {
        &self.marks
    }

    /// The current members.
    pub fn members(&self) -> &Arc<Vec<Member>> {
        &self.members
    }

    /// All replicated state except the keys, at this moment.
    pub fn replicated(&self) -> ReplicatedState {
        ReplicatedState {
            leases: self.leases.clone(),
            members: Arc::clone(&self.members),
            cluster_version: self.cluster_version.clone(),
            downgrade_target: self.downgrade_target.clone(),
            alarms: self.alarms.list(alarms::kind::NONE),
            auth: self.auth.clone(),
            removed_members: Arc::clone(&self.removed_members),
        }
    }

    /// The retained data about removed members.
    pub fn removed_members(&self) -> &Arc<RemovedMembers> {
        &self.removed_members
    }

    /// The cluster version, once it was decided.
    pub fn cluster_version(&self) -> Option<&Arc<str>> {
        self.cluster_version.as_ref()
    }

    /// The version to which the cluster is being downgraded, if a downgrade is in progress.
    pub fn downgrade_target(&self) -> Option<&Arc<str>> {
        self.downgrade_target.as_ref()
    }

    /// The active alarms.
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// The users and roles, and whether authentication is enabled.
    pub fn auth(&self) -> &AuthState {
        &self.auth
    }

    /// Replaces the users and roles. This bypasses Raft, so it is only for offline recovery.
    pub fn replace_auth(&mut self, auth: AuthState) {
        self.auth = auth;
    }

    /// Injected bug: skips the permission checks in nested transactions. See [`AuthState::skips_nested`].
    #[cfg(any(test, feature = "testing"))]
    pub fn inject_skips_nested(&mut self, skips: bool) {
        self.auth.skips_nested = skips;
    }

    /// Applies a membership change.
    ///
    /// # Errors
    /// Returns the reason if nothing was changed.
    pub fn change_members(
        &mut self,
        change: &ConfChange,
        learners_max: usize,
    ) -> Result<(), MembershipError> {
        let removed = &mut Arc::make_mut(&mut self.removed_members).ids;
        apply_change(Arc::make_mut(&mut self.members), removed, change, learners_max)
    }

    /// Prefetches the index entries of keys that will probably be put next. Changes nothing.
    pub fn prefetch<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        self.store.prefetch(keys);
    }

    /// Schedules a disk read of the values that a transaction may need (VALUE compares of single keys, and
    /// `ignore_value` puts), so that it does not wait for the disk once it has begun.
    pub fn require_values(&self, operation: &LogOperation, work: &mut WorkBudget) {
        if let LogOperation::Txn(txn) = operation {
            txn::for_each_value_key(txn, &mut |key| self.require_value(key, work));
        }
    }

    /// Schedules a disk read of a live key's value, unless the value is in memory.
    pub fn require_value(&self, key: &[u8], work: &mut WorkBudget) {
        self.store.live(key).iter().for_each(|version| self.store.record(version.addr).require(work));
    }

    /// Applies a put without copying its request. This is the fast path: most writes are puts, and a put never needs
    /// `step`.
    pub fn put(&mut self, caller: Caller<'_>, put: &PutView<'_>) -> ApplyOutcome {
        assert!(self.running.is_none(), "an entry began inside another");
        if let Some(error) = self.alarms.growth_error() {
            return ApplyOutcome::Failed(error);
        }
        if let Err(error) = rules::check_put(&self.auth, &self.leases, caller, put) {
            return ApplyOutcome::Failed(error.into());
        }
        match self.check_put(put.key, put.lease, put.ignore_value, put.ignore_lease) {
            Err(error) => ApplyOutcome::Failed(error),
            Ok(()) => {
                let previous = self.write_put(put);
                ApplyOutcome::Put { revision: self.store.end_txn(), previous }
            }
        }
    }

    /// Begins an operation. Returns its outcome if it is done at once; otherwise [`Applier::step`] continues
    /// it.
    pub fn begin(&mut self, caller: Caller<'_>, operation: LogOperation) -> Option<ApplyOutcome> {
        assert!(self.running.is_none(), "an entry began inside another");
        if let Some(error) = self.check_alarms(&operation) {
            return Some(ApplyOutcome::Failed(error));
        }
        if let Err(error) = self.check_caller(caller, &operation) {
            return Some(ApplyOutcome::Failed(error.into()));
        }
        match operation {
            LogOperation::Put(put) => Some(self.put(caller, &PutView::from(&put))),
            LogOperation::DeleteRange(request) => {
                self.start_sliced(RunningOperation::Delete(DeleteRun::new(&request)))
            }
            LogOperation::Txn(request) => {
                self.start_sliced(RunningOperation::Txn(Box::new(TxnRun::new(request))))
            }
            LogOperation::LeaseRevoke(request) => self.begin_revoke(request.id),
            LogOperation::LeaseGrant(request) => Some(self.grant(request)),
            LogOperation::Compaction(request) => Some(self.compact(request)),
            LogOperation::LeaseCheckpoint(leases) => {
                for lease in leases {
                    self.leases.checkpoint(lease.id, lease.remaining_ttl);
                }
                Some(ApplyOutcome::Nothing)
            }
            LogOperation::ClusterMemberAttrSet(attributes) => Some(self.set_member_attributes(&attributes)),
            LogOperation::ClusterVersionSet(version) => {
                let from = self.cluster_version.replace(version.into());
                Some(ApplyOutcome::ClusterVersion { from })
            }
            LogOperation::DowngradeInfoSet(request) => {
                self.downgrade_target = request.enabled.then(|| request.ver.into());
                Some(ApplyOutcome::Downgrade)
            }
            LogOperation::DowngradeVersionTest => Some(ApplyOutcome::Nothing),
            LogOperation::Alarm(request) => Some(ApplyOutcome::Alarms(self.alarms.apply(&request))),
            // Reads change nothing. Only logs that etcd wrote contain them.
            LogOperation::Range(_) => Some(ApplyOutcome::Nothing),
            LogOperation::Auth(operation) => Some(match self.auth.apply(caller, operation) {
                Ok(response) => ApplyOutcome::Auth { revision: self.store.revision(), response },
                Err(error) => ApplyOutcome::Failed(error.into()),
            }),
        }
    }

    /// The error of the alarm that rejects an operation, if any.
    fn check_alarms(&self, operation: &LogOperation) -> Option<ApplyError> {
        // Without a growth error, no alarm rejects anything.
        self.alarms.growth_error()?;
        match operation {
            LogOperation::Put(_) | LogOperation::LeaseGrant(_) => self.alarms.growth_error(),
            LogOperation::Txn(txn) if cost::of_txn(txn) > 0 => self.alarms.growth_error(),
            LogOperation::Txn(_)
            | LogOperation::DeleteRange(_)
            | LogOperation::Compaction(_)
            | LogOperation::LeaseRevoke(_) => self.alarms.change_error(),
            LogOperation::Range(_)
            | LogOperation::Alarm(_)
            | LogOperation::LeaseCheckpoint(_)
            | LogOperation::ClusterVersionSet(_)
            | LogOperation::ClusterMemberAttrSet(_)
            | LogOperation::DowngradeInfoSet(_)
            | LogOperation::DowngradeVersionTest
            | LogOperation::Auth(_) => None,
        }
    }

    /// Checks the caller's permission for an operation. Auth operations check it themselves, and the members'
    /// internal operations need none.
    fn check_caller(&self, caller: Caller<'_>, operation: &LogOperation) -> Result<(), AuthError> {
        let (auth, leases) = (&self.auth, &self.leases);
        match operation {
            LogOperation::DeleteRange(delete) => rules::check_delete_range(auth, caller, delete),
            LogOperation::Txn(txn) => rules::check_txn(auth, leases, caller, txn),
            LogOperation::LeaseRevoke(revoke) => {
                rules::check_lease_keys(auth, leases, caller, revoke.id, AccessKind::Write)
            }
            // The put itself checks this.
            LogOperation::Put(_) => Ok(()),
            LogOperation::Range(_)
            | LogOperation::Compaction(_)
            | LogOperation::LeaseGrant(_)
            | LogOperation::LeaseCheckpoint(_)
            | LogOperation::Alarm(_)
            | LogOperation::ClusterVersionSet(_)
            | LogOperation::ClusterMemberAttrSet(_)
            | LogOperation::DowngradeInfoSet(_)
            | LogOperation::DowngradeVersionTest
            | LogOperation::Auth(_) => Ok(()),
        }
    }

    /// Stores a long operation for [`Applier::step`] to continue. Always returns `None`, as there is no outcome yet.
    fn start_sliced(&mut self, running: RunningOperation) -> Option<ApplyOutcome> {
        self.running = Some(running);
        None
    }

    /// Stops collecting records for the response of the operation in progress, because no client waits for it. The
    /// operation's effect on the state is unchanged.
    pub fn forgo_response(&mut self) {
        match &mut self.running {
            Some(RunningOperation::Txn(run)) => run.has_response = false,
            Some(RunningOperation::Delete(run)) => run.wants_previous = false,
            Some(RunningOperation::Revoke(_)) | None => {}
        }
    }

    /// Continues the operation that `begin` started, until it is done or `work` is spent.
    pub fn step(&mut self, work: &mut WorkBudget) -> SliceStep<ApplyOutcome> {
        let mut running = self.running.take().expect("step follows begin");
        let step = match &mut running {
            RunningOperation::Delete(run) => run.step(self, work).map(|deleted| {
                let revision = self.store.end_txn();
                ApplyOutcome::DeleteRange { revision, deleted: deleted.count, previous: deleted.previous }
            }),
            RunningOperation::Txn(run) => {
                run.step(self, work).map(|result| result.map_or_else(ApplyOutcome::Failed, ApplyOutcome::Txn))
            }
            RunningOperation::Revoke(run) => run.step(self, work),
        };
        if !matches!(step, SliceStep::Done(_)) {
            self.running = Some(running);
        }
        step
    }

    /// Checks that the lease exists, and that the key does if its value or lease is to be kept.
    fn check_put(
        &self,
        key: &[u8],
        lease: LeaseId,
        ignore_value: bool,
        ignore_lease: bool,
    ) -> Result<(), ApplyError> {
        if lease != 0 && self.leases.get(lease).is_none() {
            return Err(ApplyError::LeaseNotFound);
        }
        if (ignore_value || ignore_lease) && self.store.live(key).is_none() {
            return Err(ApplyError::KeyNotFound);
        }
        Ok(())
    }

    /// Writes a put that has been checked. Returns the replaced record if the request set `prev_kv`.
    fn write_put(&mut self, put: &PutView<'_>) -> Option<RecordRef> {
        if !put.ignore_value && !put.ignore_lease && !put.prev_kv {
            let previous = self.store.put(put.key, put.value, put.lease);
            self.move_lease(put.key, previous.map_or(0, |v| v.lease), put.lease);
            return None;
        }
        let before = self.store.live(put.key);
        let lease = if put.ignore_lease { before.map_or(0, |v| v.lease) } else { put.lease };
        let record = before.map(|v| self.store.record(v.addr));
        let value = match &record {
            Some(record) if put.ignore_value => record.value(),
            _ => put.value,
        };
        self.store.put(put.key, value, lease);
        self.move_lease(put.key, before.map_or(0, |v| v.lease), lease);
        record.filter(|_| put.prev_kv)
    }

    /// Moves a key from one lease to another. The id 0 means no lease.
    fn move_lease(&mut self, key: &[u8], before: LeaseId, after: LeaseId) {
        if before == after {
            return;
        }
        if before != 0 {
            self.leases.detach(before, key);
        }
        if after != 0 {
            self.leases.attach(after, key);
        }
    }

    /// Deletes a key and detaches it from its lease. Returns its last version, if it was live.
    fn delete(&mut self, key: &[u8]) -> Option<KeyVersion> {
        self.store.delete(key).inspect(|before| self.move_lease(key, before.lease, 0))
    }

    /// Grants a lease. Its TTL is raised to at least `ttl_seconds_min`, or at least 1 if the proposing member has
    /// already applied its own minimum (`is_ttl_final`).
    fn grant(&mut self, request: LeaseGrantRequest) -> ApplyOutcome {
        // The id 0 means no lease. etcd returns this error for it.
        if request.id == 0 {
            return ApplyOutcome::Failed(ApplyError::LeaseNotFound);
        }
        if request.ttl > limits::request::LEASE_TTL_SECONDS_MAX {
            return ApplyOutcome::Failed(ApplyError::LeaseTtlTooLarge);
        }
        if self.leases.get(request.id).is_some() {
            return ApplyOutcome::Failed(ApplyError::LeaseExists);
        }
        let ttl = request.ttl.max(if request.is_ttl_final { 1 } else { self.ttl_seconds_min });
        self.leases.grant(request.id, ttl);
        ApplyOutcome::LeaseGrant { revision: self.store.revision(), id: request.id, ttl }
    }

    fn begin_revoke(&mut self, id: LeaseId) -> Option<ApplyOutcome> {
        let Some(lease) = self.leases.get(id) else {
            return Some(ApplyOutcome::Failed(ApplyError::LeaseNotFound));
        };
        let lease = Arc::clone(lease);
        // Revoking first avoids detaching each key from the lease.
        self.leases.revoke(id);
        self.start_sliced(RunningOperation::Revoke(RevokeRun { lease, after: None }))
    }

    /// Raises the compact revision, unless the requested revision is already compacted or in the future. The records
    /// are freed later.
    fn compact(&mut self, request: CompactionRequest) -> ApplyOutcome {
        if request.revision <= self.store.compact_revision() {
            return ApplyOutcome::Failed(ApplyError::Compacted);
        }
        if request.revision > self.store.revision() {
            return ApplyOutcome::Failed(ApplyError::FutureRevision);
        }
        let previous = self.store.compact_revision();
        self.store.compact(request.revision);
        ApplyOutcome::Compaction { previous, revision: self.store.revision() }
    }

    fn set_member_attributes(&mut self, attributes: &MemberAttributes) -> ApplyOutcome {
        let members: &mut Vec<Member> = Arc::make_mut(&mut self.members);
        let MemberAttributes { member_id, name, client_urls } = attributes;
        publish(members, *member_id, name, client_urls);
        ApplyOutcome::Nothing
    }
}

/// The interval that a request's key and range_end stand for. As in etcd, an empty end means a single key,
/// and an end of `\0` means all keys from this one on.
pub fn key_range(key: &Bytes, range_end: &Bytes) -> KeyRange {
    match RangeEnd::of(range_end) {
        RangeEnd::OneKey => KeyRange::Point(key.clone()),
        RangeEnd::Never => KeyRange::From(key.clone()),
        RangeEnd::Before(_) => KeyRange::Between(key.clone(), range_end.clone()),
    }
}

/// Builds the query for a validated range request, at an already resolved revision.
pub fn range_query(request: &RangeRequest, revision: Revision) -> RangeQuery {
    RangeQuery {
        keys: key_range(&request.key, &request.range_end),
        revision,
        limit: request.limit,
        count_only: request.count_only,
        // Whole records are fetched later, while the response is sent.
        reads: if request.keys_only { RecordAccess::Keys } else { RecordAccess::Nothing },
        sort_order: match request.sort_order {
            1 => SortOrder::Ascend,
            2 => SortOrder::Descend,
            _ => SortOrder::None,
        },
        sort_target: match request.sort_target {
            1 => SortTarget::Version,
            2 => SortTarget::Create,
            3 => SortTarget::Mod,
            4 => SortTarget::Value,
            _ => SortTarget::Key,
        },
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    }
}

/// Revokes a lease: its keys are deleted in key order, in one revision.
struct RevokeRun {
    /// The lease, already removed from the table.
    lease: Arc<Lease>,
    after: Option<Bytes>,
}

impl RevokeRun {
    /// Deletes the lease's keys until none is left or `work` is spent.
    fn step(&mut self, applier: &mut Applier, work: &mut WorkBudget) -> SliceStep<ApplyOutcome> {
        loop {
            let after = self.after.as_ref();
            let next = self.lease.keys.iter_from(|key| after.is_some_and(|after| key <= after));
            let next: Vec<Bytes> = next.take(LOOK_AHEAD).map(|(key, _)| key.clone()).collect();
            if next.is_empty() {
                break;
            }
            applier.store.prefetch(next.iter().map(|key| &key[..]));
            for key in next {
                if work.is_spent() {
                    return SliceStep::More;
                }
                assert!(applier.delete(&key).is_some(), "a key attached to a lease was not there to delete");
                self.after = Some(key);
                work.charge(DELETE_UNITS);
            }
        }
        // The caller takes a large lease with `take_revoked`, and frees it outside the event loop.
        if self.lease.keys.len() > DROPPED_LEASE_KEYS_MAX {
            applier.revoked = Some(Arc::clone(&self.lease));
        }
        SliceStep::Done(ApplyOutcome::LeaseRevoke { revision: applier.store.end_txn(), id: self.lease.id })
    }
}
