//! Typed requests of etcd's API, as they are decoded from protobuf. Byte fields share the message's buffer.
//!
//! Enum fields are kept as the numbers on the wire. Undefined numbers are rejected before a request is
//! proposed. In an entry that an etcd member proposed, they have etcd's meaning.
#![allow(missing_docs, reason = "fields are those of etcd's messages of the same name")]

use bytes::Bytes;

use super::codec::{Decode, DecodeSource, Encode, ReadField, WriteField, flat_messages};
use etchd_protocol::wire::protobuf::{DecodeError, ProtoField};
use etchd_stdx::types::{LeaseId, Revision};

flat_messages! {
    RangeRequest {
        1 key 2 range_end 3 limit 4 revision 5 sort_order 6 sort_target 7 serializable 8 keys_only
        9 count_only 10 min_mod_revision 11 max_mod_revision 12 min_create_revision 13 max_create_revision
    }
    PutRequest { 1 key 2 value 3 lease 4 prev_kv 5 ignore_value 6 ignore_lease }
    DeleteRangeRequest { 1 key 2 range_end 3 prev_kv }
    CompactionRequest { 1 revision 2 physical }
    LeaseGrantRequest { 1 ttl 2 id 2000 is_ttl_final }
    LeaseRevokeRequest { 1 id }
    LeaseCheckpoint { 1 id 2 remaining_ttl }
    AlarmRequest { 1 action 2 member_id 3 alarm }
    WatchCreateRequest {
        1 key 2 range_end 3 start_revision 4 progress_notify 5 filters 6 prev_kv 7 watch_id 8 fragment
    }
    WatchCancelRequest { 1 watch_id }
    LeaseKeepAliveRequest { 1 id }
    LeaseTimeToLiveRequest { 1 id 2 keys }
    MemberListRequest { 1 linearizable }
    MemberAddRequest { 1 peer_urls 2 is_learner }
    MemberRemoveRequest { 1 id }
    MemberUpdateRequest { 1 id 2 peer_urls }
    MemberPromoteRequest { 1 id }
    MoveLeaderRequest { 1 target_id }
    DowngradeRequest { 1 action 2 version }
    DowngradeInfoSet { 1 enabled 2 ver }
    HashKvRequest { 1 revision }
    HealthCheckRequest { 1 service }
    SettingsMessage {
        2 log_level 3 quota_bytes 4 slow_apply 5 slow_request 6 compaction_period 7 compaction_revisions
        8 client_requests 9 client_watches 10 client_bytes 11 access_log_sample 12 access_log_keys
        13 greedy_percent
    }
    LockRequest { 1 name 2 lease }
    UnlockRequest { 1 key }
    CampaignRequest { 1 name 2 lease 3 value }
    LeaderKey { 1 name 2 key 3 rev 4 lease }
    LeaderRequest { 1 name }
    ResignRequest { 1 leader }
    ProclaimRequest { 1 leader 2 value }
    EmptyRequest {}
    AuthenticateRequest { 1 name 2 password }
    InternalAuthenticateRequest { 1 name 2 password 3 simple_token }
    UserAddOptions { 1 no_password }
    AuthUserAddRequest { 1 name 2 password 3 options 4 hashed_password }
    AuthUserGetRequest { 1 name }
    AuthUserDeleteRequest { 1 name }
    AuthUserChangePasswordRequest { 1 name 2 password 3 hashed_password }
    AuthUserGrantRoleRequest { 1 user 2 role }
    AuthUserRevokeRoleRequest { 1 name 2 role }
    AuthRoleAddRequest { 1 name }
    AuthRoleGetRequest { 1 role }
    AuthRoleDeleteRequest { 1 role }
    Permission { 1 perm_type 2 key 3 range_end }
    AuthRoleGrantPermissionRequest { 1 name 2 perm }
    AuthRoleRevokePermissionRequest { 1 role 2 key 3 range_end }
    StoredUser { 1 name 2 password 3 roles 4 options }
    StoredRole { 1 name 2 key_permission }
}

/// The meaning of a request's `range_end`. This is the only place where the field is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeEnd<'a> {
    /// The field is empty: the request covers only its key.
    OneKey,
    /// The field is `\0`: the request covers all keys from its key on.
    Never,
    /// The request covers the keys from its key up to this exclusive end. The range is empty unless the end is
    /// greater than the key.
    Before(&'a [u8]),
}

impl<'a> RangeEnd<'a> {
    /// Interprets a request's `range_end` field.
    #[inline]
    pub fn of(range_end: &'a [u8]) -> RangeEnd<'a> {
        match range_end {
            [] => RangeEnd::OneKey,
            [0] => RangeEnd::Never,
            end => RangeEnd::Before(end),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeRequest {
    pub key: Bytes,
    pub range_end: Bytes,
    pub limit: i64,
    pub revision: Revision,
    pub sort_order: i32,
    pub sort_target: i32,
    pub serializable: bool,
    pub keys_only: bool,
    pub count_only: bool,
    pub min_mod_revision: i64,
    pub max_mod_revision: i64,
    pub min_create_revision: i64,
    pub max_create_revision: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutRequest {
    pub key: Bytes,
    pub value: Bytes,
    pub lease: LeaseId,
    pub prev_kv: bool,
    pub ignore_value: bool,
    pub ignore_lease: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteRangeRequest {
    pub key: Bytes,
    pub range_end: Bytes,
    pub prev_kv: bool,
}

/// The operand of a compare. `None`, for a message that has no operand, is read as 0 or as empty bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CompareOperand {
    #[default]
    None,
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Value(Bytes),
    Lease(i64),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Compare {
    /// The number on the wire: EQUAL 0, GREATER 1, LESS 2, NOT_EQUAL 3. Other numbers make the compare true.
    pub result: i32,
    /// The number on the wire: VERSION 0, CREATE 1, MOD 2, VALUE 3, LEASE 4. With other numbers the operands
    /// count as equal.
    pub target: i32,
    pub key: Bytes,
    pub operand: CompareOperand,
    pub range_end: Bytes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RequestOp {
    /// A RequestOp without a variant. Validation rejects it with etcd's misleading text `key not found`.
    #[default]
    None,
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnRequest {
    pub compare: Vec<Compare>,
    pub success: Vec<RequestOp>,
    pub failure: Vec<RequestOp>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionRequest {
    pub revision: Revision,
    pub physical: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseGrantRequest {
    pub ttl: i64,
    pub id: LeaseId,
    /// Only in log entries, where etcd ignores it: the proposer has raised the TTL to its own minimum.
    /// Members with another `--election-timeout` must not raise it again, or a leader could promise a TTL
    /// that its successor does not know.
    pub is_ttl_final: bool,
}

impl LeaseGrantRequest {
    /// A request as a client sends it.
    pub fn new(ttl: i64, id: LeaseId) -> LeaseGrantRequest {
        LeaseGrantRequest { ttl, id, is_ttl_final: false }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseRevokeRequest {
    pub id: LeaseId,
}

/// One lease of a LeaseCheckpointRequest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseCheckpoint {
    pub id: LeaseId,
    pub remaining_ttl: i64,
}

/// An entry that starts or ends a downgrade of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DowngradeInfoSet {
    pub enabled: bool,
    /// The target version as `major.minor.0`; empty when a downgrade ends.
    pub ver: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DowngradeRequest {
    pub action: i32,
    pub version: String,
}

/// A member's name and its `--advertise-client-urls`, as the member publishes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAttributes {
    pub member_id: u64,
    pub name: String,
    pub client_urls: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AlarmRequest {
    pub action: i32,
    pub member_id: u64,
    pub alarm: i32,
}

/// A password, the hash of one or a part of a token. It is never printed.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "none" } else { "hidden" })
    }
}

/// The hash of a password as bcrypt writes it (`$2a$10$...`). It is never printed.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PasswordHash(pub Bytes);

impl std::fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "none" } else { "hidden" })
    }
}

/// A client's login. It does not go into the log; [`InternalAuthenticateRequest`] does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthenticateRequest {
    pub name: String,
    pub password: Secret,
}

/// A login with a correct password, as it goes into the log so that all members know the token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InternalAuthenticateRequest {
    pub name: String,
    /// Only versions before etcd 3.5 set it.
    pub password: Secret,
    /// The token's prefix, without the dot and the index that follow it.
    pub simple_token: Secret,
}

/// Options of a new user, the message UserAddOptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UserAddOptions {
    pub no_password: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthUserAddRequest {
    pub name: String,
    /// The password that the client sent. In the log it is empty.
    pub password: Secret,
    pub options: Option<UserAddOptions>,
    /// The bcrypt hash in base64, computed by the member that proposes the entry.
    pub hashed_password: Secret,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthUserGetRequest {
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthUserDeleteRequest {
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthUserChangePasswordRequest {
    pub name: String,
    /// The password that the client sent. In the log it is empty.
    pub password: Secret,
    /// The bcrypt hash in base64, computed by the member that proposes the entry.
    pub hashed_password: Secret,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthUserGrantRoleRequest {
    pub user: String,
    pub role: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthUserRevokeRoleRequest {
    pub name: String,
    pub role: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthRoleAddRequest {
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthRoleGetRequest {
    pub role: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthRoleDeleteRequest {
    pub role: String,
}

/// What a role may do with an interval of keys, the message authpb.Permission.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permission {
    /// The number on the wire: READ 0, WRITE 1, READWRITE 2. Other numbers allow nothing.
    pub perm_type: i32,
    pub key: Bytes,
    pub range_end: Bytes,
}

impl Permission {
    /// The value of `perm_type` that allows reading.
    pub const READ: i32 = 0;
    /// The value of `perm_type` that allows writing.
    pub const WRITE: i32 = 1;
    /// The value of `perm_type` that allows reading and writing.
    pub const READWRITE: i32 = 2;
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthRoleGrantPermissionRequest {
    pub name: String,
    pub perm: Option<Permission>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthRoleRevokePermissionRequest {
    pub role: String,
    pub key: Bytes,
    pub range_end: Bytes,
}

/// A user as etcd stores it, the message authpb.User.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredUser {
    pub name: Bytes,
    pub password: PasswordHash,
    pub roles: Vec<String>,
    pub options: Option<UserAddOptions>,
}

/// A role as etcd stores it, the message authpb.Role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredRole {
    pub name: Bytes,
    pub key_permission: Vec<Permission>,
}

/// An operation that the Auth service puts into the log, one variant for each of its 17 RPCs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthOperation {
    Enable,
    Disable,
    Status,
    Authenticate(InternalAuthenticateRequest),
    UserAdd(AuthUserAddRequest),
    UserGet(AuthUserGetRequest),
    UserList,
    UserDelete(AuthUserDeleteRequest),
    UserChangePassword(AuthUserChangePasswordRequest),
    UserGrantRole(AuthUserGrantRoleRequest),
    UserRevokeRole(AuthUserRevokeRoleRequest),
    RoleAdd(AuthRoleAddRequest),
    RoleGet(AuthRoleGetRequest),
    RoleList,
    RoleDelete(AuthRoleDeleteRequest),
    RoleGrantPermission(AuthRoleGrantPermissionRequest),
    RoleRevokePermission(AuthRoleRevokePermissionRequest),
}

/// The operation of a log entry's `InternalRaftRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOperation {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compaction(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
    LeaseCheckpoint(Vec<LeaseCheckpoint>),
    Alarm(AlarmRequest),
    ClusterVersionSet(String),
    ClusterMemberAttrSet(MemberAttributes),
    DowngradeInfoSet(DowngradeInfoSet),
    /// Only etcd's own tests write this operation. It does nothing.
    DowngradeVersionTest,
    Auth(AuthOperation),
}

/// A decoded log payload: the message `InternalRaftRequest`, whose field numbers are
/// in schema/etcd/raft_internal.proto.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InternalRequest {
    /// `header.ID`: unique per proposer. It identifies the waiting client that gets the result.
    pub id: u64,
    /// `header.username`, empty without authentication.
    pub username: String,
    /// `header.auth_revision`: the revision of users and roles on which the authorization is based.
    pub auth_revision: u64,
    pub operation: LogOperation,
}

impl LogOperation {
    /// The operation's name in etcd's log and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            LogOperation::Range(_) => "Range",
            LogOperation::Put(_) => "Put",
            LogOperation::DeleteRange(_) => "DeleteRange",
            LogOperation::Txn(_) => "Txn",
            LogOperation::Compaction(_) => "Compaction",
            LogOperation::LeaseGrant(_) => "LeaseGrant",
            LogOperation::LeaseRevoke(_) => "LeaseRevoke",
            LogOperation::LeaseCheckpoint(_) => "LeaseCheckpoint",
            LogOperation::Alarm(_) => "Alarm",
            LogOperation::ClusterVersionSet(_) => "ClusterVersionSet",
            LogOperation::ClusterMemberAttrSet(_) => "ClusterMemberAttrSet",
            LogOperation::DowngradeInfoSet(_) => "DowngradeInfoSet",
            LogOperation::DowngradeVersionTest => "DowngradeVersionTest",
            LogOperation::Auth(operation) => operation.name(),
        }
    }

    /// True if the cost of applying the operation is bounded by its size, because it scans no key range.
    pub fn is_bounded(&self) -> bool {
        match self {
            LogOperation::DeleteRange(request) => request.range_end.is_empty(),
            LogOperation::Txn(txn) => txn.is_bounded(),
            LogOperation::LeaseRevoke(_) => false,
            // A `Range` is bounded because apply does not execute it.
            LogOperation::Range(_)
            | LogOperation::Put(_)
            | LogOperation::Compaction(_)
            | LogOperation::LeaseGrant(_)
            | LogOperation::LeaseCheckpoint(_)
            | LogOperation::Alarm(_)
            | LogOperation::ClusterVersionSet(_)
            | LogOperation::ClusterMemberAttrSet(_)
            | LogOperation::DowngradeInfoSet(_)
            | LogOperation::DowngradeVersionTest
            | LogOperation::Auth(_) => true,
        }
    }
}

impl AuthOperation {
    fn name(&self) -> &'static str {
        match self {
            AuthOperation::Enable => "AuthEnable",
            AuthOperation::Disable => "AuthDisable",
            AuthOperation::Status => "AuthStatus",
            AuthOperation::Authenticate(_) => "Authenticate",
            AuthOperation::UserAdd(_) => "AuthUserAdd",
            AuthOperation::UserGet(_) => "AuthUserGet",
            AuthOperation::UserList => "AuthUserList",
            AuthOperation::UserDelete(_) => "AuthUserDelete",
            AuthOperation::UserChangePassword(_) => "AuthUserChangePassword",
            AuthOperation::UserGrantRole(_) => "AuthUserGrantRole",
            AuthOperation::UserRevokeRole(_) => "AuthUserRevokeRole",
            AuthOperation::RoleAdd(_) => "AuthRoleAdd",
            AuthOperation::RoleGet(_) => "AuthRoleGet",
            AuthOperation::RoleList => "AuthRoleList",
            AuthOperation::RoleDelete(_) => "AuthRoleDelete",
            AuthOperation::RoleGrantPermission(_) => "AuthRoleGrantPermission",
            AuthOperation::RoleRevokePermission(_) => "AuthRoleRevokePermission",
        }
    }
}

/// A read of the newest version of one key. It borrows from its message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GetView<'a> {
    /// The key, which is not empty.
    pub key: &'a [u8],
    /// True if the member may respond without contacting the leader.
    pub serializable: bool,
}

impl TxnRequest {
    /// True if every compare and operation, including nested ones, covers a single key and not a range.
    fn is_bounded(&self) -> bool {
        let ops = || self.success.iter().chain(&self.failure);
        self.compare.iter().all(|compare| compare.range_end.is_empty())
            && ops().all(|op| match op {
                RequestOp::None | RequestOp::Put(_) => true,
                RequestOp::Range(request) => request.range_end.is_empty(),
                RequestOp::DeleteRange(request) => request.range_end.is_empty(),
                RequestOp::Txn(nested) => nested.is_bounded(),
            })
    }
}
/// A put that borrows from its message. Hot paths decode it instead of a [`PutRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutView<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub lease: LeaseId,
    pub prev_kv: bool,
    pub ignore_value: bool,
    pub ignore_lease: bool,
}

/// A message that a client sends on a watch stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WatchRequest {
    /// The message is empty or belongs to a later version. It is ignored.
    #[default]
    None,
    Create(WatchCreateRequest),
    Cancel(WatchCancelRequest),
    Progress,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchCreateRequest {
    pub key: Bytes,
    pub range_end: Bytes,
    pub start_revision: Revision,
    pub progress_notify: bool,
    pub filters: WatchFilters,
    pub prev_kv: bool,
    pub watch_id: i64,
    pub fragment: bool,
}

/// The repeated field `filters` as flags, because repeating a filter has no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchFilters {
    /// NOPUT: the watch gets no put events.
    pub no_put: bool,
    /// NODELETE: the watch gets no delete events.
    pub no_delete: bool,
    /// The list has an undefined number.
    pub has_unknown: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCancelRequest {
    pub watch_id: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseKeepAliveRequest {
    pub id: LeaseId,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimeToLiveRequest {
    pub id: LeaseId,
    pub keys: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberListRequest {
    pub linearizable: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAddRequest {
    pub peer_urls: Vec<String>,
    pub is_learner: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberRemoveRequest {
    pub id: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberUpdateRequest {
    pub id: u64,
    pub peer_urls: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberPromoteRequest {
    pub id: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MoveLeaderRequest {
    pub target_id: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HashKvRequest {
    pub revision: Revision,
}

/// A grpc.health.v1 request. The empty service name means the whole server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthCheckRequest {
    pub service: String,
}

/// The settings of a member, in the request and in the response of `etchdpb.Settings/Change`, where the
/// header comes first. `schema/etchd/settings.proto` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsMessage {
    pub log_level: String,
    pub quota_bytes: i64,
    pub slow_apply: i64,
    pub slow_request: i64,
    pub compaction_period: i64,
    pub compaction_revisions: i64,
    pub client_requests: i64,
    pub client_watches: i64,
    pub client_bytes: i64,
    pub access_log_sample: i64,
    pub access_log_keys: String,
    pub greedy_percent: i64,
}

/// A request to acquire the lock `name` with `lease`. A lease of 0 means that the client has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockRequest {
    pub name: Bytes,
    pub lease: LeaseId,
}

/// A request to release the lock that is held through this key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnlockRequest {
    pub key: Bytes,
}

/// A request to become the leader of an election and proclaim this value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CampaignRequest {
    pub name: Bytes,
    pub lease: LeaseId,
    pub value: Bytes,
}

/// The key through which a client leads, with the revision at which the key was created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderKey {
    pub name: Bytes,
    pub key: Bytes,
    pub rev: Revision,
    pub lease: LeaseId,
}

/// A request for the leader of an election, once (Leader) or for every leader from now on (Observe).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderRequest {
    pub name: Bytes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResignRequest {
    pub leader: Option<LeaderKey>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProclaimRequest {
    pub leader: Option<LeaderKey>,
    pub value: Bytes,
}

/// Any request without fields: LeaseLeases, Status, Defragment, Hash. Unexpected fields are ignored, but must be
/// valid protobuf.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EmptyRequest;
