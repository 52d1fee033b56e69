//! The result of an applied entry, for the client that waits for it.

use std::sync::Arc;

use crate::api::responses::{AlarmMember, AuthOutcome, TxnResponse};
use crate::auth::AuthError;
use etchd_consensus::cluster::change::MembershipError;
use etchd_stdx::types::{LeaseId, Revision};
use etchd_store::mvcc::RecordRef;

/// The result of one entry. Its records keep their segments in memory, so it may be sent to another core.
pub enum ApplyOutcome {
    /// There is no result to report. The entry came from a member, not from a client.
    Nothing,
    /// The entry was rejected, and nothing was changed.
    Failed(ApplyError),
    /// A put was applied.
    Put {
        /// The revision of the put.
        revision: Revision,
        /// The replaced record, if there was one and the request set `prev_kv`.
        previous: Option<RecordRef>,
    },
    /// An interval was deleted.
    DeleteRange {
        /// The revision after the delete.
        revision: Revision,
        /// The number of deleted keys.
        deleted: i64,
        /// The deleted records in key order, if the request set `prev_kv`.
        previous: Vec<RecordRef>,
    },
    /// A transaction was applied. This is the response to the client: its header has the revision after the
    /// transaction, but no ids yet.
    Txn(TxnResponse),
    /// The members of the cluster were changed.
    Members,
    /// The cluster has decided on a version.
    ClusterVersion {
        /// The previous version, if there was one.
        from: Option<Arc<str>>,
    },
    /// A downgrade began or ended.
    Downgrade,
    /// The alarms that were raised, cleared or listed.
    Alarms(Vec<AlarmMember>),
    /// The compact revision moved.
    Compaction {
        /// The previous compact revision.
        previous: Revision,
        /// The current revision.
        revision: Revision,
    },
    /// A lease was granted.
    LeaseGrant {
        /// The current revision.
        revision: Revision,
        /// The id of the lease.
        id: LeaseId,
        /// The TTL in seconds that the lease actually has.
        ttl: i64,
    },
    /// Users and roles were changed or read.
    Auth {
        /// The current revision.
        revision: Revision,
        /// The result of the request.
        response: AuthOutcome,
    },
    /// A lease was revoked.
    LeaseRevoke {
        /// The revision after the lease's keys were deleted.
        revision: Revision,
        /// The id of the lease.
        id: LeaseId,
    },
}

impl ApplyOutcome {
    /// The revision after a put, a delete or a transaction, and `None` for any other outcome.
    pub fn revision_of_write(&self) -> Option<Revision> {
        match self {
            ApplyOutcome::Put { revision, .. } | ApplyOutcome::DeleteRange { revision, .. } => {
                Some(*revision)
            }
            ApplyOutcome::Txn(response) => Some(response.header.revision),
            _ => None,
        }
    }
}

impl From<AuthError> for ApplyError {
    fn from(error: AuthError) -> ApplyError {
        ApplyError::Auth(error)
    }
}

/// Why an entry was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyError {
    /// `etcdserver: requested lease not found`
    LeaseNotFound,
    /// `etcdserver: lease already exists`
    LeaseExists,
    /// `etcdserver: too large lease TTL`
    LeaseTtlTooLarge,
    /// `etcdserver: key not found`
    KeyNotFound,
    /// `etcdserver: mvcc: required revision has been compacted`
    Compacted,
    /// `etcdserver: mvcc: required revision is a future revision`
    FutureRevision,
    /// `etcdserver: mvcc: database space exceeded`
    NoSpace,
    /// `etcdserver: corrupt cluster`
    Corrupt,
    /// The membership change conflicts with the current members.
    Members(MembershipError),
    /// The caller lacks the permission, or the request conflicts with the current users and roles.
    Auth(AuthError),
}
