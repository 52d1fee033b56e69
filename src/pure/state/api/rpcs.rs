//! The table of all RPCs.
//!
//! Owns: the table, which maps a call's `:path` to its RPC.
//! Always true: the table has all services that etcd registers on its client port.
//! Not here: what an RPC does, and how an unknown path is rejected (`wire/grpc/head`).

use super::availability::Need;

/// How many messages each side of a call sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "the protocol's values are complete")]
pub enum StreamingKind {
    /// The client sends one request and gets one response.
    Unary,
    /// The client sends one request and gets a stream of responses.
    ServerStream,
    /// The client sends a stream of requests and gets one response.
    ClientStream,
    /// Both sides send a stream.
    Bidi,
}

/// The permission that a caller needs while authentication is on. It is checked before the request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcPermission {
    /// Anyone may call it, and any token is ignored.
    Open,
    /// Anyone may call it, but a token, if present, must be valid. The request becomes a log entry, and apply
    /// checks the permissions for what the entry touches.
    AtApply,
    /// The caller must be an authenticated user.
    User,
    /// The caller must be allowed to read or write the requested keys. If the request becomes an entry of the
    /// log, apply checks this.
    Keys,
    /// Any user may call it to read, but only a user with the role root may make changes.
    AdminToChange,
    /// The caller must have the role root.
    Admin,
    /// The caller must have the role root. Without authentication it must be on the same machine as the
    /// member.
    Operator,
    /// The caller must have the role root or the monitoring role, or be allowed to read all keys. Without
    /// authentication it must be on the same machine as the member, or have a verified certificate.
    Monitor,
}

/// How far apply may lag before the request is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestPriority {
    /// Up to `limits::request::APPLY_BACKLOG_ENTRIES_MAX` entries.
    Normal,
    /// Up to twice as many. LeaseRevoke has this priority with the feature gate `PriorityRequest`, because it
    /// reduces the load.
    High,
}

/// How the requests of an RPC are scheduled among those of other clients and of their own connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchedulingClass {
    /// It waits for its client's share, and counts toward the client's limits.
    Plain,
    /// It decides whether a client or this member counts as alive. It has priority, and is exempt from limits.
    Liveness,
    /// It frees space, and has priority while space is exhausted.
    Relief,
    /// It may list many keys, in slices that count toward its client's pacing.
    List,
    /// Like `List`, but a long response is built in one piece.
    Transaction,
    /// The sequencer builds its response in one piece, which may be long.
    LeaseList,
    /// Its client waits for other clients, so it never counts as slow.
    Contest,
    /// It is exempt from limits, because operators need it to lift them. Logins have their own queue, which serves
    /// clients round-robin.
    Unlimited,
}

impl SchedulingClass {
    /// True for the classes of Range and Txn, whose long reads return keys. Other long reads, such as snapshots, hashes
    /// and size reports, do not.
    #[inline]
    pub fn lists_keys(self) -> bool {
        matches!(self, SchedulingClass::List | SchedulingClass::Transaction)
    }

    /// True if a long response of this class is built whole in memory, and not incrementally. A connection may build
    /// only one such long response at a time.
    #[inline]
    pub fn is_made_in_one_piece(self) -> bool {
        matches!(self, SchedulingClass::Transaction | SchedulingClass::LeaseList)
    }
}

/// A row of the RPC table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RpcSpec {
    /// The call's `:path`: `/`, the service, `/` and the method.
    pub path: &'static str,
    /// The service's name with its package.
    pub service: &'static str,
    /// The method's name.
    pub method: &'static str,
    /// How many messages each side sends.
    pub kind: StreamingKind,
    /// The permission that the caller needs.
    pub permission: RpcPermission,
    /// How far apply may lag.
    pub priority: RequestPriority,
    /// How its requests are scheduled.
    pub class: SchedulingClass,
    /// What it needs from its member. A serializable `Range` and a read-only `Txn` need less.
    pub need: Need,
    /// The label `type` of its requests in `etcd_server_request_duration_seconds`; `None` if etcd does not
    /// count them there.
    pub duration_type: Option<&'static str>,
    /// Its paths in the gateway, without the version prefix.
    pub gateway_paths: &'static [&'static str],
}

/// The `type` label: `untimed` for none, `timed` for the RPC's own name, or a literal.
macro_rules! duration_type {
    ($rpc:ident, untimed) => {
        None
    };
    ($rpc:ident, timed) => {
        Some(stringify!($rpc))
    };
    ($rpc:ident, $name:literal) => {
        Some($name)
    };
}

macro_rules! rpcs {
    ($($name:ident: $service:literal, $method:literal, $kind:ident, $permission:ident, $priority:ident,
       $class:ident, $need:ident, $duration_type:tt, [$($gateway_path:literal),*];)*) => {
        /// An RPC.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Rpc {
            $(#[doc = concat!("`/", $service, "/", $method, "`")] $name,)*
        }

        impl Rpc {
            /// All RPCs, in the table's order.
            pub const ALL: &[Rpc] = &[$(Rpc::$name),*];

            /// Finds the RPC whose path is exactly this one.
            #[expect(non_upper_case_globals, reason = "one constant per row, named as the row")]
            pub fn by_path(path: &[u8]) -> Option<Rpc> {
                // rustc compares lengths before bytes, and the most frequent RPCs come first in the table.
                $(
                    const $name: &[u8] = concat!("/", $service, "/", $method).as_bytes();
                )*
                match path {
                    $($name => Some(Rpc::$name),)*
                    _ => None,
                }
            }
        }

        const TABLE: &[RpcSpec] = &[$(RpcSpec {
            path: concat!("/", $service, "/", $method),
            service: $service,
            method: $method,
            kind: StreamingKind::$kind,
            permission: RpcPermission::$permission,
            priority: RequestPriority::$priority,
            class: SchedulingClass::$class,
            need: Need::$need,
            duration_type: duration_type!($name, $duration_type),
            gateway_paths: &[$($gateway_path),*],
        }),*];
    };
}

rpcs! {
    Range: "etcdserverpb.KV", "Range", Unary, Keys, Normal, List, Read, timed, ["kv/range"];
    RangeStream: "etcdserverpb.KV", "RangeStream", ServerStream, Keys, Normal, List, Read, untimed, [];
    Put: "etcdserverpb.KV", "Put", Unary, AtApply, Normal, Plain, Write, timed, ["kv/put"];
    DeleteRange: "etcdserverpb.KV", "DeleteRange", Unary, AtApply, Normal, Relief, Write, timed, ["kv/deleterange"];
    Txn: "etcdserverpb.KV", "Txn", Unary, Keys, Normal, Transaction, Write, timed, ["kv/txn"];
    Compact: "etcdserverpb.KV", "Compact", Unary, Admin, Normal, Relief, Write, "Compaction", ["kv/compaction"];
    Watch: "etcdserverpb.Watch", "Watch", Bidi, Keys, Normal, Plain, Updates, untimed, ["watch"];
    LeaseGrant: "etcdserverpb.Lease", "LeaseGrant", Unary, User, Normal, Plain, Write, timed, ["lease/grant"];
    LeaseRevoke: "etcdserverpb.Lease", "LeaseRevoke", Unary, User, High, Plain, Write, timed, ["lease/revoke", "kv/lease/revoke"];
    LeaseKeepAlive: "etcdserverpb.Lease", "LeaseKeepAlive", Bidi, Keys, Normal, Liveness, Member, untimed, ["lease/keepalive"];
    LeaseTimeToLive: "etcdserverpb.Lease", "LeaseTimeToLive", Unary, Keys, Normal, LeaseList, Member, untimed, ["lease/timetolive", "kv/lease/timetolive"];
    LeaseLeases: "etcdserverpb.Lease", "LeaseLeases", Unary, Keys, Normal, LeaseList, Member, untimed, ["lease/leases", "kv/lease/leases"];
    MemberAdd: "etcdserverpb.Cluster", "MemberAdd", Unary, Admin, Normal, Plain, Write, untimed, ["cluster/member/add"];
    MemberRemove: "etcdserverpb.Cluster", "MemberRemove", Unary, Admin, Normal, Plain, Write, untimed, ["cluster/member/remove"];
    MemberUpdate: "etcdserverpb.Cluster", "MemberUpdate", Unary, Admin, Normal, Plain, Write, untimed, ["cluster/member/update"];
    MemberList: "etcdserverpb.Cluster", "MemberList", Unary, User, Normal, Plain, Member, untimed, ["cluster/member/list"];
    MemberPromote: "etcdserverpb.Cluster", "MemberPromote", Unary, Admin, Normal, Plain, Write, untimed, ["cluster/member/promote"];
    Alarm: "etcdserverpb.Maintenance", "Alarm", Unary, AdminToChange, Normal, Relief, Member, timed, ["maintenance/alarm"];
    Status: "etcdserverpb.Maintenance", "Status", Unary, User, Normal, Plain, Diagnosis, untimed, ["maintenance/status"];
    Defragment: "etcdserverpb.Maintenance", "Defragment", Unary, Admin, Normal, Plain, Member, untimed, ["maintenance/defragment"];
    Hash: "etcdserverpb.Maintenance", "Hash", Unary, Admin, Normal, Plain, Hashes, untimed, ["maintenance/hash"];
    HashKV: "etcdserverpb.Maintenance", "HashKV", Unary, Admin, Normal, Plain, Hashes, untimed, ["maintenance/hashkv"];
    Snapshot: "etcdserverpb.Maintenance", "Snapshot", ServerStream, Admin, Normal, Plain, Backup, untimed, ["maintenance/snapshot"];
    MoveLeader: "etcdserverpb.Maintenance", "MoveLeader", Unary, Admin, Normal, Plain, Member, untimed, ["maintenance/transfer-leadership"];
    Downgrade: "etcdserverpb.Maintenance", "Downgrade", Unary, Admin, Normal, Plain, Member, untimed, ["maintenance/downgrade"];
    AuthEnable: "etcdserverpb.Auth", "AuthEnable", Unary, Admin, Normal, Plain, Write, timed, ["auth/enable"];
    AuthDisable: "etcdserverpb.Auth", "AuthDisable", Unary, Admin, Normal, Plain, Write, timed, ["auth/disable"];
    AuthStatus: "etcdserverpb.Auth", "AuthStatus", Unary, AtApply, Normal, Plain, Write, timed, ["auth/status"];
    Authenticate: "etcdserverpb.Auth", "Authenticate", Unary, Open, Normal, Unlimited, Login, timed, ["auth/authenticate"];
    AuthUserAdd: "etcdserverpb.Auth", "UserAdd", Unary, Admin, Normal, Plain, Write, timed, ["auth/user/add"];
    AuthUserGet: "etcdserverpb.Auth", "UserGet", Unary, AtApply, Normal, Plain, Write, timed, ["auth/user/get"];
    AuthUserList: "etcdserverpb.Auth", "UserList", Unary, Admin, Normal, Plain, Write, timed, ["auth/user/list"];
    AuthUserDelete: "etcdserverpb.Auth", "UserDelete", Unary, Admin, Normal, Plain, Write, timed, ["auth/user/delete"];
    AuthUserChangePassword: "etcdserverpb.Auth", "UserChangePassword", Unary, Admin, Normal, Plain, Write, timed, ["auth/user/changepw"];
    AuthUserGrantRole: "etcdserverpb.Auth", "UserGrantRole", Unary, Admin, Normal, Plain, Write, timed, ["auth/user/grant"];
    AuthUserRevokeRole: "etcdserverpb.Auth", "UserRevokeRole", Unary, Admin, Normal, Plain, Write, timed, ["auth/user/revoke"];
    AuthRoleAdd: "etcdserverpb.Auth", "RoleAdd", Unary, Admin, Normal, Plain, Write, timed, ["auth/role/add"];
    AuthRoleGet: "etcdserverpb.Auth", "RoleGet", Unary, AtApply, Normal, Plain, Write, timed, ["auth/role/get"];
    AuthRoleList: "etcdserverpb.Auth", "RoleList", Unary, Admin, Normal, Plain, Write, timed, ["auth/role/list"];
    AuthRoleDelete: "etcdserverpb.Auth", "RoleDelete", Unary, Admin, Normal, Plain, Write, timed, ["auth/role/delete"];
    AuthRoleGrantPermission: "etcdserverpb.Auth", "RoleGrantPermission", Unary, Admin, Normal, Plain, Write, timed, ["auth/role/grant"];
    AuthRoleRevokePermission: "etcdserverpb.Auth", "RoleRevokePermission", Unary, Admin, Normal, Plain, Write, timed, ["auth/role/revoke"];
    Lock: "v3lockpb.Lock", "Lock", Unary, Keys, Normal, Contest, Write, untimed, ["lock/lock"];
    Unlock: "v3lockpb.Lock", "Unlock", Unary, Keys, Normal, Plain, Write, untimed, ["lock/unlock"];
    Campaign: "v3electionpb.Election", "Campaign", Unary, Keys, Normal, Contest, Write, untimed, ["election/campaign"];
    Proclaim: "v3electionpb.Election", "Proclaim", Unary, Keys, Normal, Plain, Write, untimed, ["election/proclaim"];
    ElectionLeader: "v3electionpb.Election", "Leader", Unary, Keys, Normal, Plain, Read, untimed, ["election/leader"];
    Observe: "v3electionpb.Election", "Observe", ServerStream, Keys, Normal, Plain, Read, untimed, ["election/observe"];
    Resign: "v3electionpb.Election", "Resign", Unary, Keys, Normal, Plain, Write, untimed, ["election/resign"];
    HealthCheck: "grpc.health.v1.Health", "Check", Unary, Open, Normal, Liveness, Updates, untimed, [];
    HealthWatch: "grpc.health.v1.Health", "Watch", ServerStream, Open, Normal, Liveness, Updates, untimed, [];
    HealthList: "grpc.health.v1.Health", "List", Unary, Open, Normal, Liveness, Updates, untimed, [];
    ChangeSettings: "etchdpb.Settings", "Change", Unary, Operator, Normal, Unlimited, Member, untimed, [];
    UsageTop: "etchdpb.Usage", "Top", Unary, Monitor, Normal, Unlimited, Report, untimed, [];
    UsageSize: "etchdpb.Usage", "Size", Unary, Monitor, Normal, Unlimited, Sizes, untimed, [];
    ShadowReport: "etchdpb.Shadow", "Report", Unary, User, Normal, Plain, Report, untimed, [];
}

impl Rpc {
    /// The RPC's row in the table.
    #[inline]
    pub fn row(self) -> &'static RpcSpec {
        &TABLE[self as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_found_by_its_path() {
        assert_eq!(Rpc::ALL.len(), TABLE.len());
        for (rpc, row) in Rpc::ALL.iter().zip(TABLE) {
            assert_eq!(rpc.row(), row);
            assert_eq!(Rpc::by_path(row.path.as_bytes()), Some(*rpc), "{}", row.path);
            assert_eq!(Rpc::by_path(&row.path.as_bytes()[1..]), None);
        }
    }
}
