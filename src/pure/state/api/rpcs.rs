//! The table of all RPCs.
//!
//! Owns: the table, which tells which RPC a call's `:path` names.
//! Always true: the table has all services that etcd registers on its client port.
//! Not here: what an RPC does, and how a path is refused that is not in the table (`wire/grpc/head`).

/// How many messages each side of a call sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "the protocol's values are complete")]
pub enum Kind {
    /// The client sends one request and gets one response.
    Unary,
    /// The client sends one request and gets a stream of responses.
    ServerStream,
    /// The client sends a stream of requests and gets one response.
    ClientStream,
    /// Both sides send a stream.
    Bidi,
}

/// What a caller must be allowed to do while authentication is on. It is checked before the request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Everybody may call it, and a token is not even looked at.
    Open,
    /// Everybody may call it, but a token that comes with the call must be valid. The request becomes an
    /// entry of the log, and apply checks the permissions for what the entry touches.
    AtApply,
    /// The caller must be some user.
    User,
    /// The caller must be allowed to read or write the requested keys. If the request becomes an entry of the
    /// log, apply checks this.
    Keys,
    /// Any user may call it to look at something, but only a user with the role root may change something.
    AdminToChange,
    /// The caller must have the role root.
    Admin,
    /// The caller must have the role root. Without authentication it must be on the same machine as the member.
    Operator,
}

/// How far apply may be behind before the request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Up to `limits::request::APPLY_BACKLOG_ENTRIES_MAX` entries.
    Normal,
    /// Up to twice as many. LeaseRevoke has this priority with the feature gate `PriorityRequest`, because it reduces the load.
    High,
}

/// What is known about an RPC: a row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// The call's `:path`: `/`, the service, `/` and the method.
    pub path: &'static str,
    /// The service's name with its package.
    pub service: &'static str,
    /// The method's name.
    pub method: &'static str,
    /// How many messages each side sends.
    pub kind: Kind,
    /// What the caller must be allowed to do.
    pub permission: Permission,
    /// How far apply may be behind.
    pub priority: Priority,
    /// The label `type` of its requests in `etcd_server_request_duration_seconds`; `None` if etcd does not
    /// count them there.
    pub duration_type: Option<&'static str>,
    /// Its paths in the gateway, without the version in front.
    pub gateway_paths: &'static [&'static str],
}

/// `untimed`, `timed` as a type with the RPC's own name, or the type's name.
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
       $duration_type:tt, [$($gateway_path:literal),*];)*) => {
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

        const TABLE: &[Row] = &[$(Row {
            path: concat!("/", $service, "/", $method),
            service: $service,
            method: $method,
            kind: Kind::$kind,
            permission: Permission::$permission,
            priority: Priority::$priority,
            duration_type: duration_type!($name, $duration_type),
            gateway_paths: &[$($gateway_path),*],
        }),*];
    };
}

rpcs! {
    Range: "etcdserverpb.KV", "Range", Unary, Keys, Normal, timed, ["kv/range"];
    RangeStream: "etcdserverpb.KV", "RangeStream", ServerStream, Keys, Normal, untimed, [];
    Put: "etcdserverpb.KV", "Put", Unary, AtApply, Normal, timed, ["kv/put"];
    DeleteRange: "etcdserverpb.KV", "DeleteRange", Unary, AtApply, Normal, timed, ["kv/deleterange"];
    Txn: "etcdserverpb.KV", "Txn", Unary, Keys, Normal, timed, ["kv/txn"];
    Compact: "etcdserverpb.KV", "Compact", Unary, Admin, Normal, "Compaction", ["kv/compaction"];
    Watch: "etcdserverpb.Watch", "Watch", Bidi, Keys, Normal, untimed, ["watch"];
    LeaseGrant: "etcdserverpb.Lease", "LeaseGrant", Unary, User, Normal, timed, ["lease/grant"];
    LeaseRevoke: "etcdserverpb.Lease", "LeaseRevoke", Unary, User, High, timed, ["lease/revoke", "kv/lease/revoke"];
    LeaseKeepAlive: "etcdserverpb.Lease", "LeaseKeepAlive", Bidi, Keys, Normal, untimed, ["lease/keepalive"];
    LeaseTimeToLive: "etcdserverpb.Lease", "LeaseTimeToLive", Unary, Keys, Normal, untimed, ["lease/timetolive", "kv/lease/timetolive"];
    LeaseLeases: "etcdserverpb.Lease", "LeaseLeases", Unary, Keys, Normal, untimed, ["lease/leases", "kv/lease/leases"];
    MemberAdd: "etcdserverpb.Cluster", "MemberAdd", Unary, Admin, Normal, untimed, ["cluster/member/add"];
    MemberRemove: "etcdserverpb.Cluster", "MemberRemove", Unary, Admin, Normal, untimed, ["cluster/member/remove"];
    MemberUpdate: "etcdserverpb.Cluster", "MemberUpdate", Unary, Admin, Normal, untimed, ["cluster/member/update"];
    MemberList: "etcdserverpb.Cluster", "MemberList", Unary, User, Normal, untimed, ["cluster/member/list"];
    MemberPromote: "etcdserverpb.Cluster", "MemberPromote", Unary, Admin, Normal, untimed, ["cluster/member/promote"];
    Alarm: "etcdserverpb.Maintenance", "Alarm", Unary, AdminToChange, Normal, timed, ["maintenance/alarm"];
    Status: "etcdserverpb.Maintenance", "Status", Unary, User, Normal, untimed, ["maintenance/status"];
    Defragment: "etcdserverpb.Maintenance", "Defragment", Unary, Admin, Normal, untimed, ["maintenance/defragment"];
    Hash: "etcdserverpb.Maintenance", "Hash", Unary, Admin, Normal, untimed, ["maintenance/hash"];
    HashKV: "etcdserverpb.Maintenance", "HashKV", Unary, Admin, Normal, untimed, ["maintenance/hashkv"];
    Snapshot: "etcdserverpb.Maintenance", "Snapshot", ServerStream, Admin, Normal, untimed, ["maintenance/snapshot"];
    MoveLeader: "etcdserverpb.Maintenance", "MoveLeader", Unary, Admin, Normal, untimed, ["maintenance/transfer-leadership"];
    Downgrade: "etcdserverpb.Maintenance", "Downgrade", Unary, Admin, Normal, untimed, ["maintenance/downgrade"];
    AuthEnable: "etcdserverpb.Auth", "AuthEnable", Unary, Admin, Normal, timed, ["auth/enable"];
    AuthDisable: "etcdserverpb.Auth", "AuthDisable", Unary, Admin, Normal, timed, ["auth/disable"];
    AuthStatus: "etcdserverpb.Auth", "AuthStatus", Unary, AtApply, Normal, timed, ["auth/status"];
    Authenticate: "etcdserverpb.Auth", "Authenticate", Unary, Open, Normal, timed, ["auth/authenticate"];
    AuthUserAdd: "etcdserverpb.Auth", "UserAdd", Unary, Admin, Normal, timed, ["auth/user/add"];
    AuthUserGet: "etcdserverpb.Auth", "UserGet", Unary, AtApply, Normal, timed, ["auth/user/get"];
    AuthUserList: "etcdserverpb.Auth", "UserList", Unary, Admin, Normal, timed, ["auth/user/list"];
    AuthUserDelete: "etcdserverpb.Auth", "UserDelete", Unary, Admin, Normal, timed, ["auth/user/delete"];
    AuthUserChangePassword: "etcdserverpb.Auth", "UserChangePassword", Unary, Admin, Normal, timed, ["auth/user/changepw"];
    AuthUserGrantRole: "etcdserverpb.Auth", "UserGrantRole", Unary, Admin, Normal, timed, ["auth/user/grant"];
    AuthUserRevokeRole: "etcdserverpb.Auth", "UserRevokeRole", Unary, Admin, Normal, timed, ["auth/user/revoke"];
    AuthRoleAdd: "etcdserverpb.Auth", "RoleAdd", Unary, Admin, Normal, timed, ["auth/role/add"];
    AuthRoleGet: "etcdserverpb.Auth", "RoleGet", Unary, AtApply, Normal, timed, ["auth/role/get"];
    AuthRoleList: "etcdserverpb.Auth", "RoleList", Unary, Admin, Normal, timed, ["auth/role/list"];
    AuthRoleDelete: "etcdserverpb.Auth", "RoleDelete", Unary, Admin, Normal, timed, ["auth/role/delete"];
    AuthRoleGrantPermission: "etcdserverpb.Auth", "RoleGrantPermission", Unary, Admin, Normal, timed, ["auth/role/grant"];
    AuthRoleRevokePermission: "etcdserverpb.Auth", "RoleRevokePermission", Unary, Admin, Normal, timed, ["auth/role/revoke"];
    Lock: "v3lockpb.Lock", "Lock", Unary, Keys, Normal, untimed, ["lock/lock"];
    Unlock: "v3lockpb.Lock", "Unlock", Unary, Keys, Normal, untimed, ["lock/unlock"];
    Campaign: "v3electionpb.Election", "Campaign", Unary, Keys, Normal, untimed, ["election/campaign"];
    Proclaim: "v3electionpb.Election", "Proclaim", Unary, Keys, Normal, untimed, ["election/proclaim"];
    ElectionLeader: "v3electionpb.Election", "Leader", Unary, Keys, Normal, untimed, ["election/leader"];
    Observe: "v3electionpb.Election", "Observe", ServerStream, Keys, Normal, untimed, ["election/observe"];
    Resign: "v3electionpb.Election", "Resign", Unary, Keys, Normal, untimed, ["election/resign"];
    HealthCheck: "grpc.health.v1.Health", "Check", Unary, Open, Normal, untimed, [];
    HealthWatch: "grpc.health.v1.Health", "Watch", ServerStream, Open, Normal, untimed, [];
    HealthList: "grpc.health.v1.Health", "List", Unary, Open, Normal, untimed, [];
    ChangeSettings: "etchdpb.Settings", "Change", Unary, Operator, Normal, untimed, [];
    UsageTop: "etchdpb.Usage", "Top", Unary, Operator, Normal, untimed, [];
    UsageSize: "etchdpb.Usage", "Size", Unary, Operator, Normal, untimed, [];
}

impl Rpc {
    /// The RPC's row in the table.
    #[inline]
    pub fn row(self) -> &'static Row {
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
